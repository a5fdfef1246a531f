//! [`ConnectionPool`]: the connections that many producers, consumers and group members of one user share.
//!
//! A broker responds to the requests of a connection in order, so a request that waits would delay those behind it.
//! Here each request borrows a connection for itself, and the pool grows while requests wait. Idle clients need none:
//! `watch` waits for the records of all consumers, and the members of groups send their heartbeats at the same moments.

mod watch;

use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use klamm_protocol::messages::fetch::FetchRequest;
use klamm_protocol::messages::heartbeat::HeartbeatRequest;
use klamm_protocol::messages::join_group::JoinGroupRequest;
use klamm_protocol::messages::produce::ProduceRequest;
use klamm_protocol::messages::sync_group::SyncGroupRequest;
use klamm_support::clock::until_tick;
use klamm_support::sync::lock;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{Instant, sleep, timeout};

use self::watch::FetchWatcher;
use crate::connection::ConnectionError;
use crate::{Call, Connection, Options};

/// How long a request waits for a returned connection before it opens a new one, multiplied by its position in the
/// queue. So a burst of quick requests needs only a few connections.
const BORROW_WAIT: Duration = Duration::from_millis(2);

/// For this long after a connection has returned, its broker counts as reachable.
const REACHABLE_FOR: Duration = Duration::from_secs(1);

/// How long an unused connection stays.
const UNUSED_MAX: Duration = Duration::from_secs(4);

/// This many connections of each sub-pool stay open longer, since a login is expensive.
const SPARES: usize = 4;
const SPARE_UNUSED_MAX: Duration = Duration::from_secs(60);

/// The time between two checks for unused connections.
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

/// The heartbeat interval grows each time that a pool gains this many group members.
const MEMBERS_PER_INTERVAL: usize = 50;

/// How many heartbeats are in flight at once. All at once would keep a connection for each member in use.
const HEARTBEATS_IN_FLIGHT_MAX: usize = 16;

/// A heartbeat releases its permit after this time, so that an unresponsive coordinator does not delay the heartbeats
/// to other coordinators.
const HEARTBEAT_PERMIT_TIMEOUT: Duration = Duration::from_millis(100);

/// Connections for [`Cluster::connect_through`](crate::Cluster::connect_through). They run on the runtimes of the requests
/// that opened them, and close with the last clone.
#[derive(Clone, Debug)]
pub struct ConnectionPool {
    inner: Arc<PoolState>,
}

#[derive(Debug)]
struct PoolState {
    options: Options,
    sub_pools: Mutex<SubPools>,
    /// By the broker's address, and whether only committed records count.
    watches: Mutex<BTreeMap<(String, bool), Arc<FetchWatcher>>>,
    /// The permits for heartbeats in flight. Each [`HeartbeatSchedule`] holds a reference.
    heartbeat_permits: Arc<Semaphore>,
}

#[derive(Debug)]
struct SubPools {
    by_address: BTreeMap<String, [SubPool; SUB_POOLS]>,
    swept: Instant,
    /// Whether [`sweep_unused`] runs.
    has_sweeper: bool,
}

/// The connections to one broker for one kind of request.
#[derive(Debug, Default)]
struct SubPool {
    /// With the time of their return, the latest last.
    idle: Vec<(Connection, Instant)>,
    waiting: VecDeque<oneshot::Sender<Connection>>,
    /// When a working connection was last returned.
    returned: Option<Instant>,
}

const SUB_POOLS: usize = 5;

/// Chooses the sub-pool for an API key. A broker stops reading a connection that exceeds a quota, and a burst of joins
/// occupies all connections for a long time. Neither may delay heartbeats or commits.
fn sub_pool_index(key: i16) -> usize {
    match key {
        ProduceRequest::KEY => 0,
        FetchRequest::KEY => 1,
        JoinGroupRequest::KEY | SyncGroupRequest::KEY => 2,
        HeartbeatRequest::KEY => 3,
        _ => 4,
    }
}

impl SubPools {
    fn for_request(&mut self, key: i16, address: &str) -> &mut SubPool {
        &mut self.by_address.entry(address.to_owned()).or_default()[sub_pool_index(key)]
    }

    fn sweep(&mut self, now: Instant) {
        self.swept = now;
        for sub_pool in self.by_address.values_mut().flatten() {
            let mut later = sub_pool.idle.len();
            sub_pool.idle.retain(|(_, since)| {
                later -= 1;
                now - *since
                    < if later < SPARES {
                        SPARE_UNUSED_MAX
                    } else {
                        UNUSED_MAX
                    }
            });
        }
    }
}

impl ConnectionPool {
    /// A pool without any connection yet.
    pub fn new(options: Options) -> ConnectionPool {
        let sub_pools = SubPools {
            by_address: BTreeMap::new(),
            swept: Instant::now(),
            has_sweeper: false,
        };
        let inner = PoolState {
            options,
            sub_pools: Mutex::new(sub_pools),
            watches: Mutex::default(),
            heartbeat_permits: Arc::new(Semaphore::new(HEARTBEATS_IN_FLIGHT_MAX)),
        };
        ConnectionPool {
            inner: Arc::new(inner),
        }
    }

    pub(crate) fn options(&self) -> &Options {
        &self.inner.options
    }

