//! Steps without state: WHERE, SELECT, table functions and PARTITION BY.

use super::event::RowEvent;
use super::record_error::RecordErrorKind;
use super::step_context::StepContext;
use crate::expression::{CompiledExpr, EvalContext, EvalFrame};
use crate::function::table;
use crate::value::{Row, Value};

/// The largest row that a SELECT may make, in bytes.
const ROW_BYTES_MAX: usize = 64 << 20;

/// Table functions stop producing rows once the steps have produced this many bytes of rows for one record.
const PRODUCED_BYTES_MAX: usize = 256 << 20;

fn frame<'a>(row: &'a [Value], context: &'a EvalContext) -> EvalFrame<'a> {
    EvalFrame {
        row,
        parameters: &[],
        context,
    }
}

pub(crate) fn evaluate_condition(row: &Row, code: &CompiledExpr, ctx: &mut StepContext<'_>) -> bool {
    code.holds(&frame(row, ctx.context)).unwrap_or_else(|error| {
        ctx.faults.push(RecordErrorKind::Expression.with(error));
        false
    })
}

pub(crate) fn filter_event(
    event: RowEvent,
    code: &CompiledExpr,
    ctx: &mut StepContext<'_>,
) -> Option<RowEvent> {
    let now = event
        .row
        .as_ref()
        .is_some_and(|row| evaluate_condition(row, code, ctx));
    let Some(before) = &event.before else {
        return now.then_some(event);
    };
    let before = before.clone().filter(|row| evaluate_condition(row, code, ctx));
    // A row that was never emitted needs no tombstone.
    (now || before.is_some()).then(|| RowEvent {
        row: event.row.filter(|_| now),
        before: Some(before),
        ..event
    })
}

pub(crate) fn project_row(row: &Row, codes: &[CompiledExpr], ctx: &mut StepContext<'_>) -> Row {
    let frame = frame(row, ctx.context);
    let mut budget = ROW_BYTES_MAX;
    let one = |code: &CompiledExpr| {
        let before = budget;
        let error = match code.run(&frame) {
            Ok(value) if value.fits(&mut budget) => {
                return match ctx.meter.add(before - budget) {
                    true => value.into_owned(),
                    false => Value::Null,
                };
            }
            Ok(_) => format!("the row has more than {} MiB", ROW_BYTES_MAX >> 20),
            Err(error) => error,
        };
        ctx.faults.push(RecordErrorKind::Expression.with(error));
        Value::Null
    };
    let row: Row = codes.iter().map(one).collect();
    ctx.produced_bytes += (ROW_BYTES_MAX - budget).max(size_of_val(&row[..]));
    row
}

/// Calls `pass` with each row that the table functions produce, until the output for this record reaches its size
/// limit.
pub(crate) fn explode(
    event: &RowEvent,
    calls: &[table::TableFunctionCall],
    ctx: &mut StepContext<'_>,
    mut pass: impl FnMut(RowEvent, &mut StepContext<'_>),
) {
    let Some(row) = &event.row else { return };
    let has_capacity = |ctx: &mut StepContext<'_>| {
        let has_capacity = ctx.produced_bytes <= PRODUCED_BYTES_MAX;
        if !has_capacity {
            let mib = PRODUCED_BYTES_MAX >> 20;
            ctx.faults.push(RecordErrorKind::TooLarge.with(format!(
                "Skipping rows: those of one record have more than {mib} MiB"
            )));
        }
        has_capacity && ctx.meter.failure.is_none()
    };
    let mut columns = Vec::new();
    for call in calls {
        let arguments = project_row(row, &call.arguments, ctx);
        if !has_capacity(ctx) {
            return;
        }
        let column = (call.form.run)(&arguments).unwrap_or_else(|error| {
            ctx.faults.push(RecordErrorKind::Expression.with(error));
            Vec::new()
        });
        // CUBE_EXPLODE makes thousands of arrays from a short one.
        let inner = |value: &Value| match value {
            Value::Array(elements) => size_of_val(&**elements),
            _ => 0,
        };
        ctx.produced_bytes += column.iter().map(inner).sum::<usize>();
        columns.push(column);
    }
    let longest = columns.iter().map(Vec::len).max().unwrap_or(0);
    for at in 0..longest {
        if !has_capacity(ctx) {
            return;
        }
        let more = columns
            .iter()
            .map(|column| column.get(at).cloned().unwrap_or_default());
        let row: Row = row.iter().cloned().chain(more).collect();
        ctx.produced_bytes += size_of_val(&row[..]);
        let event = RowEvent {
            key: event.key.clone(),
            row: Some(row),
            before: event.before.clone(),
            headers: event.headers.clone(),
            ..*event
        };
        pass(event, ctx);
    }
}

pub(crate) fn rekey(
    event: RowEvent,
    codes: &[CompiledExpr],
    ctx: &mut StepContext<'_>,
    emitted: &mut Vec<RowEvent>,
) {
    let mut key = |row: &Option<Row>| row.as_ref().map(|row| project_row(row, codes, ctx));
    let Some(before) = &event.before else {
        // A stream record with a null value still has its key columns.
        let key = match &event.row {
            _ if codes.is_empty() => None,
            None => {
                let known = event.key.clone().unwrap_or_default();
                let one = |code: &CompiledExpr| match code.width() > known.len() {
                    true => Value::Null,
                    false => project_row(&known, std::slice::from_ref(code), ctx).remove(0),
                };
                Some(codes.iter().map(one).collect())
            }
            row => key(row),
        };
        emitted.push(RowEvent { key, ..event });
        return;
    };
    let now = key(&event.row);
    let earlier = key(before);
    if now == earlier || earlier.is_none() || now.is_none() {
        let key = now.or(earlier);
        emitted.push(RowEvent { key, ..event });
        return;
    }
    // The row leaves its old group, then joins the new one.
    emitted.push(RowEvent {
        key: earlier,
        row: None,
        ..event.clone()
    });
    emitted.push(RowEvent {
        key: now,
        before: Some(None),
        ..event
    });
}
