//! Groups of the consumer protocol (KIP-848): the coordinator assigns the partitions, and tells each member its own.
//! Kafka: `org.apache.kafka.coordinator.group.modern.consumer`.
//!
//! This file defines the group's data and accessors. `heartbeat` handles requests: it finds and updates the member,
//! `topics` and `patterns` check whether topics have changed, `assignor` makes a new assignment if needed, and
//! `reconcile` moves the member one step towards it. `members` removes members that send no heartbeats. The rules for
//! epochs and sessions are shared with streams groups: see [`super::epochs`] and [`super::sessions`].

pub(super) mod assignor;
pub(super) mod classic_members;
pub(super) mod describe;
pub(super) mod heartbeat;
mod matching;
mod members;
mod migration;
mod patterns;
mod reconcile;
pub(super) mod records;
mod target;
mod topic_names;
mod topics;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use assignor::Assignor;
use bytes::Bytes;
use klamm_protocol::{ErrorCode, Str, Uuid};
pub(super) use reconcile::{CurrentAssignment, TopicIdPartition};
use records::GroupKind;
use topic_names::SubscribedTopicIndex;
pub(super) use topic_names::{GroupMemory, MemoryAccount, TopicNames, fnv1a};
pub(super) use topics::{TopicChanges, TopicsView};

use self::matching::{RegexJobState, ResolvedRegex};
use super::classic::protocol_names;
use super::epochs::{FIRST_EPOCH, GroupEpochs};
use super::sessions::StaticMembers;
use crate::config::GroupTimes;

/// Approximate memory of an assigned partition: in a member's target, in its current assignment, and among the owners.
const PARTITION_BYTES: usize = 150;

/// The topics that a member subscribes to. Members with equal subscriptions share one value.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Subscription {
    /// Names of topics.
    pub names: TopicNames,
    /// A regular expression for names of topics.
    pub pattern: Option<Str>,
}

impl Subscription {
    /// A subscription to topics by name.
    fn of(names: &[Str]) -> Subscription {
        Subscription {
            names: TopicNames::of(names),
            pattern: None,
        }
    }
}

/// The additional fields of a member of the classic protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ClassicMemberFields {
    pub session_timeout_ms: i32,
    /// Names of its assignors with their subscriptions, the preferred first.
    pub protocols: Vec<(Str, Bytes)>,
}

/// The fields that a member sends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct MemberProfile {
    /// The name that a static member keeps when it restarts.
    pub instance_id: Option<Str>,
    pub rack_id: Option<Str>,
    pub client_id: Str,
    pub client_host: Str,
    /// How long it may take to give up partitions.
    pub rebalance_timeout_ms: i32,
    pub subscription: Arc<Subscription>,
    /// The assignor that it prefers.
    pub assignor: Option<Str>,
    /// Set for a member of the classic protocol, while the group is being upgraded.
    pub classic: Option<ClassicMemberFields>,
}

impl MemberProfile {
    /// The bytes of its strings and protocols as a member of a classic group.
    fn classic_bytes(&self, member_id: &str) -> usize {
        let protocols = self
            .classic
            .iter()
            .flat_map(|classic_fields| &classic_fields.protocols);
        let protocols: usize = protocols
            .map(|(name, metadata)| name.len() + metadata.len())
            .sum();
        let texts = [
            member_id,
            &self.client_id,
            &self.client_host,
            self.instance_id.as_deref().unwrap_or_default(),
        ];
        protocols + texts.map(str::len).iter().sum::<usize>()
    }
}

/// A member of a group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ConsumerMember {
    pub profile: MemberProfile,
    /// Its target assignment.
    pub target: Arc<BTreeSet<TopicIdPartition>>,
    /// Its current partitions.
    pub current: CurrentAssignment,
}

impl ConsumerMember {
    /// Approximate memory of its partitions.
    fn memory_bytes(&self) -> usize {
        PARTITION_BYTES * self.current.count().max(self.target.len())
    }
}

/// A group of the consumer protocol, or the members of a share group.
#[derive(Clone, Debug)]
pub(super) struct ConsumerGroup {
    /// Whether this is a consumer group or part of a share group, which has members, epochs and assignments of the same
    /// form.
    pub kind: GroupKind,
    pub id: Str,
    pub epochs: GroupEpochs,
    /// A hash of the subscribed topics, for the current group epoch.
    pub topics_hash: i64,
    pub members: BTreeMap<Str, ConsumerMember>,
    /// The topics that the members' regular expressions match, as far as that is known.
    pub patterns: BTreeMap<Str, ResolvedRegex>,

    /// Timeouts and intervals, as of the latest heartbeat.
    pub times: GroupTimes,

