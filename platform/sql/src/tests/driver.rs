//! [`Driver`]: runs statements and records in one thread; each record passes through all queries before the next one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;

use crate::delete;
use crate::engine::{
    InputOrigin, InputRecord, KeyAction, KeyRequest, MemoryStore, OutputRecord, RecordError, RecordErrorKind,
    SinkWriter, Task, TaskOutput, Topology,
};
use crate::format::{RecordSide, RowCodec};
use crate::language::{self, Statement};
use crate::metastore::{Metastore, StatementEffects};
use crate::settings::Settings;

struct RunningQuery {
    topology: Arc<Topology>,
    task: Task,
    state: MemoryStore,
    writer: SinkWriter,
    sink: String,
}

/// A metastore in which every topic has one partition.
#[derive(Default)]
pub(crate) struct Driver {
    pub metastore: Metastore,
    pub settings: Settings,
    running: BTreeMap<String, RunningQuery>,
    /// The records that queries have written, by topic.
    pub written: BTreeMap<String, Vec<OutputRecord>>,
    pub faults: Vec<RecordError>,
    /// Whether tasks return their output row by row, and restart after each.
    pub restarts_within_output: bool,
    statements: i64,
    offsets: BTreeMap<String, i64>,
    /// `None` until a test commits; before that, each record is a transaction of its own.
    committed: Option<CommittedState>,
}

/// The state that survives a crash.
#[derive(Clone)]
struct CommittedState {
    states: Vec<MemoryStore>,
    written: BTreeMap<String, Vec<OutputRecord>>,
    offsets: BTreeMap<String, i64>,
}

/// The present time for functions.
const NOW_MS: i64 = 1_700_000_000_000;

impl Driver {
    pub(crate) fn run(&mut self, text: &str) -> Result<Vec<StatementEffects>, String> {
        let parsed = language::statements(text).map_err(|error| error.to_string())?;
        let mut all = Vec::new();
        for one in parsed {
            if let Statement::Set { property, value } = &one.statement {
                self.settings.set(property, value);
                continue;
            }
            if let Statement::InsertValues {
                target,
                columns,
                values,
            } = &one.statement
            {
                let record =
                    crate::insert::record_from_values(&self.metastore.catalog, target, columns, values, 0)?;
                let topic = self.metastore.source(target)?.topic.clone();
                self.written
                    .entry(topic.clone())
                    .or_default()
                    .push(record.clone());
                self.produce(&topic, record);
                continue;
            }
            if let Statement::Delete { table, filter } = &one.statement {
                // The server does the rest, which needs no state.
                let (source, key) = delete::target(&self.metastore.catalog, table, filter.as_ref(), NOW_MS)?;
                if let Some(query) = delete::stateful_writer(&self.metastore, source)? {
                    self.apply_request(&KeyRequest::new(KeyAction::Delete, &query.sink, &key), table);
                }
                continue;
            }
            let applied = self
                .metastore
                .apply(&one.statement, &one.text, &self.settings, self.statements)?;
            self.statements += 1;
            applied
                .terminated
                .iter()
                .for_each(|id| drop(self.running.remove(id)));
            if let Some(id) = &applied.started {
                let query = &self.metastore.queries[id];
                let topology = Arc::new(Topology::new(&query.plan.root));
                let replaced = self.running.remove(id);
                let mut state = replaced.map(|replaced| replaced.state).unwrap_or_default();
                let running = RunningQuery {
                    task: Task::new(Arc::clone(&topology), 1, &mut state),
                    state,
                    topology,
                    writer: SinkWriter::new(&query.sink),
                    sink: query.sink.topic.clone(),
                };
                self.running.insert(id.clone(), running);
            }
            all.push(applied);
        }
        Ok(all)
    }

    /// Gives a request to the query of a table.
    pub(crate) fn apply_request(&mut self, request: &KeyRequest, table: &str) {
        let request = KeyRequest::decode(&request.encode()).unwrap();
        let id = self.metastore.catalog.sources[table].query.as_ref().unwrap();
        let running = self.running.get_mut(id).unwrap();
        for output in running
            .task
            .apply_request(&request, NOW_MS, &mut running.state)
            .outputs
        {
            let TaskOutput::Row(event) = output else {
                panic!("a request is for the steps that write the result");
            };
            let written = running.writer.write(event).unwrap();
            self.written
                .entry(running.sink.clone())
                .or_default()
                .push(written);
        }
    }

