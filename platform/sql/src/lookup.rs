//! The key encoding of a materialized table, and the key ranges that the WHERE clause of a pull query has to read.
//!
//! Keys are encoded by value, so the bytes that a producer chose do not matter. Equal keys have equal bytes, and whole
//! numbers, times, texts and bytes keep their order:
//!
//! ```text
//! key       1, then each column; with a window, its start and end as 8 bytes each
//! NULL      0
//! number    1, then 8 bytes
//! text      1, then its bytes, each 0 followed by 0xff; then 0 0. Likewise bytes and the digits of a decimal
//! array     1 before each element, 0 at the end; then 1
//! struct    each field, NULL if the struct is; then 1, or 0 if it is NULL
//! ```

use aws_lc_rs::digest::{SHA256, digest};

use crate::catalog::DataSource;
use crate::engine::{WindowBounds, prefix_end, time_bytes};
use crate::expression::{CompiledExpr, EvalContext, EvalFrame};
use crate::format::Column;
use crate::language::Comparison;
use crate::plan::PlanNode;
use crate::types::Type;
use crate::value::Value;

/// The first byte of every key.
const ROW_KEY_PREFIX: u8 = 1;

/// A longer key is truncated to this length, and its hash is appended.
const KEY_BYTES_MAX: usize = 30_000;

/// The maximum number of key combinations that a query looks up. Beyond it, the query scans a wider range.
const SPANS_MAX: usize = 10_000;

/// A single key or a key range of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum KeySpan {
    Key(Vec<u8>),
    /// From a key (inclusive) to a later one (exclusive).
    Range(Vec<u8>, Vec<u8>),
}

/// The key of a row in the store; `None` if the values do not have the types of the columns.
pub(crate) fn stored_key(key: &[Value], columns: &[Column], window: Option<WindowBounds>) -> Option<Vec<u8>> {
    let mut bytes = vec![ROW_KEY_PREFIX];
    for (value, column) in key.iter().zip(columns) {
        encode(&mut bytes, value, &column.ty)?;
    }
    if let Some((start, end)) = window {
        bytes.extend([time_bytes(start), time_bytes(end)].as_flattened());
    }
    if bytes.len() > KEY_BYTES_MAX {
        let hash = digest(&SHA256, &bytes);
        bytes.truncate(KEY_BYTES_MAX);
        bytes.extend(hash.as_ref());
    }
    Some(bytes)
}

/// Converts `value` to the type `ty` and appends its key encoding. Returns `None` if there is no obvious equal value of
/// that type.
fn encode(out: &mut Vec<u8>, value: &Value, ty: &Type) -> Option<()> {
    let mut text = |bytes: &[u8]| {
        out.push(1);
        for byte in bytes {
            out.push(*byte);
            out.extend((*byte == 0).then_some(0xff));
        }
        out.extend([0, 0]);
    };
    match (value, ty) {
        (Value::Null | Value::Struct(_), Type::Struct(fields)) => {
            for (index, field) in fields.iter().enumerate() {
                let inner = match value {
                    Value::Struct(values) if values.len() == fields.len() => &values[index],
                    Value::Null => value,
                    _ => return None,
                };
                encode(out, inner, &field.ty)?;
            }
            out.push(u8::from(!value.is_null()));
        }
        (Value::Null, Type::Array(_)) => out.extend([0, 0]),
        (Value::Array(elements), Type::Array(ty)) => {
            for element in &**elements {
                out.push(1);
                encode(out, element, ty)?;
            }
            out.extend([0, 1]);
        }
        (Value::Null, _) => out.push(0),
        (Value::Boolean(value), Type::Boolean) => out.push(1 + u8::from(*value)),
        (Value::Text(value), Type::String) => text(value.as_bytes()),
        (Value::Bytes(bytes), Type::Bytes) => text(bytes),
        (Value::Decimal(number), Type::Decimal(_)) => text(number.normalized().to_string().as_bytes()),
        (Value::Integer(_) | Value::BigInt(_), Type::Decimal(_)) => {
            encode(out, &Value::decimal(value.as_i64()?.into()), ty)?;
        }
        (Value::Integer(_) | Value::BigInt(_), Type::Integer | Type::BigInt)
        | (Value::Date(_), Type::Date)
        | (Value::Time(_), Type::Time)
        | (Value::Timestamp(_), Type::Timestamp) => {
            out.push(1);
            out.extend(time_bytes(value.as_i64()?));
        }
        (_, Type::Double) => {
            let number = value
                .as_double()
                .filter(|number| Value::Double(*number) == *value)?;
            out.push(1);
            // Minus zero equals zero.
            out.extend((number + 0.0).to_be_bytes());
        }
        _ => return None,
    }
    Some(())
}

