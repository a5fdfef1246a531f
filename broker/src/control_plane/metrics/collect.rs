//! The steps in which the control plane fills a [`MetricsSnapshot`], under its lock.

use std::sync::Arc;

use klamm_protocol::ids::TopicId;
use klamm_storage::{LogKey, WriteTime};

use super::{
    DirState, GroupLag, GroupMembership, GroupMetrics, GroupOffset, HeldBackPartition, LagOffset,
    LogDirMetrics, MetricsSnapshot, RemoteOffset, SnapshotCursor, TimestampLookup,
};
use crate::control_plane::ControlPlane;
use crate::coordinator::group::GroupProgress;
use crate::log_dirs::{Disk, SpaceState};
use crate::replica::HostedPartition;

/// Topics or committed offsets that one step looks at.
const STEP: usize = 512;

impl ControlPlane {
    /// Adds the next step to a metrics snapshot. Returns whether more steps are needed.
    pub fn collect_metrics(&self, snapshot: &mut MetricsSnapshot) -> bool {
        snapshot.next = match std::mem::take(&mut snapshot.next) {
            SnapshotCursor::BrokerState => {
                self.collect_broker_state(snapshot);
                SnapshotCursor::Followers(None)
            }
            SnapshotCursor::Followers(after) => {
                let delays_ms = &mut snapshot.follower_delays_ms;
                match self
                    .replicas
                    .add_follower_delays(&self.cx, after, STEP, delays_ms)
                {
                    Some(last) => SnapshotCursor::Followers(Some(last)),
                    None => SnapshotCursor::Topics(None),
                }
            }
            SnapshotCursor::Topics(after) => match self.collect_topics(snapshot, after) {
                Some(last) => SnapshotCursor::Topics(Some(last)),
                None => SnapshotCursor::Groups(None),
            },
            SnapshotCursor::Groups(after) if !snapshot.committed.is_empty() => {
                self.collect_offsets(snapshot);
                SnapshotCursor::Groups(after)
            }
            SnapshotCursor::Groups(after) => {
                let groups = self
                    .coordinators
                    .progress_after(&self.cx, &self.replicas, after.as_ref(), STEP);
                match groups.last().map(|last| (last.partition, last.id.clone())) {
                    Some(last) => {
                        groups
                            .into_iter()
                            .for_each(|group| self.note_group(snapshot, group));
                        SnapshotCursor::Groups(Some(last))
                    }
                    None => SnapshotCursor::Transactions(0),
                }
            }
            SnapshotCursor::Transactions(from) => {
                let Some((partition, open)) = self.coordinators.open_transactions_from(from) else {
                    return false;
                };
                snapshot.transactions.add(open);
                SnapshotCursor::Transactions(partition + 1)
            }
        };
        true
    }

    fn collect_broker_state(&self, snapshot: &mut MetricsSnapshot) {
        snapshot.is_registered = self.is_registered() && !self.cx.is_cut_off;
        snapshot.is_only_controller = !self.cx.config.cluster.is_broker;
        snapshot.is_controller = self.controller.active() == Some(self.cx.broker());
        snapshot.has_controller = self.controller.active().is_some();
        snapshot.image = Some(Arc::clone(&self.cx.image));
        snapshot.brokers = self.cx.image.brokers().count();
        snapshot.active_brokers = self
            .cx
            .image
            .brokers()
            .filter(|broker| broker.is_active())
            .count();
        snapshot.changes = self.replicas.changes();
        snapshot.failed_isr_updates = self.replicas.failed_isr_updates();
        snapshot.damage = self.replicas.damage_counts();
        snapshot.storage_health = self.replicas.storage_health(&self.cx);
        snapshot.unsynced_age_ms = self.replicas.unsynced_age_ms(&self.cx);
        snapshot.topics_with_torn_transactions = self.coordinators.topics_with_torn_transactions(&self.cx);
        snapshot.topics_with_reused_offsets = self.replicas.topics_with_reused_offsets(&self.cx);
        snapshot.stuck_replicas = self.replicas.stuck_replicas(&self.cx);
        snapshot.opening = self.replicas.opening();
        snapshot.broker = Some(self.cx.broker());
        snapshot.moved = self.replicas.counter_map().forgotten();
        for (id, failed) in self.replicas.failed() {
            snapshot.tallied.entry(*id).or_default().out_of_service = *failed;
        }
        snapshot.tail_bytes = self.replicas.tail_bytes();
        self.collect_state_memory(snapshot);
        snapshot.bucket_has_other_owner = self.replicas.bucket_has_other_owner();
        snapshot.tier = self.replicas.tier_metrics(&self.cx);
        snapshot.backup = self.backups.as_ref().map(|backups| backups.metrics(&self.cx));
        snapshot.converted = (
            self.old_clients.converted_on_produce,
            self.old_clients.converted_on_fetch,
        );
        snapshot.old_requests = self.old_clients.requests();
        (snapshot.reports, snapshot.reports_left_out) = self.telemetry.latest(self.cx.now.elapsed_ms);
        snapshot.throttled.clone_from(self.cx.quotas.lock().throttled());
        let dirs = self.replicas.dirs().iter().map(|disk| LogDirMetrics {
            path: disk.path.clone(),
            state: match disk.space_state {
                _ if disk.failed => DirState::Failed,
                SpaceState::Enough { .. } => DirState::Good,
                SpaceState::Low { .. } | SpaceState::Exhausted => DirState::Full,
            },
            partitions: disk.partitions,
            space: disk.space.map(|space| (space.total, space.usable)),
        });
        snapshot.dirs = dirs.collect();
        snapshot.clock_ahead_ms = self.cx.retention_clock.ahead_ms(self.cx.now);
        snapshot.strays = self.replicas.dirs().iter().filter_map(Disk::strays).collect();
    }

