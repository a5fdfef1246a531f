//! Has a job convert records for clients that are older than record batches.

use std::collections::BTreeSet;

use klamm_protocol::ErrorCode;
use klamm_storage::{FetchedBatches, LogRead, ReadJob};

use super::{Fetch, FetchCall, Handler, PartitionResult, key_of};
use crate::IoQueueId;
use crate::api::next::NextAction;
use crate::codec::CONVERTED_BELOW;
use crate::job::Job;
use crate::job::convert::{Converted, LegacyPartition, LegacyRead};

impl Handler<'_> {
    /// For clients that need conversion: picks one log directory that has records for them, at random. One conversion
    /// job reads from one directory, so no slow disk delays the others.
    pub(super) fn choose_io_queue(&mut self, call: &FetchCall) -> Option<IoQueueId> {
        if self.caller.version >= CONVERTED_BELOW {
            return None;
        }
        let io_queues = call.requested.iter().filter_map(|requested| {
            let partition = self.replicas.leader(&key_of(self.cx, requested).ok()?).ok()?;
            (requested.offset < partition.high_watermark()).then_some(partition.io_queue)
        });
        let io_queues: BTreeSet<IoQueueId> = io_queues.collect();
        let chosen = self.cx.random.next() as usize % io_queues.len().max(1);
        io_queues.into_iter().nth(chosen)
    }

    /// Has a job convert records for an old consumer: those that were in memory, and those that `cold` jobs read, each
    /// with the index of its partition.
    pub(super) fn convert(
        &mut self,
        call: FetchCall,
        mut outcomes: Vec<PartitionResult>,
        cold: Vec<(usize, (IoQueueId, ReadJob))>,
    ) -> NextAction<Fetch> {
        let mut io_queue = cold.first().map(|(_, (io_queue, _))| *io_queue);
        let mut found: Vec<(usize, LogRead)> = Vec::new();
        found.extend(
            cold.into_iter()
                .map(|(position, (_, job))| (position, LogRead::Job(job))),
        );
        for (position, outcome) in outcomes.iter_mut().enumerate() {
            if !outcome.records.is_empty() {
                io_queue = io_queue.or(Some(self.io_queue_of(outcome)));
                let extents = FetchedBatches {
                    records: std::mem::take(&mut outcome.records),
                    next_offset: outcome.next_offset,
                };
                found.push((position, LogRead::Ready(extents)));
            }
        }
        let Some(io_queue) = io_queue else {
            return self.write_response(call, outcomes);
        };
        found.sort_by_key(|(position, _)| *position);
        let partitions = found.into_iter().map(|(position, read)| LegacyPartition {
            place: position,
            read,
            from_offset: call.requested[position].offset,
        });
        let partitions = partitions.collect();
        let read = LegacyRead {
            version: self.caller.version,
            io_queue,
            partitions,
            most_bytes: call.max_bytes,
            is_long: false,
        };
        self.cx.job(Job::convert(self.caller.id, read));
        NextAction::Wait(Fetch::Converting(call, outcomes))
    }

    /// Continues the request with the records that the job has converted.
    pub(crate) fn converted(mut self, fetch: Fetch, results: Vec<(usize, Converted)>) -> NextAction<Fetch> {
        let Fetch::Converting(mut call, mut outcomes) = fetch else {
            return NextAction::Wait(fetch);
        };
        let mut skipped = false;
        for (position, converted) in results {
            let (outcome, requested) = (&mut outcomes[position], &mut call.requested[position]);
            match converted.result {
                Ok(records) => {
                    if records.is_empty() && converted.next_offset > requested.offset {
                        requested.offset = converted.next_offset;
                        skipped = true;
                    }
                    outcome.records = records;
                }
                Err(code) => *outcome = PartitionResult::failed(outcome.key, code),
            }
        }
        let nothing =
            |outcome: &PartitionResult| outcome.records.is_empty() && outcome.error == ErrorCode::NONE;
        if skipped && outcomes.iter().all(nothing) {
            // All records were transaction markers, which such clients do not get. The client would fetch the same
            // offset for ever, so the broker reads on.
            return self.read(call);
        }
        self.write_response(call, outcomes)
    }
}
