//! [`Plan`]: a tree of steps.

use crate::catalog::{Source, TimestampColumn, WindowKind};
use crate::expression::Code;
use crate::format::{Column, Format};
use crate::function::{aggregate, table};
use crate::language::{JoinKind, SourceKind};

/// The plan of a query, and its result columns.
#[derive(Clone, Debug)]
pub struct Plan {
    pub root: Node,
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
    /// For a client that is told about deletions in a table: which columns of `value` a deleted row still has.
    pub tombstone: Option<Vec<Option<KeyColumn>>>,
}

/// A part of the key that identifies a row of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyColumn {
    /// By its index in the key.
    Part(usize),
    WindowStart,
    WindowEnd,
}

/// A step. Its output is the input of one other step.
#[derive(Clone, Debug)]
pub enum Node {
    Read(Box<Read>),
    /// Stores the rows of a table, so that changes include the row before, and joins can look up rows.
    Keep(Box<Node>),
    /// Stores the rows of a table that match a condition, so that a row that no longer does can be deleted.
    KeepMatching(Box<Node>, Code),
    /// Keeps the rows that match a condition.
    Filter(Box<Node>, Code),
    /// Replaces the columns, but not the key.
    Select(Box<Node>, Vec<Code>),
    /// Appends the columns of table functions; makes as many rows as the longest result.
    Explode(Box<Node>, Vec<table::Call>),
    /// Replaces the key. If the new key has no value, the row gets none.
    Rekey(Box<Node>, Vec<Code>),
    /// Sends rows through a topic to the task for their key.
    Repartition(Box<Node>, Repartition),
    Aggregate(Box<Node>, Box<Aggregation>),
    /// Returns the last state of each window, once it closes.
    Final(Box<Node>, Closing),
    JoinStreams(Box<Node>, Box<Node>, StreamJoin),
    /// Joins a stream with a table.
    Lookup(Box<Node>, Box<Node>, JoinLayout),
    JoinTables(Box<Node>, Box<Node>, JoinLayout),
    /// Joins two tables, where a column of the left one is the key of the right one.
    JoinForeign(Box<Node>, Box<Node>, ForeignJoin),
}

#[derive(Clone, Debug)]
pub struct Read {
    pub source: Source,
}

#[derive(Clone, Debug)]
pub struct Repartition {
    /// The suffix of the topic's name.
    pub name: String,
    pub format: Format,
    pub key: Vec<Column>,
}

/// Groups rows with the same key. The result has the key's columns, the results, and the bounds of the window.
#[derive(Clone, Debug)]
pub struct Aggregation {
    pub calls: Vec<aggregate::Call>,
    pub window: Option<Windows>,
    /// Whether the input is a table, whose rows can be deleted.
    pub from_table: bool,
}

/// The windows of an aggregation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Windows {
    pub shape: crate::language::WindowShape,
    pub grace_ms: i64,
    /// How long a window can be queried.
    pub retention_ms: i64,
}

/// When a window closes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Closing {
    pub grace_ms: i64,
}

/// The result columns of a join: those of the left row, those of the right row, and the key if neither has it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JoinLayout {
    pub kind: JoinKind,
    pub left: usize,
    pub right: usize,
    pub with_key: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamJoin {
    pub layout: JoinLayout,
    pub before_ms: i64,
    pub after_ms: i64,
    pub grace_ms: i64,
    /// Whether rows without a match wait until none can come; otherwise they are returned at once.
    pub waits: bool,
}

#[derive(Clone, Debug)]
pub struct ForeignJoin {
    pub layout: JoinLayout,
    /// The key of the right table, computed from the left row.
    pub foreign: Code,
    /// The topics to the task with the right table's row, and back.
    pub subscription: Repartition,
    pub response: Repartition,
}

/// The topic for the result, and its formats.
#[derive(Clone, Debug)]
pub struct Sink {
    pub topic: String,
    pub key_format: Format,
    pub value_format: Format,
    pub key: Vec<Column>,
    pub key_order: Vec<usize>,
    pub value: Vec<Column>,
    pub window: Option<WindowKind>,
    pub timestamp: Option<TimestampColumn>,
}
