//! Defines connectors: the traits [`Source`] and [`Sink`]. [`plugins`](crate::plugins) lists the available ones.
//!
//! A connector knows only the other system. The worker handles topics, brokers, converters, transactions and retries,
//! in the same way for all connectors. `connect/examples/clock.rs` is a complete one.

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use klamm_formats::meter::ValueMeter;
use klamm_protocol::{Str, Uuid};
use klamm_support::memory::{CONNECT_SOURCES, MemoryPermit, SETTING, limit_bytes, value_size_check};
use serde_json::Value as Json;
use tokio::sync::watch;

use crate::ConnectError;
use crate::data::Record;
use crate::names::{ANY, ConfigFinding, NameRule};
use crate::placeholder::PlaceholderHandling;
use crate::settings::{RawConfig, Setting, Settings};
pub use crate::task_warning::{DataWarning, TaskWarning};

/// The key in a source partition under which a signal is stored.
pub(crate) const SIGNAL: &str = "klamm.signal";

/// A poll ends with the row that brings it to this size, so that large rows do not fill the memory.
pub const POLL_BYTES_MAX: usize = 16 << 20;

/// The smallest limit for a poll. Each poll may be a transaction.
const POLL_BYTES_MIN: usize = 128 << 10;

/// A poll with this many records counts as full if its size was not the task's choice, as with a program's response.
pub const FULL_POLL_RECORDS: usize = 500;

/// [`POLL_BYTES_MAX`], or less if memory is short. A task holds a poll as values and as bytes, and reads the next one
/// meanwhile.
pub fn poll_bytes() -> usize {
    (CONNECT_SOURCES.equal_share() / 4).clamp(POLL_BYTES_MIN, POLL_BYTES_MAX)
}

/// Converts a row or one of its values under the memory limit, and returns the result with the bytes that it takes.
///
/// # Errors
/// [`ConnectError::Refused`]. The row is valid, so `errors.tolerance` must not leave it out.
pub fn within_memory<T>(
    location: impl FnOnce() -> String,
    convert: impl FnOnce() -> T,
) -> Result<(T, usize), ConnectError> {
    let mut meter = ValueMeter::new(Some(value_size_check().unwrap_or(|_| Ok(()))));
    match meter.measure_call(convert) {
        Ok(converted) => Ok((converted, meter.charged_bytes())),
        Err(reason) => Err(ConnectError::Refused(format!("{}: {reason}", location()))),
    }
}

/// Why a row of this size is not received from a server. Its task would hold it as text and as a record.
pub fn row_size_refusal(bytes: usize) -> Option<String> {
    let bytes_max = limit_bytes()
        .map(|limit| limit / 3)
        .filter(|most| bytes > *most)?;
    Some(format!(
        "a row of more than {} MiB, a third of the memory limit. Raise {SETTING} or the container's memory limit",
        bytes_max >> 20
    ))
}

/// Counts the records that a source's task has sent and that the brokers may not have yet.
pub(crate) struct SourceMemory {
    /// It is never empty, so that each task counts for [`poll_bytes`].
    permit: MemoryPermit,
    bytes: usize,
}

impl SourceMemory {
    pub(crate) fn new() -> SourceMemory {
        let mut permit = CONNECT_SOURCES.permit();
        permit.resize(1);
        SourceMemory { permit, bytes: 0 }
    }

    /// Counts a record, and returns whether it is within the task's share. A converter may make it far larger than its row.
    pub(crate) fn add(&mut self, bytes: usize) -> bool {
        self.bytes += bytes;
        if self.bytes < self.permit.bytes() + POLL_BYTES_MIN {
            return true;
        }
        self.permit.resize(self.bytes);
        self.bytes <= 2 * poll_bytes()
    }

    /// Whether no record is counted.
    pub(crate) fn is_released(&self) -> bool {
        self.bytes == 0
    }

    /// Call it once the brokers have all records.
    pub(crate) fn release(&mut self) {
        self.bytes = 0;
        self.permit.resize(1);
    }
}

