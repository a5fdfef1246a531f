//! Responses that the broker produces in parts, as a connection joins them.

use bytes::Bytes;
use klamm_protocol::messages::describe_acls::DescribeAclsRequest;
use klamm_protocol::messages::describe_log_dirs::DescribeLogDirsRequest;
use klamm_protocol::messages::find_coordinator::FindCoordinatorRequest;
use klamm_protocol::messages::init_producer_id::InitProducerIdRequest;
use klamm_protocol::messages::list_groups::ListGroupsRequest;
use klamm_protocol::messages::list_transactions::ListTransactionsRequest;
use klamm_protocol::messages::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use klamm_protocol::{ErrorCode, Message, frame};
use klamm_security::acl::{Operation, ResourceType};

use super::gate::{ALICE, allow, guarded};
use super::groups::commit;
use super::{CLIENT, Harness, expect_response};
use crate::codec::{Outbound, Response};
use crate::connection::Connection;
use crate::job::JobKind;
use crate::{ConnectionId, Event, RequestId, codec};

fn ask(
    harness: &mut Harness,
    (client, version): (ConnectionId, i16),
    names: Option<&[&'static str]>,
    between: impl FnMut(&mut Harness),
) -> (MetadataResponse, usize) {
    let topic = |name: &&'static str| MetadataRequestTopic {
        name: Some((*name).into()),
        ..Default::default()
    };
    let request = MetadataRequest {
        topics: match names {
            None if version == 0 => Some(Vec::new()),
            names => names.map(|names| names.iter().map(topic).collect()),
        },
        ..Default::default()
    };
    let (response, parts) = joined(harness, (client, version), &request, between);
    (expect_response!(Metadata, response), parts)
}

/// The response as a client reads it, and the number of its parts. `between` is called after each part.
fn joined<M: Message>(
    harness: &mut Harness,
    (client, version): (ConnectionId, i16),
    request: &M,
    mut between: impl FnMut(&mut Harness),
) -> (Response, usize) {
    let (key, mut connection) = (M::SCHEMA.key.unwrap(), Connection::default());
    let sent = frame::encode_request(key, version, 5, None, request).unwrap();
    connection.receive(Bytes::from(sent.concat()).slice(4..));
    let (place, sent) = connection.begin().unwrap();
    let (mut next, mut parts) = (Some(connection.cut(place, codec::decode(sent).unwrap())), 0);
    while let Some(inbound) = next {
        let sequence = harness.sequence;
        harness.sequence += 1;
        let id = RequestId {
            connection: client,
            sequence,
        };
        harness.event(Event::Request(id, inbound));
        let outbound = Outbound {
            version,
            correlation_id: 5,
            response: harness.take_response(sequence).unwrap(),
        };
        next = connection.respond(place, Some(outbound));
        parts += 1;
        between(harness);
    }
    let (_, joined) = connection.leave().unwrap();
    let bytes = Bytes::from(codec::encode(&joined.unwrap()).unwrap().concat());
    (Response::decode(key, version, bytes.slice(4..)).unwrap(), parts)
}

fn sizes(response: &MetadataResponse) -> Vec<(&str, usize)> {
    let topics = response.topics.iter();
    let sizes = topics.map(|topic| (topic.name.as_deref().unwrap(), topic.partitions.len()));
    sizes.filter(|(name, _)| name.len() == 1).collect()
}

#[test]
fn metadata_of_many_partitions_comes_in_parts_and_is_the_same_as_in_one() {
    let mut harness = guarded();
    for (name, partitions) in [("a", 2_500), ("b", 2_500), ("c", 5_000), ("d", 1)] {
        harness.create_topic(name, partitions, &[]);
        // A large topic uses up the controller's budget until its next tick.
        harness.pass_ms(100);
    }
    for name in ["a", "d"] {
        allow(&mut harness, (Operation::Describe, ResourceType::Topic, name));
    }
    for version in [0, 1, 9, 13] {
        let (all, parts) = ask(&mut harness, (CLIENT, version), None, |_| {});
        let expected = [("a", 2_500), ("b", 2_500), ("c", 5_000), ("d", 1), ("t", 1)];
        assert_eq!((sizes(&all), parts), (expected.to_vec(), 4), "version {version}");
        assert_eq!(all.brokers.len(), 1);

        let (named, parts) = ask(&mut harness, (CLIENT, version), Some(&["c", "d", "a"]), |_| {});
        assert_eq!(
            (sizes(&named), parts),
            (vec![("c", 5_000), ("d", 1), ("a", 2_500)], 3)
        );
        let (last, parts) = ask(&mut harness, (CLIENT, version), Some(&["d", "c"]), |_| {});
        assert_eq!((last.topics.len(), parts), (2, 2), "no empty part follows");

        assert_eq!(ask(&mut harness, (CLIENT, version), Some(&["a"]), |_| {}).1, 1);

        let (visible, _) = ask(&mut harness, (ALICE, version), None, |_| {});
        assert_eq!(sizes(&visible), [("a", 2_500), ("d", 1)]);
        let (denied, parts) = ask(&mut harness, (ALICE, version), Some(&["c"]), |_| {});
        let errors: Vec<_> = denied.topics.iter().map(|topic| topic.error_code).collect();
        assert_eq!((errors, parts), (vec![ErrorCode::TOPIC_AUTHORIZATION_FAILED], 1));
    }

    // Topics that appear meanwhile, before and after the place that the response has reached, displace no other.
    let mut new = vec!["z", "A", "e"];
    let create = |harness: &mut Harness| {
        new.pop()
            .into_iter()
            .for_each(|name| harness.create_topic(name, 1, &[]))
    };
    let (all, _) = ask(&mut harness, (CLIENT, 12), None, create);
    let names: Vec<_> = sizes(&all).into_iter().map(|(name, _)| name).collect();
    assert_eq!(names, ["a", "b", "c", "d", "e", "t", "z"]);
}

