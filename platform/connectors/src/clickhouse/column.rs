//! Writes rows as JSONEachRow, each value for the type of its column. Pure.
//!
//! ClickHouse wraps integers around, cuts decimals off and moves dates into its range, all without an error. So a
//! value that its column cannot hold is refused here. Only times are cut to the unit of their column.

use std::borrow::Cow;
use std::net::{IpAddr, Ipv4Addr};
use std::ops::RangeInclusive;

use chrono::{DateTime, NaiveDate};
use klamm_connect_runtime::convert::json::text;
use klamm_connect_runtime::data::{Data, Kind, Schema, Value};
use klamm_formats::decimal;

use super::types::{Column, Columns, Type};
use crate::sinks::row::{
    DAY_NS, LogicalValue, Row, SECOND_NS, float_text, inner, json_of, logical_text, unscaled, zoned_ns,
};

/// A `Time` ends before this hour, in both directions.
const TIME_HOURS_MAX: i128 = 1000;

/// What a column gets that has no value, is not Nullable, and has no DEFAULT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MissingValues {
    Refused,
    /// Its type's zero, if the row has no such field: the source has dropped the column.
    ZeroIfDropped,
    Zero,
}

/// Writes one line.
///
/// # Errors
/// Why a column cannot hold its value.
pub(crate) fn write_row(
    row: &Row,
    columns: &Columns,
    missing: MissingValues,
    out: &mut Vec<u8>,
) -> Result<(), String> {
    let mut fields: Vec<(&String, Cow<Data>, &Column)> = Vec::with_capacity(row.len());
    for (name, data) in row {
        match columns.get(name) {
            Some(column) => fields.extend(column.as_ref().map(|column| (name, Cow::Borrowed(data), column))),
            None => {
                for (whole, member, column) in flattened(columns, name) {
                    // A field with the whole name, or with a longer part of it, comes first.
                    let is_closer = |other: &String| {
                        let rest = whole.strip_prefix(other.as_str());
                        other.len() > name.len()
                            && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
                    };
                    if row.iter().any(|(other, _)| is_closer(other)) {
                        continue;
                    }
                    let part = match column.kind {
                        Type::Array(_) => nested_part(data, member)
                            .map_err(|problem| format!("the field {name}: {problem}"))?,
                        _ if let Some(part) = member_at(data, member) => part,
                        _ => continue,
                    };
                    fields.push((whole, Cow::Owned(part), column));
                }
            }
        }
    }
    if fields.is_empty() {
        return Err("none of its fields has a column; a change event needs ExtractNewRecordState".to_owned());
    }
    fields.retain(|(_, data, column)| is_written(data, column));
    let needed = || {
        columns
            .iter()
            .filter(|(_, column)| column.as_ref().is_some_and(Column::is_needed))
    };
    if fields.iter().filter(|(.., column)| column.is_needed()).count() < needed().count()
        && missing != MissingValues::Zero
        && !is_deletion(row)
        && let Some((name, _)) = needed().find(|(name, _)| {
            fields.iter().all(|(known, ..)| known != name)
                && (missing == MissingValues::Refused || row.iter().any(|(field, _)| field == *name))
        })
    {
        return Err(format!(
            "it has no value for the column {name}, which is not Nullable; \
             clickhouseSettings=input_format_null_as_default=1 stores a zero instead"
        ));
    }
    write_list(b"{}", fields, out, |(name, data, column), out| {
        text(name, out);
        out.push(b':');
        write(&column.kind, data.schema.as_deref(), &data.value, out)
            .map_err(|problem| format!("the field {name}: {problem}"))
    })?;
    out.push(b'\n');
    Ok(())
}

/// Whether a field goes into the line. Its column gets the DEFAULT otherwise.
fn is_written(data: &Data, column: &Column) -> bool {
    !data.value.is_null() || column.kind.may_be_empty()
}

/// Whether a row is a deletion that ExtractNewRecordState has rewritten. It may have no values but those of its key.
/// ReplaceField often renames the marker, as to `is_deleted`.
pub(crate) fn is_deletion(row: &Row) -> bool {
    row.iter().any(|(name, data)| match &data.value {
        Value::String(text) => {
            name.ends_with("_deleted") && &**text == "true" || name == "__op" && &**text == "d"
        }
        Value::Boolean(true) | Value::Int(1) => name == "__deleted",
        _ => false,
    })
}

/// Whether a column can hold a value.
pub(crate) fn holds(column: &Type, schema: Option<&Schema>, value: &Value) -> bool {
    write(column, schema, value, &mut Vec::new()).is_ok()
}

