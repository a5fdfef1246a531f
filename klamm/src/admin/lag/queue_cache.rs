//! The last known queues of a share group, so that one slow response clears no alarm.

use std::collections::BTreeMap;

use klamm_client::admin::{QueueStatus, SharePosition};
use klamm_protocol::ids::TopicPartition;

/// For how long a status stands in for later ones. That is more than two usual intervals between scrapes.
const KEPT_MS: i64 = 150_000;

/// After this time without a complete report, the group's queue counts as unknown.
const UNKNOWN_AFTER_MS: i64 = 60_000;

/// What the coordinator and the leaders have said about a share group.
#[derive(Default)]
pub(crate) struct QueueReport {
    pub positions: BTreeMap<TopicPartition, SharePosition>,
    pub queues: BTreeMap<TopicPartition, QueueStatus>,
}

#[derive(Default)]
pub(crate) struct QueueCache {
    counted: BTreeMap<TopicPartition, CountedQueue>,
    incomplete_since_ms: Option<i64>,
}

struct CountedQueue {
    position: SharePosition,
    status: QueueStatus,
    at_ms: i64,
}

impl QueueCache {
    /// Fills the gaps of a report with recent statuses, and caches those that their leaders have finished counting.
    /// `None` means that the coordinator has not responded.
    pub(crate) fn complete(&mut self, report: Option<QueueReport>, now_ms: i64) -> QueueReport {
        let is_complete = report.as_ref().is_some_and(QueueReport::is_complete);
        self.incomplete_since_ms = (!is_complete).then_some(self.incomplete_since_ms.unwrap_or(now_ms));
        self.counted
            .retain(|_, counted| (0..KEPT_MS).contains(&(now_ms - counted.at_ms)));
        let mut report = report.unwrap_or_else(|| QueueReport {
            positions: self
                .counted
                .iter()
                .map(|(key, counted)| (key.clone(), counted.position))
                .collect(),
            queues: BTreeMap::new(),
        });
        for (key @ (topic, partition), position) in &report.positions {
            let earlier = self.counted.get(key).map(|counted| counted.status);
            match (report.queues.get_mut(key), earlier) {
                (Some(status), _) if !status.is_counting => {
                    let counted = CountedQueue {
                        position: *position,
                        status: *status,
                        at_ms: now_ms,
                    };
                    self.counted.insert((topic.detached(), *partition), counted);
                }
                // The leader may not have come to the records with these problems yet.
                (Some(status), Some(earlier)) => {
                    status.due_age_ms = status.due_age_ms.max(earlier.due_age_ms);
                    status.due_after_retention = status.due_after_retention.max(earlier.due_after_retention);
                    status.expired = status.expired.max(earlier.expired);
                    status.limit = status.limit.or(earlier.limit);
                }
                (None, Some(earlier)) => {
                    report.queues.insert(key.clone(), earlier);
                }
                (_, None) => {}
            }
        }
        report
    }

    /// Whether all reports have been incomplete for so long that the group's queue counts as unknown.
    pub(crate) fn is_unknown(&self, now_ms: i64) -> bool {
        self.incomplete_since_ms
            .is_some_and(|since_ms| now_ms - since_ms >= UNKNOWN_AFTER_MS)
    }
}

impl QueueReport {
    /// Whether all leaders have responded, and have at least begun to count. The leader of a busy partition may never
    /// finish.
    fn is_complete(&self) -> bool {
        // A leader has begun once it reports any record in another state than unread.
        let has_begun =
            |status: &QueueStatus| !status.is_counting || status.delayed > 0 || status.lag() > status.unread;
        self.positions
            .keys()
            .all(|key| self.queues.get(key).is_some_and(has_begun))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(status: Option<QueueStatus>) -> QueueReport {
        let key: TopicPartition = ("t".into(), 0);
        let position = SharePosition {
            start_offset: 0,
            lag: Some(1),
        };
        QueueReport {
            positions: [(key.clone(), position)].into(),
            queues: status.map(|status| (key, status)).into_iter().collect(),
        }
    }

    #[test]
    fn a_queue_without_a_status_keeps_its_alarms_and_then_is_unknown() {
        let late = QueueStatus::from_entries([("due", "1"), ("due.age.ms", "900000"), ("expired", "2")]);
        let loading = QueueStatus::from_entries([("unread", "1"), ("due.age.ms", "0"), ("counting", "true")]);
        let has_alarms = |report: QueueReport| {
            let mut queues = report.queues.values();
            queues.any(|status| status.due_age_ms == late.due_age_ms && status.expired == 2)
        };
        // The coordinator is silent, the leader is, or the leader cannot load the group's state.
        for response in [None, Some(None), Some(Some(loading))] {
            let mut cache = QueueCache::default();
            cache.complete(Some(report(Some(late))), 0);
            assert!(has_alarms(cache.complete(response.map(report), 60_000)));
            assert!(!cache.is_unknown(60_000));
            assert!(!has_alarms(cache.complete(response.map(report), KEPT_MS)));
            assert!(cache.is_unknown(KEPT_MS));
            cache.complete(Some(report(Some(late))), KEPT_MS);
            assert!(!cache.is_unknown(KEPT_MS));
        }
    }
}
