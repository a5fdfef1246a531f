//! What every module gets for one event: the time, the settings, the metadata, a budget, random numbers, and a way to
//! return effects.
//!
//! Calls go down: a module calls those below it and gets their results. It reports to those above it by queueing a
//! [`Notification`] here, which `ControlPlane::dispatch` passes to the modules that need it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use klamm_consensus::{Broker, ConfigResource, ControllerRequest, MetadataImage, NewTopic, PartitionState};
use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_protocol::{CollectMap, ErrorCode, Str};
use klamm_storage::{IoJob, LogKey};

use crate::addresses::Addresses;
use crate::audit::Audit;
use crate::base::ids::{Account, Waiter};
use crate::base::leaf_mutex::LeafMutex;
use crate::base::limits::PACED_PAUSE_MS;
use crate::base::random::Random;
use crate::base::retention_clock::RetentionClock;
use crate::base::small_list::REUSED_ITEMS_MAX;
use crate::base::work_budget::WorkBudget;
use crate::base::write_pacing::WriteAllowance;
use crate::client_quota::{ClientQuotas, Quotas};
use crate::codec::Response;
use crate::config::{BrokerConfig, invalid_settings, table};
use crate::connection::Caller;
use crate::connection::old_clients::Conversion;
use crate::event::{Effect, Event};
use crate::job::Job;
use crate::job::pattern::TopicSearch;
use crate::lease::Lease;
use crate::loggers::Loggers;
use crate::peers::{CallPurpose, Channel, Peer, PeerCall, PeerReply, PeerRequest, PooledConnection};
use crate::shard_report::ControlEvent;
use crate::waiting::CompletedWait;
use crate::{IoQueueId, Now, RequestId, ShardId};

/// The least time that the controller gets. A client whose timeout is 0 would learn no result, and could send requests
/// faster than the controller decides them.
const CONTROLLER_TIMEOUT_MS_MIN: u64 = 1_000;

/// The inputs and the collected effects of the event that a state machine is handling.
pub(crate) struct Context {
    pub now: Now,
    /// Only the control plane keeps it up to date.
    pub retention_clock: RetentionClock,
    /// The settings of this broker, with what AlterConfigs has changed.
    pub config: Arc<BrokerConfig>,
    /// A cache for `replica/durability`, with the `synced_topics_index` for which it is valid.
    pub any_topic_syncs_transactions: Option<(u64, bool)>,
    /// The ends of other leaders' logs, as `coordinator/log_ends` has last looked them up.
    pub remote_log_ends: BTreeMap<LogKey, i64>,
    /// The cluster's metadata. It never changes while an event is handled, except by that event itself.
    pub image: Arc<MetadataImage>,
    /// The index of the last record of the metadata log that is applied in `image`.
    pub metadata_index: u64,
    /// The index of the latest change that may have changed which topics sync their records.
    pub synced_topics_index: u64,
    /// The epoch of this broker's registration; -1 before the first.
    pub broker_epoch: i64,
    /// When this broker's session with the controller ends at the latest. This is no lease: a controller that suspects
    /// the broker ends the session sooner. Only a committed write proves that the broker still leads a partition.
    pub session_ends_ms: u64,
    /// The lease from the latest heartbeat. It may have run out.
    pub lease: Option<Lease>,
    /// Whether the controller has fenced this broker, and no metadata arrives that says so (`control_plane/isolation`).
    pub is_cut_off: bool,
    /// Whether the high watermarks of leaders stand still, for a cut.
    pub holds_watermarks: bool,
    /// In the control plane, the cuts for which they do.
    pub cut_holders: BTreeSet<CutHolder>,
    /// Which addresses of controllers to use.
    pub addresses: Addresses,
    /// The accounts that have caused writes out of proportion.
    allowances: LeafMutex<BTreeMap<Account, WriteAllowance>>,
    /// How much long work may be done before other requests come in between.
    pub budget: WorkBudget,
    pub random: Random,
    /// The levels of the log.
    pub loggers: Loggers,
    /// Recent authorization decisions, and the rate limit for logging denials.
    pub audit: Audit,
    /// What clients have used of their quotas.
    pub quotas: LeafMutex<Quotas>,
    /// Whether AlterConfigs has changed a setting of this broker since it started.
    has_dynamic_settings: bool,
    effects: Vec<Effect>,
    io_queues: BTreeMap<IoQueueId, Vec<IoJob>>,
    notifications: VecDeque<Notification>,
    control_events: VecDeque<ControlEvent>,
    to_controller: Vec<ToController>,
    /// Requests to other brokers without a reply yet, with the address if it is a controller's.
    calls: BTreeMap<u64, (CallPurpose, Option<Peer>)>,
    next_call: u64,
}

