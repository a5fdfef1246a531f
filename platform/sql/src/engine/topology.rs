//! [`Topology`]: a plan as a list of steps, each with its successor. It is divided into parts wherever records go
//! through a topic. All topics of a part have the same number of partitions.

use crate::catalog::Source;
use crate::expression::Code;
use crate::function::table;
use crate::language::SourceKind;
use crate::plan::{Aggregation, Closing, ForeignJoin, JoinLayout, Node, Repartition, StreamJoin};
use crate::value::Value;

use super::event::Side;
use super::read::Reader;
use super::state::time_at;
use super::write::ThroughWriter;

#[derive(Debug)]
pub struct Topology {
    pub(super) steps: Vec<Step>,
    pub inputs: Vec<Input>,
    /// The topics between the parts.
    pub repartitions: Vec<Repartition>,
    /// The number of parts.
    pub parts: usize,
}

/// An input topic.
#[derive(Debug)]
pub struct Input {
    pub from: From,
    /// The part that reads it.
    pub part: usize,
    pub(super) reader: Reader,
    pub(super) to: Option<(usize, Side)>,
}

/// The source of an input's records.
#[derive(Clone, Debug)]
pub enum From {
    Source(Box<Source>),
    Repartition(usize),
}

impl From {
    /// `None` for an internal topic.
    pub fn source(&self) -> Option<&Source> {
        match self {
            From::Source(source) => Some(source),
            From::Repartition(_) => None,
        }
    }

    pub fn is_table(&self) -> bool {
        matches!(self, From::Source(source) if source.kind == SourceKind::Table)
    }
}

#[derive(Debug)]
pub(super) struct Step {
    pub action: Action,
    pub to: Option<(usize, Side)>,
    pub part: usize,
    /// The first byte of its keys in the state. Only steps with state are numbered, from 1 on, so that a query can
    /// replace one with other filters.
    pub slot: usize,
    /// The slots of the tables that this step reads.
    pub kept: [usize; 2],
}

#[derive(Debug)]
pub(super) enum Action {
    Filter(Code),
    Select(Vec<Code>),
    Explode(Vec<table::Call>),
    Rekey(Vec<Code>),
    Through(ThroughWriter),
    Keep,
    KeepMatching(Code),
    Aggregate(Aggregation),
    Final(Closing),
    JoinStreams(StreamJoin),
    Lookup(JoinLayout),
    JoinTables(JoinLayout),
    /// The three steps of a join by a foreign key.
    Subscribe(Code, ThroughWriter),
    Respond(ThroughWriter),
    Resolve(JoinLayout),
}

impl Action {
    /// Whether it reads or writes state.
    pub fn has_state(&self) -> bool {
        !matches!(
            self,
            Action::Filter(_)
                | Action::Select(_)
                | Action::Explode(_)
                | Action::Rekey(_)
                | Action::Through(_)
        )
    }

    /// How long entries are kept, for steps whose entries expire.
    pub fn kept_ms(&self) -> Option<i64> {
        match self {
            Action::Aggregate(aggregation) => aggregation.window.map(|window| window.retention_ms),
            Action::JoinStreams(join) => Some(join.kept_ms()),
            _ => None,
        }
    }

    /// The time of an entry.
    pub fn time_of_entry(&self, key: &[u8]) -> Option<i64> {
        match self {
            // The start of the window is at the end; a session expires by its end.
            Action::Aggregate(aggregation) => {
                let session = matches!(
                    aggregation.window.map(|window| window.shape),
                    Some(crate::language::WindowShape::Session { .. })
                );
                time_at(key, key.len() - if session { 8 } else { 0 })
            }
            Action::JoinStreams(_) => super::join::time_of_entry(key),
            _ => None,
        }
    }
}

impl Topology {
    pub fn new(root: &Node) -> Topology {
        let mut topology = Topology {
            steps: Vec::new(),
            inputs: Vec::new(),
            repartitions: Vec::new(),
            parts: 1,
        };
        topology.lay(root, None, 0);
        topology.unite_readers();
        topology
    }

