//! Dead letters at the leader of a partition: records that a share group will not deliver again are written to its dead
//! letter topic (KIP-1191; `job/dead_letters` has their format).
//!
//! 1. The share coordinator stores the records as *archiving*. From then on no member gets them, whichever broker
//!    leads.
//! 2. A job builds a batch of dead letters ([`SharePartitionManager::write_dead_letters`]). Records that compaction has
//!    removed get none.
//! 3. The batch is appended to the topic, here or at the leader of its partition
//!    ([`SharePartitionManager::send_dead_letters`]).
//! 4. When it is committed, the records are *archived* ([`SharePartitionManager::on_dead_letters_written`]).
//!
//! A window does this for one batch at a time. It retries transient failures for as long as the group has a dead letter
//! topic. If a leader crashes after step 3, the next leader writes the dead letter again.

use klamm_client::connection::ConnectionError;
use klamm_consensus::{ConfigResource, NewTopic};
use klamm_protocol::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use klamm_protocol::record::ValidatedBatch;
use klamm_protocol::{ErrorCode, Records, Str};
use klamm_storage::{LogKey, LogRead};

use super::{ShareKey, SharePartitionManager, ShareWindow, WindowState};
use crate::base::ids::Waiter;
use crate::codec::produced::ProducedRecords;
use crate::config::{DeadLetterRules, TopicConfig};
use crate::context::{Context, Notification};
use crate::job::Job;
use crate::job::dead_letters::{DeadLetterRange, DeadLettersDone, WriteDeadLetters};
use crate::metadata::brokers::peer;
use crate::peers::{CallPurpose, Channel, PeerRequest, PeerResponse};
use crate::replica::{ReadPurpose, Replicas};
use crate::waiting::WaitLimit;

/// The pause after a first failure, and the longest one.
const RETRY_MS: u64 = 100;
const RETRY_MS_MAX: u64 = 30_000;

/// The timeout of a request to another broker.
const TIMEOUT_MS: i32 = 10_000;

/// The maximum number of runs of records whose dead letters are in one batch, and the maximum bytes that are read for
/// them.
const RUNS_MAX: usize = 1_000;
const READ_BYTES: usize = 1 << 20;

/// The dead letters of a window that are being written.
#[derive(Default)]
pub(super) struct DeadLetterWrite {
    /// The number of the current step; `None` if there is none.
    number: Option<u64>,
    dead_letters: Vec<DeadLetterRange>,
    /// The partition of the dead letter topic that they go to.
    to: Option<LogKey>,
    failures: u32,
    /// When to try again after a failure.
    retry_ms: Option<u64>,
}

impl DeadLetterWrite {
    /// When the next retry is due.
    pub(crate) fn deadline_ms(&self) -> Option<u64> {
        self.retry_ms
    }

    /// Whether dead letters are being written, or wait for a retry.
    pub(crate) fn is_busy(&self) -> bool {
        self.number.is_some() || self.retry_ms.is_some()
    }

    /// Takes the dead letters that can be written now, while no change of the window is being stored. Returns whether
    /// there are any.
    pub(crate) fn begin(&mut self, window: &ShareWindow, now_ms: u64, number: u64) -> bool {
        if self.number.is_some() || self.retry_ms.is_some_and(|retry_ms| retry_ms > now_ms) {
            return false;
        }
        self.retry_ms = None;
        self.dead_letters = window.dead_letters(RUNS_MAX);
        self.number = (!self.dead_letters.is_empty()).then_some(number);
        self.number.is_some()
    }
}

/// Where a group's dead letters go.
struct DeadLetterTarget {
    to: LogKey,
    config: TopicConfig,
    copies: bool,
}

