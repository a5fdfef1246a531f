//! [`TypeChecker`]: resolves columns and functions, infers types, and compiles expressions.

use std::collections::BTreeMap;

use klamm_formats::time;

use super::{CompiledExpr, DeferredCalls};
use crate::function::{self, ArgumentKind, TypeBindings, TypePattern};
use crate::language::{ArithmeticOperator, ColumnName, Comparison, Expression, FunctionCall, TypeName};
use crate::types::{DecimalDigits, TYPE_NODES_MAX, Type};
use crate::value::Value;

/// A column that expressions can use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ScopeColumn {
    /// The name or alias of its stream or table.
    pub source: String,
    pub name: String,
    pub ty: Type,
}

/// The columns of a row, in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Scope {
    pub columns: Vec<ScopeColumn>,
}

/// The reason why an expression is rejected. The caller adds a prefix to the message that depends on the clause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CheckError {
    /// A complete message.
    Plain(String),
    /// Types that do not match.
    Mismatch(String),
    /// A literal that is not a valid value of its type.
    Invalid(String),
    /// Expressions that need a common type, and have none.
    NoCommonType(String),
    UnknownColumn(String),
    /// A column name that several sources have.
    AmbiguousColumn(String),
}

impl CheckError {
    pub(crate) fn message(self) -> String {
        let (CheckError::Plain(message)
        | CheckError::Mismatch(message)
        | CheckError::Invalid(message)
        | CheckError::NoCommonType(message)
        | CheckError::UnknownColumn(message)
        | CheckError::AmbiguousColumn(message)) = self;
        message
    }
}

/// A compiled expression and its type. Only NULL has no type.
#[derive(Clone, Debug)]
pub(crate) struct TypedExpr {
    pub code: CompiledExpr,
    pub ty: Option<Type>,
}

impl TypedExpr {
    pub(super) fn new(code: CompiledExpr, ty: Type) -> TypedExpr {
        TypedExpr { code, ty: Some(ty) }
    }

    fn type_text(&self) -> String {
        self.ty
            .as_ref()
            .map_or_else(|| "null".to_owned(), ToString::to_string)
    }
}

pub(crate) struct TypeChecker<'a> {
    pub scope: &'a Scope,
    /// The clause for error messages: SELECT, WHERE.
    pub clause: &'static str,
    pub types: &'a BTreeMap<String, Type>,
    /// The parameters of surrounding lambdas.
    pub(super) parameters: Vec<(String, Type)>,
    /// Whether aggregate and table functions are allowed here, and the calls that were found.
    pub deferred: DeferredCalls,
    /// Caches the result for each expression. A call checks its arguments twice, before and after overload resolution,
    /// so without this cache each level of nested calls would double the work.
    known: BTreeMap<CheckCacheKey, TypedExpr>,
}

/// An expression's text, the parameters of surrounding lambdas, and whether it is inside an aggregate or table
/// function.
type CheckCacheKey = (String, Vec<(String, Type)>, bool);

type Result<T> = std::result::Result<T, CheckError>;

