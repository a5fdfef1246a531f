//! Decides whether a node may stop or leave. `/health/in-sync`, the operator, `klamm cluster` and RemoveRaftVoter all ask
//! [`ClusterState::check`], which does no I/O.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use klamm_protocol::messages::describe_quorum::QuorumPartitionData;

/// A voter is up if it had the whole log this recently. Klamm's leader hears from each voter several times a second, and
/// Kafka's twice.
const VOTER_SILENCE_MS_MAX: i64 = 2_000;

/// Older knowledge allows no departure.
const AGE_MAX: Duration = Duration::from_secs(2);

/// As the cluster id of a RemoveRaftVoter: remove the voter although the quorum may be lost. Kafka refuses that id.
pub const FORCED_REMOVAL: &str = "klamm.forced";

/// The state of a voter, as the active controller sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VoterState {
    /// It responds, and has the metadata log.
    Up,
    /// It responds, but lacks committed metadata.
    Behind,
    /// It does not respond.
    Down,
}

/// The state of each voter, by its node id.
pub type VoterStates = BTreeMap<i32, VoterState>;

impl VoterState {
    /// The states in a response to DescribeQuorum. `None` if it does not come from the active controller, as only that one
    /// knows them.
    pub fn of_quorum(quorum: &QuorumPartitionData) -> Option<VoterStates> {
        let voters = quorum.current_voters.iter();
        let leader = voters
            .clone()
            .find(|voter| voter.replica_id == quorum.leader_id)?;
        // The leader gives the present time for itself, so no other clock matters.
        let now_ms = Some(leader.last_fetch_timestamp).filter(|now_ms| *now_ms >= 0)?;
        let is_recent = |time_ms: i64| time_ms >= 0 && now_ms - time_ms <= VOTER_SILENCE_MS_MAX;
        let states = voters.map(|voter| {
            let state = if is_recent(voter.last_caught_up_timestamp) {
                VoterState::Up
            } else if is_recent(voter.last_fetch_timestamp) {
                VoterState::Behind
            } else {
                VoterState::Down
            };
            (voter.replica_id, state)
        });
        Some(states.collect())
    }

    /// The word for people.
    pub fn name(self) -> &'static str {
        match self {
            VoterState::Up => "up",
            VoterState::Behind => "behind",
            VoterState::Down => "down",
        }
    }
}

/// What is about to happen to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Departure {
    /// Any one node stops. With three or more voters, it may come back with empty disks.
    Stop,
    /// This controller loses its vote.
    RemoveVoter(i32),
    /// The cluster forgets this broker.
    RemoveBroker(i32),
}

/// Why a departure has to wait.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DepartureRefused {
    /// Nothing recent is known.
    #[error("the active controller has not responded in time, so the state of the cluster is unknown")]
    NotSeen,
    /// A replica is missing already.
    #[error(
        "broker {broker} is not in sync in {partitions} partitions, which could lose a second replica. Start it, or drain it if it is gone for good"
    )]
    OutOfSync {
        /// The first such broker.
        broker: i32,
        /// Its replicas outside the ISR.
        partitions: usize,
    },
    /// The quorum could not decide anything afterwards.
    #[error("the controller quorum could lose its majority: {0}")]
    Majority(QuorumShortage),
    /// The broker is not empty.
    #[error("broker {broker} still has {replicas} replicas")]
    HasReplicas {
        /// The broker.
        broker: i32,
        /// Its replicas.
        replicas: usize,
    },
}

/// The voters that a quorum lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumShortage {
    voters: VoterStates,
    voters_wanted: usize,
}

impl fmt::Display for QuorumShortage {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let missing = self.voters.iter().filter(|(_, state)| **state != VoterState::Up);
        let mut reasons =
            Vec::from_iter(missing.map(|(id, state)| format!("voter {id} is {}", state.name())));
        let (voters, wanted) = (self.voters.len(), self.voters_wanted);
        if voters < wanted {
            reasons.push(format!(
                "only {voters} of the {wanted} nodes in controller.quorum.voters have a vote. If the others do not get one \
                 by themselves, run `klamm cluster add-voter`, or take them out of that setting"
            ));
        }
        out.write_str(&reasons.join(", "))
    }
}

