//! The SQL functions. Each family has a file with a table of names, descriptions and overloads. An overload has a
//! signature, in the notation of `signature`, and an implementation.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use klamm_protocol::CollectMap;

use crate::expression::{EvalContext, EvalError};
use crate::types::Type;
use crate::value::Value;

pub(crate) mod aggregate;
pub(crate) mod by_offset;
mod bytes;
mod collections;
mod datetime;
mod distinct_count;
mod json;
mod math;
mod signature;
pub(crate) mod table;
mod text;
mod url;

pub(crate) use signature::{ArgumentKind, Signature, TypeBindings, TypePattern};

/// The longest text or bytes from functions whose result can be longer than their arguments.
const LENGTH_MAX: usize = 1 << 20;

/// The largest value that one step of an expression may make, in bytes. Records are rarely larger than 1 MiB, but
/// functions multiply that, and a lambda over elements may double it each time.
const VALUE_BYTES_MAX: usize = 16 << 20;

fn too_large() -> EvalError {
    format!("the value would have more than {} MiB", VALUE_BYTES_MAX >> 20)
}

/// Checks the length of a text or bytes before they are made.
fn check_length(bytes: usize) -> Result<(), EvalError> {
    if bytes > VALUE_BYTES_MAX {
        Err(too_large())
    } else {
        Ok(())
    }
}

/// The memory that remains for the values that one step of an expression builds, in bytes.
pub(crate) struct ValueBudget(usize);

impl ValueBudget {
    /// Starts with the full limit.
    pub(crate) fn new() -> ValueBudget {
        ValueBudget(VALUE_BYTES_MAX)
    }

    /// The size of all values so far.
    pub(crate) fn used(&self) -> usize {
        VALUE_BYTES_MAX - self.0
    }

    /// Returns the value if it fits, and subtracts its size.
    pub(crate) fn take(&mut self, value: Value) -> FunctionResult {
        if value.fits(&mut self.0) {
            Ok(value)
        } else {
            Err(too_large())
        }
    }
}

/// Collects elements, and stops once they are too large: a value takes many times the memory of a short text.
fn array(elements: impl Iterator<Item = FunctionResult>) -> FunctionResult {
    let mut budget = ValueBudget::new();
    let elements = elements.map(|element| budget.take(element?));
    Ok(Value::Array(elements.collect::<Result<_, _>>()?))
}

/// Collects the entries of a map, and stops once they are too large. If a key repeats, the last entry wins.
fn map(entries: impl IntoIterator<Item = (Value, Value)>) -> FunctionResult {
    let mut budget = ValueBudget::new();
    let entries = entries
        .into_iter()
        .map(|(key, value)| Ok((budget.take(key)?, budget.take(value)?)));
    Ok(Value::Map(Arc::new(
        entries.try_collect_map::<_, _, EvalError>()?,
    )))
}

/// The result of a call.
pub(crate) type FunctionResult = Result<Value, EvalError>;

/// Runs the lambda at this index among the arguments.
pub(crate) type LambdaRunner<'a> = &'a mut dyn FnMut(usize, &[Value]) -> FunctionResult;

/// The implementation of one overload.
#[derive(Clone, Copy)]
pub(crate) enum Implementation {
    /// Called only if no argument is NULL; otherwise the result is NULL.
    Strict(fn(&[Value], &EvalContext) -> FunctionResult),
    /// Handles NULL itself.
    Plain(fn(&[Value], &EvalContext) -> FunctionResult),
    /// Also gets the types of its arguments.
    Typed(fn(&[Value], &[Type], &EvalContext) -> FunctionResult),
    /// Runs lambdas among its arguments, by their index.
    HigherOrder(fn(&[Value], LambdaRunner<'_>) -> FunctionResult),
}

impl std::fmt::Debug for Implementation {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("Run")
    }
}

/// A function, as its family declares it.
pub(crate) struct ScalarDefinition {
    name: &'static str,
    description: &'static str,
    overloads: &'static [(&'static str, Implementation)],
}

/// One overload of a scalar function.
#[derive(Debug)]
pub(crate) struct ScalarOverload {
    pub signature: Signature,
    pub run: Implementation,
}

