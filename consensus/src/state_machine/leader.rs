//! The leader's part: decides requests, proposes their records, and responds once these are committed and applied.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use klamm_protocol::ErrorCode;
use klamm_protocol::ids::BrokerId;

use super::handovers::{Handovers, PlannedChange, replaced_leaders};
use super::step_queue::Steps;
use super::{LastContact, MetadataStateMachine, failed};
use crate::api_error::ApiError;
use crate::applied::apply;
use crate::controller::{
    BrokerSessions, ControllerDecision, ControllerTask, Departure, FenceCause, StepBudget, Sweep,
};
use crate::image::{MetadataDelta, MetadataImage};
use crate::record::{MAX_RECORD_BYTES, MetadataRecord};
use crate::request::{ControllerRequest, ControllerResponse};
use crate::tick::TICK_MS;

/// The maximum number of requests that may wait for their records to be committed. The next constant limits
/// their bytes.
const MAX_WAITING: usize = 10_000;
const MAX_WAITING_BYTES: usize = 64 * 1024 * 1024;
/// Ticks between two rounds of unclean elections (Kafka: `unclean.leader.election.interval.ms`, five minutes).
const UNCLEAN_TICKS: u64 = 6_000;
/// Ticks between two checks whether topics have all their replicas.
const GROW_TICKS: u64 = 200;
/// How long a planned change waits for the leases of leaders. With Kafka's session timeout, a hung leader or follower is
/// fenced by then.
const HANDOVER_TICKS: u64 = 300;
/// A tick is late if it comes this long after the one before. Sessions stand still for so many late ticks in a row, so that
/// a controller that is always overloaded still fences in the end.
const LATE_TICK_MS: u64 = 4 * TICK_MS;
const LATE_TICKS_MAX: u32 = 10;
/// A new leader goes on returning partitions to their preferred leaders if some have returned within this many ticks.
const RECENT_BALANCE_TICKS: u64 = 200;

/// The state of a leader, for one term.
pub(super) struct LeaderState {
    pub(super) term: u64,
    /// The tick at which it began.
    pub(super) since: u64,
    /// The last tick at which each member was responding to this leader.
    last_response: BTreeMap<u64, u64>,
    /// The image with all proposals applied.
    pub(super) decided: MetadataImage,
    pub(super) sessions: BrokerSessions,
    pub(super) handovers: Handovers,
    pub(super) steps: Steps,
    /// The sweeps that the previous leader may have left unfinished.
    inherited: Vec<Sweep>,
    /// How many ticks in a row were late.
    late_ticks: u32,
    /// The other members, by Raft id.
    heard: BTreeMap<u64, LastContact>,
    waiting: VecDeque<PendingResponse>,
    waiting_bytes: usize,
}

impl LeaderState {
    /// Returns whether a decision's records may be proposed, from `next_index` on. If so, it notes the index of the
    /// last record for the partition leaders that they replace, which get no lease until they have read that far. If
    /// not, the change is `planned`, and is kept until those leaders have returned their leases.
    fn admit(
        &mut self,
        records: &[MetadataRecord],
        next_index: u64,
        planned: Option<PlannedChange>,
        tick: u64,
    ) -> bool {
        let leaders = replaced_leaders(&self.decided, records);
        if let Some(change) = planned
            && !self.handovers.may_replace(&leaders, &self.decided)
        {
            self.handovers.defer(change, leaders, tick + HANDOVER_TICKS);
            return false;
        }
        self.handovers
            .on_replaced(leaders, next_index + records.len() as u64 - 1);
        true
    }
}

/// A response to be sent once `index` is applied, if this node still leads then.
struct PendingResponse {
    index: u64,
    bytes: usize,
    token: u64,
    response: ControllerResponse,
    /// The sender, if the request is a heartbeat.
    heartbeat_of: Option<BrokerId>,
}

impl MetadataStateMachine {
    /// Takes a request; the response carries `token`.
    pub(crate) fn request(&mut self, token: u64, request: ControllerRequest) {
        // This heartbeat may wait for a busy controller, so count it now: the broker must not be fenced
        // because of that wait.
        if let (ControllerRequest::Heartbeat(heartbeat), Some(leading)) = (&request, &mut self.leading)
            && let Some(broker) = leading.decided.broker(heartbeat.broker_id)
            && broker.epoch == heartbeat.broker_epoch
        {
            leading.sessions.heard_from(heartbeat.broker_id);
        }
        let busy = |l: &LeaderState| {
            l.waiting.len() + l.steps.request_count() >= MAX_WAITING || l.waiting_bytes >= MAX_WAITING_BYTES
        };
        let refusal = if self.failed {
            failed()
        } else if !self.quorum.takes_proposals() || !self.is_formed() {
            ApiError::code(ErrorCode::NOT_CONTROLLER)
        } else if self.leading.as_ref().is_some_and(busy) {
            ApiError::new(
                ErrorCode::REQUEST_TIMED_OUT,
                "Too many requests wait for the metadata log.",
            )
        } else {
            self.decide_or_queue(token, request);
            return self.continue_handovers();
        };
        self.responses.push((token, ControllerResponse::Refused(refusal)));
    }