    // The fields below are derived from those above.
    pub static_members: StaticMembers,
    /// The owner of each partition; unused in a share group, where a partition may have several. Invariant:
    /// at most one member has the partition assigned or still has to give it up.
    owners: BTreeMap<TopicIdPartition, Str>,
    /// The different subscriptions, with their numbers of members. Invariant: each member points to one of these keys.
    subscriptions: BTreeMap<Arc<Subscription>, usize>,
    /// The topics that `subscriptions` name.
    topics: SubscribedTopicIndex,
    /// The memory of its partitions and topic names, including those that expressions match.
    memory: MemoryAccount,
    /// The regular expressions of members, with their numbers of members.
    expressions: BTreeMap<Str, usize>,
    /// How many members prefer each assignor.
    votes: BTreeMap<Assignor, usize>,
    /// The number of members of the classic protocol.
    classic_members: usize,
    /// The total [size](MemberProfile::classic_bytes) of those members. The group is not downgraded if it is too large.
    classic_bytes: usize,
    /// How many members of the classic protocol support each protocol.
    protocols: BTreeMap<Str, usize>,
    /// The number of the latest topic change that it has seen; `None` if it has to check all its topics.
    topics_seen: Option<u64>,
    matching: RegexJobState,
}

impl ConsumerGroup {
    /// A group that never had members.
    pub(crate) fn new(id: Str, memory: MemoryAccount) -> ConsumerGroup {
        ConsumerGroup {
            kind: GroupKind::Consumer,
            id,
            epochs: GroupEpochs::at(FIRST_EPOCH),
            topics_hash: 0,
            members: BTreeMap::new(),
            patterns: BTreeMap::new(),
            times: GroupTimes::default(),
            static_members: StaticMembers::default(),
            owners: BTreeMap::new(),
            subscriptions: BTreeMap::new(),
            topics: SubscribedTopicIndex::default(),
            memory,
            expressions: BTreeMap::new(),
            votes: BTreeMap::new(),
            classic_members: 0,
            classic_bytes: 0,
            protocols: BTreeMap::new(),
            topics_seen: None,
            matching: RegexJobState::default(),
        }
    }