/// Why dead letters cannot be written.
enum DeadLetterError {
    /// A failure that a retry may overcome.
    Transient,
    /// The group no longer has a dead letter topic.
    Disabled,
    /// The topic cannot accept them, for this reason.
    Permanent(&'static str),
}

/// Finds the target partition for a window's dead letters. Kafka: `ShareGroupDLQStateManager`.
fn destination(cx: &mut Context, (log, group): &ShareKey) -> Result<DeadLetterTarget, DeadLetterError> {
    let own = cx.overrides(&ConfigResource::Group(group.clone()));
    let rules = DeadLetterRules::resolve(&own).ok_or(DeadLetterError::Disabled)?;
    let share = &cx.config.group.share;
    if !rules.topic.starts_with(&share.dead_letter_prefix) {
        return Err(DeadLetterError::Permanent("its name has another beginning"));
    }
    let Some(topic) = cx.image.topic_by_name(&rules.topic) else {
        if !share.creates_dead_letter_topics {
            return Err(DeadLetterError::Permanent("it does not exist"));
        }
        let configs = [
            ("errors.deadletterqueue.group.enable", "true"),
            ("message.timestamp.type", "CreateTime"),
        ];
        let (partitions, replication_factor) = cx.config.requested_topic_size();
        let topic = NewTopic {
            name: rules.topic.as_str().into(),
            partitions,
            replication_factor,
            configs: configs
                .map(|(name, value)| (name.into(), Some(value.into())))
                .into(),
            ..NewTopic::default()
        };
        cx.notify(Notification::TopicNeeded(Box::new(topic)));
        return Err(DeadLetterError::Transient);
    };
    let overrides = cx.overrides(&ConfigResource::Topic(topic.name.clone()));
    let config = TopicConfig::resolve(&cx.config.values, &overrides);
    if !config.takes_dead_letters {
        return Err(DeadLetterError::Permanent(
            "errors.deadletterqueue.group.enable is not true there",
        ));
    }
    let partitions = i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
    Ok(DeadLetterTarget {
        to: LogKey {
            topic_id: topic.id,
            partition: log.partition % partitions.max(1),
        },
        config,
        copies: rules.copies,
    })
}

impl SharePartitionManager {
    /// Starts the job that builds a batch of the dead letters that [`DeadLetterWrite::begin`] has taken.
    pub(super) fn write_dead_letters(&mut self, cx: &mut Context, replicas: &mut Replicas, key: &ShareKey) {
        let Some(WindowState::Open(open)) = self.windows.get_mut(key) else {
            return;
        };
        let Some(number) = open.dead_letter_write.number else {
            return;
        };
        let mut dead_letters = open.dead_letter_write.dead_letters.clone();
        let batches = destination(cx, key);
        let (Ok(partition), Ok(destination)) = (replicas.leader(&key.0), &batches) else {
            return match batches {
                Ok(_) | Err(DeadLetterError::Transient) => self.retry_dead_letters(cx, key),
                Err(DeadLetterError::Disabled) => self.finish_dead_letters(cx, key, &dead_letters),
                Err(DeadLetterError::Permanent(why)) => {
                    let (group, partition) = (&*key.1, key.0.partition);
                    tracing::warn!(
                        group,
                        partition,
                        why,
                        "dead letters are lost: their topic cannot take them"
                    );
                    self.incidents
                        .note_lost_dead_letters(cx, key, count_records(&dead_letters));
                    self.finish_dead_letters(cx, key, &dead_letters);
                }
            };
        };
        let records = match destination.copies || partition.config.cleanup_compact {
            false => None,
            true => {
                let (begin, end) = (partition.start_offset(), partition.high_watermark());
                let first = dead_letters[0].first;
                if first < begin {
                    // These records are deleted from the log. The other ranges follow in a later batch.
                    dead_letters.truncate(1);
                    dead_letters[0].last = dead_letters[0].last.min(begin - 1);
                    None
                } else {
                    let is_missing = |read: &LogRead| matches!(read, LogRead::Ready(batches) if batches.records.is_empty());
                    match replicas.shard_of(&key.0).read(
                        cx,
                        (key.0, partition),
                        first..end,
                        (READ_BYTES, true),
                        ReadPurpose::Uncommitted,
                    ) {
                        Ok((LogRead::Job(job), _)) => {
                            let last = dead_letters.last().map_or(first, |range| range.last);
                            Some(LogRead::Job(job.copied_for_records(last - first + 1)))
                        }
                        Ok((read, _)) if first < end && !is_missing(&read) => Some(read),
                        // A new leader does not know yet how far its log is committed, or the records are being
                        // downloaded.
                        _ => return self.retry_dead_letters(cx, key),
                    }
                }
            }
        };
        let job = WriteDeadLetters {
            number,
            group: key.1.clone(),
            topic: partition.topic.clone(),
            partition: key.0.partition,
            io_queue: partition.io_queue,
            dead_letters,
            records,
            copies: destination.copies,
            now_ms: cx.now.unix_ms,
            codec: destination.config.codec(),
            batch_bytes_max: destination.config.max_message_bytes as usize,
        };
        open.dead_letter_write.to = Some(destination.to);
        replicas.queue_open([destination.to]);
        self.dead_letter_writes.insert(number, key.clone());
        cx.job(Job::WriteDeadLetters(Box::new(job)));
    }

