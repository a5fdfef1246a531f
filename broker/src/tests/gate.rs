//! The rights that each API needs. Without them, a request changes nothing and returns nothing.

use klamm_protocol::messages::*;
use klamm_protocol::record::{BatchBuilder, Compression};
use klamm_protocol::{Message, Str, Uuid};
use klamm_security::Identity;
use klamm_security::acl::{CLUSTER, Operation, PatternType, Permission, ResourceType};

use super::{Harness, batch};
use crate::ConnectionId;
use crate::codec::{Response, SERVED};

pub(super) const ALICE: ConnectionId = ConnectionId(77);

/// A node with an authorizer. The harness itself may do everything; alice has no rights.
pub(super) fn guarded() -> Harness {
    let mut harness = Harness::new(&[
        (
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        ),
        ("super.users", "User:ANONYMOUS"),
        ("delegation.token.secret.key", "secret"),
        ("offsets.topic.num.partitions", "1"),
        ("transaction.state.log.num.partitions", "1"),
    ]);
    harness.create_topic("t", 1, &[]);
    harness.create_topic("hidden-away", 1, &[]);
    for (key, key_type) in [("g", 0), ("x", 1)] {
        let find = find_coordinator::FindCoordinatorRequest {
            key: key.into(),
            key_type,
            ..Default::default()
        };
        harness.call(1, &find);
    }
    harness.pass_ms(1000);
    harness.connect_as(ALICE, Identity::user("alice"));
    harness
}

