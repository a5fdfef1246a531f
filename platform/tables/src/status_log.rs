//! [`StatusLog`]: the tables' statuses and sync requests, which the nodes share through a compacted topic. No table's content depends on it.
//!
//! ```text
//! key            value
//! FOLDER@NODE    a Status, as JSON, with the owner epochs of that node
//! FOLDER@sync    the offsets that `klamm table sync` waits for, as a JSON array
//! FOLDER@erase   empty JSON: a request of `klamm table erase`
//! FOLDER@accept  empty JSON: a request of `klamm table sync --accept-differences`
//! TOPIC@stale    a StaleNotice, as JSON, from a worker of Connect
//! TOPIC@repeated the same, from any worker, for a table that began later or in another cluster
//! NODE@key       the key of the catalog's tokens, as a JSON array
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use klamm_client::admin::{NewTopic, TimeSpec};
use klamm_client::consumer::{ConsumerOptions, StartPosition};
use klamm_client::producer::{ProducerOptions, ProducerRecord};
use klamm_client::{Admin, Cluster, Consumer, Error, Producer};
use klamm_monitoring::account::RecordAccount;
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use serde::{Deserialize, Serialize};

use crate::head::OwnerEpoch;
use crate::rows::Mode;
use crate::stale_rows::StaleNotice;
use crate::token::TokenKey;

/// The topic with the status of all tables.
pub const STATUS_TOPIC: &str = "_klamm-tables";

/// The topic setting that enables a table.
pub const SETTING: &str = "klamm.table";

/// The topic setting that starts a new table when it changes.
pub const VERSION_SETTING: &str = "klamm.table.version";

/// The topic setting that gives plain JSON columns.
pub const INFER_SETTING: &str = "klamm.table.infer.columns";

/// How long a table's warning outlasts its cause.
const WARNING_MS: i64 = klamm_monitoring::account::RECENT_MS;

const TOPIC: Str = Str::from_static(STATUS_TOPIC);

/// The table that a topic's settings request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableSpec {
    pub(crate) topic: Str,
    pub(crate) topic_id: String,
    pub(crate) mode: Mode,
    /// The table's folder. It depends on the cluster, the topic, the mode and the version.
    pub(crate) folder: String,
    /// The number of its partitions.
    pub partitions: usize,
    /// The node that writes the table: the leader of partition 0.
    pub writer: i32,
    /// The topic's [`INFER_SETTING`].
    pub infers_columns: bool,
    /// If the topic was restored and continues a table: the end offset of each partition in the backup.
    pub(crate) restored_ends: Option<Vec<i64>>,
}

impl TableSpec {
    /// `None` if the topic's settings request no table. The caller fills in the public fields.
    pub fn of(
        cluster_id: &str,
        (topic, topic_id): (&Str, String),
        mode: &str,
        version: Option<&str>,
    ) -> Option<TableSpec> {
        let mode = [Mode::Append, Mode::Upsert]
            .into_iter()
            .find(|known| known.name() == mode.trim())?;
        let version = version
            .and_then(|version| version.trim().parse().ok())
            .unwrap_or(1_i32);
        Some(TableSpec {
            folder: format!("{cluster_id}/{topic}/{topic_id}-{}-{version}", mode.name()),
            topic: topic.detached(),
            topic_id,
            mode,
            partitions: 0,
            writer: -1,
            infers_columns: false,
            restored_ends: None,
        })
    }
}

/// The cluster's metadata, as far as it concerns tables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topics {
    /// The cluster's id.
    pub cluster_id: Str,
    /// The tables that topics request.
    pub wanted: Vec<TableSpec>,
    /// Whether the topic [`STATUS_TOPIC`] exists.
    pub has_board: bool,
}

