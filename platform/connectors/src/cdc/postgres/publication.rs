//! Creates and extends the publication. The connector uses the one that exists. Otherwise it creates one as
//! `publication.autocreate.mode` says, but never one that makes an existing table's updates fail.
//!
//! PostgreSQL rejects `UPDATE` and `DELETE` on a table that is published for them without a usable replica identity. So
//! `all_tables` gives `FOR ALL TABLES` only if every table has one. Otherwise, and with `filtered`, the connector
//! creates a pair. The *main* publication lists the captured tables that have an identity. The *inserts* publication
//! lists the others, and has only inserts and truncations. Release 0.5.0 created that one for all tables.

use std::collections::{BTreeMap, BTreeSet};

use klamm_connect_runtime::ConnectError;

use super::catalog::{FIRST_USER_ID, id_array, inserts_name};
use super::gap::Publication;
use super::locks::{self, Outcome};
use super::options::PostgresOptions;
use super::server;
use crate::jdbc::{TableId, quoted};
use crate::postgres::{Connection, PgError, literal};

/// The comment on both publications of a pair. The connector removes tables only from a publication that has it.
pub(crate) const COMMENT: &str = "Managed by Klamm";

/// A statement locks each of its tables, and the server has room for a few thousand locks.
const TABLES_PER_TRANSACTION: usize = 500;

/// The first `server_version_num` that can publish generated columns, and that checks replica identities for them.
pub(crate) const GENERATED_VERSION_MIN: u32 = 180_000;

/// Why PostgreSQL would reject a table's updates and deletions if they were published.
#[derive(Clone, Debug, Default)]
pub(crate) struct IdentityFault {
    /// The quoted name of the table, or of its partition with the fault.
    pub table: String,
    /// The generated column that the identity has and the publication lacks; `None` if there is no identity.
    pub generated: Option<String>,
    pub is_virtual: bool,
    /// Whether the server's statistics have counted an update or a deletion.
    pub is_updated: bool,
}

impl IdentityFault {
    /// The cause and the statement that removes it.
    pub(crate) fn describe(&self, publication: &str) -> String {
        let table = &self.table;
        match &self.generated {
            None => format!(
                "{table} has no replica identity. Give it a primary key that is not DEFERRABLE, or run ALTER TABLE {table} \
                 REPLICA IDENTITY FULL"
            ),
            Some(column) if self.is_virtual => format!(
                "the replica identity of {table} has the virtual column {column}, which cannot be published. Give the \
                 table a primary key, and run ALTER TABLE {table} REPLICA IDENTITY DEFAULT"
            ),
            Some(column) => format!(
                "the replica identity of {table} has the generated column {column}. Run ALTER PUBLICATION {} SET \
                 (publish_generated_columns = stored)",
                quoted(publication)
            ),
        }
    }
}

