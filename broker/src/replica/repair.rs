//! Repairs a damaged log from the other replicas. The partition is out of service on this broker meanwhile: a leader
//! resigns, and a follower notifies its leader, which removes it from the ISR.
//!
//! 1. The log's I/O queue finishes its work, and the log is closed.
//! 2. A job finds the damaged range. The other replicas are asked for the batches in it, the leader first, even if they
//!    are out of sync or damaged themselves. A job overwrites the range if it recognises the batches.
//! 3. If the leader no longer has these batches (it has compacted them, or they were never committed), its whole log is
//!    copied beside the damaged one, which it replaces once it is complete.
//! 4. The log is opened again, and follows or leads as the metadata says.
//!
//! A log with a hole, or an outdated compacted one, begins at step 3. One whose oldest segments are
//! [copied back](super::refill) is only closed, joined with them, and opened again. This file has steps 1 and 4, and
//! `steps` the others.
//!
//! No step removes a record before another copy of it is on this disk, so the replica may stay eligible throughout. The
//! broker does one step at a time, for all of its damaged logs in turn.

pub(super) mod requests;
mod steps;

use std::collections::BTreeMap;
use std::path::PathBuf;

use klamm_client::connection::ConnectionError;
use klamm_consensus::image::Configs;
use klamm_consensus::{ConfigResource, PartitionState};
use klamm_protocol::ids::BrokerId;
use klamm_storage::bug::PlantedBug;
use klamm_storage::repair::{DamagedLog, LogCopy, PrefixCopy};
use klamm_storage::{IoCompletion, Log, LogDamage, LogKey};

use self::requests::{announce_repair, partition_data};
use crate::IoQueueId;
use crate::context::Context;
use crate::job::{CheckpointEntry, LogName};
use crate::log_dirs::LogLocation;
use crate::peers::PeerResponse;
use crate::replica::followers::Followers;
use crate::replica::hosted::LINK_FAILED;
use crate::replica::integrity::OwnPrefix;
use crate::replica::maintenance::ShutdownPhase;
use crate::replica::partition::{Partition, is_replicated, name};
use crate::replica::{HostedPartition, OfflineReason, Replicas};

/// The pause after a round in which no replica could help. It grows with each such round, up to [`FAILURES_MAX`] times
/// this.
const RETRY_MS: u64 = 500;
/// A copy is given up after this many failed requests in a row.
const FAILURES_MAX: u64 = 8;

/// Counters of log damage and repairs since the broker's start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DamageCounts {
    /// Logs with known damage that wait for a repair or are in one.
    pub damaged: usize,
    /// Times that damage was found in a log.
    pub found: u64,
    /// Times that a log was repaired.
    pub repaired: u64,
    /// Bytes of batches that the scrubber has checked.
    pub scrubbed_bytes: u64,
}

/// All repairs of this broker.
#[derive(Default)]
pub(super) struct LogRepairs {
    all: BTreeMap<LogKey, LogRepair>,
    /// The repair whose job or request is underway.
    busy: Option<LogKey>,
    /// When the next step is due.
    due_ms: Option<u64>,
    pub found: u64,
    repaired: u64,
}

/// Why a log is closed for a repair.
pub(super) enum RepairCause {
    Damage,
    /// It lacks records before its end, and is replaced with a copy of the leader's log. In another leader epoch it is
    /// opened again as it is, since an election may need its records. `keeps_old`: the leader lacks some of them.
    Hole {
        leader_epoch: i32,
        start: i64,
        keeps_old: bool,
        own_prefix: Option<OwnPrefix>,
    },
    /// It is compacted, and may have keys whose tombstones the leader of this epoch has dropped. It is replaced like a log
    /// with a hole.
    Outdated {
        leader_epoch: i32,
    },
    /// Its oldest segments have been copied back beside it. Without a copy, it is only opened again.
    Refill(Option<PrefixCopy>),
}

struct LogRepair {
    cause: RepairCause,
    io_queue: IoQueueId,
    name: LogName,
    directory: PathBuf,
    /// The checkpoint entry with which the log is reopened.
    points: CheckpointEntry,
    /// The log had all records below this offset; `None` if it has not been open since the start.
    end: Option<i64>,
    /// Segments were removed under the open log. No file is repaired: the log is reopened, and then reports the records
    /// as lost.
    lacks_files: bool,
    /// The leader epoch and the followers, if this broker led the partition. A change of the ISR may still be underway.
    led: Option<(i32, Followers)>,
    stage: RepairStage,
    /// No step begins before this time.
    pause_ms: u64,
    idle_rounds: u32,
    /// Failed steps since a replica last returned usable batches.
    failures: u64,
    /// Whether a round has ended in which no replica had usable batches.
    is_stuck: bool,
    /// The partition has left this broker while a step was underway.
    is_dropped: bool,
}

