//! Converts the rows of MySQL and MariaDB to a table's records. Pure.

use std::sync::Arc;

use bytes::Bytes;
use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::data::{Data, Kind, Record, Schema, Value};
use klamm_connect_runtime::invalid_text::{ESCAPE, ReplacementCounter, escaped, escaped_non_ascii, replaced};
use klamm_protocol::Str;

use super::byte_reader::ParseResult;
use super::definition::{Column, TableDefinition, Type};
use super::event::BinlogCoordinates;
use super::hidden::HiddenColumns;
use super::options::MySqlOptions;
use super::rows::{Cell, TextDecoder, selected, selected_key};
use super::types::{Conversion, MappingModes};
use crate::cdc::envelope::{ChangeMetadata, EnvelopeBuilder};
use crate::cdc::masks::{Mask, MaskedColumn, UNQUOTED_FAILURE};
use crate::cdc::options::ColumnInfo;
use crate::cdc::snapshot::SelectedColumn;
use crate::jdbc::TableId;
use crate::mysql::quoted;
use crate::mysql::zone::utc_time;

/// Gives the value of a column, by its index.
pub(crate) type Cells<'a> = &'a dyn Fn(usize) -> ParseResult<Cell>;

/// Where `source` has the names of database and table.
pub(crate) const NAME_AT: (usize, usize) = (5, 9);

/// The origin of a change.
#[derive(Clone, Debug, Default)]
pub(crate) struct SourceInfo {
    /// `None` for a change; otherwise the kind of snapshot.
    pub snapshot: Option<&'static str>,
    /// When it was committed, and the current time, in microseconds since 1970.
    pub committed_us: i64,
    pub now_us: i64,
    pub server_id: u32,
    pub gtid: Option<Str>,
    /// The position of its event, and its index among the rows with that position.
    pub at: BinlogCoordinates,
    pub row: u64,
    pub thread: Option<u32>,
    pub query: Option<Str>,
}

impl SourceInfo {
    /// The value of `source`, for a table or, without its name, for a database.
    pub(crate) fn stamp(&self, options: &MySqlOptions, (database, table): &(Str, Str)) -> ChangeMetadata {
        let text = |text: &Option<Str>| text.clone().map_or(Value::Null, Value::String);
        let source = vec![
            Value::String(Str::from_static(env!("CARGO_PKG_VERSION"))),
            Value::String(Str::from_static(options.connector)),
            Value::String(options.prefix.clone()),
            Value::Int(self.committed_us.div_euclid(1000)),
            Value::String(Str::from_static(self.snapshot.unwrap_or("false"))),
            Value::String(database.clone()),
            Value::Null,
            Value::Int(self.committed_us),
            Value::Int(self.committed_us.saturating_mul(1000)),
            if table.is_empty() {
                Value::Null
            } else {
                Value::String(table.clone())
            },
            Value::Int(self.server_id.into()),
            text(&self.gtid),
            Value::String(self.at.file.clone()),
            Value::Int(self.at.pos as i64),
            Value::Int(self.row as i64),
            self.thread
                .map_or(Value::Null, |thread| Value::Int(thread.into())),
            text(&self.query),
        ];
        ChangeMetadata {
            source: Value::Struct(source),
            now_us: self.now_us,
        }
    }
}

/// The names of database and table, as records share them.
pub(crate) fn shared(name: &TableId) -> (Str, Str) {
    (name.schema.as_str().into(), name.name.as_str().into())
}

/// A column as a field of keys or of values.
#[derive(Clone)]
struct ColumnField {
    /// The column's index.
    at: usize,
    schema: Arc<Schema>,
    reading: Conversion,
    mask: Option<Mask>,
    /// Whether the column is in the key. Its field in values then has the same text.
    is_key: bool,
}

/// A table, with its precomputed schemas.
pub(crate) struct CapturedTable {
    pub name: TableId,
    pub names: (Str, Str),
    pub columns: Vec<Column>,
    /// One for each column.
    pub decoders: Vec<TextDecoder>,
    /// The columns of the table's own key, whatever key its records have.
    pub identity: Vec<usize>,
    pub envelope: EnvelopeBuilder,
    key: Vec<ColumnField>,
    row: Vec<ColumnField>,
    key_is_unique_index: bool,
    modes: MappingModes,
    has_keys_in_values: bool,
    replacements: Arc<ReplacementCounter>,
}

