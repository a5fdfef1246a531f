//! One round with one broker of the source: finds the ends of its partitions' mirrors, compares their last batches with
//! the source's, and appends the next records unchanged. Each step sends the requests for all partitions at once.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use klamm_client::{Error, Metadata};
use klamm_monitoring::account::{Reason, RecordAccount};
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResponse};
use klamm_protocol::messages::describe_producers::{
    DescribeProducersRequest, DescribeProducersResponse, TopicRequest,
};
use klamm_protocol::messages::fetch::PartitionData;
use klamm_protocol::messages::mirror_records::{MirrorRecordsRequest, MirrorRecordsResponse};
use klamm_protocol::record::{Batch, BatchHeader};
use klamm_protocol::{ErrorCode, Records, Str};

use crate::access::{LinkError, PARTITION_BYTES, PartitionRead};
use crate::gap::fill_gap;
use crate::partition_copy::{Comparison, CopyStage, LastBatch, PartitionCopy, compare};
use crate::settings::ClusterRole;

/// The results of requests, by partition.
pub type PartitionResults<T> = Vec<(TopicPartition, Result<T, LinkError>)>;

type Fetched = Vec<(TopicPartition, PartitionData)>;

/// A connection to one broker of the source, connections to the leaders of the mirrors, and a clock.
pub trait CopyAccess {
    /// A number of the connection to the source. No other connection has it, and it is never 0.
    fn connection(&self) -> u64;

    /// Fetches once on that connection. The broker fills its response in the order of `reads`.
    fn fetch_source(
        &self,
        reads: &[PartitionRead],
    ) -> impl Future<Output = Result<Vec<(TopicPartition, PartitionData)>, LinkError>>;

    /// What that broker knows of these topics now.
    fn source_metadata(&self, topics: Vec<Str>) -> impl Future<Output = Result<Metadata, LinkError>>;

    /// Sends the request to that broker.
    fn describe_configs(
        &self,
        request: &DescribeConfigsRequest,
    ) -> impl Future<Output = Result<DescribeConfigsResponse, LinkError>>;

    /// The log start offsets of partitions in the source.
    fn source_starts(
        &self,
        keys: Vec<TopicPartition>,
    ) -> impl Future<Output = Result<BTreeMap<TopicPartition, i64>, LinkError>>;

    /// Fetches once from each mirror.
    fn fetch_mirrors(
        &self,
        reads: Vec<PartitionRead>,
    ) -> impl Future<Output = PartitionResults<PartitionData>>;

    /// Sends each request to the leader of its mirror.
    fn append(
        &self,
        requests: Vec<(TopicPartition, MirrorRecordsRequest)>,
    ) -> impl Future<Output = PartitionResults<MirrorRecordsResponse>>;

    /// Sends the request to the leader of a mirror.
    fn describe_producers(
        &self,
        key: &TopicPartition,
        request: &DescribeProducersRequest,
    ) -> impl Future<Output = Result<DescribeProducersResponse, LinkError>>;

    /// The time, in milliseconds since 1970.
    fn now_ms(&self) -> i64;
}

/// Why a partition makes no progress.
pub enum CopyProblem {
    /// Another try may succeed.
    Stalled(String),
    /// The mirror has records that the source does not have.
    Differs(String),
}

/// The work of one round, and then its results.
pub struct CopyRound {
    number: u64,
    source_generation: u64,
    /// The partitions that one broker of the source leads.
    pub copies: BTreeMap<TopicPartition, PartitionCopy>,
    /// Those that have made no progress.
    pub problems: BTreeMap<TopicPartition, CopyProblem>,
    /// A line for each partition whose source has deleted records before they were copied.
    pub skipped: Vec<String>,
    /// The same as offsets, and also those of repartition topics.
    gaps: Vec<(TopicPartition, Range<i64>)>,
    /// The number of offsets that the mirrors have got.
    copied: u64,
    /// The ends of the mirrors whose only difference is that the broker's log ends before them.
    pub(crate) ahead: BTreeMap<TopicPartition, i64>,
}

impl CopyRound {
    /// A later round has a higher `number`. The broker has to know of the source's failover `source_generation`.
    pub fn new(
        number: u64,
        source_generation: u64,
        copies: BTreeMap<TopicPartition, PartitionCopy>,
    ) -> CopyRound {
        CopyRound {
            number,
            source_generation,
            copies,
            problems: BTreeMap::new(),
            skipped: Vec::new(),
            gaps: Vec::new(),
            copied: 0,
            ahead: BTreeMap::new(),
        }
    }

