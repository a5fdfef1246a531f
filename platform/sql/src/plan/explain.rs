//! A plan as text, for EXPLAIN: one step a line, above the steps that it reads.

use super::node::{Aggregation, Node};
use crate::language::WindowShape;

impl Node {
    /// This node and all below it.
    pub fn explain(&self, depth: usize) -> String {
        let (name, about, inputs) = match self {
            Node::Read(read) => (
                "SOURCE",
                format!("{}, from topic {}", read.source.name, read.source.topic),
                vec![],
            ),
            Node::Keep(inner) => (
                "MATERIALIZE",
                "state: the row of each key".to_owned(),
                vec![inner],
            ),
            Node::KeepMatching(inner, _) => ("FILTER", "state: the rows that match".to_owned(), vec![inner]),
            Node::Filter(inner, _) => ("FILTER", String::new(), vec![inner]),
            Node::Select(inner, _) => ("PROJECT", String::new(), vec![inner]),
            Node::Explode(inner, _) => ("FLAT_MAP", String::new(), vec![inner]),
            Node::Rekey(inner, _) => ("REKEY", String::new(), vec![inner]),
            Node::Repartition(inner, topic) => {
                ("REPARTITION", format!("through {}", topic.name), vec![inner])
            }
            Node::Aggregate(inner, aggregation) => ("AGGREGATE", aggregation.explain(), vec![inner]),
            Node::Final(inner, _) => (
                "SUPPRESS",
                "state: the row of each open window".to_owned(),
                vec![inner],
            ),
            Node::JoinStreams(left, right, join) => {
                let about = format!(
                    "{:?} join of streams, from {} ms before to {} ms after, grace {} ms; state: the rows of that time",
                    join.layout.kind, join.before_ms, join.after_ms, join.grace_ms
                );
                ("JOIN", about, vec![left, right])
            }
            Node::Lookup(left, right, join) => (
                "JOIN",
                format!("{:?} join of a stream with a table", join.kind),
                vec![left, right],
            ),
            Node::JoinTables(left, right, join) => (
                "JOIN",
                format!("{:?} join of tables", join.kind),
                vec![left, right],
            ),
            Node::JoinForeign(left, right, join) => {
                let about = format!(
                    "{:?} join by a foreign key; state: subscriptions and results",
                    join.layout.kind
                );
                ("JOIN", about, vec![left, right])
            }
        };
        let line = format!("{} > [ {name} ] {about}", "  ".repeat(depth));
        let below: String = inputs.iter().map(|input| input.explain(depth + 1)).collect();
        format!("{}\n{below}", line.trim_end())
    }
}

impl Aggregation {
    fn explain(&self) -> String {
        let names: Vec<_> = self.calls.iter().map(|call| call.name).collect();
        let state = format!("state: {} of each key", names.join(", "));
        let Some(window) = self.window else { return state };
        let shape = match window.shape {
            WindowShape::Tumbling { size_ms } => format!("window of {size_ms} ms"),
            WindowShape::Hopping { size_ms, advance_ms } => {
                format!("window of {size_ms} ms every {advance_ms} ms")
            }
            WindowShape::Session { gap_ms } => format!("session with a gap of {gap_ms} ms"),
        };
        format!(
            "{state} and {shape}, grace {} ms, retention {} ms",
            window.grace_ms, window.retention_ms
        )
    }
}
