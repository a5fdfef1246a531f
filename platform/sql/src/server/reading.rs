//! Queries whose rows go to a client: a push query continues as records arrive, a pull query ends with the present
//! rows.
//!
//! Both read the topics themselves, so any node can answer for all keys.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use klamm_client::admin::{Target, TimeSpec};
use klamm_client::consumer::{Consumer, Start};
use klamm_client::{Admin, Cluster};
use klamm_protocol::Str;
use tokio::sync::{mpsc, oneshot};

use super::entities::Refused;
use super::failure::Failure;
use super::inbox::{self, IDLE, Inbox, Place};
use super::means::Means;
use super::memory::{Budget, Share};
use super::node::{READERS_MAX, Server};
use super::schemas::Schemas;
use super::surroundings::{apart, chance, now_ms};
use crate::engine::{From, Memory, Output, Record, Task, Topology};
use crate::expression::Fault;
use crate::format::Column;
use crate::plan::Plan;
use crate::value::Row;

/// From this size on, a pull query keeps only the records of a table that match its condition. Below it, the
/// query saves the work of evaluating records that later ones replace.
const UNFILTERED_BYTES_MAX: usize = 4 << 20;

/// Which records of streams a query reads. Tables are always read from their first one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// Those that arrive from now on.
    New,
    /// Those that exist, and those that arrive.
    All,
    /// Those that exist when it begins: a pull query.
    Present,
    /// Those at this many last offsets of each partition: a dry run.
    Sample(u32),
}

/// A row, or the error that ended the query.
pub type Answer = Result<Row, String>;

/// A client's query that was started.
pub struct Started {
    pub id: String,
    pub columns: Vec<Column>,
    /// It closes when the query ends.
    pub rows: mpsc::Receiver<Answer>,
    /// Sent before `rows` closes.
    pub tally: oneshot::Receiver<Tally>,
    pub extent: Extent,
    pub limited: bool,
    ended: Arc<AtomicBool>,
}

impl Drop for Started {
    /// The client has gone, or has all rows.
    fn drop(&mut self) {
        self.ended.store(true, Ordering::Relaxed);
    }
}

/// The records that a query has processed.
#[derive(Default)]
pub struct Tally {
    pub read: u64,
    pub faults: u64,
    pub last_fault: Option<Fault>,
}

impl Server {
    /// The id of a client's new query, and whether the client has ended it.
    ///
    /// # Errors
    /// If too many are running.
    pub fn admit(&self) -> Result<(String, Arc<AtomicBool>), Refused> {
        let mut shared = self.shared();
        shared.transient.retain(|_, ended| Arc::strong_count(ended) > 1);
        if shared.transient.len() >= READERS_MAX {
            let message = format!("There are {READERS_MAX} queries of clients, and no more may run");
            return Err(Refused::generic(40003, message));
        }
        let ended = Arc::new(AtomicBool::new(false));
        let id = format!("transient_{:016x}", chance());
        shared.transient.insert(id.clone(), Arc::clone(&ended));
        Ok((id, ended))
    }

    /// Runs a query in its own thread.
    ///
    /// # Errors
    /// If too many are running.
    pub fn start_reading(&self, plan: Plan, extent: Extent) -> Result<Started, Refused> {
        let (id, ended) = self.admit()?;
        let (sender, rows) = mpsc::channel(256);
        let (teller, tally) = oneshot::channel();
        let started = Started {
            id,
            columns: plan.value.clone(),
            rows,
            tally,
            extent,
            limited: plan.limit.is_some(),
            ended: Arc::clone(&ended),
        };
        let means = self.means.clone();
        let spawned = apart("sql-client", async move || {
            let mut reader = Reader::new(&means, &plan, ended, sender);
            // The client may have gone.
            if let Err(failure) = reader.read(&means, extent).await {
                let _ = reader.rows.send(Err(failure.to_string())).await;
            }
            let _ = teller.send(reader.tally);
        });
        spawned.map_err(|error| Refused::generic(50000, error.to_string()))?;
        Ok(started)
    }
}

struct Reader {
    topology: Arc<Topology>,
    schemas: Schemas,
    task: Task,
    state: Memory,
    /// The memory of the state.
    share: Share,
    left: u64,
    ended: Arc<AtomicBool>,
    rows: mpsc::Sender<Answer>,
    tally: Tally,
}

