//! [`LinkedCopy`]: the copy of topics and records, as the link of a standby runs it. Its cuts bring the groups' offsets.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use klamm_client::{Admin, Cluster, Error};
use klamm_mirror_decisions::{
    Cut, CutTracker, DifferingMirror, LinkError, LinkState, MirrorProgress, RecordCopy, ReplacedMirrors,
    TopicSelection,
};
use klamm_protocol::{ErrorCode, Str, Uuid};
use klamm_support::clock::unix_ms;

use super::BACKOFF;
use super::exposure::{EXPOSED, ExposureCheck};
use super::output::warn;
use super::progress::SharedAccount;
use super::returned::{find_incomplete, note_returned};
use super::rounds::CopyLoop;
use super::state::MirrorState;
use super::topics::{TopicFindings, Topics};
use super::warnings::{INCOMPLETE_MIRROR, hidden_groups, hidden_topics, listed};

/// How often to look for new topics and changed settings. A cut waits for the mirrors of all its topics.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// How often to note that the compacted mirrors are complete, and to check the rights of the link's user.
const NOTE_INTERVAL: Duration = Duration::from_secs(60);

/// The mirrors of all topics of a primary.
pub(crate) struct LinkedCopy {
    rounds: CopyLoop,
    topics: Topics,
    state: MirrorState,
    findings: TopicFindings,
    /// The topics with partitions that cuts go on without.
    absent: Vec<String>,
    /// A line for each mirror that lacks records, and that only an operator may replace.
    incomplete: Vec<String>,
    /// Why the last look for topics has failed.
    failure: Option<String>,
    exposure: ExposureCheck,
    /// Whether the copy waits, as only the primary has an authorizer.
    is_exposed: bool,
    /// What the primary may hide from the link's user, and when to ask again.
    hidden: (Vec<String>, Instant),
    refreshed_ms: i64,
    refresh_at: Instant,
    /// The earliest time of the next look, if a cut waits for it.
    early_refresh_at: Instant,
    note_at: Instant,
}

impl LinkedCopy {
    /// Begins a copy that leaves out the `local_topics`. `was_switch` tells that a planned switch has made this cluster the
    /// standby.
    pub(crate) async fn begin(
        source: Cluster,
        destination: Cluster,
        local_topics: &[String],
        link: &LinkState,
        was_switch: bool,
        account: SharedAccount,
        exposure: ExposureCheck,
    ) -> Result<LinkedCopy, Error> {
        let selection = TopicSelection::excluding(local_topics).map_err(|invalid| Error::Refused {
            what: "reading the link's excluded topics".to_owned(),
            code: ErrorCode::INVALID_CONFIG,
            message: Some(invalid.to_string()),
        })?;
        let (there, here) = (Admin::new(source.clone()), Admin::new(destination.clone()));
        let state = MirrorState::new(here.clone());
        state.load().await?;
        // An old primary has no cut until it has caught up.
        if link.cut.is_none() && link.peer_generation > 0 {
            note_returned(&here, &state, was_switch).await?;
        }
        // A standby has no producers or connectors, so every empty topic may become a mirror, as in a switch.
        let mut topics = Topics::new(there, here, selection, true);
        topics.is_linked = true;
        let mut rounds = CopyLoop::new(source, destination, account);
        rounds.planner.source_generation = link.peer_generation;
        rounds.planner.kept_cut = Some(link.cut.clone().unwrap_or_default());
        Ok(LinkedCopy {
            rounds,
            topics,
            state,
            findings: TopicFindings::default(),
            absent: Vec::new(),
            incomplete: Vec::new(),
            failure: None,
            exposure,
            is_exposed: false,
            hidden: (Vec::new(), Instant::now()),
            refreshed_ms: 0,
            refresh_at: Instant::now(),
            early_refresh_at: Instant::now(),
            note_at: Instant::now(),
        })
    }

