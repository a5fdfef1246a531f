//! Makes a query independent of the partitioners that the producers of its sources use.
//!
//! Java's clients and SQL place keys by murmur2, and librdkafka by CRC32. One producer moves its keys when partitions are
//! added. So equal keys, of one topic or of two, are certain to meet in one task only if SQL has placed them.

use std::collections::BTreeSet;

use super::node::{PlanNode, Repartition};
use crate::catalog::DataSource;

/// The name of the repartition topic in a query with one source.
const SOURCE_REPARTITION: &str = "Source-repartition";

impl Repartition {
    fn of_source(name: String, source: &DataSource) -> Repartition {
        Repartition {
            name,
            format: source.key_format.clone(),
            key: source.key.clone(),
            keeps_windows: true,
        }
    }

    /// Whether it carries the rows of a query's only source, with their own keys and columns.
    pub(crate) fn keeps_source_rows(&self) -> bool {
        self.name == SOURCE_REPARTITION
    }
}

impl PlanNode {
    /// Sends the chosen sources through repartition topics, where the plan would read them by key as they are partitioned.
    /// Returns their names.
    pub(crate) fn repartition_sources(
        &mut self,
        is_chosen: impl Fn(&DataSource) -> bool,
    ) -> BTreeSet<String> {
        let Some(node) = self.keyed_input() else {
            return self.repartition_join_sources(is_chosen);
        };
        let Some(source) = node.filtered_source().filter(|source| is_chosen(source)) else {
            return BTreeSet::new();
        };
        let names = BTreeSet::from([source.name.clone()]);
        let repartition = Repartition::of_source(SOURCE_REPARTITION.to_owned(), source);
        *node = PlanNode::Repartition(Box::new(node.clone()), repartition);
        names
    }

    /// In a plan without joins, the node that reads a table, or the rows of a stream that is grouped by its key.
    fn keyed_input(&mut self) -> Option<&mut PlanNode> {
        if matches!(self, PlanNode::Read(_)) {
            return self.is_table().then_some(self);
        }
        match self {
            PlanNode::Aggregate(inner, _) => match inner.filtered_source().is_some() {
                true => Some(&mut **inner),
                false => inner.keyed_input(),
            },
            PlanNode::Materialize(inner)
            | PlanNode::MaterializeMatching(inner, _)
            | PlanNode::Filter(inner, _)
            | PlanNode::Select(inner, _)
            | PlanNode::Rekey(inner, _)
            | PlanNode::Repartition(inner, _)
            | PlanNode::Final(inner, _) => inner.keyed_input(),
            _ => None,
        }
    }

    /// The source of a node that only reads and filters.
    pub(super) fn filtered_source(&self) -> Option<&DataSource> {
        match self {
            PlanNode::Read(read) => Some(&read.source),
            PlanNode::Filter(inner, _) => inner.filtered_source(),
            _ => None,
        }
    }

    fn repartition_join_sources(&mut self, is_chosen: impl Fn(&DataSource) -> bool) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        let mut pending = vec![(self, false)];
        while let Some((node, is_join_side)) = pending.pop() {
            if let PlanNode::Read(read) = node {
                if is_join_side && is_chosen(&read.source) {
                    let name = format!("Join-source-{}-repartition", names.len());
                    let repartition = Repartition::of_source(name, &read.source);
                    names.insert(read.source.name.clone());
                    *node = PlanNode::Repartition(Box::new(node.clone()), repartition);
                }
                continue;
            }
            match node {
                PlanNode::Read(_) => {}
                PlanNode::Materialize(inner) => pending.push((inner, is_join_side)),
                PlanNode::MaterializeMatching(inner, _)
                | PlanNode::Filter(inner, _)
                | PlanNode::Select(inner, _)
                | PlanNode::Explode(inner, _)
                | PlanNode::Rekey(inner, _)
                | PlanNode::Repartition(inner, _)
                | PlanNode::Aggregate(inner, _)
                | PlanNode::Final(inner, _) => pending.push((inner, false)),
                PlanNode::JoinStreams(left, right, _)
                | PlanNode::Lookup(left, right, _)
                | PlanNode::JoinTables(left, right, _)
                | PlanNode::JoinForeign(left, right, _) => {
                    pending.push((right, true));
                    pending.push((left, true));
                }
            }
        }
        names
    }
}
