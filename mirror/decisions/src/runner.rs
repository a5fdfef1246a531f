//! [`LinkRunner`]: the loop of a link. It reads the journal, and does what the phase or the drill asks for.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::pin::pin;

use klamm_protocol::standby::client_id_in;

use crate::access::{ClusterAccess, LinkError};
use crate::confirmation::keep_confirming;
use crate::drill::advance_drill;
use crate::following::{BACKOFF_MS, FollowingLink, JOURNAL_INTERVAL_MS};
use crate::host::LinkHost;
use crate::journal::LinkJournal;
use crate::phases::advance_phase;
use crate::progress::MirrorProgress;
use crate::reporter::{LinkActivity, LinkReporter};
use crate::source::{ExpectedSource, SourceError};
use crate::state::{LinkContext, LinkPhase};
use crate::tasks::{TaskMutex, first_of};

/// One process of a cluster's link. If two run at a time, the journal lets only one of them decide.
pub struct LinkRunner<'a, H> {
    host: &'a H,
    cx: &'a LinkContext,
    reporter: LinkReporter<'a, H>,
    /// The journal's end after this runner's last record.
    written_end: Cell<i64>,
    /// Whether the link may have copied a change since the last mark, also in an earlier process.
    is_mark_due: Cell<bool>,
}

impl<'a, H: LinkHost> LinkRunner<'a, H> {
    /// The runner keeps `progress` up to date, and the host publishes it.
    pub fn new(host: &'a H, cx: &'a LinkContext, progress: &'a RefCell<MirrorProgress>) -> Self {
        LinkRunner {
            host,
            cx,
            reporter: LinkReporter::new(host, progress),
            written_end: Cell::new(0),
            is_mark_due: Cell::new(true),
        }
    }

    /// Runs the link between the clusters with these ids, until the future is dropped.
    pub async fn run_between(&self, cluster_id: &str, peer_id: &str) -> Infallible {
        let own = self.host.own_cluster();
        loop {
            match self.run_phases(cluster_id, peer_id).await {
                Ok(()) => {}
                Err(LinkError::Superseded) => own.pause(JOURNAL_INTERVAL_MS).await,
                Err(error) => {
                    self.reporter.report_error(LinkActivity::Phase, Some(error));
                    own.pause(BACKOFF_MS).await;
                }
            }
        }
    }

    /// Works until the journal has to be read again.
    async fn run_phases(&self, cluster_id: &str, peer_id: &str) -> Result<(), LinkError> {
        let own = self.host.own_cluster();
        let journal = LinkJournal::read(own).await?;
        let journal = journal.filter(|journal| journal.state.cluster_id == cluster_id);
        let mut journal =
            journal.ok_or_else(|| LinkError::Failed("the link has no state in this cluster".to_owned()))?;
        if journal.state.peer_id != peer_id {
            let reason = format!(
                "the link has the addresses of another cluster than {}",
                journal.state.peer_id
            );
            return Err(LinkError::Failed(reason));
        }
        if journal.end != self.written_end.get() {
            // A read may come from a leader that was replaced. A write cannot.
            journal.rewrite(own).await?;
        }
        self.host.expect_source(ExpectedSource::of(&journal));
        loop {
            let end = journal.end;
            self.written_end.set(end);
            self.reporter.report_journal(&journal);
            self.host.set_client_id(client_id_in(journal.state.generation));
            if journal.is_drill_open() || journal.state.phase == LinkPhase::Primary {
                self.reporter.report_error(LinkActivity::Phase, None);
                return self.await_command(journal).await;
            } else if journal.state.notes.drill.is_some() {
                advance_drill(own, &mut journal, self.cx, self.host.excluded_topics()).await?;
            } else if journal.state.phase.copies() {
                let following =
                    FollowingLink::new(self.host, self.cx, &self.reporter, &self.is_mark_due, journal);
                return following.follow_primary().await;
            } else if journal.state.phase == LinkPhase::Resuming {
                // A failover must not wait for a primary that is being made writable.
                let resumed = pin!(self.resume_primary(&mut journal));
                let superseded = pin!(self.until_journal_changes(end));
                return first_of(&mut [resumed, superseded]).await;
            } else {
                advance_phase(own, self.host.peer_cluster(), &mut journal, self.cx).await?;
            }
            debug_assert_eq!(
                journal.end,
                end + 1,
                "a phase ends with one record in the journal"
            );
        }
    }

    /// Returns once another process has written to the journal. A standby in a drill still confirms its primary meanwhile.
    async fn await_command(&self, journal: LinkJournal) -> Result<(), LinkError> {
        let own = self.host.own_cluster();
        let is_drill = journal.is_drill_open();
        let shared = TaskMutex::new(journal);
        let changed = pin!(async {
            loop {
                let journal = shared.lock(own).await;
                if LinkJournal::current_end(own).await? != journal.end {
                    return Ok::<(), LinkError>(());
                }
                drop(journal);
                own.pause(BACKOFF_MS).await;
            }
        });
        if !is_drill {
            return changed.await;
        }
        let confirm = pin!(keep_confirming(own, self.host.peer_cluster(), &shared));
        first_of(&mut [changed, confirm]).await
    }

    /// Ends a switch that was given up. Its step is above every mark, so a primary that has gone back must not get it.
    async fn resume_primary(&self, journal: &mut LinkJournal) -> Result<(), LinkError> {
        let own = self.host.own_cluster();
        let peer = self.host.peer_cluster();
        if !journal.state.is_peer_klamm {
            return advance_phase(own, peer, journal, self.cx).await;
        }
        match ExpectedSource::of(journal).check_any_broker(peer).await {
            Ok(()) => advance_phase(own, self.host.verified_source(), journal, self.cx).await,
            Err(SourceError::LinkRemoved) => advance_phase(own, peer, journal, self.cx).await,
            Err(SourceError::UnknownStandby | SourceError::OtherStandby(_)) => {
                let state = journal.state.in_phase(LinkPhase::Following);
                journal.write(own, state).await
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn until_journal_changes(&self, end: i64) -> Result<(), LinkError> {
        let own = self.host.own_cluster();
        while !LinkJournal::current_end(own)
            .await
            .is_ok_and(|current| current != end)
        {
            own.pause(JOURNAL_INTERVAL_MS).await;
        }
        Ok(())
    }
}