impl<'a> TypeChecker<'a> {
    pub(crate) fn new(
        scope: &'a Scope,
        clause: &'static str,
        types: &'a BTreeMap<String, Type>,
    ) -> TypeChecker<'a> {
        TypeChecker {
            scope,
            clause,
            types,
            parameters: Vec::new(),
            deferred: DeferredCalls::None,
            known: BTreeMap::new(),
        }
    }

    /// Type-checks and compiles an expression.
    ///
    /// # Errors
    /// Returns a [`CheckError`] with ksqlDB's message.
    pub(crate) fn check(&mut self, expression: &Expression) -> Result<TypedExpr> {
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
        let within = matches!(self.deferred, DeferredCalls::Within(_));
        let name = (expression.to_string(), self.parameters.clone(), within);
        if let Some(known) = self.known.get(&name) {
            return Ok(known.clone());
        }
        let checked = self.check_new(expression)?;
        if checked
            .ty
            .as_ref()
            .is_some_and(|ty| !ty.fits(&mut { TYPE_NODES_MAX }))
        {
            let message = format!("The type of an expression has more than {TYPE_NODES_MAX} parts");
            return Err(CheckError::Plain(message));
        }
        self.known.insert(name, checked.clone());
        Ok(checked)
    }

    fn check_new(&mut self, expression: &Expression) -> Result<TypedExpr> {
        let constant = |value, ty| Ok(TypedExpr::new(CompiledExpr::Constant(value), ty));
        match expression {
            Expression::Null => Ok(TypedExpr {
                code: CompiledExpr::Constant(Value::Null),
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
                    Type::Decimal(DecimalDigits::new(precision.max(1), scale)),
                )
            }
            Expression::Text(value) => constant(Value::text(value.as_str()), Type::String),
            Expression::TemporalLiteral(ty, text) => self.temporal_literal(ty, text),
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
                    CompiledExpr::Negate(Box::new(checked.code))
                } else {
                    checked.code
                };
                Ok(TypedExpr { code, ty: checked.ty })
            }
            Expression::Arithmetic(operator, a, b) => self.arithmetic(expression, *operator, a, b),
            Expression::Compare(comparison, a, b) => self.compare(*comparison, a, b),
            Expression::And(a, b) => {
                let (a, b) = (self.check(a)?.code, self.check(b)?.code);
                Ok(TypedExpr::new(
                    CompiledExpr::And(Box::new(a), Box::new(b)),
                    Type::Boolean,
                ))
            }
            Expression::Or(a, b) => {
                let (a, b) = (self.check(a)?.code, self.check(b)?.code);
                Ok(TypedExpr::new(
                    CompiledExpr::Or(Box::new(a), Box::new(b)),
                    Type::Boolean,
                ))
            }
            Expression::Not(inner) => {
                let inner = self.check(inner)?.code;
                Ok(TypedExpr::new(CompiledExpr::Not(Box::new(inner)), Type::Boolean))
            }
            Expression::IsNull(inner) => {
                let inner = self.check(inner)?.code;
                Ok(TypedExpr::new(
                    CompiledExpr::IsNull(Box::new(inner)),
                    Type::Boolean,
                ))
            }
            Expression::IsNotNull(inner) => {
                let inner = CompiledExpr::IsNull(Box::new(self.check(inner)?.code));
                Ok(TypedExpr::new(CompiledExpr::Not(Box::new(inner)), Type::Boolean))
            }
            Expression::Between(value, low, high) => {
                let low = self.compare(Comparison::GreaterOrEqual, value, low)?;
                let high = self.compare(Comparison::LessOrEqual, value, high)?;
                Ok(TypedExpr::new(
                    CompiledExpr::And(Box::new(low.code), Box::new(high.code)),
                    Type::Boolean,
                ))
            }
            Expression::In(value, members) => {
                let all: Vec<&Expression> = std::iter::once(&**value).chain(members).collect();
                let (_, mut codes) = self.common(&all)?;
                let value = codes.remove(0);
                Ok(TypedExpr::new(
                    CompiledExpr::In(Box::new(value), codes),
                    Type::Boolean,
                ))
            }
            Expression::Like {
                value,
                pattern,
                escape,
            } => {
                let (value, pattern) = (self.check(value)?, self.check(pattern)?);
                for (side, text) in [("value", &value), ("pattern", &pattern)] {
                    if !matches!(text.ty, None | Some(Type::String)) {
                        return Err(CheckError::Mismatch(format!(
                            "The {side} of LIKE is {} and no STRING",
                            text.type_text()
                        )));
                    }
                }
                let code = CompiledExpr::Like(Box::new(value.code), Box::new(pattern.code), *escape);
                Ok(TypedExpr::new(code, Type::Boolean))
            }
            Expression::Case { whens, otherwise } => self.case(whens, otherwise.as_deref()),
            Expression::Cast(inner, ty) => self.cast(inner, ty),
            Expression::Call(call) => self.call(call),
            Expression::Array(elements) => self.array(elements),
            Expression::Map(entries) => self.map(entries),
            Expression::Struct(fields) => self.structure(fields),
            Expression::Lambda { .. } => Err(CheckError::Plain(
                "A lambda can only be an argument of a function".to_owned(),
            )),
            Expression::Unit(_) => Err(CheckError::Plain(
                "A unit of time can only be an argument of a function".to_owned(),
            )),
        }
    }

    /// Compiles an expression as the value for a column of type `ty`.
    ///
    /// # Errors
    /// Fails if the expression cannot be converted to that type.
    pub(crate) fn check_into(&mut self, expression: &Expression, ty: &Type) -> Result<CompiledExpr> {
        let given = self.check(expression)?.ty;
        let literal = matches!(expression, Expression::Text(_))
            || !given
                .as_ref()
                .is_some_and(|given| !can_cast(given, ty) && given != ty);
        if !literal {
            let given = given.map_or_else(String::new, |given| given.to_string());
            return Err(CheckError::Plain(format!(
                "Expected type {ty} for field but got {given}({expression})"
            )));
        }
        self.check_as(expression, ty)
    }

    fn temporal_literal(&mut self, ty: &Type, text: &str) -> Result<TypedExpr> {
        let value = match ty {
            Type::Date => time::parse_date(text).map(Value::Date),
            Type::Time => time::parse_time(text).map(Value::Time),
            _ => time::parse_timestamp(text).map(Value::Timestamp),
        };
        let invalid = || CheckError::Invalid(format!("invalid input syntax for type {ty}: \"{text}\""));
        Ok(TypedExpr::new(
            CompiledExpr::Constant(value.ok_or_else(invalid)?),
            ty.clone(),
        ))
    }

    fn column(&mut self, name: &ColumnName) -> Result<TypedExpr> {
        if name.source.is_none()
            && let Some(index) = self.parameters.iter().rposition(|(known, _)| *known == name.name)
        {
            return Ok(TypedExpr::new(
                CompiledExpr::Parameter(index),
                self.parameters[index].1.clone(),
            ));
        }
        let columns = self.scope.columns.iter().enumerate();
        let of_source =
            |column: &ScopeColumn| name.source.as_ref().is_none_or(|source| *source == column.source);
        let mut found = columns.filter(|(_, column)| column.name == name.name && of_source(column));
        let Some((index, column)) = found.next() else {
            return Err(self.unknown(name));
        };
        if let Some((_, other)) = found.next() {
            return Err(CheckError::AmbiguousColumn(format!(
                "Exception while preparing statement: Line: {}, Col: {}: Column '{name}' is ambiguous. Could be {}.{name} or {}.{name}.",
                name.at.line, name.at.column, column.source, other.source
            )));
        }
        Ok(TypedExpr::new(CompiledExpr::Column(index), column.ty.clone()))
    }

    fn unknown(&self, name: &ColumnName) -> CheckError {
        if let Some(source) = &name.source
            && !self.scope.columns.iter().any(|column| column.source == *source)
        {
            return CheckError::Plain(format!("'{source}' is not a valid stream/table name or alias."));
        }
        let clause = if self.clause.is_empty() { "" } else { " " };
        let place = match name.at.line {
            0 => String::new(),
            line => format!("Line: {line}, Col: {}: ", name.at.column),
        };
        CheckError::UnknownColumn(format!(
            "{place}{}{clause}column '{name}' cannot be resolved.",
            self.clause
        ))
    }

    fn field(&mut self, base: &Expression, name: &str) -> Result<TypedExpr> {
        let checked = self.check(base)?;
        let Some(Type::Struct(fields)) = &checked.ty else {
            let what = format!("Expected STRUCT type, got: {}", checked.type_text());
            return Err(CheckError::Mismatch(what));
        };
        let index = fields.iter().position(|field| field.name == name);
        let index = index
            .ok_or_else(|| CheckError::Mismatch(format!("Could not find field '{name}' in '{base}'.")))?;
        let ty = fields[index].ty.clone();
        Ok(TypedExpr::new(
            CompiledExpr::Field(Box::new(checked.code), index),
            ty,
        ))
    }

    fn subscript(&mut self, base: &Expression, index: &Expression) -> Result<TypedExpr> {
        let (base, index) = (self.check(base)?, self.check(index)?);
        let (code, key) = (Box::new(base.code), Box::new(index.code));
        match (base.ty, index.ty) {
            (Some(Type::Array(element)), Some(Type::Integer | Type::BigInt)) => {
                Ok(TypedExpr::new(CompiledExpr::Element(code, key), *element))
            }
            (Some(Type::Map(known, value)), Some(ty)) if *known == ty => {
                Ok(TypedExpr::new(CompiledExpr::Entry(code, key), *value))
            }
            (base, index) => {
                let type_text = |ty: Option<Type>| ty.map_or_else(|| "null".to_owned(), |ty| ty.to_string());
                let what = format!(
                    "{} has no element by a subscript of type {}",
                    type_text(base),
                    type_text(index)
                );
                Err(CheckError::Mismatch(what))
            }
        }
    }

    fn arithmetic(
        &mut self,
        whole: &Expression,
        operator: ArithmeticOperator,
        a: &Expression,
        b: &Expression,
    ) -> Result<TypedExpr> {
        let (a, b) = (self.check(a)?, self.check(b)?);
        let ty = match (&a.ty, &b.ty) {
            (Some(Type::String), Some(Type::String)) if operator == ArithmeticOperator::Add => Type::String,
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
        let code = CompiledExpr::Arithmetic(operator, ty.clone(), Box::new(a.code), Box::new(b.code));
        Ok(TypedExpr::new(code, ty))
    }

    fn compare(&mut self, comparison: Comparison, a: &Expression, b: &Expression) -> Result<TypedExpr> {
        let (mut left, mut right) = (self.check(a)?, self.check(b)?);
        let distinct = matches!(comparison, Comparison::Distinct | Comparison::NotDistinct);
        if !distinct && (left.ty.is_none() || right.ty.is_none()) {
            let type_text = |side: &Expression| {
                if *side == Expression::Null {
                    "NULL".to_owned()
                } else {
                    side.to_string()
                }
            };
            let what = format!(
                "Comparison with NULL not supported: {} {comparison} {}",
                type_text(a),
                type_text(b)
            );
            return Err(CheckError::Plain(what));
        }
        self.read_time(a, &mut right, &left, b);
        self.read_time(b, &mut left, &right, a);
        let equality = distinct || matches!(comparison, Comparison::Equal | Comparison::NotEqual);
        if let (Some(x), Some(y)) = (&left.ty, &right.ty)
            && !comparable(x, y, equality)
        {
            return Err(CheckError::Mismatch(format!(
                "Cannot compare {a} ({}) to {b} ({}) with {}.",
                left.type_text(),
                right.type_text(),
                comparison.long_name()
            )));
        }
        let code = CompiledExpr::Compare(comparison, Box::new(left.code), Box::new(right.code));
        Ok(TypedExpr::new(code, Type::Boolean))
    }

    /// Text that is compared with a time is parsed as one. That includes ROWTIME and the bounds of windows, although
    /// they are BIGINT.
    fn read_time(&self, side: &Expression, text: &mut TypedExpr, other: &TypedExpr, written: &Expression) {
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
            Expression::Text(written) => match super::coerce::parse_literal(written, &wanted) {
                Ok(value) => CompiledExpr::Constant(value),
                Err(_) => return,
            },
            _ if row_time => return,
            _ => CompiledExpr::Cast(
                Box::new(text.code.clone()),
                Box::new((Type::String, wanted.clone())),
            ),
        };
        *text = match (code, row_time) {
            (CompiledExpr::Constant(Value::Timestamp(index)), true) => {
                TypedExpr::new(CompiledExpr::Constant(Value::BigInt(index)), Type::BigInt)
            }
            (code, _) => TypedExpr::new(code, wanted),
        };
    }

    fn case(
        &mut self,
        whens: &[(Expression, Expression)],
        otherwise: Option<&Expression>,
    ) -> Result<TypedExpr> {
        let mut conditions = Vec::new();
        for (when, _) in whens {
            let checked = self.check(when)?;
            if checked.ty != Some(Type::Boolean) {
                let what = format!(
                    "WHEN operand type should be boolean.\nType for '{when}' is {}",
                    checked.type_text()
                );
                return Err(CheckError::Mismatch(what));
            }
            conditions.push(checked.code);
        }
        let results: Vec<&Expression> = whens.iter().map(|(_, then)| then).chain(otherwise).collect();
        let (ty, mut codes) = self.common(&results)?;
        let none =
            || CheckError::Mismatch("Invalid Case expression. All case branches have NULL type".to_owned());
        let ty = ty.ok_or_else(none)?;
        let otherwise = otherwise.and_then(|_| codes.pop()).map(Box::new);
        let code = CompiledExpr::Case(conditions.into_iter().zip(codes).collect(), otherwise);
        Ok(TypedExpr::new(code, ty))
    }

    /// The type with this name.
    pub(crate) fn type_of(&self, name: &TypeName) -> Result<Type> {
        resolve_type(name, self.types).map_err(CheckError::Plain)
    }

    fn cast(&mut self, inner: &Expression, ty: &TypeName) -> Result<TypedExpr> {
        let to = self.type_of(ty)?;
        let checked = self.check(inner)?;
        let Some(from) = checked.ty else {
            return Ok(TypedExpr::new(CompiledExpr::Constant(Value::Null), to));
        };
        if from == to {
            return Ok(TypedExpr::new(checked.code, to));
        }
        if !can_cast(&from, &to) {
            return Err(CheckError::Invalid(format!(
                "Cast of {from} to {to} is not supported"
            )));
        }
        Ok(TypedExpr::new(
            CompiledExpr::Cast(Box::new(checked.code), Box::new((from, to.clone()))),
            to,
        ))
    }

    /// Classifies an argument for overload resolution.
    pub(super) fn argument(&mut self, argument: &Expression) -> Result<ArgumentKind> {
        Ok(match argument {
            Expression::Lambda { parameters, .. } => ArgumentKind::Lambda(parameters.len()),
            Expression::Unit(_) => ArgumentKind::Unit,
            Expression::Text(_) => ArgumentKind::Literal,
            _ => self
                .check(argument)?
                .ty
                .map_or(ArgumentKind::Null, ArgumentKind::Typed),
        })
    }

    fn call(&mut self, call: &FunctionCall) -> Result<TypedExpr> {
        let Some(function) = function::scalars().get(call.function.as_str()) else {
            return self.deferred(call);
        };
        let arguments = call.arguments.iter().map(|argument| self.argument(argument));
        let arguments = arguments.collect::<Result<Vec<_>>>()?;
        let overloads = function.overloads.iter().map(|form| &form.signature);
        let (index, mut bound) =
            function::resolve_overload(&call.written.0, overloads, &arguments).map_err(CheckError::Plain)?;
        let form = &function.overloads[index];
        let mut codes = Vec::with_capacity(arguments.len());
        let mut types = Vec::with_capacity(arguments.len());
        for (index, argument) in call.arguments.iter().enumerate() {
            let (code, ty) = self.bound_argument(form.signature.parameter(index), argument, &mut bound)?;
            codes.push(code);
            types.push(ty);
        }
        let returns = bound.resolve(&form.signature.returns);
        let unknown = || {
            CheckError::Plain(format!(
                "Function '{}' needs an argument that is not NULL",
                call.written.0
            ))
        };
        let ty = returns.ok_or_else(unknown)?;
        Ok(TypedExpr::new(CompiledExpr::Call(form, codes, types.into()), ty))
    }

    /// Compiles an argument and converts it to its parameter's type.
    pub(super) fn bound_argument(
        &mut self,
        shape: &TypePattern,
        argument: &Expression,
        bound: &mut TypeBindings,
    ) -> Result<(CompiledExpr, Type)> {
        match (shape, argument) {
            (TypePattern::Lambda(shapes, result), Expression::Lambda { parameters, body }) => {
                let depth = self.parameters.len();
                for (name, shape) in parameters.iter().zip(shapes) {
                    let unknown =
                        || CheckError::Plain(format!("The type of {name} in a lambda is not known"));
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
                    CheckError::Plain(format!(
                        "A lambda gives {ty} where {result} is needed: {argument}"
                    ))
                };
                bound.unify(result, &ty).ok_or_else(mismatch)?;
                let code = match bound.resolve(result) {
                    Some(wanted) if wanted != ty => {
                        CompiledExpr::Cast(Box::new(checked.code), Box::new((ty.clone(), wanted)))
                    }
                    _ => checked.code,
                };
                Ok((CompiledExpr::Lambda(Box::new(code)), ty))
            }
            (_, Expression::Unit(unit)) => Ok((
                CompiledExpr::Constant(Value::BigInt(unit.milliseconds())),
                Type::BigInt,
            )),
            _ => match bound.resolve(shape) {
                Some(ty) => Ok((self.check_as(argument, &ty)?, ty)),
                None => Ok((self.check(argument)?.code, Type::String)),
            },
        }
    }

    fn array(&mut self, elements: &[Expression]) -> Result<TypedExpr> {
        let hint = "(see https://github.com/confluentinc/ksql/issues/4239)";
        if elements.is_empty() {
            let what = "Array constructor cannot be empty. Please supply at least one element";
            return Err(CheckError::Plain(format!("{what} {hint}.")));
        }
        let (ty, codes) = self.common(&elements.iter().collect::<Vec<_>>())?;
        let none = || {
            CheckError::Plain(format!(
                "Cannot construct an array with all NULL elements {hint}. As a workaround, you may cast a NULL value to the desired type."
            ))
        };
        Ok(TypedExpr::new(
            CompiledExpr::Array(codes),
            Type::array(ty.ok_or_else(none)?),
        ))
    }

    fn map(&mut self, entries: &[(Expression, Expression)]) -> Result<TypedExpr> {
        let plain = |what: &str| CheckError::Plain(what.to_owned());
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
        Ok(TypedExpr::new(
            CompiledExpr::Map(keys.into_iter().zip(values).collect()),
            Type::map(key, value),
        ))
    }

    fn structure(&mut self, fields: &[(String, Expression)]) -> Result<TypedExpr> {
        let mut types = Vec::new();
        let mut codes = Vec::new();
        for (name, value) in fields {
            if types.iter().any(|(known, _)| known == name) {
                return Err(CheckError::Plain(format!(
                    "Duplicate field names found in STRUCT: '{name}'"
                )));
            }
            let checked = self.check(value)?;
            let none =
                || CheckError::Plain(format!("The field {name} of a STRUCT is NULL: cast it to a type"));
            types.push((name.clone(), checked.ty.ok_or_else(none)?));
            codes.push(checked.code);
        }
        Ok(TypedExpr::new(
            CompiledExpr::Struct(codes),
            Type::structure(types),
        ))
    }
}

