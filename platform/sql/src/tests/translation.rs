//! Runs the public query translation cases of ksqlDB with this engine. They are not part of this project:
//! `KLAMM_KSQLDB_CASES` names their folder (`query-validation-tests` of ksqlDB's functional tests), and `--ignored`
//! runs the test. `KLAMM_KSQLDB_CASE` selects the cases whose name contains it, and prints details.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Deserialize;
use serde_json::value::RawValue;

use super::differences::DIFFERENCES;
use super::driver::Driver;
use crate::catalog::{DataSource, WindowKind};
use crate::engine::{OutputRecord, RecordError, RecordErrorKind};
use crate::format::{Column, Format, FormatKind, RecordSide, RowCodec};
use crate::value::{Row, Value};

#[derive(Deserialize)]
struct File {
    tests: Vec<Case>,
}

#[derive(Deserialize)]
struct Case {
    name: String,
    #[serde(default)]
    enabled: Option<bool>,
    #[serde(default)]
    format: Vec<String>,
    #[serde(default)]
    config: Vec<serde_json::Value>,
    #[serde(default)]
    properties: BTreeMap<String, serde_json::Value>,
    statements: Vec<String>,
    #[serde(default)]
    inputs: Vec<Line>,
    #[serde(default)]
    outputs: Vec<Line>,
    #[serde(default, rename = "expectedException")]
    refused: Option<ExpectedError>,
    #[serde(default)]
    topics: Vec<Topic>,
}

#[derive(Deserialize)]
struct ExpectedError {
    message: Option<String>,
}

#[derive(Deserialize)]
struct Topic {
    #[serde(default, rename = "valueSchema")]
    value_schema: Option<serde_json::Value>,
    #[serde(default, rename = "keySchema")]
    key_schema: Option<serde_json::Value>,
}

#[derive(Deserialize)]
struct Line {
    topic: String,
    #[serde(default)]
    key: Option<Box<RawValue>>,
    #[serde(default)]
    value: Option<Box<RawValue>>,
    #[serde(default)]
    timestamp: Option<i64>,
    #[serde(default)]
    window: Option<Window>,
    #[serde(default)]
    headers: Vec<Header>,
}

#[derive(Deserialize)]
struct Window {
    start: i64,
    #[serde(default)]
    end: i64,
}

#[derive(Deserialize)]
struct Header {
    #[serde(rename = "KEY")]
    key: String,
    #[serde(rename = "VALUE")]
    value: Option<String>,
}

/// The files have comments like JavaScript.
fn without_comments(text: &str) -> String {
    let mut found = String::with_capacity(text.len());
    let mut rest = text;
    let mut quoted = false;
    while let Some(c) = rest.chars().next() {
        if !quoted && rest.starts_with("//") {
            rest = rest.find('\n').map_or("", |end| &rest[end..]);
            continue;
        }
        if !quoted && rest.starts_with("/*") {
            rest = rest.find("*/").map_or("", |end| &rest[end + 2..]);
            continue;
        }
        let taken = if quoted && c == '\\' { 2 } else { c.len_utf8() };
        quoted ^= c == '"';
        found.push_str(&rest[..taken]);
        rest = &rest[taken..];
    }
    found
}

enum Outcome {
    Passed,
    Failed(String),
    /// An unsupported feature.
    Skipped(&'static str),
}

/// Functions that exist only in ksqlDB's tests.
const TEST_FUNCTIONS: [&str; 18] = [
    "TOSTRUCT",
    "THROWING_UDTF",
    "BAD_UDF",
    "WHENCONDITION",
    "WHENRESULT",
    "TEST_UDF",
    "TEST_UDAF",
    "TEST_UDTF",
    "GENERIC_VAR_ARG",
    "MID_VAR_ARG",
    "MULTI_ARG",
    "VAR_ARG",
    "OBJ_COL_ARG",
    "STRUCT_TEST",
    "FIRST_VAR_ARG",
    "THREE_ARG",
    "FOUR_ARG",
    "FIVE_ARG",
];

fn not_claimed(statements: &str, case: &Case) -> Option<&'static str> {
    let upper = statements.to_uppercase();
    if TEST_FUNCTIONS.iter().any(|name| upper.contains(name)) {
        return Some("functions of ksqlDB's own tests");
    }
    let defaults = case.properties.values().chain(&case.config);
    let upper = defaults.fold(upper, |all, value| format!("{all} {value}"));
    let schemas = case
        .topics
        .iter()
        .any(|topic| topic.value_schema.is_some() || topic.key_schema.is_some());
    if schemas || upper.contains("SCHEMA_ID") || upper.contains("FULL_NAME") {
        return Some("schemas of a registry");
    }
    if case
        .properties
        .get("ksql.new.query.planner.enabled")
        .is_some_and(|value| value == "true")
    {
        return Some("the planner that ksqlDB tried");
    }
    None
}

