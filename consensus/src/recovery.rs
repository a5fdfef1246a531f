//! Makes a stopped survivor the only voter of its cluster, when the majority is lost for good.
//!
//! The lost voters may have committed entries that the survivor never got, and brokers and clients may have seen them.
//! So recovery adds a large step to every number that must not be used twice: index, term, epochs and producer ids.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use klamm_protocol::ids::{BrokerId, TopicPartition};
use klamm_protocol::record::Batches;
use klamm_protocol::{Str, Uuid};
use klamm_storage::log_dir::{METADATA_DIR, set_aside};
use klamm_storage::sys::{self, Fs};

use crate::applied::apply;
use crate::image::{
    Broker, ConfigResource, MetadataDelta, MetadataImage, NO_LEADER, PartitionState, Topic, Voter,
};
use crate::quorum::{LogEntry, LogPosition, Vote, node_of, raft_id};
use crate::reports::REPORTS_FEATURE;
use crate::snapshot::{
    IMAGE_FILE, MAX_BATCH_BYTES, STATE_FILE, SavedState, decode_image, decode_state, encode_image,
    encode_state,
};

/// The cluster-wide setting with the directories of the voters that a recovery has given up.
pub const RETIRED_DIRECTORIES: &str = "klamm.retired.directories";

const INDEX_STEP: u64 = 10_000_000;
const TERM_STEP: u64 = 100_000;
const EPOCH_STEP: i32 = 100_000;
const PRODUCER_ID_STEP: i64 = 1_000_000_000;
const FILE_BYTES_MAX: usize = 4 * 1024 * 1024 * 1024;

/// Why a directory cannot be recovered.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct RecoveryError(String);

/// A recovery that is planned. Nothing is changed before [`QuorumRecovery::carry_out`].
#[derive(Debug)]
pub struct QuorumRecovery {
    /// The survivor.
    pub node_id: BrokerId,
    /// The members of the quorum that are given up, with their replicas.
    pub lost: Vec<BrokerId>,
    /// Whether one of those could be kept. If not, any further survivor makes a majority, which needs no recovery.
    pub could_keep_more: bool,
    /// How many partitions have a surviving replica with all committed records, as far as the survivor knows.
    pub whole: usize,
    /// Partitions whose surviving replicas were not in sync. They continue without the records that those replicas
    /// lack.
    pub behind: Vec<TopicPartition>,
    /// Partitions without a surviving replica.
    pub gone: Vec<TopicPartition>,
    /// When the survivor's last entry was written, in milliseconds since 1970; `None` if it has only a snapshot.
    pub written_ms: Option<i64>,
    path: PathBuf,
    image: MetadataImage,
    origin: LogPosition,
}

/// The metadata on a survivor's disk.
struct SurvivorState {
    state: SavedState,
    image: MetadataImage,
    at: LogPosition,
    written_ms: Option<i64>,
}

/// The metadata that a voter has in the log directory `dir`; `None` if it cannot be read. Nothing is changed or locked.
pub fn stored_image(fs: &dyn Fs, dir: &Path) -> Option<MetadataImage> {
    let stored = SurvivorState::read(fs, &dir.join(METADATA_DIR));
    stored.ok().map(|stored| stored.image)
}

impl QuorumRecovery {
    /// Plans the recovery of the log directory `dir`, whose id is `directory_id`, and only reads. `kept` names other members
    /// whose disks have survived too: they lose their votes, and keep their replicas.
    ///
    /// # Errors
    /// If the directory has no sound metadata of a cluster, is about to be set aside, or the survivors are a majority.
    pub fn plan(
        fs: &dyn Fs,
        dir: &Path,
        directory_id: Uuid,
        kept: &[BrokerId],
    ) -> Result<QuorumRecovery, RecoveryError> {
        // The order to set the directories aside cannot simply be removed: a start may have carried out a part of it,
        // also in other directories.
        if set_aside::is_ordered(fs, dir) {
            return Err(RecoveryError(format!(
                "this node has given way to the other voters, and its next start would set its data aside. To keep the data, \
                 remove {}. If a log directory has a new folder klamm-set-aside.ID already, move its contents back",
                dir.join(set_aside::ORDER_FILE).display()
            )));
        }
        let path = dir.join(METADATA_DIR);
        let survivor = SurvivorState::read(fs, &path).map_err(|reason| {
            RecoveryError(format!(
                "{}: {reason}. Name the directory with the metadata log of a voter that has survived",
                path.display()
            ))
        })?;
        let node_id = node_of(survivor.state.raft_id);
        check_survivors(&survivor, kept)?;
        let is_lost = |voter: &&Voter| voter.node_id != node_id && !kept.contains(&voter.node_id);
        let lost: Vec<Voter> = survivor.image.voters.iter().filter(is_lost).cloned().collect();
        let could_be_kept = |voter: &Voter| {
            let with_voter = [kept, &[voter.node_id]].concat();
            check_survivors(&survivor, &with_voter).is_ok()
        };
        let could_keep_more = lost.iter().any(could_be_kept);
        let mut recovery = QuorumRecovery {
            node_id,
            lost: lost.iter().map(|voter| voter.node_id).collect(),
            could_keep_more,
            whole: 0,
            behind: Vec::new(),
            gone: Vec::new(),
            written_ms: survivor.written_ms,
            path,
            image: survivor.image,
            origin: LogPosition {
                index: survivor.at.index + INDEX_STEP,
                term: survivor.at.term.max(survivor.state.vote.term) + TERM_STEP,
            },
        };
        recovery.retire(&lost, directory_id);
        recovery.reset_brokers_and_partitions();
        recovery.image.next_producer_id = recovery.image.next_producer_id.saturating_add(PRODUCER_ID_STEP);
        Ok(recovery)
    }

