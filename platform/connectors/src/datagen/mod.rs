//! `io.confluent.kafka.connect.datagen.DatagenConnector`: generates random records, for tutorials and tests.
//!
//! A schema of Avro describes them. `rules` reads its `arg.properties`, `generator` makes values by them, `pattern`
//! makes text for a regular expression, and `quickstarts` has ready schemas. The offset holds the seed of the next
//! record, so a task goes on where it was.

mod generator;
mod pattern;
mod quickstarts;
mod rules;

use std::io::Read;
use std::time::Duration;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::{PollResult, Source, SourceOffsets, TaskPlan};
use klamm_connect_runtime::data::{Data, Kind, Record, Schema, Value};
use klamm_connect_runtime::names::{ConfigFinding, NameRule, SupportLevel};
use klamm_connect_runtime::settings::{RawConfig, Setting, Settings, Type};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value as Json, json};
use tokio::time::{Instant, sleep_until};

use self::generator::Generator;
use crate::file::{self, AllowedDirectories};

/// The settings that can give the schema.
const SCHEMAS: [&str; 3] = ["quickstart", "schema.string", "schema.filename"];

/// The largest file with a schema.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// A poll waits at most this long, and a task that was slow makes up for no more.
const POLL: Duration = Duration::from_secs(1);

/// A poll ends with the record that brings it to this size in Avro, or to this count.
const POLL_BYTES: usize = 1 << 20;
const POLL_RECORDS: usize = 1000;

/// A task that generates random records.
pub(crate) struct Datagen {
    settings: Settings,
    generator: Generator,
    /// The field of the key.
    key: Option<String>,
    task: i64,
    /// How many earlier runs of the task have written records.
    generation: i64,
    /// The number of records so far.
    count: i64,
    /// This and `count` fully determine the next record.
    seed: i64,
    due: Instant,
    /// Whether the last poll has left records that were due.
    is_poll_full: bool,
}

