//! The topic names that groups keep for their members' subscriptions. One member may name hundreds of thousands of
//! topics, so a name takes only a few bytes more than its length, and there is one limit for the groups of all
//! coordinator partitions together.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use klamm_protocol::Str;

use crate::base::limits::SMALL_GROUP_BYTES;
use crate::state_memory::{StateCharge, StateMeter};

/// Approximate memory of a name in [`TopicNames`] and in [`SubscribedTopicIndex`], apart from its text.
const NAME_BYTES: usize = 24;

/// Large groups grow only within this part of the members' capacity, so that small ones can still join.
const LARGE_GROUPS_PERCENT: usize = 90;

/// Sorted names without duplicates, stored one after the other.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::coordinator::group) struct TopicNames {
    text: Str,
    /// The end of each name.
    ends: Box<[u32]>,
}

impl TopicNames {
    /// Copies names, which may come in any order.
    pub(crate) fn of<'a>(names: impl IntoIterator<Item = &'a Str>) -> TopicNames {
        let mut names: Vec<&str> = names.into_iter().map(Str::as_str).collect();
        names.sort_unstable();
        names.dedup();
        let mut text = String::with_capacity(names.iter().map(|name| name.len()).sum());
        let ends = names.iter().map(|name| {
            text.push_str(name);
            u32::try_from(text.len()).expect("a request has fewer bytes")
        });
        let ends = ends.collect();
        TopicNames {
            text: text.into(),
            ends,
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.ends.len()
    }

    /// Bytes of all names, without the overhead.
    pub(crate) fn text_bytes(&self) -> usize {
        self.text.len()
    }

    /// The memory that a group uses for these names.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.text.len() + NAME_BYTES * self.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &str> {
        (0..self.len()).map(|index| self.at(index))
    }

    /// The names as strings for a message. They share one buffer.
    pub(crate) fn shared(&self) -> Vec<Str> {
        let bytes = self.text.bytes();
        let names = (0..self.len()).map(|index| Str::from_utf8_lossy(bytes.slice(self.span(index))));
        names.collect()
    }

    /// Whether a topic is among them.
    pub(crate) fn has(&self, topic: &str) -> bool {
        let (mut from, mut to) = (0, self.len());
        while from < to {
            let middle = from.midpoint(to);
            if self.at(middle) < topic {
                from = middle + 1;
            } else {
                to = middle;
            }
        }
        from < self.len() && self.at(from) == topic
    }

    fn at(&self, index: usize) -> &str {
        &self.text[self.span(index)]
    }

    fn span(&self, index: usize) -> std::ops::Range<usize> {
        let begin = index.checked_sub(1).map_or(0, |before| self.ends[before]);
        begin as usize..self.ends[index] as usize
    }
}

/// The number of subscriptions that have each topic, by a hash of its name. If two names had the same hash, a group
/// would react to changes of a topic that it does not read, and keep offsets for it.
#[derive(Clone, Debug, Default)]
pub(super) struct SubscribedTopicIndex(BTreeMap<u64, u32>);

impl SubscribedTopicIndex {
    pub(crate) fn add(&mut self, names: &TopicNames) {
        for name in names.iter() {
            *self.0.entry(fnv1a(None, name.bytes())).or_default() += 1;
        }
    }

    pub(crate) fn remove(&mut self, names: &TopicNames) {
        for name in names.iter() {
            let hash = fnv1a(None, name.bytes());
            if let Some(count) = self.0.get_mut(&hash) {
                *count -= 1;
                if *count == 0 {
                    self.0.remove(&hash);
                }
            }
        }
    }

    pub(crate) fn has(&self, topic: &str) -> bool {
        self.0.contains_key(&fnv1a(None, topic.bytes()))
    }
}

/// The memory that all groups use for subscriptions, topologies and assignments.
#[derive(Clone, Debug, Default)]
pub(in crate::coordinator::group) struct GroupMemory {
    bytes: Arc<AtomicUsize>,
    bytes_max: usize,
    /// The bytes of large members of classic groups, which have a limit of their own.
    classic_bytes: Arc<AtomicUsize>,
    /// Counts the groups and their offsets against the memory limit.
    pub groups: StateMeter,
    /// Counts the members against it, with everything in a [`MemoryAccount`].
    pub members: StateMeter,
}

impl GroupMemory {
    pub(crate) fn new(bytes_max: usize, groups: StateMeter, members: StateMeter) -> GroupMemory {
        GroupMemory {
            groups,
            members,
            bytes_max,
            ..GroupMemory::default()
        }
    }

