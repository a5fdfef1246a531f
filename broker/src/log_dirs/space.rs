//! Keeps a log directory in service when its disk is full.
//!
//! Each log directory reserves a little of its disk (`klamm.reserve.bytes`). When a write finds no space, or a check
//! finds hardly any, producers get KAFKA_STORAGE_ERROR, which they retry, and followers stop copying records. Once no record waits for the writer any more,
//! half of the reserve is freed. Metadata, checkpoints, deletions, new logs and group offsets go on with that. When it is
//! used up too, the rest is freed. Coordinators then stop writing and no log is created, so that topics can still be
//! deleted. Reads always go on.
//!
//! Once the whole reserve can be allocated again, with some space to spare, everything goes back to normal. The same
//! check notices directories that have disappeared.

use std::io;

use klamm_storage::LogKey;
use klamm_storage::sys::Shortage;

use crate::IoQueueId;
use crate::context::{Context, Notification};
use crate::job::{CheckDir, DirCheck, DiskReserve, Job, OpenLog};
use crate::log_dirs::{Disk, LogDirs, NO_SPACE, SpaceState, set_aside_removal_ms};

/// The delay before the reserve is freed, and between two checks whether queued records would use it up.
const FREE_AFTER_MS: u64 = 200;
/// For this long after a part of the reserve was freed, a reported lack of space may be from before.
const LATE_REPORT_MS: u64 = 100;
/// How often a full or nearly full disk is checked.
const SHORT_INTERVAL_MS: u64 = 1_000;
/// How often any other disk is checked.
const INTERVAL_MS: u64 = 5_000;

/// See [`LogDirs::room_for_replicas`].
const GROWTH_MARGIN_BYTES_MAX: u64 = 10 << 30;

/// How often the lack of file descriptors is logged.
const LOG_INTERVAL_MS: u64 = 60_000;

const NO_DESCRIPTORS: &str = "the process has no file descriptor or memory left: logs that have to be opened wait for one. Raise \
                              its limit of open files";

impl Disk {
    /// Whether the latest check has found fewer free bytes than these. Some file systems report no size.
    fn has_less_than(&self, bytes: u64) -> bool {
        self.space
            .is_some_and(|space| space.total > 0 && space.usable < bytes)
    }
}

impl LogDirs {
    /// The bytes that replicas may take which no user has asked for. Any working directory may get them, and each keeps a tenth of its
    /// disk free, or `GROWTH_MARGIN_BYTES_MAX` if that is less.
    pub(crate) fn room_for_replicas(&self) -> u64 {
        let working = self.disks.iter().filter(|disk| disk.working_dir().is_some());
        let room = working.map(|disk| match disk.space {
            Some(space) if space.total == 0 => u64::MAX,
            Some(space) => space
                .usable
                .saturating_sub((space.total / 10).min(GROWTH_MARGIN_BYTES_MAX)),
            None => 0,
        });
        room.min().unwrap_or(0)
    }

    /// Called when an operation in a log directory has run out of disk space or file descriptors.
    pub(crate) fn on_shortage(&mut self, cx: &mut Context, io_queue: IoQueueId, shortage: Shortage) {
        match shortage {
            Shortage::DiskSpace => self.on_no_space(cx, io_queue),
            Shortage::Descriptors => self.on_no_descriptors(cx, io_queue),
        }
    }

    /// Called when the process has no file descriptor left, or no memory. The disk is fine: open logs still take
    /// records, and the reserve stays. The failed operation is retried soon.
    fn on_no_descriptors(&mut self, cx: &mut Context, io_queue: IoQueueId) {
        let now_ms = cx.now.elapsed_ms;
        self.disk(io_queue).starved = true;
        self.check_ms = self.check_ms.min(now_ms + SHORT_INTERVAL_MS);
        if now_ms >= self.starvation_log_ms {
            self.starvation_log_ms = now_ms + LOG_INTERVAL_MS;
            tracing::error!("{NO_DESCRIPTORS}");
        }
    }

