//! Thins out the backups between the oldest and the newest: the older they are, the fewer stay.
//!
//! Time is cut into *slots*. Of each slot, the last backup stays, and so does the last one that has a topic which was deleted.
//! A pack with a number between those of two backups that stay is garbage unless the later one refers to it.

use std::collections::{BTreeSet, VecDeque};

use super::manifest::{BackupName, Manifest, pack_name, packs_folder};
use crate::LogKey;
use crate::tier::{Bucket, TierError};

const HOUR_MS: i64 = 3_600_000;

/// From which age on slots have which length. A longer slot consists of whole shorter ones.
const SERIES: [(i64, i64); 2] = [(24 * HOUR_MS, 6 * HOUR_MS), (HOUR_MS, HOUR_MS)];

/// The start and the end of the slot of a cut, as of `now_ms`; `None` while all backups of that time stay.
fn slot(cut_ms: i64, now_ms: i64) -> Option<(i64, i64)> {
    SERIES.iter().find_map(|(age_ms, length_ms)| {
        let start_ms = cut_ms.saturating_sub(cut_ms.rem_euclid(*length_ms));
        let end_ms = start_ms.saturating_add(*length_ms);
        (end_ms.saturating_add(*age_ms) <= now_ms).then_some((start_ms, end_ms))
    })
}

enum ThinStep {
    /// Begins a slot, with the first backup after it if there is one.
    Begin(Option<BackupName>),
    /// Decides about a backup. Those of a slot come newest first.
    Visit(BackupName),
    /// Ends a slot, with the number of the last backup before it.
    End(i64),
    /// Deletes the packs after a name and below a number, except these.
    Packs(String, i64, BTreeSet<String>),
}

/// Deletes the backups that their slots do not keep, step by step.
#[derive(Default)]
pub(super) struct BackupThinner {
    steps: VecDeque<ThinStep>,
    newest: i64,
    /// The numbers of all manifests at the start.
    numbers: BTreeSet<i64>,
    /// The backup that the later ones build on. A manifest above it was written, but never committed.
    base: i64,
    /// The logs in the backups of this slot that stay, each with the beginning of its own tier.
    logs: BTreeSet<(LogKey, i64)>,
    /// The latest backup that was found to stay, with its packs.
    kept: Option<(i64, BTreeSet<String>)>,
}

impl BackupThinner {
    /// `names` are one cluster's backups, from one that stays to the newest committed one. A slot that was the same at
    /// `done_ms` is left alone.
    pub(crate) fn new(names: &[BackupName], done_ms: i64, now_ms: i64) -> BackupThinner {
        let (mut steps, mut at) = (VecDeque::new(), 1);
        let later = names.get(1..).unwrap_or_default();
        for some in later.chunk_by(|one, other| slot(one.cut_ms, now_ms) == slot(other.cut_ms, now_ms)) {
            let present = slot(some[0].cut_ms, now_ms);
            if some.len() > 1 && present.is_some() && present != slot(some[0].cut_ms, done_ms) {
                steps.push_back(ThinStep::Begin(names.get(at + some.len()).cloned()));
                steps.extend(some.iter().rev().cloned().map(ThinStep::Visit));
                steps.push_back(ThinStep::End(names[at - 1].number));
            }
            at += some.len();
        }
        BackupThinner {
            steps,
            newest: names.last().map_or(0, |name| name.number),
            numbers: names.iter().map(|name| name.number).collect(),
            ..BackupThinner::default()
        }
    }

    pub(crate) fn is_done(&self) -> bool {
        self.steps.is_empty()
    }

    pub(crate) fn step(&mut self, bucket: &dyn Bucket, cluster_id: &str) -> Result<(), TierError> {
        match self.steps.pop_front() {
            None => {}
            Some(ThinStep::Begin(next)) => {
                self.logs.clear();
                self.base = match next {
                    Some(next) => Manifest::read_if_sound(bucket, &next)?.map_or(0, |next| next.base),
                    None => self.newest,
                };
            }
            Some(ThinStep::Visit(name)) => self.visit(bucket, &name)?,
            Some(ThinStep::End(before)) => self.plan_packs(before),
            Some(ThinStep::Packs(after, below, used)) => {
                if let Some(after) = delete_packs(bucket, cluster_id, (&after, below), &used)? {
                    self.steps.push_front(ThinStep::Packs(after, below, used));
                }
            }
        }
        Ok(())
    }

    fn visit(&mut self, bucket: &dyn Bucket, name: &BackupName) -> Result<(), TierError> {
        // A missing base was thinned out, and then only committed backups are left.
        if name.number != self.base && self.numbers.contains(&self.base) {
            return bucket.delete(&name.object());
        }
        let Some(manifest) = Manifest::read_if_sound(bucket, name)? else {
            // It may be sound at the next read, so its packs stay.
            (self.base, self.kept) = (0, None);
            return Ok(());
        };
        self.base = manifest.base;
        let (known, is_last) = (self.logs.len(), self.kept.is_none());
        for log in &manifest.logs {
            self.logs.extend([(log.key(), 0), (log.key(), log.tier_since)]);
        }
        if !is_last && self.logs.len() == known {
            return bucket.delete(&name.object());
        }
        self.plan_packs(name.number);
        self.kept = Some((name.number, manifest.packs()));
        Ok(())
    }

    /// Plans to delete the unused packs between this number and `kept`. No backup stays in that range.
    fn plan_packs(&mut self, number: i64) {
        if let Some((below, used)) = self.kept.take() {
            let after = format!("{:020}", number + 1);
            self.steps.push_front(ThinStep::Packs(after, below, used));
        }
    }
}

/// Deletes some packs after a name and below a number, except those that are `used`. Returns the name to go on after.
pub(super) fn delete_packs(
    bucket: &dyn Bucket,
    cluster_id: &str,
    (after, below): (&str, i64),
    used: &BTreeSet<String>,
) -> Result<Option<String>, TierError> {
    let (folder, first_kept) = (packs_folder(cluster_id), pack_name(below, 0));
    let mut names = bucket.list(&folder, after)?;
    for name in &names {
        if *name >= first_kept {
            return Ok(None);
        }
        if !used.contains(name) {
            bucket.delete(&format!("{folder}/{name}"))?;
        }
    }
    Ok(names.pop())
}
