//! Notices a generated column that computes another value than the record has, as after the source has changed its
//! expression. Pure.
//!
//! Only integers, decimals and text are compared. Other values may differ in their form alone.

use klamm_connect_runtime::data::{Data, Value};

use super::column::{Column, ColumnType, Columns};
use super::statements::{RowChange, StatementBuilder};
use crate::jdbc::Dialect;
use crate::sinks::row::LogicalValue;
use crate::{mysql, postgres};

/// The queries that follow the write of a change. Each returns a warning if one generated column of the row differs.
pub(crate) fn checks(
    form: &StatementBuilder,
    table: &str,
    columns: &Columns,
    change: &RowChange,
) -> Vec<String> {
    let check = |(name, data): &(String, Data)| {
        let column = columns.get(name).filter(|column| column.is_generated)?;
        let differs = difference(column, data)?;
        let row = form.written_row(columns, change)?;
        let warning = format!(
            "the generated column {name} of {table} has another value than its record. Give it the source's expression"
        );
        let warning = match column.kind {
            ColumnType::Postgres(_) => postgres::literal(&warning),
            ColumnType::MySql(_) => mysql::literal(&warning),
        };
        Some(format!("SELECT {warning} FROM {table} WHERE {row} AND {differs}"))
    };
    change.generated.iter().filter_map(check).collect()
}

/// The condition that a column has another value. It cannot fail, whatever the value is.
fn difference(column: &Column, data: &Data) -> Option<String> {
    let name = match column.kind {
        ColumnType::Postgres(_) => Dialect::Postgres.quoted(&column.name),
        ColumnType::MySql(_) => Dialect::MySql.quoted(&column.name),
    };
    let kind = column.declared.name.as_str();
    let is_number = "tinyint smallint mediumint int integer bigint numeric decimal"
        .split(' ')
        .any(|known| known == kind);
    let is_text = ["text", "varchar", "character varying"].contains(&kind);
    let meaning = LogicalValue::from_value(data.schema.as_deref(), &data.value);
    let number = match (meaning, &data.value) {
        (Some(LogicalValue::Decimal(text)), _) if is_number => text,
        (None, Value::Int(number)) if is_number => number.to_string(),
        (None, Value::String(text)) if is_text && !text.contains('\0') => {
            return Some(match column.kind {
                ColumnType::Postgres(_) => format!("{name} IS DISTINCT FROM {}", postgres::literal(text)),
                ColumnType::MySql(_) => format!(
                    "NOT (CAST(CONVERT({name} USING utf8mb4) AS BINARY)<=>CAST({} AS BINARY))",
                    mysql::literal(text)
                ),
            });
        }
        _ => return None,
    };
    let is_plain = number
        .bytes()
        .all(|byte| matches!(byte, b'0'..=b'9' | b'-' | b'.'));
    is_plain.then(|| format!("({name}={number}) IS NOT TRUE"))
}
