//! Logs and records lost records, and collects disk and replica failures for metrics and health checks.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::PathBuf;

use klamm_consensus::PartitionState;
use klamm_protocol::Str;
use klamm_protocol::ids::BrokerId;
use klamm_storage::LogKey;
use klamm_storage::log_dir::losses::{LossKind, LossNote};

use crate::context::Context;
use crate::job::{Job, WHOLE_NAME_BYTES};
use crate::replica::integrity::TruncationRefusal;
use crate::replica::offset_reuse::OffsetReuse;
use crate::replica::partition::{Partition, name};
use crate::replica::{HostedPartition, Replicas};

/// The most partitions that a [`StorageHealth`] names.
const NAMED_MAX: usize = 10;

/// The failures of this broker's disks and replicas, for metrics and health checks.
#[derive(Clone, Debug, Default)]
pub struct StorageHealth {
    /// Directories whose disks hang.
    pub stalled: Vec<PathBuf>,
    /// Whether the broker has handed its partitions over because no follower reached it.
    pub is_unreachable: bool,
    /// Logs that lacked records when they were opened, and had other replicas to copy from, since the start.
    pub incomplete_found: u64,
    /// Times that a follower began to refuse a truncation of committed records, since the start.
    pub refusals: u64,
    /// The number of followers that refuse such a truncation now, and the names of the first few partitions.
    pub refusing: (usize, Vec<String>),
    /// The losses of committed records that are recorded in the log directories, each with its directory.
    pub losses: Vec<(PathBuf, LossNote)>,
}

/// One shard's counters for [`StorageHealth`].
#[derive(Default)]
pub(super) struct HealthCounters {
    incomplete: u64,
    refusals: u64,
    /// Partitions that refuse a truncation. May include some that have stopped refusing since.
    refusing: BTreeSet<LogKey>,
    pub offset_reuse: OffsetReuse,
}

impl HealthCounters {
    /// Counts and logs a log that was opened with records missing.
    pub(crate) fn on_opened(&mut self, key: LogKey, partition: &Partition) {
        let Some(loss) = partition.log.loss() else { return };
        self.incomplete += 1;
        let ranges = loss
            .ranges()
            .map(|range| format!("the offsets {} to {}", range.start, range.end - 1));
        let what = ranges.reduce(|all, next| format!("{all} and {next}"));
        tracing::warn!(
            "the log of {} lacks {}: this replica leaves the ISR, and copies them from the others",
            name(&partition.topic, key),
            what.as_deref().unwrap_or("all its files")
        );
    }

    /// Records whether a follower has refused the truncation that its leader's response requires.
    #[cold]
    pub(crate) fn on_truncation(
        &mut self,
        key: LogKey,
        partition: &mut Partition,
        refusal: Option<TruncationRefusal>,
    ) {
        let before = std::mem::replace(&mut partition.integrity.refusal, refusal);
        if refusal.is_none() {
            return self.forget(key);
        }
        partition.integrity.is_proven = false;
        self.refusing.insert(key);
        self.refusals += u64::from(before.is_none());
        let (log, end) = (name(&partition.topic, key), partition.high_watermark());
        match refusal.filter(|_| refusal != before) {
            Some(TruncationRefusal::LeaderIsBehind) => tracing::error!(
                "the leader of {log} lacks committed records below offset {end}: this replica keeps them, and asks the \
                 controller for another leader"
            ),
            Some(TruncationRefusal::Diverged) => tracing::error!(
                "the leader of {log} has other committed records below offset {end} than this replica, which keeps its own and \
                 stays out of the ISR. To follow the leader, set unclean.leader.election.enable=true on the topic"
            ),
            None => {}
        }
    }

    pub(crate) fn forget(&mut self, key: LogKey) {
        self.refusing.remove(&key);
    }
}

impl Replicas {
    /// Records the offsets that a partition has lost on all replicas, when this replica begins to lead without them.
    pub(super) fn record_lost(&mut self, cx: &mut Context, key: LogKey, state: &PartitionState) {
        let Some(HostedPartition::Online(partition)) = self.partitions.get_mut(&key) else {
            return;
        };
        let own = (cx.broker(), cx.now.unix_ms);
        let lost = partition.take_lost(state, own, cx.io_queue(partition.io_queue));
        self.note_lost(cx, key, lost);
    }

