//! Paces writes that are far larger than what has caused them.

use klamm_security::quota::RateMeter;

use super::limits::{PACED_BYTES, PACED_BYTES_AT_ONCE, WRITE_BYTES_FREE};

/// Tracks an account's writes that are far larger than the requests that caused them. Times are in
/// [`Now::elapsed_ms`](crate::Now::elapsed_ms).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct WriteAllowance(RateMeter);

impl WriteAllowance {
    /// The bytes of a write that are out of proportion. Its cause accounts for `justified` bytes.
    pub(crate) fn excess(written: usize, justified: usize) -> usize {
        written.saturating_sub(WRITE_BYTES_FREE + justified)
    }

    /// Notes an [excess](Self::excess) that was written.
    pub(crate) fn charge(&mut self, now_ms: u64, excess: usize) {
        self.0.add(excess as f64, PACED_BYTES.into(), now_ms);
    }

    /// How long the next write with an excess has to wait.
    pub(crate) fn wait_ms(&mut self, now_ms: u64) -> u64 {
        let at_once_seconds = f64::from(PACED_BYTES_AT_ONCE / PACED_BYTES);
        self.0.wait_ms(PACED_BYTES.into(), at_once_seconds, now_ms).ceil() as u64
    }

    /// Whether all its writes are paid for.
    pub(crate) fn is_idle(&mut self, now_ms: u64) -> bool {
        self.0.is_idle(now_ms)
    }

    /// Whether a write with this excess may happen now. If so, it is charged.
    pub(crate) fn admit(&mut self, now_ms: u64, excess: usize) -> bool {
        let may_write = excess == 0 || self.wait_ms(now_ms) == 0;
        if may_write {
            self.charge(now_ms, excess);
        }
        may_write
    }
}
