//! Validates pull queries: rejects the clauses that they never support, and the scans that the session has disabled.
//!
//! A user disables scans to find queries that get slower as their table grows. The rules are ksqlDB's, so they also
//! reject some ranges that the store could serve.

use std::collections::BTreeSet;

use crate::catalog::{Catalog, DataSource};
use crate::language::{Comparison, Expression, Query, SourceKind};
use crate::settings::Settings;
use crate::types::Type;

/// How many different alternatives a condition may have.
const ALTERNATIVES_MAX: usize = 256;

const UNRESOLVABLE: &str = "A comparison must be between a key column and a resolvable expression.";
const SCAN: &str = "Query requires table scan to be enabled.";

/// # Errors
/// With ksqlDB's messages.
pub(crate) fn check_clauses(query: &Query) -> Result<(), String> {
    let refused = [
        (!query.joins.is_empty(), "JOIN"),
        (query.window.is_some(), "WINDOW"),
        (query.group_by.is_some(), "GROUP BY"),
        (query.partition_by.is_some(), "PARTITION BY"),
        (query.having.is_some(), "HAVING"),
    ];
    match refused.into_iter().find(|(there, _)| *there) {
        Some((_, clause)) => Err(format!(
            "Pull queries don't support {clause} clauses. Add EMIT CHANGES if you intended to issue a push query."
        )),
        None => Ok(()),
    }
}

/// # Errors
/// With ksqlDB's reason, and the property that allows the query.
pub(crate) fn check_settings(catalog: &Catalog, settings: &Settings, query: &Query) -> Result<(), String> {
    let Some(source) = catalog.get(&query.from.source) else {
        return Ok(());
    };
    let is_on = |what: &str| settings.is_on(&format!("ksql.query.pull.{what}.enabled"));
    let refusal =
        |what: &str, why: &str| format!("{why} To allow it, set ksql.query.pull.{what}.enabled=true.");
    if query.limit.is_some() && !is_on("limit.clause") {
        return Err(refusal(
            "limit.clause",
            "LIMIT clause in pull queries is currently disabled.",
        ));
    }
    match source.kind {
        SourceKind::Stream if !is_on("stream") => {
            Err(refusal("stream", "Pull queries on streams are disabled."))
        }
        SourceKind::Table if !is_on("table.scan") => {
            check_needs_no_scan(source, query.filter.as_ref(), is_on("range.scan"))
                .map_err(|why| refusal("table.scan", why))
        }
        _ => Ok(()),
    }
}

/// The constraint that a condition puts on a key column.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum KeyConstraint {
    Equal,
    Range,
}

/// A condition in disjunctive normal form. Each alternative lists its constraints with the index of their key column.
type Disjunction = BTreeSet<Vec<(usize, KeyConstraint)>>;

fn check_needs_no_scan(
    table: &DataSource,
    filter: Option<&Expression>,
    may_range: bool,
) -> Result<(), &'static str> {
    let mut conditions = ConditionAnalyzer { table, has_or: false };
    let all = conditions.analyze(filter.ok_or("Missing WHERE clause.")?, false)?;
    for bounds in &all {
        if bounds.is_empty() {
            return Err("WHERE clause missing key column for disjunct.");
        }
        if bounds.len() < table.key.len() {
            return Err("Multi-column sources must specify every key in the WHERE clause.");
        }
    }
    let has_order = matches!(&table.key[..], [only] if matches!(only.ty, Type::String | Type::Bytes));
    let has_range = all
        .iter()
        .flatten()
        .any(|(_, bound)| *bound == KeyConstraint::Range);
    if has_range && !(may_range && has_order && table.window.is_none() && !conditions.has_or) {
        return Err(SCAN);
    }
    Ok(())
}

struct ConditionAnalyzer<'a> {
    table: &'a DataSource,
    has_or: bool,
}

type AnalysisResult = Result<Disjunction, &'static str>;

impl ConditionAnalyzer<'_> {
    fn analyze(&mut self, condition: &Expression, is_negated: bool) -> AnalysisResult {
        let (parts, needs_all) = match condition {
            Expression::Not(inner) => return self.analyze(inner, !is_negated),
            Expression::Compare(comparison, a, b) => {
                return self.analyze_comparison(*comparison, a, b, is_negated);
            }
            Expression::And(a, b) | Expression::Or(a, b) => (
                vec![self.analyze(a, is_negated)?, self.analyze(b, is_negated)?],
                matches!(condition, Expression::And(..)),
            ),
            Expression::Between(value, low, high) => {
                let ends =
                    [low, high].map(|end| self.analyze_comparison(Comparison::Less, value, end, is_negated));
                (ends.into_iter().collect::<Result<_, _>>()?, true)
            }
            Expression::In(value, list) => {
                let each = list
                    .iter()
                    .map(|one| self.analyze_comparison(Comparison::Equal, value, one, is_negated));
                (each.collect::<Result<_, _>>()?, false)
            }
            Expression::Like { value, .. } if !matches!(**value, Expression::Column(_)) => {
                return Err("Like condition must be between strings.");
            }
            _ => return Ok([Vec::new()].into()),
        };
        if needs_all != is_negated {
            return parts
                .iter()
                .try_fold([Vec::new()].into(), |all, part| conjoin(&all, part));
        }
        self.has_or |= parts.len() > 1;
        Ok(parts.into_iter().flatten().collect())
    }

    fn analyze_comparison(
        &self,
        comparison: Comparison,
        a: &Expression,
        b: &Expression,
        is_negated: bool,
    ) -> AnalysisResult {
        let ((other, Expression::Column(column)) | (Expression::Column(column), other)) = (a, b) else {
            return Err("A comparison must directly reference a key column.");
        };
        let mut has_column = false;
        other.visit(&mut |part| has_column |= matches!(part, Expression::Column(_)));
        if has_column {
            return Err(UNRESOLVABLE);
        }
        let Some(at) = self.table.key.iter().position(|own| own.name == column.name) else {
            return Ok([Vec::new()].into());
        };
        let bound = match (comparison, is_negated) {
            (Comparison::Equal, false) | (Comparison::NotEqual, true) => KeyConstraint::Equal,
            (
                Comparison::Equal | Comparison::NotEqual | Comparison::Distinct | Comparison::NotDistinct,
                _,
            ) => {
                return Err("Bound on key columns must currently be '='.");
            }
            _ => KeyConstraint::Range,
        };
        Ok([vec![(at, bound)]].into())
    }
}

fn conjoin(left: &Disjunction, right: &Disjunction) -> AnalysisResult {
    if left.len() * right.len() > ALTERNATIVES_MAX {
        return Err(SCAN);
    }
    let pairs = left.iter().flat_map(|a| right.iter().map(move |b| (a, b)));
    let joined = pairs.map(|(a, b)| {
        let mut bounds = [&a[..], b].concat();
        bounds.sort_unstable();
        match bounds.windows(2).any(|pair| pair[0].0 == pair[1].0) {
            true => Err(
                "A comparison condition on the key column cannot be combined with other comparisons such as an IN predicate.",
            ),
            false => Ok(bounds),
        }
    });
    joined.collect()
}
