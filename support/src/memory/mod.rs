//! The memory budget of the platform's services, which may share their process with a broker.
//!
//! The budget is divided into [`MemoryPool`]s, so a shortage in one never holds up another. A [`MemoryPermit`] counts
//! the bytes that its owner holds. The owner waits for it ([`MemoryPool::acquire`]), flushes a buffer when it exceeds
//! its [allowance](MemoryPermit::allowance), or fails with [`OutOfMemory`]. The binary calls [`set_limit`] at its
//! start; until then, each pool has its default size. Under [`MemoryPressure`], the pools shrink.
//!
//! This module only counts, and does not know cgroups. `docs/internals/decisions/memory.md` has the reasons.

mod pressure;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use thiserror::Error;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

pub use self::pressure::{MemoryPressure, measure_pressure, pressure};

/// The setting that a user raises to get a larger budget.
pub const SETTING: &str = "klamm.memory.bytes";

/// The memory of a process that no service gets: its code, threads and connections, and the broker's buffers.
const RESERVED_BYTES: usize = 64 << 20;

/// The budget of a process whose limit leaves less.
const BUDGET_BYTES_MIN: usize = 16 << 20;

/// The memory of a process without any task, see [`MemoryPool::admit`].
const IDLE_BYTES: usize = 32 << 20;

/// The lowest limit for one record, which is above the brokers' default for a batch.
const RECORD_BYTES_MIN: usize = 2 << 20;

/// The lowest limit for a port's requests: four of the largest size.
const PORT_BYTES_MIN: usize = 16 << 20;

/// Decoded values up to this size are not refused under any pressure, so that services can finish their records.
const SMALL_VALUE_BYTES: usize = 1 << 20;

/// The smallest result of [`MemoryPool::take_share`].
const SHARE_BYTES_MIN: usize = 128 << 10;

/// The size of a permit that exceeds its pool's capacity.
const OVERDRAFT_BYTES: usize = 256 << 10;

/// How long an overdraft keeps the next one waiting. Its owner may be stuck, for instance on a database that is down.
const OVERDRAFT_TIMEOUT: Duration = Duration::from_secs(1);

/// Records that SQL's queries have fetched and not yet processed, and results that wait for the previous commit.
pub static SQL_RECORDS: MemoryPool =
    MemoryPool::new("sql", "records", 12, 256 << 20).borrowing_from(record_pools);
/// The state of push and pull queries.
pub static SQL_QUERIES: MemoryPool =
    MemoryPool::new("sql", "queries", 20, 256 << 20).borrowing_before_failure(|| POOLS);
/// The memtables and the block cache of SQL's state stores.
pub static SQL_STORES: MemoryPool = MemoryPool::new("sql", "stores", 14, 112 << 20);
/// Records that sink connectors have fetched and are writing.
pub static CONNECT_RECORDS: MemoryPool = MemoryPool::new("connect", "records", 8, 256 << 20)
    .borrowing_from(record_pools)
    .with_slow_holders();
/// The decoded values that sink connectors are writing.
pub static CONNECT_VALUES: MemoryPool = MemoryPool::new("connect", VALUES, 0, 2 << 30);
/// Records that sink connectors collect for larger batches.
pub static CONNECT_BUFFERS: MemoryPool = MemoryPool::new("connect", "buffers", 8, 512 << 20);
/// Records that source connectors have read and are writing.
pub static CONNECT_SOURCES: MemoryPool = MemoryPool::new("connect", "sources", 4, 512 << 20);
/// Records that the writers of tables have fetched and are converting.
pub static TABLE_RECORDS: MemoryPool =
    MemoryPool::new("tables", "records", 8, 96 << 20).borrowing_from(record_pools);
/// Rows of tables that are not stored yet.
pub static TABLE_ROWS: MemoryPool = MemoryPool::new("tables", "rows", 16, 96 << 20);
/// The lists of tables' snapshots.
pub static TABLE_METADATA: MemoryPool = MemoryPool::new("tables", "metadata", 10, 1 << 30).fixed();
/// Records that the proxy's consumer instances have fetched and not yet delivered. It borrows nothing, since an
/// instance holds them for as long as its client likes.
pub static PROXY_RECORDS: MemoryPool = MemoryPool::new("proxy", "records", 10, 256 << 20);
/// Records that the console is searching.
pub static CONSOLE_RECORDS: MemoryPool =
    MemoryPool::new("console", "records", 4, 32 << 20).borrowing_from(record_pools);

