//! Functions for dates, times and timestamps.

use klamm_formats::time::{DAY_MS, Zone, day_of, time_of};

use super::{Definition, Outcome, Run, string, whole};
use crate::expression::{Context, Fault};
use crate::value::Value;

pub(super) const ALL: &[Definition] = &[
    Definition {
        name: "CONVERT_TZ",
        about: "A timestamp converted to another time zone",
        forms: &[("TIMESTAMP, STRING, STRING -> TIMESTAMP", Run::Strict(convert_tz))],
    },
    Definition {
        name: "DATEADD",
        about: "A date some days later",
        forms: &[(
            "UNIT, INTEGER, DATE -> DATE",
            Run::Strict(|a, _| date_after(a, 1)),
        )],
    },
    Definition {
        name: "DATESUB",
        about: "A date some days earlier",
        forms: &[(
            "UNIT, INTEGER, DATE -> DATE",
            Run::Strict(|a, _| date_after(a, -1)),
        )],
    },
    Definition {
        name: "TIMEADD",
        about: "A time of day some time later",
        forms: &[(
            "UNIT, INTEGER, TIME -> TIME",
            Run::Strict(|a, _| time_after(a, 1)),
        )],
    },
    Definition {
        name: "TIMESUB",
        about: "A time of day some time earlier",
        forms: &[(
            "UNIT, INTEGER, TIME -> TIME",
            Run::Strict(|a, _| time_after(a, -1)),
        )],
    },
    Definition {
        name: "TIMESTAMPADD",
        about: "A timestamp some time later",
        forms: &[(
            "UNIT, INTEGER, TIMESTAMP -> TIMESTAMP",
            Run::Strict(|a, _| timestamp_after(a, 1)),
        )],
    },
    Definition {
        name: "TIMESTAMPSUB",
        about: "A timestamp some time earlier",
        forms: &[(
            "UNIT, INTEGER, TIMESTAMP -> TIMESTAMP",
            Run::Strict(|a, _| timestamp_after(a, -1)),
        )],
    },
    Definition {
        name: "FORMAT_DATE",
        about: "A date as text, by a pattern such as 'yyyy-MM-dd'",
        forms: &[("DATE, STRING -> STRING", Run::Strict(date_to_string))],
    },
    Definition {
        name: "DATETOSTRING",
        about: "Days since 1970 as text; use FORMAT_DATE instead",
        forms: &[("INTEGER, STRING -> STRING", Run::Strict(date_to_string))],
    },
    Definition {
        name: "FORMAT_TIME",
        about: "A time of day as text, by a pattern such as 'HH:mm:ss.SSS'",
        forms: &[("TIME, STRING -> STRING", Run::Strict(format_time))],
    },
    Definition {
        name: "FORMAT_TIMESTAMP",
        about: "A timestamp as text, by a pattern such as 'yyyy-MM-dd HH:mm:ss', in UTC or the zone given",
        forms: &[
            ("TIMESTAMP, STRING -> STRING", Run::Strict(format_timestamp)),
            (
                "TIMESTAMP, STRING, STRING -> STRING",
                Run::Strict(format_timestamp),
            ),
        ],
    },
    Definition {
        name: "TIMESTAMPTOSTRING",
        about: "Milliseconds since 1970 as text; use FORMAT_TIMESTAMP instead",
        forms: &[
            ("BIGINT, STRING -> STRING", Run::Strict(format_timestamp)),
            ("BIGINT, STRING, STRING -> STRING", Run::Strict(format_timestamp)),
        ],
    },
    Definition {
        name: "PARSE_DATE",
        about: "Parses a date, by a pattern such as 'yyyy-MM-dd'",
        forms: &[(
            "STRING, STRING -> DATE",
            // Text behind the date is ignored.
            Run::Strict(|a, context| {
                let pattern = context.pattern(string(a, 1))?;
                let (found, _) = pattern.parse_beginning(string(a, 0), Zone::UTC)?;
                Ok(Value::Date(day_of(found)))
            }),
        )],
    },
    Definition {
        name: "STRINGTODATE",
        about: "Parses a date to days since 1970; use PARSE_DATE instead",
        forms: &[(
            "STRING, STRING -> INTEGER",
            Run::Strict(|a, context| Ok(Value::Integer(day_of(parsed(a, context)?)))),
        )],
    },
    Definition {
        name: "PARSE_TIME",
        about: "Parses a time of day, by a pattern such as 'HH:mm:ss'",
        forms: &[(
            "STRING, STRING -> TIME",
            Run::Strict(|a, context| Ok(Value::Time(time_of(parsed(a, context)?)))),
        )],
    },
    Definition {
        name: "PARSE_TIMESTAMP",
        about: "Parses a timestamp, by a pattern such as 'yyyy-MM-dd HH:mm:ss', in UTC or the zone given",
        forms: &[
            (
                "STRING, STRING -> TIMESTAMP",
                Run::Strict(|a, context| Ok(Value::Timestamp(parsed(a, context)?))),
            ),
            (
                "STRING, STRING, STRING -> TIMESTAMP",
                Run::Strict(|a, context| Ok(Value::Timestamp(parsed(a, context)?))),
            ),
        ],
    },
    Definition {
        name: "STRINGTOTIMESTAMP",
        about: "Parses a timestamp to milliseconds since 1970; use PARSE_TIMESTAMP instead",
        forms: &[
            (
                "STRING, STRING -> BIGINT",
                Run::Strict(|a, context| Ok(Value::BigInt(parsed(a, context)?))),
            ),
            (
                "STRING, STRING, STRING -> BIGINT",
                Run::Strict(|a, context| Ok(Value::BigInt(parsed(a, context)?))),
            ),
        ],
    },
    Definition {
        name: "FROM_DAYS",
        about: "The date of days since 1970",
        forms: &[(
            "INTEGER -> DATE",
            Run::Strict(|a, _| small(whole(a, 0)).map(Value::Date)),
        )],
    },
    Definition {
        name: "FROM_UNIXTIME",
        about: "The timestamp of milliseconds since 1970",
        forms: &[(
            "BIGINT -> TIMESTAMP",
            Run::Strict(|a, _| Ok(Value::Timestamp(whole(a, 0)))),
        )],
    },
    Definition {
        name: "UNIX_DATE",
        about: "The days since 1970 of a date, or of today",
        forms: &[
            (
                "-> INTEGER",
                Run::Plain(|_, context| Ok(Value::Integer(day_of(context.now_ms())))),
            ),
            (
                "DATE -> INTEGER",
                Run::Strict(|a, _| small(whole(a, 0)).map(Value::Integer)),
            ),
        ],
    },
    Definition {
        name: "UNIX_TIMESTAMP",
        about: "The milliseconds since 1970 of a timestamp, or of now",
        forms: &[
            (
                "-> BIGINT",
                Run::Plain(|_, context| Ok(Value::BigInt(context.now_ms()))),
            ),
            (
                "TIMESTAMP -> BIGINT",
                Run::Strict(|a, _| Ok(Value::BigInt(whole(a, 0)))),
            ),
        ],
    },
];

