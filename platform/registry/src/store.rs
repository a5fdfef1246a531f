//! [`Store`]: the state and its topic. One task reads the topic. A change first takes the [`WriterClaim`] on the topic,
//! reads all of it, decides, and writes; changes run one after the other.
//!
//! The store starts with the first request, and stops reading after some time without any.

use std::num::NonZeroUsize;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use std::time::Duration;

use bytes::Bytes;
use klamm_client::admin::{Admin, CleanupPolicy, NewTopic, TimeSpec};
use klamm_client::consumer::{ConsumedRecord, Consumer, ConsumerOptions, StartPosition};
use klamm_client::producer::{KeyValue, WriterClaim, is_lost};
use klamm_client::{CallFuture, Cluster, Error, Options};
use klamm_protocol::{ErrorCode, Str};
use klamm_support::clock::unix_ms;
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::task::JoinError;
use tokio::time::{Instant, timeout};

use crate::copy_budget::CopyBudget;
use crate::error::RegistryError;
use crate::memory;
use crate::record::Record;
use crate::registry::Decision;
use crate::state::State;

/// The default topic of Confluent's registry.
pub(crate) const TOPIC: Str = Str::from_static("_schemas");

/// All registries on one topic share this id, and so compete for the same claim.
const TRANSACTIONAL_ID: Str = Str::from_static("klamm-registry");

/// The time limit for reading up to the end of the topic.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// How long the broker waits for the next record before an empty response.
const POLL: Duration = Duration::from_secs(5);

/// The size of a response with records of the topic.
const FETCH_BYTES_MAX: i32 = 16 << 20;

/// Reading stops after this time without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

/// How often a decision is repeated because another node wrote first.
const ATTEMPTS: usize = 20;

/// A decision that took no longer than this is repeated while holding the write lock.
const QUICK_DECISION: Duration = Duration::from_millis(50);

/// After this many attempts, even a slow decision is repeated under the lock.
const UNLOCKED_ATTEMPTS: usize = 5;

/// The registry's state, with the reader and the writer of its topic. Clones share them.
#[derive(Clone)]
pub(crate) struct Store(Arc<StoreState>);

struct StoreState {
    options: Options,
    /// Locked only briefly. Longer work uses a clone of the `Arc`.
    state: RwLock<Arc<State>>,
    /// The position in the topic, and the error if reading has stopped.
    position: watch::Sender<ReadPosition>,
    cluster: Mutex<Option<Cluster>>,
    /// Locked during a change.
    writer: Mutex<Option<WriterClaim>>,
    /// Whether there was a request since the reader last checked.
    is_used: AtomicBool,
    was_denied: AtomicBool,
    /// The permits for blocking work: see [`Store::run_blocking`].
    blocking_permits: Arc<Semaphore>,
    copy_budget: Mutex<CopyBudget>,
    created: Instant,
}

/// How many blocking jobs run at the same time.
const BLOCKING_JOBS_MAX: usize = 2;

#[derive(Clone, Debug, Default)]
struct ReadPosition {
    offset: i64,
    /// Counts readers, to ignore late results of an earlier one.
    generation: u64,
    reader: ReaderState,
}

#[derive(Clone, Debug, Default, PartialEq)]
enum ReaderState {
    #[default]
    Idle,
    Reading,
    Failed(String),
}

fn store_error(error: &Error) -> RegistryError {
    match error {
        Error::TimedOut { .. } => RegistryError::TimedOut(error.to_string()),
        error if error.code() == Some(ErrorCode::MESSAGE_TOO_LARGE) => RegistryError::TooLarge,
        // As in Confluent's read-only mode. Clients would retry an error of the server.
        error if error.code() == Some(ErrorCode::POLICY_VIOLATION) => {
            RegistryError::NotPermitted(error.to_string())
        }
        error => RegistryError::Store(error.to_string()),
    }
}

