//! [`Checker`]: resolves columns and functions, determines types, and makes code.

use std::collections::BTreeMap;

use klamm_formats::time;

use super::{Code, Later};
use crate::function::{self, Argument, Bound, Shape};
use crate::language::{Arithmetic, Call, ColumnName, Comparison, Expression, TypeName};
use crate::types::{Digits, PARTS_MAX, Type};
use crate::value::Value;

/// A column that expressions can use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScopeColumn {
    /// The name or alias of its stream or table.
    pub source: String,
    pub name: String,
    pub ty: Type,
}

/// The columns of a row, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scope {
    pub columns: Vec<ScopeColumn>,
}

/// Why an expression is refused. The clause determines the beginning of the message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refused {
    /// A complete message.
    Plain(String),
    /// Types that do not match.
    Mismatch(String),
    /// A part that is no valid value of its type.
    Invalid(String),
}

impl Refused {
    pub fn message(self) -> String {
        let (Refused::Plain(message) | Refused::Mismatch(message) | Refused::Invalid(message)) = self;
        message
    }
}

/// An expression with its code. Without a type it is NULL.
#[derive(Clone, Debug)]
pub struct Checked {
    pub code: Code,
    pub ty: Option<Type>,
}

impl Checked {
    pub(super) fn new(code: Code, ty: Type) -> Checked {
        Checked { code, ty: Some(ty) }
    }

    fn shown(&self) -> String {
        self.ty
            .as_ref()
            .map_or_else(|| "null".to_owned(), ToString::to_string)
    }
}

pub struct Checker<'a> {
    pub scope: &'a Scope,
    /// The clause for error messages: SELECT, WHERE.
    pub clause: &'static str,
    pub types: &'a BTreeMap<String, Type>,
    /// The parameters of surrounding lambdas.
    pub(super) parameters: Vec<(String, Type)>,
    /// Whether aggregate and table functions are allowed here, and the calls that were found.
    pub later: Later,
    /// Results by expression. A call checks its arguments twice, before and after choosing the function's form.
    /// Without this cache, each level of calls would double the work.
    known: BTreeMap<Known, Checked>,
}

/// An expression's text, the parameters of surrounding lambdas, and whether it is inside an aggregate or table
/// function.
type Known = (String, Vec<(String, Type)>, bool);

type Result<T> = std::result::Result<T, Refused>;

