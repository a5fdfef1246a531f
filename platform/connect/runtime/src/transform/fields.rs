//! Transformations of keys and values. Each works on structs with a schema, and on maps without one.

use std::sync::Arc;

use klamm_formats::json::number::is_fraction;
use klamm_protocol::Str;
use klamm_support::sync::lock;

use super::cast_value::cast;
use super::hidden_fields::HiddenFields;
use super::struct_mapping::{FieldSource, MappingCache};
use super::transformation::{RecordSide, Transform, TransformOptions};
use crate::ConnectError;
use crate::data::{Data, Field, Kind, Record, Schema, Value};

pub(crate) fn wrong(what: &str, data: &Data) -> ConnectError {
    ConnectError::Record(format!(
        "{what} wants a struct or a map, and this is {}",
        data.value.kind()
    ))
}

pub(crate) fn named(key: &Value, name: &str) -> bool {
    matches!(key, Value::String(key) if **key == *name)
}

/// Sets an entry of a map, in its place if it exists.
pub(crate) fn put(entries: &mut Vec<(Value, Value)>, name: &str, value: Value) {
    match entries.iter_mut().find(|(key, _)| named(key, name)) {
        Some((_, old)) => *old = value,
        None => entries.push((Value::text(name), value)),
    }
}

/// Changes the fields of a struct; `schemaless` does the same for a map.
pub(crate) fn reshaped(
    what: &str,
    data: Data,
    shapes: &MappingCache,
    given: &[Value],
    shape: impl FnOnce(&Schema) -> Result<Vec<(Field, FieldSource)>, ConnectError>,
    schemaless: impl FnOnce(Vec<(Value, Value)>) -> Result<Vec<(Value, Value)>, ConnectError>,
) -> Result<Data, ConnectError> {
    match data {
        Data {
            value: Value::Null, ..
        } => Ok(data),
        Data {
            schema: Some(schema),
            value: Value::Struct(values),
        } => {
            let shape = shapes.get(&schema, shape)?;
            let value = shape.fill(&values, given)?;
            Ok(Data::new(Arc::clone(&shape.schema), value))
        }
        Data {
            schema: None,
            value: Value::Map(entries),
        } => Ok(Data::bare(Value::Map(schemaless(entries)?))),
        other => Err(wrong(what, &other)),
    }
}

/// Keeps, drops and renames fields.
#[derive(Debug)]
pub(crate) struct ReplaceField {
    side: RecordSide,
    include: HiddenFields,
    exclude: HiddenFields,
    renames: Vec<(String, String)>,
    shapes: MappingCache,
}

impl ReplaceField {
    pub(crate) fn from_options(options: &TransformOptions) -> Result<ReplaceField, ConnectError> {
        let rename = |pair: String| match pair.split_once(':') {
            Some((from, to)) => Ok((from.trim().to_owned(), to.trim().to_owned())),
            None => Err(options.fault("renames", "OLD:NEW is wanted")),
        };
        Ok(ReplaceField {
            side: options.side()?,
            include: HiddenFields::from_options(options, &["include", "whitelist"]),
            exclude: HiddenFields::from_options(options, &["exclude", "blacklist"]),
            renames: options
                .list("renames")
                .into_iter()
                .map(rename)
                .collect::<Result<_, _>>()?,
            shapes: MappingCache::default(),
        })
    }

    /// The new name of a field; `None` to drop it.
    fn name<'a>(&'a self, name: &'a str) -> Option<&'a str> {
        if self.exclude.has(name) || !(self.include.names.is_empty() || self.include.has(name)) {
            return None;
        }
        let renamed = self.renames.iter().find(|(from, _)| from == name);
        Some(renamed.map_or(name, |(_, to)| to))
    }
}