/// How a connector's work is divided into tasks.
#[derive(Clone, Debug, PartialEq)]
pub struct TaskPlan {
    /// The settings of each task.
    pub tasks: Vec<RawConfig>,
    /// When to plan again, for a connector whose work changes by itself.
    pub again_after: Option<Duration>,
}

impl TaskPlan {
    /// One task with the connector's own settings.
    pub fn single(settings: &Settings) -> TaskPlan {
        TaskPlan {
            tasks: vec![settings.given().clone()],
            again_after: None,
        }
    }

    /// Tasks whose settings differ only in `task.id`.
    pub fn numbered(settings: &Settings, count: usize) -> TaskPlan {
        let task = |number: usize| {
            let mut raw_config = settings.given().clone();
            raw_config.insert("task.id".to_owned(), number.to_string());
            raw_config
        };
        TaskPlan {
            tasks: (0..count).map(task).collect(),
            again_after: None,
        }
    }
}

/// A source connector's offsets by source partition. Both are JSON objects in a form that the connector chooses. The
/// worker commits them together with their records, in one transaction.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SourceOffsets(BTreeMap<String, (Json, Json)>);

impl SourceOffsets {
    /// Sets a partition's offset; null removes it.
    pub fn set(&mut self, partition: Json, offset: Json) {
        self.0.insert(partition.to_string(), (partition, offset));
    }

    /// Sets a partition's offset, or removes the partition.
    pub fn replace(&mut self, partition: Json, offset: Option<Json>) {
        match offset {
            Some(offset) if !offset.is_null() => self.set(partition, offset),
            _ => drop(self.0.remove(&partition.to_string())),
        }
    }

    /// The offset of a partition.
    pub fn get(&self, partition: &Json) -> Option<&Json> {
        let found = self.0.get(&partition.to_string());
        found.map(|(_, offset)| offset).filter(|offset| !offset.is_null())
    }

    /// All partitions with their offsets.
    pub fn iter(&self) -> impl Iterator<Item = (&Json, &Json)> {
        self.0.values().map(|(partition, offset)| (partition, offset))
    }

    /// The pending signals, oldest first, each with the source partition that stores it. The connector sets that
    /// partition to null together with the signal's first effect, so a crash neither loses nor repeats a signal.
    pub fn signals(&self) -> impl Iterator<Item = (&Json, &Json)> {
        self.iter()
            .filter(|(partition, _)| partition.get(SIGNAL).is_some())
    }

    /// Adds the partitions of `earlier` that have no offset here.
    pub fn include(&mut self, earlier: SourceOffsets) {
        for (name, entry) in earlier.0 {
            self.0.entry(name).or_insert(entry);
        }
    }

    /// Whether there are no positions.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The result of a poll. Records and positions are committed together.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PollResult {
    /// The records, in the order in which they are written.
    pub records: Vec<Record>,
    /// The source offsets after these records.
    pub positions: SourceOffsets,
}

/// The worker's write of the previous poll. The records of the present poll have to wait for its end anyway.
#[derive(Debug)]
pub struct PendingWrite(watch::Receiver<()>);

impl PendingWrite {
    /// The write lasts until the sender is dropped.
    pub fn begin() -> (watch::Sender<()>, PendingWrite) {
        let (sender, receiver) = watch::channel(());
        (sender, PendingWrite(receiver))
    }

    /// A write that has already ended.
    pub fn none() -> PendingWrite {
        PendingWrite::begin().1
    }

    /// Waits for the end of the write, and then yields once. The runtime polls its sockets meanwhile, so a read that
    /// races with this call finds the bytes that have arrived.
    pub async fn ended(&self) {
        let mut receiver = self.0.clone();
        while receiver.changed().await.is_ok() {}
        tokio::task::yield_now().await;
    }
}

