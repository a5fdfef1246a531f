//! [`SimCluster`]: runs the real tasks of queries over topics in memory, by a seeded schedule and a clock of its own.
//!
//! Each task fetches, requests snapshots, processes, commits and crashes by itself. It gets a snapshot only if it asks for
//! one, and that may be old when it arrives.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use klamm_client::admin::CommittedOffset;
use klamm_client::consumer::ConsumedRecord;
use klamm_client::producer::partition_of_key;
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;

use super::super::dataflow::Dataflow;
use super::super::order_plan::OrderPlan;
use super::super::progress::ProgressSnapshot;
use super::super::scheduler::SnapshotNeed;
use super::super::{InputProgress, InputScheduler, NextInput, Stage, TableReadOrder};
use crate::engine::{
    DecodedRecord, InputOrigin, MemoryStore, OutputRecord, RecordCache, RecordErrorKind, SinkWriter,
    StreamCopy, Task, TaskOutput, TaskResult, Topology, table_change,
};
use crate::language;
use crate::metastore::{CommandFacts, Metastore, PersistentQuery};
use crate::plan::{PlanNode, SourceNode};
use crate::server::event_time::RecordTime;
use crate::server::names::{group_id, repartition_topic};
use crate::server::partition_group::PartitionGroup;
use crate::settings::Settings;
use crate::tests::SeededRng;

pub(crate) struct SimCluster {
    pub clock_ms: i64,
    pub metastore: Metastore,
    /// Of each topic.
    partitions: i32,
    /// Only committed records.
    logs: BTreeMap<TopicPartition, Vec<ConsumedRecord>>,
    tasks: Vec<SimTask>,
}

struct SimTask {
    query: PersistentQuery,
    topology: Arc<Topology>,
    part: usize,
    /// Each partition, with the index of the topology's input that reads it.
    inputs: Vec<(TopicPartition, usize)>,
    plan: Arc<OrderPlan>,
    committed: Committed,
    running: Option<Running>,
    /// A paused task does nothing.
    is_paused: bool,
}

#[derive(Clone, Default)]
struct Committed {
    state: MemoryStore,
    offsets: BTreeMap<TopicPartition, CommittedOffset>,
    faults: Vec<RecordErrorKind>,
}

/// What a crash loses.
struct Running {
    task: Task,
    scheduler: InputScheduler,
    state: MemoryStore,
    /// The next offset to fetch from each partition.
    positions: Vec<i64>,
    snapshot: Option<ProgressSnapshot>,
    cache: RecordCache,
    written: Vec<ConsumedRecord>,
    faults: Vec<RecordErrorKind>,
}

impl SimCluster {
    pub(crate) fn new(partitions: i32, clock_ms: i64) -> SimCluster {
        SimCluster {
            clock_ms,
            metastore: Metastore::default(),
            partitions,
            logs: BTreeMap::new(),
            tasks: Vec::new(),
        }
    }

    /// Applies statements. With several partitions, queries repartition the topics that no query writes, as by default.
    pub(crate) fn run(&mut self, text: &str) {
        for parsed in language::statements(text).unwrap() {
            let sources = self.metastore.catalog.sources.values();
            let unplaced = sources.filter(|source| source.query.is_none() && self.partitions > 1);
            self.metastore.facts = CommandFacts {
                unplaced_sources: unplaced.map(|source| source.name.clone()).collect(),
                ..CommandFacts::default()
            };
            let effects = self
                .metastore
                .apply(&parsed.statement, &parsed.text, &Settings::default(), 0)
                .unwrap();
            self.tasks
                .retain(|task| !effects.terminated.contains(&task.query.id));
            if let Some(id) = effects.started {
                self.start(&self.metastore.queries[&id].clone());
            }
        }
        for at in 0..self.tasks.len() {
            // A worker changes its plan between transactions.
            if self.tasks[at].running.is_some() {
                self.commit(at);
            }
            let task = &mut self.tasks[at];
            let dataflow = Dataflow::new(&Stage::of_query(&task.query), &self.metastore);
            let partitions = dataflow
                .topics()
                .into_iter()
                .map(|topic| (topic, self.partitions));
            task.plan = Arc::new(dataflow.order_plan(task.part, &partitions.collect()));
        }
    }

