//! `io.debezium.connector.mysql.MySqlConnector` and `io.debezium.connector.mariadb.MariaDbConnector`: read every change
//! of a server from its binlog, without a schema history topic.
//!
//! `start` finds the position with the queries in `server`. `stream` reads from the `binlog_client`, `snapshot` and
//! `incremental` open the views for snapshots, with the help of `locks`, and `prepared` keeps XA transactions until their
//! commit.
//!
//! The other modules are pure. `event` and `group` split the binlog, and `changes` turns it into records: `rows`,
//! `numbers`, `json` and `charset` decode values, `types` and `table` map them. `catalog` has each table's `definition`
//! at the `position`: it follows each `statement`, and is checked against each `table_map`. The server's `lookups` fill
//! in what the log does not tell, and `rewrite` finds the values that a migration changes. `hidden` follows the hidden
//! columns through renames.

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod any_bytes;
mod binlog_client;
mod byte_reader;
mod catalog;
mod changes;
mod charset;
mod code_pages;
mod columns;
mod definition;
mod event;
mod group;
mod gtid;
mod hidden;
mod incremental;
mod json;
mod labels;
mod locks;
mod lookups;
mod numbers;
mod options;
mod position;
mod prepared;
mod renames;
mod rewrite;
mod rows;
mod schema_change;
mod server;
mod settings;
mod snapshot;
mod sql;
mod start;
mod statement;
mod stream;
mod table;
mod table_map;
#[cfg(test)]
mod tests;
mod twins;
mod types;
mod upgrade;
mod warnings;

use std::time::Duration;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::connector::{
    PendingWrite, PollResult, Source, SourceOffsets, TaskPlan, TaskWarning,
};
use klamm_connect_runtime::data::Record;
use klamm_connect_runtime::names::{ConfigFinding, NameRule};
use klamm_connect_runtime::settings::{RawConfig, Setting, Settings};
use serde_json::Value as Json;
use tokio::time::Instant;

use self::binlog_client::{BinlogClient, OpenDumpError};
use self::changes::ChangeProcessor;
use self::options::MySqlOptions;
use self::server::ServerSession;
use self::snapshot::Snapshot;
use self::start::{PendingStart, StartOutcome};
use self::stream::BinlogStream;
use self::warnings::filter_warnings;
use super::signal::{self, Signal};
use crate::mysql::Connection;

/// The pause between two checks whether the snapshot's lock can be had.
const LOCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) type MySqlSource = BinlogSource<false>;
pub(crate) type MariaDbSource = BinlogSource<true>;

/// A task. Either class reads either server; they differ in the names that their records have.
pub(crate) struct BinlogSource<const IS_MARIADB: bool>(Box<BinlogTask>);

struct BinlogTask {
    options: MySqlOptions,
    phase: TaskPhase,
    /// Committed with the result of the first poll: the removal of the signals.
    pending_offsets: SourceOffsets,
    /// The notices of stale rows for the first poll.
    notices: Vec<Record>,
    /// The warnings about the lists of tables and columns during the snapshot. The stream keeps its own up to date.
    filter_warnings: Vec<TaskWarning>,
    /// The warnings of the phase, which outlast its end, and all warnings.
    phase_warnings: Vec<TaskWarning>,
    warnings: Vec<TaskWarning>,
}

/// A task whose snapshot may have to wait for its lock.
struct StartingTask {
    start: PendingStart,
    server: Box<ServerSession>,
    positions: SourceOffsets,
}

enum TaskPhase {
    Starting(Box<StartingTask>),
    Tables(Box<(Snapshot, Box<ServerSession>, ChangeProcessor)>),
    /// The snapshot is done, and the log is to be opened.
    Between(Box<(Box<ServerSession>, ChangeProcessor)>),
    Log(Box<BinlogStream>),
    /// The snapshot is done, and `snapshot.mode` asks for no streaming.
    Done,
}

