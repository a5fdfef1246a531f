//! Reads the catalog, and checks and prepares the database: the log's level and the slot. Errors name the command that fixes
//! the problem.

use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

use klamm_connect_runtime::ConnectError;
use klamm_protocol::CollectMap;

use super::catalog::{FIRST_USER_ID, inserts_name};
use super::gap::{OTHERS_MAX, Publication, Restriction, SlotLoss, SlotState, WalHistory};
use super::mapping::{Column, Columns};
use super::options::PostgresOptions;
use super::partitions::{self, CandidateTable};
use super::pgoutput::RelationColumn;
use super::position::{WalIdentity, XidSnapshot};
use super::publication::COMMENT;
use super::table::CapturedTable;
use super::{catalog, lookup};
use crate::cdc::filters::digest;
use crate::cdc::session::{QueryError, Session, TextRow};
use crate::jdbc::{TableId, quoted};
use crate::postgres::{Address, Connection, IS_NOT_NULL, PgError, literal};

/// How far a standby has replayed the log; NULL on a primary.
const REPLAYED: &str = "CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() - '0/0'::pg_lsn END";

/// With more partitions, a publication would not fit into an offset.
const PARTITIONS_MAX: usize = 20_000;

/// With more partitions, their names would not fit into an offset.
const PARTITION_NAMES_MAX: usize = 5000;

/// The oldest supported `server_version_num`.
const VERSION_MIN: u32 = 130_000;

/// How often opening a view is tried on a standby whose replay never pauses.
const VIEW_TRIES: u32 = 50;

/// Rejects a server that is too old.
pub(crate) async fn check_version(
    connection: &mut Connection,
    address: &Address,
) -> Result<(), ConnectError> {
    match version(connection).await? {
        VERSION_MIN.. => Ok(()),
        version => Err(ConnectError::Config(format!(
            "{} is PostgreSQL {}, and the connector needs PostgreSQL {} or newer",
            address.location(),
            version / 10_000,
            VERSION_MIN / 10_000
        ))),
    }
}

/// The server's `server_version_num`.
pub(crate) async fn version(connection: &mut Connection) -> Result<u32, PgError> {
    number(connection, "current_setting('server_version_num')").await
}

/// The existing tables that the filters select, with their object ids.
///
/// # Errors
/// [`ConnectError::Config`] for a partitioned table whose changes would not be captured.
pub(crate) async fn tables(
    connection: &mut Connection,
    options: &PostgresOptions,
) -> Result<Vec<(u32, TableId)>, ConnectError> {
    let wanted = &options.common.filters;
    let rows = connection
        .rows(&format!(
            "WITH p AS (SELECT pubname, pubviaroot FROM pg_publication WHERE pubname = {}) \
             SELECT c.oid, n.nspname, c.relname, c.relkind = 'p', CASE WHEN c.relispartition THEN \
             (SELECT string_agg(a::oid::text, ' ') FROM pg_partition_ancestors(c.oid) a WHERE a::oid <> c.oid) END, \
             c.relispartition AND c.oid IN (SELECT t.relid FROM p, pg_get_publication_tables(p.pubname::text) t), \
             coalesce((SELECT pubviaroot FROM p), {}) \
             FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace \
             WHERE c.relkind IN ('r', 'p') AND c.relpersistence = 'p' AND n.nspname !~ '^pg_' \
             AND n.nspname <> 'information_schema' ORDER BY 2, 3",
            literal(&options.publication),
            options.via_root
        ))
        .await?;
    let found = |row: &crate::postgres::Row| {
        let (schema, name) = (row.text(1), row.text(2));
        CandidateTable {
            id: row.text(0).parse().unwrap_or(0),
            is_partitioned: row.text(3) == "t",
            ancestors: row.text(4).split(' ').filter_map(|id| id.parse().ok()).collect(),
            is_published: row.text(5) == "t",
            passes_filters: wanted.table(&schema, &name),
            is_listed: wanted.rank(&schema, &name).is_some(),
            table: TableId { schema, name },
        }
    };
    let found: Vec<CandidateTable> = rows.iter().map(found).collect();
    let via_root = rows.first().is_some_and(|row| row.text(6) == "t");
    let mut tables = partitions::captured(&found, via_root).map_err(|table| {
        ConnectError::Config(format!(
            "the changes of {} come under the names of its partitions, which table.include.list leaves out. List them, \
             or set publish.via.partition.root=true; for a publication that exists, run \
             ALTER PUBLICATION {} SET (publish_via_partition_root = true)",
            table.plain(),
            quoted(&options.publication)
        ))
    })?;
    tables.sort_by_key(|(_, table)| wanted.rank(&table.schema, &table.name));
    Ok(tables)
}