/// The threads, connections and buffers of running queries.
pub static SQL_TASKS: MemoryPool = MemoryPool::for_tasks("sql");
/// Those of connectors' tasks.
pub static CONNECT_TASKS: MemoryPool = MemoryPool::for_tasks("connect");
/// Those of tables' writers.
pub static TABLE_TASKS: MemoryPool = MemoryPool::for_tasks("tables");
/// Those of the proxy's consumer instances.
pub static PROXY_TASKS: MemoryPool = MemoryPool::for_tasks("proxy");

/// The name of these four pools.
const TASKS: &str = "tasks";

/// The name of a pool for decoded values.
const VALUES: &str = "values";

/// All pools of the process.
pub static POOLS: &[&MemoryPool] = &[
    &SQL_RECORDS,
    &SQL_QUERIES,
    &SQL_STORES,
    &SQL_TASKS,
    &CONNECT_RECORDS,
    &CONNECT_VALUES,
    &CONNECT_BUFFERS,
    &CONNECT_SOURCES,
    &CONNECT_TASKS,
    &TABLE_RECORDS,
    &TABLE_ROWS,
    &TABLE_METADATA,
    &TABLE_TASKS,
    &PROXY_RECORDS,
    &PROXY_TASKS,
    &CONSOLE_RECORDS,
];

/// The pools that lend memory while they are idle.
fn record_pools() -> &'static [&'static MemoryPool] {
    static RECORD_POOLS: [&MemoryPool; 5] = [
        &SQL_RECORDS,
        &CONNECT_RECORDS,
        &TABLE_RECORDS,
        &PROXY_RECORDS,
        &CONSOLE_RECORDS,
    ];
    &RECORD_POOLS
}

/// 0 without a limit.
static LIMIT_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Sizes the pools for a process that may use `limit_bytes`. With `only_service`, that service's pools get the whole
/// budget. No pool grows beyond its default size. Call it before the services start.
pub fn set_limit(limit_bytes: usize, only_service: Option<&str>) {
    LIMIT_BYTES.store(limit_bytes, Ordering::Relaxed);
    for (pool, capacity) in capacities(limit_bytes, only_service) {
        pool.set_capacity(capacity);
    }
}

/// The argument of [`set_limit`], if it was called.
pub fn limit_bytes() -> Option<usize> {
    Some(LIMIT_BYTES.load(Ordering::Relaxed)).filter(|bytes| *bytes > 0)
}

/// The size of the largest record that a service reads: a thirty-second of the limit. Its service holds it several times
/// over, as bytes, as values and as results.
pub fn record_bytes_max() -> usize {
    limit_bytes().map_or(usize::MAX, |bytes| (bytes / 32).max(RECORD_BYTES_MIN))
}

/// The most memory for the decoded values of one record: an eighth of the limit.
pub fn value_bytes_max() -> usize {
    record_bytes_max().saturating_mul(4)
}

/// Decides whether the decoded values of one record may grow to this many bytes. Its error names the limit.
pub type ValueCheck = fn(usize) -> Result<(), String>;

/// The check for a meter of decoded values; `None` without a limit.
#[inline]
pub fn value_check() -> Option<ValueCheck> {
    limit_bytes().and(Some(check_value_bytes as ValueCheck))
}

/// Like [`value_check`], but it ignores the pressure. It suits a caller that cannot cheaply try again.
#[inline]
pub fn value_size_check() -> Option<ValueCheck> {
    limit_bytes().and(Some(check_value_size as ValueCheck))
}

fn check_value_size(bytes: usize) -> Result<(), String> {
    if bytes > value_bytes_max() {
        return Err(format!(
            "it takes more than {} MiB once it is decoded. Raise {SETTING} or the container's memory limit",
            mib(value_bytes_max())
        ));
    }
    Ok(())
}

fn check_value_bytes(bytes: usize) -> Result<(), String> {
    check_value_size(bytes)?;
    check_value_pressure(bytes).map_err(|error| format!("it cannot be decoded now: {error}"))
}

/// For decoded values that no permit covers, to call while they grow. Many tasks may be decoding at once.
///
/// # Errors
/// If the pressure is too high for this size. The larger values stop first.
pub fn check_value_pressure(bytes: usize) -> Result<(), OutOfMemory> {
    match bytes {
        ..=SMALL_VALUE_BYTES => Ok(()),
        _ if bytes <= record_bytes_max() => check_pressure(MemoryPressure::Critical),
        _ => check_pressure(MemoryPressure::High),
    }
}

/// The most memory that an HTTP port may have for request bodies, and for responses: a sixteenth of the limit.
pub fn port_bytes_max() -> usize {
    limit_bytes().map_or(usize::MAX, |bytes| (bytes / 16).max(PORT_BYTES_MIN))
}

