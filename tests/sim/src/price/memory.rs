//! [`CountingAllocator`]: an allocator that counts the allocated bytes.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

// By thread, so that tests can run side by side. A simulated node has one thread.
thread_local! {
    static LIVE: Cell<usize> = const { Cell::new(0) };
    static PEAK: Cell<usize> = const { Cell::new(0) };
    static CALLS: Cell<usize> = const { Cell::new(0) };
}

/// The system's allocator, with counters for the calling thread.
pub struct CountingAllocator;

impl CountingAllocator {
    /// The bytes that are allocated now; 0 in a program with another allocator.
    pub fn live() -> usize {
        LIVE.get()
    }

    /// The maximum since the last [`CountingAllocator::forget_peak`].
    pub fn peak() -> usize {
        PEAK.get()
    }

    /// The number of allocations so far.
    pub fn calls() -> usize {
        CALLS.get()
    }

    /// Resets the maximum to the present value.
    pub fn forget_peak() {
        PEAK.set(LIVE.get());
    }

    fn more(bytes: usize) {
        LIVE.set(LIVE.get() + bytes);
        PEAK.set(PEAK.get().max(LIVE.get()));
        CALLS.set(CALLS.get() + 1);
    }

    fn less(bytes: usize) {
        // Another thread may have allocated them.
        LIVE.set(LIVE.get().saturating_sub(bytes));
    }
}

// SAFETY: all calls are passed on to the system's allocator.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        CountingAllocator::more(layout.size());
        // SAFETY: the caller fulfils the requirements, which are those of the system's allocator.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        CountingAllocator::more(layout.size());
        // SAFETY: as above.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        CountingAllocator::less(layout.size());
        // SAFETY: as above.
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        CountingAllocator::more(size);
        CountingAllocator::less(layout.size());
        // SAFETY: as above.
        unsafe { System.realloc(pointer, layout, size) }
    }
}
