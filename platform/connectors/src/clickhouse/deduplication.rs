//! Finds out from `system.tables` whether a table drops a repeated insert, and which other tables get its rows. Pure.

use std::fmt;

use klamm_connect_runtime::ConnectError;
use serde::Deserialize;

use super::named;
use super::types::ServerFeatures;

/// Makes a table without replication remember the tokens of this many inserts.
pub(crate) const WINDOW: &str = "non_replicated_deduplication_window = 10000";

/// The UUID of tables in a database whose engine gives them none.
const NO_UUID: &str = "00000000-0000-0000-0000-000000000000";

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TableName {
    database: String,
    table: String,
}

impl TableName {
    pub(crate) fn new(database: &str, table: &str) -> TableName {
        TableName {
            database: database.to_owned(),
            table: table.to_owned(),
        }
    }

    /// The query for its [`TableEntry`]. The pattern selects those of the columns that the server has.
    pub(crate) fn lookup_query(&self) -> String {
        let columns =
            "COLUMNS('^(database|name|uuid|engine.*|dependencies_.*|target_.*|create_table_query)$')";
        self.select(columns, "JSONEachRow")
    }

    /// The query for the seconds since its definition last changed.
    pub(crate) fn definition_age_query(&self) -> String {
        self.select(
            "dateDiff('second', metadata_modification_time, now())",
            "TabSeparated",
        )
    }

    /// The query for the columns by which the table replaces rows. It finds none for other engines.
    pub(crate) fn replacing_key_query(&self) -> String {
        let (database, table) = (escaped(&self.database), escaped(&self.table));
        format!(
            "SELECT name FROM system.columns WHERE database = '{database}' AND table = '{table}' AND is_in_sorting_key \
             AND table IN (SELECT name FROM system.tables WHERE database = '{database}' AND name = '{table}' \
             AND engine LIKE '%Replacing%') FORMAT TabSeparated"
        )
    }

    fn select(&self, columns: &str, format: &str) -> String {
        format!(
            "SELECT {columns} FROM system.tables WHERE database = '{}' AND name = '{}' FORMAT {format}",
            escaped(&self.database),
            escaped(&self.table)
        )
    }

    /// Reads `DATABASE.TABLE` at the start of a text; returns the rest too.
    fn parse(text: &str) -> Option<(TableName, &str)> {
        let (database, rest) = identifier(text)?;
        let (table, rest) = identifier(rest.strip_prefix('.')?)?;
        Some((TableName { database, table }, rest))
    }
}

impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", named(&self.database), named(&self.table))
    }
}

/// A row of `system.tables`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct TableEntry {
    database: String,
    name: String,
    uuid: String,
    engine: String,
    engine_full: String,
    create_table_query: String,
    /// The materialized views that read the table.
    dependencies_database: Vec<String>,
    dependencies_table: Vec<String>,
    /// The table that a view writes to; empty from servers without these columns.
    target_database: String,
    target_table: String,
}

impl TableEntry {
    /// Reads the response to [`TableName::lookup_query`].
    pub(crate) fn parse(name: &TableName, response: &str) -> Result<TableEntry, ConnectError> {
        serde_json::from_str(response).map_err(|_| {
            ConnectError::Unavailable(format!(
                "exactlyOnce has to check {name}, which system.tables does not show: GRANT SHOW TABLES ON {name}"
            ))
        })
    }

    /// Returns the tables and views that get a repeated insert from this one.
    ///
    /// # Errors
    /// [`ConnectError::Config`] if this table would store the rows again.
    pub(crate) fn check(&self, server: ServerFeatures) -> Result<Vec<TableName>, ConnectError> {
        let views = self.dependencies_database.iter().zip(&self.dependencies_table);
        let views = views.map(|(database, table)| TableName::new(database, table));
        match self.engine.as_str() {
            "MaterializedView" => Ok(views.chain([self.view_target()]).collect()),
            "Null" if server.deduplicates_in_views() => Ok(views.collect()),
            // An older server does not pass a repeated insert on to the views.
            _ if deduplicates(&self.engine_full) => {
                Ok(views.filter(|_| server.deduplicates_in_views()).collect())
            }
            _ => Err(ConnectError::Config(format!(
                "exactlyOnce needs MergeTree tables that deduplicate inserts, also behind materialized views: \
                 ALTER TABLE {} MODIFY SETTING {WINDOW}",
                TableName::new(&self.database, &self.name)
            ))),
        }
    }

