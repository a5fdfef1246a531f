//! The SQL language: parses statements, and prints expressions as ksqlDB does in its errors.
//!
//! `lexer` produces tokens, `parser` builds the `ast`, and `print` formats it. `script` splits a text into statements
//! for a shell. This module does not know which streams exist.

mod ast;
mod lexer;
mod parser;
mod print;
mod script;
mod syntax_error;
mod variables;

pub(crate) use ast::*;
#[cfg(test)]
pub(crate) use parser::expression;
pub use parser::keywords;
pub(crate) use parser::{LIST_MAX, STACK_BYTES, statements};
pub(crate) use print::quoted;
pub use script::{ScriptStatement, StatementKind, intent, script, script_file, split};
pub(crate) use syntax_error::{Position, SyntaxError};
pub use variables::Variables;

/// Whether a text may contain the settings of a connector, and so passwords. The text need not be valid SQL.
pub(crate) fn has_connector_settings(text: &str) -> bool {
    let words = || {
        text.split(|c: char| !c.is_alphanumeric() && c != '_')
            .filter(|word| !word.is_empty())
    };
    let signs = [
        ("SOURCE", "CONNECTOR"),
        ("SINK", "CONNECTOR"),
        ("CREATE", "CONNECTOR"),
        ("CONNECTOR", "CLASS"),
    ];
    words().zip(words().skip(1)).any(|(word, next)| {
        signs
            .iter()
            .any(|sign| word.eq_ignore_ascii_case(sign.0) && next.eq_ignore_ascii_case(sign.1))
    })
}

/// The text of a CREATE statement, with columns added.
pub(crate) fn with_columns(text: &str, columns: &str) -> String {
    let tokens = lexer::tokens(text).unwrap_or_default();
    let mut depth = 0;
    let with = tokens.iter().position(|located| {
        match &located.token {
            lexer::Token::Symbol("(") => depth += 1,
            lexer::Token::Symbol(")") => depth -= 1,
            _ => {}
        }
        depth == 0 && matches!(&located.token, lexer::Token::Word(word) if word.eq_ignore_ascii_case("WITH"))
    });
    // Insert the columns directly after a token, because a comment may precede WITH.
    let Some(last) = tokens[..with.unwrap_or(tokens.len())].last() else {
        return text.to_owned();
    };
    match last.token {
        lexer::Token::Symbol(")") => format!("{}, {columns}{}", &text[..last.from], &text[last.from..]),
        _ => format!("{} ({columns}){}", &text[..last.to], &text[last.to..]),
    }
}
