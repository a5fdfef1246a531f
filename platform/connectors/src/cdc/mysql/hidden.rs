//! [`HiddenColumns`]: follows the [hidden](crate::cdc::hiding) columns through the statements in the log. Pure.
//!
//! The server has no ids for columns. Where a table's definition changes without a statement that is understood, each new
//! name may be that of a hidden column whose name is gone, and is hidden too.

use std::collections::{BTreeMap, BTreeSet};

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::SourceOffsets;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::definition::{Alteration, Column, TableDefinition, chunk_key};
use super::options::{MySqlOptions, originals};
use crate::cdc::hiding::{self, HiddenAs, Hiding, is_unlisted_table};
use crate::cdc::hiding_check::{CheckedTable, check};
use crate::jdbc::TableId;

/// The endings of the tables of gh-ost and pt-online-schema-change. A migration's copy gets all rows of its original, and
/// the table that it leaves behind keeps them.
const COPY_ENDINGS: [&str; 4] = ["_gho", "_new", "_del", "_old"];

/// How many tables are remembered that the catalog no longer has. Another table may take their names.
const GONE_MAX: usize = 1000;

/// A table with a hidden column.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct HiddenTable {
    /// All its columns, by their names in lower case.
    columns: BTreeMap<String, Option<HiddenAs>>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    dropped: BTreeSet<HiddenAs>,
    /// The names that it has had while its columns were not known.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    earlier_names: Vec<String>,
}

#[derive(Clone, Default)]
pub(crate) struct HiddenColumns {
    tables: BTreeMap<TableId, HiddenTable>,
    /// The columns that statements ahead in the log add.
    pub awaited: BTreeMap<TableId, Vec<String>>,
    /// Whether the offsets have them, and whether they differ from that.
    pub is_stored: bool,
    has_changes: bool,
}

impl HiddenColumns {
    pub(crate) fn load(prefix: &str, positions: &SourceOffsets) -> HiddenColumns {
        let stored = positions.get(&hiding::partition(prefix));
        let text = stored.and_then(|stored| stored["tables"].as_str());
        let tables: Option<Vec<(String, String, HiddenTable)>> =
            text.and_then(|text| serde_json::from_str(text).ok());
        let tables = tables.into_iter().flatten();
        HiddenColumns {
            tables: BTreeMap::from_iter(
                tables.map(|(schema, name, table)| (TableId { schema, name }, table)),
            ),
            is_stored: stored.is_some(),
            ..HiddenColumns::default()
        }
    }

    /// Adds its offset, if that has changed. `exists` says whether the catalog has a table.
    pub(crate) fn store(
        &mut self,
        options: &MySqlOptions,
        exists: &dyn Fn(&TableId) -> bool,
        positions: &mut SourceOffsets,
    ) {
        let is_needed = !options.common.hiding.is_empty();
        if !std::mem::take(&mut self.has_changes) && self.is_stored == is_needed {
            return;
        }
        self.is_stored = is_needed;
        let mut gone = 0..;
        self.tables
            .retain(|name, _| exists(name) || gone.next() < Some(GONE_MAX));
        let tables = Vec::from_iter(
            self.tables
                .iter()
                .map(|(name, table)| (&name.schema, &name.name, table)),
        );
        // As text: Kafka Connect refuses offsets with nested values.
        let offset = if is_needed {
            json!({"tables": json!(tables).to_string()})
        } else {
            Json::Null
        };
        positions.set(hiding::partition(&options.prefix), offset);
    }

    /// The `DATABASE.TABLE` of a table, and of the one that it is a migration's copy of.
    fn names(name: &TableId) -> Vec<String> {
        let all = std::iter::once(name.clone()).chain(originals(name, &COPY_ENDINGS));
        all.map(|table| table.plain()).collect()
    }

