//! Plans GROUP BY, with windows and HAVING. The resulting rows have the key's columns, the results of the aggregate
//! functions, and the bounds of the window.

use super::clause::{QueryTarget, check_condition, clause_error};
use super::node::{Aggregation, PlanNode, Repartition, Suppression, WindowSpec};
use super::projection::{self, OutputColumn};
use super::relation::{KeyPart, Relation, check_formats, materialize, qualify, unqualify};
use crate::catalog::{Catalog, WindowKind};
use crate::expression::{CompiledExpr, DeferredCalls, Scope, ScopeColumn, TypeChecker, is_aggregate};
use crate::format::{Column, Format, FormatKind};
use crate::function::aggregate;
use crate::language::{EmitMode, Expression, Query, SourceKind, WindowClause, WindowShape};
use crate::settings::Settings;
use crate::types::Type;

/// How many windows may contain one row. Each is an entry of the state, and a row of the result.
const WINDOWS_MAX: i64 = 10_000;

pub(crate) fn group(
    catalog: &Catalog,
    settings: &Settings,
    query: &Query,
    relation: Relation,
    purpose: QueryTarget<'_>,
) -> Result<(Relation, Vec<OutputColumn>), String> {
    let expressions = query.group_by.as_deref().unwrap_or_default();
    if expressions.is_empty() {
        return Err("GROUP BY requires at least one expression".to_owned());
    }
    let mut scope = Scope {
        columns: relation.columns.clone(),
    };
    check_formats(&[&relation], "GROUP BY")?;
    let select_list = projection::expand_select(query, &relation, purpose)?;
    if query.window.is_some() {
        check_window_bounds(query, &select_list)?;
    }
    let keys = plan_keys(catalog, expressions, &scope, relation.joined)?;
    let bounds_at = scope.columns.len();
    if query.window.is_some() {
        let source = scope.columns[0].source.clone();
        let bound = |name: &str| ScopeColumn {
            source: source.clone(),
            name: name.to_owned(),
            ty: Type::BigInt,
        };
        scope
            .columns
            .retain(|column| !matches!(column.name.as_str(), "WINDOWSTART" | "WINDOWEND"));
        scope.columns.resize(bounds_at, bound(""));
        scope.columns.extend([bound("WINDOWSTART"), bound("WINDOWEND")]);
    }
    let mut lifted = AggregateRewriter {
        keys: &keys,
        bounds_at,
        calls: Vec::new(),
    };
    let mut checker = TypeChecker::new(&scope, "SELECT", &catalog.types);
    checker.deferred = DeferredCalls::Aggregates(Vec::new(), settings.clone());
    let mut items = Vec::new();
    for (name, expression) in &select_list {
        let checked = checker
            .check(expression)
            .map_err(|refused| clause_error("SELECT", refused))?;
        items.push(OutputColumn::new(name.clone(), checked, expression)?);
    }
    let mut having = None;
    if let Some(expression) = &query.having {
        checker.clause = "HAVING";
        let checked = checker
            .check(expression)
            .map_err(|refused| clause_error("HAVING", refused))?;
        having = Some(check_condition("HAVING", expression, checked)?);
    }
    if let DeferredCalls::Aggregates(calls, _) = checker.deferred {
        lifted.calls = calls;
    }
    if lifted.calls.is_empty() {
        return Err(
            "GROUP BY requires aggregate functions in either the SELECT or HAVING clause.".to_owned(),
        );
    }
    lifted.items(&mut items, &select_list)?;
    let having = having.map(|code| {
        lifted.rewrite(&code).map_err(|column| {
            format!(
                "Non-aggregate HAVING expression not part of GROUP BY: {}",
                scope.columns[column].name
            )
        })
    });
    let having = having.transpose()?;
    let grouped = build_aggregation(settings, query, relation, &keys, lifted.calls, having)?;
    Ok((grouped, items))
}

/// Rejects WINDOWSTART and WINDOWEND outside the SELECT list: rows have no window before they are grouped.
fn check_window_bounds(query: &Query, select_list: &[(String, Expression)]) -> Result<(), String> {
    let bound = |expression: &Expression| {
        let mut found = None;
        expression.visit(&mut |part| {
            if let Expression::Column(column) = part
                && matches!(column.name.as_str(), "WINDOWSTART" | "WINDOWEND")
            {
                found.get_or_insert_with(|| column.name.clone());
            }
        });
        found
    };
    let others = query.group_by.iter().flatten().chain(&query.having);
    let mut found = others.filter_map(bound).next();
    for (_, expression) in select_list {
        expression.visit(&mut |part| {
            if let Expression::Call(call) = part
                && is_aggregate(&call.function)
            {
                found = found.take().or_else(|| call.arguments.iter().find_map(bound));
            }
        });
    }
    match found {
        None => Ok(()),
        Some(name) => Err(format!(
            "Window bounds column {name} can only be used in the SELECT clause of windowed aggregations"
        )),
    }
}