fn filled(case: &Case, format: Option<&String>, config: Option<&serde_json::Value>) -> Outcome {
    let text = |text: &str| match format {
        Some(format) => text.replace("{FORMAT}", format),
        None => text.to_owned(),
    };
    let statements: Vec<String> = case.statements.iter().map(|statement| text(statement)).collect();
    let all = statements.join("\n");
    if case.enabled == Some(false) {
        return Outcome::Skipped("switched off by ksqlDB");
    }
    if let Some(reason) = not_claimed(&all, case) {
        return Outcome::Skipped(reason);
    }
    let mut driver = Driver::default();
    // That is ksqlDB's default.
    driver.metastore.rules.defaults.writes_null_as_zero = true;
    driver
        .settings
        .set("ksql.functions.collect_list.limit", "2147483647");
    driver
        .settings
        .set("ksql.functions.collect_set.limit", "2147483647");
    for (name, value) in &case.properties {
        let value = if value == "{CONFIG}" {
            config.unwrap_or(value)
        } else {
            value
        };
        let value = value
            .as_str()
            .map_or_else(|| value.to_string(), ToOwned::to_owned);
        driver.settings.set(name, &value);
    }
    let ran = driver.run(&all);
    match (&case.refused, ran) {
        (None, Err(error)) => return Outcome::Failed(format!("refused: {error}")),
        (Some(refused), Err(error)) => {
            let wanted = refused.message.as_deref().unwrap_or_default();
            let wanted = text(wanted).replace("Failed to prepare statement: ", "");
            let message = error.replace("Failed to prepare statement: ", "");
            let fits = message.to_lowercase().contains(&wanted.to_lowercase());
            return if fits {
                Outcome::Passed
            } else {
                Outcome::Failed(format!("said {message}\nnot  {wanted}"))
            };
        }
        (Some(refused), Ok(_)) if refused.message.as_deref() != Some("Exception caught in process") => {
            return Outcome::Failed(format!(
                "not refused: {}",
                refused.message.as_deref().unwrap_or_default()
            ));
        }
        _ => {}
    }
    for line in &case.inputs {
        match written(&driver, line) {
            Ok(written) => driver.produce(&line.topic, written),
            Err(error) => return Outcome::Failed(format!("input: {error}")),
        }
    }
    if case.refused.is_some() {
        let is_error = |record_error: &RecordError| {
            !matches!(
                record_error.reason,
                RecordErrorKind::NullKey | RecordErrorKind::NullPrimaryKey | RecordErrorKind::AllNull
            )
        };
        let failed = driver.faults.iter().any(is_error);
        return if failed {
            Outcome::Passed
        } else {
            Outcome::Failed("nothing failed".to_owned())
        };
    }
    match compare(&driver, case) {
        Ok(()) => Outcome::Passed,
        Err(error) => Outcome::Failed(format!("{error}\nfaults: {:?}", driver.faults)),
    }
}

fn source_of<'a>(driver: &'a Driver, topic: &str) -> Result<&'a DataSource, String> {
    let mut sources = driver
        .metastore
        .catalog
        .sources
        .values()
        .filter(|source| source.topic == topic);
    sources.next().ok_or_else(|| format!("nobody has topic {topic}"))
}

/// Converts JSON text to the bytes of a format.
fn side(
    text: &str,
    format: &Format,
    columns: &[Column],
    side: RecordSide,
) -> Result<Option<Vec<u8>>, String> {
    if text == "null" {
        return Ok(None);
    }
    match format.kind {
        FormatKind::Delimited => Ok(Some(
            klamm_formats::json::raw::string(text)
                .unwrap_or(text.into())
                .as_bytes()
                .to_vec(),
        )),
        FormatKind::Json => Ok(Some(text.as_bytes().to_vec())),
        _ => {
            let row = on_the_wire(row_of(text, format, columns, side)?, format, columns, side)?;
            RowCodec::new(format, columns, side).write(&row)
        }
    }
}

