//! The control plane: the broker's state machine for everything but the shards. One event goes in, effects come out.
//!
//! [`ControlPlane::handle`] is short: it waits for no disk and decompresses nothing. It visits all partitions only at
//! the start, for checkpoints, a failed disk and shutdown, and for a request about all of them.
//!
//! It passes each event to the module that handles it. A module reports to those above it with a [`Notification`],
//! which only [`ControlPlane::dispatch`] passes on. `requests` has the requests in flight: `begin` calls their
//! handlers, and `results` resumes them. Metadata comes from `quorum`. `shard` handles Produce and Fetch, and
//! `control_events` handles the events that shards send here.
//!
//! The driver locks the control plane for each event, executes the effects afterwards, and returns their results as
//! events.

mod attached;
mod begin;
mod control_events;
mod controller;
mod first_users;
pub(crate) mod held;
mod isolation;
mod key_check;
mod memory;
pub mod metrics;
mod registration;
mod requests;
mod results;
mod shard;
pub(crate) mod startup;
mod state_machines;
mod ticks;
pub(crate) mod workarounds;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use attached::AttachedShards;
use first_users::FirstUsers;
use held::HeldRequests;
use isolation::IsolationProbe;
use klamm_consensus::{ConfigResource, ControllerResponse, MetadataImage, NewTopic, PublishedImage};
use klamm_protocol::{ErrorCode, Str};
use klamm_storage::tier::Bucket;
use klamm_storage::{Log, LogKey};
use registration::Registration;
use requests::PendingRequests;
pub use shard::{Shard, ShardGuard};
pub use state_machines::StateMachines;
use workarounds::stuck_producers::StuckProducers;

use crate::backup::{Backups, LinkCuts};
use crate::base::deadlines::earliest;
use crate::base::ids::Waiter;
use crate::config::BrokerConfig;
use crate::connection::old_clients::OldClients;
use crate::context::{Context, Notification};
use crate::coordinator::Coordinators;
use crate::event::{Effect, Event, FromQuorum, ToQuorum};
use crate::job::pattern::{MatchTopics, TopicSearch};
use crate::job::{Job, JobDone, MatchDone};
use crate::loggers::Loggers;
use crate::metadata::cluster::{self, ControllerChannel};
use crate::metadata::internal_topics::AutoCreation;
use crate::metadata::refusal;
use crate::metadata::unreachable_brokers::UnreachableBrokers;
use crate::peers::{CallPurpose, PeerReply};
use crate::replica::durability::changes_synced_topics;
use crate::replica::{DamageCounts, Replicas, RequestWakeup};
use crate::share::SharePartitionManager;
use crate::telemetry::Telemetry;
use crate::{CloseReason, ConnectionId, ConnectionInfo, IoQueueId, Now, RequestId, ShardId, Sharding, gate};

/// How long a broker that stops waits for its followers to fetch the records that it has acknowledged. The second limit
/// holds without a controller, when a follower that is down never leaves the ISR.
const DRAIN_MS: u64 = 40_000;
const DRAIN_WITHOUT_CONTROLLER_MS: u64 = 2_000;
/// After this time, one follower with all those records is enough, and the others leave the ISR.
const DRAIN_ALL_MS: u64 = 5_000;

/// How long it then waits for other brokers to take over its partitions.
const HANDOVER_MS: u64 = 7_000;

/// How long an active controller that stops waits for another voter to take over.
const RESIGN_MS: u64 = 300;

/// The state machine of a broker that handles everything but Produce, Fetch and replication, which its [`Shard`]s
/// handle.
pub struct ControlPlane {
    cx: Context,
    controller: ControllerChannel,
    replicas: Replicas,
    coordinators: Coordinators,
    shares: SharePartitionManager,
    memory: memory::NodeMemory,
    /// `None` without `klamm.storage.backup`.
    backups: Option<Box<Backups>>,
    link_cuts: LinkCuts,
    /// `None` if the driver runs the shards.
    attached: Option<AttachedShards>,
    auto_creation: AutoCreation,
    unreachable: UnreachableBrokers,
    held: HeldRequests,
    stuck_producers: StuckProducers,
    telemetry: Telemetry,
    old_clients: OldClients,
    connections: BTreeMap<ConnectionId, Arc<ConnectionInfo>>,
    requests: PendingRequests,
    registration: Registration,
    first_users: FirstUsers,
    isolation: IsolationProbe,
    key_check: Option<key_check::KeyCheck>,
    /// When to send a registration or a heartbeat if one is due, and to retry forwarded requests.
    tick_ms: u64,
    /// How far this broker has joined its cluster.
    stage: JoinState,
    /// While the broker stops: since when it waits for its followers.
    draining_since_ms: Option<u64>,
    /// While the broker stops: when to close the logs even if it still leads partitions.
    stop_by_ms: Option<u64>,
    /// Whether the quorum was asked to hand over its leadership.
    has_resigned: bool,
}

