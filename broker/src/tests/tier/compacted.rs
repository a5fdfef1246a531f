//! Topics that are both compacted and tiered.

use klamm_protocol::record::{Batches, INFLATE_LIMIT_BYTES};

use super::*;

const CLEANER: [(&str, &str); 1] = [("log.cleaner.backoff.ms", "1000")];
const COMPACT: (&str, &str) = ("cleanup.policy", "compact");
const BRIEF: (&str, &str) = ("local.retention.ms", "500");
const EAGER: (&str, &str) = ("min.cleanable.dirty.ratio", "0");

/// Writes 100 KB for each key, or a tombstone for a negative one. Ten fit into a segment.
fn write(harness: &mut Harness, keys: impl IntoIterator<Item = i8>) {
    for key in keys {
        let mut batch = BatchBuilder::new(Compression::None);
        let value = (key > 0).then(|| vec![0; 100_000]);
        batch.append(harness.now.unix_ms, Some(&[key.unsigned_abs()]), value.as_deref());
        let records = Records::from(batch.finish().to_bytes());
        let response = partitions_of(harness.call(9, &produce(-1, &[(0, records)])));
        assert_eq!(response[0].error_code, ErrorCode::NONE);
    }
}

/// The keys of all records, as [`write`] takes them.
fn keys(harness: &mut Harness) -> Vec<i8> {
    let (mut next, end, mut keys) = (offset(harness, EARLIEST), offset(harness, -1), Vec::new());
    while next < end {
        let mut response = fetched(harness.call(11, &fetch(next, 500, 1)));
        let records = response.responses[0].partitions.remove(0).records.unwrap();
        assert!(!records.is_empty(), "nothing at {next}");
        for batch in Batches::new(records.to_bytes()).map(Result::unwrap) {
            next = batch.header().last_offset() + 1;
            for record in batch.records(INFLATE_LIMIT_BYTES).unwrap().map(Result::unwrap) {
                keys.push(record.key.unwrap()[0].cast_signed() * record.value.map_or(-1, |_| 1));
            }
        }
    }
    keys
}

/// In values of [`write`].
fn bucket_size() -> usize {
    bucket()
        .contents()
        .objects
        .values()
        .map(|object| object.len())
        .sum::<usize>()
        / 100_000
}

#[test]
fn the_bucket_shrinks_some_time_after_readers_get_the_last_values_and_then_costs_no_calls() {
    let mut harness = broker(&CLEANER, &[BRIEF]);
    write(&mut harness, (0..30).map(|at| 1 + at % 3));
    harness.pass_ms(3_000);
    assert_eq!(keys(&mut harness).len(), 30);
    set(&mut harness, &[COMPACT]).unwrap();
    harness.pass_ms(3_000);
    assert_eq!((keys(&mut harness), bucket_size()), (vec![1, 2, 3], 33));
    let mut harness = harness.restart();
    assert_eq!(offsets(&mut harness), [0, 30, 29, 30]);
    harness.pass_ms(SWEEP_MS);
    assert_eq!((keys(&mut harness), bucket_size()), (vec![1, 2, 3], 3));
    assert_eq!(figures(&harness).bytes / 100_000, 3);
    write(&mut harness, [1]);
    harness.pass_ms(SWEEP_MS);
    let calls = bucket().contents().calls;
    harness.pass_ms(2 * SWEEP_MS);
    assert_eq!(
        (bucket().contents().calls, figures(&harness).failures),
        (calls, 0)
    );
    assert_eq!(keys(&mut harness), [1, 2, 3, 1], "too little is new");
}

#[test]
fn a_tombstone_stays_on_the_disk_and_leaves_the_tier_after_its_time_there() {
    let mut harness = broker(
        &CLEANER,
        &[COMPACT, BRIEF, EAGER, ("delete.retention.ms", "10000")],
    );
    write(&mut harness, [1, 2]);
    harness.pass_ms(3_000);
    set(&mut harness, &[("local.retention.ms", "-2")]).unwrap();
    write(&mut harness, [-1]);
    for _ in 0..4 {
        write(&mut harness, [3; 11]);
        harness.pass_ms(6_000);
        assert_eq!(keys(&mut harness)[..2], [2, -1]);
    }
    set(&mut harness, &[BRIEF]).unwrap();
    for (idle_ms, expected) in [(0, &[2, -1, 3][..]), (0, &[2, -1, 3]), (6_000, &[2, 3])] {
        harness.pass_ms(idle_ms);
        write(&mut harness, [3]);
        harness.pass_ms(4_000);
        assert_eq!(keys(&mut harness), expected);
    }
}

