//! Corrects the catalog's columns with the relation messages in the log. Pure.
//!
//! A connector that is behind reads old changes, but the catalog only describes the current table. Wherever the two
//! differ, the log is right.

use klamm_connect_runtime::data::Value;

use super::mapping::{Column, Columns};
use super::pgoutput::{Cell, Message, OldRow, Relation, Row};
use crate::postgres::text_parser::TextParser;

/// Gives the columns the key that their table had at the time of `relation`. `earlier` is the table's previous form.
pub(crate) fn set_key(columns: &mut Columns, relation: &Relation, earlier: Option<&Columns>) {
    let keyed: Vec<bool> = columns.listed.iter().map(|column| column.key > 0).collect();
    let flagged: Vec<bool> = relation.columns.iter().map(|column| column.identifies).collect();
    let count = keyed.iter().filter(|is_key| **is_key).count();
    let is_whole = count > 0 && count == columns.key_length;
    if columns.listed.iter().any(|column| column.key_is_partial) {
        return;
    }
    let takes_flags = flagged.contains(&true)
        && match relation.identity {
            b'd' => keyed != flagged || !is_whole,
            // A primary key beside the replica identity stays the key.
            b'i' => !is_whole,
            _ => false,
        };
    if takes_flags {
        for (at, (column, is_key)) in columns.listed.iter_mut().zip(flagged).enumerate() {
            column.key = if is_key { at + 1 } else { 0 };
            column.required |= is_key;
            column.key_is_unique_index = false;
        }
    } else if !is_whole {
        // With a part of a key, different rows would have the same one.
        let known = earlier.iter().flat_map(|earlier| &earlier.listed);
        let known: Vec<&Column> = known.filter(|column| column.key > 0).collect();
        let is_there = |old: &&Column| columns.listed.iter().any(|column| column.name == old.name);
        // Only FULL hides which columns were the key.
        let is_usable = relation.identity == b'f' && known.iter().all(is_there);
        for column in &mut columns.listed {
            let old = known.iter().find(|old| is_usable && old.name == column.name);
            column.key = old.map_or(0, |old| old.key);
            column.key_is_unique_index = old.is_some_and(|old| old.key_is_unique_index);
        }
    }
}

/// The table of a change, and those of its rows that have all columns.
pub(crate) fn full_rows(change: &Message) -> Option<(u32, impl Iterator<Item = &Row>)> {
    let (relation, before, row) = match change {
        Message::Insert { relation, row } => (relation, None, Some(row)),
        Message::Update {
            relation,
            before,
            row,
        } => (relation, Some(before), Some(row)),
        Message::Delete { relation, before } => (relation, Some(before), None),
        _ => return None,
    };
    let old = match before {
        Some(OldRow::Whole(old)) => Some(old),
        _ => None,
    };
    Some((*relation, old.into_iter().chain(row)))
}

/// Whether the columns' schemas can hold each value of a row.
pub(crate) fn fits(columns: &Columns, row: &Row) -> bool {
    columns.listed.iter().zip(row).all(|(column, cell)| match cell {
        Cell::Null => !column.required,
        cell => column.labels.is_empty() || unknown_labels(column, cell).is_empty(),
    })
}

/// Widens the columns so that they can hold the values of a row. `present` are the same columns with the enum labels
/// that the catalog currently has.
pub(crate) fn widen(columns: &mut Columns, present: &Columns, row: &Row) {
    for ((column, present), cell) in columns.listed.iter_mut().zip(&present.listed).zip(row) {
        column.required &= *cell != Cell::Null;
        if column.labels.is_empty() {
            continue;
        }
        let before = std::mem::replace(&mut column.labels, present.labels.clone());
        let unknown = unknown_labels(column, cell);
        for label in before.into_iter().chain(unknown) {
            if !column.labels.contains(&label) {
                column.labels.push(label);
            }
        }
    }
}

/// The labels in a value that the column's schema lacks.
pub(crate) fn unknown_labels(column: &Column, cell: &Cell) -> Vec<String> {
    let Cell::Text(text) = cell else { return Vec::new() };
    let is_unknown = |label: &str| !label.is_empty() && column.labels.iter().all(|known| known != label);
    if column.item_oid == 0 {
        let label = std::str::from_utf8(text).ok().filter(|label| is_unknown(label));
        return label.map(str::to_owned).into_iter().collect();
    }
    let Ok(Value::Array(items)) = TextParser::Array(Box::new(TextParser::Text)).read(text) else {
        return Vec::new();
    };
    let label = |item: &Value| match item {
        // These are further dimensions of the array.
        Value::String(label) if is_unknown(label) && !label.starts_with('{') => Some(label.to_string()),
        _ => None,
    };
    items.iter().filter_map(label).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cdc::postgres::pgoutput::RelationColumn;

    fn columns(keys: [usize; 3], key_length: usize) -> Columns {
        let column = |(name, key): (&str, usize)| Column {
            name: name.into(),
            key,
            ..Column::default()
        };
        Columns {
            listed: ["a", "b", "c"].into_iter().zip(keys).map(column).collect(),
            key_length,
            ..Columns::default()
        }
    }

    #[test]
    fn a_change_has_the_key_that_its_table_had_then() {
        let earlier = columns([0, 0, 1], 1);
        for (identity, flagged, catalog, length, earlier, expected) in [
            (b'd', "ab", [2, 1, 0], 2, None, [2, 1, 0]),
            (b'd', "a", [0, 1, 0], 1, None, [1, 0, 0]),
            (b'd', "a", [1, 2, 0], 2, None, [1, 0, 0]),
            (b'd', "ab", [0, 0, 0], 0, None, [1, 2, 0]),
            (b'd', "", [1, 0, 0], 1, None, [1, 0, 0]),
            (b'd', "", [1, 0, 0], 2, None, [0, 0, 0]),
            (b'i', "b", [1, 0, 0], 1, None, [1, 0, 0]),
            (b'f', "abc", [1, 0, 0], 1, None, [1, 0, 0]),
            (b'f', "abc", [0, 0, 0], 0, None, [0, 0, 0]),
            (b'f', "abc", [0, 0, 0], 1, Some(&earlier), [0, 0, 1]),
        ] {
            let logged = ["a", "b", "c"].map(|name| RelationColumn {
                identifies: flagged.contains(name),
                name: name.into(),
                type_oid: 0,
                modifier: -1,
            });
            let relation = Relation {
                id: 1,
                schema: String::new(),
                table: String::new(),
                identity,
                columns: logged.into(),
            };
            let mut columns = columns(catalog, length);
            set_key(&mut columns, &relation, earlier);
            let keys: Vec<usize> = columns.listed.iter().map(|column| column.key).collect();
            assert_eq!(keys, expected, "{} {flagged} {catalog:?}", char::from(identity));
        }
    }

    #[test]
    fn columns_widen_for_null_and_for_labels_that_are_new_or_gone() {
        let mut known = columns([0; 3], 0);
        known.listed[0].required = true;
        known.listed[1].labels = vec!["sad".into()];
        (known.listed[2].labels, known.listed[2].item_oid) = (vec!["x".into()], 9);
        let mut present = known.clone();
        present.listed[1].labels = vec!["new".into(), "sad".into()];
        let row = vec![
            Cell::Null,
            Cell::Text("new".into()),
            Cell::Text("{x,gone}".into()),
        ];
        assert!(!fits(&known, &row));
        widen(&mut known, &present, &row);
        assert!(fits(&known, &row));
        assert_eq!(known.listed[1].labels, ["new", "sad"]);
        assert_eq!(known.listed[2].labels, ["x", "gone"]);
    }
}