/// Selects which columns of a table to describe.
#[derive(Clone, Copy)]
pub(crate) enum ColumnSelection<'a> {
    /// For a snapshot that no changes follow: the generated columns too, unless the publication's list lacks them.
    All,
    /// The columns that changes contain. Only PostgreSQL 18 and newer can publish generated columns.
    Sent,
    /// The columns of a change in the log. They replace those of the catalog, which may be newer.
    Logged(&'a [RelationColumn]),
}

/// The columns of a table. Domains are replaced by their base types. The key is the primary key, or else a unique index
/// on plain columns of all rows: the replica identity, or the first by name.
pub(crate) async fn columns(
    connection: &mut Connection,
    table: u32,
    publication: &str,
    listing: ColumnSelection<'_>,
) -> Result<Columns, PgError> {
    let is_listed = catalog::is_listed(publication, &[table]);
    let names = format!(
        "{}, {}",
        literal(publication),
        literal(&inserts_name(publication))
    );
    // By way of JSON, since PostgreSQL 13 and 14 have no `attnames`.
    let is_sent = format!(
        "({is_listed} AND (attgenerated = '' OR current_setting('server_version_num')::int >= 180000 AND EXISTS (\
         SELECT FROM pg_publication_tables p WHERE pubname IN ({names}) AND (schemaname, tablename) = (SELECT nspname, relname \
         FROM pg_class r JOIN pg_namespace n ON n.oid = relnamespace WHERE r.oid = {table}) \
         AND to_jsonb(p) -> 'attnames' ? attname::text)))"
    );
    let is_sent = match listing {
        ColumnSelection::All => format!("({is_listed})"),
        ColumnSelection::Sent | ColumnSelection::Logged(_) => is_sent,
    };
    let all = format!(
        "SELECT attnum, attname, atttypid, atttypmod FROM pg_attribute \
         WHERE attrelid = {table} AND attnum > 0 AND NOT attisdropped"
    );
    // A column that was renamed since the change keeps its position, unless an earlier column is missing.
    let is_renamed = match listing {
        ColumnSelection::Logged(logged) => format!(
            "a.attnum = c.place + 1 AND a.atttypid = c.kind AND a.attname NOT IN ({}) AND NOT EXISTS (\
             SELECT FROM pg_attribute WHERE attrelid = {table} AND (attname = c.name \
             OR attnum BETWEEN 1 AND a.attnum AND (attisdropped OR attgenerated <> '')))",
            Vec::from_iter(logged.iter().map(|column| literal(&column.name))).join(",")
        ),
        _ => "false".to_owned(),
    };
    let listed = match listing {
        ColumnSelection::Logged([]) => return Ok(Columns::default()),
        ColumnSelection::Logged(logged) => {
            let row = |(at, column): (usize, &RelationColumn)| {
                let name = literal(&column.name);
                format!("({at}, {name}, {}::oid, {})", column.type_oid, column.modifier)
            };
            format!(
                "VALUES {}",
                logged.iter().enumerate().map(row).collect::<Vec<_>>().join(",")
            )
        }
        ColumnSelection::Sent | ColumnSelection::All => format!("{all} AND {is_sent}"),
    };
    let rows = connection
        .rows(&format!(
            "SET LOCAL jit = off; SELECT c.name, b.kind, CASE WHEN b.modifier = -1 THEN coalesce(e.modifier, -1) ELSE b.modifier END, \
             {IS_NOT_NULL} OR b.required, \
             array_position(i.columns, a.attnum), e.kind, \
             (SELECT string_agg(enumlabel, E'\\x01' ORDER BY enumsortorder) FROM pg_enum \
              WHERE enumtypid = coalesce(e.kind, b.kind)), \
             (SELECT typname FROM pg_type WHERE oid = coalesce(e.kind, b.kind)), \
             CASE WHEN b.kind = c.kind AND a.atttypid = c.kind THEN pg_get_expr(d.adbin, d.adrelid) END, i.guessed, \
             EXISTS (SELECT FROM pg_attribute WHERE attrelid = {table} AND attnum = ANY (i.columns) AND NOT {is_sent}), \
             a.attgenerated <> '', (SELECT json_agg(attname ORDER BY attnum) FROM pg_attribute \
              WHERE attrelid = {table} AND attnum > 0 AND NOT attisdropped AND NOT {is_sent}), cardinality(i.columns), \
             scale(0::money::numeric), EXISTS (SELECT FROM pg_publication_rel r WHERE prrelid = {table} \
              AND to_jsonb(r) ->> 'prqual' IS NOT NULL) \
             FROM ({listed}) c (place, name, kind, modifier) CROSS JOIN LATERAL ({base}) b \
             LEFT JOIN pg_type t ON t.oid = b.kind AND t.typcategory = 'A' \
             LEFT JOIN LATERAL ({element}) e ON t.oid IS NOT NULL \
             LEFT JOIN pg_attribute a ON a.attrelid = {table} AND (a.attname = c.name OR {is_renamed}) \
             LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum \
             LEFT JOIN (SELECT (indkey::int2[])[0:indnkeyatts - 1] AS columns, \
              NOT (indisprimary OR indisreplident) AS guessed FROM pg_index \
              JOIN pg_class x ON x.oid = indexrelid WHERE indrelid = {table} AND (indisprimary OR indisunique \
              AND indisvalid AND indpred IS NULL AND indexprs IS NULL) \
              ORDER BY indisprimary DESC, indisreplident DESC, x.relname LIMIT 1) i ON true \
             ORDER BY c.place",
            base = base_type("c.kind", "c.modifier"),
            element = base_type("t.typelem", "-1"),
        ))
        .await?;
    let column = |row: &crate::postgres::Row| Column {
        name: row.text(0),
        type_oid: row.text(1).parse().unwrap_or(0),
        modifier: row.text(2).parse().unwrap_or(-1),
        required: row.text(3) == "t",
        key: row.text(4).parse().unwrap_or(0),
        item_oid: row.text(5).parse().unwrap_or(0),
        labels: row
            .text(6)
            .split('\u{1}')
            .filter(|label| !label.is_empty())
            .map(str::to_owned)
            .collect(),
        type_name: row.text(7),
        default: Some(row.text(8)).filter(|expression| !expression.is_empty()),
        key_is_unique_index: row.text(9) == "t",
        key_is_partial: row.text(10) == "t",
        is_generated: row.text(11) == "t",
        money_digits: row.text(14).parse().unwrap_or(2),
        ..Column::default()
    };
    let unsent = rows
        .first()
        .and_then(|row| serde_json::from_str(&row.text(12)).ok());
    let mut unsent: Vec<String> = unsent.unwrap_or_default();
    if let ColumnSelection::Logged(logged) = listing {
        unsent.retain(|name| logged.iter().all(|column| column.name != *name));
    }
    let mut row_filter = None;
    if rows.first().is_some_and(|row| row.text(15) == "t") {
        let query = format!(
            "SELECT rowfilter FROM pg_publication_tables WHERE pubname IN ({names}) AND rowfilter IS NOT NULL \
             AND (schemaname, tablename) = (SELECT nspname, relname FROM pg_class r \
             JOIN pg_namespace n ON n.oid = relnamespace WHERE r.oid = {table})"
        );
        row_filter = connection.rows(&query).await?.first().map(|row| row.text(0));
    }
    Ok(Columns {
        row_filter,
        listed: rows.iter().map(column).collect(),
        unsent,
        key_length: rows
            .first()
            .and_then(|row| row.text(13).parse().ok())
            .unwrap_or(0),
    })
}