/// What is known of a cluster's copies, and how recently.
#[derive(Clone, Debug, Default)]
pub struct ClusterState {
    /// `None` if the active controller has not told them.
    pub voters: Option<VoterStates>,
    /// How many voters the settings name. A controller with an empty disk is no voter for a while.
    pub voters_wanted: usize,
    /// The time since the oldest of this knowledge was asked for.
    pub age: Duration,
    /// The number of replicas of each broker that has any.
    replicas: BTreeMap<i32, usize>,
    /// The same for the replicas outside the ISR.
    out_of_sync: BTreeMap<i32, usize>,
}

impl ClusterState {
    /// Counts a replica of a broker. One that a reassignment is adding need not be in the ISR.
    pub fn add_replica(&mut self, broker: i32, is_out_of_sync: bool) {
        *self.replicas.entry(broker).or_default() += 1;
        if is_out_of_sync {
            *self.out_of_sync.entry(broker).or_default() += 1;
        }
    }

    /// Whether the cluster can afford a departure.
    ///
    /// # Errors
    /// What the departure would put at risk.
    pub fn check(&self, departure: Departure) -> Result<(), DepartureRefused> {
        if self.age > AGE_MAX {
            return Err(DepartureRefused::NotSeen);
        }
        match departure {
            Departure::Stop => {
                let voters = self.voters.as_ref().ok_or(DepartureRefused::NotSeen)?;
                if let Some((&broker, &partitions)) = self.out_of_sync.first_key_value() {
                    return Err(DepartureRefused::OutOfSync { broker, partitions });
                }
                // A cluster that was made with one or two voters pauses whenever one stops, as does a single replica.
                let needed = match voters.len().max(self.voters_wanted) {
                    small @ ..=2 => small,
                    _ => majority(voters.len()) + 1,
                };
                require(count_up(voters) >= needed, voters, self.voters_wanted)
            }
            Departure::RemoveVoter(node) => {
                let mut voters = self.voters.clone().ok_or(DepartureRefused::NotSeen)?;
                let is_voter = voters.remove(&node).is_some();
                // The controller has errors of its own for an unknown voter, and for the last one.
                let survives = !is_voter || voters.is_empty() || count_up(&voters) >= majority(voters.len());
                require(survives, &voters, 0)
            }
            Departure::RemoveBroker(broker) => match self.replicas.get(&broker) {
                Some(&replicas) => Err(DepartureRefused::HasReplicas { broker, replicas }),
                None => Ok(()),
            },
        }
    }
}

fn count_up(voters: &VoterStates) -> usize {
    voters.values().filter(|state| **state == VoterState::Up).count()
}

fn majority(voters: usize) -> usize {
    voters / 2 + 1
}

fn require(has_majority: bool, voters: &VoterStates, voters_wanted: usize) -> Result<(), DepartureRefused> {
    if has_majority {
        return Ok(());
    }
    Err(DepartureRefused::Majority(QuorumShortage {
        voters: voters.clone(),
        voters_wanted,
    }))
}

#[cfg(test)]
mod tests {
    use klamm_protocol::messages::describe_quorum::ReplicaState;

    use super::*;

    /// Each letter is a voter, from node 1 on: up, behind or down.
    fn cluster(voters: &str, voters_wanted: usize) -> ClusterState {
        let state = |letter| match letter {
            'u' => VoterState::Up,
            'b' => VoterState::Behind,
            _ => VoterState::Down,
        };
        ClusterState {
            voters: Some((1..).zip(voters.chars().map(state)).collect()),
            voters_wanted,
            ..ClusterState::default()
        }
    }

