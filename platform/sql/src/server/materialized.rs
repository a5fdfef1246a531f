//! [`MaterializedTables`]: the local copies of tables that pull queries read on this node.
//!
//! The first pull query of a table starts a thread, which reads the table's topic into a store and then keeps following
//! it. Every node can thus serve all keys, wherever the tasks of queries run. A pull query first waits until the copy
//! has all records that were committed when the query began. A copy is only a cache, and is dropped when no query has
//! used it for a while.
//!
//! DELETE gets a copy with [another content](TableContent).

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use klamm_client::admin::TimeSpec;
use klamm_client::consumer::{ConsumedRecord, Consumer, StartPosition};
use klamm_client::{Admin, Cluster, Error};
use klamm_http::Account;
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use klamm_support::clock::unix_ms;
use klamm_support::sync::lock;
use tokio::sync::{mpsc, oneshot};

use super::error::ServerError;
use super::event_time::EventTimeOrder;
use super::foreign_tombstones::{HiddenKeys, TombstoneCheck};
use super::memory::MemoryReservation;
use super::partition_group::{PartitionGroup, TimedRecord};
use super::processing_log::{ErrorCounts, ErrorOrigin};
use super::schemas::SchemaCache;
use super::services::QueryServices;
use super::state_dir::MemtableQuota;
use super::store::PersistentStore;
use super::system::spawn_thread;
use super::table_content::{KeyLocation, TableContent};
use super::table_copies::Backfill;
use super::topic_reads::stable_ends;
use super::transient_store::TransientStore;
use super::watermark::{Stage, TableReadOrder, UpstreamObserver};
use crate::catalog::{Catalog, DataSource, WindowKind};
use crate::engine::{
    MemoryStore, StateStore, TableChange, Task, TaskOutput, Topology, has_delete_header, prefix_end,
};
use crate::lookup::{KeySpan, stored_key};
use crate::plan::{PlanNode, SourceNode};
use crate::settings::Settings;
use crate::value::{Row, Value, decode_row};

/// The maximum number of materialized tables on a node. Beyond it, the least recently used one is dropped.
const TABLES_MAX: usize = 100;

/// How long an unused table stays materialized.
const UNUSED_MAX: Duration = Duration::from_secs(15 * 60);

/// The poll timeout while no query is waiting. After it, the table checks whether it is still in use.
const IDLE_POLL_TIMEOUT: Duration = Duration::from_secs(10);

/// The poll timeout while a query is waiting. It is short because a Fetch that returns only a transaction marker does
/// not end a poll.
const CATCH_UP_POLL_TIMEOUT: Duration = Duration::from_millis(1);

/// The bytes of rows in one page. Other queries are served between the pages of a scan.
const PAGE_BYTES: usize = 128 << 10;

/// A windowed table is rebuilt once at least this many of its offsets have expired, if they also outnumber the remaining ones.
const EXPIRED_MIN: i64 = 100_000;

/// One page of a scan: the rows as `engine` reads them, the spans that remain, and the counts of records that could not
/// be read.
pub(crate) type Page = (Vec<Row>, VecDeque<KeySpan>, ErrorCounts);

struct PageRequest {
    spans: VecDeque<KeySpan>,
    /// Whether it is the first of its query.
    is_first: bool,
    responder: oneshot::Sender<Result<Page, String>>,
}

struct TableHandle {
    source: DataSource,
    requests: mpsc::UnboundedSender<PageRequest>,
    used: Instant,
}

/// The materialized tables, keyed by table name and by the user whose rights and quotas apply. Each query has only one
/// request in flight, which bounds the channels.
#[derive(Default)]
pub(crate) struct MaterializedTables {
    handles: Mutex<BTreeMap<TableKey, TableHandle>>,
    pub hidden_keys: Arc<HiddenKeys>,
}

type TableKey = (String, Option<String>, TableContent);

