//! Prints expressions like ksqlDB does in errors and descriptions.

use std::fmt::{self, Display, Formatter};

use super::ast::{ArithmeticOperator, ColumnName, Comparison, Expression, TimeUnit, TypeName};
use super::parser::is_reserved;
use crate::value::double_text;

/// Whether a name needs no quotes.
pub(crate) fn is_plain_identifier(name: &str) -> bool {
    let begins = name.starts_with(|c: char| c.is_ascii_uppercase() || c == '_');
    begins
        && name
            .chars()
            .all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_')
        && !is_reserved(name)
}

/// A name, with back-quotes if it needs them.
pub(crate) fn quoted(name: &str) -> String {
    if is_plain_identifier(name) {
        name.to_owned()
    } else {
        format!("`{}`", name.replace('`', "``"))
    }
}

impl Display for ColumnName {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        if let Some(source) = &self.source {
            write!(out, "{}.", quoted(source))?;
        }
        out.write_str(&quoted(&self.name))
    }
}

impl Display for Comparison {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Comparison::Equal => "=",
            Comparison::NotEqual => "<>",
            Comparison::Less => "<",
            Comparison::LessOrEqual => "<=",
            Comparison::Greater => ">",
            Comparison::GreaterOrEqual => ">=",
            Comparison::Distinct => "IS DISTINCT FROM",
            Comparison::NotDistinct => "IS NOT DISTINCT FROM",
        })
    }
}

impl Comparison {
    /// The name in error messages about types.
    pub(crate) fn long_name(self) -> &'static str {
        match self {
            Comparison::Equal => "EQUAL",
            Comparison::NotEqual => "NOT_EQUAL",
            Comparison::Less => "LESS_THAN",
            Comparison::LessOrEqual => "LESS_THAN_OR_EQUAL",
            Comparison::Greater => "GREATER_THAN",
            Comparison::GreaterOrEqual => "GREATER_THAN_OR_EQUAL",
            Comparison::Distinct => "IS_DISTINCT_FROM",
            Comparison::NotDistinct => "IS_NOT_DISTINCT_FROM",
        }
    }
}

impl Display for ArithmeticOperator {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            ArithmeticOperator::Add => "+",
            ArithmeticOperator::Subtract => "-",
            ArithmeticOperator::Multiply => "*",
            ArithmeticOperator::Divide => "/",
            ArithmeticOperator::Modulus => "%",
        })
    }
}

impl Display for TimeUnit {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            TimeUnit::Milliseconds => "MILLISECONDS",
            TimeUnit::Seconds => "SECONDS",
            TimeUnit::Minutes => "MINUTES",
            TimeUnit::Hours => "HOURS",
            TimeUnit::Days => "DAYS",
        })
    }
}

impl Display for TypeName {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self {
            TypeName::Known(ty) => write!(out, "{ty}"),
            TypeName::Custom(name, _) => out.write_str(&quoted(name)),
            TypeName::Array(element) => write!(out, "ARRAY<{element}>"),
            TypeName::Map(key, value) => write!(out, "MAP<{key}, {value}>"),
            TypeName::Struct(fields) => {
                let fields = fields.iter().map(|(name, ty)| format!("{} {ty}", quoted(name)));
                write!(out, "STRUCT<{}>", list(fields))
            }
        }
    }
}

fn list(parts: impl IntoIterator<Item = impl Display>) -> String {
    let parts: Vec<_> = parts.into_iter().map(|part| part.to_string()).collect();
    parts.join(", ")
}

fn text(value: &str) -> String {
    format!("'{}'", value.replace('\'', "''"))
}

impl Display for Expression {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Expression::Null => out.write_str("null"),
            Expression::Boolean(value) => write!(out, "{value}"),
            Expression::Integer(value) => write!(out, "{value}"),
            Expression::BigInt(value) => write!(out, "{value}"),
            // With an exponent; otherwise it would be a decimal.
            Expression::Double(value) => match double_text(*value) {
                text if text.contains('E') || !value.is_finite() => out.write_str(&text),
                text => write!(out, "{text}E0"),
            },
            Expression::Decimal(value) => out.write_str(&value.to_plain_string()),
            Expression::Text(value) => out.write_str(&text(value)),
            Expression::Column(column) => write!(out, "{column}"),
            Expression::Field(base, name) => write!(out, "{base}->{}", quoted(name)),
            Expression::Subscript(base, index) => write!(out, "{base}[{index}]"),
            Expression::Negate(inner) => write!(out, "-{inner}"),
            Expression::Plus(inner) => write!(out, "+{inner}"),
            Expression::Arithmetic(operator, a, b) => write!(out, "({a} {operator} {b})"),
            Expression::Compare(comparison, a, b) => write!(out, "({a} {comparison} {b})"),
            Expression::And(a, b) => write!(out, "({a} AND {b})"),
            Expression::Or(a, b) => write!(out, "({a} OR {b})"),
            Expression::Not(inner) => write!(out, "(NOT {inner})"),
            Expression::IsNull(inner) => write!(out, "({inner} IS NULL)"),
            Expression::IsNotNull(inner) => write!(out, "({inner} IS NOT NULL)"),
            Expression::Between(value, low, high) => write!(out, "({value} BETWEEN {low} AND {high})"),
            Expression::In(value, members) => write!(out, "({value} IN ({}))", list(members)),
            Expression::Like {
                value,
                pattern,
                escape,
            } => {
                write!(out, "({value} LIKE {pattern}")?;
                if let Some(escape) = escape {
                    write!(out, " ESCAPE {}", text(&escape.to_string()))?;
                }
                out.write_str(")")
            }
            Expression::Case { whens, otherwise } => {
                out.write_str("(CASE")?;
                for (when, then) in whens {
                    write!(out, " WHEN {when} THEN {then}")?;
                }
                if let Some(otherwise) = otherwise {
                    write!(out, " ELSE {otherwise}")?;
                }
                out.write_str(" END)")
            }
            Expression::Cast(inner, ty) => write!(out, "CAST({inner} AS {ty})"),
            Expression::Call(call) => write!(out, "{}({})", call.function, list(&call.arguments)),
            Expression::Array(elements) => write!(out, "ARRAY[{}]", list(elements)),
            Expression::Map(entries) => {
                let entries = entries.iter().map(|(key, value)| format!("{key}:={value}"));
                write!(out, "MAP({})", list(entries))
            }
            Expression::Struct(fields) => {
                let fields = fields
                    .iter()
                    .map(|(name, value)| format!("{}:={value}", quoted(name)));
                write!(out, "STRUCT({})", list(fields))
            }
            Expression::Lambda { parameters, body } => match &parameters[..] {
                [one] => write!(out, "{} => {body}", quoted(one)),
                many => {
                    let names = many.iter().map(|name| quoted(name));
                    write!(out, "({}) => {body}", list(names))
                }
            },
            Expression::Unit(unit) => write!(out, "{unit}"),
            Expression::TemporalLiteral(ty, value) => write!(out, "{ty} {}", text(value)),
        }
    }
}
