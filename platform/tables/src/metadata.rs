//! [`Metadata`]: the JSON that describes an Iceberg table, in format 2.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Value as Json, json};

use crate::maintenance::kept_snapshots;
use crate::schema::Column;
use crate::store::{Folder, Object};

/// The entry of a snapshot's summary with the size of its manifest list.
pub(crate) const LIST_BYTES: &str = "klamm.manifest-list-bytes";

/// The parts that change. [`Metadata::to_bytes`] adds the others.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Metadata {
    pub table_uuid: String,
    pub location: String,
    pub last_sequence_number: i64,
    pub last_updated_ms: i64,
    pub last_column_id: i32,
    pub current_schema_id: i32,
    /// The last is the current one.
    pub schemas: Vec<Json>,
    pub properties: BTreeMap<String, String>,
    /// Oldest first.
    pub snapshots: Vec<Snapshot>,
}

/// The table after one commit. Its id is its sequence number.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) struct Snapshot {
    pub snapshot_id: i64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent_snapshot_id: Option<i64>,
    pub sequence_number: i64,
    pub timestamp_ms: i64,
    pub manifest_list: String,
    pub schema_id: i32,
    pub summary: BTreeMap<String, String>,
}

impl Snapshot {
    pub(crate) fn list(&self, folder: &Folder) -> Result<Object, String> {
        let bytes = self.summary.get(LIST_BYTES).and_then(|bytes| bytes.parse().ok());
        Ok(Object {
            name: folder.name_of(&self.manifest_list)?.to_owned(),
            bytes: bytes.ok_or_else(|| format!("snapshot {} lacks {LIST_BYTES}", self.snapshot_id))?,
        })
    }
}

impl Metadata {
    pub(crate) fn new(location: &str, schema: &Column) -> Metadata {
        let digits = format!("{:032x}", rand::random::<u128>());
        Metadata {
            table_uuid: [0..8, 8..12, 12..16, 16..20, 20..32]
                .map(|group| &digits[group])
                .join("-"),
            location: location.to_owned(),
            last_sequence_number: 0,
            last_updated_ms: 0,
            last_column_id: schema.last_id(),
            current_schema_id: 0,
            schemas: vec![schema.to_json(0)],
            properties: BTreeMap::new(),
            snapshots: Vec::new(),
        }
    }

    pub(crate) fn schema(&self) -> &Json {
        self.schemas.last().unwrap_or(&Json::Null)
    }

    /// Makes this the current schema, unless it is.
    pub(crate) fn set_schema(&mut self, schema: &Column) {
        if *self.schema() != schema.to_json(self.current_schema_id) {
            self.current_schema_id += 1;
            self.last_column_id = schema.last_id();
            self.schemas.push(schema.to_json(self.current_schema_id));
        }
    }

    /// Whether [`Metadata::expire`] would let files go.
    pub(crate) fn has_expired(&self, now_ms: i64, retention_ms: i64) -> bool {
        let second = self.snapshots.get(1);
        second.is_some_and(|second| second.timestamp_ms <= now_ms.saturating_sub(retention_ms))
    }

    /// Removes old snapshots, and the schemas that only they have.
    pub(crate) fn expire(&mut self, now_ms: i64, retention_ms: i64, memory_bytes: usize) {
        let times = Vec::from_iter(self.snapshots.iter().map(|snapshot| snapshot.timestamp_ms));
        let mut kept = kept_snapshots(&times, now_ms, retention_ms, memory_bytes).into_iter();
        self.snapshots.retain(|_| kept.next() == Some(true));
        self.snapshots.shrink_to(2 * self.snapshots.len());
        let used = self.snapshots.iter().map(|snapshot| snapshot.schema_id);
        let used: BTreeSet<i32> = used.chain([self.current_schema_id]).collect();
        self.schemas
            .retain(|schema| used.iter().any(|id| schema["schema-id"] == *id));
    }

    /// The content of its file.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        // The snapshots may be many, so no tree is built of them.
        #[derive(Serialize)]
        #[serde(rename_all = "kebab-case")]
        struct MetadataFile<'a> {
            #[serde(flatten)]
            constant: Json,
            #[serde(flatten)]
            metadata: &'a Metadata,
            snapshot_log: Vec<LogEntry>,
        }
        #[derive(Serialize)]
        #[serde(rename_all = "kebab-case")]
        struct LogEntry {
            snapshot_id: i64,
            timestamp_ms: i64,
        }
        let mut json = json!({
            "format-version": 2,
            "partition-specs": [{"spec-id": 0, "fields": []}], "default-spec-id": 0, "last-partition-id": 999,
            "sort-orders": [{"order-id": 0, "fields": []}], "default-sort-order-id": 0,
            "metadata-log": [], "refs": {},
        });
        if let Some(current) = self.snapshots.last() {
            json["current-snapshot-id"] = current.snapshot_id.into();
            json["refs"]["main"] = json!({"snapshot-id": current.snapshot_id, "type": "branch"});
        }
        // Time travel takes the last entry before a time, so the log begins after the last gap.
        let runs = self
            .snapshots
            .chunk_by(|one, next| next.parent_snapshot_id == Some(one.snapshot_id));
        let entry = |one: &Snapshot| LogEntry {
            snapshot_id: one.snapshot_id,
            timestamp_ms: one.timestamp_ms,
        };
        let file = MetadataFile {
            constant: json,
            metadata: self,
            snapshot_log: runs.last().unwrap_or_default().iter().map(entry).collect(),
        };
        serde_json::to_vec(&file).expect("the metadata is JSON")
    }
}