    /// Called when a write or a job has found no space in a log directory.
    fn on_no_space(&mut self, cx: &mut Context, io_queue: IoQueueId) {
        let soon_ms = cx.now.elapsed_ms + FREE_AFTER_MS;
        let disk = self.disk(io_queue);
        if disk.failed {
            return;
        }
        match disk.space_state {
            SpaceState::Enough { .. } => {
                disk.space_state = SpaceState::Low { halves: 2 };
                tracing::error!(dir = %disk.path.display(), "{NO_SPACE}");
                self.check_ms = self.check_ms.min(soon_ms);
            }
            // The reserve is still complete, so no new step is needed.
            SpaceState::Low { halves: 2 } | SpaceState::Exhausted => {}
            SpaceState::Low { .. } if cx.now.elapsed_ms < disk.freed_ms.saturating_add(LATE_REPORT_MS) => {}
            SpaceState::Low { .. } => {
                disk.space_state = SpaceState::Exhausted;
                tracing::warn!(dir = %disk.path.display(), "the reserve runs out: groups and transactions are not available either");
                self.free_reserve(cx, io_queue);
                cx.notify(Notification::DirFull(io_queue));
            }
        }
    }

    /// Records that a log has work to retry once the shortage is over.
    pub(crate) fn retry_later(
        &mut self,
        cx: &mut Context,
        io_queue: IoQueueId,
        key: LogKey,
        shortage: Shortage,
    ) {
        self.disk(io_queue).waiting.insert(key);
        self.on_shortage(cx, io_queue, shortage);
    }

    /// Whether a new log has to wait for space: what is left of the reserve is for deletions.
    pub(crate) fn refuses_new_logs(&self, io_queue: IoQueueId) -> bool {
        let space_state = self.get(io_queue).map(|disk| disk.space_state);
        matches!(
            space_state,
            Some(SpaceState::Exhausted | SpaceState::Low { halves: 0 })
        )
    }

    /// Records a log that could not be opened because of a shortage. Returns whether it is the first one.
    pub(crate) fn postpone(&mut self, io_queue: IoQueueId, job: OpenLog) -> bool {
        let postponed = &mut self.disk(io_queue).postponed;
        postponed.push(job);
        postponed.len() == 1
    }

    /// Logs that could not be opened, once there is space for them.
    pub(crate) fn take_postponed(&mut self, io_queue: IoQueueId) -> Vec<OpenLog> {
        let disk = self.disk(io_queue);
        match disk.space_state.has_space() {
            true => std::mem::take(&mut disk.postponed),
            false => Vec::new(),
        }
    }

    /// Checks the directories at once.
    pub(crate) fn check_now(&mut self, now_ms: u64) {
        self.check_ms = self.check_ms.min(now_ms);
    }

    /// When to check the directories next.
    pub(crate) fn next_check_ms(&self) -> u64 {
        self.check_ms
    }

