//! What this broker reports to the controller about its replicas. Each heartbeat has the state of those that an
//! election or an ISR depends on. The next registration has the topics that lose no records in a crash.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

use klamm_consensus::image::Configs;
use klamm_consensus::{
    ConfigResource, LogSummary, MetadataDelta, NO_LEADER, REPORTED_EPOCHS_MAX, REPORTS_MAX, ReplicaReport,
    ReplicaState, Topic,
};
use klamm_storage::LogKey;
use klamm_storage::log_dir::run::{BrokerRun, SYNCED_TOPICS_MAX};

use crate::context::Context;
use crate::metadata::cluster::is_alone;
use crate::replica::durability::{FLUSH_MESSAGES, holds_definitions, syncs_each_record};
use crate::replica::partition::Partition;
use crate::replica::{HostedPartition, OfflineReason, Replicas};

/// With this partition epoch, a report can take a replica out of the ISR, but not out of the eligible replicas.
const UNKNOWN_EPOCH: i32 = -1;

/// The partitions that may have something to report.
#[derive(Default)]
pub(super) struct PendingReports {
    keys: BTreeSet<LogKey>,
    /// The last partition in the latest heartbeat, if not all reports fit into it.
    cursor: Option<LogKey>,
    /// Whether some partitions have not been reported yet.
    is_due: bool,
}

impl PendingReports {
    /// Marks a partition to be checked for each heartbeat, until it has nothing to report.
    pub(crate) fn note(&mut self, key: LogKey) {
        self.keys.insert(key);
        self.is_due = true;
    }

    pub(crate) fn forget(&mut self, key: LogKey) {
        self.keys.remove(&key);
    }
}

impl Replicas {
    /// Whether a heartbeat should be sent early: partitions may be waiting for a leader.
    pub(crate) fn has_news(&self) -> bool {
        self.reports.is_due
    }

    /// The reports for a heartbeat.
    pub(crate) fn take_reports(&mut self, cx: &Context) -> Vec<ReplicaReport> {
        let after = self.reports.cursor.map_or(Unbounded, Excluded);
        let keys = self.reports.keys.range((after, Unbounded)).take(REPORTS_MAX);
        let keys: Vec<LogKey> = keys.copied().collect();
        self.reports.cursor = keys.last().copied().filter(|_| keys.len() == REPORTS_MAX);
        self.reports.is_due &= self.reports.cursor.is_some();
        let mut reports = Vec::new();
        for key in keys {
            match self.report(cx, key) {
                Some(report) => reports.push(report),
                None => self.reports.forget(key),
            }
        }
        reports
    }

    fn report(&self, cx: &Context, key: LogKey) -> Option<ReplicaReport> {
        let known = cx.partition_state(key.topic_id, key.partition);
        let known = known.filter(|known| known.replicas.len() > 1)?;
        let is_relied_on = known.isr.contains(&cx.broker()) || known.elr().contains(&cx.broker());
        let has_leader = known.leader != NO_LEADER;
        let state = match self.partitions.get(&key)? {
            HostedPartition::Idle(_) | HostedPartition::Opening(_) => return None,
            HostedPartition::Failed(..) if !has_leader => ReplicaState::Unavailable,
            // A leader resigns by itself, and so does a log in repair.
            HostedPartition::Failed(_, OfflineReason::Disk)
                if is_relied_on && known.leader != cx.broker() =>
            {
                ReplicaState::Unavailable
            }
            // Without a log it never fetches, and would hold back the high watermark until it counts as lagging.
            HostedPartition::Failed(_, OfflineReason::NoSpace)
                if known.isr.contains(&cx.broker()) && known.leader != cx.broker() =>
            {
                ReplicaState::Unavailable
            }
            HostedPartition::Failed(..) => return None,
            HostedPartition::Online(partition) => match partition.log.loss() {
                Some(_) if partition.integrity.is_relied_on(known, cx.broker()) => ReplicaState::Incomplete,
                _ if !has_leader => ReplicaState::Log(summary(partition)),
                _ if partition.is_stepping_down => ReplicaState::Unavailable,
                _ if partition.integrity.wants_other_leader() => ReplicaState::AheadOfLeader,
                // The controller may have changed the replicas since, so it has to decide whether the partition can do
                // without this one.
                _ if self.dirs.is_metadata_stalled(cx) => {
                    return Some(ReplicaReport {
                        key,
                        partition_epoch: UNKNOWN_EPOCH,
                        state: ReplicaState::Unavailable,
                    });
                }
                // The controller must not elect it as the preferred leader.
                _ if partition.awaits_missing_start() && known.replicas[0] == cx.broker() => {
                    ReplicaState::Log(summary(partition))
                }
                _ => return None,
            },
        };
        Some(ReplicaReport {
            key,
            partition_epoch: known.partition_epoch,
            state,
        })
    }