fn unsupported(whole: &Expression, a: &TypedExpr, b: &TypedExpr) -> CheckError {
    let base = |checked: &TypedExpr| checked.ty.as_ref().map_or("null", Type::base_name);
    CheckError::Mismatch(format!(
        "Error processing expression: {whole}. Unsupported arithmetic types. {} {}",
        base(a),
        base(b)
    ))
}

/// The digits that the result of an operation can need, by SQL Server's rules.
fn result_digits(operator: ArithmeticOperator, a: DecimalDigits, b: DecimalDigits) -> DecimalDigits {
    let (whole_a, whole_b) = (a.precision - a.scale, b.precision - b.scale);
    let scale = a.scale.max(b.scale);
    match operator {
        ArithmeticOperator::Add | ArithmeticOperator::Subtract => {
            DecimalDigits::new(scale + whole_a.max(whole_b) + 1, scale)
        }
        ArithmeticOperator::Multiply => DecimalDigits::new(a.precision + b.precision + 1, a.scale + b.scale),
        ArithmeticOperator::Divide => {
            let scale = (a.scale + b.precision + 1).max(6);
            DecimalDigits::new(whole_a + b.scale + scale, scale)
        }
        ArithmeticOperator::Modulus => DecimalDigits::new((whole_a.min(whole_b) + scale).max(1), scale),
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
pub(crate) fn resolve_type(
    name: &TypeName,
    types: &BTreeMap<String, Type>,
) -> std::result::Result<Type, String> {
    let ty = resolve_unbounded(name, types)?;
    // A custom type may have two fields of the previous custom type, so the size can double with each definition.
    if ty.fits(&mut { TYPE_NODES_MAX }) {
        return Ok(ty);
    }
    Err(format!("A type has more than {TYPE_NODES_MAX} parts"))
}

fn resolve_unbounded(name: &TypeName, types: &BTreeMap<String, Type>) -> std::result::Result<Type, String> {
    Ok(match name {
        TypeName::Known(ty) => ty.clone(),
        TypeName::Custom(name, index) => {
            let unknown = || format!("line {index}: Cannot resolve unknown type: {name}");
            types.get(name).ok_or_else(unknown)?.clone()
        }
        TypeName::Array(element) => Type::array(resolve_unbounded(element, types)?),
        TypeName::Map(key, value) => {
            Type::map(resolve_unbounded(key, types)?, resolve_unbounded(value, types)?)
        }
        TypeName::Struct(fields) => {
            let fields = fields
                .iter()
                .map(|(name, ty)| Ok((name.clone(), resolve_unbounded(ty, types)?)));
            Type::structure(fields.collect::<std::result::Result<Vec<_>, String>>()?)
        }
    })
}
