//! [`SplitKeys`]: notices that one source has a key in two partitions.
//!
//! The proof is to see the key in both. But the other partition may be read on another node, and only a sample of the
//! keys is remembered. So it also learns the source's partitioner, and reports the keys that depart from it.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};

use klamm_client::producer::partition_of_key;

/// How many keys are remembered with their partitions.
const SAMPLE_KEYS: usize = 256;

/// A partitioner counts as the source's once chance would explain its matches with less than 2 to the power of minus this.
const CERTAINTY_BITS: u32 = 24;

/// The default partitioners of Java's clients and SQL, and of librdkafka.
const PARTITIONERS: [fn(&[u8], i32) -> i32; 2] = [partition_of_key, partition_by_crc32];

#[derive(Debug)]
pub(crate) struct SplitKeys {
    /// The partitions of the keys with the least hashes. So all partitions are sampled for the same keys.
    sample: BTreeMap<u64, i32>,
    /// For each of [`PARTITIONERS`], how surely it is the source's; `None` if it is ruled out.
    certainty_bits: [Option<u32>; 2],
}

/// A key of an input, without its window.
#[derive(Clone, Copy)]
pub(crate) struct ObservedKey<'a> {
    pub bytes: &'a [u8],
    pub partition: i32,
    /// The partition count of its topic.
    pub partitions: i32,
    /// Whether SQL has encoded it again from a task's state, perhaps with other bytes than its producer's.
    pub is_from_state: bool,
}

impl SplitKeys {
    pub(crate) fn new(is_written_by_sql: bool) -> SplitKeys {
        SplitKeys {
            sample: BTreeMap::new(),
            certainty_bits: match is_written_by_sql {
                true => [Some(CERTAINTY_BITS), None],
                false => [Some(0), Some(0)],
            },
        }
    }

    /// Notes a key. Returns whether the source's other records have it in another partition, or would have.
    pub(crate) fn observe(&mut self, key: ObservedKey<'_>) -> bool {
        let mut hasher = DefaultHasher::new();
        hasher.write(key.bytes);
        let hash = hasher.finish();
        let is_sampled = self.sample.len() < SAMPLE_KEYS || self.sample.keys().next_back() >= Some(&hash);
        let known = is_sampled.then(|| self.sample.get(&hash).copied()).flatten();
        let is_new = is_sampled && known.is_none();
        if is_new {
            self.sample.insert(hash, key.partition);
            if self.sample.len() > SAMPLE_KEYS {
                self.sample.pop_last();
            }
        }
        let mut is_split = known.is_some_and(|partition| partition != key.partition);
        for (certainty, partitioner) in self.certainty_bits.iter_mut().zip(PARTITIONERS) {
            let Some(bits) = *certainty else { continue };
            let fits = partitioner(key.bytes, key.partitions) == key.partition;
            if bits >= CERTAINTY_BITS {
                is_split |= !fits && !key.is_from_state;
            } else {
                *certainty = fits.then(|| bits + u32::from(is_new) * key.partitions.ilog2());
            }
        }
        is_split
    }
}

fn partition_by_crc32(key: &[u8], partitions: i32) -> i32 {
    const POLYNOMIAL: u32 = 0xedb8_8320;
    let mut crc = u32::MAX;
    for byte in key {
        crc ^= u32::from(*byte);
        for _ in 0..8 {
            crc = (crc >> 1) ^ ((crc & 1) * POLYNOMIAL);
        }
    }
    (!crc % partitions.unsigned_abs()).cast_signed()
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    type Partitioner = fn(&[u8], i32) -> i32;

    fn custom(key: &[u8], partitions: i32) -> i32 {
        i32::from(key[key.len() - 1]) % partitions
    }

    /// How many of the keys a worker reports that reads the first `read` of six partitions.
    fn reported(check: &mut SplitKeys, keys: Range<u32>, partitioner: Partitioner, read: i32) -> usize {
        let mut is_reported = |key: &String| {
            let partition = partitioner(key.as_bytes(), 6);
            partition < read
                && check.observe(ObservedKey {
                    bytes: key.as_bytes(),
                    partition,
                    partitions: 6,
                    is_from_state: false,
                })
        };
        keys.map(|number| format!("k{number}"))
            .filter(|key| is_reported(key))
            .count()
    }

    #[test]
    fn the_hash_is_that_of_zlib() {
        let expected = 0xcbf4_3926_u32 % 1_000_003;
        assert_eq!(
            partition_by_crc32(b"123456789", 1_000_003).unsigned_abs(),
            expected
        );
    }

    #[test]
    fn a_second_partitioner_is_reported_and_a_single_one_is_not() {
        let all: [Partitioner; 3] = [partition_of_key, partition_by_crc32, custom];
        for (first, earlier) in all.into_iter().enumerate() {
            for (second, later) in all.into_iter().enumerate() {
                for keys in [5, 5000] {
                    let mut check = SplitKeys::new(false);
                    assert_eq!(reported(&mut check, 0..keys, earlier, 6), 0);
                    assert_eq!(
                        reported(&mut check, 0..keys, later, 6) > 0,
                        first != second,
                        "{first} {second}"
                    );
                    assert!(check.sample.len() <= SAMPLE_KEYS);
                }
            }
        }
    }

    #[test]
    fn a_worker_with_one_partition_reports_keys_that_depart_from_a_known_partitioner() {
        let mut check = SplitKeys::new(false);
        assert_eq!(reported(&mut check, 0..200, partition_by_crc32, 1), 0);
        assert!(reported(&mut check, 200..250, partition_of_key, 1) > 0);
        assert!(reported(&mut SplitKeys::new(true), 0..50, partition_by_crc32, 1) > 0);
    }
}
