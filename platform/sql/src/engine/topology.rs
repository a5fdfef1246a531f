//! [`Topology`]: a query plan as a list of steps, each of which names its successor. Repartition topics divide a topology into parts, which Kafka Streams calls sub-topologies. All topics of a part have the same number of partitions.

use super::event::{DecodedRecord, InputRecord, JoinSide};
use super::foreign_key_join::Subscriber;
use super::read::RecordReader;
use super::state::time_at;
use super::write::RepartitionWriter;
use crate::catalog::DataSource;
use crate::expression::CompiledExpr;
use crate::function::table;
use crate::language::SourceKind;
use crate::plan::{Aggregation, ForeignKeyJoin, JoinLayout, PlanNode, Repartition, StreamJoin, Suppression};
use crate::value::Value;

#[derive(Debug)]
pub(crate) struct Topology {
    pub(super) steps: Vec<Step>,
    pub inputs: Vec<TopologyInput>,
    /// The repartition topics that connect the sub-topologies.
    pub repartitions: Vec<Repartition>,
    /// The number of sub-topologies.
    pub parts: usize,
}

/// An input topic.
#[derive(Debug)]
pub(crate) struct TopologyInput {
    pub from: InputOrigin,
    /// The index of the sub-topology that reads the topic.
    pub part: usize,
    /// Whether its records are the changes of a table.
    pub is_table: bool,
    pub(super) reader: RecordReader,
    pub(super) to: Option<(usize, JoinSide)>,
}

/// The source of an input's records.
#[derive(Clone, Debug)]
pub(crate) enum InputOrigin {
    Source(Box<DataSource>),
    Repartition(usize),
}

impl InputOrigin {
    /// Returns the stream or table, or `None` for a repartition topic.
    pub(crate) fn source(&self) -> Option<&DataSource> {
        match self {
            InputOrigin::Source(source) => Some(source),
            InputOrigin::Repartition(_) => None,
        }
    }

    pub(crate) fn is_table(&self) -> bool {
        matches!(self, InputOrigin::Source(source) if source.kind == SourceKind::Table)
    }
}

#[derive(Debug)]
pub(super) struct Step {
    pub action: StepAction,
    pub to: Option<(usize, JoinSide)>,
    pub part: usize,
    /// The first byte of this step's keys in the state store. Only stateful steps get a slot, counted from 1, so that a
    /// query can be replaced by one with different filters.
    pub slot: usize,
    /// The slots of the tables that this step reads. `Resolve` reads the left table and its replaced versions, and
    /// `Final` its aggregate.
    pub kept: [usize; 2],
}

#[derive(Debug)]
pub(super) enum StepAction {
    Filter(CompiledExpr),
    Select(Vec<CompiledExpr>),
    Explode(Vec<table::TableFunctionCall>),
    Rekey(Vec<CompiledExpr>),
    Repartition(RepartitionWriter),
    Materialize,
    MaterializeMatching(CompiledExpr),
    Aggregate(Aggregation),
    Final(Suppression),
    JoinStreams(StreamJoin),
    Lookup(JoinLayout),
    JoinTables(JoinLayout),
    /// The three steps of a join by a foreign key.
    Subscribe(Box<Subscriber>),
    Respond(RepartitionWriter),
    Resolve(JoinLayout),
}

impl StepAction {
    /// Whether it reads or writes state.
    pub(crate) fn has_state(&self) -> bool {
        !matches!(
            self,
            StepAction::Filter(_)
                | StepAction::Select(_)
                | StepAction::Explode(_)
                | StepAction::Rekey(_)
                | StepAction::Repartition(_)
        )
    }

    /// Whether the keys of its rows are those of GROUP BY.
    pub(crate) fn takes_group_key(&self) -> bool {
        match self {
            StepAction::Repartition(writer) => writer.feeds_aggregate,
            action => matches!(action, StepAction::Aggregate(_)),
        }
    }

    /// How long entries are kept, for steps whose entries expire.
    pub(crate) fn retention_ms(&self) -> Option<i64> {
        match self {
            StepAction::Aggregate(aggregation) => aggregation.window.map(|window| window.retention_ms),
            StepAction::JoinStreams(join) => Some(join.retention_ms()),
            _ => None,
        }
    }

    /// Returns the timestamp by which the entry with this store key expires.
    pub(crate) fn time_of_entry(&self, key: &[u8]) -> Option<i64> {
        match self {
            // The key ends with the window's start. A session expires by its end instead.
            StepAction::Aggregate(aggregation) => {
                let session = matches!(
                    aggregation.window.map(|window| window.shape),
                    Some(crate::language::WindowShape::Session { .. })
                );
                time_at(key, key.len() - if session { 8 } else { 0 })
            }
            StepAction::JoinStreams(_) => super::join::time_of_entry(key),
            StepAction::Lookup(_) => time_at(key, key.len()),
            _ => None,
        }
    }
}

