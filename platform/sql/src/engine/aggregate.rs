//! GROUP BY: a state for each key, or for each key and window.
//!
//! ```text
//! key     the record's key; then, with a window, its end and start as times
//! value   time of the latest row, then the state of each function
//! ```

use super::event::{Bounds, Event};
use super::flaw::Reason;
use super::rows::selected;
use super::state::{after, entry, key_bytes, time_at, time_bytes, timed};
use super::work::Work;
use crate::expression::Fault;
use crate::function::aggregate::{Call, Input, checked_decimal};
use crate::language::WindowShape;
use crate::plan::{Aggregation, Windows};
use crate::value::{Row, Value, decode_row};

/// The function states of a group, and the time of its latest row.
struct States {
    timestamp: i64,
    values: Vec<Value>,
}

impl States {
    fn decode(bytes: &[u8]) -> Option<States> {
        let mut values = decode_row(bytes)?;
        let timestamp = values.first()?.as_i64()?;
        values.remove(0);
        Some(States { timestamp, values })
    }

    fn start(aggregation: &Aggregation) -> States {
        States {
            timestamp: i64::MIN,
            values: aggregation
                .calls
                .iter()
                .map(|call| (call.steps.start)())
                .collect(),
        }
    }

    /// The group as a row.
    fn row(&self, aggregation: &Aggregation, key: &[Value], window: Option<Bounds>) -> Row {
        let results = aggregation.calls.iter().zip(&self.values);
        let results = results.map(|(call, state)| (call.steps.result)(state, &call.constants));
        let bounds = window.map(|(start, end)| [Value::BigInt(start), Value::BigInt(end)]);
        key.iter()
            .cloned()
            .chain(results)
            .chain(bounds.into_iter().flatten())
            .collect()
    }
}

/// The arguments of every function for a row.
fn arguments(calls: &[Call], row: &Row, work: &mut Work<'_>) -> Vec<Vec<Value>> {
    calls
        .iter()
        .map(|call| selected(row, &call.arguments, work))
        .collect()
}

fn add(
    calls: &[Call],
    states: &mut States,
    arguments: &[Vec<Value>],
    sequence: i64,
    undo: bool,
) -> Result<(), Fault> {
    for ((call, state), arguments) in calls.iter().zip(&mut states.values).zip(arguments) {
        let input = Input {
            arguments,
            constants: &call.constants,
            sequence,
        };
        let step = if undo {
            call.steps.undo.unwrap_or(call.steps.add)
        } else {
            call.steps.add
        };
        step(state, &input)?;
        if let Some(digits) = call.digits {
            checked_decimal(state, digits)?;
        }
    }
    Ok(())
}

pub(super) fn step(
    at: usize,
    aggregation: &Aggregation,
    mut event: Event,
    work: &mut Work<'_>,
    made: &mut Vec<Event>,
) {
    let known = event.key.take().filter(|key| !key.iter().any(Value::is_null));
    let Some(key) = known else { return };
    if aggregation.from_table {
        return table(at, aggregation, key, event, work, made);
    }
    let Some(row) = &event.row else { return };
    let arguments = arguments(&aggregation.calls, row, work);
    let sequence = work.progress[at].next();
    let one = One {
        at,
        aggregation,
        key: &key,
        arguments: &arguments,
        sequence,
        event: &event,
    };
    match aggregation.window {
        None => one.group(event.window, work, made),
        Some(window) => match window.shape {
            WindowShape::Session { gap_ms } => one.session(window, gap_ms, work, made),
            WindowShape::Tumbling { size_ms } => one.windows(window, size_ms, size_ms, work, made),
            WindowShape::Hopping { size_ms, advance_ms } => {
                one.windows(window, size_ms, advance_ms, work, made)
            }
        },
    }
}

fn table(
    at: usize,
    aggregation: &Aggregation,
    key: Vec<Value>,
    event: Event,
    work: &mut Work<'_>,
    made: &mut Vec<Event>,
) {
    let stored = entry(at, &key_bytes(&key, None));
    let known = work.state.get(&stored).and_then(|bytes| States::decode(&bytes));
    let before = event.before.clone().flatten();
    if event.row.is_none() && before.is_none() {
        return;
    }
    let earlier = known.as_ref().map(|states| states.row(aggregation, &key, None));
    let mut states = known.unwrap_or_else(|| States::start(aggregation));
    for (row, undo) in [(&before, true), (&event.row, false)] {
        let Some(row) = row else { continue };
        let arguments = arguments(&aggregation.calls, row, work);
        if let Err(fault) = add(&aggregation.calls, &mut states, &arguments, 0, undo) {
            work.faults.push(Reason::Expression.with(fault));
            return;
        }
    }
    states.timestamp = states.timestamp.max(event.timestamp);
    work.state
        .put(stored, Some(timed(states.timestamp, &states.values)));
    made.push(Event {
        row: Some(states.row(aggregation, &key, None)),
        before: Some(earlier),
        timestamp: states.timestamp,
        key: Some(key),
        ..event
    });
}

/// A row that is being added to its groups.
struct One<'a> {
    at: usize,
    aggregation: &'a Aggregation,
    key: &'a [Value],
    arguments: &'a [Vec<Value>],
    sequence: i64,
    event: &'a Event,
}

