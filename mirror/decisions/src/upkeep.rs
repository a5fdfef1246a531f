//! [`MirrorUpkeep`]: removes mirrors between the rounds of a link. Those are the mirrors of topics that were deleted or created
//! again, and those that differ from their sources. The copy then creates new ones.
//!
//! The journal changes first, so that the stored cut never counts on records that are gone. One case needs an operator: if the
//! whole primary has gone back, the stored cut may be the better state, so the link keeps it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use klamm_protocol::{Str, Uuid};

use crate::access::LinkError;
use crate::copy_planner::DifferingMirror;
use crate::deleted::{LeftoverTopics, expired_mirrors};
use crate::follower::present_ends;
use crate::host::{LinkHost, RecordCopy};
use crate::journal::LinkJournal;
use crate::receipts::lacks_receipts;
use crate::replaced::{ReplacedMirrors, delete_mirrors, forget_records, set_each_aside, set_mirrors_aside};
use crate::reporter::{LinkActivity, LinkReporter};
use crate::state::Cut;
use crate::tasks::TaskMutex;
use crate::tracker::CutTracker;

/// The standby's topics are searched for leftovers once in this many intervals between cuts.
const SWEEP_INTERVALS: u64 = 15;

/// The longest pause before a topic is set aside again. The pause doubles, so that a topic which keeps differing fills no disk.
const RETRY_MS_MAX: u64 = 3_600_000;

const GONE_BACK: &str = "the primary has gone back: it lacks receipts of cuts, as on an older copy of its disks. So the link keeps \
                         its last cut, and the mirrors that differ. `klamm standby failover` returns to that cut. To follow the \
                         primary as it is instead, delete those mirrors with `klamm topic delete NAME --execute`";

pub(crate) struct MirrorUpkeep<'a, H: LinkHost> {
    host: &'a H,
    reporter: &'a LinkReporter<'a, H>,
    journal: &'a TaskMutex<LinkJournal>,
    tracker: &'a RefCell<CutTracker>,
    receipts_end: &'a Cell<Option<i64>>,
    /// The journal's cut. The copy must not wait for the journal's lock in each round.
    pub stored_cut: Option<Arc<Cut>>,
    /// When the differences are next checked against the primary, and when leftovers are next searched for.
    check_ms: u64,
    sweep_ms: u64,
    /// The mirrors whose differences have passed that check.
    confirmed: BTreeSet<Uuid>,
    /// Why the stored cut has to stay.
    objection: Option<String>,
    removals: BTreeMap<Str, TopicRemoval>,
}

/// The attempts to set the mirrors of one name aside.
#[derive(Default)]
struct TopicRemoval {
    pause_ms: u64,
    retry_ms: u64,
    /// The mirror of the last attempt, and its error, if it has failed.
    failure: Option<(Uuid, LinkError)>,
}

impl<'a, H: LinkHost> MirrorUpkeep<'a, H> {
    pub(crate) fn new(
        host: &'a H,
        reporter: &'a LinkReporter<'a, H>,
        journal: &'a TaskMutex<LinkJournal>,
        tracker: &'a RefCell<CutTracker>,
        receipts_end: &'a Cell<Option<i64>>,
    ) -> Self {
        MirrorUpkeep {
            host,
            reporter,
            journal,
            tracker,
            receipts_end,
            stored_cut: None,
            check_ms: 0,
            sweep_ms: 0,
            confirmed: BTreeSet::new(),
            objection: None,
            removals: BTreeMap::new(),
        }
    }

    /// Whether no other cut may replace the stored one.
    pub(crate) fn keeps_stored_cut(&self) -> bool {
        self.objection.is_some()
    }

    /// The topics whose mirrors could not be set aside.
    pub(crate) fn failing_topics(&self) -> impl Iterator<Item = String> {
        let failed = self.removals.iter().filter(|(_, one)| one.failure.is_some());
        failed.map(|(name, _)| name.to_string())
    }

