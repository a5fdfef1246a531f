//! [`FollowingLink`]: the activities of a link while it copies. They run side by side, and only while the source is verified.

use std::cell::Cell;
use std::future::pending;
use std::pin::pin;

use klamm_protocol::messages::metadata::MetadataRequest;

use crate::access::{ClusterAccess, LinkError, is_disk_full};
use crate::confirmation::keep_confirming;
use crate::follower::CutFollower;
use crate::generations::copy_generations;
use crate::groups::end_sessions;
use crate::host::{LinkHost, RecordCopy};
use crate::journal::{JOURNAL_TOPIC, LinkJournal};
use crate::phases::advance_phase;
use crate::receipts::{keep_writing_receipts, write_first_receipt};
use crate::reporter::{LinkActivity, LinkReporter};
use crate::settings::ClusterRole;
use crate::source::{ExpectedSource, SourceError, raise_mark};
use crate::state::{LinkContext, LinkPhase};
use crate::tasks::{TaskGuard, TaskMutex, first_of};
use crate::upkeep::MirrorUpkeep;

/// How often the journal is checked for a command's request.
pub(crate) const JOURNAL_INTERVAL_MS: u64 = 250;

/// The pause after a failure, and that of a link without work.
pub(crate) const BACKOFF_MS: u64 = 1_000;

/// How often a cut is taken during a switch, where producers wait for the last one.
const SWITCH_CUT_INTERVAL_MS: u64 = 100;

/// Cuts fail whenever a leader changes. That is reported only if it lasts this long.
const CUT_PATIENCE_MS: u64 = 10_000;

/// For how many intervals between cuts they wait for a partition whose copy fails. That is longer than an election.
const COPY_WAIT_INTERVALS: u64 = 10;

/// How often users, ACLs and quotas are copied.
const SECURITY_INTERVAL_MS: u64 = 5_000;

/// How often the next broker of the primary is asked for its view of the cluster.
const SOURCE_INTERVAL_MS: u64 = 2_000;

/// The longest time between two marks. A restored primary may differ only in the offsets of its groups.
const MARK_INTERVAL_MS: u64 = 300_000;

pub(crate) struct FollowingLink<'a, H: LinkHost> {
    host: &'a H,
    own: &'a H::Access,
    source: &'a H::Access,
    cx: &'a LinkContext,
    reporter: &'a LinkReporter<'a, H>,
    /// The journal at the beginning, and as it is now.
    begun: LinkJournal,
    journal: TaskMutex<LinkJournal>,
    follower: CutFollower,
    /// Whether the mirrors have caught up once.
    is_current: Cell<bool>,
    is_mark_due: &'a Cell<bool>,
    /// When the mark was last raised. The lock is held while it is.
    marked_ms: TaskMutex<u64>,
    /// Whether the copy of records has yet to learn of that.
    has_new_mark: Cell<bool>,
    /// The last changes of users and ACLs. The lock keeps older ones from being made after newer ones.
    last_security: TaskMutex<Option<H::SecurityChanges>>,
    /// When the last copy of users and ACLs that has succeeded began, in milliseconds since 1970.
    security_ms: Cell<i64>,
}

impl<'a, H: LinkHost> FollowingLink<'a, H> {
    pub(crate) fn new(
        host: &'a H,
        cx: &'a LinkContext,
        reporter: &'a LinkReporter<'a, H>,
        is_mark_due: &'a Cell<bool>,
        journal: LinkJournal,
    ) -> Self {
        debug_assert!(
            journal.state.phase.copies() && journal.state.notes.drill.is_none(),
            "only a link that follows or switches copies records"
        );
        FollowingLink {
            host,
            own: host.own_cluster(),
            source: host.verified_source(),
            cx,
            reporter,
            begun: journal.clone(),
            follower: CutFollower::resuming(
                &journal,
                (COPY_WAIT_INTERVALS * H::CUT_INTERVAL_MS).cast_signed(),
            ),
            journal: TaskMutex::new(journal),
            is_current: Cell::new(false),
            is_mark_due,
            marked_ms: TaskMutex::new(host.elapsed_ms()),
            has_new_mark: Cell::new(false),
            last_security: TaskMutex::new(None),
            security_ms: Cell::new(0),
        }
    }

    /// Copies until the phase ends, another process writes to the journal, or the source is rejected.
    pub(crate) async fn follow_primary(&self) -> Result<(), LinkError> {
        let journal = pin!(self.watch_journal());
        let copy = pin!(self.copy_while_verified());
        first_of(&mut [journal, copy]).await
    }

