//! [`Reach`]: the brokers that answer, so that a figure of the cluster does not wait for a dead one.
//!
//! A killed broker stays in the metadata until its session ends. The client would retry it for all that time, and then
//! fail for all brokers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use klamm_client::admin::{Found, GroupListing, TimeSpec};
use klamm_client::{Admin, Error};
use klamm_protocol::Str;
use klamm_protocol::messages::describe_cluster::DescribeClusterRequest;
use klamm_protocol::messages::list_groups::ListGroupsRequest;
use tokio::time::timeout;

/// How long a broker may take to show that it runs.
pub const PATIENCE: Duration = Duration::from_secs(4);

/// The leaders of this topic's partitions coordinate the groups.
const OFFSETS_TOPIC: Str = Str::from_static("__consumer_offsets");

/// A topic and a partition.
pub type Place = (Str, i32);

/// A visitor's cluster, without the brokers that do not answer.
pub struct Reach<'a> {
    pub admin: &'a Admin,
    answering: BTreeSet<i32>,
    has_silent: bool,
}

impl<'a> Reach<'a> {
    pub async fn of(admin: &'a Admin) -> Result<Reach<'a>, Error> {
        let metadata = admin.cluster().refresh(Some(&[]), false).await?;
        let request = DescribeClusterRequest::default();
        let mut answering = BTreeSet::new();
        for &broker in metadata.brokers.keys() {
            let answer = timeout(PATIENCE, admin.cluster().ask(broker, &request));
            if metadata.brokers.len() == 1 || matches!(answer.await, Ok(Ok(_))) {
                answering.insert(broker);
            }
        }
        Ok(Reach {
            admin,
            has_silent: answering.len() < metadata.brokers.len(),
            answering,
        })
    }

    /// An offset of each of these partitions. Those without a leader that answers are left out.
    pub async fn offsets(&self, places: &[Place], spec: TimeSpec) -> BTreeMap<Place, Found> {
        let metadata = self.admin.cluster().metadata();
        let is_led = |place: &&Place| {
            let leader = metadata.leader(&place.0, place.1);
            leader.is_some_and(|leader| self.answering.contains(&leader))
        };
        let wanted = places.iter().filter(is_led).map(|place| (place.clone(), spec));
        let wanted: BTreeMap<Place, TimeSpec> = wanted.collect();
        self.admin.offsets(&wanted).await.unwrap_or_default()
    }

    /// The groups by name, and whether every coordinator has answered.
    pub async fn groups(&self) -> Result<(Vec<GroupListing>, bool), Error> {
        let cluster = self.admin.cluster();
        let mut groups = BTreeMap::new();
        for &broker in &self.answering {
            let ask = || async {
                let answer = cluster.ask(broker, &ListGroupsRequest::default()).await?;
                let what = || format!("listing the groups of broker {broker}");
                Error::check(what, answer.error_code, None)?;
                Ok(answer.groups)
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
        Ok((groups.into_values().collect(), is_led && !self.has_silent))
    }
}
