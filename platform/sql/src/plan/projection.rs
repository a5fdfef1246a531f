//! Plans SELECT: the names of columns, and which of them are the key.

use std::collections::{BTreeMap, BTreeSet};

use super::clause::QueryTarget;
use super::node::{KeyColumn, PlanNode, QueryPlan};
use super::relation::{KeyPart, PSEUDO_COLUMNS, Relation};
use crate::expression::{CheckError, CompiledExpr, Scope, ScopeColumn, TypeChecker, TypedExpr};
use crate::format::Column;
use crate::language::{ColumnName, Expression, LIST_MAX, Position, Query, SelectItem, SourceKind, quoted};
use crate::types::Type;

/// A column of the result.
#[derive(Clone, Debug)]
pub(crate) struct OutputColumn {
    pub name: String,
    pub code: CompiledExpr,
    pub ty: Type,
}

impl OutputColumn {
    pub(crate) fn new(
        name: String,
        checked: TypedExpr,
        expression: &Expression,
    ) -> Result<OutputColumn, String> {
        let ty = checked.ty.ok_or_else(|| {
            format!(
                "Can't infer a type of {expression}. Please explicitly cast it to a required type, e.g. CAST({expression} AS VARCHAR)."
            )
        })?;
        let code = checked.code;
        Ok(OutputColumn { name, code, ty })
    }
}

fn column_reference(column: &ScopeColumn) -> Expression {
    Expression::Column(ColumnName {
        source: Some(column.source.clone()),
        name: column.name.clone(),
        at: Position::default(),
    })
}

/// Generates unique column names.
pub(crate) struct NameGenerator {
    taken: BTreeSet<String>,
    /// The last number appended to each name, so that the search for a free name need not start over.
    numbers: BTreeMap<String, usize>,
    computed: usize,
}

impl NameGenerator {
    pub(crate) fn new<'a>(columns: impl Iterator<Item = &'a ScopeColumn>) -> NameGenerator {
        NameGenerator {
            taken: columns.map(|column| column.name.clone()).collect(),
            numbers: BTreeMap::new(),
            computed: 0,
        }
    }

    /// Reserves a name. Returns `false` if it is already taken.
    fn take(&mut self, name: &str) -> bool {
        self.taken.insert(name.to_owned())
    }

    /// A name, with a number appended if it is taken.
    fn free(&mut self, name: &str) -> String {
        if !self.taken.contains(name) {
            return name.to_owned();
        }
        let number = self.numbers.entry(name.to_owned()).or_insert(1);
        loop {
            let free = format!("{name}_{number}");
            if !self.taken.contains(&free) {
                return free;
            }
            *number += 1;
        }
    }

    fn numbered(&mut self) -> String {
        loop {
            let name = format!("KSQL_COL_{}", self.computed);
            if !self.taken.contains(&name) {
                return name;
            }
            self.computed += 1;
        }
    }

    /// Takes a name for a computed key.
    pub(crate) fn computed(&mut self, expression: &Expression) -> String {
        let name = match expression {
            Expression::Field(_, name) if !self.taken.contains(name) => name.clone(),
            _ => self.numbered(),
        };
        self.take(&name);
        name
    }
}

/// The expressions of a SELECT list, and their names.
struct SelectList {
    found: Vec<(String, Expression)>,
    names: NameGenerator,
}

impl SelectList {
    fn push(&mut self, name: String, expression: Expression) -> Result<(), String> {
        check_width(self.found.len() + 1)?;
        self.names.take(&name);
        self.found.push((name, expression));
        Ok(())
    }
}

/// # Errors
/// If a source or query has too many columns.
pub(crate) fn check_width(columns: usize) -> Result<(), String> {
    if columns <= LIST_MAX {
        return Ok(());
    }
    Err(format!("There are more than {LIST_MAX} columns"))
}

