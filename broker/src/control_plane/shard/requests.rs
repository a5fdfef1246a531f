//! The Produces and Fetches of a shard: how they begin, what they wait for, and how their responses leave.

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::ErrorCode;
use klamm_storage::LogKey;

use crate::api::fetch::repair::RepairFetch;
use crate::api::fetch::repeated::RepeatedFetches;
use crate::api::fetch::session::FetchSessions;
use crate::api::fetch::{self, Fetch};
use crate::api::next::NextAction;
use crate::api::produce::{self, Produce};
use crate::base::ids::Waiter;
use crate::base::limits::RECODED_TIMES_SENT;
use crate::codec::{Outbound, Request, Response};
use crate::connection::split::{BeginRequest, Reply, ShardCommand};
use crate::connection::{Caller, PartReply, ShardMessage};
use crate::context::Context;
use crate::event::{Effect, ProduceStage};
use crate::gate::{self, Authorization, ResponseFilter, quota};
use crate::job::{Job, JobDone, ReadFault};
use crate::metadata::cluster::has_session;
use crate::replica::{ReplicaShard, RequestWakeup};
use crate::shard_report::{ControlEvent, ReplicaEvent};
use crate::{CloseReason, ConnectionId, RequestId};

/// Requests that have no response yet, by their [ids in the shard](RequestId::in_shard).
#[derive(Default)]
pub(super) struct PendingRequests {
    produces: BTreeMap<RequestId, (Caller, Produce)>,
    /// The Produces that are not appended yet. Those of one connection are appended in their order.
    unappended: BTreeSet<RequestId>,
    fetches: BTreeMap<RequestId, (Caller, Fetch)>,
    /// The Fetches that their connections will probably send again.
    repeated: RepeatedFetches,
    /// The filter that authorization applies to each response before it is sent.
    finishing: BTreeMap<RequestId, ResponseFilter>,
}

impl PendingRequests {
    pub(crate) fn first_unappended(&self, connection: ConnectionId) -> Option<RequestId> {
        self.unappended.range(connection.requests()).next().copied()
    }
}

/// The parts of a shard that handlers use during an event.
pub(super) struct ShardHandler<'a> {
    pub cx: &'a mut Context,
    pub replicas: &'a mut ReplicaShard,
    pub sessions: &'a mut FetchSessions,
    pub requests: &'a mut PendingRequests,
}

