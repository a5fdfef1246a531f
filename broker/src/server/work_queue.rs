//! [`WorkQueue`]: the events and effects that one thread has to process before it leaves the driver.

use std::cell::Cell;
use std::ops::{Deref, DerefMut};

use crate::base::small_list::REUSED_ITEMS_MAX;
use crate::event_router::EventRouter;

/// One thread's [`EventRouter`]. Each thread reuses it, to save the allocations of its lists.
pub(super) struct WorkQueue(Option<Box<EventRouter>>);

thread_local! {
    static SPARE: Cell<Option<Box<EventRouter>>> = const { Cell::new(None) };
}

impl WorkQueue {
    pub(super) fn new() -> WorkQueue {
        WorkQueue(Some(
            SPARE.try_with(Cell::take).ok().flatten().unwrap_or_default(),
        ))
    }
}

impl Deref for WorkQueue {
    type Target = EventRouter;

    fn deref(&self) -> &EventRouter {
        self.0.as_ref().expect("it has its router until it is dropped")
    }
}

impl DerefMut for WorkQueue {
    fn deref_mut(&mut self) -> &mut EventRouter {
        self.0.as_mut().expect("it has its router until it is dropped")
    }
}

impl Drop for WorkQueue {
    fn drop(&mut self) {
        if self.is_idle() && self.capacity() <= REUSED_ITEMS_MAX {
            // A thread that is ending keeps nothing.
            let _ = SPARE.try_with(|spare| spare.set(self.0.take()));
        }
    }
}
