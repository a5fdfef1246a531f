//! The broker's coordinators: for groups, for transactions, and for the state of share groups.
//!
//! [`group`], [`transaction`] and [`share`] are pure state machines that know neither the log nor connections nor
//! clocks. Each has a *coordinator partition* for each partition of its internal topic that this broker leads.
//! [`Coordinators`] runs all three in the same way (`partitions`): it loads them from their topics and appends their
//! records (`host`), passes them requests (`groups`, `transactions`, `share_states`), and writes transaction markers to
//! partitions (`markers`). Responses leave as notifications. It knows a connection only by its id, to throttle one that
//! makes groups write too much (`group_writes`).
//!
//! Invariant: a coordinator partition changes its state as soon as it produces a record, but no response shows the
//! change before the record is committed. If the append fails, the coordinator partition is dropped and loaded again
//! from the log.

mod announcements;
mod encoding;
mod epoch_ends;
mod gather;
pub(crate) mod group;
mod group_writes;
mod groups;
mod hanging;
mod host;
mod log_ends;
mod markers;
mod outbox;
mod outcome_checks;
mod partitions;
mod producer_ids;
mod remote;
mod request_batches;
pub(crate) mod share;
mod share_states;
mod torn;
pub(crate) mod transaction;
mod transactions;

use std::collections::BTreeSet;

use announcements::BatchAnnouncements;
use epoch_ends::EpochEndLookups;
use group::{GroupProgress, GroupRequest};
use group_writes::GroupWrites;
use groups::GroupHost;
use host::AnyHost;
use klamm_client::connection::ConnectionError;
use klamm_consensus::{MetadataDelta, ProducerIdBlock, Topic};
use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_protocol::messages::add_offsets_to_txn::AddOffsetsToTxnRequest;
use klamm_protocol::messages::add_partitions_to_txn::AddPartitionsToTxnRequest;
use klamm_protocol::messages::list_groups::ListGroupsRequest;
use klamm_protocol::messages::list_transactions::ListTransactionsRequest;
use klamm_protocol::messages::txn_offset_commit::TxnOffsetCommitRequest;
use klamm_protocol::messages::write_txn_markers::WriteTxnMarkersRequest;
use klamm_protocol::record::Batch;
use klamm_protocol::{ErrorCode, Str};
use klamm_storage::{FetchedBatches, LogKey, ProducerState};
use log_ends::{CommitRequest, LogEndLookups};
use markers::MarkerDeliveries;
use outcome_checks::OutcomeChecks;
use share::unsynced::{HeldStateWrites, StateRequestBatch};
use share::{StateKey, StateRequest, StateResponse, StateRpc};
use share_states::{ShareStateRouter, StateRequester};
use torn::TornTransactions;
pub(crate) use transaction::OpenTransactions;
use transaction::{TransactionRequest, TxnPartitionsRequest};
use transactions::TransactionHost;

use crate::base::deadlines::earliest;
use crate::config::BrokerConfig;
use crate::connection::Caller;
use crate::context::{Context, Notification};
use crate::job::{MatchDone, ReadFailure};
use crate::peers::{ConnectionPool, PeerResponse, PooledConnection};
use crate::replica::Replicas;
use crate::state_memory::{MemoryLedger, StateUsage};
use crate::{ConnectionId, IoQueueId, RequestId};

/// The coordinators of this broker. Their responses come as [`Notification::Response`].
pub(crate) struct Coordinators {
    groups: GroupHost,
    transactions: TransactionHost,
    deliveries: MarkerDeliveries,
    states: ShareStateRouter,
    /// Transactions that were open when the logs of these partitions were opened. See [`hanging`].
    open_at_load: Vec<(LogKey, Vec<ProducerState>)>,
    outcome_checks: OutcomeChecks,
    torn: TornTransactions,
    epoch_ends: EpochEndLookups,
    log_ends: LogEndLookups,
    held_states: HeldStateWrites,
    announcements: BatchAnnouncements,
    group_writes: GroupWrites,
}

