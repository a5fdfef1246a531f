//! A primary and its standby, under all faults of a cluster and with a line between them that breaks. The link's loop is
//! the real code. They fail over or switch, and then do so again the other way, with `incidents` in between.
//!
//! - In every complete cut, and after every failover, transfers balance and counts equal their input (`bank`).
//! - A failover keeps all that was acknowledged before its cut was requested, and a switch keeps everything.
//! - The standby keeps the records of its last complete cut, whatever the primary deletes.
//! - Only a newer cut of the same history, or a failover, replaces that cut (`auditor`).
//! - Cuts go on beside a mirror that cannot be written, and one that differs is copied again. A deleted topic never returns.
//! - The old primary follows without copying its input again, and in the end all replicas agree.
//!
//! Both clusters compact all the time. Every second seed has three nodes in each, and the others one. The length of a run is
//! a matter of simulated time, and not of [`Options::steps`].

mod access;
mod auditor;
mod bank;
mod copy;
mod incidents;
mod link;
mod quota;
mod topics;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;

use klamm_broker::ControlPlane;
use klamm_consensus::ConfigResource;
use klamm_consensus::standby::rewind_of;
use klamm_mirror_decisions::{ClusterAccess, Cut, LinkJournal, LinkPhase, LinkState, request_takeover};
use klamm_protocol::ids::TopicId;
use klamm_protocol::record::Batch;
use klamm_protocol::standby::REWIND;
use klamm_storage::LogKey;

pub(crate) use self::access::LinkBug;
use self::access::{SimAccess, SiteState, Sites};
use self::incidents::PrimaryLoss;
use crate::clients::Client;
use crate::cluster;
use crate::event::Event;
use crate::faults::become_calm;
use crate::host::{Host, ProcessEnd};
use crate::inspector::batches;
use crate::run::{Options, Outcome, Run};
use crate::settings::Layout;

/// How long something may take under faults. Then they pause, and it may take as long again.
const PATIENCE_US: u64 = 40_000_000;

const SETTINGS: [(&str, &str); 6] = [
    ("log.roll.ms", "500"),
    ("log.cleaner.backoff.ms", "200"),
    ("log.cleaner.min.cleanable.ratio", "0.01"),
    ("klamm.scrub.interval.ms", "3600000"),
    ("offsets.topic.num.partitions", "1"),
    ("transaction.state.log.num.partitions", "1"),
];

struct StandbyRun<'a> {
    run: &'a mut Run,
    sites: Rc<RefCell<Sites>>,
    /// The cut that was checked last.
    checked: Option<Arc<Cut>>,
    /// The id of a mirror whose topic the primary had deleted at the last cut.
    deleted_mirror: Option<TopicId>,
}

/// Runs a seed.
pub fn run(options: &Options) -> Outcome {
    play(options, None)
}

/// Runs a seed. The link may have a deliberate bug.
pub(crate) fn play(options: &Options, bug: Option<LinkBug>) -> Outcome {
    let (nodes, syncs) = (
        if options.seed.is_multiple_of(2) { 3 } else { 1 },
        options.seed / 2 % 2 == 1,
    );
    let layout = |voters| Layout {
        brokers: 2 * nodes,
        voters,
    };
    cluster::play_on(&layout(0..nodes), options, syncs, |run, _| {
        (run.accidents, run.inspector, run.keeps_time) = (None, None, true);
        for (id, host) in run.hosts.iter_mut().enumerate() {
            let first = id / nodes * nodes;
            let mut own = SETTINGS.to_vec();
            // Without a delay, compaction overtakes the link.
            let delay_ms = if options.seed % 3 == 2 { "300" } else { "0" };
            own.push(("klamm.standby.compaction.delay.ms", delay_ms));
            if nodes == 1 {
                own.push(("transaction.state.log.min.isr", "1"));
            }
            host.configure_member(&layout(first..first + nodes), syncs, &own);
        }
        let sites = Sites {
            all: [0..nodes, nodes..2 * nodes].map(SiteState::of),
            bug,
            ..Sites::default()
        };
        let mut both = StandbyRun {
            run,
            sites: Rc::new(RefCell::new(sites)),
            checked: None,
            deleted_mirror: None,
        };
        // Of five seeds, two end with the loss of a primary.
        let loss = match options.seed % 5 {
            1 => Some(PrimaryLoss::Restored),
            2 => Some(PrimaryLoss::Emptied),
            _ => None,
        };
        if let Err(broken) = both.play(loss) {
            both.run.shared.borrow().checker.fail(broken);
        }
    })
}