/// Reads from another system. Each value of this type is one task.
pub trait Source: Sized + Send + 'static {
    /// The name of the Java class that it replaces, or a name of its own.
    const CLASS: &'static str;
    /// Its settings, besides those of all sources.
    const SETTINGS: &'static [Setting];
    /// Rules for the Java connector's settings that are not in [`Source::SETTINGS`]. By default, any setting is
    /// accepted.
    const NAMES: &'static [NameRule] = ANY;
    /// For the built-in sources: the setting that limits a poll. If the user sets it, it limits transactions too.
    const POLL_SIZE_SETTING: Option<&'static str> = None;

    /// Finds problems that the tables of settings cannot express, such as an unsupported database, without contacting
    /// the other system. The settings are not validated yet, and may contain placeholders for secrets.
    fn review(raw_config: &RawConfig) -> Vec<ConfigFinding> {
        let _ = raw_config;
        Vec::new()
    }

    /// Checks the other system before a connector is created. The worker waits only a few seconds for the result.
    ///
    /// # Errors
    /// [`ConnectError::Config`] rejects the connector, unless it has offsets from an earlier one of its name. Other
    /// errors are left to the task.
    fn check_server(settings: &Settings) -> impl Future<Output = Result<(), ConnectError>> + Send {
        let _ = settings;
        std::future::ready(Ok(()))
    }

    /// Divides the work into at most `tasks_max` tasks, and checks the settings against the other system. The worker also
    /// calls it for a few seconds before it stores new settings, and rejects those after a [`ConnectError::Config`].
    ///
    /// # Errors
    /// [`ConnectError::Unavailable`] to be called again later; after any other error, the connector has failed.
    fn plan(
        settings: &Settings,
        tasks_max: usize,
    ) -> impl Future<Output = Result<TaskPlan, ConnectError>> + Send {
        let _ = tasks_max;
        std::future::ready(Ok(TaskPlan::single(settings)))
    }

    /// Checks a signal from the REST interface. The worker stores it for [`SourceOffsets::signals`] and restarts the tasks.
    ///
    /// # Errors
    /// [`ConnectError::Config`].
    fn check_signal(signal: &Json) -> Result<(), ConnectError> {
        no_signals(signal)
    }

    /// Checks the names in such a signal against the other system. The worker waits only a few seconds for the result.
    ///
    /// # Errors
    /// [`ConnectError::Config`] rejects the signal. Other errors are left to the task.
    fn check_signal_names(
        settings: &Settings,
        signal: Json,
    ) -> impl Future<Output = Result<(), ConnectError>> + Send {
        let _ = (settings, signal);
        std::future::ready(Ok(()))
    }

    /// Starts a task at the committed positions.
    ///
    /// # Errors
    /// As [`Source::plan`].
    fn start(
        settings: &Settings,
        positions: SourceOffsets,
    ) -> impl Future<Output = Result<Self, ConnectError>> + Send;

    /// Waits for the next records. Must return after a few seconds, even without any.
    ///
    /// # Errors
    /// After an error, the worker restarts the task at the committed positions. The error determines whether it does
    /// so at once.
    fn poll(&mut self) -> impl Future<Output = Result<PollResult, ConnectError>> + Send;

    /// For the built-in sources: the worker calls this in place of [`Source::poll`]. A source that reads a stream adds
    /// records to its poll until `write` has ended.
    fn poll_during(
        &mut self,
        write: PendingWrite,
    ) -> impl Future<Output = Result<PollResult, ConnectError>> + Send {
        drop(write);
        self.poll()
    }

    /// Whether the last poll has ended only because it was full. The worker may then commit it together with the next
    /// polls, which saves syncs, and calls [`Source::committed`] once for all of them.
    fn has_backlog(&self) -> bool {
        false
    }

    /// Warnings for the user while the task runs. The task's status shows them.
    fn warnings(&self) -> Vec<TaskWarning> {
        Vec::new()
    }

    /// Called before the first poll, with the connector's settings and with the worker's, which has the default converters.
    fn read_worker_settings(&mut self, _connector: &RawConfig, _worker: &RawConfig) {}

    /// The topic from which the task currently reads signals, and the record key of the signals that are meant for it.
    fn signal_topic(&self) -> Option<(&str, &str)> {
        None
    }

    /// Takes a signal from that topic. The next poll must return positions that contain its effect.
    ///
    /// # Errors
    /// As [`Source::poll`]. An invalid signal is no error, since it would end the task again after each restart.
    fn signal(&mut self, signal: Json) -> impl Future<Output = Result<(), ConnectError>> + Send {
        std::future::ready(no_signals(&signal))
    }

    /// Called when everything up to these positions is committed, so the other system may delete it. With a standby
    /// cluster, that is once a complete cut has them.
    fn committed(&mut self, positions: &SourceOffsets) {
        let _ = positions;
    }

    /// Called for positions that the topics have, while [`Source::committed`] waits for a standby cluster.
    fn held_for_standby(&mut self, positions: &SourceOffsets) {
        let _ = positions;
    }
}