/// The type by which to read the values of a type in the log: itself if it still exists, else the type that has its
/// name now, else text. `schema` and `name` are the log's.
pub(crate) async fn present_type(
    connection: &mut Connection,
    id: u32,
    schema: &str,
    name: &str,
) -> Result<u32, PgError> {
    let schema = if schema.is_empty() { "pg_catalog" } else { schema };
    // PostgreSQL names an array after its elements, with an underscore in front.
    let text = if name.starts_with('_') { "text[]" } else { "text" };
    let successor = format!(
        "SELECT t.oid FROM pg_type t JOIN pg_namespace n ON n.oid = typnamespace WHERE nspname = {} AND typname = {} \
         AND (typtype IN ('b', 'e') OR nspname = 'pg_catalog')",
        literal(schema),
        literal(name)
    );
    let own = format!("SELECT oid FROM pg_type WHERE oid = {id}");
    number(
        connection,
        &format!("coalesce(({own}), ({successor}), '{text}'::regtype::oid)"),
    )
    .await
}

/// Refuses a table of which the role sees only some rows. The log has the changes of all of them.
pub(crate) async fn check_all_rows_visible(
    connection: &mut Connection,
    id: u32,
    table: &TableId,
) -> Result<(), ConnectError> {
    if !hides_rows(connection, id).await? {
        return Ok(());
    }
    Err(ConnectError::Config(format!(
        "row-level security hides rows of {} from database.user, so its copy would be incomplete. Run ALTER ROLE ... \
         BYPASSRLS, or choose the rows with snapshot.select.statement.overrides",
        table.plain()
    )))
}

/// Whether row-level security applies to the role in a table.
pub(crate) async fn hides_rows(connection: &mut Connection, id: u32) -> Result<bool, PgError> {
    Ok(number::<u8>(connection, &format!("row_security_active({id}::oid)::int")).await? != 0)
}

/// Whether a table has been rewritten, emptied or replaced since the view of the open transaction was taken. It may then
/// look empty in that view.
pub(crate) async fn is_rewritten(
    connection: &mut Connection,
    id: u32,
    table: &TableId,
) -> Result<bool, PgError> {
    // The rows of `pg_class` come from the transaction's view, while these functions return the current state.
    let differs = format!(
        "(to_regclass({})::oid IS DISTINCT FROM {id} OR EXISTS (SELECT FROM pg_class WHERE relfilenode <> 0 \
         AND oid IN (SELECT {id}::oid UNION SELECT relid::oid FROM pg_partition_tree({id}::oid::regclass)) \
         AND relfilenode IS DISTINCT FROM pg_relation_filenode(oid)))::int",
        literal(&table.quoted())
    );
    Ok(number::<u8>(connection, &differs).await? != 0)
}