type Right = (Operation, ResourceType, &'static str);

pub(super) fn allow(harness: &mut Harness, (operation, resource_type, name): Right) {
    let creation = create_acls::AclCreation {
        resource_type: resource_type.number(),
        resource_name: name.into(),
        resource_pattern_type: PatternType::Literal.number(),
        principal: "User:alice".into(),
        host: "*".into(),
        operation: operation.number(),
        permission_type: Permission::Allow.number(),
    };
    let request = create_acls::CreateAclsRequest {
        creations: vec![creation],
    };
    let response = format!("{:?}", harness.call(3, &request));
    assert!(response.contains("NONE"), "{response}");
}

/// What a response says to alice.
fn ask<M: Message>(harness: &mut Harness, version: i16, request: &M) -> String {
    let sequence = harness.send_as(ALICE, "test", version, request);
    let response = harness.take_response(sequence).or_else(|| {
        harness.pass_ms(60_000);
        harness.take_response(sequence)
    });
    // Without the right to see settings, a topic is created, and only its settings are missing in the response.
    let only_settings = "topic_config_error_code: TOPIC_AUTHORIZATION_FAILED";
    format!("{:?}", response.expect("a request is answered")).replace(only_settings, "")
}

/// An API: the rights that it needs, and a request.
struct Row {
    key: i16,
    needs: &'static [Right],
    ask: fn(&mut Harness) -> String,
}

macro_rules! rows {
    ($($key:literal [$($operation:ident $resource:ident $name:expr),*] $version:literal $request:expr;)*) => {
        &[$(Row {
            key: $key,
            needs: &[$((Operation::$operation, ResourceType::$resource, $name)),*],
            ask: |harness| ask(harness, $version, &$request),
        }),*]
    };
}

fn some<T>(one: T) -> Vec<T> {
    vec![one]
}

fn token() -> create_delegation_token::CreateDelegationTokenRequest {
    create_delegation_token::CreateDelegationTokenRequest {
        owner_principal_type: Some("User".into()),
        owner_principal_name: Some("bob".into()),
        ..Default::default()
    }
}

/// The table of rights: `key [rights] version request`.
const ROWS: &[Row] = rows! {
    0 [Write Topic "t"] 9 produce::ProduceRequest {
        acks: -1,
        timeout_ms: 1000,
        topic_data: some(produce::TopicProduceData {
            name: "t".into(),
            partition_data: some(produce::PartitionProduceData { index: 0, records: Some(batch(&["a"])) }),
            ..Default::default()
        }),
        ..Default::default()
    };
    1 [Read Topic "t"] 11 fetch::FetchRequest {
        topics: some(fetch::FetchTopic {
            topic: "t".into(),
            partitions: some(fetch::FetchPartition { partition_max_bytes: 100, ..Default::default() }),
            ..Default::default()
        }),
        ..Default::default()
    };
    2 [Describe Topic "t"] 5 list_offsets::ListOffsetsRequest {
        topics: some(list_offsets::ListOffsetsTopic { name: "t".into(), partitions: some(Default::default()) }),
        ..Default::default()
    };
    3 [Describe Topic "t"] 9 metadata::MetadataRequest {
        topics: Some(some(metadata::MetadataRequestTopic { name: Some("t".into()), ..Default::default() })),
        ..Default::default()
    };
    8 [Read Group "g", Read Topic "t"] 8 offset_commit::OffsetCommitRequest {
        group_id: "g".into(),
        topics: some(offset_commit::OffsetCommitRequestTopic {
            name: "t".into(),
            partitions: some(Default::default()),
            ..Default::default()
        }),
        ..Default::default()
    };
    9 [Describe Group "g", Describe Topic "t"] 7 offset_fetch::OffsetFetchRequest {
        group_id: "g".into(),
        topics: Some(some(offset_fetch::OffsetFetchRequestTopic { name: "t".into(), partition_indexes: some(0) })),
        ..Default::default()
    };
    10 [Describe Group "g"] 1 find_coordinator::FindCoordinatorRequest { key: "g".into(), ..Default::default() };
    10 [Describe TransactionalId "x"] 4 find_coordinator::FindCoordinatorRequest {
        key_type: 1,
        coordinator_keys: some("x".into()),
        ..Default::default()
    };
    11 [Read Group "g"] 5 join_group::JoinGroupRequest { group_id: "g".into(), ..Default::default() };
    12 [Read Group "g"] 3 heartbeat::HeartbeatRequest { group_id: "g".into(), ..Default::default() };
    13 [Read Group "g"] 3 leave_group::LeaveGroupRequest { group_id: "g".into(), ..Default::default() };
    14 [Read Group "g"] 3 sync_group::SyncGroupRequest { group_id: "g".into(), ..Default::default() };
    15 [Describe Group "g"] 4 describe_groups::DescribeGroupsRequest { groups: some("g".into()), ..Default::default() };
    19 [Create Topic "new"] 5 create_topics::CreateTopicsRequest {
        topics: some(create_topics::CreatableTopic {
            name: "new".into(),
            num_partitions: 1,
            replication_factor: 1,
            ..Default::default()
        }),
        validate_only: true,
        ..Default::default()
    };
    19 [Create Cluster CLUSTER] 4 create_topics::CreateTopicsRequest {
        topics: some(create_topics::CreatableTopic { name: "new".into(), ..Default::default() }),
        validate_only: true,
        ..Default::default()
    };
    20 [Delete Topic "t"] 5 delete_topics::DeleteTopicsRequest { topic_names: some("t".into()), ..Default::default() };
    21 [Delete Topic "t"] 1 delete_records::DeleteRecordsRequest {
        topics: some(delete_records::DeleteRecordsTopic { name: "t".into(), partitions: some(Default::default()) }),
        ..Default::default()
    };
    22 [IdempotentWrite Cluster CLUSTER] 3 init_producer_id::InitProducerIdRequest { transactional_id: None, ..Default::default() };
    22 [Write Topic "t"] 3 init_producer_id::InitProducerIdRequest { transactional_id: None, ..Default::default() };
    22 [Write TransactionalId "x"] 3 init_producer_id::InitProducerIdRequest {
        transactional_id: Some("x".into()),
        transaction_timeout_ms: 1000,
        ..Default::default()
    };
    23 [Describe Topic "t"] 3 offset_for_leader_epoch::OffsetForLeaderEpochRequest {
        topics: some(offset_for_leader_epoch::OffsetForLeaderTopic {
            topic: "t".into(),
            partitions: some(Default::default()),
        }),
        ..Default::default()
    };
    24 [Write TransactionalId "x", Write Topic "t"] 3 add_partitions_to_txn::AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: "x".into(),
        v3_and_below_topics: some(add_partitions_to_txn::AddPartitionsToTxnTopic {
            name: "t".into(),
            partitions: some(0),
        }),
        ..Default::default()
    };
    24 [ClusterAction Cluster CLUSTER] 4 add_partitions_to_txn::AddPartitionsToTxnRequest::default();
    25 [Write TransactionalId "x", Read Group "g"] 3 add_offsets_to_txn::AddOffsetsToTxnRequest {
        transactional_id: "x".into(),
        group_id: "g".into(),
        ..Default::default()
    };
    26 [Write TransactionalId "x"] 3 end_txn::EndTxnRequest { transactional_id: "x".into(), ..Default::default() };
    27 [ClusterAction Cluster CLUSTER] 1 write_txn_markers::WriteTxnMarkersRequest {
        markers: some(write_txn_markers::WritableTxnMarker {
            topics: some(write_txn_markers::WritableTxnMarkerTopic { name: "t".into(), partition_indexes: some(0) }),
            ..Default::default()
        }),
    };
    27 [Alter Cluster CLUSTER] 1 write_txn_markers::WriteTxnMarkersRequest {
        markers: some(write_txn_markers::WritableTxnMarker {
            topics: some(write_txn_markers::WritableTxnMarkerTopic { name: "t".into(), partition_indexes: some(0) }),
            ..Default::default()
        }),
    };
    28 [Write TransactionalId "x", Read Group "g", Read Topic "t"] 3 txn_offset_commit::TxnOffsetCommitRequest {
        transactional_id: "x".into(),
        group_id: "g".into(),
        topics: some(txn_offset_commit::TxnOffsetCommitRequestTopic {
            name: "t".into(),
            partitions: some(Default::default()),
            ..Default::default()
        }),
        ..Default::default()
    };
    29 [Describe Cluster CLUSTER] 2 describe_acls::DescribeAclsRequest {
        resource_type_filter: 1,
        pattern_type_filter: 1,
        operation: 1,
        permission_type: 1,
        ..Default::default()
    };
    30 [Alter Cluster CLUSTER] 2 create_acls::CreateAclsRequest { creations: some(create_acls::AclCreation {
        resource_type: 2,
        resource_name: "z".into(),
        resource_pattern_type: 3,
        principal: "User:z".into(),
        host: "*".into(),
        operation: 3,
        permission_type: 3,
    }) };
    31 [Alter Cluster CLUSTER] 2 delete_acls::DeleteAclsRequest { filters: some(delete_acls::DeleteAclsFilter {
        resource_type_filter: 2,
        resource_name_filter: Some("z".into()),
        pattern_type_filter: 3,
        operation: 1,
        permission_type: 1,
        ..Default::default()
    }) };
    32 [DescribeConfigs Topic "t"] 2 describe_configs::DescribeConfigsRequest {
        resources: some(describe_configs::DescribeConfigsResource {
            resource_type: 2,
            resource_name: "t".into(),
            ..Default::default()
        }),
        ..Default::default()
    };
    32 [DescribeConfigs Group "g"] 2 describe_configs::DescribeConfigsRequest {
        resources: some(describe_configs::DescribeConfigsResource {
            resource_type: 32,
            resource_name: "g".into(),
            ..Default::default()
        }),
        ..Default::default()
    };
    33 [AlterConfigs Topic "t"] 1 alter_configs::AlterConfigsRequest {
        resources: some(alter_configs::AlterConfigsResource {
            resource_type: 2,
            resource_name: "t".into(),
            ..Default::default()
        }),
        ..Default::default()
    };
    34 [Alter Cluster CLUSTER] 1 alter_replica_log_dirs::AlterReplicaLogDirsRequest {
        dirs: some(alter_replica_log_dirs::AlterReplicaLogDir {
            path: "/a".into(),
            topics: some(alter_replica_log_dirs::AlterReplicaLogDirTopic { name: "t".into(), partitions: some(0) }),
        }),
    };
    35 [Describe Cluster CLUSTER] 3 describe_log_dirs::DescribeLogDirsRequest::default();
    37 [Alter Topic "t"] 2 create_partitions::CreatePartitionsRequest {
        topics: some(create_partitions::CreatePartitionsTopic { name: "t".into(), count: 2, ..Default::default() }),
        validate_only: true,
        ..Default::default()
    };
    38 [CreateTokens User "User:bob"] 3 token();
    42 [Delete Group "g"] 1 delete_groups::DeleteGroupsRequest { groups_names: some("g".into()) };
    43 [Alter Cluster CLUSTER] 1 elect_leaders::ElectLeadersRequest::default();
    44 [AlterConfigs Cluster CLUSTER] 1 incremental_alter_configs::IncrementalAlterConfigsRequest {
        resources: some(incremental_alter_configs::AlterConfigsResource {
            resource_type: 4,
            resource_name: "1".into(),
            ..Default::default()
        }),
        ..Default::default()
    };
    45 [Alter Cluster CLUSTER] 0 alter_partition_reassignments::AlterPartitionReassignmentsRequest::default();
    46 [Describe Cluster CLUSTER] 0 list_partition_reassignments::ListPartitionReassignmentsRequest::default();
    47 [Read Topic "t", Delete Group "g"] 0 offset_delete::OffsetDeleteRequest {
        group_id: "g".into(),
        topics: some(offset_delete::OffsetDeleteRequestTopic {
            name: "t".into(),
            partitions: some(Default::default()),
        }),
    };
    48 [DescribeConfigs Cluster CLUSTER] 1 describe_client_quotas::DescribeClientQuotasRequest::default();
    49 [AlterConfigs Cluster CLUSTER] 1 alter_client_quotas::AlterClientQuotasRequest {
        entries: some(alter_client_quotas::EntryData {
            entity: some(alter_client_quotas::EntityData { entity_type: "user".into(), entity_name: None }),
            ..Default::default()
        }),
        ..Default::default()
    };
    50 [Describe Cluster CLUSTER] 0 describe_user_scram_credentials::DescribeUserScramCredentialsRequest::default();
    51 [Alter Cluster CLUSTER] 0 alter_user_scram_credentials::AlterUserScramCredentialsRequest {
        deletions: some(alter_user_scram_credentials::ScramCredentialDeletion { name: "bob".into(), mechanism: 1 }),
        ..Default::default()
    };
    55 [Describe Cluster CLUSTER] 1 describe_quorum::DescribeQuorumRequest::default();
    61 [Read Topic "t"] 0 describe_producers::DescribeProducersRequest {
        topics: some(describe_producers::TopicRequest { name: "t".into(), partition_indexes: some(0) }),
    };
    65 [Describe TransactionalId "x"] 0 describe_transactions::DescribeTransactionsRequest {
        transactional_ids: some("x".into()),
    };
    68 [Read Group "g", Describe Topic "t"] 1 consumer_group_heartbeat::ConsumerGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: "m".into(),
        rebalance_timeout_ms: 1000,
        subscribed_topic_names: Some(some("t".into())),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    69 [Describe Group "g"] 1 consumer_group_describe::ConsumerGroupDescribeRequest {
        group_ids: some("g".into()),
        ..Default::default()
    };
    74 [DescribeConfigs Cluster CLUSTER] 1 list_config_resources::ListConfigResourcesRequest::default();
    75 [Describe Topic "t"] 0 describe_topic_partitions::DescribeTopicPartitionsRequest {
        topics: some(describe_topic_partitions::TopicRequest { name: "t".into() }),
        response_partition_limit: 10,
        ..Default::default()
    };
    76 [Read Group "g", Describe Topic "t"] 1 share_group_heartbeat::ShareGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: "m".into(),
        subscribed_topic_names: Some(some("t".into())),
        ..Default::default()
    };
    77 [Describe Group "g"] 1 share_group_describe::ShareGroupDescribeRequest {
        group_ids: some("g".into()),
        ..Default::default()
    };
    78 [Read Group "g"] 1 share_fetch::ShareFetchRequest {
        group_id: Some("g".into()),
        member_id: Some("m".into()),
        ..Default::default()
    };
    79 [Read Group "g"] 1 share_acknowledge::ShareAcknowledgeRequest {
        group_id: Some("g".into()),
        member_id: Some("m".into()),
        ..Default::default()
    };
    64 [Alter Cluster CLUSTER] 0 unregister_broker::UnregisterBrokerRequest::default();
    57 [Alter Cluster CLUSTER] 0 update_features::UpdateFeaturesRequest::default();
    80 [Alter Cluster CLUSTER] 0 add_raft_voter::AddRaftVoterRequest::default();
    81 [Alter Cluster CLUSTER] 0 remove_raft_voter::RemoveRaftVoterRequest::default();
    83 [ClusterAction Cluster CLUSTER] 0 initialize_share_group_state::InitializeShareGroupStateRequest {
        group_id: "g".into(),
        topics: some(initialize_share_group_state::InitializeStateData { partitions: some(Default::default()), ..Default::default() }),
    };
    84 [ClusterAction Cluster CLUSTER] 0 read_share_group_state::ReadShareGroupStateRequest {
        group_id: "g".into(),
        topics: some(read_share_group_state::ReadStateData { partitions: some(Default::default()), ..Default::default() }),
    };
    85 [ClusterAction Cluster CLUSTER] 0 write_share_group_state::WriteShareGroupStateRequest {
        group_id: "g".into(),
        topics: some(write_share_group_state::WriteStateData { partitions: some(Default::default()), ..Default::default() }),
    };
    86 [ClusterAction Cluster CLUSTER] 0 delete_share_group_state::DeleteShareGroupStateRequest {
        group_id: "g".into(),
        topics: some(delete_share_group_state::DeleteStateData { partitions: some(Default::default()), ..Default::default() }),
    };
    87 [ClusterAction Cluster CLUSTER] 0 read_share_group_state_summary::ReadShareGroupStateSummaryRequest {
        group_id: "g".into(),
        topics: some(read_share_group_state_summary::ReadStateSummaryData { partitions: some(Default::default()), ..Default::default() }),
    };
    88 [Read Group "g", Describe Topic "t"] 1 streams_group_heartbeat::StreamsGroupHeartbeatRequest {
        group_id: "g".into(),
        member_id: "m".into(),
        rebalance_timeout_ms: 1000,
        topology: Some(streams_group_heartbeat::Topology {
            subtopologies: some(streams_group_heartbeat::Subtopology { source_topics: some("t".into()), ..Default::default() }),
            ..Default::default()
        }),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        ..Default::default()
    };
    89 [Describe Group "g"] 1 streams_group_describe::StreamsGroupDescribeRequest {
        group_ids: some("g".into()),
        ..Default::default()
    };
    90 [Describe Group "g"] 1 describe_share_group_offsets::DescribeShareGroupOffsetsRequest {
        groups: some(describe_share_group_offsets::DescribeShareGroupOffsetsRequestGroup {
            group_id: "g".into(),
            topics: None,
        }),
    };
    91 [Read Group "g", Read Topic "t"] 0 alter_share_group_offsets::AlterShareGroupOffsetsRequest {
        group_id: "g".into(),
        topics: some(alter_share_group_offsets::AlterShareGroupOffsetsRequestTopic {
            topic_name: "t".into(),
            partitions: some(Default::default()),
        }),
    };
    92 [Delete Group "g", Read Topic "t"] 0 delete_share_group_offsets::DeleteShareGroupOffsetsRequest {
        group_id: "g".into(),
        topics: some(delete_share_group_offsets::DeleteShareGroupOffsetsRequestTopic { topic_name: "t".into() }),
    };
    20005 [ClusterAction Cluster CLUSTER] 0 mirror_records::MirrorRecordsRequest::default();
    20007 [Describe Cluster CLUSTER] 0 backup::BackupRequest::default();
    20007 [Alter Cluster CLUSTER] 0 backup::BackupRequest { step: backup::SYNC, ..Default::default() };
    20007 [ClusterAction Cluster CLUSTER] 0 backup::BackupRequest { step: backup::ABANDON, ..Default::default() };
};

