//! Coordinator partitions, which all coordinators have in common. A coordinator partition is the state machine for one
//! partition of an internal topic that this broker leads. It is loaded from the partition's log, and writes its changes
//! there. Its responses are sent once those changes are committed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use klamm_protocol::record::{Batch, INFLATE_LIMIT_BYTES, RecordsError};
use klamm_protocol::{DecodeError, EncodeError, ErrorCode};

use super::outbox::Outbox;
use crate::Now;
use crate::base::deadlines::Deadlines;
use crate::base::limits::PART_ELEMENTS;

/// Why a partition of a coordinator's topic cannot be loaded.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub(crate) enum LoadError {
    /// A batch cannot be read.
    #[error("the batch at offset {offset} cannot be read: {source}")]
    Batch {
        /// Base offset of the batch.
        offset: i64,
        /// The decoding error.
        source: RecordsError,
    },
    /// A record's value does not have the format that its key says.
    #[error("the record at offset {offset} cannot be read: {source}")]
    Record {
        /// Offset of the record.
        offset: i64,
        /// The decoding error.
        source: DecodeError,
    },
}

/// One attempt to load a partition. A later attempt for the same partition replaces it, and late reads for the earlier
/// one are ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LoadId {
    pub(super) partition: i32,
    pub(super) sequence: u64,
}

/// Facts about the log that a coordinator partition was loaded from.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LoadedLog {
    pub end_offset: i64,
    pub leader_epoch: i32,
    /// Whether the previous shutdown was unclean, so that a power failure may have cut off the end of the log.
    pub may_lack_records: bool,
    /// Whether this replica has followed another leader since that shutdown. That leader had all records, or has
    /// recorded that it may lack some.
    pub has_followed: bool,
    /// Whether all replicas of the log may have lost records just before this leader epoch.
    pub follows_loss: bool,
    /// Whether this leader epoch begins after a power cut or another such loss, also with a single replica.
    pub reuses_offsets: bool,
}

/// One partition of a coordinator's topic as a state machine. Records and times go in; records and replies come out.
pub(crate) trait CoordinatorPartition {
    /// A response, or another message to the rest of the broker.
    type Reply;

    /// Applies a batch of the log. Batches come in order.
    ///
    /// # Errors
    /// The batch is corrupt. The coordinator partition is unusable then.
    fn replay(&mut self, batch: &Batch) -> Result<(), LoadError>;

    /// Starts the timers after the log has been read to its end. Requests may come from then on.
    fn start(&mut self, now: Now, log: LoadedLog);

    /// The next time at which [`tick`](Self::tick) has something to do.
    fn next_deadline_ms(&self) -> Option<u64>;

    /// Fires the timers that are due, or some of them.
    fn tick(&mut self, now: Now);

    /// The partition's pending records and replies.
    fn outbox(&mut self) -> &mut Outbox<Self::Reply>;

    /// Drops the coordinator partition. All waiting requests fail with `error`.
    fn fail_all(self, error: ErrorCode) -> Vec<Self::Reply>;
}

/// Applies a record of the log, from its offset, key and value.
type ReplayFn<'a> = dyn FnMut(i64, &Bytes, Option<&Bytes>) -> Result<(), DecodeError> + 'a;

/// Passes the records of a batch to `replay`. A transaction marker has none, and a record without a key is skipped.
pub(super) fn replay_records(batch: &Batch, replay: &mut ReplayFn<'_>) -> Result<(), LoadError> {
    if batch.header().is_control() {
        return Ok(());
    }
    let offset = batch.header().base_offset;
    let damaged = |source| LoadError::Batch { offset, source };
    for record in batch.records(INFLATE_LIMIT_BYTES).map_err(damaged)? {
        let record = record.map_err(damaged)?;
        let Some(key) = &record.key else { continue };
        let offset = offset + i64::from(record.offset_delta);
        replay(offset, key, record.value.as_ref()).map_err(|source| LoadError::Record { offset, source })?;
    }
    Ok(())
}

/// A coordinator partition, and whether it is loaded.
enum LoadState<S> {
    /// Its log is still being read.
    Loading(LoadId, S),
    /// It handles requests. The second field is its entry in [`CoordinatorPartitions::deadlines`].
    Active(S, Option<u64>),
}

/// Batches to append, in order, each with its partition. One that could not be encoded counts as a failed append.
pub(crate) type BatchesToAppend = Vec<(i32, Result<Batch, EncodeError>)>;

