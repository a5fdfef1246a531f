//! How a request begins: it is authorized, waits for its logs to open, and is given to its handler.

use std::sync::Arc;

use klamm_consensus::MetadataImage;
use klamm_protocol::messages::init_producer_id::InitProducerIdRequest;
use klamm_protocol::{ErrorCode, Str};
use klamm_storage::LogKey;

use crate::api::liveness::BrokerLiveness;
use crate::api::next::NextAction;
use crate::api::{
    acls, add_voter, alter_configs, alter_replica_log_dirs, api_versions, broker_loggers, client_quotas,
    create_partitions, create_topics, delegation_tokens, delete_records, delete_topics, describe_cluster,
    describe_configs, describe_log_dirs, describe_producers, describe_topic_partitions, disabled_groups,
    elect_leaders, find_coordinator, list_config_resources, list_offsets, metadata, mirror_records,
    offset_for_leader_epoch, partition_reassignments, sasl, scram_credentials, share, telemetry,
    unregister_broker, update_features,
};
use crate::base::ids::Waiter;
use crate::codec::nodes::NodeRequest;
use crate::codec::{Inbound, Request, RequestContinuation, Response, ResumePosition};
use crate::connection::Caller;
use crate::control_plane::ControlPlane;
use crate::control_plane::requests::PendingState;
use crate::coordinator::group::GroupRequest;
use crate::coordinator::share::StateRpc;
use crate::coordinator::transaction::{TransactionRequest, no_producer_id};
use crate::event::{Effect, Event, ToQuorum};
use crate::gate::{self, Authorization, PendingAudit, ResponseFilter, quota};
use crate::job::Job;
use crate::job::health::HealthQuery;
use crate::metadata::brokers::BrokerList;
use crate::replica::OPEN_TIMEOUT_MS;
use crate::{CloseReason, RequestId, backup};

const LIST_GROUPS: i16 = 16;
const LIST_TRANSACTIONS: i16 = 66;

/// Waits for a coordinator's part of a list. The rest of the list begins at the coordinator partition `next`.
fn rest_from(next: Option<i32>, key: i16, request: Request) -> NextAction<PendingState> {
    let place = next.map(|coordinator_partition| ResumePosition {
        coordinator_partition,
        ..ResumePosition::default()
    });
    NextAction::Wait(PendingState::List(
        place.map(|place| Box::new((key, RequestContinuation { request, place }))),
    ))
}

impl ControlPlane {
    /// Handles a client's request.
    pub(super) fn on_request(&mut self, id: RequestId, mut inbound: Inbound) {
        let Some(connection) = self.connections.get(&id.connection).cloned() else {
            return;
        };
        // Each part of a response is authorized like a request of its own.
        let mut resumes = None;
        if let Request::Rest(rest) = inbound.request {
            (inbound.request, resumes) = (rest.request, Some(Box::new(rest.place)));
        }
        if self.should_disconnect(&connection.listener, &inbound.request) {
            return self.cx.push(Effect::Close(id.connection, CloseReason::Shutdown));
        }
        let key = inbound.header.api_key;
        let mut caller = Caller {
            resumes,
            ..Caller::new(id, inbound.header, inbound.cost.bytes, connection)
        };
        if let Some(sender) = caller.old_sender(key).filter(|_| caller.resumes.is_none()) {
            self.count_old_request(&sender);
        }
        quota::charge(&mut self.cx, &mut caller, &inbound.request, inbound.cost);
        if let Some(refusal) = disabled_groups::refusal(&self.cx, &inbound.request) {
            return self.respond(&caller, refusal);
        }
        if let Some(audited) = PendingAudit::new(&caller, &inbound.request) {
            self.requests
                .finishing
                .insert(id, vec![ResponseFilter::Audit(audited)]);
            self.requests.changing.insert(id);
        }
        let authorization = gate::check(&self.cx, &caller, inbound.request);
        let Some(request) = self.pass(&caller, authorization) else {
            return;
        };
        if let Some(refusal) = gate::standby::refusal(&self.cx, &caller, &request) {
            return self.respond(&caller, refusal);
        }
        let authorization = broker_loggers::alter(&mut self.cx, request);
        let Some(request) = self.pass(&caller, authorization) else {
            return;
        };
        let authorization = alter_configs::check_own(&self.cx, request);
        let Some(request) = self.pass(&caller, authorization) else {
            return;
        };
        if let Some((caller, request)) = self.check_keys(caller, request) {
            self.begin_checked(caller, request);
        }
    }

