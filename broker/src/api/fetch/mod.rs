//! Fetch (key 1): reads record batches, and waits if there are too few.
//!
//! The steps of a request, in order. [`Handler::begin`] asks the session which partitions to read, and has their logs
//! opened. `read` reads every partition, from memory or from the disk. `respond_or_wait` responds, or waits once for more
//! bytes. `response` looks up aborted transactions for read_committed consumers, and writes the response. For clients
//! older than record batches, `convert` has a job read and convert the records. Between steps, the request is a
//! [`Fetch`]. If other shards have parts of it, `peek` replaces the wait. Without a session, `repeated` says which
//! partitions to read. A follower that has everything waits in `idle`.

mod convert;
mod follower;
mod idle;
mod peek;
mod pipelined;
mod read;
pub(crate) mod repair;
pub(crate) mod repeated;
mod response;
pub(crate) mod session;
mod source;
mod synced;
mod throttle;

use follower::{ReplicaClaim, follower};
use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_protocol::messages::fetch::{FetchPartition, FetchRequest, FetchResponse};
use klamm_protocol::{ErrorCode, Records, Str, Uuid};
use klamm_security::quota::QuotaKey;
use klamm_storage::bug::PlantedBug;
use klamm_storage::{AbortedJob, AbortedTransaction, FetchedBatches, LogKey};
use peek::PeekState;
use repeated::{RepeatedFetch, RepeatedFetches};
use session::{
    FetchContext, FetchSessions, PartitionLookup, PartitionSummary, RequestedPartition, SessionRequest,
    TopicRef,
};
use source::ReplicaSelection;

use crate::ConnectionId;
use crate::api::next::NextAction;
use crate::base::ids::ShardSet;
use crate::base::limits::{CONVERTED_BYTES_MAX, EXTRA_PARTITIONS_MAX};
use crate::base::small_list::SmallList;
use crate::codec::CONVERTED_BELOW;
use crate::connection::Caller;
use crate::connection::fetch_budget::{FileRead, PartitionBytes};
use crate::connection::pipeline::{is_interruptible, is_pipelined};
use crate::connection::split::{AcceptedFetch, FetchRole, Membership};
use crate::context::Context;
use crate::gate::RequestContext;
use crate::replica::{OPEN_TIMEOUT_MS, Partition, ReplicaLogState, ReplicaShard, USUAL_WAIT_MS};
use crate::waiting::{Reader, Watched};

pub(crate) const KEY: i16 = 1;

/// The first version that names topics by id (KIP-516).
const TOPIC_IDS_SINCE: i16 = 13;
/// The first version whose clients know zstd (KIP-110).
const ZSTD_SINCE: i16 = 10;
/// The first version whose responses name the right leader to a client that asked another broker (KIP-951).
const HINTS_SINCE: i16 = 12;

const READ_COMMITTED: i8 = 1;

/// The state of a waiting Fetch.
#[derive(Debug)]
pub(crate) enum Fetch {
    /// Its logs are being opened. One shard's part of a split Fetch peeks afterwards.
    Opening(FetchCall, Option<Box<PeekState>>),
    /// A job reads what is not in memory.
    Reading(FetchCall, Vec<PartitionResult>),
    /// More bytes have to arrive.
    Short(FetchCall),
    /// A job looks up aborted transactions, for the outcomes at these indexes.
    FindingAborted(FetchCall, Vec<PartitionResult>, Vec<usize>),
    /// The records of the response are being synced.
    Syncing(FetchCall, Vec<PartitionResult>),
    /// A job reads records and converts them to message sets.
    Converting(FetchCall, Vec<PartitionResult>),
    /// The request is one shard's part of a split Fetch. It has reported its available bytes to the connection's
    /// splitter, and waits to be read.
    Peeked(FetchCall, Box<PeekState>),
    /// The request was one shard's part of a split Fetch, and had nothing to report. The splitter leaves this shard out
    /// of the consumer's requests, until the shard tells it that a partition has changed.
    Idle,
}