    /// Counts the offsets that the round has copied, and those that the source has deleted first.
    pub fn add_to(&self, account: &mut RecordAccount, now_ms: i64) {
        account.read += self.copied;
        account.written += self.copied;
        for (partition, offsets) in &self.gaps {
            if is_repartition_topic(&partition.0) {
                account.leave_out(PROCESSED, offsets.end.abs_diff(offsets.start), None, now_ms);
            } else {
                account.note_deleted(partition, offsets.clone(), now_ms);
            }
        }
    }

    /// Copies once.
    pub async fn run(&mut self, access: &impl CopyAccess) {
        if let Err(error) = self.run_steps(access).await {
            self.stall_all(&error.to_string());
        }
    }

    /// Ends the round, as its broker does not respond.
    pub fn stall_all(&mut self, why: &str) {
        for key in Vec::from_iter(self.copies.keys().cloned()) {
            self.stall(&key, why.to_owned());
        }
    }

    async fn run_steps(&mut self, access: &impl CopyAccess) -> Result<(), LinkError> {
        for copy in self.copies.values_mut() {
            if std::mem::replace(&mut copy.connection, access.connection()) != access.connection() {
                copy.reset();
            }
        }
        self.probe(access).await;
        self.compare(access).await?;
        self.copy(access).await
    }

    fn at(&self, stage: CopyStage) -> Vec<TopicPartition> {
        let copies = self.copies.iter().filter(|(_, copy)| copy.stage == stage);
        copies.map(|(key, _)| key.clone()).collect()
    }

    fn update(&mut self, key: &TopicPartition, change: impl FnOnce(&mut PartitionCopy)) {
        if let Some(copy) = self.copies.get_mut(key) {
            change(copy);
        }
    }

    fn fail(&mut self, key: &TopicPartition, problem: CopyProblem) {
        self.update(key, PartitionCopy::reset);
        self.problems.entry(key.clone()).or_insert(problem);
    }

    fn stall(&mut self, key: &TopicPartition, why: String) {
        self.fail(key, CopyProblem::Stalled(why));
    }

    fn report_lost_tail(&mut self, key: &TopicPartition) {
        let (partition, end) = (key.1, self.copies[key].end);
        let why = format!(
            "the other cluster has lost records of partition {partition}, which the mirror has up to offset {end}"
        );
        self.ahead.insert(key.clone(), end);
        self.fail(key, CopyProblem::Differs(why));
    }

    fn request(&self, key: &TopicPartition, start: i64, records: Option<Records>) -> MirrorRecordsRequest {
        MirrorRecordsRequest {
            topic_id: self.copies[key].mirror.id,
            partition: key.1,
            fetch_offset: self.copies[key].end,
            log_start_offset: start,
            records,
        }
    }

    /// Asks the mirrors for their log end offsets.
    async fn probe(&mut self, access: &impl CopyAccess) {
        let keys = self.at(CopyStage::Probing);
        let requests = Vec::from_iter(keys.iter().map(|key| (key.clone(), self.request(key, -1, None))));
        for (key, response) in access.append(requests).await {
            match response.and_then(|response| end_of(&key, &response)) {
                Ok((end, _)) => self.update(&key, |copy| {
                    (copy.stage, copy.end) = (CopyStage::Comparing, end);
                    // Another process may have copied past a gap, and the source may have another log now.
                    copy.on_gap(0);
                }),
                Err(error) => self.stall(&key, error.to_string()),
            }
        }
    }

    /// The leader epoch of a partition; `None` after a problem. A Fetch names a topic, which may have been created again.
    fn leader_epoch(&mut self, metadata: &Metadata, key: &TopicPartition) -> Option<i32> {
        let topic = metadata.topics.get(&key.0);
        let topic = topic.filter(|topic| topic.id == self.copies[key].mirror.source_id);
        let partition = topic.and_then(|topic| topic.partitions.get(&key.1));
        if partition.is_none() {
            self.stall(
                key,
                format!("topic {} is no longer the same in the other cluster", key.0),
            );
        }
        partition.map(|partition| partition.leader_epoch)
    }

