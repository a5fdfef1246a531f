//! [`Consumer`]: reads records, from given partitions or as a member of a group.
//!
//! At most one Fetch is in flight to each leader. Its records are returned before the next one is sent, so that memory
//! is bounded by [`ConsumerOptions::max_bytes`] per leader. `budget` bounds it after decompression, `fetched` decodes
//! responses, `membership` joins and follows the group, `assignment` assigns partitions, `protocol` is the consumer's
//! group protocol, `rounds` reads without waiting at the brokers, `recreation` notices topics that were created again,
//! and `truncation` logs that have lost records.

pub mod assignment;
mod budget;
mod cooperative;
mod fetched;
mod idle;
mod membership;
mod protocol;
mod record;
mod recreation;
mod rounds;
#[cfg(test)]
mod tests;
mod truncation;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use klamm_protocol::{ErrorCode, Str, Uuid};
use klamm_support::clock::until_tick;
use klamm_support::memory::MemoryPool;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use self::assignment::Partitions;
use self::budget::{FetchBudget, ResponseMemory};
use self::fetched::RecordDecoder;
use self::idle::IdleWaits;
use self::membership::PendingJoin;
use self::protocol::ConsumerProtocol;
pub use self::record::ConsumedRecord;
use self::truncation::EpochCheck;
use crate::admin::TimeSpec;
use crate::group::Membership;
pub use crate::group::{GroupMetadata, GroupOptions};
use crate::step::CallFuture;
use crate::{Admin, Cluster, Error, TopicIds};

/// Pause after an error of a partition.
const BACKOFF: Duration = Duration::from_millis(100);

/// Where to begin reading if no offset is committed, or the committed one no longer exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartPosition {
    /// At this offset.
    Offset(i64),
    /// At the first offset, at the end, or at the first record since a time; at the end if there is no such
    /// record.
    Time(TimeSpec),
}

/// A consumer's options.
#[derive(Clone, Debug)]
pub struct ConsumerOptions {
    /// How long the broker waits for records before it sends an empty response. In a
    /// [`ConnectionPool`](crate::ConnectionPool), an idle consumer lets it wait up to ten times as long.
    pub max_wait: Duration,
    /// The size of a response in bytes; it may be exceeded by one batch. After decompression, the records that the
    /// consumer returns from it take at most twice as much memory, or 4 MiB if that is more, plus one record.
    pub max_bytes: i32,
    /// The size of one partition's part in a response; it may be exceeded by one batch.
    pub partition_max_bytes: i32,
    /// Whether records of open and aborted transactions are skipped.
    pub read_committed: bool,
    /// Where a group member begins without a committed offset, and where any consumer goes on if its offset no longer
    /// exists.
    pub start: TimeSpec,
}

impl Default for ConsumerOptions {
    fn default() -> ConsumerOptions {
        ConsumerOptions {
            max_wait: Duration::from_millis(500),
            max_bytes: 16 << 20,
            partition_max_bytes: 1 << 20,
            read_committed: false,
            start: TimeSpec::Latest,
        }
    }
}

#[derive(Debug)]
struct PartitionPosition {
    /// The next offset, or the time by which it must be looked up first.
    next: Result<i64, TimeSpec>,
    /// The end of the readable records at the last Fetch: the high watermark, or with `read_committed` the last
    /// stable offset; -1 before the first.
    readable_end: i64,
    /// When the Fetch that returned `readable_end` was sent.
    requested_at: Option<Instant>,
    fetching: bool,
    /// See [`Consumer::hold`].
    held: bool,
    /// When a Fetch last returned records of this partition.
    last_records_at: Option<Instant>,
    /// The size of the largest record in that Fetch.
    record_bytes: usize,
    /// See [`Consumer::leader_epoch`].
    leader_epoch: Option<i32>,
    /// See [`Consumer::take_reset`].
    was_reset: bool,
    /// The offset that was out of range, until the next one is looked up.
    out_of_range: Option<i64>,
    /// See [`Consumer::take_skipped`].
    skipped: Option<Range<i64>>,
    epoch_check: EpochCheck,
    /// See [`Consumer::take_truncation`].
    was_truncated: bool,
    not_before: Instant,
}