impl<const IS_MARIADB: bool> Source for BinlogSource<IS_MARIADB> {
    const CLASS: &'static str = match IS_MARIADB {
        true => "io.debezium.connector.mariadb.MariaDbConnector",
        false => "io.debezium.connector.mysql.MySqlConnector",
    };
    const SETTINGS: &'static [Setting] = settings::SOURCE;
    const NAMES: &'static [NameRule] = settings::NAMES;
    const POLL_SIZE_SETTING: Option<&'static str> = Some("max.batch.size");

    fn review(raw_config: &RawConfig) -> Vec<ConfigFinding> {
        settings::review(raw_config)
    }

    async fn check_server(settings: &Settings) -> Result<(), ConnectError> {
        // The connector's status reports bad settings and a failed login.
        let Ok(address) = MySqlOptions::from_config(settings.given(), "").map(|options| options.address)
        else {
            return Ok(());
        };
        let Ok(connection) = Connection::open(&address).await else {
            return Ok(());
        };
        let checked = server::check_version(&connection, &address);
        connection.close().await;
        checked
    }

    async fn plan(settings: &Settings, _: usize) -> Result<TaskPlan, ConnectError> {
        MySqlOptions::from_config(settings.given(), "")?;
        Ok(TaskPlan::single(settings))
    }

    fn check_signal(signal: &Json) -> Result<(), ConnectError> {
        Signal::from_json(signal).map(drop).map_err(ConnectError::Config)
    }

    async fn check_signal_names(settings: &Settings, signal: Json) -> Result<(), ConnectError> {
        let captured = async {
            let options = MySqlOptions::from_config(settings.given(), "")?;
            let mut tables = ServerSession::open(&options.address)
                .await?
                .tables(&options)
                .await?;
            tables.retain(|table| !table.name.is_empty());
            Ok(tables)
        };
        signal::check_names(signal, Box::pin(captured)).await
    }

    async fn start(settings: &Settings, positions: SourceOffsets) -> Result<Self, ConnectError> {
        let options =
            MySqlOptions::from_config(settings.given(), if IS_MARIADB { "mariadb" } else { "mysql" })?;
        Box::pin(BinlogTask::start(options, positions))
            .await
            .map(BinlogSource)
    }

    async fn poll(&mut self) -> Result<PollResult, ConnectError> {
        Box::pin(self.0.poll(PendingWrite::none())).await
    }

    async fn poll_during(&mut self, write: PendingWrite) -> Result<PollResult, ConnectError> {
        Box::pin(self.0.poll(write)).await
    }

    fn has_backlog(&self) -> bool {
        match &self.0.phase {
            TaskPhase::Tables(_) => true,
            TaskPhase::Log(stream) => stream.has_backlog(),
            TaskPhase::Starting(_) | TaskPhase::Between(_) | TaskPhase::Done => false,
        }
    }

    fn read_worker_settings(&mut self, connector: &RawConfig, worker: &RawConfig) {
        self.0.options.read_converters(connector, worker);
    }

    fn warnings(&self) -> Vec<TaskWarning> {
        self.0.warnings.clone()
    }

    fn signal_topic(&self) -> Option<(&str, &str)> {
        // During the snapshot, signals wait in their topic.
        let topic = self.0.options.common.signal_topic.as_deref();
        Some((
            topic.filter(|_| matches!(self.0.phase, TaskPhase::Log(_)))?,
            &self.0.options.prefix,
        ))
    }

    async fn signal(&mut self, signal: Json) -> Result<(), ConnectError> {
        if let TaskPhase::Log(stream) = &mut self.0.phase {
            stream.signal(signal).await;
        }
        Ok(())
    }
}

impl BinlogTask {
    async fn start(
        mut options: MySqlOptions,
        positions: SourceOffsets,
    ) -> Result<Box<BinlogTask>, ConnectError> {
        options.common.keep_keys(&positions);
        let mut server = ServerSession::open(&options.address).await?;
        let start = start::prepare(&options, &mut server, &positions).await?;
        let mut task = Box::new(BinlogTask {
            options,
            phase: TaskPhase::Done,
            pending_offsets: SourceOffsets::default(),
            notices: Vec::new(),
            filter_warnings: Vec::new(),
            phase_warnings: Vec::new(),
            warnings: Vec::new(),
        });
        let starting = Box::new(StartingTask {
            start,
            server,
            positions,
        });
        task.phase = Box::pin(task.finish_start(starting)).await?;
        Ok(task)
    }