impl MaterializedTables {
    fn all(&self) -> MutexGuard<'_, BTreeMap<TableKey, TableHandle>> {
        lock(&self.handles)
    }

    /// Stops materializing the tables that were dropped or changed.
    pub(crate) fn retain(&self, catalog: &Catalog) {
        self.all().retain(|(name, ..), handle| {
            catalog
                .get(name)
                .is_some_and(|source| is_same(source, &handle.source))
        });
    }

    /// Reads the first page of rows in these spans.
    pub(crate) async fn read(
        &self,
        services: &QueryServices,
        source: &DataSource,
        spans: &VecDeque<KeySpan>,
        is_first: bool,
    ) -> Result<Page, ServerError> {
        self.read_page(services, source, TableContent::Rows, spans, is_first)
            .await
    }

    /// Finds the records of a key, in all of its windows.
    pub(crate) async fn locate(
        &self,
        services: &QueryServices,
        source: &DataSource,
        key: &[Value],
    ) -> Result<Vec<KeyLocation>, ServerError> {
        let prefix = stored_key(key, &source.key, None).ok_or_else(wrong_key_types)?;
        let mut spans = VecDeque::from([KeySpan::Range(prefix.clone(), prefix_end(&prefix))]);
        let mut locations = Vec::new();
        let mut is_first = true;
        while !spans.is_empty() {
            let page = self.read_page(
                services,
                source,
                TableContent::Locations,
                &spans,
                std::mem::take(&mut is_first),
            );
            let (rows, left, _) = page.await?;
            locations.extend(rows.iter().filter_map(|row| KeyLocation::from_row(row)));
            spans = left;
        }
        Ok(locations)
    }

    async fn read_page(
        &self,
        services: &QueryServices,
        source: &DataSource,
        content: TableContent,
        spans: &VecDeque<KeySpan>,
        is_first: bool,
    ) -> Result<Page, ServerError> {
        // Retry, because the table's thread may exit just as the request is sent.
        for _ in 0..3 {
            let (responder, receiver) = oneshot::channel();
            let request = PageRequest {
                spans: spans.clone(),
                is_first,
                responder,
            };
            self.send(services, source, content, request)?;
            if let Ok(page) = receiver.await {
                return Ok(page?);
            }
        }
        Err(ServerError::Unavailable(format!(
            "the copy of {} keeps ending",
            source.name
        )))
    }

    fn send(
        &self,
        services: &QueryServices,
        source: &DataSource,
        content: TableContent,
        request: PageRequest,
    ) -> std::io::Result<()> {
        let mut all = self.all();
        let key = (
            source.name.clone(),
            services.account.as_ref().map(Account::stored),
            content,
        );
        let known = all.remove(&key);
        let mut handle =
            match known.filter(|handle| is_same(&handle.source, source) && !handle.requests.is_closed()) {
                Some(handle) => handle,
                None => {
                    let (requests, waiting) = mpsc::unbounded_channel();
                    let (services, table) = (services.clone(), source.clone());
                    let hidden_keys = Arc::clone(&self.hidden_keys);
                    spawn_thread("sql-table", async move || {
                        run(&services, &table, content, &hidden_keys, waiting).await
                    })?;
                    TableHandle {
                        source: source.clone(),
                        requests,
                        used: Instant::now(),
                    }
                }
            };
        handle.used = Instant::now();
        // If the table's thread has exited, the request is dropped and the caller retries.
        let _ = handle.requests.send(request);
        all.insert(key, handle);
        if all.len() > TABLES_MAX {
            let oldest = all.values().map(|handle| handle.used).min();
            all.retain(|_, handle| Some(handle.used) != oldest);
        }
        Ok(())
    }
}

fn wrong_key_types() -> String {
    "a key does not have the types of its columns".to_owned()
}

/// Compares two definitions without their statements, which a user's view may hide.
fn is_same(one: &DataSource, other: &DataSource) -> bool {
    let statement = one.statement.clone();
    *one == DataSource {
        statement,
        ..other.clone()
    }
}

