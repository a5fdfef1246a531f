//! The position of change data capture, and the part of its log that the server may delete. Pure.

use serde_json::{Value as Json, json};

use crate::cdc::keyless::{KeylessTables, StoredView};
use crate::cdc::signal::IncrementalProgress;
use crate::cdc::snapshot::FinishedTables;

/// The transactions that a snapshot contains: `10:20:10,14,15` are all below 20 except these three.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct XidSnapshot {
    first_running: u64,
    first_unassigned: u64,
    running: Vec<u64>,
    /// The snapshot contains no transaction that was committed after this position, whatever its id.
    pub until_lsn: u64,
}

impl XidSnapshot {
    /// Parses the value of `pg_current_snapshot`.
    pub(crate) fn parse(text: &str, until_lsn: u64) -> Option<XidSnapshot> {
        let mut parts = text.splitn(3, ':');
        let (first_running, first_unassigned) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let running = parts.next()?.split(',').filter(|id| !id.is_empty());
        Some(XidSnapshot {
            first_running,
            first_unassigned,
            running: running.map(|id| id.parse().ok()).collect::<Option<_>>()?,
            until_lsn,
        })
    }

    /// The same snapshot on a standby: it contains the transactions that were committed before a position.
    pub(crate) fn replayed_to(self, until_lsn: u64) -> XidSnapshot {
        XidSnapshot {
            first_running: self.first_unassigned,
            first_unassigned: self.first_unassigned,
            running: Vec::new(),
            until_lsn,
        }
    }

    pub(crate) fn to_stored(&self) -> StoredView {
        (self.text(), self.until_lsn)
    }

    fn text(&self) -> String {
        let running: Vec<String> = self.running.iter().map(u64::to_string).collect();
        format!(
            "{}:{}:{}",
            self.first_running,
            self.first_unassigned,
            running.join(",")
        )
    }

    /// Whether all transactions up to this id had ended.
    pub(crate) fn is_behind(&self, id: u64) -> bool {
        self.first_running > id
    }

    /// Whether the snapshot contains a transaction with this commit position.
    pub(crate) fn has_seen(&self, xid: u32, commit_lsn: u64) -> bool {
        if commit_lsn >= self.until_lsn {
            return false;
        }
        // The log has only the lower half of each id; the upper half is that of the nearest id.
        let near = self.first_unassigned;
        let id = (near & !0xffff_ffff) | u64::from(xid);
        let id = if id > near + 0x8000_0000 {
            id.saturating_sub(1 << 32)
        } else {
            id
        };
        id < self.first_running || (id < self.first_unassigned && !self.running.contains(&id))
    }
}

/// The position of change data capture. The keys are Debezium's where it has them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SourceOffset {
    /// The position after the last complete transaction; 0 after a snapshot without a slot.
    pub commit_lsn: u64,
    /// The transaction after it, and how many of its changes were read.
    pub begun: Option<(u32, u64)>,
    /// The transactions in the snapshot; `None` once the log has passed them.
    pub visible: Option<XidSnapshot>,
    /// Whether the snapshot is still being read, and how far it has come.
    pub in_snapshot: bool,
    pub finished: FinishedTables,
    /// The `lsn` of its rows. A retry keeps it, since the changes after the first attempt follow its rows too.
    pub snapshot_lsn: Option<u64>,
    pub keyless: KeylessTables,
    /// From `commit_lsn` up to here, the log has nothing for the topics.
    pub idle_lsn: u64,
    /// The commit of the newest transaction with records in the topics, which may be the `begun` one.
    pub newest_lsn: u64,
    /// The log that these positions are in; `None` in Debezium's offsets.
    pub lineage: Option<WalIdentity>,
    /// Incremental snapshots.
    pub progress: IncrementalProgress,
}

/// Identifies a write-ahead log. A standby has the system of its primary, and a new timeline once it is promoted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct WalIdentity {
    pub system: String,
    pub timeline: u64,
}

impl SourceOffset {
    /// Parses a stored offset, including Debezium's.
    pub(crate) fn from_json(offset: &Json) -> Option<SourceOffset> {
        let number = |name: &str| offset[name].as_u64();
        let in_snapshot = offset["snapshot_completed"].as_bool() == Some(false)
            || (!offset["snapshot"].is_null() && offset["last_snapshot_record"].as_bool() != Some(true));
        let visible = offset["visible"].as_str().zip(number("visible_until"));
        Some(SourceOffset {
            commit_lsn: number("lsn_commit").or(number("lsn_proc")).or(number("lsn"))?,
            begun: number("txId")
                .and_then(|xid| u32::try_from(xid).ok())
                .zip(number("changes")),
            visible: visible.and_then(|(text, until)| XidSnapshot::parse(text, until)),
            in_snapshot,
            finished: FinishedTables::from_offset(offset),
            snapshot_lsn: number("lsn_snapshot"),
            keyless: KeylessTables::from_offset(offset, in_snapshot),
            idle_lsn: number("lsn_idle").unwrap_or(0),
            newest_lsn: number("lsn_newest").unwrap_or(0),
            lineage: offset["system"]
                .as_str()
                .zip(number("timeline"))
                .map(|(system, timeline)| WalIdentity {
                    system: system.to_owned(),
                    timeline,
                }),
            progress: offset["incremental"]
                .as_str()
                .and_then(|text| serde_json::from_str(text).ok())
                .unwrap_or_default(),
        })
    }

