//! [`ServerSession`]: queries the database about its binlog and its tables. Errors name the command that fixes the problem.

use std::collections::{BTreeMap, BTreeSet};

use klamm_connect_runtime::ConnectError;
use klamm_protocol::CollectMap;

use super::binlog_client::{BinlogClient, FIRST_POS, OpenDumpError, identity};
use super::changes::SqlDecoder;
use super::charset::canonical;
use super::definition::TableDefinition;
use super::event::{BinlogCoordinates, Event, QueryEvent, kind};
use super::group::{EventGroup, GroupOutcome};
use super::gtid::GtidSet;
use super::labels;
use super::lookups::{DefinitionLookup, TableStatus};
use super::options::MySqlOptions;
use super::position::BinlogPosition;
use super::renames::RenameHistory;
use super::sql::Dialect;
use super::statement::{Statement, TableContent, database, merged_tables};
use crate::cdc::session::{QueryError, Session, TextRow};
use crate::jdbc::TableId;
use crate::mysql::{Address, Connection, Flavor, MySqlError, Row, literal, quoted};

/// Definitions and values must be shown as they are. The connection is idle while changes stream.
const SESSION: &str = "SET sql_mode = '', sql_quote_show_create = 1, sql_big_selects = 1, wait_timeout = 2147483, \
    lock_wait_timeout = 60, innodb_lock_wait_timeout = 1";

/// The time limits that would end a snapshot. No server has them all.
const TIMEOUTS: [&str; 4] = [
    "max_statement_time",
    "max_execution_time",
    "idle_transaction_timeout",
    "idle_readonly_transaction_timeout",
];

/// How many table names a look-ahead remembers.
const AHEAD_MAX: usize = 200_000;

/// The errors of a query that does not wait for a locked row, or no longer.
const LOCKED: [u16; 2] = [3572, 1205];

/// The error of SHOW CREATE TABLE without the right to a table, or without SHOW VIEW.
const DENIED: u16 = 1142;

/// Errors that say that a table is gone, or that it has other columns.
pub(crate) const GONE: [u16; 3] = [1049, 1054, 1146];

pub(crate) fn table_name(table: &TableId) -> String {
    format!("{}.{}", quoted(&table.schema), quoted(&table.name))
}

pub(crate) fn is_supported(flavor: Flavor, version: (u16, u16, u16)) -> bool {
    match flavor {
        Flavor::MySql => version >= (5, 7, 0),
        Flavor::MariaDb => version >= (10, 3, 0),
    }
}

/// Rejects a server that is too old.
pub(crate) fn check_version(connection: &Connection, address: &Address) -> Result<(), ConnectError> {
    let server = connection.server();
    match is_supported(server.flavor, server.version) {
        true => Ok(()),
        false => Err(ConnectError::Config(format!(
            "{} is {server}, and the connector needs MySQL 5.7 or MariaDB 10.3, or newer",
            address.location()
        ))),
    }
}

/// The DDL statements between the reader's position and the end of the binlog.
#[derive(Default)]
struct LookAhead {
    until: BinlogCoordinates,
    /// Where the last statement begins that redefines each table or database, and that drops each database.
    redefined: BTreeMap<TableId, BinlogCoordinates>,
    dropped: BTreeMap<String, BinlogCoordinates>,
    /// The same for CREATE ... IF NOT EXISTS.
    created_if_absent: BTreeMap<TableId, BinlogCoordinates>,
    renames: RenameHistory,
}

/// A query from `snapshot.select.statement.overrides`, which the shared snapshot sends through [`Session::query`].
#[derive(Default)]
pub(crate) struct SnapshotQuery {
    /// The query that is sent in its place.
    pub replacement: Option<String>,
    /// The warnings about such queries that the status does not have yet.
    pub warnings: Vec<String>,
}

