//! [`CommonOptions`]: the settings that Debezium's connectors share, and what they say about a table's columns.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::SourceOffsets;
use klamm_connect_runtime::http::escaped;
use klamm_connect_runtime::pattern::{NameList, Regex, whole_in_any_case};
use klamm_connect_runtime::settings::{Settings, items};
use klamm_protocol::CollectMap;
use serde_json::{Value as Json, json};

use super::envelope::EnvelopeOptions;
use super::filters::{CaptureFilters, digest};
use super::hiding::{Hiding, HidingRules};
use super::masks::Mask;
use super::types::{DecimalMode, TimePrecisionMode, TypeMapping, UnknownTypeMode};
use crate::jdbc::TableId;
use crate::postgres::text_parser::Encoding;

/// The field in the offsets of a connector whose rows never share a key.
const DISTINCT_KEYS: &str = "distinct_keys";

/// A column's metadata from the database's catalog.
pub(crate) struct ColumnInfo<'a> {
    pub name: &'a str,
    /// Its position in the key, from 1; 0 for none.
    pub key: usize,
    /// Whether that key is only a unique index, which the user has not declared as the row identity.
    pub key_is_unique_index: bool,
    /// Whether that key includes a column that change events lack.
    pub key_is_partial: bool,
    pub hiding: Option<&'a Hiding>,
}

/// The names that exist in a database, for the lists in the settings.
#[derive(Default)]
pub(crate) struct ExistingNames {
    /// The schemas or databases.
    pub containers: Vec<String>,
    /// Each `SCHEMA.TABLE`, and those that are captured.
    pub tables: Vec<String>,
    pub captured: Vec<String>,
    /// Each `SCHEMA.TABLE.COLUMN` of the captured tables. Only needed if [`CommonOptions::lists_columns`].
    pub columns: Vec<String>,
}

/// How a column appears in records: in the key, excluded, or masked.
pub(crate) struct ColumnRole {
    /// Its position in the record's key, from 1; 0 for none.
    pub key: usize,
    /// Whether that key is a unique index, which any number of rows may have NULL in.
    pub key_is_unique_index: bool,
    /// Whether the column include and exclude lists omit it from values.
    pub is_excluded: bool,
    pub mask: Option<Mask>,
}

/// The settings, in the form that snapshots and streams need.
#[derive(Debug)]
pub(crate) struct CommonOptions {
    pub naming: Arc<EnvelopeOptions>,
    pub filters: CaptureFilters,
    /// `message.key.columns`, with an entry for each `schema.table.column`.
    keys: NameList,
    pub hiding: HidingRules,
    /// The tables that the snapshot reads; empty for all.
    copied: NameList,
    /// `snapshot.select.statement.overrides`, by `schema.table`.
    pub selects: BTreeMap<String, String>,
    /// The topic for transaction metadata (BEGIN and END records).
    pub transactions: Option<String>,
    /// Whether the rows of `signal.data.collection` are signals.
    pub has_signal_table: bool,
    pub signal_topic: Option<String>,
    /// False for `snapshot.mode=initial_only`, which needs no log.
    pub streams_changes: bool,
    /// False for `snapshot.mode=no_data`.
    pub has_snapshot: bool,
    pub batch_max: usize,
    /// The database's name in offsets.
    pub partition: Json,
    /// The heartbeat's interval and topic.
    pub heartbeat: Option<(Duration, String)>,
    pub heartbeat_query: Option<String>,
    pub chunk_rows: usize,
    /// The REST request that repairs a gap in the changes, for error messages.
    pub repair_request: String,
    /// Whether `snapshot.mode` allows repairing a gap without that request.
    pub repairs_automatically: bool,
    /// A digest of all settings, without their secrets.
    pub settings_digest: u32,
}

