//! Decides when a fetcher sends a Fetch, and what that names.

use std::collections::BTreeSet;

use klamm_protocol::ids::BrokerId;
use klamm_protocol::messages::fetch::{
    FetchPartition, FetchRequest, FetchTopic, ForgottenTopic, ReplicaState,
};
use klamm_storage::LogKey;
use klamm_storage::bug::PlantedBug;

use super::fetcher::{BACKOFF_MS, FetchPurpose, PIPELINED_MAX, ReplicaFetcher, SentFetch, WRITING_MS};
use super::idle::idle_wait_ms;
use super::turns::REVIEW_MS;
use crate::IoQueueId;
use crate::base::leaf_mutex::LeafMutex;
use crate::connection::pipeline::{CONTINUE, IDLE, PIPELINED};
use crate::context::Context;
use crate::metadata::brokers::peer;
use crate::peers::{CallPurpose, Channel, Peer, PeerRequest};
use crate::replica::hosted::PartitionMap;
use crate::replica::partition::Partition;
use crate::replica::throttle::{FollowerThrottle, ReplicationThrottles};

/// How long no byte of a response may arrive, in addition to the usual wait for records.
const RESPONSE_TIMEOUT_MS: u64 = 10_000;
/// The maximum wait of a fetch at the leader while this follower syncs a new log start offset. It is short, as the next
/// fetch has to report that offset.
const DELETING_WAIT_MS: u64 = 5;
/// The same while it leaves out a partition that is still being written or synced. A producer waits for the next fetch.
const WRITING_WAIT_MS: u64 = 20;
/// While a slow disk holds up all partitions of a leader, the follower sends an empty fetch this often. Otherwise the
/// leader would conclude that its followers cannot reach it.
const KEEP_ALIVE_MS: u64 = 1_000;
/// Most partitions that a Fetch names or removes in a pipeline. The leader does not read a large frame ahead.
const PIPELINED_ENTRIES_MAX: usize = 4_096;

/// One fetcher, with all that its requests are made from.
pub(super) struct FetchSender<'a> {
    pub cx: &'a mut Context,
    pub leader: BrokerId,
    pub fetcher: &'a mut ReplicaFetcher,
    pub partitions: &'a PartitionMap,
    pub throttles: &'a LeafMutex<ReplicationThrottles>,
    /// The broker's number of shards, and this shard's part of the window to each leader.
    pub shards: usize,
    pub window_bytes_max: usize,
    /// The I/O queues at which too many records of this shard wait.
    pub backlogged: &'a [IoQueueId],
}

/// The partitions of the next Fetch.
#[derive(Default)]
struct NamedPartitions {
    topics: Vec<FetchTopic>,
    count: usize,
    /// Whether the leader is to send one of them from its fetch offset.
    has_restart: bool,
}

impl NamedPartitions {
    fn push(&mut self, key: LogKey, requested: FetchPartition) {
        self.count += 1;
        self.has_restart |= requested.partition_max_bytes != CONTINUE;
        match self
            .topics
            .last_mut()
            .filter(|topic| topic.topic_id == key.topic_id.0)
        {
            Some(topic) => topic.partitions.push(requested),
            None => self.topics.push(FetchTopic {
                topic_id: key.topic_id.0,
                partitions: vec![requested],
                ..FetchTopic::default()
            }),
        }
    }
}