    /// Opens the account of a classic group's member. Large members have an additional quarter of the limit for
    /// themselves: together with their requests and records, they take several times their size.
    pub(crate) fn new_classic_account(&self) -> MemoryAccount {
        let classic = GroupMemory {
            bytes: Arc::clone(&self.classic_bytes),
            bytes_max: self.bytes_max / 4,
            ..self.clone()
        };
        classic.new_account()
    }

    /// Opens the account of a new group.
    pub(crate) fn new_account(&self) -> MemoryAccount {
        MemoryAccount {
            charge: self.members.new_charge(0),
            reserved: 0,
            all: self.clone(),
        }
    }
}

/// The memory that one group is charged for. Dropping the account releases it.
#[derive(Debug, Default)]
pub(in crate::coordinator::group) struct MemoryAccount {
    charge: StateCharge,
    /// The part of the charge that is reserved for the next assignment.
    reserved: usize,
    all: GroupMemory,
}

impl MemoryAccount {
    pub(crate) fn bytes(&self) -> usize {
        self.charge.bytes()
    }

    pub(crate) fn add(&mut self, names: &TopicNames) {
        self.change(0, names.memory_bytes());
    }

    pub(crate) fn remove(&mut self, names: &TopicNames) {
        self.change(names.memory_bytes(), 0);
    }

    /// Notes that an entry has changed its size from `before` to `after` bytes.
    pub(crate) fn change(&mut self, before: usize, after: usize) {
        self.charge.replace_bytes(before, after);
        self.all.bytes.fetch_add(after, Ordering::Relaxed);
        self.all.bytes.fetch_sub(before, Ordering::Relaxed);
    }

    /// Keeps the memory of a member that has left, so that the others can always take over its partitions or tasks.
    pub(crate) fn reserve(&mut self, bytes: usize) {
        self.reserved += bytes;
        self.change(0, bytes);
    }

    /// Frees what was reserved.
    pub(crate) fn release(&mut self) {
        let reserved = std::mem::take(&mut self.reserved);
        self.change(reserved, 0);
    }

    /// Whether the group's next assignment may take this many more bytes. If so, the bytes replace the reservation. If
    /// not, the assignment is postponed, because an error would stop clients that run well on their present assignment.
    pub(crate) fn admit_assignment(&mut self, group: &Str, bytes: usize) -> bool {
        let fits = bytes <= self.reserved || self.has_capacity(bytes - self.reserved);
        match fits {
            true => self.release(),
            false => {
                tracing::warn!(%group, "a larger assignment waits for memory: raise klamm.group.memory.bytes or the memory limit")
            }
        }
        fits
    }

    /// Whether these names fit into the limit for all groups.
    pub(crate) fn has_capacity_for(&self, names: &TopicNames) -> bool {
        self.has_capacity(names.memory_bytes())
    }

    /// Whether this many more bytes fit into the limit for all groups.
    pub(crate) fn has_capacity(&self, bytes: usize) -> bool {
        self.bytes() + bytes <= SMALL_GROUP_BYTES
            || (self.all.bytes.load(Ordering::Relaxed) + bytes <= self.all.bytes_max
                && self.all.members.fits_in_percent(LARGE_GROUPS_PERCENT, bytes))
    }
}

impl Clone for MemoryAccount {
    fn clone(&self) -> MemoryAccount {
        self.all.bytes.fetch_add(self.bytes(), Ordering::Relaxed);
        MemoryAccount {
            charge: self.charge.clone(),
            reserved: self.reserved,
            all: self.all.clone(),
        }
    }
}

impl Drop for MemoryAccount {
    fn drop(&mut self) {
        self.all.bytes.fetch_sub(self.bytes(), Ordering::Relaxed);
    }
}

/// Continues or begins a 64-bit FNV-1a hash.
pub(in crate::coordinator::group) fn fnv1a(hash: Option<u64>, bytes: impl Iterator<Item = u8>) -> u64 {
    bytes.fold(hash.unwrap_or(0xcbf2_9ce4_8422_2325), |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_found_and_given_back_each_once() {
        let names = ["b", "", "ab", "b", "é"].map(Str::from);
        let kept = TopicNames::of(&names);
        assert_eq!(kept.iter().collect::<Vec<_>>(), ["", "ab", "b", "é"]);
        assert_eq!(kept.shared(), ["", "ab", "b", "é"].map(Str::from));
        assert!(names.iter().all(|name| kept.has(name)));
        assert!(!["a", "abc", "z", "ê"].iter().any(|name| kept.has(name)));
        assert_ne!(
            kept,
            TopicNames::of(&["".into(), "a".into(), "bb".into(), "é".into()])
        );
        assert!(!TopicNames::default().has(""));
    }
}
