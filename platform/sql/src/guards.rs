//! Checks that keep a statement from losing or mixing up data.
//!
//! They apply to new statements only. A node replays the command topic, and has to accept every command that was
//! accepted when it was written.

use crate::catalog::{Catalog, DataSource, PROCESSING_LOG_TOPIC};
use crate::expression::{EvalContext, is_table};
use crate::language::{ExplainTarget, Expression, FunctionCall, Query, SelectItem, Statement};
use crate::plan::{TopicSpec, WithProperties};

/// The topics of Kafka, the registry and Connect (ksqlDB: `ksql.readonly.topics`).
const SYSTEM_TOPICS: [&str; 7] = [
    "__consumer_offsets",
    "__transaction_state",
    "_schemas",
    "connect-configs",
    "connect-offsets",
    "connect-status",
    "connect-statuses",
];

fn is_system_topic(topic: &str) -> bool {
    SYSTEM_TOPICS.contains(&topic)
        || ["_confluent", "__confluent"]
            .iter()
            .any(|prefix| topic.starts_with(prefix))
}

/// Rejects to write to a topic that statements may only read. `what` is the verb for the message.
pub(crate) fn check_writable(topic: &str, what: &str) -> Result<(), String> {
    if is_system_topic(topic) || topic == PROCESSING_LOG_TOPIC {
        return Err(format!("Cannot {what} read-only topic: {topic}"));
    }
    Ok(())
}

/// Rejects to delete a topic that is still needed.
pub(crate) fn check_deletable(catalog: &Catalog, source: &DataSource) -> Result<(), String> {
    let topic = &source.topic;
    if is_system_topic(topic) {
        return Err(format!("Cannot delete read-only topic: {topic}"));
    }
    let others = catalog
        .sources
        .values()
        .filter(|other| other.topic == *topic && other.name != source.name);
    let others: Vec<_> = others.map(|other| other.name.as_str()).collect();
    if others.is_empty() {
        return Ok(());
    }
    Err(format!(
        "Refusing to delete topic. Found other data sources ({}) using topic {topic}",
        others.join(", ")
    ))
}

fn expressions(query: &Query) -> impl Iterator<Item = &Expression> {
    let selected = query.select.iter().filter_map(|item| match item {
        SelectItem::Single { expression, .. } | SelectItem::Fields(expression) => Some(expression),
        SelectItem::All { .. } => None,
    });
    let keys = query.group_by.iter().chain(&query.partition_by).flatten();
    let conditions = query.joins.iter().map(|join| &join.on);
    let conditions = conditions.chain(&query.filter).chain(&query.having);
    selected.chain(keys).chain(conditions)
}

/// Rejects a table function in a CASE, which would run for the rows of all branches. Also rejects a constant pattern for
/// text or times that is invalid, or that would not give Java's result.
pub(crate) fn check_expressions(statement: &Statement, context: &EvalContext) -> Result<(), String> {
    let all: Vec<&Expression> = match statement {
        Statement::Select(query) | Statement::Insert { query, .. } => expressions(query).collect(),
        Statement::CreateAs(create) => expressions(&create.query).collect(),
        Statement::InsertValues { values, .. } => values.iter().collect(),
        Statement::Delete { filter, .. } => filter.iter().collect(),
        Statement::Explain(ExplainTarget::Statement { statement, .. }) => {
            return check_expressions(statement, context);
        }
        _ => return Ok(()),
    };
    let mut calls = Vec::new();
    let mut cases = Vec::new();
    for expression in all {
        expression.visit(&mut |part| match part {
            Expression::Call(call) => calls.push(call),
            Expression::Case { .. } => cases.push(part),
            _ => {}
        });
    }
    if let Some(case) = cases.into_iter().find(|case| has_table_function(case)) {
        return Err(format!("Table functions cannot be used in CASE: {case}"));
    }
    calls.into_iter().try_for_each(|call| {
        check_pattern(call, context).map_err(|error| format!("{}: {error}", call.function))
    })
}

fn has_table_function(expression: &Expression) -> bool {
    let mut found = false;
    expression.visit(&mut |part| found |= matches!(part, Expression::Call(call) if is_table(&call.function)));
    found
}