impl PartitionPosition {
    fn new(start: StartPosition) -> PartitionPosition {
        PartitionPosition {
            next: match start {
                StartPosition::Offset(offset) => Ok(offset),
                StartPosition::Time(spec) => Err(spec),
            },
            readable_end: -1,
            requested_at: None,
            fetching: false,
            held: false,
            last_records_at: None,
            record_bytes: 0,
            leader_epoch: None,
            was_reset: false,
            out_of_range: None,
            skipped: None,
            epoch_check: EpochCheck::Unknown,
            was_truncated: false,
            not_before: Instant::now(),
        }
    }
}

/// A Fetch, with the position of each partition in it.
#[derive(Debug)]
struct CompletedFetch {
    broker: i32,
    assignment: u64,
    sent: Instant,
    fetch_offsets: BTreeMap<TopicPartition, i64>,
    /// The names of the topics, for a response that has only their ids.
    topic_names: BTreeMap<Uuid, Str>,
    result: Result<FetchResponse, Error>,
    memory: ResponseMemory,
}

/// Reads records.
#[derive(Debug)]
pub struct Consumer {
    /// Separate connections: a Fetch that waits for records would delay later requests.
    cluster: Cluster,
    options: ConsumerOptions,
    budget: FetchBudget,
    decoder: RecordDecoder,
    positions: BTreeMap<TopicPartition, PartitionPosition>,
    /// See [`Consumer::topic_ids`].
    topic_ids: TopicIds,
    /// Counts assignments, to ignore the results of Fetches from an earlier one.
    assignment: u64,
    fetches: JoinSet<CompletedFetch>,
    /// The completed Fetches, for the next round.
    completed: Vec<CompletedFetch>,
    busy: BTreeSet<i32>,
    idle_waits: IdleWaits,
    /// `None` also while joining.
    group: Option<Membership<ConsumerProtocol>>,
    joining: Option<PendingJoin>,
    /// The topics of this group member, each with its number of partitions.
    topics: BTreeMap<Str, usize>,
    next_topic_check: Instant,
    /// Separate connections without Fetches, to check topics while a Fetch waits for records.
    metadata_cluster: Cluster,
    /// A subscription that the next poll applies.
    subscribed: Option<(Vec<Str>, GroupOptions)>,
    /// The member's new assignment, until its positions are known.
    pending_assignment: Option<Partitions>,
    committed: BTreeMap<TopicPartition, i64>,
    /// See [`Consumer::commit_at_most`].
    unprocessed: BTreeMap<TopicPartition, i64>,
    commit_at: Instant,
    /// Topics in which a partition's leader has changed.
    stale_topics: BTreeSet<Str>,
    /// The error of one partition, returned after the records of the others.
    failed: Option<Error>,
    /// Whether [`Consumer::take_skipped`] may find anything.
    has_skipped: bool,
}

impl Consumer {
    /// A consumer without any partitions yet.
    pub fn new(cluster: &Cluster, options: ConsumerOptions) -> Consumer {
        Consumer {
            cluster: cluster.sibling(),
            budget: FetchBudget::new(options.max_bytes, None),
            decoder: RecordDecoder::default(),
            options,
            positions: BTreeMap::new(),
            topic_ids: TopicIds::new(),
            assignment: 0,
            fetches: JoinSet::new(),
            completed: Vec::new(),
            busy: BTreeSet::new(),
            idle_waits: IdleWaits::default(),
            group: None,
            joining: None,
            topics: BTreeMap::new(),
            next_topic_check: Instant::now(),
            metadata_cluster: cluster.sibling(),
            subscribed: None,
            pending_assignment: None,
            committed: BTreeMap::new(),
            unprocessed: BTreeMap::new(),
            commit_at: Instant::now(),
            stale_topics: BTreeSet::new(),
            failed: None,
            has_skipped: false,
        }
    }

