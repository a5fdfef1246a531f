//! Looks up the row of a change in its table, as it is now.

use std::time::Duration;

use klamm_connect_runtime::ConnectError;
use tokio::time::{Instant, sleep};

use super::pgoutput::{Cell, RelationColumn, Row};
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

/// What has become of a column in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum PresentColumn {
    Named(String),
    Dropped,
    /// It may have been dropped or renamed.
    Unknown,
}

/// A column in the catalog that was not dropped.
struct LiveColumn {
    name: String,
    type_oid: u32,
}

/// What has become of each of a table's `logged` columns.
pub(crate) async fn present_columns(
    connection: &mut Connection,
    table: u32,
    logged: &[RelationColumn],
) -> Result<Vec<PresentColumn>, PgError> {
    let query = format!(
        "SELECT attname, atttypid, attisdropped FROM pg_attribute WHERE attrelid = {table} AND attnum > 0 ORDER BY attnum"
    );
    let rows = connection.rows(&query).await?;
    let catalog = rows.iter().map(|row| {
        (row.text(2) != "t").then(|| LiveColumn {
            name: row.text(0),
            type_oid: row.text(1).parse().unwrap_or(0),
        })
    });
    Ok(match_columns(logged, &Vec::from_iter(catalog)))
}

/// The log has no numbers of columns, but it has their order. So a column whose name is gone lies between its neighbours.
fn match_columns(logged: &[RelationColumn], catalog: &[Option<LiveColumn>]) -> Vec<PresentColumn> {
    let position = |column: &RelationColumn| {
        catalog
            .iter()
            .position(|live| live.as_ref().is_some_and(|live| live.name == column.name))
    };
    let positions = Vec::from_iter(logged.iter().map(position));
    let (mut present, mut next) = (Vec::new(), 0);
    for (at, column) in logged.iter().enumerate() {
        if let Some(position) = positions[at] {
            present.push(PresentColumn::Named(column.name.clone()));
            next = position + 1;
            continue;
        }
        let end = positions[at..]
            .iter()
            .flatten()
            .next()
            .copied()
            .unwrap_or(catalog.len());
        let mut between = catalog.get(next..end).unwrap_or_default();
        if between.len()
            == positions[at..]
                .iter()
                .take_while(|position| position.is_none())
                .count()
        {
            between = &between[..1];
        }
        let may_be_it = |live: &LiveColumn| {
            live.type_oid == column.type_oid && logged.iter().all(|other| other.name != live.name)
        };
        let renamed = between.iter().flatten().find(|live| may_be_it(live));
        present.push(match (renamed, between.iter().any(Option::is_none)) {
            (Some(live), false) if between[0].as_ref().is_some_and(may_be_it) => {
                PresentColumn::Named(live.name.clone())
            }
            (None, true) => PresentColumn::Dropped,
            _ => PresentColumn::Unknown,
        });
        next += 1;
    }
    present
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_logged_column_is_found_between_its_neighbours() {
        // A name in capitals has another type. `-` is a dropped column, and `?` an unknown one.
        let type_of = |name: &str| u32::from(name.starts_with(char::is_uppercase));
        for (logged, catalog, expected) in [
            ("a b", "a b c", "a b"),
            ("a b c", "k b -", "k b -"),
            ("a b c", "a - x", "a - x"),
            ("a b", "a x y", "a x"),
            ("a b", "a - N", "a -"),
            ("a b", "a - x", "a ?"),
        ] {
            let logged = logged.split(' ').map(|name| RelationColumn {
                identifies: false,
                name: name.to_owned(),
                type_oid: type_of(name),
                modifier: -1,
            });
            let live = catalog.split(' ').map(|name| {
                (name != "-").then(|| LiveColumn {
                    name: name.to_owned(),
                    type_oid: type_of(name),
                })
            });
            let present = match_columns(&Vec::from_iter(logged), &Vec::from_iter(live));
            let names = present.iter().map(|column| match column {
                PresentColumn::Named(name) => name.as_str(),
                PresentColumn::Dropped => "-",
                PresentColumn::Unknown => "?",
            });
            assert_eq!(Vec::from_iter(names).join(" "), expected, "{catalog}");
        }
    }
}