    fn is_formed(&self) -> bool {
        self.leading
            .as_ref()
            .is_some_and(|leading| !leading.decided.cluster_id.is_empty())
    }

    /// Decides a request, or one part of it.
    pub(super) fn decide(&mut self, token: u64, request: ControllerRequest) {
        match &request {
            ControllerRequest::JoinQuorum(member) => return self.join_quorum(token, member),
            ControllerRequest::RemoveVoter {
                node_id,
                directory_id,
            } => {
                return self.remove_voter(token, *node_id, *directory_id);
            }
            _ => {}
        }
        let planned = PlannedChange::of(token, &request);
        let lease_returned_by = request.lease_returned_by();
        let heartbeat = match &request {
            ControllerRequest::Heartbeat(heartbeat) => Some((heartbeat.broker_id, heartbeat.metadata_index)),
            _ => None,
        };
        let is_confirmed = self.is_confirmed_leader();
        let leading = self.leading.as_mut().expect("it takes proposals, so it leads");
        let next_index = self.quorum.next_index();
        let may_be_unfinished = matches!(
            request,
            ControllerRequest::RegisterBroker(_)
                | ControllerRequest::UnregisterBroker { .. }
                | ControllerRequest::AlterConfigs { .. }
        );
        let repetition = may_be_unfinished.then(|| request.clone());
        let cost = self.controller.cost_of(&leading.decided, &request);
        let step = self.controller.decide_step(
            &leading.decided,
            &mut leading.sessions,
            request,
            next_index,
            &mut self.random,
            &mut leading.steps.budget,
        );
        leading.steps.budget.charge_changes(cost);
        let ControllerDecision {
            records,
            mut response,
            image,
        } = step.decision;
        let values: Vec<_> = records.iter().map(MetadataRecord::encode).collect();
        if values.iter().any(|value| value.len() > MAX_RECORD_BYTES) {
            let refusal = ApiError::new(
                ErrorCode::POLICY_VIOLATION,
                "The request asks for too much at once.",
            );
            leading.steps.abandon(token);
            self.responses.push((token, ControllerResponse::Refused(refusal)));
            return;
        }
        if !leading.admit(&records, next_index, planned, self.ticks) {
            return;
        }
        if let (Some((broker, metadata_index)), ControllerResponse::Heartbeat(reply)) =
            (heartbeat, &mut response)
        {
            reply.is_caught_up &= leading.handovers.on_heartbeat(broker, metadata_index) && is_confirmed;
        }
        if let (Some(broker), ControllerResponse::AlterIsr(_)) = (lease_returned_by, &response) {
            // The next heartbeat has had to wait for this request.
            leading.sessions.heard_from(broker);
            leading.handovers.on_lease_returned(broker);
        }
        for value in &values {
            assert!(
                self.quorum.propose(value),
                "a leader without a limit on what waits takes every proposal"
            );
        }
        leading.decided = image;
        if step.is_unfinished {
            let request = repetition.expect("no other request is left unfinished");
            return leading.steps.repeat(token, request);
        }
        if let Some(response) = leading.steps.on_decided(token, response) {
            let bytes = values.iter().map(|value| value.len()).sum();
            self.hold_response(token, bytes, response, heartbeat.map(|(broker, _)| broker));
        }
    }

    /// Decides the planned changes whose leaders have returned their leases, and refuses those that are overdue.
    pub(super) fn continue_handovers(&mut self) {
        if let Some(leading) = &mut self.leading {
            for leader in leading.sessions.backlog.take_imbalanced() {
                leading
                    .handovers
                    .defer_balance(leader, self.ticks + HANDOVER_TICKS);
            }
        }
        while let Some(leading) = &mut self.leading
            && let Some(change) = leading.handovers.take_ready(&leading.decided)
        {
            match change {
                PlannedChange::Request { token, request } => self.decide(token, *request),
                PlannedChange::Balance(leader) => {
                    leading.sessions.backlog.add_sweep(Sweep::Balance(leader));
                }
            }
        }
        let Some(leading) = &mut self.leading else { return };
        let has_more_steps = |broker| {
            leading.steps.has_planned_parts() || leading.sessions.backlog.has_sweep(&Sweep::Balance(broker))
        };
        for token in leading.handovers.expire(self.ticks, has_more_steps) {
            leading.steps.abandon(token);
            let message =
                "A present leader has not confirmed that its followers have all acknowledged records.";
            let refusal = ApiError::new(ErrorCode::REQUEST_TIMED_OUT, message);
            self.responses.push((token, ControllerResponse::Refused(refusal)));
        }
    }