impl ShardHandler<'_> {
    pub(crate) fn on_message(&mut self, message: ShardMessage) {
        let id = message.id.in_shard(self.replicas.id());
        match message.command {
            ShardCommand::Begin(begin) => self.begin(id, begin),
            ShardCommand::Read(share) => {
                self.resume_fetch(id, |handler, fetch| handler.read_share(fetch, share));
            }
            ShardCommand::ReadFiles(jobs, budget) => {
                self.cx
                    .job(Job::read_within(Waiter::Request(id), jobs, Some(budget)));
            }
            ShardCommand::Cancel => {
                self.requests.fetches.remove(&id);
                self.replicas.end_wait_for_bytes(id);
            }
            ShardCommand::EndSession(session) => {
                self.sessions.close(session);
                self.sessions.update_watches(self.replicas);
            }
        }
    }

    fn begin(&mut self, id: RequestId, begin: BeginRequest) {
        let (inbound, cx) = (begin.inbound, &mut *self.cx);
        if cx.is_cut_off && !cx.config.cluster.is_for_nodes(&begin.connection.listener) {
            return cx.push(Effect::Close(id.connection, CloseReason::Shutdown));
        }
        let key = inbound.header.api_key;
        let mut caller = Caller {
            is_part: begin.is_part,
            ..Caller::new(id, inbound.header, begin.bytes, begin.connection)
        };
        if let Some(sender) = caller.old_sender(key).filter(|_| begin.is_first) {
            cx.emit(ControlEvent::OldRequest(sender));
        }
        quota::charge(cx, &mut caller, &inbound.request, inbound.cost);
        let request = match gate::check(cx, &caller, inbound.request) {
            Authorization::Allow(request) => request,
            Authorization::Filter(request, finish) => {
                self.requests.finishing.insert(id, finish);
                request
            }
            Authorization::Deny(response) => return self.respond(&caller, Some(*response)),
            Authorization::Disconnect(reason) => return cx.push(Effect::Close(id.connection, reason)),
        };
        match (request, begin.role) {
            (Request::Produce(call), _) => {
                let next = self.produce(&caller).begin(call);
                self.continue_produce(caller, next);
            }
            (Request::Fetch(request), None) => self.fetch(&caller).acknowledge(&request),
            (Request::Fetch(request), _)
                if !caller.is_part && RepairFetch::of(cx, &caller, &request).is_some() =>
            {
                caller.id = id.whole();
                cx.emit(ControlEvent::Repair(Box::new((caller, request))));
            }
            (Request::Fetch(request), Some(role)) => {
                self.end_idle(id.connection);
                let next = self.fetch(&caller).begin(&request, role);
                self.continue_fetch(caller, next);
            }
            _ => unreachable!("a splitter sends Produces and Fetches"),
        }
    }

    /// A connection is gone: drops its requests.
    pub(crate) fn disconnect(&mut self, connection: ConnectionId) {
        let requests = &mut *self.requests;
        (requests.produces.extract_if(connection.requests(), |_, _| true)).for_each(drop);
        (requests.unappended.extract_if(connection.requests(), |_| true)).for_each(drop);
        (requests.fetches.extract_if(connection.requests(), |_, _| true)).for_each(drop);
        (requests.finishing.extract_if(connection.requests(), |_, _| true)).for_each(drop);
        requests.repeated.remove(connection);
        self.replicas.disconnect(connection);
        self.sessions.disconnect(connection, self.cx.now.elapsed_ms);
    }

    /// Resumes the requests whose wait is over.
    pub(crate) fn resume_woken(&mut self) {
        while let Some(wake) = self.replicas.take_wake() {
            match wake {
                RequestWakeup::Settled(id, failed) => match self.requests.produces.remove(&id) {
                    Some((caller, produce)) => self.on_produce_settled(caller, produce, failed),
                    None => self.resume_fetch(id, |handler, fetch| handler.resume(fetch)),
                },
                RequestWakeup::Gained(id, missing) => {
                    if let Some((_, Fetch::Peeked(..))) = self.requests.fetches.get(&id) {
                        self.reply(id, Reply::Missing(missing));
                    }
                }
                RequestWakeup::Written(id) => match self.requests.produces.get(&id) {
                    Some((caller, _)) if caller.is_part => self.reply(id, Reply::Written),
                    Some(_) => self.cx.push(Effect::Reached(id.whole(), ProduceStage::Written)),
                    None => {}
                },
                RequestWakeup::MarkerSettled { number, code } => {
                    self.cx.emit(ControlEvent::MarkerWritten { number, code });
                }
                RequestWakeup::TransactionVerified(id, missing) => {
                    if let Some((caller, produce)) = self.requests.produces.remove(&id) {
                        let next = self.produce(&caller).on_transaction_verified(produce, missing);
                        self.continue_produce(caller, next);
                    }
                }
            }
        }
    }

    pub(crate) fn on_job(&mut self, done: JobDone) {
        let id = done.request().expect("the jobs of a shard are for its requests");
        match done {
            JobDone::Read(done) => {
                self.report_faults(done.faults);
                self.resume_fetch(id, |handler, fetch| handler.read_from_disk(fetch, done.results));
            }
            JobDone::FoundAborted(done) => {
                self.report_faults(done.faults);
                self.resume_fetch(id, |handler, fetch| handler.found_aborted(fetch, done.results));
            }
            JobDone::Converted(done) => {
                let price = done.price();
                self.report_faults(done.faults);
                self.resume_fetch(id, |handler, fetch| {
                    handler.cx.count_conversion(handler.caller, fetch::KEY, price);
                    handler.converted(fetch, done.results)
                });
            }
            JobDone::Prepared(done) => {
                if let Some((caller, produce)) = self.requests.produces.remove(&id) {
                    self.cx.count_conversion(&caller, produce::KEY, done.price());
                    self.cx.charge_write(&caller, done.bytes(), RECODED_TIMES_SENT);
                    let next = self.produce(&caller).prepared(produce, done.prepared);
                    self.continue_produce(caller, next);
                }
            }
            _ => unreachable!("no other job is for a Produce or a Fetch"),
        }
    }

    fn report_faults(&mut self, faults: Vec<(LogKey, ReadFault)>) {
        if !faults.is_empty() {
            self.cx.emit(ReplicaEvent::ReadFaults(faults));
        }
    }

    // ---- Produce

    fn produce<'a>(&'a mut self, caller: &'a Caller) -> produce::Handler<'a> {
        produce::Handler {
            cx: self.cx,
            replicas: self.replicas,
            caller,
        }
    }

    /// Resumes a Produce whose logs are open or whose offsets are acknowledged, except for the partitions in `failed`.
    fn on_produce_settled(&mut self, caller: Caller, produce: Produce, mut failed: Vec<(LogKey, ErrorCode)>) {
        if !matches!(produce, Produce::Appended(..)) {
            let next = self.produce(&caller).resume(produce);
            return self.continue_produce(caller, next);
        }
        // Without a session, another broker probably leads. After a timeout, librdkafka would not look for it.
        for (_, code) in &mut failed {
            if *code == ErrorCode::REQUEST_TIMED_OUT && !has_session(self.cx) {
                *code = ErrorCode::NOT_LEADER_OR_FOLLOWER;
            }
        }
        self.keep_produce(caller, produce.acknowledged(failed));
    }

    /// Continues a Produce after a step. Appends the ready requests of its connection, in their order.
    fn continue_produce(&mut self, caller: Caller, next: NextAction<Produce>) {
        let (id, connection) = (caller.id, caller.id.connection);
        let first = |requests: &PendingRequests| requests.first_unappended(connection);
        match next {
            NextAction::Wait(Produce::Ready(call))
                if first(self.requests).is_none_or(|first| first >= id) =>
            {
                self.append(caller, call);
            }
            NextAction::Wait(produce) => {
                self.requests.unappended.insert(id);
                return self.keep_produce(caller, NextAction::Wait(produce));
            }
            done => self.keep_produce(caller, done),
        }
        while let Some(next) = first(self.requests)
            && matches!(self.requests.produces.get(&next), Some((_, Produce::Ready(_))))
            && let Some((caller, Produce::Ready(call))) = self.requests.produces.remove(&next)
        {
            self.append(caller, call);
        }
    }

    fn append(&mut self, caller: Caller, call: produce::PendingProduce) {
        self.requests.unappended.remove(&caller.id);
        let next = self.produce(&caller).append(call);
        self.keep_produce(caller, next);
    }

    fn keep_produce(&mut self, caller: Caller, next: NextAction<Produce>) {
        if let Some(produce) = self.waits(&caller, next) {
            self.requests.produces.insert(caller.id, (caller, produce));
        }
    }

    // ---- Fetch

    fn fetch<'a>(&'a mut self, caller: &'a Caller) -> fetch::Handler<'a> {
        fetch::Handler {
            cx: self.cx,
            replicas: self.replicas,
            sessions: self.sessions,
            repeated: &mut self.requests.repeated,
            caller,
        }
    }

    fn resume_fetch(
        &mut self,
        id: RequestId,
        step: impl FnOnce(fetch::Handler<'_>, Fetch) -> NextAction<Fetch>,
    ) {
        match self.requests.fetches.remove(&id) {
            Some((_, Fetch::Idle)) => self.reply(id, Reply::Changed),
            Some((caller, fetch)) => {
                let next = step(self.fetch(&caller), fetch);
                self.continue_fetch(caller, next);
            }
            None => {}
        }
    }

    /// Drops the idle part that a connection has left here. Its next Fetch replaces it.
    fn end_idle(&mut self, connection: ConnectionId) {
        let is_idle = |_: &RequestId, (_, fetch): &mut (Caller, Fetch)| matches!(fetch, Fetch::Idle);
        for (id, _) in self.requests.fetches.extract_if(connection.requests(), is_idle) {
            self.replicas.end_wait_for_bytes(id);
        }
    }

    fn continue_fetch(&mut self, mut caller: Caller, next: NextAction<Fetch>) {
        if let Some(fetch) = self.waits(&caller, next) {
            caller.is_part |= matches!(fetch, Fetch::Peeked(..));
            self.requests.fetches.insert(caller.id, (caller, fetch));
        }
    }

    // ---- responses

    /// Completes a request, or returns its state if it has to wait.
    fn waits<T>(&mut self, caller: &Caller, next: NextAction<T>) -> Option<T> {
        match next {
            NextAction::Wait(state) => return Some(state),
            NextAction::Respond(response) => self.respond(caller, Some(response)),
            NextAction::NoResponse => self.respond(caller, None),
            NextAction::Close(reason) => self.cx.push(Effect::Close(caller.id.connection, reason)),
        }
        None
    }

    fn respond(&mut self, caller: &Caller, response: Option<Response>) {
        let finish = self.requests.finishing.remove(&caller.id);
        let outbound = response.map(|mut response| {
            if let Some(finish) = finish {
                finish.apply(self.cx, &mut response);
            }
            quota::apply_throttle(self.cx, caller, &mut response);
            Outbound {
                version: caller.version,
                correlation_id: caller.correlation_id,
                response,
            }
        });
        match outbound {
            outbound if caller.is_part => self.reply(caller.id, Reply::Response(outbound)),
            Some(outbound) => self.cx.push(Effect::Response(caller.id.whole(), outbound)),
            None => self.cx.push(Effect::NoResponse(caller.id.whole())),
        }
    }

    fn reply(&mut self, id: RequestId, reply: Reply) {
        self.cx
            .push(Effect::Part(id.whole(), self.replicas.id(), PartReply(reply)));
    }
}