impl CommonOptions {
    /// Parses the shared settings. `container` is the database's term for what holds tables: schema or database.
    pub(crate) fn from_settings(
        settings: &Settings,
        container: &'static str,
    ) -> Result<CommonOptions, ConnectError> {
        let naming = naming(settings);
        let heartbeat = settings.millis("heartbeat.interval.ms");
        let heartbeat_prefix = settings
            .optional("topic.heartbeat.prefix")
            .unwrap_or(settings.text("heartbeat.topics.prefix"));
        let channels = settings.list("signal.enabled.channels");
        let signal_topic = settings.optional("signal.kafka.topic").map(str::to_owned);
        let is = |name: &str, value: &str| settings.text(name).eq_ignore_ascii_case(value);
        Ok(CommonOptions {
            partition: json!({"server": naming.prefix}),
            filters: CaptureFilters::from_settings(settings, container)?,
            keys: keys(settings)?,
            hiding: HidingRules::from_settings(settings)?,
            copied: NameList::new(
                "snapshot.include.collection.list",
                &settings.list("snapshot.include.collection.list"),
            )?,
            selects: selects(settings)?,
            transactions: settings
                .flag("provide.transaction.metadata")
                .then(|| naming.topic(&[&naming.prefix, settings.text("topic.transaction")])),
            has_signal_table: channels.contains(&"source"),
            signal_topic: channels
                .contains(&"kafka")
                .then(|| signal_topic.unwrap_or(format!("{}-signal", naming.prefix))),
            streams_changes: !settings
                .text("snapshot.mode")
                .eq_ignore_ascii_case("initial_only"),
            has_snapshot: ![
                "no_data",
                "never",
                "schema_only",
                "recovery",
                "schema_only_recovery",
            ]
            .iter()
            .any(|mode| is("snapshot.mode", mode)),
            batch_max: settings.count("max.batch.size"),
            heartbeat: (!heartbeat.is_zero())
                .then(|| (heartbeat, naming.topic(&[heartbeat_prefix, &naming.prefix]))),
            heartbeat_query: settings.optional("heartbeat.action.query").map(str::to_owned),
            chunk_rows: settings.count("incremental.snapshot.chunk.size").max(1),
            repair_request: format!(
                "POST /connectors/{}/mend",
                escaped(settings.given().get("name").map_or("", |name| name.trim()))
            ),
            repairs_automatically: ["when_needed", "always"]
                .contains(&&*settings.text("snapshot.mode").to_ascii_lowercase()),
            naming: Arc::new(naming),
            settings_digest: settings_digest(settings),
        })
    }

    /// Keeps the keys of a connector that began under 0.2.0 or Debezium. Under another key, no change would replace a
    /// row's earlier record. Compacted topics and some sinks would also reject a record without a key.
    pub(crate) fn keep_keys(&mut self, stored: &SourceOffsets) {
        Arc::make_mut(&mut self.naming).shares_keys = stored
            .get(&self.partition)
            .is_some_and(|offset| offset[DISTINCT_KEYS] != true);
    }

    /// Notes in a new offset what [`CommonOptions::keep_keys`] needs after a restart.
    pub(crate) fn mark_keys(&self, positions: &mut SourceOffsets) {
        if !self.naming.shares_keys
            && let Some(mut offset) = positions.get(&self.partition).cloned()
        {
            offset[DISTINCT_KEYS] = true.into();
            positions.set(self.partition.clone(), offset);
        }
    }

    /// The index of `schema.table.column` in `message.key.columns`.
    pub(crate) fn key_position(&self, column: &str) -> Option<usize> {
        self.keys.position(column)
    }

    /// Whether [`CommonOptions::unmatched_names`] needs the names of columns.
    pub(crate) fn lists_columns(&self) -> bool {
        !self.keys.is_empty() || !self.hiding.included.is_empty()
    }

    /// A warning for each list with an entry that matches nothing. `advice` says why a table may be missing.
    pub(crate) fn unmatched_names(&self, names: &ExistingNames, advice: &str) -> Vec<String> {
        let CaptureFilters {
            containers,
            tables,
            container_term,
            ..
        } = &self.filters;
        let of_tables = [
            containers.included.report(&names.containers, container_term),
            containers.excluded.report(&names.containers, container_term),
            tables
                .included
                .report(&names.captured, "table that can be captured"),
            tables.excluded.report(&names.tables, "table"),
            self.copied.report(&names.captured, "captured table"),
        ];
        let of_tables = of_tables.into_iter().flatten();
        let of_columns = [&self.hiding.included, &self.keys].into_iter();
        let of_columns =
            of_columns.filter_map(|list| list.report(&names.columns, "column of a captured table"));
        of_tables
            .map(|warning| format!("{warning}. {advice}"))
            .chain(of_columns)
            .collect()
    }