/// A value in SQL, for a column's DEFAULT; `None` if the column cannot hold it.
pub(crate) fn literal(column: &Type, schema: Option<&Schema>, value: &Value) -> Option<String> {
    let mut json = Vec::new();
    write(column, schema, value, &mut json).ok()?;
    let plain = String::from_utf8_lossy(&json);
    Some(match (column, value) {
        (_, Value::Null) => "NULL".to_owned(),
        (Type::Nullable(column), _) => literal(column, schema, value)?,
        (Type::Array(items), Value::Array(values)) => {
            let values = values.iter().map(|value| literal(items, inner(schema), value));
            format!("[{}]", values.collect::<Option<Vec<_>>>()?.join(", "))
        }
        (Type::Int { .. } | Type::Bool | Type::Float { .. }, _) => plain.trim_matches('"').to_owned(),
        // Without quotes, the server would read a float.
        (Type::Decimal { .. }, _) => quoted(&json),
        (Type::Instant { digits, .. }, _) => {
            let ns = plain.parse::<i128>().ok()? * 10_i128.pow(9 - digits);
            format!(
                "toDateTime64('{}', {digits}, 'UTC')",
                LogicalValue::Instant(ns).text()
            )
        }
        (Type::Text, Value::Bytes(bytes)) if logical_text(schema, value).is_none() => quoted(bytes),
        _ => quoted(serde_json::from_slice::<String>(&json).ok()?.as_bytes()),
    })
}

/// A string literal.
fn quoted(bytes: &[u8]) -> String {
    let escaped = bytes.iter().map(|&byte| match byte {
        b'\'' | b'\\' => format!("\\{}", char::from(byte)),
        0x20..0x7f => char::from(byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    });
    format!("'{}'", String::from_iter(escaped))
}

/// The columns that an insert has to name so that all others get their DEFAULT.
///
/// # Errors
/// If the rows leave out different ones. A single row never does.
pub(crate) fn inserted<'a>(rows: &[Row], columns: &'a Columns) -> Result<Vec<&'a str>, String> {
    let mut names = Vec::new();
    for (name, column) in columns {
        let Some(column) = column else { continue };
        let has_value = |row: &&Row| {
            row.iter().any(|(field, data)| {
                let is_member = name
                    .strip_prefix(field.as_str())
                    .is_some_and(|rest| rest.starts_with('.'));
                (field == name || is_member) && is_written(data, column)
            })
        };
        let count = if column.has_default {
            rows.iter().filter(has_value).count()
        } else {
            rows.len()
        };
        if count == rows.len() {
            names.push(name.as_str());
        } else if count > 0 {
            return Err(format!("only some records have a value for the column {name}"));
        }
    }
    Ok(names)
}

/// The server keeps `n Nested(a, b)` as the arrays `n.a` and `n.b`, and users give such names to the members of
/// a struct. Returns each with its whole name and its member.
pub(crate) fn flattened<'a>(columns: &'a Columns, name: &str) -> Vec<(&'a String, &'a str, &'a Column)> {
    let prefix = format!("{name}.");
    let parts = columns.range::<String, _>(&prefix..);
    let parts = parts.map_while(|(whole, column)| Some((whole, whole.strip_prefix(&prefix)?, column)));
    parts
        .filter_map(|(whole, member, column)| Some((whole, member, column.as_ref()?)))
        .collect()
}

/// A member by its name, or by a path with dots.
fn member_at(data: &Data, path: &str) -> Option<Data> {
    data.field(path).or_else(|| {
        let (first, rest) = path.split_once('.')?;
        member_at(&data.field(first)?, rest)
    })
}

/// The values of one member, from a list of rows or from a row of lists.
fn nested_part(data: &Data, member: &str) -> Result<Data, String> {
    let items = match &data.value {
        Value::Array(items) => items,
        value if value.is_null() || is_row(value) => return Ok(member_at(data, member).unwrap_or_default()),
        other => return Err(format!("{} is no list of rows", other.kind())),
    };
    let row = inner(data.schema.as_deref());
    let (mut values, mut of_items) = (Vec::with_capacity(items.len()), None);
    for item in items {
        if !is_row(item) {
            return Err(format!("{} is no row", item.kind()));
        }
        let members = members(row, item);
        let found = members
            .iter()
            .find(|(key, ..)| matches!(key, Value::String(key) if &**key == member));
        of_items = of_items.or(found.and_then(|(_, schema, _)| *schema));
        values.push(found.map_or(Value::Null, |(.., value)| (*value).clone()));
    }
    Ok(Data {
        schema: of_items.map(|items| Schema::new(Kind::Array(items.clone().into())).into()),
        value: Value::Array(values),
    })
}

