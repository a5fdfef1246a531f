//! [`Probe`]: finds out when the tasks upstream have written everything up to a time.
//!
//! A probe moves from the sources towards its reader, one level of stages after the other. On reaching a level, it notes
//! the ends of that level's inputs. A task lets it pass once the task's stream time is later than the probe's time, or
//! the task has processed its inputs up to those ends. So neither an idle task nor a busy one with old times holds a
//! probe for long, but a task with a backlog does, also while it is paused or its node is down.

use std::collections::BTreeMap;

use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;

use super::closing_limit::TimeLimit;
use super::dataflow::UpstreamStage;
use super::progress::{InputProgress, ProgressSnapshot};

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Watermark {
    /// All records up to this time are before the ends in the snapshot that gave this watermark.
    pub time_ms: i64,
    /// The exception: rows from this time on that outer joins and EMIT FINAL still hold back, or that a busy task
    /// expects from a slow source.
    pub held: Option<TimeLimit>,
    /// The times that the sources had when the probe passed them. All their earlier records have arrived.
    pub sources: BTreeMap<UpstreamId, Option<i64>>,
}

/// An input partition of a query upstream.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct UpstreamId {
    group: Str,
    topic_partition: TopicPartition,
}

impl Watermark {
    fn new(time_ms: i64) -> Watermark {
        Watermark {
            time_ms,
            held: None,
            sources: BTreeMap::new(),
        }
    }

    /// Notes what may still come from a task that has let the watermark pass. It is busy if it has done so by its time,
    /// with input left.
    fn pass(&mut self, input: &UpstreamInput<'_>, is_busy: bool, awaits_held: bool) {
        if !input.stage.closes_windows {
            return;
        }
        if input.stage.is_source {
            self.sources.entry(input.id()).or_insert(input.source_ms());
        }
        let held_ms = input.progress.held_ms.filter(|_| awaits_held);
        let expected_ms = input.progress.limit_ms.filter(|_| is_busy);
        let limits = held_ms.into_iter().chain(expected_ms).map(|time_ms| TimeLimit {
            time_ms,
            input: input.stage.feeds.clone(),
        });
        self.held = limits.chain(self.held.take()).min();
    }
}

#[derive(Debug)]
pub struct Probe {
    target: Watermark,
    level: usize,
    /// The ends at the time when the probe reached its level.
    ends: Option<BTreeMap<TopicPartition, i64>>,
    /// The reader's input on whose writers the probe waits.
    pub waits_for: Option<Str>,
}

/// An input partition of a task upstream.
pub struct UpstreamInput<'a> {
    pub stage: &'a UpstreamStage,
    topic_partition: &'a TopicPartition,
    end: i64,
    pub progress: InputProgress,
}

impl Probe {
    /// Begins a probe for a time that the reader has seen. It may only get snapshots that are requested afterwards.
    pub fn new(time_ms: i64) -> Probe {
        Probe {
            target: Watermark::new(time_ms),
            level: 0,
            ends: None,
            waits_for: None,
        }
    }

    /// Moves on as far as the snapshot allows. Returns the watermark once the probe has passed all levels.
    ///
    /// `awaits_held` says whether windows still wait for the rows that a task holds back.
    pub fn advance(
        &mut self,
        levels: &[Vec<UpstreamStage>],
        snapshot: &ProgressSnapshot,
        awaits_held: impl Fn(&UpstreamInput<'_>) -> bool,
    ) -> Option<Watermark> {
        while let Some(level) = levels.get(self.level) {
            let is_busy = |input: &UpstreamInput<'_>| {
                let noted = self
                    .ends
                    .as_ref()
                    .and_then(|ends| ends.get(input.topic_partition));
                let end = noted.map_or(input.end, |noted| input.end.min(*noted));
                input.progress.processed < end
            };
            let target_ms = Some(self.target.time_ms);
            let is_behind = |input: &UpstreamInput<'_>| is_busy(input) && input.complete_ms() < target_ms;
            if let Some(behind) = inputs_of(level, snapshot).find(is_behind) {
                self.waits_for = Some(behind.stage.feeds.clone());
                self.ends.get_or_insert_with(|| snapshot.ends.clone());
                return None;
            }
            for input in inputs_of(level, snapshot) {
                self.target.pass(&input, is_busy(&input), awaits_held(&input));
            }
            self.level += 1;
            self.ends = None;
        }
        Some(self.target.clone())
    }

