//! What the order and the partitions of records mean to the steps of a [`Topology`].

use super::event::JoinSide;
use super::topology::{Step, StepAction, Topology};

/// What the steps of a sub-topology do.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PartTraits {
    pub has_state: bool,
    pub has_windows: bool,
    pub joins: bool,
    pub joins_streams: bool,
    pub joins_tables: bool,
    pub rekeys: bool,
    /// Whether a step emits rows only once their window has closed, with their old times.
    pub delays_rows: bool,
    /// For how much event time its steps hold a row back, in all.
    pub delay_ms: i64,
    /// Whether an aggregate function picks rows by their order.
    pub aggregates_by_offset: bool,
}

impl PartTraits {
    /// Whether the result depends on how the times of different records relate.
    pub(crate) fn compares_times(self) -> bool {
        self.has_windows || self.joins
    }
}

impl StepAction {
    /// How much older than the stream time the rows of an outer join may be.
    fn delay_ms(&self) -> Option<i64> {
        match self {
            StepAction::JoinStreams(join) => join.delay_ms(),
            _ => None,
        }
    }
}

impl Topology {
    /// Describes one sub-topology, or with `None` all of them.
    pub(crate) fn traits(&self, part: Option<usize>) -> PartTraits {
        let mut traits = PartTraits::default();
        for Step { action, .. } in self
            .steps
            .iter()
            .filter(|step| part.is_none_or(|part| step.part == part))
        {
            traits.has_state |= action.has_state();
            traits.has_windows |= action.retention_ms().is_some();
            traits.delays_rows |= action.delay_ms().is_some();
            traits.delay_ms = traits.delay_ms.saturating_add(action.delay_ms().unwrap_or(0));
            match action {
                StepAction::Rekey(_) => traits.rekeys = true,
                StepAction::Final(closing) => {
                    traits.delays_rows = true;
                    let delay_ms = closing.size_ms.saturating_add(closing.grace_ms);
                    traits.delay_ms = traits.delay_ms.saturating_add(delay_ms);
                }
                StepAction::JoinStreams(_) => traits.joins_streams = true,
                StepAction::Lookup(_)
                | StepAction::JoinTables(_)
                | StepAction::Respond(_)
                | StepAction::Resolve(_) => traits.joins_tables = true,
                StepAction::Aggregate(aggregation) => {
                    let mut calls = aggregation.calls.iter();
                    traits.aggregates_by_offset |= calls.any(|call| call.name.ends_with("_BY_OFFSET"));
                }
                _ => {}
            }
        }
        traits.joins = traits.joins_streams || traits.joins_tables;
        traits.has_state |= part.is_some_and(|part| self.reads_repartition(part));
        traits
    }

    /// Whether the query only filters or copies a stream, whose rows keep their keys.
    pub(crate) fn copies_stream(&self) -> bool {
        let traits = self.traits(None);
        !traits.has_state && !traits.rekeys && matches!(&self.inputs[..], [only] if !only.is_table)
    }

    /// The sub-topology that writes the query's result. The first step is the root of the plan, which emits
    /// that result.
    pub(crate) fn sink_part(&self) -> usize {
        self.steps.first().map_or(0, |root| root.part)
    }

    /// The indexes of the repartition topics that a sub-topology writes.
    pub(crate) fn repartitions_from(&self, part: usize) -> impl Iterator<Item = usize> {
        let steps = self.steps.iter().filter(move |step| step.part == part);
        steps.filter_map(|step| match &step.action {
            StepAction::Repartition(writer) | StepAction::Respond(writer) => Some(writer.repartition),
            StepAction::Subscribe(subscriber) => Some(subscriber.subscriptions.repartition),
            _ => None,
        })
    }

    /// Whether the first step of an input is a WHERE.
    pub(crate) fn is_filtered(&self, input: usize) -> bool {
        let first = self.inputs[input].to.map(|(at, _)| &self.steps[at].action);
        matches!(first, Some(StepAction::Filter(_)))
    }

    /// Whether an input only fills the table that a stream looks up, and so has no results of its own.
    pub(crate) fn is_lookup_table(&self, input: usize) -> bool {
        self.lookup_slot(input).is_some()
    }

    /// The slot of the step that looks up the table which an input fills.
    pub(super) fn lookup_slot(&self, input: usize) -> Option<usize> {
        let input = Some(&self.inputs[input]).filter(|input| input.is_table)?;
        let mut path = std::iter::successors(input.to, |(at, _)| self.steps[*at].to);
        let (at, _) = path.find(|(at, side)| {
            *side == JoinSide::Right && matches!(self.steps[*at].action, StepAction::Lookup(_))
        })?;
        Some(self.steps[at].slot)
    }

    /// Whether an outer join before the step with this slot delays rows.
    pub(super) fn has_delayed_rows(&self, slot: usize) -> bool {
        let mut outer_joins = self.steps.iter().filter(|step| step.action.delay_ms().is_some());
        outer_joins.any(|step| self.slots_after(step).any(|later| later == slot))
    }

    /// The slots of the stateful steps that a step's rows reach.
    pub(super) fn slots_after(&self, step: &Step) -> impl Iterator<Item = usize> {
        let later = std::iter::successors(self.successor(step), |later| self.successor(later));
        later
            .filter(|later| later.action.has_state())
            .map(|later| later.slot)
    }

    /// The step that gets a step's rows, also through a repartition topic.
    fn successor(&self, step: &Step) -> Option<&Step> {
        let (at, _) = match &step.action {
            StepAction::Repartition(writer) => self.inputs[self.reader_of(writer.repartition)?].to?,
            _ => step.to?,
        };
        Some(&self.steps[at])
    }
}
