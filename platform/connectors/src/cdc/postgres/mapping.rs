//! Maps columns to Debezium's schemas, and chooses how to read their values. Pure functions.

use std::sync::Arc;

use klamm_connect_runtime::data::{Field, Kind, Schema, Value};
use klamm_formats::decimal;

use super::defaults;
use crate::cdc::hiding::Hiding;
use crate::cdc::masks::Mask;
use crate::cdc::types::{DecimalMode, TypeMapping, UnknownTypeMode, geometric, semantic};
use crate::postgres::geometry::Shape;
use crate::postgres::text_parser::{TextParser, declared_numeric, oid};

/// The columns of a table.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Columns {
    /// The columns that its rows contain.
    pub listed: Vec<Column>,
    /// The names of the columns that changes lack: generated ones, and those that the publication leaves out.
    pub unsent: Vec<String>,
    /// The publication's condition for its rows.
    pub row_filter: Option<String>,
    /// How many columns the key in the catalog has, whether they are listed or not.
    pub key_length: usize,
}

impl Columns {
    /// The name and the index of each column of the table's own key; none if its rows lack a part of that.
    pub(crate) fn key(&self) -> impl Iterator<Item = (&str, usize)> {
        let columns = self.listed.iter().zip(0..);
        let key = columns.filter(|(column, _)| column.key > 0 && !column.key_is_partial);
        key.map(|(column, at)| (column.name.as_str(), at))
    }
}

/// A column, with its data from the catalog.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Column {
    pub name: String,
    /// The type's object id.
    pub type_oid: u32,
    /// Length or precision, in the type's packed form.
    pub modifier: i32,
    /// How many digits an amount of money has after the point. The server's `lc_monetary` decides that.
    pub money_digits: u8,
    /// Whether it is NOT NULL in all rows.
    pub required: bool,
    /// Its position in the key, from 1; 0 for none.
    pub key: usize,
    /// Whether that key is only a unique index, which the user has not declared as the row identity.
    pub key_is_unique_index: bool,
    /// Whether that key includes a column that change events lack.
    pub key_is_partial: bool,
    /// Whether the server computes it from other columns.
    pub is_generated: bool,
    /// For an array: the type of its elements.
    pub item_oid: u32,
    /// The labels of an enumeration, or of an array's elements.
    pub labels: Vec<String>,
    /// The name of its type or of its elements' type, which types of extensions are known by.
    pub type_name: String,
    /// The expression for its default.
    pub default: Option<String>,
    /// What the settings hide of it. The next two follow from that.
    pub hiding: Option<Hiding>,
    /// Whether values lack it.
    pub is_excluded: bool,
    /// The mask for its values.
    pub mask: Option<Mask>,
}

impl Column {
    /// The maximum number of characters of its values, if its type says so.
    pub(crate) fn length(&self) -> Option<usize> {
        if self.type_oid == oid::CHAR {
            return Some(1);
        }
        let has_length = [oid::VARCHAR, oid::BPCHAR].contains(&self.type_oid);
        usize::try_from(self.modifier - 4).ok().filter(|_| has_length)
    }
}

impl TypeMapping {
    /// A column's type, and how to read it; `None` for types that Debezium does not support either.
    pub(crate) fn known_field(&self, column: &Column) -> Option<(Schema, TextParser)> {
        match column.item_oid {
            0 => self.of_type(column.type_oid, column),
            item_oid => self.of_type(item_oid, column).map(|(items, reading)| {
                // Debezium makes an exception for enumerations.
                let items = Arc::new(items.optional(column.labels.is_empty()));
                (
                    Schema::new(Kind::Array(items)),
                    TextParser::Array(Box::new(reading)),
                )
            }),
        }
    }

    /// A column's schema, and how to read it; `None` if records lack it for its type.
    pub(crate) fn field(&self, column: &Column) -> Option<(Arc<Schema>, TextParser)> {
        let (schema, reading) = self.known_field(column).or_else(|| match self.unknown {
            // A registry accepts the field beside a schema of Debezium's, which lacks it, only if it is optional.
            UnknownTypeMode::Text => Some((
                Schema::new(Kind::String).optional(column.key == 0),
                TextParser::Text,
            )),
            UnknownTypeMode::Bytes => Some(self.bytes(TextParser::TextBytes)),
            UnknownTypeMode::Omit => None,
        })?;
        let is_optional = schema.optional || !column.required;
        let mut schema = schema.optional(is_optional);
        if column.item_oid == 0
            && let Some(default) = &column.default
        {
            schema.default =
                defaults::value_of(default, column.type_oid, !column.labels.is_empty(), &reading);
            // The expression has no zeros at the end, but the column's values do.
            if let (oid::NUMERIC, Some(Value::String(text))) = (column.type_oid, &schema.default)
                && let Some(scale) = declared_numeric(column.modifier).map(|(_, scale)| scale)
                && let Some(unscaled) = decimal::from_text(text, scale)
            {
                schema.default = Some(Value::String(decimal::to_text(&unscaled, scale).into()));
            }
        }
        if let Some(default) = column.default.as_ref().filter(|_| !column.is_generated) {
            // Avro takes an added field only with a default of a plain type, or else with null.
            schema.optional |= schema.default.is_none() && column.key == 0;
            if column.item_oid != 0 {
                schema.default = defaults::array_of(default, &reading);
            }
        }
        Some((Arc::new(schema), reading))
    }

