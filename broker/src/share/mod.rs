//! Share groups at the leaders of partitions (KIP-932).
//!
//! Each group that reads a partition has a [`ShareWindow`] over its log. It knows which records are available, acquired
//! by a member, or finished. Changes are stored with the share coordinator (`coordinator/share`), one write at a time
//! for each window. A member gets the response to its acknowledgements once they are stored. If that fails, the window
//! is dropped and loaded again. [`SharePartitionManager`] has the windows, `sessions` the partitions of each member,
//! `schedule` the records that wait for a time or for their key, and `dead_letters` writes dead letters. `reads` and
//! `scans` read the log, for members and for the schedule. `status` and `incidents` inform operators.
//!
//! It knows requests only by their ids.

mod dead_letters;
mod incidents;
mod memory;
mod reads;
mod scans;
mod schedule;
mod sessions;
mod shared_log;
mod status;
#[cfg(test)]
mod tests;
mod window;
mod window_scan;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dead_letters::DeadLetterWrite;
use incidents::ShareIncidents;
use klamm_consensus::ConfigResource;
use klamm_protocol::ids::TopicId;
use klamm_protocol::{ErrorCode, Str, Uuid};
use klamm_storage::LogKey;
use memory::WindowMemory;
use reads::ReadClaim;
use scans::ScanQueue;
pub(crate) use sessions::{MemberKey, SessionStep, ShareSessions};
pub(crate) use shared_log::{RecordRead, SharedLog};
use status::WindowPreview;
pub(crate) use window::{
    AcknowledgeType, AcknowledgementBatch, AcquireRequest, AcquiredRange, ReadPlan, ShareWindow,
};
use window_scan::WindowScan;

use crate::base::deadlines::{Deadlines, earliest};
use crate::base::work_budget::BackgroundTask;
use crate::base::write_pacing::WriteAllowance;
use crate::config::ShareRules;
use crate::config::features::SHARE_VERSION;
use crate::context::{Context, Notification};
use crate::coordinator::Coordinators;
use crate::coordinator::share::{ShareState, StateBatch, StateChange, StateKey, StateRequest, StateResponse};
use crate::job::share_batches::FetchedBatch;
use crate::replica::Replicas;
use crate::state_memory::MemoryLedger;
use crate::waiting::{Reader, WaitForBytes, WaitLimit, Watched};
use crate::{ConnectionId, RequestId};

/// The pause before a state that could not be loaded is requested again. Until then, members get the error.
const BACKOFF_MS: u64 = 1_000;

/// The longest time for which a window with delayed records does not check the clock, which may jump.
const CLOCK_MS: i64 = 60_000;

/// Most groups whose settings are cached. Requests may name any group.
const CACHED_RULES_MAX: usize = 10_000;

/// A partition and a group that reads it. The groups of a partition are adjacent in this order.
pub(crate) type ShareKey = (LogKey, Str);

/// The windows and share sessions of all share groups that read partitions that this broker leads. Kafka:
/// `SharePartitionManager`.
pub(crate) struct SharePartitionManager {
    windows: BTreeMap<ShareKey, WindowState>,
    /// The same keys, ordered by group.
    by_group: BTreeSet<(Str, LogKey)>,
    pub sessions: ShareSessions,
    /// Requests that wait for records.
    readers: WaitForBytes<RequestId>,
    /// Requests that were woken, and are queued to read again.
    woken: VecDeque<RequestId>,
    /// Requests whose acknowledgements are being stored.
    storing: BTreeMap<RequestId, PendingAcks>,
    /// Requests to the share coordinator that have no response yet, and those that are not sent yet.
    state_requests: BTreeMap<u64, ShareKey>,
    unsent: Vec<(u64, StateKey, StateRequest)>,
    next_request: u64,
    /// The writes of dropped windows that have no response yet, with their leader epochs. A write is retried, and only
    /// a later epoch fences it. A window of the same epoch that was loaded before the write arrives would deliver
    /// records that the write finishes. The reads for previews are here too, since a read may repeat such a write.
    abandoned: BTreeMap<ShareKey, (u64, i32)>,
    /// The windows whose dead letters are being written, by number, and the windows that have dead letters to write.
    dead_letter_writes: BTreeMap<u64, ShareKey>,
    with_dead_letters: BTreeSet<ShareKey>,
    /// Paces dead letters that are far larger than their compressed records.
    large_dead_letters: WriteAllowance,
    /// The next deadline of each window.
    deadlines: Deadlines<ShareKey>,
    memory: WindowMemory,
    scans: ScanQueue,
    incidents: ShareIncidents,
    /// The windows that are loaded only for their status, and when they are dropped. None of their keys is in `windows`.
    previews: BTreeMap<ShareKey, WindowPreview>,
    preview_deadlines: Deadlines<ShareKey>,
    preview_memory: WindowMemory,
    /// A cache of the groups' settings, with the metadata index for which it is valid. A ShareFetch needs them for each
    /// of its partitions.
    rules: (u64, BTreeMap<Str, ShareRules>),
}

