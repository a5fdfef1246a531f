//! [`Dataflow`]: the stages upstream of a query, connected by their topics. It gives each of the query's own stages an
//! [`OrderPlan`].

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::Str;

use super::order_plan::{InputOrder, InputPlan, OrderPlan, TimeRole, UpstreamStage, VersionOrder};
use super::stage::{Stage, StageInput};
use crate::engine::PartTraits;
use crate::metastore::{FormerResult, Metastore};
use crate::server::names::group_id;

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Dataflow {
    /// The query's own stages come first, in the order of their parts.
    stages: Vec<Stage>,
    /// The topics that terminated queries have written.
    former_results: BTreeMap<Str, FormerResult>,
    /// See [`OrderPlan::feeds_lookup`].
    feeds_lookup: bool,
}

/// The number of partitions of each topic.
type PartitionCounts = BTreeMap<Str, i32>;

impl Dataflow {
    /// Finds all queries whose results reach these stages.
    pub(crate) fn new(own: &[Stage], metastore: &Metastore) -> Dataflow {
        let mut stages = own.to_vec();
        let mut former_results = BTreeMap::new();
        let mut groups: BTreeSet<Str> = own.iter().map(|stage| stage.group.clone()).collect();
        let mut next = 0;
        while let Some(stage) = stages.get(next) {
            for StageInput { topic, .. } in stage.inputs.clone() {
                for query in metastore.queries.values() {
                    if *query.sink.topic == *topic && groups.insert(group_id(&query.id)) {
                        stages.extend(Stage::of_query(query));
                    }
                }
                if let Some(result) = metastore.former_results.get(topic.as_str()) {
                    former_results.insert(topic, *result);
                }
            }
            next += 1;
        }
        Dataflow {
            stages,
            former_results,
            feeds_lookup: feeds_lookup(own, metastore),
        }
    }

    /// The topics whose partition counts [`Dataflow::order_plan`] needs. There are none if no query has written any input.
    pub(crate) fn topics(&self) -> BTreeSet<Str> {
        match self.inputs().any(|input| self.is_derived(input)) {
            true => self.inputs().map(|input| input.topic.clone()).collect(),
            false => BTreeSet::new(),
        }
    }

    /// The topics that the stages write.
    pub(crate) fn written_topics(&self) -> BTreeSet<Str> {
        self.stages
            .iter()
            .flat_map(|stage| &stage.outputs)
            .cloned()
            .collect()
    }

    /// The groups of the stages that write an input of another stage.
    pub(crate) fn groups(&self) -> BTreeSet<Str> {
        let writers = self.inputs().flat_map(|input| self.writers(input));
        writers.map(|at| self.stages[at].group.clone()).collect()
    }

