//! Replicas that lack only their oldest segments ([`MissingStart`]). They stay in service, and in the ISR.
//!
//! - A follower copies the segments back beside its log, while its disk has space to spare. `repair` joins the two.
//! - A leader hands over to the in-sync followers that have most of them. Until then it serves everything else, and tells
//!   its followers to delete nothing.
//! - Once all followers have reported that they lack records too, the leader goes on without these, and notes the loss.
//!
//! A compacted log has a missing start only after all replicas have lost it. If the segments turn up on one, that one
//! leads, and the others copy its whole log once they have space for it. They do not lead meanwhile.
//!
//! The controller only learns that it must not elect such a replica as the preferred leader. A leader's responses to
//! other replicas say that it lacks segments ([`ReplicaLogState`]).

use std::io;
use std::ops::Bound::{Excluded, Unbounded};

use klamm_client::connection::ConnectionError;
use klamm_protocol::messages::fetch::PartitionData;
use klamm_protocol::record::Batch;
use klamm_storage::repair::{LogCopy, PrefixCopy};
use klamm_storage::{IoJob, LogKey, MissingStart};

use crate::context::Context;
use crate::job::damage::Work;
use crate::peers::{CallPurpose, PeerResponse};
use crate::replica::Replicas;
use crate::replica::log_state::ReplicaLogState;
use crate::replica::maintenance::ShutdownPhase;
use crate::replica::missing_start::LogRefill;
use crate::replica::partition::{Partition, name};
use crate::replica::repair::RepairCause;
use crate::replica::repair::requests::{fetched_batches, probe};
use crate::replica::scrubbing::{can_close_for_repair, can_leave};

/// The time between two reviews, and the most logs that one looks at.
const REVIEW_MS: u64 = 250;
const REVIEWED_MAX: usize = 500;
/// The pause after an attempt that has brought nothing back.
const RETRY_MS: u64 = 3_000;
/// The length of a follower's turn to leave the ISR for a whole copy, and of the pause before the next one's.
const TURN_MS: u64 = 1_000;

impl Partition {
    /// If the log lacks its oldest segments: the offset from which clients can expect records.
    pub(crate) fn lost_end(&self) -> Option<i64> {
        self.log.missing_start().map(|missing| missing.lost_end)
    }

    /// Whether the log lacks old records that another replica may have.
    pub(super) fn awaits_missing_start(&self) -> bool {
        self.log.missing_start().is_some_and(MissingStart::is_recoverable)
    }

    /// Whether this is a compacted log that lacks live keys which another replica may have.
    fn awaits_keys(&self) -> bool {
        self.config.cleanup_compact && self.awaits_missing_start()
    }

    /// Called while this follower copies from a leader that lacks the records from `start` on. It then lacks them too, and
    /// must not take its own start for the partition's when it leads.
    #[cold]
    pub(super) fn inherit_missing_start(&mut self, start: i64, jobs: &mut Vec<IoJob>) {
        if self.log.missing_start().is_none() {
            // A compacted log has a missing start only if all replicas have lost it.
            let lost_end = if self.config.cleanup_compact {
                i64::MAX
            } else {
                start
            };
            self.log.set_missing_start(start, lost_end, jobs);
        }
    }

    /// Adopts the leader's [`Partition::lost_end`]. A leader without one has all records, even any that were given up.
    pub(super) fn follow_lost_end(&mut self, lost_end: Option<i64>, jobs: &mut Vec<IoJob>) {
        if let Some(missing) = self.log.missing_start() {
            let lost_end = lost_end.map_or(missing.start, |lost_end| lost_end.max(missing.lost_end));
            self.log.set_missing_start(missing.start, lost_end, jobs);
        }
    }

    /// The size of the records from `from` up to the log's start, if they are like the remaining ones.
    fn estimate_bytes(&self, from: i64) -> u64 {
        let (start, end) = (self.log.log_start_offset(), self.log.log_end_offset());
        let bytes_per_offset = self.log.size_bytes().div_ceil(end.abs_diff(start).max(1));
        bytes_per_offset.saturating_mul(start.abs_diff(from))
    }
}

