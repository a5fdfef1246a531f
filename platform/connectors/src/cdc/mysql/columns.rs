//! Parses the columns, keys and options in CREATE TABLE and ALTER TABLE. Pure.
//!
//! The server has accepted the statement, so nothing is checked. Keywords that do not affect records are skipped.
//! `None` says that a part which may change records is not understood.

use super::charset::{BINARY, canonical, of_collation};
use super::definition::{Alteration, Column, ColumnPosition, Key, KeyKind, Literal, Type};
use super::sql::{Cursor, Dialect, Token};

const CHARSET: &str = "CHARACTER SET|CHAR SET|CHARSET";

/// The names of types. A longer name precedes those that it begins with.
const TYPES: &[(&str, Type, &str)] = &[
    ("TINYINT|INT1|BOOLEAN|BOOL", Type::TinyInt, ""),
    ("SMALLINT|INT2", Type::SmallInt, ""),
    ("MEDIUMINT|MIDDLEINT|INT3", Type::MediumInt, ""),
    ("INTEGER|INT|INT4", Type::Int, ""),
    ("BIGINT|INT8|SERIAL", Type::BigInt, ""),
    ("FLOAT|FLOAT4", Type::Float, ""),
    ("DOUBLE PRECISION|DOUBLE|FLOAT8|REAL", Type::Double, ""),
    ("DECIMAL|DEC|NUMERIC|FIXED", Type::Decimal, ""),
    ("BIT", Type::Bit, ""),
    ("YEAR", Type::Year, ""),
    ("DATE", Type::Date, ""),
    ("TIME", Type::Time, ""),
    ("DATETIME", Type::DateTime, ""),
    ("TIMESTAMP", Type::Timestamp, ""),
    (
        "VARCHAR|VARCHARACTER|CHAR VARYING|CHARACTER VARYING",
        Type::VarChar,
        "",
    ),
    (
        "NVARCHAR|NCHAR VARCHAR|NCHAR VARYING|NATIONAL VARCHAR",
        Type::VarChar,
        "utf8mb3",
    ),
    (
        "NATIONAL CHAR VARYING|NATIONAL CHARACTER VARYING",
        Type::VarChar,
        "utf8mb3",
    ),
    ("VARBINARY", Type::VarChar, BINARY),
    ("CHAR|CHARACTER", Type::Char, ""),
    ("NCHAR|NATIONAL CHAR|NATIONAL CHARACTER", Type::Char, "utf8mb3"),
    ("BINARY", Type::Char, BINARY),
    (
        "TINYBLOB|BLOB|MEDIUMBLOB|LONGBLOB|LONG VARBINARY",
        Type::Text,
        BINARY,
    ),
    (
        "TINYTEXT|TEXT|MEDIUMTEXT|LONGTEXT|LONG VARCHAR|LONG CHAR VARYING|LONG",
        Type::Text,
        "",
    ),
    ("ENUM", Type::Enum, ""),
    ("SET", Type::Set, ""),
    ("JSON", Type::Json, ""),
    ("POINT", Type::Point, ""),
    (
        "GEOMETRY|LINESTRING|POLYGON|MULTIPOINT|MULTILINESTRING|MULTIPOLYGON",
        Type::Geometry,
        "",
    ),
    ("GEOMETRYCOLLECTION|GEOMCOLLECTION", Type::Geometry, ""),
    ("VECTOR", Type::Vector, ""),
    ("UUID", Type::Uuid, ""),
    ("INET4", Type::Inet4, ""),
    ("INET6", Type::Inet6, ""),
];

/// Gathers the alterations of one statement.
pub(crate) struct AlterationParser {
    pub dialect: Dialect,
    pub alterations: Vec<Alteration>,
}

