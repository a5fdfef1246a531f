//! Converts PostgreSQL's rows to a table's records. Pure.

use std::sync::Arc;

use bytes::Bytes;
use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::data::{Data, Kind, Record, Schema, Value};
use klamm_connect_runtime::topic_warnings::KEYLESS_DELETION;
use klamm_formats::postgres_time::ranges_in_utc;
use klamm_protocol::Str;

use super::mapping::Column;
use super::pgoutput::{Cell, OldRow, Row};
use super::placeholder::{unavailable, zero};
use crate::cdc::envelope::{self, ChangeMetadata, EnvelopeBuilder, EnvelopeOptions, plain, source_schema};
use crate::cdc::inexact_key::{InexactValue, KeyLoss};
use crate::cdc::masks::{Mask, MaskedColumn, UNQUOTED_FAILURE};
use crate::cdc::snapshot::SelectedColumn;
use crate::cdc::transactions::Transaction;
use crate::jdbc::TableId;
use crate::postgres::text_parser::{TextParser, TimeUnit, amount, oid};

/// What all tables of a connector share.
#[derive(Debug, Default)]
pub(crate) struct DatabaseInfo {
    pub name: String,
    pub naming: Arc<EnvelopeOptions>,
    /// `unavailable.value.placeholder`: replaces a large value that did not change.
    pub placeholder: Bytes,
}

/// A column as a field of keys or of values.
#[derive(Debug)]
struct ColumnField {
    /// The column's index.
    at: usize,
    schema: Arc<Schema>,
    reading: TextParser,
    /// Whether its values have ranges of `timestamptz`. They stay text, and a snapshot has them in the server's time zone.
    has_zoned_ranges: bool,
    mask: Option<Mask>,
}

impl ColumnField {
    fn read(&self, text: &Bytes) -> Result<Value, String> {
        // An element that begins with a brace is quoted. The bounds of the dimensions may precede the elements.
        if matches!(self.reading, TextParser::Array(_))
            && text
                .iter()
                .position(|byte| *byte == b'{')
                .is_some_and(|at| text[at..].starts_with(b"{{"))
        {
            return Err("a schema has no place for further dimensions of an array".to_owned());
        }
        let value = match self.has_zoned_ranges {
            true => self
                .reading
                .read(&ranges_in_utc(&String::from_utf8_lossy(text)).into())?,
            false => self.reading.read(text)?,
        };
        match (&self.schema.kind, &value) {
            (Kind::Array(items), Value::Array(values))
                if !items.optional && values.iter().any(Value::is_null) =>
            {
                Err("Debezium's schema for an array of an enumeration has no place for NULL".to_owned())
            }
            _ => Ok(value),
        }
    }

    /// `None` unless other values of the column may become the same value as this one.
    fn inexact(&self, column: &Column, text: &[u8]) -> Option<InexactValue> {
        let text = || std::str::from_utf8(text).ok();
        match self.reading {
            TextParser::Float if column.type_oid == oid::NUMERIC => InexactValue::of_decimal(text()?),
            TextParser::Money(digits, ref number) if **number == TextParser::Float => {
                InexactValue::of_decimal(&amount(text()?, digits))
            }
            // The server leaves out the zeros at the end of a second's fraction.
            TextParser::Instant(TimeUnit::Millis) | TextParser::TimeOfDay(TimeUnit::Millis) => {
                let text = text()?;
                let digits = text.split_once('.')?.1.bytes().take_while(u8::is_ascii_digit);
                (digits.count() > 3).then(|| InexactValue {
                    loss: KeyLoss::Microseconds,
                    text: text.to_owned(),
                })
            }
            _ => None,
        }
    }

