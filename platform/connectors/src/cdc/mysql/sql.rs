//! Splits a statement into tokens, and walks over them. Pure.

/// A longer statement is not understood.
const TOKENS_MAX: usize = 500_000;

/// What changes the meaning of a statement.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Dialect {
    pub is_mariadb: bool,
    /// Whether `lower_case_table_names` is on.
    pub folds_names: bool,
    /// The bits of the session's `sql_mode`.
    pub sql_mode: u64,
}

impl Dialect {
    pub(crate) fn real_is_float(self) -> bool {
        self.sql_mode & 1 != 0
    }

    fn has_ansi_quotes(self) -> bool {
        self.sql_mode & 4 != 0
    }

    /// In the modes ORACLE and MAXDB, the names of types mean other types.
    pub(crate) fn has_foreign_types(self) -> bool {
        self.sql_mode & (1 << 9 | 1 << 12) != 0
    }

    /// Whether a value that its column cannot hold fails the statement.
    pub(crate) fn is_strict(self) -> bool {
        self.sql_mode & (1 << 21 | 1 << 22) != 0
    }

    /// Whether AUTO_INCREMENT replaces zero as it does NULL.
    pub(crate) fn increments_zero(self) -> bool {
        self.sql_mode & 1 << 19 == 0
    }

    /// Whether a CHAR is read with the spaces that fill it.
    pub(crate) fn pads_chars(self) -> bool {
        self.sql_mode & 1 << 31 != 0
    }

    fn has_escapes(self) -> bool {
        self.sql_mode & 1 << 20 == 0
    }

    /// The name of a database or table as the server has it.
    pub(crate) fn folded(self, name: &str) -> String {
        if self.folds_names {
            name.to_lowercase()
        } else {
            name.to_owned()
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Token {
    /// A keyword, a name without quotes, or a number.
    Word(String),
    Name(String),
    Text(String),
    /// A literal in hexadecimal or binary digits.
    Bytes(Vec<u8>),
    Sign(char),
}

/// Splits a statement into tokens. Also returns whether the list is complete.
pub(crate) fn tokens(mut sql: &str, dialect: Dialect) -> (Vec<Token>, bool) {
    let mut tokens = Vec::new();
    let mut is_in_versioned = false;
    while tokens.len() < TOKENS_MAX {
        sql = sql.trim_start_matches(|c: char| c.is_ascii_whitespace() || c == '\x0b');
        let Some(first) = sql.chars().next() else {
            return (tokens, true);
        };
        let is_line = |rest: &str| rest.chars().next().is_none_or(|c| c <= ' ');
        // The server logs a comment for a later version without its mark, so one with the mark counts.
        let versioned = sql
            .strip_prefix("/*!")
            .or(sql.strip_prefix("/*M!").filter(|_| dialect.is_mariadb));
        if let Some(rest) = versioned {
            (sql, is_in_versioned) = (rest.trim_start_matches(|c: char| c.is_ascii_digit()), true);
        } else if let Some(rest) = sql.strip_prefix("*/").filter(|_| is_in_versioned) {
            (sql, is_in_versioned) = (rest, false);
        } else if let Some(rest) = sql.strip_prefix("/*") {
            sql = rest.split_once("*/").map_or("", |(_, rest)| rest);
        } else if first == '#' || sql.strip_prefix("--").is_some_and(is_line) {
            sql = sql.split_once('\n').map_or("", |(_, rest)| rest);
        } else if "`\"'".contains(first) {
            let is_name = first == '`' || (first == '"' && dialect.has_ansi_quotes());
            let Some((text, rest)) = quoted(&sql[1..], first, !is_name && dialect.has_escapes()) else {
                break;
            };
            tokens.push(if is_name {
                Token::Name(text)
            } else {
                Token::Text(text)
            });
            sql = rest;
        } else if is_letter(first) {
            let (token, rest) = word(sql, tokens.last() == Some(&Token::Sign('.')));
            tokens.push(token);
            sql = rest;
        } else {
            tokens.push(Token::Sign(first));
            sql = &sql[first.len_utf8()..];
        }
    }
    (tokens, false)
}

fn is_letter(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_' || c == '$' || !c.is_ascii()
}

fn word(sql: &str, is_qualified: bool) -> (Token, &str) {
    let (word, rest) = sql.split_at(sql.find(|c| !is_letter(c)).unwrap_or(sql.len()));
    let in_quotes = rest.strip_prefix('\'').and_then(|rest| rest.split_once('\''));
    let literal = match (word, in_quotes) {
        _ if is_qualified => None,
        ("x" | "X", Some((digits, rest))) => bytes(digits, 4).zip(Some(rest)),
        ("b" | "B", Some((digits, rest))) => bytes(digits, 1).zip(Some(rest)),
        _ => match word.split_at_checked(2) {
            Some(("0x", digits)) => bytes(digits, 4).zip(Some(rest)),
            Some(("0b", digits)) => bytes(digits, 1).zip(Some(rest)),
            _ => None,
        },
    };
    literal.map_or((Token::Word(word.to_owned()), rest), |(bytes, rest)| {
        (Token::Bytes(bytes), rest)
    })
}

/// The bytes of digits that have `bits` bits each.
fn bytes(digits: &str, bits: usize) -> Option<Vec<u8>> {
    let byte = |digits| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 1 << bits).ok();
    digits.as_bytes().rchunks(8 / bits).rev().map(byte).collect()
}

/// The text up to the closing quote, and what follows that.
fn quoted(sql: &str, quote: char, has_escapes: bool) -> Option<(String, &str)> {
    let (mut text, mut chars) = (String::new(), sql.chars());
    loop {
        match chars.next()? {
            c if c == quote && !chars.as_str().starts_with(quote) => return Some((text, chars.as_str())),
            c if c == quote => text.extend(chars.next()),
            '\\' if has_escapes => match chars.next()? {
                '0' => text.push('\0'),
                'b' => text.push('\x08'),
                'n' => text.push('\n'),
                'r' => text.push('\r'),
                't' => text.push('\t'),
                'Z' => text.push('\x1a'),
                wild @ ('%' | '_') => text.extend(['\\', wild]),
                c => text.push(c),
            },
            c => text.push(c),
        }
    }
}

/// The tokens that are left.
#[derive(Clone, Copy)]
pub(crate) struct Cursor<'a>(pub &'a [Token]);

impl<'a> Cursor<'a> {
    pub(crate) fn next(&mut self) -> Option<&'a Token> {
        self.0.split_off_first()
    }

