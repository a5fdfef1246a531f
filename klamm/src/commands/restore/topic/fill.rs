//! Reads the records of a topic in a backup, and writes them into a mirror with their old offsets.

use std::sync::atomic::Ordering;
use std::time::Duration;

use klamm_cli::Failure;
use klamm_client::{Cluster, Error};
use klamm_consensus::record::TopicCreated;
use klamm_protocol::messages::mirror_records::MirrorRecordsRequest;
use klamm_protocol::record::Batch;
use klamm_protocol::{ErrorCode, Records, Str, Uuid};
use klamm_restore::{Backup, Progress};
use tokio::runtime::Runtime;

use super::retention::Extent;
use super::to_failure;

/// Longer than a broker waits for replicas.
const APPEND_TIMEOUT: Duration = Duration::from_secs(40);

/// Reads all records of a topic, so that [`Backup::losses`] has its missing and damaged objects.
pub(crate) fn verify(backup: &Backup, topic: &TopicCreated, progress: &Progress) -> Result<(), Failure> {
    progress
        .all
        .store(backup.bytes_of(topic).map_err(to_failure)?, Ordering::Relaxed);
    for log in backup.logs_of(topic).map_err(to_failure)? {
        let mut records = backup.records_of(topic, log, log.start);
        while let Some(batches) = records.read().map_err(to_failure)? {
            let bytes: usize = batches.iter().map(Batch::size).sum();
            progress.done.fetch_add(bytes as u64, Ordering::Relaxed);
        }
    }
    Ok(())
}

/// Fails if the user may not write into a mirror. The request names no topic, so it changes nothing.
pub(crate) async fn check_right(cluster: &Cluster) -> Result<(), Error> {
    let code = cluster
        .call_any(&MirrorRecordsRequest::default())
        .await?
        .error_code;
    match code {
        ErrorCode::CLUSTER_AUTHORIZATION_FAILED => Error::check(
            || "a restore needs CLUSTER_ACTION on the cluster".to_owned(),
            code,
            None,
        ),
        _ => Ok(()),
    }
}

/// Writes the records of a backup's topic into a mirror.
pub(crate) fn fill(
    runtime: &Runtime,
    cluster: &Cluster,
    (backup, topic): (&Backup, &TopicCreated),
    (name, topic_id): (&Str, Uuid),
    progress: &Progress,
) -> Result<Extent, Failure> {
    progress
        .all
        .store(backup.bytes_of(topic).map_err(to_failure)?, Ordering::Relaxed);
    let mut extent = Extent::default();
    for log in backup.logs_of(topic).map_err(to_failure)? {
        let mut request = MirrorRecordsRequest {
            topic_id,
            partition: log.partition,
            fetch_offset: log.start,
            log_start_offset: log.start,
            records: None,
        };
        runtime.block_on(append(cluster, name, &request))?;
        let (mut records, mut log_bytes) = (backup.records_of(topic, log, log.start), 0);
        while let Some(mut batches) = records.read().map_err(to_failure)? {
            let bytes = batches.iter().map(Batch::size).sum::<usize>() as u64;
            let times = batches.iter().map(|batch| batch.header().max_timestamp_ms);
            extent.oldest_ms = times.filter(|ms| *ms >= 0).chain(extent.oldest_ms).min();
            log_bytes += bytes;
            while !batches.is_empty() {
                request.records = Some(Records::from_parts(
                    batches.iter().flat_map(Batch::parts).collect(),
                ));
                let end = runtime.block_on(append(cluster, name, &request))?;
                if end <= request.fetch_offset {
                    return Err(Failure::Message(format!(
                        "{name}-{} has lost records",
                        log.partition
                    )));
                }
                // The broker may take only the first ones.
                batches.retain(|batch| batch.header().last_offset() >= end);
                request.fetch_offset = end;
            }
            progress.done.fetch_add(bytes, Ordering::Relaxed);
        }
        extent.partition_bytes = extent.partition_bytes.max(log_bytes);
    }
    Ok(extent)
}

/// Appends batches, and returns the log end offset. If an earlier attempt has appended them already, that offset is
/// beyond them.
async fn append(cluster: &Cluster, name: &Str, request: &MirrorRecordsRequest) -> Result<i64, Error> {
    let attempt = || async {
        cluster.refresh(Some(std::slice::from_ref(name)), false).await?;
        let leader = cluster.leader(name, request.partition).await?;
        let response = cluster.call_within(leader, request, APPEND_TIMEOUT).await?;
        if response.error_code != ErrorCode::OFFSET_OUT_OF_RANGE {
            let what = || format!("writing to {name}-{}", request.partition);
            Error::check(what, response.error_code, response.error_message.as_ref())?;
        }
        Ok(response.log_end_offset)
    };
    cluster.retrying(attempt).await
}
