//! Looks up the row of a change in its table, as it is now.

use std::time::Duration;

use klamm_connect_runtime::ConnectError;
use tokio::time::{Instant, sleep};

use super::pgoutput::{Cell, Row};
use super::position::XidSnapshot;
use super::server;
use crate::jdbc::quoted;
use crate::postgres::{Connection, PgError, literal};

/// Precedes the queries. Changes wait meanwhile, and their values are in UTC.
pub(crate) const SETTINGS: &str = "SET LOCAL lock_timeout = '20s'; SET LOCAL TimeZone = 'UTC'; ";

/// How long a transaction may be in the log before queries see it.
const VISIBILITY_WAIT: Duration = Duration::from_secs(20);

/// Waits until queries see a transaction that the log has. `visible` is the last known view, and saves most queries.
///
/// # Errors
/// [`ConnectError::Unavailable`] if that takes too long.
pub(crate) async fn await_visible(
    connection: &mut Connection,
    visible: &mut XidSnapshot,
    xid: u32,
) -> Result<(), ConnectError> {
    let deadline = Instant::now() + VISIBILITY_WAIT;
    let mut pause = Duration::from_millis(1);
    while !visible.has_seen(xid, 0) {
        *visible = server::visible(connection).await?;
        if visible.has_seen(xid, 0) {
            break;
        }
        if Instant::now() >= deadline {
            return Err(ConnectError::Unavailable(format!(
                "the transaction {xid} is in the log, but queries do not see its rows. It may wait for a synchronous standby"
            )));
        }
        sleep(pause).await;
        pause = (pause * 2).min(Duration::from_millis(200));
    }
    Ok(())
}

/// What follows `FROM` to read a table's own rows, under its present name; `None` if it was dropped. Tables that inherit
/// from it have topics of their own, while its partitions do not.
pub(crate) async fn own_rows(connection: &mut Connection, table: u32) -> Result<Option<String>, PgError> {
    let query = format!(
        "SELECT CASE WHEN relhassubclass AND relkind <> 'p' THEN 'ONLY ' ELSE '' END, nspname, relname \
         FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE c.oid = {table}"
    );
    let rows = connection.rows(&query).await?;
    Ok(rows
        .first()
        .map(|row| format!("{}{}.{}", row.text(0), quoted(&row.text(1)), quoted(&row.text(2)))))
}

/// The condition for the row with the same values in these columns, each a name and an index. `None` if there are no
/// columns, or if one has no value.
pub(crate) fn condition<'a>(key: impl Iterator<Item = (&'a str, usize)>, row: &Row) -> Option<String> {
    let equality = |(name, at): (&str, usize)| match row.get(at)? {
        Cell::Text(text) => Some(format!(
            "{} = {}",
            quoted(name),
            literal(std::str::from_utf8(text).ok()?)
        )),
        _ => None,
    };
    let equalities: Vec<String> = key.map(equality).collect::<Option<_>>()?;
    (!equalities.is_empty()).then(|| equalities.join(" AND "))
}
