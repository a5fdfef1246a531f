//! [`ProducerRecord`]: a record to write.

use bytes::Bytes;
use klamm_protocol::Str;
use klamm_protocol::record::BatchBuilder;

/// A record to write.
#[derive(Clone, Debug, Default)]
pub struct ProducerRecord {
    /// The topic.
    pub topic: Str,
    /// `None` to choose it by the key. Records without a key fill one partition's batch, then another's.
    pub partition: Option<i32>,
    /// Used for partitioning and compaction.
    pub key: Option<Bytes>,
    /// `None` deletes the key where the topic is compacted.
    pub value: Option<Bytes>,
    /// Names may repeat.
    pub headers: Vec<(Str, Option<Bytes>)>,
    /// In milliseconds since 1970; `None` for now.
    pub timestamp_ms: Option<i64>,
}

impl ProducerRecord {
    /// The approximate size in a batch, in bytes.
    pub fn size_bytes(&self) -> usize {
        let headers = self
            .headers
            .iter()
            .map(|(name, value)| name.len() + value.as_ref().map_or(0, Bytes::len) + 10);
        BatchBuilder::record_size(self.key.as_deref(), self.value.as_deref()) + headers.sum::<usize>()
    }
}
