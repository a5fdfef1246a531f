//! What the server has said about tables, where the binlog does not tell enough. Pure.

use std::collections::BTreeMap;

use super::definition::TableDefinition;
use crate::jdbc::TableId;

/// A table's current definition on the server.
#[derive(Default)]
pub(crate) struct DefinitionLookup {
    pub definition: Option<TableDefinition>,
    /// Whether no statement ahead in the log has changed it.
    pub is_proven: bool,
    /// Whether a CREATE ... IF NOT EXISTS is ahead. The log does not say whether that had an effect.
    pub may_be_created_later: bool,
}

/// A row of `information_schema.TABLES`.
#[derive(Default)]
pub(crate) struct TableStatus {
    /// False also for a table that the user may not see.
    pub exists: bool,
    pub is_view: bool,
    /// Whether it has the engine MEMORY.
    pub is_in_memory: bool,
    /// When it was created or last rebuilt, in seconds since 1970.
    pub created_s: Option<u64>,
}

/// The results of the queries for one event.
#[derive(Default)]
pub(crate) struct ServerLookups {
    pub definitions: BTreeMap<TableId, DefinitionLookup>,
    pub statuses: BTreeMap<TableId, TableStatus>,
}