    /// Holds a response back until every proposal that it is based on is committed. This applies to responses without
    /// records too: the controller must not report that a topic exists while a crash may still remove it.
    pub(crate) fn wait(&mut self, token: u64, bytes: usize, response: ControllerResponse) {
        self.hold_response(token, bytes, response, None);
    }

    fn hold_response(
        &mut self,
        token: u64,
        bytes: usize,
        response: ControllerResponse,
        heartbeat_of: Option<BrokerId>,
    ) {
        let Some(leading) = &mut self.leading else {
            let response = ControllerResponse::Refused(ApiError::code(ErrorCode::NOT_CONTROLLER));
            return self.responses.push((token, response));
        };
        leading.waiting_bytes += bytes;
        leading.waiting.push_back(PendingResponse {
            index: self.quorum.next_index() - 1,
            bytes,
            token,
            response,
            heartbeat_of,
        });
        self.follow_quorum();
    }

    /// Runs a leader's periodic tasks. `passed_ms` is the real time since the previous tick.
    pub(super) fn run_periodic_tasks(&mut self, passed_ms: u64) {
        let Some(leading) = self
            .leading
            .as_mut()
            .filter(|_| self.quorum.takes_proposals() && !self.failed)
        else {
            return;
        };
        leading.late_ticks = match passed_ms >= LATE_TICK_MS {
            true => leading.late_ticks + 1,
            false => 0,
        };
        // After a late tick, heartbeats may be waiting that this node was too busy to read.
        if !(1..=LATE_TICKS_MAX).contains(&leading.late_ticks) {
            leading.late_ticks %= LATE_TICKS_MAX + 1;
            self.tick_sessions();
        }
        self.begin_sweeps();
        self.step();
        self.continue_handovers();
        self.record_own_address();
        if self.ticks.is_multiple_of(GROW_TICKS) {
            self.run(ControllerTask::Grow);
        }
    }

    /// Lets one tick of the sessions pass, and begins to fence the brokers whose sessions have ended.
    fn tick_sessions(&mut self) {
        let Some(leading) = &mut self.leading else { return };
        leading.sessions.tick();
        let unanswered: BTreeSet<BrokerId> = leading
            .waiting
            .iter()
            .filter_map(|waiting| waiting.heartbeat_of)
            .collect();
        for broker in unanswered {
            leading.sessions.excuse_tick(broker);
        }
        // A single broker runs with its controller in one process, and sends no heartbeats. A broker whose
        // settings name other voters does send them, and after a crash it cannot register before its old
        // session has ended.
        if self.formation.voters.len() == 1 && leading.decided.brokers().nth(1).is_none() {
            leading.sessions.heard_from(self.formation.node_id);
        }
        self.cover_leases();
        while let Some(leading) = &mut self.leading
            && let Some(broker) = leading.sessions.overdue(&leading.decided)
        {
            let cause = leading.sessions.fence_cause(broker).description();
            tracing::warn!(%broker, "broker is fenced: {cause}");
            leading.sessions.backlog.add_departure(broker, Departure::Overdue);
        }
    }

    /// Begins the sweeps that are due.
    fn begin_sweeps(&mut self) {
        let Some(leading) = &mut self.leading else { return };
        let backlog = &mut leading.sessions.backlog;
        let balance_ms = self.controller.leader_balance_ms();
        if balance_ms.is_some_and(|ms| self.ticks.is_multiple_of(ms / TICK_MS)) {
            backlog.add_sweep(Sweep::FindImbalance);
        }
        if self.ticks.is_multiple_of(UNCLEAN_TICKS) {
            backlog.add_sweep(Sweep::Leaderless(None));
        }
        // After its first session, a leader knows which brokers are alive.
        if self.ticks - leading.since > self.formation.session_ticks {
            for sweep in leading.inherited.drain(..) {
                backlog.add_sweep(sweep);
            }
        }
    }

    /// The sweeps that a previous leader may have begun, and that no broker asks for again.
    fn inherited_sweeps(&self, decided: &MetadataImage) -> Vec<Sweep> {
        if decided.partition_count() <= self.controller.step_partitions() {
            return Vec::new();
        }
        let was_balancing = decided.displaced_count() < self.applied.image().displaced_count()
            || self
                .leaders_returned_at
                .is_some_and(|tick| self.ticks - tick <= RECENT_BALANCE_TICKS);
        let mut sweeps = vec![Sweep::Leaderless(None)];
        if was_balancing && self.controller.leader_balance_ms().is_some() {
            sweeps.push(Sweep::FindImbalance);
        }
        sweeps
    }