/// Whether a column has got another name since the view of the open transaction was taken.
pub(crate) async fn has_renamed_column(connection: &mut Connection, id: u32) -> Result<bool, PgError> {
    // This function returns the current name.
    let count = format!(
        "count(*) FROM pg_attribute WHERE attrelid = {id} AND attnum > 0 AND NOT attisdropped \
         AND (pg_identify_object_as_address('pg_class'::regclass, attrelid, attnum)).object_names[3] <> attname::text"
    );
    Ok(number::<u32>(connection, &count).await? != 0)
}

/// Whether a captured table, or one `part` of it, has a row that is older than its file. That tells `VACUUM FULL` from
/// `TRUNCATE`.
pub(crate) async fn has_rows_from_before_its_file(
    connection: &mut Connection,
    table: u32,
    part: u32,
) -> Result<bool, PgError> {
    let query = format!(
        "SELECT xmin, coalesce(pg_get_partition_constraintdef(oid), 'true') FROM pg_class WHERE oid = {part}"
    );
    let Some((file, from)) = connection
        .rows(&query)
        .await?
        .pop()
        .zip(lookup::own_rows(connection, table).await?)
    else {
        return Ok(false);
    };
    let query = format!(
        "{}SELECT 1 FROM {from} WHERE {} AND tableoid = {part} AND age(xmin) > age('{}'::xid) LIMIT 1",
        lookup::SETTINGS,
        file.text(1),
        file.text(0)
    );
    match connection.rows(&query).await {
        Err(error) if error.code().is_some() && !error.is_passing() => Ok(false),
        rows => Ok(!rows?.is_empty()),
    }
}

/// A digest of the lowest key of a table that has this file. `None` if no index has just these columns, the table is
/// empty or locked, or a part of that key is 0, which stays the same if it is multiplied.
pub(crate) async fn lowest_key(
    connection: &mut Connection,
    id: u32,
    table: &TableId,
    columns: &[String],
    file: u32,
) -> Result<Option<u32>, PgError> {
    let mut ordered = columns.to_vec();
    if columns.len() > 1 {
        // In another order than that of the index, the query would read the whole table.
        let query = format!(
            "SELECT attname FROM pg_index, unnest((indkey::int2[])[0:indnkeyatts - 1]) WITH ORDINALITY k (n, place), \
             pg_attribute WHERE indrelid = {id} AND indisprimary AND attrelid = {id} AND attnum = n ORDER BY place"
        );
        ordered = Vec::from_iter(connection.rows(&query).await?.iter().map(|row| row.text(0)));
        if ordered.len() != columns.len() || !ordered.iter().all(|name| columns.contains(name)) {
            return Ok(None);
        }
    }
    let list = Vec::from_iter(ordered.iter().map(|name| quoted(name))).join(", ");
    let query = format!(
        "SET LOCAL lock_timeout = '20ms'; SET LOCAL statement_timeout = '1s'; \
         SELECT {list}, pg_relation_filenode({id}) FROM ONLY {} ORDER BY {list} LIMIT 1",
        table.quoted()
    );
    let row = match connection.rows(&query).await {
        Err(error) if error.code().is_some() => None,
        rows => rows?.pop(),
    };
    let row = row.filter(|row| row.text(columns.len()) == file.to_string());
    let key = row.map(|row| Vec::from_iter((0..columns.len()).map(|at| row.text(at))));
    let key = key.filter(|key| key.iter().all(|part| part != "0"));
    Ok(key.map(|key| crate::cdc::filters::digest(&key.join("\0"))))
}

/// A query for the type below any number of domains.
fn base_type(kind: &str, modifier: &str) -> String {
    format!(
        "WITH RECURSIVE r (kind, modifier, required, depth) AS (SELECT {kind}, {modifier}, false, 0 UNION ALL \
         SELECT y.typbasetype, y.typtypmod, r.required OR y.typnotnull, r.depth + 1 FROM r \
         JOIN pg_type y ON y.oid = r.kind AND y.typtype = 'd') SELECT * FROM r ORDER BY depth DESC LIMIT 1"
    )
}

