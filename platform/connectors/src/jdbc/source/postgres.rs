//! Polling in PostgreSQL: tables, columns, and the transactions that write to a table or its sequence.
//!
//! `pg_locks` names these writers. But `now()` is the time of BEGIN, so a transaction that has only read so far may still write
//! an earlier row. Polling by time therefore ends before the oldest open transaction. Without `pg_read_all_stats`, a role does
//! not see when those of other roles began, so it waits for them as for writers.
//!
//! Two kinds of writers stay unseen: those on the primary of a standby, and those that reserved their number in an earlier
//! transaction.

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::settings::Settings;
use klamm_formats::time::Zone;
use tokio::time::Instant;

use super::clock::DAY_US;
use super::column::{Column, Parser, TimeType};
use super::criteria::{TableId, TableOffset, TableQuery, whole};
use super::mapping::{CatalogColumn, TypeMapping};
use super::watermark::{Watermark, WatermarkResult};
use crate::jdbc::dialect::quoted;
use crate::postgres::text_parser::oid;
use crate::postgres::{Connection, PgError, Row, literal};

/// The transactions that write to a table which the current statement reads, or to a sequence of such a table. The
/// statement's own locks name these tables, also behind views and partitioned tables.
///
/// Invariant: the locks are read after the statement's snapshot was taken, and a transaction is visible before its
/// locks are released.
const WRITERS: &str = "WITH locks AS MATERIALIZED (SELECT pid, relation, mode, virtualtransaction FROM pg_locks \
     WHERE relation >= 16384 AND database = (SELECT oid FROM pg_database WHERE datname = current_database())), \
     own AS (SELECT relation FROM locks WHERE pid = pg_backend_pid()) \
     SELECT string_agg(DISTINCT l.virtualtransaction, ' ') FROM locks l JOIN pg_class c ON c.oid = l.relation \
     WHERE l.mode = 'RowExclusiveLock' AND l.pid IS DISTINCT FROM pg_backend_pid() AND c.relkind NOT IN ('i', 'I') \
     AND (c.oid IN (TABLE own) OR c.relkind = 'S' AND EXISTS (SELECT FROM pg_depend d WHERE d.objid = c.oid \
     AND d.classid = 'pg_class'::regclass AND d.refobjid IN (TABLE own)))";

/// The other sessions that may write to this database. Autovacuum has no user.
const OTHER_SESSIONS: &str = "FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid() \
     AND usesysid IS NOT NULL AND query !~* '^[[:space:]]*vacuum'";

/// The query for [`ServerClock::from_times`](super::clock::ServerClock::from_times). The session has the server's zone.
pub(crate) const CLOCK: &str = "SELECT now(), (now() - INTERVAL '1 hour')::timestamp, now()::timestamp, \
     (now() + INTERVAL '1 hour')::timestamp";

/// Whether the column `a` has no nulls. Older rows may break a constraint that is NOT VALID, the rows of child tables one
/// with NO INHERIT, and a foreign table's are not checked.
const HAS_NO_NULLS: &str = "a.attnotnull AND c.relkind <> 'f' AND NOT EXISTS (SELECT FROM pg_constraint n \
     WHERE n.conrelid = a.attrelid AND n.contype = 'n' AND a.attnum = ANY (n.conkey) AND (NOT n.convalidated OR n.connoinherit))";

/// The query for the start of the oldest open transaction, among those whose start the role may see.
pub(crate) fn oldest_transaction_query() -> String {
    format!("SELECT min(xact_start) {OTHER_SESSIONS}")
}

