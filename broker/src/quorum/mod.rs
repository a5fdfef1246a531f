//! The quorum's state machine: Raft, the controller and the metadata log, behind a lock and on a thread of their own.
//!
//! A busy broker therefore causes no election, and a large decision of the controller delays no Produce. The quorum and
//! the control plane share no state. They pass events to each other ([`Effect::Pass`]): [`ToQuorum`] and
//! [`FromQuorum`].
//!
//! All events of a controller's listeners come here first. The quorum responds to the requests of other nodes, and
//! passes those of administrators to the control plane. It knows no partition, group or client, and keeps the settings
//! that it started with: dynamic ones do not reach it.

mod member;
mod requests;

use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_consensus::{ControllerRequest, ControllerResponse, MetadataFailure, MetadataOutput, TICK_MS};
use klamm_protocol::ErrorCode;
use klamm_protocol::ids::BrokerId;
use klamm_storage::{IoCompletion, IoJobError};
pub(crate) use member::Member;
use requests::PendingApi;

use crate::api::api_versions;
use crate::codec::nodes::NodeRequest;
use crate::codec::{Inbound, Outbound, Request, Response};
use crate::connection::Caller;
use crate::context::Context;
use crate::event::{Effect, Event, FromQuorum, ToQuorum};
use crate::gate::{self, Authorization};
use crate::log_dirs::IoQueueWatch;
use crate::metadata::cluster::{is_alone, is_of_old_release, tick_ms};
use crate::metadata::known_voters::KnownVoters;
use crate::peers::{CallPurpose, PeerReply};
use crate::{CloseReason, ConnectionId, ConnectionInfo, IoQueueId, Now, RequestId};

/// The least time between two warnings about old brokers, which repeat their registrations without a pause.
const OLD_BROKER_WARNING_MS: u64 = 10_000;

/// The state machine for Raft, the controller and the metadata log.
pub struct Quorum {
    cx: Context,
    member: Member,
    /// Only a node without a vote has them.
    known_voters: Option<KnownVoters>,
    connections: BTreeMap<ConnectionId, Arc<ConnectionInfo>>,
    /// The requests that the controller has not decided yet, by token.
    submitted: BTreeMap<u64, Submitter>,
    next_token: u64,
    /// The active controller, as last reported to the control plane.
    controller: Option<BrokerId>,
    /// The last term whose active controller this node has logged.
    logged_term: Option<i32>,
    /// No warning about an old broker is logged before this time.
    next_warning_ms: u64,
    /// What the control plane gets after this event.
    for_broker: Vec<FromQuorum>,
    tick_ms: u64,
    /// When the controller takes the next step of a large change.
    step_ms: Option<u64>,
    /// The progress of the metadata log's I/O queue, and whether it hangs.
    watch: IoQueueWatch,
    is_stalled: bool,
}

/// The sender of a request to the controller, which gets the response.
enum Submitter {
    /// The control plane, with its own token.
    Broker(u64),
    /// Another node. It gets REQUEST_TIMED_OUT at the deadline.
    Node {
        caller: Caller,
        api: PendingApi,
        deadline_ms: u64,
    },
}

impl Quorum {
    pub(crate) fn new(cx: Context, member: Member, known_voters: Option<KnownVoters>) -> Quorum {
        let mut quorum = Quorum {
            cx,
            controller: member.controller(),
            member,
            known_voters,
            connections: BTreeMap::new(),
            submitted: BTreeMap::new(),
            next_token: 0,
            for_broker: Vec::new(),
            tick_ms: 0,
            step_ms: None,
            logged_term: None,
            next_warning_ms: 0,
            watch: IoQueueWatch::default(),
            is_stalled: false,
        };
        quorum.log_controller();
        quorum
    }

