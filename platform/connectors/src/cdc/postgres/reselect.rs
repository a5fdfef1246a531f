//! Reads the values that a change lacks from its table, as Debezium's `ReselectColumnsPostProcessor` does.
//!
//! The table has the row as it is now. If a later update has given it another key, the row is not found. Its record then
//! waits until the end of the poll, and gets the values that are found for that update. If the row was deleted, the record
//! keeps its placeholder, and a header tells the sinks that a later record makes it void.

use std::collections::BTreeMap;

use bytes::Bytes;
use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::data::{Data, Record};
use klamm_connect_runtime::placeholder::{CUSTOM_PLACEHOLDER, SUPERSEDED};
use klamm_protocol::Str;

use super::logged_columns::{PresentColumn, present_columns};
use super::mapping::Columns;
use super::options::PostgresOptions;
use super::pgoutput::{Cell, Message, OldRow, Relation, RelationColumn, Row};
use super::position::XidSnapshot;
use super::table::CapturedTable;
use super::{catalog, lookup, server};
use crate::cdc::envelope;
use crate::jdbc::quoted;
use crate::postgres::{Connection, literal};

/// Why the values of a row were not read.
enum LookupFailure {
    /// The row or its table has changed since, and a later record or a snapshot replaces this one.
    Superseded(&'static str),
    Other(String),
}

impl LookupFailure {
    fn describe(&self, table: &CapturedTable) -> String {
        let reason = match self {
            LookupFailure::Superseded(reason) => *reason,
            LookupFailure::Other(reason) => reason,
        };
        format!("a row of {} cannot be read again: {reason}", table.id().plain())
    }
}

/// How the rows of a table are read again. All numbers are indexes of columns.
#[derive(Default)]
struct TablePlan {
    /// The columns to read if they are unavailable, and those to read if they are null.
    unavailable: Vec<usize>,
    nulls: Vec<usize>,
    logged: Vec<RelationColumn>,
    key: Vec<usize>,
    fails: bool,
    publication: String,
    /// With either, a missing row does not prove that its topic gets a deletion.
    skips_deletions: bool,
    hides_rows: bool,
    /// See [`lookup::own_rows`].
    from: Option<String>,
    /// The columns as of when `from` was looked up.
    present: Vec<PresentColumn>,
}

impl TablePlan {
    fn new(
        options: &PostgresOptions,
        table: &CapturedTable,
        relation: &Relation,
        columns: &Columns,
    ) -> TablePlan {
        let mut plan = TablePlan {
            logged: relation.columns.clone(),
            key: Vec::from_iter(columns.key().map(|(_, at)| at)),
            publication: options.publication.clone(),
            skips_deletions: options.common.naming.skips("d"),
            ..TablePlan::default()
        };
        for processor in &options.processors {
            let is_selected =
                |at: &usize| processor.selects(&format!("{}:{}", table.id().plain(), plan.logged[*at].name));
            let selected = Vec::from_iter(table.shown_columns().filter(is_selected));
            if selected.is_empty() {
                continue;
            }
            plan.unavailable
                .extend(selected.iter().filter(|_| processor.unavailable_values));
            plan.nulls
                .extend(selected.iter().filter(|_| processor.null_values));
            plan.fails |= processor.fails;
            if processor.uses_event_key {
                plan.key = table.key_columns().collect();
            }
        }
        plan
    }

    fn condition(&self, row: &Row) -> Option<String> {
        lookup::condition(
            self.key.iter().map(|at| (self.logged[*at].name.as_str(), *at)),
            row,
        )
    }

