//! A connection to PostgreSQL, for queries with short or long results, and for replication.
//!
//! All queries use the simple protocol. Its results are text, like the values in logical replication, so both are
//! parsed in the same way. Rows are read when they are requested, and the server waits meanwhile, so one buffer is
//! enough.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use fallible_iterator::FallibleIterator;
use klamm_connect_runtime::tls::TcpDialer;
use klamm_support::{Dial, Stream};
use postgres_protocol::authentication::md5_hash;
use postgres_protocol::authentication::sasl::{ChannelBinding, SCRAM_SHA_256, ScramSha256};
use postgres_protocol::message::backend::{ErrorFields, Header, Message};
use postgres_protocol::message::frontend;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use super::address::{Address, Encryption, TargetServerType};
use super::error::PgError;
use super::literal;

/// The largest accepted row or change; PostgreSQL's own limit for a value is four times that.
const MESSAGE_BYTES_MAX: i32 = 256 << 20;

const READ_BYTES: usize = 64 << 10;

/// The response to START_REPLICATION, which `postgres-protocol` does not support.
const COPY_BOTH_RESPONSE: u8 = b'W';

/// After this silence, another connection tests whether the server is frozen or only works on a slow statement.
const PROBE_AFTER: Duration = Duration::from_secs(20);

/// How long the server may take to respond to that connection.
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);

/// The request for GSSAPI encryption. A server responds before any login, and logs nothing.
const PROBE_REQUEST: [u8; 8] = [0, 0, 0, 8, 0x04, 0xd2, 0x16, 0x30];

/// A column of a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Column {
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
pub(crate) struct Row(postgres_protocol::message::backend::DataRowBody);

impl Row {
    /// The values in order; `None` is NULL.
    pub(crate) fn values(&self) -> impl Iterator<Item = Option<Bytes>> {
        let bytes = self.0.buffer_bytes();
        // PostgreSQL only sends valid rows. If one is invalid, its remaining values are NULL.
        let mut ranges = self.0.ranges();
        std::iter::from_fn(move || ranges.next().ok().flatten())
            .map(|range| range.map(|range| bytes.slice(range)))
    }

    /// One value as text; empty for NULL.
    pub(crate) fn text(&self, at: usize) -> String {
        let value = self.values().nth(at).flatten().unwrap_or_default();
        String::from_utf8_lossy(&value).into_owned()
    }
}

/// A connection. It is useless after any error except [`PgError::Server`].
pub(crate) struct Connection {
    stream: Box<dyn Stream>,
    received: BytesMut,
    /// The database's address, for messages.
    location: String,
    /// The host and port to probe; `None` for a replication, which asks for its own heartbeats.
    probed_host: Option<String>,
    response_timeout: Option<Duration>,
    /// Statements that precede each transaction, since a pooler may give it another session.
    prelude: Vec<String>,
    /// Whether the server's last response left no transaction open.
    is_idle: bool,
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Connection to {}", self.location)
    }
}

impl Connection {
    /// Connects and logs in; with `replication`, also for commands of the replication protocol.
    ///
    /// # Errors
    /// All of [`PgError`].
    pub(crate) async fn open(address: &Address, replication: bool) -> Result<Connection, PgError> {
        let (mut second_best, mut failure) = (None, None);
        for host in address.hosts() {
            let location = format!("{host}/{}", address.database);
            let opening = async {
                let mut connection = Connection::negotiate(address, &host, replication).await?;
                connection.probed_host = (!replication).then(|| host.clone());
                let fits = connection.fits(address.target_server).await?;
                connection.prepare(address).await?;
                Ok((connection, fits))
            };
            let unreachable = |reason| PgError::Unreachable { location, reason };
            let time_limit = address.login_timeout;
            failure = Some(match timeout(time_limit, opening).await {
                Ok(Ok((connection, true))) => return Ok(connection),
                Ok(Ok((connection, false))) => {
                    if matches!(address.target_server, TargetServerType::Prefer { .. }) {
                        second_best.get_or_insert(connection);
                    }
                    unreachable("it does not have the role that targetServerType names".to_owned())
                }
                Ok(Err(error)) => error,
                Err(_) => unreachable(format!("no answer within {time_limit:?}")),
            });
        }
        second_best.ok_or_else(|| failure.expect("an address has a host"))
    }

