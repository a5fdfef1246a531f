//! Events that a shard sends to the control plane: everything that concerns more than its own partitions and requests.
//!
//! Events from different threads reach the control plane in any order, and their shard continues meanwhile. So an event
//! names a partition but does not carry its state: the control plane reads the current state.

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::ids::BrokerId;
use klamm_protocol::messages::fetch::FetchRequest;
use klamm_protocol::{ErrorCode, Str};
use klamm_storage::LogKey;
use klamm_storage::sys::Shortage;

use crate::connection::Caller;
use crate::connection::old_clients::{Conversion, Sender};
use crate::job::ReadFault;
use crate::{IoQueueId, RequestId};

/// The control events that one or more shard events have caused.
pub struct ControlEvents(pub(crate) Vec<ControlEvent>);

impl ControlEvents {
    /// Adds the events of another shard. The parts of one Produce share one request to their transaction's coordinator.
    pub(crate) fn add(&mut self, later: ControlEvents) {
        for control_event in later.0 {
            let ControlEvent::AddPartitionsToTxn(mut beginning) = control_event else {
                self.0.push(control_event);
                continue;
            };
            let sibling = self.0.iter_mut().find_map(|earlier| match earlier {
                ControlEvent::AddPartitionsToTxn(earlier) if earlier.is_sibling_of(&beginning) => {
                    Some(earlier)
                }
                _ => None,
            });
            let Some(sibling) = sibling else {
                self.0.push(ControlEvent::AddPartitionsToTxn(beginning));
                continue;
            };
            sibling.parts.append(&mut beginning.parts);
            for (topic, mut partitions) in beginning.partitions {
                sibling
                    .partitions
                    .entry(topic)
                    .or_default()
                    .append(&mut partitions);
            }
        }
    }
}

/// An event that a shard sends to the control plane.
pub(crate) enum ControlEvent {
    /// Batches begin a transaction in their partitions, and its coordinator has to agree.
    AddPartitionsToTxn(Box<TransactionStart>),
    /// The transaction marker with this number is committed or has failed.
    MarkerWritten {
        number: u64,
        code: ErrorCode,
    },
    /// The Fetch of a replica that repairs its log, which a log in repair serves too.
    Repair(Box<(Caller, FetchRequest)>),
    /// A request in a version that Kafka 4.0 would refuse.
    OldRequest(Sender),
    /// Records were converted for such a request.
    Converted(Sender, Conversion),
    Replicas(ReplicaEvent),
}

/// The partitions in which a producer begins to write a transaction.
pub(crate) struct TransactionStart {
    /// The parts of one Produce that wait for the coordinator; never none.
    pub parts: Vec<RequestId>,
    pub transactional_id: Str,
    pub producer_id: i64,
    pub producer_epoch: i16,
    /// By the name of their topic.
    pub partitions: BTreeMap<Str, BTreeSet<i32>>,
    /// Whether the coordinator adds them to the transaction (KIP-890). Otherwise the producer must have done that.
    pub adds: bool,
}

impl TransactionStart {
    fn is_sibling_of(&self, other: &TransactionStart) -> bool {
        self.parts[0].whole() == other.parts[0].whole()
            && (self.producer_id, self.producer_epoch) == (other.producer_id, other.producer_epoch)
    }
}

/// A change in a shard that the control plane's `replica` module has to handle.
pub(crate) enum ReplicaEvent {
    /// Requests wait for these logs, which are not open.
    LogsNeeded(Vec<LogKey>),
    /// A partition for which the control plane waits has advanced, or has deleted records.
    Advanced(LogKey),
    /// The ISR of a partition should change.
    WrongIsr(LogKey),
    /// A log has to be synced at this time, and not at a later one that was named before.
    SyncDue {
        key: LogKey,
        at_ms: u64,
        instead_of_ms: Option<u64>,
    },
    /// A log has its first record that no background sync covers.
    Unsynced(IoQueueId, LogKey),
    /// A log needs a sync at the bounded rate.
    SyncAwaited(IoQueueId, LogKey),
    /// The checkpoints are out of date.
    CheckpointDue,
    /// The producers of all logs exceed their share of the memory limit.
    TooManyProducers,
    /// A log has found damage.
    Damaged(LogKey),
    /// Reads have failed.
    ReadFaults(Vec<(LogKey, ReadFault)>),
    /// A log has work to retry once a shortage is over.
    Short(IoQueueId, LogKey, Shortage),
    /// The disk has failed, for this reason.
    DiskFailed(IoQueueId, String),
    /// A log is closed, or out of service.
    Closed(LogKey),
    /// A follower should start at the end of its tier.
    BehindTier(LogKey),
    /// Readers wait for blocks of the tier.
    Downloads,
    /// A follower refuses to truncate committed records, or finds that it lacks some. The next heartbeat has to say so.
    ForController(LogKey),
    /// A follower's log has a hole or is outdated, and its leader's log can be copied beside it.
    CopyDue(LogKey),
    /// The connection to a leader has failed.
    LeaderLost(BrokerId),
    /// Followers reach this broker.
    FollowerHeard,
}

impl From<ReplicaEvent> for ControlEvent {
    fn from(news: ReplicaEvent) -> ControlEvent {
        ControlEvent::Replicas(news)
    }
}
