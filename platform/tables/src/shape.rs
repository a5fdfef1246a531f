//! [`IcebergShape`]: the schema of a key or value in Iceberg's types, how a table's schema evolves to take it, and how its values are converted. These rules are a stored format: docs/use/tables.md has them, and existing tables depend on them.

use std::sync::Arc;

use chrono::{DateTime, FixedOffset, NaiveDate};
use klamm_formats::data::{Kind, Schema, Value, logical, nulls};
use klamm_formats::json::number::EXACT_DOUBLE_MAX;
use klamm_formats::mapping::{SchemaMapping, mark};
use klamm_formats::meter::charge_items;
use klamm_formats::{ValueError, decimal, json};

use crate::columns::unscaled;
use crate::schema::{Column, KAFKA, Type, set};

/// The column with a key that has a schema.
pub(crate) const KEY: &str = "_key";

/// The most columns of a table, with those in structs, lists and maps.
const COLUMNS_MAX: i32 = 5_000;

/// Deeper parts of a value are kept as JSON.
pub(crate) const DEPTH_MAX: usize = 16;

/// A part that is kept as JSON may become as long as that of a record with this size.
const JSON_SOURCE_BYTES: usize = 32 << 10;

const PRECISION_MAX: u8 = 38;

/// Debezium writes PostgreSQL's `infinity` as a number beyond this, in any unit.
const INFINITE: u64 = 9_000_000_000_000_000_000;

/// The same for dates, in days.
const INFINITE_DAYS: u64 = 2_147_000_000;

pub(crate) const DAY_MICROS: i64 = 86_400_000_000;

/// How a single value is converted.
#[derive(Clone, Debug)]
enum Conversion {
    None,
    /// A time in milliseconds.
    Millis,
    /// A time as text, with its offset from UTC.
    Zoned,
    /// A date as text.
    IsoDate,
    /// A whole number for a column of doubles.
    ToDouble,
    Unsigned,
    /// A decimal with this scale, to text.
    Digits(i32),
    /// A struct of scale and digits, to text.
    ScaledDigits,
    /// A struct without fields, which Parquet cannot have, to `true`.
    Present,
    /// A record inside itself, to JSON.
    Json(Arc<SchemaMapping>, Box<Schema>),
}

/// A schema, or a part of one.
#[derive(Clone, Debug)]
pub(crate) struct IcebergShape {
    pub name: String,
    pub kind: Type,
    conversion: Conversion,
    /// Whether it is a string that only JSON Schema's `format` makes a time.
    is_formatted: bool,
    /// Whether it is an integer of any size.
    is_unbounded: bool,
    /// Whether the schema allows values that the column cannot hold. A struct's fields deal with their own.
    may_overflow: bool,
    overflow: OverflowColumn,
    /// The index of its column in the surrounding one; see [`IcebergShape::fit`].
    pub at: usize,
    pub children: Vec<IcebergShape>,
}

/// The second column of a field, which has the values that the first cannot hold, as text.
#[derive(Clone, Copy, Debug, PartialEq)]
enum OverflowColumn {
    Unused,
    /// A value needs it, so the next [`IcebergShape::fit`] adds it.
    Needed,
    At(usize),
}

/// Why a value is not converted.
pub(crate) enum ConvertError {
    /// The shape has to be [fitted](IcebergShape::fit) again. Then the value gets a column.
    NeedsColumn,
    Unfit(ValueError),
}

impl ConvertError {
    fn unfit(problem: impl Into<ValueError>) -> ConvertError {
        ConvertError::Unfit(problem.into())
    }
}

impl IcebergShape {
    /// The shape of a schema of this mapping.
    pub(crate) fn of(
        name: &str,
        mapping: &Arc<SchemaMapping>,
        schema: &Schema,
    ) -> Result<IcebergShape, ValueError> {
        IcebergShape::build(name, mapping, schema, &mut Vec::new(), &mut { COLUMNS_MAX })
    }

    /// Makes times of the strings that have JSON Schema's `date-time` or `date`.
    pub(crate) fn use_time_formats(&mut self) {
        self.children.iter_mut().for_each(IcebergShape::use_time_formats);
        match self.conversion {
            Conversion::Zoned if self.is_formatted => self.kind = Type::TimestampTz,
            Conversion::IsoDate => self.kind = Type::Date,
            _ => {}
        }
        self.note_overflow();
    }

