//! Tracks which brokers are alive, and what they have reported for elections. None of this is in the log: a new controller gives every broker a full
//! session timeout, and learns the rest from heartbeats.
//!
//! Time is counted in the controller's own ticks. These stop while its process is paused, so after a pause
//! the controller does not consider all brokers dead.

use std::collections::BTreeMap;

use klamm_protocol::ids::BrokerId;
use klamm_storage::LogKey;

use super::backlog::Backlog;
use super::election::{ElectionWait, Responsiveness};
use crate::image::{MetadataImage, SAFE_REPLICAS};
use crate::lease::{SESSION_HEARTBEATS, backdated_ticks_max};
use crate::reports::{GrowthReport, LogSummary};
use crate::revisions::SpareTopics;

/// A broker has this many ticks for a heartbeat after its connection closed.
const SUSPICION_TICKS: u64 = 6;

/// The session of a restarted broker whose registration is of a release without leases, as after an upgrade that skips releases.
const LEASELESS_TICKS: u64 = 30;

/// How long the first brokers of a new cluster wait for the others.
const GATHER_TICKS: u64 = 100;

/// How many [lease sessions](BrokerSessions::lease_session_ticks) an election waits for the other replicas, when the eligible replica has restarted. This
/// constant is for brokers that are down, and the next for running brokers that are still opening their logs.
const ABSENT_SESSIONS: u64 = 2;
const OPENING_SESSIONS: u64 = 20;

/// An election is forgotten after this many ticks without a report: its partition has got a leader in another way, or
/// is deleted.
const FORGET_TICKS: u64 = 1_200;

/// A report that a replica lacks its oldest segments counts for this many lease sessions. Heartbeats repeat it.
const MISSING_START_SESSIONS: u64 = 2;

/// The state of each broker since this controller became active.
pub(crate) struct BrokerSessions {
    now: u64,
    session_ticks: u64,
    /// The longest session that a broker's leases rely on, once one is known.
    lease_session_ticks_max: Option<u64>,
    /// See [`BrokerSessions::gather`].
    gathers_until: u64,
    brokers: BTreeMap<BrokerId, BrokerSession>,
    elections: BTreeMap<LogKey, OpenElection>,
    /// The replicas that lack their oldest segments, each with the tick at which its report expires.
    missing_starts: BTreeMap<(LogKey, BrokerId), u64>,
    /// The latest of each broker.
    pub(super) growth_reports: BTreeMap<BrokerId, GrowthReport>,
    pub(crate) backlog: Backlog,
    /// For the image that the controller decides against.
    pub(super) spare_topics: SpareTopics,
}

/// The reports about a partition without a leader.
pub(super) struct OpenElection {
    /// Reports count only for the state of the partition that their brokers knew.
    partition_epoch: i32,
    /// The ticks of the first and the latest report.
    began: u64,
    heard: u64,
    /// By broker and broker epoch; `None` for a log that cannot be opened.
    logs: Vec<((BrokerId, i64), Option<LogSummary>)>,
}

impl OpenElection {
    pub(super) fn log_of(&self, broker: (BrokerId, i64)) -> Option<Option<&LogSummary>> {
        let own = self.logs.iter().find(|(reporter, _)| *reporter == broker);
        own.map(|(_, log)| log.as_ref())
    }
}

/// Why a broker's session ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum FenceCause {
    #[default]
    SessionTimeout,
    ConnectionClosed,
    LeadershipLost,
}

