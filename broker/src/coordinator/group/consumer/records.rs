//! The records of a consumer group, in Kafka's own formats.
//!
//! | key | of | value |
//! |---|---|---|
//! | 3 | a group | its epoch, and a hash that stands for its topics |
//! | 4 | a group | its topics, as written before Kafka 4.1: ignored |
//! | 5 | a member | the fields that it sends |
//! | 6 | a group | the epoch of its assignment, and when that was made |
//! | 7 | a member | its target assignment |
//! | 8 | a member | its current partitions |
//! | 16 | an expression | the topics that it matches |
//!
//! Share groups have the same under other keys, [`GroupKind::key`].
//!
//! Compaction keeps the last record of each key, so records of a member may come in any order. Records of one heartbeat
//! may be in two batches with a crash in between. So an assignment is valid only once its epoch is written, which comes
//! last. Without that record, it is made again.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use klamm_protocol::stored::consumer_group::*;
use klamm_protocol::stored::share_group::{
    self, ShareGroupCurrentMemberAssignmentValue, ShareGroupMemberMetadataValue, ShareGroupMetadataValue,
};
use klamm_protocol::{DecodeError, Decoder, Message, Str};

use super::super::context::GroupContext;
use super::super::epochs::FIRST_EPOCH;
use super::super::sessions::MemberState;
use super::reconcile::{CurrentAssignment, TopicIdPartition, TopicIdPartitions};
use super::{
    ClassicMemberFields, ConsumerGroup, MemberProfile, ResolvedRegex, Subscription, TopicNames, by_topic,
    decrement,
};
use crate::coordinator::encoding::{EncodedRecord, read_value, write};

const GROUP: i16 = 3;
const OLD_TOPICS: i16 = 4;
const MEMBER: i16 = 5;
const ASSIGNMENT: i16 = 6;
const TARGET: i16 = 7;
const CURRENT: i16 = 8;
const PATTERN: i16 = 16;

const SHARE_MEMBER: i16 = 10;
const SHARE_GROUP: i16 = 11;
const SHARE_ASSIGNMENT: i16 = 12;
const SHARE_TARGET: i16 = 13;
const SHARE_CURRENT: i16 = 14;

/// Kinds of groups whose members and assignments are stored in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::coordinator::group) enum GroupKind {
    Consumer,
    Share,
}

impl GroupKind {
    /// The key type for this kind of group that corresponds to a consumer group's key type.
    fn key(self, of_consumers: i16) -> i16 {
        match (self, of_consumers) {
            (GroupKind::Share, MEMBER) => SHARE_MEMBER,
            (GroupKind::Share, GROUP) => SHARE_GROUP,
            (GroupKind::Share, ASSIGNMENT) => SHARE_ASSIGNMENT,
            (GroupKind::Share, TARGET) => SHARE_TARGET,
            (GroupKind::Share, CURRENT) => SHARE_CURRENT,
            (_, key_type) => key_type,
        }
    }
}

/// A record from the log. Without a value, it deletes what its key names.
#[derive(Clone, Debug, PartialEq)]
pub(in crate::coordinator::group) enum ConsumerRecord {
    Group(Option<ConsumerGroupMetadataValue>),
    Member(Str, Option<ConsumerGroupMemberMetadataValue>),
    Assignment(Option<ConsumerGroupTargetAssignmentMetadataValue>),
    Target(Str, Option<ConsumerGroupTargetAssignmentMemberValue>),
    Current(Str, Option<ConsumerGroupCurrentMemberAssignmentValue>),
    Pattern(Str, Option<ConsumerGroupRegularExpressionValue>),
}

impl ConsumerRecord {
    /// Whether the record is a tombstone.
    pub(crate) fn is_tombstone(&self) -> bool {
        matches!(
            self,
            ConsumerRecord::Group(None)
                | ConsumerRecord::Member(_, None)
                | ConsumerRecord::Assignment(None)
                | ConsumerRecord::Target(_, None)
                | ConsumerRecord::Current(_, None)
                | ConsumerRecord::Pattern(_, None)
        )
    }
}