const DENIED: &str = "AUTHORIZATION_FAILED";

/// Kafka's error for a request that lacks this right, and has those before it in its row.
fn denial(key: i16, (_, resource_type, _): Right) -> String {
    let of = match (key, resource_type) {
        // These two take either of two rights, and have one error for both.
        (19, _) => "TOPIC",
        (22, ResourceType::Topic) => "CLUSTER",
        // The group is checked first. Its right is given last, as the response for an unknown group has no topics.
        (47, _) => "GROUP",
        (_, ResourceType::User) => "DELEGATION_TOKEN",
        _ => resource_type.name(),
    };
    format!("{of}_{DENIED}")
}

fn implied_by(operation: Operation) -> Option<Operation> {
    match operation {
        Operation::Read | Operation::Write | Operation::Delete | Operation::Alter => {
            Some(Operation::Describe)
        }
        Operation::AlterConfigs => Some(Operation::DescribeConfigs),
        _ => None,
    }
}

#[test]
fn every_api_is_denied_without_its_rights_and_works_with_them_alone() {
    let mut complaints = Vec::new();
    for row in ROWS {
        let name = crate::codec::served(row.key).expect("the row is served").name;
        let mut harness = guarded();
        for (given, right) in row.needs.iter().enumerate() {
            let response = (row.ask)(&mut harness);
            if !response.contains(&denial(row.key, *right)) {
                complaints.push(format!("{name} with only {given} of its rights: {response}"));
            }
            // A right implies a weaker one, so a row of the gate that asked only for that would pass the rest.
            let (operation, resource_type, resource) = *right;
            if let Some(weaker) = implied_by(operation) {
                allow(&mut harness, (weaker, resource_type, resource));
                let response = (row.ask)(&mut harness);
                if !response.contains(&denial(row.key, *right)) {
                    complaints.push(format!(
                        "{name} with {weaker} in place of {operation}: {response}"
                    ));
                }
            }
            allow(&mut harness, *right);
        }
        let response = (row.ask)(&mut harness);
        if response.contains(DENIED) {
            complaints.push(format!("{name} with {:?}: {response}", row.needs));
        }
    }
    assert!(complaints.is_empty(), "{}", complaints.join("\n"));
}

