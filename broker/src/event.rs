//! Events and effects: everything that passes between the state machines of a node and their driver.

use klamm_consensus::{ControllerRequest, ControllerResponse, PublishedImage, QuorumState};
use klamm_protocol::ids::BrokerId;
use klamm_storage::sys::Shortage;
use klamm_storage::{IoCompletion, IoJob};

use crate::codec::{Inbound, Outbound};
use crate::connection::{PartReply, ShardMessage};
use crate::job::{Job, JobDone};
use crate::loggers::Loggers;
use crate::peers::{PeerCall, PeerReply};
use crate::shard_report::ControlEvents;
use crate::{CloseReason, ConnectionId, ConnectionInfo, IoQueueId, RequestId, ShardId, Sharding};

/// Something that happened.
pub enum Event {
    /// A client connected. A second event for the same connection names the client for which another broker
    /// has opened the connection.
    Connected(ConnectionId, ConnectionInfo),
    /// A connection is gone; it gets no more responses.
    Disconnected(ConnectionId),
    /// A client sent a request.
    Request(RequestId, Inbound),
    /// For a shard: a message from a connection's [`Splitter`](crate::connection::Splitter).
    ToShard(ShardMessage),
    /// For the control plane: events from shards.
    Referred(ControlEvents),
    /// An I/O queue has completed some of its jobs.
    IoQueue(IoQueueId, Vec<IoCompletion>),
    /// A job has ended.
    Job(JobDone),
    /// The result of an [`Effect::Send`].
    Reply(PeerReply),
    /// The control plane asks the quorum for something.
    ToQuorum(ToQuorum),
    /// The quorum reports to the control plane, in this order.
    FromQuorum(Vec<FromQuorum>),
    /// The state machine's `next_deadline_ms` has passed.
    Tick,
    /// The broker has to shut down cleanly. [`Effect::Stopped`] reports when it has.
    Shutdown,
}

impl Event {
    /// Whether the quorum takes this event, wherever it comes from. The quorum also takes all events of connections
    /// to a controller's listener.
    pub fn is_for_quorum(&self) -> bool {
        match self {
            Event::IoQueue(io_queue, _) => *io_queue == IoQueueId::METADATA,
            Event::Reply(reply) => reply.channel.is_of_quorum(),
            Event::ToQuorum(_) => true,
            _ => false,
        }
    }

    /// The shard that takes this event: it waits for the result of the job or of the request to another broker, or it
    /// has the log of the I/O completions. `None` if the control plane takes the event. The completions in one event
    /// must be for logs of one shard.
    #[inline]
    pub fn shard(&self, sharding: Sharding) -> Option<ShardId> {
        match self {
            Event::IoQueue(io_queue, dones) if *io_queue != IoQueueId::METADATA => {
                Some(sharding.of(dones.first()?.key()))
            }
            Event::Job(done) => done.request()?.shard(),
            Event::Reply(reply) => ShardId::marked_in(reply.id),
            _ => None,
        }
    }
}

/// What the control plane asks of the quorum.
#[allow(clippy::large_enum_variant, reason = "nearly all of them are requests")]
pub enum ToQuorum {
    /// The controller on this node has to decide this. [`FromQuorum::Decided`] repeats the token.
    Decide(u64, ControllerRequest),
    /// This DescribeQuorum request needs [`FromQuorum::Described`].
    Describe(RequestId),
    /// This node is about to stop: another voter has to lead.
    Resign,
}

/// What the quorum reports to the control plane.
pub enum FromQuorum {
    /// The active controller has changed.
    Controller(Option<BrokerId>),
    /// The metadata has changed.
    Published(PublishedImage),
    /// The response to [`ToQuorum::Decide`]. The metadata that it refers to was published before it.
    Decided(u64, ControllerResponse),
    /// The response to [`ToQuorum::Describe`].
    Described(RequestId, QuorumState),
    /// A write to the metadata log lacked this resource.
    Short(Shortage),
    /// Whether the disk of the metadata log hangs.
    Stalled(bool),
}

/// What the driver has to do.
pub enum Effect {
    /// Send this response.
    Response(RequestId, Outbound),
    /// This request has no response (acks=0). The next request may begin.
    NoResponse(RequestId),
    /// Give a shard's reply to the [`Splitter`](crate::connection::Splitter) of the request's connection. If that is
    /// gone, give the shard [`Event::Disconnected`]: the request may have overtaken the first one.
    Part(RequestId, ShardId, PartReply),
    /// Note the time at which a Produce has got this far. Metrics and traces use it. The connection may then
    /// free the request's memory.
    Reached(RequestId, ProduceStage),
    /// Read no further request of this connection until this time ([`Now::elapsed_ms`](crate::Now)). Responses still
    /// leave.
    Throttle(ConnectionId, u64),
    /// Close this connection.
    Close(ConnectionId, CloseReason),
    /// Run these jobs on an I/O queue, in order.
    IoQueue(IoQueueId, Vec<IoJob>),
    /// Run this on a thread that may block, and return its result as [`Event::Job`].
    Job(Job),
    /// Send a request to another broker, and return its result as [`Event::Reply`].
    Send(Box<PeerCall>),
    /// Deliver this event from control plane to quorum or back, after those that were passed before it. Only the
    /// broker's own requests to the controller and [`ToQuorum::Resign`] may overtake those of clients. A shard passes
    /// events to the control plane; there, an [`Event::IoQueue`] has to be handled before any later completion of the same
    /// thread.
    Pass(Box<Event>),
    /// Log at these levels from now on.
    Loggers(Loggers),
    /// All is closed and synced: the process may end.
    Stopped,
    /// The broker cannot go on, for this reason. The process has to end.
    Failed(String),
}

/// How far a Produce has got before its response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProduceStage {
    /// Its batches have their offsets and wait for the disk.
    Appended,
    /// The leader has written one of its batches, and in-sync followers still lack that batch.
    Written,
}
