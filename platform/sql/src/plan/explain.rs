//! Prints a plan for EXPLAIN: one step on each line, followed by its inputs.

use super::node::{Aggregation, PlanNode};
use crate::language::WindowShape;

impl PlanNode {
    /// Prints this node and its inputs.
    pub(crate) fn explain(&self, depth: usize) -> String {
        let (name, description, inputs) = match self {
            PlanNode::Read(read) => (
                "SOURCE",
                format!("{}, from topic {}", read.source.name, read.source.topic),
                vec![],
            ),
            PlanNode::Materialize(inner) => (
                "MATERIALIZE",
                "state: the row of each key".to_owned(),
                vec![inner],
            ),
            PlanNode::MaterializeMatching(inner, _) => {
                ("FILTER", "state: the rows that match".to_owned(), vec![inner])
            }
            PlanNode::Filter(inner, _) => ("FILTER", String::new(), vec![inner]),
            PlanNode::Select(inner, _) => ("PROJECT", String::new(), vec![inner]),
            PlanNode::Explode(inner, _) => ("FLAT_MAP", String::new(), vec![inner]),
            PlanNode::Rekey(inner, _) => ("REKEY", String::new(), vec![inner]),
            PlanNode::Repartition(inner, topic) => {
                ("REPARTITION", format!("through {}", topic.name), vec![inner])
            }
            PlanNode::Aggregate(inner, aggregation) => ("AGGREGATE", aggregation.explain(), vec![inner]),
            PlanNode::Final(inner, _) => (
                "SUPPRESS",
                "state: the row of each open window".to_owned(),
                vec![inner],
            ),
            PlanNode::JoinStreams(left, right, join) => {
                let description = format!(
                    "{:?} join of streams, from {} ms before to {} ms after, grace {} ms; state: the rows of that time",
                    join.layout.kind, join.before_ms, join.after_ms, join.grace_ms
                );
                ("JOIN", description, vec![left, right])
            }
            PlanNode::Lookup(left, right, join) => (
                "JOIN",
                format!("{:?} join of a stream with a table", join.kind),
                vec![left, right],
            ),
            PlanNode::JoinTables(left, right, join) => (
                "JOIN",
                format!("{:?} join of tables", join.kind),
                vec![left, right],
            ),
            PlanNode::JoinForeign(left, right, join) => {
                let description = format!(
                    "{:?} join by a foreign key; state: subscriptions and results",
                    join.layout.kind
                );
                ("JOIN", description, vec![left, right])
            }
        };
        let line = format!("{} > [ {name} ] {description}", "  ".repeat(depth));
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
