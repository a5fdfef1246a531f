//! Brings [`KeyRequest`]s to the tasks of a query, through the query's topic of offsets.
//!
//! Any task may have the key in its state, so each gets a record of its own. The task deletes that record in the transaction
//! in which it carries the request out. So a request takes effect exactly once, wherever the task runs by then, and compaction
//! removes the key afterwards. Workers read the topic only when a command tells them to.
//!
//! ```text
//! key request:ID:PARTITION   the request, for the task of that partition which writes the result
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use klamm_client::consumer::{ConsumedRecord, StartPosition};
use klamm_client::producer::ProducerRecord;
use klamm_client::{Cluster, Error};

use super::names::offsets_topic;
use super::partition_group;
use super::saved_offsets::read_committed;
use crate::engine::KeyRequest;

const KEY_PREFIX: &str = "request:";

/// A request that its task has yet to carry out.
pub(crate) struct OpenRequest {
    pub partition: i32,
    pub request: KeyRequest,
    /// The tombstone for the task's transaction.
    pub receipt: ProducerRecord,
}

/// The record for one task. `id` must be unique in the query.
pub(crate) fn request_record(query: &str, id: u64, partition: i32, request: &KeyRequest) -> ProducerRecord {
    ProducerRecord {
        value: Some(request.encode().into()),
        ..tombstone(query, format!("{KEY_PREFIX}{id:016x}:{partition}").into())
    }
}

fn tombstone(query: &str, key: Bytes) -> ProducerRecord {
    ProducerRecord {
        topic: offsets_topic(query),
        partition: Some(0),
        key: Some(key),
        ..Default::default()
    }
}

/// Returns the open requests of all tasks, the oldest first. The caller must have no open transaction.
pub(crate) async fn load(cluster: &Cluster, query: &str) -> Result<Vec<OpenRequest>, Error> {
    let mut latest = BTreeMap::new();
    let keep = |record: ConsumedRecord| {
        let key = str::from_utf8(record.key.as_deref().unwrap_or_default()).unwrap_or_default();
        if key.starts_with(KEY_PREFIX) {
            match record.value.as_deref().and_then(KeyRequest::decode) {
                Some(request) => latest.insert(key.to_owned(), (record.offset, request)),
                None => latest.remove(key),
            };
        }
        ControlFlow::Continue(())
    };
    read_committed(cluster, &[(offsets_topic(query), 0)], keep).await?;
    let mut open = Vec::from_iter(latest);
    open.sort_by_key(|(_, (offset, _))| *offset);
    let open = open.into_iter().filter_map(|(key, (_, request))| {
        Some(OpenRequest {
            partition: key.rsplit(':').next()?.parse().ok()?,
            request,
            receipt: tombstone(query, key.into()),
        })
    });
    Ok(open.collect())
}

/// Waits until the tasks have carried out the requests with these keys, of which none is before this offset.
pub(crate) async fn await_receipts(
    cluster: &Cluster,
    query: &str,
    offset: i64,
    mut keys: BTreeSet<Bytes>,
) -> Result<(), Error> {
    let start = ((offsets_topic(query), 0), StartPosition::Offset(offset));
    let mut consumer = partition_group::consumer(cluster, vec![start]);
    while !keys.is_empty() {
        for record in consumer.poll(Duration::from_secs(1)).await? {
            if let Some(key) = record.key.filter(|_| record.value.is_none()) {
                keys.remove(&key);
            }
        }
    }
    Ok(())
}
