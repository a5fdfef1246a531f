//! The metadata node: the state machine, and its log on disk.
//!
//! ```text
//! LOG DIR/klamm-metadata/             an ordinary log: offset = Raft index - 1, leader epoch = Raft term
//!   00000000000000000000.log ...      batches of one metadata record each (see `record`)
//!   quorum-state                      the vote, and how far the log is known to be committed and durable
//!   image                             a snapshot, once there has been a reason for one
//! ```
//!
//! [`MetadataNode::open`] (in `open`) runs on a thread that may block. A single voter has elected itself and applied
//! all entries when it returns. After that the node does no I/O itself: its effects are messages, and jobs for the I/O
//! queue of its log directory. If files are removed under it, it writes a snapshot from memory and begins a new segment.

mod open;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_protocol::record::{Batch, BatchBuilder, Compression};
use klamm_protocol::{Str, Uuid};
use klamm_storage::log_dir::set_aside;
use klamm_storage::{IoCompletion, IoJob, IoJobError, Log, LogKey};

use crate::applied::MetadataFailure;
use crate::controller::{ConfigRules, TopicDefaults};
use crate::download::SnapshotChunkRequest;
use crate::follower::LogFetchResponse;
use crate::image::{MetadataImage, Voter};
use crate::output::MetadataOutput;
use crate::peers::{PeerRejection, QuorumMessages};
use crate::quorum::{LogEntry, LogPosition, node_of};
use crate::request::ControllerRequest;
use crate::snapshot::{
    IMAGE_FILE, ImageEncoder, STATE_FILE, SavedState, SnapshotChunk, encode_image, encode_state,
};
use crate::state_machine::{DisputeOutcome, LastContact, MetadataStateMachine};
use crate::tick::TICK_MS;

pub use open::OpenError;

/// The metadata log's key in the I/O queue: the id of Kafka's own one (`Uuid.METADATA_TOPIC_ID`), which no topic has.
pub const METADATA_LOG: LogKey = LogKey {
    topic_id: TopicId(Uuid([0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1])),
    partition: 0,
};

/// After this many entries, a snapshot replaces the log before it.
const SNAPSHOT_AFTER: u64 = if cfg!(test) { 100 } else { 10_000 };
/// Or after this many bytes of entries: a start reads all entries after the snapshot into memory.
const SNAPSHOT_AFTER_BYTES: usize = if cfg!(test) { 1 << 20 } else { 64 << 20 };
/// The snapshot of an image with more partitions is encoded over several ticks.
const ENCODED_AT_ONCE_PARTITIONS: usize = if cfg!(test) { 8 } else { 20_000 };
/// While entries are committed, `quorum-state` is rewritten after this many ticks.
const STATE_TICKS: u32 = 20;
/// The node looks for removed files after this many ticks.
const CHECK_TICKS: u32 = 50;

/// The settings of a metadata node.
pub struct MetadataOptions {
    /// The log directory that holds the metadata log.
    pub dir: PathBuf,
    /// All log directories. If one holds partitions, there must have been a metadata log.
    pub log_dirs: Vec<PathBuf>,
    /// This node.
    pub node_id: BrokerId,
    /// The first voters of a new cluster; empty for this node alone. An existing cluster has them in its log.
    pub voters: Vec<FirstVoter>,
    /// Where other voters reach this node. If it is not one of `voters`, it joins their quorum.
    pub address: Option<(Str, u16)>,
    /// The id of `dir`.
    pub directory_id: Uuid,
    /// The cluster's id, from the operator or `meta.properties`. Without one, the first leader creates it.
    pub cluster_id: Option<Str>,
    /// Features and the levels that a new cluster finalizes them at.
    pub features: Vec<(Str, i16)>,
    /// Which settings topics and brokers may have.
    pub rules: Arc<dyn ConfigRules>,
    /// Defaults for topics whose request does not specify them.
    pub defaults: TopicDefaults,
    /// `broker.session.timeout.ms`: a broker is fenced after this time without a heartbeat.
    pub session_ms: u64,
    /// The seed for all random numbers: ids, placement. A real node gets a new one from the operating system
    /// at each start.
    pub seed: u64,
    /// Milliseconds since 1970.
    pub now_ms: i64,
}

