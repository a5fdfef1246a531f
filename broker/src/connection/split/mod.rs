//! Splits a connection's Produce and Fetch requests among the shards that have their partitions, and joins the
//! responses.
//!
//! A request for one shard takes the fast path: it passes whole, and its shard responds to the client. Messages reach
//! each shard in the order of their [`SplitterStep`]s, so the batches of a partition stay in order. Replies may arrive
//! in any order.

mod acknowledgement;
mod fetch;
mod idle;
mod join;
mod produce;

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use klamm_consensus::MetadataImage;
use klamm_protocol::Str;
use klamm_protocol::frame::RequestHeader;
use klamm_protocol::ids::TopicId;
use klamm_storage::bug::PlantedBug;
use klamm_storage::{LogKey, ReadJob};

pub(crate) use self::fetch::{AcceptedFetch, AvailableBytes, FetchRole, Membership, ReadShare};
pub(crate) use self::idle::IdlePartition;
use self::idle::{IdleScope, IdleShards};
use super::fetch_budget::{FileBudget, FileRead};
use crate::codec::{Inbound, Outbound, Request, RequestCost};
use crate::{ConnectionId, ConnectionInfo, IoQueueId, RequestId, ShardId, Sharding};

/// The first version of Produce and of Fetch that names topics by id (KIP-516).
const TOPIC_IDS_SINCE: i16 = 13;

/// Most names of topics whose ids a connection remembers.
const KNOWN_TOPICS_MAX: usize = 32;

/// Splits one connection's Produce and Fetch requests among the shards, and joins their responses.
pub struct Splitter {
    id: ConnectionId,
    connection: Arc<ConnectionInfo>,
    sharding: Sharding,
    ids: TopicIds,
    /// The Produces that several shards have, by sequence.
    produces: BTreeMap<u64, produce::SplitProduce>,
    /// The latest Fetch. A connection has one at a time.
    fetch: Option<Box<fetch::SplitFetch>>,
    /// The shards that its next Fetch can leave out.
    idle: IdleShards,
    /// For [`PlantedBug::OvertakenPart`].
    overtaken: Option<Box<SplitterStep>>,
}

/// What the driver has to do for a splitter.
#[allow(clippy::large_enum_variant, reason = "nearly all are requests or responses")]
pub enum SplitterStep {
    /// Deliver this message to a shard, after the messages of earlier steps.
    ToShard(ShardId, ShardMessage),
    /// Send the response to the request with this sequence; `None` if it has none (acks=0).
    Response(u64, Option<Outbound>),
    /// The leaders of all shards have written their batches of this Produce.
    Written(u64),
}

/// A splitter's command to a shard, with the request that it belongs to.
pub struct ShardMessage {
    pub(crate) id: RequestId,
    pub(crate) command: ShardCommand,
}

#[allow(clippy::large_enum_variant, reason = "nearly all begin a request")]
pub(crate) enum ShardCommand {
    Begin(BeginRequest),
    /// Respond to a Fetch that has peeked.
    Read(ReadShare),
    /// To the home shard of a Fetch that has peeked: have a job read the files of all its parts.
    ReadFiles(Vec<(IoQueueId, ReadJob)>, FileBudget),
    /// Drop a Fetch that has peeked.
    Cancel,
    /// End the fetch session with this id.
    EndSession(i32),
}

/// A request, or a shard's part of it.
pub(crate) struct BeginRequest {
    pub connection: Arc<ConnectionInfo>,
    pub inbound: Inbound,
    /// Only the first part counts as a request, and has its cost.
    pub is_first: bool,
    /// The size of the whole request.
    pub bytes: usize,
    /// Whether the response goes to the splitter. The first part of a Fetch finds that out itself.
    pub is_part: bool,
    /// Set for a Fetch, unless it is the acknowledgement of a pipelined one.
    pub role: Option<FetchRole>,
}

/// What a shard tells the splitter about its part of a request.
pub struct PartReply(pub(crate) Reply);

#[allow(clippy::large_enum_variant, reason = "most are responses")]
pub(crate) enum Reply {
    /// The response to the part; `None` if it has none (acks=0).
    Response(Option<Outbound>),
    /// The leader has written a batch of the part, and in-sync followers still lack it.
    Written,
    Peek(AvailableBytes),
    /// Records have arrived for a part that has peeked. By itself, it still misses so many bytes for `min_bytes`.
    Missing(u64),
    /// The results of [`ShardCommand::ReadFiles`].
    Files(Vec<FileRead>),
    /// The part has no news, and the shard will tell when it has some. Without a session, this has its response.
    Idle(Vec<IdlePartition>),
    /// The shard is no longer idle. This belongs to the request that it was last asked for, which may be long done.
    Changed,
}

/// What all parts of a request have in common.
struct RequestEnvelope {
    id: RequestId,
    connection: Arc<ConnectionInfo>,
    header: RequestHeader,
    /// Until the first part takes it.
    cost: Option<RequestCost>,
    bytes: usize,
}

impl RequestEnvelope {
    fn begin(
        &mut self,
        shard: ShardId,
        request: Request,
        is_part: bool,
        role: Option<FetchRole>,
    ) -> SplitterStep {
        let begin = BeginRequest {
            connection: Arc::clone(&self.connection),
            is_first: self.cost.is_some(),
            inbound: Inbound {
                header: self.header.clone(),
                request,
                cost: self.cost.take().unwrap_or_default(),
            },
            bytes: self.bytes,
            is_part,
            role,
        };
        self.message(shard, ShardCommand::Begin(begin))
    }

