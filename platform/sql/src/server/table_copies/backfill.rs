//! [`Backfill`]: gives a reader of tables the records that their topics have deleted, from the compacted copies.
//!
//! It works on the reader's consumer. When that skips deleted offsets of a partition, the backfill holds the partition and
//! reads the copy in its place. It moves the consumer's position along, and the records have their first offsets. So the reader
//! sees a compacted log, and commits offsets of the table's own topic.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use klamm_client::admin::TimeSpec;
use klamm_client::consumer::{ConsumedRecord, Consumer, StartPosition};
use klamm_client::{Admin, Cluster, ConnectionPool, Error};
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::{ErrorCode, Str};
use tokio::time::timeout;

use super::copy_topic::{CopyProgress, read_progress, to_original};
use crate::engine::Topology;
use crate::server::error::ServerError;
use crate::server::names::copy_topic;
use crate::server::partition_group::{self, PartitionGroup};
use crate::server::services::QueryServices;
use crate::server::topic_reads::{find_topic, stable_ends};

const FETCH_TIMEOUT: Duration = Duration::from_millis(250);

/// A worker cannot stop while it looks for a copy, and statements wait for that.
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Backfill {
    /// Has the server's rights. The reader's own consumer shows that it may read the table.
    pool: Arc<ConnectionPool>,
    topics: BTreeSet<Str>,
    /// The partitions that are read from their beginning, so that the reader misses nothing that was deleted before.
    from_beginning: BTreeSet<TopicPartition>,
    gaps: BTreeMap<TopicPartition, OffsetGap>,
}

/// Offsets that are read from a copy.
struct OffsetGap {
    /// The offsets of the table's partition that the reader has yet to get.
    offsets: Range<i64>,
    /// Whether the reader has room for records.
    is_wanted: bool,
    copy: TopicPartition,
    copy_end: i64,
    progress: CopyProgress,
    consumer: Consumer,
    /// Where the last records began: in the table's partition, and in the copy.
    last_start: (i64, i64),
}

impl Backfill {
    pub(crate) fn new(services: &QueryServices, topology: &Topology) -> Backfill {
        Backfill {
            pool: services.server_pool(),
            topics: topology
                .lasting_table_topics()
                .map(|topic| topic.to_owned().into())
                .collect(),
            from_beginning: BTreeSet::new(),
            gaps: BTreeMap::new(),
        }
    }

    /// Creates the reader's consumer, and forgets any earlier one.
    pub(crate) fn consumer(
        &mut self,
        cluster: &Cluster,
        mut starts: Vec<(TopicPartition, StartPosition)>,
    ) -> Consumer {
        self.gaps.clear();
        self.from_beginning.clear();
        for (partition, start) in &mut starts {
            if self.topics.contains(&partition.0) && *start == StartPosition::Time(TimeSpec::Earliest) {
                *start = StartPosition::Offset(0);
                self.from_beginning.insert(partition.clone());
            }
        }
        partition_group::consumer(cluster, starts)
    }

    /// Call it in place of [`PartitionGroup::hold`].
    pub(crate) fn hold(&mut self, partition_group: &mut PartitionGroup, consumer: &mut Consumer) {
        partition_group.hold(consumer);
        if self.gaps.is_empty() {
            return;
        }
        let positions = consumer.positions();
        for (at, partition) in partition_group.topic_partitions().enumerate() {
            let Some(gap) = self.gaps.get_mut(partition) else {
                continue;
            };
            gap.is_wanted = !partition_group.has_records_of(at);
            // A partition group drops records when memory is short, and moves the position back.
            if let Some(&position) = positions.get(partition) {
                gap.rewind(position);
            }
            if gap.is_wanted && gap.offsets.is_empty() {
                self.gaps.remove(partition);
            } else {
                consumer.hold(partition, true);
            }
        }
    }

    /// Whether [`Backfill::fill`] has records to read, as of the last [`Backfill::hold`]. The reader must not wait for its consumer then.
    pub(crate) fn has_work(&self) -> bool {
        self.gaps.values().any(|gap| gap.is_wanted)
    }

