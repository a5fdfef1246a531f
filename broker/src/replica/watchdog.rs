//! Makes a broker step down if it still sends heartbeats but cannot serve its partitions. The controller would never
//! replace it by itself.
//!
//! - Its disk hangs (`log_dirs/stall`): it reports the replicas there, and the controller removes them from their ISRs.
//! - No follower reaches it: it hands its partitions to the followers, unless they lack acknowledged records.
//!
//! Both happen only where the other replicas can accept records. So the last in-sync replica never resigns.

use klamm_protocol::ids::BrokerId;
use klamm_storage::LogKey;
use klamm_storage::bug::PlantedBug;
use klamm_storage::io_queue::flusher_of;

use crate::IoQueueId;
use crate::context::Context;
use crate::log_dirs::IoQueueWatch;
use crate::metadata::cluster::has_session;
use crate::replica::followers::with_view;
use crate::replica::partition::Partition;
use crate::replica::{HostedPartition, ReplicaShard, Replicas};
use crate::shard_report::ReplicaEvent;

/// The time between two checks.
const CHECK_MS: u64 = 500;
/// Some follower fetches at least twice in this time (`idle_followers`), unless `replica.fetch.wait.max.ms` is raised.
const USUAL_PAUSE_MS: u64 = 1_000;
/// A leader hands over its partitions when the fetches of its followers are overdue for this long, and for a session.
/// The second limit applies if it has done so before.
const OVERDUE_MS: u64 = 7_000;
const OVERDUE_AGAIN_MS: u64 = 2_000;
/// For how long a broker counts as unreachable without new evidence. It has no followers that could disprove it.
const UNREACHABLE_MS: u64 = 600_000;

/// Detects hung disks and missing follower fetches. Time is counted in ticks, so a pause of the process counts against
/// neither.
#[derive(Default)]
pub(super) struct Watchdog {
    unchecked_ms: u64,
    /// Whether replicas may be stepping down.
    has_stalled: bool,
    /// Whether this broker may be missing metadata changes.
    is_behind: bool,
    /// The time since a follower's latest fetch, and the part of it in which one was overdue.
    since_fetch_ms: u64,
    overdue_ms: u64,
    /// Whether partitions are being handed over.
    hands_over: bool,
    unreachable_until_ms: u64,
}

impl Watchdog {
    pub(crate) fn on_follower_fetch(&mut self) {
        (self.since_fetch_ms, self.overdue_ms) = (0, 0);
        (self.hands_over, self.unreachable_until_ms) = (false, 0);
    }

    pub(crate) fn is_unreachable(&self, cx: &Context) -> bool {
        cx.now.elapsed_ms < self.unreachable_until_ms
    }

    /// The ISR that a leader should ask for, with broker epochs; `None` if it is right.
    pub(crate) fn desired_isr(&self, cx: &Context, partition: &Partition) -> Option<Vec<(BrokerId, i64)>> {
        let eligible_successors = self
            .hands_over
            .then(|| eligible_successors(cx, partition))
            .flatten()
            .filter(|successors| partition.is_drained_to(successors));
        eligible_successors.or_else(|| {
            with_view(cx, |view| {
                partition.desired_isr((cx.broker(), cx.broker_epoch), view)
            })
        })
    }
}

/// The followers that could take over from this leader. One follower is not enough: if its fetches stop, either side
/// may be at fault.
fn eligible_successors(cx: &Context, partition: &Partition) -> Option<Vec<(BrokerId, i64)>> {
    let eligible_successors = with_view(cx, |view| partition.followers.eligible_successors(view));
    (eligible_successors.len() >= partition.in_sync_replicas_min().max(2)).then_some(eligible_successors)
}

impl ReplicaShard {
    /// Records that a follower's fetch has reached this broker.
    pub(crate) fn on_follower_fetch(&mut self, cx: &mut Context) {
        if self.report_fetch_ms <= cx.now.elapsed_ms {
            self.report_fetch_ms = cx.now.elapsed_ms + CHECK_MS / 2;
            cx.emit(ReplicaEvent::FollowerHeard);
        }
    }
}

impl Replicas {
    /// Advances the watchdog's clock by one or several ticks, and runs the checks that are due.
    pub(crate) fn watch_health(&mut self, cx: &mut Context, tick_ms: u64) {
        self.watchdog.unchecked_ms += tick_ms;
        if self.watchdog.unchecked_ms >= CHECK_MS {
            let passed_ms = std::mem::take(&mut self.watchdog.unchecked_ms);
            self.watch_disks(cx, passed_ms);
            self.watch_followers(cx, passed_ms);
            let lost = self
                .suspected_leaders
                .iter()
                .copied()
                .filter(|id| self.has_lost(*id));
            self.suspected_leaders = lost.collect();
        }
    }

