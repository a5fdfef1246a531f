//! [`OrderPlan`]: what the tasks of one stage need to know about their inputs, and about the stages upstream.

use std::collections::BTreeSet;

use klamm_protocol::Str;

use crate::engine::PartTraits;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OrderPlan {
    pub traits: PartTraits,
    pub inputs: Vec<InputPlan>,
    /// The stages whose records reach these inputs. Each follows those that write its own inputs.
    pub upstream: Vec<UpstreamStage>,
    /// Whether records wait until all earlier ones have arrived.
    pub sorts: bool,
    /// Whether windows, or the versions of a table, depend on more than the rows of one partition.
    pub needs_watermark: bool,
    /// Under a GROUP BY on the key, the stream whose partitions close their own windows.
    pub keyed_source: Option<Str>,
    /// The silence after which a source partition is idle.
    pub idle_ms: i64,
    /// Whether a stage upstream [delays rows](PartTraits::delays_rows).
    pub reads_delayed_rows: bool,
    /// Whether a stream looks up the query's result, also through other tables.
    pub feeds_lookup: bool,
    pub versions: VersionOrder,
    /// Whether a property gives the query's table a record cache.
    pub has_chosen_cache: bool,
    /// The plan for the left table of a join by a foreign key, which shares the tasks of this stage.
    pub subscribing: Option<Box<OrderPlan>>,
}

/// Whether a stage makes the versions of its query's table in the order of time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum VersionOrder {
    /// Its input has that order, a join needs it, or the query writes a stream.
    #[default]
    Kept,
    /// It sorts its input, in case a join is created later.
    SortedInAdvance,
    /// It takes its input as it arrives.
    Lost,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UpstreamStage {
    pub group: Str,
    /// Whether it belongs to the reader's query.
    pub is_own: bool,
    pub inputs: Vec<InputPlan>,
    /// The reader's inputs through which this stage's records arrive.
    pub feeds: BTreeSet<Str>,
    /// False if a TIMESTAMP column on the way may give the records other times.
    pub has_same_time: bool,
    /// See [`PartTraits::delay_ms`].
    pub delay_ms: i64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct InputPlan {
    pub topic: Str,
    /// The topic by which users know it: for a repartition topic, that of a source whose rows it has.
    pub source_topic: Str,
    /// The indexes of the stages that write it, in [`OrderPlan::upstream`].
    pub writers: Vec<usize>,
    pub order: InputOrder,
    pub role: TimeRole,
    pub is_table: bool,
    /// Whether it only fills a table that a stream looks up.
    pub is_lookup_table: bool,
    pub is_repartition: bool,
    /// Whether a query writes the topic, or has written it.
    pub is_derived: bool,
    /// Whether the reader's own WHERE applies to it, which the sources before it do not know.
    pub is_filtered: bool,
    /// Whether the time of its rows' source partition can make them late.
    pub validates_rows: bool,
    /// Whether several tasks have copied a stream into it, so that only the rows of one source partition have the
    /// order of their offsets.
    pub has_copied_rows: bool,
    /// Whether it has a table's changes from several source partitions, in any order.
    pub merges_table: bool,
}

/// The order that a partition's records have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum InputOrder {
    /// That of their offsets.
    #[default]
    Offsets,
    /// Several tasks have mixed them, so their times or stamps count. The changes of a table's key keep their order.
    Mixed,
    /// Mixed by a rekey, so that not even a key's records have an order besides their times.
    Rekeyed,
    /// Mixed, and the subscriptions of one left row keep their order.
    Subscriptions,
    /// Mixed, and the responses for one version of a left row keep their order.
    Responses,
}

/// What an input's times mean to the reader's watermark.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum TimeRole {
    /// Nothing: it is a table, or its rows get other times on their way.
    #[default]
    None,
    /// The watermark waits for each of its partitions.
    Source,
    /// The sources before it tell the times of its rows.
    Derived,
}

impl InputPlan {
    /// Whether a reader of this many of its partitions has to [merge a table's changes](InputPlan::merges_table).
    pub(crate) fn merges_partitions(&self, partitions: usize) -> bool {
        self.merges_table && (self.is_derived || partitions > 1)
    }
}

impl OrderPlan {
    pub(crate) fn input(&self, topic: &Str) -> Option<&InputPlan> {
        self.inputs.iter().find(|input| input.topic == *topic)
    }

    /// See [`InputPlan::source_topic`].
    pub(crate) fn source_topic<'a>(&'a self, topic: &'a Str) -> &'a Str {
        let subscribing = self.subscribing.as_ref().and_then(|plan| plan.input(topic));
        let input = self.input(topic).or(subscribing);
        input.map_or(topic, |input| &input.source_topic)
    }

    /// Whether it depends on the progress of other tasks, or on the ends of their topics.
    pub(crate) fn reads_derived(&self) -> bool {
        self.inputs.iter().any(|input| input.is_derived)
    }
}