/// The partitions of one coordinator, by index. There may be thousands, so an event for one must cause no work for the
/// others.
pub(crate) struct CoordinatorPartitions<S: CoordinatorPartition> {
    /// The topic's number of partitions. It decides which partition a key belongs to, whatever the settings say now.
    partition_count: i32,
    /// The largest batch that the topic accepts.
    batch_bytes_max: usize,
    /// Creates a coordinator partition that is not loaded yet.
    new_partition: Box<dyn FnMut() -> S + Send>,
    by_partition: BTreeMap<i32, LoadState<S>>,
    /// Partitions that may have new output since the last [`drain`](Self::drain).
    touched: BTreeSet<i32>,
    /// Replies that wait for no record, such as those of unloaded partitions.
    replies: Vec<S::Reply>,
    /// The partitions' next deadlines, as of the last [`drain`](Self::drain).
    deadlines: Deadlines<i32>,
    /// The number of partitions that are loaded and handle requests.
    active_count: usize,
    next_load: u64,
}

impl<S: CoordinatorPartition> fmt::Debug for CoordinatorPartitions<S> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_set().entries(self.by_partition.keys()).finish()
    }
}

impl<S: CoordinatorPartition> CoordinatorPartitions<S> {
    pub(super) fn new(
        partition_count: i32,
        batch_bytes_max: usize,
        new_partition: impl FnMut() -> S + Send + 'static,
    ) -> CoordinatorPartitions<S> {
        CoordinatorPartitions {
            partition_count,
            batch_bytes_max,
            new_partition: Box::new(new_partition),
            by_partition: BTreeMap::new(),
            touched: BTreeSet::new(),
            replies: Vec::new(),
            deadlines: Deadlines::default(),
            active_count: 0,
            next_load: 0,
        }
    }

    /// Whether all partitions of the topic are coordinated here, and loaded.
    pub(super) fn are_all_active(&self) -> bool {
        i32::try_from(self.active_count) == Ok(self.partition_count)
    }

    /// Returns a loaded coordinator partition for mutation.
    ///
    /// # Errors
    /// COORDINATOR_LOAD_IN_PROGRESS, NOT_COORDINATOR.
    pub(super) fn active(&mut self, partition: i32) -> Result<&mut S, ErrorCode> {
        match self.by_partition.get_mut(&partition) {
            Some(LoadState::Active(machine, _)) => {
                self.touched.insert(partition);
                Ok(machine)
            }
            Some(LoadState::Loading(..)) => Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS),
            None => Err(ErrorCode::NOT_COORDINATOR),
        }
    }

    /// Splits a listing over all partitions into parts. Returns the range of partitions for the next part, and the
    /// partition at which the rest begins. `from` is `None` for the first part. The first part is empty if more parts
    /// follow, so that the request holds no memory while it waits to be resumed.
    pub(super) fn next_list_range(
        &self,
        from: Option<i32>,
        elements: impl Fn(&S) -> usize,
    ) -> (Range<i32>, Option<i32>) {
        let (first, mut sum) = (from.unwrap_or(0), 0);
        let mut beyond = self.active_from(first).filter_map(|(partition, machine)| {
            let is_full = sum >= PART_ELEMENTS;
            sum += elements(machine);
            is_full.then_some(partition)
        });
        let next = beyond.next().map(|next| from.map_or(first, |_| next));
        (first..next.unwrap_or(i32::MAX), next)
    }

    /// The number of coordinator partitions in this range, including those that are loading.
    pub(super) fn count(&self, partitions: Range<i32>) -> usize {
        self.by_partition.range(partitions).count()
    }

    /// Iterates over all loaded partitions for mutation.
    pub(super) fn all_active_mut(&mut self) -> impl Iterator<Item = &mut S> {
        self.range_mut(0..i32::MAX).flatten()
    }

    /// Iterates over the partitions in this range for mutation. Yields `None` for one that is loading.
    pub(super) fn range_mut(&mut self, partitions: Range<i32>) -> impl Iterator<Item = Option<&mut S>> {
        let entries = self.by_partition.range(partitions.clone());
        self.touched.extend(entries.map(|(partition, _)| partition));
        self.by_partition
            .range_mut(partitions)
            .map(|(_, state)| match state {
                LoadState::Active(machine, _) => Some(machine),
                LoadState::Loading(..) => None,
            })
    }

    /// Iterates over the loaded partitions from this index on.
    pub(super) fn active_from(&self, partition: i32) -> impl Iterator<Item = (i32, &S)> {
        let by_partition = self.by_partition.range(partition..);
        by_partition.filter_map(|(partition, state)| match state {
            LoadState::Active(machine, _) => Some((*partition, machine)),
            LoadState::Loading(..) => None,
        })
    }

    /// Adds a reply that belongs to no coordinator partition.
    pub(super) fn reply(&mut self, reply: S::Reply) {
        self.replies.push(reply);
    }

    /// Takes the replies that can be sent, and the batches to append. Call it after each event, and again after
    /// handling them, until it returns nothing. Records of requests between two calls share batches.
    pub(super) fn drain(&mut self) -> (Vec<S::Reply>, BatchesToAppend) {
        let mut replies = std::mem::take(&mut self.replies);
        let mut batches = Vec::new();
        for partition in std::mem::take(&mut self.touched) {
            let Some(LoadState::Active(machine, deadline_ms)) = self.by_partition.get_mut(&partition) else {
                continue;
            };
            let due_ms = machine.next_deadline_ms();
            let previous_ms = std::mem::replace(deadline_ms, due_ms);
            if due_ms != previous_ms {
                if let Some(previous_ms) = previous_ms {
                    self.deadlines.remove(previous_ms, partition);
                }
                if let Some(due_ms) = due_ms {
                    self.deadlines.insert(due_ms, partition);
                }
            }
            let outbox = machine.outbox();
            if let Some(error) = outbox.failure() {
                batches.push((partition, Err(error.clone())));
                continue;
            }
            replies.extend(std::iter::from_fn(|| outbox.take_reply()));
            let taken = std::iter::from_fn(|| outbox.take_batch(self.batch_bytes_max));
            batches.extend(taken.map(|batch| (partition, Ok(batch))));
        }
        (replies, batches)
    }

    fn loading(&mut self, load: LoadId) -> Option<&mut S> {
        match self.by_partition.get_mut(&load.partition) {
            Some(LoadState::Loading(current, machine)) if *current == load => Some(machine),
            _ => None,
        }
    }

    fn remove(&mut self, partition: i32) -> Option<S> {
        match self.by_partition.remove(&partition)? {
            LoadState::Active(machine, deadline_ms) => {
                if let Some(deadline_ms) = deadline_ms {
                    self.deadlines.remove(deadline_ms, partition);
                }
                self.active_count -= 1;
                Some(machine)
            }
            LoadState::Loading(_, machine) => Some(machine),
        }
    }
}

