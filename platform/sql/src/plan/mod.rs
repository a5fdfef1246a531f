//! Converts statements to plans. A [`QueryPlan`] is a tree of [`PlanNode`]s with the sources at its leaves; `engine` runs it.
//!
//! `node` defines the tree; `properties` parses WITH clauses; `relation` plans FROM, `join` JOIN, `grouping` GROUP BY,
//! `projection` SELECT, and `query` combines them; `create` plans changes of streams and tables, `replace`
//! checks CREATE OR REPLACE, `copartition` repartitions the sources that are read by key,
//! `pull` checks pull queries, and `explain` prints a plan.

mod clause;
mod copartition;
mod create;
mod explain;
mod grouping;
mod join;
mod node;
mod projection;
mod properties;
pub(crate) mod pull;
mod query;
mod relation;
mod replace;

pub(crate) use clause::QueryTarget;
pub(crate) use create::{TopicSpec, alter, create_as, create_source, formats, insert_into};
pub(crate) use node::{
    Aggregation, ForeignKeyJoin, JoinLayout, KeyColumn, PlanNode, QueryPlan, Repartition, Sink, SourceNode,
    StreamJoin, Suppression, WindowSpan, WindowSpec,
};
pub(crate) use properties::WithProperties;
pub(crate) use query::plan;
pub(crate) use replace::check_replacement;
