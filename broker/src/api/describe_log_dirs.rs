//! DescribeLogDirs (key 35): the partitions in this broker's log directories (KIP-113), and the size of their disks
//! (KIP-827).

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use klamm_client::admin::DIR_DETAILS;
use klamm_protocol::ErrorCode;
use klamm_protocol::messages::describe_log_dirs::{
    DescribeLogDirsPartition, DescribeLogDirsRequest, DescribeLogDirsResponse, DescribeLogDirsResult,
    DescribeLogDirsTopic,
};
use klamm_storage::LogKey;
use klamm_storage::sys::Space;

use crate::IoQueueId;
use crate::api::next::NextAction;
use crate::base::limits::PART_ELEMENTS;
use crate::codec::{DescribedLogs, Request, RequestContinuation, ResumePosition};
use crate::connection::Caller;
use crate::context::Context;
use crate::job::Job;
use crate::replica::{HostedPartition, OfflineReason, Replicas};

pub(crate) const KEY: i16 = 35;

/// The approximate memory of a topic in [`DescribedLogs`], without its partitions.
const TOPIC_BYTES: usize = 200;

/// The first version whose responses have the size of the disks.
const SPACE_SINCE: i16 = 4;

/// An unknown size or lag (Kafka: `UNKNOWN_VOLUME_BYTES`, `INVALID_OFFSET_LAG`).
const UNKNOWN: i64 = -1;

/// A request that waits for the size of the disks.
#[derive(Debug)]
pub(crate) struct PendingDescribeLogDirs {
    logs: DescribedLogs,
    left: BTreeSet<IoQueueId>,
    measured: BTreeMap<IoQueueId, Space>,
}