    fn start(&mut self, query: &PersistentQuery) {
        let topology = Arc::new(Topology::new(&query.plan.root));
        for (part, partition) in
            (0..topology.parts).flat_map(|part| (0..self.partitions).map(move |at| (part, at)))
        {
            let mut inputs: Vec<usize> = (0..topology.inputs.len())
                .filter(|at| topology.inputs[*at].part == part)
                .collect();
            inputs.sort_by_key(|at| !topology.inputs[*at].is_table);
            let topic_of = |input: usize| match &topology.inputs[input].from {
                InputOrigin::Source(source) => source.topic.as_str().into(),
                InputOrigin::Repartition(number) => {
                    repartition_topic(&query.id, &topology.repartitions[*number].name)
                }
            };
            let inputs: Vec<_> = inputs
                .into_iter()
                .map(|at| ((topic_of(at), partition), at))
                .collect();
            for (topic_partition, _) in &inputs {
                self.logs.entry(topic_partition.clone()).or_default();
            }
            self.tasks.push(SimTask {
                query: query.clone(),
                topology: Arc::clone(&topology),
                part,
                inputs,
                plan: Arc::default(),
                committed: Committed::default(),
                running: None,
                is_paused: false,
            });
        }
    }

    pub(crate) fn append(&mut self, mut record: ConsumedRecord) {
        let log = self
            .logs
            .entry((record.topic.clone(), record.partition))
            .or_default();
        record.offset = log.len() as i64;
        log.push(record);
    }

    pub(crate) fn records(&self, topic: &str) -> impl Iterator<Item = &ConsumedRecord> {
        let logs = self.logs.iter().filter(move |((name, _), _)| **name == *topic);
        logs.flat_map(|(_, log)| log)
    }

    /// The rows that a pull query finds in a table without a TIMESTAMP column, if its copy gets the partitions in any order.
    pub(crate) fn pull(&self, table: &str, rng: &mut SeededRng) -> Vec<&ConsumedRecord> {
        let source = self.metastore.source(table).unwrap().clone();
        let mut unread = Vec::from_iter(
            self.logs
                .iter()
                .filter(|((topic, _), _)| **topic == *source.topic)
                .map(|(_, log)| &log[..]),
        );
        let topology = Topology::new(&PlanNode::Read(Box::new(SourceNode { source })));
        let dataflow = Dataflow::new(
            &[Stage::of_push_query(&topology, &Settings::default())],
            &self.metastore,
        );
        let partitions = dataflow
            .topics()
            .into_iter()
            .map(|topic| (topic, self.partitions));
        let plan = dataflow.order_plan(0, &partitions.collect());
        let mut order = TableReadOrder::new(&plan.inputs[0], self.partitions as usize);
        let mut state = MemoryStore::default();
        let mut rows = BTreeMap::new();
        while !unread.is_empty() {
            let at = rng.below(unread.len() as i64) as usize;
            let Some(consumed) = unread[at].split_off_first() else {
                unread.remove(at);
                continue;
            };
            let mut partition_group = PartitionGroup::new([(consumed.topic.clone(), consumed.partition)]);
            let (_, record) = partition_group.push(consumed.clone()).unwrap();
            let change = table_change(record, false, record.timestamp).unwrap();
            if order
                .as_mut()
                .is_none_or(|order| order.admit(&change, record, self.clock_ms, &mut state))
            {
                rows.insert(change.key, consumed);
            }
        }
        rows.into_values().collect()
    }

    /// The errors of the queries whose results have one of these names.
    pub(crate) fn faults(&self, results: &[&str]) -> Vec<RecordErrorKind> {
        let tasks = self
            .tasks
            .iter()
            .filter(|task| results.contains(&task.query.into.as_str()));
        tasks.flat_map(|task| &task.committed.faults).copied().collect()
    }

    /// The keys in the committed state of all tasks.
    pub(crate) fn state_keys(&self) -> impl Iterator<Item = Vec<u8>> {
        let states = self.tasks.iter().map(|task| task.committed.state.clone());
        states.flat_map(MemoryStore::into_entries).map(|(key, _)| key)
    }

    pub(crate) fn sorts(&self, result: &str) -> bool {
        self.tasks
            .iter()
            .any(|task| task.query.into == result && task.plan.sorts)
    }

    /// Lets random tasks take random steps. With faults, they also crash, pause and resume.
    pub(crate) fn stumble(&mut self, steps: i64, has_faults: bool, rng: &mut SeededRng) {
        for _ in 0..if self.tasks.is_empty() { 0 } else { steps } {
            let at = rng.below(self.tasks.len() as i64) as usize;
            let amount = [1, 3, 1000][rng.below(3) as usize];
            match rng.below(100) {
                0..3 if has_faults => self.tasks[at].running = None,
                3 if has_faults => self.tasks[at].is_paused = true,
                4..7 => self.tasks[at].is_paused = false,
                _ if self.tasks[at].is_paused => {}
                0..30 => self.fetch(at, |_| rng.below(amount + 1)),
                30..55 => self.observe(at),
                55..80 => self.process(at, amount),
                _ => self.commit(at),
            }
        }
    }