/// Whether a value has named members.
fn is_row(value: &Value) -> bool {
    matches!(value, Value::Struct(_) | Value::Map(_))
}

/// Whether a struct stands for one of its fields: a union of Avro, or a `oneof` of Protobuf or JSON Schema.
fn is_union(schema: Option<&Schema>) -> bool {
    let names = [
        "io.confluent.connect.avro.Union",
        "io.confluent.connect.protobuf.Union",
        "io.confluent.connect.json.OneOf",
    ];
    let name = schema.and_then(|schema| schema.name.as_deref());
    name.is_some_and(|name| names.iter().any(|start| name.starts_with(start)))
}

fn write_list<T>(
    [open, close]: &[u8; 2],
    items: impl IntoIterator<Item = T>,
    out: &mut Vec<u8>,
    mut write_item: impl FnMut(T, &mut Vec<u8>) -> Result<(), String>,
) -> Result<(), String> {
    out.push(*open);
    for (at, item) in items.into_iter().enumerate() {
        out.extend((at > 0).then_some(b','));
        write_item(item, out)?;
    }
    out.push(*close);
    Ok(())
}

fn write(column: &Type, schema: Option<&Schema>, value: &Value, out: &mut Vec<u8>) -> Result<(), String> {
    match (column, value) {
        // These types are never Nullable, and the server would store the column's DEFAULT for a null.
        (Type::Array(_), Value::Null) => out.extend(b"[]"),
        (Type::Map(..) | Type::Json, Value::Null) => out.extend(b"{}"),
        (_, Value::Null) if column.may_be_empty() => out.extend(b"null"),
        (_, Value::Null) => return Err("it has a null where the column is not Nullable".to_owned()),
        (Type::Variant { .. }, Value::Struct(_)) if is_union(schema) => {
            match members(schema, value)
                .into_iter()
                .find(|(.., value)| !value.is_null())
            {
                Some((_, schema, value)) => write(column, schema, value, out)?,
                None => out.extend(b"null"),
            }
        }
        (Type::Variant { has_text: true }, Value::String(string)) => write_variant_text(string, out)?,
        (Type::Nullable(column), _) => write(column, schema, value, out)?,
        // Debezium's `__deleted` is such a text.
        (Type::Int { .. } | Type::Bool, Value::String(flag)) if let Ok(flag) = flag.parse::<bool>() => {
            write(column, None, &Value::Boolean(flag), out)?;
        }
        (Type::Int { bytes, is_signed }, _) => {
            out.extend(integer(*bytes, *is_signed, schema, value)?.bytes())
        }
        // Old servers take no quotes around a decimal.
        (Type::Decimal { scale }, _) => {
            out.extend(decimal::to_text(&unscaled(schema, value, *scale)?, *scale).bytes())
        }
        (Type::Float { is_double }, _) => out.extend(float(*is_double, schema, value)?.bytes()),
        (Type::Bool, Value::Int(number)) if !(0..=1).contains(number) => {
            return Err(format!("{number} is no boolean"));
        }
        (Type::Date(range), _) => text(&date(range, schema, value)?, out),
        (Type::Instant { digits, days }, _) => write_instant(*digits, days, schema, value, out)?,
        (Type::Time { digits }, _) => text(&time(*digits, schema, value)?, out),
        (Type::Enum(labels), _) => text(label(labels, value)?, out),
        (Type::IpAddress { is_v6 }, _) => text(ip_address(*is_v6, value)?, out),
        (Type::Unknown, _) => {
            return Err(
                "the sink does not know its column's type; fill that column from one of another type"
                    .to_owned(),
            );
        }
        (Type::Uuid, Value::String(uuid)) if !uuid.chars().all(|c| c.is_ascii_hexdigit() || c == '-') => {
            return Err(format!("{:.60} is no UUID", &**uuid));
        }
        (Type::Bool | Type::Map(..) | Type::Tuple { .. }, _) if let Some(number) = value.as_big_number() => {
            return Err(format!("its column cannot hold the number {number:.60}"));
        }
        (Type::Array(items), Value::Array(values)) => {
            write_list(b"[]", values, out, |value, out| {
                write(items, inner(schema), value, out)
            })?;
        }
        (Type::Map(keys, values), Value::Map(_) | Value::Struct(_)) => {
            write_list(b"{}", members(schema, value), out, |(key, schema, value), out| {
                write(keys, None, &key, out)?;
                out.push(b':');
                write(values, schema, value, out)
            })?;
        }
        (Type::Tuple { elements, is_object }, Value::Array(_) | Value::Map(_) | Value::Struct(_)) => {
            write_tuple(elements, *is_object, schema, value, out)?;
        }
        (Type::Json, Value::String(json)) => {
            let object = serde_json::from_str::<&serde_json::value::RawValue>(json);
            out.extend(
                object
                    .map_err(|error| format!("the text is no JSON: {error}"))?
                    .get()
                    .bytes(),
            );
        }
        (_, Value::String(string)) => text(string, out),
        (_, value) => match (logical_text(schema, value), value) {
            (Some(logical), _) => text(&logical, out),
            (None, Value::Bytes(bytes)) => write_bytes(bytes, out),
            (None, _) if *column == Type::Text => text(&json_of(schema, value)?, out),
            (None, _) => out.extend(json_of(schema, value)?.bytes()),
        },
    }
    Ok(())
}