    /// The reason that hides each column of a table. The definition may be later than the last statement.
    pub(crate) fn reasons(
        &self,
        options: &MySqlOptions,
        name: &TableId,
        definition: &TableDefinition,
    ) -> Vec<Option<HiddenAs>> {
        let rules = &options.common.hiding;
        if rules.is_empty() {
            return vec![None; definition.columns.len()];
        }
        let none = HiddenTable::default();
        let of_original = || originals(name, &COPY_ENDINGS).find_map(|original| self.tables.get(&original));
        let known = self.tables.get(name).or_else(of_original).unwrap_or(&none);
        let lost = known
            .columns
            .iter()
            .filter(|(column, _)| definition.find(column).is_none());
        let lost = Vec::from_iter(lost.filter_map(|(_, reason)| reason.clone()));
        let names = HiddenColumns::names(name);
        let own = |column: &Column| {
            let mut earlier = match known.columns.get(&column.name.to_lowercase()) {
                Some(reason) => Vec::from_iter(reason.clone()),
                None => lost.clone(),
            };
            let tables = known.earlier_names.iter();
            earlier.extend(tables.map(|table| HiddenAs::Name(format!("{table}.{}", column.name))));
            rules.resolve(&names, &column.name, earlier)
        };
        let mut reasons = Vec::from_iter(definition.columns.iter().map(own));
        // A column may be computed from another computed one, in any order.
        loop {
            let derived = definition.columns.iter().enumerate().find_map(|(at, column)| {
                let mut sources = column.sources.iter().filter(|_| reasons[at].is_none());
                Some((
                    at,
                    sources.find_map(|source| reasons[definition.find(source)?].as_ref()?.derived())?,
                ))
            });
            let Some((at, reason)) = derived else {
                return reasons;
            };
            reasons[at] = Some(reason);
        }
    }

    /// What hides each column of a table.
    pub(crate) fn hidings(
        &self,
        options: &MySqlOptions,
        name: &TableId,
        definition: &TableDefinition,
    ) -> Vec<Option<Hiding>> {
        let reasons = self.reasons(options, name, definition).into_iter();
        reasons
            .map(|reason| options.common.hiding.hiding(&reason?))
            .collect()
    }

