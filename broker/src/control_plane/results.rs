//! Resumes requests whose wait is over, and sends their responses.

use std::io;

use klamm_consensus::ControllerResponse;
use klamm_protocol::ErrorCode;
use klamm_protocol::frame::RequestHeader;
use klamm_storage::sys::Space;
use klamm_storage::{FetchedBatches, LogKey};

use crate::api::next::NextAction;
use crate::api::telemetry;
use crate::codec::{Inbound, Outbound, Request, RequestContinuation, RequestCost, Response};
use crate::connection::Caller;
use crate::control_plane::ControlPlane;
use crate::control_plane::requests::PendingState;
use crate::event::Effect;
use crate::gate::quota;
use crate::job::damage::{DamageDone, Done};
use crate::job::labels::{LabelsDone, ShareJobDone};
use crate::job::report::ReportDone;
use crate::job::{FoundAborted, LookUpDone, ReadFailure};
use crate::{IoQueueId, RequestId};

impl ControlPlane {
    pub(super) fn apply_next(&mut self, caller: Caller, next: NextAction<PendingState>) {
        match next {
            NextAction::Respond(response) => self.respond(&caller, response),
            NextAction::NoResponse => {
                self.requests.forget(caller.id);
                self.cx.push(Effect::NoResponse(caller.id));
            }
            NextAction::Close(reason) => self.cx.push(Effect::Close(caller.id.connection, reason)),
            NextAction::Wait(PendingState::Begun) => {}
            NextAction::Wait(waiting) => drop(self.requests.waiting.insert(caller.id, (caller, waiting))),
        }
    }

    pub(super) fn respond(&mut self, caller: &Caller, response: Response) {
        self.respond_in_part(caller, response, None);
    }

    /// Sends a response that may be partial. `rest` has the API key and the continuation, which the connection submits
    /// in its next round.
    pub(super) fn respond_in_part(
        &mut self,
        caller: &Caller,
        mut response: Response,
        rest: Option<(i16, RequestContinuation)>,
    ) {
        if self.retries_commit(caller, &response) {
            return;
        }
        // In reverse order: the first step, which writes the audit log, has to see the complete response.
        let finishing = self.requests.finishing.remove(&caller.id).unwrap_or_default();
        self.requests.changing.remove(&caller.id);
        self.requests.kept.remove(&caller.id);
        for finish in finishing.into_iter().rev() {
            finish.apply(&self.cx, &mut response);
        }
        let for_other = self.requests.for_others.remove(&caller.id);
        if for_other.is_none() {
            quota::apply_throttle(&mut self.cx, caller, &mut response);
        }
        if let Some((api_key, rest)) = rest {
            let rest = Inbound {
                header: RequestHeader {
                    api_key,
                    api_version: caller.version,
                    correlation_id: caller.correlation_id,
                    client_id: caller.client_id.clone(),
                },
                request: Request::Rest(Box::new(rest)),
                cost: RequestCost::default(),
            };
            response = Response::Part(Box::new((response, rest)));
        }
        let mut outbound = Outbound {
            version: caller.version,
            correlation_id: caller.correlation_id,
            response,
        };
        if let Some((version, correlation_id)) = for_other {
            outbound = Outbound {
                version,
                correlation_id,
                response: self.wrap(&outbound).into(),
            };
        }
        self.cx.push(Effect::Response(caller.id, outbound));
    }

    /// Resumes a request whose logs are open or whose offsets are acknowledged, except for the partitions in `failed`.
    pub(super) fn on_settled(&mut self, id: RequestId, failed: Vec<(LogKey, ErrorCode)>) {
        let Some((caller, waiting)) = self.requests.waiting.remove(&id) else {
            return;
        };
        match waiting {
            PendingState::Logs(request) => self.begin(caller, *request),
            PendingState::NewLogs(response) => self.respond(&caller, response),
            PendingState::ShareFetch(fetch) => {
                let next = self.share(&caller).resume_fetch(*fetch);
                self.apply_next(caller, next.map(PendingState::share_fetch));
            }
            PendingState::ShareAcknowledge(waiting) => {
                let next = self.share(&caller).resume_acknowledge(*waiting);
                self.apply_next(caller, next.map(PendingState::share_acknowledge));
            }
            PendingState::DeleteRecords(deleting) => {
                let response = deleting.settled(&self.cx, &self.replicas, &failed);
                self.respond(&caller, response.into());
            }
            PendingState::Mirror(mirroring) => {
                let reply = mirroring.acknowledged(&mut self.cx, &mut self.replicas, &failed);
                self.respond(&caller, reply.into());
            }
            other => drop(self.requests.waiting.insert(id, (caller, other))),
        }
    }

    /// Handles a coordinator's response to a request.
    pub(super) fn on_coordinator_response(&mut self, id: RequestId, response: Response) {
        match self.requests.waiting.remove(&id) {
            Some((caller, PendingState::List(Some(rest)))) => {
                self.respond_in_part(&caller, response, Some(*rest))
            }
            Some((caller, PendingState::Keys(request))) => {
                if let Some(request) = self.apply_key_verdict(&caller, *request, response) {
                    self.begin_checked(caller, request);
                }
            }
            Some((caller, _)) => self.respond(&caller, response),
            None => {}
        }
    }