pub(crate) struct ServerSession {
    pub connection: Connection,
    pub address: Address,
    pub identity: String,
    pub sql_decoder: SqlDecoder,
    /// Whether it leaves databases out of its log; known after [`ServerSession::check`].
    pub has_filters: bool,
    /// The tables with labels of ENUM or SET that the server could not confirm.
    pub doubtful_labels: BTreeSet<TableId>,
    /// What is known about the user's query for the table that the snapshot reads.
    pub snapshot_query: SnapshotQuery,
    /// Its global variables.
    variables: BTreeMap<String, String>,
    ahead: LookAhead,
}

impl ServerSession {
    pub(crate) async fn open(address: &Address) -> Result<Box<ServerSession>, ConnectError> {
        let mut connection = Connection::open(address).await?;
        connection.run(SESSION).await?;
        let timeouts = TIMEOUTS.map(literal).join(",");
        for row in connection
            .rows(&format!("SHOW VARIABLES WHERE Variable_name IN ({timeouts})"))
            .await?
        {
            connection
                .run(&format!("SET {} = 0", quoted(&row.text(0))))
                .await?;
        }
        let is_mariadb = connection.server().flavor == Flavor::MariaDb;
        let variables = "SHOW GLOBAL VARIABLES WHERE Variable_name IN ('log_bin', 'binlog_format', 'binlog_row_image', \
            'binlog_row_metadata', 'gtid_mode', 'lower_case_table_names', 'log_slave_updates', 'log_replica_updates', \
            'gtid_slave_pos', 'innodb_native_foreign_keys')";
        let variables = connection
            .rows(variables)
            .await?
            .iter()
            .map(|row| (row.text(0), row.text(1)))
            .collect_map();
        let has_shared_collations = is_mariadb && connection.server().version >= (10, 10, 1);
        let list = if has_shared_collations {
            "COLLATION_CHARACTER_SET_APPLICABILITY"
        } else {
            "COLLATIONS"
        };
        let collations = connection
            .rows(&format!(
                "SELECT ID, CHARACTER_SET_NAME FROM information_schema.{list}"
            ))
            .await?;
        let collations = collations
            .iter()
            .filter_map(|row| Some((row.text(0).parse().ok()?, canonical(&row.text(1)))));
        let folds_names = variables
            .get("lower_case_table_names")
            .is_some_and(|value| value != "0");
        Ok(Box::new(ServerSession {
            identity: identity(&mut connection).await?,
            sql_decoder: SqlDecoder {
                dialect: Dialect {
                    is_mariadb,
                    folds_names,
                    sql_mode: 0,
                },
                collations: collations.collect_map(),
            },
            address: address.clone(),
            connection,
            has_filters: false,
            doubtful_labels: BTreeSet::new(),
            snapshot_query: SnapshotQuery::default(),
            variables,
            ahead: LookAhead::default(),
        }))
    }

    pub(crate) fn variable(&self, name: &str) -> &str {
        self.variables.get(name).map_or("", String::as_str)
    }

    /// Begins a transaction that only reads, at an isolation level.
    pub(crate) async fn begin_view(&mut self, level: &str) -> Result<(), MySqlError> {
        let level = format!("SET TRANSACTION ISOLATION LEVEL {level}");
        self.connection.run(&level).await?;
        let begin = "START TRANSACTION WITH CONSISTENT SNAPSHOT, READ ONLY";
        self.connection.run(begin).await.map(drop)
    }

    pub(crate) fn is_mariadb(&self) -> bool {
        self.sql_decoder.dialect.is_mariadb
    }

    pub(crate) fn has_gtids(&self) -> bool {
        self.is_mariadb() || self.variable("gtid_mode") == "ON"
    }

    /// Reads MySQL's `gtid_mode` again, which can change while the server runs.
    pub(crate) async fn refresh_gtid_mode(&mut self) -> Result<(), ConnectError> {
        let mode = self.first("SELECT @@global.gtid_mode").await?.text(0);
        self.variables.insert("gtid_mode".to_owned(), mode);
        Ok(())
    }