    fn masked(mut self, column: &Column, table: &str) -> Result<ColumnField, ConnectError> {
        let Some(mask) = &column.mask else { return Ok(self) };
        let target = MaskedColumn {
            name: &column.name,
            length: column.length(),
            is_key: column.key > 0,
            is_truncatable: matches!(
                self.reading,
                TextParser::Text
                    | TextParser::Hstore
                    | TextParser::Bytes
                    | TextParser::TextBytes
                    | TextParser::Encoded(..)
            ),
        };
        if let Some((schema, mask)) = mask.for_column(&self.schema, table, &target)? {
            self.schema = schema;
            self.mask = Some(mask);
        }
        Ok(self)
    }
}

/// The origin of a change.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct SourceInfo {
    /// `None` for a change; otherwise the row's position in the snapshot.
    pub snapshot: Option<&'static str>,
    /// When it was committed, in microseconds since 1970.
    pub committed_us: i64,
    /// Its transaction.
    pub xid: Option<u32>,
    /// Its position in the write-ahead log. A snapshot's is below those of all changes that the snapshot lacks.
    pub lsn: u64,
    /// The position of the last commit before it.
    pub last_commit_lsn: Option<u64>,
    /// For a transaction from another server: its position there, and the origin's name.
    pub replicated: Option<(u64, Str)>,
    /// The current time, in microseconds since 1970.
    pub now_us: i64,
}

impl SourceInfo {
    /// As in Debezium, only the part before the colon is the same for the whole transaction.
    pub(crate) fn transaction(&self) -> Transaction {
        Transaction {
            id: format!("{}:{}", self.xid.unwrap_or(0), self.lsn).into(),
            committed_us: self.committed_us,
        }
    }
}

/// A table, with its precomputed schemas.
#[derive(Debug)]
pub(crate) struct CapturedTable {
    pub schema: String,
    pub name: String,
    /// The publication's condition for its rows.
    pub row_filter: Option<String>,
    /// Whether its records lack anything that it has.
    pub is_restricted: bool,
    columns: Vec<Column>,
    key: Vec<ColumnField>,
    row: Vec<ColumnField>,
    envelope: EnvelopeBuilder,
    database: Arc<DatabaseInfo>,
}

impl CapturedTable {
    /// Computes the schemas.
    ///
    /// # Errors
    /// [`ConnectError::Config`] if two columns would share a field.
    pub(crate) fn new(
        database: &Arc<DatabaseInfo>,
        schema: &str,
        name: &str,
        columns: Vec<Column>,
    ) -> Result<CapturedTable, ConnectError> {
        let (table, naming) = (format!("{schema}.{name}"), &database.naming);
        let (mut key, mut row) = (Vec::new(), Vec::new());
        for (at, column) in columns.iter().enumerate() {
            let part = |(schema, reading)| ColumnField {
                at,
                schema,
                reading,
                has_zoned_ranges: [column.type_oid, column.item_oid]
                    .iter()
                    .any(|id| matches!(*id, oid::TSTZRANGE | oid::TSTZMULTIRANGE)),
                mask: None,
            };
            let field = naming.mapping.field(column);
            if column.key > 0 {
                // Without this column, different rows would have one key.
                let text = || (plain(Kind::String, !column.required), TextParser::Text);
                key.push(part(field.clone().unwrap_or_else(text)).masked(column, &table)?);
            }
            if let Some(field) = field.filter(|_| !column.is_excluded) {
                row.push(part(field).masked(column, &table)?);
            }
        }
        key.sort_by_key(|part| columns[part.at].key);
        let fields = |parts: &[ColumnField]| {
            let field = |part: &ColumnField| (columns[part.at].name.clone(), Arc::clone(&part.schema));
            parts.iter().map(field).collect()
        };
        let own = [
            ("schema", Kind::String, false),
            ("table", Kind::String, false),
            ("txId", Kind::Int64, true),
            ("lsn", Kind::Int64, true),
            ("xmin", Kind::Int64, true),
            ("origin", Kind::String, true),
            ("origin_lsn", Kind::Int64, true),
        ];
        let source = source_schema("postgresql", &own);
        Ok(CapturedTable {
            schema: schema.to_owned(),
            name: name.to_owned(),
            row_filter: None,
            is_restricted: columns
                .iter()
                .any(|column| column.is_excluded || column.mask.is_some()),
            envelope: EnvelopeBuilder::new(naming, (schema, name), source, fields(&key), fields(&row))?,
            key,
            row,
            columns,
            database: Arc::clone(database),
        })
    }

