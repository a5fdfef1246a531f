//! Helpers that all clauses of a query share: the query's target, the check of conditions, and error messages.

use crate::expression::{CheckError, CompiledExpr, TypedExpr};
use crate::language::Expression;
use crate::types::Type;

/// The destination of a query's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueryTarget<'a> {
    /// A stream or table, whose key must be among the selected columns.
    Into(&'a str),
    /// A client, which may receive tombstones for the deleted rows of a table.
    Client { sees_deletions: bool },
}

impl QueryTarget<'_> {
    pub(crate) fn is_client(self) -> bool {
        matches!(self, QueryTarget::Client { .. })
    }

    pub(crate) fn sees_deletions(self) -> bool {
        self != QueryTarget::Client {
            sees_deletions: false,
        }
    }
}

/// Completes an error message with the clause.
pub(crate) fn clause_error(clause: &str, refused: CheckError) -> String {
    match refused {
        CheckError::Plain(message)
        | CheckError::UnknownColumn(message)
        | CheckError::AmbiguousColumn(message) => message,
        CheckError::Mismatch(message) if clause == "SELECT" => message,
        CheckError::Mismatch(message) => format!("Error in {clause} expression: {message}"),
        CheckError::Invalid(message) | CheckError::NoCommonType(message) if clause == "SELECT" => {
            format!("Invalid Select: {message}")
        }
        CheckError::Invalid(message) | CheckError::NoCommonType(message) => {
            format!("Invalid Predicate: {message}")
        }
    }
}

/// Checks that a condition is a boolean.
pub(crate) fn check_condition(
    clause: &str,
    expression: &Expression,
    checked: TypedExpr,
) -> Result<CompiledExpr, String> {
    match &checked.ty {
        Some(Type::Boolean) => Ok(checked.code),
        ty => {
            let ty = ty.as_ref().map_or_else(|| "null".to_owned(), ToString::to_string);
            Err(format!(
                "Type error in {clause} expression: Should evaluate to boolean but is {expression} ({ty}) instead."
            ))
        }
    }
}