impl Coordinators {
    /// Creates the coordinators, with no partition loaded. `seed` seeds the generator of member ids.
    pub(crate) fn new(config: &BrokerConfig, memory: &MemoryLedger, seed: u64) -> Coordinators {
        Coordinators {
            groups: GroupHost::from_config(config, memory, seed),
            transactions: TransactionHost::new(config, memory),
            deliveries: MarkerDeliveries::default(),
            states: ShareStateRouter::new(config.into()),
            open_at_load: Vec::new(),
            outcome_checks: OutcomeChecks::default(),
            torn: TornTransactions::default(),
            epoch_ends: EpochEndLookups::default(),
            log_ends: LogEndLookups::default(),
            held_states: HeldStateWrites::default(),
            announcements: BatchAnnouncements::default(),
            group_writes: GroupWrites::default(),
        }
    }

    /// The memory of groups and transactions.
    pub(crate) fn state_usage(&self) -> Vec<StateUsage> {
        [
            self.groups.coordinator().state_usage(),
            self.transactions.host.coordinator().state_usage(),
        ]
        .concat()
    }

    pub(crate) fn transaction_coordinator(&self) -> &transaction::TransactionCoordinator {
        self.transactions.host.coordinator()
    }

    /// Forgets some idle transactional ids, if they exceed the memory that they can have.
    pub(crate) fn evict_transactional_ids(&mut self, cx: &Context) {
        if self.transaction_coordinator().needs_eviction() {
            self.transactions.host.coordinator_mut().evict_ids(cx.now);
        }
    }

    pub(crate) fn disconnect(&mut self, connection: ConnectionId) {
        self.transactions.host.coordinator_mut().disconnect(connection);
    }

    fn hosts(&self) -> [&AnyHost; 3] {
        [&self.groups, &self.transactions.host, &self.states.host]
    }

    fn hosts_mut(&mut self) -> [&mut AnyHost; 3] {
        [
            &mut self.groups,
            &mut self.transactions.host,
            &mut self.states.host,
        ]
    }

    /// The host of the coordinator whose internal topic has this partition.
    fn host_of(&mut self, key: LogKey) -> Option<&mut AnyHost> {
        self.hosts_mut().into_iter().find(|host| host.owns(key))
    }

    // ---- requests

    pub(crate) fn submit_group_request(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        caller: &Caller,
        request: GroupRequest,
    ) {
        self.group_writes.note(caller, &request);
        self.announcements.note(cx, &self.groups, caller, &request);
        match request {
            GroupRequest::OffsetFetch(fetch) => {
                self.epoch_ends
                    .submit(cx, replicas, &mut self.groups, caller, fetch)
            }
            GroupRequest::OffsetCommit(commit) => {
                self.submit_commit(cx, replicas, caller, CommitRequest::Plain(commit))
            }
            request => self.groups.submit(cx, replicas, caller, request),
        }
    }

    /// Passes a commit on, once it is known whether its offsets are ahead of their logs.
    fn submit_commit(
        &mut self,
        cx: &mut Context,
        replicas: &Replicas,
        caller: &Caller,
        request: CommitRequest,
    ) {
        if let Some(request) = self
            .log_ends
            .admit(cx, replicas, &mut self.groups, caller, request)
        {
            self.commit(cx, replicas, caller, request);
        }
    }

    fn resume_commits(&mut self, cx: &mut Context, replicas: &Replicas) {
        for waiting in self.log_ends.take_ready(cx.now.elapsed_ms) {
            self.commit(cx, replicas, &waiting.caller, waiting.request);
        }
    }

    fn commit(&mut self, cx: &mut Context, replicas: &Replicas, caller: &Caller, request: CommitRequest) {
        let groups = &mut self.groups;
        match request {
            CommitRequest::Plain(request) => {
                groups.submit(cx, replicas, caller, GroupRequest::OffsetCommit(request))
            }
            CommitRequest::Transactional(request) => {
                (self.transactions).commit_offsets(cx, replicas, groups, caller, request)
            }
        }
    }