    fn watch_disks(&mut self, cx: &mut Context, passed_ms: u64) {
        if PlantedBug::UnwatchedDisk.is_on() {
            return;
        }
        for shard in self.partitions.shards_mut() {
            shard
                .io_queues
                .values_mut()
                .for_each(|watch| watch.pass(passed_ms));
        }
        let hangs = |io_queue: &IoQueueId| {
            let awaits_syncs = |thread| {
                self.partitions.iter().any(|(key, slot)| {
                    flusher_of(*key) == thread
                        && matches!(slot, HostedPartition::Online(partition) if partition.io_queue == *io_queue && awaits_sync(partition))
                })
            };
            let watches = self
                .partitions
                .shards()
                .filter_map(|shard| shard.io_queues.get(io_queue));
            IoQueueWatch::hangs(watches.clone(), awaits_syncs)
                || IoQueueWatch::overtaken_logs(watches)
                    .any(|key| self.partitions.online(key).is_ok_and(awaits_sync))
        };
        let hung: Vec<IoQueueId> = self.dirs.iter().map(|disk| disk.io_queue).filter(hangs).collect();
        self.dirs.watch(cx, &hung);
        let is_behind = self.dirs.is_metadata_stalled(cx);
        if !std::mem::replace(&mut self.watchdog.is_behind, is_behind) && is_behind {
            self.partitions
                .iter()
                .for_each(|(key, _)| self.reports.note(*key));
        }
        let stalled: Vec<IoQueueId> = self.dirs.stalled(cx).map(|disk| disk.io_queue).collect();
        if !std::mem::replace(&mut self.watchdog.has_stalled, !stalled.is_empty()) && stalled.is_empty() {
            return;
        }
        let changes = |(key, slot): (&LogKey, &HostedPartition)| {
            let HostedPartition::Online(partition) = slot else {
                return None;
            };
            let state = cx.partition_state(key.topic_id, key.partition)?;
            let is_spare = state.can_spare(cx.broker(), partition.in_sync_replicas_min(), &cx.image);
            ((is_spare && stalled.contains(&partition.io_queue)) != partition.is_stepping_down)
                .then_some(*key)
        };
        let keys: Vec<LogKey> = self.partitions.iter().filter_map(changes).collect();
        for key in keys {
            let Some(HostedPartition::Online(partition)) = self.partitions.get_mut(&key) else {
                continue;
            };
            partition.is_stepping_down ^= true;
            let (leads, steps_down) = (partition.leads(), partition.is_stepping_down);
            self.reports.note(key);
            // The metadata that names the next leader may never arrive here, so clients get an error at once.
            if leads {
                self.changed_role(cx, key, false);
            }
            if leads && !steps_down {
                self.changed_role(cx, key, true);
            }
        }
    }

    fn watch_followers(&mut self, cx: &mut Context, passed_ms: u64) {
        self.watchdog.since_fetch_ms += passed_ms;
        let has_successors = |key: &LogKey| {
            self.leader(key)
                .is_ok_and(|partition| eligible_successors(cx, partition).is_some())
        };
        // Without a session with the controller, this broker would not know that its followers are down.
        let is_overdue = self.watchdog.since_fetch_ms > USUAL_PAUSE_MS
            && has_session(cx)
            && self.isrs.led().any(has_successors);
        let watchdog = &mut self.watchdog;
        watchdog.overdue_ms = if is_overdue {
            watchdog.overdue_ms + passed_ms
        } else {
            0
        };
        // Followers that hang are fenced within a session, which is no reason for an alert.
        let most_ms = match watchdog.is_unreachable(cx) {
            true => OVERDUE_AGAIN_MS,
            false => OVERDUE_MS.max(cx.config.cluster.session_ms),
        };
        // The handover has to happen before the followers leave the ISR for their lag.
        let most_ms = most_ms.min(cx.config.cluster.replica_lag_ms / 2);
        let wait_ms = u64::from(cx.config.cluster.fetch.wait_ms.unsigned_abs());
        let hands_over = watchdog.overdue_ms >= most_ms.max(2 * wait_ms).max(CHECK_MS);
        if !std::mem::replace(&mut watchdog.hands_over, hands_over) && hands_over {
            tracing::error!(
                "no follower has fetched from this broker for {} ms, although they run: it hands its partitions over to them. \
                 Check the firewall before its inter-broker listener, and advertised.listeners",
                watchdog.overdue_ms + USUAL_PAUSE_MS
            );
            watchdog.unreachable_until_ms = cx.now.elapsed_ms + UNREACHABLE_MS;
            self.isrs.check_soon(cx.now.elapsed_ms);
            self.log_kept_partitions(cx);
        }
    }

    /// Logs how many partitions this unreachable leader does not hand over, because the successors lack records that it
    /// has acknowledged.
    fn log_kept_partitions(&self, cx: &Context) {
        let is_kept = |partition: &&Partition| {
            eligible_successors(cx, partition).is_some_and(|successors| !partition.is_drained_to(&successors))
        };
        let led = self.isrs.led().filter_map(|key| self.leader(key).ok());
        if let count @ 1.. = led.filter(is_kept).count() {
            tracing::error!(
                "{count} partitions are not handed over, as only this broker has records that it has acknowledged with acks=1. \
                 Their consumers and acks=all may stand still until the followers reach it"
            );
        }
    }
}

/// Whether records wait for a sync before they are acknowledged, committed or read.
fn awaits_sync(partition: &Partition) -> bool {
    partition.log.acknowledged_end() < partition.log.written_end() || partition.is_sync_awaited()
}
