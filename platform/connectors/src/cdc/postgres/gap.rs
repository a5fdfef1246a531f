//! Decides whether the server still has every change since a position. Pure.
//!
//! PostgreSQL reports few of these cases itself. It starts a replication wherever the slot is, and sends whatever the
//! publication had at the time.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use super::digests::{TableDigest, TableDigests};
use super::position::{SourceOffset, WalIdentity};
use crate::cdc::filters::digest;

/// The state of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SlotState {
    /// It does not exist.
    Missing,
    /// PostgreSQL has invalidated it.
    Lost(SlotLoss),
    /// It has the changes from this position on.
    Ready(u64),
}

/// Why PostgreSQL has invalidated a slot. It tells that from version 17 on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SlotLoss {
    WalRemoved,
    RowsRemoved,
    WalLevel,
    IdleTimeout,
    Unknown,
}

impl SlotLoss {
    /// Parses `invalidation_reason`.
    pub(crate) fn parse(reason: &str) -> SlotLoss {
        match reason {
            "wal_removed" => SlotLoss::WalRemoved,
            "rows_removed" => SlotLoss::RowsRemoved,
            "wal_level_insufficient" => SlotLoss::WalLevel,
            "idle_timeout" => SlotLoss::IdleTimeout,
            _ => SlotLoss::Unknown,
        }
    }

    fn describe(self) -> &'static str {
        match self {
            SlotLoss::WalRemoved => "PostgreSQL has deleted what it was to keep (max_slot_wal_keep_size)",
            SlotLoss::RowsRemoved => {
                "the primary has deleted rows of the catalog that it needs (hot_standby_feedback)"
            }
            SlotLoss::WalLevel => "the wal_level of the primary was not logical",
            SlotLoss::IdleTimeout => "it was not in use for longer than idle_replication_slot_timeout",
            SlotLoss::Unknown => {
                "PostgreSQL has deleted what it was to keep (max_slot_wal_keep_size; on a standby, hot_standby_feedback)"
            }
        }
    }
}

/// The server's write-ahead log.
#[derive(Debug)]
pub(crate) struct WalHistory {
    pub lineage: WalIdentity,
    /// Where each timeline ends on this server, the current one included.
    pub ends: BTreeMap<u64, u64>,
}

/// Why the topics cannot be continued from the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Gap {
    NoSlot,
    OtherServer,
    Diverged,
    Failover,
    SlotDropped,
    SlotLost(SlotLoss),
    SlotAhead,
    PublicationDropped,
}

impl Gap {
    pub(crate) fn describe(self, slot: &str, publication: &str) -> String {
        let lost = |reason| format!("the replication slot {slot} is lost: {reason}");
        match self {
            Gap::NoSlot => "snapshot.mode was initial_only, which keeps no position in the log".to_owned(),
            Gap::OtherServer => {
                "the server is another one than before: its system identifier differs".to_owned()
            }
            Gap::Diverged => {
                "the server has lost transactions that are in the topics, by a failover or a restore"
                    .to_owned()
            }
            Gap::Failover => lost("there was a failover, and the new primary has not kept it"),
            Gap::SlotDropped => lost("it was dropped"),
            Gap::SlotLost(loss) => lost(loss.describe()),
            Gap::SlotAhead => {
                lost("it was created again, advanced or read by another program, and skips changes")
            }
            Gap::PublicationDropped => format!("the publication {publication} was dropped or replaced"),
        }
    }
}