    /// Does what is due.
    ///
    /// # Errors
    /// Only those of [`LinkJournal::write`]. Others are reported, and the copy of the other topics goes on.
    pub(crate) async fn run_due(&mut self, copy: &mut impl RecordCopy) -> Result<(), LinkError> {
        self.remove_replaced(copy).await?;
        self.remove_differing(copy).await?;
        if self.sweep_ms <= self.host.elapsed_ms() {
            self.sweep_ms = self.host.elapsed_ms() + SWEEP_INTERVALS * H::CUT_INTERVAL_MS;
            self.remove_leftovers(copy).await?;
        }
        let failures = self.removals.iter().filter_map(|(name, removal)| {
            let (_, error) = removal.failure.as_ref()?;
            Some(format!(
                "the mirror {name} cannot be set aside: {error}. Save what you need of it. Then `klamm topic delete {name} \
                 --execute` has the topic copied again"
            ))
        });
        let problems = failures.chain(self.objection.clone()).collect();
        self.reporter
            .report_findings(LinkActivity::Upkeep, problems, Vec::new());
        Ok(())
    }

    async fn remove_replaced(&mut self, copy: &mut impl RecordCopy) -> Result<(), LinkError> {
        let own = self.host.own_cluster();
        let replaced = copy.take_replaced(&self.tracker.borrow());
        if replaced.is_empty() {
            return Ok(());
        }
        let mut journal = self.journal.lock(own).await;
        let state = journal.state.without_mirrors(&replaced);
        journal.write(own, state).await?;
        self.stored_cut = journal.state.cut.clone();
        self.reporter.report_journal(&journal);
        drop(journal);
        let result = set_mirrors_aside(own, &replaced).await;
        copy.on_set_aside(&replaced, &result);
        if result.is_ok() {
            replaced.values().for_each(|id| copy.forget_mirror(*id));
        }
        Ok(())
    }

    async fn remove_differing(&mut self, copy: &mut impl RecordCopy) -> Result<(), LinkError> {
        let differing = copy.differing_mirrors();
        let ids = BTreeSet::from_iter(differing.iter().map(|mirror| mirror.id));
        self.confirmed.retain(|id| ids.contains(id));
        let unconfirmed = Vec::from_iter(differing.iter().filter(|one| !self.confirmed.contains(&one.id)));
        if unconfirmed.is_empty() {
            self.objection = None;
        } else if self.check_ms <= self.host.elapsed_ms() {
            self.objection = match self.confirm_differences(&unconfirmed, copy).await {
                Ok(true) => None,
                Ok(false) => Some(GONE_BACK.to_owned()),
                Err(error) => Some(format!(
                    "a mirror differs, and the link cannot check whether the primary has gone back: {error}"
                )),
            };
            self.check_ms = self.host.elapsed_ms() + H::CUT_INTERVAL_MS;
        }
        let mut due = ReplacedMirrors::new();
        for mirror in &differing {
            if self.confirmed.contains(&mirror.id) && self.is_due(&mirror.name) {
                self.host.log_warning(&mirror.message);
                due.insert(mirror.name.clone(), mirror.id);
            }
        }
        self.set_aside(due, copy).await
    }

    /// Adds the mirrors that really differ to `confirmed`. Returns `false` if the whole primary has gone back.
    async fn confirm_differences(
        &mut self,
        mirrors: &[&DifferingMirror],
        copy: &mut impl RecordCopy,
    ) -> Result<bool, LinkError> {
        let source = self.host.verified_source();
        if let Some(end) = self.receipts_end.get()
            && lacks_receipts(source, end).await?
        {
            return Ok(false);
        }
        let is_klamm = self
            .journal
            .lock(self.host.own_cluster())
            .await
            .state
            .is_peer_klamm;
        let short_logs = mirrors.iter().filter_map(|mirror| mirror.short_log.as_ref());
        let ends = present_ends(source, is_klamm, short_logs.map(|log| log.key.clone()).collect()).await?;
        for mirror in mirrors {
            // A leader that was replaced has a short log too.
            let short_log = mirror.short_log.as_ref();
            if short_log.is_none_or(|log| ends.get(&log.key).is_some_and(|end| *end < log.mirror_end)) {
                self.confirmed.insert(mirror.id);
            } else {
                copy.forget_mirror(mirror.id);
            }
        }
        Ok(true)
    }