    fn note_overflow(&mut self) {
        self.may_overflow = match self.kind {
            Type::Date | Type::Time | Type::Timestamp | Type::TimestampTz | Type::Decimal(..) => true,
            Type::List | Type::Map => self.children.iter().any(|child| child.may_overflow),
            _ => self.is_unbounded || matches!(self.conversion, Conversion::ToDouble),
        };
    }

    fn build<'a>(
        name: &str,
        mapping: &'a Arc<SchemaMapping>,
        mention: &'a Schema,
        inside: &mut Vec<&'a Schema>,
        left: &mut i32,
    ) -> Result<IcebergShape, ValueError> {
        *left -= 1;
        if *left < 0 {
            return Err(too_many_columns());
        }
        let schema = mapping.resolve(mention);
        let (mut kind, mut conversion) = type_of(schema);
        let parts: Vec<(&str, &Schema)> = match (kind, &schema.kind) {
            (Type::List, Kind::Array(items)) => vec![("element", items)],
            (Type::Map, Kind::Map(keys, values)) => vec![("key", keys), ("value", values)],
            (Type::Struct, Kind::Struct(fields)) => fields
                .iter()
                .map(|field| (&*field.name, &*field.schema))
                .collect(),
            _ => Vec::new(),
        };
        let mut children: Vec<IcebergShape> = Vec::new();
        let is_endless = inside.len() > DEPTH_MAX || inside.iter().any(|outer| std::ptr::eq(*outer, schema));
        if is_endless && !parts.is_empty() {
            kind = Type::String;
            conversion = Conversion::Json(Arc::clone(mapping), Box::new(mention.clone()));
        } else {
            inside.push(schema);
            for (name, part) in parts {
                let mut child = IcebergShape::build(name, mapping, part, inside, left)?;
                // The branches `a.RowId` and `b.RowId` of a union have one name, and must not share a column.
                while schema.has(mark::UNION) && children.iter().any(|other| other.name == child.name) {
                    child.name.push('_');
                }
                children.push(child);
            }
            inside.pop();
        }
        let mut shape = IcebergShape {
            name: name.to_owned(),
            kind,
            conversion,
            is_formatted: kind == Type::String && schema.has(mark::TIME_FORMAT),
            is_unbounded: schema.has(mark::UNBOUNDED),
            may_overflow: false,
            overflow: OverflowColumn::Unused,
            at: 0,
            children,
        };
        shape.note_overflow();
        Ok(shape)
    }

    /// Changes a table's schema so that it takes these fields, and notes the column of each. Nothing changes on an error.
    /// Only the shape of a key may have the column [`KEY`].
    pub(crate) fn fit(
        fields: &mut [IcebergShape],
        schema: &mut Column,
        is_key: bool,
    ) -> Result<(), ValueError> {
        let mut grown = schema.clone();
        let reserved: &[&str] = if is_key { &[KAFKA] } else { &[KAFKA, KEY] };
        fit_fields(fields, &mut grown.children, reserved);
        let mut last = schema.last_id();
        grown.number(&mut last);
        if last > COLUMNS_MAX {
            return Err(too_many_columns());
        }
        *schema = grown;
        Ok(())
    }

    /// Widens a column for the shape's values. `None` if Iceberg allows no such change; both are then of no further use.
    fn fit_column(&mut self, column: &mut Column) -> Option<()> {
        use Type::{Decimal, Double, Float, Int, Long, String, Struct};
        match (column.kind, self.kind) {
            (Struct, Struct) => {
                fit_fields(&mut self.children, &mut column.children, &[]);
                return Some(());
            }
            (old, new) if old == new => {}
            (Int, Long) | (Float, Double) => column.kind = self.kind,
            (Long, Int) | (Double, Float | Int) => {}
            (Double, Long) => self.conversion = Conversion::ToDouble,
            (Decimal(old, scale), Decimal(new, same)) if scale == same => {
                column.kind = Decimal(old.max(new), scale)
            }
            // The column is older than the table's use of formats, and has readers.
            (String, _) if self.is_formatted => self.kind = String,
            _ => return None,
        }
        for (shape, column) in self.children.iter_mut().zip(&mut column.children) {
            shape.fit_column(column)?;
        }
        self.note_overflow();
        Some(())
    }

    /// A column of its own.
    fn column(&mut self) -> Column {
        let mut children = Vec::new();
        if self.kind == Type::Struct {
            fit_fields(&mut self.children, &mut children, &[]);
        } else {
            for child in &mut self.children {
                let is_required = child.name == "key";
                children.push(Column {
                    is_required,
                    ..child.column()
                });
            }
        }
        Column::new(&self.name, self.kind, children)
    }

    /// Puts a field's value into its column of a row or struct, or into its second column.
    pub(crate) fn put(&mut self, value: Value, row: &mut Vec<Value>) -> Result<(), ConvertError> {
        if value.is_null() {
            return Ok(());
        }
        let original = self.may_overflow.then(|| value.clone());
        match (self.convert(value), original, self.overflow) {
            (Ok(value), ..) => set(row, self.at, value),
            (Err(ConvertError::Unfit(_)), Some(original), OverflowColumn::At(at)) => {
                set(row, at, Value::text(&self.text(&original)));
            }
            (Err(ConvertError::Unfit(_)), Some(_), _) => {
                self.overflow = OverflowColumn::Needed;
                return Err(ConvertError::NeedsColumn);
            }
            (Err(ConvertError::Unfit(error)), ..) => return Err(ConvertError::Unfit(error.at(&self.name))),
            (Err(error), ..) => return Err(error),
        }
        Ok(())
    }

    /// The value for the shape's column.
    pub(crate) fn convert(&mut self, value: Value) -> Result<Value, ConvertError> {
        let text = |text: Result<String, String>| match text {
            Ok(text) => Ok(Value::String(text.into())),
            Err(problem) => Err(ConvertError::unfit(problem)),
        };
        let is_text = self.kind == Type::String;
        let converted = match (&self.conversion, value) {
            (_, Value::Null) => return Ok(Value::Null),
            (Conversion::None, value) => Some(value),
            (Conversion::Zoned | Conversion::IsoDate, value) if is_text => Some(value),
            (Conversion::Millis, Value::Int(time)) => time.checked_mul(1000).map(Value::Int),
            (Conversion::Zoned, Value::String(time)) => parse_instant(&time),
            (Conversion::IsoDate, Value::String(date)) => parse_date(&date),
            (Conversion::ToDouble, Value::Int(number)) => {
                (number.unsigned_abs() <= EXACT_DOUBLE_MAX).then_some(Value::Int(number))
            }
            (Conversion::Unsigned, Value::Int(bits)) => {
                Some(Value::Bytes([&[0][..], &bits.to_be_bytes()].concat().into()))
            }
            (Conversion::Digits(scale), Value::Bytes(digits)) => {
                return text(decimal::checked_text(&digits, *scale));
            }
            (Conversion::ScaledDigits, Value::Struct(parts)) => match &parts[..] {
                [Value::Int(scale), Value::Bytes(digits)] => {
                    let scale = i32::try_from(*scale).map_err(|_| "the scale is too large".to_owned());
                    return text(scale.and_then(|scale| decimal::checked_text(digits, scale)));
                }
                _ => return Err(ConvertError::unfit("it lacks its scale or its digits")),
            },
            (Conversion::Present, _) => Some(Value::Boolean(true)),
            (Conversion::Json(mapping, schema), value) => {
                return text(json::show(mapping, schema, &value, JSON_SOURCE_BYTES).map_err(String::from));
            }
            _ => None,
        };
        match converted {
            Some(value) => self.check(value),
            None => Err(self.mismatch("it")),
        }
    }

    /// Converts the parts of a value, and makes sure that a file can take the rest as it is.
    fn check(&mut self, value: Value) -> Result<Value, ConvertError> {
        let kind = value.kind();
        let fits = match (self.kind, &mut self.children[..], value) {
            (Type::Struct, fields, Value::Struct(values)) => {
                let width = fields.iter().map(|field| field.at + 1).max().unwrap_or(0);
                // The result replaces the value, and also has the columns of other schemas.
                charge_items::<Value>(width.saturating_sub(values.len())).map_err(ConvertError::unfit)?;
                let mut converted = nulls(width);
                for (field, value) in fields.iter_mut().zip(values) {
                    field.put(value, &mut converted)?;
                }
                Some(Value::Struct(converted))
            }
            (Type::List, [element], Value::Array(mut items)) => {
                for item in &mut items {
                    *item = element.convert(std::mem::take(item))?;
                }
                Some(Value::Array(items))
            }
            (Type::Map, [keys, values], Value::Map(mut entries)) => {
                for (key, value) in &mut entries {
                    if key.is_null() {
                        return Err(ConvertError::unfit("a key of the map is null"));
                    }
                    *key = keys.convert(std::mem::take(key))?;
                    *value = values.convert(std::mem::take(value))?;
                }
                Some(Value::Map(entries))
            }
            (Type::Decimal(precision, _), _, Value::Bytes(digits)) => {
                fits_precision(&digits, precision).then_some(Value::Bytes(digits))
            }
            (kind, _, Value::Int(number)) => {
                let is_in_range = match kind {
                    Type::Int => i32::try_from(number).is_ok(),
                    Type::Date => number.unsigned_abs() < INFINITE_DAYS,
                    Type::Time => (0..DAY_MICROS).contains(&number),
                    Type::Timestamp | Type::TimestampTz => number.unsigned_abs() < INFINITE,
                    _ => matches!(kind, Type::Long | Type::Float | Type::Double),
                };
                is_in_range.then_some(Value::Int(number))
            }
            (Type::Float | Type::Double, _, value @ Value::Float(_))
            | (Type::Boolean, _, value @ Value::Boolean(_))
            | (Type::String, _, value @ Value::String(_))
            | (Type::Binary, _, value @ Value::Bytes(_)) => Some(value),
            _ => None,
        };
        fits.ok_or_else(|| self.mismatch(kind))
    }

    fn mismatch(&self, what: &str) -> ConvertError {
        ConvertError::unfit(format!("{what} does not fit the type {}", self.kind.name()))
    }

    /// A value that was not converted, as text. A list, a map or a struct is JSON with such texts.
    fn text(&self, value: &Value) -> String {
        let quoted = |text: &str| serde_json::Value::from(text).to_string();
        let part = |shape: &IcebergShape, value: &Value| match value {
            Value::Null | Value::Array(_) | Value::Map(_) | Value::Struct(_) => shape.text(value),
            _ => quoted(&shape.text(value)),
        };
        let join = |parts: &mut dyn Iterator<Item = String>| Vec::from_iter(parts).join(",");
        match (value, &self.children[..], self.kind) {
            (Value::Null, ..) => "null".to_owned(),
            (Value::Boolean(value), ..) => value.to_string(),
            (Value::Float(number), ..) => number.to_string(),
            (Value::String(text) | Value::BigNumber(text), ..) => text.to_string(),
            (Value::Int(number), ..) => self.number_text(*number),
            (Value::Bytes(digits), _, Type::Decimal(_, scale)) => {
                decimal::checked_text(digits, scale.into()).unwrap_or_else(|_| hex(digits))
            }
            (Value::Bytes(bytes), ..) => hex(bytes),
            (Value::Array(items), [element], _) => {
                format!("[{}]", join(&mut items.iter().map(|item| part(element, item))))
            }
            (Value::Map(entries), [keys, values], _) => {
                let mut entries = (entries.iter())
                    .map(|(key, value)| format!("{}:{}", quoted(&keys.text(key)), part(values, value)));
                format!("{{{}}}", join(&mut entries))
            }
            (Value::Struct(values), fields @ [_, ..], _) => {
                let mut members = (fields.iter().zip(values))
                    .map(|(field, value)| format!("{}:{}", quoted(&field.name), part(field, value)));
                format!("{{{}}}", join(&mut members))
            }
            _ => match self.clone().convert(value.clone()) {
                Ok(Value::String(text)) => text.to_string(),
                _ => "{}".to_owned(),
            },
        }
    }

    /// A time as PostgreSQL and MySQL show it, or else the number itself.
    fn number_text(&self, number: i64) -> String {
        let unit = if matches!(self.conversion, Conversion::Millis) {
            1000
        } else {
            1
        };
        let (micros, sign) = (i128::from(number) * unit, if number < 0 { "-" } else { "" });
        let instant = |micros: i128| DateTime::from_timestamp_micros(micros.try_into().ok()?);
        let text = match self.kind {
            Type::Time => {
                let (seconds, fraction) = (micros.abs() / 1_000_000, micros.abs() % 1_000_000);
                let (hours, minutes) = (seconds / 3600, seconds / 60 % 60);
                let text = format!("{sign}{hours:02}:{minutes:02}:{:02}.{fraction:06}", seconds % 60);
                Some(text.trim_end_matches('0').trim_end_matches('.').to_owned())
            }
            Type::Date if number.unsigned_abs() >= i32::MAX.unsigned_abs().into() => {
                Some(format!("{sign}infinity"))
            }
            Type::Timestamp | Type::TimestampTz if number.unsigned_abs() >= INFINITE => {
                Some(format!("{sign}infinity"))
            }
            Type::Date => instant(micros * i128::from(DAY_MICROS)).map(|time| time.date_naive().to_string()),
            Type::Timestamp => instant(micros).map(|time| format!("{:?}", time.naive_utc())),
            Type::TimestampTz => instant(micros).map(|time| format!("{time:?}")),
            _ => None,
        };
        text.unwrap_or_else(|| number.to_string())
    }
}