/// The state of a table, as its writer last reported it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TableStatus {
    /// The name of its topic.
    pub topic: String,
    pub(crate) topic_id: String,
    /// Whether it has every record, or the latest of each key.
    pub mode: Mode,
    pub(crate) folder: String,
    /// Its address in the store; empty before its first commit.
    pub location: String,
    /// The node that writes it.
    pub node: i32,
    /// The next offset of each partition.
    pub offsets: Vec<i64>,
    /// How many offsets of the topic it lacks.
    pub lag: i64,
    /// Its rows.
    pub rows: i64,
    /// Its files with rows or deletes.
    pub files: i64,
    /// Their size.
    pub bytes: u64,
    /// The records that it has read, written and left out.
    pub account: RecordAccount,
    /// The rows in its table of rejects.
    pub rejects: i64,
    /// Offsets that retention or compaction deleted before the table had them.
    pub missed: i64,
    /// Those of them that compaction may have removed, with tombstones among them.
    pub compacted: i64,
    /// Offsets that the table has, and that the topic lost afterwards.
    pub rewound: i64,
    /// When `missed` or `rewound` last rose, in milliseconds since 1970.
    pub diverged_ms: i64,
    /// Why its rows differ from their source for good, with the remedy.
    pub inconsistency: Option<String>,
    /// When it last got a reject, in milliseconds since 1970; 0 if never.
    pub rejected_ms: i64,
    /// Whether readers get no further records until the user has repaired or accepted the inconsistency.
    pub is_stopped: bool,
    /// The offset of each partition at which it began.
    pub(crate) began_offsets: Vec<i64>,
    /// Whether the catalog serves the topic's previous table, until this one has caught up.
    pub is_rebuilding: bool,
    /// Whether its values are JSON, which [`INFER_SETTING`] would give columns.
    pub can_infer_columns: bool,
    /// Whether the names of its columns come from the records, and may thus be personal data.
    pub has_inferred_columns: bool,
    /// Where a query of one column would leave values out, each with the remedy.
    pub column_warnings: Vec<String>,
    /// Why it is not written.
    pub error: Option<String>,
    /// Whether only an operator can resolve the error.
    pub is_refused: bool,
    /// Whether its topic was deleted.
    #[serde(skip)]
    pub is_kept: bool,
    /// Whether it waits for a failover, as the cluster is a standby.
    #[serde(skip)]
    pub(crate) is_paused: bool,
    #[serde(rename = "tenures")]
    pub(crate) owner_epochs: Vec<OwnerEpoch>,
    /// The entry of [`StatusLog::sync_offsets`] after which the writer last checked the store.
    #[serde(rename = "answered")]
    pub(crate) synced_request: i64,
    /// The entry of [`StatusLog::erase_offsets`] that the writer has last carried out.
    pub(crate) erased_request: i64,
    /// The same for [`StatusLog::accept_offsets`].
    pub(crate) accepted_request: i64,
    /// The subjects of other topics that it uses, and that its successor may use too.
    pub(crate) subjects: BTreeSet<String>,
}

impl TableStatus {
    pub(crate) fn of(spec: &TableSpec) -> TableStatus {
        TableStatus {
            topic: spec.topic.to_string(),
            topic_id: spec.topic_id.clone(),
            mode: spec.mode,
            folder: spec.folder.clone(),
            node: spec.writer,
            ..TableStatus::default()
        }
    }

    /// The key of its record.
    pub(crate) fn key(&self) -> String {
        format!("{}@{}", self.folder, self.node)
    }

    /// Whether the folder belongs to the topic. The catalog checks a user's right to the topic, and then reads the
    /// folder, but any user who may request a sync can write a status too.
    fn is_of_its_topic(&self) -> bool {
        self.folder.split('/').nth(1) == Some(&*self.topic) && !["", ".", ".."].contains(&&*self.topic)
    }

    /// The table's name in catalogs. Kafka allows no two topics that differ only in `.` and `_`.
    pub fn name(&self) -> String {
        self.topic.replace('.', "_")
    }

