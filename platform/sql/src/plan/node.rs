//! [`QueryPlan`]: a tree of steps.

use crate::catalog::{DataSource, TimestampColumn, WindowKind};
use crate::expression::CompiledExpr;
use crate::format::{Column, Format};
use crate::function::{aggregate, table};
use crate::language::{JoinKind, SourceKind, WindowShape};

/// The plan of a query, and its result columns.
#[derive(Clone, Debug)]
pub(crate) struct QueryPlan {
    pub root: PlanNode,
    pub kind: SourceKind,
    pub key: Vec<Column>,
    /// The index in the record's key for each column of `key`.
    pub key_order: Vec<usize>,
    pub value: Vec<Column>,
    pub window: Option<WindowKind>,
    /// The key format of the first source: the default for the sink.
    pub key_format: Format,
    pub value_format: Format,
    /// All streams and tables that the query reads.
    pub sources: Vec<String>,
    pub limit: Option<u64>,
    /// For a client that receives tombstones: the columns of `value` that a tombstone still has, and where in the key
    /// they come from.
    pub tombstone: Option<Vec<Option<KeyColumn>>>,
}

/// A part of the key that identifies a row of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyColumn {
    /// The key column with this index.
    Part(usize),
    WindowStart,
    WindowEnd,
}

/// A node of a query plan. Its output is the input of exactly one other node.
#[derive(Clone, Debug)]
pub(crate) enum PlanNode {
    Read(Box<SourceNode>),
    /// Stores the rows of a table, so that changes include the previous row, and joins can look up rows.
    Materialize(Box<PlanNode>),
    /// Stores the rows of a table that match a condition, so that a tombstone can be emitted when a row stops matching.
    MaterializeMatching(Box<PlanNode>, CompiledExpr),
    /// Keeps the rows that match a condition.
    Filter(Box<PlanNode>, CompiledExpr),
    /// Replaces the columns, but not the key.
    Select(Box<PlanNode>, Vec<CompiledExpr>),
    /// Appends the columns of table functions; makes as many rows as the longest result.
    Explode(Box<PlanNode>, Vec<table::TableFunctionCall>),
    /// Replaces the key. If the new key cannot be computed, the row gets a null key.
    Rekey(Box<PlanNode>, Vec<CompiledExpr>),
    /// Sends rows through a topic to the task for their key.
    Repartition(Box<PlanNode>, Repartition),
    Aggregate(Box<PlanNode>, Box<Aggregation>),
    /// Returns the last state of each window, once it closes.
    Final(Box<PlanNode>, Suppression),
    JoinStreams(Box<PlanNode>, Box<PlanNode>, StreamJoin),
    /// Joins a stream with a table.
    Lookup(Box<PlanNode>, Box<PlanNode>, JoinLayout),
    JoinTables(Box<PlanNode>, Box<PlanNode>, JoinLayout),
    /// Joins two tables, where a column of the left one is the key of the right one.
    JoinForeign(Box<PlanNode>, Box<PlanNode>, ForeignKeyJoin),
}

impl PlanNode {
    /// Whether its output is the changes of a table.
    pub(crate) fn is_table(&self) -> bool {
        match self {
            PlanNode::Read(read) => read.source.kind == SourceKind::Table,
            PlanNode::Filter(inner, _)
            | PlanNode::Select(inner, _)
            | PlanNode::Rekey(inner, _)
            | PlanNode::Repartition(inner, _) => inner.is_table(),
            PlanNode::Explode(..) | PlanNode::JoinStreams(..) | PlanNode::Lookup(..) => false,
            PlanNode::Materialize(_)
            | PlanNode::MaterializeMatching(..)
            | PlanNode::Aggregate(..)
            | PlanNode::Final(..)
            | PlanNode::JoinTables(..)
            | PlanNode::JoinForeign(..) => true,
        }
    }

    /// The node whose rows the result has, apart from conditions and the SELECT list.
    pub(crate) fn result_node(&self) -> &PlanNode {
        match self {
            PlanNode::Filter(inner, _) | PlanNode::Select(inner, _) => inner.result_node(),
            node => node,
        }
    }

    /// Whether the result is an aggregate that writes its rows while they change, as it does without EMIT FINAL.
    pub(crate) fn is_running_aggregate(&self) -> bool {
        matches!(self.result_node(), PlanNode::Aggregate(..))
    }

    /// The span of the windows in which a plan aggregates its result.
    pub(crate) fn window_span(&self) -> Option<WindowSpan> {
        let window = match self {
            PlanNode::Filter(inner, _) | PlanNode::Select(inner, _) | PlanNode::Final(inner, _) => {
                return inner.window_span();
            }
            PlanNode::Aggregate(_, aggregation) => aggregation.window?,
            _ => return None,
        };
        let size_ms = match window.shape {
            WindowShape::Tumbling { size_ms } | WindowShape::Hopping { size_ms, .. } => size_ms,
            WindowShape::Session { gap_ms } => gap_ms,
        };
        Some(WindowSpan {
            size_ms,
            open_ms: size_ms.saturating_add(window.grace_ms),
        })
    }
}

#[derive(Clone, Debug)]
pub(crate) struct SourceNode {
    pub source: DataSource,
}

#[derive(Clone, Debug)]
pub(crate) struct Repartition {
    /// The suffix of the topic's name.
    pub name: String,
    pub format: Format,
    pub key: Vec<Column>,
    /// Whether rows keep the windows of their keys.
    pub keeps_windows: bool,
}

/// Groups rows with the same key. The result has the key's columns, the results, and the bounds of the window.
#[derive(Clone, Debug)]
pub(crate) struct Aggregation {
    pub calls: Vec<aggregate::AggregateCall>,
    pub window: Option<WindowSpec>,
    /// Whether the input is a table, whose rows can be deleted.
    pub from_table: bool,
}

/// The windows of an aggregation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WindowSpec {
    pub shape: WindowShape,
    pub grace_ms: i64,
    /// How long a window can be queried.
    pub retention_ms: i64,
}

/// How long a window lasts after the time of a row in it, at most.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WindowSpan {
    /// Until it ends.
    pub size_ms: i64,
    /// Until its grace period is over too.
    pub open_ms: i64,
}

/// The parameters of EMIT FINAL: a window's result is emitted after this grace period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Suppression {
    pub grace_ms: i64,
    /// The size of a window, or the gap of a session.
    pub size_ms: i64,
    /// The number of functions in the aggregate before it.
    pub functions: usize,
}

/// The result columns of a join: those of the left row, those of the right row, and the key if neither has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct JoinLayout {
    pub kind: JoinKind,
    pub left: usize,
    pub right: usize,
    pub with_key: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct StreamJoin {
    pub layout: JoinLayout,
    pub before_ms: i64,
    pub after_ms: i64,
    pub grace_ms: i64,
    /// Whether an unmatched row is held back until its join window closes. Otherwise it is emitted at once.
    pub waits: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct ForeignKeyJoin {
    pub layout: JoinLayout,
    /// The key of the right table, computed from the left row.
    pub foreign: CompiledExpr,
    /// The repartition topics that carry subscriptions to the right table's task, and responses back.
    pub subscription: Repartition,
    pub response: Repartition,
}

/// The topic for the result, and its formats.
#[derive(Clone, Debug)]
pub(crate) struct Sink {
    pub topic: String,
    pub key_format: Format,
    pub value_format: Format,
    pub key: Vec<Column>,
    pub key_order: Vec<usize>,
    pub value: Vec<Column>,
    pub window: Option<WindowKind>,
    pub timestamp: Option<TimestampColumn>,
}
