//! [`Type`]: the type of a column or expression, printed like in ksqlDB.

use std::fmt::{self, Display, Formatter};
use std::sync::Arc;

/// The highest precision of a decimal. ksqlDB has no limit; this one keeps arithmetic cheap.
pub(crate) const PRECISION_MAX: u32 = 1000;

/// The maximum number of nodes in a type's tree. Each level of nested structs can multiply the number, both in an
/// expression and in a schema.
pub(crate) const TYPE_NODES_MAX: usize = 10_000;

/// An SQL type.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) enum Type {
    Boolean,
    /// 32 bits.
    Integer,
    /// 64 bits.
    BigInt,
    Double,
    Decimal(DecimalDigits),
    String,
    Bytes,
    /// Days.
    Date,
    /// Milliseconds of a day.
    Time,
    /// Milliseconds since 1970, without a zone.
    Timestamp,
    Array(Box<Type>),
    Map(Box<Type>, Box<Type>),
    Struct(Arc<[Field]>),
}

/// The precision and scale of a decimal: all digits, and those after the point.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct DecimalDigits {
    pub precision: u32,
    pub scale: u32,
}

impl DecimalDigits {
    pub(crate) const fn new(precision: u32, scale: u32) -> DecimalDigits {
        DecimalDigits { precision, scale }
    }

    /// Returns a precision and scale that can hold every value of both.
    pub(crate) fn common(self, other: DecimalDigits) -> DecimalDigits {
        let scale = self.scale.max(other.scale);
        let whole = (self.precision - self.scale).max(other.precision - other.scale);
        DecimalDigits::new(whole + scale, scale)
    }
}

/// A field of a struct.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Field {
    pub name: String,
    pub ty: Type,
}

impl Type {
    pub(crate) fn array(element: Type) -> Type {
        Type::Array(Box::new(element))
    }

    pub(crate) fn map(key: Type, value: Type) -> Type {
        Type::Map(Box::new(key), Box::new(value))
    }

    pub(crate) fn structure(fields: impl IntoIterator<Item = (String, Type)>) -> Type {
        let fields = fields.into_iter().map(|(name, ty)| Field { name, ty });
        Type::Struct(fields.collect())
    }

    pub(crate) fn is_number(&self) -> bool {
        matches!(
            self,
            Type::Integer | Type::BigInt | Type::Double | Type::Decimal(_)
        )
    }

    /// The digits that every value of a numeric type fits into.
    pub(crate) fn digits(&self) -> Option<DecimalDigits> {
        match self {
            Type::Integer => Some(DecimalDigits::new(10, 0)),
            Type::BigInt => Some(DecimalDigits::new(19, 0)),
            Type::Decimal(digits) => Some(*digits),
            _ => None,
        }
    }

    /// The narrowest numeric type for every value of both: INTEGER, BIGINT, DECIMAL, DOUBLE.
    pub(crate) fn common_number(&self, other: &Type) -> Option<Type> {
        match (self, other) {
            (a, b) if !a.is_number() || !b.is_number() => None,
            (a, b) if a == b => Some(a.clone()),
            (Type::Double, _) | (_, Type::Double) => Some(Type::Double),
            (Type::Integer, Type::BigInt) | (Type::BigInt, Type::Integer) => Some(Type::BigInt),
            (a, b) => Some(Type::Decimal(a.digits()?.common(b.digits()?))),
        }
    }

    /// The name without parameters in brackets, for errors about formats.
    pub(crate) fn base_name(&self) -> &'static str {
        match self {
            Type::Boolean => "BOOLEAN",
            Type::Integer => "INTEGER",
            Type::BigInt => "BIGINT",
            Type::Double => "DOUBLE",
            Type::Decimal(_) => "DECIMAL",
            Type::String => "STRING",
            Type::Bytes => "BYTES",
            Type::Date => "DATE",
            Type::Time => "TIME",
            Type::Timestamp => "TIMESTAMP",
            Type::Array(_) => "ARRAY",
            Type::Map(..) => "MAP",
            Type::Struct(_) => "STRUCT",
        }
    }

    /// Subtracts the number of nodes in the type's tree from `left`. Returns `false` if the type has more than that.
    pub(crate) fn fits(&self, left: &mut usize) -> bool {
        let Some(rest) = left.checked_sub(1) else {
            return false;
        };
        *left = rest;
        match self {
            Type::Array(element) => element.fits(left),
            Type::Map(key, value) => key.fits(left) && value.fits(left),
            Type::Struct(fields) => fields.iter().all(|field| field.ty.fits(left)),
            _ => true,
        }
    }

    /// The same type with the names of all fields in upper case.
    pub(crate) fn in_upper_case(&self) -> Type {
        match self {
            Type::Array(element) => Type::array(element.in_upper_case()),
            Type::Map(key, value) => Type::map(key.in_upper_case(), value.in_upper_case()),
            Type::Struct(fields) => {
                let upper = |field: &Field| (field.name.to_uppercase(), field.ty.in_upper_case());
                Type::structure(fields.iter().map(upper))
            }
            simple => simple.clone(),
        }
    }

    /// Whether it contains a map, at any depth.
    pub(crate) fn has_map(&self) -> bool {
        match self {
            Type::Map(..) => true,
            Type::Array(element) => element.has_map(),
            Type::Struct(fields) => fields.iter().any(|field| field.ty.has_map()),
            _ => false,
        }
    }
}

impl Display for Type {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Type::Decimal(DecimalDigits { precision, scale }) => write!(out, "DECIMAL({precision}, {scale})"),
            Type::Array(element) => write!(out, "ARRAY<{element}>"),
            Type::Map(key, value) => write!(out, "MAP<{key}, {value}>"),
            Type::Struct(fields) => {
                out.write_str("STRUCT<")?;
                for (i, field) in fields.iter().enumerate() {
                    let comma = if i > 0 { ", " } else { "" };
                    write!(out, "{comma}`{}` {}", field.name.replace('`', "``"), field.ty)?;
                }
                out.write_str(">")
            }
            simple => out.write_str(simple.base_name()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_common_number_holds_every_value_of_both() {
        let decimal = |precision, scale| Type::Decimal(DecimalDigits::new(precision, scale));
        let cases = [
            (Type::Integer, Type::BigInt, Some(Type::BigInt)),
            (Type::Integer, decimal(4, 2), Some(decimal(12, 2))),
            (decimal(4, 3), decimal(4, 1), Some(decimal(6, 3))),
            (decimal(4, 3), Type::Double, Some(Type::Double)),
            (Type::Integer, Type::String, None),
        ];
        for (a, b, common) in cases {
            assert_eq!(a.common_number(&b), common, "{a} and {b}");
            assert_eq!(b.common_number(&a), common, "{b} and {a}");
        }
    }

    #[test]
    fn types_are_written_as_ksqldb_writes_them() {
        let fields = [
            ("A".to_owned(), Type::Decimal(DecimalDigits::new(4, 2))),
            (
                "b".to_owned(),
                Type::map(Type::String, Type::array(Type::Integer)),
            ),
        ];
        assert_eq!(
            Type::structure(fields).to_string(),
            "STRUCT<`A` DECIMAL(4, 2), `b` MAP<STRING, ARRAY<INTEGER>>>"
        );
    }
}
