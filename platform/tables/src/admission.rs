//! Decides whether there is memory for another table, and reports those without it. They have no thread that could do so.

use klamm_client::{Cluster, Error};
use klamm_support::memory;
use klamm_support::memory::{MemoryPermit, MemoryPressure, OutOfMemory, TABLE_TASKS};

use crate::context::TableContext;
use crate::status_log::{self, TableSpec, TableStatus};

/// The memory of a table beside its records and rows: its thread, its schema, and its connections at both ends.
const WRITER_BYTES: usize = 256 << 10;

/// A table without a writer.
#[derive(Clone)]
pub(crate) struct WaitingTable {
    pub spec: TableSpec,
    pub reason: String,
}

/// The permit for another writer. None starts under pressure: it would grow later, and never give that memory back.
pub(crate) fn admit() -> Result<MemoryPermit, OutOfMemory> {
    memory::check_pressure(MemoryPressure::High)?;
    TABLE_TASKS.admit(WRITER_BYTES)
}

/// Publishes each table's reason as its error. The caller must hold [`TableContext::reporting`].
pub(crate) async fn report(node: &TableContext, tables: &[WaitingTable]) -> Result<(), Error> {
    let cluster = &Cluster::connect(node.config.cluster.clone()).await?;
    let (mut topics, mut status_log) = (node.topics.subscribe(), node.status_log.subscribe());
    drop(topics.wait_for(|topics| topics.has_board).await);
    let end = status_log::end(cluster).await?;
    drop(status_log.wait_for(|status_log| status_log.next >= end).await);
    let producer = status_log::producer(cluster);
    for WaitingTable { spec, reason } in tables {
        let status = TableStatus {
            error: Some(reason.clone()),
            is_refused: true,
            ..status_log.borrow().resumed(spec, node.config.node_id)
        };
        let is_known = status_log.borrow().latest(&spec.folder) == Some(&status);
        // A status would bring back a table that was forgotten with its topic.
        if !is_known && (node.config.id_of)(&spec.topic).as_ref() == Some(&spec.topic_id) {
            tracing::warn!("the table of {} is not up to date: {reason}", spec.topic);
            status_log::publish(&producer, status.key(), serde_json::to_string(&status).ok()).await?;
        }
    }
    Ok(())
}