    /// Goes on with a request that has passed this broker's checks.
    pub(super) fn begin_checked(&mut self, caller: Caller, request: Request) {
        self.note_for_workarounds(&caller, &request);
        let Some((caller, request)) = self.forward(caller, request) else {
            return;
        };
        if let Some((caller, request)) = self.hold(caller, request) {
            self.begin_once_open(caller, request);
        }
    }

    /// Calls the handler of a request once the logs that it needs are open, and have synced what they have acknowledged.
    pub(super) fn begin_once_open(&mut self, caller: Caller, request: Request) {
        let id = caller.id;
        let logs = self.logs_of(&caller, &request);
        let waiter = Waiter::Request(id);
        let (cx, replicas) = (&mut self.cx, &mut self.replicas);
        let uses_high_watermark = matches!(request, Request::ListOffsets(_) | Request::DeleteRecords(_));
        if replicas.wait_until_open(cx, waiter.clone(), logs.iter().copied(), OPEN_TIMEOUT_MS)
            || (uses_high_watermark && replicas.wait_for_commit_syncs(cx, waiter, &logs))
        {
            let waiting = PendingState::Logs(Box::new(request));
            self.requests.waiting.insert(id, (caller, waiting));
            return;
        }
        self.begin(caller, request);
    }

    /// Returns the request if it is authorized. Otherwise sends an error response, or closes the connection.
    pub(super) fn pass(&mut self, caller: &Caller, authorization: Authorization) -> Option<Request> {
        match authorization {
            Authorization::Allow(request) => return Some(request),
            Authorization::Filter(request, finish) => {
                self.requests.finishing.entry(caller.id).or_default().push(finish);
                return Some(request);
            }
            Authorization::Deny(response) => self.respond(caller, *response),
            Authorization::Disconnect(reason) => self.cx.push(Effect::Close(caller.id.connection, reason)),
        }
        None
    }

    /// The logs that have to be open before the handler is called.
    fn logs_of(&self, caller: &Caller, request: &Request) -> Vec<LogKey> {
        let mut keys = Vec::new();
        let mut add = |name: &Str, partitions: &mut dyn Iterator<Item = i32>| {
            if let Some(topic_id) = self.cx.image.topic_by_name(name).map(|topic| topic.id) {
                keys.extend(partitions.map(|partition| LogKey { topic_id, partition }));
            }
        };
        match request {
            Request::ListOffsets(request) => request.topics.iter().for_each(|topic| {
                let partitions = topic.partitions.iter();
                add(&topic.name, &mut partitions.map(|asked| asked.partition_index));
            }),
            Request::DeleteRecords(request) => request.topics.iter().for_each(|topic| {
                let partitions = topic.partitions.iter();
                add(&topic.name, &mut partitions.map(|asked| asked.partition_index));
            }),
            Request::OffsetForLeaderEpoch(request) => request.topics.iter().for_each(|topic| {
                let partitions = topic.partitions.iter();
                add(&topic.topic, &mut partitions.map(|asked| asked.partition));
            }),
            Request::DescribeProducers(request) => request.topics.iter().for_each(|topic| {
                add(&topic.name, &mut topic.partition_indexes.iter().copied());
            }),
            Request::MirrorRecords(call) => keys.push(LogKey {
                topic_id: call.topic_id,
                partition: call.partition,
            }),
            Request::DescribeLogDirs(request) => {
                keys = describe_log_dirs::logs(&self.cx, &self.replicas, caller, request);
            }
            _ => keys.extend(self.new_coordinator_log(request)),
        }
        keys
    }

