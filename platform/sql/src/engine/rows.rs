//! Steps without state: WHERE, SELECT, table functions and PARTITION BY.

use super::event::Event;
use super::flaw::Reason;
use super::work::Work;
use crate::expression::{Code, Context, Frame};
use crate::function::table;
use crate::value::{Row, Value};

/// The largest row that a SELECT may make, in bytes.
const ROW_BYTES_MAX: usize = 64 << 20;

/// Table functions make no more rows once the steps have made this many bytes of rows for one record.
const MADE_BYTES_MAX: usize = 256 << 20;

fn frame<'a>(row: &'a [Value], context: &'a Context) -> Frame<'a> {
    Frame {
        row,
        parameters: &[],
        context,
    }
}

pub fn holds(row: &Row, code: &Code, work: &mut Work<'_>) -> bool {
    code.holds(&frame(row, work.context)).unwrap_or_else(|fault| {
        work.faults.push(Reason::Expression.with(fault));
        false
    })
}

pub fn filtered(event: Event, code: &Code, work: &mut Work<'_>) -> Option<Event> {
    let now = event.row.as_ref().is_some_and(|row| holds(row, code, work));
    let Some(before) = &event.before else {
        return now.then_some(event);
    };
    let before = before.clone().filter(|row| holds(row, code, work));
    // A row that was never returned need not be withdrawn.
    (now || before.is_some()).then(|| Event {
        row: event.row.filter(|_| now),
        before: Some(before),
        ..event
    })
}

pub fn selected(row: &Row, codes: &[Code], work: &mut Work<'_>) -> Row {
    let frame = frame(row, work.context);
    let mut room = ROW_BYTES_MAX;
    let one = |code: &Code| {
        let fault = match code.run(&frame) {
            Ok(value) if value.fits(&mut room) => return value.into_owned(),
            Ok(_) => format!("the row has more than {} MiB", ROW_BYTES_MAX >> 20),
            Err(fault) => fault,
        };
        work.faults.push(Reason::Expression.with(fault));
        Value::Null
    };
    let row: Row = codes.iter().map(one).collect();
    work.made_bytes += (ROW_BYTES_MAX - room).max(size_of_val(&row[..]));
    row
}

/// Gives each row of the table functions to `pass`, until the record has made too much.
pub fn exploded(
    event: &Event,
    calls: &[table::Call],
    work: &mut Work<'_>,
    mut pass: impl FnMut(Event, &mut Work<'_>),
) {
    let Some(row) = &event.row else { return };
    let has_room = |work: &mut Work<'_>| {
        let has_room = work.made_bytes <= MADE_BYTES_MAX;
        if !has_room {
            let mib = MADE_BYTES_MAX >> 20;
            work.faults.push(Reason::TooLarge.with(format!(
                "Skipping rows: those of one record have more than {mib} MiB"
            )));
        }
        has_room
    };
    let mut columns = Vec::new();
    for call in calls {
        let arguments = selected(row, &call.arguments, work);
        if !has_room(work) {
            return;
        }
        let column = (call.form.run)(&arguments).unwrap_or_else(|fault| {
            work.faults.push(Reason::Expression.with(fault));
            Vec::new()
        });
        // CUBE_EXPLODE makes thousands of arrays from a short one.
        let inner = |value: &Value| match value {
            Value::Array(elements) => size_of_val(&**elements),
            _ => 0,
        };
        work.made_bytes += column.iter().map(inner).sum::<usize>();
        columns.push(column);
    }
    let longest = columns.iter().map(Vec::len).max().unwrap_or(0);
    for at in 0..longest {
        if !has_room(work) {
            return;
        }
        let more = columns
            .iter()
            .map(|column| column.get(at).cloned().unwrap_or_default());
        let row: Row = row.iter().cloned().chain(more).collect();
        work.made_bytes += size_of_val(&row[..]);
        let event = Event {
            key: event.key.clone(),
            row: Some(row),
            before: event.before.clone(),
            headers: event.headers.clone(),
            ..*event
        };
        pass(event, work);
    }
}

pub fn rekeyed(event: Event, codes: &[Code], work: &mut Work<'_>, made: &mut Vec<Event>) {
    let mut key = |row: &Option<Row>| row.as_ref().map(|row| selected(row, codes, work));
    let Some(before) = &event.before else {
        // A stream's record without a value still has the columns of its key.
        let key = match &event.row {
            _ if codes.is_empty() => None,
            None => {
                let known = event.key.clone().unwrap_or_default();
                let one = |code: &Code| match code.width() > known.len() {
                    true => Value::Null,
                    false => selected(&known, std::slice::from_ref(code), work).remove(0),
                };
                Some(codes.iter().map(one).collect())
            }
            row => key(row),
        };
        made.push(Event { key, ..event });
        return;
    };
    let now = key(&event.row);
    let earlier = key(before);
    if now == earlier || earlier.is_none() || now.is_none() {
        let key = now.or(earlier);
        made.push(Event { key, ..event });
        return;
    }
    // The row leaves its old group, then joins the new one.
    made.push(Event {
        key: earlier,
        row: None,
        ..event.clone()
    });
    made.push(Event {
        key: now,
        before: Some(None),
        ..event
    });
}