/// One of the first voters of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FirstVoter {
    /// The node.
    pub node_id: BrokerId,
    /// Where the other voters reach it.
    pub host: Str,
    /// The port there.
    pub port: u16,
}

/// The quorum of the metadata log (Kafka: `DescribeQuorum`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumState {
    /// The leader, if this node knows it.
    pub leader: Option<BrokerId>,
    /// The Raft term.
    pub leader_epoch: i32,
    /// Offsets below it are committed.
    pub high_watermark: i64,
    /// Members with a vote.
    pub voters: Vec<QuorumReplica>,
    /// Nodes that follow the log without a vote. Only a leader knows all of them.
    pub observers: Vec<QuorumReplica>,
}

/// One node's copy of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuorumReplica {
    /// The node.
    pub node_id: BrokerId,
    /// The directory that holds its log.
    pub directory_id: Uuid,
    /// Its log end offset, if this node knows it.
    pub log_end_offset: Option<i64>,
    /// How long ago the leader last heard from it. Only the leader knows that.
    pub heard_ms_ago: Option<u64>,
    /// How long ago it last had all committed entries. Only the leader knows that.
    pub caught_up_ms_ago: Option<u64>,
}

/// This node's part in the metadata quorum: log, Raft, controller and image.
pub struct MetadataNode {
    state_machine: MetadataStateMachine,
    node_id: BrokerId,
    path: PathBuf,
    log: Log,
    jobs: Vec<IoJob>,
    now_ms: i64,
    /// The file that the I/O queue is writing; there is at most one.
    saving: Option<PendingSave>,
    /// The committed index in `quorum-state`, and the ticks since it was written.
    saved: (u64, u32),
    /// The next snapshot, while it is being encoded.
    encoder: Option<ImageEncoder>,
    /// The position of the file `image` in the log.
    image_index: u64,
    /// Bytes of the entries that were appended since the last snapshot began.
    bytes_since_image: usize,
    /// The disk is full. The next tick tries again.
    is_full: bool,
    /// The ticks since the files were checked; `None` while the I/O queue checks them.
    checked: Option<u32>,
    /// `None` unless the latest check has missed a file.
    restore: Option<RestoreStep>,
    /// How often another leader's entries have replaced entries of this log.
    #[cfg(test)]
    pub(crate) cuts: u64,
}

/// The next step in replacing files that were removed under the node.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RestoreStep {
    /// Write the snapshot. Then the log begins a new segment, since the active one may be gone too.
    Image,
    /// Write `quorum-state`.
    State,
    /// Delete the segments below the snapshot. Those with later entries stay, so the next check begins again.
    Segments,
}

/// A file that the I/O queue is writing.
enum PendingSave {
    /// `quorum-state`, with the number of its vote and its committed index.
    State { vote: u64, committed: u64 },
    /// `image`, with its index, and whether it came from another node.
    Image { index: u64, installed: bool },
    /// The outcome of a dispute, for the next start. Once it is written, the node stops with this failure.
    DisputeOutcome(MetadataFailure),
}

impl MetadataNode {
    /// Submits a request. [`MetadataNode::drain`] returns the response with the same `token`, once everything
    /// that it is based on is committed and applied. Every request gets exactly one response.
    pub fn request(&mut self, token: u64, request: ControllerRequest, now_ms: i64) {
        self.now_ms = self.now_ms.max(now_ms);
        self.state_machine.request(token, request);
        self.write();
    }

    /// A broker's connection to this node closed. The broker is fenced soon, unless it sends a heartbeat on another
    /// connection.
    pub fn suspect(&mut self, broker: BrokerId) {
        self.state_machine.suspect(broker);
    }

