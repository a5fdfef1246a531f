//! A backup whose manifest is downloaded.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_consensus::record::{ConfigRecord, MetadataRecord, TopicCreated};
use klamm_consensus::security::record::AclRecord;
use klamm_consensus::{BackupsImage, ConfigResource, MIRROR_SOURCE};
use klamm_protocol::Uuid;
use klamm_protocol::decided_commits::DecidedCommits;
use klamm_protocol::ids::TopicId;
use klamm_protocol::record::INFLATE_LIMIT_BYTES;
use klamm_storage::LogKey;
use klamm_storage::backup::{BackupName, LogBackup, Manifest, SkippedPartition, TierOrigin};
use klamm_storage::tier::Bucket;

use crate::connectors::Connectors;
use crate::error::RestoreError;
use crate::losses::{Loss, Losses};
use crate::records::{LogAdditions, LogRecords};
use crate::source::{BackupSource, unlisted};
use crate::store::Store;

pub(crate) const TRANSACTION_STATE: &str = "__transaction_state";

/// A backup in a bucket, with its manifest and its metadata in memory.
pub struct Backup {
    bucket: Arc<dyn Bucket>,
    /// Its name.
    pub name: BackupName,
    manifest: Manifest,
    /// Its topics.
    pub topics: Vec<TopicCreated>,
    /// The rest of its metadata, without the tiers that the cluster had inherited.
    pub(crate) records: Vec<MetadataRecord>,
    inherited: BackupsImage,
    /// The producers whose open transactions were committed.
    committing: BTreeSet<i64>,
    /// The connectors to pause, by the id of the topic with their settings.
    pausing: BTreeMap<Uuid, Vec<String>>,
    /// The arguments of [`Backup::append_record`], by topic id.
    appended: BTreeMap<Uuid, Vec<(String, String)>>,
    /// The arguments of [`Backup::override_setting`], as text.
    pub(crate) overrides: String,
    /// The argument of [`Backup::limit_to`].
    chosen: Option<BTreeSet<String>>,
    /// `None` if a lost object is an error.
    losses: Option<Losses>,
}

/// The value of a topic's own setting.
pub(crate) fn setting<'a>(topic: &'a TopicCreated, name: &str) -> Option<&'a str> {
    let found = topic.configs.iter().find(|config| config.name == name)?;
    found
        .value
        .as_deref()
        .map(str::trim)
        .filter(|value| !value.is_empty())
}

impl Backup {
    /// Reads the manifest. Call [`Backup::read_decisions`] before any log is read.
    ///
    /// # Errors
    /// [`RestoreError::Bucket`], [`RestoreError::Unusable`].
    pub fn open(bucket: Arc<dyn Bucket>, name: BackupName) -> Result<Backup, RestoreError> {
        let manifest = Manifest::read(&*bucket, &name)?;
        let (mut topics, mut records, mut inherited) = (Vec::new(), Vec::new(), BackupsImage::default());
        for bytes in &manifest.metadata {
            match MetadataRecord::decode(bytes.clone()).map_err(RestoreError::unusable)? {
                MetadataRecord::TopicCreated(topic) => topics.push(topic),
                MetadataRecord::TiersInherited(tiers) => inherited.inherit(&tiers),
                other => records.push(other),
            }
        }
        Ok(Backup {
            bucket,
            name,
            manifest,
            topics,
            records,
            inherited,
            committing: BTreeSet::new(),
            pausing: BTreeMap::new(),
            appended: BTreeMap::new(),
            overrides: String::new(),
            chosen: None,
            losses: None,
        })
    }

    /// Opens a backup whose logs continue after a missing or damaged object. Call [`Backup::losses`] after reading
    /// them.
    ///
    /// # Errors
    /// As for [`Backup::open`].
    pub fn open_in(store: &Arc<Store>, name: BackupName) -> Result<Backup, RestoreError> {
        let mut backup = Backup::open(store.clone(), name)?;
        backup.losses = Some(Losses::new(Arc::clone(store)));
        Ok(backup)
    }

    /// The offsets that reads have left out so far, by topic and partition.
    pub fn losses(&self) -> Vec<Loss> {
        self.losses.as_ref().map(Losses::all).unwrap_or_default()
    }

    /// Finds out which of the open transactions are committed: see [`DecidedCommits`].
    ///
    /// # Errors
    /// As for [`Backup::open`].
    pub fn read_decisions(mut self) -> Result<Backup, RestoreError> {
        let mut committing = BTreeSet::new();
        for topic in self.topics.iter().filter(|topic| topic.name == TRANSACTION_STATE) {
            for log in self.logs_of(topic)? {
                committing.extend(committing_producers(self.records_of(topic, log, log.start))?);
            }
        }
        self.committing = committing;
        Ok(self)
    }

