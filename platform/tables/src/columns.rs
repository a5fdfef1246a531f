//! [`LeafColumns`]: converts rows to and from Parquet's columns, with Dremel's repetition and definition levels. The crate `parquet` encodes them.

use std::sync::Arc;

use bytes::Bytes;
use klamm_formats::data::Value;
use klamm_protocol::Str;
use parquet::basic::{LogicalType, Repetition, TimeUnit, Type as Physical};
use parquet::column::reader::ColumnReader;
use parquet::column::writer::ColumnWriter;
use parquet::data_type::{ByteArray, FixedLenByteArray};
use parquet::errors::{ParquetError, Result};
use parquet::schema::types::{Type as Declared, TypePtr};

use crate::memory::ValueArena;
use crate::schema::{Column, Type};

/// The memory of a value beside its bytes.
const VALUE_BYTES: usize = 24;

/// The memory of both levels. Only the column that is being written or read has them for each row and list entry.
const LEVELS_BYTES: usize = 4;

/// The number in a decimal's bytes; `None` if it is too large for a column.
pub(crate) fn unscaled(digits: &[u8]) -> Option<i128> {
    let sign = -i128::from(digits.first().is_some_and(|first| *first >= 0x80));
    let shift = |number: i128, byte: &u8| Some(number.checked_mul(256)? | i128::from(*byte));
    digits.iter().try_fold(sign, shift)
}

/// The fewest bytes for a decimal with so many digits, as Iceberg demands.
fn decimal_width(precision: u8) -> usize {
    (1..16)
        .find(|bytes| 10_u128.pow(precision.into()) <= 1 << (8 * bytes - 1))
        .unwrap_or(16)
}

fn physical(kind: Type) -> Physical {
    match kind {
        Type::Boolean => Physical::BOOLEAN,
        Type::Int | Type::Date | Type::Decimal(..=9, _) => Physical::INT32,
        Type::Long | Type::Time | Type::Timestamp | Type::TimestampTz | Type::Decimal(..=18, _) => {
            Physical::INT64
        }
        Type::Float => Physical::FLOAT,
        Type::Double => Physical::DOUBLE,
        Type::Decimal(..) => Physical::FIXED_LEN_BYTE_ARRAY,
        _ => Physical::BYTE_ARRAY,
    }
}

/// A schema or a column as Parquet has it.
pub(crate) fn declare(column: &Column) -> Result<TypePtr> {
    let repetition = match column.is_required {
        true => Repetition::REQUIRED,
        false => Repetition::OPTIONAL,
    };
    let fields = column.children.iter().map(declare).collect::<Result<_>>()?;
    let group = Declared::group_type_builder(&column.name);
    let entries = |name, fields| {
        let group = Declared::group_type_builder(name).with_repetition(Repetition::REPEATED);
        group
            .with_fields(fields)
            .build()
            .map(|group| vec![Arc::new(group)])
    };
    let meaning = match column.kind {
        Type::Decimal(precision, scale) => Some(LogicalType::decimal(scale.into(), precision.into())),
        Type::Date => Some(LogicalType::Date),
        Type::Time => Some(LogicalType::time(false, TimeUnit::MICROS)),
        Type::Timestamp => Some(LogicalType::timestamp(false, TimeUnit::MICROS)),
        Type::TimestampTz => Some(LogicalType::timestamp(true, TimeUnit::MICROS)),
        Type::String => Some(LogicalType::String),
        Type::List => Some(LogicalType::List),
        Type::Map => Some(LogicalType::Map),
        _ => None,
    };
    let group = match column.kind {
        Type::Struct if column.id == 0 => return group.with_fields(fields).build().map(Arc::new),
        Type::Struct => group.with_fields(fields),
        Type::List => group.with_fields(entries("list", fields)?),
        Type::Map => group.with_fields(entries("key_value", fields)?),
        kind => {
            let mut leaf =
                Declared::primitive_type_builder(&column.name, physical(kind)).with_logical_type(meaning);
            if let Type::Decimal(precision, scale) = kind {
                leaf = leaf.with_precision(precision.into()).with_scale(scale.into());
                if physical(kind) == Physical::FIXED_LEN_BYTE_ARRAY {
                    leaf = leaf.with_length(decimal_width(precision) as i32);
                }
            }
            return leaf
                .with_repetition(repetition)
                .with_id(Some(column.id))
                .build()
                .map(Arc::new);
        }
    };
    let group = group.with_logical_type(meaning).with_repetition(repetition);
    group.with_id(Some(column.id)).build().map(Arc::new)
}

/// The values of a leaf that are not null.
enum Values {
    Boolean(Vec<bool>),
    Int32(Vec<i32>),
    Int64(Vec<i64>),
    Float(Vec<f32>),
    Double(Vec<f64>),
    Bytes(Vec<ByteArray>),
    Fixed(Vec<FixedLenByteArray>),
}

