//! Finds the common type of several expressions, and coerces them to it. Literals are converted more freely than
//! columns: '10' can be a number, and a number can be text.

use klamm_formats::time;

use super::CompiledExpr;
use super::check::{CheckError, TypeChecker, TypedExpr};
use crate::language::Expression;
use crate::types::{DecimalDigits, Type};
use crate::value::{Value, cast, decimal_from_text};

type Result<T> = std::result::Result<T, CheckError>;

fn invalid(text: &str, ty: &Type) -> CheckError {
    CheckError::Invalid(format!(
        "invalid input syntax for type {}: \"{text}\".",
        ty.base_name()
    ))
}

/// Parses text as a value of another type.
///
/// # Errors
/// If it is no valid value.
pub(crate) fn parse_literal(text: &str, ty: &Type) -> Result<Value> {
    let value = match ty {
        Type::Boolean => {
            let lower = text.to_lowercase();
            let yes = !lower.is_empty() && ("true".starts_with(&lower) || "yes".starts_with(&lower));
            let no = !lower.is_empty() && ("false".starts_with(&lower) || "no".starts_with(&lower));
            (yes || no).then_some(Value::Boolean(yes))
        }
        Type::Date => time::parse_date(text).map(Value::Date),
        Type::Time => time::parse_time(text).map(Value::Time),
        Type::Timestamp => time::parse_timestamp(text).map(Value::Timestamp),
        _ => cast(&Value::text(text), &Type::String, ty).ok(),
    };
    value.ok_or_else(|| invalid(text, ty))
}

/// The narrowest numeric type for a text.
fn number_type(text: &str, target: &Type) -> Result<Type> {
    if text.parse::<i32>().is_ok() {
        return Ok(Type::Integer);
    }
    if text.parse::<i64>().is_ok() {
        return Ok(Type::BigInt);
    }
    if text.contains(['e', 'E']) && text.parse::<f64>().is_ok() {
        return Ok(Type::Double);
    }
    let decimal = decimal_from_text(text).ok_or_else(|| invalid(text, target))?;
    let (digits, scale) = decimal.as_bigint_and_exponent();
    let scale = u32::try_from(scale.max(0)).unwrap_or(0);
    let precision = u32::try_from(digits.to_string().trim_start_matches('-').len()).unwrap_or(u32::MAX);
    Ok(Type::Decimal(DecimalDigits::new(
        precision.max(scale).max(1),
        scale,
    )))
}

