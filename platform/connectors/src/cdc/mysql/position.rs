//! The position in the binary log, as it is stored. The keys are Debezium's where it has them. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::event::BinlogCoordinates;
use super::gtid::GtidSet;
use crate::cdc::filters::digest;
use crate::cdc::keyless::KeylessTables;
use crate::cdc::signal::IncrementalProgress;
use crate::cdc::snapshot::FinishedTables;
use crate::jdbc::TableId;

/// How many tables that are gone are remembered. They are part of every offset.
const GONE_MAX: usize = 1000;

/// How many sessions with temporary tables are remembered. They are part of every offset.
const TEMPORARY_TABLE_SESSIONS_MAX: usize = 100;

/// How many rows of each table were read. Statements are counted under the empty name. Another server splits the rows
/// of a transaction into other events, so events are not counted.
pub(crate) type RowCounts = BTreeMap<String, u64>;

/// The fields that Klamm adds to Debezium's offsets.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct OffsetExtras {
    /// The server whose files the coordinates are in, and when it created the current one.
    pub server: String,
    pub created: u32,
    /// The transactions that were read in part, by their id. After a failover, others may come first.
    pub begun: BTreeMap<String, RowCounts>,
    /// A digest of the settings that choose tables.
    pub lists: Option<u32>,
    /// Before this file and position, a table with a change that cannot be read is snapshotted again.
    #[serde(rename = "mends_until")]
    pub repairs_until: Option<(String, u64)>,
    /// The end of the log when the snapshot ended.
    pub copied_until: Option<(String, u64)>,
    /// Digests of the names of tables that are gone, or no longer captured, while their topics have rows, oldest first.
    pub gone: Vec<u32>,
    /// The tables with unknown columns whose topics have none of their rows.
    pub empty_topics: BTreeSet<String>,
    /// What version 0.2.0 stored in their place. It kept a table there after its snapshot.
    #[serde(skip_serializing)]
    pub unread: BTreeSet<String>,
    /// Whether the snapshot follows a gap, so that a truncate event precedes each table.
    pub snapshot_truncates: bool,
    /// Whether the catalog has the uncaptured tables that existed before the connector, as far as they fit.
    pub knows_uncaptured_tables: bool,
    /// The thread ids of the last sessions that have logged a CREATE TEMPORARY TABLE, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub temporary_table_sessions: Vec<u32>,
    /// The last tables that triggers of pt-online-schema-change keep equal to their originals, as `DATABASE.TABLE`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub synced_copies: Vec<String>,
    /// Warnings for the user, oldest first. A repair request clears them.
    pub warnings: Vec<String>,
    /// Like those, the tables whose topics may lack changes, each with the cause.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missed_changes: Vec<String>,
}

/// How many migrations of pt-online-schema-change may run at once.
const SYNCED_COPIES_MAX: usize = 100;

impl OffsetExtras {
    /// Notes the copy of a migration, if `sql` creates the trigger by which pt-online-schema-change deletes its rows.
    pub(crate) fn add_synced_copy(&mut self, sql: &str) {
        let trigger = sql
            .split_once("pt_osc_")
            .filter(|(head, _)| head.contains("TRIGGER"));
        let target =
            trigger.and_then(|(_, body)| body.split_once("DELETE IGNORE FROM ")?.1.split_once(" WHERE "));
        let Some((target, _)) = target else { return };
        let copies = &mut self.synced_copies;
        copies.push(target.trim().replace('`', ""));
        copies.drain(..copies.len().saturating_sub(SYNCED_COPIES_MAX));
    }

    /// Forgets that a table is such a copy, and returns whether it was one.
    pub(crate) fn take_synced_copy(&mut self, table: &TableId) -> bool {
        let name = table.plain();
        let copies = self
            .synced_copies
            .extract_if(.., |copy| copy.eq_ignore_ascii_case(&name));
        copies.count() > 0
    }