/// For work whose size is not known before, to call while it grows.
///
/// # Errors
/// If the pressure has reached `refused`.
pub fn check_pressure(refused: MemoryPressure) -> Result<(), OutOfMemory> {
    match pressure() < refused {
        true => Ok(()),
        false => Err(OutOfMemory::of_process()),
    }
}

/// The memory for the tasks of all services together.
fn task_bytes(limit_bytes: usize) -> usize {
    (limit_bytes.saturating_sub(IDLE_BYTES) / 3 * 2).max(BUDGET_BYTES_MIN)
}

fn capacities(limit_bytes: usize, only_service: Option<&str>) -> Vec<(&'static MemoryPool, usize)> {
    // Permits count payloads. The other half is for their decoded forms, and for the gaps in the allocator's heaps.
    let budget = (limit_bytes.saturating_sub(RESERVED_BYTES) / 2).max(BUDGET_BYTES_MIN);
    let pools = POOLS.iter().copied();
    let pools = pools.filter(|pool| only_service.is_none_or(|service| service == pool.service));
    let weights: usize = pools.clone().map(|pool| pool.weight).sum();
    let capacity = |pool: &MemoryPool| match pool.name {
        // No service can keep the others from starting anything.
        TASKS => task_bytes(limit_bytes) / 8 * 7,
        // This is a part of the other half. A sink copies its values, and encodes them again.
        VALUES => budget / 4,
        _ => budget / weights * pool.weight,
    };
    pools
        .map(|pool| (pool, capacity(pool).min(pool.default_bytes)))
        .collect()
}

/// There is no memory for a query, request or task. The message names the limit.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("{0}")]
pub struct OutOfMemory(String);

impl OutOfMemory {
    fn of_pool(pool: &MemoryPool, needed_bytes: usize, usable_bytes: usize) -> OutOfMemory {
        let [needed, capacity, default] = [needed_bytes, usable_bytes, pool.default_bytes].map(mib);
        OutOfMemory(format!(
            "it needs {needed} MiB, and the memory pool {}/{} has {capacity} MiB for all its users. The pool follows \
             {SETTING} or the container's memory limit, up to {default} MiB",
            pool.service, pool.name
        ))
    }

    fn of_tasks(pool: &MemoryPool) -> OutOfMemory {
        OutOfMemory(format!(
            "there is no memory for it in the pool {}/{TASKS}, as too many tables, queries, connectors and consumer \
             instances run. Remove some, or raise {SETTING} or the container's memory limit",
            pool.service
        ))
    }

    fn of_process() -> OutOfMemory {
        OutOfMemory(format!(
            "the process is close to its memory limit of {} MiB. Raise {SETTING} or the container's memory limit",
            mib(limit_bytes().unwrap_or(0))
        ))
    }
}

fn mib(bytes: usize) -> usize {
    bytes.div_ceil(1 << 20)
}

/// One service's memory for one purpose.
#[derive(Debug)]
pub struct MemoryPool {
    service: &'static str,
    name: &'static str,
    /// Its share of the budget, relative to the other pools.
    weight: usize,
    default_bytes: usize,
    capacity: AtomicUsize,
    /// The bytes that other pools may borrow while it is idle. Only a pool that has a part of the budget has any.
    lendable_bytes: AtomicUsize,
    /// Whether all its permits are empty. Other pools read this while they hold their own locks.
    is_idle: AtomicBool,
    /// The pools from which it borrows.
    lenders: fn() -> &'static [&'static MemoryPool],
    /// The pools from which it borrows only if a permit would fail otherwise.
    last_lenders: fn() -> &'static [&'static MemoryPool],
    /// Whether its permits are held during writes to other systems, each of which has its own pace.
    has_slow_holders: bool,
    /// The pressure under which it shrinks.
    pressure: fn() -> MemoryPressure,
    waits: AtomicU64,
    state: Mutex<PoolState>,
}

/// Invariant: `used_bytes` is the sum of all permits, and `holders` is the number of those that are not empty.
#[derive(Debug)]
struct PoolState {
    used_bytes: usize,
    holders: usize,
    waiters: VecDeque<PoolWaiter>,
    /// When the present overdraft was granted.
    overdraft: Option<Instant>,
}

#[derive(Debug)]
struct PoolWaiter {
    bytes_min: usize,
    bytes_max: usize,
    sender: oneshot::Sender<MemoryPermit>,
}

impl PoolState {
    fn replace(&mut self, old_bytes: usize, new_bytes: usize) {
        self.used_bytes = self.used_bytes - old_bytes + new_bytes;
        self.holders = self.holders + usize::from(new_bytes > 0) - usize::from(old_bytes > 0);
    }

