//! [`BinlogClient`]: a connection that receives the binary log, as a replica does.

use std::time::Duration;

use klamm_connect_runtime::ConnectError;

use super::event::{BinlogCoordinates, Event, EventDecoder, kind};
use super::group::{EventGroup, EventGrouper};
use super::position::BinlogPosition;
use crate::mysql::{Address, Connection, Flavor, MySqlError, literal};

const COM_BINLOG_DUMP: u8 = 0x12;
const COM_BINLOG_DUMP_GTID: u8 = 0x1e;

/// The server's error when it cannot send the binlog from the requested position.
const CANNOT_READ: u16 = 1236;

/// Where a file's first event is.
pub(crate) const FIRST_POS: u64 = 4;

/// The server drops a reader that pauses for `net_write_timeout`. This one pauses while another reads a large group.
/// Heartbeats come each second. The other variables say that checksums and MariaDB's own events are understood.
const SESSION: &str = "SET net_write_timeout = 86400, @master_heartbeat_period = 1000000000, \
    @source_heartbeat_period = 1000000000, @master_binlog_checksum = 'NONE', @source_binlog_checksum = 'NONE', \
    @mariadb_slave_capability = 4";

/// How long a dump may be silent, and how long while MariaDB looks for a GTID: it sends no heartbeat meanwhile.
const SILENCE_MAX: Duration = Duration::from_secs(30);
const SEEKING_MAX: Duration = Duration::from_secs(120);

/// Why a binlog dump could not be opened.
pub(crate) enum OpenDumpError {
    /// The server does not have the log from there on.
    NotAvailable(String),
    Failed(ConnectError),
}

impl<E: Into<ConnectError>> From<E> for OpenDumpError {
    fn from(error: E) -> OpenDumpError {
        OpenDumpError::Failed(error.into())
    }
}

impl OpenDumpError {
    pub(crate) fn error(self) -> ConnectError {
        match self {
            OpenDumpError::NotAvailable(error_text) => ConnectError::Unavailable(error_text),
            OpenDumpError::Failed(error) => error,
        }
    }
}

/// Queries the identity that distinguishes a server from its replicas.
pub(crate) async fn identity(connection: &mut Connection) -> Result<String, MySqlError> {
    let is_mariadb = connection.server().flavor == Flavor::MariaDb;
    let rows = connection
        .rows(if is_mariadb {
            "SELECT @@server_id"
        } else {
            "SELECT @@server_uuid"
        })
        .await?;
    Ok(rows.first().map(|row| row.text(0)).unwrap_or_default())
}

pub(crate) struct BinlogClient {
    connection: Connection,
    pub event_decoder: EventDecoder,
    pub grouper: EventGrouper,
    /// Events before this are skipped: a dump cannot begin behind 4 GiB.
    from: Option<BinlogCoordinates>,
    /// Whether the last frame has ended an event.
    is_between_frames: bool,
    has_ended: bool,
    /// Whether MariaDB may still look for the dump's first GTID.
    is_seeking: bool,
    /// The error with which MySQL has ended the dump at a transaction that does not fit its `gtid_mode`: one without a
    /// GTID if the mode is ON, or one with a GTID if it is OFF.
    pub gtid_mode_refusal: Option<String>,
}

impl BinlogClient {
    /// Opens a binlog dump on the server with this identity. With `server_id` 0, the dump ends at the end of the
    /// binlog, and disconnects no other replica.
    pub(crate) async fn open(
        address: &Address,
        server: &str,
        binlog: &BinlogPosition,
        server_id: u32,
    ) -> Result<Box<BinlogClient>, OpenDumpError> {
        let mut connection = Connection::open(address).await?;
        if identity(&mut connection).await? != server {
            return Err(ConnectError::Unavailable(format!(
                "{} leads to another server than before",
                address.location()
            ))
            .into());
        }
        connection.set_response_timeout(Some(SEEKING_MAX));
        connection.run(SESSION).await?;
        let is_mariadb = connection.server().flavor == Flavor::MariaDb;
        // MariaDB's second flag asks for the statements beside rows, whose size counts for positions.
        let flags = u16::from(server_id == 0) | u16::from(is_mariadb) << 1;
        let head = [&flags.to_le_bytes()[..], &server_id.to_le_bytes()].concat();
        let dump = |pos: u64, file: &str| [&(pos as u32).to_le_bytes()[..], &head, file.as_bytes()].concat();
        let is_far = binlog.gtids.is_none() && binlog.at.pos > u32::MAX.into();
        match &binlog.gtids {
            None => {
                connection
                    .command(
                        COM_BINLOG_DUMP,
                        &dump(if is_far { FIRST_POS } else { binlog.at.pos }, &binlog.at.file),
                    )
                    .await?
            }
            Some(gtids) if is_mariadb => {
                connection
                    .run(&format!(
                        "SET @slave_connect_state = {}",
                        literal(&gtids.to_string())
                    ))
                    .await?;
                connection.command(COM_BINLOG_DUMP, &dump(FIRST_POS, "")).await?;
            }
            Some(gtids) => {
                let set = gtids.encode();
                let request = [
                    &head[..],
                    &[0; 4],
                    &FIRST_POS.to_le_bytes(),
                    &(set.len() as u32).to_le_bytes(),
                    &set,
                ]
                .concat();
                connection.command(COM_BINLOG_DUMP_GTID, &request).await?;
            }
        }
        let mut log = Box::new(BinlogClient {
            connection,
            event_decoder: EventDecoder::default(),
            grouper: EventGrouper::default(),
            from: is_far.then(|| binlog.at.clone()),
            is_between_frames: true,
            has_ended: false,
            is_seeking: is_mariadb && binlog.gtids.is_some(),
            gtid_mode_refusal: None,
        });
        while log.event_decoder.created == 0 && !log.has_ended {
            match log.connection.frame().await {
                Err(error) if error.code() == Some(CANNOT_READ) => {
                    return Err(OpenDumpError::NotAvailable(error.to_string()));
                }
                frame => log.take(frame?)?,
            }
        }
        Ok(log)
    }