impl AlterationParser {
    /// A column or a key: an element of CREATE TABLE, or what follows ADD.
    pub(crate) fn element(&mut self, mut cursor: Cursor<'_>) -> Option<()> {
        let is_column = cursor.eat("COLUMN");
        if !is_column {
            if cursor.peek_any(
                "CONSTRAINT|PRIMARY|UNIQUE|KEY|INDEX|FULLTEXT|SPATIAL|VECTOR KEY|VECTOR INDEX|FOREIGN|CHECK",
            ) {
                return self.key(cursor);
            }
            if cursor.peek_any("SYSTEM VERSIONING") {
                self.alterations.push(Alteration::Versioned(true));
            }
            if cursor.peek_any("SYSTEM VERSIONING|PERIOD FOR|PERIOD IF") {
                return Some(());
            }
        }
        let is_optional = cursor.eat("IF NOT EXISTS");
        let columns = cursor.parenthesized().map_or(vec![cursor], Cursor::items);
        for column in columns {
            match column.peek_any("CONSTRAINT|PRIMARY|UNIQUE|KEY|INDEX|FOREIGN|CHECK") {
                true => self.key(column)?,
                false => self.column(column, None, is_optional)?,
            }
        }
        Some(())
    }

    /// `NAME TYPE ATTRIBUTES [FIRST | AFTER NAME]`
    pub(crate) fn column(
        &mut self,
        mut cursor: Cursor<'_>,
        old: Option<&str>,
        is_optional: bool,
    ) -> Option<()> {
        let name = cursor.column_name()?.to_owned();
        let mut purpose = cursor.peek_any("SERIAL").then_some(KeyKind::Unique);
        let mut column = Column {
            name,
            ..self.data_type(&mut cursor)?
        };
        let mut position = None;
        let mut says_null = false;
        let mut attributes = cursor;
        while !cursor.0.is_empty() && !cursor.peek_any("PARTITION BY|REMOVE PARTITIONING") {
            if cursor.eat("FIRST") {
                position = Some(ColumnPosition::First);
            } else if cursor.eat("AFTER") {
                position = Some(ColumnPosition::After(cursor.name()?.to_owned()));
            } else if cursor.eat_any("PRIMARY KEY|KEY") {
                purpose = Some(KeyKind::Primary);
            } else if cursor.eat_any("UNIQUE KEY|UNIQUE") {
                purpose = purpose.or(Some(KeyKind::Unique));
            } else if cursor.eat("SERIAL DEFAULT VALUE") {
                (column.required, column.increments, purpose) =
                    (true, true, purpose.or(Some(KeyKind::Unique)));
            } else if cursor.eat("REFERENCES") {
                self.references("", cursor.until("FIRST|AFTER"));
            } else if let ends_version = cursor.peek_any("AS ROW END")
                && cursor.eat_any("WITH SYSTEM VERSIONING|AS ROW")
            {
                column.ends_version |= ends_version;
                self.alterations.push(Alteration::Versioned(true));
            } else {
                says_null |= cursor.peek_any("NULL");
                attribute(&mut cursor, &mut column)?;
            }
        }
        if column.generated || column.default == Some(Literal::Computed) {
            let words = attributes
                .until("AFTER")
                .0
                .iter()
                .filter_map(|token| match token {
                    Token::Word(word) | Token::Name(word) => Some(word.clone()),
                    _ => None,
                });
            column.sources = words.collect();
        }
        if let Some(purpose) = purpose {
            let is_long = self.dialect.is_mariadb && column.kind == Type::Text && purpose == KeyKind::Unique;
            self.add_key(
                "",
                if is_long { KeyKind::Hashed } else { purpose },
                vec![column.name.clone()],
            );
        }
        let old = old.map(str::to_owned);
        self.alterations.push(Alteration::Column {
            old,
            column,
            position,
            is_optional,
            says_null,
        });
        Some(())
    }

