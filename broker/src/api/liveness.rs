//! Which leader and which offline replicas a client is told of, in Metadata and DescribeTopicPartitions.

use klamm_consensus::{Broker, NO_LEADER, PartitionState};
use klamm_protocol::ids::{BrokerId, TopicId};
use klamm_storage::LogKey;

use crate::ConnectionInfo;
use crate::context::Context;
use crate::metadata::brokers::live_address;
use crate::metadata::unreachable_brokers::UnreachableBrokers;
use crate::replica::{HostedPartition, Replicas};

/// What this broker knows about the brokers that one client can use.
pub(crate) struct BrokerLiveness<'a> {
    cx: &'a Context,
    replicas: &'a Replicas,
    /// The brokers that are not fenced and have the client's listener, in the order of their ids.
    usable: Vec<&'a Broker>,
    /// Leaders to which the connection has just failed. A client that got one of them as leader would wait for it;
    /// without a leader, it retries at once.
    lost: Vec<BrokerId>,
}

/// The replicas of a partition as a client sees them.
pub(crate) struct ServingReplicas {
    /// -1 for none. Any other leader is in the list of brokers.
    pub leader_id: i32,
    pub offline_replicas: Vec<i32>,
}

impl<'a> BrokerLiveness<'a> {
    pub(crate) fn new(
        cx: &'a Context,
        replicas: &'a Replicas,
        unreachable: &UnreachableBrokers,
        connection: &ConnectionInfo,
    ) -> BrokerLiveness<'a> {
        let brokers = cx.image.brokers().map(|broker| &**broker);
        let usable = brokers.filter(|broker| live_address(cx, connection, broker.id).is_some());
        BrokerLiveness {
            cx,
            replicas,
            usable: usable.collect(),
            lost: unreachable.lost(cx.now.elapsed_ms).collect(),
        }
    }

    /// The leader and the offline replicas of a partition (Kafka: `KRaftMetadataCache.isReplicaOffline`).
    pub(crate) fn serving(
        &self,
        topic_id: TopicId,
        index: i32,
        partition: &PartitionState,
    ) -> ServingReplicas {
        let key = LogKey {
            topic_id,
            partition: index,
        };
        let is_offline = |id: &BrokerId| match self.usable_broker(*id) {
            None => true,
            Some(_) if *id == self.cx.broker() => self.is_out_of_service(key),
            Some(broker) => has_lost_directory(broker, partition),
        };
        let leader = partition.leader;
        let leads = !is_offline(&leader) && !self.lost.contains(&leader);
        let offline = partition.replicas.iter().filter(|id| is_offline(id));
        ServingReplicas {
            leader_id: if leads { leader.0 } else { NO_LEADER.0 },
            offline_replicas: offline.map(|id| id.0).collect(),
        }
    }

    /// Whether a broker runs, but without the client's listener.
    pub(crate) fn lacks_listener(&self, id: BrokerId) -> bool {
        let broker = self.cx.image.broker(id);
        broker.is_some_and(|broker| !self.cx.is_fenced(broker)) && self.usable_broker(id).is_none()
    }

    fn usable_broker(&self, id: BrokerId) -> Option<&Broker> {
        let at = self.usable.binary_search_by_key(&id, |broker| broker.id);
        at.ok().map(|at| self.usable[at])
    }

    /// Whether this broker cannot serve its replica of a partition.
    fn is_out_of_service(&self, key: LogKey) -> bool {
        // The lookup is lazy, so that a Metadata request rarely has to borrow a shard.
        let hosted = || self.replicas.get(&key);
        self.replicas.failed().contains_key(&key.topic_id)
            && hosted().is_some_and(HostedPartition::is_out_of_service)
    }
}

/// Whether a broker's replica is in a log directory that has failed. A replica that is in sync again has been copied to
/// another directory, which the broker may not have reported yet.
fn has_lost_directory(broker: &Broker, partition: &PartitionState) -> bool {
    let is_lost = |directory| broker.lost_directory_ids.contains(&directory);
    !broker.lost_directory_ids.is_empty()
        && !partition.isr.contains(&broker.id)
        && partition.directory_of(broker.id).is_some_and(is_lost)
}
