//! The clients of both clusters. A feeder writes the input. For each of its records, a worker raises the count of its key
//! and writes a debit and a credit, in one transaction with its offset. Only the primary lets them work. A purger deletes
//! its own records soon after it has written them, as Kafka Streams does.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use klamm_client::Call;
use klamm_mirror_decisions::{ClusterAccess, LinkError};
use klamm_protocol::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use klamm_protocol::messages::end_txn::EndTxnRequest;
use klamm_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchTopic};
use klamm_protocol::messages::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::messages::init_producer_id::InitProducerIdRequest;
use klamm_protocol::messages::offset_fetch::OffsetFetchRequest;
use klamm_protocol::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use klamm_protocol::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};
use klamm_protocol::record::control::ControlRecord;
use klamm_protocol::record::{Batch, BatchBuilder, Batches, Compression, INFLATE_LIMIT_BYTES};
use klamm_protocol::{ErrorCode, Records};

use super::access::SimAccess;

pub(super) const INPUT: &str = "input";
pub(super) const COUNTS: &str = "counts";
pub(super) const TOPICS: [&str; 4] = [INPUT, COUNTS, "debits", "credits"];
pub(super) const PURGED: &str = "purged";

/// The worker's group and transactional id.
pub(super) const WORKER: &str = "worker";

/// A leader that was replaced may show old records for some seconds. An audit has failed if it does so this often in a row.
const AUDITS_MAX: usize = 60;

/// The count of each key.
type Counts = BTreeMap<u8, i64>;

/// The topics that the link copies.
pub(super) fn copied_topics() -> impl Iterator<Item = &'static str> {
    TOPICS.into_iter().chain([PURGED])
}

pub(super) fn checked(code: ErrorCode, what: &str) -> Result<(), LinkError> {
    let (what, message) = (what.to_owned(), None);
    code.is_none()
        .then_some(())
        .ok_or(LinkError::Refused { what, code, message })
}

/// The keys and values that a `read_committed` consumer gets, once the transactions of these producers are committed.
fn committed(batches: &[Batch], committing: &BTreeSet<i64>) -> Vec<(u8, i64)> {
    let records = committed_records(batches, committing).0.into_iter();
    records.map(|(_, key, value)| (key, value)).collect()
}

/// The same with their offsets, and the first offset of a transaction that stays open.
pub(super) fn committed_records(
    batches: &[Batch],
    committing: &BTreeSet<i64>,
) -> (Vec<(i64, u8, i64)>, Option<i64>) {
    let (mut found, mut open) = (Vec::new(), BTreeMap::<i64, Vec<(i64, u8, i64)>>::new());
    for batch in batches {
        let header = batch.header();
        if header.is_control() {
            let commits = matches!(
                ControlRecord::of(batch),
                Ok(ControlRecord::EndTransaction { commit: true, .. })
            );
            found.extend(
                open.remove(&header.producer_id)
                    .filter(|_| commits)
                    .unwrap_or_default(),
            );
            continue;
        }
        let records = batch.records(INFLATE_LIMIT_BYTES).into_iter().flatten().flatten();
        let records = records.filter_map(|record| {
            let value = i64::from_be_bytes(*record.value?.first_chunk()?);
            Some((
                header.base_offset + i64::from(record.offset_delta),
                *record.key?.first()?,
                value,
            ))
        });
        match header.is_transactional() {
            true => open.entry(header.producer_id).or_default().extend(records),
            false => found.extend(records),
        }
    }
    let undecided = open
        .iter()
        .filter(|(producer_id, _)| !committing.contains(producer_id));
    let first_open = undecided
        .filter_map(|(_, records)| Some(records.first()?.0))
        .min();
    open.retain(|producer_id, _| committing.contains(producer_id));
    found.extend(open.into_values().flatten());
    found.sort_unstable();
    (found, first_open)
}

/// Checks the logs of the [`TOPICS`] against the worker's offset. Returns the counts.
pub(super) fn audit(
    logs: [Vec<Batch>; 4],
    committing: &BTreeSet<i64>,
    offset: i64,
) -> Result<Counts, String> {
    let [input, counts, debits, credits] = logs.map(|batches| committed(&batches, committing));
    let Some(read) = input.get(..offset.unsigned_abs() as usize) else {
        return Err(format!(
            "the worker is at {offset}, beyond the {} records of its input",
            input.len()
        ));
    };
    let (mut expected, transfers) = (
        Counts::new(),
        Vec::from_iter(read.iter().map(|(key, _)| *key).zip(0..)),
    );
    read.iter()
        .for_each(|(key, _)| *expected.entry(*key).or_default() += 1);
    if debits != transfers || credits != transfers {
        return Err(format!(
            "the worker is at {offset}, with {} debits and {} credits",
            debits.len(),
            credits.len()
        ));
    }
    match Counts::from_iter(counts) {
        counts if counts == expected => Ok(counts),
        counts => Err(format!(
            "the counts are {counts:?}, but the input has {expected:?}"
        )),
    }
}

