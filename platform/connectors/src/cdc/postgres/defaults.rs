//! Reads the defaults of columns from the catalog, with Debezium's rules. Pure.
//!
//! ```text
//! 5   'abc'::text   '-1'::integer     the literal
//! now()   nextval('users_id_seq')     the type's zero, since each row has another value
//! '{a,b}'::text[]                     the literal, which Debezium leaves out
//! NULL::text   ARRAY[1]               none
//! ```

use bytes::Bytes;
use klamm_connect_runtime::data::Value;

use crate::postgres::text_parser::{TextParser, oid};

/// Expressions that are functions without parentheses.
const NOW: [&str; 5] = [
    "current_timestamp",
    "current_time",
    "current_date",
    "localtime",
    "localtimestamp",
];

/// The default for a column's schema; `None` if there is none that a schema could hold.
pub(crate) fn value_of(
    expression: &str,
    type_oid: u32,
    is_enum: bool,
    reading: &TextParser,
) -> Option<Value> {
    let zero = match is_enum {
        true => None,
        false => Some(zero_text(type_oid)?),
    };
    let text = if is_function(expression) {
        zero?.to_owned()
    } else if let Some(at) = expression.find('\'') {
        quoted(&expression[at + 1..])
    } else if expression.starts_with("NULL") || is_enum {
        return None;
    } else {
        match expression {
            "true" => "t".to_owned(),
            "false" => "f".to_owned(),
            literal => literal.to_owned(),
        }
    };
    match reading.read(&Bytes::from(text)) {
        // Kafka has no defaults for structs (KAFKA-12694).
        Ok(Value::Struct(_)) | Err(_) => None,
        Ok(value) => Some(value),
    }
}

/// The zero of each type, other than an enum, whose defaults Debezium reads.
fn zero_text(type_oid: u32) -> Option<&'static str> {
    match type_oid {
        oid::BOOL => Some("f"),
        oid::INT2 | oid::INT4 | oid::INT8 | oid::NUMERIC | oid::FLOAT4 | oid::FLOAT8 => Some("0"),
        oid::TEXT | oid::VARCHAR | oid::BPCHAR | oid::XML => Some(""),
        oid::BIT | oid::VARBIT => Some("0"),
        oid::JSON | oid::JSONB => Some("{}"),
        oid::UUID => Some("00000000-0000-0000-0000-000000000000"),
        oid::DATE => Some("1970-01-01"),
        oid::TIMESTAMP | oid::TIMESTAMPTZ => Some("1970-01-01 00:00:00+00"),
        oid::TIME | oid::INTERVAL => Some("00:00:00"),
        _ => None,
    }
}

/// The default of an array, if it is a literal of plain values.
pub(crate) fn array_of(expression: &str, reading: &TextParser) -> Option<Value> {
    let text = quoted(expression.strip_prefix('\'')?);
    let is_plain = |item: &Value| !matches!(item, Value::Null | Value::Struct(_) | Value::Map(_));
    let value = reading.read(&Bytes::from(text)).ok()?;
    let is_constant = expression.ends_with("[]") && !expression.contains("||");
    matches!(&value, Value::Array(items) if is_constant && items.iter().all(is_plain)).then_some(value)
}

fn is_function(expression: &str) -> bool {
    let inner = expression.strip_prefix('(').unwrap_or(expression);
    let name = inner.find(|c: char| !c.is_ascii_alphanumeric() && !"_.".contains(c));
    let called = name.is_some_and(|end| end > 0 && inner[end..].starts_with('('));
    called || NOW.iter().any(|name| name.eq_ignore_ascii_case(expression))
}

/// The text up to the closing quote; a doubled quote is part of it.
fn quoted(rest: &str) -> String {
    let mut text = String::new();
    let mut chars = rest.chars().peekable();
    while let Some(c) = chars.next() {
        if c == '\'' && chars.next_if_eq(&'\'').is_none() {
            break;
        }
        text.push(c);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::postgres::text_parser::TimeUnit;

    #[test]
    fn a_literal_is_the_default_and_a_function_stands_for_zero() {
        let instant = TextParser::Instant(TimeUnit::Micros);
        for (expression, type_oid, reading, expected) in [
            ("5", oid::INT4, TextParser::Int, Some(Value::Int(5))),
            ("'-1'::integer", oid::INT4, TextParser::Int, Some(Value::Int(-1))),
            (
                "nextval('a_id_seq'::regclass)",
                oid::INT4,
                TextParser::Int,
                Some(Value::Int(0)),
            ),
            ("(2 + 3)", oid::INT4, TextParser::Int, None),
            ("true", oid::BOOL, TextParser::Boolean, Some(Value::Boolean(true))),
            (
                "'it''s'::text",
                oid::TEXT,
                TextParser::Text,
                Some(Value::text("it's")),
            ),
            ("NULL::character varying", oid::VARCHAR, TextParser::Text, None),
            ("now()", oid::TIMESTAMP, instant.clone(), Some(Value::Int(0))),
            ("CURRENT_TIMESTAMP", oid::TIMESTAMP, instant, Some(Value::Int(0))),
            ("'\\x00'::bytea", oid::BYTEA, TextParser::Bytes, None),
            ("1.5", oid::NUMERIC, TextParser::VariableDecimal, None),
        ] {
            assert_eq!(
                value_of(expression, type_oid, false, &reading),
                expected,
                "{expression}"
            );
        }
        let label = value_of("'good'::mood", 99_999, true, &TextParser::Text);
        assert_eq!(label, Some(Value::text("good")));
    }
}