    /// Reads the last batches of the mirrors that wait for a comparison, and have records.
    async fn own_last_batches(
        &mut self,
        access: &impl CopyAccess,
        metadata: &Metadata,
    ) -> BTreeMap<TopicPartition, LastBatch> {
        let (mut reads, mut found) = (Vec::new(), BTreeMap::new());
        for key in self.at(CopyStage::Comparing) {
            let Some(epoch) = self.leader_epoch(metadata, &key) else {
                continue;
            };
            self.update(&key, |copy| copy.leader_epoch = epoch);
            match self.copies[&key].end {
                0 => self.update(&key, |copy| copy.on_empty(access.now_ms())),
                end => reads.push((key, end - 1, PARTITION_BYTES)),
            }
        }
        let fetched = access.fetch_mirrors(reads).await;
        let mut responses = fetched.iter().filter_map(|(_, data)| data.as_ref().ok());
        let has_capacity = responses.all(|data| data.records.as_ref().is_none_or(Records::is_empty));
        for (key, data) in fetched {
            let Some(copy) = self.copies.get(&key) else {
                continue;
            };
            let last = data.map_err(|error| format!("cannot be read: {error}"));
            match last.and_then(|data| LastBatch::of(&data, copy.end - 1)) {
                Ok(LastBatch::OutOfRange) => self.update(&key, |copy| copy.on_empty(access.now_ms())),
                Ok(LastBatch::Pending) if has_capacity => self.update(&key, PartitionCopy::on_empty_read),
                Ok(LastBatch::Pending) => {}
                Ok(last) => drop(found.insert(key, last)),
                Err(why) => self.stall(&key, format!("the mirror {}-{} {why}", key.0, key.1)),
            }
        }
        found
    }

    /// A broker that was cut off during a failover may still act as a leader, and return the records after the cut.
    async fn check_generation(&self, access: &impl CopyAccess) -> Result<(), LinkError> {
        let wanted = self.source_generation;
        if wanted > 0
            && ClusterRole::of(access.describe_configs(&ClusterRole::request()).await?)?.generation < wanted
        {
            return Err(LinkError::Failed(format!(
                "a broker of the other cluster does not know of failover {wanted} yet"
            )));
        }
        Ok(())
    }

    /// Compares the last batch of each mirror with the source's batch at that offset.
    async fn compare(&mut self, access: &impl CopyAccess) -> Result<(), LinkError> {
        let topics = Vec::from_iter(self.at(CopyStage::Comparing).into_iter().map(|key| key.0));
        if topics.is_empty() {
            return Ok(());
        }
        self.check_generation(access).await?;
        let own = self
            .own_last_batches(access, &access.source_metadata(topics).await?)
            .await;
        if own.is_empty() {
            return Ok(());
        }
        let reads = Vec::from_iter(own.iter().map(|(key, last)| {
            let bytes = match last {
                LastBatch::Found(header) => i32::try_from(header.total_size()).unwrap_or(i32::MAX),
                _ => PARTITION_BYTES,
            };
            (key.clone(), self.copies[key].end - 1, bytes)
        }));
        let mut out_of_range = Vec::new();
        let fetched = access.fetch_source(&reads).await?;
        let has_capacity =
            (fetched.iter()).all(|(_, data)| data.records.as_ref().is_none_or(Records::is_empty));
        for (key, data) in fetched {
            let (Some(own), Some(copy)) = (own.get(&key), self.copies.get(&key)) else {
                continue;
            };
            let (offset, is_compacted) = (copy.end - 1, copy.mirror.is_compacted);
            match LastBatch::of(&data, offset) {
                Ok(LastBatch::OutOfRange) => out_of_range.push(key),
                Ok(LastBatch::Pending) if has_capacity && data.high_watermark == offset + 1 => {
                    self.update(&key, PartitionCopy::on_empty_source_read);
                }
                Ok(LastBatch::Pending) => {}
                Ok(last) => match compare(*own, last, is_compacted) {
                    Comparison::Same => self.update(&key, |copy| copy.stage = CopyStage::Copying),
                    Comparison::Unknown => self.update(&key, |copy| copy.stage = CopyStage::NeedsAudit),
                    Comparison::Different => {
                        let why = format!(
                            "the other cluster has lost records of partition {}, and has others at offset {offset} now",
                            key.1
                        );
                        self.fail(&key, CopyProblem::Differs(why));
                    }
                },
                Err(why) => {
                    // A log that lacks only the last offset returns no error. Neither does a new leader that is behind.
                    if data.error_code.is_none() && data.high_watermark <= offset {
                        self.ahead.insert(key.clone(), offset + 1);
                    }
                    self.stall(&key, format!("in the other cluster, {}-{} {why}", key.0, key.1));
                }
            }
        }
        for (key, start) in access.source_starts(out_of_range).await? {
            match self.copies.get(&key).map(|copy| start >= copy.end) {
                // The source has deleted all that the mirror has.
                Some(true) => self.update(&key, |copy| copy.stage = CopyStage::Copying),
                Some(false) => self.report_lost_tail(&key),
                None => {}
            }
        }
        Ok(())
    }

