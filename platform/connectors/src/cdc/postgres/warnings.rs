//! Finds publications and tables that make a topic differ from its table, though no query fails. The user may have meant
//! them, so the task goes on, and its status has a warning.

use std::collections::{BTreeMap, BTreeSet};

use klamm_connect_runtime::topic_warnings::{LACKS_CHANGES, PLACEHOLDER, REJECTS_UPDATES};

use super::gap::Publication;
use super::options::PostgresOptions;
use super::pgoutput::RelationColumn;
use super::post_processors;
use super::publication::{GENERATED_VERSION_MIN, IdentityFault, addition, identity_faults, inserts_name};
use super::server::{self, ColumnSelection};
use crate::jdbc::{TableId, quoted};
use crate::postgres::{Connection, PgError, literal};

/// A status has no more warnings of one group than this.
const WARNINGS_MAX: usize = 10;

/// The warnings of one check.
pub(crate) struct Warnings {
    /// They concern the application, so they come first.
    pub rejected_updates: Vec<String>,
    others: Vec<String>,
}

impl Warnings {
    pub(crate) fn all(&self) -> impl Iterator<Item = String> {
        self.rejected_updates.iter().chain(&self.others).cloned()
    }
}

/// Returns a warning for each problem, with its remedy. `tables` are the captured tables.
pub(crate) async fn find(
    options: &PostgresOptions,
    connection: &mut Connection,
    publication: &Publication,
    tables: &[(u32, TableId)],
) -> Result<Warnings, PgError> {
    let mut rejected_updates = Vec::new();
    let mut warnings = of_past_changes(options, publication, tables);
    warnings.extend(of_missing_tables(options, connection, tables).await?);
    if options.common.streams_changes {
        let faults = identity_faults(connection, &options.publication).await?;
        rejected_updates = of_rejected_updates(options, connection, &faults).await?;
        warnings.extend(of_mode(options, publication, &faults));
        warnings.extend(of_identities(options, publication, tables, &faults));
        warnings.extend(of_publication(options, connection, publication, tables, &faults).await?);
    }
    let is_captured = |id: &u32| !options.common.streams_changes || publication.tables.contains_key(id);
    let mut captured = BTreeMap::new();
    captured.extend(
        tables
            .iter()
            .filter(|(id, _)| is_captured(id))
            .map(|(id, table)| (*id, table)),
    );
    warnings.extend(of_columns(options, connection, publication, &captured).await?);
    Ok(Warnings {
        rejected_updates,
        others: warnings,
    })
}

/// The warnings about records that are in the topics already, or that they lack.
fn of_past_changes(
    options: &PostgresOptions,
    publication: &Publication,
    tables: &[(u32, TableId)],
) -> Vec<String> {
    let names = |ids: &BTreeSet<u32>| {
        let meant = tables.iter().filter(|(id, _)| ids.contains(id));
        Some(Vec::from_iter(meant.map(|(_, table)| table.plain())).join(", "))
            .filter(|names| !names.is_empty())
    };
    let mut warnings = Vec::new();
    let placeholders = tables.iter().filter_map(|(id, table)| {
        let column = publication.placeholders.get(id)?;
        Some(format!(
            "an update of {} {PLACEHOLDER} in {column}",
            table.plain()
        ))
    });
    let placeholders = Vec::from_iter(placeholders).join("; ");
    if !placeholders.is_empty() {
        let remedy = match options.processors.is_empty() {
            true => format!(
                "Set post.processors=reselect and post.processors.reselect.type={}, or give the table REPLICA IDENTITY FULL",
                post_processors::CLASS
            ),
            false => "The row was gone when it was to be read again, the role may not read it, or the processor leaves \
                 the column out. With REPLICA IDENTITY FULL, a table's updates have all values"
                .to_owned(),
        };
        warnings.push(format!(
            "{placeholders:.2000}. Queries and most sinks take it for the value. {remedy}. Then send execute-snapshot"
        ));
    }
    warnings.extend(names(&publication.rewritten).map(|names| {
        format!("ALTER TABLE has rewritten {names:.500}. If that has changed values, the topics lack them: send execute-snapshot")
    }));
    warnings.extend(names(&publication.altered).map(|names| {
        format!(
            "ALTER TABLE has renamed, replaced or filled a column of {names:.500}. The topics lack its values in the old rows: \
             send execute-snapshot"
        )
    }));
    warnings.extend(names(&publication.uncopied).map(|names| {
        format!(
            "the first rows are missing, and {LACKS_CHANGES} for {names:.500}: a new table of that size cannot be copied \
             without a key. Give it a primary key, and send execute-snapshot. Then end this warning: {}",
            options.common.repair_request
        )
    }));
    warnings.extend(names(&publication.incomplete).map(|names| {
        format!(
            "{LACKS_CHANGES} for {names:.500}, as only inserts were published for a while. Deleted rows stay in the topics. \
             To accept that: {}",
            options.common.repair_request
        )
    }));
    warnings
}

