//! Compares the columns of changes in the log with the catalog. Only that shows a migration of a new table which came before
//! the first check of the publication.

use super::lookup::{self, PresentColumn};
use super::pgoutput::Relation;
use super::server;
use crate::postgres::{Connection, PgError};

/// What migrations have done to the rows of a table since a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LaterMigration {
    /// A column was renamed, or was added with values that its default does not give.
    Altered,
    /// A column has got another type.
    Retyped,
}

/// `None` if changes with these columns still describe their rows.
pub(crate) async fn later_migration(
    connection: &mut Connection,
    relation: &Relation,
) -> Result<Option<LaterMigration>, PgError> {
    let catalog = server::catalog_columns(connection, &[relation.id]).await?;
    let live = Vec::from_iter(
        catalog
            .iter()
            .filter_map(|column| Some((column.name.as_ref()?, column))),
    );
    let logged = |name: &String| relation.columns.iter().find(|column| column.name == *name);
    if live
        .iter()
        .any(|(name, column)| logged(name).is_none() && column.differs_from_default())
    {
        return Ok(Some(LaterMigration::Altered));
    }
    let kept = live.iter().filter(|(name, _)| logged(name).is_some()).count();
    if kept < relation.columns.len() && kept < live.len() {
        let present = lookup::present_columns(connection, relation.id, &relation.columns).await?;
        let may_be_renamed = present
            .iter()
            .zip(&relation.columns)
            .any(|(present, logged)| match present {
                PresentColumn::Named(name) => *name != logged.name,
                PresentColumn::Dropped => false,
                PresentColumn::Unknown => true,
            });
        if may_be_renamed {
            return Ok(Some(LaterMigration::Altered));
        }
    }
    let is_retyped = live.iter().any(|(name, column)| {
        logged(name)
            .is_some_and(|logged| logged.type_oid != column.type_oid || logged.modifier != column.modifier)
    });
    Ok(is_retyped.then_some(LaterMigration::Retyped))
}