    /// A voter's connection closed. If it was the leader, an election begins soon.
    pub fn is_gone(&mut self, raft_id: u64) {
        self.state_machine.is_gone(raft_id);
        self.write();
    }

    /// Takes messages from another voter.
    ///
    /// # Errors
    /// A [`PeerRejection`] for the sender; pass it to its [`MetadataNode::rejected`].
    pub fn receive(&mut self, messages: &QuorumMessages, now_ms: i64) -> Result<(), PeerRejection> {
        self.now_ms = self.now_ms.max(now_ms);
        let taken = self.state_machine.receive(messages);
        self.write();
        taken
    }

    /// Another voter has rejected this node's messages.
    pub fn rejected(&mut self, by: BrokerId, rejection: PeerRejection) {
        self.state_machine.rejected(by, rejection);
    }

    /// Messages to this member did not arrive.
    pub fn is_unreachable(&mut self, raft_id: u64) {
        self.state_machine.quorum.is_unreachable(raft_id);
        self.write();
    }

    /// Returns a chunk of a snapshot; `requester` is the requesting node's Raft id, or 0 if it does not vote.
    pub fn snapshot_chunk(&mut self, requester: u64, request: SnapshotChunkRequest) -> SnapshotChunk {
        self.state_machine.snapshot_chunk(requester, request)
    }

    /// Handles the response to [`PeerRequest::Snapshot`](crate::PeerRequest::Snapshot).
    pub fn add_snapshot_chunk(&mut self, chunk: &SnapshotChunk) {
        self.state_machine.add_snapshot_chunk(chunk);
        self.write();
    }

    /// The committed entries after an index, for an observer. `requester` has the observer's node id and the id
    /// of its log directory, which is zero if it has none.
    pub fn entries_after(&mut self, requester: (BrokerId, Uuid), after: u64) -> LogFetchResponse {
        self.state_machine.entries_after(requester, after)
    }

    /// Hands the leadership to another voter, if this node leads and there is one. Call it before the node stops.
    pub fn resign(&mut self) {
        self.state_machine.quorum.resign();
        self.check_files();
        self.write();
    }

    /// Call before anything else with the real time since the last call, pauses of the process included. A controller
    /// that may have been replaced meanwhile grants no leases.
    pub fn advance_clock(&mut self, passed_ms: u64) {
        self.state_machine.advance_clock(passed_ms);
    }

    /// Call every [`TICK_MS`]. Do not make up for missed ticks: a process that was paused knows nothing about the
    /// others.
    pub fn tick(&mut self) {
        self.state_machine.tick();
        if let Some(encoder) = &mut self.encoder {
            encoder.encode_chunk();
        }
        self.is_full = false;
        self.saved.1 = self.saved.1.saturating_add(1);
        self.log.retry(&mut self.jobs);
        self.checked = self.checked.map(|ticks| ticks.saturating_add(1));
        if self.checked >= Some(CHECK_TICKS) {
            self.check_files();
        }
        self.write();
    }

    /// Whether this node is the active controller, and has begun a change that takes more steps.
    pub fn is_between_steps(&self) -> bool {
        self.state_machine.is_between_steps()
    }

    /// Whether [`MetadataNode::step`] has work. Any call that changes this node can change that.
    pub fn is_step_due(&self) -> bool {
        self.state_machine.is_step_due()
    }

    /// Takes the next step of a large change, which lasts some milliseconds. Each tick takes one too. Pass on the waiting
    /// messages and requests between two steps.
    pub fn step(&mut self) {
        self.state_machine.step();
        self.write();
    }

