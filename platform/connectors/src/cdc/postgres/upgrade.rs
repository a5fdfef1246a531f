//! Converts the state of a publication that release 0.6.0, or an earlier one, has stored.

use std::collections::BTreeSet;

use klamm_connect_runtime::ConnectError;
use serde_json::Value as Json;

use super::digests::Migration;
use super::gap::{Publication, nested};
use super::migrations::Migrations;
use super::options::PostgresOptions;
use super::server::{self, ColumnSelection};
use crate::cdc::types::UnknownTypeMode;
use crate::jdbc::TableId;
use crate::postgres::Connection;

/// Adds the tables whose topics such a state knows to lack values, and those whose columns of unknown types were left
/// out. It does nothing for a later state.
///
/// # Errors
/// [`ConnectError::Refused`] if a hidden column may have another name, as such a state does not say which were hidden.
pub(crate) async fn add_migrations(
    options: &PostgresOptions,
    connection: &mut Connection,
    offset: &Json,
    current: &Publication,
    tables: &[(u32, TableId)],
    is_repair_requested: bool,
    migrations: &mut Migrations,
) -> Result<(), ConnectError> {
    let Some(before) = Publication::from_json(offset).filter(|_| offset["digests"].is_null()) else {
        return Ok(());
    };
    let [altered, rewritten, uncopied] =
        ["altered", "rewritten", "uncopied"].map(|name| nested::<BTreeSet<u32>>(&offset[name]));
    let mapping = &options.common.naming.mapping;
    for (id, table) in tables.iter().filter(|(id, _)| before.tables.contains_key(id)) {
        let digests = current.digests.tables.get(id).zip(before.digests.tables.get(id));
        let may_be_renamed = altered.contains(id)
            || digests.is_some_and(|(now, then)| now.has_renamed_column(then))
            || before
                .names
                .get(id)
                .is_some_and(|name| current.names.get(id) != Some(name));
        if may_be_renamed && !options.common.hiding.is_empty() && !is_repair_requested {
            return Err(ConnectError::Refused(format!(
                "a migration may have renamed {} or one of its columns, and the stored position does not say which columns \
                 were hidden. Check that the masks and the lists of columns have the present names, and then: {}",
                table.plain(),
                options.common.repair_request
            )));
        }
        let mut lacks_values = altered.contains(id) || rewritten.contains(id) || uncopied.contains(id);
        if !lacks_values && mapping.unknown == UnknownTypeMode::Text {
            let columns =
                server::columns(connection, *id, &options.publication, ColumnSelection::Sent).await?;
            lacks_values = columns
                .listed
                .iter()
                .any(|column| mapping.known_field(column).is_none());
        }
        migrations.add(*id, lacks_values.then_some(Migration::Filled));
    }
    Ok(())
}
