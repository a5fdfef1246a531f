//! The throttled partitions of a fetcher take turns. A leader fills every partition of a Fetch, so one Fetch for all of
//! them would exceed the rate by their number.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};

use klamm_storage::LogKey;

use crate::replica::throttle::FollowerThrottle;

/// How often waiting partitions are checked again: their throttle may have been removed.
pub(super) const REVIEW_MS: u64 = 1_000;

/// The partitions that wait for a throttle, and those whose turn it is.
#[derive(Debug, Default)]
pub(super) struct ThrottleTurns {
    queues: [TurnQueue; FollowerThrottle::ALL.len()],
    /// Throttled partitions that have reached the leader's high watermark. They need no turn: they are about to join the
    /// ISR, and the high watermark may already wait for them.
    caught_up: BTreeSet<LogKey>,
    review_ms: u64,
    /// Until then, a throttled partition may be between two turns.
    busy_until_ms: u64,
}

#[derive(Debug, Default)]
struct TurnQueue {
    waiting: BTreeSet<LogKey>,
    admitted: BTreeSet<LogKey>,
    /// The partition that got the latest turn.
    latest: Option<LogKey>,
}

impl ThrottleTurns {
    /// Whether no partition has been throttled lately.
    pub(crate) fn is_idle(&self, now_ms: u64) -> bool {
        let is_empty = |queue: &TurnQueue| queue.waiting.is_empty() && queue.admitted.is_empty();
        now_ms >= self.busy_until_ms && self.queues.iter().all(is_empty)
    }

    pub(crate) fn is_waiting(&self, key: LogKey) -> bool {
        self.queues.iter().any(|queue| queue.waiting.contains(&key))
    }

    pub(crate) fn has_waiting(&self, throttle: FollowerThrottle) -> bool {
        !self.queues[throttle as usize].waiting.is_empty()
    }

    pub(crate) fn has_turn(&self, key: LogKey) -> bool {
        self.queues.iter().any(|queue| queue.admitted.contains(&key))
    }

    pub(crate) fn is_caught_up(&self, key: LogKey) -> bool {
        self.caught_up.contains(&key)
    }

    pub(crate) fn wait(&mut self, key: LogKey, throttle: FollowerThrottle, now_ms: u64) {
        self.queues[throttle as usize].waiting.insert(key);
        self.busy_until_ms = now_ms + 2 * REVIEW_MS;
    }

    /// Adds the waiting partitions to `stale`, if their review is due.
    pub(crate) fn review(&mut self, stale: &mut BTreeSet<LogKey>, now_ms: u64) {
        if now_ms >= self.review_ms {
            self.review_ms = now_ms + REVIEW_MS;
            stale.extend(self.queues.iter().flat_map(|queue| &queue.waiting));
        }
    }

    /// Gives turns until `most` partitions have one, and adds them to `stale`. Returns whether it gave any.
    pub(crate) fn admit(
        &mut self,
        throttle: FollowerThrottle,
        most: usize,
        stale: &mut BTreeSet<LogKey>,
    ) -> bool {
        let queue = &mut self.queues[throttle as usize];
        let before = queue.admitted.len();
        while queue.admitted.len() < most {
            let mut later = queue
                .waiting
                .range((queue.latest.map_or(Unbounded, Excluded), Unbounded));
            let Some(key) = later.next().or(queue.waiting.first()).copied() else {
                break;
            };
            queue.waiting.remove(&key);
            queue.admitted.insert(key);
            queue.latest = Some(key);
            stale.insert(key);
        }
        queue.admitted.len() > before
    }

    /// Takes a response for a partition. Its turn ends once it `is_served` or has caught up.
    pub(crate) fn on_response(&mut self, key: LogKey, is_served: bool, is_caught_up: bool, now_ms: u64) {
        if self.has_turn(key) && (is_served || is_caught_up) {
            self.busy_until_ms = now_ms + 2 * REVIEW_MS;
            self.leave(key);
        }
        match is_caught_up {
            true => self.caught_up.insert(key),
            false => self.caught_up.remove(&key),
        };
    }

    /// Ends a partition's wait or turn.
    pub(crate) fn leave(&mut self, key: LogKey) {
        for queue in &mut self.queues {
            queue.waiting.remove(&key);
            queue.admitted.remove(&key);
        }
    }

    pub(crate) fn forget(&mut self, key: LogKey) {
        self.leave(key);
        self.caught_up.remove(&key);
    }

    /// Called when the leader is out of reach: any partition may fall behind.
    pub(crate) fn on_leader_lost(&mut self) {
        self.caught_up.clear();
    }
}

#[cfg(test)]
mod tests {
    use klamm_protocol::Uuid;
    use klamm_protocol::ids::TopicId;

    use super::*;

    #[test]
    fn every_partition_gets_a_turn_before_one_gets_its_second() {
        let key = |partition| LogKey {
            topic_id: TopicId(Uuid([7; 16])),
            partition,
        };
        let (mut turns, throttle) = (ThrottleTurns::default(), FollowerThrottle::Move);
        (0..5).for_each(|partition| turns.wait(key(partition), throttle, 0));
        let rounds = [0; 3].map(|_| {
            let mut admitted = BTreeSet::new();
            assert!(turns.admit(throttle, 2, &mut admitted));
            turns.on_response(*admitted.first().unwrap(), false, false, 0);
            assert!(
                !turns.admit(throttle, 2, &mut admitted),
                "no records, so the turn goes on"
            );
            for key in &admitted {
                turns.on_response(*key, true, false, 0);
                turns.wait(*key, throttle, 0);
            }
            admitted.iter().map(|key| key.partition).collect::<Vec<_>>()
        });
        assert_eq!(rounds, [[0, 1], [2, 3], [0, 4]]);
    }
}