    /// The node reads its files only at its start, so nothing else would notice that a clean-up has removed them.
    fn check_files(&mut self) {
        let is_writing = matches!(self.restore, Some(RestoreStep::Image | RestoreStep::State));
        if self.state_machine.has_failed() || is_writing || self.checked.take().is_none() {
            return;
        }
        let mut files = vec![self.path.join(STATE_FILE)];
        files.extend((self.image_index > 0).then(|| self.path.join(IMAGE_FILE)));
        let job = IoJob::check_files(METADATA_LOG, self.log.check_presence(), files);
        self.jobs.push(job);
    }

    fn on_checked(&mut self, missing: Option<&Path>) {
        if let Some(file) = missing.filter(|_| self.restore.is_none()) {
            tracing::error!(
                "{} was removed or emptied while the node ran: the node writes its metadata again from memory. Keep \
                 clean-ups away from this folder",
                file.display()
            );
        }
        self.checked = Some(0);
        self.restore = missing.map(|_| RestoreStep::Image);
    }

    /// Handles the completion of a job for [`METADATA_LOG`].
    pub fn on_io_done(&mut self, done: IoCompletion) {
        if let Some(saved) = done.saved() {
            self.on_saved(saved);
        } else if let Some(missing) = done.missing_file() {
            self.on_checked(missing);
        } else {
            let progress = self.log.on_done(done, &mut self.jobs);
            if progress.offline {
                let reason = self.log.offline_reason().unwrap_or_default().to_owned();
                return self.state_machine.fail(MetadataFailure::Log(reason));
            }
            self.is_full |= progress.short.is_some();
            if self.restore.is_some() {
                // A segment can be deleted only once it is sealed.
                let start = self.log.log_start_offset();
                self.log.delete_records_before(start, &mut self.jobs);
            }
            if progress.acknowledged && !self.state_machine.installed() {
                let durable = index_before(self.log.acknowledged_end());
                self.state_machine.log_is_durable(durable);
            }
        }
        self.write();
    }

    fn on_saved(&mut self, saved: &Result<(), IoJobError>) {
        let saving = self.saving.take().expect("one file is written at a time");
        match (saved, saving) {
            (Err(IoJobError::Disk(reason)), _) => {
                self.state_machine.fail(MetadataFailure::Log(reason.clone()))
            }
            (Err(_), _) => self.is_full = true,
            (Ok(()), PendingSave::DisputeOutcome(failure)) => self.state_machine.fail(failure),
            (Ok(()), PendingSave::State { vote, committed }) => {
                self.saved = (committed, 0);
                if self.restore == Some(RestoreStep::State) {
                    self.restore = Some(RestoreStep::Segments);
                }
                self.state_machine.vote_is_durable(vote);
            }
            (Ok(()), PendingSave::Image { index, installed }) => {
                self.image_index = index;
                // Write `quorum-state` at once. Until it records that the log was durable up to here,
                // recovery could mistake damage in the log for a torn write.
                self.saved.1 = STATE_TICKS;
                let end = offset_of(index) + 1;
                let is_restoring = self.restore == Some(RestoreStep::Image);
                if is_restoring {
                    self.restore = Some(RestoreStep::State);
                }
                if installed {
                    // If a crash comes first, the next start sees that the log does not agree with the image, and
                    // empties it.
                    self.log.truncate_fully_and_start_at(end, &mut self.jobs);
                    self.state_machine.snapshot_is_durable();
                } else {
                    if is_restoring {
                        self.log.roll_segment(&mut self.jobs);
                    }
                    self.log.delete_records_before(end, &mut self.jobs);
                }
            }
        }
    }

    /// Takes the effects that are due.
    pub fn drain(&mut self) -> MetadataOutput {
        MetadataOutput {
            jobs: std::mem::take(&mut self.jobs),
            published: self.state_machine.take_published(),
            responses: self.state_machine.take_responses(),
            messages: self.state_machine.take_messages(),
            question: self.state_machine.question(),
            failure: self.state_machine.take_failure(),
        }
    }

