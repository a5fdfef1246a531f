//! [`Mapping`]: a registered schema in the model of [`crate::data`].
//!
//! The model's schemas are trees, but a registered one may contain itself, or mention one record a billion times in a
//! short text. So each record is defined once, and its mentions refer to it. [`mark`]s keep what the model cannot say.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::data::{Kind, Schema, logical};

/// How many parts [`Mapping::tree`] makes.
const PARTS_MAX: usize = 100_000;

/// How deep [`Mapping::tree`] nests.
const DEPTH_MAX: usize = 64;

/// The name of a schema that stands for a definition; its version is the definition's index.
const MENTION: &str = "klamm.mention";

/// Parameters of schemas that only this crate's readers, writers and callers see. No record carries them.
pub mod mark {
    /// Their common beginning.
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
    /// A string with any JSON, where the schema gives no type.
    pub const JSON: &str = "klamm.json";
    /// A decimal that JSON has as a number.
    pub const NUMBER: &str = "klamm.number";
    /// A time in another unit; the parameter says how many of them make a millisecond.
    pub const UNITS_PER_MS: &str = "klamm.units.per.ms";
    /// A time that the model has no logical type for; the parameter is Avro's `logicalType`.
    pub const AVRO_TIME: &str = "klamm.avro.time";
}

/// The schema of a key or value, with the records that it mentions.
#[derive(Clone, Debug)]
pub struct Mapping {
    root: Arc<Schema>,
    definitions: Vec<Schema>,
}

impl Default for Mapping {
    /// For callers that bring their own schemas.
    fn default() -> Mapping {
        Mapping::plain(Arc::new(Schema::of_fields([])))
    }
}

impl Mapping {
    /// For a schema that mentions nothing.
    pub fn plain(root: Arc<Schema>) -> Mapping {
        let definitions = Vec::new();
        Mapping { root, definitions }
    }

    /// The schema of the whole key or value.
    pub fn root(&self) -> &Arc<Schema> {
        &self.root
    }

    /// The schema that has the type and name of this one. Whether it is optional, and its default, stay with the mention.
    #[inline]
    pub fn resolve<'a>(&'a self, schema: &'a Schema) -> &'a Schema {
        let definition = index_of(schema).and_then(|index| self.definitions.get(index));
        definition.unwrap_or(schema)
    }

    /// A schema as Kafka Connect has it: without mentions and marks.
    ///
    /// # Errors
    /// If it contains itself, or is too large.
    pub fn tree(&self, schema: &Schema) -> Result<Schema, String> {
        self.expand(schema, &mut Vec::new(), &mut { PARTS_MAX })
    }

    fn expand<'a>(
        &'a self,
        mention: &'a Schema,
        inside: &mut Vec<&'a Schema>,
        left: &mut usize,
    ) -> Result<Schema, String> {
        let own = self.resolve(mention);
        if inside.iter().any(|outer| std::ptr::eq(*outer, own)) {
            let name = own.name.as_deref().unwrap_or("a type");
            return Err(format!(
                "{name} contains itself, which a schema of Connect cannot"
            ));
        }
        if inside.len() > DEPTH_MAX || *left == 0 {
            return Err(format!(
                "it has more than {DEPTH_MAX} levels or {PARTS_MAX} parts"
            ));
        }
        *left -= 1;
        inside.push(own);
        let mut tree = own.clone();
        let mut inner = |schema| self.expand(schema, inside, left).map(Arc::new);
        match (&own.kind, &mut tree.kind) {
            (Kind::Array(items), kind) => *kind = Kind::Array(inner(items)?),
            (Kind::Map(keys, values), kind) => *kind = Kind::Map(inner(keys)?, inner(values)?),
            (Kind::Struct(fields), Kind::Struct(expanded)) => {
                for (field, expanded) in fields.iter().zip(expanded) {
                    expanded.schema = inner(&field.schema)?;
                }
            }
            _ => {}
        }
        inside.pop();
        tree.optional = mention.optional;
        tree.default.clone_from(&mention.default);
        tree.parameters
            .retain(|(name, _)| !name.starts_with(mark::PREFIX));
        Ok(tree)
    }
}

/// The index of the definition that a schema stands for.
#[inline]
pub(crate) fn index_of(schema: &Schema) -> Option<usize> {
    let index = schema
        .version
        .filter(|_| matches!(schema.kind, Kind::Struct(_)) && schema.is(MENTION))?;
    usize::try_from(index).ok()
}

/// Numbers the records of a schema as they are mentioned. They are defined one after the other, so that a long chain
/// of them takes no stack.
pub(crate) struct Records<K> {
    indexes: BTreeMap<K, usize>,
    keys: Vec<K>,
    definitions: Vec<Schema>,
}

impl<K: Ord + Clone> Records<K> {
    pub fn new() -> Records<K> {
        Records {
            indexes: BTreeMap::new(),
            keys: Vec::new(),
            definitions: Vec::new(),
        }
    }

    pub fn mention(&mut self, key: K) -> Schema {
        let index = *self.indexes.entry(key.clone()).or_insert_with(|| {
            self.keys.push(key);
            self.keys.len() - 1
        });
        let index = i32::try_from(index).expect("a schema has fewer records than bytes");
        Schema::of_fields([]).named(MENTION).versioned(index)
    }

    /// The record that [`Records::define`] takes next.
    pub fn undefined(&self) -> Option<K> {
        self.keys.get(self.definitions.len()).cloned()
    }

    pub fn define(&mut self, definition: Schema) {
        self.definitions.push(definition);
    }

    pub fn finish(self, root: Schema) -> Mapping {
        Mapping {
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
