//! [`Catalog`]: the definitions of tables at the reader's position in the log. Pure.
//!
//! Each table has a partition of its own in the offsets, which is committed together with the position after the
//! statement that changed it. A database is a table without a name.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_connect_runtime::connector::SourceOffsets;
use serde_json::{Value as Json, json};

use super::definition::{Alteration, Column, TableDefinition, Type};
use super::hidden::HiddenColumns;
use super::options::{MySqlOptions, originals};
use super::statement::{Statement, TableContent, database};
use crate::cdc::filters::digest;
use crate::jdbc::TableId;

/// How many uncaptured tables the catalog tracks. A migration may rename one of them to a captured name. The
/// table that was defined longest ago makes room for a new one.
const UNCAPTURED_MAX: usize = 1000;

struct CatalogEntry {
    /// `None` for a table that exists, or may, and whose columns are not known.
    definition: Option<Arc<TableDefinition>>,
    is_captured: bool,
    /// The digest of its stored offset.
    digest: u32,
    /// For an uncaptured table: a number that rises with each definition.
    order: u64,
}

impl CatalogEntry {
    /// Where an uncaptured table is in [`Catalog::uncaptured`].
    fn eviction_key(&self, name: &TableId) -> Option<(bool, u64, TableId)> {
        // A migration's copy may take days to fill.
        let is_copy = || originals(name, &["_gho", "_new"]).next().is_some();
        (!self.is_captured).then(|| (is_copy(), self.order, name.clone()))
    }
}

/// What a statement has done to a captured table or database.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum TableEffect {
    /// The table's definition has changed. The text is Debezium's type of schema change: CREATE, ALTER or DROP.
    Defined(TableId, &'static str),
    /// The table has received rows that were not logged under its name. They may be all rows of the table `from`.
    Filled {
        table: TableId,
        from: Option<TableId>,
    },
    Pruned(TableId),
    /// Its rows may have other keys than before.
    Rekeyed(TableId),
    Truncated(TableId),
}

/// The context in which a statement ran.
#[derive(Default)]
pub(crate) struct StatementContext<'a> {
    /// The server's default character set; empty if it is not known.
    pub charset: &'a str,
    /// Whether it may have been about a temporary table, or has failed halfway.
    pub is_uncertain: bool,
    /// For CREATE TABLE ... LIKE: the other table's definition, if the catalog lacks it.
    pub template: Option<Arc<TableDefinition>>,
}

#[derive(Default)]
pub(crate) struct Catalog {
    pub hidden: HiddenColumns,
    entries: BTreeMap<TableId, CatalogEntry>,
    /// The tables that have changed since the last call of [`Catalog::take_changes`].
    changed: BTreeSet<TableId>,
    /// The uncaptured tables, in the order in which they are evicted.
    uncaptured: BTreeSet<(bool, u64, TableId)>,
    last_order: u64,
    digest: u32,
}

fn offset(definition: Option<&TableDefinition>, is_captured: bool) -> Json {
    // As text: Kafka Connect refuses offsets with nested values.
    json!({"definition": json!(definition).to_string(), "captured": is_captured})
}

fn digest_of(name: &TableId, offset: &Json) -> u32 {
    digest(&format!(
        "{} {} {}",
        name.quoted(),
        offset["captured"],
        offset["definition"]
    ))
}

impl Catalog {
    pub(crate) fn load(prefix: &str, positions: &SourceOffsets) -> Catalog {
        let mut catalog = Catalog {
            hidden: HiddenColumns::load(prefix, positions),
            ..Catalog::default()
        };
        for (partition, offset) in positions
            .iter()
            .filter(|(partition, _)| partition["server"] == prefix)
        {
            if let (Some(schema), Some(name), Some(text)) = (
                partition["database"].as_str(),
                partition["table"].as_str(),
                offset["definition"].as_str(),
            ) {
                let name = TableId {
                    schema: schema.to_owned(),
                    name: name.to_owned(),
                };
                let entry = CatalogEntry {
                    definition: serde_json::from_str::<TableDefinition>(text).ok().map(Arc::new),
                    is_captured: offset["captured"] == true,
                    digest: digest_of(&name, offset),
                    order: offset["order"].as_u64().unwrap_or(0),
                };
                catalog.last_order = catalog.last_order.max(entry.order);
                catalog.replace(&name, Some(entry));
            }
        }
        catalog.changed.clear();
        catalog
    }