impl CapturedTable {
    /// # Errors
    /// [`ConnectError::Config`] if the table cannot be captured.
    pub(crate) fn new(
        options: &MySqlOptions,
        hidden: &HiddenColumns,
        name: &TableId,
        definition: &TableDefinition,
    ) -> Result<CapturedTable, ConnectError> {
        let (plain, columns) = (name.plain(), &definition.columns);
        if columns
            .iter()
            .any(|column| column.ends_version && column.kind != Type::Timestamp)
        {
            return Err(ConnectError::Config(format!(
                "the table {plain} has system versioning by the ids of transactions, whose changes the log has as statements. \
                 Leave it out with table.exclude.list"
            )));
        }
        let hidings = hidden.hidings(options, name, definition);
        let (identity, is_primary) = definition.identity();
        let declared = columns.iter().enumerate().map(|(at, column)| ColumnInfo {
            name: &column.name,
            key: identity
                .iter()
                .position(|key| *key == at)
                .map_or(0, |binlog| binlog + 1),
            key_is_unique_index: !is_primary,
            key_is_partial: false,
            hiding: hidings[at].as_ref(),
        });
        let roles = options.common.roles(name, &declared.collect::<Vec<_>>())?;
        let (mut key, mut row) = (Vec::new(), Vec::new());
        for (at, (column, role)) in columns.iter().zip(&roles).enumerate() {
            let (schema, reading) = options.modes.field(column, options.is_boolean(name, column));
            let target = MaskedColumn {
                name: &column.name,
                length: length(column),
                is_key: role.key > 0,
                is_truncatable: column.kind.is_string()
                    || (schema.kind == Kind::String && reading == Conversion::Same),
            };
            let masked = role
                .mask
                .as_ref()
                .map(|mask| mask.for_column(&schema, &plain, &target));
            let (masked_schema, mask) = masked.transpose()?.flatten().unzip();
            let field = ColumnField {
                at,
                schema: masked_schema.unwrap_or(schema),
                reading,
                mask,
                is_key: role.key > 0,
            };
            key.extend(field.is_key.then(|| field.clone()));
            row.extend((!role.is_excluded).then_some(field));
        }
        key.sort_by_key(|part| roles[part.at].key);
        let fields = |parts: &[ColumnField]| {
            parts
                .iter()
                .map(|part| (columns[part.at].name.clone(), Arc::clone(&part.schema)))
                .collect()
        };
        let decoder = |(at, column)| TextDecoder::new(column, identity.contains(&at) || roles[at].key > 0);
        let decoders = columns.iter().enumerate().map(decoder).collect();
        let source = Arc::clone(&options.source);
        Ok(CapturedTable {
            envelope: EnvelopeBuilder::new(
                &options.common.naming,
                (&name.schema, &name.name),
                source,
                fields(&key),
                fields(&row),
            )?,
            name: name.clone(),
            names: shared(name),
            columns: columns.clone(),
            decoders,
            identity,
            key_is_unique_index: key.iter().any(|part| roles[part.at].key_is_unique_index),
            key,
            row,
            modes: options.modes,
            has_keys_in_values: options.has_keys_in_values,
            replacements: Arc::clone(&options.replacements),
        })
    }

    /// The indexes of the columns that records have.
    pub(crate) fn used(&self) -> impl Iterator<Item = usize> {
        self.key.iter().chain(&self.row).map(|part| part.at)
    }

    /// Whether every record has a key.
    pub(crate) fn has_keys(&self) -> bool {
        self.envelope.has_keys(self.key_is_unique_index)
    }

    /// The names of the columns in the keys of records.
    pub(crate) fn key_names(&self) -> Vec<&str> {
        self.key.iter().map(|part| &*self.columns[part.at].name).collect()
    }

    /// The schemas of the fields in the keys of records.
    pub(crate) fn key_schemas(&self) -> Vec<&Schema> {
        self.key.iter().map(|part| &*part.schema).collect()
    }

    /// The names of the columns in the values of records.
    pub(crate) fn value_names(&self) -> impl Iterator<Item = &str> {
        self.row.iter().map(|part| &*self.columns[part.at].name)
    }

    /// Whether the server may compute a value while a query reads it, which it does in the session's time zone.
    pub(crate) fn has_generated_columns(&self) -> bool {
        self.used().any(|at| self.columns[at].generated)
    }

    /// The columns for a query, which runs in the local zone if it `is_local`. Those that no record has are not read.
    pub(crate) fn column_list(&self, is_local: bool) -> String {
        let mut list = vec!["NULL".to_owned(); self.columns.len()];
        for at in self.used().chain(self.identity.iter().copied()) {
            let is_key = self.identity.contains(&at) || self.key.iter().any(|part| part.at == at);
            list[at] = match is_key || self.has_keys_in_values {
                _ if is_local && self.columns[at].kind == Type::Timestamp => {
                    utc_time(&quoted(&self.columns[at].name))
                }
                true => selected_key(&self.columns[at]),
                false => selected(&self.columns[at]),
            };
        }
        list.join(",")
    }

