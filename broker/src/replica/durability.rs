//! Decides which replicated records wait for a sync although their topic does not ask for one.
//!
//! `commit_syncs` covers the power cut of one machine. When all replicas lose power, the kernels have written their files back in any order.
//! So definitions are synced, and so is the state of a transaction whose records are (`docs/internals/decisions/power-cuts.md`). All other
//! records are left to `background_syncs`.

use bytes::{Buf, Bytes};
use klamm_consensus::{ConfigResource, MetadataDelta, Topic};
use klamm_protocol::record::{Batch, INFLATE_LIMIT_BYTES};
use klamm_protocol::stored::transactions::TransactionLogValue;
use klamm_protocol::{Decoder, Message};

use crate::context::Context;
use crate::metadata::internal_topics::{CONSUMER_OFFSETS, TRANSACTION_STATE};
use crate::replica::partition::{Partition, is_replicated};

pub(super) const FLUSH_MESSAGES: &str = "flush.messages";

/// The topics with users' schemas, connectors and SQL statements. The broker knows them by name, because an earlier release
/// may have created them, and their part may lack the right to alter them. Under another name, a connector is synced when
/// its worker reads it back.
const DEFINITION_TOPICS: [&str; 5] = [
    "_schemas",
    "connect-configs",
    "connect-cluster-configs",
    "klamm-connect-configs",
    "_confluent-ksql-default__command_topic",
];

/// `transaction_status` after an InitProducerId.
const EMPTY_TRANSACTION: i8 = 0;

/// Whether a topic has users' schemas, connectors or SQL statements, while syncs are enabled. Such a topic syncs each
/// record unless it has a `flush.messages` of its own.
pub(super) fn holds_definitions(cx: &Context, topic: &str) -> bool {
    cx.config.syncs.is_enabled && DEFINITION_TOPICS.contains(&topic)
}

/// Whether `flush.messages` is 1 for a topic.
pub(crate) fn syncs_each_record(cx: &Context, topic: &Topic) -> bool {
    let configs = cx.image.configs(&ConfigResource::Topic(topic.name.clone()));
    match configs.and_then(|configs| configs.get(FLUSH_MESSAGES)) {
        Some(value) => value.trim() == "1",
        None => cx.config.topic_defaults.sync_before_acknowledging() || holds_definitions(cx, &topic.name),
    }
}

impl Partition {
    /// Whether this replica has to sync a coordinator's batch before it counts as written. Leaders and followers decide alike.
    pub(super) fn must_sync(&self, cx: &mut Context, batch: &Batch) -> bool {
        match &*self.topic {
            _ if !cx.config.syncs.is_enabled || !self.is_replicated() => false,
            TRANSACTION_STATE => transaction_states(batch).any(|state| must_sync_state(cx, &state)),
            // Offsets do not name the other partitions of their transaction.
            CONSUMER_OFFSETS => batch.header().is_transactional() && any_topic_syncs_transactions(cx),
            _ => false,
        }
    }

    /// Whether a commit or a reader waits for a sync.
    pub(super) fn is_sync_awaited(&self) -> bool {
        self.log.recovery_point() < self.sync_awaited_end.min(self.log.written_end())
    }
}

/// Whether a record of `__transaction_state` waits for a sync. It does if one of its partitions syncs its records: those must not
/// outlive the state that names them. A completion names no partitions, and needs no sync: without it, the coordinator sends the
/// markers again.
fn must_sync_state(cx: &mut Context, state: &TransactionLogValue) -> bool {
    if state.transaction_status == EMPTY_TRANSACTION {
        // The new epoch fences the previous producer.
        return any_topic_syncs_transactions(cx);
    }
    state.transaction_partitions.iter().flatten().any(|named| {
        let Some(topic) = cx.image.topic_by_name(&named.topic) else {
            return false;
        };
        let mut partitions = named
            .partition_ids
            .iter()
            .filter_map(|index| cx.partition_state(topic.id, *index));
        syncs_each_record(cx, topic) || !partitions.all(is_replicated)
    })
}

/// The values in a batch of `__transaction_state`. The coordinator reports unreadable ones when it loads them.
fn transaction_states(batch: &Batch) -> impl Iterator<Item = TransactionLogValue> {
    let decode = |mut value: Bytes| {
        let version = value.try_get_i16().ok()?;
        TransactionLogValue::decode(&mut Decoder::new(value), version).ok()
    };
    let records = batch.records(INFLATE_LIMIT_BYTES).into_iter().flatten();
    records
        .map_while(Result::ok)
        .filter_map(move |record| decode(record.value?))
}

/// Whether any topic of users syncs transactional records, because it has one replica or `flush.messages=1`. The result
/// is cached in `cx` until a delta [may change it](changes_synced_topics).
fn any_topic_syncs_transactions(cx: &mut Context) -> bool {
    if let Some((metadata_index, is_found)) = cx.any_topic_syncs_transactions
        && metadata_index == cx.synced_topics_index
    {
        return is_found;
    }
    let is_own = |name: &str| {
        DEFINITION_TOPICS.contains(&name) || name.starts_with("__") || name.starts_with("_klamm")
    };
    let is_found = cx
        .image
        .topics()
        .filter(|topic| !is_own(&topic.name))
        .any(|topic| syncs_each_record(cx, topic) || !topic.partitions.iter().all(is_replicated));
    cx.any_topic_syncs_transactions = Some((cx.synced_topics_index, is_found));
    is_found
}

/// Whether a delta may change which topics sync their records. New leaders and ISRs do not.
pub(crate) fn changes_synced_topics(cx: &Context, delta: &MetadataDelta) -> bool {
    !delta.configs.is_empty()
        || delta.topics.values().any(|change| {
            let Some((before, after)) = change.before.as_ref().zip(change.after.as_ref()) else {
                return true;
            };
            let mut changed = cx.image.changed_partitions(change).into_iter();
            changed.any(|index| {
                let is_replicated_in =
                    |topic: &Topic| Some(is_replicated(topic.partitions.get(usize::try_from(index).ok()?)?));
                is_replicated_in(before) != is_replicated_in(after)
            })
        })
}
