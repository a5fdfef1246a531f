//! Debezium's types for columns, and the settings that choose among them. Pure.

use std::sync::Arc;

use klamm_connect_runtime::data::{Kind, Schema, logical};

use crate::postgres::geometry::Shape;
use crate::postgres::text_parser::{Encoding, TimeUnit};

/// `decimal.handling.mode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub(crate) enum DecimalMode {
    /// Connect's Decimal.
    #[default]
    Precise,
    /// Doubles, which may lose digits.
    Double,
    /// Text.
    Text,
}

/// `time.precision.mode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub(crate) enum TimePrecisionMode {
    /// Milliseconds or microseconds, depending on the column's precision.
    #[default]
    Adaptive,
    /// The same, but microseconds for times of the day.
    AdaptiveMicros,
    /// Connect's types, in milliseconds.
    Connect,
}

/// What a column of an unknown type becomes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub(crate) enum UnknownTypeMode {
    /// The text that the database prints.
    #[default]
    Text,
    /// The bytes of that text.
    Bytes,
    /// Records lack it.
    Omit,
}

/// How a database's values are mapped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub(crate) struct TypeMapping {
    /// For NUMERIC and MONEY columns.
    pub decimals: DecimalMode,
    /// For dates and times.
    pub times: TimePrecisionMode,
    /// `binary.handling.mode`; `None` for bytes.
    pub binary: Option<Encoding>,
    /// `hstore.handling.mode=map`.
    pub hstore_is_map: bool,
    /// `interval.handling.mode=string`.
    pub interval_is_text: bool,
    /// `include.unknown.datatypes`.
    pub unknown: UnknownTypeMode,
}

/// One of Debezium's semantic types: text or a number with a name.
pub(crate) fn semantic(kind: Kind, name: &str) -> Schema {
    Schema::logical(kind, &format!("io.debezium.{name}"))
}

/// The schema of a geometric type. As in Debezium, all but points are optional, even in a NOT NULL column.
pub(crate) fn geometric(shape: Shape) -> Schema {
    let (number, maybe) = (
        || Schema::new(Kind::Float64),
        |kind| Schema::new(kind).optional(true),
    );
    let text = || Arc::new(Schema::new(Kind::String));
    let (name, doc, fields) = match shape {
        Shape::Point => {
            let (wkb, srid) = (maybe(Kind::Bytes), maybe(Kind::Int32));
            (
                "Point",
                "Geometry (POINT)",
                vec![("x", number()), ("y", number()), ("wkb", wkb), ("srid", srid)],
            )
        }
        Shape::Line => (
            "Line",
            "Geometry (LINE)",
            vec![("a", number()), ("b", number()), ("c", number())],
        ),
        Shape::Circle => (
            "Circle",
            "Geometry (CIRCLE)",
            vec![("center", geometric(Shape::Point)), ("radius", number())],
        ),
        _ => {
            let (wkb, extensions) = (Schema::new(Kind::Bytes), maybe(Kind::Map(text(), text())));
            (
                "Geometry",
                "Geometry",
                vec![
                    ("wkb", wkb),
                    ("srid", maybe(Kind::Int32)),
                    ("extensions", extensions),
                ],
            )
        }
    };
    let fields = fields
        .into_iter()
        .map(|(name, schema)| (name.to_owned(), Arc::new(schema)));
    let mut schema = Schema::of_fields(fields)
        .named(format!("io.debezium.data.geometry.{name}"))
        .versioned(if name == "Geometry" { 2 } else { 1 })
        .optional(shape != Shape::Point);
    schema.doc = Some(doc.to_owned());
    schema
}

impl TypeMapping {
    pub(crate) fn date(&self) -> Schema {
        match self.times {
            TimePrecisionMode::Connect => Schema::logical(Kind::Int32, logical::DATE),
            _ => semantic(Kind::Int32, "time.Date"),
        }
    }

    /// For a time of the day with `precision` digits of the second.
    pub(crate) fn time(&self, precision: i32) -> (Schema, TimeUnit) {
        match self.times {
            TimePrecisionMode::Connect => (Schema::logical(Kind::Int32, logical::TIME), TimeUnit::Millis),
            TimePrecisionMode::Adaptive if (0..=3).contains(&precision) => {
                (semantic(Kind::Int32, "time.Time"), TimeUnit::Millis)
            }
            _ => (semantic(Kind::Int64, "time.MicroTime"), TimeUnit::Micros),
        }
    }

    /// For a date with a time, and without a zone.
    pub(crate) fn timestamp(&self, precision: i32) -> (Schema, TimeUnit) {
        match self.times {
            TimePrecisionMode::Connect => {
                (Schema::logical(Kind::Int64, logical::TIMESTAMP), TimeUnit::Millis)
            }
            _ if (0..=3).contains(&precision) => (semantic(Kind::Int64, "time.Timestamp"), TimeUnit::Millis),
            _ => (semantic(Kind::Int64, "time.MicroTimestamp"), TimeUnit::Micros),
        }
    }
}
