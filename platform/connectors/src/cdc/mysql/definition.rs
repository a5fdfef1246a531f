//! [`TableDefinition`]: a table's columns and keys, and what CREATE TABLE and ALTER TABLE do to them. Pure.
//!
//! Definitions are stored with the offsets, as JSON. The names of their members are part of that format.

use serde::{Deserialize, Serialize};

use super::charset::BINARY;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Type {
    TinyInt,
    SmallInt,
    MediumInt,
    #[default]
    Int,
    BigInt,
    Float,
    Double,
    Decimal,
    Bit,
    Year,
    Date,
    Time,
    DateTime,
    Timestamp,
    /// With the character set `binary`, these three are BINARY, VARBINARY and BLOB.
    Char,
    VarChar,
    Text,
    Enum,
    Set,
    Json,
    Point,
    Geometry,
    Vector,
    Uuid,
    Inet4,
    Inet6,
}

impl Type {
    pub(crate) fn is_string(self) -> bool {
        matches!(self, Type::Char | Type::VarChar | Type::Text)
    }

    pub(crate) fn has_labels(self) -> bool {
        matches!(self, Type::Enum | Type::Set)
    }

    /// The bytes of an integer.
    pub(crate) fn width(self) -> Option<usize> {
        let integers = [
            (Type::TinyInt, 1),
            (Type::SmallInt, 2),
            (Type::MediumInt, 3),
            (Type::Int, 4),
            (Type::BigInt, 8),
        ];
        integers
            .into_iter()
            .find(|(kind, _)| *kind == self)
            .map(|(_, bytes)| bytes)
    }
}

/// A column's default.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Literal {
    /// Also a number.
    Text(String),
    Bytes(Vec<u8>),
    Now,
    /// Any other expression.
    Computed,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Column {
    pub name: String,
    pub kind: Type,
    /// The type's own name, where several share a `kind`: MEDIUMTEXT, POLYGON.
    #[serde(skip_serializing_if = "is_default")]
    pub variant: String,
    #[serde(skip_serializing_if = "is_default")]
    pub unsigned: bool,
    /// Characters, bits, digits, or the digits of a second.
    #[serde(skip_serializing_if = "is_default")]
    pub length: Option<u32>,
    #[serde(skip_serializing_if = "is_default")]
    pub scale: Option<u32>,
    /// Empty until the table's default is filled in, and for types without text.
    #[serde(skip_serializing_if = "is_default")]
    pub charset: String,
    #[serde(skip_serializing_if = "is_default")]
    pub labels: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub required: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub default: Option<Literal>,
    #[serde(skip_serializing_if = "is_default")]
    pub increments: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub generated: bool,
    /// The columns that its value or its default is computed from.
    #[serde(skip_serializing_if = "is_default")]
    pub sources: Vec<String>,
    /// MariaDB: whether it has the time at which a version of a row has ended.
    #[serde(skip_serializing_if = "is_default")]
    pub ends_version: bool,
}

impl Column {
    /// Whether the bytes of a row give the same field and value in both columns.
    pub(crate) fn reads_like(&self, other: &Column) -> bool {
        self.name == other.name
            && self.kind == other.kind
            && self.unsigned == other.unsigned
            && self.charset == other.charset
            && self.labels == other.labels
    }

