//! [`KeyOrder`]: orders the records of a key that has moved to another partition, as after a topic got more of them.
//!
//! Partitions have no order among them. A record that arrives after the table was at the topic's end is newer than all
//! that it has. But while the table catches up, it may read a key's old partition after its new one, and then only the
//! timestamps tell. So the latest record of each key is kept until the table is at the end. With too many keys, those
//! with the lowest row ids stay. That is a random sample, which still shows that keys have moved, but cannot put all right.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use klamm_support::memory;
use klamm_support::memory::MemoryPressure;
use serde::{Deserialize, Serialize};

use crate::index_entry::RowId;

/// This many keys take about 3 MB.
const KEYS_MAX: usize = 1 << 16;

/// A sample stops growing at a multiple of this many keys if the process is short of memory. It takes no permit, as only a
/// complete sample puts all rows right.
const STEP_KEYS: usize = 1024;

/// How many keys a commit stores for the next writer.
const STORED_KEYS_MAX: usize = 128;

/// The partition and the timestamp of the latest record of some keys.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct KeySample {
    latest: BTreeMap<RowId, (i32, i64)>,
    /// Keys from this id on are left out.
    end: Option<RowId>,
}

impl KeySample {
    fn has_capacity_for(&self, id: RowId) -> bool {
        self.end.is_none_or(|end| id < end)
    }

    fn insert(&mut self, id: RowId, record: (i32, i64), keys_max: usize) {
        if self.has_capacity_for(id) {
            self.latest.insert(id, record);
            if self.latest.len() > keys_max {
                self.end = self.latest.pop_last().map(|(id, _)| id);
            }
        }
    }
}

#[derive(Default)]
pub(crate) struct KeyOrder {
    current: KeySample,
    /// The keys before the last time at the end. Each partition was at its end at a slightly different moment.
    previous: KeySample,
}

impl KeyOrder {
    /// Goes on with what [`KeyOrder::sample`] has returned.
    pub(crate) fn resume(current: KeySample) -> KeyOrder {
        KeyOrder {
            current,
            previous: KeySample::default(),
        }
    }

    /// Compares a record with the latest of its key, and notes it unless it is older. Only timestamps in different
    /// partitions are compared, so `Equal` means that the order is unknown.
    pub(crate) fn admit(&mut self, id: RowId, partition: i32, timestamp_ms: i64) -> Ordering {
        let latest = self
            .current
            .latest
            .get(&id)
            .or_else(|| self.previous.latest.get(&id));
        let order = match latest.filter(|_| self.current.has_capacity_for(id)) {
            Some((other, latest_ms)) if *other != partition => timestamp_ms.cmp(latest_ms),
            _ => Ordering::Greater,
        };
        if order.is_ge() && self.current.has_capacity_for(id) {
            self.current
                .insert(id, (partition, timestamp_ms), self.keys_max());
        }
        order
    }

    fn keys_max(&self) -> usize {
        let count = self.current.latest.len();
        if count == 0 || !count.is_multiple_of(STEP_KEYS) || memory::pressure() == MemoryPressure::Low {
            return KEYS_MAX;
        }
        if self.current.end.is_none() {
            tracing::warn!(
                "memory is short, so a table checks only {count} keys for moves between partitions: raise {}",
                memory::SETTING
            );
        }
        count
    }

    /// Whether [`KeyOrder::admit`] has known every key.
    pub(crate) fn is_complete(&self) -> bool {
        self.current.end.is_none() && self.previous.end.is_none()
    }

    /// Call it whenever the table has all of its topic.
    pub(crate) fn reach_end(&mut self) {
        self.previous = std::mem::take(&mut self.current);
    }

    /// The keys that a commit may store, in order.
    pub(crate) fn sampled_ids(&self) -> Vec<RowId> {
        self.current.latest.keys().copied().collect()
    }

    /// Keeps all keys but `ids` out of later commits, so that an erased key leaves no trace: an id is a digest, from
    /// which a short key can be guessed. The other keys move to `previous`, which is never stored, so this writer still
    /// orders their records.
    pub(crate) fn store_only(&mut self, ids: &BTreeSet<RowId>) {
        let others = self.current.latest.extract_if(.., |id, _| !ids.contains(id));
        self.previous.latest.extend(others);
    }

    /// The few keys that a commit stores. There are none while the table keeps up.
    pub(crate) fn sample(&self) -> KeySample {
        let mut sample = KeySample {
            latest: BTreeMap::new(),
            end: self.current.end,
        };
        for (id, record) in self.current.latest.iter().take(STORED_KEYS_MAX + 1) {
            sample.insert(*id, *record, STORED_KEYS_MAX);
        }
        sample
    }
}