    /// Refuses a server whose log lacks changes.
    pub(crate) async fn check(
        &mut self,
        options: &MySqlOptions,
        tables: &[TableId],
    ) -> Result<(), ConnectError> {
        let binlog = self.address.location();
        for (name, good, remedy) in [
            ("log_bin", &["ON"][..], "start the server with --log-bin"),
            (
                "binlog_format",
                &["ROW"],
                "run SET GLOBAL binlog_format = ROW, and put that into its option file",
            ),
            (
                "binlog_row_image",
                &["FULL", "FULL_NODUP"],
                "run SET GLOBAL binlog_row_image = FULL, and put that into its option file",
            ),
        ] {
            if let Some(value) = self
                .variables
                .get(name)
                .filter(|value| !good.contains(&value.as_str()))
            {
                return Err(ConnectError::Refused(format!(
                    "{binlog} has {name}={value}, so its log lacks changes: {remedy}"
                )));
            }
        }
        let status = self.status().await?;
        self.has_filters = !status.text(2).is_empty() || !status.text(3).is_empty();
        let lists = |at: usize, name: &str| status.text(at).split(',').any(|listed| listed == name);
        let is_left_out = |table: &&TableId| {
            lists(3, &table.schema) || (!status.text(2).is_empty() && !lists(2, &table.schema))
        };
        match tables
            .iter()
            .filter(|table| !table.name.is_empty() && options.captures(table))
            .find(is_left_out)
        {
            Some(table) => Err(ConnectError::Refused(format!(
                "{binlog} does not log the database {}: change its binlog-do-db or binlog-ignore-db, or the lists of tables",
                table.schema
            ))),
            None => Ok(()),
        }
    }

    async fn first(&mut self, sql: &str) -> Result<Row, ConnectError> {
        let row = self.connection.rows(sql).await?.into_iter().next();
        row.ok_or_else(|| ConnectError::Refused(format!("{} gives no row to {sql}", self.address.location())))
    }

    async fn status(&mut self) -> Result<Row, ConnectError> {
        let is_new = !self.is_mariadb() && self.connection.server().version >= (8, 2, 0);
        self.first(if is_new {
            "SHOW BINARY LOG STATUS"
        } else {
            "SHOW MASTER STATUS"
        })
        .await
    }

    /// The end of the log. MySQL's GTIDs are those of the transactions that are visible, which may be fewer.
    pub(crate) async fn end(&mut self) -> Result<BinlogPosition, ConnectError> {
        let status = self.status().await?;
        let at = BinlogCoordinates {
            file: status.text(0).into(),
            pos: status.text(1).parse().unwrap_or(0),
        };
        let gtids = GtidSet::parse(&status.text(4)).filter(|_| self.has_gtids() && !self.is_mariadb());
        Ok(BinlogPosition { at, gtids })
    }

    /// MariaDB: the position of the current transaction's view.
    pub(crate) async fn view_position(&mut self) -> Result<BinlogCoordinates, ConnectError> {
        let rows = self
            .connection
            .rows("SHOW STATUS LIKE 'binlog_snapshot_%'")
            .await?;
        let value = |end: &str| {
            rows.iter()
                .find(|row| row.text(0).ends_with(end))
                .map(|row| row.text(1))
                .unwrap_or_default()
        };
        Ok(BinlogCoordinates {
            file: value("file").into(),
            pos: value("position").parse().unwrap_or(0),
        })
    }

    /// All transactions that it has applied.
    pub(crate) async fn executed(&mut self) -> Result<GtidSet, ConnectError> {
        let both = "SELECT CONCAT(@@gtid_binlog_state, ',', @@gtid_slave_pos)";
        let row = self
            .first(if self.is_mariadb() {
                both
            } else {
                "SELECT @@global.gtid_executed"
            })
            .await?;
        Ok(GtidSet::parse(&row.text(0)).unwrap_or_default())
    }

    /// The beginning of each file, oldest first.
    pub(crate) async fn files(&mut self) -> Result<Vec<BinlogCoordinates>, ConnectError> {
        let rows = self.connection.rows("SHOW BINARY LOGS").await?;
        Ok(rows
            .iter()
            .map(|row| BinlogCoordinates {
                file: row.text(0).into(),
                pos: FIRST_POS,
            })
            .collect())
    }

