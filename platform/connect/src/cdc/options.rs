//! [`Options`]: a task's settings, and the names and messages that follow from them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value as Json, json};

use super::gap::Gap;
use super::mapping::{Column, Decimals, Mapping, Times};
use super::position::Position;
use super::server::Wanted;
use super::table::{Naming, Table};
use crate::ConnectError;
use crate::connector::Positions;
use crate::http::escaped;
use crate::jdbc::Table as Named;
use crate::settings::Settings;

/// The settings, in the form that snapshot and stream need.
#[derive(Debug)]
pub struct Options {
    pub naming: Arc<Naming>,
    pub wanted: Wanted,
    /// `message.key.columns`, by `schema.table`.
    pub keys: BTreeMap<String, Vec<String>>,
    /// Operations to skip.
    pub skipped: Vec<String>,
    pub batch_max: usize,
    pub slot: String,
    pub publication: String,
    /// The database's name in offsets.
    pub partition: Json,
    pub heartbeat: Option<(Duration, String)>,
    pub status_interval: Duration,
    pub chunk_rows: usize,
    /// The request that mends a gap.
    pub mend: String,
    /// Whether `snapshot.mode` allows that without a request.
    pub mends_unasked: bool,
}

impl Options {
    pub fn of(settings: &Settings) -> Result<Options, ConnectError> {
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
    pub fn table(&self, schema: &str, name: &str, mut columns: Vec<Column>) -> Table {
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

    pub fn skips(&self, operation: &str) -> bool {
        self.skipped.iter().any(|skipped| skipped == operation)
    }

    pub fn tell_gap(&self, gap: Gap) -> String {
        format!(
            "{}. The topics cannot be continued without a gap. To begin again with a new slot and a new snapshot: {}",
            gap.describe(&self.slot, &self.publication),
            self.mend
        )
    }

    pub fn tell_removed(&self, tables: &[Named]) -> String {
        let names: Vec<String> = tables.iter().map(Named::plain).collect();
        format!(
            "the publication {} was changed, and changes of {} may be missing. To publish and copy these tables again: {}",
            self.publication,
            names.join(", "),
            self.mend
        )
    }

    /// The partition of offsets for the state of the publication, which is too large for every offset.
    pub fn publication_partition(&self) -> Json {
        json!({"server": self.naming.prefix, "publication": self.publication})
    }

    pub fn positions(&self, position: &Position) -> Positions {
        let mut positions = Positions::default();
        positions.set(self.partition.clone(), position.to_json());
        positions
    }
}
