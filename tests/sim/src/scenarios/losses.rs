//! One node's accident never costs what the others hold: lost files, and crashes of all nodes.

use std::path::Path;

use klamm_protocol::messages::elect_leaders::{ElectLeadersRequest, ElectLeadersResponse};
use klamm_storage::bug::PlantedBug;
use klamm_storage::log_dir::losses::{LOSSES_DIR, LossKind};
use klamm_storage::sys::Fs;

use super::*;
use crate::lost_files::{FileLoss, SurvivingBatches, link_folder, move_folder};

pub(super) fn first_log() -> String {
    format!("{}-0", replicated::TOPIC)
}

pub(super) fn first_key(run: &Run) -> LogKey {
    let image = run.hosts.last().and_then(Host::node).unwrap().image();
    LogKey {
        topic_id: image.topic_by_name(replicated::TOPIC).unwrap().id,
        partition: 0,
    }
}

/// A cluster whose logs have several segments, and are in the checkpoints.
pub(super) fn begin_with_segments(layout: &Layout, seed: u64) -> Run {
    let mut run = begin_on(layout, seed);
    pass_ms(&mut run, 5_000);
    run
}

/// Ends the processes of these machines, which do not start before [`resume`].
pub(super) fn end_all(run: &mut Run, hosts: &[HostId], end: Option<ProcessEnd>) {
    for host in hosts {
        run.shared.borrow().off.push(*host);
        match end {
            Some(end) => run.hosts[*host].end(end),
            None => run.hosts[*host].restart(),
        }
    }
    step_until(run, 30, |run| hosts.iter().all(|host| !run.hosts[*host].is_up()));
}

pub(super) fn resume(run: &mut Run, hosts: &[HostId]) {
    for host in hosts {
        run.shared.borrow().off.retain(|off| off != host);
        run.happen(Event::Resume(*host));
    }
}

pub(super) fn health(run: &Run, host: HostId) -> klamm_broker::control_plane::metrics::StorageHealth {
    run.hosts[host].node().unwrap().storage_health()
}

#[test]
fn files_that_one_replica_has_lost_come_back_from_the_others() {
    for (seed, lost) in (0..).zip(FileLoss::ALL) {
        let mut run = begin_with_segments(&Layout::THREE, seed);
        pass_ms(&mut run, 3_000);
        let key = first_key(&run);
        // Each node is the victim once, so that the one which would lead is among them.
        for (victim, end) in [
            (0, None),
            (1, Some(ProcessEnd::Kill)),
            (2, None),
            (0, Some(ProcessEnd::Kill)),
            (1, None),
        ] {
            end_all(&mut run, &[0, 1, 2], end);
            assert!(lost.strike(&mut run.hosts[victim], &first_log()), "{lost:?}");
            run.inspector.as_mut().unwrap().doubted = end.map(|_| victim);
            let committed_end = run.inspector.as_ref().unwrap().committed_end(key);
            let mut survivors = SurvivingBatches::of(&mut run.hosts[victim], &first_log(), committed_end);
            resume(&mut run, &[0, 1, 2]);
            let deadline_us = run.shared.borrow().now_us + 30_000_000;
            while !is_whole(&run) || run.hosts[victim].node().unwrap().damage().damaged > 0 {
                assert!(
                    run.step() && run.shared.borrow().now_us < deadline_us,
                    "{lost:?} on {victim}"
                );
                survivors.check(&mut run.hosts[victim]).unwrap();
            }
            if end.is_none() {
                assert_eq!(health(&run, victim).incomplete_found, 1, "{lost:?} on {victim}");
            }
            pass_ms(&mut run, 4_000);
        }
        assert!(
            (0..BROKERS).all(|host| health(&run, host).losses.is_empty()),
            "{lost:?}"
        );
        audit(&mut run, WRITER);
    }
}