    /// Takes the memory for responses and records from a pool. While that is full, polls return fewer records, or none.
    /// A record above [`record_bytes_max`](klamm_support::memory::record_bytes_max) is an [`Error::Records`].
    ///
    /// Returned records count until the next poll or [`Consumer::release_memory`].
    #[must_use]
    pub fn with_memory_pool(mut self, pool: &'static MemoryPool) -> Consumer {
        self.budget = FetchBudget::new(self.options.max_bytes, Some(pool));
        self
    }

    /// Stops counting the returned records: the caller has dropped them, or counts them with a permit of its own.
    pub fn release_memory(&mut self) {
        self.budget.release();
    }

    /// Cancels the Fetches in flight and drops the responses that no poll has taken, to free their memory. The next
    /// poll fetches these records again.
    pub fn cancel_fetches(&mut self) {
        self.fetches = JoinSet::new();
        self.completed.clear();
        self.busy.clear();
        self.idle_waits = IdleWaits::default();
        for position in self.positions.values_mut() {
            position.fetching = false;
        }
        self.budget.close_batch(&mut self.decoder);
    }

    /// Reads exactly these partitions from now on.
    pub fn assign(&mut self, partitions: impl IntoIterator<Item = (TopicPartition, StartPosition)>) {
        self.assignment += 1;
        self.budget.close_batch(&mut self.decoder);
        self.positions = partitions
            .into_iter()
            .map(|(topic_partition, start)| (topic_partition, PartitionPosition::new(start)))
            .collect();
        self.topic_ids.clear();
        self.committed.clear();
        self.unprocessed.clear();
        self.failed = None;
    }

    /// Subscribes to these topics as a member of a group, replacing any earlier subscription or assignment.
    /// The next polls join the group, or fail if no topic can have one of these names.
    pub fn subscribe(&mut self, topics: Vec<Str>, group: GroupOptions) {
        self.subscribed = Some((topics, group));
    }

    /// Continues a partition at another offset. A commit no longer covers records that were returned from there on.
    pub fn seek(&mut self, topic: &Str, partition: i32, offset: i64) {
        if self.idle_waits.waits_anywhere() {
            self.cancel_fetches();
        }
        if let Some(position) = self.positions.get_mut(&(topic.clone(), partition))
            && position.next != Ok(offset)
        {
            position.next = Ok(offset);
            position.epoch_check = EpochCheck::Unknown;
        }
    }

    /// Stops or resumes fetching a partition. The records of a Fetch that is in flight are still returned.
    pub fn hold(&mut self, topic_partition: &TopicPartition, held: bool) {
        if let Some(position) = self.positions.get_mut(topic_partition) {
            position.held = held;
        }
    }

    /// How many readable offsets of a partition were left after its last Fetch; `None` before the first one.
    pub fn lag(&self, topic_partition: &TopicPartition) -> Option<i64> {
        let position = self.positions.get(topic_partition)?;
        let next = position.next.ok()?;
        (position.readable_end >= 0).then(|| (position.readable_end - next).max(0))
    }

    /// When the consumer sent the Fetch that [`Consumer::lag`] is based on. The lag counts everything that was readable
    /// by then.
    pub fn requested_at(&self, topic_partition: &TopicPartition) -> Option<std::time::Instant> {
        self.positions
            .get(topic_partition)?
            .requested_at
            .map(Instant::into_std)
    }

    /// The leader epoch of the last batch that was read from a partition. A caller that stores its positions can find out
    /// with it whether the log was truncated in the meantime (KIP-320).
    pub fn leader_epoch(&self, topic_partition: &TopicPartition) -> Option<i32> {
        self.positions.get(topic_partition)?.leader_epoch
    }

    /// Whether a partition's offset was out of range or its topic was created again since the last call, so that it went
    /// on at [`ConsumerOptions::start`].
    pub fn take_reset(&mut self, topic_partition: &TopicPartition) -> bool {
        let position = self.positions.get_mut(topic_partition);
        position.is_some_and(|position| std::mem::take(&mut position.was_reset))
    }