/// The position at which to resume with this server.
pub(crate) fn resume(
    mut position: SourceOffset,
    history: &WalHistory,
    slot: SlotState,
) -> Result<SourceOffset, Gap> {
    if position.commit_lsn == 0 && position.visible.is_some() {
        return Err(Gap::NoSlot);
    }
    let before = position.lineage.replace(history.lineage.clone());
    let failed_over = before.as_ref().is_some_and(|before| *before != history.lineage);
    if let Some(before) = &before {
        if before.system != history.lineage.system {
            return Err(Gap::OtherServer);
        }
        let end = history.ends.get(&before.timeline).copied().unwrap_or(0);
        // The initial snapshot may end in a part of the log that is not durable yet. That only matters on another
        // timeline.
        let copied = position
            .visible
            .as_ref()
            .filter(|_| failed_over)
            .map_or(0, |visible| visible.until_lsn);
        if position.commit_lsn.max(copied) > end || position.newest_lsn >= end {
            return Err(Gap::Diverged);
        }
        position.idle_lsn = position.idle_lsn.min(end);
    }
    if failed_over {
        position.keyless.forget_views();
    }
    match slot {
        // Debezium confirms more than it stores, so its offsets prove nothing.
        SlotState::Ready(lsn) if before.is_none() || lsn <= position.confirmable_lsn() => {
            position.idle_lsn = position.idle_lsn.max(lsn);
            Ok(position)
        }
        SlotState::Lost(loss) => Err(Gap::SlotLost(loss)),
        _ if failed_over => Err(Gap::Failover),
        SlotState::Ready(_) => Err(Gap::SlotAhead),
        SlotState::Missing => Err(Gap::SlotDropped),
    }
}

/// The first `server_version_num` whose slots `pg_upgrade` keeps.
const SLOT_UPGRADE_VERSION_MIN: u32 = 170_000;

/// `pg_upgrade` begins a new file of the log, and creates the slots within this many bytes. Files are multiples of 1 MiB.
const UPGRADED_SLOT_OFFSET_MAX: u64 = 4 << 10;

/// Carries a position and its publication over to a server that `pg_upgrade` has made of theirs. That server has another
/// system identifier, but continues the log and keeps the ids of tables. `pg_upgrade` refuses a slot with unread changes,
/// so none is missing.
pub(crate) fn follow_upgrade(
    position: &mut SourceOffset,
    before: &mut Publication,
    current: &Publication,
    history: &WalHistory,
    slot: SlotState,
) {
    let (SlotState::Ready(lsn), Some(lineage)) = (slot, &position.lineage) else {
        return;
    };
    let keeps_tables = before
        .names
        .iter()
        .any(|(id, name)| current.names.get(id) == Some(name));
    let is_upgrade = lineage.system != history.lineage.system
        && before.version >= Some(SLOT_UPGRADE_VERSION_MIN)
        && current.version >= before.version
        && keeps_tables
        && lsn > position.confirmable_lsn()
        && lsn % (1 << 20) < UPGRADED_SLOT_OFFSET_MAX
        && !position.in_snapshot;
    if !is_upgrade {
        return;
    }
    (position.lineage, position.idle_lsn) = (Some(history.lineage.clone()), lsn);
    (position.visible, position.begun) = (None, None);
    position.keyless.forget_views();
    // Publications and their memberships get new ids.
    (before.id, before.inserts_id) = (current.id, current.inserts_id);
    for (id, membership) in &mut before.tables {
        *membership = *current.tables.get(id).unwrap_or(membership);
    }
}

/// How many ids [`Publication::others`] keeps, so that it fits into an offset.
pub(crate) const OTHERS_MAX: usize = 2000;

/// How many names [`Publication::gone`] keeps.
const GONE_MAX: usize = 1000;

/// A change that was logged under a name that its table did not have at the last publication check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MisnamedChange {
    pub table: u32,
    /// A digest of that name.
    pub name: u32,
    pub xid: u32,
    pub commit_lsn: u64,
    /// Whether it was left out of its topic, because the table's first snapshot will have it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_skipped: bool,
}

/// The digests of a table's column list and row filter in a publication; 0 for none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Restriction {
    pub columns: u32,
    pub rows: u32,
}

/// Parses a member of an offset that has JSON as text.
pub(crate) fn nested<T: DeserializeOwned + Default>(field: &Json) -> T {
    let parsed = field.as_str().and_then(|text| serde_json::from_str(text).ok());
    parsed.unwrap_or_default()
}