/// How far a broker has joined its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum JoinState {
    /// Its metadata may be old. Logs on its disks may belong to topics that it does not know yet.
    Learning,
    /// Its modules apply metadata changes.
    Following,
    /// Its metadata has its own registration, and so everything that was decided before that.
    Registered,
}

impl ControlPlane {
    /// Handles one event, and adds the results to `effects`.
    pub fn handle(&mut self, now: Now, event: Event, effects: &mut Vec<Effect>) {
        let Some(mut attached) = self.attached.take() else {
            return self.handle_own(now, event, effects);
        };
        attached.handle(self, now, event, effects);
        self.attached = Some(attached);
    }

    /// Hands the shards to a driver that runs them in parallel. Call it before the first event.
    ///
    /// From then on, an [`EventRouter`](crate::event_router::EventRouter) tells the driver which state machine takes an
    /// event. The control plane calls `lend` when it needs the partitions of a shard. After each call of the control
    /// plane, and once its [`Effect::IoQueue`]s are queued, the driver has to [return those
    /// partitions](ControlPlane::return_loans).
    pub fn detach_shards(&mut self, lend: impl Fn(ShardId) -> ShardGuard + Send + 'static) -> Vec<Shard> {
        self.replicas
            .shards_mut()
            .set_lender(Box::new(move |shard| lend(shard).0));
        let mut shards = self
            .attached
            .take()
            .map_or_else(Vec::new, |attached| attached.shards);
        for (shard, guard) in shards.iter_mut().zip(self.return_shards()) {
            shard.take_back(guard);
        }
        shards
    }

    /// Takes the partitions that the control plane has borrowed from [detached](ControlPlane::detach_shards) shards.
    pub fn return_shards(&mut self) -> impl Iterator<Item = ShardGuard> {
        let is_detached = self.attached.is_none();
        let guards = is_detached.then(|| self.replicas.shards_mut().give_back());
        guards.into_iter().flatten().map(ShardGuard)
    }

    /// How the partitions are spread over shards.
    pub fn sharding(&self) -> Sharding {
        self.replicas.sharding()
    }

    fn handle_own(&mut self, now: Now, event: Event, effects: &mut Vec<Effect>) {
        self.cx.now = now;
        self.cx.retention_clock.on_event(now);
        (self.cx.budget).on_event(now.elapsed_ms, matches!(event, Event::Tick));
        match event {
            Event::Connected(id, info) => {
                if let Some((name, version)) = &info.software {
                    self.old_clients.introduce(id, name, version);
                }
                self.connections.insert(id, Arc::new(info));
            }
            Event::Disconnected(id) => {
                self.connections.remove(&id);
                self.old_clients.forget(id);
                self.stuck_producers.disconnect(id);
                for (caller, response) in self.requests.disconnect(id) {
                    self.respond(&caller, response);
                }
                self.replicas.disconnect(id);
                self.shares.disconnect(&mut self.cx, id);
                self.telemetry.disconnect(id);
                self.coordinators.disconnect(id);
            }
            Event::Request(id, inbound) => self.on_request(id, inbound),
            Event::Referred(control_events) => control_events.0.into_iter().for_each(|one| self.cx.emit(one)),
            Event::ToShard(_) => unreachable!("only shards take this event"),
            Event::IoQueue(io_queue, dones) => {
                for done in dones {
                    self.replicas.on_io_completion(&mut self.cx, io_queue, done);
                    self.dispatch_all();
                }
            }
            Event::Job(done) => self.on_job(done),
            Event::Reply(reply) => self.on_reply(reply),
            Event::FromQuorum(reports) => reports.into_iter().for_each(|report| self.on_quorum(report)),
            Event::ToQuorum(_) => unreachable!("only the quorum takes this event"),
            Event::Tick => self.on_tick(),
            Event::Shutdown => self.on_shutdown(),
        }
        self.review_memory();
        self.run_until_idle();
        self.replicas.update_shards(&self.cx);
        let earlier = effects.len();
        self.cx.drain(effects);
        for effect in &effects[earlier..] {
            let Effect::IoQueue(io_queue, jobs) = effect else {
                continue;
            };
            for of_log in jobs.chunk_by(|one, next| one.key() == next.key()) {
                self.replicas
                    .shard_of_mut(&of_log[0].key())
                    .on_jobs(*io_queue, of_log);
            }
        }
    }

