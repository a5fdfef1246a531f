//! [`HiddenColumns`]: follows the [hidden](crate::cdc::hiding) columns by the object ids of their tables and by their numbers,
//! which no rename changes.

use std::collections::{BTreeMap, BTreeSet};

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::SourceOffsets;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::catalog::{self, CatalogColumn};
use super::gap::nested;
use super::logged_columns::candidates;
use super::mapping::Columns;
use super::options::PostgresOptions;
use super::pgoutput::Relation;
use super::server::{self, ColumnSelection};
use crate::cdc::hiding::{self, HiddenAs, HidingRules, is_unlisted_table};
use crate::cdc::hiding_check::{CheckedTable, check};
use crate::jdbc::TableId;
use crate::postgres::Connection;

/// How many tables are remembered that are gone or no longer captured. The log may still have their changes.
const UNCAPTURED_MAX: usize = 1000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct HiddenColumn {
    #[serde(rename = "as")]
    reason: HiddenAs,
    /// Its last `SCHEMA.TABLE.COLUMN`, if the reason has another. A table that takes that name gets the reason too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_dropped: bool,
}

impl HiddenColumn {
    fn new(reason: HiddenAs, name: String) -> HiddenColumn {
        let is_renamed = !matches!(reason, HiddenAs::Unlisted(_)) && reason.name() != Some(&name);
        HiddenColumn {
            reason,
            name: is_renamed.then_some(name),
            is_dropped: false,
        }
    }

    /// Whether it has or had this name, in whatever table.
    fn is_called(&self, column: &str) -> bool {
        let mut names = self.name.as_deref().into_iter().chain(self.reason.name());
        names.any(|name| {
            name.strip_suffix(column)
                .is_some_and(|table| table.ends_with('.'))
        })
    }
}

/// A table in the catalog, with the reason that hides each of its columns.
struct ResolvedTable {
    /// As in [`catalog::TableFamily`].
    names: Vec<String>,
    columns: Vec<CatalogColumn>,
    reasons: Vec<Option<HiddenAs>>,
}

#[derive(Clone, Default)]
pub(crate) struct HiddenColumns {
    tables: BTreeMap<u32, BTreeMap<u16, HiddenColumn>>,
    /// The table and the reason for each [`HiddenColumn::name`].
    aliases: BTreeMap<String, (u32, HiddenAs)>,
    /// The offset that was last stored.
    stored: Json,
}

impl HiddenColumns {
    pub(crate) fn load(options: &PostgresOptions, positions: &SourceOffsets) -> HiddenColumns {
        let stored = positions.get(&hiding::partition(&options.common.naming.prefix));
        let mut hidden = HiddenColumns {
            stored: stored.cloned().unwrap_or_default(),
            ..HiddenColumns::default()
        };
        if !options.common.hiding.is_empty() {
            hidden.tables = nested(&hidden.stored["tables"]);
            hidden.index_aliases();
        }
        hidden
    }

    /// Adds its offset, if that has changed.
    pub(crate) fn store(&mut self, options: &PostgresOptions, positions: &mut SourceOffsets) {
        // As text: Kafka Connect refuses offsets with nested values.
        let offset = (!self.tables.is_empty()).then(|| json!({"tables": json!(self.tables).to_string()}));
        let offset = offset.unwrap_or_default();
        if offset != self.stored {
            self.stored = offset.clone();
            positions.set(hiding::partition(&options.common.naming.prefix), offset);
        }
    }

    /// Keeps only the names, since object ids mean other tables on another server.
    pub(crate) fn forget_ids(&mut self) {
        self.tables.clear();
        self.aliases.values_mut().for_each(|(table, _)| *table = 0);
    }

    fn index_aliases(&mut self) {
        self.aliases.clear();
        for (id, columns) in &self.tables {
            let named = columns
                .values()
                .filter_map(|column| Some((column.name.clone()?, (*id, column.reason.clone()))));
            self.aliases.extend(named);
        }
    }

    /// The reasons of the columns that other tables have had under these names.
    fn inherited(&self, id: u32, tables: &[String], column: &str) -> Vec<HiddenAs> {
        let found = tables
            .iter()
            .filter_map(|table| self.aliases.get(&format!("{table}.{column}")));
        found
            .filter(|(of, _)| *of != id)
            .map(|(_, reason)| reason.clone())
            .collect()
    }

    fn reason(&self, id: u32, number: u16) -> Option<HiddenAs> {
        Some(self.tables.get(&id)?.get(&number)?.reason.clone())
    }