impl Store {
    /// A store that has not started yet.
    pub(crate) fn new(options: Options) -> Store {
        Store(Arc::new(StoreState {
            options,
            state: RwLock::default(),
            position: watch::Sender::default(),
            cluster: Mutex::default(),
            writer: Mutex::default(),
            is_used: AtomicBool::new(false),
            was_denied: AtomicBool::new(false),
            blocking_permits: Arc::new(Semaphore::new(BLOCKING_JOBS_MAX)),
            copy_budget: Mutex::default(),
            created: Instant::now(),
        }))
    }

    /// The cluster with the topic.
    ///
    /// # Errors
    /// If no broker responds.
    pub(crate) async fn cluster(&self) -> Result<Cluster, RegistryError> {
        let mut cluster = self.0.cluster.lock().await;
        if let Some(cluster) = &*cluster {
            return Ok(cluster.clone());
        }
        let connected = Cluster::connect(self.0.options.clone())
            .await
            .map_err(|error| store_error(&error))?;
        Ok(cluster.insert(connected).clone())
    }

    /// Whether the topic exists.
    ///
    /// # Errors
    /// If no broker responds.
    pub(crate) async fn has_topic(&self) -> Result<bool, RegistryError> {
        match self.cluster().await?.leader(&TOPIC, 0).await {
            Ok(_) => Ok(true),
            Err(Error::NoTopic { .. }) => Ok(false),
            Err(error) => Err(store_error(&error)),
        }
    }

    /// Runs a query on the state. If something is not found, another node may have just written it: then this reads to
    /// the end of the topic, and tries again.
    ///
    /// # Errors
    /// The query's own error, or that of reading the topic.
    pub(crate) async fn query<T>(
        &self,
        run_query: impl Fn(&State) -> Result<T, RegistryError>,
    ) -> Result<T, RegistryError> {
        self.0.is_used.store(true, Ordering::Relaxed);
        if self.0.position.borrow().reader != ReaderState::Reading {
            self.catch_up().await?;
            return run_query(&self.read());
        }
        let outcome = run_query(&self.read());
        match outcome {
            Err(error) if error.status() == 404 => {
                let before = self.0.position.borrow().offset;
                self.catch_up().await?;
                if self.0.position.borrow().offset == before {
                    return Err(error);
                }
                run_query(&self.read())
            }
            outcome => outcome,
        }
    }