    /// Fetches the next records, and appends them.
    async fn copy(&mut self, access: &impl CopyAccess) -> Result<(), LinkError> {
        let mut keys = self.at(CopyStage::Copying);
        if keys.is_empty() {
            return Ok(());
        }
        keys.sort_by_cached_key(|key| self.copies[key].served);
        let read = |key: &TopicPartition| (key.clone(), self.copies[key].fetch_offset(), PARTITION_BYTES);
        let (reads, sent_ms) = (Vec::from_iter(keys.iter().map(read)), access.now_ms());
        let changed = self.with_news(access.fetch_source(&reads).await?, sent_ms);
        if changed.is_empty() {
            return Ok(());
        }
        let is_out_of_range = |data: &PartitionData| data.error_code == ErrorCode::OFFSET_OUT_OF_RANGE;
        let out_of_range = changed.iter().filter(|(_, data)| is_out_of_range(data));
        let out_of_range = Vec::from_iter(out_of_range.map(|(key, _)| key.clone()));
        let starts = access.source_starts(out_of_range).await?;
        let topics = Vec::from_iter(changed.iter().map(|(key, _)| key.0.clone()));
        let metadata = access.source_metadata(topics).await?;
        let (mut requests, mut offsets) = (Vec::new(), BTreeMap::new());
        for (key, mut data) in changed {
            if self.leader_epoch(&metadata, &key) != Some(self.copies[&key].leader_epoch) {
                self.update(&key, PartitionCopy::reset);
                continue;
            }
            if is_out_of_range(&data) {
                data.log_start_offset = starts.get(&key).copied().unwrap_or(-1);
                // The next Fetch tells where the source ends.
                data.high_watermark = i64::MAX;
                if !self.skip_to(&key, data.log_start_offset, access.now_ms()) {
                    continue;
                }
            }
            let mut records = data.records.take().filter(|records| !records.is_empty());
            if let Some(records) = &records {
                self.update(&key, |copy| copy.on_fetched(records, access.now_ms()));
            }
            if let Some(resume_at) = self.copies[&key].resume_at {
                let fetched = (records.unwrap_or_default().to_bytes(), data.high_watermark);
                records = match bridge(access, &key, self.copies[&key].end..resume_at, fetched).await {
                    Ok(None) => continue,
                    Ok(bridged) => bridged,
                    Err(error) => {
                        self.stall(&key, error.to_string());
                        continue;
                    }
                };
            }
            requests.push((key.clone(), self.request(&key, data.log_start_offset, records)));
            offsets.insert(key, data);
        }
        for (key, response) in access.append(requests).await {
            let (data, round) = (&offsets[&key], self.number);
            let appended = response.and_then(|response| end_of(&key, &response));
            if let (Ok((end, true)), Some(copy)) = (&appended, self.copies.get(&key)) {
                let first = copy.fetch_offset().max(data.log_start_offset);
                self.copied += u64::try_from(end - first).unwrap_or(0);
            }
            match appended {
                Ok((end, true)) => self.update(&key, |copy| {
                    copy.served = if end > copy.end { round } else { copy.served };
                    (copy.end, copy.start, copy.resume_at) = (end, data.log_start_offset, None);
                    copy.on_copied(data.high_watermark, data.last_stable_offset, sent_ms);
                }),
                Ok((_, false)) => self.update(&key, PartitionCopy::reset),
                Err(error) => self.stall(&key, error.to_string()),
            }
        }
        Ok(())
    }

