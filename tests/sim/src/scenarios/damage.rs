//! Flipped bits.

use std::path::Path;

use klamm_protocol::record::Batches;
use klamm_storage::sys::{self, Fs, Mode};

use super::*;
use crate::damage::flip;

fn key(run: &Run, topic: &str) -> LogKey {
    let image = run.hosts.last().and_then(Host::node).unwrap().image();
    LogKey {
        topic_id: image.topic_by_name(topic).unwrap().id,
        partition: 0,
    }
}

#[track_caller]
fn heal(run: &mut Run) {
    for _ in 0..300 {
        pass_ms(run, 200);
        if is_whole(run) && run.has_healed() {
            return;
        }
    }
    panic!("a flipped bit is not repaired");
}

fn repaired(run: &Run, host: HostId) -> u64 {
    run.hosts[host].node().unwrap().damage().repaired
}

#[test]
fn one_flipped_bit_after_another_is_repaired() {
    let seed = std::env::var("KLAMM_SEED").map_or(0, |seed| seed.parse().unwrap());
    println!("seed {seed}");
    let mut run = begin(seed);
    run.spawn("overwriter", |client| Box::pin(replicated::overwrite(client)));
    for round in 0..8 {
        heal(&mut run);
        run.flip_bit(round % BROKERS);
    }
    audit(&mut run, WRITER);
}

#[test]
fn the_last_in_sync_replica_is_repaired_from_one_that_returns() {
    let mut run = begin_on(&SEPARATE, 1);
    let (leader, _) = first_partition(&run);
    let others = || (0..BROKERS).filter(|host| *host != leader);
    others().for_each(|host| run.hosts[host].paused = Some(Vec::new()));
    step_until(&mut run, 30, |run| first_partition(run) == (leader, 1));
    // A record of the first batch, which the others have.
    flip_first(&mut run, leader, "log", 65);
    run.hosts[leader].restart();
    run.spawn("reader", |client| Box::pin(replicated::read(client, "")));
    pass_ms(&mut run, 10_000);
    assert_eq!(run.hosts[leader].node().unwrap().damage().damaged, 1);
    others().for_each(|host| run.happen(Event::Resume(host)));
    heal(&mut run);
    assert!(repaired(&run, leader) > 0);
    audit(&mut run, WRITER);
}

#[test]
fn a_batch_that_the_others_have_compacted_away_is_repaired_by_a_whole_copy() {
    async fn create(mut client: Client) {
        let settings = [
            ("cleanup.policy", "compact"),
            ("segment.ms", "200"),
            ("min.cleanable.dirty.ratio", "0.01"),
        ];
        replicated::create_topic(&mut client, replicated::SHORT, 1, &settings).await;
    }
    let mut run = cluster::begin(&SEPARATE, false, &SharedWorld::new(2, false));
    let creator = run.spawn("creator", |client| Box::pin(create(client)));
    step_until(&mut run, 60, |run| run.is_done(creator) && is_whole(run));
    let key = key(&run, replicated::SHORT);
    let writer = run.spawn("overwriter", |client| Box::pin(replicated::overwrite(client)));
    pass_ms(&mut run, 1_000);
    assert!((0..100).any(|_| flip(&mut run, 1, key, None).is_some()));
    run.hosts[1].paused = Some(Vec::new());
    pass_ms(&mut run, 15_000);
    run.happen(Event::Resume(1));
    heal(&mut run);
    assert!(repaired(&run, 1) > 0);
    cluster::find_all(&mut run, &[writer], |_| Box::pin(async {}));
    assert_eq!(run.shared.borrow().checker.failure(), None);
}

/// Flips a bit in a file of the first segment of partition 0.
fn flip_first(run: &mut Run, host: HostId, suffix: &str, byte: usize) {
    let file = format!("{}-0/{:020}.{suffix}", replicated::TOPIC, 0);
    let mut paths = ["/data", "/more"]
        .map(|dir| Path::new(dir).join(&file))
        .into_iter();
    assert!(paths.any(|path| run.hosts[host].disk().flip_bit(&path, byte * 8).is_ok()));
    let key = key(run, replicated::TOPIC);
    run.flips.note(host, key, false);
}

#[test]
fn a_batch_that_is_damaged_on_all_replicas_takes_none_out_of_service() {
    let mut run = begin_on(&SEPARATE, 1);
    pass_ms(&mut run, 5_000);
    // After a start, the batch is no longer in memory.
    for host in 0..BROKERS {
        run.hosts[host].restart();
        pass_ms(&mut run, 3_000);
        heal(&mut run);
    }
    (0..BROKERS).for_each(|host| flip_first(&mut run, host, "log", 65));
    pass_ms(&mut run, 20_000);
    assert!((0..BROKERS).all(|host| run.hosts[host].node().unwrap().damage().damaged == 1));
    assert_eq!(first_partition(&run).1, 3);
    writes_on(&mut run);
}

#[test]
fn the_scrubber_repairs_a_topic_that_needs_all_its_replicas() {
    // The leader, and a follower.
    for distance in [0, 1] {
        let mut run = begin_on(&SEPARATE, 1);
        let operator = run.spawn("operator", |client| {
            Box::pin(set_everywhere(client, 0, "min.insync.replicas", "3"))
        });
        step_until(&mut run, 10, |run| run.is_done(operator));
        pass_ms(&mut run, 5_000);
        let damaged = (first_partition(&run).0 + distance) % BROKERS;
        flip_first(&mut run, damaged, "log", 65);
        heal(&mut run);
        assert_eq!(repaired(&run, damaged), 1);
        writes_on(&mut run);
        audit(&mut run, WRITER);
    }
}