    /// One word for its state.
    pub fn state(&self) -> &'static str {
        match self {
            TableStatus { is_kept: true, .. } => "kept",
            TableStatus { is_paused: true, .. } => "paused",
            TableStatus { error: Some(_), .. } => "failing",
            _ if self.location.is_empty() => "starting",
            TableStatus { is_stopped: true, .. } => "stopped",
            TableStatus {
                is_rebuilding: true, ..
            } => "rebuilding",
            _ => "running",
        }
    }

    /// Whether it has rejected a record in the last day.
    pub fn has_new_rejects(&self, now_ms: i64) -> bool {
        self.rejected_ms > 0 && now_ms - self.rejected_ms < WARNING_MS
    }

    /// What its owner should know, beside [`TableStatus::error`]: the most important first.
    pub fn warnings(&self, now_ms: i64) -> Vec<String> {
        let rejects = self.has_new_rejects(now_ms).then(|| {
            format!(
                "it has rejected records in the last day: klamm_rejects.{} has the reasons",
                self.name()
            )
        });
        let json = (self.can_infer_columns && !self.is_kept)
            .then(|| format!("its values are JSON: set {INFER_SETTING}=true for the topic to get columns"));
        self.inconsistency
            .clone()
            .into_iter()
            .chain(rejects)
            .chain(self.column_warnings.iter().cloned())
            .chain(json)
            .collect()
    }
}

/// The content of the status topic.
#[derive(Default)]
pub(crate) struct StatusLog {
    /// By folder and node, each with the offset of its record.
    statuses: BTreeMap<(String, i32), (i64, TableStatus)>,
    pub syncs: BTreeMap<String, Vec<i64>>,
    /// By folder, the offset after the last record of `klamm table sync`.
    pub sync_offsets: BTreeMap<String, i64>,
    /// The same for `klamm table erase`.
    pub erase_offsets: BTreeMap<String, i64>,
    /// The same for `klamm table sync --accept-differences`.
    pub accept_offsets: BTreeMap<String, i64>,
    /// The latest notice for each topic.
    pub stale_notices: BTreeMap<String, StaleNotice>,
    /// By node.
    pub token_keys: BTreeMap<i32, TokenKey>,
    /// The offset up to which it was read.
    pub next: i64,
    /// The topic's end when this node began to read it.
    pub first_end: Option<i64>,
}

impl StatusLog {
    /// Whether it knows every table that existed when this node began to read.
    pub(crate) fn is_loaded(&self) -> bool {
        self.first_end.is_some_and(|end| self.next >= end)
    }

    /// Applies a record of the topic. Ignores records that it does not understand, which another release may have
    /// written.
    pub(crate) fn apply(&mut self, offset: i64, key: &[u8], value: Option<&[u8]>) -> Option<()> {
        let (folder, what) = std::str::from_utf8(key).ok()?.rsplit_once('@')?;
        let folder = folder.to_owned();
        if what == "sync" {
            self.sync_offsets.insert(folder.clone(), offset + 1);
        }
        match (what, value) {
            ("erase", None) => drop(self.erase_offsets.remove(&folder)),
            ("erase", Some(_)) => drop(self.erase_offsets.insert(folder, offset + 1)),
            ("accept", None) => drop(self.accept_offsets.remove(&folder)),
            ("accept", Some(_)) => drop(self.accept_offsets.insert(folder, offset + 1)),
            ("stale", None) => drop(self.stale_notices.remove(&folder)),
            ("stale", Some(value)) => drop(
                self.stale_notices
                    .insert(folder, serde_json::from_slice(value).ok()?),
            ),
            ("repeated", value) => {
                let notice: StaleNotice = serde_json::from_slice(value?).ok()?;
                let known = self.stale_notices.get(&folder);
                if known.is_none_or(|known| known.time_ms <= notice.time_ms) {
                    self.stale_notices.insert(folder, notice);
                }
            }
            ("key", None) => drop(self.token_keys.remove(&folder.parse::<i32>().ok()?)),
            ("key", Some(value)) => drop(
                self.token_keys
                    .insert(folder.parse().ok()?, serde_json::from_slice(value).ok()?),
            ),
            ("sync", None) => drop(self.syncs.remove(&folder)),
            ("sync", Some(value)) => drop(self.syncs.insert(folder, serde_json::from_slice(value).ok()?)),
            (node, None) => drop(self.statuses.remove(&(folder, node.parse().ok()?))),
            (node, Some(value)) => {
                let status = serde_json::from_slice(value)
                    .ok()
                    .filter(|status: &TableStatus| status.folder == folder && status.is_of_its_topic())?;
                self.statuses
                    .insert((folder, node.parse().ok()?), (offset, status));
            }
        }
        Some(())
    }

