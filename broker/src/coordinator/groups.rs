//! Passes requests to the group coordinator.

use klamm_consensus::{ConfigResource, MetadataDelta};
use klamm_protocol::ids::TopicId;
use klamm_protocol::messages::offset_fetch::OffsetFetchRequest;
use klamm_protocol::messages::txn_offset_commit::TxnOffsetCommitRequest;
use klamm_protocol::{Str, Uuid};
use klamm_storage::LogKey;

use crate::codec::Response;
use crate::config::{BrokerConfig, GroupTimes, SHARE, STREAMS, StreamsRules};
use crate::connection::Caller;
use crate::context::Context;
use crate::coordinator::epoch_ends;
use crate::coordinator::group::{
    self, GroupCoordinator, GroupRequest, GroupResponse, TopicCatalog, UnsyncedRecords,
};
use crate::coordinator::host::{CoordinatorHost, HostedCoordinator};
use crate::coordinator::partitions::PartitionLifecycle;
use crate::metadata::internal_topics::CONSUMER_OFFSETS;
use crate::replica::Replicas;
use crate::state_memory::MemoryLedger;

impl HostedCoordinator for GroupCoordinator {
    fn partitions(&self) -> &dyn PartitionLifecycle {
        &self.partitions
    }

    fn partitions_mut(&mut self) -> &mut dyn PartitionLifecycle {
        &mut self.partitions
    }
}

/// The group coordinator, connected to `__consumer_offsets`.
pub(super) type GroupHost = CoordinatorHost<GroupCoordinator>;

impl GroupHost {
    pub(crate) fn from_config(config: &BrokerConfig, memory: &MemoryLedger, seed: u64) -> GroupHost {
        CoordinatorHost::new(
            CONSUMER_OFFSETS,
            GroupCoordinator::for_broker(config, memory, seed),
        )
    }

    /// Passes a request to the coordinator. The response comes as
    /// [`Notification::Response`](crate::context::Notification::Response).
    pub(crate) fn submit(
        &mut self,
        cx: &Context,
        replicas: &Replicas,
        caller: &Caller,
        request: GroupRequest,
    ) {
        let from = group::GroupCaller {
            id: caller.id,
            version: caller.version,
            client_id: caller.client_id.clone().unwrap_or_default(),
            client_host: format!("/{}", caller.connection.peer.ip().to_canonical()).into(),
        };
        self.coordinator_mut()
            .request(cx.now, from, request, &MetadataView { cx, replicas });
    }

    /// Makes the response to an OffsetFetch wait for a write in each coordinator partition that another broker may have
    /// taken over. A consumer that got stale offsets would process records again.
    pub(crate) fn confirm_offsets(
        &mut self,
        cx: &Context,
        replicas: &Replicas,
        version: i16,
        request: &OffsetFetchRequest,
    ) {
        // Before version 8 there is one group, in another field.
        let only = (version < 8).then_some(&request.group_id);
        for group in request.groups.iter().map(|group| &group.group_id).chain(only) {
            let partition = self.coordinator().partition_of(group);
            if self.needs_proof(cx, replicas, partition) {
                self.coordinator_mut().prove_leadership(cx.now, partition);
            }
        }
    }

    /// Stops waiting for proofs of leadership that cannot be committed after an ISR change. Such a proof would block
    /// all responses of its coordinator partition.
    pub(crate) fn waive_proofs(&mut self, cx: &Context, replicas: &Replicas, delta: &MetadataDelta) {
        if !self
            .log_key(0)
            .is_some_and(|key| delta.topics.contains_key(&key.topic_id))
        {
            return;
        }
        for partition in 0..self.partition_count() {
            if !self.needs_proof(cx, replicas, partition) {
                self.coordinator_mut().waive_proofs(partition);
            }
        }
    }

    fn needs_proof(&self, cx: &Context, replicas: &Replicas, partition: i32) -> bool {
        let Some(partition) = self.log_key(partition).and_then(|key| replicas.leader(&key).ok()) else {
            // This broker is about to unload the coordinator partition, which fails all waiting requests.
            return true;
        };
        // Below `min.insync.replicas` nothing is committed. Offsets then stay readable for as long as the broker has a
        // session with the controller.
        let can_commit = partition.in_sync_replicas >= partition.in_sync_replicas_min();
        let has_session = cx.now.elapsed_ms <= cx.session_ends_ms;
        cx.config.confirm_offset_fetch && partition.replicas > 1 && (can_commit || !has_session)
    }
}

