//! Loads the definitions of uncaptured tables, since a migration may swap such a *twin* with a captured table. By the time
//! that the task reads the swap, the server may have altered or dropped the twin.

use std::collections::BTreeSet;
use std::sync::Arc;

use klamm_connect_runtime::ConnectError;

use super::changes::ChangeProcessor;
use super::options::{BUILT_IN, MySqlOptions};
use super::server::ServerSession;
use crate::jdbc::TableId;

/// Adds the likeliest twins of the `captured` tables to the catalog, which follows their DDL from then on.
pub(crate) async fn load(
    options: &MySqlOptions,
    server: &mut ServerSession,
    changes: &mut ChangeProcessor,
    captured: &[TableId],
) -> Result<(), ConnectError> {
    let mut others = server.visible_tables().await?;
    others.retain(|table| {
        !table.name.is_empty()
            && !BUILT_IN.contains(&table.schema.as_str())
            && !options.captures(table)
            && changes.catalog.get(table).is_none()
    });
    let mut twins = likeliest_first(others, captured, server.has_filters);
    twins.truncate(changes.catalog.uncaptured_capacity());
    let mut is_complete = true;
    if !twins.is_empty() {
        let lookups = match server.define_if_readable(&twins, &changes.position.binlog).await {
            Err(error) if !error.is_passing() => {
                tracing::warn!("the definitions of uncaptured tables are not known: {error}");
                return Ok(());
            }
            lookups => lookups?,
        };
        // The catalog evicts the oldest first, so the likeliest twin is added last.
        for (table, lookup) in twins.iter().zip(lookups).rev() {
            match lookup.is_proven {
                true => changes
                    .catalog
                    .set(options, table, lookup.definition.map(Arc::new)),
                false => is_complete = false,
            }
        }
    }
    // If a definition was not proven for this binlog position, the task's next start tries again.
    changes.position.notes.knows_uncaptured_tables = is_complete;
    Ok(())
}

/// Chooses the possible twins among `others`. The tables in a database with a captured table come first, led
/// by those whose names extend a captured name.
///
/// Tables with a captured name in other databases follow, unless the server `has_filters` for its binlog,
/// which may then lack their DDL.
fn likeliest_first(mut others: Vec<TableId>, captured: &[TableId], has_filters: bool) -> Vec<TableId> {
    let captured = || captured.iter().filter(|table| !table.name.is_empty());
    let databases: BTreeSet<&str> = captured().map(|table| &*table.schema).collect();
    let names: BTreeSet<&str> = captured().map(|table| &*table.name).collect();
    let is_neighbour = |table: &TableId| databases.contains(&*table.schema);
    // Such as stock_replica or new_stock.
    let extends_captured_name = |name: &str| {
        name.char_indices()
            .any(|(at, _)| names.contains(&name[..at]) || names.contains(&name[at..]))
    };
    others.retain(|table| is_neighbour(table) || (!has_filters && names.contains(&*table.name)));
    others.sort_by_cached_key(|table| {
        (
            !is_neighbour(table),
            !extends_captured_name(table.name.trim_start_matches('_')),
        )
    });
    others
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_with_a_similar_name_come_first() {
        let tables = |names: &str| {
            let pairs = names.split(' ').filter_map(|name| name.split_once('.'));
            Vec::from_iter(pairs.map(|(schema, name)| TableId {
                schema: schema.into(),
                name: name.into(),
            }))
        };
        let others = tables("staging.stock staging.log shop.log shop._stock_gho shop.new_stock");
        assert_eq!(
            likeliest_first(others, &tables("shop. staging. shop.stock"), false),
            tables("shop._stock_gho shop.new_stock shop.log staging.stock")
        );
    }
}
