//! [`ColumnLayout`]: how the keys or values of one schema become columns.

use std::sync::Arc;

use klamm_formats::data::Schema;
use klamm_formats::mapping::{SchemaMapping, mark};
use klamm_formats::{Codec, SchemaType, ValueError};

use crate::debezium::{self, SourceIndexes};
use crate::key_shape::{EXACT_KEY, KeyEncoding, KeyShape, UnitChange};
use crate::schema::Type;
use crate::shape::{IcebergShape, KEY};

pub(crate) struct ColumnLayout {
    /// Keeps the schema alive, so that no other gets its address.
    pub _owner: (Option<Arc<Codec>>, Option<Arc<Schema>>),
    /// The indexes of `after` and `op` in Debezium's envelope.
    pub envelope: Option<(usize, usize)>,
    pub source: SourceIndexes,
    /// Whether that envelope is PostgreSQL's.
    pub is_from_postgres: bool,
    /// Whether the value is a struct, whose fields are the columns.
    pub is_spread: bool,
    pub fields: Result<Vec<IcebergShape>, ValueError>,
    /// Whether the table has columns for the fields.
    pub is_fitted: bool,
    /// What the row id of a key is computed from.
    pub encoding: KeyEncoding,
    pub key_shape: Option<KeyShape>,
    /// See `RecordRules::key_types`.
    pub key_types: String,
    /// `None` until the key's shape has been compared with the table's.
    pub unit_changes: Option<Vec<UnitChange>>,
    /// The fields of a key that is a struct.
    pub names: Vec<String>,
    /// Their `KeyPositions`, once a record has needed them.
    pub positions: Vec<usize>,
    /// Their scales, or that of a key without fields.
    pub scales: Vec<Option<i32>>,
}

impl ColumnLayout {
    /// `language` is `None` for Connect's envelope.
    pub(crate) fn of_key(
        mapping: &SchemaMapping,
        mention: &Schema,
        language: Option<SchemaType>,
    ) -> ColumnLayout {
        let schema = mapping.resolve(mention);
        // The branches of a union are no fields: two may have the same name.
        let named = if schema.has(mark::UNION) {
            &[]
        } else {
            schema.fields()
        };
        let encoding = match language {
            Some(SchemaType::Json) => KeyEncoding::Json,
            Some(SchemaType::Protobuf) => KeyEncoding::Protobuf,
            Some(SchemaType::Avro) | None => KeyEncoding::Value,
        };
        let shape = IcebergShape::of(KEY, &Arc::new(mapping.clone()), mention);
        ColumnLayout {
            encoding,
            key_shape: Some(KeyShape::of(encoding, mapping, schema)),
            key_types: String::from_iter(named.iter().filter(|field| field.name != EXACT_KEY).map(|field| {
                let schema = mapping.resolve(&field.schema);
                let name = schema.name.as_deref().unwrap_or_default();
                format!("{} {name} {:?};", schema.kind.name(), schema.scale())
            })),
            names: named.iter().map(|field| field.name.clone()).collect(),
            scales: match named {
                [] => vec![schema.scale()],
                named => Vec::from_iter(named.iter().map(|field| mapping.resolve(&field.schema).scale())),
            },
            ..ColumnLayout::new(shape.map(|shape| vec![shape]))
        }
    }

    /// With `envelope`, the columns are those of `after`.
    pub(crate) fn of_value(
        mapping: &SchemaMapping,
        mention: &Schema,
        envelope: Option<(usize, usize)>,
        uses_time_formats: bool,
    ) -> ColumnLayout {
        let row = envelope.map_or(mention, |(after, _)| {
            &mapping.resolve(mention).fields()[after].schema
        });
        let mut shape = IcebergShape::of("value", &Arc::new(mapping.clone()), row);
        if let (Ok(shape), true) = (&mut shape, uses_time_formats) {
            shape.use_time_formats();
        }
        let is_spread = shape.as_ref().is_ok_and(|shape| shape.kind == Type::Struct);
        ColumnLayout {
            envelope,
            source: SourceIndexes::of(mapping, mapping.resolve(mention)).unwrap_or_default(),
            is_from_postgres: envelope.is_some()
                && debezium::is_from_postgres(mapping, mapping.resolve(mention)),
            is_spread,
            ..ColumnLayout::new(shape.map(|shape| if is_spread { spread(shape) } else { vec![shape] }))
        }
    }

    fn new(fields: Result<Vec<IcebergShape>, ValueError>) -> ColumnLayout {
        ColumnLayout {
            _owner: (None, None),
            envelope: None,
            source: SourceIndexes::default(),
            is_from_postgres: false,
            is_spread: false,
            fields,
            is_fitted: false,
            encoding: KeyEncoding::Bytes,
            key_shape: None,
            key_types: String::new(),
            unit_changes: None,
            names: Vec::new(),
            positions: Vec::new(),
            scales: Vec::new(),
        }
    }
}

/// The fields of a value. Columns are found by the names of fields, so none may have the key's, nor take another's.
fn spread(value: IcebergShape) -> Vec<IcebergShape> {
    let mut fields = value.children;
    for field in &mut fields {
        if field.name.trim_end_matches('_') == KEY {
            field.name.push('_');
        }
    }
    fields
}
