//! [`PostgresOptions`]: a task's settings, and the names and messages that follow from them.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::SourceOffsets;
use klamm_connect_runtime::pattern::Regex;
use klamm_connect_runtime::settings::Settings;
use serde_json::{Value as Json, json};

use super::gap::{Gap, Publication};
use super::mapping::Columns;
use super::position::SourceOffset;
use super::post_processors::ReselectOptions;
use super::table::{CapturedTable, DatabaseInfo};
use crate::cdc::options::{ColumnInfo, CommonOptions, invalid_setting, patterns};
use crate::jdbc::TableId;
use crate::postgres::text_parser::TextParser;

/// The settings, in the form that snapshot and stream need.
#[derive(Debug)]
pub(crate) struct PostgresOptions {
    pub common: CommonOptions,
    database: Arc<DatabaseInfo>,
    /// `replica.identity.autoset.values`: patterns of tables, each with the end of its `ALTER TABLE`.
    pub identities: Vec<(Regex, String)>,
    /// `publication.autocreate.mode=filtered`: the connector adds tables to its publication.
    pub is_filtered: bool,
    /// `publication.autocreate.mode=all_tables`.
    pub is_for_all_tables: bool,
    /// `post.processors`, or the default one.
    pub processors: Vec<ReselectOptions>,
    /// With `snapshot.locking.mode=shared`: how long the snapshot waits for its locks.
    pub lock_timeout: Option<Duration>,
    pub slot: String,
    pub publication: String,
    pub status_interval: Duration,
    /// `publish.via.partition.root`. It applies until the publication exists; then the publication decides under which
    /// names partitions are captured.
    pub via_root: bool,
}

impl AsRef<CommonOptions> for PostgresOptions {
    fn as_ref(&self) -> &CommonOptions {
        &self.common
    }
}

impl PostgresOptions {
    pub(crate) fn from_settings(settings: &Settings) -> Result<PostgresOptions, ConnectError> {
        let placeholder = placeholder(settings)?;
        let common = CommonOptions::from_settings(settings, "schema")?;
        let is_slot_letter = |letter| matches!(letter, 'a'..='z' | '0'..='9' | '_');
        if common.streams_changes && !settings.text("slot.name").chars().all(is_slot_letter) {
            return Err(invalid_setting(
                "slot.name",
                "lower-case letters, digits and underscores",
            ));
        }
        let is = |name: &str, value: &str| settings.text(name).eq_ignore_ascii_case(value);
        Ok(PostgresOptions {
            database: Arc::new(DatabaseInfo {
                name: settings.text("database.dbname").to_owned(),
                naming: Arc::clone(&common.naming),
                placeholder,
            }),
            common,
            via_root: settings.flag("publish.via.partition.root"),
            identities: identities(settings)?,
            is_filtered: is("publication.autocreate.mode", "filtered"),
            is_for_all_tables: is("publication.autocreate.mode", "all_tables"),
            processors: ReselectOptions::from_config(settings.given())?,
            lock_timeout: is("snapshot.locking.mode", "shared")
                .then(|| settings.millis("snapshot.lock.timeout.ms")),
            slot: settings.text("slot.name").to_owned(),
            publication: settings.text("publication.name").to_owned(),
            status_interval: settings.millis("status.update.interval.ms"),
        })
    }

    /// See [`CommonOptions::keep_keys`].
    pub(crate) fn keep_keys(&mut self, stored: &SourceOffsets) {
        self.common.keep_keys(stored);
        self.database = Arc::new(DatabaseInfo {
            name: self.database.name.clone(),
            naming: Arc::clone(&self.common.naming),
            placeholder: self.database.placeholder.clone(),
        });
    }

    /// A table with its schemas, under the settings for keys and columns.
    pub(crate) fn table(&self, table: &TableId, columns: Columns) -> Result<CapturedTable, ConnectError> {
        let whole = |column: &str| format!("{}.{column}", table.plain());
        let place = |column: &str| self.common.key_position(&whole(column));
        if let Some(column) = columns.unsent.iter().find(|column| place(column).is_some()) {
            // Changes would have other keys than snapshotted rows, and different rows perhaps the same.
            return Err(ConnectError::Config(format!(
                "message.key.columns: {} is generated or not in the publication, and changes come without it. Name \
                 other columns",
                whole(column)
            )));
        }
        let declared = columns.listed.iter().map(|column| ColumnInfo {
            name: &column.name,
            key: column.key,
            key_is_unique_index: column.key_is_unique_index,
            key_is_partial: column.key_is_partial,
            hiding: column.hiding.as_ref(),
        });
        let roles = self.common.roles(table, &declared.collect::<Vec<_>>())?;
        let mut listed = columns.listed;
        for (column, role) in listed.iter_mut().zip(roles) {
            (column.key, column.is_excluded, column.mask) = (role.key, role.is_excluded, role.mask);
            column.key_is_unique_index = role.key_is_unique_index;
        }
        let mut captured = CapturedTable::new(&self.database, &table.schema, &table.name, listed)?;
        captured.is_restricted |= !columns.unsent.is_empty() || columns.row_filter.is_some();
        captured.row_filter = columns.row_filter;
        Ok(captured)
    }

