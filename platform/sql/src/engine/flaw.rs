//! [`Flaw`]: why a record has no row, or a row lacks a value.

use std::collections::BTreeSet;

use klamm_formats::json::raw as json;

use super::event::Record;
use crate::catalog::Source;
use crate::expression::Fault;
use crate::format::{Kind, place_of};

/// How deep a hint looks for a field, and up to which size of a value.
const HINT_DEPTH_MAX: usize = 3;
const HINT_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    UnreadableKey,
    UnreadableValue,
    /// A table, GROUP BY or a join needs a key.
    NullKey,
    /// The record has a value, and none of the columns is in it. The row goes on.
    AllNull,
    /// Its TIMESTAMP column has no time.
    NoTimestamp,
    /// Its window has closed.
    Late,
    /// An expression has failed: its value is NULL, or its condition false.
    Expression,
    TooLarge,
    /// The result cannot be written to its topic.
    Unwritable,
}

impl Reason {
    /// Its name in EXPLAIN and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Reason::UnreadableKey => "unreadable_key",
            Reason::UnreadableValue => "unreadable_value",
            Reason::NullKey => "null_key",
            Reason::AllNull => "all_null",
            Reason::NoTimestamp => "no_timestamp",
            Reason::Late => "late",
            Reason::Expression => "expression",
            Reason::TooLarge => "too_large",
            Reason::Unwritable => "unwritable",
        }
    }

    pub fn with(self, message: impl Into<String>) -> Flaw {
        Flaw {
            reason: self,
            message: message.into(),
        }
    }
}

/// A fault of one record, with its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flaw {
    pub reason: Reason,
    pub message: Fault,
}

/// The likely mistake in the definition of a stream or table, judged by a record as it is in the topic.
pub fn hint(reason: Reason, source: &Source, record: &Record) -> Option<String> {
    let (bytes, format, side) = match reason {
        Reason::UnreadableKey => (record.key.as_ref()?, &source.key_format, "KEY"),
        Reason::UnreadableValue | Reason::NullKey | Reason::AllNull | Reason::NoTimestamp => {
            (record.value.as_ref()?, &source.value_format, "VALUE")
        }
        _ => return None,
    };
    match (bytes.first()?, format.kind) {
        (0, Kind::Json | Kind::Delimited) => Some(format!(
            "it begins with the id of a schema: try {side}_FORMAT AVRO, JSON_SR or PROTOBUF"
        )),
        (b'{', kind) if kind.has_schema() => {
            Some(format!("it looks like plain JSON: try {side}_FORMAT='JSON'"))
        }
        (_, Kind::Json) if side == "VALUE" && bytes.len() <= HINT_BYTES_MAX => {
            misplaced(source, std::str::from_utf8(bytes).ok()?, reason)
        }
        _ => None,
    }
}

/// Says where a JSON object has a field that is missing at its top.
fn misplaced(source: &Source, text: &str, reason: Reason) -> Option<String> {
    let top = json::members(text)?;
    let names = || top.iter().map(|(name, _)| &**name);
    let is_missing = |name: &&str| place_of(name, names()).is_none();
    let missing: Vec<_> = source
        .value
        .iter()
        .map(|column| column.name.as_str())
        .filter(is_missing)
        .collect();
    if !missing.is_empty() && BTreeSet::from_iter(names()) == BTreeSet::from(["payload", "schema"]) {
        return Some(
            "the values have Connect's envelope: set value.converter.schemas.enable=false, or declare PAYLOAD STRUCT<...>"
                .to_owned(),
        );
    }
    let mut level: Vec<_> = top
        .iter()
        .map(|(name, value)| (name.to_string(), *value))
        .collect();
    for _ in 0..HINT_DEPTH_MAX {
        for (path, value) in std::mem::take(&mut level) {
            for (name, inner) in json::members(value).unwrap_or_default() {
                if place_of(&name, missing.iter().copied()).is_some() {
                    return Some(format!("the field `{name}` is inside `{path}`"));
                }
                level.push((format!("{path}.{name}"), inner));
            }
        }
    }
    let is_only_in_value = |column: &&crate::format::Column| !is_missing(&column.name.as_str());
    let key = source
        .key
        .iter()
        .find(is_only_in_value)
        .filter(|_| reason == Reason::NullKey)?;
    Some(format!(
        "`{}` is declared as the key, and is a field of the value: declare a stream with it as a plain column",
        key.name
    ))
}