async fn run(
    services: &QueryServices,
    source: &DataSource,
    content: TableContent,
    hidden_keys: &HiddenKeys,
    mut waiting: mpsc::UnboundedReceiver<PageRequest>,
) {
    let (path, mut taken) = (services.state.for_table(), Vec::new());
    let ended = async {
        let _memory = MemoryReservation::for_task().map_err(ServerError::Unavailable)?;
        MaterializedTable::open(services, source, content, &path)
            .await?
            .serve(&mut waiting, &mut taken, hidden_keys)
            .await
    };
    let ended = ended.await;
    waiting.close();
    if let Err(failure) = ended {
        tracing::debug!("the copy of table {} has ended: {failure}", source.name);
        for request in taken
            .drain(..)
            .chain(std::iter::from_fn(|| waiting.try_recv().ok()))
        {
            let _ = request.responder.send(Err(failure.to_string()));
        }
    }
    drop((taken, waiting));
    // What remains is removed at the next start.
    let _ = std::fs::remove_dir_all(path);
}

/// The start offset and the last stable offset of each partition of a topic.
#[derive(Clone)]
struct OffsetRanges {
    topic_id: String,
    starts: BTreeMap<TopicPartition, i64>,
    ends: BTreeMap<TopicPartition, i64>,
}

impl OffsetRanges {
    async fn fetch(admin: &Admin, topic: &Str) -> Result<OffsetRanges, Error> {
        let found = admin.topic(topic).await?;
        let requested = found
            .partitions
            .keys()
            .map(|partition| ((topic.clone(), *partition), TimeSpec::Earliest));
        // This also finds leaders that have moved.
        let starts = admin.offsets(&requested.collect()).await?.into_iter();
        let starts: BTreeMap<_, _> = starts
            .map(|(topic_partition, found)| (topic_partition, found.offset.unwrap_or(0)))
            .collect();
        let partitions = i32::try_from(starts.len()).unwrap_or(i32::MAX);
        let ends = stable_ends(admin.cluster(), topic, partitions).await?;
        Ok(OffsetRanges {
            topic_id: found.id.to_string(),
            starts,
            ends,
        })
    }
}

/// The latest row of each key of a table.
struct MaterializedTable<'a> {
    services: &'a QueryServices,
    source: &'a DataSource,
    content: TableContent,
    topic: Str,
    admin: Admin,
    /// The topic's offsets when materialization began, and at the last query.
    first: OffsetRanges,
    last: OffsetRanges,
    consumer: Consumer,
    backfill: Backfill,
    /// `None` if all tombstones count.
    tombstones: Option<TombstoneCheck>,
    /// Merges the partitions by event time, because equal keys may be in different partitions.
    partition_group: PartitionGroup,
    order: EventTimeOrder,
    /// `None` if a key's later offset always wins.
    read_order: Option<TableReadOrder>,
    order_store: TransientStore,
    schemas: SchemaCache,
    /// A task without steps, which only converts records to rows.
    task: Task,
    store: PersistentStore,
    memtable_quota: MemtableQuota,
    faults: ErrorCounts,
    /// The time of the latest window in each partition.
    latest_ms: BTreeMap<i32, i64>,
    /// The same at the last purge, or at the first record.
    purged_ms: BTreeMap<i32, i64>,
}