pub(crate) fn no_signals(_: &Json) -> Result<(), ConnectError> {
    Err(ConnectError::Config(
        "connectors of this class take no signals, and have nothing to mend".to_owned(),
    ))
}

/// How the worker forms the batches of a sink that writes each record once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BatchPolicy {
    /// A batch is full with this many records.
    pub records_max: usize,
    /// How long a record waits for its batch to fill; `None` for no limit.
    pub linger: Option<Duration>,
}

impl BatchPolicy {
    /// Batches of the records that have arrived, without waiting for more.
    pub const AT_ONCE: BatchPolicy = BatchPolicy {
        records_max: 100_000,
        linger: Some(Duration::ZERO),
    };
}

/// Consecutive records of one partition. The worker stores this value before the sink gets the records. After a
/// timeout, a crash or a rebalance, a sink gets the same records with the same value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// The topic that was read, whatever name a transformation gives to the records.
    pub topic: Str,
    /// The partition.
    pub partition: i32,
    /// The offsets of the records.
    pub offsets: std::ops::Range<i64>,
    /// When the batch was first formed, in microseconds since 1970. With [`Sink::period`], a time in the period in which
    /// its records arrived.
    pub formed_us: i64,
}

impl Batch {
    /// A name that no other batch has, even after the offsets were reset or the topic was created again.
    pub fn id(&self) -> String {
        format!(
            "{}:{}:{}:{}",
            self.topic, self.partition, self.offsets.start, self.formed_us
        )
    }
}

/// How the worker may retry a write that has failed with [`ConnectError::Unavailable`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryHint {
    /// The other system may have the records, and recognises them only if they are repeated exactly.
    Unchanged,
    /// Halves do no more harm than a repetition. The worker splits a batch that keeps failing.
    Divisible,
    /// This attempt has failed before it sent a record.
    NotSent,
    /// Like [`RetryHint::Unchanged`], and the size may be the cause, as with a timeout. If that goes on, the task starts
    /// again with smaller batches.
    MaybeTooLarge,
    /// The other system has refused the whole batch for its size. The worker splits it at once, unless an earlier attempt
    /// may have written it.
    TooLarge,
    /// Like [`RetryHint::TooLarge`], but the halves replace all that an earlier attempt may have written.
    TooLargeAndReplaceable,
}

/// What a sink does when a captured table is emptied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TruncateHandling {
    /// Its destination is no copy of the table, so the task goes on.
    #[default]
    NoCopy,
    /// Its destination would keep the old rows, so the task stops.
    Stops,
    /// It empties its destination at a truncate event. That is right only if the topic has one partition.
    Applies,
    /// It stores a truncate event like any other change, for the readers of its destination.
    Stores,
}

