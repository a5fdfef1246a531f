//! Writes structs with one schema as a Parquet file with one row group. Pure.
//!
//! ```text
//! file   "PAR1" · the pages of each column · FileMetaData · its length 4 · "PAR1"
//! page   PageHeader · compressed: repetition levels · definition levels · values, PLAIN
//! levels length 4 · each run: varint count << 1 · level 1; absent if the column's highest level is 0
//! ```
//!
//! Numbers are little-endian. The ids of fields and the constants are those of `parquet.thrift`.

use std::ops::Range;

use prost::encoding::encode_varint;

use super::codec::Codec;
use super::thrift::Thrift::{self, Binary, I32, I64, List, Struct};
use crate::data::{Data, Kind, Schema, Value, logical};
use crate::decimal;

/// A page ends with the row that brings it to this size.
const PAGE_BYTES: usize = 1 << 20;

/// How deep groups may be nested. A level has to fit into one byte.
const DEPTH_MAX: usize = 100;

/// Most readers have no decimals with more digits. Longer ones are written as text.
const PRECISION_MAX: i32 = 38;

/// Bounds the text of such a decimal. PostgreSQL declares no larger scale.
const SCALE_MAX: u32 = 1000;

const PLAIN: i64 = 0;
const RLE: i64 = 3;

#[derive(Clone, Copy, PartialEq)]
enum Physical {
    Boolean = 0,
    Int32 = 1,
    Int64 = 2,
    Float = 4,
    Double = 5,
    Bytes = 6,
}

/// `ConvertedType`: the meaning of a physical type or a group.
#[derive(Clone, Copy)]
enum Meaning {
    Text = 0,
    Map = 1,
    List = 3,
    Decimal = 5,
    Date = 6,
    TimeMillis = 7,
    TimeMicros = 8,
    TimestampMillis = 9,
    TimestampMicros = 10,
    Int8 = 15,
    Int16 = 16,
}

#[derive(Clone, Copy)]
enum Repetition {
    Required = 0,
    Optional = 1,
    Repeated = 2,
}

/// Encodes rows that all have the schema of the first one.
///
/// # Errors
/// The part that has no form in Parquet, or does not fit the schema.
pub fn file(rows: &[Data], codec: Codec) -> Result<Vec<u8>, String> {
    let schema = rows.first().and_then(|row| row.schema.as_deref());
    let schema = schema.filter(|schema| !schema.fields().is_empty());
    let schema = schema.ok_or("Parquet needs a struct with a schema: use a converter that has schemas")?;
    let root = schema.clone().optional(false);
    let mut writer = Writer::default();
    let root = writer.declare("schema", &root, Vec::new(), Levels::default())?;
    for row in rows {
        writer.add(&root, &row.value, 0)?;
        for column in &mut writer.columns {
            if column.values.len() + column.levels.len() >= PAGE_BYTES {
                column.end_page(codec)?;
            }
        }
    }
    writer.finish(rows.len() as i64, codec)
}

/// How many of the fields on a path are repeated, and how many are repeated or optional.
#[derive(Clone, Copy, Default)]
struct Levels {
    repetition: u8,
    definition: u8,
}

/// A part of the schema.
struct Node<'a> {
    schema: &'a Schema,
    /// The levels of a value that is present.
    levels: Levels,
    /// The columns of all leaves below it.
    columns: Range<usize>,
    children: Vec<Node<'a>>,
}

#[derive(Default)]
struct Writer {
    /// Each `SchemaElement`, depth first.
    elements: Vec<Thrift>,
    columns: Vec<Column>,
}

