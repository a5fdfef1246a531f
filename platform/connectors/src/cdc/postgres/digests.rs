//! [`TableDigests`]: what decides how the rows of each table read. The log has no event when a migration changes that, so a
//! table whose digest has changed gets a snapshot. Pure.
//!
//! These changes provably keep all values: a dropped column, a column that is added with null, a further label, another
//! default, a limit that is raised without a rewrite, and a rewrite that alters no column, as by `VACUUM FULL`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::catalog::{CatalogColumn, EnumLabels};
use crate::cdc::filters::digest;
use crate::postgres::text_parser::oid;

/// What may have happened to the old rows of a table, from the least to the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Migration {
    /// They have values that their records lack.
    Filled,
    /// Their records have wrong values.
    Rewritten,
    /// Their records have other keys, so that no snapshot replaces them.
    Rekeyed,
}

impl Migration {
    /// The migration that changes the values of a column.
    pub(crate) fn of_values(is_key: bool) -> Migration {
        if is_key {
            Migration::Rekeyed
        } else {
            Migration::Rewritten
        }
    }
}

/// One table or partition. The members have short names, since thousands of tables have to fit into an offset.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TableDigest {
    #[serde(rename = "f")]
    pub file: u32,
    /// The sum of the versions of its columns, and of those in its key.
    #[serde(rename = "v")]
    pub version: u32,
    #[serde(rename = "k")]
    pub key_version: u32,
    /// A digest of the names in its records' key. A table that has lost its key keeps the last one.
    #[serde(rename = "p", skip_serializing_if = "Option::is_none")]
    pub key_names: Option<u16>,
    /// A digest of each column's name, in the order of their numbers. A dropped column keeps its last known name.
    #[serde(rename = "n")]
    pub names: Vec<Option<u16>>,
    /// The same for types. Few types can replace each other without a rewrite, so a byte tells them apart.
    #[serde(rename = "t")]
    pub types: Vec<u8>,
    /// The indexes of the columns that were added with null, and that no record has had yet. If one gets a default before
    /// that, a sink adds it with that default.
    #[serde(rename = "u", skip_serializing_if = "BTreeSet::is_empty")]
    pub unsent: BTreeSet<usize>,
    /// A digest of its lowest key, if that has an integer that a migration may widen. Such a rewrite looks like one that
    /// shifts or multiplies the keys, but leaves this one.
    #[serde(rename = "l", skip_serializing_if = "Option::is_none")]
    pub lowest_key: Option<u32>,
    /// Whether a check has dealt with a rewrite of its key. The log may still have changes with the earlier type.
    #[serde(rename = "r", skip_serializing_if = "std::ops::Not::not")]
    pub has_rewritten_key: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TableDigests {
    pub tables: BTreeMap<u32, TableDigest>,
    /// A digest of each label of the tables' enums, by its object id.
    pub labels: BTreeMap<u32, u16>,
}

fn short_digest(name: &str) -> u16 {
    (digest(name) >> 16) as u16
}

/// The same for types whose values read the same.
pub(crate) fn type_class(type_oid: u32) -> u32 {
    if type_oid == oid::VARCHAR {
        oid::TEXT
    } else {
        type_oid
    }
}

impl TableDigest {
    pub(crate) fn new(file: u32, columns: &[CatalogColumn]) -> TableDigest {
        let version = |only_key: bool| {
            let meant = columns.iter().filter(|column| column.is_key || !only_key);
            meant.fold(0_u32, |sum, column| sum.wrapping_add(column.version))
        };
        let key = columns.iter().filter(|column| column.is_in_record_key);
        let key = Vec::from_iter(key.filter_map(|column| column.name.as_deref()));
        TableDigest {
            file,
            version: version(false),
            key_version: version(true),
            key_names: (!key.is_empty()).then(|| short_digest(&key.join("\0"))),
            names: Vec::from_iter(
                columns
                    .iter()
                    .map(|column| column.name.as_deref().map(short_digest)),
            ),
            types: Vec::from_iter(
                columns
                    .iter()
                    .map(|column| (type_class(column.type_oid) % 251) as u8),
            ),
            ..TableDigest::default()
        }
    }

    /// Whether it has another file, but the same columns: after `TRUNCATE`, `CLUSTER` or `VACUUM FULL`.
    pub(crate) fn has_moved(&self, before: &TableDigest) -> bool {
        self.file != before.file && self.version == before.version
    }

    /// Whether integers of its key have got a wider type, in a transaction that has left the rest of the key alone.
    pub(crate) fn has_widened_key(&self, before: &TableDigest, columns: &[CatalogColumn]) -> bool {
        let key = columns.iter().enumerate().filter(|(_, column)| column.is_key);
        let (kept, retyped): (Vec<_>, Vec<_>) =
            key.partition(|(at, _)| self.types.get(*at) == before.types.get(*at));
        let is_widened = |(at, column): &(usize, &CatalogColumn)| {
            let known = before.types.get(*at).copied().map(u32::from);
            matches!(
                (known, column.type_oid),
                (Some(oid::INT2 | oid::INT4), oid::INT4 | oid::INT8)
            ) && kept.iter().all(|(_, other)| other.version != column.version)
        };
        !retyped.is_empty() && retyped.iter().all(is_widened) && !self.has_other_key(before)
    }

    /// Whether the keys of its records have other fields.
    pub(crate) fn has_other_key(&self, before: &TableDigest) -> bool {
        (self.key_names.zip(before.key_names)).is_some_and(|(now, then)| now != then)
    }

