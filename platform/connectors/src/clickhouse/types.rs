//! ClickHouse's types: reads those of a table, and chooses those of new columns. Pure.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use klamm_connect_runtime::data::{Data, Kind, Schema, Value, logical};
use klamm_protocol::CollectMap;

use crate::sinks::evolution::ColumnProfile;
use crate::sinks::row::DAY_NS;
use crate::sinks::type_family::TypeFamily;

/// Types that are nested more deeply count as unknown.
const DEPTH_MAX: usize = 32;

/// The columns of a table by name; `None` for those that the server computes.
pub(crate) type Columns = BTreeMap<String, Option<Column>>;

/// A column that takes values.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Column {
    pub kind: Type,
    /// Its type as the server writes it.
    pub written: String,
    pub has_default: bool,
}

impl Column {
    /// Whether a row must have a value for it, because the server would otherwise store a zero.
    pub(crate) fn is_needed(&self) -> bool {
        !self.has_default && !self.kind.may_be_empty()
    }
}

impl Type {
    /// Whether the type has an empty value: null, or no elements.
    pub(crate) fn may_be_empty(&self) -> bool {
        matches!(
            self,
            Type::Nullable(_) | Type::Array(_) | Type::Map(..) | Type::Json | Type::Variant { .. }
        )
    }

    /// `None` for a type whose values are neither numbers, flags nor times.
    pub(crate) fn profile(&self) -> Option<ColumnProfile> {
        Some(match self {
            Type::Nullable(inner) | Type::Array(inner) => inner.profile()?,
            Type::Bool => ColumnProfile::exact(TypeFamily::Boolean),
            Type::Int { bytes: ..=2, .. } => ColumnProfile::exact(TypeFamily::SmallInteger),
            Type::Int { .. } | Type::Decimal { .. } => ColumnProfile::exact(TypeFamily::Number),
            Type::Float { is_double } => ColumnProfile::float(*is_double),
            Type::Date(_) => ColumnProfile::time(TypeFamily::Timestamp, DAY_NS),
            Type::Instant { digits, .. } => {
                ColumnProfile::time(TypeFamily::Timestamp, 10_i128.pow(9 - digits))
            }
            Type::Time { digits } => ColumnProfile::time(TypeFamily::TimeOfDay, 10_i128.pow(9 - digits)),
            _ => return None,
        })
    }
}

/// A type, without the parts that only affect storage. Ranges are days since 1970.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Type {
    Nullable(Box<Type>),
    Int {
        bytes: usize,
        is_signed: bool,
    },
    Float {
        is_double: bool,
    },
    Decimal {
        scale: i32,
    },
    Bool,
    Text,
    Uuid,
    Date(RangeInclusive<i64>),
    /// `DateTime`, with no digits after the point, and `DateTime64`.
    Instant {
        digits: u32,
        days: RangeInclusive<i64>,
    },
    /// `Time`, with no digits after the point, and `Time64`.
    Time {
        digits: u32,
    },
    /// Its labels, each with its number.
    Enum(Vec<(String, i64)>),
    IpAddress {
        is_v6: bool,
    },
    Array(Box<Type>),
    Map(Box<Type>, Box<Type>),
    /// Elements without a name have an empty one.
    Tuple {
        elements: Vec<(String, Type)>,
        is_object: bool,
    },
    Json,
    /// `Variant` and `Dynamic`: the server chooses a type by the value's JSON.
    Variant {
        has_text: bool,
    },
    /// It takes no value from the sink, since the server might change one without an error.
    Unknown,
}

/// The features of a server's types, which depend on its version.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ServerFeatures {
    version: (u32, u32),
    /// Whether `Date32` and `DateTime64` hold the years 0 to 9999.
    pub has_all_years: bool,
}

impl ServerFeatures {
    /// Reads the response to `SELECT version()`.
    pub(crate) fn from_version(version: &str) -> ServerFeatures {
        let mut parts = version.trim().split('.').map(|part| part.parse().ok());
        let version = parts.next().flatten().zip(parts.next().flatten());
        ServerFeatures {
            version: version.unwrap_or((25, 0)),
            has_all_years: false,
        }
    }