/// What a cut is for. A backup and a link may hold the high watermarks at the same time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CutHolder {
    Backup,
    Link,
}

/// A notification from a module to the modules above it.
#[derive(Debug)]
pub(crate) enum Notification {
    /// A wait for partitions is over. The partitions listed did not reach the awaited offsets.
    Settled(Waiter, Vec<(LogKey, ErrorCode)>),
    /// A ShareFetch waits no longer: records have arrived, or one of its partitions is gone.
    Readable(RequestId),
    /// A coordinator has the response to a request.
    Response(RequestId, Box<Response>),
    /// The transaction coordinator's response: the partitions of a Produce that are not in its transaction.
    TransactionVerified(RequestId, Result<BTreeMap<Str, BTreeSet<i32>>, ErrorCode>),
    /// An internal topic is needed and does not exist.
    InternalTopicNeeded(&'static str),
    /// This topic is needed for dead letters.
    TopicNeeded(Box<NewTopic>),
    /// A group has regular expressions and needs the topics that match them.
    TopicSearch(TopicSearch),
    /// A streams application needs topics. The client of this request has to have the right to create them.
    TopicsNeeded(RequestId, Str, Vec<NewTopic>),
    /// This broker leads a partition. Its log is open or being opened.
    Leads(LogKey),
    /// This broker does not lead a partition any more, or cannot serve it.
    Resigned(LogKey),
    /// The high watermark of a partition has reached this offset.
    Committed(LogKey, i64),
    /// Appends to a partition failed: later records will get the same offsets.
    Lost(LogKey),
    /// A log directory failed.
    DirFailed(IoQueueId),
    /// A log directory has no space left, not even for groups and transactions.
    DirFull(IoQueueId),
    /// A full log directory has space for them again.
    DirHasSpace(IoQueueId),
    /// The checkpoints of a directory have to be written before a log can be created there.
    CheckpointNeeded(IoQueueId),
}

/// The part of the control plane's context that the shards copy.
#[derive(Clone)]
pub(crate) struct ContextView {
    config: Arc<BrokerConfig>,
    image: Arc<MetadataImage>,
    metadata_index: u64,
    synced_topics_index: u64,
    broker_epoch: i64,
    session_ends_ms: u64,
    lease: Option<Lease>,
    is_cut_off: bool,
    holds_watermarks: bool,
}

/// A request to the controller.
pub(crate) struct ToController {
    pub waiter: Waiter,
    pub request: ControllerRequest,
    /// Without a response by then, the waiter gets REQUEST_TIMED_OUT.
    pub deadline_ms: u64,
}

impl Context {
    /// Whether this broker syncs the records that no second replica has before it commits them.
    #[inline]
    pub(crate) fn syncs_lone_commits(&self) -> bool {
        self.config.syncs.is_enabled && !klamm_storage::bug::PlantedBug::UnsyncedCommit.is_on()
    }

