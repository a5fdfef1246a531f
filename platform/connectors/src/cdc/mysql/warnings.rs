//! The warnings that follow from the settings, the server and the tables' definitions. They are not stored. Pure.

use std::collections::BTreeMap;

use super::changes::ChangeProcessor;
use super::definition::KeyKind;
use super::labels::is_doubtful;
use super::options::MySqlOptions;
use super::server::ServerSession;
use crate::cdc::options::ExistingNames;

/// How many shared topics the status names.
const SHARED_MAX: usize = 5;

/// Returns warnings where the captured tables and their topics differ from what the settings suggest.
pub(crate) fn filter_warnings(options: &MySqlOptions, changes: &ChangeProcessor) -> Vec<String> {
    let (naming, mut warnings) = (&options.common.naming, Vec::new());
    let mut names = ExistingNames::default();
    let mut topics = BTreeMap::new();
    for (table, _) in changes.catalog.tables() {
        names.captured.push(table.plain());
        let topic = naming.topic(&[&naming.prefix, &table.schema, &table.name]);
        if let Some(other) = topics
            .insert(topic.clone(), table)
            .filter(|_| warnings.len() < SHARED_MAX)
        {
            warnings.push(format!(
                "the tables {} and {} share the topic {topic}, where equal keys replace each other; capture one of them \
                 by a connector with another topic.prefix",
                other.plain(),
                table.plain()
            ));
        }
    }
    let catalog = &changes.catalog;
    for table in changes.visible_tables.iter().chain(catalog.names()) {
        if table.name.is_empty() {
            names.containers.push(table.schema.clone());
        } else {
            names.tables.push(table.plain());
        }
    }
    for (table, definition) in catalog
        .defined_tables()
        .filter(|_| options.common.lists_columns())
    {
        let columns = definition.columns.iter();
        names
            .columns
            .extend(columns.map(|column| format!("{}.{}", table.plain(), column.name)));
    }
    let advice = "If it exists, grant the user SELECT on it and restart the task";
    warnings.extend(options.common.unmatched_names(&names, advice));
    // A mistake stops the task before the table's next change.
    let of_hidden = catalog.hidden.review(options, catalog.defined_tables(), None);
    warnings.extend(of_hidden.unwrap_or_else(|mistake| vec![mistake.to_string()]));
    if !changes.partly_visible.is_empty() {
        warnings.push(format!(
            "the user may not see every table in {:.500}, and hidden tables get no snapshot. Grant it SELECT on the \
             whole database and restart the task, or set table.include.list",
            changes.partly_visible.join(", ")
        ));
    }
    warnings
}

/// Returns warnings about changes of captured tables that the binlog does not contain.
pub(crate) fn table_warnings(server: &ServerSession, changes: &ChangeProcessor) -> Vec<String> {
    let (mut cascading, mut doubtful, mut warnings) = (Vec::new(), Vec::new(), Vec::new());
    for (name, definition) in changes.catalog.defined_tables() {
        // MySQL logs cascades since it has this variable.
        if definition.count(KeyKind::Cascading) > 0 && server.variable("innodb_native_foreign_keys") != "OFF"
        {
            cascading.push(name.plain());
        }
        if server.doubtful_labels.contains(name)
            && definition.columns.iter().any(is_doubtful)
            && server.variable("binlog_row_metadata") != "FULL"
        {
            doubtful.push(name.plain());
        }
    }
    if !cascading.is_empty() {
        warnings.push(format!(
            "the log lacks the changes that foreign keys with CASCADE or SET NULL make in {:.500}; change those rows by statements",
            cascading.join(", ")
        ));
    }
    if !doubtful.is_empty() {
        warnings.push(format!(
            "labels of ENUM or SET in {:.500} have a question mark, which the server also shows for emoji; with \
             binlog_row_metadata=FULL, changes have the true labels",
            doubtful.join(", ")
        ));
    }
    if server.has_filters && server.variable("binlog_row_metadata") != "FULL" {
        warnings.push(
            "binlog-do-db and binlog-ignore-db keep a migration out of the log if its session uses another database, \
             and values may then get the names of other columns; set binlog_row_metadata=FULL"
                .to_owned(),
        );
    }
    let may_replicate = !server.is_mariadb() || !server.variable("gtid_slave_pos").is_empty();
    if may_replicate
        && ["log_slave_updates", "log_replica_updates"]
            .iter()
            .any(|name| server.variable(name) == "OFF")
    {
        warnings.push(
            "the server does not log the changes that it replicates; start it with --log-slave-updates"
                .to_owned(),
        );
    }
    warnings
}
