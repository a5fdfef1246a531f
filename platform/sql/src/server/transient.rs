//! Transient queries, whose rows go to a client. A push query continues as records arrive, and a pull query ends after
//! the existing rows.
//!
//! They read the topics directly, or a materialized table on this node (`materialized`), so any node can serve all
//! keys.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use bytes::Bytes;
use klamm_client::admin::{OffsetTarget, TimeSpec};
use klamm_client::consumer::{Consumer, StartPosition};
use klamm_client::{Admin, Cluster};
use klamm_http::acl::Operation;
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use klamm_support::clock::unix_ms;
use serde::Serialize;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::timeout;

use super::added_partitions::AddedPartitions;
use super::entities::RestError;
use super::error::ServerError;
use super::event_time::EventTimeOrder;
use super::materialized::MaterializedTables;
use super::memory::{MemoryReservation, check_memory, record_cache, unsent_rows_bytes};
use super::node::{RESERVED_QUERIES, Server, TRANSIENT_QUERIES_MAX};
use super::partition_group::{IDLE_POLL_TIMEOUT, PartitionGroup};
use super::processing_log::{ErrorCounts, ErrorOrigin};
use super::schemas::SchemaCache;
use super::services::QueryServices;
use super::system::{random_u64, spawn_thread};
use super::table_copies::Backfill;
use super::table_history::check_table_history;
use super::thread_pool;
use super::transient_store::TransientStore;
use super::watermark::{InputScheduler, NextInput, Stage, UpstreamObserver, WaitReporter};
use crate::catalog::DataSource;
use crate::engine::{
    InputOrigin, InputRecord, MemoryStore, RecordCache, RowEvent, Task, TaskOutput, TaskResult, Topology,
};
use crate::format::Column;
use crate::language::SourceKind;
use crate::lookup;
use crate::plan::{KeyColumn, QueryPlan};
use crate::settings::Settings;
use crate::value::{Row, Value};

/// How long the record cache holds a row back while the query is catching up. A client should get each change within a second.
const FLUSH_INTERVAL: Duration = Duration::from_millis(500);

/// How many rows of a query wait for its client.
const UNSENT_ROWS_MAX: usize = 256;

/// State that may move to the disk does so at this size, or earlier if its pool is full.
const SPILL_BYTES: usize = 4 << 20;

/// The poll timeout while records wait for a watermark. A Fetch with only a transaction marker does not end a poll.
const WAITING_POLL_TIMEOUT: Duration = Duration::from_millis(20);

/// Which records of streams a query reads. Tables are always read from their first one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadRange {
    /// Only records that arrive after the query starts.
    New,
    /// Existing and new records.
    All,
    /// Only the records that exist when the query starts, as for a pull query.
    Present,
    /// The last n offsets of each partition, as for a dry run.
    Sample(u32),
}

/// A row, or the error that ended the query.
pub(crate) type RowResult = Result<ResultRow, String>;

/// A row for a client.
pub(crate) struct ResultRow {
    pub row: Row,
    /// Whether the row was deleted from its table. Only the columns of its key have values then.
    pub is_tombstone: bool,
    /// Its share of [`QueryExecutor::unsent`].
    _unsent: Option<OwnedSemaphorePermit>,
}

/// A handle to a running push or pull query.
pub(crate) struct TransientQuery {
    pub id: String,
    pub columns: Vec<Column>,
    /// The names that identify a row, in a pull query of a table.
    pub key: Vec<String>,
    /// The query's rows. The channel closes when the query ends.
    pub rows: mpsc::Receiver<RowResult>,
    /// Sent before `rows` closes.
    pub tally: oneshot::Receiver<QueryStats>,
    pub extent: ReadRange,
    /// How many more rows its LIMIT allows the client.
    pub limit: Option<u64>,
    /// Whether the client gets the notices that the query waits.
    pub shows_waits: bool,
    waits: mpsc::Receiver<String>,
    ended: Arc<AtomicBool>,
}

/// What a node knows about one of its transient queries.
pub(crate) struct TransientEntry {
    /// Cancels the query.
    pub ended: Arc<AtomicBool>,
    user: Option<Arc<str>>,
    /// The notice that it waits, for as long as it does.
    wait: Option<watch::Receiver<Option<String>>>,
}