    /// Gives the broker the bucket of `klamm.storage.url`. Call it before the first event.
    pub fn set_bucket(&mut self, bucket: Arc<dyn Bucket>) {
        self.registration.has_bucket = true;
        let bucket = self.replicas.set_bucket(bucket);
        self.backups = self
            .cx
            .config
            .tier
            .backs_up
            .then(|| Box::new(Backups::new(bucket)));
    }

    /// Notes the levels that the log has at the start.
    pub fn set_loggers(&mut self, loggers: Loggers) {
        self.cx.loggers = loggers;
    }

    /// Clients from before Kafka 4.0, and what converting their records costs.
    #[cfg(test)]
    pub(crate) fn old_clients(&self) -> &OldClients {
        &self.old_clients
    }

    /// The current settings: a new `Arc` after each change by AlterConfigs.
    pub fn config(&self) -> &Arc<BrokerConfig> {
        &self.cx.config
    }

    /// The current metadata of the cluster: a new `Arc` after each change.
    pub fn image(&self) -> &Arc<MetadataImage> {
        &self.cx.image
    }

    /// The index in the metadata log of the last record in [`ControlPlane::image`].
    pub fn metadata_index(&self) -> u64 {
        self.cx.metadata_index
    }

    /// The log of a replica and its high watermark, if the log is open and not known to lack records. The simulator
    /// compares replicas by it.
    pub fn replica(&self, key: &LogKey) -> Option<(&Log, i64)> {
        let partition = self.replicas.replica(key).ok();
        let partition = partition.filter(|partition| partition.log.loss().is_none())?;
        Some((&partition.log, partition.high_watermark()))
    }

    /// Damaged logs and their repairs. The simulator waits for them.
    pub fn damage(&self) -> DamageCounts {
        self.replicas.damage_counts()
    }

    /// Health problems, such as hung disks and lost records.
    pub fn storage_health(&self) -> metrics::StorageHealth {
        self.replicas.storage_health(&self.cx)
    }

    /// Whether this broker is active, so that Metadata lists it. Clients are accepted only then. A node that is only a
    /// controller counts as registered once it knows its cluster.
    pub fn is_registered(&self) -> bool {
        if !self.cx.config.cluster.is_broker {
            return !self.cx.image.cluster_id.is_empty();
        }
        let own = self.cx.image.broker(self.cx.broker());
        self.stage == JoinState::Registered && self.first_users.are_made && own.is_some_and(|own| !own.fenced)
    }

    /// Whether this broker is active, and the controller has confirmed that recently.
    pub(crate) fn is_in_session(&self) -> bool {
        self.is_registered() && self.reaches_controller()
    }

    /// Whether this broker is active and every log is open or has failed.
    pub fn is_ready(&self) -> bool {
        self.is_registered() && !self.replicas.is_opening()
    }

    /// The I/O queues that this node uses, and their directories.
    pub fn io_queues(&self) -> Vec<(IoQueueId, PathBuf)> {
        let metadata = (IoQueueId::METADATA, self.cx.config.metadata_log_dir.clone());
        let disks = self.replicas.dirs().iter();
        let disks = disks.map(|disk| (disk.io_queue, disk.path.clone()));
        std::iter::once(metadata).chain(disks).collect()
    }

    /// The next time at which an [`Event::Tick`] is needed, in [`Now::elapsed_ms`].
    pub fn next_deadline_ms(&self) -> Option<u64> {
        // A module whose background task ran out of budget is due already, but can do nothing before the next step.
        let own = self.cx.budget.next_step_ms().or(earliest([
            Some(self.next_tick_ms()),
            self.controller.next_deadline_ms(),
            self.replicas.next_deadline_ms(),
            self.coordinators.next_deadline_ms(),
            self.shares.next_deadline_ms(),
            self.backups.as_deref().and_then(Backups::next_deadline_ms),
            self.link_cuts.next_deadline_ms(),
            self.held.next_deadline_ms(),
            self.stuck_producers.next_deadline_ms(),
        ]));
        let of_shards = self
            .attached
            .as_ref()
            .and_then(|attached| attached.next_deadline_ms(self));
        earliest([own, of_shards])
    }

