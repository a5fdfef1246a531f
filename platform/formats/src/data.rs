//! The model of schemas and values: that of Kafka Connect.
//!
//! A [`Value`] has only the data. Its [`Schema`] gives the width of a number, or whether 19,000 is a number
//! or a date. Logical types are schemas with a name. Their values have the same form as in Kafka's
//! converters: a `Decimal` is its unscaled bytes, a `Date` a number of days.

use std::sync::Arc;

use bytes::Bytes;
use klamm_protocol::Str;

/// Names of Connect's logical types.
pub mod logical {
    /// Unscaled bytes, big-endian; the parameter `scale` has the number of digits after the point.
    pub const DECIMAL: &str = "org.apache.kafka.connect.data.Decimal";
    /// Days since 1970.
    pub const DATE: &str = "org.apache.kafka.connect.data.Date";
    /// Milliseconds since midnight.
    pub const TIME: &str = "org.apache.kafka.connect.data.Time";
    /// Milliseconds since 1970.
    pub const TIMESTAMP: &str = "org.apache.kafka.connect.data.Timestamp";
    /// Debezium's struct of `scale` and `value`, for a decimal whose scale is part of the value.
    pub const VARIABLE_DECIMAL: &str = "io.debezium.data.VariableScaleDecimal";
    /// The parameter of a Decimal with the number of all its digits.
    pub const PRECISION: &str = "connect.decimal.precision";
}

/// The type of a value.
#[derive(Clone, Debug, PartialEq)]
pub enum Kind {
    /// A signed number of 8 bits.
    Int8,
    /// A signed number of 16 bits.
    Int16,
    /// A signed number of 32 bits.
    Int32,
    /// A signed number of 64 bits.
    Int64,
    /// A number with 24 bits of precision.
    Float32,
    /// A number with 53 bits of precision.
    Float64,
    /// True or false.
    Boolean,
    /// Text.
    String,
    /// Bytes.
    Bytes,
    /// A list of values with one schema.
    Array(Arc<Schema>),
    /// A map, with the schemas of keys and values.
    Map(Arc<Schema>, Arc<Schema>),
    /// Named fields.
    Struct(Vec<Field>),
}

impl Kind {
    /// Its name in JSON schemas.
    pub fn name(&self) -> &'static str {
        match self {
            Kind::Int8 => "int8",
            Kind::Int16 => "int16",
            Kind::Int32 => "int32",
            Kind::Int64 => "int64",
            Kind::Float32 => "float",
            Kind::Float64 => "double",
            Kind::Boolean => "boolean",
            Kind::String => "string",
            Kind::Bytes => "bytes",
            Kind::Array(_) => "array",
            Kind::Map(..) => "map",
            Kind::Struct(_) => "struct",
        }
    }
}

/// A field of a struct.
#[derive(Clone, Debug, PartialEq)]
pub struct Field {
    /// The field's name.
    pub name: String,
    /// The schema of its values.
    pub schema: Arc<Schema>,
}

/// A schema in Connect's data model: a type, with its nullability, name and default.
#[derive(Clone, Debug, PartialEq)]
pub struct Schema {
    /// The type.
    pub kind: Kind,
    /// Whether it may be null.
    pub optional: bool,
    /// The name of a struct or logical type.
    pub name: Option<String>,
    /// The version, in the numbering of the schema's author.
    pub version: Option<i32>,
    /// The schema's documentation text.
    pub doc: Option<String>,
    /// Parameters, in order.
    pub parameters: Vec<(String, String)>,
    /// The value to use if none is given.
    pub default: Option<Value>,
}

impl Schema {
    /// A schema with only a type.
    pub const fn new(kind: Kind) -> Schema {
        Schema {
            kind,
            optional: false,
            name: None,
            version: None,
            doc: None,
            parameters: Vec::new(),
            default: None,
        }
    }

    /// One of Connect's logical types, which all have version 1.
    pub fn logical(kind: Kind, name: &str) -> Schema {
        Schema::new(kind).named(name).versioned(1)
    }

    /// Connect's Decimal, with `scale` digits after the point.
    pub fn decimal(scale: i32) -> Schema {
        Schema::logical(Kind::Bytes, logical::DECIMAL).with("scale", scale.to_string())
    }

    /// Sets the name.
    pub fn named(mut self, name: impl Into<String>) -> Schema {
        self.name = Some(name.into());
        self
    }

    /// Sets the version.
    pub fn versioned(mut self, version: i32) -> Schema {
        self.version = Some(version);
        self
    }

    /// Sets whether null is allowed.
    pub fn optional(mut self, optional: bool) -> Schema {
        self.optional = optional;
        self
    }

    /// Adds a parameter.
    pub fn with(mut self, name: &str, value: impl Into<String>) -> Schema {
        self.parameters.push((name.to_owned(), value.into()));
        self
    }

    /// The fields of a struct; empty for other types.
    pub fn fields(&self) -> &[Field] {
        match &self.kind {
            Kind::Struct(fields) => fields,
            _ => &[],
        }
    }

    /// The index of a field.
    pub fn position(&self, field: &str) -> Option<usize> {
        self.fields().iter().position(|candidate| candidate.name == field)
    }