    /// How its columns differ from those of an earlier form, in words.
    pub(crate) fn changes_since(&self, before: &CapturedTable) -> Vec<String> {
        let mut changes = Vec::new();
        for column in &self.columns {
            let Column { name, type_name, .. } = column;
            match before.columns.iter().find(|old| old.name == *name) {
                None => changes.push(format!("column {name} was added")),
                Some(old) if old.type_oid != column.type_oid => {
                    changes.push(format!(
                        "column {name} changed from {} to {type_name}",
                        old.type_name
                    ));
                }
                Some(old) if old != column => changes.push(format!("column {name} was altered")),
                Some(_) => {}
            }
        }
        let dropped = before
            .columns
            .iter()
            .filter(|old| self.columns.iter().all(|column| column.name != old.name));
        changes.extend(dropped.map(|old| format!("column {} was dropped", old.name)));
        changes
    }

    /// Whether this column is excluded or masked in all records.
    pub(crate) fn hides(&self, name: &str) -> bool {
        let is_shown = |column: &Column| column.mask.is_none() && (column.key > 0 || !column.is_excluded);
        !self
            .columns
            .iter()
            .any(|column| column.name == name && is_shown(column))
    }

    pub(crate) fn id(&self) -> TableId {
        TableId {
            schema: self.schema.clone(),
            name: self.name.clone(),
        }
    }

    /// The indexes of the columns in the records' keys.
    pub(crate) fn key_columns(&self) -> impl Iterator<Item = usize> {
        self.key.iter().map(|part| part.at)
    }

    /// The indexes of the columns whose values the records' values depend on.
    pub(crate) fn shown_columns(&self) -> impl Iterator<Item = usize> {
        let shown = self
            .row
            .iter()
            .filter(|part| part.mask.as_ref().and_then(Mask::constant).is_none());
        shown.map(|part| part.at)
    }

    pub(crate) fn has_custom_placeholder(&self) -> bool {
        self.database.placeholder != klamm_connect_runtime::placeholder::UNAVAILABLE.as_bytes()
    }

    /// The first column that gets the placeholder in the record of a row.
    pub(crate) fn first_unavailable(&self, row: &Row) -> Option<&str> {
        let at = self
            .shown_columns()
            .find(|at| row.get(*at) == Some(&Cell::Unchanged))?;
        Some(&self.columns[at].name)
    }

    /// Whether a value that was read later fits the column's field.
    pub(crate) fn can_hold(&self, at: usize, cell: &Cell) -> bool {
        let column = &self.columns[at];
        let mut fields = self.row.iter().filter(|part| part.at == at);
        match cell {
            Cell::Text(text) => fields.all(|part| part.read(text).is_ok()),
            Cell::Null => !column.required,
            Cell::Unchanged => false,
        }
    }

    /// Gives the record of an insert or update another new row.
    ///
    /// # Errors
    /// As [`CapturedTable::read`].
    pub(crate) fn replace_row(&self, record: &mut Record, row: &Row) -> Result<(), ConnectError> {
        if let Some(after) = envelope::after(record) {
            *after = self.row(row, None)?;
        }
        Ok(())
    }

    /// The columns for a query. Those that no record has are not read, so they need no privilege.
    pub(crate) fn column_list(&self) -> String {
        let mut names = vec!["NULL".to_owned(); self.columns.len()];
        for part in self.key.iter().chain(&self.row) {
            names[part.at] = crate::jdbc::quoted(&self.columns[part.at].name);
        }
        names.join(",")
    }

