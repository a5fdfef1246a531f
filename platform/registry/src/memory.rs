//! The registry's share of the process's memory limit. A registry reads its whole topic whatever that takes, and refuses
//! only new entries.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use klamm_support::memory;
use klamm_support::memory::MemoryPressure;

/// The share is the limit divided by this.
const DIVISOR_DEFAULT: usize = 16;
const DIVISOR_STANDALONE: usize = 2;

/// While the process has memory to spare, the schemas may borrow up to the limit divided by this.
const DIVISOR_BORROWING: usize = 4;

static DIVISOR: OnceLock<usize> = OnceLock::new();
static USED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Gives the schemas half of the memory limit, for a process that has no broker.
pub fn use_standalone_share() {
    DIVISOR.get_or_init(|| DIVISOR_STANDALONE);
}

/// The memory that the schemas may always have; `None` without a limit.
pub(crate) fn capacity_bytes() -> Option<usize> {
    Some(memory::limit_bytes()? / DIVISOR.get().unwrap_or(&DIVISOR_DEFAULT))
}

/// The memory beyond which new schemas, versions and settings are refused now; `None` without a limit.
pub fn usable_bytes() -> Option<usize> {
    Some(with_borrowed_bytes(
        capacity_bytes()?,
        memory::limit_bytes()?,
        memory::pressure(),
    ))
}

fn with_borrowed_bytes(share_bytes: usize, limit_bytes: usize, pressure: MemoryPressure) -> usize {
    match pressure {
        MemoryPressure::Low => share_bytes.max(limit_bytes / DIVISOR_BORROWING),
        MemoryPressure::High | MemoryPressure::Critical => share_bytes,
    }
}

/// The approximate memory of the registry's state, as of the last read of its topic.
pub fn used_bytes() -> usize {
    USED_BYTES.load(Ordering::Relaxed)
}

pub(crate) fn set_used_bytes(bytes: usize) {
    USED_BYTES.store(bytes, Ordering::Relaxed);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schemas_borrow_only_while_the_process_has_memory_to_spare() {
        assert_eq!(with_borrowed_bytes(16, 256, MemoryPressure::Low), 64);
        assert_eq!(with_borrowed_bytes(16, 256, MemoryPressure::High), 16);
        assert_eq!(with_borrowed_bytes(128, 256, MemoryPressure::Low), 128);
    }
}