impl StandbyRun<'_> {
    fn play(&mut self, loss: Option<PrimaryLoss>) -> Result<(), String> {
        let sites = Rc::clone(&self.sites);
        let creator = self
            .run
            .spawn("creator", |client| Box::pin(link::create(client, sites)));
        self.until("the link is not created", |both| both.run.is_done(creator))?;
        for site in 0..2 {
            self.spawn(site, "feeder", |access| Box::pin(bank::feed(access)));
            self.spawn(site, "worker", |access| Box::pin(bank::work(access)));
            self.spawn(site, "purger", |access| Box::pin(bank::purge(access)));
            self.spawn(site, "link", |access| Box::pin(link::run(access, false)));
            self.spawn(site, "rival", |access| Box::pin(link::run(access, true)));
        }
        self.run.shared.borrow().schedule(1_500_000, Event::Fault);
        for standby in [1, 0] {
            match self.draw(0, 5) {
                0 => self.rehearse_failover(standby)?,
                1 => self.delete_scratch_topic(standby)?,
                2 => self.spoil_scratch_mirror(standby)?,
                3 => self.block_scratch_mirror(standby)?,
                _ => {}
            }
            match loss {
                Some(loss) if standby == 0 || self.draw(0, 1) == 0 => {
                    return self.lose_primary(standby, loss);
                }
                _ => self.take_over(standby)?,
            }
        }
        become_calm(self.run);
        self.sites.borrow_mut().is_finished = true;
        self.until(
            "the replicas of the two clusters differ",
            StandbyRun::is_same_everywhere,
        )
    }

    fn spawn(
        &mut self,
        site: usize,
        name: &str,
        program: impl FnOnce(SimAccess) -> crate::run::Program,
    ) -> usize {
        let sites = Rc::clone(&self.sites);
        (self.run).spawn(&format!("{name}-{site}"), |client: Client| {
            program(SimAccess::new(client, sites, site))
        })
    }

    fn journal(&self, site: usize) -> LinkJournal {
        self.sites.borrow().all[site].last_journal()
    }

    fn state(&self, site: usize) -> LinkState {
        self.journal(site).state.clone()
    }

    fn draw(&self, low: u64, high: u64) -> u64 {
        self.run.shared.borrow().random.between(low, high)
    }

    /// Makes the standby the primary, and lets the old one follow it.
    fn take_over(&mut self, standby: usize) -> Result<(), String> {
        let old = 1 - standby;
        self.pass(self.draw(500, 2_000))?;
        // The standby falls behind the primary's compaction.
        self.sites.borrow_mut().is_line_cut = true;
        self.pass(self.draw(0, 2_000))?;
        self.sites.borrow_mut().is_line_cut = false;
        let now_ms = self.run.shared.borrow().unix_ms();
        let since_ms = now_ms - self.draw(0, 3_000).cast_signed();
        let has_cut = |both: &Self| both.state(standby).cut.is_some_and(|cut| cut.at_ms >= since_ms);
        self.until("no cut becomes complete", has_cut)?;
        self.pass(self.draw(0, 500))?;
        let (kind, generation) = (self.draw(0, 2), self.state(standby).generation);
        self.run
            .shared
            .borrow()
            .note(format_args!("cluster {standby} takes over, in way {kind}"));
        if kind != 0 && self.draw(0, 3) == 0 {
            self.begin_drill(standby)?;
        }
        let cut_ms = self.state(standby).cut.map_or(0, |cut| cut.at_ms);
        match kind {
            0 => {}
            1 => self.sites.borrow_mut().is_line_cut = true,
            _ => {
                for host in self.sites.borrow().all[old].hosts.clone() {
                    self.run.shared.borrow().off.push(host);
                    self.run.hosts[host].end(ProcessEnd::Kill);
                }
            }
        }
        let kept_ms = if kind == 0 { i64::MAX } else { cut_ms };
        let kept = self.promote_standby(standby, kind == 0, kept_ms)?;
        self.pass(self.draw(0, 2_000))?;
        self.sites.borrow_mut().is_line_cut = false;
        self.run.shared.borrow().off.clear();
        let follows = |state: LinkState| state.generation > generation && state.cut.is_some();
        self.until("the old primary does not follow", |both| follows(both.state(old)))?;
        match self.sites.borrow().all[old].lowest_input_end {
            Some((known, end)) if known > generation && end < kept => Err(format!(
                "the old primary has copied its input again from {end}, though both had {kept} records"
            )),
            _ => Ok(()),
        }
    }

    /// Switches or fails over, and checks that all is there that was acknowledged before `kept_ms`. Returns the number of
    /// those input records.
    fn promote_standby(&mut self, standby: usize, is_switch: bool, kept_ms: i64) -> Result<i64, String> {
        let audits = self.sites.borrow().all[standby].audits.len();
        self.spawn(standby, "operator", |access| Box::pin(operate(access, is_switch)));
        self.until("the new primary does not work", |both| {
            both.sites.borrow().all[standby].audits.len() > audits
        })?;
        if self.deleted_mirror.is_some() && self.deleted_mirror.take() == self.scratch_id(standby) {
            return Err("a deleted topic has returned".to_owned());
        }
        // The worker may have read from a leader that was replaced before the failover.
        let input_end = self.leader_end(standby, bank::INPUT).unwrap_or(0);
        self.sites
            .borrow()
            .check_kept(standby, audits, input_end, kept_ms)
    }

    fn pass(&mut self, ms: u64) -> Result<(), String> {
        let until_us = self.run.shared.borrow().now_us + 1_000 * ms;
        self.until("", |both| both.run.shared.borrow().now_us >= until_us)
    }

    fn until(&mut self, failure: &str, is_reached: impl Fn(&Self) -> bool) -> Result<(), String> {
        let began_us = self.run.shared.borrow().now_us;
        self.run.is_quiet = false;
        // Most events change nothing that is looked at here.
        while !is_reached(self) {
            if !(0..16).all(|_| self.run.step()) {
                return Err(failure.to_owned());
            }
            self.check_cuts()?;
            self.check_purged()?;
            let now_us = self.run.shared.borrow().now_us;
            let waited_us = now_us - began_us;
            if waited_us > PATIENCE_US && !std::mem::replace(&mut self.run.is_quiet, true) {
                self.run.end_faults();
            }
            let is_rested = |host: &Host| now_us > host.disk_idle_at_us() + PATIENCE_US;
            if waited_us > 4 * PATIENCE_US && self.run.hosts.iter().all(is_rested) {
                let phases = [0, 1].map(|site| self.journal(site).phase_name());
                let errors = self.sites.borrow().all.each_ref().map(|site| site.error.clone());
                return Err(format!(
                    "nothing broke any more, and yet {failure}: {phases:?}, {errors:?}"
                ));
            }
        }
        Ok(())
    }

    /// The node of a site with the newest metadata.
    fn newest_node(&self, site: usize) -> Option<&ControlPlane> {
        let hosts = &self.run.hosts[self.sites.borrow().all[site].hosts.clone()];
        hosts
            .iter()
            .filter_map(Host::node)
            .max_by_key(|node| node.metadata_index())
    }

    /// The log end offset of a topic at its leader.
    fn leader_end(&self, site: usize, topic: &str) -> Option<i64> {
        let topic = self.newest_node(site)?.image().topic_by_name(topic)?;
        let leader = self.run.hosts[usize::try_from(topic.partitions[0].leader.0).ok()?].node()?;
        let (topic_id, partition) = (topic.id, 0);
        Some(
            leader
                .replica(&LogKey { topic_id, partition })?
                .0
                .log_end_offset(),
        )
    }

    /// The batches of a partition before an offset, from the newest node of a site.
    fn read(&self, site: usize, topic: &str, end: i64) -> Option<Vec<Batch>> {
        let node = self.newest_node(site)?;
        let topic = node.image().topic_by_name(topic)?;
        // A node that is behind may still have the records that the last failover has made void.
        let rewind = node
            .image()
            .configs(&ConfigResource::Topic(topic.name.clone()))?
            .get(REWIND);
        let generation = rewind.and_then(|rewind| rewind.split(':').next()?.parse().ok());
        let epoch = rewind_of(node.image(), topic, 0).map_or(0, |(_, epoch)| epoch);
        // A drill ends one generation after its last rewind.
        let state = self.state(site);
        let last_rewind = state.generation.saturating_sub(1).max(state.peer_generation);
        let is_rewound = generation.unwrap_or(0) == last_rewind && topic.partitions[0].leader_epoch >= epoch;
        let (topic_id, partition) = (topic.id, 0);
        let (log, high_watermark) = node.replica(&LogKey { topic_id, partition })?;
        let is_readable = high_watermark >= end && !log.is_truncating() && is_rewound;
        let found = batches(log, log.log_start_offset(), end).filter(|_| is_readable)?;
        Some(found.into_values().flat_map(Batch::parse).collect())
    }

    /// Audits a new cut in the standby's logs, as a failover would leave them.
    fn check_cuts(&mut self) -> Result<(), String> {
        for site in 0..2 {
            let journal = self.journal(site);
            let follows = journal.state.phase == LinkPhase::Following && !journal.has_drill();
            let cut = journal.state.cut.clone().filter(|_| follows);
            let Some(cut) = cut.filter(|cut| {
                self.checked
                    .as_ref()
                    .is_none_or(|checked| checked.at_ms < cut.at_ms)
            }) else {
                continue;
            };
            self.checked = Some(Arc::clone(&cut));
            let read = |topic: &str| self.read(site, topic, cut.topics.get(topic)?.ends[0]);
            if let [Some(input), Some(counts), Some(debits), Some(credits)] = bank::TOPICS.map(read) {
                let offset = cut
                    .groups
                    .get(bank::WORKER)
                    .map_or(0, |group| group[bank::INPUT][&0].0);
                let audited = bank::audit([input, counts, debits, credits], &cut.committing, offset);
                audited
                    .map_err(|broken| format!("in the cut {:?} of cluster {site}: {broken}", cut.topics))?;
                self.run.shared.borrow().checker.replicated.read += 1;
            }
        }
        Ok(())
    }

    /// Checks that no replica of the first standby has deleted past its cut. An old primary may have, before it was rewound.
    fn check_purged(&self) -> Result<(), String> {
        let hosts = self.sites.borrow().all[1].hosts.clone();
        let journal = self.journal(1);
        let at_cut = journal
            .state
            .cut
            .as_ref()
            .and_then(|cut| cut.topics.get(bank::PURGED));
        let Some(at_cut) =
            at_cut.filter(|topic| journal.failover_count() == 0 && topic.starts[0] < topic.ends[0])
        else {
            return Ok(());
        };
        let start_in = |host: &Host| {
            let node = host.node()?;
            let (topic_id, partition) = (node.image().topic_by_name(bank::PURGED)?.id, 0);
            Some(
                node.replica(&LogKey { topic_id, partition })?
                    .0
                    .log_start_offset(),
            )
        };
        match self.run.hosts[hosts].iter().filter_map(start_in).max() {
            Some(start) if start > at_cut.ends[0] => Err(format!(
                "the standby begins at {start}, beyond its cut {at_cut:?}"
            )),
            _ => Ok(()),
        }
    }

    /// Whether every replica of both clusters has the same batches in each topic that is not compacted.
    fn is_same_everywhere(&self) -> bool {
        let bodies = |host: &Host, topic: &str, is_read: bool| {
            let node = host.node()?;
            let (topic_id, partition) = (node.image().topic_by_name(topic)?.id, 0);
            let (log, _) = node.replica(&LogKey { topic_id, partition })?;
            let end = log.log_end_offset();
            let found = batches(log, if is_read { 0 } else { end }, end)?
                .into_values()
                .flat_map(Batch::parse);
            Some((end, Vec::from_iter(found.map(|batch| batch.body().clone()))))
        };
        let topics = || bank::TOPICS.into_iter().filter(|topic| *topic != bank::COUNTS);
        // The ends are cheap to compare.
        [false, true].into_iter().all(|is_read| {
            topics().all(|topic| {
                let first = bodies(&self.run.hosts[0], topic, is_read);
                first.is_some()
                    && self.run.hosts[1..]
                        .iter()
                        .all(|host| bodies(host, topic, is_read) == first)
            })
        })
    }
}

/// As `klamm standby switch` or `failover`, until the cluster has decided its next failover.
async fn operate(access: SimAccess, is_switch: bool) {
    let last_journal = || access.site(|site| site.last_journal());
    let failovers = last_journal().failover_count();
    while last_journal().failover_count() == failovers {
        let phase = match is_switch {
            true => LinkPhase::Switching {
                deadline_ms: access.now_ms() + 1_000 + (access.random() % 8_000).cast_signed(),
            },
            false => LinkPhase::Planning { keeps_all: false },
        };
        if last_journal().state.phase == LinkPhase::Following || !is_switch {
            let result = request_takeover(&access, phase).await;
            access.note(format_args!(
                "requests: {:?}",
                result.as_ref().map(|journal| journal.end)
            ));
            result.iter().for_each(|journal| access.saw(journal));
        }
        access.pause(500).await;
    }
}