    fn on_job(&mut self, done: JobDone) {
        let (cx, replicas) = (&mut self.cx, &mut self.replicas);
        match done {
            JobDone::Opened(opened) => replicas.on_opened(cx, *opened),
            JobDone::Read(done) => {
                replicas.on_read_faults(cx, done.faults);
                self.dispatch_all();
                match done.waiter {
                    Waiter::Request(id) => self.on_read(id, done.results),
                    Waiter::Load(key, load) => {
                        let (cx, mut results) = (&mut self.cx, done.results);
                        self.coordinators
                            .on_read(cx, &self.replicas, (key, load), results.pop());
                    }
                    other => unreachable!("{other:?} reads nothing"),
                }
            }
            JobDone::FoundAborted(mut done) => {
                replicas.on_read_faults(cx, std::mem::take(&mut done.faults));
                self.dispatch_all();
                self.on_found_aborted(done);
            }
            JobDone::LookedUp(mut done) => {
                replicas.on_read_faults(cx, std::mem::take(&mut done.faults));
                self.dispatch_all();
                self.on_looked_up(done);
            }
            JobDone::Prepared(_) | JobDone::Converted(_) => unreachable!("only shards have these jobs"),
            JobDone::Reported(done) => self.on_reported(done),
            JobDone::Labels(done) => self.on_labels(done),
            JobDone::DeadLetters(mut done) => {
                replicas.on_read_faults(cx, std::mem::take(&mut done.faults));
                self.dispatch_all();
                self.shares
                    .send_dead_letters(&mut self.cx, &mut self.replicas, *done);
            }
            JobDone::Listed(id, response) => self.on_coordinator_response(id, *response),
            JobDone::Matched(done) => self.coordinators.on_matched(cx, done),
            JobDone::Tier(done) => {
                if let Some(key) = replicas.on_tier_job(cx, *done) {
                    self.shares.wake(key);
                }
            }
            JobDone::Backup(done) => {
                if let Some(backups) = &mut self.backups {
                    backups.on_job(cx, replicas, *done);
                }
            }
            JobDone::Measured(id, io_queue, space) => self.on_measured(id, io_queue, space),
            JobDone::Checkpointed(io_queue, result) => replicas.on_checkpointed(cx, io_queue, result),
            JobDone::Compacted(key, result) => replicas.on_compacted(cx, key, result),
            JobDone::Damage(done) => self.on_damage_job(*done),
            JobDone::Moved(done) => replicas.on_moved(cx, done),
            JobDone::PutAside(io_queue, log, result) => {
                replicas.dirs_mut().on_put_aside(cx, io_queue, &log, result)
            }
            JobDone::LogRemoved(io_queue, name, result) => {
                replicas.dirs_mut().on_log_removed(cx, io_queue, &name, result);
            }
            JobDone::DirChecked(io_queue, checked) => replicas.on_dir_checked(cx, io_queue, checked),
            JobDone::RunWritten(io_queue, result) => replicas.dirs_mut().on_run_written(cx, io_queue, result),
            JobDone::ReserveGiven(io_queue, result) => replicas.on_reserve_freed(cx, io_queue, result),
            JobDone::Done(io_queue, result) => replicas.dirs_mut().on_result(cx, io_queue, result),
        }
    }

    fn on_tick(&mut self) {
        let now_ms = self.cx.now.elapsed_ms;
        self.replicas.expire(&mut self.cx);
        self.dispatch_all();
        for waiter in self.controller.expire(now_ms) {
            self.on_controller(waiter, Err(ErrorCode::REQUEST_TIMED_OUT));
        }
        if self.tick_ms <= now_ms {
            let passed_ms = self.begin_tick();
            self.replicas.watch_health(&mut self.cx, passed_ms);
            self.hand_over_if_drained();
            self.registration.tick(&mut self.cx, &mut self.replicas);
            self.make_first_users();
            self.check_isolation();
            self.find_controller();
            self.retry_commits();
            self.note_lost_leaders();
            let has_no_controller = self.controller.active().is_none();
            if self
                .stop_by_ms
                .is_some_and(|by_ms| by_ms <= now_ms || has_no_controller)
            {
                self.close();
            }
        }
        self.coordinators.tick(&mut self.cx, &mut self.replicas);
        for connection in self.stuck_producers.take_due(now_ms) {
            tracing::info!("closing a connection to wake a transactional producer of librdkafka");
            self.cx.push(Effect::Close(connection, CloseReason::Shutdown));
        }
        self.shares.tick(&mut self.cx);
        self.link_cuts.expire(&mut self.cx, &mut self.replicas);
        self.replicas.tick(&mut self.cx);
    }

