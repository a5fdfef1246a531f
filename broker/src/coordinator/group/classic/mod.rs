//! Groups of the classic protocol: one member, the leader, assigns the partitions. Kafka:
//! `org.apache.kafka.coordinator.group.classic`.
//!
//! This file defines the group's data and accessors. `membership` handles requests, and `rebalance` changes the group's
//! state.

pub(super) mod membership;
mod rebalance;
mod subscription;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use klamm_protocol::stored::offsets::{GroupMetadataValue, MemberMetadata};
use klamm_protocol::{ErrorCode, Str};

use super::interface::WaitingMember;

/// The protocol type of consumers. The coordinator can read their subscriptions.
pub(super) const CONSUMER_PROTOCOL_TYPE: &str = "consumer";

/// The state of a group (Kafka: `ClassicGroupState`). For a missing group, clients get "Dead".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ClassicGroupState {
    /// No members; perhaps offsets.
    Empty,
    /// Members are joining the next generation.
    PreparingRebalance,
    /// All members have joined. The leader's assignment is missing.
    CompletingRebalance,
    /// All members have their assignment.
    Stable,
}

impl ClassicGroupState {
    /// The name in Kafka's protocol.
    pub(crate) fn name(self) -> &'static str {
        match self {
            ClassicGroupState::Empty => "Empty",
            ClassicGroupState::PreparingRebalance => "PreparingRebalance",
            ClassicGroupState::CompletingRebalance => "CompletingRebalance",
            ClassicGroupState::Stable => "Stable",
        }
    }
}

/// A member of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ClassicMember {
    /// The name that a static member keeps when it restarts (KIP-345).
    pub instance_id: Option<Str>,
    pub client_id: Str,
    pub client_host: Str,
    pub rebalance_timeout_ms: i32,
    pub session_timeout_ms: i32,
    /// Protocols that the member supports, the preferred first: names and metadata (for consumers, subscriptions).
    pub protocols: Vec<(Str, Bytes)>,
    /// Its assignment in this generation.
    pub assignment: Bytes,
    /// It has never been in a generation, so it does not send heartbeats yet.
    pub is_new: bool,
}

impl ClassicMember {
    /// A member from a group's record.
    fn from_record(protocol: &Str, member: MemberMetadata) -> (Str, ClassicMember) {
        let session_timeout_ms = member.session_timeout;
        let rebalance_timeout_ms = if member.rebalance_timeout == -1 {
            session_timeout_ms
        } else {
            member.rebalance_timeout
        };
        let loaded = ClassicMember {
            instance_id: member.group_instance_id,
            client_id: member.client_id,
            client_host: member.client_host,
            rebalance_timeout_ms,
            session_timeout_ms,
            protocols: vec![(protocol.clone(), member.subscription)],
            assignment: member.assignment,
            is_new: false,
        };
        (member.member_id, loaded)
    }

    /// Bytes of the strings and the metadata that its client has sent.
    pub(crate) fn size(&self) -> usize {
        let protocols = self.protocols.iter();
        let protocols: usize = protocols
            .map(|(name, metadata)| name.len() + metadata.len())
            .sum();
        protocols + self.client_id.len() + self.instance_id.as_deref().map_or(0, str::len)
    }

    /// The member's metadata for a protocol; empty if it does not support the protocol.
    pub(crate) fn metadata(&self, protocol: Option<&Str>) -> Bytes {
        let found = self.protocols.iter().find(|(name, _)| Some(name) == protocol);
        found.map(|(_, metadata)| metadata.clone()).unwrap_or_default()
    }
}

/// The names of a member's protocols, each once. A client may list one twice, and must not count as two members then.
pub(super) fn protocol_names(protocols: &[(Str, Bytes)]) -> BTreeSet<&Str> {
    protocols.iter().map(|(name, _)| name).collect()
}

/// The delay of an empty group's first rebalance, in which more members can join.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct InitialDelay {
    /// The length of the current delay.
    pub delay_ms: u64,
    /// How much longer the delay can become.
    pub remaining_ms: u64,
}

