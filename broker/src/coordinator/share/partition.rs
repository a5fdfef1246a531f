//! One partition of `__share_group_state` as a state machine: its states, and the deletion of old records.

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::ErrorCode;
use klamm_protocol::ids::TopicId;
use klamm_protocol::record::Batch;

use super::records::{self, ShareLogRecord};
use super::{ShareCoordinatorConfig, ShareState, StateChange, StateKey, StateRequest, StateResponse};
use crate::Now;
use crate::coordinator::outbox::Outbox;
use crate::coordinator::partitions::{CoordinatorPartition, LoadError, LoadedLog, replay_records};

/// The log may have two records for each state, plus this many. Beyond that, states with older snapshots are written
/// again.
const SPARE_RECORDS: i64 = 1_000;
/// The maximum number of states that are written again in one step, and the pause between two steps.
const RENEWED_MAX: usize = 500;
const RENEWAL_PAUSE_MS: u64 = 100;

/// The output of a share coordinator's partition.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ShareReply {
    /// The response to the request with this number.
    Response(u64, StateResponse),
    /// Records before this offset are obsolete, in the partition that stores this state.
    Prune(StateKey, i64),
}

/// A state, and the position of its records in the log.
#[derive(Clone, Debug)]
struct StoredState {
    state: ShareState,
    /// The offset of its latest snapshot.
    offset: i64,
    /// The number of changes since then.
    updates: i32,
}

/// A coordinator partition of the share coordinator: the states that one partition of `__share_group_state` stores.
#[derive(Debug)]
pub(crate) struct ShareStatePartition {
    config: ShareCoordinatorConfig,
    states: BTreeMap<StateKey, StoredState>,
    outbox: Outbox<ShareReply>,
    /// The offset of the next record. No other writer uses the partition.
    next_offset: i64,
    /// Earlier records are deleted, or are being deleted.
    pruned_to: i64,
    prune_ms: Option<u64>,
}

impl ShareStatePartition {
    /// Creates a coordinator partition that is not loaded yet.
    pub(crate) fn new(config: ShareCoordinatorConfig) -> ShareStatePartition {
        ShareStatePartition {
            config,
            states: BTreeMap::new(),
            outbox: Outbox::default(),
            next_offset: 0,
            pruned_to: 0,
            prune_ms: None,
        }
    }

    pub(crate) fn submit(&mut self, now: Now, number: u64, key: &StateKey, request: StateRequest) {
        let response = self
            .respond(now, key, request)
            .unwrap_or_else(StateResponse::from);
        self.outbox.reply(ShareReply::Response(number, response));
    }

    fn respond(
        &mut self,
        now: Now,
        key: &StateKey,
        request: StateRequest,
    ) -> Result<StateResponse, ErrorCode> {
        if key.partition < 0 || key.topic_id.is_zero() || key.group.is_empty() {
            return Err(ErrorCode::INVALID_REQUEST);
        }
        let existing = self.states.get(key).map(|stored_state| &stored_state.state);
        let state = match request {
            StateRequest::Initialize {
                state_epoch,
                start_offset,
            } => {
                if existing.is_some_and(|existing| state_epoch < existing.state_epoch) {
                    return Err(ErrorCode::FENCED_STATE_EPOCH);
                }
                let state = ShareState {
                    snapshot_epoch: existing.map_or(-1, |existing| existing.snapshot_epoch),
                    state_epoch,
                    leader_epoch: existing.map_or(0, |existing| existing.leader_epoch),
                    start_offset,
                    complete: -1,
                    batches: BTreeMap::new(),
                };
                self.write(now, key, state);
                ShareState::default()
            }
            StateRequest::Read { leader_epoch } => {
                let state = existing.ok_or(ErrorCode::INVALID_REQUEST)?.clone();
                if leader_epoch < state.leader_epoch {
                    return Err(ErrorCode::FENCED_LEADER_EPOCH);
                }
                if leader_epoch > state.leader_epoch {
                    // From now on, the previous leader is fenced.
                    let change = StateChange {
                        state_epoch: state.state_epoch,
                        leader_epoch,
                        start_offset: -1,
                        complete: -1,
                        batches: Vec::new(),
                    };
                    self.change(now, key, &change);
                }
                state
            }
            StateRequest::Write(change) => {
                if change.state_epoch < 0 || change.leader_epoch < 0 {
                    return Err(ErrorCode::INVALID_REQUEST);
                }
                existing.ok_or(ErrorCode::INVALID_REQUEST)?.check(&change)?;
                self.change(now, key, &change);
                ShareState::default()
            }
            StateRequest::Delete => {
                self.delete(now, key);
                ShareState::default()
            }
            StateRequest::LogEnd => return Err(ErrorCode::INVALID_REQUEST),
            StateRequest::Summary => existing.map_or_else(uninitialized_state, |existing| ShareState {
                batches: BTreeMap::new(),
                ..existing.clone()
            }),
        };
        Ok(StateResponse {
            error: ErrorCode::NONE,
            state,
        })
    }

    fn change(&mut self, now: Now, key: &StateKey, change: &StateChange) {
        let Some(stored_state) = self.states.get_mut(key) else {
            return;
        };
        stored_state.state.add(change);
        if stored_state.updates >= self.config.updates_max {
            let state = stored_state.state.clone();
            return self.write(now, key, state);
        }
        stored_state.updates += 1;
        let record = records::update(now.unix_ms, key, stored_state.state.snapshot_epoch, change);
        self.outbox.record_or_fail(record);
        self.next_offset += 1;
        self.schedule_prune(now);
    }

