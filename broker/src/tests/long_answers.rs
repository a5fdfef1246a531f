//! Answers that the core makes in parts, as a connection joins them.

use bytes::Bytes;
use klamm_protocol::messages::metadata::{MetadataRequest, MetadataRequestTopic, MetadataResponse};
use klamm_protocol::{ErrorCode, frame};
use klamm_security::acl::{Operation, ResourceType};

use super::gate::{ALICE, allow, guarded};
use super::{CLIENT, Harness};
use crate::connection::Connection;
use crate::router::{self, Outbound, Response};
use crate::{ConnectionId, Event, RequestId};

/// The answer as a client reads it, and the number of its parts. `between` is called after each part.
fn ask(
    harness: &mut Harness,
    (client, version): (ConnectionId, i16),
    names: Option<&[&'static str]>,
    mut between: impl FnMut(&mut Harness),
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
    let mut connection = Connection::default();
    let sent = frame::encode_request(3, version, 5, None, &request).unwrap();
    connection.receive(Bytes::from(sent.concat()).slice(4..));
    let (place, sent) = connection.begin().unwrap();
    let (mut next, mut parts) = (Some(connection.cut(place, router::decode(sent).unwrap())), 0);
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
            response: harness.answer(sequence).unwrap(),
        };
        next = connection.answer(place, Some(outbound));
        parts += 1;
        between(harness);
    }
    let (_, joined) = connection.leave().unwrap();
    let bytes = Bytes::from(router::encode(&joined.unwrap()).unwrap().concat());
    match Response::decode(3, version, bytes.slice(4..)).unwrap() {
        Response::Metadata(answer) => (answer, parts),
        other => panic!("{other:?}"),
    }
}

fn sizes(answer: &MetadataResponse) -> Vec<(&str, usize)> {
    let topics = answer.topics.iter();
    let sizes = topics.map(|topic| (topic.name.as_deref().unwrap(), topic.partitions.len()));
    sizes.filter(|(name, _)| name.len() == 1).collect()
}

#[test]
fn metadata_of_many_partitions_comes_in_parts_and_is_the_same_as_in_one() {
    let mut harness = guarded();
    for (name, partitions) in [("a", 2_500), ("b", 2_500), ("c", 5_000), ("d", 1)] {
        harness.create_topic(name, partitions, &[]);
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

    // Topics that appear meanwhile, before and after the place that the answer has reached, displace no other.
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