fn plan_keys(
    catalog: &Catalog,
    expressions: &[Expression],
    scope: &Scope,
    joined: bool,
) -> Result<Vec<KeyPart>, String> {
    let mut keys: Vec<KeyPart> = Vec::new();
    for expression in expressions {
        let checked = TypeChecker::new(scope, "GROUP BY", &catalog.types).check(expression);
        let checked = checked.map_err(|refused| clause_error("GROUP BY", refused))?;
        let ty = checked.ty.ok_or("GROUP BY with NULL is not supported")?;
        let shown = qualify(expression, scope)?;
        if keys.iter().any(|key| key.codes[0] == checked.code) {
            return Err(format!("Duplicate GROUP BY expression: {shown}"));
        }
        let shown = if joined { shown } else { unqualify(&shown) };
        keys.push(KeyPart {
            codes: vec![checked.code],
            equal: Vec::new(),
            shown: vec![shown.to_string()],
            name: String::new(),
            ty,
            synthetic: false,
        });
    }
    Ok(keys)
}

/// Rewrites expressions over input rows as expressions over aggregated rows.
struct AggregateRewriter<'a> {
    keys: &'a [KeyPart],
    /// The index of WINDOWSTART among the input columns; WINDOWEND follows it.
    bounds_at: usize,
    calls: Vec<aggregate::AggregateCall>,
}

impl AggregateRewriter<'_> {
    /// # Errors
    /// The index of a column that is neither in the key nor inside an aggregate function.
    fn rewrite(&self, code: &CompiledExpr) -> Result<CompiledExpr, usize> {
        let (keys, calls) = (self.keys.len(), self.calls.len());
        code.replaced(&mut |part| {
            if let Some(index) = self.keys.iter().position(|key| key.codes[0] == *part) {
                return Ok(Some(CompiledExpr::Column(index)));
            }
            match part {
                CompiledExpr::Deferred(index) => Ok(Some(CompiledExpr::Column(keys + index))),
                CompiledExpr::Column(index) if *index >= self.bounds_at => {
                    Ok(Some(CompiledExpr::Column(keys + calls + index - self.bounds_at)))
                }
                CompiledExpr::Column(index) => Err(*index),
                _ => Ok(None),
            }
        })
    }

    fn items(&self, items: &mut [OutputColumn], select_list: &[(String, Expression)]) -> Result<(), String> {
        let mut others = Vec::new();
        for (item, (_, expression)) in items.iter_mut().zip(select_list) {
            match self.rewrite(&item.code) {
                Ok(code) => item.code = code,
                Err(_) => others.push(unqualify(expression).to_string()),
            }
        }
        if others.is_empty() {
            return Ok(());
        }
        Err(format!(
            "Non-aggregate SELECT expression(s) not part of GROUP BY: {}\nEither add the column(s) to the GROUP BY or remove them from the SELECT.",
            others.join(", ")
        ))
    }
}

fn plan_windows(
    window: WindowClause,
    emit: Option<EmitMode>,
    settings: &Settings,
) -> Result<(WindowSpec, WindowKind), String> {
    let WindowClause {
        shape,
        retention_ms,
        grace_ms,
    } = window;
    let (kind, size_ms) = match shape {
        WindowShape::Tumbling { size_ms } => (WindowKind::Tumbling { size_ms }, size_ms),
        WindowShape::Hopping { size_ms, advance_ms } => {
            if advance_ms < 1 || advance_ms > size_ms {
                return Err(format!(
                    "Duration of a hop must be greater than 0 and at most that of the window: {advance_ms} ms of {size_ms} ms"
                ));
            }
            let windows = size_ms / advance_ms;
            if windows > WINDOWS_MAX {
                return Err(format!(
                    "Each row would be in {windows} windows, and {WINDOWS_MAX} are the most: choose a longer ADVANCE BY or a shorter SIZE"
                ));
            }
            (WindowKind::Hopping { size_ms }, size_ms)
        }
        WindowShape::Session { gap_ms } => (WindowKind::Session, gap_ms),
    };
    if size_ms < 1 {
        return Err("The size of a window must be greater than 0".to_owned());
    }
    let standard_ms = settings.default_grace_ms(size_ms, emit == Some(EmitMode::Final));
    // A window cannot stay open for longer than its RETENTION.
    let possible_ms = retention_ms.map_or(i64::MAX, |retention_ms| {
        retention_ms.saturating_sub(size_ms).max(0)
    });
    let grace_ms = grace_ms.unwrap_or(standard_ms.min(possible_ms));
    let needed_ms = size_ms.saturating_add(grace_ms);
    if let Some(retention_ms) = retention_ms.filter(|&retention| retention < needed_ms) {
        return Err(format!(
            "The retention period of the window store must be no smaller than its window size plus the grace period. Got size=[{size_ms}], grace=[{grace_ms}], retention=[{retention_ms}]"
        ));
    }
    let windows = WindowSpec {
        shape,
        grace_ms,
        retention_ms: retention_ms.unwrap_or(needed_ms),
    };
    Ok((windows, kind))
}

