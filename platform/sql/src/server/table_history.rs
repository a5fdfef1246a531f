//! Refuses a join whose stream has rows from a time for which a table's query has left out versions.
//!
//! A query writes every version of its table in the order of time, so that a join may be created at any moment. The exceptions
//! would cost too much: large rows, windows, and a record cache that the user has set. The query's tasks note in their
//! offsets up to which time they have made one.

use klamm_client::admin::TimeSpec;
use klamm_client::{Admin, Cluster};
use klamm_protocol::Str;

use super::error::ServerError;
use super::names::group_id;
use super::services::QueryServices;
use super::topic_reads::offsets_of;
use super::watermark::InputProgress;
use crate::catalog::DataSource;
use crate::engine::Topology;
use crate::language::SourceKind;
use crate::metastore::PersistentQuery;

/// Checks a query that reads its streams from their first rows.
///
/// # Errors
/// If one of those rows would not find a table as it was at its time.
pub(crate) async fn check_table_history(
    services: &QueryServices,
    topology: &Topology,
) -> Result<(), ServerError> {
    let sources = topology.inputs.iter().filter_map(|input| input.from.source());
    let (tables, streams): (Vec<_>, Vec<_>) = sources.partition(|source| source.kind == SourceKind::Table);
    let metastore = services.metastore.borrow().clone();
    let is_table_writer = |source: &DataSource, writer: &PersistentQuery| {
        source.kind == SourceKind::Table && writer.plan.kind == SourceKind::Table
    };
    let writers = Vec::from_iter(tables.iter().flat_map(|table| {
        let writers = metastore.queries_upstream_of(table, is_table_writer);
        writers.into_iter().map(move |writer| (table, writer))
    }));
    if streams.is_empty() || writers.is_empty() {
        return Ok(());
    }
    // The user need not have any rights for the groups of other queries.
    let admin = Admin::new(Cluster::connect_through(&services.server_pool()).await?);
    for (table, writer) in writers {
        let committed = admin.committed(&group_id(&writer.id)).await?;
        let progress = committed.values().filter_map(InputProgress::decode);
        // A query that is paused, or runs on a node of the previous release, has not noted anything yet.
        let untracked_ms = |progress: &InputProgress| {
            progress
                .stream_time_ms
                .filter(|_| progress.has_untracked_versions())
        };
        let Some(until_ms) = progress
            .filter_map(|progress| progress.merged_until_ms.or(untracked_ms(&progress)))
            .max()
        else {
            continue;
        };
        for stream in &streams {
            if has_rows_before(&admin, stream, until_ms).await? {
                return Err(ServerError::Message(format!(
                    "The existing rows of `{}` would not find `{}` as it was at their times, because the table's topic lacks \
                     earlier versions. To join only new rows, run SET 'auto.offset.reset'='latest'; first. To join all rows, \
                     create the table again. If it has windows or large rows, run SET 'cache.max.bytes.buffering'='0'; first.",
                    stream.name, table.name
                )));
            }
        }
    }
    Ok(())
}

/// Whether a partition of a stream begins before a time. Brokers do not know the times of a TIMESTAMP column, so any row
/// counts then.
async fn has_rows_before(admin: &Admin, stream: &DataSource, time_ms: i64) -> Result<bool, ServerError> {
    let topic = Str::from(stream.topic.as_str());
    let starts = offsets_of(admin, &topic, TimeSpec::Earliest).await?;
    let ends = offsets_of(admin, &topic, TimeSpec::Latest).await?;
    let later = offsets_of(admin, &topic, TimeSpec::Since(time_ms)).await?;
    Ok(starts.iter().any(|(partition, start)| {
        let later = later.get(partition).filter(|_| stream.timestamp.is_none());
        Some(start) < later.or(ends.get(partition))
    }))
}
