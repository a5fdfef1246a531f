//! MySQL and MariaDB: addresses, connections, and quoting.
//!
//! Change data capture, polling and the sinks share this client. It knows nothing of records or of the binary log's
//! events. `mysql_common` computes the logins' proofs.

mod address;
mod connection;
mod error;
mod login;
mod packets;
mod quoting;
mod watchdog;
mod wire;
pub mod zone;

pub use self::address::{Address, ZeroDates};
pub use self::connection::Connection;
pub use self::error::MySqlError;
pub use self::packets::{Column, Flavor, Row};
pub use self::quoting::{bytes_literal, literal, quoted};