/// A row as it is after the server has converted it: Protobuf may have no NULL.
fn on_the_wire(row: Row, format: &Format, columns: &[Column], side: RecordSide) -> Result<Row, String> {
    if format.kind != FormatKind::Protobuf {
        return Ok(row);
    }
    let plain = Format {
        nulls: format.nulls,
        ..Format::new(FormatKind::PlainProtobuf)
    };
    let codec = RowCodec::new(&plain, columns, side);
    codec.read(&codec.write(&row)?.unwrap_or_default())
}

/// Converts JSON text to values, for any format.
fn row_of(text: &str, format: &Format, columns: &[Column], side: RecordSide) -> Result<Row, String> {
    crate::format::json::read_row(text.as_bytes(), columns, format.is_unwrapped(columns, side))
}

fn written(driver: &Driver, line: &Line) -> Result<OutputRecord, String> {
    let source = source_of(driver, &line.topic)?;
    let text =
        |raw: &Option<Box<RawValue>>| raw.as_ref().map_or("null".to_owned(), |raw| raw.get().to_owned());
    let mut key = if source.key.is_empty() {
        None
    } else {
        side(&text(&line.key), &source.key_format, &source.key, RecordSide::Key)?
    };
    if let (Some(key), Some(window)) = (&mut key, &line.window) {
        if source.window == Some(WindowKind::Session) {
            key.extend_from_slice(&window.end.to_be_bytes());
        }
        key.extend_from_slice(&window.start.to_be_bytes());
    }
    let header = |header: &Header| {
        let value = header.value.as_ref().map(|value| {
            use base64::Engine;
            Bytes::from(base64::engine::general_purpose::STANDARD.decode(value).unwrap())
        });
        (header.key.as_str().into(), value)
    };
    Ok(OutputRecord {
        key,
        value: side(
            &text(&line.value),
            &source.value_format,
            &source.value,
            RecordSide::Value,
        )?,
        timestamp: line.timestamp.unwrap_or(0),
        headers: line.headers.iter().map(header).collect::<Vec<_>>().into(),
    })
}

fn close(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Double(a), Value::Double(b)) => {
            a == b || (a.is_nan() && b.is_nan()) || (a - b).abs() <= a.abs() * 1e-12
        }
        (Value::Array(a), Value::Array(b)) | (Value::Struct(a), Value::Struct(b)) => {
            a.len() == b.len() && a.iter().zip(&**b).all(|(a, b)| close(a, b))
        }
        _ => a == b,
    }
}

fn same(
    expected: &str,
    found: Option<&[u8]>,
    format: &Format,
    columns: &[Column],
    side: RecordSide,
) -> Result<bool, String> {
    let Some(found) = found else {
        return Ok(expected == "null" || columns.is_empty());
    };
    if expected == "null" {
        return Ok(false);
    }
    if format.kind == FormatKind::Delimited
        && let Some(text) = klamm_formats::json::raw::string(expected)
    {
        return Ok(text.as_bytes() == found);
    }
    let expected = row_of(expected, format, columns, side)?;
    let found = RowCodec::new(format, columns, side).read(found)?;
    let found = on_the_wire(found, format, columns, side)?;
    Ok(expected.iter().zip(&found).all(|(a, b)| close(a, b)))
}

