//! Writes structs with one schema as a Parquet file with one row group. Pure.
//!
//! This module maps the schema and spreads values over columns, with Dremel's levels. The crate `parquet` encodes the
//! columns, with dictionaries and statistics.

use std::error::Error;
use std::ops::Range;
use std::sync::Arc;

use klamm_connect_runtime::data::{Data, Kind, Schema, Value, logical};
use klamm_formats::decimal;
use parquet::basic::{Compression, ConvertedType, GzipLevel, Repetition, Type as Physical, ZstdLevel};
use parquet::column::writer::ColumnWriter;
use parquet::data_type::ByteArray;
use parquet::errors::ParquetError;
use parquet::file::properties::WriterProperties;
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::types::{Type, TypePtr};

use super::codec::Codec;

/// How deep groups may be nested.
const DEPTH_MAX: usize = 100;

/// Most readers have no decimals with more digits. Longer ones are written as text.
const PRECISION_MAX: i32 = 38;

/// Bounds the text of such a decimal. PostgreSQL declares no larger scale.
const SCALE_MAX: u32 = 1000;

/// Encodes rows that all have the schema of the first one.
///
/// # Errors
/// The part that has no form in Parquet, or does not fit the schema.
pub(crate) fn file(rows: &[Data], codec: Codec) -> Result<Vec<u8>, String> {
    let schema = rows.first().and_then(|row| row.schema.as_deref());
    let schema = schema.filter(|schema| !schema.fields().is_empty());
    let schema = schema.ok_or("Parquet needs a struct with a schema: use a converter that has schemas")?;
    let root = schema.clone().optional(false);
    let mut columns = Columns::default();
    let declared = columns.declare("schema", &root, Vec::new(), Levels::default());
    let (root, message) = declared.map_err(|error| error.to_string())?;
    for row in rows {
        columns.add(&root, &row.value, 0)?;
    }
    columns.write(message, codec).map_err(|error| error.to_string())
}

/// How many of the fields on a path are repeated, and how many are repeated or optional.
#[derive(Clone, Copy, Default)]
struct Levels {
    repetition: i16,
    definition: i16,
}

/// A part of the schema.
struct SchemaNode<'a> {
    schema: &'a Schema,
    /// The levels of a value that is present.
    levels: Levels,
    /// The columns of all leaves below it.
    columns: Range<usize>,
    children: Vec<SchemaNode<'a>>,
}

/// The leaves of the schema, depth first.
#[derive(Default)]
struct Columns(Vec<Column>);