    /// Calls the handler of a request.
    pub(super) fn begin(&mut self, mut caller: Caller, mut request: Request) {
        if let Some(finish) = quota::limit_changes(&mut self.cx, &caller, &mut request) {
            self.requests.finishing.entry(caller.id).or_default().push(finish);
        }
        let serves =
            matches!(request, Request::Backup(_)) && self.is_registered() && !self.registration.is_stopping;
        let (cx, version) = (&mut self.cx, caller.version);
        let (replicas, id) = (&mut self.replicas, caller.id);
        let next: NextAction<PendingState> = match request {
            Request::Produce(_) | Request::Fetch(_) => unreachable!("shards take these"),
            Request::ListOffsets(request) => {
                list_offsets::begin(cx, replicas, &caller, request).map(PendingState::ListOffsets)
            }
            Request::Metadata(request) => {
                let liveness = BrokerLiveness::new(cx, replicas, &self.unreachable, &caller.connection);
                let (software, _) = self.old_clients.software(id.connection);
                let listed = BrokerList::new(cx, &self.unreachable, &caller.connection, software);
                let (response, rest) = metadata::respond(cx, &liveness, listed, &caller, request);
                return self.respond_in_part(
                    &caller,
                    response.into(),
                    rest.map(|rest| (metadata::KEY, rest)),
                );
            }
            Request::FindCoordinator(request) => {
                NextAction::respond(find_coordinator::respond(cx, &caller, request))
            }
            Request::ApiVersions(request) => {
                // Through a tunnel, this broker responds for all brokers.
                let (image, node_id) = match cx.config.cluster.is_tunnelled(&caller.connection) {
                    true => (&cx.image, request.node_id),
                    false => (&cx.image, cx.config.node_id),
                };
                let response = api_versions::respond(&request, version, image, node_id, false);
                if response.error_code == ErrorCode::NONE {
                    let (name, software_version) =
                        (&request.client_software_name, &request.client_software_version);
                    self.old_clients.introduce(id.connection, name, software_version);
                }
                NextAction::respond(response)
            }
            Request::UnsupportedApiVersions => NextAction::respond(api_versions::unsupported()),
            Request::SaslHandshake(_) => NextAction::respond(sasl::no_handshake()),
            Request::SaslAuthenticate(_) => NextAction::respond(sasl::no_authentication()),
            Request::CreateTopics(request) => {
                create_topics::begin(cx, id, request).map(PendingState::CreateTopics)
            }
            Request::DeleteTopics(request) => {
                delete_topics::begin(cx, &caller, request).map(PendingState::DeleteTopics)
            }
            Request::CreatePartitions(request) => {
                create_partitions::begin(cx, id, request).map(PendingState::CreatePartitions)
            }
            Request::DeleteRecords(request) => {
                delete_records::begin(cx, replicas, id, request).map(PendingState::DeleteRecords)
            }
            Request::OffsetForLeaderEpoch(request) => {
                NextAction::respond(offset_for_leader_epoch::respond(cx, replicas, request))
            }
            Request::DescribeAcls(request) => {
                let is_off = acls::is_off(cx);
                self.list(id, move |image| acls::describe(image, is_off, request))
            }
            Request::CreateAcls(request) => acls::create(cx, id, &request).map(PendingState::Acls),
            Request::DeleteAcls(request) => acls::delete(cx, id, &request).map(PendingState::Acls),
            Request::CreateDelegationToken(request) => {
                delegation_tokens::create(cx, &caller, &request).map(PendingState::Token)
            }
            Request::RenewDelegationToken(request) => {
                delegation_tokens::renew(cx, &caller, &request).map(PendingState::Token)
            }
            Request::ExpireDelegationToken(request) => {
                delegation_tokens::expire(cx, &caller, &request).map(PendingState::Token)
            }
            Request::DescribeDelegationToken(request) => {
                NextAction::respond(delegation_tokens::describe(cx, &caller, request))
            }
            Request::DescribeConfigs(request) => match HealthQuery::of(&request) {
                Some(query) => {
                    cx.job(Job::Health(id, query));
                    NextAction::Wait(PendingState::List(None))
                }
                None => NextAction::respond(describe_configs::respond(
                    cx,
                    replicas,
                    &mut self.shares,
                    version,
                    request,
                )),
            },
            Request::AlterConfigs(request) => {
                alter_configs::replace(cx, id, request).map(PendingState::AlterConfigs)
            }
            Request::IncrementalAlterConfigs(request) => {
                alter_configs::edit(cx, id, request).map(PendingState::AlterConfigs)
            }
            Request::AlterReplicaLogDirs(request) => {
                NextAction::respond(alter_replica_log_dirs::respond(cx, replicas, request))
            }
            Request::DescribeLogDirs(request) => {
                match describe_log_dirs::begin(cx, replicas, &mut caller, request) {
                    Ok(next) => next.map(PendingState::DescribeLogDirs),
                    Err(rest) => {
                        let nothing = Response::DescribeLogDirs(Default::default());
                        return self.respond_in_part(&caller, nothing, Some((describe_log_dirs::KEY, *rest)));
                    }
                }
            }
            Request::ElectLeaders(request) => {
                elect_leaders::begin(cx, id, version, request).map(PendingState::ElectLeaders)
            }
            Request::AddRaftVoter(request) => add_voter::begin(cx, id, &request).map(PendingState::AddVoter),
            Request::UnregisterBroker(request) => {
                unregister_broker::begin(cx, id, &request).map(PendingState::UnregisterBroker)
            }
            Request::UpdateFeatures(request) => {
                update_features::begin(cx, id, request).map(PendingState::UpdateFeatures)
            }
            Request::RemoveRaftVoter(request) => {
                cx.pass(Event::ToQuorum(ToQuorum::Describe(id)));
                NextAction::Wait(PendingState::VoterStates(request))
            }
            Request::AlterPartitionReassignments(request) => {
                partition_reassignments::alter(cx, id, request).map(PendingState::Reassign)
            }
            Request::ListPartitionReassignments(request) => {
                self.list(id, |image| partition_reassignments::list(image, request))
            }
            Request::DescribeClientQuotas(request) => {
                self.list(id, move |image| client_quotas::describe(image, &request))
            }
            Request::AlterClientQuotas(request) => {
                client_quotas::alter(cx, id, request).map(PendingState::Quotas)
            }
            Request::DescribeUserScramCredentials(request) => {
                self.list(id, |image| scram_credentials::describe(image, request))
            }
            Request::AlterUserScramCredentials(request) => {
                let is_of_node =
                    caller.connection.identity.is_ourselves() && caller.connection.listener.is_empty();
                scram_credentials::alter(cx, id, is_of_node, request).map(PendingState::Scram)
            }
            Request::DescribeQuorum(request) => {
                cx.pass(Event::ToQuorum(ToQuorum::Describe(id)));
                NextAction::Wait(PendingState::Quorum(request))
            }
            Request::DescribeCluster(request) => {
                let (clients, connection) = (&self.old_clients, &caller.connection);
                let (software, _) = clients.software(id.connection);
                NextAction::respond(describe_cluster::respond(
                    cx,
                    self.controller.active(),
                    BrokerList::new(cx, &self.unreachable, connection, software),
                    clients,
                    connection,
                    &request,
                ))
            }
            Request::DescribeProducers(request) => {
                NextAction::respond(describe_producers::respond(cx, replicas, request))
            }
            Request::GetTelemetrySubscriptions(request) => {
                let (reports, clients) = (&mut self.telemetry, &self.old_clients);
                NextAction::respond(telemetry::subscribe(cx, reports, clients, &caller, &request))
            }
            Request::PushTelemetry(request) => {
                let (reports, clients) = (&mut self.telemetry, &self.old_clients);
                telemetry::push(cx, reports, clients, &caller, request).map(|()| PendingState::Report)
            }
            Request::ListConfigResources(request) => self.list(id, move |image| {
                list_config_resources::respond(image, version, request)
            }),
            Request::DescribeTopicPartitions(request) => {
                let liveness = BrokerLiveness::new(cx, replicas, &self.unreachable, &caller.connection);
                NextAction::respond(describe_topic_partitions::respond(cx, &liveness, &request))
            }
            Request::OffsetCommit(request) => {
                self.submit_to_groups(&caller, GroupRequest::OffsetCommit(request))
            }
            Request::OffsetFetch(request) => {
                self.submit_to_groups(&caller, GroupRequest::OffsetFetch(request))
            }
            Request::JoinGroup(request) => self.submit_to_groups(&caller, GroupRequest::JoinGroup(request)),
            Request::Heartbeat(request) => self.submit_to_groups(&caller, GroupRequest::Heartbeat(request)),
            Request::LeaveGroup(request) => self.submit_to_groups(&caller, GroupRequest::LeaveGroup(request)),
            Request::SyncGroup(request) => self.submit_to_groups(&caller, GroupRequest::SyncGroup(request)),
            Request::DescribeGroups(request) => {
                self.submit_to_groups(&caller, GroupRequest::DescribeGroups(request))
            }
            Request::ListGroups(request) => {
                let next = self.coordinators.list_groups(cx, &caller, &request);
                rest_from(next, LIST_GROUPS, Request::ListGroups(request))
            }
            Request::DeleteGroups(request) => {
                self.submit_to_groups(&caller, GroupRequest::DeleteGroups(request))
            }
            Request::ConsumerGroupHeartbeat(request) => {
                self.submit_to_groups(&caller, GroupRequest::ConsumerGroupHeartbeat(request))
            }
            Request::ConsumerGroupDescribe(request) => {
                self.submit_to_groups(&caller, GroupRequest::ConsumerGroupDescribe(request))
            }
            Request::OffsetDelete(request) => {
                self.submit_to_groups(&caller, GroupRequest::OffsetDelete(request))
            }
            Request::ShareGroupHeartbeat(request) => {
                self.submit_to_groups(&caller, GroupRequest::ShareGroupHeartbeat(request))
            }
            Request::StreamsGroupHeartbeat(request) => {
                self.submit_to_groups(&caller, GroupRequest::StreamsGroupHeartbeat(request))
            }
            Request::StreamsGroupDescribe(request) => {
                self.submit_to_groups(&caller, GroupRequest::StreamsGroupDescribe(request))
            }
            Request::ShareGroupDescribe(request) => {
                self.submit_to_groups(&caller, GroupRequest::ShareGroupDescribe(request))
            }
            Request::DescribeShareGroupOffsets(request) => {
                self.submit_to_groups(&caller, GroupRequest::DescribeShareGroupOffsets(request))
            }
            Request::AlterShareGroupOffsets(request) => {
                self.submit_to_groups(&caller, GroupRequest::AlterShareGroupOffsets(request))
            }
            Request::DeleteShareGroupOffsets(request) => {
                self.submit_to_groups(&caller, GroupRequest::DeleteShareGroupOffsets(request))
            }
            Request::ShareFetch(request) => self.share(&caller).fetch(request).map(PendingState::share_fetch),
            Request::ShareAcknowledge(request) => {
                let next = self.share(&caller).acknowledge(request);
                next.map(PendingState::share_acknowledge)
            }
            Request::InitializeShareGroupState(request) => {
                self.submit_to_share_coordinator(&caller, StateRpc::Initialize(request))
            }
            Request::ReadShareGroupState(request) => {
                self.submit_to_share_coordinator(&caller, StateRpc::Read(request))
            }
            Request::WriteShareGroupState(request) => {
                self.submit_to_share_coordinator(&caller, StateRpc::Write(request))
            }
            Request::DeleteShareGroupState(request) => {
                self.submit_to_share_coordinator(&caller, StateRpc::Delete(request))
            }
            Request::ReadShareGroupStateSummary(request) => {
                self.submit_to_share_coordinator(&caller, StateRpc::Summary(request))
            }
            Request::InitProducerId(request) => self.init_producer_id(&caller, request),
            Request::EndTxn(request) => {
                self.submit_to_transactions(&caller, TransactionRequest::EndTxn(request))
            }
            Request::DescribeTransactions(request) => {
                self.submit_to_transactions(&caller, TransactionRequest::Describe(request))
            }
            Request::ListTransactions(request) => {
                let next = self.coordinators.list_transactions(cx, &caller, request.clone());
                rest_from(next, LIST_TRANSACTIONS, Request::ListTransactions(request))
            }
            Request::AddPartitionsToTxn(request) => {
                self.coordinators.add_partitions(cx, &caller, request);
                NextAction::Wait(PendingState::Coordinator)
            }
            Request::AddOffsetsToTxn(request) => {
                self.coordinators.add_offsets(cx, &caller, request);
                NextAction::Wait(PendingState::Coordinator)
            }
            Request::TxnOffsetCommit(request) => {
                self.coordinators.commit_offsets(cx, replicas, &caller, request);
                NextAction::Wait(PendingState::Coordinator)
            }
            Request::WriteTxnMarkers(request) => {
                self.coordinators.write_markers(cx, replicas, id, request);
                NextAction::Wait(PendingState::Coordinator)
            }
            Request::MirrorRecords(call) => {
                mirror_records::begin(cx, replicas, &caller, call).map(PendingState::Mirror)
            }
            Request::Backup(request) if backup::is_link_step(&request) => {
                let cuts = (&mut self.link_cuts, serves);
                NextAction::respond(backup::respond_to_link(cx, replicas, cuts, &caller, &request))
            }
            Request::Backup(request) => NextAction::respond(backup::respond(
                cx,
                replicas,
                self.backups.as_deref_mut(),
                &request,
            )),
            Request::Rest(_) => unreachable!("a rest is unpacked when it arrives"),
            Request::Node(request) => match *request {
                NodeRequest::Forward(request) => self.begin_forwarded(&caller, request),
                _ => unreachable!("the quorum handles the other requests of nodes"),
            },
        };
        self.apply_next(caller, next);
    }