/// Writes to another system. Each value of this type is one task.
pub trait Sink: Sized + Send + 'static {
    /// The name of the Java class that it replaces, or a name of its own.
    const CLASS: &'static str;
    /// Its settings, besides those of all sinks.
    const SETTINGS: &'static [Setting];
    /// Rules for the Java connector's settings that are not in [`Sink::SETTINGS`]. By default, any setting is accepted.
    const NAMES: &'static [NameRule] = ANY;
    /// For the built-in sinks: whether it handles the times that transformations put into a map without a schema.
    /// Otherwise it gets their numbers.
    const TAKES_BARE_TIMES: bool = false;
    /// For the built-in sinks: what happens to a record that lacks an unchanged large value.
    const PLACEHOLDERS: PlaceholderHandling = PlaceholderHandling::Passes;

    /// Finds problems that the tables of settings cannot express, such as an unsupported database, without contacting
    /// the other system. The settings are not validated yet, and may contain placeholders for secrets.
    fn review(raw_config: &RawConfig) -> Vec<ConfigFinding> {
        let _ = raw_config;
        Vec::new()
    }

    /// Starts a task, and checks the settings against the other system.
    ///
    /// # Errors
    /// [`ConnectError::Unavailable`] to be called again later; after any other error, the task has failed.
    fn start(settings: &Settings) -> impl Future<Output = Result<Self, ConnectError>> + Send;

    /// Returns how the worker should form batches, if the sink can recognise a repeated [`Batch`]. Such a sink writes
    /// each record once.
    fn batching(&self) -> Option<BatchPolicy> {
        None
    }

    /// For a sink without [`Sink::batching`]: how long records are gathered, from all partitions, before they are written.
    fn buffering(&self) -> BatchPolicy {
        BatchPolicy::AT_ONCE
    }

    /// How many records one write gets at most, if `max.poll.records` has this value or none. A sink that gathers the
    /// records of several polls has a setting of its own for that.
    fn write_records_max(&self, max_poll_records: Option<usize>) -> Option<usize> {
        max_poll_records
    }

    /// For the built-in sinks: what happens when a captured table loses rows without delete records.
    fn truncate_handling(&self) -> TruncateHandling {
        TruncateHandling::NoCopy
    }

    /// For a sink that partitions records by arrival time: the name of the period that contains `now_us` (microseconds
    /// since the epoch). The records of a [`Batch`] have all arrived in one period.
    fn period(&self, now_us: i64) -> Option<String> {
        let _ = now_us;
        None
    }

    /// Whether a write that succeeds has done nothing for its tombstones. They do not count as written then.
    fn ignores_tombstones(&self) -> bool {
        false
    }

    /// A warning for the task's status. The worker asks for it after each write.
    fn status_warning(&self) -> Option<String> {
        None
    }

    /// How the write that has just failed may be retried.
    fn retry_hint(&self) -> RetryHint {
        match self.batching() {
            Some(_) => RetryHint::Unchanged,
            None => RetryHint::Divisible,
        }
    }

    /// Writes records of one topic; each partition's records are in order. They must be durable when this returns.
    /// They are repeated only if the task ends before their offsets are committed. `batch` is given if
    /// [`Sink::batching`] asks for it.
    ///
    /// # Errors
    /// [`ConnectError::Unavailable`]: the records are repeated later, as [`Sink::retry_hint`] allows.
    /// [`ConnectError::Record`]: a record cannot
    /// be accepted. The worker repeats the batch in halves until that record is alone, and `errors.tolerance` decides
    /// about it.
    fn put(
        &mut self,
        records: &[Record],
        batch: Option<&Batch>,
    ) -> impl Future<Output = Result<(), ConnectError>> + Send;

    /// The worker calls this in place of [`Sink::put`]. A task that has stalled may have lost its partitions, and its records
    /// would then overwrite newer ones. So by default, it asks `task` for a confirmation first. A sink with transactions
    /// asks just before its commit, while it holds the locks that the next owner needs. A sink whose system accepts and
    /// refuses each record by itself tells `task` about those.
    ///
    /// # Errors
    /// Those of `task`, and those of [`Sink::put`].
    fn put_for(
        &mut self,
        task: &mut dyn SinkTask,
        records: &[Record],
        batch: Option<&Batch>,
    ) -> impl Future<Output = Result<(), ConnectError>> + Send {
        async move {
            task.confirm().await?;
            self.put(records, batch).await
        }
    }
}

/// The operations that a sink may call on its task while it writes records (Kafka: `SinkTaskContext`).
pub trait SinkTask: Send {
    /// Fails if the task has lost its partitions.
    fn confirm(&mut self) -> Confirmation<'_>;

    /// Leaves out the record at this index, and writes it to the dead letter queue. Fails unless `errors.tolerance`
    /// allows that.
    fn leave_out(&mut self, at: usize, reason: String) -> Confirmation<'_>;

