//! Where the rows of a table lie in the store that pull queries read, and which part of it a WHERE clause needs.
//!
//! Keys are encoded by value, so the bytes that a producer chose do not matter. Equal keys have equal bytes, and
//! whole numbers, times, texts and bytes keep their order:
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

use crate::catalog::Source;
use crate::engine::{Bounds, after, time_bytes};
use crate::expression::{Code, Context, Frame};
use crate::format::Column;
use crate::language::Comparison;
use crate::plan::Node;
use crate::types::Type;
use crate::value::Value;

/// The first byte of every key.
const ROWS: u8 = 1;

/// A longer key is cut here, and continued by its hash.
const KEY_BYTES_MAX: usize = 30_000;

/// With more combinations of the values of key columns, a query scans a wider range.
const SPANS_MAX: usize = 10_000;

/// A part of the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Span {
    Key(Vec<u8>),
    /// From a key (inclusive) to a later one (exclusive).
    Range(Vec<u8>, Vec<u8>),
}

/// The key of a row in the store; `None` if the values do not have the types of the columns.
pub fn stored_key(key: &[Value], columns: &[Column], window: Option<Bounds>) -> Option<Vec<u8>> {
    let mut bytes = vec![ROWS];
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

/// Appends the bytes of the value of a type that equals this one; `None` if it is not evident which that is.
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
            for (at, field) in fields.iter().enumerate() {
                let inner = match value {
                    Value::Struct(values) if values.len() == fields.len() => &values[at],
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

/// The parts of the store with all rows that a pull query can return, in order. The query still filters them.
pub fn spans(root: &Node, source: &Source, now_ms: i64) -> Vec<Span> {
    let all = || vec![Span::Range(vec![ROWS], vec![ROWS + 1])];
    let Node::Select(inner, _) = root else {
        return all();
    };
    let Node::Filter(_, condition) = &**inner else {
        return all();
    };
    let context = Context::new(0);
    context.begin(now_ms);
    let mut search = Search {
        condition,
        context: &context,
        prefixes: vec![vec![ROWS]],
        bounds: [None, None],
    };
    let mut columns = source.key.iter().enumerate();
    let is_whole = columns.all(|(at, column)| search.narrow(&Code::Column(at), &column.ty));
    let Search {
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
        true => Span::Key(prefix),
        false => Span::Range(
            [&prefix[..], &low].concat(),
            after(&[&prefix[..], &high].concat()),
        ),
    };
    prefixes.into_iter().map(span).collect()
}

struct Search<'a> {
    condition: &'a Code,
    context: &'a Context,
    /// Every wanted key begins with one of these.
    prefixes: Vec<Vec<u8>>,
    /// The least and the greatest value of the column after the prefixes.
    bounds: [Option<Vec<u8>>; 2],
}

impl Search<'_> {
    /// Continues the prefixes with the values that the condition allows for a column or field. Returns `false` if it
    /// does not list them.
    fn narrow(&mut self, place: &Code, ty: &Type) -> bool {
        let choices = self.choices(self.condition, place, ty);
        let size = |all: &[Vec<u8>]| all.iter().map(Vec::len).max().unwrap_or(0);
        let fits = |choices: &Vec<Vec<u8>>| {
            let count = choices.len() * self.prefixes.len();
            count <= SPANS_MAX && count * (size(choices) + size(&self.prefixes)) <= SPANS_MAX << 10
        };
        if let Some(mut choices) = choices.filter(fits) {
            choices.sort_unstable();
            choices.dedup();
            let continued = |prefix: &Vec<u8>| {
                Vec::from_iter(choices.iter().map(|choice| [&prefix[..], choice].concat()))
            };
            self.prefixes = self.prefixes.iter().flat_map(continued).collect();
            return true;
        }
        match ty {
            Type::Struct(fields) if !fields.is_empty() => {
                let field = |at| Code::Field(Box::new(place.clone()), at);
                let is_whole = fields
                    .iter()
                    .enumerate()
                    .all(|(at, own)| self.narrow(&field(at), &own.ty));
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
                self.bound(self.condition, place, ty);
            }
            _ => {}
        }
        false
    }

    /// The bytes of an expression without columns.
    fn constant(&self, code: &Code, ty: &Type) -> Option<Vec<u8>> {
        let frame = Frame {
            row: &[],
            parameters: &[],
            context: self.context,
        };
        let value = (code.width() == 0).then(|| code.run(&frame))?.ok()?;
        let mut bytes = Vec::new();
        encode(&mut bytes, &value, ty).map(|()| bytes)
    }

    fn choices(&self, condition: &Code, place: &Code, ty: &Type) -> Option<Vec<Vec<u8>>> {
        let of = |part| self.choices(part, place, ty);
        match condition {
            Code::Compare(Comparison::Equal, a, b) if **a == *place => Some(vec![self.constant(b, ty)?]),
            Code::Compare(Comparison::Equal, a, b) if **b == *place => Some(vec![self.constant(a, ty)?]),
            Code::In(value, list) if **value == *place => {
                list.iter().map(|one| self.constant(one, ty)).collect()
            }
            Code::And(a, b) => of(a).or_else(|| of(b)),
            Code::Or(a, b) => {
                let mut both = of(a)?;
                both.extend(of(b)?);
                Some(both)
            }
            _ => None,
        }
    }

    fn bound(&mut self, condition: &Code, place: &Code, ty: &Type) {
        let (is_less, a, b) = match condition {
            Code::And(a, b) => return [a, b].into_iter().for_each(|part| self.bound(part, place, ty)),
            Code::Compare(Comparison::Less | Comparison::LessOrEqual, a, b) => (true, a, b),
            Code::Compare(Comparison::Greater | Comparison::GreaterOrEqual, a, b) => (false, a, b),
            _ => return,
        };
        for (own, other, is_upper) in [(a, b, is_less), (b, a, !is_less)] {
            if let Some(bytes) = (**own == *place).then(|| self.constant(other, ty)).flatten() {
                self.bounds[usize::from(is_upper)] = Some(bytes);
            }
        }
    }
}