enum RepairStage {
    /// The I/O queue or a compaction still works on the log.
    Draining(Box<Log>, LogDamage),
    Repairing(Box<DamagedLog>, NextRepairStep),
    Opening,
}

/// The next step in repairing the files of a log, or the one that is in progress.
enum NextRepairStep {
    Inspect,
    /// Ask the last of `replicas` for the batches from an offset on.
    FetchBatches {
        from: i64,
        replicas: Vec<BrokerId>,
        /// The leader has responded. If no response has usable batches, the leader's whole log has to be copied.
        has_leader: bool,
    },
    /// Ask the leader where its log starts and ends.
    BeginCopy,
    /// Copy the log of the leader in this epoch, at least up to `until`: all committed records were below that offset.
    /// The records below `leader_start` come from the old log.
    Copy {
        copy: LogCopy,
        leader_start: i64,
        leader_epoch: i32,
        until: i64,
    },
}

impl LogRepairs {
    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        self.due_ms
    }

    /// For a log that is opened after a repair: the offset below which it had all records.
    pub(crate) fn end_of(&self, key: LogKey) -> Option<i64> {
        self.all.get(&key).filter(|repair| !repair.lacks_files)?.end
    }

    /// Whether a log was open before its repair, and so is not as the last shutdown has left it.
    pub(crate) fn was_open(&self, key: LogKey) -> bool {
        self.all.get(&key).is_some_and(|repair| repair.end.is_some())
    }

    /// Whether a log was closed because it has a hole.
    pub(crate) fn fills_hole(&self, key: LogKey) -> bool {
        let cause = self.all.get(&key).map(|repair| &repair.cause);
        matches!(cause, Some(RepairCause::Hole { .. }))
    }

    /// Ends the pause of a copy that the new `state` of its partition makes obsolete.
    pub(crate) fn on_partition_changed(&mut self, key: LogKey, state: &PartitionState) {
        if let Some(repair) = self.all.get_mut(&key).filter(|repair| repair.is_obsolete(state)) {
            repair.pause_ms = 0;
            self.schedule();
        }
    }

    /// Whether the last in-sync replica keeps its leadership during its repair. Nothing would elect it again
    /// afterwards. It resigns once the repair is stuck, if the controller then has another replica to elect.
    pub(crate) fn keeps_leading(&self, cx: &Context, key: LogKey) -> bool {
        let (Some(repair), Some(state)) = (self.all.get(&key), state_of(cx, key)) else {
            return false;
        };
        let topic = ConfigResource::Topic(repair.name.0.as_str().into());
        let is_unclean = allows_unclean(cx.image.configs(&topic).map(|own| &**own));
        let may_lead = |id: &BrokerId| is_unclean || state.elr().contains(id);
        state.isr == [cx.broker()] && !(repair.is_stuck && other_replicas(cx, state).iter().any(may_lead))
    }

    fn schedule(&mut self) {
        let waiting = self
            .all
            .values()
            .filter(|repair| matches!(repair.stage, RepairStage::Repairing(..)));
        let first_ms = waiting.map(|repair| repair.pause_ms).min();
        self.due_ms = first_ms.filter(|_| self.busy.is_none());
    }
}

impl LogRepair {
    fn new(io_queue: IoQueueId, name: LogName, directory: PathBuf, points: CheckpointEntry) -> LogRepair {
        LogRepair {
            cause: RepairCause::Damage,
            io_queue,
            name,
            directory,
            points,
            end: None,
            lacks_files: false,
            led: None,
            stage: RepairStage::Opening,
            pause_ms: 0,
            idle_rounds: 0,
            failures: 0,
            is_stuck: false,
            is_dropped: false,
        }
    }

    fn is_obsolete(&self, state: &PartitionState) -> bool {
        matches!(self.cause, RepairCause::Hole { leader_epoch, .. } | RepairCause::Outdated { leader_epoch } if leader_epoch != state.leader_epoch)
    }

    fn own_prefix(&self) -> Option<OwnPrefix> {
        match self.cause {
            RepairCause::Hole { own_prefix, .. } => own_prefix,
            RepairCause::Damage | RepairCause::Outdated { .. } | RepairCause::Refill(_) => None,
        }
    }

