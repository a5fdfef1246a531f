//! Parses tokens by recursive descent: `statement`, `query` and `expression` follow the grammar.

mod expression;
mod query;
mod statement;
mod types;

#[cfg(test)]
use super::ast::Expression;
use super::ast::ParsedStatement;
use super::lexer::{SpannedToken, Token, tokens};
use super::syntax_error::{Position, SyntaxError};

/// How deep brackets may be nested.
const DEPTH_MAX: usize = 64;

/// How many operators an expression may have. Each may add a level to the tree, which is processed by recursion, on
/// threads with [`STACK_BYTES`].
const OPERATORS_MAX: usize = 500;

/// The stack for the deepest expressions. In a debug build, a level takes up to 16 KiB.
pub(crate) const STACK_BYTES: usize = 16 << 20;

/// The maximum number of AST nodes that the parser copies. It rewrites `CASE value WHEN` as one comparison for each
/// WHEN, which copies `value`.
const COPIES_MAX: usize = 10_000;

/// The maximum number of elements in a list. It also limits the columns of a source or query, because planning compares
/// them pairwise.
pub(crate) const LIST_MAX: usize = 4096;

/// How many statements a text may have.
const STATEMENTS_MAX: usize = 10_000;

/// Keywords that need quotes as identifiers.
const RESERVED: &[&str] = &[
    "ADVANCE",
    "ALL",
    "AND",
    "AS",
    "AT",
    "BEGINNING",
    "BETWEEN",
    "BY",
    "CASE",
    "CAST",
    "CONNECTOR",
    "CONNECTORS",
    "CREATE",
    "DAYS",
    "DECIMAL",
    "DELETE",
    "DESCRIBE",
    "DISTINCT",
    "DROP",
    "ELSE",
    "END",
    "EXISTS",
    "EXTENDED",
    "FALSE",
    "FROM",
    "FULL",
    "GROUP",
    "HAVING",
    "HOPPING",
    "HOURS",
    "IN",
    "INNER",
    "INSERT",
    "INTO",
    "IS",
    "JOIN",
    "LEFT",
    "LIKE",
    "LIMIT",
    "LIST",
    "MILLISECOND",
    "MILLISECONDS",
    "MINUTES",
    "NOT",
    "NULL",
    "ON",
    "OR",
    "OUTER",
    "PAUSE",
    "PRINT",
    "PROPERTIES",
    "QUERIES",
    "QUERY",
    "RESUME",
    "RETENTION",
    "RIGHT",
    "RUN",
    "SAMPLE",
    "SCRIPT",
    "SECONDS",
    "SELECT",
    "SIZE",
    "STREAM",
    "STREAMS",
    "TABLE",
    "TERMINATE",
    "THEN",
    "TO",
    "TOPIC",
    "TOPICS",
    "TRUE",
    "TUMBLING",
    "UNSET",
    "VALUES",
    "WHEN",
    "WHERE",
    "WINDOW",
    "WITH",
    "WITHIN",
];

/// Common words of statements that are not reserved.
const UNRESERVED: &str = "ALTER ARRAY ASSERT BIGINT BOOLEAN BYTES CHANGES DATE DEFINE DOUBLE EMIT EXPLAIN FINAL FORMAT \
    FUNCTIONS GRACE HEADERS INTEGER KAFKA_TOPIC KEY KEY_FORMAT MAP PARTITION PARTITIONS PERIOD PLUGINS PRIMARY REPLACE REPLICAS \
    ROWOFFSET ROWPARTITION ROWTIME SESSION SET SHOW SINK SOURCE STRING STRUCT TABLES TIME TIMESTAMP TYPES UNDEFINE VALUE_FORMAT \
    VARCHAR VARIABLES WINDOWEND WINDOWSTART";

/// The words of the language that a shell completes.
pub fn keywords() -> impl Iterator<Item = &'static str> {
    RESERVED.iter().copied().chain(UNRESERVED.split(' '))
}