    /// Returns the value of the parameter with this name.
    #[inline]
    pub fn parameter(&self, name: &str) -> Option<&str> {
        let found = self.parameters.iter().find(|(candidate, _)| candidate == name);
        found.map(|(_, value)| value.as_str())
    }

    /// Whether it is the logical type with this name.
    pub fn is(&self, name: &str) -> bool {
        self.name.as_deref() == Some(name)
    }

    /// A struct with these fields.
    pub fn of_fields(fields: impl IntoIterator<Item = (String, Arc<Schema>)>) -> Schema {
        let fields = fields.into_iter().map(|(name, schema)| Field { name, schema });
        Schema::new(Kind::Struct(fields.collect()))
    }
}

/// A value in Connect's data model. Its [`Schema`] gives its exact type.
#[derive(Clone, Debug, PartialEq, Default)]
pub enum Value {
    /// Null.
    #[default]
    Null,
    /// True or false.
    Boolean(bool),
    /// A whole number of any width.
    Int(i64),
    /// A floating-point number of any precision.
    Float(f64),
    /// Text.
    String(Str),
    /// Bytes.
    Bytes(Bytes),
    /// A list.
    Array(Vec<Value>),
    /// A map, in the order of its entries.
    Map(Vec<(Value, Value)>),
    /// A struct, with values in the order of the schema's fields.
    Struct(Vec<Value>),
    /// A number in JSON of which both `Int` and `Float` would change a digit. With a schema, only an
    /// [unbounded](crate::mapping::mark::UNBOUNDED) integer is one.
    BigNumber(Str),
    /// A time in a record without a schema, for which Java has `java.util.Date`. Only Connect's transformations make one.
    Time(TimeKind, i64),
}

/// What the number of a [`Value::Time`] counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeKind {
    /// Days since 1970.
    Date,
    /// Milliseconds since midnight.
    TimeOfDay,
    /// Milliseconds since 1970.
    Timestamp,
}

impl Value {
    /// A string.
    pub fn text(text: &str) -> Value {
        Value::String(text.into())
    }

    /// A string, if the bytes are UTF-8.
    pub fn from_utf8(bytes: Bytes) -> Option<Value> {
        let is_text = std::str::from_utf8(&bytes).is_ok();
        is_text.then(|| Value::String(Str::from_utf8_lossy(bytes)))
    }

    /// The text of a [`Value::BigNumber`].
    pub fn as_big_number(&self) -> Option<&str> {
        match self {
            Value::BigNumber(text) => Some(text),
            _ => None,
        }
    }

    /// Whether it is null.
    pub fn is_null(&self) -> bool {
        matches!(self, Value::Null)
    }

    /// A short description of its type, for error messages.
    pub fn kind(&self) -> &'static str {
        match self {
            Value::Null => "null",
            Value::Boolean(_) => "a boolean",
            Value::Int(_) => "a whole number",
            Value::Float(_) => "a number with fraction",
            Value::String(_) => "text",
            Value::Bytes(_) => "bytes",
            Value::Array(_) => "an array",
            Value::Map(_) => "a map",
            Value::BigNumber(_) => "a number with many digits",
            Value::Time(..) => "a time",
            Value::Struct(_) => "a struct",
        }
    }
}

/// A value with an optional schema.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Data {
    /// `None` for a value without a schema.
    pub schema: Option<Arc<Schema>>,
    /// The value.
    pub value: Value,
}

impl Data {
    /// A value with a schema.
    pub fn new(schema: Arc<Schema>, value: Value) -> Data {
        Data {
            schema: Some(schema),
            value,
        }
    }

    /// A value without a schema.
    pub fn bare(value: Value) -> Data {
        Data { schema: None, value }
    }

    /// A field of a struct, or an entry of a map with text keys; `None` if there is none.
    pub fn field(&self, name: &str) -> Option<Data> {
        match (&self.schema, &self.value) {
            (Some(schema), Value::Struct(values)) => {
                let at = schema.position(name)?;
                Some(Data::new(
                    Arc::clone(&schema.fields()[at].schema),
                    values.get(at)?.clone(),
                ))
            }
            (schema, Value::Map(entries)) => {
                let is_it = |key: &Value| matches!(key, Value::String(key) if &**key == name);
                let (_, value) = entries.iter().find(|(key, _)| is_it(key))?;
                let schema = schema.as_ref().and_then(|schema| match &schema.kind {
                    Kind::Map(_, values) => Some(Arc::clone(values)),
                    _ => None,
                });
                Some(Data {
                    schema,
                    value: value.clone(),
                })
            }
            _ => None,
        }
    }
}

/// Returns `count` nulls. This is faster than `vec![Value::Null; count]`, which clones.
pub fn nulls(count: usize) -> Vec<Value> {
    std::iter::repeat_with(Value::default).take(count).collect()
}

/// Converts a number to `f32`. It may lose precision, but overflow to infinity is an error.
pub(crate) fn to_f32(number: f64) -> Result<f32, String> {
    let single = number as f32;
    match single.is_infinite() && number.is_finite() {
        true => Err(format!("{number:e} is too large for a float")),
        false => Ok(single),
    }
}