    /// Decides how the tasks of the query's stage with this index treat their input.
    pub(crate) fn order_plan(&self, reader: usize, partitions: &PartitionCounts) -> OrderPlan {
        let stage = &self.stages[reader];
        let own = || self.stages.iter().filter(|other| other.group == stage.group);
        let query = combined(own());
        // A task that waited for its own output would wait for ever.
        let is_acyclic = |input: &&StageInput| !self.upstream([*input], |_| true).contains(&reader);
        let awaited: Vec<_> = stage.inputs.iter().filter(is_acyclic).collect();
        let mut order = Vec::new();
        for writer in awaited.iter().flat_map(|input| self.writers(input)) {
            self.add_in_order(writer, &mut BTreeSet::new(), &mut order);
        }
        let timed = self.upstream(awaited.iter().copied(), |input| self.is_followed(input));
        // `earlier` has the stages whose output it may wait for.
        let plan_input = |input: &StageInput, is_timed: bool, earlier: &[usize]| {
            let writers = self
                .writers(input)
                .filter_map(|writer| earlier.iter().position(|at| *at == writer));
            let writers: Vec<usize> = writers.collect();
            let has_producers =
                writers.is_empty() || self.writers(input).any(|at| self.stages[at].shares_result);
            InputPlan {
                topic: input.topic.clone(),
                role: match is_timed && input.is_stream {
                    true if self.is_followed(input) && !has_producers => TimeRole::Derived,
                    true => TimeRole::Source,
                    false => TimeRole::None,
                },
                writers,
                is_repartition: input.is_repartition,
                is_derived: self.is_derived(input),
                is_filtered: input.is_filtered
                    && own()
                        .flat_map(|own| &own.inputs)
                        .any(|own| std::ptr::eq(own, input)),
                ..InputPlan::default()
            }
        };
        let changes_time = order.iter().any(|at| self.stages[*at].sets_time)
            || self
                .inputs()
                .any(|input| input.has_time_column && self.is_derived(input));
        let upstream = order.iter().enumerate().map(|(position, at)| {
            let writer = &self.stages[*at];
            let fed = awaited
                .iter()
                .filter(|input| self.upstream([**input], |_| true).contains(at));
            let inputs = writer.inputs.iter();
            UpstreamStage {
                group: writer.group.clone(),
                is_own: writer.group == stage.group,
                inputs: inputs
                    .map(|input| plan_input(input, timed.contains(at), &order[..position]))
                    .collect(),
                feeds: fed.map(|input| input.topic.clone()).collect(),
                has_same_time: writer.group == stage.group || !changes_time,
                delay_ms: writer.traits.delay_ms,
            }
        });
        let sources = own()
            .flat_map(|own| &own.inputs)
            .filter(|input| !input.is_repartition);
        let stream = sources.clone().find(|input| input.is_stream);
        let validates_rows = !query.joins && sources.clone().all(|input| !self.is_derived(input));
        let inputs = stage.inputs.iter().map(|input| InputPlan {
            source_topic: self.source_of(input).topic.clone(),
            order: self.order_of(input, query, partitions),
            is_table: input.is_table,
            is_lookup_table: input.is_lookup_table,
            validates_rows,
            has_copied_rows: self.has_copied_rows(input, query, partitions),
            merges_table: input.is_table
                && (input.has_source_rows
                    || stage.is_transient && !query.joins && self.has_split_keys(input, query, partitions)),
            ..plan_input(input, true, if awaited.contains(&input) { &order } else { &[] })
        });
        let can_sort = stage.traits.has_state && awaited.iter().any(|input| self.is_derived(input));
        let sorts_for_join = self.feeds_lookup || stage.traits.joins_tables || self.subscribes(reader);
        // A later stage sorts the results of a join of streams.
        let makes_versions = stage.makes_table && (stage.result.is_some() || !stage.traits.joins_streams);
        let versions =
            if sorts_for_join || !can_sort || !makes_versions || !self.mixes(stage, query, partitions) {
                VersionOrder::Kept
            } else if !stage.has_windowed_result || stage.cache_bytes == Some(0) {
                // Streams hardly ever look up windows, so those are sorted only if the user asks for every version.
                VersionOrder::SortedInAdvance
            } else {
                VersionOrder::Lost
            };
        let reads_delayed_rows = order.iter().any(|at| self.stages[*at].traits.delays_rows);
        let has_versions = stage.traits.joins_tables && (reads_delayed_rows || stage.traits.delays_rows);
        let keeps_keys = |stream: &&StageInput| {
            !query.rekeys
                && !query.joins_streams
                && self.order_of(stream, query, partitions) == InputOrder::Offsets
        };
        OrderPlan {
            traits: stage.traits,
            inputs: inputs.collect(),
            upstream: upstream.collect(),
            sorts: can_sort && sorts_for_join || versions == VersionOrder::SortedInAdvance,
            needs_watermark: stage.traits.has_windows || has_versions && stream.is_some(),
            keyed_source: stream.filter(keeps_keys).map(|stream| stream.topic.clone()),
            idle_ms: stage.idle_ms,
            reads_delayed_rows,
            feeds_lookup: self.feeds_lookup,
            versions,
            has_chosen_cache: stage.makes_table && stage.cache_bytes > Some(0),
            subscribing: stage
                .resolves
                .then(|| Box::new(self.order_plan(own().count() - 1, partitions))),
        }
    }