    fn of_type(&self, type_oid: u32, column: &Column) -> Option<(Schema, TextParser)> {
        let (modifier, labels) = (column.modifier, &column.labels);
        if let Some(shape) = Shape::for_oid(type_oid) {
            return Some((geometric(shape), TextParser::Shape(shape)));
        }
        Some(match type_oid {
            oid::BOOL => (Schema::new(Kind::Boolean), TextParser::Boolean),
            oid::INT2 => (Schema::new(Kind::Int16), TextParser::Int),
            oid::INT4 => (Schema::new(Kind::Int32), TextParser::Int),
            oid::INT8 | oid::OID => (Schema::new(Kind::Int64), TextParser::Int),
            oid::FLOAT4 => (Schema::new(Kind::Float32), TextParser::Float),
            oid::FLOAT8 => (Schema::new(Kind::Float64), TextParser::Float),
            oid::NUMERIC => self.numeric(modifier),
            oid::MONEY => {
                let scale = i32::from(column.money_digits.max(2));
                let (schema, number) = match self.decimals {
                    DecimalMode::Precise => (Schema::decimal(scale), TextParser::Decimal(scale)),
                    DecimalMode::Double => (Schema::new(Kind::Float64), TextParser::Float),
                    DecimalMode::Text => (Schema::new(Kind::String), TextParser::Text),
                };
                (schema, TextParser::Money(column.money_digits, Box::new(number)))
            }
            oid::CHAR
            | oid::NAME
            | oid::TEXT
            | oid::BPCHAR
            | oid::VARCHAR
            | oid::INET
            | oid::CIDR
            | oid::MACADDR
            | oid::MACADDR8
            | oid::INT4RANGE
            | oid::INT8RANGE
            | oid::NUMRANGE
            | oid::DATERANGE
            | oid::TSRANGE
            | oid::TSTZRANGE => (Schema::new(Kind::String), TextParser::Text),
            oid::TSVECTOR => (semantic(Kind::String, "data.Tsvector"), TextParser::Text),
            oid::JSON | oid::JSONB => (semantic(Kind::String, "data.Json"), TextParser::Text),
            oid::UUID => (semantic(Kind::String, "data.Uuid"), TextParser::Text),
            oid::XML => (semantic(Kind::String, "data.Xml"), TextParser::Text),
            oid::BYTEA => self.bytes(TextParser::Bytes),
            oid::BIT | oid::VARBIT if modifier == 1 => (Schema::new(Kind::Boolean), TextParser::Boolean),
            oid::BIT | oid::VARBIT => {
                let length = if modifier > 0 { modifier } else { i32::MAX };
                let schema = semantic(Kind::Bytes, "data.Bits").with("length", length.to_string());
                (schema, TextParser::Bits)
            }
            oid::INTERVAL if self.interval_is_text => {
                (semantic(Kind::String, "time.Interval"), TextParser::IntervalText)
            }
            oid::INTERVAL => (semantic(Kind::Int64, "time.MicroDuration"), TextParser::Interval),
            oid::TIMESTAMPTZ => (
                semantic(Kind::String, "time.ZonedTimestamp"),
                TextParser::InstantText(usize::try_from(modifier).unwrap_or(6)),
            ),
            oid::TIMETZ => (semantic(Kind::String, "time.ZonedTime"), TextParser::TimeText),
            oid::DATE => (self.date(), TextParser::Days),
            oid::TIME => {
                let (schema, unit) = self.time(modifier);
                (schema, TextParser::TimeOfDay(unit))
            }
            oid::TIMESTAMP => {
                let (schema, unit) = self.timestamp(modifier);
                (schema, TextParser::Instant(unit))
            }
            _ if !labels.is_empty() => {
                let schema = semantic(Kind::String, "data.Enum").with("allowed", labels.join(","));
                (schema, TextParser::Text)
            }
            _ => match column.type_name.as_str() {
                "citext" => (Schema::new(Kind::String), TextParser::Text),
                "ltree" => (semantic(Kind::String, "data.Ltree"), TextParser::Text),
                "hstore" if self.hstore_is_map => {
                    let text = |optional| Arc::new(Schema::new(Kind::String).optional(optional));
                    (
                        Schema::new(Kind::Map(text(false), text(true))),
                        TextParser::HstoreMap,
                    )
                }
                "hstore" => (semantic(Kind::String, "data.Json"), TextParser::Hstore),
                _ => return None,
            },
        })
    }

