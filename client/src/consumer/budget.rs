//! [`FetchBudget`]: bounds the memory of a consumer's Fetch responses, and of the records that it decompresses.
//!
//! A consumer decodes a response only up to a limit, drops the rest and fetches it again. To waste little, it sizes its
//! next Fetch by how much the last response grew. With a [`MemoryPool`]:
//!
//! - A Fetch for records that exist first waits for a permit, which covers the response and its decoded records.
//! - A Fetch that waits for new records has no permit, or idle consumers would fill the pool. If the pool is short
//!   when its records arrive, they are dropped. The next Fetch is then of the first kind.
//! - A record that is larger than its permit is not decompressed. The next Fetch waits for a permit of that size.

use klamm_protocol::messages::fetch::{FetchRequest, FetchResponse};
use klamm_support::memory;
use klamm_support::memory::{MemoryPermit, MemoryPool};

use super::fetched::{DecodeLimits, RecordDecoder};
use crate::{Cluster, Error};

/// The smallest regular permit of a Fetch. A broker sends at least one batch, which may have 1 MiB by default.
const PERMIT_BYTES_MIN: usize = 2 << 20;

/// The limit for the decoded records of a response is twice `max_bytes`, but at least this.
const DECODED_BYTES_DEFAULT: usize = 4 << 20;

/// The lowest limit for the decoded records of a response.
const DECODED_BYTES_MIN: usize = 128 << 10;

/// The smallest `max_bytes` to which a Fetch is reduced.
const FETCH_BYTES_MIN: usize = 4 << 10;

#[derive(Debug)]
pub(super) struct FetchBudget {
    pool: Option<&'static MemoryPool>,
    /// [`super::ConsumerOptions::max_bytes`].
    max_bytes: usize,
    /// The memory of the last decoded records, divided by the size of their batches.
    expansion: usize,
    /// The permits of the records that the caller is processing.
    returned: Vec<MemoryPermit>,
    /// The permit of [`RecordDecoder::open_batch`].
    decompressor: Option<MemoryPermit>,
}

/// The memory of a response. It stays with the response, so one that nobody polls for still counts.
#[derive(Debug, Default)]
pub(super) struct ResponseMemory {
    permit: Option<MemoryPermit>,
    records_bytes: usize,
    /// The size of the record for which its Fetch has waited for a permit.
    record_bytes: usize,
}

impl FetchBudget {
    pub(crate) fn new(max_bytes: i32, pool: Option<&'static MemoryPool>) -> FetchBudget {
        FetchBudget {
            pool,
            max_bytes: usize::try_from(max_bytes).unwrap_or(0),
            expansion: 1,
            returned: Vec::new(),
            decompressor: pool.map(MemoryPool::permit),
        }
    }

    pub(crate) fn has_pool(&self) -> bool {
        self.pool.is_some()
    }

    fn decoded_bytes_max(&self) -> usize {
        self.max_bytes.saturating_mul(2).max(DECODED_BYTES_DEFAULT)
    }

    /// Sends a Fetch within the budget. `is_at_end` says that none of its partitions is known to have records, and
    /// `record_bytes` is the size of their largest recent record.
    pub(crate) fn fetch(
        &self,
        cluster: Cluster,
        broker: i32,
        mut request: FetchRequest,
        is_at_end: bool,
        record_bytes: usize,
    ) -> impl Future<Output = (Result<FetchResponse, Error>, ResponseMemory)> + use<> {
        let (pool, expansion, decoded_bytes_max) = (self.pool, self.expansion, self.decoded_bytes_max());
        let bytes_max = self.max_bytes.saturating_add(decoded_bytes_max);
        async move {
            let (permit, bytes, record_bytes) = match pool {
                None => (None, bytes_max, 0),
                Some(pool) if is_at_end => (Some(pool.permit()), pool.fair_bytes().min(bytes_max), 0),
                Some(pool) => {
                    let permit = pool.acquire(PERMIT_BYTES_MIN.max(record_bytes), bytes_max).await;
                    let bytes = permit.bytes();
                    (Some(permit), bytes, record_bytes)
                }
            };
            // Leave an eighth for records that grow a little more than the last ones.
            let fitting = (bytes / (1 + expansion)).min(decoded_bytes_max / expansion) / 8 * 7;
            let fitting = i32::try_from(fitting.max(FETCH_BYTES_MIN)).unwrap_or(i32::MAX);
            request.max_bytes = request.max_bytes.min(fitting);
            let mut result = cluster.call(broker, &request).await;
            let memory = match &mut result {
                Ok(response) => ResponseMemory {
                    record_bytes,
                    ..ResponseMemory::charge(response, permit)
                },
                Err(_) => ResponseMemory::default(),
            };
            (result, memory)
        }
    }

