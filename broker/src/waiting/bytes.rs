//! Requests that wait until enough bytes have become readable in *any* of their partitions: Fetch.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_storage::LogKey;
use smallvec::SmallVec;

use super::{Index, WaitId, WaitLimit};
use crate::ConnectionId;
use crate::base::limits::WAITING_PARTITIONS_MAX;
use crate::state_memory::{EntryQuota, MemoryLedger, MemoryShare};

/// The kind of reader decides which records count as readable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reader {
    /// A consumer with isolation level read_uncommitted: everything below the high watermark.
    Consumer,
    /// A consumer with isolation level read_committed: everything below the last stable offset.
    Committed,
    /// A follower: everything that this replica has written.
    Follower,
    /// A consumer that waits for any change, and not for bytes: see [`WaitForBytes::wake_idle`].
    Idle,
}

/// How many more bytes have become readable.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ReadableBytes {
    /// Bytes below the high watermark.
    pub consumer: u64,
    /// Bytes below the last stable offset, for read_committed consumers.
    pub stable: u64,
    /// Whether followers can read more. They take any number of bytes.
    pub is_written: bool,
}

/// The partitions that an entry waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Watched {
    Keys(Vec<LogKey>),
    /// Partitions that stay in the table after the wait, for the connection's next entry with the same `Arc`.
    Kept(Arc<[LogKey]>),
    /// All partitions of a fetch session: see [`WaitForBytes::watch`].
    Session(i32),
}

impl Watched {
    pub(crate) fn keys(&self) -> &[LogKey] {
        match self {
            Watched::Keys(keys) => keys,
            Watched::Kept(keys) => keys,
            Watched::Session(_) => &[],
        }
    }
}

/// The entry or fetch session that an event of a partition wakes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Watcher {
    Entry(WaitId),
    /// The entry that waits for the kept partitions of this connection, if there is one.
    Connection(ConnectionId),
    /// The entry that waits for this session, if there is one.
    Session(i32),
}

const FIRST: Watcher = Watcher::Entry(WaitId::MIN);

/// The [`Watched::Kept`] partitions of a connection.
#[derive(Default)]
struct KeptKeys {
    keys: Arc<[LogKey]>,
    entry: Option<WaitId>,
}

struct Entry<T> {
    payload: T,
    partitions: Watched,
    /// How many more bytes it waits for.
    missing: u64,
    reader: Reader,
    wait_limit: WaitLimit,
}

/// The requests that wait for bytes, like Kafka's purgatory for Fetch. `T` is the payload that the owner gets back.
pub(crate) struct WaitForBytes<T> {
    index: Index,
    entries: BTreeMap<WaitId, Entry<T>>,
    by_key: BTreeSet<(LogKey, Watcher)>,
    /// The entry that waits for each session.
    by_session: BTreeMap<i32, WaitId>,
    kept: BTreeMap<ConnectionId, KeptKeys>,
    kept_key_count: usize,
    /// Entries by their number of partitions, unless they have none of their own.
    by_size: BTreeSet<(usize, WaitId)>,
    keys: usize,
    quota: EntryQuota,
    /// The number of entries with [`Reader::Idle`].
    idle: usize,
}

impl<T> WaitForBytes<T> {
    #[cfg(test)]
    pub(crate) fn new() -> Self {
        WaitForBytes::with_share(1, &MemoryLedger::default())
    }

    /// One of so many tables that share [`WAITING_PARTITIONS_MAX`].
    pub(crate) fn with_share(tables: usize, memory: &MemoryLedger) -> Self {
        const PARTITION_BYTES: usize = 200;
        let quota = memory.new_quota(
            MemoryShare::WaitingFetches,
            WAITING_PARTITIONS_MAX,
            PARTITION_BYTES,
        );
        WaitForBytes {
            quota: quota.divided_by(tables),
            index: Index::default(),
            entries: BTreeMap::new(),
            by_key: BTreeSet::new(),
            by_session: BTreeMap::new(),
            kept: BTreeMap::new(),
            kept_key_count: 0,
            by_size: BTreeSet::new(),
            keys: 0,
            idle: 0,
        }
    }

