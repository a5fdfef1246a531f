//! The registry's share of the process's memory limit. A registry reads its whole topic whatever that takes, and refuses
//! only new entries.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use klamm_client::memory;

/// The share is the limit divided by this.
const DIVISOR_DEFAULT: usize = 16;
const DIVISOR_STANDALONE: usize = 2;

static DIVISOR: OnceLock<usize> = OnceLock::new();
static USED_BYTES: AtomicUsize = AtomicUsize::new(0);

/// Gives the schemas half of the memory limit, for a process that has no broker.
pub fn use_standalone_share() {
    DIVISOR.get_or_init(|| DIVISOR_STANDALONE);
}

/// The memory beyond which new schemas, versions and settings are refused; `None` without a limit.
pub fn capacity_bytes() -> Option<usize> {
    Some(memory::limit_bytes()? / DIVISOR.get().unwrap_or(&DIVISOR_DEFAULT))
}

/// The approximate memory of the registry's state, as of the last read of its topic.
pub fn used_bytes() -> usize {
    USED_BYTES.load(Ordering::Relaxed)
}

pub(crate) fn set_used_bytes(bytes: usize) {
    USED_BYTES.store(bytes, Ordering::Relaxed);
}
