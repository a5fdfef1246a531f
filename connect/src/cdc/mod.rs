//! `io.debezium.connector.postgresql.PostgresConnector`: reads every change of a database from PostgreSQL's
//! write-ahead log.
//!
//! First the replication slot is created: from there on, PostgreSQL keeps all changes. Then a snapshot of the tables
//! is read. Then the log is read from the slot on, without the transactions that the snapshot already contains. So no
//! change is missing or read twice, even if the slot existed before, and a snapshot can be repeated with the same
//! slot.
//!
//! `start` prepares the database with the queries in `server`. `snapshot` reads the tables, `stream` the log, and
//! `incremental` tables beside the log. The other modules are pure: `pgoutput` decodes messages; `mapping`, `defaults`
//! and `table` convert rows; `position` and `signal` are the committed state; `gap` finds changes that are lost.

mod defaults;
mod gap;
mod incremental;
mod mapping;
mod pgoutput;
mod position;
mod server;
mod settings;
mod signal;
mod snapshot;
mod start;
mod stream;
mod table;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value as Json, json};

use self::gap::{Gap, Publication};
use self::mapping::{Column, Decimals, Mapping, Times};
use self::position::Position;
use self::server::Wanted;
use self::signal::Signal;
use self::snapshot::Snapshot;
use self::stream::Stream;
use self::table::{Naming, Table};
use crate::ConnectError;
use crate::connector::{Plan, Polled, Positions, Source};
use crate::http::escaped;
use crate::jdbc::Table as Named;
use crate::postgres::{Address, Connection, Encryption};
use crate::settings::{Setting, Settings};

/// The settings, in the form that snapshot and stream need.
#[derive(Debug)]
struct Options {
    naming: Arc<Naming>,
    wanted: Wanted,
    /// `message.key.columns`, by `schema.table`.
    keys: BTreeMap<String, Vec<String>>,
    /// Operations to skip.
    skipped: Vec<String>,
    batch_max: usize,
    slot: String,
    publication: String,
    /// The database's name in offsets.
    partition: Json,
    heartbeat: Option<(Duration, String)>,
    status_interval: Duration,
    chunk_rows: usize,
    /// The request that mends a gap.
    mend: String,
    /// Whether `snapshot.mode` allows that without a request.
    mends_unasked: bool,
}

impl Options {
    fn of(settings: &Settings) -> Result<Options, ConnectError> {
        let prefix = settings.text("topic.prefix").to_owned();
        let keys = settings
            .text("message.key.columns")
            .split(';')
            .filter(|entry| !entry.trim().is_empty());
        let key = |entry: &str| match entry.split_once(':') {
            Some((table, columns)) => {
                let columns = columns.split(',').map(|column| column.trim().to_owned());
                Ok((table.trim().to_owned(), columns.collect()))
            }
            None => Err(ConnectError::Config(
                "message.key.columns: schema.table:column is wanted".to_owned(),
            )),
        };
        let mapping = Mapping {
            decimals: match settings
                .text("decimal.handling.mode")
                .to_ascii_lowercase()
                .as_str()
            {
                "double" => Decimals::Double,
                "string" => Decimals::Text,
                _ => Decimals::Precise,
            },
            times: match settings.text("time.precision.mode").to_ascii_lowercase().as_str() {
                "connect" => Times::Connect,
                "adaptive_time_microseconds" => Times::AdaptiveMicros,
                _ => Times::Adaptive,
            },
        };
        let heartbeat = settings.millis("heartbeat.interval.ms");
        Ok(Options {
            partition: json!({"server": prefix}),
            naming: Arc::new(Naming {
                prefix,
                database: settings.text("database.dbname").to_owned(),
                mapping,
                placeholder: settings.text("unavailable.value.placeholder").to_owned(),
                tombstones: settings.flag("tombstones.on.delete"),
            }),
            wanted: Wanted::of(settings)?,
            keys: keys.map(key).collect::<Result<_, _>>()?,
            skipped: settings
                .list("skipped.operations")
                .into_iter()
                .map(str::to_owned)
                .collect(),
            batch_max: settings.count("max.batch.size"),
            slot: settings.text("slot.name").to_owned(),
            publication: settings.text("publication.name").to_owned(),
            heartbeat: (!heartbeat.is_zero())
                .then(|| (heartbeat, settings.text("heartbeat.topics.prefix").to_owned())),
            status_interval: settings.millis("status.update.interval.ms"),
            chunk_rows: settings.count("incremental.snapshot.chunk.size").max(1),
            mend: format!("POST /connectors/{}/mend", escaped(settings.text("name"))),
            mends_unasked: ["when_needed", "always"]
                .contains(&&*settings.text("snapshot.mode").to_ascii_lowercase()),
        })
    }

    /// A table with its schemas. Columns that are not wanted lose their type, and are left out of the records.
    fn table(&self, schema: &str, name: &str, mut columns: Vec<Column>) -> Table {
        for column in &mut columns {
            if !self.wanted.column(schema, name, &column.name) {
                (column.type_oid, column.item_oid) = (0, 0);
                column.labels.clear();
                column.type_name.clear();
            } else if self.naming.mapping.field(column).is_none() {
                let (column, kind) = (&column.name, &column.type_name);
                tracing::warn!(
                    "table {schema}.{name}: column {column} has the unknown type {kind}, and is left out"
                );
            }
        }
        let key = self.keys.get(&format!("{schema}.{name}"));
        Table::new(&self.naming, schema, name, columns, key.map(Vec::as_slice))
    }