impl Reader {
    fn new(means: &Means, plan: &Plan, ended: Arc<AtomicBool>, rows: mpsc::Sender<Answer>) -> Reader {
        let topology = Arc::new(Topology::new(&plan.root));
        let mut state = Memory::default();
        Reader {
            task: Task::new(Arc::clone(&topology), chance(), &mut state).until(Arc::clone(&ended)),
            topology,
            schemas: Schemas::new(&means.registry),
            state,
            share: Share::new(&means.budget),
            left: plan.limit.unwrap_or(u64::MAX),
            ended,
            rows,
            tally: Tally::default(),
        }
    }

    fn is_over(&self) -> bool {
        self.left == 0 || self.ended.load(Ordering::Relaxed)
    }

    async fn read(&mut self, means: &Means, extent: Extent) -> Result<(), Failure> {
        let cluster = Cluster::connect(means.options.clone()).await?;
        let admin = Admin::new(cluster.clone());
        let starts = starts(&admin, &self.topology, extent).await?;
        let places: Vec<Place> = starts.iter().map(|(place, _)| place.clone()).collect();
        let mut inbox = Inbox::new(places.clone());
        let mut consumer = inbox::consumer(&cluster, starts);
        let mut table = Table::new(&means.budget);
        let is_table =
            extent == Extent::Present && self.topology.inputs.iter().any(|input| input.from.is_table());
        let is_finite = matches!(extent, Extent::Present | Extent::Sample(_));
        // The ends are fixed first: a topic may be written faster than this query reads it.
        let mut ends = BTreeMap::new();
        if is_finite {
            let all = places.iter().cloned().collect();
            ends = admin.targets(&all, Target::Time(TimeSpec::Latest)).await?;
        }
        while !(self.is_over() || is_finite && inbox.lag() == Some(0)) {
            fill(&mut inbox, &mut consumer, &ends).await?;
            while !self.is_over()
                && let Some((at, mut record)) = inbox.pop()
            {
                let topic = &places[at].0;
                if !is_table {
                    self.send(topic, &record).await?;
                    continue;
                }
                if table.bytes > UNFILTERED_BYTES_MAX && self.rows_of(topic, &record).await?.is_empty() {
                    record.value = None;
                }
                table.take(record)?;
            }
        }
        for record in table.latest.values() {
            if !self.is_over() {
                self.send(&places[0].0, record).await?;
            }
        }
        Ok(())
    }

    async fn send(&mut self, topic: &Str, record: &Record) -> Result<(), Failure> {
        for row in self.rows_of(topic, record).await? {
            if self.is_over() || self.rows.send(Ok(row)).await.is_err() {
                break;
            }
            self.left -= 1;
        }
        Ok(())
    }

    async fn rows_of(&mut self, topic: &Str, first: &Record) -> Result<Vec<Row>, Failure> {
        let reads = |from: &From| matches!(from, From::Source(source) if *source.topic == **topic);
        let inputs = self.topology.inputs.iter().enumerate();
        let (mut waiting, mut rows, mut faults) = (VecDeque::new(), Vec::new(), Vec::new());
        for (at, input) in inputs.filter(|(_, input)| reads(&input.from)) {
            match Schemas::concern(&input.from) {
                None => waiting.push_back((at, first.clone())),
                Some(source) => match self.schemas.record(source, first).await? {
                    Ok(record) => waiting.push_back((at, record)),
                    Err(fault) => faults.push(fault),
                },
            }
        }
        while !self.is_over()
            && let Some((input, record)) = waiting.pop_front()
        {
            let done = self.task.process(input, &record, now_ms(), &mut self.state);
            faults.extend(done.faults);
            for output in done.outputs {
                match output {
                    // Deletions in a table are no rows.
                    Output::Row(event) => rows.extend(event.row),
                    // The same task handles all keys.
                    Output::Through {
                        repartition,
                        key,
                        value,
                        timestamp,
                        headers,
                    } => {
                        let to =
                            |from: &From| matches!(from, From::Repartition(number) if *number == repartition);
                        let at = self.topology.inputs.iter().position(|input| to(&input.from));
                        let record = Record {
                            partition: 0,
                            offset: 0,
                            timestamp,
                            key: key.map(Bytes::from),
                            value: Some(value.into()),
                            headers,
                        };
                        waiting.extend(at.map(|at| (at, record)));
                    }
                }
            }
        }
        self.tally.read += 1;
        self.tally.faults += faults.len() as u64;
        if let Some(fault) = faults.last() {
            self.tally.last_fault = Some(inbox::located(topic, first, fault));
        }
        self.task.settle(&mut self.state);
        self.share.hold(self.state.bytes()).map_err(Failure::Said)?;
        Ok(rows)
    }
}

