//! [`Value`]: the value of a column. `number` formats and rounds, `codec` encodes values for state and internal
//! topics, `cast` converts between types.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use bigdecimal::BigDecimal;

mod cast;
mod codec;
mod number;

pub(crate) use cast::{cast, text};
pub(crate) use codec::{RowChange, decode_change, decode_row, encode_change, encode_parts, encode_row};
pub(crate) use number::{decimal_from_double, decimal_from_text, double_text, round_half_up, to_digits};

/// A value. Its type is that of the column or expression; the variants only determine the storage.
#[derive(Clone, Debug, Default)]
pub(crate) enum Value {
    #[default]
    Null,
    Boolean(bool),
    Integer(i32),
    BigInt(i64),
    Double(f64),
    Decimal(Arc<BigDecimal>),
    Text(Arc<str>),
    Bytes(Arc<[u8]>),
    /// Days since 1970.
    Date(i32),
    /// Milliseconds of the day.
    Time(i32),
    /// Milliseconds since 1970.
    Timestamp(i64),
    Array(Arc<[Value]>),
    Map(Arc<BTreeMap<Value, Value>>),
    /// The fields in the order of the type.
    Struct(Arc<[Value]>),
}

/// The values of one record, in the order of its columns.
pub(crate) type Row = Vec<Value>;

impl Value {
    pub(crate) fn is_null(&self) -> bool {
        matches!(self, Value::Null)
    }

    pub(crate) fn text(text: impl Into<Arc<str>>) -> Value {
        Value::Text(text.into())
    }

    pub(crate) fn decimal(decimal: BigDecimal) -> Value {
        Value::Decimal(Arc::new(decimal))
    }

    pub(crate) fn array(elements: impl IntoIterator<Item = Value>) -> Value {
        Value::Array(elements.into_iter().collect())
    }

    /// Subtracts the size of a value, including nested values, from `budget`. Returns `false` if the budget is too
    /// small.
    pub(crate) fn fits(&self, budget: &mut usize) -> bool {
        let content = match self {
            Value::Text(text) => text.len(),
            Value::Bytes(bytes) => bytes.len(),
            // The estimate is at least the length of the decimal's text.
            Value::Decimal(number) => {
                let (digits, scale) = number.as_bigint_and_scale();
                usize::try_from(digits.bits() + scale.unsigned_abs()).unwrap_or(usize::MAX / 2)
            }
            _ => 0,
        };
        let Some(left) = budget.checked_sub(content + size_of::<Value>()) else {
            return false;
        };
        *budget = left;
        match self {
            Value::Array(values) | Value::Struct(values) => values.iter().all(|value| value.fits(budget)),
            Value::Map(entries) => entries
                .iter()
                .all(|(key, value)| key.fits(budget) && value.fits(budget)),
            _ => true,
        }
    }

    /// A number as a double; `None` for other values.
    pub(crate) fn as_double(&self) -> Option<f64> {
        use bigdecimal::ToPrimitive;
        match self {
            Value::Integer(number) => Some(f64::from(*number)),
            Value::BigInt(number) => Some(*number as f64),
            Value::Double(number) => Some(*number),
            Value::Decimal(number) => number.to_f64(),
            _ => None,
        }
    }

    /// A whole number, a date, a time or a timestamp as 64 bits.
    pub(crate) fn as_i64(&self) -> Option<i64> {
        match self {
            Value::Integer(number) | Value::Date(number) | Value::Time(number) => Some(i64::from(*number)),
            Value::BigInt(number) | Value::Timestamp(number) => Some(*number),
            _ => None,
        }
    }

    pub(crate) fn as_text(&self) -> Option<&str> {
        match self {
            Value::Text(text) => Some(text),
            _ => None,
        }
    }

    fn rank(&self) -> u8 {
        match self {
            Value::Null => 0,
            Value::Boolean(_) => 1,
            Value::Integer(_) | Value::BigInt(_) | Value::Double(_) | Value::Decimal(_) => 2,
            Value::Text(_) => 3,
            Value::Bytes(_) => 4,
            Value::Date(_) | Value::Time(_) | Value::Timestamp(_) => 5,
            Value::Array(_) => 6,
            Value::Map(_) => 7,
            Value::Struct(_) => 8,
        }
    }

    fn as_decimal(&self) -> Option<BigDecimal> {
        match self {
            Value::Integer(number) => Some(BigDecimal::from(*number)),
            Value::BigInt(number) => Some(BigDecimal::from(*number)),
            Value::Decimal(number) => Some(BigDecimal::clone(number)),
            Value::Double(number) => decimal_from_double(*number),
            _ => None,
        }
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Value) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Value {}

impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Value) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Numbers are compared by value, whatever their type. NULL comes first.
impl Ord for Value {
    fn cmp(&self, other: &Value) -> Ordering {
        match (self, other) {
            (Value::Boolean(a), Value::Boolean(b)) => a.cmp(b),
            (Value::Integer(a), Value::Integer(b)) => a.cmp(b),
            (Value::Double(a), Value::Double(b)) => a.total_cmp(b),
            (Value::Decimal(a), Value::Decimal(b)) => a.cmp(b),
            (Value::Text(a), Value::Text(b)) => a.cmp(b),
            (Value::Bytes(a), Value::Bytes(b)) => a.cmp(b),
            (Value::Array(a), Value::Array(b)) | (Value::Struct(a), Value::Struct(b)) => a.cmp(b),
            (Value::Map(a), Value::Map(b)) => a.cmp(b),
            (Value::Date(days), Value::Timestamp(at)) => {
                (i64::from(*days) * klamm_formats::time::DAY_MS).cmp(at)
            }
            (Value::Timestamp(at), Value::Date(days)) => {
                at.cmp(&(i64::from(*days) * klamm_formats::time::DAY_MS))
            }
            _ if self.rank() != other.rank() => self.rank().cmp(&other.rank()),
            _ => match (self.as_i64(), other.as_i64()) {
                (Some(a), Some(b)) => a.cmp(&b),
                _ => self.cmp_numbers(other),
            },
        }
    }
}

impl Value {
    fn cmp_numbers(&self, other: &Value) -> Ordering {
        match (self.as_decimal(), other.as_decimal()) {
            (Some(a), Some(b)) => a.cmp(&b),
            // Infinity and NaN have no decimal.
            _ => {
                let (a, b) = (self.as_double().unwrap_or(0.0), other.as_double().unwrap_or(0.0));
                a.total_cmp(&b)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_compare_by_worth_whatever_their_type() {
        let decimal = |text: &str| Value::decimal(text.parse().unwrap());
        let equal = [
            (Value::Integer(2), Value::BigInt(2)),
            (Value::Double(1.1), decimal("1.10")),
            (Value::BigInt(3), decimal("3.00")),
            (Value::Date(1), Value::Timestamp(86_400_000)),
        ];
        for (a, b) in equal {
            assert_eq!(a, b);
        }
        assert!(Value::Double(f64::INFINITY) > Value::BigInt(i64::MAX));
        assert!(Value::BigInt(i64::MAX) > Value::Double(9e18));
        assert!(Value::Null < Value::Boolean(false));
    }
}
