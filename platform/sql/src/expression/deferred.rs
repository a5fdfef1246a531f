//! Calls of aggregate and table functions, which cannot be evaluated within a single row. The type checker replaces
//! each with [`CompiledExpr::Deferred`], and the planner runs it as a separate step.

use super::CompiledExpr;
use super::check::{CheckError, TypeChecker, TypedExpr};
use crate::function::{self, aggregate, table};
use crate::language::{Expression, FunctionCall};
use crate::settings::Settings;
use crate::types::Type;
use crate::value::Value;

type Result<T> = std::result::Result<T, CheckError>;

/// The kind of deferred function that the clause allows, and the calls found so far.
#[derive(Clone, Debug)]
pub(crate) enum DeferredCalls {
    None,
    /// Inside an argument of an aggregate or table function, where no other such call is allowed. The function's name
    /// is for error messages.
    Within(String),
    Aggregates(Vec<aggregate::AggregateCall>, Settings),
    Tables(Vec<table::TableFunctionCall>),
}

/// Whether this is an aggregate function.
pub(crate) fn is_aggregate(name: &str) -> bool {
    aggregate::aggregates().contains_key(name)
}

/// Whether this is a table function, which returns several rows.
pub(crate) fn is_table(name: &str) -> bool {
    table::table_functions().contains_key(name)
}

impl TypeChecker<'_> {
    pub(super) fn deferred(&mut self, call: &FunctionCall) -> Result<TypedExpr> {
        let plain = |what: String| CheckError::Plain(what);
        let name = call.function.as_str();
        if !is_aggregate(name) && !is_table(name) {
            return Err(plain(format!(
                "Can't find any functions with the name '{}'",
                call.written.0
            )));
        }
        // The arguments of the call are evaluated for single rows.
        let found = match std::mem::replace(
            &mut self.deferred,
            DeferredCalls::Within(Expression::Call(call.clone()).to_string()),
        ) {
            DeferredCalls::Aggregates(calls, settings) if is_aggregate(name) => {
                self.aggregate(call, calls, settings)
            }
            DeferredCalls::Tables(calls) if is_table(name) => self.table(call, calls),
            other => {
                let what = match (is_aggregate(name), other) {
                    (true, DeferredCalls::Within(outer)) => {
                        format!("Aggregate functions can not be nested: {outer}")
                    }
                    (true, _) => format!(
                        "{} does not support aggregate functions: {name} is an aggregate function.",
                        self.clause
                    ),
                    (false, DeferredCalls::Aggregates(..)) => {
                        "Table functions cannot be used with aggregations.".to_owned()
                    }
                    (false, _) => format!("Table functions cannot be used here: {name}"),
                };
                return Err(plain(what));
            }
        };
        let (checked, deferred) = found?;
        self.deferred = deferred;
        Ok(checked)
    }

    fn aggregate(
        &mut self,
        call: &FunctionCall,
        mut calls: Vec<aggregate::AggregateCall>,
        settings: Settings,
    ) -> Result<(TypedExpr, DeferredCalls)> {
        let function = &aggregate::aggregates()[call.function.as_str()];
        let arguments = ranked_columns(call);
        let kinds = arguments
            .iter()
            .map(|argument| self.argument(argument))
            .collect::<Result<Vec<_>>>()?;
        let signatures = function.overloads.iter().map(|form| &form.signature);
        let (at, mut bound) =
            function::resolve_overload(&call.written.0, signatures, &kinds).map_err(CheckError::Plain)?;
        let form = &function.overloads[at];
        let columns = arguments.len() - form.constants.min(arguments.len());
        let mut codes = Vec::new();
        let mut constants = Vec::new();
        for (at, argument) in arguments.iter().enumerate() {
            let (code, _) = self.bound_argument(form.signature.parameter(at), argument, &mut bound)?;
            match code {
                code if at < columns => codes.push(code),
                CompiledExpr::Constant(value) => constants.push(value),
                _ => {
                    return Err(CheckError::Plain(format!(
                        "Parameter {} passed to function {} must be a literal constant, but was expression: '{argument}'",
                        at + 1,
                        call.function
                    )));
                }
            }
        }
        if call.function.starts_with("COLLECT_") {
            constants.push(Value::BigInt(settings.collect_limit(&call.function)));
        }
        let ty = bound.resolve(&form.signature.returns);
        let ty = ty.ok_or_else(|| {
            CheckError::Plain(format!("{} needs an argument that is not NULL", call.function))
        })?;
        let digits = match ty {
            Type::Decimal(digits) if call.function == "SUM" => Some(digits),
            _ => None,
        };
        let call = aggregate::AggregateCall {
            name: function.name,
            steps: form.steps,
            arguments: codes,
            constants,
            digits,
        };
        // Equal calls share their state, so a HAVING can be added to a running query.
        let known = calls.iter().position(|known| *known == call);
        let code = CompiledExpr::Deferred(known.unwrap_or(calls.len()));
        if known.is_none() {
            calls.push(call);
        }
        Ok((
            TypedExpr::new(code, ty),
            DeferredCalls::Aggregates(calls, settings),
        ))
    }

    fn table(
        &mut self,
        call: &FunctionCall,
        mut calls: Vec<table::TableFunctionCall>,
    ) -> Result<(TypedExpr, DeferredCalls)> {
        let function = &table::table_functions()[call.function.as_str()];
        let kinds = call
            .arguments
            .iter()
            .map(|argument| self.argument(argument))
            .collect::<Result<Vec<_>>>()?;
        let signatures = function.overloads.iter().map(|form| &form.signature);
        let (at, mut bound) =
            function::resolve_overload(&call.written.0, signatures, &kinds).map_err(CheckError::Plain)?;
        let form = &function.overloads[at];
        let mut arguments = Vec::new();
        for (at, argument) in call.arguments.iter().enumerate() {
            arguments.push(
                self.bound_argument(form.signature.parameter(at), argument, &mut bound)?
                    .0,
            );
        }
        let ty = bound.resolve(&form.signature.returns);
        let ty = ty.ok_or_else(|| {
            CheckError::Plain(format!("{} needs an argument that is not NULL", call.function))
        })?;
        calls.push(table::TableFunctionCall { form, arguments });
        Ok((
            TypedExpr::new(CompiledExpr::Deferred(calls.len() - 1), ty),
            DeferredCalls::Tables(calls),
        ))
    }
}

/// `TOPK(a, b, c, 3)` orders structs by their first column.
fn ranked_columns(call: &FunctionCall) -> Vec<Expression> {
    let [first, others @ .., last] = &call.arguments[..] else {
        return call.arguments.clone();
    };
    if call.function != "TOPK" || others.is_empty() {
        return call.arguments.clone();
    }
    let columns = others
        .iter()
        .enumerate()
        .map(|(at, column)| (format!("col{at}"), column.clone()));
    let fields = std::iter::once(("sort_col".to_owned(), first.clone())).chain(columns);
    vec![Expression::Struct(fields.collect()), last.clone()]
}