/// The key that a table is read by in chunks: the primary one, or a unique index without NULL. Returns the name of each
/// column in its order, and its type and collation.
///
/// The key's values get into the offsets, so an index with a column that `captured` hides counts as none.
pub(crate) async fn chunk_key(
    connection: &mut Connection,
    table: u32,
    captured: &CapturedTable,
) -> Result<Vec<(String, String)>, PgError> {
    let query = format!(
        "SELECT a.attname, a.atttypid || ' ' || a.attcollation FROM \
         (SELECT k.columns FROM pg_index JOIN pg_class x ON x.oid = indexrelid, \
          LATERAL (SELECT (indkey::int2[])[0:indnkeyatts - 1] AS columns) k WHERE indrelid = {table} \
          AND (indisprimary OR indisunique AND indisvalid AND indpred IS NULL AND indexprs IS NULL AND NOT EXISTS \
           (SELECT FROM pg_attribute a WHERE attrelid = {table} AND attnum = ANY (k.columns) AND NOT {IS_NOT_NULL})) \
          ORDER BY indisprimary DESC, indisreplident DESC, x.relname LIMIT 1) i \
         JOIN pg_attribute a ON a.attrelid = {table} AND a.attnum = ANY (i.columns) \
         ORDER BY array_position(i.columns, a.attnum)"
    );
    let rows = connection.rows(&query).await?;
    if rows.iter().any(|row| captured.hides(&row.text(0))) {
        return Ok(Vec::new());
    }
    Ok(rows.iter().map(|row| (row.text(0), row.text(1))).collect())
}

/// The value of an expression.
pub(crate) async fn number<N: FromStr>(connection: &mut Connection, expression: &str) -> Result<N, PgError> {
    let rows = connection.rows(&format!("SELECT {expression}")).await?;
    let number = rows.first().and_then(|row| row.text(0).parse().ok());
    number.ok_or_else(|| PgError::Unsupported(format!("{expression} gives no number")))
}

/// Begins a transaction with `begin`, which must not read yet; returns the transactions that it sees.
///
/// A standby does not tell which transactions were open for a snapshot. But it shows commits in the order of its log,
/// so the position of its replay tells what is visible, if that has not moved meanwhile. If it never rests, the earlier
/// position counts: a change may then follow a snapshot that has it already, but none is missed.
pub(crate) async fn begin_view(connection: &mut Connection, begin: &str) -> Result<XidSnapshot, PgError> {
    let mut tries = 0;
    loop {
        let before = connection.rows(&format!("SELECT {REPLAYED}")).await?;
        let before: Option<u64> = before.first().and_then(|row| row.text(0).parse().ok());
        connection.run(begin).await?;
        let seen = connection.rows("SELECT pg_current_snapshot()").await?;
        let seen = seen.first().map(|row| row.text(0)).unwrap_or_default();
        let end = end_lsn(connection).await?;
        let visible = XidSnapshot::parse(&seen, end)
            .ok_or_else(|| PgError::Unsupported(format!("{seen} is no snapshot that is understood")))?;
        tries += 1;
        match before {
            None => return Ok(visible),
            Some(before) if before == end || tries == VIEW_TRIES => return Ok(visible.replayed_to(before)),
            Some(_) => connection.run("ROLLBACK").await?,
        }
    }
}

/// The end of the log, durable or not.
pub(crate) async fn end_lsn(connection: &mut Connection) -> Result<u64, PgError> {
    let end = format!("coalesce({REPLAYED}, pg_current_wal_insert_lsn() - '0/0'::pg_lsn)");
    number(connection, &end).await
}

/// A position before each change that a slot can still send.
pub(crate) async fn lsn_before_slot(connection: &mut Connection, slot: &str) -> Result<u64, PgError> {
    let restart = format!(
        "coalesce((SELECT restart_lsn - '0/0'::pg_lsn FROM pg_replication_slots WHERE slot_name = {}), 0)",
        literal(slot)
    );
    Ok(number::<u64>(connection, &restart).await?.saturating_sub(1))
}

/// A position before each change of the transactions that take their ids from now on. A standby cannot wait for the
/// others, so there it is before their changes too.
pub(crate) async fn lsn_before_new_writers(connection: &mut Connection, slot: &str) -> Result<u64, PgError> {
    match number::<u8>(connection, "pg_is_in_recovery()::int").await? {
        0 => Ok(end_lsn(connection).await?.saturating_sub(1)),
        _ => lsn_before_slot(connection, slot).await,
    }
}

/// How long the server lets a replication stay silent: `wal_sender_timeout`, in milliseconds.
pub(crate) async fn sender_timeout_ms(connection: &mut Connection) -> Result<u64, PgError> {
    number(
        connection,
        "setting FROM pg_settings WHERE name = 'wal_sender_timeout'",
    )
    .await
}

/// The end of the durable log, as far as a replication reads it.
pub(crate) async fn flushed_lsn(connection: &mut Connection) -> Result<u64, PgError> {
    let end = format!("coalesce({REPLAYED}, pg_current_wal_flush_lsn() - '0/0'::pg_lsn)");
    number(connection, &end).await
}

/// Takes an id for a transaction of its own. On a standby, there is none, and this is 0.
pub(crate) async fn next_xid(connection: &mut Connection) -> Result<u64, PgError> {
    number(
        connection,
        "CASE WHEN pg_is_in_recovery() THEN 0 ELSE txid_current() END",
    )
    .await
}