    /// Creates mirrors and copies their settings, unless that would expose the primary's records.
    async fn follow_topics(&mut self) -> Result<TopicFindings, String> {
        let checked = self
            .exposure
            .is_exposed(&self.topics.source, &self.topics.destination)
            .await;
        self.is_exposed = checked.map_err(|error| error.to_string())?;
        if self.is_exposed {
            return Err(format!(
                "no records are copied. {EXPOSED}, or run `klamm standby create` again with --accept-missing acls"
            ));
        }
        self.topics
            .follow(&self.state)
            .await
            .map_err(|error| error.to_string())
    }

    /// Has the mirrors copied again from which this cluster has removed records as the primary.
    async fn check_returned(&mut self) {
        self.incomplete.clear();
        for mirror in find_incomplete(&self.topics, &self.state).await {
            let (name, reason) = (&mirror.name, &mirror.reason);
            match mirror.needs_operator {
                true => self.incomplete.push(format!(
                    "{INCOMPLETE_MIRROR} {name}: {reason}. It is tiered or has an Iceberg table, so the link does not replace \
                     it. `klamm topic delete {name} --execute` in the standby has it copied again"
                )),
                false => self.rounds.planner.stop_mirror(name, mirror.id, reason),
            }
        }
    }
}

impl RecordCopy for LinkedCopy {
    fn on_new_mark(&mut self) {
        let source = self.topics.source.cluster().sibling();
        self.topics.source = Admin::new(source.clone());
        self.rounds.source.cluster = source;
    }

    fn settings_ms(&self) -> i64 {
        self.refreshed_ms
    }

    async fn refresh_topics(&mut self) -> bool {
        if Instant::now() < self.refresh_at {
            return false;
        }
        let digest = self.topics.source_digest;
        let (began, began_ms) = (Instant::now(), unix_ms());
        match self.follow_topics().await {
            Ok(findings) => (self.findings, self.failure, self.refreshed_ms) = (findings, None, began_ms),
            Err(failure) => self.failure = Some(failure),
        }
        if self.failure.is_none() {
            self.check_returned().await;
        }
        // With very many topics, a look takes long, and no record is copied meanwhile.
        let took = self.failure.is_none().then(|| began.elapsed());
        self.refresh_at = Instant::now() + REFRESH_INTERVAL.max(10 * took.unwrap_or_default());
        self.early_refresh_at = Instant::now() + took.map_or(REFRESH_INTERVAL, |took| 2 * took);
        if self.hidden.1 <= began && self.failure.is_none() {
            let lines = [
                hidden_topics(&self.topics.source).await,
                hidden_groups(&self.topics.source).await,
            ];
            self.hidden = (lines.into_iter().flatten().collect(), began + NOTE_INTERVAL);
        }
        if self.note_at <= began && self.is_current() {
            self.note_at = began + NOTE_INTERVAL;
            self.state.write(self.rounds.completeness()).await;
        }
        digest != self.topics.source_digest
    }

    /// Copies once from every broker, and keeps the records of the `stored` cut. Returns a cut that is complete now.
    async fn copy_round(&mut self, stored: Option<Arc<Cut>>, tracker: &RefCell<CutTracker>) -> Option<Cut> {
        if self.is_exposed {
            tokio::time::sleep(BACKOFF).await;
            return None;
        }
        self.rounds.planner.kept_cut = Some(stored.unwrap_or_default());
        self.rounds.copy(&self.topics.mirrors, &self.state).await;
        let mut tracker = tracker.borrow_mut();
        for (key, offset) in self.rounds.planner.take_gaps() {
            tracker.on_gap(&key, offset);
        }
        tracker.allow_absence(self.findings.missing.keys().map(Str::to_string), unix_ms());
        self.absent = tracker.absent_topics().cloned().collect();
        let is_new =
            |name: &str| !self.topics.mirrors.contains_key(name) && !self.findings.missing.contains_key(name);
        let recent = tracker.newest().filter(|cut| cut.at_ms > self.refreshed_ms);
        if recent.is_some_and(|cut| cut.topics.keys().any(|name| is_new(name))) {
            self.refresh_at = self.refresh_at.min(self.early_refresh_at);
        }
        tracker.take_complete(|key, id| self.rounds.planner.verified_end(&self.topics.mirrors, key, id))
    }

