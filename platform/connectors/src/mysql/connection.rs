//! A connection to MySQL or MariaDB, for queries with short or long results, and for the binary log.
//!
//! A query is one statement, and its results are text. Rows are read when they are requested, and the server waits
//! meanwhile, so one buffer is enough. Sessions speak UTF-8, start in the [zone](super::zone) UTC, and commit each
//! statement outside `BEGIN`.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::time::timeout;

use super::address::Address;
use super::error::MySqlError;
use super::login::log_in;
use super::packets::{Column, OkPacket, Row, ServerInfo, number};
use super::quoted;
use super::watchdog::{SessionProbe, SessionState};
use super::wire::PacketStream;
use super::zone::SessionZone;

const COM_QUIT: u8 = 1;
const COM_QUERY: u8 = 3;

/// Results must not depend on the server's settings. The server drops a reader that pauses for `net_write_timeout`,
/// and a task pauses while the brokers are away.
const SESSION: &str = "SET NAMES utf8mb4, time_zone = '+00:00', autocommit = 1, completion_type = 0, \
    sql_select_limit = 18446744073709551615, net_write_timeout = 3600";

/// A connection. It is useless after any error except [`MySqlError::Server`].
pub(crate) struct Connection {
    wire: PacketStream,
    server: ServerInfo,
    /// The number of columns, while rows of a result are unread.
    unread: Option<usize>,
    outcome: OkPacket,
    zone: SessionZone,
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Connection to {}", self.wire.location)
    }
}

impl Connection {
    /// Connects to the first host that responds, and logs in.
    ///
    /// # Errors
    /// All of [`MySqlError`].
    pub(crate) async fn open(address: &Address) -> Result<Connection, MySqlError> {
        let mut failure = MySqlError::Unsupported("the address has no host".to_owned());
        for location in address.host_ports() {
            let time_limit = address.login_timeout;
            failure = match timeout(time_limit, Box::pin(Connection::open_at(address, &location))).await {
                Ok(Ok(connection)) => return Ok(connection),
                Ok(Err(error)) => error,
                Err(_) => MySqlError::Unreachable {
                    location,
                    reason: format!("no answer within {time_limit:?}"),
                },
            };
        }
        Err(failure)
    }

    /// A connection with the server's settings, and without time limits.
    async fn log_in(address: &Address, location: &str) -> Result<Connection, MySqlError> {
        let (wire, server) = log_in(address, location).await?;
        Ok(Connection {
            wire,
            server,
            unread: None,
            outcome: OkPacket::default(),
            zone: SessionZone::default(),
        })
    }

    async fn open_at(address: &Address, location: &str) -> Result<Connection, MySqlError> {
        let mut connection = Connection::log_in(address, location).await?;
        connection.wire.response_timeout = address.response_timeout;
        if let Some(variables) = &address.variables {
            connection.run(&format!("SET {variables}")).await?;
        }
        let zones = "SELECT @@session.time_zone, @@system_time_zone LIMIT 1";
        if let Some(row) = connection.rows(zones).await?.first() {
            connection.zone = SessionZone::new(&row.text(0), &row.text(1));
        }
        connection.run(SESSION).await?;
        if !address.database.is_empty() {
            let database = quoted(&address.database);
            if address.creates_database {
                connection
                    .run(&format!("CREATE DATABASE IF NOT EXISTS {database}"))
                    .await?;
            }
            connection.run(&format!("USE {database}")).await?;
        }
        connection.wire.probe = Some(Box::new(ProcessListProbe {
            address: address.clone(),
            location: location.to_owned(),
            connection_id: connection.server.connection_id,
        }));
        Ok(connection)
    }

    /// Ends the session. The server logs a connection that is only dropped as aborted.
    pub(crate) async fn close(mut self) {
        // A broken connection is closed already.
        let _ = self.command(COM_QUIT, &[]).await;
    }

    /// Which server it is.
    pub(crate) fn server(&self) -> &ServerInfo {
        &self.server
    }

    /// Whether the [local zone](super::zone) differs from UTC.
    pub(crate) fn has_local_zone(&self) -> bool {
        self.zone.has_local_zone()
    }

    /// Runs the next statements in the local zone.
    ///
    /// # Errors
    /// All of [`MySqlError`].
    pub(crate) async fn use_local_zone(&mut self) -> Result<(), MySqlError> {
        self.switch_zone(true).await
    }

    /// Runs the next statements in UTC.
    ///
    /// # Errors
    /// All of [`MySqlError`].
    pub(crate) async fn use_utc(&mut self) -> Result<(), MySqlError> {
        self.switch_zone(false).await
    }

    async fn switch_zone(&mut self, is_local: bool) -> Result<(), MySqlError> {
        if let Some(statement) = self.zone.switch_statement(is_local) {
            self.run(&statement).await?;
            self.zone.is_local = is_local;
        }
        Ok(())
    }

    /// A query for the local zone that has the `columns` of a view or derived table, with each TIMESTAMP as a DATETIME in
    /// UTC. `None` if there is no TIMESTAMP. The session's `sql_mode` has to allow zero dates.
    pub(crate) fn query_with_utc_times(
        &self,
        from: &str,
        columns: &[Column],
        condition: &str,
    ) -> Option<String> {
        self.zone
            .query_with_utc_times(self.server.flavor, from, columns, condition)
    }