/// A Fetch request between its steps.
#[derive(Debug)]
pub(crate) struct FetchCall {
    context: FetchContext,
    /// The partitions to read.
    requested: Vec<RequestedPartition>,
    /// If set, the request also names its idle partitions.
    repeated: Option<Box<RepeatedFetch>>,
    /// By index in `requested`: whether the client may not read the partition. Empty if it may read all.
    denied: Vec<bool>,
    min_bytes: u64,
    max_bytes: usize,
    read_committed: bool,
    /// The follower that sent the request, and its broker epoch; `None` for a consumer.
    follower: Option<(BrokerId, i64)>,
    /// The broker that the sender says it is. A follower that has just started is served as a consumer, as this broker
    /// does not know its epoch yet, but it appends the records all the same.
    claim: Option<ReplicaClaim>,
    /// Whether the client says that it is a replica, even if the cluster does not know it.
    is_replica: bool,
    /// Whether it belongs to a follower's pipeline: its offsets are the sent ones, and acknowledge nothing.
    is_pipelined: bool,
    /// Whether that pipeline's window is closed, so that the response has no records.
    lacks_window: bool,
    /// Whether a follower lets it wait longer than usual, as long as nothing changes.
    allows_long_wait: bool,
    /// Which replicas may serve the request.
    selection: ReplicaSelection,
    began_ms: u64,
    deadline_ms: u64,
    /// The request has waited already, or may not wait: the next read produces the response.
    last: bool,
    /// The remaining quota throttle time of the client, in milliseconds. A throttled client gets no records.
    held_ms: u64,
    /// Whether the first batch may be larger than the limits. Only one part of a request may have such a batch.
    at_least_one: bool,
}

/// What the response says about one partition.
#[derive(Debug)]
pub(crate) struct PartitionResult {
    key: Option<LogKey>,
    error: ErrorCode,
    high_watermark: i64,
    last_stable_offset: i64,
    log_start_offset: i64,
    /// For a sender that claims to be a replica.
    log_state: ReplicaLogState,
    diverging: Option<(i32, i64)>,
    /// The preferred read replica: the consumer should read from it instead.
    preferred_replica: Option<BrokerId>,
    /// The offset up to which its reader may read.
    bound: i64,
    records: Records,
    /// What the partition has for the request, before the budget is spent.
    bytes: PartitionBytes,
    /// Only the size of the records counts. They are read again once the partition has its share.
    is_tentative: bool,
    /// The offset after the records; -1 if the partition was not read.
    next_offset: i64,
    /// The reader has everything: the session checks the partition again only after a change.
    is_settled: bool,
    /// A consumer could read more after a sync.
    needs_commit_sync: bool,
    /// Looks up the aborted transactions among the records.
    aborted_job: Option<Box<AbortedJob>>,
    aborted: Vec<AbortedTransaction>,
}

/// The state that a Fetch needs, and its sender.
pub(crate) struct Handler<'a> {
    pub cx: &'a mut Context,
    pub replicas: &'a mut ReplicaShard,
    pub sessions: &'a mut FetchSessions,
    pub repeated: &'a mut RepeatedFetches,
    pub caller: &'a Caller,
}

