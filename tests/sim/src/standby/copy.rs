//! The copy of records. Its rounds are the real code. It stands in for their loop, and takes every audit for passed.

use std::collections::{BTreeMap, BTreeSet};

use klamm_client::{Call, Metadata};
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResponse};
use klamm_protocol::messages::describe_producers::{DescribeProducersRequest, DescribeProducersResponse};
use klamm_protocol::messages::fetch::PartitionData;
use klamm_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use klamm_protocol::messages::mirror_records::{MirrorRecordsRequest, MirrorRecordsResponse};
use klamm_standby::{
    ClusterAccess, CopyAccess, CopyProblem, CopyRound, CopyStage, Cut, CutFollower, LinkError, LinkState,
    MirrorTopic, PartitionCopy, PartitionRead, PartitionResults, fetch_request, fetched_partitions,
};

use super::access::{LinkBug, SimAccess, metadata_request};
use super::bank::{COUNTS, INPUT, checked, copied_topics};

/// The connections of a round with one broker of the primary.
struct SimRound<'a> {
    own: &'a SimAccess,
    peer: &'a SimAccess,
    leader: i32,
    generation: u64,
}

impl SimRound<'_> {
    async fn call_mirror<C: Call>(&self, key: &TopicPartition, request: &C) -> Result<C::Answer, LinkError> {
        self.own.call(Some(self.own.leader(&key.0).await?), request).await
    }

    /// Notes the end at which the link has found the mirror of the input.
    fn note_input_end(&self, end: i64) {
        let generation = self.generation;
        self.own.site(|site| {
            let is_lower = |(known, lowest)| known < generation || (known == generation && end < lowest);
            if site.lowest_input_end.is_none_or(is_lower) {
                site.lowest_input_end = Some((generation, end));
            }
        });
    }
}

impl CopyAccess for SimRound<'_> {
    fn connection(&self) -> u64 {
        // A connection that breaks fails its next request, and that resets the copies too.
        u64::from(self.leader.unsigned_abs()) + 1
    }

    async fn fetch_source(
        &self,
        reads: &[PartitionRead],
    ) -> Result<Vec<(TopicPartition, PartitionData)>, LinkError> {
        // Small responses leave time for compaction between them.
        let limit = || {
            if self.peer.random().is_multiple_of(2) {
                500
            } else {
                i32::MAX
            }
        };
        let reads = Vec::from_iter(
            reads
                .iter()
                .map(|(key, offset, bytes)| (key.clone(), *offset, limit().min(*bytes))),
        );
        let response = self
            .peer
            .call(Some(self.leader), &fetch_request(&reads, 0))
            .await?;
        Ok(fetched_partitions(response)?)
    }

    async fn source_metadata(&self, mut topics: Vec<Str>) -> Result<Metadata, LinkError> {
        topics.dedup();
        let response = self
            .peer
            .call(Some(self.leader), &metadata_request(Some(&topics)))
            .await?;
        let mut metadata = Metadata::default();
        metadata.learn(response, true);
        Ok(metadata)
    }

    async fn describe_configs(
        &self,
        request: &DescribeConfigsRequest,
    ) -> Result<DescribeConfigsResponse, LinkError> {
        self.peer.call(Some(self.leader), request).await
    }

    async fn source_starts(
        &self,
        keys: Vec<TopicPartition>,
    ) -> Result<BTreeMap<TopicPartition, i64>, LinkError> {
        let mut starts = BTreeMap::new();
        for key in keys {
            let earliest = ListOffsetsPartition {
                timestamp: -2,
                ..ListOffsetsPartition::default()
            };
            let request = ListOffsetsRequest {
                replica_id: -1,
                topics: vec![ListOffsetsTopic {
                    name: key.0.clone(),
                    partitions: vec![earliest],
                }],
                ..ListOffsetsRequest::default()
            };
            let response = self.peer.call(Some(self.leader), &request).await?;
            let found = &response.topics[0].partitions[0];
            checked(found.error_code, &key.0)?;
            starts.insert(key, found.offset);
        }
        Ok(starts)
    }

    async fn fetch_mirrors(&self, reads: Vec<PartitionRead>) -> PartitionResults<PartitionData> {
        let mut results = Vec::new();
        for read in reads {
            let response = self
                .call_mirror(&read.0, &fetch_request(std::slice::from_ref(&read), 0))
                .await;
            match response.and_then(|response| Ok(fetched_partitions(response)?)) {
                Ok(found) => results.extend(found.into_iter().map(|(key, data)| (key, Ok(data)))),
                Err(error) => results.push((read.0, Err(error))),
            }
        }
        results
    }

    async fn append(
        &self,
        requests: Vec<(TopicPartition, MirrorRecordsRequest)>,
    ) -> PartitionResults<MirrorRecordsResponse> {
        let mut results = Vec::new();
        for (key, request) in requests {
            let response = self.call_mirror(&key, &request).await;
            let end = response.as_ref().map_or(-1, |response| response.log_end_offset);
            if *key.0 == *INPUT && request.fetch_offset < 0 && end >= 0 {
                self.note_input_end(end);
            }
            results.push((key, response));
        }
        results
    }

    async fn describe_producers(
        &self,
        key: &TopicPartition,
        request: &DescribeProducersRequest,
    ) -> Result<DescribeProducersResponse, LinkError> {
        self.call_mirror(key, request).await
    }

    fn now_ms(&self) -> i64 {
        self.own.now_ms()
    }
}