/// The state of a window.
enum WindowState {
    /// It is being loaded from the share coordinator, with this request number, for the leader in this epoch.
    Loading(u64, i32),
    /// The group's start offset is not decided yet.
    NoStartOffset(FencingEpochs),
    /// It can be used.
    Open(Box<OpenWindow>),
    /// It could not be loaded, for this reason. Retried after this time.
    Failed(ErrorCode, u64),
}

/// The epochs by which the share coordinator recognizes a leader.
#[derive(Clone, Copy, Debug)]
struct FencingEpochs {
    state: i32,
    leader: i32,
}

struct OpenWindow {
    window: ShareWindow,
    epochs: FencingEpochs,
    /// The write that is in flight, and the requests that wait for it.
    storing: Option<(u64, Vec<RequestId>)>,
    /// Requests that wait for the next write.
    unstored: Vec<RequestId>,
    /// Whether the group's start offset is not stored yet. Until then, no member may read.
    is_new: bool,
    deadline_ms: Option<u64>,
    runs: usize,
    dead_letter_write: DeadLetterWrite,
    claim: Option<ReadClaim>,
    scan: WindowScan,
    /// When a member last got records.
    acquired_ms: Option<u64>,
}

#[derive(Default)]
struct PendingAcks {
    missing: usize,
    /// Whether the request waits for nothing else, and must be woken when its acknowledgements are stored.
    waits: bool,
    failed: Vec<(LogKey, ErrorCode)>,
}

/// Why a window cannot be read now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WindowUnavailable {
    /// The window is being loaded or stored. It wakes the waiting requests when it opens.
    Loading,
    /// The group's start offset has to be decided, with [`SharePartitionManager::begin`].
    NoStartOffset,
    /// It could not be loaded.
    Failed(ErrorCode),
}

/// The first level of `share.version` with dead letters.
const DEAD_LETTERS_SINCE: i16 = 2;

/// The settings of a group.
pub(crate) fn rules_of(cx: &Context, group: &Str) -> ShareRules {
    let resource = ConfigResource::Group(group.clone());
    match cx.image.configs(&resource) {
        None => cx.config.group.share.rules,
        Some(_) => {
            let mut rules = ShareRules::resolve(&cx.config.values, &cx.overrides(&resource));
            rules.has_dead_letters &= SHARE_VERSION.level(&cx.image) >= DEAD_LETTERS_SINCE;
            rules
        }
    }
}

impl SharePartitionManager {
    pub(crate) fn new(memory: &MemoryLedger) -> SharePartitionManager {
        SharePartitionManager {
            windows: BTreeMap::new(),
            by_group: BTreeSet::new(),
            sessions: ShareSessions::new(memory),
            readers: WaitForBytes::with_share(1, memory),
            woken: VecDeque::new(),
            storing: BTreeMap::new(),
            state_requests: BTreeMap::new(),
            unsent: Vec::new(),
            next_request: 0,
            abandoned: BTreeMap::new(),
            dead_letter_writes: BTreeMap::new(),
            with_dead_letters: BTreeSet::new(),
            large_dead_letters: WriteAllowance::default(),
            deadlines: Deadlines::default(),
            memory: WindowMemory::for_members(memory),
            scans: ScanQueue::default(),
            incidents: ShareIncidents::default(),
            previews: BTreeMap::new(),
            preview_deadlines: Deadlines::default(),
            preview_memory: WindowMemory::for_previews(memory),
            rules: (0, BTreeMap::new()),
        }
    }

