//! Corrects the offsets that earlier releases have stored, when a task starts.

use std::sync::Arc;

use klamm_connect_runtime::ConnectError;

use super::changes::ChangeProcessor;
use super::labels::is_doubtful;
use super::options::MySqlOptions;
use super::server::ServerSession;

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