    pub(crate) fn may_have_all_years(self) -> bool {
        self.version >= (26, 0)
    }

    /// Whether a column that a row in JSON leaves out gets its DEFAULT. Older servers give it zero.
    pub(crate) fn fills_defaults(self) -> bool {
        self.version >= (20, 0)
    }

    /// Whether materialized views can deduplicate by the token of the insert. Older servers may take the blocks of two views
    /// for the same.
    pub(crate) fn deduplicates_in_views(self) -> bool {
        self.version >= (24, 8)
    }

    /// Whether a `ReplacingMergeTree` takes a column that marks deleted rows.
    pub(crate) fn removes_deleted_rows(self) -> bool {
        self.version >= (23, 2)
    }

    pub(crate) fn parse_type(self, written: &str) -> Type {
        self.read(written, 0)
    }

    /// Reads the response to DESCRIBE TABLE.
    pub(crate) fn columns(self, described: &str) -> Columns {
        let column = |line: &str| {
            let mut parts = line.split('\t').map(unescaped);
            let (name, written) = (parts.next()?, parts.next()?);
            let default = parts.next().unwrap_or_default();
            let column = Column {
                kind: self.read(&written, 0),
                written,
                has_default: !default.is_empty(),
            };
            Some((
                name,
                (default != "MATERIALIZED" && default != "ALIAS").then_some(column),
            ))
        };
        described.lines().filter_map(column).collect_map()
    }

    fn read(self, written: &str, depth: usize) -> Type {
        let (name, arguments) = written.trim().split_once('(').unwrap_or((written.trim(), ""));
        let arguments = split(arguments.strip_suffix(')').unwrap_or(arguments));
        let inner = |written: &str| self.read(written, depth + 1);
        let tuple = || {
            let elements = arguments.iter().map(|element| named(element));
            let elements: Vec<_> = elements.map(|(name, written)| (name, inner(written))).collect();
            let is_object = self.version >= (22, 7) && elements.iter().all(|(name, _)| !name.is_empty());
            Type::Tuple { elements, is_object }
        };
        let day = |year, month, day| {
            klamm_formats::time::days(year, month, day).expect("every year has these days")
        };
        let years = |first, last| day(first, 1, 1)..=day(last, 12, 31);
        let long = match self.version {
            _ if self.has_all_years => years(0, 9999),
            version if version >= (22, 8) => years(1900, 2299),
            version if version >= (21, 4) => years(1925, 2282),
            _ => years(1970, 2105),
        };
        let bits = name
            .trim_start_matches('U')
            .strip_prefix("Int")
            .and_then(|bits| bits.parse::<usize>().ok());
        match (name, &arguments[..], bits) {
            _ if depth > DEPTH_MAX => Type::Unknown,
            (_, _, Some(bits)) => Type::Int {
                bytes: bits / 8,
                is_signed: !name.starts_with('U'),
            },
            ("Nullable", [one], _) => Type::Nullable(inner(one).into()),
            ("LowCardinality", [one], _) | ("SimpleAggregateFunction", [_, one], _) => inner(one),
            // BFloat16 has the range of Float32.
            ("BFloat16" | "Float32" | "Float64", ..) => Type::Float {
                is_double: name == "Float64",
            },
            ("Decimal", [_, scale], _) => scale
                .parse()
                .map_or(Type::Unknown, |scale| Type::Decimal { scale }),
            ("Bool", ..) => Type::Bool,
            ("String" | "FixedString", ..) => Type::Text,
            ("UUID", ..) => Type::Uuid,
            ("Date", ..) if self.version >= (21, 4) => Type::Date(0..=u16::MAX.into()),
            ("Date", ..) => Type::Date(years(1970, 2105)),
            ("Date32", ..) => Type::Date(long),
            // The last whole day that 32 bits of seconds reach.
            ("DateTime", ..) if self.version >= (21, 4) => Type::Instant {
                digits: 0,
                days: 0..=49_709,
            },
            ("DateTime", ..) => Type::Instant {
                digits: 0,
                days: years(1970, 2105),
            },
            ("DateTime64", [digits, ..], _) => Type::Instant {
                digits: digits.parse().unwrap_or(3).min(9),
                days: long,
            },
            ("Time", ..) => Type::Time { digits: 0 },
            ("Time64", [digits], _) => Type::Time {
                digits: digits.parse().unwrap_or(3).min(9),
            },
            ("Enum8" | "Enum16", ..) => {
                let labels = arguments.iter().map(|member| enum_member(member));
                labels.collect::<Option<_>>().map_or(Type::Unknown, Type::Enum)
            }
            ("IPv4" | "IPv6", ..) => Type::IpAddress {
                is_v6: name == "IPv6",
            },
            ("Point", ..) => inner("Tuple(Float64, Float64)"),
            ("Ring" | "LineString", ..) => inner("Array(Point)"),
            ("Polygon" | "MultiLineString", ..) => inner("Array(Ring)"),
            ("MultiPolygon", ..) => inner("Array(Polygon)"),
            ("Array", [one], _) => Type::Array(inner(one).into()),
            ("Map", [keys, values], _) => Type::Map(inner(keys).into(), inner(values).into()),
            ("Tuple", ..) => tuple(),
            ("Nested", ..) => Type::Array(tuple().into()),
            ("JSON" | "Object", ..) => Type::Json,
            ("Variant" | "Dynamic", ..) => Type::Variant {
                has_text: arguments.iter().any(|member| inner(member) == Type::Text),
            },
            _ => Type::Unknown,
        }
    }

