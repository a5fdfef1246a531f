//! ShareGroupDescribe (key 77): a group and its members, for administrators.

use klamm_protocol::messages::share_group_describe::{Assignment, DescribedGroup, Member, TopicPartitions};
use klamm_protocol::{ErrorCode, Str};

use super::super::administration::{ALL_GROUP_OPERATIONS, not_found};
use super::super::consumer::by_topic;
use super::super::consumer::describe::TOO_MANY_TOPICS;
use super::super::interface::{GroupCall, GroupReply, GroupResponsePart, TopicCatalog};
use super::super::partition::GroupPartition;
use super::super::state::Group;
use super::ShareGroup;
use super::assignor::SIMPLE;
use crate::base::limits::DESCRIBED_TOPICS_MAX;

impl GroupPartition {
    /// Describes one group of a ShareGroupDescribe.
    pub(in crate::coordinator::group) fn describe_share(
        &mut self,
        call: &GroupCall,
        slot: usize,
        group_id: Str,
        with_operations: bool,
        topics: &dyn TopicCatalog,
    ) {
        let (groups, cx, _) = self.split_mut(call.now);
        let described = match groups.get(&group_id).and_then(Group::share) {
            Some(group) if group.base.count_described_topics() > DESCRIBED_TOPICS_MAX => DescribedGroup {
                error_code: ErrorCode::INVALID_REQUEST,
                error_message: Some(Str::from_static(TOO_MANY_TOPICS)),
                group_id,
                ..DescribedGroup::default()
            },
            Some(group) => {
                let mut described = group.describe(topics);
                if with_operations {
                    described.authorized_operations = ALL_GROUP_OPERATIONS;
                }
                described
            }
            None => DescribedGroup {
                error_code: ErrorCode::GROUP_ID_NOT_FOUND,
                error_message: Some(not_found(groups, &group_id, "share")),
                group_id,
                ..DescribedGroup::default()
            },
        };
        let part = GroupResponsePart::DescribedShare(described);
        cx.outbox.reply(GroupReply::Part(call.id, slot, part));
    }
}

impl ShareGroup {
    fn describe(&self, topics: &dyn TopicCatalog) -> DescribedGroup {
        let members = self.base.members.iter().map(|(member_id, member)| {
            let mut topic_partitions = by_topic(member.current.assigned.keys(), |topic_id, partitions| {
                TopicPartitions {
                    topic_id,
                    topic_name: topics.name_of(topic_id).unwrap_or_default(),
                    partitions,
                }
            });
            // Deleted topics have no name.
            topic_partitions.retain(|topic| !topic.topic_name.is_empty());
            Member {
                member_id: member_id.clone(),
                rack_id: member.profile.rack_id.clone(),
                member_epoch: member.current.epoch,
                client_id: member.profile.client_id.clone(),
                client_host: member.profile.client_host.clone(),
                subscribed_topic_names: member.profile.subscription.names.shared(),
                assignment: Assignment { topic_partitions },
            }
        });
        DescribedGroup {
            group_id: self.base.id.clone(),
            group_state: Str::from_static(self.state_name()),
            group_epoch: self.base.epochs.group,
            assignment_epoch: self.base.epochs.assignment,
            assignor_name: Str::from_static(SIMPLE),
            members: members.collect(),
            ..DescribedGroup::default()
        }
    }
}