fn small(number: i64) -> Result<i32, Fault> {
    i32::try_from(number).map_err(|_| "integer overflow".to_owned())
}

fn zone(text: &str) -> Result<Zone, Fault> {
    Zone::parse(text).ok_or_else(|| format!("Unknown time-zone ID: {text}"))
}

fn convert_tz(a: &[Value], _: &Context) -> Outcome {
    let utc = zone(string(a, 1))?.to_utc(whole(a, 0));
    Ok(Value::Timestamp(zone(string(a, 2))?.to_local(utc)))
}

/// An interval in milliseconds: the unit is the first argument.
fn interval(a: &[Value], sign: i64) -> Result<i64, Fault> {
    let interval = whole(a, 0).checked_mul(whole(a, 1) * sign);
    interval.ok_or_else(|| "long overflow".to_owned())
}

fn after(at: i64, interval: i64) -> Result<i64, Fault> {
    at.checked_add(interval).ok_or_else(|| "long overflow".to_owned())
}

fn date_after(a: &[Value], sign: i64) -> Outcome {
    let at = after(whole(a, 2) * DAY_MS, interval(a, sign)?)?;
    Ok(Value::Date(day_of(at)))
}

fn time_after(a: &[Value], sign: i64) -> Outcome {
    Ok(Value::Time(time_of(after(whole(a, 2), interval(a, sign)?)?)))
}

fn timestamp_after(a: &[Value], sign: i64) -> Outcome {
    Ok(Value::Timestamp(after(whole(a, 2), interval(a, sign)?)?))
}

fn date_to_string(a: &[Value], context: &Context) -> Outcome {
    let pattern = context.pattern(string(a, 1))?;
    Ok(Value::text(pattern.format(whole(a, 0) * DAY_MS, Zone::UTC)))
}

fn format_time(a: &[Value], context: &Context) -> Outcome {
    let pattern = context.pattern(string(a, 1))?;
    Ok(Value::text(pattern.format(whole(a, 0), Zone::UTC)))
}

fn given_zone(a: &[Value]) -> Result<Zone, Fault> {
    a.get(2).map_or(Ok(Zone::UTC), |_| zone(string(a, 2)))
}

fn format_timestamp(a: &[Value], context: &Context) -> Outcome {
    let pattern = context.pattern(string(a, 1))?;
    Ok(Value::text(pattern.format(whole(a, 0), given_zone(a)?)))
}

fn parsed(a: &[Value], context: &Context) -> Result<i64, Fault> {
    let pattern = context.pattern(string(a, 1))?;
    pattern.parse(string(a, 0), given_zone(a)?)
}