impl<'a> Checker<'a> {
    pub fn new(scope: &'a Scope, clause: &'static str, types: &'a BTreeMap<String, Type>) -> Checker<'a> {
        Checker {
            scope,
            clause,
            types,
            parameters: Vec::new(),
            later: Later::None,
            known: BTreeMap::new(),
        }
    }

    /// # Errors
    /// [`Refused`], with ksqlDB's messages.
    pub fn check(&mut self, expression: &Expression) -> Result<Checked> {
        let has_parts = matches!(
            expression,
            Expression::Call(_)
                | Expression::Case { .. }
                | Expression::Array(_)
                | Expression::Map(_)
                | Expression::Struct(_)
                | Expression::In(..)
        );
        if !has_parts {
            return self.check_new(expression);
        }
        let within = matches!(self.later, Later::Within(_));
        let name = (expression.to_string(), self.parameters.clone(), within);
        if let Some(known) = self.known.get(&name) {
            return Ok(known.clone());
        }
        let checked = self.check_new(expression)?;
        if checked.ty.as_ref().is_some_and(|ty| !ty.fits(&mut { PARTS_MAX })) {
            let message = format!("The type of an expression has more than {PARTS_MAX} parts");
            return Err(Refused::Plain(message));
        }
        self.known.insert(name, checked.clone());
        Ok(checked)
    }

    fn check_new(&mut self, expression: &Expression) -> Result<Checked> {
        let constant = |value, ty| Ok(Checked::new(Code::Constant(value), ty));
        match expression {
            Expression::Null => Ok(Checked {
                code: Code::Constant(Value::Null),
                ty: None,
            }),
            Expression::Boolean(value) => constant(Value::Boolean(*value), Type::Boolean),
            Expression::Integer(value) => constant(Value::Integer(*value), Type::Integer),
            Expression::BigInt(value) => constant(Value::BigInt(*value), Type::BigInt),
            Expression::Double(value) => constant(Value::Double(*value), Type::Double),
            Expression::Decimal(value) => {
                let (digits, scale) = value.as_bigint_and_exponent();
                let scale = u32::try_from(scale.max(0)).unwrap_or(0);
                let count = digits.to_string().trim_start_matches('-').len();
                let precision = u32::try_from(count).unwrap_or(u32::MAX).max(scale);
                constant(
                    Value::decimal(value.clone()),
                    Type::Decimal(Digits::new(precision.max(1), scale)),
                )
            }
            Expression::Text(value) => constant(Value::text(value.as_str()), Type::String),
            Expression::Moment(ty, text) => self.moment(ty, text),
            Expression::Column(name) => self.column(name),
            Expression::Field(base, name) => self.field(base, name),
            Expression::Subscript(base, index) => self.subscript(base, index),
            Expression::Negate(inner) | Expression::Plus(inner) => {
                let checked = self.check(inner)?;
                if !checked.ty.as_ref().is_none_or(Type::is_number) {
                    return Err(unsupported(expression, &checked, &checked));
                }
                let negative = matches!(expression, Expression::Negate(_));
                let code = if negative {
                    Code::Negate(Box::new(checked.code))
                } else {
                    checked.code
                };
                Ok(Checked { code, ty: checked.ty })
            }
            Expression::Arithmetic(operator, a, b) => self.arithmetic(expression, *operator, a, b),
            Expression::Compare(comparison, a, b) => self.compare(*comparison, a, b),
            Expression::And(a, b) => {
                let (a, b) = (self.check(a)?.code, self.check(b)?.code);
                Ok(Checked::new(Code::And(Box::new(a), Box::new(b)), Type::Boolean))
            }
            Expression::Or(a, b) => {
                let (a, b) = (self.check(a)?.code, self.check(b)?.code);
                Ok(Checked::new(Code::Or(Box::new(a), Box::new(b)), Type::Boolean))
            }
            Expression::Not(inner) => {
                let inner = self.check(inner)?.code;
                Ok(Checked::new(Code::Not(Box::new(inner)), Type::Boolean))
            }
            Expression::IsNull(inner) => {
                let inner = self.check(inner)?.code;
                Ok(Checked::new(Code::IsNull(Box::new(inner)), Type::Boolean))
            }
            Expression::IsNotNull(inner) => {
                let inner = Code::IsNull(Box::new(self.check(inner)?.code));
                Ok(Checked::new(Code::Not(Box::new(inner)), Type::Boolean))
            }
            Expression::Between(value, low, high) => {
                let low = self.compare(Comparison::GreaterOrEqual, value, low)?;
                let high = self.compare(Comparison::LessOrEqual, value, high)?;
                Ok(Checked::new(
                    Code::And(Box::new(low.code), Box::new(high.code)),
                    Type::Boolean,
                ))
            }
            Expression::In(value, members) => {
                let all: Vec<&Expression> = std::iter::once(&**value).chain(members).collect();
                let (_, mut codes) = self.common(&all)?;
                let value = codes.remove(0);
                Ok(Checked::new(Code::In(Box::new(value), codes), Type::Boolean))
            }
            Expression::Like {
                value,
                pattern,
                escape,
            } => {
                let (value, pattern) = (self.check(value)?, self.check(pattern)?);
                for (side, text) in [("value", &value), ("pattern", &pattern)] {
                    if !matches!(text.ty, None | Some(Type::String)) {
                        return Err(Refused::Mismatch(format!(
                            "The {side} of LIKE is {} and no STRING",
                            text.shown()
                        )));
                    }
                }
                let code = Code::Like(Box::new(value.code), Box::new(pattern.code), *escape);
                Ok(Checked::new(code, Type::Boolean))
            }
            Expression::Case { whens, otherwise } => self.case(whens, otherwise.as_deref()),
            Expression::Cast(inner, ty) => self.cast(inner, ty),
            Expression::Call(call) => self.call(call),
            Expression::Array(elements) => self.array(elements),
            Expression::Map(entries) => self.map(entries),
            Expression::Struct(fields) => self.structure(fields),
            Expression::Lambda { .. } => Err(Refused::Plain(
                "A lambda can only be an argument of a function".to_owned(),
            )),
            Expression::Unit(_) => Err(Refused::Plain(
                "A unit of time can only be an argument of a function".to_owned(),
            )),
        }
    }

    /// Code for an expression as the value of a column.
    ///
    /// # Errors
    /// If it has no such value.
    pub fn check_into(&mut self, expression: &Expression, ty: &Type) -> Result<Code> {
        let given = self.check(expression)?.ty;
        let literal = matches!(expression, Expression::Text(_))
            || !given
                .as_ref()
                .is_some_and(|given| !can_cast(given, ty) && given != ty);
        if !literal {
            let given = given.map_or_else(String::new, |given| given.to_string());
            return Err(Refused::Plain(format!(
                "Expected type {ty} for field but got {given}({expression})"
            )));
        }
        self.check_as(expression, ty)
    }

    fn moment(&mut self, ty: &Type, text: &str) -> Result<Checked> {
        let value = match ty {
            Type::Date => time::parse_date(text).map(Value::Date),
            Type::Time => time::parse_time(text).map(Value::Time),
            _ => time::parse_timestamp(text).map(Value::Timestamp),
        };
        let invalid = || Refused::Invalid(format!("invalid input syntax for type {ty}: \"{text}\""));
        Ok(Checked::new(
            Code::Constant(value.ok_or_else(invalid)?),
            ty.clone(),
        ))
    }

    fn column(&mut self, name: &ColumnName) -> Result<Checked> {
        if name.source.is_none()
            && let Some(at) = self.parameters.iter().rposition(|(known, _)| *known == name.name)
        {
            return Ok(Checked::new(Code::Parameter(at), self.parameters[at].1.clone()));
        }
        let columns = self.scope.columns.iter().enumerate();
        let of_source =
            |column: &ScopeColumn| name.source.as_ref().is_none_or(|source| *source == column.source);
        let mut found = columns.filter(|(_, column)| column.name == name.name && of_source(column));
        let Some((at, column)) = found.next() else {
            return Err(self.unknown(name));
        };
        if let Some((_, other)) = found.next() {
            return Err(Refused::Plain(format!(
                "Exception while preparing statement: Line: {}, Col: {}: Column '{name}' is ambiguous. Could be {}.{name} or {}.{name}.",
                name.at.line, name.at.column, column.source, other.source
            )));
        }
        Ok(Checked::new(Code::Column(at), column.ty.clone()))
    }

    fn unknown(&self, name: &ColumnName) -> Refused {
        if let Some(source) = &name.source
            && !self.scope.columns.iter().any(|column| column.source == *source)
        {
            return Refused::Plain(format!("'{source}' is not a valid stream/table name or alias."));
        }
        let clause = if self.clause.is_empty() { "" } else { " " };
        let place = match name.at.line {
            0 => String::new(),
            line => format!("Line: {line}, Col: {}: ", name.at.column),
        };
        Refused::Plain(format!(
            "{place}{}{clause}column '{name}' cannot be resolved.",
            self.clause
        ))
    }

    fn field(&mut self, base: &Expression, name: &str) -> Result<Checked> {
        let checked = self.check(base)?;
        let Some(Type::Struct(fields)) = &checked.ty else {
            let what = format!("Expected STRUCT type, got: {}", checked.shown());
            return Err(Refused::Mismatch(what));
        };
        let at = fields.iter().position(|field| field.name == name);
        let at =
            at.ok_or_else(|| Refused::Mismatch(format!("Could not find field '{name}' in '{base}'.")))?;
        let ty = fields[at].ty.clone();
        Ok(Checked::new(Code::Field(Box::new(checked.code), at), ty))
    }

    fn subscript(&mut self, base: &Expression, index: &Expression) -> Result<Checked> {
        let (base, index) = (self.check(base)?, self.check(index)?);
        let (code, key) = (Box::new(base.code), Box::new(index.code));
        match (base.ty, index.ty) {
            (Some(Type::Array(element)), Some(Type::Integer | Type::BigInt)) => {
                Ok(Checked::new(Code::Element(code, key), *element))
            }
            (Some(Type::Map(known, value)), Some(ty)) if *known == ty => {
                Ok(Checked::new(Code::Entry(code, key), *value))
            }
            (base, index) => {
                let shown = |ty: Option<Type>| ty.map_or_else(|| "null".to_owned(), |ty| ty.to_string());
                let what = format!(
                    "{} has no element by a subscript of type {}",
                    shown(base),
                    shown(index)
                );
                Err(Refused::Mismatch(what))
            }
        }
    }

    fn arithmetic(
        &mut self,
        whole: &Expression,
        operator: Arithmetic,
        a: &Expression,
        b: &Expression,
    ) -> Result<Checked> {
        let (a, b) = (self.check(a)?, self.check(b)?);
        let ty = match (&a.ty, &b.ty) {
            (Some(Type::String), Some(Type::String)) if operator == Arithmetic::Add => Type::String,
            (Some(one), None) | (None, Some(one)) if one.is_number() => one.clone(),
            (Some(x), Some(y)) => match x.common_number(y) {
                Some(Type::Decimal(_)) => {
                    let (x, y) = (x.digits(), y.digits());
                    match x.zip(y) {
                        Some((x, y)) => Type::Decimal(result_digits(operator, x, y)),
                        None => return Err(unsupported(whole, &a, &b)),
                    }
                }
                Some(common) => common,
                None => return Err(unsupported(whole, &a, &b)),
            },
            _ => return Err(unsupported(whole, &a, &b)),
        };
        let code = Code::Arithmetic(operator, ty.clone(), Box::new(a.code), Box::new(b.code));
        Ok(Checked::new(code, ty))
    }

    fn compare(&mut self, comparison: Comparison, a: &Expression, b: &Expression) -> Result<Checked> {
        let (mut left, mut right) = (self.check(a)?, self.check(b)?);
        let distinct = matches!(comparison, Comparison::Distinct | Comparison::NotDistinct);
        if !distinct && (left.ty.is_none() || right.ty.is_none()) {
            let shown = |side: &Expression| {
                if *side == Expression::Null {
                    "NULL".to_owned()
                } else {
                    side.to_string()
                }
            };
            let what = format!(
                "Comparison with NULL not supported: {} {comparison} {}",
                shown(a),
                shown(b)
            );
            return Err(Refused::Plain(what));
        }
        self.read_time(a, &mut right, &left, b);
        self.read_time(b, &mut left, &right, a);
        let equality = distinct || matches!(comparison, Comparison::Equal | Comparison::NotEqual);
        if let (Some(x), Some(y)) = (&left.ty, &right.ty)
            && !comparable(x, y, equality)
        {
            return Err(Refused::Mismatch(format!(
                "Cannot compare {a} ({}) to {b} ({}) with {}.",
                left.shown(),
                right.shown(),
                comparison.long_name()
            )));
        }
        let code = Code::Compare(comparison, Box::new(left.code), Box::new(right.code));
        Ok(Checked::new(code, Type::Boolean))
    }

    /// Text that is compared with a time is parsed as one. That includes ROWTIME and the bounds of windows, although
    /// they are BIGINT.
    fn read_time(&self, side: &Expression, text: &mut Checked, other: &Checked, written: &Expression) {
        let row_time = matches!(side, Expression::Column(name)
            if matches!(name.name.as_str(), "ROWTIME" | "WINDOWSTART" | "WINDOWEND"));
        let wanted = match &other.ty {
            Some(ty @ (Type::Date | Type::Time | Type::Timestamp)) => ty.clone(),
            Some(Type::BigInt) if row_time => Type::Timestamp,
            _ => return,
        };
        if text.ty != Some(Type::String) {
            return;
        }
        let code = match written {
            Expression::Text(written) => match super::coerce::literal(written, &wanted) {
                Ok(value) => Code::Constant(value),
                Err(_) => return,
            },
            _ if row_time => return,
            _ => Code::Cast(
                Box::new(text.code.clone()),
                Box::new((Type::String, wanted.clone())),
            ),
        };
        *text = match (code, row_time) {
            (Code::Constant(Value::Timestamp(at)), true) => {
                Checked::new(Code::Constant(Value::BigInt(at)), Type::BigInt)
            }
            (code, _) => Checked::new(code, wanted),
        };
    }

    fn case(
        &mut self,
        whens: &[(Expression, Expression)],
        otherwise: Option<&Expression>,
    ) -> Result<Checked> {
        let mut conditions = Vec::new();
        for (when, _) in whens {
            let checked = self.check(when)?;
            if checked.ty != Some(Type::Boolean) {
                let what = format!(
                    "WHEN operand type should be boolean.\nType for '{when}' is {}",
                    checked.shown()
                );
                return Err(Refused::Mismatch(what));
            }
            conditions.push(checked.code);
        }
        let results: Vec<&Expression> = whens.iter().map(|(_, then)| then).chain(otherwise).collect();
        let (ty, mut codes) = self.common(&results)?;
        let none =
            || Refused::Mismatch("Invalid Case expression. All case branches have NULL type".to_owned());
        let ty = ty.ok_or_else(none)?;
        let otherwise = otherwise.and_then(|_| codes.pop()).map(Box::new);
        let code = Code::Case(conditions.into_iter().zip(codes).collect(), otherwise);
        Ok(Checked::new(code, ty))
    }

    /// The type with this name.
    pub fn type_of(&self, name: &TypeName) -> Result<Type> {
        resolve_type(name, self.types).map_err(Refused::Plain)
    }

    fn cast(&mut self, inner: &Expression, ty: &TypeName) -> Result<Checked> {
        let to = self.type_of(ty)?;
        let checked = self.check(inner)?;
        let Some(from) = checked.ty else {
            return Ok(Checked::new(Code::Constant(Value::Null), to));
        };
        if from == to {
            return Ok(Checked::new(checked.code, to));
        }
        if !can_cast(&from, &to) {
            return Err(Refused::Invalid(format!(
                "Cast of {from} to {to} is not supported"
            )));
        }
        Ok(Checked::new(
            Code::Cast(Box::new(checked.code), Box::new((from, to.clone()))),
            to,
        ))
    }

    /// Describes an argument, to choose a function's form.
    pub(super) fn argument(&mut self, argument: &Expression) -> Result<Argument> {
        Ok(match argument {
            Expression::Lambda { parameters, .. } => Argument::Lambda(parameters.len()),
            Expression::Unit(_) => Argument::Unit,
            Expression::Text(_) => Argument::Literal,
            _ => self.check(argument)?.ty.map_or(Argument::Null, Argument::Typed),
        })
    }

    fn call(&mut self, call: &Call) -> Result<Checked> {
        let Some(function) = function::scalars().get(call.function.as_str()) else {
            return self.later(call);
        };
        let arguments = call.arguments.iter().map(|argument| self.argument(argument));
        let arguments = arguments.collect::<Result<Vec<_>>>()?;
        let forms = function.forms.iter().map(|form| &form.signature);
        let (at, mut bound) = function::choose(&call.written.0, forms, &arguments).map_err(Refused::Plain)?;
        let form = &function.forms[at];
        let mut codes = Vec::with_capacity(arguments.len());
        let mut types = Vec::with_capacity(arguments.len());
        for (at, argument) in call.arguments.iter().enumerate() {
            let (code, ty) = self.bound_argument(form.signature.parameter(at), argument, &mut bound)?;
            codes.push(code);
            types.push(ty);
        }
        let returns = bound.resolve(&form.signature.returns);
        let unknown = || {
            Refused::Plain(format!(
                "Function '{}' needs an argument that is not NULL",
                call.written.0
            ))
        };
        let ty = returns.ok_or_else(unknown)?;
        Ok(Checked::new(Code::Call(form, codes, types.into()), ty))
    }

    /// Code for an argument, converted to its parameter's type.
    pub(super) fn bound_argument(
        &mut self,
        shape: &Shape,
        argument: &Expression,
        bound: &mut Bound,
    ) -> Result<(Code, Type)> {
        match (shape, argument) {
            (Shape::Lambda(shapes, result), Expression::Lambda { parameters, body }) => {
                let depth = self.parameters.len();
                for (name, shape) in parameters.iter().zip(shapes) {
                    let unknown = || Refused::Plain(format!("The type of {name} in a lambda is not known"));
                    let ty = bound.resolve(shape).ok_or_else(unknown)?;
                    self.parameters.push((name.clone(), ty));
                }
                let checked = self.check(body);
                self.parameters.truncate(depth);
                let checked = checked?;
                let ty = checked
                    .ty
                    .clone()
                    .or_else(|| bound.resolve(result))
                    .unwrap_or(Type::String);
                let mismatch = || {
                    Refused::Plain(format!(
                        "A lambda gives {ty} where {result} is needed: {argument}"
                    ))
                };
                bound.unify(result, &ty).ok_or_else(mismatch)?;
                let code = match bound.resolve(result) {
                    Some(wanted) if wanted != ty => {
                        Code::Cast(Box::new(checked.code), Box::new((ty.clone(), wanted)))
                    }
                    _ => checked.code,
                };
                Ok((Code::Lambda(Box::new(code)), ty))
            }
            (_, Expression::Unit(unit)) => {
                Ok((Code::Constant(Value::BigInt(unit.milliseconds())), Type::BigInt))
            }
            _ => match bound.resolve(shape) {
                Some(ty) => Ok((self.check_as(argument, &ty)?, ty)),
                None => Ok((self.check(argument)?.code, Type::String)),
            },
        }
    }

    fn array(&mut self, elements: &[Expression]) -> Result<Checked> {
        let hint = "(see https://github.com/confluentinc/ksql/issues/4239)";
        if elements.is_empty() {
            let what = "Array constructor cannot be empty. Please supply at least one element";
            return Err(Refused::Plain(format!("{what} {hint}.")));
        }
        let (ty, codes) = self.common(&elements.iter().collect::<Vec<_>>())?;
        let none = || {
            Refused::Plain(format!(
                "Cannot construct an array with all NULL elements {hint}. As a workaround, you may cast a NULL value to the desired type."
            ))
        };
        Ok(Checked::new(
            Code::Array(codes),
            Type::array(ty.ok_or_else(none)?),
        ))
    }

    fn map(&mut self, entries: &[(Expression, Expression)]) -> Result<Checked> {
        let plain = |what: &str| Refused::Plain(what.to_owned());
        if entries.is_empty() {
            return Err(plain(
                "Map constructor cannot be empty. Please supply at least one key value pair (see https://github.com/confluentinc/ksql/issues/4239).",
            ));
        }
        let keys: Vec<_> = entries.iter().map(|(key, _)| key).collect();
        let values: Vec<_> = entries.iter().map(|(_, value)| value).collect();
        let (key, keys) = self.common(&keys)?;
        let (value, values) = self.common(&values)?;
        let key = key.ok_or_else(|| plain("Cannot construct a map with all NULL keys"))?;
        let value = value.ok_or_else(|| plain("Cannot construct a map with all NULL values"))?;
        Ok(Checked::new(
            Code::Map(keys.into_iter().zip(values).collect()),
            Type::map(key, value),
        ))
    }

    fn structure(&mut self, fields: &[(String, Expression)]) -> Result<Checked> {
        let mut types = Vec::new();
        let mut codes = Vec::new();
        for (name, value) in fields {
            if types.iter().any(|(known, _)| known == name) {
                return Err(Refused::Plain(format!(
                    "Duplicate field names found in STRUCT: '{name}'"
                )));
            }
            let checked = self.check(value)?;
            let none = || Refused::Plain(format!("The field {name} of a STRUCT is NULL: cast it to a type"));
            types.push((name.clone(), checked.ty.ok_or_else(none)?));
            codes.push(checked.code);
        }
        Ok(Checked::new(Code::Struct(codes), Type::structure(types)))
    }
}

fn unsupported(whole: &Expression, a: &Checked, b: &Checked) -> Refused {
    let base = |checked: &Checked| checked.ty.as_ref().map_or("null", Type::base_name);
    Refused::Mismatch(format!(
        "Error processing expression: {whole}. Unsupported arithmetic types. {} {}",
        base(a),
        base(b)
    ))
}

/// The digits that the result of an operation can need, by SQL Server's rules.
fn result_digits(operator: Arithmetic, a: Digits, b: Digits) -> Digits {
    let (whole_a, whole_b) = (a.precision - a.scale, b.precision - b.scale);
    let scale = a.scale.max(b.scale);
    match operator {
        Arithmetic::Add | Arithmetic::Subtract => Digits::new(scale + whole_a.max(whole_b) + 1, scale),
        Arithmetic::Multiply => Digits::new(a.precision + b.precision + 1, a.scale + b.scale),
        Arithmetic::Divide => {
            let scale = (a.scale + b.precision + 1).max(6);
            Digits::new(whole_a + b.scale + scale, scale)
        }
        Arithmetic::Modulus => Digits::new((whole_a.min(whole_b) + scale).max(1), scale),
    }
}

fn comparable(a: &Type, b: &Type, equality: bool) -> bool {
    match (a, b) {
        (Type::Date | Type::Timestamp, Type::Date | Type::Timestamp) => true,
        (Type::Boolean | Type::Array(_) | Type::Map(..) | Type::Struct(_), _) => equality && a == b,
        _ => a == b || (a.is_number() && b.is_number()),
    }
}

fn can_cast(from: &Type, to: &Type) -> bool {
    match (from, to) {
        (Type::Bytes, Type::String) => false,
        (_, Type::String) => true,
        (Type::String, Type::Array(_) | Type::Map(..) | Type::Struct(_) | Type::Bytes) => false,
        (Type::String, _) => true,
        (Type::Timestamp, Type::Date | Type::Time) | (Type::Date, Type::Timestamp) => true,
        (Type::Array(from), Type::Array(to)) => from == to || can_cast(from, to),
        (Type::Map(from_key, from_value), Type::Map(to_key, to_value)) => {
            (from_key == to_key || can_cast(from_key, to_key))
                && (from_value == to_value || can_cast(from_value, to_value))
        }
        (Type::Struct(from), Type::Struct(to)) => to.iter().all(|to| {
            let known = from.iter().find(|from| from.name == to.name);
            known.is_none_or(|from| from.ty == to.ty || can_cast(&from.ty, &to.ty))
        }),
        _ => from.is_number() && to.is_number(),
    }
}

/// The type with this name; includes custom types.
///
/// # Errors
/// If there is no such type.
pub fn resolve_type(name: &TypeName, types: &BTreeMap<String, Type>) -> std::result::Result<Type, String> {
    let ty = resolved(name, types)?;
    // Each type of the catalog may have two fields of the one before, and so twice its parts.
    if ty.fits(&mut { PARTS_MAX }) {
        return Ok(ty);
    }
    Err(format!("A type has more than {PARTS_MAX} parts"))
}

fn resolved(name: &TypeName, types: &BTreeMap<String, Type>) -> std::result::Result<Type, String> {
    Ok(match name {
        TypeName::Known(ty) => ty.clone(),
        TypeName::Custom(name, at) => {
            let unknown = || format!("line {at}: Cannot resolve unknown type: {name}");
            types.get(name).ok_or_else(unknown)?.clone()
        }
        TypeName::Array(element) => Type::array(resolved(element, types)?),
        TypeName::Map(key, value) => Type::map(resolved(key, types)?, resolved(value, types)?),
        TypeName::Struct(fields) => {
            let fields = fields
                .iter()
                .map(|(name, ty)| Ok((name.clone(), resolved(ty, types)?)));
            Type::structure(fields.collect::<std::result::Result<Vec<_>, String>>()?)
        }
    })
}