    pub(crate) fn new(
        now: Now,
        config: Arc<BrokerConfig>,
        image: Arc<MetadataImage>,
        random: Random,
    ) -> Context {
        Context {
            now,
            retention_clock: RetentionClock::default(),
            remote_log_ends: BTreeMap::new(),
            any_topic_syncs_transactions: None,
            synced_topics_index: 0,
            addresses: Addresses::new(&config, &image),
            config,
            image,
            metadata_index: 0,
            broker_epoch: -1,
            session_ends_ms: u64::MAX,
            lease: None,
            is_cut_off: false,
            holds_watermarks: false,
            cut_holders: BTreeSet::new(),
            allowances: LeafMutex::default(),
            budget: WorkBudget::default(),
            random,
            loggers: Loggers::default(),
            audit: Audit::default(),
            quotas: LeafMutex::default(),
            has_dynamic_settings: false,
            effects: Vec::new(),
            io_queues: BTreeMap::new(),
            notifications: VecDeque::new(),
            control_events: VecDeque::new(),
            to_controller: Vec::new(),
            calls: BTreeMap::new(),
            next_call: 0,
        }
    }

    /// The context of one of this node's shards.
    pub(crate) fn for_shard(&mut self, shard: ShardId) -> Context {
        let (config, image) = (Arc::clone(&self.config), Arc::clone(&self.image));
        let mut cx = Context {
            allowances: self.allowances.clone(),
            quotas: self.quotas.clone(),
            next_call: shard.mark(0),
            ..Context::new(self.now, config, image, Random::new(self.random.next()))
        };
        cx.adopt(self.view());
        cx
    }

    pub(crate) fn view(&self) -> ContextView {
        ContextView {
            config: Arc::clone(&self.config),
            image: Arc::clone(&self.image),
            metadata_index: self.metadata_index,
            synced_topics_index: self.synced_topics_index,
            broker_epoch: self.broker_epoch,
            session_ends_ms: self.session_ends_ms,
            lease: self.lease,
            is_cut_off: self.is_cut_off,
            holds_watermarks: self.holds_watermarks,
        }
    }

    /// Whether nothing has changed since this view was taken.
    pub(crate) fn matches(&self, view: &ContextView) -> bool {
        Arc::ptr_eq(&self.config, &view.config)
            && Arc::ptr_eq(&self.image, &view.image)
            && self.metadata_index == view.metadata_index
            && self.broker_epoch == view.broker_epoch
            && self.session_ends_ms == view.session_ends_ms
            && self.lease == view.lease
            && self.is_cut_off == view.is_cut_off
            && self.holds_watermarks == view.holds_watermarks
    }

    /// Updates a shard's context from the control plane's view.
    pub(crate) fn adopt(&mut self, view: ContextView) {
        ContextView {
            config: self.config,
            image: self.image,
            metadata_index: self.metadata_index,
            synced_topics_index: self.synced_topics_index,
            broker_epoch: self.broker_epoch,
            session_ends_ms: self.session_ends_ms,
            lease: self.lease,
            is_cut_off: self.is_cut_off,
            holds_watermarks: self.holds_watermarks,
        } = view;
    }

    /// The time by which retention deletes records. It is earlier than `now` while the wall clock is in doubt.
    pub(crate) fn retention_unix_ms(&self) -> i64 {
        self.retention_clock
            .unix_ms(self.now, self.config.cluster.is_alone())
    }

    /// This broker.
    pub(crate) fn broker(&self) -> BrokerId {
        BrokerId(self.config.node_id)
    }

    /// Whether a broker is fenced, as far as this one knows.
    pub(crate) fn is_fenced(&self, broker: &Broker) -> bool {
        broker.fenced || (self.is_cut_off && broker.id == self.broker())
    }

    /// A partition in the metadata: its replicas and its leader.
    pub(crate) fn partition_state(&self, topic: TopicId, partition: i32) -> Option<&PartitionState> {
        let topic = self.image.topic(topic)?;
        topic.partitions.get(usize::try_from(partition).ok()?)
    }

    /// The broker that leads a partition, and in which epoch.
    pub(crate) fn leader_of(&self, topic: TopicId, partition: i32) -> Option<(BrokerId, i32)> {
        let state = self.partition_state(topic, partition)?;
        Some((state.leader, state.leader_epoch))
    }

