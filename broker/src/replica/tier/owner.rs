//! Decides whether this cluster owns its prefix in the bucket
//! ([why](../../../../docs/internals/decisions/bucket-owner.md)).
//!
//! The *mark* is an object in the bucket that names the owner. One broker, the *steward*, reads it every second. It
//! *renews* the cluster's claim by committing the next generation to the metadata, and then writing it into the mark. A
//! broker may write to the bucket once a claim from after its registration is committed.
//!
//! A cluster in which no such broker runs has either been restarted, or is a copy of another. Its steward writes a
//! *challenge* into the mark and waits. An owner that still runs responds with a renewal, which the copy's metadata
//! lacks.

use std::sync::Arc;

use klamm_consensus::{BackupChanged, ControllerRequest, TAKEN_OVER, TIER_FEATURE};
use klamm_protocol::ids::BrokerId;
use klamm_storage::LogKey;
use klamm_storage::backup::BackupName;
use klamm_storage::tier::{
    Bucket, FencedBucket, OwnerEpoch, OwnerMarker, TierError, WritePermit, not_owner_message,
};

use crate::base::ids::Waiter;
use crate::context::Context;
use crate::job::Job;
use crate::job::tier::{MarkPrecondition, OwnerState, Task, TierJob};

/// How often the steward reads the mark, and how often after a refusal.
const READ_MS: u64 = 1_000;
const REFUSED_MS: u64 = 5_000;

/// How long an owner has to respond to a challenge.
const CHALLENGE_MS: u64 = 4_000;

/// How long the controller may take.
const PROPOSAL_MS: u64 = 2_000;

/// A broker that has waited this long for the steward reports that.
const WARN_AFTER_MS: u64 = 30_000;

/// The maximum number of owner epochs in the metadata.
const OWNER_EPOCHS_MAX: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq)]
enum OwnershipCheckStep {
    Idle,
    /// With the time at which the job began.
    Reading(u64),
    Challenging,
    Proposing(OwnerEpoch),
    Writing,
}

/// The state of this cluster's claim on its prefix in the bucket.
pub(crate) struct BucketOwnership {
    bucket: Arc<dyn Bucket>,
    pub guarded: Arc<FencedBucket>,
    /// The index of the metadata and the broker epoch that the next five fields follow from.
    seen: Option<(u64, i64)>,
    generation: i64,
    steward: Option<BrokerId>,
    is_steward: bool,
    is_trusted: bool,
    may_write: bool,
    /// Since when this broker has needed the bucket without being allowed to write.
    waits_ms: Option<u64>,
    step: OwnershipCheckStep,
    /// When the next read begins, or when the proposal is given up.
    due_ms: u64,
    token: Option<i64>,
    replacing: MarkPrecondition,
    /// When this broker's challenge succeeds, unless an owner responds before.
    challenge_ms: Option<u64>,
    /// The challenger that the last renewal has responded to, and the one that the next renewal responds to.
    challengers: (i64, i64),
    /// Whether a tier has changed since the last renewal, and the newest manifest of that time.
    pub has_written: bool,
    manifest: i64,
    renewal_ms: u64,
    takes_over: bool,
    is_refused: bool,
    failure: Option<String>,
}

/// Whether the cluster's metadata knows the newest backup under its prefix.
fn is_known_backup(newest: &BackupName, state: &BackupChanged) -> bool {
    let is_other = newest.number == state.manifest && newest.cut_ms != state.manifest_ms;
    newest.number <= state.begun && !is_other
}

impl BucketOwnership {
    pub(crate) fn new(bucket: Arc<dyn Bucket>) -> BucketOwnership {
        BucketOwnership {
            guarded: Arc::new(FencedBucket::new(Arc::clone(&bucket))),
            bucket,
            seen: None,
            generation: 0,
            steward: None,
            is_steward: false,
            is_trusted: false,
            may_write: false,
            waits_ms: None,
            step: OwnershipCheckStep::Idle,
            due_ms: 0,
            token: None,
            replacing: MarkPrecondition::Only(None),
            challenge_ms: None,
            challengers: (0, 0),
            has_written: false,
            manifest: 0,
            renewal_ms: 0,
            takes_over: false,
            is_refused: false,
            failure: None,
        }
    }

