//! Deadlines in the order of their time, for the modules that have many.
//!
//! The driver reads the next deadline after every event. So each set keeps its first deadline in a field, and reading
//! it costs the same for any number of partitions, groups and waiting requests.

use std::collections::BTreeSet;

/// Keys with deadlines, in [`Now::elapsed_ms`](crate::Now::elapsed_ms). Equal deadlines are in the order of their keys.
#[derive(Debug)]
pub(crate) struct Deadlines<K> {
    ordered: BTreeSet<(u64, K)>,
    first_ms: Option<u64>,
}

impl<K> Default for Deadlines<K> {
    fn default() -> Self {
        Deadlines {
            ordered: BTreeSet::new(),
            first_ms: None,
        }
    }
}

impl<K: Ord> Deadlines<K> {
    /// Adds a deadline. A key may have several.
    pub(crate) fn insert(&mut self, deadline_ms: u64, key: K) {
        self.ordered.insert((deadline_ms, key));
        self.first_ms = Some(
            self.first_ms
                .map_or(deadline_ms, |first_ms| first_ms.min(deadline_ms)),
        );
    }

    /// Removes a deadline, if it is there.
    pub(crate) fn remove(&mut self, deadline_ms: u64, key: K) {
        self.ordered.remove(&(deadline_ms, key));
        if self.first_ms == Some(deadline_ms) {
            self.find_first();
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.ordered.len()
    }

    /// The earliest deadline.
    pub(crate) fn first_ms(&self) -> Option<u64> {
        self.first_ms
    }

    /// The keys whose deadline has passed.
    pub(crate) fn due(&self, now_ms: u64) -> impl Iterator<Item = &K> {
        let due = self
            .ordered
            .iter()
            .take_while(move |(deadline_ms, _)| *deadline_ms <= now_ms);
        due.map(|(_, key)| key)
    }

    /// Takes the first key, if its deadline has passed.
    pub(crate) fn pop_due(&mut self, now_ms: u64) -> Option<K> {
        if self.first_ms? > now_ms {
            return None;
        }
        let (_, key) = self.ordered.pop_first()?;
        self.find_first();
        Some(key)
    }

    fn find_first(&mut self) {
        self.first_ms = self.ordered.first().map(|(deadline_ms, _)| *deadline_ms);
    }
}

/// The earliest of some deadlines. `u64::MAX` counts as none.
pub(crate) fn earliest<const N: usize>(deadlines: [Option<u64>; N]) -> Option<u64> {
    let first_ms = deadlines
        .iter()
        .fold(u64::MAX, |first_ms, one| first_ms.min(one.unwrap_or(u64::MAX)));
    (first_ms < u64::MAX).then_some(first_ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::random::Random;

    #[test]
    fn the_first_deadline_is_right_after_every_change() {
        let mut random = Random::new(7);
        let (mut deadlines, mut model) = (Deadlines::default(), BTreeSet::new());
        for _ in 0..5_000 {
            let (ms, key) = (random.next() % 8, random.next() % 3);
            match random.next() % 3 {
                0 => {
                    deadlines.insert(ms, key);
                    model.insert((ms, key));
                }
                1 => {
                    deadlines.remove(ms, key);
                    model.remove(&(ms, key));
                }
                _ => {
                    let due: Vec<u64> = model.range(..(ms + 1, 0)).map(|(_, key)| *key).collect();
                    assert!(deadlines.due(ms).eq(&due));
                    assert_eq!(deadlines.pop_due(ms), due.first().copied());
                    if !due.is_empty() {
                        model.pop_first();
                    }
                }
            }
            assert_eq!(deadlines.first_ms(), model.first().map(|(ms, _)| *ms));
        }
    }
}
