//! [`TableMap`]: the event that describes a table before its rows, and whether a definition fits it. Pure.
//!
//! ```text
//! id 6 · flags 2 · database · table · columns · the type of each 1 · their parameters · bitmap: may be NULL · fields
//! ```
//!
//! Without fields it tells only how values are stored. By default, MySQL adds signs and character sets. With
//! `binlog_row_metadata=FULL`, both servers add all that records need but defaults.

use super::byte_reader::{ByteReader, ParseResult, bit, text};
use super::charset::{self, BINARY, CharsetDecoder, Collations};
use super::definition::{Column, Key, KeyKind, TableDefinition, Type};

/// How a value is stored. Sizes are in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StorageType {
    Int(usize),
    Float,
    Double,
    /// All digits, and those after the point.
    Decimal(u8, u8),
    Bit(u32),
    Year,
    Date,
    /// The digits of the second; `None` in the format from before MySQL 5.6.
    Time(Option<u8>),
    DateTime(Option<u8>),
    Timestamp(Option<u8>),
    /// The maximum number of bytes.
    Char(u32),
    VarChar(u32),
    /// The size of the length.
    Blob(usize),
    Json(usize),
    Geometry(usize),
    Vector(usize),
    Enum(usize),
    Set(usize),
}

/// A column in the log.
#[derive(Clone, Debug)]
pub(crate) struct LoggedColumn {
    pub stored: StorageType,
    /// MariaDB's attribute COMPRESSED.
    pub is_compressed: bool,
    pub is_required: bool,
    unsigned: Option<bool>,
    charset: Option<String>,
    name: Option<String>,
    labels: Option<Vec<Vec<u8>>>,
    is_point: Option<bool>,
}

#[derive(Clone, Debug)]
pub(crate) struct TableMap {
    pub columns: Vec<LoggedColumn>,
    key: Vec<usize>,
}

/// The bytes that have the names of database and table, each with its length before it and a zero behind it.
pub(crate) fn name_of(body: &[u8]) -> ParseResult<&[u8]> {
    let mut input = ByteReader(body);
    input.take(8)?;
    let all = input.0;
    for _ in 0..2 {
        input.sized()?;
        input.byte()?;
    }
    Ok(&all[..all.len() - input.0.len()])
}

/// The two names in those bytes.
pub(crate) fn names(name: &[u8]) -> ParseResult<(String, String)> {
    let mut input = ByteReader(name);
    let (database, _, table) = (input.sized()?, input.byte()?, input.sized()?);
    Ok((text(database), text(table)))
}

impl StorageType {
    fn parse(kind: u8, parameters: &mut ByteReader<'_>) -> ParseResult<StorageType> {
        let mut small = |most: u8| match parameters.byte()? {
            byte if byte <= most => Ok(byte),
            byte => Err(format!("the type {kind} has the parameter {byte}")),
        };
        Ok(match kind {
            1 | 2 => StorageType::Int(kind.into()),
            9 => StorageType::Int(3),
            3 => StorageType::Int(4),
            8 => StorageType::Int(8),
            4 => small(8).map(|_| StorageType::Float)?,
            5 => small(8).map(|_| StorageType::Double)?,
            246 => {
                let digits = small(65)?;
                StorageType::Decimal(digits, small(digits)?)
            }
            16 => StorageType::Bit(u32::from(small(7)?) + 8 * u32::from(small(8)?)),
            13 => StorageType::Year,
            10 | 14 => StorageType::Date,
            7 => StorageType::Timestamp(None),
            11 => StorageType::Time(None),
            12 => StorageType::DateTime(None),
            17 => StorageType::Timestamp(Some(small(6)?)),
            18 => StorageType::DateTime(Some(small(6)?)),
            19 => StorageType::Time(Some(small(6)?)),
            15 | 141 => StorageType::VarChar(parameters.uint_le(2)? as u32),
            252 | 140 => StorageType::Blob(small(4)?.into()),
            245 => StorageType::Json(small(4)?.into()),
            255 => StorageType::Geometry(small(4)?.into()),
            242 => StorageType::Vector(small(4)?.into()),
            // The first byte is the real type, in which two inverted bits belong to the length.
            254 => match small(255)? {
                247 => StorageType::Enum(small(2)?.into()),
                248 => StorageType::Set(small(8)?.into()),
                first => StorageType::Char(u32::from(!first & 0x30) << 4 | u32::from(small(255)?)),
            },
            _ => return Err(format!("a column has the unknown type {kind}")),
        })
    }
}