    /// The settings of a group.
    pub(crate) fn rules(&mut self, cx: &Context, group: &Str) -> ShareRules {
        if self.rules.0 != cx.metadata_index || self.rules.1.len() >= CACHED_RULES_MAX {
            self.rules = (cx.metadata_index, BTreeMap::new());
        }
        let cache = &mut self.rules.1;
        cache.get(group).copied().unwrap_or_else(|| {
            let rules = rules_of(cx, group);
            cache.insert(group.detached(), rules);
            rules
        })
    }

    /// Adds or replaces a window.
    fn put(&mut self, key: &ShareKey, slot: WindowState) {
        self.drop_preview(key);
        let (log, group) = (key.0, key.1.detached());
        self.by_group.insert((group.clone(), log));
        self.windows.insert((log, group), slot);
    }

    /// Drops a window. Requests that wait for it to be stored fail with `code`.
    fn drop_window(&mut self, cx: &mut Context, key: &ShareKey, code: ErrorCode) {
        self.by_group.remove(&(key.1.clone(), key.0));
        let Some(WindowState::Open(mut open)) = self.windows.remove(key) else {
            return;
        };
        self.memory.resize(&key.1, &mut open.runs, 0);
        self.incidents.follow_state_epoch(key, open.epochs.state);
        if let Some(deadline_ms) = open.deadline_ms {
            self.deadlines.remove(deadline_ms, key.clone());
        }
        let mut waiting = open.unstored;
        if let Some((number, for_write)) = open.storing {
            waiting.extend(for_write);
            if self.state_requests.contains_key(&number) {
                self.abandoned.insert(key.clone(), (number, open.epochs.leader));
            }
        }
        self.complete_acks(cx, key.0, waiting, code);
    }

    /// Changes an open window. Stores the changes, and wakes waiting requests if there may be records for them.
    fn change<T>(
        &mut self,
        cx: &mut Context,
        key: &ShareKey,
        change: impl FnOnce(&mut ShareWindow, &ShareRules) -> T,
    ) -> Option<T> {
        let rules = self.rules(cx, &key.1);
        let Some(WindowState::Open(open)) = self.windows.get_mut(key) else {
            return None;
        };
        let before = open.window.next_offset(&rules);
        let changed = change(&mut open.window, &rules);
        let after = open.window.next_offset(&rules);
        self.store_changes(cx, key);
        if after.is_some() && after != before {
            self.wake(key.0);
        }
        Some(changed)
    }

    /// Stores the changes of a window. If a write is underway, they are stored after it.
    fn store_changes(&mut self, cx: &mut Context, key: &ShareKey) {
        let Some(WindowState::Open(open)) = self.windows.get_mut(key) else {
            return;
        };
        let mut settled = Vec::new();
        let mut write = None;
        if open.storing.is_none() {
            if open
                .dead_letter_write
                .begin(&open.window, cx.now.elapsed_ms, self.next_request)
            {
                self.next_request += 1;
                self.with_dead_letters.insert(key.clone());
            }
            let waiting = std::mem::take(&mut open.unstored);
            match open.window.take_unsaved() {
                Some(unsaved) => {
                    let change = StateChange {
                        state_epoch: open.epochs.state,
                        leader_epoch: open.epochs.leader,
                        start_offset: unsaved.start_offset,
                        complete: unsaved.complete,
                        batches: unsaved.batches,
                    };
                    let number = self.next_request;
                    open.storing = Some((number, waiting));
                    write = Some(StateRequest::Write(change));
                }
                // Released records went to another member at once, so there is nothing to store.
                None => settled = waiting,
            }
        }
        self.memory
            .resize(&key.1, &mut open.runs, open.window.size_in_runs());
        self.incidents.note_dead(cx, key, open.window.take_discarded());
        let due_ms = open.window.next_due_ms().map(|due_ms| {
            let left_ms = due_ms.saturating_sub(cx.now.unix_ms).clamp(0, CLOCK_MS);
            cx.now.elapsed_ms + left_ms.unsigned_abs()
        });
        let deadlines = [
            open.window.next_deadline_ms(),
            // Dead letters wait for the change that is being stored. Leave out their deadline meanwhile, or an expired
            // one would fire on every tick.
            open.dead_letter_write
                .deadline_ms()
                .filter(|_| open.storing.is_none()),
            due_ms,
        ];
        let deadline_ms = deadlines.into_iter().flatten().min();
        let previous_ms = std::mem::replace(&mut open.deadline_ms, deadline_ms);
        if previous_ms != deadline_ms {
            if let Some(previous_ms) = previous_ms {
                self.deadlines.remove(previous_ms, key.clone());
            }
            if let Some(deadline_ms) = deadline_ms {
                self.deadlines.insert(deadline_ms, key.clone());
            }
        }
        if let Some(write) = write {
            self.queue_state_request(key, write);
        }
        self.complete_acks(cx, key.0, settled, ErrorCode::NONE);
    }