/// All existing tables, ordered by name.
pub(crate) async fn tables(
    connection: &mut Connection,
    settings: &Settings,
) -> Result<Vec<TableId>, ConnectError> {
    let mut kinds = Vec::new();
    for kind in settings.list("table.types") {
        kinds.push(match kind.to_ascii_uppercase().as_str() {
            "TABLE" => "'r'",
            "PARTITIONED TABLE" => "'p'",
            "VIEW" => "'v'",
            "MATERIALIZED VIEW" => "'m'",
            "FOREIGN TABLE" => "'f'",
            _ => {
                return Err(ConnectError::Config(format!(
                    "table.types: there is no {kind} in PostgreSQL"
                )));
            }
        });
    }
    let schemas = match settings.optional("schema.pattern") {
        Some(pattern) => format!("n.nspname LIKE {}", literal(pattern)),
        None => "n.nspname NOT IN ('pg_catalog', 'information_schema') AND n.nspname !~ '^pg_'".to_owned(),
    };
    // A user who names a table means it, whether it is partitioned or not.
    if settings.optional("table.whitelist").is_some() && !settings.given().contains_key("table.types") {
        kinds.push("'p'");
    }
    let sql = format!(
        "SELECT n.nspname, c.relname FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
         WHERE c.relkind IN ({}) AND {schemas} ORDER BY 1, 2",
        kinds.join(",")
    );
    let rows = connection.rows(&sql).await?;
    let table = |row: &Row| TableId {
        schema: row.text(0),
        name: row.text(1),
    };
    Ok(rows.iter().map(table).collect())
}

/// Describes the columns. A query without rows gives their names and types, and the catalog gives the rest.
pub(crate) async fn describe(
    connection: &mut Connection,
    selection: &TableQuery,
    mapping: TypeMapping,
) -> Result<Vec<Column>, PgError> {
    let columns = connection
        .start(&format!("SELECT * FROM ({}\n) AS rows LIMIT 0", selection.select))
        .await?;
    while connection.next().await?.is_some() {}
    if columns.is_empty() {
        return Ok(Vec::new());
    }
    let tables = Vec::from_iter(columns.iter().map(|column| column.table_oid.to_string()));
    let attributes = read_attributes(connection, &tables.join(",")).await?;
    let types = Vec::from_iter(columns.iter().map(|column| column.type_oid.to_string()));
    let types = read_types(connection, &types.join(",")).await?;
    let counted = attributes.iter().find(|attribute| attribute.is_counted);
    let adds_nulls = selection.table.is_none() && adds_nulls(&selection.select);
    let described = columns.iter().map(|column| {
        let attribute = attributes
            .iter()
            .find(|attribute| attribute.table_oid == column.table_oid && attribute.number == column.number);
        let is_auto_increment = counted.is_some_and(|counted| counted.name == column.name);
        let is_incrementing = match selection.criteria.incrementing.as_deref() {
            Some("") => is_auto_increment,
            name => name == Some(column.name.as_str()),
        };
        let known = types.iter().find(|known| known.type_oid == column.type_oid);
        // A schema has no place for further dimensions, so such an array is text.
        let is_nested = attribute.is_some_and(|attribute| attribute.is_nested_array);
        let items_oid = known.and_then(|known| known.items_oid).filter(|_| !is_nested);
        let catalog = CatalogColumn {
            type_oid: items_oid.unwrap_or(column.type_oid),
            modifier: column.modifier,
            required: attribute.is_some_and(|attribute| attribute.has_no_nulls)
                && (!adds_nulls || is_incrementing),
            is_enum: known.is_some_and(|known| known.is_enum),
        };
        let field = mapping.field(&catalog).filter(|_| items_oid.is_none());
        let is_extra = field.is_none();
        let (schema, reading) = field.unwrap_or_else(|| mapping.extra_field(items_oid.and(Some(&catalog))));
        let parser = Parser::Plain(reading);
        Column {
            name: column.name.clone(),
            required: attribute.is_some_and(|attribute| attribute.is_not_null),
            is_auto_increment,
            schema,
            parser: match catalog.type_oid {
                oid::TIMESTAMP => mapping.local_timestamps(parser),
                oid::TIME => Parser::LocalTime(parser.into(), mapping.zone),
                oid::TIMETZ => Parser::LocalTime(parser.into(), Zone::UTC),
                _ => parser,
            },
            is_extra,
            // The text of money depends on lc_monetary.
            cast: match (catalog.type_oid, items_oid) {
                (oid::MONEY, None) => "::numeric",
                (oid::MONEY, Some(_)) => "::numeric[]",
                _ => "",
            },
            time: time_type(&catalog, attribute.is_none_or(|attribute| attribute.is_in_view)),
            advice: match catalog.type_oid {
                _ if is_extra => {
                    "; cast it to text in a view or query, or leave it out with klamm.extra.types=false"
                }
                oid::NUMERIC if column.modifier < 0 => {
                    "; it says no scale: give it one in a view or query, or round it to a double with numeric.mapping=best_fit"
                }
                _ => "",
            },
        }
    });
    Ok(described.collect())
}