    /// Borrows a connection for one request. The connection closes unless it is released, so no request waits behind a
    /// cancelled one.
    pub(crate) async fn acquire(&self, key: i16, address: &str) -> Result<Connection, ConnectionError> {
        let (returned, queue_position) = {
            let mut sub_pools = lock(&self.inner.sub_pools);
            let sub_pool = sub_pools.for_request(key, address);
            while let Some((connection, _)) = sub_pool.idle.pop() {
                if !connection.is_broken() {
                    return Ok(connection);
                }
            }
            while sub_pool.waiting.pop_front_if(|first| first.is_closed()).is_some() {}
            let (sender, returned) = oneshot::channel();
            sub_pool.waiting.push_back(sender);
            (
                returned,
                u32::try_from(sub_pool.waiting.len()).unwrap_or(u32::MAX),
            )
        };
        if let Ok(Ok(connection)) = timeout(BORROW_WAIT * queue_position, returned).await {
            return Ok(connection);
        }
        let options = self.options();
        let (client_id, within) = (options.client_id.clone(), options.connect_timeout);
        let opened = Connection::dial(&*options.dial, address, client_id, within).await;
        if opened.is_err() {
            let mut sub_pools = lock(&self.inner.sub_pools);
            let sub_pool = sub_pools.for_request(key, address);
            // If the broker is down, the other waiting requests need not wait for it. If a limit on files or
            // connections caused the error, they still get a connection by waiting.
            if sub_pool.returned.is_none_or(|at| at.elapsed() > REACHABLE_FOR) {
                sub_pool.waiting.clear();
            }
        }
        opened
    }

    /// Takes back a connection whose request has ended.
    pub(crate) fn release(&self, key: i16, address: &str, mut connection: Connection) {
        if connection.is_broken() {
            return;
        }
        loop {
            let (mut sub_pools, now) = (lock(&self.inner.sub_pools), Instant::now());
            if !std::mem::replace(&mut sub_pools.has_sweeper, true) {
                tokio::spawn(sweep_unused(Arc::downgrade(&self.inner)));
            }
            if now - sub_pools.swept >= SWEEP_INTERVAL {
                sub_pools.sweep(now);
            }
            let sub_pool = sub_pools.for_request(key, address);
            sub_pool.returned = Some(now);
            let Some(next) = sub_pool.waiting.pop_front() else {
                return sub_pool.idle.push((connection, now));
            };
            drop(sub_pools);
            match next.send(connection) {
                Ok(()) => return,
                Err(unwanted) => connection = unwanted,
            }
        }
    }

    /// Registers a group member, until the returned schedule is dropped.
    pub(crate) fn heartbeat_schedule(&self) -> HeartbeatSchedule {
        HeartbeatSchedule {
            heartbeat_permits: Arc::clone(&self.inner.heartbeat_permits),
        }
    }
}

/// Closes the connections of a pool that has no more requests. Ends with the last of them.
async fn sweep_unused(pool: Weak<PoolState>) {
    loop {
        sleep(SPARE_UNUSED_MAX).await;
        let Some(pool) = pool.upgrade() else { return };
        let mut sub_pools = lock(&pool.sub_pools);
        sub_pools.sweep(Instant::now());
        if sub_pools
            .by_address
            .values()
            .flatten()
            .all(|sub_pool| sub_pool.idle.is_empty())
        {
            sub_pools.has_sweeper = false;
            return;
        }
    }
}

/// Schedules a member's heartbeats at the same instants as those of all other members. A process that wakes once
/// for all members does far less work.
pub(crate) struct HeartbeatSchedule {
    heartbeat_permits: Arc<Semaphore>,
}

impl HeartbeatSchedule {
    /// Sends the next heartbeat when it is due.
    pub(crate) async fn beat<T>(
        &self,
        interval: Duration,
        session_timeout: Duration,
        send: impl Future<Output = T>,
    ) -> T {
        let members = Arc::strong_count(&self.heartbeat_permits) - 1;
        sleep(until_tick(heartbeat_period(members, interval, session_timeout))).await;
        // The semaphore is never closed.
        let permit = self.heartbeat_permits.acquire().await;
        let mut send = pin!(send);
        if let Ok(sent) = timeout(HEARTBEAT_PERMIT_TIMEOUT, &mut send).await {
            return sent;
        }
        drop(permit);
        send.await
    }
}

/// The time between two heartbeats: a multiple of the interval that grows with the number of members, as long as three
/// heartbeats fit into a session.
fn heartbeat_period(members: usize, interval: Duration, session_timeout: Duration) -> Duration {
    let interval_ms = interval.as_millis().max(1);
    let most = (session_timeout.as_millis() / 3 / interval_ms).max(1);
    let step_ms = interval_ms * (members.div_ceil(MEMBERS_PER_INTERVAL) as u128).clamp(1, most);
    Duration::from_millis(u64::try_from(step_ms).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_members_beat_more_rarely_within_a_third_of_their_session() {
        let period_ms = |members| {
            let [interval, session] = [1, 10].map(Duration::from_secs);
            heartbeat_period(members, interval, session).as_millis()
        };
        assert_eq!(
            [1, 50, 51, 101, 100_000].map(period_ms),
            [1000, 1000, 2000, 3000, 3000]
        );
    }
}