/// Reads a record from the rest of its key, after the type; `None` if it belongs to another kind of group.
///
/// # Errors
/// The value does not have the format that the type says.
pub(in crate::coordinator::group) fn read(
    key_type: i16,
    key: Bytes,
    value: Option<Bytes>,
) -> Result<Option<(GroupKind, Str, ConsumerRecord)>, DecodeError> {
    // All these keys begin with the group id, and some have one more string.
    let mut key = Decoder::new(key);
    let mut text = || ConsumerGroupMetadataKey::decode(&mut key, 0).map(|key| key.group_id);
    fn read<M: Message>(value: Option<Bytes>) -> Result<Option<M>, DecodeError> {
        value.map(read_value::<M>).transpose()
    }
    let kind = match key_type {
        SHARE_MEMBER..=SHARE_CURRENT => GroupKind::Share,
        _ => GroupKind::Consumer,
    };
    let (group, record) = match key_type {
        GROUP => (text()?, ConsumerRecord::Group(read(value)?)),
        MEMBER => (text()?, ConsumerRecord::Member(text()?, read(value)?)),
        ASSIGNMENT => (text()?, ConsumerRecord::Assignment(read(value)?)),
        TARGET => (text()?, ConsumerRecord::Target(text()?, read(value)?)),
        CURRENT => (text()?, ConsumerRecord::Current(text()?, read(value)?)),
        PATTERN => (text()?, ConsumerRecord::Pattern(text()?, read(value)?)),
        SHARE_MEMBER => {
            let value = read::<ShareGroupMemberMetadataValue>(value)?;
            (
                text()?,
                ConsumerRecord::Member(text()?, value.map(member_of_share)),
            )
        }
        SHARE_GROUP => {
            let value = read::<ShareGroupMetadataValue>(value)?.map(|value| ConsumerGroupMetadataValue {
                epoch: value.epoch,
                metadata_hash: value.metadata_hash,
            });
            (text()?, ConsumerRecord::Group(value))
        }
        // Target assignments have the same format in both kinds of groups.
        SHARE_ASSIGNMENT => (text()?, ConsumerRecord::Assignment(read(value)?)),
        SHARE_TARGET => (text()?, ConsumerRecord::Target(text()?, read(value)?)),
        SHARE_CURRENT => {
            let value = read::<ShareGroupCurrentMemberAssignmentValue>(value)?;
            (
                text()?,
                ConsumerRecord::Current(text()?, value.map(current_of_share)),
            )
        }
        _ => return Ok(None),
    };
    Ok(Some((kind, group, record)))
}

fn member_of_share(value: ShareGroupMemberMetadataValue) -> ConsumerGroupMemberMetadataValue {
    ConsumerGroupMemberMetadataValue {
        rack_id: value.rack_id,
        client_id: value.client_id,
        client_host: value.client_host,
        subscribed_topic_names: value.subscribed_topic_names,
        // The default is a member of the classic protocol whose session is over at once.
        classic_member_metadata: None,
        ..ConsumerGroupMemberMetadataValue::default()
    }
}

fn current_of_share(
    value: ShareGroupCurrentMemberAssignmentValue,
) -> ConsumerGroupCurrentMemberAssignmentValue {
    let topics = value
        .assigned_partitions
        .into_iter()
        .map(|topic| TopicPartitions {
            topic_id: topic.topic_id,
            partitions: topic.partitions,
            assignment_epochs: None,
        });
    ConsumerGroupCurrentMemberAssignmentValue {
        member_epoch: value.member_epoch,
        previous_member_epoch: value.previous_member_epoch,
        state: value.state,
        assigned_partitions: topics.collect(),
        ..ConsumerGroupCurrentMemberAssignmentValue::default()
    }
}

