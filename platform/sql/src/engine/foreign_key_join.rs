//! Joins of two tables in which a column of the left one is the key of the right one (KIP-213).
//!
//! A task of the left table sends a *subscription* to the task with the right key. That task looks up the right row,
//! now and after each change, and sends a *response* back. The left row may have changed by then, so its task keeps each
//! replaced *version* until a later one has a response. Responses in the order of time thus give every result of the
//! past, and responses in any other order give the right last result.
//!
//! ```text
//! subscription    key: right key    row: left key, and the hash of the left row or NULL to unsubscribe
//! response        key: left key     row: the hash and the right row; for a deletion, NULL and the deletion's number
//!
//! subscriptions   right key, left key        hash of the left row
//! versions        left key                   id of the newest version that is kept: a hash, or a deletion's number
//!                 left key, id               id of the version before it, and the row or NULL
//! results         left key                   the last result
//! ```

use super::backlog::DeferredRow;
use super::event::{InputRecord, JoinSide, RowEvent};
use super::read::read_repartitioned;
use super::state::{
    StateStore, encode_timed_row, entry_key, key_bytes, prefix_end, row_to_struct, struct_to_row, time_bytes,
};
use super::stateless::project_row;
use super::step_context::StepContext;
use super::topology::{Step, StepAction, Topology};
use super::write::RepartitionWriter;
use crate::catalog::DataSource;
use crate::expression::CompiledExpr;
use crate::language::JoinKind;
use crate::plan::JoinLayout;
use crate::value::{Row, Value, decode_row, encode_row};

/// The step that gets the changes of the left table.
#[derive(Debug)]
pub(super) struct Subscriber {
    pub foreign: CompiledExpr,
    pub subscriptions: RepartitionWriter,
    pub responses: RepartitionWriter,
}

/// The indexes of the inputs that a join by a foreign key has beside its right table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ForeignKeyInputs {
    pub left: usize,
    pub subscriptions: usize,
    pub responses: usize,
}

impl Topology {
    /// A query has at most one join by a foreign key.
    pub(crate) fn foreign_key_inputs(&self) -> Option<ForeignKeyInputs> {
        self.inputs.iter().enumerate().find_map(|(left, input)| {
            let mut path = std::iter::successors(input.to, |(at, _)| self.steps[*at].to);
            let subscriber = path.find_map(|(at, _)| match &self.steps[at].action {
                StepAction::Subscribe(subscriber) => Some(subscriber),
                _ => None,
            })?;
            Some(ForeignKeyInputs {
                left,
                subscriptions: self.reader_of(subscriber.subscriptions.repartition)?,
                responses: self.reader_of(subscriber.responses.repartition)?,
            })
        })
    }

    /// Both tables of a join by a foreign key, if it reads them in place from one topic. One task then has all steps, and
    /// cannot wait for its own subscriptions. So the result has every version only if both tables are repartitioned.
    pub(crate) fn foreign_key_sides_in_one_topic(&self) -> Vec<&DataSource> {
        let in_place = (0..self.inputs.len()).filter(|at| self.reads_by_key(*at));
        let sides: Vec<_> = in_place.filter_map(|at| self.inputs[at].from.source()).collect();
        match sides[..] {
            [left, right] if left.topic == right.topic && self.foreign_key_inputs().is_some() => sides,
            _ => Vec::new(),
        }
    }
}

/// The key of the left row that has sent a subscription.
pub(crate) fn subscriber_of(subscription: &InputRecord) -> Option<Vec<u8>> {
    Some(encode_row(read_repartitioned(subscription)?.row?.get(..1)?))
}

/// The key and the hash of the left row that a response is for.
pub(crate) fn version_of(response: &InputRecord) -> Option<Vec<u8>> {
    let RowEvent { key, row, .. } = read_repartitioned(response)?;
    Some(encode_row(&[&key?, row?.get(..1)?].concat()))
}

fn hash(row: &[Value]) -> i64 {
    let bytes = encode_row(row);
    let hash = bytes.iter().fold(0xcbf2_9ce4_8422_2325u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3)
    });
    hash.cast_signed()
}

