//! The jobs of backups. They share the threads of the tier's uploads.

mod transactions;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use klamm_consensus::MetadataImage;
use klamm_consensus::record::MetadataRecord;
use klamm_protocol::{CollectMap, standby};
use klamm_storage::backup::{
    BackupCheck, BackupDefect, BackupName, BackupPruner, BackupReport, ChunkRead, LogBackup, Manifest,
    PackedChunk, SkippedPartition, write_pack,
};
use klamm_storage::tier::{Bucket, TierError, UploadError, UploadJob, UploadResult};
use klamm_storage::{LogKey, ReadError};

use super::{ReadFailure, ReadFault};

/// The number of each broker's tiers whose presence in the bucket is checked before a manifest is written.
const SAMPLES: usize = 4;

/// A step of a backup, which [`Job::Backup`](super::Job::Backup) runs.
pub struct BackupJob {
    pub(crate) bucket: Arc<dyn Bucket>,
    /// Tells the result from those of earlier attempts.
    pub(crate) serial: i64,
    pub(crate) task: Task,
}

pub(crate) enum Task {
    /// Downloads the manifest that the next backup builds on.
    Load(BackupName),
    Upload(LogKey, Box<UploadJob>),
    /// The cluster's id, the pack's nonce, and the logs.
    Pack(String, i64, Vec<(LogKey, ChunkRead)>),
    Encode(BackupReport),
    /// Finds the manifests in the bucket.
    List,
    Write(ManifestDraft),
    Prune(Box<BackupPruner>),
    Check(Box<BackupCheck>),
}

/// What a manifest is made of.
pub(crate) struct ManifestDraft {
    pub name: BackupName,
    /// The metadata from after the cut.
    pub image: Arc<MetadataImage>,
    pub reports: Vec<Bytes>,
    /// The partitions without a leader.
    pub left_out: Vec<SkippedPartition>,
    /// The number of the base, and the base itself.
    pub base: (i64, Option<Arc<Manifest>>),
    /// Whether a backup that equals the base needs no manifest.
    pub is_after_base: bool,
    /// The arguments of [`Manifest::repack`].
    pub repack_below: i64,
    pub random: u64,
}

/// The result of writing a [`ManifestDraft`].
pub(crate) enum ManifestResult {
    /// Success: whether a manifest was needed, and the partitions that it leaves out.
    Done(bool, Vec<SkippedPartition>),
    /// The bucket lacks what the brokers have reported, so there is no manifest.
    Lacks(Vec<BackupDefect>),
}

/// The result of a [`BackupJob`].
pub struct BackupDone {
    pub(crate) serial: i64,
    pub(crate) outcome: Outcome,
    pub(crate) faults: Vec<(LogKey, ReadFault)>,
}

/// Errors are sentences for the operator.
pub(crate) enum Outcome {
    Leader(LeaderOutcome),
    Listed(Result<Vec<BackupName>, String>),
    Written(Result<ManifestResult, String>),
    Checked(Box<BackupCheck>, Result<(), String>),
    Pruned(Result<Box<BackupPruner>, String>),
}

pub(crate) enum LeaderOutcome {
    Loaded(i64, Result<Manifest, String>),
    Uploaded(LogKey, Result<Option<Box<UploadResult>>, String>),
    /// The disk has failed to give the records of an upload.
    Unreadable(LogKey, String),
    /// The bucket has lost the object that an upload builds on.
    Lost(LogKey, String),
    /// A result for each of the first logs.
    Packed(Vec<LogKey>, Result<Vec<Result<PackedChunk, String>>, String>),
    Encoded(Bytes),
}

impl BackupJob {
    pub(super) fn run(self) -> BackupDone {
        let BackupJob { bucket, serial, task } = self;
        let mut faults = Vec::new();
        let mut unreadable = |key: LogKey, error: ReadError| {
            ReadFailure::of(&error, key, &mut faults);
            error.to_string()
        };
        let describe_error = |error: TierError| error.to_string();
        let outcome = match task {
            Task::Load(name) => {
                let manifest = Manifest::read(&*bucket, &name).map_err(describe_error);
                Outcome::Leader(LeaderOutcome::Loaded(name.number, manifest))
            }
            Task::Upload(key, job) => {
                let tier = job.tier().clone();
                Outcome::Leader(match job.run() {
                    Ok(uploaded) => LeaderOutcome::Uploaded(key, Ok(uploaded.map(Box::new))),
                    Err(UploadError::Log(error)) => LeaderOutcome::Unreadable(key, unreadable(key, error)),
                    Err(UploadError::Tier(error)) if tier.lacks_newest() => {
                        LeaderOutcome::Lost(key, describe_error(error))
                    }
                    Err(UploadError::Tier(error)) => LeaderOutcome::Uploaded(key, Err(describe_error(error))),
                })
            }
            Task::Pack(cluster_id, nonce, reads) => {
                let (keys, reads): (Vec<LogKey>, Vec<ChunkRead>) = reads.into_iter().unzip();
                let packed = write_pack(&*bucket, &cluster_id, (serial, nonce), reads).map(|results| {
                    let results = results.into_iter().zip(&keys);
                    results
                        .map(|(result, key)| result.map_err(|error| unreadable(*key, error)))
                        .collect()
                });
                Outcome::Leader(LeaderOutcome::Packed(keys, packed.map_err(describe_error)))
            }
            Task::Encode(report) => Outcome::Leader(LeaderOutcome::Encoded(report.to_bytes())),
            Task::List => Outcome::Listed(BackupName::list(&*bucket).map_err(describe_error)),
            Task::Write(draft) => Outcome::Written(draft.write(&bucket)),
            Task::Prune(mut pruning) => {
                Outcome::Pruned(pruning.step().map(|()| pruning).map_err(describe_error))
            }
            Task::Check(mut checking) => {
                let result = checking.step().map_err(describe_error);
                Outcome::Checked(checking, result)
            }
        };
        BackupDone {
            serial,
            outcome,
            faults,
        }
    }
}