    /// Writes a snapshot of a state.
    fn write(&mut self, now: Now, key: &StateKey, mut state: ShareState) {
        state.snapshot_epoch = state.snapshot_epoch.wrapping_add(1).max(0);
        let record = records::snapshot(now.unix_ms, key, Some(&state));
        self.outbox.record_or_fail(record);
        let stored_state = StoredState {
            state,
            offset: self.next_offset,
            updates: 0,
        };
        let key = StateKey {
            group: key.group.detached(),
            ..*key
        };
        self.states.insert(key, stored_state);
        self.next_offset += 1;
        self.schedule_prune(now);
    }

    fn delete(&mut self, now: Now, key: &StateKey) {
        if self.states.remove(key).is_some() {
            let record = records::snapshot(now.unix_ms, key, None);
            self.outbox.record_or_fail(record);
            self.next_offset += 1;
            self.schedule_prune(now);
        }
    }

    /// Deletes the states of deleted topics.
    pub(crate) fn topics_deleted(&mut self, now: Now, topics: &BTreeSet<TopicId>) {
        let gone = self
            .states
            .extract_if(.., |key, _| topics.contains(&TopicId(key.topic_id)));
        let keys: Vec<StateKey> = gone.map(|(key, _)| key).collect();
        if !keys.is_empty() {
            self.next_offset += i64::try_from(keys.len()).expect("they were in memory");
            self.outbox.series(records::StateTombstones {
                timestamp_ms: now.unix_ms,
                keys: keys.into_iter(),
            });
            self.schedule_prune(now);
        }
    }

    // ---- old records

    /// Schedules a check for obsolete records, unless one is scheduled.
    fn schedule_prune(&mut self, now: Now) {
        let interval_ms = self.config.prune_interval_ms;
        self.prune_ms
            .get_or_insert(now.elapsed_ms.saturating_add(interval_ms));
    }

    /// Requests the deletion of obsolete records. States that have not changed for long are written again, because
    /// their old snapshots would keep all later records from being deleted.
    fn prune(&mut self, now: Now) {
        let count = i64::try_from(self.states.len()).unwrap_or(i64::MAX);
        let oldest = self
            .next_offset
            .saturating_sub(count.saturating_mul(2) + SPARE_RECORDS);
        let old = self
            .states
            .iter()
            .filter(|(_, stored_state)| stored_state.offset < oldest);
        let old: Vec<StateKey> = old.map(|(key, _)| key.clone()).take(RENEWED_MAX).collect();
        for key in &old {
            let state = self.states[key].state.clone();
            self.write(now, key, state);
        }
        if !old.is_empty() {
            self.prune_ms = Some(now.elapsed_ms.saturating_add(RENEWAL_PAUSE_MS));
            return;
        }
        let needed = self
            .states
            .iter()
            .min_by_key(|(_, stored_state)| stored_state.offset);
        if let Some((key, stored_state)) = needed
            && stored_state.offset > self.pruned_to
        {
            self.pruned_to = stored_state.offset;
            // The outbox holds this back until the snapshots that were written before it are committed.
            self.outbox
                .reply(ShareReply::Prune(key.clone(), stored_state.offset));
        }
    }
}

/// The response for a missing state (Kafka: `PartitionFactory`).
fn uninitialized_state() -> ShareState {
    ShareState {
        start_offset: -1,
        complete: -1,
        ..ShareState::default()
    }
}

impl CoordinatorPartition for ShareStatePartition {
    type Reply = ShareReply;

    fn replay(&mut self, batch: &Batch) -> Result<(), LoadError> {
        replay_records(batch, &mut |offset, key, value| {
            match records::read(key, value)? {
                ShareLogRecord::Snapshot(key, state) => {
                    let stored_state = StoredState {
                        state,
                        offset,
                        updates: 0,
                    };
                    self.states.insert(key, stored_state);
                }
                ShareLogRecord::Tombstone(key) => drop(self.states.remove(&key)),
                ShareLogRecord::Update(key, snapshot_epoch, change) => {
                    // A change builds on one snapshot. After another one it is outdated.
                    let stored_state = self.states.get_mut(&key);
                    if let Some(stored_state) = stored_state
                        .filter(|stored_state| stored_state.state.snapshot_epoch == snapshot_epoch)
                    {
                        stored_state.state.add(&change);
                        stored_state.updates += 1;
                    }
                }
                ShareLogRecord::Other => {}
            }
            Ok(())
        })
    }

    fn start(&mut self, now: Now, log: LoadedLog) {
        self.outbox = Outbox::after_loading(log.end_offset);
        self.next_offset = log.end_offset;
        if !self.states.is_empty() {
            self.schedule_prune(now);
        }
    }

    fn next_deadline_ms(&self) -> Option<u64> {
        self.prune_ms
    }

    fn tick(&mut self, now: Now) {
        if self.prune_ms.is_some_and(|prune_ms| prune_ms <= now.elapsed_ms) {
            self.prune_ms = None;
            self.prune(now);
        }
    }

    fn outbox(&mut self) -> &mut Outbox<ShareReply> {
        &mut self.outbox
    }

    fn fail_all(self, error: ErrorCode) -> Vec<ShareReply> {
        let replies = self.outbox.into_replies();
        let refused = replies.filter_map(|reply| match reply {
            ShareReply::Response(number, _) => Some(ShareReply::Response(number, error.into())),
            ShareReply::Prune(..) => None,
        });
        refused.collect()
    }
}
