//! Finds the columns of a change in the catalog, which may be newer than the change. Pure.
//!
//! The log has no numbers of columns, and their names may have changed or been swapped. But it has their order, and a
//! column is only ever added at the end. So this aligns the two lists, as a diff does.

use std::collections::BTreeSet;

use super::catalog::CatalogColumn;
use super::digests::{Migration, type_class};
use super::pgoutput::RelationColumn;

/// What an alignment gains for an equal name, and for an equal type.
const NAME_SCORE: i32 = 4;
const TYPE_SCORE: i32 = 1;

/// What it loses for a column that only one list has. That outweighs a name, so that swapped names keep their order.
const GAP_SCORE: i32 = -6;

/// For each logged column, the columns of the catalog that it may be. There are several if it is not known whether it was
/// dropped or renamed, and none if the catalog does not show it yet.
pub(crate) fn candidates<'a>(
    logged: &[RelationColumn],
    catalog: &'a [CatalogColumn],
) -> Vec<Vec<&'a CatalogColumn>> {
    let pair = |at: usize, index: usize| match &catalog[index].name {
        None => TYPE_SCORE,
        Some(name) => {
            let is_named = *name == logged[at].name;
            let is_typed =
                catalog[index].type_oid == logged[at].type_oid && (is_named || catalog[index].is_always_sent);
            NAME_SCORE * i32::from(is_named) + TYPE_SCORE * i32::from(is_typed)
        }
    };
    let skip =
        |index: usize| GAP_SCORE * i32::from(catalog[index].name.is_some() && catalog[index].is_always_sent);
    // The best score for the logged columns from `at` on, and those of the catalog from `index` on.
    let mut best = vec![vec![0; catalog.len() + 1]; logged.len() + 1];
    for at in (0..logged.len()).rev() {
        best[at][catalog.len()] = GAP_SCORE + best[at + 1][catalog.len()];
        for index in (0..catalog.len()).rev() {
            best[at][index] =
                (pair(at, index) + best[at + 1][index + 1]).max(skip(index) + best[at][index + 1]);
        }
    }
    let mut all = Vec::new();
    let mut starts = BTreeSet::from([0]);
    for at in 0..logged.len() {
        let mut found = BTreeSet::new();
        while let Some(index) = starts.pop_first().filter(|index| *index < catalog.len()) {
            if best[at][index] == pair(at, index) + best[at + 1][index + 1] {
                found.insert(index);
            }
            if best[at][index] == skip(index) + best[at][index + 1] {
                starts.insert(index + 1);
            }
        }
        starts = found.iter().map(|index| index + 1).collect();
        all.push(found.into_iter().map(|index| &catalog[index]).collect());
    }
    all
}

/// What has become of a column in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PresentColumn {
    Live {
        name: String,
        number: u16,
    },
    Dropped,
    /// It may have been dropped or renamed.
    Unknown,
}

/// What has become of each logged column.
pub(crate) fn present_columns(logged: &[RelationColumn], catalog: &[CatalogColumn]) -> Vec<PresentColumn> {
    let present = |candidates: Vec<&CatalogColumn>| match candidates[..] {
        [
            CatalogColumn {
                name: Some(name),
                number,
                ..
            },
        ] => PresentColumn::Live {
            name: name.clone(),
            number: *number,
        },
        [_, ..] if candidates.iter().all(|column| column.name.is_none()) => PresentColumn::Dropped,
        _ => PresentColumn::Unknown,
    };
    candidates(logged, catalog).into_iter().map(present).collect()
}

/// What migrations have done to the rows of a change since. Only this shows the migration of a table or column that is
/// younger than the last check of the publication.
pub(crate) fn later_migration(logged: &[RelationColumn], catalog: &[CatalogColumn]) -> Option<Migration> {
    let mut migration = None;
    let mut matched = BTreeSet::new();
    for (logged, candidates) in logged.iter().zip(candidates(logged, catalog)) {
        for column in candidates.into_iter().filter(|column| column.name.is_some()) {
            matched.insert(column.number);
            if type_class(column.type_oid) != type_class(logged.type_oid) {
                migration = migration.max(Some(Migration::of_values(column.is_key)));
            } else if column.name.as_ref() != Some(&logged.name) {
                migration = migration.max(Some(Migration::Rewritten));
            }
        }
    }
    let is_filled = |column: &CatalogColumn| {
        column.is_always_sent
            && !matched.contains(&column.number)
            && (column.has_old_value || column.has_default)
    };
    migration.or(catalog.iter().any(is_filled).then_some(Migration::Filled))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_logged_column_is_found_between_its_neighbours() {
        // A name in capitals has another type. `-` is a dropped column, and `?` an unknown one.
        let type_of = |name: &str| u32::from(name.starts_with(char::is_uppercase));
        for (logged, catalog, expected) in [
            ("a b", "a b c", "a b"),
            ("a b c", "k b -", "k b -"),
            ("a b c", "a - x", "a - x"),
            ("a b", "a x y", "a x"),
            ("a b", "a - N", "a -"),
            ("a b", "a - x", "a ?"),
            ("a b", "a - b", "a b"),
            ("k a b", "k b a c", "k b a"),
            ("a b", "a x b", "a x"),
            ("a b c", "a b", "a b ?"),
        ] {
            let logged = logged.split(' ').map(|name| RelationColumn {
                identifies: false,
                name: name.to_owned(),
                type_oid: type_of(name),
                modifier: -1,
            });
            let live = catalog.split(' ').map(|name| CatalogColumn {
                name: (name != "-").then(|| name.to_owned()),
                type_oid: type_of(name),
                is_always_sent: true,
                ..CatalogColumn::default()
            });
            let present = present_columns(&Vec::from_iter(logged), &Vec::from_iter(live));
            let names = present.iter().map(|column| match column {
                PresentColumn::Live { name, .. } => name.as_str(),
                PresentColumn::Dropped => "-",
                PresentColumn::Unknown => "?",
            });
            assert_eq!(Vec::from_iter(names).join(" "), expected, "{catalog}");
        }
    }
}
