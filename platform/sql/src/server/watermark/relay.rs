//! [`Relay`]: follows a statement about the sources, such as "all rows before 10:00 are written", down to a reader.
//!
//! The statement holds for a task's output once the task has processed what its input had when the statement held for
//! that input. So the relay notes the ends of each stage's inputs, and passes the statement on when the committed offsets
//! have reached them. Neither an idle task nor a busy one holds it for long, but a task with a backlog does, also while
//! it is paused or its node is down.

use std::collections::BTreeMap;

use klamm_protocol::Str;

use super::order_plan::{InputPlan, UpstreamStage};
use super::progress::{InputProgress, ProgressSnapshot};

/// One input partition of a task.
#[derive(Clone, Debug)]
pub(crate) struct Hop<T> {
    /// The last value whose records the task has processed.
    pub passed: T,
    /// The next value, with the offset before which its records lie.
    noted: Option<(T, i64)>,
}

impl<T: PartialEq> Hop<T> {
    pub(crate) fn new(passed: T) -> Hop<T> {
        Hop { passed, noted: None }
    }

    /// Notes that the records for a value lie before `end`, unless the task has yet to reach an earlier one.
    pub(crate) fn offer(&mut self, value: T, end: i64, processed: i64) {
        self.advance(processed);
        if self.noted.is_none() && value != self.passed {
            self.noted = Some((value, end));
            self.advance(processed);
        }
    }

    pub(crate) fn advance(&mut self, processed: i64) {
        if let Some((value, _)) = self.noted.take_if(|(_, end)| processed >= *end) {
            self.passed = value;
        }
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.noted.is_some()
    }
}

impl Default for Hop<i64> {
    fn default() -> Hop<i64> {
        Hop::new(i64::MIN)
    }
}

/// Identifies an input partition among those of a plan.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct InputId {
    /// `None` for the reader's own.
    pub stage: Option<usize>,
    pub topic: Str,
    pub partition: i32,
}

/// An input partition, with its end and its task's progress.
pub(crate) struct ObservedInput<'a> {
    pub id: InputId,
    pub plan: &'a InputPlan,
    pub end: i64,
    pub progress: InputProgress,
}

/// The input partitions of the stages upstream, in their order. One without a committed offset counts as unread.
pub(crate) fn upstream_inputs<'a>(
    stages: &'a [UpstreamStage],
    snapshot: &ProgressSnapshot,
) -> Vec<ObservedInput<'a>> {
    let mut inputs = Vec::new();
    for (at, stage) in stages.iter().enumerate() {
        let committed = snapshot.groups.get(&stage.group);
        for plan in &stage.inputs {
            let partitions = (plan.topic.clone(), 0)..=(plan.topic.clone(), i32::MAX);
            inputs.extend(snapshot.ends.range(partitions).map(|(topic_partition, end)| {
                ObservedInput {
                    id: InputId {
                        stage: Some(at),
                        topic: plan.topic.clone(),
                        partition: topic_partition.1,
                    },
                    plan,
                    end: *end,
                    progress: committed
                        .and_then(|all| all.get(topic_partition))
                        .copied()
                        .unwrap_or_default(),
                }
            }));
        }
    }
    inputs
}

#[derive(Default)]
pub(crate) struct Relay {
    hops: BTreeMap<InputId, Hop<i64>>,
    /// By stage, the time up to which all of its output is written.
    written_ms: BTreeMap<usize, i64>,
}

impl Relay {
    /// Offers a time to the first stages, and moves the earlier ones on. `pass` gets each input upstream with its hop and
    /// the time that is offered to it, and returns the time that has passed it.
    pub(crate) fn carry(
        &mut self,
        time_ms: i64,
        inputs: &[ObservedInput<'_>],
        mut pass: impl FnMut(&ObservedInput<'_>, &mut Hop<i64>, i64) -> i64,
    ) {
        self.written_ms.clear();
        for input in inputs {
            let Some(stage) = input.id.stage else { continue };
            let offered_ms = self.offered_ms(input.plan, time_ms);
            let passed_ms = pass(input, self.hops.entry(input.id.clone()).or_default(), offered_ms);
            let written_ms = self.written_ms.entry(stage).or_insert(passed_ms);
            *written_ms = passed_ms.min(*written_ms);
        }
    }

    /// The time up to which the writers of an input have written it, as of the last [`Relay::carry`] of `time_ms`.
    pub(crate) fn offered_ms(&self, input: &InputPlan, time_ms: i64) -> i64 {
        let written = input
            .writers
            .iter()
            .filter_map(|writer| self.written_ms.get(writer));
        written.copied().fold(time_ms, i64::min)
    }
}