    /// Notes that a session logs the statements about its temporary tables.
    ///
    /// The session becomes the newest in the list, and the oldest ones beyond the limit are forgotten.
    pub(crate) fn add_temporary_table_session(&mut self, thread: u32) {
        let sessions = &mut self.temporary_table_sessions;
        sessions.retain(|other| *other != thread);
        sessions.push(thread);
        sessions.drain(..sessions.len().saturating_sub(TEMPORARY_TABLE_SESSIONS_MAX));
    }

    /// Notes that a table is no longer followed, while its rows stay in its topic.
    pub(crate) fn add_gone(&mut self, table: &TableId) {
        self.take_gone(table);
        self.gone.push(digest(&table.quoted()));
        self.gone.drain(..self.gone.len().saturating_sub(GONE_MAX));
        self.empty_topics.remove(&table.plain());
    }

    /// Whether the topic of a table has the rows of an earlier one of its name.
    pub(crate) fn is_gone(&self, table: &TableId) -> bool {
        self.gone.contains(&digest(&table.quoted()))
    }

    /// Notes that a table of this name is followed again. Returns whether its topic has rows from before.
    pub(crate) fn take_gone(&mut self, table: &TableId) -> bool {
        let (name, count) = (digest(&table.quoted()), self.gone.len());
        self.gone.retain(|other| *other != name);
        self.gone.len() < count
    }
}

pub(crate) fn to_stored(at: &BinlogCoordinates) -> Option<(String, u64)> {
    Some((at.file.to_string(), at.pos))
}

pub(crate) fn is_before(at: &BinlogCoordinates, until: Option<&(String, u64)>) -> bool {
    until.is_some_and(|(file, pos)| {
        *at < BinlogCoordinates {
            file: file.as_str().into(),
            pos: *pos,
        }
    })
}

/// A binlog position between two groups of events.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct BinlogPosition {
    pub at: BinlogCoordinates,
    /// The GTIDs of all earlier transactions; `None` on a server without GTIDs. They take precedence over the
    /// coordinates, since every server knows them.
    pub gtids: Option<GtidSet>,
}

#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct SourceOffset {
    /// The binlog position after the last complete group.
    pub binlog: BinlogPosition,
    /// From a Debezium offset, which points at the BEGIN of a transaction: the number of events that were read, and of
    /// rows in the next event.
    pub skips: Option<(u64, u64)>,
    /// Whether the snapshot is still being read, and how far it has come.
    pub in_snapshot: bool,
    pub finished: FinishedTables,
    pub keyless: KeylessTables,
    /// When the last group was written, in seconds since 1970.
    pub seconds: i64,
    pub notes: OffsetExtras,
    /// Incremental snapshots.
    pub progress: IncrementalProgress,
}

/// A digest that binds the stored definitions to an offset. Users can alter offsets, and Debezium may have run in
/// between.
fn seal(offset: &Json, definitions: u32) -> u32 {
    digest(&format!(
        "{} {} {} {definitions}",
        offset["file"], offset["pos"], offset["gtids"]
    ))
}