/// A publication, by object ids. An object that is dropped and created again has another id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Publication {
    pub id: u32,
    /// The captured tables in it, each with the id of its membership; 0 if it is included without being named.
    pub tables: BTreeMap<u32, u32>,
    /// A digest of each one's name, since the names of thousands of tables would not fit into an offset.
    pub names: BTreeMap<u32, u32>,
    /// The digests of names that are no longer captured, while their topics keep their rows; oldest first.
    pub gone: Vec<u32>,
    /// A digest of the settings that chose them.
    pub lists: Option<u32>,
    /// The tables of the database that are not captured: those with the highest ids, if there are too many.
    pub others: BTreeSet<u32>,
    /// The partitions whose changes come under the name of a captured table, each with that table. `None` in the offsets
    /// of earlier releases, and if there are too many.
    pub partitions: Option<BTreeMap<u32, u32>>,
    /// The end of the log at the connector's last repair. The user has accepted the gaps before it.
    pub repaired_lsn: u64,
    /// The misnamed changes that no check has handled yet. The position has passed them, so a restart would not read
    /// them again.
    pub strays: Vec<MisnamedChange>,
    pub digests: TableDigests,
    /// The tables whose old rows a migration may have changed, and that have had no snapshot or repair since.
    pub outdated: BTreeSet<u32>,
    /// The captured tables with a column list or a row filter. `None` in the offsets of earlier releases.
    pub restrictions: Option<BTreeMap<u32, Restriction>>,
    /// The digests of the names under which a table had one, and that no table of the publication has.
    pub restricted_names: BTreeSet<u32>,
    /// Whether it leaves truncations out.
    pub lacks_truncations: bool,
    /// The schema and the name of each captured table that is a partition.
    pub partition_names: BTreeMap<u32, (String, String)>,
    /// The tables that have had a placeholder since their last snapshot or the last repair, each with a column.
    pub placeholders: BTreeMap<u32, String>,
    /// Whether every table has all its changes published from its creation.
    pub is_for_all_tables: bool,
    /// The id of the [inserts publication](super::publication), if there is one. Its tables are among `tables`.
    pub inserts_id: Option<u32>,
    /// Whether that one has the inserts of all tables, as release 0.5.0 created it.
    pub has_all_inserts: bool,
    /// The tables that only that one has.
    pub inserts_only: BTreeSet<u32>,
    /// The tables whose updates and deletions were not published for a while, since the last repair.
    pub incomplete: BTreeSet<u32>,
    /// The server's `server_version_num`; `None` in the offsets of earlier releases.
    pub version: Option<u32>,
}

impl Publication {
    pub(crate) fn from_json(offset: &Json) -> Option<Publication> {
        let number = |name: &str| {
            offset[name]
                .as_u64()
                .and_then(|number| u32::try_from(number).ok())
        };
        Some(Publication {
            digests: match &offset["digests"] {
                Json::Null => earlier_digests(offset),
                digests => nested(digests),
            },
            outdated: nested(&offset["outdated"]),
            restrictions: nested(&offset["restrictions"]),
            restricted_names: nested(&offset["restricted_names"]),
            lacks_truncations: offset["lacks_truncations"] == true,
            partition_names: nested(&offset["partition_names"]),
            placeholders: nested(&offset["placeholders"]),
            is_for_all_tables: offset["all_tables"] == true,
            inserts_id: number("inserts_id"),
            has_all_inserts: offset["all_inserts"] == true,
            inserts_only: nested(&offset["inserts_only"]),
            incomplete: nested(&offset["incomplete"]),
            version: number("version"),
            id: u32::try_from(offset["id"].as_u64()?).ok()?,
            tables: serde_json::from_str(offset["tables"].as_str()?).ok()?,
            names: serde_json::from_str(offset["names"].as_str().unwrap_or("{}")).ok()?,
            gone: serde_json::from_str(offset["gone"].as_str().unwrap_or("[]")).ok()?,
            lists: offset["lists"]
                .as_u64()
                .and_then(|lists| u32::try_from(lists).ok()),
            others: serde_json::from_str(offset["others"].as_str().unwrap_or("[]")).ok()?,
            partitions: serde_json::from_str(offset["partitions"].as_str().unwrap_or("null")).ok()?,
            repaired_lsn: offset["lsn_mended"].as_u64().unwrap_or(0),
            strays: serde_json::from_str(offset["strays"].as_str().unwrap_or("[]")).ok()?,
        })
    }

