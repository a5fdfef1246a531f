//! Keeps this broker's partitions, and their leaders, in step with the metadata, one delta at a time. Only the
//! partitions that a delta names are visited, however large their topic is.
//!
//! A new partition is assigned to a log directory. A removed one disappears at once for all requests; its files are
//! removed later.

use std::sync::Arc;

use klamm_consensus::{Broker, ConfigResource, MetadataDelta, NO_LEADER, PartitionState, Topic, standby};
use klamm_protocol::ErrorCode;
use klamm_protocol::standby::STANDBY;
use klamm_storage::{LogConfig, LogKey};

use crate::config::{BrokerConfig, TopicConfig, invalid_settings, table};
use crate::context::{Context, Notification};
use crate::log_dirs::LogLocation;
use crate::metadata::cluster::is_alone;
use crate::replica::durability::{FLUSH_MESSAGES, holds_definitions};
use crate::replica::repair::allows_unclean;
use crate::replica::{HostedPartition, OfflineReason, Replicas};

impl Replicas {
    /// Called at startup: assigns a log directory to each partition that the metadata gives this broker.
    pub(crate) fn begin(&mut self, cx: &mut Context) {
        let topics: Vec<Arc<Topic>> = cx.image.topics().cloned().collect();
        for topic in topics {
            self.host(cx, None, &topic, 0..partition_count(&topic));
        }
        self.dirs.started();
        self.resume_moves(cx);
        self.has_begun = true;
        self.begin_background_opening();
    }

    /// Applies a metadata delta. The context already has the image after it.
    pub(crate) fn apply_metadata(&mut self, cx: &mut Context, delta: &MetadataDelta) {
        self.apply_tiers(cx, delta);
        for topic in delta.deleted_topics() {
            self.forget(cx, topic);
        }
        for topic in delta.created_topics() {
            self.host(cx, None, topic, 0..partition_count(topic));
        }
        for change in delta.topics.values() {
            if let Some((before, topic)) = change.before.as_ref().zip(change.after.as_ref()) {
                let changed = cx.image.changed_partitions(change);
                self.host(cx, Some(before), topic, changed);
            }
        }
        let full =
            |broker: &Option<Arc<Broker>>| broker.as_ref().map(|broker| broker.full_directory_ids.clone());
        if delta
            .brokers
            .values()
            .any(|change| full(&change.before) != full(&change.after))
        {
            self.isrs.check_soon(cx.now.elapsed_ms);
        }
        for (resource, change) in &delta.configs {
            if *resource == ConfigResource::Broker(None)
                && change
                    .before
                    .as_ref()
                    .is_some_and(|before| before.contains_key(STANDBY))
                && !standby::is_standby(&cx.image)
            {
                // A failover may have lost the spare records of a drill, and its operator asks `klamm lost` next.
                self.dirs.check_now(cx.now.elapsed_ms);
            }
            if let ConfigResource::Topic(name) = resource
                && let Some(topic) = cx.image.topic_by_name(name).cloned()
            {
                self.reconfigure(cx, &topic);
                if allows_unclean(change.after.as_deref()) && !allows_unclean(change.before.as_deref()) {
                    self.replace_lost_logs(cx, &topic);
                }
            }
        }
    }

    /// Restarts partitions with an empty log if their only replica was in a lost directory. This amounts to an unclean
    /// election, but without the controller, as this broker leads already.
    ///
    /// A disk that is just not mounted looks like a lost one. So the records are given up only if an operator enables
    /// unclean elections for the topic while the partition is out of service. A setting from before that has no effect.
    fn replace_lost_logs(&mut self, cx: &mut Context, topic: &Arc<Topic>) {
        // A disk that returns errors may still be repaired. It counts as lost once it is replaced, or removed from
        // log.dirs.
        if self.dirs.iter().any(|disk| disk.failed) {
            return;
        }
        let mut lost = Vec::new();
        for (partition, state) in (0..).zip(&topic.partitions) {
            let key = LogKey {
                topic_id: topic.id,
                partition,
            };
            if state.replicas.len() == 1 && self.partitions.is_missing(&key) {
                tracing::warn!(
                    topic = &*topic.name,
                    partition,
                    "the only replica is lost, and starts again empty"
                );
                self.partitions.remove(&key);
                lost.push(key);
            }
        }
        if !lost.is_empty() {
            self.host(cx, None, topic, lost.iter().map(|key| key.partition));
            lost.into_iter().for_each(|key| self.queue_for_broker(key));
        }
    }

