//! Replicas that lack what the tier has.

use klamm_protocol::messages::produce::ProduceResponse;
use klamm_storage::Log;
use klamm_storage::tier::Pointer;

use super::*;
use crate::store::Store;
use crate::tier::TIERED;

fn begin_tiered(seed: u64) -> Run {
    let shared = Shared::new(seed, std::env::var("SHOW").is_ok());
    shared.borrow().store = Some(Store::default());
    let mut run = cluster::begin(&SEPARATE, false, &shared);
    let creator = run.spawn("creator", |mut client| {
        Box::pin(async move {
            let configs = [&TIERED[..], &[("unclean.leader.election.enable", "true")]].concat();
            replicated::create_topic(&mut client, replicated::TOPIC, replicated::PARTITIONS, &configs).await;
        })
    });
    step_until(&mut run, 60, |run| run.is_done(creator) && is_whole(run));
    run
}

fn key(run: &Run) -> LogKey {
    let topic = run.hosts[3]
        .node()
        .unwrap()
        .image()
        .topic_by_name(replicated::TOPIC);
    LogKey {
        topic_id: topic.unwrap().id,
        partition: 0,
    }
}

fn pointer(run: &Run) -> Pointer {
    let tier = run.hosts[3].node().unwrap().image().tiers.get(&key(run));
    tier.map_or(Pointer::at(0), |tier| tier.pointer)
}

fn log(run: &Run, host: HostId) -> Option<&Log> {
    Some(run.hosts[host].node()?.replica(&key(run))?.0)
}

fn take_away(run: &mut Run, host: HostId) {
    run.hosts[host].end(End::Kill);
    run.hosts[host].paused = Some(Vec::new());
}

fn set_down(run: &Run, is_down: bool) {
    let world = run.shared.borrow();
    world.store.as_ref().unwrap().bucket.contents().is_down = is_down;
}

/// Writes one batch to partition 0 at this broker, again and again.
fn write_to(run: &mut Run, host: HostId, acks: i16, times: usize) {
    let topic_id = key(run).topic_id.0;
    let writer = run.spawn("direct", |mut client| {
        Box::pin(async move {
            client.go_to(host);
            let mut written = 0;
            while written < times {
                let mut batch = BatchBuilder::new(Compression::None);
                batch.append(client.shared().borrow().unix_ms(), None, Some(b"value"));
                let request = replicated::produce(topic_id, 0, acks, &batch.finish());
                let answer = client.call::<_, ProduceResponse>(13, &request).await;
                let code = answer.map(|answer| answer.responses[0].partition_responses[0].error_code);
                written += usize::from(code.is_ok_and(|code| code == ErrorCode::NONE));
            }
        })
    });
    step_until(run, 20, |run| run.is_done(writer));
}

#[test]
fn followers_free_their_disks_and_a_new_replica_starts_at_the_end_of_the_tier() {
    let mut run = begin_tiered(1);
    run.spawn("writer", |client| Box::pin(replicated::write(client, true)));
    let has_freed = |run: &Run, host| log(run, host).is_some_and(|log| log.log_start_offset() > 50);
    step_until(&mut run, 60, |run| (0..BROKERS).all(|host| has_freed(run, host)));
    let (new, end) = ((first_partition(&run).0 + 1) % BROKERS, pointer(&run).end);
    run.hosts[new].replace_disk();
    step_until(&mut run, 20, |run| {
        log(run, new).is_some_and(|log| log.log_end_offset() > 0)
    });
    assert!(log(&run, new).unwrap().log_start_offset() >= end);
    audit(&mut run, WRITER);
}

#[test]
fn an_unclean_leader_gets_records_and_producers_from_the_tier_before_it_serves() {
    let mut run = begin_tiered(2);
    let leader = first_partition(&run).0;
    let (absent, other) = ((leader + 1) % BROKERS, (leader + 2) % BROKERS);
    take_away(&mut run, absent);
    let producer = run.spawn("repeater", |client| Box::pin(write_twice(client, Rc::default())));
    step_until(&mut run, 30, |run| pointer(run).end == 1);
    take_away(&mut run, other);
    take_away(&mut run, leader);
    set_down(&run, true);
    run.happen(Event::Resume(absent));
    // It checks that every leader has all committed records.
    let inspector = run.inspector.take();
    step_until(&mut run, 30, |run| first_partition(run).0 == absent);
    pass_ms(&mut run, 3_000);
    assert_eq!(log(&run, absent).unwrap().log_end_offset(), 0);
    set_down(&run, false);
    step_until(&mut run, 10, |run| {
        log(run, absent).unwrap().acknowledged_end() == 1
    });
    run.inspector = inspector;
    audit(&mut run, producer);
    assert_eq!(log(&run, absent).unwrap().log_end_offset(), 1);
}

#[test]
fn an_unclean_leader_whose_log_contradicts_the_tier_gives_its_log_up() {
    let mut run = begin_tiered(3);
    let old = first_partition(&run).0;
    let others = [(old + 1) % BROKERS, (old + 2) % BROKERS];
    others.into_iter().for_each(|other| cut(&mut run, old, other));
    write_to(&mut run, old, 1, 10);
    take_away(&mut run, old);
    step_until(&mut run, 30, |run| others.contains(&first_partition(run).0));
    let new = first_partition(&run).0;
    write_to(&mut run, new, -1, 3);
    step_until(&mut run, 30, |run| pointer(run).end == 3);
    others.into_iter().for_each(|other| take_away(&mut run, other));
    run.inspector = None;
    run.happen(Event::Resume(old));
    step_until(&mut run, 30, |run| first_partition(run).0 == old);
    write_to(&mut run, old, 1, 1);
    let log = log(&run, old).unwrap();
    assert_eq!((log.log_start_offset(), log.log_end_offset()), (3, 4));
}