/// The warning about the patterns of `table.include.list` that match no table.
async fn of_missing_tables(
    options: &PostgresOptions,
    connection: &mut Connection,
    tables: &[(u32, TableId)],
) -> Result<Option<String>, PgError> {
    let filters = &options.common.filters;
    let mut names = Vec::from_iter(tables.iter().map(|(_, table)| table.plain()));
    if !filters.unmatched(&names).is_empty() {
        // These may be captured under each other's names.
        let query = "SELECT nspname || '.' || relname FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace \
             WHERE relkind = 'p' OR relkind = 'r' AND relispartition";
        names.extend(connection.rows(query).await?.iter().map(|row| row.text(0)));
    }
    let unmatched = filters.unmatched(&names).join(", ");
    Ok((!unmatched.is_empty()).then(|| {
        format!(
            "table.include.list: {unmatched:.500} matches no table that can be captured. A pattern has to match the whole \
             of SCHEMA.TABLE, and no view or UNLOGGED table counts"
        )
    }))
}

/// The warnings about tables, captured or not, whose updates PostgreSQL rejects because of the connector's publications.
pub(crate) async fn of_rejected_updates(
    options: &PostgresOptions,
    connection: &mut Connection,
    faults: &BTreeMap<u32, IdentityFault>,
) -> Result<Vec<String>, PgError> {
    if faults.is_empty() {
        return Ok(Vec::new());
    }
    let query = format!(
        "SELECT t.relid, min(pubname::text) FROM pg_publication p, pg_get_publication_tables(p.pubname::text) t \
         WHERE pubname IN ({}, {}) AND (pubupdate OR pubdelete) AND t.relid = ANY ({}) GROUP BY 1 ORDER BY 1 DESC",
        literal(&options.publication),
        literal(&inserts_name(&options.publication)),
        server::id_array(faults.keys())
    );
    let rows = connection.rows(&query).await?;
    let warnings = rows.iter().filter_map(|row| {
        let (fault, name) = (faults.get(&row.text(0).parse().ok()?)?, row.text(1));
        Some(format!(
            "{REJECTS_UPDATES} {} because of the publication {name}: {}",
            fault.table,
            fault.describe(&name)
        ))
    });
    let mut warnings = Vec::from_iter(warnings.take(WARNINGS_MAX));
    if rows.len() > WARNINGS_MAX {
        warnings.push(format!(
            "{REJECTS_UPDATES} {} more tables",
            rows.len() - WARNINGS_MAX
        ));
    }
    Ok(warnings)
}

/// The warning that `all_tables` has given a pair of publications.
fn of_mode(
    options: &PostgresOptions,
    publication: &Publication,
    faults: &BTreeMap<u32, IdentityFault>,
) -> Option<String> {
    if !options.is_for_all_tables || !options.manages(publication) || publication.has_all_inserts {
        return None;
    }
    let example = faults
        .values()
        .next()
        .map(|fault| format!(", such as {}", fault.table));
    Some(format!(
        "publication.autocreate.mode=all_tables works as filtered, so a new table begins with a snapshot. The publication \
         lists its tables, since FOR ALL TABLES breaks the updates of a table without a replica identity{}. Setting \
         filtered ends this warning",
        example.unwrap_or_default()
    ))
}

/// The warnings about tables whose updates and deletions cannot be published.
fn of_identities(
    options: &PostgresOptions,
    publication: &Publication,
    tables: &[(u32, TableId)],
    faults: &BTreeMap<u32, IdentityFault>,
) -> Vec<String> {
    let name = &options.publication;
    let mut faulty = Vec::from_iter(
        tables
            .iter()
            .filter_map(|(id, table)| Some((id, table, faults.get(id)?))),
    );
    faulty.sort_by_key(|(_, _, fault)| !fault.is_updated);
    let warning = |(id, table, fault): (&u32, &TableId, &IdentityFault)| {
        let addition = addition(name, &[table]);
        let table = table.plain();
        let effect = if publication.inserts_only.contains(id) {
            match (options.captures_only_inserts(), fault.is_updated) {
                (true, _) => return None,
                (false, true) => format!("{LACKS_CHANGES} for {table}, of which only inserts are captured"),
                (false, false) => format!("only inserts into {table} are captured"),
            }
        } else if publication.tables.contains_key(id) {
            return None;
        } else if options.is_filtered || !options.common.filters.is_all() {
            return Some(format!(
                "{LACKS_CHANGES} for {table}, and inserts too: it is not published, as PostgreSQL would then reject UPDATE \
                 and DELETE: {}. If the application only inserts into it, run {addition}",
                fault.describe(name)
            ));
        } else {
            return None;
        };
        Some(format!("{effect}: {}", fault.describe(name)))
    };
    faulty
        .into_iter()
        .filter_map(warning)
        .take(WARNINGS_MAX)
        .collect()
}

