//! Hands converted records to a sink: repeats failed writes, splits batches, and finds the records that are refused.

use std::collections::BTreeMap;
use std::ops::Range;

use klamm_client::consumer::ConsumedRecord;
use klamm_monitoring::account::Reason;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::{Str, Uuid};
use klamm_support::clock::{unix_ms, unix_us};
use md5::{Digest, Md5};
use tokio::time::{Instant, sleep};

use super::left_out::LeftOutRecords;
use super::slice::{ConvertedSlice, first_offsets};
use super::{SinkRunner, report_silence};
use crate::ConnectError;
use crate::connector::{Batch, Confirmation, GenerationLookup, Sink, SinkTask};
use crate::data::Record;
use crate::worker::batches::{OffsetCommit, announcement};
use crate::worker::recovery::{NextWrite, WriteKind, WriteRetries};

/// How the write of a slice has ended.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum WriteOutcome {
    /// All records are written or left out.
    Complete,
    /// A record waits for other topics. The consumer reads all unwritten records again, also those of later slices.
    Postponed,
}

/// Receives the sub-batches into which [`write`] divides records.
trait WriteTarget {
    /// Writes the beginning of a part of the records; returns how many it has written.
    async fn put(&mut self, records: &[Record], part: Range<usize>) -> Result<usize, ConnectError>;

    /// Handles a record that the other system refuses. An error ends the writing.
    async fn refused(&mut self, at: usize, error: ConnectError) -> Result<(), ConnectError>;
}

/// Writes records in order.
///
/// A refused batch is halved until the bad record is alone, so nearly all records are still written in large batches.
/// Some systems need that: ClickHouse merges the data of each insert, and refuses inserts when too many small ones
/// are waiting. A batch has records of one topic, and so in most systems of one table, which accepts or refuses it as
/// a whole.
async fn write(destination: &mut impl WriteTarget, records: &[Record]) -> Result<(), ConnectError> {
    let mut parts = Vec::new();
    let mut begin = 0;
    for topic in records.chunk_by(|one, next| one.topic == next.topic) {
        parts.push(begin..begin + topic.len());
        while let Some(part) = parts.pop() {
            match destination.put(records, part.clone()).await {
                Err(ConnectError::Record(_)) if part.len() > 1 => {
                    let middle = part.start + part.len() / 2;
                    parts.extend([middle..part.end, part.start..middle]);
                }
                Err(error @ ConnectError::Record(_)) => destination.refused(part.start, error).await?,
                Err(error) => return Err(error),
                Ok(written) if written < part.len() => parts.push(part.start + written..part.end),
                Ok(_) => {}
            }
        }
        begin += topic.len();
    }
    Ok(())
}

/// The offset commit that accompanies a write, by which a task learns whether it still owns its partitions.
pub(super) enum OwnershipCommit {
    /// An offset before which all records are written.
    Offset(OffsetCommit),
    /// The announcement of the batch.
    Batch {
        /// The announced batch, under which an earlier task may already have written all records.
        announced: Option<Batch>,
        /// A time in the period in which they arrived, if the sink has periods.
        period_us: Option<i64>,
    },
}

/// Writes the records of one poll or batch to a sink.
pub(super) struct SinkWriter<'a, 'b, S> {
    runner: &'a mut SinkRunner<'b>,
    sink: &'a mut S,
    /// The records as they were read.
    sources: Vec<&'a ConsumedRecord>,
    /// How many of them are written or left out.
    done: usize,
    left_out: LeftOutRecords<'a>,
    claim: OwnershipCommit,
    /// Whether the sink has called [`SinkTask::postpone`] in its last attempt, and the record has not waited too long.
    postpones: bool,
}