    pub(crate) fn submit_transaction_request(
        &mut self,
        cx: &mut Context,
        caller: &Caller,
        request: TransactionRequest,
    ) {
        self.transactions.submit(cx, caller, request);
    }

    /// Handles ListGroups (key 16), or one part of it. Returns the coordinator partition at which the next part begins.
    pub(crate) fn list_groups(
        &mut self,
        cx: &Context,
        caller: &Caller,
        request: &ListGroupsRequest,
    ) -> Option<i32> {
        self.groups.coordinator_mut().list_part(cx.now, caller, request)
    }

    /// Handles ListTransactions (key 66), or one part of it. Returns the coordinator partition at which the next part
    /// begins.
    pub(crate) fn list_transactions(
        &mut self,
        cx: &mut Context,
        caller: &Caller,
        request: ListTransactionsRequest,
    ) -> Option<i32> {
        let from = caller.resumes.as_ref().map(|cursor| cursor.coordinator_partition);
        let (partitions, next) = self.transactions.host.coordinator().next_list_range(from);
        self.submit_transaction_request(cx, caller, TransactionRequest::List(request, partitions));
        next
    }

    /// AddPartitionsToTxn (key 24).
    pub(crate) fn add_partitions(
        &mut self,
        cx: &mut Context,
        caller: &Caller,
        request: AddPartitionsToTxnRequest,
    ) {
        self.transactions.add_partitions(cx, caller, request);
    }

    /// AddOffsetsToTxn (key 25).
    pub(crate) fn add_offsets(&mut self, cx: &mut Context, caller: &Caller, request: AddOffsetsToTxnRequest) {
        self.transactions.add_offsets(cx, &self.groups, caller, request);
    }

    /// TxnOffsetCommit (key 28).
    pub(crate) fn commit_offsets(
        &mut self,
        cx: &mut Context,
        replicas: &Replicas,
        caller: &Caller,
        request: TxnOffsetCommitRequest,
    ) {
        self.submit_commit(cx, replicas, caller, CommitRequest::Transactional(request));
    }

    /// WriteTxnMarkers (key 27).
    pub(crate) fn write_markers(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        id: RequestId,
        request: WriteTxnMarkersRequest,
    ) {
        let groups = &mut self.groups;
        self.deliveries.on_request(cx, replicas, groups, id, request);
    }

    /// InitProducerId (key 22) without a transactional id.
    pub(crate) fn assign_producer_id(&mut self, cx: &mut Context, id: RequestId) {
        self.transactions.assign_producer_id(cx, id);
    }

    /// Whether a producer id can be assigned without the controller.
    pub(crate) fn has_producer_id(&self) -> bool {
        self.transactions.has_producer_id()
    }

    /// Checks whether the partitions of a Produce are in its transaction, or adds them. The result comes as
    /// [`Notification::TransactionVerified`].
    pub(crate) fn add_to_transaction(
        &mut self,
        cx: &mut Context,
        produce: Vec<RequestId>,
        request: TxnPartitionsRequest,
    ) {
        self.transactions.add_to_transaction(cx, produce, request);
    }

    /// Sends a request of a partition's leader to the share coordinator. [`take_share_states`](Self::take_share_states)
    /// returns the response later.
    pub(crate) fn submit_share_state_request(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        number: u64,
        state: (StateKey, StateRequest),
    ) {
        let batch = StateRequestBatch {
            requester: StateRequester::Leader(number),
            states: vec![state],
        };
        self.submit_states_once_synced(cx, replicas, batch);
    }

    /// Sends requests to the share coordinator. If they cover unsynced records, they are held until
    /// `on_share_records_synced`.
    fn submit_states_once_synced(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        batch: StateRequestBatch,
    ) {
        if let Some(batch) = self.held_states.admit(cx, replicas, batch) {
            self.states.submit(cx, replicas, batch.requester, batch.states);
        }
    }