    /// The columns of [`CapturedTable::column_list`].
    pub(crate) fn selected(&self) -> Vec<SelectedColumn> {
        let required = self.row.iter().filter(|part| !part.schema.optional);
        let needed = self.key.iter().chain(required).map(|part| part.at);
        SelectedColumn::all(self.columns.iter().map(|column| &*column.name), needed)
    }

    /// The value of a column in the result of a query.
    pub(crate) fn queried(&self, values: &[Option<Bytes>], at: usize) -> ParseResult<Cell> {
        match values.get(at).cloned().flatten() {
            Some(bytes) => Cell::of_query(bytes, &self.columns[at], self.decoders[at]),
            None => Ok(Cell::NULL),
        }
    }

    /// Returns a row's unique identity. It is the same for a row from the binlog and from a query.
    pub(crate) fn identify(&self, cells: Cells<'_>) -> String {
        self.identity
            .iter()
            .map(|at| format!("{:?}", cells(*at)))
            .collect()
    }

    /// A row from a snapshot, or a new one.
    ///
    /// # Errors
    /// [`ConnectError::Record`] for a value that does not fit its schema.
    pub(crate) fn record(
        &self,
        op: &'static str,
        cells: Cells<'_>,
        stamp: ChangeMetadata,
    ) -> Result<Record, ConnectError> {
        Ok(self
            .envelope
            .record(self.key(cells)?, op, Value::Null, self.row(cells)?, stamp))
    }

    pub(crate) fn key(&self, cells: Cells<'_>) -> Result<Data, ConnectError> {
        let (mut values, mut inexact) = (Vec::with_capacity(self.key.len()), Vec::new());
        for part in &self.key {
            let (cell, column) = (cells(part.at), &self.columns[part.at]);
            if let (Ok(cell), None) = (&cell, &part.mask) {
                let value = self.modes.inexact(cell, part.reading, column);
                inexact.extend(value.map(|value| (&*column.name, value)));
            }
            values.push(self.value(part, cell)?);
        }
        Ok(self.envelope.key(values, self.key_is_unique_index, &inexact))
    }

    pub(crate) fn row(&self, cells: Cells<'_>) -> Result<Value, ConnectError> {
        let mut values = Vec::with_capacity(self.row.len());
        for part in &self.row {
            let cell = cells(part.at);
            if matches!(
                cell,
                Ok(Cell::InvalidUtf8(_) | Cell::InvalidText(..) | Cell::Replaced(_))
            ) {
                let (table, column) = (self.name.plain(), &self.columns[part.at].name);
                self.replacements.add(format!("the column {column} of {table}"));
            }
            values.push(self.envelope.or_null(self.value(part, cell), &part.schema)?);
        }
        Ok(Value::Struct(values))
    }

    fn value(&self, part: &ColumnField, cell: ParseResult<Cell>) -> Result<Value, ConnectError> {
        let column = &self.columns[part.at];
        if let Some(value) = part.mask.as_ref().and_then(Mask::constant) {
            return Ok(value);
        }
        let value = cell.and_then(|cell| match cell {
            Cell::InvalidUtf8(bytes) => Ok(Value::String(
                replaced(&bytes, part.is_key || self.has_keys_in_values).into(),
            )),
            Cell::InvalidText(_, bytes) if part.is_key || self.has_keys_in_values => {
                Ok(Value::String(escaped_non_ascii(&bytes).into()))
            }
            Cell::InvalidText(text, _) | Cell::Replaced(text) if !part.is_key => {
                Ok(Value::String(text.into()))
            }
            // Valid text must not take the key of invalid text.
            Cell::Plain(Value::String(text)) if part.is_key && text.contains(ESCAPE) => {
                Ok(Value::String(escaped(text.as_bytes()).into()))
            }
            cell => self.modes.value(cell, part.reading, column),
        });
        let value = value.map_err(|error| {
            let error = if part.mask.is_some() {
                UNQUOTED_FAILURE
            } else {
                &error
            };
            ConnectError::Record(format!(
                "table {}, column {}: {error}",
                self.name.plain(),
                column.name
            ))
        })?;
        Ok(match &part.mask {
            // A hash that is cut could give two rows one key.
            Some(mask) => mask.apply(value, length(column).filter(|_| !part.is_key)),
            None => value,
        })
    }
}

/// The maximum number of characters of a column's values, if its type says so.
fn length(column: &Column) -> Option<usize> {
    column
        .length
        .filter(|_| column.kind.is_string())
        .map(|length| length as usize)
}