    pub(crate) fn to_json(&self) -> Json {
        let (tables, names) = (json!(self.tables).to_string(), json!(self.names).to_string());
        json!({
            "id": self.id,
            "tables": tables,
            "names": names,
            "gone": json!(self.gone).to_string(),
            "lists": self.lists,
            "others": json!(self.others).to_string(),
            "partitions": json!(self.partitions).to_string(),
            "lsn_mended": self.repaired_lsn,
            "strays": json!(self.strays).to_string(),
            "digests": json!(self.digests).to_string(),
            "outdated": json!(self.outdated).to_string(),
            "restrictions": json!(self.restrictions).to_string(),
            "restricted_names": json!(self.restricted_names).to_string(),
            "lacks_truncations": self.lacks_truncations,
            "partition_names": json!(self.partition_names).to_string(),
            "placeholders": json!(self.placeholders).to_string(),
            "all_tables": self.is_for_all_tables,
            "inserts_id": self.inserts_id,
            "all_inserts": self.has_all_inserts,
            "inserts_only": json!(self.inserts_only).to_string(),
            "incomplete": json!(self.incomplete).to_string(),
            "version": self.version,
        })
    }

    /// Notes the tables whose topics may differ from them, up to `before` or since.
    pub(crate) fn add_differences(&mut self, before: &Publication) {
        self.outdated.clone_from(&before.outdated);
        self.incomplete = self.listed_again(before).into_iter().collect();
        self.incomplete.extend(&before.incomplete);
        self.placeholders.clone_from(&before.placeholders);
        self.outdated.retain(|id| self.tables.contains_key(id));
        self.incomplete.retain(|id| self.tables.contains_key(id));
        self.placeholders.retain(|id, _| self.tables.contains_key(id));
    }

    /// The tables that the main publication lists now, and whose inserts alone were captured for a while since `before`.
    pub(crate) fn listed_again(&self, before: &Publication) -> Vec<u32> {
        let was_unlisted = |id: &u32, membership: &u32| match before.tables.get(id) {
            Some(earlier) => earlier != membership,
            None => before.incomplete.contains(id),
        };
        let listed = self
            .tables
            .iter()
            .filter(|(id, _)| !self.inserts_only.contains(id));
        let again =
            listed.filter(|(id, membership)| self.inserts_id.is_some() && was_unlisted(id, membership));
        again.map(|(id, _)| *id).collect()
    }

    /// Whether the topic of this name has had no record, as far as the checks of the publication have seen.
    pub(crate) fn has_unused_topic(&self, id: u32, name: &str) -> bool {
        !self.tables.contains_key(&id)
            && !self.incomplete.contains(&id)
            && !self.gone.contains(&digest(name))
            && !self.has_predecessor(id, name)
    }

    /// The partitions that a table has got since `before`.
    pub(crate) fn new_partitions(&self, before: &Publication, table: u32) -> Vec<u32> {
        let (Some(now), Some(then)) = (&self.partitions, &before.partitions) else {
            return Vec::new();
        };
        let new = now
            .iter()
            .filter(|(id, of)| **of == table && then.get(id) != Some(of));
        new.map(|(id, _)| *id).collect()
    }

    /// Whether a table has lost a partition since `before`.
    pub(crate) fn has_lost_partition(&self, before: &Publication, table: u32) -> bool {
        let (Some(now), Some(then)) = (&self.partitions, &before.partitions) else {
            return false;
        };
        then.iter()
            .any(|(id, of)| *of == table && now.get(id) != Some(of))
    }

    /// Notes the names that were captured in `before` or earlier, and are not now.
    pub(crate) fn note_gone(&mut self, before: &Publication) {
        let mut seen = BTreeSet::from_iter(self.names.values().copied());
        let restricted = before.all_restricted_names().filter(|name| !seen.contains(name));
        self.restricted_names = restricted.take(GONE_MAX).collect();
        let names = before.gone.iter().chain(before.names.values()).copied();
        self.gone = names.filter(|name| seen.insert(*name)).collect();
        self.gone.drain(..self.gone.len().saturating_sub(GONE_MAX));
    }