/// Whether the unscaled bytes of a decimal have at most this many digits.
pub(crate) fn fits_precision(digits: &[u8], precision: u8) -> bool {
    unscaled(digits).is_some_and(|number| number.unsigned_abs() < 10_u128.pow(precision.into()))
}

fn hex(bytes: &[u8]) -> String {
    Vec::from_iter(bytes.iter().map(|byte| format!("{byte:02x}"))).concat()
}

/// The value for a `timestamptz` of a time with an offset, such as 2026-01-31T12:00:00Z. Iceberg has no leap seconds.
pub(crate) fn parse_instant(text: &str) -> Option<Value> {
    let time = text.parse::<DateTime<FixedOffset>>().ok()?;
    (time.timestamp_subsec_nanos() < 1_000_000_000).then(|| Value::Int(time.timestamp_micros()))
}

/// The value for a `date` of a text such as 2026-01-31.
pub(crate) fn parse_date(text: &str) -> Option<Value> {
    let midnight = text.parse::<NaiveDate>().ok()?.and_hms_opt(0, 0, 0)?;
    Some(Value::Int(midnight.and_utc().timestamp() / 86_400))
}

fn too_many_columns() -> ValueError {
    format!("the table would have more than {COLUMNS_MAX} columns").into()
}

/// Gives each field the first of its columns that can take it, or a further one.
fn fit_fields(fields: &mut [IcebergShape], columns: &mut Vec<Column>, reserved: &[&str]) {
    for field in fields {
        let is_own = |column: &Column, name: &str| column.holds(name) && !reserved.contains(&&*column.name);
        let fitted = columns.iter().enumerate().find_map(|(at, column)| {
            let (mut shape, mut grown) =
                is_own(column, &field.name).then(|| (field.clone(), column.clone()))?;
            shape.fit_column(&mut grown).map(|()| (at, shape, grown))
        });
        match fitted {
            Some((at, shape, grown)) => (*field, columns[at]) = (IcebergShape { at, ..shape }, grown),
            None => field.at = field.column().append_to(columns, reserved),
        }
        if field.overflow != OverflowColumn::Unused {
            let is_text = |column: &Column| is_own(column, &field.name) && column.kind == Type::String;
            let at = columns.iter().position(is_text);
            let at =
                at.unwrap_or_else(|| Column::leaf(&field.name, Type::String).append_to(columns, reserved));
            field.overflow = OverflowColumn::At(at);
        }
    }
}

