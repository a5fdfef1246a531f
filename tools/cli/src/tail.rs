//! Finds the last records of partitions.
//!
//! The end offset less their number is not enough: transactions' markers have offsets too, and compaction leaves gaps.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use klamm_client::admin::{OffsetTarget, TimeSpec};
use klamm_client::consumer::{ConsumerOptions, StartPosition};
use klamm_client::{Admin, Cluster, Consumer, Error};
use klamm_protocol::ids::TopicPartition;

/// The records exist already, so there is nothing to wait for.
const WAIT: Duration = Duration::from_millis(10);

/// How much further back each attempt begins.
const GROWTH: i64 = 4;

/// The offset in each partition from which a consumer with these options gets `count` of the present records.
pub(crate) async fn starts(
    cluster: &Cluster,
    options: ConsumerOptions,
    topic_partitions: &BTreeSet<TopicPartition>,
    count: u32,
) -> Result<BTreeMap<TopicPartition, i64>, Error> {
    let admin = Admin::new(cluster.clone());
    let mut starts = admin
        .targets(topic_partitions, OffsetTarget::Time(TimeSpec::Earliest))
        .await?;
    let mut open = admin
        .targets(topic_partitions, OffsetTarget::Time(TimeSpec::Latest))
        .await?;
    if count == 0 {
        return Ok(open);
    }
    let options = ConsumerOptions {
        max_wait: WAIT,
        ..options
    };
    let mut consumer = Consumer::new(cluster, options);
    let (mut searched, mut window) = (i64::from(count), i64::from(count));
    loop {
        // Partitions without more than `count` records keep their first offset.
        open.retain(|topic_partition, end| {
            starts
                .get(topic_partition)
                .is_some_and(|first| *end - first > searched)
        });
        if open.is_empty() {
            return Ok(starts);
        }
        let begin = |(topic_partition, end): (&TopicPartition, &i64)| {
            (
                topic_partition.clone(),
                StartPosition::Offset((end - window).max(starts[topic_partition])),
            )
        };
        consumer.assign(open.iter().map(begin));
        for (topic_partition, offsets) in last_offsets(&mut consumer, &open, count as usize).await? {
            if offsets.len() == count as usize {
                open.remove(&topic_partition);
                starts.insert(topic_partition, offsets[0]);
            }
        }
        (searched, window) = (window, window.saturating_mul(GROWTH));
    }
}

/// Reads up to these ends, and keeps the offsets of the last `count` records.
async fn last_offsets(
    consumer: &mut Consumer,
    ends: &BTreeMap<TopicPartition, i64>,
    count: usize,
) -> Result<BTreeMap<TopicPartition, VecDeque<i64>>, Error> {
    let mut found: BTreeMap<TopicPartition, VecDeque<i64>> = BTreeMap::new();
    while !pause_finished(consumer, ends) {
        for record in consumer.poll(WAIT).await? {
            let topic_partition = (record.topic, record.partition);
            if ends.get(&topic_partition).is_some_and(|end| record.offset < *end) {
                let offsets = found.entry(topic_partition).or_default();
                offsets.push_back(record.offset);
                if offsets.len() > count {
                    offsets.pop_front();
                }
            }
        }
    }
    Ok(found)
}

/// Stops fetching the partitions that have reached these ends, or an open transaction. Returns whether all have.
pub(crate) fn pause_finished(consumer: &mut Consumer, ends: &BTreeMap<TopicPartition, i64>) -> bool {
    let positions = consumer.positions();
    let mut are_all_finished = true;
    for (topic_partition, end) in ends {
        let is_finished = positions.get(topic_partition).is_some_and(|next| next >= end)
            || consumer.lag(topic_partition) == Some(0);
        consumer.hold(topic_partition, is_finished);
        are_all_finished &= is_finished;
    }
    are_all_finished
}
