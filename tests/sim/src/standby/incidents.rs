//! What happens to a link between its failovers: drills, deleted topics, mirrors in trouble, and a primary that goes back.

use klamm_mirror_decisions::{ClusterAccess, LinkError, request_drill, request_drill_end};
use klamm_protocol::ids::TopicId;

use super::access::SimAccess;
use super::auditor::SCRATCH;
use super::quota::{has_quota, set_quota};
use super::topics::{DELETED_KEPT_MS, append_foreign_record, create_topic, delete_topic};
use super::{StandbyRun, bank};
use crate::accidents::Backup;

const DRILL_ATTEMPTS: usize = 50;

/// How a primary loses its history, and keeps its cluster id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PrimaryLoss {
    Emptied,
    Restored,
}

impl StandbyRun<'_> {
    /// Repeats an operator's command at a site until it succeeds.
    fn run_command(
        &mut self,
        site: usize,
        what: &str,
        command: impl AsyncFn(&SimAccess) -> Result<(), LinkError> + 'static,
    ) -> Result<(), String> {
        self.run
            .shared
            .borrow()
            .note(format_args!("the operator of cluster {site} wants to {what}"));
        let operator = self.spawn(site, "operator", |access| {
            Box::pin(async move {
                let access = access.into_application();
                while command(&access).await.is_err() {
                    access.forget_leaders();
                    access.pause(300).await;
                }
            })
        });
        self.until(&format!("the operator cannot {what}"), |both| {
            both.run.is_done(operator)
        })
    }

    fn await_new_cut(&mut self, standby: usize) -> Result<(), String> {
        let since_ms = self.run.shared.borrow().unix_ms();
        let has_cut = |both: &Self| both.state(standby).cut.is_some_and(|cut| cut.at_ms > since_ms);
        self.until("no new cut becomes complete", has_cut)
    }

    /// Begins a drill. Mostly it waits until the site's worker has audited the cut, and works as a test client.
    pub(super) fn begin_drill(&mut self, standby: usize) -> Result<(), String> {
        let audits = self.sites.borrow().all[standby].drill_audits;
        let generation = self.state(standby).generation;
        // A broker with old metadata can make the link refuse a drill.
        let mut attempts = 0..DRILL_ATTEMPTS;
        while self.state(standby).generation == generation {
            attempts
                .next()
                .ok_or_else(|| format!("the drill is refused: {:?}", self.state(standby).failure))?;
            self.run_command(standby, "begin a drill", async |access| {
                request_drill(access).await.map(|journal| access.saw(&journal))
            })?;
            let is_decided = |both: &Self| {
                both.state(standby).generation > generation || !both.journal(standby).has_drill()
            };
            self.until("the drill does not begin", is_decided)?;
            // The link refuses a drill until then.
            self.until("a topic that is copied again does not return", |both| {
                !(both.journal(standby).state.notes.absent.values()).any(|topic| topic.is_copied_again)
            })?;
        }
        if self.draw(0, 3) == 0 {
            return self.pass(self.draw(0, 100));
        }
        self.until("no test client works", |both| {
            both.sites.borrow().all[standby].drill_audits > audits
        })?;
        self.pass(self.draw(0, 2_000))
    }

    /// A whole drill. The next cut is complete only if no test record is left.
    pub(super) fn rehearse_failover(&mut self, standby: usize) -> Result<(), String> {
        self.await_new_cut(standby)?;
        self.begin_drill(standby)?;
        let begun = self.journal(standby).end;
        self.run_command(standby, "end the drill", async move |access| {
            let journal = request_drill_end(access).await?;
            (journal.end > begun).then_some(()).ok_or(LinkError::Superseded)
        })?;
        self.await_new_cut(standby)
    }

    pub(super) fn scratch_id(&self, site: usize) -> Option<TopicId> {
        Some(self.newest_node(site)?.image().topic_by_name(SCRATCH)?.id)
    }

    /// Writes a record to the scratch topic, which is created if it is missing.
    fn fill_scratch_topic(&mut self, standby: usize) -> Result<(), String> {
        self.run_command(1 - standby, "fill a topic", async |access: &SimAccess| {
            create_topic(access, SCRATCH, None).await?;
            bank::produce(access, SCRATCH, (0, 0), None).await.map(drop)
        })
    }

    /// Waits for a new cut that has the scratch topic's records, or for one that goes on without them.
    fn await_scratch_cut(&mut self, standby: usize, is_absent: bool) -> Result<(), String> {
        let since_ms = self.run.shared.borrow().unix_ms();
        let is_reached = |both: &Self| {
            let journal = both.journal(standby);
            let cut = journal.state.cut.as_ref();
            cut.is_some_and(|cut| cut.at_ms > since_ms && cut.topics.contains_key(SCRATCH))
                && journal.state.notes.absent.contains_key(SCRATCH) == is_absent
        };
        match is_absent {
            true => self.until("one mirror stops all cuts", is_reached),
            false => self.until("no cut has the scratch topic", is_reached),
        }
    }

    /// The primary deletes a topic, whose mirror keeps its records for a time. It may create another with the same name.
    pub(super) fn delete_scratch_topic(&mut self, standby: usize) -> Result<(), String> {
        self.fill_scratch_topic(standby)?;
        self.await_scratch_cut(standby, false)?;
        let now_ms = |both: &Self| both.run.shared.borrow().unix_ms();
        let expires_ms = now_ms(self) + DELETED_KEPT_MS;
        self.run_command(1 - standby, "delete a topic", async |access| {
            delete_topic(access, SCRATCH).await
        })?;
        self.await_new_cut(standby)?;
        let is_kept = |both: &Self| both.leader_end(standby, SCRATCH) > Some(0);
        let is_gone = |both: &Self| both.newest_node(standby).is_some() && both.scratch_id(standby).is_none();
        self.until("the mirror of a deleted topic has no records", |both| {
            is_kept(both) || is_gone(both)
        })?;
        let outcome = self.draw(0, 3);
        if outcome == 0 {
            self.until("the mirror of a deleted topic stays for ever", is_gone)?;
        }
        // A node that has just started knows no topic yet.
        let knows_topics = self.leader_end(standby, bank::INPUT).is_some();
        if is_gone(self) && knows_topics && now_ms(self) < expires_ms {
            return Err("the mirror of a deleted topic is gone before its time".to_owned());
        }
        match outcome {
            1 => self.fill_scratch_topic(standby)?,
            _ => self.deleted_mirror = self.scratch_id(standby),
        }
        Ok(())
    }

    /// A mirror gets records that its source lacks, as if the primary had lost them. The link has to copy the topic again.
    pub(super) fn spoil_scratch_mirror(&mut self, standby: usize) -> Result<(), String> {
        self.fill_scratch_topic(standby)?;
        self.await_scratch_cut(standby, false)?;
        self.until("the mirror is missing", |both| both.scratch_id(standby).is_some())?;
        let spoiled = self.scratch_id(standby).expect("the wait has ended with it");
        // With two, the source stays shorter than its mirror. With one, it gets another record at that offset.
        for _ in 0..self.draw(1, 2) {
            self.run_command(standby, "spoil a mirror", async move |access| {
                append_foreign_record(access, SCRATCH, spoiled.0).await
            })?;
        }
        self.fill_scratch_topic(standby)?;
        self.until("a mirror that differs is not replaced", |both| {
            both.scratch_id(standby).is_some_and(|id| id != spoiled)
        })?;
        // At times the failover comes while the topic is copied again.
        match self.draw(0, 2) {
            0 => Ok(()),
            _ => self.await_scratch_cut(standby, false),
        }
    }

    /// A mirror cannot be written for a time. Cuts go on without it, and have it again afterwards.
    pub(super) fn block_scratch_mirror(&mut self, standby: usize) -> Result<(), String> {
        self.fill_scratch_topic(standby)?;
        self.await_scratch_cut(standby, false)?;
        self.sites.borrow_mut().is_scratch_blocked = true;
        self.fill_scratch_topic(standby)?;
        self.await_scratch_cut(standby, true)?;
        self.sites.borrow_mut().is_scratch_blocked = false;
        self.await_scratch_cut(standby, false)
    }

    /// The primary returns without its last changes, and takes records. The standby keeps its cut and the quota.
    pub(super) fn lose_primary(&mut self, standby: usize, loss: PrimaryLoss) -> Result<(), String> {
        let primary = 1 - standby;
        let hosts = self.sites.borrow().all[primary].hosts.clone();
        self.run.end_faults();
        let snapshots = Vec::from_iter(self.run.hosts[hosts.clone()].iter_mut().map(Backup::take));
        self.await_new_cut(standby)?;
        let snapshot_mark = self.journal(standby).state.notes.reserved_mark;
        let find_quota = async |access: &SimAccess| {
            has_quota(access)
                .await?
                .then_some(())
                .ok_or(LinkError::Superseded)
        };
        self.run_command(primary, "set a quota", async |access| {
            set_quota(access, true).await
        })?;
        self.run_command(standby, "see the quota", find_quota)?;
        self.until("the link sets no mark", |both| {
            both.journal(standby).state.notes.mark > Some(snapshot_mark)
        })?;

        self.run.end_faults();
        self.run
            .shared
            .borrow()
            .note(format_args!("cluster {primary} is {loss:?}"));
        self.sites.borrow_mut().all[primary].gone_back_ms = Some(self.run.shared.borrow().unix_ms());
        let cluster_id = self.state(standby).peer_id;
        for (host, snapshot) in self.run.hosts[hosts].iter_mut().zip(snapshots) {
            let mut config = host.settings().clone();
            config.cluster_id = Some(cluster_id.clone());
            host.configure(config);
            match loss {
                PrimaryLoss::Emptied => host.replace_disk(),
                PrimaryLoss::Restored => snapshot.restore(host),
            }
        }
        self.run_command(primary, "create its input", async |access| {
            create_topic(access, bank::INPUT, None).await
        })?;
        self.pass(self.draw(5_000, 8_000))?;
        let cut_ms = self.state(standby).cut.map_or(0, |cut| cut.at_ms);
        self.promote_standby(standby, false, cut_ms)?;
        self.run_command(standby, "see the quota after the failover", find_quota)
    }
}
