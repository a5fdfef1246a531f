//! Finds publications and tables that make a topic differ from its table, though no query fails. The user may have meant
//! them, so the task goes on, and its status has a warning.

use std::collections::{BTreeMap, BTreeSet};

use klamm_connect_runtime::connector::{DataWarning, TaskWarning};
use klamm_connect_runtime::topic_warnings::missed_changes;

use super::catalog::{self, id_array, inserts_name};
use super::gap::Publication;
use super::options::PostgresOptions;
use super::publication::{GENERATED_VERSION_MIN, IdentityFault, addition, identity_faults};
use crate::cdc::hiding::{HiddenAs, Hiding};
use crate::cdc::options::ExistingNames;
use crate::jdbc::{TableId, quoted};
use crate::postgres::{Connection, PgError, literal};

/// A status has no more warnings of one group than this.
const WARNINGS_MAX: usize = 10;

/// The warnings of one check.
pub(crate) struct Warnings {
    /// They concern the application, so they come first.
    pub rejected_updates: Vec<String>,
    pub others: Vec<TaskWarning>,
}

impl Warnings {
    pub(crate) fn all(&self) -> impl Iterator<Item = TaskWarning> {
        let rejected = self.rejected_updates.iter().cloned();
        let rejected = rejected.map(|text| DataWarning::RejectedUpdates.with_text(text));
        rejected.chain(self.others.iter().cloned())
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
    warnings.extend(
        of_lists(options, connection, tables)
            .await?
            .into_iter()
            .map(TaskWarning::from),
    );
    if options.common.streams_changes {
        let faults = identity_faults(connection, &options.publication).await?;
        rejected_updates = of_rejected_updates(options, connection, &faults).await?;
        warnings.extend(of_mode(options, publication, &faults).map(TaskWarning::from));
        warnings.extend(of_identities(options, publication, tables, &faults));
        let left_out = of_publication(options, connection, publication, tables, &faults).await?;
        warnings.extend(left_out.into_iter().map(TaskWarning::from));
        warnings.extend(
            of_generated_columns(options, connection, publication, tables)
                .await?
                .map(TaskWarning::from),
        );
    }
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
) -> Vec<TaskWarning> {
    let names = |ids: &BTreeSet<u32>| {
        let meant = tables.iter().filter(|(id, _)| ids.contains(id));
        Some(Vec::from_iter(meant.map(|(_, table)| table.plain())).join(", "))
            .filter(|names| !names.is_empty())
    };
    let mut warnings = Vec::new();
    let placeholders = tables.iter().filter_map(|(id, table)| {
        let column = publication.placeholders.get(id)?;
        Some(format!(
            "an update of {} has a placeholder for the unchanged large value in {column}",
            table.plain()
        ))
    });
    let placeholders = Vec::from_iter(placeholders).join("; ");
    if !placeholders.is_empty() {
        warnings.push(DataWarning::Placeholder.with_text(format!(
            "{placeholders:.2000}. The role may not read the row, the table has no key, or post.processors leaves the column \
             out. Correct that, or give the table REPLICA IDENTITY FULL. Then send execute-snapshot"
        )));
    }
    warnings.extend(names(&publication.outdated).map(|names| {
        missed_changes(&format!(
            "{names:.500}: a migration may have changed its old rows, and it has no key, or the settings \
             allow no snapshot of it. Send execute-snapshot, or accept that: {}",
            options.common.repair_request
        ))
    }));
    warnings.extend(names(&publication.incomplete).map(|names| {
        missed_changes(&format!(
            "{names:.500}, as only inserts were published for a while. Deleted rows stay in the topics. \
             To accept that: {}",
            options.common.repair_request
        ))
    }));
    warnings
}

/// The warnings about the entries of the settings' lists that match nothing.
async fn of_lists(
    options: &PostgresOptions,
    connection: &mut Connection,
    tables: &[(u32, TableId)],
) -> Result<Vec<String>, PgError> {
    let common = &options.common;
    let mut names = ExistingNames {
        containers: catalog::schema_names(connection).await?,
        captured: tables.iter().map(|(_, table)| table.plain()).collect(),
        ..ExistingNames::default()
    };
    for (name, has_partitions) in catalog::table_names(connection).await? {
        // A table and its partitions may be captured under each other's names.
        names.captured.extend(has_partitions.then(|| name.clone()));
        names.tables.push(name);
    }
    if common.lists_columns() {
        let ids = Vec::from_iter(tables.iter().map(|(id, _)| *id));
        let families = catalog::families(connection, &ids).await?;
        for (id, columns) in catalog::columns(connection, &options.publication, &ids).await? {
            for table in families.get(&id).iter().flat_map(|family| &family.names) {
                let live = columns.iter().filter_map(|column| column.name.as_ref());
                names
                    .columns
                    .extend(live.map(|column| format!("{table}.{column}")));
            }
        }
    }
    let advice = "A pattern has to match a whole name, such as SCHEMA.TABLE, and no view or UNLOGGED table is captured";
    Ok(common.unmatched_names(&names, advice))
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
        id_array(faults.keys())
    );
    let rows = connection.rows(&query).await?;
    let warnings = rows.iter().filter_map(|row| {
        let (fault, name) = (faults.get(&row.text(0).parse().ok()?)?, row.text(1));
        Some(format!(
            "PostgreSQL rejects UPDATE and DELETE on {} because of the publication {name}: {}",
            fault.table,
            fault.describe(&name)
        ))
    });
    let mut warnings = Vec::from_iter(warnings.take(WARNINGS_MAX));
    if rows.len() > WARNINGS_MAX {
        warnings.push(format!(
            "PostgreSQL rejects UPDATE and DELETE on {} more tables",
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
) -> Vec<TaskWarning> {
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
        let fault_text = fault.describe(name);
        if publication.inserts_only.contains(id) {
            match (options.captures_only_inserts(), fault.is_updated) {
                (true, _) => None,
                (false, true) => Some(missed_changes(&format!(
                    "{table}, of which only inserts are captured: {fault_text}"
                ))),
                (false, false) => {
                    Some(format!("only inserts into {table} are captured: {fault_text}").into())
                }
            }
        } else if !publication.tables.contains_key(id)
            && (options.is_filtered || !options.common.filters.is_all())
        {
            Some(missed_changes(&format!(
                "{table}, and inserts too: it is not published, as PostgreSQL would then reject UPDATE \
                 and DELETE: {fault_text}. If the application only inserts into it, run {addition}"
            )))
        } else {
            None
        }
    };
    faulty
        .into_iter()
        .filter_map(warning)
        .take(WARNINGS_MAX)
        .collect()
}

/// The warning about generated columns that records lack, though no setting excludes them.
async fn of_generated_columns(
    options: &PostgresOptions,
    connection: &mut Connection,
    publication: &Publication,
    tables: &[(u32, TableId)],
) -> Result<Option<String>, PgError> {
    let query = format!(
        "SELECT attrelid, attname FROM pg_attribute WHERE attnum > 0 AND NOT attisdropped AND attrelid = ANY ({}) \
         AND attgenerated <> '' AND EXISTS (SELECT FROM pg_publication p WHERE oid = {id} \
          AND (attgenerated <> 's' OR to_jsonb(p) ->> 'pubgencols' IS DISTINCT FROM 's')) \
         AND NOT EXISTS (SELECT FROM pg_publication_rel r WHERE prpubid = {id} AND prrelid = attrelid \
          AND jsonb_typeof(to_jsonb(r) -> 'prattrs') = 'array') ORDER BY attrelid, attnum",
        id_array(publication.tables.keys()),
        id = publication.id
    );
    let rules = &options.common.hiding;
    let is_excluded = |reason: HiddenAs| rules.hiding(&reason) == Some(Hiding::Excluded);
    let names = BTreeMap::from_iter(tables.iter().map(|(id, table)| (id.to_string(), table.plain())));
    let rows = connection.rows(&query).await?;
    let generated = Vec::from_iter(rows.iter().filter_map(|row| {
        let table = names.get(&row.text(0))?;
        let reason = rules.resolve(std::slice::from_ref(table), &row.text(1), None);
        (!reason.is_some_and(is_excluded)).then(|| format!("{table}.{}", row.text(1)))
    }));
    let remedy = if publication.version >= Some(GENERATED_VERSION_MIN) {
        "A publication with publish_generated_columns = stored has the STORED ones. Add the others"
    } else {
        "PostgreSQL publishes them only from version 18 on. Add them"
    };
    Ok((!generated.is_empty()).then(|| {
        format!(
            "records lack the generated columns {:.2000}. {remedy} to column.exclude.list",
            generated.join(", ")
        )
    }))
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

/// The query for problems. Each row has a table, the kind of problem, and the names that it concerns.
fn query(publication: u32) -> String {
    let columns =
        "SELECT json_agg(attname ORDER BY attnum) FROM pg_attribute WHERE attnum > 0 AND NOT attisdropped";
    let operations = ["insert", "update", "delete", "truncate"]
        .map(|operation| format!("CASE WHEN NOT pub{operation} THEN {} END", literal(operation)))
        .join(", ");
    format!(
        "SELECT 0::oid, 'operations', to_json(array_remove(ARRAY[{operations}], NULL)) \
         FROM pg_publication WHERE oid = {publication} \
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
fn of_table(options: &PostgresOptions, table: &TableId, kind: &str, columns: Vec<String>) -> Option<String> {
    let name = table.plain();
    let has_own_key = columns
        .iter()
        .any(|column| options.common.key_position(&format!("{name}.{column}")).is_some());
    match kind {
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
