//! The group protocol of consumers, which assigns the partitions of their topics.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use klamm_protocol::stored::consumer_protocol::ConsumerProtocolSubscription;
use klamm_protocol::{CollectMap, Str};

use super::assignment::{
    Partitions, Subscriber, assigned_partitions, encode_assignment, in_version, range, subscribed_topics,
};
use super::cooperative;
use crate::group::{GroupProtocol, JoinedMember};
use crate::{Cluster, Error};

/// The consumer protocol, with one member's subscribed topics.
#[derive(Debug)]
pub(super) struct ConsumerProtocol {
    pub topics: Vec<Str>,
}

impl GroupProtocol for ConsumerProtocol {
    type Share = Partitions;
    const KIND: Str = Str::from_static("consumer");
    const PROTOCOL: Str = Str::from_static("range");
    const OTHER_PROTOCOLS: &'static [&'static str] = &[cooperative::NAME];

    fn introduction(&self) -> Bytes {
        let subscription = ConsumerProtocolSubscription {
            topics: self.topics.clone(),
            ..Default::default()
        };
        // Version 0 has no list of owned partitions, and librdkafka's cooperative assignor crashes without one.
        in_version(&subscription, 1)
    }

    async fn assign(
        &self,
        cluster: &Cluster,
        members: Vec<JoinedMember>,
    ) -> Result<Vec<(Str, Bytes)>, Error> {
        self.assign_with(&Self::PROTOCOL, cluster, members).await
    }

    async fn assign_with(
        &self,
        protocol: &str,
        cluster: &Cluster,
        members: Vec<JoinedMember>,
    ) -> Result<Vec<(Str, Bytes)>, Error> {
        let owners = cooperative::owners(&members);
        let members = members.into_iter().map(|member| Subscriber {
            member: member.member,
            instance: member.instance,
            topics: subscribed_topics(member.introduction).unwrap_or_default(),
        });
        let members: Vec<Subscriber> = members.collect();
        let topics: BTreeSet<Str> = members
            .iter()
            .flat_map(|member| member.topics.iter().cloned())
            .collect();
        let topics: Vec<Str> = topics.into_iter().collect();
        let metadata = cluster.refresh(Some(&topics), false).await?;
        let counts: BTreeMap<Str, i32> = topics
            .iter()
            .filter_map(|topic| {
                let count = metadata.topics.get(topic)?.partitions.len();
                Some((topic.clone(), i32::try_from(count).ok()?))
            })
            .collect_map();
        let assignments = match protocol {
            cooperative::NAME => cooperative::assign(&members, &counts, &owners),
            _ => range(&members, &counts),
        };
        let share =
            |(member, partitions): (&Str, &Partitions)| (member.clone(), encode_assignment(partitions));
        Ok(assignments.iter().map(share).collect())
    }

    fn share(bytes: Bytes) -> Option<Partitions> {
        assigned_partitions(bytes)
    }
}