    /// Whether a column of a table that is no partition is hidden, by its name or by an earlier one.
    pub(crate) fn hides(
        &self,
        rules: &HidingRules,
        id: u32,
        table: &TableId,
        column: &CatalogColumn,
    ) -> bool {
        let names = [table.plain()];
        column.name.as_ref().is_some_and(|name| {
            let earlier = self.reason(id, column.number).into_iter();
            (rules.resolve(&names, name, earlier.chain(self.inherited(id, &names, name)))).is_some()
        })
    }

    /// Brings these tables and their ancestors up to date with the catalog.
    async fn refresh(
        &mut self,
        options: &PostgresOptions,
        connection: &mut Connection,
        ids: &[u32],
    ) -> Result<BTreeMap<u32, ResolvedTable>, ConnectError> {
        let mut families = Vec::from_iter(catalog::families(connection, ids).await?);
        let all = Vec::from_iter(families.iter().map(|(id, _)| *id));
        let mut columns = catalog::columns(connection, &options.publication, &all).await?;
        // A partition inherits from its table, which may have been renamed.
        families.sort_by_key(|(_, family)| family.ancestor_count);
        let mut resolved = BTreeMap::new();
        for (id, family) in families {
            if let Some(columns) = columns.remove(&id) {
                resolved.insert(
                    id,
                    self.resolve(&options.common.hiding, id, family.names, columns),
                );
            }
        }
        Ok(resolved)
    }

    fn resolve(
        &mut self,
        rules: &HidingRules,
        id: u32,
        names: Vec<String>,
        columns: Vec<CatalogColumn>,
    ) -> ResolvedTable {
        let own = |column: &CatalogColumn| {
            let name = column.name.as_ref()?;
            let earlier = self.reason(id, column.number).into_iter();
            rules.resolve(&names, name, earlier.chain(self.inherited(id, &names, name)))
        };
        let mut reasons = Vec::from_iter(columns.iter().map(own));
        for (at, column) in columns.iter().enumerate() {
            let source = |number: &u16| {
                reasons
                    .get(usize::from(*number).checked_sub(1)?)?
                    .as_ref()?
                    .derived()
            };
            let derived = column.sources.iter().find_map(source);
            reasons[at] = reasons[at].take().or(derived);
        }
        let live = columns
            .iter()
            .zip(&reasons)
            .filter(|(column, _)| column.name.is_some());
        if !is_unlisted_table(live.map(|(_, reason)| reason.as_ref())) {
            let mut known = self.tables.remove(&id).unwrap_or_default();
            for (column, reason) in columns.iter().zip(&reasons) {
                match (&column.name, reason) {
                    (None, _) => known
                        .get_mut(&column.number)
                        .into_iter()
                        .for_each(|column| column.is_dropped = true),
                    (Some(_), None) => drop(known.remove(&column.number)),
                    (Some(name), Some(reason)) => {
                        let hidden = HiddenColumn::new(reason.clone(), format!("{}.{name}", names[0]));
                        self.aliases
                            .extend(hidden.name.clone().map(|name| (name, (id, reason.clone()))));
                        known.insert(column.number, hidden);
                    }
                }
            }
            self.tables.extend((!known.is_empty()).then_some((id, known)));
        }
        ResolvedTable {
            names,
            columns,
            reasons,
        }
    }

    /// Follows the captured tables, checks the patterns against them, and returns the warnings.
    ///
    /// # Errors
    /// Those of [`check`].
    pub(crate) async fn review(
        &mut self,
        options: &PostgresOptions,
        connection: &mut Connection,
        tables: &[(u32, TableId)],
    ) -> Result<Vec<String>, ConnectError> {
        if options.common.hiding.is_empty() {
            return Ok(Vec::new());
        }
        let captured = BTreeSet::from_iter(tables.iter().map(|(id, _)| *id));
        let mut resolved = self
            .refresh(options, connection, &Vec::from_iter(captured.iter().copied()))
            .await?;
        let others = Vec::from_iter(
            self.tables
                .keys()
                .copied()
                .filter(|id| !resolved.contains_key(id)),
        );
        for id in others.iter().rev().skip(UNCAPTURED_MAX) {
            self.tables.remove(id);
        }
        self.index_aliases();
        resolved.retain(|id, _| captured.contains(id));
        let mut checked = Vec::new();
        for (_, known) in self.tables.iter().filter(|(id, _)| !resolved.contains_key(id)) {
            checked.push(CheckedTable {
                absent: known.values().map(|column| column.reason.clone()).collect(),
                ..CheckedTable::default()
            });
        }
        for (id, table) in resolved {
            let known = self.tables.get(&id).into_iter().flat_map(BTreeMap::values);
            let columns = table.columns.into_iter().zip(table.reasons);
            checked.push(CheckedTable {
                names: table.names,
                columns: columns
                    .filter_map(|(column, reason)| Some((column.name?, reason)))
                    .collect(),
                absent: known.map(|column| column.reason.clone()).collect(),
            });
        }
        let existing = Vec::from_iter(
            catalog::table_names(connection)
                .await?
                .into_iter()
                .map(|(name, _)| name),
        );
        check(&options.common.hiding, &checked, Some(&existing))
    }