impl FenceCause {
    /// The words for the log.
    pub(crate) fn description(self) -> &'static str {
        match self {
            FenceCause::SessionTimeout => "no heartbeat within broker.session.timeout.ms",
            FenceCause::ConnectionClosed => {
                "its connection to the controller closed, and no heartbeat followed"
            }
            FenceCause::LeadershipLost => {
                "its node was replaced as the active controller, and no heartbeat followed within broker.session.timeout.ms"
            }
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct BrokerSession {
    /// The broker is not fenced before this tick.
    ends: u64,
    /// The session that the broker's leases rely on. Its settings may differ from the controller's.
    lease_session_ticks: u64,
    /// The tick of its latest heartbeat at this controller.
    heard: Option<u64>,
    /// The ticks since then in which it has waited for this controller's response.
    excused_ticks: u64,
    cause: FenceCause,
    /// The broker has read the metadata log up to this index.
    metadata_index: u64,
    /// The broker may shut down once all others have read up to this index.
    stop_index: Option<u64>,
}

impl BrokerSession {
    /// The tick by which a running broker has sent further heartbeats, and at which the lease of a silent one is over.
    fn lease_session_ends(&self, leaseless_ticks: u64) -> u64 {
        let ticks = Some(self.lease_session_ticks).filter(|ticks| *ticks > 0);
        self.heard.unwrap_or(0) + ticks.unwrap_or(leaseless_ticks)
    }

    /// The tick at which the broker is fenced. `session_ticks` is the controller's session timeout.
    fn deadline(&self, session_ticks: u64) -> u64 {
        // `ends` allows for the controller's own timeout. `lease_ticks` is how much longer the broker's settings
        // require.
        let lease_ticks = match self.cause {
            // A live broker notices the closed connection only with its next heartbeat.
            FenceCause::ConnectionClosed => {
                (self.lease_session_ticks / SESSION_HEARTBEATS).saturating_sub(SUSPICION_TICKS)
            }
            _ => self.lease_session_ticks.saturating_sub(session_ticks),
        };
        self.ends + lease_ticks
    }
}

impl BrokerSessions {
    /// Starts a session with the full timeout for every active broker.
    pub(crate) fn new(image: &MetadataImage, session_ticks: u64) -> BrokerSessions {
        let mut sessions = BrokerSessions {
            now: 0,
            session_ticks,
            lease_session_ticks_max: None,
            gathers_until: 0,
            brokers: BTreeMap::new(),
            elections: BTreeMap::new(),
            missing_starts: BTreeMap::new(),
            growth_reports: BTreeMap::new(),
            backlog: Backlog::default(),
            spare_topics: SpareTopics::default(),
        };
        for broker in image.brokers().filter(|broker| !broker.fenced) {
            sessions.brokers.entry(broker.id).or_default().ends = session_ticks;
        }
        sessions
    }

    pub(crate) fn tick(&mut self) {
        self.now += 1;
        if self.now.is_multiple_of(FORGET_TICKS) {
            (self.elections).retain(|_, election| election.heard + FORGET_TICKS > self.now);
            self.missing_starts.retain(|_, expires| *expires > self.now);
        }
    }

    /// The time in which every running broker sends several heartbeats, and with them its reports.
    fn lease_session_ticks(&self) -> u64 {
        self.lease_session_ticks_max.unwrap_or(self.session_ticks)
    }

    /// Notes that a follower lacks its oldest segments. As leader, it would hand the partition back at once.
    pub(super) fn note_missing_start(&mut self, key: LogKey, broker: BrokerId) {
        let expires = self.now + MISSING_START_SESSIONS * self.lease_session_ticks();
        self.missing_starts.insert((key, broker), expires);
    }

    pub(super) fn has_missing_start(&self, key: LogKey, broker: BrokerId) -> bool {
        let expires = self.missing_starts.get(&(key, broker));
        expires.is_some_and(|expires| *expires > self.now)
    }

    /// Notes a replica's report for the election of a partition.
    pub(super) fn note_log(
        &mut self,
        key: LogKey,
        partition_epoch: i32,
        broker: (BrokerId, i64),
        log: Option<LogSummary>,
    ) {
        if self.election(key, partition_epoch).is_none() {
            self.end_election(key);
        }
        let election = self.elections.entry(key).or_insert(OpenElection {
            partition_epoch,
            began: self.now,
            heard: self.now,
            logs: Vec::new(),
        });
        election.heard = self.now;
        election.logs.retain(|((id, _), _)| *id != broker.0);
        election.logs.push((broker, log));
    }

    pub(super) fn election(&self, key: LogKey, partition_epoch: i32) -> Option<&OpenElection> {
        let election = self.elections.get(&key);
        election.filter(|election| election.partition_epoch == partition_epoch)
    }

    pub(super) fn waited(&self, election: &OpenElection) -> ElectionWait {
        match (self.now - election.began) / self.lease_session_ticks().max(1) {
            ..ABSENT_SESSIONS => ElectionWait::Briefly,
            ABSENT_SESSIONS..OPENING_SESSIONS => ElectionWait::ForAbsent,
            OPENING_SESSIONS.. => ElectionWait::ForAll,
        }
    }

    pub(super) fn end_election(&mut self, key: LogKey) {
        self.elections.remove(&key);
    }

    /// Call when the cluster has just been formed. For a moment, no broker is then unfenced until three are registered,
    /// as the first topics would get fewer replicas.
    pub(crate) fn gather(&mut self) {
        self.gathers_until = self.now + GATHER_TICKS;
    }

    pub(super) fn is_gathering(&self, image: &MetadataImage) -> bool {
        self.now < self.gathers_until && image.brokers().count() < SAFE_REPLICAS
    }

    /// Call when the broker sent a heartbeat.
    pub(crate) fn heard_from(&mut self, broker: BrokerId) {
        self.backlog.on_heard_from(broker);
        let session = self.brokers.entry(broker).or_default();
        session.heard = Some(self.now);
        session.excused_ticks = 0;
        (session.ends, session.cause) = (self.now + self.session_ticks, FenceCause::SessionTimeout);
    }

    /// Leaves one tick out of a broker's session. It has waited for this controller's response, and could send no heartbeat.
    pub(crate) fn excuse_tick(&mut self, broker: BrokerId) {
        if let Some(session) = self.brokers.get_mut(&broker) {
            session.ends += 1;
            session.excused_ticks += 1;
        }
    }

    /// Ends the broker's session soon, unless it sends a heartbeat.
    pub(crate) fn suspect(&mut self, broker: BrokerId, cause: FenceCause) {
        let ends = self.now + SUSPICION_TICKS;
        if let Some(session) = self.brokers.get_mut(&broker)
            && session.cause != cause
            && ends < session.deadline(self.session_ticks)
        {
            (session.ends, session.cause) = (ends, cause);
        }
    }

    /// Shortens the first session of the previous controller's broker by the time for which its node has been silent.
    pub(crate) fn backdate(&mut self, broker: BrokerId, silent_ticks: u64) {
        if let Some(session) = self.brokers.get_mut(&broker) {
            session.ends -= silent_ticks.min(backdated_ticks_max(self.session_ticks));
            session.cause = FenceCause::LeadershipLost;
        }
    }

    /// Call when a new process has the broker's disk. Its session then ends with its lease, unless a heartbeat shows that the
    /// disk is a copy.
    ///
    /// If this controller has never heard the broker, the whole cluster was probably down. So the same holds for all others
    /// that it has not heard. They have to be fenced together, or only the last ones would stay eligible.
    pub(super) fn on_restarted(&mut self, broker: BrokerId) {
        // The leases are known from the first tick on, and the broker asks again.
        if self.now == 0 {
            return;
        }
        let was_all_down = self
            .brokers
            .get(&broker)
            .is_some_and(|session| session.heard.is_none());
        for (id, session) in &mut self.brokers {
            if *id == broker || (was_all_down && session.heard.is_none()) {
                let ends = session.lease_session_ends(LEASELESS_TICKS).max(self.now + 1);
                session.ends = session.ends.min(ends);
            }
        }
    }

    /// Whether the broker's heartbeats arrive. One that hangs keeps its session for much longer.
    pub(super) fn is_running(&self, broker: BrokerId) -> bool {
        let session = self
            .brokers
            .get(&broker)
            .filter(|session| session.heard.is_some());
        session.is_some_and(|session| self.now < session.lease_session_ends(self.session_ticks))
    }

    pub(super) fn responsiveness(&self, broker: BrokerId) -> Responsiveness {
        let Some(session) = self.brokers.get(&broker) else {
            return Responsiveness::Late;
        };
        let heard = session.heard.unwrap_or(0);
        let lease_ticks = session.lease_session_ends(self.session_ticks) - heard;
        let silent_ticks = self.now.saturating_sub(heard + session.excused_ticks);
        if silent_ticks >= lease_ticks {
            Responsiveness::Silent
        } else if silent_ticks > 2 * lease_ticks / SESSION_HEARTBEATS || session.heard.is_none() {
            Responsiveness::Late
        } else {
            Responsiveness::Prompt
        }
    }

    /// Makes a broker's sessions at least as long as its leases assume.
    pub(crate) fn cover_leases(&mut self, broker: BrokerId, lease_session_ticks: u64) {
        self.lease_session_ticks_max = self.lease_session_ticks_max.max(Some(lease_session_ticks));
        if let Some(session) = self.brokers.get_mut(&broker) {
            session.lease_session_ticks = lease_session_ticks;
        }
    }

    pub(crate) fn fence_cause(&self, broker: BrokerId) -> FenceCause {
        let session = self.brokers.get(&broker);
        session.map_or(FenceCause::SessionTimeout, |session| session.cause)
    }

    pub(crate) fn forget(&mut self, broker: BrokerId) {
        self.brokers.remove(&broker);
        self.growth_reports.remove(&broker);
        self.backlog.forget(broker);
    }

    /// Whether the broker's session is still running.
    pub(super) fn is_alive(&self, broker: BrokerId) -> bool {
        self.brokers
            .get(&broker)
            .is_some_and(|session| session.deadline(self.session_ticks) > self.now)
    }

    /// An active broker whose session has ended, and that is not being fenced yet.
    pub(crate) fn overdue(&self, image: &MetadataImage) -> Option<BrokerId> {
        let mut brokers = image.brokers().filter(|broker| !broker.fenced);
        brokers
            .find(|broker| !self.is_alive(broker.id) && !self.backlog.is_overdue(broker.id))
            .map(|broker| broker.id)
    }

    pub(super) fn has_read(&mut self, broker: BrokerId, metadata_index: u64) {
        self.brokers.entry(broker).or_default().metadata_index = metadata_index;
    }

    /// Notes that the broker wants to shut down; `index` is the last entry that moves partitions away from
    /// it. Only the first call counts.
    pub(super) fn stops_after(&mut self, broker: BrokerId, index: u64) {
        self.brokers
            .entry(broker)
            .or_default()
            .stop_index
            .get_or_insert(index);
    }

    /// Whether every active broker knows that this one no longer leads any partition.
    pub(super) fn is_released(&self, image: &MetadataImage, broker: BrokerId) -> bool {
        let read = |id: BrokerId| self.brokers.get(&id).map_or(0, |session| session.metadata_index);
        let stop = self.brokers.get(&broker).and_then(|session| session.stop_index);
        let mut active = image.brokers().filter(|broker| broker.is_active());
        stop.is_some_and(|stop| active.all(|other| read(other.id) >= stop))
    }
}
