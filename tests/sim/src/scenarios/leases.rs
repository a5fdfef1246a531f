//! Producers with `acks=1` while leaders change. A fault may lose the records that a leader has acknowledged under its
//! lease. No later one may be lost, and none in a planned handover.

use std::cell::RefCell;

use klamm_protocol::messages::produce::ProduceResponse;
use klamm_storage::bug::PlantedBug;

use super::*;
use crate::checker::Value;
use crate::network::Distance;

/// An acknowledged record.
#[derive(Clone, Debug)]
struct Receipt {
    partition: i32,
    offset: i64,
    value: Value,
    sent_us: u64,
}

/// A cluster with one producer for each partition.
struct ProducingRun {
    run: Run,
    producers: Vec<ActorId>,
    receipts: Rc<RefCell<Vec<Receipt>>>,
}

impl ProducingRun {
    fn begin(layout: &Layout, seed: u64) -> ProducingRun {
        ProducingRun::of(begin_idle(layout, seed, &[]))
    }

    fn of(mut run: Run) -> ProducingRun {
        // So a leader always has acknowledged records that its followers lack.
        run.shared.borrow().network.distance = Some(Distance {
            delay_us: 30_000,
            bytes_per_ms: 10_000,
        });
        let receipts = Rc::<RefCell<Vec<Receipt>>>::default();
        let spawn = |partition| {
            run.spawn("producer", |client| {
                Box::pin(produce(client, partition, Rc::clone(&receipts)))
            })
        };
        let producers = (0..replicated::PARTITIONS).map(spawn).collect();
        pass_ms(&mut run, 500);
        ProducingRun {
            run,
            producers,
            receipts,
        }
    }

    fn now_us(&self) -> u64 {
        self.run.shared.borrow().now_us
    }

    /// Waits until every partition has acknowledged a further record.
    #[track_caller]
    fn produces_on(&mut self) {
        let since_us = self.now_us();
        for partition in 0..replicated::PARTITIONS {
            step_until(&mut self.run, 10, |_| {
                let receipts = self.receipts.borrow();
                let latest = receipts.iter().rfind(|receipt| receipt.partition == partition);
                latest.is_some_and(|receipt| receipt.sent_us > since_us)
            });
        }
    }

    /// Ends all faults and reads everything. Returns the lost records among those that were sent after `since_us`.
    fn lost_since(&mut self, since_us: u64) -> Vec<Receipt> {
        self.run.end_faults();
        self.produces_on();
        crate::faults::become_calm(&mut self.run);
        pass_ms(&mut self.run, 2_000);
        cluster::find_all(&mut self.run, &self.producers, |client| {
            Box::pin(replicated::audit(client))
        });
        let world = self.run.shared.borrow();
        assert_eq!(world.checker.failure(), None);
        let mut lost = self.receipts.borrow().clone();
        lost.retain(|one| {
            one.sent_us > since_us
                && !world
                    .checker
                    .replicated
                    .was_shown(one.partition, one.offset, one.value)
        });
        lost
    }
}

/// Like a real client, it stays with a leader until it gets an error.
async fn produce(mut client: Client, partition: i32, receipts: Rc<RefCell<Vec<Receipt>>>) {
    let mut known = None;
    while !client.is_calm() {
        client.pause(10, 40).await;
        let Some((topic_id, leader)) = known else {
            known = replicated::leader_of(&mut client, replicated::TOPIC, partition).await;
            continue;
        };
        client.go_to(leader);
        let value = client.shared().borrow().checker.replicated.next(false);
        let sent_us = client.shared().borrow().now_us;
        let mut batch = BatchBuilder::new(Compression::None);
        batch.append(
            client.shared().borrow().unix_ms(),
            None,
            Some(&value.to_be_bytes()),
        );
        let request = replicated::produce(topic_id, partition, 1, &batch.finish());
        let response = client.call::<_, ProduceResponse>(13, &request).await;
        match response
            .as_ref()
            .map(|response| &response.responses[0].partition_responses[0])
        {
            Ok(result) if result.error_code == ErrorCode::NONE => {
                receipts.borrow_mut().push(Receipt {
                    partition,
                    offset: result.base_offset,
                    value,
                    sent_us,
                });
            }
            _ => known = None,
        }
    }
}

