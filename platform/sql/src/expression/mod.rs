//! Expressions: `check` infers types and builds a [`CompiledExpr`], `coerce` finds the common type of several
//! expressions, and `compiled` evaluates them.

mod check;
mod coerce;
mod compiled;
mod context;
mod deferred;

pub(crate) use check::{CheckError, Scope, ScopeColumn, TypeChecker, TypedExpr, resolve_type};
pub(crate) use compiled::{CompiledExpr, EvalFrame};
pub(crate) use context::{EvalContext, EvalError, STEPS_MAX};
pub(crate) use deferred::{DeferredCalls, is_aggregate, is_table};

#[cfg(test)]
mod tests;