impl TransientQuery {
    /// Takes the notice that the query has begun to wait. If there is none, the task is woken for the next one.
    pub(crate) fn poll_wait(&mut self, context: &mut Context<'_>) -> Option<String> {
        match self.shows_waits.then(|| self.waits.poll_recv(context))? {
            Poll::Ready(notice) => notice,
            Poll::Pending => None,
        }
    }

    /// Returns a warning if some records could not be read. Call it after the last row.
    pub(crate) fn warning(&mut self) -> Option<String> {
        self.tally.try_recv().ok()?.faults.unreadable()
    }
}

impl Drop for TransientQuery {
    /// Cancels the query, because the client has disconnected or has all rows.
    fn drop(&mut self) {
        self.ended.store(true, Ordering::Relaxed);
    }
}

/// The records that a query has processed.
#[derive(Default, Serialize)]
pub(crate) struct QueryStats {
    read: u64,
    #[serde(flatten)]
    faults: ErrorCounts,
}

/// Handles a request on the client thread pool. There it can parse, plan and start a lookup without spawning a thread,
/// which would take longer than the lookup itself.
pub(crate) async fn run_on_client_pool(request: Request, next: Next) -> Result<Response, RestError> {
    let response = thread_pool::CLIENT_POOL.run(next.run(request)).await;
    response.map_err(|error| RestError::generic(50000, error.to_string()))
}

/// The memory for a query with a thread of its own, which holds the permit until it ends.
///
/// # Errors
/// If there is none.
pub(crate) fn thread_memory() -> Result<MemoryReservation, RestError> {
    let memory = MemoryReservation::for_task();
    memory.map_err(|error| RestError::generic(40003, format!("The query cannot start: {error}")))
}

impl Server {
    /// Registers a new transient query, and returns its id and its cancellation flag.
    ///
    /// # Errors
    /// Fails if too many are running.
    pub(crate) fn admit(&self) -> Result<(String, Arc<AtomicBool>), RestError> {
        let mut shared = self.shared();
        shared
            .transient
            .retain(|_, entry| Arc::strong_count(&entry.ended) > 1);
        let user = self.principal();
        let has_query = shared.transient.values().any(|entry| entry.user == user);
        if shared.transient.len() >= TRANSIENT_QUERIES_MAX + if has_query { 0 } else { RESERVED_QUERIES } {
            let message =
                format!("There are {TRANSIENT_QUERIES_MAX} queries of clients, and no more may run");
            return Err(RestError::generic(40003, message));
        }
        let ended = Arc::new(AtomicBool::new(false));
        let id = format!("transient_{:016x}", random_u64());
        let entry = TransientEntry {
            ended: Arc::clone(&ended),
            user,
            wait: None,
        };
        shared.transient.insert(id.clone(), entry);
        Ok((id, ended))
    }

    /// A notice for each of the user's push queries on this node that waits.
    pub(crate) fn push_query_waits(&self) -> Vec<String> {
        let user = self.principal();
        let shared = self.shared();
        let running = shared
            .transient
            .values()
            .filter(|entry| Arc::strong_count(&entry.ended) > 1);
        let own = running.filter(|entry| entry.user == user);
        own.filter_map(|entry| entry.wait.as_ref()?.borrow().clone())
            .collect()
    }

    fn principal(&self) -> Option<Arc<str>> {
        let account = self.services.account.as_ref();
        account.map(|account| Arc::clone(account.identity().principal()))
    }

