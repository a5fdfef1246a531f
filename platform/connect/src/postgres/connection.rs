//! A connection to PostgreSQL, for queries with short or long results, and for replication.
//!
//! All queries use the simple protocol. Its results are text, like the values in logical replication, so both are
//! parsed in the same way. Rows are read when they are requested, and the server waits meanwhile, so one buffer is
//! enough.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use fallible_iterator::FallibleIterator;
use klamm_client::Stream;
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use postgres_protocol::message::backend::{ErrorFields, Header, Message};
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::address::Address;
use super::error::PgError;

/// The largest accepted row or change; PostgreSQL's own limit for a value is four times that.
const MESSAGE_BYTES_MAX: i32 = 256 << 20;

const READ_BYTES: usize = 64 << 10;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

/// The answer to START_REPLICATION, which `postgres-protocol` does not support.
const COPY_BOTH_RESPONSE: u8 = b'W';

/// A column of a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Column {
    /// Its name or alias.
    pub name: String,
    /// The type's object id.
    pub type_oid: u32,
    /// Length or precision, in the type's packed form; -1 for none.
    pub modifier: i32,
    /// The object id of its table, 0 if it is computed.
    pub table_oid: u32,
    /// Its number in the table.
    pub number: i16,
}

/// A row: values in the order of the columns, as text.
#[derive(Debug)]
pub struct Row(postgres_protocol::message::backend::DataRowBody);

impl Row {
    /// The values in order; `None` is NULL.
    pub fn values(&self) -> impl Iterator<Item = Option<Bytes>> {
        let bytes = self.0.buffer_bytes();
        // PostgreSQL only sends valid rows. If one is invalid, its remaining values are NULL.
        let mut ranges = self.0.ranges();
        std::iter::from_fn(move || ranges.next().ok().flatten())
            .map(|range| range.map(|range| bytes.slice(range)))
    }

    /// One value as text; empty for NULL.
    pub fn text(&self, at: usize) -> String {
        let value = self.values().nth(at).flatten().unwrap_or_default();
        String::from_utf8_lossy(&value).into_owned()
    }
}

/// A connection. It is useless after any error except [`PgError::Said`].
pub struct Connection {
    stream: Box<dyn Stream>,
    received: BytesMut,
    /// The database's address, for messages.
    place: String,
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Connection to {}", self.place)
    }
}

impl Connection {
    /// Connects and logs in; with `replication`, also for commands of the replication protocol.
    ///
    /// # Errors
    /// All of [`PgError`].
    pub async fn open(address: &Address, replication: bool) -> Result<Connection, PgError> {
        let place = address.place();
        match timeout(CONNECT_TIMEOUT, Connection::log_in(address, replication)).await {
            Ok(result) => result,
            Err(_) => Err(PgError::Unreachable {
                place,
                reason: format!("no answer within {CONNECT_TIMEOUT:?}"),
            }),
        }
    }

    async fn log_in(address: &Address, replication: bool) -> Result<Connection, PgError> {
        let place = address.place();
        let unreachable = |error: std::io::Error| PgError::Unreachable {
            place: place.clone(),
            reason: error.to_string(),
        };
        let dial = super::encrypted::dial(&address.encryption)
            .await
            .map_err(unreachable)?;
        let host = match address.host.contains(':') {
            true => format!("[{}]:{}", address.host, address.port),
            false => format!("{}:{}", address.host, address.port),
        };
        let stream = dial.dial(&host).await.map_err(unreachable)?;
        let mut connection = Connection {
            stream,
            received: BytesMut::new(),
            place: place.clone(),
        };
        let mut parameters = vec![
            ("user", address.user.as_str()),
            ("database", &address.database),
            ("client_encoding", "UTF8"),
            ("application_name", "klamm"),
            // The format of dates and numbers must not depend on the server's settings.
            ("DateStyle", "ISO"),
            ("IntervalStyle", "postgres"),
            ("TimeZone", "UTC"),
            ("bytea_output", "hex"),
            ("extra_float_digits", "1"),
            ("standard_conforming_strings", "on"),
        ];
        if replication {
            parameters.push(("replication", "database"));
        }
        if let Some(schema) = &address.schema {
            parameters.push(("search_path", schema));
        }
        connection
            .send(|out| frontend::startup_message(parameters, out))
            .await?;
        connection.authenticate(address).await?;
        loop {
            match connection.message().await? {
                Message::BackendKeyData(_) => {}
                Message::ReadyForQuery(_) => return Ok(connection),
                Message::ErrorResponse(error) => return Err(said(error.fields(), None)),
                _ => return Err(connection.out_of_step()),
            }
        }
    }

