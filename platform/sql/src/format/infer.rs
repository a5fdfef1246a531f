//! The types of SQL for a registered schema, as ksqlDB infers them.

use klamm_formats::data::{Kind, Schema, logical};
use klamm_formats::mapping::{SchemaMapping, mark};

use crate::types::{DecimalDigits, TYPE_NODES_MAX, Type};

/// The precision of a decimal whose schema has none.
const PRECISION: u32 = 64;

/// How deep types may be nested.
const DEPTH_MAX: usize = 32;

/// Infers the SQL type of a schema's values, and keeps the schema's field names. A recursive record becomes a STRING
/// that holds its JSON. Fields after the first [`TYPE_NODES_MAX`] nodes are omitted, because a short schema can expand
/// to billions.
pub(crate) fn root_type(mapping: &SchemaMapping) -> Option<Type> {
    let mut way = TypeInferrer {
        mapping,
        inside: Vec::new(),
        left: TYPE_NODES_MAX,
    };
    way.any(mapping.root())
}

/// The state of a traversal of a schema.
struct TypeInferrer<'a> {
    mapping: &'a SchemaMapping,
    /// The surrounding schemas.
    inside: Vec<&'a Schema>,
    /// How many more type nodes the columns may have.
    left: usize,
}

impl<'a> TypeInferrer<'a> {
    fn any(&mut self, schema: &'a Schema) -> Option<Type> {
        let schema = self.mapping.resolve(schema);
        self.left = self.left.checked_sub(1)?;
        if self.inside.len() > DEPTH_MAX || self.inside.iter().any(|outer| std::ptr::eq(*outer, schema)) {
            return Some(Type::String);
        }
        self.inside.push(schema);
        let found = self.own(schema);
        self.inside.pop();
        found
    }

    fn own(&mut self, schema: &'a Schema) -> Option<Type> {
        Some(match &schema.kind {
            Kind::Int32 if schema.is(logical::DATE) => Type::Date,
            Kind::Int32 if schema.is(logical::TIME) => Type::Time,
            Kind::Int64 if schema.is(logical::TIMESTAMP) => Type::Timestamp,
            Kind::Bytes if let Some(scale) = schema.scale() => {
                let scale = u32::try_from(scale).unwrap_or(0);
                let precision = schema
                    .parameter(logical::PRECISION)
                    .and_then(|digits| digits.parse().ok());
                Type::Decimal(DecimalDigits::new(
                    precision.unwrap_or(PRECISION).max(scale),
                    scale,
                ))
            }
            Kind::Int8 | Kind::Int16 | Kind::Int32 => Type::Integer,
            Kind::Int64 => Type::BigInt,
            Kind::Float32 | Kind::Float64 => Type::Double,
            Kind::Boolean => Type::Boolean,
            Kind::String => Type::String,
            Kind::Bytes => Type::Bytes,
            Kind::Array(items) => Type::array(self.any(items)?),
            // The keys of a MAP are text.
            Kind::Map(keys, values) if keys.kind != Kind::String && schema.has(mark::ENTRIES) => {
                Type::array(entry_type(self.any(keys)?, self.any(values)?))
            }
            Kind::Map(_, values) => Type::map(Type::String, self.any(values)?),
            Kind::Struct(fields) => Type::structure(
                fields
                    .iter()
                    .filter_map(|field| Some((field.name.clone(), self.any(&field.schema)?))),
            ),
        })
    }
}

/// The type of an entry of a map that is stored as an array.
pub(super) fn entry_type(keys: Type, values: Type) -> Type {
    Type::structure([("key".to_owned(), keys), ("value".to_owned(), values)])
}

/// Whether a schema of the type `schema` can hold every value of the type `ty`.
pub(crate) fn can_hold(schema: &Type, ty: &Type) -> bool {
    match (schema, ty) {
        (Type::Struct(known), Type::Struct(fields)) => fields.iter().all(|field| {
            let position = super::index_of_name(&field.name, known.iter().map(|known| known.name.as_str()));
            position.is_some_and(|index| can_hold(&known[index].ty, &field.ty))
        }),
        (Type::Array(known), Type::Array(ty)) | (Type::Map(_, known), Type::Map(_, ty)) => {
            can_hold(known, ty)
        }
        _ => schema == ty || (schema, ty) == (&Type::BigInt, &Type::Integer),
    }
}
