//! [`Recent`]: the entries of a store that have changed since its last checkpoint.
//!
//! A million small entries in a tree of allocations take twice the memory, and a dozen cache misses for each lookup. So
//! the entries lie one after the other in one buffer, and a hash table has their positions:
//!
//! ```text
//! u8 flags | u16 length of the key | u32 length of the value | u32 room for the value | key | room
//! ```
//!
//! A value that outgrows its room moves to the end. Its old place is garbage, like that of a forgotten key, until
//! [`Recent::shrink`].

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::ops::Bound;

use hashbrown::HashTable;
use lsm_tree::Slice;

/// The longest key, in bytes.
pub const KEY_BYTES_MAX: usize = u16::MAX as usize;

/// The longest value, in bytes.
pub const VALUE_BYTES_MAX: usize = 1 << 30;

const HEADER_BYTES: usize = 11;

/// The flag of an entry with a value; one without is a deletion.
const HAS_VALUE: u8 = 1;

/// The flag of an entry that the open transaction has written.
const IS_CHANGED: u8 = 2;

/// The memory for a key in [`Recent::order`] besides its bytes.
const ORDER_BYTES: usize = 40;

/// A key, and its value unless it is deleted.
pub type Entry<'a> = (&'a [u8], Option<&'a [u8]>);

/// See the module.
#[derive(Default)]
pub struct Recent {
    bytes: Vec<u8>,
    garbage_bytes: usize,
    places: HashTable<usize>,
    hasher: RandomState,
    /// The places that the open transaction has written. Those that have moved since have lost their flag.
    changed: Vec<usize>,
    /// All keys, from the first scan on. Queries that never scan do not pay for it.
    order: Option<BTreeSet<Slice>>,
    order_bytes: usize,
}

impl Recent {
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Whether the open transaction has written anything.
    pub fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// The approximate memory that it takes, in bytes.
    pub fn memory_bytes(&self) -> usize {
        let places = self.places.capacity() + self.changed.len();
        self.bytes.len() + places * (size_of::<usize>() + 1) + self.order_bytes
    }

    /// `None` if the key has no entry, `Some(None)` if it is deleted.
    pub fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let is_it = |at: &usize| entry(&self.bytes, *at).0 == key;
        let at = self.places.find(self.hasher.hash_one(key), is_it)?;
        Some(entry(&self.bytes, *at).1)
    }

    /// Writes an entry. Key and value must not be longer than [`KEY_BYTES_MAX`] and [`VALUE_BYTES_MAX`].
    pub fn put(&mut self, key: &[u8], value: Option<&[u8]>, is_changed: bool) {
        let (hash, length) = (self.hasher.hash_one(key), value.map_or(0, <[u8]>::len));
        let (bytes, hasher) = (&mut self.bytes, &self.hasher);
        let at = match self.places.find_mut(hash, |at| entry(bytes, *at).0 == key) {
            Some(at) if length <= lengths(bytes, *at).2 => *at,
            Some(at) => {
                bytes[*at] &= !IS_CHANGED;
                self.garbage_bytes += size(bytes, *at);
                // A value that keeps growing moves ever more rarely.
                *at = append(bytes, key, length + length / 2);
                *at
            }
            None => {
                // Numbers take more bytes as they grow.
                let at = append(bytes, key, length + 3);
                self.places
                    .insert_unique(hash, at, |at| hasher.hash_one(entry(bytes, *at).0));
                if let Some(order) = &mut self.order {
                    order.insert(key.into());
                    self.order_bytes += ORDER_BYTES + key.len();
                }
                at
            }
        };
        let was_changed = bytes[at] & IS_CHANGED != 0;
        if is_changed && !was_changed {
            self.changed.push(at);
        }
        bytes[at] =
            (HAS_VALUE * u8::from(value.is_some())) | (IS_CHANGED * u8::from(is_changed || was_changed));
        bytes[at + 3..at + 7].copy_from_slice(&length_bytes(length));
        bytes[at + HEADER_BYTES + key.len()..][..length].copy_from_slice(value.unwrap_or_default());
    }

    /// Forgets a key. If the open transaction has written it, [`Recent::take_changes`] still returns that.
    pub fn forget(&mut self, key: &[u8]) {
        let is_it = |at: &usize| entry(&self.bytes, *at).0 == key;
        if let Ok(found) = self.places.find_entry(self.hasher.hash_one(key), is_it) {
            self.garbage_bytes += size(&self.bytes, found.remove().0);
        }
        if self.order.as_mut().is_some_and(|order| order.remove(key)) {
            self.order_bytes -= ORDER_BYTES + key.len();
        }
    }

    /// Frees the garbage if that is more than half of the buffer. Does nothing within a transaction.
    pub fn shrink(&mut self) {
        if self.has_changes() || self.garbage_bytes <= self.bytes.len() / 2 {
            return;
        }
        let mut kept = Vec::with_capacity(self.bytes.len() - std::mem::take(&mut self.garbage_bytes));
        for at in &mut self.places {
            let before = std::mem::replace(at, kept.len());
            kept.extend_from_slice(&self.bytes[before..][..size(&self.bytes, before)]);
        }
        self.bytes = kept;
    }

    /// The entries that were written since the last call. Of several with the same key, the last one counts.
    pub fn take_changes(&mut self) -> impl Iterator<Item = Entry<'_>> + Send {
        let mut changed = std::mem::take(&mut self.changed);
        changed.retain(|at| self.bytes[*at] & IS_CHANGED != 0);
        changed.iter().for_each(|at| self.bytes[*at] &= !IS_CHANGED);
        let bytes = &self.bytes;
        changed.into_iter().map(move |at| entry(bytes, at))
    }

    /// The entries from a key (inclusive) to a later one (exclusive), in order.
    pub fn range<'a>(&'a mut self, from: &[u8], to: &[u8]) -> impl Iterator<Item = Entry<'a>> + use<'a> {
        if self.order.is_none() {
            let order: BTreeSet<Slice> = self.sorted().map(|(key, _)| key.into()).collect();
            self.order_bytes = order.iter().map(|key| ORDER_BYTES + key.len()).sum();
            self.order = Some(order);
        }
        let (recent, range) = (&*self, (Bound::Included(from), Bound::Excluded(to)));
        let keys = recent.order.as_ref().map(|order| order.range::<[u8], _>(range));
        keys.into_iter()
            .flatten()
            .map(|key| (&**key, recent.get(key).flatten()))
    }

    /// All entries, in order.
    pub fn sorted(&self) -> impl Iterator<Item = Entry<'_>> {
        let mut places: Vec<usize> = self.places.iter().copied().collect();
        places.sort_unstable_by_key(|at| entry(&self.bytes, *at).0);
        places.into_iter().map(|at| entry(&self.bytes, at))
    }
}

