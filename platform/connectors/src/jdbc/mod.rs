//! The connectors that reach PostgreSQL, MySQL and MariaDB by SQL: a `source` that polls tables, and a `sink` that writes them.

mod dialect;
pub mod sink;
pub mod source;

pub use self::dialect::{Address, DIALECT_NAMES, Dialect, quoted, review_url};
pub use self::source::TableId;