impl FetchSender<'_> {
    /// Sends the Fetches that are due.
    pub(crate) fn send_due(mut self) {
        let now_ms = self.cx.now.elapsed_ms;
        self.fetcher.end_delays(now_ms);
        if self.fetcher.is_write_overdue(now_ms)
            && !self
                .fetcher
                .pause_backlogged(self.partitions, self.backlogged, now_ms)
        {
            self.wait_for_disk();
        }
        if self.fetcher.pipeline.is_some() {
            self.collect_written();
            while self
                .fetcher
                .next_pipelined_ms()
                .is_some_and(|at_ms| at_ms <= now_ms)
            {
                self.send_pipelined();
            }
        }
        if self.fetcher.must_interrupt() {
            self.interrupt();
        }
        if self.fetcher.pipeline.is_none() && self.fetcher.is_ready(now_ms) {
            self.send_alone();
        }
    }

    /// Ends the waits of the Fetches in flight.
    #[cold]
    fn interrupt(&mut self) {
        self.fetcher.has_obsolete = false;
        self.fetcher.is_waiting_long = false;
        if !self.fetcher.in_flight.is_empty()
            && let Some(peer) = peer(self.cx, self.leader)
        {
            self.send(peer, FetchPurpose::Ignored, empty_request());
        }
    }

    /// Lets a Fetch wait long if neither side has news. Returns whether it does.
    fn lengthen_wait(&self, request: &mut FetchRequest) -> bool {
        let is_idle = request.topics.is_empty()
            && request.forgotten_topics_data.is_empty()
            && self.fetcher.may_wait_long(self.cx.now.elapsed_ms);
        let wait_ms = is_idle.then(|| idle_wait_ms(self.cx)).flatten();
        if let Some(wait_ms) = wait_ms {
            request.max_wait_ms = i32::try_from(wait_ms).unwrap_or(i32::MAX);
        }
        wait_ms.is_some()
    }

    /// Sends a Fetch while no other is in flight. It begins a pipeline if the link needs one.
    fn send_alone(&mut self) {
        let now_ms = self.cx.now.elapsed_ms;
        let Some(peer) = peer(self.cx, self.leader) else {
            self.fetcher.retry_ms = now_ms + BACKOFF_MS;
            return;
        };
        if self.fetcher.link.is_probe_due(now_ms) {
            return self.send_probe(peer);
        }
        let begins_pipeline = self.may_pipeline() && !self.fetcher.lacks_session;
        if begins_pipeline && self.fetcher.epoch != 0 {
            self.fetcher.reset_session(now_ms);
        }
        let mut named = NamedPartitions::default();
        self.fetcher.turns.review(&mut self.fetcher.stale, now_ms);
        self.name_stale(&mut named, usize::MAX);
        // A partition whose pause ends can only be added to the next request.
        let mut pause_ms = (self.give_turns(&mut named)).min(self.fetcher.next_delay_end_ms() - now_ms);
        if !self.fetcher.writing.is_empty() {
            pause_ms = pause_ms.min(WRITING_WAIT_MS);
        }
        if self.fetcher.is_empty() {
            return self.keep_alive(peer, pause_ms);
        }
        let mut request = self.session_request(named);
        let window_bytes = self.fetcher.link.window_bytes(self.window_bytes_max);
        if begins_pipeline && self.may_pipeline() {
            request.max_bytes = self
                .fetcher
                .pipeline
                .insert(Box::default())
                .on_fetch(window_bytes, true);
            (request.rack_id, request.max_wait_ms) = (PIPELINED, 0);
        } else {
            let pause_ms = match now_ms < self.fetcher.deleting_until_ms {
                true => pause_ms.min(DELETING_WAIT_MS),
                false => pause_ms,
            };
            request.max_wait_ms = (request.max_wait_ms).min(i32::try_from(pause_ms).unwrap_or(i32::MAX));
            request.max_bytes = i32::try_from(window_bytes).unwrap_or(i32::MAX);
            if self.lengthen_wait(&mut request) {
                request.rack_id = IDLE;
                self.fetcher.is_waiting_long = true;
            }
        }
        let purpose = match request.session_epoch {
            0 => FetchPurpose::Full,
            _ => FetchPurpose::Incremental,
        };
        self.send(peer, purpose, request);
    }

    /// Waits while there is nothing to fetch: until a log is open, records are written, or a pause ends.
    #[cold]
    fn keep_alive(&mut self, peer: Peer, pause_ms: u64) {
        let (fetcher, now_ms) = (&mut *self.fetcher, self.cx.now.elapsed_ms);
        fetcher.forgotten_partitions.clear();
        if fetcher.epoch != 0 {
            fetcher.reset_session(now_ms);
        }
        if fetcher.writing.is_empty() || now_ms < fetcher.sent_ms + KEEP_ALIVE_MS {
            fetcher.retry_ms = now_ms + pause_ms.clamp(1, BACKOFF_MS);
        } else {
            self.send(peer, FetchPurpose::Ignored, FetchRequest::default());
        }
    }

    /// Keeps waiting for a disk that has too many records to write. The leader has to hear from this follower meanwhile,
    /// and the Fetches of a pipeline must not time out behind its closed window.
    #[cold]
    fn wait_for_disk(&mut self) {
        let now_ms = self.cx.now.elapsed_ms;
        self.fetcher.keep_waiting(now_ms);
        if now_ms >= self.fetcher.sent_ms + KEEP_ALIVE_MS
            && self.fetcher.in_flight.len() < PIPELINED_MAX
            && let Some(peer) = peer(self.cx, self.leader)
        {
            let request = match &mut self.fetcher.pipeline {
                Some(pipeline) => {
                    pipeline.on_urgent();
                    empty_request()
                }
                None => FetchRequest::default(),
            };
            self.send(peer, FetchPurpose::Ignored, request);
        }
    }

    /// A pipeline cannot pause a partition without dropping what is on its way, so throttled ones need single Fetches.
    fn may_pipeline(&self) -> bool {
        let config = self.cx.config.cluster.fetch;
        self.fetcher.link.depth() > 1
            && self.fetcher.turns.is_idle(self.cx.now.elapsed_ms)
            && config.wait_ms > 0
            && config.response_bytes > 0
    }

    /// Sends the next Fetch of the pipeline, or ends the pipeline.
    #[inline(never)]
    fn send_pipelined(&mut self) {
        let now_ms = self.cx.now.elapsed_ms;
        let named = self
            .fetcher
            .pipeline
            .as_mut()
            .map(|pipeline| std::mem::take(&mut pipeline.named));
        for key in named.into_iter().flatten() {
            if self.fetcher.continues_at(key).is_some() {
                self.fetcher.stale.insert(key);
            }
        }
        let mut named = NamedPartitions::default();
        self.name_stale(&mut named, PIPELINED_ENTRIES_MAX);
        let goes_on = self.may_pipeline()
            && !self.fetcher.is_empty()
            && self.fetcher.forgotten_partitions.len() <= PIPELINED_ENTRIES_MAX;
        let Some(peer) = peer(self.cx, self.leader).filter(|_| goes_on) else {
            return self.fetcher.reset_session(now_ms);
        };
        // A probe is urgent, so the whole pipeline would have to be filled again.
        let link = &self.fetcher.link;
        if link.is_probe_due(now_ms) && !self.fetcher.is_idle && !link.is_pipeline_wanted() {
            self.send_probe(peer.clone());
        }
        let changes_session = named.has_restart || !self.fetcher.forgotten_partitions.is_empty();
        let mut request = self.session_request(named);
        let ReplicaFetcher { pipeline, link, .. } = &mut *self.fetcher;
        let pipeline = pipeline.as_mut().expect("only a pipeline has a next Fetch");
        // News that could not wait for a response adds Fetches. An urgent one brings their number down again.
        let is_urgent = changes_session || pipeline.depth() >= 2 * link.depth();
        request.max_bytes = pipeline.on_fetch(link.window_bytes(self.window_bytes_max), is_urgent);
        request.rack_id = PIPELINED;
        if is_urgent {
            request.max_wait_ms = 0;
        } else {
            self.lengthen_wait(&mut request);
        }
        self.send(peer, FetchPurpose::Incremental, request);
    }

    #[cold]
    fn send_probe(&mut self, peer: Peer) {
        let link = &mut self.fetcher.link;
        link.on_probe_sent(self.cx.now.elapsed_ms + RESPONSE_TIMEOUT_MS);
        if let Some(pipeline) = &mut self.fetcher.pipeline {
            pipeline.on_urgent();
        }
        self.send(peer, FetchPurpose::Probe, empty_request());
    }

    /// Marks the partitions of the responses that are written, so that the next Fetch acknowledges them. Those on a disk
    /// that has stalled leave the session, or they would hold up the others.
    #[inline(never)]
    fn collect_written(&mut self) {
        let (partitions, now_ms) = (self.partitions, self.cx.now.elapsed_ms);
        let is_written = |key: LogKey, end: i64| {
            let log = partitions.online(&key).map(|partition| &partition.log);
            log.map_or(true, |log| {
                log.acknowledged_end() >= end.min(log.log_end_offset())
            })
        };
        loop {
            let ReplicaFetcher {
                pipeline,
                fetch_offsets,
                ..
            } = &mut *self.fetcher;
            let is_done =
                |key, end| is_written(key, end) || !matches!(fetch_offsets.get(&key), Some(Some(_)));
            let pipeline = pipeline.as_mut();
            let Some(ends) =
                pipeline.and_then(|pipeline| pipeline.pop_written(is_done, (now_ms, WRITING_MS)))
            else {
                return;
            };
            for (key, end) in ends {
                match self.fetcher.continues_at(key) {
                    None => {}
                    Some(_) if is_written(key, end) => _ = self.fetcher.stale.insert(key),
                    Some(_) => self.fetcher.write(key, now_ms),
                }
            }
        }
    }

    /// Adds stale partitions to a request, until it has `most`. Those that cannot be fetched now wait for their reason
    /// to end.
    fn name_stale(&mut self, named: &mut NamedPartitions, most: usize) {
        let (cx, fetcher) = (&*self.cx, &mut *self.fetcher);
        let (now_ms, partition_bytes) = (cx.now.elapsed_ms, cx.config.cluster.fetch.partition_bytes);
        let mut unopened = Vec::new();
        while named.count < most
            && let Some(key) = fetcher.stale.pop_first()
        {
            let Ok(partition) = self.partitions.online(&key) else {
                unopened.push(key);
                continue;
            };
            let throttle =
                FollowerThrottle::of(cx, partition, key).filter(|_| !fetcher.turns.is_caught_up(key));
            let mut requested = fetch_partition(partition, key, partition_bytes);
            if throttle.is_none() && fetcher.continues_at(key) == Some(requested.fetch_offset) {
                requested.fetch_offset = requested.fetch_offset.min(partition.log.acknowledged_end());
                requested.partition_max_bytes = CONTINUE;
                named.push(key, requested);
                continue;
            }
            // Records of the previous leader may not be written yet, and the fetch offset must not count them.
            if partition.log.acknowledged_end() < partition.log.log_end_offset()
                && !PlantedBug::EarlyFetch.is_on()
            {
                fetcher.write(key, now_ms);
                continue;
            }
            if self.backlogged.contains(&partition.io_queue) && !fetcher.writing.is_empty() {
                fetcher.delay(key, now_ms + BACKOFF_MS);
                continue;
            }
            match throttle {
                Some(throttle) if fetcher.turns.has_turn(key) => {
                    let share = i32::try_from(throttle.share_bytes(cx, self.shards)).unwrap_or(i32::MAX);
                    requested.partition_max_bytes = partition_bytes.min(share);
                }
                Some(throttle) => {
                    fetcher.leave_session(key);
                    fetcher.turns.wait(key, throttle, now_ms);
                    continue;
                }
                None => fetcher.turns.leave(key),
            }
            fetcher.fetch_offsets.insert(key, Some(requested.fetch_offset));
            fetcher.forgotten_partitions.remove(&key);
            if let Some(pipeline) = &mut fetcher.pipeline {
                pipeline.restart(key);
            }
            named.push(key, requested);
        }
        // Partitions whose logs are being opened follow later.
        for key in unopened {
            fetcher.turns.leave(key);
            match fetcher.pipeline {
                Some(_) => fetcher.delay(key, now_ms + BACKOFF_MS),
                None => _ = fetcher.stale.insert(key),
            }
        }
    }

    /// Adds the throttled partitions whose turn has come to a request. Returns how long that may wait for records
    /// without holding up the others.
    fn give_turns(&mut self, named: &mut NamedPartitions) -> u64 {
        let mut pause_ms = u64::MAX;
        for throttle in FollowerThrottle::ALL {
            if !self.fetcher.turns.has_waiting(throttle) {
                continue;
            }
            let wait_ms = self.throttles.lock().wait_ms(self.cx, throttle);
            let partition_bytes = u64::from(self.cx.config.cluster.fetch.partition_bytes.unsigned_abs());
            let most = throttle.share_bytes(self.cx, self.shards) / partition_bytes.max(1);
            let most = usize::try_from(most).unwrap_or(usize::MAX).max(1);
            if wait_ms > 0 {
                pause_ms = pause_ms.min(wait_ms.min(REVIEW_MS));
            } else if self.fetcher.turns.admit(throttle, most, &mut self.fetcher.stale) {
                self.name_stale(named, usize::MAX);
                if self.fetcher.turns.has_waiting(throttle) {
                    pause_ms = 0;
                }
            }
        }
        pause_ms
    }

    /// The session's next request, without its `max_bytes`.
    fn session_request(&mut self, named: NamedPartitions) -> FetchRequest {
        let (config, fetcher) = (self.cx.config.cluster.fetch, &mut *self.fetcher);
        let forgotten = std::mem::take(&mut fetcher.forgotten_partitions);
        let session_epoch = fetcher.epoch;
        if session_epoch != 0 {
            fetcher.epoch = session_epoch.checked_add(1).unwrap_or(1);
        }
        FetchRequest {
            max_wait_ms: config.wait_ms,
            min_bytes: config.min_bytes,
            session_id: fetcher.session,
            session_epoch,
            topics: named.topics,
            forgotten_topics_data: match session_epoch {
                0 => Vec::new(),
                _ => forget(&forgotten),
            },
            ..FetchRequest::default()
        }
    }

    fn send(&mut self, peer: Peer, purpose: FetchPurpose, mut request: FetchRequest) {
        let (now_ms, cx) = (self.cx.now.elapsed_ms, &mut *self.cx);
        request.replica_state = ReplicaState {
            replica_id: cx.config.node_id,
            replica_epoch: cx.broker_epoch,
        };
        self.fetcher.sent_ms = now_ms;
        self.fetcher.in_flight.push_back(SentFetch {
            purpose,
            sent_ms: now_ms,
            wait_ms: request.max_wait_ms.unsigned_abs().into(),
        });
        let timeout_ms = response_timeout_ms(cx);
        let request = PeerRequest::Fetch(request);
        cx.send(
            (peer, Channel::Replica),
            timeout_ms,
            request,
            CallPurpose::Records,
        );
    }
}