    /// A quarter of the free memory, so that permits shrink as the pool fills.
    fn fair_bytes(&self, capacity: usize) -> usize {
        capacity.saturating_sub(self.used_bytes) / 4
    }
}

impl MemoryPool {
    /// An empty pool with a capacity of `default_bytes`.
    pub const fn new(
        service: &'static str,
        name: &'static str,
        weight: usize,
        default_bytes: usize,
    ) -> MemoryPool {
        MemoryPool {
            service,
            name,
            weight,
            default_bytes,
            capacity: AtomicUsize::new(default_bytes),
            lendable_bytes: AtomicUsize::new(0),
            is_idle: AtomicBool::new(true),
            lenders: || &[],
            last_lenders: || &[],
            has_slow_holders: false,
            pressure,
            waits: AtomicU64::new(0),
            state: Mutex::new(PoolState {
                used_bytes: 0,
                holders: 0,
                waiters: VecDeque::new(),
                overdraft: None,
            }),
        }
    }

    /// Keeps its size under pressure. That passes, and the pool's users could not get back what they drop.
    const fn fixed(self) -> MemoryPool {
        self.under(|| MemoryPressure::Low)
    }

    const fn under(mut self, pressure: fn() -> MemoryPressure) -> MemoryPool {
        self.pressure = pressure;
        self
    }

