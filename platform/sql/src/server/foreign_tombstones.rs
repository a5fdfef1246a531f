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
use crate::engine::{InputRecord, RowEvent, has_delete_header};
use crate::value::Row;

/// The most keys of one table that wait to be written again. Later pull queries find the others.
const HIDDEN_KEYS_MAX: usize = 1000;

/// Tells the tombstones of other producers from those of SQL, in one topic.
pub(crate) struct TombstoneCheck {
    cluster: Cluster,
    topic: Str,
    /// By partition: the offsets of the batches that were fetched last, and those among them that are not transactional.
    known: BTreeMap<i32, (Range<i64>, Vec<Range<i64>>)>,
    /// By stored key, the keys whose last record so far is a foreign tombstone.
    hidden: BTreeMap<Vec<u8>, Row>,
}

impl TombstoneCheck {
    pub(crate) fn new(cluster: Cluster, topic: Str) -> TombstoneCheck {
        TombstoneCheck {
            cluster,
            topic,
            known: BTreeMap::new(),
            hidden: BTreeMap::new(),
        }
    }

    /// Whether a change is a foreign tombstone for a row of the query. `row_position` finds the partition and offset of
    /// the key's present row.
    pub(crate) async fn ignores(
        &mut self,
        stored_key: &[u8],
        event: &RowEvent,
        record: &InputRecord,
        row_position: impl FnOnce() -> Option<(i32, i64)>,
    ) -> Result<bool, Error> {
        self.hidden.remove(stored_key);
        // The tombstones of DELETE are outside of transactions too.
        if event.row.is_some()
            || has_delete_header(record)
            || self.is_transactional(record.partition, record.offset).await?
        {
            return Ok(false);
        }
        // A tool that has copied the topic from another cluster may have written all of it without transactions.
        if let Some((partition, offset)) = row_position()
            && !self.is_transactional(partition, offset).await?
        {
            return Ok(false);
        }
        if self.hidden.len() < HIDDEN_KEYS_MAX {
            self.hidden
                .insert(stored_key.to_vec(), event.key.clone().unwrap_or_default());
        }
        Ok(true)
    }

    /// Passes on the keys that are hidden so far. Call it at the topic's end.
    pub(crate) fn report_hidden(&mut self, table: &str, all: &HiddenKeys) {
        if !self.hidden.is_empty() {
            all.add(table, std::mem::take(&mut self.hidden).into_values());
        }
    }

    /// A record that is gone by now counts as transactional.
    async fn is_transactional(&mut self, partition: i32, offset: i64) -> Result<bool, Error> {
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
    fn add(&self, table: &str, more: impl Iterator<Item = Row>) {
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