    /// The offsets that the consumer has jumped over since the last call, because its position was deleted. A caller
    /// that counts them calls this after each poll.
    pub fn take_skipped(&mut self) -> BTreeMap<TopicPartition, Range<i64>> {
        let mut skipped = BTreeMap::new();
        if std::mem::take(&mut self.has_skipped) {
            for (topic_partition, position) in &mut self.positions {
                if let Some(offsets) = position.skipped.take() {
                    skipped.insert(topic_partition.clone(), offsets);
                }
            }
        }
        skipped
    }

    /// The next offset of each partition; known after it was polled.
    pub fn positions(&self) -> BTreeMap<TopicPartition, i64> {
        let known = self.positions.iter();
        known
            .filter_map(|(topic_partition, position)| Some((topic_partition.clone(), position.next.ok()?)))
            .collect()
    }

    /// Whether every partition was read up to the end of its readable records, as of its last Fetch. False before the
    /// first one.
    pub fn is_at_end(&self) -> bool {
        self.positions.values().all(|position| {
            position.readable_end >= 0 && position.next.is_ok_and(|next| next >= position.readable_end)
        })
    }

    /// Like [`Consumer::is_at_end`], but false while a group member waits for its assignment.
    pub fn is_caught_up(&self) -> bool {
        self.subscribed.is_none()
            && self.joining.is_none()
            && self.pending_assignment.is_none()
            && self.is_at_end()
    }

