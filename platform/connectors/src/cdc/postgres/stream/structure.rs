//! Keeps each captured table's columns as the log has them.

use klamm_connect_runtime::ConnectError;

use super::ReplicationStream;
use crate::cdc::postgres::gap::Publication;
use crate::cdc::postgres::logged_columns::later_migration;
use crate::cdc::postgres::mapping::Columns;
use crate::cdc::postgres::options::PostgresOptions;
use crate::cdc::postgres::pgoutput::{Message, Relation};
use crate::cdc::postgres::server::ColumnSelection;
use crate::cdc::postgres::{catalog, lookup, relation, server};
use crate::jdbc::TableId;

impl ReplicationStream {
    /// Handles a new table, or a changed structure. The columns come from the message, further details from the
    /// catalog.
    pub(super) async fn relation(
        &mut self,
        options: &PostgresOptions,
        publication: &Publication,
        mut relation: Relation,
    ) -> Result<(), ConnectError> {
        let types = std::mem::take(&mut self.types);
        let earlier = self.forms.remove(&relation.id);
        if !options.common.filters.table(&relation.schema, &relation.table) {
            self.tables.insert(relation.id, None);
            return Ok(());
        }
        for column in &mut relation.columns {
            if let Some((schema, name)) = types.get(&column.type_oid) {
                column.type_oid =
                    server::present_type(&mut self.catalog, column.type_oid, schema, name).await?;
            }
        }
        let (schema, name) = (&relation.schema, &relation.table);
        if options.common.has_signal_table && options.common.filters.has_signals(schema, name) {
            self.signals = Some(relation.id);
        }
        if earlier.as_ref().is_some_and(|(earlier, _)| *earlier != relation) {
            // The migration may call for a snapshot or a warning.
            self.is_check_urgent = true;
        }
        let hides_columns = !options.common.hiding.is_empty();
        if let Some(xid) = self.origin.xid.filter(|_| hides_columns) {
            // Before that, the catalog may lack a partition or a column.
            lookup::await_visible(&mut self.catalog, &mut self.visible, xid).await?;
        }
        let is_known = publication.tables.contains_key(&relation.id);
        if hides_columns && !is_known {
            // The check of the patterns comes before these changes are written.
            self.is_check_urgent = true;
        }
        let may_be_migrated = if is_known && self.seen {
            // The snapshot has read the table after this change.
            false
        } else if is_known {
            let columns = catalog::columns(&mut self.catalog, &options.publication, &[relation.id]).await?;
            columns
                .values()
                .any(|columns| later_migration(&relation.columns, columns).is_some())
        } else {
            publication.is_for_all_tables && !publication.leaves_out(relation.id)
        };
        if may_be_migrated {
            self.unchecked
                .entry(relation.id)
                .or_insert_with(|| relation.clone());
            // The check may change the queue of snapshots, and is committed together with these changes.
            self.incremental.reset();
            self.is_check_urgent = true;
        }
        if self.begins_with_snapshot(options, publication, &relation).await? {
            self.unlisted.insert(relation.id);
        }
        let logged = ColumnSelection::Logged(&relation.columns);
        let mut columns =
            server::columns(&mut self.catalog, relation.id, &options.publication, logged).await?;
        relation::set_key(
            &mut columns,
            &relation,
            earlier.as_ref().map(|(_, columns)| columns),
        );
        if hides_columns
            && self
                .hidden
                .hide_logged(options, &mut self.catalog, &relation, &mut columns)
                .await?
        {
            // A waiting chunk may show that column. The check stores it together with these changes.
            self.incremental.reset();
            self.is_check_urgent = true;
        }
        let labels = columns.listed.iter().flat_map(|column| &column.labels);
        self.note_labels(relation.id, labels.cloned());
        self.set_table(options, relation, columns)
    }

    fn note_labels(&mut self, table: u32, labels: impl Iterator<Item = String>) {
        for label in labels {
            self.unchecked_labels.entry(table).or_default().insert(label);
        }
    }

    /// Whether the table's schema can hold each value of a change.
    pub(super) fn fits(&self, change: &Message) -> bool {
        relation::full_rows(change).is_none_or(|(id, mut rows)| {
            let form = self.forms.get(&id);
            form.is_none_or(|(_, columns)| rows.all(|row| relation::fits(columns, row)))
        })
    }

    /// Widens the table's schema so that it can hold each value of a change. PostgreSQL sends no relation message for a
    /// new enum label.
    pub(super) async fn widen(
        &mut self,
        options: &PostgresOptions,
        change: &Message,
    ) -> Result<(), ConnectError> {
        let id = relation::full_rows(change).map(|(id, _)| id);
        let Some((relation, mut columns)) = id.and_then(|id| self.forms.remove(&id)) else {
            return Ok(());
        };
        let logged = ColumnSelection::Logged(&relation.columns);
        let present = server::columns(&mut self.catalog, relation.id, &options.publication, logged).await?;
        for row in relation::full_rows(change).into_iter().flat_map(|(_, rows)| rows) {
            let cells = columns
                .listed
                .iter()
                .zip(row)
                .filter(|(column, _)| !column.labels.is_empty());
            self.note_labels(
                relation.id,
                cells.flat_map(|(column, cell)| relation::unknown_labels(column, cell)),
            );
            relation::widen(&mut columns, &present, row);
        }
        self.set_table(options, relation, columns)
    }

    fn set_table(
        &mut self,
        options: &PostgresOptions,
        relation: Relation,
        columns: Columns,
    ) -> Result<(), ConnectError> {
        let (schema, name) = (&relation.schema, &relation.table);
        let named = TableId {
            schema: schema.clone(),
            name: name.clone(),
        };
        let table = options.table(&named, columns.clone())?;
        if let Some(Some(before)) = self.tables.get(&relation.id) {
            for change in table.changes_since(before) {
                tracing::info!(
                    "table {schema}.{name}: {change}; its records have another schema from here on"
                );
            }
        }
        self.reselection.set_table(options, &table, &relation, &columns);
        self.tables.insert(relation.id, Some(table));
        self.forms.insert(relation.id, (relation, columns));
        Ok(())
    }
}