#[test]
fn a_repair_that_empties_its_log_first_is_found() {
    let mut run = begin_with_segments(&Layout::THREE, 1);
    pass_ms(&mut run, 3_000);
    let key = first_key(&run);
    end_all(&mut run, &[0], None);
    assert!(FileLoss::SecondSegment.strike(&mut run.hosts[0], &first_log()));
    let committed_end = run.inspector.as_ref().unwrap().committed_end(key);
    let mut survivors = SurvivingBatches::of(&mut run.hosts[0], &first_log(), committed_end);
    PlantedBug::plant(Some(PlantedBug::SilentCut));
    resume(&mut run, &[0]);
    let deadline_us = run.shared.borrow().now_us + 10_000_000;
    let mut checked = Ok(());
    while checked.is_ok() && run.step() && run.shared.borrow().now_us < deadline_us {
        checked = survivors.check(&mut run.hosts[0]);
    }
    PlantedBug::plant(None);
    assert!(checked.unwrap_err().contains("before it had a copy"));
}

#[test]
fn folders_that_are_moved_into_another_log_directory_are_used_there() {
    let mut run = begin_with_segments(&Layout::THREE, 1);
    for end in [None, Some(ProcessEnd::Kill)] {
        end_all(&mut run, &[0, 1, 2], end);
        assert!(run.hosts.iter_mut().all(|host| move_folder(host, &first_log())));
        resume(&mut run, &[0, 1, 2]);
        writes_on(&mut run);
        step_until(&mut run, 30, is_whole);
        assert!((0..BROKERS).all(|host| health(&run, host).incomplete_found == 0));
    }
    audit(&mut run, WRITER);
}

#[test]
fn a_linked_folder_is_waited_for_and_used_and_repaired() {
    let mut run = begin_with_segments(&Layout::THREE, 1);
    end_all(&mut run, &[0], None);
    let (target, away) = (
        link_folder(&mut run.hosts[0], &first_log()).unwrap(),
        Path::new("/away"),
    );
    run.hosts[0].disk().rename(&target, away).unwrap();
    resume(&mut run, &[0]);
    pass_ms(&mut run, 5_000);
    assert_eq!((active(&run), first_partition(&run).1), (BROKERS, BROKERS - 1));

    end_all(&mut run, &[0], None);
    run.hosts[0].disk().rename(away, &target).unwrap();
    resume(&mut run, &[0]);
    step_until(&mut run, 30, is_whole);
    assert_eq!(health(&run, 0).incomplete_found, 0);

    end_all(&mut run, &[0], None);
    assert!(FileLoss::SecondSegment.strike(&mut run.hosts[0], &first_log()));
    resume(&mut run, &[0]);
    step_until(&mut run, 30, is_whole);
    assert_eq!(health(&run, 0).incomplete_found, 1);
    audit(&mut run, WRITER);
}

#[test]
fn files_that_are_removed_under_a_running_broker_come_back_from_the_others() {
    // The scrubber may be the first to miss a file.
    [true, false].into_iter().for_each(remove_under_running_brokers);
}

fn remove_under_running_brokers(scrubs: bool) {
    let mut run = cluster::begin(&Layout::THREE, false, &SharedWorld::new(1, false));
    for (id, host) in run.hosts.iter_mut().enumerate().filter(|_| !scrubs) {
        host.configure(settings::member_with(
            id,
            &Layout::THREE,
            false,
            &[("klamm.scrub.rate", "0")],
        ));
    }
    begin_writing(&mut run);
    pass_ms(&mut run, 5_000);
    run.shared.borrow().calm = true;
    step_until(&mut run, 10, |run| run.is_done(WRITER));
    // Each node is the victim once, so that the leader is among them.
    for (victim, lost) in [
        (0, FileLoss::Folder),
        (1, FileLoss::FirstSegment),
        (2, FileLoss::LastSegment),
    ] {
        pass_ms(&mut run, 4_000);
        run.inspector.as_mut().unwrap().doubts_all = true;
        assert!(lost.strike(&mut run.hosts[victim], &first_log()), "{lost:?}");
        step_until(&mut run, 10, |run| {
            run.hosts[victim].node().unwrap().damage().found == 1
        });
        pass_ms(&mut run, 2_000);
        step_until(&mut run, 30, |run| {
            is_whole(run) && run.hosts[victim].node().unwrap().damage().damaged == 0
        });
        assert_eq!(run.hosts[victim].boots(), 0);
    }
    run.inspector = Some(Default::default());
    run.flips.expect_damage();
    audit(&mut run, WRITER);
}

