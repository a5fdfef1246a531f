//! Converts a SELECT to a [`QueryPlan`].

use super::clause::{QueryTarget, check_condition, clause_error};
use super::grouping;
use super::node::{PlanNode, QueryPlan};
use super::projection::{self, OutputColumn};
use super::relation::{self, KeyPart, Relation};
use crate::catalog::Catalog;
use crate::expression::{
    CheckError, CompiledExpr, DeferredCalls, Scope, ScopeColumn, TypeChecker, is_aggregate,
};
use crate::format::{Format, FormatKind};
use crate::language::{EmitMode, Expression, Query, SelectItem, SourceKind};
use crate::settings::Settings;

/// # Errors
/// With ksqlDB's messages.
pub(crate) fn plan(
    catalog: &Catalog,
    settings: &Settings,
    query: &Query,
    purpose: QueryTarget<'_>,
) -> Result<QueryPlan, String> {
    if purpose.is_client() && missing_group_by_error(query).is_some() {
        if query.emit.is_none() {
            return Err(
                "Pull queries don't support aggregate functions. Add EMIT CHANGES if you intended to issue a push query."
                    .to_owned(),
            );
        }
        // All rows are one group.
        let group_by = Some(vec![Expression::Integer(1)]);
        return plan(
            catalog,
            settings,
            &Query {
                group_by,
                ..query.clone()
            },
            purpose,
        );
    }
    let mut found = relation::plan_from(catalog, settings, query)?;
    let scope = Scope {
        columns: found.columns.clone(),
    };
    if let Some(filter) = &query.filter {
        let checked = TypeChecker::new(&scope, "WHERE", &catalog.types).check(filter);
        let code = check_condition(
            "WHERE",
            filter,
            checked.map_err(|refused| clause_error("WHERE", refused))?,
        )?;
        // A join already provides the previous row with each change.
        let needs_deletions = purpose.sees_deletions() || query.group_by.is_some();
        found.node = if found.kind == SourceKind::Table && !found.joined && needs_deletions {
            PlanNode::MaterializeMatching(Box::new(found.node), code)
        } else {
            PlanNode::Filter(Box::new(found.node), code)
        };
    }
    if query.partition_by.is_some() && query.group_by.is_some() {
        return Err("Only one of PARTITION BY or GROUP BY may be specified.".to_owned());
    }
    let mut sources = vec![query.from.source.clone()];
    sources.extend(query.joins.iter().map(|join| join.right.source.clone()));
    let finish =
        |relation: Relation, items| projection::project(relation, items, purpose, sources, query.limit);
    let windowed = query.window.is_some() && query.group_by.is_some();
    let unclosed = query.emit == Some(EmitMode::Final) && !windowed;
    if let Some(refused) = missing_group_by_error(query) {
        return Err(refused);
    }
    if unclosed {
        return Err("EMIT FINAL is only supported for windowed aggregations.".to_owned());
    }
    if query.group_by.is_some() {
        let (grouped, items) = grouping::group(catalog, settings, query, found, purpose)?;
        return finish(grouped, items);
    }
    if query.having.is_some() {
        return Err("HAVING requires a GROUP BY clause.".to_owned());
    }
    if query.window.is_some() {
        return Err("WINDOW clause requires a GROUP BY clause.".to_owned());
    }
    if let Some(keys) = &query.partition_by {
        found = plan_partition_by(catalog, found, keys, &scope)?;
    }
    let select_list = projection::expand_select(query, &found, purpose)?;
    let scope = Scope {
        columns: found.columns.clone(),
    };
    let mut checker = TypeChecker::new(&scope, "SELECT", &catalog.types);
    checker.deferred = DeferredCalls::Tables(Vec::new());
    let mut items = Vec::new();
    for (name, expression) in select_list {
        let checked = checker
            .check(&expression)
            .map_err(|refused| clause_error("SELECT", refused))?;
        items.push(OutputColumn::new(name, checked, &expression)?);
    }
    let calls = match checker.deferred {
        DeferredCalls::Tables(calls) => calls,
        _ => Vec::new(),
    };
    // If an expression of the SELECT list equals one of PARTITION BY, its column is the key.
    let computed = |key: &&KeyPart| key.synthetic && found.key_term == PARTITIONED;
    let keys: Vec<_> = found.key.iter().filter(computed).cloned().collect();
    let width = found.columns.len();
    for item in &mut items {
        let replaced = item.code.replaced(&mut |code| {
            let key = keys
                .iter()
                .find(|key| key.codes[0] != *code && key.equal.contains(code));
            Ok::<_, String>(match (code, key) {
                (_, Some(key)) => Some(key.codes[0].clone()),
                (CompiledExpr::Deferred(at), None) => Some(CompiledExpr::Column(width + at)),
                _ => None,
            })
        });
        item.code = replaced?;
    }
    if !calls.is_empty() {
        if found.kind == SourceKind::Table {
            return Err("Table source is not supported with table functions".to_owned());
        }
        found.node = PlanNode::Explode(Box::new(found.node), calls);
    }
    finish(found, items)
}