    /// Writes this run of the broker into the log directories, once the broker is registered and after each `delta`. A
    /// single node lists no synced topics: that takes a sync of the whole directory, and it has no election to win.
    pub(crate) fn record_run(&mut self, cx: &mut Context, delta: Option<&MetadataDelta>) {
        let syncs = cx.config.topic_defaults.sync_before_acknowledging();
        let is_outdated = |run: &BrokerRun| {
            let lists_new_topics = syncs && run.synced.is_some();
            run.broker_epoch != cx.broker_epoch
                || delta.is_some_and(|delta| changes_syncs(cx, delta, lists_new_topics))
                // A second broker has registered.
                || (delta.is_some_and(|delta| !delta.brokers.is_empty()) && cx.config.cluster.is_alone())
        };
        if !self.dirs.run().is_none_or(is_outdated) {
            return;
        }
        if is_alone(cx) {
            let run = BrokerRun {
                broker_epoch: cx.broker_epoch,
                synced: Some(Vec::new()),
            };
            return self.dirs.set_run(cx, run);
        }
        let is_synced = |topic: &&std::sync::Arc<Topic>| syncs_each_record(cx, topic);
        let is_all = syncs && cx.image.topics().all(|topic| is_synced(&topic));
        let topics = cx.image.topics().filter(is_synced).take(SYNCED_TOPICS_MAX);
        let run = BrokerRun {
            broker_epoch: cx.broker_epoch,
            synced: (!is_all).then(|| topics.map(|topic| topic.id).collect()),
        };
        self.dirs.set_run(cx, run);
    }
}

/// Whether a delta may change which topics are synced.
fn changes_syncs(cx: &Context, delta: &MetadataDelta, lists_new_topics: bool) -> bool {
    let has_it =
        |configs: Option<&Configs>| configs.is_some_and(|configs| configs.contains_key(FLUSH_MESSAGES));
    let concerns = delta.configs.iter().any(|(resource, change)| {
        matches!(resource, ConfigResource::Broker(_))
            || has_it(change.before.as_deref())
            || has_it(change.after.as_deref())
    });
    concerns
        || delta
            .created_topics()
            .any(|topic| lists_new_topics || holds_definitions(cx, &topic.name))
}

fn summary(partition: &Partition) -> LogSummary {
    let log = &partition.log;
    // Missing segments are no deletion.
    let (start, end) = (log.deleted_end(), log.acknowledged_end());
    // A batch's checksum does not cover its epoch. One that no leader has had must not win an election.
    let is_real = |(epoch, from): &&(i32, i64)| *epoch <= partition.leader_epoch && *from < end;
    let epochs = Vec::from_iter(log.leader_epochs().entries().iter().filter(is_real).copied());
    // They count as a hole: a replica that has them, but another hole, would give them up when it copies this log.
    let missing_start = log.missing_start().filter(|missing| missing.is_recoverable());
    let holes = (log.loss().map(|loss| loss.holes.clone()))
        .filter(|holes| !holes.is_empty())
        .or(missing_start.map(|missing| missing.lost_end..missing.end))
        .unwrap_or_default();
    let lacks_only_start = !holes.is_empty() && holes.end <= log.log_start_offset();
    LogSummary {
        start: log.loss().map_or(start, |_| log.log_start_offset()).min(end),
        end,
        epochs: epochs[epochs.len().saturating_sub(REPORTED_EPOCHS_MAX)..].to_vec(),
        holes: match lacks_only_start && partition.can_join_parts() {
            true => LogSummary::missing_start(holes.end),
            false => holes,
        },
        is_proven: partition.integrity.is_proven,
    }
}
