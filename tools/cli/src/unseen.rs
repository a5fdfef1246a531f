//! [`Unseen`]: the brokers and partitions that a command could not see.
//!
//! A command that reports on several of them prints what it has, and ends with [`Unseen::check`]. So its exit code is 0
//! only if its report is complete.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use klamm_client::Admin;
use klamm_client::admin::TimeSpec;
use klamm_protocol::Str;
use klamm_protocol::ids::TopicPartition;

use crate::Failure;

/// How long a broker may take to respond. Commands send their requests to all brokers at once.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause between two requests for partitions that may get a new leader.
const PAUSE: Duration = Duration::from_millis(200);

/// How many names are printed for one cause.
const NAMES_MAX: usize = 10;

/// What a command could not see, by cause.
#[derive(Debug, Default)]
pub(crate) struct Unseen(BTreeMap<String, BTreeSet<String>>);

impl Unseen {
    pub(crate) fn add(&mut self, name: impl Into<String>, cause: impl ToString) {
        self.0.entry(cause.to_string()).or_default().insert(name.into());
    }

    /// Adds partitions for which no leader has responded.
    pub(crate) async fn add_partitions(&mut self, admin: &Admin, partitions: BTreeSet<TopicPartition>) {
        if partitions.is_empty() {
            return;
        }
        // The client forgets a leader that it cannot reach, so only new metadata names that broker.
        let metadata = admin
            .cluster()
            .refresh(Some(&topics_of(&partitions)), false)
            .await;
        for (topic, partition) in partitions {
            let cause = match metadata.as_ref().map(|known| known.leader(&topic, partition)) {
                Ok(Some(id)) => {
                    format!("the leader, broker {id}, does not respond, or its replica is offline")
                }
                Ok(None) => "the partition has no leader".to_owned(),
                Err(error) => error.to_string(),
            };
            self.add(format!("{topic}-{partition}"), cause);
        }
    }

    /// Returns the partitions whose leaders respond, and adds the others. It waits as long as the client retries, as a
    /// leader may be changing. The client's metadata must have their topics.
    pub(crate) async fn keep_available(
        &mut self,
        admin: &Admin,
        mut missing: BTreeSet<TopicPartition>,
    ) -> BTreeSet<TopicPartition> {
        let deadline = Instant::now() + admin.cluster().options().retry_timeout;
        let mut available = BTreeSet::new();
        loop {
            let ends = admin
                .available_offsets(missing.clone(), TimeSpec::Latest, RESPONSE_TIMEOUT)
                .await;
            missing.retain(|partition| !ends.contains_key(partition));
            available.extend(ends.into_keys());
            if missing.is_empty() || Instant::now() >= deadline {
                break;
            }
            tokio::time::sleep(PAUSE).await;
            // After a failure, the known leaders are tried again.
            let _ = admin.cluster().refresh(Some(&topics_of(&missing)), false).await;
        }
        self.add_partitions(admin, missing).await;
        available
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Each name with its cause.
    pub(crate) fn all(&self) -> impl Iterator<Item = (&String, &String)> {
        let causes = self.0.iter();
        causes.flat_map(|(cause, names)| names.iter().map(move |name| (name, cause)))
    }

    /// Fails with one line for each cause, if there is any.
    pub(crate) fn check(self) -> Result<(), Failure> {
        if self.is_empty() {
            return Ok(());
        }
        let line = |(cause, names): (&String, &BTreeSet<String>)| {
            let first = Vec::from_iter(names.iter().take(NAMES_MAX).map(String::as_str)).join(", ");
            match names.len().saturating_sub(NAMES_MAX) {
                0 => format!("not seen: {first}: {cause}"),
                more => format!("not seen: {first} and {more} more: {cause}"),
            }
        };
        Err(Failure::Message(
            Vec::from_iter(self.0.iter().map(line)).join("\n"),
        ))
    }

    /// Like [`Unseen::check`], for a command that may have another failure too.
    pub(crate) fn check_after(self, result: Result<(), Failure>) -> Result<(), Failure> {
        match (result, self.check()) {
            (Err(first), Err(unseen)) => Err(Failure::Message(format!(
                "{}\n{}",
                first.in_words(),
                unseen.in_words()
            ))),
            (result, checked) => result.and(checked),
        }
    }
}

fn topics_of(partitions: &BTreeSet<TopicPartition>) -> Vec<Str> {
    let mut topics = Vec::from_iter(partitions.iter().map(|(topic, _)| topic.clone()));
    topics.dedup();
    topics
}

/// Notices that a consumer with an end no longer advances. The consumer itself retries a lost leader for ever.
pub(crate) struct StallTimer {
    positions: BTreeMap<TopicPartition, i64>,
    moved_at: Instant,
}

impl StallTimer {
    /// Longer than the election of new leaders after a broker's crash.
    const STALL_MAX: Duration = Duration::from_secs(60);

    pub(crate) fn new() -> StallTimer {
        StallTimer {
            positions: BTreeMap::new(),
            moved_at: Instant::now(),
        }
    }

    /// Takes the consumer's positions after a poll. A group member has none while it waits for its assignment, which
    /// is no stall.
    pub(crate) fn has_stalled(&mut self, positions: &BTreeMap<TopicPartition, i64>, now: Instant) -> bool {
        if positions.is_empty() || *positions != self.positions {
            self.positions.clone_from(positions);
            self.moved_at = now;
        }
        now.duration_since(self.moved_at) > Self::STALL_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_has_one_line_with_its_first_names() {
        assert!(Unseen::default().check().is_ok());
        let mut unseen = Unseen::default();
        unseen.add("broker 3", "refused");
        ('a'..='l').for_each(|name| unseen.add(name, "no leader"));
        assert_eq!(
            unseen.check().unwrap_err().in_words(),
            "not seen: a, b, c, d, e, f, g, h, i, j and 2 more: no leader\nnot seen: broker 3: refused"
        );
    }

    #[test]
    fn only_time_without_progress_is_a_stall() {
        let (mut timer, began) = (StallTimer::new(), Instant::now());
        let mut has_stalled = |offset: Option<i64>, seconds| {
            let positions = BTreeMap::from_iter(offset.map(|offset| (("t".into(), 0), offset)));
            timer.has_stalled(&positions, began + Duration::from_secs(seconds))
        };
        assert!(!has_stalled(None, 100));
        assert!(!has_stalled(Some(1), 200));
        assert!(!has_stalled(Some(2), 300));
        assert!(!has_stalled(Some(2), 360));
        assert!(has_stalled(Some(2), 361));
    }
}