    /// The next records. Empty when `within` has passed, which includes waiting for other members of the group.
    ///
    /// The records returned before now count as processed: a group member commits their offsets from time to time,
    /// and always before it loses partitions. Cancelling a poll loses no record.
    ///
    /// If a topic is deleted and created again, a group member gets a new assignment. Any other consumer fails once, with
    /// INCONSISTENT_TOPIC_ID, and then reads the new topic from [`ConsumerOptions::start`]. If a log loses records that
    /// were returned, the consumer goes back to the first of their offsets: see [`Consumer::take_truncation`].
    ///
    /// # Errors
    /// [`Error::NoTopic`], [`Error::NoPartition`], [`Error::Records`], refusals. An error concerns one partition; the
    /// next poll continues with the others. Brokers that cannot be reached are retried.
    pub fn poll(&mut self, within: Duration) -> CallFuture<'_, Vec<ConsumedRecord>> {
        Box::pin(async move {
            let deadline = Instant::now() + within;
            self.budget.release();
            for fetch in self.completed.drain(..) {
                self.fetches.spawn(std::future::ready(fetch));
            }
            loop {
                self.maintain_membership().await?;
                self.apply_assignment().await?;
                self.resolve_positions().await?;
                self.fetch(false).await?;
                if let Some(error) = self.failed.take() {
                    return Err(error);
                }
                let paused = self.positions.values().map(|position| position.not_before);
                let paused = paused.filter(|&at| at > Instant::now()).min();
                let mut wake = paused.map_or(deadline, |at| at.min(deadline));
                if self.group.is_some() {
                    wake = wake.min(self.next_topic_check);
                }
                let changed = async {
                    match &mut self.group {
                        Some(group) => group.changed().await,
                        None => std::future::pending().await,
                    }
                };
                let joined = async {
                    match &mut self.joining {
                        Some(joining) => joining.end().await,
                        None => std::future::pending().await,
                    }
                };
                tokio::select! {
                    Some(fetch) = self.fetches.join_next() => match fetch {
                        Ok(fetch) => {
                            let records = self.take(fetch)?;
                            if !records.is_empty() {
                                return Ok(records);
                            }
                        }
                        Err(error) => std::panic::resume_unwind(error.into_panic()),
                    },
                    () = changed => {}
                    (group, joined) = joined => {
                        self.joining = None;
                        self.group = Some(group);
                        self.pending_assignment = joined.transpose()?;
                    }
                    () = sleep_until(wake) => {}
                }
                if Instant::now() >= deadline {
                    return Ok(Vec::new());
                }
            }
        })
    }

    /// The consumer's group metadata, to commit offsets in a transaction; `None` while it is not a member.
    pub fn group_metadata(&self) -> Option<GroupMetadata> {
        self.group.as_ref().map(Membership::metadata)
    }

    /// Whether the next [`Consumer::poll`] gives up the partitions because the group rebalances. This is the last
    /// moment to process the returned records and commit their offsets.
    pub fn is_rebalancing(&self) -> bool {
        self.subscribed.is_some() || self.group.as_ref().is_none_or(Membership::must_join)
    }

    /// Commits the offsets that follow the returned records.
    ///
    /// # Errors
    /// [`Error::Refused`], for instance if the group has removed this member; those of `Cluster::call`.
    pub fn commit(&mut self) -> CallFuture<'_, ()> {
        Box::pin(async move {
            if self.group.is_none() {
                return Ok(());
            }
            let mut positions = self.positions();
            for (topic_partition, offset) in &mut positions {
                *offset = self
                    .unprocessed
                    .get(topic_partition)
                    .map_or(*offset, |first| *first.min(offset));
            }
            positions.retain(|topic_partition, offset| self.committed.get(topic_partition) != Some(offset));
            if positions.is_empty() {
                return Ok(());
            }
            let offsets = positions
                .into_iter()
                .map(|(topic_partition, offset)| (topic_partition, (offset, Str::EMPTY)));
            match self.commit_offsets(&offsets.collect()).await {
                // A deleted topic has no offsets, and those of the other topics are committed.
                Err(Error::NoTopic { .. }) => Ok(()),
                result => result,
            }
        })
    }

    /// Keeps commits, also automatic ones, from passing these offsets: the caller still holds the records from there on.
    /// They apply until the next call or assignment.
    pub fn commit_at_most(&mut self, offsets: BTreeMap<TopicPartition, i64>) {
        self.unprocessed = offsets;
    }

    /// Commits offsets that the caller chooses, each with its metadata. If the group no longer accepts this member's
    /// commits, the next poll joins it again.
    ///
    /// # Errors
    /// Those of [`Consumer::commit`]; [`Error::Closed`] while the consumer is not a member of a group;
    /// [`Error::NoTopic`] if a topic that it has read was deleted.
    pub async fn commit_offsets(
        &mut self,
        offsets: &BTreeMap<TopicPartition, (i64, Str)>,
    ) -> Result<(), Error> {
        let group = self.group.as_mut().ok_or(Error::Closed)?;
        if let Err(error) = group.commit_with_metadata(offsets, &self.topic_ids).await {
            // No heartbeat would tell of a refusal by a former coordinator, which has returned from a pause.
            if error.is_rebalance() {
                group.rejoin();
            }
            return Err(error);
        }
        for (topic_partition, (offset, _)) in offsets {
            self.committed.insert(topic_partition.clone(), *offset);
        }
        Ok(())
    }

    /// A number that grows with each assignment. A member reads each assignment from the committed offsets.
    pub fn assignment_number(&self) -> u64 {
        self.assignment
    }

    /// Commits if auto-commit is on, and leaves the group.
    ///
    /// # Errors
    /// Those of the commit and of `Cluster::call`.
    pub fn close(mut self) -> CallFuture<'static, ()> {
        Box::pin(async move {
            if let Some(joining) = self.joining.take() {
                self.group = Some(joining.abort().await);
            }
            let automatic = self
                .group
                .as_ref()
                .is_some_and(|group| group.options().auto_commit.is_some());
            let committed = if automatic { self.commit().await } else { Ok(()) };
            if let Some(group) = &mut self.group {
                group.leave().await?;
            }
            committed
        })
    }

    /// Resolves the positions that are timestamps to offsets, with ListOffsets.
    async fn resolve_positions(&mut self) -> Result<(), Error> {
        let unresolved = self.positions.iter();
        let mut unresolved: BTreeMap<_, _> = unresolved
            .filter_map(|(topic_partition, position)| Some((topic_partition.clone(), position.next.err()?)))
            .collect();
        let admin = Admin::new(self.cluster.clone());
        while !unresolved.is_empty() {
            let found = admin.offsets(&unresolved).await?;
            for (topic_partition, found) in found {
                match (found.offset, self.positions.get_mut(&topic_partition)) {
                    (Some(offset), Some(position)) => {
                        position.next = Ok(offset);
                        if let Some(from) = position.out_of_range.take().filter(|from| *from < offset) {
                            let start = position.skipped.as_ref().map_or(from, |earlier| earlier.start);
                            position.skipped = Some(start..offset);
                            self.has_skipped = true;
                        }
                        unresolved.remove(&topic_partition);
                    }
                    // No record has this timestamp or a later one.
                    (None, Some(_)) if unresolved.get(&topic_partition) != Some(&TimeSpec::Latest) => {
                        unresolved.insert(topic_partition, TimeSpec::Latest);
                    }
                    _ => drop(unresolved.remove(&topic_partition)),
                }
            }
        }
        Ok(())
    }

    /// Sends a Fetch to every leader that has none in flight. In a round, it waits only for records that are known to exist.
    async fn fetch(&mut self, is_round: bool) -> Result<(), Error> {
        if !self.stale_topics.is_empty() {
            let topics: Vec<Str> = self.stale_topics.iter().cloned().collect();
            // Ignore a failed refresh: the next Fetch then fails like this one.
            if let Ok(metadata) = self.cluster.refresh(Some(&topics), false).await {
                self.reset_recreated_topics(&topics, &metadata);
            }
            self.stale_topics.clear();
        }
        let now = Instant::now();
        let due: Vec<(TopicPartition, i64)> = self
            .positions
            .iter()
            .filter(|(_, position)| !position.fetching && !position.held && position.not_before <= now)
            .filter_map(|(topic_partition, position)| Some((topic_partition.clone(), position.next.ok()?)))
            .collect();
        let mut by_leader: BTreeMap<i32, BTreeMap<TopicPartition, i64>> = BTreeMap::new();
        for (topic_partition, offset) in due {
            let leader = match self.cluster.leader(&topic_partition.0, topic_partition.1).await {
                Ok(leader) => leader,
                Err(error) => {
                    self.pause(&topic_partition);
                    if !error.retriable() && !matches!(error, Error::Unreachable { .. }) {
                        self.failed.get_or_insert(error);
                    }
                    continue;
                }
            };
            if self.idle_waits.waits_at(leader) {
                // That Fetch lacks this partition.
                self.cancel_fetches();
                return Box::pin(self.fetch(is_round)).await;
            }
            if !self.busy.contains(&leader) {
                by_leader
                    .entry(leader)
                    .or_default()
                    .insert(topic_partition, offset);
            }
        }
        for (broker, fetch_offsets) in by_leader {
            for topic_partition in fetch_offsets.keys() {
                self.positions
                    .entry(topic_partition.clone())
                    .and_modify(|position| position.fetching = true);
                self.prepare_epoch_check(topic_partition);
            }
            self.busy.insert(broker);
            let (cluster, mut request, assignment) = (
                self.cluster.clone(),
                self.request(&fetch_offsets),
                self.assignment,
            );
            let topic_names = request
                .topics
                .iter()
                .map(|topic| (topic.topic_id, topic.topic.clone()))
                .collect();
            let lags = || {
                fetch_offsets
                    .keys()
                    .map(|topic_partition| self.lag(topic_partition))
            };
            let is_at_end = lags().all(|lag| lag == Some(0));
            // A Fetch with a permit must not hold it while it waits for new records.
            let has_permit = self.budget.has_pool() && !is_at_end;
            if (is_round || has_permit) && lags().all(|lag| lag.unwrap_or(0) == 0) {
                request.max_wait_ms = 0;
            } else if is_at_end && cluster.pool().is_some() {
                let request_timeout = cluster.options().request_timeout;
                let wait =
                    self.idle_waits
                        .begin_wait(broker, self.options.max_wait, request_timeout, until_tick);
                request.max_wait_ms = i32::try_from(wait.as_millis()).unwrap_or(i32::MAX);
            }
            let sent = Instant::now();
            let positions = fetch_offsets
                .keys()
                .filter(|key| self.lag(key) != Some(0))
                .filter_map(|key| self.positions.get(key));
            let record_bytes = positions.map(|position| position.record_bytes).max().unwrap_or(0);
            let response = Box::pin(
                self.budget
                    .fetch(cluster, broker, request, is_at_end, record_bytes),
            );
            self.fetches.spawn(async move {
                let (result, memory) = response.await;
                CompletedFetch {
                    broker,
                    assignment,
                    sent,
                    fetch_offsets,
                    topic_names,
                    result,
                    memory,
                }
            });
        }
        Ok(())
    }

    /// A broker fills its response in the order of the request, and only the first batch may exceed a limit (KIP-74). So
    /// the partitions that have waited longest come first, or a busy one would starve the others.
    fn request(&self, fetch_offsets: &BTreeMap<TopicPartition, i64>) -> FetchRequest {
        let mut fetch_offsets: Vec<_> = fetch_offsets.iter().collect();
        fetch_offsets.sort_by_key(|(topic_partition, _)| {
            self.positions
                .get(topic_partition)
                .and_then(|position| position.last_records_at)
        });
        let topics = fetch_offsets.chunk_by(|(a, _), (b, _)| a.0 == b.0).map(|run| {
            let ((topic, _), _) = run[0];
            let topic_id = self.fetch_id(topic);
            let partitions = run.iter().map(|&(key, &fetch_offset)| {
                let mut partition = FetchPartition {
                    partition: key.1,
                    fetch_offset,
                    partition_max_bytes: self.options.partition_max_bytes,
                    ..Default::default()
                };
                // A broker without topic ids may lack the version of Fetch that checks epochs.
                if let Some(position) = self.positions.get(key).filter(|_| topic_id.is_some()) {
                    position.name_epoch(&mut partition);
                }
                partition
            });
            FetchTopic {
                topic: topic.clone(),
                topic_id: topic_id.unwrap_or_default(),
                partitions: partitions.collect(),
            }
        });
        FetchRequest {
            max_wait_ms: i32::try_from(self.options.max_wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: 1,
            max_bytes: self.options.max_bytes,
            isolation_level: i8::from(self.options.read_committed),
            topics: topics.collect(),
            ..Default::default()
        }
    }

    /// Returns the records of a Fetch, except for partitions that were given up meanwhile. An error of one partition
    /// waits in `failed` until the records of the others are returned.
    fn take(&mut self, fetch: CompletedFetch) -> Result<Vec<ConsumedRecord>, Error> {
        self.take_into(fetch, Vec::new())
    }

    /// The same, with an empty vector to fill.
    fn take_into(
        &mut self,
        mut fetch: CompletedFetch,
        mut records: Vec<ConsumedRecord>,
    ) -> Result<Vec<ConsumedRecord>, Error> {
        self.busy.remove(&fetch.broker);
        self.idle_waits
            .on_response(fetch.broker, rounds::has_records(&fetch));
        if fetch.assignment != self.assignment {
            return Ok(Vec::new());
        }
        for topic_partition in fetch.fetch_offsets.keys() {
            self.positions
                .entry(topic_partition.clone())
                .and_modify(|position| position.fetching = false);
        }
        let response = match fetch.result {
            Ok(response) => response,
            Err(error) if error.retriable() => {
                fetch
                    .fetch_offsets
                    .keys()
                    .for_each(|topic_partition| self.pause(topic_partition));
                self.stale_topics
                    .extend(fetch.fetch_offsets.into_keys().map(|(topic, _)| topic));
                return Ok(Vec::new());
            }
            Err(error) => return Err(error),
        };
        Error::check(|| "reading".to_owned(), response.error_code, None)?;
        self.budget.begin(&mut fetch.memory, &mut self.decoder);
        for topic in response.responses {
            let topic_id = Some(topic.topic_id).filter(|id| !id.is_zero());
            let name = topic_id.and_then(|id| fetch.topic_names.get(&id));
            // Each record counts a reference to the name. Other threads would contend for the count of a shared one.
            let name = name.unwrap_or(&topic.topic).detached();
            for data in topic.partitions {
                let topic_partition = (name.clone(), data.partition_index);
                let (Some(position), Some(&fetch_offsets)) = (
                    self.positions.get_mut(&topic_partition),
                    fetch.fetch_offsets.get(&topic_partition),
                ) else {
                    continue;
                };
                // There was a seek meanwhile.
                if position.next != Ok(fetch_offsets) {
                    continue;
                }
                let what = || format!("reading {}-{}", topic_partition.0, topic_partition.1);
                match Error::check(what, data.error_code, None) {
                    Ok(()) => {}
                    Err(_) if position.skips_check_after(data.error_code) => {
                        self.stale_topics.insert(topic_partition.0);
                        continue;
                    }
                    Err(_) if data.error_code == ErrorCode::OFFSET_OUT_OF_RANGE => {
                        position.next = Err(self.options.start);
                        position.was_reset = true;
                        position.out_of_range = Some(fetch_offsets);
                        continue;
                    }
                    Err(error) => {
                        position.not_before = Instant::now() + BACKOFF;
                        if error.retriable() {
                            self.stale_topics.insert(topic_partition.0);
                        } else {
                            self.failed.get_or_insert(error);
                        }
                        continue;
                    }
                }
                if let Some(id) = topic_id
                    && *self.topic_ids.entry(name.clone()).or_insert(id) != id
                {
                    // The topic was created again between the first Fetches to two leaders.
                    continue;
                }
                if data.diverging_epoch.end_offset >= 0 {
                    position.on_diverged(&topic_partition, fetch_offsets, &data.diverging_epoch);
                    continue;
                }
                let aborted = data
                    .aborted_transactions
                    .filter(|_| self.options.read_committed)
                    .unwrap_or_default();
                let read = self.decoder.read(
                    &topic_partition.0,
                    topic_partition.1,
                    fetch_offsets,
                    &data.records.unwrap_or_default(),
                    &aborted,
                    &mut records,
                );
                let next_offset = match read {
                    Ok(last) => {
                        position.on_fetched(last.map(|(_, epoch)| epoch));
                        position.leader_epoch = last.map(|(_, epoch)| epoch).or(position.leader_epoch);
                        last.map(|(next_offset, _)| next_offset)
                    }
                    Err(reason) => {
                        position.not_before = Instant::now() + BACKOFF;
                        self.failed.get_or_insert(Error::Records {
                            topic: topic_partition.0,
                            partition: topic_partition.1,
                            offset: fetch_offsets,
                            reason,
                        });
                        continue;
                    }
                };
                if self.decoder.largest_record_bytes > 0 {
                    position.record_bytes = self.decoder.largest_record_bytes;
                }
                if next_offset.is_some() {
                    position.last_records_at = Some(Instant::now());
                }
                position.next = Ok(next_offset.unwrap_or(fetch_offsets));
                position.requested_at = Some(fetch.sent);
                position.readable_end = if self.options.read_committed {
                    data.last_stable_offset
                } else {
                    data.high_watermark
                };
            }
        }
        // The caller may queue the records, and a small part of a response must not keep all of it in memory.
        if self.decoder.is_full() && self.decoder.decoded_bytes() < fetch.memory.records_bytes() {
            records.iter_mut().for_each(ConsumedRecord::detach);
        }
        self.budget.end(fetch.memory, &mut self.decoder);
        Ok(records)
    }

    fn pause(&mut self, topic_partition: &TopicPartition) {
        if let Some(position) = self.positions.get_mut(topic_partition) {
            position.not_before = Instant::now() + BACKOFF;
        }
    }
}
