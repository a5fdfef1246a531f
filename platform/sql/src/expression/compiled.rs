//! [`CompiledExpr`]: an expression whose columns and types are resolved, and its evaluation.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use bigdecimal::{BigDecimal, Zero};

use super::{EvalContext, EvalError};
use crate::function::{Implementation, ScalarOverload, ValueBudget};
use crate::language::{ArithmeticOperator, Comparison};
use crate::types::Type;
use crate::value::{Value, cast, decimal_from_double, round_half_up};

/// The work that one decimal operation is charged, in steps.
const DECIMAL_STEPS: usize = 2000;

/// The maximum size of a decimal operation's result, which allows about 2,500 digits. REDUCE could otherwise double the
/// digits for each element.
const DECIMAL_BYTES_MAX: usize = 8 << 10;

/// The inputs for evaluating an expression.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EvalFrame<'a> {
    pub row: &'a [Value],
    /// The parameters of surrounding lambdas, outermost first.
    pub parameters: &'a [Value],
    pub context: &'a EvalContext,
}

#[derive(Clone, Debug)]
pub(crate) enum CompiledExpr {
    Constant(Value),
    Column(usize),
    Parameter(usize),
    /// A field, by its index in the struct.
    Field(Box<CompiledExpr>, usize),
    Element(Box<CompiledExpr>, Box<CompiledExpr>),
    Entry(Box<CompiledExpr>, Box<CompiledExpr>),
    Negate(Box<CompiledExpr>),
    /// Both sides have the result's type; for a decimal, they may be any numbers.
    Arithmetic(ArithmeticOperator, Type, Box<CompiledExpr>, Box<CompiledExpr>),
    Compare(Comparison, Box<CompiledExpr>, Box<CompiledExpr>),
    And(Box<CompiledExpr>, Box<CompiledExpr>),
    Or(Box<CompiledExpr>, Box<CompiledExpr>),
    Not(Box<CompiledExpr>),
    IsNull(Box<CompiledExpr>),
    In(Box<CompiledExpr>, Vec<CompiledExpr>),
    Like(Box<CompiledExpr>, Box<CompiledExpr>, Option<char>),
    Case(Vec<(CompiledExpr, CompiledExpr)>, Option<Box<CompiledExpr>>),
    Cast(Box<CompiledExpr>, Box<(Type, Type)>),
    Call(&'static ScalarOverload, Vec<CompiledExpr>, Arc<[Type]>),
    /// The body of a lambda; only functions can run it.
    Lambda(Box<CompiledExpr>),
    Array(Vec<CompiledExpr>),
    Map(Vec<(CompiledExpr, CompiledExpr)>),
    Struct(Vec<CompiledExpr>),
    /// The result of an aggregate or table function; planning replaces it by a column.
    Deferred(usize),
}

impl PartialEq for CompiledExpr {
    fn eq(&self, other: &CompiledExpr) -> bool {
        let same = |a: &[CompiledExpr], b: &[CompiledExpr]| a == b;
        match (self, other) {
            (CompiledExpr::Constant(a), CompiledExpr::Constant(b)) => a == b,
            (CompiledExpr::Column(a), CompiledExpr::Column(b))
            | (CompiledExpr::Parameter(a), CompiledExpr::Parameter(b))
            | (CompiledExpr::Deferred(a), CompiledExpr::Deferred(b)) => a == b,
            (CompiledExpr::Field(a, x), CompiledExpr::Field(b, y)) => x == y && a == b,
            (CompiledExpr::Element(a, x), CompiledExpr::Element(b, y))
            | (CompiledExpr::Entry(a, x), CompiledExpr::Entry(b, y)) => a == b && x == y,
            (CompiledExpr::Negate(a), CompiledExpr::Negate(b))
            | (CompiledExpr::Not(a), CompiledExpr::Not(b))
            | (CompiledExpr::IsNull(a), CompiledExpr::IsNull(b))
            | (CompiledExpr::Lambda(a), CompiledExpr::Lambda(b)) => a == b,
            (CompiledExpr::Arithmetic(o, _, a, x), CompiledExpr::Arithmetic(p, _, b, y)) => {
                o == p && a == b && x == y
            }
            (CompiledExpr::Compare(o, a, x), CompiledExpr::Compare(p, b, y)) => o == p && a == b && x == y,
            (CompiledExpr::And(a, x), CompiledExpr::And(b, y))
            | (CompiledExpr::Or(a, x), CompiledExpr::Or(b, y)) => a == b && x == y,
            (CompiledExpr::In(a, x), CompiledExpr::In(b, y)) => a == b && x == y,
            (CompiledExpr::Like(a, x, e), CompiledExpr::Like(b, y, f)) => a == b && x == y && e == f,
            (CompiledExpr::Case(a, x), CompiledExpr::Case(b, y)) => a == b && x == y,
            (CompiledExpr::Cast(a, t), CompiledExpr::Cast(b, u)) => a == b && t == u,
            (CompiledExpr::Call(f, a, _), CompiledExpr::Call(g, b, _)) => std::ptr::eq(*f, *g) && same(a, b),
            (CompiledExpr::Array(a), CompiledExpr::Array(b))
            | (CompiledExpr::Struct(a), CompiledExpr::Struct(b)) => same(a, b),
            (CompiledExpr::Map(a), CompiledExpr::Map(b)) => a == b,
            _ => false,
        }
    }
}

type EvalResult<'a> = Result<Cow<'a, Value>, EvalError>;

impl CompiledExpr {
    /// Evaluates the expression for a row.
    ///
    /// # Errors
    /// Returns an [`EvalError`] if the expression has no value, for example after a division by zero.
    #[inline]
    pub(crate) fn run<'a>(&'a self, frame: &EvalFrame<'a>) -> EvalResult<'a> {
        match self {
            // The commonest expression needs no call.
            CompiledExpr::Column(at) => Ok(Cow::Borrowed(&frame.row[*at])),
            _ => self.compute(frame),
        }
    }

