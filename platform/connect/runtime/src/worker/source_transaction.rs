//! [`SourceTransaction`]: decides which polls of a source share a transaction. Pure.
//!
//! A commit waits for several syncs, however few records it has. So over a backlog, a transaction takes one poll after
//! the other. A source that keeps up commits each poll at once.

use std::time::Duration;

use tokio::time::Instant;

use crate::connector::{PollResult, SourceOffsets};
use crate::settings::RawConfig;
use crate::stale_rows;

/// A transaction of this age takes no further poll. Its readers wait, and a failure discards its records.
const AGE_MAX: Duration = Duration::from_millis(500);

/// How long a transaction waits for the next poll. A slower source loses little if it reads during a commit.
const NEXT_POLL_WAIT: Duration = Duration::from_millis(10);

/// The polls that a task has sent and not yet committed.
#[derive(Debug)]
pub(crate) struct SourceTransaction {
    /// Zero if each poll is committed alone.
    age_max: Duration,
    /// `None` between two transactions.
    began: Option<Instant>,
    /// The positions after its last poll.
    positions: SourceOffsets,
    has_records: bool,
    /// The first records are committed alone, so that a task which keeps failing still advances.
    has_committed_records: bool,
}

impl SourceTransaction {
    /// A user who sets the size of a poll, or `transaction.boundary`, gets a transaction for each poll, as in Kafka.
    pub(crate) fn new(
        raw_config: &RawConfig,
        size_setting: Option<&str>,
        timeout: Duration,
    ) -> SourceTransaction {
        let is_set = |name: &str| raw_config.get(name).is_some_and(|value| !value.trim().is_empty());
        SourceTransaction {
            age_max: match size_setting.is_some_and(is_set) || is_set("transaction.boundary") {
                true => Duration::ZERO,
                false => AGE_MAX.min(timeout / 10),
            },
            began: None,
            positions: SourceOffsets::default(),
            has_records: false,
            has_committed_records: false,
        }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.began.is_some()
    }

    /// Adds a poll that is about to be sent.
    pub(crate) fn add(&mut self, polled: &PollResult, now: Instant) {
        self.began.get_or_insert(now);
        self.has_records |= !polled.records.is_empty();
        let earlier = std::mem::replace(&mut self.positions, polled.positions.clone());
        self.positions.include(earlier);
    }

    /// How long to wait for the next poll, once the last one is sent; `None` to commit now.
    pub(crate) fn next_poll_wait(&self, has_backlog: bool, now: Instant) -> Option<Duration> {
        let is_young = now - self.began? < self.age_max;
        (has_backlog && is_young && self.has_committed_records).then_some(NEXT_POLL_WAIT)
    }

    /// Whether a poll may follow others in their transaction. A notice needs all earlier records in their topics.
    pub(crate) fn accepts(polled: &PollResult) -> bool {
        !polled.records.is_empty() && !stale_rows::has_notice(&polled.records)
    }

    /// Ends the transaction, and returns the positions to commit with it.
    pub(crate) fn end(&mut self) -> SourceOffsets {
        self.began = None;
        self.has_committed_records |= std::mem::take(&mut self.has_records);
        std::mem::take(&mut self.positions)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value as Json, json};

    use super::*;
    use crate::data::{Record, SourceNotice};

    const MINUTE: Duration = Duration::from_secs(60);

    fn poll(positions: &[(&str, Json)]) -> PollResult {
        let mut polled = PollResult::default();
        polled.records.push(Record::default());
        for (partition, offset) in positions {
            polled.positions.set(json!(partition), offset.clone());
        }
        polled
    }

    /// The second transaction of a task, with one poll.
    fn second(settings: &[(&str, &str)], timeout: Duration, now: Instant) -> SourceTransaction {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        let raw_config: RawConfig = settings.iter().map(owned).collect();
        let mut transaction = SourceTransaction::new(&raw_config, Some("batch.size"), timeout);
        transaction.add(&poll(&[]), now);
        transaction.end();
        transaction.add(&poll(&[]), now);
        transaction
    }

    #[test]
    fn a_transaction_takes_more_polls_only_over_a_backlog_and_while_it_is_young() {
        let now = Instant::now();
        let mut transaction = second(&[], MINUTE, now);
        assert_eq!(transaction.next_poll_wait(false, now), None);
        transaction.add(&poll(&[]), now + AGE_MAX / 2);
        assert!(transaction.next_poll_wait(true, now + AGE_MAX / 2).is_some());
        assert_eq!(transaction.next_poll_wait(true, now + AGE_MAX), None);
        let hasty = second(&[], Duration::from_secs(1), now);
        assert_eq!(hasty.next_poll_wait(true, now + AGE_MAX / 2), None);
    }

    #[test]
    fn the_first_records_of_a_task_are_committed_alone() {
        let now = Instant::now();
        let mut transaction = SourceTransaction::new(&RawConfig::new(), None, MINUTE);
        for (polled, waits) in [
            (PollResult::default(), false),
            (poll(&[]), false),
            (poll(&[]), true),
        ] {
            transaction.add(&polled, now);
            assert_eq!(transaction.next_poll_wait(true, now).is_some(), waits);
            transaction.end();
        }
    }

    #[test]
    fn a_size_or_a_boundary_that_the_user_sets_gives_each_poll_its_transaction() {
        let now = Instant::now();
        for (setting, waits) in [
            (("batch.size", "2000"), false),
            (("transaction.boundary", "poll"), false),
            (("batch.size", " "), true),
        ] {
            let wait = second(&[setting], MINUTE, now).next_poll_wait(true, now);
            assert_eq!(wait.is_some(), waits, "{setting:?}");
        }
    }

    #[test]
    fn a_transaction_commits_the_last_offset_of_each_partition_and_each_removal() {
        let now = Instant::now();
        let mut transaction = second(&[], MINUTE, now);
        transaction.add(&poll(&[("a", json!(1)), ("b", json!(1)), ("c", json!(1))]), now);
        transaction.add(&poll(&[("a", json!(2)), ("c", Json::Null)]), now);
        let expected = poll(&[("a", json!(2)), ("b", json!(1)), ("c", Json::Null)]);
        assert_eq!(transaction.end(), expected.positions);
        assert!(!transaction.is_open() && transaction.end().is_empty());
    }

    #[test]
    fn a_poll_without_records_or_with_a_notice_begins_its_own_transaction() {
        let mut polled = poll(&[]);
        assert!(SourceTransaction::accepts(&polled));
        polled
            .records
            .push(SourceNotice::StaleRows("a partition was dropped".to_owned()).for_topic("t".into()));
        assert!(!SourceTransaction::accepts(&polled));
        assert!(!SourceTransaction::accepts(&PollResult::default()));
    }
}