/// A group of the classic protocol.
#[derive(Clone, Debug)]
pub(super) struct ClassicGroup {
    pub id: Str,
    pub state: ClassicGroupState,
    /// When the group entered its state, in milliseconds since 1970; `None` in records of old brokers.
    pub state_since_ms: Option<i64>,
    pub generation: i32,
    pub protocol_type: Option<Str>,
    pub protocol: Option<Str>,
    pub leader: Option<Str>,
    pub members: BTreeMap<Str, ClassicMember>,
    /// Static members: instance id to member id.
    pub static_members: BTreeMap<Str, Str>,
    /// Static members that have come back since the group was written. Each has its own record.
    pub returned: BTreeSet<Str>,
    /// JoinGroup requests that wait for the next generation, by member.
    pub joins: BTreeMap<Str, WaitingMember>,
    /// SyncGroup requests that wait for the assignment, by member.
    pub syncs: BTreeMap<Str, WaitingMember>,
    /// Member ids that were given out but have not joined yet (KIP-394).
    pub pending_joins: BTreeSet<Str>,
    /// Members of this generation that have not asked for their assignment yet.
    pub pending_syncs: BTreeSet<Str>,
    /// Set during the delay of an empty group's first rebalance.
    pub initial_delay: Option<InitialDelay>,
    pub new_member_added: bool,
    /// Whether the group was downgraded from the consumer protocol and has no assignment yet. Its members still read
    /// partitions that the group does not know of.
    pub was_downgraded: bool,
    /// Topics that its members subscribed to when this generation began; `None` if that is unknown.
    pub subscribed_topics: Option<BTreeSet<Str>>,
    /// How many members support each protocol.
    protocol_support: BTreeMap<Str, usize>,
}

impl ClassicGroup {
    /// A group without members or history.
    pub(crate) fn empty(id: Str, state_since_ms: Option<i64>) -> ClassicGroup {
        ClassicGroup {
            id,
            state: ClassicGroupState::Empty,
            state_since_ms,
            generation: 0,
            protocol_type: None,
            protocol: None,
            leader: None,
            members: BTreeMap::new(),
            static_members: BTreeMap::new(),
            returned: BTreeSet::new(),
            joins: BTreeMap::new(),
            syncs: BTreeMap::new(),
            pending_joins: BTreeSet::new(),
            pending_syncs: BTreeSet::new(),
            initial_delay: None,
            new_member_added: false,
            was_downgraded: false,
            subscribed_topics: None,
            protocol_support: BTreeMap::new(),
        }
    }

    /// The group from its record in the log.
    pub(crate) fn from_record(id: Str, value: GroupMetadataValue) -> ClassicGroup {
        let since = (value.current_state_timestamp >= 0).then_some(value.current_state_timestamp);
        let mut group = ClassicGroup::empty(id, since);
        group.generation = value.generation;
        group.protocol_type = Some(value.protocol_type).filter(|text| !text.is_empty());
        group.protocol = value.protocol;
        group.leader = value.leader;
        let protocol = group.protocol.clone().unwrap_or_default();
        for member in value.members {
            let (id, member) = ClassicMember::from_record(&protocol, member);
            group.add(id, member);
            group.state = ClassicGroupState::Stable;
        }
        group.subscribed_topics = group.read_subscriptions();
        group
    }

    /// Applies the record of a static member that has come back since the group was written.
    pub(crate) fn replay_returned(&mut self, instance: Str, value: GroupMetadataValue) {
        let protocol = self.protocol.clone().unwrap_or_default();
        if value.generation != self.generation {
            return;
        }
        let Some(old_id) = self.static_members.get(&instance).cloned() else {
            return;
        };
        let old = self.members.get(&old_id);
        let assignment = old.map(|member| member.assignment.clone()).unwrap_or_default();
        self.remove(&old_id);
        for member in value.members {
            let (id, member) = ClassicMember::from_record(&protocol, member);
            let assignment = assignment.clone();
            self.add(id, ClassicMember { assignment, ..member });
        }
        self.leader = value.leader;
        self.returned.insert(instance);
    }

    /// The group's record.
    pub(crate) fn to_record(&self) -> GroupMetadataValue {
        self.record_of(self.members.iter())
    }

    /// The group's record with only one member. A returning static member is written alone, so that a small request
    /// never writes a large record.
    pub(crate) fn to_record_of(&self, member_id: &Str) -> GroupMetadataValue {
        let mut value = self.record_of(self.members.get_key_value(member_id).into_iter());
        for member in &mut value.members {
            member.assignment = Bytes::new();
        }
        value
    }

