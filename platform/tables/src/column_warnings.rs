//! Warns where a plain query would leave values out. A field whose values are numbers and texts has a column for each.
//! A table keeps its columns, so the warnings last too.

use std::collections::BTreeMap;

use crate::column_moves::ColumnMoves;
use crate::plain_json::{COLUMNS_MAX, is_rest};
use crate::rows::RecordTranslator;
use crate::schema::{Column, KAFKA};
use crate::shape::KEY;

/// How many fields a warning names. It is part of every status.
const NAMED_FIELDS_MAX: usize = 3;

/// The warnings about a table's schema, each with its remedy.
pub(crate) fn column_warnings(
    schema: &Column,
    moves: &ColumnMoves,
    translator: &RecordTranslator,
) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut split_fields = Vec::new();
    // Only the columns of the record's value are checked.
    let of_values = schema
        .children
        .iter()
        .filter(|column| ![KAFKA, KEY].contains(&&*column.name));
    find_split_fields(&Vec::from_iter(of_values), moves, "", &mut split_fields);
    if !split_fields.is_empty() {
        if split_fields.len() > NAMED_FIELDS_MAX {
            let others = split_fields.split_off(NAMED_FIELDS_MAX);
            split_fields.push(format!("{} more", others.len()));
        }
        warnings.push(format!(
            "a field with values of several types has a column for each ({}): read them together, as with coalesce",
            split_fields.join(", ")
        ));
    }
    // The other warnings are about the column that takes the JSON that fits no other.
    let Some(Column { name: rest, .. }) = schema.children.iter().find(|column| is_rest(column)) else {
        return warnings;
    };
    if translator.infers_columns() && schema.last_id() >= COLUMNS_MAX {
        warnings.push(format!(
            "it infers no more than {COLUMNS_MAX} columns, so new members are only in {rest}: register a JSON Schema, \
             and raise klamm.table.version"
        ));
    }
    if translator.rules.has_mismatches {
        warnings.push(format!(
            "some values do not fit the column of their member, and are only in {rest}"
        ));
    }
    warnings
}

/// Adds a text such as `price and price_string` for each field with several columns, at any depth. `prefix` is the path
/// to `siblings`. Long names are cut, as the warning is part of every status.
fn find_split_fields(
    siblings: &[&Column],
    moves: &ColumnMoves,
    prefix: &str,
    split_fields: &mut Vec<String>,
) {
    let mut paths_by_field: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for column in siblings.iter().filter(|column| !moves.has_emptied(column)) {
        let path = format!("{prefix}{:.100}", column.name);
        find_split_fields(
            &Vec::from_iter(&column.children),
            moves,
            &format!("{path}."),
            split_fields,
        );
        paths_by_field.entry(column.field_name()).or_default().push(path);
    }
    let split = paths_by_field.into_values().filter(|paths| paths.len() > 1);
    split_fields.extend(split.map(|paths| format!("{:.300}", paths.join(" and "))));
}
