//! What one process of the mirror tells the next, in a compacted topic of the destination. Keys and values are text:
//!
//! | key | value, in JSON |
//! |---|---|
//! | `complete/TOPIC-ID` | for each partition of a compacted mirror, when it last lacked nothing, in milliseconds since 1970 |
//! | `copied/CLUSTER-ID/KIND/HASH` | `true` for each `acl` or `quota` that was copied from that cluster, by the hash of its name |
//! | `latest/CLUSTER-ID/PATTERNS` | the included and the excluded patterns to whose topics `--start-from latest` has been applied |
//! | `offsets/TOPIC-ID/GROUP` | for each partition, the offset that the mirror has committed; two while it replaces one |
//! | `opened/TOPIC-ID` | for each partition, its end in the source at the switch; none after a switch without the source |
//! | `own-retention/TOPIC-ID` | `true` if the mirror keeps its own retention |
//! | `returned/TOPIC-ID` | in an old primary, the kind of a topic that was not yet found to have all records of its source |
//! | `schemas/URL SUBJECT` | the id of each version that was copied from that registry |
//! | `start/TOPIC-ID` | for each partition, the offset at which the mirror was told to begin |
//! | `settings/TOPIC-ID` | in a standby, the names of the settings that a mirror has from its source's own |
//! | `progress/CLUSTER-ID`, `progress/link` | the [lag](klamm_mirror_decisions::MirrorProgress) of the mirrors of that cluster, or of a standby |
//!
//! A missing entry costs an audit, or leaves a mirror, a setting, an ACL, a quota or a group's offset as it is. So a failed write
//! is only a warning, except for the options that [`MirrorState::store`] writes.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use klamm_client::admin::{CleanupPolicy, NewTopic};
use klamm_client::{Admin, Error};
use klamm_protocol::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};
use klamm_protocol::record::{Batch, BatchBuilder, Compression};
use klamm_protocol::{ErrorCode, Records, Str, Uuid};
use klamm_support::clock::unix_ms;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::reader::read_to_end;

/// No mirror copies a topic that begins with two underscores.
pub const TOPIC: Str = Str::from_static("__klamm_mirror");

/// A batch is sent once it has this size, well below the default of `max.message.bytes`.
const BATCH_BYTES: usize = 256 << 10;

/// The newest segment is never compacted, and each start reads it.
const SEGMENT_BYTES: &str = "16777216";

pub(crate) const OFFSETS_PREFIX: &str = "offsets/";
pub(crate) const OPENED_PREFIX: &str = "opened/";

/// A key, and its value; `None` removes it.
pub type StateChange = (String, Option<Value>);

pub(crate) fn complete_key(mirror: Uuid) -> String {
    format!("complete/{mirror}")
}

pub(crate) fn offsets_key(mirror: Uuid, group: &str) -> String {
    format!("{OFFSETS_PREFIX}{mirror}/{group}")
}

pub(crate) fn settings_key(mirror: Uuid) -> String {
    format!("settings/{mirror}")
}

pub(crate) fn returned_key(mirror: Uuid) -> String {
    format!("returned/{mirror}")
}

/// The key that says that a switch has opened this mirror.
pub fn opened_key(mirror: Uuid) -> String {
    format!("{OPENED_PREFIX}{mirror}")
}

/// The key of the offsets at which a mirror's history begins.
pub fn start_key(mirror: Uuid) -> String {
    format!("start/{mirror}")
}

/// The key that says that a mirror does not follow its source's retention.
pub fn own_retention_key(mirror: Uuid) -> String {
    format!("own-retention/{mirror}")
}

/// The beginning of the keys of the runs that have started at this source's ends.
pub fn latest_prefix(source_id: &str) -> String {
    format!("latest/{source_id}/")
}

/// The beginning of the keys about the schemas of this registry.
pub fn schemas_prefix(registry_url: &str) -> String {
    format!("schemas/{registry_url} ")
}

pub(crate) fn copied_prefix(source_id: &str, kind: &str) -> String {
    format!("copied/{source_id}/{kind}/")
}

/// The entries of the topic.
pub struct MirrorState {
    destination: Admin,
    entries: RefCell<BTreeMap<String, Value>>,
    /// The offset up to which the topic is read.
    position: Cell<i64>,
    has_topic: Cell<bool>,
    /// Whether a failure was printed, and no write has succeeded since.
    has_warned: Cell<bool>,
    is_silent: bool,
}

impl MirrorState {
    /// A state without entries, until [`MirrorState::load`].
    pub fn new(destination: Admin) -> MirrorState {
        MirrorState {
            destination,
            entries: RefCell::default(),
            position: Cell::new(0),
            has_topic: Cell::new(false),
            has_warned: Cell::new(false),
            is_silent: false,
        }
    }

    /// A state for entries whose loss needs no warning.
    pub fn silent(destination: Admin) -> MirrorState {
        MirrorState {
            is_silent: true,
            ..MirrorState::new(destination)
        }
    }