    /// Like [`Store::query`], on a blocking thread, for queries that parse schemas.
    ///
    /// # Errors
    /// Those of [`Store::query`].
    pub(crate) async fn query_blocking<T: Send + 'static>(
        &self,
        run_query: impl Fn(&State) -> Result<T, RegistryError> + Send + Sync + 'static,
    ) -> Result<T, RegistryError> {
        self.catch_up().await?;
        let state = self.snapshot();
        let outcome = self.run_blocking(move || run_query(&state)).await;
        outcome.map_err(|error| RegistryError::Store(format!("the request failed: {error}")))?
    }

    /// Calls `query`, or `query_blocking` if the query has to parse schemas, which with their references may have many megabytes.
    ///
    /// # Errors
    /// Those of [`Store::query`].
    pub(crate) async fn query_or_parse<T: Send + 'static>(
        &self,
        needs_parsing: bool,
        run_query: impl Fn(&State) -> Result<T, RegistryError> + Send + Sync + 'static,
    ) -> Result<T, RegistryError> {
        match needs_parsing {
            true => self.query_blocking(run_query).await,
            false => self.query(run_query).await,
        }
    }

    /// Runs work on a blocking thread. In the broker's process, these threads also read disks, so the
    /// registry uses only a few.
    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        // No error: the semaphore is never closed.
        let permit = Arc::clone(&self.0.blocking_permits).acquire_owned().await;
        // The work continues, and keeps its permit, even if its client disconnects.
        let work = move || {
            let _permit = permit;
            work()
        };
        tokio::task::spawn_blocking(work).await
    }

    fn read(&self) -> RwLockReadGuard<'_, Arc<State>> {
        self.0.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// The present state. While a caller holds it, the next record makes a copy.
    fn snapshot(&self) -> Arc<State> {
        Arc::clone(&self.read())
    }

    fn catch_up(&self) -> CallFuture<'_, (), RegistryError> {
        Box::pin(async move {
            self.0.is_used.store(true, Ordering::Relaxed);
            let cluster = self.cluster().await?;
            let topic_partition = (TOPIC, 0);
            let requested = [(topic_partition.clone(), TimeSpec::Latest)].into();
            let admin = Admin::new(cluster.clone());
            let found = match admin.offsets(&requested).await {
                Err(Error::NoTopic { .. }) => {
                    create_topic(&admin)
                        .await
                        .inspect_err(|error| self.note_denial(error))
                        .map_err(|error| store_error(&error))?;
                    admin.offsets(&requested).await
                }
                found => found,
            };
            let found = found
                .inspect_err(|error| self.note_denial(error))
                .map_err(|error| store_error(&error))?;
            let end = found
                .get(&topic_partition)
                .and_then(|found| found.offset)
                .unwrap_or(0);
            if end < self.0.position.borrow().offset {
                // The topic was deleted and created again.
                self.reset();
            }
            self.read_up_to(end, &cluster).await
        })
    }

    /// Notes for `was_denied` whether this failure is for a lack of rights. Any other failure clears that mark.
    fn note_denial(&self, error: &Error) {
        let is_denial = error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED);
        self.0.was_denied.store(is_denial, Ordering::Relaxed);
    }

    /// Whether the latest failure to read the topic was for a lack of rights.
    pub(crate) fn was_denied(&self) -> bool {
        self.0.was_denied.load(Ordering::Relaxed)
    }

    /// Starts again from an empty state.
    pub(crate) fn reset(&self) {
        self.0.position.send_modify(|position| {
            *self.0.state.write().unwrap_or_else(PoisonError::into_inner) = Arc::default();
            position.offset = 0;
            position.generation += 1;
            position.reader = ReaderState::Idle;
        });
    }

    /// Waits until the topic is read up to an offset.
    async fn read_up_to(&self, end: i64, cluster: &Cluster) -> Result<(), RegistryError> {
        let mut position = self.0.position.subscribe();
        self.0.position.send_if_modified(|position| {
            if position.reader == ReaderState::Reading {
                return false;
            }
            position.reader = ReaderState::Reading;
            position.generation += 1;
            tokio::spawn(read(self.clone(), cluster.clone(), position.clone()));
            true
        });
        let reached = position.wait_for(|now| now.offset >= end || now.reader != ReaderState::Reading);
        match timeout(READ_TIMEOUT, reached).await {
            Ok(Ok(now)) if now.offset >= end => Ok(()),
            Ok(Ok(now)) => Err(RegistryError::Store(match &now.reader {
                ReaderState::Failed(problem) => problem.clone(),
                _ => format!("{TOPIC} is being read anew"),
            })),
            // The sender exists as long as this store.
            Ok(Err(_)) => Err(RegistryError::Store("the registry stops".to_owned())),
            Err(_) => Err(RegistryError::TimedOut(format!(
                "{TOPIC} could not be read up to offset {end} in time"
            ))),
        }
    }

    /// Decides and writes the decision's records, as one atomic step.
    ///
    /// Comparing large schemas takes time. So the store decides before it takes the write lock, and decides
    /// again only if the state has changed since.
    ///
    /// # Errors
    /// The decision's own error, or that of reading or writing the topic.
    pub(crate) async fn change<T: Send + 'static>(
        &self,
        decide: impl Fn(&State) -> Decision<T> + Send + Sync + 'static,
    ) -> Result<T, RegistryError> {
        self.change_for(None, decide).await
    }

    /// Like [`Store::change`], for a request of a known size, whose records may copy more bytes than that from the
    /// state.
    ///
    /// # Errors
    /// Those of [`Store::change`] and of [`CopyBudget::charge`].
    pub(crate) async fn change_for<T: Send + 'static>(
        &self,
        mut sent_bytes: Option<usize>,
        decide: impl Fn(&State) -> Decision<T> + Send + Sync + 'static,
    ) -> Result<T, RegistryError> {
        let decide = Arc::new(decide);
        let cluster = self.cluster().await?;
        let mut last = None;
        for attempt in 0..ATTEMPTS {
            self.catch_up().await?;
            let (seen, began) = (self.read_position(), Instant::now());
            let mut decided = self.decide(&decide).await;
            let is_slow = began.elapsed() > QUICK_DECISION;

            let mut writer = self.0.writer.lock().await;
            if writer.is_none() {
                match self.claim(&cluster).await {
                    // A standby still tells a serializer the id of a schema that is registered.
                    Err(refusal @ RegistryError::NotPermitted(_)) => {
                        let (result, records) = decided?;
                        return if records.is_empty() {
                            Ok(result)
                        } else {
                            Err(refusal)
                        };
                    }
                    claim => *writer = Some(claim?),
                }
            }
            // If another node has taken the claim and written, the write below fails.
            self.catch_up().await?;
            if self.read_position() != seen {
                if is_slow && attempt < UNLOCKED_ATTEMPTS {
                    continue;
                }
                decided = self.decide(&decide).await;
            }
            let (run_query, records) = decided?;
            if records.is_empty() {
                return Ok(run_query);
            }
            if let Some(capacity_bytes) = memory::usable_bytes() {
                self.read().check_memory(&records, capacity_bytes)?;
            }
            let records = encode_records(&records);
            // Only the first attempt is charged.
            if let Some(sent_bytes) = sent_bytes.take() {
                let stored_bytes = records.iter().flat_map(|(_, value)| value).map(Bytes::len).sum();
                let mut copy_budget = self.0.copy_budget.lock().await;
                copy_budget.charge(sent_bytes, stored_bytes, self.0.created.elapsed())?;
            }
            // Take the claim out, so that a request that is cancelled during its write drops it. The broker
            // would treat later records with the same sequence number as duplicates, and not write them.
            let Some(mut claim) = writer.take() else { continue };
            match claim.write(&records, unix_ms()).await {
                Ok(offset) => {
                    *writer = Some(claim);
                    let count = i64::try_from(records.len()).unwrap_or(i64::MAX);
                    self.read_up_to(offset + count, &cluster).await?;
                    return Ok(run_query);
                }
                Err(error) => {
                    last = Some(store_error(&error));
                    if !is_lost(&error) {
                        break;
                    }
                }
            }
        }
        Err(last.unwrap_or_else(|| RegistryError::Store("other nodes write all the time".to_owned())))
    }

    /// The read position in the topic. The state is unchanged as long as this is.
    fn read_position(&self) -> (u64, i64) {
        let position = self.0.position.borrow();
        (position.generation, position.offset)
    }

    /// Runs `decide` on the current state, on a blocking thread.
    async fn decide<T: Send + 'static>(
        &self,
        decide: &Arc<impl Fn(&State) -> Decision<T> + Send + Sync + 'static>,
    ) -> Decision<T> {
        let (state, decide) = (self.snapshot(), Arc::clone(decide));
        let decided = self.run_blocking(move || decide(&state)).await;
        decided.map_err(|error| RegistryError::Store(format!("deciding failed: {error}")))?
    }

    /// Takes the claim, and reads everything that others wrote before.
    fn claim<'a>(&'a self, cluster: &'a Cluster) -> CallFuture<'a, WriterClaim, RegistryError> {
        Box::pin(async move {
            // This creates the topic if necessary.
            self.catch_up().await?;
            if let Err(error) = Admin::new(cluster.clone())
                .keep_state(&TOPIC, CleanupPolicy::Compact)
                .await
            {
                let problem = format!("{TOPIC} needs cleanup.policy=compact to keep the schemas: {error}");
                // A registry that already has schemas keeps running despite the error, because its producers depend on
                // it.
                if self.0.position.borrow().offset == 0 {
                    return Err(RegistryError::Store(problem));
                }
                tracing::error!("schema registry: {problem}");
            }
            let claimed = WriterClaim::make(cluster, TOPIC, 0, &TRANSACTIONAL_ID).await;
            let mut claim = claimed.map_err(|error| store_error(&error))?;
            // The claim takes effect with this record. It repeats the highest ids, in case compaction removes the old
            // one.
            let ids = Record::Ids(self.read().ids());
            let offset = claim.write(&encode_records(&[ids]), unix_ms()).await;
            let offset = offset.map_err(|error| store_error(&error))?;
            self.read_up_to(offset + 1, cluster).await?;
            Ok(claim)
        })
    }
}

