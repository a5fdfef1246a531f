//! The input and output of the group coordinator.

use klamm_consensus::NewTopic;
use klamm_protocol::messages::alter_share_group_offsets::{
    AlterShareGroupOffsetsRequest, AlterShareGroupOffsetsResponse,
};
use klamm_protocol::messages::consumer_group_describe::{
    self, ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse,
};
use klamm_protocol::messages::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
};
use klamm_protocol::messages::delete_groups::{
    DeletableGroupResult, DeleteGroupsRequest, DeleteGroupsResponse,
};
use klamm_protocol::messages::delete_share_group_offsets::{
    DeleteShareGroupOffsetsRequest, DeleteShareGroupOffsetsResponse,
};
use klamm_protocol::messages::describe_groups::{
    DescribeGroupsRequest, DescribeGroupsResponse, DescribedGroup,
};
use klamm_protocol::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsResponse,
    DescribeShareGroupOffsetsResponseGroup,
};
use klamm_protocol::messages::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use klamm_protocol::messages::join_group::{JoinGroupRequest, JoinGroupResponse};
use klamm_protocol::messages::leave_group::{LeaveGroupRequest, LeaveGroupResponse};
use klamm_protocol::messages::list_groups::{ListGroupsResponse, ListedGroup};
use klamm_protocol::messages::offset_commit::{OffsetCommitRequest, OffsetCommitResponse};
use klamm_protocol::messages::offset_delete::{OffsetDeleteRequest, OffsetDeleteResponse};
use klamm_protocol::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartitions,
};
use klamm_protocol::messages::share_group_describe::{
    self, ShareGroupDescribeRequest, ShareGroupDescribeResponse,
};
use klamm_protocol::messages::share_group_heartbeat::{
    ShareGroupHeartbeatRequest, ShareGroupHeartbeatResponse,
};
use klamm_protocol::messages::streams_group_describe::{
    self, StreamsGroupDescribeRequest, StreamsGroupDescribeResponse,
};
use klamm_protocol::messages::streams_group_heartbeat::{
    StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse,
};
use klamm_protocol::messages::sync_group::{SyncGroupRequest, SyncGroupResponse};
use klamm_protocol::messages::txn_offset_commit::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};
use klamm_protocol::{ErrorCode, Str, Uuid};

use super::super::share::{StateKey, StateRequest};
use super::committed_offset::UnsyncedRecords;
use super::state_task::StateTask;
use crate::config::{GroupTimes, StreamsRules};
use crate::job::pattern::TopicSearch;
use crate::{Now, RequestId};

/// A request to the group coordinator, as it came over the wire.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs, reason = "each is the request of its name")]
pub(crate) enum GroupRequest {
    JoinGroup(JoinGroupRequest),
    SyncGroup(SyncGroupRequest),
    Heartbeat(HeartbeatRequest),
    LeaveGroup(LeaveGroupRequest),
    OffsetCommit(OffsetCommitRequest),
    OffsetFetch(OffsetFetchRequest),
    OffsetDelete(OffsetDeleteRequest),
    TxnOffsetCommit(TxnOffsetCommitRequest),
    DescribeGroups(DescribeGroupsRequest),
    #[cfg(test)]
    ListGroups(klamm_protocol::messages::list_groups::ListGroupsRequest),
    DeleteGroups(DeleteGroupsRequest),
    ConsumerGroupHeartbeat(ConsumerGroupHeartbeatRequest),
    ConsumerGroupDescribe(ConsumerGroupDescribeRequest),
    ShareGroupHeartbeat(ShareGroupHeartbeatRequest),
    ShareGroupDescribe(ShareGroupDescribeRequest),
    DescribeShareGroupOffsets(DescribeShareGroupOffsetsRequest),
    AlterShareGroupOffsets(AlterShareGroupOffsetsRequest),
    DeleteShareGroupOffsets(DeleteShareGroupOffsetsRequest),
    StreamsGroupHeartbeat(StreamsGroupHeartbeatRequest),
    StreamsGroupDescribe(StreamsGroupDescribeRequest),
}