    /// Applies the present settings to the columns of all tables.
    pub(crate) fn note_hidden(&mut self, options: &MySqlOptions) {
        for (name, entry) in &self.entries {
            if let Some(definition) = &entry.definition {
                self.hidden.note(options, name, definition);
            }
        }
    }

    /// Adds the offset of the hidden columns, if they have changed.
    pub(crate) fn store_hidden(&mut self, options: &MySqlOptions, positions: &mut SourceOffsets) {
        self.hidden
            .store(options, &|name| self.entries.contains_key(name), positions);
    }

    /// All tables and databases, captured or not.
    pub(crate) fn names(&self) -> impl Iterator<Item = &TableId> {
        self.entries.keys()
    }

    /// The captured tables whose columns are known.
    pub(crate) fn defined_tables(&self) -> impl Iterator<Item = (&TableId, &TableDefinition)> {
        self.tables()
            .filter_map(|(name, definition)| Some((name, definition?)))
    }

    /// A digest of all that is stored.
    pub(crate) fn digest(&self) -> u32 {
        self.digest
    }

    /// How many more uncaptured tables fit in without evicting one.
    pub(crate) fn uncaptured_capacity(&self) -> usize {
        UNCAPTURED_MAX.saturating_sub(self.uncaptured.len())
    }

    pub(crate) fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Adds the offsets of what has changed.
    pub(crate) fn take_changes(&mut self, prefix: &str, positions: &mut SourceOffsets) {
        for name in std::mem::take(&mut self.changed) {
            let entry = self.entries.get(&name);
            positions.set(
                json!({"database": name.schema, "server": prefix, "table": name.name}),
                entry.map_or(Json::Null, |entry| {
                    let mut offset = offset(entry.definition.as_deref(), entry.is_captured);
                    if !entry.is_captured {
                        offset["order"] = entry.order.into();
                    }
                    offset
                }),
            );
        }
    }

    pub(crate) fn get(&self, name: &TableId) -> Option<&Arc<TableDefinition>> {
        self.entries.get(name)?.definition.as_ref()
    }

    /// Whether a table was captured when it was last defined.
    pub(crate) fn has(&self, name: &TableId) -> bool {
        self.entries.get(name).is_some_and(|entry| entry.is_captured)
    }

    /// The captured tables.
    pub(crate) fn tables(&self) -> impl Iterator<Item = (&TableId, Option<&TableDefinition>)> {
        let tables = self
            .entries
            .iter()
            .filter(|(name, entry)| entry.is_captured && !name.name.is_empty());
        let tables = tables.map(|(name, entry)| (name, entry.definition.as_deref()));
        tables.filter(|(_, definition)| definition.is_none_or(|definition| !definition.sequence))
    }

    /// The captured tables that a statement will drop, replace or rename.
    pub(crate) fn ended_by(&self, statement: &Statement) -> Vec<TableId> {
        let mut tables = match statement {
            Statement::DropDatabase(name)
            | Statement::CreateDatabase {
                name, replaces: true, ..
            } => {
                let all = self.tables().map(|(table, _)| table);
                all.filter(|table| table.schema == *name).cloned().collect()
            }
            Statement::Create {
                table,
                if_absent: false,
                ..
            } => vec![table.clone()],
            Statement::Alter {
                table,
                renamed: Some(to),
                ..
            } if to != table => vec![table.clone()],
            Statement::Rename(pairs) => pairs.iter().map(|(from, _)| from.clone()).collect(),
            Statement::Drop(tables) => tables.clone(),
            _ => Vec::new(),
        };
        tables.retain(|table| self.has(table) && self.get(table).is_none_or(|known| !known.sequence));
        tables
    }

    /// Notes that a table exists.
    pub(crate) fn set(
        &mut self,
        options: &MySqlOptions,
        name: &TableId,
        definition: Option<Arc<TableDefinition>>,
    ) {
        if let Some(definition) = &definition {
            self.hidden.note(options, name, definition);
        }
        let is_captured = options.captures(name);
        let is_kept = is_captured || definition.is_some();
        self.last_order += 1;
        let entry = is_kept.then(|| CatalogEntry {
            digest: digest_of(name, &offset(definition.as_deref(), is_captured)),
            definition,
            is_captured,
            order: self.last_order,
        });
        self.replace(name, entry);
        if self.uncaptured.len() > UNCAPTURED_MAX
            && let Some((.., oldest)) = self.uncaptured.first().cloned()
        {
            self.remove(&oldest);
        }
    }