    /// Consumes these space-separated keywords if they come next.
    pub(crate) fn eat(&mut self, words: &str) -> bool {
        let mut rest = *self;
        let is_next =
            |word: &str| matches!(rest.next(), Some(Token::Word(next)) if next.eq_ignore_ascii_case(word));
        let is_found = words.split(' ').all(is_next);
        if is_found {
            *self = rest;
        }
        is_found
    }

    /// Like `eat`, for the first match among choices that `|` separates.
    pub(crate) fn eat_any(&mut self, choices: &str) -> bool {
        choices.split('|').any(|words| self.eat(words))
    }

    pub(crate) fn peek_any(mut self, choices: &str) -> bool {
        self.eat_any(choices)
    }

    pub(crate) fn sign(&mut self, sign: char) -> bool {
        self.0.first() == Some(&Token::Sign(sign)) && self.next().is_some()
    }

    pub(crate) fn name(&mut self) -> Option<&'a str> {
        let (Token::Word(name) | Token::Name(name) | Token::Text(name)) = self.0.first()? else {
            return None;
        };
        self.next();
        Some(name)
    }

    /// `[[DATABASE.]TABLE.]NAME`, which MariaDB and MySQL 5.7 accept for a column.
    pub(crate) fn column_name(&mut self) -> Option<&'a str> {
        self.sign('.');
        let mut name = self.name()?;
        while self.sign('.') {
            name = self.name()?;
        }
        Some(name)
    }

    /// Takes a pair of parentheses if it comes next, and returns what is between them.
    pub(crate) fn parenthesized(&mut self) -> Option<Cursor<'a>> {
        let mut depth = 0_i32;
        let closes = |token: &Token| {
            depth += i32::from(*token == Token::Sign('(')) - i32::from(*token == Token::Sign(')'));
            depth <= 0
        };
        let end = self.0.iter().position(closes).filter(|end| *end > 0)?;
        let parenthesized = Cursor(&self.0[1..end]);
        self.0 = &self.0[end + 1..];
        Some(parenthesized)
    }

    /// Skips a token, or over parentheses with their content. Returns whether there was any.
    pub(crate) fn skip(&mut self) -> bool {
        self.parenthesized().is_some() || self.next().is_some()
    }

    /// Takes everything before the first of these keywords outside parentheses.
    pub(crate) fn until(&mut self, choices: &str) -> Cursor<'a> {
        let all = self.0;
        while !self.peek_any(choices) && self.skip() {}
        Cursor(&all[..all.len() - self.0.len()])
    }

    /// The parts between commas outside parentheses.
    pub(crate) fn items(mut self) -> Vec<Cursor<'a>> {
        let mut items = Vec::new();
        while !self.0.is_empty() {
            let all = self.0;
            while self.0.first() != Some(&Token::Sign(',')) && self.skip() {}
            items.push(Cursor(&all[..all.len() - self.0.len()]));
            self.next();
        }
        items
    }
}