impl Handler<'_> {
    pub(crate) fn begin(mut self, request: &FetchRequest, role: FetchRole) -> NextAction<Fetch> {
        let follower = follower(self.cx, request);
        // A follower may know topics that this broker has not heard of yet.
        if follower.is_none() && is_excessive(self.cx, role.entries) {
            return refuse(ErrorCode::INVALID_REQUEST);
        }
        let is_pipelined = is_pipelined(request);
        if !matches!(request.session_epoch, 0 | -1)
            && !(self.sessions).may_continue(request.session_id, self.caller.id.connection, is_pipelined)
        {
            return refuse(ErrorCode::FETCH_SESSION_ID_NOT_FOUND);
        }
        let before = match request.session_epoch {
            0 | -1 => ShardSet::default(),
            _ => self.sessions.shards_of(request.session_id),
        };
        let own = ShardSet::of(self.replicas.id());
        let shards = before.with(own).with(match role.membership {
            Membership::Home(named) => named,
            Membership::Member | Membership::Newcomer => self.sessions.home_of(request.session_id),
        });
        let is_replica = request.replica_id.max(request.replica_state.replica_id) >= 0;
        let selection = self.selection(request, is_replica);
        let repeated = match selection {
            // A follower may become the preferred replica without a change of the partition.
            ReplicaSelection::Rack(_) => None,
            _ if is_replica => None,
            _ => self.repeat_previous(request),
        };
        let opened = match &repeated {
            Some(repeated) => Ok((FetchContext::Sessionless, repeated.partitions_to_read())),
            None => self.open_session(request, role, (follower.is_some(), shards)),
        };
        self.sessions.update_watches(self.replicas);
        let (context, requested) = match opened {
            Ok(opened) => opened,
            Err(code) => return refuse(code),
        };
        let now_ms = self.cx.now.elapsed_ms;
        let max_wait_ms = u64::try_from(request.max_wait_ms).unwrap_or(0);
        let max_bytes = usize::try_from(request.max_bytes).unwrap_or(0);
        let mut max_bytes = max_bytes.min(self.cx.config.fetch_max_bytes);
        if self.caller.version < CONVERTED_BELOW {
            max_bytes = max_bytes.min(CONVERTED_BYTES_MAX);
        }
        let min_bytes = u64::try_from(request.min_bytes).unwrap_or(0);
        let mut held_ms = 0;
        if !is_replica {
            let quotas = self.cx.quotas_of(self.caller);
            held_ms = quotas.wait_ms(QuotaKey::Consumer);
            max_bytes = max_bytes.min(quotas.portion(QuotaKey::Consumer));
        }
        let min_bytes = min_bytes.min(max_bytes as u64);
        let is_home = matches!(role.membership, Membership::Home(_));
        let opened = AcceptedFetch {
            session: context.session(),
            shards,
            newcomers: shards.without(before),
            min_bytes,
            max_bytes,
        };
        let peeking = (!is_home || shards != own).then(|| PeekState::new(opened, is_home));
        let call = FetchCall {
            at_least_one: true,
            selection,
            denied: denied(self.cx, self.caller, is_replica, &requested),
            context,
            min_bytes,
            max_bytes,
            read_committed: request.isolation_level == READ_COMMITTED,
            follower,
            claim: ReplicaClaim::of(request),
            is_replica,
            is_pipelined,
            lacks_window: is_pipelined && request.max_bytes == 0,
            allows_long_wait: max_wait_ms > USUAL_WAIT_MS && is_interruptible(request),
            began_ms: now_ms,
            deadline_ms: now_ms.saturating_add(max_wait_ms),
            last: max_wait_ms == 0
                || held_ms > 0
                || (requested.is_empty() && repeated.is_none() && context == FetchContext::Sessionless),
            held_ms,
            requested,
            repeated,
        };
        let keys = call
            .requested
            .iter()
            .filter_map(|requested| key_of(self.cx, requested).ok());
        let unopened = self.replicas.unopened(keys);
        if !unopened.is_empty() {
            let timeout_ms = max_wait_ms.max(OPEN_TIMEOUT_MS);
            self.replicas
                .wait_until_open(self.cx, self.caller.id, unopened, timeout_ms);
            return NextAction::Wait(Fetch::Opening(call, peeking));
        }
        self.opened(call, peeking)
    }

    /// Finds out which partitions a request reads. Its session will have these `shards`.
    fn open_session(
        &mut self,
        request: &FetchRequest,
        role: FetchRole,
        (is_follower, shards): (bool, ShardSet),
    ) -> Result<(FetchContext, Vec<RequestedPartition>), ErrorCode> {
        let by_ids = self.caller.version >= TOPIC_IDS_SINCE;
        let requested = session_request(self.caller.id.connection, request, by_ids, (is_follower, shards));
        let (candidate, now_ms) = (self.cx.random.next() as u32, self.cx.now.elapsed_ms);
        let epoch = match request.session_epoch {
            // A session would keep the name, and repeat it in every response.
            0 | -1 if role.has_long_name => -1,
            _ if role.has_long_name => return Err(ErrorCode::INVALID_REQUEST),
            // A relay finds the leader by the partitions of a request, and requests in a session leave them out.
            0 if self.cx.config.cluster.is_tunnelled(&self.caller.connection) => -1,
            epoch => epoch,
        };
        let known = &mut PartitionLookup {
            image: &self.cx.image,
            recent: &mut self.replicas.recent,
        };
        let id = request.session_id;
        if matches!(role.membership, Membership::Member) && !requested.claims_replica {
            self.sessions.skip_to(id, epoch);
        }
        match role.membership {
            Membership::Newcomer if id != 0 => Ok((
                self.sessions.begin(id, epoch, &requested, now_ms, known),
                requested.requested,
            )),
            _ => self
                .sessions
                .open(id, epoch, requested, (candidate, now_ms), known),
        }
    }

    /// Continues the request once its logs are open.
    fn opened(&mut self, call: FetchCall, peeking: Option<Box<PeekState>>) -> NextAction<Fetch> {
        self.record_follower_fetch(&call, &call.requested);
        match peeking {
            Some(peeking) => self.peek(call, peeking),
            None => self.read(call),
        }
    }

    /// Records a follower's fetch offset, once for each request. It is the end of the follower's log, unless that log
    /// has diverged.
    fn record_follower_fetch(&mut self, call: &FetchCall, requested: &[RequestedPartition]) {
        let acknowledges = !call.is_pipelined || PlantedBug::SentAsAcknowledged.is_on();
        // A sender without the rights of a broker is denied all partitions.
        let Some(follower) = (call.follower).filter(|_| acknowledges && call.denied.first() != Some(&true))
        else {
            return;
        };
        self.replicas.on_follower_fetch(self.cx);
        for requested in requested {
            self.record_position(follower, call.claim, requested);
        }
    }

    /// Continues the request after a wait: the logs are open, enough bytes arrived, the time is over, or a partition is
    /// gone.
    pub(crate) fn resume(mut self, fetch: Fetch) -> NextAction<Fetch> {
        match fetch {
            Fetch::Opening(call, peeking) => self.opened(call, peeking),
            Fetch::Peeked(call, peeking) => self.peek(call, peeking),
            Fetch::Syncing(call, outcomes) => self.on_synced(call, outcomes),
            Fetch::Short(mut call) => {
                call.last = true;
                self.add_changed(&mut call);
                self.read(call)
            }
            Fetch::Reading(..) | Fetch::FindingAborted(..) | Fetch::Converting(..) | Fetch::Idle => {
                NextAction::Wait(fetch)
            }
        }
    }

    /// Adds the partitions that have changed since the request arrived. Returns whether there are any.
    fn add_changed(&mut self, call: &mut FetchCall) -> bool {
        if let Some(repeated) = &mut call.repeated {
            let has_changed = repeated.notice_changes(&mut self.replicas.recent, self.cx.metadata_index);
            if has_changed {
                call.requested = repeated.partitions_to_read();
                call.denied = denied(self.cx, self.caller, call.is_replica, &call.requested);
            }
            return has_changed;
        }
        let mut known = PartitionLookup {
            image: &self.cx.image,
            recent: &mut self.replicas.recent,
        };
        let mut news = self.sessions.changed_partitions(call.context, &mut known);
        if news.is_empty() {
            return false;
        }
        let mut checked: SmallList<_> = call.requested.iter().map(RequestedPartition::name).collect();
        checked.sort_unstable();
        news.retain(|requested| checked.binary_search(&requested.name()).is_err());
        drop(checked);
        let known = call.requested.len();
        call.requested.extend(news);
        call.denied = denied(self.cx, self.caller, call.is_replica, &call.requested);
        self.record_follower_fetch(call, &call.requested[known..]);
        true
    }

    /// Responds, or waits once if there are too few bytes and time is left.
    fn respond_or_wait(&mut self, mut call: FetchCall, outcomes: Vec<PartitionResult>) -> NextAction<Fetch> {
        if call.last || self.cx.now.elapsed_ms >= call.deadline_ms || !is_short(&call, &outcomes) {
            return self.respond(call, outcomes);
        }
        if self.add_changed(&mut call) {
            return self.read(call);
        }
        let bytes: usize = outcomes.iter().map(|outcome| outcome.records.len()).sum();
        self.wait(&call, &outcomes, call.min_bytes - bytes as u64, true);
        NextAction::Wait(Fetch::Short(call))
    }

    /// Makes the request wait for `missing` more bytes. `is_home` unless another shard has its deadline.
    fn wait(&mut self, call: &FetchCall, outcomes: &[PartitionResult], missing: u64, is_home: bool) {
        if self.wait_as_idle_follower(call, is_home) {
            return;
        }
        let deadline_ms = call.bytes_deadline_ms(is_home);
        let partitions = call.watched(outcomes);
        let reader = match (call.follower, call.read_committed) {
            (Some(_), _) => Reader::Follower,
            (None, true) => Reader::Committed,
            (None, false) => Reader::Consumer,
        };
        self.replicas
            .wait_for_bytes(self.cx, self.caller.id, partitions, missing, reader, deadline_ms);
    }
}

