//! Plans FROM: the columns of one stream or table; `join` handles several.

use std::collections::BTreeMap;

use super::join::JoinOperands;
use super::node::{PlanNode, SourceNode};
use super::projection::check_width;
use crate::catalog::{Catalog, DataSource, WindowKind};
use crate::expression::{CheckError, CompiledExpr, Scope, ScopeColumn, TypeChecker, TypedExpr};
use crate::format::{Format, FormatKind};
use crate::language::{self, Expression, Query, SourceKind};
use crate::settings::Settings;
use crate::types::Type;

/// The pseudo columns that every row has in addition to its source's columns.
pub(crate) const PSEUDO_COLUMNS: [&str; 5] =
    ["ROWTIME", "ROWPARTITION", "ROWOFFSET", "WINDOWSTART", "WINDOWEND"];

/// The planned FROM clause: its plan node, and the columns that SELECT and the other clauses can use.
#[derive(Clone, Debug)]
pub(crate) struct Relation {
    pub node: PlanNode,
    pub columns: Vec<ScopeColumn>,
    /// Each key column, with the expressions that are known to equal it.
    pub key: Vec<KeyPart>,
    pub kind: SourceKind,
    pub window: Option<WindowKind>,
    pub key_format: Format,
    pub value_format: Format,
    /// The columns of `*`, in order.
    pub star: Vec<usize>,
    /// The term in error messages for a missing key.
    pub key_term: &'static str,
    pub joined: bool,
    /// For a join by a foreign key: the left table, whose key is that of the result.
    pub foreign_left: Option<String>,
}

#[derive(Clone, Debug)]
pub(crate) struct KeyPart {
    /// Any of these columns in the SELECT list counts as the key.
    pub codes: Vec<CompiledExpr>,
    /// Expressions that always have the key's value.
    pub equal: Vec<CompiledExpr>,
    /// Their text in error messages.
    pub shown: Vec<String>,
    pub name: String,
    pub ty: Type,
    /// Whether the key is no column of a source.
    pub synthetic: bool,
}

type Types = BTreeMap<String, Type>;

/// The columns of an input row: key, value, headers, then those of every row.
pub(crate) fn source_scope(source: &DataSource, alias: &str) -> Vec<ScopeColumn> {
    let headers = source
        .headers
        .iter()
        .map(|column| (column.name.clone(), column.ty()));
    let columns = source.key.iter().chain(&source.value);
    let columns = columns
        .map(|column| (column.name.clone(), column.ty.clone()))
        .chain(headers);
    let pseudo = PSEUDO_COLUMNS.iter().map(|name| {
        let ty = if *name == "ROWPARTITION" {
            Type::Integer
        } else {
            Type::BigInt
        };
        ((*name).to_owned(), ty)
    });
    let pseudo = pseudo.take(source.pseudo_columns());
    let all = columns.chain(pseudo);
    let column = |(name, ty)| ScopeColumn {
        source: alias.to_owned(),
        name,
        ty,
    };
    all.map(column).collect()
}

fn unknown_source(catalog: &Catalog, name: &str) -> String {
    let hint = catalog.hint(name);
    format!("Failed to prepare statement: {name} does not exist.{hint}")
}

/// The relation for a single stream or table.
fn plan_source(catalog: &Catalog, relation: &language::AliasedSource) -> Result<Relation, String> {
    let source = catalog
        .get(&relation.source)
        .ok_or_else(|| unknown_source(catalog, &relation.source))?;
    let columns = source_scope(source, &relation.alias);
    let own = source.key.len() + source.value.len() + source.headers.len();
    let bounds = if source.window.is_some() {
        own + 3..own + 5
    } else {
        0..0
    };
    let star = (0..source.key.len()).chain(bounds).chain(source.key.len()..own);
    let key = source.key.iter().enumerate().map(|(index, column)| KeyPart {
        codes: vec![CompiledExpr::Column(index)],
        equal: vec![CompiledExpr::Column(index)],
        shown: vec![language::quoted(&column.name)],
        name: column.name.clone(),
        ty: column.ty.clone(),
        synthetic: false,
    });
    Ok(Relation {
        key: key.collect(),
        kind: source.kind,
        window: source.window,
        key_format: source.key_format.clone(),
        value_format: source.value_format.clone(),
        star: star.collect(),
        key_term: "key column",
        joined: false,
        foreign_left: None,
        columns,
        node: PlanNode::Read(Box::new(SourceNode {
            source: source.clone(),
        })),
    })
}

