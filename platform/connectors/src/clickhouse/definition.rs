//! The statements that create a table and let it [follow its source](crate::sinks::evolution). Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_connect_runtime::data::{Data, Kind, Schema, Value};

use super::change_events::{IS_DELETED, VERSION};
use super::column::{self, flattened};
use super::named;
use super::types::{Columns, ServerFeatures, Type};
use crate::sinks::evolution::NumberType;
use crate::sinks::row::{Row, samples};

/// The digits of the decimal columns that the sink defines.
const PRECISION: usize = 38;

/// How a new table treats its rows.
#[derive(Clone, Copy)]
pub(crate) enum TableKind<'a> {
    /// It keeps every record of an application.
    Records,
    /// It keeps every captured row.
    Captured,
    /// It keeps the last change event of each key. These are the key's columns.
    Replacing(&'a [String]),
}

/// The statement that creates a table for these rows.
pub(crate) fn creation(server: ServerFeatures, table: &str, rows: &[Row], kind: TableKind) -> String {
    let column = |(name, data): (&str, &Data)| {
        let has_value = |row: &Row| {
            row.iter()
                .any(|(known, data)| known == name && !data.value.is_null())
        };
        // A row from before a migration may come later, from another partition.
        let needs_default = !matches!(kind, TableKind::Records)
            && data
                .schema
                .as_ref()
                .is_some_and(|schema| schema.default.is_some());
        let definition = match kind {
            TableKind::Replacing(_) if name == VERSION => "UInt64".to_owned(),
            TableKind::Replacing(_) if name == IS_DELETED => "UInt8".to_owned(),
            TableKind::Replacing(key) if key.iter().any(|known| known == name) => key_type(server, data),
            _ if rows.iter().all(has_value) && !needs_default => server.type_of(data),
            _ => optional_column(server, data),
        };
        format!("{} {definition}", named(name))
    };
    let columns = Vec::from_iter(samples(rows).into_iter().map(column)).join(", ");
    let engine = match kind {
        TableKind::Replacing(key) => {
            let flag = match server.removes_deleted_rows() {
                true => format!(", {IS_DELETED}"),
                false => String::new(),
            };
            format!("ReplacingMergeTree({VERSION}{flag}) ORDER BY ({})", listed(key))
        }
        _ => "MergeTree ORDER BY tuple()".to_owned(),
    };
    format!("CREATE TABLE {} ({columns}) ENGINE = {engine}", named(table))
}

pub(crate) fn listed(columns: &[String]) -> String {
    Vec::from_iter(columns.iter().map(|name| named(name))).join(", ")
}

/// ClickHouse cannot widen a column of the sorting key, so an integer gets 64 bits at once.
fn key_type(server: ServerFeatures, data: &Data) -> String {
    match &data.schema {
        Some(schema) if schema.name.is_some() || !matches!(data.value, Value::Int(_)) => server.type_of(data),
        _ => server.type_of(&Data::new(
            Arc::new(Schema::new(match data.value {
                Value::Int(_) => Kind::Int64,
                Value::Float(_) => Kind::Float64,
                _ => Kind::String,
            })),
            Value::Null,
        )),
    }
}

/// The type and default of a column that some rows have no value for. They would get zeros otherwise.
fn optional_column(server: ServerFeatures, data: &Data) -> String {
    let written = server.nullable_type_of(data);
    let schema = data.schema.as_deref();
    let default = schema.and_then(|schema| schema.default.as_ref());
    match default.and_then(|value| column::literal(&server.parse_type(&written), schema, value)) {
        Some(literal) => format!("{written} DEFAULT {literal}"),
        None => written,
    }
}

/// The clause that adds each missing column, by the column's name.
pub(crate) fn additions<'a>(
    server: ServerFeatures,
    columns: &Columns,
    rows: &'a [Row],
) -> Vec<(&'a str, String)> {
    let mut missing = samples(rows);
    // The type of a value without a schema is known only from the value.
    missing.retain(|(name, data)| {
        !has_column(columns, name) && (data.schema.is_some() || !data.value.is_null())
    });
    let clause = |(name, data)| {
        (
            name,
            format!("ADD COLUMN {} {}", named(name), optional_column(server, data)),
        )
    };
    missing.into_iter().map(clause).collect()
}