fn encode_records(records: &[Record]) -> Vec<KeyValue> {
    let records = records.iter().map(Record::write);
    records
        .map(|(key, value)| (Bytes::from(key), value.map(Bytes::from)))
        .collect()
}

async fn create_topic(admin: &Admin) -> Result<(), Error> {
    let topic = NewTopic {
        name: TOPIC,
        partitions: Some(1),
        configs: CleanupPolicy::Compact.configs(),
        ..Default::default()
    };
    admin.create_replicated(topic).await?;
    admin.topic(&TOPIC).await.map(|_| ())
}

/// Reads the topic from a position on, until there are no more requests.
async fn read(store: Store, cluster: Cluster, from: ReadPosition) {
    // Each record of a response has its own copy of a text, as bytes and parsed, until it is applied.
    let fitting_bytes = memory::capacity_bytes().and_then(|bytes| i32::try_from(bytes / 4).ok());
    let max_bytes = fitting_bytes.map_or(FETCH_BYTES_MAX, |bytes| bytes.min(FETCH_BYTES_MAX));
    let options = ConsumerOptions {
        max_wait: POLL,
        max_bytes,
        partition_max_bytes: max_bytes,
        ..Default::default()
    };
    let mut consumer = Consumer::new(&cluster, options);
    let start = if from.offset == 0 {
        StartPosition::Time(TimeSpec::Earliest)
    } else {
        StartPosition::Offset(from.offset)
    };
    consumer.assign([((TOPIC, 0), start)]);
    let mut used = Instant::now();
    let ended = loop {
        let records = match consumer
            .poll(POLL)
            .await
            .inspect_err(|error| store.note_denial(error))
        {
            Ok(records) => records,
            Err(error) => break ReaderState::Failed(format!("reading {TOPIC}: {error}")),
        };
        let records = parse(records).await;
        let next = consumer.positions().get(&(TOPIC, 0)).copied();
        let is_current = store.0.position.send_if_modified(|position| {
            if position.generation != from.generation {
                return false;
            }
            store.apply(records);
            position.offset = position.offset.max(next.unwrap_or(0));
            true
        });
        if !is_current {
            return;
        }
        if store.0.is_used.swap(false, Ordering::Relaxed) {
            used = Instant::now();
        } else if used.elapsed() >= IDLE_TIMEOUT {
            break ReaderState::Idle;
        }
    };
    if let ReaderState::Failed(problem) = &ended {
        tracing::warn!("schema registry: {problem}");
    }
    store.0.position.send_if_modified(|position| {
        let is_current = position.generation == from.generation;
        if is_current {
            position.reader = ended;
        }
        is_current
    });
}

