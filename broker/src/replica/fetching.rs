//! Copies the partitions that a shard follows: one fetch session with each leader, in Kafka's own protocol.
//!
//! The fetch offset tells the leader what this follower has written, as durably as the topic asks. If the log has
//! diverged from a new leader's, the leader's response says where, and the rest is truncated (KIP-101, KIP-595).
//!
//! On a fast link, a fetcher sends its next Fetch once the previous records are written. On any other `link`, or if the
//! leader asks for it, it keeps several in flight (`pipeline`). `request` makes the Fetches, and this file takes their
//! responses. While nothing happens, Fetches wait longer (`idle`).

mod backlog;
mod catch_up;
mod fetcher;
mod idle;
mod link;
mod outdated;
mod pipeline;
mod request;
mod turns;

use std::collections::BTreeMap;

use fetcher::{BACKOFF_MS, FetchPurpose, ReplicaFetcher, WRITING_MS};
use klamm_client::connection::ConnectionError;
use klamm_consensus::{NO_LEADER, PartitionState};
use klamm_protocol::ErrorCode;
use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_protocol::messages::fetch::{FetchResponse, PartitionData};
use klamm_protocol::record::Batch;
use klamm_storage::LogKey;
use pipeline::Pipeline;
use request::FetchSender;

use crate::base::limits::{IO_QUEUE_BYTES, REPLICATION_WINDOW_BYTES};
use crate::base::small_list::SmallList;
use crate::connection::pipeline::{PIPELINE_WANTED, read_offset, record_bytes};
use crate::context::Context;
use crate::log_dirs::SpaceState;
use crate::metadata::internal_topics::is_internal;
use crate::peers::PeerResponse;
use crate::peers::replicated::batches;
use crate::replica::followers::with_view;
use crate::replica::log_state::ReplicaLogState;
use crate::replica::partition::{FollowerAppend, Partition};
use crate::replica::throttle::FollowerThrottle;
use crate::replica::{HostedPartition, ReplicaShard};
use crate::shard_report::ReplicaEvent;

/// The pause for a partition whose records could not be written: the disk may be full.
const FAILED_BACKOFF_MS: u64 = 1_000;

/// The fetchers of a shard, one for each leader, and the partitions that they follow.
#[derive(Default)]
pub(super) struct ReplicaFetchers {
    leaders: BTreeMap<BrokerId, ReplicaFetcher>,
    /// The leader of each partition, and its epoch.
    followed: BTreeMap<LogKey, (BrokerId, i32)>,
}

impl ReplicaFetchers {
    /// Starts to follow a partition with this leader and epoch. `NO_LEADER` stops fetching it.
    pub(crate) fn follow(&mut self, key: LogKey, leader: BrokerId, epoch: i32) {
        if self.followed.get(&key) == Some(&(leader, epoch)) {
            return;
        }
        if let Some((before, _)) = self.followed.remove(&key)
            && let Some(fetcher) = self.leaders.get_mut(&before)
        {
            fetcher.forget(key);
        }
        if leader != NO_LEADER {
            self.followed.insert(key, (leader, epoch));
            let fetcher = self.leaders.entry(leader).or_default();
            fetcher.is_lost &= !fetcher.fetch_offsets.is_empty();
            fetcher.fetch_offsets.insert(key, None);
            fetcher.stale.insert(key);
        }
    }

    /// Stops fetching a partition that this broker now leads, or no longer has.
    #[cold]
    pub(crate) fn stop(&mut self, key: LogKey) {
        self.follow(key, NO_LEADER, -1);
    }

    /// Called when all fetched records of a partition are written.
    pub(crate) fn written(&mut self, key: LogKey) {
        if let Some((leader, _)) = self.followed.get(&key)
            && let Some(fetcher) = self.leaders.get_mut(leader)
            && fetcher.writing.remove(&key)
        {
            fetcher.stale.insert(key);
        }
    }

