//! Decides whether a query can take over the state, the internal topics and the offsets of the one that it replaces.

use super::node::{Aggregation, PlanNode, QueryPlan, Sink};
use crate::catalog::DataSource;

type CheckResult = Result<(), &'static str>;

fn require_same(is_same: bool, what: &'static str) -> CheckResult {
    is_same.then_some(()).ok_or(what)
}

/// Conditions and the expressions of the SELECT list may change, and columns may be appended.
///
/// # Errors
/// A description of any other change.
pub(crate) fn check_replacement(
    (old, old_sink): (&QueryPlan, &Sink),
    (new, new_sink): (&QueryPlan, &Sink),
) -> CheckResult {
    require_same(old.sources == new.sources, "it reads other streams or tables")?;
    compare_nodes(&old.root, &new.root, false)?;
    require_same(old_sink.topic == new_sink.topic, "it writes to another topic")?;
    let formats =
        old_sink.key_format == new_sink.key_format && old_sink.value_format == new_sink.value_format;
    require_same(formats, "it writes in another format")?;
    require_same(
        old_sink.key == new_sink.key && old_sink.key_order == new_sink.key_order,
        "its key has other columns",
    )?;
    require_same(
        new_sink.value.starts_with(&old_sink.value),
        "it removes, renames, reorders or retypes columns of its result",
    )
}

/// The first node that affects the state. `is_stored`: the node's rows end up in the state, or in an internal
/// topic.
fn first_stateful_node(node: &PlanNode, is_stored: bool) -> &PlanNode {
    match node {
        PlanNode::Filter(inner, _) => first_stateful_node(inner, is_stored),
        PlanNode::Select(inner, _) | PlanNode::Explode(inner, _) if !is_stored => {
            first_stateful_node(inner, is_stored)
        }
        node => node,
    }
}

fn compare_nodes(old: &PlanNode, new: &PlanNode, is_stored: bool) -> CheckResult {
    let join = |is_same, (a, b): (&PlanNode, &PlanNode), (x, y): (&PlanNode, &PlanNode)| {
        require_same(is_same, "its join has another type, window, key or columns")?;
        compare_nodes(a, x, true).and(compare_nodes(b, y, true))
    };
    match (
        first_stateful_node(old, is_stored),
        first_stateful_node(new, is_stored),
    ) {
        (PlanNode::Read(old), PlanNode::Read(new)) => compare_sources(&old.source, &new.source, is_stored),
        // The reader of this topic fills in appended value columns, so its rows do not count as stored.
        (PlanNode::Repartition(a, topic), PlanNode::Repartition(x, other))
            if topic.keeps_source_rows() && other.keeps_source_rows() =>
        {
            let headers = |node: &PlanNode| node.filtered_source().map(|source| source.headers.clone());
            require_same(
                headers(a) == headers(x),
                "a source has other header columns by now",
            )?;
            compare_nodes(a, x, is_stored)
        }
        (
            PlanNode::Materialize(a) | PlanNode::MaterializeMatching(a, _),
            PlanNode::Materialize(x) | PlanNode::MaterializeMatching(x, _),
        )
        | (PlanNode::Repartition(a, _), PlanNode::Repartition(x, _)) => compare_nodes(a, x, true),
        (PlanNode::Rekey(a, old), PlanNode::Rekey(x, new))
        | (PlanNode::Select(a, old), PlanNode::Select(x, new)) => {
            require_same(old == new, "it groups, joins or partitions by other expressions")?;
            compare_nodes(a, x, is_stored)
        }
        (PlanNode::Aggregate(a, old), PlanNode::Aggregate(x, new)) => {
            compare_aggregations(old, new).and(compare_nodes(a, x, false))
        }
        (PlanNode::Final(a, _), PlanNode::Final(x, _)) => compare_nodes(a, x, true),
        (PlanNode::JoinStreams(a, b, old), PlanNode::JoinStreams(x, y, new)) => {
            join(old == new, (a, b), (x, y))
        }
        (PlanNode::Lookup(a, b, old), PlanNode::Lookup(x, y, new))
        | (PlanNode::JoinTables(a, b, old), PlanNode::JoinTables(x, y, new)) => {
            join(old == new, (a, b), (x, y))
        }
        (PlanNode::JoinForeign(a, b, old), PlanNode::JoinForeign(x, y, new)) => join(
            old.layout == new.layout && old.foreign == new.foreign,
            (a, b),
            (x, y),
        ),
        _ => Err("it adds or removes a step with state or a repartitioning"),
    }
}

fn compare_aggregations(old: &Aggregation, new: &Aggregation) -> CheckResult {
    require_same(old.window == new.window, "it has other windows")?;
    require_same(
        old.calls == new.calls,
        "it has other aggregate functions, or has them in another order",
    )
}

fn compare_sources(old: &DataSource, new: &DataSource, is_stored: bool) -> CheckResult {
    let keys = old.key == new.key && old.key_format == new.key_format && old.window == new.window;
    require_same(
        old.topic == new.topic && keys,
        "a source has another topic or key by now",
    )?;
    let fits = if is_stored {
        old.value == new.value && old.headers == new.headers
    } else {
        new.value.starts_with(&old.value)
    };
    require_same(
        fits,
        "a source has other columns by now than the rows that were read",
    )
}