    /// Logs in with TLS or without. `allow` and `prefer` try the other way if the server's rules refuse the first.
    async fn negotiate(address: &Address, host: &str, replication: bool) -> Result<Connection, PgError> {
        let asks = !matches!(address.encryption, Encryption::None | Encryption::Allowed);
        let (first, may_change) = match Connection::dial(address, host, asks).await {
            Ok((connection, is_encrypted)) => match connection.log_in(address, replication).await {
                Err(error) if error.code() == Some("28000") => (error, is_encrypted == asks),
                result => return result,
            },
            // The two sides may have no version of TLS in common.
            Err(error) => (error, asks),
        };
        if !may_change || !matches!(address.encryption, Encryption::Allowed | Encryption::Preferred) {
            return Err(first);
        }
        match Connection::dial(address, host, !asks)
            .await?
            .0
            .log_in(address, replication)
            .await
        {
            Err(error) if error.code() == Some("28000") => Err(first),
            result => result,
        }
    }

    /// Also returns whether the connection is encrypted.
    async fn dial(address: &Address, host: &str, asks_for_tls: bool) -> Result<(Connection, bool), PgError> {
        let location = format!("{host}/{}", address.database);
        let dialed = match asks_for_tls {
            true => super::tls::dial(address, host).await,
            false => TcpDialer.dial(host).await.map(|stream| (stream, false)),
        };
        let (stream, is_encrypted) = dialed.map_err(|error| PgError::Unreachable {
            location: location.clone(),
            reason: error.to_string(),
        })?;
        let connection = Connection {
            stream,
            received: BytesMut::new(),
            location,
            probed_host: None,
            response_timeout: None,
            prelude: Vec::new(),
            is_idle: true,
        };
        Ok((connection, is_encrypted))
    }

    /// Changes how long the server may stay silent while a response is due, and returns the former limit.
    pub(crate) fn set_response_timeout(&mut self, limit: Option<Duration>) -> Option<Duration> {
        std::mem::replace(&mut self.response_timeout, limit)
    }

    async fn log_in(mut self, address: &Address, replication: bool) -> Result<Connection, PgError> {
        // PgBouncer ends a session that starts with any other parameter.
        let mut parameters = vec![
            ("user", address.user.as_str()),
            ("database", &address.database),
            ("client_encoding", "UTF8"),
            ("application_name", &address.application),
            ("standard_conforming_strings", "on"),
        ];
        parameters.extend(address.options.as_deref().map(|options| ("options", options)));
        // Other sessions keep the application's time zone, since defaults, triggers, views and users' queries compute
        // with it. A replication only prints values.
        if replication {
            parameters.extend([("replication", "database"), ("TimeZone", "UTC")]);
        }
        self.send(|out| frontend::startup_message(parameters, out))
            .await?;
        self.authenticate(address).await?;
        // A new slot waits for all open transactions, however long they take, and a stream has heartbeats.
        self.response_timeout = address.response_timeout.filter(|_| !replication);
        loop {
            match self.message().await? {
                Message::BackendKeyData(_) => {}
                Message::ReadyForQuery(_) => return Ok(self),
                Message::ErrorResponse(error) => return Err(server_error(error.fields(), None)),
                _ => return Err(self.protocol_error()),
            }
        }
    }

    async fn fits(&mut self, target_server: TargetServerType) -> Result<bool, PgError> {
        let (TargetServerType::Only { standby } | TargetServerType::Prefer { standby }) = target_server
        else {
            return Ok(true);
        };
        let rows = self.rows("SHOW transaction_read_only").await?;
        Ok(rows.first().is_some_and(|row| row.text(0) == "on") == standby)
    }

