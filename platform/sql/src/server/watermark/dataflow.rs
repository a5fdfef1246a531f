//! [`Dataflow`]: the sub-topologies upstream of a query, connected by their topics. It gives each of the query's own
//! sub-topologies an [`OrderPlan`].

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::Str;

use crate::engine::{InputOrigin, PartTraits, Topology, TopologyInput};
use crate::language::SourceKind;
use crate::metastore::{Metastore, PersistentQuery};
use crate::server::names::{group_id, repartition_topic};
use crate::settings::Settings;

/// A sub-topology of a query. The steps that subscribe for a join by a foreign key are a stage of their own, although
/// they share their tasks with the steps that get the responses. So that join is no cycle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stage {
    group: Str,
    inputs: Vec<StageInput>,
    outputs: Vec<Str>,
    traits: PartTraits,
    /// Whether it is an INSERT INTO, whose topic may have other producers.
    shares_output: bool,
    /// Whether its results take their time from a column.
    sets_time: bool,
    /// Whether it writes the query's result, and that is a stream.
    writes_stream: bool,
    /// The input of the subscribing stage that shares its tasks.
    passed_topic: Option<Str>,
    /// The query's allowance for late uploads.
    allowance_ms: i64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct StageInput {
    topic: Str,
    is_table: bool,
    is_repartition: bool,
    has_time_column: bool,
    /// The order that a join by a foreign key needs for its subscriptions or responses.
    fixed_order: Option<InputOrder>,
}

/// How far a reader may reorder the records of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum InputOrder {
    /// Not at all: SQL has not mixed the records of several tasks. Only a table's row from the future lets other keys pass.
    #[default]
    Sequential,
    /// By time, but the records of one key keep their order.
    ByKey,
    /// By time, but the subscriptions of one left row keep their order.
    BySubscriber,
    /// By time, but the responses for one version of a left row keep their order.
    ByVersion,
    ByTime,
}

