//! Joins the shards' responses to a Fetch.

use std::vec::IntoIter;

use klamm_protocol::messages::fetch::{FetchResponse, FetchableTopicResponse, PartitionData};
use klamm_protocol::{Records, Str, Uuid};

use super::idle::IdleShards;
use crate::ShardId;

/// The partitions of one shard's response that are not in the whole response yet.
#[derive(Default)]
struct UnjoinedPartitions {
    topic: (Str, Uuid),
    partitions: IntoIter<PartitionData>,
    later_topics: IntoIter<FetchableTopicResponse>,
}

impl UnjoinedPartitions {
    fn next(&mut self) -> Option<(&(Str, Uuid), PartitionData)> {
        while self.partitions.len() == 0 {
            let next = self.later_topics.next()?;
            (self.topic, self.partitions) = ((next.topic, next.topic_id), next.partitions.into_iter());
        }
        Some((&self.topic, self.partitions.next()?))
    }
}

/// Removes the records that exceed `max_bytes`, apart from the first (KIP-74). A shard that has read again after its
/// peek may have found a batch that is larger than its share.
pub(super) fn trim_to(response: &mut FetchResponse, max_bytes: usize) {
    let partitions = response
        .responses
        .iter_mut()
        .flat_map(|topic| &mut topic.partitions);
    let mut bytes = 0;
    for partition in partitions {
        let partition_bytes = partition.records.as_ref().map_or(0, Records::len);
        match bytes == 0 || bytes + partition_bytes <= max_bytes {
            true => bytes += partition_bytes,
            false => partition.records = Some(Records::default()),
        }
    }
}

/// One response: in the `order` of a full request, and otherwise with each topic once.
pub(super) fn join(
    responses: Vec<(ShardId, FetchResponse)>,
    order: &[ShardId],
    idle: &IdleShards,
) -> FetchResponse {
    let throttles = responses.iter().map(|(_, response)| response.throttle_time_ms);
    let mut whole = FetchResponse {
        throttle_time_ms: throttles.max().unwrap_or(0),
        ..FetchResponse::default()
    };
    for (_, response) in &responses {
        whole.node_endpoints.extend_from_slice(&response.node_endpoints);
    }
    whole.node_endpoints.sort_by_key(|node| node.node_id);
    whole.node_endpoints.dedup_by_key(|node| node.node_id);
    if order.is_empty() {
        let topics = responses.into_iter().flat_map(|(_, response)| response.responses);
        whole.responses = topics.collect();
        (whole.responses).sort_by(|a, b| (a.topic_id, &a.topic).cmp(&(b.topic_id, &b.topic)));
        whole.responses.dedup_by(|later, first| {
            let is_same = (later.topic_id, &later.topic) == (first.topic_id, &first.topic);
            if is_same {
                first.partitions.append(&mut later.partitions);
            }
            is_same
        });
        return whole;
    }
    let shards = order.iter().map(|shard| shard.index() + 1).max().unwrap_or(0);
    let mut unjoined: Vec<Option<UnjoinedPartitions>> = (0..shards).map(|_| None).collect();
    for (shard, response) in responses {
        unjoined[shard.index()] = Some(UnjoinedPartitions {
            later_topics: response.responses.into_iter(),
            ..UnjoinedPartitions::default()
        });
    }
    let mut repeated = vec![0_usize; shards];
    for shard in order {
        let next = match &mut unjoined[shard.index()] {
            Some(partitions) => partitions.next(),
            None => {
                repeated[shard.index()] += 1;
                let next = idle.partitions(*shard).get(repeated[shard.index()] - 1);
                next.map(|idle| (&idle.topic, idle.response.clone()))
            }
        };
        let Some(((topic, topic_id), data)) = next else {
            continue;
        };
        match whole.responses.last_mut() {
            Some(last) if last.topic_id == *topic_id && last.topic == *topic => last.partitions.push(data),
            _ => whole.responses.push(FetchableTopicResponse {
                topic: topic.clone(),
                topic_id: *topic_id,
                partitions: vec![data],
            }),
        }
    }
    whole
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn only_the_first_records_of_a_response_may_exceed_its_limit() {
        for (sizes, kept) in [([0, 150, 10], [0, 150, 0]), ([10, 150, 90], [10, 0, 90])] {
            let data = |bytes| PartitionData {
                records: Some(Bytes::from(vec![0_u8; bytes]).into()),
                ..PartitionData::default()
            };
            let mut response = FetchResponse::default();
            response.responses.resize_with(1, Default::default);
            response.responses[0].partitions = sizes.map(data).into();
            trim_to(&mut response, 100);
            let partitions = response.responses[0].partitions.iter();
            let sizes: Vec<usize> = partitions
                .map(|data| data.records.as_ref().unwrap().len())
                .collect();
            assert_eq!(sizes, kept);
        }
    }
}