    /// Handles one event, and adds the results to `effects`.
    ///
    /// # Panics
    /// For an event that only the control plane takes: the result of a job, [`Event::FromQuorum`], [`Event::Shutdown`].
    pub fn handle(&mut self, now: Now, event: Event, effects: &mut Vec<Effect>) {
        // The monotonic clock may stand still while a machine is suspended.
        let before = std::mem::replace(&mut self.cx.now, now);
        let elapsed_ms = now.elapsed_ms.saturating_sub(before.elapsed_ms);
        let wall_ms = u64::try_from(now.unix_ms.saturating_sub(before.unix_ms)).unwrap_or(0);
        self.member.advance_clock(if wall_ms > elapsed_ms + TICK_MS {
            wall_ms
        } else {
            elapsed_ms
        });
        match event {
            Event::Connected(id, info) => {
                self.connections.insert(id, Arc::new(info.clone()));
                self.cx.pass(Event::Connected(id, info));
            }
            Event::Disconnected(id) => {
                self.connections.remove(&id);
                self.member.disconnected(id);
                self.cx.pass(Event::Disconnected(id));
            }
            Event::Request(id, inbound) => self.on_request(id, inbound),
            Event::IoQueue(_, dones) => dones.into_iter().for_each(|done| self.on_io_completion(done)),
            Event::Reply(reply) => self.on_reply(reply),
            Event::Tick => self.on_tick(),
            Event::ToQuorum(ToQuorum::Decide(token, request)) => {
                self.submit(Submitter::Broker(token), request)
            }
            Event::ToQuorum(ToQuorum::Describe(id)) => {
                let state = self.member.quorum();
                self.for_broker.push(FromQuorum::Described(id, state));
            }
            Event::ToQuorum(ToQuorum::Resign) => self.member.resign(),
            Event::Job(_)
            | Event::FromQuorum(_)
            | Event::ToShard(_)
            | Event::Referred(_)
            | Event::Shutdown => {
                unreachable!("only the control plane takes this event")
            }
        }
        while let Some(output) = self.member.drain(&mut self.cx) {
            self.on_output(output);
        }
        // The millisecond lets the events in that have arrived during a step.
        let step_ms = self.step_ms.unwrap_or(now.elapsed_ms + 1);
        self.step_ms = self.member.is_step_due().then_some(step_ms);
        if !self.for_broker.is_empty() {
            let all = std::mem::take(&mut self.for_broker);
            self.cx.pass(Event::FromQuorum(all));
        }
        self.cx.drain(effects);
    }

    /// The next time at which an [`Event::Tick`] is needed, in [`Now::elapsed_ms`]. Any event can bring it forward.
    pub fn next_deadline_ms(&self) -> u64 {
        self.tick_ms.min(self.step_ms.unwrap_or(u64::MAX))
    }

    /// Whether this node is the active controller, and has begun a change that takes more steps.
    pub fn is_between_steps(&self) -> bool {
        self.member.is_between_steps()
    }

    /// The active controller and the Raft term, as this node knows them.
    pub fn leader(&self) -> (Option<BrokerId>, i32) {
        let state = self.member.quorum();
        (state.leader, state.leader_epoch)
    }

    fn on_tick(&mut self) {
        let now_ms = self.cx.now.elapsed_ms;
        let is_step_due = self.step_ms.take_if(|step_ms| *step_ms <= now_ms).is_some();
        if now_ms < self.tick_ms {
            if is_step_due {
                self.member.step();
            }
            return;
        }
        self.tick_ms = now_ms + tick_ms(&self.cx);
        self.member.tick();
        if let Some(job) = self
            .known_voters
            .as_mut()
            .and_then(|known| known.save(&self.cx.image, now_ms))
        {
            self.cx.io_queue(IoQueueId::METADATA).push(job);
        }
        self.watch.pass(tick_ms(&self.cx));
        let is_stalled = IoQueueWatch::hangs(std::iter::once(&self.watch), |_| true);
        if std::mem::replace(&mut self.is_stalled, is_stalled) != is_stalled {
            self.for_broker.push(FromQuorum::Stalled(is_stalled));
        }
        let is_due = |_: &u64, submitter: &mut Submitter| match submitter {
            Submitter::Node { deadline_ms, .. } => *deadline_ms <= now_ms,
            Submitter::Broker(_) => false,
        };
        let due: Vec<_> = self.submitted.extract_if(.., is_due).collect();
        for (_, submitter) in due {
            if let Submitter::Node { caller, api, .. } = submitter {
                self.respond(&caller, api.refused(ErrorCode::REQUEST_TIMED_OUT));
            }
        }
    }