    /// Whether uploads and deletions may begin. Each of them still reads the mark.
    pub(crate) fn may_write(&self) -> bool {
        self.may_write
    }

    /// Makes this cluster take over the prefix from its current owner, at an operator's request.
    pub(crate) fn take_over(&mut self) {
        (self.takes_over, self.seen) = (true, None);
        if self.step == OwnershipCheckStep::Idle {
            self.due_ms = 0;
        }
    }

    pub(crate) fn is_taking_over(&self) -> bool {
        self.takes_over
    }

    /// Whether the marker in the bucket names another owner.
    pub(crate) fn is_refused(&self) -> bool {
        self.is_refused
    }

    /// The message for the operator if the prefix belongs, or probably belongs, to another cluster or another copy of
    /// this one.
    pub(crate) fn refusal(&self, cx: &Context) -> Option<String> {
        let is_overdue = self
            .waits_ms
            .is_some_and(|since_ms| since_ms + WARN_AFTER_MS <= cx.now.elapsed_ms);
        if self.is_refused {
            Some(not_owner_message(&cx.image.cluster_id))
        } else if is_overdue && !self.is_steward {
            let steward = self
                .steward
                .map_or("a broker with a bucket".to_owned(), |id| format!("broker {id}"));
            Some(format!(
                "{steward} has not confirmed that this cluster owns this prefix in the bucket: its /health and its log say why"
            ))
        } else {
            None
        }
    }

