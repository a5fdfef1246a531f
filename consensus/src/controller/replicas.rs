//! Leaders, ISRs and the placement of replicas: requests of leaders, brokers and operators.

use klamm_protocol::ids::{BrokerId, TopicId, TopicPartition};
use klamm_protocol::{ErrorCode, Str, Uuid};
use klamm_storage::LogKey;
use klamm_storage::bug::PlantedBug;

use super::election::ElectionWait;
use super::partition::LeaderCandidates;
use super::{DecisionBuilder, is_alive};
use crate::api_error::ApiError;
use crate::image::{NO_LEADER, PartitionState};
use crate::request::{ControllerResponse, ElectionType, IsrChange};

impl DecisionBuilder<'_> {
    pub(super) fn alter_isr(
        &mut self,
        broker_id: BrokerId,
        broker_epoch: i64,
        changes: Vec<IsrChange>,
    ) -> ControllerResponse {
        if let Err(refusal) = self.registered(broker_id, broker_epoch) {
            return ControllerResponse::Refused(refusal);
        }
        let response = |change: IsrChange| {
            let result = self.alter_one_isr(broker_id, &change);
            (change.topic_id, change.partition, result)
        };
        ControllerResponse::AlterIsr(changes.into_iter().map(response).collect())
    }

    fn alter_one_isr(&mut self, leader: BrokerId, change: &IsrChange) -> Result<PartitionState, ErrorCode> {
        let topic = self
            .image
            .topic(change.topic_id)
            .cloned()
            .ok_or(ErrorCode::UNKNOWN_TOPIC_ID)?;
        let before = self.partition(&topic, change.partition);
        let before = before.as_ref().ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        self.check_isr(leader, before, change)?;
        let mut wanted = self.change(topic.id, before, self.policy(&topic));
        wanted.isr = change.isr.iter().map(|(id, _)| *id).collect();
        wanted.is_recovering = change.is_recovering;
        // A leader that leaves itself out of the ISR resigns. Its disk may lack acknowledged records.
        let resigned = (!wanted.isr.contains(&leader)).then_some(leader);
        wanted.distrusted = resigned;
        let may_lead = |id| resigned != Some(id) && is_alive(&self.image, before, id);
        let Some(after) = wanted.build(may_lead) else {
            return Ok(before.clone());
        };
        self.changed.insert((topic.id, change.partition), after.clone());
        match after.leader == leader {
            true => Ok(after),
            // The leader has resigned, or the change completed a reassignment that removes the leader.
            false => Err(ErrorCode::NEW_LEADER_ELECTED),
        }
    }

    fn check_isr(
        &self,
        leader: BrokerId,
        before: &PartitionState,
        change: &IsrChange,
    ) -> Result<(), ErrorCode> {
        if !PlantedBug::StaleIsr.is_on() {
            check_epochs(leader, before, change)?;
        }
        let isr: Vec<BrokerId> = change.isr.iter().map(|(id, _)| *id).collect();
        let is_repeated = |(place, id): (usize, &BrokerId)| isr[..place].contains(id);
        // An ISR without the leader is valid: the leader resigns, and an eligible replica takes over, at once or when
        // it returns.
        let is_sound = isr.iter().all(|id| before.replicas.contains(id))
            && !isr.iter().enumerate().any(is_repeated)
            && !(change.is_recovering && (isr != [leader] || !before.is_recovering));
        if !is_sound {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        // A leader cannot tell followers that hang from those that do not reach it, until their sessions end.
        let resigns = !isr.contains(&leader);
        let may_join = |(id, epoch): &(BrokerId, i64)| {
            let broker = self.image.broker(*id);
            broker.is_some_and(|broker| broker.is_active() && (*epoch == -1 || *epoch == broker.epoch))
                && (!resigns || self.sessions.is_running(*id))
        };
        match change.isr.iter().all(may_join) {
            true => Ok(()),
            false => Err(ErrorCode::INELIGIBLE_REPLICA),
        }
    }

    pub(super) fn assign_directories(
        &mut self,
        broker_id: BrokerId,
        broker_epoch: i64,
        replicas: Vec<(Uuid, TopicId, i32)>,
    ) -> ControllerResponse {
        let broker = match self.registered(broker_id, broker_epoch) {
            Ok(broker) => broker,
            Err(refusal) => return ControllerResponse::Refused(refusal),
        };
        let mut results = Vec::with_capacity(replicas.len());
        for (directory, topic, index) in replicas {
            let is_known = broker.directory_ids.contains(&directory);
            let result = match is_known {
                true => self.assign_directory(broker_id, directory, topic, index),
                false => Err(ErrorCode::INVALID_REQUEST),
            };
            results.push((directory, topic, index, result));
        }
        ControllerResponse::AssignDirectories(results)
    }

    fn assign_directory(
        &mut self,
        broker: BrokerId,
        directory: Uuid,
        topic: TopicId,
        index: i32,
    ) -> Result<(), ErrorCode> {
        let topic = self
            .image
            .topic(topic)
            .cloned()
            .ok_or(ErrorCode::UNKNOWN_TOPIC_ID)?;
        let before = self.partition(&topic, index);
        let before = before.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
        if !before.replicas.contains(&broker) {
            return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        if before.directory_of(broker) == Some(directory) {
            return Ok(());
        }
        let mut placed = before.clone();
        let mut rare_fields = placed.rare_fields();
        rare_fields.directories.retain(|(id, _)| *id != broker);
        rare_fields.directories.push((broker, directory));
        rare_fields.directories.sort_unstable();
        placed.set_rare_fields(rare_fields);
        let after = match is_alive(&self.image, &placed, broker) {
            true => None,
            // The replica is in a lost directory.
            false => {
                let change = self.change(topic.id, &placed, self.policy(&topic));
                let change = change.candidates(LeaderCandidates::InSync).without(broker);
                change.build(|id| is_alive(&self.image, &placed, id))
            }
        };
        placed.partition_epoch += 1;
        self.changed.insert((topic.id, index), after.unwrap_or(placed));
        Ok(())
    }

    pub(super) fn elect_leaders(
        &mut self,
        election: ElectionType,
        partitions: Option<Vec<TopicPartition>>,
    ) -> ControllerResponse {
        let is_all = partitions.is_none();
        let partitions = partitions.unwrap_or_else(|| {
            let all = self.image.topics().flat_map(|topic| {
                let count = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
                (0..count).map(|index| (topic.name.clone(), index))
            });
            all.collect()
        });
        let mut results = Vec::new();
        for (topic, index) in partitions {
            let result = self.elect_leader(election, &topic, index);
            let is_needless =
                matches!(&result, Err(refusal) if refusal.code == ErrorCode::ELECTION_NOT_NEEDED);
            if !(is_all && is_needless) {
                results.push((topic, index, result));
            }
        }
        ControllerResponse::ElectLeaders(results)
    }

    fn elect_leader(&mut self, election: ElectionType, topic: &Str, index: i32) -> Result<(), ApiError> {
        let (id, before) = self.partition_by_name(topic, index)?;
        let (is_done, candidates, failed) = match election {
            ElectionType::Preferred => (
                before.replicas.first() == Some(&before.leader),
                LeaderCandidates::PreferredFirst,
                (
                    ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE,
                    "The preferred leader was not available.",
                ),
            ),
            ElectionType::Unclean => (
                before.leader != NO_LEADER,
                LeaderCandidates::Any,
                (
                    ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE,
                    "Eligible topic partition leaders are not available.",
                ),
            ),
        };
        if is_done {
            let message = "Leader election not needed for topic partition.";
            return Err(ApiError::new(ErrorCode::ELECTION_NOT_NEEDED, message));
        }
        let key = LogKey {
            topic_id: id,
            partition: index,
        };
        let lacks_start = |preferred: &BrokerId| self.sessions.has_missing_start(key, *preferred);
        if election == ElectionType::Preferred && before.replicas.first().is_some_and(lacks_start) {
            let message = "The preferred leader lacks its oldest segments.";
            return Err(ApiError::new(failed.0, message));
        }
        let topic = self.image.topic(id).cloned().expect("it was found by name");
        let mut change = self
            .change(id, &before, self.policy(&topic))
            .candidates(candidates);
        if election == ElectionType::Unclean {
            // An ElectLeaders request does not wait for reports. If there are none, the controller elects by the
            // metadata alone.
            change.chosen = self.compare_logs(key, &before, true, Some(ElectionWait::ForAll));
            change.compares_logs &= change.chosen.is_some();
        }
        let after = change.build(|id| is_alive(&self.image, &before, id));
        match after.filter(|after| after.leader != NO_LEADER && after.leader != before.leader) {
            Some(after) => {
                self.changed.insert((id, index), after);
                Ok(())
            }
            None => Err(ApiError::new(failed.0, failed.1)),
        }
    }

    pub(super) fn reassign(
        &mut self,
        may_resize: bool,
        partitions: Vec<(Str, i32, Option<Vec<BrokerId>>)>,
    ) -> ControllerResponse {
        let mut results = Vec::with_capacity(partitions.len());
        for (topic, index, target) in partitions {
            let result = match target {
                Some(target) => self.begin_reassignment(may_resize, &topic, index, &target),
                None => self.cancel_reassignment(&topic, index),
            };
            results.push((topic, index, result));
        }
        ControllerResponse::Reassign(results)
    }

    pub(super) fn begin_reassignment(
        &mut self,
        may_resize: bool,
        topic: &Str,
        index: i32,
        target: &[BrokerId],
    ) -> Result<(), ApiError> {
        let (id, before) = self.partition_by_name(topic, index)?;
        self.check_assignment(target, None)?;
        self.check_uncordoned(target, &before.replicas)?;
        // During a reassignment, the size of its target counts as the current replication factor.
        let present = before
            .replicas
            .iter()
            .filter(|id| !before.removing().contains(id))
            .count();
        if !may_resize && present != target.len() {
            let message = format!(
                "The replication factor is changed from {present} to {}",
                target.len()
            );
            return Err(ApiError::new(ErrorCode::INVALID_REPLICATION_FACTOR, message));
        }
        let settled = before.replicas.iter().filter(|id| !before.adding().contains(id));
        let settled: Vec<BrokerId> = settled.copied().collect();
        let topic = self.image.topic(id).cloned().expect("it was found by name");
        let change = self.change(id, &before, self.policy(&topic));
        let mut change = change.candidates(LeaderCandidates::InSync);
        change.adding = target
            .iter()
            .filter(|id| !settled.contains(id))
            .copied()
            .collect();
        change.removing = before
            .replicas
            .iter()
            .filter(|id| !target.contains(id))
            .copied()
            .collect();
        change.replicas = target.iter().chain(&change.removing).copied().collect();
        let after = change.build(|id| is_alive(&self.image, &before, id));
        self.changed.extend(after.map(|after| ((id, index), after)));
        Ok(())
    }

    fn cancel_reassignment(&mut self, topic: &Str, index: i32) -> Result<(), ApiError> {
        let (id, before) = self.partition_by_name(topic, index)?;
        if !before.is_reassigning() {
            let message = "No partition reassignment is in progress.";
            return Err(ApiError::new(ErrorCode::NO_REASSIGNMENT_IN_PROGRESS, message));
        }
        let stays = |ids: &[BrokerId]| {
            let stays = ids.iter().filter(|id| !before.adding().contains(id));
            stays.copied().collect::<Vec<_>>()
        };
        let topic = self.image.topic(id).cloned().expect("it was found by name");
        let policy = self.policy(&topic);
        let mut change = self.change(id, &before, policy);
        change.isr = stays(&before.isr);
        change.replicas = stays(&before.replicas);
        change.adding.clear();
        change.removing.clear();
        if change.isr.is_empty() && !before.isr.is_empty() && !policy.allows_unclean {
            let message =
                "Unable to revert the reassignment: none of the replicas that it began with is in sync.";
            return Err(ApiError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message));
        }
        let after = change.build(|id| is_alive(&self.image, &before, id));
        self.changed.extend(after.map(|after| ((id, index), after)));
        Ok(())
    }

    fn partition_by_name(&self, topic: &Str, index: i32) -> Result<(TopicId, PartitionState), ApiError> {
        let unknown = |message: String| ApiError::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message);
        let found = self.image.topic_by_name(topic);
        // Each partition of the request gets the message, so it repeats only the beginning of a long name.
        let found =
            found.ok_or_else(|| unknown(format!("Unable to find a topic named {:.60}.", &**topic)))?;
        let partition = self.partition(found, index);
        let partition =
            partition.ok_or_else(|| unknown(format!("Unable to find partition {topic}:{index}.")))?;
        Ok((found.id, partition))
    }
}

/// Checks that the request comes from the current leader, and that the leader knows the partition's current
/// state.
fn check_epochs(leader: BrokerId, before: &PartitionState, change: &IsrChange) -> Result<(), ErrorCode> {
    if change.leader_epoch > before.leader_epoch || change.partition_epoch > before.partition_epoch {
        return Err(ErrorCode::NOT_CONTROLLER);
    }
    if change.leader_epoch < before.leader_epoch {
        return Err(ErrorCode::FENCED_LEADER_EPOCH);
    }
    if leader != before.leader {
        return Err(ErrorCode::INVALID_REQUEST);
    }
    if change.partition_epoch < before.partition_epoch {
        return Err(ErrorCode::INVALID_UPDATE_VERSION);
    }
    Ok(())
}
