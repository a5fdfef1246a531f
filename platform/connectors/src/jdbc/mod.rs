//! The connectors that reach PostgreSQL, MySQL and MariaDB by SQL: a `source` that polls tables, and a `sink` that writes them.

mod dialect;
pub(crate) mod sink;
pub(crate) mod source;
mod table_name;

pub(crate) use self::dialect::{Address, DIALECT_NAMES, Dialect, quoted, review_url};
pub(crate) use self::source::TableId;
pub(crate) use self::table_name::TableName;
