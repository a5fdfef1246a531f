//! Turns records into statements. Pure.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

use chrono_tz::Tz;
use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::topic_in_generation;
use klamm_connect_runtime::data::{Data, Kind, Record, Schema, Value, logical};
use klamm_connect_runtime::placeholder::{is_unavailable, missing_value_error};
use klamm_connect_runtime::settings::Settings;

use super::column::{ColumnType, Columns};
use super::mysql_column::same_key_or_error;
use super::zones::TimeZones;
use crate::jdbc::{Dialect, TableName};
use crate::sinks::field_list::FieldList;
use crate::sinks::row::{LISTED_MICROS, LISTED_NANOS, Row, row_of, samples, zone};

/// PostgreSQL cuts longer names off, so that two fields could share a column.
const NAME_BYTES_MAX: usize = 63;

/// MySQL refuses a statement above `max_allowed_packet`, which is 4 MiB in its oldest versions.
const MYSQL_ROWS_BYTES_MAX: usize = 1 << 20;

/// The key's columns with `pk.mode=kafka`.
const COORDINATES: [&str; 3] = ["__connect_topic", "__connect_partition", "__connect_offset"];

/// `pk.mode`.
#[derive(Clone, Copy, Debug, PartialEq)]
enum PrimaryKeyMode {
    Nothing,
    Coordinates,
    RecordKey,
    RecordValue,
}

/// How a row is written, depending on whether its key exists (`insert.mode`).
#[derive(Clone, Copy, Debug, PartialEq)]
enum InsertMode {
    Insert,
    Upsert,
    /// A row whose key does not exist is left out.
    Update,
}

/// The change of one row, by the names of columns.
#[derive(Debug)]
pub(crate) struct RowChange {
    key: Row,
    /// All values, also those of the key; `None` deletes the row.
    row: Option<Row>,
    /// Whether the row exists and keeps the values of its other columns, which an insertion might have to name.
    is_partial: bool,
    /// The values for generated columns, which [`RowChange::take_generated`] has taken out of the row.
    pub generated: Row,
}

impl RowChange {
    /// Takes the values of generated columns out of the row.
    pub(crate) fn take_generated(&mut self, columns: &Columns) {
        let Some(row) = &mut self.row else { return };
        let generated = row.extract_if(.., |(name, _)| columns[name.as_str()].is_generated);
        self.generated.extend(generated);
    }

    /// The columns that it needs.
    pub(crate) fn names(&self) -> impl Iterator<Item = &String> {
        self.row
            .as_ref()
            .unwrap_or(&self.key)
            .iter()
            .map(|(name, _)| name)
    }

    /// The values to write; `None` for a deletion.
    pub(crate) fn row(&self) -> Option<&Row> {
        self.row.as_ref()
    }

    /// The values of its key and of its row.
    pub(crate) fn fields(&self) -> impl Iterator<Item = &(String, Data)> {
        self.key.iter().chain(self.row.iter().flatten())
    }

    /// The columns of its key and of its row.
    pub(crate) fn all_names(&self) -> impl Iterator<Item = &String> {
        self.fields().map(|(name, _)| name)
    }

    /// The columns of its key.
    pub(crate) fn key_names(&self) -> impl Iterator<Item = &String> {
        self.key.iter().map(|(name, _)| name)
    }

    pub(crate) fn is_key(&self, name: &str) -> bool {
        self.key.iter().any(|(known, _)| known == name)
    }
}

/// Consecutive changes of one table.
pub(crate) struct TableRun {
    /// Its quoted name.
    pub table: String,
    /// `None` empties it.
    pub changes: Option<Vec<RowChange>>,
}

/// Builds SQL statements from records, according to the sink's settings.
#[derive(Debug)]
pub(crate) struct StatementBuilder {
    dialect: Dialect,
    /// Whether the server takes an expression as a column's default.
    pub has_default_expressions: bool,
    table: String,
    /// The database that a table's name may begin with.
    pub catalog: Option<String>,
    mode: InsertMode,
    deletes: bool,
    key_from: PrimaryKeyMode,
    key_fields: Vec<String>,
    pub fields: FieldList,
    rows_max: usize,
    pub folds_names: bool,
    defaults_for_null: bool,
    text_column: String,
    pub zones: TimeZones,
    pub timestamp_fields: FieldList,
    timestamp: Arc<Schema>,
    /// The full name under which each table was first requested, by the truncated name that PostgreSQL keeps.
    tables: HashMap<String, String>,
}

