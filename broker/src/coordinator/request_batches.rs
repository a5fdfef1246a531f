//! Decides which entries travel to another broker together, and on which connection of their pool. An entry leaves at
//! once if a connection is free. Otherwise entries gather, so a long round trip does not limit their rate.
//!
//! Invariant: entries with one key reach a broker in order. Connections may overtake each other, so only one of them
//! carries a key at a time. A late marker could otherwise end its producer's next transaction.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use klamm_protocol::ids::BrokerId;

use crate::peers::{ConnectionPool, PooledConnection};

/// Most entries of one request. The other broker handles them in one event.
const ENTRIES_MAX: usize = 200;

/// An entry of a request to another broker.
pub(super) trait BatchEntry {
    const POOL: ConnectionPool;
    type Key: Ord + Clone;

    /// What the entry changes, such as a producer's transaction.
    fn ordering_key(&self) -> &Self::Key;
}

/// The entries that wait for other brokers, and those of the requests in flight.
pub(super) struct RequestBatches<T: BatchEntry> {
    /// No queue is empty.
    waiting: BTreeMap<BrokerId, VecDeque<T>>,
    in_flight: BTreeMap<PooledConnection, Vec<T>>,
    keys_in_flight: BTreeMap<BrokerId, BTreeSet<T::Key>>,
}

impl<T: BatchEntry> Default for RequestBatches<T> {
    fn default() -> RequestBatches<T> {
        RequestBatches {
            waiting: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            keys_in_flight: BTreeMap::new(),
        }
    }
}

impl<T: BatchEntry> RequestBatches<T> {
    pub(crate) fn push(&mut self, broker: BrokerId, entry: T) {
        self.waiting.entry(broker).or_default().push_back(entry);
    }

    /// A free connection to a broker for which an entry may leave.
    pub(crate) fn next_ready(&self) -> Option<PooledConnection> {
        self.waiting.iter().find_map(|(broker, waiting)| {
            let mut connections = T::POOL.connections_to(*broker);
            let free = connections.find(|connection| !self.in_flight.contains_key(connection))?;
            let mut oldest = waiting.iter().take(ENTRIES_MAX);
            oldest
                .any(|entry| !self.is_key_in_flight(*broker, entry))
                .then_some(free)
        })
    }

    fn is_key_in_flight(&self, broker: BrokerId, entry: &T) -> bool {
        let keys = self.keys_in_flight.get(&broker);
        keys.is_some_and(|keys| keys.contains(entry.ordering_key()))
    }

    /// Begins a request with the oldest entries that may leave, and for which `joins` is true.
    ///
    /// # Panics
    /// If the connection is not [ready](Self::next_ready), or no entry joins.
    pub(crate) fn begin(&mut self, connection: PooledConnection, mut joins: impl FnMut(&T) -> bool) -> &[T] {
        let broker = connection.broker;
        let mut waiting = self.take_waiting(broker);
        let mut keys_left_behind = BTreeSet::new();
        let oldest = waiting.drain(..waiting.len().min(ENTRIES_MAX));
        let (batch, later): (Vec<T>, Vec<T>) = oldest.partition(|entry| {
            let key = entry.ordering_key();
            let leaves =
                !self.is_key_in_flight(broker, entry) && !keys_left_behind.contains(key) && joins(entry);
            if !leaves {
                keys_left_behind.insert(key.clone());
            }
            leaves
        });
        assert!(!batch.is_empty(), "a request has entries");
        for entry in later.into_iter().rev() {
            waiting.push_front(entry);
        }
        if !waiting.is_empty() {
            self.waiting.insert(broker, waiting);
        }
        let keys = batch.iter().map(|entry| entry.ordering_key().clone());
        self.keys_in_flight.entry(broker).or_default().extend(keys);
        let earlier = self.in_flight.insert(connection, batch);
        assert!(earlier.is_none(), "a connection has one request in flight");
        &self.in_flight[&connection]
    }

    /// Ends the request on a connection, and returns its entries.
    pub(crate) fn finish(&mut self, connection: PooledConnection) -> Vec<T> {
        let batch = self.in_flight.remove(&connection).unwrap_or_default();
        let keys = self.keys_in_flight.entry(connection.broker).or_default();
        for entry in &batch {
            keys.remove(entry.ordering_key());
        }
        batch
    }

    /// Removes the entries that wait for a broker.
    pub(crate) fn take_waiting(&mut self, broker: BrokerId) -> VecDeque<T> {
        self.waiting.remove(&broker).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::random::Random;

    #[derive(Debug)]
    struct NumberedEntry {
        key: u64,
        number: u32,
    }

    impl BatchEntry for NumberedEntry {
        const POOL: ConnectionPool = ConnectionPool::Markers;
        type Key = u64;

        fn ordering_key(&self) -> &u64 {
            &self.key
        }
    }

    #[test]
    fn entries_of_one_key_arrive_in_order_however_connections_overtake_each_other() {
        for seed in 0..10 {
            let mut random = Random::new(seed);
            let mut batches = RequestBatches::default();
            for number in 0..500 {
                let key = random.next() % 40;
                batches.push(BrokerId(2), NumberedEntry { key, number });
            }
            let mut busy = Vec::new();
            let mut arrived = BTreeMap::<u64, Vec<u32>>::new();
            loop {
                while let Some(connection) = batches.next_ready() {
                    let mut is_first = true;
                    batches.begin(connection, |_| {
                        std::mem::take(&mut is_first) || random.next().is_multiple_of(5)
                    });
                    busy.push(connection);
                }
                assert!(busy.len() > 1 || !arrived.is_empty(), "seed {seed}");
                if busy.is_empty() {
                    break;
                }
                for entry in batches.finish(busy.swap_remove(random.next() as usize % busy.len())) {
                    arrived.entry(entry.key).or_default().push(entry.number);
                }
            }
            assert!(arrived.values().all(|numbers| numbers.is_sorted()), "seed {seed}");
            assert_eq!(arrived.values().flatten().count(), 500, "seed {seed}");
        }
    }
}
