//! Splits text into tokens. Words keep their case; the parser decides which are keywords.

use super::syntax_error::{Position, SyntaxError};

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Token {
    /// An identifier or keyword without quotes.
    Word(String),
    /// An identifier in back-quotes or double quotes.
    Quoted(String),
    /// `${name}`.
    Variable(String),
    /// Text in single quotes.
    Text(String),
    /// A whole number.
    Whole(String),
    /// A number with a decimal point.
    Decimal(String),
    /// A number with an exponent.
    Float(String),
    Symbol(&'static str),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SpannedToken {
    pub token: Token,
    pub at: Position,
    /// Its position in the text, in bytes.
    pub from: usize,
    pub to: usize,
}

/// Longer symbols come first.
const SYMBOLS: [&str; 31] = [
    "=>", "->", ":=", "||", "<>", "!=", "<=", ">=", "(", ")", "[", "]", "{", "}", ",", ";", ".", "+", "-",
    "*", "/", "%", "=", "<", ">", ":", "?", "|", "&", "!", "@",
];

/// The tokens of a text, without comments and spaces.
///
/// # Errors
/// If a quote or comment is not closed, or a character begins no token.
pub(crate) fn tokens(text: &str) -> Result<Vec<SpannedToken>, SyntaxError> {
    each_token(text).collect()
}

/// Iterates over the tokens of a text. The iterator continues after an unexpected character, and ends at an unclosed
/// quote or comment.
pub(crate) fn each_token(text: &str) -> impl Iterator<Item = Result<SpannedToken, SyntaxError>> {
    let mut lexer = Lexer {
        text,
        at: 0,
        line: 1,
        column: 1,
    };
    std::iter::from_fn(move || lexer.located().transpose())
}

/// A byte order mark counts as white space: some editors begin a file with one, and scripts are concatenated from
/// files.
fn is_space(c: char) -> bool {
    c.is_whitespace() || c == '\u{feff}'
}

struct Lexer<'a> {
    text: &'a str,
    at: usize,
    line: u32,
    column: u32,
}

impl<'a> Lexer<'a> {
    fn located(&mut self) -> Result<Option<SpannedToken>, SyntaxError> {
        self.skip_space()?;
        let (from, at) = (self.at, self.position());
        if from == self.text.len() {
            return Ok(None);
        }
        let token = self.token()?;
        let to = self.at;
        Ok(Some(SpannedToken { token, at, from, to }))
    }

