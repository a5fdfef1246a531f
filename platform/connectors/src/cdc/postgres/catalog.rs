//! Reads the columns of tables from the catalog, by their numbers. A number stays the same when its column is renamed.

use std::collections::{BTreeMap, BTreeSet};

use klamm_connect_runtime::ConnectError;

use crate::cdc::filters::digest;
use crate::postgres::{Connection, PgError, Row, literal};

/// PostgreSQL's own objects have lower ids.
pub(crate) const FIRST_USER_ID: u32 = 16384;

/// The planner overrates these queries, and would take longer to compile than to run them.
const WITHOUT_JIT: &str = "SET LOCAL jit = off; ";

/// A column in the catalog.
#[derive(Clone, Debug, Default)]
pub(crate) struct CatalogColumn {
    pub number: u16,
    /// `None` if it was dropped.
    pub name: Option<String>,
    pub type_oid: u32,
    /// The transaction that has last altered it.
    pub version: u32,
    /// Whether every change has it: it is neither generated, nor left out by the publication.
    pub is_always_sent: bool,
    /// Whether it is in the primary key or the replica identity.
    pub is_key: bool,
    /// Whether it is in the key of the table's records: the primary key, or else the replica identity.
    pub is_in_record_key: bool,
    /// Whether the rows that are older than it have another value than null.
    pub has_old_value: bool,
    pub has_default: bool,
    /// For a generated column: the numbers of those that it is computed from.
    pub sources: Vec<u16>,
}

fn number<N: std::str::FromStr + Default>(row: &Row, at: usize) -> N {
    row.text(at).parse().unwrap_or_default()
}

/// The condition that no column list leaves out a row of `pg_attribute` of these tables. It reads through JSON, since
/// PostgreSQL 13 and 14 have no such lists.
pub(crate) fn is_listed(publication: &str, tables: &[u32]) -> String {
    format!(
        "(attrelid, attnum) NOT IN (SELECT prrelid, x.attnum FROM pg_publication_rel r \
         JOIN pg_publication p ON p.oid = prpubid JOIN pg_attribute x ON x.attrelid = prrelid \
         WHERE pubname IN ({}, {}) AND prrelid = ANY ({}) AND jsonb_typeof(to_jsonb(r) -> 'prattrs') = 'array' \
         AND NOT to_jsonb(r) -> 'prattrs' @> to_jsonb(x.attnum))",
        literal(publication),
        literal(&inserts_name(publication)),
        id_array(tables)
    )
}

/// The columns of each of these tables in order, with the dropped ones. A table that is gone is left out.
pub(crate) async fn columns(
    connection: &mut Connection,
    publication: &str,
    tables: &[u32],
) -> Result<BTreeMap<u32, Vec<CatalogColumn>>, PgError> {
    // Before PostgreSQL 15, the column itself depends on its sources, and not its expression.
    let query = format!(
        "{WITHOUT_JIT}SELECT attrelid, attnum, attname, attisdropped, atttypid, a.xmin, attgenerated = '' AND {}, \
         attnum = ANY (k.columns), atthasmissing, atthasdef AND attgenerated = '', \
         CASE WHEN attgenerated <> '' THEN (SELECT string_agg(refobjsubid::text, ' ') FROM pg_depend \
          WHERE refclassid = 'pg_class'::regclass AND refobjid = attrelid AND refobjsubid NOT IN (0, attnum) \
          AND (classid = 'pg_class'::regclass AND objid = attrelid AND objsubid = attnum OR classid = 'pg_attrdef'::regclass \
           AND objid IN (SELECT oid FROM pg_attrdef WHERE adrelid = attrelid AND adnum = attnum))) END, \
         attnum = ANY (coalesce(k.primary_key, k.columns)) \
         FROM pg_attribute a LEFT JOIN (SELECT indrelid, array_agg(n) AS columns, \
          array_agg(n) FILTER (WHERE indisprimary) AS primary_key FROM pg_index, \
          unnest((indkey::int2[])[0:indnkeyatts - 1]) n WHERE indrelid = ANY ({ids}) AND (indisprimary OR indisreplident) \
          GROUP BY 1) k ON indrelid = attrelid \
         WHERE attnum > 0 AND attrelid = ANY ({ids}) ORDER BY attrelid, attnum",
        is_listed(publication, tables),
        ids = id_array(tables)
    );
    let mut found: BTreeMap<u32, Vec<CatalogColumn>> = BTreeMap::new();
    for row in connection.rows(&query).await? {
        found.entry(number(&row, 0)).or_default().push(CatalogColumn {
            number: number(&row, 1),
            name: (row.text(3) != "t").then(|| row.text(2)),
            type_oid: number(&row, 4),
            version: number(&row, 5),
            is_always_sent: row.text(6) == "t",
            is_key: row.text(7) == "t",
            is_in_record_key: row.text(11) == "t",
            has_old_value: row.text(8) == "t",
            has_default: row.text(9) == "t",
            sources: Vec::from_iter(row.text(10).split(' ').filter_map(|source| source.parse().ok())),
        });
    }
    Ok(found)
}

/// The file of each of these tables.
pub(crate) async fn files(
    connection: &mut Connection,
    tables: &[u32],
) -> Result<BTreeMap<u32, u32>, PgError> {
    let query = format!(
        "SELECT oid, relfilenode FROM pg_class WHERE oid = ANY ({})",
        id_array(tables)
    );
    let rows = connection.rows(&query).await?;
    Ok(BTreeMap::from_iter(
        rows.iter().map(|row| (number(row, 0), number(row, 1))),
    ))
}

