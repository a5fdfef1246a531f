//! [`TableRows`]: the rows that consecutive records of one topic write. Pure.

use std::collections::BTreeSet;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::convert::json::read_schemaless;
use klamm_connect_runtime::data::{Data, Record, Value};

use super::change_events::{ChangeEvent, column_of};
use super::column::{self, MissingValues};
use super::types::{Column, Columns};
use crate::sinks::evolution::ColumnProfile;
use crate::sinks::row::{Row, row_of};

#[derive(Default)]
pub(crate) struct TableRows {
    pub rows: Vec<Row>,
    /// The indexes of the rows of delete events.
    deletions: BTreeSet<usize>,
    /// The first key of a change event.
    pub first_key: Option<Data>,
    /// The key of the last change event with a row, which a migration may have changed. It is null if that has none.
    pub last_key: Option<Data>,
    /// Whether a change event updates or deletes a row that has no key.
    pub changes_keyless_row: bool,
    /// The version of the last truncate event.
    pub truncation: Option<i64>,
}

impl TableRows {
    /// With `reads_events`, a change event gives the row that it contains.
    pub(crate) fn from_records(records: &[Record], reads_events: bool) -> Result<TableRows, ConnectError> {
        let mut found = TableRows::default();
        // A tombstone has no row.
        for record in records.iter().filter(|record| !record.value.value.is_null()) {
            let event = match reads_events {
                true => ChangeEvent::from_value(&record.value)?,
                false => None,
            };
            let Some(event) = event else {
                found.rows.push(row(&record.value)?);
                continue;
            };
            // Different rows may have null in a unique index.
            let fields = record
                .key
                .schema
                .as_ref()
                .map_or(&[][..], |schema| schema.fields());
            let has_key = !record.key.value.is_null() && fields.iter().all(|field| !field.schema.optional);
            if has_key {
                found.first_key.get_or_insert_with(|| record.key.clone());
            }
            if !matches!(event, ChangeEvent::Truncation { .. }) {
                found.last_key = Some(if has_key {
                    record.key.clone()
                } else {
                    Data::default()
                });
            }
            found.changes_keyless_row |=
                !has_key && matches!(event, ChangeEvent::Update(_) | ChangeEvent::Deletion(_));
            match event {
                ChangeEvent::Truncation { version } => found.truncation = Some(version),
                ChangeEvent::Insertion(row) | ChangeEvent::Update(row) => found.rows.push(row),
                ChangeEvent::Deletion(row) => {
                    found.deletions.insert(found.rows.len());
                    found.rows.push(row);
                }
            }
        }
        Ok(found)
    }

    /// The columns of a change event's key.
    ///
    /// # Errors
    /// If the key is no part of the rows.
    pub(crate) fn key_columns(&self, key: &Data) -> Result<Vec<String>, ConnectError> {
        if key.value.is_null() {
            return Ok(Vec::new());
        }
        let names = Vec::from_iter(
            row(key)
                .unwrap_or_default()
                .iter()
                .map(|(name, _)| column_of(name)),
        );
        let is_field = |name: &String| self.rows.iter().flatten().any(|(known, _)| known == name);
        if names.is_empty() || !names.iter().all(is_field) {
            return Err(ConnectError::Config(format!(
                "the records' key has the fields [{}], which are not all columns of their rows. Give the sink the \
                 source's key.converter, and exclude no column of the key",
                names.join(", ")
            )));
        }
        Ok(names)
    }

    /// The columns that need a value, and that some row has no field for.
    pub(crate) fn lacking<'a>(&self, columns: &'a Columns) -> BTreeSet<&'a str> {
        let is_alike = |one: &Row, next: &Row| {
            one.iter()
                .map(|(name, _)| name)
                .eq(next.iter().map(|(name, _)| name))
        };
        let samples = Vec::from_iter(self.rows.chunk_by(is_alike).map(|alike| &alike[0]));
        let needed = columns
            .iter()
            .filter(|(_, column)| column.as_ref().is_some_and(Column::is_needed));
        // The members of a struct may have columns of their own.
        let fills = |field: &str, name: &str| {
            name.strip_prefix(field)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        };
        let is_lacking = |name: &&str| {
            samples
                .iter()
                .any(|row| !row.iter().any(|(field, _)| fills(field, name)))
        };
        needed.map(|(name, _)| name.as_str()).filter(is_lacking).collect()
    }

    /// The fields whose columns hold numbers, flags or times.
    pub(crate) fn profiled_fields<'a>(
        &'a self,
        columns: &'a Columns,
    ) -> impl Iterator<Item = (&'a str, &'a Data, ColumnProfile)> {
        let fields = self.rows.iter().flatten();
        fields.filter_map(|(name, data)| {
            Some((name.as_str(), data, columns.get(name)?.as_ref()?.kind.profile()?))
        })
    }

    /// Marks the columns in which a row has null as having no DEFAULT. A captured null is a value, which no default may replace.
    pub(crate) fn ignore_defaults_for_nulls(&self, columns: &mut Columns) {
        let rows = self.with_deletions().filter(|(_, is_deletion)| !is_deletion);
        for (name, _) in rows
            .flat_map(|(row, _)| row)
            .filter(|(_, data)| data.value.is_null())
        {
            if let Some(Some(column)) = columns.get_mut(name)
                && !column.kind.may_be_empty()
            {
                column.has_default = false;
            }
        }
    }

    /// Each row, and whether it is a deletion. Such a row may have no values but those of its key.
    pub(crate) fn with_deletions(&self) -> impl Iterator<Item = (&Row, bool)> {
        let rows = self.rows.iter().enumerate();
        rows.map(|(at, row)| (row, self.deletions.contains(&at) || column::is_deletion(row)))
    }

    /// The body of an insert.
    ///
    /// # Errors
    /// Why a column cannot hold its value.
    pub(crate) fn to_json_lines(&self, columns: &Columns, missing: MissingValues) -> Result<Vec<u8>, String> {
        let mut body = Vec::new();
        for (at, row) in self.rows.iter().enumerate() {
            let missing = if self.deletions.contains(&at) {
                MissingValues::Zero
            } else {
                missing
            };
            column::write_row(row, columns, missing, &mut body)?;
        }
        Ok(body)
    }
}

/// Converts a value to a row. A string is parsed as a JSON object.
fn row(data: &Data) -> Result<Row, ConnectError> {
    let Value::String(text) = &data.value else {
        return row_of(data);
    };
    let no_object = |problem: &str| ConnectError::Record(format!("the text is no JSON object: {problem}"));
    match read_schemaless(text.as_bytes()).map_err(|problem| no_object(&problem))? {
        object @ Value::Map(_) => row_of(&Data::bare(object)),
        other => Err(no_object(other.kind())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_a_row_whose_numbers_keep_their_digits() {
        let fields = row(&Data::bare(Value::text(
            r#"{"a": 1.5, "b": 18446744073709551615}"#,
        )))
        .unwrap();
        let values: Vec<Value> = fields.into_iter().map(|(_, data)| data.value).collect();
        assert_eq!(values[0], Value::Float(1.5));
        assert_eq!(values[1].as_big_number(), Some("18446744073709551615"));
        assert!(row(&Data::bare(Value::text("1,2"))).is_err());
    }
}
