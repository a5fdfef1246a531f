//! [`Postponements`]: lets a refused record wait for the records of other topics, as a child row waits for its parent. Pure.
//!
//! The task stops fetching the record's topic, writes the other topics, and then reads the record again. It gives up once the
//! others have had no older records for a while.

use std::collections::BTreeMap;
use std::time::Duration;

use klamm_client::consumer::ConsumedRecord;
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;
use tokio::time::Instant;

/// How long a topic pauses before its record is tried again.
const PAUSE: Duration = Duration::from_secs(1);

/// How long a record waits after the other topics have caught up.
const PATIENCE: Duration = Duration::from_secs(10);

/// The state of one assignment.
#[derive(Debug, Default)]
pub(crate) struct Postponements {
    waits: BTreeMap<TopicPartition, RecordWait>,
    /// When each paused topic goes on.
    pauses: BTreeMap<Str, Instant>,
    /// The start of the last wait that was in vain, in milliseconds since 1970. The other topics have nothing older.
    exhausted_ms: Option<i64>,
}

#[derive(Debug)]
struct RecordWait {
    offset: i64,
    began: Instant,
    began_ms: i64,
    gives_up_at: Instant,
}

impl Postponements {
    /// Decides whether a refused record is tried again, and pauses its topic if so.
    pub(crate) fn postpone(&mut self, record: &ConsumedRecord, now: Instant, now_ms: i64) -> bool {
        // Otherwise each of many bad records would hold up its topic.
        let is_hopeless = |exhausted_ms: i64| !(exhausted_ms + 1..=now_ms).contains(&record.timestamp_ms);
        let partition = (record.topic.clone(), record.partition);
        let wait = match self.waits.remove(&partition) {
            Some(wait) if wait.offset == record.offset => wait,
            _ if self.exhausted_ms.is_some_and(is_hopeless) => return false,
            _ => RecordWait {
                offset: record.offset,
                began: now,
                began_ms: now_ms,
                gives_up_at: now + PATIENCE,
            },
        };
        if now >= wait.gives_up_at {
            self.exhausted_ms = self.exhausted_ms.max(Some(wait.began_ms));
            return false;
        }
        self.waits.insert(partition, wait);
        self.pauses.insert(record.topic.clone(), now + PAUSE);
        true
    }

    /// Notes the last record of a successful write. A backlog in another topic may still have what a record waits for.
    pub(crate) fn on_written(&mut self, record: &ConsumedRecord, now: Instant) {
        for ((topic, _), wait) in &mut self.waits {
            if *topic != record.topic && record.timestamp_ms <= wait.began_ms {
                wait.gives_up_at = now + PATIENCE;
            }
        }
    }

    /// When the next topic goes on.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.pauses.values().copied().min()
    }

    /// Ends the pauses that are over, and returns their topics.
    pub(crate) fn take_due(&mut self, now: Instant) -> Vec<Str> {
        let due = self.pauses.extract_if(.., |_, until| *until <= now);
        due.map(|(topic, _)| topic).collect()
    }

    /// The warning about records that have waited long. `positions` are the next offsets to read.
    pub(crate) fn warning(
        &mut self,
        positions: &BTreeMap<TopicPartition, i64>,
        now: Instant,
    ) -> Option<String> {
        self.waits
            .retain(|partition, wait| positions.get(partition).is_some_and(|next| *next <= wait.offset));
        let ((topic, partition), wait) = self
            .waits
            .iter()
            .find(|(_, wait)| now - wait.began > 2 * PATIENCE)?;
        Some(format!(
            "record {topic}-{partition} at offset {} violates a foreign key, and waits for the backlog of other topics",
            wait.offset
        ))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waits.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_waits_for_a_backlog_and_its_followers_do_not_wait_in_vain() {
        let record = |topic: &'static str, offset, timestamp_ms| ConsumedRecord {
            topic: topic.into(),
            partition: 0,
            offset,
            timestamp_ms,
            key: None,
            value: None,
            headers: Vec::new(),
        };
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let orphan = record("children", 7, 50);
        let mut postponements = Postponements::default();
        assert!(postponements.postpone(&orphan, at(0), 100));
        assert_eq!(postponements.deadline(), Some(at(1)));
        assert_eq!(postponements.take_due(at(1)), [Str::from("children")]);

        postponements.on_written(&record("parents", 0, 99), at(9));
        assert!(postponements.postpone(&orphan, at(18), 18_100));
        postponements.on_written(&record("parents", 1, 18_000), at(18));
        assert!(!postponements.postpone(&orphan, at(19), 19_100));

        assert!(!postponements.postpone(&record("children", 8, 60), at(19), 19_100));
        assert!(postponements.postpone(&record("children", 9, 101), at(19), 19_100));
    }
}
