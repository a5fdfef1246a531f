//! How a transformation changes a struct: the new schema, and the source of each value. Computed once per schema.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use klamm_support::sync::lock;

use super::cast_value::cast;
use crate::ConnectError;
use crate::data::{Field, Kind, Schema, Value};

/// How many schemas one transformation caches. More schemas at once only take more time.
const SHAPES_MAX: usize = 1000;

/// Where a field of the new struct gets its value from.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum FieldSource {
    /// A field, or a nested field.
    Path(Vec<usize>),
    /// The same value for every record in which the field is not null.
    Masked { at: usize, mask: Value },
    /// One of the values that the transformation adds.
    Added(usize),
    /// A field, converted to another type.
    Cast { at: usize, from: Arc<Schema>, to: Kind },
}

impl FieldSource {
    /// All fields of a struct, unchanged.
    pub(crate) fn all(schema: &Schema) -> Vec<(Field, FieldSource)> {
        let fields = schema.fields().iter().enumerate();
        fields
            .map(|(at, field)| (field.clone(), FieldSource::Path(vec![at])))
            .collect()
    }
}

/// The output schema of a transformation, and the source of each of its fields.
#[derive(Debug)]
pub(crate) struct StructMapping {
    /// The new schema.
    pub schema: Arc<Schema>,
    /// The source of each field.
    pub field_sources: Vec<FieldSource>,
}

/// An input schema, with its mapping.
type CachedMapping = (Arc<Schema>, Arc<StructMapping>);

/// How a schema's name and version change.
#[derive(Debug, Default)]
enum NameChange {
    #[default]
    Kept,
    Dropped,
    Changed(Option<String>, Option<i32>),
}

/// A cache of mappings by input schema.
#[derive(Debug, Default)]
pub(crate) struct MappingCache {
    cached: Mutex<HashMap<usize, CachedMapping>>,
    head: NameChange,
}

impl MappingCache {
    /// The new schema has no name.
    pub(crate) fn nameless() -> MappingCache {
        MappingCache {
            head: NameChange::Dropped,
            ..MappingCache::default()
        }
    }

    /// Sets the new schema's name and version, if they are given.
    pub(crate) fn called(name: Option<String>, version: Option<i32>) -> MappingCache {
        MappingCache {
            head: NameChange::Changed(name, version),
            ..MappingCache::default()
        }
    }

    /// Changes a schema's name.
    pub(crate) fn renamed(&self, schema: &Schema) -> Schema {
        let mut schema = schema.clone();
        match &self.head {
            NameChange::Kept => {}
            NameChange::Dropped => (schema.name, schema.version, schema.doc) = (None, None, None),
            NameChange::Changed(name, version) => {
                schema.name = name.clone().or(schema.name);
                schema.version = version.or(schema.version);
            }
        }
        schema
    }

    /// The result for a schema; computed when the schema first occurs.
    pub(crate) fn get(
        &self,
        schema: &Arc<Schema>,
        make: impl FnOnce(&Schema) -> Result<Vec<(Field, FieldSource)>, ConnectError>,
    ) -> Result<Arc<StructMapping>, ConnectError> {
        self.named(schema, None, make)
    }

    /// As [`MappingCache::get`], with a name for the new schema.
    pub(crate) fn named(
        &self,
        schema: &Arc<Schema>,
        name: Option<&str>,
        make: impl FnOnce(&Schema) -> Result<Vec<(Field, FieldSource)>, ConnectError>,
    ) -> Result<Arc<StructMapping>, ConnectError> {
        let mut shapes = lock(&self.cached);
        // Keep the schema, so that no other gets the same address.
        let address = Arc::as_ptr(schema).addr();
        if let Some((_, shape)) = shapes.get(&address)
            && name.is_none_or(|name| shape.schema.is(name))
        {
            return Ok(Arc::clone(shape));
        }
        let (fields, field_sources) = make(schema)?.into_iter().unzip();
        let mut made = Schema {
            kind: Kind::Struct(fields),
            ..self.renamed(schema)
        };
        made.name = name.map(str::to_owned).or(made.name);
        let shape = Arc::new(StructMapping {
            schema: Arc::new(made),
            field_sources,
        });
        if shapes.len() >= SHAPES_MAX {
            shapes.clear();
        }
        shapes.insert(address, (Arc::clone(schema), Arc::clone(&shape)));
        Ok(shape)
    }
}

impl StructMapping {
    /// The values in their new order.
    pub(crate) fn fill(&self, values: &[Value], added: &[Value]) -> Result<Value, ConnectError> {
        let value = |field_source: &FieldSource| match field_source {
            FieldSource::Path(path) => Ok(followed(values, path)),
            FieldSource::Masked { at, .. } if values.get(*at).is_none_or(Value::is_null) => Ok(Value::Null),
            FieldSource::Masked { mask, .. } => Ok(mask.clone()),
            FieldSource::Added(at) => Ok(added.get(*at).cloned().unwrap_or_default()),
            FieldSource::Cast { at, from, to } => cast(Some(from), &followed(values, &[*at]), to),
        };
        Ok(Value::Struct(
            self.field_sources.iter().map(value).collect::<Result<_, _>>()?,
        ))
    }
}

/// A nested value; null if one of the outer ones is.
fn followed(values: &[Value], path: &[usize]) -> Value {
    match path {
        [] => Value::Null,
        [last] => values.get(*last).cloned().unwrap_or_default(),
        [first, rest @ ..] => match values.get(*first) {
            Some(Value::Struct(inner)) => followed(inner, rest),
            _ => Value::Null,
        },
    }
}
