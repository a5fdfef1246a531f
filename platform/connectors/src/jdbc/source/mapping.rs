//! Maps PostgreSQL's columns to the schemas of the Java connector, and chooses how to read their values. Decimals and
//! timestamps follow the same settings in every database. Pure functions.

use klamm_connect_runtime::data::{Kind, Schema, logical};
use klamm_formats::time::Zone;

use super::column::Parser;
use crate::postgres::text_parser::{TextParser, TimeUnit, declared_numeric, oid};

/// A column, with its data from the catalog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CatalogColumn {
    /// The type's object id.
    pub type_oid: u32,
    /// Length or precision, in the type's packed form.
    pub modifier: i32,
    /// Whether it is NOT NULL.
    pub required: bool,
    /// Whether its type is an enumeration.
    pub is_enum: bool,
}

/// `numeric.mapping`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NumericMapping {
    /// All become Decimal.
    Decimal,
    /// Whole numbers of up to 18 digits become integers.
    PrecisionOnly,
    /// Numbers of up to 18 digits become integers, or doubles if they have a fraction.
    BestFit,
    /// All numbers with a fraction become doubles.
    EagerDouble,
}

/// How a table's values are mapped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TypeMapping {
    /// For NUMERIC columns.
    pub numerics: NumericMapping,
    /// `None` for Connect's Timestamp; otherwise a number in this unit.
    pub timestamps: Option<TimeUnit>,
    /// The zone of columns that have none.
    pub zone: Zone,
}

/// The digits after the point of a column without a declared scale. The Java connector has the same number.
const SCALE_UNDECLARED: i32 = 127;

/// How many digits surely fit into 64 bits.
const DIGITS_MAX: i32 = 18;

impl TypeMapping {
    /// The schema and parser for a type that the Java connector does not support: an array of `items`, or else text. The
    /// field is always optional, so that a schema which gains it stays compatible.
    pub(crate) fn extra_field(&self, items: Option<&CatalogColumn>) -> (Schema, TextParser) {
        let text = || (Schema::new(Kind::String), TextParser::Text);
        let (schema, reading) = match items.map(|items| self.field(items).unwrap_or_else(text)) {
            Some((schema, reading)) => (
                Schema::new(Kind::Array(schema.optional(true).into())),
                TextParser::Array(reading.into()),
            ),
            None => text(),
        };
        (schema.optional(true), reading)
    }

    /// Lets a parser of timestamps without a time zone read them in `db.timezone`.
    pub(crate) fn local_timestamps(&self, parser: Parser) -> Parser {
        match self.zone == Zone::UTC {
            true => parser,
            false => Parser::LocalTimestamp(
                parser.into(),
                self.timestamps.unwrap_or(TimeUnit::Millis),
                self.zone,
            ),
        }
    }

    /// A column's schema, and how to read it; `None` for types that the Java connector does not support either.
    pub(crate) fn field(&self, column: &CatalogColumn) -> Option<(Schema, TextParser)> {
        let (schema, reading) = match column.type_oid {
            oid::BOOL => (Schema::new(Kind::Boolean), TextParser::Boolean),
            oid::INT2 => (Schema::new(Kind::Int16), TextParser::Int),
            oid::INT4 => (Schema::new(Kind::Int32), TextParser::Int),
            oid::INT8 | oid::OID => (Schema::new(Kind::Int64), TextParser::Int),
            oid::FLOAT4 => (Schema::new(Kind::Float32), TextParser::Float),
            oid::FLOAT8 => (Schema::new(Kind::Float64), TextParser::Float),
            oid::NUMERIC => self.numeric(declared_numeric(column.modifier)),
            oid::CHAR
            | oid::NAME
            | oid::TEXT
            | oid::BPCHAR
            | oid::VARCHAR
            | oid::XML
            | oid::JSON
            | oid::JSONB
            | oid::UUID => (Schema::new(Kind::String), TextParser::Text),
            oid::BYTEA => (Schema::new(Kind::Bytes), TextParser::Bytes),
            oid::BIT if column.modifier == 1 => (Schema::new(Kind::Boolean), TextParser::Boolean),
            oid::BIT => (Schema::new(Kind::Bytes), TextParser::TextBytes),
            oid::MONEY => (Schema::new(Kind::Float64), TextParser::MoneyFloat),
            oid::DATE => (Schema::logical(Kind::Int32, logical::DATE), TextParser::Days),
            oid::TIME | oid::TIMETZ => (
                Schema::logical(Kind::Int32, logical::TIME),
                TextParser::TimeOfDay(TimeUnit::Millis),
            ),
            oid::TIMESTAMP | oid::TIMESTAMPTZ => self.timestamp(),
            _ if column.is_enum => (Schema::new(Kind::String), TextParser::Text),
            _ => return None,
        };
        Some((schema.optional(!column.required), reading))
    }