    /// Adds a partition to a fetch session, or removes it. A request of the session waits for all of them and need not
    /// name them each time.
    pub(crate) fn watch(&mut self, session: i32, key: LogKey, remembers: bool) {
        let watcher = (key, Watcher::Session(session));
        match remembers {
            true => self.by_key.insert(watcher),
            false => self.by_key.remove(&watcher),
        };
    }

    /// Parks `payload` until its reader can read `missing` more bytes in `partitions` together. Returns the entry with
    /// the most partitions if the table has too many.
    pub(crate) fn park(
        &mut self,
        payload: T,
        partitions: Watched,
        missing: u64,
        reader: Reader,
        wait_limit: WaitLimit,
    ) -> Option<T> {
        let id = self.index.insert(wait_limit);
        let partitions = match partitions {
            Watched::Kept(keys)
                if !wait_limit
                    .connection
                    .is_some_and(|connection| self.keep_keys(connection, &keys, id)) =>
            {
                Watched::Keys(keys.to_vec())
            }
            partitions => partitions,
        };
        let keys = partitions.keys();
        if !keys.is_empty() {
            self.by_size.insert((keys.len(), id));
            self.keys += keys.len();
            self.quota.set_count(self.keys);
        }
        self.idle += usize::from(reader == Reader::Idle);
        match &partitions {
            Watched::Keys(keys) => self
                .by_key
                .extend(keys.iter().map(|key| (*key, Watcher::Entry(id)))),
            Watched::Kept(_) => {}
            Watched::Session(session) => _ = self.by_session.insert(*session, id),
        }
        self.entries.insert(
            id,
            Entry {
                payload,
                partitions,
                missing,
                reader,
                wait_limit,
            },
        );
        let largest = self.by_size.last().filter(|_| !self.quota.admits(self.keys));
        largest.map(|(_, id)| *id).and_then(|id| self.take(id))
    }

    pub(crate) fn kept_keys_max(&self) -> usize {
        self.quota.guaranteed_count() / 4
    }

    /// Makes `keys` the kept partitions of a connection, and `entry` their waiter. Returns `false` if they do not fit,
    /// or if the connection's kept partitions have a waiter already.
    fn keep_keys(&mut self, connection: ConnectionId, keys: &Arc<[LogKey]>, entry: WaitId) -> bool {
        match self.kept.get_mut(&connection) {
            Some(kept) if kept.entry.is_some() => return false,
            Some(kept) if Arc::ptr_eq(&kept.keys, keys) => {
                kept.entry = Some(entry);
                return true;
            }
            _ => self.forget_kept_keys(connection),
        }
        if self.kept_key_count + keys.len() > self.kept_keys_max() {
            return false;
        }
        self.kept_key_count += keys.len();
        self.by_key
            .extend(keys.iter().map(|key| (*key, Watcher::Connection(connection))));
        self.kept.insert(
            connection,
            KeptKeys {
                keys: Arc::clone(keys),
                entry: Some(entry),
            },
        );
        true
    }

    #[cold]
    fn forget_kept_keys(&mut self, connection: ConnectionId) {
        let kept = self.kept.remove(&connection).unwrap_or_default();
        self.kept_key_count -= kept.keys.len();
        for key in kept.keys.iter() {
            self.by_key.remove(&(*key, Watcher::Connection(connection)));
        }
    }

