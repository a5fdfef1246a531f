//! Reads the partitions of a Fetch: from memory at once, and from the disk in a job.

use klamm_protocol::{ErrorCode, Records};
use klamm_storage::{FetchedBatches, LogKey, LogRead, ReadJob};

use super::session::RequestedPartition;
use super::{Fetch, FetchCall, Handler, PartitionResult, ZSTD_SINCE, is_short, key_of};
use crate::IoQueueId;
use crate::api::next::NextAction;
use crate::base::ids::Waiter;
use crate::codec::CONVERTED_BELOW;
use crate::config::TopicCompression;
use crate::connection::fetch_budget::{FetchBudget, FileBudget, FileRead, PartitionBytes};
use crate::connection::split::Reply;
use crate::job::{Job, ReadFailure};
use crate::replica::{Partition, ReadPurpose, ReplicaLogState};

/// How one partition is read.
#[derive(Clone, Copy, Default)]
struct ReadLimits {
    max_bytes: usize,
    at_least_one: bool,
    /// Its share of the budget is not known yet: other shards or files come before it.
    is_provisional: bool,
    /// Whether the follower has to wait for records of throttled partitions.
    is_throttled: bool,
    /// If set, partitions of other log directories return no records.
    only: Option<IoQueueId>,
}

impl Handler<'_> {
    /// Reads every partition. A job reads what is only on the disk.
    pub(super) fn read(&mut self, call: FetchCall) -> NextAction<Fetch> {
        let (outcomes, jobs) = self.begin_all(&call, false);
        if jobs.is_empty() {
            return self.respond_or_wait(call, outcomes);
        }
        let sizes: Vec<PartitionBytes> = outcomes.iter().map(|outcome| outcome.bytes).collect();
        if self.caller.version < CONVERTED_BELOW {
            // Records that are only on the disk are old, so the request does not wait for more, however few they are.
            let positions = (0..sizes.len()).filter(|position| sizes[*position].is_in_file());
            return self.convert(call, outcomes, positions.zip(jobs).collect());
        }
        let budget = FileBudget::new(call.budget(), sizes);
        self.cx.job(Job::read_within(
            Waiter::Request(self.caller.id),
            jobs,
            Some(budget),
        ));
        NextAction::Wait(Fetch::Reading(call, outcomes))
    }

    /// Reads what is in memory, and returns the jobs for the rest. Only the records in memory are charged here, so those
    /// after a file, and those of a `peek`, may be more than their share.
    pub(super) fn begin_all(
        &mut self,
        call: &FetchCall,
        is_peek: bool,
    ) -> (Vec<PartitionResult>, Vec<(IoQueueId, ReadJob)>) {
        let is_converted = self.caller.version < CONVERTED_BELOW;
        let mut limits = ReadLimits {
            only: self.choose_io_queue(call),
            is_throttled: self.is_throttled(call),
            is_provisional: is_peek,
            ..ReadLimits::default()
        };
        let mut budget = call.budget();
        let (mut outcomes, mut jobs) = (Vec::with_capacity(call.requested.len()), Vec::new());
        for (position, requested) in call.requested.iter().enumerate() {
            limits.max_bytes = (budget.left_bytes).min(usize::try_from(requested.max_bytes).unwrap_or(0));
            limits.at_least_one = budget.at_least_one;
            let (outcome, job) = self.begin_partition(call, position, limits);
            match outcome.bytes {
                // Another partition may be the first with records. Then those after this one get its bytes.
                PartitionBytes::Oversized(_) if limits.is_provisional => budget.at_least_one = false,
                bytes => budget.charge(bytes.known()),
            }
            if let Some((io_queue, job)) = job {
                // A conversion spends the budget itself, and takes any records that it finds in memory.
                limits.is_provisional |= !is_converted;
                budget.at_least_one &= !is_converted;
                jobs.push((io_queue, job.for_sendfile()));
            }
            if let Some(key) = outcome.key.filter(|_| outcome.needs_commit_sync) {
                self.replicas.hasten_commit(self.cx, key);
            }
            outcomes.push(outcome);
        }
        (outcomes, jobs)
    }

    /// Reads the partition at this index of the request from memory, or returns the job that reads its file.
    fn begin_partition(
        &self,
        call: &FetchCall,
        position: usize,
        limits: ReadLimits,
    ) -> (PartitionResult, Option<(IoQueueId, ReadJob)>) {
        let (requested, failed) = (&call.requested[position], PartitionResult::failed);
        if call.denied.get(position) == Some(&true) {
            return (failed(None, ErrorCode::TOPIC_AUTHORIZATION_FAILED), None);
        }
        let key = match key_of(self.cx, requested) {
            Ok(key) => key,
            Err(code) => return (failed(None, code), None),
        };
        let partition = match self.source(&key, requested.leader_epoch, &call.selection) {
            Ok(partition) => partition,
            Err(code) => return (failed(Some(key), code), None),
        };
        let (mut outcome, read) = match self.begin_one(partition, key, requested, call, limits) {
            Ok(begun) => begun,
            Err(code) => {
                let outcome = PartitionResult {
                    // A follower whose offset is out of range starts again there.
                    log_start_offset: call.follower.map_or(-1, |_| partition.log.log_start_offset()),
                    log_state: ReplicaLogState::with_lost_end(call.claim.and(partition.lost_end())),
                    ..failed(Some(key), code)
                };
                return (outcome, None);
            }
        };
        let is_left_out = (limits.is_throttled && self.has_to_wait(partition, key, call))
            || limits.only.is_some_and(|io_queue| io_queue != partition.io_queue);
        match read.filter(|_| !is_left_out) {
            None => {}
            Some(LogRead::Ready(batches)) => {
                outcome.bytes = match batches.records.len() {
                    bytes if bytes > limits.max_bytes => PartitionBytes::Oversized(bytes),
                    bytes => PartitionBytes::InMemory(bytes),
                };
                outcome.take(batches);
            }
            Some(LogRead::Job(job)) => {
                outcome.bytes = PartitionBytes::InFile { bound: outcome.bound };
                return (outcome, Some((partition.io_queue, job)));
            }
        }
        (outcome, None)
    }

    /// Checks one partition and begins to read it.
    fn begin_one(
        &self,
        partition: &Partition,
        key: LogKey,
        requested: &RequestedPartition,
        call: &FetchCall,
        limits: ReadLimits,
    ) -> Result<(PartitionResult, Option<LogRead>), ErrorCode> {
        partition.check_epoch(requested.leader_epoch)?;
        if call.claim.is_some_and(|claim| claim.is_unassigned(self.cx, key)) {
            return Err(ErrorCode::UNKNOWN_LEADER_EPOCH);
        }
        if self.caller.version < ZSTD_SINCE && partition.config.compression == TopicCompression::Zstd {
            return Err(ErrorCode::UNSUPPORTED_COMPRESSION_TYPE);
        }
        let mut outcome = PartitionResult {
            key: Some(key),
            error: ErrorCode::NONE,
            high_watermark: partition.high_watermark(),
            last_stable_offset: partition.last_stable_offset(),
            // A follower keeps on its disk what its leader does.
            log_start_offset: match call.follower {
                Some(_) => partition.log.log_start_offset(),
                None => partition.start_offset(),
            },
            aborted_job: None,
            ..PartitionResult::failed(None, ErrorCode::NONE)
        };
        outcome.log_state.lost_end = call.claim.and(partition.lost_end());
        if call.claim.is_some() && partition.config.cleanup_compact {
            outcome.log_state.replicated_end = call.follower.map(|_| partition.replicated_end());
            outcome.log_state.lacks_expirable = requested.offset < partition.expirable_end;
        }
        // The tier is never truncated, so no reader in it has diverged.
        match partition.is_remote_only(requested.offset) {
            true if call.follower.is_some() => return Err(ErrorCode::OFFSET_MOVED_TO_TIERED_STORAGE),
            true => {}
            false => outcome.diverging = call.diverges(self.cx, key, partition, requested)?,
        }
        if outcome.log_state.lost_end.is_some() {
            // Missing segments are no deletion, so the follower keeps its own.
            outcome.log_start_offset = match outcome.diverging {
                Some(_) => partition.log.log_start_offset(),
                None => partition.log.deleted_end(),
            };
        }
        outcome.preferred_replica = self.preferred_replica(partition, requested.offset, &call.selection);
        if outcome.diverging.is_some() || outcome.preferred_replica.is_some() {
            return Ok((outcome, None));
        }
        let bound = call.bound(partition);
        outcome.bound = bound;
        outcome.is_settled = call.has_settled(partition, requested.offset);
        outcome.needs_commit_sync = call.follower.is_none() && partition.needs_commit_sync(self.cx);
        if call.held_ms > 0 {
            return Ok((outcome, None));
        }
        let (offsets, limit, at_least_one) = (requested.offset..bound, limits.max_bytes, limits.at_least_one);
        let (read, aborted_job) = match call.follower {
            Some(_) => (
                partition.read(requested.offset, bound, limit, at_least_one)?,
                None,
            ),
            None => {
                // The tier's cache may evict a block once it is read, so a reader without a share only asks for the size.
                outcome.is_tentative = limits.is_provisional && partition.is_remote_only(requested.offset);
                let reading = match outcome.is_tentative {
                    true => ReadPurpose::Size,
                    false => ReadPurpose::of(call.read_committed),
                };
                self.replicas
                    .read(self.cx, (key, partition), offsets, (limit, at_least_one), reading)?
            }
        };
        outcome.aborted_job = aborted_job.map(Box::new);
        Ok((outcome, Some(read)))
    }

    /// Continues the request with the records that a job has read from the disk.
    pub(crate) fn read_from_disk(
        mut self,
        fetch: Fetch,
        results: Vec<Result<FetchedBatches, ReadFailure>>,
    ) -> NextAction<Fetch> {
        let files: Vec<FileRead> = results.into_iter().map(file_read).collect();
        let (call, mut outcomes) = match fetch {
            Fetch::Reading(call, outcomes) => (call, outcomes),
            // The home shard of a split Fetch runs the job for all shards.
            part => {
                self.reply(Reply::Files(files));
                return NextAction::Wait(part);
            }
        };
        let mut sizes: Vec<PartitionBytes> = outcomes.iter().map(|outcome| outcome.bytes).collect();
        for (size, read) in sizes.iter_mut().filter(|size| size.is_in_file()).zip(&files) {
            *size = PartitionBytes::of_file(read);
        }
        let mut budget = call.budget();
        for size in &mut sizes {
            budget.allot(size);
        }
        self.take_shares(&call, &mut outcomes, &sizes, files);
        // Records that arrived during the disk read did not wake this request: read again.
        let is_stale = |(outcome, requested): (&PartitionResult, &RequestedPartition)| {
            outcome.key.is_some_and(|key| {
                let now = self.source(&key, requested.leader_epoch, &call.selection);
                now.map_or(true, |now| call.bound(now) != outcome.bound)
            })
        };
        let in_time = !call.last && self.cx.now.elapsed_ms < call.deadline_ms;
        if outcomes.iter().zip(&call.requested).any(is_stale) && in_time && is_short(&call, &outcomes) {
            return self.read(call);
        }
        self.respond_or_wait(call, outcomes)
    }

    /// Gives each partition the records of its file, or cuts those from memory to its share.
    pub(super) fn take_shares(
        &self,
        call: &FetchCall,
        outcomes: &mut [PartitionResult],
        shares: &[PartitionBytes],
        files: Vec<FileRead>,
    ) {
        assert_eq!(outcomes.len(), shares.len(), "each partition has a share");
        let mut files = files.into_iter();
        for (position, (outcome, share)) in outcomes.iter_mut().zip(shares).enumerate() {
            let max_bytes = share.known();
            if outcome.bytes.is_in_file() {
                outcome.take_file(files.next().expect("the job has a result for each file"));
            } else if max_bytes == 0 && outcome.bytes.known() > 0 {
                outcome.records = Records::default();
                outcome.next_offset = call.requested[position].offset;
            } else if max_bytes > 0 && (outcome.is_tentative || max_bytes < outcome.bytes.known()) {
                let limits = ReadLimits {
                    max_bytes,
                    ..ReadLimits::default()
                };
                // If the records have left the memory since, the client's next request gets them.
                (*outcome, _) = self.begin_partition(call, position, limits);
            }
        }
    }
}

impl FetchCall {
    fn budget(&self) -> FetchBudget {
        FetchBudget {
            left_bytes: self.max_bytes,
            at_least_one: self.at_least_one,
        }
    }
}

fn file_read(result: Result<FetchedBatches, ReadFailure>) -> FileRead {
    match result {
        Ok(batches) => Ok(batches),
        // The log has changed in between. The response has no records, and the client asks again.
        Err(ReadFailure::Gone) => Ok(FetchedBatches::default()),
        Err(ReadFailure::Disk) => Err(ErrorCode::KAFKA_STORAGE_ERROR),
    }
}