impl<'a, 'b, S: Sink> SinkWriter<'a, 'b, S> {
    /// Writes a slice, and then releases its memory.
    pub(crate) async fn write(
        runner: &'a mut SinkRunner<'b>,
        sink: &'a mut S,
        slice: ConvertedSlice<'a>,
        claim: OwnershipCommit,
    ) -> Result<WriteOutcome, ConnectError> {
        let _memory = slice.memory;
        let (sources, records): (Vec<_>, Vec<_>) = slice.records.into_iter().unzip();
        let mut writer = SinkWriter {
            runner,
            sink,
            sources,
            done: 0,
            left_out: slice.left_out,
            claim,
            postpones: false,
        };
        if let Err(error) = write(&mut writer, &records).await {
            let is_postponed = writer.postpones && matches!(error, ConnectError::Record(_));
            if is_postponed || writer.done > 0 {
                let unwritten = writer.sources[writer.done..].iter().copied();
                writer.count(&records, &first_offsets(unwritten));
            }
            if is_postponed {
                writer.rewind(slice.remaining);
                return Ok(WriteOutcome::Postponed);
            }
            writer.commit_written(slice.remaining).await;
            return Err(error);
        }
        assert_eq!(
            writer.done,
            records.len(),
            "offsets pass only records that are written or left out"
        );
        writer.count(&records, &BTreeMap::new());
        writer.runner.sink_warning = writer.sink.status_warning();
        // A transformation may have dropped all records.
        writer.runner.context.report_progress().await;
        Ok(WriteOutcome::Complete)
    }

    /// Adds the records that the sink is done with to the task's account. See [`LeftOutRecords::account`].
    fn count(&mut self, records: &[Record], rereads: &BTreeMap<TopicPartition, i64>) {
        if self.sink.ignores_tombstones() {
            let all = records.iter().enumerate();
            for (at, _) in all.filter(|(_, record)| record.value.value.is_null()) {
                self.left_out.unwritten.entry(at).or_insert(Reason::TOMBSTONE);
            }
        }
        let done = &self.sources[..self.done];
        let account = self.left_out.account(done, rereads, unix_ms());
        self.runner.context.count_records(&account);
    }

    /// Moves the consumer back to the unwritten records, and pauses the topic of the first.
    fn rewind(&mut self, remaining: &[ConsumedRecord]) {
        let unwritten = self.sources[self.done..].iter().copied().chain(remaining);
        for ((topic, partition), offset) in first_offsets(unwritten) {
            self.runner.consumer.seek(&topic, partition, offset);
        }
        self.runner.hold(&self.sources[self.done].topic, true);
    }

    /// Commits the records before a failed write, or each restart of the task would write them again. The announcement of
    /// a batch has done so already.
    async fn commit_written(&mut self, remaining: &[ConsumedRecord]) {
        if self.done == 0 || matches!(self.claim, OwnershipCommit::Batch { .. }) {
            return;
        }
        let unwritten = self.sources[self.done..].iter().copied().chain(remaining);
        self.runner.consumer.commit_at_most(first_offsets(unwritten));
        // The write's error is the one to report.
        let _ = self.runner.consumer.commit().await;
    }

    /// Forms a batch, for a sink that asks for batches. Each half of a refused batch is a batch of its own. Otherwise the
    /// accepted halves would be written again as part of the whole, once the other system accepts that.
    fn new_batch(&self, part: &Range<usize>) -> Option<Batch> {
        let OwnershipCommit::Batch { period_us, .. } = self.claim else {
            return None;
        };
        let first = self.sources[part.start];
        let last = self.sources[part.end - 1];
        debug_assert!(
            first.topic == last.topic && first.partition == last.partition,
            "a batch has one partition"
        );
        Some(Batch {
            topic: first.topic.clone(),
            partition: first.partition,
            offsets: first.offset..last.offset + 1,
            formed_us: period_us.unwrap_or_else(unix_us),
        })
    }

    /// Shortens a part to the task's present limit.
    fn limited(&self, part: &Range<usize>) -> Range<usize> {
        let records_max = self.runner.context.recovery().write_limit.records_max();
        part.start..part.start + part.len().min(records_max)
    }