    /// More can be read in `key`. Returns the entries that have enough now, oldest first. `gained` gets the others that
    /// have more than before, with what they still miss.
    pub(crate) fn credit(
        &mut self,
        key: LogKey,
        credit: ReadableBytes,
        mut gained: impl FnMut(&T, u64),
    ) -> Vec<T> {
        let ids = self.of_key(key);
        let mut ready = Vec::new();
        for id in ids {
            let entry = self.entries.get_mut(&id).expect("every key belongs to an entry");
            let bytes = match entry.reader {
                Reader::Consumer => credit.consumer,
                Reader::Committed => credit.stable,
                Reader::Follower if credit.is_written => entry.missing,
                Reader::Follower | Reader::Idle => 0,
            };
            entry.missing = entry.missing.saturating_sub(bytes);
            if entry.missing == 0 {
                ready.extend(self.take(id));
            } else if bytes > 0 {
                gained(&entry.payload, entry.missing);
            }
        }
        ready
    }

    /// Whether a consumer waits for records of `key`.
    pub(crate) fn has_reader(&self, key: LogKey) -> bool {
        let mut waits = self.of_key(key).into_iter();
        waits.any(|id| !matches!(self.entries[&id].reader, Reader::Follower))
    }

    /// `key` was deleted or failed. Returns all entries that wait for it, as their readers have to know.
    pub(crate) fn wake(&mut self, key: LogKey) -> Vec<T> {
        self.of_key(key)
            .into_iter()
            .filter_map(|id| self.take(id))
            .collect()
    }

    pub(crate) fn has_capacity(&self, keys: usize) -> bool {
        self.quota.admits(self.keys + keys)
    }

    pub(crate) fn has_idle(&self) -> bool {
        self.idle > 0
    }

    /// `key` has changed. Adds the idle entries that wait for it to `woken`.
    pub(crate) fn wake_idle(&mut self, key: LogKey, woken: &mut impl Extend<T>) {
        woken.extend(self.of_key(key).into_iter().filter_map(|id| self.take_idle(id)));
    }

    /// Returns the idle entry of a session, if it has one.
    pub(crate) fn wake_idle_session(&mut self, session: i32) -> Option<T> {
        self.take_idle(*self.by_session.get(&session)?)
    }

    fn take_idle(&mut self, id: WaitId) -> Option<T> {
        (self.entries.get(&id)?.reader == Reader::Idle).then(|| self.take(id))?
    }

    /// Returns the entries whose deadline has passed.
    pub(crate) fn expire(&mut self, now_ms: u64) -> Vec<T> {
        self.index
            .due(now_ms)
            .into_iter()
            .filter_map(|id| self.take(id))
            .collect()
    }

    /// The next moment at which [`WaitForBytes::expire`] returns an entry.
    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        self.index.next_deadline_ms()
    }

    /// Returns the entries of a connection.
    pub(crate) fn wake_connection(&mut self, connection: ConnectionId) -> Vec<T> {
        let ids = self.index.of_connection(connection);
        ids.into_iter().filter_map(|id| self.take(id)).collect()
    }

    /// Drops the entries of a connection that is gone.
    pub(crate) fn disconnect(&mut self, connection: ConnectionId) {
        self.cancel(connection, |_| true);
        self.forget_kept_keys(connection);
    }

    /// Drops some entries of a connection.
    pub(crate) fn cancel(&mut self, connection: ConnectionId, is_meant: impl Fn(&T) -> bool) {
        for id in self.index.of_connection(connection) {
            if is_meant(&self.entries[&id].payload) {
                self.take(id);
            }
        }
    }

    /// Returns all entries.
    pub(crate) fn drain(&mut self) -> Vec<T> {
        let ids: Vec<WaitId> = self.entries.keys().copied().collect();
        ids.into_iter().filter_map(|id| self.take(id)).collect()
    }

    fn of_key(&self, key: LogKey) -> SmallVec<WaitId, 4> {
        let watchers = self
            .by_key
            .range((key, FIRST)..)
            .take_while(|(watched, _)| *watched == key);
        let waits = watchers.filter_map(|(_, watcher)| match watcher {
            Watcher::Entry(id) => Some(*id),
            Watcher::Connection(connection) => self.kept[connection].entry,
            Watcher::Session(session) => self.by_session.get(session).copied(),
        });
        waits.collect()
    }

    fn take(&mut self, id: WaitId) -> Option<T> {
        let entry = self.entries.remove(&id)?;
        self.index.remove(id, entry.wait_limit);
        let keys = entry.partitions.keys();
        if !keys.is_empty() {
            self.by_size.remove(&(keys.len(), id));
            self.keys -= keys.len();
            self.quota.set_count(self.keys);
        }
        self.idle -= usize::from(entry.reader == Reader::Idle);
        if let (Watched::Kept(_), Some(connection)) = (&entry.partitions, entry.wait_limit.connection) {
            self.kept.entry(connection).and_modify(|kept| kept.entry = None);
        } else {
            for key in keys {
                self.by_key.remove(&(*key, Watcher::Entry(id)));
            }
        }
        if let Watched::Session(session) = entry.partitions
            && self.by_session.get(&session) == Some(&id)
        {
            self.by_session.remove(&session);
        }
        Some(entry.payload)
    }
}