    /// Starts a query. One that reads topics gets its own thread.
    ///
    /// # Errors
    /// If too many are running, or the user may not read a source.
    pub(crate) fn start_transient(
        &self,
        plan: QueryPlan,
        extent: ReadRange,
        settings: &Settings,
    ) -> Result<TransientQuery, RestError> {
        // Check the user's rights here, because a materialized table is read without a Fetch that the brokers could
        // refuse.
        let topology = Arc::new(Topology::new(&plan.root));
        for source in topology.inputs.iter().filter_map(|input| input.from.source()) {
            let allowed = self.require(Operation::Read, &source.topic);
            allowed.map_err(|denial| RestError::generic(40300, denial))?;
        }
        let (id, ended) = self.admit()?;
        let (sender, rows) = mpsc::channel(UNSENT_ROWS_MAX);
        let (stats_sender, tally) = oneshot::channel();
        let (client, waits) = mpsc::channel(1);
        let (node, wait) = watch::channel(None);
        if let Some(entry) = self.shared().transient.get_mut(&id) {
            entry.wait = Some(wait);
        }
        let reporter = WaitReporter::new(client, node);
        let settings = settings.clone();
        let metastore = self.metastore();
        let table = metastore.catalog.get(&plan.sources[0]).cloned();
        let table = table.filter(|source| extent == ReadRange::Present && source.kind == SourceKind::Table);
        let key = table.iter().flat_map(|table| {
            let bounds = table
                .window
                .map(|_| ["WINDOWSTART", "WINDOWEND"])
                .into_iter()
                .flatten();
            table.key.iter().map(|column| column.name.as_str()).chain(bounds)
        });
        let started = TransientQuery {
            id: id.clone(),
            columns: plan.value.clone(),
            key: key.map(str::to_owned).collect(),
            rows,
            tally,
            extent,
            limit: plan.limit,
            shows_waits: false,
            waits,
            ended: Arc::clone(&ended),
        };
        let (mut services, tables) = (
            self.services.for_sources(&metastore, &plan.sources),
            Arc::clone(&self.tables),
        );
        // A dry run writes nothing.
        services.log.take_if(|_| matches!(extent, ReadRange::Sample(_)));
        let memory = table.is_none().then(thread_memory).transpose()?;
        let spawned = match table.is_some() {
            true => thread_pool::CLIENT_POOL.spawn(async move {
                let mut reader =
                    QueryExecutor::new(id, &services, &plan, Arc::clone(&topology), ended, sender);
                let read = match topology.inputs[0].from.source() {
                    Some(table) => reader.look_up(&tables, table).await,
                    None => Ok(()),
                };
                reader.finish(read, stats_sender).await;
            }),
            false => spawn_thread("sql-client", async move || {
                let mut reader = QueryExecutor::new(id, &services, &plan, topology, ended, sender);
                reader.cache = record_cache(plan.cache_bytes(&settings));
                let read = services
                    .while_logged_in(reader.read_topics(extent, &settings, reporter))
                    .await;
                reader.finish(read, stats_sender).await;
                drop(memory);
            })
            .map(drop),
        };
        spawned.map_err(|error| RestError::generic(50000, error.to_string()))?;
        Ok(started)
    }
}

struct QueryExecutor<'a> {
    id: String,
    services: &'a QueryServices,
    plan: &'a QueryPlan,
    topology: Arc<Topology>,
    schemas: SchemaCache,
    task: Task,
    state: TransientStore,
    /// Whether the state holds copies of input records, which no change of the statement would make smaller.
    may_spill: bool,
    /// The memory of the state.
    share: MemoryReservation,
    cache: RecordCache,
    /// When the cache got the first of its rows.
    cached_since: Option<Instant>,
    left: u64,
    ended: Arc<AtomicBool>,
    rows: mpsc::Sender<RowResult>,
    /// Bounds the bytes of the rows that wait for the client.
    unsent: Arc<Semaphore>,
    tally: QueryStats,
}

