//! The rights that each API needs, and what a client gets that lacks them.
//!
//! A row names an API, and has up to three clauses. They apply in this order:
//!
//! | clause | meaning |
//! |---|---|
//! | `needs(RIGHTS) else { FIELDS }` | Without one of the rights, the client gets a response with these fields, and no handler is called. |
//! | `each(LIST) needs(RIGHT) else { FIELDS } => FILTER` | An `item` of the list without the right is taken out, and the response gets an entry with these fields. |
//! | `then(AUTHORIZATION)` | A function decides the rest. |
//!
//! `code` is the error for the first right that is missing. Fields that are not named have their defaults.

use klamm_client::admin::QueueResource;
use klamm_protocol::{ErrorCode, Str};
use klamm_security::acl::Operation::{
    Alter, AlterConfigs, ClusterAction, Delete, Describe, DescribeConfigs, Read, Write,
};
use klamm_security::acl::{CLUSTER, ResourceType};

use super::authorization::{Authorization, DeniedEntries, ResponseFilter};
use super::request_context::{OPERATIONS_OMITTED, RequestContext, message};
use super::{cluster, groups, settings, share, streams, topics, transactions};
use crate::codec::{Request, Response};
use crate::job::health::HealthQuery;

/// Turns the rows into a `match`, so a missing one does not compile. Ordinary arms may come first.
macro_rules! table {
    (
        |$client:ident, $request:ident, $item:ident, $code:ident| { $($other:pat => $otherwise:expr,)* }
        $($api:ident
            $(needs($($right:expr),+) else { $($field:ident: $value:expr),* $(,)? })?
            $(each($list:ident) needs($item_right:expr) else { $($item_field:ident: $item_value:expr),* $(,)? } => $finish:ident)?
            $(then($authorization:expr))?;
        )*
    ) => {
        #[allow(unreachable_code, unused_mut, reason = "a row has only some of the clauses")]
        match $request {
            $($other => $otherwise,)*
            $(Request::$api(mut $request) => {
                $(if let Some($code) = None$(.or_else(|| $right.err()))+ {
                    let mut response = default_response(Response::$api);
                    $(response.$field = $value;)*
                    return Authorization::deny(response);
                })?
                $(let denied_entries = take_denied(
                    DeniedEntries::$api,
                    &mut $request.$list,
                    &|$item| $item_right,
                    &|$item, $code, entry| { $(entry.$item_field = $item_value;)* },
                );
                return Authorization::Filter(Request::$api($request), $finish(denied_entries));)?
                $(return $authorization;)?
                Authorization::Allow(Request::$api($request))
            })*
        }
    };
}

