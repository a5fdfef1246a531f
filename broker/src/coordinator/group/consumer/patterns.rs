//! Subscriptions by regular expression. A job matches them, since there may be very many topics. Until it is done, an
//! expression matches nothing.

use klamm_protocol::Str;

use super::super::context::GroupContext;
use super::super::shard::GroupShard;
use super::super::state::Group;
use super::matching::{Matching, Resolved};
use super::topics::TopicChanges;
use super::{ConsumerGroup, Member, Names, records};
use crate::job::pattern::{Matched, TopicSearch};
use crate::limits::SUBSCRIBED_TOPICS_MAX;
use crate::{Now, RequestId};

/// Least time between two such jobs for one group, unless its members have given up all that the last one matched.
const MATCHING_INTERVAL_MS: u64 = 10_000;

impl GroupShard {
    /// Takes the result of a job for a group.
    pub(in crate::coordinator::group) fn matched(
        &mut self,
        now: Now,
        group: &Str,
        since_ms: u64,
        found: Vec<Matched>,
    ) {
        let (groups, mut cx, _) = self.parts(now);
        if let Some(group) = groups.get_mut(group).and_then(Group::consumer_mut) {
            group.take_matches(since_ms, found, &mut cx);
        }
    }
}

impl ConsumerGroup {
    /// Returns the expressions to match with all topics, if a job is due.
    pub(super) fn seek(
        &mut self,
        changes: &TopicChanges,
        asker: RequestId,
        cx: &GroupContext<'_>,
    ) -> Option<TopicSearch> {
        if self.expressions.is_empty() || self.matching.is_running {
            return None;
        }
        let age_ms = self
            .matching
            .since_ms
            .map_or(u64::MAX, |since_ms| cx.now.elapsed_ms.saturating_sub(since_ms));
        let is_wanting = || {
            self.expressions
                .keys()
                .any(|pattern| !self.patterns.contains_key(pattern))
        };
        let is_outdated =
            self.matching.as_of != changes.count() || age_ms >= cx.config.consumer.regex_refresh_ms;
        if age_ms < MATCHING_INTERVAL_MS || !(is_outdated || is_wanting()) {
            return None;
        }
        self.matching = Matching {
            is_running: true,
            since_ms: Some(cx.now.elapsed_ms),
            as_of: changes.count(),
        };
        Some(TopicSearch {
            group: self.id.clone(),
            since_ms: cx.now.elapsed_ms,
            patterns: self.expressions.keys().cloned().collect(),
            asker,
        })
    }

    /// Takes the result of a job.
    fn take_matches(&mut self, since_ms: u64, found: Vec<Matched>, cx: &mut GroupContext<'_>) {
        if self.matching.since_ms != Some(since_ms) {
            // The job began before this group was loaded. The group starts its own.
            return;
        }
        self.matching.is_running = false;
        let mut has_changed = false;
        for (pattern, topics) in found {
            if !self.expressions.contains_key(&pattern) {
                continue;
            }
            let mut topics = Names::of(&topics);
            let (group, count) = (&self.id, topics.len());
            let known = self.patterns.get(&pattern);
            if known.is_none_or(|known| known.topics != topics) && !self.kept.has_room_for(&topics) {
                tracing::warn!(%group, expression = %pattern, count, "all groups subscribe to too many topics: a regular expression gets no more");
                topics = known.map(|known| known.topics.clone()).unwrap_or_default();
            }
            if self.count_topics(Some((&pattern, topics.len()))) > SUBSCRIBED_TOPICS_MAX {
                tracing::warn!(%group, expression = %pattern, count, "a regular expression matches too many topics: it gets none");
                topics = Names::default();
            }
            if known.is_some_and(|known| known.topics == topics) {
                continue;
            }
            // Also if it matches nothing, when its subscribers have had partitions: others get those now.
            let has_had = |member: &Member| {
                member.profile.subscription.pattern.as_ref() == Some(&pattern) && !member.target.is_empty()
            };
            has_changed = has_changed || known.is_some() || count > 0 || self.members.values().any(has_had);
            let resolved = Resolved { topics };
            let record = records::pattern(cx.now.unix_ms, &self.id, &pattern, Some(&resolved));
            // If it does not fit into a record, it is matched again after a restart.
            if let Some(record) = cx.fitting(record) {
                cx.outbox.record(record);
            }
            self.kept.add(&resolved.topics);
            if let Some(before) = self.patterns.insert(pattern, resolved) {
                self.kept.remove(&before.topics);
            }
        }
        if has_changed {
            self.raise_epoch(cx);
        }
    }

    /// Removes the matches of expressions that no member uses any more.
    pub(super) fn forget_patterns(&mut self, cx: &mut GroupContext<'_>) {
        let unused = self
            .patterns
            .keys()
            .filter(|pattern| !self.expressions.contains_key(*pattern));
        for pattern in unused.cloned().collect::<Vec<_>>() {
            if let Some(before) = self.patterns.remove(&pattern) {
                self.kept.remove(&before.topics);
            }
            let record = records::pattern(cx.now.unix_ms, &self.id, &pattern, None);
            cx.outbox.record_or_fail(record);
            if self.patterns.is_empty() && !self.matching.is_running {
                // A consumer that changes its expression has no partitions until the new one is matched.
                self.matching = Matching::default();
            }
        }
    }
}
