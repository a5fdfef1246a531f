//! A Produce for several shards: each appends its partitions and responds, and the responses are put together.

use std::collections::BTreeMap;

use klamm_protocol::messages::produce::{ProduceResponse, TopicProduceResponse};
use klamm_protocol::{ErrorCode, Str, Uuid};

use super::{Reply, RequestEnvelope, ShardRouter, SplitterStep};
use crate::ShardId;
use crate::base::ids::ShardSet;
use crate::base::limits::EXTRA_PARTITIONS_MAX;
use crate::codec::produced::{ProduceCall, ProduceTopic, transactional_producer};
use crate::codec::{Outbound, Request, Response};

/// A Produce whose parts have begun.
pub(super) struct SplitProduce {
    /// The shards that have not responded, and those of them that have written nothing either.
    pending: ShardSet,
    unwritten: ShardSet,
    /// The shard of each partition, in the order of the request.
    order: Vec<ShardId>,
    responses: BTreeMap<ShardId, Outbound>,
}

/// Begins the parts of a request. `None` if one shard gets all of it.
pub(super) fn split(
    mut whole: RequestEnvelope,
    mut call: ProduceCall,
    routes: &mut ShardRouter<'_>,
    steps: &mut Vec<SplitterStep>,
) -> Option<SplitProduce> {
    let (mut shards, mut batches) = (ShardSet::default(), 0);
    for topic in &call.topics {
        let shard_of = routes.of(&topic.name, topic.id);
        (topic.partitions.iter()).for_each(|partition| shards.insert(shard_of(partition.index)));
        batches += topic.partitions.len();
    }
    if shards.count() <= 1 {
        let shard = shards.iter().next().unwrap_or_default();
        steps.push(whole.begin(shard, Request::Produce(call), false, None));
        return None;
    }
    // A shard refuses such requests too, but might not refuse a part of one.
    if batches > EXTRA_PARTITIONS_MAX && batches > EXTRA_PARTITIONS_MAX + routes.image.partition_count() {
        call.refuse_all(ErrorCode::INVALID_REQUEST);
    } else if let Err(code) = transactional_producer(call.transactional_id.as_ref(), call.headers()) {
        call.refuse_all(code);
    }
    let mut parts: BTreeMap<ShardId, Vec<ProduceTopic>> = BTreeMap::new();
    let mut order = Vec::with_capacity(batches);
    for topic in call.topics {
        let (shard_of, mut has_topic) = (routes.of(&topic.name, topic.id), ShardSet::default());
        for partition in topic.partitions {
            let shard = shard_of(partition.index);
            let topics = parts.entry(shard).or_default();
            match topics.last_mut().filter(|_| has_topic.has(shard)) {
                Some(last) => last.partitions.push(partition),
                None => topics.push(ProduceTopic {
                    name: topic.name.clone(),
                    id: topic.id,
                    partitions: vec![partition],
                }),
            }
            has_topic.insert(shard);
            order.push(shard);
        }
    }
    for (shard, topics) in parts {
        let part = ProduceCall {
            transactional_id: call.transactional_id.clone(),
            acks: call.acks,
            timeout_ms: call.timeout_ms,
            topics,
        };
        steps.push(whole.begin(shard, Request::Produce(part), true, None));
    }
    Some(SplitProduce {
        pending: shards,
        unwritten: shards,
        order,
        responses: BTreeMap::new(),
    })
}

impl SplitProduce {
    /// Returns whether the request is done.
    pub(crate) fn on_reply(
        &mut self,
        sequence: u64,
        shard: ShardId,
        reply: Reply,
        steps: &mut Vec<SplitterStep>,
    ) -> bool {
        let was_last = self.unwritten == ShardSet::of(shard);
        self.unwritten = self.unwritten.without(ShardSet::of(shard));
        if let Reply::Response(part) = reply {
            self.pending = self.pending.without(ShardSet::of(shard));
            self.responses.extend(part.map(|part| (shard, part)));
        }
        if self.pending.count() > 0 {
            steps.extend(was_last.then_some(SplitterStep::Written(sequence)));
            return false;
        }
        steps.push(SplitterStep::Response(sequence, self.join()));
        true
    }

    /// One response in the order of the request. It names each topic once, as some clients keep only its last entry.
    fn join(&mut self) -> Option<Outbound> {
        let first = self.responses.values().next()?;
        let (version, correlation_id) = (first.version, first.correlation_id);
        let (mut response, mut lists) = (ProduceResponse::default(), BTreeMap::new());
        for (shard, reply) in std::mem::take(&mut self.responses) {
            let Response::Produce(part) = reply.response else {
                continue;
            };
            response.throttle_time_ms = response.throttle_time_ms.max(part.throttle_time_ms);
            response.node_endpoints.extend(part.node_endpoints);
            let partitions = part.responses.into_iter().flat_map(|topic| {
                let name = (topic.name, topic.topic_id);
                (topic.partition_responses.into_iter()).map(move |partition| (name.clone(), partition))
            });
            lists.insert(shard, partitions);
        }
        response.node_endpoints.sort_by_key(|node| node.node_id);
        response.node_endpoints.dedup_by_key(|node| node.node_id);
        let mut places: BTreeMap<(Str, Uuid), usize> = BTreeMap::new();
        for (name, partition) in self.order.iter().filter_map(|shard| lists.get_mut(shard)?.next()) {
            let place = *places.entry(name).or_insert_with_key(|(name, topic_id)| {
                response.responses.push(TopicProduceResponse {
                    name: name.clone(),
                    topic_id: *topic_id,
                    partition_responses: Vec::new(),
                });
                response.responses.len() - 1
            });
            response.responses[place].partition_responses.push(partition);
        }
        Some(Outbound {
            version,
            correlation_id,
            response: response.into(),
        })
    }
}
