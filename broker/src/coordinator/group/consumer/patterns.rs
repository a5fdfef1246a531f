//! Subscriptions by regular expression. A job matches them, since there may be very many topics. Until it is done, an
//! expression matches nothing.

use klamm_protocol::Str;

use super::super::context::GroupContext;
use super::super::partition::GroupPartition;
use super::super::state::Group;
use super::matching::{RegexJobState, ResolvedRegex};
use super::topics::TopicChanges;
use super::{ConsumerGroup, ConsumerMember, TopicNames, records};
use crate::base::limits::SUBSCRIBED_TOPICS_MAX;
use crate::job::pattern::{Matched, TopicSearch};
use crate::{Now, RequestId};

/// The minimum interval between two matching jobs for one group, unless its members have dropped all expressions that
/// the last job matched.
const MATCHING_INTERVAL_MS: u64 = 10_000;

impl GroupPartition {
    /// Applies the result of a group's matching job.
    pub(in crate::coordinator::group) fn matched(
        &mut self,
        now: Now,
        group: &Str,
        since_ms: u64,
        found: Vec<Matched>,
    ) {
        let (groups, mut cx, _) = self.split_mut(now);
        if let Some(group) = groups.get_mut(group).and_then(Group::consumer_mut) {
            group.apply_matches(since_ms, found, &mut cx);
        }
    }
}

impl ConsumerGroup {
    /// Returns the expressions to match with all topics, if a job is due.
    pub(super) fn next_search(
        &mut self,
        changes: &TopicChanges,
        requester: RequestId,
        cx: &GroupContext<'_>,
    ) -> Option<TopicSearch> {
        if self.expressions.is_empty() || self.matching.is_running {
            return None;
        }
        let age_ms = self
            .matching
            .since_ms
            .map_or(u64::MAX, |since_ms| cx.now.elapsed_ms.saturating_sub(since_ms));
        let has_unresolved = || {
            self.expressions
                .keys()
                .any(|pattern| !self.patterns.contains_key(pattern))
        };
        let is_outdated =
            self.matching.as_of != changes.count() || age_ms >= cx.config.consumer.regex_refresh_ms;
        if age_ms < MATCHING_INTERVAL_MS || !(is_outdated || has_unresolved()) {
            return None;
        }
        self.matching = RegexJobState {
            is_running: true,
            since_ms: Some(cx.now.elapsed_ms),
            as_of: changes.count(),
        };
        Some(TopicSearch {
            group: self.id.clone(),
            since_ms: cx.now.elapsed_ms,
            patterns: self.expressions.keys().cloned().collect(),
            requester,
        })
    }

    /// Applies the result of a matching job.
    fn apply_matches(&mut self, since_ms: u64, found: Vec<Matched>, cx: &mut GroupContext<'_>) {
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
            let mut topics = TopicNames::of(&topics);
            let (group, count) = (&self.id, topics.len());
            let existing = self.patterns.get(&pattern);
            if existing.is_none_or(|existing| existing.topics != topics)
                && !self.memory.has_capacity_for(&topics)
            {
                tracing::warn!(%group, expression = %pattern, count, "all groups subscribe to too many topics: a regular expression gets no more");
                topics = existing
                    .map(|existing| existing.topics.clone())
                    .unwrap_or_default();
            }
            if self.count_topics(Some((&pattern, topics.len()))) > SUBSCRIBED_TOPICS_MAX {
                tracing::warn!(%group, expression = %pattern, count, "a regular expression matches too many topics: it gets none");
                topics = TopicNames::default();
            }
            if existing.is_some_and(|existing| existing.topics == topics) {
                continue;
            }
            // An expression that matches nothing is a change too if its subscribers had partitions, because other
            // members must get those.
            let has_had = |member: &ConsumerMember| {
                member.profile.subscription.pattern.as_ref() == Some(&pattern) && !member.target.is_empty()
            };
            has_changed =
                has_changed || existing.is_some() || count > 0 || self.members.values().any(has_had);
            let resolved = ResolvedRegex { topics };
            let record = records::pattern(cx.now.unix_ms, &self.id, &pattern, Some(&resolved));
            // If it does not fit into a record, it is matched again after a restart.
            if let Some(record) = cx.record_if_fits(record) {
                cx.outbox.record(record);
            }
            self.memory.add(&resolved.topics);
            if let Some(before) = self.patterns.insert(pattern, resolved) {
                self.memory.remove(&before.topics);
            }
        }
        if has_changed {
            self.raise_epoch(cx);
        }
    }

    /// Removes the matches of expressions that no member uses any more.
    pub(super) fn remove_unused_patterns(&mut self, cx: &mut GroupContext<'_>) {
        let unused = self
            .patterns
            .keys()
            .filter(|pattern| !self.expressions.contains_key(*pattern));
        for pattern in unused.cloned().collect::<Vec<_>>() {
            if let Some(before) = self.patterns.remove(&pattern) {
                self.memory.remove(&before.topics);
            }
            let record = records::pattern(cx.now.unix_ms, &self.id, &pattern, None);
            cx.outbox.record_or_fail(record);
            if self.patterns.is_empty() && !self.matching.is_running {
                // A consumer that changes its expression has no partitions until the new one is matched.
                self.matching = RegexJobState::default();
            }
        }
    }
}
