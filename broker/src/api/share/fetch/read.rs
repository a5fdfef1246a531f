//! The steps of a ShareFetch that get its records.
//!
//! In a *round*, the windows choose records until the member has enough (`plan_round`), and only those partitions are
//! read (`read`). Jobs then find aborted transactions and the gaps of compacted batches, if there may be any, and the
//! member acquires the records that exist (`acquire_records`). If there are none, another round follows.

use std::collections::BTreeSet;
use std::ops::Range;

use klamm_protocol::ErrorCode;
use klamm_storage::{
    AbortedJob, AbortedTransaction, FetchedBatches, LogKey, LogRead, LookupJob, TimestampLookup,
};

use super::{Handler, ShareFetch, ShareFetchCall};
use crate::IoQueueId;
use crate::api::next::NextAction;
use crate::base::ids::Waiter;
use crate::base::limits::SHARE_READ_BYTES_MAX;
use crate::base::work_budget::BackgroundTask;
use crate::config::{ShareReset, ShareRules};
use crate::job::labels::{ReadLabels, ShareJob};
use crate::job::share_batches::{RecordGaps, ShareBatches};
use crate::job::{FoundOffset, Job, ReadFailure};
use crate::share::{
    AcquireRequest, AcquiredRange, ReadPlan, RecordRead, ShareKey, SharedLog, WindowUnavailable,
};

/// As large as a batch may be by default (`message.max.bytes`).
const LARGE_BATCH_BYTES: usize = 1 << 20;

/// Most bytes of a read for scattered records. They cost about as much as another request.
const SCATTERED_READ_BYTES: usize = 32 << 10;

/// How often the number of offsets in a round is doubled at most.
const DOUBLINGS_MAX: u32 = 10;

/// The rounds in which a request has got no records, since it last waited.
#[derive(Debug, Default)]
pub(super) struct EmptyRounds {
    /// Each one doubles the offsets of the next, so that a long aborted transaction takes few rounds.
    count: u32,
    /// The partitions in which another read would find the same, as while their records are being downloaded.
    stuck: BTreeSet<LogKey>,
}

/// The records that were read from a partition.
#[derive(Debug)]
pub(crate) struct PartitionRead {
    key: LogKey,
    batches: ShareBatches,
    /// Looks up aborted transactions, if the group skips these.
    aborted_job: Option<AbortedJob>,
    aborted: Vec<AbortedTransaction>,
    gaps: RecordGaps,
    /// Whether the log was truncated or compacted during the read.
    has_log_changed: bool,
}

/// What a round does in a partition.
enum PartitionStep {
    Nothing,
    Read(IoQueueId, ReadPlan),
    /// Look up the offset at which the group starts.
    LookUp(IoQueueId, LookupJob),
}

#[derive(Default)]
struct RoundPlan {
    reads: Vec<(LogKey, IoQueueId, ReadPlan)>,
    lookups: Vec<(LogKey, (IoQueueId, LookupJob))>,
}