    /// Checks that the directories still exist, and whether full ones have space again. Returns the
    /// directories that had a shortage: their failed work has to be retried. `awaits_records` tells whether
    /// records that were admitted before a disk became full still wait for its writers.
    pub(crate) fn check_dirs(
        &mut self,
        cx: &mut Context,
        awaits_records: impl Fn(IoQueueId) -> bool,
    ) -> Vec<IoQueueId> {
        let reserve = cx.config.log.reserve_bytes;
        let mut interval_ms = INTERVAL_MS;
        let mut again = Vec::new();
        let io_queues: Vec<IoQueueId> = self.disks.iter().map(|disk| disk.io_queue).collect();
        // Directories may share a disk, where the records of one would take the reserve of another.
        let hung: Vec<IoQueueId> = self.stalled(cx).map(|disk| disk.io_queue).collect();
        let mut working = self
            .disks
            .iter()
            .filter(|disk| !disk.failed && !hung.contains(&disk.io_queue));
        let any_awaits_records = working.any(|disk| awaits_records(disk.io_queue));
        for io_queue in io_queues {
            let disk = self.disk(io_queue);
            let Some(dir) = disk.working_dir() else { continue };
            let (space_state, is_starved) = (disk.space_state, std::mem::take(&mut disk.starved));
            if !space_state.has_space() || disk.has_less_than(2 * reserve) {
                interval_ms = interval_ms.min(SHORT_INTERVAL_MS);
            }
            if space_state == (SpaceState::Low { halves: 2 }) {
                if any_awaits_records || awaits_records(io_queue) {
                    interval_ms = FREE_AFTER_MS;
                    continue;
                }
                disk.space_state = SpaceState::Low { halves: 1 };
                self.free_reserve(cx, io_queue);
                continue;
            }
            if !std::mem::replace(&mut disk.is_checking, true) {
                let reserve = match space_state {
                    SpaceState::Enough { held: true } => None,
                    _ => Some(DiskReserve {
                        held: space_state.held(reserve),
                        wanted: reserve,
                    }),
                };
                cx.job(Job::CheckDir(CheckDir {
                    deleted_topics: disk.take_deleted_topics(),
                    io_queue,
                    dir,
                    reserve,
                    image: cx.image.clone(),
                    now_ms: cx.now.unix_ms,
                }));
            }
            if !space_state.has_space() || is_starved {
                again.push(io_queue);
            }
        }
        self.write_runs(cx);
        self.check_ms = cx.now.elapsed_ms + interval_ms;
        again
    }

    /// Frees the part of the reserve that should no longer be allocated.
    fn free_reserve(&mut self, cx: &mut Context, io_queue: IoQueueId) {
        let reserve = cx.config.log.reserve_bytes;
        let disk = self.disk(io_queue);
        if let Some(dir) = disk.dir.clone() {
            let held = disk.space_state.held(reserve);
            disk.freed_ms = u64::MAX;
            cx.job(Job::GiveReserve(io_queue, dir, held));
        }
    }

    /// Handles the result of a directory's check: it has space, is full, or has failed. Returns `Some` if it
    /// has space again, with whether groups and transactions had stopped.
    pub(crate) fn on_dir_checked(
        &mut self,
        cx: &mut Context,
        io_queue: IoQueueId,
        checked: io::Result<DirCheck>,
    ) -> Option<bool> {
        let disk = self.disk(io_queue);
        disk.is_checking = false;
        let checked = match checked {
            Ok(checked) => checked,
            Err(error) => {
                self.on_error(cx, io_queue, &error);
                return None;
            }
        };
        disk.space = checked.space.or(disk.space);
        disk.losses = checked.losses;
        if let Some(dir) = disk.working_dir().filter(|dir| dir.stray_count() > 0) {
            let deleted_ms = set_aside_removal_ms(cx);
            cx.job(Job::RemoveStrays(io_queue, dir, cx.image.clone(), deleted_ms));
        }
        let before = disk.space_state;
        // Otherwise records could take the last block without an error, and the first write to fail would be a coordinator's.
        // Taking the reserve needs the same quarter to spare.
        let is_used_up = checked.space.is_some() && disk.has_less_than(cx.config.log.reserve_bytes / 4);
        match checked.taken.or(is_used_up.then_some(false)) {
            Some(true) => disk.space_state = SpaceState::Enough { held: true },
            Some(false) if before.has_space() => {
                self.on_no_space(cx, io_queue);
                return None;
            }
            Some(false) | None => return None,
        }
        if before.has_space() {
            return None;
        }
        tracing::info!(dir = %disk.path.display(), "the log directory has room again");
        Some(before == SpaceState::Exhausted)
    }

    /// Retries the failed work of logs that are being removed. Returns the other logs with work to retry.
    pub(crate) fn retry(&mut self, cx: &mut Context, io_queue: IoQueueId) -> Vec<LogKey> {
        let mut others = Vec::new();
        for key in std::mem::take(&mut self.disk(io_queue).waiting) {
            match self.removing.get_mut(&key) {
                Some(removing) => removing.log.retry(cx.io_queue(io_queue)),
                None => others.push(key),
            }
        }
        others
    }
}