    pub(crate) fn has_renamed_column(&self, before: &TableDigest) -> bool {
        let mut pairs = self.names.iter().zip(&before.names);
        pairs.any(|(name, known)| name.is_some() && known.is_some() && name != known)
    }

    /// Takes over what only `before` knows, and returns what has happened since. `columns` are the present ones.
    pub(crate) fn follow(&mut self, before: &TableDigest, columns: &[CatalogColumn]) -> Option<Migration> {
        let mut migration = self.has_renamed_column(before).then_some(Migration::Rewritten);
        if self.file != before.file && self.version != before.version {
            // A digest from release 0.6.0 has neither types nor the version of its key.
            let is_key_altered = !before.types.is_empty() && self.key_version != before.key_version;
            migration = Some(Migration::of_values(is_key_altered));
        }
        self.key_names = self.key_names.or(before.key_names);
        if self.has_other_key(before) {
            migration = Some(Migration::Rekeyed);
        }
        for (at, column) in columns.iter().enumerate() {
            let is_added = at >= before.names.len();
            let found = if column.name.is_none() {
                self.names[at] = before.names.get(at).copied().flatten();
                None
            } else if before.types.get(at).is_some_and(|known| *known != self.types[at]) {
                Some(Migration::of_values(column.is_key))
            } else if is_added && before.names.contains(&self.names[at]) {
                Some(Migration::Rewritten)
            } else if !column.is_always_sent || !(is_added || before.unsent.contains(&at)) {
                None
            } else if column.has_old_value || column.has_default {
                Some(Migration::Filled)
            } else {
                self.unsent.insert(at);
                None
            };
            migration = migration.max(found);
        }
        migration
    }
}

impl TableDigests {
    pub(crate) fn set_labels(&mut self, enums: &EnumLabels) {
        let labels = enums.labels.values().flatten();
        self.labels = BTreeMap::from_iter(labels.map(|(id, label)| (*id, short_digest(label))));
    }

    /// Whether the label with this object id had another text.
    pub(crate) fn had_other_label(&self, id: u32, label: &str) -> bool {
        self.labels
            .get(&id)
            .is_some_and(|known| *known != short_digest(label))
    }

    /// Notes that records have had these columns of a table without a default.
    pub(crate) fn note_sent<'a>(&mut self, table: u32, columns: impl Iterator<Item = &'a str>) {
        let Some(table) = self
            .tables
            .get_mut(&table)
            .filter(|table| !table.unsent.is_empty())
        else {
            return;
        };
        let sent = BTreeSet::from_iter(columns.map(|name| Some(short_digest(name))));
        table
            .unsent
            .retain(|at| !table.names.get(*at).is_some_and(|name| sent.contains(name)));
    }
}

#[cfg(test)]
mod tests {
    use super::Migration::{Filled, Rekeyed, Rewritten};
    use super::*;

    /// The number of the file, and then the columns. `-` was dropped, and `k` and `l` are in the key. A column may end with `=` for a
    /// value in old rows, `+` for a default, `'` for another version, or `:` for another type.
    fn table(text: &str) -> (TableDigest, Vec<CatalogColumn>) {
        let (file, columns) = text.split_once(' ').unwrap();
        let columns = Vec::from_iter(columns.split(' ').map(|column| CatalogColumn {
            name: Some(column[..1].to_owned()).filter(|name| name != "-"),
            is_key: column.starts_with(['k', 'l']),
            is_in_record_key: column.starts_with(['k', 'l']),
            has_old_value: column.contains('='),
            has_default: column.contains('+'),
            version: column.contains('\'').into(),
            type_oid: column.contains(':').into(),
            is_always_sent: true,
            ..CatalogColumn::default()
        }));
        (TableDigest::new(file.parse().unwrap(), &columns), columns)
    }

    #[test]
    fn a_table_is_migrated_unless_its_old_rows_provably_read_the_same() {
        for (steps, expected) in [
            (&["1 a b", "1 a b c"][..], None),
            (&["1 a b", "1 a -"], None),
            (&["1 a b", "1 a b'+"], None),
            (&["1 a b", "2 a b"], None),
            (&["1 a", "1 a b=+", "1 a b=+ c"], None),
            (&["1 a", "1 a b=+"], Some(Filled)),
            (&["1 a", "1 a b", "1 a b", "1 a b+"], Some(Filled)),
            (&["1 a b", "1 b a"], Some(Rewritten)),
            (&["1 a b", "1 a -", "1 a - b"], Some(Rewritten)),
            (&["1 k b", "1 k b':"], Some(Rewritten)),
            (&["1 k b", "2 k b'"], Some(Rewritten)),
            (&["1 k b", "2 k' b"], Some(Rekeyed)),
            (&["1 k b", "1 l b"], Some(Rekeyed)),
            (&["1 k b", "1 - b", "1 - b l"], Some(Rekeyed)),
            (&["1 a", "1 a k"], None),
        ] {
            let mut before = table(steps[0]).0;
            let mut migration = None;
            for step in &steps[1..] {
                let (mut current, columns) = table(step);
                migration = current.follow(&before, &columns);
                before = current;
            }
            assert_eq!(migration, expected, "{steps:?}");
        }
    }

    #[test]
    fn a_default_changes_no_copy_once_records_have_had_its_column() {
        let (mut added, columns) = table("1 a b");
        added.follow(&table("1 a").0, &columns);
        let mut digests = TableDigests {
            tables: [(1, added)].into(),
            ..TableDigests::default()
        };
        digests.note_sent(1, ["a", "b"].into_iter());
        let (mut current, columns) = table("1 a b+");
        assert_eq!(current.follow(&digests.tables[&1], &columns), None);
    }
}