    fn compute<'a>(&'a self, frame: &EvalFrame<'a>) -> EvalResult<'a> {
        Ok(Cow::Owned(match self {
            CompiledExpr::Constant(value) => return Ok(Cow::Borrowed(value)),
            CompiledExpr::Column(at) => return Ok(Cow::Borrowed(&frame.row[*at])),
            CompiledExpr::Parameter(at) => return Ok(Cow::Borrowed(&frame.parameters[*at])),
            CompiledExpr::Field(base, at) => match &*base.run(frame)? {
                Value::Struct(fields) => fields.get(*at).cloned().unwrap_or_default(),
                _ => Value::Null,
            },
            CompiledExpr::Element(base, index) => element(&*base.run(frame)?, &*index.run(frame)?)?,
            CompiledExpr::Entry(base, key) => match &*base.run(frame)? {
                Value::Map(entries) => entries.get(&*key.run(frame)?).cloned().unwrap_or_default(),
                _ => Value::Null,
            },
            CompiledExpr::Negate(inner) => negate(&*inner.run(frame)?)?,
            CompiledExpr::Arithmetic(operator, ty, a, b) => {
                if matches!(ty, Type::Decimal(_)) {
                    frame.context.work(DECIMAL_STEPS)?;
                }
                check_size(
                    arithmetic(*operator, ty, &*a.run(frame)?, &*b.run(frame)?)?,
                    frame,
                )?
            }
            CompiledExpr::Compare(comparison, a, b) => {
                let (a, b) = (a.run(frame)?, b.run(frame)?);
                frame.context.charge_value(&a)?;
                Value::Boolean(compare(*comparison, &a, &b))
            }
            CompiledExpr::And(a, b) => Value::Boolean(a.holds(frame)? && b.holds(frame)?),
            CompiledExpr::Or(a, b) => Value::Boolean(a.holds(frame)? || b.holds(frame)?),
            CompiledExpr::Not(inner) => match &*inner.run(frame)? {
                Value::Boolean(value) => Value::Boolean(!value),
                _ => Value::Null,
            },
            CompiledExpr::IsNull(inner) => Value::Boolean(inner.run(frame)?.is_null()),
            CompiledExpr::In(value, members) => {
                let value = value.run(frame)?;
                let mut found = false;
                for member in members {
                    frame.context.charge_value(&value)?;
                    found = found || compare(Comparison::Equal, &value, &*member.run(frame)?);
                }
                Value::Boolean(found)
            }
            CompiledExpr::Like(value, pattern, escape) => {
                let (value, pattern) = (value.run(frame)?, pattern.run(frame)?);
                match (value.as_text(), pattern.as_text()) {
                    (Some(value), Some(pattern)) => {
                        frame.context.work(value.len().saturating_mul(pattern.len()))?;
                        Value::Boolean(like(value, pattern, *escape))
                    }
                    _ => Value::Boolean(false),
                }
            }
            CompiledExpr::Case(whens, otherwise) => {
                for (when, then) in whens {
                    if when.holds(frame)? {
                        return then.run(frame);
                    }
                }
                match otherwise {
                    Some(otherwise) => return otherwise.run(frame),
                    None => Value::Null,
                }
            }
            CompiledExpr::Cast(inner, types) => {
                let outcome = cast(&*inner.run(frame)?, &types.0, &types.1);
                null_on_error(outcome.and_then(|value| check_size(value, frame)), frame)
            }
            CompiledExpr::Call(form, arguments, types) => {
                let outcome = call(form, arguments, types, frame);
                null_on_error(outcome.and_then(|value| check_size(value, frame)), frame)
            }
            CompiledExpr::Lambda(_) | CompiledExpr::Deferred(_) => {
                return Err("no value of its own".to_owned());
            }
            CompiledExpr::Array(elements) => Value::Array(evaluate_all(elements, frame)?.into()),
            CompiledExpr::Struct(fields) => Value::Struct(evaluate_all(fields, frame)?.into()),
            CompiledExpr::Map(entries) => {
                let (mut map, mut budget) = (BTreeMap::new(), ValueBudget::new());
                for (key, value) in entries {
                    let key = match &*key.run(frame)? {
                        // The same text as in Java.
                        Value::Null => Value::text("null"),
                        key => key.clone(),
                    };
                    map.insert(budget.take(key)?, budget.take(value.run(frame)?.into_owned())?);
                }
                Value::Map(Arc::new(map))
            }
        }))
    }