/// Asks the server which log it has.
pub(crate) async fn history(address: &Address) -> Result<WalHistory, PgError> {
    let end = |timeline: &str, lsn: &str| {
        let (high, low) = lsn.split_once('/')?;
        let lsn = (u64::from_str_radix(high, 16).ok()? << 32) | u64::from_str_radix(low, 16).ok()?;
        Some((timeline.parse::<u64>().ok()?, lsn))
    };
    let mut connection = Connection::open(address, true).await?;
    let row = connection.rows("IDENTIFY_SYSTEM").await?.pop();
    let found = row.and_then(|row| Some((row.text(0), end(&row.text(1), &row.text(2))?)));
    let (system, (timeline, lsn)) =
        found.ok_or_else(|| PgError::Unsupported("IDENTIFY_SYSTEM names no timeline".to_owned()))?;
    let mut ends = BTreeMap::from([(timeline, lsn)]);
    if timeline > 1 {
        let files = match connection.rows(&format!("TIMELINE_HISTORY {timeline}")).await {
            // A server from a backup may lack the file. No earlier timeline can be continued then.
            Err(PgError::Server(_)) => Vec::new(),
            files => files?,
        };
        // Each line has a timeline, its end, and a reason.
        let text: String = files.iter().map(|file| file.text(1)).collect();
        let lines = text.lines().map(str::split_whitespace);
        ends.extend(lines.filter_map(|mut words| end(words.next()?, words.next()?)));
    }
    Ok(WalHistory {
        lineage: WalIdentity { system, timeline },
        ends,
    })
}

/// The publication together with its inserts publication, restricted to these tables.
pub(crate) async fn publication(
    connection: &mut Connection,
    name: &str,
    tables: &[(u32, TableId)],
) -> Result<Option<Publication>, PgError> {
    let query = format!(
        "SELECT p.oid, t.relid, r.oid, p.pubname = {0}, obj_description(p.oid, 'pg_publication') = {2}, p.puballtables, \
         p.pubupdate AND p.pubdelete, p.pubtruncate, to_jsonb(r) ->> 'prattrs', \
         regexp_replace(to_jsonb(r) ->> 'prqual', ':(location|list_start|list_end) -?[0-9]+', '', 'g'), \
         (SELECT relispartition FROM pg_class WHERE oid = t.relid) FROM pg_publication p LEFT JOIN pg_get_publication_tables(p.pubname::text) t ON true \
         LEFT JOIN pg_publication_rel r ON r.prpubid = p.oid AND r.prrelid = t.relid WHERE p.pubname IN ({0}, {1})",
        literal(name),
        literal(&inserts_name(name)),
        literal(COMMENT)
    );
    let all = connection.rows(&query).await?;
    let (rows, mut inserts): (Vec<_>, Vec<_>) = all.into_iter().partition(|row| row.text(3) == "t");
    let is_own = |row: &crate::postgres::Row| row.text(4) == "t";
    inserts.retain(|row| is_own(row) && rows.first().is_some_and(is_own));
    let inserts_for_all = inserts.first().filter(|row| row.text(5) == "t");
    // The user may have added updates and deletions to it.
    let has_all_inserts = inserts_for_all.is_some_and(|row| row.text(6) != "t");
    let is_for_all_tables =
        rows.first().is_some_and(|row| row.text(5) == "t") || (inserts_for_all.is_some() && !has_all_inserts);
    let id = |row: &crate::postgres::Row, at| row.text(at).parse().unwrap_or(0);
    let wanted: BTreeSet<u32> = tables.iter().map(|(id, _)| *id).collect();
    let members_of = |rows: &[crate::postgres::Row]| -> BTreeMap<u32, u32> {
        let members = rows.iter().map(|row| (id(row, 1), id(row, 2)));
        members.filter(|(table, _)| wanted.contains(table)).collect_map()
    };
    let (mut listed, mut members) = (members_of(&rows), members_of(&inserts));
    // A partition is not captured if one of the two sends its changes under the name of its table.
    listed.retain(|table, _| inserts_for_all.is_none() || members.contains_key(table));
    let inserts_only = members
        .keys()
        .filter(|table| !is_for_all_tables && !listed.contains_key(table))
        .copied()
        .collect();
    members.append(&mut listed);
    let names = tables.iter().filter(|(id, _)| members.contains_key(id));
    let names = names
        .map(|(id, table)| (*id, digest(&table.plain())))
        .collect_map();
    let newest = format!(
        "SELECT oid FROM pg_class WHERE relkind IN ('r', 'p') AND relpersistence <> 't' AND oid >= {FIRST_USER_ID} \
         ORDER BY oid DESC LIMIT {}",
        members.len() + OTHERS_MAX
    );
    let newest = connection.rows(&newest).await?;
    let others = newest.iter().map(|row| id(row, 0));
    let others = others.filter(|table| !members.contains_key(table));
    let others = others.take(OTHERS_MAX).collect();
    // Unlike `pg_partition_tree`, this waits for no lock.
    let ancestors = format!(
        "SELECT c.oid, a::oid FROM pg_class c, pg_partition_ancestors(c.oid) a WHERE relispartition \
         AND relkind IN ('r', 'p') AND a::oid <> c.oid AND (SELECT pubviaroot FROM pg_publication WHERE pubname = {})",
        literal(name)
    );
    let ancestors = connection.rows(&ancestors).await?;
    let partitions = ancestors.iter().map(|row| (id(row, 0), id(row, 1)));
    let partitions: BTreeMap<u32, u32> = partitions
        .filter(|(_, table)| members.contains_key(table))
        .collect_map();
    let member_rows = || {
        rows.iter()
            .chain(&inserts)
            .filter(|row| members.contains_key(&id(row, 1)))
    };
    let restriction = |row: &crate::postgres::Row| {
        let [columns, rows] = [8, 9].map(|at| {
            Some(row.text(at))
                .filter(|text| !text.is_empty())
                .map_or(0, |text| digest(&text))
        });
        (columns != 0 || rows != 0).then(|| (id(row, 1), Restriction { columns, rows }))
    };
    let restrictions = Some(member_rows().filter_map(restriction).collect_map());
    let own_partitions = BTreeSet::from_iter(
        member_rows()
            .filter(|row| row.text(10) == "t")
            .map(|row| id(row, 1)),
    );
    let own_partitions = tables.iter().filter(|(id, _)| own_partitions.contains(id));
    let partition_names = own_partitions
        .take(PARTITION_NAMES_MAX)
        .map(|(id, table)| (*id, (table.schema.clone(), table.name.clone())))
        .collect_map();
    let version = Some(version(connection).await?);
    Ok(rows.first().map(|row| Publication {
        id: id(row, 0),
        inserts_id: inserts.first().map(|row| id(row, 0)),
        is_for_all_tables,
        has_all_inserts,
        inserts_only,
        restrictions,
        lacks_truncations: row.text(7) != "t",
        partition_names,
        version,
        tables: members,
        names,
        others,
        partitions: (partitions.len() <= PARTITIONS_MAX).then_some(partitions),
        ..Publication::default()
    }))
}