    /// Reads what was written since the last call.
    ///
    /// # Errors
    /// If the cluster does not respond. A missing right is only a warning.
    pub async fn load(&self) -> Result<(), Error> {
        let loaded = async {
            self.destination.topic(&TOPIC).await?;
            self.has_topic.set(true);
            read_to_end(
                self.destination.cluster(),
                &(TOPIC, 0),
                self.position.get(),
                |record| {
                    let key = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default());
                    let value = serde_json::from_slice(record.value.as_deref().unwrap_or_default());
                    self.apply((key.into_owned(), value.ok()));
                    true
                },
            )
            .await
        };
        match loaded.await {
            Ok(position) => self.position.set(position),
            Err(Error::NoTopic { .. }) => {}
            Err(error) if error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => self.warn(&error),
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Whether a read or write was refused, and no write has succeeded since.
    pub fn has_failed(&self) -> bool {
        self.has_warned.get()
    }

    /// A key's value; `None` if it has none of this type.
    pub fn get<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        T::deserialize(self.entries.borrow().get(key)?).ok()
    }

    /// The keys that begin with `prefix`.
    pub fn keys(&self, prefix: &str) -> Vec<String> {
        let entries = self.entries.borrow();
        entries
            .keys()
            .filter(|key| key.starts_with(prefix))
            .cloned()
            .collect()
    }

    fn apply(&self, (key, value): StateChange) {
        match value {
            Some(value) => self.entries.borrow_mut().insert(key, value),
            None => self.entries.borrow_mut().remove(&key),
        };
    }

    /// Stores the changes that are new. If that fails, this process still has them.
    pub async fn write(&self, changes: Vec<StateChange>) {
        let changes = self.only_new(changes);
        let batches = batches_of(&changes);
        changes.into_iter().for_each(|change| self.apply(change));
        if let Err(error) = self.produce_all(batches).await {
            self.warn(&error);
        }
    }

    /// Like [`MirrorState::write`], for changes that count only once they are stored.
    ///
    /// # Errors
    /// If the topic cannot be written.
    pub async fn store(&self, changes: Vec<StateChange>) -> Result<(), Error> {
        let changes = self.only_new(changes);
        self.produce_all(batches_of(&changes)).await?;
        changes.into_iter().for_each(|change| self.apply(change));
        Ok(())
    }

    fn only_new(&self, mut changes: Vec<StateChange>) -> Vec<StateChange> {
        changes.retain(|(key, value)| self.entries.borrow().get(key) != value.as_ref());
        changes
    }

    async fn produce_all(&self, batches: Vec<Batch>) -> Result<(), Error> {
        for batch in batches {
            self.destination
                .cluster()
                .retrying(|| self.produce(&batch))
                .await?;
            self.has_warned.set(false);
        }
        Ok(())
    }

    async fn produce(&self, batch: &Batch) -> Result<(), Error> {
        if !self.has_topic.get() {
            let mut configs = CleanupPolicy::Compact.configs();
            configs.push(("segment.bytes".into(), SEGMENT_BYTES.into()));
            let topic = NewTopic {
                name: TOPIC,
                partitions: Some(1),
                configs,
                ..NewTopic::default()
            };
            self.destination.create_replicated(topic).await?;
            self.has_topic.set(true);
        }
        let partition = PartitionProduceData {
            index: 0,
            records: Some(Records::from(batch.to_bytes())),
        };
        let request = ProduceRequest {
            transactional_id: None,
            acks: -1,
            timeout_ms: 10_000,
            topic_data: vec![TopicProduceData {
                name: TOPIC,
                partition_data: vec![partition],
                ..TopicProduceData::default()
            }],
        };
        let cluster = self.destination.cluster();
        cluster.refresh(Some(&[TOPIC]), false).await?;
        let leader = cluster.leader(&TOPIC, 0).await;
        self.has_topic.set(!matches!(leader, Err(Error::NoTopic { .. })));
        let response = cluster.call(leader?, &request).await?;
        for result in response
            .responses
            .iter()
            .flat_map(|topic| &topic.partition_responses)
        {
            Error::check(
                || "writing".to_owned(),
                result.error_code,
                result.error_message.as_ref(),
            )?;
        }
        Ok(())
    }

    fn warn(&self, error: &Error) {
        if !self.has_warned.replace(true) && !self.is_silent {
            super::output::warn(&format!(
                "the mirror cannot store its state in topic {TOPIC}, so after a restart it compares compacted topics as a \
                 whole, and lowers no group's offset: {error}"
            ));
        }
    }
}

fn batches_of(changes: &[StateChange]) -> Vec<Batch> {
    let mut batches = Vec::new();
    let mut batch = BatchBuilder::new(Compression::None);
    for (key, value) in changes {
        let text = value.as_ref().map(Value::to_string);
        batch.append(
            unix_ms(),
            Some(key.as_bytes()),
            text.as_deref().map(str::as_bytes),
        );
        if batch.size() >= BATCH_BYTES {
            batches.push(std::mem::replace(&mut batch, BatchBuilder::new(Compression::None)).finish());
        }
    }
    if !batch.is_empty() {
        batches.push(batch.finish());
    }
    batches
}