impl TypeChecker<'_> {
    /// Returns the common type of all expressions, and each expression compiled with a conversion to that type. There
    /// is no type if all are NULL.
    ///
    /// # Errors
    /// Names the first expression that is incompatible with the preceding ones.
    pub(crate) fn common(
        &mut self,
        expressions: &[&Expression],
    ) -> Result<(Option<Type>, Vec<CompiledExpr>)> {
        let mut common: Option<Type> = None;
        for expression in expressions {
            let Some(ty) = self.check(expression)?.ty else {
                continue;
            };
            common = Some(match common {
                None => ty,
                Some(common) => self.merge_types(&common, expression, &ty)?,
            });
        }
        let Some(ty) = common else {
            return Ok((
                None,
                expressions
                    .iter()
                    .map(|_| CompiledExpr::Constant(Value::Null))
                    .collect(),
            ));
        };
        let codes = expressions
            .iter()
            .map(|expression| self.check_as(expression, &ty));
        let codes = codes.collect::<Result<_>>()?;
        Ok((Some(ty), codes))
    }

    /// The common type of the expressions so far and one more.
    fn merge_types(&mut self, known: &Type, expression: &Expression, ty: &Type) -> Result<Type> {
        let refused = || {
            CheckError::NoCommonType(format!(
                "operator does not exist: {known} = {ty} ({expression})\nHint: You might need to add explicit type casts."
            ))
        };
        if known == ty {
            return Ok(known.clone());
        }
        if let Some(common) = known.common_number(ty) {
            return Ok(common);
        }
        match (known, expression) {
            (Type::String, literal) if literal.is_literal() => Ok(Type::String),
            (number, Expression::Text(text)) if number.is_number() => {
                let found = number_type(text, number)?;
                number.common_number(&found).ok_or_else(refused)
            }
            (Type::Boolean | Type::Date | Type::Time | Type::Timestamp, Expression::Text(text)) => {
                parse_literal(text, known).map(|_| known.clone())
            }
            (Type::Array(element), Expression::Array(elements)) => {
                let mut common = (**element).clone();
                for inner in elements {
                    common = self.merge_element_types(&common, inner, &refused)?;
                }
                Ok(Type::array(common))
            }
            (Type::Map(key, value), Expression::Map(entries)) => {
                let (mut common_key, mut common_value) = ((**key).clone(), (**value).clone());
                for (key, value) in entries {
                    common_key = self.merge_element_types(&common_key, key, &refused)?;
                    common_value = self.merge_element_types(&common_value, value, &refused)?;
                }
                Ok(Type::map(common_key, common_value))
            }
            (Type::Struct(fields), Expression::Struct(given)) => {
                let mut common: Vec<_> = fields
                    .iter()
                    .map(|field| (field.name.clone(), field.ty.clone()))
                    .collect();
                for (name, value) in given {
                    match common.iter().position(|(known, _)| known == name) {
                        Some(at) => {
                            common[at].1 = self.merge_element_types(&common[at].1, value, &refused)?
                        }
                        None => {
                            let ty = self.check(value)?.ty.ok_or_else(refused)?;
                            common.push((name.clone(), ty));
                        }
                    }
                }
                Ok(Type::structure(common))
            }
            _ => widen(known, ty).ok_or_else(refused),
        }
    }

    /// Merges the type of an element in an array, map or struct constructor. An error names the whole constructor.
    fn merge_element_types(
        &mut self,
        known: &Type,
        part: &Expression,
        refused: &dyn Fn() -> CheckError,
    ) -> Result<Type> {
        let Some(ty) = self.check(part)?.ty else {
            return Ok(known.clone());
        };
        self.merge_types(known, part, &ty).map_err(|error| match error {
            CheckError::NoCommonType(_) => refused(),
            other => other,
        })
    }

    /// Compiles an expression and converts it to a type.
    ///
    /// # Errors
    /// Fails if the expression cannot be converted.
    pub(crate) fn check_as(&mut self, expression: &Expression, ty: &Type) -> Result<CompiledExpr> {
        match (expression, ty) {
            (Expression::Text(text), ty) if *ty != Type::String => {
                Ok(CompiledExpr::Constant(parse_literal(text, ty)?))
            }
            (literal, Type::String) if literal.is_literal() && !matches!(literal, Expression::Text(_)) => {
                Ok(CompiledExpr::Constant(Value::text(literal.to_string())))
            }
            (Expression::Array(elements), Type::Array(element)) => {
                let codes = elements.iter().map(|inner| self.check_as(inner, element));
                Ok(CompiledExpr::Array(codes.collect::<Result<_>>()?))
            }
            (Expression::Map(entries), Type::Map(key_type, value_type)) => {
                let entries = entries.iter().map(|(key, value)| {
                    Ok((self.check_as(key, key_type)?, self.check_as(value, value_type)?))
                });
                Ok(CompiledExpr::Map(entries.collect::<Result<_>>()?))
            }
            (Expression::Struct(given), Type::Struct(fields)) => {
                let fields = fields.iter().map(|field| {
                    let value = given.iter().find(|(name, _)| *name == field.name);
                    value.map_or(Ok(CompiledExpr::Constant(Value::Null)), |(_, value)| {
                        self.check_as(value, &field.ty)
                    })
                });
                Ok(CompiledExpr::Struct(fields.collect::<Result<_>>()?))
            }
            _ => {
                let TypedExpr { code, ty: found } = self.check(expression)?;
                Ok(match found {
                    Some(found) if found != *ty => {
                        CompiledExpr::Cast(Box::new(code), Box::new((found, ty.clone())))
                    }
                    _ => code,
                })
            }
        }
    }
}

/// Returns a type that can hold the values of both types, if they differ only in their numeric types.
fn widen(a: &Type, b: &Type) -> Option<Type> {
    match (a, b) {
        (a, b) if a == b => Some(a.clone()),
        (Type::Array(a), Type::Array(b)) => Some(Type::array(widen(a, b)?)),
        (Type::Map(key_a, value_a), Type::Map(key_b, value_b)) => {
            Some(Type::map(widen(key_a, key_b)?, widen(value_a, value_b)?))
        }
        (Type::Struct(a), Type::Struct(b)) => {
            let mut fields: Vec<_> = a
                .iter()
                .map(|field| (field.name.clone(), field.ty.clone()))
                .collect();
            for field in &**b {
                match fields.iter().position(|(name, _)| *name == field.name) {
                    Some(at) => fields[at].1 = widen(&fields[at].1, &field.ty)?,
                    None => fields.push((field.name.clone(), field.ty.clone())),
                }
            }
            Some(Type::structure(fields))
        }
        _ => a.common_number(b),
    }
}
