//! `include.schema.changes`: a record for each statement that defines a captured table. Pure.

use std::sync::Arc;

use klamm_connect_runtime::data::{Data, Kind, Record, Schema, Value};

use super::definition::{Column, Literal, TableDefinition, Type};
use super::options::MySqlOptions;
use super::table::{SourceInfo, shared};
use crate::cdc::envelope::{plain, structure};
use crate::jdbc::TableId;

/// Builds schema change records.
pub(crate) struct SchemaChanges {
    key: Arc<Schema>,
    value: Arc<Schema>,
}

impl SchemaChanges {
    /// Returns `None` unless `include.schema.changes` is set.
    pub(crate) fn new(options: &MySqlOptions) -> Option<SchemaChanges> {
        use Kind::{Boolean, Int32, String as Text};
        let list = |items: Schema| Kind::Array(Arc::new(items));
        let named = |name: &str, fields: &[(&str, Kind, bool)]| {
            structure(&format!("io.debezium.connector.{name}"), fields)
        };
        let with = |mut schema: Schema, at: usize, field: Arc<Schema>| {
            if let Kind::Struct(fields) = &mut schema.kind {
                fields[at].schema = field;
            }
            schema
        };
        let column = [
            ("name", Text, false),
            ("jdbcType", Int32, false),
            ("nativeType", Int32, true),
            ("typeName", Text, false),
            ("typeExpression", Text, true),
            ("charsetName", Text, true),
            ("length", Int32, true),
            ("scale", Int32, true),
            ("position", Int32, false),
            ("optional", Boolean, true),
            ("autoIncremented", Boolean, true),
            ("generated", Boolean, true),
            ("comment", Text, true),
            ("defaultValueExpression", Text, true),
            ("enumValues", Kind::Array(plain(Text, false)), true),
        ];
        let table = [
            ("defaultCharsetName", Text, true),
            ("primaryKeyColumnNames", Kind::Array(plain(Text, false)), true),
            ("columns", list(named("schema.Column", &column)), false),
            ("comment", Text, true),
        ];
        let change = named(
            "schema.Change",
            &[("type", Text, false), ("id", Text, false), ("table", Text, true)],
        );
        let change = with(change, 2, Arc::new(named("schema.Table", &table).optional(true)));
        let value = [
            ("source", Text, false),
            ("ts_ms", Kind::Int64, false),
            ("databaseName", Text, true),
            ("schemaName", Text, true),
            ("ddl", Text, true),
            ("tableChanges", list(change), false),
        ];
        let value = named(&format!("{}.SchemaChangeValue", options.connector), &value);
        options.has_schema_changes.then(|| SchemaChanges {
            key: Arc::new(named(
                &format!("{}.SchemaChangeKey", options.connector),
                &[("databaseName", Text, false)],
            )),
            value: Arc::new(with(value, 0, Arc::clone(&options.source))),
        })
    }

    /// `what` is CREATE, ALTER or DROP. The table is left out if it is gone, or if its columns are not known.
    pub(crate) fn record(
        &self,
        options: &MySqlOptions,
        origin: &SourceInfo,
        ddl: &str,
        (name, what): (&TableId, &str),
        definition: Option<&TableDefinition>,
    ) -> Record {
        let change = vec![
            Value::text(what),
            Value::text(&name.quoted()),
            definition.map_or(Value::Null, table),
        ];
        let value = vec![
            origin.stamp(options, &shared(name)).source,
            Value::Int(origin.now_us.div_euclid(1000)),
            Value::text(&name.schema),
            Value::Null,
            Value::text(ddl),
            Value::Array(
                (!name.name.is_empty())
                    .then_some(Value::Struct(change))
                    .into_iter()
                    .collect(),
            ),
        ];
        Record {
            topic: options.common.naming.topic(&[&options.prefix]).into(),
            key: Data::new(
                Arc::clone(&self.key),
                Value::Struct(vec![Value::text(&name.schema)]),
            ),
            value: Data::new(Arc::clone(&self.value), Value::Struct(value)),
            ..Record::default()
        }
    }
}

fn unless_empty(text: &str) -> Value {
    if text.is_empty() {
        Value::Null
    } else {
        Value::text(text)
    }
}

fn table(definition: &TableDefinition) -> Value {
    let key = definition
        .identity()
        .0
        .into_iter()
        .map(|at| Value::text(&definition.columns[at].name));
    let columns = (1..)
        .zip(&definition.columns)
        .map(|(position, one)| column(one, position));
    Value::Struct(vec![
        unless_empty(&definition.charset),
        Value::Array(key.collect()),
        Value::Array(columns.collect()),
        Value::Null,
    ])
}

fn column(column: &Column, position: i64) -> Value {
    let number = |number: Option<u32>| number.map_or(Value::Null, |number| Value::Int(number.into()));
    let (code, name) = jdbc_type(column);
    let name = if column.variant.is_empty() {
        name
    } else {
        &column.variant
    };
    let name = Value::text(&format!(
        "{name}{}",
        if column.unsigned { " UNSIGNED" } else { "" }
    ));
    let labels = column
        .labels
        .iter()
        .map(|label| Value::text(&format!("'{}'", label.replace('\'', "''"))));
    Value::Struct(vec![
        Value::text(&column.name),
        Value::Int(code),
        Value::Null,
        name.clone(),
        name,
        unless_empty(if column.is_binary() { "" } else { &column.charset }),
        number(column.length),
        number(column.scale),
        Value::Int(position),
        Value::Boolean(!column.required),
        Value::Boolean(column.increments),
        Value::Boolean(column.increments || column.generated),
        Value::Null,
        match &column.default {
            Some(Literal::Text(text)) => Value::text(text),
            Some(Literal::Now) => Value::text("1970-01-01 00:00:00"),
            _ => Value::Null,
        },
        if column.kind.has_labels() {
            Value::Array(labels.collect())
        } else {
            Value::Null
        },
    ])
}

/// The number in `java.sql.Types`, and the type's name.
fn jdbc_type(column: &Column) -> (i64, &'static str) {
    match column.kind {
        Type::Char if column.is_binary() => (-2, "BINARY"),
        Type::VarChar if column.is_binary() => (-3, "VARBINARY"),
        Type::Text if column.is_binary() => (2004, "BLOB"),
        Type::TinyInt => (-6, "TINYINT"),
        Type::SmallInt => (5, "SMALLINT"),
        Type::MediumInt => (4, "MEDIUMINT"),
        Type::Int => (4, "INT"),
        Type::BigInt => (-5, "BIGINT"),
        Type::Float => (6, "FLOAT"),
        Type::Double => (8, "DOUBLE"),
        Type::Decimal => (3, "DECIMAL"),
        Type::Bit => (-7, "BIT"),
        Type::Year => (4, "YEAR"),
        Type::Date => (91, "DATE"),
        Type::Time => (92, "TIME"),
        Type::DateTime => (93, "DATETIME"),
        Type::Timestamp => (2014, "TIMESTAMP"),
        Type::Char => (1, "CHAR"),
        Type::VarChar => (12, "VARCHAR"),
        Type::Text => (12, "TEXT"),
        Type::Enum => (1, "ENUM"),
        Type::Set => (1, "SET"),
        Type::Json => (1111, "JSON"),
        Type::Point => (1111, "POINT"),
        Type::Geometry => (1111, "GEOMETRY"),
        Type::Vector => (1111, "VECTOR"),
        Type::Uuid => (1111, "UUID"),
        Type::Inet4 => (1111, "INET4"),
        Type::Inet6 => (1111, "INET6"),
    }
}
