//! Syntax errors and their positions in the text.

use std::fmt::{self, Display, Formatter};

/// A position in a text, counted from 1. All positions compare as equal, so that trees compare by content.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Position {
    pub line: u32,
    pub column: u32,
}

impl PartialEq for Position {
    fn eq(&self, _: &Position) -> bool {
        true
    }
}

impl Eq for Position {}

impl Display for Position {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        write!(out, "{}:{}", self.line, self.column)
    }
}

/// Why a text is no valid statement, and where.
#[derive(Clone, Debug)]
pub(crate) struct SyntaxError {
    pub at: Position,
    /// The error message.
    pub what: String,
    /// The statement with the error.
    pub statement: String,
}

impl SyntaxError {
    pub(crate) fn new(at: Position, what: impl Into<String>) -> SyntaxError {
        SyntaxError {
            at,
            what: what.into(),
            statement: String::new(),
        }
    }
}

impl Display for SyntaxError {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        write!(out, "line {}: {}", self.at, self.what)?;
        if !self.statement.is_empty() {
            write!(out, "\nStatement: {}", self.statement)?;
        }
        Ok(())
    }
}

impl std::error::Error for SyntaxError {}
