//! The gate applies the access rules. It removes what a client may not see or do from a request before the handler gets
//! it, and afterwards adds an error entry for each removed item, with Kafka's error code.
//!
//! So handlers need no access rules. The exception is Fetch, whose session has more topics than the request
//! ([`Visitor::may_read`]). [`check`] has to list every API, or it does not compile. Names are checked before any
//! lookup: a client that may not see a topic does not learn whether it exists.
//!
//! Without an authorizer, none of this runs. Changes beyond a client's quota are removed in the same way ([`quota`]).

mod changes;
mod cluster;
mod finish;
mod groups;
mod passage;
pub(crate) mod quota;
mod share;
mod streams;
mod topics;
mod transactions;
mod visitor;

pub(crate) use changes::Audited;
pub(crate) use passage::{Finish, Passage, TakenOut};
pub(crate) use visitor::{CLUSTER_OPERATIONS, OPERATIONS_NOT_ASKED, TOPIC_OPERATIONS, Visitor, may_create};

use crate::connection::Caller;
use crate::context::Context;
use crate::router::Request;

/// Applies the access rules to a request.
pub(crate) fn check(cx: &Context, caller: &Caller, request: Request) -> Passage {
    let Some(visitor) = Visitor::new(cx, caller) else {
        return Passage::Open(request);
    };
    let visitor = visitor.asking(&request);
    match request {
        Request::Rest(_) => unreachable!("a rest is unpacked before the gate"),
        // Every client may send these. The handler of Fetch checks the rights itself.
        Request::ApiVersions(_)
        | Request::UnsupportedApiVersions
        | Request::SaslHandshake(_)
        | Request::SaslAuthenticate(_)
        | Request::Fetch(_)
        | Request::GetTelemetrySubscriptions(_)
        | Request::PushTelemetry(_)
        // Here the rights depend on the token, so the handler checks them.
        | Request::CreateDelegationToken(_)
        | Request::RenewDelegationToken(_)
        | Request::ExpireDelegationToken(_)
        | Request::DescribeDelegationToken(_) => Passage::Open(request),

        Request::Node(request) => cluster::between_nodes(&visitor, request),

        Request::Produce(call) => topics::produce(&visitor, call),
        Request::ListOffsets(request) => topics::list_offsets(&visitor, request),
        Request::Metadata(request) => topics::metadata(&visitor, request),
        Request::CreateTopics(request) => topics::create_topics(&visitor, request),
        Request::DeleteTopics(request) => topics::delete_topics(&visitor, request),
        Request::DeleteRecords(request) => topics::delete_records(&visitor, request),
        Request::CreatePartitions(request) => topics::create_partitions(&visitor, request),
        Request::OffsetForLeaderEpoch(request) => topics::leader_epochs(&visitor, request),
        Request::DescribeProducers(request) => topics::describe_producers(&visitor, request),
        Request::DescribeTopicPartitions(request) => topics::describe_partitions(&visitor, request),

        Request::OffsetCommit(request) => groups::commit(&visitor, request),
        Request::OffsetFetch(request) => groups::fetch(&visitor, request),
        Request::OffsetDelete(request) => groups::delete_offsets(&visitor, request),
        Request::FindCoordinator(request) => groups::find_coordinator(&visitor, request),
        Request::JoinGroup(request) => groups::join(&visitor, request),
        Request::SyncGroup(request) => groups::sync(&visitor, request),
        Request::Heartbeat(request) => groups::heartbeat(&visitor, request),
        Request::LeaveGroup(request) => groups::leave(&visitor, request),
        Request::DescribeGroups(request) => groups::describe(&visitor, request),
        Request::ListGroups(request) => groups::list(&visitor, request),
        Request::DeleteGroups(request) => groups::delete(&visitor, request),

        Request::ConsumerGroupHeartbeat(request) => groups::consumer_heartbeat(&visitor, request),
        Request::ConsumerGroupDescribe(request) => groups::describe_consumers(&visitor, request),

        Request::ShareGroupHeartbeat(request) => share::heartbeat(&visitor, request),
        Request::ShareGroupDescribe(request) => share::describe(&visitor, request),
        Request::ShareFetch(request) => share::fetch(&visitor, request),
        Request::ShareAcknowledge(request) => share::acknowledge(&visitor, request),
        Request::DescribeShareGroupOffsets(request) => share::describe_offsets(&visitor, request),
        Request::AlterShareGroupOffsets(request) => share::alter_offsets(&visitor, request),
        Request::DeleteShareGroupOffsets(request) => share::delete_offsets(&visitor, request),
        Request::StreamsGroupHeartbeat(request) => streams::heartbeat(&visitor, request),
        Request::StreamsGroupDescribe(request) => streams::describe(&visitor, request),
        Request::InitializeShareGroupState(_)
        | Request::ReadShareGroupState(_)
        | Request::WriteShareGroupState(_)
        | Request::DeleteShareGroupState(_)
        | Request::ReadShareGroupStateSummary(_) => share::states(&visitor, request),

        Request::InitProducerId(request) => transactions::init_producer_id(&visitor, request),
        Request::AddPartitionsToTxn(request) => transactions::add_partitions(&visitor, request),
        Request::AddOffsetsToTxn(request) => transactions::add_offsets(&visitor, request),
        Request::EndTxn(request) => transactions::end(&visitor, request),
        Request::WriteTxnMarkers(request) => transactions::write_markers(&visitor, request),
        Request::TxnOffsetCommit(request) => transactions::commit_offsets(&visitor, request),
        Request::DescribeTransactions(request) => transactions::describe(&visitor, request),
        Request::ListTransactions(request) => transactions::list(&visitor, request),

        Request::MirrorRecords(call) => cluster::mirror_records(&visitor, call),
        Request::Backup(request) => cluster::backup(&visitor, request),
        Request::DescribeCluster(request) => cluster::describe(&visitor, request),
        Request::DescribeQuorum(request) => cluster::describe_quorum(&visitor, request),
        Request::AddRaftVoter(request) => cluster::add_voter(&visitor, request),
        Request::UnregisterBroker(request) => cluster::unregister_broker(&visitor, request),
        Request::UpdateFeatures(request) => cluster::update_features(&visitor, request),
        Request::RemoveRaftVoter(request) => cluster::remove_voter(&visitor, request),
        Request::ElectLeaders(request) => cluster::elect_leaders(&visitor, request),
        Request::AlterPartitionReassignments(request) => cluster::reassign(&visitor, request),
        Request::ListPartitionReassignments(request) => cluster::reassignments(&visitor, request),
        Request::AlterReplicaLogDirs(request) => cluster::alter_log_dirs(&visitor, request),
        Request::DescribeLogDirs(request) => cluster::log_dirs(&visitor, request),
        Request::DescribeConfigs(request) => cluster::describe_configs(&visitor, request),
        Request::AlterConfigs(request) => cluster::alter_configs(&visitor, request),
        Request::IncrementalAlterConfigs(request) => cluster::edit_configs(&visitor, request),
        Request::ListConfigResources(request) => cluster::list_config_resources(&visitor, request),
        Request::DescribeAcls(request) => cluster::describe_acls(&visitor, request),
        Request::CreateAcls(request) => cluster::create_acls(&visitor, request),
        Request::DeleteAcls(request) => cluster::delete_acls(&visitor, request),
        Request::DescribeClientQuotas(request) => cluster::describe_quotas(&visitor, request),
        Request::AlterClientQuotas(request) => cluster::alter_quotas(&visitor, request),
        Request::DescribeUserScramCredentials(request) => cluster::describe_credentials(&visitor, request),
        Request::AlterUserScramCredentials(request) => cluster::alter_credentials(&visitor, request),
    }
}