    /// Whether this stage of the query is the one that subscribes, which comes last.
    fn subscribes(&self, at: usize) -> bool {
        let own = self
            .stages
            .iter()
            .filter(|stage| stage.group == self.stages[at].group);
        own.clone().any(|stage| stage.resolves) && at + 1 == own.count()
    }

    /// Appends a stage after all that write its inputs. `path` has the stages downstream, which end a cycle.
    fn add_in_order(&self, at: usize, path: &mut BTreeSet<usize>, order: &mut Vec<usize>) {
        if order.contains(&at) || !path.insert(at) {
            return;
        }
        for writer in self.stages[at]
            .inputs
            .iter()
            .flat_map(|input| self.writers(input))
        {
            self.add_in_order(writer, path, order);
        }
        order.push(at);
    }

    /// Whether the streams before an input tell the times of its rows.
    fn is_followed(&self, input: &StageInput) -> bool {
        let keeps_time = |at: usize| {
            let writer = &self.stages[at];
            !writer.sets_time && writer.inputs.iter().any(|input| input.is_stream)
        };
        input.is_stream && !input.has_time_column && self.writers(input).all(keeps_time)
    }

    /// A result has the order of its offsets if a chain of single tasks has written it. For a query without joins, it
    /// is enough that each key's rows have kept their order.
    fn order_of(&self, input: &StageInput, query: PartTraits, partitions: &PartitionCounts) -> InputOrder {
        if input.is_repartition {
            // A stage without state passes its input on in the order that it has.
            let passes_rekeyed = |at: usize| {
                let writer = &self.stages[at];
                let is_rekeyed = |input| self.order_of(input, query, partitions) == InputOrder::Rekeyed;
                !writer.traits.has_state && writer.inputs.iter().all(is_rekeyed)
            };
            return match input.fixed_order {
                Some(order) => order,
                None if self.writers(input).all(passes_rekeyed) => InputOrder::Rekeyed,
                None => InputOrder::Mixed,
            };
        }
        let upstream = self.upstream([input], |_| true);
        let stages = upstream.iter().map(|at| &self.stages[*at]);
        let traits = combined(stages.clone());
        let earlier = stages.flat_map(|stage| &stage.inputs);
        let has_one_writer = |input: &StageInput| {
            self.writers(input).count() <= 1 && !self.former_results.contains_key(&input.topic)
        };
        let is_chain = !traits.delays_rows && earlier.clone().chain([input]).all(has_one_writer);
        let has_one_task = earlier
            .clone()
            .all(|input| partitions.get(&input.topic).is_none_or(|count| *count == 1));
        let has_key_order = input.is_stream && !query.joins && !traits.rekeys && !traits.joins_streams;
        let is_stream_result = self.writers(input).all(|at| self.stages[at].writes_stream);
        let was_rekeyed = self.former_results.get(&input.topic) == Some(&FormerResult::RekeyedStream);
        if is_chain && (has_one_task || has_key_order) {
            InputOrder::Offsets
        } else if is_stream_result && (traits.rekeys && !has_one_task || was_rekeyed) {
            InputOrder::Rekeyed
        } else {
            InputOrder::Mixed
        }
    }

    /// See [`InputPlan::has_copied_rows`].
    fn has_copied_rows(&self, input: &StageInput, query: PartTraits, partitions: &PartitionCounts) -> bool {
        let has_several = |input: &StageInput| partitions.get(&input.topic).is_some_and(|count| *count > 1);
        let upstream = self.upstream([input], |_| true);
        self.writers(input).any(|at| self.stages[at].copies_stream)
            && upstream
                .iter()
                .flat_map(|at| &self.stages[*at].inputs)
                .any(has_several)
            && self.order_of(input, query, partitions) == InputOrder::Offsets
    }