    /// For a timestamp.
    pub(crate) fn timestamp(&self) -> (Schema, TextParser) {
        match self.timestamps {
            None => (
                Schema::logical(Kind::Int64, logical::TIMESTAMP),
                TextParser::Instant(TimeUnit::Millis),
            ),
            Some(unit) => (Schema::new(Kind::Int64), TextParser::Instant(unit)),
        }
    }

    /// For a decimal with this precision and scale, if it declares them.
    pub(crate) fn numeric(&self, declared: Option<(i32, i32)>) -> (Schema, TextParser) {
        let (precision, scale) = declared.unwrap_or((0, SCALE_UNDECLARED));
        let declared = declared.is_some();
        let double = (Schema::new(Kind::Float64), TextParser::Float);
        let whole = || {
            let kind = match precision - scale.min(0) {
                ..=2 => Kind::Int8,
                3..=4 => Kind::Int16,
                5..=9 => Kind::Int32,
                _ => Kind::Int64,
            };
            (Schema::new(kind), TextParser::Int)
        };
        match self.numerics {
            NumericMapping::Decimal => {}
            // A column without a declared precision may have any value.
            NumericMapping::PrecisionOnly if !declared => {}
            NumericMapping::BestFit | NumericMapping::EagerDouble if !declared => return double,
            NumericMapping::PrecisionOnly if scale == 0 && precision <= DIGITS_MAX => return whole(),
            NumericMapping::BestFit | NumericMapping::EagerDouble
                if scale <= 0 && precision - scale <= DIGITS_MAX =>
            {
                return whole();
            }
            NumericMapping::BestFit if scale > 0 && precision <= DIGITS_MAX => return double,
            NumericMapping::EagerDouble if scale > 0 => return double,
            _ => {}
        }
        let schema = Schema::decimal(scale).with("connect.decimal.precision", precision.to_string());
        (schema, TextParser::Decimal(scale))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn column(type_oid: u32, modifier: i32) -> CatalogColumn {
        CatalogColumn {
            type_oid,
            modifier,
            required: true,
            is_enum: false,
        }
    }

    fn numeric(precision: i32, scale: i32) -> i32 {
        (precision << 16 | scale & 0x7ff) + 4
    }

    #[test]
    fn numerics_become_what_their_mapping_says() {
        use NumericMapping::{BestFit, Decimal, EagerDouble, PrecisionOnly};
        let kind = |numerics, modifier| {
            let mapping = TypeMapping {
                numerics,
                timestamps: None,
                zone: Zone::UTC,
            };
            let (schema, reading) = mapping.field(&column(oid::NUMERIC, modifier)).unwrap();
            format!("{} {reading:?}", schema.kind.name())
        };
        for (numerics, modifier, expected) in [
            (Decimal, numeric(10, 2), "bytes Decimal(2)"),
            (Decimal, -1, "bytes Decimal(127)"),
            (PrecisionOnly, numeric(5, 0), "int32 Int"),
            (PrecisionOnly, numeric(5, 1), "bytes Decimal(1)"),
            (BestFit, numeric(18, 2), "double Float"),
            (BestFit, numeric(19, 2), "bytes Decimal(2)"),
            (BestFit, numeric(2, -3), "int32 Int"),
            (EagerDouble, numeric(30, 2), "double Float"),
            (EagerDouble, -1, "double Float"),
        ] {
            assert_eq!(kind(numerics, modifier), expected, "{numerics:?} {modifier}");
        }
    }

    #[test]
    fn a_decimal_says_scale_and_precision_and_an_unknown_type_has_no_field_of_the_original() {
        let mapping = TypeMapping {
            numerics: NumericMapping::Decimal,
            timestamps: None,
            zone: Zone::UTC,
        };
        let (schema, _) = mapping.field(&column(oid::NUMERIC, numeric(10, 2))).unwrap();
        assert_eq!(schema.parameter("scale"), Some("2"));
        assert_eq!(schema.parameter("connect.decimal.precision"), Some("10"));
        assert!(mapping.field(&column(oid::INET, -1)).is_none());
        assert!(
            mapping
                .field(&CatalogColumn {
                    is_enum: true,
                    ..column(99_999, -1)
                })
                .is_some()
        );
    }
}
