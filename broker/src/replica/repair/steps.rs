//! The steps of a repair while its log is closed: inspect the files, fetch batches and overwrite the damage, or copy the
//! leader's whole log. Each step is one job or one request.

use std::io;

use klamm_client::connection::ConnectionError;
use klamm_protocol::messages::fetch::PartitionData;
use klamm_protocol::record::Batch;
use klamm_storage::LogKey;
use klamm_storage::log_dir::losses::{LossKind, LossNote};
use klamm_storage::repair::{LogCopy, RepairAction};

use super::requests::{fetch_batches, fetched_batches};
use super::{FAILURES_MAX, NextRepairStep, RepairCause, RepairStage, other_replicas, state_of};
use crate::context::Context;
use crate::job::damage::{RepairResult, RepairStep, Work};
use crate::peers::PeerResponse;
use crate::replica::Replicas;
use crate::replica::log_state::ReplicaLogState;
use crate::replica::maintenance::ShutdownPhase;
use crate::replica::partition::name;

/// The pause after a copy for which the disk had no space.
const NO_SPACE_MS: u64 = 60_000;
/// If recovery rejects a log again after this many rounds that repaired nothing, the whole log is copied.
const IDLE_ROUNDS_MAX: u32 = 2;

/// What a whole copy does with the records of a damaged log that lie before the leader's start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OldStartAction {
    /// There are none, or the partition has deleted them.
    Remove,
    /// The leader has lost them, and a replica that is down may have the damaged batch. No copy begins.
    Wait,
    /// This may be their only copy, so the old segments go to `klamm-lost`.
    SetAside,
}

impl OldStartAction {
    fn of(leader: &PartitionData, own_start: i64, is_any_down: bool) -> OldStartAction {
        match ReplicaLogState::read_from(leader)
            .lost_end
            .filter(|_| leader.log_start_offset > own_start)
        {
            None => OldStartAction::Remove,
            Some(lost_end) if lost_end < leader.log_start_offset && is_any_down => OldStartAction::Wait,
            Some(_) => OldStartAction::SetAside,
        }
    }
}

impl Replicas {
    /// Begins the next step if one is due.
    pub(in crate::replica) fn repair(&mut self, cx: &mut Context) {
        let repairs = &mut self.repairs;
        repairs
            .due_ms
            .take_if(|_| !matches!(self.closing, ShutdownPhase::No));
        if repairs.due_ms.is_none_or(|due_ms| due_ms > cx.now.elapsed_ms) {
            return;
        }
        let waiting = repairs
            .all
            .iter_mut()
            .filter(|(_, repair)| matches!(repair.stage, RepairStage::Repairing(..)));
        let Some((&key, repair)) = waiting.min_by_key(|(_, repair)| repair.pause_ms) else {
            return repairs.schedule();
        };
        let RepairStage::Repairing(log, step) = &repair.stage else {
            return;
        };
        debug_assert!(
            repairs.busy.is_none(),
            "one step of one repair is underway at a time"
        );
        (repairs.busy, repairs.due_ms) = (Some(key), None);
        if state_of(cx, key).is_some_and(|state| repair.is_obsolete(state)) {
            self.reopen(cx, key);
            return self.end_step(cx, key, false);
        }
        let leader = cx
            .leader_of(key.topic_id, key.partition)
            .map(|(leader, _)| leader);
        let leader = leader.filter(|leader| *leader != cx.broker());
        let (to, offset) = match step {
            NextRepairStep::Inspect => {
                let step = match &repair.cause {
                    RepairCause::Refill(copy) => RepairStep::Splice(copy.clone()),
                    RepairCause::Damage | RepairCause::Hole { .. } | RepairCause::Outdated { .. } => {
                        RepairStep::Inspect((**log).clone())
                    }
                };
                return cx.job(Work::Repair(step, repair.directory.clone()).on(repair.io_queue, key));
            }
            NextRepairStep::FetchBatches { from, replicas, .. } => (replicas.last().copied(), *from),
            NextRepairStep::BeginCopy => (leader, repair.own_prefix().map_or(-1, |own| own.end)),
            NextRepairStep::Copy {
                copy, leader_start, ..
            } if copy.end() < *leader_start => {
                let step = RepairStep::CopyOwn(copy.clone(), *leader_start);
                return cx.job(Work::Repair(step, repair.directory.clone()).on(repair.io_queue, key));
            }
            NextRepairStep::Copy { copy, .. } => (leader, copy.end()),
        };
        if !to.is_some_and(|to| fetch_batches(cx, key, offset, to)) {
            self.on_repair_batches(cx, None);
        }
    }