    const fn borrowing_from(mut self, lenders: fn() -> &'static [&'static MemoryPool]) -> MemoryPool {
        self.lenders = lenders;
        self
    }

    const fn borrowing_before_failure(
        mut self,
        lenders: fn() -> &'static [&'static MemoryPool],
    ) -> MemoryPool {
        self.last_lenders = lenders;
        self
    }

    /// Marks a pool whose permits are held during writes to other systems.
    pub const fn with_slow_holders(mut self) -> MemoryPool {
        self.has_slow_holders = true;
        self
    }

    const fn for_tasks(service: &'static str) -> MemoryPool {
        MemoryPool::new(service, TASKS, 0, 8_usize.saturating_mul(1 << 30)).fixed()
    }

    /// The service that uses it, such as `sql`.
    pub fn service(&self) -> &'static str {
        self.service
    }

    /// Its name within the service.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Its size in bytes.
    pub fn capacity(&self) -> usize {
        self.capacity.load(Ordering::Relaxed)
    }

    /// The sum of its permits. It may exceed the capacity, as [`MemoryPermit::resize`] never fails.
    pub fn used_bytes(&self) -> usize {
        self.state().used_bytes
    }

    /// How many calls of [`MemoryPool::acquire`] have found it full.
    pub fn waits(&self) -> u64 {
        self.waits.load(Ordering::Relaxed)
    }

    /// Whether more than half is used. Its users should then keep nothing that they can fetch again.
    pub fn is_short(&self) -> bool {
        self.used_bytes() > self.usable_bytes() / 2
    }

    /// Its capacity under the present pressure, with the memory that it can borrow.
    pub fn usable_bytes(&self) -> usize {
        match (self.pressure)() {
            MemoryPressure::Low => (self.capacity() + self.borrowed_bytes()).min(self.default_bytes),
            MemoryPressure::High => self.capacity() / 4,
            MemoryPressure::Critical => 0,
        }
    }

    /// Its usable bytes, divided among the permits that are not empty.
    pub fn equal_share(&self) -> usize {
        self.usable_bytes() / self.state().holders.max(1)
    }

    /// A permit for a task that is about to start, such as a table's writer. `bytes` is what it takes beside its records.
    ///
    /// # Errors
    /// If the pool is full, or the tasks of all services together have their share, or the pressure is critical.
    pub fn admit(&'static self, bytes: usize) -> Result<MemoryPermit, OutOfMemory> {
        check_pressure(MemoryPressure::Critical)?;
        let mut permit = self.permit();
        let has_capacity = permit.resize_within(bytes, self.capacity());
        let pools = POOLS.iter().filter(|pool| pool.name == TASKS);
        let all_bytes: usize = pools.map(|pool| pool.used_bytes()).sum();
        match has_capacity && all_bytes <= limit_bytes().map_or(usize::MAX, task_bytes) {
            true => Ok(permit),
            false => Err(OutOfMemory::of_tasks(self)),
        }
    }

    /// A permit for no bytes, to be resized.
    pub fn permit(&'static self) -> MemoryPermit {
        MemoryPermit {
            pool: self,
            bytes: 0,
            overdraft: None,
        }
    }

    /// A permit for work that can be divided at will: half of the free memory, but at least a quarter of an equal share.
    /// It never waits, so slow holders delay no other task.
    pub fn take_share(&'static self) -> MemoryPermit {
        let usable_bytes = self.usable_bytes();
        let mut permit = self.permit();
        permit.update(|state| {
            let free_bytes = usable_bytes.saturating_sub(state.used_bytes);
            // Under critical pressure, tiny shares would turn a waiting batch into thousands of files.
            let equal_bytes = usable_bytes.max(self.capacity() / 4) / (state.holders + 1);
            Some((free_bytes / 2).max(equal_bytes / 4).max(SHARE_BYTES_MIN))
        });
        permit
    }

    /// Waits for a permit between these sizes. Callers are served in order, and the call may be cancelled.
    ///
    /// It never deadlocks: while the pool is full, one caller at a time gets an *overdraft*, which is a small permit. Only
    /// critical pressure keeps all callers waiting.
    pub async fn acquire(&'static self, bytes_min: usize, bytes_max: usize) -> MemoryPermit {
        let (sender, mut receiver) = oneshot::channel();
        self.enqueue(PoolWaiter {
            bytes_min,
            bytes_max,
            sender,
        });
        loop {
            match timeout(OVERDRAFT_TIMEOUT, &mut receiver).await {
                Ok(permit) => return permit.expect("a pool drops only the waiters that were cancelled"),
                Err(_) => self.serve_waiters(self.state()),
            }
        }
    }

    /// A quarter of the free memory.
    pub fn fair_bytes(&self) -> usize {
        self.state().fair_bytes(self.usable_bytes())
    }

    fn set_capacity(&self, bytes: usize) {
        self.capacity.store(bytes, Ordering::Relaxed);
        // A lender that wakes up has its whole capacity at once, while the borrowers still hold their permits.
        self.lendable_bytes.store(bytes / 2, Ordering::Relaxed);
    }

    /// Its part of the memory that idle pools lend to the busy ones.
    fn borrowed_bytes(&self) -> usize {
        let mut lent_bytes = 0;
        let mut busy_pools = 1;
        for other in (self.lenders)()
            .iter()
            .filter(|other| !std::ptr::eq(**other, self))
        {
            match other.is_idle.load(Ordering::Relaxed) {
                true => lent_bytes += other.lendable_bytes.load(Ordering::Relaxed),
                false => busy_pools += 1,
            }
        }
        lent_bytes / busy_pools
    }

    /// The size at which its permits fail to grow. That includes what the lenders leave unused of half their parts of
    /// the budget. The caller must hold no pool's lock.
    fn bytes_before_failure(&self) -> usize {
        if (self.pressure)() > MemoryPressure::Low {
            return self.usable_bytes();
        }
        let lenders = (self.last_lenders)().iter();
        let spare_bytes: usize = lenders
            .filter(|other| other.weight > 0 && !std::ptr::eq(**other, self))
            .map(|other| (other.lendable_bytes.load(Ordering::Relaxed)).saturating_sub(other.used_bytes()))
            .sum();
        (self.usable_bytes() + spare_bytes).min(self.default_bytes)
    }

    /// Whether an overdraft is a task's own share, for which no other task waits. Under pressure, all tasks take turns.
    fn grants_shares(&self) -> bool {
        self.has_slow_holders && (self.pressure)() == MemoryPressure::Low
    }

    fn overdraft_bytes(&self, state: &PoolState, bytes_max: usize) -> usize {
        let tasks = state.holders + state.waiters.len() + 1;
        match self.grants_shares() {
            true => (self.capacity() / tasks).min(bytes_max).max(OVERDRAFT_BYTES),
            false => OVERDRAFT_BYTES,
        }
    }

    fn state(&self) -> MutexGuard<'_, PoolState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn enqueue(&'static self, waiter: PoolWaiter) {
        let mut state = self.state();
        if !state.waiters.is_empty() || state.used_bytes + waiter.bytes_min > self.usable_bytes() {
            self.waits.fetch_add(1, Ordering::Relaxed);
        }
        state.waiters.push_back(waiter);
        self.serve_waiters(state);
    }

    /// Hands permits to the first waiters. A waiter takes no part in this, so one whose thread is busy delays no other.
    fn serve_waiters(&'static self, mut state: MutexGuard<'_, PoolState>) {
        if state.waiters.is_empty() {
            return;
        }
        let (capacity, mut granted) = (self.usable_bytes(), Vec::new());
        while let Some(waiter) = state.waiters.pop_front() {
            if waiter.sender.is_closed() {
                continue;
            }
            let (bytes, overdraft) = if state.used_bytes + waiter.bytes_min <= capacity {
                let fair_bytes = state.fair_bytes(capacity);
                (fair_bytes.min(waiter.bytes_max).max(waiter.bytes_min), None)
            } else if state
                .overdraft
                .is_none_or(|since| since.elapsed() >= OVERDRAFT_TIMEOUT)
                && (self.pressure)() < MemoryPressure::Critical
            {
                state.overdraft = Some(Instant::now());
                (self.overdraft_bytes(&state, waiter.bytes_max), state.overdraft)
            } else {
                state.waiters.push_front(waiter);
                break;
            };
            state.replace(0, bytes);
            self.is_idle.store(state.holders == 0, Ordering::Relaxed);
            let permit = MemoryPermit {
                pool: self,
                bytes,
                overdraft,
            };
            granted.push((waiter.sender, permit));
        }
        // A permit whose waiter has just been cancelled is dropped, which takes the lock.
        drop(state);
        for (sender, permit) in granted {
            drop(sender.send(permit));
        }
    }
}