/// The enums in the columns of some tables, also those within arrays, domains and composite types.
#[derive(Default)]
pub(crate) struct EnumLabels {
    /// The labels of each enum, by their object ids.
    pub labels: BTreeMap<u32, BTreeMap<u32, String>>,
    /// For each table: the number of a column, and an enum in it.
    pub uses: BTreeMap<u32, BTreeSet<(u16, u32)>>,
}

impl EnumLabels {
    pub(crate) async fn read(connection: &mut Connection, tables: &[u32]) -> Result<EnumLabels, PgError> {
        let query = format!(
            "{WITHOUT_JIT}WITH RECURSIVE used (id, number, kind) AS (SELECT attrelid, attnum, atttypid FROM pg_attribute \
              WHERE attrelid = ANY ({}) AND attnum > 0 AND atttypid >= {FIRST_USER_ID} \
              UNION SELECT id, number, part FROM used JOIN pg_type t ON t.oid = kind, LATERAL (SELECT typelem \
               UNION ALL SELECT typbasetype UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = typrelid AND attnum > 0 \
              ) p (part) WHERE part >= {FIRST_USER_ID}) \
             SELECT kind, id, number, NULL FROM used WHERE kind IN (SELECT enumtypid FROM pg_enum) \
             UNION ALL SELECT enumtypid, oid, 0::int2, enumlabel::text FROM pg_enum WHERE enumtypid IN (SELECT kind FROM used)",
            id_array(tables)
        );
        let mut found = EnumLabels::default();
        for row in connection.rows(&query).await? {
            let kind = number(&row, 0);
            match number(&row, 2) {
                0 => drop(
                    found
                        .labels
                        .entry(kind)
                        .or_default()
                        .insert(number(&row, 1), row.text(3)),
                ),
                column => drop(
                    found
                        .uses
                        .entry(number(&row, 1))
                        .or_default()
                        .insert((column, kind)),
                ),
            }
        }
        Ok(found)
    }

    /// The labels that a table's columns can have, each with the number of its column and its object id.
    pub(crate) fn of_table(&self, table: u32) -> impl Iterator<Item = (u16, u32, &str)> {
        let uses = self.uses.get(&table).into_iter().flatten();
        uses.flat_map(|(column, kind)| {
            let labels = self.labels.get(kind).into_iter().flatten();
            labels.map(|(id, label)| (*column, *id, label.as_str()))
        })
    }
}

/// The names under which a table's rows can be read.
#[derive(Default)]
pub(crate) struct TableFamily {
    /// Its own `SCHEMA.TABLE`, and then those of the tables that it inherits from and of its partitions.
    pub names: Vec<String>,
    pub ancestor_count: usize,
}

/// The families of these tables and of their ancestors. An ancestor's family lacks its partitions.
pub(crate) async fn families(
    connection: &mut Connection,
    tables: &[u32],
) -> Result<BTreeMap<u32, TableFamily>, PgError> {
    let query = format!(
        "{WITHOUT_JIT}WITH RECURSIVE own (id) AS (SELECT oid FROM pg_class WHERE oid = ANY ({ids}) \
          UNION SELECT inhparent FROM own JOIN pg_inherits ON inhrelid = id), \
         up (id, kin) AS (SELECT id, id FROM own UNION SELECT id, inhparent FROM up JOIN pg_inherits ON inhrelid = kin), \
         down (id, kin) AS (SELECT oid, oid FROM pg_class WHERE oid = ANY ({ids}) AND relkind = 'p' \
          UNION SELECT id, inhrelid FROM down JOIN pg_inherits ON inhparent = kin) \
         SELECT id, nspname || '.' || relname, is_up AND kin <> id FROM (SELECT *, true AS is_up FROM up \
          UNION ALL SELECT *, false FROM down WHERE kin <> id) r \
         JOIN pg_class c ON c.oid = kin JOIN pg_namespace n ON n.oid = relnamespace ORDER BY id, kin <> id, kin",
        ids = id_array(tables)
    );
    let mut found: BTreeMap<u32, TableFamily> = BTreeMap::new();
    for row in connection.rows(&query).await? {
        let family = found.entry(number(&row, 0)).or_default();
        family.names.push(row.text(1));
        family.ancestor_count += usize::from(row.text(2) == "t");
    }
    Ok(found)
}

/// The `SCHEMA.TABLE` of each table, and whether it is partitioned or a partition.
pub(crate) async fn table_names(connection: &mut Connection) -> Result<Vec<(String, bool)>, PgError> {
    let query = format!(
        "SELECT nspname || '.' || relname, relkind = 'p' OR relispartition FROM pg_class c \
         JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind IN ('r', 'p') AND c.oid >= {FIRST_USER_ID}"
    );
    let rows = connection.rows(&query).await?;
    Ok(rows.iter().map(|row| (row.text(0), row.text(1) == "t")).collect())
}

pub(crate) async fn schema_names(connection: &mut Connection) -> Result<Vec<String>, PgError> {
    let rows = connection.rows("SELECT nspname FROM pg_namespace").await?;
    Ok(rows.iter().map(|row| row.text(0)).collect())
}

/// The name of the inserts publication. PostgreSQL cuts names off after 63 bytes.
pub(crate) fn inserts_name(main: &str) -> String {
    match main.len() {
        ..=55 => format!("{main}_inserts"),
        _ => format!("klamm_{}_inserts", digest(main)),
    }
}

/// The expression for an array of object ids.
pub(crate) fn id_array<'a>(ids: impl IntoIterator<Item = &'a u32>) -> String {
    let ids = Vec::from_iter(ids.into_iter().map(u32::to_string));
    format!("'{{{}}}'::oid[]", ids.join(","))
}

pub(crate) fn tables_changed_error() -> ConnectError {
    ConnectError::Unavailable("a migration has changed the tables while the task started".to_owned())
}
