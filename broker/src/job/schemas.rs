//! The schemas that produced records name, for topics that accept only registered ones
//! (`confluent.value.schema.validation`).
//!
//! A job collects them with a [`SchemaSearch`]. The server asks the schema registry about each [`SchemaUse`] before the
//! state machine gets the batch. The records themselves are not compared with their schemas.
//!
//! A serializer names the schema at the beginning of the key or value, or in the header `__key_schema_id` or
//! `__value_schema_id`:
//!
//! ```text
//! i8         0
//! i32        the schema's id
//!
//! i8         1
//! 16 bytes   the schema's guid
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use klamm_protocol::record::{ProducedError, Record, RecordIter, ValidatedBatch};
use klamm_protocol::{ErrorCode, Str};

use crate::codec::produced::BatchRejection;
use crate::config::{SubjectNames, TopicConfig};

/// Most schemas that one batch may name: a producer has one or a few for a topic.
const SCHEMAS_MAX: usize = 1000;

/// How many records are reported for one problem.
const LISTED_MAX: usize = 100;

/// What a topic requires of the schemas of its records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SchemaRules {
    topic: Str,
    key: Option<SubjectNames>,
    value: Option<SubjectNames>,
}

/// A schema, as records name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SchemaName {
    /// By its id in this cluster's registry.
    Id(i32),
    /// By its guid, which is the same in all registries.
    Guid([u8; 16]),
}

/// A schema that records of a batch name, and the subject that it has to belong to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SchemaUse {
    /// The topic of the records.
    pub topic: Str,
    /// Whether it is the schema of keys, and not of values.
    pub is_key: bool,
    /// How its subject is named.
    pub names: SubjectNames,
    /// The schema.
    pub schema: SchemaName,
    /// The first records with it, by their index in the batch.
    records: Vec<i32>,
}

impl SchemaRules {
    /// The rules of a topic; `None` if it accepts any records.
    pub(crate) fn of(config: &TopicConfig, topic: &Str) -> Option<SchemaRules> {
        let (key, value) = (config.key_schemas, config.value_schemas);
        (key.is_some() || value.is_some()).then(|| SchemaRules {
            topic: topic.clone(),
            key,
            value,
        })
    }
}

impl SchemaName {
    fn read(bytes: &[u8]) -> Option<SchemaName> {
        match bytes.split_first()? {
            (0, id) => Some(SchemaName::Id(i32::from_be_bytes(*id.first_chunk()?))),
            (1, guid) => Some(SchemaName::Guid(*guid.first_chunk()?)),
            _ => None,
        }
    }
}

impl SchemaUse {
    /// The refusal of a batch with this schema.
    pub(super) fn refusal(self, code: ErrorCode, message: String) -> BatchRejection {
        BatchRejection {
            code,
            message: Some(message),
            records: self.records,
        }
    }
}

/// Collects the schemas that the records of a batch name.
pub(super) struct SchemaSearch {
    inspected: ValidatedBatch,
    records: RecordIter,
    rules: SchemaRules,
    /// The indexes of the first records with each schema of keys (`true`) or values; `None` where they name none.
    found: BTreeMap<(bool, Option<SchemaName>), Vec<i32>>,
}

impl SchemaSearch {
    /// Starts with a batch that was checked. Its records are inflated again, up to this size.
    pub(crate) fn new(
        inspected: ValidatedBatch,
        rules: SchemaRules,
        limit_bytes: usize,
    ) -> Result<SchemaSearch, BatchRejection> {
        let records = inspected.batch.records(limit_bytes);
        Ok(SchemaSearch {
            records: records.map_err(ProducedError::from)?,
            inspected,
            rules,
            found: BTreeMap::new(),
        })
    }

    /// Reads about `most_bytes` more; returns whether that was all.
    pub(crate) fn step(&mut self, most_bytes: usize) -> Result<bool, BatchRejection> {
        let mut read = 0;
        while read < most_bytes {
            let Some(record) = self.records.next() else {
                let mut unnamed = [true, false].into_iter();
                let unnamed = unnamed.find_map(|is_key| Some((is_key, self.found.remove(&(is_key, None))?)));
                return match unnamed {
                    None => Ok(true),
                    Some((is_key, records)) => Err(refuse_unnamed(is_key, records)),
                };
            };
            let record = record.map_err(ProducedError::from)?;
            let sizes = [&record.key, &record.value].map(|part| part.as_ref().map_or(1, Bytes::len));
            read += sizes[0] + sizes[1];
            self.note(&record)?;
        }
        Ok(false)
    }

    fn note(&mut self, record: &Record) -> Result<(), BatchRejection> {
        let parts = [
            (true, &record.key, "__key_schema_id", self.rules.key),
            (false, &record.value, "__value_schema_id", self.rules.value),
        ];
        for (is_key, part, header, names) in parts {
            let (Some(part), Some(_)) = (part, names) else {
                continue;
            };
            let in_header = record.headers.iter().rfind(|(key, _)| **key == *header);
            let named = in_header.and_then(|(_, value)| value.as_ref()).unwrap_or(part);
            let records = self.found.entry((is_key, SchemaName::read(named))).or_default();
            if records.len() < LISTED_MAX {
                records.push(record.offset_delta);
            }
            if self.found.len() > SCHEMAS_MAX {
                let message = format!("the records of one batch name more than {SCHEMAS_MAX} schemas");
                return Err(BatchRejection {
                    message: Some(message),
                    ..ErrorCode::INVALID_RECORD.into()
                });
            }
        }
        Ok(())
    }

    /// The batch, and the schemas that have to be registered.
    pub(crate) fn finish(self) -> (ValidatedBatch, Vec<SchemaUse>) {
        let rules = &self.rules;
        let uses = self.found.into_iter().filter_map(|((is_key, schema), records)| {
            Some(SchemaUse {
                topic: rules.topic.clone(),
                is_key,
                names: if is_key { rules.key? } else { rules.value? },
                schema: schema?,
                records,
            })
        });
        let uses = uses.collect();
        (self.inspected, uses)
    }
}

fn refuse_unnamed(is_key: bool, records: Vec<i32>) -> BatchRejection {
    let part = if is_key { "key" } else { "value" };
    BatchRejection {
        code: ErrorCode::INVALID_RECORD,
        message: Some(format!(
            "a record's {part} does not begin with the id of a schema, as the topic's setting \
             confluent.{part}.schema.validation requires: is it written by a serializer for a schema registry?"
        )),
        records,
    }
}
