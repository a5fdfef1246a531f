//! The invariants, whatever fails. Clients report the responses that they get; the first contradiction ends the run.
//!
//! - **No lost write**: an acknowledged record can be read at its acknowledged offset.
//! - **Offset agreement**: every read of an offset returns the same value.
//! - **Polls without gaps**: a consumer that continues at its position misses no offset, and sees none twice.
//! - **No duplicate**: a record of an idempotent producer has at most one offset.
//! - **Committed offsets stay**: a group's offset is the one committed last. Generations grow, and in each of them
//!   a partition has one owner.
//! - **Metadata stays**: a topic that was created exists until it is deleted, and then never again.
//! - **The log start stays**: the start of a log never goes back while the broker runs, and only offsets
//!   before it are out of range.
//! - **The last record of a key stays** in a compacted topic.
//! - **All or nothing**: `read_committed` consumers see a committed transaction completely, in order and once, and
//!   nothing of an open or aborted one. Only a power cut of all replicas of a topic that does not sync may leave
//!   earlier transactions incomplete.
//! - **Each record of a share group has one outcome**: a member accepts it, or it becomes a dead letter.
//! - A high watermark is never below records that were acknowledged before the request for it.
//!
//! Killing the process must not lose anything. A power cut may lose unsynced data, so after it, earlier records and
//! group offsets are no longer required. This does not apply to topics that sync before the acknowledgement, nor to
//! metadata: these must stay complete.

mod groups;
mod ledger;
mod owners;
mod queue;
mod record;
mod replicated;
mod table;
mod topics;

pub use groups::GroupChecker;
pub use ledger::{Entry, TransactionChecker, TransactionState};
pub use owners::{Commit, OwnershipChecker};
pub use queue::{RecordPosition, ShareChecker};
pub use record::{Sent, Value, key_of};
pub use replicated::ReplicationChecker;
pub use table::{CompactionChecker, LIFE};
pub use topics::{LogStartBound, TopicGuarantees};

use std::collections::{BTreeMap, BTreeSet};

use klamm_protocol::Uuid;

/// The time of a request: its response says nothing about later power cuts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestTime {
    pub(crate) power_cuts: u64,
}

/// All data that clients have reported.
#[derive(Default)]
pub struct Checker {
    failure: Option<String>,
    power_cuts: u64,
    /// How often the broker's process has ended, for any reason.
    ends: u64,
    topics: BTreeMap<Uuid, topics::Topic>,
    partitions: BTreeMap<(Uuid, i32), topics::Partition>,
    sent: BTreeMap<Value, Sent>,
    next_value: Value,
    /// Ids of topics whose deletion was acknowledged.
    deleted: BTreeSet<Uuid>,
    /// The consumer group.
    pub group: GroupChecker,
    /// Transactions.
    pub ledger: TransactionChecker,
    /// The topic of a run with several brokers.
    pub replicated: ReplicationChecker,
    /// The topic of a share group.
    pub queue: ShareChecker,
    /// The compacted topic of a run with several brokers.
    pub table: CompactionChecker,
    /// Counts of checks, to notice runs that test nothing.
    pub counts: Counts,
}

/// Counts of a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// Records acknowledged.
    pub acked: u64,
    /// Records read; repeated reads count each time.
    pub read: u64,
    /// Records read from followers.
    pub read_nearby: u64,
    /// Offsets committed.
    pub commits: u64,
    /// Topics created and deleted.
    pub topic_changes: u64,
    /// Rebalances of the group that ended with an assignment.
    pub generations: u64,
    /// Transactions committed.
    pub transactions: u64,
    /// Records that members of a share group have accepted.
    pub accepted: u64,
    /// Records with dead letters.
    pub dead_letters: u64,
}

impl Counts {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Counts) {
        self.acked += other.acked;
        self.read += other.read;
        self.read_nearby += other.read_nearby;
        self.commits += other.commits;
        self.topic_changes += other.topic_changes;
        self.generations += other.generations;
        self.transactions += other.transactions;
        self.accepted += other.accepted;
        self.dead_letters += other.dead_letters;
    }
}

impl Checker {
    /// The first violated invariant.
    pub fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Reports a violated invariant.
    pub fn fail(&mut self, what: String) {
        self.failure.get_or_insert(what);
    }

    /// Records the present time, before a request.
    pub fn request_time(&self) -> RequestTime {
        RequestTime {
            power_cuts: self.power_cuts,
        }
    }

    /// The broker's process ended.
    pub fn ended(&mut self) {
        self.ends += 1;
    }

    /// The power was cut: forget everything that did not have to be durable.
    pub fn power_cut(&mut self) {
        self.power_cuts += 1;
        let is_durable = |topic: &Uuid| self.topics.get(topic).is_some_and(|topic| topic.promise.durable);
        for ((topic, _), partition) in &mut self.partitions {
            if !is_durable(topic) {
                *partition = topics::Partition::default();
            }
        }
        self.group.power_cut(is_durable);
        self.ledger.power_cut();
    }

    /// A broker has ended after an I/O error.
    pub fn disk_failed(&mut self) {
        let is_durable = |topic: &Uuid| self.topics.get(topic).is_some_and(|topic| topic.promise.durable);
        self.group.disk_failed(is_durable);
    }

    fn is_current(&self, request_time: RequestTime) -> bool {
        request_time.power_cuts == self.power_cuts
    }
}
