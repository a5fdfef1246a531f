//! Reports the problems that remain after a failure of a disk, a log or the network.

use klamm_broker::control_plane::metrics::MetricsSnapshot;
use klamm_monitoring::health::{Findings, Problem};
use klamm_storage::log_dir::losses::{LOSSES_DIR, LossKind};

/// How many losses, or topics with reused offsets, are named.
const LOSSES_MAX: usize = 10;

pub(crate) fn report_problems(snapshot: &MetricsSnapshot, found: &mut Findings) {
    let fault = &snapshot.storage_health;
    for dir in &fault.stalled {
        found.add_about(
            Problem::LogDirStalled,
            dir.display(),
            format!(
                "The disk of {} hangs: it finishes no write or sync.",
                dir.display()
            ),
        );
    }
    if fault.is_unreachable {
        found.add(
            Problem::BrokerUnreachable,
            "No follower could fetch from this broker, so it has handed its partitions over to them."
                .to_owned(),
        );
    }
    if let (count @ 1.., names) = &fault.refusing {
        let named = if names.is_empty() {
            String::new()
        } else {
            format!(": {}", names.join(", "))
        };
        found.add(Problem::TruncationRefused, format!(
                "{count} replicas on this broker have committed records that their leaders lack, and stay out of the ISR{named}."
            ));
    }
    if !snapshot.stuck_replicas.is_empty() {
        let count: usize = snapshot.stuck_replicas.values().sum();
        let leaders: Vec<String> = snapshot
            .stuck_replicas
            .keys()
            .map(|id| format!("broker {id}"))
            .collect();
        found.add(Problem::ReplicasNotCatchingUp, format!(
                "{count} replicas on this broker are out of sync, and do not get closer to their leaders on {}.",
                leaders.join(", ")
            ));
    }
    if let Some(age_ms) = snapshot
        .unsynced_age_ms
        .filter(|age_ms| *age_ms > Problem::SyncsBehind.limit_ms().unsigned_abs())
    {
        found.add(
            Problem::SyncsBehind,
            format!(
                "Records have waited for their background sync for {} seconds.",
                age_ms / 1_000
            ),
        );
    }
    if let count @ 1.. = snapshot.topics_with_torn_transactions {
        found.add(Problem::TransactionsMayBeTorn, format!(
                "All replicas may have lost unsynced records, so the last transactions before that may be torn in {count} topics."
            ));
    }
    if !snapshot.topics_with_reused_offsets.is_empty() {
        found.add(Problem::ConsumersMayHaveSkipped, reused_offsets(snapshot));
    }
    if !fault.losses.is_empty() {
        let named = fault.losses.iter().take(LOSSES_MAX).map(|(dir, note)| {
            let log = if note.log.is_empty() {
                "a partition"
            } else {
                &note.log
            };
            let (first, last, folder) = (note.offsets.start, note.offsets.end - 1, dir.join(LOSSES_DIR));
            let how = match note.kind {
                LossKind::Missing => "were missing on the disk",
                LossKind::Truncated => "were truncated to match the leader, and are kept",
            };
            format!(
                "The offsets {first} to {last} of {log} {how} ({}).",
                folder.display()
            )
        });
        let mut what: Vec<String> = named.collect();
        if let more @ 1.. = fault.losses.len() - what.len() {
            what.push(format!("There are {more} more such losses."));
        }
        found.add(Problem::RecordsLost, what.join(" "));
    }
}

fn reused_offsets(snapshot: &MetricsSnapshot) -> String {
    let topics = &snapshot.topics_with_reused_offsets;
    let mut what = format!(
        "New records may have the offsets of lost ones, so running consumers may have skipped records in {} topics",
        topics.len()
    );
    if !snapshot.lacks_names {
        let named: Vec<&str> = topics.iter().take(LOSSES_MAX).map(|topic| &**topic).collect();
        what = format!("{what}: {}", named.join(", "));
        if topics.len() > named.len() {
            what.push_str(" and others");
        }
    }
    what + "."
}

/// A sentence that names the brokers which the leaderless partitions wait for. It is appended to the problem's
/// description.
pub(crate) fn awaited_brokers(snapshot: &MetricsSnapshot) -> String {
    let ids: Vec<String> = snapshot.awaited.iter().map(ToString::to_string).collect();
    match ids.len() {
        0 => String::new(),
        1 => format!(
            " They wait for broker {}, which may have records that no other has.",
            ids[0]
        ),
        _ => format!(
            " They wait for the brokers {}, which may have records that no other has.",
            ids.join(", ")
        ),
    }
}