impl<'a> QueryExecutor<'a> {
    fn new(
        id: String,
        services: &'a QueryServices,
        plan: &'a QueryPlan,
        topology: Arc<Topology>,
        ended: Arc<AtomicBool>,
        rows: mpsc::Sender<RowResult>,
    ) -> QueryExecutor<'a> {
        let mut state = TransientStore::Memory(MemoryStore::default());
        QueryExecutor {
            id,
            services,
            plan,
            task: Task::new(Arc::clone(&topology), random_u64(), &mut state)
                .until(Arc::clone(&ended))
                .with_memory_check(check_memory),
            may_spill: topology.traits(None).joins,
            topology,
            schemas: SchemaCache::new(&services.registry),
            state,
            share: MemoryReservation::new(),
            cache: RecordCache::default(),
            cached_since: None,
            left: plan.limit.unwrap_or(u64::MAX),
            ended,
            rows,
            unsent: Arc::new(Semaphore::new(unsent_rows_bytes())),
            tally: QueryStats::default(),
        }
    }

    async fn finish(self, read: Result<(), ServerError>, stats_sender: oneshot::Sender<QueryStats>) {
        // Free the state first: the client may be slow to take the error.
        drop((self.state, self.cache, self.share));
        // The client may have gone.
        if let Err(failure) = read {
            let _ = self.rows.send(Err(failure.to_string())).await;
        }
        let _ = stats_sender.send(self.tally);
    }

    fn is_over(&self) -> bool {
        self.left == 0 || self.ended.load(Ordering::Relaxed)
    }

    /// Fails if a finite query was cancelled before its LIMIT, so that the client does not mistake a partial result for
    /// a complete one.
    fn check_whole(&self) -> Result<(), ServerError> {
        match self.left > 0 && self.ended.load(Ordering::Relaxed) {
            true => Err(ServerError::Unavailable("The query was ended".to_owned())),
            false => Ok(()),
        }
    }

    /// Serves a pull query from the materialized table.
    async fn look_up(&mut self, tables: &MaterializedTables, table: &DataSource) -> Result<(), ServerError> {
        let (mut spans, mut is_first) = (
            VecDeque::from(lookup::key_spans(&self.plan.root, table, unix_ms())),
            true,
        );
        while !spans.is_empty() && !self.is_over() {
            let (rows, left, faults) = {
                let mut page =
                    std::pin::pin!(tables.read(self.services, table, &spans, std::mem::take(&mut is_first)));
                loop {
                    match timeout(IDLE_POLL_TIMEOUT, &mut page).await {
                        Ok(page) => break page?,
                        Err(_) => self.check_whole()?,
                    }
                }
            };
            (spans, self.tally.faults) = (left, faults);
            for row in rows {
                if self.is_over() {
                    break;
                }
                let (partition, offset) = table.partition_and_offset(&row);
                let record = InputRecord {
                    partition,
                    offset,
                    ..InputRecord::default()
                };
                let event = RowEvent {
                    key: None,
                    window: None,
                    row: Some(row),
                    before: None,
                    timestamp: 0,
                    headers: record.headers.clone(),
                };
                let mut done = TaskResult::default();
                self.task.run(0, event, unix_ms(), &mut self.state, &mut done);
                self.deliver(done, &table.topic, Some(table), &record).await?;
            }
        }
        self.check_whole()
    }

    async fn read_topics(
        &mut self,
        extent: ReadRange,
        settings: &Settings,
        mut reporter: WaitReporter,
    ) -> Result<(), ServerError> {
        let cluster = Cluster::connect(self.services.options.clone()).await?;
        let admin = Admin::new(cluster.clone());
        let starts = start_positions(&admin, &self.topology, extent).await?;
        let mut topic_partitions: Vec<TopicPartition> = starts
            .iter()
            .map(|(topic_partition, _)| topic_partition.clone())
            .collect();
        let mut scheduler = InputScheduler::new(PartitionGroup::new(topic_partitions.clone()), |_| None);
        let mut backfill = Backfill::new(self.services, &self.topology);
        let mut consumer = backfill.consumer(&cluster, starts);
        let is_finite = matches!(extent, ReadRange::Present | ReadRange::Sample(_));
        // Fix the end offsets first, because producers may write faster than this query reads.
        let mut ends = BTreeMap::new();
        if is_finite {
            let all = topic_partitions.iter().cloned().collect();
            ends = admin.targets(&all, OffsetTarget::Time(TimeSpec::Latest)).await?;
        }
        let mut upstream = None;
        if extent == ReadRange::All {
            check_table_history(self.services, &self.topology).await?;
        }
        let traits = self.topology.traits(None);
        let reads_table = self.topology.inputs.iter().any(|input| input.is_table);
        if !is_finite && (traits.compares_times() || traits.aggregates_by_offset || reads_table) {
            let stage = Stage::of_push_query(&self.topology, settings);
            upstream = Some(UpstreamObserver::start(self.services, vec![stage]).await?);
        }
        let order = EventTimeOrder::new(&self.topology);
        let mut added = AddedPartitions::new();
        while !(self.is_over() || is_finite && scheduler.lag() == Some(0)) {
            scheduler.set_clock(unix_ms());
            if let Some(upstream) = &mut upstream {
                upstream.update_plans().await?;
                scheduler.set_plan(upstream.plan(0));
                let merges_table = upstream.plan(0).inputs.iter().any(|input| input.merges_table);
                self.may_spill |= scheduler.sorts() || merges_table;
            }
            if !scheduler.can_buffer() {
                let missed = fetch_more(
                    &mut scheduler,
                    &mut consumer,
                    &mut backfill,
                    &ends,
                    &order,
                    &mut self.schemas,
                )
                .await?;
                self.tally.faults.note_missed(&self.id, missed).await;
            }
            if let Some(upstream) = &mut upstream {
                scheduler.buffer_fetched(&mut self.state);
                upstream.observe(&mut [&mut scheduler]).await;
            }
            self.process_ready(&mut scheduler, &topic_partitions).await?;
            scheduler.prepare_commit(&self.task, &mut self.state);
            self.bound_memory().await?;
            if !is_finite {
                reporter.report(&self.id, &scheduler);
            }
            if scheduler.lag() == Some(0) || self.is_flush_due() {
                self.flush_cache().await;
            }
            if !is_finite
                && scheduler.lag() == Some(0)
                && let Some(starts) = added.check(&admin, &topic_partitions, &mut consumer).await
            {
                topic_partitions = starts.iter().map(|(input, _)| input.clone()).collect();
                scheduler = InputScheduler::new(PartitionGroup::new(topic_partitions.clone()), |_| None);
                consumer = backfill.consumer(&cluster, starts);
            }
        }
        if is_finite { self.check_whole() } else { Ok(()) }
    }

    /// Does all the work that the scheduler has. The parts of a large output follow each other, so that only one is in
    /// memory.
    async fn process_ready(
        &mut self,
        scheduler: &mut InputScheduler,
        topic_partitions: &[TopicPartition],
    ) -> Result<(), ServerError> {
        let topology = Arc::clone(&self.topology);
        let no_record = InputRecord {
            offset: -1,
            ..InputRecord::default()
        };
        let first_source = &self.plan.sources[0];
        while !self.is_over() {
            match scheduler.next(&mut self.task, &mut self.state) {
                None => break,
                Some(NextInput::Resume) => {
                    let done = self.task.resume(unix_ms(), &mut self.state);
                    self.complete(done, first_source, None, &no_record).await?;
                }
                // Each sub-topology first gets the rows of those that write to it.
                Some(NextInput::CloseWindows(time_ms)) => {
                    for part in (0..topology.parts).rev() {
                        let done = self.task.close_windows(part, time_ms, unix_ms(), &mut self.state);
                        self.complete(done, first_source, None, &no_record).await?;
                    }
                }
                Some(NextInput::Record(timed)) => {
                    let (topic, _) = &topic_partitions[timed.input];
                    self.tally.read += 1;
                    for (at, input) in topology.inputs.iter().enumerate() {
                        if let Some(source) = input.from.source().filter(|source| *source.topic == **topic) {
                            let done = self.process(at, Some(source), &timed.record).await?;
                            scheduler.on_processed(&timed, input.is_table, &done);
                            self.complete(done, topic, Some(source), &timed.record).await?;
                        }
                    }
                }
            }
        }
        Ok(())
    }

    async fn process(
        &mut self,
        input: usize,
        source: Option<&DataSource>,
        record: &InputRecord,
    ) -> Result<TaskResult, ServerError> {
        let process = |record: &InputRecord, decoded| {
            self.task
                .process(input, record, decoded, unix_ms(), &mut self.state)
        };
        self.schemas.process(source, record, process).await
    }

    /// Delivers a result, and processes what it sends to repartition topics. The same task handles all keys.
    async fn complete(
        &mut self,
        done: TaskResult,
        topic: &str,
        source: Option<&DataSource>,
        first: &InputRecord,
    ) -> Result<(), ServerError> {
        let mut waiting = VecDeque::from(self.deliver(done, topic, source, first).await?);
        while let Some((input, record)) = waiting.pop_front().filter(|_| !self.is_over()) {
            let done = self.process(input, None, &record).await?;
            waiting.extend(self.deliver(done, topic, None, first).await?);
        }
        self.task.prepare_commit(&mut self.state);
        if self.is_flush_due() {
            self.flush_cache().await;
        }
        self.bound_memory().await
    }

    fn is_flush_due(&self) -> bool {
        self.cached_since
            .is_some_and(|since| since.elapsed() >= FLUSH_INTERVAL)
    }

    async fn flush_cache(&mut self) {
        self.cached_since = None;
        let rows = self.cache.flush();
        self.send(rows).await;
    }

    /// Reserves memory for the state and the cache, and frees some if the pool has too little.
    ///
    /// It first sends the cached rows to the client, and then moves the state to the disk if that is allowed.
    /// Large state that may move does so even if the pool has room.
    async fn bound_memory(&mut self) -> Result<(), ServerError> {
        self.state.maintain()?;
        let state_bytes = self.state.reserved_bytes();
        let is_large = self.may_spill && state_bytes > SPILL_BYTES;
        if !is_large && self.share.hold(state_bytes + self.cache.bytes()).is_ok() {
            return Ok(());
        }
        self.flush_cache().await;
        if self.may_spill {
            self.state.spill(&self.services.state)?;
        }
        self.share
            .hold(self.state.reserved_bytes())
            .map_err(ServerError::Message)
    }

    /// Sends a record's result rows to the client, and counts its errors. Returns the records for repartition topics,
    /// each with the index of its input.
    async fn deliver(
        &mut self,
        done: TaskResult,
        topic: &str,
        source: Option<&DataSource>,
        record: &InputRecord,
    ) -> Result<Vec<(usize, InputRecord)>, ServerError> {
        // The results of a cancelled task are invalid.
        if self.is_over() {
            return Ok(Vec::new());
        }
        if let Some(failure) = done.failure {
            return Err(ServerError::Message(failure));
        }
        self.state.maintain()?;
        for record_error in &done.faults {
            let origin = ErrorOrigin {
                query: &self.id,
                topic,
                source,
                record,
            };
            self.tally
                .faults
                .note(record_error, origin, self.services.log.as_ref())
                .await;
        }
        let mut outputs = done.outputs;
        self.cache.absorb(&mut outputs);
        self.cached_since = (self.cache.bytes() > 0).then(|| self.cached_since.unwrap_or_else(Instant::now));
        Ok(self.send(outputs).await)
    }

    /// Sends the result rows among `outputs` to the client. Returns the records for repartition topics,
    /// each with the index of its input.
    async fn send(&mut self, outputs: Vec<TaskOutput>) -> Vec<(usize, InputRecord)> {
        let mut through = Vec::new();
        for output in outputs {
            match output {
                TaskOutput::Row(event) => {
                    if let Some(mut change) = result_row(self.plan, event).filter(|_| !self.is_over()) {
                        change._unsent = reserve_for(&change.row, &self.unsent).await;
                        // A client that has gone has also ended the query.
                        let _ = self.rows.send(Ok(change)).await;
                        self.left -= 1;
                    }
                }
                TaskOutput::Repartition {
                    repartition,
                    key,
                    value,
                    timestamp,
                    headers,
                } => {
                    let record = InputRecord {
                        partition: 0,
                        offset: 0,
                        timestamp,
                        key: key.map(Bytes::from),
                        value: Some(value.into()),
                        headers,
                    };
                    through.extend(self.topology.reader_of(repartition).map(|input| (input, record)));
                }
            }
        }
        through
    }
}