    fn data_type(&self, cursor: &mut Cursor<'_>) -> Option<Column> {
        let first = *cursor;
        let (_, kind, charset) = TYPES.iter().find(|(names, ..)| cursor.eat_any(names))?;
        let mut column = Column {
            kind: *kind,
            charset: (*charset).to_owned(),
            ..Column::default()
        };
        let mut arguments = cursor
            .parenthesized()
            .map(Cursor::items)
            .unwrap_or_default()
            .into_iter();
        if kind.has_labels() {
            let label = |mut label: Cursor<'_>| match label.next()? {
                // This character stands for bytes that could not be decoded.
                Token::Text(text) if !text.contains('\u{fffd}') => {
                    Some(text.trim_end_matches(' ').to_owned())
                }
                // Their meaning depends on the character set.
                Token::Bytes(bytes) if bytes.is_ascii() => String::from_utf8(bytes.clone()).ok(),
                _ => None,
            };
            column.labels = arguments.map(label).collect::<Option<_>>()?;
        } else {
            let mut number = || arguments.next()?.name()?.parse().ok();
            (column.length, column.scale) = (number(), number());
        }
        match kind {
            _ if self.dialect.has_foreign_types() => return None,
            Type::TinyInt if first.peek_any("BOOL|BOOLEAN") => column.length = Some(1),
            Type::BigInt if first.peek_any("SERIAL") => {
                (column.unsigned, column.required, column.increments) = (true, true, true)
            }
            Type::Double if first.peek_any("REAL") && self.dialect.real_is_float() => {
                column.kind = Type::Float
            }
            // A single number is the precision in bits.
            Type::Float if column.scale.is_none() && column.length.take() > Some(24) => {
                column.kind = Type::Double
            }
            Type::Decimal => {
                column.length = column.length.filter(|digits| *digits > 0).or(Some(10));
                column.scale = column.scale.or(Some(0));
            }
            Type::Bit | Type::Char => column.length = column.length.or(Some(1)),
            Type::Json if self.dialect.is_mariadb => {
                (column.kind, column.variant, column.charset) =
                    (Type::Text, "LONGTEXT".to_owned(), "utf8mb4".to_owned());
            }
            Type::Text | Type::Geometry => {
                (column.variant, column.length) = (Cursor(first.0).name()?.to_ascii_uppercase(), None);
            }
            _ => {}
        }
        Some(column)
    }

    fn key(&mut self, mut cursor: Cursor<'_>) -> Option<()> {
        let mut name = "";
        if cursor.eat("CONSTRAINT") {
            cursor.eat("IF NOT EXISTS");
            if !cursor.peek_any("PRIMARY|UNIQUE|FOREIGN|CHECK") {
                name = cursor.name()?;
            }
        }
        let purpose = if cursor.eat("PRIMARY") {
            KeyKind::Primary
        } else if cursor.eat("UNIQUE") {
            KeyKind::Unique
        } else if cursor.peek_any("FOREIGN|CHECK") {
            self.references(name, cursor);
            return Some(());
        } else {
            cursor.eat_any("FULLTEXT|SPATIAL|VECTOR");
            KeyKind::Plain
        };
        cursor.eat_any("KEY|INDEX");
        cursor.eat("IF NOT EXISTS");
        if !cursor.peek_any("USING") {
            name = cursor.name().unwrap_or(name);
        }
        self.index(name, purpose, cursor)
    }

    /// `[USING KIND] (COLUMNS) OPTIONS`
    pub(crate) fn index(&mut self, name: &str, purpose: KeyKind, mut cursor: Cursor<'_>) -> Option<()> {
        let mut rest = cursor;
        rest.until("USING HASH");
        let is_hashed = self.dialect.is_mariadb && purpose == KeyKind::Unique && !rest.0.is_empty();
        while cursor.name().is_some() {}
        let columns = cursor
            .parenthesized()?
            .items()
            .into_iter()
            .map(|mut part| part.name().map(str::to_owned));
        let columns = columns.collect::<Option<_>>().unwrap_or_default();
        self.add_key(name, if is_hashed { KeyKind::Hashed } else { purpose }, columns);
        Some(())
    }

    fn references(&mut self, name: &str, mut cursor: Cursor<'_>) {
        cursor.until("CASCADE|SET NULL");
        if !cursor.0.is_empty() {
            self.add_key(name, KeyKind::Cascading, Vec::new());
        }
    }

    fn add_key(&mut self, name: &str, purpose: KeyKind, columns: Vec<String>) {
        let name = if purpose == KeyKind::Primary {
            "PRIMARY"
        } else {
            name
        }
        .to_owned();
        self.alterations.push(Alteration::AddKey(Key {
            name,
            purpose,
            columns,
        }));
    }

    /// The options of a table.
    pub(crate) fn options(&mut self, mut cursor: Cursor<'_>) {
        self.alterations.extend(charset(cursor).map(Alteration::Charset));
        while !cursor.until("SYSTEM VERSIONING|SEQUENCE").0.is_empty() || !cursor.0.is_empty() {
            if cursor.eat("SYSTEM VERSIONING") {
                self.alterations.push(Alteration::Versioned(true));
            } else if cursor.eat("SEQUENCE") && cursor.sign('=') && cursor.eat("1") {
                self.alterations.push(Alteration::Sequence);
            }
        }
    }
}