    /// Applies the settings that a session cannot start with.
    async fn prepare(&mut self, address: &Address) -> Result<(), PgError> {
        // The format of values must not depend on the server's settings.
        let formats = [
            "DateStyle = ISO",
            "IntervalStyle = postgres",
            "bytea_output = hex",
            "extra_float_digits = 3",
        ];
        let mut settings = formats.map(str::to_owned).to_vec();
        settings.extend(address.schema.as_deref().map(search_path));
        settings.extend(
            address
                .is_read_only
                .then(|| "transaction_read_only = on".to_owned()),
        );
        let scope = if address.may_be_pooled { "LOCAL" } else { "SESSION" };
        self.prelude = settings
            .iter()
            .map(|setting| format!("SET {scope} {setting}; "))
            .collect();
        if !address.may_be_pooled {
            let once = std::mem::take(&mut self.prelude).concat();
            self.run(&once).await?;
        }
        Ok(())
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
                        return Err(PgError::Unsupported(format!(
                            "{} asks for a way to authenticate that is not supported",
                            self.location
                        )));
                    }
                    let client = scram.insert(ScramSha256::new(password, ChannelBinding::unsupported()));
                    self.send(|out| frontend::sasl_initial_response(SCRAM_SHA_256, client.message(), out))
                        .await?;
                }
                Message::AuthenticationSaslContinue(body) => {
                    let client = scram.as_mut().ok_or_else(|| self.protocol_error())?;
                    client.update(body.data()).map_err(|_| self.protocol_error())?;
                    self.send(|out| frontend::sasl_response(client.message(), out))
                        .await?;
                }
                Message::AuthenticationSaslFinal(body) => {
                    let client = scram.as_mut().ok_or_else(|| self.protocol_error())?;
                    client.finish(body.data()).map_err(|_| self.protocol_error())?;
                }
                Message::ErrorResponse(error) => return Err(server_error(error.fields(), None)),
                _ => {
                    return Err(PgError::Unsupported(format!(
                        "{} asks for a way to authenticate that is not supported",
                        self.location
                    )));
                }
            }
        }
    }

    /// Runs statements, and ignores their rows.
    ///
    /// # Errors
    /// All of [`PgError`].
    pub(crate) async fn run(&mut self, sql: &str) -> Result<(), PgError> {
        self.rows(sql).await.map(drop)
    }

    /// Runs a query with a short result.
    ///
    /// # Errors
    /// All of [`PgError`].
    pub(crate) async fn rows(&mut self, sql: &str) -> Result<Vec<Row>, PgError> {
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
    pub(crate) async fn start(&mut self, sql: &str) -> Result<Arc<[Column]>, PgError> {
        // The statements of one query share a transaction, which a BEGIN among them keeps open.
        let prelude = if self.is_idle { &self.prelude[..] } else { &[] };
        let (mut unanswered, query) = (prelude.len(), prelude.concat() + sql);
        self.send(|out| frontend::query(&query, out)).await?;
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
                    let columns: Vec<Column> = columns.collect().map_err(|_| self.protocol_error())?;
                    return Ok(columns.into());
                }
                Message::ErrorResponse(error) => failed = Some(server_error(error.fields(), Some(sql))),
                Message::CommandComplete(_) if unanswered > 0 => unanswered -= 1,
                // A result without rows: leave its end for `next`.
                Message::CommandComplete(_) | Message::EmptyQueryResponse if failed.is_none() => {
                    return Ok(Arc::new([]));
                }
                Message::ReadyForQuery(_) => return failed.map_or(Ok(Arc::new([])), Err),
                _ => return Err(self.protocol_error()),
            }
        }
    }

    /// The next row; `None` after the last one.
    ///
    /// # Errors
    /// All of [`PgError`].
    pub(crate) async fn next(&mut self) -> Result<Option<Row>, PgError> {
        let mut failed = None;
        loop {
            match self.message().await? {
                Message::DataRow(row) => return Ok(Some(Row(row))),
                Message::ReadyForQuery(_) => return failed.map_or(Ok(None), Err),
                Message::ErrorResponse(error) => failed = Some(server_error(error.fields(), None)),
                Message::CommandComplete(_) | Message::EmptyQueryResponse | Message::RowDescription(_) => {}
                _ => return Err(self.protocol_error()),
            }
        }
    }

    /// Starts a stream in both directions (START_REPLICATION).
    ///
    /// # Errors
    /// All of [`PgError`].
    pub(crate) async fn start_copy_both(&mut self, sql: &str) -> Result<(), PgError> {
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
                    Message::ErrorResponse(error) => return Err(server_error(error.fields(), Some(sql))),
                    _ => return Err(self.protocol_error()),
                },
            }
        }
    }

    /// The next message of the stream; `None` at its end. Waiting for it can be cancelled.
    ///
    /// # Errors
    /// All of [`PgError`].
    pub(crate) async fn copied(&mut self) -> Result<Option<Bytes>, PgError> {
        match self.message().await? {
            Message::CopyData(data) => Ok(Some(data.into_bytes())),
            Message::CopyDone | Message::CommandComplete(_) => Ok(None),
            Message::ErrorResponse(error) => Err(server_error(error.fields(), None)),
            _ => Err(self.protocol_error()),
        }
    }

    /// Sends a message into the stream.
    ///
    /// # Errors
    /// [`PgError::Lost`].
    pub(crate) async fn copy(&mut self, data: &[u8]) -> Result<(), PgError> {
        self.send(|out| frontend::CopyData::new(data).map(|data| data.write(out)))
            .await
    }

    async fn send(
        &mut self,
        write: impl FnOnce(&mut BytesMut) -> std::io::Result<()>,
    ) -> Result<(), PgError> {
        let mut out = BytesMut::new();
        // This only fails for text with a zero byte.
        write(&mut out).map_err(|error| PgError::Unsupported(error.to_string()))?;
        let stream = &mut self.stream;
        let sending = async {
            stream.write_all(&out).await?;
            stream.flush().await
        };
        let sent = with_timeout(self.response_timeout, self.probed_host.as_deref(), sending).await;
        sent.map_err(|error| self.lost(&error.to_string()))
    }

    async fn message(&mut self) -> Result<Message, PgError> {
        loop {
            if let Ok(Some(header)) = Header::parse(&self.received)
                && header.len() > MESSAGE_BYTES_MAX
            {
                return Err(PgError::Unsupported(format!(
                    "{} sends a row of {} bytes; {MESSAGE_BYTES_MAX} are the most",
                    self.location,
                    header.len()
                )));
            }
            if let Ok(Some(header)) = Header::parse(&self.received)
                && let Some(row) =
                    klamm_connect_runtime::connector::row_size_refusal(header.len().unsigned_abs() as usize)
            {
                return Err(PgError::Unsupported(format!("{} sends {row}", self.location)));
            }
            match Message::parse(&mut self.received) {
                Ok(Some(
                    Message::NoticeResponse(_)
                    | Message::ParameterStatus(_)
                    | Message::NotificationResponse(_),
                )) => {}
                Ok(Some(message)) => {
                    if let Message::ReadyForQuery(ready) = &message {
                        self.is_idle = ready.status() == b'I';
                    }
                    return Ok(message);
                }
                Ok(None) => self.receive().await?,
                Err(_) => return Err(self.protocol_error()),
            }
        }
    }

    async fn receive(&mut self) -> Result<(), PgError> {
        self.received.reserve(READ_BYTES);
        let reading = self.stream.read_buf(&mut self.received);
        match with_timeout(self.response_timeout, self.probed_host.as_deref(), reading).await {
            Ok(0) => Err(self.lost("the server closed it")),
            Ok(_) => Ok(()),
            Err(error) => Err(self.lost(&error.to_string())),
        }
    }

    fn lost(&self, reason: &str) -> PgError {
        PgError::Lost {
            location: self.location.clone(),
            reason: reason.to_owned(),
        }
    }

    fn protocol_error(&self) -> PgError {
        PgError::Unsupported(format!("{} does not speak as PostgreSQL does", self.location))
    }
}