/// `scenario` takes a seed and returns the lost records. It has to lose none, and some if leaders ignore their leases.
#[track_caller]
fn only_leases_keep_all(scenario: impl Fn(u64) -> Vec<Receipt>) {
    for seed in 0..2 {
        let lost = scenario(seed);
        assert!(lost.is_empty(), "seed {seed}: {lost:?}");
    }
    PlantedBug::plant(Some(PlantedBug::IgnoredLease));
    let is_found = (0..8).any(|seed| !scenario(seed).is_empty());
    PlantedBug::plant(None);
    assert!(is_found, "no record is lost without leases either");
}

/// The active controller for even seeds, and another node for odd ones.
fn victim(run: &Run, seed: u64) -> HostId {
    (controller(run) + seed as HostId % 2) % BROKERS
}

#[test]
fn a_leader_that_wakes_up_replaced_acknowledges_nothing() {
    only_leases_keep_all(|seed| {
        let mut producing = ProducingRun::begin(&Layout::THREE, seed);
        let paused_us = producing.now_us();
        let run = &mut producing.run;
        let host = victim(run, seed);
        run.hosts[host].paused = Some(Vec::new());
        pass_ms(run, SESSION_MS + 1_500);
        // Its clients reach it before any news does.
        cut(run, host, (host + 1) % BROKERS);
        cut(run, host, (host + 2) % BROKERS);
        run.happen(Event::Resume(host));
        pass_ms(run, 500);
        producing.lost_since(paused_us)
    });
}

#[test]
fn a_leader_that_is_cut_off_stops_acknowledging_with_its_lease_and_reports_what_it_has_lost() {
    only_leases_keep_all(|seed| {
        let mut producing = ProducingRun::begin(&Layout::THREE, seed);
        let lease_ends_us = producing.now_us() + 900_000;
        let run = &mut producing.run;
        let host = victim(run, seed);
        cut(run, host, (host + 1) % BROKERS);
        cut(run, host, (host + 2) % BROKERS);
        pass_ms(run, SESSION_MS + 2_500);
        let lost = producing.lost_since(lease_ends_us);
        step_until(&mut producing.run, 10, |run| {
            !losses::health(run, host).losses.is_empty()
        });
        lost
    });
}

#[test]
fn a_pause_of_4_s_changes_no_leader_and_loses_nothing_whichever_node_it_hits() {
    for layout in [&Layout::THREE, &SEPARATE] {
        let mut producing = ProducingRun::of(begin_idle(layout, 1, &[USUAL_LAG]));
        let epochs = |run: &Run| {
            let topics = run.hosts[0].node().unwrap().image().topics();
            Vec::from_iter(
                topics
                    .flat_map(|topic| &topic.partitions)
                    .map(|one| one.partition_epoch),
            )
        };
        let before = epochs(&producing.run);
        for host in 0..layout.hosts() {
            producing.run.hosts[host].paused = Some(Vec::new());
            pass_ms(&mut producing.run, 4_000);
            producing.run.happen(Event::Resume(host));
            pass_ms(&mut producing.run, 1_000);
            producing.produces_on();
        }
        assert_eq!(epochs(&producing.run), before, "{layout:?}");
        assert!(producing.lost_since(0).is_empty(), "{layout:?}");
    }
}

#[test]
fn a_restart_and_the_return_to_the_preferred_leader_lose_nothing() {
    only_leases_keep_all(|seed| {
        let mut producing = ProducingRun::begin(&SEPARATE, seed);
        let run = &mut producing.run;
        let (leader, _) = first_partition(run);
        run.hosts[leader].restart();
        step_until(run, 10, |run| !run.hosts[leader].is_up());
        step_until(run, 30, |run| first_partition(run).0 == leader);
        producing.lost_since(0)
    });
}