    fn missing(&self, row: &Row) -> Vec<usize> {
        let is_missing = |at: &usize| match row[*at] {
            Cell::Unchanged => self.unavailable.contains(at),
            Cell::Null => self.nulls.contains(at),
            Cell::Text(_) => false,
        };
        (0..row.len()).filter(is_missing).collect()
    }
}

/// A record of the current poll that has a placeholder.
struct IncompleteRecord {
    table: u32,
    index: usize,
    row: Row,
    /// The condition for the row's key after the last change; `None` if no later change can complete the record.
    condition: Option<String>,
    /// The first column that has a placeholder.
    column: String,
    is_superseded: bool,
    /// The error that ends the task, unless a later change completes the record.
    fatal: Option<String>,
}

/// Completes the changes of a stream, and finds the records that keep a placeholder.
#[derive(Default)]
pub(crate) struct Reselection {
    plans: BTreeMap<u32, TablePlan>,
    visible: XidSnapshot,
    /// Why the current change could not be completed.
    failure: Option<LookupFailure>,
    /// The records whose row was not found.
    incomplete: Vec<IncompleteRecord>,
    /// The tables that have had a placeholder in this poll, each with a column.
    placeholders: BTreeMap<u32, String>,
    /// The size of the values that were read since [`Reselection::take_bytes`].
    bytes: usize,
}

impl Reselection {
    /// Call when a table has got another form.
    pub(crate) fn set_table(
        &mut self,
        options: &PostgresOptions,
        table: &CapturedTable,
        relation: &Relation,
        columns: &Columns,
    ) {
        let id = relation.id;
        let plan = TablePlan::new(options, table, relation, columns);
        if self
            .plans
            .get(&id)
            .is_none_or(|earlier| earlier.logged != plan.logged)
        {
            self.close(|record| record.table == id);
        }
        self.plans.insert(id, plan);
    }

    /// Puts the values that a change of the transaction `xid` lacks into it.
    pub(crate) async fn complete(
        &mut self,
        connection: &mut Connection,
        table: &CapturedTable,
        xid: u32,
        change: &mut Message,
    ) -> Result<(), ConnectError> {
        self.failure = None;
        let (id, row) = match change {
            Message::Insert { relation, row } => (*relation, row),
            Message::Update {
                relation,
                before,
                row,
            } => {
                if let OldRow::Key(old) | OldRow::Whole(old) = before {
                    for (cell, old) in row.iter_mut().zip(old.iter()) {
                        if *cell == Cell::Unchanged && matches!(old, Cell::Text(_)) {
                            *cell = old.clone();
                        }
                    }
                }
                (*relation, row)
            }
            _ => return Ok(()),
        };
        let Some(plan) = self.plans.get_mut(&id) else {
            return Ok(());
        };
        let missing = plan.missing(row);
        if missing.is_empty() || plan.condition(row).is_none() {
            return Ok(());
        }
        // Before that, the table may have an older value, which no later change would correct.
        lookup::await_visible(connection, &mut self.visible, xid).await?;
        let is_cached = plan.from.is_some();
        let mut found = select(connection, id, table, plan, &missing, row).await?;
        if found.is_err() && is_cached && plan.from.is_none() {
            found = select(connection, id, table, plan, &missing, row).await?;
        }
        let failure = match found {
            Ok(found) => {
                let mut is_complete = true;
                for (at, cell) in missing.iter().zip(found) {
                    if let Cell::Text(text) = &cell {
                        self.bytes += text.len();
                    }
                    // For null, the stream makes the field optional.
                    match cell == Cell::Null || table.can_hold(*at, &cell) {
                        true => row[*at] = cell,
                        false => is_complete = false,
                    }
                }
                if is_complete {
                    return Ok(());
                }
                LookupFailure::Superseded("a migration has changed its columns")
            }
            Err(failure) => failure,
        };
        if missing.iter().any(|at| row[*at] == Cell::Unchanged) {
            self.failure = Some(failure);
        } else if plan.fails {
            return Err(fatal(&failure.describe(table)));
        }
        Ok(())
    }