    pub(crate) fn remove(&mut self, name: &TableId) {
        self.replace(name, None);
    }

    /// Removes all tables for which `is_selected` returns true.
    pub(crate) fn forget(&mut self, is_selected: &dyn Fn(&TableId) -> bool) {
        let names: Vec<TableId> = self
            .entries
            .keys()
            .filter(|name| is_selected(name))
            .cloned()
            .collect();
        for name in names {
            self.replace(&name, None);
        }
    }

    fn replace(&mut self, name: &TableId, entry: Option<CatalogEntry>) -> Option<Arc<TableDefinition>> {
        let after = entry.as_ref().map(|entry| entry.digest);
        if let Some(key) = self.entries.get(name).and_then(|old| old.eviction_key(name)) {
            self.uncaptured.remove(&key);
        }
        self.uncaptured
            .extend(entry.as_ref().and_then(|entry| entry.eviction_key(name)));
        let old = match entry {
            Some(entry) => self.entries.insert(name.clone(), entry),
            None => self.entries.remove(name),
        };
        let before = old.as_ref().map(|old| old.digest);
        self.digest ^= before.unwrap_or(0) ^ after.unwrap_or(0);
        if before.is_some() || after.is_some() {
            self.changed.insert(name.clone());
        }
        old?.definition
    }

    /// The definition that a table would have after an ALTER TABLE, if that is known.
    pub(crate) fn altered(&self, name: &TableId, alterations: &[Alteration]) -> Option<TableDefinition> {
        self.get(name)?.altered(alterations, self.charset(&name.schema))
    }

    fn charset(&self, schema: &str) -> &str {
        self.get(&database(schema)).map_or("", |found| &found.charset)
    }

    /// Follows a statement, and returns what it has done to captured tables.
    pub(crate) fn apply(
        &mut self,
        options: &MySqlOptions,
        statement: &Statement,
        context: &StatementContext<'_>,
    ) -> Vec<TableEffect> {
        let mut effects = Vec::new();
        let with_charset = |charset: &str| {
            let charset = if charset.is_empty() {
                context.charset
            } else {
                charset
            }
            .to_owned();
            Some(Arc::new(TableDefinition {
                charset,
                ..TableDefinition::default()
            }))
        };
        match statement {
            Statement::CreateDatabase {
                name,
                if_absent,
                replaces,
                charset,
            } => {
                if *replaces {
                    self.forget(&|table| table.schema == *name);
                }
                self.create(
                    options,
                    &database(name),
                    *if_absent,
                    with_charset(charset),
                    &mut effects,
                );
            }
            Statement::AlterDatabase { name, charset } => {
                if let Some(charset) = charset {
                    self.set(options, &database(name), with_charset(charset));
                }
                effects.push(TableEffect::Defined(database(name), "ALTER"));
            }
            Statement::DropDatabase(name) => {
                self.forget(&|table| table.schema == *name);
                effects.push(TableEffect::Defined(database(name), "DROP"));
            }
            Statement::Create {
                table,
                if_absent,
                content,
                is_filled,
            } => {
                let definition = match content {
                    TableContent::Parts(parts) => TableDefinition::default()
                        .altered(parts, self.charset(&table.schema))
                        .map(Arc::new),
                    TableContent::Like(template) => {
                        let known = self.get(template).or(context.template.as_ref());
                        known.filter(|_| !context.is_uncertain).cloned()
                    }
                    TableContent::Unknown => None,
                };
                if !if_absent || !self.entries.contains_key(table) {
                    let template = match content {
                        TableContent::Like(template) => Some(template),
                        TableContent::Parts(_) | TableContent::Unknown => None,
                    };
                    // The template's columns are hidden by name, also if the catalog lacks it.
                    if let Some((template, definition)) = template.zip(definition.as_ref()) {
                        self.hidden.note(options, template, definition);
                    }
                    self.hidden
                        .succeed(options, table, template, definition.as_deref());
                }
                self.create(options, table, *if_absent, definition, &mut effects);
                effects.extend(is_filled.then(|| TableEffect::Filled {
                    table: table.clone(),
                    from: None,
                }));
            }
            Statement::Alter {
                table,
                alterations,
                renamed,
                drops_rows,
            } => {
                let before = self
                    .get(table)
                    .zip(alterations.as_ref())
                    .filter(|_| !context.is_uncertain);
                let after = before.and_then(|(_, parts)| self.altered(table, parts));
                let is_rekeyed = before.is_some_and(|(before, parts)| rewrites_key(before, parts));
                effects.extend(is_rekeyed.then(|| TableEffect::Rekeyed(table.clone())));
                if let Some(alterations) = alterations.as_ref().filter(|_| !context.is_uncertain) {
                    self.hidden.alter(table, alterations);
                }
                self.set(options, table, after.map(Arc::new));
                match renamed.as_ref().filter(|to| *to != table) {
                    Some(to) => self.rename(options, table, to, &mut effects),
                    None => {
                        effects.push(TableEffect::Defined(table.clone(), "ALTER"));
                        effects.extend(drops_rows.then(|| TableEffect::Filled {
                            table: table.clone(),
                            from: None,
                        }));
                    }
                }
            }
            Statement::Rename(pairs) => pairs
                .iter()
                .for_each(|(from, to)| self.rename(options, from, to, &mut effects)),
            Statement::Drop(tables) => {
                for table in tables {
                    self.replace(table, None);
                    effects.push(TableEffect::Defined(table.clone(), "DROP"));
                }
            }
            Statement::Exchange { table, other } => {
                for table in std::iter::once(table).chain(other) {
                    effects.push(TableEffect::Filled {
                        table: table.clone(),
                        from: None,
                    });
                }
            }
            Statement::Prune(table) => effects.push(TableEffect::Pruned(table.clone())),
            Statement::Truncate(table) => effects.push(TableEffect::Truncated(table.clone())),
            Statement::Write { .. }
            | Statement::DeleteAll(_)
            | Statement::CreateTemporary
            | Statement::Harmless
            | Statement::Unknown => {}
        }
        effects.retain(|effect| options.captures(effect.table()));
        effects
    }