/// The error for aggregate functions without GROUP BY, if there are any.
fn missing_group_by_error(query: &Query) -> Option<String> {
    if query.group_by.is_some() {
        return None;
    }
    let (mut aggregates, mut others) = (Vec::new(), Vec::new());
    for item in &query.select {
        let SelectItem::Single { expression, .. } = item else {
            continue;
        };
        let known = aggregates.len();
        expression.visit(&mut |part| {
            if let Expression::Call(call) = part
                && is_aggregate(&call.function)
            {
                aggregates.push(part.to_string());
            }
        });
        if aggregates.len() == known {
            others.push(relation::unqualify(expression).to_string());
        }
    }
    if aggregates.is_empty() {
        return None;
    }
    Some(if others.is_empty() {
        format!(
            "CREATE TABLE AS SELECT statement does not support aggregate function [{}] without a GROUP BY clause.",
            aggregates.join(", ")
        )
    } else {
        format!(
            "Non-aggregate SELECT expression(s) not part of GROUP BY: {}\nEither add the column(s) to the GROUP BY or remove them from the SELECT.",
            others.join(", ")
        )
    })
}

/// The term in error messages for a part of the key from PARTITION BY.
const PARTITIONED: &str = "partitioning expression";

/// PARTITION BY: a new key, from columns or expressions.
fn plan_partition_by(
    catalog: &Catalog,
    mut relation: Relation,
    keys: &[Expression],
    scope: &Scope,
) -> Result<Relation, String> {
    if relation.kind == SourceKind::Table {
        return Err(
            "PARTITION BY is not supported on tables: Kafka Streams requires a table's key to be unique."
                .to_owned(),
        );
    }
    if keys.is_empty() {
        return Err("PARTITION BY requires at least one expression".to_owned());
    }
    if keys.len() > 1 && keys.contains(&Expression::Null) {
        return Err("Cannot PARTITION BY multiple columns including NULL".to_owned());
    }
    if relation.window.is_some() {
        return Err("PARTITION BY is not supported on windowed sources.".to_owned());
    }
    if keys == [Expression::Null] {
        relation.key.clear();
        relation.key_format = Format::new(FormatKind::None);
        relation.node = PlanNode::Rekey(Box::new(relation.node), Vec::new());
        return Ok(relation);
    }
    let mut codes = Vec::new();
    let mut parts: Vec<KeyPart> = Vec::new();
    let mut computed = Vec::new();
    let mut names = projection::NameGenerator::new(relation.columns.iter());
    for key in keys {
        let checked = TypeChecker::new(scope, "PARTITION BY", &catalog.types).check(key);
        let checked = checked.map_err(|refused| match refused {
            CheckError::UnknownColumn(message) => format!(
                "{message} '{key}' must be a column in the source schema since PARTITION BY is applied on the input."
            ),
            refused => clause_error("PARTITION BY", refused),
        })?;
        let ty = checked.ty.ok_or("Cannot PARTITION BY NULL among others")?;
        let shown = relation::qualify(key, scope)?.to_string();
        let mut part = KeyPart {
            codes: vec![checked.code.clone()],
            equal: vec![checked.code.clone()],
            shown: vec![shown],
            name: String::new(),
            ty: ty.clone(),
            synthetic: false,
        };
        match &checked.code {
            CompiledExpr::Column(at) => part.name.clone_from(&relation.columns[*at].name),
            code => {
                part.name = names.computed(key);
                part.synthetic = true;
                let at = relation.columns.len();
                part.codes = vec![CompiledExpr::Column(at)];
                part.equal.push(CompiledExpr::Column(at));
                relation.columns.push(ScopeColumn {
                    source: String::new(),
                    name: part.name.clone(),
                    ty,
                });
                computed.push(code.clone());
            }
        }
        codes.push(checked.code);
        parts.push(part);
    }
    if !computed.is_empty() {
        let known = relation.columns.len() - computed.len();
        let all = (0..known).map(CompiledExpr::Column).chain(computed);
        relation.node = PlanNode::Select(Box::new(relation.node), all.collect());
    }
    relation.node = PlanNode::Rekey(Box::new(relation.node), codes);
    if relation.key_format.kind == FormatKind::None {
        relation.key_format = Format::new(FormatKind::Kafka);
    }
    relation.star = star_columns(&relation, &parts);
    relation.key = parts;
    relation.key_term = PARTITIONED;
    Ok(relation)
}

/// The columns of `*` under a new key: the new key, the other columns, and the old key at the end.
fn star_columns(relation: &Relation, parts: &[KeyPart]) -> Vec<usize> {
    let columns = |parts: &[KeyPart]| {
        let codes = parts.iter().filter_map(|part| part.codes.first());
        codes
            .filter_map(|code| match code {
                CompiledExpr::Column(at) => Some(*at),
                _ => None,
            })
            .collect::<Vec<_>>()
    };
    let (new, old) = (columns(parts), columns(&relation.key));
    let others = relation.star.iter().filter(|at| !old.contains(at));
    let rest = others.chain(&old).filter(|at| !new.contains(at));
    new.iter().chain(rest).copied().collect()
}
