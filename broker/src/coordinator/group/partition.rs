//! One partition of `__consumer_offsets` as a state machine: its groups, their timers, and their output.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use klamm_protocol::record::Batch;
use klamm_protocol::record::control::ControlRecord;
use klamm_protocol::{DecodeError, ErrorCode, Str};

use super::super::outbox::Outbox;
use super::super::partitions::{CoordinatorPartition, LoadError, LoadedLog, replay_records};
use super::classic::ClassicGroup;
use super::config::GroupCoordinatorConfig;
use super::consumer::records::{ConsumerRecord, GroupKind};
use super::consumer::{ConsumerGroup, GroupMemory};
use super::context::GroupContext;
use super::interface::{GroupReply, GroupResponse, refused_join};
use super::log_record::{self, GroupLogRecord};
use super::share::ShareGroup;
use super::state::{Group, GroupMembers};
use super::streams::StreamsGroup;
use super::streams::records::StreamsRecord;
use super::timers::{GroupTimer, GroupTimers};
use crate::Now;
use crate::base::random::Random;

/// The maximum number of timers that one tick fires. The sessions of very many members may expire at once.
const TIMERS_PER_TICK: usize = 250;

/// A coordinator partition of the group coordinator: the groups that one partition of `__consumer_offsets` stores.
#[derive(Debug)]
pub(crate) struct GroupPartition {
    config: Arc<GroupCoordinatorConfig>,
    pub(super) groups: BTreeMap<Str, Group>,
    timers: GroupTimers,
    outbox: Outbox<GroupReply>,
    random: Random,
    /// The groups for which the open transaction of each producer has offsets.
    producers: GroupsByProducer,
    commits: u64,
    memory: GroupMemory,
}

/// Groups by producer id.
pub(super) type GroupsByProducer = BTreeMap<i64, BTreeSet<Str>>;

impl GroupPartition {
    /// Creates a coordinator partition that is not loaded yet.
    pub(super) fn new(config: Arc<GroupCoordinatorConfig>, memory: GroupMemory, seed: u64) -> GroupPartition {
        GroupPartition {
            config,
            groups: BTreeMap::new(),
            timers: GroupTimers::new(&memory.members),
            outbox: Outbox::default(),
            random: Random::new(seed),
            producers: GroupsByProducer::new(),
            commits: 0,
            memory,
        }
    }

    /// Borrows the groups, their context, and the random number generator at the same time.
    pub(super) fn split_mut(
        &mut self,
        now: Now,
    ) -> (&mut BTreeMap<Str, Group>, GroupContext<'_>, &mut Random) {
        let cx = GroupContext {
            now,
            config: &self.config,
            timers: &mut self.timers,
            outbox: &mut self.outbox,
            commits: &mut self.commits,
            memory: &self.memory,
        };
        (&mut self.groups, cx, &mut self.random)
    }

    /// Borrows the groups, their context, and the producers' open transactions at the same time.
    pub(super) fn split_transactional_mut(
        &mut self,
        now: Now,
    ) -> (&mut BTreeMap<Str, Group>, GroupContext<'_>, &mut GroupsByProducer) {
        let cx = GroupContext {
            now,
            config: &self.config,
            timers: &mut self.timers,
            outbox: &mut self.outbox,
            commits: &mut self.commits,
            memory: &self.memory,
        };
        (&mut self.groups, cx, &mut self.producers)
    }

    /// Whether a group has this member, or has given out this id.
    pub(super) fn has_session(&self, group: &Str, member: &Str) -> bool {
        self.timers.is_set(&GroupTimer::Session {
            group: group.clone(),
            member: member.clone(),
        })
    }

    /// Writes the marker that ends a producer's transaction. `token` is reported once it is committed.
    pub(super) fn end_transaction(&mut self, token: u64, marker: Batch, commit: bool) {
        let producer_id = marker.header().producer_id;
        self.outbox.marker(marker);
        self.outbox
            .reply(GroupReply::MarkerWritten(token, ErrorCode::NONE));
        self.transaction_ended(producer_id, commit);
    }

    fn transaction_ended(&mut self, producer_id: i64, commit: bool) {
        for id in self.producers.remove(&producer_id).unwrap_or_default() {
            let Some(group) = self.groups.get_mut(&id) else {
                continue;
            };
            group.end_transaction(producer_id, commit);
            // The group never had members, and its offsets were aborted.
            if group.is_blank() && group.was_never_joined() {
                self.groups.remove(&id);
            }
        }
    }