/// The replaced versions of one left row, as a list from the newest to the oldest.
struct VersionList {
    head_key: Vec<u8>,
}

struct Version {
    older_id: Option<i64>,
    /// `None` for a deletion.
    row: Option<Row>,
}

impl VersionList {
    fn new(slot: usize, key: &[Value]) -> VersionList {
        VersionList {
            head_key: entry_key(slot, &key_bytes(key, None)),
        }
    }

    fn push(&self, id: i64, row: Option<&[Value]>, state: &mut dyn StateStore) {
        let older_id = self.newest_id(state).map_or(Value::Null, Value::BigInt);
        let version = [older_id, row.map_or(Value::Null, row_to_struct)];
        state.put(self.key_of(id), Some(encode_row(&version)));
        state.put(self.head_key.clone(), Some(encode_row(&[Value::BigInt(id)])));
    }

    fn get(&self, id: i64, state: &mut dyn StateStore) -> Option<Version> {
        let version = decode_row(&state.get(&self.key_of(id))?)?;
        Some(Version {
            older_id: version.first()?.as_i64(),
            row: struct_to_row(version.get(1)?),
        })
    }

    fn newest_id(&self, state: &mut dyn StateStore) -> Option<i64> {
        decode_row(&state.get(&self.head_key)?)?.first()?.as_i64()
    }

    /// Removes a version and all older ones, so that their responses have no effect any more.
    fn remove_from(&self, mut next_id: Option<i64>, state: &mut dyn StateStore) {
        if next_id.is_some() && next_id == self.newest_id(state) {
            state.put(self.head_key.clone(), None);
        }
        while let Some(id) = next_id
            && let Some(version) = self.get(id, state)
        {
            state.put(self.key_of(id), None);
            next_id = version.older_id;
        }
    }

    fn key_of(&self, id: i64) -> Vec<u8> {
        [&self.head_key[..], &time_bytes(id)].concat()
    }
}

/// Handles a change of the left table. If there is no right row to look up, the task sends the response itself, so that
/// the result still takes its place among the others.
pub(super) fn subscribe(slot: usize, subscriber: &Subscriber, event: &RowEvent, ctx: &mut StepContext<'_>) {
    let Some(key) = &event.key else { return };
    let before = event.before.as_ref().and_then(Option::as_ref);
    let mut foreign_key = |row: Option<&Row>| {
        project_row(row?, std::slice::from_ref(&subscriber.foreign), ctx)
            .pop()
            .filter(|value| !value.is_null())
    };
    let now = foreign_key(event.row.as_ref());
    let earlier = foreign_key(before);
    let message = |key: Row, row: [Value; 2]| RowEvent {
        key: Some(key),
        row: Some(row.into()),
        before: None,
        headers: event.headers.clone(),
        ..*event
    };
    let subscription = |right_key: Value, hash: Value| message(vec![right_key], [row_to_struct(key), hash]);
    let versions = VersionList::new(slot, key);
    if let Some(before) = before {
        versions.push(hash(before), Some(before), ctx.state);
    }
    if let Some(earlier) = earlier.filter(|earlier| now.as_ref() != Some(earlier)) {
        let unsubscribe = subscription(earlier, Value::Null);
        subscriber.subscriptions.through(&unsubscribe, ctx.outputs);
    }
    let response = match (&event.row, now) {
        (Some(row), Some(now)) => {
            let subscribe = subscription(now, Value::BigInt(hash(row)));
            subscriber.subscriptions.through(&subscribe, ctx.outputs);
            return;
        }
        (Some(row), None) => [Value::BigInt(hash(row)), Value::Null],
        (None, _) if before.is_some() => {
            let number = ctx.progress[slot].next();
            versions.push(number, None, ctx.state);
            [Value::Null, Value::BigInt(number)]
        }
        (None, _) => return,
    };
    subscriber
        .responses
        .through(&message(key.clone(), response), ctx.outputs);
}