/// The faults of all tables under a publication, or under the one that the connector would create. A partitioned table
/// has those of its partitions.
pub(crate) async fn identity_faults(
    connection: &mut Connection,
    publication: &str,
) -> Result<BTreeMap<u32, IdentityFault>, PgError> {
    // By way of JSON, since older versions have neither `pubgencols` nor `prattrs`.
    let query = format!(
        "WITH p AS (SELECT oid, pubupdate OR pubdelete AS checks, to_jsonb(p) ->> 'pubgencols' = 's' AS has_stored \
          FROM pg_publication p WHERE pubname = {}) \
         SELECT t.id, format('%I.%I', nspname, relname), g.attname, g.attgenerated = 'v', \
          pg_stat_get_tuples_updated(c.oid) + pg_stat_get_tuples_deleted(c.oid) > 0 \
         FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace \
         LEFT JOIN pg_index i ON indrelid = c.oid AND indisvalid AND indimmediate \
          AND CASE relreplident WHEN 'd' THEN indisprimary WHEN 'i' THEN indisreplident END \
         LEFT JOIN LATERAL (SELECT attname, attgenerated FROM pg_attribute \
          WHERE current_setting('server_version_num')::int >= {GENERATED_VERSION_MIN} AND attrelid = c.oid \
          AND NOT attisdropped AND (relreplident = 'f' OR attnum = ANY ((indkey::int2[])[0:indnkeyatts - 1])) \
          AND (attgenerated = 'v' OR attgenerated = 's' AND NOT coalesce((SELECT has_stored FROM p), true) \
           AND NOT EXISTS (SELECT FROM pg_publication_rel r, p WHERE prpubid = p.oid AND prrelid = c.oid \
            AND to_jsonb(r) -> 'prattrs' @> to_jsonb(attnum))) ORDER BY attgenerated DESC, attnum LIMIT 1) g ON true \
         CROSS JOIN LATERAL (SELECT c.oid AS id UNION SELECT a::oid FROM pg_partition_ancestors(c.oid) a) t \
         WHERE c.oid >= {} AND relpersistence = 'p' AND coalesce((SELECT checks FROM p), true) \
         AND (relkind = 'r' OR relkind = 'p' AND NOT EXISTS (SELECT FROM pg_inherits WHERE inhparent = c.oid)) \
         AND (relreplident <> 'f' AND indrelid IS NULL OR g.attname IS NOT NULL) ORDER BY 5, 2",
        literal(publication),
        FIRST_USER_ID
    );
    let mut faults = BTreeMap::new();
    for row in connection.rows(&query).await? {
        let fault = IdentityFault {
            table: row.text(1),
            generated: Some(row.text(2)).filter(|column| !column.is_empty()),
            is_virtual: row.text(3) == "t",
            is_updated: row.text(4) == "t",
        };
        faults.insert(row.text(0).parse().unwrap_or(0), fault);
    }
    Ok(faults)
}

/// Creates the publications, or checks that they contain the captured tables. With `repairs`, adds them in any mode.
///
/// # Errors
/// [`ConnectError::Config`] with the command that fixes it, [`ConnectError::Unavailable`] while a table is locked.
pub(crate) async fn prepare(
    connection: &mut Connection,
    options: &PostgresOptions,
    tables: &[(u32, TableId)],
    repairs: bool,
) -> Result<(), ConnectError> {
    let name = &options.publication;
    let mut current = server::publication(connection, name, tables).await?;
    if current.is_none() || lacks_inserts(connection, name).await? {
        create(connection, options, tables, current.is_none(), repairs).await?;
        current = server::publication(connection, name, tables).await?;
    }
    let current = current.unwrap_or_default();
    // Without lists, a publication that the connector does not manage determines the captured tables.
    let has_lists = !options.common.filters.is_all();
    let is_managed = options.manages(&current);
    if (is_managed || (repairs && has_lists && !current.is_for_all_tables))
        && let Outcome::Postponed(reason) = update(connection, options, &current, tables).await?
    {
        return Err(ConnectError::Unavailable(reason));
    }
    if !has_lists || (is_managed && !current.has_all_inserts) {
        return Ok(());
    }
    let current = server::publication(connection, name, tables).await?;
    let current = current.unwrap_or_default();
    let missing = Vec::from_iter(tables.iter().filter(|(id, _)| !current.tables.contains_key(id)));
    if missing.is_empty() {
        return Ok(());
    }
    let faults = identity_faults(connection, name).await?;
    let advice = match missing.iter().find_map(|(id, _)| faults.get(id)) {
        _ if current.has_all_inserts || current.is_for_all_tables => {
            "capture the partitioned tables that they belong to".to_owned()
        }
        Some(fault) => fault.describe(name),
        None => addition(name, &Vec::from_iter(missing.iter().map(|(_, table)| table))),
    };
    Err(ConnectError::Config(format!(
        "the publication {name} does not include {}: {advice}",
        Vec::from_iter(missing.iter().map(|(_, table)| table.plain())).join(", ")
    )))
}