    /// Resolves the settings of all topics again, after broker settings that they may inherit have changed.
    pub(crate) fn reconfigure_all(&mut self, cx: &mut Context) {
        let topics: Vec<Arc<Topic>> = cx.image.topics().cloned().collect();
        for topic in topics {
            self.reconfigure(cx, &topic);
        }
    }

    /// Assigns a log directory to each of these partitions that has a replica on this broker, and updates its role.
    fn host(
        &mut self,
        cx: &mut Context,
        before: Option<&Topic>,
        topic: &Topic,
        indexes: impl IntoIterator<Item = i32>,
    ) {
        self.partitions.counts(topic.id, Some(partition_count(topic)));
        for index in indexes {
            let Some(state) = partition_of(topic, index) else {
                continue;
            };
            let key = LogKey {
                topic_id: topic.id,
                partition: index,
            };
            if !state.replicas.contains(&cx.broker()) {
                // The partition's replica here was moved to another broker.
                self.drop_one(cx, topic, key, ErrorCode::NOT_LEADER_OR_FOLLOWER);
                continue;
            }
            if self.is_leaving(key) {
                self.returned.insert(key);
                continue;
            }
            let leads = state.leader == cx.broker();
            if leads && let Some(before) = before.and_then(|topic| partition_of(topic, index)) {
                self.changes.note(before, state);
            }
            let now_ms = cx.now.elapsed_ms;
            // The controller may elect a member of the ELR, or the last leader if all replicas have crashed. With an
            // empty log in place of a lost one, it would make the others delete their records too.
            let is_in_sync = state.isr.contains(&cx.broker())
                || state.elr().contains(&cx.broker())
                || state.last_leader() == Some(cx.broker());
            if !is_in_sync && self.partitions.is_missing(&key) {
                // Other replicas have all records. This one starts empty in another directory.
                self.partitions.remove(&key);
            }
            if leads {
                self.decline_without_keys(cx, key);
            }
            match self.partitions.get_mut(&key) {
                Some(HostedPartition::Online(partition)) => {
                    let epoch = partition.leader_epoch;
                    if partition.log.loss().is_some() {
                        partition.review_loss(
                            state,
                            (cx.broker(), is_alone(cx), cx.now.unix_ms),
                            cx.io_queue(partition.io_queue),
                        );
                    }
                    let has_changed_role = partition.follow_metadata(state, cx.broker(), now_ms);
                    let is_new_epoch = partition.leader_epoch != epoch;
                    if is_new_epoch && partition.follow_rewind(cx, topic) {
                        self.abandon(cx, key, ErrorCode::NOT_LEADER_OR_FOLLOWER);
                    }
                    if has_changed_role {
                        self.changed_role(cx, key, leads);
                    } else if leads && state.leader_epoch > epoch + 1 {
                        // One delta may span several elections, so another broker may have led in between. A
                        // coordinator that kept its epoch would be fenced by the markers of that leader.
                        self.changed_role(cx, key, false);
                        self.changed_role(cx, key, true);
                    }
                    if is_new_epoch {
                        // Consumers that read here have to learn the leader epoch.
                        self.shard_of_mut(&key).wake_readers(key);
                    }
                    self.take_role(cx, key, state);
                }
                // The log takes its role from the image once it is open.
                Some(HostedPartition::Idle(_) | HostedPartition::Opening(_)) => {
                    let led = before.and_then(|topic| partition_of(topic, index));
                    if led.is_some_and(|before| (before.leader == cx.broker()) != leads) {
                        self.changed_role(cx, key, leads);
                    }
                }
                Some(HostedPartition::Failed(..)) => {
                    self.repairs.on_partition_changed(key, state);
                    self.isrs.resign(key);
                    self.reports.note(key);
                }
                None => {
                    let slot =
                        match self
                            .dirs
                            .locate(cx, topic.id, &(topic.name.to_string(), index), is_in_sync)
                        {
                            Ok(location) => HostedPartition::Idle(location),
                            Err(io_queue) => HostedPartition::Failed(io_queue, OfflineReason::Disk),
                        };
                    let can_serve = matches!(slot, HostedPartition::Idle(_));
                    if !can_serve {
                        self.isrs.resign(key);
                        self.reports.note(key);
                    }
                    let is_missing =
                        matches!(slot, HostedPartition::Idle(LogLocation { is_missing: true, .. }));
                    self.partitions.insert(key, slot);
                    if is_missing {
                        self.queue_for_broker(key);
                    }
                    if can_serve && leads {
                        cx.notify(Notification::Leads(key));
                    }
                }
            }
            // Partitions with several replicas are opened at once: the other brokers need them.
            if state.replicas.len() > 1 {
                self.queue_for_broker(key);
            } else {
                self.create_if_dir_offline(cx, key);
            }
        }
    }

