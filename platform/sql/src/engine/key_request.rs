//! [`KeyRequest`]: makes a task delete the rows that its state has for one key of the result, or write them again.

use super::event::{Headers, RowEvent, WindowBounds};
use super::state::{StateStore, prefix_end, slot_key, time_at};
use super::topology::{Step, StepAction, Topology};
use super::{Task, TaskResult, aggregate, join, suppress};
use crate::plan::Sink;
use crate::value::{Row, Value, decode_row, encode_parts};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum KeyAction {
    /// Removes the rows from the state, and writes tombstones for them.
    Delete,
    /// Writes the rows to the result's topic once more.
    Rewrite,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct KeyRequest {
    action: KeyAction,
    /// In the order of the state's keys.
    key: Row,
}

impl KeyRequest {
    /// `columns` are the values of the sink's key columns.
    pub(crate) fn new(action: KeyAction, sink: &Sink, columns: &[Value]) -> KeyRequest {
        let mut key = vec![Value::Null; sink.key_order.len()];
        for (at, value) in sink.key_order.iter().zip(columns) {
            key[*at] = value.clone();
        }
        KeyRequest { action, key }
    }

    /// A row with the name of the action, and then the key.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let action = match self.action {
            KeyAction::Delete => "delete",
            KeyAction::Rewrite => "rewrite",
        };
        encode_parts(&[Value::text(action)], &self.key)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<KeyRequest> {
        let row = decode_row(bytes)?;
        let (action, key) = row.split_first()?;
        let action = match action.as_text()? {
            "delete" => KeyAction::Delete,
            "rewrite" => KeyAction::Rewrite,
            _ => return None,
        };
        Some(KeyRequest {
            action,
            key: key.to_vec(),
        })
    }
}

impl Task {
    /// Carries out a request. The task must belong to the sub-topology that writes the result.
    pub(crate) fn apply_request(
        &mut self,
        request: &KeyRequest,
        now_ms: i64,
        state: &mut dyn StateStore,
    ) -> TaskResult {
        assert!(
            !self.is_unfinished(),
            "no earlier output may follow the request's"
        );
        let mut done = TaskResult::default();
        self.with_context(now_ms, state, &mut done, |topology, ctx| {
            let Some(step) = topology.step_with_result_rows() else {
                return;
            };
            let mut steps = topology.steps.iter();
            let suppression = steps.find(|step| matches!(step.action, StepAction::Final(_)));
            let key = &request.key;
            for (window, stored) in topology.entries_of(step, key, ctx.state) {
                if request.action == KeyAction::Delete {
                    ctx.state.put(slot_key(step.slot, key, window), None);
                }
                // The rows that wait for EMIT FINAL are not in the result yet.
                if let Some((suppression, window)) = suppression.zip(window) {
                    if request.action == KeyAction::Delete {
                        ctx.state
                            .put(suppress::buffer_key(suppression.slot, key, window), None);
                    }
                    continue;
                }
                let found = match &step.action {
                    StepAction::Aggregate(aggregation) => {
                        aggregate::stored_result(aggregation, key, window, &stored)
                    }
                    _ => join::decode_timed_row(&stored),
                };
                let Some((timestamp, row)) = found else { continue };
                // With the clock's time, a tombstone would count as later than the key's next rows in a backlog.
                let event = RowEvent {
                    key: Some(key.clone()),
                    window,
                    row: (request.action == KeyAction::Rewrite).then(|| row.clone()),
                    before: Some(Some(row)),
                    timestamp,
                    headers: Headers::default(),
                };
                topology.run_from(step.to, event, ctx);
            }
        });
        done
    }
}

impl Topology {
    /// The aggregate, or else the filter of a table. A step comes before those that give it rows.
    fn step_with_result_rows(&self) -> Option<&Step> {
        let mut steps = self.steps.iter();
        steps.find(|step| {
            matches!(
                step.action,
                StepAction::Aggregate(_) | StepAction::MaterializeMatching(_)
            )
        })
    }

    /// The values that a step has stored for a key, each with its window.
    fn entries_of(
        &self,
        step: &Step,
        key: &[Value],
        state: &mut dyn StateStore,
    ) -> Vec<(Option<WindowBounds>, Vec<u8>)> {
        let prefix = slot_key(step.slot, key, None);
        let mut entries = Vec::from_iter(state.get(&prefix).map(|stored| (None, stored)));
        let mut sources = self.inputs.iter().filter_map(|input| input.from.source());
        // After a scan, a store keeps its keys in order, which slows a query down that has no use for that.
        if step.action.retention_ms().is_some() || sources.any(|source| source.window.is_some()) {
            state.scan(&prefix, &prefix_end(&prefix), &mut |stored_key, stored| {
                let length = stored_key.len();
                if length == prefix.len() + 16 {
                    let window = time_at(stored_key, length).zip(time_at(stored_key, length - 8));
                    entries.push((window, stored.to_vec()));
                }
                true
            });
        }
        entries
    }
}
