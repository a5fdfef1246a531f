//! Reports the problems that remain after a failure of a disk, a log or the network.

use klamm_broker::control_plane::metrics::MetricsSnapshot;
use klamm_storage::log_dir::losses::{LOSSES_DIR, LossKind};

/// How many losses, or topics with reused offsets, are named.
const LOSSES_MAX: usize = 10;
/// The age of an unsynced record beyond which the background syncs count as behind.
const UNSYNCED_MS_MAX: u64 = 60_000;

/// Passes each problem's name, description and advice to `report`.
pub(crate) fn report_problems(
    snapshot: &MetricsSnapshot,
    report: &mut dyn FnMut(&'static str, String, &'static str),
) {
    let fault = &snapshot.storage_health;
    for dir in &fault.stalled {
        report(
            "KlammLogDirStalled",
            format!(
                "The disk of {} hangs: it finishes no write or sync.",
                dir.display()
            ),
            "Its partitions have gone to other brokers where enough replicas are in sync. Look at the volume and at dmesg; \
             the broker rejoins by itself when the disk works again.",
        );
    }
    if fault.is_unreachable {
        report(
            "KlammBrokerUnreachable",
            "No follower could fetch from this broker, so it has handed its partitions over to them."
                .to_owned(),
            "Check the firewall before its inter-broker listener, and advertised.listeners. This ends with the first fetch \
             after it leads again.",
        );
    }
    if let (count @ 1.., names) = &fault.refusing {
        let named = if names.is_empty() {
            String::new()
        } else {
            format!(": {}", names.join(", "))
        };
        report(
            "KlammTruncationRefused",
            format!(
                "{count} replicas on this broker have committed records that their leaders lack, and stay out of the ISR{named}."
            ),
            "If this lasts, the leader has committed other records in their place. To follow it, run `klamm config set --topic \
             NAME unclean.leader.election.enable=true`: this replica then keeps its own in klamm-lost for a week, where \
             `klamm lost` reads them.",
        );
    }
    if !snapshot.stuck_replicas.is_empty() {
        let count: usize = snapshot.stuck_replicas.values().sum();
        let leaders: Vec<String> = snapshot
            .stuck_replicas
            .keys()
            .map(|id| format!("broker {id}"))
            .collect();
        report(
            "KlammReplicasNotCatchingUp",
            format!(
                "{count} replicas on this broker are out of sync, and do not get closer to their leaders on {}.",
                leaders.join(", ")
            ),
            "Compare the producers' rate with the network to those brokers, this broker's disks, and the replication throttles.",
        );
    }
    if let Some(age_ms) = snapshot
        .unsynced_age_ms
        .filter(|age_ms| *age_ms > UNSYNCED_MS_MAX)
    {
        report(
            "KlammSyncsBehind",
            format!(
                "Records have waited for their background sync for {} seconds.",
                age_ms / 1_000
            ),
            "Look at the volume and at dmesg. It may be too slow for so many busy partitions. If it has time to spare, set a higher klamm.sync.rate.",
        );
    }
    if let count @ 1.. = snapshot.topics_with_torn_transactions {
        report(
            "KlammTransactionsMayBeTorn",
            format!(
                "All replicas may have lost unsynced records, so the last transactions before that may be torn in {count} topics."
            ),
            "The broker's log names the topics. Check their last transactions, and set flush.messages=1 where they must stay \
             whole. This ends after a day, or with a restart.",
        );
    }
    if !snapshot.topics_with_reused_offsets.is_empty() {
        report(
            "KlammConsumersMayHaveSkipped",
            reused_offsets(snapshot),
            "A consumer that kept running and checks no leader epochs is affected. Reset its group to the time of the outage, \
             with `klamm group reset-offsets`. The broker's log names all topics. This ends after a day, or with a restart.",
        );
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
        report(
            "KlammRecordsLost",
            what.join(" "),
            "`klamm lost --dir LOG_DIR` brings kept records back as a topic; others need a backup. Remove the loss's folder \
             in klamm-lost to end this problem; it expires after a week.",
        );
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