impl Transform for ReplaceField {
    fn apply(&self, mut record: Record) -> Result<Option<Record>, ConnectError> {
        let data = std::mem::take(self.side.select(&mut record));
        self.exclude.check_value(&data)?;
        if data.schema.is_none() {
            self.include.check_value(&data)?;
        }
        let shape = |schema: &Schema| {
            self.exclude.check_schema(schema)?;
            self.include.check_schema(schema)?;
            let fields = schema.fields().iter().enumerate();
            let kept = fields.filter_map(|(at, field)| {
                let name = self.name(&field.name)?.to_owned();
                let schema = Arc::clone(&field.schema);
                Some((Field { name, schema }, FieldSource::Path(vec![at])))
            });
            Ok(kept.collect())
        };
        let schemaless = |entries: Vec<(Value, Value)>| {
            let kept = entries.into_iter().filter_map(|(key, value)| match &key {
                Value::String(name) => Some((Value::text(self.name(name)?), value)),
                _ => Some((key, value)),
            });
            Ok(kept.collect())
        };
        *self.side.select(&mut record) =
            reshaped("ReplaceField", data, &self.shapes, &[], shape, schemaless)?;
        Ok(Some(record))
    }
}

/// Replaces confidential values.
#[derive(Debug)]
pub(crate) struct MaskField {
    side: RecordSide,
    fields: HiddenFields,
    replacement: Option<String>,
    shapes: MappingCache,
}

impl MaskField {
    pub(crate) fn from_options(options: &TransformOptions) -> Result<MaskField, ConnectError> {
        options.required("fields")?;
        Ok(MaskField {
            side: options.side()?,
            fields: HiddenFields::from_options(options, &["fields"]),
            replacement: options.get("replacement").map(str::to_owned),
            shapes: MappingCache::default(),
        })
    }

    /// The replacement; by default the empty value of the type.
    fn mask(&self, kind: &Kind) -> Result<Value, ConnectError> {
        match (&self.replacement, kind) {
            (Some(replacement), kind) => cast(None, &Value::text(replacement), kind),
            (None, Kind::String) => Ok(Value::text("")),
            (None, Kind::Boolean) => Ok(Value::Boolean(false)),
            (None, Kind::Float32 | Kind::Float64) => Ok(Value::Float(0.0)),
            (None, Kind::Array(_)) => Ok(Value::Array(Vec::new())),
            (None, Kind::Map(..)) => Ok(Value::Map(Vec::new())),
            (None, Kind::Bytes) => Ok(Value::Bytes(vec![0].into())),
            (None, Kind::Struct(_)) => Err(ConnectError::Record("MaskField cannot mask a struct".to_owned())),
            (None, _) => Ok(Value::Int(0)),
        }
    }
}

impl Transform for MaskField {
    fn apply(&self, mut record: Record) -> Result<Option<Record>, ConnectError> {
        let data = std::mem::take(self.side.select(&mut record));
        self.fields.check_value(&data)?;
        let shape = |schema: &Schema| {
            self.fields.check_schema(schema)?;
            let field_source = |(at, field): (usize, &Field)| {
                if !self.fields.has(&field.name) {
                    return Ok((field.clone(), FieldSource::Path(vec![at])));
                }
                let mask = self.mask(&field.schema.kind)?;
                Ok((field.clone(), FieldSource::Masked { at, mask }))
            };
            schema.fields().iter().enumerate().map(field_source).collect()
        };
        let schemaless = |mut entries: Vec<(Value, Value)>| {
            for (key, value) in &mut entries {
                if self.fields.names.iter().any(|field| named(key, field)) {
                    let kind = match value {
                        Value::Null => continue,
                        Value::Boolean(_) => Kind::Boolean,
                        Value::Int(_) => Kind::Int64,
                        Value::Float(_) => Kind::Float64,
                        Value::BigNumber(number) => {
                            if is_fraction(number) {
                                Kind::Float64
                            } else {
                                Kind::Int64
                            }
                        }
                        Value::Time(_, number) => {
                            *number = match self.mask(&Kind::Int64)? {
                                Value::Int(masked) => masked,
                                _ => 0,
                            };
                            continue;
                        }
                        Value::Array(items) if self.replacement.is_none() => {
                            items.clear();
                            continue;
                        }
                        Value::Map(inner) if self.replacement.is_none() => {
                            inner.clear();
                            continue;
                        }
                        Value::Bytes(_) => Kind::Bytes,
                        _ => Kind::String,
                    };
                    *value = self.mask(&kind)?;
                }
            }
            Ok(entries)
        };
        *self.side.select(&mut record) = reshaped("MaskField", data, &self.shapes, &[], shape, schemaless)?;
        Ok(Some(record))
    }
}