    /// The type of a column for a value and others like it.
    pub(crate) fn type_of(self, data: &Data) -> String {
        match (&data.schema, &data.value) {
            (Some(schema), _) => self.schema_type(schema),
            (None, Value::Int(_)) => "Nullable(Int64)".to_owned(),
            (None, Value::Float(_)) => "Nullable(Float64)".to_owned(),
            (None, _) => "Nullable(String)".to_owned(),
        }
    }

    /// The same for a column that some rows have no value for.
    pub(crate) fn nullable_type_of(self, data: &Data) -> String {
        match &data.schema {
            Some(schema) => self.schema_type(&Schema::clone(schema).optional(true)),
            None => self.type_of(data),
        }
    }

    fn schema_type(self, schema: &Schema) -> String {
        let since = |version, name: &str, otherwise: &str| {
            (if self.version >= version { name } else { otherwise }).to_owned()
        };
        let instant = |digits: u8| since((20, 1), &format!("DateTime64({digits})"), "String");
        let parameter = |name| {
            schema
                .parameter(name)
                .and_then(|number| number.parse::<u32>().ok())
        };
        let bare = match (schema.name.as_deref().unwrap_or(""), &schema.kind) {
            (logical::DECIMAL, _) => match (parameter("connect.decimal.precision"), parameter("scale")) {
                (None | Some(..=38), Some(scale @ ..=38)) => format!("Decimal(38, {scale})"),
                _ => "String".to_owned(),
            },
            (logical::TIME | "io.debezium.time.Time" | "io.debezium.time.MicroTime", _) => {
                "String".to_owned()
            }
            (logical::DATE | "io.debezium.time.Date", _) => since((21, 9), "Date32", "String"),
            (logical::TIMESTAMP | "io.debezium.time.Timestamp", _) => instant(3),
            ("io.debezium.time.MicroTimestamp" | "io.debezium.time.ZonedTimestamp", _) => instant(6),
            ("io.debezium.time.NanoTimestamp", _) => instant(9),
            (_, Kind::Int8) => "Int8".to_owned(),
            (_, Kind::Int16) => "Int16".to_owned(),
            (_, Kind::Int32) => "Int32".to_owned(),
            (_, Kind::Int64) => "Int64".to_owned(),
            (_, Kind::Float32) => "Float32".to_owned(),
            (_, Kind::Float64) => "Float64".to_owned(),
            (_, Kind::Boolean) => since((21, 12), "Bool", "UInt8"),
            (_, Kind::Array(items)) => return format!("Array({})", self.schema_type(items)),
            _ => "String".to_owned(),
        };
        if schema.optional {
            format!("Nullable({bare})")
        } else {
            bare
        }
    }
}

