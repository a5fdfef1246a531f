//! [`Database`]: what polling asks of a database, whichever it is.

use std::time::Duration;

use bytes::Bytes;
use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::settings::Settings;
use klamm_formats::postgres_time::instant_us;

use super::clock::ServerClock;
use super::column::Column;
use super::criteria::{TableId, TableQuery};
use super::mapping::TypeMapping;
use super::watermark::{Watermark, WatermarkResult};
use super::{mysql, postgres};
use crate::jdbc::dialect::{Address, Dialect};

/// A connection.
#[derive(Debug)]
pub(crate) enum Database {
    Postgres(crate::postgres::Connection),
    MySql(Box<mysql::Session>),
}

/// The state of the wait for open transactions, for one table or query.
#[derive(Debug, Default)]
pub(crate) struct WaitState {
    postgres: Watermark,
    mysql: mysql::WaitState,
}

impl WaitState {
    /// The warning about a wait that takes long.
    pub(crate) fn warning(&self) -> Option<String> {
        self.postgres.warning().or_else(|| self.mysql.horizon.warning())
    }
}

impl Database {
    pub(crate) async fn open(address: &Address) -> Result<Database, ConnectError> {
        Ok(match address {
            Address::Postgres(address) => {
                Database::Postgres(crate::postgres::Connection::open(address, false).await?)
            }
            Address::MySql(address) => Database::MySql(Box::new(mysql::Session::open(address).await?)),
        })
    }

    pub(crate) fn dialect(&self) -> Dialect {
        match self {
            Database::Postgres(_) => Dialect::Postgres,
            Database::MySql(_) => Dialect::MySql,
        }
    }

    /// Why rows could be missed.
    pub(crate) async fn warnings(&mut self) -> Result<Vec<String>, ConnectError> {
        match self {
            Database::Postgres(_) => Ok(Vec::new()),
            Database::MySql(session) => session.warnings().await,
        }
    }

    /// All existing tables, ordered by name.
    pub(crate) async fn into_tables(self, settings: &Settings) -> Result<Vec<TableId>, ConnectError> {
        match self {
            Database::Postgres(mut connection) => postgres::tables(&mut connection, settings).await,
            Database::MySql(session) => session.into_tables(settings).await,
        }
    }

    /// The current columns.
    pub(crate) async fn describe(
        &mut self,
        selection: &TableQuery,
        mapping: TypeMapping,
    ) -> Result<Vec<Column>, ConnectError> {
        match self {
            Database::Postgres(connection) => Ok(postgres::describe(connection, selection, mapping).await?),
            Database::MySql(session) => session.describe(selection, mapping).await,
        }
    }

    /// Reads the server's clock.
    pub(crate) async fn clock(&mut self) -> Result<ServerClock, ConnectError> {
        let texts = match self {
            Database::Postgres(connection) => {
                let rows = connection.rows(postgres::CLOCK).await?;
                rows.first().map(|row| [0, 1, 2, 3].map(|at| row.text(at)))
            }
            Database::MySql(session) => {
                let rows = session.connection.rows(mysql::CLOCK).await?;
                rows.first().map(|row| [0, 1, 2, 3].map(|at| row.text(at)))
            }
        };
        let texts = texts.unwrap_or_default();
        match texts.each_ref().map(|text| instant_us(text)) {
            [Some(now), Some(before), Some(local), Some(after)] => {
                Ok(ServerClock::from_times([now, before, local, after]))
            }
            _ => Err(ConnectError::Unavailable(format!(
                "the server's clock shows {texts:?}"
            ))),
        }
    }

    /// The start of the oldest transaction that may still write rows with that time. In MySQL, each statement has its own.
    pub(crate) async fn oldest_transaction_us(&mut self) -> Result<Option<i64>, ConnectError> {
        let Database::Postgres(connection) = self else {
            return Ok(None);
        };
        let rows = connection.rows(&postgres::oldest_transaction_query()).await?;
        Ok(rows.first().and_then(|row| instant_us(&row.text(0))))
    }

    /// Whether the selection that was described last has a row with a condition.
    pub(crate) async fn has_row(
        &mut self,
        selection: &TableQuery,
        condition: &str,
    ) -> Result<bool, ConnectError> {
        let sql = format!(
            "SELECT 1 FROM ({}\n) AS polled WHERE {condition} LIMIT 1",
            selection.select
        );
        Ok(match self {
            Database::Postgres(connection) => !connection.rows(&sql).await?.is_empty(),
            Database::MySql(session) => !session.connection.rows(&sql).await?.is_empty(),
        })
    }

    /// Starts the query for the new rows of the selection that was described last, or returns a pause if open
    /// transactions have to end first. Writers take no time below `until_us` any more.
    pub(crate) async fn begin(
        &mut self,
        selection: &TableQuery,
        columns: &[Column],
        until_us: Option<i64>,
        waiting: &mut WaitState,
    ) -> Result<Option<Duration>, ConnectError> {
        let settled: WatermarkResult = match self {
            _ if selection.criteria.is_bulk() => Ok(selection.position),
            Database::Postgres(connection) => {
                postgres::advance_watermark(connection, selection, until_us, &mut waiting.postgres).await?
            }
            Database::MySql(session) => {
                session
                    .advance_watermark(selection, until_us, &mut waiting.mysql)
                    .await?
            }
        };
        match (settled, self) {
            (Err(pause), _) => return Ok(Some(pause)),
            (Ok(until), Database::Postgres(connection)) => {
                postgres::start(connection, selection, columns, until).await?;
            }
            (Ok(until), Database::MySql(session)) => session.start(selection, until).await?,
        }
        Ok(None)
    }

    /// Puts the values of the next row into `values`; returns whether there was one.
    pub(crate) async fn next(&mut self, values: &mut Vec<Option<Bytes>>) -> Result<bool, ConnectError> {
        values.clear();
        let row = match self {
            Database::Postgres(connection) => connection.next().await?.map(|row| values.extend(row.values())),
            Database::MySql(session) => session
                .connection
                .next()
                .await?
                .map(|row| values.extend(row.values())),
        };
        Ok(row.is_some())
    }
}
