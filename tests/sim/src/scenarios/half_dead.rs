//! Brokers whose heartbeats go on while they cannot do their work.

use super::*;

/// The partitions of the replicated topic that `host` leads, as another machine knows it.
fn leads(run: &Run, host: HostId) -> usize {
    let image = run.hosts[(host + 1) % BROKERS].node().unwrap().image();
    let partitions = &image.topic_by_name(replicated::TOPIC).unwrap().partitions;
    partitions
        .iter()
        .filter(|one| one.leader.0 as HostId == host)
        .count()
}

#[test]
fn a_broker_whose_disk_hangs_steps_down_and_comes_back() {
    // One of the three is the active controller.
    for host in 0..BROKERS {
        let mut run = begin(1);
        assert!(leads(&run, host) > 0);
        // The broker's two directories count as two disks, and each is found out by its own first write.
        run.hosts[host].hang_disk(45_000_000);
        step_until(&mut run, 10, |run| {
            !run.hosts[host]
                .node()
                .unwrap()
                .storage_health()
                .stalled
                .is_empty()
        });
        step_until(&mut run, 10, |run| leads(run, host) == 0);
        writes_on(&mut run);
        step_until(&mut run, 60, is_whole);
        assert!(
            run.hosts[host]
                .node()
                .unwrap()
                .storage_health()
                .stalled
                .is_empty()
        );
        audit(&mut run, WRITER);
    }
}

#[test]
fn a_leader_whose_disk_hangs_stays_if_the_others_could_not_go_on() {
    let mut run = begin_on(&SEPARATE, 1);
    let (leader, _) = first_partition(&run);
    run.hosts[(leader + 1) % BROKERS].paused = Some(Vec::new());
    step_until(&mut run, FENCED_SECONDS, |run| {
        first_partition(run) == (leader, 2)
    });
    run.hosts[leader].hang_disk(25_000_000);
    // Only a disk with work is seen to hang, and a writer that asks the paused broker waits for a long time.
    let mut writers = vec![WRITER];
    for _ in 0..6 {
        writers.push(run.spawn("writer", move |mut client| {
            client.go_to(leader);
            Box::pin(replicated::write(client, false))
        }));
    }
    pass_ms(&mut run, 20_000);
    assert!(
        !run.hosts[leader]
            .node()
            .unwrap()
            .storage_health()
            .stalled
            .is_empty()
    );
    assert_eq!(first_partition(&run), (leader, 2));
    cluster::find_all(&mut run, &writers, |client| Box::pin(replicated::audit(client)));
    assert_eq!(run.shared.borrow().checker.failure(), None);
}

#[test]
fn a_leader_whose_disk_hangs_steps_down_for_a_replica_that_it_never_hears_of() {
    let mut run = begin(1);
    // By default, one of two replicas may go on alone.
    let operator = run.spawn("operator", |client| {
        Box::pin(set_everywhere(client, 0, "min.insync.replicas", "2"))
    });
    step_until(&mut run, 10, |run| run.is_done(operator));
    let (hung, other) = (0, 1);
    let first = |run: &Run| {
        let image = run.hosts[other].node().unwrap().image();
        image.topic_by_name(replicated::TOPIC).unwrap().partitions[0].clone()
    };
    let move_to = |run: &mut Run, replicas: &'static [i32]| {
        let mover = run.spawn("mover", move |mut client| {
            client.go_to(other);
            Box::pin(async move {
                let _ = operator::move_to(&mut client, replicated::TOPIC, 0, Some(replicas.to_vec())).await;
            })
        });
        step_until(run, 20, |run| {
            run.is_done(mover) && first(run).replicas.len() == replicas.len()
        });
    };
    move_to(&mut run, &[0]);
    move_to(&mut run, &[0, 1]);
    step_until(&mut run, 20, |run| {
        first(run).isr.len() == 2 && first(run).adding().is_empty()
    });
    run.hosts[hung].hang_disk(70_000_000);
    pass_ms(&mut run, 25_000);
    assert_eq!(
        first(&run).leader.0 as HostId,
        hung,
        "the other replica could not go on alone"
    );
    move_to(&mut run, &[0, 1, 2]);
    step_until(&mut run, 5, |run| first(run).leader.0 as HostId == other);
    step_until(&mut run, 90, is_whole);
    audit(&mut run, WRITER);
}

#[test]
fn slow_disks_cause_no_election() {
    let mut run = begin_on(&SEPARATE, 1);
    let epochs = |run: &Run| {
        let image = run.hosts[3].node().unwrap().image();
        let partitions = image.topics().flat_map(|topic| &topic.partitions);
        partitions.map(|one| one.leader_epoch).collect::<Vec<_>>()
    };
    let before = epochs(&run);
    run.hosts[..BROKERS]
        .iter_mut()
        .for_each(|host| host.slow_disk = true);
    pass_ms(&mut run, 20_000);
    for host in &mut run.hosts[..BROKERS] {
        let speed = crate::host::DiskSpeed {
            call_us: 50_000,
            bytes_per_second: 2_000,
        };
        (host.slow_disk, host.disk_speed) = (false, Some(speed));
    }
    let acked_before = acked(&run);
    pass_ms(&mut run, 20_000);
    assert!(acked(&run) > acked_before);
    assert_eq!(epochs(&run), before);
    audit(&mut run, WRITER);
}

#[test]
fn a_leader_hands_nothing_over_to_followers_that_hang() {
    // With the simulator's short lag, the leader asks before their sessions end, as one of 0.5.0 does.
    let mut run = begin_idle(&SEPARATE, 1, &[]);
    let (leader, _) = first_partition(&run);
    for follower in (0..BROKERS).filter(|host| *host != leader) {
        run.hosts[follower].paused = Some(Vec::new());
    }
    pass_ms(&mut run, 2 * SESSION_MS);
    assert_eq!(first_partition(&run), (leader, 1));
}

#[test]
fn a_leader_that_reaches_only_the_controller_hands_over_and_stays_out_of_the_isr() {
    let mut run = begin_on(&SEPARATE, 1);
    let (leader, _) = first_partition(&run);
    for follower in (0..BROKERS).filter(|host| *host != leader) {
        cut(&mut run, leader, follower);
    }
    step_until(&mut run, 10, |run| leads(run, leader) == 0);
    assert!(run.hosts[leader].node().unwrap().storage_health().is_unreachable);
    writes_on(&mut run);
    let index = |run: &Run| run.hosts[3].node().unwrap().metadata_index();
    let before = index(&run);
    pass_ms(&mut run, 5_000);
    assert!(index(&run) < before + 10, "the ISRs stand still");
    audit(&mut run, WRITER);
}
