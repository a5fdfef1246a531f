//! [`Database`]: what the sink asks of a database, whichever it is.

use std::collections::BTreeSet;

use klamm_connect_runtime::ConnectError;
use klamm_protocol::CollectMap;

use super::column::Columns;
use super::errors::WriteError;
use super::foreign_keys::ForeignKey;
use super::statements::RowChange;
use super::{mysql, postgres};
use crate::jdbc::Address;

/// A connection that is opened again when it is needed.
pub(crate) enum Database {
    Postgres(Box<postgres::Session>),
    MySql(Box<mysql::Session>),
}

impl Database {
    pub(crate) async fn open(address: Address) -> Result<Database, ConnectError> {
        Ok(match address {
            Address::Postgres(address) => {
                Database::Postgres(Box::new(postgres::Session::open(address).await?))
            }
            Address::MySql(address) => Database::MySql(Box::new(mysql::Session::open(address).await?)),
        })
    }

    /// The columns of a table, also under the names that the changes have for them. Empty if there is no such table.
    pub(crate) async fn columns(
        &mut self,
        table: &str,
        changes: &[RowChange],
    ) -> Result<Columns, ConnectError> {
        match self {
            Database::Postgres(session) => {
                let columns = session.columns(table).await?.into_iter();
                Ok(columns.map(|column| (column.name.clone(), column)).collect_map())
            }
            Database::MySql(session) => {
                let columns = session.columns(table).await?.into_iter();
                // MySQL's names of columns have no letter case.
                let mut columns: Columns = columns
                    .map(|column| (column.name.to_lowercase(), column))
                    .collect_map();
                for name in changes.iter().flat_map(RowChange::all_names) {
                    if !columns.contains_key(name)
                        && let Some(column) = columns.get(&name.to_lowercase()).cloned()
                    {
                        columns.insert(name.clone(), column);
                    }
                }
                Ok(columns)
            }
        }
    }

    /// The foreign keys from and to a table.
    pub(crate) async fn foreign_keys(&mut self, table: &str) -> Result<Vec<ForeignKey>, ConnectError> {
        Ok(match self {
            Database::Postgres(session) => session.foreign_keys(table).await?,
            Database::MySql(session) => session.foreign_keys(table).await?,
        })
    }

    /// The statement that empties a table. MySQL's TRUNCATE would commit the transaction, and PostgreSQL refuses its own
    /// for a table that a foreign key refers to.
    pub(crate) async fn truncation(&mut self, table: &str) -> Result<String, ConnectError> {
        let truncates = match self {
            Database::Postgres(session) => !session
                .foreign_keys(table)
                .await?
                .iter()
                .any(|key| key.is_incoming),
            Database::MySql(_) => false,
        };
        Ok(match truncates {
            true => format!("TRUNCATE {table}"),
            false => format!("DELETE FROM {table}"),
        })
    }

    /// Creates or alters a table, outside any transaction. It waits only briefly for its lock, since other sessions queue
    /// behind it.
    pub(crate) async fn define(&mut self, sql: &str) -> Result<(), ConnectError> {
        match self {
            Database::Postgres(session) => session.define(sql).await,
            Database::MySql(session) => session.define(sql).await,
        }
    }

    /// Begins a transaction with these statements. An error ends it. Returns the texts that its SELECTs have found.
    pub(crate) async fn write(
        &mut self,
        statements: &[String],
        suspends_foreign_keys: bool,
    ) -> Result<BTreeSet<String>, WriteError> {
        match self {
            Database::Postgres(session) => session.write(statements, suspends_foreign_keys).await,
            Database::MySql(session) => session.write(statements, suspends_foreign_keys).await,
        }
    }

    pub(crate) async fn commit(&mut self) -> Result<(), ConnectError> {
        match self {
            Database::Postgres(session) => session.commit().await,
            Database::MySql(session) => session.commit().await,
        }
    }

    /// Closes the connection, which rolls its transaction back.
    pub(crate) fn disconnect(&mut self) {
        match self {
            Database::Postgres(session) => session.connection = None,
            Database::MySql(session) => session.connection = None,
        }
    }
}