    /// Calls the sink once for a part of the records. If the call takes long, the task's status says so, and
    /// the call goes on. `may_be_written` says whether an earlier attempt may have stored the part.
    async fn attempt(
        &mut self,
        records: &[Record],
        part: &Range<usize>,
        batch: Option<&Batch>,
        may_be_written: bool,
    ) -> Result<(), ConnectError> {
        let context = self.runner.context;
        let mut put_context = PutContext {
            runner: self.runner,
            sources: &self.sources[part.clone()],
            may_be_written,
            postpones: false,
            skipped: Vec::new(),
            claim: match &self.claim {
                OwnershipCommit::Offset(claim) => claim.clone(),
                OwnershipCommit::Batch { .. } => {
                    announcement(batch.expect("each write of this sink has a batch"))
                }
            },
        };
        context.recovery().has_unwritten_records = true;
        let writing = self.sink.put_for(&mut put_context, &records[part.clone()], batch);
        let result = report_silence(context, "a write", writing).await;
        if result.is_ok() {
            let skipped = put_context.skipped.iter();
            let skipped = skipped.map(|at| (part.start + at, Reason::REFUSED.tolerated()));
            self.left_out.unwritten.extend(skipped);
        }
        // An announced batch has to be repeated as it is.
        self.postpones = put_context.postpones && batch.is_none();
        result
    }
}

impl<S: Sink> WriteTarget for SinkWriter<'_, '_, S> {
    /// Writes the first records of `part`, and returns their number. It retries while the other system is unavailable, and
    /// splits a batch that keeps failing. Heartbeats keep the membership in the group meanwhile.
    ///
    /// A batch whose id was committed before its write ("announced") keeps that id, since an earlier task may have written it.
    async fn put(&mut self, records: &[Record], mut part: Range<usize>) -> Result<usize, ConnectError> {
        debug_assert_eq!(part.start, self.done, "records are written in order");
        let context = self.runner.context;
        let mut batch = match &mut self.claim {
            OwnershipCommit::Batch { announced, .. } => {
                // The announced id stands for all records, so only a first write of all of them may use it.
                announced.take().filter(|_| part.len() == records.len())
            }
            OwnershipCommit::Offset(_) => None,
        };
        let kind = match self.claim {
            OwnershipCommit::Offset(_) => WriteKind::Unannounced,
            OwnershipCommit::Batch { .. } if batch.is_some() => WriteKind::RepeatedBatch,
            OwnershipCommit::Batch { .. } => WriteKind::NewBatch,
        };
        let mut retries = WriteRetries::new(kind, &self.runner.retry_policy);
        if batch.is_none() {
            part = self.limited(&part);
            batch = self.new_batch(&part);
        }
        let began = Instant::now();
        while let Err(error) = self
            .attempt(records, &part, batch.as_ref(), retries.may_be_written())
            .await
        {
            // The client has retried the brokers' errors already.
            if !matches!(error, ConnectError::Unavailable(_)) {
                return Err(error);
            }
            let next = retries.on_failure(self.sink.retry_hint(), part.len(), began.elapsed());
            if retries.is_reported(began.elapsed()) {
                context.report_waiting(&error).await;
            }
            let pause = match next {
                NextWrite::Repeat { pause } => pause,
                NextWrite::Split { pause } => {
                    context.recovery().write_limit.on_split(part.len());
                    part = self.limited(&part);
                    batch = self.new_batch(&part);
                    pause
                }
                NextWrite::RestartTask => return Err(error),
                NextWrite::RestartSmaller => {
                    context.recovery().write_limit.on_split(part.len());
                    return Err(if batch.is_some() {
                        indivisible(&error)
                    } else {
                        error
                    });
                }
            };
            let pause = pause.min(self.runner.retry_policy.pause_max);
            tracing::warn!(
                "{} records wait, and are written again in {pause:?}: {error}",
                part.len()
            );
            context.count_errors(|errors| errors.retries += 1);
            sleep(pause).await;
        }
        self.done = part.end;
        self.runner
            .postponements
            .on_written(self.sources[part.end - 1], Instant::now());
        context.recovery().write_limit.on_written(part.len());
        context.report_progress().await;
        Ok(part.len())
    }