    /// Returns a copy with subexpressions replaced. `replace` is called for each subexpression, outer ones first, and
    /// may return a replacement.
    ///
    /// # Errors
    /// Returns the first error of `replace`.
    pub(crate) fn replaced<E>(
        &self,
        replace: &mut dyn FnMut(&CompiledExpr) -> Result<Option<CompiledExpr>, E>,
    ) -> Result<CompiledExpr, E> {
        if let Some(found) = replace(self)? {
            return Ok(found);
        }
        let mut one = |code: &CompiledExpr| code.replaced(replace);
        let boxed = |code: Result<CompiledExpr, E>| code.map(Box::new);
        Ok(match self {
            CompiledExpr::Constant(_)
            | CompiledExpr::Column(_)
            | CompiledExpr::Parameter(_)
            | CompiledExpr::Deferred(_) => self.clone(),
            CompiledExpr::Field(a, index) => CompiledExpr::Field(boxed(one(a))?, *index),
            CompiledExpr::Element(a, b) => CompiledExpr::Element(boxed(one(a))?, boxed(one(b))?),
            CompiledExpr::Entry(a, b) => CompiledExpr::Entry(boxed(one(a))?, boxed(one(b))?),
            CompiledExpr::Negate(a) => CompiledExpr::Negate(boxed(one(a))?),
            CompiledExpr::Arithmetic(operator, ty, a, b) => {
                CompiledExpr::Arithmetic(*operator, ty.clone(), boxed(one(a))?, boxed(one(b))?)
            }
            CompiledExpr::Compare(comparison, a, b) => {
                CompiledExpr::Compare(*comparison, boxed(one(a))?, boxed(one(b))?)
            }
            CompiledExpr::And(a, b) => CompiledExpr::And(boxed(one(a))?, boxed(one(b))?),
            CompiledExpr::Or(a, b) => CompiledExpr::Or(boxed(one(a))?, boxed(one(b))?),
            CompiledExpr::Not(a) => CompiledExpr::Not(boxed(one(a))?),
            CompiledExpr::IsNull(a) => CompiledExpr::IsNull(boxed(one(a))?),
            CompiledExpr::In(a, members) => {
                CompiledExpr::In(boxed(one(a))?, members.iter().map(one).collect::<Result<_, E>>()?)
            }
            CompiledExpr::Like(a, b, escape) => CompiledExpr::Like(boxed(one(a))?, boxed(one(b))?, *escape),
            CompiledExpr::Case(whens, otherwise) => {
                let whens = whens.iter().map(|(when, then)| Ok((one(when)?, one(then)?)));
                let whens = whens.collect::<Result<_, E>>()?;
                CompiledExpr::Case(
                    whens,
                    otherwise.as_deref().map(|code| boxed(one(code))).transpose()?,
                )
            }
            CompiledExpr::Cast(a, types) => CompiledExpr::Cast(boxed(one(a))?, types.clone()),
            CompiledExpr::Call(form, arguments, types) => CompiledExpr::Call(
                form,
                arguments.iter().map(one).collect::<Result<_, E>>()?,
                types.clone(),
            ),
            CompiledExpr::Lambda(body) => CompiledExpr::Lambda(boxed(one(body))?),
            CompiledExpr::Array(parts) => {
                CompiledExpr::Array(parts.iter().map(one).collect::<Result<_, E>>()?)
            }
            CompiledExpr::Struct(parts) => {
                CompiledExpr::Struct(parts.iter().map(one).collect::<Result<_, E>>()?)
            }
            CompiledExpr::Map(entries) => {
                let entries = entries.iter().map(|(key, value)| Ok((one(key)?, one(value)?)));
                CompiledExpr::Map(entries.collect::<Result<_, E>>()?)
            }
        })
    }