    /// Begins the shutdown. In a cluster, other brokers take over this broker's partitions first.
    fn on_shutdown(&mut self) {
        if self.registration.is_stopping {
            return;
        }
        self.registration.is_stopping = true;
        self.cx.lease = None;
        self.poll_backups();
        if let Some(summary) = self.old_clients.summary() {
            tracing::info!("{summary}");
        }
        let config = &self.cx.config.cluster;
        if !config.hands_over || !config.is_broker || cluster::is_alone(&self.cx) || !self.is_registered() {
            return self.close();
        }
        self.draining_since_ms = Some(self.cx.now.elapsed_ms);
        self.hand_over_if_drained();
    }

    /// While this broker stops: asks the controller for other leaders, once its followers have all records that it has
    /// acknowledged, or once the wait for that has timed out. Followers that take too long leave the ISR first.
    fn hand_over_if_drained(&mut self) {
        let Some(since_ms) = self.draining_since_ms else {
            return;
        };
        if !self.replicas.can_hand_over(&self.cx) {
            if self.cx.now.elapsed_ms >= since_ms + DRAIN_ALL_MS {
                self.replicas.shed_undrained_followers(&self.cx);
            }
            let most_ms = self
                .controller
                .active()
                .map_or(DRAIN_WITHOUT_CONTROLLER_MS, |_| DRAIN_MS);
            if self.cx.now.elapsed_ms < since_ms + most_ms {
                return;
            }
            tracing::warn!(
                "stopping although in-sync followers lack records that were acknowledged with acks=1"
            );
        }
        self.draining_since_ms = None;
        self.registration.wants_stop = true;
        self.registration.stop_delay.begin(self.cx.now.elapsed_ms);
        self.stop_by_ms = Some(self.cx.now.elapsed_ms + HANDOVER_MS);
        self.registration.heartbeat_now();
    }

    /// Shuts down cleanly: responds to waiting Fetches, stops the coordinators, and closes the logs.
    ///
    /// On the active controller, the first call only resigns. The second call follows when the leader has changed, or
    /// after [`RESIGN_MS`].
    fn close(&mut self) {
        self.registration.wants_stop = true;
        self.registration.stop_delay.end();
        if !std::mem::replace(&mut self.has_resigned, true) {
            self.cx.pass(Event::ToQuorum(ToQuorum::Resign));
            let voters = self.cx.image.voters.iter().filter(|voter| !voter.is_learner);
            if self.is_controller() && voters.count() > 1 {
                // The process must not end before the message to the next leader has left.
                self.stop_by_ms = Some(self.cx.now.elapsed_ms + RESIGN_MS);
                return;
            }
        }
        self.stop_by_ms = None;
        self.held.end_waits();
        self.coordinators.stop();
        self.replicas.wake_fetches();
        self.shares.wake_all(&mut self.cx);
        self.replicas.close(&mut self.cx);
    }

    // ---- notifications

    /// Lets every module continue until no notification is left.
    fn run_until_idle(&mut self) {
        loop {
            self.dispatch_all();
            self.send_to_controller();
            self.release_held();
            self.shares
                .poll(&mut self.cx, &mut self.replicas, &mut self.coordinators);
            self.coordinators.poll(&mut self.cx, &mut self.replicas);
            for (number, response) in self.coordinators.take_share_states() {
                self.shares.on_state(&mut self.cx, number, response);
            }
            self.replicas.move_logs(&mut self.cx);
            self.poll_backups();
            self.replicas.open_queued(&mut self.cx);
            self.replicas.poll_tiers(&mut self.cx);
            self.replicas.request_isr_changes(&mut self.cx);
            if !self.cx.has_notifications()
                && !self.cx.has_controller_requests()
                && !self.shares.needs_poll(&mut self.cx)
            {
                return;
            }
        }
    }

    fn poll_backups(&mut self) {
        let serves = self.backups.is_some() && self.is_registered() && !self.registration.is_stopping;
        if let Some(backups) = &mut self.backups {
            backups.poll(&mut self.cx, &mut self.replicas, serves);
        }
    }

    fn dispatch_all(&mut self) {
        loop {
            if let Some(notification) = self.cx.take_notification() {
                self.dispatch(notification);
            } else if let Some(control_event) = self.cx.take_control_event() {
                self.on_control_event(control_event);
            } else {
                return;
            }
        }
    }