    fn take_starting(&mut self) -> Option<Box<StartingTask>> {
        match std::mem::replace(&mut self.phase, TaskPhase::Done) {
            TaskPhase::Starting(starting) => Some(starting),
            other => {
                self.phase = other;
                None
            }
        }
    }

    /// Returns the next phase. Nothing is committed before the start has finished.
    async fn finish_start(&mut self, mut starting: Box<StartingTask>) -> Result<TaskPhase, ConnectError> {
        let StartingTask {
            start,
            server,
            positions,
        } = &mut *starting;
        let snapshot = match start.finish(&self.options, server, positions).await? {
            StartOutcome::Postponed => return Ok(TaskPhase::Starting(starting)),
            StartOutcome::Snapshot(snapshot) => Some(*snapshot),
            StartOutcome::Stream => None,
        };
        let StartingTask {
            start,
            server,
            positions,
        } = *starting;
        let mut changes = start.changes;
        self.notices = std::mem::take(&mut changes.notices);
        self.filter_warnings = Vec::from_iter(
            filter_warnings(&self.options, &changes)
                .into_iter()
                .map(TaskWarning::from),
        );
        for (partition, _) in positions.signals() {
            self.pending_offsets.set(partition.clone(), Json::Null);
        }
        Ok(match snapshot {
            Some(snapshot) => TaskPhase::Tables(Box::new((snapshot, server, changes))),
            None => TaskPhase::Between(Box::new((server, changes))),
        })
    }

    async fn poll(&mut self, write: PendingWrite) -> Result<PollResult, ConnectError> {
        if let Some(starting) = self.take_starting() {
            tokio::time::sleep(LOCK_CHECK_INTERVAL).await;
            self.phase = Box::pin(self.finish_start(starting)).await?;
        }
        let (options, mut polled) = (&self.options, PollResult::default());
        // After an error, the task is started again.
        self.phase = match std::mem::replace(&mut self.phase, TaskPhase::Done) {
            TaskPhase::Starting(starting) => TaskPhase::Starting(starting),
            TaskPhase::Tables(mut tables) => {
                let (snapshot, server, changes) = &mut *tables;
                polled.records = snapshot.poll(options, server, changes).await?;
                polled.positions = changes.positions(options);
                match changes.position.in_snapshot {
                    true => TaskPhase::Tables(tables),
                    false => TaskPhase::Between(Box::new((tables.1, tables.2))),
                }
            }
            TaskPhase::Between(between) if options.common.streams_changes => {
                let (server, mut changes) = *between;
                let binlog = &changes.position.binlog;
                let log = BinlogClient::open(&options.address, &server.identity, binlog, options.server_id)
                    .await
                    .map_err(OpenDumpError::error)?;
                if log.event_decoder.at.file == binlog.at.file {
                    changes.position.notes.created = log.event_decoder.created;
                }
                polled.positions = changes.positions(options);
                TaskPhase::Log(Box::new(BinlogStream::new(server, log, changes)))
            }
            TaskPhase::Log(mut stream) => {
                polled = stream.poll(options, &write).await?;
                TaskPhase::Log(stream)
            }
            TaskPhase::Between(_) => TaskPhase::Done,
            TaskPhase::Done => {
                tokio::time::sleep(Duration::from_secs(5)).await;
                TaskPhase::Done
            }
        };
        match &self.phase {
            TaskPhase::Starting(starting) => {
                self.phase_warnings = Vec::from_iter(starting.start.locks.warning().map(TaskWarning::from))
            }
            TaskPhase::Tables(tables) => {
                self.phase_warnings = [self.filter_warnings.clone(), tables.2.warnings()].concat()
            }
            TaskPhase::Between(between) => {
                self.phase_warnings = [self.filter_warnings.clone(), between.1.warnings()].concat()
            }
            TaskPhase::Log(stream) => self.phase_warnings = stream.warnings().to_vec(),
            TaskPhase::Done => {}
        }
        self.warnings.clone_from(&self.phase_warnings);
        self.warnings.extend(
            options
                .replacements
                .warning(Instant::now())
                .map(TaskWarning::from),
        );
        polled
            .positions
            .include(std::mem::take(&mut self.pending_offsets));
        polled.records.splice(..0, self.notices.drain(..));
        options.common.mark_keys(&mut polled.positions);
        Ok(polled)
    }
}