    /// Called when the start or the end of a partition's log has moved. The next request reports it to the leader.
    pub(crate) fn log_moved(&mut self, key: LogKey) {
        if let Some((leader, _)) = self.followed.get(&key)
            && let Some(fetcher) = self.leaders.get_mut(leader)
        {
            fetcher.stale.insert(key);
        }
    }

    /// Called when fetched records of a partition could not be written.
    pub(crate) fn failed(&mut self, key: LogKey, now_ms: u64) {
        if let Some((leader, _)) = self.followed.get(&key)
            && let Some(fetcher) = self.leaders.get_mut(leader)
        {
            fetcher.writing.remove(&key);
            fetcher.delay(key, now_ms + FAILED_BACKOFF_MS);
        }
    }

    /// Whether the connection to a leader broke, and the leader has not responded since.
    pub(crate) fn has_lost(&self, leader: BrokerId) -> bool {
        let is_lost = |fetcher: &ReplicaFetcher| fetcher.is_lost && !fetcher.fetch_offsets.is_empty();
        self.leaders.get(&leader).is_some_and(is_lost)
    }

    /// Notes whether this replica of a partition is in the ISR.
    pub(crate) fn set_in_sync(&mut self, key: LogKey, is_in_sync: bool, now_ms: u64) {
        if let Some((leader, _)) = self.followed.get(&key)
            && let Some(fetcher) = self.leaders.get_mut(leader)
        {
            fetcher.catch_up.set_in_sync(key, is_in_sync, now_ms);
        }
    }

    /// For each leader: the number of replicas that are out of sync, and do not get closer to it.
    pub(crate) fn stuck(&self, cx: &Context) -> impl Iterator<Item = (BrokerId, usize)> {
        let (now_ms, period_ms) = (cx.now.elapsed_ms, cx.config.cluster.replica_lag_ms);
        let leaders = self.leaders.iter();
        leaders.map(move |(leader, fetcher)| (*leader, fetcher.catch_up.stuck(now_ms, period_ms)))
    }

    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        self.leaders
            .values()
            .filter_map(ReplicaFetcher::next_deadline_ms)
            .min()
    }

    fn pipeline(&mut self, leader: BrokerId) -> Option<&mut Pipeline> {
        self.leaders.get_mut(&leader)?.pipeline.as_deref_mut()
    }
}

impl ReplicaShard {
    /// Most bytes of records that one fetcher has on their way, apart from one batch.
    fn window_bytes_max(&self, cx: &Context) -> usize {
        let response_bytes = usize::try_from(cx.config.cluster.fetch.response_bytes).unwrap_or(0);
        // Fetchers without partitions count too: they get some whenever leaders change.
        let leader_bytes = self.record_buffer_bytes / self.fetching.leaders.len().max(1);
        response_bytes.min(leader_bytes.min(REPLICATION_WINDOW_BYTES.max(response_bytes)) / self.shard_count)
    }

    /// Sends the fetches that are due.
    pub(crate) fn fetch(&mut self, cx: &mut Context) {
        // Most events of a shard find every fetcher waiting.
        if self.fetching.leaders.values().all(ReplicaFetcher::is_waiting) {
            return;
        }
        let (shards, window_bytes_max) = (self.shard_count, self.window_bytes_max(cx));
        // Half of a writer's queue stays free for producers.
        let backlog_bytes = self.record_buffer_bytes.min(IO_QUEUE_BYTES) / 2;
        let backlogged: SmallList<_> = (self.io_queues.iter())
            .filter(|(_, watch)| watch.unwritten_bytes().saturating_mul(shards) >= backlog_bytes)
            .map(|(io_queue, _)| *io_queue)
            .collect();
        for (leader, fetcher) in &mut self.fetching.leaders {
            let sender = FetchSender {
                cx,
                leader: *leader,
                fetcher,
                partitions: &self.partitions,
                throttles: &self.throttles,
                shards,
                window_bytes_max,
                backlogged: &backlogged,
            };
            sender.send_due();
        }
    }

