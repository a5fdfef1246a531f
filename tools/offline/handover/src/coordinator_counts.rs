//! Counts the groups and transactions in the topics of Kafka's coordinators.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use klamm_protocol::stored::share_group::ShareGroupMetadataKey;
use klamm_protocol::stored::streams_group::StreamsGroupMetadataKey;
use klamm_protocol::stored::transactions::{TransactionLogKey, TransactionLogValue};
use klamm_protocol::{Decoder, Message};
use klamm_storage::sys::Fs;

use crate::files::{ReadError, for_each_batch, records_of};

/// States of a transaction that has not ended (Kafka: `TransactionState`): ongoing, about to commit, about to abort.
const OPEN: [i8; 3] = [1, 2, 3];

/// Larger topics are not read, as the counts are only informational.
const BYTES_MAX: u64 = 1 << 30;

/// The numbers of groups and transactions in the topics of the coordinators.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CoordinatorCounts {
    /// Groups of every kind, also those that only have offsets.
    pub groups: usize,
    /// Share groups among them.
    pub share_groups: usize,
    /// Streams groups among them.
    pub streams_groups: usize,
    /// Transactional ids.
    pub transactional_ids: usize,
    /// Transactional ids with an open transaction.
    pub open_transactions: usize,
}

impl CoordinatorCounts {
    /// Reads the topics of the coordinators; `logs` gives the directories of a topic's partitions. `None` when they are large,
    /// or cannot be read: the take-over does not depend on it.
    pub fn take(fs: &dyn Fs, logs: impl Fn(&str) -> Vec<PathBuf>) -> Option<CoordinatorCounts> {
        let (groups, transactions) = (logs("__consumer_offsets"), logs("__transaction_state"));
        let sizes = groups
            .iter()
            .chain(&transactions)
            .map(|directory| size(fs, directory));
        if sizes.sum::<u64>() > BYTES_MAX {
            return None;
        }
        let mut census = CoordinatorCounts::default();
        for directory in groups {
            census.count_groups(&latest(fs, &directory).ok()?);
        }
        for directory in transactions {
            census.count_transactions(&latest(fs, &directory).ok()?);
        }
        Some(census)
    }

    fn count_groups(&mut self, records: &BTreeMap<Bytes, Bytes>) {
        let (mut groups, mut share, mut streams) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for key in records.keys() {
            let mut key = Decoder::new(key.clone());
            // Every key about a group begins with the group's name.
            let (Ok(kind), Ok(group)) = (key.i16(), key.string(false, "group")) else {
                continue;
            };
            let is_of = |key: Option<i16>| key == Some(kind);
            if is_of(ShareGroupMetadataKey::SCHEMA.key) {
                share.insert(group.clone());
            } else if is_of(StreamsGroupMetadataKey::SCHEMA.key) {
                streams.insert(group.clone());
            }
            groups.insert(group);
        }
        self.groups += groups.len();
        self.share_groups += share.len();
        self.streams_groups += streams.len();
    }

    fn count_transactions(&mut self, records: &BTreeMap<Bytes, Bytes>) {
        for (key, value) in records {
            let (mut key, mut value) = (Decoder::new(key.clone()), Decoder::new(value.clone()));
            let id = key
                .i16()
                .and_then(|version| TransactionLogKey::decode(&mut key, version));
            let state = value
                .i16()
                .and_then(|version| TransactionLogValue::decode(&mut value, version));
            if let (Ok(_), Ok(state)) = (id, state) {
                self.transactional_ids += 1;
                self.open_transactions += usize::from(OPEN.contains(&state.transaction_status));
            }
        }
    }
}

fn size(fs: &dyn Fs, directory: &Path) -> u64 {
    let entries = fs.list_dir(directory).unwrap_or_default();
    entries.iter().map(|entry| entry.len).sum()
}

/// The newest value of each key that has one.
fn latest(fs: &dyn Fs, directory: &Path) -> Result<BTreeMap<Bytes, Bytes>, ReadError> {
    let mut records = BTreeMap::new();
    // A log's directory is created with its first record.
    if !fs.exists(directory)? {
        return Ok(records);
    }
    for entry in fs
        .list_dir(directory)?
        .iter()
        .filter(|entry| entry.name.ends_with(".log"))
    {
        for_each_batch(fs, &directory.join(&entry.name), |batch| {
            if batch.header().is_control() {
                return Ok(());
            }
            for record in records_of(batch)? {
                let key = Bytes::copy_from_slice(&record.key.unwrap_or_default());
                match record.value {
                    Some(value) => records.insert(key, Bytes::copy_from_slice(&value)),
                    None => records.remove(&key),
                };
            }
            Ok(())
        })?;
    }
    Ok(records)
}