impl Columns {
    fn declare<'a>(
        &mut self,
        name: &str,
        schema: &'a Schema,
        mut path: Vec<String>,
        mut levels: Levels,
    ) -> Result<(SchemaNode<'a>, TypePtr), Box<dyn Error>> {
        if path.len() > DEPTH_MAX {
            return Err(format!("the schema is nested more than {DEPTH_MAX} levels deep").into());
        }
        levels.definition += i16::from(schema.optional);
        let repetition = if schema.optional {
            Repetition::OPTIONAL
        } else {
            Repetition::REQUIRED
        };
        let (first, is_root) = (self.0.len(), path.is_empty());
        let (members, repeated): (Vec<(&str, &Schema)>, _) = match &schema.kind {
            Kind::Struct(fields) if fields.is_empty() => {
                return Err(format!("the struct {name} has no fields").into());
            }
            Kind::Struct(fields) => (
                fields
                    .iter()
                    .map(|field| (&*field.name, &*field.schema))
                    .collect(),
                None,
            ),
            Kind::Array(items) => (vec![("element", items)], Some(("list", ConvertedType::LIST))),
            Kind::Map(keys, _) if keys.optional => {
                return Err(format!("the keys of the map {name} may be null").into());
            }
            Kind::Map(keys, values) => (
                vec![("key", keys), ("value", values)],
                Some(("key_value", ConvertedType::MAP)),
            ),
            _ => (Vec::new(), None),
        };
        let mut inner = levels;
        if let Some((entries, _)) = repeated {
            path.push(entries.to_owned());
            inner.repetition += 1;
            inner.definition += 1;
        }
        let (mut children, mut fields) = (Vec::new(), Vec::new());
        for (name, schema) in members {
            let path = [&path[..], &[name.to_owned()]].concat();
            let (child, field) = self.declare(name, schema, path, inner)?;
            children.push(child);
            fields.push(field);
        }
        let group = |name, repetition| Type::group_type_builder(name).with_repetition(repetition);
        let declared = match repeated {
            Some((entries, meaning)) => {
                let entries = group(entries, Repetition::REPEATED).with_fields(fields).build()?;
                group(name, repetition)
                    .with_converted_type(meaning)
                    .with_fields(vec![Arc::new(entries)])
                    .build()
            }
            None if fields.is_empty() => {
                let column = Column::new(schema, path.join("."));
                let declared = column.declare(name, repetition);
                self.0.push(column);
                declared
            }
            None if is_root => Type::group_type_builder(name).with_fields(fields).build(),
            None => group(name, repetition).with_fields(fields).build(),
        };
        let node = SchemaNode {
            schema,
            levels,
            columns: first..self.0.len(),
            children,
        };
        Ok((node, Arc::new(declared?)))
    }

    /// Spreads a value over its columns. `repetition` is the depth of the list in which it begins a further entry.
    fn add(&mut self, node: &SchemaNode<'_>, value: &Value, repetition: i16) -> Result<(), String> {
        let definition = node.levels.definition;
        let entry = |at| {
            if at == 0 {
                repetition
            } else {
                node.levels.repetition + 1
            }
        };
        match (&node.schema.kind, value) {
            (_, Value::Null) if node.schema.optional => self.mark(node, repetition, definition - 1),
            (Kind::Array(_), Value::Array(items)) if items.is_empty() => {
                self.mark(node, repetition, definition)
            }
            (Kind::Map(..), Value::Map(entries)) if entries.is_empty() => {
                self.mark(node, repetition, definition)
            }
            (Kind::Array(_), Value::Array(items)) => {
                for (at, item) in items.iter().enumerate() {
                    self.add(&node.children[0], item, entry(at))?;
                }
            }
            (Kind::Map(..), Value::Map(entries)) => {
                for (at, (key, value)) in entries.iter().enumerate() {
                    self.add(&node.children[0], key, entry(at))?;
                    self.add(&node.children[1], value, entry(at))?;
                }
            }
            (Kind::Struct(fields), Value::Struct(values)) if fields.len() == values.len() => {
                for (child, value) in node.children.iter().zip(values) {
                    self.add(child, value, repetition)?;
                }
            }
            _ => {
                let column = &mut self.0[node.columns.start];
                if !node.children.is_empty() || column.add(value).is_none() {
                    return Err(format!(
                        "{} does not fit the column {}",
                        value.kind(),
                        column.path
                    ));
                }
                self.mark(node, repetition, definition);
            }
        }
        Ok(())
    }

    /// Adds levels to all columns below a node.
    fn mark(&mut self, node: &SchemaNode<'_>, repetition: i16, definition: i16) {
        for column in &mut self.0[node.columns.clone()] {
            column.repetitions.push(repetition);
            column.definitions.push(definition);
        }
    }

    fn write(self, message: TypePtr, codec: Codec) -> Result<Vec<u8>, ParquetError> {
        let compression = match codec {
            Codec::None => Compression::UNCOMPRESSED,
            Codec::Snappy => Compression::SNAPPY,
            Codec::Gzip => Compression::GZIP(GzipLevel::default()),
            Codec::Zstd => Compression::ZSTD(ZstdLevel::try_new(3)?),
        };
        let properties = WriterProperties::builder().set_compression(compression).build();
        let mut file = SerializedFileWriter::new(Vec::new(), message, Arc::new(properties))?;
        let mut group = file.next_row_group()?;
        for column in self.0 {
            let mut writer = group.next_column()?.expect("each column is a leaf of the schema");
            column.write(writer.untyped())?;
            writer.close()?;
        }
        group.close()?;
        file.into_inner()
    }
}

/// The values of a column that are present, by its physical type.
enum Values {
    Boolean(Vec<bool>),
    Int32(Vec<i32>),
    Int64(Vec<i64>),
    Float(Vec<f32>),
    Double(Vec<f64>),
    Bytes(Vec<ByteArray>),
}

struct Column {
    path: String,
    meaning: ConvertedType,
    /// Precision and scale of a decimal.
    digits: Option<(i32, i32)>,
    values: Values,
    repetitions: Vec<i16>,
    definitions: Vec<i16>,
}

