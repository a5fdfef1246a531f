//! Counts a topic's records by reading them: offsets also count transaction markers, aborted records and compacted ones.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use klamm_client::admin::{OffsetTarget, TimeSpec};
use klamm_client::consumer::{ConsumerOptions, StartPosition};
use klamm_client::{Admin, Consumer};
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use serde_json::json;

use crate::unseen::{StallTimer, Unseen};
use crate::{Failure, Format, Table, pattern};

const POLL: Duration = Duration::from_millis(100);

/// Shows the number of records of each topic. Fails after that if a partition could not be read.
pub(crate) async fn show(admin: &Admin, names: Vec<Str>, format: Format) -> Result<(), Failure> {
    let mut topics = Vec::new();
    for name in names {
        let partitions = pattern::partitions(admin, &name, None).await?;
        topics.push((name, partitions));
    }
    let mut unseen = Unseen::default();
    let all = topics
        .iter()
        .flat_map(|(_, partitions)| partitions)
        .cloned()
        .collect();
    let available = unseen.keep_available(admin, all).await;
    let mut table = Table::with_sum(&["topic", "records"], "records");
    for (name, partitions) in topics {
        let (count, unfinished) = committed_records(admin, &name, &(&partitions & &available)).await?;
        let is_complete = unfinished.is_empty() && partitions.is_subset(&available);
        table.row_with_sum([json!(&*name), json!(count)], is_complete);
        unseen.add_partitions(admin, unfinished).await;
    }
    table.show(format)?;
    unseen.check()
}

/// The records that a consumer of committed records gets, up to the present end or the first open transaction. Also
/// returns the partitions that stalled before that.
async fn committed_records(
    admin: &Admin,
    topic: &Str,
    topic_partitions: &BTreeSet<TopicPartition>,
) -> Result<(u64, BTreeSet<TopicPartition>), Failure> {
    let mut ends = admin
        .targets(topic_partitions, OffsetTarget::Time(TimeSpec::Latest))
        .await?;
    let options = ConsumerOptions {
        max_wait: POLL,
        read_committed: true,
        start: TimeSpec::Earliest,
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(admin.cluster(), options);
    consumer.assign(
        ends.keys()
            .map(|key| (key.clone(), StartPosition::Time(TimeSpec::Earliest))),
    );
    let mut count = 0;
    let mut stall = StallTimer::new();
    while !ends.is_empty() {
        for record in consumer.poll(POLL).await? {
            count += u64::from(
                ends.get(&(record.topic, record.partition))
                    .is_some_and(|end| record.offset < *end),
            );
        }
        let positions = consumer.positions();
        if stall.has_stalled(&positions, Instant::now()) {
            break;
        }
        ends.retain(|key, end| {
            let is_at_end = positions.get(key).is_some_and(|next| *next >= *end);
            let is_blocked = !is_at_end && consumer.lag(key) == Some(0);
            if is_blocked {
                eprintln!(
                    "warning: {topic}-{} has an open transaction; the records from there on are not counted",
                    key.1
                );
            }
            consumer.hold(key, is_at_end || is_blocked);
            !is_at_end && !is_blocked
        });
    }
    Ok((count, ends.into_keys().collect()))
}