    /// Call after [`Reselection::complete`], once the records of the change are those from the index `first` on.
    pub(crate) fn follow(
        &mut self,
        table: &CapturedTable,
        change: &Message,
        records: &mut [Record],
        first: usize,
    ) -> Result<(), ConnectError> {
        let (id, before, row) = match change {
            Message::Update {
                relation,
                before,
                row,
            } => (*relation, before, Some(row)),
            Message::Delete { relation, before } => (*relation, before, None),
            _ => return Ok(()),
        };
        self.pass_on(table, id, before, row, records)?;
        let Some((row, column)) = row.and_then(|row| Some((row, table.first_unavailable(row)?))) else {
            return Ok(());
        };
        if records[first..].last_mut().and_then(envelope::after).is_none() {
            return Ok(());
        }
        if let Some(record) = records.last_mut().filter(|_| table.has_custom_placeholder()) {
            record
                .headers
                .push((Str::from_static(CUSTOM_PLACEHOLDER), Data::default()));
        }
        match self.failure.take().zip(self.plans.get(&id)) {
            None => drop(self.placeholders.entry(id).or_insert_with(|| column.to_owned())),
            Some((failure, plan)) => {
                let is_superseded = matches!(failure, LookupFailure::Superseded(_));
                let failure = failure.describe(table);
                tracing::debug!("{failure}");
                if let Some(record) = records.last_mut().filter(|_| is_superseded) {
                    record
                        .headers
                        .push((Str::from_static(SUPERSEDED), Data::default()));
                }
                self.incomplete.push(IncompleteRecord {
                    table: id,
                    index: records.len() - 1,
                    row: row.clone(),
                    condition: plan.condition(row),
                    column: column.to_owned(),
                    is_superseded,
                    fatal: plan.fails.then_some(failure),
                });
            }
        }
        Ok(())
    }

    /// Gives the values of an update to the earlier records of its row. `row` is `None` for a deletion.
    fn pass_on(
        &mut self,
        table: &CapturedTable,
        id: u32,
        before: &OldRow,
        row: Option<&Row>,
        records: &mut [Record],
    ) -> Result<(), ConnectError> {
        let Some(plan) = self.plans.get(&id).filter(|_| !self.incomplete.is_empty()) else {
            return Ok(());
        };
        let new_key = row.and_then(|row| plan.condition(row));
        let old_key = match before {
            OldRow::Key(old) | OldRow::Whole(old) => plan.condition(old),
            OldRow::Same => None,
        };
        let old_key = old_key.or_else(|| new_key.clone());
        let is_same_row = |record: &&mut IncompleteRecord| {
            record.table == id && old_key.is_some() && record.condition == old_key
        };
        for earlier in self.incomplete.iter_mut().filter(is_same_row) {
            earlier.condition.clone_from(&new_key);
            let Some(row) = row else { continue };
            for &at in &plan.unavailable {
                if earlier.row[at] == Cell::Unchanged && table.can_hold(at, &row[at]) {
                    earlier.row[at] = row[at].clone();
                }
            }
            if plan
                .unavailable
                .iter()
                .all(|at| earlier.row[*at] != Cell::Unchanged)
            {
                table.replace_row(&mut records[earlier.index], &earlier.row)?;
                let is_complete = table.first_unavailable(&earlier.row).is_none();
                let is_void = |name: &str| name == SUPERSEDED || (is_complete && name == CUSTOM_PLACEHOLDER);
                records[earlier.index].headers.retain(|(name, _)| !is_void(name));
                earlier.is_superseded = false;
                (earlier.condition, earlier.fatal) = (None, None);
                earlier.column = table
                    .first_unavailable(&earlier.row)
                    .unwrap_or_default()
                    .to_owned();
            }
        }
        self.incomplete.retain(|record| !record.column.is_empty());
        Ok(())
    }

    fn close(&mut self, is_meant: impl Fn(&IncompleteRecord) -> bool) {
        for record in self.incomplete.iter_mut().filter(|record| is_meant(record)) {
            record.condition = None;
        }
    }

    /// Whether a later change may still complete a record of this poll.
    pub(crate) fn is_waiting(&self) -> bool {
        self.incomplete.iter().any(|record| record.condition.is_some())
    }

    pub(crate) fn take_bytes(&mut self) -> usize {
        std::mem::take(&mut self.bytes)
    }