    /// Opens a dump that ends at the end of the log.
    pub(crate) async fn open_bounded(
        address: &Address,
        server: &str,
        at: &BinlogCoordinates,
    ) -> Result<Box<BinlogClient>, OpenDumpError> {
        BinlogClient::open(
            address,
            server,
            &BinlogPosition {
                at: at.clone(),
                gtids: None,
            },
            0,
        )
        .await
    }

    fn take(&mut self, (frame, is_last): (bytes::Bytes, bool)) -> Result<(), ConnectError> {
        let is_first = std::mem::replace(&mut self.is_between_frames, is_last);
        self.has_ended = is_first && frame.first() == Some(&0xfe);
        // The event's kind follows a zero and its time.
        self.is_seeking &=
            !(is_first && matches!(frame.get(5), Some(&(kind::HEARTBEAT | kind::MARIADB_GTID))));
        match self.has_ended {
            true => Ok(()),
            false => self
                .event_decoder
                .push(frame, is_last)
                .map_err(|problem| self.damaged(&problem)),
        }
    }

    fn damaged(&self, problem: &str) -> ConnectError {
        ConnectError::Refused(format!(
            "the binary log cannot be read behind {}: {problem}. Connect to a replica, or reset the offsets for a new \
             snapshot",
            self.event_decoder.at
        ))
    }

    /// How long the server may send nothing, not even a heartbeat.
    pub(crate) fn silence_max(&self) -> Duration {
        if self.is_seeking { SEEKING_MAX } else { SILENCE_MAX }
    }

    /// Waits for a frame; `false` at the end of the dump. The wait can be cancelled.
    pub(crate) async fn receive(&mut self) -> Result<bool, ConnectError> {
        if !self.has_ended {
            match self.connection.frame().await {
                // The next start finds out whether the log is gone.
                Err(error) if matches!(error.code(), Some(CANNOT_READ | 4052)) => {
                    let text = error.to_string();
                    if text.contains("GTID_MODE") || text.contains("anonymous transaction") {
                        self.gtid_mode_refusal = Some(text.clone());
                        return Err(ConnectError::Unavailable(text));
                    }
                    return Err(ConnectError::Unavailable(format!(
                        "{text}. No other replica may have this database.server.id"
                    )));
                }
                frame => self.take(frame?)?,
            }
        }
        Ok(!self.has_ended)
    }

    /// The next event that has arrived.
    fn ready_event(&mut self) -> Result<Option<Event>, ConnectError> {
        loop {
            match self
                .event_decoder
                .next()
                .map_err(|problem| self.damaged(&problem))?
            {
                Some(event)
                    if self.from.as_ref().is_some_and(|from| {
                        from.file == self.event_decoder.at.file && event.pos < from.pos
                    }) => {}
                event => return Ok(event),
            }
        }
    }

    /// The next group that has arrived.
    pub(crate) fn ready_group(&mut self) -> Result<Option<EventGroup>, ConnectError> {
        while let Some(event) = self.ready_event()? {
            if let Some(group) = self
                .grouper
                .push(event, &self.event_decoder.at)
                .map_err(|problem| self.damaged(&problem))?
            {
                return Ok(Some(group));
            }
        }
        Ok(None)
    }

    /// The next event; `None` at the end of the dump.
    pub(crate) async fn event(&mut self) -> Result<Option<Event>, ConnectError> {
        loop {
            let event = self.ready_event()?;
            if event.is_some() || !self.receive().await? {
                return Ok(event);
            }
        }
    }

    /// Reads up to the next transaction, and returns the server's error if its `gtid_mode` forbids it to send that one.
    pub(crate) async fn find_gtid_mode_refusal(mut self: Box<Self>) -> Option<String> {
        while matches!(self.event().await, Ok(Some(event)) if event.kind == kind::PREVIOUS_GTIDS) {}
        self.gtid_mode_refusal.take()
    }

    /// The next group; `None` at the end of the dump, and at a transaction that the server's `gtid_mode` withholds.
    pub(crate) async fn group_unless_refused(&mut self) -> Result<Option<EventGroup>, ConnectError> {
        match self.group().await {
            Err(_) if self.gtid_mode_refusal.is_some() => Ok(None),
            group => group,
        }
    }

    /// The next group; `None` at the end of the dump.
    pub(crate) async fn group(&mut self) -> Result<Option<EventGroup>, ConnectError> {
        loop {
            let group = self.ready_group()?;
            if group.is_some() || !self.receive().await? {
                return Ok(group);
            }
        }
    }
}
