//! The sink's connection to MySQL or MariaDB.

use std::collections::{BTreeMap, BTreeSet};

use klamm_connect_runtime::ConnectError;

use super::column::{Column, ColumnType, Columns};
use super::errors::WriteError;
use super::foreign_keys::ForeignKey;
use super::mysql_column::ANOTHER_KEY;
use super::mysql_zone::{RowZone, hour_of, steadiness_query};
use super::statements::RowChange;
use crate::jdbc::TableName;
use crate::mysql::{Address, Connection, Flavor, MySqlError, Row, literal};

/// Without a strict mode, the server cuts values to fit. By default, it replaces 0 in an AUTO_INCREMENT column.
const SESSION: &str =
    "SET sql_mode = 'STRICT_ALL_TABLES,NO_AUTO_VALUE_ON_ZERO,NO_ENGINE_SUBSTITUTION', sql_notes = 1";

/// The server ends the transaction of a worker that has stalled, since its locks hold up the task's next worker.
const BEGIN: [&str; 2] = ["SET wait_timeout = 30", "BEGIN"];
const RESET_WAIT_TIMEOUT: &str = "SET wait_timeout = DEFAULT";

/// `sessionVariables` may have turned the checks off for good, so the session remembers their setting.
const SUSPEND_FOREIGN_KEYS: &str = "SET @klamm_checks = @@foreign_key_checks, foreign_key_checks = 0";
const RESUME_FOREIGN_KEYS: &str = "SET foreign_key_checks = IF(@klamm_checks, 1, 0)";

/// A result has at most 4,096 columns.
const HOURS_PER_QUERY: usize = 1000;

/// Warnings and notes about a changed value. Even a strict mode only notes that it cut off spaces or rounded digits.
const CHANGED_VALUE: [&str; 7] = ["1264", "1265", "1292", "1299", "1300", "1366", "1406"];

const NO_SUCH_TABLE: u16 = 1146;

/// Engines that cannot roll a batch back.
const WITHOUT_TRANSACTIONS: [&str; 6] = ["MyISAM", "MRG_MyISAM", "Aria", "MEMORY", "CSV", "ARCHIVE"];

/// A connection that is opened again when it is needed.
pub(crate) struct Session {
    address: Address,
    /// `None` after a lost connection; the next statement opens another one.
    pub connection: Option<Connection>,
    /// `max_allowed_packet`. The server closes the connection when it receives a longer statement.
    packet_bytes_max: usize,
    /// False before MySQL 8.0.13 and MariaDB 10.2.1.
    pub has_default_expressions: bool,
    /// The `time_zone` that an application gets; `None` if that is UTC.
    pub time_zone: Option<String>,
}

impl Session {
    pub(crate) async fn open(address: Address) -> Result<Session, MySqlError> {
        let mut session = Session {
            address,
            connection: None,
            packet_bytes_max: 0,
            has_default_expressions: true,
            time_zone: None,
        };
        let connection = session.take().await?;
        session.has_default_expressions = match connection.server().flavor {
            Flavor::MySql => connection.server().version >= (8, 0, 13),
            Flavor::MariaDb => connection.server().version >= (10, 2, 1),
        };
        session.connection = Some(connection);
        Ok(session)
    }

    /// The open connection, or one to the first host that takes writes.
    async fn take(&mut self) -> Result<Connection, MySqlError> {
        if let Some(connection) = self.connection.take() {
            return Ok(connection);
        }
        let mut address = self.address.clone();
        loop {
            let opening = async {
                let mut connection = Connection::open(&address).await?;
                connection.run(SESSION).await?;
                connection.use_local_zone().await?;
                let limits = connection
                    .rows("SELECT @@max_allowed_packet, @@read_only, @@session.time_zone")
                    .await?;
                connection.use_utc().await?;
                Ok::<_, MySqlError>((connection, limits))
            };
            let (connection, limits) = Box::pin(opening).await?;
            let limit = |at| limits.first().map(|row| row.text(at)).unwrap_or_default();
            if address.hosts.len() == 1 || ["0", "OFF"].contains(&&*limit(1)) {
                self.packet_bytes_max = limit(0).parse().unwrap_or(usize::MAX);
                self.time_zone = connection.has_local_zone().then(|| limit(2));
                return Ok(connection);
            }
            connection.close().await;
            address.hosts.remove(0);
        }
    }

    /// Runs a statement outside a transaction.
    pub(crate) async fn query(&mut self, sql: &str) -> Result<Vec<Row>, MySqlError> {
        let mut connection = self.take().await?;
        let response = connection.rows(sql).await;
        // After a failover, only a new connection reaches the server that takes writes.
        let is_usable = !response
            .as_ref()
            .is_err_and(|error| !error.is_permanent() || error.code().is_none());
        self.connection = is_usable.then_some(connection);
        response
    }