    /// Each node's latest status of a table.
    pub(crate) fn statuses_of(&self, folder: &str) -> impl Iterator<Item = &(i64, TableStatus)> {
        let keys = (folder.to_owned(), i32::MIN)..=(folder.to_owned(), i32::MAX);
        self.statuses.range(keys).map(|(_, status)| status)
    }

    pub(crate) fn latest(&self, folder: &str) -> Option<&TableStatus> {
        self.statuses_of(folder)
            .max_by_key(|(offset, _)| *offset)
            .map(|(_, status)| status)
    }

    /// The status with which a node goes on: the latest of the table, with that node's owner epochs.
    pub(crate) fn resumed(&self, spec: &TableSpec, node: i32) -> TableStatus {
        let own = self
            .statuses_of(&spec.folder)
            .find(|(_, status)| status.node == node);
        let latest = self.latest(&spec.folder).cloned();
        TableStatus {
            node,
            topic_id: spec.topic_id.clone(),
            owner_epochs: own
                .map(|(_, status)| status.owner_epochs.clone())
                .unwrap_or_default(),
            ..latest.unwrap_or_else(|| TableStatus::of(spec))
        }
    }

    /// The statuses of this cluster's other tables for topics of the same name: earlier versions, modes and topics.
    pub(crate) fn relatives(&self, table: &TableStatus) -> impl Iterator<Item = &(i64, TableStatus)> {
        let (parent, _) = table.folder.rsplit_once('/').unwrap_or_default();
        let (own, prefix) = (table.folder.clone(), format!("{parent}/"));
        let later = self.statuses.range((prefix.clone(), i32::MIN)..);
        let related = later.take_while(move |((folder, _), _)| folder.starts_with(&prefix));
        let related = related.map(|(_, status)| status);
        related.filter(move |(_, status)| status.folder != own && !status.location.is_empty())
    }

    /// The last complete table of the same topic, which readers get until `table` has caught up.
    pub(crate) fn predecessor(&self, table: &TableStatus) -> Option<&TableStatus> {
        let complete = (self.relatives(table))
            .filter(|(_, other)| other.topic_id == table.topic_id && !other.is_rebuilding);
        complete.max_by_key(|(offset, _)| *offset).map(|(_, other)| other)
    }

    /// The tables of a cluster, by name: those that topics request, and the last of each deleted topic whose name no
    /// other table has taken. A restored cluster has the status topic of its original, whose tables it leaves out.
    pub(crate) fn listed(&self, topics: &Topics, id_of: &dyn Fn(&str) -> Option<String>) -> Vec<TableStatus> {
        let mut tables: BTreeMap<String, (i64, TableStatus)> = BTreeMap::new();
        for (offset, status) in self.statuses.values() {
            let own = format!("{}/{}/", topics.cluster_id, status.topic);
            let is_own = status
                .folder
                .strip_prefix(&own)
                .is_some_and(|rest| !rest.contains(['/', '.']));
            let is_deleted = || id_of(&status.topic).as_ref() != Some(&status.topic_id);
            let is_later = tables.get(&status.name()).is_none_or(|(other, _)| other < offset);
            if is_own && is_later && !status.location.is_empty() && is_deleted() {
                let mut kept = status.clone();
                (kept.is_kept, kept.lag, kept.error) = (true, 0, None);
                tables.insert(kept.name(), (*offset, kept));
            }
        }
        for spec in &topics.wanted {
            let status = self
                .latest(&spec.folder)
                .cloned()
                .unwrap_or_else(|| TableStatus::of(spec));
            tables.insert(status.name(), (0, status));
        }
        tables.into_values().map(|(_, status)| status).collect()
    }

