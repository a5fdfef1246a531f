//! [`RecordError`]: the reason why a record was skipped, or why a value in its row became NULL.

use std::collections::BTreeSet;

use klamm_formats::json::raw as json;
use klamm_monitoring::account::Reason;

use super::event::InputRecord;
use crate::catalog::DataSource;
use crate::expression::EvalError;
use crate::format::{FormatKind, index_of_name};

/// The maximum depth to which a hint searches a value for a field, and the maximum size of that value.
const HINT_DEPTH_MAX: usize = 3;
const HINT_BYTES_MAX: usize = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RecordErrorKind {
    UnreadableKey,
    UnreadableValue,
    /// The key of a GROUP BY or a join is NULL.
    NullKey,
    /// A table's record has no key, and so is no row.
    NullPrimaryKey,
    /// The record has a value, but the value contains none of the columns. The row is still processed.
    AllNull,
    /// The record's TIMESTAMP column has no valid time.
    NoTimestamp,
    /// The record's time is far in the future. The row is still processed.
    FutureTimestamp,
    /// The record's window has already closed.
    Late,
    /// The table's row for the time of a stream's row may have been compacted or deleted.
    MissingVersion,
    /// An expression has failed: its value is NULL, or its condition false.
    Expression,
    /// An integer that its schema allows exceeds BIGINT, and is NULL. The row is still processed.
    OversizedInteger,
    TooLarge,
    /// The result cannot be written to its topic.
    Unwritable,
    /// The same source, or the other side of a join, has this key in another partition. The row is still processed.
    MisplacedKey,
    /// A transaction has results that are older than their topic's retention.
    Expired,
    /// A source's records were deleted before the query read them.
    DeletedInput,
}

impl RecordErrorKind {
    /// Returns the name that EXPLAIN and the metrics use.
    pub(crate) fn name(self) -> &'static str {
        match self {
            RecordErrorKind::UnreadableKey => "unreadable_key",
            RecordErrorKind::UnreadableValue => "unreadable_value",
            RecordErrorKind::NullKey | RecordErrorKind::NullPrimaryKey => "null_key",
            RecordErrorKind::AllNull => "all_null",
            RecordErrorKind::NoTimestamp => "no_timestamp",
            RecordErrorKind::FutureTimestamp => "future_timestamp",
            RecordErrorKind::Late => "late",
            RecordErrorKind::MissingVersion => "missing_version",
            RecordErrorKind::Expression => "expression",
            RecordErrorKind::OversizedInteger => "oversized_integer",
            RecordErrorKind::TooLarge => "too_large",
            RecordErrorKind::Unwritable => "unwritable",
            RecordErrorKind::MisplacedKey => "misplaced_key",
            RecordErrorKind::Expired => "expired",
            RecordErrorKind::DeletedInput => "deleted_input",
        }
    }

    /// What has happened, for those who may not read the record.
    pub(crate) fn description(self) -> &'static str {
        match self {
            RecordErrorKind::UnreadableKey => "the key cannot be read",
            RecordErrorKind::UnreadableValue => "the value cannot be read",
            RecordErrorKind::NullKey | RecordErrorKind::NullPrimaryKey => "the key is NULL",
            RecordErrorKind::AllNull => "all columns of the value are NULL",
            RecordErrorKind::NoTimestamp => "the TIMESTAMP column has no valid time",
            RecordErrorKind::FutureTimestamp => "the record's time is in the future",
            RecordErrorKind::Late => "the record's window has closed",
            RecordErrorKind::MissingVersion => "the table's row for the record's time is gone",
            RecordErrorKind::Expression => "an expression has failed",
            RecordErrorKind::OversizedInteger => "an integer is too large for BIGINT, and is NULL",
            RecordErrorKind::TooLarge => "the record or its result exceeds a limit",
            RecordErrorKind::Unwritable => "the result cannot be written",
            RecordErrorKind::MisplacedKey => "the key is also in another partition",
            RecordErrorKind::Expired => "results are older than their topic's retention",
            RecordErrorKind::DeletedInput => "records were deleted before the query read them",
        }
    }

    /// Whether an error of this kind leaves the result without a row that the statement asks for. Skipping a
    /// NULL key does not count, because GROUP BY and JOIN are defined that way.
    pub(crate) fn drops_rows(self) -> bool {
        !matches!(
            self,
            RecordErrorKind::NullKey
                | RecordErrorKind::AllNull
                | RecordErrorKind::FutureTimestamp
                | RecordErrorKind::Expression
                | RecordErrorKind::OversizedInteger
        )
    }

    /// The reason in the query's account. `None` if the record is still processed, or the error is not about one record.
    pub(crate) fn left_out_as(self) -> Option<Reason> {
        let lost = |cause| Some(Reason::lost(self.name(), cause));
        match self {
            RecordErrorKind::UnreadableKey => Some(Reason::UNREADABLE_KEY),
            RecordErrorKind::UnreadableValue => Some(Reason::UNREADABLE_VALUE),
            RecordErrorKind::NullKey => Some(Reason::meant(self.name(), "their keys are NULL")),
            RecordErrorKind::NullPrimaryKey => lost("a table needs keys, and theirs are NULL"),
            RecordErrorKind::NoTimestamp => lost("they have no valid timestamp"),
            RecordErrorKind::Late => lost("their windows had closed"),
            RecordErrorKind::MissingVersion => lost("the table's rows for their time were gone"),
            RecordErrorKind::TooLarge => lost("they or their results exceed a limit"),
            RecordErrorKind::Unwritable => lost("their results cannot be written"),
            RecordErrorKind::AllNull
            | RecordErrorKind::FutureTimestamp
            | RecordErrorKind::Expression
            | RecordErrorKind::OversizedInteger
            | RecordErrorKind::MisplacedKey
            | RecordErrorKind::Expired
            | RecordErrorKind::DeletedInput => None,
        }
    }

    pub(crate) fn with(self, message: impl Into<String>) -> RecordError {
        RecordError {
            reason: self,
            message: message.into(),
        }
    }
}