    /// Handles the controller's decision about a request.
    pub(super) fn on_decided(&mut self, id: RequestId, response: Result<ControllerResponse, ErrorCode>) {
        let Some((caller, waiting)) = self.requests.waiting.remove(&id) else {
            return;
        };
        let is_deposed = matches!(&response, Ok(ControllerResponse::Refused(refusal)) if refusal.code == ErrorCode::NOT_CONTROLLER);
        let caller = match is_deposed {
            true => self.pass_to_successor(caller),
            false => Some(caller),
        };
        let Some(caller) = caller else { return };
        let (cx, replicas) = (&mut self.cx, &mut self.replicas);
        let next = match waiting {
            PendingState::CreateTopics(asked) => asked
                .on_controller_response(cx, replicas, id, response)
                .map(PendingState::NewLogs),
            PendingState::CreatePartitions(asked) => asked
                .on_controller_response(cx, replicas, id, response)
                .map(PendingState::NewLogs),
            PendingState::DeleteTopics(asked) => NextAction::respond(asked.on_controller_response(response)),
            PendingState::AlterConfigs(asked) => NextAction::respond(asked.on_controller_response(response)),
            PendingState::Acls(asked) => NextAction::Respond(asked.on_controller_response(response)),
            PendingState::Scram(asked) => NextAction::respond(asked.on_controller_response(response)),
            PendingState::Quotas(asked) => NextAction::respond(asked.on_controller_response(response)),
            PendingState::Token(asked) => NextAction::Respond(asked.on_controller_response(cx, response)),
            PendingState::ElectLeaders(asked) => NextAction::respond(asked.on_controller_response(response)),
            PendingState::AddVoter(asked) => NextAction::respond(asked.on_controller_response(response)),
            PendingState::RemoveVoter(asked) => NextAction::respond(asked.on_controller_response(response)),
            PendingState::UnregisterBroker(asked) => {
                NextAction::respond(asked.on_controller_response(response))
            }
            PendingState::UpdateFeatures(asked) => {
                NextAction::respond(asked.on_controller_response(response))
            }
            PendingState::Reassign(asked) => NextAction::respond(asked.on_controller_response(response)),
            other => NextAction::Wait(other),
        };
        self.apply_next(caller, next);
    }

    // ---- jobs

    pub(super) fn on_read(&mut self, id: RequestId, results: Vec<Result<FetchedBatches, ReadFailure>>) {
        if let Some((caller, fetch)) = self.requests.take_share_fetch(id) {
            let next = self.share(&caller).read_from_disk(fetch, results);
            self.apply_next(caller, next.map(PendingState::share_fetch));
        }
    }

    pub(super) fn on_damage_job(&mut self, done: DamageDone) {
        let DamageDone { key, result, faults } = done;
        match result {
            Done::Scrubbed(result) => self.replicas.on_scrubbed(&mut self.cx, key, result, faults),
            Done::PresenceChecked => self.replicas.on_read_faults(&mut self.cx, faults),
            Done::Repaired(result) => self.replicas.on_repair_step(&mut self.cx, key, result),
            Done::Refilled(result) => self.replicas.on_refill_written(&mut self.cx, key, result),
            Done::SpaceChecked(result) => self.replicas.on_space_checked(&mut self.cx, key, result),
            Done::RefillRemoved => {}
            Done::ReadForRepair(id, records) => {
                // No client needs these batches, and a probe must not close the log that it reads. So faults are left
                // to the scrubber.
                if let Some((caller, PendingState::RepairRead(lending))) = self.requests.waiting.remove(&id) {
                    self.respond(&caller, lending.read(records).into());
                }
            }
        }
    }

    pub(super) fn on_found_aborted(&mut self, done: FoundAborted) {
        if let Some((caller, fetch)) = self.requests.take_share_fetch(done.id) {
            let next = self.share(&caller).found_aborted(fetch, done.results);
            self.apply_next(caller, next.map(PendingState::share_fetch));
        }
    }

    /// Passes on the result of a job for a share group: the offsets that compaction has removed go to the waiting
    /// ShareFetch, and a scan goes to its window.
    pub(super) fn on_labels(&mut self, LabelsDone(done): LabelsDone) {
        match done {
            ShareJobDone::Gaps(id, gaps) => {
                if let Some((caller, fetch)) = self.requests.take_share_fetch(id) {
                    let next = self.share(&caller).found_gaps(fetch, gaps);
                    self.apply_next(caller, next.map(PendingState::share_fetch));
                }
            }
            ShareJobDone::Scanned(mut done) => {
                self.replicas
                    .on_read_faults(&mut self.cx, std::mem::take(&mut done.faults));
                self.shares.on_scanned(&mut self.cx, &self.replicas, *done);
            }
        }
    }

    pub(super) fn on_reported(&mut self, done: ReportDone) {
        if let Some((caller, _)) = self.requests.waiting.remove(&done.id) {
            let response = telemetry::pushed(&self.cx, &mut self.telemetry, &caller, done);
            self.respond(&caller, response.into());
        }
    }

    pub(super) fn on_looked_up(&mut self, done: LookUpDone) {
        if let Some((caller, fetch)) = self.requests.take_share_fetch(done.id) {
            let next = self.share(&caller).looked_up(fetch, done.results);
            return self.apply_next(caller, next.map(PendingState::share_fetch));
        }
        if let Some((caller, PendingState::ListOffsets(looking))) = self.requests.waiting.remove(&done.id) {
            self.respond(&caller, looking.looked_up(done.results).into());
        }
    }

    pub(super) fn on_measured(&mut self, id: RequestId, io_queue: IoQueueId, space: io::Result<Space>) {
        if let Some((caller, PendingState::DescribeLogDirs(measuring))) = self.requests.waiting.remove(&id) {
            let next = measuring.measured(&self.cx, &self.replicas, io_queue, space);
            self.apply_next(caller, next.map(PendingState::DescribeLogDirs));
        }
    }
}
