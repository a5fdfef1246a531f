//! Figures of the operating system about this process, with the names of Prometheus' own libraries.

use std::num::NonZeroUsize;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use klamm_support::sync::lock;
use rustix::process::{Resource, getrlimit};

/// The figures. Unavailable ones are `None`.
pub(crate) struct Process {
    pub cpu_seconds: Option<f64>,
    pub resident_bytes: Option<u64>,
    pub open_files: Option<u64>,
    /// Also `None` without a limit.
    pub open_files_max: Option<u64>,
}

impl Process {
    /// Reads all figures. Does not access a disk.
    pub(crate) fn read() -> Process {
        Process {
            cpu_seconds: cpu_seconds(),
            resident_bytes: resident_bytes(),
            open_files: open_files(),
            open_files_max: getrlimit(Resource::Nofile).current,
        }
    }
}

/// The bytes that this process has read from disks, and written to them.
pub(crate) fn disk_bytes() -> Option<(u64, u64)> {
    let text = std::fs::read_to_string("/proc/self/io").ok()?;
    let number = |name: &str| {
        text.lines()
            .find_map(|line| line.strip_prefix(name))?
            .parse()
            .ok()
    };
    Some((number("read_bytes: ")?, number("write_bytes: ")?))
}

/// Measures the share of the available processors that this process leaves idle. Clones share the samples.
#[derive(Clone, Default)]
pub(crate) struct IdleMeter(Arc<Mutex<Option<Sample>>>);

/// The time of a sample, the process's CPU time then, and the idle share in the interval before it.
type Sample = (Instant, f64, Option<f64>);

impl IdleMeter {
    /// The share since an earlier call, from 0 to 1; `None` at the first.
    pub(crate) fn read(&self) -> Option<f64> {
        let (now, used) = (Instant::now(), cpu_seconds()?);
        let mut last = lock(&self.0);
        let (then, used_then, share) = last.get_or_insert((now, used, None));
        // The kernel counts in steps of 10 ms, so a second scraper right after the first gets the same value.
        let passed = now.duration_since(*then).as_secs_f64();
        if passed >= 1.0 {
            let processors = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
            *share = Some((1.0 - (used - *used_then) / passed / processors as f64).max(0.0));
            (*then, *used_then) = (now, used);
        }
        *share
    }
}

fn cpu_seconds() -> Option<f64> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // The name of the process may contain anything; the numbers after it begin with field 3.
    let mut numbers = stat.rsplit(") ").next()?.split(' ').skip(11);
    let mut ticks = || numbers.next()?.parse::<u64>().ok();
    let ticks = ticks()? + ticks()?;
    Some(ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
}

fn resident_bytes() -> Option<u64> {
    let pages = std::fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = pages.split(' ').nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}

/// Counts the open files. Since 6.2, Linux reports their number as the size of the directory; before that, the entries
/// are counted.
fn open_files() -> Option<u64> {
    let directory = "/proc/self/fd";
    match std::fs::metadata(directory).ok()?.len() {
        0 => Some(std::fs::read_dir(directory).ok()?.count() as u64),
        count => Some(count),
    }
}