    /// The watermark of the slowest task, with which the reader can go on while the probe waits.
    ///
    /// Only tasks with unprocessed input count. `None` if there is no such task, or if the time of one is
    /// unknown.
    pub fn interim(
        &self,
        levels: &[Vec<UpstreamStage>],
        snapshot: &ProgressSnapshot,
        awaits_held: impl Fn(&UpstreamInput<'_>) -> bool,
    ) -> Option<Watermark> {
        let inputs = || levels.iter().flat_map(|level| inputs_of(level, snapshot));
        let busy = inputs().filter(UpstreamInput::has_backlog);
        let slowest_ms = busy.map(|input| input.complete_ms()).min().flatten()?;
        let mut watermark = Watermark::new(slowest_ms.min(self.target.time_ms));
        for input in inputs() {
            watermark.pass(&input, input.has_backlog(), awaits_held(&input));
        }
        Some(watermark)
    }
}

/// The greatest time in the streams upstream, including records that were filtered out or went to other partitions.
pub fn upstream_time_ms(levels: &[Vec<UpstreamStage>], snapshot: &ProgressSnapshot) -> Option<i64> {
    let inputs = levels.iter().flat_map(|level| inputs_of(level, snapshot));
    let of_streams = inputs.filter(|input| input.stage.closes_windows);
    of_streams.filter_map(|input| input.progress.stream_time_ms).max()
}

impl UpstreamInput<'_> {
    /// The time up to which the task has processed everything, if that is known.
    ///
    /// That is one millisecond before its stream time, because more records of that very time may follow. It
    /// is known only if the task processes records in the order of their times, and the reader sees the same
    /// times.
    fn complete_ms(&self) -> Option<i64> {
        let is_comparable = self.progress.is_ordered && self.stage.has_same_time;
        self.progress
            .stream_time_ms
            .filter(|_| is_comparable)?
            .checked_sub(1)
    }

    pub fn has_backlog(&self) -> bool {
        self.progress.processed < self.end
    }

    /// The time of the slowest source that the task reads.
    pub fn source_ms(&self) -> Option<i64> {
        self.progress.limit_ms.or(self.progress.stream_time_ms)
    }

    pub fn id(&self) -> UpstreamId {
        UpstreamId {
            group: self.stage.group.clone(),
            topic_partition: self.topic_partition.clone(),
        }
    }

    /// Whether the task holds back a row that is due at this time, and only a new record would make it emit that row.
    pub fn is_overdue(&self, time_ms: Option<i64>) -> bool {
        let held = self.progress.held_ms.zip(self.stage.in_place_delay_ms);
        !self.has_backlog()
            && held.is_some_and(|(held_ms, delay_ms)| Some(held_ms.saturating_add(delay_ms)) < time_ms)
    }
}

/// The input partitions of these stages, each with its end and its task's progress in the snapshot. A
/// partition without committed progress counts as unread, unless another query has committed a bare offset
/// for it.
pub fn inputs_of<'a>(
    level: &'a [UpstreamStage],
    snapshot: &'a ProgressSnapshot,
) -> impl Iterator<Item = UpstreamInput<'a>> {
    level.iter().flat_map(move |stage| {
        let committed = snapshot.groups.get(&stage.group);
        let ends_of = |topic: &Str| {
            snapshot
                .ends
                .range((topic.clone(), 0)..=(topic.clone(), i32::MAX))
        };
        stage
            .topics
            .iter()
            .flat_map(ends_of)
            .filter_map(move |(topic_partition, end)| {
                let progress = match committed.and_then(|committed| committed.get(topic_partition)) {
                    Some(Some(progress)) => *progress,
                    // A tool or a version before 0.4.0 has committed the offset, and that query may never tell its progress.
                    Some(None) if !stage.is_same_query => return None,
                    _ => InputProgress::default(),
                };
                Some(UpstreamInput {
                    stage,
                    topic_partition,
                    end: *end,
                    progress,
                })
            })
    })
}
