//! A group: its committed offsets and its members.
//!
//! Offsets are the same for all kinds of groups, and a group id belongs to one group of any kind. The members are in
//! [`GroupMembers`]: of the classic protocol (`classic`), of the consumer protocol (`consumer`), of a share group
//! (`share`), or of a streams group (`streams`).

use std::collections::BTreeMap;

use klamm_protocol::Str;

use super::classic::ClassicGroup;
use super::committed_offset::CommittedOffset;
use super::consumer::ConsumerGroup;
use super::consumer::records::GroupKind;
use super::context::GroupContext;
use super::pending_offsets::PendingOffsets;
use super::records::group_tombstone;
use super::share::ShareGroup;
use super::streams::StreamsGroup;
use crate::state_memory::{StateCharge, StateMeter};

/// The memory of a group without members and offsets, and that of a topic in its offsets, apart from their names.
const GROUP_BYTES: usize = 2 << 10;
const TOPIC_BYTES: usize = 1 << 10;

/// An offset that replaces another may always have this much metadata.
const METADATA_BYTES_FREE: usize = 256;

/// A group of any kind, with its committed offsets.
#[derive(Clone, Debug)]
pub(super) struct Group {
    pub id: Str,
    /// By topic and partition. Topics without partitions are removed.
    pub offsets: BTreeMap<Str, BTreeMap<i32, CommittedOffset>>,
    pub pending: PendingOffsets,
    pub members: GroupMembers,
    /// The memory of the group itself and of `offsets`.
    pub charge: StateCharge,
}

/// The members of a group, by protocol.
#[derive(Clone, Debug)]
pub(super) enum GroupMembers {
    /// JoinGroup and SyncGroup. Also used for a group that never had members.
    Classic(Box<ClassicGroup>),
    /// ConsumerGroupHeartbeat (KIP-848).
    Consumer(Box<ConsumerGroup>),
    /// ShareGroupHeartbeat (KIP-932).
    Share(Box<ShareGroup>),
    /// StreamsGroupHeartbeat (KIP-1071).
    Streams(Box<StreamsGroup>),
}

impl Group {
    /// A group without members, offsets or history.
    pub(crate) fn empty(id: Str, state_since_ms: Option<i64>, meter: &StateMeter) -> Group {
        let classic = ClassicGroup::empty(id.clone(), state_since_ms);
        Group {
            charge: meter.new_charge(GROUP_BYTES + id.len()),
            id,
            offsets: BTreeMap::new(),
            pending: PendingOffsets::new(meter),
            members: GroupMembers::Classic(Box::new(classic)),
        }
    }

    /// Its members, if it is a classic group.
    pub(crate) fn classic(&self) -> Option<&ClassicGroup> {
        match &self.members {
            GroupMembers::Classic(group) => Some(group),
            _ => None,
        }
    }

    pub(crate) fn classic_mut(&mut self) -> Option<&mut ClassicGroup> {
        match &mut self.members {
            GroupMembers::Classic(group) => Some(group),
            _ => None,
        }
    }

    /// Its members, if it is a consumer group.
    pub(crate) fn consumer(&self) -> Option<&ConsumerGroup> {
        match &self.members {
            GroupMembers::Consumer(group) => Some(group),
            _ => None,
        }
    }

    pub(crate) fn consumer_mut(&mut self) -> Option<&mut ConsumerGroup> {
        match &mut self.members {
            GroupMembers::Consumer(group) => Some(group),
            _ => None,
        }
    }

    /// The group, if it is a share group.
    pub(crate) fn share(&self) -> Option<&ShareGroup> {
        match &self.members {
            GroupMembers::Share(group) => Some(group),
            _ => None,
        }
    }

    pub(crate) fn share_mut(&mut self) -> Option<&mut ShareGroup> {
        match &mut self.members {
            GroupMembers::Share(group) => Some(group),
            _ => None,
        }
    }

    /// The group, if it is a streams group.
    pub(crate) fn streams(&self) -> Option<&StreamsGroup> {
        match &self.members {
            GroupMembers::Streams(group) => Some(group),
            _ => None,
        }
    }

    pub(crate) fn streams_mut(&mut self) -> Option<&mut StreamsGroup> {
        match &mut self.members {
            GroupMembers::Streams(group) => Some(group),
            _ => None,
        }
    }

    /// Its members, if it is a consumer or share group of this kind.
    pub(crate) fn members_of(&mut self, kind: GroupKind) -> Option<&mut ConsumerGroup> {
        match (&mut self.members, kind) {
            (GroupMembers::Consumer(group), GroupKind::Consumer) => Some(group),
            (GroupMembers::Share(group), GroupKind::Share) => Some(&mut group.base),
            _ => None,
        }
    }