    fn on_io_completion(&mut self, done: IoCompletion) {
        // Such a node has no metadata log, so this is its only job.
        if let Some(known) = &mut self.known_voters {
            return known.on_saved(done.error().is_none(), self.cx.now.elapsed_ms);
        }
        self.watch.on_done(&done);
        // The metadata log retries by itself, but the broker has to mark its directory as full.
        if let Some(IoJobError::Short(shortage, _)) = done.error() {
            self.for_broker.push(FromQuorum::Short(*shortage));
        }
        self.member.on_disk(done);
    }

    fn on_reply(&mut self, reply: PeerReply) {
        match self.cx.replied(&reply) {
            Some(CallPurpose::Quorum(raft_id)) => self.member.on_quorum(raft_id, reply.from, reply.response),
            Some(CallPurpose::Metadata) => self.member.on_metadata(reply.from, reply.response),
            _ => {}
        }
    }

    fn on_request(&mut self, id: RequestId, inbound: Inbound) {
        let is_ours = match &inbound.request {
            Request::Node(request) => !matches!(**request, NodeRequest::Forward(_)),
            // Other nodes begin every connection with it.
            Request::ApiVersions(_) | Request::UnsupportedApiVersions => true,
            _ => false,
        };
        if !is_ours {
            return self.cx.pass(Event::Request(id, inbound));
        }
        let Some(connection) = self.connections.get(&id.connection).cloned() else {
            return;
        };
        let caller = Caller::new(id, inbound.header, inbound.cost.bytes, connection);
        match gate::check(&self.cx, &caller, inbound.request) {
            Authorization::Allow(Request::Node(request)) => self.begin(caller, *request),
            Authorization::Allow(Request::ApiVersions(request)) => {
                let (image, node_id) = (&self.cx.image, self.cx.config.node_id);
                let response = api_versions::respond(&request, caller.version, image, node_id, true);
                self.respond(&caller, response.into());
            }
            Authorization::Allow(Request::UnsupportedApiVersions) => {
                self.respond(&caller, api_versions::unsupported().into())
            }
            _ => self.cx.push(Effect::Close(id.connection, CloseReason::NoNode)),
        }
    }

    /// Handles a request of another node.
    fn begin(&mut self, caller: Caller, request: NodeRequest) {
        let (cx, connection) = (&self.cx, caller.id.connection);
        let (api, request) = match request {
            NodeRequest::QuorumMessages(request) => {
                let response = self.member.receive(&mut self.cx, connection, request);
                return self.respond(&caller, response.into());
            }
            NodeRequest::FollowMetadata(request) => {
                if let Some(response) = self.member.fetch_log(cx, &caller, &request) {
                    self.respond(&caller, response.into());
                }
                return;
            }
            NodeRequest::FetchImage(request) => {
                let response = self.member.snapshot_chunk(cx, &request);
                return self.respond(&caller, response.into());
            }
            NodeRequest::BrokerRegistration(request) => {
                if is_of_old_release(&request.features) {
                    return self.refuse_old_broker(&caller, request.broker_id);
                }
                (PendingApi::Registration, requests::registration(request))
            }
            NodeRequest::BrokerHeartbeat(request) => {
                self.member.heard_from(connection, BrokerId(request.broker_id));
                (PendingApi::Heartbeat, requests::heartbeat(request))
            }
            NodeRequest::AlterPartition(request) => {
                (PendingApi::AlterPartition, requests::alter_partition(request))
            }
            NodeRequest::JoinQuorum(request) => match requests::join(cx, request) {
                Ok(request) => (PendingApi::Join, request),
                Err(code) => return self.respond(&caller, PendingApi::Join.refused(code)),
            },
            NodeRequest::AllocateProducerIds(request) => {
                (PendingApi::ProducerIds, requests::producer_ids(&request))
            }
            NodeRequest::AlterTiers(request) => (PendingApi::Tiers, requests::tiers(&request)),
            NodeRequest::Forward(_) => unreachable!("the control plane handles forwarded requests"),
        };
        if !cx.config.cluster.votes || self.member.controller() != Some(cx.broker()) {
            return self.respond(&caller, api.refused(ErrorCode::NOT_CONTROLLER));
        }
        let deadline_ms = cx.now.elapsed_ms + requests::TIMEOUT_MS;
        self.submit(
            Submitter::Node {
                caller,
                api,
                deadline_ms,
            },
            request,
        );
    }

