//! The copy of records. Its planner, its rounds and its audits are the real code. It follows topics, but not their settings.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_client::admin::MIRROR_SOURCE;
use klamm_client::consumer::ConsumedRecord;
use klamm_client::{Call, Metadata};
use klamm_mirror_decisions::{
    AuditAccess, AuditedKeys, AuditedLog, ClusterAccess, CopyAccess, CopyPlanner, Cut, CutTracker,
    DifferingMirror, LinkError, LinkState, MirrorProgress, MirrorTopic, PartitionRead, PartitionResults,
    RecordCopy, ReplacedMirrors, fetch_request, fetched_partitions,
};
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::describe_configs::{DescribeConfigsRequest, DescribeConfigsResponse};
use klamm_protocol::messages::describe_producers::{DescribeProducersRequest, DescribeProducersResponse};
use klamm_protocol::messages::fetch::PartitionData;
use klamm_protocol::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use klamm_protocol::messages::mirror_records::{MirrorRecordsRequest, MirrorRecordsResponse};
use klamm_protocol::standby::SETTLED;
use klamm_protocol::{Str, Uuid};

use super::access::{LinkBug, SimAccess, metadata_request};
use super::auditor::SCRATCH;
use super::bank::{COUNTS, INPUT, checked, committed_records, copied_topics, read};
use super::topics::{create_topic, set_mirror_source, topic_setting};

/// How often the copy looks for new topics.
const REFRESH_INTERVAL_MS: u64 = 1_000;

/// ListOffsets: the end of a log, and its start.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

/// The connections of a round with one broker of the primary.
struct SimRound<'a> {
    own: &'a SimAccess,
    peer: &'a SimAccess,
    leader: i32,
    generation: u64,
}

impl SimRound<'_> {
    async fn call_mirror<C: Call>(
        &self,
        key: &TopicPartition,
        request: &C,
    ) -> Result<C::Response, LinkError> {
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
            let start = list_offset(self.peer, self.leader, &key, EARLIEST).await?;
            starts.insert(key, start);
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
            if *key.0 == *SCRATCH && request.records.is_some() && self.own.sites.borrow().is_scratch_blocked {
                results.push((
                    key,
                    Err(LinkError::Failed("the mirror refuses records".to_owned())),
                ));
                continue;
            }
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

async fn list_offset(
    access: &SimAccess,
    leader: i32,
    key: &TopicPartition,
    timestamp: i64,
) -> Result<i64, LinkError> {
    let partition = ListOffsetsPartition {
        timestamp,
        ..ListOffsetsPartition::default()
    };
    let request = ListOffsetsRequest {
        replica_id: -1,
        topics: vec![ListOffsetsTopic {
            name: key.0.clone(),
            partitions: vec![partition],
        }],
        ..ListOffsetsRequest::default()
    };
    let response = access.call(Some(leader), &request).await?;
    let found = &response.topics[0].partitions[0];
    checked(found.error_code, &key.0)?;
    Ok(found.offset)
}

/// The copies of all topics.
pub(super) struct SimCopy<'a> {
    own: &'a SimAccess,
    peer: &'a SimAccess,
    generation: u64,
    planner: CopyPlanner,
    source_metadata: Arc<Metadata>,
    mirrors: BTreeMap<Str, MirrorTopic>,
    /// The scratch topic's mirror with the id of its source's successor, if there is one.
    replaced: Option<MirrorTopic>,
    refresh_ms: u64,
}

