//! Connectors in any language: each task is a program that handles requests on its standard input and output.
//!
//! This module has the messages, which docs/use/connect-programs.md describes for the authors of programs. `process`
//! has the child process and its pipes.

mod process;

use std::process::Command;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::{
    Batch, BatchPolicy, FULL_POLL_RECORDS, PollResult, Sink, Source, SourceOffsets, TaskPlan,
};
use klamm_connect_runtime::convert::json::{JsonConverter, read_schemaless, to_json};
use klamm_connect_runtime::data::{Data, Record, Value};
use klamm_connect_runtime::settings::{Setting, Settings, Type};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use serde_json::{Value as Json, json};
use tokio::sync::Semaphore;

use self::process::{Process, ResponseTimeout};

const SETTINGS: &[Setting] = &[
    Setting::required(
        "program",
        Type::Text,
        "The name of a file in the worker's directory CONNECT_PROGRAM_PATH.",
    ),
    Setting::new(
        "program.start.timeout.ms",
        Type::Number,
        "10000",
        "The time limit for the first answer of the program.",
    )
    .at_least(1),
    Setting::new(
        "program.timeout.ms",
        Type::Number,
        "60000",
        "The time limit for each later answer of the program.",
    )
    .at_least(1),
    Setting::new(
        "tasks.max",
        Type::Number,
        "1",
        "The number of tasks, each of which is a process.",
    )
    .at_least(1)
    .at_most(32),
];

/// The programs that may still be started in this process, for all connectors.
static PROCESS_PERMITS: Semaphore = Semaphore::const_new(100);

/// Kafka's default of `max.poll.records`. A program has to answer each `put` within its time limit.
const PUT_RECORDS_MAX: usize = 500;

/// The version of the messages.
const VERSION: u32 = 1;

/// The response to `start`.
#[derive(Clone, Copy, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct StartResponse {
    /// Whether keys and values are `{"schema": ..., "payload": ...}`.
    schemas: bool,
    /// Whether a sink recognises repeated batches.
    batches: bool,
}

/// The response to `poll`.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct PollResponse {
    records: Vec<PipedRecord>,
    positions: Vec<PipedPosition>,
}

#[derive(Serialize)]
#[serde(tag = "type", rename = "put")]
struct Put {
    batch: Option<String>,
    records: Vec<PipedRecord>,
}

/// The response to `put`. A stray line of JSON, such as one of a log, must not count as one.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PutResponse {}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct PipedRecord {
    topic: String,
    partition: Option<i32>,
    #[serde(default)]
    offset: i64,
    timestamp: Option<i64>,
    key: Option<Box<RawValue>>,
    value: Option<Box<RawValue>>,
    #[serde(default)]
    headers: Vec<(String, Box<RawValue>)>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PipedPosition {
    partition: serde_json::Map<String, Json>,
    offset: Json,
}

impl PipedRecord {
    fn from_record(record: &Record, json: &JsonConverter) -> Result<PipedRecord, String> {
        let raw = |data: &Data| match data.value.is_null() {
            true => Ok(None),
            false => serde_json::from_slice(&json.write(data)?.unwrap_or_default())
                .map_err(|error| error.to_string()),
        };
        let headers = record
            .headers
            .iter()
            .map(|(name, data)| Ok((name.to_string(), header_json(&data.value)?)));
        Ok(PipedRecord {
            topic: record.topic.to_string(),
            partition: record.partition,
            offset: record.offset,
            timestamp: record.timestamp_ms,
            key: raw(&record.key)?,
            value: raw(&record.value)?,
            headers: headers.collect::<Result<_, String>>()?,
        })
    }

    fn into_record(self, json: &JsonConverter) -> Result<Record, String> {
        let data = |raw: Option<Box<RawValue>>| json.read(raw.as_ref().map(|raw| raw.get().as_bytes()));
        let headers = self
            .headers
            .into_iter()
            .map(|(name, value)| Ok((name.into(), Data::bare(read_schemaless(value.get().as_bytes())?))));
        Ok(Record {
            topic: self.topic.into(),
            partition: self.partition,
            offset: self.offset,
            key: data(self.key)?,
            value: data(self.value)?,
            headers: headers.collect::<Result<_, String>>()?,
            timestamp_ms: self.timestamp,
            notice: None,
        })
    }
}

