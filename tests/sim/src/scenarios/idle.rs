//! Clusters in which nothing is written, so that the Fetches of followers wait long.

use super::*;
use crate::network::Distance;

const EIGHT: Layout = Layout {
    brokers: 8,
    voters: 0..3,
};

/// A cluster in which each broker follows most others, and has done so for a while.
fn begin_quiet(distance: Option<Distance>, settings: &[(&'static str, &str)]) -> Run {
    let mut run = begin_idle(&EIGHT, 1, settings);
    run.shared.borrow().network.distance = distance;
    let creator = run.spawn("creator", |mut client| {
        Box::pin(async move { replicated::create_topic(&mut client, "wide", 64, &[]).await })
    });
    step_until(&mut run, 30, |run| run.is_done(creator));
    pass_ms(&mut run, 12_000);
    run
}

fn now_ms(run: &Run) -> u64 {
    run.shared.borrow().now_us / 1000
}

/// The metadata index and the number of requests between brokers so far.
fn activity(run: &Run) -> (u64, u64) {
    let index = run.hosts[0].node().unwrap().metadata_index();
    (index, run.shared.borrow().network.broker_requests)
}

/// Writes a record to partition 0 with acks=all, and returns the milliseconds until its acknowledgement.
fn write_one(run: &mut Run) -> u64 {
    let began_ms = now_ms(run);
    let writer = run.spawn("one", |mut client| {
        Box::pin(async move {
            let value = client.shared().borrow().checker.replicated.next(false);
            let mut batch = BatchBuilder::new(Compression::None);
            let unix_ms = client.shared().borrow().unix_ms();
            batch.append(unix_ms, None, Some(&value.to_be_bytes()));
            replicated::send_until_acked(&mut client, 0, &batch.finish(), &[value]).await;
        })
    });
    step_until(run, 20, |run| run.is_done(writer));
    now_ms(run) - began_ms
}

/// The high watermarks of partition 0 on its replicas.
fn high_watermarks(run: &Run) -> Vec<i64> {
    let of_host = |host: &Host| {
        let node = host.node()?;
        let topic_id = node.image().topic_by_name(replicated::TOPIC)?.id;
        let (_, high_watermark) = node.replica(&LogKey {
            topic_id,
            partition: 0,
        })?;
        Some(high_watermark)
    };
    run.hosts.iter().filter_map(of_host).collect()
}

#[test]
fn idle_followers_fetch_seldom_stay_in_sync_and_get_the_next_record_at_once() {
    let always_short = [USUAL_LAG, ("replica.fetch.wait.max.ms", "500")];
    let [(short_requests, _), (requests, mut run)] = [&always_short[..], &[USUAL_LAG]].map(|settings| {
        let mut run = begin_quiet(None, settings);
        let (index, requests) = activity(&run);
        pass_ms(&mut run, 10_000);
        assert_eq!(activity(&run).0, index, "no ISR has changed");
        (activity(&run).1 - requests, run)
    });
    assert!(3 * requests < short_requests, "{requests} of {short_requests}");
    for end in 1..=3 {
        let took_ms = write_one(&mut run);
        assert!(took_ms < 100, "{took_ms} ms");
        pass_ms(&mut run, 600);
        assert_eq!(high_watermarks(&run), [end; 3]);
        pass_ms(&mut run, 3_100);
    }
}

#[test]
fn an_idle_pipeline_passes_on_a_record_and_its_high_watermark_without_delay() {
    let distance = Distance {
        delay_us: 5_000,
        bytes_per_ms: 10_000,
    };
    let mut run = begin_quiet(Some(distance), &[USUAL_LAG]);
    let took_ms = write_one(&mut run);
    assert!(took_ms < 100, "{took_ms} ms");
    pass_ms(&mut run, 600);
    assert_eq!(high_watermarks(&run), [1; 3]);
}

#[test]
fn idle_followers_turn_to_a_new_leader_at_once() {
    let mut run = begin_quiet(None, &[USUAL_LAG]);
    let (leader, _) = first_partition(&run);
    let observer = (leader + 1) % EIGHT.brokers;
    run.shared.borrow().off.push(leader);
    run.hosts[leader].end(ProcessEnd::Kill);
    step_until(&mut run, 3, |run| {
        let image = run.hosts[observer].node().unwrap().image();
        let partition = &image.topic_by_name(replicated::TOPIC).unwrap().partitions[0];
        partition.leader.0 as HostId != leader
    });
    // The client may first ask the broker that is gone.
    let took_ms = write_one(&mut run);
    assert!(took_ms < 500, "{took_ms} ms");
}

#[test]
fn an_idle_leader_that_no_follower_reaches_hands_over_as_late_as_a_busy_one() {
    let mut run = begin_idle(&SEPARATE, 1, &[USUAL_LAG]);
    pass_ms(&mut run, 12_000);
    let (leader, _) = first_partition(&run);
    for follower in (0..BROKERS).filter(|host| *host != leader) {
        cut(&mut run, leader, follower);
    }
    pass_ms(&mut run, SESSION_MS - 500);
    assert_eq!(first_partition(&run), (leader, 3));
    step_until(&mut run, 2, |run| first_partition(run).0 != leader);
}