/// The response to the request of the same name, ready to be encoded in the version of the request.
#[derive(Clone, Debug, PartialEq)]
#[allow(missing_docs, reason = "each is the response of its name")]
pub(crate) enum GroupResponse {
    JoinGroup(JoinGroupResponse),
    SyncGroup(SyncGroupResponse),
    Heartbeat(HeartbeatResponse),
    LeaveGroup(LeaveGroupResponse),
    OffsetCommit(OffsetCommitResponse),
    OffsetFetch(OffsetFetchResponse),
    OffsetDelete(OffsetDeleteResponse),
    TxnOffsetCommit(TxnOffsetCommitResponse),
    DescribeGroups(DescribeGroupsResponse),
    ListGroups(ListGroupsResponse),
    DeleteGroups(DeleteGroupsResponse),
    ConsumerGroupHeartbeat(ConsumerGroupHeartbeatResponse),
    ConsumerGroupDescribe(ConsumerGroupDescribeResponse),
    ShareGroupHeartbeat(ShareGroupHeartbeatResponse),
    ShareGroupDescribe(ShareGroupDescribeResponse),
    DescribeShareGroupOffsets(DescribeShareGroupOffsetsResponse),
    AlterShareGroupOffsets(AlterShareGroupOffsetsResponse),
    DeleteShareGroupOffsets(DeleteShareGroupOffsetsResponse),
    StreamsGroupHeartbeat(StreamsGroupHeartbeatResponse),
    StreamsGroupDescribe(StreamsGroupDescribeResponse),
}

/// The sender of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct GroupCaller {
    /// The request that the response is for.
    pub id: RequestId,
    /// Version of the request, and so of the response.
    pub version: i16,
    /// The client id. Member ids begin with it.
    pub client_id: Str,
    /// The client's address in Kafka's notation: `/127.0.0.1`.
    pub client_host: Str,
}

/// The facts about a request that its handler needs besides the body: the time, the request's id and version, and its
/// client.
#[derive(Clone, Debug)]
pub(super) struct GroupCall {
    pub now: Now,
    pub id: RequestId,
    pub version: i16,
    pub client_id: Str,
    pub client_host: Str,
}

impl GroupCall {
    pub(crate) fn waiter(&self) -> WaitingMember {
        WaitingMember {
            id: self.id,
            version: self.version,
        }
    }
}

/// The current topics and group settings, as far as the coordinator needs them.
pub(crate) trait TopicCatalog {
    /// The id of a topic.
    fn id_of(&self, name: &str) -> Option<Uuid>;
    /// The name of a topic.
    fn name_of(&self, id: Uuid) -> Option<Str>;
    /// The number of partitions of a topic; 0 if it does not exist.
    fn partition_count(&self, name: &str) -> i32;

    /// The timeouts and intervals of a group of this kind: [`CONSUMER`](crate::config::CONSUMER),
    /// [`SHARE`](crate::config::SHARE) or [`STREAMS`](crate::config::STREAMS).
    fn times_of(&self, kind: &str, group: &Str) -> GroupTimes;

    /// How a streams group assigns its tasks.
    fn streams_rules_of(&self, group: &Str) -> StreamsRules;

    /// The mark for an offset that is committed now; `None` if no power cut can take the records before it.
    fn unsynced_records(
        &self,
        _topic_id: Uuid,
        _partition: i32,
        _offset: i64,
        _previous: Option<UnsyncedRecords>,
    ) -> Option<UnsyncedRecords> {
        None
    }

    /// Whether a partition may have had the records before an offset; `None` if that is not known.
    fn log_has_reached(&self, _topic_id: Uuid, _partition: i32, _offset: i64) -> Option<bool> {
        Some(true)
    }

    /// Whether the topic exists and has the partition.
    fn has_partition(&self, name: &str, partition: i32) -> bool {
        (0..self.partition_count(name)).contains(&partition)
    }
}