/// A column of a table or view, from `pg_attribute`.
struct Attribute {
    table_oid: u32,
    number: i16,
    name: String,
    is_not_null: bool,
    has_no_nulls: bool,
    is_counted: bool,
    is_in_view: bool,
    is_nested_array: bool,
}

async fn read_attributes(connection: &mut Connection, table_oids: &str) -> Result<Vec<Attribute>, PgError> {
    let counted = "a.attidentity <> '' OR coalesce(pg_get_expr(d.adbin, d.adrelid), '') LIKE 'nextval(%'";
    let sql = format!(
        "SELECT a.attrelid, a.attnum, a.attname, a.attnotnull, {HAS_NO_NULLS}, {counted}, c.relkind = 'v', a.attndims > 1 \
         FROM pg_attribute a JOIN pg_class c ON c.oid = a.attrelid \
         LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum \
         WHERE a.attnum > 0 AND a.attrelid IN ({table_oids}) ORDER BY a.attnum"
    );
    let attribute = |row: &Row| Attribute {
        table_oid: row.text(0).parse().unwrap_or(0),
        number: row.text(1).parse().unwrap_or(0),
        name: row.text(2),
        is_not_null: row.text(3) == "t",
        has_no_nulls: row.text(4) == "t",
        is_counted: row.text(5) == "t",
        is_in_view: row.text(6) == "t",
        is_nested_array: row.text(7) == "t",
    };
    Ok(connection.rows(&sql).await?.iter().map(attribute).collect())
}

/// A type, from `pg_type`.
struct CatalogType {
    type_oid: u32,
    is_enum: bool,
    /// For an array whose text has commas between its items: their type. A domain counts as its base type.
    items_oid: Option<u32>,
}

async fn read_types(connection: &mut Connection, type_oids: &str) -> Result<Vec<CatalogType>, PgError> {
    let sql = format!(
        "SELECT t.oid, t.typtype = 'e', CASE WHEN i.typtype = 'd' THEN i.typbasetype ELSE i.oid END FROM pg_type t \
         LEFT JOIN pg_type i ON i.typarray = t.oid AND i.oid = t.typelem AND i.typdelim = ',' WHERE t.oid IN ({type_oids})"
    );
    let known = |row: &Row| CatalogType {
        type_oid: row.text(0).parse().unwrap_or(0),
        is_enum: row.text(1) == "t",
        items_oid: row.text(2).parse().ok(),
    };
    Ok(connection.rows(&sql).await?.iter().map(known).collect())
}

fn time_type(column: &CatalogColumn, is_computed: bool) -> TimeType {
    let digits = u32::try_from(column.modifier).unwrap_or(6).min(6);
    TimeType {
        is_local: matches!(column.type_oid, oid::DATE | oid::TIMESTAMP),
        is_computed,
        unit_us: match column.type_oid {
            oid::DATE => DAY_US,
            oid::TIMESTAMP | oid::TIMESTAMPTZ => 10_i64.pow(6 - digits),
            _ => 1,
        },
    }
}

