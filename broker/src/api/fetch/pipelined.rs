//! A shard's part in a follower's pipeline (`connection/pipeline`).
//!
//! The session has the *sent* offset of each partition, and a pipelined Fetch reads from there. Such a Fetch may have
//! been queued for seconds, so it says nothing about the follower. Only acknowledgements do, when they arrive.

use klamm_protocol::messages::fetch::FetchRequest;

use super::follower::{ReplicaClaim, follower};
use super::{FetchCall, Handler, PartitionResult, session_request};
use crate::base::ids::ShardSet;
use crate::gate::RequestContext;

impl Handler<'_> {
    /// Records the offsets up to which a follower has written.
    pub(crate) fn acknowledge(mut self, request: &FetchRequest) {
        let connection = self.caller.id.connection;
        if request.max_wait_ms == 0 {
            self.replicas.wake_fetches_of(connection);
        }
        if RequestContext::new(self.cx, self.caller).is_some_and(|client| !client.may_read(None, true)) {
            return;
        }
        let (follower, claim) = (follower(self.cx, request), ReplicaClaim::of(request));
        if follower.is_some() {
            self.replicas.on_follower_fetch(self.cx);
        }
        let entries = session_request(connection, request, true, (true, ShardSet::default())).requested;
        for entry in &entries {
            if !follower.is_some_and(|follower| self.record_position(follower, claim, entry)) {
                // A follower acknowledges every partition that a response names.
                self.sessions.name_again(request.session_id, connection, entry);
            }
        }
    }

    /// In a pipeline, moves the sent offsets past the records of a response. `named` says which partitions the response
    /// has, and is returned with those that the pipeline adds.
    pub(super) fn note_sent(
        &mut self,
        call: &FetchCall,
        outcomes: &[PartitionResult],
        mut named: Vec<bool>,
    ) -> Vec<bool> {
        if !call.is_pipelined {
            return named;
        }
        let (session, connection) = (call.context.session(), self.caller.id.connection);
        for ((requested, outcome), is_named) in call.requested.iter().zip(outcomes).zip(&mut named) {
            if !outcome.error.is_none() || outcome.diverging.is_some() {
                // The follower restarts the partition. Until then, it would end the wait of every queued Fetch.
                self.sessions.drop_partition(session, connection, requested);
                continue;
            }
            if outcome.records.is_empty() {
                // A follower outside the ISR has to go on acknowledging, as it may join once its broker is active.
                *is_named |= !outcome.is_settled && requested.offset >= outcome.bound;
                continue;
            }
            self.sessions
                .continue_at(session, connection, requested, outcome.next_offset);
            if let Some(((id, _), key)) = call.follower.zip(outcome.key)
                && outcome.next_offset >= outcome.bound
                && let Ok(partition) = self.replicas.leader_mut(&key)
            {
                // The log may have grown since the read, while a job read the files of other partitions.
                (partition.followers).on_sent_all(id, outcome.next_offset, call.began_ms);
            }
        }
        named
    }
}
