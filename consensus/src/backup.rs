//! Backup metadata: the progress of backups, the owner of the bucket, and the tiers that a restored cluster has
//! inherited.

use std::sync::Arc;

use klamm_protocol::Uuid;
use klamm_protocol::derive::{Message, Struct};
use klamm_protocol::ids::TopicId;
use klamm_storage::LogKey;
use klamm_storage::backup::{BackupName, TierOrigin};
use klamm_storage::tier::OwnerEpoch;
use rpds::RedBlackTreeMapSync;

/// The most tiers in one [`TiersInherited`].
const INHERITED_MAX: usize = 1_000;

/// The value of [`BackupChanged::first`] from a take-over of the bucket until the next backup begins. A proposed claim
/// that takes the bucket over has this value too.
pub const TAKEN_OVER: i64 = i64::MAX;

/// The state of backups. Only a cluster that uses its bucket has this record.
///
/// The controller accepts the record only if its `change` is the next number. So if two brokers both believe that they
/// run the backups, only one makes progress.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0", flexible = "0+")]
pub struct BackupChanged {
    /// Rises by one with every change.
    pub change: i64,
    /// The broker epoch of the broker that proposed it.
    pub broker_epoch: i64,
    /// The number of the latest backup that has begun.
    pub begun: i64,
    /// The number of the latest backup that was finished.
    pub finished: i64,
    /// The instant that the finished backup captures (its cut), in milliseconds since 1970.
    pub cut_ms: i64,
    /// The size of that backup's batches, in bytes.
    pub bytes: i64,
    /// The number of the manifest that describes it; 0 for none. A backup that finds no change writes no manifest.
    pub manifest: i64,
    /// The time in that manifest's name.
    pub manifest_ms: i64,
    /// No backup before this number is kept.
    pub oldest: i64,
    /// If it is not empty, it replaces [`BackupsImage::claim`]. A proposal with a claim changes nothing else, unless it takes over.
    #[field(tagged = "0+", tag = 0)]
    pub claim: Vec<OwnerEpoch>,
    /// A manifest with a lower number than this may predate a take-over of the bucket, and so belong to another copy of
    /// the cluster.
    #[field(tagged = "0+", tag = 1)]
    pub first: i64,
}

impl BackupChanged {
    /// Returns this state without a base manifest, and without the number of the oldest backup that is kept.
    #[must_use]
    pub fn without_base(&self, first: i64) -> BackupChanged {
        BackupChanged {
            change: self.change,
            begun: self.begun,
            first,
            ..BackupChanged::default()
        }
    }

    /// The manifest that the next backup builds on.
    pub fn base(&self, cluster_id: &str) -> Option<BackupName> {
        (self.manifest > 0).then(|| BackupName {
            cluster_id: cluster_id.to_owned(),
            number: self.manifest,
            cut_ms: self.manifest_ms,
        })
    }
}

/// Lists the tiers that have objects in the folders of other clusters. Only a restored cluster has this record.
#[derive(Clone, Debug, PartialEq, Message)]
#[message(kind = "data", versions = "0", flexible = "0+")]
pub struct TiersInherited {
    /// The tiers.
    pub tiers: Vec<InheritedTier>,
}

/// One tier of [`TiersInherited`].
#[derive(Clone, Debug, PartialEq, Struct)]
pub struct InheritedTier {
    /// The topic.
    pub topic_id: Uuid,
    /// The partition.
    pub partition: i32,
    /// The tier's id.
    pub id: i64,
    /// The folders, oldest first.
    pub origins: Vec<TierOrigin>,
}

/// The backup part of the metadata image: progress, ownership of the bucket, and inherited tiers.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BackupsImage {
    /// All zero before the first backup.
    pub state: BackupChanged,
    claim: Arc<[OwnerEpoch]>,
    inherited: RedBlackTreeMapSync<LogKey, Arc<InheritedTier>>,
}

impl BackupsImage {
    /// The latest epochs in which this cluster has owned its prefix in the bucket, oldest first.
    pub fn claim(&self) -> &[OwnerEpoch] {
        &self.claim
    }

    /// Applies the record.
    pub fn change(&mut self, record: &BackupChanged) {
        self.state = record.clone();
        if !record.claim.is_empty() {
            self.claim = std::mem::take(&mut self.state.claim).into();
        }
    }

    /// The snapshot record that restores the state and the claim; `None` if there is neither.
    pub fn record(&self) -> Option<BackupChanged> {
        (self.state.change > 0 || !self.claim.is_empty()).then(|| BackupChanged {
            claim: self.claim.to_vec(),
            ..self.state.clone()
        })
    }

    /// The folders of other clusters that a tier reads from.
    pub fn origins(&self, key: LogKey, tier_id: i64) -> &[TierOrigin] {
        let tier = self.inherited.get(&key).filter(|tier| tier.id == tier_id);
        tier.map_or(&[], |tier| &tier.origins)
    }

    /// Applies the record.
    pub fn inherit(&mut self, record: &TiersInherited) {
        for tier in &record.tiers {
            let key = LogKey {
                topic_id: TopicId(tier.topic_id),
                partition: tier.partition,
            };
            self.inherited.insert_mut(key, Arc::new(tier.clone()));
        }
    }

    /// The snapshot records that restore the inherited tiers.
    pub fn inherited(&self) -> Vec<TiersInherited> {
        let all: Vec<InheritedTier> = self.inherited.values().map(|tier| (**tier).clone()).collect();
        let chunks = all.chunks(INHERITED_MAX);
        chunks
            .map(|some| TiersInherited { tiers: some.to_vec() })
            .collect()
    }
}
