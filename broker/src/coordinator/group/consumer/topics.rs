//! Notices when the topics of a group have changed since its assignment.
//!
//! A group may subscribe to ten thousand topics and get hundreds of heartbeats a second, so a heartbeat cannot check
//! all of them. Topic changes are numbered and kept for a while. A heartbeat checks only those that its group has not
//! seen.

use std::collections::{BTreeSet, VecDeque};

use klamm_protocol::Str;

use super::super::interface::TopicCatalog;
use super::{ConsumerGroup, fnv1a};
use crate::config::GroupTimes;

/// The maximum number of topic changes that are kept. A group that missed more of them checks all its topics.
const CHANGES_MAX: usize = 1_000;

/// The names of topics that were created, deleted or enlarged.
#[derive(Debug, Default)]
pub(in crate::coordinator::group) struct TopicChanges {
    /// The number of changes so far.
    count: u64,
    latest: VecDeque<Str>,
}

impl TopicChanges {
    /// Notes that a topic has changed.
    pub(crate) fn add(&mut self, name: &Str) {
        self.count += 1;
        if self.latest.len() == CHANGES_MAX {
            self.latest.pop_front();
        }
        self.latest.push_back(name.clone());
    }

    /// The number of changes so far, which a group remembers.
    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// The changes after this number; `None` if some of them are no longer kept.
    fn since(&self, count: u64) -> Option<impl Iterator<Item = &Str>> {
        let missed = usize::try_from(self.count - count).ok()?;
        let first_missed = self.latest.len().checked_sub(missed)?;
        Some(self.latest.range(first_missed..))
    }

    /// Whether one of a group's topics has changed, or may have, after change number `seen`. Advances `seen`.
    pub(crate) fn affect(&self, seen: &mut Option<u64>, is_of_group: impl Fn(&Str) -> bool) -> bool {
        let before = seen.replace(self.count);
        if before == Some(self.count) {
            return false;
        }
        let Some(mut missed) = before.and_then(|before| self.since(before)) else {
            return true;
        };
        missed.any(is_of_group)
    }
}

/// The topics, their recent changes, and the group's timeouts, as a heartbeat needs them.
pub(in crate::coordinator::group) struct TopicsView<'a> {
    pub topics: &'a dyn TopicCatalog,
    pub changes: &'a TopicChanges,
    /// The timeouts and intervals of the group.
    pub times: GroupTimes,
}

impl ConsumerGroup {
    /// Whether the group has to check its topics, because one of them has changed or may have.
    pub(super) fn has_topic_changes(&mut self, changes: &TopicChanges) -> bool {
        let mut seen = self.topics_seen;
        let concerns = changes.affect(&mut seen, |topic| self.is_subscribed_to(topic));
        self.topics_seen = seen;
        concerns
    }

    /// Checks all topics of the group. Returns whether they differ from last time.
    pub(super) fn refresh_topics(&mut self, view: &TopicsView<'_>) -> bool {
        self.topics_seen = Some(view.changes.count());
        let hash = self.hash_topics(view.topics);
        std::mem::replace(&mut self.topics_hash, hash) != hash
    }

    /// A hash of the subscribed topics in their current state; 0 if there are none.
    fn hash_topics(&self, topics: &dyn TopicCatalog) -> i64 {
        let existing = self.topic_names().into_iter().filter_map(|name| {
            let id = topics.id_of(name)?;
            Some((id, topics.partition_count(name)))
        });
        // Kafka uses another hash function, so it raises the epoch once when it takes a group over.
        let hash = existing.fold(None, |hash, (id, partitions)| {
            Some(fnv1a(hash, id.0.into_iter().chain(partitions.to_be_bytes())))
        });
        i64::from_be_bytes(hash.unwrap_or(0).to_be_bytes())
    }

    /// The number of topics in all subscriptions. `if_matched`: as if this expression matched that many topics.
    pub(super) fn count_topics(&self, if_matched: Option<(&Str, usize)>) -> usize {
        let matched = |pattern: &Str| match if_matched {
            Some((changed, count)) if changed == pattern => count,
            _ => self
                .patterns
                .get(pattern)
                .map_or(0, |matches| matches.topics.len()),
        };
        let subscriptions = self.subscriptions.keys();
        subscriptions
            .map(|one| one.names.len() + one.pattern.as_ref().map_or(0, matched))
            .sum()
    }

    /// All topics that members subscribe to.
    pub(crate) fn topic_names(&self) -> BTreeSet<&str> {
        let named = self.subscriptions.keys().flat_map(|one| one.names.iter());
        let matched = self.patterns.values().flat_map(|resolved| resolved.topics.iter());
        named.chain(matched).collect()
    }
}
