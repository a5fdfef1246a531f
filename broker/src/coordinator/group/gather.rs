//! Joins the answers of several shards into one.

use klamm_protocol::ErrorCode;
use klamm_protocol::messages::consumer_group_describe::ConsumerGroupDescribeResponse;
use klamm_protocol::messages::delete_groups::DeleteGroupsResponse;
use klamm_protocol::messages::describe_groups::DescribeGroupsResponse;
use klamm_protocol::messages::describe_share_group_offsets::DescribeShareGroupOffsetsResponse;
use klamm_protocol::messages::list_groups::ListGroupsResponse;
use klamm_protocol::messages::offset_fetch::{
    OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponseTopic,
};
use klamm_protocol::messages::share_group_describe::ShareGroupDescribeResponse;
use klamm_protocol::messages::streams_group_describe::StreamsGroupDescribeResponse;

use super::interface::{GroupResponse, Part, Reply, WaitingMember};

/// The kind of answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Fetch,
    Describe,
    DescribeConsumers,
    DescribeShare,
    DescribeShareOffsets,
    DescribeStreams,
    List,
    Delete,
}

/// An answer whose parts are not complete.
#[derive(Debug)]
pub(super) struct Gather {
    waiter: WaitingMember,
    kind: Kind,
    parts: Vec<Option<Part>>,
    missing: usize,
}

impl Gather {
    pub fn new(waiter: WaitingMember, kind: Kind, parts: usize) -> Gather {
        Gather {
            waiter,
            kind,
            parts: vec![None; parts],
            missing: parts,
        }
    }

    /// Adds a part. Returns whether the answer is complete.
    pub fn put(&mut self, slot: usize, part: Part) -> bool {
        assert!(self.parts[slot].is_none(), "each shard answers once");
        self.parts[slot] = Some(part);
        self.missing -= 1;
        self.missing == 0
    }

    /// The complete answer, with the parts in the order of the request.
    pub fn finish(self) -> Reply {
        let parts = self.parts.into_iter().flatten();
        let response = match self.kind {
            Kind::Fetch => GroupResponse::OffsetFetch(fetched(self.waiter.version, parts)),
            Kind::Describe => GroupResponse::DescribeGroups(DescribeGroupsResponse {
                groups: parts
                    .filter_map(|part| {
                        if let Part::Described(group) = part {
                            Some(group)
                        } else {
                            None
                        }
                    })
                    .collect(),
                ..DescribeGroupsResponse::default()
            }),
            Kind::DescribeConsumers => GroupResponse::ConsumerGroupDescribe(ConsumerGroupDescribeResponse {
                groups: parts
                    .filter_map(|part| {
                        if let Part::DescribedConsumers(group) = part {
                            Some(group)
                        } else {
                            None
                        }
                    })
                    .collect(),
                ..ConsumerGroupDescribeResponse::default()
            }),
            Kind::DescribeShare => GroupResponse::ShareGroupDescribe(ShareGroupDescribeResponse {
                groups: parts
                    .filter_map(|part| {
                        if let Part::DescribedShare(group) = part {
                            Some(group)
                        } else {
                            None
                        }
                    })
                    .collect(),
                ..ShareGroupDescribeResponse::default()
            }),
            Kind::DescribeStreams => GroupResponse::StreamsGroupDescribe(StreamsGroupDescribeResponse {
                groups: parts
                    .filter_map(|part| {
                        if let Part::DescribedStreams(group) = part {
                            Some(group)
                        } else {
                            None
                        }
                    })
                    .collect(),
                ..StreamsGroupDescribeResponse::default()
            }),
            Kind::DescribeShareOffsets => {
                GroupResponse::DescribeShareGroupOffsets(DescribeShareGroupOffsetsResponse {
                    groups: parts
                        .filter_map(|part| {
                            if let Part::DescribedShareOffsets(group) = part {
                                Some(group)
                            } else {
                                None
                            }
                        })
                        .collect(),
                    ..DescribeShareGroupOffsetsResponse::default()
                })
            }
            Kind::Delete => GroupResponse::DeleteGroups(DeleteGroupsResponse {
                results: parts
                    .filter_map(|part| {
                        if let Part::Deleted(group) = part {
                            Some(group)
                        } else {
                            None
                        }
                    })
                    .collect(),
                ..DeleteGroupsResponse::default()
            }),
            Kind::List => GroupResponse::ListGroups(listed(parts)),
        };
        Reply::Whole(self.waiter, response)
    }
}

/// One shard that is still loading makes the whole list an error. A shard that has moved to another broker has no
/// groups.
fn listed(parts: impl Iterator<Item = Part>) -> ListGroupsResponse {
    let mut response = ListGroupsResponse::default();
    for part in parts {
        match part {
            Part::Listed(ErrorCode::NONE, groups) => response.groups.extend(groups),
            Part::Listed(ErrorCode::NOT_COORDINATOR, _) => {}
            Part::Listed(error, _) => response.error_code = error,
            _ => {}
        }
    }
    if response.error_code != ErrorCode::NONE {
        response.groups.clear();
    }
    response
}

fn fetched(version: i16, parts: impl Iterator<Item = Part>) -> OffsetFetchResponse {
    let groups = parts.filter_map(|part| {
        if let Part::Fetched(group) = part {
            Some(group)
        } else {
            None
        }
    });
    // Versions 0 and 1 have error codes only in the partitions.
    let mut groups: Vec<OffsetFetchResponseGroup> = groups.collect();
    for group in &mut groups {
        if version >= 2 && group.error_code != ErrorCode::NONE {
            group.topics.clear();
        }
    }
    if version >= 8 {
        return OffsetFetchResponse {
            groups,
            ..OffsetFetchResponse::default()
        };
    }
    let group = groups.pop().unwrap_or_default();
    let topics = group.topics.into_iter().map(|topic| OffsetFetchResponseTopic {
        name: topic.name,
        partitions: topic
            .partitions
            .into_iter()
            .map(|partition| OffsetFetchResponsePartition {
                partition_index: partition.partition_index,
                committed_offset: partition.committed_offset,
                committed_leader_epoch: partition.committed_leader_epoch,
                metadata: partition.metadata,
                error_code: partition.error_code,
            })
            .collect(),
    });
    OffsetFetchResponse {
        topics: topics.collect(),
        error_code: group.error_code,
        ..OffsetFetchResponse::default()
    }
}
