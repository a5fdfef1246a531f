//! The language: parses statements, and prints expressions like ksqlDB does in its errors.
//!
//! `lexer` makes tokens, `parser` the `tree`, and `print` text. Nothing here knows which streams exist.

mod lexer;
mod parser;
mod print;
mod syntax_error;
mod tree;
mod variables;

#[cfg(test)]
pub use parser::expression;
pub use parser::{LIST_MAX, STACK_BYTES, keywords, statements};
pub use print::quoted;
pub use syntax_error::{Position, SyntaxError};
pub use tree::*;
pub use variables::substitute;

/// The complete statements of a text, and the rest after the last one.
pub fn split(text: &str) -> (Vec<&str>, &str) {
    let Ok(tokens) = lexer::tokens(text) else {
        // A quote or comment is not closed yet.
        return (Vec::new(), text.trim());
    };
    let (mut whole, mut from) = (Vec::new(), 0);
    for located in tokens
        .iter()
        .filter(|located| located.token == lexer::Token::Symbol(";"))
    {
        whole.push(text[from..located.to].trim());
        from = located.to;
    }
    (whole, text[from..].trim())
}

/// The text of a CREATE statement, with columns added.
pub fn with_columns(text: &str, columns: &str) -> String {
    let tokens = lexer::tokens(text).unwrap_or_default();
    let mut depth = 0;
    let with = tokens.iter().find(|located| {
        match &located.token {
            lexer::Token::Symbol("(") => depth += 1,
            lexer::Token::Symbol(")") => depth -= 1,
            _ => {}
        }
        depth == 0 && matches!(&located.token, lexer::Token::Word(word) if word.eq_ignore_ascii_case("WITH"))
    });
    let (head, rest) = text.split_at(with.map_or(text.len(), |located| located.from));
    match head.trim_end().strip_suffix(')') {
        Some(head) => format!("{head}, {columns}) {rest}"),
        None => format!("{} ({columns}) {rest}", head.trim_end()),
    }
}