/// Whether the connector has created a publication whose inserts publication is gone.
async fn lacks_inserts(connection: &mut Connection, name: &str) -> Result<bool, PgError> {
    Ok(is_own(connection, name).await? && !is_own(connection, &inserts_name(name)).await?)
}

async fn is_own(connection: &mut Connection, name: &str) -> Result<bool, PgError> {
    let query = format!(
        "SELECT 1 FROM pg_publication WHERE pubname = {} AND obj_description(oid, 'pg_publication') = {}",
        literal(name),
        literal(COMMENT)
    );
    Ok(!connection.rows(&query).await?.is_empty())
}

/// Creates the missing publications. They exist before the slot does, since PostgreSQL cannot decode a change with a
/// publication that is younger than it.
async fn create(
    connection: &mut Connection,
    options: &PostgresOptions,
    tables: &[(u32, TableId)],
    lacks_main: bool,
    repairs: bool,
) -> Result<(), ConnectError> {
    let (name, inserts) = (&options.publication, inserts_name(&options.publication));
    let mut parameters = format!("publish_via_partition_root = {}", options.via_root);
    if server::version(connection).await? >= GENERATED_VERSION_MIN {
        parameters += ", publish_generated_columns = stored";
    }
    let faults = identity_faults(connection, name).await?;
    let usable = tables.iter().filter(|(id, _)| !faults.contains_key(id));
    let usable = Vec::from_iter(usable.map(|(_, table)| table));
    let is_for_all_tables = options.is_for_all_tables && lacks_main && faults.is_empty();
    let creation = |tables: &[&TableId]| match tables {
        _ if is_for_all_tables => format!(
            "CREATE PUBLICATION {} FOR ALL TABLES WITH ({parameters})",
            quoted(name)
        ),
        [] => format!("CREATE PUBLICATION {} WITH ({parameters})", quoted(name)),
        _ => format!(
            "CREATE PUBLICATION {} FOR TABLE {} WITH ({parameters})",
            quoted(name),
            table_list(tables)
        ),
    };
    if !options.is_filtered && !options.is_for_all_tables && !repairs {
        return Err(ConnectError::Config(match lacks_main {
            true => format!("there is no publication {name}: {}", creation(&usable)),
            false => format!(
                "there is no publication {inserts}: {}",
                options.common.repair_request
            ),
        }));
    }
    let comment = |name: &str| format!("COMMENT ON PUBLICATION {} IS {}", quoted(name), literal(COMMENT));
    let first = &usable[..usable.len().min(TABLES_PER_TRANSACTION)];
    let mut statements = Vec::new();
    if is_own(connection, &inserts).await? {
        statements.push(format!("DROP PUBLICATION {}", quoted(&inserts)));
    }
    statements.extend(lacks_main.then(|| creation(first)));
    if !is_for_all_tables {
        statements.push(format!(
            "CREATE PUBLICATION {} WITH (publish = 'insert, truncate', {parameters})",
            quoted(&inserts)
        ));
        statements.extend([comment(name), comment(&inserts)]);
    }
    match locks::run_beside_writes(connection, &statements.join("; "), first).await {
        Ok(Outcome::Done | Outcome::Unneeded) => Ok(()),
        Ok(Outcome::Postponed(reason)) => Err(ConnectError::Unavailable(reason)),
        Err(error) if error.code() == Some("25006") => Err(ConnectError::Unavailable(format!(
            "there is no publication {name}, and the server is read-only. On the primary: {}",
            creation(&usable)
        ))),
        Err(error) => Err(with_advice(error, &creation(&usable))),
    }
}

/// Adds the remedies to an error about privileges. `statements` are those that a superuser can run instead.
fn with_advice(error: PgError, statements: &str) -> ConnectError {
    match error.code() {
        Some("42501") => ConnectError::Config(format!(
            "{error}. database.user has to own the publication and its tables. It also has to be a superuser, unless you \
             set publication.autocreate.mode=filtered. Or run this as a superuser, and restart the task: {statements}"
        )),
        _ => error.into(),
    }
}