/// Fetches once from a topic's first partition. Returns the batches, the log start offset and the high watermark.
async fn fetch(access: &SimAccess, topic: &str, offset: i64) -> Result<(Bytes, i64, i64), LinkError> {
    let partition = FetchPartition {
        fetch_offset: offset,
        partition_max_bytes: 1 << 20,
        ..FetchPartition::default()
    };
    let request = FetchRequest {
        max_bytes: 1 << 20,
        topics: vec![FetchTopic {
            topic: topic.into(),
            partitions: vec![partition],
            ..FetchTopic::default()
        }],
        ..FetchRequest::default()
    };
    let mut response = access.call(Some(access.leader(topic).await?), &request).await?;
    let data = response
        .responses
        .pop()
        .and_then(|mut topic| topic.partitions.pop());
    let data = data.ok_or_else(|| LinkError::Failed("a Fetch has failed".to_owned()))?;
    checked(data.error_code, topic)?;
    Ok((
        data.records.unwrap_or_default().to_bytes(),
        data.log_start_offset,
        data.high_watermark,
    ))
}

pub(super) async fn read(access: &SimAccess, topic: &str, mut offset: i64) -> Result<Vec<Batch>, LinkError> {
    let mut found = Vec::new();
    loop {
        let (bytes, _, end) = fetch(access, topic, offset).await?;
        found.extend(Batches::new(bytes).map_while(Result::ok));
        let next = found
            .last()
            .map_or(offset, |last| last.header().last_offset() + 1);
        if std::mem::replace(&mut offset, next) == next || next >= end {
            return Ok(found);
        }
    }
}

/// Writes one record. `producer` is the id and the epoch for a transaction. Returns the record's offset.
pub(super) async fn produce(
    access: &SimAccess,
    topic: &str,
    (key, value): (u8, i64),
    producer: Option<(i64, i16)>,
) -> Result<i64, LinkError> {
    let mut batch = BatchBuilder::new(Compression::None);
    if let Some((id, epoch)) = producer {
        batch.producer(id, epoch, 0).transactional();
    }
    batch.append(access.now_ms(), Some(&[key]), Some(&value.to_be_bytes()));
    let request = ProduceRequest {
        transactional_id: producer.map(|_| WORKER.into()),
        acks: -1,
        timeout_ms: 3_000,
        topic_data: vec![TopicProduceData {
            name: topic.into(),
            partition_data: vec![PartitionProduceData {
                index: 0,
                records: Some(Records::from(batch.finish().to_bytes())),
            }],
            ..TopicProduceData::default()
        }],
    };
    let code_of = |response: &<ProduceRequest as Call>::Response| {
        response.responses[0].partition_responses[0].error_code
    };
    let response = call(access, access.leader(topic).await?, &request, code_of).await?;
    Ok(response.responses[0].partition_responses[0].base_offset)
}

/// Sends a request, and repeats it while the last transaction is still ending.
async fn call<C: Call>(
    access: &SimAccess,
    broker: i32,
    request: &C,
    code_of: impl Fn(&C::Response) -> ErrorCode,
) -> Result<C::Response, LinkError> {
    loop {
        let response = access.call(Some(broker), request).await?;
        match code_of(&response) {
            ErrorCode::CONCURRENT_TRANSACTIONS => access.pause(10).await,
            code => return checked(code, C::NAME).map(|()| response),
        }
    }
}

async fn coordinator(access: &SimAccess, key_type: i8) -> Result<i32, LinkError> {
    let request = FindCoordinatorRequest {
        key: WORKER.into(),
        key_type,
        ..FindCoordinatorRequest::default()
    };
    let response = access.call(None, &request).await?;
    checked(response.error_code, "FindCoordinator").map(|()| response.node_id)
}

pub(super) async fn feed(access: SimAccess) {
    let access = access.into_application();
    while !access.sites.borrow().is_finished {
        // Some keys are rare, so that their only value is an old one.
        let key = (access.random() % 64).leading_zeros() as u8;
        let is_drill = || access.site(|site| site.drill_generation().is_some());
        let was_drill = is_drill();
        match produce(&access, INPUT, (key, 0), None).await {
            Ok(offset) => {
                if !was_drill && !is_drill() {
                    access.site(|site| site.input_ends.push((access.now_ms(), offset + 1)));
                }
                access.client().shared().borrow().checker.replicated.acked += 1;
                access.client().pause(0, 200).await;
            }
            Err(_) => {
                access.forget_leaders();
                access.pause(400).await;
            }
        }
    }
}

pub(super) async fn purge(access: SimAccess) {
    let access = access.into_application();
    while !access.sites.borrow().is_finished {
        if purge_once(&access).await.is_err() {
            access.forget_leaders();
        }
        access.client().pause(100, 500).await;
    }
}

/// Writes a record. At times, deletes those before it, or all.
async fn purge_once(access: &SimAccess) -> Result<(), LinkError> {
    let offset = produce(access, PURGED, (0, 0), None).await? + (access.random() % 2).cast_signed();
    if access.random().is_multiple_of(3) {
        let request = DeleteRecordsRequest {
            topics: vec![DeleteRecordsTopic {
                name: PURGED.into(),
                partitions: vec![DeleteRecordsPartition {
                    partition_index: 0,
                    offset,
                }],
            }],
            timeout_ms: 1_000,
        };
        access.call(Some(access.leader(PURGED).await?), &request).await?;
    }
    Ok(())
}