pub(crate) fn plan_from(catalog: &Catalog, settings: &Settings, query: &Query) -> Result<Relation, String> {
    let first = plan_source(catalog, &query.from)?;
    let mut names = vec![&query.from];
    let mut columns = first.columns.clone();
    let mut rights = Vec::new();
    // Check all conditions before planning the first join, so that errors appear in the order of the text.
    for join in &query.joins {
        if let Some(twice) = names.iter().find(|known| known.source == join.right.source) {
            return Err(if query.joins.len() == 1 {
                format!(
                    "Can not join '{0}' to '{0}': self joins are not yet supported.",
                    twice.source
                )
            } else {
                format!(
                    "N-way joins do not support multiple occurrences of the same source. Source: '{}'.",
                    twice.source
                )
            });
        }
        names.push(&join.right);
        let right = plan_source(catalog, &join.right)?;
        columns.extend(right.columns.iter().cloned());
        check_width(columns.len())?;
        let scope = Scope {
            columns: columns.clone(),
        };
        rights.push((join, JoinOperands::new(join, &scope)?, right));
    }
    let mut found = first;
    let more = query.joins.len();
    for (index, (join, sides, right)) in rights.into_iter().enumerate() {
        check_formats(&[&found, &right], "JOIN")?;
        found = sides.join(found, right, join, &catalog.types, settings, more - 1 - index)?;
    }
    Ok(found)
}

/// Rejects the KAFKA value format, because it holds only one column, which is not enough for a join or an aggregation.
pub(crate) fn check_formats(sides: &[&Relation], clause: &str) -> Result<(), String> {
    let plain = sides
        .iter()
        .filter(|side| side.value_format.kind == FormatKind::Kafka && !side.joined);
    let names: Vec<_> = plain
        .filter_map(|side| side.columns.first())
        .map(|column| column.source.as_str())
        .collect();
    if names.is_empty() {
        return Ok(());
    }
    Err(format!(
        "Source(s) {} are using the 'KAFKA' value format. This format does not yet support {clause}.\nPlease reimport the source using a different value format.",
        names.join(", ")
    ))
}

/// Adds the source to every column, as in errors about joins and keys.
pub(crate) fn qualify(expression: &Expression, scope: &Scope) -> Result<Expression, String> {
    let mut named = expression.clone();
    let types = Types::new();
    let mut pending = vec![&mut named];
    while let Some(part) = pending.pop() {
        if let Expression::Column(column) = part {
            if column.source.is_none() {
                let checked = TypeChecker::new(scope, "", &types).check(&Expression::Column(column.clone()));
                match checked {
                    Ok(TypedExpr {
                        code: CompiledExpr::Column(index),
                        ..
                    }) => column.source = Some(scope.columns[index].source.clone()),
                    Err(CheckError::AmbiguousColumn(message)) => return Err(message),
                    _ => {}
                }
            }
        } else if !matches!(part, Expression::Lambda { .. }) {
            pending.extend(part.parts_mut());
        }
    }
    Ok(named)
}

/// Removes the sources of columns.
pub(crate) fn unqualify(expression: &Expression) -> Expression {
    let mut named = expression.clone();
    let mut pending = vec![&mut named];
    while let Some(part) = pending.pop() {
        if let Expression::Column(column) = part {
            column.source = None;
        } else {
            pending.extend(part.parts_mut());
        }
    }
    named
}

/// Stores a table's rows, for joins.
pub(crate) fn materialize(node: PlanNode) -> Box<PlanNode> {
    Box::new(match node {
        PlanNode::MaterializeMatching(..) => node,
        _ => PlanNode::Materialize(Box::new(node)),
    })
}
