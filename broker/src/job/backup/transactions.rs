//! Finds the transactions that touch the partitions which a backup leaves out, in the backup's copy of the
//! coordinators' logs.
//!
//! A transaction that was complete at a partition's last backup is whole there. Any later record that lists the
//! partition belongs to one that is not.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::{Buf, Bytes};
use klamm_consensus::MetadataImage;
use klamm_protocol::record::INFLATE_LIMIT_BYTES;
use klamm_protocol::stored::transactions::{TransactionLogKey, TransactionLogValue};
use klamm_protocol::{CollectMap, Decoder, Message, Str};
use klamm_storage::LogKey;
use klamm_storage::backup::{BackupReader, LogBackup, Manifest};
use klamm_storage::tier::{Bucket, TierError};

const TRANSACTION_STATE: &str = "__transaction_state";

/// The most transactional ids that are named for one partition.
const NAMED_MAX: usize = 1_000;

/// Fills in the transactions of `manifest.left_out`. Only a partition that `base` still had makes it read whole logs.
pub(super) fn name_all(
    manifest: &mut Manifest,
    base: Option<&Manifest>,
    image: &MetadataImage,
    bucket: &Arc<dyn Bucket>,
) -> Result<(), TierError> {
    let topic = image.topic_by_name(TRANSACTION_STATE);
    let Some(topic) = topic.filter(|_| !manifest.left_out.is_empty()) else {
        return Ok(());
    };
    let mut named: BTreeMap<LogKey, BTreeSet<Str>> = manifest
        .left_out
        .iter()
        .map(|one| (one.key(), BTreeSet::new()))
        .collect_map();
    let mut known = 0;
    for before in base.iter().flat_map(|base| &base.left_out) {
        if let Some(ids) = named.get_mut(&before.key()) {
            ids.extend(before.transactions.iter().cloned());
            known += 1;
        }
    }
    let reads_all = known < named.len();
    for log in manifest.logs.iter().filter(|log| log.key().topic_id == topic.id) {
        let base_end = base
            .and_then(|base| base.log(log.key()))
            .map_or(0, |before| before.end);
        let from = if reads_all { log.start } else { base_end };
        // A damaged object must not stop the backups of all other partitions.
        let found = touched(log, (from, base_end), &named, image, bucket)
            .inspect_err(|error| tracing::warn!(%error, "a backup cannot name the transactions of the partitions that it leaves out"));
        for (id, keys) in found.unwrap_or_default() {
            for key in keys {
                if let Some(ids) = named.get_mut(&key).filter(|ids| ids.len() < NAMED_MAX) {
                    ids.insert(id.clone());
                }
            }
        }
    }
    for one in &mut manifest.left_out {
        one.transactions = named.remove(&one.key()).into_iter().flatten().collect();
    }
    Ok(())
}

/// Reads a coordinator's log from an offset on. Returns which of the `requested` partitions each transactional id had
/// in a transaction at `base_end`, or later.
fn touched(
    log: &LogBackup,
    (from, base_end): (i64, i64),
    requested: &BTreeMap<LogKey, BTreeSet<Str>>,
    image: &MetadataImage,
    bucket: &Arc<dyn Bucket>,
) -> Result<BTreeMap<Str, BTreeSet<LogKey>>, TierError> {
    let (mut log, mut found) = (log.clone(), BTreeMap::<Str, BTreeSet<LogKey>>::new());
    log.chunks.retain(|chunk| chunk.end > from);
    let mut reader = BackupReader::new(bucket, &image.cluster_id, (&log, &[]), from.max(log.start));
    while let Some(batches) = reader.read()? {
        for batch in batches.iter().filter(|batch| !batch.header().is_control()) {
            let records = batch.records(INFLATE_LIMIT_BYTES).into_iter().flatten();
            for record in records.map_while(Result::ok) {
                let key = record.key.filter(|key| key.starts_with(&[0, 0]));
                let Some(TransactionLogKey { transactional_id }) = key.and_then(decoded) else {
                    continue;
                };
                if batch.header().base_offset < base_end {
                    found.remove(&transactional_id);
                }
                let state = record.value.and_then(decoded::<TransactionLogValue>);
                for some in state
                    .and_then(|state| state.transaction_partitions)
                    .unwrap_or_default()
                {
                    let Some(topic_id) = image.topic_by_name(&some.topic).map(|topic| topic.id) else {
                        continue;
                    };
                    let keys = some
                        .partition_ids
                        .iter()
                        .map(|&partition| LogKey { topic_id, partition });
                    for key in keys.filter(|key| requested.contains_key(key)) {
                        // A slice would keep its whole chunk in memory.
                        let id = Str::from(transactional_id.to_string());
                        found.entry(id).or_default().insert(key);
                    }
                }
            }
        }
    }
    Ok(found)
}

fn decoded<M: Message>(mut bytes: Bytes) -> Option<M> {
    let version = bytes.try_get_i16().ok()?;
    M::decode(&mut Decoder::new(bytes), version).ok()
}