impl<'a> MaterializedTable<'a> {
    async fn open(
        services: &'a QueryServices,
        source: &'a DataSource,
        content: TableContent,
        path: &Path,
    ) -> Result<MaterializedTable<'a>, ServerError> {
        let admin = Admin::new(Cluster::connect(services.options.clone()).await?);
        let topic: Str = source.topic.as_str().into();
        let first = OffsetRanges::fetch(&admin, &topic).await?;
        let starts = first
            .starts
            .keys()
            .map(|topic_partition| (topic_partition.clone(), StartPosition::Time(TimeSpec::Earliest)));
        let read = PlanNode::Read(Box::new(SourceNode {
            source: source.clone(),
        }));
        let topology = Arc::new(Topology::new(&read));
        let mut backfill = Backfill::new(services, &topology);
        let checks_tombstones = (services.metastore.borrow().aggregate_of(source))
            .is_some_and(|query| !query.settings.defaults.obeys_foreign_tombstones);
        let stage = Stage::of_push_query(&topology, &Settings::default());
        let upstream = UpstreamObserver::start(services, vec![stage]).await?;
        Ok(MaterializedTable {
            read_order: TableReadOrder::new(&upstream.plan(0).inputs[0], first.starts.len()),
            order_store: TransientStore::Memory(MemoryStore::default()),
            order: EventTimeOrder::new(&topology),
            consumer: backfill.consumer(admin.cluster(), starts.collect()),
            backfill,
            tombstones: checks_tombstones
                .then(|| TombstoneCheck::new(admin.cluster().clone(), topic.clone())),
            content,
            partition_group: PartitionGroup::new(first.starts.keys().cloned()),
            schemas: SchemaCache::new(&services.registry),
            task: Task::new(topology, 0, &mut MemoryStore::default()),
            store: PersistentStore::open(path.to_owned(), &services.state.claim()?.caches, "", 0, unix_ms())?,
            memtable_quota: services.state.memtable_quota(),
            faults: ErrorCounts::default(),
            latest_ms: BTreeMap::new(),
            purged_ms: BTreeMap::new(),
            last: first.clone(),
            services,
            source,
            topic,
            admin,
            first,
        })
    }

    /// Serves requests until the table is no longer needed or no longer matches its topic. Leaves the unserved requests
    /// in `taken`.
    async fn serve(
        mut self,
        waiting: &mut mpsc::UnboundedReceiver<PageRequest>,
        taken: &mut Vec<PageRequest>,
        hidden_keys: &HiddenKeys,
    ) -> Result<(), ServerError> {
        let mut used = None;
        while used.is_none_or(|used: Instant| used.elapsed() < UNUSED_MAX) {
            tokio::select! {
                biased;
                count = waiting.recv_many(taken, usize::MAX) => if count == 0 {
                    break;
                },
                fetched = self.fetch(IDLE_POLL_TIMEOUT) => self.enqueue(fetched?).await?,
            }
            self.apply().await?;
            if taken.iter().any(|request| request.is_first || used.is_none()) {
                self.last = OffsetRanges::fetch(&self.admin, &self.topic).await?;
                if !self.fits_topic() {
                    break;
                }
                // A cancelled poll may have skipped deleted offsets, which the backfill has yet to learn.
                self.enqueue(Vec::new()).await?;
                self.apply().await?;
                while self.is_behind() {
                    if waiting.is_closed() && taken.iter().all(|request| request.responder.is_closed()) {
                        return Ok(());
                    }
                    let fetched = self.fetch(CATCH_UP_POLL_TIMEOUT).await?;
                    self.enqueue(fetched).await?;
                    self.apply().await?;
                }
            }
            if let Some(tombstones) = &mut self.tombstones
                && self.content == TableContent::Rows
                && self.consumer.is_at_end()
                && !self.partition_group.has_records()
            {
                tombstones.report_hidden(&self.source.name, hidden_keys);
            }
            while let Some(request) = taken.last_mut() {
                let spans = std::mem::take(&mut request.spans);
                let page = self.page(spans)?;
                // The client may have gone.
                let _ = taken.pop().map(|request| request.responder.send(Ok(page)));
                used = Some(Instant::now());
            }
        }
        Ok(())
    }

    /// False if the topic was created anew or has more partitions, or if most of its windows have expired.
    fn fits_topic(&self) -> bool {
        let (first, last) = (&self.first, &self.last);
        let sum = |offsets: &BTreeMap<TopicPartition, i64>| offsets.values().sum::<i64>();
        let expired = sum(&last.starts) - sum(&first.starts);
        first.topic_id == last.topic_id
            && first.starts.len() == last.starts.len()
            && (self.source.keeps_rows() || expired <= EXPIRED_MIN.max(sum(&last.ends) - sum(&last.starts)))
    }

    fn is_behind(&self) -> bool {
        let mut next = self.consumer.positions();
        next.extend(
            self.partition_group
                .head_offsets()
                .map(|(topic_partition, offset)| (topic_partition.clone(), offset)),
        );
        self.last
            .ends
            .iter()
            .any(|(topic_partition, end)| next.get(topic_partition).is_none_or(|next| next < end))
    }

    /// Fetches more records. This method is cancel safe.
    async fn fetch(&mut self, within: Duration) -> Result<Vec<ConsumedRecord>, ServerError> {
        self.backfill.hold(&mut self.partition_group, &mut self.consumer);
        // Buffered records may be waiting only for an empty Fetch response of another partition.
        let within = if self.backfill.has_work() || self.partition_group.has_records() {
            CATCH_UP_POLL_TIMEOUT
        } else {
            within
        };
        Ok(self.consumer.poll(within).await?)
    }

    async fn enqueue(&mut self, mut records: Vec<ConsumedRecord>) -> Result<(), ServerError> {
        let missed = self.backfill.fill(&mut self.consumer, &mut records).await?;
        // The windows of other tables are meant to expire.
        if self.source.keeps_rows() {
            self.faults.note_missed(&self.source.name, missed).await;
        }
        let (is_merged, now_ms) = (self.first.starts.len() > 1, unix_ms());
        for record in records {
            if is_merged {
                self.order
                    .push(
                        record,
                        &mut self.partition_group,
                        false,
                        now_ms,
                        &mut self.schemas,
                    )
                    .await?;
            } else {
                self.partition_group.push(record);
            }
        }
        self.partition_group.count_memory(&mut self.consumer);
        Ok(())
    }

    async fn apply(&mut self) -> Result<(), ServerError> {
        self.partition_group
            .set_unfetched(|topic_partition| self.consumer.lag(topic_partition));
        let (source, mut none) = (self.source, MemoryStore::default());
        while let Some(TimedRecord { record, time_ms, .. }) = self.partition_group.pop() {
            let done = self
                .schemas
                .process(Some(source), &record, |record, decoded| {
                    self.task.process(0, record, decoded, 0, &mut none)
                })
                .await?;
            for record_error in &done.faults {
                let origin = ErrorOrigin {
                    query: &source.name,
                    topic: &source.topic,
                    source: Some(source),
                    record: &record,
                };
                self.faults
                    .note(
                        record_error,
                        origin,
                        self.services
                            .log
                            .as_ref()
                            .filter(|_| self.content == TableContent::Rows),
                    )
                    .await;
            }
            for output in done.outputs {
                let TaskOutput::Row(event) = output else { continue };
                let key = self
                    .content
                    .key(source, &event, &record)
                    .ok_or_else(wrong_key_types)?;
                if let Some(tombstones) = &mut self.tombstones {
                    let row_position = || {
                        self.content
                            .position(source, &decode_row(&self.store.get(&key)?)?)
                    };
                    if tombstones.ignores(&key, &event, &record, row_position).await? {
                        continue;
                    }
                }
                let value = self.content.value(&event, &record);
                if self.content == TableContent::Locations {
                    self.store.apply(&key, value.as_deref());
                    continue;
                }
                let time = event.row.as_ref().and_then(|row| window_time(source, row));
                // One window from the future must not make the present ones expire.
                if let Some(time) = time.filter(|time| *time <= unix_ms()) {
                    let latest = self.latest_ms.entry(record.partition).or_insert(time);
                    *latest = time.max(*latest);
                    self.purged_ms.entry(record.partition).or_insert(time);
                }
                // The merge orders only the records that exist already, and only by their partitions.
                let change = TableChange {
                    key,
                    is_deletion: event.row.is_none(),
                    has_delete_header: has_delete_header(&record),
                    sorted_offset: None,
                    // A tombstone has no TIMESTAMP column, so the merge has given it a time.
                    time_ms: if event.row.is_some() {
                        event.timestamp
                    } else {
                        time_ms
                    },
                };
                if let Some(order) = &mut self.read_order
                    && !order.admit(&change, &record, unix_ms(), &mut self.order_store)
                {
                    continue;
                }
                self.store.apply(&change.key, value.as_deref());
            }
        }
        if let Some(order) = &mut self.read_order {
            order.changes.sweep(unix_ms(), &mut self.order_store);
            self.order_store.keep_small(&self.services.state)?;
        }
        self.store.advance(0);
        if self.store.memory_bytes() > self.memtable_quota.bytes() || self.store.is_due(unix_ms()) {
            self.checkpoint()?;
        }
        self.memtable_quota.count(self.store.memory_bytes());
        Ok(())
    }

    /// Writes the memtable to the disk. Each time that half of the RETENTION has passed, it also removes expired windows.
    fn checkpoint(&mut self) -> std::io::Result<()> {
        let times = self.latest_ms.values().zip(self.purged_ms.values());
        let passed_ms = times
            .map(|(latest_ms, purged_ms)| latest_ms.saturating_sub(*purged_ms))
            .max();
        // Without a RETENTION, no window times are kept, and both sides are `None`.
        if passed_ms <= self.source.windows_ms.map(|retention_ms| retention_ms / 2) {
            return self.store.checkpoint(unix_ms());
        }
        self.purged_ms.clone_from(&self.latest_ms);
        let is_expired = |stored: &[u8]| {
            decode_row(stored).is_some_and(|row| is_past_retention(self.source, &self.latest_ms, &row))
        };
        self.store
            .purge(is_expired, self.memtable_quota.bytes(), unix_ms())
    }

    fn page(&mut self, mut spans: VecDeque<KeySpan>) -> Result<Page, ServerError> {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while bytes < PAGE_BYTES
            && let Some(span) = spans.pop_front()
        {
            match span {
                KeySpan::Key(key) => {
                    let stored = self.store.get(&key).unwrap_or_default();
                    bytes += key.len() + stored.len();
                    rows.extend(decode_row(&stored));
                }
                KeySpan::Range(from, to) => self.store.scan(&from, &to, &mut |key, stored| {
                    if bytes >= PAGE_BYTES {
                        spans.push_front(KeySpan::Range(key.to_vec(), to.clone()));
                        return false;
                    }
                    bytes += key.len() + stored.len();
                    rows.extend(decode_row(stored));
                    true
                }),
            }
        }
        self.store.check()?;
        if self.content == TableContent::Rows && !self.source.keeps_rows() {
            rows.retain(|row| !self.has_expired(row));
        }
        Ok((rows, spans, self.faults.clone()))
    }

    /// Whether a row's window is older than the table's RETENTION, or the topic's retention has deleted its record. A
    /// newer copy on another node would not have it either.
    fn has_expired(&self, row: &Row) -> bool {
        let (partition, offset) = self.source.partition_and_offset(row);
        let start = self.last.starts.get(&(self.topic.clone(), partition));
        start.is_some_and(|start| offset < *start) || is_past_retention(self.source, &self.latest_ms, row)
    }
}

/// Whether a row's window is at least the table's RETENTION older than the latest one of its partition.
fn is_past_retention(source: &DataSource, latest_ms: &BTreeMap<i32, i64>, row: &Row) -> bool {
    let (partition, _) = source.partition_and_offset(row);
    let times = window_time(source, row).zip(latest_ms.get(&partition));
    let age_ms = times.map(|(time, latest)| latest.saturating_sub(time));
    age_ms
        .zip(source.windows_ms)
        .is_some_and(|(age_ms, retention_ms)| age_ms >= retention_ms)
}

/// The time by which the window of a row expires: its start, or the end of a session. `None` without a RETENTION.
fn window_time(source: &DataSource, row: &Row) -> Option<i64> {
    let [start, end] = row.last_chunk::<2>().filter(|_| source.windows_ms.is_some())?;
    match source.window? {
        WindowKind::Session => end.as_i64(),
        _ => start.as_i64(),
    }
}