    /// Finishes the removals that were interrupted, and deletes the mirrors of deleted topics whose time is over.
    async fn remove_leftovers(&mut self, copy: &mut impl RecordCopy) -> Result<(), LinkError> {
        let own = self.host.own_cluster();
        let known = self.journal.lock(own).await.clone();
        // The copy reports a standby that does not respond.
        let Ok(mut leftovers) = LeftoverTopics::find(own, &known).await else {
            return Ok(());
        };
        for removal in self.removals.values_mut() {
            let is_left =
                |id: &Uuid| self.confirmed.contains(id) || leftovers.emptied.values().any(|one| one == id);
            removal.failure.take_if(|(id, _)| !is_left(id));
        }
        leftovers.emptied.retain(|name, _| self.is_due(name));
        self.set_aside(leftovers.emptied, copy).await?;
        let Some(cut) = &known.state.cut else {
            return Ok(());
        };
        let mut journal = self.journal.lock(own).await;
        let mut state = journal.state.clone();
        let expired = expired_mirrors(
            &mut state.notes.deleted_ms,
            &leftovers.deleted,
            cut.at_ms,
            H::DELETED_KEPT_MS,
        );
        // Before a deletion, the write proves that no other process has replaced this one.
        if state.notes != journal.state.notes || !expired.is_empty() {
            journal.write(own, state).await?;
        }
        drop(journal);
        let result = delete_mirrors(own, &expired).await;
        let consequence = "the mirrors of deleted topics stay beyond their time";
        let error = result.map_or_else(Some, |errors| errors.into_values().next());
        self.reporter
            .report_warning(LinkActivity::Expiry, consequence, error);
        Ok(())
    }

    fn is_due(&self, name: &Str) -> bool {
        (self.removals.get(name)).is_none_or(|removal| removal.retry_ms <= self.host.elapsed_ms())
    }

    /// Sets mirrors aside whose topics are then copied again. Cuts go on without them until they have caught up.
    async fn set_aside(
        &mut self,
        mirrors: ReplacedMirrors,
        copy: &mut impl RecordCopy,
    ) -> Result<(), LinkError> {
        if mirrors.is_empty() {
            return Ok(());
        }
        let own = self.host.own_cluster();
        let mut journal = self.journal.lock(own).await;
        let mut state = journal.state.clone();
        forget_records(&mut state, &mirrors);
        journal.write(own, state).await?;
        self.stored_cut = journal.state.cut.clone();
        self.reporter.report_journal(&journal);
        self.tracker.borrow_mut().leave_out(&journal.state.notes.absent);
        drop(journal);
        let result = set_each_aside(own, &mirrors).await;
        for (name, id) in mirrors {
            let error = match &result {
                Ok(errors) => errors.get(&*name).cloned(),
                Err(error) => Some(error.clone()),
            };
            if error.is_none() {
                self.host.log_warning(&format!(
                    "the records of the mirror {name} were set aside, and `klamm lost` reads them"
                ));
                copy.forget_mirror(id);
            }
            let removal = self.removals.entry(name).or_default();
            removal.pause_ms = (2 * removal.pause_ms).clamp(H::CUT_INTERVAL_MS, RETRY_MS_MAX);
            removal.retry_ms = self.host.elapsed_ms() + removal.pause_ms;
            removal.failure = error.map(|error| (id, error));
        }
        Ok(())
    }
}
