//! Tables that were created, renamed or migrated since the last check of the publication.

use klamm_connect_runtime::ConnectError;
use tokio::time::Instant;

use super::ReplicationStream;
use crate::cdc::filters::digest;
use crate::cdc::postgres::gap::{MisnamedChange, Publication};
use crate::cdc::postgres::logged_columns::later_migration;
use crate::cdc::postgres::options::PostgresOptions;
use crate::cdc::postgres::pgoutput::{Message, Relation};
use crate::cdc::postgres::{server, unlogged_rows};
use crate::cdc::signal::IncrementalProgress;
use crate::jdbc::TableId;
use crate::postgres::PgError;

impl ReplicationStream {
    /// Detects rows that were written under another name than the catalog shows. Only the log reveals a table that was
    /// filled and then renamed or replaced between two checks of the publication, or while the connector was stopped.
    pub(super) fn check_table_name(&mut self, publication: &Publication, message: &Message) {
        let table = match message {
            Message::Relation(relation) => {
                let name = format!("{}.{}", relation.schema, relation.table);
                self.names.insert(relation.id, digest(&name));
                return;
            }
            Message::Insert { relation, .. }
            | Message::Update { relation, .. }
            | Message::Delete { relation, .. } => *relation,
            _ => return,
        };
        let is_listed = matches!(self.tables.get(&table), Some(Some(_)));
        let is_copied = self.seen && (is_listed || publication.tables.contains_key(&table));
        if self.changes < self.changes_to_skip || is_copied {
            return;
        }
        let (Some(name), Some(xid)) = (self.names.remove(&table), self.origin.xid) else {
            return;
        };
        let known = publication.names.get(&table).copied();
        // A snapshot that has written no row yet follows this transaction.
        let is_awaited = |name: Option<u32>, truncates: bool| {
            self.position.progress.tables.iter().any(|copying| {
                let is_whole = copying.after.is_empty() && copying.filter.is_none();
                is_whole && (copying.replaces || !truncates) && name == Some(digest(&copying.table().plain()))
            })
        };
        let misses_own_topic = !publication.leaves_out(table) && !is_awaited(known, false);
        let may_have_successor = is_listed && !is_awaited(Some(name), true);
        if known != Some(name) && (misses_own_topic || may_have_successor) {
            self.strays.push(MisnamedChange {
                table,
                name,
                xid,
                commit_lsn: self.final_lsn,
                is_skipped: self.unlisted.contains(&table),
            });
            // The position after this change is committed together with the result of the check.
            self.publication_due = Instant::now();
        }
    }

    /// Completes a check with what the log has shown of the tables' columns.
    pub(super) async fn check_logged_columns(
        &mut self,
        options: &PostgresOptions,
        tables: &[(u32, TableId)],
        found: &mut Publication,
        progress: &mut IncrementalProgress,
    ) -> Result<(), ConnectError> {
        for (id, (_, columns)) in &self.forms {
            let plain = columns.listed.iter().filter(|column| column.default.is_none());
            found
                .columns
                .note_sent(*id, plain.map(|column| column.name.as_str()));
        }
        for (id, relation) in std::mem::take(&mut self.unchecked) {
            let table = tables
                .iter()
                .find(|(other, _)| *other == id && found.tables.contains_key(&id));
            match table {
                Some(table) => {
                    if let Some(migration) = later_migration(&mut self.catalog, &relation).await? {
                        unlogged_rows::follow_migration(
                            options,
                            &mut self.catalog,
                            table,
                            migration,
                            found,
                            progress,
                        )
                        .await?;
                    }
                }
                // The catalog does not show the table yet.
                None if found.strays.iter().any(|stray| stray.table == id) => {
                    drop(self.unchecked.insert(id, relation))
                }
                None => {}
            }
        }
        Ok(())
    }

    /// Whether a table is new, and the next check is going to list it and queue its first snapshot.
    pub(super) async fn begins_with_snapshot(
        &mut self,
        options: &PostgresOptions,
        publication: &Publication,
        relation: &Relation,
    ) -> Result<bool, PgError> {
        let table = TableId {
            schema: relation.schema.clone(),
            name: relation.table.clone(),
        };
        let has_identity = relation.columns.iter().any(|column| column.identifies);
        Ok(publication.inserts_id.is_some()
            && options.manages(publication)
            && publication.has_unused_topic(relation.id, &table.plain())
            && options.common.snapshots_all_rows(&table)
            && self.signals != Some(relation.id)
            // A table without a key keeps the inserts that a publication of all inserts has.
            && (!publication.has_all_inserts || has_identity && self.has_key(relation).await?)
            && !server::has_changes_from_creation(&mut self.catalog, publication.inserts_id, relation.id)
                .await?)
    }

    /// Whether a table with a replica identity exists and has a key. The catalog shows a new table only a moment after
    /// the log has its commit.
    async fn has_key(&mut self, relation: &Relation) -> Result<bool, PgError> {
        let visible = server::visible(&mut self.catalog).await?;
        let is_pending = self
            .origin
            .xid
            .is_some_and(|xid| !visible.has_seen(xid, self.final_lsn));
        Ok(
            is_pending && relation.identity != b'f'
                || server::has_key(&mut self.catalog, relation.id).await?,
        )
    }

    /// Whether a change is left out because its table begins with a snapshot, which will have its result.
    pub(super) fn skips_for_snapshot(&mut self, change: &Message) -> bool {
        let (Message::Insert { relation, .. }
        | Message::Update { relation, .. }
        | Message::Delete { relation, .. }) = change
        else {
            return false;
        };
        let Some(Some(table)) = self.tables.get(relation) else {
            return false;
        };
        let mut queued = self.position.progress.tables.iter_mut();
        let first = queued.find(|copying| {
            copying.precedes_all_events() && copying.name == table.name && copying.schema == table.schema
        });
        match first {
            Some(copying) => {
                copying.has_skipped = true;
                true
            }
            None => self.unlisted.contains(relation),
        }
    }

    /// Gives up the first snapshot of a new table that is too large to be read without a key, so that the other tables go on.
    /// Any other `error` of a snapshot ends the task.
    pub(super) async fn give_up_keyless_snapshot(
        &mut self,
        publication: &Publication,
        table: &TableId,
        error: ConnectError,
    ) -> Result<(), ConnectError> {
        let name = digest(&table.plain());
        let id = publication.names.iter().find(|(_, known)| **known == name);
        let is_first =
            matches!(error, ConnectError::Refused(_)) && self.position.progress.awaits_first_snapshot(table);
        match id {
            Some((id, _)) if is_first && !server::has_key(&mut self.catalog, *id).await? => {
                tracing::error!("the first snapshot of {} is given up: {error}", table.plain());
                self.position.progress.tables.pop_front();
                self.uncopied.push(*id);
                // The warning is committed together with this position.
                self.publication_due = Instant::now();
                Ok(())
            }
            _ => Err(error),
        }
    }
}