/// A leaf column of Parquet, for one row group.
pub(crate) struct LeafColumn {
    pub id: i32,
    pub kind: Type,
    /// How many of the added values are NaN, also in earlier row groups.
    pub nans: u64,
    values: Values,
    runs: Vec<LevelRun>,
    /// How many runs and values [`LeafColumns::take`] has used.
    taken: (usize, usize),
}

/// Consecutive positions with the same levels. So the nulls of a sparse column take almost no memory.
#[derive(Clone, Copy)]
struct LevelRun {
    definition: i16,
    repetition: i16,
    count: u32,
}

/// The Dremel levels at a position in a row.
#[derive(Clone, Copy, Default)]
struct Levels {
    /// How many lists and maps are around it.
    depth: i16,
    /// The depth of the list in which its value begins a further entry.
    repetition: i16,
    /// How many of the optional and repeated fields around it are present.
    definition: i16,
}

/// The leaf columns of a schema, depth first.
pub(crate) struct LeafColumns {
    pub all: Vec<LeafColumn>,
    /// About how much memory the added rows take.
    pub bytes: usize,
    /// The index of the next leaf column in the current row.
    next: usize,
    arena: ValueArena,
}

impl LeafColumns {
    pub(crate) fn of(schema: &Column) -> LeafColumns {
        fn assemble(column: &Column, all: &mut Vec<LeafColumn>) {
            column.children.iter().for_each(|child| assemble(child, all));
            all.extend(column.children.is_empty().then(|| LeafColumn::new(column)));
        }
        let mut all = Vec::new();
        assemble(schema, &mut all);
        LeafColumns {
            all,
            bytes: 0,
            next: 0,
            arena: ValueArena::default(),
        }
    }

    /// Adds the leaves of a schema that [extends](Column::extends) the present one. They are null in the rows so far.
    pub(crate) fn grow(&mut self, old: &Column, new: &Column) {
        let mut leaves = std::mem::take(&mut self.all).into_iter();
        self.grow_column(old, new, Levels::default(), &mut leaves);
    }

    fn grow_column(
        &mut self,
        old: &Column,
        new: &Column,
        mut levels: Levels,
        leaves: &mut dyn Iterator<Item = LeafColumn>,
    ) {
        if old.children.is_empty() {
            return self.all.extend(leaves.next());
        }
        let is_repeated = old.kind != Type::Struct;
        levels.definition += i16::from(!old.is_required) + i16::from(is_repeated);
        levels.depth += i16::from(is_repeated);
        let first = self.all.len();
        for (old, new) in old.children.iter().zip(&new.children) {
            self.grow_column(old, new, levels, leaves);
        }
        // An older leaf of the struct shows where the struct itself is present, and where its lists repeat it.
        let added = new.children[old.children.len()..].iter();
        for mut leaf in added.flat_map(|column| LeafColumns::of(column).all) {
            for run in self.all[first]
                .runs
                .iter()
                .filter(|run| run.repetition <= levels.depth)
            {
                self.bytes +=
                    leaf.push_levels(run.definition.min(levels.definition), run.repetition, run.count);
            }
            self.all.push(leaf);
        }
    }

    /// Adds a row, which may lack columns at the end of each struct.
    ///
    /// # Panics
    /// If a value has another type than its column. `IcebergShape::convert` has checked that.
    pub(crate) fn add(&mut self, schema: &Column, row: &[Value]) {
        self.next = 0;
        self.shred_fields(schema, row, Levels::default());
        self.bytes += LEVELS_BYTES;
    }

    fn shred_fields(&mut self, column: &Column, values: &[Value], levels: Levels) {
        for (at, child) in column.children.iter().enumerate() {
            self.shred(child, values.get(at).unwrap_or(&Value::Null), levels);
        }
    }

    fn shred(&mut self, column: &Column, value: &Value, mut levels: Levels) {
        if value.is_null() {
            return self.mark(column, levels);
        }
        levels.definition += i16::from(!column.is_required);
        let first = self.next;
        let entry = |at| Levels {
            depth: levels.depth + 1,
            repetition: if at == 0 {
                levels.repetition
            } else {
                levels.depth + 1
            },
            definition: levels.definition + 1,
        };
        match value {
            Value::Struct(values) => self.shred_fields(column, values, levels),
            Value::Array(items) if !items.is_empty() => {
                for (at, item) in items.iter().enumerate() {
                    self.next = first;
                    self.shred(&column.children[0], item, entry(at));
                    self.bytes += LEVELS_BYTES;
                }
            }
            Value::Map(entries) if !entries.is_empty() => {
                for (at, (key, value)) in entries.iter().enumerate() {
                    self.next = first;
                    self.shred(&column.children[0], key, entry(at));
                    self.shred(&column.children[1], value, entry(at));
                    self.bytes += LEVELS_BYTES;
                }
            }
            Value::Array(_) | Value::Map(_) => self.mark(column, levels),
            value => {
                self.bytes += VALUE_BYTES + self.all[first].push(value, &mut self.arena);
                self.mark(column, levels);
            }
        }
    }