/// Handles a subscription, or a change of the right table, in the task with the right row.
pub(super) fn respond(
    step: &Step,
    writer: &RepartitionWriter,
    input: DeferredRow,
    ctx: &mut StepContext<'_>,
) {
    let event = &input.event;
    let Some(right_key) = &event.key else { return };
    let right_key = key_bytes(right_key, None);
    let prefix = entry_key(step.slot, &right_key);
    let response = |left_key: Row, hash: Value, right: Value, timestamp: i64| RowEvent {
        key: Some(left_key),
        window: None,
        row: Some(vec![hash, right]),
        before: None,
        timestamp,
        headers: event.headers.clone(),
    };
    if input.side == JoinSide::Left {
        let Some([left_key, hash]) = event.row.as_deref() else {
            return;
        };
        let Some(left_key) = struct_to_row(left_key) else {
            return;
        };
        let stored = [prefix, encode_row(&left_key)].concat();
        if hash.is_null() {
            ctx.state.put(stored, None);
            return;
        }
        ctx.state
            .put(stored, Some(encode_row(std::slice::from_ref(hash))));
        let found = ctx.state.get(&entry_key(step.kept[1], &right_key));
        let found = found.and_then(|bytes| decode_row(&bytes)).unwrap_or_default();
        let time = found.first().and_then(Value::as_i64).unwrap_or(i64::MIN);
        let right = found.get(1..).map_or(Value::Null, row_to_struct);
        writer.through(
            &response(left_key, hash.clone(), right, event.timestamp.max(time)),
            ctx.outputs,
        );
        return;
    }
    let right = event.row.as_deref().map_or(Value::Null, row_to_struct);
    let from = input.next_match.as_ref().unwrap_or(&prefix);
    let next_match = ctx.scan_until_full(from, &prefix_end(&prefix), |ctx, key, value| {
        if let Some((left_key, mut hash)) = decode_row(&key[prefix.len()..]).zip(decode_row(value)) {
            let hash = hash.pop().unwrap_or_default();
            let bytes = writer.through(
                &response(left_key, hash, right.clone(), event.timestamp),
                ctx.outputs,
            );
            ctx.meter.add(bytes);
        }
    });
    if next_match.is_some() {
        ctx.backlogs[step.slot].push_front(&DeferredRow { next_match, ..input }, ctx.state);
    }
}

/// Handles a response in the task with the left row.
pub(super) fn resolve(
    step: &Step,
    layout: &JoinLayout,
    event: RowEvent,
    state: &mut dyn StateStore,
) -> Option<RowEvent> {
    let key = event.key.as_ref()?;
    let [table_slot, versions_slot] = step.kept;
    let versions = VersionList::new(versions_slot, key);
    let stored_key = |slot| entry_key(slot, &key_bytes(key, None));
    let [subscribed, found] = event.row.as_deref()? else {
        return None;
    };
    let is_deletion = subscribed.is_null();
    let left = if is_deletion {
        let number = found.as_i64()?;
        versions.get(number, state)?;
        versions.remove_from(Some(number), state);
        None
    } else {
        let id = subscribed.as_i64()?;
        let version = match stored_row(&stored_key(table_slot), state).filter(|row| hash(row) == id) {
            Some(current) => Version {
                older_id: versions.newest_id(state),
                row: Some(current),
            },
            None => versions.get(id, state)?,
        };
        versions.remove_from(version.older_id, state);
        version.row
    };
    let right = struct_to_row(found);
    let row = left
        .filter(|_| right.is_some() || layout.kind == JoinKind::Left)
        .map(|mut left| {
            left.extend(right.unwrap_or_else(|| vec![Value::Null; layout.right]));
            left
        });
    let result_key = stored_key(step.slot);
    let last = stored_row(&result_key, state);
    // A deletion is passed on even if there was no result, as in ksqlDB.
    if row.is_none() && last.is_none() && !is_deletion {
        return None;
    }
    state.put(
        result_key,
        row.as_ref().map(|row| encode_timed_row(event.timestamp, row)),
    );
    Some(RowEvent {
        row,
        before: Some(last),
        ..event
    })
}

/// A stored row, without its timestamp.
fn stored_row(key: &[u8], state: &mut dyn StateStore) -> Option<Row> {
    let mut row = decode_row(&state.get(key)?).filter(|row| !row.is_empty())?;
    row.remove(0);
    Some(row)
}