    /// Whether jobs still work on an earlier log of a partition. Their reports name only the partition, so a move that
    /// is cancelled and begun again must not get a second log yet.
    fn is_leaving(&self, key: LogKey) -> bool {
        self.discarded.contains(&key) || self.dirs.is_removing(key) || self.moves.has_dropped(key)
    }

    /// Hosts the partitions that have returned to this broker, once their earlier logs are removed.
    pub(super) fn host_returned(&mut self, cx: &mut Context) {
        for key in std::mem::take(&mut self.returned) {
            if let Some(topic) = cx.image.topic(key.topic_id).cloned() {
                self.host(cx, None, &topic, [key.partition]);
            }
        }
    }

    /// Starts what the role of an open partition requires: fetching from its leader, or tracking its followers.
    pub(super) fn take_role(&mut self, cx: &mut Context, key: LogKey, state: &PartitionState) {
        let leads = state.leader == cx.broker();
        self.shard_of_mut(&key).recent.note(key);
        self.isrs.leads(key, leads && state.replicas.len() > 1);
        self.review_tier(cx, key);
        self.record_lost(cx, key, state);
        self.note_missing_start(key);
        let incomplete = self
            .replica(&key)
            .ok()
            .filter(|partition| partition.log.loss().is_some());
        let is_incomplete = incomplete.is_some();
        let asks_leader = incomplete.is_some_and(|partition| partition.integrity.copies_from.is_some());
        if is_incomplete || (state.leader == NO_LEADER && state.replicas.len() > 1) {
            self.reports.note(key);
        }
        if is_incomplete {
            let leader = if asks_leader { state.leader } else { NO_LEADER };
            (self.shard_of_mut(&key).fetching).follow(key, leader, state.leader_epoch);
            // A leader resigns without waiting for the heartbeat with its report.
            self.isrs.resign(key);
        } else if leads {
            self.shard_of_mut(&key).fetching.stop(key);
            self.review_replicas(cx, key);
        } else {
            let fetching = &mut self.shard_of_mut(&key).fetching;
            fetching.follow(key, state.leader, state.leader_epoch);
            fetching.set_in_sync(key, state.isr.contains(&cx.broker()), cx.now.elapsed_ms);
        }
    }

    pub(super) fn changed_role(&mut self, cx: &mut Context, key: LogKey, leads: bool) {
        if leads {
            cx.notify(Notification::Leads(key));
        } else {
            cx.notify(Notification::Resigned(key));
            self.abandon(cx, key, ErrorCode::NOT_LEADER_OR_FOLLOWER);
        }
    }