pub(super) async fn work(access: SimAccess) {
    let (access, mut failures) = (access.into_application(), 0);
    // What it remembers does not fit a cluster that has gone back.
    while !access.sites.borrow().is_finished && access.site(|site| site.gone_back_ms.is_none()) {
        if let Err(error) = work_once(&access, &mut failures).await {
            access.note(format_args!("starts again: {error}"));
        }
        access.forget_leaders();
        access.pause(400).await;
    }
}

/// Restores and audits the worker's state, and works until an error.
async fn work_once(access: &SimAccess, failures: &mut usize) -> Result<(), LinkError> {
    let (transactions, group) = (coordinator(access, 1).await?, coordinator(access, 0).await?);
    let request = InitProducerIdRequest {
        transactional_id: Some(WORKER.into()),
        transaction_timeout_ms: 60_000,
        ..InitProducerIdRequest::default()
    };
    let identity = call(access, transactions, &request, |response| response.error_code).await?;
    let drill = access.site(|site| site.drill_generation());
    let mut producer = (identity.producer_id, identity.producer_epoch);
    let request = OffsetFetchRequest {
        group_id: WORKER.into(),
        topics: None,
        require_stable: true,
        ..OffsetFetchRequest::default()
    };
    let response = call(access, group, &request, |response| response.error_code).await?;
    let stored = response.topics.first().and_then(|topic| topic.partitions.first());
    checked(
        stored.map_or(ErrorCode::NONE, |stored| stored.error_code),
        "OffsetFetch",
    )?;
    let (mut offset, mut logs) = (
        stored.map_or(0, |stored| stored.committed_offset),
        <[Vec<Batch>; 4]>::default(),
    );
    for (log, topic) in logs.iter_mut().zip(TOPICS) {
        *log = read(access, topic, 0).await?;
    }
    let input_end = logs[0].last().map_or(0, |last| last.header().last_offset() + 1);
    let mut counts = audit(logs, &BTreeSet::new(), offset).map_err(|broken| {
        *failures += 1;
        access
            .client()
            .expect((*failures < AUDITS_MAX).then_some(()).ok_or(broken.clone()));
        LinkError::Failed(broken)
    })?;
    *failures = 0;
    access.site(|site| match drill {
        Some(_) => site.drill_audits += 1,
        None => site.audits.push((offset, input_end)),
    });
    // The operator stops a test client with its drill, perhaps in the middle of a transaction.
    let is_stopped = || drill != access.site(|site| site.drill_generation());
    while !access.sites.borrow().is_finished && !is_stopped() {
        let input = committed(&read(access, INPUT, offset).await?, &BTreeSet::new());
        for (key, _) in &input {
            let count = counts.get(key).unwrap_or(&0) + 1;
            for (topic, value) in TOPICS[1..].iter().zip([count, offset, offset]) {
                produce(access, topic, (*key, value), Some(producer)).await?;
            }
            if is_stopped() {
                return Ok(());
            }
            let commits = !access.random().is_multiple_of(8);
            producer = end(access, (transactions, group), producer, offset + 1, commits).await?;
            if !commits {
                break;
            }
            counts.insert(*key, count);
            offset += 1;
            if drill.is_none() {
                access.site(|site| site.offsets.push((access.now_ms(), offset)));
            }
            access.client().shared().borrow().checker.ledger.committed += 1;
        }
        access.client().pause(0, 150).await;
    }
    Ok(())
}

/// Adds the offset to the transaction, and ends it. Returns the producer's id and next epoch.
async fn end(
    access: &SimAccess,
    (transactions, group): (i32, i32),
    (producer_id, producer_epoch): (i64, i16),
    offset: i64,
    committed: bool,
) -> Result<(i64, i16), LinkError> {
    let request = TxnOffsetCommitRequest {
        transactional_id: WORKER.into(),
        group_id: WORKER.into(),
        producer_id,
        producer_epoch,
        topics: vec![TxnOffsetCommitRequestTopic {
            name: INPUT.into(),
            partitions: vec![TxnOffsetCommitRequestPartition {
                committed_offset: offset,
                ..TxnOffsetCommitRequestPartition::default()
            }],
            ..TxnOffsetCommitRequestTopic::default()
        }],
        ..TxnOffsetCommitRequest::default()
    };
    call(access, group, &request, |response| {
        response.topics[0].partitions[0].error_code
    })
    .await?;
    // Some transactions stay open while segments are closed and compacted.
    if access.random().is_multiple_of(20) {
        access.client().pause(0, 1_500).await;
    }
    let request = EndTxnRequest {
        transactional_id: WORKER.into(),
        producer_id,
        producer_epoch,
        committed,
    };
    let response = call(access, transactions, &request, |response| response.error_code).await?;
    Ok((response.producer_id, response.producer_epoch))
}