/// Whether a word, in upper case, needs quotes as an identifier.
pub(crate) fn is_reserved(word: &str) -> bool {
    RESERVED.binary_search(&word).is_ok()
}

/// Parses all statements of a text. The last one needs no semicolon.
///
/// # Errors
/// The first unexpected token.
pub(crate) fn statements(text: &str) -> Result<Vec<ParsedStatement>, SyntaxError> {
    let tokens = tokens(text)?;
    let mut parser = Parser::new(text, &tokens);
    let mut found = Vec::new();
    while parser.at < tokens.len() {
        if found.len() == STATEMENTS_MAX {
            return Err(parser.error(format!("more than {STATEMENTS_MAX} statements at once")));
        }
        let first = parser.at;
        let parsed = parser.statement().and_then(|statement| {
            if parser.at < tokens.len() {
                parser.expect_symbol(";")?;
            }
            Ok(statement)
        });
        let end = tokens[first..]
            .iter()
            .find(|located| located.token == Token::Symbol(";"))
            .map_or(text.len(), |located| located.from);
        let source = text[tokens[first].from..end].trim_end().to_owned();
        let statement = parsed.map_err(|error| SyntaxError {
            statement: format!("{source};"),
            ..error
        })?;
        found.push(ParsedStatement {
            statement,
            text: source,
        });
    }
    Ok(found)
}

/// Parses a single expression.
///
/// # Errors
/// The first unexpected token.
#[cfg(test)]
pub(crate) fn expression(text: &str) -> Result<Expression, SyntaxError> {
    let tokens = tokens(text)?;
    let mut parser = Parser::new(text, &tokens);
    let found = parser.expression()?;
    if parser.at < tokens.len() {
        return Err(parser.unexpected("the end"));
    }
    Ok(found)
}

struct Parser<'a> {
    text: &'a str,
    tokens: &'a [SpannedToken],
    at: usize,
    depth: usize,
    operators: usize,
    copies: usize,
}

