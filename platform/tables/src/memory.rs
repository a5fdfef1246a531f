//! The sizes and the concurrency that keep the writers of all tables within their memory pools.

use std::num::NonZero;
use std::sync::{Condvar, LazyLock, Mutex, PoisonError};

use bytes::{Bytes, BytesMut};
use klamm_support::memory::TABLE_ROWS;
use klamm_support::sync::lock;

/// The size of a [`ValueArena`]'s blocks.
const BLOCK_BYTES: usize = 8 << 10;

/// A row group ends when its rows take this much memory: 16 MiB, or less in a small pool.
pub(crate) fn row_group_bytes() -> usize {
    TABLE_ROWS.capacity() / 6
}

/// A file ends at the row group that reaches this size: 32 MiB, or less in a small pool. It is written in memory.
pub(crate) fn file_bytes() -> usize {
    TABLE_ROWS.capacity() / 3
}

/// Copies the strings of buffered rows. A slice would keep its whole record in memory, which no permit counts.
#[derive(Default)]
pub(crate) struct ValueArena(BytesMut);

impl ValueArena {
    pub(crate) fn copy(&mut self, bytes: &[u8]) -> Bytes {
        if self.0.capacity() < bytes.len() {
            if bytes.len() > BLOCK_BYTES / 4 {
                return Bytes::copy_from_slice(bytes);
            }
            self.0 = BytesMut::with_capacity(BLOCK_BYTES);
        }
        self.0.extend_from_slice(bytes);
        self.0.split().freeze()
    }
}

/// How many more threads may encode a row group.
static FREE_SLOTS: LazyLock<Mutex<usize>> =
    LazyLock::new(|| Mutex::new(std::thread::available_parallelism().map_or(1, NonZero::get)));
static SLOT_FREED: Condvar = Condvar::new();

/// The right to encode a row group, of which there is one for each processor. An encoder takes some MiB, and hundreds
/// of tables may commit at the same moment.
pub(crate) struct EncoderSlot(());

impl EncoderSlot {
    /// Blocks until a slot is free.
    pub(crate) fn acquire() -> EncoderSlot {
        let free = lock(&FREE_SLOTS);
        let free = SLOT_FREED.wait_while(free, |free| *free == 0);
        *free.unwrap_or_else(PoisonError::into_inner) -= 1;
        EncoderSlot(())
    }
}

impl Drop for EncoderSlot {
    fn drop(&mut self) {
        *lock(&FREE_SLOTS) += 1;
        SLOT_FREED.notify_one();
    }
}