/// Fails for an API without a row here. If it needs no rights, it has to be in the list below.
#[test]
fn every_served_api_has_its_row() {
    // ApiVersions, logins, clients' metrics, lists that leave out what a client may not see, and tokens, which belong
    // to their owners.
    let without = [16, 17, 18, 36, 39, 40, 41, 60, 66, 71, 72];
    let missing: Vec<&str> = SERVED
        .iter()
        .filter(|api| !without.contains(&api.key) && !ROWS.iter().any(|row| row.key == api.key))
        .map(|api| api.name)
        .collect();
    assert_eq!(missing, [] as [&str; 0]);
}

#[test]
fn nothing_of_a_topic_that_may_not_be_seen_is_in_any_response() {
    let mut harness = guarded();
    allow(&mut harness, (Operation::Read, ResourceType::Topic, "t"));
    allow(&mut harness, (Operation::All, ResourceType::Group, "g"));
    let commit = |name: &'static str| offset_commit::OffsetCommitRequest {
        group_id: "g".into(),
        topics: vec![offset_commit::OffsetCommitRequestTopic {
            name: name.into(),
            partitions: vec![Default::default()],
            ..Default::default()
        }],
        ..Default::default()
    };
    harness.call(5, &commit("t"));
    harness.call(5, &commit("hidden-away"));
    let id = harness.state_machines.node.topic_id("hidden-away").0;
    let all = metadata::MetadataRequest {
        topics: None,
        ..Default::default()
    };
    let seen = ask(&mut harness, 9, &all);
    assert!(seen.contains("\"t\"") && !seen.contains("hidden-away"), "{seen}");
    let by_id = metadata::MetadataRequest {
        topics: Some(vec![metadata::MetadataRequestTopic {
            topic_id: id,
            ..Default::default()
        }]),
        ..Default::default()
    };
    let responses = [
        ask(&mut harness, 12, &by_id),
        ask(
            &mut harness,
            0,
            &metadata::MetadataRequest {
                topics: Some(Vec::new()),
                ..Default::default()
            },
        ),
        ask(
            &mut harness,
            7,
            &offset_fetch::OffsetFetchRequest {
                group_id: "g".into(),
                topics: None,
                ..Default::default()
            },
        ),
        ask(
            &mut harness,
            8,
            &offset_fetch::OffsetFetchRequest {
                groups: vec![offset_fetch::OffsetFetchRequestGroup {
                    group_id: "g".into(),
                    topics: None,
                    ..Default::default()
                }],
                ..Default::default()
            },
        ),
        ask(
            &mut harness,
            0,
            &describe_topic_partitions::DescribeTopicPartitionsRequest {
                response_partition_limit: 1,
                ..Default::default()
            },
        ),
        ask(
            &mut harness,
            6,
            &delete_topics::DeleteTopicsRequest {
                topics: vec![delete_topics::DeleteTopicState {
                    name: None,
                    topic_id: id,
                }],
                ..Default::default()
            },
        ),
        ask(
            &mut harness,
            2,
            &describe_cluster::DescribeClusterRequest {
                endpoint_type: 1,
                ..Default::default()
            },
        ),
        ask(
            &mut harness,
            3,
            &describe_log_dirs::DescribeLogDirsRequest { topics: None },
        ),
        ask(
            &mut harness,
            1,
            &list_config_resources::ListConfigResourcesRequest::default(),
        ),
    ];
    for response in responses {
        assert!(!response.contains("hidden-away"), "{response}");
    }
    let unknown = metadata::MetadataRequest {
        topics: Some(vec![metadata::MetadataRequestTopic {
            topic_id: Uuid([9; 16]),
            ..Default::default()
        }]),
        ..Default::default()
    };
    assert!(
        ask(&mut harness, 12, &unknown).contains("UNKNOWN_TOPIC_ID"),
        "ids are no secret"
    );
}

