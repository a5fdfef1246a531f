//! Change data capture under the classes of Debezium's connectors: `postgres` reads PostgreSQL's write-ahead log, and
//! `mysql` the binlog of MySQL and MariaDB.
//!
//! The other modules are shared, and know no database's protocol. `options`, `settings` and `filters` read the
//! settings. `hiding` chooses the columns to hide, and `hiding_check` refuses patterns that miss theirs.
//! `envelope`, `types`, `masks` and `inexact_key` build change events; `transactions` and `snapshot_marker` add
//! transaction and snapshot metadata. `snapshot` is the initial snapshot, and `keyless` helps its retries. `incremental`
//! snapshots the tables that `signal` lists while changes stream. Both read through a `session`, and each has a trait for
//! the database-specific part.
//! `backlog` says when a stream is behind.

mod backlog;
mod envelope;
mod filters;
mod hiding;
mod hiding_check;
mod incremental;
mod inexact_key;
mod keyless;
mod masks;
mod mysql;
mod options;
mod postgres;
mod session;
mod settings;
mod signal;
mod snapshot;
mod snapshot_marker;
mod transactions;
mod types;

#[cfg(feature = "fuzzing")]
pub use mysql::any_bytes;
pub(crate) use mysql::{MariaDbSource, MySqlSource};
pub(crate) use postgres::PostgresSource;