    async fn refused(&mut self, at: usize, error: ConnectError) -> Result<(), ConnectError> {
        self.postpones = self.postpones
            && self
                .runner
                .postponements
                .postpone(self.sources[at], Instant::now(), unix_ms());
        if self.postpones {
            return Err(error);
        }
        self.runner.leave_out(self.sources[at], error, "TASK_PUT").await?;
        self.left_out.unwritten.insert(at, Reason::REFUSED.tolerated());
        self.done = at + 1;
        self.runner.context.report_progress().await;
        Ok(())
    }
}

/// Adds the way out to the error of an announced batch that seems too large.
fn indivisible(error: &ConnectError) -> ConnectError {
    ConnectError::Unavailable(format!(
        "{error}. The batch may be stored already, so it is not split. Raise the limit that it exceeds. Or stop the \
         connector and set its offsets to their present values, which may store the batch twice"
    ))
}

/// The [`SinkTask`] that a sink gets while it writes one sub-batch.
struct PutContext<'a, 'b> {
    runner: &'a mut SinkRunner<'b>,
    /// That part, as it was read.
    sources: &'a [&'a ConsumedRecord],
    claim: OffsetCommit,
    may_be_written: bool,
    postpones: bool,
    /// The indexes of the records that the sink has left out.
    skipped: Vec<usize>,
}