    /// The state of the quorum, as far as this node knows it.
    pub fn quorum(&self) -> QuorumState {
        let quorum = &self.state_machine.quorum;
        let voters = &self.state_machine.image().voters;
        let (leader, term) = quorum.leader();
        let leader = voters.iter().find(|voter| leader == Some(voter.raft_id));
        let ms_ago = |tick: u64| (self.state_machine.ticks - tick) * TICK_MS;
        let heard_of =
            |node_id, directory_id, index: Option<u64>, heard: Option<LastContact>| QuorumReplica {
                node_id,
                directory_id,
                log_end_offset: index.map(|index| offset_of(index) + 1),
                heard_ms_ago: heard.map(|heard| ms_ago(heard.last)),
                caught_up_ms_ago: heard.and_then(|heard| heard.caught_up).map(ms_ago),
            };
        let replica = |voter: &Voter| {
            let (index, heard) = (
                quorum.matched_index(voter.raft_id),
                self.state_machine.heard(voter.raft_id),
            );
            let mut replica = heard_of(voter.node_id, voter.directory_id, index, heard);
            if voter.node_id == self.node_id {
                replica.log_end_offset = Some(self.log.log_end_offset());
            }
            replica
        };
        let with_vote = |vote: bool| voters.iter().filter(move |voter| voter.is_learner != vote);
        let others = self
            .state_machine
            .followers()
            .map(|(node_id, directory_id, follower)| {
                heard_of(node_id, directory_id, Some(follower.index), Some(follower.heard))
            });
        QuorumState {
            leader: leader.map(|voter| voter.node_id),
            leader_epoch: i32::try_from(term).expect("2^31 elections never happen"),
            high_watermark: offset_of(quorum.committed_index()) + 1,
            voters: with_vote(true).map(replica).collect(),
            observers: with_vote(false).map(replica).chain(others).collect(),
        }
    }

    /// The image as of the last committed record.
    pub fn image(&self) -> &Arc<MetadataImage> {
        self.state_machine.image()
    }

    /// The Raft index of the last record in the image.
    pub fn index(&self) -> u64 {
        self.state_machine.applied_at().index
    }

    /// The active controller, if this node knows it.
    pub fn leader(&self) -> Option<BrokerId> {
        self.state_machine.quorum.leader().0.map(node_of)
    }

    /// The entries applied since the last call.
    #[cfg(test)]
    pub(crate) fn take_applied(&mut self) -> Vec<LogEntry> {
        std::mem::take(&mut self.state_machine.applied.entries)
    }

    /// Writes the state that Raft needs on disk.
    fn write(&mut self) {
        if self.state_machine.has_failed() {
            return;
        }
        if !self.state_machine.installed() {
            self.write_log();
        }
        if self.saving.is_none() && !self.is_full {
            self.save();
        }
    }

    /// Entries that did not fit on a full disk are still in memory, and are appended again until they fit.
    fn write_log(&mut self) {
        let last = index_before(self.log.log_end_offset());
        let from = self.state_machine.quorum.unwritten().min(last + 1);
        if from <= last {
            #[cfg(test)]
            {
                self.cuts += 1;
            }
            self.log.truncate_to(offset_of(from), &mut self.jobs);
        }
        if self.is_full || from == self.state_machine.quorum.next_index() {
            return;
        }
        let entries = self.state_machine.quorum.take_unwritten(from);
        self.bytes_since_image += entries.iter().map(|entry| entry.value.len()).sum::<usize>();
        let batches = entries.iter().map(|entry| batch(entry, self.now_ms));
        let appended = self
            .log
            .append_replicated(batches.collect(), false, self.now_ms, &mut self.jobs);
        if let Err(error) = appended {
            self.state_machine.fail(MetadataFailure::Log(error.to_string()));
        }
    }

