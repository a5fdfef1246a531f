//! Maps a schema of Avro to the model, as Confluent's converter does.

use std::sync::Arc;

use super::{Kind as Avro, NAMESPACE, Name, Node, NodeId, PRECISION, Primitive, UNION};
use crate::data::{Kind, Schema, Value, logical};
use crate::json::Json;
use crate::mapping::{RecordDefinitions, SchemaMapping, mark};

/// The maximum number of values in all defaults together. A record's default includes the defaults of its fields.
const DEFAULTS_MAX: usize = 100_000;

/// How deep a default may be nested.
const DEFAULT_DEPTH_MAX: usize = 32;

pub(crate) fn to_model(avro: &super::Schema) -> SchemaMapping {
    let mut mapper = Mapper {
        avro,
        records: RecordDefinitions::new(),
        defaults_left: DEFAULTS_MAX,
    };
    let root = mapper.schema(avro.root());
    while let Some(id) = mapper.records.undefined() {
        let definition = mapper.record(id);
        mapper.records.define(definition);
    }
    mapper.records.finish(root)
}

struct Mapper<'a> {
    avro: &'a super::Schema,
    records: RecordDefinitions<NodeId>,
    defaults_left: usize,
}

impl Mapper<'_> {
    fn schema(&mut self, id: NodeId) -> Schema {
        let node = self.avro.node(id);
        let plain = match &node.kind {
            Avro::Record { .. } => return self.records.type_ref(id),
            Avro::Union(branches) => return self.union(branches),
            Avro::Primitive(primitive) => primitive_of(*primitive, node),
            Avro::Fixed(_) => primitive_of(Primitive::Bytes, node),
            Avro::Enum { .. } => Schema::new(Kind::String),
            Avro::Map(values) => Schema::new(Kind::Map(
                Schema::new(Kind::String).into(),
                self.schema(*values).into(),
            )),
            Avro::Array(items) => match map_entry_types(self.avro, *items) {
                Some([keys, values]) => {
                    let kind = Kind::Map(self.schema(keys).into(), self.schema(values).into());
                    Schema::new(kind).marked(mark::ENTRIES)
                }
                None => Schema::new(Kind::Array(self.schema(*items).into())),
            },
        };
        let mut schema = with_properties(plain, node);
        schema.default = self.default(id, node.property("connect.default"));
        schema
    }

    fn record(&mut self, id: NodeId) -> Schema {
        let node = self.avro.node(id);
        let Avro::Record { fields, .. } = &node.kind else {
            unreachable!("only records are mentioned");
        };
        let fields = fields.iter().map(|field| {
            let mut schema = self.schema(field.schema);
            if field.default.is_some() {
                schema.default = self.default(field.schema, field.default.as_ref());
            }
            (field.name.clone(), Arc::new(schema))
        });
        with_properties(Schema::of_fields(fields), node)
    }

    /// A union of null and one other type is that type, but optional. A union of several types is a struct with a field
    /// for each.
    fn union(&mut self, branches: &[NodeId]) -> Schema {
        let avro = self.avro;
        let others: Vec<NodeId> = non_null_branches(avro, branches).collect();
        let optional = others.len() < branches.len();
        match others[..] {
            [] => return Schema::new(Kind::String).optional(true),
            [one] if optional => return self.schema(one).optional(true),
            _ => {}
        }
        let fields = others.iter().map(|id| {
            let node = avro.node(*id);
            let name = node.name.as_ref().map_or(node.kind.name(), |name| &name.simple);
            (name.to_owned(), Arc::new(self.schema(*id).optional(true)))
        });
        Schema::of_fields(fields)
            .named(UNION)
            .marked(mark::UNION)
            .optional(optional)
    }

    fn default(&mut self, id: NodeId, json: Option<&Json>) -> Option<Value> {
        self.value(id, json?, 0).filter(|value| !value.is_null())
    }

    fn value(&mut self, id: NodeId, json: &Json, depth: usize) -> Option<Value> {
        self.defaults_left = self
            .defaults_left
            .checked_sub(1)
            .filter(|_| depth < DEFAULT_DEPTH_MAX)?;
        let avro = self.avro;
        let mut inner = |id, json| self.value(id, json, depth + 1);
        Some(match (&avro.node(id).kind, json) {
            (Avro::Union(branches), _) => {
                let (id, value) = branches.iter().find_map(|id| Some((*id, inner(*id, json)?)))?;
                match (non_null_branches(avro, branches).count(), branches.len()) {
                    (1, 2) => value,
                    _ if value.is_null() => value,
                    _ => {
                        let field = |other| if other == id { value.clone() } else { Value::Null };
                        Value::Struct(non_null_branches(avro, branches).map(field).collect())
                    }
                }
            }
            (Avro::Primitive(Primitive::Null), Json::Null) => Value::Null,
            (Avro::Primitive(Primitive::Boolean), Json::Bool(value)) => Value::Boolean(*value),
            (Avro::Primitive(Primitive::Int | Primitive::Long), _) => Value::Int(json.whole()?),
            (Avro::Primitive(Primitive::Float | Primitive::Double), Json::Number(number)) => {
                Value::Float(number.as_f64()?)
            }
            (Avro::Primitive(Primitive::String) | Avro::Enum { .. }, Json::String(text)) => Value::text(text),
            // Each character stands for one byte.
            (Avro::Primitive(Primitive::Bytes) | Avro::Fixed(_), Json::String(text)) => Value::Bytes(
                text.chars()
                    .map(|letter| u8::try_from(letter).ok())
                    .collect::<Option<_>>()?,
            ),
            (Avro::Array(items), Json::Array(values)) => match map_entry_types(avro, *items) {
                Some([keys, of_values]) => {
                    let entries = values.iter().map(|entry| {
                        Some((
                            inner(keys, entry.get("key")?)?,
                            inner(of_values, entry.get("value")?)?,
                        ))
                    });
                    Value::Map(entries.collect::<Option<_>>()?)
                }
                None => Value::Array(
                    values
                        .iter()
                        .map(|value| inner(*items, value))
                        .collect::<Option<_>>()?,
                ),
            },
            (Avro::Map(items), Json::Object(members)) => {
                let entries = members
                    .iter()
                    .map(|(key, value)| Some((Value::text(key), inner(*items, value)?)));
                Value::Map(entries.collect::<Option<_>>()?)
            }
            (Avro::Record { fields, .. }, Json::Object(_)) => {
                let values = fields
                    .iter()
                    .map(|field| inner(field.schema, json.get(&field.name).or(field.default.as_ref())?));
                Value::Struct(values.collect::<Option<_>>()?)
            }
            _ => return None,
        })
    }
}