/// Applies the row of a request's API.
pub(super) fn apply(client: &RequestContext<'_>, request: Request) -> Authorization {
    let cluster = |operation| client.require(operation, ResourceType::Cluster, CLUSTER);
    let topic = |operation, name: &str| client.require(operation, ResourceType::Topic, name);
    let group = |operation, id: &str| client.require(operation, ResourceType::Group, id);
    let transaction = |operation, id: &str| client.require(operation, ResourceType::TransactionalId, id);
    let settings_of = |resource_type: i8, name: &str| match resource_type {
        2 => topic(DescribeConfigs, name),
        32 => group(DescribeConfigs, name),
        // The same rights as for the group's offsets.
        QueueResource::TYPE => match QueueResource::parse(name) {
            Some(queue) => group(Describe, queue.group).and_then(|()| topic(Describe, queue.topic)),
            None => cluster(DescribeConfigs),
        },
        HealthQuery::PROBLEMS => cluster(Describe),
        HealthQuery::LAG_CAUSES => group(Describe, name),
        _ => cluster(DescribeConfigs),
    };
    // For fields that older versions of a response lack.
    let message_since = |version, code| message(code).filter(|_| client.version >= version);
    let code_since = |version, code| {
        if client.version >= version {
            code
        } else {
            ErrorCode::NONE
        }
    };
    let add = ResponseFilter::Add;
    let hide = |denied_entries| ResponseFilter::Hide(client.keep(), denied_entries);

    table! {
        |client, request, item, code| {
            Request::Rest(_) => unreachable!("a rest is unpacked before the gate"),
            // Every client may send these. The handler of Fetch checks the rights itself.
            open @ (Request::ApiVersions(_)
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
            | Request::DescribeDelegationToken(_)) => Authorization::Allow(open),
            states @ (Request::InitializeShareGroupState(_)
            | Request::ReadShareGroupState(_)
            | Request::WriteShareGroupState(_)
            | Request::DeleteShareGroupState(_)
            | Request::ReadShareGroupStateSummary(_)) => share::states(client, states),
        }

        // ---- topics

        Produce then(topics::produce(client, request));
        Metadata then(topics::metadata(client, request));
        CreateTopics then(topics::create_topics(client, request));
        DeleteTopics then(topics::delete_topics(client, request));
        OffsetForLeaderEpoch then(topics::leader_epochs(client, request));
        DescribeTopicPartitions then(topics::describe_partitions(client, request));
        ListOffsets each(topics) needs(topic(Describe, &item.name))
            else { name: item.name.clone(), partitions: topics::no_offsets(item, code) } => add;
        DeleteRecords each(topics) needs(topic(Delete, &item.name))
            else { name: item.name.clone(), partitions: topics::not_deleted(item, code) } => add;
        DescribeProducers each(topics) needs(topic(Read, &item.name))
            else { name: item.name.clone(), partitions: topics::no_producers(item, code) } => add;
        CreatePartitions each(topics) needs(topic(Alter, &item.name))
            else { name: item.name.clone(), error_code: code, error_message: message(code) } => add;

        // ---- groups and their offsets

        FindCoordinator then(groups::find_coordinator(client, request));
        ListGroups then(groups::list(client, request));
        OffsetFetch then(groups::fetch(client, request));
        OffsetCommit needs(group(Read, &request.group_id))
            else { topics: groups::not_committed(&request.topics, code) }
            then(groups::commit(client, request));
        OffsetDelete needs(group(Delete, &request.group_id)) else { error_code: code }
            then(groups::delete_offsets(client, request));
        JoinGroup needs(group(Read, &request.group_id))
            else { error_code: code, generation_id: -1, protocol_name: Some(Str::EMPTY) };
        SyncGroup needs(group(Read, &request.group_id)) else { error_code: code };
        Heartbeat needs(group(Read, &request.group_id)) else { error_code: code };
        LeaveGroup needs(group(Read, &request.group_id)) else { error_code: code };
        DeleteGroups each(groups_names) needs(group(Delete, item))
            else { group_id: item.clone(), error_code: code } => add;
        DescribeGroups each(groups) needs(group(Describe, item)) else {
            group_id: item.clone(),
            error_code: code,
            error_message: message_since(6, code),
            authorized_operations: OPERATIONS_OMITTED,
        } => hide;

        // Topics that match a regular expression are checked when they are matched, and the right to create a streams
        // group's internal topics when they are created.
        ConsumerGroupHeartbeat
            needs(group(Read, &request.group_id), client.require_seen(request.subscribed_topic_names.iter().flatten()))
            else { error_code: code };
        ShareGroupHeartbeat
            needs(group(Read, &request.group_id), client.require_seen(request.subscribed_topic_names.iter().flatten()))
            else { error_code: code };
        StreamsGroupHeartbeat
            needs(group(Read, &request.group_id), client.require_seen(streams::topics_of(&request)))
            else { error_code: code };
        ConsumerGroupDescribe each(group_ids) needs(group(Describe, item))
            else { group_id: item.clone(), error_code: code, error_message: message(code) } => hide;
        ShareGroupDescribe each(group_ids) needs(group(Describe, item))
            else { group_id: item.clone(), error_code: code, error_message: message(code) } => hide;
        StreamsGroupDescribe each(group_ids) needs(group(Describe, item))
            else { group_id: item.clone(), error_code: code, error_message: message(code) } => hide;

        // The handlers of these two check the right to read: a session has more topics than a request.
        ShareFetch needs(group(Read, request.group_id.as_deref().unwrap_or_default())) else { error_code: code };
        ShareAcknowledge needs(group(Read, request.group_id.as_deref().unwrap_or_default())) else { error_code: code };
        DescribeShareGroupOffsets then(share::describe_offsets(client, request));
        AlterShareGroupOffsets needs(group(Read, &request.group_id)) else { error_code: code }
            each(topics) needs(topic(Read, &item.topic_name))
            else { topic_name: item.topic_name.clone(), partitions: share::not_altered(item, code) } => add;
        DeleteShareGroupOffsets needs(group(Delete, &request.group_id)) else { error_code: code }
            each(topics) needs(topic(Read, &item.topic_name))
            else { topic_name: item.topic_name.clone(), error_code: code } => add;

        // ---- transactions

        InitProducerId needs(transactions::may_init(client, &request)) else { error_code: code, producer_id: -1 };
        AddPartitionsToTxn then(transactions::add_partitions(client, request));
        AddOffsetsToTxn needs(transaction(Write, &request.transactional_id), group(Read, &request.group_id))
            else { error_code: code };
        TxnOffsetCommit needs(transaction(Write, &request.transactional_id), group(Read, &request.group_id))
            else { topics: transactions::not_committed(&request.topics, code) }
            then(transactions::commit_offsets(client, request));
        EndTxn needs(transaction(Write, &request.transactional_id)) else { error_code: code };
        WriteTxnMarkers needs(if client.cluster_quietly(Alter) { Ok(()) } else { cluster(ClusterAction) })
            else { markers: transactions::not_written(&request, code) };
        DescribeTransactions each(transactional_ids) needs(transaction(Describe, item))
            else { transactional_id: item.clone(), error_code: code } => hide;
        ListTransactions then(Authorization::Filter(Request::ListTransactions(request), hide(DeniedEntries::Nothing)));

        // ---- settings. The rights are checked before any value is (CVE-2026-112375).

        ListConfigResources needs(cluster(DescribeConfigs)) else { error_code: code };
        DescribeConfigs each(resources) needs(settings_of(item.resource_type, &item.resource_name)) else {
            resource_type: item.resource_type, resource_name: item.resource_name.clone(),
            error_code: code, error_message: message(code),
        } => add;
        AlterConfigs then(settings::replace(client, request));
        IncrementalAlterConfigs then(settings::edit(client, request));

        // ---- users, ACLs and quotas

        DescribeAcls needs(cluster(Describe)) else { error_code: code, error_message: message(code) };
        CreateAcls needs(cluster(Alter)) else { results: cluster::no_acls_created(&request, code) };
        DeleteAcls needs(cluster(Alter)) else { filter_results: cluster::no_acls_deleted(&request, code) };
        DescribeClientQuotas needs(cluster(DescribeConfigs)) else { error_code: code, error_message: message(code) };
        AlterClientQuotas needs(cluster(AlterConfigs)) else { entries: cluster::no_quotas_altered(request, code) };
        DescribeUserScramCredentials needs(cluster(Describe)) else { error_code: code, error_message: message(code) };
        AlterUserScramCredentials then(cluster::alter_credentials(client, request));

        // ---- the cluster

        Node then(cluster::between_nodes(client, request));
        DescribeCluster then(Authorization::Filter(Request::DescribeCluster(request), hide(DeniedEntries::Nothing)));
        DescribeQuorum needs(cluster(Describe)) else { error_code: code, error_message: message_since(2, code) };
        AddRaftVoter needs(cluster(Alter)) else { error_code: code, error_message: message(code) };
        RemoveRaftVoter needs(cluster(Alter)) else { error_code: code, error_message: message(code) };
        UnregisterBroker needs(cluster(Alter)) else { error_code: code, error_message: message(code) };
        UpdateFeatures needs(cluster(Alter)) else { error_code: code, error_message: message(code) };
        ElectLeaders needs(cluster(Alter))
            else { error_code: code_since(1, code), replica_election_results: cluster::not_elected(request, code) };
        AlterPartitionReassignments needs(cluster(Alter)) else { error_code: code, error_message: message(code) };
        ListPartitionReassignments needs(cluster(Describe)) else { error_code: code, error_message: message(code) };
        AlterReplicaLogDirs needs(cluster(Alter)) else { results: cluster::not_moved(request, code) };
        DescribeLogDirs needs(cluster(Describe)) else { error_code: code_since(3, code) };
        Backup needs(cluster(cluster::backup_operation(&request))) else { error_code: code, error_message: message(code) };
        // Only a broker may otherwise decide which offsets records have.
        MirrorRecords needs(cluster(ClusterAction)) else { error_code: code, error_message: message(code) };
    }
}

/// The default response of an `api`.
fn default_response<R: Default>(_api: fn(R) -> Response) -> R {
    R::default()
}

/// Removes the items that `may` denies from a list. Returns their error entries for the response of `api`, each filled
/// in by `refuse`.
fn take_denied<T, A: Default>(
    api: fn(Vec<A>) -> DeniedEntries,
    list: &mut Vec<T>,
    may: &dyn Fn(&T) -> Result<(), ErrorCode>,
    refuse: &dyn Fn(&T, ErrorCode, &mut A),
) -> DeniedEntries {
    let mut entries = Vec::new();
    list.retain(|item| {
        let Err(code) = may(item) else { return true };
        let mut entry = A::default();
        refuse(item, code, &mut entry);
        entries.push(entry);
        false
    });
    api(entries)
}
