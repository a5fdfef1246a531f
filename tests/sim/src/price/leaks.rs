//! Searches every byte of every response for information about a topic that the client may not see.
//!
//! The client may do everything with all groups, transactions and other topics. The forbidden topic has records,
//! committed offsets, an open transaction, and members in groups of every kind. The client knows either its name or its
//! id, and uses that in random requests. It must learn neither the other one nor any contents.

use std::collections::BTreeSet;

use bytes::Bytes;
use klamm_broker::codec::SERVED;
use klamm_protocol::Uuid;
use klamm_protocol::messages::add_partitions_to_txn::{AddPartitionsToTxnRequest, AddPartitionsToTxnTopic};
use klamm_protocol::messages::create_acls::{AclCreation, CreateAclsRequest};
use klamm_protocol::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use klamm_protocol::record::{BatchBuilder, Compression};
use klamm_security::Identity;
use klamm_security::acl::{Operation, PatternType, Permission, ResourceType};

use super::Broker;
use super::requests::{Names, Writer, encoded, produce};
use crate::random::Random;

const FORBIDDEN: &str = "classified";

/// The value of its record, and the metadata of its committed offset.
const CONTENTS: &str = "for-your-eyes-only";

/// The user that may not see the topic.
pub const OUTSIDER: &str = "eve";

/// A super user. The search has to find the topic's data in this user's responses, or it would prove nothing.
pub const INSIDER: &str = "ANONYMOUS";

const SETTINGS: [(&str, &str); 2] = [
    (
        "authorizer.class.name",
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    ),
    ("super.users", "User:ANONYMOUS"),
];

/// Sends `count` random requests of each API as this user, once with the topic's name and once with its id.
/// Returns the leaks in the responses, as in `Metadata: name`.
pub fn search(seed: u64, user: &str, count: usize) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for row in SERVED {
        // Each API has its own random sequence, so adding an API does not change the requests of the others.
        let mut random = Random::new((seed << 16) | u64::from(row.key.unsigned_abs()));
        for knows_name in [false, true] {
            // Random requests delete groups and end transactions, so each API gets a node of its own.
            let (mut broker, id) = guarded(random.draw(), user);
            let unknown = if knows_name {
                broker.names.ids.retain(|known| *known != id);
                // A client that may read a group can act as one of its members, and then receives the topic
                // ids in that member's assignment.
                broker.names.texts.retain(|text| text != "User");
                broker.names.texts.extend([FORBIDDEN; 4].map(str::to_owned));
                ("id", &id.0[..])
            } else {
                ("name", FORBIDDEN.as_bytes())
            };
            for version in (row.min..=row.max).cycle().take(count) {
                broker.call(Writer::new(&mut random, &broker.names).request(row.key, version));
                for (what, secret) in [unknown, ("contents", CONTENTS.as_bytes())] {
                    if broker.response.windows(secret.len()).any(|bytes| bytes == secret) {
                        found.insert(format!("{}: {what}", row.name));
                    }
                }
            }
        }
    }
    found
}

/// A node with the forbidden topic and a connection of this user, and the id of the topic.
fn guarded(seed: u64, user: &str) -> (Broker, Uuid) {
    let mut broker = Broker::with(seed, &SETTINGS, Names::few(FORBIDDEN));
    for frame in contents() {
        broker.call(frame);
    }
    broker.call(rules());
    // The share group gets its state at a later attempt, once the topic for it is there.
    (0..6).for_each(|_| broker.pass_ms(1000, &mut super::MeasuredCost::default()));
    broker.identity = Identity::user(user);
    broker.reconnect();
    let id = broker
        .state_machines
        .node
        .image()
        .topic_by_name(FORBIDDEN)
        .expect("it was created")
        .id
        .0;
    (broker, id)
}

fn contents() -> [Bytes; 3] {
    let mut batch = BatchBuilder::new(Compression::None);
    batch.append(super::START_MS, None, Some(CONTENTS.as_bytes()));
    let commit = OffsetCommitRequest {
        group_id: "one".into(),
        generation_id_or_member_epoch: -1,
        topics: vec![OffsetCommitRequestTopic {
            name: FORBIDDEN.into(),
            partitions: vec![OffsetCommitRequestPartition {
                committed_metadata: Some(CONTENTS.into()),
                ..Default::default()
            }],
            ..Default::default()
        }],
        ..Default::default()
    };
    let add_partitions = AddPartitionsToTxnRequest {
        v3_and_below_transactional_id: "transaction".into(),
        v3_and_below_topics: vec![AddPartitionsToTxnTopic {
            name: FORBIDDEN.into(),
            partitions: vec![0],
        }],
        ..Default::default()
    };
    [
        produce(FORBIDDEN, batch.finish().to_bytes()),
        encoded(7, &commit),
        encoded(3, &add_partitions),
    ]
}

fn rules() -> Bytes {
    let rules = [
        (Permission::Allow, ResourceType::Topic, "*"),
        (Permission::Allow, ResourceType::Group, "*"),
        (Permission::Allow, ResourceType::TransactionalId, "*"),
        (Permission::Deny, ResourceType::Topic, FORBIDDEN),
    ];
    let creations = rules.map(|(permission, resource_type, name)| AclCreation {
        resource_type: resource_type.number(),
        resource_name: name.into(),
        resource_pattern_type: PatternType::Literal.number(),
        principal: format!("User:{OUTSIDER}").into(),
        host: "*".into(),
        operation: Operation::All.number(),
        permission_type: permission.number(),
    });
    let creations = creations.into();
    encoded(3, &CreateAclsRequest { creations })
}