/// Converts an event to a row for the client. Returns `None` for a deletion if the client receives no tombstones.
fn result_row(plan: &QueryPlan, event: RowEvent) -> Option<ResultRow> {
    let is_tombstone = event.row.is_none();
    let value = |column: &Option<KeyColumn>| match column.as_ref()? {
        KeyColumn::Part(at) => event.key.as_ref()?.get(*at).cloned(),
        KeyColumn::WindowStart => Some(Value::BigInt(event.window?.0)),
        KeyColumn::WindowEnd => Some(Value::BigInt(event.window?.1)),
    };
    let row = match event.row {
        Some(row) => row,
        None => plan
            .tombstone
            .as_ref()?
            .iter()
            .map(|column| value(column).unwrap_or_default())
            .collect(),
    };
    Some(ResultRow {
        row,
        is_tombstone,
        _unsent: None,
    })
}

/// Waits until the client has taken enough rows. A row that is larger than the bound waits for all others.
async fn reserve_for(row: &[Value], unsent: &Arc<Semaphore>) -> Option<OwnedSemaphorePermit> {
    let (bytes_max, mut left) = (unsent_rows_bytes(), unsent_rows_bytes());
    let fits = row.iter().all(|value| value.fits(&mut left));
    let bytes = if fits { bytes_max - left } else { bytes_max };
    // The length of the channel bounds small rows.
    if bytes <= bytes_max / UNSENT_ROWS_MAX {
        return None;
    }
    let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
    Arc::clone(unsent).acquire_many_owned(bytes).await.ok()
}

