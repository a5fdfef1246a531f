//! [`LeaderLog`]: the latest changes of leaders, and of the brokers' states that cause them, as this node has learnt of them.
//!
//! The metadata log has no times, and is cut after each snapshot. So a task compares the images, away from the control plane.

use std::collections::VecDeque;
use std::fmt::Write;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use klamm_broker::server::Observer;
use klamm_cli::iso;
use klamm_consensus::{Broker, MetadataImage, PartitionState};
use klamm_support::clock::unix_ms;
use klamm_support::sync::lock;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::metadata::joined;

/// About 1 MB when full.
const PARTITION_CHANGES_MAX: usize = 10_000;

/// The brokers have a list of their own, so that the many changes of leaders after a failure do not push out their cause.
const BROKER_CHANGES_MAX: usize = 500;

/// The pause after a comparison is this many times as long as the comparison, within the bounds below. Changes within one
/// pause appear as one.
const PAUSE_FACTOR: u32 = 100;
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

pub(super) struct LeaderLog {
    changes: Arc<Mutex<RecentChanges>>,
    /// Aborts the task when it is dropped.
    _task: JoinSet<()>,
}

#[derive(Default)]
struct RecentChanges {
    brokers: VecDeque<LoggedChange>,
    partitions: VecDeque<LoggedChange>,
    dropped: u64,
}

struct LoggedChange {
    at_ms: i64,
    description: Box<str>,
}

impl LeaderLog {
    pub(super) fn start(observer: Observer) -> LeaderLog {
        let changes = Arc::default();
        let mut task = JoinSet::new();
        task.spawn(follow(observer, Arc::clone(&changes)));
        LeaderLog { changes, _task: task }
    }

    /// One line for each change, the latest last.
    pub(super) fn text(&self, started_ms: i64) -> String {
        let changes = lock(&self.changes);
        let mut all = Vec::from_iter(changes.brokers.iter().chain(&changes.partitions));
        all.sort_by_key(|change| change.at_ms);
        let mut text = format!(
            "# What this node has learnt since its start at {}, without the {} oldest changes. Leader -1 is none.\n",
            iso(started_ms),
            changes.dropped
        );
        for change in all {
            let _ = writeln!(text, "{} {}", iso(change.at_ms), change.description);
        }
        text
    }
}

async fn follow(observer: Observer, changes: Arc<Mutex<RecentChanges>>) {
    let mut updates = observer.changes();
    let mut before = observer.image();
    while updates.changed().await.is_ok() {
        let began = Instant::now();
        let after = observer.image();
        lock(&changes).note(&before, &after, unix_ms());
        before = after;
        sleep((began.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}

impl RecentChanges {
    fn note(&mut self, before: &MetadataImage, after: &MetadataImage, at_ms: i64) {
        let mut push = |list: &mut VecDeque<LoggedChange>, length_max, description: String| {
            if list.len() == length_max {
                list.pop_front();
                self.dropped += 1;
            }
            let description = description.into();
            list.push_back(LoggedChange { at_ms, description });
        };
        for broker in after.brokers() {
            let earlier = before.broker(broker.id);
            if earlier
                .is_none_or(|earlier| earlier.epoch != broker.epoch || state_of(earlier) != state_of(broker))
            {
                let description = format!("broker {} {} epoch={}", broker.id, state_of(broker), broker.epoch);
                push(&mut self.brokers, BROKER_CHANGES_MAX, description);
            }
        }
        for gone in before
            .brokers()
            .filter(|broker| after.broker(broker.id).is_none())
        {
            push(
                &mut self.brokers,
                BROKER_CHANGES_MAX,
                format!("broker {} removed", gone.id),
            );
        }
        for topic in after.topics() {
            let Some(earlier) = before
                .topic(topic.id)
                .filter(|earlier| !Arc::ptr_eq(earlier, topic))
            else {
                continue;
            };
            for (index, (old, new)) in earlier.partitions.iter().zip(&topic.partitions).enumerate() {
                if old.leader_epoch != new.leader_epoch {
                    let description = format!("partition {}-{index} {}", topic.name, leader_change(old, new));
                    push(&mut self.partitions, PARTITION_CHANGES_MAX, description);
                }
            }
        }
    }
}

fn state_of(broker: &Broker) -> &'static str {
    if broker.fenced {
        "fenced"
    } else if broker.stopping {
        "stopping"
    } else {
        "active"
    }
}

fn leader_change(old: &PartitionState, new: &PartitionState) -> String {
    let is_unclean = new.unclean_epoch().is_some_and(|epoch| epoch > old.leader_epoch);
    format!(
        "leader={}->{} leader_epoch={}->{} isr={}->{}{}",
        old.leader,
        new.leader,
        old.leader_epoch,
        new.leader_epoch,
        joined(&old.isr),
        joined(&new.isr),
        if is_unclean { " unclean" } else { "" },
    )
}