    /// Handles the partitions of a response for which there is nothing to append. Returns the others.
    fn with_news(&mut self, fetched: Fetched, sent_ms: i64) -> Fetched {
        let mut changed = Vec::new();
        for (key, mut data) in fetched {
            let Some(copy) = self.copies.get_mut(&key) else {
                continue;
            };
            data.log_start_offset = data.log_start_offset.min(copy.kept_from);
            let has_records = data.records.as_ref().is_some_and(|records| !records.is_empty());
            let has_news = has_records || data.log_start_offset > copy.start || copy.resume_at.is_some();
            match Error::check(|| format!("reading {}-{}", key.0, key.1), data.error_code, None) {
                Err(_) if data.error_code == ErrorCode::OFFSET_OUT_OF_RANGE => changed.push((key, data)),
                Err(error) => self.stall(&key, error.to_string()),
                Ok(()) if has_news => changed.push((key, data)),
                Ok(()) => copy.on_copied(data.high_watermark, data.last_stable_offset, sent_ms),
            }
        }
        changed
    }

    /// Continues at the source's log start offset, if it has deleted the next records. Otherwise its log is too short.
    /// Returns whether the mirror is to be emptied.
    fn skip_to(&mut self, key: &TopicPartition, start: i64, now_ms: i64) -> bool {
        let (end, next) = (self.copies[key].end, self.copies[key].fetch_offset());
        if start <= next {
            match next == end {
                true => self.report_lost_tail(key),
                false => self.update(key, PartitionCopy::reset),
            }
            return false;
        }
        if end > 0 {
            self.gaps.push((key.clone(), next..start));
        }
        if end > 0 && !is_repartition_topic(&key.0) {
            self.skipped.push(format!(
                "the other cluster has deleted offsets {next} to {} of {}-{} before they were copied. Consumers of the mirror \
                 never get them",
                start - 1,
                key.0,
                key.1
            ));
        }
        self.update(key, |copy| copy.skip_to(start, now_ms));
        self.copies[key].resume_at.is_none()
    }
}

const PROCESSED: Reason = Reason::meant("processed", "a repartition topic has deleted them");

/// Whether a topic has a name that SQL and Kafka Streams give to their repartition topics. Its only reader deletes the
/// records that it has processed, so nobody misses them.
fn is_repartition_topic(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let is_of_foreign_key =
        name.contains("-subscription-registration-") || name.contains("-subscription-response-");
    name.ends_with("-repartition") || is_of_foreign_key && name.ends_with("-topic")
}

/// The batches that continue a mirror whose source goes on at `gap.end`: those for the gap, and then the fetched ones. `None`
/// if the response does not show where the gap ends.
async fn bridge(
    access: &impl CopyAccess,
    key: &TopicPartition,
    mut gap: Range<i64>,
    (fetched, high_watermark): (Bytes, i64),
) -> Result<Option<Records>, LinkError> {
    // A log may start in the middle of a batch.
    match BatchHeader::decode(&fetched) {
        Ok(first) => gap.end = gap.end.min(first.base_offset),
        Err(_) if high_watermark <= gap.end => {}
        Err(_) => return Ok(None),
    }
    let request = DescribeProducersRequest {
        topics: vec![TopicRequest {
            name: key.0.clone(),
            partition_indexes: vec![key.1],
        }],
    };
    let (response, mut producers) = (access.describe_producers(key, &request).await?, Vec::new());
    for one in response.topics.into_iter().flat_map(|topic| topic.partitions) {
        let what = || format!("the producers of the mirror {}-{}", key.0, key.1);
        Error::check(what, one.error_code, one.error_message.as_ref())?;
        producers.extend(one.active_producers);
    }
    let (batches, is_whole) = fill_gap(gap, &producers, access.now_ms());
    let parts = batches
        .iter()
        .map(Batch::to_bytes)
        .chain(is_whole.then_some(fetched));
    Ok(Some(Records::from(Bytes::from(Vec::from_iter(parts).concat()))))
}

/// The mirror's log end offset, and whether the request has continued its log.
fn end_of(key: &TopicPartition, response: &MirrorRecordsResponse) -> Result<(i64, bool), LinkError> {
    if response.error_code == ErrorCode::OFFSET_OUT_OF_RANGE && response.log_end_offset >= 0 {
        return Ok((response.log_end_offset, false));
    }
    let what = || format!("writing to the mirror {}-{}", key.0, key.1);
    Error::check(what, response.error_code, response.error_message.as_ref())?;
    Ok((response.log_end_offset, true))
}