    /// Passes a notification to the module that needs it.
    fn dispatch(&mut self, notification: Notification) {
        let (cx, replicas) = (&mut self.cx, &mut self.replicas);
        match notification {
            Notification::Settled(Waiter::Request(id), failed) => self.on_settled(id, failed),
            Notification::Settled(Waiter::DeadLetters(number), failed) => {
                let code = failed.first().map_or(ErrorCode::NONE, |(_, code)| *code);
                self.shares.on_dead_letters_written(cx, number, code);
            }
            Notification::Settled(Waiter::ShareState(number), failed) => {
                self.coordinators
                    .on_share_records_synced(cx, replicas, number, failed.is_empty());
            }
            Notification::Settled(Waiter::Announcement(id), failed) => {
                self.coordinators
                    .on_announcement_synced(cx, id, failed.is_empty());
            }
            Notification::Settled(other, _) => unreachable!("{other:?} waits for no partition"),
            Notification::Readable(id) => self.on_settled(id, Vec::new()),
            Notification::Response(id, response) => self.on_coordinator_response(id, *response),
            Notification::TopicSearch(search) => self.match_topics(search),
            Notification::TransactionVerified(id, missing) => {
                let shard = id.shard().expect("a Produce is in a shard");
                replicas
                    .shards_mut()
                    .shard_mut(shard)
                    .wake(RequestWakeup::TransactionVerified(id, missing));
            }
            Notification::TopicsNeeded(id, group, topics) => self.create_for(id, &group, topics),
            Notification::TopicNeeded(topic) => self.auto_creation.create(cx, *topic),
            Notification::InternalTopicNeeded(name) => _ = self.auto_creation.begin(cx, &name.into()),
            Notification::Leads(key) => self.coordinators.on_leads(cx, replicas, key),
            Notification::Resigned(key) => {
                self.coordinators.on_resigned(cx, key);
                self.shares.forget_log(cx, key);
            }
            Notification::Committed(key, high_watermark) => {
                self.coordinators.on_committed(cx, replicas, key, high_watermark);
                self.shares.wake(key);
            }
            Notification::Lost(key) => self.coordinators.on_lost(cx, replicas, key),
            Notification::DirFailed(io_queue) => replicas.on_dir_failed(cx, io_queue),
            Notification::DirFull(io_queue) => self.coordinators.on_dir_full(replicas, io_queue),
            Notification::DirHasSpace(io_queue) => self.coordinators.on_dir_has_space(cx, replicas, io_queue),
            Notification::CheckpointNeeded(io_queue) => replicas.on_checkpoint_needed(cx, io_queue),
        }
    }

    /// Creates the topics of a streams application, on behalf of the client of this request.
    fn create_for(&mut self, id: RequestId, group: &Str, topics: Vec<NewTopic>) {
        let Some(client) = self.connections.get(&id.connection) else {
            return;
        };
        for topic in topics {
            if gate::may_create(&self.cx, client, &topic.name) {
                self.auto_creation.create(&mut self.cx, topic);
            } else {
                let reason = "the application has no right to create it".to_owned();
                self.coordinators
                    .on_topic_refused(&self.cx, Some(group.clone()), topic.name, reason);
            }
        }
    }

    /// Has a job match a group's regular expressions with topic names. The group sees only topics that the member's
    /// client may describe.
    fn match_topics(&mut self, search: TopicSearch) {
        let Some(requester) = self.connections.get(&search.requester.connection) else {
            // The member is gone. The next heartbeat of another member repeats this.
            let nothing = MatchDone {
                group: search.group,
                since_ms: search.since_ms,
                found: Vec::new(),
            };
            return self.coordinators.on_matched(&self.cx, nothing);
        };
        let job = MatchTopics {
            client: Arc::clone(requester),
            config: self.cx.config.clone(),
            image: self.cx.image.clone(),
            search,
            found: Vec::new(),
        };
        self.cx.job(Job::Match(job));
    }

    /// Sends the requests that modules have for the controller.
    fn send_to_controller(&mut self) {
        for asked in self.cx.take_to_controller() {
            let client_bytes = match &asked.waiter {
                Waiter::Request(id) => Some(
                    self.requests
                        .waiting
                        .get(id)
                        .map_or(0, |(caller, _)| caller.bytes),
                ),
                _ => None,
            };
            if let Some((waiter, refusal)) = self.controller.call(&mut self.cx, asked, client_bytes) {
                self.on_controller(waiter, Ok(refusal));
            }
        }
    }

    fn on_quorum(&mut self, report: FromQuorum) {
        match report {
            FromQuorum::Controller(active) => {
                if let Some(waiter) = self.controller.set_active(active) {
                    self.on_controller(waiter, Err(ErrorCode::NOT_CONTROLLER));
                }
                // A new controller soon fences brokers that it has not heard from.
                self.registration.heartbeat_now();
                if self.has_resigned && self.stop_by_ms.is_some() {
                    self.close();
                }
            }
            FromQuorum::Published(published) => self.publish(published),
            FromQuorum::Decided(token, response) => self.on_controller_response(token, response),
            FromQuorum::Described(id, state) => self.on_described(id, state),
            FromQuorum::Stalled(hangs) => self.replicas.dirs_mut().on_metadata_stall(hangs),
            FromQuorum::Short(shortage) => {
                let dirs = self.replicas.dirs_mut();
                if let Some(io_queue) = dirs.io_queue_of(&self.cx.config.metadata_log_dir) {
                    dirs.on_shortage(&mut self.cx, io_queue, shortage);
                }
            }
        }
    }