impl<'a> SimCopy<'a> {
    pub(crate) fn new(own: &'a SimAccess, peer: &'a SimAccess, state: &LinkState) -> SimCopy<'a> {
        let mut planner = CopyPlanner::default();
        planner.source_generation = state.peer_generation;
        SimCopy {
            own,
            peer,
            generation: state.generation,
            planner,
            source_metadata: Arc::default(),
            mirrors: BTreeMap::new(),
            replaced: None,
            refresh_ms: 0,
        }
    }

    /// Pairs the topics of both clusters. Only the scratch topic may lack its mirror.
    async fn follow_topics(&mut self) -> Result<(), LinkError> {
        let there = self.peer.metadata(None).await?;
        let here = self.own.metadata(None).await?;
        let pair = |name: &str| {
            Some(MirrorTopic {
                id: here.topics.get(name)?.id,
                source_id: there.topics.get(name)?.id,
                is_compacted: name == COUNTS,
                delete_retention_ms: 86_400_000,
                ..MirrorTopic::default()
            })
        };
        self.source_metadata = Arc::clone(&there);
        self.mirrors = copied_topics()
            .filter_map(|name| Some((name.into(), pair(name)?)))
            .collect();
        let Some((name, scratch)) = there.topics.get_key_value(SCRATCH) else {
            return Ok(());
        };
        let source = format!(
            "{}/{}",
            there.cluster_id.as_deref().unwrap_or_default(),
            scratch.id
        );
        let Some(mirror) = pair(SCRATCH) else {
            return create_topic(self.own, name, Some(source)).await;
        };
        match topic_setting(self.own, name, MIRROR_SOURCE).await? {
            Some(found) if *found == *source => _ = self.mirrors.insert(name.clone(), mirror),
            Some(_) => self.replaced = Some(mirror),
            // The link is setting it aside.
            None if topic_setting(self.own, name, SETTLED.into()).await?.is_some() => {}
            // A failback has emptied it.
            None => set_mirror_source(self.own, name, source).await?,
        }
        Ok(())
    }

    fn cluster_of(&self, log: AuditedLog) -> &SimAccess {
        if log == AuditedLog::Source {
            self.peer
        } else {
            self.own
        }
    }

    async fn run_audits(&mut self) {
        while let Some(audit) = self.planner.next_audit() {
            let result = audit.find_difference(&*self, self.own.random()).await;
            self.own.note(format_args!("has audited a mirror: {result:?}"));
            self.planner.finish_audit(audit, result, self.own.elapsed_ms());
        }
    }
}

impl AuditAccess for SimCopy<'_> {
    async fn read_committed(
        &self,
        log: AuditedLog,
        key: &TopicPartition,
        keys: &mut AuditedKeys,
    ) -> Result<i64, LinkError> {
        let start = self.log_start(log, key).await?;
        let batches = read(self.cluster_of(log), &key.0, start).await?;
        let (records, first_open) = committed_records(&batches, &BTreeSet::new());
        let end = first_open.unwrap_or(
            batches
                .last()
                .map_or(start, |last| last.header().last_offset() + 1),
        );
        for (offset, record_key, value) in records.into_iter().filter(|(offset, ..)| *offset < end) {
            keys.add_record(&ConsumedRecord {
                topic: key.0.clone(),
                partition: key.1,
                offset,
                timestamp_ms: -1,
                key: Some(vec![record_key].into()),
                value: Some(value.to_be_bytes().to_vec().into()),
                headers: Vec::new(),
            });
        }
        Ok(end)
    }

    async fn log_start(&self, log: AuditedLog, key: &TopicPartition) -> Result<i64, LinkError> {
        let access = self.cluster_of(log);
        list_offset(access, access.leader(&key.0).await?, key, EARLIEST).await
    }

    async fn source_end(&self, key: &TopicPartition) -> Result<Option<i64>, LinkError> {
        let leader = self.peer.leader(&key.0).await?;
        list_offset(self.peer, leader, key, LATEST).await.map(Some)
    }
}