/// The branches of a union besides null.
pub(super) fn non_null_branches(avro: &super::Schema, branches: &[NodeId]) -> impl Iterator<Item = NodeId> {
    branches.iter().copied().filter(|id| !avro.node(*id).is_null())
}

fn primitive_of(primitive: Primitive, node: &Node) -> Schema {
    let text = |name| node.property(name).and_then(Json::text).unwrap_or_default();
    let number = |name| node.property(name).and_then(Json::whole::<i32>);
    let time = |meaning: &str| Schema::new(Kind::Int64).with(mark::AVRO_TIME, meaning);
    match (primitive, text("logicalType")) {
        (Primitive::Bytes, "decimal") => {
            let schema = Schema::decimal(number("scale").unwrap_or(0));
            match number("precision") {
                None | Some(PRECISION) => schema,
                Some(precision) => schema.with(logical::PRECISION, precision.to_string()),
            }
        }
        (Primitive::Int, "date") => Schema::logical(Kind::Int32, logical::DATE),
        (Primitive::Int, "time-millis") => Schema::logical(Kind::Int32, logical::TIME),
        (Primitive::Long, "timestamp-millis") => Schema::logical(Kind::Int64, logical::TIMESTAMP),
        (Primitive::Long, meaning @ "local-timestamp-millis") => time(meaning),
        (Primitive::Long, meaning) if meaning.ends_with("-micros") => {
            time(meaning).with(mark::UNITS_PER_MS, "1000")
        }
        (Primitive::Long, meaning) if meaning.ends_with("-nanos") => {
            time(meaning).with(mark::UNITS_PER_MS, "1000000")
        }
        (Primitive::Int, _) => Schema::new(match text("connect.type") {
            "int8" => Kind::Int8,
            "int16" => Kind::Int16,
            _ => Kind::Int32,
        }),
        (Primitive::Long, _) => Schema::new(Kind::Int64),
        (Primitive::Float, _) => Schema::new(Kind::Float32),
        (Primitive::Double, _) => Schema::new(Kind::Float64),
        (Primitive::Boolean, _) => Schema::new(Kind::Boolean),
        (Primitive::Bytes, _) => Schema::new(Kind::Bytes),
        (Primitive::String, _) => Schema::new(Kind::String),
        // The model has no type for null alone.
        (Primitive::Null, _) => Schema::new(Kind::String).optional(true),
    }
}

/// Adds what [`super::from_model`] has put into properties.
fn with_properties(mut schema: Schema, node: &Node) -> Schema {
    let text = |name| node.property(name).and_then(Json::text).map(str::to_owned);
    schema.doc = text("connect.doc");
    schema.version = node
        .property("connect.version")
        .and_then(Json::whole)
        .or(schema.version);
    for (name, value) in node
        .property("connect.parameters")
        .and_then(Json::members)
        .unwrap_or_default()
    {
        if schema.parameter(name).is_none() && !name.starts_with(mark::PREFIX) {
            schema = schema.with(name, value.text().unwrap_or_default());
        }
    }
    let own = node.name.as_ref().filter(|name| {
        name.namespace.as_deref() != Some(NAMESPACE) || !name.simple.starts_with("ConnectDefault")
    });
    // A decimal in a `fixed` stays a decimal, whatever that is named.
    schema.name = text("connect.name").or(schema.name).or(own.map(Name::full));
    schema
}

/// The types of key and value, if a record is an entry of a map: Avro's own maps have only strings as keys.
pub(super) fn map_entry_types(avro: &super::Schema, id: NodeId) -> Option<[NodeId; 2]> {
    let node = avro.node(id);
    let (Avro::Record { fields, .. }, Some(name)) = (&node.kind, &node.name) else {
        return None;
    };
    // SQL names the entries of its maps after its rows.
    let is_entry = name.simple == "MapEntry"
        || name.simple.starts_with("KsqlDataSourceSchema")
        || node.property("connect.internal.type").is_some();
    match &fields[..] {
        [key, value] if is_entry && key.name == "key" && value.name == "value" => {
            Some([key.schema, value.schema])
        }
        _ => None,
    }
}
