//! [`AddedPartitions`]: lets a push query read the partitions that its sources get while it runs.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use klamm_client::Admin;
use klamm_client::admin::TimeSpec;
use klamm_client::consumer::{Consumer, StartPosition};
use klamm_protocol::ids::TopicPartition;

/// How often a query counts the partitions of its sources.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct AddedPartitions {
    checked_at: Instant,
}

impl AddedPartitions {
    pub(crate) fn new() -> AddedPartitions {
        AddedPartitions {
            checked_at: Instant::now(),
        }
    }

    /// If a topic has got more partitions than `known`, returns all partitions with the positions at which to go on.
    /// The topics keep their order. Call it only when all fetched records are processed.
    pub(crate) async fn check(
        &mut self,
        admin: &Admin,
        known: &[TopicPartition],
        consumer: &mut Consumer,
    ) -> Option<Vec<(TopicPartition, StartPosition)>> {
        if self.checked_at.elapsed() < CHECK_INTERVAL {
            return None;
        }
        self.checked_at = Instant::now();
        let mut positions: BTreeMap<TopicPartition, i64> = consumer.positions();
        let mut starts = Vec::new();
        for (topic, partition) in known {
            if *partition != 0 {
                continue;
            }
            // After an error, the query goes on with the partitions that it has.
            for partition in admin.topic(topic).await.ok()?.partitions.into_keys() {
                let input = (topic.clone(), partition);
                let earliest = StartPosition::Time(TimeSpec::Earliest);
                let start = positions.remove(&input).map_or(earliest, StartPosition::Offset);
                starts.push((input, start));
            }
        }
        // A broker may have stale metadata, without some of the partitions that are read.
        (starts.len() > known.len() && positions.is_empty()).then_some(starts)
    }
}