    /// Adds levels to all leaves of a column.
    fn mark(&mut self, column: &Column, levels: Levels) {
        if !column.children.is_empty() {
            return column.children.iter().for_each(|child| self.mark(child, levels));
        }
        self.bytes += self.all[self.next].push_levels(levels.definition, levels.repetition, 1);
        self.next += 1;
    }

    /// The next row of leaves that were [read](LeafColumn::read); `None` if their levels contradict each other.
    pub(crate) fn take(&mut self, schema: &Column) -> Option<Vec<Value>> {
        self.next = 0;
        self.assemble_fields(schema, Levels::default())
    }

    fn assemble_fields(&mut self, column: &Column, levels: Levels) -> Option<Vec<Value>> {
        let mut values = Vec::with_capacity(column.children.len());
        for child in &column.children {
            values.push(self.assemble(child, levels)?);
        }
        Some(values)
    }

    fn assemble(&mut self, column: &Column, mut levels: Levels) -> Option<Value> {
        levels.definition += i16::from(!column.is_required);
        let first = self.next;
        let found = self.all[first].next_levels()?.definition;
        let value = match column.kind {
            _ if found < levels.definition => Value::Null,
            Type::Struct => return self.assemble_fields(column, levels).map(Value::Struct),
            Type::List if found == levels.definition => Value::Array(Vec::new()),
            Type::Map if found == levels.definition => Value::Map(Vec::new()),
            Type::List | Type::Map => {
                levels.depth += 1;
                levels.definition += 1;
                let (mut items, mut entries) = (Vec::new(), Vec::new());
                loop {
                    self.next = first;
                    let item = self.assemble(&column.children[0], levels)?;
                    match column.children.get(1) {
                        Some(values) => entries.push((item, self.assemble(values, levels)?)),
                        None => items.push(item),
                    }
                    if self.all[first].next_levels().map(|run| run.repetition) != Some(levels.depth) {
                        return Some(if items.is_empty() {
                            Value::Map(entries)
                        } else {
                            Value::Array(items)
                        });
                    }
                }
            }
            _ => self.all[first].pop()?,
        };
        self.skip_level(column);
        Some(value)
    }

    /// Skips one level in all leaves of a column.
    fn skip_level(&mut self, column: &Column) {
        column.children.iter().for_each(|child| self.skip_level(child));
        if column.children.is_empty() {
            let leaf = &mut self.all[self.next];
            if let Some(run) = leaf.runs.get_mut(leaf.taken.0) {
                run.count -= 1;
                leaf.taken.0 += usize::from(run.count == 0);
            }
            self.next += 1;
        }
    }
}

impl LeafColumn {
    fn new(column: &Column) -> LeafColumn {
        LeafColumn {
            id: column.id,
            kind: column.kind,
            values: match physical(column.kind) {
                Physical::BOOLEAN => Values::Boolean(Vec::new()),
                Physical::INT32 => Values::Int32(Vec::new()),
                Physical::INT64 => Values::Int64(Vec::new()),
                Physical::FLOAT => Values::Float(Vec::new()),
                Physical::DOUBLE => Values::Double(Vec::new()),
                Physical::FIXED_LEN_BYTE_ARRAY => Values::Fixed(Vec::new()),
                _ => Values::Bytes(Vec::new()),
            },
            nans: 0,
            runs: Vec::new(),
            taken: (0, 0),
        }
    }

    /// Returns the memory that this has taken.
    fn push_levels(&mut self, definition: i16, repetition: i16, count: u32) -> usize {
        if let Some(run) = self.runs.last_mut()
            && run.definition == definition
            && run.repetition == repetition
        {
            run.count += count;
            return 0;
        }
        self.runs.push(LevelRun {
            definition,
            repetition,
            count,
        });
        size_of::<LevelRun>()
    }

    fn next_levels(&self) -> Option<&LevelRun> {
        self.runs.get(self.taken.0)
    }