    async fn authenticate(&mut self, address: &Address) -> Result<(), PgError> {
        let password = address.password.as_bytes();
        let mut scram = None;
        loop {
            match self.message().await? {
                Message::AuthenticationOk => return Ok(()),
                Message::AuthenticationCleartextPassword => {
                    self.send(|out| frontend::password_message(password, out)).await?;
                }
                Message::AuthenticationMd5Password(body) => {
                    let hash = md5_hash(address.user.as_bytes(), password, body.salt());
                    self.send(|out| frontend::password_message(hash.as_bytes(), out))
                        .await?;
                }
                Message::AuthenticationSasl(body) => {
                    if !body
                        .mechanisms()
                        .any(|name| Ok(name == SCRAM_SHA_256))
                        .unwrap_or(false)
                    {
                        return Err(PgError::Unserved(format!(
                            "{} asks for a way to authenticate that is not served",
                            self.place
                        )));
                    }
                    let client = scram.insert(ScramSha256::new(password, ChannelBinding::unsupported()));
                    self.send(|out| frontend::sasl_initial_response(SCRAM_SHA_256, client.message(), out))
                        .await?;
                }
                Message::AuthenticationSaslContinue(body) => {
                    let client = scram.as_mut().ok_or_else(|| self.out_of_step())?;
                    client.update(body.data()).map_err(|_| self.out_of_step())?;
                    self.send(|out| frontend::sasl_response(client.message(), out))
                        .await?;
                }
                Message::AuthenticationSaslFinal(body) => {
                    let client = scram.as_mut().ok_or_else(|| self.out_of_step())?;
                    client.finish(body.data()).map_err(|_| self.out_of_step())?;
                }
                Message::ErrorResponse(error) => return Err(said(error.fields(), None)),
                _ => {
                    return Err(PgError::Unserved(format!(
                        "{} asks for a way to authenticate that is not served",
                        self.place
                    )));
                }
            }
        }
    }

    /// Runs statements, and ignores their rows.
    ///
    /// # Errors
    /// All of [`PgError`].
    pub async fn run(&mut self, sql: &str) -> Result<(), PgError> {
        self.rows(sql).await.map(drop)
    }

    /// Runs a query with a short result.
    ///
    /// # Errors
    /// All of [`PgError`].
    pub async fn rows(&mut self, sql: &str) -> Result<Vec<Row>, PgError> {
        self.start(sql).await?;
        let mut rows = Vec::new();
        while let Some(row) = self.next().await? {
            rows.push(row);
        }
        Ok(rows)
    }

    /// Starts a query whose rows are read one by one. Read all of them before the next query.
    ///
    /// # Errors
    /// All of [`PgError`].
    pub async fn start(&mut self, sql: &str) -> Result<Arc<[Column]>, PgError> {
        self.send(|out| frontend::query(sql, out)).await?;
        let mut failed = None;
        loop {
            match self.message().await? {
                Message::RowDescription(body) => {
                    let columns = body.fields().map(|field| {
                        Ok(Column {
                            name: field.name().to_owned(),
                            type_oid: field.type_oid(),
                            modifier: field.type_modifier(),
                            table_oid: field.table_oid(),
                            number: field.column_id(),
                        })
                    });
                    let columns: Vec<Column> = columns.collect().map_err(|_| self.out_of_step())?;
                    return Ok(columns.into());
                }
                Message::ErrorResponse(error) => failed = Some(said(error.fields(), Some(sql))),
                // A result without rows: leave its end for `next`.
                Message::CommandComplete(_) | Message::EmptyQueryResponse if failed.is_none() => {
                    return Ok(Arc::new([]));
                }
                Message::ReadyForQuery(_) => return failed.map_or(Ok(Arc::new([])), Err),
                _ => return Err(self.out_of_step()),
            }
        }
    }

    /// The next row; `None` after the last one.
    ///
    /// # Errors
    /// All of [`PgError`].
    pub async fn next(&mut self) -> Result<Option<Row>, PgError> {
        let mut failed = None;
        loop {
            match self.message().await? {
                Message::DataRow(row) => return Ok(Some(Row(row))),
                Message::ReadyForQuery(_) => return failed.map_or(Ok(None), Err),
                Message::ErrorResponse(error) => failed = Some(said(error.fields(), None)),
                Message::CommandComplete(_) | Message::EmptyQueryResponse | Message::RowDescription(_) => {}
                _ => return Err(self.out_of_step()),
            }
        }
    }