/// An error in processing one record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RecordError {
    pub reason: RecordErrorKind,
    pub message: EvalError,
}

/// Inspects a raw record that failed, and describes the likely mistake in the definition of its stream or table.
pub(crate) fn hint(reason: RecordErrorKind, source: &DataSource, record: &InputRecord) -> Option<String> {
    let (bytes, format, side) = match reason {
        RecordErrorKind::UnreadableKey => (record.key.as_ref()?, &source.key_format, "KEY"),
        RecordErrorKind::UnreadableValue
        | RecordErrorKind::NullKey
        | RecordErrorKind::NullPrimaryKey
        | RecordErrorKind::AllNull
        | RecordErrorKind::NoTimestamp => (record.value.as_ref()?, &source.value_format, "VALUE"),
        _ => return None,
    };
    match (bytes.first()?, format.kind) {
        (0, FormatKind::Json | FormatKind::Delimited) => Some(format!(
            "it begins with the id of a schema: try {side}_FORMAT AVRO, JSON_SR or PROTOBUF"
        )),
        (b'{', kind) if kind.has_schema() => {
            Some(format!("it looks like plain JSON: try {side}_FORMAT='JSON'"))
        }
        (_, FormatKind::Json) if side == "VALUE" && bytes.len() <= HINT_BYTES_MAX => {
            nested_field_hint(source, std::str::from_utf8(bytes).ok()?, reason)
        }
        _ => None,
    }
}

/// Looks for a column that is missing at the top level of a JSON object but present deeper, and describes where it is.
fn nested_field_hint(source: &DataSource, text: &str, reason: RecordErrorKind) -> Option<String> {
    let top = json::members(text)?;
    let names = || top.iter().map(|(name, _)| &**name);
    let is_missing = |name: &&str| index_of_name(name, names()).is_none();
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
                if index_of_name(&name, missing.iter().copied()).is_some() {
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
        .filter(|_| matches!(reason, RecordErrorKind::NullKey | RecordErrorKind::NullPrimaryKey))?;
    Some(format!(
        "`{}` is declared as the key, and is a field of the value: declare a stream with it as a plain column",
        key.name
    ))
}
