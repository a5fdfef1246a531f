//! The effects of a metadata node: jobs for the disk, images to publish, responses, and messages and requests to other
//! nodes.

use klamm_protocol::ids::BrokerId;
use klamm_storage::IoJob;

use crate::applied::{MetadataFailure, PublishedImage};
use crate::download::SnapshotChunkRequest;
use crate::peers::QuorumMessages;
use crate::request::{ControllerResponse, NewMember};

/// The node's effects since the last call. Publish the images before sending the responses: a client may expect
/// its change in the metadata at once.
#[derive(Default)]
pub struct MetadataOutput {
    /// Jobs for the I/O queue of [`MetadataOptions::dir`](crate::MetadataOptions::dir).
    pub jobs: Vec<IoJob>,
    /// Images in the order they were committed.
    pub published: Vec<PublishedImage>,
    /// Responses by the token of their request, in the order of the decisions.
    pub responses: Vec<(u64, ControllerResponse)>,
    /// Messages for [`MetadataNode::receive`](crate::MetadataNode::receive) of other voters. They may be lost.
    pub messages: Vec<QuorumMessages>,
    /// A request to another node. The response may be lost.
    pub question: Option<(BrokerId, PeerRequest)>,
    /// The node has failed, and the broker must stop. Reported once.
    pub failure: Option<MetadataFailure>,
}

/// A request from one metadata node to another, outside of Raft's messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerRequest {
    /// Fetches the committed entries after an index. [`MetadataNode::entries_after`] makes the response, and
    /// [`MetadataFollower::on_log_response`] handles it.
    ///
    /// [`MetadataNode::entries_after`]: crate::MetadataNode::entries_after
    /// [`MetadataFollower::on_log_response`]: crate::MetadataFollower::on_log_answer
    Log {
        /// The index.
        after: u64,
    },
    /// Fetches a chunk of a snapshot. [`MetadataNode::snapshot_chunk`](crate::MetadataNode::give_piece) makes the response,
    /// and `add_snapshot_chunk` handles it.
    Snapshot(SnapshotChunkRequest),
    /// A request to join the quorum: a [`ControllerRequest::JoinQuorum`](crate::ControllerRequest::JoinQuorum) for the leader. It is repeated until the
    /// node has joined, so its response is not needed.
    Join(NewMember),
}
