//! Keeps a tombstone that another producer has written to an aggregate's topic from hiding a row.
//!
//! The aggregate's state still has the row, and its next change would bring the old values back. So pull queries go on showing
//! the row, as in ksqlDB, and the query is asked to write it again before compaction removes it. A query writes its own
//! tombstones in transactions, which only the headers of their batches tell.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Mutex;

use klamm_client::{Cluster, Error};
use klamm_protocol::Str;
use klamm_protocol::record::BatchHeader;
use klamm_support::sync::lock;
use tokio::sync::Notify;

use super::topic_reads::batch_headers;
use crate::engine::InputRecord;
use crate::value::Row;

/// The header that marks the tombstones of DELETE, which are outside of transactions too.
pub(crate) const DELETE_HEADER: Str = Str::from_static("klamm.delete");

/// The most keys of one table that wait to be written again. Later pull queries find the others.
pub(crate) const HIDDEN_KEYS_MAX: usize = 1000;

/// Tells the tombstones of other producers from those of SQL, in one topic.
pub(crate) struct TombstoneCheck {
    cluster: Cluster,
    topic: Str,
    /// By partition: the offsets of the batches that were fetched last, and those among them that are not transactional.
    known: BTreeMap<i32, (Range<i64>, Vec<Range<i64>>)>,
}

impl TombstoneCheck {
    pub(crate) fn new(cluster: Cluster, topic: Str) -> TombstoneCheck {
        TombstoneCheck {
            cluster,
            topic,
            known: BTreeMap::new(),
        }
    }

    pub(crate) async fn is_foreign(&mut self, tombstone: &InputRecord) -> Result<bool, Error> {
        let is_marked = tombstone.headers.iter().any(|(name, _)| *name == DELETE_HEADER);
        Ok(!is_marked
            && !self
                .is_transactional(tombstone.partition, tombstone.offset)
                .await?)
    }

    /// A record that is gone by now counts as transactional.
    pub(crate) async fn is_transactional(&mut self, partition: i32, offset: i64) -> Result<bool, Error> {
        if self
            .known
            .get(&partition)
            .is_none_or(|(fetched, _)| !fetched.contains(&offset))
        {
            let topic_partition = (self.topic.clone(), partition);
            let fetch = || batch_headers(&self.cluster, &topic_partition, offset);
            let headers = self.cluster.retrying(fetch).await?.unwrap_or_default();
            let offsets = |header: &BatchHeader| header.base_offset..header.last_offset() + 1;
            let end = headers.last().map_or(offset, |last| offsets(last).end);
            let plain = headers
                .iter()
                .filter(|header| !header.is_transactional())
                .map(offsets);
            self.known.insert(partition, (offset..end, plain.collect()));
        }
        let (_, plain) = &self.known[&partition];
        Ok(!plain.iter().any(|offsets| offsets.contains(&offset)))
    }
}

/// The keys whose last record is a foreign tombstone, by the name of their table.
#[derive(Default)]
pub(crate) struct HiddenKeys {
    keys: Mutex<BTreeMap<String, Vec<Row>>>,
    added: Notify,
}

impl HiddenKeys {
    pub(crate) fn add(&self, table: &str, more: impl Iterator<Item = Row>) {
        let mut all = lock(&self.keys);
        let keys = all.entry(table.to_owned()).or_default();
        keys.extend(more);
        keys.truncate(HIDDEN_KEYS_MAX);
        self.added.notify_one();
    }

    /// Waits for keys, and takes them all.
    pub(crate) async fn take(&self) -> BTreeMap<String, Vec<Row>> {
        self.added.notified().await;
        std::mem::take(&mut *lock(&self.keys))
    }
}
