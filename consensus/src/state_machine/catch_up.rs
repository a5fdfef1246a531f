//! Nodes that get the metadata outside of Raft's messages: members that fetch a snapshot, and observers.

use klamm_protocol::Uuid;
use klamm_protocol::ids::BrokerId;

use super::{LastContact, MetadataStateMachine, members_of};
use crate::download::SnapshotChunkRequest;
use crate::follower::{LogContent, LogFetchResponse};
use crate::quorum::node_of;
use crate::snapshot::SnapshotChunk;

/// The leader forgets an observer after this many ticks without a request (Kafka: five minutes).
const FOLLOWER_TICKS: u64 = 6_000;
/// The metadata counts as quiet after this many ticks without an entry.
const QUIET_TICKS: u64 = 100;
/// Bytes of entries in one response to an observer.
const FOLLOW_BYTES: usize = 1024 * 1024;

/// An observer, as the leader knows it from its requests.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ObserverState {
    pub(crate) index: u64,
    pub(crate) heard: LastContact,
}

impl MetadataStateMachine {
    /// Expires the downloads, served snapshots and observers that have timed out.
    pub(super) fn tick_catch_up(&mut self) {
        let (now, leads) = (self.ticks, self.quorum.is_leader());
        self.followers
            .retain(|_, follower| leads && now - follower.heard.last < FOLLOWER_TICKS);
        self.forget_entries_if_alone();
        self.offers.tick();
        if let Some(download) = &mut self.download {
            download.tick();
        }
    }

    /// Handles a chunk of the snapshot that this node is fetching.
    pub(crate) fn add_snapshot_chunk(&mut self, chunk: &SnapshotChunk) {
        if self.on_disputed_chunk(chunk) {
            return;
        }
        let Some(download) = self.download.as_mut().filter(|_| !self.failed && !self.installed) else {
            return;
        };
        match download.take(chunk) {
            Err(failure) => return self.fail(failure),
            Ok(false) => return,
            Ok(true) => {}
        }
        let (image, origin) = self.download.take().expect("it is there").finish();
        if self.quorum.install(origin, &members_of(&image.voters)) {
            self.applied.replace(image, origin);
            self.installed = true;
        }
        self.follow_quorum();
    }

    /// Returns a chunk of the newest image, or of the one that the requesting node has begun to fetch.
    pub(crate) fn snapshot_chunk(&mut self, requester: u64, request: SnapshotChunkRequest) -> SnapshotChunk {
        self.quorum.on_snapshot_progress(requester);
        self.offers
            .chunk(request, (self.applied.image(), self.applied.at()))
    }

    /// The response to an observer: the committed entries after `after`.
    pub(crate) fn entries_after(&mut self, requester: (BrokerId, Uuid), after: u64) -> LogFetchResponse {
        let (leader, term) = self.quorum.leader();
        let content = if !self.quorum.is_leader() {
            LogContent::NotLeader
        } else if let Some(entries) = self.quorum.committed_after(after, FOLLOW_BYTES) {
            let follower = self.followers.entry(requester).or_default();
            follower.index = after;
            follower.heard.record_contact(self.ticks, entries.is_empty());
            LogContent::Entries(entries)
        } else {
            LogContent::Snapshot
        };
        LogFetchResponse {
            leader: leader.map(node_of),
            term,
            content,
        }
    }

    /// The observers: nodes that follow the committed log but are not members.
    pub(crate) fn followers(&self) -> impl Iterator<Item = (BrokerId, Uuid, ObserverState)> + '_ {
        let followers = self.followers.iter();
        followers.map(|((node, directory), follower)| (*node, *directory, *follower))
    }

    /// Frees the applied entries of a single node once the metadata is idle. They otherwise stay in memory for nodes
    /// that lag. If they were freed while entries keep coming, a new node would never find the entries after its
    /// snapshot.
    fn forget_entries_if_alone(&mut self) {
        if self.ticks.is_multiple_of(QUIET_TICKS) {
            let index = self.applied.at().index;
            let is_quiet = std::mem::replace(&mut self.index_at_last_check, index) == index;
            if is_quiet && self.image().voters.len() == 1 && self.followers.is_empty() {
                self.quorum.forget_up_to(index);
            }
        }
    }
}