impl TableMap {
    pub(crate) fn parse(body: &[u8], is_mariadb: bool, collations: &Collations) -> ParseResult<TableMap> {
        let mut input = ByteReader(&body[8 + name_of(body)?.len()..]);
        let (kinds, mut parameters) = (input.sized()?, ByteReader(input.sized()?));
        let optional = input.take(kinds.len().div_ceil(8))?;
        let mut map = TableMap {
            columns: Vec::new(),
            key: Vec::new(),
        };
        for (at, kind) in kinds.iter().enumerate() {
            map.columns.push(LoggedColumn {
                stored: StorageType::parse(*kind, &mut parameters)?,
                is_compressed: matches!(kind, 140 | 141),
                is_required: !bit(optional, at),
                unsigned: None,
                charset: None,
                name: None,
                labels: None,
                is_point: None,
            });
        }
        while let Ok(field) = input.byte() {
            map.field(field, ByteReader(input.sized()?), is_mariadb, collations)?;
        }
        Ok(map)
    }

    /// Parses one optional metadata field. Most fields have an entry for each column of certain types.
    fn field(
        &mut self,
        field: u8,
        mut input: ByteReader<'_>,
        is_mariadb: bool,
        collations: &Collations,
    ) -> ParseResult<()> {
        let is_selected = |column: &&mut LoggedColumn| match column.stored {
            _ if field == 4 => true,
            StorageType::Int(_)
            | StorageType::Float
            | StorageType::Double
            | StorageType::Decimal(..)
            | StorageType::Year => field == 1,
            StorageType::Char(_)
            | StorageType::VarChar(_)
            | StorageType::Blob(_)
            | StorageType::Vector(_) => {
                matches!(field, 2 | 3)
            }
            StorageType::Geometry(_) => field == 7 || (is_mariadb && matches!(field, 2 | 3)),
            StorageType::Set(_) => matches!(field, 5 | 10 | 11),
            StorageType::Enum(_) => matches!(field, 6 | 10 | 11),
            _ => false,
        };
        let mut meant: Vec<&mut LoggedColumn> = self.columns.iter_mut().filter(is_selected).collect();
        let charset = |id: u64| collations.get(&(id as u16)).cloned();
        // The most frequent character set comes first, and then the exceptions.
        let usual = if matches!(field, 2 | 10) {
            charset(input.packed()?)
        } else {
            None
        };
        for (at, column) in meant.iter_mut().enumerate() {
            match field {
                1 => column.unsigned = Some(bit(input.0, at ^ 7)),
                2 | 10 => column.charset.clone_from(&usual),
                3 | 11 => column.charset = charset(input.packed()?),
                4 => column.name = Some(text(input.sized()?)),
                7 => column.is_point = Some(input.packed()? == 1),
                _ => {
                    let labels = (0..input.packed()?).map(|_| input.sized().map(<[u8]>::to_vec));
                    column.labels = Some(labels.collect::<ParseResult<_>>()?);
                }
            }
        }
        while matches!(field, 2 | 8 | 9 | 10) && !input.0.is_empty() {
            let at = input.packed()? as usize;
            let second = if field == 8 { 0 } else { input.packed()? };
            match field {
                8 | 9 => self.key.push(at),
                _ => {
                    meant
                        .get_mut(at)
                        .ok_or("a character set is for no column")?
                        .charset = charset(second)
                }
            }
        }
        Ok(())
    }

    pub(crate) fn has_names(&self) -> bool {
        self.columns.iter().all(|column| column.name.is_some())
    }