    /// Reports the result of storing acknowledgements to the requests that wait for it.
    fn complete_acks(&mut self, cx: &mut Context, log: LogKey, waiting: Vec<RequestId>, code: ErrorCode) {
        for id in waiting {
            let Some(storing) = self.storing.get_mut(&id) else {
                continue;
            };
            storing.missing -= 1;
            if !code.is_none() {
                storing.failed.push((log, member_error(code)));
            }
            if storing.missing == 0 && storing.waits {
                cx.notify(Notification::Readable(id));
            }
        }
    }

    // ---- reading

    /// Returns a group's open window for the leader in this epoch. If there is none, starts to load it.
    fn open(
        &mut self,
        cx: &mut Context,
        key: &ShareKey,
        leader_epoch: i32,
    ) -> Result<&mut OpenWindow, WindowUnavailable> {
        let holds = self.rules(cx, &key.1).holds;
        let is_missing = match self.windows.get(key) {
            // If the settings for holding records back have changed, all labels have to be read again.
            Some(WindowState::Open(open)) => {
                open.epochs.leader != leader_epoch || open.window.holds() != holds
            }
            Some(WindowState::NoStartOffset(epochs)) => epochs.leader != leader_epoch,
            Some(WindowState::Failed(_, until_ms)) => *until_ms <= cx.now.elapsed_ms,
            Some(WindowState::Loading(_, epoch)) => *epoch != leader_epoch,
            None => true,
        };
        if is_missing {
            self.drop_window(cx, key, ErrorCode::NOT_LEADER_OR_FOLLOWER);
            if self
                .abandoned
                .get(key)
                .is_some_and(|(_, epoch)| *epoch == leader_epoch)
            {
                return Err(WindowUnavailable::Loading);
            }
            let number = self.queue_state_request(key, StateRequest::Read { leader_epoch });
            self.put(key, WindowState::Loading(number, leader_epoch));
        }
        match self.windows.get_mut(key) {
            Some(WindowState::Open(open)) if !open.is_new => Ok(open),
            Some(WindowState::NoStartOffset(_)) => Err(WindowUnavailable::NoStartOffset),
            Some(WindowState::Failed(code, _)) => Err(WindowUnavailable::Failed(*code)),
            Some(WindowState::Open(_) | WindowState::Loading(..)) | None => Err(WindowUnavailable::Loading),
        }
    }

    /// Sets the start offset of a group.
    pub(crate) fn begin(&mut self, cx: &mut Context, key: &ShareKey, offset: i64) {
        let holds = self.rules(cx, &key.1).holds;
        if let Some(WindowState::NoStartOffset(epochs)) = self.windows.get(key) {
            let open = OpenWindow {
                is_new: true,
                ..OpenWindow::new(ShareWindow::begin(offset).with_holds(holds), *epochs)
            };
            self.put(key, WindowState::Open(Box::new(open)));
            self.store_changes(cx, key);
        }
    }

    /// Acquires records for a member, from those that were read from `from` on.
    pub(crate) fn acquire(
        &mut self,
        cx: &mut Context,
        key: &ShareKey,
        acquire_request: &AcquireRequest<'_>,
        from: i64,
        batches: &[FetchedBatch],
    ) -> Vec<AcquiredRange> {
        let rules = self.rules(cx, &key.1);
        let Some(WindowState::Open(open)) = self.windows.get_mut(key) else {
            return Vec::new();
        };
        let acquired = open.window.acquire(acquire_request, &rules, from, batches);
        if !acquired.is_empty() {
            open.acquired_ms = Some(cx.now.elapsed_ms);
        }
        self.store_changes(cx, key);
        acquired
    }

    /// Whether the group's next offset is no longer this one.
    pub(crate) fn has_moved(&mut self, cx: &Context, key: &ShareKey, from: i64) -> bool {
        let rules = self.rules(cx, &key.1);
        matches!(self.windows.get(key), Some(WindowState::Open(open)) if open.window.next_offset(&rules) != Some(from))
    }

