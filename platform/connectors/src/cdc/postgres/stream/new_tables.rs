//! Tables that were created, renamed or migrated since the last check of the publication.

use std::collections::BTreeSet;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::data::Record;

use super::ReplicationStream;
use crate::cdc::filters::digest;
use crate::cdc::postgres::digests::Migration;
use crate::cdc::postgres::gap::{MisnamedChange, Publication};
use crate::cdc::postgres::logged_columns::later_migration;
use crate::cdc::postgres::migrations::Migrations;
use crate::cdc::postgres::options::PostgresOptions;
use crate::cdc::postgres::pgoutput::{Message, Relation};
use crate::cdc::postgres::{catalog, server};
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
            self.is_check_urgent = true;
        }
    }

    /// Finds the migrations since the state `before`, also by what the log has shown of the tables' columns. Queues their
    /// snapshots, and returns their notices.
    pub(super) async fn follow_migrations(
        &mut self,
        options: &PostgresOptions,
        tables: &[(u32, TableId)],
        before: &Publication,
        found: &mut Publication,
        progress: &mut IncrementalProgress,
    ) -> Result<Vec<Record>, ConnectError> {
        let mut migrations =
            Migrations::find(options, &mut self.catalog, &self.hidden, before, found, tables).await?;
        for (id, (_, columns)) in &self.forms {
            let plain = columns.listed.iter().filter(|column| column.default.is_none());
            found
                .digests
                .note_sent(*id, plain.map(|column| column.name.as_str()));
        }
        // A label may have been added, used and renamed since the last check.
        for (id, used) in std::mem::take(&mut self.unchecked_labels) {
            let present = BTreeSet::from_iter(migrations.enums.of_table(id).map(|(.., label)| label));
            let is_renamed =
                !present.is_empty() && used.iter().any(|label| !present.contains(label.as_str()));
            migrations.add(id, is_renamed.then_some(Migration::Rewritten));
        }
        let unchecked = std::mem::take(&mut self.unchecked);
        let mut columns = Default::default();
        if !unchecked.is_empty() {
            let ids = Vec::from_iter(unchecked.keys().copied());
            columns = catalog::columns(&mut self.catalog, &options.publication, &ids).await?;
        }
        for (id, relation) in unchecked {
            match columns.get(&id).filter(|_| found.tables.contains_key(&id)) {
                Some(columns) => {
                    // A digest tells better whether the keys have changed, unless it is younger than the migration.
                    let digest = found.digests.tables.get(&id);
                    let most = if digest.is_some_and(|digest| digest.has_rewritten_key) {
                        Migration::Rewritten
                    } else {
                        Migration::Rekeyed
                    };
                    migrations.add(id, later_migration(&relation.columns, columns).min(Some(most)));
                }
                // The catalog does not show the table yet.
                None if found.strays.iter().any(|stray| stray.table == id) => {
                    drop(self.unchecked.insert(id, relation))
                }
                None => {}
            }
        }
        if !migrations.tables.is_empty() {
            // A waiting chunk may be older than its migration.
            self.incremental.reset();
        }
        let queued = migrations.queue_snapshots(
            options,
            &mut self.catalog,
            &mut self.hidden,
            found,
            tables,
            progress,
        );
        queued.await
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
}
