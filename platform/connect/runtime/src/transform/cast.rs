//! `Cast`: changes the types of fields, or of the whole value.

use std::sync::Arc;

use super::cast_value::cast;
use super::fields::reshaped;
use super::struct_mapping::{FieldSource, MappingCache};
use super::transformation::{RecordSide, Transform, TransformOptions};
use crate::ConnectError;
use crate::data::{Data, Field, Kind, Record, Schema, Value};

#[derive(Debug)]
pub(crate) struct Cast {
    side: RecordSide,
    whole: Option<Kind>,
    fields: Vec<(String, Kind)>,
    shapes: MappingCache,
}

impl Cast {
    pub(crate) fn from_options(options: &TransformOptions) -> Result<Cast, ConnectError> {
        options.required("spec")?;
        let kind = |name: &str| {
            kind_of_name(&name.trim().to_ascii_lowercase())
                .ok_or_else(|| options.fault("spec", &format!("there is no type {name}")))
        };
        let (mut whole, mut fields) = (None, Vec::new());
        for part in options.list("spec") {
            match part.rsplit_once(':') {
                Some((field, name)) => fields.push((field.trim().to_owned(), kind(name)?)),
                None => whole = Some(kind(&part)?),
            }
        }
        Ok(Cast {
            side: options.side()?,
            whole,
            fields,
            shapes: MappingCache::default(),
        })
    }

    fn kind(&self, field: &str) -> Option<&Kind> {
        let found = self.fields.iter().find(|(name, _)| name == field);
        found.map(|(_, kind)| kind)
    }
}

impl Transform for Cast {
    fn apply(&self, mut record: Record) -> Result<Option<Record>, ConnectError> {
        let data = std::mem::take(self.side.select(&mut record));
        if let Some(kind) = &self.whole {
            let value = cast(data.schema.as_deref(), &data.value, kind)?;
            let schema = data.schema.map(|schema| cast_schema(&schema, kind));
            *self.side.select(&mut record) = Data { schema, value };
            return Ok(Some(record));
        }
        let shape = |schema: &Schema| {
            let field_source = |(at, field): (usize, &Field)| match self.kind(&field.name) {
                Some(kind) => {
                    let source = FieldSource::Cast {
                        at,
                        from: Arc::clone(&field.schema),
                        to: kind.clone(),
                    };
                    let name = field.name.clone();
                    let schema = cast_schema(&field.schema, kind);
                    (Field { name, schema }, source)
                }
                None => (field.clone(), FieldSource::Path(vec![at])),
            };
            Ok(schema.fields().iter().enumerate().map(field_source).collect())
        };
        let schemaless = |mut entries: Vec<(Value, Value)>| {
            for (key, value) in &mut entries {
                if let Value::String(name) = key
                    && let Some(kind) = self.kind(name)
                {
                    *value = cast(None, value, kind)?;
                }
            }
            Ok(entries)
        };
        *self.side.select(&mut record) = reshaped("Cast", data, &self.shapes, &[], shape, schemaless)?;
        Ok(Some(record))
    }
}

/// A default that cannot be cast is dropped, as the values may still fit.
fn cast_schema(schema: &Schema, kind: &Kind) -> Arc<Schema> {
    let default = schema.default.as_ref();
    Arc::new(Schema {
        default: default.and_then(|default| cast(Some(schema), default, kind).ok()),
        ..Schema::new(kind.clone()).optional(schema.optional)
    })
}

/// The type with this name.
fn kind_of_name(name: &str) -> Option<Kind> {
    Some(match name {
        "int8" => Kind::Int8,
        "int16" => Kind::Int16,
        "int32" => Kind::Int32,
        "int64" => Kind::Int64,
        "float32" => Kind::Float32,
        "float64" => Kind::Float64,
        "boolean" => Kind::Boolean,
        "string" => Kind::String,
        _ => return None,
    })
}
