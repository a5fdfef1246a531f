//! One record of CSV, with the quoting of Apache Commons CSV, which ksqlDB uses.

use crate::meter::{charge_items, charge_push};

/// The fields of the first line. A byte order mark is skipped.
///
/// # Errors
/// If the bytes are not UTF-8, or a quote is not closed.
pub fn split(bytes: &[u8], delimiter: char) -> Result<Vec<String>, String> {
    let line = std::str::from_utf8(bytes).map_err(|_| "no UTF-8".to_owned())?;
    // A field grows by doubling.
    charge_items::<u8>(2 * line.len())?;
    let mut fields = vec![String::new()];
    let mut chars = line.trim_start_matches('\u{feff}').chars().peekable();
    let mut quoted = false;
    let mut begins = true;
    while let Some(c) = chars.next() {
        let field = fields.last_mut().expect("there is always a field");
        match c {
            '"' if quoted && chars.next_if_eq(&'"').is_some() => field.push('"'),
            '"' if quoted => quoted = false,
            '"' if begins => quoted = true,
            c if c == delimiter && !quoted => {
                charge_push(&fields)?;
                fields.push(String::new());
                begins = true;
                continue;
            }
            '\r' | '\n' if !quoted => break,
            c => field.push(c),
        }
        begins = false;
    }
    if quoted {
        Err("a quote that is not closed".to_owned())
    } else {
        Ok(fields)
    }
}

/// Joins fields to a line, without a line terminator. `None` is an empty field that is never quoted.
pub fn join(fields: impl Iterator<Item = Option<String>>, delimiter: char) -> String {
    let mut out = String::new();
    for (at, field) in fields.enumerate() {
        if at > 0 {
            out.push(delimiter);
        }
        match field {
            Some(field) if needs_quotes(&field, at == 0, delimiter) => {
                out.push('"');
                out.push_str(&field.replace('"', "\"\""));
                out.push('"');
            }
            Some(field) => out.push_str(&field),
            None => {}
        }
    }
    out
}

fn needs_quotes(field: &str, first: bool, delimiter: char) -> bool {
    let Some(begins) = field.chars().next() else {
        return first;
    };
    (first && !begins.is_ascii_alphanumeric())
        || begins <= '#'
        || field.contains(['\n', '\r', '"', delimiter])
        || field.ends_with(|last| last <= ' ')
}
