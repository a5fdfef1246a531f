//! The scrubber of a single broker.

use std::collections::BTreeSet;
use std::path::Path;

use klamm_storage::sys::memory::Fault;

use crate::tests::log::{fetch, fetched, produce, values};
use crate::tests::{Harness, batch};

/// No other work of the broker is due at a multiple of this.
const INTERVAL_MS: u64 = 1_237;

fn broker(partitions: i32) -> Harness {
    let interval = INTERVAL_MS.to_string();
    let mut harness = Harness::new(&[("klamm.scrub.interval.ms", &interval)]);
    harness.create_topic("t", partitions, &[("segment.bytes", "1048576")]);
    harness
}

fn write(harness: &mut Harness, partition: i32, bytes: usize) {
    harness.call(9, &produce(1, &[(partition, batch(&[&"v".repeat(bytes)]))]));
}

/// The bytes that each step has checked in this time.
fn steps(harness: &mut Harness, ms: u64) -> Vec<u64> {
    let step = |_| {
        let before = harness.state_machines.node.damage().scrubbed_bytes;
        harness.pass_ms(1);
        harness.state_machines.node.damage().scrubbed_bytes - before
    };
    (0..ms).map(step).filter(|bytes| *bytes > 0).collect()
}

#[test]
fn a_pass_begins_at_another_log_after_each_start_and_checks_each_log_once() {
    let mut harness = broker(4);
    (0..4).for_each(|partition| write(&mut harness, partition, 1 << partition));
    let mut firsts = BTreeSet::new();
    for _ in 0..6 {
        harness = harness.restart();
        let sizes = steps(&mut harness, INTERVAL_MS + 500);
        assert_eq!((sizes.len(), BTreeSet::from_iter(&sizes).len()), (4, 4));
        firsts.insert(sizes[0]);
    }
    assert!(firsts.len() > 1);
}

#[test]
fn the_scrubber_goes_on_behind_a_damaged_index() {
    let mut harness = broker(1);
    (0..4).for_each(|_| write(&mut harness, 0, 300_000));
    let index = Path::new("/a/t-0/00000000000000000000.timeindex");
    harness.disk.flip_bit(index, 7 * 8).unwrap();
    assert_eq!(
        steps(&mut harness, 2 * INTERVAL_MS + 500).len(),
        2,
        "the second segment, in each pass"
    );
    let damage = harness.state_machines.node.damage();
    assert_eq!((damage.damaged, damage.found), (1, 1));
}

#[test]
fn an_unreadable_sector_is_counted_and_takes_nothing_out_of_service() {
    let mut harness = broker(2);
    (0..2).for_each(|partition| write(&mut harness, partition, 1));
    while steps(&mut harness, 1).is_empty() {}
    harness.disk.fail_call(harness.disk.calls(), Fault::Io);
    harness.pass_ms(300);
    let damage = harness.state_machines.node.damage();
    assert_eq!((damage.damaged, damage.found, &harness.failed), (1, 1, &None));
    assert_eq!(values(&fetched(harness.call(12, &fetch(0, 0, 0)))), ["v"]);
}