    /// Handles a leader's fetch response, or the failure to reach it. Replies arrive in the order of their requests.
    pub(crate) fn on_fetched(
        &mut self,
        cx: &mut Context,
        from: BrokerId,
        reply: Result<PeerResponse, ConnectionError>,
    ) {
        let (now_ms, window_bytes_max) = (cx.now.elapsed_ms, self.window_bytes_max(cx));
        let Some(fetcher) = self.fetching.leaders.get_mut(&from) else {
            return;
        };
        let sent = fetcher.in_flight.pop_front().expect("every reply has a request");
        fetcher.is_waiting_long = false;
        let response = match reply {
            Ok(PeerResponse::Fetch(response)) => response,
            Ok(_) => unreachable!("a fetcher sends only Fetches"),
            Err(error) => {
                if sent.purpose == FetchPurpose::Probe {
                    fetcher.link.on_probe_lost();
                }
                cx.emit(ReplicaEvent::LeaderLost(from));
                tracing::debug!(leader = %from, %error, "no records from a leader");
                return fetcher.on_lost(now_ms + BACKOFF_MS);
            }
        };
        fetcher.is_lost = false;
        let began_ms = std::mem::replace(&mut fetcher.received_ms, now_ms).max(sent.sent_ms);
        match (sent.purpose, response.error_code) {
            (FetchPurpose::Probe, _) => return fetcher.link.on_probe(now_ms - sent.sent_ms, now_ms),
            (FetchPurpose::Ignored, _) => return,
            (FetchPurpose::Full, ErrorCode::NONE) => {
                (fetcher.session, fetcher.epoch) = (response.session_id, 1);
            }
            (FetchPurpose::Incremental, ErrorCode::NONE) => {}
            (_, ErrorCode::FETCH_SESSION_ID_NOT_FOUND | ErrorCode::INVALID_FETCH_SESSION_EPOCH) => {
                return fetcher.reset_session(now_ms);
            }
            _ => return fetcher.reset_session(now_ms + BACKOFF_MS),
        }
        let (bytes, travel_ms) = (
            record_bytes(&response),
            (now_ms - began_ms).saturating_sub(sent.wait_ms),
        );
        fetcher.link.on_fetch(now_ms - sent.sent_ms, now_ms);
        fetcher.link.on_records(bytes, travel_ms, window_bytes_max);
        let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let wants_pipeline = partitions.any(|data| data.preferred_read_replica == PIPELINE_WANTED);
        fetcher.link.on_wish(wants_pipeline, now_ms);
        fetcher.note_activity(!response.responses.is_empty(), now_ms - began_ms);
        let has_session = response.session_id != 0;
        fetcher.lacks_session = !has_session && sent.purpose == FetchPurpose::Full;
        self.handle_response(cx, from, response, bytes);
        if let Some(fetcher) = self.fetching.leaders.get_mut(&from)
            && !has_session
        {
            // The leader keeps no session, so every request has to name all partitions.
            fetcher.session = 0;
            fetcher.reset_session(now_ms);
        }
    }

    fn handle_response(&mut self, cx: &mut Context, from: BrokerId, response: FetchResponse, bytes: usize) {
        let pipeline = self.fetching.pipeline(from);
        let is_pipelined = pipeline.map(Pipeline::on_response).is_some();
        let mut ends = Vec::new();
        for topic in response.responses {
            let topic_id = TopicId(topic.topic_id);
            for data in topic.partitions {
                let key = LogKey {
                    topic_id,
                    partition: data.partition_index,
                };
                match is_pipelined {
                    true => ends.extend(self.take_pipelined(cx, from, key, data).map(|end| (key, end))),
                    false => _ = self.take(cx, from, key, data),
                }
            }
        }
        if let Some(pipeline) = self.fetching.pipeline(from).filter(|_| bytes > 0) {
            pipeline.await_writes(ends, bytes, cx.now.elapsed_ms);
        }
    }