/// The requested partitions that this broker has, and whether more follow. If the request is for all partitions,
/// returns the next part of them. The first of several parts is empty, so that the request holds no memory while it
/// waits for its turn.
fn chosen<'a>(
    cx: &Context,
    replicas: &'a Replicas,
    caller: &Caller,
    request: &DescribeLogDirsRequest,
) -> (Vec<(LogKey, &'a HostedPartition)>, bool) {
    let Some(requested) = &request.topics else {
        let mut all = replicas.iter_after(caller.resumes.as_ref().and_then(|position| position.logs.last));
        let mut part = Vec::from_iter(all.by_ref().take(PART_ELEMENTS).map(|(key, slot)| (*key, slot)));
        let has_rest = all.next().is_some();
        if has_rest && caller.resumes.is_none() {
            part.clear();
        }
        return (part, has_rest);
    };
    let known = requested.iter().filter_map(|topic| {
        let topic_id = cx.image.topic_by_name(&topic.topic)?.id;
        Some((topic.partitions.iter()).map(move |&partition| LogKey { topic_id, partition }))
    });
    let mut hosted = Vec::from_iter(known.flatten().filter_map(|key| Some((key, replicas.get(&key)?))));
    hosted.sort_unstable_by_key(|(key, _)| *key);
    (hosted, false)
}

/// The logs that a request needs to be open, if they exist.
pub(crate) fn logs(
    cx: &Context,
    replicas: &Replicas,
    caller: &Caller,
    request: &DescribeLogDirsRequest,
) -> Vec<LogKey> {
    let in_some_dir = |(key, slot): (LogKey, &HostedPartition)| match slot {
        HostedPartition::Idle(position) if position.points.is_some() => Some(key),
        HostedPartition::Opening(_) => Some(key),
        HostedPartition::Idle(_) | HostedPartition::Online(_) | HostedPartition::Failed(..) => None,
    };
    let (chosen, _) = chosen(cx, replicas, caller, request);
    chosen.into_iter().filter_map(in_some_dir).collect()
}

/// Handles a request whose logs are open.
///
/// # Errors
/// The rest of the request, if there are more partitions. That is no failure.
pub(crate) fn begin(
    cx: &mut Context,
    replicas: &Replicas,
    caller: &mut Caller,
    request: DescribeLogDirsRequest,
) -> Result<NextAction<PendingDescribeLogDirs>, Box<RequestContinuation>> {
    let (chosen, has_rest) = chosen(cx, replicas, caller, &request);
    let mut logs = caller.resumes.take().unwrap_or_default().logs;
    for (key, slot) in chosen {
        describe_log(cx, replicas, &mut logs, key, slot);
    }
    if has_rest {
        let position = ResumePosition {
            logs,
            ..ResumePosition::default()
        };
        let request = Request::DescribeLogDirs(request);
        return Err(Box::new(RequestContinuation {
            request,
            place: position,
        }));
    }
    if matches!(request.topics.as_deref(), Some([only]) if only.topic == DIR_DETAILS) {
        describe_details(replicas, &mut logs);
    }
    let mut measuring = PendingDescribeLogDirs {
        logs,
        left: BTreeSet::new(),
        measured: BTreeMap::new(),
    };
    if caller.version >= SPACE_SINCE {
        for disk in replicas.dirs().iter().filter(|disk| !disk.failed) {
            measuring.left.insert(disk.io_queue);
            cx.job(Job::Measure(caller.id, disk.io_queue, disk.path.clone()));
        }
    }
    Ok(measuring.resume(cx, replicas))
}

/// In the form that [`klamm_client::admin::DirDetails`] reads.
fn describe_details(replicas: &Replicas, logs: &mut DescribedLogs) {
    let disks = || replicas.dirs().iter();
    for disk in disks() {
        let mut numbered = (0..).zip(disks());
        let first_on_device = numbered.find(|(_, other)| other.device == disk.device);
        let strays = disk.strays();
        let fields = DescribeLogDirsPartition {
            partition_index: first_on_device.map_or(0, |(number, _)| number),
            offset_lag: strays.as_ref().map_or(0, |strays| number(strays.logs as u64)),
            partition_size: strays.map_or(0, |strays| number(strays.bytes)),
            is_future_key: false,
        };
        logs.by_io_queue
            .insert(disk.io_queue, [(DIR_DETAILS, vec![fields])].into());
    }
}

fn describe_log(
    cx: &Context,
    replicas: &Replicas,
    logs: &mut DescribedLogs,
    key: LogKey,
    slot: &HostedPartition,
) {
    logs.last = Some(key);
    let (size, lag) = match slot {
        HostedPartition::Online(partition) => (number(partition.log.size_bytes()), 0),
        // No record was ever written to it.
        HostedPartition::Idle(position) if position.points.is_none() => (0, 0),
        // The log exists, but is damaged or has no space to be opened. Kafka would give up the whole directory instead.
        HostedPartition::Failed(_, OfflineReason::Damage | OfflineReason::NoSpace) => (UNKNOWN, UNKNOWN),
        _ => return,
    };
    let Some(topic) = cx.image.topic(key.topic_id) else {
        return;
    };
    let mut add = |io_queue, partition_size, offset_lag, is_future_key| {
        let topics = logs.by_io_queue.entry(io_queue).or_default();
        let partitions = topics.entry(topic.name.clone()).or_default();
        logs.bytes +=
            size_of::<DescribeLogDirsPartition>() + if partitions.is_empty() { TOPIC_BYTES } else { 0 };
        partitions.push(DescribeLogDirsPartition {
            partition_index: key.partition,
            partition_size,
            offset_lag,
            is_future_key,
        });
    };
    add(slot.io_queue(), size, lag, false);
    if let Some(future) = replicas.future_replica(key) {
        add(future.io_queue, number(future.bytes), future.offset_lag, true);
    }
}

impl PendingDescribeLogDirs {
    /// Handles the result of a job that has measured a disk.
    pub(crate) fn measured(
        mut self,
        cx: &Context,
        replicas: &Replicas,
        io_queue: IoQueueId,
        space: io::Result<Space>,
    ) -> NextAction<PendingDescribeLogDirs> {
        self.left.remove(&io_queue);
        match space {
            Ok(space) => drop(self.measured.insert(io_queue, space)),
            Err(error) => tracing::warn!(%error, "cannot find out how much room a log directory has"),
        }
        self.resume(cx, replicas)
    }

    fn resume(self, cx: &Context, replicas: &Replicas) -> NextAction<PendingDescribeLogDirs> {
        match self.left.is_empty() {
            true => NextAction::respond(self.describe(cx, replicas)),
            false => NextAction::Wait(self),
        }
    }

    fn describe(mut self, cx: &Context, replicas: &Replicas) -> DescribeLogDirsResponse {
        let results = replicas.dirs().iter().map(|dir| {
            let topics = self
                .logs
                .by_io_queue
                .remove(&dir.io_queue)
                .filter(|_| !dir.failed);
            let topics = topics.unwrap_or_default().into_iter();
            let space = self.measured.get(&dir.io_queue);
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
