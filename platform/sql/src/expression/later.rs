//! Calls whose result needs more than one row, or has more than one: aggregate and table functions. The checker puts
//! [`Code::Later`] in their place, and the planner runs them as steps.

use super::Code;
use super::check::{Checked, Checker, Refused};
use crate::function::{self, aggregate, table};
use crate::language::{Call, Expression};
use crate::settings::Settings;
use crate::types::Type;
use crate::value::Value;

type Result<T> = std::result::Result<T, Refused>;

/// Which of these functions are allowed, and the calls that were found.
#[derive(Clone, Debug)]
pub enum Later {
    None,
    /// None is allowed inside an argument of such a function. Its name is for errors.
    Within(String),
    Aggregates(Vec<aggregate::Call>, Settings),
    Tables(Vec<table::Call>),
}

/// Whether this is an aggregate function.
pub fn is_aggregate(name: &str) -> bool {
    aggregate::aggregates().contains_key(name)
}

/// Whether this is a table function, which returns several rows.
pub fn is_table(name: &str) -> bool {
    table::table_functions().contains_key(name)
}

impl Checker<'_> {
    pub(super) fn later(&mut self, call: &Call) -> Result<Checked> {
        let plain = |what: String| Refused::Plain(what);
        let name = call.function.as_str();
        if !is_aggregate(name) && !is_table(name) {
            return Err(plain(format!(
                "Can't find any functions with the name '{}'",
                call.written.0
            )));
        }
        // The arguments of the call are evaluated for single rows.
        let found = match std::mem::replace(
            &mut self.later,
            Later::Within(Expression::Call(call.clone()).to_string()),
        ) {
            Later::Aggregates(calls, settings) if is_aggregate(name) => self.aggregate(call, calls, settings),
            Later::Tables(calls) if is_table(name) => self.table(call, calls),
            other => {
                let what = match (is_aggregate(name), other) {
                    (true, Later::Within(outer)) => format!("Aggregate functions can not be nested: {outer}"),
                    (true, _) => format!(
                        "{} does not support aggregate functions: {name} is an aggregate function.",
                        self.clause
                    ),
                    (false, Later::Aggregates(..)) => {
                        "Table functions cannot be used with aggregations.".to_owned()
                    }
                    (false, _) => format!("Table functions cannot be used here: {name}"),
                };
                return Err(plain(what));
            }
        };
        let (checked, later) = found?;
        self.later = later;
        Ok(checked)
    }

    fn aggregate(
        &mut self,
        call: &Call,
        mut calls: Vec<aggregate::Call>,
        settings: Settings,
    ) -> Result<(Checked, Later)> {
        let function = &aggregate::aggregates()[call.function.as_str()];
        let arguments = ranked_columns(call);
        let kinds = arguments
            .iter()
            .map(|argument| self.argument(argument))
            .collect::<Result<Vec<_>>>()?;
        let signatures = function.forms.iter().map(|form| &form.signature);
        let (at, mut bound) =
            function::choose(&call.written.0, signatures, &kinds).map_err(Refused::Plain)?;
        let form = &function.forms[at];
        let columns = arguments.len() - form.constants.min(arguments.len());
        let mut codes = Vec::new();
        let mut constants = Vec::new();
        for (at, argument) in arguments.iter().enumerate() {
            let (code, _) = self.bound_argument(form.signature.parameter(at), argument, &mut bound)?;
            match code {
                code if at < columns => codes.push(code),
                Code::Constant(value) => constants.push(value),
                _ => {
                    return Err(Refused::Plain(format!(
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
        let ty = ty
            .ok_or_else(|| Refused::Plain(format!("{} needs an argument that is not NULL", call.function)))?;
        let digits = match ty {
            Type::Decimal(digits) if call.function == "SUM" => Some(digits),
            _ => None,
        };
        let call = aggregate::Call {
            name: function.name,
            steps: form.steps,
            arguments: codes,
            constants,
            digits,
        };
        // Equal calls share their state, so a HAVING can be added to a running query.
        let known = calls.iter().position(|known| *known == call);
        let code = Code::Later(known.unwrap_or(calls.len()));
        if known.is_none() {
            calls.push(call);
        }
        Ok((Checked::new(code, ty), Later::Aggregates(calls, settings)))
    }

    fn table(&mut self, call: &Call, mut calls: Vec<table::Call>) -> Result<(Checked, Later)> {
        let function = &table::table_functions()[call.function.as_str()];
        let kinds = call
            .arguments
            .iter()
            .map(|argument| self.argument(argument))
            .collect::<Result<Vec<_>>>()?;
        let signatures = function.forms.iter().map(|form| &form.signature);
        let (at, mut bound) =
            function::choose(&call.written.0, signatures, &kinds).map_err(Refused::Plain)?;
        let form = &function.forms[at];
        let mut arguments = Vec::new();
        for (at, argument) in call.arguments.iter().enumerate() {
            arguments.push(
                self.bound_argument(form.signature.parameter(at), argument, &mut bound)?
                    .0,
            );
        }
        let ty = bound.resolve(&form.signature.returns);
        let ty = ty
            .ok_or_else(|| Refused::Plain(format!("{} needs an argument that is not NULL", call.function)))?;
        calls.push(table::Call { form, arguments });
        Ok((
            Checked::new(Code::Later(calls.len() - 1), ty),
            Later::Tables(calls),
        ))
    }
}

/// `TOPK(a, b, c, 3)` orders structs by their first column.
fn ranked_columns(call: &Call) -> Vec<Expression> {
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