/// The rows that let a request pass, and hide parts of its response.
#[test]
fn groups_and_transactions_show_only_what_may_be_seen() {
    let mut harness = guarded();
    let topics = || Some(some(Str::from("hidden-away")));
    let consumer = consumer_group_heartbeat::ConsumerGroupHeartbeatRequest {
        group_id: "consumers".into(),
        member_id: "m".into(),
        rebalance_timeout_ms: 1000,
        subscribed_topic_names: topics(),
        topic_partitions: Some(Vec::new()),
        ..Default::default()
    };
    harness.call(1, &consumer);
    let sharer = share_group_heartbeat::ShareGroupHeartbeatRequest {
        group_id: "sharers".into(),
        member_id: "m".into(),
        subscribed_topic_names: topics(),
        ..Default::default()
    };
    harness.call(1, &sharer);
    let part = streams_group_heartbeat::Subtopology {
        subtopology_id: "0".into(),
        source_topics: some("hidden-away".into()),
        ..Default::default()
    };
    let streamer = streams_group_heartbeat::StreamsGroupHeartbeatRequest {
        group_id: "streamers".into(),
        member_id: "m".into(),
        rebalance_timeout_ms: 1000,
        topology: Some(streams_group_heartbeat::Topology {
            subtopologies: some(part),
            ..Default::default()
        }),
        active_tasks: Some(Vec::new()),
        standby_tasks: Some(Vec::new()),
        warmup_tasks: Some(Vec::new()),
        ..Default::default()
    };
    harness.call(1, &streamer);
    let producer = super::transactions::init(&mut harness);
    super::transactions::add(&mut harness, producer, &[0]);

    let lists = |harness: &mut Harness| {
        let groups = ask(harness, 4, &list_groups::ListGroupsRequest::default());
        let transactions = ask(harness, 0, &list_transactions::ListTransactionsRequest::default());
        [groups.contains("consumers"), transactions.contains("\"x\"")]
    };
    assert_eq!(lists(&mut harness), [false; 2]);
    allow(&mut harness, (Operation::Describe, ResourceType::Group, "*"));
    allow(
        &mut harness,
        (Operation::Describe, ResourceType::TransactionalId, "x"),
    );
    assert_eq!(lists(&mut harness), [true; 2]);

    let consumers = consumer_group_describe::ConsumerGroupDescribeRequest {
        group_ids: some("consumers".into()),
        ..Default::default()
    };
    let sharers = share_group_describe::ShareGroupDescribeRequest {
        group_ids: some("sharers".into()),
        ..Default::default()
    };
    let streamers = streams_group_describe::StreamsGroupDescribeRequest {
        group_ids: some("streamers".into()),
        ..Default::default()
    };
    let transactions = describe_transactions::DescribeTransactionsRequest {
        transactional_ids: some("x".into()),
    };
    let topics_seen = |harness: &mut Harness| {
        [
            ask(harness, 1, &consumers).contains("hidden-away"),
            ask(harness, 1, &sharers).contains("hidden-away"),
            ask(harness, 1, &streamers).contains("hidden-away"),
            ask(harness, 0, &transactions).contains("\"t\""),
        ]
    };
    assert_eq!(topics_seen(&mut harness), [false; 4]);
    allow(&mut harness, (Operation::Describe, ResourceType::Topic, "*"));
    assert_eq!(topics_seen(&mut harness), [true; 4]);
}