    /// The present columns of a table, each with what hides it.
    pub(crate) async fn columns(
        &mut self,
        options: &PostgresOptions,
        connection: &mut Connection,
        id: u32,
        selection: ColumnSelection<'_>,
    ) -> Result<Columns, ConnectError> {
        let rules = &options.common.hiding;
        let mut columns = server::columns(connection, id, &options.publication, selection).await?;
        if rules.is_empty() {
            return Ok(columns);
        }
        let Some(table) = self.refresh(options, connection, &[id]).await?.remove(&id) else {
            return Ok(Columns::default());
        };
        for column in &mut columns.listed {
            let at = table
                .columns
                .iter()
                .position(|known| known.name.as_ref() == Some(&column.name));
            // Outside a transaction, a migration may come between the queries.
            let at = at.ok_or_else(catalog::tables_changed_error)?;
            column.hiding = table.reasons[at].as_ref().and_then(|reason| rules.hiding(reason));
        }
        Ok(columns)
    }

    /// Gives the columns of a change what hides them. Queries have to see the change's transaction. Returns whether the log
    /// has shown a hidden column that the catalog has under another name.
    pub(crate) async fn hide_logged(
        &mut self,
        options: &PostgresOptions,
        connection: &mut Connection,
        relation: &Relation,
        columns: &mut Columns,
    ) -> Result<bool, ConnectError> {
        let rules = &options.common.hiding;
        let id = relation.id;
        let mut names = vec![format!("{}.{}", relation.schema, relation.table)];
        let Some(table) = self.refresh(options, connection, &[id]).await?.remove(&id) else {
            self.hide_in_dropped_table(rules, id, &names, columns);
            return Ok(false);
        };
        names.extend_from_slice(&table.names[1..]);
        let mut is_renamed = false;
        for (column, candidates) in columns
            .listed
            .iter_mut()
            .zip(candidates(&relation.columns, &table.columns))
        {
            let known = candidates
                .iter()
                .filter_map(|candidate| self.reason(id, candidate.number));
            let earlier = Vec::from_iter(known.chain(self.inherited(id, &names, &column.name)));
            let Some(reason) = rules.resolve(&names, &column.name, earlier) else {
                continue;
            };
            column.hiding = rules.hiding(&reason);
            let mut known = self.tables.get(&id).into_iter().flat_map(BTreeMap::values);
            if reason.name().is_none() || known.any(|known| known.reason == reason) {
                continue;
            }
            for candidate in candidates {
                let name = format!(
                    "{}.{}",
                    table.names[0],
                    candidate.name.as_ref().unwrap_or(&column.name)
                );
                let known = self.tables.entry(id).or_default();
                is_renamed |= known
                    .insert(candidate.number, HiddenColumn::new(reason.clone(), name))
                    .is_none();
            }
        }
        Ok(is_renamed)
    }

    /// The catalog no longer says what the columns were called later, or what the table was a partition of. So this hides
    /// each column that may be a hidden one.
    fn hide_in_dropped_table(&self, rules: &HidingRules, id: u32, names: &[String], columns: &mut Columns) {
        let is_lost = |(_, known): &(&u16, &HiddenColumn)| {
            !known.is_dropped
                && known.reason.name().is_some()
                && !columns.listed.iter().any(|column| known.is_called(&column.name))
        };
        let lost = Vec::from_iter(self.tables.get(&id).into_iter().flatten().filter(is_lost));
        let mut hides_key = false;
        for (at, column) in columns.listed.iter_mut().enumerate() {
            let all = self.tables.values().flat_map(BTreeMap::values);
            let namesakes = all.filter(|known| known.is_called(&column.name));
            let renamed = lost
                .iter()
                .filter(|(number, _)| at < usize::from(**number) && column.key == 0);
            let earlier = namesakes
                .chain(renamed.map(|(_, known)| *known))
                .map(|known| known.reason.clone());
            column.hiding = rules
                .resolve(names, &column.name, earlier)
                .and_then(|reason| rules.hiding(&reason));
            hides_key |= column.key > 0 && column.hiding.is_some();
        }
        if hides_key {
            // The user can no longer give this table another key, so its records have none.
            columns.listed.iter_mut().for_each(|column| column.key = 0);
        }
    }
}