/// Whether a whole number is a time of day or a point in time, and how many nanoseconds its unit has.
pub(crate) fn time_unit(schema: &Schema) -> Option<(Type, i64)> {
    let name = schema.name.as_deref().unwrap_or_default();
    let name = schema.parameter(mark::AVRO_TIME).unwrap_or(name);
    Some(match type_of(schema) {
        (Type::Date, _) => (Type::Timestamp, DAY_MICROS * 1000),
        (Type::Time, Conversion::Millis) => (Type::Time, 1_000_000),
        (Type::Time, _) => (Type::Time, 1000),
        (_, Conversion::Millis) => (Type::Timestamp, 1_000_000),
        (Type::Timestamp | Type::TimestampTz, Conversion::None) => (Type::Timestamp, 1000),
        _ if name == "io.debezium.time.NanoTime" => (Type::Time, 1),
        _ if name == "io.debezium.time.NanoTimestamp" || name.ends_with("timestamp-nanos") => {
            (Type::Timestamp, 1)
        }
        _ => return None,
    })
}

fn type_of(schema: &Schema) -> (Type, Conversion) {
    let plain = |kind| (kind, Conversion::None);
    let name = schema.name.as_deref().unwrap_or_default();
    let time = name
        .strip_prefix("io.debezium.time.")
        .or(schema.parameter(mark::AVRO_TIME));
    match (&schema.kind, name, time.unwrap_or_default()) {
        (Kind::Int32, logical::DATE, _) | (Kind::Int32, _, "Date") => plain(Type::Date),
        (Kind::Int32, logical::TIME, _) | (Kind::Int32, _, "Time") => (Type::Time, Conversion::Millis),
        (Kind::Int64, logical::TIMESTAMP, _) => (Type::TimestampTz, Conversion::Millis),
        (Kind::Int64, _, "Timestamp" | "local-timestamp-millis") => (Type::Timestamp, Conversion::Millis),
        (Kind::Int64, _, "MicroTimestamp" | "local-timestamp-micros") => plain(Type::Timestamp),
        (Kind::Int64, _, "timestamp-micros") => plain(Type::TimestampTz),
        (Kind::Int64, _, "MicroTime" | "time-micros") => plain(Type::Time),
        (Kind::String, _, "ZonedTimestamp") => (Type::TimestampTz, Conversion::Zoned),
        // Such a string stays one until `use_time_formats`.
        (Kind::String, ..) if schema.has(mark::TIME_FORMAT) => match schema.parameter(mark::TIME_FORMAT) {
            Some("date") => (Type::String, Conversion::IsoDate),
            _ => (Type::String, Conversion::Zoned),
        },
        (Kind::Int64, ..) if schema.has(mark::UNSIGNED) => (Type::Decimal(20, 0), Conversion::Unsigned),
        (Kind::Bytes, logical::DECIMAL, _) => {
            let scale = schema.scale().unwrap_or(0);
            let precision = schema
                .parameter(logical::PRECISION)
                .map_or(Ok(PRECISION_MAX), str::parse);
            match (precision, u8::try_from(scale)) {
                (Ok(precision @ 1..=PRECISION_MAX), Ok(scale)) if scale <= precision => {
                    plain(Type::Decimal(precision, scale))
                }
                _ => (Type::String, Conversion::Digits(scale)),
            }
        }
        (Kind::Struct(_), logical::VARIABLE_DECIMAL, _) => (Type::String, Conversion::ScaledDigits),
        (Kind::Struct(fields), ..) if fields.is_empty() => (Type::Boolean, Conversion::Present),
        (Kind::Int8 | Kind::Int16 | Kind::Int32, ..) => plain(Type::Int),
        (Kind::Int64, ..) => plain(Type::Long),
        (Kind::Float32, ..) => plain(Type::Float),
        (Kind::Float64, ..) => plain(Type::Double),
        (Kind::Boolean, ..) => plain(Type::Boolean),
        (Kind::String, ..) => plain(Type::String),
        (Kind::Bytes, ..) => plain(Type::Binary),
        (Kind::Array(_), ..) => plain(Type::List),
        (Kind::Map(..), ..) => plain(Type::Map),
        (Kind::Struct(_), ..) => plain(Type::Struct),
    }
}
