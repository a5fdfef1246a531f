//! `io.debezium.connector.postgresql.PostgresConnector`: reads every change of a database from PostgreSQL's write-ahead
//! log.
//!
//! First the replication slot is created: from there on, PostgreSQL keeps all changes. Then a snapshot of the tables is
//! read. Then the log is read from the slot on, without the transactions that the snapshot already contains. So no
//! change is missing or read twice, even if the slot existed before. Only an interrupted snapshot repeats rows.
//!
//! `start` prepares the database with `server`, `catalog`, `publication` and `locks`. `stream` reads the log, `snapshot` and
//! `incremental` open the views for snapshots, and `warnings` finds topics that differ from their tables. `unlogged_rows` and
//! `migrations` queue snapshots for rows and values that the log lacks, and `reselect` makes up for its missing large values
//! with a `lookup` in the table. `hidden` follows the hidden columns through renames.
//!
//! The other modules are pure: `pgoutput` decodes messages; `mapping`, `defaults`, `placeholder` and `table` convert
//! rows; `partitions` chooses tables; `position` is the committed state; `gap` and `digests` find changes that
//! are lost; `relation` and `logged_columns` compare the catalog with the log.

mod catalog;
mod defaults;
mod digests;
mod gap;
mod hidden;
mod incremental;
mod locks;
mod logged_columns;
mod lookup;
mod mapping;
mod migrations;
mod names;
mod options;
mod partitions;
mod pgoutput;
mod placeholder;
mod position;
mod post_processors;
mod publication;
mod relation;
mod reselect;
mod server;
mod settings;
mod snapshot;
mod start;
mod stream;
mod table;
mod unlogged_rows;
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

use self::gap::Publication;
use self::hidden::HiddenColumns;
use self::options::PostgresOptions;
use self::position::SourceOffset;
use self::snapshot::Snapshot;
use self::stream::ReplicationStream;
use self::warnings::Warnings;
use super::signal::{self, Signal};
use crate::postgres::{Address, Connection, Encryption, PgError};

/// The shortest pause between two checks of the identities during a snapshot, each of which takes a connection.
const IDENTITIES_PAUSE_MIN: Duration = Duration::from_secs(5);

/// A task; each slot has one.
pub(crate) struct PostgresSource {
    options: PostgresOptions,
    address: Address,
    phase: TaskPhase,
    publication: Publication,
    /// The stream takes them over.
    hidden: HiddenColumns,
    /// Committed with the result of the first poll.
    pending_offsets: SourceOffsets,
    /// The notices of stale rows for the first poll.
    notices: Vec<Record>,
    /// The warnings from the start, which stand until the stream has checked the publication.
    first_warnings: Warnings,
    /// When a running snapshot next looks for tables that reject updates.
    identities_due: Instant,
    warnings: Vec<TaskWarning>,
}

enum TaskPhase {
    Tables(Box<Snapshot>),
    Log(Box<ReplicationStream>),
    /// The snapshot is done, and `snapshot.mode` asks for no streaming.
    Done,
}

impl Source for PostgresSource {
    const CLASS: &'static str = "io.debezium.connector.postgresql.PostgresConnector";
    const SETTINGS: &'static [Setting] = settings::SOURCE;
    const NAMES: &'static [NameRule] = names::NAMES;
    const POLL_SIZE_SETTING: Option<&'static str> = Some("max.batch.size");

    fn review(raw_config: &RawConfig) -> Vec<ConfigFinding> {
        names::review(raw_config)
    }

    async fn check_server(settings: &Settings) -> Result<(), ConnectError> {
        // The connector's status reports bad settings and a failed login.
        let Ok(address) = address(settings) else {
            return Ok(());
        };
        match Connection::open(&address, false).await {
            Ok(mut connection) => server::check_version(&mut connection, &address).await,
            Err(_) => Ok(()),
        }
    }

    async fn plan(settings: &Settings, _: usize) -> Result<TaskPlan, ConnectError> {
        PostgresOptions::from_settings(settings)?;
        address(settings)?;
        Ok(TaskPlan::single(settings))
    }