    pub(crate) fn is_binary(&self) -> bool {
        self.kind.is_string() && self.charset == BINARY
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum KeyKind {
    Primary,
    Unique,
    /// MariaDB keeps a long unique key as a hash in a hidden column, which is in the log.
    Hashed,
    /// An ordinary index, which is tracked only because it occupies its name.
    #[default]
    Plain,
    /// A foreign key that changes this table's rows.
    Cascading,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Key {
    pub name: String,
    pub purpose: KeyKind,
    /// Empty if it has an expression.
    pub columns: Vec<String>,
}

/// A table; or a database, which has only a character set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TableDefinition {
    pub columns: Vec<Column>,
    pub keys: Vec<Key>,
    /// The default for further columns; empty if it is not known.
    pub charset: String,
    /// MariaDB: whether it keeps the history of its rows.
    #[serde(skip_serializing_if = "is_default")]
    pub versioned: bool,
    /// MariaDB: a sequence is logged like a table.
    #[serde(skip_serializing_if = "is_default")]
    pub sequence: bool,
    /// The names of the last columns that were dropped or renamed. Copies of the table may still have their values.
    #[serde(skip_serializing_if = "is_default")]
    pub former_columns: Vec<String>,
}

/// The position of an added or moved column: FIRST or AFTER.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ColumnPosition {
    First,
    After(String),
}

/// A part of ALTER TABLE. CREATE TABLE alters an empty table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Alteration {
    /// Adds a column, or replaces the `old` one. If it `is_optional`, it has IF EXISTS or IF NOT EXISTS.
    Column {
        old: Option<String>,
        column: Column,
        position: Option<ColumnPosition>,
        is_optional: bool,
        /// Whether it says NULL. Without that, some servers make a TIMESTAMP NOT NULL.
        says_null: bool,
    },
    Drop {
        name: String,
        is_optional: bool,
    },
    Rename {
        old: String,
        new: String,
    },
    Default {
        name: String,
        default: Option<Literal>,
    },
    AddKey(Key),
    DropKey(String),
    DropForeignKey(String),
    RenameKey {
        old: String,
        new: String,
    },
    /// The default character set; empty for that of the database.
    Charset(String),
    /// Sets the default character set, and converts the existing columns to it.
    Convert(String),
    Versioned(bool),
    Sequence,
    /// A part that changes no column, and is not known to keep the rows, such as `ENGINE = BLACKHOLE`.
    Unrecognized,
}

impl Alteration {
    /// The name of the column that it redefines, renames or drops, and the name that this has afterwards.
    pub(crate) fn names(&self) -> Option<(&str, Option<&str>)> {
        match self {
            Alteration::Column {
                old: Some(old),
                column,
                ..
            } => Some((old, Some(&column.name))),
            Alteration::Rename { old, new } => Some((old, Some(new))),
            Alteration::Drop { name, .. } => Some((name, None)),
            _ => None,
        }
    }
}

/// Names of columns and keys are the same in any case.
pub(crate) fn is_same(one: &str, other: &str) -> bool {
    one.eq_ignore_ascii_case(other) || (!one.is_ascii() && one.to_lowercase() == other.to_lowercase())
}

fn find(columns: &[Column], name: &str) -> Option<usize> {
    columns.iter().position(|column| is_same(&column.name, name))
}

impl TableDefinition {
    pub(crate) fn find(&self, name: &str) -> Option<usize> {
        find(&self.columns, name)
    }

    /// Returns the columns of the key that best identifies rows, and whether it is the primary key. As in Debezium, it
    /// may be a unique key that allows NULL.
    pub(crate) fn identity(&self) -> (Vec<usize>, bool) {
        let unique = self
            .keys
            .iter()
            .filter(|key| !matches!(key.purpose, KeyKind::Plain | KeyKind::Cascading));
        let found = unique.filter_map(|key| {
            let columns: Vec<usize> = key
                .columns
                .iter()
                .map(|name| self.find(name))
                .collect::<Option<_>>()?;
            (!columns.is_empty()).then_some((columns, key.purpose == KeyKind::Primary))
        });
        let allows_null = |columns: &[usize]| columns.iter().any(|at| !self.columns[*at].required);
        found
            .min_by_key(|(columns, is_primary)| (!is_primary, allows_null(columns)))
            .unwrap_or_default()
    }

    /// Where the rows in the log have the end of their version, if the table keeps its history. Unless it declares the
    /// two columns for that, they follow its own.
    pub(crate) fn version_end(&self) -> Option<usize> {
        let declared = || self.columns.iter().position(|column| column.ends_version);
        self.versioned
            .then(|| declared().unwrap_or(self.columns.len() + 1))
    }