    fn collect_state_memory(&self, snapshot: &mut MetricsSnapshot) {
        snapshot.state_usage = self.coordinators.state_usage();
        snapshot.state_usage.push(self.partition_usage());
        let transactions = self.coordinators.transaction_coordinator();
        snapshot.forgotten_recent_transactional_ids = transactions.forgotten_recent_ids();
        snapshot.forgets_recent_transactional_ids = transactions.forgets_recent_ids(self.cx.now);
        snapshot.state_usage.push(self.replicas.producer_usage(&self.cx));
        snapshot.forgotten_recent_producers = self.replicas.forgotten_recent_producers();
        snapshot.forgets_recent_producers = self.replicas.forgets_recent_producers(&self.cx);
    }

    /// Returns the last topic that was looked at; `None` if there was none.
    fn collect_topics(&self, snapshot: &mut MetricsSnapshot, after: Option<TopicId>) -> Option<TopicId> {
        let (mut last, now) = (None, self.cx.now);
        for (id, tally) in self.replicas.counter_map().after(after).take(STEP) {
            last = Some(id);
            snapshot.moved.add(tally.traffic);
            let topic = snapshot.tallied.entry(id).or_default();
            topic.moved = tally.traffic;
            topic.log_bytes = tally.log_bytes;
            topic.out_of_service += tally.offline;
            topic.under_min_isr = tally.under_min_isr;
            let Some(&(elapsed_ms, partition)) = tally.held_back.first() else {
                continue;
            };
            let since_ms = now
                .unix_ms
                .saturating_sub_unsigned(now.elapsed_ms.saturating_sub(elapsed_ms));
            let is_oldest = snapshot
                .held_back
                .as_ref()
                .is_none_or(|held| since_ms < held.since_ms);
            if is_oldest && let Some(known) = self.cx.image.topic(id) {
                snapshot.held_back = Some(HeldBackPartition {
                    topic: known.name.clone(),
                    partition,
                    since_ms,
                });
            }
        }
        last
    }

    fn note_group(&self, snapshot: &mut MetricsSnapshot, group: GroupProgress) {
        let at = snapshot.groups.len();
        let mut lags: Vec<GroupLag> = Vec::new();
        let mut topic_id = None;
        for committed in group.offsets {
            // Offsets are sorted by topic.
            if lags.last().is_none_or(|lag| lag.topic != committed.topic) {
                topic_id = self
                    .cx
                    .image
                    .topic_by_name(&committed.topic)
                    .map(|topic| topic.id);
                lags.push(GroupLag {
                    topic: committed.topic.clone(),
                    records: 0,
                    oldest_ms: None,
                });
            }
            // The offset may belong to a deleted topic of the same name, and then does not count.
            let is_of = |id: &TopicId| committed.topic_id.is_zero() || committed.topic_id == id.0;
            if let Some(topic_id) = topic_id.filter(is_of) {
                let partition = committed.partition;
                snapshot.committed.push(GroupOffset {
                    lag: (at, lags.len() - 1),
                    key: LogKey { topic_id, partition },
                    committed: committed.offset,
                });
            }
        }
        let membership = GroupMembership {
            generation: group.generation,
            left_topics: group.left_topics,
        };
        snapshot.memberships.insert(group.id.clone(), membership);
        snapshot.groups.push(GroupMetrics {
            id: group.id,
            state: group.state,
            kind: group.kind,
            members: group.members,
            lags,
        });
    }

