//! [`SliceBudget`]: bounds the records of one write, and the decoded values that a sink holds during it.
//!
//! A task converts its records in *slices*, and writes each before it converts the next. For a sink with repeatable
//! batches, each slice is announced as a batch of its own. The free memory thus decides only where a new batch ends. An
//! announced batch is repeated whole, or not at all.

use std::collections::BTreeMap;

use klamm_client::consumer::ConsumedRecord;
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use klamm_support::memory;
use klamm_support::memory::{CONNECT_VALUES, MemoryPermit, SETTING};

use super::left_out::LeftOutRecords;
use crate::ConnectError;
use crate::connector::Batch;
use crate::data::{Data, Record, Schema};

/// A converted record without its values: its entries in two lists, and the schema of a plain key.
const RECORD_BYTES: usize = 2 * size_of::<Record>() + size_of::<Schema>();

/// The records of one write.
pub(crate) struct ConvertedSlice<'a> {
    /// Each beside its source.
    pub records: Vec<(&'a ConsumedRecord, Record)>,
    /// The records of later slices. No commit may pass them.
    pub remaining: &'a [ConsumedRecord],
    pub left_out: LeftOutRecords<'a>,
    pub memory: MemoryPermit,
}

/// The memory of one slice, which is released on drop.
pub(crate) struct SliceBudget {
    permit: MemoryPermit,
    used_bytes: usize,
    bytes_max: usize,
    /// How many more records `max.poll.records` allows.
    records_left: usize,
    /// The announced batch that the slice repeats.
    repeated: Option<Batch>,
}

impl SliceBudget {
    /// Takes this task's share of the pool. Without a memory limit, a slice has any size.
    pub(crate) fn new(repeated: Option<Batch>, records_max: Option<usize>) -> SliceBudget {
        let permit = CONNECT_VALUES.take_share();
        let bytes_max = match (memory::limit_bytes(), &repeated) {
            (None, _) => usize::MAX,
            (Some(_), None) => permit.bytes(),
            // This is more than any new slice gets under the same limit: half of the pool, and its last record.
            (Some(_), Some(_)) => CONNECT_VALUES.capacity() + memory::value_bytes_max(),
        };
        SliceBudget {
            permit,
            used_bytes: 0,
            bytes_max,
            records_left: records_max.unwrap_or(usize::MAX),
            repeated,
        }
    }

    /// How many records fit if their values take no memory.
    pub(crate) fn records_max(&self) -> usize {
        self.bytes_max.div_ceil(RECORD_BYTES).min(self.records_left)
    }

    /// Whether the slice may leave records to another one. A repeated batch may not.
    pub(crate) fn may_end_early(&self) -> bool {
        self.repeated.is_none()
    }

    /// Whether the next record belongs to another slice.
    pub(crate) fn is_full(&self) -> bool {
        self.may_end_early() && (self.used_bytes >= self.bytes_max || self.records_left == 0)
    }

    /// Counts a converted record whose key and value take `value_bytes`.
    ///
    /// # Errors
    /// If a repeated batch does not fit.
    pub(crate) fn add_record(&mut self, record: &Record, value_bytes: usize) -> Result<(), ConnectError> {
        self.records_left = self.records_left.saturating_sub(1);
        self.used_bytes += RECORD_BYTES + record.headers.len() * size_of::<(Str, Data)>() + value_bytes;
        let Some(batch) = self
            .repeated
            .as_ref()
            .filter(|_| self.used_bytes > self.permit.bytes())
        else {
            return Ok(());
        };
        let name = || {
            format!(
                "the batch {}-{} at offsets {:?}",
                batch.topic, batch.partition, batch.offsets
            )
        };
        if self.used_bytes > self.bytes_max {
            return Err(ConnectError::Refused(format!(
                "{} takes more than {} MiB once it is decoded. It may be stored already, so it is not split. Raise \
                 {SETTING} or the container's memory limit. Or stop the connector and set its offsets to their present \
                 values, which may store the batch twice",
                name(),
                self.bytes_max >> 20
            )));
        }
        // After a crash, all tasks repeat their batches at once, and the bound is for all of them together.
        self.permit.resize(self.used_bytes);
        if CONNECT_VALUES.used_bytes() > self.bytes_max {
            return Err(ConnectError::Unavailable(format!(
                "{} cannot be repeated while other sinks hold the pool connect/values, which follows {SETTING}",
                name()
            )));
        }
        memory::check_value_pressure(self.used_bytes)
            .map_err(|error| ConnectError::Unavailable(format!("{} cannot be repeated now: {error}", name())))
    }

    /// Returns the unused part of the share. The permit counts the rest during the write.
    pub(crate) fn into_permit(mut self) -> MemoryPermit {
        self.permit.resize(self.used_bytes);
        self.permit
    }
}

/// The error for a record whose meter has stopped at `charged_bytes`. The record is valid, so `errors.tolerance` must not
/// leave it out.
pub(crate) fn memory_error(record: &ConsumedRecord, charged_bytes: usize, reason: &str) -> ConnectError {
    let message = format!(
        "record {}-{} at offset {}: {reason}",
        record.topic, record.partition, record.offset
    );
    match charged_bytes > memory::value_bytes_max() {
        true => ConnectError::Refused(message),
        false => ConnectError::Unavailable(message),
    }
}

/// The lowest offset of each partition among some records.
pub(super) fn first_offsets<'a>(
    records: impl IntoIterator<Item = &'a ConsumedRecord>,
) -> BTreeMap<TopicPartition, i64> {
    let mut offsets = BTreeMap::new();
    let mut previous: Option<&ConsumedRecord> = None;
    for record in records {
        let precedes = |other: &ConsumedRecord| {
            other.partition == record.partition && other.offset < record.offset && other.topic == record.topic
        };
        if !previous.replace(record).is_some_and(precedes) {
            let first = offsets
                .entry((record.topic.clone(), record.partition))
                .or_insert(record.offset);
            *first = record.offset.min(*first);
        }
    }
    offsets
}
