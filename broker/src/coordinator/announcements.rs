//! Holds the response to a sink's announcement of a batch until this broker has synced it. If a power cut of all replicas took the
//! announcement, the task would send the same records under another batch's id, and the destination would store them twice.
//!
//! Only that response waits, and not the commits of other groups in the same coordinator partition.

use std::collections::BTreeMap;

use klamm_protocol::messages::offset_commit::OffsetCommitRequest;
use klamm_storage::LogKey;

use crate::RequestId;
use crate::base::ids::Waiter;
use crate::connection::Caller;
use crate::context::Context;
use crate::coordinator::group::{GroupRequest, GroupResponse};
use crate::coordinator::groups::GroupHost;
use crate::replica::Replicas;
use crate::waiting::WaitLimit;

/// Whether one of Connect's sinks announces the batch that it is about to write.
fn announces_batch(caller: &Caller, request: &OffsetCommitRequest) -> bool {
    let partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    let mut metadata = partitions.filter_map(|partition| partition.committed_metadata.as_deref());
    caller.client_id.as_deref() == Some("klamm-connect") && metadata.any(|text| text.starts_with("batch "))
}

/// The announcements that have no response yet.
#[derive(Default)]
pub(super) struct BatchAnnouncements {
    /// The requests that the coordinator is handling, each with its partition of `__consumer_offsets`.
    submitted: BTreeMap<RequestId, LogKey>,
    held: BTreeMap<RequestId, GroupResponse>,
}

impl BatchAnnouncements {
    /// Remembers a request if it announces a batch.
    pub(crate) fn note(&mut self, cx: &Context, groups: &GroupHost, caller: &Caller, request: &GroupRequest) {
        if let GroupRequest::OffsetCommit(commit) = request
            && cx.config.syncs.is_enabled
            && announces_batch(caller, commit)
            && let Some(key) = groups.log_key(groups.coordinator().partition_of(&commit.group_id))
        {
            self.submitted.insert(caller.id, key);
        }
    }

    /// Returns the response if it can be sent now. Otherwise it starts a sync of the coordinator's log and keeps the
    /// response, and [`Waiter::Announcement`] is settled after that.
    pub(crate) fn admit(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        id: RequestId,
        response: GroupResponse,
    ) -> Option<GroupResponse> {
        let Some(key) = self
            .submitted
            .remove(&id)
            .filter(|key| replicas.leader(key).is_ok())
        else {
            return Some(response);
        };
        let Some(level) = replicas.shard_of_mut(&key).sync_to(cx, key, i64::MAX) else {
            return Some(response);
        };
        let wait_limit = WaitLimit {
            deadline_ms: None,
            connection: None,
        };
        replicas.wait(Waiter::Announcement(id), vec![(key, level)], wait_limit);
        self.held.insert(id, response);
        None
    }

    /// Takes the response that `admit` has kept, once its sync has ended.
    pub(crate) fn take(&mut self, id: RequestId) -> Option<GroupResponse> {
        self.held.remove(&id)
    }
}
