//! Single faults in a cluster of three brokers, and their expected outcomes. Random faults are in
//! [`cluster`].
//!
//! [`cluster`]: crate::cluster

mod compaction;
mod damage;
mod distance;
mod half_dead;
mod idle;
mod isolation;
mod leases;
mod losses;
mod offset_commits;
mod refill;
mod rescue;
mod sessions;
pub(crate) mod short_leader;
mod steps;
mod tier;

use std::cell::Cell;
use std::rc::Rc;

use klamm_protocol::ErrorCode;
use klamm_protocol::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsResponse, DeleteRecordsTopic,
};
use klamm_protocol::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};
use klamm_protocol::messages::list_offsets::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsResponse, ListOffsetsTopic,
};

use klamm_protocol::record::{BatchBuilder, Compression};
use klamm_storage::LogKey;

use crate::clients::{Client, operator, replicated};
use crate::cluster;
use crate::event::Event;
use crate::host::{Host, ProcessEnd};
use crate::ids::{ActorId, HostId};
use crate::run::Run;
use crate::settings::{self, BROKERS, Layout};
use crate::world::SharedWorld;

/// Three brokers with the replicated topic, and a client that writes to all its partitions.
fn begin(seed: u64) -> Run {
    begin_on(&Layout::THREE, seed)
}

/// The default of `broker.session.timeout.ms`, which is Kafka's.
const SESSION_MS: u64 = 9_000;
/// A silent broker is fenced within this many seconds.
const FENCED_SECONDS: u64 = SESSION_MS / 1_000 + 2;

/// The default, in place of the simulator's 3 s. With it, a session ends before a silent follower leaves the ISR for its lag,
/// and an idle Fetch waits for up to 5 s.
const USUAL_LAG: (&str, &str) = ("replica.lag.time.max.ms", "30000");

/// The first client of a run creates the topics, and the second one writes.
const WRITER: ActorId = 1;

/// Three brokers, and a controller on a fourth machine.
const SEPARATE: Layout = Layout {
    brokers: 3,
    voters: 3..4,
};

fn begin_on(layout: &Layout, seed: u64) -> Run {
    begin_with(layout, seed, false)
}

fn begin_with(layout: &Layout, seed: u64, syncs: bool) -> Run {
    let shared = SharedWorld::new(seed, std::env::var("SHOW").is_ok());
    let mut run = cluster::begin(layout, syncs, &shared);
    begin_writing(&mut run);
    run
}

