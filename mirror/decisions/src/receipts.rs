//! Tells the primary that cuts are complete. Its source connectors wait for that before they let a database delete its log.
//!
//! A *receipt* is an empty record in a topic of the primary. Invariant: each receipt but a link's first stands for a complete cut
//! that was requested after the receipt before it could be read. So the standby has all that the primary had committed two
//! receipts ago, whatever the clocks of the two clusters say. The topic is a mirror, so a late append is refused.

use std::convert::Infallible;

use klamm_protocol::messages::create_topics::{CreatableTopic, CreatableTopicConfig, CreateTopicsRequest};
use klamm_protocol::record::{BatchBuilder, Compression};
use klamm_protocol::{ErrorCode, Str};

use crate::access::{ClusterAccess, LATEST, LinkError, append_at_end, check, list_offsets, retrying};

/// The topic in which a primary learns of complete cuts. Connect's workers know this name too.
pub const RECEIPTS_TOPIC: Str = Str::from_static("__klamm_standby_receipts");

/// The pause between two checks for a new cut.
const POLL_MS: u64 = 100;

/// A receipt of this age still serves as a link's first one.
const RECENT_MS: i64 = 60_000;

/// Old receipts are deleted in runs of this many.
const KEPT_RECEIPTS: i64 = 1_024;

const SETTINGS: [(&str, &str); 7] = [
    ("klamm.mirror.source", "receipts"),
    ("cleanup.policy", "delete"),
    ("message.timestamp.type", "CreateTime"),
    ("retention.bytes", "-1"),
    ("retention.ms", "-1"),
    ("segment.bytes", "1048576"),
    // Workers count receipts, so a power cut must not take any back.
    ("flush.messages", "1"),
];

/// The end of the topic, and a time by which it had that end.
#[derive(Clone, Copy)]
struct ReceiptsEnd {
    offset: i64,
    seen_ms: i64,
}

/// Makes the primary's sources wait for a standby that has no cut yet. They wait only while there is a recent receipt, so
/// their systems would otherwise delete what follows the first cut while that is copied.
pub(crate) async fn write_first_receipt(primary: &impl ClusterAccess) -> Result<(), LinkError> {
    let end = open_topic(primary).await?;
    // A cluster that is the primary again has its old receipts. Recent ones may be those of a link that has replaced this one.
    let since_ms = (primary.now_ms() - RECENT_MS).max(0);
    if receipt_offset(primary, since_ms).await?.is_none() {
        append_receipt(primary, end).await?;
    }
    Ok(())
}

/// Writes a receipt after each new cut. `stored_cut_ms` returns [`Cut::at_ms`](crate::Cut::at_ms) of the journal's cut.
/// `on_result` gets the topic's end after each attempt; a failed one is repeated after the next cut. The primary has to be Klamm.
pub(crate) async fn keep_writing_receipts(
    primary: &impl ClusterAccess,
    stored_cut_ms: impl AsyncFn() -> Option<i64>,
    on_result: impl Fn(Result<i64, LinkError>),
) -> Infallible {
    // Another broker may have taken the present cut, by another clock.
    let mut handled_ms = stored_cut_ms().await;
    let mut end: Option<ReceiptsEnd> = None;
    loop {
        primary.pause(POLL_MS).await;
        let cut_ms = stored_cut_ms().await;
        if cut_ms == handled_ms || cut_ms <= end.map(|end| end.seen_ms) {
            continue;
        }
        handled_ms = cut_ms;
        let offset = match end {
            Some(end) => append_receipt(primary, end.offset).await,
            None => open_topic(primary).await,
        };
        let seen_ms = primary.now_ms();
        end = offset.clone().ok().map(|offset| ReceiptsEnd { offset, seen_ms });
        on_result(offset);
    }
}

/// Whether the primary's receipts end before `end`, which they had reached. They are synced, so no crash explains that.
pub(crate) async fn lacks_receipts(primary: &impl ClusterAccess, end: i64) -> Result<bool, LinkError> {
    if !(primary.metadata(None).await?.topics).contains_key(&RECEIPTS_TOPIC) {
        return Ok(true);
    }
    Ok(receipt_offset(primary, LATEST).await? < Some(end))
}

/// Returns the topic's new end.
async fn append_receipt(primary: &impl ClusterAccess, offset: i64) -> Result<i64, LinkError> {
    let mut batch = BatchBuilder::new(Compression::None);
    batch.at(offset, 0);
    batch.append(primary.now_ms(), None, None);
    let batch = batch.finish();
    let start = offset / KEPT_RECEIPTS * KEPT_RECEIPTS - 1;
    let append = async || append_at_end(primary, &RECEIPTS_TOPIC, &batch, start).await;
    retrying(primary, append).await?;
    Ok(offset + 1)
}

/// Creates the topic with its first receipt, if they are missing. Returns its end.
async fn open_topic(primary: &impl ClusterAccess) -> Result<i64, LinkError> {
    create_topic(primary).await?;
    match receipt_offset(primary, LATEST).await? {
        Some(end @ 1..) => Ok(end),
        _ => append_receipt(primary, 0).await,
    }
}

/// The offset that ListOffsets finds for this timestamp, if any.
pub(crate) async fn receipt_offset(
    primary: &impl ClusterAccess,
    timestamp: i64,
) -> Result<Option<i64>, LinkError> {
    let read_offset = async || {
        let metadata = primary.metadata(Some(&[RECEIPTS_TOPIC])).await?;
        list_offsets(primary, &metadata, vec![(RECEIPTS_TOPIC, 0)], timestamp).await
    };
    let offsets = retrying(primary, read_offset).await?;
    Ok(offsets.into_values().find(|offset| *offset >= 0))
}

async fn create_topic(primary: &impl ClusterAccess) -> Result<(), LinkError> {
    let metadata = primary.metadata(None).await?;
    // While a broker is down, the topics show more brokers than the cluster lists.
    let partitions = metadata
        .topics
        .values()
        .flat_map(|topic| topic.partitions.values());
    let brokers = partitions.fold(metadata.brokers.len(), |most, one| most.max(one.replicas.len()));
    let configs = SETTINGS.map(|(name, value)| CreatableTopicConfig {
        name: name.into(),
        value: Some(value.into()),
    });
    let request = CreateTopicsRequest {
        topics: vec![CreatableTopic {
            name: RECEIPTS_TOPIC,
            num_partitions: 1,
            replication_factor: i16::try_from(brokers).unwrap_or(i16::MAX).min(3),
            assignments: Vec::new(),
            configs: configs.into(),
        }],
        timeout_ms: 5_000,
        validate_only: false,
    };
    let results = primary.call(None, &request).await?.topics.into_iter();
    for result in results.filter(|result| result.error_code != ErrorCode::TOPIC_ALREADY_EXISTS) {
        let what = || format!("creating topic {RECEIPTS_TOPIC}");
        check(what, result.error_code, result.error_message.as_ref())?;
    }
    Ok(())
}
