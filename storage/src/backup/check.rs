//! Checks that a backup can be restored: that the bucket has every object that its manifest names.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::inherited::{OriginLookup, inheriting_bucket};
use super::manifest::{BackupName, LogBackup, MANIFESTS, Manifest, OWN_TIER, pack_name, packs_folder};
use super::read::read_chunk;
use crate::LogKey;
use crate::tier::{Bucket, Tier, TierError};

/// An object counts as lost when this many calls for it have failed, while another call to the store succeeds.
const TRIES: usize = 3;

/// The most chunks that one step reads back.
const CHUNKS_PER_STEP: usize = 8;

/// A check reads a byte of this many packs, and of as many objects of tiers, to find those that the store has archived.
/// Of the others, it reads the oldest in each listing.
const PROBES: usize = 200;

/// Lifecycle rules leave smaller objects alone by default.
const ARCHIVED_BYTES_MIN: i64 = 128 << 10;

/// What a backup lacks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupDefect {
    /// The manifest is missing or damaged, for this reason.
    Manifest(String),
    /// Records of a log, which the leader can upload again.
    Copy(LogKey, String),
    /// Records in the tier of a topic, which may be the only copy.
    Tier(LogKey, String),
}

/// The result of a call, or why its object is missing or damaged. An error means that the store fails.
fn call_unless_lost<T>(
    bucket: &dyn Bucket,
    call: impl Fn() -> Result<T, TierError>,
) -> Result<Result<T, String>, TierError> {
    for _ in 1..TRIES {
        if let Ok(result) = call() {
            return Ok(Ok(result));
        }
        bucket.list(MANIFESTS, "")?;
    }
    Ok(call().map_err(|error| error.to_string()))
}

impl Tier {
    /// Whether the store works, but the newest object is missing or damaged. An upload builds on that one.
    pub fn lacks_newest(&self) -> bool {
        matches!(call_unless_lost(&*self.bucket, || self.read_newest()), Ok(Err(_)))
    }
}

/// Packs that are still to be looked for, each with the logs that need it and with its least size.
struct PendingPacks(BTreeMap<String, (BTreeSet<LogKey>, i64)>);

impl PendingPacks {
    /// The packs that backups with a higher number than `after` have written.
    fn of(manifest: &Manifest, after: i64) -> PendingPacks {
        let mut packs = BTreeMap::<String, (BTreeSet<LogKey>, i64)>::new();
        for log in &manifest.logs {
            for chunk in log.chunks.iter().filter(|chunk| chunk.number > after) {
                let name = pack_name(chunk.number, chunk.nonce);
                let (keys, bytes) = packs.entry(name).or_default();
                keys.insert(log.key());
                *bytes = chunk.position.saturating_add(chunk.bytes).max(*bytes);
            }
        }
        PendingPacks(packs)
    }

    /// Checks with one call that the first packs exist. With `probes`, also checks that they can be read: see [`PROBES`].
    /// After an error, `defects` has those of the packs that are done.
    fn find_some(
        &mut self,
        bucket: &dyn Bucket,
        cluster_id: &str,
        mut probes: Option<&mut usize>,
        defects: &mut Vec<BackupDefect>,
    ) -> Result<(), TierError> {
        let (folder, mut has_sample) = (packs_folder(cluster_id), false);
        let Some(first) = self.0.keys().next() else {
            return Ok(());
        };
        let names = bucket.list(&folder, &first[..first.len() - 1])?;
        let first = first.clone();
        while let Some(pack) = self.0.first_entry()
            && (*pack.key() == first || names.last().is_none_or(|last| pack.key() <= last))
        {
            let object = format!("{folder}/{}", pack.key());
            let is_sample = !has_sample && pack.get().1 >= ARCHIVED_BYTES_MIN;
            let reason = match probes.as_deref_mut() {
                _ if !names.contains(pack.key()) => Some(format!("{object} is missing")),
                Some(left) if *left > 0 || is_sample => {
                    (*left, has_sample) = (left.saturating_sub(1), has_sample || is_sample);
                    let read = call_unless_lost(bucket, || bucket.get(&object, 0..1))?;
                    read.err()
                        .map(|reason| format!("{object} cannot be read: {reason}"))
                }
                _ => None,
            };
            let (keys, _) = pack.remove();
            if let Some(reason) = reason {
                defects.extend(
                    keys.into_iter()
                        .map(|key| BackupDefect::Copy(key, reason.clone())),
                );
            }
        }
        Ok(())
    }
}

impl Manifest {
    /// Checks that the bucket has what this backup has added to its base: all packs, and the newest object in the
    /// backup's own tier of each log in `samples`. This detects a broker which has uploaded to another bucket.
    ///
    /// # Errors
    /// [`TierError`].
    pub fn lacks(
        &self,
        bucket: &Arc<dyn Bucket>,
        cluster_id: &str,
        samples: &[LogKey],
    ) -> Result<Vec<BackupDefect>, TierError> {
        let (mut packs, mut defects) = (PendingPacks::of(self, self.base), Vec::new());
        while !packs.0.is_empty() {
            packs.find_some(&**bucket, cluster_id, None, &mut defects)?;
        }
        for log in samples.iter().filter_map(|key| self.log(*key)) {
            let tier = Tier {
                bucket: Arc::clone(bucket),
                folder: log.folder(cluster_id),
                pointer: log.pointer(),
            };
            if let Err(reason) = call_unless_lost(&**bucket, || tier.producers())? {
                defects.push(BackupDefect::Copy(log.key(), reason));
            }
        }
        Ok(defects)
    }
}