    /// The key that a table is read by in chunks. Its values get into the offsets, so a hidden one counts as none.
    pub(crate) fn chunk_key<'a>(
        &self,
        options: &MySqlOptions,
        name: &TableId,
        definition: &'a TableDefinition,
    ) -> Vec<&'a Column> {
        let hidings = self.hidings(options, name, definition);
        let is_hidden =
            |column: &&Column| match definition.find(&column.name).and_then(|at| hidings[at].as_ref()) {
                None => false,
                Some(Hiding::Excluded) => options
                    .common
                    .key_position(&format!("{}.{}", name.plain(), column.name))
                    .is_none(),
                Some(Hiding::Masked(_)) => true,
            };
        Some(chunk_key(definition))
            .filter(|key| !key.iter().any(is_hidden))
            .unwrap_or_default()
    }

    /// Whether a hidden column may have the name of another in a `later` definition. Its position is the only sign of that.
    pub(crate) fn may_have_swapped(
        &self,
        name: &TableId,
        known: Option<&TableDefinition>,
        later: &TableDefinition,
    ) -> bool {
        let Some(known) = known.filter(|_| self.tables.contains_key(name)) else {
            return false;
        };
        !later
            .columns
            .iter()
            .filter_map(|column| known.find(&column.name))
            .is_sorted()
    }

    fn replace(&mut self, name: &TableId, table: Option<HiddenTable>) {
        self.has_changes |= self.tables.get(name) != table.as_ref();
        match table {
            Some(table) => self.tables.insert(name.clone(), table),
            None => self.tables.remove(name),
        };
    }

    /// Notes a table's definition at the position in the log.
    pub(crate) fn note(&mut self, options: &MySqlOptions, name: &TableId, definition: &TableDefinition) {
        let reasons = self.reasons(options, name, definition);
        if is_unlisted_table(reasons.iter().map(Option::as_ref)) {
            return;
        }
        let known = self.tables.get(name).cloned().unwrap_or_default();
        let lost = known
            .columns
            .into_iter()
            .filter(|(column, _)| definition.find(column).is_none());
        let mut dropped = known.dropped;
        dropped.extend(lost.filter_map(|(_, reason)| reason));
        dropped.retain(|reason| reason.name().is_some() && options.common.hiding.hiding(reason).is_some());
        let has_hidden = !dropped.is_empty() || reasons.iter().any(Option::is_some);
        let names = definition.columns.iter().map(|column| column.name.to_lowercase());
        let table = HiddenTable {
            columns: names.zip(reasons).collect(),
            dropped,
            earlier_names: Vec::new(),
        };
        self.replace(name, has_hidden.then_some(table));
    }

    /// Follows the renamed and dropped columns of ALTER TABLE. All old names are those from before the statement.
    pub(crate) fn alter(&mut self, name: &TableId, alterations: &[Alteration]) {
        let Some(mut table) = self.tables.get(name).cloned() else {
            return;
        };
        let mut renamed = Vec::new();
        for (old, new) in alterations.iter().filter_map(Alteration::names) {
            match (table.columns.remove(&old.to_lowercase()), new) {
                (Some(reason), Some(new)) => renamed.push((new.to_lowercase(), reason)),
                (reason, _) => table.dropped.extend(reason.flatten()),
            }
        }
        table.columns.extend(renamed);
        self.replace(name, Some(table));
    }

    /// Follows a table that takes a name, with the columns or the rows of the table `from`. Its columns stay hidden, and so
    /// do those with the name of a hidden column of its predecessor.
    pub(crate) fn succeed(
        &mut self,
        options: &MySqlOptions,
        name: &TableId,
        from: Option<&TableId>,
        definition: Option<&TableDefinition>,
    ) {
        if options.common.hiding.is_empty() {
            return;
        }
        let mut table = from
            .and_then(|from| self.tables.get(from))
            .cloned()
            .unwrap_or_default();
        let earlier = self
            .tables
            .get(name)
            .into_iter()
            .flat_map(|earlier| &earlier.columns);
        for (column, reason) in
            earlier.filter(|(column, _)| definition.is_none_or(|new| new.find(column).is_some()))
        {
            let own = table.columns.entry(column.clone()).or_default();
            *own = own.take().or(reason.clone());
        }
        table
            .earlier_names
            .extend(from.filter(|_| definition.is_none()).map(TableId::plain));
        self.replace(name, (table != HiddenTable::default()).then_some(table));
    }

    /// Checks the patterns against the `captured` tables, and returns the warnings.
    ///
    /// # Errors
    /// Those of [`check`].
    pub(crate) fn review<'a>(
        &self,
        options: &MySqlOptions,
        captured: impl Iterator<Item = (&'a TableId, &'a TableDefinition)>,
        existing: Option<&[String]>,
    ) -> Result<Vec<String>, ConnectError> {
        if options.common.hiding.is_empty() {
            return Ok(Vec::new());
        }
        let captured = BTreeMap::from_iter(captured);
        let mut checked = Vec::new();
        for (_, table) in self
            .tables
            .iter()
            .filter(|(name, _)| !captured.contains_key(name))
        {
            checked.push(CheckedTable {
                absent: table
                    .columns
                    .values()
                    .flatten()
                    .chain(&table.dropped)
                    .cloned()
                    .collect(),
                ..CheckedTable::default()
            });
        }
        for (name, definition) in captured {
            let columns = definition.columns.iter().map(|column| column.name.clone());
            let dropped = self.tables.get(name).into_iter().flat_map(|table| &table.dropped);
            let awaited = self.awaited.get(name).into_iter().flatten();
            let awaited = awaited.map(|column| HiddenAs::Name(format!("{}.{column}", name.plain())));
            checked.push(CheckedTable {
                names: vec![name.plain()],
                columns: columns.zip(self.reasons(options, name, definition)).collect(),
                absent: dropped.cloned().chain(awaited).collect(),
            });
        }
        check(&options.common.hiding, &checked, existing)
    }
}