    fn on_controller_response(&mut self, token: u64, response: ControllerResponse) {
        if let Some(waiter) = self.controller.on_response(token) {
            self.on_controller(waiter, Ok(response));
        }
    }

    /// Handles another broker's response, or the failure to reach it.
    fn on_reply(&mut self, reply: PeerReply) {
        let Some(about) = self.cx.replied(&reply) else {
            return;
        };
        let (cx, from, response) = (&mut self.cx, reply.from, reply.response);
        match about {
            CallPurpose::Quorum(_) | CallPurpose::Metadata => {
                unreachable!("only the quorum sends these")
            }
            CallPurpose::Controller(token) => {
                if let Some(unix_ms) = response.as_ref().ok().and_then(cluster::controller_time) {
                    cx.retention_clock.on_controller_time(cx.now, unix_ms);
                }
                self.on_controller_response(token, cluster::remote_response(response))
            }
            CallPurpose::Forwarded(id) => self.on_forwarded(id, response),
            CallPurpose::ForwardedCommit(id) => self.on_forwarded_commit(id, response),
            CallPurpose::FirstUsers => {}
            CallPurpose::Isolation => self.on_isolation(response),
            CallPurpose::Records => unreachable!("only shards send these"),
            CallPurpose::Repair => self.replicas.on_repair_reply(cx, response),
            CallPurpose::Probe => self.replicas.on_probe_reply(cx, response),
            CallPurpose::Refill => self.replicas.on_refill_reply(cx, response),
            CallPurpose::EpochEnds => self.coordinators.on_remote_epoch_ends(from, response),
            CallPurpose::LogEnds => {
                (self.coordinators).on_remote_log_ends(cx, &self.replicas, from, response)
            }
            CallPurpose::TransactionOutcomes => {
                self.coordinators
                    .on_transaction_outcomes(cx, &mut self.replicas, response)
            }
            CallPurpose::Batch(connection) => {
                self.coordinators
                    .on_batch_response(cx, &self.replicas, connection, response)
            }
            CallPurpose::DeadLetters(number) => self.shares.on_remote_dead_letters(cx, number, response),
            CallPurpose::ShareLogEnd(number) => self.coordinators.on_remote_log_end(cx, number, response),
            CallPurpose::Backup(serial) => {
                if let Some(backups) = &mut self.backups {
                    backups.on_reply(serial, from, response);
                }
            }
            CallPurpose::Cut(number, step) => {
                (self.link_cuts).on_reply(cx, &mut self.replicas, (number, step), (from, response));
            }
        }
    }

    /// Notes that this broker is registered with this epoch.
    fn on_broker_registered(&mut self, epoch: i64) {
        self.cx.broker_epoch = epoch;
        self.catch_up();
        self.make_first_users();
    }

    fn make_first_users(&mut self) {
        if self.stage == JoinState::Registered && self.cx.config.cluster.is_broker {
            self.first_users.make(&mut self.cx, self.controller.active());
        }
    }

    /// Checks whether the metadata has this broker's registration. Then it also has every partition that the broker
    /// holds. A node that is only a controller has no registration, and waits for the cluster's id.
    fn catch_up(&mut self) {
        if !self.cx.config.cluster.is_broker && self.stage != JoinState::Registered && self.is_registered() {
            if self.fail_if_unprotected() {
                return;
            }
            self.stage = JoinState::Registered;
            self.replicas.dirs().identify(&mut self.cx);
        }
        let own = self.cx.image.broker(self.cx.broker());
        let knows_itself = own.is_some_and(|own| own.epoch == self.cx.broker_epoch);
        if self.stage == JoinState::Registered || !knows_itself || self.fail_if_unprotected() {
            return;
        }
        if self.stage == JoinState::Learning {
            self.follow_from_start();
        }
        self.stage = JoinState::Registered;
        first_users::warn_if_no_users(&self.cx);
        self.replicas.dirs_mut().on_registered(&mut self.cx);
        self.replicas.record_run(&mut self.cx, None);
    }