/// How the rest of the broker drives the [`CoordinatorPartitions`] of any coordinator:
///
/// ```text
/// leader of a partition        start_loading, load_batch.., loaded or load_failed
/// a batch was appended         appended; could not be: unloaded, then start_loading again
/// high watermark moved         committed
/// not leader any more          unloaded
/// next_deadline_ms has come    tick
/// ```
pub(crate) trait PartitionLifecycle {
    /// The topic's number of partitions.
    fn partition_count(&self) -> i32;

    /// Drops all coordinator partitions, and sets the topic's partition count.
    fn reset(&mut self, partition_count: i32);

    /// Begins to load a partition that this broker has come to lead. The caller reads its log next.
    fn start_loading(&mut self, partition: i32) -> LoadId;

    /// Loads a batch of the partition's log. Batches come in order, all below the log end offset.
    ///
    /// # Errors
    /// The batch is corrupt. The coordinator partition is dropped then.
    fn load_batch(&mut self, load: LoadId, batch: &Batch) -> Result<(), LoadError>;

    /// Ends a load after the whole log has been read. The partition handles requests from then on.
    fn finish_loading(&mut self, now: Now, load: LoadId, log: LoadedLog);

    /// Ends a load whose log could not be read. Returns whether this was the current attempt, so that a retry makes
    /// sense.
    fn load_failed(&mut self, load: LoadId) -> bool;

    /// Drops a coordinator partition, with its records that were not appended. Waiting requests get NOT_COORDINATOR.
    fn unload(&mut self, partition: i32);

    /// Records that the partition's oldest batch without an offset was appended, with its last record at `last_offset`.
    fn appended(&mut self, partition: i32, last_offset: i64);

    /// Records the partition's high watermark.
    fn committed(&mut self, partition: i32, high_watermark: i64);

    /// Fires the timers that are due, or some of them. Call it at [`next_deadline_ms`](Self::next_deadline_ms) or soon
    /// after.
    fn tick(&mut self, now: Now);

    /// When [`tick`](Self::tick) has something to do, in [`Now::elapsed_ms`]. Up to date after each drain.
    fn next_deadline_ms(&self) -> Option<u64>;
}

impl<S: CoordinatorPartition> PartitionLifecycle for CoordinatorPartitions<S> {
    fn partition_count(&self) -> i32 {
        self.partition_count
    }

