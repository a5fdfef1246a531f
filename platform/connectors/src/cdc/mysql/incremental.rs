//! MySQL's and MariaDB's part of [incremental snapshots](crate::cdc::incremental). A view does not name the
//! transactions that it contains, so a chunk is emitted after all transactions that the view may contain.

use bytes::Bytes;
use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::data::Record;
use klamm_connect_runtime::invalid_text::{ESCAPE, escaped, unescaped};
use klamm_support::clock::unix_us;

use super::changes::ChangeProcessor;
use super::definition::{Column, TableDefinition, Type};
use super::options::MySqlOptions;
use super::rows::{UNCONVERTED, has_lossy_conversion, selected};
use super::server::{ServerSession, table_name};
use super::table::{CapturedTable, SourceInfo};
use crate::cdc::filters::digest;
use crate::cdc::incremental::{ChunkPlacement, ChunkQuery, ChunkView, KeyColumn};
use crate::cdc::session::QueryError;
use crate::jdbc::TableId;
use crate::mysql::zone::{earliest_local_time, latest_local_time, utc_time};
use crate::mysql::{bytes_literal, literal, quoted};

/// Opens the views of chunks.
#[derive(Default)]
pub(crate) struct ChunkViews {
    /// The table of the last view. Converters cache schemas by their address.
    table: Option<(TableDefinition, CapturedTable)>,
    /// The digest of the catalog at that time.
    catalog_digest: u32,
}

impl ChunkViews {
    /// Begins a transaction for a chunk; `None` if its view would break rule 1.
    pub(crate) async fn open<'a>(
        &'a mut self,
        options: &'a MySqlOptions,
        server: &mut ServerSession,
        changes: &ChangeProcessor,
        name: &TableId,
    ) -> Result<Option<TableView<'a>>, QueryError> {
        let Some(locks) = begin(server, changes).await.map_err(QueryError::Other)? else {
            return Ok(None);
        };
        // From here on, no statement can change the definition.
        let probe = format!("SELECT 1 FROM {} LIMIT 0", table_name(name));
        server.connection.run(&probe).await?;
        let (definition, _) = server
            .try_show(name)
            .await?
            .ok_or_else(|| QueryError::Other(ConnectError::Refused("the table is gone".to_owned())))?;
        // A statement may change which columns are hidden, even if it leaves the same definition.
        let is_outdated =
            std::mem::replace(&mut self.catalog_digest, changes.catalog.digest()) != changes.catalog.digest();
        self.table
            .take_if(|(known, table)| is_outdated || *known != definition || table.name != *name);
        let catalog = &changes.catalog;
        if self.table.is_none() && catalog.get(name).is_none() {
            // No check of the patterns has seen these columns.
            let tables = catalog.defined_tables().chain([(name, &definition)]);
            catalog
                .hidden
                .review(options, tables, None)
                .map_err(QueryError::Other)?;
        }
        let (definition, table) = match &mut self.table {
            Some(known) => known,
            none => none.insert((
                definition.clone(),
                CapturedTable::new(options, &catalog.hidden, name, &definition).map_err(QueryError::Other)?,
            )),
        };
        let queued = changes.position.progress.tables.front();
        let has_filter = queued.is_some_and(|queued| queued.filter.is_some());
        let is_local = server.connection.has_local_zone() && (has_filter || table.has_generated_columns());
        if is_local {
            server.connection.use_local_zone().await?;
        }
        let now_us = unix_us();
        Ok(Some(TableView {
            options,
            table,
            key: catalog.hidden.chunk_key(options, name, definition),
            locks,
            is_local,
            origin: SourceInfo {
                snapshot: Some("incremental"),
                committed_us: now_us,
                now_us,
                at: changes.position.binlog.at.clone(),
                ..SourceInfo::default()
            },
        }))
    }
}

/// Begins a transaction that obeys rule 1, and returns the locking clause for its queries; `None` if the chunk has to
/// wait.
async fn begin(
    server: &mut ServerSession,
    changes: &ChangeProcessor,
) -> Result<Option<&'static str>, ConnectError> {
    let binlog = &changes.position.binlog;
    if let Some(gtids) = binlog.gtids.as_ref().filter(|_| !server.is_mariadb())
        && !server.executed().await?.contains(gtids)
    {
        return Ok(None);
    }
    // Without GTIDs, only its locks show that a logged transaction is not visible yet. The query never waits for a
    // lock, so it cannot deadlock. MySQL 5.7 has no NOWAIT, and waits for the session's second.
    let locks = !server.is_mariadb() && binlog.gtids.is_none();
    server
        .begin_view(if locks {
            "READ COMMITTED"
        } else {
            "REPEATABLE READ"
        })
        .await?;
    if server.is_mariadb() && server.view_position().await? < changes.committed {
        return Ok(None);
    }
    Ok(Some(match locks {
        true if server.connection.server().version < (8, 0, 1) => " LOCK IN SHARE MODE",
        true => " FOR SHARE NOWAIT",
        false => "",
    }))
}

