//! Connectors of one's own, and a worker that runs them. Frozen: see the crate.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use klamm_client::Cluster;
use klamm_connect::connector::{Batch, Batching, Plan, Polled, Positions, Sink, Source};
use klamm_connect::data::Record;
use klamm_connect::plugins::{Direction, Plugin, Plugins};
use klamm_connect::settings::{Given, Setting, Settings, Tables, Type, below, faults, rows};
use klamm_connect::worker::state::Target;
use klamm_connect::worker::{Failure, LedgerTopic};
use klamm_connect::{ConnectError, Options, Worker};
use klamm_protocol::Str;
use serde_json::{Value as Json, json};

const SETTINGS: &[Setting] = &[
    Setting::required("topic", Type::Text, "The topic."),
    Setting::new("rows", Type::Number, "1", "Rows at once.")
        .at_least(1)
        .at_most(10),
    Setting::new("mode", Type::List, "a", "The modes.").one_of(&["a", "b"]),
    Setting {
        name: "secret",
        kind: Type::Password,
        default: Some(""),
        allowed: &[],
        least: i64::MIN,
        most: i64::MAX,
        doc: "The password.",
    },
];
const TABLES: Tables = &[SETTINGS];

/// Has only the required items of both traits.
pub struct Least;

impl Source for Least {
    const CLASS: &'static str = "LeastSource";
    const SETTINGS: &'static [Setting] = &[];

    async fn start(_: &Settings, _: Positions) -> Result<Least, ConnectError> {
        Ok(Least)
    }

    async fn poll(&mut self) -> Result<Polled, ConnectError> {
        Ok(Polled::default())
    }
}

impl Sink for Least {
    const CLASS: &'static str = "LeastSink";
    const SETTINGS: &'static [Setting] = &[];

    async fn start(_: &Settings) -> Result<Least, ConnectError> {
        Ok(Least)
    }

    async fn put(&mut self, _: &[Record], _: Option<&Batch>) -> Result<(), ConnectError> {
        Ok(())
    }
}

/// Has all items of both traits.
pub struct Whole(Str);

impl Source for Whole {
    const CLASS: &'static str = "WholeSource";
    const SETTINGS: &'static [Setting] = SETTINGS;

    async fn plan(settings: &Settings, tasks_max: usize) -> Result<Plan, ConnectError> {
        let tasks = vec![settings.given().clone(); tasks_max];
        Ok(Plan {
            tasks,
            again_after: Plan::single(settings).again_after,
        })
    }

    fn check_signal(_: &Json) -> Result<(), ConnectError> {
        Ok(())
    }

    async fn start(settings: &Settings, positions: Positions) -> Result<Whole, ConnectError> {
        let _: (Option<&Json>, bool) = (positions.get(&json!({})), positions.is_empty());
        Ok(Whole(settings.text("topic").into()))
    }

    async fn poll(&mut self) -> Result<Polled, ConnectError> {
        let mut positions = Positions::default();
        positions.set(json!({}), json!({"row": 1}));
        Ok(Polled {
            records: vec![crate::data::record(self.0.clone())],
            positions,
        })
    }

    fn committed(&mut self, positions: &Positions) {
        let _: Vec<(&Json, &Json)> = positions.iter().chain(positions.signals()).collect();
    }
}

impl Sink for Whole {
    const CLASS: &'static str = "WholeSink";
    const SETTINGS: &'static [Setting] = SETTINGS;

    async fn start(settings: &Settings) -> Result<Whole, ConnectError> {
        Ok(Whole(settings.optional("topic").unwrap_or_default().into()))
    }

    fn batching(&self) -> Option<Batching> {
        Some(Batching {
            records_max: Batching::AT_ONCE.records_max,
            linger: Some(Duration::ZERO),
        })
    }

    async fn put(&mut self, _: &[Record], batch: Option<&Batch>) -> Result<(), ConnectError> {
        if let Some(
            batch @ Batch {
                topic,
                partition,
                offsets,
                formed_us,
            },
        ) = batch
        {
            let _: (String, &Str, &i32, &Range<i64>, &i64) =
                (batch.id(), topic, partition, offsets, formed_us);
        }
        Ok(())
    }
}

pub fn settings(given: &BTreeMap<String, String>) -> Result<Given, ConnectError> {
    let _: BTreeMap<&'static str, Vec<String>> = faults(TABLES, given);
    let settings = Settings::check(TABLES, given)?;
    for row in rows(TABLES).into_iter().filter(|row| settings.knows(row.name)) {
        let _: (Vec<&str>, bool, i64) = match row.kind {
            Type::Boolean => (vec![], settings.flag(row.name), 0),
            Type::Number => (vec![], false, settings.number(row.name)),
            Type::Text | Type::List | Type::Password | Type::Class => (settings.list(row.name), false, 0),
        };
    }
    let _: (usize, Duration) = (settings.count("rows"), settings.millis("rows"));
    Ok(below(given, "prefix."))
}

pub fn plugins() -> Plugins {
    let plugins = Plugins::built_in()
        .source::<Least>()
        .sink::<Least>()
        .source::<Whole>()
        .sink::<Whole>();
    for &Plugin {
        class,
        direction,
        tables,
        ..
    } in plugins.iter().chain(plugins.find("LeastSink"))
    {
        let _: (&str, Tables) = match direction {
            Direction::Source => (class, tables),
            Direction::Sink => (direction.name(), tables),
        };
    }
    plugins
}

fn options() -> Options {
    Options {
        group: Options::of(Given::new()).group,
        worker: Options::from_environment().worker,
        settings: LedgerTopic {
            name: Str::from_static("settings"),
            partitions: 1_i32,
            replication_factor: 1_i16,
        },
        offsets: Options::new(String::new()).offsets,
        statuses: Options::new(String::new()).statuses,
        defaults: Given::new(),
    }
}

pub fn parts(client: klamm_client::Options) -> [impl Sized; 2] {
    [
        klamm_connect::part(client.clone()),
        klamm_connect::serve(client, options(), plugins()),
    ]
}

pub async fn operate(cluster: Cluster, name: &str, given: Given, target: Target) -> Result<(), Failure> {
    let worker = Worker::start(cluster, options(), plugins()).await?;
    let _: (&Plugins, &Cluster, Vec<String>) = (worker.plugins(), worker.cluster(), worker.names());
    let _: Json = worker.validate("WholeSink", &given)?;
    let _: bool = worker.configure(name, given, Some(Target::Paused)).await?;
    worker
        .patch(name, BTreeMap::from([("rows".to_owned(), None)]))
        .await?;
    let _: Given = worker.settings(name)?;
    let _: [Json; 6] = [
        worker.info(name)?,
        worker.tasks(name)?,
        worker.status(name)?,
        worker.task_status(name, 0)?,
        worker.topics(name)?,
        worker.offsets(name).await?,
    ];
    match target {
        Target::Started => worker.restart(name, Some(0), true, false).await?,
        Target::Paused => worker.aim(name, target).await?,
        Target::Stopped => drop::<String>(worker.move_to(name, None).await?),
    }
    worker.signal(name, &json!({})).await?;
    worker.reset_topics(name).await?;
    worker.delete(name).await?;
    worker.stop().await;
    Err(Failure {
        status: 500_u16,
        message: Failure::new(500, "stopped").message,
    })
}