/// Gives partition 0 these replicas, counted from its leader, and elects the first one. Returns the lost records.
fn lost_by_move(seed: u64, steps: &[HostId]) -> Vec<Receipt> {
    let mut producing = ProducingRun::begin(&SEPARATE, seed);
    let (leader, _) = first_partition(&producing.run);
    move_and_elect(&mut producing.run, leader, steps);
    producing.lost_since(0)
}

fn move_and_elect(run: &mut Run, leader: HostId, steps: &[HostId]) {
    let replicas: Vec<i32> = steps
        .iter()
        .map(|step| ((leader + step) % BROKERS) as i32)
        .collect();
    let expected = (replicas[0] as HostId, replicas.len());
    run.spawn("operator", |mut client| {
        Box::pin(async move {
            operator::move_to(&mut client, replicated::TOPIC, 0, Some(replicas))
                .await
                .unwrap();
            operator::elect(&mut client).await.unwrap();
        })
    });
    step_until(run, 5, |run| first_partition(run) == expected);
}

#[test]
fn a_preferred_election_loses_nothing() {
    only_leases_keep_all(|seed| lost_by_move(seed, &[1, 2, 0]));
}

#[test]
fn a_reassignment_that_removes_the_leader_at_once_loses_nothing() {
    only_leases_keep_all(|seed| lost_by_move(seed, &[1, 2]));
}

#[test]
fn a_reassignment_that_replaces_the_leader_loses_nothing() {
    only_leases_keep_all(|seed| {
        let mut producing = ProducingRun::begin(&SEPARATE, seed);
        let (leader, _) = first_partition(&producing.run);
        move_and_elect(&mut producing.run, leader, &[0, 2]);
        pass_ms(&mut producing.run, 500);
        move_and_elect(&mut producing.run, leader, &[1, 2]);
        producing.lost_since(0)
    });
}

#[test]
fn brokers_that_have_lost_only_their_controller_take_records() {
    let mut producing = ProducingRun::begin(&SEPARATE, 1);
    producing.run.hosts[3].paused = Some(Vec::new());
    pass_ms(&mut producing.run, 3_000);
    producing.produces_on();
    assert!(producing.lost_since(0).is_empty());
}

#[test]
fn under_its_lease_a_leader_waits_for_no_follower_and_keeps_what_they_lack() {
    let mut producing = ProducingRun::begin(&SEPARATE, 1);
    for host in 0..BROKERS {
        cut(&mut producing.run, host, (host + 1) % BROKERS);
    }
    for _ in 0..5 {
        pass_ms(&mut producing.run, 1_000);
        let before_us = producing.now_us();
        producing.produces_on();
        assert!(producing.now_us() - before_us < 300_000);
    }
    assert!(producing.lost_since(0).is_empty());
}

/// Pauses, restarts and elections in any order. Only the records that were on their way when a pause began may be lost.
#[test]
fn random_pauses_and_handovers_lose_no_later_record() {
    let seeds = std::env::var("KLAMM_SEEDS").map_or(2, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        println!("seed {seed}");
        let mut producing = ProducingRun::begin([&Layout::THREE, &SEPARATE][seed as usize % 2], seed);
        let mut excused_us = Vec::new();
        for _ in 0..5 {
            let now_us = producing.now_us();
            let run = &mut producing.run;
            let host = run.shared.borrow().random.below(run.hosts.len());
            let lasts_ms = run.shared.borrow().random.between(500, SESSION_MS + 2_500);
            let choice = run.shared.borrow().random.below(4);
            match choice {
                0 => run.hosts[host].restart(),
                1 => {
                    run.spawn("operator", |mut client| {
                        Box::pin(async move {
                            let replicas = (0..BROKERS)
                                .map(|step| ((host + step) % BROKERS) as i32)
                                .collect();
                            if operator::move_to(&mut client, replicated::TOPIC, 0, Some(replicas))
                                .await
                                .is_ok()
                            {
                                _ = operator::elect(&mut client).await;
                            }
                        })
                    });
                }
                _ => {
                    run.hosts[host].paused = Some(Vec::new());
                    excused_us.push(now_us - 500_000..=now_us);
                }
            }
            pass_ms(run, lasts_ms);
            run.happen(Event::Resume(host));
            pass_ms(run, 500);
            step_until(run, 60, is_whole);
            producing.produces_on();
        }
        let mut lost = producing.lost_since(0);
        lost.retain(|one| !excused_us.iter().any(|times| times.contains(&one.sent_us)));
        assert!(lost.is_empty(), "seed {seed}: {lost:?}, pauses: {excused_us:?}");
    }
}