/// The server tries a variant's other types first, and would read "007" as 7. None of them reads an escape.
fn write_variant_text(string: &str, out: &mut Vec<u8>) -> Result<(), String> {
    let mut letters = string.chars();
    let first = letters
        .next()
        .ok_or("ClickHouse would read an empty text in a Variant as zero")?;
    let mut rest = Vec::new();
    text(letters.as_str(), &mut rest);
    out.push(b'"');
    for unit in first.encode_utf16(&mut [0; 2]) {
        out.extend(format!("\\u{unit:04x}").bytes());
    }
    out.extend(&rest[1..]);
    Ok(())
}

fn integer(bytes: usize, is_signed: bool, schema: Option<&Schema>, value: &Value) -> Result<String, String> {
    let number = unscaled(schema, value, 0)?;
    let fits = match (is_signed, &number[..]) {
        (true, _) => number.len() <= bytes,
        (false, [0, magnitude @ ..]) => magnitude.len() <= bytes,
        (false, _) => number[0] < 0x80 && number.len() <= bytes,
    };
    let digits = decimal::to_text(&number, 0);
    match fits {
        true => Ok(digits),
        false => Err(format!(
            "{digits:.80} does not fit into {}Int{}",
            if is_signed { "" } else { "U" },
            bytes * 8
        )),
    }
}

fn float(is_double: bool, schema: Option<&Schema>, value: &Value) -> Result<String, String> {
    let number = match value {
        Value::Float(number) => float_text(schema, *number),
        Value::String(number) => number.trim().to_owned(),
        _ => json_of(schema, value).map(|json| logical_number(schema, value).unwrap_or(json))?,
    };
    match number
        .parse::<f64>()
        .map_err(|_| format!("{number:.60} is no number"))?
    {
        // Without quotes, the server expects null after the first letter.
        parsed if parsed.is_nan() => Ok("\"nan\"".to_owned()),
        parsed if parsed.is_infinite() && value.as_big_number().is_some() => {
            Err(format!("{number:.60} does not fit into a float"))
        }
        parsed if !is_double && parsed.is_finite() && (parsed as f32).is_infinite() => {
            Err(format!("{number:.60} does not fit into Float32"))
        }
        parsed => Ok(format!("{parsed:?}")),
    }
}

fn logical_number(schema: Option<&Schema>, value: &Value) -> Option<String> {
    match LogicalValue::from_value(schema, value)? {
        LogicalValue::Decimal(number) => Some(number),
        _ => None,
    }
}

fn within(range: &RangeInclusive<i64>, days: i128) -> Result<i64, String> {
    i64::try_from(days)
        .ok()
        .filter(|days| range.contains(days))
        .ok_or_else(|| {
            let [first, last] = [range.start(), range.end()].map(|days| LogicalValue::Date(*days).text());
            format!("its column holds only the days from {first} to {last}")
        })
}

/// The day of a text that begins with a date of ISO 8601; `None` for other forms, which the server reads or refuses.
fn leading_day(text: &str) -> Result<Option<i128>, String> {
    let year = text
        .trim_start_matches(['+', '-'])
        .split_once('-')
        .map_or("", |(year, _)| year);
    if year.len() < 4 || !year.bytes().all(|digit| digit.is_ascii_digit()) {
        return Ok(None);
    }
    let (date, _) =
        NaiveDate::parse_and_remainder(text, "%Y-%m-%d").map_err(|_| format!("{text:.60} is no date"))?;
    Ok(Some((date - DateTime::UNIX_EPOCH.date_naive()).num_days().into()))
}