#[derive(Debug)]
pub(crate) struct ScalarFunction {
    pub description: &'static str,
    pub overloads: Vec<ScalarOverload>,
}

/// All scalar functions by name.
pub(crate) fn scalars() -> &'static BTreeMap<&'static str, ScalarFunction> {
    static ALL: OnceLock<BTreeMap<&'static str, ScalarFunction>> = OnceLock::new();
    ALL.get_or_init(|| {
        let families = [
            math::ALL,
            text::ALL,
            bytes::ALL,
            collections::ALL,
            json::ALL,
            datetime::ALL,
            url::ALL,
        ];
        let functions = families.into_iter().flatten().map(|definition| {
            let overloads = definition.overloads.iter().map(|&(text, run)| ScalarOverload {
                signature: Signature::new(text),
                run,
            });
            let function = ScalarFunction {
                description: definition.description,
                overloads: overloads.collect(),
            };
            (definition.name, function)
        });
        functions.collect()
    })
}

/// Selects the overload for these arguments: one that matches exactly, or else the only one that matches after widening
/// numbers.
///
/// # Errors
/// Returns ksqlDB's error messages, with the function's name as the user wrote it.
pub(crate) fn resolve_overload<'a>(
    name: &str,
    overloads: impl Iterator<Item = &'a Signature>,
    arguments: &[ArgumentKind],
) -> Result<(usize, TypeBindings), String> {
    let overloads: Vec<_> = overloads.collect();
    let fitting = overloads.iter().enumerate();
    let mut fitting: Vec<_> = fitting
        .filter_map(|(index, form)| Some((index, form.accept(arguments)?)))
        .collect();
    let given = || {
        arguments
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join(", ")
    };
    let least = fitting.iter().map(|(_, bound)| bound.widened).min();
    if least == Some(0) {
        fitting.retain(|(_, bound)| bound.widened == 0);
        // Specific types take precedence over generic ones.
        fitting.sort_by_key(|(_, bound)| bound.generic);
        let unsure = arguments
            .iter()
            .any(|argument| matches!(argument, ArgumentKind::Null));
        if !unsure
            || fitting.len() == 1
            || arguments
                .iter()
                .any(|argument| !matches!(argument, ArgumentKind::Null))
        {
            return Ok(fitting.swap_remove(0));
        }
    }
    match fitting.len() {
        1 => Ok(fitting.swap_remove(0)),
        0 => {
            let alternatives = overloads
                .iter()
                .map(|form| format!("{}{form}", name.to_lowercase()));
            let alternatives: Vec<_> = alternatives.collect();
            Err(format!(
                "Function '{name}' does not accept parameters ({}).\nValid alternatives are:\n{}",
                given(),
                alternatives.join("\n")
            ))
        }
        _ => Err(format!(
            "Function '{name}' cannot be resolved due to ambiguous method parameters ({}).",
            given()
        )),
    }
}

fn string_arg(values: &[Value], index: usize) -> &str {
    values[index].as_text().unwrap_or_default()
}

fn integer_arg(values: &[Value], index: usize) -> i64 {
    values[index].as_i64().unwrap_or(0)
}

fn double_arg(values: &[Value], index: usize) -> f64 {
    values[index].as_double().unwrap_or(f64::NAN)
}

fn elements(values: &[Value], index: usize) -> &[Value] {
    match &values[index] {
        Value::Array(elements) => elements,
        _ => &[],
    }
}

fn entries(values: &[Value], index: usize) -> Arc<BTreeMap<Value, Value>> {
    match &values[index] {
        Value::Map(entries) => Arc::clone(entries),
        _ => Arc::default(),
    }
}

fn bytes_arg(values: &[Value], index: usize) -> &[u8] {
    match &values[index] {
        Value::Bytes(bytes) => bytes,
        _ => &[],
    }
}

fn some_text(text: Option<impl Into<Arc<str>>>) -> FunctionResult {
    Ok(text.map_or(Value::Null, Value::text))
}

#[cfg(test)]
mod tests;
