//! Kafka's reassignments (KIP-455), for the partitions of many topics at once.

use std::collections::BTreeMap;

use klamm_client::{Admin, Error};
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use klamm_protocol::messages::list_partition_reassignments::ListPartitionReassignmentsRequest;

/// How long the controller may take to respond.
const TIMEOUT_MS: i32 = 30_000;
/// Most partitions in one request. The controller decides a request before it handles the next heartbeat.
const REQUEST_PARTITIONS: usize = 1_000;

/// A reassignment in progress.
#[derive(Clone, Debug)]
pub struct OngoingMove {
    /// The partition's topic.
    pub topic: Str,
    /// Its number.
    pub index: i32,
    /// Its old and its new brokers.
    replicas: Vec<i32>,
    adding: Vec<i32>,
    removing: Vec<i32>,
}

impl OngoingMove {
    /// The partition's brokers if the move is cancelled.
    pub fn original_replicas(&self) -> Vec<i32> {
        let replicas = self.replicas.iter().copied();
        replicas.filter(|id| !self.adding.contains(id)).collect()
    }

    /// Whether the move cannot end until a stopped broker returns. It needs the new replicas in sync, and all that stay if
    /// the partition gets fewer (Kafka: `PartitionReassignmentReplicas`).
    pub fn waits_for_stopped(&self, runs: impl Fn(i32) -> bool) -> bool {
        let shrinks = self.removing.len() > self.adding.len();
        let is_awaited = |id: &i32| self.adding.contains(id) || (shrinks && !self.removing.contains(id));
        self.replicas.iter().any(|id| is_awaited(id) && !runs(*id))
    }
}

/// The reassignments in progress, topic by topic.
///
/// # Errors
/// If the cluster does not respond, or refuses the request.
pub async fn ongoing_moves(admin: &Admin) -> Result<Vec<OngoingMove>, Error> {
    let request = ListPartitionReassignmentsRequest {
        timeout_ms: TIMEOUT_MS,
        topics: None,
    };
    let response = admin.cluster().call_any(&request).await?;
    let what = || "listing moves of replicas".to_owned();
    Error::check(what, response.error_code, response.error_message.as_ref())?;
    let mut moves = Vec::new();
    for topic in response.topics {
        moves.extend(topic.partitions.into_iter().map(|partition| OngoingMove {
            topic: topic.name.clone(),
            index: partition.partition_index,
            replicas: partition.replicas,
            adding: partition.adding_replicas,
            removing: partition.removing_replicas,
        }));
    }
    Ok(moves)
}

/// Gives partitions the brokers back that they had before these moves.
///
/// # Errors
/// If the cluster does not respond, or refuses one of them.
pub async fn cancel_moves(admin: &Admin, moves: &[OngoingMove]) -> Result<(), Error> {
    let mut targets = Vec::with_capacity(moves.len());
    for one in moves {
        targets.push(((one.topic.clone(), one.index), None));
    }
    reassign(admin, targets).await
}

/// Gives each partition new brokers, or cancels its reassignment with `None`.
pub(crate) async fn reassign(
    admin: &Admin,
    targets: Vec<(TopicPartition, Option<Vec<i32>>)>,
) -> Result<(), Error> {
    for some in targets.chunks(REQUEST_PARTITIONS) {
        let request = reassignment_request(some);
        let response = admin.cluster().call_any(&request).await?;
        let what = || "moving replicas".to_owned();
        Error::check(what, response.error_code, response.error_message.as_ref())?;
        for topic in &response.responses {
            for partition in &topic.partitions {
                let what = || format!("moving replicas of {}-{}", topic.name, partition.partition_index);
                Error::check(what, partition.error_code, partition.error_message.as_ref())?;
            }
        }
    }
    Ok(())
}

fn reassignment_request(
    targets: &[(TopicPartition, Option<Vec<i32>>)],
) -> AlterPartitionReassignmentsRequest {
    let mut topics: BTreeMap<Str, Vec<ReassignablePartition>> = BTreeMap::new();
    for ((topic, index), replicas) in targets {
        topics
            .entry(topic.clone())
            .or_default()
            .push(ReassignablePartition {
                partition_index: *index,
                replicas: replicas.clone(),
            });
    }
    let topics = topics.into_iter();
    AlterPartitionReassignmentsRequest {
        timeout_ms: TIMEOUT_MS,
        allow_replication_factor_change: true,
        topics: topics
            .map(|(name, partitions)| ReassignableTopic { name, partitions })
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_waits_for_its_new_replicas_and_for_all_that_stay_if_it_shrinks() {
        let awaited = |adding: &[i32], removing: &[i32]| {
            let one = OngoingMove {
                topic: "t".into(),
                index: 0,
                replicas: vec![1, 2, 3, 4],
                adding: adding.to_vec(),
                removing: removing.to_vec(),
            };
            Vec::from_iter((1..=4).filter(|down| one.waits_for_stopped(|id| id != *down)))
        };
        assert_eq!(awaited(&[3], &[4]), [3]);
        assert_eq!(awaited(&[2], &[3, 4]), [1, 2]);
    }
}
