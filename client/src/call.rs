//! [`Call`]: the response type of each request, and the versions that this client uses.

use klamm_protocol::messages::{
    add_offsets_to_txn, add_partitions_to_txn, add_raft_voter, allocate_producer_ids, alter_client_quotas,
    alter_partition, alter_partition_reassignments, alter_share_group_offsets, alter_user_scram_credentials,
    api_versions, backup, broker_heartbeat, broker_registration, consumer_group_describe, create_acls,
    create_partitions, create_topics, delete_acls, delete_groups, delete_records, delete_share_group_offsets,
    delete_share_group_state, delete_topics, describe_acls, describe_client_quotas, describe_cluster,
    describe_configs, describe_groups, describe_log_dirs, describe_producers, describe_quorum,
    describe_share_group_offsets, describe_topic_partitions, describe_transactions,
    describe_user_scram_credentials, elect_leaders, end_txn, fetch, find_coordinator, heartbeat,
    incremental_alter_configs, init_producer_id, initialize_share_group_state, join_group, leave_group,
    list_config_resources, list_groups, list_offsets, list_partition_reassignments, list_transactions,
    metadata, mirror_records, nodes, offset_commit, offset_delete, offset_fetch, offset_for_leader_epoch,
    produce, read_share_group_state, read_share_group_state_summary, remove_raft_voter, share_group_describe,
    streams_group_describe, sync_group, txn_offset_commit, unregister_broker, write_share_group_state,
    write_txn_markers,
};
use klamm_protocol::{Message, Uuid, Versions};

/// A Kafka request, with its response type.
pub trait Call: Message {
    /// The response.
    type Response: Message;
    /// Kafka's number of the API.
    const KEY: i16;
    /// Kafka's name of the API.
    const NAME: &'static str;
    /// The versions that this client can use; it takes the highest of them that the broker serves.
    const VERSIONS: Versions;

    /// The versions that can carry all fields of this particular request.
    fn versions(&self) -> Versions {
        Self::VERSIONS
    }
}

impl Call for add_partitions_to_txn::AddPartitionsToTxnRequest {
    type Response = add_partitions_to_txn::AddPartitionsToTxnResponse;
    const KEY: i16 = 24;
    const NAME: &'static str = "AddPartitionsToTxn";
    const VERSIONS: Versions = Versions { min: 0, max: 5 };

    /// Producers send the versions with one transaction. Brokers send those with a list of transactions.
    fn versions(&self) -> Versions {
        match self.transactions.is_empty() {
            true => Versions { min: 0, max: 3 },
            false => Versions { min: 5, max: 5 },
        }
    }
}

impl Call for fetch::FetchRequest {
    type Response = fetch::FetchResponse;
    const KEY: i16 = 1;
    const NAME: &'static str = "Fetch";
    const VERSIONS: Versions = Versions { min: 4, max: 12 };

    /// Followers send the version with the broker epoch.
    fn versions(&self) -> Versions {
        match self.replica_state.replica_id {
            -1 => with_topic_ids(Self::VERSIONS, self.topics.iter().map(|topic| topic.topic_id)),
            _ => Versions { min: 17, max: 17 },
        }
    }
}

impl Call for offset_commit::OffsetCommitRequest {
    type Response = offset_commit::OffsetCommitResponse;
    const KEY: i16 = 8;
    const NAME: &'static str = "OffsetCommit";
    const VERSIONS: Versions = Versions { min: 2, max: 9 };

    fn versions(&self) -> Versions {
        with_topic_ids(Self::VERSIONS, self.topics.iter().map(|topic| topic.topic_id))
    }
}

impl Call for txn_offset_commit::TxnOffsetCommitRequest {
    type Response = txn_offset_commit::TxnOffsetCommitResponse;
    const KEY: i16 = 28;
    const NAME: &'static str = "TxnOffsetCommit";
    const VERSIONS: Versions = Versions { min: 3, max: 5 };

    fn versions(&self) -> Versions {
        with_topic_ids(Self::VERSIONS, self.topics.iter().map(|topic| topic.topic_id))
    }
}

/// Also allows the version after `by_name`, which is the first that names topics by id, if each topic of the request
/// has an id beside its name.
fn with_topic_ids(by_name: Versions, mut ids: impl ExactSizeIterator<Item = Uuid>) -> Versions {
    match ids.len() > 0 && ids.all(|id| !id.is_zero()) {
        true => Versions {
            max: by_name.max + 1,
            ..by_name
        },
        false => by_name,
    }
}