    /// Counts a failed step. Returns the pause after it.
    fn fail(&mut self) -> u64 {
        self.failures = FAILURES_MAX.min(self.failures + 1);
        RETRY_MS * self.failures
    }
}

/// Whether a topic's own settings allow an unclean election.
pub(super) fn allows_unclean(own: Option<&Configs>) -> bool {
    let value = own.and_then(|own| own.get("unclean.leader.election.enable"));
    value.is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

fn state_of(cx: &Context, key: LogKey) -> Option<&PartitionState> {
    cx.partition_state(key.topic_id, key.partition)
}

/// The other replicas whose brokers are not fenced, the leader last.
fn other_replicas(cx: &Context, state: &PartitionState) -> Vec<BrokerId> {
    let is_there =
        |id: &BrokerId| *id != cx.broker() && cx.image.broker(*id).is_some_and(|broker| !broker.fenced);
    let mut others: Vec<BrokerId> = state.replicas.iter().copied().filter(is_there).collect();
    others.sort_by_key(|id| *id == state.leader);
    others
}

impl Replicas {
    /// The counters for metrics and health checks.
    pub(crate) fn damage_counts(&self) -> DamageCounts {
        DamageCounts {
            damaged: self.repairs.all.len() + self.scrubber.known_damage() + self.refills.awaited(),
            found: self.repairs.found,
            repaired: self.repairs.repaired,
            scrubbed_bytes: self.scrubber.bytes,
        }
    }

    /// The directory of a log that is being repaired.
    pub(crate) fn directory_in_repair(&self, key: LogKey) -> Option<PathBuf> {
        Some(self.repairs.all.get(&key)?.directory.clone())
    }

    /// Called when a follower has begun to repair its log. It fetches nothing until that is done.
    pub(crate) fn on_damaged_follower(&mut self, cx: &mut Context, key: LogKey, id: BrokerId) {
        if let Ok(partition) = self.leader_mut(&key) {
            partition.followers.damaged(id);
            self.review_replicas(cx, key);
        }
    }

    /// Handles another replica's response to a probe, or the failure to reach it.
    pub(crate) fn on_probe_reply(
        &mut self,
        cx: &mut Context,
        response: Result<PeerResponse, ConnectionError>,
    ) {
        self.on_probed(cx, partition_data(response).is_some());
    }

    /// Takes a damaged log out of service, and begins its repair if it has other replicas or needs none.
    pub(super) fn on_open_log_damaged(&mut self, cx: &mut Context, key: LogKey, damage: LogDamage) {
        if !self.stop_move(cx, key) {
            // The next read or scrub finds the damage again.
            return;
        }
        let Some(HostedPartition::Online(partition)) = self.partitions.get(&key) else {
            return;
        };
        let (io_queue, log_name, points) = (partition.io_queue, partition.log_name(key), partition.points());
        let (label, is_replicated) = (name(&partition.topic, key), partition.is_replicated());
        self.repairs.found += u64::from(!self.scrubber.forget(key));
        let is_index = damage.index_to_remove().is_some();
        if self.log_path(io_queue, &log_name).is_none() || !(is_replicated || is_index || damage.is_removal())
        {
            self.dirs.closed(io_queue, log_name, points);
            return self.on_damaged(cx, key, io_queue, &label, &damage.to_string());
        }
        if damage.is_removal() {
            let file = damage.file.display();
            tracing::error!(partition = %label, "{file} was removed or emptied while the broker ran: the log is opened again without it");
        } else if is_index {
            tracing::warn!(partition = %label, error = %damage, "an index is damaged, and is built again");
        } else {
            tracing::warn!(partition = %label, error = %damage, "the log is damaged, and is repaired from another replica");
        }
        self.close_for_repair(cx, key, Some(damage), RepairCause::Damage);
    }

    /// Begins to copy the leader's log beside one that has a hole, or is outdated.
    pub(super) fn begin_whole_copy(&mut self, cx: &mut Context, key: LogKey) {
        let Ok(partition) = self.partitions.online_mut(&key) else {
            return;
        };
        let (integrity, leader_epoch) = (&mut partition.integrity, partition.leader_epoch);
        let cause = match integrity.copies_from.zip(integrity.copy_keeps_old) {
            Some((start, keeps_old)) => RepairCause::Hole {
                leader_epoch,
                start,
                keeps_old,
                own_prefix: integrity.own_prefix,
            },
            None if std::mem::take(&mut integrity.is_outdated) => {
                tracing::warn!(
                    partition = %name(&partition.topic, key),
                    "a compacted log may have missed tombstones, or kept uncommitted records, and is copied anew"
                );
                RepairCause::Outdated { leader_epoch }
            }
            None => return,
        };
        debug_assert!(!partition.leads(), "only a follower's log is replaced");
        if PlantedBug::SilentCut.is_on() {
            partition.truncate_fully_and_start_at(0, cx.io_queue(partition.io_queue));
        }
        self.close_for_repair(cx, key, None, cause);
    }

    /// Takes a log out of service, unless it is between two directories, and begins its repair.
    pub(super) fn close_for_repair(
        &mut self,
        cx: &mut Context,
        key: LogKey,
        damage: Option<LogDamage>,
        cause: RepairCause,
    ) {
        if damage.is_none() && !matches!(self.closing, ShutdownPhase::No) || !self.stop_move(cx, key) {
            return;
        }
        let Some(HostedPartition::Online(partition)) = self.partitions.get(&key) else {
            return;
        };
        let (io_queue, log_name, points) = (partition.io_queue, partition.log_name(key), partition.points());
        let Some(directory) = self.log_path(io_queue, &log_name) else {
            return;
        };
        // Damage that is in no segment calls for a whole copy.
        let damage = damage.unwrap_or_else(|| LogDamage {
            file: directory.clone(),
            offset: points.log_start_offset,
            reason: "it lacks segments".to_owned(),
        });
        self.scrubber.forget(key);
        self.dirs.closed(io_queue, log_name.clone(), points);
        if let Some(HostedPartition::Online(partition)) = self.partitions.remove(&key) {
            let led = partition.leads().then_some(partition.leader_epoch);
            let Partition { log, followers, .. } = *partition;
            let repair = LogRepair {
                cause,
                led: led.map(|epoch| (epoch, followers)),
                stage: RepairStage::Draining(Box::new(log), damage),
                ..LogRepair::new(io_queue, log_name, directory, points)
            };
            self.repairs.all.insert(key, repair);
        }
        self.take_out_of_service(cx, key, io_queue, OfflineReason::Damage);
        // The leader is notified now: the first step may be much later, and until the leader knows, producers wait for
        // this replica.
        announce_repair(cx, key);
        self.drain(cx, key, |_, _| {});
    }

    /// Called when recovery has rejected a log as damaged. Returns whether a repair begins or continues.
    pub(super) fn repair_unopened(
        &mut self,
        cx: &mut Context,
        key: LogKey,
        io_queue: IoQueueId,
        damage: &LogDamage,
    ) -> bool {
        let Some(topic) = cx.image.topic(key.topic_id).cloned() else {
            return false;
        };
        let is_compacted = self.topic_config(cx, &topic).cleanup_compact;
        let log_name = (topic.name.to_string(), key.partition);
        let before = self.repairs.all.remove(&key);
        self.repairs.found += u64::from(before.is_none());
        let directory = self.log_path(io_queue, &log_name);
        let Some(directory) = directory.filter(|_| state_of(cx, key).is_some_and(is_replicated)) else {
            return false;
        };
        let partition = name(&topic.name, key);
        tracing::warn!(%partition, error = %damage, "the log is damaged, and is repaired from another replica");
        let points = self.dirs.checkpoint_entry_of(io_queue, &log_name);
        let mut repair = before.unwrap_or_else(|| LogRepair::new(io_queue, log_name, directory, points));
        repair.cause = RepairCause::Damage;
        let end = repair.end.filter(|_| !repair.lacks_files);
        let end = end.unwrap_or(points.recovery_point);
        let log = DamagedLog::unopened(&repair.directory, damage, is_compacted, end);
        repair.stage = RepairStage::Repairing(Box::new(log), NextRepairStep::Inspect);
        self.repairs.all.insert(key, repair);
        self.repairs.schedule();
        self.take_out_of_service(cx, key, io_queue, OfflineReason::Damage);
        true
    }

    pub(super) fn log_path(&self, io_queue: IoQueueId, (topic, partition): &LogName) -> Option<PathBuf> {
        Some(
            self.dirs
                .get(io_queue)?
                .working_dir()?
                .log_path(topic, *partition),
        )
    }

    /// Handles an I/O completion for a log that is being drained. Returns any other completion to the caller.
    pub(super) fn on_draining_io_queue(
        &mut self,
        cx: &mut Context,
        done: IoCompletion,
    ) -> Option<IoCompletion> {
        let (key, mut done) = (done.key(), Some(done));
        self.drain(cx, key, |log, jobs| {
            if let Some(done) = done.take() {
                log.on_done(done, jobs);
            }
        });
        done
    }

    /// Passes finished work to a log that is being drained, and closes the log once no work is left.
    pub(super) fn drain(
        &mut self,
        cx: &mut Context,
        key: LogKey,
        notify: impl FnOnce(&mut Log, &mut Vec<klamm_storage::IoJob>),
    ) {
        let Some(repair) = self.repairs.all.get_mut(&key) else {
            return;
        };
        let RepairStage::Draining(log, _) = &mut repair.stage else {
            return;
        };
        log.unthrottle_compaction();
        notify(log, cx.io_queue(repair.io_queue));
        if let Some(reason) = log.offline_reason().filter(|_| log.damage().is_none()) {
            let io_queue = repair.io_queue;
            if !log.is_linked() {
                return self.dirs.fail(cx, io_queue, reason);
            }
            tracing::error!(partition = %name(&repair.name.0, key), error = reason, "{LINK_FAILED}");
            return self.take_out_of_service(cx, key, io_queue, OfflineReason::Disk);
        }
        repair.points.recovery_point = log.recovery_point();
        repair.points.log_start_offset = log.checkpointed_start();
        self.dirs
            .closed(repair.io_queue, repair.name.clone(), repair.points);
        if log.is_at_rest()
            && let RepairStage::Draining(log, damage) =
                std::mem::replace(&mut repair.stage, RepairStage::Opening)
        {
            // Missing segments may come back, and must not count as deleted then.
            repair.points.log_start_offset = match repair.cause {
                RepairCause::Hole { start, .. }
                    if log.loss().is_some_and(|loss| loss.holes.start == start) =>
                {
                    start
                }
                _ => log.deleted_end(),
            };
            repair.points.compacted_to = log.compacted_to();
            let log = log.into_damaged(&damage);
            (repair.end, repair.lacks_files) = (Some(log.end()), log.lacks_files());
            repair.stage = RepairStage::Repairing(Box::new(log), NextRepairStep::Inspect);
            self.repairs.schedule();
        }
    }

    fn reopen(&mut self, cx: &mut Context, key: LogKey) {
        // The next start recovers the log.
        let is_running = matches!(self.closing, ShutdownPhase::No);
        if let Some(repair) = self.repairs.all.get_mut(&key).filter(|_| is_running) {
            repair.stage = RepairStage::Opening;
            let (io_queue, points) = (repair.io_queue, Some(repair.points));
            self.partitions.insert(
                key,
                HostedPartition::Idle(LogLocation {
                    io_queue,
                    points,
                    is_missing: false,
                }),
            );
            self.begin_opening(cx, &key);
        }
    }

    /// Called when a log was opened. If that ends a repair, a leader resumes with its earlier follower states.
    pub(super) fn end_repair(&mut self, cx: &Context, key: LogKey, partition: &mut Partition) {
        let Some(repair) = self.repairs.all.remove(&key) else {
            return;
        };
        if !repair.lacks_files && matches!(repair.cause, RepairCause::Damage) {
            self.repairs.repaired += 1;
            tracing::info!(partition = %name(&partition.topic, key), "the log is repaired");
        }
        if let Some(((epoch, followers), state)) = repair.led.zip(state_of(cx, key))
            && epoch == partition.leader_epoch
            && partition.log.loss().is_none()
        {
            partition.followers = followers;
            partition
                .followers
                .follow(state, cx.broker(), false, cx.now.elapsed_ms);
            partition.followers.on_response_lost();
        }
    }

    /// Cancels the repair of a partition that leaves this broker, or whose directory has failed. With `is_removed`, its
    /// files have to be removed. Returns whether the repair removes them.
    pub(super) fn drop_repair(&mut self, cx: &mut Context, key: LogKey, is_removed: bool) -> bool {
        self.scrubber.forget(key);
        let Some(mut repair) = self.repairs.all.remove(&key) else {
            return false;
        };
        self.repairs.schedule();
        match repair.stage {
            RepairStage::Draining(log, _) if is_removed => {
                self.dirs.opened(repair.io_queue, &repair.name, true);
                self.dirs.delete(cx, key, repair.io_queue, repair.name, *log);
            }
            // The step must not find the files of a later log of this name.
            RepairStage::Repairing(..) if is_removed && self.repairs.busy == Some(key) => {
                self.dirs.keep_name(repair.io_queue, repair.name.clone());
                self.discarded.insert(key);
                repair.is_dropped = true;
                self.repairs.all.insert(key, repair);
            }
            _ => return false,
        }
        true
    }
}