/// The topics and group settings in the metadata image, as the group coordinator reads them.
pub(super) struct MetadataView<'a> {
    pub cx: &'a Context,
    pub replicas: &'a Replicas,
}

impl TopicCatalog for MetadataView<'_> {
    fn id_of(&self, name: &str) -> Option<Uuid> {
        self.cx.image.topic_by_name(name).map(|topic| topic.id.0)
    }

    fn name_of(&self, id: Uuid) -> Option<Str> {
        self.cx.image.topic(TopicId(id)).map(|topic| topic.name.clone())
    }

    fn partition_count(&self, name: &str) -> i32 {
        let topic = self.cx.image.topic_by_name(name);
        topic.map_or(0, |topic| {
            i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX)
        })
    }

    fn unsynced_records(
        &self,
        topic_id: Uuid,
        partition: i32,
        offset: i64,
        previous: Option<UnsyncedRecords>,
    ) -> Option<UnsyncedRecords> {
        let topic_id = TopicId(topic_id);
        epoch_ends::unsynced_records(
            self.cx,
            self.replicas,
            LogKey { topic_id, partition },
            offset,
            previous,
        )
    }

    fn log_has_reached(&self, topic_id: Uuid, partition: i32, offset: i64) -> Option<bool> {
        let topic_id = TopicId(topic_id);
        // The leader's own log decides in `unsynced_records`.
        if self.cx.partition_state(topic_id, partition)?.leader == self.cx.broker() {
            return Some(true);
        }
        epoch_ends::has_reached(self.cx, self.replicas, LogKey { topic_id, partition }, offset)
    }

    fn times_of(&self, kind: &str, group: &Str) -> GroupTimes {
        let resource = ConfigResource::Group(group.clone());
        match self.cx.image.configs(&resource) {
            None if kind == SHARE => self.cx.config.group.share.times,
            None if kind == STREAMS => self.cx.config.group.streams.times,
            None => self.cx.config.group.consumer.times,
            Some(_) => GroupTimes::resolve(kind, &self.cx.config.values, &self.cx.overrides(&resource)),
        }
    }

    fn streams_rules_of(&self, group: &Str) -> StreamsRules {
        let resource = ConfigResource::Group(group.clone());
        match self.cx.image.configs(&resource) {
            None => self.cx.config.group.streams.rules,
            Some(_) => StreamsRules::resolve(&self.cx.config.values, &self.cx.overrides(&resource)),
        }
    }
}

/// Prepares the response to a TxnOffsetCommit: missing topics get their error, and all other partitions have NONE for
/// now.
pub(super) fn plan_transactional_commit(
    cx: &Context,
    replicas: &Replicas,
    version: i16,
    request: &mut TxnOffsetCommitRequest,
) -> GroupResponse {
    let plan = group::plan_transactional_commit(version, request, &MetadataView { cx, replicas });
    GroupResponse::TxnOffsetCommit(plan)
}

impl From<GroupResponse> for Response {
    fn from(response: GroupResponse) -> Response {
        match response {
            GroupResponse::JoinGroup(response) => response.into(),
            GroupResponse::SyncGroup(response) => response.into(),
            GroupResponse::Heartbeat(response) => response.into(),
            GroupResponse::LeaveGroup(response) => response.into(),
            GroupResponse::OffsetCommit(response) => response.into(),
            GroupResponse::OffsetFetch(response) => response.into(),
            GroupResponse::OffsetDelete(response) => response.into(),
            GroupResponse::TxnOffsetCommit(response) => response.into(),
            GroupResponse::DescribeGroups(response) => response.into(),
            GroupResponse::ListGroups(response) => response.into(),
            GroupResponse::DeleteGroups(response) => response.into(),
            GroupResponse::ConsumerGroupHeartbeat(response) => response.into(),
            GroupResponse::ConsumerGroupDescribe(response) => response.into(),
            GroupResponse::ShareGroupHeartbeat(response) => response.into(),
            GroupResponse::ShareGroupDescribe(response) => response.into(),
            GroupResponse::DescribeShareGroupOffsets(response) => response.into(),
            GroupResponse::AlterShareGroupOffsets(response) => response.into(),
            GroupResponse::DeleteShareGroupOffsets(response) => response.into(),
            GroupResponse::StreamsGroupHeartbeat(response) => response.into(),
            GroupResponse::StreamsGroupDescribe(response) => response.into(),
        }
    }
}