    /// Handles a response of a pipeline for one partition, and returns the end of the records that it has appended. The
    /// leader goes on after them. So unless the log has taken them all, the partition has to restart.
    #[inline(never)]
    fn take_pipelined(
        &mut self,
        cx: &mut Context,
        from: BrokerId,
        key: LogKey,
        data: PartitionData,
    ) -> Option<i64> {
        let expected = self.fetching.leaders.get(&from)?.continues_at(key)?;
        let has_records = data.records.as_ref().is_some_and(|records| !records.is_empty());
        let continues = data.error_code != ErrorCode::NONE || read_offset(&data) == expected;
        let end = continues.then(|| self.take(cx, from, key, data)).flatten();
        let fetcher = self.fetching.leaders.get_mut(&from)?;
        // The partition may be paused or stopped now.
        fetcher.continues_at(key)?;
        let Some(end) = end.filter(|end| has_records == (*end > expected)) else {
            fetcher.leave_session(key);
            fetcher.stale.insert(key);
            return None;
        };
        fetcher.fetch_offsets.insert(key, Some(end));
        if !has_records {
            fetcher.pipeline.as_mut()?.named.insert(key);
        }
        has_records.then_some(end)
    }

    /// Handles a leader's response for one partition. Returns the log end offset if the log has taken the whole response.
    fn take(
        &mut self,
        cx: &mut Context,
        from: BrokerId,
        key: LogKey,
        mut data: PartitionData,
    ) -> Option<i64> {
        let now = cx.now;
        let fetcher = self.fetching.leaders.get_mut(&from)?;
        // Ignored if the partition has another leader now, or was fetched from an offset that is outdated.
        let requested = fetcher.fetch_offsets.get(&key).copied().flatten();
        let Some(HostedPartition::Online(partition)) = self.partitions.get_mut(&key) else {
            return None;
        };
        if partition.leads() || requested.is_none_or(|requested| requested != partition.fetch_offset()) {
            return None;
        }
        if partition.integrity.copies_from.is_some() {
            let state = cx.partition_state(key.topic_id, key.partition);
            let unclean_epoch = state.and_then(PartitionState::unclean_epoch);
            partition.plan_copy(&data, unclean_epoch, cx.io_queue(partition.io_queue));
            if partition.integrity.copy_keeps_old.is_some() {
                cx.emit(ReplicaEvent::CopyDue(key));
            }
            fetcher.delay(key, now.elapsed_ms + BACKOFF_MS);
            return None;
        }
        let (start, end) = (partition.log.log_start_offset(), partition.log.log_end_offset());
        let is_behind = partition.pointer().is_some_and(|pointer| end < pointer.end);
        if data.error_code == ErrorCode::OFFSET_MOVED_TO_TIERED_STORAGE || (is_behind && start == end) {
            // An empty replica keeps fetching meanwhile, in case the object store is down.
            cx.emit(ReplicaEvent::BehindTier(key));
        }
        let io_queue = partition.io_queue;
        let has_diverged = data.diverging_epoch.epoch >= 0;
        if data.error_code == ErrorCode::NONE && (has_diverged || partition.integrity.refusal.is_some()) {
            let state = cx
                .partition_state(key.topic_id, key.partition)
                .filter(|_| has_diverged);
            let refusal = state.and_then(|state| partition.truncation_refusal(state, &data));
            self.health_counters.on_truncation(key, partition, refusal);
            if refusal.is_some() {
                cx.emit(ReplicaEvent::ForController(key));
                fetcher.delay(key, now.elapsed_ms + FAILED_BACKOFF_MS);
                return None;
            }
        }
        let committed = partition.high_watermark();
        let ReplicaLogState {
            replicated_end,
            lacks_expirable,
            lost_end,
        } = ReplicaLogState::read_from(&data);
        let has_records = data.records.as_ref().is_some_and(|records| !records.is_empty());
        let (mut lacks_space, leader_end) = (false, data.high_watermark);
        let followed = match data.error_code {
            // A closed log is not truncated, so the next Fetch would get the same response at once.
            ErrorCode::NONE if has_diverged && partition.log.is_closed() => FollowerAppend::Failed,
            ErrorCode::NONE if has_diverged => {
                let (epoch, end) = (data.diverging_epoch.epoch, data.diverging_epoch.end_offset);
                // A leader that has copied a compacted log may not know an epoch whose records are all replaced.
                let is_replaced = partition.config.cleanup_compact
                    && end >= committed.max(partition.leader_acks.acknowledged_end());
                let is_deleted = end < data.log_start_offset && lost_end.is_none();
                let is_of_drill = partition.has_drill_after(cx, epoch);
                let keep_ms = (!is_deleted && !is_replaced && !is_of_drill).then_some(now.unix_ms);
                partition.truncate_to_leader((epoch, end), keep_ms, cx.io_queue(io_queue));
                FollowerAppend::Truncated
            }
            ErrorCode::NONE => {
                let records = data.records.take().unwrap_or_default();
                partition.leader_replicated_end = replicated_end.unwrap_or(-1);
                // A compacted log lacks its start only if all replicas have lost it. Up to where, only a probe decides.
                let is_compacted = replicated_end.is_some() || lacks_expirable;
                if lost_end.is_some_and(|lost_end| {
                    is_compacted || start <= lost_end || start == end || !is_in_sync(cx, key)
                }) {
                    partition.inherit_missing_start(data.log_start_offset, cx.io_queue(io_queue));
                }
                if !is_compacted || lost_end.is_none() {
                    partition.follow_lost_end(lost_end, cx.io_queue(io_queue));
                }
                partition.backlog_end.get_or_insert(data.high_watermark);
                if let Some(throttle) = FollowerThrottle::counting(cx, partition, key) {
                    let has_waited = fetcher.turns.has_turn(key);
                    self.throttles.lock().add(cx, throttle, records.len(), has_waited);
                }
                if start == end {
                    partition.copied_in_epoch = Some(partition.leader_epoch);
                }
                let skips = |batches: &[Batch]| lacks_expirable && outdated::has_gap(end, batches);
                let last_epoch = partition.log.last_epoch();
                let is_unproven = partition.unproven_from.is_some_and(|from| from < end);
                let is_doubtful = |batches: &[Batch]| {
                    skips(batches)
                        || (lacks_expirable && is_unproven && outdated::begins_epoch(last_epoch, batches))
                };
                let mut fetched = batches(records);
                if let Some((fetched, space_state)) = fetched.as_mut().zip(self.full.get(&io_queue)) {
                    let count = count_for_reserve(*space_state, partition, fetched);
                    lacks_space = count < fetched.len();
                    fetched.truncate(count);
                }
                match fetched {
                    Some(batches) if is_doubtful(&batches) && outdated::is_at_risk(cx, key, partition) => {
                        partition.integrity.is_outdated = true;
                        cx.emit(ReplicaEvent::CopyDue(key));
                        FollowerAppend::Failed
                    }
                    // Recovery has missed a corrupt epoch in this log, and a real leader epoch with that number has
                    // begun since.
                    Some(batches)
                        if let Some(next) = batches.first().map(|first| first.header().leader_epoch)
                            && (0..partition.log.last_epoch().unwrap_or(0)).contains(&next) =>
                    {
                        partition.on_wrong_epoch(next);
                        FollowerAppend::Failed
                    }
                    Some(batches) => {
                        let ends = (data.high_watermark, data.log_start_offset);
                        let has_skipped =
                            skips(&batches) || outdated::hides_epoch_start(end, last_epoch, &batches);
                        partition.unproven_from.take_if(|_| !batches.is_empty());
                        let must_sync = batches.iter().any(|batch| partition.must_sync(cx, batch));
                        let (has_readers, jobs) = (cx.config.cluster.reads_near, cx.io_queue(io_queue));
                        let followed =
                            partition.append_followed(batches, ends, has_readers, now.unix_ms, jobs);
                        if must_sync || partition.takes_over_alone(cx, data.high_watermark) {
                            partition.log.acknowledge_after_sync();
                        }
                        if has_skipped {
                            partition.expirable_end = partition.log.log_end_offset();
                        }
                        followed
                    }
                    None => FollowerAppend::Failed,
                }
            }
            // A leader without its first segments may be about to hand over to a replica that has them.
            ErrorCode::OFFSET_OUT_OF_RANGE
                if data.log_start_offset > end
                    && lost_end.is_some()
                    && start < end
                    && partition.integrity.waits_for_leader() =>
            {
                FollowerAppend::Failed
            }
            // This log ends before the leader's starts. Or it has lost all its records, and ends after the leader's.
            ErrorCode::OFFSET_OUT_OF_RANGE
                if data.log_start_offset > end
                    || (start == end && data.log_start_offset >= 0 && partition.awaits_missing_start()) =>
            {
                if let Some(lost_end) = lost_end {
                    partition.log.keep_truncated(lost_end, now.unix_ms);
                }
                partition.truncate_fully_and_start_at(data.log_start_offset, cx.io_queue(io_queue));
                FollowerAppend::Truncated
            }
            // No leader has had such an epoch. A batch's checksum does not cover its epoch, so recovery can miss a
            // wrong one.
            ErrorCode::OFFSET_OUT_OF_RANGE if partition.log.last_epoch() > Some(partition.leader_epoch) => {
                if may_lead(cx, key) {
                    partition.on_wrong_epoch(partition.leader_epoch);
                    FollowerAppend::Failed
                } else {
                    partition.truncate_to_leader(
                        (partition.leader_epoch, end),
                        Some(now.unix_ms),
                        cx.io_queue(io_queue),
                    );
                    FollowerAppend::Truncated
                }
            }
            _ => FollowerAppend::Failed,
        };
        if partition.log.loss().is_some() {
            cx.emit(ReplicaEvent::ForController(key));
            self.fetching.stop(key);
            return None;
        }
        let new_end = partition.log.log_end_offset();
        if matches!(followed, FollowerAppend::Nothing | FollowerAppend::Appended) {
            let lags = (leader_end.saturating_sub(end), leader_end.saturating_sub(new_end));
            (fetcher.catch_up).on_response(key, lags, now.elapsed_ms, cx.config.cluster.replica_lag_ms);
            let is_throttled = FollowerThrottle::of(cx, partition, key).is_some();
            let is_caught_up = new_end >= leader_end && is_throttled;
            (fetcher.turns).on_response(key, new_end > end || !is_throttled, is_caught_up, now.elapsed_ms);
        }
        match followed {
            FollowerAppend::Nothing => {}
            FollowerAppend::Appended => {
                if fetcher.pipeline.is_none() {
                    fetcher.write(key, now.elapsed_ms);
                    if partition.config.sync_before_acknowledging() {
                        fetcher.expect_sync(now.elapsed_ms);
                    }
                }
                partition.on_appended(cx, key);
            }
            FollowerAppend::Truncated => {
                if partition.high_watermark() < committed {
                    // The checkpoint has to be rewritten: its old high watermark must not make the records that follow
                    // count as committed.
                    cx.emit(ReplicaEvent::CheckpointDue);
                    self.recent.note(key);
                }
                fetcher.catch_up.on_truncated(key);
                fetcher.stale.insert(key);
                return None;
            }
            FollowerAppend::Failed => {
                // In a pipeline, each attempt may bring a whole window of records that are dropped.
                let is_costly = has_records && fetcher.pipeline.is_some();
                let pause_ms = if is_costly { FAILED_BACKOFF_MS } else { BACKOFF_MS };
                fetcher.delay(key, now.elapsed_ms + pause_ms);
                return None;
            }
        }
        let advanced = with_view(cx, |view| partition.advance(view));
        if partition.follow_log_start(cx.io_queue(io_queue)) {
            partition.on_deleted(cx, key);
            fetcher.deleting_until_ms = now.elapsed_ms + WRITING_MS;
            // The leader has to learn the new offset, so the next request names the partition even if it has no new
            // records.
            if followed == FollowerAppend::Nothing {
                fetcher.stale.insert(key);
            }
            self.recent.note(key);
        }
        if lacks_space && followed == FollowerAppend::Nothing {
            fetcher.delay(key, now.elapsed_ms + FAILED_BACKOFF_MS);
        }
        if let Some(advanced) = advanced {
            self.on_advanced(cx, key, advanced);
        }
        (!lacks_space).then_some(new_end)
    }
}