    /// Why the latest step of the steward has failed.
    pub(crate) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        match self.step {
            OwnershipCheckStep::Idle => self.is_steward.then_some(self.due_ms),
            OwnershipCheckStep::Proposing(_) => Some(self.due_ms),
            _ => None,
        }
    }

    pub(crate) fn poll(&mut self, cx: &mut Context) {
        let (seen, now_ms) = (Some((cx.metadata_index, cx.broker_epoch)), cx.now.elapsed_ms);
        if self.seen != seen {
            self.seen = seen;
            self.follow_metadata(cx);
        }
        if let OwnershipCheckStep::Proposing(owner_epoch) = self.step {
            if cx.image.backups.claim().last() == Some(&owner_epoch) {
                self.challengers.0 = self.challengers.1;
                (self.has_written, self.manifest) = (false, cx.image.backups.state.manifest);
                self.renewal_ms = now_ms.saturating_add(cx.config.tier.interval_ms);
                self.write(cx, owner_epoch.mark(), OwnershipCheckStep::Writing);
            } else if self.due_ms <= now_ms {
                self.step = OwnershipCheckStep::Idle;
                self.failure =
                    Some("the controller does not commit this cluster's claim to the bucket".to_owned());
            }
        }
        if self.step == OwnershipCheckStep::Idle && self.is_steward && self.due_ms <= now_ms {
            if self.takes_over {
                self.replacing = MarkPrecondition::Any;
                return self.renew(cx, None);
            }
            self.step = OwnershipCheckStep::Reading(now_ms);
            let (bucket, cluster_id) = (Arc::clone(&self.bucket), cx.image.cluster_id.to_string());
            let wants_backup = !self.is_trusted && cx.config.tier.backs_up;
            run(cx, Task::ReadMark(bucket, cluster_id, wants_backup));
        }
    }

    fn follow_metadata(&mut self, cx: &Context) {
        let image = &cx.image;
        let (claim, tiers) = (image.backups.claim(), &image.tiers);
        let present = claim.last().copied().unwrap_or_default();
        if std::mem::replace(&mut self.generation, present.generation) != present.generation
            && self.is_refused
        {
            // The metadata of this broker may have been behind.
            self.due_ms = self.due_ms.min(cx.now.elapsed_ms);
        }
        let is_needed = cx.config.tier.backs_up
            || !claim.is_empty()
            || tiers.iter().next().is_some()
            || !tiers.dropped().is_empty();
        let candidates = image
            .brokers()
            .filter(|broker| broker.is_active() && broker.features.contains_key(TIER_FEATURE));
        let steward = candidates
            .map(|broker| (broker.epoch > present.broker_epoch, broker.id, broker.epoch))
            .min();
        self.steward = steward.map(|(_, id, _)| id);
        let is_it = steward.is_some_and(|(_, id, epoch)| (id, epoch) == (cx.broker(), cx.broker_epoch));
        self.is_steward = self.takes_over || (is_it && is_needed);
        if !self.is_steward {
            (self.is_refused, self.failure, self.challenge_ms) = (false, None, None);
        }
        self.is_trusted = !claim.is_empty() && (0..=present.broker_epoch).contains(&cx.broker_epoch);
        // A cluster that has written under a release without marks goes on until its first claim is committed.
        let has_history =
            || image.backups.state.change > 0 || tiers.iter().any(|(_, tier)| !tier.pointer.is_empty());
        let is_unclaimed = claim.is_empty() && cx.broker_epoch >= 0 && has_history();
        self.may_write = !self.is_refused && (self.is_trusted || is_unclaimed);
        self.waits_ms = (is_needed && !self.may_write).then(|| self.waits_ms.unwrap_or(cx.now.elapsed_ms));
        self.guarded.permit(self.may_write.then(|| WritePermit {
            cluster_id: image.cluster_id.to_string(),
            claim: claim.to_vec(),
            broker_epoch: cx.broker_epoch,
        }));
    }

    /// Ends a job. Returns its result.
    fn end<T>(&mut self, cx: &Context, result: Result<T, TierError>) -> Option<T> {
        (self.step, self.due_ms) = (OwnershipCheckStep::Idle, cx.now.elapsed_ms + READ_MS);
        let failure = result.as_ref().err().map(|error| error.to_string());
        if let (None, Some(reason)) = (&self.failure, &failure) {
            tracing::warn!(reason, "cannot check which cluster owns the bucket");
        }
        self.failure = failure;
        result.ok()
    }

    pub(crate) fn on_read(&mut self, cx: &mut Context, result: Result<OwnerState, TierError>) {
        let OwnershipCheckStep::Reading(began_ms) = self.step else {
            return;
        };
        let Some(OwnerState { mark, newest }) = self
            .end(cx, result)
            .filter(|_| self.is_steward && !self.takes_over)
        else {
            return;
        };
        self.replacing = MarkPrecondition::Only(mark);
        let image = Arc::clone(&cx.image);
        let (claim, state) = (image.backups.claim(), &image.backups.state);
        // A release without marks may have dropped the claim from the metadata. Then the newest backup shows which
        // cluster owns the prefix.
        let has_base = claim.is_empty() && newest.is_some() && newest == state.base(&image.cluster_id);
        // A take-over only counts for a prefix that has its mark. The cluster may have been configured with another
        // prefix since.
        let has_taken_over = mark.is_some() && state.first == TAKEN_OVER;
        let is_own = mark.is_none_or(|mark| mark.is_of(claim) || has_base)
            && newest.is_none_or(|newest| has_taken_over || is_known_backup(&newest, state));
        self.set_refused(cx, !is_own);
        if !is_own {
            (self.challenge_ms, self.due_ms) = (None, cx.now.elapsed_ms + REFUSED_MS);
            return;
        }
        if let Some(mark) = mark.filter(|_| !self.is_trusted) {
            return match self.challenge_ms.filter(|_| mark.challenger != 0) {
                Some(until_ms) if until_ms <= began_ms => self.renew(cx, Some(mark)),
                Some(until_ms) => self.due_ms = self.due_ms.min(until_ms),
                None => {
                    let challenger = self.token(cx);
                    self.write(
                        cx,
                        OwnerMarker { challenger, ..mark },
                        OwnershipCheckStep::Challenging,
                    );
                }
            };
        }
        let present = claim.last().copied().unwrap_or_default();
        let challenger = mark.map_or(0, |mark| mark.challenger);
        let has_written = self.has_written || self.manifest != state.manifest;
        if !self.is_trusted
            || ![0, self.challengers.0].contains(&challenger)
            || image.brokers().any(|broker| broker.epoch > present.broker_epoch)
            || (has_written && self.renewal_ms <= cx.now.elapsed_ms)
        {
            self.renew(cx, mark);
        } else if mark != Some(present.mark()) {
            self.write(cx, present.mark(), OwnershipCheckStep::Writing);
        }
    }

    pub(crate) fn on_written(&mut self, cx: &Context, result: Result<bool, TierError>) {
        let step = self.step;
        if self.end(cx, result) != Some(true) {
            return;
        }
        self.challenge_ms =
            (step == OwnershipCheckStep::Challenging).then_some(cx.now.elapsed_ms + CHALLENGE_MS);
        if matches!(self.replacing, MarkPrecondition::Any) && std::mem::take(&mut self.takes_over) {
            tracing::warn!("this cluster has taken over its prefix in the bucket");
            (self.is_refused, self.seen) = (false, None);
        }
    }

    fn set_refused(&mut self, cx: &Context, is_refused: bool) {
        if std::mem::replace(&mut self.is_refused, is_refused) != is_refused {
            if is_refused {
                tracing::error!("{}", not_owner_message(&cx.image.cluster_id));
            }
            self.follow_metadata(cx);
        }
    }

    fn token(&mut self, cx: &mut Context) -> i64 {
        *self
            .token
            .get_or_insert_with(|| (cx.random.next() | 1).cast_signed())
    }

    /// Proposes the next generation. `mark` is what the bucket has until that is written.
    fn renew(&mut self, cx: &mut Context, mark: Option<OwnerMarker>) {
        let epochs = cx.image.brokers().map(|broker| broker.epoch);
        let broker_epoch = epochs.fold(cx.broker_epoch, i64::max);
        let mut claim = cx.image.backups.claim().to_vec();
        let owner_epoch = OwnerEpoch {
            token: self.token(cx),
            generation: claim.last().map_or(1, |last| last.generation + 1),
            broker_epoch,
        };
        claim.retain(|earlier| earlier.token != owner_epoch.token);
        if claim.len() >= OWNER_EPOCHS_MAX {
            claim.remove(usize::from(mark.is_some_and(|mark| mark.token == claim[0].token)));
        }
        claim.push(owner_epoch);
        let state = BackupChanged {
            broker_epoch: cx.broker_epoch,
            claim,
            first: if self.takes_over { TAKEN_OVER } else { 0 },
            ..BackupChanged::default()
        };
        let broker_id = cx.broker();
        let request = ControllerRequest::AlterBackup { broker_id, state };
        cx.send_to_controller(Waiter::NoReceiver, request, PROPOSAL_MS);
        self.challengers.1 = mark.map_or(0, |mark| mark.challenger);
        (self.step, self.due_ms) = (
            OwnershipCheckStep::Proposing(owner_epoch),
            cx.now.elapsed_ms + PROPOSAL_MS,
        );
    }

    fn write(&mut self, cx: &mut Context, mark: OwnerMarker, step: OwnershipCheckStep) {
        self.step = step;
        let (bucket, cluster_id) = (Arc::clone(&self.bucket), cx.image.cluster_id.to_string());
        run(cx, Task::WriteMark(bucket, cluster_id, mark, self.replacing));
    }

    /// Whether the mark is being replaced. A write that began now might find the prefix without a mark.
    pub(crate) fn is_writing(&self) -> bool {
        self.step == OwnershipCheckStep::Writing
    }
}

fn run(cx: &mut Context, task: Task) {
    let key = LogKey::default();
    cx.job(Job::Tier(Box::new(TierJob { key, number: 0, task })));
}
