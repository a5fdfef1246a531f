//! Turns a record into commands, with the keys and members that the Java connector gives it. Pure.

use klamm_connect_runtime::connector::TruncateHandling;
use klamm_connect_runtime::data::{Data, Record, Schema, Value};
use klamm_connect_runtime::settings::Settings;

use crate::sinks::row::{LogicalValue, float_text, inner, json_of, row_of};

/// The setting for the lifetime of keys, and the header that overrides it for one record.
const TTL: &str = "redis.key.ttl";

/// Redis refuses a lifetime whose end, in milliseconds, overflows.
const TTL_SECONDS_MAX: i64 = i64::MAX / 2000;

/// The words of a command.
type Command = Vec<Vec<u8>>;

/// The Redis type for records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RedisType {
    Stream,
    Text,
    Hash,
    Json,
    List,
    Set,
    SortedSet,
    TimeSeries,
}

impl RedisType {
    /// Whether each record has a key of its own. In the other types, all records of a topic share one.
    fn has_own_key(self) -> bool {
        matches!(self, RedisType::Text | RedisType::Hash | RedisType::Json)
    }

    /// A stream, a list and a time series are logs of their records.
    pub(crate) fn truncate_handling(self) -> TruncateHandling {
        match self {
            RedisType::Stream | RedisType::List | RedisType::TimeSeries => TruncateHandling::NoCopy,
            _ => TruncateHandling::Stops,
        }
    }

    /// Whether the server's error is about one record, and it would take others.
    pub(crate) fn is_record_error(self, reason: &str) -> bool {
        match self {
            RedisType::Json => [
                "WRONGTYPE",
                "Existing key has wrong Redis type",
                "recursion limit exceeded",
            ]
            .iter()
            .any(|part| reason.contains(part)),
            RedisType::TimeSeries => ["TSDB: Timestamp", "TSDB: invalid", "TSDB: Error at upsert"]
                .iter()
                .any(|part| reason.contains(part)),
            _ => false,
        }
    }
}

/// Builds Redis commands from records, according to the sink's settings.
#[derive(Debug)]
pub(crate) struct CommandBuilder {
    pub redis_type: RedisType,
    /// The key of a collection, or the prefix of other keys.
    keyspace: String,
    separator: String,
    /// Not positive for keys that do not expire; `None` if headers do not count either.
    ttl_seconds: Option<i64>,
    /// Whether a key with fields is written as JSON, and not as Java prints it.
    has_json_keys: bool,
}

impl CommandBuilder {
    /// Each value under the record's key alone.
    pub(crate) const KEYS_AND_VALUES: CommandBuilder = CommandBuilder {
        redis_type: RedisType::Text,
        keyspace: String::new(),
        separator: String::new(),
        ttl_seconds: None,
        has_json_keys: true,
    };

    pub(crate) fn from_settings(settings: &Settings) -> CommandBuilder {
        CommandBuilder {
            redis_type: match settings.text("redis.type").to_ascii_uppercase().as_str() {
                "STRING" => RedisType::Text,
                "HASH" => RedisType::Hash,
                "JSON" => RedisType::Json,
                "LIST" => RedisType::List,
                "SET" => RedisType::Set,
                "ZSET" => RedisType::SortedSet,
                "TIMESERIES" => RedisType::TimeSeries,
                _ => RedisType::Stream,
            },
            keyspace: settings.text("redis.keyspace").to_owned(),
            separator: settings.text("redis.separator").to_owned(),
            ttl_seconds: Some(settings.number(TTL)),
            has_json_keys: false,
        }
    }