/// Starts the query for the rows up to a position.
pub(crate) async fn start(
    connection: &mut Connection,
    selection: &TableQuery,
    columns: &[Column],
    until: TableOffset,
) -> Result<(), PgError> {
    let has_casts = columns.iter().any(|column| !column.cast.is_empty());
    // A query's results may share a name, so they are listed only if that is needed.
    let results = match has_casts {
        true => Vec::from_iter(columns.iter().map(|column| quoted(&column.name) + column.cast)).join(","),
        false => "*".to_owned(),
    };
    let polled = |query: &str| format!("SELECT {results} FROM ({query}\n) AS polled");
    let sql = match &selection.table {
        Some(table) => selection.query(&format!("SELECT {results} FROM {}", table.quoted()), until),
        None if selection.criteria.is_bulk() || names_tables(&selection.suffix) => {
            let whole = selection.query(&selection.select, until);
            match has_casts {
                true => polled(whole.trim_end_matches([';', ' ', '\n'])),
                false => whole,
            }
        }
        // The condition has to name the query's results, from which the position is taken, and not its tables' columns.
        None => selection.query(&polled(&selection.select), until),
    };
    connection.start(&sql).await.map(drop)
}

/// Whether the text after ORDER BY may name a query's tables or their columns: it orders by more, or has `FOR UPDATE OF`.
fn names_tables(suffix: &str) -> bool {
    suffix.trim_start().starts_with(',')
        || suffix
            .split_whitespace()
            .any(|word| word.eq_ignore_ascii_case("of"))
}

/// Whether a query may give null for a column that is NOT NULL in its table: it has an outer join or grouping sets.
fn adds_nulls(query: &str) -> bool {
    let query = query.to_ascii_lowercase();
    let words: Vec<&str> = query.split(|c: char| !c.is_alphanumeric() && c != '_').collect();
    let has = |any: &[&str]| any.iter().any(|word| words.contains(word));
    has(&["join"]) && has(&["left", "right", "full"]) || has(&["rollup", "cube", "grouping"])
}

/// Queries the current end of the rows and their writers, and advances the watermark.
pub(crate) async fn advance_watermark(
    connection: &mut Connection,
    selection: &TableQuery,
    until_us: Option<i64>,
    watermark: &mut Watermark,
) -> Result<WatermarkResult, ConnectError> {
    let rows = connection.rows(&end_query(selection)).await?;
    let text = |at| rows.first().map(|row| row.text(at)).unwrap_or_default();
    let column = selection.criteria.incrementing.as_deref().unwrap_or("");
    let highest = Some(text(0)).filter(|highest| !highest.is_empty());
    let end = TableOffset {
        incrementing: highest.map(|highest| whole(column, Some(&highest))).transpose()?,
        timestamp_us: until_us,
    };
    Ok(watermark.advance_watermark(end, &text(1), &selection.topic, Instant::now(), "in pg_locks"))
}

/// The query for the current end of the rows after a position: the highest number if only that counts, and the
/// transactions that may still add rows below the end.
fn end_query(selection: &TableQuery) -> String {
    let (criteria, select) = (&selection.criteria, &selection.select);
    let highest = match &criteria.incrementing {
        Some(id) if criteria.timestamps.is_empty() => {
            let id = quoted(id);
            format!(
                "SELECT max({id}) FROM ({select}\n) AS rows WHERE {id} > {}",
                selection.position.incrementing.unwrap_or(-1)
            )
        }
        // It reads no row, but takes the locks that name the tables.
        _ => format!("SELECT NULL FROM ({select}\n) AS rows LIMIT 0"),
    };
    if criteria.timestamps.is_empty() {
        return format!("SELECT ({highest}), ({WRITERS})");
    }
    // Every role sees the lock that each transaction has on its own id.
    let of_unknown_age = format!(
        "SELECT string_agg(virtualtransaction, ' ') FROM pg_locks WHERE locktype = 'virtualxid' \
         AND pid IN (SELECT pid {OTHER_SESSIONS} AND xact_start IS NULL)"
    );
    format!("SELECT ({highest}), concat_ws(' ', ({WRITERS}), ({of_unknown_age}))")
}
