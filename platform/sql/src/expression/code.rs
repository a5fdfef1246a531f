//! [`Code`]: an expression with resolved columns and types.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use bigdecimal::{BigDecimal, Zero};

use super::{Context, Fault};
use crate::function::{Form, Room, Run};
use crate::language::{Arithmetic, Comparison};
use crate::types::Type;
use crate::value::{Value, cast, decimal_from_double, rounded};

/// Steps of an operation with decimals.
const DECIMAL_STEPS: usize = 2000;

/// The largest result of one, which has some 2,500 digits. REDUCE could double them for each element.
const DECIMAL_BYTES_MAX: usize = 8 << 10;

/// The data for running an expression.
#[derive(Clone, Copy, Debug)]
pub struct Frame<'a> {
    pub row: &'a [Value],
    /// The parameters of surrounding lambdas, outermost first.
    pub parameters: &'a [Value],
    pub context: &'a Context,
}

#[derive(Clone, Debug)]
pub enum Code {
    Constant(Value),
    Column(usize),
    Parameter(usize),
    /// A field, by its index in the struct.
    Field(Box<Code>, usize),
    Element(Box<Code>, Box<Code>),
    Entry(Box<Code>, Box<Code>),
    Negate(Box<Code>),
    /// Both sides have the result's type; for a decimal, they may be any numbers.
    Arithmetic(Arithmetic, Type, Box<Code>, Box<Code>),
    Compare(Comparison, Box<Code>, Box<Code>),
    And(Box<Code>, Box<Code>),
    Or(Box<Code>, Box<Code>),
    Not(Box<Code>),
    IsNull(Box<Code>),
    In(Box<Code>, Vec<Code>),
    Like(Box<Code>, Box<Code>, Option<char>),
    Case(Vec<(Code, Code)>, Option<Box<Code>>),
    Cast(Box<Code>, Box<(Type, Type)>),
    Call(&'static Form, Vec<Code>, Arc<[Type]>),
    /// The body of a lambda; only functions can run it.
    Lambda(Box<Code>),
    Array(Vec<Code>),
    Map(Vec<(Code, Code)>),
    Struct(Vec<Code>),
    /// The result of an aggregate or table function; planning replaces it by a column.
    Later(usize),
}

impl PartialEq for Code {
    fn eq(&self, other: &Code) -> bool {
        let same = |a: &[Code], b: &[Code]| a == b;
        match (self, other) {
            (Code::Constant(a), Code::Constant(b)) => a == b,
            (Code::Column(a), Code::Column(b))
            | (Code::Parameter(a), Code::Parameter(b))
            | (Code::Later(a), Code::Later(b)) => a == b,
            (Code::Field(a, x), Code::Field(b, y)) => x == y && a == b,
            (Code::Element(a, x), Code::Element(b, y)) | (Code::Entry(a, x), Code::Entry(b, y)) => {
                a == b && x == y
            }
            (Code::Negate(a), Code::Negate(b))
            | (Code::Not(a), Code::Not(b))
            | (Code::IsNull(a), Code::IsNull(b))
            | (Code::Lambda(a), Code::Lambda(b)) => a == b,
            (Code::Arithmetic(o, _, a, x), Code::Arithmetic(p, _, b, y)) => o == p && a == b && x == y,
            (Code::Compare(o, a, x), Code::Compare(p, b, y)) => o == p && a == b && x == y,
            (Code::And(a, x), Code::And(b, y)) | (Code::Or(a, x), Code::Or(b, y)) => a == b && x == y,
            (Code::In(a, x), Code::In(b, y)) => a == b && x == y,
            (Code::Like(a, x, e), Code::Like(b, y, f)) => a == b && x == y && e == f,
            (Code::Case(a, x), Code::Case(b, y)) => a == b && x == y,
            (Code::Cast(a, t), Code::Cast(b, u)) => a == b && t == u,
            (Code::Call(f, a, _), Code::Call(g, b, _)) => std::ptr::eq(*f, *g) && same(a, b),
            (Code::Array(a), Code::Array(b)) | (Code::Struct(a), Code::Struct(b)) => same(a, b),
            (Code::Map(a), Code::Map(b)) => a == b,
            _ => false,
        }
    }
}

type Found<'a> = Result<Cow<'a, Value>, Fault>;

impl Code {
    /// The value for a row.
    ///
    /// # Errors
    /// A [`Fault`] if there is none, for example after a division by zero.
    pub fn run<'a>(&'a self, frame: &Frame<'a>) -> Found<'a> {
        Ok(Cow::Owned(match self {
            Code::Constant(value) => return Ok(Cow::Borrowed(value)),
            Code::Column(at) => return Ok(Cow::Borrowed(&frame.row[*at])),
            Code::Parameter(at) => return Ok(Cow::Borrowed(&frame.parameters[*at])),
            Code::Field(base, at) => match &*base.run(frame)? {
                Value::Struct(fields) => fields.get(*at).cloned().unwrap_or_default(),
                _ => Value::Null,
            },
            Code::Element(base, index) => element(&*base.run(frame)?, &*index.run(frame)?)?,
            Code::Entry(base, key) => match &*base.run(frame)? {
                Value::Map(entries) => entries.get(&*key.run(frame)?).cloned().unwrap_or_default(),
                _ => Value::Null,
            },
            Code::Negate(inner) => negated(&*inner.run(frame)?)?,
            Code::Arithmetic(operator, ty, a, b) => {
                if matches!(ty, Type::Decimal(_)) {
                    frame.context.work(DECIMAL_STEPS)?;
                }
                made(
                    arithmetic(*operator, ty, &*a.run(frame)?, &*b.run(frame)?)?,
                    frame,
                )?
            }
            Code::Compare(comparison, a, b) => {
                let (a, b) = (a.run(frame)?, b.run(frame)?);
                frame.context.look(&a)?;
                Value::Boolean(compare(*comparison, &a, &b))
            }
            Code::And(a, b) => Value::Boolean(a.holds(frame)? && b.holds(frame)?),
            Code::Or(a, b) => Value::Boolean(a.holds(frame)? || b.holds(frame)?),
            Code::Not(inner) => match &*inner.run(frame)? {
                Value::Boolean(value) => Value::Boolean(!value),
                _ => Value::Null,
            },
            Code::IsNull(inner) => Value::Boolean(inner.run(frame)?.is_null()),
            Code::In(value, members) => {
                let value = value.run(frame)?;
                let mut found = false;
                for member in members {
                    frame.context.look(&value)?;
                    found = found || compare(Comparison::Equal, &value, &*member.run(frame)?);
                }
                Value::Boolean(found)
            }
            Code::Like(value, pattern, escape) => {
                let (value, pattern) = (value.run(frame)?, pattern.run(frame)?);
                match (value.as_text(), pattern.as_text()) {
                    (Some(value), Some(pattern)) => {
                        frame.context.work(value.len().saturating_mul(pattern.len()))?;
                        Value::Boolean(like(value, pattern, *escape))
                    }
                    _ => Value::Boolean(false),
                }
            }
            Code::Case(whens, otherwise) => {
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
            Code::Cast(inner, types) => {
                let outcome = cast(&*inner.run(frame)?, &types.0, &types.1);
                or_null(outcome.and_then(|value| made(value, frame)), frame)
            }
            Code::Call(form, arguments, types) => {
                let outcome = call(form, arguments, types, frame);
                or_null(outcome.and_then(|value| made(value, frame)), frame)
            }
            Code::Lambda(_) | Code::Later(_) => return Err("no value of its own".to_owned()),
            Code::Array(elements) => Value::Array(owned(elements, frame)?.into()),
            Code::Struct(fields) => Value::Struct(owned(fields, frame)?.into()),
            Code::Map(entries) => {
                let (mut map, mut room) = (BTreeMap::new(), Room::new());
                for (key, value) in entries {
                    let key = match &*key.run(frame)? {
                        // The same text as in Java.
                        Value::Null => Value::text("null"),
                        key => key.clone(),
                    };
                    map.insert(room.take(key)?, room.take(value.run(frame)?.into_owned())?);
                }
                Value::Map(Arc::new(map))
            }
        }))
    }

    /// Replaces parts: `replace` is called for each, outer ones first, and may return a replacement.
    ///
    /// # Errors
    /// Those of `replace`.
    pub fn replaced<E>(&self, replace: &mut dyn FnMut(&Code) -> Result<Option<Code>, E>) -> Result<Code, E> {
        if let Some(found) = replace(self)? {
            return Ok(found);
        }
        let mut one = |code: &Code| code.replaced(replace);
        let boxed = |code: Result<Code, E>| code.map(Box::new);
        Ok(match self {
            Code::Constant(_) | Code::Column(_) | Code::Parameter(_) | Code::Later(_) => self.clone(),
            Code::Field(a, at) => Code::Field(boxed(one(a))?, *at),
            Code::Element(a, b) => Code::Element(boxed(one(a))?, boxed(one(b))?),
            Code::Entry(a, b) => Code::Entry(boxed(one(a))?, boxed(one(b))?),
            Code::Negate(a) => Code::Negate(boxed(one(a))?),
            Code::Arithmetic(operator, ty, a, b) => {
                Code::Arithmetic(*operator, ty.clone(), boxed(one(a))?, boxed(one(b))?)
            }
            Code::Compare(comparison, a, b) => Code::Compare(*comparison, boxed(one(a))?, boxed(one(b))?),
            Code::And(a, b) => Code::And(boxed(one(a))?, boxed(one(b))?),
            Code::Or(a, b) => Code::Or(boxed(one(a))?, boxed(one(b))?),
            Code::Not(a) => Code::Not(boxed(one(a))?),
            Code::IsNull(a) => Code::IsNull(boxed(one(a))?),
            Code::In(a, members) => {
                Code::In(boxed(one(a))?, members.iter().map(one).collect::<Result<_, E>>()?)
            }
            Code::Like(a, b, escape) => Code::Like(boxed(one(a))?, boxed(one(b))?, *escape),
            Code::Case(whens, otherwise) => {
                let whens = whens.iter().map(|(when, then)| Ok((one(when)?, one(then)?)));
                let whens = whens.collect::<Result<_, E>>()?;
                Code::Case(
                    whens,
                    otherwise.as_deref().map(|code| boxed(one(code))).transpose()?,
                )
            }
            Code::Cast(a, types) => Code::Cast(boxed(one(a))?, types.clone()),
            Code::Call(form, arguments, types) => Code::Call(
                form,
                arguments.iter().map(one).collect::<Result<_, E>>()?,
                types.clone(),
            ),
            Code::Lambda(body) => Code::Lambda(boxed(one(body))?),
            Code::Array(parts) => Code::Array(parts.iter().map(one).collect::<Result<_, E>>()?),
            Code::Struct(parts) => Code::Struct(parts.iter().map(one).collect::<Result<_, E>>()?),
            Code::Map(entries) => {
                let entries = entries.iter().map(|(key, value)| Ok((one(key)?, one(value)?)));
                Code::Map(entries.collect::<Result<_, E>>()?)
            }
        })
    }

    /// How many columns a row must have.
    pub fn width(&self) -> usize {
        let mut width = 0;
        let seen = self.replaced(&mut |part| {
            if let Code::Column(at) = part {
                width = width.max(at + 1);
            }
            Ok::<_, std::convert::Infallible>(None)
        });
        let Ok(_) = seen;
        width
    }

    /// Whether the value is true; NULL is not.
    ///
    /// # Errors
    /// Those of [`Code::run`].
    pub fn holds(&self, frame: &Frame<'_>) -> Result<bool, Fault> {
        Ok(matches!(&*self.run(frame)?, Value::Boolean(true)))
    }
}

/// Returns a new value if it is not too large, and counts the work.
fn made(value: Value, frame: &Frame<'_>) -> Result<Value, Fault> {
    let mut room = Room::new();
    let value = room.take(value)?;
    frame.context.work(room.used())?;
    Ok(value)
}

/// If a function fails, its value is NULL, and the surrounding expression still has a value.
fn or_null(outcome: Result<Value, Fault>, frame: &Frame<'_>) -> Value {
    outcome.unwrap_or_else(|fault| {
        frame.context.note(fault);
        Value::Null
    })
}

fn owned(parts: &[Code], frame: &Frame<'_>) -> Result<Vec<Value>, Fault> {
    let mut room = Room::new();
    let parts = parts.iter().map(|part| room.take(part.run(frame)?.into_owned()));
    let parts = parts.collect::<Result<_, _>>()?;
    frame.context.work(room.used())?;
    Ok(parts)
}

fn call(form: &Form, arguments: &[Code], types: &[Type], frame: &Frame<'_>) -> Result<Value, Fault> {
    let (mut values, mut room) = (Vec::with_capacity(arguments.len()), Room::new());
    for argument in arguments {
        values.push(match argument {
            Code::Lambda(_) => Value::Null,
            argument => room.take(argument.run(frame)?.into_owned())?,
        });
    }
    frame.context.call(room.used())?;
    match form.run {
        Run::Strict(run) if values.iter().any(Value::is_null) => {
            let _ = run;
            Ok(Value::Null)
        }
        Run::Strict(run) | Run::Plain(run) => run(&values, frame.context),
        Run::Typed(run) => run(&values, types, frame.context),
        Run::Higher(run) => {
            let mut lambda = |at: usize, own: &[Value]| {
                let Some(Code::Lambda(body)) = arguments.get(at) else {
                    return Err("there is no such lambda".to_owned());
                };
                frame.context.call(0)?;
                let parameters = [frame.parameters, own].concat();
                let inner = Frame {
                    parameters: &parameters,
                    ..*frame
                };
                Ok(body.run(&inner)?.into_owned())
            };
            run(&values, &mut lambda)
        }
    }
}

/// Counts from 1, or from the end if negative.
fn element(base: &Value, index: &Value) -> Result<Value, Fault> {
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

fn negated(value: &Value) -> Result<Value, Fault> {
    Ok(match value {
        Value::Integer(number) => Value::Integer(number.wrapping_neg()),
        Value::BigInt(number) => Value::BigInt(number.wrapping_neg()),
        Value::Double(number) => Value::Double(-number),
        Value::Decimal(number) => Value::decimal(-BigDecimal::clone(number)),
        _ => Value::Null,
    })
}

fn arithmetic(operator: Arithmetic, ty: &Type, a: &Value, b: &Value) -> Result<Value, Fault> {
    if a.is_null() || b.is_null() {
        return Ok(Value::Null);
    }
    let by_zero = || "/ by zero".to_owned();
    Ok(match (ty, a, b) {
        (Type::Integer, Value::Integer(a), Value::Integer(b)) => Value::Integer(match operator {
            Arithmetic::Add => a.wrapping_add(*b),
            Arithmetic::Subtract => a.wrapping_sub(*b),
            Arithmetic::Multiply => a.wrapping_mul(*b),
            Arithmetic::Divide | Arithmetic::Modulus if *b == 0 => return Err(by_zero()),
            Arithmetic::Divide => a.wrapping_div(*b),
            Arithmetic::Modulus => a.wrapping_rem(*b),
        }),
        (Type::BigInt, a, b) => {
            let (a, b) = (a.as_i64().unwrap_or(0), b.as_i64().unwrap_or(0));
            Value::BigInt(match operator {
                Arithmetic::Add => a.wrapping_add(b),
                Arithmetic::Subtract => a.wrapping_sub(b),
                Arithmetic::Multiply => a.wrapping_mul(b),
                Arithmetic::Divide | Arithmetic::Modulus if b == 0 => return Err(by_zero()),
                Arithmetic::Divide => a.wrapping_div(b),
                Arithmetic::Modulus => a.wrapping_rem(b),
            })
        }
        (Type::Double, a, b) => {
            let (a, b) = (
                a.as_double().unwrap_or(f64::NAN),
                b.as_double().unwrap_or(f64::NAN),
            );
            Value::Double(match operator {
                Arithmetic::Add => a + b,
                Arithmetic::Subtract => a - b,
                Arithmetic::Multiply => a * b,
                Arithmetic::Divide => a / b,
                Arithmetic::Modulus => a % b,
            })
        }
        (Type::Decimal(digits), a, b) => {
            let (a, b) = (exact(a)?, exact(b)?);
            let result = match operator {
                Arithmetic::Add => a + b,
                Arithmetic::Subtract => a - b,
                Arithmetic::Multiply => a * b,
                Arithmetic::Divide | Arithmetic::Modulus if b.is_zero() => return Err(by_zero()),
                Arithmetic::Divide => a / b,
                Arithmetic::Modulus => a % b,
            };
            let result = Value::decimal(rounded(&result, digits.scale));
            if !result.fits(&mut { DECIMAL_BYTES_MAX }) {
                return Err("a decimal has too many digits".to_owned());
            }
            result
        }
        (_, Value::Text(a), Value::Text(b)) => Value::text(format!("{a}{b}")),
        _ => Value::Null,
    })
}

fn exact(value: &Value) -> Result<BigDecimal, Fault> {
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
    enum Part {
        Any,
        One,
        Char(char),
    }
    let mut parts = Vec::with_capacity(pattern.len());
    let mut chars = pattern.chars();
    while let Some(c) = chars.next() {
        parts.push(match c {
            c if Some(c) == escape => Part::Char(chars.next().unwrap_or(c)),
            '%' => Part::Any,
            '_' => Part::One,
            c => Part::Char(c),
        });
    }
    let text: Vec<char> = value.chars().collect();
    let (mut at, mut part) = (0, 0);
    // The position of the last `%`, and how much text it matches.
    let mut any: Option<(usize, usize)> = None;
    while at < text.len() {
        match parts.get(part) {
            Some(Part::Any) => {
                any = Some((part, at));
                part += 1;
            }
            Some(&found) if found == Part::One || found == Part::Char(text[at]) => {
                at += 1;
                part += 1;
            }
            _ => match any {
                Some((star, taken)) => {
                    any = Some((star, taken + 1));
                    (at, part) = (taken + 1, star + 1);
                }
                None => return false,
            },
        }
    }
    parts[part..].iter().all(|part| *part == Part::Any)
}