impl StatementBuilder {
    /// # Errors
    /// [`ConnectError::Config`] for settings that do not fit together.
    pub(crate) fn from_settings(settings: &Settings) -> Result<StatementBuilder, ConnectError> {
        let choice = |name| settings.text(name).to_ascii_lowercase();
        // An unknown zone is refused for a new connector. A stored one goes on in UTC, and its status says so.
        let times = zone("db.timezone", settings.text("db.timezone")).unwrap_or(Tz::UTC);
        let unit = if choice("timestamp.precision.mode") == "nanoseconds" {
            LISTED_NANOS
        } else {
            LISTED_MICROS
        };
        let dialect = Dialect::for_url(settings.text("connection.url"));
        let mut statement_builder = StatementBuilder {
            dialect,
            has_default_expressions: true,
            table: settings.text("table.name.format").to_owned(),
            catalog: None,
            mode: match choice("insert.mode").as_str() {
                "upsert" => InsertMode::Upsert,
                "update" => InsertMode::Update,
                _ => InsertMode::Insert,
            },
            deletes: settings.flag("delete.enabled"),
            key_from: match choice("pk.mode").as_str() {
                "kafka" => PrimaryKeyMode::Coordinates,
                "record_key" => PrimaryKeyMode::RecordKey,
                "record_value" => PrimaryKeyMode::RecordValue,
                _ => PrimaryKeyMode::Nothing,
            },
            key_fields: settings
                .list("pk.fields")
                .into_iter()
                .map(str::to_owned)
                .collect(),
            fields: FieldList::from_settings(settings, "fields.whitelist"),
            rows_max: settings.count("batch.size").max(1),
            folds_names: choice("quote.sql.identifiers") == "never" && dialect == Dialect::Postgres,
            defaults_for_null: settings.flag("replace.null.with.default"),
            text_column: settings.text("string.output.value.column.name").to_owned(),
            zones: TimeZones {
                times,
                dates: if choice("date.timezone") == "utc" {
                    Tz::UTC
                } else {
                    times
                },
            },
            timestamp_fields: FieldList::from_settings(settings, "timestamp.fields.list"),
            timestamp: Arc::new(Schema::new(Kind::Int64).named(unit).optional(true)),
            tables: HashMap::new(),
        };
        if statement_builder.key_from == PrimaryKeyMode::Coordinates
            && statement_builder.key_fields.is_empty()
        {
            statement_builder.key_fields = COORDINATES.map(str::to_owned).into();
        }
        let problem = match statement_builder.key_from {
            PrimaryKeyMode::Nothing if statement_builder.mode != InsertMode::Insert => {
                "insert.mode=upsert or update wants pk.mode=record_key, record_value or kafka"
            }
            from if statement_builder.deletes && from != PrimaryKeyMode::RecordKey => {
                "delete.enabled wants pk.mode=record_key"
            }
            PrimaryKeyMode::Coordinates if statement_builder.key_fields.len() != 3 => {
                "pk.mode=kafka wants three names in pk.fields: for topic, partition and offset"
            }
            _ => return Ok(statement_builder),
        };
        Err(ConnectError::Config(problem.to_owned()))
    }

    /// Whether a change is an insertion that replaces the row with its key.
    pub(crate) fn upserts(&self, change: &RowChange) -> bool {
        self.mode == InsertMode::Upsert && change.row.is_some() && !change.is_partial
    }

    /// Whether a change may insert its row.
    pub(crate) fn inserts(&self, change: &RowChange) -> bool {
        self.mode != InsertMode::Update && change.row.is_some() && !change.is_partial
    }