fn check_pattern(call: &FunctionCall, context: &EvalContext) -> Result<(), String> {
    let constant = |at: usize| match call.arguments.get(at) {
        Some(Expression::Text(text)) => Some(text.as_str()),
        _ => None,
    };
    match (call.function.as_str(), constant(0), constant(1)) {
        ("REGEXP_EXTRACT" | "REGEXP_EXTRACT_ALL", Some(text), _)
        | ("REGEXP_SPLIT_TO_ARRAY", _, Some(text)) => context.regex(text).map(drop),
        ("REGEXP_REPLACE", _, Some(text)) => {
            let replacement = constant(2).unwrap_or_default();
            context
                .regex(text)?
                .replacement(replacement, &|steps| context.work(steps))
                .map(drop)
        }
        (
            "FORMAT_DATE" | "FORMAT_TIME" | "FORMAT_TIMESTAMP" | "DATETOSTRING" | "TIMESTAMPTOSTRING",
            _,
            Some(text),
        ) => context.pattern(text)?.check_formatting(),
        (
            "PARSE_DATE" | "PARSE_TIME" | "PARSE_TIMESTAMP" | "STRINGTODATE" | "STRINGTOTIMESTAMP",
            _,
            Some(text),
        ) => context.pattern(text)?.check_parsing(),
        _ => Ok(()),
    }
}

/// Rejects arithmetic with the literal NULL: its result is NULL for each row.
pub(crate) fn check_null_arithmetic(query: &Query) -> Result<(), String> {
    let mut found = None;
    for expression in expressions(query) {
        expression.visit(&mut |part| {
            if matches!(part, Expression::Arithmetic(..)) && part.parts().contains(&&Expression::Null) {
                found.get_or_insert(part);
            }
        });
    }
    found.map_or(Ok(()), |part| {
        Err(format!(
            "Error processing expression: {part}. Arithmetic with null is not supported."
        ))
    })
}

/// Rejects the query of a statement like `CREATE STREAM AS SELECT` if one of its clauses would not have the effect that
/// it states.
pub(crate) fn check_persistent_query(query: &Query, statement: &str) -> Result<(), String> {
    if query.limit.is_some() {
        return Err(format!("{statement} statements don't support LIMIT clause."));
    }
    check_null_arithmetic(query)
}

/// Rejects WITH properties that would not be applied to the topic.
pub(crate) fn check_topic_properties(properties: &WithProperties, topic: &TopicSpec) -> Result<(), String> {
    if topic.retention_ms.is_some() && !topic.expires() {
        return Err(
            "Invalid config variable in the WITH clause: RETENTION_MS. Non-windowed tables do not support retention."
                .to_owned(),
        );
    }
    // ksqlDB adds the policy to the statements that it shows, and users copy these.
    match properties.cleanup_policy() {
        Some(policy) if !policy.eq_ignore_ascii_case(topic.policy) => Err(format!(
            "Invalid config variable in the WITH clause: CLEANUP_POLICY.\nIt follows from the kind of source, and is '{}' here.",
            topic.policy
        )),
        _ => Ok(()),
    }
}

/// Checks that CREATE OR REPLACE only appends columns, because running queries keep using the earlier definition.
pub(crate) fn check_appended_columns(old: &DataSource, new: &DataSource) -> Result<(), String> {
    let name = &old.name;
    if let Some(query) = &old.query {
        return Err(format!(
            "Cannot upgrade data source: query {query} writes to `{name}`. Replace it with CREATE OR REPLACE ... AS SELECT."
        ));
    }
    let changed = [
        (old.topic != new.topic, "topic"),
        (old.key != new.key || old.window != new.window, "key"),
        (old.key_format != new.key_format, "key format"),
        (old.value_format.kind != new.value_format.kind, "value format"),
        (old.timestamp != new.timestamp, "timestamp column"),
        (
            !new.value.starts_with(&old.value) || !new.headers.starts_with(&old.headers),
            "columns, of which some are changed, missing or reordered",
        ),
    ];
    match changed.into_iter().find(|(is_changed, _)| *is_changed) {
        Some((_, what)) => Err(format!(
            "Cannot upgrade data source: `{name}` would differ in its {what}. Only columns can be appended: DROP it first."
        )),
        None => Ok(()),
    }
}
