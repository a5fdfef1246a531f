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
pub(crate) mod zone;

pub(crate) use self::address::{Address, ZeroDates};
pub(crate) use self::connection::Connection;
pub(crate) use self::error::MySqlError;
pub(crate) use self::packets::{Column, Flavor, Row};
pub(crate) use self::quoting::{bytes_literal, literal, quoted};