    /// Handles another replica's response, or the failure to reach it.
    pub(crate) fn on_repair_reply(
        &mut self,
        cx: &mut Context,
        response: Result<PeerResponse, ConnectionError>,
    ) {
        self.on_repair_batches(cx, fetched_batches(response));
    }

    fn on_repair_batches(&mut self, cx: &mut Context, fetched: Option<(PartitionData, Vec<Batch>)>) {
        let Some(key) = self.repairs.busy else { return };
        let topic = cx.image.topic(key.topic_id).cloned();
        let config = topic.map(|topic| self.topic_config(cx, &topic));
        let repair = self.repairs.all.get_mut(&key).filter(|repair| !repair.is_dropped);
        let (Some(repair), Some(config), Some(state)) = (repair, config, state_of(cx, key)) else {
            return self.end_step(cx, key, false);
        };
        let own_prefix = repair.own_prefix();
        let RepairStage::Repairing(log, step) = &mut repair.stage else {
            return self.end_step(cx, key, false);
        };
        let is_leaders = |data: &PartitionData| data.current_leader.leader_epoch == state.leader_epoch;
        let repair_job = match (&mut *step, fetched) {
            (NextRepairStep::FetchBatches { has_leader, .. }, Some((data, batches))) => {
                *has_leader |= is_leaders(&data);
                RepairStep::Patch((**log).clone(), batches)
            }
            (NextRepairStep::FetchBatches { .. }, None) => return self.try_next_replica(cx, key),
            // While this replica is in the ISR, the leader may remove tombstones that the copy has not reached yet.
            (NextRepairStep::BeginCopy, Some((data, batches)))
                if is_leaders(&data) && !state.isr.contains(&cx.broker()) =>
            {
                let (bytes, start) = (u64::from(config.segment_bytes), data.log_start_offset);
                let own_start = repair.points.log_start_offset;
                let is_any_down = other_replicas(cx, state).len() + 1 < state.replicas.len();
                // For a log with a hole, `plan_copy` has decided that.
                let old_start = match repair.cause {
                    RepairCause::Damage | RepairCause::Outdated { .. } => {
                        OldStartAction::of(&data, own_start, is_any_down)
                    }
                    RepairCause::Hole { .. } | RepairCause::Refill(_) => OldStartAction::Remove,
                };
                if old_start == OldStartAction::Wait {
                    return self.end_step(cx, key, true);
                }
                tracing::info!(partition = %name(&repair.name.0, key), "the leader's whole log is copied");
                let first_epoch = batches.first().map(|first| first.header().leader_epoch);
                let own_prefix = own_prefix.filter(|own| own.end == start && first_epoch == Some(own.epoch));
                let copy_start = own_prefix.map_or(start, |own| own.start);
                let mut copy = LogCopy::new(&repair.directory, key.topic_id, bytes, copy_start);
                if old_start == OldStartAction::SetAside {
                    let offsets = own_start..start;
                    let note = LossNote::new(&repair.directory, LossKind::Truncated, offsets, cx.now.unix_ms);
                    copy = copy.keeping_old(note, true);
                }
                // Gaps in a compacted log are no loss.
                if let RepairCause::Hole { start, keeps_old, .. } = repair.cause
                    && (keeps_old || !config.cleanup_compact)
                {
                    let note = LossNote::new(
                        &repair.directory,
                        LossKind::Truncated,
                        start..log.end(),
                        cx.now.unix_ms,
                    );
                    let lacks_end = data.high_watermark < repair.points.high_watermark;
                    copy = copy.keeping_old(
                        note,
                        own_prefix.map_or(keeps_old, |own| own.is_unclean || lacks_end),
                    );
                }
                *step = NextRepairStep::Copy {
                    copy,
                    leader_start: start,
                    leader_epoch: state.leader_epoch,
                    until: data.high_watermark,
                };
                return self.end_step(cx, key, false);
            }
            (
                NextRepairStep::Copy {
                    copy,
                    leader_epoch,
                    until,
                    ..
                },
                Some((data, batches)),
            ) if data.current_leader.leader_epoch == *leader_epoch && data.log_start_offset <= copy.end() => {
                let end = batches
                    .last()
                    .map_or(copy.end(), |last| last.header().last_offset() + 1);
                // A leader's missing segments are no deletion, and this copy may be given up.
                if ReplicaLogState::read_from(&data).lost_end.is_none() {
                    repair.points.log_start_offset =
                        repair.points.log_start_offset.max(data.log_start_offset);
                }
                // Compaction may have left no batch at the end.
                let is_last = end >= *until || batches.is_empty();
                RepairStep::Copy(copy.clone(), batches, is_last)
            }
            (NextRepairStep::Copy { leader_epoch, .. }, None)
                if *leader_epoch == state.leader_epoch && repair.failures < FAILURES_MAX =>
            {
                repair.pause_ms = cx.now.elapsed_ms + repair.fail();
                return self.end_step(cx, key, false);
            }
            _ => return self.end_step(cx, key, true),
        };
        cx.job(Work::Repair(repair_job, repair.directory.clone()).on(repair.io_queue, key));
    }