    /// Kafka's name of its kind.
    pub(crate) fn kind_name(&self) -> &'static str {
        match &self.members {
            GroupMembers::Classic(_) => "classic",
            GroupMembers::Consumer(_) => "consumer",
            GroupMembers::Share(_) => "share",
            GroupMembers::Streams(_) => "streams",
        }
    }

    /// Kafka's name of its state.
    pub(crate) fn state_name(&self) -> &'static str {
        match &self.members {
            GroupMembers::Classic(group) => group.state.name(),
            GroupMembers::Consumer(group) => group.state_name(),
            GroupMembers::Share(group) => group.state_name(),
            GroupMembers::Streams(group) => group.state_name(),
        }
    }

    pub(crate) fn member_count(&self) -> usize {
        match &self.members {
            GroupMembers::Classic(group) => group.members.len(),
            GroupMembers::Consumer(group) => group.members.len(),
            GroupMembers::Share(group) => group.base.members.len(),
            GroupMembers::Streams(group) => group.members.len(),
        }
    }

    /// Whether it has no members, and none are joining.
    pub(crate) fn is_empty(&self) -> bool {
        match &self.members {
            GroupMembers::Classic(group) => group.is_empty(),
            GroupMembers::Consumer(group) => group.members.is_empty(),
            GroupMembers::Share(group) => group.base.members.is_empty(),
            GroupMembers::Streams(group) => group.members.is_empty(),
        }
    }

    /// Whether it has no state that needs to be kept.
    pub(crate) fn is_blank(&self) -> bool {
        let has_no_members = match &self.members {
            GroupMembers::Classic(group) => group.members.is_empty() && group.pending_joins.is_empty(),
            GroupMembers::Consumer(group) => group.members.is_empty(),
            GroupMembers::Streams(group) => group.members.is_empty(),
            // The share coordinator stores its progress, so the group has an expiry of its own (`share/dormancy`).
            GroupMembers::Share(_) => false,
        };
        has_no_members && self.offsets.is_empty() && self.pending.is_empty()
    }

    /// Whether it never had members.
    pub(crate) fn was_never_joined(&self) -> bool {
        self.classic()
            .is_some_and(|group| group.protocol_type.is_none() && group.generation == 0)
    }

    /// Whether members subscribe to a topic, or may do so because their subscriptions cannot be read.
    pub(crate) fn is_subscribed_to(&self, topic: &str) -> bool {
        match &self.members {
            GroupMembers::Classic(group) => group.is_subscribed_to(topic),
            GroupMembers::Consumer(group) => group.is_subscribed_to(topic),
            GroupMembers::Share(group) => group.base.is_subscribed_to(topic),
            GroupMembers::Streams(group) => group.is_subscribed_to(topic),
        }
    }

    /// Whether there is memory for an offset. A group can always move the offsets that it has.
    pub(crate) fn has_memory_for(&self, topic: &str, partition: i32, offset: &CommittedOffset) -> bool {
        if !self.charge.meter().is_overdrawn() {
            return true;
        }
        let stored = self
            .offsets
            .get(topic)
            .and_then(|offsets| offsets.get(&partition));
        stored.is_some_and(|stored| {
            offset.metadata.len() <= stored.metadata.len().next_power_of_two().max(METADATA_BYTES_FREE)
        })
    }

    /// Stores an offset.
    pub(crate) fn set_offset(&mut self, topic: Str, partition: i32, offset: CommittedOffset) {
        let partitions = self.offsets.entry(topic).or_insert_with_key(|topic| {
            self.charge.replace_bytes(0, TOPIC_BYTES + topic.len());
            BTreeMap::new()
        });
        let bytes = offset.memory_bytes();
        let replaced = partitions.insert(partition, offset);
        self.charge
            .replace_bytes(replaced.map_or(0, |offset| offset.memory_bytes()), bytes);
    }

    /// Removes an offset. Returns whether there was one.
    pub(crate) fn remove_offset(&mut self, topic: &str, partition: i32) -> bool {
        let Some(partitions) = self.offsets.get_mut(topic) else {
            return false;
        };
        let Some(removed) = partitions.remove(&partition) else {
            return false;
        };
        self.charge.replace_bytes(removed.memory_bytes(), 0);
        if partitions.is_empty() {
            self.offsets.remove(topic);
            self.charge.replace_bytes(TOPIC_BYTES + topic.len(), 0);
        }
        true
    }

    /// Ends a producer's transaction. If it is committed, its offsets become valid, except where a later commit exists.
    pub(crate) fn end_transaction(&mut self, producer_id: i64, commit: bool) {
        for ((topic, partition), offset) in self.pending.take(producer_id) {
            let existing = self
                .offsets
                .get(&topic)
                .and_then(|offsets| offsets.get(&partition));
            if commit && existing.is_none_or(|existing| existing.order < offset.order) {
                self.set_offset(topic, partition, offset);
            }
        }
    }
}

impl Group {
    /// Turns an empty classic group into a consumer group. Its offsets stay.
    pub(crate) fn become_consumer(&mut self, cx: &mut GroupContext<'_>) {
        self.end_classic(cx);
        self.members = GroupMembers::Consumer(Box::new(ConsumerGroup::new(
            self.id.clone(),
            cx.memory.new_account(),
        )));
    }

    /// Turns an empty classic group into a streams group. Its offsets stay.
    pub(crate) fn become_streams(&mut self, cx: &mut GroupContext<'_>) {
        self.end_classic(cx);
        self.members = GroupMembers::Streams(Box::new(StreamsGroup::new(
            self.id.clone(),
            cx.memory.new_account(),
        )));
    }

    fn end_classic(&self, cx: &mut GroupContext<'_>) {
        if !self.was_never_joined() || !self.offsets.is_empty() {
            cx.outbox
                .record_or_fail(group_tombstone(cx.now.unix_ms, &self.id));
        }
    }

    /// Turns an empty group into a classic group.
    pub(crate) fn become_classic(&mut self, cx: &mut GroupContext<'_>) {
        self.write_tombstones(cx);
        self.members = Group::empty(self.id.clone(), Some(cx.now.unix_ms), &cx.memory.groups).members;
    }

    /// Writes the records that delete the group and its members.
    pub(crate) fn write_tombstones(&self, cx: &mut GroupContext<'_>) {
        match &self.members {
            GroupMembers::Classic(_) => cx
                .outbox
                .record_or_fail(group_tombstone(cx.now.unix_ms, &self.id)),
            GroupMembers::Consumer(group) => group.write_tombstones(cx),
            GroupMembers::Share(group) => group.write_tombstones(cx),
            GroupMembers::Streams(group) => group.write_tombstones(cx),
        }
    }
}
