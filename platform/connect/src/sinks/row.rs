//! A record's value as a row of named fields, for sinks that write rows.

use std::sync::Arc;

use crate::ConnectError;
use crate::data::{Data, Kind, Schema, Value, logical};
use crate::decimal;
use crate::postgres::time::instant_text;

/// Names and values in order.
pub type Row = Vec<(String, Data)>;

/// The fields of a struct, or of a map with text keys.
///
/// # Errors
/// [`ConnectError::Record`] for anything else.
pub fn row_of(data: &Data) -> Result<Row, ConnectError> {
    match (&data.schema, &data.value) {
        (Some(schema), Value::Struct(values)) => {
            let fields = schema.fields().iter().zip(values);
            Ok(fields
                .map(|(field, value)| {
                    (
                        field.name.clone(),
                        Data::new(Arc::clone(&field.schema), value.clone()),
                    )
                })
                .collect())
        }
        (schema, Value::Map(entries)) => {
            let values = schema.as_ref().and_then(|schema| match &schema.kind {
                Kind::Map(_, values) => Some(Arc::clone(values)),
                _ => None,
            });
            let entry = |(key, value): &(Value, Value)| match key {
                Value::String(name) => {
                    let (schema, value) = (values.clone(), value.clone());
                    Ok((name.to_string(), Data { schema, value }))
                }
                _ => Err(ConnectError::Record(
                    "a map whose keys are no text is no row".to_owned(),
                )),
            };
            entries.iter().map(entry).collect()
        }
        (_, value) => Err(ConnectError::Record(format!(
            "a row is wanted, a struct or a map, and this is {}",
            value.kind()
        ))),
    }
}

/// The text form of a logical type of Connect or Debezium, for databases; `None` for other types.
pub fn logical_text(schema: Option<&Schema>, value: &Value) -> Option<String> {
    let schema = schema?;
    let moment = |us: i64| {
        let text = instant_text(us);
        text.trim_end_matches("+00").to_owned()
    };
    let date = |days: i64| {
        moment(days.saturating_mul(86_400_000_000))[..]
            .split(' ')
            .next()
            .map(str::to_owned)
    };
    let time = |us: i64| moment(us).split(' ').nth(1).map(str::to_owned);
    match (schema.name.as_deref()?, value) {
        (logical::DECIMAL, Value::Bytes(unscaled)) => {
            let scale = schema.parameter("scale").and_then(|scale| scale.parse().ok());
            Some(decimal::to_text(unscaled, scale.unwrap_or(0)))
        }
        (logical::DATE | "io.debezium.time.Date", Value::Int(days)) => date(*days),
        (logical::TIME | "io.debezium.time.Time", Value::Int(ms)) => time(ms.saturating_mul(1000)),
        ("io.debezium.time.MicroTime", Value::Int(us)) => time(*us),
        (logical::TIMESTAMP | "io.debezium.time.Timestamp", Value::Int(ms)) => {
            Some(moment(ms.saturating_mul(1000)))
        }
        ("io.debezium.time.MicroTimestamp", Value::Int(us)) => Some(moment(*us)),
        ("io.debezium.time.NanoTimestamp", Value::Int(ns)) => Some(moment(ns.div_euclid(1000))),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logical_values_are_text_that_databases_read() {
        let text = |kind, name: &str, value| logical_text(Some(&Schema::logical(kind, name)), &value);
        for (kind, name, value, expected) in [
            (Kind::Int32, logical::DATE, Value::Int(1), Some("1970-01-02")),
            (
                Kind::Int32,
                logical::TIME,
                Value::Int(1500),
                Some("00:00:01.500000"),
            ),
            (
                Kind::Int64,
                logical::TIMESTAMP,
                Value::Int(-1),
                Some("1969-12-31 23:59:59.999000"),
            ),
            (
                Kind::Int64,
                "io.debezium.time.MicroTimestamp",
                Value::Int(1),
                Some("1970-01-01 00:00:00.000001"),
            ),
            (Kind::String, "io.debezium.data.Json", Value::text("{}"), None),
        ] {
            assert_eq!(text(kind, name, value).as_deref(), expected, "{name}");
        }
        let price = Value::Bytes(vec![7, 207].into());
        assert_eq!(
            logical_text(Some(&Schema::decimal(2)), &price).as_deref(),
            Some("19.99")
        );
    }
}