    /// Starts a stream in both directions (START_REPLICATION).
    ///
    /// # Errors
    /// All of [`PgError`].
    pub async fn start_copy_both(&mut self, sql: &str) -> Result<(), PgError> {
        self.send(|out| frontend::query(sql, out)).await?;
        loop {
            match self.received.first() {
                Some(&COPY_BOTH_RESPONSE) if self.received.len() >= 5 => {
                    let length = u32::from_be_bytes([1, 2, 3, 4].map(|at| self.received[at]));
                    let length = usize::try_from(length).unwrap_or(usize::MAX).saturating_add(1);
                    if self.received.len() >= length {
                        self.received.advance(length);
                        return Ok(());
                    }
                    self.receive().await?;
                }
                Some(&COPY_BOTH_RESPONSE) | None => self.receive().await?,
                Some(_) => match self.message().await? {
                    Message::ErrorResponse(error) => return Err(said(error.fields(), Some(sql))),
                    _ => return Err(self.out_of_step()),
                },
            }
        }
    }

    /// The next message of the stream; `None` at its end. Waiting for it can be cancelled.
    ///
    /// # Errors
    /// All of [`PgError`].
    pub async fn copied(&mut self) -> Result<Option<Bytes>, PgError> {
        match self.message().await? {
            Message::CopyData(data) => Ok(Some(data.into_bytes())),
            Message::CopyDone | Message::CommandComplete(_) => Ok(None),
            Message::ErrorResponse(error) => Err(said(error.fields(), None)),
            _ => Err(self.out_of_step()),
        }
    }

    /// Whether a received message waits for [`Connection::copied`].
    pub fn has_more(&self) -> bool {
        let header = Header::parse(&self.received).ok().flatten();
        header.is_some_and(|header| usize::try_from(header.len()).is_ok_and(|len| self.received.len() > len))
    }

    /// Sends a message into the stream.
    ///
    /// # Errors
    /// [`PgError::Lost`].
    pub async fn copy(&mut self, data: &[u8]) -> Result<(), PgError> {
        self.send(|out| frontend::CopyData::new(data).map(|data| data.write(out)))
            .await
    }

    async fn send(
        &mut self,
        write: impl FnOnce(&mut BytesMut) -> std::io::Result<()>,
    ) -> Result<(), PgError> {
        let mut out = BytesMut::new();
        // This only fails for text with a zero byte.
        write(&mut out).map_err(|error| PgError::Unserved(error.to_string()))?;
        let sent = self.stream.write_all(&out).await;
        sent.map_err(|error| self.lost(&error.to_string()))
    }

    async fn message(&mut self) -> Result<Message, PgError> {
        loop {
            if let Ok(Some(header)) = Header::parse(&self.received)
                && header.len() > MESSAGE_BYTES_MAX
            {
                return Err(PgError::Unserved(format!(
                    "{} sends a row of {} bytes; {MESSAGE_BYTES_MAX} are the most",
                    self.place,
                    header.len()
                )));
            }
            match Message::parse(&mut self.received) {
                Ok(Some(
                    Message::NoticeResponse(_)
                    | Message::ParameterStatus(_)
                    | Message::NotificationResponse(_),
                )) => {}
                Ok(Some(message)) => return Ok(message),
                Ok(None) => self.receive().await?,
                Err(_) => return Err(self.out_of_step()),
            }
        }
    }

    async fn receive(&mut self) -> Result<(), PgError> {
        self.received.reserve(READ_BYTES);
        match self.stream.read_buf(&mut self.received).await {
            Ok(0) => Err(self.lost("the server closed it")),
            Ok(_) => Ok(()),
            Err(error) => Err(self.lost(&error.to_string())),
        }
    }

    fn lost(&self, reason: &str) -> PgError {
        PgError::Lost {
            place: self.place.clone(),
            reason: reason.to_owned(),
        }
    }

    fn out_of_step(&self) -> PgError {
        PgError::Unserved(format!("{} does not speak as PostgreSQL does", self.place))
    }
}

fn said(mut fields: ErrorFields<'_>, sql: Option<&str>) -> PgError {
    let mut said = super::error::Said::default();
    while let Ok(Some(field)) = fields.next() {
        let text = String::from_utf8_lossy(field.value_bytes()).into_owned();
        match field.type_() {
            b'C' => said.code = text,
            b'M' => said.message = text,
            b'D' => said.detail = Some(text),
            b'H' => said.hint = Some(text),
            _ => {}
        }
    }
    said.sql = sql.map(|sql| sql.chars().take(500).collect());
    PgError::Said(Box::new(said))
}
