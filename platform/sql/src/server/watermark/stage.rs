//! [`Stage`]: a sub-topology of a query, with the topics that it reads and writes.

use klamm_protocol::Str;

use super::order_plan::InputOrder;
use crate::engine::{InputOrigin, PartTraits, Topology};
use crate::language::SourceKind;
use crate::metastore::PersistentQuery;
use crate::server::names::{group_id, repartition_topic};
use crate::settings::Settings;

/// The steps that subscribe for a join by a foreign key are a stage of their own, although they share their tasks with
/// the steps that get the responses. So that join is no cycle.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stage {
    pub(super) group: Str,
    /// One for each topic.
    pub(super) inputs: Vec<StageInput>,
    pub(super) outputs: Vec<Str>,
    pub(super) traits: PartTraits,
    /// The topic of the query's result, if this stage writes it.
    pub(super) result: Option<Str>,
    /// Whether that result is a stream.
    pub(super) writes_stream: bool,
    /// Whether the query [only copies](Topology::copies_stream) a stream.
    pub(super) copies_stream: bool,
    /// Whether the query's result is a table.
    pub(super) makes_table: bool,
    pub(super) has_windowed_result: bool,
    /// The size of the record cache, if a property sets it.
    pub(super) cache_bytes: Option<usize>,
    /// Whether it belongs to a client's query, which always has a store.
    pub(super) is_transient: bool,
    /// Whether it is an INSERT INTO, whose topic may have other producers.
    pub(super) shares_result: bool,
    /// Whether its results take their time from a column.
    pub(super) sets_time: bool,
    /// Whether a subscribing stage shares its tasks.
    pub(super) resolves: bool,
    pub(super) idle_ms: i64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StageInput {
    pub topic: Str,
    /// Both are true if a stream and a table share the topic.
    pub is_stream: bool,
    pub is_table: bool,
    pub is_lookup_table: bool,
    pub is_repartition: bool,
    /// Whether it is the repartition topic of the query's only source.
    pub has_source_rows: bool,
    pub has_time_column: bool,
    pub is_filtered: bool,
    /// The order that a join by a foreign key needs for its subscriptions or responses.
    pub fixed_order: Option<InputOrder>,
}

impl Stage {
    /// One stage for each sub-topology of a persistent query, and then the one that subscribes, if there is one.
    pub(crate) fn of_query(query: &PersistentQuery) -> Vec<Stage> {
        let topology = Topology::new(&query.plan.root);
        let internal = |number: usize| repartition_topic(&query.id, &topology.repartitions[number].name);
        let topic_of = |input: usize| match &topology.inputs[input].from {
            InputOrigin::Source(source) => source.topic.as_str().into(),
            InputOrigin::Repartition(number) => internal(*number),
        };
        let stage = |part| {
            let result = (part == topology.sink_part()).then(|| Str::from(query.sink.topic.as_str()));
            let inputs = (0..topology.inputs.len()).filter(|at| topology.inputs[*at].part == part);
            let repartitions = topology.repartitions_from(part).map(internal);
            Stage {
                group: group_id(&query.id),
                inputs: by_topic(inputs.map(|at| StageInput::new(topic_of(at), &topology, at))),
                outputs: repartitions.chain(result.clone()).collect(),
                traits: topology.traits(Some(part)),
                writes_stream: result.is_some() && query.plan.kind == SourceKind::Stream,
                copies_stream: topology.copies_stream(),
                makes_table: query.plan.kind == SourceKind::Table,
                has_windowed_result: query.plan.window.is_some(),
                cache_bytes: query.settings.chosen_cache_bytes(),
                is_transient: false,
                shares_result: result.is_some() && query.is_insert,
                sets_time: result.is_some() && query.sink.timestamp.is_some(),
                result,
                resolves: false,
                idle_ms: query.settings.upload_allowance_ms(),
            }
        };
        let mut stages: Vec<Stage> = (0..topology.parts).map(stage).collect();
        // If other steps read the left table's topic too, its records cannot pass theirs.
        if let Some(join) = topology.foreign_key_inputs()
            && (0..topology.inputs.len()).all(|at| at == join.left || topic_of(at) != topic_of(join.left))
        {
            let left = StageInput::new(topic_of(join.left), &topology, join.left);
            let resolving = &mut stages[topology.inputs[join.left].part];
            resolving.inputs.retain(|input| *input != left);
            resolving
                .outputs
                .retain(|topic| *topic != topic_of(join.subscriptions));
            resolving.resolves = true;
            stages.push(Stage {
                group: group_id(&query.id),
                inputs: vec![left],
                outputs: [join.subscriptions, join.responses].map(topic_of).into(),
                traits: PartTraits {
                    has_state: true,
                    ..PartTraits::default()
                },
                ..Stage::default()
            });
        }
        stages
    }

    /// The only stage of a push query, whose one task runs all steps.
    pub(crate) fn of_push_query(topology: &Topology, settings: &Settings) -> Stage {
        let input = |at: usize| {
            let source = topology.inputs[at].from.source()?;
            Some(StageInput::new(source.topic.as_str().into(), topology, at))
        };
        Stage {
            inputs: by_topic((0..topology.inputs.len()).filter_map(input)),
            traits: topology.traits(None),
            idle_ms: settings.upload_allowance_ms(),
            is_transient: true,
            ..Stage::default()
        }
    }
}

impl StageInput {
    fn new(topic: Str, topology: &Topology, at: usize) -> StageInput {
        let input = &topology.inputs[at];
        let source = input.from.source();
        StageInput {
            topic,
            is_stream: !input.is_table,
            is_table: input.is_table,
            is_lookup_table: topology.is_lookup_table(at),
            is_repartition: source.is_none(),
            has_source_rows: matches!(input.from, InputOrigin::Repartition(number) if topology.repartitions[number].keeps_source_rows()),
            has_time_column: source.is_some_and(|source| source.timestamp.is_some()),
            is_filtered: topology.is_filtered(at),
            fixed_order: match topology.foreign_key_inputs() {
                Some(join) if at == join.subscriptions => Some(InputOrder::Subscriptions),
                Some(join) if at == join.responses => Some(InputOrder::Responses),
                _ => None,
            },
        }
    }
}

/// Merges the inputs that share a topic.
fn by_topic(inputs: impl Iterator<Item = StageInput>) -> Vec<StageInput> {
    let mut merged: Vec<StageInput> = Vec::new();
    for input in inputs {
        let Some(first) = merged.iter_mut().find(|first| first.topic == input.topic) else {
            merged.push(input);
            continue;
        };
        first.is_stream |= input.is_stream;
        first.is_table |= input.is_table;
        first.is_lookup_table &= input.is_lookup_table;
        first.has_time_column |= input.has_time_column;
    }
    merged
}