#[test]
fn authorized_operations_are_reported_as_a_bit_field() {
    let mut harness = guarded();
    allow(&mut harness, (Operation::Read, ResourceType::Topic, "t"));
    let request = metadata::MetadataRequest {
        topics: Some(vec![metadata::MetadataRequestTopic {
            name: Some("t".into()),
            ..Default::default()
        }]),
        include_topic_authorized_operations: true,
        include_cluster_authorized_operations: true,
        ..Default::default()
    };
    let sequence = harness.send_as(ALICE, "test", 8, &request);
    let Some(Response::Metadata(response)) = harness.take_response(sequence) else {
        panic!("another answer")
    };
    // READ is 3, DESCRIBE is 8.
    assert_eq!(response.topics[0].topic_authorized_operations, 1 << 3 | 1 << 8);
    assert_eq!(response.cluster_authorized_operations, 0);
}

#[test]
fn a_new_rule_applies_to_the_very_next_request() {
    let mut harness = guarded();
    let ask_for_t = |harness: &mut Harness| {
        ask(
            harness,
            2,
            &list_offsets::ListOffsetsRequest {
                topics: vec![list_offsets::ListOffsetsTopic {
                    name: "t".into(),
                    partitions: vec![Default::default()],
                }],
                ..Default::default()
            },
        )
    };
    assert!(ask_for_t(&mut harness).contains(DENIED));
    allow(&mut harness, (Operation::Describe, ResourceType::Topic, "t"));
    assert!(!ask_for_t(&mut harness).contains(DENIED));
    let all = delete_acls::DeleteAclsFilter {
        resource_type_filter: 1,
        pattern_type_filter: 1,
        operation: 1,
        permission_type: 1,
        resource_name_filter: None,
        principal_filter: None,
        host_filter: None,
    };
    harness.call(2, &delete_acls::DeleteAclsRequest { filters: vec![all] });
    assert!(ask_for_t(&mut harness).contains(DENIED));
}