    /// The mirrors that have to make room for their sources' successors. A broker's metadata may be old, so the newest cut
    /// has to agree.
    fn take_replaced(&mut self, tracker: &CutTracker) -> ReplacedMirrors {
        let mut confirmed = ReplacedMirrors::new();
        self.findings.replaced.retain(|name, mirror| {
            let in_cut = tracker.newest().and_then(|cut| cut.topics.get(&**name));
            let is_due =
                !mirror.is_tiered && in_cut.is_some_and(|topic| topic.id == mirror.successor.to_string());
            confirmed.extend(is_due.then(|| (name.clone(), mirror.id)));
            !is_due
        });
        confirmed
    }

    /// Notes what has become of these mirrors. After a failure, the next look finds them again.
    fn on_set_aside(&mut self, mirrors: &ReplacedMirrors, result: &Result<(), LinkError>) {
        for name in mirrors.keys() {
            let what = format!("topic {name} was deleted and created anew in the other cluster");
            match result {
                Ok(()) => {
                    warn(&format!(
                        "{what}. The records of its old mirror were set aside, and `klamm lost` brings them back"
                    ));
                    self.refresh_at = Instant::now();
                }
                Err(error) => {
                    let why = format!("{what}, and its mirror cannot be set aside: {error}");
                    self.findings.missing.insert(name.clone(), why);
                }
            }
        }
    }

    fn differing_mirrors(&self) -> Vec<DifferingMirror> {
        self.rounds.planner.differing_mirrors(&self.topics.mirrors)
    }

    fn forget_mirror(&mut self, id: Uuid) {
        self.rounds.planner.forget_mirror(id);
        self.topics.forget_mirror(id);
        self.refresh_at = Instant::now();
    }

    fn failing_topics(&self) -> BTreeSet<String> {
        self.rounds.failing_topics()
    }

    /// Whether every topic has a mirror that has caught up.
    fn is_current(&self) -> bool {
        self.refreshed_ms > 0
            && self.findings.missing.is_empty()
            && self.rounds.planner.are_current(&self.topics.mirrors)
    }

    /// Updates the lag.
    fn report_lag(&self, progress: &mut MirrorProgress) {
        self.rounds
            .planner
            .report(&self.topics.mirrors, self.refreshed_ms, progress);
    }

    /// What keeps cuts from becoming complete.
    fn problems(&self) -> impl Iterator<Item = String> {
        let missing =
            self.findings
                .missing
                .iter()
                .map(|(name, why)| match self.findings.ordinary.contains(name) {
                    true => format!("{why}. Save what you need of it, and delete it here"),
                    false => why.clone(),
                });
        (missing.chain(self.failure.clone()))
            .chain(self.rounds.planner.differences(&self.topics.mirrors))
            .chain(self.incomplete.clone())
            .chain(self.rounds.lasting_errors())
            .chain(listed(
                "cuts go on without partitions of these topics",
                self.absent.clone(),
            ))
    }

    /// What the standby lacks although its cuts are complete, and the mirrors whose sources were deleted.
    fn warnings(&self) -> impl Iterator<Item = String> {
        let findings = &self.findings;
        let lists = [
            (
                "these topics are tiered in the primary, but need disks here until they get remote.storage.enable=true",
                &findings.untiered,
            ),
            (
                "these topics have fewer replicas here than in the primary, by default.replication.factor",
                &findings.less_replicated,
            ),
            (
                "these topics are not copied, as their names begin with two underscores",
                &findings.left_out,
            ),
        ];
        let lines = lists
            .into_iter()
            .filter_map(|(sentence, names)| listed(sentence, names.clone()));
        lines.chain(
            self.hidden
                .0
                .iter()
                .chain(&findings.warnings)
                .chain(&findings.refused_settings)
                .cloned(),
        )
    }
}
