//! [`PlainSchema`]: the values of a registered schema for Connect, whose schemas are trees with integers of 64 bits.
//!
//! No valid value is refused for its shape. A record within itself becomes a string with its JSON. An integer beyond 64 bits
//! becomes a decimal, and the members that a JSON Schema does not declare go to the field [`REST`]. The last two change the
//! schema of only those values that need it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::data::{Data, Field, Kind, Schema, Value};
use crate::error::ValueError;
use crate::json::undeclared::REST;
use crate::mapping::{DEPTH_MAX, NODES_MAX, SchemaMapping, mark};
use crate::{decimal, json};

/// How many variants of one schema are cached.
const VARIANTS_MAX: usize = 64;

/// Converts the values of one schema of a mapping.
#[derive(Debug)]
pub struct PlainSchema {
    usual: Arc<Schema>,
    conversion: Conversion,
    /// The other schemas, by the indexes of the integers that are decimals, and by whether they have [`REST`].
    variants: BTreeMap<(BTreeSet<usize>, bool), Arc<Schema>>,
}

/// What happens to a part of a value.
#[derive(Debug)]
enum Conversion {
    Keep,
    /// It becomes the JSON of a value of this schema.
    Json(Box<Schema>),
    /// An integer that may exceed an int64, with its index among such integers.
    Integer {
        index: usize,
        is_unsigned: bool,
    },
    /// The fields of a struct, the items of a list, or the keys and values of a map.
    Nested(Vec<Conversion>),
}

impl PlainSchema {
    /// `schema` is one that [`Codec::decode`](crate::Codec::decode) has returned.
    pub fn new(mapping: &SchemaMapping, schema: &Schema) -> PlainSchema {
        let (usual, conversion) = Expansion::run(mapping, schema, &BTreeSet::new());
        PlainSchema {
            usual: Arc::new(usual),
            conversion,
            variants: BTreeMap::new(),
        }
    }

    /// Converts a value of that schema, which was decoded from `body`. `rest` is the result of
    /// [`Codec::undeclared`](crate::Codec::undeclared).
    ///
    /// # Errors
    /// If the JSON of an inner record would be far larger than the body.
    pub fn convert(
        &mut self,
        (mapping, schema): (&SchemaMapping, &Schema),
        mut value: Value,
        body: &[u8],
        rest: Option<String>,
    ) -> Result<Data, ValueError> {
        let own = mapping.resolve(schema);
        if rest.is_some() && (json::is_union(own) || !matches!(own.kind, Kind::Struct(_))) {
            // Only a struct can take another field, so any other value stays as it was written.
            let text = json::raw::compact(json::text_of(body)?);
            return Ok(Data::new(
                Schema::new(Kind::String).into(),
                Value::String(text.into()),
            ));
        }
        let mut wide = BTreeSet::new();
        self.conversion.each_part(&mut value, &mut |conversion, part| {
            if let Conversion::Integer { index, is_unsigned } = *conversion
                && (part.as_big_number().is_some() || (is_unsigned && matches!(part, Value::Int(..0))))
            {
                wide.insert(index);
            }
            Ok(())
        })?;
        self.conversion.apply(mapping, &mut value, &wide, body.len())?;
        if wide.is_empty() && rest.is_none() {
            return Ok(Data::new(Arc::clone(&self.usual), value));
        }
        if self.variants.len() >= VARIANTS_MAX {
            self.variants.clear();
        }
        let variant = self.variants.entry((wide, rest.is_some()));
        let variant = variant.or_insert_with_key(|(wide, has_rest)| {
            let (mut variant, _) = Expansion::run(mapping, schema, wide);
            if *has_rest {
                add_rest_field(&mut variant);
            }
            Arc::new(variant)
        });
        if let (Some(rest), Value::Struct(values)) = (rest, &mut value) {
            values.push(Value::String(rest.into()));
        }
        Ok(Data::new(Arc::clone(variant), value))
    }
}

fn add_rest_field(schema: &mut Schema) {
    let mut name = REST.to_owned();
    while schema.position(&name).is_some() {
        name.push('_');
    }
    if let Kind::Struct(fields) = &mut schema.kind {
        let schema = Arc::new(Schema::new(Kind::String).optional(true));
        fields.push(Field { name, schema });
    }
}

type PartVisitor<'a> = dyn FnMut(&Conversion, &mut Value) -> Result<(), ValueError> + 'a;

impl Conversion {
    /// Visits each part of a value that is not null, and that may change as a whole.
    fn each_part(&self, value: &mut Value, visit: &mut PartVisitor) -> Result<(), ValueError> {
        match (self, value) {
            (Conversion::Keep, _) | (_, Value::Null) => Ok(()),
            (Conversion::Nested(parts), Value::Struct(values)) => {
                let mut fields = parts.iter().zip(values);
                fields.try_for_each(|(part, value)| part.each_part(value, visit))
            }
            (Conversion::Nested(parts), Value::Array(items)) => items
                .iter_mut()
                .try_for_each(|item| parts[0].each_part(item, visit)),
            (Conversion::Nested(parts), Value::Map(entries)) => {
                entries.iter_mut().try_for_each(|(key, value)| {
                    parts[0].each_part(key, visit)?;
                    parts[1].each_part(value, visit)
                })
            }
            (conversion, value) => visit(conversion, value),
        }
    }

