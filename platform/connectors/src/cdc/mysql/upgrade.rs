//! Corrects the offsets that earlier releases have stored, when a task starts.

use std::sync::Arc;

use klamm_connect_runtime::ConnectError;

use super::catalog::Catalog;
use super::changes::ChangeProcessor;
use super::definition::{Column, Literal};
use super::labels::is_doubtful;
use super::options::MySqlOptions;
use super::server::ServerSession;
use crate::cdc::hiding::HiddenAs;

/// Corrects the question marks that version 0.4.0 has stored for emoji in the labels of ENUM and SET.
pub(crate) async fn correct_stored_labels(
    options: &MySqlOptions,
    server: &mut ServerSession,
    changes: &mut ChangeProcessor,
) -> Result<(), ConnectError> {
    let doubtful = changes.catalog.tables().filter(|(_, definition)| {
        definition.is_some_and(|definition| definition.columns.iter().any(is_doubtful))
    });
    let doubtful = Vec::from_iter(doubtful.map(|(name, _)| name.clone()));
    if doubtful.is_empty() {
        return Ok(());
    }
    let lookups = server
        .define_if_readable(&doubtful, &changes.position.binlog)
        .await?;
    for (name, lookup) in doubtful.iter().zip(lookups) {
        let is_certain = lookup.is_proven && !server.doubtful_labels.contains(name);
        let shown = lookup.definition.filter(|_| is_certain);
        let Some((shown, mut stored)) = shown.zip(changes.catalog.get(name).cloned()) else {
            server.doubtful_labels.insert(name.clone());
            continue;
        };
        let columns = Arc::make_mut(&mut stored).columns.iter_mut();
        for column in columns.filter(|column| is_doubtful(column)) {
            if let Some(at) = shown.find(&column.name) {
                column.labels.clone_from(&shown.columns[at].labels);
                column.default.clone_from(&shown.columns[at].default);
            }
        }
        changes.catalog.set(options, name, Some(stored));
    }
    Ok(())
}

/// Refuses a position without its hidden columns, as version 0.6.0 has stored it, if a pattern matches a column that a table
/// has lost. The position does not say whether that was dropped or renamed.
pub(crate) fn check_former_columns(options: &MySqlOptions, catalog: &Catalog) -> Result<(), ConnectError> {
    let tables = catalog.defined_tables().filter(|_| !catalog.hidden.is_stored);
    let mut former = tables.flat_map(|(name, definition)| {
        let columns = definition.former_columns.iter();
        columns.map(move |column| format!("{}.{column}", name.plain()))
    });
    match former.find(|name| {
        options
            .common
            .hiding
            .hiding(&HiddenAs::Name(name.clone()))
            .is_some()
    }) {
        None => Ok(()),
        Some(name) => Err(ConnectError::Refused(format!(
            "a migration may have renamed the hidden column {name}. Check that the masks and the lists of columns have the \
             present names, and then: {}",
            options.common.repair_request
        ))),
    }
}

/// Adds what computed columns are computed from, which version 0.6.0 has not stored. If the table has changed since, any
/// column counts.
pub(crate) async fn add_stored_sources(
    options: &MySqlOptions,
    server: &mut ServerSession,
    changes: &mut ChangeProcessor,
) -> Result<(), ConnectError> {
    if options.common.hiding.is_empty() || changes.catalog.hidden.is_stored {
        return Ok(());
    }
    let lacks_sources = |column: &Column| {
        (column.generated || column.default == Some(Literal::Computed)) && column.sources.is_empty()
    };
    let lacking = changes
        .catalog
        .defined_tables()
        .filter(|(_, stored)| stored.columns.iter().any(lacks_sources));
    for (name, mut stored) in Vec::from_iter(lacking.map(|(name, stored)| (name.clone(), stored.clone()))) {
        let all = Vec::from_iter(stored.columns.iter().map(|column| column.name.clone()));
        let shown = server.show(&name).await?.map(|(shown, _)| shown.columns);
        let shown = shown.filter(|shown| {
            shown.len() >= all.len() && all.iter().zip(shown).all(|(name, column)| *name == column.name)
        });
        for (at, column) in stored
            .columns
            .iter_mut()
            .enumerate()
            .filter(|(_, column)| lacks_sources(column))
        {
            column
                .sources
                .clone_from(shown.as_ref().map_or(&all, |shown| &shown[at].sources));
        }
        changes.catalog.set(options, &name, Some(Arc::new(stored)));
    }
    Ok(())
}