/// The record for the fields of a member, or for its deletion.
pub(in crate::coordinator::group) fn member(
    kind: GroupKind,
    now_ms: i64,
    group: &Str,
    member_id: &Str,
    member: Option<&MemberProfile>,
) -> EncodedRecord {
    let key = ConsumerGroupMemberMetadataKey {
        group_id: group.clone(),
        member_id: member_id.clone(),
    };
    if kind == GroupKind::Share {
        let value = member.map(|member| ShareGroupMemberMetadataValue {
            rack_id: member.rack_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            subscribed_topic_names: member.subscription.names.shared(),
        });
        return write(now_ms, kind.key(MEMBER), &key, value.as_ref());
    }
    let value = member.map(|member| ConsumerGroupMemberMetadataValue {
        instance_id: member.instance_id.clone(),
        rack_id: member.rack_id.clone(),
        client_id: member.client_id.clone(),
        client_host: member.client_host.clone(),
        subscribed_topic_names: member.subscription.names.shared(),
        subscribed_topic_regex: member.subscription.pattern.clone(),
        rebalance_timeout_ms: member.rebalance_timeout_ms,
        server_assignor: member.assignor.clone(),
        classic_member_metadata: member
            .classic
            .as_ref()
            .map(|classic_fields| ClassicMemberMetadata {
                session_timeout_ms: classic_fields.session_timeout_ms,
                supported_protocols: classic_fields
                    .protocols
                    .iter()
                    .map(|(name, metadata)| ClassicProtocol {
                        name: name.clone(),
                        metadata: metadata.clone(),
                    })
                    .collect(),
            }),
    });
    write(now_ms, MEMBER, &key, value.as_ref())
}

/// The record for a member's target assignment, or for its deletion.
pub(super) fn target(
    kind: GroupKind,
    now_ms: i64,
    group: &Str,
    member_id: &Str,
    topic_partitions: Option<&BTreeSet<TopicIdPartition>>,
) -> EncodedRecord {
    let key = ConsumerGroupTargetAssignmentMemberKey {
        group_id: group.clone(),
        member_id: member_id.clone(),
    };
    let value = topic_partitions.map(|topic_partitions| ConsumerGroupTargetAssignmentMemberValue {
        topic_partitions: by_topic(topic_partitions.iter(), |topic_id, partitions| TopicPartition {
            topic_id,
            partitions,
        }),
    });
    write(now_ms, kind.key(TARGET), &key, value.as_ref())
}

/// The record for a member's current partitions, or for their deletion.
pub(super) fn current(
    kind: GroupKind,
    now_ms: i64,
    group: &Str,
    member_id: &Str,
    current: Option<&CurrentAssignment>,
) -> EncodedRecord {
    let key = ConsumerGroupCurrentMemberAssignmentKey {
        group_id: group.clone(),
        member_id: member_id.clone(),
    };
    if kind == GroupKind::Share {
        let value = current.map(|current| ShareGroupCurrentMemberAssignmentValue {
            member_epoch: current.epoch,
            previous_member_epoch: current.previous_epoch,
            state: 0,
            assigned_partitions: by_topic(current.assigned.keys(), |topic_id, partitions| {
                share_group::TopicPartitions { topic_id, partitions }
            }),
        });
        return write(now_ms, kind.key(CURRENT), &key, value.as_ref());
    }
    let topics = |topic_partitions: &TopicIdPartitions| {
        by_topic(topic_partitions.keys(), |topic_id, partitions| {
            let epochs = partitions
                .iter()
                .map(|number| topic_partitions[&(topic_id, *number)]);
            TopicPartitions {
                topic_id,
                assignment_epochs: Some(epochs.collect()),
                partitions,
            }
        })
    };
    let value = current.map(|current| ConsumerGroupCurrentMemberAssignmentValue {
        member_epoch: current.epoch,
        previous_member_epoch: current.previous_epoch,
        state: current.state.number(),
        assigned_partitions: topics(&current.assigned),
        partitions_pending_revocation: topics(&current.pending),
    });
    write(now_ms, CURRENT, &key, value.as_ref())
}