    /// The digests of the names of the tables that have or had a column list or a row filter.
    pub(crate) fn all_restricted_names(&self) -> impl Iterator<Item = u32> {
        let ids = self.restrictions.iter().flat_map(BTreeMap::keys);
        ids.filter_map(|id| self.names.get(id))
            .chain(&self.restricted_names)
            .copied()
    }

    /// Whether a table existed without being captured.
    pub(crate) fn leaves_out(&self, id: u32) -> bool {
        let is_older = self.others.len() >= OTHERS_MAX && self.others.first() > Some(&id);
        !self.tables.contains_key(&id) && (is_older || self.others.contains(&id))
    }

    /// Whether another table of the publication has this table's name.
    pub(crate) fn has_predecessor(&self, id: u32, name: &str) -> bool {
        let name = digest(name);
        self.names
            .iter()
            .any(|(other, known)| *other != id && *known == name)
    }

    /// Whether a table may have rows that never came under its name: it has been added to the publication since
    /// `before`, was renamed, or has taken the name of another. A table that is included without being named has been
    /// so since its creation, but its changes were left out while the settings did not choose it.
    pub(crate) fn is_newly_captured(&self, before: &Publication, id: u32, name: &str) -> bool {
        match (self.tables.get(&id), before.tables.contains_key(&id)) {
            (None, _) => false,
            (Some(_), true) => before.names.get(&id).is_some_and(|known| *known != digest(name)),
            (Some(membership), false) => {
                let has_other_lists = before.lists.is_some() && before.lists != self.lists;
                *membership != 0
                    || has_other_lists
                    || before.leaves_out(id)
                    || before.has_predecessor(id, name)
            }
        }
    }