    /// The indexes of the columns that it reads.
    pub(crate) fn columns(&self) -> Vec<usize> {
        let mut columns = Vec::new();
        let seen = self.replaced(&mut |part| {
            if let CompiledExpr::Column(index) = part {
                columns.push(*index);
            }
            Ok::<_, std::convert::Infallible>(None)
        });
        let Ok(_) = seen;
        columns
    }

    /// Returns the minimum number of columns that a row needs for this expression.
    pub(crate) fn width(&self) -> usize {
        self.columns().into_iter().max().map_or(0, |last| last + 1)
    }

    /// Evaluates a condition. NULL counts as false.
    ///
    /// # Errors
    /// Returns the errors of [`CompiledExpr::run`].
    pub(crate) fn holds(&self, frame: &EvalFrame<'_>) -> Result<bool, EvalError> {
        Ok(matches!(&*self.run(frame)?, Value::Boolean(true)))
    }
}

/// Checks that a computed value is not too large, and charges the work for its size.
fn check_size(value: Value, frame: &EvalFrame<'_>) -> Result<Value, EvalError> {
    let mut budget = ValueBudget::new();
    let value = budget.take(value)?;
    frame.context.work(budget.used())?;
    Ok(value)
}

/// If a function fails, its value is NULL, and the surrounding expression still has a value.
fn null_on_error(outcome: Result<Value, EvalError>, frame: &EvalFrame<'_>) -> Value {
    outcome.unwrap_or_else(|error| {
        frame.context.note(error);
        Value::Null
    })
}

fn evaluate_all(parts: &[CompiledExpr], frame: &EvalFrame<'_>) -> Result<Vec<Value>, EvalError> {
    let mut budget = ValueBudget::new();
    let parts = parts
        .iter()
        .map(|part| budget.take(part.run(frame)?.into_owned()));
    let parts = parts.collect::<Result<_, _>>()?;
    frame.context.work(budget.used())?;
    Ok(parts)
}

fn call(
    form: &ScalarOverload,
    arguments: &[CompiledExpr],
    types: &[Type],
    frame: &EvalFrame<'_>,
) -> Result<Value, EvalError> {
    let (mut values, mut budget) = (Vec::with_capacity(arguments.len()), ValueBudget::new());
    for argument in arguments {
        values.push(match argument {
            CompiledExpr::Lambda(_) => Value::Null,
            argument => budget.take(argument.run(frame)?.into_owned())?,
        });
    }
    frame.context.call(budget.used())?;
    match form.run {
        Implementation::Strict(run) if values.iter().any(Value::is_null) => {
            let _ = run;
            Ok(Value::Null)
        }
        Implementation::Strict(run) | Implementation::Plain(run) => run(&values, frame.context),
        Implementation::Typed(run) => run(&values, types, frame.context),
        Implementation::HigherOrder(run) => {
            let mut lambda = |index: usize, own: &[Value]| {
                let Some(CompiledExpr::Lambda(body)) = arguments.get(index) else {
                    return Err("there is no such lambda".to_owned());
                };
                frame.context.call(0)?;
                let parameters = [frame.parameters, own].concat();
                let inner = EvalFrame {
                    parameters: &parameters,
                    ..*frame
                };
                Ok(body.run(&inner)?.into_owned())
            };
            run(&values, &mut lambda)
        }
    }
}

/// Returns an array element. The index counts from 1, or from the end if it is negative.
fn element(base: &Value, index: &Value) -> Result<Value, EvalError> {
    let (Value::Array(elements), Some(index)) = (base, index.as_i64()) else {
        return Ok(Value::Null);
    };
    let length = i64::try_from(elements.len()).unwrap_or(i64::MAX);
    let at = if index < 0 { length + index } else { index - 1 };
    Ok(usize::try_from(at)
        .ok()
        .and_then(|at| elements.get(at))
        .cloned()
        .unwrap_or_default())
}

fn negate(value: &Value) -> Result<Value, EvalError> {
    Ok(match value {
        Value::Integer(number) => Value::Integer(number.wrapping_neg()),
        Value::BigInt(number) => Value::BigInt(number.wrapping_neg()),
        Value::Double(number) => Value::Double(-number),
        Value::Decimal(number) => Value::decimal(-BigDecimal::clone(number)),
        _ => Value::Null,
    })
}

fn arithmetic(operator: ArithmeticOperator, ty: &Type, a: &Value, b: &Value) -> Result<Value, EvalError> {
    if a.is_null() || b.is_null() {
        return Ok(Value::Null);
    }
    let by_zero = || "/ by zero".to_owned();
    Ok(match (ty, a, b) {
        (Type::Integer, Value::Integer(a), Value::Integer(b)) => Value::Integer(match operator {
            ArithmeticOperator::Add => a.wrapping_add(*b),
            ArithmeticOperator::Subtract => a.wrapping_sub(*b),
            ArithmeticOperator::Multiply => a.wrapping_mul(*b),
            ArithmeticOperator::Divide | ArithmeticOperator::Modulus if *b == 0 => return Err(by_zero()),
            ArithmeticOperator::Divide => a.wrapping_div(*b),
            ArithmeticOperator::Modulus => a.wrapping_rem(*b),
        }),
        (Type::BigInt, a, b) => {
            let (a, b) = (a.as_i64().unwrap_or(0), b.as_i64().unwrap_or(0));
            Value::BigInt(match operator {
                ArithmeticOperator::Add => a.wrapping_add(b),
                ArithmeticOperator::Subtract => a.wrapping_sub(b),
                ArithmeticOperator::Multiply => a.wrapping_mul(b),
                ArithmeticOperator::Divide | ArithmeticOperator::Modulus if b == 0 => return Err(by_zero()),
                ArithmeticOperator::Divide => a.wrapping_div(b),
                ArithmeticOperator::Modulus => a.wrapping_rem(b),
            })
        }
        (Type::Double, a, b) => {
            let (a, b) = (
                a.as_double().unwrap_or(f64::NAN),
                b.as_double().unwrap_or(f64::NAN),
            );
            Value::Double(match operator {
                ArithmeticOperator::Add => a + b,
                ArithmeticOperator::Subtract => a - b,
                ArithmeticOperator::Multiply => a * b,
                ArithmeticOperator::Divide => a / b,
                ArithmeticOperator::Modulus => a % b,
            })
        }
        (Type::Decimal(digits), a, b) => {
            let (a, b) = (to_decimal(a)?, to_decimal(b)?);
            let result = match operator {
                ArithmeticOperator::Add => a + b,
                ArithmeticOperator::Subtract => a - b,
                ArithmeticOperator::Multiply => a * b,
                ArithmeticOperator::Divide | ArithmeticOperator::Modulus if b.is_zero() => {
                    return Err(by_zero());
                }
                ArithmeticOperator::Divide => a / b,
                ArithmeticOperator::Modulus => a % b,
            };
            let result = Value::decimal(round_half_up(&result, digits.scale));
            if !result.fits(&mut { DECIMAL_BYTES_MAX }) {
                return Err("a decimal has too many digits".to_owned());
            }
            result
        }
        (_, Value::Text(a), Value::Text(b)) => Value::text(format!("{a}{b}")),
        _ => Value::Null,
    })
}

fn to_decimal(value: &Value) -> Result<BigDecimal, EvalError> {
    match value {
        Value::Decimal(number) => Ok(BigDecimal::clone(number)),
        Value::Double(number) => decimal_from_double(*number).ok_or_else(|| "no decimal number".to_owned()),
        other => Ok(BigDecimal::from(other.as_i64().unwrap_or(0))),
    }
}

/// NULL equals nothing, not even itself, except for IS DISTINCT FROM.
fn compare(comparison: Comparison, a: &Value, b: &Value) -> bool {
    match comparison {
        Comparison::Distinct => return a != b,
        Comparison::NotDistinct => return a == b,
        _ if a.is_null() || b.is_null() => return false,
        _ => {}
    }
    let order = match (a, b) {
        // Unlike in a total order, zero equals minus zero, and NaN equals nothing.
        (Value::Double(a), Value::Double(b)) => match a.partial_cmp(b) {
            Some(order) => order,
            None => return comparison == Comparison::NotEqual,
        },
        _ => a.cmp(b),
    };
    match comparison {
        Comparison::Equal => order == Ordering::Equal,
        Comparison::NotEqual => order != Ordering::Equal,
        Comparison::Less => order == Ordering::Less,
        Comparison::LessOrEqual => order != Ordering::Greater,
        Comparison::Greater => order == Ordering::Greater,
        Comparison::GreaterOrEqual => order != Ordering::Less,
        Comparison::Distinct | Comparison::NotDistinct => false,
    }
}

/// `%` matches any text, `_` any character. In the worst case, the time grows with the product of both lengths.
fn like(value: &str, pattern: &str, escape: Option<char>) -> bool {
    #[derive(Clone, Copy, PartialEq)]
    enum LikeToken {
        Any,
        One,
        Char(char),
    }
    let mut parts = Vec::with_capacity(pattern.len());
    let mut chars = pattern.chars();
    while let Some(c) = chars.next() {
        parts.push(match c {
            c if Some(c) == escape => LikeToken::Char(chars.next().unwrap_or(c)),
            '%' => LikeToken::Any,
            '_' => LikeToken::One,
            c => LikeToken::Char(c),
        });
    }
    let text: Vec<char> = value.chars().collect();
    let (mut index, mut part) = (0, 0);
    // The position of the last `%`, and how much text it matches.
    let mut any: Option<(usize, usize)> = None;
    while index < text.len() {
        match parts.get(part) {
            Some(LikeToken::Any) => {
                any = Some((part, index));
                part += 1;
            }
            Some(&found) if found == LikeToken::One || found == LikeToken::Char(text[index]) => {
                index += 1;
                part += 1;
            }
            _ => match any {
                Some((star, taken)) => {
                    any = Some((star, taken + 1));
                    (index, part) = (taken + 1, star + 1);
                }
                None => return false,
            },
        }
    }
    parts[part..].iter().all(|part| *part == LikeToken::Any)
}