impl Writer {
    fn declare<'a>(
        &mut self,
        name: &str,
        schema: &'a Schema,
        mut path: Vec<String>,
        mut levels: Levels,
    ) -> Result<Node<'a>, String> {
        if path.len() > DEPTH_MAX {
            return Err(format!("the schema is nested more than {DEPTH_MAX} levels deep"));
        }
        levels.definition += u8::from(schema.optional);
        let repetition = if schema.optional {
            Repetition::Optional
        } else {
            Repetition::Required
        };
        let first = self.columns.len();
        let (members, repeated): (Vec<(&str, &Schema)>, _) = match &schema.kind {
            Kind::Struct(fields) if fields.is_empty() => {
                return Err(format!("the struct {name} has no fields"));
            }
            Kind::Struct(fields) => (
                fields
                    .iter()
                    .map(|field| (&*field.name, &*field.schema))
                    .collect(),
                None,
            ),
            Kind::Array(items) => (vec![("element", items)], Some(("list", Meaning::List))),
            Kind::Map(keys, _) if keys.optional => {
                return Err(format!("the keys of the map {name} may be null"));
            }
            Kind::Map(keys, values) => (
                vec![("key", keys), ("value", values)],
                Some(("key_value", Meaning::Map)),
            ),
            _ => (Vec::new(), None),
        };
        let mut inner = levels;
        if let Some((entries, meaning)) = repeated {
            self.group(name, repetition, 1, Some(meaning));
            self.group(entries, Repetition::Repeated, members.len(), None);
            path.push(entries.to_owned());
            inner.repetition += 1;
            inner.definition += 1;
        } else if members.is_empty() {
            let leaf = Leaf::of(schema);
            self.elements.push(leaf.element(name, repetition));
            self.columns.push(Column::new(leaf, path.clone(), levels));
        } else {
            self.group(name, repetition, members.len(), None);
        }
        let mut children = Vec::new();
        for (name, schema) in members {
            let path = [&path[..], &[name.to_owned()]].concat();
            children.push(self.declare(name, schema, path, inner)?);
        }
        Ok(Node {
            schema,
            levels,
            columns: first..self.columns.len(),
            children,
        })
    }

    fn group(&mut self, name: &str, repetition: Repetition, children: usize, meaning: Option<Meaning>) {
        let mut fields = vec![
            (3, I32(repetition as i64)),
            (4, Binary(name.into())),
            (5, I32(children as i64)),
        ];
        fields.extend(meaning.map(|meaning| (6, I32(meaning as i64))));
        self.elements.push(Struct(fields));
    }

    /// Spreads a value over its columns. `repetition` is the depth of the list in which it begins a further entry.
    fn add(&mut self, node: &Node<'_>, value: &Value, repetition: u8) -> Result<(), String> {
        let definition = node.levels.definition;
        let entry = |at| {
            if at == 0 {
                repetition
            } else {
                node.levels.repetition + 1
            }
        };
        match (&node.schema.kind, value) {
            (_, Value::Null) if node.schema.optional => self.absent(node, repetition, definition - 1),
            (Kind::Array(_), Value::Array(items)) if items.is_empty() => {
                self.absent(node, repetition, definition)
            }
            (Kind::Map(..), Value::Map(entries)) if entries.is_empty() => {
                self.absent(node, repetition, definition)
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
                let column = &mut self.columns[node.columns.start];
                if !node.children.is_empty() || column.add(value).is_none() {
                    return Err(format!(
                        "{} does not fit the column {}",
                        value.kind(),
                        column.path.join(".")
                    ));
                }
                column.levels.push(Levels {
                    repetition,
                    definition,
                });
            }
        }
        Ok(())
    }

    fn absent(&mut self, node: &Node<'_>, repetition: u8, definition: u8) {
        for column in &mut self.columns[node.columns.clone()] {
            column.levels.push(Levels {
                repetition,
                definition,
            });
            column.nulls += 1;
        }
    }

    fn finish(self, rows: i64, codec: Codec) -> Result<Vec<u8>, String> {
        let mut out = b"PAR1".to_vec();
        let (mut chunks, mut orders, mut bytes) = (Vec::new(), Vec::new(), 0);
        for mut column in self.columns {
            column.end_page(codec)?;
            chunks.push(column.chunk(out.len() as i64, codec));
            // Readers ignore statistics unless the column has TYPE_ORDER.
            orders.push(Struct(vec![(1, Struct(Vec::new()))]));
            bytes += column.uncompressed_bytes;
            out.extend(column.pages);
        }
        let row_group = Struct(vec![(1, List(chunks)), (2, I64(bytes)), (3, I64(rows))]);
        let metadata = Struct(vec![
            (1, I32(1)), // version
            (2, List(self.elements)),
            (3, I64(rows)),
            (4, List(vec![row_group])),
            (
                6,
                Binary(concat!("klamm version ", env!("CARGO_PKG_VERSION")).into()),
            ),
            (7, List(orders)),
        ]);
        let begin = out.len();
        metadata.write(&mut out);
        out.extend(((out.len() - begin) as u32).to_le_bytes());
        out.extend(b"PAR1");
        Ok(out)
    }
}

/// The type of a column.
struct Leaf {
    physical: Physical,
    meaning: Option<Meaning>,
    /// Precision and scale of a decimal.
    digits: Option<(i32, i32)>,
}