impl Column {
    fn new(schema: &Schema, path: String) -> Column {
        let mut digits = None;
        let meaning = match (&schema.kind, schema.name.as_deref().unwrap_or("")) {
            (Kind::Int8, _) => ConvertedType::INT_8,
            (Kind::Int16, _) => ConvertedType::INT_16,
            (Kind::Int32, logical::DATE | "io.debezium.time.Date") => ConvertedType::DATE,
            (Kind::Int32, logical::TIME | "io.debezium.time.Time") => ConvertedType::TIME_MILLIS,
            (Kind::Int64, "io.debezium.time.MicroTime") => ConvertedType::TIME_MICROS,
            (Kind::Int64, logical::TIMESTAMP | "io.debezium.time.Timestamp") => {
                ConvertedType::TIMESTAMP_MILLIS
            }
            (Kind::Int64, "io.debezium.time.MicroTimestamp") => ConvertedType::TIMESTAMP_MICROS,
            (Kind::String, _) => ConvertedType::UTF8,
            (Kind::Bytes, logical::DECIMAL) => {
                let number = |name| schema.parameter(name).and_then(|number| number.parse().ok());
                let precision = number(logical::PRECISION).unwrap_or(PRECISION_MAX);
                let scale = number("scale").unwrap_or(0);
                digits = Some((precision, scale));
                let fits = (1..=PRECISION_MAX).contains(&precision) && (0..=precision).contains(&scale);
                if fits {
                    ConvertedType::DECIMAL
                } else {
                    ConvertedType::UTF8
                }
            }
            _ => ConvertedType::NONE,
        };
        let values = match schema.kind {
            Kind::Boolean => Values::Boolean(Vec::new()),
            Kind::Int8 | Kind::Int16 | Kind::Int32 => Values::Int32(Vec::new()),
            Kind::Int64 => Values::Int64(Vec::new()),
            Kind::Float32 => Values::Float(Vec::new()),
            Kind::Float64 => Values::Double(Vec::new()),
            _ => Values::Bytes(Vec::new()),
        };
        Column {
            path,
            meaning,
            digits,
            values,
            repetitions: Vec::new(),
            definitions: Vec::new(),
        }
    }

    fn declare(&self, name: &str, repetition: Repetition) -> Result<Type, ParquetError> {
        let physical = match self.values {
            Values::Boolean(_) => Physical::BOOLEAN,
            Values::Int32(_) => Physical::INT32,
            Values::Int64(_) => Physical::INT64,
            Values::Float(_) => Physical::FLOAT,
            Values::Double(_) => Physical::DOUBLE,
            Values::Bytes(_) => Physical::BYTE_ARRAY,
        };
        let leaf = Type::primitive_type_builder(name, physical)
            .with_repetition(repetition)
            .with_converted_type(self.meaning);
        match (self.meaning, self.digits) {
            (ConvertedType::DECIMAL, Some((precision, scale))) => {
                leaf.with_precision(precision).with_scale(scale).build()
            }
            _ => leaf.build(),
        }
    }

    /// `None` if the value does not fit the column's type.
    fn add(&mut self, value: &Value) -> Option<()> {
        match (&mut self.values, value) {
            (Values::Boolean(all), Value::Boolean(value)) => all.push(*value),
            (Values::Int32(all), Value::Int(number)) => all.push(i32::try_from(*number).ok()?),
            (Values::Int64(all), Value::Int(number)) => all.push(*number),
            (Values::Float(all), Value::Float(number)) => all.push(*number as f32),
            (Values::Double(all), Value::Float(number)) => all.push(*number),
            (Values::Bytes(all), Value::String(text)) if self.meaning != ConvertedType::DECIMAL => {
                all.push(text.bytes().clone().into());
            }
            (Values::Bytes(all), Value::Bytes(bytes)) => match (self.meaning, self.digits) {
                (_, Some((_, scale))) if scale.unsigned_abs() > SCALE_MAX => return None,
                (ConvertedType::UTF8, Some((_, scale))) => {
                    all.push(decimal::to_text(bytes, scale).into_bytes().into())
                }
                // Readers refuse the whole file for one such decimal.
                (ConvertedType::DECIMAL, _) if !(1..=16).contains(&bytes.len()) => return None,
                _ => all.push(bytes.clone().into()),
            },
            _ => return None,
        }
        Some(())
    }

    fn write(mut self, writer: &mut ColumnWriter<'_>) -> Result<usize, ParquetError> {
        if let (ConvertedType::DECIMAL, Values::Bytes(decimals)) = (self.meaning, &mut self.values) {
            widen(decimals);
        }
        let (definitions, repetitions) = (Some(&self.definitions[..]), Some(&self.repetitions[..]));
        match (writer, &self.values) {
            (ColumnWriter::BoolColumnWriter(out), Values::Boolean(all)) => {
                out.write_batch(all, definitions, repetitions)
            }
            (ColumnWriter::Int32ColumnWriter(out), Values::Int32(all)) => {
                out.write_batch(all, definitions, repetitions)
            }
            (ColumnWriter::Int64ColumnWriter(out), Values::Int64(all)) => {
                out.write_batch(all, definitions, repetitions)
            }
            (ColumnWriter::FloatColumnWriter(out), Values::Float(all)) => {
                out.write_batch(all, definitions, repetitions)
            }
            (ColumnWriter::DoubleColumnWriter(out), Values::Double(all)) => {
                out.write_batch(all, definitions, repetitions)
            }
            (ColumnWriter::ByteArrayColumnWriter(out), Values::Bytes(all)) => {
                out.write_batch(all, definitions, repetitions)
            }
            _ => unreachable!("a column is declared with the type of its values"),
        }
    }
}