    /// Changes how long the server may stay silent while a response is due, and returns the former limit.
    pub(crate) fn set_response_timeout(&mut self, limit: Option<Duration>) -> Option<Duration> {
        std::mem::replace(&mut self.wire.response_timeout, limit)
    }

    /// Runs one statement, and ignores its rows.
    ///
    /// # Errors
    /// All of [`MySqlError`].
    pub(crate) async fn run(&mut self, sql: &str) -> Result<OkPacket, MySqlError> {
        self.start(sql).await?;
        while self.next().await?.is_some() {}
        Ok(self.outcome)
    }

    /// Runs a query with a short result.
    ///
    /// # Errors
    /// All of [`MySqlError`].
    pub(crate) async fn rows(&mut self, sql: &str) -> Result<Vec<Row>, MySqlError> {
        self.start(sql).await?;
        let mut rows = Vec::new();
        while let Some(row) = self.next().await? {
            rows.push(row);
        }
        Ok(rows)
    }

    /// Starts a query whose rows are read one by one. The next command skips the rows that were not read.
    ///
    /// # Errors
    /// All of [`MySqlError`].
    pub(crate) async fn start(&mut self, sql: &str) -> Result<Arc<[Column]>, MySqlError> {
        self.command(COM_QUERY, sql.as_bytes()).await?;
        let mut first = self.wire.packet().await.map_err(|error| error.to(sql))?;
        if first.first() == Some(&0) {
            self.outcome = OkPacket::read(first).ok_or_else(|| self.wire.protocol_error())?;
            return Ok(Arc::new([]));
        }
        // A LOCAL INFILE request is not a column count, so it fails here too.
        let count = number(&mut first).and_then(|count| u16::try_from(count).ok());
        let mut columns = Vec::new();
        for _ in 0..count.ok_or_else(|| self.wire.protocol_error())? {
            let column = Column::read(self.wire.packet().await?);
            columns.push(column.ok_or_else(|| self.wire.protocol_error())?);
        }
        if !is_end(&self.wire.packet().await?) {
            return Err(self.wire.protocol_error());
        }
        (self.unread, self.outcome) = (Some(columns.len()), OkPacket::default());
        Ok(columns.into())
    }

    /// The next row; `None` after the last one. Waiting for it can be cancelled.
    ///
    /// # Errors
    /// All of [`MySqlError`].
    pub(crate) async fn next(&mut self) -> Result<Option<Row>, MySqlError> {
        let Some(columns) = self.unread else {
            return Ok(None);
        };
        let packet = self.wire.packet().await;
        self.unread = None;
        let packet = packet?;
        if is_end(&packet) {
            return Ok(None);
        }
        self.unread = Some(columns);
        let row = Row::read(packet, columns);
        row.map(Some).ok_or_else(|| self.wire.protocol_error())
    }

    /// Sends a command, such as COM_BINLOG_DUMP (0x12). [`Connection::frame`] gives the response.
    ///
    /// # Errors
    /// All of [`MySqlError`].
    pub(crate) async fn command(&mut self, command: u8, arguments: &[u8]) -> Result<(), MySqlError> {
        while self.next().await?.is_some() {}
        self.wire.sequence = 0;
        self.wire.send(Buf::chain(&[command][..], arguments)).await
    }

    /// Up to 16 MiB of the next packet, and whether that is its end. Waiting for it can be cancelled.
    ///
    /// # Errors
    /// All of [`MySqlError`]; [`MySqlError::Server`] for an error packet.
    pub(crate) async fn frame(&mut self) -> Result<(Bytes, bool), MySqlError> {
        self.wire.frame().await
    }
}

/// Looks a session up in the server's list of processes.
struct ProcessListProbe {
    address: Address,
    /// The host and port that the session is connected to.
    location: String,
    connection_id: u32,
}

impl ProcessListProbe {
    async fn is_waiting_for_client(&self) -> Result<bool, MySqlError> {
        let mut probe = Connection::log_in(&self.address, &self.location).await?;
        // A proxy may give its clients ids of its own, which the server has for other sessions.
        let query = format!(
            "SELECT 1 FROM information_schema.PROCESSLIST WHERE ID = {} AND CONNECTION_ID() = {} \
             AND (COMMAND = 'Sleep' OR STATE IN ('Sending to client', 'Writing to net'))",
            self.connection_id, probe.server.connection_id
        );
        let rows = probe.rows(&query).await;
        probe.close().await;
        Ok(!rows?.is_empty())
    }
}

impl SessionProbe for ProcessListProbe {
    fn state(&self) -> Pin<Box<dyn Future<Output = SessionState> + Send + '_>> {
        Box::pin(async move {
            let time_limit = self.address.login_timeout;
            match timeout(time_limit, self.is_waiting_for_client()).await {
                Ok(Ok(true)) => SessionState::WaitsForClient,
                // A refusal, such as for too many connections, says nothing about the session.
                Ok(_) => SessionState::Busy,
                Err(_) => SessionState::ServerSilent(time_limit),
            }
        })
    }
}

/// Whether it is an EOF packet. A row that begins with the same byte has over 16 MiB.
fn is_end(packet: &[u8]) -> bool {
    packet.first() == Some(&0xFE) && packet.len() < 9
}