    /// The quoted name of a topic's table. A dot outside of quotes, even in a topic's name, separates the schema.
    ///
    /// # Errors
    /// [`ConnectError::Refused`] if another name has led to the same table, since PostgreSQL cuts both off.
    pub(crate) fn claim_table(&mut self, topic: &str) -> Result<String, ConnectError> {
        let parsed = self.table_name(topic, self.catalog.as_deref());
        let table = self.quoted_table(&parsed);
        let name = Vec::from_iter(parsed.schema.into_iter().chain([parsed.name])).join(".");
        let first = self.tables.entry(table.clone()).or_insert_with(|| name.clone());
        if *first != name {
            return Err(ConnectError::Refused(format!(
                "{first} and {name} would share a table: PostgreSQL keeps {NAME_BYTES_MAX} bytes of a name; the \
                 transformation RegexRouter renames topics"
            )));
        }
        Ok(table)
    }

    /// The quoted name of a topic's table, if the first part of that name is always a schema.
    pub(crate) fn table_without_database(&self, topic: &str) -> String {
        self.quoted_table(&self.table_name(topic, None))
    }

    fn table_name(&self, topic: &str, catalog: Option<&str>) -> TableName {
        let text = self.table.replace("${topic}", topic);
        if self.folds_names {
            TableName::parse_folded(&text, catalog)
        } else {
            TableName::parse(&text, catalog)
        }
    }

    fn quoted_table(&self, table: &TableName) -> String {
        let parts = table.schema.iter().chain([&table.name]);
        Vec::from_iter(parts.map(|part| self.dialect.quoted(self.kept(part)))).join(".")
    }

    /// # Errors
    /// [`ConnectError::Record`] if the record is no row, or lacks its key.
    pub(crate) fn change(&self, record: &Record) -> Result<RowChange, ConnectError> {
        let row = match &record.value.value {
            Value::Null if self.deletes => return self.deletion(record),
            Value::Null => {
                let problem = "a tombstone has no row to write; delete.enabled=true deletes by its key";
                return Err(ConnectError::Record(problem.to_owned()));
            }
            Value::String(_) => vec![(self.text_column.clone(), record.value.clone())],
            _ => {
                let mut row = row_of(&record.value)?;
                row.retain(|(name, _)| self.fields.includes(&record.topic, name));
                row
            }
        };
        self.writing(record, row, has_new_key(record))
    }

    /// Deletes the row with a record's key.
    ///
    /// # Errors
    /// [`ConnectError::Record`] if the record lacks its key.
    pub(crate) fn deletion(&self, record: &Record) -> Result<RowChange, ConnectError> {
        Ok(RowChange {
            key: self.for_columns(&record.topic, self.key(record)?)?,
            row: None,
            is_partial: false,
            generated: Row::new(),
        })
    }

    /// Writes these fields under a record's key. A placeholder stands for the value that the row has, so the change becomes an
    /// update of the other columns. `is_new_row` says that the table has no values under this key.
    ///
    /// # Errors
    /// [`ConnectError::Record`] if the record lacks its key or a large value, or there are no fields.
    pub(crate) fn writing(
        &self,
        record: &Record,
        mut row: Row,
        is_new_row: bool,
    ) -> Result<RowChange, ConnectError> {
        let key = self.key(record)?;
        let unchanged = row.extract_if(.., |(_, data)| is_unavailable(&data.value)).last();
        if let Some((name, _)) = &unchanged {
            let error = missing_value_error(name);
            if is_new_row {
                return Err(ConnectError::Record(format!(
                    "the key of a row has changed, and {error}"
                )));
            }
            if self.mode == InsertMode::Insert || self.has_offsets_as_keys() {
                return Err(error);
            }
        }
        for (name, data) in &key {
            match row.iter_mut().find(|(known, _)| known == name) {
                Some((_, known)) => known.clone_from(data),
                None => row.push((name.clone(), data.clone())),
            }
        }
        if row.is_empty() {
            return Err(ConnectError::Record("it has no field to write".to_owned()));
        }
        Ok(RowChange {
            key: self.for_columns(&record.topic, key)?,
            row: Some(self.for_columns(&record.topic, row)?),
            is_partial: unchanged.is_some(),
            generated: Row::new(),
        })
    }

    /// Whether the primary key is a record's topic, partition and offset.
    pub(crate) fn has_offsets_as_keys(&self) -> bool {
        self.key_from == PrimaryKeyMode::Coordinates
    }