    /// The tables that have been removed from the publication since `before`, even briefly.
    pub(crate) fn removed_since(&self, before: &Publication) -> BTreeSet<u32> {
        // A move between the two publications of a pair keeps the inserts: see `listed_again`.
        let has_moved = |table: &u32| {
            self.tables.contains_key(table)
                && (self.inserts_only.contains(table) || before.inserts_only.contains(table))
        };
        let changed = before
            .tables
            .iter()
            .filter(|(table, id)| self.tables.get(table) != Some(id) && !has_moved(table));
        changed.map(|(table, _)| *table).collect()
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct StoredColumns {
    names: BTreeMap<u32, Vec<Option<u16>>>,
    unsent: BTreeMap<u32, BTreeSet<usize>>,
}

/// The digests from the files and names that a state of release 0.6.0 has. They lack types and labels.
fn earlier_digests(offset: &Json) -> TableDigests {
    let storage: BTreeMap<u32, (u32, u32)> = nested(&offset["storage"]);
    let mut columns: StoredColumns = nested(&offset["columns"]);
    let digest = |(id, (file, version))| {
        let digest = TableDigest {
            file,
            version,
            names: columns.names.remove(&id)?,
            unsent: columns.unsent.remove(&id).unwrap_or_default(),
            ..TableDigest::default()
        };
        Some((id, digest))
    };
    TableDigests {
        tables: storage.into_iter().filter_map(digest).collect(),
        ..TableDigests::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_is_resumed_only_if_log_and_slot_continue_it() {
        let lineage = |system: &str, timeline| WalIdentity {
            system: system.into(),
            timeline,
        };
        let position = SourceOffset {
            commit_lsn: 50,
            newest_lsn: 60,
            idle_lsn: 70,
            lineage: Some(lineage("a", 1)),
            ..SourceOffset::default()
        };
        for (system, timeline, end, slot, expected) in [
            ("a", 1, 99, SlotState::Ready(70), Ok(70)),
            ("a", 1, 99, SlotState::Ready(71), Err(Gap::SlotAhead)),
            ("a", 1, 99, SlotState::Missing, Err(Gap::SlotDropped)),
            (
                "a",
                1,
                99,
                SlotState::Lost(SlotLoss::IdleTimeout),
                Err(Gap::SlotLost(SlotLoss::IdleTimeout)),
            ),
            ("a", 1, 40, SlotState::Ready(30), Err(Gap::Diverged)),
            ("b", 1, 99, SlotState::Ready(50), Err(Gap::OtherServer)),
            ("a", 2, 65, SlotState::Ready(50), Ok(65)),
            ("a", 2, 65, SlotState::Ready(68), Err(Gap::Failover)),
            ("a", 2, 60, SlotState::Ready(50), Err(Gap::Diverged)),
            ("a", 2, 99, SlotState::Missing, Err(Gap::Failover)),
        ] {
            let history = WalHistory {
                lineage: lineage(system, timeline),
                ends: [(1, end)].into(),
            };
            let resumed = resume(position.clone(), &history, slot).map(|position| position.confirmable_lsn());
            assert_eq!(resumed, expected, "{history:?} {slot:?}");
        }
        let history = WalHistory {
            lineage: lineage("a", 1),
            ends: [(1, 99)].into(),
        };
        let of_debezium = resume(SourceOffset::default(), &history, SlotState::Ready(80)).unwrap();
        assert!(resume(of_debezium, &history, SlotState::Ready(80)).is_ok());
    }

    #[test]
    fn a_table_is_a_newcomer_if_rows_may_have_missed_its_topic() {
        let before = Publication {
            tables: [(1, 0), (2, 0)].into(),
            names: [(1, digest("kept")), (2, digest("old"))].into(),
            others: [4].into(),
            ..Publication::default()
        };
        for (id, membership, name, expected) in [
            (1, 0, "kept", false),
            (2, 0, "renamed", true),
            (3, 0, "old", true),
            (3, 0, "created", false),
            (3, 30, "created", true),
            (4, 0, "was not listed", true),
        ] {
            let now = Publication {
                tables: [(id, membership)].into(),
                ..Publication::default()
            };
            assert_eq!(now.is_newly_captured(&before, id, name), expected, "{id} {name}");
        }
        let listing = |lists, tables: &[(u32, u32)]| Publication {
            tables: tables.iter().copied().collect(),
            lists: Some(lists),
            ..Publication::default()
        };
        assert!(listing(2, &[(3, 0)]).is_newly_captured(&listing(1, &[]), 3, "listed later"));
        let stored = Publication::from_json(&json!({"id": 1, "tables": "{\"1\":10}"})).unwrap();
        assert!(!stored.is_newly_captured(&stored, 1, "without a stored name"));
    }

    #[test]
    fn tables_that_are_too_old_to_be_kept_count_as_left_out() {
        let publication = Publication {
            tables: [(1, 0)].into(),
            others: (10..).step_by(2).take(OTHERS_MAX).collect(),
            ..Publication::default()
        };
        let left_out = [1, 2, 10, 11, 100_000].map(|id| publication.leaves_out(id));
        assert_eq!(left_out, [false, true, true, false, false]);
    }

    #[test]
    fn a_table_that_was_added_again_counts_as_removed() {
        let before = Publication {
            id: 1,
            tables: [(1, 10), (2, 20), (3, 30)].into(),
            ..Publication::default()
        };
        let now = Publication {
            id: 1,
            tables: [(1, 10), (2, 21), (4, 40)].into(),
            names: [(1, 7)].into(),
            gone: vec![3],
            lists: Some(8),
            others: [5].into(),
            partitions: Some([(6, 1)].into()),
            repaired_lsn: 9,
            strays: vec![MisnamedChange {
                table: 1,
                name: 2,
                xid: 3,
                commit_lsn: 4,
                is_skipped: true,
            }],
            digests: TableDigests {
                labels: [(1, 2)].into(),
                ..TableDigests::default()
            },
            outdated: [2].into(),
            restrictions: Some([(1, Restriction { columns: 2, rows: 3 })].into()),
            restricted_names: [7].into(),
            lacks_truncations: true,
            partition_names: [(6, ("s".to_owned(), "t".to_owned()))].into(),
            placeholders: [(1, "body".to_owned())].into(),
            inserts_id: Some(2),
            has_all_inserts: true,
            inserts_only: [4].into(),
            is_for_all_tables: true,
            incomplete: [1].into(),
            version: Some(180_000),
        };
        assert_eq!(now.removed_since(&before), [2, 3].into());
        assert_eq!(Publication::from_json(&now.to_json()), Some(now));
    }
}