    /// Sends the held batch with this number to the share coordinator, now that the records that it covers are synced.
    /// If the sync has failed, its requests fail.
    pub(crate) fn on_share_records_synced(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        number: u64,
        is_synced: bool,
    ) {
        let Some(StateRequestBatch { requester, states }) = self.held_states.take(number) else {
            return;
        };
        match is_synced {
            true => self.states.submit(cx, replicas, requester, states),
            false => self
                .states
                .fail(cx, requester, states, ErrorCode::NOT_LEADER_OR_FOLLOWER),
        }
    }

    /// Takes the share coordinator's responses for leaders, by the numbers of their requests.
    pub(crate) fn take_share_states(&mut self) -> Vec<(u64, StateResponse)> {
        self.states.take_for_leaders()
    }

    /// Handles requests of other brokers to the share coordinator (keys 83 to 87).
    pub(crate) fn serve_share_states(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        id: RequestId,
        request: StateRpc,
    ) {
        self.states.serve(cx, replicas, id, request);
    }

    // ---- events from other modules

    /// Applies a metadata delta. The context already has the image after it.
    pub(crate) fn apply_metadata(&mut self, cx: &mut Context, replicas: &Replicas, delta: &MetadataDelta) {
        let grown = delta
            .changed_topics()
            .filter(|(before, after)| before.partitions.len() != after.partitions.len());
        let grown = grown.map(|(_, topic)| topic);
        let different = delta.created_topics().chain(delta.deleted_topics()).chain(grown);
        self.groups
            .coordinator_mut()
            .topics_changed(different.map(|topic| &topic.name));
        let names: BTreeSet<Str> = delta.deleted_topics().map(|topic| topic.name.clone()).collect();
        if !names.is_empty() {
            self.groups.coordinator_mut().topics_deleted(cx.now, &names);
            let gone: BTreeSet<TopicId> = delta.deleted_topics().map(|topic| topic.id).collect();
            self.states.host.coordinator_mut().topics_deleted(cx.now, &gone);
            for host in self.hosts_mut() {
                host.on_topics_deleted(&names);
            }
        }
        let changed = delta.changed_topics().map(|(_, topic)| topic);
        for topic in delta.created_topics().chain(changed) {
            self.on_topic_exists(cx, replicas, topic);
        }
    }

    /// Handles a metadata delta after the replicas have applied it.
    pub(crate) fn on_replicas_changed(&mut self, cx: &Context, replicas: &Replicas, delta: &MetadataDelta) {
        self.groups.waive_proofs(cx, replicas, delta);
    }

    /// Handles a topic that was created, or may have more partitions than before.
    pub(crate) fn on_topic_exists(&mut self, cx: &mut Context, replicas: &Replicas, topic: &Topic) {
        for host in self.hosts_mut() {
            host.on_topic_exists(cx, replicas, topic);
        }
    }

    /// Handles this broker's election as the leader of a partition. The log may not be open yet.
    pub(crate) fn on_leads(&mut self, cx: &mut Context, replicas: &mut Replicas, key: LogKey) {
        if let Some(host) = self.host_of(key) {
            replicas.queue_for_broker(key);
            host.load(cx, replicas, key);
        }
        self.find_hanging(cx, replicas, key);
        self.torn.on_leads(cx, replicas, key);
    }

    /// Unloads the coordinator partition of a log that this broker no longer serves.
    pub(crate) fn on_resigned(&mut self, cx: &Context, key: LogKey) {
        // If the only replica has failed, no other broker will finish the deliveries.
        let topic = cx.image.topic(key.topic_id);
        let state = topic.and_then(|topic| topic.partitions.get(usize::try_from(key.partition).ok()?));
        let has_successor = state.is_some_and(|state| state.replicas != [cx.broker()]);
        if self.transactions.host.owns(key) && has_successor {
            let coordinator = self.transactions.host.coordinator();
            self.deliveries
                .cancel(|id| coordinator.partition_of(id) == key.partition);
        }
        self.unload(key);
    }