    async fn copy_while_verified(&self) -> Result<(), LinkError> {
        self.reporter.forget_problems();
        let expected = ExpectedSource::of(&self.begun);
        let verify = async || Ok(expected.check_any_broker(self.host.peer_cluster()).await?);
        self.until_done(LinkActivity::Phase, verify).await;
        self.reporter.report_error(LinkActivity::Phase, None);
        let generations = pin!(self.keep_generations());
        let source = pin!(self.watch_source());
        let records = pin!(self.copy_records());
        let cuts = pin!(self.take_cuts());
        let security = pin!(self.keep_copying_security());
        let receipts = pin!(self.write_receipts());
        let confirm = pin!(keep_confirming(self.own, self.source, &self.journal));
        first_of(&mut [generations, source, records, cuts, security, receipts, confirm]).await
    }

    async fn lock_journal(&self) -> TaskGuard<'_, LinkJournal> {
        self.journal.lock(self.own).await
    }

    async fn until_done<T>(&self, activity: LinkActivity, step: impl AsyncFn() -> Result<T, LinkError>) -> T {
        loop {
            match step().await {
                Ok(value) => return value,
                Err(error) => self.reporter.report_error(activity, Some(error)),
            }
            self.own.pause(BACKOFF_MS).await;
        }
    }

    async fn watch_journal(&self) -> Result<(), LinkError> {
        loop {
            self.own.pause(JOURNAL_INTERVAL_MS).await;
            let mut journal = self.lock_journal().await;
            if LinkJournal::current_end(self.own)
                .await
                .is_ok_and(|end| end != journal.end)
            {
                return Ok(());
            }
            advance_phase(self.own, self.source, &mut journal, self.cx).await?;
            if !journal.state.phase.copies() {
                return Ok(());
            }
            if let Err(error) = self
                .follower
                .settle(self.own, &journal, H::SETTLE_INTERVAL_MS)
                .await
            {
                self.host.log_warning(&format!("compaction waits: {error}"));
            }
        }
    }

    /// Asks the primary's brokers in turn, and returns once all that respond are rejected.
    ///
    /// A broker that is cut off still lists itself, and the others do not. So a different list of brokers gets a new mark,
    /// which that broker cannot show.
    async fn watch_source(&self) -> Result<(), LinkError> {
        if !self.begun.state.is_peer_klamm {
            return pending().await;
        }
        let mut last_list = None;
        let mut turn = 0;
        loop {
            self.own.pause(SOURCE_INTERVAL_MS).await;
            turn += 1;
            let expected = ExpectedSource::of(&*self.lock_journal().await);
            match self.request_broker_list(turn, &expected).await {
                Ok((broker, list)) => {
                    let has_changed = last_list.replace(list.clone()).is_some_and(|last| last != list);
                    let marked_ms = *self.marked_ms.lock(self.own).await;
                    let is_overdue = self.host.elapsed_ms() - marked_ms >= MARK_INTERVAL_MS;
                    if has_changed || is_overdue || self.is_mark_due.get() {
                        self.mark_source(Some(broker)).await;
                    }
                }
                Err(_) => match expected.check_any_broker(self.host.peer_cluster()).await {
                    Ok(()) | Err(SourceError::Unavailable(_)) => {}
                    Err(_) => return Ok(()),
                },
            }
        }
    }

    /// Verifies the broker whose turn it is. Returns its id, and those of the brokers that it lists.
    async fn request_broker_list(
        &self,
        turn: usize,
        expected: &ExpectedSource,
    ) -> Result<(i32, Vec<i32>), LinkError> {
        let metadata = self.source.metadata(Some(&[])).await?;
        let broker = metadata.brokers.keys().nth(turn % metadata.brokers.len().max(1));
        let broker = *broker.ok_or_else(|| LinkError::Failed("the primary lists no broker".to_owned()))?;
        expected.check_history(self.source.call(Some(broker), &ClusterRole::request()).await?)?;
        let request = MetadataRequest {
            topics: Some(Vec::new()),
            ..MetadataRequest::default()
        };
        let listed = self.source.call(Some(broker), &request).await?.brokers;
        let mut list = Vec::from_iter(listed.iter().map(|listed| listed.node_id));
        list.sort_unstable();
        Ok((broker, list))
    }

    /// Raises the mark. If that fails, it stays due, and the copy goes on: the primary may have lost its controller.
    async fn mark_source(&self, broker: Option<i32>) {
        if !self.begun.state.is_peer_klamm {
            return;
        }
        let mut marked_ms = self.marked_ms.lock(self.own).await;
        self.is_mark_due.set(true);
        let result = raise_mark(self.own, self.source, broker, &self.journal).await;
        if let Ok(Some(expected)) = &result {
            *marked_ms = self.host.elapsed_ms();
            self.is_mark_due.set(false);
            self.host.expect_source(expected.clone());
            self.has_new_mark.set(true);
        }
        let consequence = "the link cannot mark the primary, and may not notice if that goes back";
        let error = result.err().filter(|error| *error != LinkError::Superseded);
        self.reporter
            .report_warning(LinkActivity::Marks, consequence, error);
    }

    async fn copy_records(&self) -> Result<(), LinkError> {
        let tracker = &self.follower.tracker;
        let state = &self.begun.state;
        let mut copy = loop {
            match self.host.begin_copy(state).await {
                Ok(copy) => break copy,
                Err(error) => self.reporter.report_error(LinkActivity::Records, Some(error)),
            }
            self.own.pause(BACKOFF_MS).await;
        };
        let receipts_end = &self.follower.receipts_end;
        let mut upkeep = MirrorUpkeep::new(self.host, self.reporter, &self.journal, tracker, receipts_end);
        upkeep.stored_cut = state.cut.clone();
        loop {
            if self.has_new_mark.take() {
                copy.on_new_mark();
            }
            if copy.refresh_topics().await {
                self.mark_source(None).await;
            }
            upkeep.run_due(&mut copy).await?;
            let stored = upkeep.stored_cut.clone();
            let complete = copy.copy_round(stored.clone(), tracker).await;
            self.is_current.set(self.is_current.get() || copy.is_current());
            copy.report_lag(&mut self.reporter.progress.borrow_mut());
            self.reporter.report_findings(
                LinkActivity::Records,
                copy.problems().collect(),
                copy.warnings().chain(self.exclusion_warning()).collect(),
            );
            let Some(cut) = complete.filter(|_| !upkeep.keeps_stored_cut()) else {
                continue;
            };
            let mut failing = copy.failing_topics();
            failing.extend(upkeep.failing_topics());
            self.follower.failing_topics.replace(failing);
            // The reserve of a full disk is for the phases of a failover.
            let is_full = is_disk_full(self.own, &JOURNAL_TOPIC).await;
            let problem =
                is_full.then(|| "no cut is stored, as the disk with the link's journal is full".to_owned());
            self.reporter
                .report_findings(LinkActivity::Journal, Vec::from_iter(problem), Vec::new());
            if is_full {
                continue;
            }
            // The reversed link would undo a change of users or ACLs that is missing here.
            if cut.is_final && !self.copy_security().await {
                continue;
            }
            let mut journal = self.lock_journal().await;
            debug_assert!(
                stored == journal.state.cut,
                "the copy has kept the records of the journal's cut"
            );
            journal.state.notes.settings_ms = Some(self.security_ms.get().min(copy.settings_ms()));
            self.follower.store_cut(self.own, &mut journal, cut).await?;
            self.reporter.report_journal(&journal);
            if !journal.state.phase.copies() {
                return Ok(());
            }
            upkeep.stored_cut = journal.state.cut.clone();
        }
    }

    fn exclusion_warning(&self) -> Option<String> {
        let topics = self.host.excluded_topics();
        (!topics.is_empty())
            .then(|| format!("these topics are excluded from the copy: {}", topics.join(", ")))
    }

    async fn take_cuts(&self) -> Result<(), LinkError> {
        let is_switch = self.begun.state.phase != LinkPhase::Following;
        let ms_since = |began_ms: u64| self.host.elapsed_ms() - began_ms;
        let began_ms = self.host.elapsed_ms();
        if !is_switch && self.begun.state.is_peer_klamm && self.begun.state.cut.is_none() {
            self.report_receipt(write_first_receipt(self.source).await);
            // Sources look for receipts once a second.
            self.own.pause(H::CUT_INTERVAL_MS).await;
        }
        // The first rounds would drop a cut. And the primary takes records for as long as the standby is far behind.
        while !self.is_current.get() && (is_switch || ms_since(began_ms) < H::CUT_INTERVAL_MS) {
            self.own.pause(SWITCH_CUT_INTERVAL_MS).await;
        }
        if is_switch {
            // The failover would wait for this, while neither cluster takes records.
            self.until_done(LinkActivity::Cuts, async || end_sessions(self.own).await)
                .await;
        }
        let mut succeeded_ms = self.host.elapsed_ms();
        loop {
            let began_ms = self.host.elapsed_ms();
            let error = self
                .follower
                .take_cut(self.source, &self.begun, self.cx)
                .await
                .err();
            let took_ms = ms_since(began_ms);
            let pause_ms = match (is_switch, &error) {
                (true, _) => SWITCH_CUT_INTERVAL_MS,
                (false, Some(_)) => H::CUT_INTERVAL_MS / 2,
                // With very many partitions or groups, a cut takes long.
                (false, None) => H::CUT_INTERVAL_MS
                    .saturating_sub(took_ms)
                    .max(took_ms.min(5 * H::CUT_INTERVAL_MS)),
            };
            if error.is_none() {
                succeeded_ms = self.host.elapsed_ms();
            }
            let lasting = error.filter(|_| ms_since(succeeded_ms) > CUT_PATIENCE_MS);
            self.reporter.report_error(LinkActivity::Cuts, lasting);
            self.own.pause(pause_ms).await;
        }
    }

    /// Copies the primary's history of failovers once. No cut waits for it.
    async fn keep_generations(&self) -> Result<(), LinkError> {
        let consequence = "after a failover, sinks may store earlier records under other keys";
        while let Err(error) = copy_generations(self.own, self.source, &self.begun.state).await {
            let error = Some(error).filter(|error| *error != LinkError::Superseded);
            self.reporter
                .report_warning(LinkActivity::Generations, consequence, error);
            self.own.pause(BACKOFF_MS).await;
        }
        self.reporter
            .report_warning(LinkActivity::Generations, consequence, None);
        pending().await
    }

    async fn write_receipts(&self) -> Result<(), LinkError> {
        if !self.begun.state.is_peer_klamm {
            return pending().await;
        }
        let stored_cut_ms = async || {
            let journal = self.lock_journal().await;
            // A source resumes at the offsets of the cut. Only without Connect's topic of offsets does it need older changes.
            let has_offsets = !journal
                .state
                .notes
                .absent
                .keys()
                .any(|topic| topic.ends_with("offsets"));
            has_offsets.then_some(journal.state.cut.as_ref()?.at_ms)
        };
        let on_result = |result: Result<i64, LinkError>| {
            self.report_receipt(result.map(|end| self.follower.receipts_end.set(Some(end))));
        };
        match keep_writing_receipts(self.source, stored_cut_ms, on_result).await {}
    }

    fn report_receipt(&self, result: Result<(), LinkError>) {
        let consequence = "source connectors do not learn of cuts";
        self.reporter
            .report_warning(LinkActivity::Receipts, consequence, result.err());
    }

    async fn keep_copying_security(&self) -> Result<(), LinkError> {
        loop {
            self.copy_security().await;
            self.own.pause(SECURITY_INTERVAL_MS).await;
        }
    }

    /// Returns whether it has succeeded.
    async fn copy_security(&self) -> bool {
        let mut warnings = Vec::new();
        let began_ms = self.own.now_ms();
        let error = self.try_copy_security(&mut warnings).await.err();
        if error.is_none() {
            self.security_ms.set(began_ms);
        }
        let problem = error
            .as_ref()
            .map(|error| format!("users, ACLs and quotas are not copied: {error}"));
        self.reporter
            .report_findings(LinkActivity::Security, Vec::from_iter(problem), warnings);
        error.is_none()
    }

    async fn try_copy_security(&self, warnings: &mut Vec<String>) -> Result<(), LinkError> {
        let mut last = self.last_security.lock(self.own).await;
        let changes = self.host.compare_security(&self.journal, warnings).await?;
        // The mark comes first, so that no broker without these changes can undo them. Refused ones return each time.
        if changes.is_some() && changes != *last {
            self.mark_source(None).await;
            if self.is_mark_due.get() {
                // Without a mark, nothing has proved yet that this process was not paused and replaced since it has compared.
                let mut journal = self.lock_journal().await;
                journal.rewrite(self.own).await?;
            }
        }
        *last = changes;
        if let Some(changes) = &*last {
            warnings.extend(self.host.change_security(changes).await?);
        }
        Ok(())
    }
}