/// A header's value as JSON. A number that fits neither an integer nor a double keeps all its digits.
fn header_json(value: &Value) -> Result<Box<RawValue>, String> {
    let text = value
        .as_big_number()
        .map_or_else(|| to_json(value).to_string(), str::to_owned);
    RawValue::from_string(text).map_err(|error| error.to_string())
}

fn listed(positions: &SourceOffsets) -> Json {
    let entry = |(partition, offset)| json!({"partition": partition, "offset": offset});
    positions.iter().map(entry).collect()
}

async fn launch(
    settings: &Settings,
    positions: &SourceOffsets,
) -> Result<(Process, StartResponse), ConnectError> {
    let name = settings.text("program");
    let limit = |setting| ResponseTimeout {
        time_limit: settings.millis(setting),
        setting,
    };
    let command = Command::new(process::find(name)?);
    let mut process = Process::start(name, command, limit("program.start.timeout.ms"), &PROCESS_PERMITS)?;
    let request = json!({
        "type": "start", "version": VERSION, "settings": settings.given(), "positions": listed(positions),
    });
    let started = process.request(&request).await?;
    process.limit = limit("program.timeout.ms");
    Ok((process, started))
}

/// A program that reads another system.
pub(crate) struct ProgramSource {
    process: Process,
    json: JsonConverter,
    /// The positions that were committed since the last request.
    committed: SourceOffsets,
    is_poll_full: bool,
}

impl Source for ProgramSource {
    const CLASS: &'static str = "klamm.ProgramSourceConnector";
    const SETTINGS: &'static [Setting] = SETTINGS;

    async fn plan(settings: &Settings, tasks_max: usize) -> Result<TaskPlan, ConnectError> {
        Ok(TaskPlan::numbered(settings, tasks_max))
    }

    async fn start(settings: &Settings, positions: SourceOffsets) -> Result<ProgramSource, ConnectError> {
        let (process, started) = launch(settings, &positions).await?;
        Ok(ProgramSource {
            process,
            json: JsonConverter::new(started.schemas),
            committed: SourceOffsets::default(),
            is_poll_full: false,
        })
    }

    async fn poll(&mut self) -> Result<PollResult, ConnectError> {
        let request = json!({"type": "poll", "committed": listed(&std::mem::take(&mut self.committed))});
        let read: PollResponse = self.process.request(&request).await?;
        self.is_poll_full = read.records.len() >= FULL_POLL_RECORDS;
        let mut polled = PollResult::default();
        for record in read.records {
            let unfit = |problem| ConnectError::Record(format!("a record of the program: {problem}"));
            polled
                .records
                .push(record.into_record(&self.json).map_err(unfit)?);
        }
        for position in read.positions {
            polled.positions.set(position.partition.into(), position.offset);
        }
        Ok(polled)
    }

    fn has_backlog(&self) -> bool {
        self.is_poll_full
    }

    fn committed(&mut self, positions: &SourceOffsets) {
        self.committed.clone_from(positions);
    }
}

/// A program that writes to another system.
pub(crate) struct ProgramSink {
    settings: Settings,
    process: Process,
    json: JsonConverter,
    batching: Option<BatchPolicy>,
}

impl Sink for ProgramSink {
    const CLASS: &'static str = "klamm.ProgramSinkConnector";
    const SETTINGS: &'static [Setting] = SETTINGS;

    async fn start(settings: &Settings) -> Result<ProgramSink, ConnectError> {
        let (process, started) = launch(settings, &SourceOffsets::default()).await?;
        Ok(ProgramSink {
            settings: settings.clone(),
            process,
            // Without a schema, the bytes of a decimal would have no scale.
            json: JsonConverter::new(started.schemas).with(!started.schemas, false),
            batching: started.batches.then_some(BatchPolicy::AT_ONCE),
        })
    }

    fn batching(&self) -> Option<BatchPolicy> {
        self.batching
    }

    fn write_records_max(&self, max_poll_records: Option<usize>) -> Option<usize> {
        max_poll_records.or(Some(PUT_RECORDS_MAX))
    }

    async fn put(&mut self, records: &[Record], batch: Option<&Batch>) -> Result<(), ConnectError> {
        if !self.process.is_usable() {
            self.process = launch(&self.settings, &SourceOffsets::default()).await?.0;
        }
        let records: Result<_, _> = records
            .iter()
            .map(|record| PipedRecord::from_record(record, &self.json))
            .collect();
        let put = Put {
            batch: batch.map(Batch::id),
            records: records.map_err(ConnectError::Record)?,
        };
        self.process.request(&put).await.map(|PutResponse {}| ())
    }
}