async fn with_timeout<T>(
    time_limit: Option<Duration>,
    probed_host: Option<&str>,
    work: impl Future<Output = std::io::Result<T>>,
) -> std::io::Result<T> {
    let work = async {
        tokio::select! {
            biased;
            result = work => result,
            error = await_freeze(probed_host) => Err(error),
        }
    };
    let Some(time_limit) = time_limit else {
        return work.await;
    };
    let late = |_| {
        Err(std::io::Error::other(format!(
            "no answer within {time_limit:?} (socketTimeout)"
        )))
    };
    timeout(time_limit, work).await.unwrap_or_else(late)
}

/// Ends when the server does not respond to a new connection. Any response shows that it runs, even a refusal.
async fn await_freeze(host: Option<&str>) -> std::io::Error {
    let Some(host) = host else {
        return std::future::pending().await;
    };
    loop {
        sleep(PROBE_AFTER).await;
        let probe = Box::pin(async {
            let mut stream = TcpDialer.dial(host).await.ok()?;
            stream.write_all(&PROBE_REQUEST).await.ok()?;
            stream.read_u8().await.ok()
        });
        if timeout(PROBE_TIMEOUT, probe).await.is_err() {
            return std::io::Error::other(
                "the server is frozen: it responds neither to this connection nor to a new one",
            );
        }
    }
}