    /// How many such columns only the log has.
    pub(crate) fn undeclared_version_columns(&self) -> usize {
        2 * usize::from(self.version_end() > Some(self.columns.len()))
    }

    pub(crate) fn count(&self, purpose: KeyKind) -> usize {
        self.keys.iter().filter(|key| key.purpose == purpose).count()
    }

    /// The table after a statement; `None` if the statement does not fit it, or needs a character set that is not known.
    /// `inherited` is that of the database.
    pub(crate) fn altered(&self, alterations: &[Alteration], inherited: &str) -> Option<TableDefinition> {
        let mut next = self.clone();
        let (mut converted, mut named) = (None, None);
        let resolved = |charset: &str| if charset.is_empty() { inherited } else { charset }.to_owned();
        for alteration in alterations {
            match alteration {
                Alteration::Charset(charset) => named = Some(resolved(charset)),
                Alteration::Convert(charset) => converted = Some(resolved(charset)),
                Alteration::Versioned(versioned) => next.versioned = *versioned,
                Alteration::Sequence => next.sequence = true,
                _ => {}
            }
        }
        if let Some(charset) = named.or(converted.clone()) {
            next.charset = charset;
        }
        let names = next.alter_columns(self, alterations)?;
        let all = next.columns.clone();
        for column in &mut next.columns {
            // The parser takes every word of an expression for a column.
            column.sources.retain(|source| find(&all, source).is_some());
            if !column.kind.is_string() && !column.kind.has_labels() {
                column.charset.clear();
                continue;
            }
            match &converted {
                Some(charset) if column.charset != BINARY => column.charset.clone_from(charset),
                _ if column.charset.is_empty() => column.charset.clone_from(&next.charset),
                _ => {}
            }
            if column.charset.is_empty() {
                return None;
            }
        }
        next.alter_keys(self, &names, alterations)?;
        Some(next)
    }

    /// Applies the column alterations. As in the server, names of existing columns refer to the table before the
    /// statement, so two columns can swap names. Columns are added and moved afterwards, in order. Returns the new name
    /// of each column that stays.
    fn alter_columns(
        &mut self,
        before: &TableDefinition,
        alterations: &[Alteration],
    ) -> Option<Vec<Option<String>>> {
        let mut kept: Vec<Option<Column>> = before.columns.iter().cloned().map(Some).collect();
        for source in kept.iter_mut().flatten().flat_map(|column| &mut column.sources) {
            let mut names = alterations.iter().filter_map(Alteration::names);
            if let Some((_, Some(new))) = names.find(|(old, _)| is_same(old, source)) {
                new.clone_into(source);
            }
        }
        for alteration in alterations {
            let (name, is_optional) = match alteration {
                Alteration::Column {
                    old: Some(name),
                    is_optional,
                    ..
                }
                | Alteration::Drop { name, is_optional } => (name, *is_optional),
                Alteration::Rename { old: name, .. } | Alteration::Default { name, .. } => (name, false),
                _ => continue,
            };
            let slot = match before.find(name) {
                None if is_optional => continue,
                at => &mut kept[at?],
            };
            match alteration {
                Alteration::Column { column, .. } => *slot.as_mut()? = column.clone(),
                Alteration::Rename { new, .. } => slot.as_mut()?.name.clone_from(new),
                Alteration::Default { default, .. } => slot.as_mut()?.default.clone_from(default),
                _ => *slot = None,
            }
        }
        let names = kept
            .iter()
            .map(|column| Some(column.as_ref()?.name.clone()))
            .collect();
        self.columns = kept.into_iter().flatten().collect();
        for alteration in alterations {
            let Alteration::Column {
                old,
                column,
                position,
                is_optional,
                ..
            } = alteration
            else {
                continue;
            };
            match (old, self.find(&column.name)) {
                (Some(old), _) if position.is_none() || before.find(old).is_none() => continue,
                (Some(_), at) => drop(self.columns.remove(at?)),
                (None, at) if *is_optional && at.or(before.find(&column.name)).is_some() => continue,
                (None, Some(_)) => return None,
                (None, None) => {}
            }
            let at = match position {
                None => self.columns.len(),
                Some(ColumnPosition::First) => 0,
                Some(ColumnPosition::After(name)) => self.find(name)? + 1,
            };
            self.columns.insert(at, column.clone());
        }
        Some(names)
    }