    /// Once this position is committed, the server may delete its log up to here.
    ///
    /// Invariant: the task never confirms more. A slot that is further was moved or created again, and skips changes.
    pub(crate) fn confirmable_lsn(&self) -> u64 {
        self.commit_lsn.max(self.idle_lsn)
    }

    /// The offset to store.
    pub(crate) fn to_json(&self) -> Json {
        let mut offset =
            json!({"lsn": self.commit_lsn, "lsn_commit": self.commit_lsn, "lsn_proc": self.commit_lsn});
        if let Some((xid, changes)) = self.begun {
            offset["txId"] = xid.into();
            offset["changes"] = changes.into();
        }
        if let Some(visible) = &self.visible {
            offset["visible"] = visible.text().into();
            offset["visible_until"] = visible.until_lsn.into();
        }
        offset["lsn_idle"] = self.idle_lsn.into();
        offset["lsn_newest"] = self.newest_lsn.into();
        if let Some(lineage) = &self.lineage {
            offset["system"] = lineage.system.as_str().into();
            offset["timeline"] = lineage.timeline.into();
        }
        if !self.progress.tables.is_empty() {
            // As text: Kafka Connect refuses offsets with nested values.
            offset["incremental"] = json!(self.progress).to_string().into();
        }
        if self.in_snapshot {
            offset["snapshot"] = "INITIAL".into();
            offset["snapshot_completed"] = false.into();
            self.finished.add_to_offset(&mut offset);
            if let Some(lsn) = self.snapshot_lsn {
                offset["lsn_snapshot"] = lsn.into();
            }
        }
        self.keyless.add_to_offset(&mut offset, self.in_snapshot);
        offset
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_has_seen_what_was_committed_before_it_and_nothing_else() {
        let visible = XidSnapshot::parse("10:20:10,14", 500).unwrap();
        for (xid, lsn, seen) in [
            (9, 1, true),
            (10, 1, false),
            (12, 1, true),
            (14, 1, false),
            (20, 1, false),
            (9, 500, false),
        ] {
            assert_eq!(visible.has_seen(xid, lsn), seen, "{xid} at {lsn}");
        }
        // Ids wrap around after 2^32 transactions.
        let visible = XidSnapshot::parse("4294967298:4294967300:", 500).unwrap();
        for (xid, seen) in [(1, true), (u32::MAX, true), (3, true), (4, false)] {
            assert_eq!(visible.has_seen(xid, 1), seen, "{xid}");
        }
        assert_eq!(XidSnapshot::parse("10", 1), None);
    }

    #[test]
    fn positions_read_back_and_those_of_debezium_are_understood() {
        let position = SourceOffset {
            snapshot_lsn: None,
            commit_lsn: 77,
            begun: Some((5, 3)),
            visible: XidSnapshot::parse("10:20:10,14", 500),
            in_snapshot: false,
            finished: FinishedTables::default(),
            keyless: KeylessTables::default(),
            idle_lsn: 80,
            newest_lsn: 90,
            lineage: Some(WalIdentity {
                system: "7".into(),
                timeline: 2,
            }),
            progress: IncrementalProgress {
                tables: [Default::default()].into(),
                paused: true,
            },
        };
        assert_eq!(SourceOffset::from_json(&position.to_json()), Some(position));
        let theirs = json!({"lsn_proc": 9, "lsn": 12, "txId": 4, "ts_usec": 1});
        let position = SourceOffset::from_json(&theirs).unwrap();
        assert_eq!(
            (position.commit_lsn, position.begun, position.in_snapshot),
            (9, None, false)
        );
        let unfinished = json!({"lsn": 9, "snapshot": "INITIAL", "snapshot_completed": false});
        assert!(SourceOffset::from_json(&unfinished).unwrap().in_snapshot);
    }

    #[test]
    fn the_server_keeps_what_is_not_committed_and_forgets_the_rest_also_when_it_is_quiet() {
        let mut position = SourceOffset {
            commit_lsn: 10,
            idle_lsn: 30,
            ..SourceOffset::default()
        };
        assert_eq!(position.confirmable_lsn(), 30);
        position.commit_lsn = 100;
        assert_eq!(position.confirmable_lsn(), 100);
        (position.begun, position.newest_lsn) = (Some((5, 3)), 120);
        assert_eq!(
            position.confirmable_lsn(),
            100,
            "the rest of a transaction is still to come"
        );
    }
}