/// How many of these batches a follower may write into the reserve of its full disk: those of coordinators, and
/// transaction markers.
#[cold]
fn count_for_reserve(space_state: SpaceState, partition: &Partition, batches: &[Batch]) -> usize {
    match space_state {
        SpaceState::Exhausted => 0,
        _ if is_internal(&partition.topic) || partition.is_link_journal() => batches.len(),
        _ => batches
            .iter()
            .take_while(|batch| batch.header().is_control())
            .count(),
    }
}

fn is_in_sync(cx: &Context, key: LogKey) -> bool {
    let state = cx.partition_state(key.topic_id, key.partition);
    state.is_some_and(|state| state.isr.contains(&cx.broker()))
}

/// Whether the controller may elect this replica, and so relies on it to have all committed records.
fn may_lead(cx: &Context, key: LogKey) -> bool {
    let state = cx.partition_state(key.topic_id, key.partition);
    state.is_some_and(|state| state.isr.contains(&cx.broker()) || state.elr().contains(&cx.broker()))
}

#[cfg(test)]
mod tests {
    use klamm_protocol::Uuid;

    use super::*;

    /// Without partitions to fetch, nothing would notice that the leader is back, and it would count as lost for ever.
    #[test]
    fn a_leader_counts_as_lost_only_while_partitions_are_fetched_from_it() {
        let key = LogKey {
            topic_id: TopicId(Uuid([7; 16])),
            partition: 0,
        };
        let (lost, next) = (BrokerId(2), BrokerId(3));
        let mut fetching = ReplicaFetchers::default();
        fetching.follow(key, lost, 1);
        fetching.leaders.get_mut(&lost).unwrap().is_lost = true;
        assert!(fetching.has_lost(lost));
        fetching.follow(key, next, 2);
        assert!(!fetching.has_lost(lost), "nothing is asked of it any more");
        fetching.follow(key, lost, 3);
        assert!(!fetching.has_lost(lost), "it leads again and was not asked yet");
    }

    #[test]
    fn a_partition_with_a_new_leader_ends_its_own_pauses_and_no_others() {
        let key = |partition| LogKey {
            topic_id: TopicId(Uuid([7; 16])),
            partition,
        };
        let mut fetching = ReplicaFetchers::default();
        for (partition, now_ms) in [(1, 10), (1, 20), (0, 30), (2, 40)] {
            fetching.follow(key(partition), BrokerId(2), 1);
            fetching.failed(key(partition), now_ms);
        }
        fetching.follow(key(1), BrokerId(3), 2);
        let fetcher = fetching.leaders.get_mut(&BrokerId(2)).unwrap();
        assert_eq!(fetcher.next_delay_end_ms(), 30 + FAILED_BACKOFF_MS);
        fetcher.end_delays(40 + FAILED_BACKOFF_MS);
        assert_eq!(fetcher.stale, [key(0), key(2)].into());
        assert!(fetcher.delayed.is_empty());
    }
}