/// Output of the coordinator, apart from its records.
#[derive(Clone, Debug)]
pub(crate) enum GroupOutput {
    /// Send this response.
    Response(RequestId, GroupResponse),
    /// The result of [`end_transaction`](super::GroupCoordinator::end_transaction).
    MarkerWritten(u64, ErrorCode),
    /// Match regular expressions with the names of all topics. Report back with
    /// [`matched`](super::GroupCoordinator::matched).
    MatchTopics(TopicSearch),
    /// Create the topics that a streams group needs, on behalf of the client of this request. Report those that
    /// are not created with [`topic_refused`](super::GroupCoordinator::topic_refused).
    CreateTopics(RequestId, Str, Vec<NewTopic>),
    /// Send these requests for a group's states to the share coordinator. Report back with
    /// [`on_state_responses`](super::GroupCoordinator::on_state_responses).
    States(Str, Box<StateTask>, Vec<(StateKey, StateRequest)>),
}

/// A JoinGroup or SyncGroup that waits for its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct WaitingMember {
    pub id: RequestId,
    pub version: i16,
}

/// A response, or a part of one. Some requests name several groups, which may be in different coordinator partitions.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum GroupReply {
    Whole(WaitingMember, GroupResponse),
    /// One part of a response that is joined from several coordinator partitions, and its index.
    Part(RequestId, usize, GroupResponsePart),
    /// The marker with this token is committed, or has failed.
    MarkerWritten(u64, ErrorCode),
    /// Requests to the share coordinator for states of this group.
    States(Str, Box<StateTask>, Vec<(StateKey, StateRequest)>),
}

/// One coordinator partition's part of the response to a request for several groups.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum GroupResponsePart {
    Fetched(OffsetFetchResponseGroup),
    Described(DescribedGroup),
    Deleted(DeletableGroupResult),
    Listed(ErrorCode, Vec<ListedGroup>),
    DescribedConsumers(consumer_group_describe::DescribedGroup),
    DescribedShare(share_group_describe::DescribedGroup),
    DescribedShareOffsets(DescribeShareGroupOffsetsResponseGroup),
    DescribedStreams(streams_group_describe::DescribedGroup),
}

impl GroupReply {
    /// Turns the reply into an error response.
    pub(crate) fn refuse(&mut self, error: ErrorCode) {
        match self {
            GroupReply::Whole(_, response) => response.refuse(error),
            GroupReply::Part(_, _, part) => part.refuse(error),
            GroupReply::MarkerWritten(_, code) => *code = error,
            GroupReply::States(group, task, states) => match (**task).clone().refused(group, error) {
                Some(refused) => *self = refused,
                None => states.clear(),
            },
        }
    }
}

impl GroupResponsePart {
    /// Turns the part into an error.
    pub(crate) fn refuse(&mut self, error: ErrorCode) {
        match self {
            GroupResponsePart::Fetched(group) => {
                group.error_code = error;
                for partition in group.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
                    *partition = no_offset(partition.partition_index, error);
                }
            }
            GroupResponsePart::Described(group) => {
                *group = DescribedGroup {
                    error_code: error,
                    group_id: group.group_id.clone(),
                    ..DescribedGroup::default()
                };
            }
            GroupResponsePart::DescribedConsumers(group) => {
                *group = consumer_group_describe::DescribedGroup {
                    error_code: error,
                    group_id: group.group_id.clone(),
                    ..Default::default()
                };
            }
            GroupResponsePart::DescribedStreams(group) => {
                *group = streams_group_describe::DescribedGroup {
                    error_code: error,
                    group_id: group.group_id.clone(),
                    ..Default::default()
                };
            }
            GroupResponsePart::DescribedShare(group) => {
                *group = share_group_describe::DescribedGroup {
                    error_code: error,
                    group_id: group.group_id.clone(),
                    ..Default::default()
                };
            }
            GroupResponsePart::DescribedShareOffsets(group) => {
                *group = DescribeShareGroupOffsetsResponseGroup {
                    error_code: error,
                    group_id: group.group_id.clone(),
                    ..Default::default()
                };
            }
            GroupResponsePart::Deleted(group) => group.error_code = error,
            GroupResponsePart::Listed(code, groups) => {
                *code = error;
                groups.clear();
            }
        }
    }
}