/// Some bytes of a pool. Dropping the permit releases them.
#[derive(Debug)]
pub struct MemoryPermit {
    pool: &'static MemoryPool,
    bytes: usize,
    /// Its [`PoolState::overdraft`], if it is one.
    overdraft: Option<Instant>,
}

impl MemoryPermit {
    /// Its size.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Counts memory that is already allocated, even if the pool has no room for it.
    pub fn resize(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.update(|_| Some(bytes));
        }
    }

    /// Like [`MemoryPermit::resize`], if the permit shrinks or the pool has room. Small permits may exceed the pool by an
    /// eighth, so that a large one does not make them all fail.
    ///
    /// # Errors
    /// Otherwise. The permit keeps its size.
    pub fn try_resize(&mut self, bytes: usize) -> Result<(), OutOfMemory> {
        if bytes <= self.bytes {
            self.resize(bytes);
            return Ok(());
        }
        let usable_bytes = self.pool.bytes_before_failure();
        let extra_bytes = if bytes <= usable_bytes / 64 {
            usable_bytes / 8
        } else {
            0
        };
        if self.resize_within(bytes, usable_bytes + extra_bytes) {
            Ok(())
        } else if usable_bytes < self.pool.capacity() {
            Err(OutOfMemory::of_process())
        } else {
            Err(OutOfMemory::of_pool(self.pool, bytes, usable_bytes))
        }
    }

    /// The size above which a buffer should be flushed: the memory that other permits leave, but at least half an
    /// equal share. So in a full pool only the larger buffers are flushed.
    pub fn allowance(&self) -> usize {
        let (state, capacity) = (self.pool.state(), self.pool.usable_bytes());
        let left_bytes = capacity.saturating_sub(state.used_bytes - self.bytes);
        left_bytes.max(capacity / state.holders.max(1) / 2)
    }

    /// In a pool with slow holders, turns an overdraft into its owner's share, so that the next waiter is served. The
    /// share is for the records that are taken from a response, and `response_bytes` are added to it.
    pub fn settle_overdraft(&mut self, response_bytes: usize) {
        if self.overdraft.is_none() || !self.pool.grants_shares() {
            return;
        }
        self.resize(self.bytes + response_bytes);
        let mut state = self.pool.state();
        if self.overdraft.take() == state.overdraft {
            state.overdraft = None;
        }
        self.pool.serve_waiters(state);
    }

    /// Resizes it for memory that its owner could do without, unless that makes the pool [short](MemoryPool::is_short).
    /// Returns whether it has the new size.
    pub fn resize_if_spare(&mut self, bytes: usize) -> bool {
        bytes == self.bytes || self.resize_within(bytes, self.pool.usable_bytes() / 2)
    }

    /// Adds a quarter of the pool's free memory, up to `bytes_max`. Adds nothing if that is less than `bytes_min`.
    pub fn grow(&mut self, bytes_min: usize, bytes_max: usize) {
        let (bytes, capacity) = (self.bytes, self.pool.usable_bytes());
        self.update(|state| {
            let more_bytes = state.fair_bytes(capacity).min(bytes_max);
            (more_bytes >= bytes_min).then_some(bytes + more_bytes)
        });
    }

    fn resize_within(&mut self, bytes: usize, used_bytes_max: usize) -> bool {
        let before = self.bytes;
        let fits = |state: &PoolState| bytes < before || state.used_bytes - before + bytes <= used_bytes_max;
        bytes == before || self.update(|state| fits(state).then_some(bytes))
    }

    /// Sets the size that `choose` returns. Returns whether it has chosen one.
    fn update(&mut self, choose: impl FnOnce(&PoolState) -> Option<usize>) -> bool {
        let mut state = self.pool.state();
        let Some(bytes) = choose(&state) else {
            return false;
        };
        state.replace(self.bytes, bytes);
        self.pool.is_idle.store(state.holders == 0, Ordering::Relaxed);
        self.bytes = bytes;
        if bytes == 0 && self.overdraft.take() == state.overdraft {
            state.overdraft = None;
        }
        self.pool.serve_waiters(state);
        true
    }
}