    /// Appends the batch of dead letters that the job has built to its topic.
    pub(crate) fn send_dead_letters(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        done: DeadLettersDone,
    ) {
        let number = done.number;
        let Some(to) = self.dead_letter_write(number).and_then(|open| {
            // The remaining dead letters go into the next batch.
            let (_, dead_letters) = done.result.as_ref().ok()?;
            open.dead_letters.clone_from(dead_letters);
            open.to
        }) else {
            let code = done.result.err().unwrap_or(ErrorCode::NOT_LEADER_OR_FOLLOWER);
            return self.on_dead_letters_written(cx, number, code);
        };
        let Ok((Some(batch), _)) = done.result else {
            return self.on_dead_letters_written(cx, number, ErrorCode::NONE);
        };
        if !self
            .large_dead_letters
            .admit(cx.now.elapsed_ms, done.excess_bytes)
        {
            return self.on_dead_letters_written(cx, number, ErrorCode::THROTTLING_QUOTA_EXCEEDED);
        }
        let leader = cx.leader_of(to.topic_id, to.partition);
        if let Some((leader, _)) = leader
            && leader != cx.broker()
        {
            let name = cx.image.topic(to.topic_id).map(|topic| topic.name.clone());
            return match (peer(cx, leader), name) {
                (Some(peer), Some(name)) => {
                    let request = produce(name, to.partition, batch);
                    let about = CallPurpose::DeadLetters(number);
                    cx.send((peer, Channel::Coordinator), TIMEOUT_MS as u64, request, about);
                }
                _ => self.on_dead_letters_written(cx, number, ErrorCode::NOT_LEADER_OR_FOLLOWER),
            };
        }
        match replicas
            .shard_of_mut(&to)
            .append_produced(cx, to, Ok(ProducedRecords::Batch(batch)), -1, false)
        {
            Ok(appended) => match appended.waits_for {
                Some(level) => {
                    let wait_limit = WaitLimit {
                        deadline_ms: None,
                        connection: None,
                    };
                    replicas.wait(Waiter::DeadLetters(number), vec![(to, level)], wait_limit);
                }
                None => self.on_dead_letters_written(cx, number, ErrorCode::NONE),
            },
            Err(rejected) => self.on_dead_letters_written(cx, number, rejected.code),
        }
    }

    fn dead_letter_write(&mut self, number: u64) -> Option<&mut DeadLetterWrite> {
        let key = self.dead_letter_writes.get(&number)?;
        match self.windows.get_mut(key) {
            Some(WindowState::Open(open)) if open.dead_letter_write.number == Some(number) => {
                Some(&mut open.dead_letter_write)
            }
            _ => None,
        }
    }

    /// Handles another broker's response to a Produce of dead letters.
    pub(crate) fn on_remote_dead_letters(
        &mut self,
        cx: &mut Context,
        number: u64,
        response: Result<PeerResponse, ConnectionError>,
    ) {
        let code = match response {
            Ok(PeerResponse::Produce(response)) => {
                let mut partitions = response
                    .responses
                    .into_iter()
                    .flat_map(|topic| topic.partition_responses);
                partitions.next().map(|partition| partition.error_code)
            }
            _ => None,
        };
        self.on_dead_letters_written(cx, number, code.unwrap_or(ErrorCode::NOT_LEADER_OR_FOLLOWER));
    }

    /// Handles a batch of dead letters that is committed or has failed.
    pub(crate) fn on_dead_letters_written(&mut self, cx: &mut Context, number: u64, code: ErrorCode) {
        let dead_letters = self
            .dead_letter_write(number)
            .map(|open| open.dead_letters.clone());
        let key = self.dead_letter_writes.remove(&number);
        let (Some(dead_letters), Some(key)) = (dead_letters, key) else {
            return;
        };
        // Dead letters carry this broker's time, so a wrong timestamp lasts only as long as two clocks disagree.
        if code.retriable() || code == ErrorCode::INVALID_TIMESTAMP {
            return self.retry_dead_letters(cx, &key);
        }
        if !code.is_none() {
            let (group, partition) = (&*key.1, key.0.partition);
            tracing::warn!(
                group,
                partition,
                ?code,
                "dead letters are lost: their topic has refused them"
            );
            self.incidents
                .note_lost_dead_letters(cx, &key, count_records(&dead_letters));
        }
        self.finish_dead_letters(cx, &key, &dead_letters);
    }

    fn retry_dead_letters(&mut self, cx: &mut Context, key: &ShareKey) {
        if let Some(WindowState::Open(open)) = self.windows.get_mut(key) {
            let dead_letter_write = &mut open.dead_letter_write;
            let pause_ms = RETRY_MS << dead_letter_write.failures.min(20);
            dead_letter_write.failures += 1;
            dead_letter_write.number = None;
            dead_letter_write.retry_ms = Some(cx.now.elapsed_ms + pause_ms.min(RETRY_MS_MAX));
        }
        self.store_changes(cx, key);
    }

    /// Archives the records whose dead letters are written, or never will be.
    fn finish_dead_letters(&mut self, cx: &mut Context, key: &ShareKey, dead_letters: &[DeadLetterRange]) {
        if let Some(WindowState::Open(open)) = self.windows.get_mut(key) {
            open.dead_letter_write = DeadLetterWrite::default();
        }
        self.change(cx, key, |window, _| window.archive_dead_letters(dead_letters));
    }
}

fn count_records(dead_letters: &[DeadLetterRange]) -> i64 {
    dead_letters
        .iter()
        .map(|range| range.last - range.first + 1)
        .sum()
}

fn produce(name: Str, index: i32, batch: ValidatedBatch) -> PeerRequest {
    PeerRequest::Produce(ProduceRequest {
        acks: -1,
        timeout_ms: TIMEOUT_MS,
        topic_data: vec![TopicProduceData {
            name,
            partition_data: vec![PartitionProduceData {
                index,
                records: Some(Records::from(batch.batch.to_bytes())),
            }],
            ..TopicProduceData::default()
        }],
        ..ProduceRequest::default()
    })
}