/// The record for the matches of an expression, or for their deletion.
pub(super) fn pattern(
    now_ms: i64,
    group: &Str,
    pattern: &Str,
    resolved: Option<&ResolvedRegex>,
) -> EncodedRecord {
    let key = ConsumerGroupRegularExpressionKey {
        group_id: group.clone(),
        regular_expression: pattern.clone(),
    };
    let value = resolved.map(|resolved| ConsumerGroupRegularExpressionValue {
        topics: resolved.topics.shared(),
        version: 0,
        timestamp: now_ms,
    });
    write(now_ms, PATTERN, &key, value.as_ref())
}

fn assignment_from_record(value: ConsumerGroupCurrentMemberAssignmentValue) -> CurrentAssignment {
    let partitions = |topics: Vec<TopicPartitions>| {
        let partitions = topics.into_iter().flat_map(|topic| {
            let epochs = topic.assignment_epochs.unwrap_or_default();
            // Records from before KIP-1251 have no epoch for each partition. The member's epoch is used instead.
            let epochs = epochs.into_iter().chain(std::iter::repeat(value.member_epoch));
            let partitions = topic.partitions.into_iter().zip(epochs);
            partitions.map(move |(number, epoch)| ((topic.topic_id, number), epoch))
        });
        partitions.collect()
    };
    CurrentAssignment {
        epoch: value.member_epoch,
        previous_epoch: value.previous_member_epoch,
        state: MemberState::from_number(value.state),
        assigned: partitions(value.assigned_partitions),
        pending: partitions(value.partitions_pending_revocation),
    }
}

impl From<ConsumerGroupMemberMetadataValue> for MemberProfile {
    fn from(value: ConsumerGroupMemberMetadataValue) -> MemberProfile {
        MemberProfile {
            instance_id: value.instance_id,
            rack_id: value.rack_id,
            client_id: value.client_id,
            client_host: value.client_host,
            rebalance_timeout_ms: value.rebalance_timeout_ms,
            subscription: Arc::new(Subscription {
                names: TopicNames::of(&value.subscribed_topic_names),
                pattern: value.subscribed_topic_regex.filter(|text| !text.is_empty()),
            }),
            assignor: value.server_assignor,
            classic: value
                .classic_member_metadata
                .map(|classic_fields| ClassicMemberFields {
                    session_timeout_ms: classic_fields.session_timeout_ms,
                    protocols: classic_fields
                        .supported_protocols
                        .into_iter()
                        .map(|protocol| (protocol.name, protocol.metadata))
                        .collect(),
                }),
        }
    }
}

impl ConsumerGroup {
    /// Applies a record. The derived fields are valid only after [`start`](Self::start).
    pub(crate) fn replay(&mut self, record: ConsumerRecord) {
        match record {
            ConsumerRecord::Group(value) => {
                let value = value.unwrap_or(ConsumerGroupMetadataValue {
                    epoch: FIRST_EPOCH,
                    metadata_hash: 0,
                });
                self.epochs.group = value.epoch;
                self.topics_hash = value.metadata_hash;
            }
            ConsumerRecord::Assignment(value) => {
                let value = value.unwrap_or(ConsumerGroupTargetAssignmentMetadataValue {
                    assignment_epoch: FIRST_EPOCH,
                    assignment_timestamp: 0,
                });
                self.epochs.assignment = value.assignment_epoch;
                self.epochs.assigned_at_ms = value.assignment_timestamp;
            }
            ConsumerRecord::Member(member_id, None) => {
                if let Some(member) = self.members.remove(&member_id) {
                    decrement(&mut self.subscriptions, &member.profile.subscription);
                }
            }
            ConsumerRecord::Member(member_id, Some(value)) => {
                // Each record repeats the names of its subscription. Share them at once, or a group could be too large
                // to load.
                let mut profile = MemberProfile::from(value);
                let entry = self.subscriptions.entry(profile.subscription);
                profile.subscription = entry.key().clone();
                *entry.or_default() += 1;
                let member = self.members.entry(member_id).or_default();
                let before = std::mem::replace(&mut member.profile, profile);
                decrement(&mut self.subscriptions, &before.subscription);
            }
            ConsumerRecord::Target(member_id, Some(value)) => {
                let topics = value.topic_partitions.into_iter();
                let partitions = topics.flat_map(|topic| {
                    let partitions = topic.partitions.into_iter();
                    partitions.map(move |number| (topic.topic_id, number))
                });
                self.members.entry(member_id).or_default().target = Arc::new(partitions.collect());
            }
            ConsumerRecord::Current(member_id, Some(value)) => {
                self.members.entry(member_id).or_default().current = assignment_from_record(value);
            }
            ConsumerRecord::Target(member_id, None) => {
                if let Some(member) = self.members.get_mut(&member_id) {
                    member.target = Arc::default();
                }
            }
            ConsumerRecord::Current(member_id, None) => {
                if let Some(member) = self.members.get_mut(&member_id) {
                    member.current = CurrentAssignment::default();
                }
            }
            ConsumerRecord::Pattern(pattern, Some(value)) => {
                let topics = TopicNames::of(&value.topics);
                self.patterns.insert(pattern, ResolvedRegex { topics });
            }
            ConsumerRecord::Pattern(pattern, None) => drop(self.patterns.remove(&pattern)),
        }
    }