impl Drop for MemoryPermit {
    fn drop(&mut self) {
        self.resize(0);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::{Pin, pin};
    use std::task::{Context, Poll, Waker};

    use super::*;

    const MIB: usize = 1 << 20;

    fn granted(waiter: Pin<&mut impl Future<Output = MemoryPermit>>) -> Option<MemoryPermit> {
        match waiter.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(permit) => Some(permit),
            Poll::Pending => None,
        }
    }

    #[test]
    fn the_pools_share_half_of_what_the_broker_leaves_and_never_exceed_their_defaults() {
        let sum = |limit_bytes, only_service| {
            let capacities = capacities(limit_bytes, only_service).into_iter();
            let capacities = capacities.filter(|(pool, _)| ![TASKS, VALUES].contains(&pool.name));
            capacities.map(|(_, bytes)| bytes).sum::<usize>().div_ceil(MIB)
        };
        assert_eq!([1, 128, 256].map(|mib| sum(mib * MIB, None)), [16, 32, 96]);
        assert_eq!(sum(256 * MIB, Some("sql")), 96);
        assert_eq!(sum(256 * MIB, Some("registry")), 0);
        let all = capacities(usize::MAX, None);
        assert!(all.iter().all(|(pool, bytes)| *bytes == pool.default_bytes));
    }

    #[test]
    fn only_a_permit_that_grows_is_refused_and_the_message_names_the_setting() {
        static POOL: MemoryPool = MemoryPool::new("sql", "queries", 1, 100 * MIB);
        let (mut one, mut other) = (POOL.permit(), POOL.permit());
        assert_eq!(one.try_resize(60 * MIB), Ok(()));
        let message = other.try_resize(50 * MIB).unwrap_err().to_string();
        assert!(message.starts_with("it needs 50 MiB, and the memory pool sql/queries has 100 MiB"));
        assert!(message.contains(SETTING), "{message}");
        other.resize(90 * MIB);
        assert_eq!(one.try_resize(59 * MIB), Ok(()));
        assert_eq!((one.allowance(), other.allowance()), (25 * MIB, 41 * MIB));
        drop((one, other));
        assert_eq!(POOL.used_bytes(), 0);
    }

    #[test]
    fn a_large_permit_leaves_room_for_small_ones() {
        static POOL: MemoryPool = MemoryPool::new("sql", "queries", 1, 64 * MIB);
        let (mut large, mut small) = (POOL.permit(), POOL.permit());
        assert_eq!(
            (large.try_resize(64 * MIB), small.try_resize(MIB)),
            (Ok(()), Ok(()))
        );
        assert!(small.try_resize(2 * MIB).is_err());
    }

    #[test]
    fn a_pool_borrows_half_of_an_idle_one_while_the_pressure_is_low() {
        static PRESSURE: Mutex<MemoryPressure> = Mutex::new(MemoryPressure::Low);
        static LENDER: MemoryPool = MemoryPool::new("one", "records", 1, 99 * MIB);
        static WITHOUT_BUDGET: MemoryPool = MemoryPool::new("other", "records", 1, 99 * MIB);
        static LENDERS: [&MemoryPool; 3] = [&POOL, &LENDER, &WITHOUT_BUDGET];
        static POOL: MemoryPool = MemoryPool::new("test", "records", 1, 99 * MIB)
            .borrowing_from(|| &LENDERS)
            .under(|| *PRESSURE.lock().unwrap());
        POOL.set_capacity(8 * MIB);
        LENDER.set_capacity(20 * MIB);
        assert_eq!(POOL.usable_bytes(), 18 * MIB);
        let mut own = LENDER.permit();
        assert_eq!(own.try_resize(20 * MIB), Ok(()));
        assert_eq!(POOL.usable_bytes(), 8 * MIB);
        drop(own);
        assert_eq!(POOL.usable_bytes(), 18 * MIB);
        *PRESSURE.lock().unwrap() = MemoryPressure::High;
        assert_eq!(POOL.usable_bytes(), 2 * MIB);
    }

