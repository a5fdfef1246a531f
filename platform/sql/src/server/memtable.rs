//! [`Memtable`]: the entries of a store that have changed since its last checkpoint.
//!
//! A million small entries in a tree of allocations take twice the memory, and a dozen cache misses for each lookup. So
//! the entries lie one after the other in one buffer, and a hash table has their positions:
//!
//! ```text
//! u8 flags | u16 length of the key | u32 length of the value | u32 capacity for the value | key | value, padded to its capacity
//! ```
//!
//! A value that outgrows its capacity moves to the end. Its old bytes are garbage, like those of a removed key, until
//! [`Memtable::shrink`].

use std::collections::BTreeSet;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::ops::Bound;

use hashbrown::HashTable;
use lsm_tree::Slice;

/// The longest key, in bytes.
pub(crate) const KEY_BYTES_MAX: usize = u16::MAX as usize;

/// The longest value, in bytes.
pub(crate) const VALUE_BYTES_MAX: usize = 1 << 30;

const HEADER_BYTES: usize = 11;

/// The flag of an entry with a value; one without is a deletion.
const HAS_VALUE: u8 = 1;

/// The flag of an entry that the open transaction has written.
const IS_CHANGED: u8 = 2;

/// The memory for a key in [`Memtable::order`] besides its bytes.
const ORDER_BYTES: usize = 40;

/// A key, and its value unless it is deleted.
pub(crate) type Entry<'a> = (&'a [u8], Option<&'a [u8]>);

/// The position of an entry, and 24 bits of its key's hash. With those, the table grows without reading the entries.
#[derive(Clone, Copy)]
struct HashSlot(u64);

impl HashSlot {
    const POSITION_BITS: u32 = 40;

    fn new(hash: u64, position: usize) -> HashSlot {
        assert!(
            (position as u64) >> HashSlot::POSITION_BITS == 0,
            "a memtable has less than 1 TiB"
        );
        HashSlot(hash >> HashSlot::POSITION_BITS << HashSlot::POSITION_BITS | position as u64)
    }

    fn position(self) -> usize {
        (self.0 & ((1 << HashSlot::POSITION_BITS) - 1)) as usize
    }

    fn at(self, position: usize) -> HashSlot {
        HashSlot::new(self.0, position)
    }

    /// The table takes both the highest and the lowest bits.
    fn table_hash(self) -> u64 {
        (self.0 >> HashSlot::POSITION_BITS).wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }
}

#[derive(Default)]
pub(crate) struct Memtable {
    bytes: Vec<u8>,
    garbage_bytes: usize,
    slots: HashTable<HashSlot>,
    hasher: RandomState,
    /// The positions of the entries that the open transaction has written. An entry that has moved since then has lost
    /// its flag at the old position.
    changed: Vec<usize>,
    /// A sorted index of the keys that begin with one of `ordered_slots`. The first scan of a slot adds it, so steps that
    /// never scan do not pay for the index.
    order: BTreeSet<Slice>,
    ordered_slots: BTreeSet<u8>,
    order_bytes: usize,
}

impl Memtable {
    pub(crate) fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Whether the open transaction has written anything.
    pub(crate) fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// The approximate memory that it takes, in bytes.
    pub(crate) fn memory_bytes(&self) -> usize {
        let positions = self.slots.capacity() + self.changed.len();
        self.bytes.len() + positions * (size_of::<usize>() + 1) + self.order_bytes
    }