pub(crate) fn has_column(columns: &Columns, name: &str) -> bool {
    columns.contains_key(name) || !flattened(columns, name).is_empty()
}

/// What a column lacks for the rows that it refuses.
#[derive(Default)]
struct Widening {
    allows_null: bool,
    number: Option<NumberType>,
    is_impossible: bool,
}

/// The new type for each column that refuses a value of these rows; `None` if no type holds its old values too.
/// With `refuses_null`, a null counts as such a value.
pub(crate) fn widenings<'a>(
    columns: &Columns,
    rows: impl Iterator<Item = (&'a Row, bool)>,
) -> BTreeMap<&'a str, Option<String>> {
    let mut found: BTreeMap<&str, Widening> = BTreeMap::new();
    for (row, refuses_null) in rows {
        for (name, data) in row {
            let Some(Some(column)) = columns.get(name) else {
                continue;
            };
            if data.value.is_null() {
                if refuses_null && column.is_needed() {
                    found.entry(name).or_default().allows_null = true;
                }
            } else if !column::holds(&column.kind, data.schema.as_deref(), &data.value) {
                let widening = found.entry(name).or_default();
                let number = wider_number(&column.kind, data);
                widening.is_impossible |= number.is_none();
                widening.number = widening.number.max(number);
            }
        }
    }
    let new_type = |(name, widening): (&'a str, Widening)| {
        let column = columns[name].as_ref().filter(|_| !widening.is_impossible);
        let written = column.and_then(|column| {
            let written = match widening.number {
                Some(number) => with_number(&column.kind, number)?,
                None => column.written.clone(),
            };
            Some(if widening.allows_null {
                nullable(&written)
            } else {
                written
            })
        });
        (name, written)
    };
    found.into_iter().map(new_type).collect()
}

fn wider_number(kind: &Type, data: &Data) -> Option<NumberType> {
    match (kind, &data.value) {
        (Type::Nullable(kind), _) => wider_number(kind, data),
        (Type::Array(kind), Value::Array(items)) => {
            let schema = data.schema.as_ref().and_then(|schema| match &schema.kind {
                Kind::Array(items) => Some(Arc::clone(items)),
                _ => None,
            });
            let refused = items
                .iter()
                .filter(|item| !column::holds(kind, schema.as_deref(), item));
            let numbers = refused.map(|item| {
                let (schema, value) = (schema.clone(), item.clone());
                wider_number(kind, &Data { schema, value })
            });
            numbers.collect::<Option<Vec<_>>>()?.into_iter().max()
        }
        (
            Type::Int {
                bytes: bytes @ ..=8, ..
            },
            _,
        ) => NumberType::after_integer(bytes * 8, data),
        (Type::Decimal { scale }, _) => NumberType::after_decimal(usize::try_from(*scale).ok()?, data),
        _ => None,
    }
}

/// A type with another type of number in it.
fn with_number(kind: &Type, number: NumberType) -> Option<String> {
    Some(match (kind, number) {
        (Type::Nullable(kind), _) => format!("Nullable({})", with_number(kind, number)?),
        (Type::Array(kind), _) => format!("Array({})", with_number(kind, number)?),
        (_, NumberType::BigInteger) => "Int64".to_owned(),
        (_, NumberType::Double) => "Float64".to_owned(),
        // The digits of any 64-bit integer have to remain before the point.
        (_, NumberType::Decimal { scale }) if scale + 20 <= PRECISION => {
            format!("Decimal({PRECISION}, {scale})")
        }
        (_, NumberType::Decimal { .. }) => return None,
    })
}

fn nullable(written: &str) -> String {
    match written.strip_prefix("LowCardinality(") {
        Some(rest) => format!("LowCardinality(Nullable({rest})"),
        None => format!("Nullable({written})"),
    }
}

#[cfg(test)]
mod tests {
    use klamm_connect_runtime::data::logical;

    use super::*;

    fn field(name: &str, schema: Schema, value: Value) -> (String, Data) {
        (name.to_owned(), Data::new(schema.into(), value))
    }

    fn with_default(mut schema: Schema, default: Value) -> Schema {
        schema.default = Some(default);
        schema
    }