    /// Adds the record's generation to such a key, so that its row replaces none from before a failover.
    pub(crate) fn in_generation(&self, mut change: RowChange, generation: u64) -> RowChange {
        if generation > 0
            && self.has_offsets_as_keys()
            && let Some((topic_column, _)) = change.key.first().cloned()
        {
            for (column, data) in change.key.iter_mut().chain(change.row.iter_mut().flatten()) {
                if *column == topic_column
                    && let Value::String(topic) = &mut data.value
                {
                    *topic = topic_in_generation(topic, generation);
                }
            }
        }
        change
    }

    fn key(&self, record: &Record) -> Result<Row, ConnectError> {
        let from = match self.key_from {
            PrimaryKeyMode::Nothing => return Ok(Row::new()),
            PrimaryKeyMode::Coordinates => {
                let coordinates = [
                    (Kind::String, Value::String(record.topic.clone())),
                    (Kind::Int32, Value::Int(record.partition.unwrap_or(0).into())),
                    (Kind::Int64, Value::Int(record.offset)),
                ];
                let coordinates = coordinates.map(|(kind, value)| Data::new(Schema::new(kind).into(), value));
                return Ok(self.key_fields.iter().cloned().zip(coordinates).collect());
            }
            PrimaryKeyMode::RecordValue => &record.value,
            PrimaryKeyMode::RecordKey => &record.key,
        };
        let row = match (self.key_from, &self.key_fields[..], &from.value) {
            (PrimaryKeyMode::RecordKey, _, Value::Null) => Row::new(),
            (PrimaryKeyMode::RecordValue, ..) | (_, _, Value::Map(_)) => row_of(from)?,
            (_, _, Value::Struct(_)) if from.schema.is_some() => row_of(from)?,
            // A key that is not a struct is the value of the single key column.
            (_, [name], _) => vec![(name.clone(), from.clone())],
            _ => row_of(from)?,
        };
        if row.is_empty() {
            return Err(ConnectError::Record(
                "a record without a key, which the primary key's mode wants".to_owned(),
            ));
        }
        if self.key_fields.is_empty() {
            return Ok(row);
        }
        let field = |name: &String| {
            let found = row.iter().find(|(known, _)| known == name).cloned();
            found.ok_or_else(|| {
                ConnectError::Record(format!("there is no field {name}, which pk.fields names"))
            })
        };
        self.key_fields.iter().map(field).collect()
    }

    /// Gives fields the names of their columns, and applies the settings about values.
    fn for_columns(&self, topic: &str, mut row: Row) -> Result<Row, ConnectError> {
        let has_case = self.dialect == Dialect::Postgres;
        let may_collide = self.folds_names
            || !has_case && row.iter().any(|(name, _)| name.contains(char::is_uppercase))
            || row.iter().any(|(name, _)| name.len() > NAME_BYTES_MAX);
        for (name, data) in &mut row {
            if self.defaults_for_null && data.value.is_null() {
                data.value = data
                    .schema
                    .as_ref()
                    .and_then(|schema| schema.default.clone())
                    .unwrap_or_default();
            }
            if self.timestamp_fields.names(topic, name)
                && !data
                    .schema
                    .as_ref()
                    .is_some_and(|schema| schema.is(logical::TIMESTAMP))
            {
                data.schema = Some(Arc::clone(&self.timestamp));
            }
            if self.folds_names {
                name.make_ascii_lowercase();
            }
            name.truncate(self.kept(name).len());
        }
        let mut columns = BTreeSet::new();
        let column = |name: &String| {
            if has_case {
                name.clone()
            } else {
                name.to_lowercase()
            }
        };
        if may_collide && let Some((name, _)) = row.iter().find(|(name, _)| !columns.insert(column(name))) {
            return Err(ConnectError::Record(format!(
                "two fields would share the column {name}; the transformation ReplaceField renames one"
            )));
        }
        Ok(row)
    }

