//! [`RangeReader`]: reads ranges of offsets, and keeps the records that match a search.
//!
//! It has one response of a broker in memory, and inflates one record after the other, so memory does not depend on the
//! inflated size of a batch. With `read_uncommitted` it includes open and aborted transactions, and
//! [`RangeReader::mark_transactions`] tells them apart afterwards.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use klamm_client::{Cluster, Error};
use klamm_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic, PartitionData};
use klamm_protocol::record::{Batch, Batches, INFLATE_LIMIT_BYTES, Record};
use klamm_protocol::{CollectMap, ErrorCode, Str};
use klamm_support::memory;
use klamm_support::memory::CONSOLE_RECORDS;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::decoding::SchemaDecoder;
use super::merge::{Order, Range};
use super::row::{Decoders, Row, Search, Size};
use super::transactions::{Isolation, OutcomeSearch, TransactionOutcome, is_aborted};
use crate::failure::ApiError;

/// The size of a broker's response, and of one partition in it, in bytes; exceeded by at most one batch.
const FETCH_BYTES: usize = 4 << 20;
const PARTITION_BYTES: i32 = 1 << 20;

/// Pause when expected records are missing, for instance while a leader changes.
const PAUSE: Duration = Duration::from_millis(50);

/// The time for finding the outcomes of a list's transactions, after the list was read.
const OUTCOMES_TIME_LIMIT: Duration = Duration::from_secs(3);

pub(crate) struct RangeReader {
    pub cluster: Cluster,
    pub topic: Str,
    pub decoders: Decoders,
    pub decoding: SchemaDecoder,
    pub search: Search,
    pub size: Size,
    pub order: Order,
    /// With `read_committed`, no range may reach beyond the last stable offset.
    pub isolation: Isolation,
    pub deadline: Instant,
}

/// The rows found in a range. If there are too many, the range is shortened to match the rows.
#[derive(Debug)]
pub(crate) struct MatchedRows {
    pub range: Range,
    pub rows: VecDeque<Row>,
}

impl MatchedRows {
    /// Adds a row; returns `false` when no more are needed.
    fn take(&mut self, row: Row, order: Order, rows_max: usize) -> bool {
        self.rows.push_back(row);
        if order == Order::NewestFirst && self.rows.len() > rows_max {
            self.rows.pop_front();
            self.range.0 = self.rows.front().map_or(self.range.1, |row| row.offset);
        }
        order == Order::NewestFirst || self.rows.len() < rows_max
    }
}

impl RangeReader {
    /// Waiting for the registry does not count: without it, records are still shown as bytes.
    pub(crate) fn deadline(&self) -> Instant {
        self.deadline + self.decoding.waited
    }

    /// Reads a range of each partition, and keeps up to `rows_max` matching rows. When time runs out, ranges are
    /// shortened or left out.
    pub(crate) async fn read(
        &mut self,
        ranges: &BTreeMap<i32, Range>,
        rows_max: usize,
    ) -> Result<BTreeMap<i32, MatchedRows>, ApiError> {
        let found = |range: &Range| MatchedRows {
            range: *range,
            rows: VecDeque::new(),
        };
        let mut found: BTreeMap<i32, MatchedRows> = ranges
            .iter()
            .map(|(partition, range)| (*partition, found(range)))
            .collect_map();
        let mut at: BTreeMap<i32, i64> = ranges
            .iter()
            .map(|(partition, range)| (*partition, range.0))
            .collect_map();
        while !at.is_empty() {
            let fetch = async {
                let memory = CONSOLE_RECORDS.acquire(FETCH_BYTES / 8, FETCH_BYTES).await;
                (self.fetch(&at, self.isolation, memory.bytes()).await, memory)
            };
            let (responses, _memory) = match timeout_at(self.deadline(), fetch).await {
                Ok((responses, memory)) => (responses?, memory),
                Err(_) => break,
            };
            let before = at.clone();
            for data in responses {
                let (Some(found), Some(&from)) = (
                    found.get_mut(&data.partition_index),
                    at.get(&data.partition_index),
                ) else {
                    continue;
                };
                let partition = data.partition_index;
                match self.keep(data, from, found, rows_max).await? {
                    Some(next) if next < found.range.1 => at.insert(partition, next),
                    _ => at.remove(&partition),
                };
            }
            if Instant::now() >= self.deadline() {
                break;
            }
            if at == before {
                sleep(PAUSE).await;
            }
        }
        for (partition, at) in at {
            match (self.order, found.get_mut(&partition)) {
                (Order::OldestFirst, Some(found)) => found.range.1 = at,
                _ => drop(found.remove(&partition)),
            }
        }
        Ok(found)
    }