    /// Whether the binlog has ever reached these coordinates. A missing file that is older than the last one was
    /// purged.
    pub(crate) async fn has_reached(&mut self, at: &BinlogCoordinates) -> Result<bool, ConnectError> {
        let rows = self.connection.rows("SHOW BINARY LOGS").await?;
        let row = rows.iter().find(|row| row.text(0) == at.file.as_str());
        Ok(row.or(rows.last()).is_some_and(|row| {
            let end = BinlogCoordinates {
                file: row.text(0).into(),
                // The size is 0 if the file was deleted by hand.
                pos: row
                    .text(1)
                    .parse::<u64>()
                    .ok()
                    .filter(|size| *size > 0)
                    .unwrap_or(u64::MAX),
            };
            end >= *at
        }))
    }

    pub(crate) async fn open_bounded(
        &mut self,
        at: &BinlogCoordinates,
    ) -> Result<Box<BinlogClient>, OpenDumpError> {
        BinlogClient::open_bounded(&self.address, &self.identity, at).await
    }

    /// Finds the GTID set at these coordinates. `None` if the server has no GTIDs, or no longer has the file, or if the
    /// file has transactions from before GTIDs were switched on.
    pub(crate) async fn gtids_at(&mut self, at: &BinlogCoordinates) -> Result<Option<GtidSet>, ConnectError> {
        if self.is_mariadb() {
            let row = self
                .first(&format!(
                    "SELECT BINLOG_GTID_POS({}, {})",
                    literal(&at.file),
                    at.pos
                ))
                .await?;
            return Ok(row.optional(0).and_then(|text| GtidSet::parse(&text)));
        }
        if !self.has_gtids() {
            return Ok(None);
        }
        let mut log = match self
            .open_bounded(&BinlogCoordinates {
                pos: FIRST_POS,
                ..at.clone()
            })
            .await
        {
            Err(OpenDumpError::NotAvailable(_)) => return Ok(None),
            log => log.map_err(OpenDumpError::error)?,
        };
        let first = log
            .event()
            .await?
            .filter(|event| event.kind == kind::PREVIOUS_GTIDS);
        let Some(mut gtids) = first.and_then(|event| GtidSet::decode(&event.body).ok()) else {
            return Ok(None);
        };
        while let Some(group) = log.group_unless_refused().await?.filter(|group| group.end <= *at) {
            // The server has switched GTIDs on later.
            let Some(gtid) = &group.gtid else { return Ok(None) };
            gtids.add(gtid);
        }
        Ok(log.gtid_mode_refusal.is_none().then_some(gtids))
    }

    /// All tables and databases that the user may see.
    pub(crate) async fn visible_tables(&mut self) -> Result<Vec<TableId>, ConnectError> {
        let query = "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.TABLES WHERE TABLE_TYPE IN ('BASE TABLE', \
                     'SYSTEM VERSIONED', 'SEQUENCE')";
        let mut rows = self.connection.rows(query).await?;
        rows.extend(
            self.connection
                .rows("SELECT SCHEMA_NAME, '' FROM information_schema.SCHEMATA")
                .await?,
        );
        let dialect = self.sql_decoder.dialect;
        let named = rows.iter().map(|row| TableId {
            schema: dialect.folded(&row.text(0)),
            name: dialect.folded(&row.text(1)),
        });
        // MariaDB and MySQL 5.7 show other folders of their data directory, such as lost+found, under this prefix.
        Ok(named
            .filter(|table| !table.schema.starts_with("#mysql50#"))
            .collect())
    }

    /// The captured tables and their databases, in the order of the snapshot.
    pub(crate) async fn tables(&mut self, options: &MySqlOptions) -> Result<Vec<TableId>, ConnectError> {
        let mut tables = self.visible_tables().await?;
        tables.retain(|table| options.captures(table));
        tables.sort_by_cached_key(|table| {
            (
                options.common.filters.rank(&table.schema, &table.name),
                table.clone(),
            )
        });
        Ok(tables)
    }

