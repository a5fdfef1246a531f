//! [`ThreadPool`]: a pool of threads for work that may compute for long, wait for the disk, or need a deep stack.
//!
//! Each poll of a future is a job in the queue of tokio's blocking threads. These begin on demand and end when they are
//! idle, so a future that waits has no thread. Sockets, timers and the tasks that a future spawns belong to another
//! runtime, and so does the blocking work of opening a connection: heartbeats continue, however slow a query is.

use std::cell::Cell;
use std::io;
use std::num::NonZero;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use klamm_support::memory::SQL_RECORDS;
use klamm_support::sync::lock;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use tokio::time::timeout;

use crate::language::STACK_BYTES;

/// How long an idle thread stays.
const IDLE_MAX: Duration = Duration::from_secs(2);

/// How many threads persistent queries get in addition to one for each CPU core. The extra threads let the operating
/// system run quick queries while others compute for long or wait for the disk.
const SPARE_THREADS: usize = 8;

/// The minimum number of [`RunPermit`]s. It can exceed the CPU cores, because a short processing round mostly waits for
/// brokers.
const RUN_PERMITS_MIN: usize = 64;

/// Under a memory limit, there is one [`RunPermit`] for this much of the pool for records.
const RUNNING_QUERY_BYTES: usize = 1 << 20;

/// A query that is blocked on a broker or the registry releases its run permit after this time.
const PERMIT_HOLD_MAX: Duration = Duration::from_secs(2);

/// The pool for the persistent queries of the process.
pub(crate) static QUERY_POOL: ThreadPool =
    ThreadPool::new("sql-query", || (cores().div_ceil(4), cores() + SPARE_THREADS));

/// The pool that plans clients' SELECT statements and runs pull queries of tables. It has a thread for each query that
/// may run at once.
pub(crate) static CLIENT_POOL: ThreadPool = ThreadPool::new("sql-client", || (1, 128));

static RUN_PERMITS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(run_permit_count()));

static DISK_PERMITS: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(cores() + SPARE_THREADS / 2));

thread_local! {
    static IS_INSIDE: Cell<bool> = const { Cell::new(false) };
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, NonZero::get)
}

fn run_permit_count() -> usize {
    // A running query also holds its results until the brokers have them, and no pool counts those.
    let affordable = (SQL_RECORDS.capacity() / RUNNING_QUERY_BYTES).max(2);
    (2 * cores()).max(RUN_PERMITS_MIN).min(affordable)
}

/// Acquires a permit for a persistent query to open or write its stores. Queries that started together checkpoint
/// together, and the limit leaves threads for the commits of other queries. The caller must have no open transaction,
/// and must not await while it holds the permit.
pub(crate) async fn acquire_disk_permit() -> Option<SemaphorePermit<'static>> {
    // The semaphore is never closed.
    DISK_PERMITS.acquire().await.ok()
}

/// Whether the caller runs on a thread of a pool.
pub(crate) fn is_pool_thread() -> bool {
    IS_INSIDE.get()
}

pub(crate) struct ThreadPool {
    name: &'static str,
    /// Returns the number of threads for sockets and timers, and the maximum number for polling futures.
    sizes: fn() -> (usize, usize),
    /// Created with the first future.
    runtimes: Mutex<Option<Arc<Runtimes>>>,
}

struct Runtimes {
    for_sockets: Runtime,
    /// Only its blocking threads are used.
    for_futures: Runtime,
}

impl ThreadPool {
    const fn new(name: &'static str, sizes: fn() -> (usize, usize)) -> ThreadPool {
        ThreadPool {
            name,
            sizes,
            runtimes: Mutex::new(None),
        }
    }

    /// Runs a future to its end. On a thread of a pool, its first poll happens at once.
    ///
    /// # Errors
    /// If the operating system refuses a runtime.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
        let job = Arc::new(Job {
            runtimes: self.runtimes()?,
            future: Mutex::new(Some(Box::pin(work))),
            wakes: AtomicUsize::new(0),
        });
        match is_pool_thread() {
            true => job.poll(),
            false => job.wake(),
        }
        Ok(())
    }

    /// Runs a future while the caller waits for its result.
    ///
    /// # Errors
    /// Those of [`ThreadPool::spawn`], or if the future panics.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> io::Result<T> {
        let (mut sender, result) = oneshot::channel();
        self.spawn(async move {
            tokio::select! {
                biased;
                done = work => drop(sender.send(done)),
                () = sender.closed() => {}
            }
        })?;
        result
            .await
            .map_err(|_| io::Error::other("its thread has failed"))
    }

    fn runtimes(&self) -> io::Result<Arc<Runtimes>> {
        let mut runtimes = lock(&self.runtimes);
        if let Some(runtimes) = &*runtimes {
            return Ok(Arc::clone(runtimes));
        }
        let build = |builder: &mut Builder| {
            builder
                .thread_keep_alive(IDLE_MAX)
                .thread_stack_size(STACK_BYTES)
                .thread_name(self.name)
                .build()
        };
        let (for_sockets, for_futures) = (self.sizes)();
        let built = Runtimes {
            for_sockets: build(
                Builder::new_multi_thread()
                    .worker_threads(for_sockets.min(8))
                    .enable_all(),
            )?,
            for_futures: build(Builder::new_current_thread().max_blocking_threads(for_futures))?,
        };
        Ok(Arc::clone(runtimes.insert(Arc::new(built))))
    }
}

type BoxedFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// A spawned future. Its wakers own it.
struct Job {
    runtimes: Arc<Runtimes>,
    /// `None` during a poll, and after the future has completed or panicked.
    future: Mutex<Option<BoxedFuture>>,
    /// The number of pending wake-ups, which is 0 while the future is idle. A poll begins at 1, so a higher number
    /// after the poll requires another poll.
    wakes: AtomicUsize,
}

impl Job {
    fn poll(self: Arc<Self>) {
        IS_INSIDE.set(true);
        let _entered = self.runtimes.for_sockets.enter();
        self.wakes.swap(1, Ordering::AcqRel);
        let slot = || lock(&self.future);
        let Some(mut future) = slot().take() else {
            return;
        };
        let waker = Waker::from(Arc::clone(&self));
        if future
            .as_mut()
            .poll(&mut Context::from_waker(&waker))
            .is_pending()
        {
            *slot() = Some(future);
            if self.wakes.swap(0, Ordering::AcqRel) > 1 {
                waker.wake();
            }
        }
    }
}

impl Wake for Job {
    fn wake(self: Arc<Self>) {
        if self.wakes.fetch_add(1, Ordering::AcqRel) == 0 {
            let runtimes = Arc::clone(&self.runtimes);
            runtimes.for_futures.spawn_blocking(move || self.poll());
        }
    }
}

/// A permit for a persistent query to fetch, process and commit one round. If all queries did that at once, each would
/// need buffers and connections, and their transactions would time out on a busy node.
pub(crate) struct RunPermit(Option<SemaphorePermit<'static>>);

impl RunPermit {
    /// Acquires a permit, in first-come, first-served order.
    pub(crate) async fn take() -> RunPermit {
        // The semaphore is never closed.
        RunPermit(RUN_PERMITS.acquire().await.ok())
    }

    /// Whether other queries may be waiting for a permit.
    pub(crate) fn is_contended() -> bool {
        RUN_PERMITS.available_permits() == 0
    }

    /// Runs one round while holding the permit. If the round blocks, the permit passes to another query.
    pub(crate) async fn during<T>(self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        if let Ok(done) = timeout(PERMIT_HOLD_MAX, &mut work).await {
            return done;
        }
        drop(self.0);
        work.await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    #[tokio::test]
    async fn futures_and_timers_go_on_while_one_keeps_its_thread_and_another_panics() {
        static TWO: ThreadPool = ThreadPool::new("two", || (1, 2));
        let (release, released) = mpsc::channel::<()>();
        TWO.spawn(async move { released.recv().unwrap() }).unwrap();
        assert!(TWO.run::<()>(async { panic!("a bug") }).await.is_err());
        let one = |number| {
            TWO.run(async move {
                tokio::task::yield_now().await;
                let waited = timeout(Duration::from_millis(1), std::future::pending::<()>()).await;
                assert!(waited.is_err() && is_pool_thread());
                number
            })
        };
        let all = futures_util::future::try_join_all((0..100).map(one)).await;
        assert_eq!(all.unwrap(), Vec::from_iter(0..100));
        release.send(()).unwrap();
    }

    #[tokio::test]
    async fn blocking_work_as_for_a_new_connection_needs_no_thread_of_the_futures() {
        static ONE: ThreadPool = ThreadPool::new("one", || (1, 1));
        let received = ONE.run(async {
            let (sender, receiver) = mpsc::channel();
            tokio::task::spawn_blocking(move || sender.send(7));
            receiver.recv_timeout(Duration::from_secs(60))
        });
        assert_eq!(received.await.unwrap(), Ok(7));
    }

    #[tokio::test]
    async fn a_blocked_query_leaves_its_seat_to_another() {
        for _ in 0..run_permit_count() {
            tokio::spawn(RunPermit::take().await.during(std::future::pending::<()>()));
        }
        assert_eq!(RunPermit::take().await.during(async { 7 }).await, 7);
    }
}