impl FetchCall {
    /// The offset up to which the client may read a partition.
    fn bound(&self, partition: &Partition) -> i64 {
        match (self.follower, self.read_committed) {
            (Some(_), _) => partition.fetchable_end(),
            (None, true) => partition.last_stable_offset(),
            (None, false) => partition.high_watermark(),
        }
    }

    /// The partitions whose changes end the request's wait.
    fn watched(&self, outcomes: &[PartitionResult]) -> Watched {
        match (self.context, &self.repeated) {
            (FetchContext::Incremental { session, .. }, _) => Watched::Session(session),
            (_, Some(repeated)) => repeated.watched(),
            (_, None) => Watched::Keys(outcomes.iter().filter_map(|outcome| outcome.key).collect()),
        }
    }

    /// What the session compares with its previous response.
    fn summaries(&self, outcomes: &[PartitionResult]) -> SmallList<(TopicRef, i32, PartitionSummary)> {
        let partitions = self.requested.iter().zip(outcomes);
        partitions
            .map(|(requested, outcome)| (requested.topic.clone(), requested.partition, outcome.summary()))
            .collect()
    }

    /// Whether the session need not check a partition again before it changes. A follower outside the ISR is checked
    /// each time, as it may join the ISR once its broker is active.
    fn has_settled(&self, partition: &Partition, offset: i64) -> bool {
        offset >= partition.fetchable_end()
            && match self.follower {
                Some((id, _)) => partition.followers.is_in_sync(id),
                None => !self.is_replica,
            }
    }
}

