//! The controller's part in a failover: it rewinds topics, and refuses a second link, and one that was overtaken.

use klamm_protocol::ErrorCode;
use klamm_protocol::ids::TopicId;
use klamm_protocol::standby::{GENERATION, PEER, REPLACED_PREFIX, REWIND, SWITCH_STEP};
use klamm_storage::LogKey;

use super::DecisionBuilder;
use crate::api_error::ApiError;
use crate::image::{ConfigResource, PartitionState};
use crate::record::ConfigRecord;
use crate::standby::{self, TopicRewind};

/// What a change of settings means for a standby.
pub(super) enum StandbyChange {
    /// It is carried out, and these partitions begin a new leader epoch.
    Apply(Vec<(TopicId, i32, PartitionState)>),
    /// It repeats a rewind. No setting changes, as newer records may have these offsets by now. These partitions still
    /// lack their leader epoch: the last controller has committed only the first records of its decision.
    Repeated(Vec<(TopicId, i32, PartitionState)>),
}

fn invalid(message: String) -> ApiError {
    ApiError::new(ErrorCode::INVALID_CONFIG, message)
}

/// Reads `GENERATION:END,END,...`.
fn requested_rewind(value: &str) -> Option<(u64, Vec<i64>)> {
    let (generation, ends) = value.split_once(':')?;
    let ends = ends
        .split(',')
        .map(|end| end.parse().ok().filter(|end| *end >= 0));
    generation.parse().ok().zip(ends.collect())
}

fn in_next_epoch(before: &PartitionState) -> PartitionState {
    let mut after = before.clone();
    (after.leader_epoch, after.partition_epoch) = (before.leader_epoch + 1, before.partition_epoch + 1);
    if after.replicas.len() > 1 {
        // A replica that misses two rewinds learns of the first one from its leader.
        let mut rare_fields = after.rare_fields();
        rare_fields.unclean_epoch = Some(after.leader_epoch);
        after.set_rare_fields(rare_fields);
    }
    after
}

impl DecisionBuilder<'_> {
    /// Checks the changes of a resource's settings, and gives a rewind the form in which it is stored.
    pub(super) fn plan_standby_change(
        &self,
        resource: &ConfigResource,
        changes: &mut [ConfigRecord],
    ) -> Result<StandbyChange, ApiError> {
        let step = changes.iter().find(|change| change.name == SWITCH_STEP);
        let step = step.and_then(|change| change.value.as_ref()?.parse::<i64>().ok());
        if step.is_some() && step < standby::switch_step(&self.image) {
            return Err(invalid(
                "The cluster has seen a later step of a switch.".to_owned(),
            ));
        }
        let names_peer = |change: &ConfigRecord| change.name == PEER && change.value.is_some();
        if let Some(peer) = standby::peer(&self.image).filter(|_| changes.iter().any(names_peer)) {
            return Err(invalid(format!(
                "The cluster is linked to cluster {peer} already."
            )));
        }
        let name = match resource {
            ConfigResource::Topic(_) => REWIND,
            ConfigResource::Broker(None) => GENERATION,
            _ => return Ok(StandbyChange::Apply(Vec::new())),
        };
        let change = changes.iter_mut().find(|change| change.name == name);
        let Some(value) = change.and_then(|change| change.value.as_mut()) else {
            return Ok(StandbyChange::Apply(Vec::new()));
        };
        let known = standby::generation(&self.image);
        let overtaken = || invalid(format!("The cluster has seen failover {known} since."));
        let Some(topic) = self
            .image
            .topic_by_name(&resource.name())
            .filter(|_| name == REWIND)
        else {
            return match value.parse::<u64>().is_ok_and(|new| new < known) {
                true => Err(overtaken()),
                false => Ok(StandbyChange::Apply(Vec::new())),
            };
        };
        let only_link = || invalid(format!("Only the link of a standby sets {REWIND}."));
        let done = standby::stored_rewind(&self.image, topic).map(|(done, _)| done);
        let (generation, ends, is_repeated) = match value.strip_prefix(REPLACED_PREFIX) {
            None => {
                let (generation, ends) = requested_rewind(value).ok_or_else(only_link)?;
                (generation, ends, done >= Some(generation))
            }
            // It keeps the generation, so that a failover may still rewind the topic.
            Some(id) if id.parse().ok() == Some(topic.id.0) && done <= Some(known) => {
                let is_emptied = (0..).zip(&topic.partitions).all(|(partition, _)| {
                    standby::rewind_of(&self.image, topic, partition).is_some_and(|(end, _)| end == 0)
                });
                (
                    known,
                    Vec::new(),
                    is_emptied && standby::is_rewinding(&self.image, topic),
                )
            }
            Some(_) => return Err(only_link()),
        };
        if is_repeated {
            let epoch_of =
                |partition| standby::rewind_of(&self.image, topic, partition).map(|(_, epoch)| epoch);
            let all = (0..).zip(&topic.partitions);
            let behind = all.filter(|(partition, state)| Some(state.leader_epoch) < epoch_of(*partition));
            let changed = behind.map(|(partition, state)| (topic.id, partition, in_next_epoch(state)));
            return Ok(StandbyChange::Repeated(changed.collect()));
        }
        if !standby::is_following(&self.image) || topic.name.starts_with("__") || generation > known + 1 {
            return Err(only_link());
        }
        if generation < known {
            return Err(overtaken());
        }
        let (mut changed, mut partitions) = (Vec::new(), Vec::new());
        for ((partition, before), at) in (0..).zip(&topic.partitions).zip(0_usize..) {
            // A partition without an end was added after the cut.
            let (topic_id, end) = (topic.id, ends.get(at).copied().unwrap_or(0));
            let tier = self.image.tiers.get(&LogKey { topic_id, partition });
            if tier.is_some_and(|tier| tier.pointer.end > end) {
                let message = format!("Partition {partition} has tiered records beyond offset {end}.");
                return Err(ApiError::new(ErrorCode::POLICY_VIOLATION, message));
            }
            let after = in_next_epoch(before);
            partitions.push((end, after.leader_epoch));
            changed.push((topic_id, partition, after));
        }
        let rewind = TopicRewind {
            generation,
            topic,
            partitions,
        };
        *value = rewind.to_string().into();
        Ok(StandbyChange::Apply(changed))
    }
}