impl RecordCopy for SimCopy<'_> {
    async fn refresh_topics(&mut self) -> bool {
        let scratch_id = |copy: &Self| copy.source_metadata.topics.get(SCRATCH).map(|topic| topic.id);
        let before = scratch_id(self);
        if self.refresh_ms <= self.own.elapsed_ms() && self.follow_topics().await.is_ok() {
            self.refresh_ms = self.own.elapsed_ms() + REFRESH_INTERVAL_MS;
        }
        scratch_id(self) != before
    }

    fn on_new_mark(&mut self) {
        self.refresh_ms = 0;
    }

    fn take_replaced(&mut self, tracker: &CutTracker) -> ReplacedMirrors {
        let in_cut = tracker.newest().and_then(|cut| cut.topics.get(SCRATCH));
        let is_confirmed =
            |mirror: &MirrorTopic| in_cut.is_some_and(|topic| topic.id == mirror.source_id.to_string());
        ReplacedMirrors::from_iter(
            self.replaced
                .take()
                .filter(is_confirmed)
                .map(|mirror| (SCRATCH.into(), mirror.id)),
        )
    }

    fn on_set_aside(&mut self, _: &ReplacedMirrors, result: &Result<(), LinkError>) {
        self.own.note(format_args!("has set a mirror aside: {result:?}"));
        self.refresh_ms = 0;
    }

    fn differing_mirrors(&self) -> Vec<DifferingMirror> {
        self.planner.differing_mirrors(&self.mirrors)
    }

    fn forget_mirror(&mut self, id: Uuid) {
        self.planner.forget_mirror(id);
        self.refresh_ms = 0;
    }

    async fn copy_round(&mut self, stored: Option<Arc<Cut>>, tracker: &RefCell<CutTracker>) -> Option<Cut> {
        let SimCopy {
            own,
            peer,
            generation,
            ..
        } = *self;
        let bug = own.sites.borrow().bug;
        // At times the copy is slow, so that compaction overtakes it.
        let is_slow = own.random().is_multiple_of(10) && !own.client().is_calm();
        own.client().pause(0, if is_slow { 2_000 } else { 200 }).await;
        self.planner.kept_cut = (bug != Some(LinkBug::KeepsNoCut)).then(|| stored.unwrap_or_default());
        // Without the note of an earlier process, a compacted mirror needs an audit.
        let stored_times =
            |_| BTreeMap::from_iter((!own.random().is_multiple_of(3)).then(|| (0, own.now_ms())));
        let rounds = self.planner.plan_rounds(
            &self.mirrors,
            &self.source_metadata,
            stored_times,
            own.now_ms(),
            own.elapsed_ms(),
        );
        for (leader, mut round) in rounds {
            round
                .run(&SimRound {
                    own,
                    peer,
                    leader,
                    generation,
                })
                .await;
            self.planner.finish_round(round, own.elapsed_ms());
        }
        self.run_audits().await;
        if !self.planner.stalled_topics().is_empty() {
            [own, peer].into_iter().for_each(SimAccess::forget_leaders);
            self.refresh_ms = 0;
        }
        let mut tracker = tracker.borrow_mut();
        for (key, offset) in self
            .planner
            .take_gaps()
            .filter(|_| bug != Some(LinkBug::IgnoresGaps))
        {
            tracker.on_gap(&key, offset);
        }
        tracker.allow_absence(std::iter::empty(), own.now_ms());
        let complete = tracker.take_complete(|key, id| self.planner.verified_end(&self.mirrors, key, id));
        // Faults make cuts go on without the bank's topics too, which then have to return. No audit holds for such a cut.
        complete.filter(|_| tracker.absent_topics().all(|topic| topic == SCRATCH))
    }

    fn is_current(&self) -> bool {
        !self.mirrors.is_empty() && self.planner.are_current(&self.mirrors)
    }

    fn report_lag(&self, progress: &mut MirrorProgress) {
        self.planner.report(&self.mirrors, 0, progress);
    }

    fn problems(&self) -> impl Iterator<Item = String> {
        self.planner.differences(&self.mirrors).into_iter()
    }

    fn warnings(&self) -> impl Iterator<Item = String> {
        self.planner.errors_before(u64::MAX)
    }
}
