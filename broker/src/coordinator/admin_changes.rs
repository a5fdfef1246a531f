//! Holds the response to an administrator's change of groups, or to a sink's announcement of a batch, until this broker has
//! synced its records. Only that response waits, and not the commits of other groups in the same coordinator partition.

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::messages::offset_commit::OffsetCommitRequest;
use klamm_storage::LogKey;

use crate::RequestId;
use crate::base::ids::Waiter;
use crate::connection::Caller;
use crate::context::Context;
use crate::coordinator::group::{GroupRequest, GroupResponse};
use crate::coordinator::groups::GroupHost;
use crate::coordinator::host::AnyHost;
use crate::replica::Replicas;
use crate::waiting::WaitLimit;

/// Whether a client commits without a member only to reset offsets: Klamm's tools, and Java's admin client, as in
/// `kafka-consumer-groups.sh`. Any other client's reset looks like the commit of a consumer that assigns its partitions
/// itself.
fn is_admin_client(client_id: &str) -> bool {
    matches!(client_id, "klamm" | "klamm-connect" | "klamm-console") || client_id.starts_with("adminclient-")
}

/// Whether one of Connect's sinks announces the batch that it is about to write. If a power cut took the announcement, the
/// task would send the same records under another batch's id, and the destination would store them twice.
fn announces_batch(caller: &Caller, request: &OffsetCommitRequest) -> bool {
    let partitions = request.topics.iter().flat_map(|topic| &topic.partitions);
    let mut metadata = partitions.filter_map(|partition| partition.committed_metadata.as_deref());
    caller.client_id.as_deref() == Some("klamm-connect") && metadata.any(|text| text.starts_with("batch "))
}

/// The deletions, resets and announcements that have no response yet.
#[derive(Default)]
pub(super) struct AdminChanges {
    /// The requests that the coordinator is handling, each with its partitions of `__consumer_offsets`.
    submitted: BTreeMap<RequestId, BTreeSet<LogKey>>,
    held: BTreeMap<RequestId, GroupResponse>,
}

impl AdminChanges {
    /// Remembers a request if it deletes groups or offsets, resets offsets, or announces a batch.
    pub(crate) fn note(&mut self, cx: &Context, groups: &GroupHost, caller: &Caller, request: &GroupRequest) {
        let resets = || caller.client_id.as_deref().is_some_and(is_admin_client);
        let group_ids = match request {
            _ if !cx.config.syncs.is_enabled => return,
            GroupRequest::DeleteGroups(request) => request.groups_names.as_slice(),
            GroupRequest::OffsetDelete(request) => std::slice::from_ref(&request.group_id),
            GroupRequest::AlterShareGroupOffsets(request) => std::slice::from_ref(&request.group_id),
            GroupRequest::DeleteShareGroupOffsets(request) => std::slice::from_ref(&request.group_id),
            GroupRequest::OffsetCommit(request) if request.generation_id_or_member_epoch < 0 && resets() => {
                std::slice::from_ref(&request.group_id)
            }
            GroupRequest::OffsetCommit(request) if announces_batch(caller, request) => {
                std::slice::from_ref(&request.group_id)
            }
            _ => return,
        };
        let logs = group_ids
            .iter()
            .filter_map(|group| groups.log_key(groups.coordinator().partition_of(group)));
        self.submitted.insert(caller.id, logs.collect());
    }

    /// Returns the response if it can be sent now. Otherwise it starts syncs of the coordinator's logs and keeps the
    /// response, and [`Waiter::AdminChange`] is settled after them.
    pub(crate) fn admit(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        share_states: &AnyHost,
        id: RequestId,
        response: GroupResponse,
    ) -> Option<GroupResponse> {
        let Some(mut logs) = self.submitted.remove(&id) else {
            return Some(response);
        };
        if matches!(response, GroupResponse::AlterShareGroupOffsets(_)) {
            // The share coordinator stores these offsets, and spreads a group over its partitions.
            let partitions = 0..share_states.partition_count();
            logs.extend(partitions.filter_map(|partition| share_states.log_key(partition)));
        }
        let mut levels = Vec::new();
        for key in logs {
            if replicas.leader(&key).is_ok()
                && let Some(level) = replicas.shard_of_mut(&key).sync_to(cx, key, i64::MAX)
            {
                levels.push((key, level));
            }
        }
        if levels.is_empty() {
            return Some(response);
        }
        let wait_limit = WaitLimit {
            deadline_ms: None,
            connection: None,
        };
        replicas.wait(Waiter::AdminChange(id), levels, wait_limit);
        self.held.insert(id, response);
        None
    }

    /// Takes the response that `admit` has kept, once its syncs have ended.
    pub(crate) fn take(&mut self, id: RequestId) -> Option<GroupResponse> {
        self.held.remove(&id)
    }
}
