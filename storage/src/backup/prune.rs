//! Deletes old backups, and the objects that only they need.
//!
//! The oldest backup that stays is the *horizon*. Every later one builds on it, so an object with a lower number is
//! garbage unless the horizon refers to it. Manifests are deleted last: they tell the next pruning where to look if
//! this one is cut short.
//!
//! The horizon also tells what no backup needs in the tiers of topics. Their leaders delete that too, but only after a
//! wait that begins again with each restart. Manifests that another copy of the cluster wrote before a take-over of the
//! bucket tell nothing about these tiers.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::inherited::{OriginLookup, inheriting_bucket};
use super::manifest::{BackupName, Manifest, NONCE_BITS, OWN_TIER, own_folder};
use super::thin::{BackupThinner, delete_packs};
use crate::LogKey;
use crate::tier::{Bucket, Tier, TierError, TierPointer, folder, remove_some};

/// Gives the present pointer of a log's tier with an id, if the cluster has that tier.
pub type LiveTiers = Box<dyn Fn(LogKey, i64) -> Option<TierPointer> + Send + Sync>;

/// Deletes old backups step by step, with the objects that only they need. Each step makes a bounded number of calls,
/// and is for a thread that may block.
pub struct BackupPruner {
    bucket: Arc<dyn Bucket>,
    /// The newest backup that was committed.
    newest: BackupName,
    /// The cluster as it was at this time stays restorable.
    since_ms: i64,
    /// The arguments of [`BackupPruner::thinning`] and [`BackupPruner::sweeping`].
    thins: Option<Range<i64>>,
    sweeps: Option<(i64, OriginLookup, LiveTiers)>,
    /// The argument of [`BackupPruner::own_from`].
    first: i64,
    /// See [`BackupPruner::if_complete`].
    needs_complete: bool,
    horizon: i64,
    steps: VecDeque<PruneStep>,
    thinning: BackupThinner,
    /// What the horizon refers to: packs, its own tiers, and for each log the id and the pointer of its topic's tier.
    packs: BTreeSet<String>,
    pointers: BTreeMap<LogKey, TierPointer>,
    tiers: BTreeMap<LogKey, (i64, TierPointer)>,
    /// The backup's own tiers that may have garbage below their start, or from this offset on.
    tiers_to_sweep: BTreeMap<LogKey, i64>,
    /// Tiers of topics that have changed or ended before the horizon, by id, each with whether objects were replaced.
    changed: BTreeMap<(LogKey, i64), bool>,
}

enum PruneStep {
    Plan,
    /// Reads a manifest that will be deleted. Has the number of the manifest before it.
    Read(BackupName, i64),
    /// Continues with the next tier.
    Tiers,
    /// The arguments of [`Tier::sweep`].
    Sweep(LogKey, String, i64),
    /// Sweeps the tier of a topic.
    SweepTopic(Box<Tier>, String, i64),
    /// Empties the folder of a tier that was dropped.
    Remove(String),
    Packs(String),
    Delete(BackupName),
}

impl BackupPruner {
    /// Keeps the last backup from before `since_ms`, and all later ones. `newest` has to be a committed backup.
    pub fn new(bucket: Arc<dyn Bucket>, newest: BackupName, since_ms: i64) -> BackupPruner {
        BackupPruner {
            bucket,
            newest,
            since_ms,
            thins: None,
            sweeps: None,
            first: 0,
            needs_complete: false,
            horizon: 0,
            steps: [PruneStep::Plan].into(),
            thinning: BackupThinner::default(),
            packs: BTreeSet::new(),
            pointers: BTreeMap::new(),
            tiers: BTreeMap::new(),
            tiers_to_sweep: BTreeMap::new(),
            changed: BTreeMap::new(),
        }
    }

    /// Keeps only some of the backups that are over an hour old. `times` reach from the last such pruning to the present.
    #[must_use]
    pub fn thinning(self, times: Range<i64>) -> BackupPruner {
        let thins = Some(times);
        BackupPruner { thins, ..self }
    }

    /// Deletes in the tiers of topics too, if the horizon is from before this time. Readers of older pointers are done by then.
    #[must_use]
    pub fn sweeping(self, before_ms: i64, origins: OriginLookup, live: LiveTiers) -> BackupPruner {
        let sweeps = Some((before_ms, origins, live));
        BackupPruner { sweeps, ..self }
    }