    /// Empty if there is no such table.
    pub(crate) async fn columns(&mut self, table: &str) -> Result<Vec<Column>, MySqlError> {
        let rows = match self.query(&format!("SHOW COLUMNS FROM {table}")).await {
            Err(error) if error.code() == Some(NO_SUCH_TABLE) => Vec::new(),
            rows => rows?,
        };
        let column = |row: &Row| {
            let mut column = Column::of_mysql(&row.text(0), &row.text(1), row.text(2) == "NO");
            let extra = row.text(5);
            let has_word = |words: &[&str]| extra.split([' ', ',']).any(|word| words.contains(&word));
            // DEFAULT_GENERATED only says that the default is an expression.
            column.is_generated = has_word(&["VIRTUAL", "STORED", "PERSISTENT"]);
            column.has_default =
                column.is_generated || has_word(&["auto_increment"]) || row.optional(4).is_some();
            if let ColumnType::MySql(kind) = &mut column.kind {
                kind.has_local_session = self.time_zone.is_some();
            }
            column
        };
        Ok(rows.iter().map(column).collect())
    }

    /// The session's time zone for each change; `None` where it stays UTC.
    pub(crate) async fn zones(
        &mut self,
        columns: &Columns,
        changes: &[RowChange],
    ) -> Result<Vec<Option<RowZone>>, MySqlError> {
        let Some(zone) = self.time_zone.clone() else {
            return Ok(vec![None; changes.len()]);
        };
        let instants_of = |change: &RowChange| {
            Vec::from_iter(
                change
                    .fields()
                    .filter_map(|(name, data)| match &columns[name].kind {
                        ColumnType::MySql(kind) => kind.instant_s(data),
                        ColumnType::Postgres(_) => None,
                    }),
            )
        };
        let instants_s = Vec::from_iter(changes.iter().map(instants_of));
        let mut unsteady_hours = BTreeSet::new();
        if !zone.starts_with(['+', '-']) {
            let hours = BTreeSet::from_iter(instants_s.iter().flatten().copied().map(hour_of));
            let hours = Vec::from_iter(hours);
            for hours in hours.chunks(HOURS_PER_QUERY) {
                let rows = self.query(&steadiness_query(hours, &zone)).await?;
                for (at, hour) in hours.iter().enumerate() {
                    if rows.first().is_none_or(|row| row.text(at) != "1") {
                        unsteady_hours.insert(*hour);
                    }
                }
            }
        }
        let zone_for = |instants_s: &Vec<i64>| Some(RowZone::for_instants(instants_s, &unsteady_hours));
        Ok(instants_s.iter().map(zone_for).collect())
    }

    /// The foreign keys from and to a table, within its database.
    pub(crate) async fn foreign_keys(&mut self, table: &str) -> Result<Vec<ForeignKey>, MySqlError> {
        let TableName { schema, name } = TableName::parse(table, None);
        let database = schema.map_or("DATABASE()".to_owned(), |database| literal(&database));
        let name = literal(&name);
        let sql = format!(
            "SELECT TABLE_NAME, REFERENCED_TABLE_NAME, REFERENCED_TABLE_NAME = {name}, DELETE_RULE \
             FROM information_schema.REFERENTIAL_CONSTRAINTS \
             WHERE CONSTRAINT_SCHEMA = {database} AND (TABLE_NAME = {name} OR REFERENCED_TABLE_NAME = {name})"
        );
        let key = |row: &Row| {
            let is_incoming = row.text(2) == "1";
            ForeignKey {
                other_table: (row.text(0) != row.text(1)).then(|| row.text(usize::from(!is_incoming))),
                is_incoming,
                has_delete_action: !["RESTRICT", "NO ACTION"].contains(&&*row.text(3)),
            }
        };
        Ok(self.query(&sql).await?.iter().map(key).collect())
    }

    pub(crate) async fn define(&mut self, sql: &str) -> Result<(), ConnectError> {
        self.query("SET lock_wait_timeout = 2").await?;
        let defined = self.query(sql).await;
        if self.connection.is_some() {
            self.query("SET lock_wait_timeout = DEFAULT").await?;
        }
        match defined {
            Ok(_) => Ok(()),
            Err(error) if error.is_passing() => Err(error.into()),
            Err(error) => Err(ConnectError::Refused(error.to_string())),
        }
    }

    /// The table's SHOW CREATE TABLE; empty if the user may not see it.
    pub(crate) async fn definition(&mut self, table: &str) -> Result<String, MySqlError> {
        match self.query(&format!("SHOW CREATE TABLE {table}")).await {
            Ok(rows) => Ok(rows.first().map(|row| row.text(1)).unwrap_or_default()),
            Err(error) if !error.is_permanent() => Err(error),
            // It needs more rights for a view, which shows neither engine nor indexes.
            Err(_) => Ok(String::new()),
        }
    }