/// Adds fields with the record's origin, or with a fixed value.
#[derive(Debug)]
pub(crate) struct InsertField {
    side: RecordSide,
    /// The values to add, with their field names, and whether they are optional.
    added: Vec<(InsertedValue, String, bool)>,
    shapes: MappingCache,
}

#[derive(Debug)]
enum InsertedValue {
    Topic,
    Partition,
    Offset,
    Timestamp,
    Text(String),
}

impl InsertField {
    pub(crate) fn from_options(options: &TransformOptions) -> Result<InsertField, ConnectError> {
        let mut added = Vec::new();
        let text = options.get("static.value").unwrap_or("").to_owned();
        for (option, what) in [
            ("topic.field", InsertedValue::Topic),
            ("partition.field", InsertedValue::Partition),
            ("offset.field", InsertedValue::Offset),
            ("timestamp.field", InsertedValue::Timestamp),
            ("static.field", InsertedValue::Text(text)),
        ] {
            if let Some(name) = options.get(option) {
                let optional = !name.ends_with('!');
                added.push((what, name.trim_end_matches(['!', '?']).to_owned(), optional));
            }
        }
        if added.is_empty() {
            return Err(options.fault("static.field", "no field to insert is named"));
        }
        Ok(InsertField {
            side: options.side()?,
            added,
            shapes: MappingCache::default(),
        })
    }
}

impl Transform for InsertField {
    fn apply(&self, mut record: Record) -> Result<Option<Record>, ConnectError> {
        let given = self.added.iter().map(|(added, ..)| match added {
            InsertedValue::Topic => Value::String(record.topic.clone()),
            InsertedValue::Partition => record
                .partition
                .map_or(Value::Null, |partition| Value::Int(partition.into())),
            InsertedValue::Offset => Value::Int(record.offset),
            InsertedValue::Timestamp => record.timestamp_ms.map_or(Value::Null, Value::Int),
            InsertedValue::Text(text) => Value::text(text),
        });
        let given: Vec<Value> = given.collect();
        let data = std::mem::take(self.side.select(&mut record));
        let shape = |schema: &Schema| {
            let mut field_sources = FieldSource::all(schema);
            for (at, (added, name, optional)) in self.added.iter().enumerate() {
                let schema = match added {
                    InsertedValue::Topic | InsertedValue::Text(_) => Schema::new(Kind::String),
                    InsertedValue::Partition => Schema::new(Kind::Int32),
                    InsertedValue::Offset => Schema::new(Kind::Int64),
                    InsertedValue::Timestamp => Schema::logical(Kind::Int64, crate::data::logical::TIMESTAMP),
                };
                let schema = Arc::new(schema.optional(*optional));
                field_sources.push((
                    Field {
                        name: name.clone(),
                        schema,
                    },
                    FieldSource::Added(at),
                ));
            }
            Ok(field_sources)
        };
        let schemaless = |mut entries: Vec<(Value, Value)>| {
            for ((_, name, _), value) in self.added.iter().zip(&given) {
                put(&mut entries, name, value.clone());
            }
            Ok(entries)
        };
        *self.side.select(&mut record) =
            reshaped("InsertField", data, &self.shapes, &given, shape, schemaless)?;
        Ok(Some(record))
    }
}

/// Moves the fields of nested structs to the top level: `address.city`.
#[derive(Debug)]
pub(crate) struct Flatten {
    side: RecordSide,
    delimiter: String,
    shapes: MappingCache,
}