impl Replicas {
    /// Adds a log to those that are reviewed, if it lacks its oldest segments.
    pub(super) fn note_missing_start(&mut self, key: LogKey) {
        if let Ok(partition) = self.partitions.online(&key)
            && let Some(missing) = partition.log.missing_start()
        {
            if missing.is_recoverable() {
                self.reports.note(key);
            }
            self.refills.all.entry(key).or_insert(LogRefill {
                io_queue: partition.io_queue,
                is_awaited: missing.is_recoverable(),
                copy: None,
                pause_ms: 0,
                has_logged_wait: false,
                probed_epoch: None,
            });
        }
    }

    /// Reviews the next logs, if that is due.
    pub(super) fn review_refills(&mut self, cx: &mut Context) {
        if self.refills.review_ms > cx.now.elapsed_ms || !matches!(self.closing, ShutdownPhase::No) {
            return;
        }
        self.refills.review_ms = cx.now.elapsed_ms + REVIEW_MS;
        for _ in 0..REVIEWED_MAX {
            let after = self.refills.cursor.map_or(Unbounded, Excluded);
            self.refills.cursor = self
                .refills
                .all
                .range((after, Unbounded))
                .next()
                .map(|(key, _)| *key);
            let Some(key) = self.refills.cursor else { return };
            let was_busy = self.refills.busy.is_some();
            if self.refills.busy != Some(key) {
                self.review_refill(cx, key);
            }
            // The end of this attempt continues the review.
            if !was_busy && self.refills.busy.is_some() {
                return;
            }
        }
    }

    fn review_refill(&mut self, cx: &mut Context, key: LogKey) {
        let partition = self.partitions.online(&key).ok();
        let Some((partition, missing)) = partition.and_then(|one| Some((one, one.log.missing_start()?)))
        else {
            self.remove_copy(cx, key);
            self.refills.all.remove(&key);
            return;
        };
        let (Some(refill), Some(state)) = (
            self.refills.all.get_mut(&key),
            cx.partition_state(key.topic_id, key.partition),
        ) else {
            return;
        };
        if missing.is_recoverable() && !refill.is_awaited {
            self.reports.note(key);
        }
        // A move to another directory leaves the copy's files behind.
        refill.copy.take_if(|_| refill.io_queue != partition.io_queue);
        (refill.io_queue, refill.is_awaited) = (partition.io_queue, missing.is_recoverable());
        // Some of the records that were given up may have turned up on a new leader.
        let is_settled = !missing.is_recoverable() && refill.probed_epoch == Some(partition.leader_epoch);
        if partition.leads() || is_settled {
            self.give_up_lost(cx, key, missing);
            return self.remove_copy(cx, key);
        }
        // Only the log of an in-sync replica is known to continue the leader's.
        if !state.isr.contains(&cx.broker()) || state.leader == cx.broker() {
            return;
        }
        let leader = state.leader;
        let can_leave = can_leave(cx, key, partition);
        let may_close = can_close_for_repair(cx, key, partition);
        if partition.awaits_keys() {
            // Parts of two compacted logs cannot be mixed. Recovery turns the missing start into a hole, and the replica is
            // out of sync for a whole copy. The followers take turns, so that the next one sees the smaller ISR.
            let turn = (cx.now.unix_ms.unsigned_abs() / TURN_MS) % (2 * state.replicas.len() as u64);
            let has_turn = turn.is_multiple_of(2) && state.replicas[turn as usize / 2] == cx.broker();
            let is_due = can_leave && has_turn && refill.pause_ms <= cx.now.elapsed_ms;
            if is_due
                && self.refills.busy.is_none()
                && let Some(directory) = self.log_path(partition.io_queue, &partition.log_name(key))
            {
                // Without space for the copy, it would stay out of sync, and protect no new record.
                let copy = LogCopy::new(&directory, key.topic_id, partition.config.segment_bytes.into(), 0);
                cx.job(Work::CheckSpace(copy).on(partition.io_queue, key));
                self.refills.busy = Some(key);
            }
        } else if refill.copy.is_some() {
            if may_close && let Some(copy) = refill.copy.take() {
                tracing::info!(partition = %name(&partition.topic, key), "the missing segments are copied back");
                refill.pause_ms = cx.now.elapsed_ms + RETRY_MS;
                self.close_for_repair(cx, key, None, RepairCause::Refill(Some(copy)));
            }
        } else if self.refills.busy.is_none()
            && refill.pause_ms <= cx.now.elapsed_ms
            && probe(cx, key, -1, leader, CallPurpose::Refill)
        {
            self.refills.busy = Some(key);
        }
    }