/// Puts each captured table into the publication that it belongs in. A pair's main publication also loses every other
/// table that has a fault.
pub(crate) async fn update(
    connection: &mut Connection,
    options: &PostgresOptions,
    current: &Publication,
    tables: &[(u32, TableId)],
) -> Result<Outcome, ConnectError> {
    let faults = identity_faults(connection, &options.publication).await?;
    let mut faulty = BTreeSet::from_iter(faults.into_keys());
    let mut uncaptured = Vec::new();
    if current.inserts_id.is_some() {
        uncaptured = listed_but_uncaptured(connection, current, &faulty).await?;
    } else if tables
        .iter()
        .any(|(id, _)| faulty.contains(id) && !current.tables.contains_key(id))
    {
        // Without an inserts publication, this is the only way to go on capturing such a table.
        for id in partitions_that_reject_updates(connection, current, &faulty).await? {
            faulty.remove(&id);
        }
    }
    let mut moved: BTreeMap<TableMove, Vec<&TableId>> = BTreeMap::new();
    for table in &uncaptured {
        moved
            .entry(TableMove::out_of_main(current))
            .or_default()
            .push(table);
    }
    for (id, table) in tables {
        if let Some(kind) = TableMove::of(current, *id, faulty.contains(id)) {
            moved.entry(kind).or_default().push(table);
        }
    }
    if moved.is_empty() {
        return Ok(Outcome::Unneeded);
    }
    for (kind, tables) in moved {
        for tables in tables.chunks(TABLES_PER_TRANSACTION) {
            let statements = kind.statements(&options.publication, tables);
            let outcome = locks::run_beside_writes(connection, &statements, tables).await;
            if let Outcome::Postponed(reason) = outcome.map_err(|error| with_advice(error, &statements))? {
                return Ok(Outcome::Postponed(reason));
            }
        }
    }
    Ok(Outcome::Done)
}

/// The `faulty` tables that the main publication lists and the connector does not capture. They were renamed, or the
/// settings have changed.
async fn listed_but_uncaptured(
    connection: &mut Connection,
    current: &Publication,
    faulty: &BTreeSet<u32>,
) -> Result<Vec<TableId>, PgError> {
    let uncaptured = faulty.iter().filter(|id| !current.tables.contains_key(id));
    let query = format!(
        "SELECT nspname, relname FROM pg_publication_rel JOIN pg_class c ON c.oid = prrelid \
         JOIN pg_namespace n ON n.oid = relnamespace WHERE prpubid = {} AND prrelid = ANY ({})",
        current.id,
        id_array(uncaptured)
    );
    let rows = connection.rows(&query).await?;
    let tables = rows.iter().map(|row| TableId {
        schema: row.text(0),
        name: row.text(1),
    });
    Ok(tables.collect())
}

/// All partitions of the tables that have a `faulty` partition in the publication. PostgreSQL rejects updates of such a
/// table already, so the application only inserts into it.
async fn partitions_that_reject_updates(
    connection: &mut Connection,
    current: &Publication,
    faulty: &BTreeSet<u32>,
) -> Result<Vec<u32>, PgError> {
    let published = faulty.iter().filter(|id| current.tables.contains_key(id));
    let query = format!(
        "SELECT oid FROM pg_class WHERE relispartition AND pg_partition_root(oid) IN \
         (SELECT pg_partition_root(id) FROM unnest({}) id)",
        id_array(published)
    );
    let rows = connection.rows(&query).await?;
    Ok(rows.iter().filter_map(|row| row.text(0).parse().ok()).collect())
}

/// A change of the publication that lists a table. Those that end the application's errors come first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum TableMove {
    OutOfMain,
    MainToInserts,
    InsertsToMain,
    IntoMain,
    IntoInserts,
}