/// Gives decimals one length. Otherwise `parquet` takes -129 for more than -128, and readers that trust its statistics
/// skip rows.
fn widen(decimals: &mut [ByteArray]) {
    let width = decimals.iter().map(ByteArray::len).max().unwrap_or(0);
    for decimal in decimals.iter_mut().filter(|decimal| decimal.len() < width) {
        let sign = if decimal.data()[0] < 0x80 { 0 } else { 0xff };
        let mut bytes = vec![sign; width - decimal.len()];
        bytes.extend_from_slice(decimal.data());
        *decimal = bytes.into();
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use parquet::basic::ColumnOrder;
    use parquet::file::metadata::ParquetMetaDataReader;

    use super::*;

    fn rows(schema: Schema, values: impl IntoIterator<Item = Value>) -> Vec<Data> {
        let schema = Arc::new(Schema::of_fields([("odd".to_owned(), Arc::new(schema))]));
        let row = |value| Data::new(Arc::clone(&schema), Value::Struct(vec![value]));
        values.into_iter().map(row).collect()
    }

    #[test]
    fn levels_tell_null_from_empty_and_one_row_from_the_next() {
        let items = Arc::new(Schema::new(Kind::Int32).optional(true));
        let list = Schema::new(Kind::Array(items)).optional(true);
        let mut columns = Columns::default();
        let (node, _) = columns
            .declare("a", &list, Vec::new(), Levels::default())
            .unwrap();
        for value in [
            Value::Null,
            Value::Array(Vec::new()),
            Value::Array(vec![Value::Int(1), Value::Null]),
        ] {
            columns.add(&node, &value, 0).unwrap();
        }
        assert_eq!(columns.0[0].repetitions, [0, 0, 0, 1]);
        assert_eq!(columns.0[0].definitions, [0, 1, 3, 2]);
    }

    #[test]
    fn a_column_has_a_dictionary_and_true_bounds_and_is_the_same_each_time() {
        let cents = ["-1.28", "-1.29", "0.05"].map(|text| Value::Bytes(decimal::from_text(text, 2).unwrap()));
        let rows = rows(Schema::decimal(2), cents);
        for codec in [Codec::None, Codec::Snappy, Codec::Gzip, Codec::Zstd] {
            let written = Bytes::from(file(&rows, codec).unwrap());
            assert_eq!(written, file(&rows, codec).unwrap());
            let metadata = ParquetMetaDataReader::new().parse_and_finish(&written).unwrap();
            let column = metadata.row_group(0).column(0);
            assert!(column.dictionary_page_offset().is_some());
            let statistics = column.statistics().unwrap();
            let bounds = [statistics.min_bytes_opt(), statistics.max_bytes_opt()];
            assert_eq!(
                bounds.map(|bound| decimal::to_text(bound.unwrap(), 2)),
                ["-1.29", "0.05"]
            );
        }
    }

    /// Older readers refuse a whole file that has any other column order.
    #[test]
    fn floats_have_the_order_of_their_type() {
        let rows = rows(Schema::new(Kind::Float64), [Value::Float(1.5)]);
        let written = Bytes::from(file(&rows, Codec::None).unwrap());
        let metadata = ParquetMetaDataReader::new().parse_and_finish(&written).unwrap();
        let order = metadata.file_metadata().column_order(0);
        assert!(matches!(order, ColumnOrder::TYPE_DEFINED_ORDER(_)), "{order:?}");
    }

    #[test]
    fn a_value_that_would_spoil_the_file_is_refused() {
        for (schema, value) in [
            (Schema::new(Kind::Int32), Value::Null),
            (Schema::new(Kind::Int32), Value::Int(1 << 40)),
            (Schema::decimal(2), Value::Bytes(vec![1; 17].into())),
            (Schema::of_fields([]), Value::Struct(Vec::new())),
        ] {
            assert!(
                file(&rows(schema, [value]), Codec::None)
                    .unwrap_err()
                    .contains("odd")
            );
        }
        assert!(file(&[Data::bare(Value::Int(1))], Codec::None).is_err());
    }
}