    fn record_of<'a>(
        &self,
        members: impl Iterator<Item = (&'a Str, &'a ClassicMember)>,
    ) -> GroupMetadataValue {
        let members = members.map(|(id, member)| MemberMetadata {
            member_id: id.clone(),
            group_instance_id: member.instance_id.clone(),
            client_id: member.client_id.clone(),
            client_host: member.client_host.clone(),
            rebalance_timeout: member.rebalance_timeout_ms,
            session_timeout: member.session_timeout_ms,
            subscription: member.metadata(self.protocol.as_ref()),
            assignment: member.assignment.clone(),
        });
        GroupMetadataValue {
            protocol_type: self.protocol_type.clone().unwrap_or_default(),
            generation: self.generation,
            protocol: self.protocol.clone(),
            leader: self.leader.clone(),
            current_state_timestamp: self.state_since_ms.unwrap_or(-1),
            members: members.collect(),
        }
    }

    /// Call it after a request or a timer has changed the group.
    fn check_invariants(&self) {
        use ClassicGroupState::{CompletingRebalance, Empty, PreparingRebalance, Stable};
        debug_assert!(
            self.state == PreparingRebalance || (self.state == Empty) == self.members.is_empty(),
            "between rebalances, a group is empty exactly if it has no members"
        );
        debug_assert!(
            self.state == PreparingRebalance || (self.joins.is_empty() && self.initial_delay.is_none()),
            "a JoinGroup waits only while a rebalance is prepared"
        );
        debug_assert!(
            self.state == CompletingRebalance || self.syncs.is_empty(),
            "a SyncGroup waits only for the leader's assignment"
        );
        debug_assert!(
            matches!(self.state, CompletingRebalance | Stable) || self.pending_syncs.is_empty(),
            "only the members of a generation owe a SyncGroup"
        );
        debug_assert!(
            (self
                .joins
                .len()
                .max(self.syncs.len())
                .max(self.pending_syncs.len()))
                <= self.members.len(),
            "only members have waiting requests"
        );
    }

    pub(crate) fn is_leader(&self, member_id: &str) -> bool {
        self.leader.as_deref() == Some(member_id)
    }

    /// Whether all members, and all ids that were given out, have joined the next generation.
    pub(crate) fn have_all_joined(&self) -> bool {
        self.members.len() == self.joins.len() && self.pending_joins.is_empty()
    }

    /// How long the group waits for its members to join: the longest of their timeouts.
    pub(crate) fn rebalance_timeout_ms(&self) -> u64 {
        let longest = self
            .members
            .values()
            .map(|member| member.rebalance_timeout_ms)
            .max();
        u64::try_from(longest.unwrap_or(0)).unwrap_or(0)
    }

    /// Whether the member has a request waiting here, which shows that it is alive.
    pub(crate) fn has_waiting_request(&self, member_id: &Str) -> bool {
        let is_new = self.members.get(member_id).is_some_and(|member| member.is_new);
        !is_new && (self.joins.contains_key(member_id) || self.syncs.contains_key(member_id))
    }

    /// Adds a member. The first one becomes the leader and sets the protocol type.
    pub(crate) fn add(&mut self, member_id: Str, member: ClassicMember) {
        if let Some(instance_id) = &member.instance_id {
            self.static_members.insert(instance_id.clone(), member_id.clone());
        }
        self.leader.get_or_insert_with(|| member_id.clone());
        self.count_support(&member, true);
        self.pending_joins.remove(&member_id);
        self.members.insert(member_id, member);
    }

    /// Removes a member, or an id that was given out, and returns its waiting requests. If it was the leader, the next
    /// member is.
    pub(crate) fn remove(&mut self, member_id: &str) -> Vec<WaitingMember> {
        if let Some(member) = self.members.remove(member_id) {
            self.count_support(&member, false);
            if let Some(instance_id) = &member.instance_id {
                self.static_members.remove(instance_id);
            }
        }
        if self.is_leader(member_id) {
            self.leader = self.members.keys().next().cloned();
        }
        self.pending_joins.remove(member_id);
        self.pending_syncs.remove(member_id);
        [self.joins.remove(member_id), self.syncs.remove(member_id)]
            .into_iter()
            .flatten()
            .collect()
    }

    /// Replaces a static member's old member id with a new one (KIP-345). Returns the requests that wait under the old
    /// id.
    pub(crate) fn replace_static(&mut self, old_id: &str, new_id: &Str) -> Vec<WaitingMember> {
        let Some(member) = self.members.remove(old_id) else {
            return Vec::new();
        };
        if let Some(instance_id) = &member.instance_id {
            self.static_members.insert(instance_id.clone(), new_id.clone());
        }
        if self.is_leader(old_id) {
            self.leader = Some(new_id.clone());
        }
        self.members.insert(new_id.clone(), member);
        // Its SyncGroup comes under the new id.
        if self.pending_syncs.remove(old_id) {
            self.pending_syncs.insert(new_id.clone());
        }
        [self.joins.remove(old_id), self.syncs.remove(old_id)]
            .into_iter()
            .flatten()
            .collect()
    }

    /// Changes the protocols of a member.
    pub(crate) fn set_protocols(&mut self, member_id: &str, protocols: Vec<(Str, Bytes)>) {
        let Some(mut member) = self.members.remove_entry(member_id) else {
            return;
        };
        self.count_support(&member.1, false);
        member.1.protocols = protocols;
        self.count_support(&member.1, true);
        self.members.insert(member.0, member.1);
    }

    fn count_support(&mut self, member: &ClassicMember, joins: bool) {
        for name in protocol_names(&member.protocols) {
            let count = self.protocol_support.entry(name.clone()).or_default();
            *count = if joins { *count + 1 } else { *count - 1 };
            if *count == 0 {
                self.protocol_support.remove(name);
            }
        }
    }

    fn is_supported_by_all(&self, protocol: &str) -> bool {
        self.protocol_support.get(protocol).copied().unwrap_or(0) == self.members.len()
    }

    /// Whether a member with this type and these protocols has one in common with all others.
    pub(crate) fn supports(&self, protocol_type: &str, protocols: &[(Str, Bytes)]) -> bool {
        if self.state == ClassicGroupState::Empty {
            return !protocol_type.is_empty() && !protocols.is_empty();
        }
        self.protocol_type.as_deref() == Some(protocol_type)
            && protocols.iter().any(|(name, _)| self.is_supported_by_all(name))
    }

    /// The protocol of the next generation. Each member votes for the first protocol in its list that all support. If
    /// votes are equal, the leader's list decides (Kafka leaves that to chance).
    pub(crate) fn select_protocol(&self) -> Option<Str> {
        let mut votes: BTreeMap<&Str, usize> = BTreeMap::new();
        for member in self.members.values() {
            let vote = member
                .protocols
                .iter()
                .find(|(name, _)| self.is_supported_by_all(name));
            if let Some((name, _)) = vote {
                *votes.entry(name).or_default() += 1;
            }
        }
        let most = votes.values().copied().max()?;
        let leader = self.leader.as_ref().and_then(|leader| self.members.get(leader));
        let of_leader = leader
            .into_iter()
            .flat_map(|member| &member.protocols)
            .map(|(name, _)| name);
        of_leader
            .chain(votes.keys().copied())
            .find(|name| votes.get(name) == Some(&most))
            .cloned()
    }

    /// Elects a leader among the members that have joined, if the current leader has not joined. Returns whether any
    /// member has joined.
    pub(crate) fn elect_joined_leader(&mut self) -> bool {
        if self
            .leader
            .as_ref()
            .is_some_and(|leader| self.joins.contains_key(leader))
        {
            return true;
        }
        let Some(joined) = self.joins.keys().next().cloned() else {
            return false;
        };
        self.leader = Some(joined);
        true
    }

    /// Checks that the member is in the group and, if it is static, that no other process has taken over its instance
    /// id.
    ///
    /// # Errors
    /// UNKNOWN_MEMBER_ID, FENCED_INSTANCE_ID.
    pub(crate) fn check_member(&self, member_id: &str, instance_id: Option<&str>) -> Result<(), ErrorCode> {
        if let Some(instance_id) = instance_id {
            let owner = self
                .static_members
                .get(instance_id)
                .ok_or(ErrorCode::UNKNOWN_MEMBER_ID)?;
            if *owner != member_id {
                return Err(ErrorCode::FENCED_INSTANCE_ID);
            }
        }
        if self.members.contains_key(member_id) {
            Ok(())
        } else {
            Err(ErrorCode::UNKNOWN_MEMBER_ID)
        }
    }

    /// Whether its members are consumers, whose subscriptions can be read.
    pub(crate) fn has_consumers(&self) -> bool {
        self.protocol_type.as_deref() == Some(CONSUMER_PROTOCOL_TYPE)
    }

    /// Whether members subscribe to a topic, or may do so because their subscriptions cannot be read.
    pub(crate) fn is_subscribed_to(&self, topic: &str) -> bool {
        self.subscribed_topics
            .as_ref()
            .map_or(self.has_consumers(), |topics| topics.contains(topic))
    }

    /// The topics that the members subscribe to; `None` if they cannot be read.
    pub(crate) fn read_subscriptions(&self) -> Option<BTreeSet<Str>> {
        if !self.has_consumers() {
            return None;
        }
        let mut topics = BTreeSet::new();
        for member in self.members.values() {
            topics.extend(subscription::topics(&member.metadata(self.protocol.as_ref()))?);
        }
        Some(topics)
    }

    /// Whether it has no members, and none are joining.
    pub(crate) fn is_empty(&self) -> bool {
        self.state == ClassicGroupState::Empty
    }
}