impl Topology {
    pub(crate) fn new(root: &PlanNode) -> Topology {
        let mut topology = Topology {
            steps: Vec::new(),
            inputs: Vec::new(),
            repartitions: Vec::new(),
            parts: 1,
        };
        topology.add_node(root, None, 0);
        topology.merge_shared_inputs();
        topology
    }

    /// The index of the input that reads a repartition topic.
    pub(crate) fn reader_of(&self, repartition: usize) -> Option<usize> {
        let mut inputs = self.inputs.iter();
        inputs.position(|input| matches!(input.from, InputOrigin::Repartition(at) if at == repartition))
    }

    /// The time of a record for windows and joins; `None` if the record is skipped.
    pub(crate) fn event_time(
        &self,
        input: usize,
        record: &InputRecord,
        decoded: DecodedRecord,
    ) -> Option<i64> {
        let event = self.inputs[input].reader.read(record, decoded, &mut Vec::new());
        Some(event.ok()?.timestamp)
    }

    /// Merges sub-topologies that read the same topic, because a consumer group has only one offset for each partition.
    /// One of the merged sub-topologies is left empty.
    fn merge_shared_inputs(&mut self) {
        for at in 0..self.inputs.len() {
            let InputOrigin::Source(source) = &self.inputs[at].from else {
                continue;
            };
            let is_same = |input: &&TopologyInput| matches!(&input.from, InputOrigin::Source(other) if other.topic == source.topic);
            let Some(first) = self.inputs[..at].iter().find(is_same) else {
                continue;
            };
            let (kept, emptied) = (first.part, self.inputs[at].part);
            let steps = self.steps.iter_mut().map(|step| &mut step.part);
            let parts = self.inputs.iter_mut().map(|input| &mut input.part).chain(steps);
            parts
                .filter(|part| **part == emptied)
                .for_each(|part| *part = kept);
        }
    }

    fn step(&mut self, action: StepAction, to: Option<(usize, JoinSide)>, part: usize) -> usize {
        let last = self.steps.iter().map(|step| step.slot).max().unwrap_or(0);
        self.steps.push(Step {
            slot: if action.has_state() { last + 1 } else { 0 },
            action,
            to,
            part,
            kept: [0; 2],
        });
        self.steps.len() - 1
    }

    /// Adds the steps for a plan node and for its inputs. Returns the index of the node's own step.
    fn add_node(&mut self, node: &PlanNode, to: Option<(usize, JoinSide)>, part: usize) -> usize {
        let one = |topology: &mut Topology, action, inner: &PlanNode| {
            let at = topology.step(action, to, part);
            topology.add_node(inner, Some((at, JoinSide::Left)), part);
            at
        };
        match node {
            PlanNode::Read(read) => {
                self.inputs.push(TopologyInput {
                    is_table: node.is_table(),
                    reader: RecordReader::source(read),
                    from: InputOrigin::Source(Box::new(read.source.clone())),
                    part,
                    to,
                });
                0
            }
            PlanNode::Materialize(inner) => one(self, StepAction::Materialize, inner),
            PlanNode::MaterializeMatching(inner, code) => {
                one(self, StepAction::MaterializeMatching(code.clone()), inner)
            }
            PlanNode::Filter(inner, code) => one(self, StepAction::Filter(code.clone()), inner),
            PlanNode::Select(inner, codes) => one(self, StepAction::Select(codes.clone()), inner),
            PlanNode::Explode(inner, calls) => one(self, StepAction::Explode(calls.clone()), inner),
            PlanNode::Rekey(inner, codes) => one(self, StepAction::Rekey(codes.clone()), inner),
            PlanNode::Aggregate(inner, aggregation) => {
                one(self, StepAction::Aggregate((**aggregation).clone()), inner)
            }
            PlanNode::Final(inner, closing) => {
                let at = self.step(StepAction::Final(*closing), to, part);
                let aggregate = self.add_node(inner, Some((at, JoinSide::Left)), part);
                self.steps[at].kept[0] = self.steps[aggregate].slot;
                at
            }
            PlanNode::Repartition(inner, repartition) => {
                let writer = self.through(repartition, inner.is_table(), to, part);
                let below = self.parts;
                self.parts += 1;
                let at = self.step(StepAction::Repartition(writer), None, below);
                self.add_node(inner, Some((at, JoinSide::Left)), below);
                at
            }
            PlanNode::JoinStreams(left, right, join) => {
                self.add_join(StepAction::JoinStreams(*join), left, right, to, part)
            }
            PlanNode::Lookup(left, right, layout) => {
                self.add_join(StepAction::Lookup(*layout), left, right, to, part)
            }
            PlanNode::JoinTables(left, right, layout) => {
                self.add_join(StepAction::JoinTables(*layout), left, right, to, part)
            }
            PlanNode::JoinForeign(left, right, join) => self.foreign(left, right, join, to, part),
        }
    }