    fn reset(&mut self, partition_count: i32) {
        while let Some(&partition) = self.by_partition.keys().next() {
            self.unload(partition);
        }
        self.partition_count = partition_count;
    }

    fn start_loading(&mut self, partition: i32) -> LoadId {
        self.unload(partition);
        let load = LoadId {
            partition,
            sequence: self.next_load,
        };
        self.next_load += 1;
        let state = LoadState::Loading(load, (self.new_partition)());
        self.by_partition.insert(partition, state);
        load
    }

    fn load_batch(&mut self, load: LoadId, batch: &Batch) -> Result<(), LoadError> {
        let replayed = self.loading(load).map_or(Ok(()), |machine| machine.replay(batch));
        replayed.inspect_err(|_| self.unload(load.partition))
    }

    fn finish_loading(&mut self, now: Now, load: LoadId, log: LoadedLog) {
        if self.loading(load).is_some()
            && let Some(mut machine) = self.remove(load.partition)
        {
            machine.start(now, log);
            self.by_partition
                .insert(load.partition, LoadState::Active(machine, None));
            self.active_count += 1;
            self.touched.insert(load.partition);
        }
    }

    fn load_failed(&mut self, load: LoadId) -> bool {
        let is_current = self.loading(load).is_some();
        if is_current {
            self.unload(load.partition);
        }
        is_current
    }

    fn unload(&mut self, partition: i32) {
        if let Some(machine) = self.remove(partition) {
            self.replies.extend(machine.fail_all(ErrorCode::NOT_COORDINATOR));
        }
    }

    fn appended(&mut self, partition: i32, last_offset: i64) {
        if let Ok(machine) = self.active(partition) {
            machine.outbox().appended(last_offset);
        }
    }

    fn committed(&mut self, partition: i32, high_watermark: i64) {
        if let Ok(machine) = self.active(partition) {
            machine.outbox().committed(high_watermark);
        }
    }

    fn tick(&mut self, now: Now) {
        while let Some(partition) = self.deadlines.pop_due(now.elapsed_ms) {
            if let Some(LoadState::Active(machine, deadline_ms)) = self.by_partition.get_mut(&partition) {
                *deadline_ms = None;
                machine.tick(now);
                self.touched.insert(partition);
            }
        }
    }

    fn next_deadline_ms(&self) -> Option<u64> {
        self.deadlines.first_ms()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    thread_local! {
        static VISITS: Cell<usize> = const { Cell::new(0) };
    }

    /// A coordinator partition that has a timer every second, and counts the calls of its methods.
    #[derive(Default)]
    struct CountingPartition {
        due_ms: u64,
        outbox: Outbox<()>,
    }

    impl CountingPartition {
        fn visit(&self) {
            VISITS.set(VISITS.get() + 1);
        }
    }

    impl CoordinatorPartition for CountingPartition {
        type Reply = ();

        fn replay(&mut self, _: &Batch) -> Result<(), LoadError> {
            Ok(())
        }

        fn start(&mut self, now: Now, log: LoadedLog) {
            self.due_ms = now.elapsed_ms + log.end_offset.unsigned_abs();
        }

        fn next_deadline_ms(&self) -> Option<u64> {
            self.visit();
            Some(self.due_ms)
        }

        fn tick(&mut self, now: Now) {
            self.visit();
            self.due_ms = now.elapsed_ms + 1_000_000;
        }

        fn outbox(&mut self) -> &mut Outbox<()> {
            self.visit();
            &mut self.outbox
        }

        fn fail_all(self, _: ErrorCode) -> Vec<()> {
            Vec::new()
        }
    }

    #[test]
    fn an_event_is_no_work_for_the_partitions_that_it_does_not_concern() {
        let mut partitions = CoordinatorPartitions::new(10_000, 1_000, CountingPartition::default);
        let mut now = Now {
            elapsed_ms: 0,
            unix_ms: 0,
        };
        for partition in 0..10_000 {
            let load = partitions.start_loading(partition);
            let source = LoadedLog {
                end_offset: 1_000 + i64::from(partition),
                ..LoadedLog::default()
            };
            partitions.finish_loading(now, load, source);
        }
        partitions.drain();
        VISITS.set(0);
        partitions.committed(7, 1);
        partitions.drain();
        now.elapsed_ms = partitions.next_deadline_ms().expect("all have something to do");
        assert_eq!(now.elapsed_ms, 1_000);
        partitions.tick(now);
        partitions.drain();
        assert!((1..10).contains(&VISITS.get()), "{} visits", VISITS.get());
    }
}