impl TableMove {
    fn of(current: &Publication, id: u32, has_fault: bool) -> Option<TableMove> {
        let is_pair = current.inserts_id.is_some();
        let is_only_inserted = current.inserts_only.contains(&id);
        match current.tables.get(&id) {
            // Its changes come under the name of its partitioned table.
            None if current.has_all_inserts => None,
            None if has_fault => is_pair.then_some(TableMove::IntoInserts),
            None => Some(TableMove::IntoMain),
            // The other publication would lack its column list and row filter.
            Some(_)
                if current
                    .restrictions
                    .as_ref()
                    .is_some_and(|all| all.contains_key(&id)) =>
            {
                None
            }
            Some(_) if is_only_inserted && has_fault => None,
            Some(_) if is_only_inserted && current.has_all_inserts => Some(TableMove::IntoMain),
            Some(_) if is_only_inserted => Some(TableMove::InsertsToMain),
            // Other subscribers may depend on a user's publication.
            Some(membership) if !has_fault || !is_pair || *membership == 0 => None,
            Some(_) => Some(TableMove::out_of_main(current)),
        }
    }

    /// The move after which only the table's inserts are published.
    fn out_of_main(current: &Publication) -> TableMove {
        match current.has_all_inserts {
            true => TableMove::OutOfMain,
            false => TableMove::MainToInserts,
        }
    }

    /// They run in one transaction, so no insert is missed.
    fn statements(self, main: &str, tables: &[&TableId]) -> String {
        let inserts = inserts_name(main);
        let removal = |name: &str| {
            format!(
                "ALTER PUBLICATION {} DROP TABLE {}",
                quoted(name),
                table_list(tables)
            )
        };
        match self {
            TableMove::OutOfMain => removal(main),
            TableMove::MainToInserts => format!("{}; {}", removal(main), addition(&inserts, tables)),
            TableMove::InsertsToMain => format!("{}; {}", removal(&inserts), addition(main, tables)),
            TableMove::IntoMain => addition(main, tables),
            TableMove::IntoInserts => addition(&inserts, tables),
        }
    }
}

/// The command that adds tables to a publication.
pub(crate) fn addition(publication: &str, tables: &[&TableId]) -> String {
    format!(
        "ALTER PUBLICATION {} ADD TABLE {}",
        quoted(publication),
        table_list(tables)
    )
}

/// Without `ONLY`, the tables that inherit from these would be published too.
fn table_list(tables: &[&TableId]) -> String {
    Vec::from_iter(tables.iter().map(|table| format!("ONLY {}", table.quoted()))).join(", ")
}

#[cfg(test)]
mod tests {
    use super::TableMove::{InsertsToMain, IntoInserts, IntoMain, MainToInserts, OutOfMain};
    use super::*;

    #[test]
    fn no_table_with_a_fault_gets_into_the_main_publication() {
        // Table 1 is in the main publication, 2 in the inserts publication, and 3 in none.
        let pair = Publication {
            tables: [(1, 10), (2, 20)].into(),
            inserts_id: Some(7),
            inserts_only: [2].into(),
            ..Publication::default()
        };
        let for_all = Publication {
            has_all_inserts: true,
            ..pair.clone()
        };
        let users = Publication {
            tables: [(1, 10), (2, 20)].into(),
            ..Publication::default()
        };
        let moves = |current, has_fault| [1, 2, 3].map(|id| TableMove::of(current, id, has_fault));
        assert_eq!(moves(&pair, false), [None, Some(InsertsToMain), Some(IntoMain)]);
        assert_eq!(moves(&pair, true), [Some(MainToInserts), None, Some(IntoInserts)]);
        assert_eq!(moves(&for_all, false), [None, Some(IntoMain), None]);
        assert_eq!(moves(&for_all, true), [Some(OutOfMain), None, None]);
        assert_eq!(moves(&users, false), [None, None, Some(IntoMain)]);
        assert_eq!(moves(&users, true), [None; 3]);
    }
}