    /// Makes a request wait until there may be records for it in these partitions. One [`Notification::Readable`]
    /// follows.
    pub(crate) fn wait(
        &mut self,
        cx: &mut Context,
        id: RequestId,
        partitions: Vec<LogKey>,
        deadline_ms: u64,
    ) {
        let wait_limit = WaitLimit {
            deadline_ms: Some(deadline_ms),
            connection: Some(id.connection),
        };
        let partitions = Watched::Keys(partitions);
        if let Some(largest) = self.readers.park(id, partitions, 1, Reader::Consumer, wait_limit) {
            cx.notify(Notification::Readable(largest));
        }
    }

    /// Wakes the requests that wait for records of a partition.
    pub(crate) fn wake(&mut self, log: LogKey) {
        self.woken.extend(self.readers.wake(log));
    }

    /// Queues a request to read again. One [`Notification::Readable`] follows.
    pub(crate) fn read_again(&mut self, id: RequestId) {
        self.woken.push_back(id);
    }

    fn may_resume(&self, cx: &mut Context) -> bool {
        !self.woken.is_empty() && cx.budget.has_capacity(BackgroundTask::Shares)
    }

    /// Wakes all waiting requests when the broker shuts down.
    pub(crate) fn wake_all(&mut self, cx: &mut Context) {
        for id in self.woken.drain(..).chain(self.readers.drain()) {
            cx.notify(Notification::Readable(id));
        }
    }