impl ManifestDraft {
    fn write(self, bucket: &Arc<dyn Bucket>) -> Result<ManifestResult, String> {
        let (base, name) = (self.base.1.as_deref(), &self.name);
        let (mut reported, mut samples) = (BTreeMap::new(), Vec::new());
        let mut excused = self
            .left_out
            .iter()
            .map(|one| (one.key(), one.clone()))
            .collect_map();
        for bytes in self.reports {
            let report = BackupReport::from_bytes(bytes).ok_or("a broker's report cannot be read")?;
            let has_grown = |log: &&LogBackup| {
                let before = base.and_then(|base| base.log(log.key())?.own_pointer());
                log.own_pointer()
                    .is_some_and(|pointer| before.is_none_or(|before| before.end != pointer.end))
            };
            samples.extend(
                report
                    .logs
                    .iter()
                    .filter(has_grown)
                    .take(SAMPLES)
                    .map(LogBackup::key),
            );
            excused.extend(report.left_out.into_iter().map(|one| (one.key(), one)));
            let logs = report.logs.into_iter().zip(report.leader_epochs);
            reported.extend(logs.map(|(log, epoch)| ((log.key(), epoch), log)));
        }
        let (mut logs, mut left_out) = (Vec::with_capacity(self.image.partition_count()), Vec::new());
        for topic in self.image.topics() {
            for (partition, state) in (0..).zip(&topic.partitions) {
                let topic_id = topic.id;
                let key = LogKey { topic_id, partition };
                // A broker that had been replaced has noted a high watermark that was not the partition's.
                let log = reported.remove(&(key, state.leader_epoch)).or_else(|| {
                    left_out.push(excused.remove(&key)?);
                    let before = base.and_then(|base| base.log(key).cloned());
                    Some(before.unwrap_or_else(|| LogBackup::empty(key, 0)))
                });
                logs.push(
                    log.ok_or_else(|| format!("{}-{partition} got another leader at the cut", topic.name))?,
                );
            }
        }
        logs.sort_by_key(|log| log.key());
        let metadata = self.image.records().filter(|record| {
            !matches!(
                record,
                MetadataRecord::BrokerRegistered(_)
                    | MetadataRecord::TiersChanged(_)
                    | MetadataRecord::BackupChanged(_)
            )
        });
        let mut manifest = Manifest {
            base: self.base.0,
            metadata: metadata.map(|record| without_link(record).encode()).collect(),
            logs,
            left_out,
        };
        let repacked = manifest.repack(&**bucket, name, self.repack_below, self.random);
        repacked.map_err(|error| error.to_string())?;
        transactions::name_all(&mut manifest, base, &self.image, bucket)
            .map_err(|error| error.to_string())?;
        let is_same = |base: &Manifest| {
            (&base.metadata, &base.logs, &base.left_out)
                == (&manifest.metadata, &manifest.logs, &manifest.left_out)
        };
        let is_new = !(self.is_after_base && base.is_some_and(is_same));
        if is_new {
            let defects = manifest.lacks(bucket, &name.cluster_id, &samples);
            let defects = defects.map_err(|error| error.to_string())?;
            if !defects.is_empty() {
                return Ok(ManifestResult::Lacks(defects));
            }
            manifest
                .write(&**bucket, name)
                .map_err(|error| error.to_string())?;
        }
        Ok(ManifestResult::Done(is_new, manifest.left_out))
    }
}

/// Leaves out the link of a standby, and its probe. No restore needs it, and it has the login of a super user of another cluster.
fn without_link(mut record: MetadataRecord) -> MetadataRecord {
    if let MetadataRecord::ConfigsChanged(changed) = &mut record {
        changed
            .configs
            .retain(|config| ![standby::LINK, standby::PROBE].contains(&&*config.name));
    }
    record
}