    /// Manifests with a lower number than `first` may be from another copy of the cluster. They expire as usual, with
    /// their packs and their own tiers.
    #[must_use]
    pub fn own_from(self, first: i64) -> BackupPruner {
        BackupPruner { first, ..self }
    }

    /// Fails if the newest backup leaves a partition out. An older one is then the last that has everything.
    #[must_use]
    pub fn if_complete(self) -> BackupPruner {
        let needs_complete = true;
        BackupPruner {
            needs_complete,
            ..self
        }
    }

    /// Once it is done: no backup has a lower number than this.
    pub fn horizon(&self) -> Option<i64> {
        (self.steps.is_empty() && self.thinning.is_done()).then_some(self.horizon)
    }

    /// Does the next step.
    ///
    /// # Errors
    /// [`TierError`]. Begin another pruning later.
    pub fn step(&mut self) -> Result<(), TierError> {
        let cluster_id = &self.newest.cluster_id;
        match self.steps.pop_front() {
            None => self.thinning.step(&*self.bucket, cluster_id)?,
            Some(PruneStep::Plan) => self.plan()?,
            Some(PruneStep::Read(name, before)) => {
                if let Some(manifest) = Manifest::read_if_sound(&*self.bucket, &name)? {
                    self.note_tiers_to_sweep(&manifest, before);
                    if name.number >= self.first {
                        self.note_changes(&manifest);
                    }
                }
            }
            Some(PruneStep::Tiers) => self.plan_next_tier(),
            Some(PruneStep::Sweep(key, after, below)) => {
                let tier = Tier {
                    bucket: Arc::new(BoundedDeleteBucket(Arc::clone(&self.bucket), self.horizon)),
                    folder: own_folder(cluster_id, key),
                    pointer: self
                        .pointers
                        .get(&key)
                        .copied()
                        .unwrap_or(TierPointer::at(i64::MAX)),
                };
                if let Some(after) = tier.sweep(&after, below)? {
                    self.steps.push_front(PruneStep::Sweep(key, after, below));
                }
            }
            Some(PruneStep::SweepTopic(tier, after, below)) => {
                // A tier that has lost its index must not keep all old backups. Its leader reports that.
                if let Ok(Some(after)) = tier.sweep(&after, below) {
                    self.steps.push_front(PruneStep::SweepTopic(tier, after, below));
                }
            }
            Some(PruneStep::Remove(folder)) => {
                if !remove_some(&*self.bucket, &folder)? {
                    self.steps.push_front(PruneStep::Remove(folder));
                }
            }
            Some(PruneStep::Packs(after)) => {
                if let Some(after) =
                    delete_packs(&*self.bucket, cluster_id, (&after, self.horizon), &self.packs)?
                {
                    self.steps.push_front(PruneStep::Packs(after));
                }
            }
            Some(PruneStep::Delete(name)) => self.bucket.delete(&name.object())?,
        }
        Ok(())
    }

    fn plan(&mut self) -> Result<(), TierError> {
        if self.needs_complete && !Manifest::read(&*self.bucket, &self.newest)?.left_out.is_empty() {
            return Err(TierError::Other("the newest backup lacks a partition".to_owned()));
        }
        let mut names = BackupName::list(&*self.bucket)?;
        names.retain(|name| name.cluster_id == self.newest.cluster_id && name.number <= self.newest.number);
        let at = self.find_horizon(&names)?;
        let (old, kept) = names.split_at(at.unwrap_or(0));
        self.horizon = kept.first().map_or(0, |oldest| oldest.number);
        if let Some(times) = &self.thins {
            self.thinning = BackupThinner::new(kept, times.start, times.end);
        }
        let Some(horizon) = kept.first().filter(|_| at.is_some()) else {
            return Ok(());
        };
        let manifest = Manifest::read(&*self.bucket, horizon)?;
        self.packs = manifest.packs();
        for log in &manifest.logs {
            self.pointers
                .extend(log.own_pointer().map(|pointer| (log.key(), pointer)));
            self.tiers.insert(log.key(), (log.tier_id, log.pointer()));
        }
        // A backup that lacks a partition does not know its tier.
        self.sweeps
            .take_if(|(before_ms, ..)| horizon.cut_ms >= *before_ms || !manifest.left_out.is_empty());
        let mut before = i64::MAX;
        for name in old {
            self.steps.push_back(PruneStep::Read(name.clone(), before));
            before = name.number;
        }
        self.note_tiers_to_sweep(&manifest, before);
        self.steps
            .extend([PruneStep::Tiers, PruneStep::Packs(String::new())]);
        self.steps.extend(old.iter().cloned().map(PruneStep::Delete));
        Ok(())
    }