impl Flatten {
    pub(crate) fn from_options(options: &TransformOptions) -> Result<Flatten, ConnectError> {
        Ok(Flatten {
            side: options.side()?,
            delimiter: options.get("delimiter").unwrap_or(".").to_owned(),
            shapes: MappingCache::default(),
        })
    }

    fn shape(
        &self,
        schema: &Schema,
        prefix: &str,
        path: &[usize],
        optional: bool,
        field_sources: &mut Vec<(Field, FieldSource)>,
    ) {
        for (at, field) in schema.fields().iter().enumerate() {
            let name = format!("{prefix}{}", field.name);
            let path = [path, &[at]].concat();
            let optional = optional || field.schema.optional;
            if matches!(field.schema.kind, Kind::Struct(_)) {
                let prefix = format!("{name}{}", self.delimiter);
                self.shape(&field.schema, &prefix, &path, optional, field_sources);
            } else {
                let schema = Arc::new(Schema::clone(&field.schema).optional(optional));
                field_sources.push((Field { name, schema }, FieldSource::Path(path)));
            }
        }
    }

    fn entries(&self, entries: Vec<(Value, Value)>, prefix: &str, flat: &mut Vec<(Value, Value)>) {
        for (key, value) in entries {
            let name = match &key {
                Value::String(name) => format!("{prefix}{name}"),
                _ => prefix.to_owned(),
            };
            match value {
                Value::Map(inner) => self.entries(inner, &format!("{name}{}", self.delimiter), flat),
                value => flat.push((Value::String(name.into()), value)),
            }
        }
    }
}

impl Transform for Flatten {
    fn apply(&self, mut record: Record) -> Result<Option<Record>, ConnectError> {
        let data = std::mem::take(self.side.select(&mut record));
        let shape = |schema: &Schema| {
            let mut field_sources = Vec::new();
            self.shape(schema, "", &[], false, &mut field_sources);
            Ok(field_sources)
        };
        let schemaless = |entries| {
            let mut flat = Vec::new();
            self.entries(entries, "", &mut flat);
            Ok(flat)
        };
        *self.side.select(&mut record) = reshaped("Flatten", data, &self.shapes, &[], shape, schemaless)?;
        Ok(Some(record))
    }
}

/// Replaces the whole value by one of its fields.
#[derive(Debug)]
pub(crate) struct ExtractField {
    side: RecordSide,
    /// The names of the field and of those around it, from outside.
    path: Vec<String>,
}

impl ExtractField {
    pub(crate) fn from_options(options: &TransformOptions) -> Result<ExtractField, ConnectError> {
        let is_nested = options.choice("field.syntax.version", &["V1", "V2"])? == "V2";
        let (mut path, mut name, mut is_quoted) = (Vec::new(), String::new(), false);
        for c in options.required("field")?.chars() {
            match c {
                '`' if is_nested => is_quoted = !is_quoted,
                '.' if is_nested && !is_quoted => path.push(std::mem::take(&mut name)),
                c => name.push(c),
            }
        }
        path.push(name);
        Ok(ExtractField {
            side: options.side()?,
            path,
        })
    }
}

impl Transform for ExtractField {
    fn apply(&self, mut record: Record) -> Result<Option<Record>, ConnectError> {
        let data = self.side.select(&mut record);
        for name in &self.path {
            if data.value.is_null() {
                break;
            }
            let found = data.field(name);
            *data = match (found, &data.schema) {
                (Some(found), _) => found,
                // A missing entry of a map is null.
                (None, None) => Data::default(),
                (None, Some(_)) => {
                    return Err(ConnectError::Record(format!("Unknown field: {name}")));
                }
            };
        }
        Ok(Some(record))
    }
}

/// Wraps the whole value into a struct with one field.
#[derive(Debug)]
pub(crate) struct HoistField {
    side: RecordSide,
    field: String,
    /// The last schema, and the one around it.
    last: std::sync::Mutex<Option<(Arc<Schema>, Arc<Schema>)>>,
}