impl One<'_> {
    /// Adds the row to the group of its key and window.
    fn group(&self, window: Option<Bounds>, work: &mut Work<'_>, made: &mut Vec<Event>) {
        let stored = entry(self.at, &key_bytes(self.key, window));
        let known = work.state.get(&stored).and_then(|bytes| States::decode(&bytes));
        let before = known
            .as_ref()
            .map(|states| states.row(self.aggregation, self.key, window));
        let mut states = known.unwrap_or_else(|| States::start(self.aggregation));
        if let Err(fault) = add(
            &self.aggregation.calls,
            &mut states,
            self.arguments,
            self.sequence,
            false,
        ) {
            work.faults.push(Reason::Expression.with(fault));
            return;
        }
        states.timestamp = states.timestamp.max(self.event.timestamp);
        work.state
            .put(stored, Some(timed(states.timestamp, &states.values)));
        self.give(window, Some(&states), before, states.timestamp, made);
    }

    fn give(
        &self,
        window: Option<Bounds>,
        states: Option<&States>,
        before: Option<Row>,
        timestamp: i64,
        made: &mut Vec<Event>,
    ) {
        made.push(Event {
            key: Some(self.key.to_vec()),
            window,
            row: states.map(|states| states.row(self.aggregation, self.key, window)),
            before: Some(before),
            timestamp,
            headers: self.event.headers.clone(),
        });
    }

    fn windows(&self, windows: Windows, size: i64, advance: i64, work: &mut Work<'_>, made: &mut Vec<Event>) {
        let timestamp = self.event.timestamp;
        let time = work.progress[self.at].advance(timestamp);
        let closed = time.saturating_sub(windows.grace_ms);
        let first = (timestamp - size + advance).max(0) / advance * advance;
        // A record may have the last timestamp there is.
        let next = |start: &i64| start.checked_add(advance);
        let starts = std::iter::successors(Some(first), next);
        for start in starts.take_while(|start| *start <= timestamp) {
            let end = start.saturating_add(size);
            if end > closed {
                self.group(Some((start, end)), work, made);
            } else {
                work.faults.push(Reason::Late.with(format!(
                    "Skipping record for expired window. timestamp=[{timestamp}] window=[{start},{end}) expiration=[{closed}] streamTime=[{time}]"
                )));
            }
        }
    }

    /// Merges the row with every session that is close enough.
    fn session(&self, windows: Windows, gap: i64, work: &mut Work<'_>, made: &mut Vec<Event>) {
        let timestamp = self.event.timestamp;
        let time = work.progress[self.at].advance(timestamp);
        let prefix = entry(self.at, &key_bytes(self.key, None));
        let mut from = prefix.clone();
        // A closed session stays closed, whether it has been swept or not.
        let closed = time.saturating_sub(windows.grace_ms).saturating_sub(gap);
        from.extend_from_slice(&time_bytes(timestamp.saturating_sub(gap).max(closed)));
        let mut near = Vec::new();
        work.state.scan(&from, &after(&prefix), &mut |key, value| {
            let end = time_at(key, key.len().saturating_sub(8));
            let bounds = time_at(key, key.len()).zip(end);
            if let (Some(bounds), Some(states)) = (bounds, States::decode(value))
                && key.len() == prefix.len() + 16
                && bounds.0 <= timestamp.saturating_add(gap)
            {
                near.push((bounds, states));
            }
            true
        });
        let mut window = (timestamp, timestamp);
        let mut all: Option<States> = None;
        for ((start, end), states) in &near {
            window = (window.0.min(*start), window.1.max(*end));
            all = Some(match all {
                None => States {
                    timestamp: states.timestamp,
                    values: states.values.clone(),
                },
                Some(all) => self.merged(&all, states),
            });
        }
        if window.1 < closed {
            work.faults.push(Reason::Late.with(format!(
                "Skipping record for expired window. timestamp=[{timestamp}] window=[{},{}] expiration=[{closed}] streamTime=[{time}]",
                window.0, window.1
            )));
            return;
        }
        let mut states = all.unwrap_or_else(|| States::start(self.aggregation));
        if let Err(fault) = add(
            &self.aggregation.calls,
            &mut states,
            self.arguments,
            self.sequence,
            false,
        ) {
            work.faults.push(Reason::Expression.with(fault));
            return;
        }
        let mut same = None;
        for (bounds, states) in near {
            let row = states.row(self.aggregation, self.key, Some(bounds));
            if window == (timestamp, timestamp) {
                same = Some(row);
                continue;
            }
            work.state
                .put(entry(self.at, &key_bytes(self.key, Some(bounds))), None);
            self.give(Some(bounds), None, Some(row), bounds.1, made);
        }
        let stored = entry(self.at, &key_bytes(self.key, Some(window)));
        work.state.put(stored, Some(timed(window.1, &states.values)));
        self.give(Some(window), Some(&states), same, window.1, made);
    }

    fn merged(&self, a: &States, b: &States) -> States {
        let calls = self.aggregation.calls.iter();
        let values = calls.zip(a.values.iter().zip(&b.values));
        let values = values.map(|(call, (a, b))| (call.steps.merge)(a, b, &call.constants));
        States {
            timestamp: a.timestamp.max(b.timestamp),
            values: values.collect(),
        }
    }
}