/// Fetches more records. For a partition in `ends`, ignores the records from that offset on. Returns the offsets that the
/// query misses.
async fn fetch_more(
    scheduler: &mut InputScheduler,
    consumer: &mut Consumer,
    backfill: &mut Backfill,
    ends: &BTreeMap<TopicPartition, i64>,
    order: &EventTimeOrder,
    schemas: &mut SchemaCache,
) -> Result<BTreeMap<TopicPartition, Range<i64>>, ServerError> {
    let end_of = |topic_partition: &TopicPartition| ends.get(topic_partition).copied().unwrap_or(i64::MAX);
    backfill.hold(&mut scheduler.partition_group, consumer);
    for (topic_partition, next) in consumer.positions() {
        if next >= end_of(&topic_partition) && consumer.lag(&topic_partition).is_some() {
            consumer.hold(&topic_partition, true);
        }
    }
    let within = if backfill.has_work() || scheduler.sorts() && scheduler.lag() != Some(0) {
        WAITING_POLL_TIMEOUT
    } else {
        IDLE_POLL_TIMEOUT
    };
    let mut records = consumer.poll(within).await?;
    let missed = backfill.fill(consumer, &mut records).await?;
    let now_ms = unix_ms();
    for record in records {
        if record.offset < end_of(&(record.topic.clone(), record.partition)) {
            let sorts = scheduler.sorts();
            order
                .push(record, &mut scheduler.partition_group, sorts, now_ms, schemas)
                .await?;
        }
    }
    let partition_group = &mut scheduler.partition_group;
    partition_group.count_memory(consumer);
    let positions = consumer.positions();
    partition_group.set_positions(|topic_partition| positions.get(topic_partition).copied());
    partition_group.set_unfetched(|topic_partition| {
        let left = end_of(topic_partition).saturating_sub(*positions.get(topic_partition)?);
        Some(consumer.lag(topic_partition)?.min(left.max(0)))
    });
    let checked_at_ms = partition_group.checked_at_ms(consumer);
    scheduler.set_clock(unix_ms());
    scheduler.set_checked(checked_at_ms);
    Ok(missed)
}