#[test]
fn a_log_from_before_its_tier_is_compacted_before_it_is_uploaded() {
    let off = [
        ("remote.storage.enable", "false"),
        ("remote.log.delete.on.disable", "true"),
    ];
    let mut harness = broker(&CLEANER, &[COMPACT, ("min.compaction.lag.ms", "5000")]);
    set(&mut harness, &off).unwrap();
    write(&mut harness, (1..=11).chain([-1]));
    set(&mut harness, &[("remote.storage.enable", "true")]).unwrap();
    harness.pass_ms(3_000);
    assert_eq!(objects(), 0);
    harness.pass_ms(5_000);
    let first = bucket().contents().objects.first_key_value().unwrap().1.len();
    assert_eq!((offsets(&mut harness), first / 100_000), ([0, 0, 11, 12], 10));
    set(&mut harness, &off).unwrap();
    harness.pass_ms(SWEEP_MS);
    assert_eq!(
        (keys(&mut harness), objects()),
        (Vec::from_iter((2..=11).chain([-1])), 0)
    );
}

#[test]
fn a_compaction_is_not_committed_once_the_policy_is_off_and_leaves_no_objects() {
    let mut harness = broker(&CLEANER, &[BRIEF]);
    write(&mut harness, [1; 5]);
    harness.pass_ms(SWEEP_MS);
    harness.hanging = Some(Vec::new());
    set(&mut harness, &[COMPACT]).unwrap();
    harness.pass_ms(2_000);
    set(&mut harness, &[("cleanup.policy", "delete")]).unwrap();
    end_hanging(&mut harness);
    assert_eq!(bucket_size(), 6);
    harness.pass_ms(SWEEP_MS);
    assert_eq!((keys(&mut harness), bucket_size()), (vec![1; 5], 5));
}

#[test]
fn a_damaged_block_stops_the_compaction_but_no_upload() {
    let mut harness = broker(&CLEANER, &[BRIEF]);
    write(&mut harness, [1; 5]);
    harness.pass_ms(3_000);
    let (name, sound) = bucket().contents().objects.pop_first().unwrap();
    let mut damaged = sound.to_vec();
    damaged[1_000] ^= 1;
    bucket().contents().objects.insert(name.clone(), damaged.into());
    set(&mut harness, &[COMPACT]).unwrap();
    harness.pass_ms(2_000);
    assert!(figures(&harness).failure.unwrap().contains("is damaged"));
    write(&mut harness, [2]);
    harness.pass_ms(5_000);
    assert_eq!(offsets(&mut harness), [0, 6, 5, 6]);
    harness.pass_ms(SWEEP_MS);
    let calls = bucket().contents().calls;
    harness.pass_ms(SWEEP_MS);
    assert_eq!(bucket().contents().calls, calls, "it was given up");
    bucket().contents().objects.insert(name, sound);
    harness.pass_ms(4 * SWEEP_MS);
    assert_eq!((keys(&mut harness), bucket_size()), (vec![1, 2], 2));
}

#[test]
fn a_reader_reaches_the_end_after_records_without_a_key_are_removed() {
    let mut harness = broker(&CLEANER, &[]);
    let off = ("remote.storage.enable", "false");
    set(&mut harness, &[off, ("remote.log.delete.on.disable", "true")]).unwrap();
    fill(&mut harness, 0..2);
    set(&mut harness, &[COMPACT, ("remote.storage.enable", "true")]).unwrap();
    for (local_retention_ms, local_start) in [("-2", 0), ("500", 2)] {
        set(&mut harness, &[("local.retention.ms", local_retention_ms)]).unwrap();
        harness.pass_ms(5_000);
        assert_eq!(
            (offsets(&mut harness), keys(&mut harness)),
            ([0, local_start, 1, 2], vec![])
        );
    }
}

#[test]
fn retention_applies_only_with_both_policies() {
    let mut harness = broker(&CLEANER, &[COMPACT, BRIEF, ("retention.ms", "10000")]);
    write(&mut harness, [1, 2, 1]);
    harness.pass_ms(SWEEP_MS);
    assert_eq!(keys(&mut harness), [2, 1]);
    set(&mut harness, &[("cleanup.policy", "compact,delete")]).unwrap();
    harness.pass_ms(SWEEP_MS);
    assert_eq!((offsets(&mut harness), objects()), ([3, 3, -1, 3], 0));
}
