//! Opening a metadata node: checks of its directory and files, and its first term.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use klamm_protocol::ids::BrokerId;
use klamm_protocol::record::Batches;
use klamm_protocol::{Records, Str, Uuid};
use klamm_storage::io_queue;
use klamm_storage::log_dir::{self, KAFKA_METADATA_DIR, METADATA_DIR, set_aside};
use klamm_storage::sys::{self, Fs};
use klamm_storage::{IoCompletion, IoJob, Log, LogConfig, LogRead, OpenFiles, OpenOptions, TailCache};

use super::{FirstVoter, METADATA_LOG, MetadataNode, MetadataOptions, index_before, offset_of};
use crate::applied::MetadataFailure;
use crate::controller::Controller;
use crate::image::{MetadataImage, Voter};
use crate::quorum::{LogEntry, LogPosition, QuorumError, Vote, node_of, raft_id};
use crate::random::Random;
use crate::snapshot::{
    FileError, IMAGE_FILE, MAX_BATCH_BYTES, STATE_FILE, SavedState, decode_image, decode_state, encode_state,
};
use crate::state_machine::{FormationConfig, MetadataStateMachine, RecoveredState, StartError};
use crate::tick::TICK_MS;

/// Segments are deleted only as a whole, once a snapshot covers them, so they are small.
const SEGMENT_BYTES: u64 = 16 * 1024 * 1024;
/// The newest batches stay in memory for followers, which a quorum of one does not have.
const TAIL_BYTES: usize = 64 * 1024;
const OPEN_FILES: usize = 8;
const READ_BYTES: usize = 4 * 1024 * 1024;
const STATE_LIMIT: usize = 64 * 1024;
const IMAGE_LIMIT: usize = 4 * 1024 * 1024 * 1024;