/// The partitions of a query's sources, those of tables first, and where to begin in them.
async fn start_positions(
    admin: &Admin,
    topology: &Topology,
    extent: ReadRange,
) -> Result<Vec<(TopicPartition, StartPosition)>, ServerError> {
    let mut inputs: Vec<_> = topology.inputs.iter().map(|input| &input.from).collect();
    inputs.sort_by_key(|from| !from.is_table());
    let (mut starts, mut topics) = (Vec::new(), BTreeSet::new());
    for from in inputs {
        let topic_partitions = match from {
            InputOrigin::Source(source) if topics.insert(&source.topic) => {
                partitions(admin, &source.topic).await?
            }
            _ => continue,
        };
        let start = match extent {
            _ if from.is_table() => TimeSpec::Earliest,
            ReadRange::All | ReadRange::Present => TimeSpec::Earliest,
            ReadRange::New => TimeSpec::Latest,
            ReadRange::Sample(count) => {
                let ends = admin
                    .targets(&topic_partitions, OffsetTarget::Time(TimeSpec::Latest))
                    .await?;
                let start = |end: i64| StartPosition::Offset((end - i64::from(count)).max(0));
                starts.extend(
                    ends.into_iter()
                        .map(|(topic_partition, end)| (topic_partition, start(end))),
                );
                continue;
            }
        };
        starts.extend(
            topic_partitions
                .into_iter()
                .map(|topic_partition| (topic_partition, StartPosition::Time(start))),
        );
    }
    Ok(starts)
}

/// All partitions of a topic.
pub(crate) async fn partitions(admin: &Admin, topic: &str) -> Result<BTreeSet<TopicPartition>, ServerError> {
    let topic: Str = topic.to_owned().into();
    let found = admin.topic(&topic).await?;
    Ok(found
        .partitions
        .keys()
        .map(|partition| (topic.clone(), *partition))
        .collect())
}
