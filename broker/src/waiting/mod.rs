//! Requests that wait: for offsets to be acknowledged ([`WaitForAll`]) or for bytes to arrive ([`WaitForBytes`]), until
//! a deadline, and only while their connection lasts.
//!
//! These tables know conditions only. Their owners know what happens once a condition is met.

mod all;
mod bytes;

use std::collections::BTreeSet;

pub(crate) use all::{CompletedWait, WaitForAll, WaitTarget};
pub(crate) use bytes::{ReadableBytes, Reader, WaitForBytes, Watched};

use crate::ConnectionId;
use crate::base::deadlines::Deadlines;

/// Identifies an entry of a table; never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WaitId(u64);

impl WaitId {
    const MIN: WaitId = WaitId(0);
    const MAX: WaitId = WaitId(u64::MAX);
}

/// How long an entry waits, and for which connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WaitLimit {
    /// Monotonic time at which it gives up waiting; `None`: never.
    pub deadline_ms: Option<u64>,
    /// The entry is dropped when this connection ends.
    pub connection: Option<ConnectionId>,
}

/// The index that both tables share: entries by deadline and by connection.
#[derive(Default)]
struct Index {
    next: u64,
    by_deadline: Deadlines<WaitId>,
    by_connection: BTreeSet<(ConnectionId, WaitId)>,
}

impl Index {
    fn insert(&mut self, wait_limit: WaitLimit) -> WaitId {
        let id = WaitId(self.next);
        self.next += 1;
        if let Some(deadline) = wait_limit.deadline_ms {
            self.by_deadline.insert(deadline, id);
        }
        self.by_connection
            .extend(wait_limit.connection.map(|connection| (connection, id)));
        id
    }

    fn remove(&mut self, id: WaitId, wait_limit: WaitLimit) {
        if let Some(deadline) = wait_limit.deadline_ms {
            self.by_deadline.remove(deadline, id);
        }
        if let Some(connection) = wait_limit.connection {
            self.by_connection.remove(&(connection, id));
        }
    }

    fn due(&self, now_ms: u64) -> Vec<WaitId> {
        self.by_deadline.due(now_ms).copied().collect()
    }

    fn of_connection(&self, connection: ConnectionId) -> Vec<WaitId> {
        let range = (connection, WaitId::MIN)..=(connection, WaitId::MAX);
        self.by_connection.range(range).map(|(_, id)| *id).collect()
    }

    fn next_deadline_ms(&self) -> Option<u64> {
        self.by_deadline.first_ms()
    }
}