    /// The columns of [`CapturedTable::column_list`].
    pub(crate) fn selected(&self) -> Vec<SelectedColumn> {
        let required = self.row.iter().filter(|part| !part.schema.optional);
        let needed = self.key.iter().chain(required).map(|part| part.at);
        SelectedColumn::all(self.columns.iter().map(|column| &*column.name), needed)
    }

    /// A row from the snapshot.
    ///
    /// # Errors
    /// [`ConnectError::Record`] for a value that does not fit its schema.
    pub(crate) fn read(&self, row: &Row, origin: &SourceInfo) -> Result<Record, ConnectError> {
        let after = self.row(row, None)?;
        Ok(self
            .envelope
            .record(self.key(row, None)?, "r", Value::Null, after, self.stamp(origin)))
    }

    /// A new row.
    ///
    /// # Errors
    /// As [`CapturedTable::read`].
    pub(crate) fn insert(
        &self,
        row: &Row,
        origin: &SourceInfo,
        records: &mut Vec<Record>,
    ) -> Result<(), ConnectError> {
        let after = self.row(row, None)?;
        let key = self.key(row, None)?;
        records.push(
            self.envelope
                .record(key, "c", Value::Null, after, self.stamp(origin)),
        );
        Ok(())
    }

    /// An updated row.
    ///
    /// # Errors
    /// As [`CapturedTable::read`].
    pub(crate) fn update(
        &self,
        before: &OldRow,
        row: &Row,
        origin: &SourceInfo,
        records: &mut Vec<Record>,
    ) -> Result<(), ConnectError> {
        let old = match before {
            OldRow::Same => None,
            OldRow::Key(row) | OldRow::Whole(row) => Some(row),
        };
        let whole = matches!(before, OldRow::Whole(_));
        let key = self.key(row, old)?;
        let keys = (old.map(|old| self.key(old, None)).transpose()?, key);
        let before = |is_deleted: bool| match old.filter(|_| whole || is_deleted) {
            Some(old) => self.row(old, None),
            None => Ok(Value::Null),
        };
        self.envelope
            .update(keys, &before, &|| self.row(row, old), self.stamp(origin), records)
    }

    /// A deleted row.
    ///
    /// # Errors
    /// As [`CapturedTable::read`].
    pub(crate) fn delete(
        &self,
        before: &OldRow,
        origin: &SourceInfo,
        records: &mut Vec<Record>,
    ) -> Result<(), ConnectError> {
        let (OldRow::Key(old) | OldRow::Whole(old)) = before else {
            return Ok(());
        };
        // The columns of a replica identity's index are never null.
        let is_left_out = |part: &ColumnField| matches!(old.get(part.at), Some(Cell::Null));
        if matches!(before, OldRow::Key(_)) && self.key.iter().any(is_left_out) {
            self.envelope.add_notice(KEYLESS_DELETION, records);
        }
        let key = self.key(old, None)?;
        self.envelope
            .delete(key, self.row(old, None)?, self.stamp(origin), records);
        Ok(())
    }

    /// The table was emptied.
    pub(crate) fn truncate(&self, origin: &SourceInfo) -> Record {
        self.envelope.truncate(self.stamp(origin))
    }

    /// Whether every record has a key.
    pub(crate) fn has_keys(&self) -> bool {
        self.envelope.has_keys(self.key_is_unique_index())
    }

    fn key_is_unique_index(&self) -> bool {
        self.key
            .iter()
            .any(|part| self.columns[part.at].key_is_unique_index)
    }

    fn key(&self, row: &Row, old: Option<&Row>) -> Result<Data, ConnectError> {
        let (mut values, mut inexact) = (Vec::with_capacity(self.key.len()), Vec::new());
        for part in &self.key {
            let column = &self.columns[part.at];
            if let (Some(Cell::Text(text)), _) | (Some(Cell::Unchanged), Some(Cell::Text(text))) =
                (row.get(part.at), old.and_then(|old| old.get(part.at)))
            {
                inexact.extend(part.inexact(column, text).map(|value| (&*column.name, value)));
            }
            values.push(self.value(part, row, old)?);
        }
        Ok(self.envelope.key(values, self.key_is_unique_index(), &inexact))
    }