    fn check_signal(signal: &Json) -> Result<(), ConnectError> {
        Signal::from_json(signal).map(drop).map_err(ConnectError::Config)
    }

    async fn check_signal_names(settings: &Settings, signal: Json) -> Result<(), ConnectError> {
        let captured = async {
            let options = PostgresOptions::from_settings(settings)?;
            let mut connection = Connection::open(&address(settings)?, false).await?;
            let tables = server::tables(&mut connection, &options).await?;
            Ok(tables.into_iter().map(|(_, table)| table).collect())
        };
        signal::check_names(signal, Box::pin(captured)).await
    }

    async fn start(settings: &Settings, positions: SourceOffsets) -> Result<PostgresSource, ConnectError> {
        let (mut options, address) = (PostgresOptions::from_settings(settings)?, address(settings)?);
        options.keep_keys(&positions);
        let mut connection = Connection::open(&address, false).await?;
        server::check_version(&mut connection, &address).await?;
        if options.common.streams_changes {
            server::check_log(&mut connection).await?;
        }
        let tables = server::tables(&mut connection, &options).await?;
        if tables.is_empty() && !options.common.streams_changes {
            return Err(ConnectError::Unavailable(format!(
                "{} has none of the tables asked for",
                address.location()
            )));
        }
        // The application's first migration may yet create what the settings name.
        let until_first_table = |error| match error {
            ConnectError::Config(problem) if tables.is_empty() => ConnectError::Unavailable(problem),
            error => error,
        };
        let start = Box::pin(start::prepare(
            settings,
            &options,
            &address,
            &mut connection,
            &tables,
            &positions,
        ))
        .await;
        let start = start.map_err(until_first_table)?;
        let mut first_warnings =
            warnings::find(&options, &mut connection, &start.publication, &tables).await?;
        first_warnings
            .others
            .extend(start.warnings.into_iter().map(TaskWarning::from));
        let mut source = PostgresSource {
            identities_due: Instant::now() + options.status_interval,
            options,
            address,
            phase: TaskPhase::Done,
            publication: start.publication,
            hidden: start.hidden,
            pending_offsets: start.pending_offsets,
            notices: start.notices,
            warnings: first_warnings.all().collect(),
            first_warnings,
        };
        if start.is_resumed || !source.options.common.has_snapshot {
            source.follow(connection, start.position).await?;
        } else {
            let snapshot = Snapshot::begin(
                &source.options,
                connection,
                &tables,
                &source.publication,
                &mut source.hidden,
                start.position,
            )
            .await
            .map_err(until_first_table)?;
            source.hidden.store(&source.options, &mut source.pending_offsets);
            source.phase = TaskPhase::Tables(Box::new(snapshot));
        }
        Ok(source)
    }

    async fn poll(&mut self) -> Result<PollResult, ConnectError> {
        Box::pin(self.poll_during(PendingWrite::none())).await
    }

    async fn poll_during(&mut self, write: PendingWrite) -> Result<PollResult, ConnectError> {
        if matches!(self.phase, TaskPhase::Tables(_))
            && self.options.common.streams_changes
            && Instant::now() >= self.identities_due
        {
            self.identities_due = Instant::now() + self.options.status_interval.max(IDENTITIES_PAUSE_MIN);
            // The snapshot would begin again after an error.
            if let Err(error) = self.refresh_rejected_updates().await {
                tracing::warn!("the replica identities cannot be checked at present: {error}");
            }
        }
        let mut polled = match &mut self.phase {
            TaskPhase::Tables(snapshot) => {
                let (polled, end) = snapshot.poll(&self.options).await?;
                self.warnings = Vec::from_iter(
                    self.first_warnings
                        .all()
                        .chain(snapshot.warning().map(TaskWarning::from)),
                );
                if let Some(position) = end {
                    let connection = Connection::open(&self.address, false).await?;
                    self.follow(connection, position).await?;
                }
                polled
            }
            TaskPhase::Log(stream) => stream.poll(&self.options, &mut self.publication, &write).await?,
            TaskPhase::Done => {
                tokio::time::sleep(Duration::from_secs(5)).await;
                PollResult::default()
            }
        };
        polled
            .positions
            .include(std::mem::take(&mut self.pending_offsets));
        polled.records.splice(..0, self.notices.drain(..));
        self.options.common.mark_keys(&mut polled.positions);
        if let TaskPhase::Log(stream) = &self.phase {
            self.warnings = stream.warnings();
        }
        let inexact = self.options.common.naming.inexact_key_warning.get();
        let new = inexact
            .cloned()
            .map(TaskWarning::from)
            .filter(|warning| !self.warnings.contains(warning));
        self.warnings.extend(new);
        Ok(polled)
    }