/// Whether a client asks for far more partitions than the cluster has. A Fetch is not cut into steps, as its partitions
/// share one wait and one budget of bytes.
fn is_excessive(cx: &Context, partitions: usize) -> bool {
    partitions > EXTRA_PARTITIONS_MAX + cx.image.partition_count()
}

#[cold]
fn refuse(error_code: ErrorCode) -> NextAction<Fetch> {
    NextAction::respond(FetchResponse {
        error_code,
        ..FetchResponse::default()
    })
}

/// Which partitions the client may not read. The session may have more topics than the request, so this is checked here
/// and not at the gate. A client that says it is a replica needs the rights of a broker.
fn denied(cx: &Context, caller: &Caller, is_replica: bool, requested: &[RequestedPartition]) -> Vec<bool> {
    let Some(client) = RequestContext::new(cx, caller) else {
        return Vec::new();
    };
    let is_denied = |requested: &RequestedPartition| {
        let name = match &requested.topic {
            TopicRef::Name(name) => Some(name),
            TopicRef::Id(id) => cx.image.topic(*id).map(|topic| &topic.name),
        };
        !client.may_read(name, is_replica)
    };
    requested.iter().map(is_denied).collect()
}

fn session_request(
    connection: ConnectionId,
    request: &FetchRequest,
    by_ids: bool,
    (is_follower, shards): (bool, ShardSet),
) -> SessionRequest {
    let topic_ref = |name: &Str, id: Uuid| match by_ids {
        true => TopicRef::Id(TopicId(id)),
        false => TopicRef::Name(name.detached()),
    };
    let requested = request.topics.iter().flat_map(|topic| {
        let named = topic_ref(&topic.topic, topic.topic_id);
        topic
            .partitions
            .iter()
            .map(move |partition| RequestedPartition::of(&named, partition))
    });
    let forgotten = request.forgotten_topics_data.iter().flat_map(|topic| {
        // One copy of the name for all partitions: it may be long, and they may be many.
        let named = topic_ref(&topic.topic, topic.topic_id);
        let partitions = topic.partitions.iter();
        partitions.map(move |partition| (named.clone(), *partition))
    });
    SessionRequest {
        connection,
        requested: requested.collect(),
        forgotten: forgotten.collect(),
        by_ids,
        is_follower,
        shards,
        claims_replica: request.replica_state.replica_id >= 0,
    }
}