    /// Whether all that the map tells agrees with a definition.
    pub(crate) fn fits(&self, definition: &TableDefinition) -> bool {
        let Some((own, hidden)) = self.columns.split_at_checked(definition.columns.len()) else {
            return false;
        };
        let Some((versions, hidden)) = hidden.split_at_checked(definition.undeclared_version_columns())
        else {
            return false;
        };
        let is_hash = |column: &LoggedColumn| {
            column.stored == StorageType::Int(8) && column.name.as_ref().is_none_or(|name| is_hash(name))
        };
        let fits = |(logged, column): (&LoggedColumn, &Column)| {
            logged.has_type_of(column)
                && logged.name.as_ref().is_none_or(|name| *name == column.name)
                && (logged.labels.is_none()
                    || logged.labels(&column.charset).as_ref() == Some(&column.labels))
        };
        hidden.len() <= definition.count(KeyKind::Hashed)
            && hidden.iter().all(is_hash)
            && versions
                .iter()
                .all(|column| column.stored == StorageType::Timestamp(Some(6)))
            && own.iter().zip(&definition.columns).all(fits)
    }

    /// Builds the definition from a table map that has column names. `hint` is a definition from another time, which
    /// supplies what the map lacks.
    pub(crate) fn definition(&self, hint: &TableDefinition) -> Option<TableDefinition> {
        let mut definition = TableDefinition {
            columns: Vec::new(),
            keys: Vec::new(),
            ..hint.clone()
        };
        let mut hashes = 0;
        let mut has_versions = false;
        for logged in &self.columns {
            let name = logged.name.clone()?;
            if hint.undeclared_version_columns() > 0 && ["row_start", "row_end"].contains(&name.as_str()) {
                has_versions = true;
                continue;
            }
            if is_hash(&name) && hint.find(&name).is_none() {
                hashes += 1;
                continue;
            }
            let known = hint
                .find(&name)
                .map(|at| &hint.columns[at])
                .filter(|known| logged.has_type_of(known));
            let mut column = Column {
                name,
                required: logged.is_required,
                ..known.cloned().or_else(|| logged.column())?
            };
            if column.kind.has_labels() {
                column.labels = logged.labels(&column.charset)?;
            }
            definition.columns.push(column);
        }
        definition.versioned &= has_versions || definition.columns.iter().any(|column| column.ends_version);
        let mut key: Vec<String> = self
            .key
            .iter()
            .map(|at| self.columns.get(*at)?.name.clone())
            .collect::<Option<_>>()?;
        key.retain(|name| definition.find(name).is_some());
        let is_kept = |known: &&Key| {
            known.purpose != KeyKind::Primary
                && known.columns.iter().all(|name| definition.find(name).is_some())
        };
        definition.keys = hint.keys.iter().filter(is_kept).cloned().collect();
        // Without a primary key, the map has the first unique one that allows no NULL.
        if !key.is_empty()
            && !definition
                .keys
                .iter()
                .any(|known| known.purpose == KeyKind::Unique && known.columns == key)
        {
            definition.keys.push(Key {
                name: "PRIMARY".to_owned(),
                purpose: KeyKind::Primary,
                columns: key,
            });
        }
        for _ in definition.count(KeyKind::Hashed)..hashes {
            definition.keys.push(Key {
                purpose: KeyKind::Hashed,
                ..Key::default()
            });
        }
        Some(definition)
    }
}

fn is_hash(name: &str) -> bool {
    name.starts_with("DB_ROW_HASH_")
}

impl LoggedColumn {
    fn labels(&self, charset: &str) -> Option<Vec<String>> {
        let decoding = CharsetDecoder::for_charset(charset);
        self.labels
            .as_ref()?
            .iter()
            .map(|label| Some(decoding.decode(label)?.into_owned()))
            .collect()
    }