    /// Converts a value that was decoded from `length` bytes. The integers with the indexes in `wide` become decimals.
    fn apply(
        &self,
        mapping: &SchemaMapping,
        value: &mut Value,
        wide: &BTreeSet<usize>,
        length: usize,
    ) -> Result<(), ValueError> {
        self.each_part(value, &mut |conversion, part| {
            match conversion {
                Conversion::Json(schema) => {
                    *part = Value::String(json::show(mapping, schema, part, length)?.into())
                }
                Conversion::Integer { index, is_unsigned } if wide.contains(index) => {
                    let digits = match &*part {
                        Value::Int(bits) if *is_unsigned => bits.cast_unsigned().to_string(),
                        Value::Int(number) => number.to_string(),
                        other => other.as_big_number().unwrap_or_default().to_owned(),
                    };
                    *part = Value::Bytes(decimal::from_text(&digits, 0).ok_or("it is no integer")?);
                }
                _ => {}
            }
            Ok(())
        })
    }
}

/// Replaces the references in a schema by their definitions.
struct Expansion<'a> {
    mapping: &'a SchemaMapping,
    /// The indexes of the integers that become decimals.
    wide: &'a BTreeSet<usize>,
    integer_count: usize,
    /// The schemas around the current one.
    inside: Vec<&'a Schema>,
    nodes_left: usize,
}

impl<'a> Expansion<'a> {
    fn run(
        mapping: &'a SchemaMapping,
        schema: &'a Schema,
        wide: &'a BTreeSet<usize>,
    ) -> (Schema, Conversion) {
        let mut expansion = Expansion {
            mapping,
            wide,
            integer_count: 0,
            inside: Vec::new(),
            nodes_left: NODES_MAX,
        };
        expansion.expand(schema)
    }

    fn expand(&mut self, type_ref: &'a Schema) -> (Schema, Conversion) {
        let own = self.mapping.resolve(type_ref);
        self.nodes_left = self.nodes_left.saturating_sub(1);
        let is_endless = self.inside.len() > DEPTH_MAX
            || self.nodes_left == 0
            || self.inside.iter().any(|outer| std::ptr::eq(*outer, own));
        let (mut plain, conversion) = match own.kind {
            Kind::Array(_) | Kind::Map(..) | Kind::Struct(_) if is_endless => (
                Schema::new(Kind::String),
                Conversion::Json(Box::new(type_ref.clone())),
            ),
            Kind::Int64 if own.has(mark::UNSIGNED) || own.has(mark::UNBOUNDED) => self.integer(own),
            _ => self.with_parts(own),
        };
        plain.optional = type_ref.optional;
        plain.default = type_ref.default.clone().and_then(|mut default| {
            let converted = conversion.apply(self.mapping, &mut default, self.wide, 0);
            converted.is_ok().then_some(default)
        });
        (plain, conversion)
    }

    fn integer(&mut self, own: &Schema) -> (Schema, Conversion) {
        let index = self.integer_count;
        self.integer_count += 1;
        let plain = if self.wide.contains(&index) {
            Schema::decimal(0).marked(mark::NUMBER)
        } else {
            own.without_marks()
        };
        let is_unsigned = own.has(mark::UNSIGNED);
        (plain, Conversion::Integer { index, is_unsigned })
    }

    fn with_parts(&mut self, own: &'a Schema) -> (Schema, Conversion) {
        let mut parts = Vec::new();
        let mut plain = own.without_marks();
        self.inside.push(own);
        let mut inner = |schema: &'a Schema| {
            let (plain, conversion) = self.expand(schema);
            parts.push(conversion);
            Arc::new(plain)
        };
        match (&own.kind, &mut plain.kind) {
            (Kind::Array(items), kind) => *kind = Kind::Array(inner(items)),
            (Kind::Map(keys, values), kind) => *kind = Kind::Map(inner(keys), inner(values)),
            (Kind::Struct(fields), Kind::Struct(expanded)) => {
                for (field, expanded) in fields.iter().zip(expanded) {
                    expanded.schema = inner(&field.schema);
                }
            }
            _ => {}
        }
        self.inside.pop();
        if parts.iter().all(|part| matches!(part, Conversion::Keep)) {
            return (plain, Conversion::Keep);
        }
        (plain, Conversion::Nested(parts))
    }
}

/// The plain schema of all values of a schema that is no larger than a tree may be; `None` for any other schema.
fn whole_tree(mapping: &SchemaMapping, schema: &Schema) -> Option<Schema> {
    fn has_json(conversion: &Conversion) -> bool {
        match conversion {
            Conversion::Json(_) => true,
            Conversion::Nested(parts) => parts.iter().any(has_json),
            Conversion::Keep | Conversion::Integer { .. } => false,
        }
    }
    let (tree, conversion) = Expansion::run(mapping, schema, &BTreeSet::new());
    (!has_json(&conversion)).then_some(tree)
}

impl SchemaMapping {
    /// Expands a schema to a plain Connect schema, without references and marks.
    ///
    /// # Errors
    /// Fails if the schema is recursive or too large.
    pub fn tree(&self, schema: &Schema) -> Result<Schema, String> {
        whole_tree(self, schema).ok_or_else(|| {
            format!(
                "a record in it contains itself, or it has more than {DEPTH_MAX} levels or {NODES_MAX} parts"
            )
        })
    }
}
