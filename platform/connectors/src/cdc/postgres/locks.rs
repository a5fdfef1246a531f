//! The statements that lock tables. Each gives up soon, and then says what it waits for.

use std::time::Duration;

use klamm_connect_runtime::ConnectError;
use tokio::time::{Instant, sleep};

use super::options::PostgresOptions;
use super::publication::identity_faults;
use crate::jdbc::TableId;
use crate::postgres::{Connection, PgError, literal};

/// How long the transactions that use a table may take to end, and how long its exclusive lock is then asked for.
const EXCLUSIVE_WAIT: Duration = Duration::from_millis(500);

/// The pause between two looks at the locks.
const POLL_PAUSE: Duration = Duration::from_millis(50);

/// The locks of other sessions on the tables of this database.
const LOCKS: &str = "pg_locks WHERE granted AND pid IS DISTINCT FROM pg_backend_pid() \
     AND database = (SELECT oid FROM pg_database WHERE datname = current_database())";

/// Whether statements have run.
#[must_use]
pub(crate) enum Outcome {
    Done,
    /// There was nothing to do.
    Unneeded,
    /// Another session was in the way, for this reason. A later attempt may succeed.
    Postponed(String),
}

/// Runs statements about publications, in one transaction. Their locks on `tables` hold up migrations and `VACUUM`, but
/// no reader or writer.
pub(crate) async fn run_beside_writes(
    connection: &mut Connection,
    statements: &str,
    tables: &[&TableId],
) -> Result<Outcome, PgError> {
    // Autovacuum gives way after `deadlock_timeout`, which is a second by default.
    let limited = format!("SET LOCAL lock_timeout = '1500ms'; {statements}");
    let Err(error) = connection.run(&limited).await else {
        return Ok(Outcome::Done);
    };
    match error.code() {
        Some("55P03" | "40P01") => {}
        // A migration has renamed a table, or another connector has just done the same.
        Some("42P01" | "42704" | "42710" | "23505") => return Ok(Outcome::Postponed(error.to_string())),
        _ => return Err(error),
    }
    let names = tables
        .iter()
        .map(|table| format!("to_regclass({})", literal(&table.quoted())));
    let holders = format!(
        "SELECT DISTINCT relation::regclass::text, pid FROM {LOCKS} AND relation = ANY (ARRAY[{}]::oid[]) \
         AND mode NOT IN ('AccessShareLock', 'RowShareLock', 'RowExclusiveLock') ORDER BY 1, 2 LIMIT 1",
        Vec::from_iter(names).join(",")
    );
    Ok(Outcome::Postponed(
        match connection.rows(&holders).await?.first() {
            Some(row) => format!(
                "the connector waits to publish {}, which the server's process {} has locked",
                row.text(0),
                row.text(1)
            ),
            None => format!("the connector waits for a lock to change its publication: {error}"),
        },
    ))
}

/// Waits until the transactions that now use a table or its partitions have ended. It takes no lock, so nobody queues
/// behind it. Returns the process of one that has outlasted `patience`.
async fn await_transactions(
    connection: &mut Connection,
    table: u32,
    patience: Duration,
) -> Result<Option<String>, PgError> {
    let query = format!(
        "SELECT virtualtransaction, pid FROM {LOCKS} \
         AND {table} IN (SELECT relation UNION SELECT a::oid FROM pg_partition_ancestors(relation) a)"
    );
    let deadline = Instant::now() + patience;
    let mut open = connection.rows(&query).await?;
    while !open.is_empty() && Instant::now() < deadline {
        sleep(POLL_PAUSE).await;
        let present = connection.rows(&query).await?;
        open.retain(|row| present.iter().any(|other| other.text(0) == row.text(0)));
    }
    Ok(open.first().map(|row| row.text(1)))
}

/// Applies `replica.identity.autoset.values`. A table that has its identity already is not locked.
///
/// # Errors
/// [`ConnectError::Config`] for an identity with which PostgreSQL would reject the application's updates.
pub(crate) async fn set_identities(
    connection: &mut Connection,
    options: &PostgresOptions,
    tables: &[(u32, TableId)],
) -> Result<Outcome, ConnectError> {
    for (id, table) in tables {
        let mut identities = options.identities.iter();
        let Some((_, identity)) = identities.find(|(pattern, _)| pattern.is_match(&table.plain())) else {
            continue;
        };
        let present = format!(
            "SELECT CASE relreplident WHEN 'd' THEN 'DEFAULT' WHEN 'f' THEN 'FULL' WHEN 'n' THEN 'NOTHING' ELSE \
             (SELECT 'USING INDEX \"' || x.relname || '\"' FROM pg_index JOIN pg_class x ON x.oid = indexrelid \
             WHERE indrelid = {id} AND indisreplident) END FROM pg_class WHERE oid = {id}"
        );
        let present = connection.rows(&present).await?;
        if present.iter().any(|row| row.text(0) != *identity)
            && let Outcome::Postponed(reason) = set_identity(connection, *id, table, identity).await?
        {
            return Ok(Outcome::Postponed(format!(
                "replica.identity.autoset.values waits to lock {}: {reason}",
                table.plain()
            )));
        }
    }
    Ok(Outcome::Done)
}

/// All readers and writers queue behind this lock, so it is not asked for beside a long transaction.
async fn set_identity(
    connection: &mut Connection,
    id: u32,
    table: &TableId,
    identity: &str,
) -> Result<Outcome, ConnectError> {
    let publications = format!(
        "SELECT DISTINCT pubname FROM pg_publication p, pg_get_publication_tables(p.pubname::text) t \
         WHERE t.relid IN (SELECT {id}::oid UNION SELECT a::oid FROM pg_partition_ancestors({id}::oid::regclass) a)"
    );
    let publications = connection.rows(&publications).await?;
    if let Some(process) = await_transactions(connection, id, EXCLUSIVE_WAIT).await? {
        return Ok(Outcome::Postponed(format!(
            "a transaction of the server's process {process} uses it"
        )));
    }
    let statements = format!(
        "BEGIN; SET LOCAL lock_timeout = {}; SET LOCAL idle_in_transaction_session_timeout = '5s'; SET LOCAL jit = off; \
         ALTER TABLE {} REPLICA IDENTITY {identity}",
        EXCLUSIVE_WAIT.as_millis(),
        table.quoted()
    );
    if let Err(error) = connection.run(&statements).await {
        if !matches!(error.code(), Some("55P03" | "40P01" | "42P01")) {
            return Err(error.into());
        }
        connection.run("ROLLBACK").await?;
        return Ok(Outcome::Postponed(error.to_string()));
    }
    for name in publications.iter().map(|row| row.text(0)) {
        if let Some(fault) = identity_faults(connection, &name).await?.get(&id) {
            connection.run("ROLLBACK").await?;
            return Err(ConnectError::Config(format!(
                "replica.identity.autoset.values is not applied to {}. With {identity}, PostgreSQL would reject its \
                 updates, as the publication {name} has it and {}",
                table.plain(),
                fault.describe(&name)
            )));
        }
    }
    connection.run("COMMIT").await?;
    Ok(Outcome::Done)
}