    /// Adds the outcome of its transaction to each row that has one. The outcome is `unknown` if a broker fails or
    /// time runs out, since the row is still of use.
    pub(crate) async fn mark_transactions(&self, rows: &mut [Row]) {
        if self.isolation == Isolation::ReadCommitted {
            for row in rows.iter_mut().filter(|row| row.transaction_producer.is_some()) {
                row.json["transaction"] = TransactionOutcome::Committed.name().into();
            }
            return;
        }
        let mut searches: BTreeMap<i32, OutcomeSearch> = BTreeMap::new();
        for row in rows.iter() {
            if let Some(producer_id) = row.transaction_producer {
                searches
                    .entry(row.partition)
                    .or_default()
                    .add(row.offset, producer_id);
            }
        }
        let _ = timeout(OUTCOMES_TIME_LIMIT, self.find_outcomes(&mut searches)).await;
        for row in rows.iter_mut().filter(|row| row.transaction_producer.is_some()) {
            let outcome = searches
                .get(&row.partition)
                .and_then(|search| search.outcome(row.offset));
            row.json["transaction"] = outcome.map_or("unknown", TransactionOutcome::name).into();
        }
    }

    async fn find_outcomes(&self, searches: &mut BTreeMap<i32, OutcomeSearch>) -> Result<(), Error> {
        for isolation in [Isolation::ReadCommitted, Isolation::ReadUncommitted] {
            let mut before = BTreeMap::new();
            loop {
                let at: BTreeMap<i32, i64> = searches
                    .iter()
                    .filter_map(|(partition, search)| Some((*partition, search.next_fetch(isolation)?)))
                    .collect_map();
                if at.is_empty() {
                    break;
                }
                if at == before {
                    sleep(PAUSE).await;
                }
                let memory = CONSOLE_RECORDS.acquire(FETCH_BYTES / 8, FETCH_BYTES).await;
                for data in self.fetch(&at, isolation, memory.bytes()).await? {
                    if let Some(search) = searches.get_mut(&data.partition_index) {
                        search.take(data);
                    }
                }
                before = at;
            }
        }
        Ok(())
    }

    /// Fetches from each leader, beginning at these offsets.
    async fn fetch(
        &self,
        at: &BTreeMap<i32, i64>,
        isolation: Isolation,
        max_bytes: usize,
    ) -> Result<Vec<PartitionData>, Error> {
        let ask = || async {
            let mut by_leader: BTreeMap<i32, Vec<FetchPartition>> = BTreeMap::new();
            for (&partition, &fetch_offset) in at {
                let leader = self.cluster.leader(&self.topic, partition).await?;
                by_leader.entry(leader).or_default().push(FetchPartition {
                    partition,
                    fetch_offset,
                    partition_max_bytes: PARTITION_BYTES,
                    ..FetchPartition::default()
                });
            }
            let mut fetched = Vec::new();
            for (leader, partitions) in by_leader {
                let topic = FetchTopic {
                    topic: self.topic.clone(),
                    partitions,
                    ..FetchTopic::default()
                };
                // Does not wait for records, as that would block the connection.
                let request = FetchRequest {
                    max_wait_ms: 0,
                    min_bytes: 0,
                    isolation_level: isolation as i8,
                    max_bytes: i32::try_from(max_bytes).unwrap_or(i32::MAX),
                    topics: vec![topic],
                    ..FetchRequest::default()
                };
                let response = self.cluster.call(leader, &request).await?;
                let what = || format!("reading {}", self.topic);
                Error::check(what, response.error_code, None)?;
                for data in response.responses.into_iter().flat_map(|topic| topic.partitions) {
                    if data.error_code != ErrorCode::OFFSET_OUT_OF_RANGE {
                        let checked = Error::check(what, data.error_code, None);
                        if checked.as_ref().is_err_and(Error::retriable) {
                            // Refresh the leaders for the next attempt.
                            let topic = std::slice::from_ref(&self.topic);
                            self.cluster.refresh(Some(topic), false).await?;
                        }
                        checked?;
                    }
                    fetched.push(data);
                }
            }
            Ok(fetched)
        };
        self.cluster.retrying(ask).await
    }