    /// Lets a compacted log leave the ISR for a whole copy, if its disk has space for one.
    pub(crate) fn on_space_checked(&mut self, cx: &mut Context, key: LogKey, has_capacity: io::Result<bool>) {
        if let (Ok(partition), Some(refill)) = (self.partitions.online(&key), self.refills.all.get_mut(&key))
        {
            match has_capacity {
                Ok(true)
                    if partition.awaits_keys() && !partition.leads() && can_leave(cx, key, partition) =>
                {
                    self.close_for_repair(cx, key, None, RepairCause::Refill(None));
                }
                Ok(false) if !std::mem::replace(&mut refill.has_logged_wait, true) => tracing::warn!(
                    partition = %name(&partition.topic, key),
                    "the compacted log's oldest segments are missing. It does not lead before it has copied the leader's log, \
                     for which the disk needs room"
                ),
                Err(error) if error.kind() != io::ErrorKind::NotFound => {
                    let io_queue = refill.io_queue;
                    self.on_log_job_error(cx, key, io_queue, &error);
                }
                Ok(_) | Err(_) => {}
            }
        }
        self.end_attempt(cx, key);
    }

    /// Called before a follower becomes the leader. A compacted log that awaits live keys is opened again instead: recovery
    /// turns its missing start into a hole, with which it resigns.
    pub(super) fn decline_without_keys(&mut self, cx: &mut Context, key: LogKey) {
        let follower = self
            .partitions
            .online(&key)
            .ok()
            .filter(|partition| !partition.leads());
        if follower.is_some_and(|partition| partition.awaits_keys() && partition.log.loss().is_none()) {
            self.close_for_repair(cx, key, None, RepairCause::Refill(None));
        }
    }

    /// Lets a leader go on without the records that all its followers lack too.
    fn give_up_lost(&mut self, cx: &mut Context, key: LogKey, missing: MissingStart) {
        let Ok(partition) = self.partitions.online_mut(&key) else {
            return;
        };
        if !partition.leads() || !missing.is_recoverable() {
            return;
        }
        let lost = missing.lost_end..partition.followers.reported_start().min(missing.end);
        if !lost.is_empty() {
            (partition.log).set_missing_start(missing.start, lost.end, cx.io_queue(partition.io_queue));
            self.shard_of_mut(&key).recent.note(key);
            self.note_lost(cx, key, [lost]);
        } else if let Some(refill) = self.refills.all.get_mut(&key)
            && !std::mem::replace(&mut refill.has_logged_wait, true)
        {
            tracing::warn!(
                "this broker leads {} without the offsets {} to {}: consumers wait there until a replica that has them is in \
                 sync. To go on without them, run `klamm topic trim {} --partition {} --before-offset {}`",
                name(&partition.topic, key),
                missing.lost_end,
                missing.end - 1,
                &*partition.topic,
                key.partition,
                missing.end
            );
        }
    }

    /// Handles the leader's response to a request for old batches, or the failure to reach it.
    pub(crate) fn on_refill_reply(
        &mut self,
        cx: &mut Context,
        response: Result<PeerResponse, ConnectionError>,
    ) {
        let Some(key) = self.refills.busy else { return };
        let work =
            fetched_batches(response).and_then(|(data, batches)| self.next_write(cx, key, &data, batches));
        match work.zip(self.refills.all.get(&key)) {
            Some((work, refill)) => cx.job(work.on(refill.io_queue, key)),
            None => self.end_attempt(cx, key),
        }
    }

