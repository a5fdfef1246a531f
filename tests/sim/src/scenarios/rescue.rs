//! Voters that come back at other addresses, or without their disks.

use std::path::Path;

use klamm_consensus::Recovery;
use klamm_storage::log_dir;

use super::*;

const OLD: &str = "127.0.0.1";
const NEW: &str = "moved";

/// Four brokers, of which the last has no vote.
const WITH_OBSERVER: Layout = Layout {
    brokers: 4,
    voters: 0..3,
};

/// Restarts a node with settings that name these voters at their new address.
fn restart_knowing(run: &mut Run, host: HostId, moved: &[HostId]) {
    let mut config = settings::member(host, &WITH_OBSERVER, false);
    for voter in moved {
        config.cluster.voters[*voter].host = NEW.to_owned();
    }
    run.hosts[host].configure(config);
    run.hosts[host].end(End::Kill);
}

/// Whether every node serves, and knows three voters of which these have the new address.
fn all_know(run: &Run, moved: &[HostId]) -> bool {
    let expected = (0..BROKERS).map(|host| if moved.contains(&host) { NEW } else { OLD });
    run.hosts.iter().all(|host| {
        let members = host
            .node()
            .into_iter()
            .flat_map(|node| node.image().voters.iter());
        let voters = members.filter(|voter| !voter.is_learner);
        host.is_sound() && voters.map(|voter| &*voter.host).eq(expected.clone())
    })
}

#[test]
fn a_cluster_starts_at_other_addresses() {
    let mut run = begin_on(&WITH_OBSERVER, 1);
    run.shared.borrow().former_names = (0..BROKERS).map(|host| (host, OLD)).collect();
    for host in 0..WITH_OBSERVER.hosts() {
        restart_knowing(&mut run, host, &[0, 1, 2]);
    }
    step_until(&mut run, 30, |run| all_know(run, &[0, 1, 2]));
    audit(&mut run, WRITER);
}

#[test]
fn voters_move_one_by_one_and_the_others_keep_their_settings() {
    let mut run = begin_on(&WITH_OBSERVER, 2);
    for moved in [&[0][..], &[0, 1], &[0, 1, 2]] {
        let host = moved.len() - 1;
        run.shared.borrow().former_names.push((host, OLD));
        restart_knowing(&mut run, host, moved);
        step_until(&mut run, 30, |run| all_know(run, moved) && is_whole(run));
    }
    // The broker without a vote has no right address in its settings by now.
    audit(&mut run, WRITER);
}

#[test]
fn voters_lose_their_disks_one_by_one_and_join_again() {
    let mut run = begin(3);
    for host in 0..BROKERS {
        run.hosts[host].replace_disk();
        step_until(&mut run, 60, |run| all_know(run, &[]) && is_whole(run));
    }
    audit(&mut run, WRITER);
}

#[test]
fn a_survivor_is_recovered_with_all_acknowledged_records() {
    for (survivor, is_clean) in [(0, false), (1, true), (2, false)] {
        let mut run = begin(survivor as u64);
        step_until(&mut run, 30, is_whole);
        for host in (0..BROKERS).filter(|host| *host != survivor) {
            run.hosts[host].replace_disk();
        }
        // The two empty nodes wait, and form no cluster of their own.
        pass_ms(&mut run, 8_000);
        assert_eq!(run.hosts.iter().filter(|host| host.is_listening()).count(), 1);
        match is_clean {
            true => run.hosts[survivor].restart(),
            false => run.hosts[survivor].end(End::Kill),
        }
        step_until(&mut run, 30, |run| !run.hosts[survivor].is_up());
        let (disk, dir) = (&*run.hosts[survivor].disk(), Path::new("/data"));
        let id = log_dir::read_meta(disk, dir).unwrap().unwrap()["directory.id"]
            .parse()
            .unwrap();
        let plan = Recovery::plan(disk, dir, id, &[]).unwrap();
        assert_eq!((plan.lost.len(), plan.behind.len(), plan.gone.len()), (2, 0, 0));
        plan.carry_out(disk).unwrap();
        step_until(&mut run, 60, |run| all_know(run, &[]));
        writes_on(&mut run);
        audit(&mut run, WRITER);
    }
}