    /// Completes the records of a poll. Returns the deleted offsets whose records the reader misses nevertheless.
    pub(crate) async fn fill(
        &mut self,
        consumer: &mut Consumer,
        records: &mut Vec<ConsumedRecord>,
    ) -> Result<BTreeMap<TopicPartition, Range<i64>>, ServerError> {
        let mut missed = BTreeMap::new();
        for (partition, offsets) in consumer.take_skipped() {
            let is_beginning = self.from_beginning.remove(&partition) && offsets.start == 0;
            let mut missing = (!is_beginning).then(|| offsets.clone());
            let no_response =
                |_| ServerError::Unavailable(format!("the copy of {} cannot be read", partition.0));
            if self.topics.contains(&partition.0)
                && let Some(gap) = timeout(OPEN_TIMEOUT, Box::pin(self.open_gap(&partition, offsets.clone())))
                    .await
                    .map_err(no_response)??
            {
                let start = if is_beginning {
                    gap.progress.first_offset
                } else {
                    offsets.start
                };
                missing = gap.progress.unseen(&(start..offsets.end));
                records.retain(|record| record.partition != partition.1 || record.topic != partition.0);
                self.gaps.insert(partition.clone(), gap);
            }
            if let Some(missing) = missing {
                missed.insert(partition, missing);
            } else {
                consumer.take_reset(&partition);
            }
        }
        for ((topic, partition), gap) in &mut self.gaps {
            if std::mem::take(&mut gap.is_wanted) {
                records.extend(gap.read(topic).await?);
                consumer.seek(topic, *partition, gap.offsets.start);
            }
        }
        Ok(missed)
    }

    /// Returns `None` if the partition has no copy.
    async fn open_gap(
        &self,
        (topic, partition): &TopicPartition,
        offsets: Range<i64>,
    ) -> Result<Option<OffsetGap>, Error> {
        let cluster = Cluster::connect_through(&self.pool).await?;
        let admin = Admin::new(cluster.clone());
        let copy = (copy_topic(topic), *partition);
        let found = match find_topic(&admin, &copy.0).await {
            // A server without this right has made no copy either.
            Err(error) if error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => None,
            found => found?,
        };
        let Some((partitions, copy_id)) = found else {
            return Ok(None);
        };
        let Some(copy_end) = stable_ends(&cluster, &copy.0, partitions).await?.remove(&copy) else {
            return Ok(None);
        };
        let topic_id = admin.topic(topic).await?.id.to_string();
        let progress = read_progress(&cluster, [(copy.clone(), copy_end)].into())
            .await?
            .remove(partition);
        let Some(progress) = progress.filter(|progress| progress.belongs_to(&topic_id, &copy_id)) else {
            return Ok(None);
        };
        Ok(Some(OffsetGap {
            last_start: (offsets.start, 0),
            offsets,
            is_wanted: true,
            consumer: partition_group::consumer(&cluster, vec![(copy.clone(), StartPosition::Offset(0))]),
            copy,
            copy_end,
            progress,
        }))
    }
}

impl OffsetGap {
    /// Returns the next records, if one poll finds any. The reader stays responsive while a long copy is scanned or has no leader.
    async fn read(&mut self, topic: &Str) -> Result<Vec<ConsumedRecord>, Error> {
        let mut records = Vec::new();
        self.last_start = (self.offsets.start, self.copy_position());
        for record in self.consumer.poll(FETCH_TIMEOUT).await? {
            let original = to_original(record, topic).filter(|original| !self.progress.is_lost(original));
            let Some(record) = original.map(|original| original.record) else {
                continue;
            };
            let next = (record.offset + 1).clamp(self.offsets.start, self.offsets.end);
            if self.offsets.contains(&record.offset) {
                records.push(record);
            }
            self.offsets.start = next;
        }
        if self.copy_position() >= self.copy_end {
            self.offsets.start = self.offsets.end;
        }
        // The reader counts the records.
        self.consumer.release_memory();
        Ok(records)
    }

    fn copy_position(&self) -> i64 {
        self.consumer.positions().remove(&self.copy).unwrap_or(0)
    }

    fn rewind(&mut self, position: i64) {
        if position < self.offsets.start {
            let (last_offset, last_copy_offset) = self.last_start;
            let copy_offset = if position >= last_offset {
                last_copy_offset
            } else {
                0
            };
            self.consumer.seek(&self.copy.0, self.copy.1, copy_offset);
            self.offsets.start = position;
        }
    }
}
