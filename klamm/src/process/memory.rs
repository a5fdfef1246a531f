//! Returns unused memory of the allocator to the operating system, and keeps all memory out of core dumps.
//!
//! glibc only returns memory at the end of a heap: after 10,000 connections have closed, one small block
//! after them can keep 20 MiB. So `malloc_trim` is called when that is worth its cost. Other allocators were
//! no better: mimalloc takes 7 MiB more for an idle broker, and jemalloc returns no more.

use std::cell::Cell;
use std::hint::black_box;
use std::os::unix::fs::MetadataExt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use klamm_support::sync::lock;

/// The time between two checks.
const INTERVAL: Duration = Duration::from_secs(2);

/// How long an idle thread for blocking work stays. glibc keeps some hundred small blocks for each thread until it ends, and
/// each of them can hold a page. This is shorter than [`INTERVAL`], or the checks would keep several threads alive in turn.
pub(crate) const THREAD_KEEP_ALIVE: Duration = Duration::from_secs(1);

/// The minimum gain in bytes that is worth a walk through the heaps.
const TRIM_BYTES_MIN: usize = 4 << 20;

/// The minimum gain for a process that has used [`LOAD`] of CPU time since the last check. It would fault the pages in
/// again at once.
const TRIM_BYTES_MIN_UNDER_LOAD: usize = 12 << 20;
const LOAD: Duration = Duration::from_millis(400);

/// Emptying the threads' caches takes each of them a millisecond or two, and holds up requests for tens of milliseconds. So
/// a process that has used more CPU time than this since the last check does it only for [`TRIM_BYTES_MIN_UNDER_LOAD`],
/// and once in [`CACHE_PERIOD`] checks.
const QUIET: Duration = Duration::from_millis(60);
const CACHE_PERIOD: usize = 30;

/// If the unused memory has changed by less than this many bytes over some trims, the rest cannot be returned: it is the stacks
/// of many threads, for example. Further trims would only wake an idle broker.
const STEADY: usize = 64 << 10;
const STEADY_TRIMS: usize = 3;

/// The same for the caches of other threads. The traffic of an idle cluster changes more than [`STEADY`], and would wake
/// some twenty threads for each trim.
const STEADY_FOR_OTHER_THREADS: usize = 1 << 20;

/// Beside idle clients, the resident memory swings by megabytes from trim to trim. The heap counts as level while its
/// unused bytes stay within this distance, and its used bytes within [`TRIM_BYTES_MIN`].
const LEVEL_UNUSED_BYTES: usize = 16 << 20;

/// After this many trims at one level, only one in [`LEVEL_PERIOD`] takes place.
const LEVEL_TRIMS: usize = 10;
const LEVEL_PERIOD: usize = 15;

/// The free memory that a heap keeps at its end: twice the largest request of a client with its default settings, so that
/// ordinary load reuses its memory.
const KEPT_BYTES: i32 = 2 << 20;

/// Below this memory limit, the allocator keeps less and takes more system calls: see [`conserve`].
const TIGHT_LIMIT_BYTES: usize = 192 << 20;

/// [`KEPT_BYTES`] under such a limit.
const KEPT_BYTES_TIGHT: i32 = 64 << 10;

/// The kernel's memory for a thread: its stack, its page tables and its other structures. Each table has a thread.
const THREAD_KERNEL_BYTES: usize = 48 << 10;

/// How often [`give_back`] has asked the threads to empty their caches.
static TRIMS: AtomicU64 = AtomicU64::new(0);

/// The memory has keys, passwords and clients' records, and core dumps get collected and passed on. The filter also works
/// where the kernel pipes dumps to a program and ignores `RLIMIT_CORE`. Unlike `PR_SET_DUMPABLE`, it leaves profilers
/// working, and an operator can change it while the process runs.
pub(crate) fn keep_out_of_core_dumps() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    if std::fs::write("/proc/self/coredump_filter", "0").is_err() {
        let none = Rlimit {
            current: Some(0),
            ..getrlimit(Resource::Core)
        };
        // A process may always lower its limits.
        let _ = setrlimit(Resource::Core, none);
    }
}

/// Limits the heaps ("arenas") of the allocator. By default there are up to eight for each core; small blocks
/// that stay in each of them kept up to 160 MiB after a crowd of clients was gone. Fewer arenas had no
/// measurable cost in time.
///
/// Also limits the free memory at the end of each heap, which `malloc_trim` returns only for the main
/// thread's. glibc keeps twice the largest block that was ever freed there, up to 64 MiB: one hostile request
/// would raise that permanently.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub(crate) fn limit_heaps() {
    if is_tuned_by_environment() {
        return;
    }
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let heaps = i32::try_from(2 * cores).unwrap_or(i32::MAX);
    // SAFETY: the arguments are numbers.
    unsafe {
        libc::mallopt(libc::M_ARENA_MAX, heaps);
        libc::mallopt(libc::M_MMAP_THRESHOLD, KEPT_BYTES);
    }
    set_trim_threshold(KEPT_BYTES);
}