impl Call for broker_heartbeat::BrokerHeartbeatRequest {
    type Response = broker_heartbeat::BrokerHeartbeatResponse;
    const KEY: i16 = 63;
    const NAME: &'static str = "BrokerHeartbeat";
    const VERSIONS: Versions = Versions { min: 1, max: 2 };

    /// Only version 2 can name full log directories.
    fn versions(&self) -> Versions {
        match self.cordoned_log_dirs {
            None => Self::VERSIONS,
            Some(_) => Versions { min: 2, max: 2 },
        }
    }
}

macro_rules! calls {
    ($($key:literal $name:literal $min:literal..=$max:literal $module:ident $request:ident $response:ident;)*) => {
        $(impl Call for $module::$request {
            type Response = $module::$response;
            const KEY: i16 = $key;
            const NAME: &'static str = $name;
            const VERSIONS: Versions = Versions { min: $min, max: $max };
        })*
    };
}

// 56, 62, 63, 67, 83 to 87 and 20000 to 20003 are requests between nodes. The ranges of Produce
// and OffsetFetch stop before the versions that name topics only by id. Those of OffsetFetch and
// FindCoordinator stop before the versions that batch several groups.
calls! {
    0 "Produce" 3..=12 produce ProduceRequest ProduceResponse;
    2 "ListOffsets" 1..=10 list_offsets ListOffsetsRequest ListOffsetsResponse;
    3 "Metadata" 4..=12 metadata MetadataRequest MetadataResponse;
    9 "OffsetFetch" 2..=7 offset_fetch OffsetFetchRequest OffsetFetchResponse;
    10 "FindCoordinator" 0..=3 find_coordinator FindCoordinatorRequest FindCoordinatorResponse;
    11 "JoinGroup" 1..=9 join_group JoinGroupRequest JoinGroupResponse;
    12 "Heartbeat" 0..=4 heartbeat HeartbeatRequest HeartbeatResponse;
    13 "LeaveGroup" 3..=5 leave_group LeaveGroupRequest LeaveGroupResponse;
    14 "SyncGroup" 0..=5 sync_group SyncGroupRequest SyncGroupResponse;
    15 "DescribeGroups" 0..=6 describe_groups DescribeGroupsRequest DescribeGroupsResponse;
    16 "ListGroups" 0..=5 list_groups ListGroupsRequest ListGroupsResponse;
    18 "ApiVersions" 0..=4 api_versions ApiVersionsRequest ApiVersionsResponse;
    19 "CreateTopics" 4..=7 create_topics CreateTopicsRequest CreateTopicsResponse;
    20 "DeleteTopics" 0..=5 delete_topics DeleteTopicsRequest DeleteTopicsResponse;
    21 "DeleteRecords" 0..=2 delete_records DeleteRecordsRequest DeleteRecordsResponse;
    22 "InitProducerId" 0..=5 init_producer_id InitProducerIdRequest InitProducerIdResponse;
    25 "AddOffsetsToTxn" 0..=4 add_offsets_to_txn AddOffsetsToTxnRequest AddOffsetsToTxnResponse;
    26 "EndTxn" 0..=5 end_txn EndTxnRequest EndTxnResponse;
    27 "WriteTxnMarkers" 1..=2 write_txn_markers WriteTxnMarkersRequest WriteTxnMarkersResponse;
    23 "OffsetForLeaderEpoch" 2..=4 offset_for_leader_epoch OffsetForLeaderEpochRequest OffsetForLeaderEpochResponse;
    29 "DescribeAcls" 1..=3 describe_acls DescribeAclsRequest DescribeAclsResponse;
    30 "CreateAcls" 1..=3 create_acls CreateAclsRequest CreateAclsResponse;
    31 "DeleteAcls" 1..=3 delete_acls DeleteAclsRequest DeleteAclsResponse;
    32 "DescribeConfigs" 1..=4 describe_configs DescribeConfigsRequest DescribeConfigsResponse;
    35 "DescribeLogDirs" 0..=5 describe_log_dirs DescribeLogDirsRequest DescribeLogDirsResponse;
    37 "CreatePartitions" 0..=3 create_partitions CreatePartitionsRequest CreatePartitionsResponse;
    42 "DeleteGroups" 0..=2 delete_groups DeleteGroupsRequest DeleteGroupsResponse;
    43 "ElectLeaders" 1..=2 elect_leaders ElectLeadersRequest ElectLeadersResponse;
    44 "IncrementalAlterConfigs" 0..=1 incremental_alter_configs IncrementalAlterConfigsRequest
        IncrementalAlterConfigsResponse;
    45 "AlterPartitionReassignments" 0..=1 alter_partition_reassignments AlterPartitionReassignmentsRequest
        AlterPartitionReassignmentsResponse;
    46 "ListPartitionReassignments" 0..=0 list_partition_reassignments ListPartitionReassignmentsRequest
        ListPartitionReassignmentsResponse;
    47 "OffsetDelete" 0..=0 offset_delete OffsetDeleteRequest OffsetDeleteResponse;
    48 "DescribeClientQuotas" 0..=1 describe_client_quotas DescribeClientQuotasRequest DescribeClientQuotasResponse;
    49 "AlterClientQuotas" 0..=1 alter_client_quotas AlterClientQuotasRequest AlterClientQuotasResponse;
    50 "DescribeUserScramCredentials" 0..=0 describe_user_scram_credentials DescribeUserScramCredentialsRequest
        DescribeUserScramCredentialsResponse;
    51 "AlterUserScramCredentials" 0..=0 alter_user_scram_credentials AlterUserScramCredentialsRequest
        AlterUserScramCredentialsResponse;
    55 "DescribeQuorum" 2..=2 describe_quorum DescribeQuorumRequest DescribeQuorumResponse;
    56 "AlterPartition" 3..=3 alter_partition AlterPartitionRequest AlterPartitionResponse;
    60 "DescribeCluster" 0..=2 describe_cluster DescribeClusterRequest DescribeClusterResponse;
    61 "DescribeProducers" 0..=0 describe_producers DescribeProducersRequest DescribeProducersResponse;
    62 "BrokerRegistration" 4..=4 broker_registration BrokerRegistrationRequest BrokerRegistrationResponse;
    64 "UnregisterBroker" 0..=0 unregister_broker UnregisterBrokerRequest UnregisterBrokerResponse;
    65 "DescribeTransactions" 0..=0 describe_transactions DescribeTransactionsRequest DescribeTransactionsResponse;
    66 "ListTransactions" 0..=1 list_transactions ListTransactionsRequest ListTransactionsResponse;
    67 "AllocateProducerIds" 0..=0 allocate_producer_ids AllocateProducerIdsRequest AllocateProducerIdsResponse;
    69 "ConsumerGroupDescribe" 0..=1 consumer_group_describe ConsumerGroupDescribeRequest ConsumerGroupDescribeResponse;
    74 "ListConfigResources" 1..=1 list_config_resources ListConfigResourcesRequest ListConfigResourcesResponse;
    75 "DescribeTopicPartitions" 0..=0 describe_topic_partitions DescribeTopicPartitionsRequest
        DescribeTopicPartitionsResponse;
    83 "InitializeShareGroupState" 0..=0 initialize_share_group_state InitializeShareGroupStateRequest
        InitializeShareGroupStateResponse;
    84 "ReadShareGroupState" 0..=0 read_share_group_state ReadShareGroupStateRequest ReadShareGroupStateResponse;
    85 "WriteShareGroupState" 0..=1 write_share_group_state WriteShareGroupStateRequest WriteShareGroupStateResponse;
    86 "DeleteShareGroupState" 0..=0 delete_share_group_state DeleteShareGroupStateRequest
        DeleteShareGroupStateResponse;
    87 "ReadShareGroupStateSummary" 0..=1 read_share_group_state_summary ReadShareGroupStateSummaryRequest
        ReadShareGroupStateSummaryResponse;
    77 "ShareGroupDescribe" 1..=1 share_group_describe ShareGroupDescribeRequest ShareGroupDescribeResponse;
    89 "StreamsGroupDescribe" 0..=1 streams_group_describe StreamsGroupDescribeRequest StreamsGroupDescribeResponse;
    90 "DescribeShareGroupOffsets" 0..=1 describe_share_group_offsets DescribeShareGroupOffsetsRequest
        DescribeShareGroupOffsetsResponse;
    91 "AlterShareGroupOffsets" 0..=0 alter_share_group_offsets AlterShareGroupOffsetsRequest
        AlterShareGroupOffsetsResponse;
    92 "DeleteShareGroupOffsets" 0..=0 delete_share_group_offsets DeleteShareGroupOffsetsRequest
        DeleteShareGroupOffsetsResponse;
    80 "AddRaftVoter" 0..=1 add_raft_voter AddRaftVoterRequest AddRaftVoterResponse;
    81 "RemoveRaftVoter" 0..=0 remove_raft_voter RemoveRaftVoterRequest RemoveRaftVoterResponse;
    20000 "QuorumMessages" 0..=0 nodes QuorumMessagesRequest QuorumMessagesResponse;
    20001 "FollowMetadata" 0..=0 nodes FollowMetadataRequest FollowMetadataResponse;
    20002 "FetchImage" 0..=0 nodes FetchImageRequest FetchImageResponse;
    20003 "Forward" 0..=0 nodes ForwardRequest ForwardResponse;
    20004 "JoinQuorum" 0..=0 nodes JoinQuorumRequest JoinQuorumResponse;
    20005 "MirrorRecords" 0..=0 mirror_records MirrorRecordsRequest MirrorRecordsResponse;
    20006 "AlterTiers" 0..=0 nodes AlterTiersRequest AlterTiersResponse;
    20007 "Backup" 0..=0 backup BackupRequest BackupResponse;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_consistent<C: Call>() {
        let api = klamm_protocol::messages::api(C::KEY).unwrap();
        assert_eq!(api.name, C::NAME);
        assert_eq!(api.request.body.name, C::SCHEMA.body.name);
        assert_eq!(api.response.body.name, C::Response::SCHEMA.body.name);
        assert_eq!(C::SCHEMA.versions.intersection(C::VERSIONS), C::VERSIONS);
    }

    #[test]
    fn every_request_has_its_own_response_type_and_key() {
        is_consistent::<produce::ProduceRequest>();
        is_consistent::<fetch::FetchRequest>();
        is_consistent::<list_offsets::ListOffsetsRequest>();
        is_consistent::<metadata::MetadataRequest>();
        is_consistent::<offset_commit::OffsetCommitRequest>();
        is_consistent::<offset_fetch::OffsetFetchRequest>();
        is_consistent::<find_coordinator::FindCoordinatorRequest>();
        is_consistent::<join_group::JoinGroupRequest>();
        is_consistent::<heartbeat::HeartbeatRequest>();
        is_consistent::<leave_group::LeaveGroupRequest>();
        is_consistent::<sync_group::SyncGroupRequest>();
        is_consistent::<describe_groups::DescribeGroupsRequest>();
        is_consistent::<consumer_group_describe::ConsumerGroupDescribeRequest>();
        is_consistent::<list_groups::ListGroupsRequest>();
        is_consistent::<api_versions::ApiVersionsRequest>();
        is_consistent::<create_topics::CreateTopicsRequest>();
        is_consistent::<delete_topics::DeleteTopicsRequest>();
        is_consistent::<delete_records::DeleteRecordsRequest>();
        is_consistent::<init_producer_id::InitProducerIdRequest>();
        is_consistent::<add_partitions_to_txn::AddPartitionsToTxnRequest>();
        is_consistent::<write_txn_markers::WriteTxnMarkersRequest>();
        is_consistent::<mirror_records::MirrorRecordsRequest>();
        is_consistent::<add_offsets_to_txn::AddOffsetsToTxnRequest>();
        is_consistent::<end_txn::EndTxnRequest>();
        is_consistent::<txn_offset_commit::TxnOffsetCommitRequest>();
        is_consistent::<describe_configs::DescribeConfigsRequest>();
        is_consistent::<describe_log_dirs::DescribeLogDirsRequest>();
        is_consistent::<describe_producers::DescribeProducersRequest>();
        is_consistent::<describe_transactions::DescribeTransactionsRequest>();
        is_consistent::<list_config_resources::ListConfigResourcesRequest>();
        is_consistent::<create_partitions::CreatePartitionsRequest>();
        is_consistent::<delete_groups::DeleteGroupsRequest>();
        is_consistent::<incremental_alter_configs::IncrementalAlterConfigsRequest>();
        is_consistent::<alter_partition_reassignments::AlterPartitionReassignmentsRequest>();
        is_consistent::<list_partition_reassignments::ListPartitionReassignmentsRequest>();
        is_consistent::<describe_cluster::DescribeClusterRequest>();
    }
}