    fn row(&self, row: &Row, old: Option<&Row>) -> Result<Value, ConnectError> {
        let mut values = Vec::with_capacity(self.row.len());
        for part in &self.row {
            values.push(self.envelope.or_null(self.value(part, row, old), &part.schema)?);
        }
        Ok(Value::Struct(values))
    }

    fn value(&self, part: &ColumnField, row: &Row, old: Option<&Row>) -> Result<Value, ConnectError> {
        if let Some(value) = part.mask.as_ref().and_then(Mask::constant) {
            return Ok(value);
        }
        let column = &self.columns[part.at];
        let value = match (row.get(part.at), old.and_then(|old| old.get(part.at))) {
            (Some(Cell::Text(text)), _) | (Some(Cell::Unchanged), Some(Cell::Text(text))) => {
                let location = || format!("table {}.{}, column {}", self.schema, self.name, column.name);
                let (read, _) =
                    klamm_connect_runtime::connector::within_memory(location, || part.read(text))?;
                read.map_err(|error| {
                    let (schema, table, name) = (&self.schema, &self.name, &column.name);
                    let hint = match part.reading {
                        TextParser::Decimal(_) | TextParser::VariableDecimal => {
                            "; decimal.handling.mode=string can hold it"
                        }
                        TextParser::Array(_) => ". Leave the column out with \
                             column.exclude.list, or accept null with event.converting.failure.handling.mode=warn",
                        _ => "",
                    };
                    let error = if part.mask.is_some() { UNQUOTED_FAILURE } else { &error };
                    ConnectError::Record(format!("table {schema}.{table}, column {name}: {error}{hint}"))
                })?
            }
            // Readers could not recognise the mark if it were hashed or cut.
            (Some(Cell::Unchanged), _) => {
                return Ok(unavailable(
                    &self.database.placeholder,
                    &part.schema,
                    &part.reading,
                ));
            }
            // For an old row, the server sends only the key.
            _ if column.required => part.schema.default.clone().unwrap_or_else(|| zero(&part.reading)),
            _ => Value::Null,
        };
        Ok(match &part.mask {
            // A hash that is cut could give two rows one key.
            Some(mask) => mask.apply(value, column.length().filter(|_| column.key == 0)),
            None => value,
        })
    }

    fn stamp(&self, origin: &SourceInfo) -> ChangeMetadata {
        let whole = |number: i64| Value::Int(number);
        let position = |lsn| Value::Int(i64::try_from(lsn).unwrap_or(i64::MAX));
        let (origin_lsn, origin_name) = match &origin.replicated {
            Some((lsn, name)) => (position(*lsn), Value::String(name.clone())),
            None => (Value::Null, Value::Null),
        };
        let last = origin
            .last_commit_lsn
            .map_or("null".to_owned(), |lsn| format!("\"{lsn}\""));
        let source = Value::Struct(vec![
            Value::String(Str::from_static(env!("CARGO_PKG_VERSION"))),
            Value::String(Str::from_static("postgresql")),
            Value::text(&self.database.naming.prefix),
            whole(origin.committed_us.div_euclid(1000)),
            Value::String(Str::from_static(origin.snapshot.unwrap_or("false"))),
            Value::text(&self.database.name),
            Value::String(format!("[{last},\"{}\"]", origin.lsn).into()),
            whole(origin.committed_us),
            whole(origin.committed_us.saturating_mul(1000)),
            Value::text(&self.schema),
            Value::text(&self.name),
            origin.xid.map_or(Value::Null, |xid| whole(xid.into())),
            position(origin.lsn),
            Value::Null,
            origin_name,
            origin_lsn,
        ]);
        ChangeMetadata {
            source,
            now_us: origin.now_us,
        }
    }
}