    /// Counts the record at this index as skipped, where a setting of the sink tolerates that without `errors.tolerance`.
    fn note_skipped(&mut self, at: usize) {
        let _ = at;
    }

    /// A name for exactly these records, by their topic ids, partitions and offsets. A retry has the same name. Unlike
    /// [`Batch::id`], it changes when the task is stopped or moves. `None` without a worker.
    fn write_id(&self) -> Option<String> {
        None
    }

    /// The id of a topic that the task reads; `None` without a worker, or if the brokers give none.
    fn topic_id(&self, topic: &Str) -> Option<Uuid> {
        let _ = topic;
        None
    }

    /// Whether an earlier attempt may have written these records under the same id.
    fn may_be_written(&self) -> bool {
        false
    }

    /// The generations of these records. A sink that names records by their offsets needs them.
    fn generations(&mut self) -> GenerationLookup<'_> {
        Box::pin(std::future::ready(Ok(Generations::default())))
    }

    /// Warns in the task's status that the destination may differ from its source, until the task is stopped or restarted.
    fn warn_of_difference(&mut self, cause: &str) {
        tracing::warn!("{cause}");
    }

    /// Says that the records of other topics may end the [`ConnectError::Record`] that this write returns. The worker then
    /// writes those first.
    fn postpone(&mut self) {}

    /// The topics that the connector reads, under the names that its transformations give them. With `topics.regex`, that
    /// includes the topics that these tables of the present topic's database will get.
    fn topics(&self, tables: &[&str]) -> Vec<Str> {
        let _ = tables;
        Vec::new()
    }

    /// The `source.connector` of the present topic's change events, such as `postgresql`, before any transformation.
    fn capture_connector(&self) -> Option<Str> {
        None
    }
}

/// A future that reads [`Generations`] from the cluster.
pub type GenerationLookup<'a> = Pin<Box<dyn Future<Output = Result<Generations, ConnectError>> + Send + 'a>>;

/// The *generation* of a cluster rises with each failover, but with no drill or planned switch. After one, new records take the offsets of those that were set aside,
/// which a sink may have written. Within a generation, an offset has only one record.
#[derive(Clone, Debug, Default)]
pub struct Generations {
    pub(crate) present: u64,
    pub(crate) records: Vec<u64>,
    /// The [first id](Generations::first_id) of the topic that each record was read from.
    pub(crate) topic_ids: Vec<Option<Uuid>>,
    /// The history that holds for the topic of the first record.
    pub(crate) history: Option<std::sync::Arc<klamm_client::key_generations::KeyGenerations>>,
}

impl Generations {
    /// The generation of the cluster.
    pub fn of_cluster(&self) -> u64 {
        self.present
    }

    /// A generation whose log has the record at this index of the write.
    pub fn of_record(&self, at: usize) -> u64 {
        self.records.get(at).copied().unwrap_or(0)
    }

    /// The id of the topic that this record was read from. A topic that is created again repeats its offsets, but not this.
    pub fn topic_id_of_record(&self, at: usize) -> Option<Uuid> {
        self.topic_ids.get(at).copied().flatten()
    }

    /// The id that the topic of a batch had before it was switched to this cluster, in which it has `id`.
    pub fn first_id(&self, topic: &str, id: Uuid) -> Uuid {
        (self.history.as_ref()).map_or(id, |history| history.first_id(topic, id))
    }
}

/// The name of a topic in a key that is made of topic, partition and offset. No topic has an `@` in its own name.
pub fn topic_in_generation(topic: &Str, generation: u64) -> Str {
    match generation {
        0 => topic.clone(),
        _ => format!("{topic}@{generation}").into(),
    }
}

/// A future that checks with the sink's consumer group whether the task still owns its partitions, and fails if it does
/// not.
pub type Confirmation<'a> = Pin<Box<dyn Future<Output = Result<(), ConnectError>> + Send + 'a>>;

/// A boxed future, for code that handles connectors of all types.
pub(crate) type BoxFuture<T> = Pin<Box<dyn Future<Output = T> + Send>>;