    fn bytes(&self, reading: TextParser) -> (Schema, TextParser) {
        match self.binary {
            None => (Schema::new(Kind::Bytes), reading),
            Some(encoding) => (
                Schema::new(Kind::String),
                TextParser::Encoded(Box::new(reading), encoding),
            ),
        }
    }

    fn numeric(&self, modifier: i32) -> (Schema, TextParser) {
        match self.decimals {
            DecimalMode::Double => (Schema::new(Kind::Float64), TextParser::Float),
            DecimalMode::Text => (Schema::new(Kind::String), TextParser::DecimalText),
            DecimalMode::Precise => {
                if let Some((precision, scale)) = declared_numeric(modifier) {
                    let schema = Schema::decimal(scale);
                    let schema = schema.with("connect.decimal.precision", precision.to_string());
                    return (schema, TextParser::Decimal(scale));
                }
                let fields = [("scale", Kind::Int32), ("value", Kind::Bytes)];
                let fields = fields.map(|(name, kind)| Field {
                    name: name.to_owned(),
                    schema: Arc::new(Schema::new(kind)),
                });
                let mut schema = semantic(Kind::Struct(fields.into()), "data.VariableScaleDecimal");
                schema.doc = Some("Variable scaled decimal".to_owned());
                (schema, TextParser::VariableDecimal)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cdc::types::TimePrecisionMode;

    fn described(mapping: TypeMapping, type_oid: u32, modifier: i32) -> String {
        let column = Column {
            name: "c".into(),
            type_oid,
            modifier,
            required: true,
            ..Column::default()
        };
        match mapping.field(&column) {
            Some((schema, _)) => {
                let name = schema
                    .name
                    .as_deref()
                    .unwrap_or("-")
                    .rsplit('.')
                    .next()
                    .unwrap_or("");
                format!("{} {name}", schema.kind.name())
            }
            None => "nothing".into(),
        }
    }

    #[test]
    fn times_have_the_precision_of_their_column() {
        let mapping = |times| TypeMapping {
            times,
            ..TypeMapping::default()
        };
        for (times, type_oid, modifier, expected) in [
            (
                TimePrecisionMode::Adaptive,
                oid::TIMESTAMP,
                -1,
                "int64 MicroTimestamp",
            ),
            (TimePrecisionMode::Adaptive, oid::TIMESTAMP, 3, "int64 Timestamp"),
            (TimePrecisionMode::Adaptive, oid::TIME, 0, "int32 Time"),
            (TimePrecisionMode::AdaptiveMicros, oid::TIME, 0, "int64 MicroTime"),
            (TimePrecisionMode::Connect, oid::TIMESTAMP, -1, "int64 Timestamp"),
            (TimePrecisionMode::Connect, oid::DATE, -1, "int32 Date"),
            (
                TimePrecisionMode::Adaptive,
                oid::TIMESTAMPTZ,
                -1,
                "string ZonedTimestamp",
            ),
        ] {
            assert_eq!(described(mapping(times), type_oid, modifier), expected);
        }
    }

    #[test]
    fn decimals_keep_their_digits_unless_told_otherwise() {
        let mapping = |decimals| TypeMapping {
            decimals,
            ..TypeMapping::default()
        };
        let declared = (10 << 16 | 2) + 4;
        for (decimals, modifier, expected) in [
            (DecimalMode::Precise, declared, "bytes Decimal"),
            (DecimalMode::Precise, -1, "struct VariableScaleDecimal"),
            (DecimalMode::Double, declared, "double -"),
            (DecimalMode::Text, declared, "string -"),
        ] {
            assert_eq!(described(mapping(decimals), oid::NUMERIC, modifier), expected);
        }
        assert_eq!(described(mapping(DecimalMode::Precise), 3220, -1), "string -");
        let omitting = TypeMapping {
            unknown: UnknownTypeMode::Omit,
            ..TypeMapping::default()
        };
        assert_eq!(described(omitting, 3220, -1), "nothing");
    }
}