#[cfg(test)]
mod tests {
    use klamm_connect_runtime::convert::json::JsonConverter;

    use super::*;

    fn column(name: &str, type_oid: u32, required: bool, key: usize) -> Column {
        Column {
            name: name.into(),
            type_oid,
            modifier: -1,
            required,
            key,
            ..Column::default()
        }
    }

    fn table_of(columns: Vec<Column>) -> CapturedTable {
        let naming = Arc::new(EnvelopeOptions {
            prefix: "shop".into(),
            delimiter: ".".into(),
            tombstones: true,
            nulls_invalid_values: true,
            ..EnvelopeOptions::default()
        });
        let database = Arc::new(DatabaseInfo {
            naming,
            placeholder: "?".into(),
            ..DatabaseInfo::default()
        });
        CapturedTable::new(&database, "public", "users", columns).unwrap()
    }

    fn table() -> CapturedTable {
        table_of(vec![
            column("id", oid::INT4, true, 1),
            column("name", oid::TEXT, true, 0),
            column("note", oid::TEXT, false, 0),
        ])
    }

    fn row(cells: &[&str]) -> Row {
        let cell = |text: &&str| match *text {
            "-" => Cell::Null,
            "=" => Cell::Unchanged,
            text => Cell::Text(text.to_owned().into()),
        };
        cells.iter().map(cell).collect()
    }

    /// Key, operation, before and after.
    fn summaries(records: &[Record]) -> Vec<String> {
        let json = JsonConverter::new(false);
        let text = |data: &Data| match json.write(data).unwrap() {
            Some(bytes) => String::from_utf8(bytes.to_vec()).unwrap(),
            None => "-".into(),
        };
        let tell = |record: &Record| {
            let part = |name| record.value.field(name).map_or("-".into(), |part| text(&part));
            format!(
                "{} {} {} {}",
                text(&record.key),
                part("op"),
                part("before"),
                part("after")
            )
        };
        records.iter().map(tell).collect()
    }

    #[test]
    fn changes_become_the_records_of_debezium() {
        let (table, origin) = (table(), SourceInfo::default());
        let mut records = Vec::new();
        table
            .insert(&row(&["1", "Ada", "-"]), &origin, &mut records)
            .unwrap();
        let changed = row(&["1", "Eva", "="]);
        table
            .update(&OldRow::Same, &changed, &origin, &mut records)
            .unwrap();
        let old = OldRow::Whole(row(&["1", "Ada", "long"]));
        table.update(&old, &changed, &origin, &mut records).unwrap();
        assert_eq!(
            summaries(&records),
            [
                r#"{"id":1} "c" null {"id":1,"name":"Ada","note":null}"#,
                r#"{"id":1} "u" null {"id":1,"name":"Eva","note":"?"}"#,
                r#"{"id":1} "u" {"id":1,"name":"Ada","note":"long"} {"id":1,"name":"Eva","note":"long"}"#,
            ]
        );
        assert_eq!(&*records[0].topic, "shop.public.users");
    }

    #[test]
    fn a_row_under_another_key_is_deleted_and_created() {
        let mut records = Vec::new();
        let before = OldRow::Key(row(&["1", "-", "-"]));
        table()
            .update(
                &before,
                &row(&["2", "Ada", "-"]),
                &SourceInfo::default(),
                &mut records,
            )
            .unwrap();
        assert_eq!(
            summaries(&records),
            [
                r#"{"id":1} "d" {"id":1,"name":"","note":null} null"#,
                r#"{"id":1} - - -"#,
                r#"{"id":2} "c" null {"id":2,"name":"Ada","note":null}"#,
            ]
        );
    }