    /// The role of each column, under the settings for keys and columns.
    ///
    /// # Errors
    /// [`ConnectError::Config`] if the key would show a hidden column, or lacks one that the user has named.
    pub(crate) fn roles(
        &self,
        table: &TableId,
        columns: &[ColumnInfo<'_>],
    ) -> Result<Vec<ColumnRole>, ConnectError> {
        let table = table.plain();
        let names = Vec::from_iter(columns.iter().map(|column| format!("{table}.{}", column.name)));
        let places = Vec::from_iter(names.iter().map(|name| self.key_position(name)));
        let is_named = places.iter().any(Option::is_some);
        let is_own = |entry: &&str| {
            entry
                .rsplit_once('.')
                .is_some_and(|(of, _)| of.eq_ignore_ascii_case(&table))
        };
        if is_named && let Some(entry) = self.keys.unmatched(&names).into_iter().find(is_own) {
            return Err(ConnectError::Config(format!(
                "message.key.columns: {entry} matches no column. With the other columns alone, different rows would have one key"
            )));
        }
        let is_excluded = |column: &ColumnInfo<'_>| column.hiding == Some(&Hiding::Excluded);
        let is_hidden_index =
            |column: &ColumnInfo<'_>| column.hiding.is_some() && column.key > 0 && column.key_is_unique_index;
        let key_problem = if columns.iter().any(is_hidden_index) {
            Some("its unique index has a hidden column")
        } else if !columns.is_empty() && columns.iter().all(is_excluded) {
            Some("all its columns are left out")
        } else {
            // With the other columns alone, different rows would have one key.
            let is_partial = columns.iter().any(|column| column.key_is_partial);
            is_partial.then_some("its key has a column that is not published")
        };
        if let Some(key_problem) = key_problem.filter(|_| !is_named) {
            tracing::warn!(
                "table {table}: {key_problem}, so its records have no key; message.key.columns sets one"
            );
        }
        let has_own_key = !is_named && key_problem.is_none();
        let role = |(column, place): (&ColumnInfo<'_>, Option<usize>)| {
            let key = if has_own_key {
                column.key
            } else {
                place.map_or(0, |place| place + 1)
            };
            let may_be_key = match column.hiding {
                None => true,
                Some(Hiding::Excluded | Hiding::Masked(Mask::Hash { .. })) => is_named,
                Some(Hiding::Masked(_)) => false,
            };
            if key > 0 && !may_be_key {
                return Err(ConnectError::Config(format!(
                    "table {table}: the column {} is hidden, but the key of its records would show it. Name other columns \
                     in message.key.columns. If you name this one there, a hash applies to the key too, and an exclusion \
                     only to values",
                    column.name
                )));
            }
            Ok(ColumnRole {
                key,
                key_is_unique_index: has_own_key && column.key_is_unique_index,
                is_excluded: is_excluded(column),
                mask: match column.hiding {
                    Some(Hiding::Masked(mask)) => Some(mask.clone()),
                    _ => None,
                },
            })
        };
        columns.iter().zip(places).map(role).collect()
    }

    /// Whether the connector may read all rows of a table again by itself.
    pub(crate) fn allows_snapshot(&self, table: &TableId) -> bool {
        self.has_snapshot
            && self.snapshots_all_rows(table)
            && !self.filters.has_signals(&table.schema, &table.name)
    }

    /// Whether the snapshot reads a table.
    pub(crate) fn is_in_snapshot(&self, table: &TableId) -> bool {
        self.copied.is_empty() || self.copied.is_match(&table.plain())
    }

    /// Whether the settings let a snapshot read all rows of a table.
    pub(crate) fn snapshots_all_rows(&self, table: &TableId) -> bool {
        self.is_in_snapshot(table) && !self.selects.contains_key(&table.plain())
    }

    /// Checks `snapshot.select.statement.overrides`.
    ///
    /// # Errors
    /// [`ConnectError::Config`] for an override whose table is not captured. The snapshot would otherwise read all rows
    /// of the table that the user meant.
    pub(crate) fn check_selects(&self, is_captured: &dyn Fn(&str) -> bool) -> Result<(), ConnectError> {
        match self.selects.keys().find(|name| !is_captured(name)) {
            Some(name) => Err(ConnectError::Config(format!(
                "snapshot.select.statement.overrides: {name} is no captured SCHEMA.TABLE"
            ))),
            None => Ok(()),
        }
    }
}

fn settings_digest(settings: &Settings) -> u32 {
    let line =
        |(name, value): (&String, &String)| format!("{name}={}", klamm_http::redact::setting(name, value));
    digest(&Vec::from_iter(settings.given().iter().map(line)).join("\n"))
}

fn naming(settings: &Settings) -> EnvelopeOptions {
    let mode = |name| match settings.knows(name) {
        true => settings.text(name).to_ascii_lowercase(),
        false => String::new(),
    };
    let mapping = TypeMapping {
        decimals: match mode("decimal.handling.mode").as_str() {
            "double" => DecimalMode::Double,
            "string" => DecimalMode::Text,
            _ => DecimalMode::Precise,
        },
        times: match mode("time.precision.mode").as_str() {
            "connect" => TimePrecisionMode::Connect,
            "adaptive_time_microseconds" => TimePrecisionMode::AdaptiveMicros,
            _ => TimePrecisionMode::Adaptive,
        },
        binary: match mode("binary.handling.mode").as_str() {
            "base64" => Some(Encoding::Base64),
            "base64-url-safe" => Some(Encoding::Base64Url),
            "hex" => Some(Encoding::Hex),
            _ => None,
        },
        hstore_is_map: mode("hstore.handling.mode") == "map",
        interval_is_text: mode("interval.handling.mode") == "string",
        unknown: match mode("include.unknown.datatypes").as_str() {
            "true" => UnknownTypeMode::Bytes,
            "false" => UnknownTypeMode::Omit,
            _ => UnknownTypeMode::Text,
        },
    };
    EnvelopeOptions {
        prefix: settings.text("topic.prefix").to_owned(),
        mapping,
        tombstones: settings.flag("tombstones.on.delete"),
        delimiter: settings.text("topic.delimiter").to_owned(),
        adjusts_schemas: mode("schema.name.adjustment.mode") == "avro",
        adjusts_fields: mode("field.name.adjustment.mode") == "avro",
        skips_unchanged: settings.flag("skip.messages.without.change"),
        nulls_invalid_values: mode("event.converting.failure.handling.mode") != "fail",
        skipped: settings
            .list("skipped.operations")
            .into_iter()
            .map(str::to_owned)
            .collect(),
        ..EnvelopeOptions::default()
    }
}

fn keys(settings: &Settings) -> Result<NameList, ConnectError> {
    const NAME: &str = "message.key.columns";
    let mut texts = Vec::new();
    for entry in settings
        .text(NAME)
        .split(';')
        .filter(|entry| !entry.trim().is_empty())
    {
        let (table, columns) = entry
            .rsplit_once(':')
            .ok_or_else(|| invalid_setting(NAME, "schema.table:column"))?;
        texts.extend(items(columns).map(|column| format!("{}.{column}", table.trim())));
    }
    NameList::new(NAME, &texts)
}

fn selects(settings: &Settings) -> Result<BTreeMap<String, String>, ConnectError> {
    const NAME: &str = "snapshot.select.statement.overrides";
    let select = |table: &str| {
        let name = format!("{NAME}.{table}");
        let query = settings
            .given()
            .get(&name)
            .ok_or_else(|| invalid_setting(&name, "a query"))?;
        Ok((table.replace('"', ""), query.clone()))
    };
    settings.list(NAME).into_iter().map(select).try_collect_map()
}

pub(crate) fn patterns(name: &str, texts: &[impl AsRef<str>]) -> Result<Vec<Regex>, ConnectError> {
    whole_in_any_case(texts).map_err(|error| ConnectError::Config(format!("{name}: {error}")))
}

pub(crate) fn invalid_setting(name: &str, what: &str) -> ConnectError {
    ConnectError::Config(format!("{name}: {what} is wanted"))
}