#[cfg(test)]
mod tests {
    use klamm_protocol::Uuid;
    use klamm_protocol::ids::TopicId;

    use super::*;

    fn key(partition: i32) -> LogKey {
        LogKey {
            topic_id: TopicId(Uuid::ZERO),
            partition,
        }
    }

    fn bytes(consumer: u64, stable: u64) -> ReadableBytes {
        ReadableBytes {
            consumer,
            stable,
            is_written: true,
        }
    }

    const FOREVER: WaitLimit = WaitLimit {
        deadline_ms: None,
        connection: None,
    };

    #[test]
    fn bytes_of_several_partitions_add_up_and_an_entry_is_given_back_once() {
        let mut waiting = WaitForBytes::new();
        waiting.park(
            "f",
            Watched::Keys(vec![key(0), key(1)]),
            100,
            Reader::Consumer,
            FOREVER,
        );
        assert!(waiting.credit(key(0), bytes(60, 60), |_, _| {}).is_empty());
        assert!(waiting.credit(key(2), bytes(60, 60), |_, _| {}).is_empty());
        assert_eq!(waiting.credit(key(1), bytes(40, 40), |_, _| {}), ["f"]);
        assert!(waiting.credit(key(0), bytes(100, 100), |_, _| {}).is_empty());
        assert!(waiting.by_key.is_empty());
    }

    #[test]
    fn kept_partitions_outlast_their_entry_and_not_their_connection() {
        let mut waiting = WaitForBytes::new();
        let of_connection = WaitLimit {
            connection: Some(ConnectionId(7)),
            ..FOREVER
        };
        let kept = Watched::Kept([key(0), key(1)].into());
        for name in ["first", "second"] {
            waiting.park(name, kept.clone(), 1, Reader::Consumer, of_connection);
            assert_eq!(waiting.wake(key(1)), [name]);
            assert!(waiting.wake(key(0)).is_empty());
            assert_eq!(waiting.by_key.len(), 2);
        }
        waiting.park(
            "other",
            Watched::Kept([key(2)].into()),
            1,
            Reader::Consumer,
            of_connection,
        );
        assert!(waiting.wake(key(0)).is_empty());
        waiting.disconnect(ConnectionId(7));
        assert!(waiting.by_key.is_empty() && waiting.kept_key_count == 0);
    }

    #[test]
    fn a_deleted_partition_wakes_only_its_readers() {
        let mut waiting = WaitForBytes::new();
        waiting.park(
            "both",
            Watched::Keys(vec![key(0), key(1)]),
            1,
            Reader::Consumer,
            FOREVER,
        );
        waiting.park("other", Watched::Keys(vec![key(1)]), 1, Reader::Consumer, FOREVER);
        assert_eq!(waiting.wake(key(0)), ["both"]);
        assert_eq!(waiting.credit(key(1), bytes(1, 1), |_, _| {}), ["other"]);
    }