impl<'a> Parser<'a> {
    fn new(text: &'a str, tokens: &'a [SpannedToken]) -> Parser<'a> {
        Parser {
            text,
            tokens,
            at: 0,
            depth: 0,
            operators: 0,
            copies: 0,
        }
    }

    fn peek(&self) -> Option<&'a Token> {
        self.tokens.get(self.at).map(|located| &located.token)
    }

    fn position(&self) -> Position {
        match self.tokens.get(self.at).or(self.tokens.last()) {
            Some(located) => located.at,
            None => Position { line: 1, column: 1 },
        }
    }

    fn found(&self) -> &'a str {
        match self.tokens.get(self.at) {
            Some(located) => &self.text[located.from..located.to],
            None => "<EOF>",
        }
    }

    /// An error for the next token, with what was expected.
    fn unexpected(&self, expected: &str) -> SyntaxError {
        let (at, found) = (self.position(), self.found());
        let what =
            format!("Syntax Error\nSyntax error at or near '{found}' at line {at}: expected {expected}");
        SyntaxError::new(at, what)
    }

    fn missing(&self, expected: &str) -> SyntaxError {
        self.error(format!(
            "Syntax Error\nmissing '{expected}' at '{}'",
            self.found()
        ))
    }

    fn error(&self, what: impl Into<String>) -> SyntaxError {
        SyntaxError::new(self.position(), what)
    }

    /// Whether the next tokens are these keywords.
    fn peek_keywords(&self, words: &[&str]) -> bool {
        words.iter().enumerate().all(|(i, expected)| {
            let token = self.tokens.get(self.at + i).map(|located| &located.token);
            matches!(token, Some(Token::Word(word)) if word.eq_ignore_ascii_case(expected))
        })
    }

    fn peek_symbol(&self, symbol: &str) -> bool {
        matches!(self.peek(), Some(Token::Symbol(found)) if *found == symbol)
    }

    /// Consumes these keywords, if they are next.
    fn accept(&mut self, words: &[&str]) -> bool {
        let peek_keywords = self.peek_keywords(words);
        self.at += if peek_keywords { words.len() } else { 0 };
        peek_keywords
    }

    /// Consumes one of these keywords; returns which.
    fn accept_any(&mut self, words: &[&'static str]) -> Option<&'static str> {
        let found = words.iter().find(|word| self.peek_keywords(&[word]))?;
        self.at += 1;
        Some(found)
    }

    fn accept_symbol(&mut self, symbol: &str) -> bool {
        let peek_keywords = self.peek_symbol(symbol);
        self.at += usize::from(peek_keywords);
        peek_keywords
    }

    fn expect(&mut self, words: &[&str]) -> Result<(), SyntaxError> {
        for word in words {
            if !self.accept(&[word]) {
                return Err(self.missing(word));
            }
        }
        Ok(())
    }

    fn expect_symbol(&mut self, symbol: &str) -> Result<(), SyntaxError> {
        if self.accept_symbol(symbol) {
            return Ok(());
        }
        Err(self.missing(symbol))
    }

    /// An identifier: in upper case unless it is quoted.
    fn identifier(&mut self) -> Result<String, SyntaxError> {
        let name = match self.peek() {
            Some(Token::Quoted(name)) => name.clone(),
            Some(Token::Word(word)) => {
                let upper = word.to_uppercase();
                if is_reserved(&upper) {
                    return Err(self.unexpected("a name; in back-quotes this word is one"));
                }
                upper
            }
            _ => return Err(self.unexpected("a name")),
        };
        self.at += 1;
        Ok(name)
    }

    fn text(&mut self) -> Result<String, SyntaxError> {
        let Some(Token::Text(text)) = self.peek() else {
            return Err(self.unexpected("text in single quotes"));
        };
        self.at += 1;
        Ok(text.clone())
    }

    /// An identifier or quoted text.
    fn resource(&mut self) -> Result<String, SyntaxError> {
        match self.tokens.get(self.at) {
            Some(SpannedToken {
                token: Token::Text(text),
                ..
            }) => {
                self.at += 1;
                Ok(text.clone())
            }
            // A topic's name keeps its case without quotes too.
            Some(SpannedToken {
                token: Token::Word(word),
                ..
            }) if !is_reserved(&word.to_uppercase()) => {
                self.at += 1;
                Ok(word.clone())
            }
            _ => self.identifier(),
        }
    }

    fn whole<T: std::str::FromStr>(&mut self) -> Result<T, SyntaxError> {
        let Some(Token::Whole(digits)) = self.peek() else {
            return Err(self.unexpected("a whole number"));
        };
        let found = digits
            .parse()
            .map_err(|_| self.error(format!("Invalid numeric literal: {digits}")))?;
        self.at += 1;
        Ok(found)
    }

    /// One or more items, separated by commas.
    fn list<T>(
        &mut self,
        mut one: impl FnMut(&mut Self) -> Result<T, SyntaxError>,
    ) -> Result<Vec<T>, SyntaxError> {
        let mut found = vec![one(self)?];
        while self.accept_symbol(",") {
            if found.len() == LIST_MAX {
                return Err(self.error(format!("a list with more than {LIST_MAX} elements")));
            }
            found.push(one(self)?);
        }
        Ok(found)
    }

    /// Runs `inner` one nesting level deeper, and enforces the depth limit.
    fn nested<T>(
        &mut self,
        inner: impl FnOnce(&mut Self) -> Result<T, SyntaxError>,
    ) -> Result<T, SyntaxError> {
        // The outermost level has no bracket.
        if self.depth > DEPTH_MAX {
            return Err(self.error(format!("more than {DEPTH_MAX} brackets within each other")));
        }
        self.depth += 1;
        let found = inner(self);
        self.depth -= 1;
        found
    }
}

#[cfg(test)]
mod tests;