    /// Runs all tasks, until none has written or read anything for a while.
    pub(crate) fn catch_up(&mut self) {
        let mut quiet_rounds = 0;
        // A row that is ahead of the clock needs two snapshots, and each takes two rounds.
        while quiet_rounds < 5 {
            let offsets = |cluster: &SimCluster| {
                Vec::from_iter(cluster.tasks.iter().map(|task| task.committed.offsets.clone()))
            };
            let before = offsets(self);
            for at in 0..self.tasks.len() {
                self.tasks[at].is_paused = false;
                self.fetch(at, |_| i64::MAX);
                self.observe(at);
                self.process(at, i64::MAX);
                self.commit(at);
            }
            quiet_rounds = if offsets(self) == before {
                quiet_rounds + 1
            } else {
                0
            };
        }
    }

    fn fetch(&mut self, at: usize, mut amount: impl FnMut(usize) -> i64) {
        let task = &mut self.tasks[at];
        let inputs = task.inputs.clone();
        let topology = Arc::clone(&task.topology);
        let running = task.running(self.clock_ms);
        let is_merged = inputs.len() > 1 && !running.scheduler.sorts();
        let partition_group = &mut running.scheduler.partition_group;
        for (at, (topic_partition, input)) in inputs.iter().enumerate() {
            let unread = self.logs[topic_partition]
                .iter()
                .skip(running.positions[at] as usize);
            let count = if partition_group.has_records_of(at) {
                0
            } else {
                amount(at)
            };
            for record in unread.take(count as usize) {
                running.positions[at] += 1;
                let (_, record) = partition_group.push(record.clone()).unwrap();
                let source = topology.inputs[*input].from.source();
                let lacks_column =
                    source.is_some_and(|source| source.timestamp.is_some()) && record.value.is_none();
                let time = RecordTime {
                    time_ms: topology.event_time(*input, record, DecodedRecord::default()),
                    keeps_order: source.is_some() && topology.inputs[*input].is_table || is_merged,
                    lacks_column,
                };
                time.apply(partition_group, at, self.clock_ms);
            }
        }
        let position = |wanted: &TopicPartition| {
            let at = inputs.iter().position(|(input, _)| input == wanted)?;
            Some(running.positions[at])
        };
        partition_group.set_positions(position);
        partition_group.set_unfetched(|input| Some(self.logs[input].len() as i64 - position(input)?));
        running.scheduler.set_checked(Some(self.clock_ms));
        running.scheduler.buffer_fetched(&mut running.state);
    }

    /// Delivers the snapshot that is on its way, or else requests one if the task needs it.
    fn observe(&mut self, at: usize) {
        let running = self.tasks[at].running(self.clock_ms);
        if let Some(snapshot) = running.snapshot.take() {
            return running.scheduler.observe(&snapshot);
        }
        if matches!(
            running.scheduler.snapshot_need(),
            None | Some(SnapshotNeed::OwnSources)
        ) {
            return;
        }
        running.scheduler.before_snapshot();
        let mut snapshot = ProgressSnapshot {
            requested_at_ms: self.clock_ms,
            ends: self
                .logs
                .iter()
                .map(|(input, log)| (input.clone(), log.len() as i64))
                .collect(),
            ..ProgressSnapshot::default()
        };
        for task in &self.tasks {
            let offsets = task.committed.offsets.iter();
            let progress =
                offsets.map(|(input, offset)| (input.clone(), InputProgress::decode(offset).unwrap()));
            snapshot
                .groups
                .entry(group_id(&task.query.id))
                .or_default()
                .extend(progress);
        }
        self.tasks[at].running(self.clock_ms).snapshot = Some(snapshot);
    }

    fn process(&mut self, at: usize, steps: i64) {
        let sim = &mut self.tasks[at];
        sim.running(self.clock_ms);
        for _ in 0..steps {
            let Running {
                task,
                scheduler,
                state,
                ..
            } = sim.running.as_mut().unwrap();
            // A worker goes by this, so it must not hide any work.
            let has_work = task.is_unfinished() || scheduler.is_ready();
            let mut result = match scheduler
                .next(task, state)
                .filter(|_| has_work || panic!("work without readiness"))
            {
                None => return,
                Some(NextInput::Resume) => task.resume(self.clock_ms, state),
                Some(NextInput::CloseWindows(time_ms)) => {
                    task.close_windows(sim.part, time_ms, self.clock_ms, state)
                }
                Some(NextInput::Record(timed)) => {
                    let (_, input) = sim.inputs[timed.input];
                    let result = task.process(
                        input,
                        &timed.record,
                        DecodedRecord::default(),
                        self.clock_ms,
                        state,
                    );
                    scheduler.on_processed(&timed, sim.topology.inputs[input].is_table, &result);
                    result
                }
            };
            if !sim.plan.feeds_lookup {
                sim.running.as_mut().unwrap().cache.absorb(&mut result.outputs);
            }
            sim.write(result, self.partitions);
        }
    }