/// The condition for the rows that a table with a primary key had at its last rewrite; `None` if there was none. `SET LOGGED`
/// is one, as are `TRUNCATE` and some migrations. Each builds the key's index again.
pub(crate) async fn rewritten_rows(connection: &mut Connection, id: u32) -> Result<Option<String>, PgError> {
    let query = format!(
        "SELECT x.xmin, x.cmin FROM pg_class c JOIN pg_index ON indrelid = c.oid AND indisprimary \
         JOIN pg_class x ON x.oid = indexrelid WHERE c.oid = {id} AND c.relfilenode NOT IN (0, c.oid)"
    );
    Ok(connection.rows(&query).await?.first().map(|row| {
        let (xid, command) = (row.text(0), row.text(1));
        format!("age(xmin) > age('{xid}'::xid) OR xmin = '{xid}' AND cmin::text::bigint <= {command}")
    }))
}

/// Whether a publication has had a table's updates and deletions since the table was created.
pub(crate) async fn has_changes_from_creation(
    connection: &mut Connection,
    publication: Option<u32>,
    table: u32,
) -> Result<bool, PgError> {
    let count = format!(
        "count(*) FROM pg_publication p, pg_attribute a WHERE p.oid = {} AND puballtables AND pubupdate AND pubdelete \
         AND attrelid = {table} AND attname = 'ctid' AND age(p.xmin) > age(a.xmin)",
        publication.unwrap_or(0)
    );
    Ok(number::<u8>(connection, &count).await? != 0)
}

/// Whether a table has a primary key, or an index as its replica identity.
pub(crate) async fn has_key(connection: &mut Connection, table: u32) -> Result<bool, PgError> {
    let count =
        format!("count(*) FROM pg_index WHERE indrelid = {table} AND (indisprimary OR indisreplident)");
    Ok(number::<u8>(connection, &count).await? != 0)
}

/// The condition for the rows of a partition; `None` if it was created as a partition. `ATTACH PARTITION` updates the
/// catalog's row of each column, so that none is as old as that of the system column `ctid`.
pub(crate) async fn attached_rows(
    connection: &mut Connection,
    partition: u32,
) -> Result<Option<String>, PgError> {
    let query = format!(
        "SELECT coalesce(pg_get_partition_constraintdef(s.attrelid), 'true') FROM pg_attribute s \
         WHERE s.attrelid = {partition} AND s.attname = 'ctid' AND NOT EXISTS (SELECT FROM pg_attribute c \
         WHERE c.attrelid = s.attrelid AND c.attnum > 0 AND c.xmin = s.xmin AND c.cmin = s.cmin)"
    );
    Ok(connection.rows(&query).await?.first().map(|row| row.text(0)))
}

