//! DELIMITED: columns separated by commas or another character, with the same quoting as Apache Commons CSV, which
//! ksqlDB uses.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::Column;
use crate::expression::Fault;
use crate::types::Type;
use crate::value::{Row, Value, cast, text};

pub fn read(bytes: &[u8], columns: &[Column], delimiter: char) -> Result<Row, Fault> {
    let line = std::str::from_utf8(bytes).map_err(|_| "no UTF-8".to_owned())?;
    let fields = split(line.trim_start_matches('\u{feff}'), delimiter)?;
    if fields.len() != columns.len() {
        return Err(format!(
            "Unexpected field count, csvFields:{} schemaFields:{}",
            fields.len(),
            columns.len()
        ));
    }
    let value = |(field, column): (String, &Column)| match (&column.ty, field.as_str()) {
        (_, "") => Ok(Value::Null),
        (Type::String, _) => Ok(Value::text(field)),
        (Type::Bytes, _) => {
            let bytes = STANDARD
                .decode(field)
                .map_err(|error| format!("no base64: {error}"))?;
            Ok(Value::Bytes(bytes.into()))
        }
        (Type::Date | Type::Time, text) => {
            let number = text.trim().parse().map_err(|_| format!("no number: {text}"))?;
            Ok(if column.ty == Type::Date {
                Value::Date(number)
            } else {
                Value::Time(number)
            })
        }
        (Type::Timestamp, text) => text
            .trim()
            .parse()
            .map(Value::Timestamp)
            .map_err(|_| format!("no number: {text}")),
        (ty, text) => cast(&Value::text(text), &Type::String, ty),
    };
    fields.into_iter().zip(columns).map(value).collect()
}

fn split(line: &str, delimiter: char) -> Result<Vec<String>, Fault> {
    let mut fields = vec![String::new()];
    let mut chars = line.chars().peekable();
    let mut quoted = false;
    let mut begins = true;
    while let Some(c) = chars.next() {
        let field = fields.last_mut().expect("there is always a field");
        match c {
            '"' if quoted && chars.next_if_eq(&'"').is_some() => field.push('"'),
            '"' if quoted => quoted = false,
            '"' if begins => quoted = true,
            c if c == delimiter && !quoted => {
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

pub fn write(row: &[Value], columns: &[Column], delimiter: char) -> Vec<u8> {
    let mut out = String::new();
    for (at, (value, column)) in row.iter().zip(columns).enumerate() {
        if at > 0 {
            out.push(delimiter);
        }
        let field = match value {
            Value::Null => continue,
            Value::Bytes(bytes) => STANDARD.encode(bytes),
            Value::Date(number) | Value::Time(number) => number.to_string(),
            Value::Timestamp(number) => number.to_string(),
            value => text(value, &column.ty),
        };
        if needs_quotes(&field, at == 0, delimiter) {
            out.push('"');
            out.push_str(&field.replace('"', "\"\""));
            out.push('"');
        } else {
            out.push_str(&field);
        }
    }
    out.into_bytes()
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
