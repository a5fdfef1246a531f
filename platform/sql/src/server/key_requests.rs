//! Brings [`KeyRequest`]s to the tasks of a query, through the query's topic of offsets.
//!
//! Any task may have the key in its state, so each gets a record of its own. The task deletes that record in the transaction
//! in which it carries the request out. So a request takes effect exactly once, wherever the task runs by then, and compaction
//! removes the key afterwards. A request counts only once a command has announced its id. So one whose statement has failed
//! before that cannot take effect later.
//!
//! ```text
//! key request:ID:NUMBER:PARTITION   the request for one key, for the task of that partition which writes the result
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use bytes::Bytes;
use klamm_client::consumer::{ConsumedRecord, StartPosition};
use klamm_client::producer::ProducerRecord;
use klamm_client::{Cluster, Error};
use klamm_support::clock::unix_ms;

use super::names::offsets_topic;
use super::partition_group;
use super::saved_offsets::read_committed;
use crate::engine::KeyRequest;

const KEY_PREFIX: &str = "request:";

/// After this time, no command announces a request any more.
const ABANDONED_AFTER_MS: i64 = 3_600_000;

/// A request that its task has yet to carry out.
pub(crate) struct OpenRequest {
    pub partition: i32,
    /// `None` if no command has announced it, so that only its record is to be deleted.
    pub request: Option<KeyRequest>,
    /// The tombstone for the task's transaction.
    pub receipt: ProducerRecord,
}

/// The record for one task. `id` must be unique in the query, and `number` among the keys with that id.
pub(crate) fn request_record(
    query: &str,
    id: u64,
    number: usize,
    partition: i32,
    request: &KeyRequest,
) -> ProducerRecord {
    ProducerRecord {
        value: Some(request.encode().into()),
        ..tombstone(
            query,
            format!("{KEY_PREFIX}{id:016x}:{number}:{partition}").into(),
        )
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
pub(crate) async fn load(
    cluster: &Cluster,
    query: &str,
    announced: &BTreeSet<u64>,
) -> Result<Vec<OpenRequest>, Error> {
    let mut latest = BTreeMap::new();
    let keep = |record: ConsumedRecord| {
        let key = str::from_utf8(record.key.as_deref().unwrap_or_default()).unwrap_or_default();
        if key.starts_with(KEY_PREFIX) {
            match open_request(query, key, &record, announced, unix_ms()) {
                Some(open) => latest.insert(key.to_owned(), (record.offset, open)),
                None => latest.remove(key),
            };
        }
        ControlFlow::Continue(())
    };
    read_committed(cluster, &[(offsets_topic(query), 0)], keep).await?;
    let mut open = Vec::from_iter(latest.into_values());
    open.sort_by_key(|(offset, _)| *offset);
    Ok(open.into_iter().map(|(_, open)| open).collect())
}

/// `None` for a receipt, and for a request whose command may still come.
fn open_request(
    query: &str,
    key: &str,
    record: &ConsumedRecord,
    announced: &BTreeSet<u64>,
    now_ms: i64,
) -> Option<OpenRequest> {
    let request = KeyRequest::decode(record.value.as_deref()?)?;
    let id = u64::from_str_radix(key.split(':').nth(1)?, 16).ok()?;
    let is_announced = announced.contains(&id);
    let open = OpenRequest {
        partition: key.rsplit(':').next()?.parse().ok()?,
        request: is_announced.then_some(request),
        receipt: tombstone(query, key.to_owned().into()),
    };
    (is_announced || now_ms.saturating_sub(record.timestamp_ms) >= ABANDONED_AFTER_MS).then_some(open)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::{Value, encode_row};

    #[test]
    fn a_request_that_no_command_has_announced_is_never_carried_out() {
        let request = KeyRequest::decode(&encode_row(&[Value::text("delete"), Value::Integer(1)])).unwrap();
        let written = request_record("Q", 0xab, 0, 3, &request);
        let record = ConsumedRecord {
            topic: written.topic,
            partition: 0,
            offset: 0,
            timestamp_ms: 0,
            key: written.key,
            value: written.value,
            headers: Vec::new(),
        };
        let key = str::from_utf8(record.key.as_deref().unwrap()).unwrap();
        let open = |id, now_ms| {
            open_request("Q", key, &record, &[id].into(), now_ms).map(|open| (open.partition, open.request))
        };
        assert_eq!(open(0xab, ABANDONED_AFTER_MS), Some((3, Some(request))));
        assert_eq!(open(0xcd, 1), None);
        assert_eq!(open(0xcd, ABANDONED_AFTER_MS), Some((3, None)));
    }
}