    /// Kafka's name of its state.
    pub(crate) fn state_name(&self) -> &'static str {
        self.epochs
            .state_name(self.members.values().map(|member| &member.current))
    }

    /// The partitions that members have, or still have to give up.
    pub(crate) fn assigned_partitions(&self) -> impl Iterator<Item = &TopicIdPartition> {
        self.owners.keys()
    }

    /// The epoch of a member.
    ///
    /// # Errors
    /// UNKNOWN_MEMBER_ID.
    pub(crate) fn check_member(&self, member_id: &str) -> Result<i32, ErrorCode> {
        let member = self.members.get(member_id);
        member
            .map(|member| member.current.epoch)
            .ok_or(ErrorCode::UNKNOWN_MEMBER_ID)
    }

    /// Whether this member uses the classic protocol.
    pub(crate) fn is_classic(&self, member_id: &str) -> bool {
        let member = self.members.get(member_id);
        member.is_some_and(|member| member.profile.classic.is_some())
    }

    /// The member with this id, or with this instance id if the member id is empty.
    ///
    /// # Errors
    /// UNKNOWN_MEMBER_ID, FENCED_INSTANCE_ID.
    pub(crate) fn find_member(&self, member_id: &str, instance_id: Option<&str>) -> Result<Str, ErrorCode> {
        let named = match instance_id {
            Some(instance_id) => self.static_members.get(instance_id),
            None => self
                .members
                .get_key_value(member_id)
                .map(|(found_id, _)| found_id),
        };
        match named.ok_or(ErrorCode::UNKNOWN_MEMBER_ID)? {
            found_id if member_id.is_empty() || **found_id == *member_id => Ok(found_id.clone()),
            _ => Err(ErrorCode::FENCED_INSTANCE_ID),
        }
    }

    /// Whether a member may commit offsets for these partitions in this epoch. With an older epoch, it may for
    /// partitions that it had then and still has (KIP-1251).
    ///
    /// # Errors
    /// UNKNOWN_MEMBER_ID, STALE_MEMBER_EPOCH.
    pub(crate) fn check_commit(
        &self,
        member_id: &str,
        epoch: i32,
        mut partitions: impl Iterator<Item = TopicIdPartition>,
    ) -> Result<(), ErrorCode> {
        self.check_member(member_id)?;
        let current = &self.members[member_id].current;
        let had_then = |partition: TopicIdPartition| {
            let held = current
                .assigned
                .get(&partition)
                .or(current.pending.get(&partition));
            held.is_some_and(|since| *since <= epoch)
        };
        current.check_commit(epoch, || partitions.all(had_then))
    }

    /// Makes the next heartbeat check all topics of the group.
    pub(crate) fn invalidate_topics(&mut self) {
        self.topics_seen = None;
    }

    /// Whether a member subscribes to a topic.
    pub(crate) fn is_subscribed_to(&self, topic: &str) -> bool {
        let is_matched = |resolved: &ResolvedRegex| resolved.has(topic);
        self.topics.has(topic) || self.patterns.values().any(is_matched)
    }

    /// Whether a subscription contains a topic. A regular expression counts once its matches are known.
    fn matches(&self, subscription: &Subscription, topic: &str) -> bool {
        let pattern = subscription.pattern.as_ref();
        let resolved = pattern.and_then(|pattern| self.patterns.get(pattern));
        subscription.names.has(topic) || resolved.is_some_and(|resolved| resolved.has(topic))
    }

    /// The assignor that most members prefer, or the default if none of them prefers one.
    pub(crate) fn assignor(&self, default: Assignor) -> Assignor {
        let most = self.votes.values().copied().max();
        let chosen = self.votes.iter().find(|(_, votes)| Some(**votes) == most);
        chosen.map_or(default, |(assignor, _)| *assignor)
    }

    // ---- derived fields

    /// Adds or replaces a member, and updates the derived fields.
    fn insert_member(&mut self, member_id: &Str, mut member: ConsumerMember) {
        self.take(member_id);
        let profile = &mut member.profile;
        self.static_members.add(profile.instance_id.as_ref(), member_id);
        match self.subscriptions.get_key_value(&profile.subscription) {
            Some((shared, _)) => profile.subscription = shared.clone(),
            None => {
                self.topics.add(&profile.subscription.names);
                self.memory.add(&profile.subscription.names);
            }
        }
        let entry = self.subscriptions.entry(profile.subscription.clone());
        *entry.or_default() += 1;
        if let Some(pattern) = &profile.subscription.pattern {
            *self.expressions.entry(pattern.clone()).or_default() += 1;
        }
        if let Some(assignor) = profile.assignor.as_deref().and_then(Assignor::named) {
            *self.votes.entry(assignor).or_default() += 1;
        }
        if let Some(classic_fields) = &profile.classic {
            self.classic_members += 1;
            self.classic_bytes += profile.classic_bytes(member_id);
            for name in protocol_names(&classic_fields.protocols) {
                *self.protocols.entry(name.clone()).or_default() += 1;
            }
        }
        if self.kind == GroupKind::Consumer {
            let held = member.current.held();
            self.owners
                .extend(held.map(|partition| (*partition, member_id.clone())));
        }
        self.memory.change(0, member.memory_bytes());
        self.members.insert(member_id.clone(), member);
    }

    /// Removes a member, and updates the derived fields.
    fn take(&mut self, member_id: &str) -> Option<ConsumerMember> {
        let member = self.members.remove(member_id)?;
        if self.members.is_empty() {
            // Frees the map's last node, as an empty group stays for a week.
            self.members.clear();
        }
        let profile = &member.profile;
        self.static_members
            .remove(profile.instance_id.as_ref(), member_id);
        if decrement(&mut self.subscriptions, &profile.subscription) {
            self.topics.remove(&profile.subscription.names);
            self.memory.remove(&profile.subscription.names);
        }
        if let Some(pattern) = &profile.subscription.pattern {
            decrement(&mut self.expressions, pattern);
        }
        if let Some(assignor) = profile.assignor.as_deref().and_then(Assignor::named) {
            decrement(&mut self.votes, &assignor);
        }
        if let Some(classic_fields) = &profile.classic {
            self.classic_members -= 1;
            self.classic_bytes -= profile.classic_bytes(member_id);
            for name in protocol_names(&classic_fields.protocols) {
                decrement(&mut self.protocols, name);
            }
        }
        self.release(member_id, &member.current);
        self.memory.change(member.memory_bytes(), 0);
        Some(member)
    }

    fn release(&mut self, member_id: &str, current: &CurrentAssignment) {
        for partition in current.held() {
            if self
                .owners
                .get(partition)
                .is_some_and(|owner| **owner == *member_id)
            {
                self.owners.remove(partition);
            }
        }
    }

    /// Sets the current assignment of a member.
    fn set_assignment(&mut self, member_id: &Str, current: CurrentAssignment) {
        let Some(member) = self.members.get_mut(member_id) else {
            return;
        };
        let bytes_before = member.memory_bytes();
        let before = std::mem::replace(&mut member.current, current);
        self.memory.change(bytes_before, member.memory_bytes());
        let held: Vec<TopicIdPartition> = member.current.held().copied().collect();
        if self.kind == GroupKind::Share {
            return;
        }
        self.release(member_id, &before);
        self.owners
            .extend(held.into_iter().map(|partition| (partition, member_id.clone())));
    }
}

/// Decreases a count, and removes it at zero. Returns whether it was removed.
fn decrement<K: Ord>(counts: &mut BTreeMap<K, usize>, key: &K) -> bool {
    let Some(count) = counts.get_mut(key) else {
        return false;
    };
    *count -= 1;
    let is_over = *count == 0;
    if is_over {
        counts.remove(key);
    }
    is_over
}

/// Groups partitions by topic, for messages.
pub(super) fn by_topic<'a, T>(
    partitions: impl Iterator<Item = &'a TopicIdPartition>,
    make: impl Fn(Uuid, Vec<i32>) -> T,
) -> Vec<T> {
    let partitions: Vec<&TopicIdPartition> = partitions.collect();
    let topics = partitions.chunk_by(|one, next| one.0 == next.0);
    topics
        .map(|topic| make(topic[0].0, topic.iter().map(|partition| partition.1).collect()))
        .collect()
}