    fn has_type_of(&self, column: &Column) -> bool {
        let length = column.length.unwrap_or(0);
        let bytes = length.saturating_mul(charset::width(&column.charset));
        let labels = column.labels.len();
        let is_stored_so = match (self.stored, column.kind) {
            (StorageType::Int(width), kind) => {
                kind.width() == Some(width) && self.unsigned.is_none_or(|is| is == column.unsigned)
            }
            (StorageType::Decimal(digits, scale), Type::Decimal) => {
                (length, column.scale) == (digits.into(), Some(scale.into()))
            }
            (StorageType::Bit(bits), Type::Bit) => bits == length,
            // MariaDB's old formats have sizes that the map does not tell, unless they have no fraction.
            (StorageType::Time(digits), Type::Time)
            | (StorageType::DateTime(digits), Type::DateTime)
            | (StorageType::Timestamp(digits), Type::Timestamp) => u32::from(digits.unwrap_or(0)) == length,
            (StorageType::Char(most), Type::Char) => most == bytes,
            (StorageType::VarChar(most), Type::VarChar) => {
                most == bytes.saturating_add(self.is_compressed.into())
            }
            (StorageType::Enum(size), Type::Enum) => size == 1 + usize::from(labels > 255),
            (StorageType::Set(size), Type::Set) => size == if labels > 32 { 8 } else { labels.div_ceil(8) },
            (StorageType::Geometry(_), Type::Point | Type::Geometry) => {
                self.is_point.is_none_or(|is| is == (column.kind == Type::Point))
            }
            (StorageType::Float, Type::Float)
            | (StorageType::Double, Type::Double)
            | (StorageType::Year, Type::Year)
            | (StorageType::Date, Type::Date)
            | (StorageType::Blob(_), Type::Text)
            | (StorageType::Json(_), Type::Json)
            | (StorageType::Vector(_) | StorageType::VarChar(_), Type::Vector)
            | (StorageType::Char(16), Type::Uuid | Type::Inet6)
            | (StorageType::Char(4), Type::Inet4) => true,
            _ => false,
        };
        is_stored_so
            && (column.charset.is_empty()
                || self
                    .charset
                    .as_ref()
                    .is_none_or(|charset| *charset == column.charset))
    }

    /// The column, as far as the map tells it.
    fn column(&self) -> Option<Column> {
        let characters = |bytes: u32| Some(bytes / charset::width(self.charset.as_deref().unwrap_or(BINARY)));
        let (kind, length) = match self.stored {
            StorageType::Int(1) => (Type::TinyInt, None),
            StorageType::Int(2) => (Type::SmallInt, None),
            StorageType::Int(3) => (Type::MediumInt, None),
            StorageType::Int(4) => (Type::Int, None),
            StorageType::Int(_) => (Type::BigInt, None),
            StorageType::Float => (Type::Float, None),
            StorageType::Double => (Type::Double, None),
            StorageType::Decimal(digits, _) => (Type::Decimal, Some(digits.into())),
            StorageType::Bit(bits) => (Type::Bit, Some(bits)),
            StorageType::Year => (Type::Year, None),
            StorageType::Date => (Type::Date, None),
            StorageType::Time(digits) => (Type::Time, Some(digits?.into())),
            StorageType::DateTime(digits) => (Type::DateTime, Some(digits?.into())),
            StorageType::Timestamp(digits) => (Type::Timestamp, Some(digits?.into())),
            StorageType::Char(most) => (Type::Char, characters(most)),
            StorageType::VarChar(most) => (
                Type::VarChar,
                characters(most.saturating_sub(self.is_compressed.into())),
            ),
            StorageType::Blob(_) => (Type::Text, None),
            StorageType::Json(_) => (Type::Json, None),
            StorageType::Geometry(_) if self.is_point? => (Type::Point, None),
            StorageType::Geometry(_) => (Type::Geometry, None),
            StorageType::Vector(_) => (Type::Vector, None),
            StorageType::Enum(_) => (Type::Enum, None),
            StorageType::Set(_) => (Type::Set, None),
        };
        let mut column = Column {
            kind,
            length,
            ..Column::default()
        };
        match self.stored {
            StorageType::Decimal(_, scale) => column.scale = Some(scale.into()),
            StorageType::Int(_) => column.unsigned = self.unsigned?,
            _ if kind.is_string() || kind.has_labels() => column.charset = self.charset.clone()?,
            _ => {}
        }
        Some(column)
    }
}
