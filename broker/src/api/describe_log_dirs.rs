//! DescribeLogDirs (key 35): the partitions in this broker's log directories (KIP-113), and the size of their disks
//! (KIP-827).

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use klamm_protocol::messages::describe_log_dirs::{
    DescribableLogDirTopic, DescribeLogDirsPartition, DescribeLogDirsRequest, DescribeLogDirsResponse,
    DescribeLogDirsResult, DescribeLogDirsTopic,
};
use klamm_protocol::{ErrorCode, Str};
use klamm_storage::LogKey;
use klamm_storage::sys::Space;

use crate::LaneId;
use crate::api::next::Next;
use crate::connection::Caller;
use crate::context::Context;
use crate::job::Job;
use crate::replica::{HostedPartition, OfflineReason, Replicas};

/// The first version whose answers have the size of the disks.
const SPACE_SINCE: i16 = 4;

/// An unknown size or lag (Kafka: `UNKNOWN_VOLUME_BYTES`, `INVALID_OFFSET_LAG`).
const UNKNOWN: i64 = -1;

/// A request that waits for the size of the disks.
#[derive(Debug)]
pub(crate) struct Measuring {
    /// The requested partitions, by topic; `None` for all.
    asked: Option<BTreeMap<Str, BTreeSet<i32>>>,
    left: BTreeSet<LaneId>,
    measured: BTreeMap<LaneId, Space>,
}

impl Measuring {
    fn of(request: &DescribeLogDirsRequest) -> Measuring {
        let asked = request.topics.as_ref().map(|topics| {
            let partitions = |topic: &DescribableLogDirTopic| topic.partitions.iter().copied().collect();
            topics
                .iter()
                .map(|topic| (topic.topic.clone(), partitions(topic)))
                .collect()
        });
        Measuring {
            asked,
            left: BTreeSet::new(),
            measured: BTreeMap::new(),
        }
    }

    /// The requested partitions that this broker has. Named partitions are looked up directly, without a
    /// scan.
    fn chosen<'a>(
        &'a self,
        cx: &'a Context,
        replicas: &'a Replicas,
    ) -> Box<dyn Iterator<Item = (LogKey, &'a HostedPartition)> + 'a> {
        let Some(asked) = &self.asked else {
            return Box::new(replicas.iter().map(|(key, slot)| (*key, slot)));
        };
        let known = asked.iter().filter_map(|(topic, partitions)| {
            let topic_id = cx.image.topic_by_name(topic)?.id;
            Some(
                partitions
                    .iter()
                    .map(move |&partition| LogKey { topic_id, partition }),
            )
        });
        Box::new(known.flatten().filter_map(|key| Some((key, replicas.get(&key)?))))
    }
}

/// The logs that a request needs to be open, if they exist.
pub(crate) fn logs(cx: &Context, replicas: &Replicas, request: &DescribeLogDirsRequest) -> Vec<LogKey> {
    let measuring = Measuring::of(request);
    let in_some_dir = |(key, slot): (LogKey, &HostedPartition)| match slot {
        HostedPartition::Idle(place) if place.points.is_some() => Some(key),
        HostedPartition::Opening(_) => Some(key),
        HostedPartition::Idle(_) | HostedPartition::Online(_) | HostedPartition::Failed(..) => None,
    };
    measuring.chosen(cx, replicas).filter_map(in_some_dir).collect()
}

/// Handles a request whose logs are open.
pub(crate) fn begin(
    cx: &mut Context,
    replicas: &Replicas,
    caller: &Caller,
    request: &DescribeLogDirsRequest,
) -> Next<Measuring> {
    let mut measuring = Measuring::of(request);
    if caller.version >= SPACE_SINCE {
        for disk in replicas.dirs().iter().filter(|disk| !disk.failed) {
            measuring.left.insert(disk.lane);
            cx.job(Job::Measure(caller.id, disk.lane, disk.path.clone()));
        }
    }
    measuring.resume(cx, replicas)
}

impl Measuring {
    /// A job has measured a disk.
    pub fn measured(
        mut self,
        cx: &Context,
        replicas: &Replicas,
        lane: LaneId,
        space: io::Result<Space>,
    ) -> Next<Measuring> {
        self.left.remove(&lane);
        match space {
            Ok(space) => drop(self.measured.insert(lane, space)),
            Err(error) => tracing::warn!(%error, "cannot find out how much room a log directory has"),
        }
        self.resume(cx, replicas)
    }

    fn resume(self, cx: &Context, replicas: &Replicas) -> Next<Measuring> {
        match self.left.is_empty() {
            true => Next::answer(self.describe(cx, replicas)),
            false => Next::Wait(self),
        }
    }

    fn describe(&self, cx: &Context, replicas: &Replicas) -> DescribeLogDirsResponse {
        let mut by_lane: BTreeMap<LaneId, BTreeMap<Str, Vec<DescribeLogDirsPartition>>> = BTreeMap::new();
        for (key, slot) in self.chosen(cx, replicas) {
            let (partition_size, offset_lag) = match slot {
                HostedPartition::Online(partition) => (number(partition.log.size_bytes()), 0),
                // No record was ever written to it.
                HostedPartition::Idle(place) if place.points.is_none() => (0, 0),
                // The log exists, but is damaged or has no space to be opened. Kafka would give up the whole directory
                // instead.
                HostedPartition::Failed(_, OfflineReason::Damage | OfflineReason::NoSpace) => {
                    (UNKNOWN, UNKNOWN)
                }
                _ => continue,
            };
            let Some(topic) = cx.image.topic(key.topic_id) else {
                continue;
            };
            let described = DescribeLogDirsPartition {
                partition_index: key.partition,
                partition_size,
                offset_lag,
                ..DescribeLogDirsPartition::default()
            };
            let topics = by_lane.entry(slot.lane()).or_default();
            topics.entry(topic.name.clone()).or_default().push(described);
            if let Some(future) = replicas.future_replica(key) {
                let described = DescribeLogDirsPartition {
                    partition_index: key.partition,
                    partition_size: number(future.bytes),
                    offset_lag: future.offset_lag,
                    is_future_key: true,
                };
                let topics = by_lane.entry(future.lane).or_default();
                topics.entry(topic.name.clone()).or_default().push(described);
            }
        }
        let results = replicas.dirs().iter().map(|dir| {
            let topics = by_lane.remove(&dir.lane).unwrap_or_default().into_iter();
            let space = self.measured.get(&dir.lane);
            DescribeLogDirsResult {
                error_code: if dir.failed {
                    ErrorCode::KAFKA_STORAGE_ERROR
                } else {
                    ErrorCode::NONE
                },
                log_dir: dir.path.to_string_lossy().into_owned().into(),
                topics: topics
                    .map(|(name, partitions)| DescribeLogDirsTopic { name, partitions })
                    .collect(),
                total_bytes: space.map_or(UNKNOWN, |space| number(space.total)),
                usable_bytes: space.map_or(UNKNOWN, |space| number(space.usable)),
                is_cordoned: dir.is_cordoned(cx),
            }
        });
        DescribeLogDirsResponse {
            results: results.collect(),
            ..DescribeLogDirsResponse::default()
        }
    }
}

fn number(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