    /// Applies a record of the log.
    fn replay_record(
        &mut self,
        producer_id: Option<i64>,
        written_ms: i64,
        key: &Bytes,
        value: Option<&Bytes>,
    ) -> Result<(), DecodeError> {
        match log_record::read(key, value)? {
            GroupLogRecord::Offset {
                group,
                topic,
                partition,
                value: Some(mut offset),
            } => {
                self.commits += 1;
                offset.order = self.commits;
                let entry = group_or_empty(&mut self.groups, &self.memory, &group);
                match producer_id {
                    None => entry.set_offset(topic, partition, offset),
                    Some(producer_id) => {
                        entry.pending.set(producer_id, topic, partition, offset);
                        self.producers.entry(producer_id).or_default().insert(group);
                    }
                }
            }
            GroupLogRecord::Offset {
                group,
                topic,
                partition,
                value: None,
            } => {
                if let Some(group) = self.groups.get_mut(&group) {
                    group.remove_offset(&topic, partition);
                    group.pending.remove(&topic, partition);
                }
            }
            GroupLogRecord::Group {
                group: id,
                value: None,
            } => {
                if self.groups.get(&id).and_then(Group::classic).is_some() {
                    self.drop_members(&id);
                }
            }
            GroupLogRecord::Group {
                group: id,
                value: Some(value),
            } => {
                let group = group_or_empty(&mut self.groups, &self.memory, &id);
                // Records of single members are deleted right after the group's record, unless a crash came between.
                let returned = group
                    .classic_mut()
                    .map(|group| std::mem::take(&mut group.returned));
                let mut classic = ClassicGroup::from_record(id, value);
                classic.returned = returned.unwrap_or_default();
                group.members = GroupMembers::Classic(Box::new(classic));
            }
            GroupLogRecord::Consumer(id, record) => self.replay_members(GroupKind::Consumer, id, record),
            GroupLogRecord::Share(id, record) => {
                self.replay_members(GroupKind::Share, id.clone(), record);
                if let Some(share) = self.groups.get_mut(&id).and_then(Group::share_mut) {
                    share.note_use(written_ms);
                }
            }
            GroupLogRecord::Streams(id, record) => self.replay_streams(id, record),
            GroupLogRecord::ShareStates(id, value) => {
                let group = group_or_empty(&mut self.groups, &self.memory, &id);
                if value.is_some() && group.share().is_none() {
                    group.members =
                        GroupMembers::Share(Box::new(ShareGroup::new(id.clone(), self.memory.new_account())));
                }
                if let Some(share) = group.share_mut() {
                    share.replay_states(value.unwrap_or_default());
                }
                self.remove_if_blank(&id);
            }
            GroupLogRecord::Returned {
                group,
                instance,
                value,
            } => {
                if let Some(group) = self.groups.get_mut(&group).and_then(Group::classic_mut) {
                    match value {
                        Some(value) => group.replay_returned(instance, value),
                        None => drop(group.returned.remove(&instance)),
                    }
                }
            }
            GroupLogRecord::Other => {}
        }
        Ok(())
    }

    /// Replays a record of a consumer or share group. A record with a value turns the group into that kind. A tombstone
    /// does not affect a group of another kind.
    fn replay_members(&mut self, kind: GroupKind, id: Str, record: ConsumerRecord) {
        if !record.is_tombstone() {
            let group = group_or_empty(&mut self.groups, &self.memory, &id);
            if group.members_of(kind).is_none() {
                let (id, memory) = (id.clone(), self.memory.new_account());
                group.members = match kind {
                    GroupKind::Consumer => GroupMembers::Consumer(Box::new(ConsumerGroup::new(id, memory))),
                    GroupKind::Share => GroupMembers::Share(Box::new(ShareGroup::new(id, memory))),
                };
            }
        }
        match self.groups.get_mut(&id).and_then(|group| group.members_of(kind)) {
            Some(_) if matches!(record, ConsumerRecord::Group(None)) => self.drop_members(&id),
            Some(members) => members.replay(record),
            None => {}
        }
    }

    /// Like [`replay_members`](Self::replay_members), for streams groups.
    fn replay_streams(&mut self, id: Str, record: StreamsRecord) {
        if !record.is_tombstone() {
            let group = group_or_empty(&mut self.groups, &self.memory, &id);
            if group.streams().is_none() {
                group.members =
                    GroupMembers::Streams(Box::new(StreamsGroup::new(id.clone(), self.memory.new_account())));
            }
        }
        match self.groups.get_mut(&id).and_then(Group::streams_mut) {
            Some(_) if matches!(record, StreamsRecord::Group(None)) => self.drop_members(&id),
            Some(streams) => streams.replay(record),
            None => {}
        }
    }