/// The warnings about columns that records lack, though no setting excludes them.
async fn of_columns(
    options: &PostgresOptions,
    connection: &mut Connection,
    publication: &Publication,
    tables: &BTreeMap<u32, &TableId>,
) -> Result<Vec<String>, PgError> {
    let columns = format!(
        "pg_attribute WHERE attnum > 0 AND NOT attisdropped AND attrelid = ANY ({})",
        server::id_array(tables.keys())
    );
    // One column of each type shows which types are known.
    let types = connection
        .rows(&format!("SELECT DISTINCT atttypid FROM {columns}"))
        .await?;
    let types = Vec::from_iter(types.iter().map(|row| RelationColumn {
        identifies: false,
        name: row.text(0),
        type_oid: row.text(0).parse().unwrap_or(0),
        modifier: -1,
    }));
    let samples = server::columns(
        connection,
        0,
        &options.publication,
        ColumnSelection::Logged(&types),
    )
    .await?;
    let mapping = &options.common.naming.mapping;
    let unknown = samples
        .listed
        .iter()
        .filter(|column| mapping.field(column).is_none());
    let query = format!(
        "SELECT attrelid, attname, atttypid = ANY ('{{{unknown}}}'::oid[]) FROM {columns} \
         AND (atttypid = ANY ('{{{unknown}}}'::oid[]) OR attgenerated <> '' \
          AND EXISTS (SELECT FROM pg_publication p WHERE oid = {id} \
           AND (attgenerated <> 's' OR to_jsonb(p) ->> 'pubgencols' IS DISTINCT FROM 's')) \
          AND NOT EXISTS (SELECT FROM pg_publication_rel r WHERE prpubid = {id} AND prrelid = attrelid \
           AND to_jsonb(r) -> 'prattrs' @> to_jsonb(attnum))) ORDER BY attrelid, attnum",
        unknown = Vec::from_iter(unknown.map(|column| column.name.as_str())).join(","),
        id = publication.id
    );
    let (mut unknown, mut generated) = (Vec::new(), Vec::new());
    for row in connection.rows(&query).await? {
        let (table, column) = (tables.get(&row.text(0).parse().unwrap_or(0)), row.text(1));
        if let Some(table) =
            table.filter(|table| options.common.filters.column(&table.schema, &table.name, &column))
        {
            let list = if row.text(2) == "t" {
                &mut unknown
            } else {
                &mut generated
            };
            list.push(format!("{}.{column}", table.plain()));
        }
    }
    let mut warnings = Vec::new();
    if !unknown.is_empty() {
        warnings.push(format!(
            "the records leave out the columns {:.2000}, whose types are unknown. Set include.unknown.datatypes=true, or \
             add them to column.exclude.list",
            unknown.join(", ")
        ));
    }
    if !generated.is_empty() {
        let remedy = match publication.version >= Some(GENERATED_VERSION_MIN) {
            true => {
                "A publication with publish_generated_columns = stored has the STORED ones. Add the others"
            }
            false => "PostgreSQL publishes them only from version 18 on. Add them",
        };
        warnings.push(format!(
            "changes lack the generated columns {:.2000}. {remedy} to column.exclude.list",
            generated.join(", ")
        ));
    }
    Ok(warnings)
}

/// The warnings about what a publication leaves out, and about keys.
async fn of_publication(
    options: &PostgresOptions,
    connection: &mut Connection,
    publication: &Publication,
    tables: &[(u32, TableId)],
    faults: &BTreeMap<u32, IdentityFault>,
) -> Result<Vec<String>, PgError> {
    let mut warnings = Vec::new();
    for row in connection.rows(&query(publication.id)).await? {
        let (id, kind) = (row.text(0).parse().unwrap_or(0), row.text(1));
        let names: Vec<String> = serde_json::from_str(&row.text(2)).unwrap_or_default();
        if kind == "operations" {
            warnings.extend(of_operations(options, names));
        } else if publication.tables.contains_key(&id)
            && let Some((_, table)) = tables.iter().find(|(other, _)| *other == id)
        {
            warnings.extend(of_table(options, table, &kind, names));
        }
    }
    // Without lists, the publication chooses the tables.
    let unpublished = tables
        .iter()
        .filter(|(id, _)| !publication.tables.contains_key(id) && !faults.contains_key(id))
        .filter(|_| !options.common.filters.is_all() && !options.manages(publication));
    for (_, table) in unpublished.take(WARNINGS_MAX) {
        let addition = addition(&options.publication, &[table]);
        warnings.push(format!(
            "{} is not published, so it is not captured. Run {addition}",
            table.plain()
        ));
    }
    warnings.truncate(WARNINGS_MAX);
    Ok(warnings)
}

