//! Finds the migrations that give a table's old rows other values without rewriting it. The log has no event for them.
//! Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::defaults;
use crate::cdc::filters::digest;

/// The columns of the captured tables and their partitions, by the tables' object ids.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ColumnHistory {
    /// A short digest of each column's name, in the order of their numbers. A dropped column keeps its last known name.
    names: BTreeMap<u32, Vec<Option<u16>>>,
    /// The indexes of the columns that were added with a value for the old rows which is not their default now.
    backfilled: BTreeMap<u32, BTreeSet<usize>>,
    /// The indexes of the columns that were added with null for the old rows, and that no record has had yet. If one gets a
    /// default before that, a sink adds it with that default.
    #[serde(default)]
    unsent: BTreeMap<u32, BTreeSet<usize>>,
    /// Until the comparison: the indexes of the columns without a value for old rows, each with whether it has a default.
    #[serde(skip)]
    without_old_value: BTreeMap<u32, BTreeMap<usize, bool>>,
}

/// A column in the catalog.
#[derive(Default)]
pub(crate) struct CatalogColumn {
    pub table: u32,
    pub type_oid: u32,
    pub modifier: i32,
    /// `None` if it was dropped.
    pub name: Option<String>,
    /// Its value in the rows that are older than it, unless that is null.
    pub old_value: Option<String>,
    /// The expression for its default; empty if there is none, or if the schema of records may lack it.
    pub default: String,
}

impl CatalogColumn {
    /// Whether the rows from before it may have another value than the default, which a sink gives them.
    pub(crate) fn differs_from_default(&self) -> bool {
        match &self.old_value {
            Some(value) => !defaults::is_constant(&self.default, value),
            None => !self.default.is_empty(),
        }
    }
}

fn short_digest(name: &str) -> u16 {
    (digest(name) >> 16) as u16
}

impl ColumnHistory {
    /// Adds the next column of a table.
    pub(crate) fn push(&mut self, column: &CatalogColumn) {
        let names = self.names.entry(column.table).or_default();
        let differs = column.differs_from_default();
        if column.old_value.is_some() && differs {
            self.backfilled
                .entry(column.table)
                .or_default()
                .insert(names.len());
        } else if column.old_value.is_none() && column.name.is_some() {
            self.without_old_value
                .entry(column.table)
                .or_default()
                .insert(names.len(), differs);
        }
        names.push(column.name.as_deref().map(short_digest));
    }

    /// Notes that records have had these columns of a table without a default.
    pub(crate) fn note_sent<'a>(&mut self, table: u32, columns: impl Iterator<Item = &'a str>) {
        let (Some(unsent), Some(names)) = (self.unsent.get_mut(&table), self.names.get(&table)) else {
            return;
        };
        let sent = BTreeSet::from_iter(columns.map(|name| Some(short_digest(name))));
        unsent.retain(|at| !names.get(*at).is_some_and(|name| sent.contains(name)));
        self.unsent.retain(|_, unsent| !unsent.is_empty());
    }

    /// Whether a table has got a column since `before`.
    pub(crate) fn has_grown(&self, before: &ColumnHistory, table: u32) -> bool {
        let both = self.names.get(&table).zip(before.names.get(&table));
        both.is_some_and(|(names, known)| names.len() > known.len())
    }

    /// Takes the names of dropped columns from `before`. Returns the tables in which, since then, a column was renamed,
    /// has replaced one of its name, or has got old rows that differ from its default.
    pub(crate) fn compare(&mut self, before: &ColumnHistory) -> Vec<u32> {
        let mut altered = Vec::new();
        for (table, names) in &mut self.names {
            let Some(known) = before.names.get(table) else {
                continue;
            };
            let mut pairs = names.iter().zip(known);
            let is_renamed = pairs.any(|(name, known)| name.is_some() && known.is_some() && name != known);
            let mut added = names.iter().skip(known.len());
            let is_replaced = added.any(|name| name.is_some() && known.contains(name));
            let was_backfilled = |at| {
                before
                    .backfilled
                    .get(table)
                    .is_some_and(|known| known.contains(at))
            };
            let is_backfilled = !self
                .backfilled
                .get(table)
                .into_iter()
                .flatten()
                .all(was_backfilled);
            let was_unsent = |at: &usize| before.unsent.get(table).is_some_and(|unsent| unsent.contains(at));
            let candidates = self.without_old_value.remove(table).unwrap_or_default();
            let (defaulted, unsent): (BTreeMap<_, _>, BTreeMap<_, _>) = candidates
                .into_iter()
                .filter(|(at, _)| *at >= known.len() || was_unsent(at))
                .partition(|(_, has_default)| *has_default);
            if !unsent.is_empty() {
                self.unsent.insert(*table, unsent.into_keys().collect());
            }
            if is_renamed || is_replaced || is_backfilled || !defaulted.is_empty() {
                altered.push(*table);
            }
            for (name, known) in names.iter_mut().zip(known) {
                *name = name.or(*known);
            }
        }
        self.without_old_value.clear();
        altered
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each column is `-` if it was dropped, or `NAME`, or `NAME=OLD_VALUE=DEFAULT`.
    fn history(columns: &str) -> ColumnHistory {
        let mut history = ColumnHistory::default();
        for column in columns.split(' ') {
            let mut parts = column.split('=').map(str::to_owned);
            let column = CatalogColumn {
                table: 1,
                name: parts.next().filter(|name| name != "-"),
                old_value: parts.next().filter(|value| !value.is_empty()),
                default: parts.next().unwrap_or_default(),
                ..CatalogColumn::default()
            };
            history.push(&column);
        }
        history
    }

    #[test]
    fn a_table_is_altered_if_a_copy_would_keep_other_values_in_its_old_rows() {
        for (steps, expected) in [
            (&["a b", "a b c"][..], false),
            (&["a b", "a -"], false),
            (&["a", "a b=7.50=7.5 c=t=true d=x='x'::text"], false),
            (&["a b=3=", "a b=3= c"], false),
            (&["a b", "a b==5"], false),
            (&["a", "a b==5", "a b==5"], false),
            (&["a", "a b==5"], true),
            (&["a", "a b", "a b", "a b==5"], true),
            (&["a b", "b a"], true),
            (&["a b", "a -", "a - b"], true),
            (&["a", "a b=3="], true),
            (&["a", "a b=3=3", "a b=3=4"], true),
            (&["a", "a b=2024-02-29=now()"], true),
        ] {
            let (mut before, mut is_altered) = (history(steps[0]), false);
            for step in &steps[1..] {
                let mut current = history(step);
                is_altered = !current.compare(&before).is_empty();
                before = current;
            }
            assert_eq!(is_altered, expected, "{steps:?}");
        }
    }

    #[test]
    fn a_default_changes_no_copy_once_records_have_had_its_column() {
        let mut added = history("a b");
        added.compare(&history("a"));
        added.note_sent(1, ["a", "b"].into_iter());
        assert!(history("a b==5").compare(&added).is_empty());
    }
}
