//! Paces writes that are far larger than what has caused them.

/// The rate of such writes: 1 MB a second, and 16 seconds' worth at once.
const BYTES_PER_MS: usize = 1_000;
const BURST_MS: u64 = 16_000;

/// Each write may have this many bytes more than its cause justifies.
const FREE_BYTES: usize = 16 << 10;

/// What an owner has written out of proportion. Times are in [`Now::elapsed_ms`](crate::Now::elapsed_ms).
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Allowance {
    /// When the writes so far are paid for.
    paid_ms: u64,
}

impl Allowance {
    /// The bytes of a write that are out of proportion. Its cause accounts for `justified` bytes.
    pub fn excess(written: usize, justified: usize) -> usize {
        written.saturating_sub(FREE_BYTES + justified)
    }

    /// Notes an [excess](Self::excess) that was written.
    pub fn charge(&mut self, now_ms: u64, excess: usize) {
        self.paid_ms = self.paid_ms.max(now_ms) + excess.div_ceil(BYTES_PER_MS) as u64;
    }

    /// The earliest time for the next write with an excess.
    pub fn next_ms(self) -> u64 {
        self.paid_ms.saturating_sub(BURST_MS)
    }

    /// Whether a write with this excess may happen now. If so, it is charged.
    pub fn admit(&mut self, now_ms: u64, excess: usize) -> bool {
        let may_write = excess == 0 || self.next_ms() <= now_ms;
        if may_write {
            self.charge(now_ms, excess);
        }
        may_write
    }
}