    /// Writes the group's epoch and the hash of its topics.
    pub(super) fn write_epoch(&self, cx: &mut GroupContext<'_>) {
        let (epoch, metadata_hash) = (self.epochs.group, self.topics_hash);
        match self.kind {
            GroupKind::Consumer => {
                let value = ConsumerGroupMetadataValue { epoch, metadata_hash };
                self.write_group(GROUP, Some(&value), cx);
            }
            GroupKind::Share => {
                let value = ShareGroupMetadataValue { epoch, metadata_hash };
                self.write_group(GROUP, Some(&value), cx);
            }
        }
    }

    /// Writes the assignment epoch, after all target assignments.
    pub(super) fn write_assignment_epoch(&self, cx: &mut GroupContext<'_>) {
        let value = ConsumerGroupTargetAssignmentMetadataValue {
            assignment_epoch: self.epochs.assignment,
            assignment_timestamp: self.epochs.assigned_at_ms,
        };
        self.write_group(ASSIGNMENT, Some(&value), cx);
    }

    /// Deletes a member's records: its partitions, its target assignment, and its fields.
    pub(super) fn write_member_tombstones(&self, member_id: &Str, cx: &mut GroupContext<'_>) {
        let now_ms = cx.now.unix_ms;
        for record in [
            current(self.kind, now_ms, &self.id, member_id, None),
            target(self.kind, now_ms, &self.id, member_id, None),
            member(self.kind, now_ms, &self.id, member_id, None),
        ] {
            cx.outbox.record_or_fail(record);
        }
    }

    /// Deletes all records of the group.
    pub(crate) fn write_tombstones(&self, cx: &mut GroupContext<'_>) {
        for member_id in self.members.keys() {
            self.write_member_tombstones(member_id, cx);
        }
        for expression in self.patterns.keys() {
            cx.outbox
                .record_or_fail(pattern(cx.now.unix_ms, &self.id, expression, None));
        }
        let has_old = |key_type: &i16| self.kind == GroupKind::Consumer || *key_type != OLD_TOPICS;
        for key_type in [ASSIGNMENT, OLD_TOPICS, GROUP].into_iter().filter(has_old) {
            self.write_group(key_type, None::<&ConsumerGroupMetadataValue>, cx);
        }
    }

    fn write_group(&self, key_type: i16, value: Option<&impl Message>, cx: &mut GroupContext<'_>) {
        // The keys of all records for a whole group have the same format.
        let key = ConsumerGroupMetadataKey {
            group_id: self.id.clone(),
        };
        cx.outbox
            .record_or_fail(write(cx.now.unix_ms, self.kind.key(key_type), &key, value));
    }
}