/// Parses records in equal parts on all processors, since at the start there may be 100,000.
async fn parse(mut records: Vec<ConsumedRecord>) -> Vec<(i64, Record)> {
    let processors = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    let part = records.len().div_ceil(processors);
    let mut tasks = Vec::new();
    while !records.is_empty() {
        let rest = records.split_off(part.min(records.len()));
        let part = std::mem::replace(&mut records, rest);
        tasks.push(tokio::task::spawn_blocking(move || parse_chunk(&part)));
    }
    let mut all = Vec::new();
    for task in tasks {
        all.extend(task.await.unwrap_or_default());
    }
    all
}

fn parse_chunk(records: &[ConsumedRecord]) -> Vec<(i64, Record)> {
    let records = records.iter().filter_map(|record| {
        let read = Record::read(record.key.as_ref()?, record.value.as_deref())?;
        Some((record.offset, read))
    });
    records.collect()
}

impl Store {
    fn apply(&self, records: Vec<(i64, Record)>) {
        let mut state = self.0.state.write().unwrap_or_else(PoisonError::into_inner);
        let state = Arc::make_mut(&mut state);
        for (offset, record) in records {
            if let Err(problem) = state.apply(record) {
                tracing::warn!(
                    "schema registry: the record at offset {offset} of {TOPIC} is left out: {problem}"
                );
            }
        }
        memory::set_used_bytes(state.memory_bytes());
    }
}
