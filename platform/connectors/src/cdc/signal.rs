//! Debezium's signals, and the list of incremental snapshots that they change.

use std::collections::VecDeque;

use klamm_connect_runtime::ConnectError;
use klamm_connect_runtime::pattern::NameList;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use crate::jdbc::TableId;

/// The list is part of every offset, so a signal may not make it longer than this.
const PROGRESS_BYTES_MAX: usize = 256 << 10;

/// How many patterns a list in a signal may have.
const PATTERNS_MAX: usize = 1000;

/// A request to the connector.
#[derive(Debug)]
pub(crate) enum Signal {
    /// Snapshot the tables that match. For each, read only the rows that its filter selects.
    Execute {
        tables: NameList,
        /// The tables of the filters, and the filters in the same order.
        filtered: NameList,
        filters: Vec<String>,
    },
    /// Cancel the snapshots of the tables that match; without patterns, of all tables.
    Stop(NameList),
    Pause,
    Resume,
    /// Accept a gap in the changes, and snapshot the affected tables again.
    Repair,
}

impl Signal {
    /// Parses `{"type": ..., "data": ...}`.
    pub(crate) fn from_json(signal: &Json) -> Result<Signal, String> {
        Signal::parse(signal["type"].as_str().unwrap_or_default(), &signal["data"])
    }

    /// A sentence about its patterns that match none of the `captured` tables.
    fn unmatched(&self, captured: &[TableId]) -> Option<String> {
        let names = Vec::from_iter(captured.iter().map(TableId::plain));
        let report = |list: &NameList| list.report(&names, "captured table");
        match self {
            Signal::Execute { tables, filtered, .. } => report(tables).or_else(|| report(filtered)),
            Signal::Stop(tables) => report(tables),
            Signal::Pause | Signal::Resume | Signal::Repair => None,
        }
    }

    fn parse(kind: &str, data: &Json) -> Result<Signal, String> {
        let list = |name: &str| match &data[name] {
            Json::Null => Ok(&[][..]),
            Json::Array(list) if list.len() <= PATTERNS_MAX => Ok(&list[..]),
            _ => Err(format!("{name} has to be a list of at most {PATTERNS_MAX}")),
        };
        let tables = patterns("data-collections", list("data-collections")?.iter())?;
        if data["type"]
            .as_str()
            .is_some_and(|kind| !kind.eq_ignore_ascii_case("incremental"))
        {
            return Err("only incremental snapshots are supported".to_owned());
        }
        if let Some(name) = ["surrogate-key", "additional-condition"]
            .into_iter()
            .find(|name| !data[name].is_null())
        {
            return Err(format!("{name} is not supported"));
        }
        match kind {
            "execute-snapshot" if tables.is_empty() => Err("data-collections names no table".to_owned()),
            "execute-snapshot" => {
                let conditions = list("additional-conditions")?;
                let filtered = conditions.iter().map(|condition| &condition["data-collection"]);
                Ok(Signal::Execute {
                    tables,
                    filtered: patterns("additional-conditions", filtered)?,
                    filters: conditions.iter().map(filter).collect::<Result<_, _>>()?,
                })
            }
            "stop-snapshot" => Ok(Signal::Stop(tables)),
            "pause-snapshot" => Ok(Signal::Pause),
            "resume-snapshot" => Ok(Signal::Resume),
            "mend" => Ok(Signal::Repair),
            _ => Err(format!(
                "there is no signal \"{kind:.100}\"; there are execute-snapshot, stop-snapshot, pause-snapshot and \
                 resume-snapshot"
            )),
        }
    }
}

/// Parses a signal on another thread: its patterns may take a second, and this thread may serve a broker's connections.
pub(crate) async fn parse_signal(signal: Json) -> Result<Signal, String> {
    let parsed = tokio::task::spawn_blocking(move || Signal::from_json(&signal)).await;
    parsed.map_err(|error| error.to_string())?
}