/// 12,000 groups and as many transactional ids, each in three shards of about the same size.
fn crowded() -> Harness {
    let mut harness = Harness::new(&[
        ("offsets.topic.num.partitions", "3"),
        ("transaction.state.log.num.partitions", "3"),
    ]);
    harness.create_topic("t", 1, &[]);
    for key_type in [0, 1] {
        let request = FindCoordinatorRequest {
            key: "any".into(),
            key_type,
            ..Default::default()
        };
        harness.call(2, &request);
    }
    for number in 0..12_000 {
        let mut request = commit(1);
        request.group_id = number.to_string().into();
        harness.call(7, &request);
        let request = InitProducerIdRequest {
            transactional_id: Some(request.group_id),
            transaction_timeout_ms: 1_000,
            ..Default::default()
        };
        harness.call(4, &request);
    }
    harness
}

#[test]
fn many_groups_and_transactions_are_listed_in_parts_and_a_late_error_counts_for_the_whole_list() {
    let mut harness = crowded();
    let mut all: Vec<String> = (0..12_000).map(|number| number.to_string()).collect();
    all.sort();
    for version in [0, 5] {
        let (response, parts) = joined(
            &mut harness,
            (CLIENT, version),
            &ListGroupsRequest::default(),
            |_| {},
        );
        let groups = expect_response!(ListGroups, response).groups.into_iter();
        let mut ids: Vec<String> = groups.map(|group| group.group_id.to_string()).collect();
        ids.sort();
        assert_eq!((&ids, parts), (&all, 3));
    }
    let request = ListTransactionsRequest {
        state_filters: vec!["Empty".into(), "Odd".into()],
        transactional_id_pattern: Some("1.*".into()),
        ..Default::default()
    };
    let (response, parts) = joined(&mut harness, (CLIENT, 2), &request, |_| {});
    let response = expect_response!(ListTransactions, response);
    assert_eq!((response.transaction_states.len(), parts), (3_111, 3));
    assert_eq!(
        response.unknown_state_filters,
        ["Odd".into()] as [klamm_protocol::Str; 1]
    );

    // After the second part, the core's place is taken by one whose shards are loading.
    let (mut loading, mut parts) = (Some(harness.restart_slowly()), 0);
    let restart = |harness: &mut Harness| {
        parts += 1;
        if let Some(loading) = loading.take_if(|_| parts == 2) {
            *harness = loading;
        }
    };
    let (response, parts) = joined(
        &mut crowded(),
        (CLIENT, 5),
        &ListGroupsRequest::default(),
        restart,
    );
    let response = expect_response!(ListGroups, response);
    assert_eq!(
        (response.error_code, response.groups.len(), parts),
        (ErrorCode::COORDINATOR_LOAD_IN_PROGRESS, 0, 3)
    );
}

#[test]
fn access_rules_are_listed_outside_the_core() {
    let mut harness = guarded();
    allow(&mut harness, (Operation::Describe, ResourceType::Topic, "a"));
    let any = DescribeAclsRequest {
        resource_type_filter: 1,
        resource_name_filter: Some("a".into()),
        pattern_type_filter: 1,
        principal_filter: None,
        host_filter: None,
        operation: 1,
        permission_type: 1,
    };
    harness.job_kinds.clear();
    assert_eq!(
        expect_response!(DescribeAcls, harness.call(3, &any))
            .resources
            .len(),
        1
    );
    assert!(harness.job_kinds.contains(&JobKind::Match));
}

#[test]
fn the_rest_of_a_list_counts_as_memory_of_requests() {
    let mut harness = crowded();
    let Response::Part(part) = harness.call(5, &ListGroupsRequest::default()) else {
        panic!("the list is long");
    };
    assert!(part.1.request.is_kept());
}

#[test]
fn many_logs_are_described_in_parts_and_each_directory_and_topic_once() {
    let mut harness = Harness::new(&[]);
    for name in ["a", "b"] {
        harness.create_topic(name, 6_000, &[]);
        harness.pass_ms(100);
    }
    for version in [1, 4] {
        let all = DescribeLogDirsRequest { topics: None };
        let (response, parts) = joined(&mut harness, (CLIENT, version), &all, |_| {});
        let dirs = expect_response!(DescribeLogDirs, response).results;
        assert_eq!((dirs.len(), parts), (2, 4));
        assert!(dirs.iter().all(|dir| dir.topics.len() <= 2));
        for name in ["a", "b"] {
            let topics = dirs.iter().flat_map(|dir| &dir.topics);
            let partitions = topics
                .filter(|topic| &*topic.name == name)
                .flat_map(|topic| &topic.partitions);
            let mut indexes = Vec::from_iter(partitions.map(|partition| partition.partition_index));
            indexes.sort_unstable();
            assert_eq!(indexes, Vec::from_iter(0..6_000));
        }
    }
}