    pub(super) fn run(&mut self, task: ControllerTask) {
        let Some(leading) = &mut self.leading else {
            return;
        };
        let next_index = self.quorum.next_index();
        let (records, image) = self.controller.decide_task(
            &leading.decided,
            &mut leading.sessions,
            task,
            next_index,
            &mut self.random,
            &mut leading.steps.budget,
        );
        let leaders = replaced_leaders(&leading.decided, &records);
        leading
            .handovers
            .on_replaced(leaders, next_index + records.len() as u64 - 1);
        leading.decided = image;
        for record in records {
            assert!(
                self.quorum.propose(&record.encode()),
                "a leader takes every proposal"
            );
        }
    }

    /// A broker's connection closed: it is fenced soon, unless it sends a heartbeat on another one.
    pub(crate) fn suspect(&mut self, broker: BrokerId) {
        if let Some(leading) = &mut self.leading {
            leading.sessions.suspect(broker, FenceCause::ConnectionClosed);
        }
    }

    pub(super) fn begin_leading(&mut self, term: u64) {
        // The log of a new leader has every committed entry, and all its other entries will be committed too.
        let mut decided = MetadataImage::clone(self.applied.image());
        for entry in self.quorum.entries_from(self.applied.at().index + 1) {
            if let Err(failure) = apply(&mut decided, &mut MetadataDelta::default(), &entry) {
                return self.fail(failure);
            }
        }
        let mut sessions = BrokerSessions::new(&decided, self.formation.session_ticks);
        self.inherit_session(&mut sessions);
        self.leading = Some(LeaderState {
            term,
            since: self.ticks,
            last_response: BTreeMap::new(),
            inherited: self.inherited_sweeps(&decided),
            decided,
            sessions,
            steps: Steps::new(StepBudget::of_changes(self.controller.step_partitions())),
            late_ticks: 0,
            handovers: Handovers::new(self.quorum.next_index() - 1),
            heard: BTreeMap::new(),
            waiting: VecDeque::new(),
            waiting_bytes: 0,
        });
    }

    pub(super) fn stop_leading(&mut self, refusal: &ApiError) {
        let Some(mut leading) = self.leading.take() else {
            return;
        };
        let undecided = leading.handovers.expire(u64::MAX, |_| false);
        for token in leading
            .waiting
            .iter()
            .map(|waiting| waiting.token)
            .chain(undecided)
            .chain(leading.steps.ready_tokens())
        {
            let response = ControllerResponse::Refused(refusal.clone());
            self.responses.push((token, response));
        }
    }

    pub(super) fn send_responses(&mut self) {
        let Some(leading) = &mut self.leading else {
            return;
        };
        let applied = self.applied.at().index;
        while let Some(done) = leading.waiting.pop_front_if(|w| w.index <= applied) {
            leading.waiting_bytes -= done.bytes;
            self.responses.push((done.token, done.response));
        }
    }

    /// A member has sent messages.
    pub(super) fn heard_from(&mut self, raft_id: u64) {
        if let Some(leading) = &mut self.leading
            && let Some(index) = self.quorum.matched_index(raft_id)
        {
            let heard = leading.heard.entry(raft_id).or_default();
            heard.record_contact(self.ticks, index >= self.quorum.committed_index());
            if self.quorum.is_active(raft_id) {
                leading.last_response.insert(raft_id, self.ticks);
            }
        }
    }

    /// When this leader last heard from a member. The leader itself is always caught up.
    pub(crate) fn heard(&self, raft_id: u64) -> Option<LastContact> {
        let leading = self.leading.as_ref()?;
        let own = LastContact {
            last: self.ticks,
            caught_up: Some(self.ticks),
        };
        match raft_id == self.formation.raft_id {
            true => Some(own),
            false => leading.heard.get(&raft_id).copied(),
        }
    }

    /// For how many ticks this leader has not heard from a member.
    pub(crate) fn silent_ticks(&self, raft_id: u64) -> u64 {
        let since = self.leading.as_ref().map_or(self.ticks, |leading| leading.since);
        self.ticks - self.heard(raft_id).map_or(since, |heard| heard.last)
    }

    /// For how many ticks a member has not responded to this leader. A member that the leader cannot reach may still
    /// send messages.
    pub(crate) fn unresponsive_ticks(&self, raft_id: u64) -> u64 {
        let leading = self.leading.as_ref().filter(|_| raft_id != self.quorum.raft_id());
        leading.map_or(0, |leading| {
            self.ticks - leading.last_response.get(&raft_id).unwrap_or(&leading.since)
        })
    }

    /// The image with all proposals applied, while this node leads.
    pub(crate) fn decided(&self) -> &MetadataImage {
        self.leading.as_ref().map_or(self.applied.image(), |l| &l.decided)
    }

    pub(crate) fn decided_mut(&mut self) -> &mut MetadataImage {
        &mut self.leading.as_mut().expect("it leads").decided
    }
}