impl SinkTask for PutContext<'_, '_> {
    fn confirm(&mut self) -> Confirmation<'_> {
        Box::pin(async move { Ok(self.runner.consumer.commit_offsets(&self.claim).await?) })
    }

    fn leave_out(&mut self, at: usize, reason: String) -> Confirmation<'_> {
        Box::pin(async move {
            self.note_skipped(at);
            let error = ConnectError::Record(reason);
            match self.runner.leave_out(self.sources[at], error, "TASK_PUT").await {
                // The record is known, so `write` must not look for it in halves.
                Err(ConnectError::Record(reason)) => Err(ConnectError::Refused(reason)),
                result => result,
            }
        })
    }

    fn note_skipped(&mut self, at: usize) {
        self.skipped.push(at);
    }

    fn may_be_written(&self) -> bool {
        self.may_be_written
    }

    fn warn_of_difference(&mut self, cause: &str) {
        self.runner.warn(cause);
    }

    fn postpone(&mut self) {
        self.postpones = true;
    }

    fn topics(&self, tables: &[&str]) -> Vec<Str> {
        let present = &self.sources[0].topic;
        let prefix = &present[..present.rfind('.').map_or(0, |dot| dot + 1)];
        let matches = |topic: &Str| {
            self.runner
                .pattern
                .as_ref()
                .is_some_and(|pattern| pattern.is_match(topic))
        };
        let siblings = tables.iter().map(|table| Str::from(format!("{prefix}{table}")));
        let topics = self.runner.topics.iter().cloned().chain(siblings.filter(matches));
        let routed = |topic| {
            self.runner.pipeline.topic_of(Record {
                topic,
                ..Record::default()
            })
        };
        topics.map(routed).collect()
    }

    fn capture_connector(&self) -> Option<Str> {
        self.runner
            .capture_connectors
            .get(&self.sources[0].topic)
            .cloned()
    }

    fn generations(&mut self) -> GenerationLookup<'_> {
        Box::pin(async move {
            let cluster = &self.runner.context.shared.cluster;
            let assignment = self.runner.consumer.assignment_number();
            let lookup = self.runner.generations.look_up(cluster, assignment, self.sources);
            let mut generations = lookup.await?;
            let first_id = |source: &&ConsumedRecord| {
                let id = self.topic_id(&source.topic)?;
                Some(generations.first_id(&source.topic, id))
            };
            generations.topic_ids = self.sources.iter().map(first_id).collect();
            Ok(generations)
        })
    }

    fn topic_id(&self, topic: &Str) -> Option<Uuid> {
        self.runner.consumer.topic_ids().get(topic).copied()
    }

    /// A digest of the task's start, and of the first and last record of each partition in this write.
    fn write_id(&self) -> Option<String> {
        let mut spans = BTreeMap::new();
        for run in self
            .sources
            .chunk_by(|one, next| one.partition == next.partition && one.topic == next.topic)
        {
            let first = run[0];
            let span = spans
                .entry((&first.topic, first.partition))
                .or_insert(first..first);
            span.end = run[run.len() - 1];
        }
        // The start time makes records new after a reset of the offsets, and for another connector.
        let context = self.runner.context;
        let mut digest = Md5::new_with_prefix(format!("{} {}", context.connector, context.state.started_us));
        for ((topic, partition), Range { start, end }) in spans {
            let topic_id = self.topic_id(topic).unwrap_or_default();
            // After a truncation of the log, other records have the same offsets, but hardly the same time.
            digest.update(format!(
                " {topic} {topic_id} {partition} {} {} {}",
                start.offset, end.offset, end.timestamp_ms
            ));
        }
        Some(hex::encode(digest.finalize()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data::Data;

    /// Refuses every batch that has one of these offsets, and records the batches.
    struct RejectingTarget {
        bad: Vec<i64>,
        written: Vec<String>,
        puts: usize,
        tolerant: bool,
        refused: Vec<usize>,
    }

    impl WriteTarget for RejectingTarget {
        async fn refused(&mut self, at: usize, error: ConnectError) -> Result<(), ConnectError> {
            self.refused.push(at);
            if self.tolerant { Ok(()) } else { Err(error) }
        }

        async fn put(&mut self, records: &[Record], part: Range<usize>) -> Result<usize, ConnectError> {
            let records = &records[part];
            self.puts += 1;
            assert!(records.iter().all(|record| record.topic == records[0].topic));
            if records.iter().any(|record| self.bad.contains(&record.offset)) {
                return Err(ConnectError::Record("bad".to_owned()));
            }
            let name = |record: &Record| format!("{}{}", record.topic, record.offset);
            self.written.extend(records.iter().map(name));
            Ok(records.len())
        }
    }

    fn records(topic: &'static str, offsets: std::ops::Range<i64>) -> Vec<Record> {
        let record = |offset| Record {
            topic: topic.into(),
            offset,
            value: Data::default(),
            ..Record::default()
        };
        offsets.map(record).collect()
    }

    async fn write_all(bad: &[i64], tolerant: bool, records: &[Record]) -> (RejectingTarget, Vec<usize>) {
        let mut sink = RejectingTarget {
            bad: bad.to_vec(),
            written: Vec::new(),
            puts: 0,
            tolerant,
            refused: Vec::new(),
        };
        assert_eq!(write(&mut sink, records).await.is_ok(), tolerant);
        let refused = sink.refused.clone();
        (sink, refused)
    }

    #[tokio::test]
    async fn a_refused_record_is_found_in_few_batches_and_all_others_are_written_in_order() {
        let records = [records("a", 0..1000), records("b", 0..3)].concat();
        let (sink, refused) = write_all(&[700], true, &records).await;
        assert_eq!(refused, [700]);
        let others = records.iter().filter(|record| record.offset != 700);
        let others: Vec<String> = others
            .map(|record| format!("{}{}", record.topic, record.offset))
            .collect();
        assert_eq!(sink.written, others);
        assert!(sink.puts <= 22, "{} batches", sink.puts);
    }

    #[tokio::test]
    async fn nothing_is_written_behind_a_refused_record_that_ends_the_task() {
        let (sink, refused) = write_all(&[2, 3], false, &records("a", 0..8)).await;
        assert_eq!(
            (refused, sink.written),
            (vec![2], vec!["a0".to_owned(), "a1".to_owned()])
        );
    }
}
