//! [`SchemaMapping`]: a registered schema in the data model of [`crate::data`].
//!
//! The model's schemas are trees, but a registered schema may be recursive, or use one record a billion times in a
//! short text. So each record is defined once, and each use of it is a reference to that definition. [`mark`]s preserve
//! what the model cannot express.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::data::{Kind, Schema, logical};

/// The maximum number of nodes that [`SchemaMapping::tree`] creates.
pub(crate) const NODES_MAX: usize = 100_000;

/// How deep [`SchemaMapping::tree`] nests.
pub(crate) const DEPTH_MAX: usize = 64;

/// The name of a schema that refers to a definition. Its version holds the definition's index.
const REFERENCE_NAME: &str = "klamm.mention";

/// Parameters of schemas that only this crate's readers, writers and callers see. No record carries them, but for
/// `NUMBER` in an expanded outbox payload and on an integer beyond 64 bits.
pub mod mark {
    /// The prefix of all marks.
    pub(crate) const PREFIX: &str = "klamm.";
    /// A struct that stands for one of several types: at most one field has a value.
    pub const UNION: &str = "klamm.union";
    /// A struct for a `oneof` of Protobuf, whose fields belong to the surrounding message.
    pub const ONE_OF: &str = "klamm.oneof";
    /// A field that may be absent, but has no null.
    pub const ABSENT: &str = "klamm.absent";
    /// A map that is stored as an array of keys and values.
    pub const ENTRIES: &str = "klamm.entries";
    /// A number of 64 bits without a sign; the value has the same bits.
    pub const UNSIGNED: &str = "klamm.unsigned";
    /// An integer of any size. A value beyond 64 bits is a [`BigNumber`](crate::data::Value::BigNumber).
    pub const UNBOUNDED: &str = "klamm.unbounded";
    /// A string with any JSON, where the schema gives no type.
    pub const JSON: &str = "klamm.json";
    /// A string with a time; the parameter is JSON Schema's `format`, which is `date-time` or `date`.
    pub const TIME_FORMAT: &str = "klamm.time.format";
    /// A decimal that JSON has as a number.
    pub const NUMBER: &str = "klamm.number";
    /// A time in another unit; the parameter says how many of them make a millisecond.
    pub(crate) const UNITS_PER_MS: &str = "klamm.units.per.ms";
    /// A time that the model has no logical type for; the parameter is Avro's `logicalType`.
    pub const AVRO_TIME: &str = "klamm.avro.time";
}

/// The schema of a key or value, with the definitions of the records that it refers to.
#[derive(Clone, Debug)]
pub struct SchemaMapping {
    root: Arc<Schema>,
    definitions: Vec<Schema>,
}

impl Default for SchemaMapping {
    /// Returns an empty mapping, for callers that supply their own schemas.
    fn default() -> SchemaMapping {
        SchemaMapping::plain(Arc::new(Schema::of_fields([])))
    }
}

impl SchemaMapping {
    /// Creates a mapping for a schema that refers to no definition.
    pub fn plain(root: Arc<Schema>) -> SchemaMapping {
        let definitions = Vec::new();
        SchemaMapping { root, definitions }
    }

    /// The schema of the whole key or value.
    pub fn root(&self) -> &Arc<Schema> {
        &self.root
    }

    /// Returns the definition that a schema refers to, or the schema itself if it is no reference. The optional flag
    /// and the default stay on the reference.
    #[inline]
    pub fn resolve<'a>(&'a self, schema: &'a Schema) -> &'a Schema {
        let definition = index_of(schema).and_then(|index| self.definitions.get(index));
        definition.unwrap_or(schema)
    }
}

/// The index of the definition that a schema stands for.
#[inline]
pub(crate) fn index_of(schema: &Schema) -> Option<usize> {
    let index = schema
        .version
        .filter(|_| matches!(schema.kind, Kind::Struct(_)) && schema.is(REFERENCE_NAME))?;
    usize::try_from(index).ok()
}

/// Assigns an index to each record of a schema when it is first referenced. The records are then defined in a loop, so
/// that a long chain of them takes no stack.
pub(crate) struct RecordDefinitions<K> {
    indexes: BTreeMap<K, usize>,
    keys: Vec<K>,
    definitions: Vec<Schema>,
}

impl<K: Ord + Clone> RecordDefinitions<K> {
    pub(crate) fn new() -> RecordDefinitions<K> {
        RecordDefinitions {
            indexes: BTreeMap::new(),
            keys: Vec::new(),
            definitions: Vec::new(),
        }
    }

    pub(crate) fn type_ref(&mut self, key: K) -> Schema {
        let index = *self.indexes.entry(key.clone()).or_insert_with(|| {
            self.keys.push(key);
            self.keys.len() - 1
        });
        let index = i32::try_from(index).expect("a schema has fewer records than bytes");
        Schema::of_fields([]).named(REFERENCE_NAME).versioned(index)
    }

    /// The record that [`RecordDefinitions::define`] takes next.
    pub(crate) fn undefined(&self) -> Option<K> {
        self.keys.get(self.definitions.len()).cloned()
    }

    pub(crate) fn define(&mut self, definition: Schema) {
        self.definitions.push(definition);
    }

    pub(crate) fn finish(self, root: Schema) -> SchemaMapping {
        SchemaMapping {
            root: Arc::new(root),
            definitions: self.definitions,
        }
    }
}

impl Schema {
    /// Whether it has a [`mark`].
    #[inline]
    pub fn has(&self, mark: &str) -> bool {
        self.parameter(mark).is_some()
    }

    /// Adds a [`mark`].
    pub(crate) fn marked(self, mark: &str) -> Schema {
        self.with(mark, "")
    }

    /// A copy without its own [`mark`]s.
    pub(crate) fn without_marks(&self) -> Schema {
        let mut plain = self.clone();
        plain
            .parameters
            .retain(|(name, _)| !name.starts_with(mark::PREFIX));
        plain
    }

    /// How many units of a time make a millisecond.
    pub fn units_per_ms(&self) -> i64 {
        let units = self
            .parameter(mark::UNITS_PER_MS)
            .and_then(|units| units.parse().ok());
        match self.name.as_deref() {
            Some("io.debezium.time.MicroTime" | "io.debezium.time.MicroTimestamp") => 1_000,
            Some("io.debezium.time.NanoTime" | "io.debezium.time.NanoTimestamp") => 1_000_000,
            _ => units.unwrap_or(1).max(1),
        }
    }

    /// The number of digits after the point, if it is Connect's Decimal.
    pub fn scale(&self) -> Option<i32> {
        let scale = || self.parameter("scale").and_then(|scale| scale.parse().ok());
        self.is(logical::DECIMAL).then(|| scale().unwrap_or(0))
    }
}