    fn has_backlog(&self) -> bool {
        match &self.phase {
            TaskPhase::Tables(_) => true,
            TaskPhase::Log(stream) => stream.has_backlog(),
            TaskPhase::Done => false,
        }
    }

    fn warnings(&self) -> Vec<TaskWarning> {
        self.warnings.clone()
    }

    fn signal_topic(&self) -> Option<(&str, &str)> {
        // During a snapshot, signals wait in their topic.
        let topic = self
            .options
            .common
            .signal_topic
            .as_deref()
            .filter(|_| matches!(&self.phase, TaskPhase::Log(stream) if !stream.is_blocked()));
        Some((topic?, &self.options.common.naming.prefix))
    }

    async fn signal(&mut self, signal: Json) -> Result<(), ConnectError> {
        match &mut self.phase {
            TaskPhase::Log(stream) => stream.signal(&self.options, signal).await,
            _ => Err(ConnectError::Refused(
                "signals are only taken while the log is read".to_owned(),
            )),
        }
    }

    fn committed(&mut self, positions: &SourceOffsets) {
        if let (Some(position), TaskPhase::Log(stream)) = (self.own_position(positions), &mut self.phase) {
            stream.committed(&position);
        }
    }

    fn held_for_standby(&mut self, positions: &SourceOffsets) {
        if let (Some(position), TaskPhase::Log(stream)) = (self.own_position(positions), &mut self.phase) {
            stream.held_for_standby(&position);
        }
    }
}

impl PostgresSource {
    fn own_position(&self, positions: &SourceOffsets) -> Option<SourceOffset> {
        SourceOffset::from_json(positions.get(&self.options.common.partition)?)
    }

    /// Renews the warnings about tables that reject updates. The snapshot's own transaction would see no new table.
    async fn refresh_rejected_updates(&mut self) -> Result<(), PgError> {
        let mut connection = Connection::open(&self.address, false).await?;
        let faults = publication::identity_faults(&mut connection, &self.options.publication).await?;
        self.first_warnings.rejected_updates =
            warnings::of_rejected_updates(&self.options, &mut connection, &faults).await?;
        Ok(())
    }

    /// Starts streaming from the log, unless `snapshot.mode` asks for no streaming.
    async fn follow(&mut self, catalog: Connection, position: SourceOffset) -> Result<(), ConnectError> {
        self.phase = match self.options.common.streams_changes {
            false => TaskPhase::Done,
            true => {
                let warnings = self.first_warnings.all().collect();
                let stream = ReplicationStream::open(
                    &self.options,
                    &self.address,
                    catalog,
                    &self.publication,
                    std::mem::take(&mut self.hidden),
                    position,
                    warnings,
                );
                TaskPhase::Log(Box::new(stream.await?))
            }
        };
        Ok(())
    }
}

fn address(settings: &Settings) -> Result<Address, ConnectError> {
    Ok(Address {
        host: settings.text("database.hostname").to_owned(),
        port: u16::try_from(settings.number("database.port"))
            .map_err(|_| ConnectError::Config("database.port: no such port".to_owned()))?,
        database: settings.text("database.dbname").to_owned(),
        user: settings.text("database.user").to_owned(),
        password: settings.text("database.password").to_owned(),
        schema: None,
        encryption: Encryption::parse(
            "database.sslmode",
            settings.text("database.sslmode"),
            settings.text("database.sslrootcert"),
        )?,
        identity: klamm_connect_runtime::tls::ClientIdentity::from_files(
            settings.text("database.sslcert"),
            settings.text("database.sslkey"),
            settings.text("database.sslpassword"),
        ),
        ..Address::default()
    })
}