/// How long no byte of a response may arrive.
pub(super) fn response_timeout_ms(cx: &Context) -> u64 {
    let silence_ms = cx
        .config
        .timeouts
        .replica_socket_ms
        .unwrap_or(RESPONSE_TIMEOUT_MS);
    u64::from(cx.config.cluster.fetch.wait_ms.unsigned_abs()) + silence_ms
}

/// An urgent Fetch without session and partitions. It leaves a pipeline's session and window as they are.
fn empty_request() -> FetchRequest {
    FetchRequest {
        max_bytes: 0,
        rack_id: PIPELINED,
        ..FetchRequest::default()
    }
}

fn fetch_partition(partition: &Partition, key: LogKey, partition_bytes: i32) -> FetchPartition {
    let copies_from = partition.integrity.copies_from;
    FetchPartition {
        partition: key.partition,
        current_leader_epoch: partition.leader_epoch,
        fetch_offset: partition.fetch_offset(),
        last_fetched_epoch: (partition.log.last_epoch().filter(|_| copies_from.is_none())).unwrap_or(-1),
        log_start_offset: partition.log.durable_start().min(copies_from.unwrap_or(i64::MAX)),
        replica_directory_id: partition.directory,
        partition_max_bytes: partition_bytes,
        ..FetchPartition::default()
    }
}

fn forget(gone: &BTreeSet<LogKey>) -> Vec<ForgottenTopic> {
    let mut topics: Vec<ForgottenTopic> = Vec::new();
    for key in gone {
        match topics.last_mut().filter(|topic| topic.topic_id == key.topic_id.0) {
            Some(topic) => topic.partitions.push(key.partition),
            None => topics.push(ForgottenTopic {
                topic_id: key.topic_id.0,
                partitions: vec![key.partition],
                ..ForgottenTopic::default()
            }),
        }
    }
    topics
}