    #[test]
    fn a_permit_borrows_what_other_pools_leave_before_it_fails() {
        static PRESSURE: Mutex<MemoryPressure> = Mutex::new(MemoryPressure::Low);
        static LENDER: MemoryPool = MemoryPool::new("tables", "rows", 1, 99 * MIB);
        static LENDERS: [&MemoryPool; 2] = [&POOL, &LENDER];
        static POOL: MemoryPool = MemoryPool::new("sql", "queries", 1, 99 * MIB)
            .borrowing_before_failure(|| &LENDERS)
            .under(|| *PRESSURE.lock().unwrap());
        POOL.set_capacity(8 * MIB);
        LENDER.set_capacity(40 * MIB);
        let (mut query, mut rows) = (POOL.permit(), LENDER.permit());
        rows.resize(5 * MIB);
        assert_eq!(query.try_resize(20 * MIB), Ok(()));
        let message = query.try_resize(24 * MIB).unwrap_err().to_string();
        assert!(message.contains("has 23 MiB"), "{message}");
        *PRESSURE.lock().unwrap() = MemoryPressure::High;
        assert!(query.try_resize(21 * MIB).is_err());
    }

    #[test]
    fn shares_shrink_as_the_pool_fills_and_leave_some_for_each_task() {
        static POOL: MemoryPool = MemoryPool::new("test", VALUES, 0, 64 * MIB);
        let held: Vec<_> = (0..8).map(|_| POOL.take_share()).collect();
        assert_eq!((held[0].bytes(), held[7].bytes()), (32 * MIB, 2 * MIB));
        assert!(POOL.used_bytes() < 72 * MIB);
    }

    #[test]
    fn a_task_starts_only_while_its_pool_has_room() {
        static POOL: MemoryPool = MemoryPool::new("tables", TASKS, 0, 3 * MIB);
        let first = POOL.admit(2 * MIB).unwrap();
        let message = POOL.admit(2 * MIB).unwrap_err().to_string();
        assert!(
            message.contains("tables/tasks") && message.contains(SETTING),
            "{message}"
        );
        drop(first);
        assert!(POOL.admit(2 * MIB).is_ok());
    }

    #[tokio::test]
    async fn a_pool_shrinks_under_pressure_and_grants_nothing_while_that_is_critical() {
        static PRESSURE: Mutex<MemoryPressure> = Mutex::new(MemoryPressure::Critical);
        static POOL: MemoryPool =
            MemoryPool::new("test", "records", 1, 32 * MIB).under(|| *PRESSURE.lock().unwrap());
        let (mut waiter, mut buffer) = (pin!(POOL.acquire(MIB, 8 * MIB)), POOL.permit());
        assert!(granted(waiter.as_mut()).is_none());
        assert!(buffer.try_resize(1).unwrap_err().to_string().contains(SETTING));
        assert_eq!(buffer.allowance(), 0);
        *PRESSURE.lock().unwrap() = MemoryPressure::High;
        POOL.serve_waiters(POOL.state());
        assert_eq!(granted(waiter).unwrap().bytes(), 2 * MIB);
    }

    #[tokio::test]
    async fn a_full_pool_serves_one_waiter_at_a_time_in_order() {
        static POOL: MemoryPool = MemoryPool::new("test", "records", 1, 8 * MIB);
        let mut hog = POOL.acquire(MIB, 4 * MIB).await;
        assert_eq!(hog.bytes(), 2 * MIB);
        hog.resize(20 * MIB);
        let first = POOL.acquire(MIB, MIB).await;
        assert_eq!(first.bytes(), OVERDRAFT_BYTES);
        assert!(granted(pin!(POOL.acquire(MIB, MIB))).is_none(), "it is cancelled");
        let (mut second, mut third) = (pin!(POOL.acquire(MIB, MIB)), pin!(POOL.acquire(MIB, MIB)));
        assert!(granted(second.as_mut()).is_none() && granted(third.as_mut()).is_none());
        drop(first);
        assert!(granted(third.as_mut()).is_none());
        let second = granted(second).unwrap();
        drop(hog);
        assert_eq!(granted(third).unwrap().bytes(), MIB);
        drop(second);
        assert_eq!((POOL.used_bytes(), POOL.waits()), (0, 4));
    }

    #[tokio::test]
    async fn an_overdraft_that_is_never_released_only_delays_the_next_waiter() {
        static POOL: MemoryPool = MemoryPool::new("test", "records", 1, 0);
        let _stuck = POOL.acquire(MIB, MIB).await;
        POOL.state().overdraft = Some(Instant::now() - OVERDRAFT_TIMEOUT);
        assert!(granted(pin!(POOL.acquire(MIB, MIB))).is_some());
    }
}