    #[test]
    fn a_key_that_is_no_number_has_not_changed() {
        let (table, mut records) = (table_of(vec![column("id", oid::FLOAT8, true, 1)]), Vec::new());
        let (old, new) = (OldRow::Whole(row(&["NaN"])), row(&["NaN"]));
        table
            .update(&old, &new, &SourceInfo::default(), &mut records)
            .unwrap();
        assert_eq!(
            summaries(&records),
            [r#"{"id":"NaN"} "u" {"id":"NaN"} {"id":"NaN"}"#]
        );
    }

    #[test]
    fn the_source_tells_where_a_change_lies() {
        let origin = SourceInfo {
            committed_us: 1_500_000,
            xid: Some(7),
            lsn: 99,
            last_commit_lsn: Some(90),
            ..SourceInfo::default()
        };
        let record = table().truncate(&origin);
        let source = record.value.field("source").unwrap();
        let field = |name| source.field(name).unwrap().value;
        assert_eq!(field("sequence"), Value::text("[\"90\",\"99\"]"));
        assert_eq!((field("ts_ms"), field("txId")), (Value::Int(1500), Value::Int(7)));
        assert_eq!(field("snapshot"), Value::text("false"));
    }

    #[test]
    fn a_key_stays_whole_whatever_becomes_of_its_columns_in_values() {
        let table = table_of(vec![
            Column {
                is_excluded: true,
                ..column("tenant", oid::INT4, true, 2)
            },
            column("long", oid::TEXT, true, 1),
            column("odd", 3220, true, 3),
            Column {
                is_excluded: true,
                ..column("secret", oid::TEXT, false, 0)
            },
        ]);
        assert_eq!(table.column_list(), r#""tenant","long","odd",NULL"#);
        assert!(table.selected()[0].is_needed);
        let (old, mut records) = (OldRow::Key(row(&["3", "x", "0/1", "-"])), Vec::new());
        table
            .update(
                &old,
                &row(&["3", "=", "0/1", "s"]),
                &SourceInfo::default(),
                &mut records,
            )
            .unwrap();
        assert_eq!(
            summaries(&records),
            [r#"{"long":"x","tenant":3,"odd":"0/1"} "u" null {"long":"x","odd":"0/1"}"#]
        );
    }

    #[test]
    fn an_unchanged_large_value_is_marked_in_every_type() {
        let array = |item_oid| Column {
            item_oid,
            ..column("c", 1, true, 0)
        };
        for (column, expected) in [
            (array(oid::TEXT), r#"["?"]"#),
            (array(oid::INT4), "[63]"),
            (array(oid::FLOAT8), "[63.0]"),
            (array(oid::BYTEA), r#"["Pw=="]"#),
            (array(oid::UUID), r#"["d1457b72-c3fb-323a-a671-125aef3eab5d"]"#),
            (
                column("c", oid::NUMERIC, false, 0),
                r#"{"scale":0,"value":"Pw=="}"#,
            ),
            (column("c", oid::VARBIT, false, 0), r#""Pw==""#),
            (
                Column {
                    type_name: "hstore".into(),
                    ..column("c", 99_999, false, 0)
                },
                r#""{\"?\":\"?\"}""#,
            ),
            (
                Column {
                    mask: Some(Mask::Truncate(0)),
                    ..column("c", oid::TEXT, false, 0)
                },
                r#""?""#,
            ),
        ] {
            let mut records = Vec::new();
            table_of(vec![column])
                .update(&OldRow::Same, &row(&["="]), &SourceInfo::default(), &mut records)
                .unwrap();
            assert_eq!(summaries(&records), [format!(r#"- "u" null {{"c":{expected}}}"#)]);
        }
    }

    #[test]
    fn a_decimal_that_is_no_number_becomes_null_where_that_is_allowed() {
        let read = |required| {
            table_of(vec![column("c", oid::NUMERIC, required, 0)])
                .read(&row(&["NaN"]), &SourceInfo::default())
        };
        assert_eq!(summaries(&[read(false).unwrap()]), [r#"- "r" null {"c":null}"#]);
        assert!(
            read(true)
                .unwrap_err()
                .to_string()
                .contains("decimal.handling.mode=string")
        );
    }
}