/// Undoes the escapes of TabSeparated, and of quoted names.
pub(crate) fn unescaped(text: &str) -> String {
    let (mut letters, mut plain) = (text.chars(), String::new());
    while let Some(letter) = letters.next() {
        plain.push(match (letter == '\\').then(|| letters.next()).flatten() {
            None => letter,
            Some('n') => '\n',
            Some('r') => '\r',
            Some('t') => '\t',
            Some('b') => '\x08',
            Some('f') => '\x0c',
            Some('0') => '\0',
            Some(other) => other,
        });
    }
    plain
}

/// Tells for each letter of a type in turn whether it is outside of parentheses and quotes.
fn outside() -> impl FnMut(char) -> bool {
    let (mut depth, mut quote, mut is_escaped) = (0i32, None, false);
    move |letter| {
        match (quote, letter) {
            _ if is_escaped => is_escaped = false,
            (Some(_), '\\') => is_escaped = true,
            (Some(open), _) => quote = quote.filter(|_| letter != open),
            (None, '\'' | '`') => quote = Some(letter),
            (None, '(') => depth += 1,
            (None, ')') => depth -= 1,
            (None, _) => return depth == 0,
        }
        false
    }
}

fn split(arguments: &str) -> Vec<&str> {
    let mut is_outside = outside();
    arguments
        .split(|letter| is_outside(letter) && letter == ',')
        .map(str::trim)
        .collect()
}

/// Reads `'LABEL' = NUMBER`.
fn enum_member(member: &str) -> Option<(String, i64)> {
    let (label, number) = member.rsplit_once('=')?;
    let label = label.trim().strip_prefix('\'')?.strip_suffix('\'')?;
    Some((unescaped(label), number.trim().parse().ok()?))
}

/// The name and the type of a tuple's element.
fn named(element: &str) -> (String, &str) {
    let mut is_outside = outside();
    let (name, written) = element
        .split_once(|letter| is_outside(letter) && letter == ' ')
        .unwrap_or(("", element));
    let quoted = name.strip_prefix('`').and_then(|name| name.strip_suffix('`'));
    (quoted.map_or(name.to_owned(), unescaped), written)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn columns_with_odd_names_and_nested_types_are_read() {
        let described = "a\\tb\\\\c\\'\tTuple(\\n    `x y` Int8,\\n    b Array(Enum8(\\'a,)\\' = 1)))\t\t\nm\tInt8\tMATERIALIZED\t1\n";
        let elements = vec![
            (
                "x y".to_owned(),
                Type::Int {
                    bytes: 1,
                    is_signed: true,
                },
            ),
            (
                "b".to_owned(),
                Type::Array(Type::Enum(vec![("a,)".to_owned(), 1)]).into()),
            ),
        ];
        let tuple = Type::Tuple {
            elements,
            is_object: true,
        };
        let column = Column {
            kind: tuple,
            written: "Tuple(\n    `x y` Int8,\n    b Array(Enum8('a,)' = 1)))".to_owned(),
            has_default: false,
        };
        let expected = [("a\tb\\c'".to_owned(), Some(column)), ("m".to_owned(), None)];
        assert_eq!(
            ServerFeatures::from_version("24.8.1\n").columns(described),
            expected.into()
        );
    }

    #[test]
    fn new_columns_have_types_that_the_server_knows_and_that_hold_every_value() {
        for (schema, new, old) in [
            (Schema::logical(Kind::Int32, logical::DATE), "Date32", "String"),
            (
                Schema::logical(Kind::Int64, logical::TIMESTAMP),
                "DateTime64(3)",
                "String",
            ),
            (
                Schema::new(Kind::Boolean).optional(true),
                "Nullable(Bool)",
                "Nullable(UInt8)",
            ),
            (Schema::decimal(2), "Decimal(38, 2)", "Decimal(38, 2)"),
            (Schema::decimal(127), "String", "String"),
        ] {
            let data = Data::new(Arc::new(schema), Value::Null);
            assert_eq!(
                ["24.8", "18.16.1"].map(|version| ServerFeatures::from_version(version).type_of(&data)),
                [new, old]
            );
        }
    }
}