/// The character set that options name; empty for DEFAULT.
pub(crate) fn charset(mut cursor: Cursor<'_>) -> Option<String> {
    let mut found = None;
    loop {
        let is_collation = cursor.eat("COLLATE");
        if is_collation || cursor.eat_any(CHARSET) {
            cursor.sign('=');
            found = match (cursor.eat("DEFAULT"), is_collation) {
                (true, true) => found,
                (true, false) => Some(String::new()),
                (false, true) => found.or(of_collation(cursor.name()?)),
                (false, false) => Some(canonical(cursor.name()?)),
            };
        } else if !cursor.skip() {
            return found;
        }
    }
}

fn attribute(cursor: &mut Cursor<'_>, column: &mut Column) -> Option<()> {
    if cursor.eat_any("UNSIGNED|ZEROFILL") {
        column.unsigned = true;
    } else if cursor.eat("NOT NULL") {
        column.required = true;
    } else if cursor.eat("NULL") {
        column.required = false;
    } else if cursor.eat("AUTO_INCREMENT") {
        (column.required, column.increments) = (true, true);
    } else if cursor.eat("AS") {
        column.generated = true;
    } else if cursor.eat("DEFAULT") {
        column.default = literal(cursor);
    } else if cursor.eat_any(CHARSET) {
        column.charset = canonical(cursor.name()?);
    } else if cursor.eat("COLLATE") {
        if let Some(charset) = of_collation(cursor.name()?).filter(|charset| charset != "default") {
            column.charset = charset;
        }
    } else if let Some((_, charset)) = [("ASCII", "latin1"), ("UNICODE", "ucs2"), ("BYTE", BINARY)]
        .into_iter()
        .find(|(word, _)| cursor.eat(word))
    {
        charset.clone_into(&mut column.charset);
    } else {
        // The word after these may be DEFAULT.
        cursor.eat_any("COLUMN_FORMAT|STORAGE");
        cursor.skip();
    }
    Some(())
}

/// What follows DEFAULT; `None` for NULL.
pub(crate) fn literal(cursor: &mut Cursor<'_>) -> Option<Literal> {
    if cursor.eat("NULL") {
        return None;
    }
    if cursor.eat_any("CURRENT_TIMESTAMP|NOW|LOCALTIMESTAMP|LOCALTIME") {
        return Some(Literal::Now);
    }
    if let Some(truth) = ["FALSE", "TRUE"].into_iter().position(|word| cursor.eat(word)) {
        return Some(Literal::Text(truth.to_string()));
    }
    // A character set, N, DATE or TIME may precede a string.
    if let [Token::Word(word), Token::Text(_) | Token::Bytes(_), ..] = cursor.0
        && !word.starts_with(|c: char| c.is_ascii_digit())
    {
        cursor.next();
    }
    let mut text = String::new();
    match cursor.0.first()? {
        Token::Bytes(bytes) => return cursor.next().map(|_| Literal::Bytes(bytes.clone())),
        Token::Text(_) => {
            while let Some(Token::Text(part)) = cursor.0.first() {
                text.push_str(part);
                cursor.next();
            }
        }
        _ => {
            while let Some(token) = cursor.0.first() {
                match token {
                    Token::Sign(sign @ ('+' | '-' | '.')) => text.push(*sign),
                    Token::Word(word) if word.starts_with(|c: char| c.is_ascii_digit()) => {
                        text.push_str(word)
                    }
                    _ => break,
                }
                cursor.next();
            }
            if text.is_empty() {
                cursor.skip();
                return Some(Literal::Computed);
            }
        }
    }
    Some(Literal::Text(text))
}