    /// The job for a response with these batches; `None` if the leader lacks them too, or the log no longer needs them.
    fn next_write(
        &mut self,
        cx: &mut Context,
        key: LogKey,
        data: &PartitionData,
        batches: Vec<Batch>,
    ) -> Option<Work> {
        let partition = self.partitions.online_mut(&key).ok()?;
        if partition.leads() || data.current_leader.leader_epoch != partition.leader_epoch {
            return None;
        }
        let jobs = cx.io_queue(partition.io_queue);
        partition.follow_lost_end(ReplicaLogState::read_from(data).lost_end, jobs);
        // No record that the leader has is lost.
        let missing = partition.log.missing_start()?;
        (partition.log).set_missing_start(missing.start, missing.lost_end.min(data.log_start_offset), jobs);
        self.refills.all.get_mut(&key)?.probed_epoch = Some(partition.leader_epoch);
        let partition = self.partitions.online(&key).ok()?;
        let (missing, segment_bytes) = (partition.log.missing_start()?, partition.config.segment_bytes);
        let directory = self.log_path(partition.io_queue, &partition.log_name(key))?;
        let refill = self.refills.all.get_mut(&key)?;
        let start = missing.start.max(data.log_start_offset);
        if let Some(copy) = &refill.copy {
            let goes_on =
                copy.until() == missing.end && data.log_start_offset <= copy.end() && !batches.is_empty();
            return refill
                .copy
                .take_if(|_| goes_on)
                .map(|copy| Work::Refill(copy, batches));
        }
        let bytes = partition.estimate_bytes(start);
        let copy = PrefixCopy::new(&directory, (start, missing.end), segment_bytes.into(), bytes);
        // Without batches, the job only checks the free space.
        (start < missing.end && !partition.config.cleanup_compact).then(|| Work::Refill(copy, Vec::new()))
    }

    /// Handles the result of writing old batches.
    pub(crate) fn on_refill_written(
        &mut self,
        cx: &mut Context,
        key: LogKey,
        result: io::Result<Option<PrefixCopy>>,
    ) {
        let Some(refill) = self.refills.all.get_mut(&key) else {
            return self.end_attempt(cx, key);
        };
        match result {
            Ok(Some(copy)) => {
                let (is_complete, end) = (copy.is_complete(), copy.end());
                refill.copy = Some(copy);
                let leader = cx.leader_of(key.topic_id, key.partition);
                let leader = leader
                    .map(|(leader, _)| leader)
                    .filter(|leader| *leader != cx.broker());
                if is_complete {
                    self.refills.busy = None;
                    return;
                }
                if leader.is_some_and(|leader| probe(cx, key, end, leader, CallPurpose::Refill)) {
                    return;
                }
            }
            Ok(None) => {
                if let Ok(partition) = self.partitions.online(&key)
                    && !std::mem::replace(&mut refill.has_logged_wait, true)
                {
                    tracing::warn!(
                        partition = %name(&partition.topic, key),
                        "the log's oldest segments are missing. They are copied back once that leaves a fifth of the disk free"
                    );
                }
            }
            // The log has been removed, moved or opened again.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                let io_queue = refill.io_queue;
                self.on_log_job_error(cx, key, io_queue, &error);
            }
        }
        self.end_attempt(cx, key);
    }

    /// Ends an attempt that has not completed its copy, and goes on with the next log.
    fn end_attempt(&mut self, cx: &mut Context, key: LogKey) {
        self.remove_copy(cx, key);
        if let Some(refill) = self.refills.all.get_mut(&key) {
            refill.pause_ms = cx.now.elapsed_ms + RETRY_MS;
        }
        (self.refills.busy, self.refills.review_ms) = (None, 0);
        self.review_refills(cx);
    }

    fn remove_copy(&mut self, cx: &mut Context, key: LogKey) {
        if let Some(refill) = self.refills.all.get_mut(&key)
            && let Some(copy) = refill.copy.take()
        {
            cx.job(Work::RemoveRefill(copy).on(refill.io_queue, key));
        }
    }
}