/// Rejects a signal with a pattern that matches no captured table. `captured` is only awaited for a signal with patterns.
pub(crate) async fn check_names(
    signal: Json,
    captured: impl Future<Output = Result<Vec<TableId>, ConnectError>>,
) -> Result<(), ConnectError> {
    let signal = parse_signal(signal).await.map_err(ConnectError::Config)?;
    if signal.unmatched(&[]).is_none() {
        return Ok(());
    }
    // The task reports what is wrong with the settings or the server.
    let Ok(captured) = captured.await else {
        return Ok(());
    };
    signal
        .unmatched(&captured)
        .map(ConnectError::Config)
        .map_or(Ok(()), Err)
}

/// The signal in a new row of `signal.data.collection`: id, type, data. An invalid one is logged.
pub(crate) fn signal_from_row([id, kind, data]: [&str; 3]) -> Option<Json> {
    // Debezium writes such rows as watermarks for its chunks, and may use the same table during a migration to Klamm.
    if kind.starts_with("snapshot-window-") {
        return None;
    }
    let data = serde_json::from_str::<Json>(data).inspect_err(|error| {
        tracing::error!("the signal {id:.100} is ignored: its data is no JSON: {error}")
    });
    Some(serde_json::json!({"id": id, "type": kind, "data": data.ok()?}))
}

fn patterns<'a>(member: &str, texts: impl Iterator<Item = &'a Json>) -> Result<NameList, String> {
    let texts: Option<Vec<_>> = texts.map(|text| Some(text.as_str()?.replace('"', ""))).collect();
    let texts = texts.ok_or("a data collection is a pattern for SCHEMA.TABLE")?;
    NameList::new(member, &texts).map_err(|error| error.to_string())
}

fn filter(condition: &Json) -> Result<String, String> {
    // A second statement could end the read-only transaction.
    let filter = condition["filter"]
        .as_str()
        .filter(|filter| !filter.contains([';', '\0']));
    let filter = filter.ok_or("a filter is a condition in SQL, without a semicolon")?;
    Ok(filter.to_owned())
}

/// The progress of one table's incremental snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TableSnapshot {
    pub schema: String,
    pub name: String,
    pub filter: Option<String>,
    /// The key of the last row in the topic; empty at first.
    pub after: Vec<String>,
    /// The highest key when the snapshot began. Later rows come from the log, so the snapshot of a growing table ends.
    pub until: Vec<String>,
    /// A digest of the columns of those keys, and of their types. Version 0.1.0 stored none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_digest: Option<u32>,
    /// Whether the topic would lack rows without this snapshot. If so, the task fails when the snapshot cannot be
    /// taken.
    #[serde(default, rename = "is_owed")]
    pub is_mandatory: bool,
    /// Whether the topic has the rows of an earlier table of this name, so that a truncation precedes the snapshot.
    #[serde(default)]
    pub replaces: bool,
    /// Whether the topic has none of this table's rows, so that the snapshot also makes up for deletions.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_first: bool,
    /// Whether changes were skipped because this snapshot will have them. The signal to stop leaves it queued then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_skipped: bool,
}

impl TableSnapshot {
    /// A snapshot of a whole table that has not begun.
    pub(crate) fn of(table: &TableId) -> TableSnapshot {
        TableSnapshot {
            schema: table.schema.clone(),
            name: table.name.clone(),
            ..TableSnapshot::default()
        }
    }

    /// Whether its table's topic begins with it, and it has written no row yet.
    pub(crate) fn precedes_all_events(&self) -> bool {
        self.is_mandatory && self.is_first && self.after.is_empty()
    }

    pub(crate) fn table(&self) -> TableId {
        TableId {
            schema: self.schema.clone(),
            name: self.name.clone(),
        }
    }
}

/// The queue of incremental snapshots. The first table is being read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IncrementalProgress {
    pub tables: VecDeque<TableSnapshot>,
    pub paused: bool,
}