    #[test]
    fn a_new_column_gives_old_rows_its_default_as_a_literal() {
        let texts = Schema::new(Kind::Array(Schema::new(Kind::String).into()));
        for (schema, default, expected) in [
            (
                Schema::new(Kind::String),
                Value::text(r"it's \ now()"),
                r"Nullable(String) DEFAULT 'it\'s \\ now()'",
            ),
            (
                Schema::new(Kind::Bytes),
                Value::Bytes(vec![255, 0].into()),
                r"Nullable(String) DEFAULT '\xff\x00'",
            ),
            (
                Schema::new(Kind::Boolean),
                Value::Boolean(true),
                "Nullable(Bool) DEFAULT true",
            ),
            (
                Schema::decimal(2),
                Value::Bytes(vec![7, 207].into()),
                "Nullable(Decimal(38, 2)) DEFAULT '19.99'",
            ),
            (
                Schema::logical(Kind::Int32, logical::DATE),
                Value::Int(1),
                "Nullable(Date32) DEFAULT '1970-01-02'",
            ),
            (
                Schema::logical(Kind::Int64, logical::TIMESTAMP),
                Value::Int(1500),
                "Nullable(DateTime64(3)) DEFAULT toDateTime64('1970-01-01 00:00:01.500000', 3, 'UTC')",
            ),
            (
                texts,
                Value::Array(vec![Value::text("x")]),
                "Array(String) DEFAULT ['x']",
            ),
        ] {
            let rows = [vec![field("c", with_default(schema, default), Value::Null)]];
            let added = additions(ServerFeatures::from_version("24.8"), &Columns::new(), &rows);
            assert_eq!(added, [("c", format!("ADD COLUMN `c` {expected}"))]);
        }
    }

    #[test]
    fn a_column_gets_a_type_for_its_old_values_and_the_refused_one() {
        let price = || (Schema::decimal(2), Value::Bytes(vec![7, 207].into()));
        let large = || (Schema::new(Kind::Int64), Value::Int(1 << 40));
        let null = || (Schema::new(Kind::Int64), Value::Null);
        let list = (
            Schema::new(Kind::Array(large().0.into())),
            Value::Array(vec![large().1]),
        );
        for (written, (schema, value), expected) in [
            ("Int64", large(), None),
            ("Int32", large(), Some(Some("Int64"))),
            ("Nullable(Int16)", price(), Some(Some("Nullable(Decimal(38, 2))"))),
            ("Decimal(38, 1)", price(), Some(Some("Decimal(38, 2)"))),
            ("Array(Int32)", list, Some(Some("Array(Int64)"))),
            (
                "LowCardinality(String)",
                null(),
                Some(Some("LowCardinality(Nullable(String))")),
            ),
            ("Int32\tDEFAULT", null(), None),
            (
                "Int32",
                (Schema::new(Kind::String), Value::text("seven")),
                Some(None),
            ),
        ] {
            let columns = ServerFeatures::from_version("24.8").columns(&format!("c\t{written}"));
            let row = vec![field("c", schema, value)];
            let found = widenings(&columns, [(&row, true)].into_iter());
            assert_eq!(found.get("c").map(Option::as_deref), expected, "{written}");
        }
    }

    #[test]
    fn a_table_of_change_events_is_sorted_by_a_key_that_needs_no_widening() {
        let row = vec![
            field(
                "id",
                with_default(Schema::new(Kind::Int32), Value::Int(0)),
                Value::Int(1),
            ),
            field(
                "n",
                with_default(Schema::new(Kind::Int32), Value::Int(7)),
                Value::Int(1),
            ),
            field(VERSION, Schema::new(Kind::Int64), Value::Int(1)),
            field(IS_DELETED, Schema::new(Kind::Int8), Value::Int(0)),
        ];
        let kind = TableKind::Replacing(&["id".to_owned()]);
        assert_eq!(
            creation(ServerFeatures::from_version("24.8"), "t", &[row], kind).replace('`', ""),
            "CREATE TABLE t (id Int64, n Nullable(Int32) DEFAULT 7, _version UInt64, is_deleted UInt8) \
             ENGINE = ReplacingMergeTree(_version, is_deleted) ORDER BY (id)"
        );
    }
}
