//! Holds the response for a sink or a query until its records are synced. After a power cut of all replicas, new records get the offsets
//! of lost ones, and such a reader would skip or overwrite them.

use klamm_protocol::Records;

use super::{Fetch, FetchCall, Handler, PartitionResult};
use crate::api::next::NextAction;
use crate::base::small_list::SmallList;
use crate::replica::ReplicaShard;
use crate::waiting::WaitLimit;

/// After this time, the response leaves without the unsynced records, and the client asks again.
const SYNC_TIMEOUT_MS: u64 = 5_000;

impl Handler<'_> {
    /// Writes the response. If the client may only read synced records, it first asks for those syncs and waits.
    pub(super) fn respond_once_synced(
        &mut self,
        call: FetchCall,
        outcomes: Vec<PartitionResult>,
    ) -> NextAction<Fetch> {
        if !ReplicaShard::reads_synced(self.cx, self.caller) {
            return self.write_response(call, outcomes);
        }
        let mut levels = SmallList::new();
        for outcome in outcomes.iter().filter(|outcome| !outcome.records.is_empty()) {
            if let Some(key) = outcome.key
                && let Some(level) = self.replicas.sync_to(self.cx, key, outcome.next_offset)
            {
                levels.push((key, level));
            }
        }
        if levels.is_empty() {
            return self.write_response(call, outcomes);
        }
        let wait_limit = WaitLimit {
            deadline_ms: Some(self.cx.now.elapsed_ms + SYNC_TIMEOUT_MS),
            connection: Some(self.caller.id.connection),
        };
        self.replicas.wait(self.caller.id, levels, wait_limit);
        NextAction::Wait(Fetch::Syncing(call, outcomes))
    }

    /// Responds once the syncs have ended or timed out. A partition returns no records if it is gone, or if some are not synced.
    pub(super) fn on_synced(
        &mut self,
        call: FetchCall,
        mut outcomes: Vec<PartitionResult>,
    ) -> NextAction<Fetch> {
        for outcome in &mut outcomes {
            let partition = outcome.key.and_then(|key| self.replicas.replica(&key).ok());
            if partition.is_none_or(|partition| partition.log.recovery_point() < outcome.next_offset) {
                outcome.records = Records::default();
            }
        }
        self.write_response(call, outcomes)
    }
}
