//! What this broker tells the controller while topics lack replicas: the sizes of the partitions that it leads, and the room on its disks.

use klamm_consensus::{GROWING_PARTITIONS_MAX, GrowthReport};
use klamm_storage::LogKey;

use crate::context::Context;
use crate::replica::Replicas;

impl Replicas {
    /// `None` if no partition is to get more replicas.
    pub(crate) fn growth_report(&mut self, cx: &Context) -> Option<GrowthReport> {
        let (_, chosen_factor) = cx.config.requested_topic_size();
        let factor_max = usize::try_from(chosen_factor).unwrap_or(usize::MAX);
        let mut growing = cx.image.growing_partitions(factor_max).peekable();
        growing.peek()?;
        let mut unopened: Vec<LogKey> = Vec::new();
        let mut led = Vec::new();
        for (key, state) in growing.filter(|(_, state)| state.leader == cx.broker()) {
            match self.leader(&key) {
                Ok(partition) => led.push((
                    !state.is_reassigning(),
                    state.replicas.len(),
                    partition.log.size_bytes(),
                    key,
                )),
                Err(_) => unopened.push(key),
            }
        }
        self.queue_open(unopened.into_iter().take(GROWING_PARTITIONS_MAX));
        // The controller keeps room for those that are being copied. Then come those with the fewest replicas, the smallest first,
        // so that a partition that can get no further replica holds up no other.
        led.sort_unstable();
        led.truncate(GROWING_PARTITIONS_MAX);
        Some(GrowthReport {
            room_bytes: self.dirs.room_for_replicas(),
            partitions: led.into_iter().map(|(_, _, bytes, key)| (key, bytes)).collect(),
        })
    }
}
