//! The records that a share group holds back: until their time has come, or until earlier records with their key are
//! finished. Kafka has neither.
//!
//! Nothing of a schedule is stored. To the share coordinator a waiting record is an available one, and the next leader
//! reads the labels of all unfinished records from the log again (`job/labels`), in order, before it delivers them.
//!
//! Invariant: a record waits if and only if it is in `times`, or is not the first of its key in `lines`.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use crate::job::labels::Label;

/// A record whose wait is over: its offset, and how often it was delivered.
pub(super) type Freed = (i64, i16);

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Schedule {
    /// The records that wait, by offset.
    waiting: BTreeMap<i64, Scheduled>,
    /// Time and offset of those that are not due.
    times: BTreeSet<(i64, i64)>,
    /// The keys of unfinished records, by offset; and the same ordered by key.
    keys: BTreeMap<i64, u64>,
    lines: BTreeSet<(u64, i64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Scheduled {
    /// `None` once it is due.
    due_ms: Option<i64>,
    deliveries: i16,
}

impl Schedule {
    /// The number of records that wait.
    pub fn count(&self) -> i64 {
        i64::try_from(self.waiting.len()).unwrap_or(i64::MAX)
    }

    /// Its memory, in entries of about the size of a window's run.
    pub fn weight(&self) -> usize {
        self.waiting.len() + self.keys.len()
    }

    /// The lowest offset that waits.
    pub fn first(&self) -> Option<i64> {
        self.waiting.keys().next().copied()
    }

    /// When the next record is due, in milliseconds since 1970.
    pub fn next_due_ms(&self) -> Option<i64> {
        self.times.first().map(|(due_ms, _)| *due_ms)
    }

    /// Enters an unfinished record behind all earlier ones. Returns whether it has to wait.
    pub fn enter(&mut self, offset: i64, label: Label, deliveries: i16, unix_ms: i64) -> bool {
        if let Some(key) = label.key {
            self.keys.insert(offset, key);
            self.lines.insert((key, offset));
        }
        let due_ms = label.due_ms.filter(|due_ms| *due_ms > unix_ms);
        self.times.extend(due_ms.map(|due_ms| (due_ms, offset)));
        let waits = due_ms.is_some() || !self.has_its_turn(offset);
        if waits {
            self.waiting.insert(offset, Scheduled { due_ms, deliveries });
        }
        waits
    }

    /// The clock has reached this time.
    pub fn pass(&mut self, unix_ms: i64) -> Vec<Freed> {
        let mut freed = Vec::new();
        while self.next_due_ms().is_some_and(|due_ms| due_ms <= unix_ms)
            && let Some((_, offset)) = self.times.pop_first()
        {
            self.waiting
                .entry(offset)
                .and_modify(|waiting| waiting.due_ms = None);
            freed.extend(self.free(offset));
        }
        freed
    }

    /// No leader will deliver these records again, so the next ones with their keys have their turn.
    pub fn finish(&mut self, offsets: Range<i64>) -> Vec<Freed> {
        let mut freed = Vec::new();
        while let Some((&offset, &key)) = self.keys.range(offsets.clone()).next() {
            self.keys.remove(&offset);
            self.lines.remove(&(key, offset));
            freed.extend(self.first_of(key).and_then(|next| self.free(next)));
        }
        freed
    }

    /// Takes out the waiting records before an offset, which are no longer in the log.
    pub fn take_before(&mut self, end: i64) -> Vec<Freed> {
        let mut taken = Vec::new();
        while self.first().is_some_and(|first| first < end)
            && let Some((offset, waiting)) = self.waiting.pop_first()
        {
            if let Some(due_ms) = waiting.due_ms {
                self.times.remove(&(due_ms, offset));
            }
            taken.push((offset, waiting.deliveries));
        }
        taken
    }

    /// Ends the wait of a record, unless it has another reason to wait.
    fn free(&mut self, offset: i64) -> Option<Freed> {
        if self.waiting.get(&offset)?.due_ms.is_some() || !self.has_its_turn(offset) {
            return None;
        }
        Some((offset, self.waiting.remove(&offset)?.deliveries))
    }

    fn has_its_turn(&self, offset: i64) -> bool {
        let key = self.keys.get(&offset);
        key.is_none_or(|key| self.first_of(*key) == Some(offset))
    }

    fn first_of(&self, key: u64) -> Option<i64> {
        let mut line = self.lines.range((key, i64::MIN)..=(key, i64::MAX));
        line.next().map(|(_, offset)| *offset)
    }
}