    /// Adds a partition's records; returns where to continue, `None` if no more are needed.
    async fn keep(
        &mut self,
        data: PartitionData,
        from: i64,
        found: &mut MatchedRows,
        rows_max: usize,
    ) -> Result<Option<i64>, ApiError> {
        if data.error_code == ErrorCode::OFFSET_OUT_OF_RANGE {
            // Retention has removed the first records meanwhile.
            return Ok(Some(data.log_start_offset).filter(|start| *start > from));
        }
        let mut next = from;
        let aborted = data
            .aborted_transactions
            .filter(|_| self.isolation == Isolation::ReadCommitted);
        let mut aborted = aborted.unwrap_or_default();
        for batch in Batches::new(data.records.unwrap_or_default().to_bytes()) {
            if next >= found.range.1 || Instant::now() >= self.deadline() {
                break;
            }
            // The last batch may be incomplete.
            let Ok(batch) = batch else { break };
            next = batch.header().last_offset().saturating_add(1).max(next);
            if is_aborted(batch.header(), &mut aborted) || batch.header().is_control() {
                continue;
            }
            let (first, time) = (batch.header().base_offset, batch.header().base_timestamp_ms);
            let range = found.range.0.max(from)..found.range.1;
            for record in records_of(&batch, memory::record_bytes_max()) {
                let mut row = match record {
                    Ok(mut record) => {
                        let offset = first.saturating_add(i64::from(record.offset_delta));
                        if !range.contains(&offset) {
                            continue;
                        }
                        let sizes = self.decoders.apply(&mut record);
                        let mut decoded_record = self.decoding.record(&record).await;
                        decoded_record.forget(sizes.map(|size| size.is_some()));
                        if !self.search.matches_record(&record, &decoded_record)? {
                            continue;
                        }
                        Row::of(data.partition_index, offset, &record, &decoded_record, self.size)
                            .with_decoded(sizes)
                    }
                    Err((offset, problem)) => {
                        let offset = offset.unwrap_or(first.max(from));
                        Row::unreadable(data.partition_index, offset, time, &problem)
                    }
                };
                row.transaction_producer = batch
                    .header()
                    .is_transactional()
                    .then_some(batch.header().producer_id);
                let offset = row.offset;
                if range.contains(&offset) && !found.take(row, self.order, rows_max) {
                    found.range.1 = offset + 1;
                    return Ok(None);
                }
            }
        }
        Ok(Some(next))
    }
}

/// The records of a batch. An error has the offset of a record above `bytes_max`, or no offset for a damaged batch.
fn records_of(
    batch: &Batch,
    bytes_max: usize,
) -> impl Iterator<Item = Result<Record, (Option<i64>, String)>> + use<> {
    let base_offset = batch.header().base_offset;
    let (mut records, problem) = match batch.records(INFLATE_LIMIT_BYTES) {
        Ok(records) => (Some(records), None),
        Err(problem) => (None, Some(Err((None, problem.to_string())))),
    };
    if let Some(records) = &mut records {
        records.limit_records(bytes_max);
        records.limit_headers(bytes_max);
    }
    let next = move || {
        let records = records.as_mut()?;
        if let Some(record) = records.next() {
            return Some(record.map_err(|problem| (None, problem.to_string())));
        }
        let large = records.oversized()?;
        Some(Err(match records.skip_oversized() {
            Ok(()) => (
                Some(base_offset.saturating_add(i64::from(large.offset_delta))),
                format!(
                    "it has {} bytes, and {} allows {bytes_max}",
                    large.bytes,
                    memory::SETTING
                ),
            ),
            Err(problem) => (None, problem.to_string()),
        }))
    };
    std::iter::from_fn(next).chain(problem)
}

#[cfg(test)]
mod tests {
    use klamm_protocol::record::{BatchBuilder, Compression};

    use super::*;

    #[test]
    fn a_record_that_is_too_large_is_named_and_the_next_one_is_read() {
        let mut batch = BatchBuilder::new(Compression::Zstd);
        for bytes in [10, 100_000, 10] {
            batch.append(0, None, Some(&vec![7; bytes]));
        }
        let records = records_of(&batch.finish(), 1000);
        let read = records.map(|record| record.map(|one| one.offset_delta).map_err(|(at, _)| at));
        assert_eq!(Vec::from_iter(read), [Ok(0), Err(Some(1)), Ok(2)]);
    }
}