    /// Limits [`Backup::pause_connectors`] and [`Backup::left_out`] to these topics and the internal ones.
    pub fn limit_to<'a>(&mut self, topics: impl Iterator<Item = &'a str>) {
        self.chosen = Some(topics.map(str::to_owned).collect());
    }

    fn is_chosen(&self, topic: &TopicCreated) -> bool {
        topic.name.starts_with("__")
            || self
                .chosen
                .as_ref()
                .is_none_or(|chosen| chosen.contains(&*topic.name))
    }

    /// Finds the connectors that were running. Their topic then ends with records that pause them.
    ///
    /// # Errors
    /// As for [`Backup::open`].
    pub fn pause_connectors(mut self) -> Result<Backup, RestoreError> {
        // No worker runs the connectors of a mirror.
        let may_have_some = |topic: &&TopicCreated| {
            let is_compacted = setting(topic, "cleanup.policy").is_some_and(|all| all.contains("compact"));
            self.is_chosen(topic)
                && topic.partitions.len() == 1
                && (is_compacted || topic.name.contains("config"))
                && setting(topic, MIRROR_SOURCE).is_none()
        };
        let mut pausing = BTreeMap::new();
        for topic in self.topics.iter().filter(may_have_some) {
            for log in self.logs_of(topic)? {
                let (mut records, mut found) =
                    (self.records_of(topic, log, log.start), Connectors::default());
                while records.read()?.is_some_and(|batches| found.read(&batches)) {}
                pausing.insert(topic.topic_id, found.running());
            }
        }
        self.pausing.extend(pausing);
        Ok(self)
    }

    /// The names of the connectors that [`Backup::pause_connectors`] has found.
    pub fn paused_connectors(&self) -> impl Iterator<Item = &str> {
        self.pausing.values().flatten().map(String::as_str)
    }

    /// Ends each restored log of a topic with this record, unless the log has no offsets or is a mirror. Every node has to
    /// add the same records.
    pub fn append_record(&mut self, topic_id: Uuid, key: String, value: String) {
        self.appended.entry(topic_id).or_default().push((key, value));
    }

    /// Gives a restored topic a setting. Nodes that differ in these calls get different cluster ids.
    pub fn override_setting(&mut self, topic_id: Uuid, name: &str, value: &str) {
        for topic in self.topics.iter_mut().filter(|topic| topic.topic_id == topic_id) {
            topic.configs.retain(|config| config.name != name);
            topic.configs.push(ConfigRecord {
                name: name.into(),
                value: Some(value.into()),
            });
            self.overrides += &format!(" {topic_id} {name}={value}");
        }
    }

    /// The settings that a client had set for all brokers.
    pub fn broker_defaults(&self) -> impl Iterator<Item = &ConfigRecord> {
        let changes = self.records.iter().filter_map(|record| match record {
            MetadataRecord::ConfigsChanged(changed) => Some(changed),
            _ => None,
        });
        changes
            .filter(|changed| {
                let resource = ConfigResource::from_parts(changed.resource_type, &changed.resource_name);
                matches!(resource, Some(ConfigResource::Broker(None)))
            })
            .flat_map(|changed| &changed.configs)
    }

    /// The logs that this backup could not update, and has only as an earlier backup had them, each with the name of
    /// its topic.
    pub fn left_out(&self) -> impl Iterator<Item = (&str, &SkippedPartition)> {
        self.manifest.left_out.iter().filter_map(|left| {
            let topic = self.topics.iter().find(|topic| topic.topic_id == left.topic_id)?;
            self.is_chosen(topic).then_some((&*topic.name, left))
        })
    }

    /// Whether it has ACLs, or comes from a cluster with an authorizer.
    pub fn needs_authorizer(&self) -> bool {
        self.records.iter().any(|record| match record {
            MetadataRecord::AclsChanged(acls) => acls.has_authorizer || !acls.added.is_empty(),
            _ => false,
        })
    }

    /// Its ACLs.
    pub fn acls(&self) -> impl Iterator<Item = &AclRecord> {
        self.records.iter().flat_map(|record| match record {
            MetadataRecord::AclsChanged(acls) => &acls.added[..],
            _ => &[],
        })
    }

    /// Whether it has SCRAM users.
    pub fn has_users(&self) -> bool {
        self.records.iter().any(|record| match record {
            MetadataRecord::ScramChanged(users) => users.credentials.iter().any(|user| user.iterations > 0),
            _ => false,
        })
    }

    /// The logs of a topic, by partition.
    ///
    /// # Errors
    /// [`RestoreError::Unusable`].
    pub fn logs_of(&self, topic: &TopicCreated) -> Result<Vec<&LogBackup>, RestoreError> {
        let topic_id = TopicId(topic.topic_id);
        let logs = (0..).zip(&topic.partitions).map(|(partition, _)| {
            let log = self.manifest.log(LogKey { topic_id, partition });
            log.ok_or_else(|| RestoreError::Unusable(format!("it lacks {}-{partition}", topic.name)))
        });
        logs.collect()
    }

    /// The approximate size of a topic's batches.
    ///
    /// # Errors
    /// As for [`Backup::logs_of`].
    pub fn bytes_of(&self, topic: &TopicCreated) -> Result<u64, RestoreError> {
        let sizes = self.logs_of(topic)?.into_iter().map(size_bytes);
        Ok(sizes.map(|(chunks, tier)| chunks + tier).sum())
    }

    /// The oldest and the newest timestamp of the batches in a log's first and last chunk. It reads nothing of the tier,
    /// whose objects a restore may not need, and leaves errors to the download.
    pub fn chunk_timestamps(&self, log: &LogBackup) -> Option<(i64, i64)> {
        let chunks = [log.chunks.first()?, log.chunks.last()?];
        let starts = BTreeSet::from(chunks.map(|chunk| chunk.start.max(log.start).max(log.pointer().end)));
        let batches = starts.into_iter().flat_map(|from| {
            let mut source = BackupSource::new(&self.bucket, &self.name.cluster_id, (log, &[]), from);
            source.read().ok().flatten().unwrap_or_default()
        });
        let times = batches.map(|batch| batch.header().max_timestamp_ms);
        let times = BTreeSet::from_iter(times.filter(|ms| *ms >= 0));
        Some((*times.first()?, *times.last()?))
    }

    /// The batches of a log from an offset on, and the markers that end its open transactions. Those of a mirror stay open, as
    /// the other cluster ends them.
    pub fn records_of<'a>(&'a self, topic: &TopicCreated, log: &'a LogBackup, from: i64) -> LogRecords<'a> {
        let source = BackupSource::new(
            &self.bucket,
            &self.name.cluster_id,
            (log, self.origins(log)),
            from,
        );
        let is_mirror = setting(topic, MIRROR_SOURCE).is_some();
        let additions = LogAdditions {
            topic_partition: (topic.name.clone(), log.partition),
            committing: (!is_mirror).then_some(&self.committing),
            pausing: self.pausing.get(&topic.topic_id).map_or(&[], Vec::as_slice),
            appended: self.appended.get(&topic.topic_id).map_or(&[], Vec::as_slice),
            losses: self.losses.as_ref(),
            cut_ms: self.name.cut_ms,
        };
        let state = usize::try_from(log.partition)
            .ok()
            .and_then(|at| topic.partitions.get(at));
        let leader_epoch = state.map_or(0, |state| state.leader_epoch);
        LogRecords::new(source, from..log.end, leader_epoch, additions)
    }

    /// Adds the missing objects of a tier that stays in the bucket to [`Backup::losses`].
    pub(crate) fn check_tier(&self, topic: &TopicCreated, log: &LogBackup) -> Result<(), RestoreError> {
        if self.losses.is_none() {
            return Ok(());
        }
        let gaps = unlisted(&*self.bucket, &self.name.cluster_id, (log, self.origins(log)))?;
        // A missing object may have had the index of earlier ones.
        let first = (!gaps.is_empty()).then(|| log.start..log.start + 1);
        let mut passed = log.start;
        for gap in first.into_iter().chain(gaps) {
            passed = self.records_of(topic, log, gap.start.max(passed)).pass(gap.end)?;
        }
        Ok(())
    }

    pub(crate) fn origins(&self, log: &LogBackup) -> &[TierOrigin] {
        self.inherited.origins(log.key(), log.tier_id)
    }
}

/// The approximate size of a log's batches: the bytes in its chunks, and those in its tier.
pub(crate) fn size_bytes(log: &LogBackup) -> (u64, u64) {
    let chunks = log.chunks.iter().map(|chunk| chunk.bytes.unsigned_abs());
    (chunks.sum(), log.pointer().size_bytes())
}

/// The producers whose commits are decided and not complete in one log of the transaction coordinators.
fn committing_producers(mut records: LogRecords<'_>) -> Result<Vec<i64>, RestoreError> {
    let (mut decided, mut gaps) = (DecidedCommits::default(), 0);
    while let Some(batches) = records.read()? {
        // The lost records may have completed these commits, and begun other transactions.
        if std::mem::replace(&mut gaps, records.gaps()) != records.gaps() {
            decided = DecidedCommits::default();
        }
        for batch in batches.iter().filter(|batch| !batch.header().is_control()) {
            for record in batch
                .records(INFLATE_LIMIT_BYTES)
                .map_err(RestoreError::unusable)?
            {
                let record = record.map_err(RestoreError::unusable)?;
                let key = record.key.unwrap_or_default();
                decided
                    .apply(&key, record.value)
                    .map_err(RestoreError::unusable)?;
            }
        }
    }
    Ok(decided.producers().collect())
}