/// A cluster with these settings and the replicated topic, and without a writer.
fn begin_idle(layout: &Layout, seed: u64, more: &[(&'static str, &str)]) -> Run {
    begin_idle_with(layout, seed, |_| more)
}

/// The same with settings for each machine.
fn begin_idle_with<'a>(
    layout: &Layout,
    seed: u64,
    more: impl Fn(HostId) -> &'a [(&'static str, &'a str)],
) -> Run {
    let shared = SharedWorld::new(seed, std::env::var("SHOW").is_ok());
    let mut run = cluster::begin(layout, false, &shared);
    for (id, host) in run.hosts.iter_mut().enumerate() {
        host.configure(settings::member_with(id, layout, false, more(id)));
    }
    step_until(&mut run, 60, |run| run.hosts.iter().all(Host::is_sound));
    let creator = run.spawn("creator", |client| Box::pin(replicated::create(client)));
    step_until(&mut run, 60, |run| run.is_done(creator));
    pass_ms(&mut run, 500);
    run
}

/// The active controller, as the first machine knows it.
fn controller(run: &Run) -> HostId {
    run.hosts[0].quorum().unwrap().leader().0.unwrap().0 as HostId
}

fn begin_writing(run: &mut Run) {
    let creator = run.spawn("creator", |client| Box::pin(replicated::create(client)));
    step_until(run, 60, |run| run.is_done(creator));
    run.spawn("writer", |client| Box::pin(replicated::write(client, true)));
    step_until(run, 60, |run| acked(run) > 200);
}

fn acked(run: &Run) -> u64 {
    run.shared.borrow().checker.replicated.acked
}

/// Runs the simulation until `is_done`, for at most `seconds` simulated seconds.
#[track_caller]
fn step_until(run: &mut Run, seconds: u64, is_done: impl Fn(&Run) -> bool) {
    let deadline_us = run.shared.borrow().now_us + seconds * 1_000_000;
    while !is_done(run) {
        assert!(run.step(), "{:?}", run.shared.borrow().checker.failure());
        assert!(
            run.shared.borrow().now_us < deadline_us,
            "nothing came of it in {seconds} s"
        );
    }
}

fn pass_ms(run: &mut Run, ms: u64) {
    let until_us = run.shared.borrow().now_us + ms * 1000;
    step_until(run, ms / 1000 + 10, |run| run.shared.borrow().now_us > until_us);
}

/// Waits for more acknowledgements. The writer repeats each batch, so all partitions have to take records.
#[track_caller]
fn writes_on(run: &mut Run) {
    let before = acked(run);
    step_until(run, 20, |run| acked(run) > before + 50);
}

fn is_whole(run: &Run) -> bool {
    run.inspector.as_ref().unwrap().is_whole(&run.hosts)
}

/// Ends all faults. Every acknowledged record has to be found, and all replicas have to be the same.
#[track_caller]
fn audit(run: &mut Run, writer: ActorId) {
    cluster::find_all(run, &[writer], |client| Box::pin(replicated::audit(client)));
    assert_eq!(run.shared.borrow().checker.failure(), None);
}

/// The leader and the ISR of partition 0, as the last machine knows them.
fn first_partition(run: &Run) -> (HostId, usize) {
    let image = run.hosts.last().and_then(Host::node).unwrap().image();
    let partition = &image.topic_by_name(replicated::TOPIC).unwrap().partitions[0];
    (partition.leader.0 as HostId, partition.isr.len())
}

fn cut(run: &mut Run, one: HostId, other: HostId) {
    let mut world = run.shared.borrow();
    world.set_cut(one, other, true);
    world.set_cut(other, one, true);
}

#[test]
fn a_leader_that_reaches_only_its_followers_is_replaced() {
    let mut run = begin_on(&SEPARATE, 1);
    let (leader, _) = first_partition(&run);
    cut(&mut run, leader, 3);
    step_until(&mut run, FENCED_SECONDS, |run| first_partition(run).0 != leader);
    // The old leader goes on naming itself, and the writer asks another broker only by chance.
    let before = acked(&run);
    step_until(&mut run, 120, |run| acked(run) > before + 50);
    audit(&mut run, WRITER);
}

#[test]
fn a_busy_broker_causes_no_election_and_gets_no_other_broker_fenced() {
    let mut run = begin(1);
    let leaders = |run: &Run| -> Vec<_> {
        run.hosts
            .iter()
            .map(|host| host.quorum().unwrap().leader())
            .collect()
    };
    let before = leaders(&run);
    let controller = before[0].0.unwrap().0 as HostId;
    run.hosts[controller].stall((SESSION_MS + 8_500) * 1_000);
    // A forwarded request waits for the busy broker, and heartbeats must not wait behind it.
    run.spawn("operator", |client| {
        Box::pin(set_everywhere(
            client,
            (controller + 1) % BROKERS,
            "message.max.bytes",
            "500000",
        ))
    });
    pass_ms(&mut run, SESSION_MS + 3_500);
    // Its controller has noticed that its own broker sends no heartbeats, and has moved its partitions.
    let image = run.hosts[(controller + 1) % BROKERS].node().unwrap().image();
    let fenced = image.brokers().filter(|broker| broker.fenced);
    assert_eq!(
        fenced.map(|broker| broker.id.0 as HostId).collect::<Vec<_>>(),
        [controller]
    );
    audit(&mut run, WRITER);
    assert_eq!(leaders(&run), before);
}

/// The follower's first fetch waits at the leader. If its own retention empties its log meanwhile, the leader's
/// response leaves it nothing to delete.
#[test]
fn a_follower_whose_records_have_all_expired_joins_the_isr() {
    for seed in 0..8 {
        let mut run = begin_on(&SEPARATE, seed);
        let writer = run.spawn("short", |client| Box::pin(replicated::overwrite(client)));
        pass_ms(&mut run, 2_000);
        crate::faults::become_calm(&mut run);
        step_until(&mut run, 30, |run| run.is_done(writer) && run.is_done(WRITER));
        let follower = seed as HostId % BROKERS;
        run.hosts[follower].end(ProcessEnd::Kill);
        run.hosts[follower].paused = Some(Vec::new());
        pass_ms(&mut run, 8_000);
        run.happen(Event::Resume(follower));
        step_until(&mut run, 20, is_whole);
    }
}

#[test]
fn a_broker_whose_clock_is_ahead_of_the_controllers_deletes_no_record_early() {
    let mut run = begin_on(&SEPARATE, 1);
    writes_on(&mut run);
    let (leader, _) = first_partition(&run);
    // After a start, only the controller can tell that the clock is wrong.
    run.hosts[leader].end(ProcessEnd::Kill);
    run.hosts[leader].skew_ms = 30 * 86_400_000;
    pass_ms(&mut run, 15_000);
    let node = run.hosts[leader].node().unwrap();
    let key = LogKey {
        topic_id: node.image().topic_by_name(replicated::TOPIC).unwrap().id,
        partition: 0,
    };
    assert_eq!(node.replica(&key).unwrap().0.log_start_offset(), 0);
}

#[test]
fn brokers_that_reach_only_the_controller_acknowledge_nothing_alone_and_keep_their_isrs_still() {
    let mut run = begin_on(&SEPARATE, 1);
    for host in 0..BROKERS {
        cut(&mut run, host, (host + 1) % BROKERS);
    }
    // By then the writer has come to a partition with one replica in sync, and repeats its batch.
    pass_ms(&mut run, 20_000);
    let state = |run: &Run| (acked(run), run.hosts[3].node().unwrap().metadata_index());
    let before = state(&run);
    pass_ms(&mut run, 3_000);
    assert_eq!(state(&run), before);
    audit(&mut run, WRITER);
}

#[test]
fn a_new_leader_knows_the_repetition_of_a_batch_that_it_has_copied_as_a_follower() {
    let mut run = begin(1);
    let is_written = Rc::new(Cell::new(false));
    let told = Rc::clone(&is_written);
    let producer = run.spawn("repeater", |client| Box::pin(write_twice(client, told)));
    step_until(&mut run, 10, |_| is_written.get());
    let (leader, _) = first_partition(&run);
    run.hosts[leader].end(ProcessEnd::Kill);
    step_until(&mut run, 30, |run| run.is_done(producer));
    audit(&mut run, WRITER);
}

/// Writes a batch to partition 0, sets `is_written`, and writes it again once another broker leads.
async fn write_twice(mut client: Client, is_written: Rc<Cell<bool>>) {
    let (id, epoch) = replicated::new_identity(&mut client).await.unwrap();
    let value = client.shared().borrow().checker.replicated.next(true);
    let mut batch = BatchBuilder::new(Compression::None);
    batch.producer(id, epoch, 0);
    batch.append(
        client.shared().borrow().unix_ms(),
        None,
        Some(&value.to_be_bytes()),
    );
    let batch = batch.finish();
    assert!(replicated::send_until_acked(&mut client, 0, &batch, &[value]).await);
    let first = replicated::leader_of(&mut client, replicated::TOPIC, 0)
        .await
        .unwrap();
    is_written.set(true);
    while replicated::leader_of(&mut client, replicated::TOPIC, 0)
        .await
        .is_none_or(|now| now == first)
    {
        client.pause(10, 100).await;
    }
    assert!(replicated::send_until_acked(&mut client, 0, &batch, &[value]).await);
}

/// A quota of CPU time lets a process run at the beginning of each period.
#[test]
fn a_broker_with_hardly_any_cpu_is_fenced_only_if_it_misses_its_session() {
    let mut run = begin_on(&SEPARATE, 1);
    for (period_ms, periods, is_fenced) in [(100, 60, false), (SESSION_MS + 1_500, 2, true)] {
        let (before, mut fewest) = (acked(&run), BROKERS);
        for _ in 0..periods {
            run.hosts[0].paused = Some(Vec::new());
            pass_ms(&mut run, period_ms - period_ms / 20);
            fewest = fewest.min(active(&run));
            run.happen(Event::Resume(0));
            pass_ms(&mut run, period_ms / 20);
        }
        assert_eq!(fewest < BROKERS, is_fenced, "periods of {period_ms} ms");
        assert!(acked(&run) > before, "periods of {period_ms} ms");
    }
    audit(&mut run, WRITER);
}

#[test]
fn after_a_power_cut_of_all_replicas_they_agree_on_what_is_left() {
    let mut lost = 0;
    for seed in 0..3 {
        let mut run = begin(seed);
        run.shared.borrow().calm = true;
        step_until(&mut run, 10, |run| run.is_done(WRITER));
        let before = records(&run);
        run.hosts
            .iter_mut()
            .for_each(|host| host.end(ProcessEnd::PowerCut));
        // Earlier guarantees no longer hold. A new inspector checks those from here on.
        run.inspector = None;
        step_until(&mut run, 30, |run| run.hosts.iter().all(Host::is_sound));
        run.inspector = Some(Default::default());
        pass_ms(&mut run, 100);
        step_until(&mut run, 30, is_whole);
        lost += before - records(&run);
        run.shared.borrow().checker.replicated = Default::default();
        run.shared.borrow().calm = false;
        let writer = run.spawn("writer", |client| Box::pin(replicated::write(client, false)));
        writes_on(&mut run);
        audit(&mut run, writer);
    }
    assert!(lost > 0, "no power cut took a record");
}

/// The records that the first broker has of the replicated topic.
fn records(run: &Run) -> i64 {
    let node = run.hosts[0].node().unwrap();
    let topic_id = node.image().topic_by_name(replicated::TOPIC).unwrap().id;
    let logs =
        (0..replicated::PARTITIONS).filter_map(|partition| node.replica(&LogKey { topic_id, partition }));
    logs.map(|(log, _)| log.log_end_offset()).sum()
}

#[test]
fn settings_that_change_during_a_rolling_restart_reach_every_broker() {
    const SETTING: &str = "message.max.bytes";
    let mut run = begin(1);
    for (host, value) in ["500000", "600000", "700000"].into_iter().enumerate() {
        run.hosts[host].restart();
        step_until(&mut run, 10, |run| !run.hosts[host].is_up());
        run.hosts[host].paused = Some(Vec::new());
        let operator = run.spawn("operator", |client| {
            Box::pin(set_everywhere(client, (host + 1) % BROKERS, SETTING, value))
        });
        step_until(&mut run, 30, |run| run.is_done(operator));
        run.happen(Event::Resume(host));
        step_until(&mut run, 30, |run| run.hosts[host].is_listening());
        let config = run.hosts[host].node().unwrap().config();
        assert_eq!(
            config.values.find(SETTING).0,
            Some(value),
            "before it serves a client"
        );
        step_until(&mut run, 30, is_whole);
        for node in run.hosts.iter().filter_map(Host::node) {
            assert_eq!(node.config().values.find(SETTING).0, Some(value));
        }
    }
    audit(&mut run, WRITER);
}

/// Asks one broker to change a setting of all.
async fn set_everywhere(mut client: Client, asked: HostId, name: &'static str, value: &'static str) {
    let request = IncrementalAlterConfigsRequest {
        resources: vec![AlterConfigsResource {
            resource_type: 4,
            resource_name: "".into(),
            configs: vec![AlterableConfig {
                name: name.into(),
                config_operation: 0,
                value: Some(value.into()),
            }],
        }],
        validate_only: false,
    };
    loop {
        client.go_to(asked);
        let response = client
            .call::<_, IncrementalAlterConfigsResponse>(1, &request)
            .await;
        if response.is_ok_and(|response| response.responses[0].error_code == ErrorCode::NONE) {
            return;
        }
        client.pause(10, 100).await;
    }
}

#[test]
fn a_broker_that_stops_again_before_it_has_registered_keeps_the_epoch_of_its_clean_shutdown() {
    let mut run = begin(1);
    let mut epochs = Vec::new();
    for _ in 0..2 {
        step_until(&mut run, 10, |run| run.hosts[0].is_up());
        run.hosts[0].restart();
        step_until(&mut run, 10, |run| !run.hosts[0].is_up());
        epochs.push(run.hosts[0].clean_epoch());
    }
    assert!(epochs[0] > Some(0) && epochs[0] == epochs[1], "{epochs:?}");
}

#[test]
fn a_leader_whose_disk_is_full_hands_over() {
    let mut run = begin(1);
    for full in 0..BROKERS {
        run.hosts[full].fill_disk(0);
        // The writer repeats each batch until it is acknowledged, so all partitions have to take records.
        for _ in 0..4 {
            let before = acked(&run);
            step_until(&mut run, 10, |run| acked(run) > before + 50);
        }
        run.hosts[full].empty_disk();
        let before = acked(&run);
        step_until(&mut run, 30, |run| acked(run) > before + 200);
    }
}

#[test]
fn a_last_leader_that_comes_back_with_an_empty_disk_does_not_empty_the_other_replicas() {
    let mut run = begin_on(&SEPARATE, 1);
    for (host, left) in [(1, 2), (2, 1)] {
        run.hosts[host].paused = Some(Vec::new());
        step_until(&mut run, FENCED_SECONDS, |run| active(run) == left);
    }
    run.hosts[0].replace_disk();
    for host in [1, 2] {
        run.hosts[host].end(ProcessEnd::Kill);
    }
    run.hosts[0].paused = Some(Vec::new());
    step_until(&mut run, FENCED_SECONDS, |run| active(run) == 0);
    // Broker 2 is eligible until it reports its crash. Then only the last leader is left.
    for (host, count) in [(0, 1), (1, 2), (2, 3)] {
        run.happen(Event::Resume(host));
        step_until(&mut run, 10, |run| active(run) == count);
    }
    // The inspector fails a step if a leader lacks committed records.
    pass_ms(&mut run, 3_000);
}

/// The number of brokers that are not fenced, as the last machine knows it.
fn active(run: &Run) -> usize {
    let image = run.hosts.last().and_then(Host::node).unwrap().image();
    image.brokers().filter(|broker| !broker.fenced).count()
}

#[test]
fn a_broker_that_stops_before_it_has_registered_leaves_its_logs_to_be_recovered() {
    let mut run = begin(1);
    run.hosts[0].end(ProcessEnd::Kill);
    step_until(&mut run, 10, |run| run.hosts[0].is_up());
    run.hosts[0].restart();
    step_until(&mut run, 10, |run| !run.hosts[0].is_up());
    assert!(run.hosts[0].clean_epoch().is_none());
    step_until(&mut run, 10, |run| run.hosts[0].is_sound());
    run.hosts[0].restart();
    step_until(&mut run, 10, |run| !run.hosts[0].is_up());
    assert!(run.hosts[0].clean_epoch().is_some());
}

#[test]
fn a_broker_that_has_run_alone_becomes_the_first_of_three_with_its_records() {
    for seed in 0..6 {
        let shared = SharedWorld::new(seed, false);
        let mut run = Run::of(shared.clone(), vec![Host::new(0, shared.clone())]);
        run.inspector = Some(Default::default());
        let creator = run.spawn("creator", |client| Box::pin(replicated::create(client)));
        step_until(&mut run, 60, |run| run.is_done(creator));
        let writer = run.spawn("writer", |client| Box::pin(replicated::write(client, true)));
        step_until(&mut run, 60, |run| acked(run) > 50);
        // While the first node is down, the new ones may elect a leader of their own.
        run.hosts[0].configure(settings::member(0, &Layout::THREE, false));
        run.hosts[0].end(ProcessEnd::Kill);
        run.hosts
            .extend((1..BROKERS).map(|id| Host::member(id, &Layout::THREE, false, shared.clone())));
        let has_three_voters = |host: &Host| {
            let voters = host
                .node()
                .into_iter()
                .flat_map(|node| node.image().voters.iter());
            host.is_sound() && voters.filter(|voter| !voter.is_learner).count() == BROKERS
        };
        step_until(&mut run, 60, |run| run.hosts.iter().all(has_three_voters));
        let mover = run.spawn("operator", |client| Box::pin(leave_the_first(client)));
        cluster::find_all(&mut run, &[writer, mover], |client| {
            Box::pin(replicated::audit(client))
        });
        assert_eq!(shared.borrow().checker.failure(), None, "seed {seed}");
    }
}

/// Moves all partitions to the second and the third broker.
async fn leave_the_first(mut client: Client) {
    let partitions = (0..replicated::PARTITIONS).map(|partition| (replicated::TOPIC, partition));
    for (topic, partition) in partitions.chain([(replicated::SHORT, 0)]) {
        operator::move_to(&mut client, topic, partition, Some(vec![1, 2]))
            .await
            .unwrap();
    }
}

#[test]
fn records_stay_deleted_when_their_leader_dies_after_the_response() {
    for seed in 0..5 {
        let mut run = begin(seed);
        let deleted = Rc::new(Cell::new(None));
        let told = Rc::clone(&deleted);
        run.spawn("janitor", |client| Box::pin(delete_all(client, told)));
        step_until(&mut run, 30, |_| deleted.get().is_some());
        let (leader, start): (HostId, i64) = deleted.get().unwrap();
        run.hosts[leader].end(ProcessEnd::Kill);
        let earliest = Rc::new(Cell::new(None));
        let told = Rc::clone(&earliest);
        run.spawn("reader", move |client| Box::pin(find_start(client, leader, told)));
        step_until(&mut run, 30, |_| earliest.get().is_some());
        assert!(
            earliest.get() >= Some(start),
            "seed {seed}: {earliest:?}, and {start} were deleted"
        );
    }
}

/// Such a replica would lead with the records if it returned alone.
#[test]
fn a_deletion_is_not_confirmed_while_an_eligible_replica_is_down() {
    let mut run = begin_on(&SEPARATE, 1);
    writes_on(&mut run);
    let (leader, _) = first_partition(&run);
    for (distance, in_sync) in [(1, 2), (2, 1)] {
        let follower = (leader + distance) % BROKERS;
        run.shared.borrow().off.push(follower);
        run.hosts[follower].end(ProcessEnd::Kill);
        step_until(&mut run, 20, |run| first_partition(run) == (leader, in_sync));
    }
    let deleted = Rc::new(Cell::new(None));
    let told = Rc::clone(&deleted);
    run.spawn("janitor", |client| Box::pin(delete_all(client, told)));
    step_until(&mut run, 60, |run| {
        let node = run.hosts[leader].node().unwrap();
        let key = LogKey {
            topic_id: node.image().topic_by_name(replicated::TOPIC).unwrap().id,
            partition: 0,
        };
        node.replica(&key).unwrap().0.durable_start() > 0
    });
    pass_ms(&mut run, 6_000);
    assert_eq!(deleted.get(), None);
    run.shared.borrow().off.clear();
    step_until(&mut run, 60, |_| deleted.get().is_some());
}

/// Deletes all records of partition 0. Stores its leader and its new log start offset in `told`.
async fn delete_all(mut client: Client, told: Rc<Cell<Option<(HostId, i64)>>>) {
    let request = DeleteRecordsRequest {
        topics: vec![DeleteRecordsTopic {
            name: replicated::TOPIC.into(),
            partitions: vec![DeleteRecordsPartition {
                partition_index: 0,
                offset: -1,
            }],
        }],
        timeout_ms: 5_000,
    };
    loop {
        if let Some((_, leader)) = replicated::leader_of(&mut client, replicated::TOPIC, 0).await {
            client.go_to(leader);
            if let Ok(response) = client.call::<_, DeleteRecordsResponse>(2, &request).await {
                let result = &response.topics[0].partitions[0];
                if result.error_code == ErrorCode::NONE {
                    return told.set(Some((leader, result.low_watermark)));
                }
            }
        }
        client.pause(10, 100).await;
    }
}

/// Stores the log start offset of partition 0 in `told`, once another broker than `before` leads it.
async fn find_start(mut client: Client, before: HostId, told: Rc<Cell<Option<i64>>>) {
    let request = ListOffsetsRequest {
        replica_id: -1,
        topics: vec![ListOffsetsTopic {
            name: replicated::TOPIC.into(),
            partitions: vec![ListOffsetsPartition {
                partition_index: 0,
                timestamp: -2,
                ..Default::default()
            }],
        }],
        ..Default::default()
    };
    loop {
        let found = replicated::leader_of(&mut client, replicated::TOPIC, 0).await;
        if let Some((_, leader)) = found.filter(|(_, leader)| *leader != before) {
            client.go_to(leader);
            if let Ok(response) = client.call::<_, ListOffsetsResponse>(7, &request).await {
                let result = &response.topics[0].partitions[0];
                if result.error_code == ErrorCode::NONE {
                    return told.set(Some(result.offset));
                }
            }
        }
        client.pause(10, 100).await;
    }
}