    /// `None` if the key has no entry, `Some(None)` if it is deleted.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        let is_it = |slot: &HashSlot| entry(&self.bytes, slot.position()).0 == key;
        let slot = self.slots.find(self.slot_of(key).table_hash(), is_it)?;
        Some(entry(&self.bytes, slot.position()).1)
    }

    /// A slot with the hash of this key.
    fn slot_of(&self, key: &[u8]) -> HashSlot {
        let mut hasher = self.hasher.build_hasher();
        hasher.write(key);
        HashSlot::new(hasher.finish(), 0)
    }

    /// Writes an entry. Key and value must not be longer than [`KEY_BYTES_MAX`] and [`VALUE_BYTES_MAX`].
    pub(crate) fn put(&mut self, key: &[u8], value: Option<&[u8]>, is_changed: bool) {
        let (hashed, length) = (self.slot_of(key), value.map_or(0, <[u8]>::len));
        let bytes = &mut self.bytes;
        let is_it = |slot: &HashSlot| entry(bytes, slot.position()).0 == key;
        let position = match self.slots.find_mut(hashed.table_hash(), is_it) {
            Some(slot) if length <= lengths(bytes, slot.position()).2 => slot.position(),
            Some(slot) => {
                bytes[slot.position()] &= !IS_CHANGED;
                self.garbage_bytes += size(bytes, slot.position());
                // Grow the capacity geometrically, so that a growing value moves less and less often.
                *slot = slot.at(append(bytes, key, length + length / 2));
                slot.position()
            }
            None => {
                // Leave some spare capacity, because varints take more bytes as they grow.
                let slot = hashed.at(append(bytes, key, length + 3));
                self.slots
                    .insert_unique(slot.table_hash(), slot, |slot| slot.table_hash());
                if key.first().is_some_and(|slot| self.ordered_slots.contains(slot)) {
                    self.order.insert(key.into());
                    self.order_bytes += ORDER_BYTES + key.len();
                }
                slot.position()
            }
        };
        let was_changed = bytes[position] & IS_CHANGED != 0;
        if is_changed && !was_changed {
            self.changed.push(position);
        }
        bytes[position] =
            (HAS_VALUE * u8::from(value.is_some())) | (IS_CHANGED * u8::from(is_changed || was_changed));
        bytes[position + 3..position + 7].copy_from_slice(&length_bytes(length));
        bytes[position + HEADER_BYTES + key.len()..][..length].copy_from_slice(value.unwrap_or_default());
    }

    /// Removes a key without leaving a tombstone. If the open transaction has written the key,
    /// [`Memtable::take_changes`] still returns that write.
    pub(crate) fn forget(&mut self, key: &[u8]) {
        let hash = self.slot_of(key).table_hash();
        let is_it = |slot: &HashSlot| entry(&self.bytes, slot.position()).0 == key;
        if let Ok(found) = self.slots.find_entry(hash, is_it) {
            self.garbage_bytes += size(&self.bytes, found.remove().0.position());
        }
        if self.order.remove(key) {
            self.order_bytes -= ORDER_BYTES + key.len();
        }
    }

    /// Frees the garbage if that is more than half of the buffer. Does nothing within a transaction.
    pub(crate) fn shrink(&mut self) {
        if self.has_changes() || self.garbage_bytes <= self.bytes.len() / 2 {
            return;
        }
        let mut kept = Vec::with_capacity(self.bytes.len() - std::mem::take(&mut self.garbage_bytes));
        for slot in &mut self.slots {
            let before = std::mem::replace(slot, slot.at(kept.len())).position();
            kept.extend_from_slice(&self.bytes[before..][..size(&self.bytes, before)]);
        }
        self.bytes = kept;
    }

    /// The entries that were written since the last call. Of several with the same key, the last one counts.
    pub(crate) fn take_changes(&mut self) -> impl Iterator<Item = Entry<'_>> + Send {
        let mut changed = std::mem::take(&mut self.changed);
        changed.retain(|position| self.bytes[*position] & IS_CHANGED != 0);
        changed
            .iter()
            .for_each(|position| self.bytes[*position] &= !IS_CHANGED);
        let bytes = &self.bytes;
        changed.into_iter().map(move |position| entry(bytes, position))
    }

    /// The entries from a key (inclusive) to a later one (exclusive), in order.
    pub(crate) fn range<'a>(
        &'a mut self,
        from: &[u8],
        to: &[u8],
    ) -> impl Iterator<Item = Entry<'a>> + use<'a> {
        let slots = from.first().copied().unwrap_or(0)..=u8::MAX;
        let slots = slots.take_while(|slot| [*slot][..] < *to);
        let added = Vec::from_iter(slots.filter(|slot| self.ordered_slots.insert(*slot)));
        if !added.is_empty() {
            let keys = self
                .slots
                .iter()
                .map(|slot| entry(&self.bytes, slot.position()).0);
            let keys = keys.filter(|key| key.first().is_some_and(|slot| added.contains(slot)));
            let mut keys: BTreeSet<Slice> = keys.map(Slice::from).collect();
            self.order_bytes += keys.iter().map(|key| ORDER_BYTES + key.len()).sum::<usize>();
            self.order.append(&mut keys);
        }
        let (recent, range) = (&*self, (Bound::Included(from), Bound::Excluded(to)));
        let keys = recent.order.range::<[u8], _>(range);
        keys.map(|key| (&**key, recent.get(key).flatten()))
    }

    /// All entries, in order.
    pub(crate) fn sorted(&self) -> impl Iterator<Item = Entry<'_>> {
        let mut positions: Vec<usize> = self.slots.iter().map(|slot| slot.position()).collect();
        positions.sort_unstable_by_key(|position| entry(&self.bytes, *position).0);
        positions.into_iter().map(|position| entry(&self.bytes, position))
    }
}

