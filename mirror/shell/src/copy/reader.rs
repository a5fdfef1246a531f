//! Reads the committed records of one partition to its end, and looks up offsets.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use klamm_client::admin::TimeSpec;
use klamm_client::consumer::{ConsumedRecord, ConsumerOptions, StartPosition};
use klamm_client::{Admin, Cluster, Consumer, Error, TopicMetadata};
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;

/// A poll without records takes this long, also at the end of the partition.
const POLL: Duration = Duration::from_millis(20);

/// Reading fails after this time without progress.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Offsets by partition.
pub type Offsets = BTreeMap<TopicPartition, i64>;

/// Passes on the records from an offset on, until `take` returns `false`. Returns the offset that it has reached: at the
/// end, that is the last stable offset.
pub async fn read_to_end(
    cluster: &Cluster,
    key: &TopicPartition,
    from: i64,
    mut take: impl FnMut(&ConsumedRecord) -> bool,
) -> Result<i64, Error> {
    let options = ConsumerOptions {
        max_wait: POLL,
        read_committed: true,
        start: TimeSpec::Earliest,
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(cluster, options);
    consumer.assign([(key.clone(), StartPosition::Offset(from))]);
    let (mut position, mut since) = (from, Instant::now());
    loop {
        let goes_on = consumer.poll(POLL).await?.iter().all(&mut take);
        if let Some(next) = consumer.positions().remove(key).filter(|next| *next != position) {
            (position, since) = (next, Instant::now());
        }
        if !goes_on || consumer.is_at_end() {
            return Ok(position);
        }
        if since.elapsed() > TIMEOUT {
            let (topic, partition) = key.clone();
            let last = Box::new(Error::NoLeader { topic, partition });
            return Err(Error::TimedOut { after: TIMEOUT, last });
        }
    }
}

/// The partitions of a topic.
pub(crate) fn partitions_of(name: &Str, topic: &TopicMetadata) -> Vec<TopicPartition> {
    let partitions = topic.partitions.keys();
    partitions.map(|partition| (name.clone(), *partition)).collect()
}

/// Looks up the same kind of offset in each partition. A partition without such an offset is left out.
pub async fn offsets(admin: &Admin, keys: &[TopicPartition], spec: TimeSpec) -> Result<Offsets, Error> {
    let wanted = BTreeMap::from_iter(keys.iter().map(|key| (key.clone(), spec)));
    let found = admin.offsets(&wanted).await?.into_iter();
    Ok(found
        .filter_map(|(key, found)| Some((key, found.offset?)))
        .collect())
}