    fn skips(&self, operation: &str) -> bool {
        self.skipped.iter().any(|skipped| skipped == operation)
    }

    fn tell_gap(&self, gap: Gap) -> String {
        format!(
            "{}. The topics cannot be continued without a gap. To begin again with a new slot and a new snapshot: {}",
            gap.describe(&self.slot, &self.publication),
            self.mend
        )
    }

    fn tell_removed(&self, tables: &[Named]) -> String {
        let names: Vec<String> = tables.iter().map(Named::plain).collect();
        format!(
            "the publication {} was changed, and changes of {} may be missing. To publish and copy these tables again: {}",
            self.publication,
            names.join(", "),
            self.mend
        )
    }

    /// The partition of offsets for the state of the publication, which is too large for every offset.
    fn publication_partition(&self) -> Json {
        json!({"server": self.naming.prefix, "publication": self.publication})
    }

    fn positions(&self, position: &Position) -> Positions {
        let mut positions = Positions::default();
        positions.set(self.partition.clone(), position.to_json());
        positions
    }
}

/// A task; each slot has one.
pub struct PostgresSource {
    options: Options,
    address: Address,
    /// `snapshot.mode=initial_only`.
    ends_with_snapshot: bool,
    phase: Phase,
    publication: Publication,
    /// Committed with the result of the first poll.
    noted: Positions,
}

enum Phase {
    Tables(Box<Snapshot>),
    Log(Box<Stream>),
    /// The snapshot is done, and no changes are wanted.
    Done,
}

impl Source for PostgresSource {
    const CLASS: &'static str = "io.debezium.connector.postgresql.PostgresConnector";
    const SETTINGS: &'static [Setting] = settings::SOURCE;

    async fn plan(settings: &Settings, _: usize) -> Result<Plan, ConnectError> {
        Options::of(settings)?;
        address(settings)?;
        Ok(Plan::single(settings))
    }

    fn check_signal(signal: &Json) -> Result<(), ConnectError> {
        Signal::of(signal).map(drop).map_err(ConnectError::Config)
    }

    async fn start(settings: &Settings, positions: Positions) -> Result<PostgresSource, ConnectError> {
        let (options, address) = (Options::of(settings)?, address(settings)?);
        let mut connection = Connection::open(&address, false).await?;
        server::check_log(&mut connection).await?;
        let tables = server::tables(&mut connection, &options.wanted).await?;
        if tables.is_empty() {
            return Err(ConnectError::Unavailable(format!(
                "{} has none of the tables asked for",
                address.place()
            )));
        }
        let start =
            start::prepare(settings, &options, &address, &mut connection, &tables, &positions).await?;
        let mode = settings.text("snapshot.mode").to_ascii_lowercase();
        let mut source = PostgresSource {
            ends_with_snapshot: mode == "initial_only",
            options,
            address,
            phase: Phase::Done,
            publication: start.publication,
            noted: start.noted,
        };
        if start.is_resumed || mode == "no_data" || mode == "never" {
            source.follow(connection, start.position).await?;
        } else {
            let snapshot = Snapshot::begin(&source.options, connection, tables, start.position).await?;
            source.phase = Phase::Tables(Box::new(snapshot));
        }
        Ok(source)
    }

    async fn poll(&mut self) -> Result<Polled, ConnectError> {
        let mut polled = match &mut self.phase {
            Phase::Tables(snapshot) => {
                let (polled, end) = snapshot.poll(&self.options).await?;
                if let Some(position) = end {
                    let connection = Connection::open(&self.address, false).await?;
                    self.follow(connection, position).await?;
                }
                polled
            }
            Phase::Log(stream) => stream.poll(&self.options, &mut self.publication).await?,
            Phase::Done => {
                tokio::time::sleep(Duration::from_secs(5)).await;
                Polled::default()
            }
        };
        for (partition, offset) in std::mem::take(&mut self.noted).iter() {
            if polled.positions.get(partition).is_none() {
                polled.positions.set(partition.clone(), offset.clone());
            }
        }
        Ok(polled)
    }

    fn committed(&mut self, positions: &Positions) {
        let position = positions
            .get(&self.options.partition)
            .and_then(Position::from_json);
        if let (Phase::Log(stream), Some(position)) = (&mut self.phase, position) {
            stream.committed(&position);
        }
    }
}

impl PostgresSource {
    /// Goes on with the log, if changes are wanted.
    async fn follow(&mut self, catalog: Connection, position: Position) -> Result<(), ConnectError> {
        self.phase = match self.ends_with_snapshot {
            true => Phase::Done,
            false => Phase::Log(Box::new(
                Stream::open(&self.options, &self.address, catalog, position).await?,
            )),
        };
        Ok(())
    }
}

fn address(settings: &Settings) -> Result<Address, ConnectError> {
    Ok(Address {
        host: settings.text("database.hostname").to_owned(),
        port: u16::try_from(settings.number("database.port"))
            .map_err(|_| ConnectError::Config("database.port: no such port".to_owned()))?,
        database: settings.text("database.dbname").to_owned(),
        user: settings.text("database.user").to_owned(),
        password: settings.text("database.password").to_owned(),
        schema: None,
        encryption: Encryption::of(
            "database.sslmode",
            settings.text("database.sslmode"),
            settings.text("database.sslrootcert"),
        )?,
    })
}