impl Source for Datagen {
    const CLASS: &'static str = "io.confluent.kafka.connect.datagen.DatagenConnector";
    const SETTINGS: &'static [Setting] = &[
        Setting::required("kafka.topic", Type::Text, "The topic to write to."),
        Setting::new(
            "quickstart",
            Type::Text,
            "",
            "A ready schema, instead of schema.string or schema.filename.",
        )
        .one_of(quickstarts::NAMES),
        Setting::new(
            "schema.string",
            Type::Text,
            "",
            "A record of Avro, whose types may have arg.properties.",
        ),
        Setting::new(
            "schema.filename",
            Type::Text,
            "",
            "A file with such a schema, within the worker's CONNECT_FILE_DIRECTORIES.",
        ),
        Setting::new(
            "schema.keyfield",
            Type::Text,
            "",
            "The field that is also the key.",
        ),
        Setting::new(
            "max.interval",
            Type::Number,
            "500",
            "The longest pause between two records, in milliseconds.",
        )
        .at_most(i32::MAX as i64),
        Setting::new(
            "iterations",
            Type::Number,
            "-1",
            "The number of records after which each task ends as FAILED; -1 for no limit.",
        ),
        Setting::new(
            "random.seed",
            Type::Number,
            "",
            "The same seed gives the same records.",
        ),
    ];
    const NAMES: &'static [NameRule] = &[NameRule::without_effect(
        "task.id",
        "each task gets its own number",
    )];

    fn review(raw_config: &RawConfig) -> Vec<ConfigFinding> {
        let value = |name: &str| {
            raw_config
                .get(name)
                .map(|value| value.trim())
                .filter(|value| !value.is_empty())
        };
        let refused = |name, reason: String| vec![ConfigFinding::new(name, SupportLevel::Refused, reason)];
        let sources: Vec<_> = SCHEMAS
            .into_iter()
            .filter_map(|name| Some((name, value(name)?)))
            .collect();
        let text = match sources[..] {
            [("quickstart", name)] => quickstarts::find(name).map(|(text, _)| text),
            [("schema.string", text)] if !text.starts_with("${") => Some(text.to_owned()),
            [_] => None,
            _ => {
                return refused(
                    "quickstart",
                    format!("exactly one of {} is wanted", SCHEMAS.join(", ")),
                );
            }
        };
        let generator = match text.map(|text| Generator::new(&text, 0)) {
            None => return Vec::new(),
            Some(Err(reason)) => return refused("schema.string", reason),
            Some(Ok(generator)) => generator,
        };
        let key = value("schema.keyfield").filter(|key| !key.contains("${"));
        if let Err(reason) = generator.check_key(key) {
            return refused("schema.keyfield", reason);
        }
        let ignored = |name| {
            ConfigFinding::new(
                format!("{name} in schema.string"),
                SupportLevel::Unknown,
                "it is ignored there",
            )
        };
        generator.ignored().iter().map(ignored).collect()
    }

    async fn plan(settings: &Settings, tasks_max: usize) -> Result<TaskPlan, ConnectError> {
        Ok(TaskPlan::numbered(settings, tasks_max))
    }

    async fn start(settings: &Settings, positions: SourceOffsets) -> Result<Datagen, ConnectError> {
        let task: i64 = settings
            .given()
            .get("task.id")
            .and_then(|id| id.parse().ok())
            .unwrap_or(0);
        let numbers = match positions.get(&partition(task)) {
            Some(offset) => {
                ["task.generation", "current.iteration", "random.seed"].map(|name| offset[name].as_i64())
            }
            None if settings.optional("random.seed").is_none() => [0, 0, rand::random()].map(Some),
            None => [0, 0, settings.number("random.seed") ^ task.reverse_bits()].map(Some),
        };
        let [Some(generation @ 0..), Some(count @ 0..), Some(seed)] = numbers else {
            let wanted = "the offset needs numbers for task.generation, current.iteration and random.seed";
            return Err(ConnectError::Config(wanted.to_owned()));
        };
        let (text, usual_key) = schema(settings).await?;
        let generator = Generator::new(&text, count)
            .map_err(|reason| ConnectError::Config(format!("the schema: {reason}")))?;
        // A review cannot read the file, so the status does not have these.
        if let Some(file) = settings.optional("schema.filename") {
            for name in generator.ignored() {
                tracing::warn!("{name} in {file} is unknown: it is ignored there");
            }
        }
        let key = settings.optional("schema.keyfield").or(usual_key);
        generator.check_key(key).map_err(ConnectError::Config)?;
        Ok(Datagen {
            settings: settings.clone(),
            generator,
            key: key.map(str::to_owned),
            task,
            generation,
            count,
            seed,
            due: Instant::now(),
            is_poll_full: false,
        })
    }

    async fn poll(&mut self) -> Result<PollResult, ConnectError> {
        let end = Some(self.settings.number("iterations"))
            .filter(|&end| end > 0)
            .unwrap_or(i64::MAX);
        if self.count >= end {
            // The Java connector ends in the same way.
            return Err(ConnectError::Refused(format!(
                "the task has generated its {end} records (iterations)"
            )));
        }
        sleep_until(self.due.min(Instant::now() + POLL)).await;
        let (now, mut polled, mut bytes) = (Instant::now(), PollResult::default(), 0);
        self.due = self.due.max(now - POLL);
        while self.due <= now && self.count < end && bytes < POLL_BYTES && polled.records.len() < POLL_RECORDS
        {
            let mut rng = StdRng::seed_from_u64(self.seed.cast_unsigned());
            let (value, size) = self.generator.make(&mut rng).map_err(ConnectError::Config)?;
            polled.records.push(self.record(value));
            (self.count, self.seed, bytes) = (self.count + 1, rng.random(), bytes + size);
            self.due += self.settings.millis("max.interval").mul_f64(rng.random());
            tokio::task::coop::consume_budget().await;
        }
        self.is_poll_full = self.due <= now && self.count < end;
        if !polled.records.is_empty() {
            let generation = self.generation.saturating_add(1);
            let offset = json!({"task.generation": generation, "current.iteration": self.count, "random.seed": self.seed});
            polled.positions.set(partition(self.task), offset);
        }
        Ok(polled)
    }

    fn has_backlog(&self) -> bool {
        self.is_poll_full
    }
}