    /// Replays the tombstone of a group's record: removes the members, and keeps the offsets.
    fn drop_members(&mut self, id: &Str) {
        group_or_empty(&mut self.groups, &self.memory, id).members =
            Group::empty(id.clone(), None, &self.memory.groups).members;
        self.remove_if_blank(id);
    }

    fn remove_if_blank(&mut self, id: &Str) {
        if self.groups.get(id).is_some_and(Group::is_blank) {
            self.groups.remove(id);
        }
    }
}

fn group_or_empty<'a>(groups: &'a mut BTreeMap<Str, Group>, memory: &GroupMemory, id: &Str) -> &'a mut Group {
    (groups.entry(id.clone())).or_insert_with(|| Group::empty(id.clone(), None, &memory.groups))
}

impl CoordinatorPartition for GroupPartition {
    type Reply = GroupReply;

    fn replay(&mut self, batch: &Batch) -> Result<(), LoadError> {
        let header = batch.header();
        if header.is_control()
            && let Ok(ControlRecord::EndTransaction { commit, .. }) = ControlRecord::of(batch)
        {
            self.transaction_ended(header.producer_id, commit);
        }
        let producer_id = header.is_transactional().then_some(header.producer_id);
        replay_records(batch, &mut |_, key, value| {
            self.replay_record(producer_id, header.max_timestamp_ms, key, value)
        })
    }

    fn start(&mut self, now: Now, log: LoadedLog) {
        // If the last offsets of a group were deleted one by one, a compacted log may have nothing of it.
        self.outbox = Outbox::after_loading(log.end_offset);
        let interval_ms = self.config.offsets_retention_check_interval_ms;
        let (groups, mut cx, _) = self.split_mut(now);
        cx.timers.set(
            GroupTimer::ExpireOffsets,
            now.elapsed_ms.saturating_add(interval_ms),
        );
        for group in groups.values_mut() {
            let may_skip_records = log.reuses_offsets && group.ignores_leader_epochs();
            match &mut group.members {
                GroupMembers::Classic(group) if may_skip_records => group.expel_all(&mut cx),
                GroupMembers::Classic(group) => group.start(&mut cx),
                GroupMembers::Consumer(group) => group.start(&mut cx),
                GroupMembers::Share(group) => group.base.start(&mut cx),
                GroupMembers::Streams(group) => group.start(&mut cx),
            }
        }
        self.expire_share_groups(now, self.config.offsets_retention_ms);
    }

    fn next_deadline_ms(&self) -> Option<u64> {
        self.timers.next_deadline_ms()
    }

    fn outbox(&mut self) -> &mut Outbox<GroupReply> {
        &mut self.outbox
    }

    fn tick(&mut self, now: Now) {
        for _ in 0..TIMERS_PER_TICK {
            let Some(timer) = self.timers.take_due(now.elapsed_ms) else {
                return;
            };
            if timer == GroupTimer::ExpireOffsets {
                self.expire_offsets(now);
                self.expire_share_groups(now, self.config.offsets_retention_ms);
                let next_ms = now
                    .elapsed_ms
                    .saturating_add(self.config.offsets_retention_check_interval_ms);
                self.timers.set(timer, next_ms);
                continue;
            }
            let (groups, mut cx, _) = self.split_mut(now);
            let (GroupTimer::Session { group, .. }
            | GroupTimer::Revocation { group, .. }
            | GroupTimer::Join(group)
            | GroupTimer::Sync(group)) = &timer
            else {
                continue;
            };
            let Some(group) = groups.get_mut(group) else {
                continue;
            };
            match group.classic_mut() {
                Some(group) => group.on_timer(&timer, &mut cx),
                None => group.on_timer(&timer, &mut cx),
            }
        }
    }

    fn fail_all(self, error: ErrorCode) -> Vec<GroupReply> {
        let mut replies: Vec<GroupReply> = self.outbox.into_replies().collect();
        replies.iter_mut().for_each(|reply| reply.refuse(error));
        for group in self.groups.into_values() {
            let GroupMembers::Classic(group) = group.members else {
                continue;
            };
            for waiter in group.joins.into_values() {
                let response = GroupResponse::JoinGroup(refused_join(Str::EMPTY, error));
                replies.push(GroupReply::Whole(waiter, response));
            }
            for waiter in group.syncs.into_values() {
                let mut response = GroupResponse::SyncGroup(Default::default());
                response.refuse(error);
                replies.push(GroupReply::Whole(waiter, response));
            }
        }
        replies
    }
}