    /// Writes a small file, if one is due.
    fn save(&mut self) {
        let LogPosition { index, term } = self.state_machine.applied_at();
        let is_behind = index > self.saved.0 && (self.saved.1 >= STATE_TICKS || self.saved.0 == 0);
        let is_behind = is_behind || self.restore == Some(RestoreStep::State);
        let installed = self.state_machine.installed();
        let entries = index.saturating_sub(self.image_index);
        let is_long =
            entries > SNAPSHOT_AFTER || (entries > 0 && self.bytes_since_image > SNAPSHOT_AFTER_BYTES);
        if let Some(dispute_outcome) = &self.state_machine.dispute_outcome {
            let (name, content) = match dispute_outcome {
                DisputeOutcome::GivesWay => (
                    set_aside::ORDER_FILE,
                    set_aside::order(self.state_machine.formation.directory_id),
                ),
                DisputeOutcome::Stays(advice) => (set_aside::KEEP_FILE, Bytes::from(format!("{advice}\n"))),
            };
            let path = self.path.with_file_name(name);
            self.jobs
                .push(IoJob::save(METADATA_LOG, path, Box::new(move || content)));
            self.saving = Some(PendingSave::DisputeOutcome(dispute_outcome.failure()));
        } else if self.state_machine.quorum.vote().is_some() || (is_behind && !installed) {
            let (vote, number) = self.state_machine.quorum.newest_vote();
            let committed = if installed { self.saved.0 } else { index };
            let state = SavedState {
                raft_id: self.state_machine.quorum.raft_id(),
                vote,
                durable_index: committed,
                wants_vote: self.state_machine.formation.wants_vote,
            };
            let content = encode_state(state);
            self.save_file(STATE_FILE, Box::new(move || content));
            self.saving = Some(PendingSave::State {
                vote: number,
                committed,
            });
        } else if installed || (index > 0 && self.restore == Some(RestoreStep::Image)) {
            self.save_image(installed);
        } else if let Some(encoder) = self.encoder.take_if(|encoder| encoder.is_done) {
            let index = encoder.at.index;
            self.save_file(IMAGE_FILE, Box::new(move || encoder.finish()));
            self.saving = Some(PendingSave::Image { index, installed });
        } else if is_long && self.encoder.is_none() {
            if self.image().partition_count() <= ENCODED_AT_ONCE_PARTITIONS {
                return self.save_image(installed);
            }
            self.bytes_since_image = 0;
            self.encoder = Some(ImageEncoder::new(
                Arc::clone(self.image()),
                LogPosition { index, term },
            ));
        }
    }

    /// Writes a snapshot of the present image at once.
    fn save_image(&mut self, installed: bool) {
        // An older snapshot must not replace this one.
        self.encoder = None;
        self.bytes_since_image = 0;
        let image = Arc::clone(self.state_machine.image());
        let at = self.state_machine.applied_at();
        self.save_file(IMAGE_FILE, Box::new(move || encode_image(&image, at)));
        self.saving = Some(PendingSave::Image {
            index: at.index,
            installed,
        });
    }

    fn save_file(&mut self, name: &str, content: Box<dyn FnOnce() -> Bytes + Send>) {
        let job = IoJob::save(METADATA_LOG, self.path.join(name), content);
        self.jobs.push(job);
    }
}

/// The Raft index of the entry before an offset.
fn index_before(offset: i64) -> u64 {
    u64::try_from(offset).expect("offsets of the metadata log begin at 0")
}

/// The offset of an entry.
fn offset_of(index: u64) -> i64 {
    i64::try_from(index).expect("2^63 entries are never written") - 1
}

/// An entry as a batch of its own: a log can only be truncated between batches, and any entry may be the
/// first to be replaced.
fn batch(entry: &LogEntry, now_ms: i64) -> Batch {
    let mut batch = BatchBuilder::new(Compression::None);
    let term = i32::try_from(entry.term).expect("2^31 elections never happen");
    batch.at(offset_of(entry.index), term);
    batch.append(now_ms, None, Some(&entry.value));
    batch.finish()
}

const _: () = {
    const fn is_send<T: Send>() {}
    is_send::<MetadataNode>();
};

#[cfg(test)]
mod tests;
