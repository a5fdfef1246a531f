//! The order in which logs are opened. One request may need very many logs. So requests are served round-robin, and one
//! that needs a single log does not wait for all logs of another. The broker may need many logs itself too (for
//! coordinators, as a replica, for markers); together they get every second turn.

use std::collections::{BTreeSet, VecDeque};

use klamm_storage::LogKey;

/// Logs that wait to be opened, by request.
#[derive(Default)]
pub(crate) struct OpenQueue {
    by_request: VecDeque<VecDeque<LogKey>>,
    /// Logs that the broker needs itself.
    own: VecDeque<LogKey>,
    /// Logs that the broker needs for transaction markers. They come last, as a client decides how many there are.
    for_markers: BTreeSet<LogKey>,
    /// Whether the latest turn was the broker's.
    was_own: bool,
}

impl OpenQueue {
    /// Queues the logs that one request needs.
    pub(crate) fn queue_for_request(&mut self, keys: VecDeque<LogKey>) {
        if !keys.is_empty() {
            self.by_request.push_back(keys);
        }
    }

    /// Queues a log that the broker itself needs.
    pub(crate) fn queue_for_broker(&mut self, key: LogKey) {
        self.own.push_back(key);
    }

    pub(crate) fn queue_for_marker(&mut self, key: LogKey) {
        self.for_markers.insert(key);
    }

    /// The next log. It may have been opened for another request already.
    pub(crate) fn next(&mut self) -> Option<LogKey> {
        self.was_own = self.has_own() && (!self.was_own || self.by_request.is_empty());
        if self.was_own {
            return self.own.pop_front().or_else(|| self.for_markers.pop_first());
        }
        let mut keys = self.by_request.pop_front()?;
        let key = keys.pop_front();
        self.queue_for_request(keys);
        key
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_request.is_empty() && !self.has_own()
    }

    fn has_own(&self) -> bool {
        !self.own.is_empty() || !self.for_markers.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use klamm_protocol::ids::TopicId;

    use super::*;

    #[test]
    fn a_request_for_one_log_does_not_wait_for_all_logs_of_another_request() {
        let key = |partition| LogKey {
            topic_id: TopicId::default(),
            partition,
        };
        let mut openings = OpenQueue::default();
        openings.queue_for_request((0..1000).map(key).collect());
        assert_eq!(openings.next(), Some(key(0)));
        openings.queue_for_request([key(5000)].into());
        assert_eq!(
            [openings.next(), openings.next()],
            [Some(key(1)), Some(key(5000))]
        );
        assert_eq!(std::iter::from_fn(|| openings.next()).count(), 998);
        assert!(openings.is_empty());
        (0..1000).for_each(|partition| openings.queue_for_broker(key(partition)));
        assert_eq!(openings.next(), Some(key(0)));
        openings.queue_for_request([key(5000)].into());
        assert_eq!(openings.next(), Some(key(5000)));
        assert_eq!(std::iter::from_fn(|| openings.next()).count(), 999);
        assert!(openings.is_empty());
    }

    #[test]
    fn a_log_that_many_markers_need_is_opened_once_and_after_the_others() {
        let key = |partition| LogKey {
            topic_id: TopicId::default(),
            partition,
        };
        let mut openings = OpenQueue::default();
        (0..1000).for_each(|retry| openings.queue_for_marker(key(retry % 10)));
        openings.queue_for_broker(key(4000));
        openings.queue_for_request([key(5000)].into());
        assert_eq!(
            [openings.next(), openings.next()],
            [Some(key(4000)), Some(key(5000))]
        );
        assert_eq!(std::iter::from_fn(|| openings.next()).count(), 10);
    }
}