    /// Statements that make every change, in order: foreign keys and triggers depend on that. Consecutive rows with the
    /// same columns are inserted together, unless a trigger could tell. `columns` has all that they need.
    ///
    /// # Errors
    /// Why a column cannot hold its value.
    pub(crate) fn statements(
        &self,
        table: &str,
        columns: &Columns,
        changes: &[RowChange],
        has_triggers: bool,
    ) -> Result<Vec<String>, String> {
        let values = |row: &Row| -> Result<Vec<String>, String> {
            let value = |(name, data): &(String, Data)| {
                columns[name]
                    .kind
                    .sql(data, self.zones)
                    .map_err(|problem| format!("the field {name}: {problem}"))
            };
            row.iter().map(value).collect()
        };
        let rows_max = if has_triggers { 1 } else { self.rows_max };
        let mut statements = Vec::new();
        let mut waiting: Option<Insertion> = None;
        let deletions = Vec::from_iter(
            changes
                .iter()
                .enumerate()
                .filter(|(_, change)| change.row.is_none()),
        );
        for (at, change) in changes.iter().enumerate() {
            let written = values(change.row.as_ref().unwrap_or(&change.key))?;
            let key = match self.mode == InsertMode::Insert && self.inserts(change) {
                true => None,
                false => Some(values(&change.key)?),
            };
            let condition = || self.condition(columns, change, key.as_deref().unwrap_or_default());
            let renumberings = match key {
                Some(_) => self.renumberings(table, columns, change, &written, condition),
                None => Vec::new(),
            };
            if !self.inserts(change) {
                statements.extend(
                    waiting
                        .take()
                        .into_iter()
                        .flat_map(|rows| self.insert(table, columns, rows)),
                );
                statements.extend(self.update_or_delete(table, columns, change, &written, &condition()));
                statements.extend(renumberings);
                // When a batch is repeated, its own deletion has removed the row.
                let deletes_row =
                    |(later, deletion): &(usize, &RowChange)| *later > at && deletion.key == change.key;
                if change.is_partial && self.mode == InsertMode::Upsert && !deletions.iter().any(deletes_row)
                {
                    statements.push(self.missing_row_query(table, &condition()));
                }
                continue;
            }
            let row = format!("({})", written.join(","));
            let is_closed = |rows: &mut Insertion| {
                rows.rows.len() >= rows_max
                    || self.dialect == Dialect::MySql && rows.bytes + row.len() > MYSQL_ROWS_BYTES_MAX
                    || !rows.first.names().eq(change.names())
                    || !rows.first.key_names().eq(change.key_names())
                    // One statement cannot change a row twice.
                    || key.as_ref().is_some_and(|key| rows.keys.contains(key))
            };
            statements.extend(
                waiting
                    .take_if(is_closed)
                    .into_iter()
                    .flat_map(|rows| self.insert(table, columns, rows)),
            );
            let rows = waiting.get_or_insert_with(|| Insertion {
                first: change,
                rows: Vec::new(),
                bytes: 0,
                keys: HashSet::new(),
                renumberings: Vec::new(),
            });
            rows.bytes += row.len();
            rows.rows.push(row);
            rows.keys.extend(key);
            rows.renumberings.extend(renumberings);
        }
        statements.extend(
            waiting
                .into_iter()
                .flat_map(|rows| self.insert(table, columns, rows)),
        );
        Ok(statements)
    }

    fn insert(&self, table: &str, columns: &Columns, rows: Insertion) -> Vec<String> {
        let mut statements = vec![self.insert_rows(table, columns, rows.first, &rows.rows)];
        statements.extend(rows.renumberings);
        statements
    }

    fn insert_rows(&self, table: &str, columns: &Columns, first: &RowChange, rows: &[String]) -> String {
        let is_identity = |name: &String| columns[name].identity_sequence.is_some();
        let overriding = if first.names().any(is_identity) {
            " OVERRIDING SYSTEM VALUE"
        } else {
            ""
        };
        let sql = format!(
            "INSERT INTO {table} ({}){overriding} VALUES {}",
            self.listed(first.names()),
            rows.join(",")
        );
        if self.mode != InsertMode::Upsert {
            return sql;
        }
        let others = first
            .names()
            .filter(|name| !first.is_key(name) && !is_identity(name))
            .map(|name| self.dialect.quoted(name));
        if self.dialect == Dialect::MySql {
            let key: Vec<String> = first.key_names().map(|name| self.dialect.quoted(name)).collect();
            let set: String = others.map(|name| format!(",{name}=VALUES({name})")).collect();
            let writable = first.key_names().filter(|name| !columns[*name].is_generated);
            let assigned = writable.chain(first.names()).next();
            let check = same_key_or_error(&key, &self.dialect.quoted(assigned.map_or("", String::as_str)));
            return format!("{sql} ON DUPLICATE KEY UPDATE {check}{set}");
        }
        let set: Vec<String> = others.map(|name| format!("{name}=EXCLUDED.{name}")).collect();
        let action = match set.is_empty() {
            true => "NOTHING".to_owned(),
            false => format!("UPDATE SET {}", set.join(",")),
        };
        format!(
            "{sql} ON CONFLICT ({}) DO {action}",
            self.listed(first.key_names())
        )
    }