impl IncrementalProgress {
    /// Adds a table, unless the same copy waits already.
    pub(crate) fn add(&mut self, table: &TableId, filter: Option<String>) {
        let copying = TableSnapshot {
            filter,
            ..TableSnapshot::of(table)
        };
        if !self.tables.contains(&copying) {
            self.tables.push_back(copying);
        }
    }

    /// Whether a mandatory snapshot of a whole table is queued, and has written no row yet.
    pub(crate) fn awaits_snapshot(&self, table: &TableId) -> bool {
        let awaits = |copying: &TableSnapshot| {
            copying.is_mandatory && copying.filter.is_none() && copying.after.is_empty()
        };
        self.tables
            .iter()
            .any(|copying| awaits(copying) && copying.table() == *table)
    }

    /// Queues a mandatory snapshot of a table whose topic lacks rows.
    pub(crate) fn require_snapshot(&mut self, table: &TableId, replaces: bool) {
        let is_same = |copying: &TableSnapshot| copying.is_mandatory && copying.table() == *table;
        let replaces = replaces
            || self
                .tables
                .iter()
                .any(|copying| is_same(copying) && copying.replaces);
        let is_first = self
            .tables
            .iter()
            .any(|copying| is_same(copying) && copying.is_first && copying.after.is_empty());
        let has_skipped = self
            .tables
            .iter()
            .any(|copying| is_same(copying) && copying.has_skipped);
        self.tables.retain(|copying| !is_same(copying));
        self.tables.push_back(TableSnapshot {
            is_mandatory: true,
            replaces,
            is_first,
            has_skipped,
            ..TableSnapshot::of(table)
        });
    }

    /// Like [`IncrementalProgress::require_snapshot`], for a table none of whose rows are in its topic.
    pub(crate) fn require_first_snapshot(&mut self, table: &TableId, replaces: bool) {
        self.require_snapshot(table, replaces);
        self.tables
            .back_mut()
            .expect("a snapshot was just queued")
            .is_first = true;
    }

    /// Whether a table's topic begins with a snapshot that has written no row yet.
    pub(crate) fn awaits_first_snapshot(&self, table: &TableId) -> bool {
        let mut queued = self.tables.iter();
        queued.any(|copying| copying.precedes_all_events() && copying.table() == *table)
    }

    /// # Errors
    /// Why the signal has no effect.
    pub(crate) fn apply(&mut self, signal: &Signal, captured: &[TableId]) -> Result<(), String> {
        let matches = |list: &NameList, table: &TableId| list.is_match(&table.plain());
        match signal {
            Signal::Execute {
                tables,
                filtered,
                filters,
            } => {
                let mut meant = captured.iter().filter(|table| matches(tables, table)).peekable();
                meant
                    .peek()
                    .ok_or("it names no table that the connector captures")?;
                let mut next = self.clone();
                for table in meant {
                    let filter = filtered.position(&table.plain()).map(|at| filters[at].clone());
                    next.add(table, filter);
                    if next.bytes() > PROGRESS_BYTES_MAX {
                        return Err("too many tables would wait for their snapshot".to_owned());
                    }
                }
                *self = next;
                if let Some(unmatched) = signal.unmatched(captured) {
                    tracing::error!("a part of a signal has no effect: {unmatched}");
                }
            }
            Signal::Stop(tables) => self.tables.retain(|copying| {
                copying.has_skipped || (!tables.is_empty() && !matches(tables, &copying.table()))
            }),
            Signal::Pause => self.paused = true,
            Signal::Resume => self.paused = false,
            Signal::Repair => self
                .tables
                .iter_mut()
                .for_each(|copying| copying.is_mandatory = false),
        }
        self.paused &= !self.tables.is_empty();
        Ok(())
    }

    /// Applies a signal, and returns whether it was valid. An invalid one is logged.
    pub(crate) async fn take(&mut self, signal: Json, captured: &[TableId]) -> bool {
        let id = signal["id"].as_str().unwrap_or("without an id").to_owned();
        let applied = parse_signal(signal)
            .await
            .and_then(|signal| self.apply(&signal, captured));
        applied
            .inspect_err(|problem| tracing::error!("the signal {id:.100} is ignored: {problem}"))
            .is_ok()
    }