    /// Sets the decoder's limit for a response.
    pub(crate) fn begin(&self, memory: &mut ResponseMemory, decoder: &mut RecordDecoder) {
        let bytes_max = self.decoded_bytes_max();
        decoder.begin(match &mut memory.permit {
            None => DecodeLimits::of_all(bytes_max),
            Some(permit) => {
                if permit.bytes() == memory.records_bytes {
                    permit.grow(DECODED_BYTES_MIN, bytes_max);
                }
                DecodeLimits {
                    bytes_max: (permit.bytes() - memory.records_bytes).min(bytes_max),
                    deferred_above: permit.bytes().max(memory.record_bytes),
                    rejected_above: memory::record_bytes_max(),
                }
            }
        });
    }

    /// Counts the records that were decoded from a response, until [`FetchBudget::release`].
    pub(crate) fn end(&mut self, memory: ResponseMemory, decoder: &mut RecordDecoder) {
        if let Some(expansion) = decoder.expansion() {
            self.expansion = expansion;
        }
        if let Some(mut permit) = memory.permit.filter(|_| decoder.decoded_bytes() > 0) {
            // Records of uncompressed batches keep the whole response in memory.
            permit.resize(memory.records_bytes + decoder.decoded_bytes());
            self.returned.push(permit);
        }
        let bytes = decoder.open_batch.as_ref().map_or(0, |open| open.memory_bytes());
        if self
            .decompressor
            .as_mut()
            .is_some_and(|permit| !permit.resize_if_spare(bytes))
        {
            decoder.open_batch = None;
        }
    }

    /// Stops counting the returned records.
    pub(crate) fn release(&mut self) {
        self.returned.clear();
    }

    /// Frees the decompressor of a batch that was only partly read.
    pub(crate) fn close_batch(&mut self, decoder: &mut RecordDecoder) {
        decoder.open_batch = None;
        self.decompressor = self.pool.map(MemoryPool::permit);
    }
}

impl ResponseMemory {
    /// Counts a response. Removes its records if the permit is empty and the pool has no memory to spare.
    fn charge(response: &mut FetchResponse, permit: Option<MemoryPermit>) -> ResponseMemory {
        let partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let records_bytes: usize = partitions
            .filter_map(|data| data.records.as_ref())
            .map(|records| records.len())
            .sum();
        let mut permit = permit.filter(|_| records_bytes > 0);
        if let Some(permit) = &mut permit {
            if permit.bytes() > 0 {
                permit.settle_overdraft(records_bytes);
                permit.resize(permit.bytes().max(records_bytes + DECODED_BYTES_MIN));
            } else if !permit.resize_if_spare(records_bytes) {
                for topic in &mut response.responses {
                    topic.topic = topic.topic.detached();
                    topic.partitions.iter_mut().for_each(|data| data.records = None);
                }
                return ResponseMemory::default();
            }
        }
        ResponseMemory {
            permit,
            records_bytes,
            record_bytes: 0,
        }
    }

    /// The size of the response's batches.
    pub(crate) fn records_bytes(&self) -> usize {
        self.records_bytes
    }
}

#[cfg(test)]
mod tests {
    use klamm_protocol::Records;
    use klamm_protocol::messages::fetch::{FetchableTopicResponse, PartitionData};

    use super::*;

    fn response(bytes: usize) -> FetchResponse {
        let data = PartitionData {
            high_watermark: 7,
            records: Some(Records::from_parts(vec![vec![0_u8; bytes].into()])),
            ..Default::default()
        };
        let topic = FetchableTopicResponse {
            partitions: vec![data],
            ..Default::default()
        };
        FetchResponse {
            responses: vec![topic],
            ..Default::default()
        }
    }

    #[tokio::test]
    async fn sinks_that_hold_their_responses_keep_no_other_sink_from_its_share() {
        static POOL: MemoryPool = MemoryPool::new("test", "records", 1, 8 << 20).with_slow_holders();
        let mut held = Vec::new();
        for tasks in 1..=16 {
            let acquire = POOL.acquire(PERMIT_BYTES_MIN, usize::MAX);
            let permit = tokio::time::timeout(std::time::Duration::ZERO, acquire)
                .await
                .unwrap();
            assert_eq!(permit.bytes(), POOL.capacity() / tasks.max(4));
            held.push(ResponseMemory::charge(&mut response(1000), Some(permit)));
        }
    }

    #[test]
    fn a_response_counts_until_it_is_freed_and_one_without_room_keeps_only_its_offsets() {
        static POOL: MemoryPool = MemoryPool::new("test", "records", 1, 1000);
        let (mut first, mut second) = (response(400), response(400));
        let unpolled = ResponseMemory::charge(&mut first, Some(POOL.permit()));
        let dropped = ResponseMemory::charge(&mut second, Some(POOL.permit()));
        assert_eq!((POOL.used_bytes(), dropped.records_bytes()), (400, 0));
        assert!(first.responses[0].partitions[0].records.is_some());
        let data = &second.responses[0].partitions[0];
        assert!(data.records.is_none() && data.high_watermark == 7);
        drop(unpolled);
        assert_eq!(POOL.used_bytes(), 0);
    }
}
