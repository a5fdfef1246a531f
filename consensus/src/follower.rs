//! An observer, which is a node outside the quorum. It fetches the committed log from the leader, and keeps
//! the image only in memory. Committed entries never change, so it never has to undo any.

use std::sync::Arc;

use klamm_protocol::ids::BrokerId;

use crate::applied::{AppliedImage, MetadataFailure};
use crate::download::SnapshotDownload;
use crate::image::MetadataImage;
use crate::output::{MetadataOutput, PeerRequest};
use crate::quorum::{LogEntry, LogPosition};
use crate::snapshot::SnapshotChunk;
use crate::tick::TICK_MS;

/// A request counts as lost after this many ticks: longer than the leader holds one back to wait for entries.
const REQUEST_TIMEOUT_TICKS: u32 = 40;
/// Ticks between two requests while no leader is known.
const SEARCH_TICKS: u32 = 2;

/// A voter's response to [`PeerRequest::Log`].
#[derive(Clone, Debug, PartialEq)]
pub struct LogFetchResponse {
    /// The leader, if the voter knows it.
    pub leader: Option<BrokerId>,
    /// The latest term that the voter knows.
    pub term: u64,
    /// The entries after the requested index.
    pub content: LogContent,
}

/// The entries for an observer, or the reason why it gets none.
#[derive(Clone, Debug, PartialEq)]
pub enum LogContent {
    /// The next entries; empty if there are none yet.
    Entries(Vec<LogEntry>),
    /// The entries are no longer in the leader's memory: fetch a snapshot.
    Snapshot,
    /// This voter does not lead.
    NotLeader,
}

/// The metadata of a broker that is not a member of the quorum.
pub struct MetadataFollower {
    applied: AppliedImage,
    /// The voters that it has begun with, and the index of the next one to try among its `candidates`.
    voters: Vec<BrokerId>,
    next: usize,
    leader: Option<BrokerId>,
    term: u64,
    download: Option<SnapshotDownload>,
    /// Whether a request is in flight.
    is_in_flight: bool,
    /// Ticks until the pending request counts as lost, or until the next one.
    wait: u32,
    timeout_ticks: u32,
    failure: Option<MetadataFailure>,
}

impl MetadataFollower {
    /// Starts with an empty image and the addresses of some voters.
    ///
    /// # Panics
    /// If `voters` is empty.
    pub fn new(voters: Vec<BrokerId>) -> MetadataFollower {
        assert!(!voters.is_empty(), "a node without a vote follows some voter");
        MetadataFollower {
            applied: AppliedImage::new(MetadataImage::default(), LogPosition::default()),
            voters,
            next: 0,
            leader: None,
            term: 0,
            download: None,
            is_in_flight: false,
            wait: 0,
            timeout_ticks: REQUEST_TIMEOUT_TICKS,
            failure: None,
        }
    }

    /// Gives each request at least this long for its response.
    pub fn with_timeout_ms(mut self, timeout_ms: u64) -> MetadataFollower {
        let ticks = u32::try_from(timeout_ms / TICK_MS).unwrap_or(u32::MAX);
        self.timeout_ticks = ticks.max(REQUEST_TIMEOUT_TICKS);
        self
    }

    /// The image as of the last committed record that this node has.
    pub fn image(&self) -> &Arc<MetadataImage> {
        self.applied.image()
    }

    /// The Raft index of the last record in the image.
    pub fn index(&self) -> u64 {
        self.applied.at().index
    }

    /// The quorum's leader, if this node knows it, and the latest term.
    pub fn leader(&self) -> (Option<BrokerId>, u64) {
        (self.leader, self.term)
    }

    /// Call every [`TICK_MS`].
    pub fn tick(&mut self) {
        self.wait = self.wait.saturating_sub(1);
        let silent = self
            .download
            .as_mut()
            .is_some_and(|download| download.tick() > self.timeout_ticks);
        if silent || (self.is_in_flight && self.wait == 0) {
            self.unanswered();
        }
    }

    /// Call when the pending request will get no response, because the other node cannot be reached.
    pub fn unanswered(&mut self) {
        self.download = None;
        // A second wait for a leader that hangs would use up the broker's session with the next one.
        let leader = self.leader.take();
        let candidates = self.candidates();
        let asked = candidates.iter().position(|voter| Some(*voter) == leader);
        self.next = (asked.unwrap_or(self.next) + 1) % candidates.len();
        (self.is_in_flight, self.wait) = (false, SEARCH_TICKS);
    }

    /// The nodes that may lead: the voters in the image, and those from the start, since the image may be outdated too.
    fn candidates(&self) -> Vec<BrokerId> {
        let voters = self.image().voters.iter().map(|voter| voter.node_id);
        let later = voters.filter(|id| !self.voters.contains(id));
        self.voters.iter().copied().chain(later).collect()
    }

    /// Takes the response to [`PeerRequest::Log`].
    pub fn on_log_response(&mut self, response: LogFetchResponse) {
        if self.failure.is_some() || response.term < self.term {
            return;
        }
        let is_news =
            response.leader.is_some() && (response.leader, response.term) != (self.leader, self.term);
        self.term = response.term;
        (self.is_in_flight, self.wait) = (false, 0);
        match response.content {
            LogContent::NotLeader => {
                if is_news {
                    self.leader = response.leader;
                } else {
                    self.unanswered();
                }
            }
            LogContent::Snapshot => {
                self.leader = response.leader;
                self.download = response.leader.map(SnapshotDownload::new);
            }
            LogContent::Entries(entries) => {
                self.leader = response.leader;
                // This may be a late response to an abandoned request. Skip the entries that are known.
                let known = self.applied.at().index;
                let entries: Vec<LogEntry> =
                    entries.into_iter().filter(|entry| entry.index > known).collect();
                if entries.first().is_none_or(|first| first.index == known + 1) {
                    self.failure = self.applied.apply(&entries).err();
                }
            }
        }
    }

    /// Takes the response to [`PeerRequest::Snapshot`].
    pub fn add_snapshot_chunk(&mut self, chunk: &SnapshotChunk) {
        let Some(download) = &mut self.download else {
            return;
        };
        match download.take(chunk) {
            Ok(false) => {}
            Ok(true) => {
                let (image, at) = self.download.take().expect("it is there").finish();
                if at > self.applied.at() {
                    self.applied.replace(image, at);
                }
            }
            Err(failure) => self.failure = Some(failure),
        }
    }

    /// Takes the requests and publications that are due.
    pub fn drain(&mut self) -> MetadataOutput {
        MetadataOutput {
            published: self.applied.take_published(),
            question: self.question(),
            failure: self.failure.take(),
            ..MetadataOutput::default()
        }
    }

    fn question(&mut self) -> Option<(BrokerId, PeerRequest)> {
        if let Some(download) = &mut self.download {
            let (to, request) = download.question()?;
            return Some((to, PeerRequest::Snapshot(request)));
        }
        if self.wait > 0 || self.failure.is_some() {
            return None;
        }
        (self.is_in_flight, self.wait) = (true, self.timeout_ticks);
        let after = self.applied.at().index;
        let to = self.leader.unwrap_or_else(|| {
            let candidates = self.candidates();
            candidates[self.next % candidates.len()]
        });
        Some((to, PeerRequest::Log { after }))
    }
}
