//! Finds the last records of partitions.
//!
//! The end offset less their number is not enough: transactions' markers have offsets too, and compaction leaves gaps.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use klamm_client::admin::{Target, TimeSpec};
use klamm_client::consumer::{ConsumerOptions, Start};
use klamm_client::{Admin, Cluster, Consumer, Error};
use klamm_protocol::Str;

type Place = (Str, i32);

/// The records exist already, so there is nothing to wait for.
const WAIT: Duration = Duration::from_millis(10);

/// How much further back each attempt begins.
const GROWTH: i64 = 4;

/// The offset in each partition from which a consumer with these options gets `count` of the present records.
pub async fn starts(
    cluster: &Cluster,
    options: ConsumerOptions,
    places: &BTreeSet<Place>,
    count: u32,
) -> Result<BTreeMap<Place, i64>, Error> {
    let admin = Admin::new(cluster.clone());
    let mut starts = admin.targets(places, Target::Time(TimeSpec::Earliest)).await?;
    let mut open = admin.targets(places, Target::Time(TimeSpec::Latest)).await?;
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
        open.retain(|place, end| starts.get(place).is_some_and(|first| *end - first > searched));
        if open.is_empty() {
            return Ok(starts);
        }
        let begin =
            |(place, end): (&Place, &i64)| (place.clone(), Start::Offset((end - window).max(starts[place])));
        consumer.assign(open.iter().map(begin));
        for (place, offsets) in last_offsets(&mut consumer, &open, count as usize).await? {
            if offsets.len() == count as usize {
                open.remove(&place);
                starts.insert(place, offsets[0]);
            }
        }
        (searched, window) = (window, window.saturating_mul(GROWTH));
    }
}

/// Reads up to these ends, and keeps the offsets of the last `count` records.
async fn last_offsets(
    consumer: &mut Consumer,
    ends: &BTreeMap<Place, i64>,
    count: usize,
) -> Result<BTreeMap<Place, VecDeque<i64>>, Error> {
    let mut found: BTreeMap<Place, VecDeque<i64>> = BTreeMap::new();
    while !hold_finished(consumer, ends) {
        for record in consumer.poll(WAIT).await? {
            let place = (record.topic, record.partition);
            if ends.get(&place).is_some_and(|end| record.offset < *end) {
                let offsets = found.entry(place).or_default();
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
pub fn hold_finished(consumer: &mut Consumer, ends: &BTreeMap<Place, i64>) -> bool {
    let positions = consumer.positions();
    let mut are_all_finished = true;
    for (place, end) in ends {
        let is_finished =
            positions.get(place).is_some_and(|next| next >= end) || consumer.lag(place) == Some(0);
        consumer.hold(place, is_finished);
        are_all_finished &= is_finished;
    }
    are_all_finished
}
