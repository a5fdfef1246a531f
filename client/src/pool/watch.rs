//! [`FetchWatcher`]: waits at one broker for new records, on behalf of all consumers that have caught up.
//!
//! Its Fetches request one byte, and serve only to learn the partitions' end offsets. A woken consumer fetches its
//! records itself, so a slow one does not delay the others. A Fetch cannot be changed once it is sent, so there are
//! two: a short one for the consumers that have just begun to wait, and a long one for the rest.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchResponse, FetchTopic};
use klamm_support::sync::lock;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::ConnectionPool;
use crate::Call;

/// How long the short Fetch waits. This is also the longest time for which no Fetch covers a waiting consumer.
const SHORT_WAIT: Duration = Duration::from_millis(50);

/// How long the long Fetch waits. A revoked ACL is noticed after this time.
const LONG_WAIT: Duration = Duration::from_secs(5);

/// A consumer that has waited this long moves to the next long Fetch. Busy consumers stay out of it, because they would
/// keep completing it.
const LONG_WAIT_AFTER: Duration = Duration::from_secs(1);

/// Which of the two Fetches; the index in [`Waiters`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WaitKind {
    Short,
    Long,
}

#[derive(Debug)]
pub(super) struct FetchWatcher {
    address: String,
    read_committed: bool,
    waiters: Mutex<Waiters>,
}

/// The waiting consumers. Decides which offsets to fetch, and which consumers to wake.
#[derive(Debug, Default)]
struct Waiters {
    last_id: u64,
    by_kind: [BTreeMap<u64, Waiter>; 2],
    /// Whether a task is sending the Fetches of each kind.
    has_task: [bool; 2],
}

#[derive(Debug)]
struct Waiter {
    /// The next offset in each partition.
    positions: Vec<(TopicPartition, i64)>,
    since: Instant,
    notify: Arc<Notify>,
}

/// A consumer's wait, which ends when this is dropped.
pub(crate) struct WatchGuard {
    watch: Arc<FetchWatcher>,
    id: u64,
}

impl ConnectionPool {
    /// Signals `notify` when one of these partitions has more to read, or an error. The broker must lead all of them.
    pub(crate) fn watch(
        &self,
        address: &str,
        read_committed: bool,
        positions: Vec<(TopicPartition, i64)>,
        notify: &Arc<Notify>,
    ) -> WatchGuard {
        let create = || {
            Arc::new(FetchWatcher {
                address: address.to_owned(),
                read_committed,
                waiters: Mutex::default(),
            })
        };
        let key = (address.to_owned(), read_committed);
        let watch = Arc::clone(lock(&self.inner.watches).entry(key).or_insert_with(create));
        let (id, was_served) = {
            let mut waiters = lock(&watch.waiters);
            let id = waiters.add(positions, notify, Instant::now());
            (id, std::mem::replace(&mut waiters.has_task, [true; 2]))
        };
        for kind in [WaitKind::Short, WaitKind::Long] {
            if !was_served[kind as usize] {
                tokio::spawn(serve(self.clone(), Arc::clone(&watch), kind));
            }
        }
        WatchGuard { watch, id }
    }
}

impl Drop for WatchGuard {
    fn drop(&mut self) {
        for waiters in &mut lock(&self.watch.waiters).by_kind {
            waiters.remove(&self.id);
        }
    }
}

/// Sends the Fetches of one kind while consumers wait.
async fn serve(pool: ConnectionPool, watch: Arc<FetchWatcher>, kind: WaitKind) {
    loop {
        let began = Instant::now();
        let Some(fetch_offsets) = lock(&watch.waiters).fetch_offsets(kind, began) else {
            return;
        };
        if fetch_offsets.is_empty() {
            sleep(LONG_WAIT_AFTER).await;
            continue;
        }
        let response = watch.fetch(&pool, kind, &fetch_offsets).await;
        let ends = watch.ends(&fetch_offsets, response.as_ref());
        let notifiers = lock(&watch.waiters).take_ready(kind, &ends);
        notifiers.iter().for_each(|notify| notify.notify_one());
        // Fetch again at once only if a busy consumer got new records.
        if kind == WaitKind::Long || notifiers.is_empty() || ends.values().any(Option::is_none) {
            sleep_until(began + SHORT_WAIT).await;
        }
    }
}

impl FetchWatcher {
    /// Returns `None` after an error. The consumers then hit the error in their own Fetches, and handle it.
    async fn fetch(
        &self,
        pool: &ConnectionPool,
        kind: WaitKind,
        fetch_offsets: &BTreeMap<TopicPartition, i64>,
    ) -> Option<FetchResponse> {
        let wait = match kind {
            WaitKind::Short => SHORT_WAIT,
            WaitKind::Long => LONG_WAIT,
        };
        let request = self.request(wait, fetch_offsets);
        let connection = pool.acquire(FetchRequest::KEY, &self.address).await.ok()?;
        let response = connection
            .call(&request, wait + pool.options().request_timeout)
            .await;
        pool.release(FetchRequest::KEY, &self.address, connection);
        response.ok().filter(|response| response.error_code.is_none())
    }

    fn request(&self, wait: Duration, fetch_offsets: &BTreeMap<TopicPartition, i64>) -> FetchRequest {
        let mut topics: BTreeMap<&Str, Vec<_>> = BTreeMap::new();
        for ((topic, partition), offset) in fetch_offsets {
            topics.entry(topic).or_default().push(FetchPartition {
                partition: *partition,
                fetch_offset: *offset,
                partition_max_bytes: 1,
                ..Default::default()
            });
        }
        let topics = topics.into_iter().map(|(topic, partitions)| FetchTopic {
            topic: topic.clone(),
            partitions,
            ..Default::default()
        });
        FetchRequest {
            max_wait_ms: i32::try_from(wait.as_millis()).unwrap_or(i32::MAX),
            min_bytes: 1,
            max_bytes: 1,
            isolation_level: i8::from(self.read_committed),
            topics: topics.collect(),
            ..Default::default()
        }
    }

