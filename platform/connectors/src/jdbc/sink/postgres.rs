//! The sink's connection to PostgreSQL.

use std::collections::BTreeSet;

use klamm_connect_runtime::ConnectError;

use super::column::{Column, ColumnType, DeclaredType};
use super::errors::WriteError;
use super::foreign_keys::ForeignKey;
use super::postgres_column;
use crate::postgres::{Address, Connection, PgError, Row, literal};

/// The server ends the transaction of a worker that has stalled, since its locks hold up the task's next worker.
const BEGIN: &str = "BEGIN; SET LOCAL idle_in_transaction_session_timeout = '30s'";

/// Turns off the triggers that enforce foreign keys, and all other ordinary ones.
const AS_REPLICA: &str = "SET LOCAL session_replication_role = replica";

const INSUFFICIENT_PRIVILEGE: &str = "42501";

/// A connection that is opened again when it is needed.
pub(crate) struct Session {
    address: Address,
    /// `None` after a lost connection; the next statement opens another one.
    pub connection: Option<Connection>,
    /// Whether the role may run [`AS_REPLICA`]; `None` until that is needed.
    may_be_replica: Option<bool>,
}

impl Session {
    pub(crate) async fn open(address: Address) -> Result<Session, PgError> {
        let connection = Some(Connection::open(&address, false).await?);
        Ok(Session {
            address,
            connection,
            may_be_replica: None,
        })
    }

    /// Begins a transaction with these statements, and returns the texts that they have selected.
    pub(crate) async fn write(
        &mut self,
        statements: &[String],
        suspends_foreign_keys: bool,
    ) -> Result<BTreeSet<String>, WriteError> {
        let role = if suspends_foreign_keys { AS_REPLICA } else { "" };
        // A deferred constraint would otherwise fail only at the commit.
        let sql = format!(
            "{BEGIN}; {role}; {}; SET CONSTRAINTS ALL IMMEDIATE",
            statements.join("; ")
        );
        Ok(self.query(&sql).await?.iter().map(|row| row.text(0)).collect())
    }

    pub(crate) async fn commit(&mut self) -> Result<(), ConnectError> {
        self.query("COMMIT").await.map_err(WriteError::from)?;
        Ok(())
    }

    pub(crate) async fn define(&mut self, sql: &str) -> Result<(), ConnectError> {
        match self.query(&format!("SET LOCAL lock_timeout = '2s'; {sql}")).await {
            Ok(_) => Ok(()),
            Err(error) if error.is_passing() => Err(error.into()),
            Err(error) => Err(ConnectError::Refused(error.to_string())),
        }
    }

    pub(crate) async fn foreign_keys(&mut self, table: &str) -> Result<Vec<ForeignKey>, PgError> {
        let table = format!("to_regclass({})", literal(table));
        // Partitions have copies of their parents' keys, which are not local.
        let sql = format!(
            "SELECT relname, conrelid = confrelid, confrelid = {table}, confdeltype IN ('c', 'n', 'd') \
             FROM pg_constraint JOIN pg_class c ON c.oid = CASE WHEN conrelid = {table} THEN confrelid ELSE conrelid END \
             WHERE contype = 'f' AND conislocal AND (conrelid = {table} OR confrelid = {table})"
        );
        let key = |row: &Row| ForeignKey {
            other_table: (row.text(1) != "t").then(|| row.text(0)),
            is_incoming: row.text(2) == "t",
            has_delete_action: row.text(3) == "t",
        };
        Ok(self.query(&sql).await?.iter().map(key).collect())
    }

    /// Why these tables cannot be written without their foreign keys, with the remedy; `None` if they can.
    pub(crate) async fn replica_obstacle(
        &mut self,
        tables: &BTreeSet<String>,
    ) -> Result<Option<String>, ConnectError> {
        if self.may_be_replica.is_none() {
            self.may_be_replica = Some(match self.query(&format!("{AS_REPLICA}; SELECT 1")).await {
                Err(error) if error.code() == Some(INSUFFICIENT_PRIVILEGE) => false,
                response => response.map(|_| true)?,
            });
        }
        if self.may_be_replica == Some(false) {
            return Ok(Some(format!(
                "To let the sink suspend the foreign keys between its tables, run GRANT SET ON PARAMETER \
                 session_replication_role TO {}, and restart the task",
                crate::jdbc::quoted(&self.address.user)
            )));
        }
        for table in tables {
            let oid = format!("to_regclass({})", literal(table));
            let sql = format!(
                "SELECT tgrelid::regclass, quote_ident(tgname) FROM pg_trigger \
                 WHERE (tgrelid = {oid} OR tgrelid IN (SELECT inhrelid FROM pg_inherits WHERE inhparent = {oid})) \
                 AND NOT tgisinternal AND tgenabled = 'O' LIMIT 1"
            );
            if let Some(row) = self.query(&sql).await?.first() {
                return Ok(Some(format!(
                    "Suspending the foreign keys would skip a trigger: disable it, or run ALTER TABLE {} ENABLE ALWAYS \
                     TRIGGER {}",
                    row.text(0),
                    row.text(1)
                )));
            }
        }
        Ok(None)
    }