    fn commit(&mut self, at: usize) {
        let sim = &mut self.tasks[at];
        let outputs = sim.running(self.clock_ms).cache.flush();
        sim.write(
            TaskResult {
                outputs,
                ..TaskResult::default()
            },
            self.partitions,
        );
        let running = sim.running.as_mut().unwrap();
        if let Some(time_ms) = running.cache.take_merged_until_ms() {
            running.scheduler.on_merged(time_ms);
        }
        running.task.prepare_commit(&mut running.state);
        running
            .scheduler
            .prepare_commit(&running.task, &mut running.state);
        sim.committed.state.clone_from(&running.state);
        sim.committed.faults.append(&mut running.faults);
        for (at, (input, _)) in sim.inputs.iter().enumerate() {
            let progress = running.scheduler.progress(at);
            let committed = CommittedOffset {
                offset: progress.processed,
                leader_epoch: -1,
                metadata: progress.encode(),
            };
            sim.committed.offsets.insert(input.clone(), committed);
        }
        for record in std::mem::take(&mut running.written) {
            self.append(record);
        }
    }
}

impl SimTask {
    /// Starts the task from its last commit, unless it runs.
    fn running(&mut self, clock_ms: i64) -> &mut Running {
        let running = self.running.get_or_insert_with(|| {
            let progress = |input: &TopicPartition| InputProgress::decode(self.committed.offsets.get(input)?);
            let position = |input: &TopicPartition| progress(input).unwrap_or_default().position;
            let mut partition_group = PartitionGroup::new(self.inputs.iter().map(|(input, _)| input.clone()));
            partition_group.set_positions(|input| Some(position(input)));
            let mut state = self.committed.state.clone();
            let mut scheduler = InputScheduler::new(partition_group, progress);
            scheduler.open(&mut state);
            Running {
                task: Task::new(Arc::clone(&self.topology), 1, &mut state).with_smallest_parts(),
                scheduler,
                state,
                positions: self.inputs.iter().map(|(input, _)| position(input)).collect(),
                snapshot: None,
                cache: RecordCache::new(self.query.plan.cache_bytes(&self.query.settings))
                    .with_merging(self.query.cache_merging()),
                written: Vec::new(),
                faults: Vec::new(),
            }
        });
        running.scheduler.set_plan(&self.plan);
        running.scheduler.set_clock(clock_ms);
        running
    }

    fn write(&mut self, result: TaskResult, partitions: i32) {
        let running = self.running.as_mut().unwrap();
        running
            .faults
            .extend(result.faults.iter().map(|fault| fault.reason));
        let record = |topic: Str, written: OutputRecord, window_bytes: usize| {
            let key = written.key.as_deref().map(|key| &key[..key.len() - window_bytes]);
            ConsumedRecord {
                topic,
                partition: key.map_or(0, |key| partition_of_key(key, partitions)),
                offset: 0,
                timestamp_ms: written.timestamp,
                key: written.key.map(Bytes::from),
                value: written.value.map(Bytes::from),
                headers: Vec::new(),
            }
        };
        for output in result.outputs {
            let sink = &self.query.sink;
            running.written.push(match output {
                TaskOutput::Row(event) => {
                    let written = SinkWriter::new(sink).write(event).unwrap();
                    let window_bytes = sink.window.map_or(0, |window| window.key_bytes());
                    let mut record = record(sink.topic.as_str().into(), written, window_bytes);
                    let copy = StreamCopy::of(&self.topology, partitions, partitions);
                    if let Some((mut copy, source)) =
                        copy.zip(running.scheduler.writer_order().source_partition())
                    {
                        record.headers = copy.headers(&[], source, Some(record.partition)).to_vec();
                    }
                    record
                }
                TaskOutput::Repartition {
                    repartition,
                    key,
                    value,
                    timestamp,
                    headers,
                } => {
                    let topic =
                        repartition_topic(&self.query.id, &self.topology.repartitions[repartition].name);
                    let value = Some(value);
                    let mut record = record(
                        topic,
                        OutputRecord {
                            key,
                            value,
                            timestamp,
                            headers,
                        },
                        0,
                    );
                    record.key = running
                        .scheduler
                        .writer_order()
                        .record_key(record.key.as_deref())
                        .map(Into::into);
                    record
                }
            });
        }
    }
}