    /// Applies the key alterations. `None` if it is not known which keys are left.
    fn alter_keys(
        &mut self,
        before: &TableDefinition,
        names: &[Option<String>],
        alterations: &[Alteration],
    ) -> Option<()> {
        // A name that is no column is one of MariaDB's periods. Without it, different rows would have one key.
        let renamed = |name: &String| {
            before
                .find(name)
                .map_or(Some(name.clone()), |at| names[at].clone())
        };
        self.keys.retain_mut(|key| {
            let had_columns = !key.columns.is_empty();
            key.columns = key.columns.iter().filter_map(renamed).collect();
            !had_columns || !key.columns.is_empty()
        });
        let is_index = |key: &Key, name: &str| key.purpose != KeyKind::Cascading && is_same(&key.name, name);
        for alteration in alterations {
            match alteration {
                Alteration::DropKey(name) if self.may_have_numbered_key(name) => return None,
                Alteration::DropKey(name) => self.keys.retain(|key| !is_index(key, name)),
                Alteration::DropForeignKey(name) => {
                    let named = |name: &str| {
                        let is_it = |key: &Key| key.purpose == KeyKind::Cascading && is_same(&key.name, name);
                        self.keys.iter().position(is_it)
                    };
                    // The server generates a name for each key that its statement left unnamed.
                    if let Some(at) = named(name).or(named("")) {
                        self.keys.remove(at);
                    }
                }
                Alteration::RenameKey { old, new } => {
                    self.keys
                        .iter_mut()
                        .filter(|key| is_index(key, old))
                        .for_each(|key| key.name.clone_from(new));
                }
                _ => {}
            }
        }
        for alteration in alterations {
            let Alteration::AddKey(key) = alteration else {
                continue;
            };
            let mut key = key.clone();
            let is_taken = |name: &str| self.keys.iter().any(|key| is_index(key, name));
            if key.name.is_empty()
                && let Some(first) = key.columns.first()
            {
                let numbered = (2..).map(|number| format!("{first}_{number}"));
                key.name = std::iter::once(first.clone())
                    .chain(numbered)
                    .find(|name| !is_taken(name))
                    .unwrap_or_default();
            }
            if key.purpose == KeyKind::Cascading || !is_taken(&key.name) {
                self.keys.push(key);
            }
        }
        for key in self.keys.iter().filter(|key| key.purpose == KeyKind::Primary) {
            for name in &key.columns {
                if let Some(at) = find(&self.columns, name) {
                    self.columns[at].required = true;
                }
            }
        }
        Some(())
    }

    /// Whether the server may have given this unknown name to the unique key that identifies the rows. It numbers a key
    /// whose name is taken, also by the index that it adds for a foreign key.
    fn may_have_numbered_key(&self, name: &str) -> bool {
        let (identity, is_primary) = self.identity();
        let is_numbered = |(first, number): (&str, &str)| {
            number.parse::<u32>().is_ok()
                && identity
                    .first()
                    .is_some_and(|at| is_same(&self.columns[*at].name, first))
        };
        !is_primary
            && name.rsplit_once('_').is_some_and(is_numbered)
            && !self.keys.iter().any(|key| is_same(&key.name, name))
    }
}

/// The key that a table is read by in chunks: the primary one, or a unique one without NULL.
pub(crate) fn chunk_key(definition: &TableDefinition) -> Vec<&Column> {
    let (identity, _) = definition.identity();
    let required = |at: &usize| Some(&definition.columns[*at]).filter(|column| column.required);
    let key: Option<Vec<_>> = identity.iter().map(required).collect();
    key.unwrap_or_default()
}