    #[test]
    fn deadlines_and_disconnects_leave_nothing_behind() {
        let mut waiting = WaitForBytes::new();
        waiting.park(
            "late",
            Watched::Keys(vec![key(0)]),
            1,
            Reader::Consumer,
            WaitLimit {
                deadline_ms: Some(10),
                connection: None,
            },
        );
        let of_connection = WaitLimit {
            deadline_ms: Some(20),
            connection: Some(ConnectionId(7)),
        };
        waiting.park(
            "gone",
            Watched::Keys(vec![key(0)]),
            1,
            Reader::Consumer,
            of_connection,
        );
        assert_eq!(waiting.next_deadline_ms(), Some(10));
        assert!(waiting.expire(9).is_empty());
        assert_eq!(waiting.expire(10), ["late"]);
        waiting.disconnect(ConnectionId(7));
        assert!(waiting.entries.is_empty() && waiting.by_key.is_empty());
        assert!(waiting.index.by_deadline.first_ms().is_none() && waiting.index.by_connection.is_empty());
    }

    #[test]
    fn an_entry_that_waits_for_very_many_partitions_gives_way() {
        let mut waiting = WaitForBytes::new();
        let many = |count: usize| Watched::Keys(vec![key(0); count]);
        assert_eq!(
            waiting.park("small", many(10), 1, Reader::Consumer, FOREVER),
            None
        );
        assert_eq!(
            waiting.park(
                "large",
                many(WAITING_PARTITIONS_MAX - 20),
                1,
                Reader::Consumer,
                FOREVER
            ),
            None
        );
        assert_eq!(
            waiting.park("next", many(20), 1, Reader::Consumer, FOREVER),
            Some("large")
        );
        assert_eq!(waiting.keys, 30);
    }

    #[test]
    fn a_request_of_a_session_waits_for_every_partition_that_the_session_remembers() {
        let mut waiting = WaitForBytes::new();
        for partition in 0..3 {
            waiting.watch(7, key(partition), true);
        }
        assert!(
            waiting.credit(key(0), bytes(5, 5), |_, _| {}).is_empty(),
            "nobody waits yet"
        );
        waiting.park("first", Watched::Session(7), 10, Reader::Consumer, FOREVER);
        assert!(waiting.credit(key(1), bytes(5, 5), |_, _| {}).is_empty());
        assert_eq!(waiting.credit(key(2), bytes(5, 5), |_, _| {}), ["first"]);
        waiting.watch(7, key(2), false);
        waiting.park("second", Watched::Session(7), 1, Reader::Consumer, FOREVER);
        assert!(waiting.credit(key(2), bytes(5, 5), |_, _| {}).is_empty());
        assert_eq!(waiting.wake(key(0)), ["second"]);
        assert!(waiting.by_session.is_empty());
    }

    #[test]
    fn a_follower_waits_for_what_is_written_and_not_for_the_high_watermark() {
        let mut waiting = WaitForBytes::new();
        waiting.park(
            "follower",
            Watched::Keys(vec![key(0)]),
            10,
            Reader::Follower,
            FOREVER,
        );
        let committed = ReadableBytes {
            is_written: false,
            ..bytes(50, 50)
        };
        assert!(waiting.credit(key(0), committed, |_, _| {}).is_empty());
        assert_eq!(waiting.credit(key(0), bytes(0, 0), |_, _| {}), ["follower"]);
    }

    #[test]
    fn a_reader_of_committed_records_waits_for_those_alone() {
        let mut waiting = WaitForBytes::new();
        waiting.park("all", Watched::Keys(vec![key(0)]), 10, Reader::Consumer, FOREVER);
        waiting.park(
            "committed",
            Watched::Keys(vec![key(0)]),
            10,
            Reader::Committed,
            FOREVER,
        );
        assert_eq!(waiting.credit(key(0), bytes(10, 0), |_, _| {}), ["all"]);
        assert_eq!(waiting.credit(key(0), bytes(1, 11), |_, _| {}), ["committed"]);
    }
}