impl RequestedPartition {
    fn of(topic: &TopicRef, partition: &FetchPartition) -> RequestedPartition {
        RequestedPartition {
            topic: topic.clone(),
            partition: partition.partition,
            offset: partition.fetch_offset,
            max_bytes: partition.partition_max_bytes,
            // Here, any negative epoch means none, unlike in other APIs.
            leader_epoch: partition.current_leader_epoch.max(-1),
            last_fetched_epoch: partition.last_fetched_epoch,
            log_start_offset: partition.log_start_offset,
            directory: partition.replica_directory_id,
        }
    }
}

fn key_of(cx: &Context, requested: &RequestedPartition) -> Result<LogKey, ErrorCode> {
    let topic_id = match &requested.topic {
        TopicRef::Id(id) => cx.image.topic(*id).ok_or(ErrorCode::UNKNOWN_TOPIC_ID)?.id,
        TopicRef::Name(name) => {
            cx.image
                .topic_by_name(name)
                .ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?
                .id
        }
    };
    Ok(LogKey {
        topic_id,
        partition: requested.partition,
    })
}

/// Whether there are too few bytes to respond. Readable bytes count even if they do not fit into the response.
fn is_short(call: &FetchCall, outcomes: &[PartitionResult]) -> bool {
    let bytes: usize = outcomes.iter().map(|outcome| outcome.records.len()).sum();
    let goes_on = |outcome: &PartitionResult| bytes > 0 && (0..outcome.bound).contains(&outcome.next_offset);
    let waits = |outcome: &PartitionResult| {
        outcome.error == ErrorCode::NONE && outcome.diverging.is_none() && outcome.preferred_replica.is_none()
    };
    (bytes as u64) < call.min_bytes && !outcomes.iter().any(goes_on) && outcomes.iter().all(waits)
}

impl PartitionResult {
    fn failed(key: Option<LogKey>, error: ErrorCode) -> PartitionResult {
        PartitionResult {
            key,
            error,
            high_watermark: -1,
            last_stable_offset: -1,
            log_start_offset: -1,
            log_state: ReplicaLogState::default(),
            diverging: None,
            preferred_replica: None,
            bound: -1,
            records: Records::default(),
            bytes: PartitionBytes::NONE,
            is_tentative: false,
            next_offset: -1,
            is_settled: false,
            needs_commit_sync: false,
            aborted_job: None,
            aborted: Vec::new(),
        }
    }

    fn take(&mut self, extents: FetchedBatches) {
        self.next_offset = extents.next_offset;
        self.records = extents.records;
    }

    fn take_file(&mut self, read: FileRead) {
        match read {
            Ok(batches) => self.take(batches),
            Err(code) => *self = PartitionResult::failed(self.key, code),
        }
    }

    fn summary(&self) -> PartitionSummary {
        PartitionSummary {
            error: self.error,
            has_records: !self.records.is_empty(),
            diverges: self.diverging.is_some(),
            is_redirected: self.preferred_replica.is_some(),
            high_watermark: self.high_watermark,
            log_start_offset: self.log_start_offset,
            key: self.key,
            is_settled: self.is_settled,
        }
    }
}