    /// Ends a node that has learned from the others that their data needs the authorizer that it lacks. Returns whether it has.
    fn fail_if_unprotected(&mut self) -> bool {
        let is_exposed = self
            .cx
            .config
            .security
            .exposes(self.cx.image.security.needs_authorizer());
        if is_exposed {
            self.cx.push(Effect::Failed(registration::UNPROTECTED.to_owned()));
        }
        is_exposed
    }

    /// Passes a metadata change to every module.
    fn publish(&mut self, published: PublishedImage) {
        let PublishedImage { image, delta, index } = published;
        // A node that serves already goes on: a cluster gets its authorizer in a rolling restart.
        let is_newly_protected =
            image.security.needs_authorizer() && !self.cx.image.security.needs_authorizer();
        if self.stage == JoinState::Registered && self.cx.config.security.exposes(is_newly_protected) {
            tracing::warn!(
                "{}. Until its restart, it lets every client do everything",
                registration::UNPROTECTED
            );
        }
        self.cx.image = image;
        self.cx.metadata_index = index;
        if changes_synced_topics(&self.cx, &delta) {
            self.cx.synced_topics_index = index;
        }
        let own_settings = [None, Some(self.cx.broker())].map(ConfigResource::Broker);
        let has_new_settings = own_settings.iter().any(|own| delta.configs.contains_key(own));
        // A voter's listener for controllers accepts connections from the start, so its keys cannot wait.
        if has_new_settings && (self.stage != JoinState::Learning || self.cx.config.cluster.votes) {
            self.cx.adopt_dynamic_settings();
        }
        if self.stage != JoinState::Learning {
            if has_new_settings {
                self.replicas.reconfigure_all(&mut self.cx);
            }
            self.coordinators
                .apply_metadata(&mut self.cx, &self.replicas, &delta);
            self.replicas.apply_metadata(&mut self.cx, &delta);
            self.coordinators
                .on_replicas_changed(&self.cx, &self.replicas, &delta);
            self.dispatch_all();
        }
        self.unreachable.on_metadata(self.cx.now.elapsed_ms, &delta);
        if self.stage == JoinState::Registered {
            self.auto_creation.on_metadata(self.cx.now.elapsed_ms, &delta);
        }
        self.held.wake();
        self.catch_up();
        if self.stage == JoinState::Registered && self.cx.config.cluster.is_broker {
            self.replicas.record_run(&mut self.cx, Some(&delta));
        }
        self.make_first_users();
        self.on_metadata_index(index);
    }

    /// Handles the controller's response, or its timeout.
    fn on_controller(&mut self, waiter: Waiter, response: Result<ControllerResponse, ErrorCode>) {
        match waiter {
            Waiter::Request(id) => self.on_decided(id, response),
            Waiter::Registration => {
                if let Some(epoch) = self.registration.on_response(&mut self.cx, response) {
                    self.on_broker_registered(epoch);
                }
            }
            Waiter::Heartbeat => {
                if self
                    .registration
                    .on_heartbeat(&mut self.cx, &mut self.replicas, response)
                    && self.stop_by_ms.is_some()
                {
                    self.close();
                }
            }
            Waiter::Isr => self.replicas.on_isr(&mut self.cx, response),
            Waiter::Tiers => self.replicas.on_tiers_decided(),
            Waiter::NoReceiver => {}
            Waiter::ProducerIds => {
                let block = match response {
                    Ok(ControllerResponse::AllocateProducerIds(block)) => Ok(block),
                    other => Err(refusal(other).code),
                };
                self.coordinators.on_producer_ids(&mut self.cx, block);
            }
            Waiter::NewTopic(name) => {
                if let Some(reason) = self.auto_creation.ended(&name, response) {
                    self.held.on_topic_refused(&name);
                    // A streams application may be waiting for it.
                    self.coordinators.on_topic_refused(&self.cx, None, name, reason);
                }
            }
            other @ (Waiter::Load(..)
            | Waiter::Marker(_)
            | Waiter::ShareState(_)
            | Waiter::Announcement(_)
            | Waiter::DeadLetters(_)) => {
                unreachable!("{other:?} asks no controller")
            }
        }
    }
}

/// Accessors for tests.
#[cfg(test)]
impl ControlPlane {
    pub(crate) fn topic_id(&self, name: &str) -> klamm_protocol::ids::TopicId {
        self.cx.image.topic_by_name(name).expect("it is there").id
    }

    pub(crate) fn replicas(&self) -> &Replicas {
        &self.replicas
    }

    pub(crate) fn tier_metrics(&self) -> Option<metrics::TierMetrics> {
        self.replicas.tier_metrics(&self.cx)
    }

    pub(crate) fn replicas_mut(&mut self) -> &mut Replicas {
        &mut self.replicas
    }
}