/// The transactions that the next queries see.
pub(crate) async fn visible(connection: &mut Connection) -> Result<XidSnapshot, PgError> {
    number::<String>(connection, "pg_current_snapshot()")
        .await
        .map(|seen| XidSnapshot::parse(&seen, u64::MAX).unwrap_or_default())
}

/// Checks that the log contains changes of rows.
///
/// # Errors
/// [`ConnectError::Config`] with the necessary setting.
pub(crate) async fn check_log(connection: &mut Connection) -> Result<(), ConnectError> {
    let rows = connection.rows("SHOW wal_level").await?;
    match rows.first().map(|row| row.text(0)) {
        Some(level) if level == "logical" => Ok(()),
        level => Err(ConnectError::Config(format!(
            "the server's wal_level is {}, and capturing changes needs logical: ALTER SYSTEM SET wal_level = logical, \
             and restart PostgreSQL",
            level.unwrap_or_default()
        ))),
    }
}

/// Finds the slot.
///
/// # Errors
/// [`ConnectError::Unavailable`] while another process uses it, [`ConnectError::Config`] if it is of another kind.
pub(crate) async fn find_slot(connection: &mut Connection, name: &str) -> Result<SlotState, ConnectError> {
    let rows = connection
        .rows(&format!(
            "SELECT plugin, database = current_database(), active_pid, wal_status, \
             confirmed_flush_lsn - '0/0'::pg_lsn, to_jsonb(s) ->> 'two_phase', \
             to_jsonb(s) ->> 'invalidation_reason' FROM pg_replication_slots s WHERE slot_name = {}",
            literal(name)
        ))
        .await?;
    let Some(row) = rows.first() else {
        return Ok(SlotState::Missing);
    };
    if row.text(0) != "pgoutput" || row.text(1) != "t" {
        return Err(ConnectError::Config(format!(
            "the replication slot {name} is of another database or another plugin ({}): choose another slot.name",
            row.text(0)
        )));
    }
    if row.text(5) == "true" {
        return Err(ConnectError::Config(format!(
            "the replication slot {name} was created with two_phase, so it sends transactions before they are committed: \
             choose another slot.name"
        )));
    }
    if !row.text(2).is_empty() {
        return Err(ConnectError::Unavailable(format!(
            "the replication slot {name} is in use by the server's process {}",
            row.text(2)
        )));
    }
    Ok(if row.text(3) == "lost" {
        SlotState::Lost(SlotLoss::parse(&row.text(6)))
    } else {
        SlotState::Ready(row.text(4).parse().unwrap_or(0))
    })
}

/// Creates the slot; returns the position from which PostgreSQL keeps every change.
///
/// # Errors
/// Those of the server.
pub(crate) async fn create_slot(
    connection: &mut Connection,
    name: &str,
    failover: bool,
) -> Result<u64, ConnectError> {
    const CAN_FAIL_OVER: &str =
        "current_setting('server_version_num')::int >= 170000 AND NOT pg_is_in_recovery()";
    let name = literal(name);
    let mut more = "";
    if failover {
        match number::<u8>(connection, &format!("({CAN_FAIL_OVER})::int")).await? {
            // Debezium also goes on with a plain slot.
            0 => tracing::warn!(
                "slot.failover has no effect on {name}: it needs a primary of PostgreSQL 17 or newer"
            ),
            _ => more = ", failover => true",
        }
    }
    let lsn = format!("(pg_create_logical_replication_slot({name}, 'pgoutput'{more})).lsn - '0/0'::pg_lsn");
    // The server waits for every open transaction to end, however long that takes.
    let usual = connection.set_response_timeout(None);
    let position = number(connection, &lsn).await;
    connection.set_response_timeout(usual);
    Ok(position?)
}

/// Drops the slot.
///
/// # Errors
/// Those of the server.
pub(crate) async fn drop_slot(connection: &mut Connection, name: &str) -> Result<(), ConnectError> {
    Ok(connection
        .run(&format!("SELECT pg_drop_replication_slot({})", literal(name)))
        .await?)
}

impl From<PgError> for QueryError {
    fn from(error: PgError) -> QueryError {
        match error.is_passing() {
            true => QueryError::Other(error.into()),
            false => QueryError::Refused(error.into()),
        }
    }
}

impl Session for Connection {
    async fn query(&mut self, sql: &str) -> Result<Vec<String>, QueryError> {
        let columns = self.start(sql).await?;
        Ok(columns.iter().map(|column| column.name.clone()).collect())
    }

    async fn row(&mut self) -> Result<Option<TextRow>, QueryError> {
        Ok(self.next().await?.map(|row| row.values().collect()))
    }

    async fn has_table(&mut self, name: &TableId) -> Result<bool, ConnectError> {
        let exists = format!("(to_regclass({}) IS NOT NULL)::int", literal(&name.quoted()));
        Ok(number::<u8>(self, &exists).await? != 0)
    }
}