/// The repair of an index asks for no batches.
#[test]
fn a_damaged_follower_leaves_the_isr_before_it_asks_for_anything() {
    let mut run = begin_on(&SEPARATE, 1);
    pass_ms(&mut run, 5_000);
    let follower = (first_partition(&run).0 + 1) % BROKERS;
    flip_first(&mut run, follower, "timeindex", 7);
    step_until(&mut run, 20, |run| first_partition(run).1 == 2);
    heal(&mut run);
    assert_eq!(repaired(&run, follower), 1);
    audit(&mut run, WRITER);
}

#[test]
fn a_follower_whose_recovery_has_accepted_an_epoch_of_the_future_gets_in_sync() {
    let mut run = begin_on(&SEPARATE, 1);
    let follower = (first_partition(&run).0 + 1) % BROKERS;
    // The highest byte of the first batch's leader epoch.
    flip_first(&mut run, follower, "log", 12);
    run.hosts[follower].end(ProcessEnd::Kill);
    heal(&mut run);
    audit(&mut run, WRITER);
}

#[test]
fn a_killed_follower_whose_recovery_truncates_a_damaged_batch_is_not_eligible() {
    // The length, and a record.
    for byte in [9, 65] {
        let mut run = cluster::begin(&SEPARATE, false, &SharedWorld::new(1, false));
        let creator = run.spawn("creator", |client| Box::pin(replicated::create(client)));
        step_until(&mut run, 60, |run| run.is_done(creator));
        run.spawn("writer", |client| Box::pin(replicated::write(client, true)));
        // No checkpoint knows these records yet.
        step_until(&mut run, 60, |run| acked(run) > 25);
        let follower = (first_partition(&run).0 + 1) % BROKERS;
        flip_first(&mut run, follower, "log", byte);
        run.hosts[follower].end(ProcessEnd::Kill);
        step_until(&mut run, 20, |run| {
            (run.hosts[follower].node()).is_some_and(|node| node.storage_health().incomplete_found == 1)
        });
        heal(&mut run);
        audit(&mut run, WRITER);
    }
}

/// The flipped epoch is one that the leader has had since, so their logs seem to agree.
#[test]
fn an_eligible_follower_with_a_flipped_epoch_rejoins() {
    let mut run = begin_on(&SEPARATE, 1);
    let (leader, _) = first_partition(&run);
    let (follower, absent) = ((leader + 1) % BROKERS, (leader + 2) % BROKERS);
    run.shared.borrow().off.push(absent);
    run.hosts[absent].end(ProcessEnd::Kill);
    step_until(&mut run, 10, |run| first_partition(run) == (leader, 2));
    writes_on(&mut run);
    let key = key(&run, replicated::TOPIC);
    let log_of = |run: &Run, host: HostId| {
        let (log, _) = run.hosts[host].node().unwrap().replica(&key).unwrap();
        (log.log_end_offset(), log.last_epoch().unwrap())
    };
    // The leader gets a batch that the follower lacks.
    step_until(&mut run, 10, |run| {
        log_of(run, leader).0 > log_of(run, follower).0
    });
    let (_, epoch) = log_of(&run, follower);
    run.shared.borrow().off.push(follower);
    run.hosts[follower].end(ProcessEnd::Kill);
    step_until(&mut run, 10, |run| first_partition(run) == (leader, 1));
    run.hosts[leader].restart();
    step_until(&mut run, 20, |run| {
        run.hosts[leader].boots() == 1 && run.hosts[leader].is_sound()
    });
    step_until(&mut run, 20, |run| first_partition(run) == (leader, 1));
    let image = run.hosts[3].node().unwrap().image().clone();
    let state = &image.topic(key.topic_id).unwrap().partitions[0];
    assert!(state.leader_epoch > epoch && state.elr().iter().any(|id| id.0 as HostId == follower));
    set_last_epoch(&mut run.hosts[follower], state.leader_epoch);
    run.inspector.as_mut().unwrap().doubted = Some(follower);
    run.shared.borrow().off.retain(|off| *off != follower);
    step_until(&mut run, 20, |run| first_partition(run) == (leader, 2));
    run.shared.borrow().off.clear();
    audit(&mut run, WRITER);
}

/// Overwrites the leader epoch of the last batch of partition 0.
fn set_last_epoch(host: &mut Host, epoch: i32) {
    let disk = &*host.disk();
    let folders = ["/data", "/more"].map(|dir| Path::new(dir).join(format!("{}-0", replicated::TOPIC)));
    let folder = folders
        .iter()
        .find(|folder| disk.exists(folder).unwrap())
        .unwrap();
    let mut entries = disk.list_dir(folder).unwrap().into_iter();
    let path = folder.join(
        entries
            .rfind(|entry| entry.name.ends_with(".log") && entry.len > 0)
            .unwrap()
            .name,
    );
    let content = sys::read_all(disk, &path, usize::MAX).unwrap();
    let last = content.len()
        - Batches::new(content.clone().into())
            .last()
            .unwrap()
            .unwrap()
            .size();
    let file = disk.open(&path, Mode::Write).unwrap();
    file.write_at(last as u64 + 12, &[epoch.to_be_bytes().to_vec().into()])
        .unwrap();
}