    /// Whether the bucket may still have the backup with this number, or an earlier one.
    pub(crate) fn keeps_backup(&self, number: i64) -> bool {
        let state = &self.image.backups.state;
        // After a take-over, the other history's backups may need what this one has dropped before its first backup.
        self.config.tier.backs_up && (number > 0 || state.first > 0) && state.oldest <= number
    }

    /// The settings of a resource itself, without defaults.
    pub(crate) fn overrides(&self, resource: &ConfigResource) -> BTreeMap<String, String> {
        let configs = self.image.configs(resource);
        let pairs = configs.into_iter().flat_map(|configs| configs.iter());
        pairs
            .map(|(name, value)| (name.to_string(), value.to_string()))
            .collect_map()
    }

    /// Takes over what AlterConfigs has set for this broker and for all.
    pub(crate) fn adopt_dynamic_settings(&mut self) {
        let cluster = self.overrides(&ConfigResource::Broker(None));
        let own = self.overrides(&ConfigResource::Broker(Some(self.broker())));
        if cluster.is_empty() && own.is_empty() && !self.has_dynamic_settings {
            return;
        }
        self.has_dynamic_settings = true;
        for invalid_setting in [&cluster, &own]
            .map(|layer| invalid_settings(layer, table::scoped_setting))
            .concat()
        {
            tracing::warn!("a setting of this broker that AlterConfigs made: {invalid_setting}");
        }
        self.config = Arc::new(self.config.with_dynamic(&cluster, &own));
    }

    /// The quotas of a client, and what it has used of them.
    pub(crate) fn quotas_of<'a>(&'a self, caller: &'a Caller) -> ClientQuotas<'a> {
        ClientQuotas {
            quotas: &self.quotas,
            table: &self.image.security.quotas,
            bursts: self.config.security.bursts,
            now_ms: self.now.elapsed_ms,
            caller,
        }
    }

    pub(crate) fn push(&mut self, effect: Effect) {
        self.effects.push(effect);
    }

    /// Notes a write that a request has caused, and that is justified up to `times_sent` its size. For the rest, its
    /// connection pauses once the [`WriteAllowance`] of its account is used up.
    pub(crate) fn charge_write(&mut self, caller: &Caller, written: usize, times_sent: usize) {
        let excess = WriteAllowance::excess(written, times_sent * caller.bytes);
        if excess == 0 {
            return;
        }
        let (account, now_ms) = (Account::of(&caller.connection), self.now.elapsed_ms);
        let mut allowances = self.allowances.lock();
        if !allowances.contains_key(&account) {
            allowances.retain(|_, allowance| !allowance.is_idle(now_ms));
        }
        let allowance = allowances.entry(account).or_default();
        allowance.charge(now_ms, excess);
        if let wait_ms @ 1.. = allowance.wait_ms(now_ms).min(PACED_PAUSE_MS) {
            self.effects
                .push(Effect::Throttle(caller.id.connection, now_ms + wait_ms));
        }
    }

    /// Sends an event to another state machine of this node.
    pub(crate) fn pass(&mut self, event: Event) {
        self.push(Effect::Pass(Box::new(event)));
    }

    pub(crate) fn job(&mut self, job: Job) {
        self.push(Effect::Job(job));
    }

    /// The jobs that this event has for an I/O queue.
    pub(crate) fn io_queue(&mut self, io_queue: IoQueueId) -> &mut Vec<IoJob> {
        self.io_queues.entry(io_queue).or_default()
    }

    /// Takes back the emptied list of an [`Effect::IoQueue`].
    pub(crate) fn reuse(&mut self, io_queue: IoQueueId, emptied: Vec<IoJob>) {
        if self.io_queue(io_queue).is_empty() && emptied.capacity() <= REUSED_ITEMS_MAX {
            *self.io_queue(io_queue) = emptied;
        }
    }

    pub(crate) fn notify(&mut self, notification: Notification) {
        self.notifications.push_back(notification);
    }

    /// Sends a control event to the control plane. If the control plane itself has called a shard's code, it handles
    /// that within the same event.
    #[cold]
    pub(crate) fn emit(&mut self, control_event: impl Into<ControlEvent>) {
        self.control_events.push_back(control_event.into());
    }