fn compare(driver: &Driver, case: &Case) -> Result<(), String> {
    let mut expected: BTreeMap<&str, Vec<&Line>> = BTreeMap::new();
    for line in &case.outputs {
        expected.entry(&line.topic).or_default().push(line);
    }
    for (topic, lines) in expected {
        let source = source_of(driver, topic)?;
        let found = driver.written.get(topic).map_or(&[][..], Vec::as_slice);
        let shown = || {
            let one = |written: &OutputRecord| {
                let text = |bytes: &Option<Vec<u8>>| {
                    bytes
                        .as_ref()
                        .map(|bytes| String::from_utf8_lossy(bytes).into_owned())
                };
                format!(
                    "  {:?}: {:?} @{}",
                    text(&written.key),
                    text(&written.value),
                    written.timestamp
                )
            };
            found.iter().map(one).collect::<Vec<_>>().join("\n")
        };
        for (at, line) in lines.iter().enumerate() {
            let Some(written) = found.get(at) else {
                return Err(format!(
                    "{topic}: {} records, not {}:\n{}",
                    found.len(),
                    lines.len(),
                    shown()
                ));
            };
            let text = |raw: &Option<Box<RawValue>>| {
                raw.as_ref().map_or("null".to_owned(), |raw| raw.get().to_owned())
            };
            let mut key = written.key.as_deref();
            if let (Some(window), Some(bytes)) = (&line.window, key) {
                let (rest, start) = bytes.split_at(bytes.len() - 8);
                key = Some(rest);
                let mut fits = start == window.start.to_be_bytes();
                if source.window == Some(WindowKind::Session) {
                    let (rest, end) = rest.split_at(rest.len() - 8);
                    key = Some(rest);
                    fits &= end == window.end.to_be_bytes();
                }
                if !fits {
                    return Err(format!("{topic}: another window in record {at}:\n{}", shown()));
                }
            }
            let (expected_key, value) = (text(&line.key), text(&line.value));
            if !same(
                &expected_key,
                key,
                &source.key_format,
                &source.key,
                RecordSide::Key,
            )? {
                return Err(format!(
                    "{topic}: key of record {at} is not {expected_key}:\n{}",
                    shown()
                ));
            }
            if !same(
                &value,
                written.value.as_deref(),
                &source.value_format,
                &source.value,
                RecordSide::Value,
            )? {
                return Err(format!(
                    "{topic}: value of record {at} is not {value}:\n{}",
                    shown()
                ));
            }
            if let Some(timestamp) = line.timestamp.filter(|timestamp| *timestamp != written.timestamp) {
                return Err(format!(
                    "{topic}: time of record {at} is not {timestamp}:\n{}",
                    shown()
                ));
            }
        }
        if found.len() > lines.len() {
            return Err(format!(
                "{topic}: {} records, not {}:\n{}",
                found.len(),
                lines.len(),
                shown()
            ));
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs ksqlDB's cases: name their folder in KLAMM_KSQLDB_CASES"]
fn statements_do_what_they_do_in_ksqldb() {
    let folder = std::env::var("KLAMM_KSQLDB_CASES").expect("KLAMM_KSQLDB_CASES names a folder");
    let wanted = std::env::var("KLAMM_KSQLDB_CASE").ok();
    let mut files: Vec<_> = std::fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    files.sort();
    let (mut passed, mut failed) = (0, Vec::new());
    let mut different: BTreeMap<&str, usize> = BTreeMap::new();
    let mut skipped: BTreeMap<&str, usize> = BTreeMap::new();
    for path in files
        .iter()
        .filter(|path| path.extension().is_some_and(|kind| kind == "json"))
    {
        let name = path.file_stem().unwrap().to_string_lossy();
        let text = without_comments(&std::fs::read_to_string(path).unwrap());
        let file: File = serde_json::from_str(&text).unwrap_or_else(|error| panic!("{name}: {error}"));
        for case in &file.tests {
            let title = format!("{name} - {}", case.name);
            if wanted
                .as_ref()
                .is_some_and(|wanted| !title.contains(wanted.as_str()))
            {
                continue;
            }
            let formats: Vec<_> = if case.format.is_empty() {
                vec![None]
            } else {
                case.format.iter().map(Some).collect()
            };
            let configs: Vec<_> = if case.config.is_empty() {
                vec![None]
            } else {
                case.config.iter().map(Some).collect()
            };
            for format in &formats {
                for config in &configs {
                    let one = std::panic::AssertUnwindSafe(|| filled(case, *format, *config));
                    let outcome = std::panic::catch_unwind(one);
                    match outcome.unwrap_or_else(|_| Outcome::Failed("panicked".to_owned())) {
                        Outcome::Passed => passed += 1,
                        Outcome::Skipped(reason) => *skipped.entry(reason).or_default() += 1,
                        Outcome::Failed(why) => {
                            let known = DIFFERENCES.iter().find(|(name, _)| title.starts_with(name));
                            match known.filter(|_| wanted.is_none()) {
                                Some((_, reason)) => *different.entry(reason).or_default() += 1,
                                None => failed.push(format!(
                                    "{title} {}\n    {}",
                                    format.map_or("", |format| format),
                                    why.replace('\n', "\n    ")
                                )),
                            }
                        }
                    }
                }
            }
        }
    }
    for failure in &failed {
        println!("{failure}");
    }
    println!("{passed} do the same; otherwise: {different:#?}; skipped: {skipped:#?}");
    assert!(
        failed.is_empty(),
        "{} cases differ without a reason",
        failed.len()
    );
}