    /// Unites parts that read the same topic, as a group has one offset for each partition. One of them is left empty.
    fn unite_readers(&mut self) {
        for at in 0..self.inputs.len() {
            let From::Source(source) = &self.inputs[at].from else {
                continue;
            };
            let is_same =
                |input: &&Input| matches!(&input.from, From::Source(other) if other.topic == source.topic);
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

    fn step(&mut self, action: Action, to: Option<(usize, Side)>, part: usize) -> usize {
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

    /// Adds a node and all below it; returns the node's step.
    fn lay(&mut self, node: &Node, to: Option<(usize, Side)>, part: usize) -> usize {
        let one = |topology: &mut Topology, action, inner: &Node| {
            let at = topology.step(action, to, part);
            topology.lay(inner, Some((at, Side::Left)), part);
            at
        };
        match node {
            Node::Read(read) => {
                self.inputs.push(Input {
                    reader: Reader::source(read),
                    from: From::Source(Box::new(read.source.clone())),
                    part,
                    to,
                });
                0
            }
            Node::Keep(inner) => one(self, Action::Keep, inner),
            Node::KeepMatching(inner, code) => one(self, Action::KeepMatching(code.clone()), inner),
            Node::Filter(inner, code) => one(self, Action::Filter(code.clone()), inner),
            Node::Select(inner, codes) => one(self, Action::Select(codes.clone()), inner),
            Node::Explode(inner, calls) => one(self, Action::Explode(calls.clone()), inner),
            Node::Rekey(inner, codes) => one(self, Action::Rekey(codes.clone()), inner),
            Node::Aggregate(inner, aggregation) => {
                one(self, Action::Aggregate((**aggregation).clone()), inner)
            }
            Node::Final(inner, closing) => one(self, Action::Final(*closing), inner),
            Node::Repartition(inner, repartition) => {
                let writer = self.through(repartition, to, part);
                let below = self.parts;
                self.parts += 1;
                let at = self.step(Action::Through(writer), None, below);
                self.lay(inner, Some((at, Side::Left)), below);
                at
            }
            Node::JoinStreams(left, right, join) => {
                self.two(Action::JoinStreams(*join), left, right, to, part)
            }
            Node::Lookup(left, right, layout) => self.two(Action::Lookup(*layout), left, right, to, part),
            Node::JoinTables(left, right, layout) => {
                self.two(Action::JoinTables(*layout), left, right, to, part)
            }
            Node::JoinForeign(left, right, join) => self.foreign(left, right, join, to, part),
        }
    }

    /// Adds a topic in front of a step, and the step that writes to it.
    fn through(
        &mut self,
        repartition: &Repartition,
        to: Option<(usize, Side)>,
        part: usize,
    ) -> ThroughWriter {
        let number = self.repartitions.len();
        self.repartitions.push(repartition.clone());
        self.inputs.push(Input {
            reader: Reader::Through,
            from: From::Repartition(number),
            part,
            to,
        });
        ThroughWriter::new(number, repartition)
    }

    fn foreign(
        &mut self,
        left: &Node,
        right: &Node,
        join: &ForeignJoin,
        to: Option<(usize, Side)>,
        part: usize,
    ) -> usize {
        let below = self.parts;
        self.parts += 1;
        let resolve = self.step(Action::Resolve(join.layout), to, part);
        let response = self.through(&join.response, Some((resolve, Side::Right)), part);
        let respond = self.step(Action::Respond(response), None, below);
        let subscription = self.through(&join.subscription, Some((respond, Side::Left)), below);
        let subscribe = Action::Subscribe(join.foreign.clone(), subscription);
        let subscribe = self.step(subscribe, Some((resolve, Side::Left)), part);
        let left = self.lay(left, Some((subscribe, Side::Left)), part);
        let right = self.lay(right, Some((respond, Side::Right)), below);
        self.steps[resolve].kept = [left, right].map(|at| self.steps[at].slot);
        self.steps[respond].kept = [left, right].map(|at| self.steps[at].slot);
        resolve
    }

    fn two(
        &mut self,
        action: Action,
        left: &Node,
        right: &Node,
        to: Option<(usize, Side)>,
        part: usize,
    ) -> usize {
        let at = self.step(action, to, part);
        let left = self.lay(left, Some((at, Side::Left)), part);
        let right = self.lay(right, Some((at, Side::Right)), part);
        self.steps[at].kept = [left, right].map(|at| self.steps[at].slot);
        at
    }

    /// The clause for which a step, or the one behind its internal topic, drops rows with this key, which lacks a value.
    pub(super) fn dropped_by(&self, step: &Step, side: Side, key: &[Value]) -> Option<&'static str> {
        match &step.action {
            Action::Aggregate(_) => Some("GROUP BY"),
            Action::Lookup(_) if side == Side::Right => None,
            Action::JoinStreams(_) | Action::Lookup(_) => key.iter().all(Value::is_null).then_some("JOIN"),
            Action::Through(writer) => {
                let is_its =
                    |input: &&Input| matches!(input.from, From::Repartition(at) if at == writer.repartition);
                let (at, side) = self.inputs.iter().find(is_its)?.to?;
                self.dropped_by(&self.steps[at], side, key)
            }
            _ => None,
        }
    }

    /// Whether a part has state.
    pub fn remembers(&self, part: usize) -> bool {
        self.steps
            .iter()
            .any(|step| step.part == part && step.action.has_state())
    }
}
