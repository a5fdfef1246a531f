//! Holds a leader's write of a share group's state, or a reset of it, until the records that it covers are synced. A start
//! offset never falls, so a state that outlived its records would hide those that get their offsets after a power cut.

use std::collections::BTreeMap;

use klamm_protocol::ids::TopicId;
use klamm_storage::LogKey;

use super::{StateKey, StateRequest};
use crate::base::ids::Waiter;
use crate::context::Context;
use crate::coordinator::share_states::StateRequester;
use crate::replica::Replicas;
use crate::waiting::WaitLimit;

/// Requests of one sender, which are sent together.
pub(crate) struct StateRequestBatch {
    pub requester: StateRequester,
    pub states: Vec<(StateKey, StateRequest)>,
}

/// The held batches, by their numbers. Each window and each group has at most one.
#[derive(Default)]
pub(crate) struct HeldStateWrites {
    batches: BTreeMap<u64, StateRequestBatch>,
    next_number: u64,
}

impl HeldStateWrites {
    /// Returns the batch if it can be sent now. Otherwise it starts syncs of the covered records and keeps the batch,
    /// and [`Waiter::ShareState`] is settled after them.
    pub(crate) fn admit(
        &mut self,
        cx: &mut Context,
        replicas: &mut Replicas,
        batch: StateRequestBatch,
    ) -> Option<StateRequestBatch> {
        let mut levels = Vec::new();
        for (state_key, request) in &batch.states {
            let key = LogKey {
                topic_id: TopicId(state_key.topic_id),
                partition: state_key.partition,
            };
            if cx.config.syncs.is_enabled
                && let Some(end) = covered_end(replicas, key, request)
                && let Some(level) = replicas.shard_of_mut(&key).sync_to(cx, key, end)
            {
                levels.push((key, level));
            }
        }
        if levels.is_empty() {
            return Some(batch);
        }
        let wait_limit = WaitLimit {
            deadline_ms: None,
            connection: None,
        };
        replicas.wait(Waiter::ShareState(self.next_number), levels, wait_limit);
        self.batches.insert(self.next_number, batch);
        self.next_number += 1;
        None
    }

    /// Takes the batch that `admit` has kept, once its syncs have ended.
    pub(crate) fn take(&mut self, number: u64) -> Option<StateRequestBatch> {
        self.batches.remove(&number)
    }
}

/// The end of the records that a request covers, if this broker has to sync them.
fn covered_end(replicas: &Replicas, key: LogKey, request: &StateRequest) -> Option<i64> {
    match request {
        StateRequest::Write(change) => {
            let ends = change.batches.iter().map(|batch| batch.last.saturating_add(1));
            Some(ends.fold(change.start_offset, i64::max))
        }
        // A follower may truncate its log, and would then never reach the offset.
        StateRequest::Initialize { start_offset, .. }
            if *start_offset > 0 && replicas.leader(&key).is_ok() =>
        {
            Some(*start_offset)
        }
        _ => None,
    }
}