    /// The record's key in Redis, and the commands that write it.
    ///
    /// # Errors
    /// Why the record cannot be stored in Redis.
    pub(crate) fn commands(&self, record: &Record) -> Result<(Vec<u8>, Vec<Command>), String> {
        let mut key = self.keyspace.replace("${topic}", &record.topic).into_bytes();
        if self.redis_type.has_own_key() {
            key.extend(self.separator.bytes().filter(|_| !self.keyspace.is_empty()));
            // The cache's original takes only text and bytes, so it has no form of other keys to follow.
            key.extend(match record.key.value {
                Value::Struct(_) | Value::Map(_) | Value::Array(_) if self.has_json_keys => {
                    bytes_of(&record.key)?
                }
                _ => key_of(&record.key)?,
            });
        }
        let command = |name: &str, more: Command| {
            [name.into(), key.clone()]
                .into_iter()
                .chain(more)
                .collect::<Command>()
        };
        let value = &record.value;
        let mut commands = match self.redis_type {
            _ if value.value.is_null() => {
                // In a collection there is no entry to delete by key.
                let deletion = self.redis_type.has_own_key().then(|| command("DEL", vec![]));
                return Ok((key, deletion.into_iter().collect()));
            }
            RedisType::Stream => vec![command(
                "XADD",
                [b"*".to_vec()].into_iter().chain(fields(value)?).collect(),
            )],
            // The deletion removes fields that are null now.
            RedisType::Hash => vec![command("DEL", vec![]), command("HSET", fields(value)?)],
            RedisType::Text => vec![command("SET", vec![bytes_of(value)?])],
            RedisType::Json => {
                let json = bytes_of(value)?;
                // The server's error for invalid JSON has no code that distinguishes it from a server failure.
                serde_json::from_slice::<serde_json::Value>(&json)
                    .map_err(|error| format!("no JSON: {error}"))?;
                vec![command("JSON.SET", vec![b"$".into(), json])]
            }
            RedisType::List | RedisType::Set => {
                let member = if record.key.value.is_null() {
                    bytes_of(value)?
                } else {
                    key_of(&record.key)?
                };
                vec![command(
                    if self.redis_type == RedisType::List {
                        "RPUSH"
                    } else {
                        "SADD"
                    },
                    vec![member],
                )]
            }
            RedisType::SortedSet => vec![command("ZADD", vec![number(value)?, key_of(&record.key)?])],
            RedisType::TimeSeries => match record.key.value {
                // A batch may be written again, and the module refuses a repeated time unless told otherwise.
                Value::Int(ms) => vec![command(
                    "TS.ADD",
                    vec![
                        ms.to_string().into(),
                        number(value)?,
                        b"ON_DUPLICATE".into(),
                        b"LAST".into(),
                    ],
                )],
                Value::Null => vec![command("TS.ADD", vec![b"*".into(), number(value)?])],
                _ => return Err("the key of a sample is its time in milliseconds".to_owned()),
            },
        };
        commands.extend(
            self.ttl(record)
                .map(|seconds| command("EXPIRE", vec![seconds.to_string().into()])),
        );
        Ok((key, commands))
    }

    fn ttl(&self, record: &Record) -> Option<i64> {
        let usual = self.ttl_seconds?;
        let headers = record.headers.iter().filter(|(name, _)| **name == *TTL);
        let mut own = headers.filter_map(|(_, data)| java_text(None, &data.value).parse().ok());
        let seconds = own
            .next()
            .into_iter()
            .chain([usual])
            .find(|&seconds| seconds > 0)?;
        Some(seconds.min(TTL_SECONDS_MAX))
    }
}

fn key_of(key: &Data) -> Result<Vec<u8>, String> {
    match &key.value {
        Value::Null => Err("a record without a key has no place in Redis".to_owned()),
        Value::Struct(_) | Value::Map(_) | Value::Array(_) => {
            Ok(java_text(key.schema.as_deref(), &key.value).into())
        }
        _ => bytes_of(key),
    }
}

/// What Java's `toString` gives, from which the Java connector builds its keys: `Struct{id=1}`.
fn java_text(schema: Option<&Schema>, value: &Value) -> String {
    match (LogicalValue::from_value(schema, value), value) {
        (Some(LogicalValue::Decimal(number)), _) => number,
        (_, Value::String(text)) => text.to_string(),
        (_, Value::Struct(values)) => {
            let fields = schema.map_or(&[][..], Schema::fields).iter().zip(values);
            let fields = fields.filter(|(_, value)| !value.is_null());
            let fields = fields
                .map(|(field, value)| format!("{}={}", field.name, java_text(Some(&field.schema), value)));
            format!("Struct{{{}}}", fields.collect::<Vec<_>>().join(","))
        }
        (_, Value::Map(entries)) => {
            let entries = entries
                .iter()
                .map(|(key, value)| (java_text(None, key), java_text(inner(schema), value)));
            let mut entries: Vec<_> = entries.collect();
            // The order of a HashMap's buckets.
            let buckets = (entries.len() * 4).div_ceil(3).next_power_of_two().max(16);
            entries.sort_by_key(|(key, _)| {
                let hash = key
                    .encode_utf16()
                    .fold(0u32, |hash, unit| hash.wrapping_mul(31).wrapping_add(unit.into()));
                (hash ^ (hash >> 16)) as usize % buckets
            });
            let entries: Vec<String> = entries
                .iter()
                .map(|(key, value)| format!("{key}={value}"))
                .collect();
            format!("{{{}}}", entries.join(", "))
        }
        (_, Value::Array(items)) => {
            let items: Vec<String> = items.iter().map(|item| java_text(inner(schema), item)).collect();
            format!("[{}]", items.join(", "))
        }
        _ => json_of(None, value).unwrap_or_default(),
    }
}

