//! [`WatermarkTracker`]: finds a task's watermark, the least time of a source partition whose rows have all arrived.
//!
//! A source whose time stands still is *idle*, and follows the leading one. Silence counts only up to the last *check*:
//! the request that showed an end which the source's task has since reached. So a slow, paused or stalled task makes no
//! source idle.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_protocol::Str;

use super::order_plan::{OrderPlan, TimeRole};
use super::relay::{Hop, InputId, ObservedInput, Relay};
use crate::engine::Watermark;
use crate::settings::DAY_MS;

/// For how long a join of streams keeps its rows for an idle partition. Brokers keep records as long by default.
const IDLE_RETENTION_MS: i64 = 7 * DAY_MS;

#[derive(Default)]
pub(crate) struct WatermarkTracker {
    sources: BTreeMap<InputId, SourceClock>,
    relay: Relay,
    /// Carries [`Watermark::expiry_ms`].
    expiry_relay: Relay,
    /// One for each of the task's own partitions.
    own: Vec<Hop<Watermark>>,
    /// The greatest time of any stream, among the rows that pass the query's WHERE.
    leading_ms: Option<i64>,
    /// The source on whose account the watermark is behind that time.
    slowest: Option<AwaitedSource>,
    /// Whether a task upstream has input left.
    has_backlog: bool,
}

/// A source of the query, for which records or windows wait.
#[derive(Clone, Copy)]
pub(crate) struct AwaitedTopic<'a> {
    pub topic: &'a Str,
    /// The partition whose time is behind the others, if it is one of this topic.
    pub partition: Option<i32>,
}

struct AwaitedSource {
    topic: Str,
    partition: Option<i32>,
}

struct SourceClock {
    time_ms: Option<i64>,
    /// When that time was first seen.
    moved_at_ms: i64,
    check: Hop<Check>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Check {
    at_ms: i64,
    /// The leading time at that moment. The source may have rows for later ones by now.
    leading_ms: Option<i64>,
}

impl SourceClock {
    fn silence_ms(&self) -> i64 {
        self.check.passed.at_ms.saturating_sub(self.moved_at_ms)
    }
}

/// The watermark of a task that knows nothing about its sources yet.
pub(crate) fn unknown_watermark(plan: &OrderPlan) -> Watermark {
    Watermark {
        time_ms: i64::MIN,
        expiry_ms: i64::MIN,
        partitions_ms: plan.keyed_source.as_ref().map(|_| Arc::default()),
        expects_delayed_rows: plan.reads_delayed_rows,
    }
}

impl WatermarkTracker {
    /// Takes in the state of the inputs upstream, followed by the task's own. Their ends are at least as recent as
    /// `checked_at_ms`, and their progress is no later than `now_ms`.
    pub(crate) fn observe(
        &mut self,
        plan: &OrderPlan,
        inputs: &[ObservedInput<'_>],
        checked_at_ms: i64,
        now_ms: i64,
    ) {
        let time_ms = self.least_source_ms(plan, inputs, checked_at_ms, now_ms);
        carry(&mut self.relay, time_ms, plan, inputs, &self.sources);
        let expiry_ms = plan.traits.joins_streams.then(|| {
            let slowest_ms = self.sources.values().map(|source| source.time_ms).min().flatten();
            let oldest_ms = time_ms.saturating_sub(IDLE_RETENTION_MS);
            let expiry_ms = slowest_ms.unwrap_or(i64::MIN).clamp(oldest_ms, time_ms);
            carry(&mut self.expiry_relay, expiry_ms, plan, inputs, &self.sources);
            expiry_ms
        });
        let partitions_ms = plan
            .keyed_source
            .as_ref()
            .map(|topic| partition_times(topic, inputs));
        let own = inputs.iter().filter(|input| input.id.stage.is_none());
        self.own
            .resize(own.clone().count(), Hop::new(unknown_watermark(plan)));
        for (hop, input) in self.own.iter_mut().zip(own) {
            let watermark = Watermark {
                time_ms: self.relay.offered_ms(input.plan, time_ms),
                expiry_ms: expiry_ms.map_or(i64::MAX, |ms| self.expiry_relay.offered_ms(input.plan, ms)),
                partitions_ms: partitions_ms.clone(),
                expects_delayed_rows: plan.reads_delayed_rows,
            };
            let end = if input.plan.is_derived { input.end } else { 0 };
            hop.offer(watermark, end, input.progress.processed);
        }
        let mut upstream = inputs.iter().filter(|input| input.id.stage.is_some());
        self.has_backlog = upstream.any(|input| input.progress.processed < input.end);
    }

    /// The watermark, now that the task has processed its partitions up to these offsets. `None` before any observation.
    pub(crate) fn watermark(&mut self, processed: impl Iterator<Item = i64>) -> Option<Watermark> {
        for (hop, processed) in self.own.iter_mut().zip(processed) {
            hop.advance(processed);
        }
        let passed = self.own.iter().map(|hop| &hop.passed);
        Some(Watermark {
            time_ms: passed.clone().map(|watermark| watermark.time_ms).min()?,
            expiry_ms: passed.clone().map(|watermark| watermark.expiry_ms).min()?,
            ..passed.min_by_key(|watermark| &watermark.partitions_ms)?.clone()
        })
    }

    /// The source on whose account a watermark is behind the leading one.
    pub(crate) fn holds_back(&self, watermark: &Watermark) -> Option<AwaitedTopic<'_>> {
        let slowest = self
            .slowest
            .as_ref()
            .filter(|_| Some(watermark.time_ms) < self.leading_ms)?;
        Some(AwaitedTopic {
            topic: &slowest.topic,
            partition: slowest.partition,
        })
    }