    /// The MERGE tables in the databases of the `captured` tables, each with the tables that it consists of. They only get
    /// a warning, so the server's errors are logged.
    pub(crate) async fn merge_tables(
        &mut self,
        captured: &[TableId],
    ) -> Result<Vec<(TableId, Vec<TableId>)>, ConnectError> {
        let captured = captured.iter().filter(|table| !table.name.is_empty());
        let databases: BTreeSet<String> = captured.map(|table| literal(&table.schema)).collect();
        match self.query_merge_tables(databases).await {
            Err(error) if error.code().is_some() => {
                tracing::warn!("the MERGE tables are not known: {error}");
                Ok(Vec::new())
            }
            found => Ok(found?),
        }
    }

    async fn query_merge_tables(
        &mut self,
        databases: BTreeSet<String>,
    ) -> Result<Vec<(TableId, Vec<TableId>)>, MySqlError> {
        let (dialect, mut found) = (self.sql_decoder.dialect, Vec::new());
        if databases.is_empty() {
            return Ok(found);
        }
        let query = format!(
            "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.TABLES WHERE TABLE_SCHEMA IN ({}) \
             AND ENGINE = 'MRG_MYISAM'",
            Vec::from_iter(databases).join(",")
        );
        for row in self.connection.rows(&query).await? {
            let table = TableId {
                schema: dialect.folded(&row.text(0)),
                name: dialect.folded(&row.text(1)),
            };
            let shown = self
                .connection
                .rows(&format!("SHOW CREATE TABLE {}", table_name(&table)))
                .await;
            let sql = match shown {
                Err(error) if !error.is_passing() => continue,
                rows => rows?.first().map(|row| row.text(1)).unwrap_or_default(),
            };
            let members = merged_tables(&sql, &table.schema, dialect);
            found.push((table, members));
        }
        Ok(found)
    }

    /// Whether the user may read every table of a database. The server hides unreadable tables, and reports that a
    /// table does not exist only to a user who may read all.
    pub(crate) async fn shows_all(&mut self, schema: &str) -> Result<bool, ConnectError> {
        let probe = format!(
            "SELECT 1 FROM {}.klamm_checks_its_privileges LIMIT 0",
            quoted(schema)
        );
        match self.connection.run(&probe).await {
            Err(error) if error.code().is_some() => Ok(!matches!(error.code(), Some(1044 | 1142))),
            ran => Ok(ran.map(|_| true)?),
        }
    }

    /// The current definition of a table or database, and the statement that would create it; `None` if it is gone.
    pub(crate) async fn show(
        &mut self,
        table: &TableId,
    ) -> Result<Option<(TableDefinition, String)>, ConnectError> {
        Ok(self.try_show(table).await?)
    }

    /// Like [`ServerSession::show`], but the error tells a refusal of this table from a passing failure. A
    /// caller that can do without the table needs that difference.
    pub(crate) async fn try_show(
        &mut self,
        table: &TableId,
    ) -> Result<Option<(TableDefinition, String)>, QueryError> {
        if table.name.is_empty() {
            return self.show_database(&table.schema).await.map_err(QueryError::Other);
        }
        // The default of a TIMESTAMP is shown in the session's zone.
        self.connection.use_utc().await?;
        let query = format!("SHOW CREATE TABLE {}", table_name(table));
        let sql = match self.connection.rows(&query).await {
            Err(error) if error.code().is_some_and(|code| GONE.contains(&code)) => return Ok(None),
            Err(error)
                if error.code() == Some(DENIED)
                    && self.table_status(table).await.map_err(QueryError::Other)?.is_view =>
            {
                return Ok(None);
            }
            Err(error) if error.code() == Some(DENIED) => {
                return Err(QueryError::Refused(ConnectError::Refused(format!(
                    "the user may not read the definition of {}. Grant it SELECT on the whole table, or leave the table \
                     out of the lists, and restart the task: {error}",
                    table.plain()
                ))));
            }
            Err(error) if error.is_passing() => return Err(QueryError::Other(error.into())),
            rows => rows?.first().map(|row| row.text(1)).unwrap_or_default(),
        };
        let definition = match Statement::parse(&sql, &table.schema, self.sql_decoder.dialect) {
            Statement::Create {
                content: TableContent::Parts(parts),
                ..
            } => TableDefinition::default().altered(&parts, ""),
            // A view has its name.
            Statement::Harmless => return Ok(None),
            _ => None,
        };
        let unknown = || {
            format!(
                "the definition of {} is not understood. Leave it out with table.exclude.list: {sql:.2000}",
                table.plain()
            )
        };
        let mut definition =
            definition.ok_or_else(|| QueryError::Refused(ConnectError::Refused(unknown())))?;
        let is_corrected = labels::correct(&mut self.connection, table, &mut definition).await;
        if !is_corrected.map_err(|error| QueryError::Other(error.into()))? {
            self.doubtful_labels.insert(table.clone());
        }
        Ok(Some((definition, sql)))
    }