    pub(crate) async fn has_triggers(&mut self, table: &str) -> Result<bool, PgError> {
        let triggers = format!(
            "SELECT 1 FROM pg_trigger WHERE tgrelid = to_regclass({}) AND NOT tgisinternal LIMIT 1",
            literal(table)
        );
        Ok(!self.query(&triggers).await?.is_empty())
    }

    /// Empty if there is no such table.
    pub(crate) async fn columns(&mut self, table: &str) -> Result<Vec<Column>, PgError> {
        // Each step replaces a domain by its base type, or an array by the type of its items.
        let wraps = "(typtype = 'd' OR typcategory = 'A' AND typelem <> 0)";
        // Old servers lack attgenerated and attidentity. The digits of money depend on lc_monetary.
        let sql = format!(
            "WITH RECURSIVE a AS (\
               SELECT attrelid, attname, atttypid, atttypmod, attnotnull, atthasdef, attcollation, \
                 to_json(p)->>'attgenerated' AS generation, to_json(p)->>'attidentity' AS numbering \
               FROM pg_attribute p WHERE attrelid = to_regclass({}) AND attnum > 0 AND NOT attisdropped), \
             c(name, type, modifier, is_array) AS (\
               SELECT attname, atttypid, atttypmod, false FROM a \
             UNION ALL \
               SELECT name, CASE typtype WHEN 'd' THEN typbasetype ELSE typelem END, \
                 CASE typtype WHEN 'd' THEN typtypmod ELSE modifier END, is_array OR typtype <> 'd' \
               FROM c JOIN pg_type t ON t.oid = type WHERE {wraps}) \
             SELECT name, type, CASE typname WHEN 'money' THEN length(split_part(0::money::numeric::text, '.', 2)) ELSE modifier END, \
               is_array, typname = 'hstore', typcategory = 'S', format_type(atttypid, atttypmod), \
               (SELECT json_agg(enumlabel) FROM pg_enum WHERE enumtypid = atttypid), \
               attnotnull, atthasdef OR numbering <> '', generation <> '', \
               CASE numbering WHEN 'a' THEN pg_get_serial_sequence(attrelid::regclass::text, attname) END, \
               (SELECT collnamespace::regnamespace::text || '.' || quote_ident(collname) FROM pg_collation l \
                WHERE l.oid = attcollation AND collname <> 'default') \
             FROM c JOIN a ON attname = name JOIN pg_type t ON t.oid = type WHERE NOT {wraps}",
            literal(table)
        );
        let column = |row: &Row| Column {
            name: row.text(0),
            kind: ColumnType::Postgres(postgres_column::Column {
                type_oid: row.text(1).parse().unwrap_or(0),
                modifier: row.text(2).parse().unwrap_or(-1),
                is_array: row.text(3) == "t",
                is_hstore: row.text(4) == "t",
                is_string: row.text(5) == "t",
            }),
            declared: DeclaredType::parse(&row.text(6)),
            labels: serde_json::from_str(&row.text(7)).unwrap_or_default(),
            is_required: row.text(8) == "t",
            has_default: row.text(9) == "t",
            is_generated: row.text(10) == "t",
            identity_sequence: Some(row.text(11)).filter(|sequence| !sequence.is_empty()),
            collation: Some(row.text(12)).filter(|collation| !collation.is_empty()),
        };
        Ok(self.query(&sql).await?.iter().map(column).collect())
    }

    /// Runs a query. An error ends the open transaction.
    pub(crate) async fn query(&mut self, sql: &str) -> Result<Vec<Row>, PgError> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => Connection::open(&self.address, false).await?,
        };
        let response = connection.rows(sql).await;
        let is_usable = match &response {
            Ok(_) => true,
            Err(error) if WriteError::from(error.clone()).is_of_row() => {
                connection.run("ROLLBACK").await.is_ok()
            }
            // After a failover, only a new connection reaches the server that takes writes.
            Err(_) => false,
        };
        self.connection = is_usable.then_some(connection);
        response
    }
}