    fn message(&self, shard: ShardId, command: ShardCommand) -> SplitterStep {
        SplitterStep::ToShard(shard, ShardMessage { id: self.id, command })
    }
}

/// The control plane's metadata: its index in the metadata log, and a function that returns the image.
pub type Metadata<'a> = (u64, &'a dyn Fn() -> Arc<MetadataImage>);

/// The ids of the topics that a connection has named, so that its requests need not touch the image that all share.
#[derive(Default)]
struct TopicIds {
    metadata_index: u64,
    by_name: BTreeMap<Str, TopicId>,
}

/// Finds the shards of a request's partitions.
struct ShardRouter<'a> {
    sharding: Sharding,
    /// Only for a request that names its topics, on a broker with several shards.
    ids: Option<&'a mut TopicIds>,
    image: LazyCell<Arc<MetadataImage>, &'a dyn Fn() -> Arc<MetadataImage>>,
}

impl ShardRouter<'_> {
    /// Returns a function from a topic's partitions to their shards. An unknown topic goes to any shard, which refuses
    /// it.
    fn of(&mut self, name: &Str, id: TopicId) -> impl Fn(i32) -> ShardId + use<> {
        let named = self.ids.as_mut().and_then(|ids| {
            if let Some(id) = ids.by_name.get(name) {
                return Some(*id);
            }
            let topic = self.image.topic_by_name(name)?;
            if ids.by_name.len() < KNOWN_TOPICS_MAX {
                ids.by_name.insert(topic.name.clone(), topic.id);
            }
            Some(topic.id)
        });
        let (sharding, topic_id) = (self.sharding, named.unwrap_or(id));
        move |partition| sharding.of(LogKey { topic_id, partition })
    }
}

impl Splitter {
    /// The splitter of a new connection.
    pub fn new(id: ConnectionId, connection: ConnectionInfo, sharding: Sharding) -> Splitter {
        Splitter {
            id,
            connection: Arc::new(connection),
            sharding,
            ids: TopicIds::default(),
            produces: BTreeMap::new(),
            fetch: None,
            idle: IdleShards::default(),
            overtaken: None,
        }
    }

    /// Whether a request goes to shards. The control plane takes all others.
    pub fn takes(inbound: &Inbound) -> bool {
        matches!(inbound.request, Request::Produce(_) | Request::Fetch(_))
    }

    /// Begins a request. `index` is the control plane's metadata index. `image` gives its metadata, as of that index or
    /// a later one, and is called only if that is needed.
    ///
    /// # Panics
    /// If the splitter does not [take](Splitter::takes) the request.
    pub fn begin(
        &mut self,
        sequence: u64,
        inbound: Inbound,
        (index, image): Metadata<'_>,
        steps: &mut Vec<SplitterStep>,
    ) {
        let (sharding, connection) = (self.sharding, self.id);
        let has_names = sharding.count() > 1 && inbound.header.api_version < TOPIC_IDS_SINCE;
        if std::mem::replace(&mut self.ids.metadata_index, index) != index {
            self.ids.by_name.clear();
        }
        let mut routes = ShardRouter {
            sharding,
            ids: has_names.then_some(&mut self.ids),
            image: LazyCell::new(image),
        };
        let whole = RequestEnvelope {
            id: RequestId { connection, sequence },
            connection: Arc::clone(&self.connection),
            header: inbound.header,
            cost: Some(inbound.cost),
            bytes: inbound.cost.bytes,
        };
        let overtaken = self.overtaken.take();
        match inbound.request {
            Request::Fetch(request) if super::pipeline::is_acknowledgement(&request) => {
                acknowledgement::split(whole, request, &mut routes, steps);
            }
            Request::Produce(call) => {
                if let Some(joining) = produce::split(whole, call, &mut routes, steps) {
                    self.produces.insert(sequence, joining);
                    self.overtaken = steps.pop_if(|_| PlantedBug::OvertakenPart.is_on()).map(Box::new);
                }
            }
            Request::Fetch(request) => {
                let scope = IdleScope::of(&request, whole.header.api_version, index);
                self.fetch = fetch::begin(whole, request, (&mut self.idle, scope), &mut routes, steps);
            }
            _ => unreachable!("the node takes the other requests"),
        }
        steps.extend(overtaken.map(|step| *step));
    }

    /// Takes a shard's reply about the request with this sequence.
    pub(crate) fn on_reply(
        &mut self,
        sequence: u64,
        shard: ShardId,
        reply: PartReply,
        steps: &mut Vec<SplitterStep>,
    ) {
        steps.extend(self.overtaken.take().map(|step| *step));
        if matches!(reply.0, Reply::Changed) {
            match &mut self.fetch {
                Some(fetch) => fetch.on_changed(shard, &mut self.idle, steps),
                None => {
                    self.idle.remove(shard);
                    self.idle.forget_changed();
                }
            }
        } else if let Some(joining) = self.produces.get_mut(&sequence) {
            if joining.on_reply(sequence, shard, reply.0, steps) {
                self.produces.remove(&sequence);
            }
        } else if let Some(fetch) = self.fetch.as_mut().filter(|fetch| fetch.sequence() == sequence)
            && fetch.on_reply(shard, reply.0, &mut self.idle, steps)
        {
            self.fetch = None;
        }
    }
}