    /// Removes the partitions of a deleted topic.
    fn forget(&mut self, cx: &mut Context, topic: &Topic) {
        self.configs.remove(&topic.id);
        self.counter_map.forget(topic.id);
        self.dirs.on_topic_deleted(cx, &topic.name);
        self.partitions.counts(topic.id, None);
        for index in 0..partition_count(topic) {
            let key = LogKey {
                topic_id: topic.id,
                partition: index,
            };
            self.drop_one(cx, topic, key, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
        }
    }

    /// Removes the log of a partition that no longer belongs to this broker, and fails its waiters with `code`.
    fn drop_one(&mut self, cx: &mut Context, topic: &Topic, key: LogKey, code: ErrorCode) {
        self.cancel_move(cx, key);
        let Some(slot) = self.partitions.remove(&key) else {
            return;
        };
        self.shard_of_mut(&key).fetching.stop(key);
        self.isrs.leads(key, false);
        self.reports.forget(key);
        self.shard_of_mut(&key).health_counters.forget(key);
        let (io_queue, name) = (slot.io_queue(), (topic.name.to_string(), key.partition));
        let is_removed = self.drop_repair(cx, key, true);
        // Without a directory there is no log to remove.
        if io_queue != crate::IoQueueId::METADATA {
            self.dirs.remove_partition(io_queue);
            match slot {
                _ if is_removed => {}
                HostedPartition::Online(partition) => self.delete_log(cx, key, io_queue, name, partition.log),
                HostedPartition::Idle(location) if location.points.is_none() => {}
                HostedPartition::Idle(_) | HostedPartition::Failed(..) => {
                    self.dirs.delete_unopened(cx, key, io_queue, name)
                }
                // Its log is removed once the job has opened it.
                HostedPartition::Opening(_) => drop(self.discarded.insert(key)),
            }
        }
        cx.notify(Notification::Resigned(key));
        self.abandon(cx, key, code);
        self.shard_of_mut(&key).recent.gone(key);
        self.on_maybe_closed(cx, key);
    }

    // ---- settings

    /// The settings of a topic, resolved once and shared by its partitions.
    pub(super) fn topic_config(&mut self, cx: &Context, topic: &Topic) -> Arc<TopicConfig> {
        if let Some(config) = self.configs.get(&topic.id) {
            return config.clone();
        }
        let overrides = cx.overrides(&ConfigResource::Topic(topic.name.clone()));
        let mut overrides = crate::metadata::fixed_configs::complete(&topic.name, overrides);
        if holds_definitions(cx, &topic.name) {
            overrides
                .entry(FLUSH_MESSAGES.to_owned())
                .or_insert_with(|| "1".to_owned());
        }
        for invalid_setting in invalid_settings(&overrides, table::topic_setting) {
            tracing::warn!(topic = &*topic.name, "a setting of a topic: {invalid_setting}");
        }
        let config = Arc::new(match overrides.is_empty() {
            true => cx.config.topic_defaults.clone(),
            false => TopicConfig::resolve(&cx.config.values, &overrides),
        });
        self.configs.insert(topic.id, config.clone());
        config
    }

    fn reconfigure(&mut self, cx: &mut Context, topic: &Topic) {
        self.configs.remove(&topic.id);
        let config = self.topic_config(cx, topic);
        let is_min_isr_set = cx.config.is_min_isr_set(&cx.image, &topic.name);
        let broker = cx.broker();
        let states = (0..).zip(&topic.partitions);
        for (index, _) in states.filter(|(_, state)| state.replicas.contains(&broker)) {
            let key = LogKey {
                topic_id: topic.id,
                partition: index,
            };
            self.create_if_dir_offline(cx, key);
            let Ok(partition) = self.partitions.online_mut(&key) else {
                continue;
            };
            let was_mirror = std::mem::replace(&mut partition.config, config.clone()).is_mirror;
            partition.is_min_isr_set = is_min_isr_set;
            partition.log.set_config(log_config(&cx.config, &config));
            partition.follow_role(cx);
            partition.update_metrics();
            // In a standby, the link knows how the transactions end.
            if was_mirror && !config.is_mirror && partition.leads() && partition.settled_end.is_none() {
                let (now_ms, io_queue) = (cx.now.unix_ms, partition.io_queue);
                partition.abort_mirrored(now_ms, cx.io_queue(io_queue));
            }
            self.review_tier(cx, key);
        }
    }
}

pub(super) fn partition_of(topic: &Topic, index: i32) -> Option<&PartitionState> {
    topic.partitions.get(usize::try_from(index).ok()?)
}

fn partition_count(topic: &Topic) -> i32 {
    i32::try_from(topic.partitions.len()).expect("partitions are counted in 32 bits")
}

/// The part of a topic's settings that a log needs.
pub(super) fn log_config(broker: &BrokerConfig, topic: &TopicConfig) -> LogConfig {
    let limit = |number: u64| i64::try_from(number).unwrap_or(i64::MAX);
    LogConfig {
        segment_bytes: u64::from(topic.segment_bytes),
        segment_ms: limit(topic.segment_ms),
        segment_index_bytes: u64::from(topic.segment_index_bytes),
        index_interval_bytes: u64::from(topic.index_interval_bytes),
        // The leader of a tiered partition applies retention to both tiers, and its followers do as it does.
        delete: topic.cleanup_delete && topic.tier.is_none(),
        compact: topic.cleanup_compact,
        retention_ms: topic.retention_ms.map(limit),
        retention_bytes: topic.retention_bytes,
        flush_messages: topic.flush_messages.map(limit),
        flush_ms: topic.flush_ms.map(limit),
        producer_expiration_ms: limit(broker.producer_id_expiration_ms),
        fsync_acknowledged: topic.sync_before_acknowledging(),
        min_dirty_percent: topic.min_dirty_percent,
        min_compaction_lag_ms: limit(topic.min_compaction_lag_ms),
        max_compaction_lag_ms: limit(topic.max_compaction_lag_ms),
        delete_retention_ms: limit(topic.delete_retention_ms),
    }
}