impl SourceOffset {
    /// Parses an offset. Also returns whether the stored definitions, which have this digest, belong to it.
    pub(crate) fn from_json(offset: &Json, definitions: u32) -> Result<(SourceOffset, bool), String> {
        let number = |name: &str| {
            offset[name]
                .as_u64()
                .or_else(|| offset[name].as_str()?.parse().ok())
        };
        let is_sealed = number("seal") == Some(seal(offset, definitions).into());
        let gtids = offset["gtids"]
            .as_str()
            .map(|text| GtidSet::parse(text).ok_or("its gtids are no set of GTIDs"));
        let file = offset["file"].as_str().ok_or("it has no file")?.into();
        let snapshot = &offset["snapshot"];
        let notes = offset["notes"].as_str().filter(|_| is_sealed);
        let in_snapshot = (snapshot == true || snapshot == "true" || snapshot == "INITIAL")
            && offset["snapshot_completed"] != true;
        let mut position = SourceOffset {
            binlog: BinlogPosition {
                at: BinlogCoordinates {
                    file,
                    pos: number("pos").ok_or("it has no pos")?,
                },
                gtids: gtids.transpose()?,
            },
            skips: number("event").map(|events| (events, number("row").unwrap_or(0))),
            in_snapshot,
            finished: FinishedTables::from_offset(offset),
            keyless: KeylessTables::from_offset(offset, in_snapshot),
            seconds: offset["ts_sec"].as_i64().unwrap_or(0),
            notes: notes
                .and_then(|text| serde_json::from_str(text).ok())
                .unwrap_or_default(),
            progress: offset["incremental"]
                .as_str()
                .and_then(|text| serde_json::from_str(text).ok())
                .unwrap_or_default(),
        };
        let unread = std::mem::take(&mut position.notes.unread);
        let queued = position.progress.tables.iter().map(|copying| copying.table());
        let awaiting = queued
            .filter(|table| unread.contains(&table.plain()) && position.progress.awaits_snapshot(table));
        position
            .notes
            .empty_topics
            .extend(awaiting.map(|table| table.plain()));
        Ok((position, is_sealed))
    }

    pub(crate) fn to_json(&self, definitions: u32) -> Json {
        let BinlogPosition { at, gtids } = &self.binlog;
        let mut offset = json!({"file": at.file.as_str(), "pos": at.pos, "ts_sec": self.seconds});
        if let Some(gtids) = gtids {
            offset["gtids"] = gtids.to_string().into();
        }
        if let Some((events, rows)) = self.skips {
            (offset["event"], offset["row"]) = (events.into(), rows.into());
        }
        if self.in_snapshot {
            (offset["snapshot"], offset["snapshot_completed"]) = ("INITIAL".into(), false.into());
            self.finished.add_to_offset(&mut offset);
        }
        self.keyless.add_to_offset(&mut offset, self.in_snapshot);
        // As text: Kafka Connect refuses offsets with nested values.
        if !self.progress.tables.is_empty() {
            offset["incremental"] = json!(self.progress).to_string().into();
        }
        offset["notes"] = json!(self.notes).to_string().into();
        offset["seal"] = seal(&offset, definitions).into();
        offset
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unread_table_of_version_0_2_has_an_empty_topic_only_before_its_snapshot() {
        let queued =
            json!({"schema": "d", "name": "t", "filter": null, "after": [], "until": [], "is_owed": true});
        let mut offset =
            json!({"file": "log.000003", "pos": 800, "notes": r#"{"unread": ["d.t", "d.done"]}"#});
        offset["incremental"] = json!({"tables": [queued], "paused": false}).to_string().into();
        offset["seal"] = seal(&offset, 0).into();
        let (position, _) = SourceOffset::from_json(&offset, 0).unwrap();
        assert_eq!(position.notes.empty_topics, ["d.t".to_owned()].into());
    }

    #[test]
    fn stored_definitions_count_only_with_the_offset_that_they_were_stored_with() {
        let theirs =
            json!({"file": "log.000003", "pos": 800, "gtids": "0-1-7", "event": 2, "row": 1, "server_id": 1});
        let (mut position, is_sealed) = SourceOffset::from_json(&theirs, 0).unwrap();
        assert_eq!(
            (position.skips, position.in_snapshot, is_sealed),
            (Some((2, 1)), false, false)
        );
        position
            .notes
            .begun
            .insert("0-1-8".into(), [("d.t".into(), 5)].into());
        let mut ours = position.to_json(7);
        assert_eq!(SourceOffset::from_json(&ours, 7), Ok((position, true)));
        assert!(!SourceOffset::from_json(&ours, 8).unwrap().1);
        ours["pos"] = 4.into();
        let (moved, is_sealed) = SourceOffset::from_json(&ours, 7).unwrap();
        assert!(!is_sealed && moved.notes.begun.is_empty());
    }
}
