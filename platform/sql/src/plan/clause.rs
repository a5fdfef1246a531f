//! The parts that the clauses of a query share: its purpose, checks of conditions, and error messages.

use crate::expression::{Checked, Code, Refused};
use crate::language::Expression;
use crate::types::Type;

/// The use of a query's result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose<'a> {
    /// For a stream or table, whose key must be among the columns.
    Into(&'a str),
    /// For a client, which may be told when a row of a table is deleted.
    Client { sees_deletions: bool },
}

impl Purpose<'_> {
    pub fn is_client(self) -> bool {
        matches!(self, Purpose::Client { .. })
    }

    pub fn sees_deletions(self) -> bool {
        self != Purpose::Client {
            sees_deletions: false,
        }
    }
}

/// Completes an error message with the clause.
pub fn in_clause(clause: &str, refused: Refused) -> String {
    match refused {
        Refused::Plain(message) => message,
        Refused::Mismatch(message) if clause == "SELECT" => message,
        Refused::Mismatch(message) => format!("Error in {clause} expression: {message}"),
        Refused::Invalid(message) if clause == "SELECT" => format!("Invalid Select: {message}"),
        Refused::Invalid(message) => format!("Invalid Predicate: {message}"),
    }
}

/// Checks that a condition is a boolean.
pub fn condition(clause: &str, expression: &Expression, checked: Checked) -> Result<Code, String> {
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
