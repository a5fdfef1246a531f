//! [`LiveBrokers`]: the brokers that respond, so that a cluster-wide statistic does not wait for a dead one.
//!
//! A killed broker stays in the metadata until its session ends. The client would retry it for all that time, and then
//! fail for all brokers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_client::admin::{GroupListing, ListedOffset, TimeSpec};
use klamm_client::{Admin, Error};
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use klamm_protocol::messages::describe_cluster::DescribeClusterRequest;
use klamm_protocol::messages::list_groups::ListGroupsRequest;
use tokio::task::JoinSet;
use tokio::time::timeout;

/// How long a broker may take to respond to the liveness check.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(4);

/// The leaders of this topic's partitions coordinate the groups.
const OFFSETS_TOPIC: Str = Str::from_static("__consumer_offsets");

/// A visitor's cluster, without the brokers that do not respond.
pub(crate) struct LiveBrokers<'a> {
    pub admin: &'a Admin,
    responsive: BTreeSet<i32>,
    has_unresponsive: bool,
}

impl<'a> LiveBrokers<'a> {
    pub(crate) async fn of(admin: &'a Admin) -> Result<LiveBrokers<'a>, Error> {
        let metadata = admin.cluster().refresh(Some(&[]), false).await?;
        // All are asked at once, so that a lost rack costs one timeout.
        let mut checks = JoinSet::new();
        for &broker in metadata.brokers.keys() {
            let cluster = admin.cluster().clone();
            let is_only_broker = metadata.brokers.len() == 1;
            checks.spawn(async move {
                let request = DescribeClusterRequest::default();
                let response = timeout(TIMEOUT, cluster.call(broker, &request));
                (is_only_broker || matches!(response.await, Ok(Ok(_)))).then_some(broker)
            });
        }
        let responsive: BTreeSet<i32> = checks.join_all().await.into_iter().flatten().collect();
        Ok(LiveBrokers {
            admin,
            has_unresponsive: responsive.len() < metadata.brokers.len(),
            responsive,
        })
    }

    /// An offset of each of these partitions. Those without a leader that responds are left out.
    pub(crate) async fn offsets(
        &self,
        topic_partitions: &[TopicPartition],
        spec: TimeSpec,
    ) -> BTreeMap<TopicPartition, ListedOffset> {
        let metadata = self.admin.cluster().metadata();
        let is_led = |topic_partition: &&TopicPartition| {
            let leader = metadata.leader(&topic_partition.0, topic_partition.1);
            leader.is_some_and(|leader| self.responsive.contains(&leader))
        };
        let specs = topic_partitions
            .iter()
            .filter(is_led)
            .map(|topic_partition| (topic_partition.clone(), spec));
        let specs: BTreeMap<TopicPartition, TimeSpec> = specs.collect();
        self.admin.offsets(&specs).await.unwrap_or_default()
    }

    /// The groups by name, and whether every coordinator has responded.
    pub(crate) async fn groups(&self) -> Result<(Vec<GroupListing>, bool), Error> {
        let cluster = self.admin.cluster();
        let mut groups = BTreeMap::new();
        for &broker in &self.responsive {
            let ask = || async {
                let response = cluster.call(broker, &ListGroupsRequest::default()).await?;
                let what = || format!("listing the groups of broker {broker}");
                Error::check(what, response.error_code, None)?;
                Ok(response.groups)
            };
            for group in cluster.retrying(ask).await? {
                let listing = GroupListing {
                    group: group.group_id.clone(),
                    protocol_type: group.protocol_type,
                    state: group.group_state,
                    kind: group.group_type,
                };
                groups.insert(group.group_id, listing);
            }
        }
        let metadata = cluster.refresh(Some(&[OFFSETS_TOPIC]), false).await?;
        let offsets = metadata.topics.get(&OFFSETS_TOPIC);
        let is_led = offsets.is_none_or(|topic| topic.partitions.values().all(|one| one.leader >= 0));
        Ok((groups.into_values().collect(), is_led && !self.has_unresponsive))
    }
}
