//! Transactional producers, with the protocols before and since KIP-890 in turn, and the consumers of their records.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use klamm_protocol::messages::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use klamm_protocol::messages::add_partitions_to_txn::{
    AddPartitionsToTxnRequest, AddPartitionsToTxnResponse, AddPartitionsToTxnTopic,
};
use klamm_protocol::messages::end_txn::{EndTxnRequest, EndTxnResponse};
use klamm_protocol::messages::fetch::{
    FetchPartition, FetchRequest, FetchResponse, FetchTopic, PartitionData,
};
use klamm_protocol::messages::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use klamm_protocol::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use klamm_protocol::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use klamm_protocol::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestTopic, OffsetFetchResponse,
};
use klamm_protocol::messages::produce::{
    PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData,
};
use klamm_protocol::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
    TxnOffsetCommitResponse,
};
use klamm_protocol::record::control::ControlRecord;
use klamm_protocol::record::{Batch, BatchBuilder, Batches, Compression, INFLATE_LIMIT_BYTES};
use klamm_protocol::{ErrorCode, Message, Records, Str};

use super::replicated::{create_topic, leader_of};
use super::{Client, Lost};
use crate::checker::{Entry, TransactionState};

/// The topic for transactions, which the other clients do not use.
pub const LEDGER: &str = "ledger";
pub(crate) const PARTITIONS: i32 = 3;

/// The producer must start again after an error.
struct MustRestart {
    /// Whether it is certain that the request had no effect.
    is_refused: bool,
}

impl From<Lost> for MustRestart {
    fn from(_: Lost) -> MustRestart {
        MustRestart { is_refused: false }
    }
}

/// A producer's id and epoch from the coordinator.
struct Identity {
    id: i64,
    epoch: i16,
    /// Whether each transaction ends with a new epoch (KIP-890).
    bumps: bool,
    next_sequence: BTreeMap<i32, i32>,
    /// Power cuts that may have lost something before the transaction was complete.
    losses: u64,
}

/// Writes transactions with this transactional id until the calm phase; leaves none open at the end.
pub async fn write(mut client: Client, name: &'static str) {
    create(&mut client).await;
    loop {
        if client.random(|random| random.chance(50)) {
            // Simulates a slow restart of the process, during which its transaction stays open.
            client.pause(0, 2000).await;
        }
        let mut identity = begin(&mut client, name).await;
        resume(&mut client, name).await;
        if client.is_calm() {
            return;
        }
        for _ in 0..client.random(|random| random.between(1, 8)) {
            if transaction(&mut client, name, &mut identity).await.is_err() {
                break;
            }
            client.pause(0, 100).await;
        }
    }
}

/// Creates the topic, unless it exists.
pub async fn create(client: &mut Client) {
    create_topic(
        client,
        LEDGER,
        PARTITIONS,
        &[("segment.ms", "2000"), ("segment.bytes", "1048576")],
    )
    .await;
}