    /// Writes the new metadata. The next start empties the old log, as after a snapshot from another node. If this is
    /// interrupted, the node is no member of its own quorum, and the recovery can be repeated.
    ///
    /// # Errors
    /// Errors of the disk.
    pub fn carry_out(&self, fs: &dyn Fs) -> io::Result<()> {
        let state = SavedState {
            raft_id: self.raft_id(),
            vote: Vote {
                term: self.origin.term,
                candidate: 0,
            },
            durable_index: 0,
            wants_vote: false,
        };
        sys::replace(
            fs,
            &self.path.join(IMAGE_FILE),
            encode_image(&self.image, self.origin),
        )?;
        sys::replace(fs, &self.path.join(STATE_FILE), encode_state(state))
    }

    /// A new incarnation, so that the survivor takes no message that is meant for a member of the old quorum.
    fn raft_id(&self) -> u64 {
        let incarnation = u32::try_from(self.origin.index & u64::from(u32::MAX));
        raft_id(self.node_id, incarnation.expect("it was cut to 32 bits"))
    }

    fn retire(&mut self, lost: &[Voter], directory_id: Uuid) {
        // The survivor records its address once it runs.
        self.image.voters = Arc::new(vec![Voter {
            node_id: self.node_id,
            raft_id: self.raft_id(),
            directory_id,
            host: Str::EMPTY,
            port: 0,
            is_learner: false,
        }]);
        let mut ids: BTreeSet<String> = retired(&self.image).map(str::to_owned).collect();
        ids.extend(lost.iter().map(|voter| voter.directory_id.to_string()));
        let all = ConfigResource::Broker(None);
        let mut configs = self
            .image
            .configs(&all)
            .map(|configs| (**configs).clone())
            .unwrap_or_default();
        configs.insert(RETIRED_DIRECTORIES.into(), Vec::from_iter(ids).join(",").into());
        self.image.configs.insert_mut(all, Arc::new(configs));
    }

    /// Leaves the cluster as after a stop of all brokers. The controller elects the leaders when they come back.
    fn reset_brokers_and_partitions(&mut self) {
        let before = self.image.clone();
        for broker in before.brokers() {
            let mut fenced = Broker {
                fenced: true,
                stopping: false,
                ..Broker::clone(broker)
            };
            if self.lost.contains(&broker.id) {
                // No election may wait for its report.
                fenced.features.remove(REPORTS_FEATURE);
            }
            self.image.brokers.insert_mut(broker.id, Arc::new(fenced));
        }
        for topic in before.topics() {
            let mut after = Topic::clone(topic);
            for (index, partition) in (0..).zip(&mut after.partitions) {
                self.reset(partition, (topic.name.clone(), index));
            }
            self.image
                .index
                .update_topic(topic.id, &topic.partitions, &after.partitions);
            let after = Arc::new(after);
            self.image.topics.insert_mut(topic.id, Arc::clone(&after));
            self.image.topics_by_name.insert_mut(topic.name.clone(), after);
        }
    }

    fn reset(&mut self, partition: &mut PartitionState, name: TopicPartition) {
        let mut rare_fields = partition.rare_fields();
        let survives = |id: &BrokerId| partition.replicas.contains(id) && !self.lost.contains(id);
        let had_all = partition.isr.iter().chain(partition.elr()).copied();
        rare_fields.elr = had_all.filter(survives).collect();
        let last = (partition.leader != NO_LEADER)
            .then_some(partition.leader)
            .or(rare_fields.last_leader);
        // The last leader is elected if no replica is eligible, also after the eligible ones have crashed.
        let best = last
            .iter()
            .chain(&rare_fields.elr)
            .chain([&self.node_id])
            .chain(&partition.replicas);
        let best = best.copied().find(survives);
        match best {
            None => self.gone.push(name),
            Some(best) if rare_fields.elr.is_empty() && last != Some(best) => self.behind.push(name),
            Some(_) => self.whole += 1,
        }
        rare_fields.last_leader = best.or(last);
        // The survivor's metadata may be old, so any replica may have records that the next leader lacks.
        let leader_epoch = partition.leader_epoch.saturating_add(EPOCH_STEP);
        rare_fields.unclean_epoch = (partition.replicas.len() > 1).then_some(leader_epoch);
        partition.set_rare_fields(rare_fields);
        partition.isr.clear();
        partition.leader = NO_LEADER;
        partition.is_recovering = false;
        partition.leader_epoch = leader_epoch;
        partition.partition_epoch = partition.partition_epoch.saturating_add(EPOCH_STEP);
    }
}