    /// Writes a record, and runs every query that reads it or one of its results.
    pub(crate) fn produce(&mut self, topic: &str, written: OutputRecord) {
        let mut waiting = VecDeque::from([(topic.to_owned(), written)]);
        while let Some((topic, written)) = waiting.pop_front() {
            let record = self.record(&topic, &written);
            for running in self.running.values_mut() {
                let mut inputs: VecDeque<(usize, InputRecord)> = VecDeque::new();
                for (at, input) in running.topology.inputs.iter().enumerate() {
                    if matches!(&input.from, InputOrigin::Source(source) if source.topic == topic) {
                        inputs.push_back((at, record.clone()));
                    }
                }
                loop {
                    if self.restarts_within_output && running.task.is_unfinished() {
                        running.task.prepare_commit(&mut running.state);
                        let task = Task::new(Arc::clone(&running.topology), 1, &mut running.state);
                        running.task = task.with_smallest_parts();
                    }
                    let RunningQuery { task, state, .. } = running;
                    let done = match inputs.pop_front() {
                        Some((input, record)) => {
                            task.process(input, &record, Default::default(), NOW_MS, state)
                        }
                        None if task.is_unfinished() => task.resume(NOW_MS, state),
                        None => break,
                    };
                    self.faults.extend(done.faults);
                    for output in done.outputs {
                        match output {
                            TaskOutput::Row(event) => match running.writer.write(event) {
                                Ok(written) => {
                                    self.written
                                        .entry(running.sink.clone())
                                        .or_default()
                                        .push(written.clone());
                                    waiting.push_back((running.sink.clone(), written));
                                }
                                Err(error) => self.faults.push(RecordErrorKind::Unwritable.with(error)),
                            },
                            TaskOutput::Repartition {
                                repartition,
                                key,
                                value,
                                timestamp,
                                headers,
                            } => {
                                let at = running.topology.reader_of(repartition).unwrap();
                                let record = InputRecord {
                                    partition: 0,
                                    offset: 0,
                                    timestamp,
                                    key: key.map(Bytes::from),
                                    value: Some(value.into()),
                                    headers,
                                };
                                inputs.push_back((at, record));
                            }
                        }
                    }
                }
                if self.committed.is_none() {
                    running.task.prepare_commit(&mut running.state);
                }
            }
        }
    }

    pub(crate) fn commit(&mut self) {
        let settled = |running: &mut RunningQuery| {
            running.task.prepare_commit(&mut running.state);
            running.state.clone()
        };
        self.committed = Some(CommittedState {
            states: self.running.values_mut().map(settled).collect(),
            written: self.written.clone(),
            offsets: self.offsets.clone(),
        });
    }

    /// Loses the tasks, and all since the last commit.
    pub(crate) fn kill(&mut self) {
        let committed = self.committed.clone().unwrap();
        (self.written, self.offsets) = (committed.written, committed.offsets);
        for (running, state) in self.running.values_mut().zip(committed.states) {
            running.state = state;
            let task = Task::new(Arc::clone(&running.topology), 1, &mut running.state);
            running.task = match self.restarts_within_output {
                true => task.with_smallest_parts(),
                false => task,
            };
        }
    }

    fn record(&mut self, topic: &str, written: &OutputRecord) -> InputRecord {
        let offset = self.offsets.entry(topic.to_owned()).or_default();
        *offset += 1;
        InputRecord {
            partition: 0,
            offset: *offset - 1,
            timestamp: written.timestamp,
            key: written.key.clone().map(Bytes::from),
            value: written.value.clone().map(Bytes::from),
            headers: written.headers.clone(),
        }
    }

    /// Writes a record with a text value, and a key in the format of the stream that reads the topic.
    pub(crate) fn send(&mut self, topic: &str, key: Option<&str>, value: Option<&str>, timestamp: i64) {
        let source = self
            .metastore
            .catalog
            .sources
            .values()
            .find(|source| source.topic == topic)
            .unwrap();
        let bytes = key.map(|key| {
            let json = crate::format::Format::new(crate::format::FormatKind::Json);
            let row = RowCodec::new(&json, &source.key, RecordSide::Key)
                .read(key.as_bytes())
                .unwrap();
            RowCodec::new(&source.key_format, &source.key, RecordSide::Key)
                .write(&row)
                .unwrap()
                .unwrap()
        });
        let written = OutputRecord {
            key: bytes,
            value: value.map(|value| value.as_bytes().to_vec()),
            timestamp,
            headers: Arc::default(),
        };
        self.produce(topic, written);
    }

    /// The records of a stream or table: key, value and time as text.
    pub(crate) fn rows(&self, name: &str) -> Vec<String> {
        let source = &self.metastore.catalog.sources[name];
        let json = crate::format::Format::new(crate::format::FormatKind::Json);
        let shown = |written: &OutputRecord| {
            let mut key = written.key.as_deref().unwrap_or_default().to_vec();
            let mut window = String::new();
            if source.window.is_some() {
                let start = i64::from_be_bytes(key.split_off(key.len() - 8).try_into().unwrap());
                window = format!(" from {start}");
            }
            let key = if key.is_empty() {
                "null".to_owned()
            } else {
                let row = RowCodec::new(&source.key_format, &source.key, RecordSide::Key)
                    .read(&key)
                    .unwrap();
                let text = RowCodec::new(&json, &source.key, RecordSide::Key)
                    .write(&row)
                    .unwrap();
                text.map_or_else(|| "null".to_owned(), |text| String::from_utf8(text).unwrap())
            };
            let value = written
                .value
                .clone()
                .map_or_else(|| "null".to_owned(), |value| String::from_utf8(value).unwrap());
            format!("{key}{window}: {value} @{}", written.timestamp)
        };
        self.written
            .get(&source.topic)
            .map_or_else(Vec::new, |written| written.iter().map(shown).collect())
    }
}