    pub(crate) fn has_backlog(&self) -> bool {
        self.has_backlog
    }

    /// The time of the slowest source, in which idle ones follow the leading one.
    fn least_source_ms(
        &mut self,
        plan: &OrderPlan,
        inputs: &[ObservedInput<'_>],
        checked_at_ms: i64,
        now_ms: i64,
    ) -> i64 {
        // Producers may write to a query's result too.
        let streams = inputs
            .iter()
            .filter(|input| input.plan.role != TimeRole::None && !input.plan.is_repartition);
        let has_filter = streams.clone().any(|input| input.plan.is_filtered);
        let streams = streams.filter(|input| input.plan.is_filtered || !has_filter);
        self.leading_ms = streams.filter_map(|input| input.progress.partition_ms()).max();
        let check = Check {
            at_ms: checked_at_ms,
            leading_ms: self.leading_ms,
        };
        let sources = || inputs.iter().filter(|input| input.plan.role == TimeRole::Source);
        for input in sources() {
            let time_ms = input.progress.partition_ms();
            let source = self
                .sources
                .entry(input.id.clone())
                .or_insert_with(|| SourceClock {
                    time_ms,
                    moved_at_ms: now_ms,
                    check: Hop::new(Check {
                        at_ms: i64::MIN,
                        leading_ms: None,
                    }),
                });
            // The clock may have been set back.
            if source.time_ms != time_ms || source.moved_at_ms > now_ms {
                source.time_ms = time_ms;
                source.moved_at_ms = now_ms;
            }
            source.check.offer(check, input.end, input.progress.processed);
        }
        let reached_ms = |input: &&ObservedInput<'_>| {
            let source = &self.sources[&input.id];
            if source.silence_ms() < plan.idle_ms {
                return source.time_ms;
            }
            // No partition gets the time of rows that its producer may still be sending.
            let Check { at_ms, leading_ms } = source.check.passed;
            let uploaded_ms = at_ms.saturating_sub(plan.idle_ms);
            source.time_ms.max(leading_ms.min(Some(uploaded_ms)))
        };
        let slowest = sources().min_by_key(reached_ms);
        let time_ms = slowest.as_ref().and_then(reached_ms);
        self.slowest = slowest.and_then(|input| {
            // The query's owner may have no right to know the topics of other queries.
            let own = match input.id.stage {
                Some(at) => plan.upstream[at].feeds.first()?,
                None => &input.id.topic,
            };
            let is_own_source = input.id.stage.is_none_or(|at| plan.upstream[at].is_own);
            Some(AwaitedSource {
                topic: if is_own_source {
                    &input.id.topic
                } else {
                    plan.source_topic(own)
                }
                .clone(),
                partition: is_own_source.then_some(input.id.partition),
            })
        });
        time_ms.min(self.leading_ms).unwrap_or(i64::MIN)
    }
}

/// Moves a time of the sources on through the stages upstream, as far as they have written its rows.
fn carry(
    relay: &mut Relay,
    time_ms: i64,
    plan: &OrderPlan,
    inputs: &[ObservedInput<'_>],
    sources: &BTreeMap<InputId, SourceClock>,
) {
    // A TIMESTAMP column on the way makes a result a source, whose time counts only once its writers have caught up.
    let awaits_all = inputs
        .iter()
        .any(|input| input.plan.role == TimeRole::Source && input.plan.is_derived);
    relay.carry(time_ms, inputs, |input, hop, offered_ms| {
        let source = sources.get(&input.id);
        hop.offer(offered_ms, input.end, input.progress.processed);
        // The time stems from the progress of the sources, so their tasks have passed it already.
        let passed_ms = if source.is_some() && !awaits_all {
            offered_ms
        } else {
            hop.passed
        };
        let Some(held_ms) = input
            .progress
            .held_ms
            .filter(|_| input.plan.role != TimeRole::None)
        else {
            return passed_ms;
        };
        // A task that reads its sources in place knows no others, and holds its rows for as long as they are idle.
        let is_stuck = source.is_some_and(|source| source.silence_ms() / 2 >= plan.idle_ms);
        let delay_ms = input
            .id
            .stage
            .filter(|_| is_stuck)
            .map_or(i64::MAX, |at| plan.upstream[at].delay_ms);
        passed_ms.min(held_ms.max(passed_ms.saturating_sub(delay_ms)))
    });
}

/// The times of a topic's partitions, by their index, as the query itself has read them. A partition that it reads in
/// another task holds nothing back.
fn partition_times(topic: &Str, inputs: &[ObservedInput<'_>]) -> Arc<[i64]> {
    let readers = inputs
        .iter()
        .filter(|input| input.id.topic == *topic && input.plan.role != TimeRole::None);
    let nearest = readers.clone().next_back().map(|input| input.id.stage);
    let mut times_ms = Vec::new();
    for input in readers.filter(|input| Some(input.id.stage) == nearest) {
        let index = usize::try_from(input.id.partition).unwrap_or(0);
        times_ms.resize(times_ms.len().max(index + 1), i64::MAX);
        times_ms[index] = input.progress.partition_ms().unwrap_or(i64::MIN);
    }
    times_ms.into()
}