/// Reads a list of schemas as PostgreSQL does: names without quotes are in lower case.
fn search_path(schemas: &str) -> String {
    let mut is_quoted = false;
    let names = schemas.split(|letter| {
        is_quoted ^= letter == '"';
        letter == ',' && !is_quoted
    });
    let names = names.map(|name| {
        match name
            .trim()
            .strip_prefix('"')
            .and_then(|name| name.strip_suffix('"'))
        {
            Some(name) => literal(&name.replace("\"\"", "\"")),
            None => literal(&name.trim().to_ascii_lowercase()),
        }
    });
    format!("search_path = {}", names.collect::<Vec<_>>().join(", "))
}

fn server_error(mut fields: ErrorFields<'_>, sql: Option<&str>) -> PgError {
    let mut server_error = super::error::ServerError::default();
    while let Ok(Some(field)) = fields.next() {
        let text = String::from_utf8_lossy(field.value_bytes()).into_owned();
        match field.type_() {
            b'C' => server_error.code = text,
            b'M' => server_error.message = text,
            b'D' => server_error.detail = Some(text),
            b'H' => server_error.hint = Some(text),
            _ => {}
        }
    }
    server_error.sql = sql.map(|sql| sql.chars().take(500).collect());
    PgError::Server(Box::new(server_error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_session_starts_as_a_pooler_allows_and_ends_when_its_server_is_silent() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!(
            "jdbc:postgresql://{}/d?currentSchema=s&connectTimeout=600",
            listener.local_addr().unwrap()
        );
        let address = Address::from_url(&url, "u", "").unwrap();
        let server = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u64().await.unwrap();
            stream.write_all(b"N").await.unwrap();
            let mut startup = vec![0; stream.read_u32().await.unwrap() as usize - 4];
            stream.read_exact(&mut startup).await.unwrap();
            stream
                .write_all(b"R\0\0\0\x08\0\0\0\0Z\0\0\0\x05I")
                .await
                .unwrap();
            (stream, String::from_utf8(startup.split_off(4)).unwrap())
        };
        let (connection, (_open, startup)) = tokio::join!(Connection::open(&address, false), server);
        let names: Vec<&str> = startup.trim_end_matches('\0').split('\0').step_by(2).collect();
        let tracked = "user database client_encoding application_name standard_conforming_strings";
        assert_eq!(names.join(" "), tracked);
        let mut connection = connection.unwrap();
        connection.response_timeout = Some(Duration::from_millis(1));
        let error = connection.run("SELECT 1").await.unwrap_err();
        assert!(
            error.is_passing() && error.to_string().contains("socketTimeout"),
            "{error}"
        );
    }

    #[test]
    fn the_names_of_schemas_stay_text() {
        let path = search_path(r#"Shop, "A,""b", x'; --"#);
        assert_eq!(path, r#"search_path = 'shop', 'A,"b', 'x''; --'"#);
    }
}