    fn unload(&mut self, key: LogKey) {
        if let Some(host) = self.host_of(key) {
            host.unload(key.partition);
        }
    }

    /// Handles an advance of a partition's high watermark.
    pub(crate) fn on_committed(
        &mut self,
        cx: &mut Context,
        replicas: &Replicas,
        key: LogKey,
        high_watermark: i64,
    ) {
        if let Some(host) = self.host_of(key) {
            host.on_committed(cx, replicas, key, high_watermark);
        }
    }

    /// Reloads a coordinator partition after failed appends, because its state may differ from the log.
    pub(crate) fn on_lost(&mut self, cx: &mut Context, replicas: &Replicas, key: LogKey) {
        if let Some(host) = self.host_of(key) {
            host.reload(cx, replicas, key);
        }
    }

    fn partitions_in_dir(&self, replicas: &Replicas, io_queue: IoQueueId) -> Vec<LogKey> {
        self.hosts()
            .map(|host| host.partitions_in_dir(replicas, io_queue))
            .concat()
    }

    /// Unloads the coordinator partitions in a log directory that is full.
    pub(crate) fn on_dir_full(&mut self, replicas: &Replicas, io_queue: IoQueueId) {
        for key in self.partitions_in_dir(replicas, io_queue) {
            self.unload(key);
        }
    }

    /// Loads the coordinator partitions in a log directory that has space again.
    pub(crate) fn on_dir_has_space(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        io_queue: IoQueueId,
    ) {
        for key in self.partitions_in_dir(replicas, io_queue) {
            self.on_leads(cx, replicas, key);
        }
    }

    /// Handles the records that a job has read for a coordinator partition that is loading.
    pub(crate) fn on_read(
        &mut self,
        cx: &mut Context,
        replicas: &Replicas,
        (key, load): (LogKey, u64),
        result: Option<Result<FetchedBatches, ReadFailure>>,
    ) {
        if let Some(host) = self.host_of(key) {
            host.on_read(cx, replicas, key, load, result);
        }
    }

    /// A job has matched the topic names for a [`Notification::TopicSearch`].
    pub(crate) fn on_matched(&mut self, cx: &Context, done: MatchDone) {
        let groups = self.groups.coordinator_mut();
        groups.matched(cx.now, &done.group, done.since_ms, done.found);
    }

    /// A topic of a [`Notification::TopicsNeeded`] is not created. `group` is set if the refusal concerns only that
    /// group's client.
    pub(crate) fn on_topic_refused(&mut self, cx: &Context, group: Option<Str>, topic: Str, reason: String) {
        self.groups
            .coordinator_mut()
            .topic_refused(cx.now, group, topic, reason);
    }

    /// Sends the response to an announcement that has waited for a sync. Without the sync, the client has to retry.
    pub(crate) fn on_announcement_synced(&mut self, cx: &mut Context, id: RequestId, is_synced: bool) {
        if let Some(mut response) = self.announcements.take(id) {
            if !is_synced {
                response.refuse(ErrorCode::NOT_COORDINATOR);
            }
            cx.notify(Notification::Response(id, Box::new(response.into())));
        }
    }

    /// Handles a marker that is committed or has failed.
    pub(crate) fn on_marker(&mut self, cx: &mut Context, number: u64, code: ErrorCode) {
        self.deliveries.on_marker(cx, number, code);
    }

    /// Handles another broker's response to a batch of requests, or the failure to reach it.
    pub(crate) fn on_batch_response(
        &mut self,
        cx: &mut Context,
        replicas: &Replicas,
        connection: PooledConnection,
        response: Result<PeerResponse, ConnectionError>,
    ) {
        match connection.pool {
            ConnectionPool::Markers => self.deliveries.on_remote_markers(cx, connection, response),
            ConnectionPool::ShareStates => self.states.on_remote(cx, connection, response),
            ConnectionPool::TransactionChecks => {
                for (token, added) in self.transactions.remote.on_response(connection, response) {
                    self.transactions
                        .on_partitions_added(cx, replicas, &mut self.groups, token, added);
                }
            }
        }
    }