/// The expressions of a SELECT with their names; expands `*`.
pub(crate) fn expand_select(
    query: &Query,
    relation: &Relation,
    purpose: QueryTarget<'_>,
) -> Result<Vec<(String, Expression)>, String> {
    // Columns without a source were computed here.
    let known = relation.columns.iter().filter(|column| !column.source.is_empty());
    let mut select_list = SelectList {
        found: Vec::new(),
        names: NameGenerator::new(known),
    };
    for item in &query.select {
        match item {
            SelectItem::All { source } => {
                expand_star(&mut select_list, relation, source.as_deref(), purpose)?
            }
            SelectItem::Fields(base) => expand_struct_fields(&mut select_list, relation, base)?,
            SelectItem::Single { expression, alias } => {
                let name = match alias {
                    Some(alias) => {
                        let reserved = PSEUDO_COLUMNS.contains(&alias.as_str()) && !relation.joined;
                        if reserved && !purpose.is_client() {
                            return Err(format!(
                                "`{alias}` is a reserved column name. You cannot use it as an alias for a column."
                            ));
                        }
                        alias.clone()
                    }
                    None => default_name(expression, relation, &mut select_list.names),
                };
                select_list.push(name, expression.clone())?;
            }
        }
    }
    let found = select_list.found;
    if !purpose.is_client()
        && let Some((name, _)) = found.iter().find(|(name, _)| {
            // ROWTIME and similar columns are allowed if they are the key.
            PSEUDO_COLUMNS.contains(&name.as_str()) && !relation.key.iter().any(|part| part.name == *name)
        })
    {
        return Err(format!(
            "Reserved column name in select: `{name}`. Please remove or alias the column."
        ));
    }
    let mut seen = BTreeSet::new();
    for (name, _) in &found {
        if !seen.insert(name) && !purpose.is_client() {
            return Err(format!(
                "The projection contains the column `{name}` more than once."
            ));
        }
    }
    Ok(found)
}

fn expand_star(
    select_list: &mut SelectList,
    relation: &Relation,
    source: Option<&str>,
    purpose: QueryTarget<'_>,
) -> Result<(), String> {
    let known = relation
        .columns
        .iter()
        .any(|column| source.is_none_or(|source| column.source == source));
    if !known {
        return Err(format!(
            "'{}' is not a valid stream/table name or alias.",
            source.unwrap_or_default()
        ));
    }
    for &index in &relation.star {
        let column = &relation.columns[index];
        let bound = matches!(column.name.as_str(), "WINDOWSTART" | "WINDOWEND");
        if source.is_some_and(|source| column.source != source)
            || (bound && !relation.joined && !purpose.is_client())
        {
            continue;
        }
        let prefixed = relation.joined && !column.source.is_empty();
        let name = if prefixed {
            format!("{}_{}", column.source, column.name)
        } else {
            column.name.clone()
        };
        select_list.push(name, column_reference(column))?;
    }
    Ok(())
}

/// `base->*`.
fn expand_struct_fields(
    select_list: &mut SelectList,
    relation: &Relation,
    base: &Expression,
) -> Result<(), String> {
    let scope = Scope {
        columns: relation.columns.clone(),
    };
    let types = BTreeMap::new();
    let checked = TypeChecker::new(&scope, "SELECT", &types)
        .check(base)
        .map_err(CheckError::message)?;
    let Some(Type::Struct(fields)) = checked.ty else {
        return Err(format!("Cannot select all fields of {base}: it is no STRUCT"));
    };
    for field in &*fields {
        let expression = Expression::Field(Box::new(base.clone()), field.name.clone());
        let name = select_list.names.free(&field.name);
        select_list.push(name, expression)?;
    }
    Ok(())
}

fn default_name(expression: &Expression, relation: &Relation, names: &mut NameGenerator) -> String {
    match expression {
        Expression::Column(column) => {
            let same = relation.columns.iter().filter(|known| known.name == column.name);
            match &column.source {
                Some(source) if relation.joined && same.count() > 1 => format!("{source}_{}", column.name),
                _ => column.name.clone(),
            }
        }
        Expression::Field(_, name) => names.free(name),
        _ => names.numbered(),
    }
}

