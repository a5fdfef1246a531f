//! [`RecordQueue`]: the records that an instance has fetched and not yet delivered, and the JSON of a response.

use std::collections::{BTreeMap, VecDeque};
use std::io::Write;

use klamm_client::consumer::ConsumedRecord;
use klamm_formats::frame;
use klamm_formats::json::raw;
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use klamm_support::memory::{MemoryPermit, PROXY_RECORDS};

use crate::embedded::{Decoder, write_base64};
use crate::failure::ProxyError;
use crate::limits;

#[derive(Default)]
pub(crate) struct RecordQueue {
    records: VecDeque<ConsumedRecord>,
    /// The sum of [`size`].
    bytes: usize,
    /// The estimated memory of the records, in bytes.
    weight: usize,
    /// Counts `weight`.
    memory: Option<MemoryPermit>,
}

/// A response with the first records of a queue.
#[derive(Default)]
pub(crate) struct RenderedRecords {
    pub json: Vec<u8>,
    /// How many records it has.
    pub count: usize,
    /// The records that cannot be read, by partition and offset.
    pub unreadable: Vec<(TopicPartition, i64, ProxyError)>,
}

/// The size of a record, as `max_bytes` and `fetch.min.bytes` count it.
fn size(record: &ConsumedRecord) -> usize {
    let headers = record
        .headers
        .iter()
        .map(|(name, value)| name.len() + value.as_ref().map_or(0, |value| value.len()));
    let content = record.key.iter().chain(&record.value).map(|bytes| bytes.len());
    headers.chain(content).sum::<usize>().max(1)
}

impl RecordQueue {
    pub(crate) fn extend(&mut self, records: Vec<ConsumedRecord>) {
        self.records.extend(records);
        self.measure();
    }

    /// Whether a response of this size can be made, or the queue is as large as it may become.
    pub(crate) fn has(&self, bytes: usize) -> bool {
        self.bytes >= bytes
            || self.weight >= limits::RESPONSE_BYTES
            || (self.weight > 0 && PROXY_RECORDS.is_short())
    }

    /// The offset of each partition's first record. No commit may pass it.
    pub(crate) fn first_undelivered(&self) -> BTreeMap<TopicPartition, i64> {
        let mut first = BTreeMap::new();
        let mut last = None;
        for record in &self.records {
            if last.replace((&record.topic, record.partition)) != Some((&record.topic, record.partition)) {
                first
                    .entry((record.topic.clone(), record.partition))
                    .or_insert(record.offset);
            }
        }
        first
    }

    /// Drops the records of a partition from an offset on.
    pub(crate) fn forget(&mut self, (topic, partition): &TopicPartition, from: i64) {
        let stays = |record: &ConsumedRecord| {
            record.partition != *partition || record.topic != *topic || record.offset < from
        };
        self.records.retain(stays);
        self.measure();
    }

    /// Whether one of the first `count` records is from this topic.
    pub(crate) fn begins_with(&self, topic: &Str, count: usize) -> bool {
        self.records
            .iter()
            .take(count)
            .any(|record| record.topic == *topic)
    }

    /// Drops the first `count` records, which a client has received.
    pub(crate) fn remove_delivered(&mut self, count: usize) {
        self.records.drain(..count);
        self.measure();
    }

    fn measure(&mut self) {
        self.bytes = self.records.iter().map(size).sum();
        self.weight = self.bytes + self.records.len() * limits::RECORD_OVERHEAD_BYTES;
        self.memory
            .get_or_insert_with(|| PROXY_RECORDS.permit())
            .resize(self.weight);
        if self.records.is_empty() {
            self.records = VecDeque::new();
        }
    }

    /// The first records, up to `max_bytes` but at least one. A partition with an unreadable record leaves the queue from
    /// there on, and the other partitions go on.
    pub(crate) async fn render(&mut self, decoder: &mut Decoder<'_>, max_bytes: usize) -> RenderedRecords {
        let (mut made, mut bytes) = (RenderedRecords::default(), 0);
        made.json.push(b'[');
        while let Some(record) = self.records.get(made.count) {
            let (end, with_it) = (made.json.len(), bytes + size(record));
            if made.count > 0 && (with_it > max_bytes || end >= limits::RESPONSE_BYTES) {
                break;
            }
            made.json.extend((made.count > 0).then_some(b','));
            if let Err(failure) = write(record, decoder, &mut made.json).await {
                let (topic_partition, offset) = ((record.topic.clone(), record.partition), record.offset);
                made.json.truncate(end);
                self.forget(&topic_partition, offset);
                made.unreadable.push((topic_partition, offset, failure));
            } else {
                (made.count, bytes) = (made.count + 1, with_it);
            }
        }
        made.json.push(b']');
        made
    }
}

async fn write(
    record: &ConsumedRecord,
    decoder: &mut Decoder<'_>,
    out: &mut Vec<u8>,
) -> Result<(), ProxyError> {
    out.extend(br#"{"topic":"#);
    raw::write_string(out, &record.topic);
    for (side, bytes, header) in [
        ("key", &record.key, frame::KEY_HEADER),
        ("value", &record.value, frame::VALUE_HEADER),
    ] {
        // Writing into memory cannot fail.
        let _ = write!(out, r#","{side}":"#);
        let content = (bytes.as_ref(), frame::header(&record.headers, header));
        let decoded = decoder.decode(content, side == "key", out).await;
        decoded.map_err(|failure| {
            failure.at(&format!(
                "{side} deserialization error for format {}",
                decoder.format.names().0
            ))
        })?;
    }
    let ConsumedRecord {
        partition,
        offset,
        timestamp_ms,
        ..
    } = record;
    let _ = write!(
        out,
        r#","partition":{partition},"offset":{offset},"timestamp":{timestamp_ms}"#
    );
    for (index, (name, value)) in record.headers.iter().enumerate() {
        out.extend(
            if index == 0 {
                r#","headers":[{"key":"#
            } else {
                r#",{"key":"#
            }
            .as_bytes(),
        );
        raw::write_string(out, name);
        out.extend(br#","value":"#);
        match value {
            Some(value) => write_base64(value, out),
            None => out.extend(b"null"),
        }
        out.push(b'}');
    }
    out.extend((!record.headers.is_empty()).then_some(b']'));
    out.push(b'}');
    Ok(())
}