/// Names and values in turn, without the fields that are null.
fn fields(value: &Data) -> Result<Command, String> {
    let mut words = Command::new();
    for (name, data) in row_of(value).map_err(|error| error.to_string())? {
        if !data.value.is_null() {
            words.extend([name.into_bytes(), bytes_of(&data)?]);
        }
    }
    match words.is_empty() {
        true => Err("a row without any value has no place in Redis".to_owned()),
        false => Ok(words),
    }
}

fn bytes_of(data: &Data) -> Result<Vec<u8>, String> {
    let schema = data.schema.as_deref();
    Ok(
        match (LogicalValue::from_value(schema, &data.value), &data.value) {
            (Some(LogicalValue::Decimal(number)), _) => number.into(),
            (_, Value::Bytes(bytes)) => bytes.to_vec(),
            (_, Value::String(text)) => text.as_bytes().to_vec(),
            (_, Value::Float(number)) if !number.is_finite() => float_text(schema, *number).into(),
            (_, value) => json_of(schema, value)?.into(),
        },
    )
}

fn number(data: &Data) -> Result<Vec<u8>, String> {
    let number = String::from_utf8_lossy(&bytes_of(data)?).parse::<f64>().ok();
    let number = number
        .filter(|number| !number.is_nan())
        .ok_or("the value has to be a number")?;
    Ok(format!("{number:?}").into())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use klamm_connect_runtime::convert::json::free_value;
    use serde_json::json;

    use super::*;
    use crate::redis::settings::SETTINGS;

    fn record(key: serde_json::Value, value: serde_json::Value) -> Record {
        Record {
            topic: "users".into(),
            key: Data::bare(free_value(key)),
            value: Data::bare(free_value(value)),
            ..Record::default()
        }
    }

    fn sent(settings: &str, record: &Record) -> Option<String> {
        let layout = CommandBuilder::from_settings(&crate::sinks::settings_of(
            &[SETTINGS],
            &format!("redis.type={settings}"),
        ));
        Some(String::from_utf8(layout.commands(record).ok()?.1.concat().join(&b' ')).unwrap())
    }

    #[test]
    fn records_become_commands_with_the_keys_and_members_of_the_original() {
        let row = || json!({"age": 36, "note": null});
        for (settings, key, value, expected) in [
            (
                "STRING",
                json!(7),
                row(),
                Some(r#"SET users:7 {"age":36,"note":null}"#),
            ),
            ("STRING redis.keyspace=", json!("k"), json!("v"), Some("SET k v")),
            (
                "STRING",
                json!({"b": "x", "p": 1}),
                json!("v"),
                Some("SET users:{p=1, b=x} v"),
            ),
            ("STRING", json!(null), json!("v"), None),
            ("HASH", json!(7), row(), Some("DEL users:7 HSET users:7 age 36")),
            ("HASH", json!(7), json!(null), Some("DEL users:7")),
            ("HASH", json!(7), json!(5), None),
            (
                "JSON",
                json!(7),
                row(),
                Some(r#"JSON.SET users:7 $ {"age":36,"note":null}"#),
            ),
            ("JSON", json!(7), json!("{"), None),
            ("STREAM", json!(7), row(), Some("XADD users * age 36")),
            ("LIST", json!("k"), json!("v"), Some("RPUSH users k")),
            ("LIST", json!(null), json!("v"), Some("RPUSH users v")),
            (
                "SET redis.key.ttl=5",
                json!("k"),
                json!("v"),
                Some("SADD users k EXPIRE users 5"),
            ),
            ("ZSET", json!("k"), json!(1.5), Some("ZADD users 1.5 k")),
            ("ZSET", json!("k"), json!("v"), None),
            (
                "TIMESERIES",
                json!(1000),
                json!(2),
                Some("TS.ADD users 1000 2.0 ON_DUPLICATE LAST"),
            ),
        ] {
            assert_eq!(
                sent(settings, &record(key, value)).as_deref(),
                expected,
                "{settings}"
            );
        }
    }

    #[test]
    fn a_decimal_is_its_number_and_a_header_sets_the_lifetime() {
        let schema = Schema::of_fields([("price".to_owned(), Arc::new(Schema::decimal(2)))]);
        let data = Data::new(
            Arc::new(schema),
            Value::Struct(vec![Value::Bytes(vec![7, 207].into())]),
        );
        let record = Record {
            key: data.clone(),
            value: data,
            headers: vec![(TTL.into(), Data::bare(Value::text("9")))],
            ..Record::default()
        };
        let sent = sent("HASH redis.keyspace= redis.key.ttl=5", &record).unwrap();
        assert_eq!(
            sent.replace("Struct{price=19.99}", "K"),
            "DEL K HSET K price 19.99 EXPIRE K 9"
        );
    }
}