    /// Applies CREATE TABLE. The binlog contains CREATE ... IF NOT EXISTS even if it had no effect.
    fn create(
        &mut self,
        options: &MySqlOptions,
        name: &TableId,
        if_absent: bool,
        definition: Option<Arc<TableDefinition>>,
        effects: &mut Vec<TableEffect>,
    ) {
        if !if_absent || (options.captures(name) && !self.entries.contains_key(name)) {
            self.set(options, name, definition);
            effects.push(TableEffect::Defined(name.clone(), "CREATE"));
        }
    }

    fn rename(
        &mut self,
        options: &MySqlOptions,
        from: &TableId,
        to: &TableId,
        effects: &mut Vec<TableEffect>,
    ) {
        let definition = self.replace(from, None);
        self.hidden
            .succeed(options, to, Some(from), definition.as_deref());
        self.set(options, to, definition);
        effects.push(match options.captures(to) {
            true => TableEffect::Defined(to.clone(), "ALTER"),
            false => TableEffect::Defined(from.clone(), "DROP"),
        });
        effects.push(TableEffect::Filled {
            table: to.clone(),
            from: Some(from.clone()),
        });
    }
}

/// Whether an ALTER TABLE may give rows other values in their key. The log has no changes for those.
fn rewrites_key(before: &TableDefinition, alterations: &[Alteration]) -> bool {
    let key = before.identity().0;
    let key_column = |name: &str| {
        let mut columns = key.iter().map(|at| &before.columns[*at]);
        columns.find(|column| column.name.eq_ignore_ascii_case(name))
    };
    let changes_values = |old: &Column, new: &Column| match (old.kind, new.kind) {
        (Type::Decimal, _) => new.scale.unwrap_or(0) < old.scale.unwrap_or(0),
        (Type::Time | Type::DateTime | Type::Timestamp, _) => {
            new.length.unwrap_or(0) < old.length.unwrap_or(0)
        }
        (_, Type::Char) => new.is_binary() && (old.kind, old.length) != (new.kind, new.length),
        _ => false,
    };
    alterations.iter().any(|alteration| match alteration {
        Alteration::Drop { name, .. } => key_column(name).is_some(),
        Alteration::Column {
            old: Some(old),
            column,
            ..
        } => key_column(old).is_some_and(|old| changes_values(old, column)),
        _ => false,
    })
}

impl TableEffect {
    pub(crate) fn table(&self) -> &TableId {
        match self {
            TableEffect::Defined(table, _)
            | TableEffect::Filled { table, .. }
            | TableEffect::Pruned(table)
            | TableEffect::Rekeyed(table)
            | TableEffect::Truncated(table) => table,
        }
    }
}
