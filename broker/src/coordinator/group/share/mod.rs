//! Share groups (KIP-932): several members read the same partition, and each record goes to one of them.
//!
//! Members, epochs and assignments work as in a consumer group ([`ConsumerGroup`]), but several members may have the
//! same partition, and lose it without having to give it up first. The share coordinator stores the group's progress in
//! each partition. A partition is assigned only after the share coordinator has initialized it; the group keeps the
//! list in [`StatePartitions`]. Each request to it belongs to a [`StateTask`]: it leaves with the group's records, and
//! [`GroupPartition::on_state_responses`] gets the response.

mod assignor;
mod describe;
mod dormancy;
mod heartbeat;
mod offsets;
mod responses;
mod states;

use std::collections::BTreeSet;

use dormancy::LastUse;
use klamm_protocol::{ErrorCode, Str, Uuid};
use states::StatePartitions;

use super::consumer::records::GroupKind;
use super::consumer::{ConsumerGroup, MemoryAccount};
use super::context::GroupContext;
use super::interface::GroupReply;
use super::state_task::StateTask;
use crate::coordinator::share::{StateKey, StateRequest, StateResponse};

/// A share group.
#[derive(Clone, Debug)]
pub(in crate::coordinator::group) struct ShareGroup {
    /// Its members and their assignments.
    pub base: ConsumerGroup,
    states: StatePartitions,
    /// The memory that the share coordinator needs for `states`. It is charged here, although that coordinator may run
    /// on other brokers.
    memory: MemoryAccount,
    /// Partitions that are being initialized and start at their first record, because they were added to a topic that
    /// the group already read.
    added: BTreeSet<(Uuid, i32)>,
    /// Whether a change at the share coordinator is in flight. At most one is.
    is_busy: bool,
    /// The number of the latest topic change for which all subscribed partitions are initialized.
    complete_as_of: Option<u64>,
    /// When to retry the initialization of partitions that did not fit into the memory limit or the group's record,
    /// even without a topic change.
    retry_ms: Option<u64>,
    last_use: LastUse,
}

/// The share coordinator's responses, each with the key of its state.
type StateResponses = [(StateKey, StateResponse)];

/// The first error in the responses.
fn first_error(responses: &StateResponses) -> Option<ErrorCode> {
    let errors = responses.iter().map(|(_, response)| response.error);
    errors.into_iter().find(|error| !error.is_none())
}

impl ShareGroup {
    /// A group that never had members.
    pub(crate) fn new(id: Str, memory: MemoryAccount) -> ShareGroup {
        let mut base = ConsumerGroup::new(id, memory.clone());
        base.kind = GroupKind::Share;
        ShareGroup {
            base,
            states: StatePartitions::default(),
            memory,
            added: BTreeSet::new(),
            is_busy: false,
            complete_as_of: None,
            retry_ms: None,
            last_use: LastUse::default(),
        }
    }

    /// Kafka's name of its state.
    pub(crate) fn state_name(&self) -> &'static str {
        match self.base.members.is_empty() {
            true => "Empty",
            false => "Stable",
        }
    }

    /// Whether the share coordinator has any state of the group.
    pub(crate) fn has_states(&self) -> bool {
        !self.states.is_empty()
    }

    /// Sends requests to the share coordinator, once all records so far are committed.
    fn send_state_requests(
        &mut self,
        task: StateTask,
        states: Vec<(StateKey, StateRequest)>,
        cx: &mut GroupContext<'_>,
    ) {
        self.is_busy |= !matches!(task, StateTask::DescribeOffsets(..));
        cx.outbox
            .reply(GroupReply::States(self.base.id.clone(), Box::new(task), states));
    }

    fn key(&self, topic_id: Uuid, partition: i32) -> StateKey {
        StateKey {
            group: self.base.id.clone(),
            topic_id,
            partition,
        }
    }

    /// Asks the share coordinator to delete all state of the group, which is being deleted.
    pub(crate) fn delete_all_states(&mut self, task: StateTask, cx: &mut GroupContext<'_>) {
        if self.is_busy {
            let refused = task.refused(&self.base.id, ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
            return refused.into_iter().for_each(|reply| cx.outbox.reply(reply));
        }
        let topics: Vec<Uuid> = self.states.topics().collect();
        self.delete_topic_states(&topics, task, cx);
    }

    /// Asks the share coordinator to delete the group's state for these topics. Until that is done, they are marked as
    /// being deleted, so that no reader sees half of the state.
    fn delete_topic_states(&mut self, topics: &[Uuid], task: StateTask, cx: &mut GroupContext<'_>) {
        let mut states = Vec::new();
        for topic in topics {
            for partition in self.states.begin_to_delete(*topic) {
                states.push((self.key(*topic, partition), StateRequest::Delete));
            }
        }
        self.write_states(cx);
        self.send_state_requests(task, states, cx);
    }

    /// Removes deleted topics from the group. The share coordinator deletes their state on its own.
    pub(crate) fn topics_deleted(&mut self, names: &BTreeSet<Str>, cx: &mut GroupContext<'_>) {
        if self.states.remove_named(names) {
            self.write_states(cx);
        }
    }

    /// Writes the tombstones for the group and all its records.
    pub(crate) fn write_tombstones(&self, cx: &mut GroupContext<'_>) {
        self.base.write_tombstones(cx);
        let record = super::records::share_states_record(cx.now.unix_ms, &self.base.id, None);
        cx.outbox.record_or_fail(record);
    }
}