    /// The statement that creates a table without `columns`, or adds the missing ones. `None` if deletions alone
    /// would create a table: they do not show its columns.
    pub(crate) fn definition(&self, table: &str, columns: &Columns, changes: &[RowChange]) -> Option<String> {
        let rows = changes
            .iter()
            .map(|change| change.row.as_ref().unwrap_or(&change.key));
        let written = changes.iter().filter_map(|change| change.row.as_ref());
        let missing = samples(written.chain(rows))
            .into_iter()
            .filter(|(name, _)| !columns.contains_key(*name));
        // Only a new table gets a key.
        let key = changes
            .iter()
            .find(|change| change.row.is_some() && columns.is_empty());
        let column = |name: &str, data: &Data| {
            let key_columns = key
                .filter(|first| first.is_key(name))
                .map(|first| first.key.len());
            let definition = ColumnType::definition(
                self.dialect,
                self.has_default_expressions,
                data,
                key_columns,
                self.zones,
            );
            format!("{} {definition}", self.dialect.quoted(name))
        };
        if !columns.is_empty() {
            let unless = if self.dialect == Dialect::Postgres {
                " IF NOT EXISTS"
            } else {
                ""
            };
            let added = missing.map(|(name, data)| format!("ADD COLUMN{unless} {}", column(name, data)));
            return Some(format!(
                "ALTER TABLE {table} {}",
                added.collect::<Vec<_>>().join(", ")
            ));
        }
        let first = key?;
        let required = |name: &str, data: &Data| {
            data.schema.as_ref().is_some_and(|schema| !schema.optional)
                && first.names().any(|known| known == name)
        };
        let parts = missing
            .map(|(name, data)| column(name, data) + if required(name, data) { " NOT NULL" } else { "" });
        let key = self.listed(first.key_names());
        let parts = parts.chain((!key.is_empty()).then(|| format!("PRIMARY KEY ({key})")));
        Some(format!(
            "CREATE TABLE IF NOT EXISTS {table} ({})",
            parts.collect::<Vec<_>>().join(", ")
        ))
    }