/// Survivors that are a majority need no recovery. After one, the others among them could go on as a second cluster.
fn check_survivors(survivor: &SurvivorState, kept: &[BrokerId]) -> Result<(), RecoveryError> {
    let members = &survivor.image.voters;
    let is_member = |id: &&BrokerId| members.iter().any(|member| member.node_id == **id);
    if let Some(other) = kept.iter().find(|id| !is_member(id)) {
        return Err(RecoveryError(format!(
            "node {other} is no member of the quorum. Brokers without a vote always keep their replicas"
        )));
    }
    let voters = || members.iter().filter(|member| !member.is_learner);
    let survives = |voter: &&Voter| voter.raft_id == survivor.state.raft_id || kept.contains(&voter.node_id);
    let (left, all) = (voters().filter(survives).count(), voters().count());
    match 2 * left > all {
        true => Err(RecoveryError(format!(
            "{left} of {all} voters survive, which is a majority: start them, and the others join with empty directories"
        ))),
        false => Ok(()),
    }
}

impl SurvivorState {
    /// Applies every entry, also those that are not known to be committed: the lost voters may have committed them.
    fn read(fs: &dyn Fs, path: &Path) -> Result<SurvivorState, String> {
        let read = |name: &str| match sys::read_all(fs, &path.join(name), FILE_BYTES_MAX) {
            Ok(content) => Ok(Some(Bytes::from(content))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(format!("{name}: {error}")),
        };
        let state = read(STATE_FILE)?.ok_or("there is no metadata log")?;
        let state = decode_state(state).map_err(|error| error.to_string())?;
        let snapshot = read(IMAGE_FILE)?.map(decode_image).transpose();
        let (image, at) = snapshot.map_err(|error| error.to_string())?.unwrap_or_default();
        let mut survivor = SurvivorState {
            state,
            image,
            at,
            written_ms: None,
        };
        let names = fs.list_names(path).map_err(|error| error.to_string())?;
        let segments: BTreeSet<String> = names.into_iter().map(|(name, _)| name).collect();
        for name in segments.iter().filter(|name| name.strip_suffix(".log").is_some()) {
            if !survivor.apply_segment(read(name)?.unwrap_or_default())? {
                break;
            }
        }
        if survivor.at.index < state.durable_index {
            let (end, durable) = (survivor.at.index, state.durable_index);
            return Err(format!(
                "its log is damaged: it ends at entry {end}, and held {durable}"
            ));
        }
        match survivor.image.cluster_id.is_empty() {
            true => Err("this node has never been part of a cluster".to_owned()),
            false => Ok(survivor),
        }
    }

    /// Applies a segment's entries. Returns whether the log may continue after it: the log ends at a torn write, and
    /// where a snapshot replaces it.
    fn apply_segment(&mut self, content: Bytes) -> Result<bool, String> {
        for batch in Batches::new(content) {
            let Ok(batch) = batch else { return Ok(false) };
            let header = batch.header();
            let (Ok(offset), Ok(term)) = (
                u64::try_from(header.base_offset),
                u64::try_from(header.leader_epoch),
            ) else {
                return Ok(false);
            };
            let records = batch
                .records(MAX_BATCH_BYTES)
                .map_err(|error| error.to_string())?;
            for (index, record) in (offset + 1..).zip(records) {
                if index > self.at.index + 1 || (index == self.at.index && term != self.at.term) {
                    return Ok(false);
                }
                if index > self.at.index {
                    let value = record
                        .map_err(|error| error.to_string())?
                        .value
                        .unwrap_or_default();
                    let entry = LogEntry { index, term, value };
                    apply(&mut self.image, &mut MetadataDelta::default(), &entry)
                        .map_err(|error| error.to_string())?;
                    (self.at, self.written_ms) = (entry.position(), Some(header.max_timestamp_ms));
                }
            }
        }
        Ok(true)
    }
}

fn retired(image: &MetadataImage) -> impl Iterator<Item = &str> {
    let cluster_default = image.configs(&ConfigResource::Broker(None));
    let listed = cluster_default.and_then(|configs| configs.get(RETIRED_DIRECTORIES));
    let ids = listed.into_iter().flat_map(|ids| ids.split(','));
    ids.map(str::trim).filter(|id| !id.is_empty())
}

/// Whether a recovery has given up the voter with this directory.
pub(crate) fn is_retired(image: &MetadataImage, directory: Uuid) -> bool {
    retired(image).any(|id| id.parse::<Uuid>().is_ok_and(|id| id == directory))
}