impl Handler<'_> {
    /// Begins a round. A job reads what is not in memory, or looks up where the group starts.
    pub(super) fn read(&mut self, mut call: ShareFetchCall) -> NextAction<ShareFetch> {
        let rules = self.shares.rules(self.cx, &call.member.0);
        let round = self.plan_round(&mut call, &rules);
        if !round.lookups.is_empty() {
            let (undecided, lookups) = round.lookups.into_iter().unzip();
            self.cx.job(Job::look_up(self.caller.id, lookups));
            return NextAction::Wait(ShareFetch::LookingUp(call, undecided));
        }
        if round.reads.is_empty() {
            return self.respond_or_wait(call);
        }
        let share_bytes = (call.max_bytes / round.reads.len()).min(SHARE_READ_BYTES_MAX);
        // This many partitions may return a batch that is larger than their share of the bytes. The next
        // request begins with others. A request for no bytes gets none, as in Kafka.
        let generous = (call.max_bytes / LARGE_BATCH_BYTES).max(1).min(call.max_bytes);
        let mut jobs = Vec::new();
        let mut positions = Vec::new();
        let mut parts = Vec::new();
        for (key, io_queue, plan) in round.reads {
            let read = RecordRead {
                from: plan.first,
                records: plan.end - plan.first,
                max_bytes: match plan.is_scattered() {
                    true => share_bytes.min(SCATTERED_READ_BYTES),
                    false => share_bytes,
                },
                at_least_one: parts.len() < generous,
            };
            let (fetched, aborted_job) = match read.start(self.cx, self.replicas, key, &rules) {
                Ok((LogRead::Ready(fetched), aborted_job)) => (fetched, aborted_job),
                Ok((LogRead::Job(job), aborted_job)) => {
                    positions.push(parts.len());
                    jobs.push((io_queue, job));
                    (FetchedBatches::default(), aborted_job)
                }
                Err(code) => {
                    call.responses.entry(key).or_default().error = code;
                    (FetchedBatches::default(), None)
                }
            };
            self.shares.claim(self.cx, &call.share_key(key), &call.member.1);
            parts.push(PartitionRead {
                key,
                batches: ShareBatches::new(plan.first, &fetched.records),
                aborted_job,
                aborted: Vec::new(),
                gaps: RecordGaps::default(),
                has_log_changed: false,
            });
        }
        if jobs.is_empty() {
            return self.find_aborted(call, parts);
        }
        self.cx.job(Job::read(Waiter::Request(self.caller.id), jobs));
        NextAction::Wait(ShareFetch::Reading(call, parts, positions))
    }

    /// Chooses the partitions to read, in the request's order, until they have enough records for the member. It also
    /// sets or clears each visited partition's error in the response.
    fn plan_round(&mut self, call: &mut ShareFetchCall, rules: &ShareRules) -> RoundPlan {
        let mut round = RoundPlan::default();
        // Each empty round doubles the offsets of the next, so that a long aborted transaction takes few rounds.
        let mut wanted = call.records_max << call.empty_rounds.count.min(DOUBLINGS_MAX);
        self.cx
            .budget
            .charge(BackgroundTask::Shares, call.partitions.len());
        let mut share_key = call.share_key(LogKey::default());
        for key in &call.partitions {
            share_key.0 = *key;
            // A partition without a window is never skipped: a group that starts at the latest offset would miss records.
            if call.empty_rounds.stuck.contains(key) || (wanted <= 0 && self.shares.has_window(&share_key)) {
                continue;
            }
            let step = self.plan_partition(call, &share_key, rules, wanted);
            let error = step.as_ref().err().copied().unwrap_or(ErrorCode::NONE);
            if !error.is_none() || call.responses.contains_key(key) {
                call.responses.entry(*key).or_default().error = error;
            }
            match step {
                Ok(PartitionStep::Nothing) | Err(_) => {}
                Ok(PartitionStep::LookUp(io_queue, job)) => round.lookups.push((*key, (io_queue, job))),
                Ok(PartitionStep::Read(io_queue, plan)) => {
                    wanted -= plan.records;
                    round.reads.push((*key, io_queue, plan));
                }
            }
        }
        round
    }

    /// Chooses up to `wanted` records of one partition. If the group has no start offset there, this sets one by the
    /// group's reset policy, or returns the job that looks it up.
    fn plan_partition(
        &mut self,
        call: &ShareFetchCall,
        share_key: &ShareKey,
        rules: &ShareRules,
        wanted: i64,
    ) -> Result<PartitionStep, ErrorCode> {
        let (key, _) = *share_key;
        self.check_topic(key.topic_id)?;
        let partition = self.replicas.leader(&key)?;
        let log = SharedLog::of(partition, rules);
        match self
            .shares
            .plan_read(self.cx, share_key, &log, &call.member.1, wanted)
        {
            Ok(Some(plan)) => Ok(PartitionStep::Read(partition.io_queue, plan)),
            Ok(None) | Err(WindowUnavailable::Loading) => Ok(PartitionStep::Nothing),
            Err(WindowUnavailable::Failed(code @ ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)) => Err(code),
            // Clients know no error code for a failure of the share coordinator. This one makes them retry.
            Err(WindowUnavailable::Failed(_)) => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            Err(WindowUnavailable::NoStartOffset) => {
                let offset = match rules.reset {
                    ShareReset::Latest => partition.high_watermark(),
                    ShareReset::Earliest => log.start,
                    ShareReset::Since(age_ms) => {
                        let since = TimestampLookup::AtOrAfter(self.cx.now.unix_ms.saturating_sub(age_ms));
                        let job = self.replicas.find(
                            self.cx,
                            (key, partition),
                            since,
                            partition.high_watermark(),
                        )?;
                        return Ok(PartitionStep::LookUp(partition.io_queue, job));
                    }
                };
                self.shares.begin(self.cx, share_key, offset);
                Ok(PartitionStep::Nothing)
            }
        }
    }

    /// Continues the request with the start offsets that a job has looked up.
    pub(crate) fn looked_up(
        mut self,
        fetch: ShareFetch,
        results: Vec<Result<FoundOffset, ReadFailure>>,
    ) -> NextAction<ShareFetch> {
        let ShareFetch::LookingUp(call, undecided) = fetch else {
            return NextAction::Wait(fetch);
        };
        for (key, result) in undecided.into_iter().zip(results) {
            // Without records that are recent enough, the group starts at the end of the log.
            let end = self
                .replicas
                .leader(&key)
                .map(|partition| partition.high_watermark());
            if let (Ok(found), Ok(end)) = (result, end) {
                let offset = if found.offset < 0 { end } else { found.offset };
                self.shares.begin(self.cx, &call.share_key(key), offset);
            }
        }
        self.respond_or_wait(call)
    }

    /// Continues the request with the records that a job has read from the disk.
    pub(crate) fn read_from_disk(
        mut self,
        fetch: ShareFetch,
        results: Vec<Result<FetchedBatches, ReadFailure>>,
    ) -> NextAction<ShareFetch> {
        let ShareFetch::Reading(mut call, mut parts, positions) = fetch else {
            return NextAction::Wait(fetch);
        };
        for (position, result) in positions.into_iter().zip(results) {
            let part = &mut parts[position];
            match result {
                Ok(fetched) => part.batches = ShareBatches::new(part.batches.from, &fetched.records),
                Err(ReadFailure::Gone) => part.has_log_changed = true,
                Err(ReadFailure::Disk) => {
                    call.responses.entry(part.key).or_default().error = ErrorCode::KAFKA_STORAGE_ERROR;
                }
            }
        }
        self.find_aborted(call, parts)
    }

    /// Has a job look up aborted transactions, if the group skips these.
    fn find_aborted(
        &mut self,
        call: ShareFetchCall,
        mut parts: Vec<PartitionRead>,
    ) -> NextAction<ShareFetch> {
        let mut jobs = Vec::new();
        let mut positions = Vec::new();
        for (position, part) in parts.iter_mut().enumerate() {
            if let Some(job) = part.aborted_job.take()
                && let Some(end) = part.batches.end()
            {
                let Ok(partition) = self.replicas.leader(&part.key) else {
                    part.batches = ShareBatches::default();
                    continue;
                };
                jobs.push((partition.io_queue, job.below(end)));
                positions.push(position);
            }
        }
        if jobs.is_empty() {
            return self.find_gaps(call, parts);
        }
        self.cx.job(Job::find_aborted(self.caller.id, jobs));
        NextAction::Wait(ShareFetch::FindingAborted(call, parts, positions))
    }

    /// Continues the request with the aborted transactions that the job has found.
    pub(crate) fn found_aborted(
        mut self,
        fetch: ShareFetch,
        results: Vec<Result<Vec<AbortedTransaction>, ReadFailure>>,
    ) -> NextAction<ShareFetch> {
        let ShareFetch::FindingAborted(call, mut parts, positions) = fetch else {
            return NextAction::Wait(fetch);
        };
        for (position, result) in positions.into_iter().zip(results) {
            match result {
                Ok(aborted) => parts[position].aborted = aborted,
                // Without the list of aborted transactions, no record may be acquired.
                Err(_) => parts[position].batches = ShareBatches::default(),
            }
        }
        self.find_gaps(call, parts)
    }

    /// Has a job find the offsets that compaction has removed from batches. Members must not acquire those: librdkafka
    /// acknowledges nothing if it gets no record, so they would stay locked and become dead letters.
    fn find_gaps(&mut self, call: ShareFetchCall, parts: Vec<PartitionRead>) -> NextAction<ShareFetch> {
        if !parts.iter().any(|part| part.batches.has_gaps()) {
            return self.acquire_records(call, parts);
        }
        let reads = parts.iter().map(|part| part.batches.clone()).collect();
        self.cx.job(Job::ReadLabels(ReadLabels(ShareJob::FindGaps(
            self.caller.id,
            reads,
        ))));
        NextAction::Wait(ShareFetch::FindingGaps(call, parts))
    }

    /// Continues the request with the gaps that the job has found.
    pub(crate) fn found_gaps(mut self, fetch: ShareFetch, gaps: Vec<RecordGaps>) -> NextAction<ShareFetch> {
        let ShareFetch::FindingGaps(call, mut parts) = fetch else {
            return NextAction::Wait(fetch);
        };
        for (part, gaps) in parts.iter_mut().zip(gaps) {
            part.gaps = gaps;
        }
        self.acquire_records(call, parts)
    }

    /// Ends a round: acquires records for the member.
    fn acquire_records(
        &mut self,
        mut call: ShareFetchCall,
        parts: Vec<PartitionRead>,
    ) -> NextAction<ShareFetch> {
        let mut left = call.records_max;
        for part in parts {
            let key = call.share_key(part.key);
            self.shares.end_claim(&key, &call.member.1);
            if left <= 0 || part.has_log_changed {
                continue;
            }
            let from = part.batches.from;
            let batches = part.batches.classify(part.aborted, &part.gaps);
            let acquire_request = AcquireRequest {
                member: &call.member.1,
                now_ms: self.cx.now.elapsed_ms,
                records_max: left,
                is_strict: call.is_strict,
                range_size: call.batch_size,
            };
            let acquired = self
                .shares
                .acquire(self.cx, &key, &acquire_request, from, &batches);
            if acquired.is_empty() {
                // Another read would find the same, so the next rounds skip this partition.
                if batches.is_empty() || !self.shares.has_moved(self.cx, &key, from) {
                    call.empty_rounds.stuck.insert(part.key);
                }
                continue;
            }
            left -= acquired
                .iter()
                .map(|range| range.last - range.first + 1)
                .sum::<i64>();
            let records = part.batches.select(|offsets| overlaps(&acquired, &offsets));
            if let Ok(partition) = self.replicas.leader(&part.key) {
                partition.counters.fetched(records.len() as u64);
            }
            let response = call.responses.entry(part.key).or_default();
            response.records = records;
            response.acquired = acquired;
        }
        if left < call.records_max || self.cx.now.elapsed_ms > call.deadline_ms {
            return self.respond_or_wait(call);
        }
        // The member has got nothing and time is left, so another round follows.
        call.empty_rounds.count = call.empty_rounds.count.saturating_add(1);
        self.shares.read_again(self.caller.id);
        NextAction::Wait(ShareFetch::Short(call))
    }
}

/// Whether any of these ranges, which are in order, has one of these offsets.
fn overlaps(acquired: &[AcquiredRange], offsets: &Range<i64>) -> bool {
    let earlier = acquired.partition_point(|range| range.last < offsets.start);
    acquired
        .get(earlier)
        .is_some_and(|range| range.first < offsets.end)
}