    /// The readable ends of the partitions that have grown, and `None` for those with an error.
    fn ends(
        &self,
        fetch_offsets: &BTreeMap<TopicPartition, i64>,
        response: Option<&FetchResponse>,
    ) -> BTreeMap<TopicPartition, Option<i64>> {
        let Some(response) = response else {
            return fetch_offsets
                .keys()
                .map(|topic_partition| (topic_partition.clone(), None))
                .collect();
        };
        let mut ends = BTreeMap::new();
        for topic in &response.responses {
            for data in &topic.partitions {
                let end = match self.read_committed {
                    true => data.last_stable_offset,
                    false => data.high_watermark,
                };
                let end = data.error_code.is_none().then_some(end);
                let topic_partition = (topic.topic.clone(), data.partition_index);
                if fetch_offsets
                    .get(&topic_partition)
                    .is_some_and(|next| should_wake(*next, end))
                {
                    ends.insert(topic_partition, end);
                }
            }
        }
        ends
    }
}

fn should_wake(next: i64, end: Option<i64>) -> bool {
    end.is_none_or(|end| next < end)
}

impl Waiters {
    fn add(&mut self, positions: Vec<(TopicPartition, i64)>, notify: &Arc<Notify>, since: Instant) -> u64 {
        self.last_id += 1;
        let notify = Arc::clone(notify);
        let waiter = Waiter {
            positions,
            since,
            notify,
        };
        self.by_kind[WaitKind::Short as usize].insert(self.last_id, waiter);
        self.last_id
    }

    /// The lowest position in each partition, for the next Fetch of this kind. `None` ends its task.
    fn fetch_offsets(&mut self, kind: WaitKind, now: Instant) -> Option<BTreeMap<TopicPartition, i64>> {
        let [short, long] = &mut self.by_kind;
        if kind == WaitKind::Long {
            long.extend(short.extract_if(.., |_, waiter| now - waiter.since >= LONG_WAIT_AFTER));
        }
        if short.is_empty() && (kind == WaitKind::Short || long.is_empty()) {
            self.has_task[kind as usize] = false;
            return None;
        }
        let mut fetch_offsets = BTreeMap::new();
        for waiter in self.by_kind[kind as usize].values() {
            for (topic_partition, next) in &waiter.positions {
                let lowest = fetch_offsets.entry(topic_partition.clone()).or_insert(*next);
                *lowest = (*lowest).min(*next);
            }
        }
        Some(fetch_offsets)
    }

    /// Removes the waiters that have new records or an error according to `ends`, and returns their notifiers.
    fn take_ready(
        &mut self,
        kind: WaitKind,
        ends: &BTreeMap<TopicPartition, Option<i64>>,
    ) -> Vec<Arc<Notify>> {
        let is_ready = |(topic_partition, next): &(TopicPartition, i64)| {
            ends.get(topic_partition)
                .is_some_and(|end| should_wake(*next, *end))
        };
        let waiters = &mut self.by_kind[kind as usize];
        let take_ready = waiters.extract_if(.., |_, waiter| waiter.positions.iter().any(is_ready));
        take_ready.map(|(_, waiter)| waiter.notify).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topic_partition(partition: i32) -> TopicPartition {
        ("t".into(), partition)
    }

    #[test]
    fn only_consumers_before_the_end_or_with_an_error_are_woken() {
        let (mut waiters, now) = (Waiters::default(), Instant::now());
        for position in [
            (topic_partition(0), 9),
            (topic_partition(0), 5),
            (topic_partition(1), 7),
        ] {
            waiters.add(vec![position], &Arc::default(), now);
        }
        let fetch_offsets = |waiters: &mut Waiters| waiters.fetch_offsets(WaitKind::Short, now).unwrap();
        assert_eq!(
            fetch_offsets(&mut waiters),
            [(topic_partition(0), 5), (topic_partition(1), 7)].into()
        );
        assert_eq!(
            waiters
                .take_ready(WaitKind::Short, &[(topic_partition(0), Some(9))].into())
                .len(),
            1
        );
        assert_eq!(
            fetch_offsets(&mut waiters),
            [(topic_partition(0), 9), (topic_partition(1), 7)].into()
        );
        assert_eq!(
            waiters
                .take_ready(WaitKind::Short, &[(topic_partition(1), None)].into())
                .len(),
            1
        );
        assert_eq!(fetch_offsets(&mut waiters), [(topic_partition(0), 9)].into());
    }

    #[test]
    fn a_consumer_stays_in_the_short_fetch_until_a_long_one_takes_it() {
        let (mut waiters, now) = (Waiters::default(), Instant::now());
        waiters.add(vec![(topic_partition(0), 3)], &Arc::default(), now);
        let it = Some([(topic_partition(0), 3)].into());
        assert_eq!(waiters.fetch_offsets(WaitKind::Long, now), Some(BTreeMap::new()));
        assert_eq!(waiters.fetch_offsets(WaitKind::Short, now + LONG_WAIT), it);
        assert_eq!(waiters.fetch_offsets(WaitKind::Long, now + LONG_WAIT), it);
        assert_eq!(waiters.fetch_offsets(WaitKind::Short, now + LONG_WAIT), None);
        waiters.take_ready(WaitKind::Long, &[(topic_partition(0), Some(4))].into());
        assert_eq!(waiters.fetch_offsets(WaitKind::Long, now + LONG_WAIT), None);
    }
}