impl Datagen {
    fn record(&self, value: Data) -> Record {
        let no_key = || Data::new(Schema::new(Kind::String).optional(true).into(), Value::Null);
        let headers = [
            ("task.generation", self.generation),
            ("task.id", self.task),
            ("current.iteration", self.count),
        ];
        Record {
            topic: self.settings.text("kafka.topic").into(),
            key: self
                .key
                .as_ref()
                .and_then(|key| value.field(key))
                .unwrap_or_else(no_key),
            value,
            headers: headers
                .map(|(name, number)| (name.into(), Data::bare(Value::Int(number))))
                .into(),
            ..Record::default()
        }
    }
}

fn partition(task: i64) -> Json {
    json!({"task.id": task})
}

/// The text of the schema, and the key that comes with it.
async fn schema(settings: &Settings) -> Result<(String, Option<&'static str>), ConnectError> {
    if let Some((text, key)) = quickstarts::find(settings.text("quickstart")) {
        return Ok((text, Some(key)));
    }
    let Some(name) = settings.optional("schema.filename").map(str::to_owned) else {
        return Ok((settings.text("schema.string").to_owned(), None));
    };
    file::blocking(move || {
        let fault = |what: &str| ConnectError::Config(format!("schema.filename: {name} {what}"));
        // The Java connector also finds the files of its quickstarts, such as users_schema.avro.
        let ready = name
            .strip_suffix(".avro")
            .and_then(|name| quickstarts::find(name.trim_end_matches("_schema")));
        let opened = match ready.is_some() && !AllowedDirectories::are_named() {
            true => None,
            false => AllowedDirectories::of_worker()?.read(&name)?,
        };
        let Some(opened) = opened else {
            return ready
                .map(|(text, _)| (text, None))
                .ok_or_else(|| fault("does not exist"));
        };
        let mut bytes = Vec::new();
        let read = opened.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes);
        if read.map_err(|error| file::failed(&name, error))? as u64 > FILE_BYTES_MAX {
            return Err(fault(&format!("has more than {FILE_BYTES_MAX} bytes")));
        }
        Ok((
            String::from_utf8(bytes).map_err(|_| fault("is no text in UTF-8"))?,
            None,
        ))
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn started(task: &str, positions: SourceOffsets) -> Datagen {
        let raw_config = [
            ("kafka.topic", "t"),
            ("quickstart", "Orders"),
            ("max.interval", "0"),
            ("iterations", "1003"),
            ("random.seed", "7"),
            ("task.id", task),
        ];
        let raw_config = raw_config.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let settings = Settings::check(&[Datagen::SETTINGS], &raw_config.into()).unwrap();
        Datagen::start(&settings, positions).await.unwrap()
    }

    #[tokio::test]
    async fn a_task_goes_on_at_its_offset_and_ends_after_its_iterations() {
        let values =
            |polled: &PollResult| Vec::from_iter(polled.records.iter().map(|record| record.value.clone()));
        let mut task = started("0", SourceOffsets::default()).await;
        let (first, rest) = (task.poll().await.unwrap(), task.poll().await.unwrap());
        assert_eq!(rest.records.len(), 3);
        assert_eq!(rest.records[0].key.value, Value::Int(1000));
        assert!(
            task.poll()
                .await
                .unwrap_err()
                .to_string()
                .contains("1003 records")
        );
        let again = started("0", first.positions.clone()).await.poll().await.unwrap();
        assert_eq!(values(&again), values(&rest));
        assert_eq!(again.records[0].headers[0].1.value, Value::Int(1));
        assert_eq!(
            started("0", SourceOffsets::default()).await.poll().await.unwrap(),
            first
        );
        assert_ne!(
            values(&started("1", SourceOffsets::default()).await.poll().await.unwrap()),
            values(&first)
        );
    }
}