    /// Handles another leader's response with the end of a log that a share group reads.
    pub(crate) fn on_remote_log_end(
        &mut self,
        cx: &mut Context,
        number: u64,
        response: Result<PeerResponse, ConnectionError>,
    ) {
        self.states.respond(cx, number, share::log_end_response(response));
    }

    /// Handles the controller's response to a request for a block of producer ids.
    pub(crate) fn on_producer_ids(&mut self, cx: &mut Context, response: Result<ProducerIdBlock, ErrorCode>) {
        self.transactions.on_producer_ids(cx, response);
    }

    /// Handles another leader's response about the ends of its epochs.
    pub(crate) fn on_remote_epoch_ends(
        &mut self,
        leader: BrokerId,
        response: Result<PeerResponse, ConnectionError>,
    ) {
        self.epoch_ends.on_response(leader, response);
    }

    /// Handles another leader's response about the ends of its logs.
    pub(crate) fn on_remote_log_ends(
        &mut self,
        cx: &mut Context,
        replicas: &Replicas,
        leader: BrokerId,
        response: Result<PeerResponse, ConnectionError>,
    ) {
        self.log_ends.on_response(cx, leader, response);
        self.resume_commits(cx, replicas);
    }

    // ---- metrics

    /// The number of topics in which a power cut may have [`torn`] transactions.
    pub(crate) fn topics_with_torn_transactions(&self, cx: &Context) -> usize {
        self.torn.topic_count(cx)
    }

    /// The partitions and offsets of some groups, for metrics. See [`group::GroupCoordinator::progress_after`].
    pub(crate) fn progress_after(
        &self,
        cx: &Context,
        replicas: &Replicas,
        after: Option<&(i32, Str)>,
        most: usize,
    ) -> Vec<GroupProgress> {
        let topics = groups::MetadataView { cx, replicas };
        self.groups.coordinator().progress_after(after, most, &topics)
    }

    /// The open transactions of one coordinator partition, for metrics. See
    /// [`transaction::TransactionCoordinator::open_transactions_from`].
    pub(crate) fn open_transactions_from(&self, partition: i32) -> Option<(i32, OpenTransactions)> {
        self.transactions
            .host
            .coordinator()
            .open_transactions_from(partition)
    }

    // ---- output

    /// The earliest deadline of a coordinator.
    pub(crate) fn next_deadline_ms(&self) -> Option<u64> {
        let of_hosts = earliest(self.hosts().map(AnyHost::next_deadline_ms));
        earliest([
            of_hosts,
            self.epoch_ends.next_deadline_ms(),
            self.log_ends.next_deadline_ms(),
            self.outcome_checks.next_deadline_ms(),
            self.deliveries.next_deadline_ms(),
            self.transactions.next_retry_ms(),
            self.states.next_deadline_ms(),
        ])
    }

    /// Fires the timers and retries that are due.
    pub(crate) fn tick(&mut self, cx: &mut Context, replicas: &mut Replicas) {
        for host in self.hosts_mut() {
            host.tick(cx, replicas);
        }
        self.deliveries.tick(cx, replicas, &mut self.groups);
        self.transactions.send_due_retries(cx);
        self.states.tick(cx, replicas);
        self.epoch_ends.tick(cx, replicas, &mut self.groups);
        self.resume_commits(cx, replicas);
        self.outcome_checks.tick(cx, replicas);
    }

    /// Unloads all coordinator partitions when the broker shuts down. Clients have to find other coordinators.
    pub(crate) fn stop(&mut self) {
        self.hosts_mut().into_iter().for_each(AnyHost::stop);
    }