/// Fetches more records. Of a partition in `ends`, only those before that offset count.
async fn fill(
    inbox: &mut Inbox,
    consumer: &mut Consumer,
    ends: &BTreeMap<Place, i64>,
) -> Result<(), Failure> {
    let end_of = |place: &Place| ends.get(place).copied().unwrap_or(i64::MAX);
    inbox.hold(consumer);
    for (place, next) in consumer.positions() {
        if next >= end_of(&place) && consumer.lag(&place).is_some() {
            consumer.hold(&place, true);
        }
    }
    for record in consumer.poll(IDLE).await? {
        if record.offset < end_of(&(record.topic.clone(), record.partition)) {
            inbox.push(record);
        }
    }
    let positions = consumer.positions();
    inbox.set_unfetched(|place| {
        let left = end_of(place).saturating_sub(*positions.get(place)?);
        Some(consumer.lag(place)?.min(left.max(0)))
    });
    Ok(())
}

/// The partitions of a query's sources, those of tables first, and where to begin in them.
async fn starts(admin: &Admin, topology: &Topology, extent: Extent) -> Result<Vec<(Place, Start)>, Failure> {
    let mut inputs: Vec<_> = topology.inputs.iter().map(|input| &input.from).collect();
    inputs.sort_by_key(|from| !from.is_table());
    let (mut starts, mut topics) = (Vec::new(), BTreeSet::new());
    for from in inputs {
        let places = match from {
            From::Source(source) if topics.insert(&source.topic) => partitions(admin, &source.topic).await?,
            _ => continue,
        };
        let start = match extent {
            _ if from.is_table() => TimeSpec::Earliest,
            Extent::All | Extent::Present => TimeSpec::Earliest,
            Extent::New => TimeSpec::Latest,
            Extent::Sample(count) => {
                let ends = admin.targets(&places, Target::Time(TimeSpec::Latest)).await?;
                let start = |end: i64| Start::Offset((end - i64::from(count)).max(0));
                starts.extend(ends.into_iter().map(|(place, end)| (place, start(end))));
                continue;
            }
        };
        starts.extend(places.into_iter().map(|place| (place, Start::Time(start))));
    }
    Ok(starts)
}

/// All partitions of a topic.
pub async fn partitions(admin: &Admin, topic: &str) -> Result<BTreeSet<Place>, Failure> {
    let topic: Str = topic.to_owned().into();
    let found = admin.topic(&topic).await?;
    Ok(found
        .partitions
        .keys()
        .map(|partition| (topic.clone(), *partition))
        .collect())
}

/// The last record of each key.
struct Table {
    latest: BTreeMap<(i32, Option<Bytes>), Record>,
    bytes: usize,
    share: Share,
}

impl Table {
    fn new(budget: &Arc<Budget>) -> Table {
        Table {
            latest: BTreeMap::new(),
            bytes: 0,
            share: Share::new(budget),
        }
    }

    fn take(&mut self, mut record: Record) -> Result<(), Failure> {
        // A copy, as a slice would keep the whole fetched response in memory.
        let own = |part: Option<Bytes>| part.map(|bytes| Bytes::copy_from_slice(&bytes));
        (record.key, record.value) = (own(record.key), own(record.value));
        record.headers = Arc::default();
        let size = |record: &Record| {
            let part = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
            2 * size_of::<Record>() + part(&record.key) + part(&record.value)
        };
        let place = (record.partition, record.key.clone());
        let added = size(&record);
        let before = if record.value.is_some() {
            self.bytes += added;
            self.latest.insert(place, record)
        } else {
            self.latest.remove(&place)
        };
        self.bytes -= before.as_ref().map_or(0, size);
        self.share.hold(self.bytes).map_err(Failure::Said)
    }
}
