//! A shard appends the transaction markers of its partitions, and waits until they are committed.
//!
//! The control plane only queues a marker. The shard appends it before it resumes a request or takes an event, so no Produce
//! overtakes a marker, and a late marker cannot end the producer's next transaction.

use klamm_protocol::ErrorCode;
use klamm_storage::LogKey;
use klamm_storage::bug::PlantedBug;

use crate::base::ids::Waiter;
use crate::context::Context;
use crate::replica::{Marker, ReplicaShard, Replicas};
use crate::shard_report::ControlEvent;
use crate::waiting::{WaitLimit, WaitTarget};

pub(super) struct QueuedMarker {
    key: LogKey,
    marker: Marker,
    number: u64,
}

impl Replicas {
    /// Hands a marker to the shard of its partition. A [`ControlEvent::MarkerWritten`] with `number` follows.
    pub(crate) fn queue_marker(&mut self, key: LogKey, marker: Marker, number: u64) -> Result<(), ErrorCode> {
        let shard = self.shard_of_mut(&key);
        shard.leader(&key)?;
        shard.markers.push_back(QueuedMarker { key, marker, number });
        Ok(())
    }
}

impl ReplicaShard {
    /// Appends the queued markers. Each is reported once it is committed or has failed.
    #[inline]
    pub(crate) fn write_queued_markers(&mut self, cx: &mut Context) {
        while let Some(QueuedMarker { key, marker, number }) = self.markers.pop_front() {
            self.write_marker(cx, key, &marker, number);
        }
    }

    /// Not inlined, so that the check for an empty queue stays small: every event of a shard makes it.
    #[inline(never)]
    fn write_marker(&mut self, cx: &mut Context, key: LogKey, marker: &Marker, number: u64) {
        let code = match self.append_marker(cx, key, marker) {
            Ok(Some(committed)) => {
                let wait_limit = WaitLimit {
                    deadline_ms: None,
                    connection: None,
                };
                return self
                    .waiting
                    .park(Waiter::Marker(number), [(key, committed)], wait_limit);
            }
            Ok(None) => ErrorCode::NONE,
            Err(code) => code,
        };
        cx.emit(ControlEvent::MarkerWritten { number, code });
    }

    /// Returns the level at which the marker is committed; `None` if it already is.
    fn append_marker(
        &mut self,
        cx: &mut Context,
        key: LogKey,
        marker: &Marker,
    ) -> Result<Option<WaitTarget>, ErrorCode> {
        let now_ms = cx.now.unix_ms;
        let partition = self.leader_mut(&key)?;
        if partition.config.is_mirror {
            // A mirror has no records of this cluster's transactions. Its markers come from the source cluster.
            return Ok(None);
        }
        partition.check_marker(marker)?;
        let placed = partition.append_marker(marker, now_ms, cx.io_queue(partition.io_queue))?;
        let end = placed.last_offset + 1;
        partition.on_appended(cx, key);
        let is_committed = end <= partition.high_watermark() || PlantedBug::EarlyMarker.is_on();
        Ok((!is_committed).then_some(WaitTarget::Committed(end)))
    }
}