/// The broker that a request is for.
#[derive(Clone, Copy, Debug)]
enum Destination {
    /// The coordinator of this transactional id.
    Transactions(&'static str),
    /// The coordinator of this group.
    Group(&'static str),
    /// The leader of this partition.
    Leader(i32),
}

/// Makes the client use that broker.
async fn go(client: &mut Client, to: Destination) -> Result<(), Lost> {
    let (key, key_type) = match to {
        Destination::Leader(_) if client.brokers() == 1 => return Ok(()),
        Destination::Leader(partition) => {
            let (_, leader) = leader_of(client, LEDGER, partition).await.ok_or(Lost)?;
            client.go_to(leader);
            return Ok(());
        }
        Destination::Group(name) => (name, 0),
        Destination::Transactions(name) => (name, 1),
    };
    client.go_anywhere();
    let find = FindCoordinatorRequest {
        key: key.into(),
        key_type,
        ..Default::default()
    };
    let found: FindCoordinatorResponse = client.call(3, &find).await?;
    let broker = usize::try_from(found.node_id)
        .ok()
        .filter(|_| found.error_code == ErrorCode::NONE);
    client.go_to(broker.ok_or(Lost)?);
    Ok(())
}

/// Errors after which a client sends the same request again.
const PASSING: [ErrorCode; 10] = [
    ErrorCode::CONCURRENT_TRANSACTIONS,
    ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
    ErrorCode::COORDINATOR_NOT_AVAILABLE,
    ErrorCode::NOT_COORDINATOR,
    ErrorCode::NOT_ENOUGH_REPLICAS,
    ErrorCode::NOT_ENOUGH_REPLICAS_AFTER_APPEND,
    ErrorCode::NOT_LEADER_OR_FOLLOWER,
    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
    ErrorCode::REQUEST_TIMED_OUT,
    ErrorCode::KAFKA_STORAGE_ERROR,
];

/// Repeats a request of a transaction until it succeeds.
async fn retry<Q: Message, A: Message>(
    client: &mut Client,
    identity: &Identity,
    to: Destination,
    (version, request): (i16, &Q),
    code_of: impl Fn(&A) -> ErrorCode,
) -> Result<A, MustRestart> {
    let mut is_first = true;
    for _ in 0..40 {
        if go(client, to).await.is_ok() {
            match client.call(version, request).await {
                // The lost request may still arrive. Without an epoch for each transaction, it would hit the next one.
                Err(Lost) if !identity.bumps => break,
                Err(Lost) => {}
                Ok(response) => {
                    let (api, code) = (Q::SCHEMA.body.name, code_of(&response));
                    client.note(format_args!(
                        "{api} of {}/{} to {to:?}: {code:?}",
                        identity.id, identity.epoch
                    ));
                    if code == ErrorCode::NONE {
                        return Ok(response);
                    }
                    if is_given_up(client, identity, code) {
                        return Err(MustRestart { is_refused: is_first });
                    }
                    if !PASSING.contains(&code) {
                        client.expect(Err(format!("{api} is answered with {code:?}")));
                    }
                }
            }
            is_first = false;
        }
        client.pause(10, 200).await;
    }
    Err(Lost.into())
}

/// Initialises the producer, which aborts the transaction of the previous one.
async fn begin(client: &mut Client, name: &'static str) -> Identity {
    loop {
        if let Ok(identity) = try_begin(client, name).await {
            return identity;
        }
        client.pause(20, 300).await;
    }
}

async fn try_begin(client: &mut Client, name: &'static str) -> Result<Identity, Lost> {
    let losses = losses(client);
    go(client, Destination::Transactions(name)).await?;
    let request = InitProducerIdRequest {
        transactional_id: Some(name.into()),
        transaction_timeout_ms: 60_000,
        ..Default::default()
    };
    let response: InitProducerIdResponse = client.call(4, &request).await?;
    match response.error_code {
        ErrorCode::NONE => Ok(Identity {
            id: response.producer_id,
            epoch: response.producer_epoch,
            bumps: client.random(|random| random.chance(50)),
            next_sequence: BTreeMap::new(),
            losses,
        }),
        ErrorCode::CONCURRENT_TRANSACTIONS
        | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
        | ErrorCode::COORDINATOR_NOT_AVAILABLE
        | ErrorCode::NOT_COORDINATOR => Err(Lost),
        code => {
            let broken = format!("{name}: InitProducerId is answered with {code:?}");
            client.shared().borrow().checker.fail(broken);
            Err(Lost)
        }
    }
}

async fn transaction(
    client: &mut Client,
    name: &'static str,
    identity: &mut Identity,
) -> Result<(), MustRestart> {
    let number = client.shared().borrow().checker.ledger.begin();
    let turn = |client: &Client, fate| client.shared().borrow().checker.ledger.turned(number, fate);
    client.note(format_args!("begins {number}"));
    // After an error, no other client will commit this transaction.
    let written = fill(client, name, identity, number).await;
    written.inspect_err(|_| turn(client, TransactionState::Aborted))?;
    let commit = client.random(|random| random.chance(60));
    turn(
        client,
        if commit {
            TransactionState::Requested
        } else {
            TransactionState::Aborted
        },
    );
    client.note(format_args!("ends {number}, commit: {commit}"));
    let request = EndTxnRequest {
        transactional_id: name.into(),
        producer_id: identity.id,
        producer_epoch: identity.epoch,
        committed: commit,
    };
    let request = (if identity.bumps { 5 } else { 4 }, &request);
    let code_of = |response: &EndTxnResponse| response.error_code;
    let ended = retry(
        client,
        identity,
        Destination::Transactions(name),
        request,
        code_of,
    )
    .await;
    // The transaction timed out because the clock jumped, and was aborted.
    if ended.as_ref().is_err_and(|anew| anew.is_refused) {
        turn(client, TransactionState::Aborted);
    }
    let response = ended?;
    if commit {
        turn(client, TransactionState::Committed);
    }
    if identity.bumps {
        (identity.id, identity.epoch) = (response.producer_id, response.producer_epoch);
        identity.next_sequence.clear();
    }
    Ok(())
}

/// Whether the coordinator has aborted the transaction, or a power cut has lost the producer's state.
fn is_given_up(client: &Client, identity: &Identity, code: ErrorCode) -> bool {
    let is_lost = || losses(client) != identity.losses;
    match code {
        ErrorCode::PRODUCER_FENCED
        | ErrorCode::INVALID_PRODUCER_EPOCH
        | ErrorCode::INVALID_TXN_STATE
        | ErrorCode::TRANSACTION_ABORTABLE => true,
        // From a coordinator that does not know yet that it was replaced.
        ErrorCode::INVALID_PRODUCER_ID_MAPPING if client.brokers() > 1 => true,
        ErrorCode::INVALID_PRODUCER_ID_MAPPING
        | ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER
        | ErrorCode::UNKNOWN_PRODUCER_ID => is_lost(),
        _ => false,
    }
}

fn losses(client: &Client) -> u64 {
    client.shared().borrow().checker.ledger.losses
}

/// Writes to some partitions, each record once.
async fn fill(
    client: &mut Client,
    name: &'static str,
    identity: &mut Identity,
    number: u64,
) -> Result<(), MustRestart> {
    let mut partitions = BTreeSet::new();
    for _ in 0..client.random(|random| random.between(1, 3)) {
        partitions.insert(client.random(|random| random.below(PARTITIONS as usize)) as i32);
    }
    if !identity.bumps {
        add(client, name, identity, &partitions).await?;
    }
    let mut places: BTreeMap<i32, u64> = BTreeMap::new();
    for _ in 0..client.random(|random| random.between(1, 3)) {
        for partition in &partitions {
            let count = client.random(|random| random.between(1, 4));
            let place = places.entry(*partition).or_default();
            let sequence = *identity.next_sequence.entry(*partition).or_default();
            let mut batch = BatchBuilder::new(Compression::None);
            batch
                .producer(identity.id, identity.epoch, sequence)
                .transactional();
            let now_ms = client.shared().borrow().unix_ms();
            for at in *place..*place + count {
                let value = [number.to_be_bytes(), at.to_be_bytes()].concat();
                batch.append(now_ms, None, Some(&value));
            }
            let request = ProduceRequest {
                transactional_id: Some(name.into()),
                acks: -1,
                timeout_ms: 3000,
                topic_data: vec![TopicProduceData {
                    name: LEDGER.into(),
                    partition_data: vec![PartitionProduceData {
                        index: *partition,
                        records: Some(Records::from_parts(Vec::<Bytes>::from(batch.finish().parts()))),
                    }],
                    ..Default::default()
                }],
            };
            let request = (if identity.bumps { 12 } else { 11 }, &request);
            let code_of =
                |response: &ProduceResponse| response.responses[0].partition_responses[0].error_code;
            retry(
                client,
                identity,
                Destination::Leader(*partition),
                request,
                code_of,
            )
            .await?;
            client.pause(0, 30).await;
            *place += count;
            identity.next_sequence.insert(*partition, sequence + count as i32);
            client
                .shared()
                .borrow()
                .checker
                .ledger
                .wrote(number, *partition, count);
        }
    }
    if client.random(|random| random.chance(50)) {
        commit_offset(client, name, identity, number).await?;
    }
    Ok(())
}

async fn add(
    client: &mut Client,
    name: &'static str,
    identity: &Identity,
    partitions: &BTreeSet<i32>,
) -> Result<(), MustRestart> {
    let request = AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: name.into(),
        v3_and_below_producer_id: identity.id,
        v3_and_below_producer_epoch: identity.epoch,
        v3_and_below_topics: vec![AddPartitionsToTxnTopic {
            name: LEDGER.into(),
            partitions: partitions.iter().copied().collect(),
        }],
        ..Default::default()
    };
    let code_of = |response: &AddPartitionsToTxnResponse| {
        response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code
    };
    retry(
        client,
        identity,
        Destination::Transactions(name),
        (3, &request),
        code_of,
    )
    .await
    .map(drop)
}

/// Commits the transaction's number as an offset of the group with the producer's name, as a processor commits its
/// input.
async fn commit_offset(
    client: &mut Client,
    name: &'static str,
    identity: &Identity,
    number: u64,
) -> Result<(), MustRestart> {
    if !identity.bumps {
        let request = AddOffsetsToTxnRequest {
            transactional_id: name.into(),
            producer_id: identity.id,
            producer_epoch: identity.epoch,
            group_id: name.into(),
        };
        let code_of = |response: &AddOffsetsToTxnResponse| response.error_code;
        retry(
            client,
            identity,
            Destination::Transactions(name),
            (3, &request),
            code_of,
        )
        .await?;
    }
    let partition = TxnOffsetCommitRequestPartition {
        committed_offset: number.cast_signed(),
        ..Default::default()
    };
    let request = TxnOffsetCommitRequest {
        transactional_id: name.into(),
        group_id: name.into(),
        producer_id: identity.id,
        producer_epoch: identity.epoch,
        topics: vec![TxnOffsetCommitRequestTopic {
            name: LEDGER.into(),
            partitions: vec![partition],
            ..Default::default()
        }],
        ..Default::default()
    };
    client
        .shared()
        .borrow()
        .checker
        .ledger
        .commits_offset(number, name);
    let request = (if identity.bumps { 5 } else { 4 }, &request);
    let code_of = |response: &TxnOffsetCommitResponse| response.topics[0].partitions[0].error_code;
    retry(client, identity, Destination::Group(name), request, code_of)
        .await
        .map(drop)
}

/// Asks for the group's offset, as a processor does at its start. No transaction of its producer may be open.
async fn resume(client: &mut Client, name: &'static str) {
    let request = OffsetFetchRequest {
        group_id: name.into(),
        topics: Some(vec![OffsetFetchRequestTopic {
            name: LEDGER.into(),
            partition_indexes: vec![0],
        }]),
        require_stable: true,
        ..Default::default()
    };
    loop {
        if go(client, Destination::Group(name)).await.is_ok()
            && let Ok(response) = client.call::<_, OffsetFetchResponse>(7, &request).await
            && response.error_code == ErrorCode::NONE
            && let Some(found) = response.topics.iter().flat_map(|topic| &topic.partitions).next()
        {
            client.note(format_args!(
                "offset {}: {:?}",
                found.committed_offset, found.error_code
            ));
            if found.error_code == ErrorCode::NONE {
                let number = u64::try_from(found.committed_offset).unwrap_or(0);
                let told = client.shared().borrow().checker.ledger.resumes(name, number);
                return client.expect(told);
            }
        }
        client.pause(20, 300).await;
    }
}

/// Reads committed records until the calm phase, each partition repeatedly from random offsets.
pub async fn read(mut client: Client) {
    let mut positions: BTreeMap<i32, Position> = BTreeMap::new();
    while !client.is_calm() {
        if client.random(|random| random.chance(10)) {
            positions.clear();
        }
        if poll(&mut client, &mut positions).await.is_err() {
            client.pause(20, 200).await;
        }
        client.pause(0, 60 * client.brokers() as u64).await;
    }
}

/// Reads and checks everything, after all transactions have ended.
pub async fn audit(client: &mut Client) {
    loop {
        let mut positions: BTreeMap<i32, Position> = BTreeMap::new();
        let Some(ends) = ends(client).await else {
            client.pause(50, 200).await;
            continue;
        };
        let mut tries = 0;
        let is_read = |positions: &BTreeMap<i32, Position>| {
            let at = |partition| {
                positions
                    .get(partition)
                    .map_or(0, |position: &Position| position.offset)
            };
            ends.iter().all(|(partition, end)| at(partition) >= *end)
        };
        while !is_read(&positions) && tries < 500 {
            tries += 1;
            if poll(client, &mut positions).await.is_err() {
                client.pause(20, 200).await;
            }
        }
        if is_read(&positions) {
            let read = positions
                .into_iter()
                .map(|(partition, position)| (partition, position.entries));
            let read = read.collect();
            let mut world = client.shared().borrow();
            if let Err(broken) = world.checker.ledger.audit(&read) {
                world.checker.fail(broken);
            }
            return;
        }
    }
}

/// The committed records of a whole log.
pub fn committed_entries(batches: &[Batch]) -> Vec<Entry> {
    let (mut open, mut committed) = (BTreeMap::<i64, Vec<Entry>>::new(), Vec::new());
    for batch in batches {
        let producer_id = batch.header().producer_id;
        if batch.header().is_control() {
            let commits = matches!(
                ControlRecord::of(batch),
                Ok(ControlRecord::EndTransaction { commit: true, .. })
            );
            committed.extend(
                open.remove(&producer_id)
                    .filter(|_| commits)
                    .into_iter()
                    .flatten(),
            );
            continue;
        }
        let records = batch.records(INFLATE_LIMIT_BYTES).into_iter().flatten().flatten();
        open.entry(producer_id)
            .or_default()
            .extend(records.filter_map(|record| {
                let value = record.value?;
                Some((
                    u64::from_be_bytes(*value.first_chunk()?),
                    u64::from_be_bytes(*value.last_chunk()?),
                ))
            }));
    }
    committed
}

/// The end offsets, including markers. No transaction is open, so `read_committed` consumers can get there.
async fn ends(client: &mut Client) -> Option<BTreeMap<i32, i64>> {
    let mut ends = BTreeMap::new();
    for partition_index in 0..PARTITIONS {
        go(client, Destination::Leader(partition_index)).await.ok()?;
        let partition = ListOffsetsPartition {
            partition_index,
            timestamp: -1,
            ..Default::default()
        };
        let request = ListOffsetsRequest {
            replica_id: -1,
            topics: vec![ListOffsetsTopic {
                name: LEDGER.into(),
                partitions: vec![partition],
            }],
            ..Default::default()
        };
        let response: ListOffsetsResponse = client.call(7, &request).await.ok()?;
        let found = response.topics.first()?.partitions.first()?;
        ends.insert(
            partition_index,
            (found.error_code == ErrorCode::NONE).then_some(found.offset)?,
        );
    }
    Some(ends)
}

/// A consumer's position, and the records that it has received from the beginning on.
#[derive(Default)]
struct Position {
    offset: i64,
    entries: Vec<Entry>,
}

async fn poll(client: &mut Client, positions: &mut BTreeMap<i32, Position>) -> Result<(), Lost> {
    // Followers respond too, with what they know to be committed.
    client.go_anywhere();
    let max_bytes = client.random(|random| random.between(1, 3000)) as i32;
    let request = FetchRequest {
        session_epoch: -1,
        isolation_level: 1,
        max_wait_ms: 200,
        min_bytes: 1,
        max_bytes: 60_000,
        topics: vec![FetchTopic {
            topic: Str::from(LEDGER),
            partitions: (0..PARTITIONS)
                .map(|partition| FetchPartition {
                    partition,
                    fetch_offset: positions.entry(partition).or_default().offset,
                    partition_max_bytes: max_bytes,
                    ..Default::default()
                })
                .collect(),
            ..Default::default()
        }],
        ..Default::default()
    };
    let losses_before = losses(client);
    let response: FetchResponse = client.call(12, &request).await?;
    if losses(client) != losses_before {
        // The response's content may be lost already.
        return Err(Lost);
    }
    for data in response.responses.iter().flat_map(|topic| &topic.partitions) {
        if data.error_code == ErrorCode::NONE {
            let position = positions.entry(data.partition_index).or_default();
            take(client, data, position);
        }
    }
    Ok(())
}

/// Skips aborted transactions, like every client (KIP-98).
fn take(client: &Client, data: &PartitionData, position: &mut Position) {
    let mut world = client.shared().borrow();
    let mut aborted: Vec<_> = data.aborted_transactions.iter().flatten().collect();
    let mut leaving_out = BTreeSet::new();
    for batch in Batches::new(data.records.clone().unwrap_or_default().to_bytes()) {
        let Ok(batch) = batch else { break };
        let header = *batch.header();
        aborted.retain(|transaction| {
            let begins = transaction.first_offset <= header.last_offset();
            if begins {
                leaving_out.insert(transaction.producer_id);
            }
            !begins
        });
        if header.is_control() {
            leaving_out.remove(&header.producer_id);
        } else if !leaving_out.contains(&header.producer_id) {
            let records = batch.records(INFLATE_LIMIT_BYTES).into_iter().flatten().flatten();
            for record in records {
                let offset = header.base_offset + i64::from(record.offset_delta);
                let value = record.value.unwrap_or_default();
                let (Some(number), Some(place)) = (value.first_chunk(), value.last_chunk()) else {
                    return world.checker.fail(format!("ledger offset {offset} has no value"));
                };
                let entry = (u64::from_be_bytes(*number), u64::from_be_bytes(*place));
                if offset < position.offset {
                    continue;
                }
                if let Err(broken) = world.checker.ledger.read(data.partition_index, offset, entry) {
                    return world.checker.fail(broken);
                }
                position.entries.push(entry);
            }
        }
        position.offset = position.offset.max(header.last_offset() + 1);
    }
}