fn date(range: &RangeInclusive<i64>, schema: Option<&Schema>, value: &Value) -> Result<String, String> {
    let days = match (LogicalValue::from_value(schema, value), value) {
        (Some(LogicalValue::Instant(ns)), _) => ns.div_euclid(DAY_NS),
        (Some(LogicalValue::Date(_)) | None, Value::Int(days)) => i128::from(*days),
        (None, Value::String(text)) => match leading_day(text)? {
            Some(days) => days,
            None => return Ok(text.to_string()),
        },
        (meaning, _) => {
            return Err(format!(
                "{} is no date",
                meaning.map_or(value.kind().to_owned(), |meaning| meaning.text())
            ));
        }
    };
    let (year, month, day) = klamm_formats::time::civil(within(range, days)?);
    Ok(format!("{year:04}-{month:02}-{day:02}"))
}

/// A time of day or a duration, cut to the digits of its column.
fn time(digits: u32, schema: Option<&Schema>, value: &Value) -> Result<String, String> {
    let is_duration = schema.is_some_and(|schema| schema.is("io.debezium.time.MicroDuration"));
    let ns = match (LogicalValue::from_value(schema, value), value) {
        (Some(LogicalValue::Time(ns)), _) => ns,
        (None, Value::Int(us)) if is_duration => i128::from(*us) * 1000,
        (None, Value::String(text)) => {
            clock_ns(text).ok_or_else(|| format!("{:.60} is no time of day", &**text))?
        }
        (None, Value::Int(_) | Value::Float(_)) => {
            return Err("a number without a unit is no time of day".to_owned());
        }
        _ => return Err("it is no time of day".to_owned()),
    };
    let sign = if ns < 0 { "-" } else { "" };
    let seconds = ns.abs() / SECOND_NS;
    if seconds >= TIME_HOURS_MAX * 3600 {
        return Err(format!("its column holds less than {TIME_HOURS_MAX} hours"));
    }
    let fraction = format!(".{:09}", ns.abs() % SECOND_NS);
    let fraction = fraction[..=digits as usize].trim_end_matches('.');
    Ok(format!(
        "{sign}{:02}:{:02}:{:02}{fraction}",
        seconds / 3600,
        seconds / 60 % 60,
        seconds % 60
    ))
}

/// Reads `HOURS:MINUTES`, which may have a sign, seconds, and a fraction of those.
fn clock_ns(text: &str) -> Option<i128> {
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    if !unsigned
        .bytes()
        .all(|byte| byte.is_ascii_digit() || b":.".contains(&byte))
    {
        return None;
    }
    let (hours, rest) = unsigned.split_once(':')?;
    let (minutes, seconds) = rest.split_once(':').unwrap_or((rest, "0"));
    let (seconds, fraction) = seconds.split_once('.').unwrap_or((seconds, ""));
    let below_60 = |digits: &str| {
        digits
            .parse::<u8>()
            .ok()
            .filter(|number| *number < 60)
            .map(i128::from)
    };
    let whole = i128::from(hours.parse::<u32>().ok()?) * 3600 + below_60(minutes)? * 60 + below_60(seconds)?;
    let ns = seconds_as_ns(&format!("{whole}.{fraction}"))?;
    Some(if text.starts_with('-') { -ns } else { ns })
}

/// The label that a value is, or whose number it is. The server would take 257 for 1, and `"1"` too.
fn label<'a>(labels: &'a [(String, i64)], value: &Value) -> Result<&'a str, String> {
    let found = labels.iter().find(|(label, number)| match value {
        Value::String(text) => **text == **label,
        Value::Int(given) => given == number,
        _ => false,
    });
    let (label, _) = found.ok_or("it is not among its column's labels")?;
    Ok(label)
}

fn ip_address(is_v6: bool, value: &Value) -> Result<&str, String> {
    match value {
        Value::String(text)
            if is_v6 && text.parse::<IpAddr>().is_ok() || text.parse::<Ipv4Addr>().is_ok() =>
        {
            Ok(&**text)
        }
        _ => Err(format!("it is no IPv{} address", if is_v6 { 6 } else { 4 })),
    }
}

/// Converts seconds with a fraction, such as `1.5`, to nanoseconds. `None` without a point, or with an
/// exponent.
fn seconds_as_ns(number: &str) -> Option<i128> {
    let (seconds, fraction) = number.split_once('.').filter(|_| !number.contains(['e', 'E']))?;
    // The fraction is padded or cut to nine digits.
    format!("{seconds}{fraction:0<9.9}").parse().ok()
}

