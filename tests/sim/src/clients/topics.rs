//! The topics, as clients know them from metadata.

use klamm_protocol::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};
use klamm_protocol::messages::metadata::{MetadataRequest, MetadataResponse};
use klamm_protocol::{ErrorCode, Uuid};

use super::{Client, Lost};

/// A topic in the metadata.
#[derive(Clone, Debug)]
pub struct TopicInfo {
    /// Its name.
    pub name: String,
    /// Its id.
    pub id: Uuid,
    /// The number of partitions.
    pub partitions: i32,
}

/// The prefix of topics that are repeatedly deleted and created.
pub(crate) const CHURN: &str = "churn-";

/// ListOffsets: the start of a log.
pub(crate) const EARLIEST: i64 = -2;

/// ListOffsets: the end of a log.
pub(crate) const LATEST: i64 = -1;

/// The start or end of a log; `None` if it is not available yet.
pub(crate) async fn find_offset(
    client: &mut Client,
    topic: &TopicInfo,
    partition: i32,
    which: i64,
) -> Result<Option<i64>, Lost> {
    let sent = ListOffsetsPartition {
        partition_index: partition,
        timestamp: which,
        ..Default::default()
    };
    let request = ListOffsetsRequest {
        replica_id: -1,
        topics: vec![ListOffsetsTopic {
            name: topic.name.as_str().into(),
            partitions: vec![sent],
        }],
        ..Default::default()
    };
    let response: ListOffsetsResponse = client.call(7, &request).await?;
    let found = response.topics.first().and_then(|topic| topic.partitions.first());
    let error = found.map_or(ErrorCode::UNKNOWN_SERVER_ERROR, |found| found.error_code);
    if error != ErrorCode::NONE {
        client.note(format_args!("{}-{partition}: {error:?}", topic.name));
    }
    Ok(found
        .filter(|found| found.error_code == ErrorCode::NONE)
        .map(|found| found.offset))
}

/// Requests all topics, and reports them to the checker.
pub(crate) async fn all_topics(client: &mut Client) -> Result<Vec<TopicInfo>, Lost> {
    let (owed, deleted) = client.shared().borrow().checker.metadata_owed();
    let everything = MetadataRequest {
        topics: None,
        allow_auto_topic_creation: false,
        ..Default::default()
    };
    let version = client.random(|random| 10 + random.below(4)) as i16;
    let response: MetadataResponse = client.call(version, &everything).await?;
    let mut topics = Vec::new();
    let mut shown = Vec::new();
    for topic in &response.topics {
        let Some(name) = topic
            .name
            .as_ref()
            .filter(|_| topic.error_code == ErrorCode::NONE)
        else {
            continue;
        };
        if **name == *super::ledger::LEDGER {
            continue;
        }
        shown.push((name.to_string(), topic.topic_id));
        if topic.is_internal {
            continue;
        }
        let partitions = i32::try_from(topic.partitions.len()).expect("few partitions");
        topics.push(TopicInfo {
            name: name.to_string(),
            id: topic.topic_id,
            partitions,
        });
    }
    let mut world = client.shared().borrow();
    for topic in &topics {
        world.checker.topic_exists(&topic.name, topic.id);
    }
    world.checker.metadata_shown(&shown, &owed, &deleted);
    Ok(topics)
}
