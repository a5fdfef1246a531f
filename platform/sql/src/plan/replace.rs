//! Decides whether a query can take over the state, the internal topics and the offsets of the one that it replaces.

use super::node::{Aggregation, Node, Plan, Sink};
use crate::catalog::Source;

type Checked = Result<(), &'static str>;

fn same(is_same: bool, what: &'static str) -> Checked {
    is_same.then_some(()).ok_or(what)
}

/// Conditions and the expressions of the SELECT list may change, and columns may be appended.
///
/// # Errors
/// A description of any other change.
pub fn check_replacement((old, old_sink): (&Plan, &Sink), (new, new_sink): (&Plan, &Sink)) -> Checked {
    same(old.sources == new.sources, "it reads other streams or tables")?;
    nodes(&old.root, &new.root, false)?;
    same(old_sink.topic == new_sink.topic, "it writes to another topic")?;
    let formats =
        old_sink.key_format == new_sink.key_format && old_sink.value_format == new_sink.value_format;
    same(formats, "it writes in another format")?;
    same(
        old_sink.key == new_sink.key && old_sink.key_order == new_sink.key_order,
        "its key has other columns",
    )?;
    same(
        new_sink.value.starts_with(&old_sink.value),
        "it removes, renames, reorders or retypes columns of its result",
    )
}

/// The first node that affects the state. `is_stored`: the node's rows end up in the state, or in an internal
/// topic.
fn relevant(node: &Node, is_stored: bool) -> &Node {
    match node {
        Node::Filter(inner, _) => relevant(inner, is_stored),
        Node::Select(inner, _) | Node::Explode(inner, _) if !is_stored => relevant(inner, is_stored),
        node => node,
    }
}

fn nodes(old: &Node, new: &Node, is_stored: bool) -> Checked {
    let join = |is_same, (a, b): (&Node, &Node), (x, y): (&Node, &Node)| {
        same(is_same, "its join has another type, window, key or columns")?;
        nodes(a, x, true).and(nodes(b, y, true))
    };
    match (relevant(old, is_stored), relevant(new, is_stored)) {
        (Node::Read(old), Node::Read(new)) => sources(&old.source, &new.source, is_stored),
        (Node::Keep(a) | Node::KeepMatching(a, _), Node::Keep(x) | Node::KeepMatching(x, _))
        | (Node::Repartition(a, _), Node::Repartition(x, _)) => nodes(a, x, true),
        (Node::Rekey(a, old), Node::Rekey(x, new)) | (Node::Select(a, old), Node::Select(x, new)) => {
            same(old == new, "it groups, joins or partitions by other expressions")?;
            nodes(a, x, is_stored)
        }
        (Node::Aggregate(a, old), Node::Aggregate(x, new)) => aggregations(old, new).and(nodes(a, x, false)),
        (Node::Final(a, _), Node::Final(x, _)) => nodes(a, x, true),
        (Node::JoinStreams(a, b, old), Node::JoinStreams(x, y, new)) => join(old == new, (a, b), (x, y)),
        (Node::Lookup(a, b, old), Node::Lookup(x, y, new))
        | (Node::JoinTables(a, b, old), Node::JoinTables(x, y, new)) => join(old == new, (a, b), (x, y)),
        (Node::JoinForeign(a, b, old), Node::JoinForeign(x, y, new)) => join(
            old.layout == new.layout && old.foreign == new.foreign,
            (a, b),
            (x, y),
        ),
        _ => Err("it adds or removes a step with state or a repartitioning"),
    }
}

fn aggregations(old: &Aggregation, new: &Aggregation) -> Checked {
    same(old.window == new.window, "it has other windows")?;
    same(
        old.calls == new.calls,
        "it has other aggregate functions, or has them in another order",
    )
}

fn sources(old: &Source, new: &Source, is_stored: bool) -> Checked {
    let keys = old.key == new.key && old.key_format == new.key_format && old.window == new.window;
    same(
        old.topic == new.topic && keys,
        "a source has another topic or key by now",
    )?;
    let fits = if is_stored {
        old.value == new.value && old.headers == new.headers
    } else {
        new.value.starts_with(&old.value)
    };
    same(
        fits,
        "a source has other columns by now than the rows that were read",
    )
}