/// Returns the ordered key spans that contain all rows that a pull query can return. The query still filters these
/// rows.
pub(crate) fn key_spans(root: &PlanNode, source: &DataSource, now_ms: i64) -> Vec<KeySpan> {
    let all = || vec![KeySpan::Range(vec![ROW_KEY_PREFIX], vec![ROW_KEY_PREFIX + 1])];
    let PlanNode::Select(inner, _) = root else {
        return all();
    };
    let PlanNode::Filter(_, condition) = &**inner else {
        return all();
    };
    let context = EvalContext::new(0);
    context.begin(now_ms);
    let mut search = KeySpanBuilder {
        condition,
        context: &context,
        prefixes: vec![vec![ROW_KEY_PREFIX]],
        bounds: [None, None],
    };
    let mut columns = source.key.iter().enumerate();
    let is_whole = columns.all(|(index, column)| search.narrow(&CompiledExpr::Column(index), &column.ty));
    let KeySpanBuilder {
        mut prefixes, bounds, ..
    } = search;
    let [low, high] = bounds.map(Option::unwrap_or_default);
    if prefixes
        .iter()
        .any(|prefix| prefix.len() + low.len().max(high.len()) > KEY_BYTES_MAX)
    {
        return all();
    }
    prefixes.sort_unstable();
    let span = |prefix: Vec<u8>| match is_whole && source.window.is_none() {
        true => KeySpan::Key(prefix),
        false => KeySpan::Range(
            [&prefix[..], &low].concat(),
            prefix_end(&[&prefix[..], &high].concat()),
        ),
    };
    prefixes.into_iter().map(span).collect()
}

struct KeySpanBuilder<'a> {
    condition: &'a CompiledExpr,
    context: &'a EvalContext,
    /// Every matching key begins with one of these prefixes.
    prefixes: Vec<Vec<u8>>,
    /// The least and the greatest value of the column after the prefixes.
    bounds: [Option<Vec<u8>>; 2],
}

impl KeySpanBuilder<'_> {
    /// Extends the prefixes with the values that the condition allows for a column or field. Returns `false` if the
    /// condition does not enumerate them.
    fn narrow(&mut self, column: &CompiledExpr, ty: &Type) -> bool {
        let allowed_values = self.allowed_values(self.condition, column, ty);
        let size = |all: &[Vec<u8>]| all.iter().map(Vec::len).max().unwrap_or(0);
        let fits = |allowed_values: &Vec<Vec<u8>>| {
            let count = allowed_values.len() * self.prefixes.len();
            count <= SPANS_MAX && count * (size(allowed_values) + size(&self.prefixes)) <= SPANS_MAX << 10
        };
        if let Some(mut allowed_values) = allowed_values.filter(fits) {
            allowed_values.sort_unstable();
            allowed_values.dedup();
            let continued = |prefix: &Vec<u8>| {
                Vec::from_iter(allowed_values.iter().map(|choice| [&prefix[..], choice].concat()))
            };
            self.prefixes = self.prefixes.iter().flat_map(continued).collect();
            return true;
        }
        match ty {
            Type::Struct(fields) if !fields.is_empty() => {
                let field = |index| CompiledExpr::Field(Box::new(column.clone()), index);
                let is_whole = fields
                    .iter()
                    .enumerate()
                    .all(|(index, own)| self.narrow(&field(index), &own.ty));
                if is_whole {
                    self.prefixes.iter_mut().for_each(|prefix| prefix.push(1));
                }
                return is_whole;
            }
            Type::Integer
            | Type::BigInt
            | Type::String
            | Type::Bytes
            | Type::Date
            | Type::Time
            | Type::Timestamp => {
                self.narrow_bounds(self.condition, column, ty);
            }
            _ => {}
        }
        false
    }

    /// Evaluates an expression that uses no column, and returns its key encoding.
    fn constant(&self, code: &CompiledExpr, ty: &Type) -> Option<Vec<u8>> {
        let frame = EvalFrame {
            row: &[],
            parameters: &[],
            context: self.context,
        };
        let value = (code.width() == 0).then(|| code.run(&frame))?.ok()?;
        let mut bytes = Vec::new();
        encode(&mut bytes, &value, ty).map(|()| bytes)
    }

    fn allowed_values(
        &self,
        condition: &CompiledExpr,
        column: &CompiledExpr,
        ty: &Type,
    ) -> Option<Vec<Vec<u8>>> {
        let of = |part| self.allowed_values(part, column, ty);
        match condition {
            CompiledExpr::Compare(Comparison::Equal, a, b) if **a == *column => {
                Some(vec![self.constant(b, ty)?])
            }
            CompiledExpr::Compare(Comparison::Equal, a, b) if **b == *column => {
                Some(vec![self.constant(a, ty)?])
            }
            CompiledExpr::In(value, list) if **value == *column => {
                list.iter().map(|one| self.constant(one, ty)).collect()
            }
            CompiledExpr::And(a, b) => of(a).or_else(|| of(b)),
            CompiledExpr::Or(a, b) => {
                let mut both = of(a)?;
                both.extend(of(b)?);
                Some(both)
            }
            _ => None,
        }
    }

    fn narrow_bounds(&mut self, condition: &CompiledExpr, column: &CompiledExpr, ty: &Type) {
        let (is_less, a, b) = match condition {
            CompiledExpr::And(a, b) => {
                return [a, b]
                    .into_iter()
                    .for_each(|part| self.narrow_bounds(part, column, ty));
            }
            CompiledExpr::Compare(Comparison::Less | Comparison::LessOrEqual, a, b) => (true, a, b),
            CompiledExpr::Compare(Comparison::Greater | Comparison::GreaterOrEqual, a, b) => (false, a, b),
            _ => return,
        };
        for (own, other, is_upper) in [(a, b, is_less), (b, a, !is_less)] {
            if let Some(bytes) = (**own == *column).then(|| self.constant(other, ty)).flatten() {
                self.bounds[usize::from(is_upper)] = Some(bytes);
            }
        }
    }
}