    /// Adds a repartition topic as the input of the step `to`, and returns the writer for that topic.
    fn through(
        &mut self,
        repartition: &Repartition,
        is_table: bool,
        to: Option<(usize, JoinSide)>,
        part: usize,
    ) -> RepartitionWriter {
        let number = self.repartitions.len();
        self.repartitions.push(repartition.clone());
        self.inputs.push(TopologyInput {
            is_table,
            reader: RecordReader::Repartition,
            from: InputOrigin::Repartition(number),
            part,
            to,
        });
        let mut writer = RepartitionWriter::new(number, repartition);
        // CREATE OR REPLACE cannot change these columns, nor put a step between the topic and the aggregate.
        if let Some(StepAction::Aggregate(aggregation)) = to.map(|(at, _)| &self.steps[at].action) {
            writer.feeds_aggregate = true;
            let arguments = aggregation.calls.iter().flat_map(|call| &call.arguments);
            writer.used_columns = (!is_table).then(|| arguments.flat_map(CompiledExpr::columns).collect());
        }
        writer
    }

    fn foreign(
        &mut self,
        left: &PlanNode,
        right: &PlanNode,
        join: &ForeignKeyJoin,
        to: Option<(usize, JoinSide)>,
        part: usize,
    ) -> usize {
        let below = self.parts;
        self.parts += 1;
        let resolve = self.step(StepAction::Resolve(join.layout), to, part);
        let response = self.through(&join.response, true, Some((resolve, JoinSide::Right)), part);
        let responses = RepartitionWriter::new(response.repartition, &join.response);
        let respond = self.step(StepAction::Respond(response), None, below);
        let subscription = self.through(&join.subscription, true, Some((respond, JoinSide::Left)), below);
        let subscribe = StepAction::Subscribe(Box::new(Subscriber {
            foreign: join.foreign.clone(),
            subscriptions: subscription,
            responses,
        }));
        let subscribe = self.step(subscribe, Some((resolve, JoinSide::Left)), part);
        let left = self.add_node(left, Some((subscribe, JoinSide::Left)), part);
        let right = self.add_node(right, Some((respond, JoinSide::Right)), below);
        self.steps[resolve].kept = [left, subscribe].map(|at| self.steps[at].slot);
        self.steps[respond].kept = [left, right].map(|at| self.steps[at].slot);
        resolve
    }

    fn add_join(
        &mut self,
        action: StepAction,
        left: &PlanNode,
        right: &PlanNode,
        to: Option<(usize, JoinSide)>,
        part: usize,
    ) -> usize {
        let at = self.step(action, to, part);
        let left = self.add_node(left, Some((at, JoinSide::Left)), part);
        let right = self.add_node(right, Some((at, JoinSide::Right)), part);
        self.steps[at].kept = [left, right].map(|at| self.steps[at].slot);
        at
    }

    /// Returns the SQL clause on whose account rows with this null key are dropped, by this step or by the step after
    /// its repartition topic.
    pub(super) fn dropped_by(&self, step: &Step, side: JoinSide, key: &[Value]) -> Option<&'static str> {
        match &step.action {
            StepAction::Aggregate(_) => Some("GROUP BY"),
            StepAction::Lookup(_) if side == JoinSide::Right => None,
            StepAction::Lookup(layout) if layout.is_outer(side) => None,
            StepAction::JoinStreams(join) if join.layout.is_outer(side) => None,
            StepAction::JoinStreams(_) | StepAction::Lookup(_) => {
                key.iter().all(Value::is_null).then_some("JOIN")
            }
            StepAction::Repartition(writer) => {
                let (at, side) = self.inputs[self.reader_of(writer.repartition)?].to?;
                self.dropped_by(&self.steps[at], side, key)
            }
            _ => None,
        }
    }

    /// Whether the query has a GROUP BY.
    pub(crate) fn groups_rows(&self) -> bool {
        self.steps.iter().any(|step| step.action.takes_group_key())
    }

    /// The topics of the tables whose rows outlast their records. A topic that is also read as a stream is not among them,
    /// since the stream would get those rows too.
    pub(crate) fn lasting_table_topics(&self) -> impl Iterator<Item = &str> {
        let sources = || self.inputs.iter().filter_map(|input| input.from.source());
        let topics = sources().map(|source| source.topic.as_str());
        topics.filter(move |topic| sources().all(|source| source.topic != *topic || source.keeps_rows()))
    }

    /// Whether a sub-topology has a stateful step, or a reorder buffer.
    pub(crate) fn has_state(&self, part: usize) -> bool {
        self.steps
            .iter()
            .any(|step| step.part == part && step.action.has_state())
            || self.reads_repartition(part)
    }
}