    /// Whether the rows of a stage reach it out of the order of time, even if each source partition has that order.
    fn mixes(&self, stage: &Stage, query: PartTraits, partitions: &PartitionCounts) -> bool {
        let [input] = &stage.inputs[..] else { return true };
        if !input.is_repartition {
            return self.order_of(input, query, partitions) != InputOrder::Offsets
                || self.has_copied_rows(input, query, partitions);
        }
        self.writers(input).map(|at| &self.stages[at]).any(|writer| {
            let has_one_task = writer
                .inputs
                .iter()
                .all(|input| partitions.get(&input.topic) == Some(&1));
            !has_one_task || self.mixes(writer, query, partitions)
        })
    }

    /// Whether the offsets of a table's topic may not order the changes of a key. Producers may put it into several
    /// partitions, and so may the tasks that write a stream. A query that writes a table gives each key to one task.
    fn has_split_keys(&self, input: &StageInput, query: PartTraits, partitions: &PartitionCounts) -> bool {
        let mut writers = self.writers(input).peekable();
        if writers.peek().is_none() {
            return self.former_results.get(&input.topic) != Some(&FormerResult::Table);
        }
        writers.any(|at| self.stages[at].writes_stream)
            && self.order_of(input, query, partitions) != InputOrder::Offsets
    }

    /// The input by which a query reads the rows of a repartition topic, or else the input itself. Of several, it is one
    /// that another query writes, since that query may be behind.
    fn source_of<'a>(&'a self, input: &'a StageInput) -> &'a StageInput {
        let writers = self.upstream([input], |input| input.is_repartition);
        let inputs = writers.into_iter().flat_map(|at| &self.stages[at].inputs);
        let sources = inputs.filter(|input| !input.is_repartition);
        sources
            .min_by_key(|input| !self.is_derived(input))
            .unwrap_or(input)
    }

    /// The stages whose records reach these inputs, through the inputs that `follows` accepts.
    fn upstream<'a>(
        &'a self,
        inputs: impl IntoIterator<Item = &'a StageInput>,
        follows: impl Fn(&StageInput) -> bool,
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

    fn is_derived(&self, input: &StageInput) -> bool {
        self.writers(input).next().is_some() || self.former_results.contains_key(&input.topic)
    }
}

/// What any of these stages does.
fn combined<'a>(stages: impl Iterator<Item = &'a Stage> + Clone) -> PartTraits {
    let any = |has: fn(PartTraits) -> bool| stages.clone().any(|stage| has(stage.traits));
    PartTraits {
        joins: any(|traits| traits.joins),
        joins_streams: any(|traits| traits.joins_streams),
        joins_tables: any(|traits| traits.joins_tables),
        rekeys: any(|traits| traits.rekeys),
        delays_rows: any(|traits| traits.delays_rows),
        ..PartTraits::default()
    }
}

/// See [`OrderPlan::feeds_lookup`].
fn feeds_lookup(query: &[Stage], metastore: &Metastore) -> bool {
    let mut pending: Vec<Str> = query.iter().filter_map(|stage| stage.result.clone()).collect();
    let mut seen = BTreeSet::new();
    while let Some(topic) = pending.pop() {
        let has_topic = |name: &String| {
            metastore
                .catalog
                .get(name)
                .is_some_and(|source| *source.topic == *topic)
        };
        for reader in metastore
            .queries
            .values()
            .filter(|reader| reader.plan.sources.iter().any(has_topic))
        {
            let stages = Stage::of_query(reader);
            let inputs = || stages.iter().flat_map(|stage| &stage.inputs);
            if !inputs().any(|input| input.topic == topic && input.is_table) {
                continue;
            }
            if inputs().any(|input| input.is_stream) {
                return true;
            }
            if seen.insert(&reader.sink.topic) {
                pending.push(reader.sink.topic.as_str().into());
            }
        }
    }
    false
}