    /// SHOW CREATE DATABASE would need a right to each database, also to those without a captured table.
    async fn show_database(&mut self, name: &str) -> Result<Option<(TableDefinition, String)>, ConnectError> {
        let query = format!(
            "SELECT SCHEMA_NAME, DEFAULT_CHARACTER_SET_NAME FROM information_schema.SCHEMATA WHERE SCHEMA_NAME = {}",
            literal(name)
        );
        let rows = self.connection.rows(&query).await?;
        let row = rows
            .iter()
            .find(|row| self.sql_decoder.dialect.folded(&row.text(0)) == name);
        Ok(row.map(|row| {
            let definition = TableDefinition {
                charset: canonical(&row.text(1)),
                ..TableDefinition::default()
            };
            (definition, String::new())
        }))
    }

    pub(crate) async fn table_status(&mut self, table: &TableId) -> Result<TableStatus, ConnectError> {
        self.connection.use_utc().await?;
        let query = format!(
            "SELECT TABLE_TYPE, ENGINE, FLOOR(UNIX_TIMESTAMP(CREATE_TIME)) FROM information_schema.TABLES \
             WHERE TABLE_SCHEMA = {} AND TABLE_NAME = {}",
            literal(&table.schema),
            literal(&table.name)
        );
        let status = |row: &Row| TableStatus {
            exists: true,
            is_view: row.text(0) == "VIEW",
            is_in_memory: row.text(1) == "MEMORY",
            created_s: row.text(2).parse().ok(),
        };
        Ok(self
            .connection
            .rows(&query)
            .await?
            .first()
            .map(status)
            .unwrap_or_default())
    }

    /// Returns the definitions of tables at a binlog position: the current ones, unless a later statement has changed
    /// them. The server logs a statement before its effect is visible, so the definitions are read before the
    /// look-ahead.
    pub(crate) async fn define(
        &mut self,
        tables: &[TableId],
        binlog: &BinlogPosition,
    ) -> Result<Vec<DefinitionLookup>, ConnectError> {
        let mut definitions = Vec::new();
        for table in tables {
            definitions.push(self.show(table).await?.map(|(definition, _)| definition));
        }
        self.prove(tables, definitions, binlog).await
    }

    /// Like [`ServerSession::define`], for uncaptured tables. The user need not have any right to them.
    pub(crate) async fn define_if_readable(
        &mut self,
        tables: &[TableId],
        binlog: &BinlogPosition,
    ) -> Result<Vec<DefinitionLookup>, ConnectError> {
        let mut definitions = Vec::new();
        for table in tables {
            definitions.push(self.show_if_readable(table).await?);
        }
        self.prove(tables, definitions, binlog).await
    }

    /// Like [`ServerSession::define`], but also finds a table under the name that later statements have given it.
    /// `current` is its definition under this name, read just now.
    pub(crate) async fn define_through_renames(
        &mut self,
        table: &TableId,
        current: Option<TableDefinition>,
        at: BinlogCoordinates,
    ) -> Result<DefinitionLookup, ConnectError> {
        let binlog = BinlogPosition { at, gtids: None };
        let lookup = self
            .prove(std::slice::from_ref(table), vec![current], &binlog)
            .await?
            .remove(0);
        if lookup.is_proven {
            return Ok(lookup);
        }
        // Another rename may come between the look-ahead and the query. So the definition counts only if a
        // second look-ahead finds the same renames.
        while let Some(renamed) = self.ahead.renames.follow(table, &binlog.at) {
            let definition = self.show_if_readable(&renamed.name).await?;
            self.look_ahead(&binlog).await?;
            if self.ahead.renames.follow(table, &binlog.at) == Some(renamed) {
                return Ok(match definition {
                    Some(_) => DefinitionLookup {
                        definition,
                        is_proven: true,
                        ..lookup
                    },
                    None => lookup,
                });
            }
        }
        Ok(lookup)
    }