    /// The table to which this materialized view writes. If the server does not name it, that is the table
    /// after TO, or else the view's inner table, which ClickHouse names after the view's UUID or name.
    fn view_target(&self) -> TableName {
        if !self.target_table.is_empty() {
            return TableName::new(&self.target_database, &self.target_table);
        }
        let inner = match self.uuid.as_str() {
            NO_UUID => format!(".inner.{}", self.name),
            uuid => format!(".inner_id.{uuid}"),
        };
        self.declared_target()
            .unwrap_or_else(|| TableName::new(&self.database, &inner))
    }

    /// The table after TO in a view's definition.
    fn declared_target(&self) -> Option<TableName> {
        let (_, rest) = TableName::parse(
            self.create_table_query
                .strip_prefix("CREATE MATERIALIZED VIEW ")?,
        )?;
        TableName::parse(rest.strip_prefix(" TO ")?).map(|(target, _)| target)
    }
}

/// A text within a string literal.
fn escaped(text: &str) -> String {
    text.replace('\\', "\\\\").replace('\'', "\\'")
}

/// Reads a bare or quoted name at the start of a text; returns the rest too.
fn identifier(text: &str) -> Option<(String, &str)> {
    let Some(quoted) = text.strip_prefix('`') else {
        let (name, rest) = text.split_at(text.find(['.', ' '])?);
        return Some((name.to_owned(), rest));
    };
    let mut name = String::new();
    let mut letters = quoted.chars();
    loop {
        match letters.next()? {
            '`' => return Some((name, letters.as_str())),
            '\\' => name.push(letters.next()?),
            letter => name.push(letter),
        }
    }
}

/// Whether a table with this `engine_full` remembers the deduplication tokens of its inserts. A window of 0
/// turns that off. Without a window in its settings, only a replicated or shared table does.
fn deduplicates(engine: &str) -> bool {
    let is_on = |setting: &str| Some(!engine.split_once(setting)?.1.starts_with('0'));
    if engine.starts_with("Replicated") || engine.starts_with("Shared") {
        is_on(" replicated_deduplication_window = ").unwrap_or(true)
    } else {
        is_on(" non_replicated_deduplication_window = ").unwrap_or(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_table_with_a_window_deduplicates() {
        for (engine, expected) in [
            ("MergeTree ORDER BY id", false),
            (
                "MergeTree SETTINGS non_replicated_deduplication_window = 100",
                true,
            ),
            (
                "MergeTree SETTINGS non_replicated_deduplication_window = 0",
                false,
            ),
            ("ReplicatedMergeTree ORDER BY id", true),
            (
                "SharedMergeTree SETTINGS replicated_deduplication_window = 0",
                false,
            ),
        ] {
            assert_eq!(deduplicates(engine), expected, "{engine}");
        }
    }

    #[test]
    fn a_view_leads_to_its_target_or_its_inner_table() {
        for (definition, uuid, expected) in [
            ("d.v TO e.sums (`n` Int32)", "7", "`e`.`sums`"),
            (r"d.`v TO x` TO d.`a\`. b` (`n` Int32)", "7", r"`d`.`a\`. b`"),
            ("d.v (`n` Int32) ENGINE = MergeTree", "7", "`d`.`.inner_id.7`"),
            ("d.v (`n` Int32) ENGINE = MergeTree", NO_UUID, "`d`.`.inner.v`"),
        ] {
            let view = TableEntry {
                database: "d".to_owned(),
                name: "v".to_owned(),
                uuid: uuid.to_owned(),
                create_table_query: format!("CREATE MATERIALIZED VIEW {definition}"),
                ..TableEntry::default()
            };
            assert_eq!(view.view_target().to_string(), expected);
        }
    }
}