impl GroupResponse {
    /// Turns the response into an error response.
    pub(crate) fn refuse(&mut self, error: ErrorCode) {
        match self {
            GroupResponse::JoinGroup(response) => {
                *response = refused_join(Str::EMPTY, error);
            }
            GroupResponse::SyncGroup(response) => {
                *response = SyncGroupResponse {
                    error_code: error,
                    ..SyncGroupResponse::default()
                };
            }
            GroupResponse::Heartbeat(response) => response.error_code = error,
            GroupResponse::LeaveGroup(response) => {
                *response = LeaveGroupResponse {
                    error_code: error,
                    ..LeaveGroupResponse::default()
                };
            }
            GroupResponse::OffsetCommit(response) => {
                for partition in response.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
                    if partition.error_code == ErrorCode::NONE {
                        partition.error_code = error;
                    }
                }
            }
            GroupResponse::TxnOffsetCommit(response) => {
                for partition in response.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
                    if partition.error_code == ErrorCode::NONE {
                        partition.error_code = error;
                    }
                }
            }
            GroupResponse::OffsetDelete(response) => {
                *response = OffsetDeleteResponse {
                    error_code: error,
                    ..OffsetDeleteResponse::default()
                };
            }
            GroupResponse::ConsumerGroupHeartbeat(response) => {
                *response = ConsumerGroupHeartbeatResponse {
                    error_code: error,
                    ..ConsumerGroupHeartbeatResponse::default()
                };
            }
            GroupResponse::ShareGroupHeartbeat(response) => {
                *response = ShareGroupHeartbeatResponse {
                    error_code: error,
                    ..ShareGroupHeartbeatResponse::default()
                };
            }
            GroupResponse::StreamsGroupHeartbeat(response) => {
                *response = StreamsGroupHeartbeatResponse {
                    error_code: error,
                    ..StreamsGroupHeartbeatResponse::default()
                };
            }
            GroupResponse::AlterShareGroupOffsets(response) => {
                *response = AlterShareGroupOffsetsResponse {
                    error_code: error,
                    ..AlterShareGroupOffsetsResponse::default()
                };
            }
            GroupResponse::DeleteShareGroupOffsets(response) => {
                *response = DeleteShareGroupOffsetsResponse {
                    error_code: error,
                    ..DeleteShareGroupOffsetsResponse::default()
                };
            }
            GroupResponse::DeleteGroups(response) => {
                for result in &mut response.results {
                    if result.error_code == ErrorCode::NONE {
                        result.error_code = error;
                    }
                }
            }
            GroupResponse::OffsetFetch(_)
            | GroupResponse::ConsumerGroupDescribe(_)
            | GroupResponse::ShareGroupDescribe(_)
            | GroupResponse::DescribeShareGroupOffsets(_)
            | GroupResponse::StreamsGroupDescribe(_)
            | GroupResponse::DescribeGroups(_)
            | GroupResponse::ListGroups(_) => {
                unreachable!("each of its parts is refused on its own")
            }
        }
    }
}

/// A partition without an offset in an OffsetFetch response.
pub(super) fn no_offset(partition_index: i32, error_code: ErrorCode) -> OffsetFetchResponsePartitions {
    OffsetFetchResponsePartitions {
        partition_index,
        committed_offset: -1,
        committed_leader_epoch: -1,
        metadata: Some(Str::EMPTY),
        error_code,
    }
}

/// A JoinGroup response without a generation.
pub(super) fn refused_join(member_id: Str, error: ErrorCode) -> JoinGroupResponse {
    JoinGroupResponse {
        error_code: error,
        member_id,
        protocol_name: None,
        ..JoinGroupResponse::default()
    }
}

/// Adapts the response to what the request's version supports.
pub(super) fn fit_version(response: &mut GroupResponse, version: i16) {
    match response {
        // Versions before 7 have no null protocol, and use an empty one instead.
        GroupResponse::JoinGroup(response) if version < 7 => {
            response.protocol_name.get_or_insert_default();
        }
        // Versions before 3 are about one member, whose error is that of the whole response.
        GroupResponse::LeaveGroup(response) if version < 3 => {
            let member = response.members.drain(..).next();
            if response.error_code == ErrorCode::NONE {
                response.error_code = member.map_or(ErrorCode::NONE, |member| member.error_code);
            }
        }
        _ => {}
    }
}