    /// Handles the output of the coordinators until there is none.
    pub(crate) fn poll(&mut self, cx: &mut Context, replicas: &mut Replicas) {
        loop {
            for markers in self.deliveries.take_finished() {
                let transactions = self.transactions.host.coordinator_mut();
                transactions.markers_written(cx.now, &markers);
            }
            for (group, task, responses) in self.states.take_for_groups() {
                self.groups
                    .coordinator_mut()
                    .on_state_responses(cx.now, &group, *task, &responses);
            }
            self.states.poll(cx, replicas);
            self.send_batches(cx, replicas);
            if !self.groups.needs_poll() && !self.transactions.host.needs_poll() && !self.states.needs_poll()
            {
                return;
            }
            self.handle_group_output(cx, replicas);
            self.handle_transaction_output(cx, replicas);
            self.handle_share_output(cx, replicas);
            self.end_hanging(cx, replicas);
        }
    }

    /// Sends what this event has queued for other brokers, together.
    fn send_batches(&mut self, cx: &mut Context, replicas: &Replicas) {
        self.deliveries.send_remote(cx);
        self.states.send_remote(cx);
        for (token, failure) in self.transactions.remote.send_ready(cx) {
            self.transactions
                .on_partitions_added(cx, replicas, &mut self.groups, token, failure);
        }
    }

    fn handle_group_output(&mut self, cx: &mut Context, replicas: &mut Replicas) {
        let mut written = 0;
        while let Some(groups) = self.groups.take_if_changed() {
            let (outputs, batches) = groups.drain();
            for output in outputs {
                match output {
                    group::GroupOutput::Response(id, response) => {
                        if let Some(response) = self.announcements.admit(cx, replicas, id, response) {
                            cx.notify(Notification::Response(id, Box::new(response.into())));
                        }
                    }
                    group::GroupOutput::MatchTopics(search) => cx.notify(Notification::TopicSearch(search)),
                    group::GroupOutput::CreateTopics(id, group, topics) => {
                        cx.notify(Notification::TopicsNeeded(id, group, topics))
                    }
                    group::GroupOutput::MarkerWritten(marker, code) => {
                        self.deliveries.on_marker(cx, marker, code)
                    }
                    group::GroupOutput::States(group, task, states) => {
                        let requester = StateRequester::Group(group, task);
                        self.submit_states_once_synced(cx, replicas, StateRequestBatch { requester, states });
                    }
                }
            }
            written += batches
                .iter()
                .flat_map(|(_, batch)| batch)
                .map(Batch::size)
                .sum::<usize>();
            self.groups.as_any().append(cx, replicas, batches);
        }
        self.group_writes.charge(cx, written);
    }

    fn handle_share_output(&mut self, cx: &mut Context, replicas: &mut Replicas) {
        while let Some(states) = self.states.host.take_if_changed() {
            let (replies, batches) = states.partitions.drain();
            for reply in replies {
                match reply {
                    share::ShareReply::Response(number, response) => {
                        self.states.respond(cx, number, response)
                    }
                    share::ShareReply::Prune(key, offset) => {
                        let host = self.states.host.as_any();
                        host.prune(cx, replicas, key.state_partition(host.partition_count()), offset);
                    }
                }
            }
            self.states.host.as_any().append(cx, replicas, batches);
        }
    }

    fn handle_transaction_output(&mut self, cx: &mut Context, replicas: &mut Replicas) {
        while let Some(transactions) = self.transactions.host.take_if_changed() {
            let (outputs, batches) = transactions.drain();
            for output in outputs {
                match output {
                    transaction::TransactionOutput::Response(id, response) => {
                        cx.notify(Notification::Response(id, Box::new(response.into())));
                    }
                    transaction::TransactionOutput::PartitionsAdded(token, added) => {
                        let groups = &mut self.groups;
                        self.transactions
                            .on_partitions_added(cx, replicas, groups, token, added);
                    }
                    transaction::TransactionOutput::TopicBeforeLoss(topic) => self.torn.add(cx, &topic),
                    transaction::TransactionOutput::Markers(markers) => {
                        self.deliveries.deliver(cx, replicas, &mut self.groups, markers);
                    }
                }
            }
            self.transactions.host.as_any().append(cx, replicas, batches);
        }
    }
}