/// Writes a count of the column's unit, which depends on no time zone. A number without a meaning is such a count.
fn write_instant(
    digits: u32,
    days: &RangeInclusive<i64>,
    schema: Option<&Schema>,
    value: &Value,
    out: &mut Vec<u8>,
) -> Result<(), String> {
    let unit_ns = 10i128.pow(9 - digits);
    let ns = match (LogicalValue::from_value(schema, value), value) {
        (Some(LogicalValue::Instant(ns) | LogicalValue::Time(ns)), _) => ns,
        (Some(LogicalValue::Date(days)), _) => i128::from(days) * DAY_NS,
        (None, Value::Int(count)) => i128::from(*count) * unit_ns,
        // Seconds. A double of our time has no more digits than those of microseconds.
        (None, Value::Float(seconds)) if seconds.is_finite() => {
            ((seconds * 1e6).round() as i128).saturating_mul(1000)
        }
        (_, Value::BigNumber(number)) if let Some(ns) = seconds_as_ns(number) => ns,
        (None, Value::String(written)) => match zoned_ns(written) {
            Some(ns) => ns,
            // The time zone is the column's, which only the server knows.
            None => {
                leading_day(written)?.map(|day| within(days, day)).transpose()?;
                text(written, out);
                return Ok(());
            }
        },
        (meaning, _) => {
            return Err(format!(
                "{} is no time",
                meaning.map_or(value.kind().to_owned(), |meaning| meaning.text())
            ));
        }
    };
    within(days, ns.div_euclid(DAY_NS))?;
    let count = i64::try_from(ns.div_euclid(unit_ns))
        .map_err(|_| "its column holds no time after 2262".to_owned())?;
    out.extend(count.to_string().bytes());
    Ok(())
}

/// The members of a struct, a map or an array: key, schema and value.
fn members<'a>(schema: Option<&'a Schema>, value: &'a Value) -> Vec<(Value, Option<&'a Schema>, &'a Value)> {
    match value {
        Value::Struct(values) => {
            let fields = schema.map_or(&[][..], Schema::fields).iter().zip(values);
            fields
                .map(|(field, value)| (Value::text(&field.name), Some(&*field.schema), value))
                .collect()
        }
        Value::Map(entries) => entries
            .iter()
            .map(|(key, value)| (key.clone(), inner(schema), value))
            .collect(),
        Value::Array(values) => values
            .iter()
            .map(|value| (Value::Null, inner(schema), value))
            .collect(),
        _ => Vec::new(),
    }
}

fn write_tuple(
    elements: &[(String, Type)],
    is_object: bool,
    schema: Option<&Schema>,
    value: &Value,
    out: &mut Vec<u8>,
) -> Result<(), String> {
    let members = members(schema, value);
    let by_position = matches!(value, Value::Array(_)) || elements.iter().any(|(name, _)| name.is_empty());
    if by_position && (members.len() != elements.len() || matches!(value, Value::Map(_))) {
        return Err(format!("a list of {} values is wanted", elements.len()));
    }
    write_list(
        if is_object { b"{}" } else { b"[]" },
        elements.iter().enumerate(),
        out,
        |(at, (name, column)), out| {
            if is_object {
                text(name, out);
                out.push(b':');
            }
            let is_named = |key: &Value| matches!(key, Value::String(key) if **key == **name);
            let member = if by_position {
                members.get(at)
            } else {
                members.iter().find(|(key, ..)| is_named(key))
            };
            let (schema, value) = member.map_or((None, &Value::Null), |(_, schema, value)| (*schema, *value));
            write(column, schema, value, out)
        },
    )
}