/// Adds an entry without a value, and returns its place.
fn append(bytes: &mut Vec<u8>, key: &[u8], room: usize) -> usize {
    let at = bytes.len();
    let key_length = u16::try_from(key.len()).expect("the store checks the lengths of keys");
    bytes.push(0);
    bytes.extend_from_slice(&key_length.to_le_bytes());
    bytes.extend_from_slice(&length_bytes(0));
    bytes.extend_from_slice(&length_bytes(room));
    bytes.extend_from_slice(key);
    bytes.resize(bytes.len() + room, 0);
    at
}

fn length_bytes(length: usize) -> [u8; 4] {
    u32::try_from(length)
        .expect("the store checks the lengths of values")
        .to_le_bytes()
}

/// The lengths of an entry's key, value and room.
fn lengths(bytes: &[u8], at: usize) -> (usize, usize, usize) {
    let header = &bytes[at..at + HEADER_BYTES];
    let long =
        |at: usize| u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]]) as usize;
    (
        u16::from_le_bytes([header[1], header[2]]).into(),
        long(3),
        long(7),
    )
}

fn size(bytes: &[u8], at: usize) -> usize {
    let (key_length, _, room) = lengths(bytes, at);
    HEADER_BYTES + key_length + room
}

fn entry(bytes: &[u8], at: usize) -> Entry<'_> {
    let (key_length, value_length, _) = lengths(bytes, at);
    let (key, rest) = bytes[at + HEADER_BYTES..].split_at(key_length);
    (key, (bytes[at] & HAS_VALUE != 0).then(|| &rest[..value_length]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_that_is_replaced_with_each_row_leaves_nothing_after_the_commit() {
        let (mut recent, value) = (Recent::default(), [7; 1_000]);
        for row in 1..1_000_u32 {
            recent.put(&row.to_be_bytes(), Some(&value), true);
            recent.forget(&(row - 1).to_be_bytes());
        }
        assert_eq!(recent.take_changes().count(), 999);
        recent.shrink();
        assert!(recent.memory_bytes() < 2 * value.len());
        assert_eq!(recent.get(&999_u32.to_be_bytes()), Some(Some(&value[..])));
    }

    #[test]
    fn a_value_that_keeps_growing_leaves_garbage_in_proportion_and_one_change() {
        let (mut recent, value) = (Recent::default(), [7; 10_000]);
        for length in 0..=value.len() {
            recent.put(b"key", Some(&value[..length]), true);
        }
        assert!(recent.memory_bytes() < 5 * value.len());
        let changes: Vec<_> = recent.take_changes().collect();
        assert_eq!(changes, [(&b"key"[..], Some(&value[..]))]);
        assert_eq!(recent.take_changes().count(), 0);
    }
}