impl HoistField {
    pub(crate) fn from_options(options: &TransformOptions) -> Result<HoistField, ConnectError> {
        Ok(HoistField {
            side: options.side()?,
            field: options.required("field")?.to_owned(),
            last: std::sync::Mutex::default(),
        })
    }
}

impl Transform for HoistField {
    fn apply(&self, mut record: Record) -> Result<Option<Record>, ConnectError> {
        let data = self.side.select(&mut record);
        let Data { schema, value } = std::mem::take(data);
        *data = match schema {
            None => Data::bare(Value::Map(vec![(Value::text(&self.field), value)])),
            Some(schema) => {
                let mut last = lock(&self.last);
                let around = match &*last {
                    Some((before, around)) if Arc::ptr_eq(before, &schema) => Arc::clone(around),
                    _ => {
                        let around = Arc::new(Schema::of_fields([(self.field.clone(), Arc::clone(&schema))]));
                        *last = Some((schema, Arc::clone(&around)));
                        around
                    }
                };
                Data::new(around, Value::Struct(vec![value]))
            }
        };
        Ok(Some(record))
    }
}

/// Changes the name or version of a schema.
#[derive(Debug)]
pub(crate) struct SetSchemaMetadata {
    side: RecordSide,
    shapes: MappingCache,
}

impl SetSchemaMetadata {
    pub(crate) fn from_options(options: &TransformOptions) -> Result<SetSchemaMetadata, ConnectError> {
        let version = options.get("schema.version").map(str::parse).transpose();
        let version = version.map_err(|_| options.fault("schema.version", "a number is wanted"))?;
        Ok(SetSchemaMetadata {
            side: options.side()?,
            shapes: MappingCache::called(options.get("schema.name").map(str::to_owned), version),
        })
    }
}

impl Transform for SetSchemaMetadata {
    fn apply(&self, mut record: Record) -> Result<Option<Record>, ConnectError> {
        let data = self.side.select(&mut record);
        let same = |schema: &Schema| Ok(FieldSource::all(schema));
        data.schema = match data.schema.take() {
            Some(schema) if matches!(schema.kind, Kind::Struct(_)) => {
                Some(Arc::clone(&self.shapes.get(&schema, same)?.schema))
            }
            Some(schema) => Some(Arc::new(self.shapes.renamed(&schema))),
            None => None,
        };
        Ok(Some(record))
    }
}

/// Makes a key from fields of the value.
#[derive(Debug)]
pub(crate) struct ValueToKey {
    fields: Vec<String>,
    shapes: MappingCache,
}

impl ValueToKey {
    pub(crate) fn from_options(options: &TransformOptions) -> Result<ValueToKey, ConnectError> {
        options.required("fields")?;
        Ok(ValueToKey {
            fields: options.list("fields"),
            shapes: MappingCache::nameless(),
        })
    }
}

impl Transform for ValueToKey {
    fn apply(&self, mut record: Record) -> Result<Option<Record>, ConnectError> {
        let shape = |schema: &Schema| {
            let field_source = |name: &String| {
                let at = schema.position(name);
                let at = at.ok_or_else(|| ConnectError::Record(format!("Field does not exist: {name}")))?;
                Ok((schema.fields()[at].clone(), FieldSource::Path(vec![at])))
            };
            self.fields.iter().map(field_source).collect()
        };
        let schemaless = |entries: Vec<(Value, Value)>| {
            let field_source = |name: &String| {
                let found = entries.iter().find(|(key, _)| named(key, name));
                let value = found.map(|(_, value)| value.clone()).unwrap_or_default();
                (Value::String(Str::from(name.as_str())), value)
            };
            Ok(self.fields.iter().map(field_source).collect())
        };
        record.key = reshaped(
            "ValueToKey",
            record.value.clone(),
            &self.shapes,
            &[],
            shape,
            schemaless,
        )?;
        Ok(Some(record))
    }
}