#[test]
fn offsets_that_all_replicas_have_lost_are_not_given_again() {
    let mut run = begin_with_segments(&Layout::THREE, 1);
    run.shared.borrow().calm = true;
    step_until(&mut run, 10, |run| run.is_done(WRITER));
    pass_ms(&mut run, 1_000);
    let ends = |run: &Run| {
        let ends = run.hosts.iter().map(|host| {
            let topic_id = host.node()?.image().topic_by_name(replicated::TOPIC)?.id;
            let (log, high_watermark) = host.node()?.replica(&LogKey {
                topic_id,
                partition: 0,
            })?;
            Some((log.log_end_offset(), high_watermark))
        });
        ends.collect::<Vec<_>>()
    };
    let before = ends(&run);
    end_all(&mut run, &[0, 1, 2], None);
    run.inspector = None;
    for host in &mut run.hosts {
        assert!(FileLoss::LastBatches.strike(host, &first_log()));
    }
    resume(&mut run, &[0, 1, 2]);
    step_until(&mut run, 30, |run| ends(run) == before);
}

#[test]
fn after_a_power_cut_of_all_the_longest_log_leads_whichever_node_starts_last() {
    for last in 0..BROKERS {
        let mut run = begin(last as u64);
        let others: Vec<HostId> = (0..BROKERS).filter(|host| *host != last).collect();
        run.hosts[others[0]].disk().sync_all(Path::new("/")).unwrap();
        end_all(&mut run, &[0, 1, 2], Some(ProcessEnd::PowerCut));
        resume(&mut run, &others);
        pass_ms(&mut run, SESSION_MS + 8_500);
        let image = run.hosts[others[0]].node().unwrap().image().clone();
        let partitions = &image.topic_by_name(replicated::TOPIC).unwrap().partitions;
        assert!(
            partitions.iter().all(|one| one.leader.0 < 0),
            "the third may have more"
        );
        resume(&mut run, &[last]);
        audit(&mut run, WRITER);
    }
}

#[test]
fn two_of_three_nodes_serve_again_if_their_crash_has_lost_nothing() {
    for (syncs, end) in [(false, ProcessEnd::Kill), (true, ProcessEnd::PowerCut)] {
        for absent in 0..BROKERS {
            let mut run = begin_with(&Layout::THREE, absent as u64, syncs);
            end_all(&mut run, &[0, 1, 2], Some(end));
            let others: Vec<HostId> = (0..BROKERS).filter(|host| *host != absent).collect();
            resume(&mut run, &others);
            writes_on(&mut run);
            resume(&mut run, &[absent]);
            audit(&mut run, WRITER);
        }
    }
}

/// Returns a leader of the first partition that has lost its last records unnoticed, while its followers are paused.
pub(super) fn short_leader(run: &mut Run) -> (HostId, Vec<HostId>) {
    run.shared.borrow().calm = true;
    step_until(run, 10, |run| run.is_done(WRITER));
    pass_ms(run, 1_000);
    let (leader, _) = first_partition(run);
    let followers: Vec<HostId> = (0..BROKERS).filter(|host| *host != leader).collect();
    for follower in &followers {
        run.hosts[*follower].paused = Some(Vec::new());
        run.shared.borrow().off.push(*follower);
    }
    step_until(run, FENCED_SECONDS, |run| active(run) == 1);
    run.inspector.as_mut().unwrap().doubts_all = true;
    end_all(run, &[leader], Some(ProcessEnd::Kill));
    assert!(FileLoss::LastBatches.strike(&mut run.hosts[leader], &first_log()));
    for dir in ["/data", "/more"] {
        for checkpoint in ["recovery-point", "replication"] {
            let path = format!("{dir}/{checkpoint}-offset-checkpoint");
            run.hosts[leader].disk().remove(Path::new(&path)).unwrap();
        }
    }
    resume(run, &[leader]);
    step_until(run, 20, |run| {
        run.hosts[leader].is_sound() && first_partition(run) == (leader, 1)
    });
    (leader, followers)
}