    /// Checks that a table has transactions, and that an upsert with each of these keys finds its row.
    pub(crate) async fn check(
        &mut self,
        table: &str,
        keys: &BTreeSet<Vec<&String>>,
    ) -> Result<(), ConnectError> {
        let definition = self.definition(table).await?;
        let Some((_, options)) = definition.split_once("\n) ENGINE=") else {
            return Ok(());
        };
        let engine = options.split_whitespace().next().unwrap_or("");
        if WITHOUT_TRANSACTIONS
            .iter()
            .any(|known| known.eq_ignore_ascii_case(engine))
        {
            return Err(ConnectError::Refused(format!(
                "the table {table} has the engine {engine}, which would keep a part of a refused batch; run ALTER \
                 TABLE {table} ENGINE=InnoDB"
            )));
        }
        if keys.is_empty() {
            return Ok(());
        }
        let mut unique: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for row in self
            .query(&format!("SHOW INDEX FROM {table} WHERE Non_unique = 0"))
            .await?
        {
            unique
                .entry(row.text(2))
                .or_default()
                .push(row.text(4).to_lowercase());
        }
        for key in keys {
            let key: Vec<String> = key.iter().map(|name| name.to_lowercase()).collect();
            if !unique
                .values()
                .any(|index| index.iter().all(|column| key.contains(column)))
            {
                return Err(ConnectError::Refused(format!(
                    "the table {table} has no primary key or unique index on {}, so an upsert would not find its row",
                    key.join(", ")
                )));
            }
        }
        Ok(())
    }

    /// Begins a transaction with these statements, and returns the texts that they have selected.
    pub(crate) async fn write(
        &mut self,
        statements: &[String],
        suspends_foreign_keys: bool,
    ) -> Result<BTreeSet<String>, WriteError> {
        let mut connection = self.take().await?;
        if suspends_foreign_keys {
            connection.run(SUSPEND_FOREIGN_KEYS).await?;
        }
        let written = write(&mut connection, statements, self.packet_bytes_max).await;
        if suspends_foreign_keys && written.as_ref().err().is_none_or(WriteError::is_of_row) {
            connection.run(RESUME_FOREIGN_KEYS).await?;
        }
        let is_usable = match &written {
            Ok(_) => true,
            Err(error) if error.is_of_row() => {
                connection.run("ROLLBACK").await.is_ok() && connection.run(RESET_WAIT_TIMEOUT).await.is_ok()
            }
            Err(_) => false,
        };
        self.connection = is_usable.then_some(connection);
        written
    }

    pub(crate) async fn commit(&mut self) -> Result<(), ConnectError> {
        let lost = || ConnectError::Unavailable("the transaction's connection is closed".to_owned());
        let mut connection = self.connection.take().ok_or_else(lost)?;
        connection.run("COMMIT").await.map_err(failure)?;
        self.connection = connection
            .run(RESET_WAIT_TIMEOUT)
            .await
            .is_ok()
            .then_some(connection);
        Ok(())
    }
}

async fn write(
    connection: &mut Connection,
    statements: &[String],
    bytes_max: usize,
) -> Result<BTreeSet<String>, WriteError> {
    let mut selected = BTreeSet::new();
    for sql in BEGIN {
        connection.run(sql).await?;
    }
    for sql in statements {
        if sql.len() + 2 > bytes_max {
            return Err(WriteError::Other(ConnectError::Record(format!(
                "its statement has {} bytes, and the server's max_allowed_packet is {bytes_max}",
                sql.len()
            ))));
        }
        if sql.starts_with("SELECT") {
            selected.extend(connection.rows(sql).await?.iter().map(|row| row.text(0)));
            continue;
        }
        if connection.run(sql).await.map_err(failure)?.warnings == 0 {
            continue;
        }
        let warnings = connection.rows("SHOW WARNINGS").await?;
        if let Some(warning) = warnings.iter().find(|row| CHANGED_VALUE.contains(&&*row.text(1))) {
            let message = warning.text(2);
            return Err(refusal(
                &message,
                format!("the database would change a value: {message}"),
            ));
        }
    }
    Ok(selected)
}

fn failure(error: MySqlError) -> WriteError {
    match &error {
        MySqlError::Server(server_error) if is_collision(&server_error.message) => {
            refusal(&server_error.message, error.to_string())
        }
        _ => error.into(),
    }
}

fn is_collision(server_message: &str) -> bool {
    server_message.contains(&format!("value: '{ANOTHER_KEY}"))
}

/// The error for a refused row, normally with `reason` as its text.
///
/// An upsert that meets a row of another key fails on purpose, with the invalid value `ANOTHER_KEY`. If the
/// server's message quotes that value, the error explains the collision instead.
fn refusal(server_message: &str, reason: String) -> WriteError {
    WriteError::Other(ConnectError::Record(match is_collision(server_message) {
        true => "it would replace a row with another key: a unique index has one of its values already, or the key's \
                 collation takes two keys for the same, such as a and A"
            .to_owned(),
        false => reason,
    }))
}