    fn collect_offsets(&self, snapshot: &mut MetricsSnapshot) {
        let from = snapshot.committed.len().saturating_sub(STEP);
        for group_offset in snapshot.committed.split_off(from) {
            let GroupOffset {
                lag: at,
                key,
                committed,
            } = group_offset;
            let own_offset = |snapshot: &MetricsSnapshot, offset: i64, records: u64| {
                snapshot.remote_offset(&group_offset, self.cx.broker(), offset, Some(records))
            };
            let slot = self.replicas.get(&key);
            // A partition that leads saves the lookup in the metadata.
            if !matches!(slot, Some(HostedPartition::Online(partition)) if partition.leads())
                && let Some((leader, _)) = self.cx.leader_of(key.topic_id, key.partition)
                && leader != self.cx.broker()
            {
                let offset = snapshot.remote_offset(&group_offset, leader, committed.unwrap_or(0), None);
                snapshot.add_remote_offset(offset);
                continue;
            }
            let partition = match slot {
                Some(HostedPartition::Online(partition)) if partition.leads() => partition,
                // The log is not open, so its offsets come from the checkpoint of its directory.
                Some(HostedPartition::Idle(place)) => {
                    let Some(points) = place.points else { continue };
                    snapshot.note_log_start(&group_offset, self.cx.broker(), points.log_start_offset);
                    let offset = committed.unwrap_or(points.log_start_offset);
                    let behind = u64::try_from(points.high_watermark.saturating_sub(offset)).unwrap_or(0);
                    snapshot.add_lag(at, behind, committed.is_some());
                    if behind > 0 {
                        snapshot.own_backlogs.push(own_offset(snapshot, offset, behind));
                        snapshot.undated.push(own_offset(snapshot, offset, behind));
                    }
                    continue;
                }
                _ => {
                    let exists = self.cx.leader_of(key.topic_id, key.partition).is_some();
                    snapshot.lag_details_mut(at).unknown_partitions += usize::from(exists);
                    continue;
                }
            };
            snapshot.note_log_start(&group_offset, self.cx.broker(), partition.start_offset());
            let offset = committed.unwrap_or_else(|| partition.start_offset());
            let high_watermark = partition.high_watermark();
            let behind = u64::try_from(high_watermark.saturating_sub(offset)).unwrap_or(0);
            if behind == 0 {
                continue;
            }
            snapshot.add_lag(at, behind, committed.is_some());
            snapshot.own_backlogs.push(RemoteOffset {
                held_at: Some(partition.last_stable_offset()).filter(|stable| *stable < high_watermark),
                ..own_offset(snapshot, offset, behind)
            });
            // The first record on the disk then gives only a lower bound of the age.
            if partition.is_remote_only(offset) {
                snapshot.undated.push(own_offset(snapshot, offset, behind));
            }
            let lag = &mut snapshot.groups[at.0].lags[at.1];
            if let Some(&ms) = snapshot.known.get(&(key, offset)) {
                lag.observe(ms);
                snapshot.times.insert((key, offset), ms);
                continue;
            }
            match partition.log.written_since(offset, high_watermark) {
                Ok(WriteTime::Known(Some(ms))) => lag.observe(ms),
                Ok(WriteTime::Job(job)) => {
                    let of = (key, offset);
                    snapshot.unread.push(TimestampLookup { of, job });
                    let start = own_offset(snapshot, offset, behind);
                    snapshot.waiting.push(LagOffset { key, start });
                }
                // Only a read tells markers from a record without a timestamp.
                Ok(WriteTime::Known(None)) | Err(_) => {
                    snapshot.undated.push(own_offset(snapshot, offset, behind))
                }
            }
        }
    }
}
