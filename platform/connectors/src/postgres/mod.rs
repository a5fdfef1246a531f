//! PostgreSQL: connections, and parsing of values.

mod address;
mod connection;
mod error;
pub(crate) mod geometry;
pub(crate) mod text_parser;
mod tls;

pub(crate) use self::address::{Address, Encryption};
pub(crate) use self::connection::{Connection, Row};
pub(crate) use self::error::PgError;

/// The condition that the column of `pg_attribute a` is NOT NULL in all rows. From PostgreSQL 18 on, that constraint may
/// be NOT VALID.
pub(crate) const IS_NOT_NULL: &str = "(a.attnotnull AND NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = a.attrelid \
     AND contype = 'n' AND NOT convalidated AND a.attnum = ANY (conkey)))";

/// Quotes text for a statement. Connections keep `standard_conforming_strings` on.
pub(crate) fn literal(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}