#[test]
fn a_client_that_claims_to_be_a_replica_needs_the_rights_of_a_broker() {
    // CVE-2018-1288.
    let mut harness = guarded();
    allow(&mut harness, (Operation::Read, ResourceType::Topic, "t"));
    let fetch = |replica_id| fetch::FetchRequest {
        replica_id,
        topics: vec![fetch::FetchTopic {
            topic: "t".into(),
            partitions: vec![Default::default()],
            ..Default::default()
        }],
        ..Default::default()
    };
    assert!(!ask(&mut harness, 11, &fetch(-1)).contains(DENIED));
    assert!(ask(&mut harness, 11, &fetch(2)).contains(DENIED));
}

/// CVE-2026-112375: the response would tell a client without any right which values are valid, or which files exist.
#[test]
fn without_the_right_a_good_and_a_bad_setting_get_the_same_response() {
    let mut harness = guarded();
    let settings = [
        ("log.retention.ms", "1"),
        ("log.retention.ms", "x"),
        ("listener.name.ssl.ssl.keystore.location", "/nowhere"),
    ];
    let responses = settings.map(|(name, value)| {
        let resource = alter_configs::AlterConfigsResource {
            resource_type: 4,
            resource_name: "1".into(),
            configs: some(alter_configs::AlterableConfig {
                name: name.into(),
                value: Some(value.into()),
            }),
        };
        let request = alter_configs::AlterConfigsRequest {
            resources: some(resource),
            validate_only: false,
        };
        ask(&mut harness, 1, &request)
    });
    assert!(
        responses
            .iter()
            .all(|response| response.contains(DENIED) && *response == responses[0]),
        "{responses:?}"
    );
}

