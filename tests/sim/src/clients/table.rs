//! A compacted topic whose keys are each written once and deleted soon, also in transactions. Its tombstones and markers
//! expire within a second, so a replica that misses one differs for ever. Only the inspector checks it.

use klamm_protocol::ErrorCode;
use klamm_protocol::messages::end_txn::{EndTxnRequest, EndTxnResponse};
use klamm_protocol::messages::find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
use klamm_protocol::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use klamm_protocol::messages::produce::{ProduceRequest, ProduceResponse};
use klamm_protocol::record::{BatchBuilder, Compression};

use super::Client;
use super::replicated::{create_topic, leader_of, produce};

/// The name of the topic, and the transactional id of its producer.
pub const TABLE: &str = "table";
/// A key is deleted this many batches after it was written.
const LIFE: u64 = 3;

/// Creates the topic, with one partition.
pub async fn create(client: &mut Client) {
    let settings = [
        ("cleanup.policy", "compact"),
        ("delete.retention.ms", "500"),
        ("segment.ms", "200"),
        ("min.cleanable.dirty.ratio", "0.01"),
    ];
    create_topic(client, TABLE, 1, &settings).await;
}

/// Writes until the calm phase. A batch that fails is not repeated.
pub async fn write(mut client: Client) {
    let mut is_open = false;
    for key in LIFE.. {
        if client.is_calm() {
            return;
        }
        // An open transaction holds compaction up, and the next one aborts it.
        if is_open || client.random(|random| random.chance(20)) {
            is_open = transaction(&mut client, key).await.is_none();
        } else {
            put(&mut client, key, None).await;
        }
        client.pause(50, 400).await;
    }
}

/// Writes a key, and deletes an earlier one. `producer` is the id and epoch of a transaction.
async fn put(client: &mut Client, key: u64, producer: Option<(i64, i16)>) -> Option<()> {
    let (topic_id, leader) = leader_of(client, TABLE, 0).await?;
    client.go_to(leader);
    let mut batch = BatchBuilder::new(Compression::None);
    if let Some((id, epoch)) = producer {
        batch.producer(id, epoch, 0).transactional();
    }
    let now_ms = client.shared().borrow().unix_ms();
    batch.append(now_ms, Some(&key.to_be_bytes()), Some(b"value"));
    batch.append(now_ms, Some(&(key - LIFE).to_be_bytes()), None);
    let request = ProduceRequest {
        transactional_id: producer.map(|_| TABLE.into()),
        ..produce(topic_id, 0, -1, &batch.finish())
    };
    client
        .call::<_, ProduceResponse>(13, &request)
        .await
        .ok()
        .map(drop)
}

/// Commits or aborts one batch; `None` if the transaction may be open.
async fn transaction(client: &mut Client, key: u64) -> Option<()> {
    client.go_anywhere();
    let find = FindCoordinatorRequest {
        key: TABLE.into(),
        key_type: 1,
        ..Default::default()
    };
    let found: FindCoordinatorResponse = client.call(3, &find).await.ok()?;
    (found.error_code == ErrorCode::NONE).then_some(())?;
    let coordinator = usize::try_from(found.node_id).ok()?;
    client.go_to(coordinator);
    let begin = InitProducerIdRequest {
        transactional_id: Some(TABLE.into()),
        transaction_timeout_ms: 60_000,
        ..Default::default()
    };
    let begun: InitProducerIdResponse = client.call(4, &begin).await.ok()?;
    (begun.error_code == ErrorCode::NONE).then_some(())?;
    put(client, key, Some((begun.producer_id, begun.producer_epoch))).await?;
    client.pause(0, 300).await;
    client.go_to(coordinator);
    let end = EndTxnRequest {
        transactional_id: TABLE.into(),
        producer_id: begun.producer_id,
        producer_epoch: begun.producer_epoch,
        committed: client.random(|random| random.chance(50)),
    };
    let ended: EndTxnResponse = client.call(5, &end).await.ok()?;
    (ended.error_code == ErrorCode::NONE).then_some(())
}