pub(crate) struct TableView<'a> {
    options: &'a MySqlOptions,
    table: &'a CapturedTable,
    key: Vec<&'a Column>,
    locks: &'static str,
    /// Whether the session is in the local zone. Bounds are in UTC either way.
    is_local: bool,
    origin: SourceInfo,
}

impl TableView<'_> {
    pub(crate) fn has_key(&self) -> bool {
        !self.key.is_empty()
    }

    pub(crate) fn table(&self) -> &CapturedTable {
        self.table
    }
}

impl ChunkView for TableView<'_> {
    fn chunk_query(&self) -> ChunkQuery {
        let described = |column: &&Column| format!("{} {:?} {}", column.name, column.kind, column.charset);
        let described: Vec<String> = self.key.iter().map(described).collect();
        let column = |column: &&Column| KeyColumn {
            name: quoted(&column.name),
            bound: bound(column, self.is_local),
        };
        ChunkQuery {
            from: table_name(&self.table.name),
            row_filter: None,
            columns: self.table.column_list(self.is_local),
            key: self.key.iter().map(column).collect(),
            key_digest: digest(&described.join(",")),
            locks: self.locks,
            placement: ChunkPlacement::AtLogEnd,
        }
    }

    fn bound_text(&self, value: &[u8]) -> String {
        escaped(value)
    }

    fn bound_condition(&self, bound: &[String], is_upper: bool) -> String {
        match is_upper {
            true => beyond(&self.key, bound, "<", "TRUE", self.is_local),
            false => beyond(&self.key, bound, ">", "FALSE", self.is_local),
        }
    }

    fn record(&self, values: &[Option<Bytes>]) -> Result<(Record, Option<String>), ConnectError> {
        let (table, cells) = (self.table, &|at| self.table.queried(values, at));
        let record = table.record("r", cells, self.origin.stamp(self.options, &table.names))?;
        Ok((record, Some(table.identify(cells))))
    }

    fn truncation(&self) -> Record {
        let stamp = self.origin.stamp(self.options, &self.table.names);
        self.table.envelope.truncate(stamp)
    }
}

/// A column of the key as text. Labels are sorted by their number.
fn bound(column: &Column, is_local: bool) -> String {
    match column.kind {
        Type::Timestamp if is_local => utc_time(&quoted(&column.name)),
        Type::Enum | Type::Set | Type::Bit => format!("{} + 0", quoted(&column.name)),
        _ if column.is_binary() => format!("HEX({})", quoted(&column.name)),
        _ => selected(column),
    }
}

/// The condition that a key is beyond a bound in a `direction`; `equal` is its result for the bound itself. The servers
/// use no index for a comparison of rows.
fn beyond(key: &[&Column], values: &[String], direction: &str, equal: &str, is_local: bool) -> String {
    key.iter()
        .zip(values)
        .rfold(equal.to_owned(), |rest, (column, value)| {
            let is_zero_date = value.starts_with("0000");
            let is_number = column.kind.width().is_some()
                || matches!(
                    column.kind,
                    Type::Enum
                        | Type::Set
                        | Type::Bit
                        | Type::Float
                        | Type::Double
                        | Type::Decimal
                        | Type::Year
                );
            let value = match is_number && value.bytes().all(|byte| b"0123456789.e-+".contains(&byte)) {
                true => value.clone(),
                false if column.is_binary() => format!("UNHEX({})", literal(value)),
                false if value.contains(ESCAPE) => match &unescaped(value)[..] {
                    [UNCONVERTED, bytes @ ..] if has_lossy_conversion(column) => {
                        format!("_{} {}", column.charset, bytes_literal(bytes))
                    }
                    bytes => format!("_utf8mb4 {}", bytes_literal(bytes)),
                },
                false => literal(value),
            };
            let name = quoted(&column.name);
            let is_beyond =
                |name: &str| format!("({name} {direction} {value} OR ({name} = {value} AND {rest}))");
            if !is_local || column.kind != Type::Timestamp {
                return is_beyond(&name);
            }
            let indexed = match direction {
                _ if is_zero_date => "TRUE".to_owned(),
                ">" => format!("{name} >= {}", earliest_local_time(&value)),
                _ => format!("{name} <= {}", latest_local_time(&value)),
            };
            format!("({indexed} AND {})", is_beyond(&utc_time(&name)))
        })
}