    /// Whether the snapshot reads all rows of a table.
    pub(crate) fn snapshots_all_rows(&self, table: &CapturedTable) -> bool {
        self.common.snapshots_all_rows(&table.id())
    }

    /// Whether `skipped.operations` leaves out both updates and deletions.
    pub(crate) fn captures_only_inserts(&self) -> bool {
        self.common.naming.skips("u") && self.common.naming.skips("d")
    }

    /// Whether the connector adds tables to this publication.
    pub(crate) fn manages(&self, publication: &Publication) -> bool {
        let is_pair = publication.inserts_id.is_some();
        !publication.is_for_all_tables
            && (self.is_filtered || (self.is_for_all_tables && is_pair) || publication.has_all_inserts)
    }

    pub(crate) fn describe_gap(&self, gap: Gap) -> String {
        let remedy = match gap {
            Gap::NoSlot => format!(
                "To go on with the slot {}, which is created unless it exists and must not be another connector's, \
                 and with a new snapshot unless snapshot.mode is no_data",
                self.slot
            ),
            _ => "The topics cannot be continued without a gap. To begin again with a new slot and a new snapshot"
                .to_owned(),
        };
        format!(
            "{}. {remedy}: {}",
            gap.describe(&self.slot, &self.publication),
            self.common.repair_request
        )
    }

    pub(crate) fn describe_removed(&self, tables: &[TableId]) -> String {
        let names: Vec<String> = tables.iter().map(TableId::plain).collect();
        format!(
            "the publication {} was changed, and changes of {} may be missing. To publish and copy these tables again: {}",
            self.publication,
            names.join(", "),
            self.common.repair_request
        )
    }

    /// The partition of offsets for the state of the publication, which is too large for every offset.
    pub(crate) fn publication_partition(&self) -> Json {
        json!({"server": self.common.naming.prefix, "publication": self.publication})
    }

    pub(crate) fn positions(&self, position: &SourceOffset) -> SourceOffsets {
        let mut positions = SourceOffsets::default();
        positions.set(self.common.partition.clone(), position.to_json());
        positions
    }
}

fn identities(settings: &Settings) -> Result<Vec<(Regex, String)>, ConnectError> {
    const NAME: &str = "replica.identity.autoset.values";
    let identity = |entry: &str| {
        let (table, identity) = entry.rsplit_once(':').unwrap_or_default();
        let words: Vec<&str> = identity.split_whitespace().collect();
        let kind = words
            .first()
            .map(|kind| kind.to_ascii_uppercase())
            .unwrap_or_default();
        let identity = match (kind.as_str(), &words[..]) {
            ("DEFAULT" | "FULL" | "NOTHING", [_]) => kind,
            ("INDEX", [_, index]) => format!("USING INDEX {}", crate::jdbc::quoted(index)),
            _ => {
                return Err(invalid_setting(
                    NAME,
                    "PATTERN:DEFAULT, FULL, NOTHING or INDEX NAME",
                ));
            }
        };
        Ok((patterns(NAME, &[table.trim()])?.remove(0), identity))
    };
    settings.list(NAME).into_iter().map(identity).collect()
}

fn placeholder(settings: &Settings) -> Result<Bytes, ConnectError> {
    let placeholder = settings.text("unavailable.value.placeholder");
    let digits = placeholder
        .strip_prefix("hex:")
        .map(|digits| Bytes::from(format!("\\x{digits}")));
    Ok(match digits.map(|digits| TextParser::Bytes.read(&digits)) {
        None => Bytes::from(placeholder.to_owned()),
        Some(Ok(klamm_connect_runtime::data::Value::Bytes(bytes))) => bytes,
        Some(_) => {
            return Err(invalid_setting(
                "unavailable.value.placeholder",
                "pairs of digits after hex:",
            ));
        }
    })
}