    /// Drops the windows of a partition whose leader or leader epoch has changed, because they may be outdated.
    pub(crate) fn forget_log(&mut self, cx: &mut Context, log: LogKey) {
        let of_log = self.windows.range((log, Str::EMPTY)..);
        let keys: Vec<ShareKey> = of_log
            .map(|(key, _)| key)
            .take_while(|key| key.0 == log)
            .cloned()
            .collect();
        for key in keys {
            self.drop_window(cx, &key, ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
        self.wake(log);
    }

    // ---- acknowledging

    /// Applies a member's acknowledgements. [`wait_until_stored`](Self::wait_until_stored) says whether they are
    /// stored, and [`take_stored`](Self::take_stored) then returns what has failed.
    ///
    /// # Errors
    /// Those of [`ShareWindow::acknowledge`], and why the window cannot be read.
    pub(crate) fn acknowledge(
        &mut self,
        cx: &mut Context,
        key: &ShareKey,
        leader_epoch: i32,
        (member, acknowledgements): (&Str, &[AcknowledgementBatch]),
        id: RequestId,
    ) -> Result<(), ErrorCode> {
        let now_ms = cx.now.elapsed_ms;
        self.open(cx, key, leader_epoch).map_err(|closed| match closed {
            // The member has lost its records.
            WindowUnavailable::Loading | WindowUnavailable::NoStartOffset => ErrorCode::INVALID_RECORD_STATE,
            WindowUnavailable::Failed(code) => code,
        })?;
        if let Some(WindowState::Open(open)) = self.windows.get_mut(key) {
            open.unstored.push(id);
            self.storing.entry(id).or_default().missing += 1;
        }
        let acknowledgements = self.change(cx, key, |window, rules| {
            window.acknowledge(member, acknowledgements, rules, now_ms)
        });
        acknowledgements.unwrap_or(Err(ErrorCode::NOT_LEADER_OR_FOLLOWER))
    }

    /// Whether acknowledgements of a request are not stored yet. [`Notification::Readable`] follows when they are.
    pub(crate) fn wait_until_stored(&mut self, id: RequestId) -> bool {
        let storing = self.storing.get_mut(&id).filter(|storing| storing.missing > 0);
        storing.map(|storing| storing.waits = true).is_some()
    }

    /// The partitions whose acknowledgements could not be stored.
    pub(crate) fn take_stored(&mut self, id: RequestId) -> Vec<(LogKey, ErrorCode)> {
        self.storing.remove(&id).unwrap_or_default().failed
    }

    /// Ends a member's session, and releases its acquired records.
    pub(crate) fn end_session(&mut self, cx: &mut Context, key: &MemberKey) {
        let (group, member) = key;
        for log in self.sessions.end(key).unwrap_or_default() {
            let share_key = (log, group.clone());
            self.end_claim(&share_key, member);
            self.change(cx, &share_key, |window, rules| window.release(member, rules));
        }
        self.drop_idle_windows(cx, group);
    }

    /// Drops the windows of a group without members here, once all their changes are stored. An administrator may
    /// change the group's offsets before the next member comes.
    fn drop_idle_windows(&mut self, cx: &mut Context, group: &Str) {
        if self.sessions.has_group(group) {
            return;
        }
        let first = LogKey {
            topic_id: TopicId(Uuid::ZERO),
            partition: i32::MIN,
        };
        let of_group = self.by_group.range((group.clone(), first)..);
        let of_group = of_group.take_while(|(owner, _)| owner == group);
        let keys: Vec<ShareKey> = of_group.map(|(group, log)| (*log, group.clone())).collect();
        for key in keys {
            self.drop_window_if_stored(cx, &key);
        }
    }

    fn drop_window_if_stored(&mut self, cx: &mut Context, key: &ShareKey) {
        let is_busy = matches!(
            self.windows.get(key),
            Some(WindowState::Open(open)) if open.storing.is_some() || open.dead_letter_write.is_busy()
        );
        if !is_busy {
            self.drop_window(cx, key, ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
    }

    /// Ends the sessions that began on a connection that has closed.
    pub(crate) fn disconnect(&mut self, cx: &mut Context, connection: ConnectionId) {
        self.readers.disconnect(connection);
        let at = |sequence| RequestId { connection, sequence };
        let gone = self.storing.range(at(0)..=at(u64::MAX));
        for id in gone.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.storing.remove(&id);
        }
        for member in self.sessions.of_connection(connection) {
            self.end_session(cx, &member);
        }
    }

    // ---- time

    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        earliest([
            self.deadlines.first_ms(),
            self.preview_deadlines.first_ms(),
            self.readers.next_deadline_ms(),
        ])
    }

    /// Releases records whose locks have expired or that are due, and ends waits whose deadline has passed.
    pub(crate) fn tick(&mut self, cx: &mut Context) {
        let (now_ms, unix_ms) = (cx.now.elapsed_ms, cx.now.unix_ms);
        while let Some(key) = self.deadlines.pop_due(now_ms) {
            match self.windows.get_mut(&key) {
                Some(WindowState::Open(open)) => {
                    open.deadline_ms = None;
                    self.change(cx, &key, |window, rules| {
                        window.expire(now_ms, rules);
                        window.advance_clock(unix_ms);
                    });
                }
                Some(WindowState::Failed(_, until_ms)) if *until_ms <= now_ms => {
                    self.drop_window(cx, &key, ErrorCode::NONE);
                }
                _ => {}
            }
        }
        while let Some(key) = self.preview_deadlines.pop_due(now_ms) {
            self.drop_preview(&key);
        }
        self.woken.extend(self.readers.expire(now_ms));
    }

    // ---- the share coordinator

    fn queue_state_request(&mut self, key: &ShareKey, request: StateRequest) -> u64 {
        let number = self.next_request;
        self.next_request += 1;
        self.state_requests.insert(number, key.clone());
        let (log, group) = key;
        let state_key = StateKey {
            group: group.clone(),
            topic_id: log.topic_id.0,
            partition: log.partition,
        };
        self.unsent.push((number, state_key, request));
        number
    }

    /// Whether [`poll`](Self::poll) has something to do.
    pub(crate) fn needs_poll(&self, cx: &mut Context) -> bool {
        self.may_resume(cx)
            || !self.unsent.is_empty()
            || !self.with_dead_letters.is_empty()
            || self.scans.is_ready()
    }

    /// Resumes a woken request, starts the jobs for scans and dead letters, and sends the queued requests to the
    /// share coordinator.
    pub(crate) fn poll(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        coordinators: &mut Coordinators,
    ) {
        if self.may_resume(cx)
            && let Some(id) = self.woken.pop_front()
        {
            cx.notify(Notification::Readable(id));
        }
        self.start_scans(cx, replicas);
        for key in std::mem::take(&mut self.with_dead_letters) {
            self.write_dead_letters(cx, replicas, &key);
        }
        for (number, key, request) in std::mem::take(&mut self.unsent) {
            coordinators.submit_share_state_request(cx, replicas, number, (key, request));
        }
    }

    /// Handles a response of the share coordinator.
    pub(crate) fn on_state(&mut self, cx: &mut Context, number: u64, response: StateResponse) {
        let Some(key) = self.state_requests.remove(&number) else {
            return;
        };
        if self
            .abandoned
            .get(&key)
            .is_some_and(|(expected, _)| *expected == number)
        {
            self.abandoned.remove(&key);
            self.on_preview_state(cx, &key, number, &response);
            return self.wake(key.0);
        }
        match self.windows.get_mut(&key) {
            Some(WindowState::Loading(expected, epoch)) if *expected == number => {
                let epoch = *epoch;
                self.on_loaded(cx, &key, epoch, response);
            }
            Some(WindowState::Open(open))
                if open
                    .storing
                    .as_ref()
                    .is_some_and(|(expected, _)| *expected == number) =>
            {
                if !response.error.is_none() {
                    let (group, partition, code) = (&*key.1, key.0.partition, response.error);
                    tracing::info!(group, partition, ?code, "a share group's state cannot be stored");
                    self.drop_window(cx, &key, code);
                    return self.wake(key.0);
                }
                let (_, waiting) = open.storing.take().unwrap_or_default();
                let was_new = std::mem::take(&mut open.is_new);
                self.complete_acks(cx, key.0, waiting, ErrorCode::NONE);
                self.change(cx, &key, |window, _| window.stored());
                if was_new {
                    self.wake(key.0);
                }
                if !self.sessions.has_group(&key.1) {
                    self.drop_window_if_stored(cx, &key);
                }
            }
            _ => {}
        }
    }

    fn on_loaded(&mut self, cx: &mut Context, key: &ShareKey, leader_epoch: i32, response: StateResponse) {
        let state = response.state;
        let epochs = FencingEpochs {
            state: state.state_epoch,
            leader: leader_epoch,
        };
        let slot = if !response.error.is_none() {
            let until_ms = cx.now.elapsed_ms.saturating_add(BACKOFF_MS);
            self.deadlines.insert(until_ms, key.clone());
            WindowState::Failed(member_error(response.error), until_ms)
        } else if state.start_offset < 0 {
            self.incidents.forget(key);
            WindowState::NoStartOffset(epochs)
        } else {
            self.incidents.follow_state_epoch(key, epochs.state);
            let rules = self.rules(cx, &key.1);
            WindowState::Open(Box::new(OpenWindow::restore(&state, leader_epoch, &rules)))
        };
        self.put(key, slot);
        self.store_changes(cx, key);
        self.wake(key.0);
    }
}

impl OpenWindow {
    fn new(window: ShareWindow, epochs: FencingEpochs) -> OpenWindow {
        OpenWindow {
            window,
            epochs,
            storing: None,
            unstored: Vec::new(),
            is_new: false,
            deadline_ms: None,
            runs: 0,
            dead_letter_write: DeadLetterWrite::default(),
            claim: None,
            scan: WindowScan::default(),
            acquired_ms: None,
        }
    }

    /// A window from the state that the share coordinator has stored.
    fn restore(state: &ShareState, leader_epoch: i32, rules: &ShareRules) -> OpenWindow {
        let batches: Vec<StateBatch> = state.batches.values().copied().collect();
        let window = ShareWindow::restore(state.start_offset, &batches, rules).with_holds(rules.holds);
        OpenWindow::new(
            window,
            FencingEpochs {
                state: state.state_epoch,
                leader: leader_epoch,
            },
        )
    }

    /// Tells the window how far the log is compacted, but not while a scan runs. That scan may have read its records
    /// before the compaction, and must not count as their verification.
    fn on_compaction(&mut self, log: &SharedLog) {
        if !self.scan.is_running() {
            self.window.on_compaction(log.compaction);
        }
    }
}

/// The error code for members if the share coordinator refuses (Kafka: `SharePartition.fetchPersisterError`).
fn member_error(code: ErrorCode) -> ErrorCode {
    match code {
        ErrorCode::FENCED_LEADER_EPOCH | ErrorCode::FENCED_STATE_EPOCH => ErrorCode::NOT_LEADER_OR_FOLLOWER,
        ErrorCode::NOT_COORDINATOR | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS => {
            ErrorCode::COORDINATOR_NOT_AVAILABLE
        }
        code => code,
    }
}