/// The copies of all topics.
#[derive(Default)]
pub(super) struct SimCopy {
    round: u64,
    copies: BTreeMap<TopicPartition, PartitionCopy>,
    /// The mirrors that seem to differ, as they may to a link that was paused. They wait until it is killed.
    stopped: BTreeSet<TopicPartition>,
}

impl SimCopy {
    /// Copies once from every broker of the primary. Returns a cut that is complete now.
    pub async fn copy(
        &mut self,
        own: &SimAccess,
        peer: &SimAccess,
        state: &LinkState,
        follower: &CutFollower,
    ) -> Option<Cut> {
        self.round += 1;
        let (bug, mut by_leader) = (own.sites.borrow().bug, BTreeMap::<i32, BTreeMap<_, _>>::new());
        let mut errors = Vec::new();
        for topic in copied_topics() {
            let key = (Str::from(topic), 0);
            match self.plan(own, peer, &key).await {
                Ok(_) if self.stopped.contains(&key) => {}
                Ok((leader, mut copy)) => {
                    copy.kept_from = match bug == Some(LinkBug::KeepsNoCut) {
                        true => i64::MAX,
                        false => state.cut.as_ref().map_or(-1, |cut| cut.start_of(&key)),
                    };
                    by_leader.entry(leader).or_default().insert(key, copy);
                }
                Err(error) => errors.push(error),
            }
        }
        for (leader, copies) in by_leader {
            let mut round = CopyRound::new(self.round, state.peer_generation, copies);
            round
                .run(&SimRound {
                    own,
                    peer,
                    leader,
                    generation: state.generation,
                })
                .await;
            self.copies.extend(round.copies);
            for (key, problem) in round.problems {
                self.stopped
                    .extend(matches!(problem, CopyProblem::Differs(_)).then_some(key));
                let (CopyProblem::Stalled(why) | CopyProblem::Differs(why)) = problem;
                errors.push(LinkError::Failed(why));
            }
        }
        if let Some(error) = errors.pop() {
            own.note(format_args!("does not copy: {error}"));
            own.site(|site| site.error = Some(error));
            [own, peer].into_iter().for_each(SimAccess::forget_leaders);
        }
        let mut tracker = follower.tracker.borrow_mut();
        for (key, copy) in &mut self.copies {
            if copy.stage == CopyStage::NeedsAudit {
                copy.on_audited();
            }
            if let Some(offset) = copy.gap_at.take().filter(|_| bug != Some(LinkBug::IgnoresGaps)) {
                tracker.on_gap(key, offset);
            }
        }
        tracker.take_complete(|key, _| self.copies.get(key)?.verified_end())
    }

    /// The leader of a partition in the primary, and its copy.
    async fn plan(
        &self,
        own: &SimAccess,
        peer: &SimAccess,
        key: &TopicPartition,
    ) -> Result<(i32, PartitionCopy), LinkError> {
        let (leader, source_id) = peer.leader_and_id(&key.0).await?;
        if let Some(copy) = self.copies.get(key) {
            return Ok((leader, copy.clone()));
        }
        let mirror = MirrorTopic {
            id: own.leader_and_id(&key.0).await?.1,
            source_id,
            is_compacted: *key.0 == *COUNTS,
            delete_retention_ms: 86_400_000,
            ..MirrorTopic::default()
        };
        let now_ms = own.now_ms();
        Ok((leader, PartitionCopy::new(mirror, Some(now_ms), now_ms)))
    }
}