    fn rest(&self) -> &'a str {
        &self.text[self.at..]
    }

    fn position(&self) -> Position {
        Position {
            line: self.line,
            column: self.column,
        }
    }

    /// Returns an error at the current position, and skips the `bytes` bytes that caused it.
    fn error(&mut self, bytes: usize, what: impl Into<String>) -> SyntaxError {
        let error = SyntaxError::new(self.position(), what);
        self.advance(bytes);
        error
    }

    fn not_closed(&mut self, what: &str) -> SyntaxError {
        self.error(self.rest().len(), format!("a {what} that is not closed"))
    }

    fn advance(&mut self, bytes: usize) {
        let to = self.at + bytes;
        for c in self.text[self.at..to].chars() {
            if c == '\n' {
                self.line += 1;
                self.column = 1;
            } else {
                self.column += 1;
            }
        }
        self.at = to;
    }

    fn skip_space(&mut self) -> Result<(), SyntaxError> {
        loop {
            let space = self.rest().len() - self.rest().trim_start_matches(is_space).len();
            self.advance(space);
            let rest = self.rest();
            let comment = if rest.starts_with("--") {
                rest.find('\n').unwrap_or(rest.len())
            } else if rest.starts_with("/*") {
                let end = rest.find("*/");
                end.ok_or_else(|| self.not_closed("comment"))? + 2
            } else {
                return Ok(());
            };
            self.advance(comment);
        }
    }

    fn token(&mut self) -> Result<Token, SyntaxError> {
        let rest = self.rest();
        let first = rest.chars().next().unwrap_or_default();
        let second = rest[first.len_utf8()..].chars().next().unwrap_or_default();
        match first {
            '\'' => Ok(Token::Text(self.quoted('\'')?)),
            '`' | '"' => Ok(Token::Quoted(self.quoted(first)?)),
            '$' if second == '{' => {
                let end = rest.find('}');
                let end = end.ok_or_else(|| self.not_closed("variable"))?;
                let name = rest[2..end].to_owned();
                self.advance(end + 1);
                Ok(Token::Variable(name))
            }
            '0'..='9' => Ok(self.number()),
            '.' if second.is_ascii_digit() => Ok(self.number()),
            _ if first.is_alphabetic() || first == '_' => Ok(self.word()),
            _ => {
                let symbol = SYMBOLS.iter().find(|symbol| rest.starts_with(**symbol));
                let Some(symbol) = symbol else {
                    let hint = match first {
                        '\u{2018}'..='\u{201f}' => ": text needs straight quotes, as in 'text'",
                        _ => "",
                    };
                    return Err(self.error(first.len_utf8(), format!("unexpected character '{first}'{hint}")));
                };
                self.advance(symbol.len());
                Ok(Token::Symbol(symbol))
            }
        }
    }

    /// The text between two quotes; a doubled quote stands for one.
    fn quoted(&mut self, quote: char) -> Result<String, SyntaxError> {
        let mut found = String::new();
        let mut chars = self.rest().char_indices().skip(1).peekable();
        while let Some((i, c)) = chars.next() {
            if c != quote {
                found.push(c);
            } else if chars.next_if(|&(_, next)| next == quote).is_some() {
                found.push(quote);
            } else {
                self.advance(i + 1);
                return Ok(found);
            }
        }
        Err(self.not_closed(&quote.to_string()))
    }

    fn word(&mut self) -> Token {
        let rest = self.rest();
        let end = rest.find(|c: char| !c.is_alphanumeric() && c != '_' && c != '@');
        let word = rest[..end.unwrap_or(rest.len())].to_owned();
        self.advance(word.len());
        Token::Word(word)
    }

    fn number(&mut self) -> Token {
        let bytes = self.rest().as_bytes();
        let digits = |from: usize| from + bytes[from..].iter().take_while(|b| b.is_ascii_digit()).count();
        let mut end = digits(0);
        let mut token: fn(String) -> Token = Token::Whole;
        if bytes.get(end) == Some(&b'.') {
            end = digits(end + 1);
            token = Token::Decimal;
        }
        if matches!(bytes.get(end), Some(b'e' | b'E')) {
            let sign = usize::from(matches!(bytes.get(end + 1), Some(b'+' | b'-')));
            if digits(end + 1 + sign) > end + 1 + sign {
                end = digits(end + 1 + sign);
                token = Token::Float;
            }
        }
        // An identifier may begin with a digit: 1ST.
        let more = self.rest()[end..].find(|c: char| !c.is_alphanumeric() && c != '_' && c != '@');
        let more = more.unwrap_or(self.rest().len() - end);
        if more > 0 && !self.rest()[..end].contains('.') {
            return self.word();
        }
        let text = self.rest()[..end].to_owned();
        self.advance(end);
        token(text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expected: &[Token]) {
        let found = tokens(text).unwrap().into_iter().map(|located| located.token);
        assert_eq!(found.collect::<Vec<_>>(), expected, "{text}");
    }

    #[test]
    fn numbers_tell_their_kind_and_words_may_begin_with_digits() {
        let whole = |text: &str| Token::Whole(text.to_owned());
        let decimal = |text: &str| Token::Decimal(text.to_owned());
        let float = |text: &str| Token::Float(text.to_owned());
        check(
            "1 1.5 .5 1. 1e3 .5E-2 1st_2",
            &[
                whole("1"),
                decimal("1.5"),
                decimal(".5"),
                decimal("1."),
                float("1e3"),
                float(".5E-2"),
                Token::Word("1st_2".to_owned()),
            ],
        );
    }

    #[test]
    fn a_quote_is_written_twice_within_quotes() {
        check("'it''s'", &[Token::Text("it's".to_owned())]);
        check("`a``b`", &[Token::Quoted("a`b".to_owned())]);
        check("\"a b\"", &[Token::Quoted("a b".to_owned())]);
    }

    #[test]
    fn comments_are_space_and_positions_count_characters() {
        let found = tokens("-- one\n/* two\n */ 'é' x").unwrap();
        let at: Vec<_> = found
            .iter()
            .map(|token| (token.at.line, token.at.column))
            .collect();
        assert_eq!(at, [(3, 5), (3, 9)]);
    }

    #[test]
    fn what_is_not_closed_is_an_error_where_it_begins() {
        for (text, column) in [("a 'b", 3), ("a /* b", 3), ("`", 1), ("${x", 1), ("a \u{1}", 3)] {
            assert_eq!(tokens(text).unwrap_err().at.column, column, "{text}");
        }
    }
}