    /// Tries the next replica, after the previous one had no usable batches.
    fn try_next_replica(&mut self, cx: &mut Context, key: LogKey) {
        let mut has_failed = true;
        if let Some(RepairStage::Repairing(_, step)) =
            self.repairs.all.get_mut(&key).map(|repair| &mut repair.stage)
            && let NextRepairStep::FetchBatches {
                replicas, has_leader, ..
            } = step
        {
            replicas.pop();
            has_failed = replicas.is_empty() && !*has_leader;
            if replicas.is_empty() {
                *step = NextRepairStep::BeginCopy;
            }
        }
        self.end_step(cx, key, has_failed);
    }

    /// Handles the result of a step's job.
    pub(crate) fn on_repair_step(&mut self, cx: &mut Context, key: LogKey, result: io::Result<RepairResult>) {
        let Some(repair) = self.repairs.all.get_mut(&key).filter(|repair| !repair.is_dropped) else {
            return self.end_step(cx, key, false);
        };
        if matches!(
            result,
            Ok(RepairResult::Patched(_, true) | RepairResult::Copied(..))
        ) {
            repair.failures = 0;
        }
        let (log, step) = match (result, &mut repair.stage) {
            (Ok(RepairResult::Inspected(log, RepairAction::Batches(from))), _) => {
                let replicas = state_of(cx, key)
                    .map(|state| other_replicas(cx, state))
                    .unwrap_or_default();
                let has_leader = false;
                (
                    log,
                    NextRepairStep::FetchBatches {
                        from,
                        replicas,
                        has_leader,
                    },
                )
            }
            (Ok(RepairResult::Inspected(log, RepairAction::Nothing)), _)
                if log.is_patched() || repair.idle_rounds < IDLE_ROUNDS_MAX =>
            {
                repair.idle_rounds = if log.is_patched() {
                    0
                } else {
                    repair.idle_rounds + 1
                };
                self.reopen(cx, key);
                return self.end_step(cx, key, false);
            }
            (Ok(RepairResult::Inspected(log, _)), _) => (log, NextRepairStep::BeginCopy),
            (Ok(RepairResult::Patched(log, true)), _) => (log, NextRepairStep::Inspect),
            (Ok(RepairResult::Patched(_, false)), _) => return self.try_next_replica(cx, key),
            (
                Ok(RepairResult::Copied(written, false)),
                RepairStage::Repairing(_, NextRepairStep::Copy { copy, .. }),
            ) => {
                *copy = written;
                return self.end_step(cx, key, false);
            }
            (Ok(RepairResult::Copied(copy, _)), _) => {
                (repair.points.recovery_point, repair.points.compacted_to) = (0, 0);
                if matches!(
                    repair.cause,
                    RepairCause::Hole { .. } | RepairCause::Outdated { .. }
                ) {
                    // The old high watermark must not make the leader's records count as committed.
                    repair.points.high_watermark = 0;
                    self.maintenance.synced(cx.now.elapsed_ms, self.partitions.len());
                }
                (repair.end, repair.lacks_files) = (Some(copy.end()), false);
                self.reopen(cx, key);
                return self.end_step(cx, key, false);
            }
            (Ok(RepairResult::Spliced), _) => {
                self.reopen(cx, key);
                return self.end_step(cx, key, false);
            }
            (Ok(RepairResult::OwnUnreadable), _) => {
                // The next round copies only the leader's records, and sets the old segments aside.
                if let RepairCause::Hole { own_prefix, .. } = &mut repair.cause {
                    *own_prefix = None;
                }
                return self.end_step(cx, key, true);
            }
            (Ok(RepairResult::NoSpace), _) => {
                tracing::error!(partition = %name(&repair.name.0, key),
                    "the repair needs room for a second copy of the log: free some space, or move the replica to another broker"
                );
                repair.pause_ms = cx.now.elapsed_ms + NO_SPACE_MS;
                return self.end_step(cx, key, true);
            }
            (Ok(RepairResult::LinkFailed(error)), _) => {
                let io_queue = repair.io_queue;
                let label = name(&repair.name.0, key);
                self.on_link_failed(cx, key, io_queue, &label, &error.to_string());
                return self.end_step(cx, key, false);
            }
            (Err(error), _) => {
                self.dirs.on_error(cx, repair.io_queue, &error);
                return self.end_step(cx, key, true);
            }
        };
        repair.stage = RepairStage::Repairing(Box::new(log), step);
        self.end_step(cx, key, false);
    }