    fn refusal(cluster: &ClusterState, departure: Departure) -> String {
        cluster.check(departure).unwrap_err().to_string()
    }

    #[test]
    fn a_node_may_stop_if_the_other_voters_are_a_majority_or_could_never_be_one() {
        for (voters, wanted) in [
            ("u", 0),
            ("uu", 2),
            ("uuu", 3),
            ("uuu", 4),
            ("uuuud", 5),
            ("uuuu", 5),
        ] {
            assert_eq!(cluster(voters, wanted).check(Departure::Stop), Ok(()), "{voters}");
        }
        for (voters, wanted, reason) in [
            ("uud", 3, "voter 3 is down"),
            ("ubu", 3, "voter 2 is behind"),
            ("ub", 2, "voter 2 is behind"),
            ("uuud", 4, "voter 4 is down"),
            ("uuudd", 3, "voter 4 is down, voter 5 is down"),
            (
                "uu",
                3,
                "only 2 of the 3 nodes in controller.quorum.voters have a vote",
            ),
            (
                "u",
                3,
                "only 1 of the 3 nodes in controller.quorum.voters have a vote",
            ),
        ] {
            let expected = format!("the controller quorum could lose its majority: {reason}");
            let refusal = refusal(&cluster(voters, wanted), Departure::Stop);
            assert_eq!(refusal.split(". ").next(), Some(&*expected));
        }
    }

    #[test]
    fn a_vote_may_go_if_most_remaining_voters_are_up() {
        for (voters, node, is_allowed) in [
            ("uuu", 1, true),
            ("uud", 3, true),
            ("uud", 2, false),
            ("uub", 2, false),
            ("uuudd", 1, false),
            ("uuuud", 1, true),
            ("uud", 9, true),
        ] {
            let checked = cluster(voters, 0).check(Departure::RemoveVoter(node));
            assert_eq!(checked.is_ok(), is_allowed, "{voters} without {node}");
        }
    }

    #[test]
    fn replicas_keep_their_broker_and_a_missing_one_keeps_all_nodes() {
        let mut cluster = cluster("uuu", 3);
        cluster.add_replica(2, false);
        assert_eq!(cluster.check(Departure::Stop), Ok(()));
        cluster.add_replica(2, true);
        assert!(refusal(&cluster, Departure::Stop).starts_with("broker 2 is not in sync in 1 "));
        assert_eq!(
            refusal(&cluster, Departure::RemoveBroker(2)),
            "broker 2 still has 2 replicas"
        );
        assert_eq!(cluster.check(Departure::RemoveBroker(1)), Ok(()));
    }

    #[test]
    fn missing_or_old_knowledge_allows_nothing() {
        let mut old = cluster("uuu", 3);
        old.age = Duration::from_secs(3);
        for cluster in [old, ClusterState::default()] {
            for departure in [Departure::Stop, Departure::RemoveVoter(1)] {
                assert_eq!(cluster.check(departure), Err(DepartureRefused::NotSeen));
            }
        }
    }

    #[test]
    fn states_follow_from_the_leaders_own_clock() {
        let times = [
            (9_000, 9_000),
            (8_900, 7_000),
            (8_900, 6_999),
            (6_999, 6_999),
            (-1, -1),
        ];
        let voters = (1..)
            .zip(times)
            .map(|(replica_id, (fetched_ms, caught_up_ms))| ReplicaState {
                replica_id,
                last_fetch_timestamp: fetched_ms,
                last_caught_up_timestamp: caught_up_ms,
                ..ReplicaState::default()
            });
        let mut quorum = QuorumPartitionData {
            leader_id: 1,
            current_voters: voters.collect(),
            ..QuorumPartitionData::default()
        };
        assert_eq!(VoterState::of_quorum(&quorum), cluster("uubdd", 0).voters);
        quorum.leader_id = 5;
        assert_eq!(VoterState::of_quorum(&quorum), None);
    }
}