/// Checks step by step that the bucket has all objects of a backup. Each step makes a bounded number of calls, and is
/// for a thread that may block.
pub struct BackupCheck {
    bucket: Arc<dyn Bucket>,
    name: BackupName,
    origins: OriginLookup,
    reads_back: bool,
    /// `None` before the first step.
    manifest: Option<Arc<Manifest>>,
    packs: PendingPacks,
    /// What is left of [`PROBES`], for packs and for tiers.
    probes: (usize, usize),
    /// The next log, and in it the next offset of the tier and the next chunk.
    next: (usize, i64, usize),
    defects: Vec<BackupDefect>,
}

impl BackupCheck {
    /// With `reads_back`, every record is downloaded and compared with its checksum. Otherwise the objects only have to exist,
    /// and not be archived.
    pub fn new(
        bucket: Arc<dyn Bucket>,
        name: BackupName,
        origins: OriginLookup,
        reads_back: bool,
    ) -> BackupCheck {
        BackupCheck {
            bucket,
            name,
            origins,
            reads_back,
            manifest: None,
            packs: PendingPacks(BTreeMap::new()),
            probes: (PROBES, PROBES),
            next: (0, 0, 0),
            defects: Vec::new(),
        }
    }

    /// The backup.
    pub fn name(&self) -> &BackupName {
        &self.name
    }

    /// What the backup lacks, once all steps are done.
    pub fn defects(&self) -> Option<&[BackupDefect]> {
        let is_done = self.packs.0.is_empty() && self.next.0 >= self.manifest.as_ref()?.logs.len();
        is_done.then_some(&self.defects[..])
    }

    /// Does the next step.
    ///
    /// # Errors
    /// [`TierError`] if the store fails. The step can be repeated.
    pub fn step(&mut self) -> Result<(), TierError> {
        let Some(manifest) = self.manifest.clone() else {
            return self.load();
        };
        if !self.packs.0.is_empty() {
            let (cluster_id, probes) = (&self.name.cluster_id, Some(&mut self.probes.0));
            return self
                .packs
                .find_some(&*self.bucket, cluster_id, probes, &mut self.defects);
        }
        while let Some(log) = manifest.logs.get(self.next.0) {
            if self.next.1.max(log.pointer().start) < log.pointer().end {
                return self.check_tier(log);
            }
            if self.reads_back && self.next.2 < log.chunks.len() {
                return self.read_chunks(log);
            }
            self.next = (self.next.0 + 1, 0, 0);
        }
        Ok(())
    }

    fn load(&mut self) -> Result<(), TierError> {
        let read = call_unless_lost(&*self.bucket, || Manifest::read(&*self.bucket, &self.name))?;
        let manifest = read.unwrap_or_else(|reason| {
            self.defects.push(BackupDefect::Manifest(reason));
            Manifest::default()
        });
        if !self.reads_back {
            self.packs = PendingPacks::of(&manifest, 0);
        }
        self.manifest = Some(Arc::new(manifest));
        Ok(())
    }

    fn check_tier(&mut self, log: &LogBackup) -> Result<(), TierError> {
        let tier = Tier {
            bucket: inheriting_bucket(Arc::clone(&self.bucket), &(self.origins)(log.key(), log.tier_id)),
            folder: log.folder(&self.name.cluster_id),
            pointer: log.pointer(),
        };
        let from = self.next.1.max(tier.pointer.start);
        let probes = Cell::new(self.probes.1);
        let checked = call_unless_lost(&*self.bucket, || match self.reads_back {
            true => tier.read_some(from),
            false => {
                // A second try has to reach the object that has failed.
                probes.set(self.probes.1);
                tier.find_some(from, &probes)
            }
        })?;
        self.probes.1 = probes.get();
        self.next.1 = checked.unwrap_or_else(|reason| {
            let reason = format!("an object in {} cannot be read: {reason}", tier.folder);
            self.defects.push(match log.tier_id {
                OWN_TIER => BackupDefect::Copy(log.key(), reason),
                _ => BackupDefect::Tier(log.key(), reason),
            });
            i64::MAX
        });
        Ok(())
    }

    fn read_chunks(&mut self, log: &LogBackup) -> Result<(), TierError> {
        let folder = packs_folder(&self.name.cluster_id);
        for chunk in log.chunks.iter().skip(self.next.2).take(CHUNKS_PER_STEP) {
            if let Err(reason) =
                call_unless_lost(&*self.bucket, || read_chunk(&*self.bucket, &folder, chunk))?
            {
                self.defects.push(BackupDefect::Copy(log.key(), reason));
                self.next.2 = log.chunks.len();
                break;
            }
            self.next.2 += 1;
        }
        Ok(())
    }
}