    fn find_horizon(&self, names: &[BackupName]) -> Result<Option<usize>, TierError> {
        let Some(at) = names.iter().rposition(|name| name.cut_ms < self.since_ms) else {
            return Ok(None);
        };
        if names[at] == self.newest {
            return Ok(Some(at));
        }
        // A manifest may have been written but never committed. Then later ones build on its base, not on it. If that
        // base was thinned out, only committed manifests are left.
        let base = Manifest::read(&*self.bucket, &names[at])?.base;
        let is_thinned = names[0].number < base;
        let found = names.iter().position(|name| name.number == base);
        Ok(found.or(is_thinned.then_some(at)))
    }

    /// Notes the tiers that need a sweep. A tier that has changed may no longer need its first objects, and failed
    /// uploads may lie after its old end.
    fn note_tiers_to_sweep(&mut self, manifest: &Manifest, before: i64) {
        for log in &manifest.logs {
            let Some(pointer) = log.own_pointer() else {
                continue;
            };
            let is_new = log.tier_since > manifest.base.min(before);
            if is_new || self.pointers.get(&log.key()) != Some(&pointer) {
                let doubt = self.tiers_to_sweep.entry(log.key()).or_insert(pointer.end);
                *doubt = if is_new { 0 } else { pointer.end.min(*doubt) };
            }
        }
    }

    fn note_changes(&mut self, manifest: &Manifest) {
        for log in manifest.logs.iter().filter(|log| log.tier_id != OWN_TIER) {
            let (then, later) = (log.pointer(), self.tiers.get(&log.key()));
            let later = later.filter(|(id, _)| *id == log.tier_id);
            let is_replaced = later.is_some_and(|(_, later)| later.generation > then.generation);
            if is_replaced || later.is_none_or(|(_, later)| later.start > then.start) {
                *self.changed.entry((log.key(), log.tier_id)).or_default() |= is_replaced;
            }
        }
    }

    fn plan_next_tier(&mut self) {
        if let Some((key, offset)) = self.tiers_to_sweep.pop_first() {
            self.steps.push_front(PruneStep::Tiers);
            let from = format!("{offset:020}");
            self.steps.push_front(PruneStep::Sweep(key, from, i64::MAX));
            if offset > 0 {
                self.steps.push_front(PruneStep::Sweep(key, String::new(), 0));
            }
        } else if let Some((_, origins, live)) = &self.sweeps
            && let Some(((key, id), is_replaced)) = self.changed.pop_first()
        {
            let folder = folder(&self.newest.cluster_id, key, id);
            self.steps.push_front(PruneStep::Tiers);
            let then = self.tiers.get(&key).filter(|(kept, _)| *kept == id);
            // If this cluster began as a copy of the disks, the original may have finished a backup that was under way.
            let is_behind = |live: TierPointer| {
                then.is_none_or(|(_, then)| live.start < then.start || live.generation < then.generation)
            };
            if live(key, id).is_some_and(is_behind) {
                return;
            }
            self.steps.push_front(match then {
                Some(&(_, pointer)) => {
                    let bucket = inheriting_bucket(Arc::clone(&self.bucket), &origins(key, id));
                    let tier = Box::new(Tier {
                        bucket,
                        folder,
                        pointer,
                    });
                    PruneStep::SweepTopic(tier, String::new(), if is_replaced { pointer.end } else { 0 })
                }
                None => PruneStep::Remove(folder),
            });
        }
    }
}

/// A bucket that deletes a tier's object only if a backup before this number wrote it.
struct BoundedDeleteBucket(Arc<dyn Bucket>, i64);

impl Bucket for BoundedDeleteBucket {
    fn put(&self, name: &str, content: Bytes) -> Result<(), TierError> {
        self.0.put(name, content)
    }

    fn get(&self, name: &str, range: Range<u64>) -> Result<Bytes, TierError> {
        self.0.get(name, range)
    }

    fn list(&self, folder: &str, after: &str) -> Result<Vec<String>, TierError> {
        self.0.list(folder, after)
    }

    fn delete(&self, name: &str) -> Result<(), TierError> {
        let nonce = name.trim_end_matches(".tmp").rsplit('-').next();
        match nonce.and_then(|nonce| u64::from_str_radix(nonce, 16).ok()) {
            Some(nonce) if nonce >> NONCE_BITS < self.1.unsigned_abs() => self.0.delete(name),
            _ => Ok(()),
        }
    }
}
