//! Bounds the requests of clients that wait for the controller. They are outside the memory budget for requests by
//! then, so that a slow controller holds up no producer.

use std::collections::BTreeMap;

use crate::base::limits::BACKLOG_BYTES_MAX;

/// The minimum size that is charged for a request, which bounds their number to 1,024.
const BYTES_MIN: usize = 8 << 10;

/// Waiting requests with their sizes.
pub(crate) struct Backlog<K> {
    requests: BTreeMap<K, usize>,
    bytes: usize,
}

impl<K> Default for Backlog<K> {
    fn default() -> Backlog<K> {
        Backlog {
            requests: BTreeMap::new(),
            bytes: 0,
        }
    }
}

impl<K: Ord> Backlog<K> {
    /// Adds a request, unless the backlog is full.
    pub(crate) fn admit(&mut self, key: K, bytes: usize) -> bool {
        let bytes = bytes.max(BYTES_MIN);
        let has_capacity = self.requests.is_empty() || self.bytes + bytes <= BACKLOG_BYTES_MAX;
        if has_capacity {
            self.bytes += bytes;
            self.bytes -= self.requests.insert(key, bytes).unwrap_or(0);
        }
        has_capacity
    }

    pub(crate) fn remove(&mut self, key: &K) {
        self.bytes -= self.requests.remove(key).unwrap_or(0);
    }

    /// Removes the requests that wait no longer.
    pub(crate) fn retain(&mut self, waits: impl Fn(&K) -> bool) {
        self.requests.retain(|key, _| waits(key));
        self.bytes = self.requests.values().sum();
    }
}
