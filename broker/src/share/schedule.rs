//! The records that a share group holds back: until their time has come, or until earlier records with their key are
//! finished. Kafka has neither.
//!
//! A schedule is not stored. The share coordinator stores a waiting record as available, and the next leader reads the
//! labels of all unfinished records from the log again (`job/labels`), in order, before it delivers them.
//!
//! Invariant: a record waits if and only if it is in `times`, or is not the first of its key in `key_queues`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::job::labels::Label;

/// A record whose wait is over: its offset, and how often it was delivered.
pub(super) type FreedRecord = (i64, i16);

/// The records of one window that wait for their delivery time, or for an earlier record with their key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct DeliverySchedule {
    /// The records that wait, by offset.
    waiting: BTreeMap<i64, ScheduledRecord>,
    /// The delivery time and offset of each record that is not due yet.
    times: BTreeSet<(i64, i64)>,
    /// The keys of unfinished records by offset, and the same pairs ordered by key.
    keys: BTreeMap<i64, u64>,
    key_queues: BTreeSet<(u64, i64)>,
    /// Since when each unfinished record that does not wait has been due, by offset.
    due_since_ms: BTreeMap<i64, i64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ScheduledRecord {
    label: Label,
    /// Whether it is in `times`.
    is_delayed: bool,
    deliveries: i16,
}

impl DeliverySchedule {
    /// The number of records that wait.
    pub(crate) fn count(&self) -> i64 {
        i64::try_from(self.waiting.len()).unwrap_or(i64::MAX)
    }

    /// The number of records that wait for their time.
    pub(crate) fn count_delayed(&self) -> i64 {
        i64::try_from(self.times.len()).unwrap_or(i64::MAX)
    }

    /// The number of delayed records that a retention of `retention_ms` may delete before they are due.
    pub(crate) fn count_due_after(&self, retention_ms: u64) -> i64 {
        let waiting = self.waiting.values();
        waiting
            .map(|record| i64::from(record.is_delayed && record.label.is_due_after(retention_ms)))
            .sum()
    }

    /// The number of records that are held because their time is invalid.
    pub(crate) fn count_invalid_times(&self) -> i64 {
        let waiting = self.waiting.values();
        waiting
            .map(|record| i64::from(record.label.has_invalid_time))
            .sum()
    }

    /// Since when the oldest unfinished record that does not wait has been due.
    pub(crate) fn oldest_due_ms(&self) -> Option<i64> {
        self.due_since_ms.values().min().copied()
    }

    /// Those of these offsets that wait, in order.
    pub(crate) fn waiting_in(&self, offsets: &Range<i64>) -> impl Iterator<Item = i64> {
        let waiting = self.waiting.range(offsets.start.min(offsets.end)..offsets.end);
        waiting.map(|(offset, _)| *offset)
    }

    /// Its memory, in entries of about the size of a window's run.
    pub(crate) fn size_in_runs(&self) -> usize {
        self.waiting.len() + self.keys.len() + self.due_since_ms.len() / 4
    }

    /// The lowest offset that waits.
    pub(crate) fn first(&self) -> Option<i64> {
        self.waiting.keys().next().copied()
    }

    /// When the next record is due, in milliseconds since 1970.
    pub(crate) fn next_due_ms(&self) -> Option<i64> {
        self.times.first().map(|(due_ms, _)| *due_ms)
    }

    /// Adds an unfinished record after all earlier ones. Returns whether it has to wait.
    pub(crate) fn enter(&mut self, offset: i64, label: Label, deliveries: i16, unix_ms: i64) -> bool {
        if let Some(key) = label.key {
            self.keys.insert(offset, key);
            self.key_queues.insert((key, offset));
        }
        let due_ms = label.due_ms.filter(|due_ms| *due_ms > unix_ms);
        self.times.extend(due_ms.map(|due_ms| (due_ms, offset)));
        let waits = due_ms.is_some() || !self.is_first_of_key(offset);
        if waits {
            let is_delayed = due_ms.is_some();
            self.waiting.insert(
                offset,
                ScheduledRecord {
                    label,
                    is_delayed,
                    deliveries,
                },
            );
        } else {
            self.note_due(offset, label);
        }
        waits
    }

    /// Returns the records that become available because the clock has reached this time.
    pub(crate) fn advance_clock(&mut self, unix_ms: i64) -> Vec<FreedRecord> {
        let mut freed = Vec::new();
        while self.next_due_ms().is_some_and(|due_ms| due_ms <= unix_ms)
            && let Some((_, offset)) = self.times.pop_first()
        {
            self.waiting
                .entry(offset)
                .and_modify(|waiting| waiting.is_delayed = false);
            freed.extend(self.free(offset));
        }
        freed
    }

    /// Removes records that no leader will deliver again. Returns the next records with their keys, if these become
    /// available.
    pub(crate) fn finish(&mut self, offsets: Range<i64>) -> Vec<FreedRecord> {
        let mut freed = Vec::new();
        while let Some((&offset, &key)) = self.keys.range(offsets.clone()).next() {
            self.keys.remove(&offset);
            self.key_queues.remove(&(key, offset));
            let Some((next, deliveries)) = self.first_of(key).and_then(|next| self.free(next)) else {
                continue;
            };
            // The time behind a delayed record is no lag.
            if let Some(&since_ms) = self.due_since_ms.get(&offset).max(self.due_since_ms.get(&next)) {
                self.due_since_ms.insert(next, since_ms);
            }
            freed.push((next, deliveries));
        }
        self.due_since_ms.extract_if(offsets, |_, _| true).for_each(drop);
        freed
    }

    /// Takes out the waiting records with these offsets, which are no longer in the log.
    pub(crate) fn take(&mut self, offsets: Range<i64>) -> Vec<FreedRecord> {
        let mut taken = Vec::new();
        for (offset, waiting) in self.waiting.extract_if(offsets, |_, _| true) {
            if let Some(due_ms) = waiting.label.due_ms {
                self.times.remove(&(due_ms, offset));
            }
            taken.push((offset, waiting.deliveries));
        }
        taken
    }

    /// Ends the wait of a record, unless it has another reason to wait.
    fn free(&mut self, offset: i64) -> Option<FreedRecord> {
        if self.waiting.get(&offset)?.is_delayed || !self.is_first_of_key(offset) {
            return None;
        }
        let record = self.waiting.remove(&offset)?;
        self.note_due(offset, record.label);
        Some((offset, record.deliveries))
    }

    /// Notes since when a record has been due, for the age of the queue: its delivery time or its timestamp, whichever
    /// is later. A record is not due before it is written, whatever its header says.
    fn note_due(&mut self, offset: i64, label: Label) {
        self.due_since_ms.extend(
            label
                .due_ms
                .max(label.timestamp_ms)
                .map(|since_ms| (offset, since_ms)),
        );
    }

    fn is_first_of_key(&self, offset: i64) -> bool {
        let key = self.keys.get(&offset);
        key.is_none_or(|key| self.first_of(*key) == Some(offset))
    }

    fn first_of(&self, key: u64) -> Option<i64> {
        let mut key_queue = self.key_queues.range((key, i64::MIN)..=(key, i64::MAX));
        key_queue.next().map(|(_, offset)| *offset)
    }
}
