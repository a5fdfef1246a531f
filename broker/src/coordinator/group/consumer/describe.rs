//! ConsumerGroupDescribe (key 69): a group and its members, for administrators.

use klamm_protocol::messages::consumer_group_describe::{
    Assignment, DescribedGroup, Member, TopicPartitions,
};
use klamm_protocol::{ErrorCode, Str};

use super::super::administration::not_found;
use super::super::interface::{GroupCall, GroupReply, GroupResponsePart, TopicCatalog};
use super::super::partition::GroupPartition;
use super::super::state::Group;
use super::assignor::Assignor;
use super::reconcile::TopicIdPartition;
use super::{ConsumerGroup, by_topic};
use crate::base::limits::DESCRIBED_TOPICS_MAX;

/// The authorized operations that are reported without an authorizer.
const ALL_OPERATIONS: i32 = super::super::administration::ALL_GROUP_OPERATIONS;

/// Kafka's member type codes for the classic and the consumer protocol.
const CLASSIC: i8 = 0;
const CONSUMER: i8 = 1;

/// The error message for a group whose description would have too many topic names.
pub(in crate::coordinator::group) const TOO_MANY_TOPICS: &str =
    "The members of the group subscribe to too many topics to be described at once.";

impl GroupPartition {
    /// Describes one group of a ConsumerGroupDescribe.
    pub(in crate::coordinator::group) fn describe_consumers(
        &mut self,
        call: &GroupCall,
        slot: usize,
        group_id: Str,
        with_operations: bool,
        topics: &dyn TopicCatalog,
    ) {
        let (groups, cx, _) = self.split_mut(call.now);
        let described = match groups.get(&group_id).and_then(Group::consumer) {
            Some(group) if group.count_described_topics() > DESCRIBED_TOPICS_MAX => DescribedGroup {
                error_code: ErrorCode::INVALID_REQUEST,
                error_message: Some(Str::from_static(TOO_MANY_TOPICS)),
                group_id,
                ..DescribedGroup::default()
            },
            Some(group) => {
                let mut described = group.describe(cx.config.consumer.default_assignor(), topics);
                if with_operations {
                    described.authorized_operations = ALL_OPERATIONS;
                }
                described
            }
            None => DescribedGroup {
                error_code: ErrorCode::GROUP_ID_NOT_FOUND,
                error_message: Some(not_found(groups, &group_id, "consumer")),
                group_id,
                ..DescribedGroup::default()
            },
        };
        let part = GroupResponsePart::DescribedConsumers(described);
        cx.outbox.reply(GroupReply::Part(call.id, slot, part));
    }
}

impl ConsumerGroup {
    /// The number of topic names in the description of the group's members.
    pub(crate) fn count_described_topics(&self) -> usize {
        let subscriptions = self.subscriptions.iter();
        subscriptions
            .map(|(one, members)| one.names.len() * members)
            .sum()
    }

    fn describe(&self, default: Assignor, topics: &dyn TopicCatalog) -> DescribedGroup {
        let members = self.members.iter().map(|(member_id, member)| {
            let (profile, current) = (&member.profile, &member.current);
            let mut held: Vec<&TopicIdPartition> =
                current.assigned.keys().chain(current.pending.keys()).collect();
            held.sort_unstable();
            Member {
                member_id: member_id.clone(),
                instance_id: profile.instance_id.clone(),
                rack_id: profile.rack_id.clone(),
                member_epoch: current.epoch,
                client_id: profile.client_id.clone(),
                client_host: profile.client_host.clone(),
                subscribed_topic_names: profile.subscription.names.shared(),
                subscribed_topic_regex: Some(profile.subscription.pattern.clone().unwrap_or_default()),
                assignment: assignment(held.into_iter(), topics),
                target_assignment: assignment(member.target.iter(), topics),
                member_type: match profile.classic {
                    Some(_) => CLASSIC,
                    None => CONSUMER,
                },
            }
        });
        DescribedGroup {
            group_id: self.id.clone(),
            group_state: Str::from_static(self.state_name()),
            group_epoch: self.epochs.group,
            assignment_epoch: self.epochs.assignment,
            assignor_name: Str::from_static(self.assignor(default).name()),
            members: members.collect(),
            ..DescribedGroup::default()
        }
    }
}

/// Converts partitions to the response's format. Deleted topics have no name and are left out.
fn assignment<'a>(
    partition_ids: impl Iterator<Item = &'a TopicIdPartition>,
    topics: &dyn TopicCatalog,
) -> Assignment {
    let mut topic_partitions = by_topic(partition_ids, |topic_id, partitions| TopicPartitions {
        topic_id,
        topic_name: topics.name_of(topic_id).unwrap_or_default(),
        partitions,
    });
    topic_partitions.retain(|topic| !topic.topic_name.is_empty());
    Assignment { topic_partitions }
}