    /// Counts records that were converted for an old client's request of the API `key`.
    pub(crate) fn count_conversion(&mut self, caller: &Caller, key: i16, price: Conversion) {
        if price.records > 0
            && let Some(sender) = caller.old_sender(key)
        {
            self.emit(ControlEvent::Converted(sender, price));
        }
    }

    pub(crate) fn take_control_event(&mut self) -> Option<ControlEvent> {
        self.control_events.pop_front()
    }

    /// Reports that a wait for partitions is over.
    pub(crate) fn settle(&mut self, (waiter, failed): CompletedWait) {
        self.notify(Notification::Settled(waiter, failed));
    }

    /// Asks the controller. Its response goes to `waiter`.
    pub(crate) fn send_to_controller(&mut self, waiter: Waiter, request: ControllerRequest, timeout_ms: u64) {
        let timeout_ms = timeout_ms.max(CONTROLLER_TIMEOUT_MS_MIN);
        self.to_controller.push(ToController {
            waiter,
            request,
            deadline_ms: self.now.elapsed_ms.saturating_add(timeout_ms),
        });
    }

    /// Sends a request to another broker. `about` says which module handles the reply.
    #[inline]
    pub(crate) fn send(
        &mut self,
        (to, channel): (Peer, Channel),
        timeout_ms: u64,
        request: PeerRequest,
        about: CallPurpose,
    ) {
        let controller = channel.is_to_controller().then(|| to.clone());
        self.calls.insert(self.next_call, (about, controller));
        self.tell((to, channel), timeout_ms, request);
    }

    /// Sends a batch of a coordinator's requests on a free connection of its pool.
    pub(crate) fn send_batch(
        &mut self,
        to: Peer,
        connection: PooledConnection,
        timeout_ms: u64,
        request: PeerRequest,
    ) {
        let id = self.next_call;
        self.next_call += 1;
        self.calls.insert(id, (CallPurpose::Batch(connection), None));
        self.push(Effect::Send(Box::new(PeerCall {
            to,
            channel: Channel::Coordinator,
            pooled_connection: Some(connection.number()),
            id,
            timeout_ms,
            request,
        })));
    }

    /// Sends a request whose reply is of no interest.
    pub(crate) fn tell(&mut self, (to, channel): (Peer, Channel), timeout_ms: u64, request: PeerRequest) {
        let id = self.next_call;
        self.next_call += 1;
        self.push(Effect::Send(Box::new(PeerCall {
            to,
            channel,
            pooled_connection: None,
            id,
            timeout_ms,
            request,
        })));
    }

    /// Which request of this broker a reply belongs to.
    pub(crate) fn replied(&mut self, reply: &PeerReply) -> Option<CallPurpose> {
        let (about, controller) = self.calls.remove(&reply.id)?;
        if let Some(to) = controller {
            self.addresses.on_reply(&self.image, to, reply);
        }
        Some(about)
    }

    pub(crate) fn has_notifications(&self) -> bool {
        !self.notifications.is_empty() || !self.control_events.is_empty()
    }

    /// Whether requests to the controller are queued.
    pub(crate) fn has_controller_requests(&self) -> bool {
        !self.to_controller.is_empty()
    }

    pub(crate) fn take_notification(&mut self) -> Option<Notification> {
        self.notifications.pop_front()
    }

    pub(crate) fn take_to_controller(&mut self) -> Vec<ToController> {
        std::mem::take(&mut self.to_controller)
    }

    /// Hands out all effects, disk work first: responses may depend on it, never the other way round. The jobs of one
    /// event for one I/O queue leave as one effect, so that the I/O queue can merge them.
    #[inline]
    pub(crate) fn drain(&mut self, effects: &mut Vec<Effect>) {
        for (io_queue, jobs) in &mut self.io_queues {
            if !jobs.is_empty() {
                effects.push(Effect::IoQueue(*io_queue, std::mem::take(jobs)));
            }
        }
        effects.append(&mut self.effects);
    }
}