#[test]
fn followers_depose_a_leader_that_lacks_committed_records() {
    let mut run = begin_with_segments(&SEPARATE, 1);
    let (leader, followers) = short_leader(&mut run);
    resume(&mut run, &followers);
    step_until(&mut run, 20, |run| first_partition(run).1 == BROKERS);
    assert_ne!(first_partition(&run).0, leader);
    assert!(followers.iter().any(|host| health(&run, *host).refusals > 0));
    run.inspector = Some(Default::default());
    audit(&mut run, WRITER);
}

#[test]
fn followers_keep_their_records_beside_other_committed_ones_until_an_operator_decides() {
    let mut run = begin_with_segments(&SEPARATE, 1);
    let (leader, followers) = short_leader(&mut run);
    run.inspector = None;
    let set = |run: &mut Run, name, value| {
        let operator = run.spawn("operator", |client| {
            Box::pin(set_everywhere(client, leader, name, value))
        });
        step_until(run, 30, |run| run.is_done(operator));
    };
    set(&mut run, "min.insync.replicas", "1");
    run.shared.borrow().checker.replicated = Default::default();
    run.shared.borrow().calm = false;
    run.spawn("writer", |client| Box::pin(replicated::write(client, false)));
    step_until(&mut run, 60, |run| acked(run) > 30);
    resume(&mut run, &followers);
    step_until(&mut run, 20, |run| {
        followers
            .iter()
            .all(|host| health(run, *host).refusing.1 == [first_log()])
    });
    pass_ms(&mut run, 3_000);
    assert_eq!(first_partition(&run), (leader, 1));
    set(&mut run, "unclean.leader.election.enable", "true");
    step_until(&mut run, 20, |run| {
        let has_given_way =
            |host: &HostId| health(run, *host).refusing.0 == 0 && !health(run, *host).losses.is_empty();
        first_partition(run).1 == BROKERS && followers.iter().all(has_given_way)
    });
}

#[test]
fn records_that_an_unclean_election_drops_are_kept_aside() {
    let mut run = begin_on(&SEPARATE, 1);
    end_all(&mut run, &[0], Some(ProcessEnd::Kill));
    writes_on(&mut run);
    run.shared.borrow().calm = true;
    step_until(&mut run, 10, |run| run.is_done(WRITER));
    pass_ms(&mut run, 1_000);
    end_all(&mut run, &[1, 2], None);
    run.inspector = None;
    run.shared.borrow().checker.replicated = Default::default();
    resume(&mut run, &[0]);
    step_until(&mut run, 10, |run| run.hosts[0].is_sound());
    pass_ms(&mut run, 5_000);
    assert_eq!(first_partition(&run).1, 0, "it waits");
    run.spawn("operator", |mut client| {
        Box::pin(async move {
            let unclean = ElectLeadersRequest {
                election_type: 1,
                topic_partitions: None,
                timeout_ms: 3_000,
            };
            client.go_to(0);
            client.call::<_, ElectLeadersResponse>(2, &unclean).await.unwrap();
        })
    });
    step_until(&mut run, 10, |run| first_partition(run) == (0, 1));
    resume(&mut run, &[1, 2]);
    let kept = |run: &Run| {
        let mut losses = run.hosts[1].node()?.storage_health().losses.into_iter();
        losses.find(|(_, note)| note.log == first_log())
    };
    step_until(&mut run, 20, |run| {
        first_partition(run).1 == BROKERS && kept(run).is_some()
    });
    let (dir, note) = kept(&run).unwrap();
    assert_eq!((note.kind, health(&run, 1).refusals), (LossKind::Truncated, 0));
    let (disk, all) = (&*run.hosts[1].disk(), dir.join(LOSSES_DIR));
    let (folder, _) = disk
        .list_names(&all)
        .unwrap()
        .into_iter()
        .find(|(name, _)| name.starts_with(&note.log))
        .unwrap();
    let files = disk.list_dir(&all.join(folder)).unwrap();
    assert_eq!(files[0].name, format!("{:020}.log", note.offsets.start));
    assert!(files[0].len > 0);
}