/// Appends an entry without a value, and returns its position.
fn append(bytes: &mut Vec<u8>, key: &[u8], capacity: usize) -> usize {
    let position = bytes.len();
    let key_length = u16::try_from(key.len()).expect("the store checks the lengths of keys");
    bytes.push(0);
    bytes.extend_from_slice(&key_length.to_le_bytes());
    bytes.extend_from_slice(&length_bytes(0));
    bytes.extend_from_slice(&length_bytes(capacity));
    bytes.extend_from_slice(key);
    bytes.resize(bytes.len() + capacity, 0);
    position
}

fn length_bytes(length: usize) -> [u8; 4] {
    u32::try_from(length)
        .expect("the store checks the lengths of values")
        .to_le_bytes()
}

/// Returns an entry's key length, value length and value capacity.
fn lengths(bytes: &[u8], position: usize) -> (usize, usize, usize) {
    let header = &bytes[position..position + HEADER_BYTES];
    let long = |position: usize| {
        u32::from_le_bytes([
            header[position],
            header[position + 1],
            header[position + 2],
            header[position + 3],
        ]) as usize
    };
    (
        u16::from_le_bytes([header[1], header[2]]).into(),
        long(3),
        long(7),
    )
}

fn size(bytes: &[u8], position: usize) -> usize {
    let (key_length, _, capacity) = lengths(bytes, position);
    HEADER_BYTES + key_length + capacity
}

fn entry(bytes: &[u8], position: usize) -> Entry<'_> {
    let (key_length, value_length, _) = lengths(bytes, position);
    let (key, rest) = bytes[position + HEADER_BYTES..].split_at(key_length);
    (
        key,
        (bytes[position] & HAS_VALUE != 0).then(|| &rest[..value_length]),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_that_is_replaced_with_each_row_leaves_nothing_after_the_commit() {
        let (mut recent, value) = (Memtable::default(), [7; 1_000]);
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
    fn a_scan_of_one_slot_costs_no_memory_for_the_keys_of_another() {
        let memory_bytes = |scanned: Option<u8>| {
            let mut recent = Memtable::default();
            recent.put(&[0, 3], Some(&[]), true);
            if let Some(slot) = scanned {
                assert_eq!(recent.range(&[slot], &[slot + 1]).count(), usize::from(slot == 0));
            }
            (0..=u8::MAX).for_each(|key| recent.put(&[1, key], Some(&[]), true));
            recent.memory_bytes()
        };
        assert_eq!(memory_bytes(Some(0)), memory_bytes(None) + ORDER_BYTES + 2);
        assert_eq!(
            memory_bytes(Some(1)),
            memory_bytes(None) + 256 * (ORDER_BYTES + 2)
        );
    }

    #[test]
    fn a_value_that_keeps_growing_leaves_garbage_in_proportion_and_one_change() {
        let (mut recent, value) = (Memtable::default(), [7; 10_000]);
        for length in 0..=value.len() {
            recent.put(b"key", Some(&value[..length]), true);
        }
        assert!(recent.memory_bytes() < 5 * value.len());
        let changes: Vec<_> = recent.take_changes().collect();
        assert_eq!(changes, [(&b"key"[..], Some(&value[..]))]);
        assert_eq!(recent.take_changes().count(), 0);
    }
}