/// Plans the final projection, which builds the rows for the sink or the client.
pub(crate) fn project(
    relation: Relation,
    mut items: Vec<OutputColumn>,
    purpose: QueryTarget<'_>,
    sources: Vec<String>,
    limit: Option<u64>,
) -> Result<QueryPlan, String> {
    let mut key = Vec::new();
    if let QueryTarget::Into(sink) = purpose {
        let mut places = Vec::new();
        for part in &relation.key {
            places.extend(key_item(&relation, part, &items)?);
        }
        if places.len() < relation.key.len() {
            return Err(missing_key_error(&relation, &items, sink));
        }
        for &index in &places {
            key.push(Column::new(&items[index].name, items[index].ty.clone()));
        }
        let mut index = 0;
        items.retain(|_| {
            index += 1;
            !places.contains(&(index - 1))
        });
        if items.is_empty() {
            return Err("The projection contains no value columns.".to_owned());
        }
    }
    let key_column = |item: &OutputColumn| match (item.name.as_str(), relation.window) {
        ("WINDOWSTART", Some(_)) => Some(KeyColumn::WindowStart),
        ("WINDOWEND", Some(_)) => Some(KeyColumn::WindowEnd),
        _ => relation
            .key
            .iter()
            .position(|part| part.codes.contains(&item.code))
            .map(KeyColumn::Part),
    };
    let has_tombstones =
        purpose.is_client() && purpose.sees_deletions() && relation.kind == SourceKind::Table;
    let tombstone = has_tombstones.then(|| items.iter().map(key_column).collect());
    let codes = items.iter().map(|item| item.code.clone()).collect();
    let value = items.iter().map(|item| Column::new(&item.name, item.ty.clone()));
    Ok(QueryPlan {
        root: PlanNode::Select(Box::new(relation.node), codes),
        kind: relation.kind,
        key_order: (0..key.len()).collect(),
        key,
        value: value.collect(),
        window: relation.window,
        key_format: relation.key_format,
        value_format: relation.value_format,
        sources,
        limit,
        tombstone,
    })
}

/// The index of a part of the key among the items.
fn key_item(relation: &Relation, part: &KeyPart, items: &[OutputColumn]) -> Result<Option<usize>, String> {
    for code in &part.codes {
        let same: Vec<usize> = (0..items.len())
            .filter(|&index| items[index].code == *code)
            .collect();
        match same[..] {
            [] => {}
            [one] => return Ok(Some(one)),
            _ => {
                let mut names: Vec<_> = same.iter().map(|&index| items[index].name.as_str()).collect();
                names.sort_unstable();
                let last = names.pop().unwrap_or_default();
                if relation.key_term == "grouping expression" {
                    return Err(format!(
                        "The projection contains a key column more than once: `{}` and `{last}`.",
                        names.join("`, `")
                    ));
                }
                let shown = if relation.joined {
                    &part.shown[0]
                } else {
                    &part.name
                };
                return Err(format!(
                    "The projection contains a key column (`{}`) more than once, aliased as: {} and {last}.",
                    shown.replace('.', "_"),
                    names.join(", ")
                ));
            }
        }
    }
    Ok(None)
}

fn missing_key_error(relation: &Relation, items: &[OutputColumn], sink: &str) -> String {
    let absent = relation
        .key
        .iter()
        .filter(|part| !matches!(key_item(relation, part, items), Ok(Some(_))));
    if let Some(left) = &relation.foreign_left {
        let names: Vec<_> = absent.map(|part| format!("`{}`", part.name)).collect();
        let s = if names.len() > 1 { "s" } else { "" };
        return format!(
            "Primary key column{s} missing in projection. For foreign-key table-table joins, the projection must include all primary key columns from the left input table (`{left}`). Missing column{s}: {}.",
            names.join(", ")
        );
    }
    let join = relation.key_term == "join expression";
    let shown: Vec<&str> = match &relation.key[..] {
        [only] if join => only.shown.iter().map(String::as_str).collect(),
        _ if relation.key_term == "grouping expression" => {
            absent.map(|part| part.shown[0].as_str()).collect()
        }
        parts => parts.iter().map(|part| part.shown[0].as_str()).collect(),
    };
    let s = if shown.len() > 1 { "s" } else { "" };
    let list = match &shown[..] {
        [one] => (*one).to_owned(),
        [others @ .., last] => format!("{} {} {last}", others.join(", "), if join { "or" } else { "and" }),
        [] => String::new(),
    };
    let example = if join {
        shown.first().copied().unwrap_or_default().to_owned()
    } else {
        shown.join(", ")
    };
    let synthetic = join && relation.key.iter().any(|part| part.synthetic);
    let note = if synthetic {
        format!(
            "\n{list} was added as a synthetic key column because the join criteria did not match any source column. This expression must be included in the projection and may be aliased."
        )
    } else {
        String::new()
    };
    format!(
        "Key missing from projection (ie, SELECT). See https://cnfl.io/2LV7ouS.\nThe query used to build `{}` must include the {}{s} {list} in its projection (eg, SELECT {example}...).{note}",
        quoted(sink).trim_matches('`'),
        relation.key_term
    )
}