#[test]
fn a_setting_needs_the_rights_that_the_broker_would_use_for_it() {
    use Operation::{AlterConfigs, ClusterAction, Create, Delete, Read, Write};
    use ResourceType::{Cluster, Group, Topic};
    const DEAD_LETTERS: &str = "errors.deadletterqueue.topic.name";

    let edit = |resource_type, resource: &str, name: &str, value: &str| {
        let resource = incremental_alter_configs::AlterConfigsResource {
            resource_type,
            resource_name: resource.into(),
            configs: some(incremental_alter_configs::AlterableConfig {
                name: name.into(),
                config_operation: 0,
                value: Some(value.into()),
            }),
        };
        incremental_alter_configs::IncrementalAlterConfigsRequest {
            resources: some(resource),
            validate_only: false,
        }
    };
    let replace = |resource_type, resource: &str, name: &str, value: &str| {
        let resource = alter_configs::AlterConfigsResource {
            resource_type,
            resource_name: resource.into(),
            configs: some(alter_configs::AlterableConfig {
                name: name.into(),
                value: Some(value.into()),
            }),
        };
        alter_configs::AlterConfigsRequest {
            resources: some(resource),
            validate_only: false,
        }
    };
    let mut harness = guarded();
    let harness = &mut harness;
    allow(harness, (AlterConfigs, Group, "g"));
    allow(harness, (AlterConfigs, Topic, "t"));
    allow(harness, (AlterConfigs, Cluster, CLUSTER));
    allow(harness, (Create, Cluster, CLUSTER));

    // What somebody else has stored can be written back.
    harness.call(1, &edit(32, "g", DEAD_LETTERS, "dlq.stored"));
    let response = ask(harness, 2, &replace(32, "g", DEAD_LETTERS, "dlq.stored"));
    assert!(response.contains("NONE"), "{response}");

    let topic = create_topics::CreatableTopic {
        name: "new".into(),
        num_partitions: 1,
        replication_factor: 1,
        configs: some(create_topics::CreatableTopicConfig {
            name: "klamm.table".into(),
            value: Some("append".into()),
        }),
        ..Default::default()
    };
    let create = create_topics::CreateTopicsRequest {
        topics: some(topic),
        timeout_ms: 1_000,
        ..Default::default()
    };
    let response = ask(harness, 7, &create);
    assert!(response.contains("needs READ on the topic new"), "{response}");

    let copies = "errors.deadletterqueue.copy.record.enable";
    for (resource_type, resource, name, value, right) in [
        (32, "g", copies, "TRUE", (Write, Topic, "dlq.stored")),
        (32, "g", DEAD_LETTERS, " dlq.other", (Write, Topic, "dlq.other")),
        (2, "t", "klamm.table", "upsert", (Read, Topic, "t")),
        (2, "t", "klamm.mirror.rewind", "1:0", (Delete, Topic, "t")),
        (
            4,
            "",
            "klamm.standby.link",
            "x",
            (ClusterAction, Cluster, CLUSTER),
        ),
    ] {
        let needs = format!("Setting {name} needs {}", right.0.name());
        let edit = edit(resource_type, resource, name, value);
        let replace = replace(resource_type, resource, name, value);
        for response in [ask(harness, 1, &edit), ask(harness, 2, &replace)] {
            assert!(
                response.contains(DENIED) && response.contains(&needs),
                "{response}"
            );
        }
        allow(harness, right);
        let response = ask(harness, 1, &edit);
        assert!(!response.contains(DENIED), "{response}");
    }
}

#[test]
fn only_super_users_change_the_passwords_of_super_users() {
    let mut harness = guarded();
    allow(&mut harness, (Operation::Alter, ResourceType::Cluster, CLUSTER));
    let upsert = |user: &'static str| alter_user_scram_credentials::AlterUserScramCredentialsRequest {
        upsertions: vec![alter_user_scram_credentials::ScramCredentialUpsertion {
            name: Str::from(user),
            mechanism: 1,
            iterations: 4096,
            salt: bytes::Bytes::from_static(b"salt"),
            salted_password: bytes::Bytes::from_static(b"salted"),
        }],
        ..Default::default()
    };
    assert!(ask(&mut harness, 0, &upsert("ANONYMOUS")).contains(DENIED));
    assert!(!ask(&mut harness, 0, &upsert("bob")).contains(DENIED));
}

/// Of a batch that inflates to much, the gate sees only the header.
#[test]
fn a_transactional_produce_needs_its_right_however_large_its_batches_are() {
    let mut harness = guarded();
    allow(&mut harness, (Operation::Write, ResourceType::Topic, "t"));
    let mut large = BatchBuilder::new(Compression::Gzip);
    large.producer(1, 0, 0).transactional();
    large.append(1_700_000_000_000, None, Some(&vec![0; 1 << 20]));
    let partition = produce::PartitionProduceData {
        index: 0,
        records: Some(large.finish().to_bytes().into()),
    };
    let request = produce::ProduceRequest {
        transactional_id: Some("x".into()),
        acks: -1,
        timeout_ms: 1000,
        topic_data: vec![produce::TopicProduceData {
            name: "t".into(),
            partition_data: vec![partition],
            ..Default::default()
        }],
    };
    let response = ask(&mut harness, 9, &request);
    assert!(
        response.contains("TRANSACTIONAL_ID_AUTHORIZATION_FAILED"),
        "{response}"
    );
}

#[test]
fn an_owner_of_tokens_is_a_user_and_has_a_thousand_of_them_at_most() {
    let mut harness = guarded();
    let group = create_delegation_token::CreateDelegationTokenRequest {
        owner_principal_type: Some("Group".into()),
        ..token()
    };
    assert!(ask(&mut harness, 3, &group).contains("INVALID_PRINCIPAL_TYPE"));
    let own = create_delegation_token::CreateDelegationTokenRequest {
        max_lifetime_ms: 5_000,
        ..Default::default()
    };
    for _ in 0..1000 {
        assert!(ask(&mut harness, 3, &own).contains("NONE"));
    }
    assert!(ask(&mut harness, 3, &own).contains("POLICY_VIOLATION"));
    harness.pass_ms(5_000);
    assert!(
        ask(&mut harness, 3, &own).contains("NONE"),
        "the others have ended"
    );
}
