//! Gives each shard its part of a follower's acknowledgement (`connection/pipeline`). No shard replies.

use std::collections::BTreeMap;

use klamm_protocol::ids::TopicId;
use klamm_protocol::messages::fetch::{FetchRequest, FetchTopic};

use super::{RequestEnvelope, ShardRouter, SplitterStep};
use crate::ShardId;
use crate::codec::Request;

#[inline(never)]
pub(super) fn split(
    mut whole: RequestEnvelope,
    mut request: FetchRequest,
    routes: &mut ShardRouter<'_>,
    steps: &mut Vec<SplitterStep>,
) {
    let mut parts = BTreeMap::<ShardId, Vec<FetchTopic>>::new();
    for topic in std::mem::take(&mut request.topics) {
        let shard_of = routes.of(&topic.topic, TopicId(topic.topic_id));
        for partition in topic.partitions {
            let part = parts.entry(shard_of(partition.partition)).or_default();
            match part.last_mut().filter(|last| last.topic_id == topic.topic_id) {
                Some(last) => last.partitions.push(partition),
                None => part.push(FetchTopic {
                    topic_id: topic.topic_id,
                    partitions: vec![partition],
                    ..FetchTopic::default()
                }),
            }
        }
    }
    if request.max_wait_ms == 0 {
        // The earlier Fetch may belong to another session, so any shard may have its deadline.
        for shard in routes.sharding.all() {
            parts.entry(shard).or_default();
        }
    } else if parts.is_empty() {
        // Without partitions, it still shows that the follower reaches this broker.
        parts.insert(
            routes.sharding.nth(request.session_id.unsigned_abs().into()),
            Vec::new(),
        );
    }
    for (shard, topics) in parts {
        let part = FetchRequest {
            topics,
            ..request.clone()
        };
        steps.push(whole.begin(shard, Request::Fetch(part), false, None));
    }
}