    /// Builds the response in a job: the current metadata may be too large to scan in one event.
    fn list<R: Into<Response>>(
        &mut self,
        id: RequestId,
        make: impl FnOnce(&MetadataImage) -> R + Send + 'static,
    ) -> NextAction<PendingState> {
        let image = Arc::clone(&self.cx.image);
        self.cx.job(Job::List(id, Box::new(move || make(&image).into())));
        NextAction::Wait(PendingState::List(None))
    }

    fn submit_to_groups(&mut self, caller: &Caller, request: GroupRequest) -> NextAction<PendingState> {
        self.coordinators
            .submit_group_request(&mut self.cx, &mut self.replicas, caller, request);
        NextAction::Wait(PendingState::Coordinator)
    }

    fn submit_to_share_coordinator(
        &mut self,
        caller: &Caller,
        request: StateRpc,
    ) -> NextAction<PendingState> {
        let (cx, replicas) = (&mut self.cx, &mut self.replicas);
        self.coordinators
            .serve_share_states(cx, replicas, caller.id, request);
        NextAction::Wait(PendingState::Coordinator)
    }

    pub(super) fn share<'a>(&'a mut self, caller: &'a Caller) -> share::Handler<'a> {
        share::Handler {
            cx: &mut self.cx,
            replicas: &mut self.replicas,
            shares: &mut self.shares,
            caller,
        }
    }

    fn submit_to_transactions(
        &mut self,
        caller: &Caller,
        request: TransactionRequest,
    ) -> NextAction<PendingState> {
        self.coordinators
            .submit_transaction_request(&mut self.cx, caller, request);
        NextAction::Wait(PendingState::Coordinator)
    }

    /// InitProducerId (key 22). The transaction coordinator handles requests with a transactional id. Without one, the
    /// response is a new producer id.
    fn init_producer_id(
        &mut self,
        caller: &Caller,
        request: InitProducerIdRequest,
    ) -> NextAction<PendingState> {
        if (request.producer_id == -1) != (request.producer_epoch == -1) {
            return NextAction::respond(no_producer_id(ErrorCode::INVALID_REQUEST));
        }
        if request.transactional_id.is_some() {
            return self.submit_to_transactions(caller, TransactionRequest::InitProducerId(request));
        }
        if self.should_send_producer_away(caller) {
            return NextAction::Close(CloseReason::Shutdown);
        }
        self.coordinators.assign_producer_id(&mut self.cx, caller.id);
        NextAction::Wait(PendingState::Coordinator)
    }
}