    /// After a step that `has_failed`, the repair pauses and begins a new round.
    fn end_step(&mut self, cx: &mut Context, key: LogKey, has_failed: bool) {
        self.repairs.busy = None;
        if let Some(repair) = self.repairs.all.get_mut(&key) {
            let pause_ms = if has_failed { repair.fail() } else { 0 };
            repair.pause_ms = match state_of(cx, key).is_some_and(|state| repair.is_obsolete(state)) {
                true => 0,
                false => repair.pause_ms.max(cx.now.elapsed_ms + pause_ms),
            };
            if repair.is_dropped {
                self.discarded.remove(&key);
                self.dirs
                    .delete_unopened(cx, key, repair.io_queue, repair.name.clone());
                self.repairs.all.remove(&key);
            } else if has_failed && let RepairStage::Repairing(_, step) = &mut repair.stage {
                *step = NextRepairStep::Inspect;
                let is_alone = state_of(cx, key).is_some_and(|state| state.isr == [cx.broker()]);
                if is_alone && !std::mem::replace(&mut repair.is_stuck, true) {
                    tracing::error!(partition = %name(&repair.name.0, key),
                        "no replica that runs has the damaged records: start the others. If none has them, restore the log's \
                         directory from a copy, or set unclean.leader.election.enable=true on the topic and lose what they lack"
                    );
                }
                self.isrs.resign(key);
            }
        }
        self.repairs.schedule();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_whole_copy_removes_no_records_that_the_leader_has_lost() {
        for (lost_end, own_start, is_any_down, expected) in [
            (None, 0, true, OldStartAction::Remove),
            (Some(0), 40, true, OldStartAction::Remove),
            (Some(0), 0, true, OldStartAction::Wait),
            (Some(0), 0, false, OldStartAction::SetAside),
            (Some(40), 0, true, OldStartAction::SetAside),
        ] {
            let mut leader = PartitionData {
                log_start_offset: 40,
                ..PartitionData::default()
            };
            ReplicaLogState::with_lost_end(lost_end).write_to(&mut leader);
            assert_eq!(OldStartAction::of(&leader, own_start, is_any_down), expected);
        }
    }
}