impl Leaf {
    fn of(schema: &Schema) -> Leaf {
        use Physical::{Bytes, Int32, Int64};
        let mut digits = None;
        let (physical, meaning) = match (&schema.kind, schema.name.as_deref().unwrap_or("")) {
            (Kind::Boolean, _) => (Physical::Boolean, None),
            (Kind::Int8, _) => (Int32, Some(Meaning::Int8)),
            (Kind::Int16, _) => (Int32, Some(Meaning::Int16)),
            (Kind::Int32, logical::DATE | "io.debezium.time.Date") => (Int32, Some(Meaning::Date)),
            (Kind::Int32, logical::TIME | "io.debezium.time.Time") => (Int32, Some(Meaning::TimeMillis)),
            (Kind::Int32, _) => (Int32, None),
            (Kind::Int64, "io.debezium.time.MicroTime") => (Int64, Some(Meaning::TimeMicros)),
            (Kind::Int64, logical::TIMESTAMP | "io.debezium.time.Timestamp") => {
                (Int64, Some(Meaning::TimestampMillis))
            }
            (Kind::Int64, "io.debezium.time.MicroTimestamp") => (Int64, Some(Meaning::TimestampMicros)),
            (Kind::Int64, _) => (Int64, None),
            (Kind::Float32, _) => (Physical::Float, None),
            (Kind::Float64, _) => (Physical::Double, None),
            (Kind::String, _) => (Bytes, Some(Meaning::Text)),
            (Kind::Bytes, logical::DECIMAL) => {
                let number = |name| schema.parameter(name).and_then(|number| number.parse().ok());
                let precision = number("connect.decimal.precision").unwrap_or(PRECISION_MAX);
                let scale = number("scale").unwrap_or(0);
                digits = Some((precision, scale));
                let fits = (1..=PRECISION_MAX).contains(&precision) && (0..=precision).contains(&scale);
                (Bytes, Some(if fits { Meaning::Decimal } else { Meaning::Text }))
            }
            _ => (Bytes, None),
        };
        Leaf {
            physical,
            meaning,
            digits,
        }
    }

    fn element(&self, name: &str, repetition: Repetition) -> Thrift {
        let mut fields = vec![
            (1, I32(self.physical as i64)),
            (3, I32(repetition as i64)),
            (4, Binary(name.into())),
        ];
        fields.extend(self.meaning.map(|meaning| (6, I32(meaning as i64))));
        if let (Some(Meaning::Decimal), Some((precision, scale))) = (self.meaning, self.digits) {
            fields.extend([(7, I32(scale.into())), (8, I32(precision.into()))]);
        }
        Struct(fields)
    }
}

struct Column {
    leaf: Leaf,
    path: Vec<String>,
    highest: Levels,
    /// Levels and values of the open page. A boolean takes a byte here.
    levels: Vec<Levels>,
    values: Vec<u8>,
    pages: Vec<u8>,
    uncompressed_bytes: i64,
    count: i64,
    nulls: i64,
    /// The least and the greatest whole number. Readers skip files by them.
    bounds: Option<(i64, i64)>,
}

impl Column {
    fn new(leaf: Leaf, path: Vec<String>, highest: Levels) -> Column {
        Column {
            leaf,
            path,
            highest,
            levels: Vec::new(),
            values: Vec::new(),
            pages: Vec::new(),
            uncompressed_bytes: 0,
            count: 0,
            nulls: 0,
            bounds: None,
        }
    }

    /// `None` if the value does not fit the column's type.
    fn add(&mut self, value: &Value) -> Option<()> {
        let out = &mut self.values;
        match (self.leaf.physical, value) {
            (Physical::Boolean, Value::Boolean(value)) => out.push(u8::from(*value)),
            (Physical::Int32, Value::Int(number)) => out.extend(i32::try_from(*number).ok()?.to_le_bytes()),
            (Physical::Int64, Value::Int(number)) => out.extend(number.to_le_bytes()),
            (Physical::Float, Value::Float(number)) => out.extend((*number as f32).to_le_bytes()),
            (Physical::Double, Value::Float(number)) => out.extend(number.to_le_bytes()),
            (Physical::Bytes, Value::String(text)) => put_sized(text.as_bytes(), out),
            (Physical::Bytes, Value::Bytes(bytes)) => match (self.leaf.meaning, self.leaf.digits) {
                (_, Some((_, scale))) if scale.unsigned_abs() > SCALE_MAX => return None,
                (Some(Meaning::Text), Some((_, scale))) => {
                    put_sized(decimal::to_text(bytes, scale).as_bytes(), out)
                }
                // Readers refuse the whole file for one such decimal.
                (Some(Meaning::Decimal), _) if !(1..=16).contains(&bytes.len()) => return None,
                _ => put_sized(bytes, out),
            },
            _ => return None,
        }
        if let Value::Int(number) = *value {
            let (least, greatest) = self.bounds.unwrap_or((number, number));
            self.bounds = Some((least.min(number), greatest.max(number)));
        }
        Some(())
    }

