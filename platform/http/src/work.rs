//! The background work of a part. No client waits for it, so only metrics and health report its failures.

use std::sync::Arc;

/// Lists a part's work from memory. It neither waits nor starts anything.
pub type ListWork = Arc<dyn Fn() -> Vec<Work> + Send + Sync>;

/// A connector or a persistent query.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Work {
    /// Which of them.
    pub kind: WorkKind,
    /// Its name or id.
    pub name: String,
    /// Its running tasks; a query counts as one.
    pub running: usize,
    /// Whether it or one of its tasks has failed. The reason may quote records, so only the part's own port
    /// reports it.
    pub has_failed: bool,
}

/// The kinds of [`Work`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WorkKind {
    /// A connector of Connect.
    Connector,
    /// A persistent query of SQL.
    Query,
}