    /// Logs these offsets as lost on all replicas, and leaves notes for health checks.
    pub(super) fn note_lost(
        &self,
        cx: &mut Context,
        key: LogKey,
        lost: impl IntoIterator<Item = Range<i64>>,
    ) {
        let Ok(partition) = self.partitions.online(&key) else {
            return;
        };
        for offsets in lost {
            let (log, first, last) = (name(&partition.topic, key), offsets.start, offsets.end - 1);
            tracing::error!("no replica of {log} has the offsets {first} to {last}: it goes on without them");
            if let Some(dir) = self
                .dirs
                .get(partition.io_queue)
                .and_then(|disk| disk.working_dir())
            {
                let path = dir.log_path(&partition.topic, key.partition);
                let note = LossNote::new(&path, LossKind::Missing, offsets, cx.now.unix_ms);
                cx.job(Job::NoteLoss(partition.io_queue, path, note));
            }
        }
    }

    /// The numbers of replicas that are out of sync and do not get closer to their leaders, by leader.
    pub(crate) fn stuck_replicas(&self, cx: &Context) -> BTreeMap<BrokerId, usize> {
        let mut stuck = BTreeMap::new();
        let fetchers = self
            .partitions
            .shards()
            .flat_map(|shard| shard.fetching.stuck(cx));
        for (leader, count) in fetchers.filter(|(_, count)| *count > 0) {
            *stuck.entry(leader).or_default() += count;
        }
        stuck
    }

    /// The topics in which new records may have taken lost offsets, sorted.
    pub(crate) fn topics_with_reused_offsets(&self, cx: &Context) -> Vec<Str> {
        let shards = self.partitions.shards();
        let topics = shards.flat_map(|shard| shard.health_counters.offset_reuse.topics(cx));
        BTreeSet::from_iter(topics).into_iter().cloned().collect()
    }

    /// Collects the failures for metrics and health checks.
    pub(crate) fn storage_health(&self, cx: &Context) -> StorageHealth {
        let counted = self.partitions.shards().map(|shard| &shard.health_counters);
        let refusing = counted.clone().flat_map(|counted| &counted.refusing);
        let refusing = refusing.filter_map(|key| {
            let partition = self.partitions.online(key).ok()?;
            partition.integrity.refusal.map(|_| (*key, partition))
        });
        let named = refusing.clone().take(NAMED_MAX);
        let named = named
            .map(|(key, partition)| name(&partition.topic, key))
            .collect();
        let hung = self.dirs.iter().filter(|disk| disk.is_stalled());
        let mut stalled: BTreeSet<PathBuf> = hung.map(|disk| disk.path.clone()).collect();
        stalled.extend((self.dirs.is_metadata_stalled(cx)).then(|| cx.config.metadata_log_dir.clone()));
        let losses = self.dirs.iter();
        let losses = losses.flat_map(|disk| disk.losses.iter().map(|note| (disk.path.clone(), note.clone())));
        StorageHealth {
            stalled: stalled.into_iter().collect(),
            is_unreachable: self.watchdog.is_unreachable(cx),
            incomplete_found: counted.clone().map(|counted| counted.incomplete).sum(),
            refusals: counted.map(|counted| counted.refusals).sum(),
            refusing: (refusing.count(), named),
            losses: losses
                .filter(|(_, note)| !is_of_deleted_topic(cx, note))
                .collect(),
        }
    }
}

/// Whether a folder has the records of a topic that was deleted. A switch sets the mirror of such a topic aside, and loses nothing.
fn is_of_deleted_topic(cx: &Context, note: &LossNote) -> bool {
    let Some((topic, partition)) = note.log.rsplit_once('-') else {
        return false;
    };
    note.kind == LossKind::Truncated
        && cx.config.is_linked()
        && note.log.len() < WHOLE_NAME_BYTES
        && partition.parse::<i32>().is_ok()
        && cx.image.topic_by_name(topic).is_none()
}