    /// The keys of all records about the tables of deleted topics with this name.
    pub(crate) fn keys_of(&self, topic: &str, live_id: Option<&str>) -> Vec<String> {
        let own = self
            .statuses
            .iter()
            .filter(|(_, (_, one))| one.topic == topic && Some(&*one.topic_id) != live_id);
        own.flat_map(|((folder, node), _)| {
            [node.to_string(), "sync".into(), "erase".into(), "accept".into()]
                .map(|what| format!("{folder}@{what}"))
        })
        .collect()
    }
}

/// Creates the topic, unless it exists.
pub(crate) async fn create(cluster: &Cluster) -> Result<(), Error> {
    // An owner epoch must survive a power failure, like the head that is written after it.
    let configs = [
        ("cleanup.policy", "compact"),
        ("flush.messages", "1"),
        ("segment.bytes", "4194304"),
    ];
    let topic = NewTopic {
        name: TOPIC,
        partitions: Some(1),
        configs: configs.map(|(name, value)| (name.into(), value.into())).to_vec(),
        ..NewTopic::default()
    };
    Admin::new(cluster.clone()).create_replicated(topic).await
}

/// A consumer at the topic's beginning.
pub(crate) fn consumer(cluster: &Cluster) -> Consumer {
    let options = ConsumerOptions {
        start: TimeSpec::Earliest,
        max_wait: Duration::from_secs(10),
        ..ConsumerOptions::default()
    };
    let mut consumer = Consumer::new(cluster, options);
    consumer.assign([(topic_partition(), StartPosition::Time(TimeSpec::Earliest))]);
    consumer
}

pub(crate) fn topic_partition() -> TopicPartition {
    (TOPIC, 0)
}

pub(crate) fn producer(cluster: &Cluster) -> Producer {
    let options = ProducerOptions {
        linger: Duration::ZERO,
        delivery_timeout: Duration::from_secs(30),
        create_topics: false,
        ..ProducerOptions::default()
    };
    Producer::start(cluster.clone(), options)
}

/// Writes a record, and waits until it is committed.
pub(crate) async fn publish(producer: &Producer, key: String, value: Option<String>) -> Result<(), Error> {
    let record = ProducerRecord {
        topic: TOPIC,
        partition: Some(0),
        key: Some(key.into()),
        value: value.map(Bytes::from),
        ..ProducerRecord::default()
    };
    producer.send(record).await?.written().await.map(drop)
}

/// Looks up an offset in each of a topic's first `partitions` partitions.
pub(crate) async fn offsets(
    cluster: &Cluster,
    topic: &Str,
    partitions: usize,
    which: TimeSpec,
) -> Result<Vec<i64>, Error> {
    let requested = (0..)
        .take(partitions)
        .map(|partition| ((topic.clone(), partition), which))
        .collect();
    let found = Admin::new(cluster.clone()).offsets(&requested).await?;
    Ok(found.values().map(|found| found.offset.unwrap_or(0)).collect())
}

/// The offset of the topic's next record.
pub(crate) async fn end(cluster: &Cluster) -> Result<i64, Error> {
    Ok(offsets(cluster, &TOPIC, 1, TimeSpec::Latest).await?.iter().sum())
}

/// By how many offsets `ends` are ahead. Partitions that `offsets` lacks are at 0.
pub(crate) fn distance(offsets: &[i64], ends: &[i64]) -> i64 {
    let offsets = offsets.iter().chain(std::iter::repeat(&0));
    ends.iter()
        .zip(offsets)
        .map(|(end, offset)| end.saturating_sub(*offset).max(0))
        .fold(0, i64::saturating_add)
}