/// ClickHouse's strings are any bytes, also in its JSON.
fn write_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    out.push(b'"');
    for &byte in bytes {
        match byte {
            b'"' | b'\\' => out.extend([b'\\', byte]),
            ..0x20 => out.extend(format!("\\u{byte:04x}").bytes()),
            _ => out.push(byte),
        }
    }
    out.push(b'"');
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use klamm_connect_runtime::convert::json::free_value;
    use klamm_connect_runtime::data::logical;
    use serde_json::json;

    use super::*;
    use crate::clickhouse::types::ServerFeatures;

    fn written(column: &str, data: Data) -> Option<Vec<u8>> {
        let columns = ServerFeatures::from_version("24.8").columns(&format!("x\t{column}"));
        let row = vec![
            ("x".to_owned(), data),
            ("unknown".to_owned(), Data::bare(Value::Int(1))),
        ];
        let mut out = Vec::new();
        write_row(&row, &columns, MissingValues::Refused, &mut out).ok()?;
        Some(out.get(5..out.len() - 2).unwrap_or_default().to_vec())
    }

    #[test]
    fn a_column_gets_the_given_value_or_none() {
        for (column, value, expected) in [
            ("UInt8", json!(255), Some("255")),
            ("UInt8", json!(256), None),
            ("UInt8", json!(-1), None),
            ("UInt8", json!(true), Some("1")),
            ("UInt8", json!("true"), Some("1")),
            ("Bool", json!("false"), Some("false")),
            ("Int8", json!(-128), Some("-128")),
            ("Int8", json!(128), None),
            ("Int64", json!(10.75), None),
            (
                "UInt64",
                json!("18446744073709551615"),
                Some("18446744073709551615"),
            ),
            ("Decimal(10, 2)", json!("19.9"), Some("19.90")),
            ("Decimal(10, 2)", json!(19.999), None),
            ("Float32", json!(1e300), None),
            ("Float64", json!("NaN"), Some("\"nan\"")),
            ("String", json!(1), Some("\"1\"")),
            ("String", json!(null), None),
            ("String\tDEFAULT", json!(null), Some("")),
            ("Array(Int8)\tDEFAULT", json!(null), Some("[]")),
            ("Time", json!("13:45:30.9"), Some("\"13:45:30\"")),
            ("Time64(2)", json!("-100:05"), Some("\"-100:05:00.00\"")),
            ("Time", json!("1000:00:00"), None),
            ("Time", json!("12:60:00"), None),
            ("Time", json!(49_530_000), None),
            ("Enum8(\\'a\\' = 1)", json!(1), Some("\"a\"")),
            ("Enum8(\\'a\\' = 1)", json!(257), None),
            ("BFloat16", json!(1e300), None),
            ("IPv4", json!("::1"), None),
            ("IPv6", json!("::1"), Some("\"::1\"")),
            ("Ring", json!([[1, 2]]), Some("[[1.0,2.0]]")),
            ("IntervalDay", json!(1), None),
            ("Array(Int8)", json!([null]), None),
            ("Variant(Int8, String)", json!("007"), Some(r#""\u003007""#)),
            ("Variant(Int8, String)", json!(""), None),
            ("Tuple(a Int8, b Int8)", json!({"a": 1}), None),
            ("LowCardinality(Nullable(String))", json!(null), Some("null")),
            ("UUID", json!("z"), None),
            ("Date", json!("1960-01-01"), None),
            ("Date", json!("2024-02-31"), None),
            ("Date32", json!(-5), Some("\"1969-12-27\"")),
            ("DateTime", json!(1_704_110_400_123i64), None),
            ("DateTime", json!("1960-01-01 00:00:00"), None),
            (
                "DateTime",
                json!("2024-01-01 00:00:00"),
                Some("\"2024-01-01 00:00:00\""),
            ),
            (
                "DateTime64(3, \\'UTC\\')",
                json!(1_704_110_400_123i64),
                Some("1704110400123"),
            ),
            ("DateTime64(3)", json!("1969-12-31T23:59:59.5Z"), Some("-500")),
            (
                "DateTime64(3)",
                json!("1970-01-01T01:00+01:00[Europe/Paris]"),
                Some("0"),
            ),
            ("Array(UInt8)", json!([]), Some("[]")),
            ("Array(Array(UInt8))", json!([[300]]), None),
            (
                "Map(String, Date32)",
                json!({"a": 0}),
                Some(r#"{"a":"1970-01-01"}"#),
            ),
            (
                "Tuple(b Int8, a String)",
                json!({"a": 1, "b": 2}),
                Some(r#"{"b":2,"a":"1"}"#),
            ),
            ("Tuple(Int8, Int8)", json!([1]), None),
            ("JSON", json!("{\"a\": 1}"), Some("{\"a\": 1}")),
            ("JSON", json!("{}}\n{\"x\":{}"), None),
        ] {
            let found = written(column, Data::bare(free_value(value.clone())));
            assert_eq!(
                found.map(|found| String::from_utf8(found).unwrap()).as_deref(),
                expected,
                "{column} {value}"
            );
        }
    }

    #[test]
    fn a_row_has_every_column_that_would_be_zero_and_fills_nested_ones() {
        let columns = ServerFeatures::from_version("24.8")
            .columns("id\tInt8\nn.a\tArray(Int8)\nn.b\tArray(Nullable(String))");
        let line = |value| {
            let (row, mut out) = (
                crate::sinks::row::row_of(&Data::bare(free_value(value))).unwrap(),
                Vec::new(),
            );
            write_row(&row, &columns, MissingValues::Refused, &mut out)
                .map(|()| String::from_utf8(out).unwrap())
        };
        let whole = line(json!({"id": 1, "n": [{"a": 1, "b": "x"}, {"a": 2}]})).unwrap();
        assert_eq!(whole.trim(), r#"{"id":1,"n.a":[1,2],"n.b":["x",null]}"#);
        for (value, words) in [
            (json!({"n": []}), "column id"),
            (json!({"after": {"id": 1}}), "none of its fields"),
            (json!({"id": 1, "n": [{"b": "x"}]}), "n.a"),
            (json!({"id": 1, "n": "text"}), "no list of rows"),
        ] {
            assert!(line(value).unwrap_err().contains(words), "{words}");
        }
    }

    #[test]
    fn a_deletion_and_a_dropped_column_need_no_value_and_members_fill_their_columns() {
        use MissingValues::{Refused, Zero, ZeroIfDropped};
        let columns =
            ServerFeatures::from_version("24.8").columns("id\tInt8\nn.a.b\tInt8\tDEFAULT\nprice\tInt8");
        for (value, missing, expected) in [
            (
                json!({"id": 1, "price": null, "__deleted": "true"}),
                Refused,
                Some(r#"{"id":1}"#),
            ),
            (
                json!({"id": 1, "price": null, "__deleted": "false"}),
                Refused,
                None,
            ),
            (json!({"id": 1}), ZeroIfDropped, Some(r#"{"id":1}"#)),
            (json!({"id": 1, "price": null}), ZeroIfDropped, None),
            (
                json!({"id": 1, "n": {"a": {"b": 2}}}),
                Zero,
                Some(r#"{"id":1,"n.a.b":2}"#),
            ),
        ] {
            let row = crate::sinks::row::row_of(&Data::bare(free_value(value.clone()))).unwrap();
            let mut out = Vec::new();
            let line = write_row(&row, &columns, missing, &mut out).map(|()| String::from_utf8(out).unwrap());
            assert_eq!(line.as_deref().ok().map(str::trim), expected, "{value}");
        }
    }

    #[test]
    fn a_variant_gets_the_branch_of_a_union() {
        let branches = [("string", Kind::String), ("int", Kind::Int32)];
        let branches =
            branches.map(|(name, kind)| (name.to_owned(), Arc::new(Schema::new(kind).optional(true))));
        let union = Schema::of_fields(branches).named("io.confluent.connect.avro.Union");
        let data = Data::new(Arc::new(union), Value::Struct(vec![Value::Null, Value::Int(7)]));
        assert_eq!(written("Variant(Int32, String)", data).unwrap(), b"7");
    }

    #[test]
    fn logical_values_and_bytes_keep_their_meaning() {
        let at = || Schema::logical(Kind::Int64, logical::TIMESTAMP);
        let price = || Value::Bytes(vec![7, 207].into());
        for (column, schema, value, expected) in [
            ("DateTime", at(), Value::Int(1500), &b"1"[..]),
            ("Nullable(DateTime64(6))", at(), Value::Int(-1500), b"-1500000"),
            (
                "Time64(3)",
                Schema::logical(Kind::Int32, logical::TIME),
                Value::Int(1500),
                b"\"00:00:01.500\"",
            ),
            ("Decimal(10, 3)", Schema::decimal(2), price(), b"19.990"),
            ("Float64", Schema::decimal(2), price(), b"19.99"),
            (
                "String",
                Schema::new(Kind::Bytes),
                Value::Bytes(vec![255, 0, b'"'].into()),
                b"\"\xff\\u0000\\\"\"",
            ),
        ] {
            assert_eq!(
                written(column, Data::new(Arc::new(schema), value)).unwrap(),
                expected,
                "{column}"
            );
        }
    }

    #[test]
    fn a_big_number_keeps_its_digits_or_is_refused() {
        let unsigned = || Type::Int {
            bytes: 8,
            is_signed: false,
        };
        for (column, number, expected) in [
            (unsigned(), "12345678901234567891", Some("12345678901234567891")),
            (unsigned(), "18446744073709551616", None),
            (
                Type::Decimal { scale: 18 },
                "1.123456789012345678",
                Some("1.123456789012345678"),
            ),
            (
                Type::Text,
                "12345678901234567891",
                Some("\"12345678901234567891\""),
            ),
            (
                Type::Float { is_double: true },
                "0.10000000000000001",
                Some("0.1"),
            ),
            (Type::Float { is_double: true }, "1e400", None),
            (
                Type::Map(Type::Text.into(), Type::Text.into()),
                "12345678901234567891",
                None,
            ),
        ] {
            let value = klamm_connect_runtime::convert::json::read_schemaless(number.as_bytes()).unwrap();
            let mut out = Vec::new();
            let found = write(&column, None, &value, &mut out).map(|()| String::from_utf8(out).unwrap());
            assert_eq!(found.ok().as_deref(), expected, "{number}");
        }
        assert_eq!(
            seconds_as_ns("1700000000.1234567891"),
            Some(1_700_000_000_123_456_789)
        );
    }
}
