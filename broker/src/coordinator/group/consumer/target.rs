//! Computes the target assignments of a group's members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_protocol::{ErrorCode, Str, Uuid};

use super::super::context::GroupContext;
use super::super::interface::TopicCatalog;
use super::assignor::{GroupSpec, MemberSpec};
use super::reconcile::TopicIdPartition;
use super::{ConsumerGroup, PARTITION_BYTES, Subscription, records};

impl ConsumerGroup {
    /// Makes a new assignment, if the current one is out of date and old enough, and there is memory for it.
    ///
    /// # Errors
    /// UNKNOWN_SERVER_ERROR: a target assignment is too large to be stored. Nothing changes then.
    pub(super) fn assign_if_due(
        &mut self,
        topics: &dyn TopicCatalog,
        cx: &mut GroupContext<'_>,
    ) -> Result<(), ErrorCode> {
        self.assign_by(|group, cx| group.new_targets(topics, cx), cx)
    }

    /// Like [`assign_if_due`](Self::assign_if_due), with the caller's assignor, which returns the targets that have
    /// changed.
    pub(crate) fn assign_by(
        &mut self,
        new_targets: impl FnOnce(&ConsumerGroup, &GroupContext<'_>) -> Vec<(Str, BTreeSet<TopicIdPartition>)>,
        cx: &mut GroupContext<'_>,
    ) -> Result<(), ErrorCode> {
        if !self.epochs.is_due(&self.times, cx) {
            return Ok(());
        }
        let changed = new_targets(self, cx);
        let now_ms = cx.now.unix_ms;
        let before: usize = changed.iter().map(|(id, _)| self.members[id].target.len()).sum();
        let after: usize = changed.iter().map(|(_, target)| target.len()).sum();
        let more = after.saturating_sub(before) * PARTITION_BYTES;
        let record = |id, target| records::target(self.kind, now_ms, &self.id, id, Some(target));
        let mut targets = changed.iter().map(|(id, target)| (id, record(id, target)));
        if !(self.epochs).assign(&self.id, &mut self.memory, more, &mut targets, cx)? {
            return Ok(());
        }
        for (member_id, target) in changed {
            if let Some(member) = self.members.get_mut(&member_id) {
                let before = member.memory_bytes();
                member.target = Arc::new(target);
                self.memory.change(before, member.memory_bytes());
            }
        }
        self.write_assignment_epoch(cx);
        let (epoch, members) = (self.epochs.group, self.members.len());
        tracing::info!(group = %self.id, epoch, members, "partitions are assigned");
        Ok(())
    }

    /// The target assignments that differ from the current ones, and those of new members.
    fn new_targets(
        &self,
        topics: &dyn TopicCatalog,
        cx: &GroupContext<'_>,
    ) -> Vec<(Str, BTreeSet<TopicIdPartition>)> {
        let mut partitions = BTreeMap::new();
        // Index subscriptions by address, since members share them. Comparing by value would read all names for each
        // member.
        let numbers: BTreeMap<*const Subscription, usize> =
            self.subscriptions.keys().map(Arc::as_ptr).zip(0..).collect();
        let subscriptions = self.subscriptions.keys();
        let spec = GroupSpec {
            subscriptions: subscriptions
                .map(|subscription| self.topics_of(subscription, topics, &mut partitions))
                .collect(),
            candidates: self
                .members
                .iter()
                .map(|(member_id, member)| MemberSpec {
                    member_id,
                    instance_id: member.profile.instance_id.as_ref(),
                    subscription: numbers[&Arc::as_ptr(&member.profile.subscription)],
                    current: &member.target,
                })
                .collect(),
            partitions,
        };
        let assignments = spec.assign(self.assignor(cx.config.consumer.default_assignor()));
        let members = self.members.iter().zip(assignments);
        members
            .filter(|((_, member), target)| {
                // As in Kafka, a new member gets a record even if its assignment is empty.
                *member.target != *target || member.current.epoch == 0
            })
            .map(|((member_id, _), target)| (member_id.clone(), target))
            .collect()
    }

    /// The existing topics of a subscription. Also adds their numbers of partitions to `partitions`.
    fn topics_of(
        &self,
        subscription: &Subscription,
        topics: &dyn TopicCatalog,
        partitions: &mut BTreeMap<Uuid, i32>,
    ) -> BTreeSet<Uuid> {
        let resolved = subscription.pattern.as_ref();
        let resolved = resolved.and_then(|pattern| self.patterns.get(pattern));
        let matched = resolved.into_iter().flat_map(|resolved| resolved.topics.iter());
        let existing = subscription.names.iter().chain(matched).filter_map(|name| {
            let id = topics.id_of(name)?;
            partitions
                .entry(id)
                .or_insert_with(|| topics.partition_count(name));
            Some(id)
        });
        existing.collect()
    }
}
