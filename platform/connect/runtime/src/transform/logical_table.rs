//! Debezium's `ByLogicalTableRouter`: sends the changes of several tables, such as partitions, to one topic.

use std::sync::Arc;

use super::route::Replacement;
use super::struct_mapping::{FieldSource, MappingCache};
use super::transformation::{Transform, TransformOptions};
use crate::ConnectError;
use crate::data::{Data, Field, Kind, Record, Schema, Value};

#[derive(Debug)]
pub(crate) struct LogicalTableRouter {
    topic: Replacement,
    /// The field that keeps the keys of different tables apart.
    key_field: Option<String>,
    /// Makes that field's value from the old topic.
    origin: Option<Replacement>,
    keys: MappingCache,
    envelopes: MappingCache,
}

impl LogicalTableRouter {
    pub(crate) fn from_options(options: &TransformOptions) -> Result<LogicalTableRouter, ConnectError> {
        let key_field = options.get("key.field.name").unwrap_or(match options.class()? {
            "ByLogicalTableRouter" => "__dbz__physicalTableIdentifier",
            _ => "__dbz__sourceIdentifier",
        });
        let is_unique =
            options.get("key.enforce.uniqueness").is_none() || options.flag("key.enforce.uniqueness");
        let origin = options.get("key.field.regex");
        let origin = origin.map(|_| {
            Replacement::from_options(
                options,
                ("key.field.regex", None),
                ("key.field.replacement", None),
            )
        });
        Ok(LogicalTableRouter {
            topic: Replacement::from_options(options, ("topic.regex", None), ("topic.replacement", None))?,
            key_field: is_unique.then(|| key_field.to_owned()),
            origin: origin.transpose()?,
            keys: MappingCache::default(),
            envelopes: MappingCache::default(),
        })
    }
}

impl Transform for LogicalTableRouter {
    fn apply(&self, mut record: Record) -> Result<Option<Record>, ConnectError> {
        let Some(topic) = self.topic.apply(&record.topic)?.filter(|topic| !topic.is_empty()) else {
            return Ok(Some(record));
        };
        match (&record.key.schema, &record.key.value) {
            (_, Value::Null) => {}
            (Some(schema), Value::Struct(values)) => {
                let shape = self.keys.named(schema, Some(&format!("{topic}.Key")), |schema| {
                    let added = self.key_field.clone().map(|name| {
                        let schema = Arc::new(Schema::new(Kind::String));
                        (Field { name, schema }, FieldSource::Added(0))
                    });
                    Ok(FieldSource::all(schema).into_iter().chain(added).collect())
                })?;
                let origin = self
                    .origin
                    .as_ref()
                    .map_or(Ok(None), |origin| origin.apply(&record.topic))?;
                let origin = Value::text(origin.as_deref().unwrap_or(&record.topic));
                record.key = Data::new(Arc::clone(&shape.schema), shape.fill(values, &[origin])?);
            }
            _ => {
                return Err(ConnectError::Record(
                    "ByLogicalTableRouter wants a struct as key".to_owned(),
                ));
            }
        }
        let is_envelope = |schema: &&Arc<Schema>| {
            schema
                .name
                .as_ref()
                .is_some_and(|name| name.ends_with(".Envelope"))
        };
        if let Some(schema) = record.value.schema.as_ref().filter(is_envelope) {
            let shape = self
                .envelopes
                .named(schema, Some(&format!("{topic}.Envelope")), |schema| {
                    let mut field_sources = FieldSource::all(schema);
                    for (field, _) in &mut field_sources {
                        if ["before", "after"].contains(&field.name.as_str()) {
                            field.schema =
                                Arc::new(Schema::clone(&field.schema).named(format!("{topic}.Value")));
                        }
                    }
                    Ok(field_sources)
                })?;
            record.value.schema = Some(Arc::clone(&shape.schema));
        }
        record.topic = topic.into();
        Ok(Some(record))
    }
}