    /// The part of a name that the database keeps. PostgreSQL truncates a long name, and MySQL refuses it.
    fn kept<'a>(&self, name: &'a str) -> &'a str {
        match self.dialect {
            Dialect::Postgres => &name[..name.floor_char_boundary(NAME_BYTES_MAX)],
            Dialect::MySql => name,
        }
    }

    /// `None` for an update that has nothing but its key. `values` are those of the change's names, in SQL.
    fn update_or_delete(
        &self,
        table: &str,
        columns: &Columns,
        change: &RowChange,
        values: &[String],
        condition: &str,
    ) -> Option<String> {
        if change.row.is_none() {
            return Some(format!("DELETE FROM {table} WHERE {condition}"));
        }
        let fields = change.names().zip(values);
        let set = fields
            .filter(|(name, _)| !change.is_key(name) && columns[*name].identity_sequence.is_none())
            .map(|(name, value)| format!("{}={value}", self.dialect.quoted(name)));
        let set = Vec::from_iter(set).join(",");
        (!set.is_empty()).then(|| format!("UPDATE {table} SET {set} WHERE {condition}"))
    }

    /// The condition for the one row that a change has written; `None` if its key does not tell.
    pub(crate) fn written_row(&self, columns: &Columns, change: &RowChange) -> Option<String> {
        if self.mode == InsertMode::Insert || change.key.is_empty() {
            return None;
        }
        let value = |(name, data): &(String, Data)| columns.get(name)?.kind.sql(data, self.zones).ok();
        let key = change.key.iter().map(value).collect::<Option<Vec<_>>>()?;
        Some(self.condition(columns, change, &key))
    }

    /// The condition for the row with a change's key. `key` has its values in SQL.
    fn condition(&self, columns: &Columns, change: &RowChange, key: &[String]) -> String {
        let equals =
            |(name, value): (&String, &String)| columns[name].kind.equals(&self.dialect.quoted(name), value);
        Vec::from_iter(change.key_names().zip(key).map(equals)).join(" AND ")
    }

    /// The statements that give an existing row its values in identity columns outside the key.
    ///
    /// PostgreSQL updates a column that is GENERATED ALWAYS only to the next value of its sequence. So if the row has another
    /// value, the statement sets the sequence first, under a lock against other tasks. CASE fixes the order of these steps.
    fn renumberings(
        &self,
        table: &str,
        columns: &Columns,
        change: &RowChange,
        values: &[String],
        condition: impl Fn() -> String,
    ) -> Vec<String> {
        let renumbering = |(name, value): (&String, &String)| {
            let sequence = columns[name]
                .identity_sequence
                .as_deref()
                .filter(|_| !change.is_key(name))?;
            let sequence = crate::postgres::literal(sequence);
            let name = self.dialect.quoted(name);
            let condition = condition();
            Some(format!(
                "UPDATE {table} SET {name}=DEFAULT WHERE {condition} AND CASE \
                 WHEN ({condition} AND {name}<>{value}) IS NOT TRUE THEN false \
                 WHEN pg_advisory_xact_lock({sequence}::regclass::oid::bigint) IS NULL THEN false \
                 ELSE setval({sequence},{value},false) IS NOT NULL END"
            ))
        };
        change.names().zip(values).filter_map(renumbering).collect()
    }

    /// The query that returns the table's name if it has no row with this condition.
    fn missing_row_query(&self, table: &str, condition: &str) -> String {
        let name = match self.dialect {
            Dialect::Postgres => crate::postgres::literal(table),
            Dialect::MySql => format!("{} FROM DUAL", crate::mysql::literal(table)),
        };
        format!("SELECT {name} WHERE NOT EXISTS (SELECT 1 FROM {table} WHERE {condition})")
    }

    fn listed<'a>(&self, names: impl Iterator<Item = &'a String>) -> String {
        names
            .map(|name| self.dialect.quoted(name))
            .collect::<Vec<_>>()
            .join(",")
    }
}

/// Whether an update has changed the row's key. Of an unwrapped event, only a header shows that.
pub(crate) fn has_new_key(record: &Record) -> bool {
    record
        .headers
        .iter()
        .any(|(name, _)| &**name == "__debezium.oldkey")
}

/// Rows for one statement.
struct Insertion<'a> {
    /// The others have the same columns.
    first: &'a RowChange,
    rows: Vec<String>,
    bytes: usize,
    keys: HashSet<Vec<String>>,
    /// The statements that follow it.
    renumberings: Vec<String>,
}

#[cfg(test)]
mod tests {
    use klamm_connect_runtime::convert::json::free_value;
    use klamm_connect_runtime::placeholder::UNAVAILABLE;
    use serde_json::{Value as Json, json};

    use super::*;
    use crate::jdbc::quoted;
    use crate::jdbc::sink::column::Column;
    use crate::jdbc::sink::settings::SETTINGS;

    const UPSERT: &str = "insert.mode=upsert pk.mode=record_key pk.fields=id delete.enabled=true";

    fn changes(
        settings: &str,
        records: &[(i64, Json)],
    ) -> Result<(StatementBuilder, Vec<RowChange>), ConnectError> {
        let statement_builder = StatementBuilder::from_settings(&crate::sinks::settings_of(
            &[SETTINGS],
            &format!("connection.url=u {settings}"),
        ))?;
        let change = |(key, value): &(i64, Json)| {
            statement_builder.change(&Record {
                topic: "t".into(),
                key: Data::bare(Value::Int(*key)),
                value: Data::bare(free_value(value.clone())),
                ..Record::default()
            })
        };
        let changes = records.iter().map(change).collect::<Result<_, _>>()?;
        Ok((statement_builder, changes))
    }

    fn statements(settings: &str, records: &[(i64, Json)]) -> Vec<String> {
        let (statement_builder, changes) = changes(settings, records).unwrap();
        let columns = changes
            .iter()
            .flat_map(RowChange::names)
            .map(|name| (name.clone(), Column::default()));
        let statements = statement_builder
            .statements("t", &columns.collect(), &changes, false)
            .unwrap();
        statements.iter().map(|sql| sql.replace('"', "")).collect()
    }

