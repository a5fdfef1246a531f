//! Steps without state: WHERE, SELECT, table functions and PARTITION BY.

use super::event::Event;
use super::work::Work;
use crate::expression::{Code, Context, Frame};
use crate::function::table;
use crate::value::{Row, Value};

/// The largest row that a SELECT may make, in bytes.
const ROW_BYTES_MAX: usize = 64 << 20;

fn frame<'a>(row: &'a [Value], context: &'a Context) -> Frame<'a> {
    Frame {
        row,
        parameters: &[],
        context,
    }
}

pub fn holds(row: &Row, code: &Code, work: &mut Work<'_>) -> bool {
    code.holds(&frame(row, work.context)).unwrap_or_else(|fault| {
        work.faults.push(fault);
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
        work.faults.push(fault);
        Value::Null
    };
    codes.iter().map(one).collect()
}

pub fn exploded(event: &Event, calls: &[table::Call], work: &mut Work<'_>, made: &mut Vec<Event>) {
    let Some(row) = &event.row else { return };
    let mut columns = Vec::new();
    for call in calls {
        let arguments = selected(row, &call.arguments, work);
        columns.push((call.form.run)(&arguments).unwrap_or_else(|fault| {
            work.faults.push(fault);
            Vec::new()
        }));
    }
    let longest = columns.iter().map(Vec::len).max().unwrap_or(0);
    for at in 0..longest {
        let more = columns
            .iter()
            .map(|column| column.get(at).cloned().unwrap_or_default());
        let row = row.iter().cloned().chain(more).collect();
        made.push(Event {
            row: Some(row),
            ..event.clone()
        });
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