/// Why the metadata node cannot start. In all cases, the files on disk are unchanged.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The disk failed to read or write.
    #[error("{path}: {error}")]
    Io {
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        error: io::Error,
    },
    /// The directory has a metadata log of Kafka.
    #[error(
        "{0} is the data directory of a Kafka. `klamm take-over {0}` tells what Klamm would take over with it; or start on \
         an empty directory"
    )]
    KafkaDirectory(PathBuf),
    /// There are partitions, but no metadata for them.
    #[error(
        "{data} holds partitions, but there is no metadata log in {metadata}: it was lost, or the directory that \
         holds it is not mounted. Nothing was changed: mount it, or name an empty directory in log.dirs"
    )]
    MetadataLost {
        /// A directory with partitions.
        data: PathBuf,
        /// The path of the metadata log.
        metadata: PathBuf,
    },
    /// The vote is missing, or the log is shorter than it was.
    #[error(
        "{path} is not what it was: {reason}. Put its files back. If they are gone and a majority of the voters runs, \
         start this node with empty directories, and keep the old ones until it is in sync. Otherwise restore a backup"
    )]
    Damaged {
        /// The metadata log's directory.
        path: PathBuf,
        /// The missing part.
        reason: String,
    },
    /// The directory belongs to another node, cluster or directory id.
    #[error("{path} belongs to {found}, but this is {expected}")]
    OtherIdentity {
        /// The metadata log's directory.
        path: PathBuf,
        /// The owner according to the files.
        found: String,
        /// The owner according to the settings.
        expected: String,
    },
    /// The metadata log cannot be opened.
    #[error(transparent)]
    Log(#[from] klamm_storage::OpenError),
    /// One of the small files is damaged.
    #[error(transparent)]
    File(#[from] FileError),
    /// An entry of the log cannot be applied.
    #[error(transparent)]
    Failure(#[from] MetadataFailure),
    /// Raft could not have written this log.
    #[error(transparent)]
    Quorum(#[from] QuorumError),
}

impl From<StartError> for OpenError {
    fn from(error: StartError) -> OpenError {
        match error {
            StartError::Quorum(error) => error.into(),
            StartError::Failure(failure) => failure.into(),
        }
    }
}

impl MetadataNode {
    /// Opens the node. A single voter forms its cluster if there is none; when this returns, it leads, its whole log
    /// is applied, and the image has a cluster id. Any other node has applied the entries that it knows to be
    /// committed, and waits for messages of the other voters.
    ///
    /// # Errors
    /// [`OpenError`]: the node must not start.
    pub fn open(fs: &Arc<dyn Fs>, options: MetadataOptions) -> Result<MetadataNode, OpenError> {
        let opening = NodeOpener {
            fs,
            path: options.dir.join(METADATA_DIR),
            options: &options,
        };
        opening.check_directories()?;
        let state = opening.read_state()?;
        let (image, origin) = opening.read_image()?;
        let existed = fs.exists(&opening.path).map_err(at(&opening.path))?;
        let log = opening.open_log(state, origin)?;
        if existed && state.is_none() {
            // An earlier start may have been killed after creating the directory, and before syncing its name.
            fs.sync_dir(&options.dir).map_err(at(&options.dir))?;
        }
        let entries = opening.read_entries(&log, origin)?;
        let bytes_since_image = entries.iter().map(|entry| entry.value.len()).sum();
        let formation = FormationConfig {
            cluster_id: options.cluster_id.clone(),
            node_id: options.node_id,
            address: options.address.clone(),
            wants_vote: match state {
                // The node may have been stopped while it was joining the quorum. A node that was removed does not
                // rejoin by itself.
                Some(state) => state.wants_vote,
                None => options
                    .voters
                    .iter()
                    .any(|voter| voter.node_id == options.node_id),
            },
            raft_id: state.map_or(raft_id(options.node_id, 0), |state| state.raft_id),
            directory_id: options.directory_id,
            voters: first_voters(&options),
            features: options.features.clone(),
            session_ticks: (options.session_ms / TICK_MS).max(1),
        };
        let controller = Controller::new(Arc::clone(&options.rules), options.defaults);
        let saved = RecoveredState {
            vote: state.map_or_else(Vote::default, |state| state.vote),
            committed: state.map_or(0, |state| state.durable_index),
            origin,
            image,
            entries,
        };
        let mut state_machine =
            MetadataStateMachine::start(saved, formation, controller, Random::new(options.seed))?;
        let keep = options.dir.join(set_aside::KEEP_FILE);
        if fs.exists(&keep).map_err(at(&keep))? {
            state_machine.keep_data();
        }
        let mut node = MetadataNode {
            state_machine,
            node_id: options.node_id,
            path: opening.path.clone(),
            log,
            jobs: Vec::new(),
            now_ms: options.now_ms,
            saving: None,
            saved: (0, 0),
            encoder: None,
            image_index: origin.index,
            bytes_since_image,
            is_full: false,
            checked: Some(0),
            restore: None,
            #[cfg(test)]
            cuts: 0,
        };
        opening.check_identity(&node)?;
        opening.settle(&mut node)?;
        // The caller reads the image first, and gets deltas from here on.
        node.state_machine.take_published();
        Ok(node)
    }
}

/// The voters that a new cluster begins with.
fn first_voters(options: &MetadataOptions) -> Vec<Voter> {
    let alone = FirstVoter {
        node_id: options.node_id,
        host: Str::EMPTY,
        port: 0,
    };
    let voters = match &options.voters[..] {
        [] => std::slice::from_ref(&alone),
        voters => voters,
    };
    let first = |voter: &FirstVoter| Voter {
        node_id: voter.node_id,
        raft_id: raft_id(voter.node_id, 0),
        directory_id: Uuid::ZERO,
        host: voter.host.clone(),
        port: voter.port,
        is_learner: false,
    };
    let mut voters: Vec<Voter> = voters.iter().map(first).collect();
    voters.sort_by_key(|voter| voter.node_id);
    voters
}

struct NodeOpener<'a> {
    fs: &'a Arc<dyn Fs>,
    path: PathBuf,
    options: &'a MetadataOptions,
}

impl NodeOpener<'_> {
    fn check_directories(&self) -> Result<(), OpenError> {
        let mut data = None;
        for dir in &self.options.log_dirs {
            if log_dir::is_kafkas(&**self.fs, dir).map_err(at(dir))? {
                return Err(OpenError::KafkaDirectory(dir.clone()));
            }
            for entry in absent_is_empty(self.fs.list_dir(dir)).map_err(at(dir))? {
                let number = entry
                    .name
                    .rsplit_once('-')
                    .map(|(_, number)| number.parse::<u32>());
                if entry.is_dir && entry.name != KAFKA_METADATA_DIR && matches!(number, Some(Ok(_))) {
                    data.get_or_insert_with(|| dir.clone());
                }
            }
        }
        // The vote is the first file ever written.
        match data {
            Some(data) if !self.exists(STATE_FILE)? => Err(OpenError::MetadataLost {
                data,
                metadata: self.path.clone(),
            }),
            _ => Ok(()),
        }
    }

    fn exists(&self, file: &str) -> Result<bool, OpenError> {
        let path = self.path.join(file);
        self.fs.exists(&path).map_err(at(&path))
    }

    fn read_state(&self) -> Result<Option<SavedState>, OpenError> {
        let Some(content) = self.read_file(STATE_FILE, STATE_LIMIT)? else {
            return Ok(None);
        };
        let state = decode_state(content)?;
        if node_of(state.raft_id) != self.options.node_id {
            let node = |id: BrokerId| format!("node {id}");
            return Err(self.other_identity(node(node_of(state.raft_id)), node(self.options.node_id)));
        }
        Ok(Some(state))
    }

    fn read_image(&self) -> Result<(MetadataImage, LogPosition), OpenError> {
        match self.read_file(IMAGE_FILE, IMAGE_LIMIT)? {
            Some(content) => Ok(decode_image(content)?),
            None => Ok((MetadataImage::default(), LogPosition::default())),
        }
    }

    fn read_file(&self, name: &str, limit: usize) -> Result<Option<Bytes>, OpenError> {
        let path = self.path.join(name);
        match sys::read_all(&**self.fs, &path, limit) {
            Ok(content) => Ok(Some(content.into())),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(OpenError::Io { path, error }),
        }
    }

    fn open_log(&self, state: Option<SavedState>, origin: LogPosition) -> Result<Log, OpenError> {
        // Do not use the snapshot's index: a snapshot from another node says nothing about this log.
        let durable = state.map_or(0, |state| state.durable_index);
        let config = LogConfig {
            segment_bytes: SEGMENT_BYTES,
            segment_ms: i64::MAX,
            delete: false,
            compact: false,
            retention_ms: None,
            fsync_acknowledged: true,
            ..LogConfig::default()
        };
        let mut log = Log::open(
            self.fs,
            OpenOptions {
                key: METADATA_LOG,
                directory: self.path.clone(),
                config,
                tail: TailCache::new(TAIL_BYTES),
                open_files: Arc::new(OpenFiles::new(OPEN_FILES)),
                recovery_point: offset_of(durable) + 1,
                log_start_offset: 0,
                compacted_to: 0,
                clean: false,
                now_ms: self.options.now_ms,
            },
        )?;
        let end = index_before(log.log_end_offset());
        if end < durable && durable > origin.index {
            return Err(self.damaged(format!("its log ends at entry {end}, and held {durable}")));
        }
        if end < origin.index || !agrees(&log, origin) {
            // No entry after the snapshot was committed here. The snapshot came from another node, and a
            // crash came before the log was emptied. In every other case the log is damaged, and is left as
            // it is.
            if durable > origin.index {
                return Err(self.damaged(format!("its entry {} is not that of the snapshot", origin.index)));
            }
            let mut jobs = Vec::new();
            log.truncate_fully_and_start_at(offset_of(origin.index) + 1, &mut jobs);
            self.run(jobs, |done, jobs| {
                log.on_done(done, jobs);
            })?;
        }
        let end = index_before(log.log_end_offset());
        if state.is_none() && end > 0 {
            return Err(self.damaged(format!("{STATE_FILE} is missing")));
        }
        if index_before(log.log_start_offset()) > origin.index {
            return Err(self.damaged(format!("entries up to {} are missing", log.log_start_offset())));
        }
        Ok(log)
    }

    /// The entries behind the snapshot.
    fn read_entries(&self, log: &Log, origin: LogPosition) -> Result<Vec<LogEntry>, OpenError> {
        let mut entries: Vec<LogEntry> = Vec::new();
        let mut next = origin.index + 1;
        while offset_of(next) < log.log_end_offset() {
            let read =
                entries_at(log, next).map_err(|reason| self.damaged(format!("entry {next}: {reason}")))?;
            next += read.len() as u64;
            entries.extend(read);
        }
        Ok(entries)
    }

    fn check_identity(&self, node: &MetadataNode) -> Result<(), OpenError> {
        let image = node.state_machine.decided();
        let named = self.options.cluster_id.as_ref();
        if let Some(expected) = named.filter(|id| !image.cluster_id.is_empty() && **id != image.cluster_id) {
            let cluster = |id: &Str| format!("cluster {id}");
            return Err(self.other_identity(cluster(&image.cluster_id), cluster(expected)));
        }
        let own = node.state_machine.quorum.raft_id();
        let voter = image.voters.iter().find(|voter| voter.raft_id == own);
        match voter {
            Some(voter) if voter.directory_id != self.options.directory_id => {
                let directory = |id| format!("directory {id}");
                Err(self.other_identity(
                    directory(voter.directory_id),
                    directory(self.options.directory_id),
                ))
            }
            _ => Ok(()),
        }
    }

    /// Writes the first vote file; for a single voter also everything from its first term.
    fn settle(&self, node: &mut MetadataNode) -> Result<(), OpenError> {
        let (vote, number) = node.state_machine.quorum.newest_vote();
        let committed = match node.state_machine.quorum.is_leader() {
            true => index_before(node.log.log_end_offset()),
            false => node.state_machine.applied_at().index,
        };
        let state = SavedState {
            raft_id: node.state_machine.quorum.raft_id(),
            vote,
            durable_index: committed,
            wants_vote: node.state_machine.formation.wants_vote,
        };
        self.replace(STATE_FILE, encode_state(state))?;
        node.saved.0 = committed;
        node.state_machine.vote_is_durable(number);
        node.log
            .on_checkpointed(node.log.recovery_point(), &mut node.jobs);
        node.write();
        while !node.jobs.is_empty() {
            self.run(std::mem::take(&mut node.jobs), |done, jobs| {
                node.on_io_done(done);
                jobs.append(&mut node.jobs);
            })?;
        }
        match node.state_machine.take_failure() {
            Some(failure) => Err(failure.into()),
            None => Ok(()),
        }
    }

    /// Runs jobs, and those that follow from their results, until none is left.
    fn run(
        &self,
        mut jobs: Vec<IoJob>,
        mut report: impl FnMut(IoCompletion, &mut Vec<IoJob>),
    ) -> Result<(), OpenError> {
        while !jobs.is_empty() {
            for done in io_queue::run(self.fs, std::mem::take(&mut jobs)) {
                if let Some(error) = done.error() {
                    return Err(MetadataFailure::Log(error.to_string()).into());
                }
                report(done, &mut jobs);
            }
        }
        Ok(())
    }

    fn replace(&self, name: &str, content: Bytes) -> Result<(), OpenError> {
        let path = self.path.join(name);
        sys::replace(&**self.fs, &path, content).map_err(at(&path))
    }

    fn damaged(&self, reason: String) -> OpenError {
        OpenError::Damaged {
            path: self.path.clone(),
            reason,
        }
    }

    fn other_identity(&self, found: String, expected: String) -> OpenError {
        OpenError::OtherIdentity {
            path: self.path.clone(),
            found,
            expected,
        }
    }
}

/// Whether the log's entry at the snapshot's index, if it still exists, matches the snapshot.
fn agrees(log: &Log, origin: LogPosition) -> bool {
    let epoch = log.leader_epochs().epoch_of(offset_of(origin.index));
    let is_same = |term| term == origin.term;
    epoch.is_none_or(|epoch| u64::try_from(epoch).is_ok_and(is_same))
        // The epochs have a small file of their own, and that may be the damaged one.
        || entries_at(log, origin.index).is_ok_and(|entries| is_same(entries[0].term))
}

/// Some entries of the log from `index` on, at least one.
fn entries_at(log: &Log, index: u64) -> Result<Vec<LogEntry>, String> {
    let read = log
        .read(offset_of(index), log.log_end_offset(), READ_BYTES, true)
        .map_err(|e| e.to_string())?;
    let extents = match read {
        LogRead::Ready(extents) => extents,
        LogRead::Job(job) => job.run().map_err(|e| e.to_string())?,
    };
    let mut entries: Vec<LogEntry> = Vec::new();
    for batch in Batches::new(contiguous(&extents.records)) {
        let batch = batch.map_err(|e| e.to_string())?;
        let term = u64::try_from(batch.header().leader_epoch).map_err(|e| e.to_string())?;
        let first = index_before(batch.header().base_offset) + 1;
        for (at, record) in (first..).zip(batch.records(MAX_BATCH_BYTES).map_err(|e| e.to_string())?) {
            let value = record.map_err(|e| e.to_string())?.value.unwrap_or_default();
            // A snapshot may end inside a batch.
            if at >= index {
                entries.push(LogEntry {
                    index: at,
                    term,
                    value,
                });
            }
        }
    }
    match entries.first() {
        Some(first) if first.index == index => Ok(entries),
        _ => Err("it is not there".to_owned()),
    }
}

/// Joins the bytes of a read. Those from a file are contiguous already.
fn contiguous(records: &Records) -> Bytes {
    match records.parts() {
        [part] => part.clone(),
        parts => parts.concat().into(),
    }
}

fn at(path: &Path) -> impl FnOnce(io::Error) -> OpenError {
    let path = path.to_owned();
    |error| OpenError::Io { path, error }
}

fn absent_is_empty<T>(result: io::Result<Vec<T>>) -> io::Result<Vec<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        result => result,
    }
}