    /// A table's current definition. `None` if the table is gone, or after an error that a retry may not
    /// cure, such as a missing right.
    async fn show_if_readable(&mut self, table: &TableId) -> Result<Option<TableDefinition>, ConnectError> {
        match self.try_show(table).await {
            Err(error) if !error.is_known_to_pass() => Ok(None),
            shown => Ok(shown?.map(|(definition, _)| definition)),
        }
    }

    /// Finds out which of the current `definitions` of some tables were the same at a binlog position.
    ///
    /// It reads ahead in the binlog from there. A definition is proven if no statement ahead redefines its
    /// table or drops its database.
    async fn prove(
        &mut self,
        tables: &[TableId],
        definitions: Vec<Option<TableDefinition>>,
        binlog: &BinlogPosition,
    ) -> Result<Vec<DefinitionLookup>, ConnectError> {
        self.look_ahead(binlog).await?;
        // With GTIDs, the look-ahead began at this position, whose coordinates may belong to another server.
        let is_ahead =
            |at: Option<&BinlogCoordinates>| at.is_some_and(|at| binlog.gtids.is_some() || *at >= binlog.at);
        let lookup = |(table, definition): (&TableId, _)| DefinitionLookup {
            definition,
            is_proven: !is_ahead(self.ahead.redefined.get(table))
                && !is_ahead(self.ahead.dropped.get(&table.schema)),
            may_be_created_later: is_ahead(self.ahead.created_if_absent.get(table)),
        };
        Ok(tables.iter().zip(definitions).map(lookup).collect())
    }

    /// Clears the look-ahead. What it found after a snapshot says nothing about the binlog before the snapshot.
    pub(crate) fn forget_ahead(&mut self) {
        self.ahead = LookAhead::default();
    }

    async fn look_ahead(&mut self, binlog: &BinlogPosition) -> Result<(), ConnectError> {
        let end = self.end().await?.at;
        if binlog.gtids.is_some() || self.ahead.until <= binlog.at {
            self.ahead = LookAhead::default();
        }
        let from = BinlogPosition {
            at: self.ahead.until.clone().max(binlog.at.clone()),
            gtids: binlog.gtids.clone(),
        };
        if from.gtids.is_none() && from.at >= end {
            return Ok(());
        }
        let mut log = BinlogClient::open(&self.address, &self.identity, &from, 0)
            .await
            .map_err(OpenDumpError::error)?;
        while let Some(group) = log.group().await? {
            if group.has_statements && group.outcome != GroupOutcome::Void {
                self.record_statements(&group).await?;
            }
            self.ahead.until = group.end;
            if self.ahead.until >= end {
                break;
            }
        }
        Ok(())
    }

    async fn record_statements(&mut self, group: &EventGroup) -> Result<(), ConnectError> {
        let mut events = GroupEvents::open(self, group.clone()).await?;
        while let Some((event, _)) = events.next().await? {
            let query = QueryEvent::parse(&event)
                .ok()
                .filter(|_| kind::is_statement(event.kind));
            let Some((_, statement)) = query.and_then(|query| self.sql_decoder.read(&query)) else {
                continue;
            };
            self.ahead.redefined.extend(
                statement
                    .redefines()
                    .into_iter()
                    .map(|table| (table, group.start.clone())),
            );
            self.ahead.renames.add(&group.start, &statement);
            let created = statement.creates_if_absent();
            self.ahead
                .created_if_absent
                .extend(created.map(|table| (table, group.start.clone())));
            if let Statement::DropDatabase(name)
            | Statement::CreateDatabase {
                name, replaces: true, ..
            } = statement
            {
                self.ahead.redefined.insert(database(&name), group.start.clone());
                self.ahead.dropped.insert(name, group.start.clone());
            }
        }
        match self.ahead.redefined.len() + self.ahead.created_if_absent.len() > AHEAD_MAX {
            true => Err(ConnectError::Refused(format!(
                "the log ahead defines more than {AHEAD_MAX} tables. Reset the offsets for a new snapshot"
            ))),
            false => Ok(()),
        }
    }