    fn end_page(&mut self, codec: Codec) -> Result<(), String> {
        if self.levels.is_empty() {
            return Ok(());
        }
        let mut page = Vec::new();
        let kinds: [fn(&Levels) -> u8; 2] = [|levels| levels.repetition, |levels| levels.definition];
        for level in kinds.into_iter().filter(|level| level(&self.highest) > 0) {
            let mut runs = Vec::new();
            for run in self.levels.chunk_by(|one, next| level(one) == level(next)) {
                encode_varint((run.len() as u64) << 1, &mut runs);
                runs.push(level(&run[0]));
            }
            put_sized(&runs, &mut page);
        }
        if self.leaf.physical == Physical::Boolean {
            let packed = |bits: &[u8]| bits.iter().rev().fold(0u8, |byte, bit| (byte << 1) | bit);
            page.extend(self.values.chunks(8).map(packed));
        } else {
            page.extend(&self.values);
        }
        let (count, size) = (self.levels.len() as i64, page.len() as i64);
        let page = codec.compress(page)?;
        let header = Struct(vec![
            (1, I32(0)), // DATA_PAGE
            (2, I32(size)),
            (3, I32(page.len() as i64)),
            (
                5,
                Struct(vec![
                    (1, I32(count)),
                    (2, I32(PLAIN)),
                    (3, I32(RLE)),
                    (4, I32(RLE)),
                ]),
            ),
        ]);
        let begin = self.pages.len();
        header.write(&mut self.pages);
        self.uncompressed_bytes += (self.pages.len() - begin) as i64 + size;
        self.pages.extend(page);
        self.count += count;
        self.levels.clear();
        self.values.clear();
        Ok(())
    }

    /// The `ColumnChunk` for pages that begin at `offset` in the file.
    fn chunk(&self, offset: i64, codec: Codec) -> Thrift {
        let mut statistics = vec![(3, I64(self.nulls))];
        if let Some((least, greatest)) = self.bounds {
            let width = if self.leaf.physical == Physical::Int32 {
                4
            } else {
                8
            };
            let plain = |number: i64| Binary(number.to_le_bytes()[..width].to_vec());
            statistics.extend([(5, plain(greatest)), (6, plain(least))]);
        }
        let path = self.path.iter().map(|name| Binary(name.as_str().into()));
        let metadata = Struct(vec![
            (1, I32(self.leaf.physical as i64)),
            (2, List(vec![I32(PLAIN), I32(RLE)])),
            (3, List(path.collect())),
            (4, I32(codec as i64)),
            (5, I64(self.count)),
            (6, I64(self.uncompressed_bytes)),
            (7, I64(self.pages.len() as i64)),
            (9, I64(offset)),
            (12, Struct(statistics)),
        ]);
        Struct(vec![(2, I64(0)), (3, metadata)])
    }
}

fn put_sized(bytes: &[u8], out: &mut Vec<u8>) {
    out.extend((bytes.len() as u32).to_le_bytes());
    out.extend(bytes);
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn levels_tell_null_from_empty_and_one_row_from_the_next() {
        let items = Arc::new(Schema::new(Kind::Int32).optional(true));
        let list = Schema::new(Kind::Array(items)).optional(true);
        let mut writer = Writer::default();
        let node = writer.declare("a", &list, Vec::new(), Levels::default()).unwrap();
        for value in [
            Value::Null,
            Value::Array(Vec::new()),
            Value::Array(vec![Value::Int(1), Value::Null]),
        ] {
            writer.add(&node, &value, 0).unwrap();
        }
        let levels = writer.columns[0]
            .levels
            .iter()
            .map(|levels| (levels.repetition, levels.definition));
        assert_eq!(levels.collect::<Vec<_>>(), [(0, 0), (0, 1), (0, 3), (1, 2)]);
    }

    #[test]
    fn a_value_that_would_spoil_the_file_is_refused() {
        for (schema, value) in [
            (Schema::new(Kind::Int32), Value::Null),
            (Schema::new(Kind::Int32), Value::Int(1 << 40)),
            (Schema::decimal(2), Value::Bytes(vec![1; 17].into())),
            (Schema::of_fields([]), Value::Struct(Vec::new())),
        ] {
            let schema = Schema::of_fields([("odd".to_owned(), Arc::new(schema))]);
            let row = Data::new(Arc::new(schema), Value::Struct(vec![value]));
            assert!(file(&[row], Codec::None).unwrap_err().contains("odd"));
        }
        assert!(file(&[Data::bare(Value::Int(1))], Codec::None).is_err());
    }
}