#[test]
fn a_stopping_leader_hands_over_to_the_follower_that_has_its_records() {
    for step in [1, 2] {
        let mut producing =
            ProducingRun::of(begin_idle(&SEPARATE, 1, &[("replica.lag.time.max.ms", "60000")]));
        let run = &mut producing.run;
        let (leader, _) = first_partition(run);
        cut(run, leader, (leader + step) % BROKERS);
        pass_ms(run, 500);
        run.hosts[leader].restart();
        step_until(run, 8, |run| first_partition(run).0 != leader);
        assert_eq!(first_partition(run).0, (leader + 2 * step) % BROKERS);
        assert!(producing.lost_since(0).is_empty());
    }
}

#[test]
fn a_leader_reports_after_its_restart_what_it_has_acknowledged_alone() {
    for is_killed in [true, false] {
        let mut producing = ProducingRun::of(begin_idle(
            &SEPARATE,
            1,
            &[("controlled.shutdown.enable", "false")],
        ));
        let run = &mut producing.run;
        // Until the next checkpoint.
        pass_ms(run, 6_000);
        let (leader, _) = first_partition(run);
        cut(run, leader, (leader + 1) % BROKERS);
        cut(run, leader, (leader + 2) % BROKERS);
        pass_ms(run, 500);
        match is_killed {
            true => run.hosts[leader].end(ProcessEnd::Kill),
            false => run.hosts[leader].restart(),
        }
        step_until(run, FENCED_SECONDS, |run| first_partition(run).0 != leader);
        assert!(!producing.lost_since(0).is_empty());
        step_until(&mut producing.run, 10, |run| {
            !losses::health(run, leader).losses.is_empty()
        });
    }
}

#[test]
fn a_controller_with_a_shorter_session_waits_for_the_lease_of_a_broker() {
    let of_broker = [("broker.heartbeat.interval.ms", "1000")];
    let of_controller = [settings::SHORT_SESSION];
    let mut run = begin_idle_with(&SEPARATE, 1, |host| {
        if host < BROKERS {
            &of_broker[..]
        } else {
            &of_controller[..]
        }
    });
    let (leader, _) = first_partition(&run);
    run.hosts[leader].paused = Some(Vec::new());
    pass_ms(&mut run, 3_500);
    assert_eq!(first_partition(&run).0, leader);
    step_until(&mut run, 2, |run| first_partition(run).0 != leader);
}

#[test]
fn a_leader_that_cannot_acknowledge_stores_only_the_first_retries() {
    let mut producing = ProducingRun::begin(&SEPARATE, 1);
    let run = &mut producing.run;
    let (leader, _) = first_partition(run);
    // Only the connections between brokers and to the controller are silent, so producers go on retrying.
    for host in (0..=BROKERS).filter(|host| *host != leader) {
        cut(run, leader, host);
    }
    run.hosts[BROKERS].paused = Some(Vec::new());
    pass_ms(run, 20_000);
    run.happen(Event::Resume(BROKERS));
    producing.lost_since(0);
    let receipts = producing.receipts.borrow();
    let offsets: Vec<i64> = receipts
        .iter()
        .filter(|one| one.partition == 0)
        .map(|one| one.offset)
        .collect();
    // Each attempt waits for 2 s.
    let unacknowledged = offsets.windows(2).map(|pair| pair[1] - pair[0] - 1).max();
    assert!(matches!(unacknowledged, Some(1..=3)), "{unacknowledged:?}");
}