    /// Whether a statement about these tables may reach others: through a view, a trigger or a stored function.
    pub(crate) async fn may_reach(
        &mut self,
        targets: &[TableId],
        calls: &BTreeSet<String>,
    ) -> Result<bool, MySqlError> {
        let names: BTreeSet<String> = targets
            .iter()
            .map(|table| format!("({}, {})", literal(&table.schema), literal(&table.name)))
            .collect();
        let names = Vec::from_iter(names).join(",");
        let query = format!(
            "SELECT 1 FROM information_schema.TABLES WHERE TABLE_TYPE = 'VIEW' AND (TABLE_SCHEMA, TABLE_NAME) IN ({names}) \
             UNION SELECT 1 FROM information_schema.TRIGGERS WHERE (EVENT_OBJECT_SCHEMA, EVENT_OBJECT_TABLE) IN ({names})"
        );
        let functions =
            "SELECT ROUTINE_NAME FROM information_schema.ROUTINES WHERE ROUTINE_TYPE = 'FUNCTION'";
        let is_called = |row: &Row| calls.contains(&row.text(0).to_lowercase());
        Ok(!self.connection.rows(&query).await?.is_empty()
            || self.connection.rows(functions).await?.iter().any(is_called))
    }
}

/// The events of a group, from memory or from the server.
pub(crate) struct GroupEvents {
    pub group: EventGroup,
    held: std::vec::IntoIter<Event>,
    log: Option<Box<BinlogClient>>,
    index: u64,
}

impl GroupEvents {
    pub(crate) async fn open(
        server: &mut ServerSession,
        mut group: EventGroup,
    ) -> Result<GroupEvents, ConnectError> {
        let log = match group.events {
            Some(_) => None,
            None => Some(
                Box::pin(server.open_bounded(&group.start))
                    .await
                    .map_err(OpenDumpError::error)?,
            ),
        };
        Ok(GroupEvents {
            held: group.events.take().unwrap_or_default().into_iter(),
            group,
            log,
            index: 0,
        })
    }

    /// The next event, and its index.
    pub(crate) async fn next(&mut self) -> Result<Option<(Event, u64)>, ConnectError> {
        let event = match &mut self.log {
            Some(log) if self.index < self.group.length => {
                let start = &self.group.start;
                let event = log
                    .event()
                    .await?
                    .filter(|event| self.index > 0 || event.pos == start.pos);
                Some(event.ok_or_else(|| {
                    ConnectError::Unavailable(format!("the transaction at {start} cannot be read again"))
                })?)
            }
            _ => self.held.next(),
        };
        self.index += 1;
        Ok(event.map(|event| (event, self.index - 1)))
    }
}

impl From<MySqlError> for QueryError {
    fn from(error: MySqlError) -> QueryError {
        match error.code() {
            Some(code) if LOCKED.contains(&code) => QueryError::Locked,
            _ if error.is_passing() => QueryError::Other(error.into()),
            _ => QueryError::Refused(error.into()),
        }
    }
}

impl Session for ServerSession {
    async fn query(&mut self, sql: &str) -> Result<Vec<String>, QueryError> {
        let replacement = self.snapshot_query.replacement.take();
        let columns = self
            .connection
            .start(replacement.as_deref().unwrap_or(sql))
            .await?;
        Ok(columns.iter().map(|column| column.name.clone()).collect())
    }

    async fn row(&mut self) -> Result<Option<TextRow>, QueryError> {
        Ok(self.connection.next().await?.map(|row| row.values().collect()))
    }

    async fn has_table(&mut self, name: &TableId) -> Result<bool, ConnectError> {
        Ok(self.show(name).await?.is_some())
    }
}