    /// Returns the length of a string or of bytes.
    fn push(&mut self, value: &Value, arena: &mut ValueArena) -> usize {
        let number = |digits| unscaled(digits).expect("the decimal was checked");
        self.nans += u64::from(matches!(value, Value::Float(number) if number.is_nan()));
        match (&mut self.values, value, self.kind) {
            (Values::Boolean(all), Value::Boolean(value), _) => all.push(*value),
            (Values::Int32(all), Value::Int(value), _) => all.push(*value as i32),
            (Values::Int64(all), Value::Int(value), _) => all.push(*value),
            (Values::Float(all), Value::Float(value), _) => all.push(*value as f32),
            (Values::Float(all), Value::Int(value), _) => all.push(*value as f32),
            (Values::Double(all), Value::Float(value), _) => all.push(*value),
            (Values::Double(all), Value::Int(value), _) => all.push(*value as f64),
            (Values::Int32(all), Value::Bytes(digits), _) => all.push(number(digits) as i32),
            (Values::Int64(all), Value::Bytes(digits), _) => all.push(number(digits) as i64),
            (Values::Fixed(all), Value::Bytes(digits), Type::Decimal(precision, _)) => {
                all.push(
                    number(digits).to_be_bytes()[16 - decimal_width(precision)..]
                        .to_vec()
                        .into(),
                );
            }
            (Values::Bytes(all), Value::String(text), _) => {
                all.push(arena.copy(text.as_bytes()).into());
                return text.len();
            }
            (Values::Bytes(all), Value::Bytes(bytes), _) => {
                all.push(arena.copy(bytes).into());
                return bytes.len();
            }
            (_, value, kind) => unreachable!("{} in a column of the type {}", value.kind(), kind.name()),
        }
        0
    }

    /// The next value that is not null.
    pub(crate) fn pop(&mut self) -> Option<Value> {
        let at = self.taken.1;
        self.taken.1 += 1;
        let whole = |number: i64| match self.kind {
            Type::Decimal(..) => Value::Bytes(number.to_be_bytes().to_vec().into()),
            _ => Value::Int(number),
        };
        Some(match &mut self.values {
            Values::Boolean(all) => Value::Boolean(*all.get(at)?),
            Values::Int32(all) => whole((*all.get(at)?).into()),
            Values::Int64(all) => whole(*all.get(at)?),
            Values::Float(all) => Value::Float((*all.get(at)?).into()),
            Values::Double(all) => Value::Float(*all.get(at)?),
            Values::Fixed(all) => Value::Bytes(Bytes::copy_from_slice(all.get(at)?.data())),
            // A copy, so that a row that is kept does not keep its whole page.
            Values::Bytes(all) => match Bytes::copy_from_slice(all.get(at)?.data()) {
                bytes if self.kind == Type::String => Value::String(Str::from_utf8_lossy(bytes)),
                bytes => Value::Bytes(bytes),
            },
        })
    }

    /// Writes all values, and forgets them.
    pub(crate) fn write(&mut self, writer: &mut ColumnWriter<'_>) -> Result<()> {
        let (mut definitions, mut repetitions) = (Vec::new(), Vec::new());
        for run in std::mem::take(&mut self.runs) {
            definitions.resize(definitions.len() + run.count as usize, run.definition);
            repetitions.resize(definitions.len(), run.repetition);
        }
        macro_rules! write {
            ($($values:ident $writer:ident),*) => {
                match (&mut self.values, writer) {
                    $((Values::$values(all), ColumnWriter::$writer(out)) => {
                        out.write_batch(&std::mem::take(all), Some(&definitions), Some(&repetitions)).map(drop)
                    })*
                    _ => unreachable!("a column is declared with the type of its values"),
                }
            };
        }
        write!(Boolean BoolColumnWriter, Int32 Int32ColumnWriter, Int64 Int64ColumnWriter, Float FloatColumnWriter,
            Double DoubleColumnWriter, Bytes ByteArrayColumnWriter, Fixed FixedLenByteArrayColumnWriter)
    }

    /// Reads the values of a row group.
    pub(crate) fn read(&mut self, reader: ColumnReader, rows: usize) -> Result<()> {
        let (mut definitions, mut repetitions) = (Vec::new(), Vec::new());
        macro_rules! read {
            ($($values:ident $reader:ident),*) => {
                match (&mut self.values, reader) {
                    $((Values::$values(all), ColumnReader::$reader(mut from)) => {
                        from.read_records(rows, Some(&mut definitions), Some(&mut repetitions), all)
                    })*
                    _ => Err(ParquetError::General("a column has another type than in the schema".to_owned())),
                }
            };
        }
        let (_, _, levels) = read!(Boolean BoolColumnReader, Int32 Int32ColumnReader, Int64 Int64ColumnReader,
            Float FloatColumnReader, Double DoubleColumnReader, Bytes ByteArrayColumnReader,
            Fixed FixedLenByteArrayColumnReader)?;
        // A required column stores no definitions, and one outside lists no repetitions.
        definitions.resize(levels, 0);
        repetitions.resize(levels, 0);
        for (definition, repetition) in definitions.into_iter().zip(repetitions) {
            self.push_levels(definition, repetition, 1);
        }
        Ok(())
    }
}
