//! [`Column`]: a column of a table in any database. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_connect_runtime::data::Data;

use super::zones::TimeZones;
use super::{mysql_column, postgres_column};
use crate::jdbc::Dialect;
use crate::postgres::text_parser::oid;
use crate::sinks::evolution::ColumnProfile;

/// The columns of a table by name.
pub(crate) type Columns = BTreeMap<String, Column>;

/// A column, as the catalog describes it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Column {
    /// Its name in the catalog. In MySQL, a field's name may have another letter case.
    pub name: String,
    pub kind: ColumnType,
    pub declared: DeclaredType,
    /// The labels of an enumeration or set.
    pub labels: Vec<String>,
    /// The quoted name of its collation in PostgreSQL, unless that is the database's.
    pub collation: Option<String>,
    /// Whether it is NOT NULL.
    pub is_required: bool,
    /// Whether the database fills it in if an insertion leaves it out.
    pub has_default: bool,
    /// Whether the database computes it from other columns, and so takes no value for it.
    pub is_generated: bool,
    /// The sequence of an identity column that is GENERATED ALWAYS.
    pub identity_sequence: Option<String>,
}

impl Column {
    /// A column of MySQL with a type as SHOW COLUMNS has it.
    pub(crate) fn of_mysql(name: &str, sql_type: &str, is_required: bool) -> Column {
        let kind = mysql_column::Column::parse(sql_type, is_required);
        Column {
            name: name.to_owned(),
            labels: kind.labels().to_vec(),
            kind: ColumnType::MySql(kind),
            declared: DeclaredType::parse(sql_type),
            is_required,
            ..Column::default()
        }
    }
}

/// A column's type as SQL names it. Unlike [`ColumnType`], it does not look through domains and arrays.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeclaredType {
    /// Such as `decimal(10,2) unsigned`.
    pub text: String,
    /// Such as `decimal`. An array keeps its whole text.
    pub name: String,
    /// The first number in parentheses.
    pub length: Option<usize>,
    /// The second one.
    pub scale: usize,
    pub is_unsigned: bool,
}

impl DeclaredType {
    pub(crate) fn parse(text: &str) -> DeclaredType {
        let signless = text.trim_end_matches(" zerofill");
        let plain = signless.trim_end_matches(" unsigned");
        let parts = plain.strip_suffix(')').and_then(|open| open.split_once('('));
        let (name, arguments) = parts.unwrap_or((plain, ""));
        let (length, scale) = arguments.split_once(',').unwrap_or((arguments, ""));
        DeclaredType {
            text: text.to_owned(),
            name: name.to_owned(),
            length: length.parse().ok(),
            scale: scale.parse().unwrap_or(0),
            is_unsigned: plain != signless,
        }
    }
}

/// How the values of a column are written.
#[derive(Clone, Debug)]
pub(crate) enum ColumnType {
    Postgres(postgres_column::Column),
    MySql(mysql_column::Column),
}

impl Default for ColumnType {
    fn default() -> ColumnType {
        ColumnType::Postgres(postgres_column::Column::default())
    }
}

impl ColumnType {
    /// The type and default of a new column for a value and others like it. `key_columns` is the size of the primary
    /// key, if the column is part of it.
    pub(crate) fn definition(
        dialect: Dialect,
        has_default_expressions: bool,
        data: &Data,
        key_columns: Option<usize>,
        zones: TimeZones,
    ) -> String {
        let (sql_type, column) = match dialect {
            Dialect::Postgres => {
                let sql_type = postgres_column::type_of(data);
                let column = postgres_column::Column {
                    // Other types read bytes as their own text.
                    type_oid: if sql_type.starts_with("BYTEA") {
                        oid::BYTEA
                    } else {
                        0
                    },
                    is_array: sql_type.ends_with(']'),
                    ..Default::default()
                };
                (sql_type, ColumnType::Postgres(column))
            }
            Dialect::MySql => {
                let sql_type = mysql_column::type_of(data, key_columns);
                let column = mysql_column::Column::parse(&sql_type, false);
                (sql_type, ColumnType::MySql(column))
            }
        };
        let default = data.schema.as_ref().and_then(|schema| {
            let default = Data::new(Arc::clone(schema), schema.default.clone()?);
            column.sql(&default, zones).ok()
        });
        match default {
            // MySQL gives its large types only an expression as a default.
            Some(value) if sql_type.starts_with("LONG") || sql_type == "JSON" => {
                match has_default_expressions {
                    true => format!("{sql_type} DEFAULT ({})", mysql_column::stored_expression(&value)),
                    false => sql_type,
                }
            }
            Some(value) => format!("{sql_type} DEFAULT {value}"),
            None => sql_type,
        }
    }

    /// A value in SQL.
    ///
    /// # Errors
    /// If the column would hold another value.
    pub(crate) fn sql(&self, data: &Data, zones: TimeZones) -> Result<String, String> {
        match self {
            ColumnType::Postgres(column) => column.sql(data, zones),
            ColumnType::MySql(column) => column.sql(data, zones),
        }
    }

    /// `None` for a type whose values are neither numbers, flags nor times.
    pub(crate) fn profile(&self) -> Option<ColumnProfile> {
        match self {
            ColumnType::Postgres(column) => column.profile(),
            ColumnType::MySql(column) => column.profile(),
        }
    }

    /// The condition that the column of this quoted name has a value in SQL.
    pub(crate) fn equals(&self, name: &str, value: &str) -> String {
        match self {
            // Most collations take `a`, `A` and `á` for the same. The first comparison is for the index.
            ColumnType::MySql(column) if column.is_text() => {
                format!(
                    "{name}={value} AND CAST(CONVERT({name} USING utf8mb4) AS BINARY)=CAST({value} AS BINARY)"
                )
            }
            _ => format!("{name}={value}"),
        }
    }
}