    /// Ends the poll. Returns the tables whose records have a placeholder, each with a column.
    ///
    /// # Errors
    /// [`ConnectError::Refused`] for such a record with `reselect.error.handling.mode=fail`.
    pub(crate) fn end_poll(&mut self) -> Result<BTreeMap<u32, String>, ConnectError> {
        for record in self.incomplete.drain(..) {
            if let Some(failure) = record.fatal {
                return Err(fatal(&failure));
            }
            if !record.is_superseded {
                self.placeholders.entry(record.table).or_insert(record.column);
            }
        }
        Ok(std::mem::take(&mut self.placeholders))
    }
}

fn fatal(failure: &str) -> ConnectError {
    ConnectError::Refused(format!(
        "{failure}. With reselect.error.handling.mode=warn, the task goes on"
    ))
}

/// The values of a row in the `missing` columns, or why they cannot be read. A dropped column is null. A refused
/// query makes the plan forget the names, which a migration may have changed.
async fn select(
    connection: &mut Connection,
    id: u32,
    table: &CapturedTable,
    plan: &mut TablePlan,
    missing: &[usize],
    row: &Row,
) -> Result<Result<Row, LookupFailure>, ConnectError> {
    let other = |reason: &str| Err(LookupFailure::Other(reason.to_owned()));
    if plan.from.is_none() {
        plan.from = lookup::own_rows(connection, id).await?;
        let columns = catalog::columns(connection, &plan.publication, &[id])
            .await?
            .remove(&id);
        plan.present = present_columns(&plan.logged, &columns.unwrap_or_default());
        plan.hides_rows = server::hides_rows(connection, id).await?;
    }
    let Some(from) = &plan.from else {
        return Ok(Err(LookupFailure::Superseded("the table was dropped")));
    };
    let name = |at: usize| match &plan.present[at] {
        PresentColumn::Live { name, .. } => Some(name.as_str()),
        _ => None,
    };
    let key: Option<Vec<_>> = plan.key.iter().map(|at| Some((name(*at)?, *at))).collect();
    let Some(condition) = key.and_then(|key| lookup::condition(key.into_iter(), row)) else {
        return Ok(other("a column of its key is gone"));
    };
    let columns = missing
        .iter()
        .map(|at| name(*at).map_or("NULL".to_owned(), quoted));
    let columns = Vec::from_iter(columns).join(",");
    let cell = |(at, value): (&usize, Option<Bytes>)| match plan.present[*at] {
        PresentColumn::Unknown => row[*at].clone(),
        _ => value.map_or(Cell::Null, Cell::Text),
    };
    // A hidden column may have taken the name of one that is read.
    let mut keeps_names = "true".to_owned();
    for at in missing.iter().filter(|_| table.is_restricted) {
        if let PresentColumn::Live { name, number } = &plan.present[*at] {
            keeps_names += &format!(
                " AND EXISTS (SELECT FROM pg_attribute WHERE attrelid = {id} AND attnum = {number} AND attname = {})",
                literal(name)
            );
        }
    }
    let query = format!(
        "{}SELECT {columns}, {keeps_names} FROM {from} WHERE {condition} AND ({}) LIMIT 2",
        lookup::SETTINGS,
        table.row_filter.as_deref().unwrap_or("true")
    );
    Ok(match connection.rows(&query).await {
        Ok(rows) => match &rows[..] {
            [found] if found.text(missing.len()) != "t" => {
                plan.from = None;
                other("a migration has renamed its columns")
            }
            [found] => Ok(missing.iter().zip(found.values()).map(cell).collect()),
            [] if plan.skips_deletions || plan.hides_rows => other("no row with its key is found"),
            [] => Err(LookupFailure::Superseded("no row has its key any more")),
            _ => other("several rows have its key"),
        },
        Err(error) if error.is_passing() || error.code().is_none() => return Err(error.into()),
        Err(error) => {
            plan.from = None;
            // The server's message may quote the key.
            other(&match error.code().filter(|_| table.is_restricted) {
                Some(code) => format!("the query has failed with the code {code}"),
                None => error.to_string(),
            })
        }
    })
}
