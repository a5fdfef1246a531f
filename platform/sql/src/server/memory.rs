//! [`MemoryReservation`]: the in-memory state of one transient query or request, or a record cache. One that needs more than its pool has
//! left fails, and the others continue.

use klamm_support::memory;
use klamm_support::memory::{MemoryPermit, MemoryPressure, SQL_QUERIES, SQL_TASKS};

use crate::engine::RecordCache;

/// Reservations grow in steps of this size, so that most records do not take the pool's lock.
const STEP_BYTES: usize = 16 << 10;

/// The memory of a running query beside its records and state: its plan, its connections, and its thread or producer.
const QUERY_BYTES: usize = 256 << 10;

/// One query's part of the pool, released on drop.
#[derive(Debug)]
pub(crate) struct MemoryReservation(MemoryPermit);

impl MemoryReservation {
    pub(crate) fn new() -> MemoryReservation {
        MemoryReservation(SQL_QUERIES.permit())
    }

    /// The memory for running a query at all, which is in a pool of its own.
    ///
    /// # Errors
    /// If there is none.
    pub(crate) fn for_task() -> Result<MemoryReservation, String> {
        let permit = SQL_TASKS.admit(QUERY_BYTES);
        permit.map(MemoryReservation).map_err(|error| error.to_string())
    }

    /// Sets the size of the query's state.
    ///
    /// # Errors
    /// If it has grown, and the pool has no room for that.
    pub(crate) fn hold(&mut self, bytes: usize) -> Result<(), String> {
        let held = self.0.try_resize(bytes / STEP_BYTES * STEP_BYTES);
        held.map_err(|error| format!("{error}. Group by fewer keys, or keep windows for a shorter time"))
    }
}

/// For [`Task::with_memory_check`](crate::engine::Task::with_memory_check).
pub(crate) fn check_memory(result_bytes: usize) -> Result<(), String> {
    // Large results stop early, as the next steps copy them.
    let refused = match result_bytes / 2 > memory::record_bytes_max() {
        true => MemoryPressure::High,
        false => MemoryPressure::Critical,
    };
    memory::check_pressure(refused).map_err(|error| error.to_string())
}

/// A record cache of the requested size, or a smaller one in a small pool.
pub(crate) fn record_cache(bytes: usize) -> RecordCache {
    RecordCache::new(bytes.min(SQL_QUERIES.capacity() / 16))
}

/// The memory for the rows that wait for one query's client: 1 MiB, or less in a small pool.
pub(crate) fn unsent_rows_bytes() -> usize {
    SQL_QUERIES.capacity() / 256
}
