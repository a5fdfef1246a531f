//! The share coordinator stores the progress of share groups in each partition (KIP-932).
//!
//! The leader of a partition gives its records to members and handles their acknowledgements (`crate::share`). The
//! result is stored here, so that the next leader can go on from it. Each pair of group and partition has its own
//! state, in a partition of `__share_group_state` that follows from both names. [`ShareCoordinator`] is a pure state
//! machine like the other coordinators, with a shard for each partition of the topic that this broker leads.

mod question;
mod records;
mod rpc;
mod shard;
mod state;

use std::collections::{BTreeSet, VecDeque};

use klamm_protocol::ids::TopicId;

use super::shards::{Sharded, Shards, ToAppend};
use crate::Now;
use crate::config::BrokerConfig;
pub(crate) use question::{StateAnswer, StateKey, StateRequest};
pub(crate) use rpc::{StateApi, StateRpc, answered, peer_answer, peer_request};
use shard::{Reply, ShareShard};
pub(crate) use state::{ShareState, StateBatch, StateChange};

/// Settings of the share coordinator, each with its name in Kafka.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ShareCoordinatorConfig {
    /// Partitions of `__share_group_state`. `share.coordinator.state.topic.num.partitions`.
    pub partitions: i32,
    /// Changes after which the whole state is written again. `share.coordinator.snapshot.update.records.per.snapshot`.
    pub updates_max: i32,
    /// How often old records are deleted. `share.coordinator.state.topic.prune.interval.ms`.
    pub prune_interval_ms: u64,
    /// The largest batch that the topic accepts.
    pub batch_bytes_max: usize,
}

impl From<&BrokerConfig> for ShareCoordinatorConfig {
    fn from(broker: &BrokerConfig) -> ShareCoordinatorConfig {
        ShareCoordinatorConfig {
            partitions: broker.share.topic_num_partitions,
            updates_max: broker.share.updates_per_snapshot,
            prune_interval_ms: broker.share.prune_interval_ms,
            batch_bytes_max: broker.topic_defaults.max_message_bytes as usize,
        }
    }
}

/// Output of the coordinator.
#[derive(Debug)]
pub(crate) enum Output {
    /// As for the other coordinators.
    Append { partition: i32, batch: ToAppend },
    /// The answer to the request with this number.
    Answer(u64, StateAnswer),
    /// Records of a partition before this offset are obsolete.
    Prune { partition: i32, offset: i64 },
}

/// The share coordinator of a broker.
#[derive(Debug)]
pub(crate) struct ShareCoordinator {
    config: ShareCoordinatorConfig,
    shards: Shards<ShareShard>,
    outputs: VecDeque<Output>,
}

impl ShareCoordinator {
    pub fn new(config: ShareCoordinatorConfig) -> ShareCoordinator {
        ShareCoordinator {
            config,
            shards: Shards::new(),
            outputs: VecDeque::new(),
        }
    }

    /// Handles a request. [`drain`](Self::drain) returns the answer once the records that it depends on are committed.
    pub fn ask(&mut self, now: Now, number: u64, key: &StateKey, request: StateRequest) {
        match self.shards.active(key.state_partition(self.config.partitions)) {
            Ok(shard) => shard.ask(now, number, key, request),
            Err(code) => self.outputs.push_back(Output::Answer(number, code.into())),
        }
    }

    /// Topics were deleted: the progress of groups in them goes too.
    pub fn topics_deleted(&mut self, now: Now, topics: &BTreeSet<TopicId>) {
        for shard in self.shards.all() {
            shard.topics_deleted(now, topics);
        }
    }

    /// Takes the output, in order, as for the other coordinators.
    pub fn drain(&mut self) -> Vec<Output> {
        let (replies, batches) = self.shards.drain(self.config.batch_bytes_max);
        for reply in replies {
            self.emit(reply);
        }
        let appends = batches
            .into_iter()
            .map(|(partition, batch)| Output::Append { partition, batch });
        self.outputs.drain(..).chain(appends).collect()
    }
}

impl Sharded for ShareCoordinator {
    type Shard = ShareShard;

    fn shards(&mut self) -> &mut Shards<ShareShard> {
        &mut self.shards
    }

    fn get_shards(&self) -> &Shards<ShareShard> {
        &self.shards
    }

    fn new_shard(&mut self) -> ShareShard {
        ShareShard::new(self.config.clone())
    }

    fn emit(&mut self, reply: Reply) {
        self.outputs.push_back(match reply {
            Reply::Answer(number, answer) => Output::Answer(number, answer),
            Reply::Prune(key, offset) => Output::Prune {
                partition: key.state_partition(self.config.partitions),
                offset,
            },
        });
    }
}