fn build_aggregation(
    settings: &Settings,
    query: &Query,
    relation: Relation,
    keys: &[KeyPart],
    calls: Vec<aggregate::AggregateCall>,
    having: Option<CompiledExpr>,
) -> Result<Relation, String> {
    let from_table = relation.kind == SourceKind::Table;
    if from_table {
        let names = calls
            .iter()
            .filter(|call| call.steps.undo.is_none())
            .map(|call| call.name);
        check_table(&names.collect::<Vec<_>>())?;
        if query.window.is_some() {
            return Err("WINDOW clause is not supported with a table as the source.".to_owned());
        }
    }
    let key_format = match relation.key_format.kind {
        FormatKind::None => Format::new(FormatKind::Kafka),
        _ => relation.key_format.clone(),
    };
    let codes: Vec<CompiledExpr> = keys.iter().map(|key| key.codes[0].clone()).collect();
    let by_key = relation.key.len() == codes.len()
        && relation
            .key
            .iter()
            .zip(&codes)
            .all(|(part, code)| part.codes.contains(code));
    let mut node = if from_table {
        *materialize(relation.node)
    } else {
        relation.node
    };
    if !by_key || from_table {
        let columns = keys.iter().enumerate();
        let columns = columns.map(|(index, key)| Column::new(&format!("KSQL_COL_{index}"), key.ty.clone()));
        let repartition = Repartition {
            name: "Aggregate-GroupBy-repartition".to_owned(),
            keeps_windows: false,
            format: key_format.clone(),
            key: columns.collect(),
        };
        node = PlanNode::Repartition(Box::new(PlanNode::Rekey(Box::new(node), codes)), repartition);
    }
    let window = query
        .window
        .map(|window| plan_windows(window, query.emit, settings))
        .transpose()?;
    let results = calls.len();
    let aggregation = Aggregation {
        calls,
        window: window.map(|(windows, _)| windows),
        from_table,
    };
    node = PlanNode::Aggregate(Box::new(node), Box::new(aggregation));
    if let (Some(EmitMode::Final), Some((windows, _))) = (query.emit, window) {
        // A session closes when no row can be close enough to extend it.
        let (size_ms, gap_ms) = match windows.shape {
            WindowShape::Session { gap_ms } => (gap_ms, gap_ms.saturating_add(1)),
            WindowShape::Tumbling { size_ms } | WindowShape::Hopping { size_ms, .. } => (size_ms, 0),
        };
        let closing = Suppression {
            grace_ms: windows.grace_ms.saturating_add(gap_ms),
            size_ms,
            functions: results,
        };
        node = PlanNode::Final(Box::new(node), closing);
    }
    if let Some(having) = having {
        node = PlanNode::Filter(Box::new(node), having);
    }
    let column = |name: String, ty: &Type| ScopeColumn {
        source: String::new(),
        name,
        ty: ty.clone(),
    };
    let mut columns: Vec<_> = keys
        .iter()
        .map(|key| column(key.shown[0].clone(), &key.ty))
        .collect();
    columns.extend((0..results).map(|index| column(format!("KSQL_AGG_VARIABLE_{index}"), &Type::String)));
    let key = keys.iter().enumerate().map(|(index, key)| KeyPart {
        codes: vec![CompiledExpr::Column(index)],
        equal: vec![CompiledExpr::Column(index)],
        ..key.clone()
    });
    Ok(Relation {
        node,
        key: key.collect(),
        kind: SourceKind::Table,
        window: window.map(|(_, kind)| kind),
        key_format,
        value_format: relation.value_format,
        star: Vec::new(),
        key_term: "grouping expression",
        joined: false,
        foreign_left: None,
        columns,
    })
}

fn check_table(names: &[&str]) -> Result<(), String> {
    let (words, list) = match names {
        [] => return Ok(()),
        [one] => ("function", (*one).to_owned()),
        [others @ .., last] => ("functions", format!("{} and {last}", others.join(", "))),
    };
    Err(format!(
        "The aggregation {words} {list} cannot be applied to a table source, only to a stream source."
    ))
}