/// The query for problems. Each row has a table, the kind of problem, and the names that it concerns. It reads through
/// JSON, since PostgreSQL 13 and 14 have neither row filters nor column lists.
fn query(publication: u32) -> String {
    let columns =
        "SELECT json_agg(attname ORDER BY attnum) FROM pg_attribute WHERE attnum > 0 AND NOT attisdropped";
    let operations = ["insert", "update", "delete", "truncate"]
        .map(|operation| format!("CASE WHEN NOT pub{operation} THEN {} END", literal(operation)))
        .join(", ");
    format!(
        "WITH r AS (SELECT prrelid, to_jsonb(r) AS fields FROM pg_publication_rel r WHERE prpubid = {publication}) \
         SELECT 0::oid, 'operations', to_json(array_remove(ARRAY[{operations}], NULL)) \
         FROM pg_publication WHERE oid = {publication} \
         UNION ALL SELECT prrelid, 'rows', NULL FROM r WHERE fields ->> 'prqual' IS NOT NULL \
         UNION ALL SELECT prrelid, 'columns', ({columns} AND attrelid = prrelid AND attgenerated = '' \
          AND NOT fields -> 'prattrs' @> to_jsonb(attnum)) FROM r WHERE jsonb_typeof(fields -> 'prattrs') = 'array' \
         UNION ALL SELECT i.indrelid, 'identity', ({columns} AND attrelid = i.indrelid AND attnum = ANY (i.indkey)) \
          FROM pg_index i JOIN pg_index k ON k.indrelid = i.indrelid AND k.indisprimary WHERE i.indisreplident \
          AND NOT (k.indkey::int2[])[0:k.indnkeyatts - 1] <@ (i.indkey::int2[])[0:i.indnkeyatts - 1] \
         UNION ALL SELECT indrelid, 'deferrable', ({columns} AND attrelid = indrelid AND NOT attnum = ANY (indkey)) \
          FROM pg_index JOIN pg_class c ON c.oid = indrelid WHERE indisprimary AND NOT indimmediate AND relreplident = 'f' \
         ORDER BY 1, 2"
    )
}

fn of_operations(options: &PostgresOptions, mut left_out: Vec<String>) -> Option<String> {
    let letter = |operation: &str| match operation {
        "insert" => "c",
        "update" => "u",
        "delete" => "d",
        _ => "t",
    };
    left_out.retain(|operation| !options.common.naming.skips(letter(operation)));
    (!left_out.is_empty()).then(|| {
        format!(
            "the publication {} does not publish {}, so the topics lack these changes. Run ALTER PUBLICATION {} SET \
             (publish = 'insert, update, delete, truncate'), or list them in skipped.operations",
            options.publication,
            left_out.join(", "),
            quoted(&options.publication)
        )
    })
}

/// `None` if the connector's settings allow for it.
fn of_table(
    options: &PostgresOptions,
    table: &TableId,
    kind: &str,
    mut columns: Vec<String>,
) -> Option<String> {
    let name = table.plain();
    let is_copied = options.common.has_snapshot
        && options.common.is_in_snapshot(table)
        && !options.common.selects.contains_key(&name);
    let has_own_key = columns
        .iter()
        .any(|column| options.common.key_position(&format!("{name}.{column}")).is_some());
    match kind {
        "rows" if is_copied => Some(format!(
            "the publication filters the rows of {name}, but a snapshot has all of them, and those outside the filter get \
             no changes. Put the same condition into snapshot.select.statement.overrides"
        )),
        "columns" if is_copied => {
            columns.retain(|column| options.common.filters.column(&table.schema, &table.name, column));
            (!columns.is_empty()).then(|| {
                format!(
                    "the publication leaves out {} of {name}, but a snapshot has all columns. Add them to \
                     column.exclude.list",
                    columns.join(", ")
                )
            })
        }
        "identity" if !has_own_key => Some(format!(
            "the replica identity of {name} lacks its primary key, so deletions have a wrong key. Run ALTER TABLE {} \
             REPLICA IDENTITY DEFAULT, or name {} in message.key.columns",
            table.quoted(),
            columns.join(", ")
        )),
        "deferrable" if !has_own_key => Some(format!(
            "the primary key of {name} is DEFERRABLE. If a row takes the key of another before that has given it up, the \
             topic ends with a deletion for the key. After such a statement, run an incremental snapshot"
        )),
        _ => None,
    }
}
