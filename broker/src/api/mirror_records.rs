//! MirrorRecords (key 20005): appends records of another cluster to a mirror, with the offsets that they have there
//! ([docs/internals/decisions/mirror.md](../../../docs/internals/decisions/mirror.md)).
//!
//! The response is sent once every in-sync replica has the records, and always says where the log ends. The sender
//! keeps no state of its own: it goes on from there.

use klamm_protocol::messages::mirror_records::MirrorRecordsResponse;
use klamm_protocol::{ErrorCode, Str};
use klamm_storage::LogKey;

use crate::api::next::NextAction;
use crate::base::ids::Waiter;
use crate::codec::mirrored::MirrorCall;
use crate::codec::produced::BatchRejection;
use crate::connection::Caller;
use crate::context::Context;
use crate::replica::Replicas;
use crate::waiting::WaitLimit;

/// How long the replicas may take.
const TIMEOUT_MS: u64 = 30_000;

/// A request whose records are appended, but not on every in-sync replica yet.
#[derive(Debug)]
pub(crate) struct PendingMirrorRecords {
    key: LogKey,
    /// The first offset that the source cluster still has.
    start: i64,
}

/// Handles a request whose log is open.
pub(crate) fn begin(
    cx: &mut Context,
    replicas: &mut Replicas,
    caller: &Caller,
    call: MirrorCall,
) -> NextAction<PendingMirrorRecords> {
    let key = LogKey {
        topic_id: call.topic_id,
        partition: call.partition,
    };
    let start = call.log_start_offset;
    let appended = call
        .batches
        .and_then(|batches| replicas.append_mirrored(cx, key, batches, call.fetch_offset, start));
    let level = match appended {
        Ok(level) => level,
        Err(rejected) => return NextAction::respond(refusal(replicas, key, rejected)),
    };
    let mirroring = PendingMirrorRecords { key, start };
    let Some(level) = level else {
        return NextAction::respond(mirroring.acknowledged(cx, replicas, &[]));
    };
    let wait_limit = WaitLimit {
        deadline_ms: Some(cx.now.elapsed_ms.saturating_add(TIMEOUT_MS)),
        connection: Some(caller.id.connection),
    };
    replicas.wait(Waiter::Request(caller.id), vec![(key, level)], wait_limit);
    NextAction::Wait(mirroring)
}

impl PendingMirrorRecords {
    /// Builds the response. The records are on every in-sync replica, unless the partition is in `failed`.
    pub(crate) fn acknowledged(
        self,
        cx: &mut Context,
        replicas: &mut Replicas,
        failed: &[(LogKey, ErrorCode)],
    ) -> MirrorRecordsResponse {
        let PendingMirrorRecords { key, start } = self;
        if let Some((_, code)) = failed.first() {
            return refusal(replicas, key, (*code).into());
        }
        // Deletes only now, so that no uncommitted record is deleted.
        if let Err(code) = replicas.start_mirror_at(cx, key, start) {
            return refusal(replicas, key, code.into());
        }
        MirrorRecordsResponse {
            log_end_offset: end_of(replicas, key),
            ..MirrorRecordsResponse::default()
        }
    }
}

fn refusal(replicas: &Replicas, key: LogKey, rejected: BatchRejection) -> MirrorRecordsResponse {
    MirrorRecordsResponse {
        error_code: rejected.code,
        error_message: rejected.message.as_deref().map(Str::from),
        log_end_offset: end_of(replicas, key),
    }
}

fn end_of(replicas: &Replicas, key: LogKey) -> i64 {
    let partition = replicas.leader(&key);
    partition.map_or(-1, |partition| partition.log.log_end_offset())
}
