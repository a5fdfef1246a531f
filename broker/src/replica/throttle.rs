//! Throttled replication (KIP-73): replicas that catch up leave network and disk capacity for other traffic.
//!
//! A topic names its throttled replicas, for leaders and for followers; each broker has a rate for each side. All bytes
//! of these replicas count, also for those in sync. Once they exceed the rate, those that are not in sync have to wait.

use klamm_security::quota::RateMeter;
use klamm_storage::LogKey;

use crate::context::Context;
use crate::replica::partition::Partition;

/// A leaky bucket of recently copied bytes. They drain at the configured rate.
#[derive(Debug, Default)]
pub(super) struct RateLimiter(RateMeter);

/// The replication throttles, shared by all shards.
#[derive(Debug, Default)]
pub(super) struct ReplicationThrottles {
    /// For throttled replicas: bytes that this broker sends as leader, and bytes that it fetches as follower.
    pub from: RateLimiter,
    to: RateLimiter,
    /// For replicas that move to this broker.
    moved: RateLimiter,
}

/// A limit for what this broker fetches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FollowerThrottle {
    /// `follower.replication.throttled.rate`, for the replicas that their topics name.
    Replication,
    /// `klamm.move.rate`, for a replica that a reassignment adds, while it copies records from before that. Later records
    /// are not throttled: otherwise a partition that grows faster than the limit would never catch up.
    Move,
}

impl FollowerThrottle {
    pub(crate) const ALL: [FollowerThrottle; 2] = [FollowerThrottle::Replication, FollowerThrottle::Move];

    /// The throttle that counts a partition's bytes. An operator's own throttle takes precedence.
    pub(crate) fn counting(cx: &Context, partition: &Partition, key: LogKey) -> Option<FollowerThrottle> {
        if (partition.config.throttled_followers).has(key.partition, cx.config.node_id) {
            let has_limit = cx.config.replication.follower_rate < i64::MAX.unsigned_abs();
            return has_limit.then_some(FollowerThrottle::Replication);
        }
        let is_added = || {
            let state = cx.partition_state(key.topic_id, key.partition);
            state.is_some_and(|state| state.adding().contains(&cx.broker()))
        };
        let has_backlog = (partition.backlog_end).is_none_or(|end| partition.log.log_end_offset() < end);
        (has_backlog && is_added()).then_some(FollowerThrottle::Move)
    }

    /// The throttle that a partition has to wait for. One that is in sync waits for none.
    pub(crate) fn of(cx: &Context, partition: &Partition, key: LogKey) -> Option<FollowerThrottle> {
        FollowerThrottle::counting(cx, partition, key).filter(|_| {
            let state = cx.partition_state(key.topic_id, key.partition);
            !state.is_some_and(|state| state.isr.contains(&cx.broker()))
        })
    }

    /// The bytes that one of so many shards may ask a leader for at a time: its part of one second.
    pub(crate) fn share_bytes(self, cx: &Context, shards: usize) -> u64 {
        (self.limit(cx).rate / shards as u64).max(1)
    }

    fn limit(self, cx: &Context) -> RateLimit {
        match self {
            FollowerThrottle::Replication => RateLimit::of(cx, cx.config.replication.follower_rate),
            FollowerThrottle::Move => RateLimit::of(cx, cx.config.replication.move_rate),
        }
    }
}

impl ReplicationThrottles {
    /// Counts fetched bytes: see [`RateLimiter::add_copied`].
    pub(crate) fn add(&mut self, cx: &Context, throttle: FollowerThrottle, bytes: usize, can_wait: bool) {
        self.limiter(throttle)
            .add_copied(bytes, can_wait, throttle.limit(cx), cx.now.elapsed_ms);
    }

    /// See [`RateLimiter::wait_ms`].
    pub(crate) fn wait_ms(&mut self, cx: &Context, throttle: FollowerThrottle) -> u64 {
        self.limiter(throttle)
            .wait_ms(throttle.limit(cx), cx.now.elapsed_ms)
    }

    fn limiter(&mut self, throttle: FollowerThrottle) -> &mut RateLimiter {
        match throttle {
            FollowerThrottle::Replication => &mut self.to,
            FollowerThrottle::Move => &mut self.moved,
        }
    }
}

/// A rate, and how far the copied bytes may exceed it.
#[derive(Clone, Copy, Debug)]
pub(super) struct RateLimit {
    /// Bytes per second.
    pub rate: u64,
    /// Replicas in sync may exceed the rate for long, and others must not wait for all of that. So their excess is
    /// capped at the bytes that the rate allows in this time.
    pub window_ms: u64,
}

impl RateLimit {
    /// The limit for `rate`, with this broker's quota window.
    pub(crate) fn of(cx: &Context, rate: u64) -> RateLimit {
        RateLimit {
            rate,
            window_ms: cx.config.replication.window_ms,
        }
    }
}

impl RateLimiter {
    /// Counts bytes, with an excess of at most the window.
    pub(crate) fn add(&mut self, bytes: usize, limit: RateLimit, now_ms: u64) {
        let (bytes, rate) = (bytes as f64, limit.rate as f64);
        self.0.add(bytes, rate, now_ms);
        self.0.cap(bytes.max(rate * limit.window_ms as f64 / 1000.0));
    }

    /// Counts the bytes of a replica. If it `can_wait`, they count in full, or the rate would not hold for large batches.
    pub(crate) fn add_copied(&mut self, bytes: usize, can_wait: bool, limit: RateLimit, now_ms: u64) {
        if can_wait {
            self.0.add(bytes as f64, limit.rate as f64, now_ms);
        } else if self.excess_ms(limit, now_ms) < limit.window_ms {
            self.add(bytes, limit, now_ms);
        }
    }

    /// How long the counted bytes take to drain.
    pub(crate) fn excess_ms(&mut self, limit: RateLimit, now_ms: u64) -> u64 {
        // A rate of 0 gives infinity, which is cast to the largest number.
        self.0.wait_ms(limit.rate as f64, 0.0, now_ms) as u64
    }

    /// How long to wait before the next check, at most the window.
    pub(crate) fn wait_ms(&mut self, limit: RateLimit, now_ms: u64) -> u64 {
        self.excess_ms(limit, now_ms).min(limit.window_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_excess_of_replicas_in_sync_is_capped() {
        let limit = RateLimit {
            rate: 1_000,
            window_ms: 10_000,
        };
        let mut copied = RateLimiter::default();
        assert_eq!(copied.wait_ms(limit, 1_000), 0);
        copied.add_copied(2_000, true, limit, 1_000);
        assert_eq!(copied.wait_ms(limit, 1_500), 1_500);
        assert_eq!(copied.wait_ms(limit, 3_000), 0);
        for _ in 0..100 {
            copied.add_copied(1_000, false, limit, 3_000);
        }
        assert_eq!(copied.wait_ms(limit, 3_000), 10_000);
        copied.add_copied(50_000, true, limit, 3_000);
        copied.add_copied(1_000, false, limit, 3_000);
        assert_eq!(copied.excess_ms(limit, 3_000), 60_000);
        let stopped = RateLimit { rate: 0, ..limit };
        for now_ms in [3_000, 60_000] {
            assert_eq!(copied.wait_ms(stopped, now_ms), 10_000);
        }
    }
}
