//! A column of a table or query, as the reader sees it in every database. Pure.

use bytes::Bytes;
use klamm_connect_runtime::data::{Schema, Value};
use klamm_formats::time::{DAY_MS, Zone};

use super::clock::local_offset_ms;
use crate::mysql::ZeroDates;
use crate::postgres::text_parser::{TextParser, TimeUnit};

/// Numbers from here on, with either sign, stand for PostgreSQL's infinity.
const INFINITY: u64 = 9_223_372_036_825_200_000;

/// A column.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Column {
    /// Its name or alias.
    pub name: String,
    /// Whether it is NOT NULL.
    pub required: bool,
    /// Whether it is an identity, serial or AUTO_INCREMENT column.
    pub is_auto_increment: bool,
    pub schema: Schema,
    pub parser: Parser,
    /// Whether the Java connector leaves out columns of its type.
    pub is_extra: bool,
    pub time: TimeType,
    /// What follows its name in the query for rows, such as `::numeric`.
    pub cast: &'static str,
    /// What to do about a value that cannot be read; empty, or with a leading semicolon.
    pub advice: &'static str,
}

/// How a column holds times, if it is one by which rows are ordered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TimeType {
    /// Whether it has no time zone.
    pub is_local: bool,
    /// Whether it may be computed by a view or query, and so depend on the session's zone.
    pub is_computed: bool,
    /// Its precision.
    pub unit_us: i64,
}

/// How to parse a value.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Parser {
    /// As PostgreSQL's text. MySQL writes most types in the same way.
    Plain(TextParser),
    /// MySQL's FLOAT, selected as a double.
    Single,
    /// MySQL's TIME, which may also be negative or longer than a day.
    Clock,
    /// MySQL's YEAR, as its first day.
    Year(ZeroDates),
    /// MySQL's dates, which may have zeros for any part.
    Dated(TextParser, ZeroDates),
    /// Timestamps without a time zone, or an array of them, as local times of a zone.
    LocalTimestamp(Box<Parser>, TimeUnit, Zone),
    /// The same for times of day, which get the zone's offset of 1970.
    LocalTime(Box<Parser>, Zone),
}

impl Parser {
    /// Parses a value.
    ///
    /// # Errors
    /// The value, if the type cannot hold it.
    pub(crate) fn read(&self, bytes: &Bytes) -> Result<Value, String> {
        let text = || String::from_utf8_lossy(bytes);
        let value = match self {
            Parser::Plain(reading) => return reading.read(bytes),
            Parser::LocalTimestamp(inner, unit, zone) => {
                let per_ms = match unit {
                    TimeUnit::Millis => 1,
                    TimeUnit::Micros => 1000,
                    TimeUnit::Nanos => 1_000_000,
                };
                let to_instant = |local: i64| match local.unsigned_abs() >= INFINITY {
                    true => local,
                    false => local.saturating_sub(local_offset_ms(*zone, local.div_euclid(per_ms)) * per_ms),
                };
                Some(with_numbers(inner.read(bytes)?, to_instant))
            }
            Parser::LocalTime(inner, zone) => {
                let to_utc = |local_ms: i64| match local_ms - zone.offset_ms(0) {
                    ms @ 0..=DAY_MS => ms,
                    ms => ms.rem_euclid(DAY_MS),
                };
                Some(with_numbers(inner.read(bytes)?, to_utc))
            }
            // The shortest text of the float gives the double that its writer meant.
            Parser::Single => text()
                .parse::<f32>()
                .ok()
                .and_then(|single| single.to_string().parse().ok())
                .map(Value::Float),
            Parser::Clock => {
                let text = text();
                let us =
                    (!text.starts_with('-')).then(|| klamm_formats::postgres_time::time_of_day_us(&text));
                us.flatten()
                    .map(|us| us / 1000)
                    .filter(|ms| *ms <= DAY_MS)
                    .map(Value::Int)
            }
            Parser::Year(zeros) => {
                let day = if text() == "0000" { "00-00" } else { "01-01" };
                return Parser::Dated(TextParser::Days, *zeros).read(&format!("{}-{day}", text()).into());
            }
            Parser::Dated(reading, zeros) => match (reading.read(bytes), zeros) {
                (Ok(value), _) => Some(value),
                // A date such as 2024-00-00 has more than zeros, and is an error in every mode.
                _ if bytes.iter().any(|byte| matches!(byte, b'1'..=b'9')) => None,
                (_, ZeroDates::Refused) => None,
                (_, ZeroDates::Null) => Some(Value::Null),
                (_, ZeroDates::Rounded) => {
                    return reading.read(&text().replacen("0000-00-00", "0001-01-01", 1).into());
                }
            },
        };
        value.ok_or_else(|| {
            format!(
                "the value {:?} has no place in the type of its column's schema",
                text()
            )
        })
    }
}

/// Changes a number, or those in an array.
fn with_numbers(mut value: Value, change: impl Fn(i64) -> i64) -> Value {
    let items = match &mut value {
        Value::Array(items) => &mut items[..],
        single => std::slice::from_mut(single),
    };
    for item in items {
        if let Value::Int(number) = item {
            *number = change(*number);
        }
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_of_mysql_is_read_as_it_is_or_not_at_all() {
        let dated = |zeros| Parser::Dated(TextParser::Days, zeros);
        for (parser, text, expected) in [
            (Parser::Single, "0.10000000149011612", Some(Value::Float(0.1))),
            (Parser::Clock, "00:00:01.5", Some(Value::Int(1500))),
            (Parser::Clock, "-00:00:01", None),
            (Parser::Clock, "838:59:59", None),
            (Parser::Year(ZeroDates::Refused), "1971", Some(Value::Int(365))),
            (Parser::Year(ZeroDates::Refused), "0000", None),
            (dated(ZeroDates::Refused), "0000-00-00", None),
            (dated(ZeroDates::Null), "0000-00-00", Some(Value::Null)),
            (
                dated(ZeroDates::Rounded),
                "0000-00-00",
                Some(Value::Int(-719_162)),
            ),
            (dated(ZeroDates::Null), "2024-00-00", None),
            (dated(ZeroDates::Null), "2024-02-31", None),
        ] {
            assert_eq!(parser.read(&Bytes::from(text)).ok(), expected, "{text}");
        }
    }
}
