//! Mappings: the one that a schema asks for, and the forms that an index's own mapping asks of values. Pure.
//!
//! The Java connectors write dates and times as plain numbers, and most of them are mapped as `long` in their indices.
//! Such a field would refuse a date as text, so it keeps getting numbers. In a mapping that the sink has made, such a field
//! means that the source has had a number there before a migration, so the sink marks its mappings.

use std::collections::{BTreeMap, BTreeSet};

use klamm_connect_runtime::data::{Kind, Schema, Value, logical};
use serde_json::{Map, Value as Json, json};

use crate::sinks::row::LogicalValue;

/// Debezium's timestamps that are text already.
pub(crate) const TEXT_TIMESTAMPS: [&str; 2] =
    ["io.debezium.time.ZonedTimestamp", "io.debezium.time.IsoTimestamp"];

/// The member of a mapping's `_meta` that marks it as the sink's.
pub(crate) const OWN_MARK: &str = "klamm_from_schema";

/// The form in which a field takes a date, a time or a decimal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FieldFormat {
    /// The field is text, or is not mapped yet.
    Any,
    /// A `date` that reads ISO 8601.
    Date,
    /// A `date` that reads only numbers of this many nanoseconds since 1970.
    Epoch(i128),
    /// The number that the record has.
    Number,
    /// An object, as the Java connectors make of Debezium's `VariableScaleDecimal`.
    Object,
}

/// What the sink knows about the mapping of an index.
#[derive(Debug, Default)]
pub(crate) struct Mapping {
    /// By the field's path, with dots.
    forms: BTreeMap<String, FieldFormat>,
    /// The paths of the fields for whole numbers.
    integers: BTreeSet<String>,
    is_hidden: bool,
    /// Whether it has [`OWN_MARK`].
    is_own: bool,
    /// Whether the index has no field mappings, not even from a template.
    pub is_empty: bool,
}

impl Mapping {
    /// For a user who may not read the mapping. Numbers fit whatever the Java connectors have made.
    pub(crate) fn hidden() -> Mapping {
        Mapping {
            is_hidden: true,
            ..Mapping::default()
        }
    }

    /// Reads the response to `GET /NAME/_mapping`. Of the indices of an alias or a data stream, the one with the highest
    /// name counts, since rollovers number them.
    pub(crate) fn from_response(response: &Json) -> Mapping {
        let newest = response
            .as_object()
            .into_iter()
            .flatten()
            .max_by_key(|(name, _)| *name);
        let mappings = newest.map_or(&Json::Null, |(_, index)| &index["mappings"]);
        let mut mapping = Mapping {
            is_empty: mappings.as_object().is_some_and(Map::is_empty),
            is_own: mappings["_meta"][OWN_MARK] == true,
            ..Mapping::default()
        };
        mapping.read("", mappings);
        mapping
    }

    fn read(&mut self, prefix: &str, object: &Json) {
        for (name, field) in object["properties"].as_object().into_iter().flatten() {
            let format = field["format"].as_str().unwrap_or("date_optional_time");
            let kind = field["type"].as_str().unwrap_or("object");
            if ["byte", "short", "integer", "long"].contains(&kind) {
                self.integers.insert(format!("{prefix}{name}"));
            }
            let form = match kind {
                "object" | "nested" => FieldFormat::Object,
                "date" | "date_nanos" if format.contains("date_optional_time") => FieldFormat::Date,
                "date" | "date_nanos" if format.contains("epoch_millis") => FieldFormat::Epoch(1_000_000),
                "date" | "date_nanos" if format.contains("epoch_second") => FieldFormat::Epoch(1_000_000_000),
                "date" | "date_nanos" => FieldFormat::Date,
                "byte" | "short" | "integer" | "long" | "unsigned_long" | "half_float" | "float"
                | "scaled_float" | "double" => FieldFormat::Number,
                _ => FieldFormat::Any,
            };
            self.forms.insert(format!("{prefix}{name}"), form);
            if form == FieldFormat::Object {
                self.read(&format!("{prefix}{name}."), field);
            }
        }
    }

    /// Checks a value against a mapping that the sink has made from an earlier schema. The server would take a time as its
    /// number, and cut a fraction off.
    ///
    /// # Errors
    /// The field and the remedy.
    pub(crate) fn check(&self, path: &str, schema: &Schema, value: &Value) -> Result<(), String> {
        if !self.is_own || schema.name.is_none() && !matches!(value, Value::Float(_)) {
            return Ok(());
        }
        let fits = match (LogicalValue::from_value(Some(schema), value), value) {
            (Some(LogicalValue::Decimal(digits)), _) => {
                let fraction = digits.split_once('.').map_or("", |(_, fraction)| fraction);
                fraction.bytes().all(|digit| digit == b'0') || !self.integers.contains(path)
            }
            (Some(_), _) => self.form(path) != FieldFormat::Number,
            (None, Value::Float(number)) => number.fract() == 0.0 || !self.integers.contains(path),
            (None, _) => true,
        };
        if fits {
            return Ok(());
        }
        Err(format!(
            "the field {path} has another type than in the index's mapping, which cannot follow its source. Delete the \
             index, restart the task, and send the source execute-snapshot"
        ))
    }

    pub(crate) fn form(&self, path: &str) -> FieldFormat {
        let unmapped = if self.is_hidden {
            FieldFormat::Number
        } else {
            FieldFormat::Any
        };
        self.forms.get(path).copied().unwrap_or(unmapped)
    }
}

/// The mapping for values of a schema.
pub(crate) fn mapping_of(schema: &Schema, has_compact_maps: bool) -> Json {
    let inner = |schema| mapping_of(schema, has_compact_maps);
    let is_time = LogicalValue::from_value(Some(schema), &Value::Int(0)).is_some();
    let kind = match &schema.kind {
        _ if schema.is(logical::DECIMAL) || schema.is(logical::VARIABLE_DECIMAL) => "double",
        _ if is_time || TEXT_TIMESTAMPS.iter().any(|name| schema.is(name)) => "date",
        Kind::Boolean => "boolean",
        Kind::Int8 => "byte",
        Kind::Int16 => "short",
        Kind::Int32 => "integer",
        Kind::Int64 => "long",
        Kind::Float32 => "float",
        Kind::Float64 => "double",
        Kind::Bytes => "binary",
        Kind::String => {
            return json!({"type": "text", "fields": {"keyword": {"type": "keyword", "ignore_above": 256}}});
        }
        Kind::Array(items) => return inner(items),
        Kind::Map(keys, _) if has_compact_maps && keys.kind == Kind::String => "object",
        Kind::Map(keys, values) => return json!({"properties": {"key": inner(keys), "value": inner(values)}}),
        Kind::Struct(fields) => {
            let fields = fields
                .iter()
                .map(|field| (field.name.clone(), inner(&field.schema)));
            return json!({"properties": fields.collect::<Map<_, _>>()});
        }
    };
    json!({"type": kind})
}