    /// Refuses the registration of a broker that is more than one release behind. The response has no room for a reason,
    /// so this node logs it.
    fn refuse_old_broker(&mut self, caller: &Caller, broker_id: i32) {
        let now_ms = self.cx.now.elapsed_ms;
        if now_ms >= self.next_warning_ms {
            self.next_warning_ms = now_ms + OLD_BROKER_WARNING_MS;
            tracing::warn!(
                "broker {broker_id} cannot register, as it is older than Klamm 0.5.0: upgrade it. Only neighbouring \
                 releases can run in one cluster"
            );
        }
        self.respond(
            caller,
            PendingApi::Registration.refused(ErrorCode::UNSUPPORTED_VERSION),
        );
    }

    fn submit(&mut self, submitter: Submitter, request: ControllerRequest) {
        let token = self.next_token;
        self.next_token += 1;
        self.submitted.insert(token, submitter);
        self.member.submit(token, request, self.cx.now.unix_ms);
    }

    fn on_output(&mut self, output: MetadataOutput) {
        self.watch.on_jobs(&output.jobs);
        self.cx.io_queue(IoQueueId::METADATA).extend(output.jobs);
        if let Some(failure) = output.failure {
            self.fail(failure);
        }
        let controller = self.member.controller();
        if std::mem::replace(&mut self.controller, controller) != controller {
            self.for_broker.push(FromQuorum::Controller(controller));
            self.log_controller();
        }
        // Metadata first, since the responses refer to it.
        for published in output.published {
            self.cx.image = Arc::clone(&published.image);
            self.for_broker.push(FromQuorum::Published(published));
        }
        for (token, response) in output.responses {
            self.on_decided(token, response);
        }
        for (caller, response) in self.member.take_fetched(&self.cx) {
            self.respond(&caller, response.into());
        }
    }

    /// Logs the active controller, once for each term.
    fn log_controller(&mut self) {
        if let Some(controller) = self.controller.filter(|_| !is_alone(&self.cx)) {
            let (_, term) = self.leader();
            if self.logged_term.replace(term) != Some(term) {
                tracing::info!(epoch = term, "node {controller} is the active controller");
            }
        }
    }

    fn on_decided(&mut self, token: u64, response: ControllerResponse) {
        match self.submitted.remove(&token) {
            Some(Submitter::Broker(token)) => self.for_broker.push(FromQuorum::Decided(token, response)),
            Some(Submitter::Node { caller, api, .. }) => {
                self.respond(&caller, api.decided(response, self.cx.now.unix_ms))
            }
            None => {}
        }
    }

    fn respond(&mut self, caller: &Caller, response: Response) {
        let outbound = Outbound {
            version: caller.version,
            correlation_id: caller.correlation_id,
            response,
        };
        self.cx.push(Effect::Response(caller.id, outbound));
    }

    fn fail(&mut self, failure: MetadataFailure) {
        tracing::error!(%failure, "this broker cannot go on");
        let why = match failure {
            // The same text as in `LogDirs::fail`, as either may notice the failure first.
            MetadataFailure::Log(reason) => {
                let dir = self.cx.config.metadata_log_dir.display();
                format!("the log directory {dir}, which holds the metadata log, failed: {reason}")
            }
            other => other.to_string(),
        };
        self.cx.push(Effect::Failed(why));
    }
}