/// How the tasks of a sub-topology order their input.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OrderPlan {
    /// Whether records wait for a watermark.
    pub sorts: bool,
    pub orders: BTreeMap<Str, InputOrder>,
    /// The left table of a join by a foreign key, whose records do not wait for this plan's watermark.
    pub passed_topic: Option<Str>,
    /// The plan for those records.
    pub passed_plan: Option<Box<OrderPlan>>,
    /// The streams whose producers may be behind each other, if the stage has windows and reads them itself.
    pub source_topics: BTreeSet<Str>,
    /// The topics that no query writes, and that the stage reads only as tables.
    pub source_tables: BTreeSet<Str>,
    pub allowance_ms: i64,
    /// The inputs whose keys may have [stamps](super::progress::OrderStamp).
    pub repartition_topics: BTreeSet<Str>,
    /// The stages to wait for, by their distance. The last level writes this stage's inputs.
    pub levels: Vec<Vec<UpstreamStage>>,
    /// Whether a task has processed everything before its stream time.
    pub is_ordered: bool,
    /// Whether a task stamps its records for repartition topics.
    pub stamps: bool,
    /// Whether the stamps of rows of the present may never go back, since an aggregate needs the order of offsets.
    pub keeps_offsets: bool,
    /// Whether it responds to subscriptions. Stamps keep its responses in order, so they go back only from one that is
    /// marked as ahead.
    pub responds: bool,
    /// Whether it reads subscriptions or responses.
    pub joins_by_foreign_key: bool,
    /// Whether the time of other partitions closes a task's windows. Behind mere filters it does not, as without them.
    pub shares_time: bool,
    /// Whether the stage has windows, of an aggregate or of a join.
    pub has_windows: bool,
    /// Whether the query has windows or joins, in any of its stages.
    pub compares_times: bool,
    /// Whether a stage upstream [delays rows](PartTraits::delays_rows).
    pub reads_delayed_rows: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpstreamStage {
    pub group: Str,
    pub topics: Vec<Str>,
    /// The reader's input through which this stage's records arrive.
    pub feeds: Str,
    pub is_same_query: bool,
    /// False if a TIMESTAMP column on the way gives the records other times.
    pub has_same_time: bool,
    /// Whether its stream time closes the reader's windows. The time of a table does not.
    pub closes_windows: bool,
    /// Whether it reads a stream whose progress no stage before it tells.
    pub is_source: bool,
    /// Its [delay](PartTraits::delay_ms), if it reads only users' topics, so that no watermark advances its time.
    pub in_place_delay_ms: Option<i64>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Dataflow {
    /// The query's own stages come first, in the order of their parts.
    stages: Vec<Stage>,
    /// The topics that terminated queries have written.
    former_results: BTreeSet<Str>,
}

impl Stage {
    /// One stage for each sub-topology of a persistent query, and then the one that subscribes, if there is one.
    pub fn of_query(query: &PersistentQuery) -> Vec<Stage> {
        let topology = Topology::new(&query.plan.root);
        let internal = |number: usize| repartition_topic(&query.id, &topology.repartitions[number].name);
        let foreign_key = topology.foreign_key_inputs();
        let stage_input = |at: usize| {
            let input = &topology.inputs[at];
            let topic = match &input.from {
                InputOrigin::Source(source) => source.topic.as_str().into(),
                InputOrigin::Repartition(number) => internal(*number),
            };
            let fixed_order = match foreign_key {
                Some(join) if at == join.subscriptions => Some(InputOrder::BySubscriber),
                Some(join) if at == join.responses => Some(InputOrder::ByVersion),
                _ => None,
            };
            StageInput {
                fixed_order,
                ..StageInput::new(topic, input)
            }
        };
        let stage = |part| {
            let writes_sink = part == topology.sink_part();
            let sink = writes_sink.then(|| query.sink.topic.as_str().into());
            let inputs = (0..topology.inputs.len()).filter(|at| topology.inputs[*at].part == part);
            Stage {
                group: group_id(&query.id),
                inputs: inputs.map(stage_input).collect(),
                outputs: topology
                    .repartitions_from(part)
                    .map(internal)
                    .chain(sink)
                    .collect(),
                traits: topology.traits(Some(part)),
                shares_output: writes_sink && query.is_insert,
                sets_time: writes_sink && query.sink.timestamp.is_some(),
                writes_stream: writes_sink && query.plan.kind == SourceKind::Stream,
                passed_topic: None,
                allowance_ms: query.settings.upload_allowance_ms(),
            }
        };
        let mut stages: Vec<Stage> = (0..topology.parts).map(stage).collect();
        if let Some(join) = foreign_key {
            let outputs = [join.subscriptions, join.responses].map(|at| stage_input(at).topic);
            let resolving = &mut stages[topology.inputs[join.left].part];
            let subscribing = resolving.split_off(stage_input(join.left), outputs);
            stages.extend(subscribing);
        }
        stages
    }

    /// Takes the subscribing steps out of this stage. `None` if other steps read the same topic, so that its records
    /// cannot pass the others.
    fn split_off(&mut self, left: StageInput, outputs: [Str; 2]) -> Option<Stage> {
        if self
            .inputs
            .iter()
            .filter(|input| input.topic == left.topic)
            .count()
            > 1
        {
            return None;
        }
        let [subscriptions, _] = &outputs;
        self.inputs.retain(|input| *input != left);
        self.outputs.retain(|topic| topic != subscriptions);
        self.passed_topic = Some(left.topic.clone());
        Some(Stage {
            group: self.group.clone(),
            inputs: vec![left],
            outputs: outputs.into(),
            traits: PartTraits {
                has_state: true,
                ..PartTraits::default()
            },
            shares_output: false,
            sets_time: false,
            writes_stream: false,
            passed_topic: None,
            allowance_ms: self.allowance_ms,
        })
    }

    /// The only stage of a push query, whose one task runs all steps.
    pub fn of_push_query(topology: &Topology, settings: &Settings) -> Stage {
        let stage_input =
            |input: &TopologyInput| Some(StageInput::new(input.from.source()?.topic.as_str().into(), input));
        Stage {
            group: Str::EMPTY,
            inputs: topology.inputs.iter().filter_map(stage_input).collect(),
            outputs: Vec::new(),
            traits: topology.traits(None),
            shares_output: false,
            sets_time: false,
            writes_stream: false,
            passed_topic: None,
            allowance_ms: settings.upload_allowance_ms(),
        }
    }
}

impl StageInput {
    fn new(topic: Str, input: &TopologyInput) -> StageInput {
        let source = input.from.source();
        StageInput {
            topic,
            is_table: input.is_table,
            is_repartition: source.is_none(),
            has_time_column: source.is_some_and(|source| source.timestamp.is_some()),
            fixed_order: None,
        }
    }
}

impl Dataflow {
    /// Finds all queries whose results reach these stages.
    pub fn new(own: &[Stage], metastore: &Metastore) -> Dataflow {
        let mut stages = own.to_vec();
        let mut former_results = BTreeSet::new();
        let mut groups: BTreeSet<Str> = own.iter().map(|stage| stage.group.clone()).collect();
        let mut next = 0;
        while let Some(stage) = stages.get(next) {
            for StageInput { topic, .. } in stage.inputs.clone() {
                for query in metastore.queries.values() {
                    if *query.sink.topic == *topic && groups.insert(group_id(&query.id)) {
                        stages.extend(Stage::of_query(query));
                    }
                }
                if metastore.former_results.contains(topic.as_str()) {
                    former_results.insert(topic);
                }
            }
            next += 1;
        }
        Dataflow {
            stages,
            former_results,
        }
    }

    /// The topics whose partition counts [`Dataflow::order_plan`] needs.
    ///
    /// There are none if no query has written any input, since nothing has to be sorted then.
    pub fn topics(&self) -> BTreeSet<Str> {
        match self.inputs().any(|input| self.is_derived(input)) {
            true => self.inputs().map(|input| input.topic.clone()).collect(),
            false => BTreeSet::new(),
        }
    }

    /// The topics that the stages write.
    pub fn written_topics(&self) -> BTreeSet<Str> {
        self.stages
            .iter()
            .flat_map(|stage| &stage.outputs)
            .cloned()
            .collect()
    }

    /// The groups of the stages that write an input of another stage.
    pub fn groups(&self) -> BTreeSet<Str> {
        let writers = self.inputs().flat_map(|input| self.writers(input));
        writers.map(|at| self.stages[at].group.clone()).collect()
    }

    /// Decides how the tasks of the query's sub-topology `part` order their input. `partitions` has each
    /// topic's number of partitions.
    ///
    /// Only a stage with state sorts, and only if it reads a topic that a query has written. It does so if
    /// that topic mixes the records of several tasks in a way that matters, if it merges several inputs, or
    /// if it holds rows back until their windows close.
    pub fn order_plan(&self, part: usize, partitions: &BTreeMap<Str, i32>) -> OrderPlan {
        let stage = &self.stages[part];
        let own = || self.stages.iter().filter(|other| other.group == stage.group);
        let compares_times = own().any(|own| own.traits.compares_times());
        // A task that waited for its own output would wait for ever.
        let (cyclic, acyclic): (Vec<_>, Vec<_>) = stage
            .inputs
            .iter()
            .partition(|input| self.upstream([*input], |_| true).contains(&part));
        let mut awaited: Vec<_> = acyclic
            .into_iter()
            .filter(|input| self.is_derived(input))
            .collect();
        // If a stream and a table share a topic, the table's order counts.
        awaited.sort_by_key(|input| input.is_table);
        let order = |input: &&StageInput| (input.topic.clone(), self.order_of(input, stage, partitions));
        let orders: BTreeMap<_, _> = awaited.iter().map(order).collect();
        let is_mixed = orders.values().any(|order| *order != InputOrder::Sequential);
        let needs_watermark = is_mixed && !self.needs_only_key_order(stage, &orders)
            || stage.inputs.len() > 1
            || stage.traits.delays_rows;
        let sorts = stage.traits.has_state && !awaited.is_empty() && needs_watermark;
        let reads_in_order = sorts || !is_mixed;
        let upstream = self.upstream(&stage.inputs, |_| true);
        let reads_delayed_rows = upstream.iter().any(|at| self.stages[*at].traits.delays_rows);
        let reads_stream = stage.inputs.iter().any(|input| !input.is_table);
        // A stamp would give a delayed row the writer's stream time in place of its own, older time.
        let writes_delayed_rows = reads_stream && (reads_delayed_rows || stage.traits.delays_rows);
        // An aggregate behind the repartition topic needs the order of this stage's partitions.
        let keeps_offsets = !compares_times && own().any(|own| own.traits.aggregates_by_offset);
        let passes_on_offsets = keeps_offsets && self.keeps_keys(&upstream);
        let changes_time = self.changes_time(&upstream);
        let sources = stage.inputs.iter().filter(|input| {
            stage.traits.has_windows && !input.is_table && !self.is_followed(input, changes_time)
        });
        let subscribing = self.stages.iter().position(|other| {
            let reads_passed = |input: &StageInput| stage.passed_topic.as_ref() == Some(&input.topic);
            other.group == stage.group && other.inputs.iter().any(reads_passed)
        });
        let fixed_orders = || stage.inputs.iter().filter_map(|input| input.fixed_order);
        let source_tables = stage.inputs.iter().filter(|input| {
            let mut readers = stage.inputs.iter().filter(|other| other.topic == input.topic);
            !self.is_derived(input) && readers.all(|reader| reader.is_table)
        });
        let mixes = |at: &usize| self.stages[*at].traits.rekeys || self.stages[*at].traits.joins;
        let repartitions = stage.inputs.iter().filter(|input| input.is_repartition);
        OrderPlan {
            sorts,
            passed_topic: stage.passed_topic.clone(),
            passed_plan: subscribing.map(|at| Box::new(self.order_plan(at, partitions))),
            source_topics: sources.map(|input| input.topic.clone()).collect(),
            source_tables: source_tables.map(|input| input.topic.clone()).collect(),
            allowance_ms: stage.allowance_ms,
            keeps_offsets,
            responds: fixed_orders().any(|order| order == InputOrder::BySubscriber),
            joins_by_foreign_key: fixed_orders().next().is_some(),
            shares_time: stage.traits.joins || upstream.iter().any(mixes),
            orders,
            repartition_topics: repartitions.map(|input| input.topic.clone()).collect(),
            levels: if sorts {
                self.levels(stage, &awaited)
            } else {
                Vec::new()
            },
            is_ordered: reads_in_order && cyclic.is_empty() && !reads_delayed_rows,
            stamps: passes_on_offsets || reads_in_order && !writes_delayed_rows,
            has_windows: stage.traits.has_windows,
            compares_times,
            reads_delayed_rows,
        }
    }

    /// Whether a stage treats each key by itself, and the records of each key are in order already.
    fn needs_only_key_order(&self, stage: &Stage, orders: &BTreeMap<Str, InputOrder>) -> bool {
        let is_in_order = |input: &StageInput| {
            // Through single writers that keep the keys, a key's records arrive in their original order.
            let is_copy = self.is_chain(input) && self.keeps_keys(&self.upstream([input], |_| true));
            !input.is_repartition && (is_copy || orders.get(&input.topic) == Some(&InputOrder::ByKey))
        };
        !stage.traits.compares_times() && !stage.traits.rekeys && stage.inputs.iter().all(is_in_order)
    }

    /// Whether a TIMESTAMP column gives the results of the stages with these indexes other times on their way.
    fn changes_time(&self, upstream: &BTreeSet<usize>) -> bool {
        upstream.iter().any(|at| self.stages[*at].sets_time)
            || self
                .inputs()
                .any(|input| input.has_time_column && self.is_derived(input))
    }

    /// Whether the progress of the stages that write an input tells the times of all its records.
    fn is_followed(&self, input: &StageInput, changes_time: bool) -> bool {
        let is_exclusive = self.writers(input).all(|at| !self.stages[at].shares_output);
        input.is_repartition || self.writers(input).next().is_some() && is_exclusive && !changes_time
    }

    /// Whether none of the stages with these indexes changes the keys of its rows.
    fn keeps_keys(&self, stages: &BTreeSet<usize>) -> bool {
        stages.iter().all(|at| !self.stages[*at].traits.rekeys)
    }

    /// Whether each topic on the way to an input has one stage that writes it, and none delays rows.
    fn is_chain(&self, input: &StageInput) -> bool {
        let has_one_writer = |input: &StageInput| {
            self.writers(input).count() <= 1 && !self.former_results.contains(&input.topic)
        };
        let is_link = |at: usize| {
            let stage = &self.stages[at];
            !stage.shares_output && !stage.traits.delays_rows && stage.inputs.iter().all(has_one_writer)
        };
        has_one_writer(input) && self.upstream([input], |_| true).into_iter().all(is_link)
    }

    /// How far `reader` may reorder the records of an input that a query has written.
    ///
    /// The changes of a table's key keep their order, unless a join reads a table that is declared over a
    /// rekeyed stream. A stream from a chain of single tasks is not mixed, and stays as it is. Any other
    /// stream is sorted by time, but a key's records keep their order where an aggregate such as
    /// LATEST_BY_OFFSET can rely on it.
    fn order_of(&self, input: &StageInput, reader: &Stage, partitions: &BTreeMap<Str, i32>) -> InputOrder {
        if let Some(order) = input.fixed_order {
            return order;
        }
        let upstream = self.upstream([input], |_| true);
        let mut inputs = upstream.iter().flat_map(|at| &self.stages[*at].inputs);
        let is_chain = self.is_chain(input);
        let has_one_task = inputs.all(|input| partitions.get(&input.topic).is_none_or(|count| *count == 1));
        // After a rekey in several tasks, the offsets of a key are in no meaningful order.
        let has_key_order = has_one_task || self.keeps_keys(&upstream);
        let keeps_offsets = reader.traits.aggregates_by_offset && has_key_order;
        let is_own_join = |stage: &Stage| stage.group == reader.group && stage.traits.joins;
        let query_joins = self.stages.iter().any(is_own_join);
        if input.is_table && query_joins && !has_key_order && self.has_rows_of_stream(input) {
            InputOrder::ByTime
        } else if input.is_table {
            InputOrder::ByKey
        } else if is_chain && has_one_task {
            InputOrder::Sequential
        } else if keeps_offsets && (is_chain || !reader.traits.compares_times()) {
            InputOrder::ByKey
        } else {
            InputOrder::ByTime
        }
    }

    /// Whether an input has the results of stream queries as they were written: in their topic, or behind a
    /// repartition by a stage that cannot sort them, as it has no state.
    fn has_rows_of_stream(&self, input: &StageInput) -> bool {
        let passes_on_stream = |at: usize| {
            let writer = &self.stages[at];
            let only_repartitions = input.is_repartition && !writer.traits.has_state;
            writer.writes_stream
                || only_repartitions && writer.inputs.iter().all(|input| self.has_rows_of_stream(input))
        };
        self.writers(input).next().is_some() && self.writers(input).all(passes_on_stream)
    }

    /// Groups the stages upstream of the `awaited` inputs by their distance from `reader`, the farthest
    /// first. A probe passes them in this order. A stage with paths of several lengths is in several levels.
    fn levels(&self, reader: &Stage, awaited: &[&StageInput]) -> Vec<Vec<UpstreamStage>> {
        let upstream = self.upstream(awaited.iter().copied(), |_| true);
        let of_streams = self.upstream(awaited.iter().copied(), |input| !input.is_table);
        let changes_time = self.changes_time(&upstream);
        let describe = |(at, feeds): (&usize, &&Str)| {
            let stage = &self.stages[*at];
            let is_same_query = stage.group == reader.group;
            let has_same_time = is_same_query || !changes_time;
            let is_in_place = !stage.inputs.iter().any(|input| self.is_derived(input));
            let streams = || stage.inputs.iter().filter(|input| !input.is_table);
            UpstreamStage {
                group: stage.group.clone(),
                topics: stage.inputs.iter().map(|input| input.topic.clone()).collect(),
                feeds: Str::clone(feeds),
                is_same_query,
                has_same_time,
                closes_windows: has_same_time && of_streams.contains(at),
                is_source: streams().next().is_none()
                    || streams().any(|input| !self.is_followed(input, changes_time)),
                in_place_delay_ms: is_in_place.then_some(stage.traits.delay_ms),
            }
        };
        // A level maps the index of each stage to the reader's input that the stage feeds.
        let mut level = BTreeMap::new();
        for input in awaited {
            level.extend(self.writers(input).map(|writer| (writer, &input.topic)));
        }
        let mut levels = Vec::new();
        // This bound follows a cycle once around.
        while !level.is_empty() && levels.len() <= upstream.len() {
            levels.push(level.iter().map(describe).collect());
            for (at, feeds) in std::mem::take(&mut level) {
                let writers = self.stages[at]
                    .inputs
                    .iter()
                    .flat_map(|input| self.writers(input));
                level.extend(writers.map(|writer| (writer, feeds)));
            }
        }
        levels.reverse();
        levels
    }

    /// The stages whose records reach these inputs, through the inputs that `follows` accepts.
    fn upstream<'a>(
        &'a self,
        inputs: impl IntoIterator<Item = &'a StageInput>,
        follows: fn(&StageInput) -> bool,
    ) -> BTreeSet<usize> {
        let mut pending = Vec::from_iter(inputs);
        let mut found = BTreeSet::new();
        while let Some(input) = pending.pop() {
            for writer in self.writers(input) {
                if follows(input) && found.insert(writer) {
                    pending.extend(&self.stages[writer].inputs);
                }
            }
        }
        found
    }

    fn inputs(&self) -> impl Iterator<Item = &StageInput> {
        self.stages.iter().flat_map(|stage| &stage.inputs)
    }

    /// The indexes of the stages that write an input's topic.
    fn writers(&self, input: &StageInput) -> impl Iterator<Item = usize> {
        (0..self.stages.len()).filter(|at| self.stages[*at].outputs.contains(&input.topic))
    }

    /// Whether a query writes the topic, or has written it.
    fn is_derived(&self, input: &StageInput) -> bool {
        self.writers(input).next().is_some() || self.former_results.contains(&input.topic)
    }
}