/// Under a tight memory limit, makes the allocator return buffers as soon as they are freed. Otherwise the gaps that they
/// leave in the heaps can take a third of the memory.
pub(crate) fn conserve() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    if kept_bytes() == KEPT_BYTES_TIGHT && !is_tuned_by_environment() {
        // SAFETY: the arguments are numbers.
        unsafe {
            libc::mallopt(libc::M_ARENA_MAX, 2);
            libc::mallopt(libc::M_MMAP_THRESHOLD, KEPT_BYTES_TIGHT);
        }
        set_trim_threshold(KEPT_BYTES_TIGHT);
    }
}

fn kept_bytes() -> i32 {
    match klamm_support::memory::limit_bytes() {
        Some(..TIGHT_LIMIT_BYTES) => KEPT_BYTES_TIGHT,
        _ => KEPT_BYTES,
    }
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn set_trim_threshold(bytes: i32) {
    if !is_tuned_by_environment() {
        // SAFETY: the arguments are numbers.
        unsafe { libc::mallopt(libc::M_TRIM_THRESHOLD, bytes) };
    }
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn is_tuned_by_environment() -> bool {
    std::env::var_os("MALLOC_ARENA_MAX").is_some() || std::env::var_os("GLIBC_TUNABLES").is_some()
}

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
fn set_trim_threshold(_: i32) {}

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub fn limit_heaps() {}

/// Returns unused memory periodically, and never ends. Each walk through the heaps runs on a thread that may block, and
/// takes a millisecond or two. `on_other_threads` reaches the threads outside the runtime, which would never empty
/// their caches otherwise.
pub(crate) async fn give_back(on_other_threads: impl Fn(fn())) {
    let mut before_trims = [0_usize; STEADY_TRIMS];
    let mut level = HeapLevel::default();
    let mut caches = CacheTrims::default();
    loop {
        let before = cpu_time();
        tokio::time::sleep(INTERVAL).await;
        let busy = cpu_time().saturating_sub(before);
        let is_idle = busy < LOAD;
        let worth = match is_idle {
            true => TRIM_BYTES_MIN,
            false => TRIM_BYTES_MIN_UNDER_LOAD,
        };
        let looked = tokio::task::spawn_blocking(move || {
            klamm_protocol::record::free_spare_decoders();
            klamm_storage::tier::free_spare_buffers();
            let (resident, used) = (resident_bytes(), used_bytes());
            let unused = resident.saturating_sub(used);
            let is_steady = before_trims.iter().all(|before| before.abs_diff(unused) < STEADY);
            let is_worthwhile = unused > worth && !is_steady;
            // Under a tight limit, every trim counts.
            let next_level = match is_idle && is_worthwhile && kept_bytes() == KEPT_BYTES {
                true => level.after_check(used, unused),
                false => HeapLevel::default(),
            };
            let trimmed = (is_worthwhile && next_level.allows_trim()).then(|| {
                trim();
                unused
            });
            (next_level, trimmed)
        });
        // The closure cannot panic; and when the runtime ends, this task does too.
        let Ok((next_level, trimmed)) = looked.await else {
            continue;
        };
        level = next_level;
        if let Some(unused) = trimmed {
            let differs = |before: &usize| before.abs_diff(unused) >= STEADY_FOR_OTHER_THREADS;
            caches.on_trim(unused, before_trims.iter().any(differs));
            before_trims.rotate_right(1);
            before_trims[0] = unused;
        }
        if let Some(due) = caches.take_due(busy < QUIET || kept_bytes() == KEPT_BYTES_TIGHT) {
            TRIMS.fetch_add(1, Ordering::Relaxed);
            if due.includes_other_threads {
                on_other_threads(trim_thread_cache);
            }
        }
    }
}

/// Puts off emptying the threads' caches while the process serves requests.
#[derive(Default)]
struct CacheTrims {
    due: Option<CacheTrim>,
    /// The checks until the next one may hold up requests.
    pause: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct CacheTrim {
    unused: usize,
    includes_other_threads: bool,
}

impl CacheTrims {
    fn on_trim(&mut self, unused: usize, includes_other_threads: bool) {
        let due = self.due.get_or_insert_default();
        due.unused = unused;
        due.includes_other_threads |= includes_other_threads;
    }

    /// Call it at each check.
    fn take_due(&mut self, may_stall: bool) -> Option<CacheTrim> {
        self.pause = self.pause.saturating_sub(1);
        if may_stall {
            return self.due.take();
        }
        let due = self
            .due
            .take_if(|due| due.unused > TRIM_BYTES_MIN_UNDER_LOAD && self.pause == 0)?;
        self.pause = CACHE_PERIOD;
        Some(due)
    }
}

/// The level at which the heap stays despite trims. Each further trim would wake all threads, and gain nothing.
#[derive(Clone, Copy, Default)]
struct HeapLevel {
    used: usize,
    unused: usize,
    /// The checks in a row that have found it.
    checks: usize,
}

impl HeapLevel {
    fn after_check(self, used: usize, unused: usize) -> HeapLevel {
        let is_level =
            self.used.abs_diff(used) < TRIM_BYTES_MIN && self.unused.abs_diff(unused) < LEVEL_UNUSED_BYTES;
        let mut next = match is_level && self.checks > 0 {
            true => self,
            false => HeapLevel {
                used,
                unused,
                checks: 0,
            },
        };
        next.checks += 1;
        next
    }

    fn allows_trim(self) -> bool {
        self.checks <= LEVEL_TRIMS || self.checks.is_multiple_of(LEVEL_PERIOD)
    }
}

/// Empties this thread's cache and shortens its heap, if [`give_back`] has asked for that since the last call.
///
/// glibc caches up to seven freed blocks of each small size for each thread, and has no call that empties the cache.
/// After a crowd of clients, these blocks lie all over the heaps, and each holds a page. New blocks fill gaps, or lie
/// together. This function therefore pushes the cached blocks out with new ones. It keeps the new ones until any thread
/// calls this function again.
pub(crate) fn trim_thread_cache() {
    const BLOCKS: usize = 7;
    static SET_ASIDE: Mutex<Vec<Vec<u8>>> = Mutex::new(Vec::new());
    thread_local!(static SEEN: Cell<u64> = const { Cell::new(0) });
    let trims = TRIMS.load(Ordering::Relaxed);
    if SEEN.replace(trims) == trims {
        return;
    }
    let take = || -> Vec<Vec<u8>> {
        let sizes = (24..=1032).step_by(16).flat_map(|bytes| [bytes; BLOCKS]);
        black_box(sizes.map(Vec::with_capacity).collect())
    };
    let (cached, new) = (take(), take());
    // The new blocks fill the cache, so the old blocks go back to their heaps.
    drop(new);
    // All threads share one trim threshold, so only one of them changes it at a time.
    let mut set_aside = lock(&SET_ASIDE);
    set_trim_threshold(0);
    drop(cached);
    set_aside.clear();
    // This empties the cache. Full caches would take 230 KB in each of some twenty threads.
    *set_aside = take();
    // glibc shortens a heap only when a large block of it is freed.
    drop(black_box(Vec::<u8>::with_capacity(128 << 10)));
    set_trim_threshold(kept_bytes());
}

/// The CPU time of this process so far.
fn cpu_time() -> Duration {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the call writes only to `time`, which stays zero after an error.
    unsafe { libc::clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &raw mut time) };
    Duration::from_secs(time.tv_sec.unsigned_abs()) + Duration::from_nanos(time.tv_nsec.unsigned_abs())
}

/// Approximate memory that counts against the cgroup's limit, and that the kernel cannot reclaim.
pub(crate) fn unreclaimable_bytes() -> usize {
    // This directory has a link for each thread.
    let threads = std::fs::metadata("/proc/self/task").map_or(0, |task| task.nlink());
    resident_bytes() + THREAD_KERNEL_BYTES * usize::try_from(threads).unwrap_or(0)
}

/// Approximate resident anonymous memory of this process.
fn resident_bytes() -> usize {
    let page = rustix::param::page_size();
    let pages = || {
        let statm = std::fs::read_to_string("/proc/self/statm").ok()?;
        let mut fields = statm
            .split_whitespace()
            .skip(1)
            .map_while(|field| field.parse::<usize>().ok());
        Some(fields.next()?.saturating_sub(fields.next()?))
    };
    pages().unwrap_or(0) * page
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn used_bytes() -> usize {
    // SAFETY: the call has no arguments, and returns numbers.
    let info = unsafe { libc::mallinfo2() };
    info.uordblks + info.hblkhd
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn trim() {
    // SAFETY: the argument is a number, and the call only touches free memory of the allocator.
    unsafe { libc::malloc_trim(0) };
}

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
fn used_bytes() -> usize {
    usize::MAX
}

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
fn trim() {}

#[cfg(test)]
mod tests {
    use super::{CACHE_PERIOD, CacheTrims, HeapLevel};

    #[test]
    fn a_process_that_serves_requests_seldom_empties_its_caches() {
        for (unused_mib, expected) in [(5, 0), (20, 2)] {
            let mut caches = CacheTrims::default();
            let checks = (0..2 * CACHE_PERIOD).filter_map(|_| {
                caches.on_trim(unused_mib << 20, true);
                caches.take_due(false)
            });
            assert_eq!(checks.count(), expected);
            assert!(
                caches
                    .take_due(true)
                    .is_some_and(|due| due.includes_other_threads)
            );
            assert_eq!(caches.take_due(true), None);
        }
    }

    #[test]
    fn trims_become_rare_while_the_heap_stays_level_and_resume_when_it_changes() {
        let mut level = HeapLevel::default();
        let mut trims = 0;
        for check in 0..100_usize {
            level = level.after_check(90 << 20, (10 + check % 13) << 20);
            trims += usize::from(level.allows_trim());
        }
        assert_eq!(trims, 16);
        assert!(!level.after_check(88 << 20, 22 << 20).allows_trim());
        assert!(level.after_check(85 << 20, 15 << 20).allows_trim());
        assert!(level.after_check(90 << 20, 30 << 20).allows_trim());
    }
}