    /// Records that a chunk of the first table was written. `rest` is the snapshot's progress after that chunk; `None`
    /// after the last one.
    pub(crate) fn advance(&mut self, rest: Option<TableSnapshot>) {
        match (self.tables.pop_front(), rest) {
            (_, Some(rest)) => self.tables.push_front(rest),
            (Some(done), None) => {
                tracing::info!("the incremental snapshot of {} is complete", done.table().plain())
            }
            (None, None) => {}
        }
    }

    /// Removes the first table from the queue because its snapshot has failed.
    ///
    /// # Errors
    /// If `lacks_rows`, that is, if its topic would be incomplete. The error names `repair_request`, with which the
    /// user accepts that.
    pub(crate) fn skip_table(
        &mut self,
        error: &ConnectError,
        lacks_rows: bool,
        repair_request: &str,
    ) -> Result<(), ConnectError> {
        let name = self
            .tables
            .front()
            .map(|copying| copying.table().plain())
            .unwrap_or_default();
        if lacks_rows {
            return Err(ConnectError::Refused(format!(
                "the topic of {name} lacks rows, and its snapshot fails: {error}. Correct that and restart \
                 the task, or go on without these rows: {repair_request}"
            )));
        }
        tracing::error!("the incremental snapshot of {name} is given up: {error}");
        self.tables.pop_front();
        Ok(())
    }

    /// The approximate size in an offset, in bytes.
    fn bytes(&self) -> usize {
        let bytes = |table: &TableSnapshot| {
            size_of_val(table)
                + table.schema.len()
                + table.name.len()
                + table.filter.as_ref().map_or(0, String::len)
        };
        self.tables.iter().map(bytes).sum()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn signals_change_the_list_and_a_bad_one_changes_nothing() {
        let captured = ["a1", "a2", "b"].map(|name| TableId {
            schema: "s".into(),
            name: name.into(),
        });
        let mut progress = IncrementalProgress::default();
        let mut apply = |kind, data: Json| {
            progress.apply(&Signal::parse(kind, &data)?, &captured)?;
            let names: Vec<&str> = progress.tables.iter().map(|table| &*table.name).collect();
            Ok::<_, String>((names.join(" "), progress.paused))
        };
        for _ in 0..2 {
            assert_eq!(
                apply("execute-snapshot", json!({"data-collections": ["s.a.*"]})),
                Ok(("a1 a2".into(), false))
            );
        }
        let filtered = |filter: &str| {
            let condition = json!({"data-collection": "s.b", "filter": filter});
            json!({"data-collections": ["s.b"], "additional-conditions": [condition]})
        };
        for bad in [
            json!(7),
            json!({"data-collections": ["s.b", r"\w".repeat(10_000)]}),
            json!({"data-collections": ["("]}),
            json!({"data-collections": ["s.other"]}),
            json!({"data-collections": ["s.b"], "type": "blocking"}),
            filtered("true); COMMIT"),
            filtered(&" ".repeat(PROGRESS_BYTES_MAX)),
        ] {
            assert!(apply("execute-snapshot", bad).is_err());
        }
        assert_eq!(apply("pause-snapshot", Json::Null), Ok(("a1 a2".into(), true)));
        assert_eq!(
            apply("stop-snapshot", json!({"data-collections": ["s.a1"]})),
            Ok(("a2".into(), true))
        );
        assert_eq!(apply("stop-snapshot", Json::Null), Ok((String::new(), false)));
        progress.require_snapshot(&captured[0], false);
        progress.tables[0].has_skipped = true;
        progress
            .apply(&Signal::parse("stop-snapshot", &Json::Null).unwrap(), &captured)
            .unwrap();
        assert_eq!(progress.tables.len(), 1);
    }
}