    #[test]
    fn every_change_is_written_in_its_order() {
        let records = [
            (1, json!({"a": "x"})),
            (2, json!({"a": "y"})),
            (1, json!({"a": "it's"})),
            (2, json!(null)),
        ];
        assert_eq!(
            statements(UPSERT, &records),
            [
                "INSERT INTO t (a,id) VALUES ('x','1'),('y','2') ON CONFLICT (id) DO UPDATE SET a=EXCLUDED.a",
                "INSERT INTO t (a,id) VALUES ('it''s','1') ON CONFLICT (id) DO UPDATE SET a=EXCLUDED.a",
                "DELETE FROM t WHERE id='2'",
            ]
        );
    }

    #[test]
    fn a_placeholder_replaces_no_value() {
        let records = [
            (1, json!({"a": "x", "b": UNAVAILABLE})),
            (2, json!({"a": "y", "b": "z"})),
        ];
        assert_eq!(
            statements(UPSERT, &records),
            [
                "UPDATE t SET a='x' WHERE id='1'",
                "SELECT 't' WHERE NOT EXISTS (SELECT 1 FROM t WHERE id='1')",
                "INSERT INTO t (a,b,id) VALUES ('y','z','2') ON CONFLICT (id) DO UPDATE SET a=EXCLUDED.a,b=EXCLUDED.b",
            ]
        );
        assert!(
            changes("", &records).is_err(),
            "an insertion has no value to keep"
        );
        assert_eq!(
            statements(&UPSERT.replace("upsert", "update"), &records[..1]),
            ["UPDATE t SET a='x' WHERE id='1'"]
        );
    }

    #[test]
    fn each_update_is_a_statement() {
        let records = [
            (1, json!({"a": 1})),
            (1, json!({"b": 2})),
            (2, json!(null)),
            (2, json!({"a": 3})),
        ];
        assert_eq!(
            statements(&UPSERT.replace("upsert", "update"), &records),
            [
                "UPDATE t SET a='1' WHERE id='1'",
                "UPDATE t SET b='2' WHERE id='1'",
                "DELETE FROM t WHERE id='2'",
                "UPDATE t SET a='3' WHERE id='2'",
            ]
        );
    }

    #[test]
    fn without_a_key_every_record_is_a_row() {
        let records = [(1, json!({"A": 1})), (1, json!({"A": 1})), (1, json!("text"))];
        assert_eq!(
            statements("quote.sql.identifiers=never", &records),
            [
                "INSERT INTO t (a) VALUES ('1'),('1')",
                "INSERT INTO t (record_value) VALUES ('text')"
            ]
        );
        assert!(changes("", &[(1, json!(null))]).is_err());
    }

    #[test]
    fn long_names_are_cut_off_unless_two_become_one() {
        let long = |end| "a".repeat(63) + end;
        let (mut statement_builder, alone) = changes("", &[(1, json!({long("x"): 1}))]).unwrap();
        assert!(alone[0].names().eq([&long("")]));
        let both = changes("", &[(1, json!({long("x"): 1, long("y"): 2}))]);
        assert!(matches!(both, Err(ConnectError::Record(_))));

        assert_eq!(
            statement_builder.claim_table(&long("x")).unwrap(),
            quoted(&long(""))
        );
        assert!(
            statement_builder.claim_table(&long("x")).is_ok()
                && statement_builder.claim_table(&long("y")).is_err()
        );
    }

    #[test]
    fn a_new_table_fits_all_rows_of_its_batch() {
        let records = [(1, json!({"price": 10})), (2, json!({"price": 10.75, "at": 5}))];
        let (statement_builder, changes) =
            changes("pk.mode=kafka pk.fields=t,p,o timestamp.fields.list=at", &records).unwrap();
        assert_eq!(
            statement_builder
                .definition("x", &Columns::new(), &changes)
                .unwrap()
                .replace('"', ""),
            "CREATE TABLE IF NOT EXISTS x (price DECIMAL, t TEXT NOT NULL, p INT NOT NULL, \
             o BIGINT NOT NULL, at TIMESTAMP, PRIMARY KEY (t,p,o))"
        );
    }
}
