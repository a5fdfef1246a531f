//! How many threads do each kind of work. The numbers follow the processors that the process may use: its affinity mask
//! and its cgroup's CPU quota, as they are at the start. `docs/internals/costs.md` has the table.

use std::num::NonZero;
use std::sync::LazyLock;

use crate::base::limits::BUSY_CONNECTIONS_MAX;

/// Each worker takes memory while it is idle.
const PROCESSORS_MAX: usize = 64;

/// The numbers for this process.
pub(super) static THREADS: LazyLock<ThreadCounts> = LazyLock::new(|| {
    ThreadCounts::for_processors(std::thread::available_parallelism().map_or(1, NonZero::get))
});

/// Only the workers start at once. The others start when there is work for them.
#[derive(Debug)]
pub(super) struct ThreadCounts {
    /// Workers serve connections: TLS, decoding, checksums, and calls of the state machines. There are at least two,
    /// since a stalled disk may block the one that writes inline.
    pub(super) workers: usize,
    /// Unless `klamm.shards` is set. Each has a writer for each log directory, and writing takes up to half of a
    /// broker's processor time. More would not help, and a request for many partitions costs a little for each shard.
    pub(super) shards: usize,
    /// For each log directory: reads from files, and opening logs. They wait for the disk, or verify checksums.
    pub(super) readers: usize,
    /// For each kind of job that inflates or compresses records.
    pub(super) codecs: usize,
    /// For the large requests of a port (`long_work`).
    pub(super) long_work: usize,
}

impl ThreadCounts {
    fn for_processors(processors: usize) -> ThreadCounts {
        let processors = processors.min(PROCESSORS_MAX);
        ThreadCounts {
            workers: processors.max(2),
            shards: (processors / 2).max(1),
            readers: processors.max(4),
            codecs: (processors / 2).max(2),
            long_work: processors.div_ceil(2),
        }
    }

    /// How many connections may be ready for a further time slice: enough to keep all workers busy.
    pub(super) fn busy_connections(&self) -> usize {
        BUSY_CONNECTIONS_MAX.max(2 * self.workers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_follow_the_processors() {
        let counts = |processors| {
            let threads = ThreadCounts::for_processors(processors);
            [
                threads.workers,
                threads.shards,
                threads.readers,
                threads.codecs,
                threads.busy_connections(),
            ]
        };
        assert_eq!(counts(1), [2, 1, 4, 2, 8]);
        assert_eq!(counts(2), counts(1));
        assert_eq!(counts(16), [16, 8, 16, 8, 32]);
        assert_eq!(counts(256), counts(64));
    }
}
