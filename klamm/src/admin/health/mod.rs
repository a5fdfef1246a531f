//! The one judge of health: finds the problems of this node. `/health`, the metric `klamm_problem` and the commands show its findings.
//!
//! Names, severities, thresholds and advice come from the table in `klamm_monitoring::health`.

pub(crate) mod cluster;
#[cfg(feature = "connect")]
pub(crate) mod connectors;
pub(crate) mod failures;
pub(crate) mod identity_providers;
pub(crate) mod node_signature;
#[cfg(feature = "sql")]
pub(crate) mod queries;
pub(crate) mod readiness;
pub(crate) mod replicas;
pub(crate) mod settings;
pub(crate) mod slow_writes;
pub(crate) mod state_memory;
pub(crate) mod unapplied_secrets;
pub(crate) mod voters;

use klamm_monitoring::health::{Findings, Problem, SILENCES, Silence};
use std::sync::Arc;

use klamm_broker::control_plane::metrics::{DirState, MetricsSnapshot, TopicMetrics};
use klamm_broker::server::BrokerMetrics;
use klamm_consensus::{ConfigResource, MetadataImage};
use klamm_http::{WorkKind, WorkStatus};
use klamm_support::memory;
use klamm_support::memory::MemoryPressure;

use self::replicas::FragileTopics;
use self::settings::SettingsDifference;
use self::slow_writes::SlowWrites;
use super::lag::causes::GroupCauses;
use super::metrics::process::Process;

/// What a node knows beyond the broker's figures of this moment.
#[derive(Default)]
pub(crate) struct Observations {
    pub silences: Vec<Silence>,
    pub lag_causes: Arc<GroupCauses>,
    pub fragile_topics: FragileTopics,
    pub slow_writes: Option<SlowWrites>,
    pub settings: Option<SettingsDifference>,
}

/// The silences that have not ended.
pub(crate) fn silences(image: &MetadataImage, now_ms: i64) -> Vec<Silence> {
    let setting = image
        .configs(&ConfigResource::Broker(None))
        .and_then(|all| all.get(SILENCES));
    let all = setting.into_iter().flat_map(|setting| Silence::all_in(setting));
    all.filter(|silence| silence.until_ms > now_ms).collect()
}

/// The findings of a node, the most important first. The losses of the parts are not among them, as those are sums over all nodes.
pub(crate) fn of_node(figures: &BrokerMetrics, work: &[WorkStatus], observed: &Observations) -> Findings {
    let mut findings = Findings::default();
    let found = &mut findings;
    let snapshot = &figures.snapshot;
    if !snapshot.is_registered && snapshot.is_only_controller {
        found
            .add(Problem::NotRegistered, "The controller has not found its cluster yet.")
            .advise("More than half of the controllers have to run and reach each other by controller.quorum.voters.");
    } else if !snapshot.is_registered {
        found.add(
            Problem::NotRegistered,
            "The broker is not registered with its cluster yet, so that no client is let in.",
        );
    }
    check_disks(snapshot, found);
    failures::report_problems(snapshot, found);
    slow_writes::report_problems(observed.slow_writes.as_ref(), found);
    check_backup(snapshot, found);
    check_tier(snapshot, found);
    check_cluster(snapshot, found);
    voters::report_problems(snapshot, found);
    check_connections(figures, found);
    check_transactions(figures, found);
    super::lag::problems::report_problems(figures, &observed.lag_causes, found);
    super::queues::report_problems(snapshot, found);
    check_process(Some(figures), work, figures.now_ms, found);
    #[cfg(feature = "tables")]
    super::tables::problems(!snapshot.lacks_names, figures.now_ms, found);
    (observed.fragile_topics).report_problems(&observed.silences, !snapshot.lacks_names, found);
    check_racks(snapshot, found);
    settings::report_problems(observed.settings.as_ref(), found);
    unapplied_secrets::report_problems(snapshot.lacks_names, found);
    for risk in snapshot
        .image()
        .map(klamm_consensus::state_topics::at_risk)
        .unwrap_or_default()
    {
        found.add(
            Problem::StateTopicAtRisk,
            format!("The topic {risk}, so its state may be lost."),
        );
    }
    if snapshot.lacks_names {
        found.add(
            Problem::NamesHidden,
            "Slow groups, failed connectors and failed queries are not reported: this visitor has no right to their names.",
        );
    }
    findings
}

/// The checks that also apply to a part that runs without a broker, and so without its figures.
pub(crate) fn check_process(
    figures: Option<&BrokerMetrics>,
    work: &[WorkStatus],
    now_ms: i64,
    found: &mut Findings,
) {
    check_descriptors(found);
    if memory::pressure() >= MemoryPressure::High {
        found.add(
            Problem::MemoryShort,
            "The process is close to its memory limit: SQL, Connect, tables and the proxy slow down or stop.",
        );
    }
    if let Some(figures) = figures {
        state_memory::report_problems(&figures.snapshot, found);
    }
    let with_names = figures.is_none_or(|figures| !figures.snapshot.lacks_names);
    super::keys::report_problems(figures, with_names, now_ms, found);
    identity_providers::report_problems(&klamm_support::oauth::failures(now_ms), with_names, found);
    check_work(work, found);
    #[cfg(feature = "connect")]
    connectors::problems(work, found);
    #[cfg(feature = "sql")]
    queries::problems(work, found);
}

fn check_disks(snapshot: &MetricsSnapshot, found: &mut Findings) {
    for dir in &snapshot.dirs {
        let path = dir.path.display();
        match dir.state {
            DirState::Failed => {
                found.add_about(
                    Problem::LogDirFailed,
                    &path,
                    format!(
                        "The log directory {path} failed: its {} partitions are offline.",
                        dir.partitions
                    ),
                );
            }
            DirState::Full => {
                found.add_about(
                    Problem::LogDirFull,
                    &path,
                    format!("The log directory {path} has no room: producers are refused there."),
                );
            }
            DirState::Good => {
                if let Some((size, free)) = dir.space
                    && free < size / 100 * Problem::LogDirNearlyFull.limit_percent()
                {
                    found.add_about(
                        Problem::LogDirNearlyFull,
                        &path,
                        format!("The disk of {path} has {} MiB left.", free >> 20),
                    );
                }
            }
        }
    }
    let failed_dirs = snapshot.dirs.iter().filter(|dir| dir.state == DirState::Failed);
    let with_their_dir: usize = failed_dirs.map(|dir| dir.partitions).sum();
    let out: usize = snapshot.topics.iter().map(|topic| topic.out_of_service).sum();
    if out > with_their_dir {
        found.add(
            Problem::PartitionsOutOfService,
            format!(
                "{} partitions are offline, though their disk works.",
                out - with_their_dir
            ),
        );
    }
    for strays in &snapshot.strays {
        found.add_about(
            Problem::StrayLogs,
            strays.path.display(),
            format!(
                "{} folders in {} are no longer assigned to this broker, and take {} MiB.",
                strays.logs,
                strays.path.display(),
                strays.bytes.div_ceil(1 << 20)
            ),
        );
    }
    if snapshot.clock_ahead_ms > 0 {
        found.add(Problem::ClockAhead, format!(
                "The clock is {} seconds ahead of its earlier readings or of the controller's. Retention goes by the earlier time.",
                snapshot.clock_ahead_ms / 1000
            ));
    }
    if snapshot.damage.damaged > 0 {
        found.add(
            Problem::LogDamaged,
            format!("{} logs are damaged.", snapshot.damage.damaged),
        );
    }
}

fn check_backup(snapshot: &MetricsSnapshot, found: &mut Findings) {
    let Some(backup) = &snapshot.backup else { return };
    if let Some(failure) = &backup.failure {
        let reason = if snapshot.lacks_names {
            "the log says why"
        } else {
            failure
        };
        found.add(
            Problem::BackupFailing,
            format!("The latest backups have failed: {reason}."),
        );
    }
    if let Some(fault) = &backup.problem {
        let fault = if snapshot.lacks_names {
            "the log says what"
        } else {
            fault
        };
        found.add(
            Problem::BackupFailing,
            format!("Backups are made, but something is wrong: {fault}."),
        );
    }
    if backup.lag_ms
        > backup
            .interval_ms
            .saturating_add(Problem::BackupBehind.limit_ms().unsigned_abs())
    {
        found.add(
            Problem::BackupBehind,
            format!("The backup is {} minutes behind.", backup.lag_ms / 60_000),
        );
    }
}

fn check_tier(snapshot: &MetricsSnapshot, found: &mut Findings) {
    let Some(tier) = &snapshot.tier else { return };
    if let Some(failure) = &tier.failure {
        let reason = if snapshot.lacks_names {
            "the log says why"
        } else {
            failure
        };
        if snapshot.bucket_has_other_owner {
            found
                .add(Problem::TierFailing, format!("This cluster may not write to the bucket: {reason}."))
                .advise("Segments stay on the disk meanwhile. Records in the bucket stay readable until its owner deletes them.");
        } else {
            found.add(
                Problem::TierFailing,
                format!("The latest call to the bucket has failed: {reason}."),
            );
        }
    }
    if tier.lag_ms > Problem::TierBehind.limit_ms().unsigned_abs() {
        found.add(
            Problem::TierBehind,
            format!(
                "A segment has waited {} minutes for its upload, and {} MiB wait in all: the disks fill up.",
                tier.lag_ms / 60_000,
                tier.lag_bytes >> 20
            ),
        );
    }
}

fn check_cluster(snapshot: &MetricsSnapshot, found: &mut Findings) {
    if snapshot.is_registered && !snapshot.has_controller {
        found.add(
            Problem::NoController,
            "No controller is known: no topic can be changed, and no partition gets another leader."
                .to_owned(),
        );
    }
    if snapshot.active_brokers < snapshot.brokers {
        found.add(
            Problem::BrokerGone,
            format!(
                "{} of {} brokers take part.",
                snapshot.active_brokers, snapshot.brokers
            ),
        );
    }
    let sum = |of: fn(&TopicMetrics) -> usize| snapshot.topics.iter().map(of).sum::<usize>();
    let leaderless = snapshot.leaderless;
    if leaderless > 0 {
        found.add(
            Problem::PartitionsWithoutLeader,
            format!(
                "{leaderless} partitions have no leader: they can be neither read nor written.{}",
                failures::awaited_brokers(snapshot)
            ),
        );
    }
    for (id, delay_ms) in &snapshot.follower_delays_ms {
        if *delay_ms > Problem::FollowerStalls.limit_ms().unsigned_abs() {
            let what = format!(
                "The follower on broker {id} is in the ISR, but has not caught up for {} seconds: producers with acks=all and consumers wait for it.",
                delay_ms / 1_000
            );
            found.add_about(Problem::FollowerStalls, id, what);
        }
    }
    let under_min_isr = sum(|topic| topic.under_min_isr);
    if under_min_isr > 0 {
        found.add(
            Problem::UnderMinIsr,
            format!(
                "{under_min_isr} partitions refuse producers with acks=all: too few replicas are in sync."
            ),
        );
    }
    let under_replicated = sum(|topic| topic.under_replicated);
    if under_replicated > 0 {
        found.add(
            Problem::UnderReplicated,
            format!(
                "{under_replicated} partitions that this broker leads have a replica that is not in sync."
            ),
        );
    }
}

fn check_racks(snapshot: &MetricsSnapshot, found: &mut Findings) {
    let count = snapshot.lacking_rack;
    if count == 0 {
        return;
    }
    let named = match &snapshot.lacking_rack_names[..] {
        [] => String::new(),
        names if names.len() == count => format!(": {}", names.join(", ")),
        names => format!(": {} and others", names.join(", ")),
    };
    found.add(
        Problem::RackMissing,
        format!("{count} partitions have several replicas in one rack, and none in another{named}."),
    );
}

fn check_connections(figures: &BrokerMetrics, found: &mut Findings) {
    // The broker keeps descriptors for its logs, so it refuses clients long before the process has none left.
    let (left, most) = figures.places;
    let taken = most - left;
    if taken as u64 * 100 > most as u64 * Problem::FewConnectionsLeft.limit_percent() {
        found.add(
            Problem::FewConnectionsLeft,
            format!(
                "{taken} of {most} possible connections are open: the broker refuses clients beyond that."
            ),
        );
    }
}

fn check_descriptors(found: &mut Findings) {
    let process = Process::read();
    if let (Some(open), Some(most)) = (process.open_files, process.open_files_max)
        && open * 100 > most * Problem::FewDescriptors.limit_percent()
    {
        found.add(
            Problem::FewDescriptors,
            format!("{open} of {most} descriptors are in use: soon no client can connect."),
        );
    }
}

fn check_transactions(figures: &BrokerMetrics, found: &mut Findings) {
    let snapshot = &figures.snapshot;
    // The coordinator aborts a transaction after the producer's timeout, and checks for that every few seconds.
    let hangs = |since_ms: i64| {
        figures.now_ms - since_ms > figures.transaction_ms_max + Problem::TransactionStuck.limit_ms()
    };
    if let Some(began_ms) = snapshot.oldest_transaction_ms()
        && hangs(began_ms)
    {
        let minutes = (figures.now_ms - began_ms) / 60_000;
        let held = snapshot.held_back.as_ref().filter(|held| hangs(held.since_ms));
        let what = match held.map(|held| format!("{}-{}", held.topic, held.partition)) {
            Some(partition) => format!(
                "A transaction holds back {partition} for {minutes} minutes: consumers of committed records wait for it."
            ),
            None => format!(
                "A transaction is open for {minutes} minutes: consumers of committed records wait for it."
            ),
        };
        found.add(Problem::TransactionStuck, what);
    }
}

fn check_work(work: &[WorkStatus], found: &mut Findings) {
    for WorkStatus { kind, name, .. } in work.iter().filter(|one| one.has_failed) {
        match kind {
            WorkKind::Connector => {
                found.add_about(
                    Problem::ConnectorFailed,
                    name,
                    format!("The connector {name} or one of its tasks has failed."),
                );
            }
            #[cfg(feature = "sql")]
            WorkKind::Query if let Some(what) = klamm_sql::copy_problem(name) => {
                let finding = found.add_about(Problem::QueryFailed, name, what);
                finding.advise("See docs/use/sql.md#how-long-rows-stay.");
            }
            WorkKind::Query => {
                found.add_about(
                    Problem::QueryFailed,
                    name,
                    format!("The query {name} has failed: its results are not up to date."),
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use klamm_broker::control_plane::metrics::{GroupLag, GroupMetrics, HeldBackPartition, LogDirMetrics};

    use klamm_monitoring::health::Finding;

    use super::*;

    const NOW_MS: i64 = 1_700_000_000_000;

    fn healthy() -> BrokerMetrics {
        let mut figures = BrokerMetrics {
            now_ms: NOW_MS,
            transaction_ms_max: 900_000,
            ..BrokerMetrics::default()
        };
        figures.snapshot.is_registered = true;
        figures.snapshot.has_controller = true;
        figures
    }

    fn dir(state: DirState, free: u64) -> LogDirMetrics {
        LogDirMetrics {
            path: "/data".into(),
            state,
            partitions: 1,
            space: Some((100 << 30, free)),
        }
    }

    fn group(members: usize, late_ms: i64) -> GroupMetrics {
        let lag = GroupLag {
            topic: "t".into(),
            records: 3,
            oldest_ms: Some(NOW_MS - late_ms),
        };
        GroupMetrics {
            id: "g".into(),
            state: "Stable",
            kind: "classic",
            members,
            lags: vec![lag],
        }
    }

    fn problems(figures: &BrokerMetrics, work: &[WorkStatus]) -> Vec<Finding> {
        of_node(figures, work, &Observations::default()).0
    }

    fn names(figures: &BrokerMetrics) -> Vec<String> {
        problems(figures, &[])
            .into_iter()
            .map(|finding| finding.name)
            .collect()
    }

    #[test]
    fn a_cluster_that_does_not_own_its_bucket_is_not_told_that_reads_fail() {
        let mut figures = healthy();
        for (failure, can_read) in [
            (klamm_storage::tier::not_owner_message("id"), true),
            ("it is down".to_owned(), false),
        ] {
            figures.snapshot.tier.get_or_insert_default().failure = Some(failure);
            figures.snapshot.bucket_has_other_owner = can_read;
            let problem = problems(&figures, &[]).remove(0);
            assert_eq!(
                problem.advice.contains("cannot be read"),
                !can_read,
                "{problem:?}"
            );
        }
    }

    #[test]
    fn the_problems_of_a_node_are_listed_with_the_most_important_first() {
        let mut figures = healthy();
        assert_eq!(names(&figures), [""; 0]);
        figures.snapshot.is_registered = false;
        let states = [
            (DirState::Failed, 0),
            (DirState::Full, 0),
            (DirState::Good, 1 << 30),
        ];
        figures.snapshot.dirs = states.map(|(state, free)| dir(state, free)).into();
        figures.snapshot.transactions.oldest_ms = Some(NOW_MS - 961_000);
        figures.snapshot.groups = vec![group(1, 360_000)];
        let mut keys = klamm_security::tls::KeyStatus::unusable("SSL", "it is damaged".to_owned());
        keys.ends_ms = Some(NOW_MS + 86_400_000);
        keys.lifetime_ms = 90 * 86_400_000;
        keys.authority_ends_ms = Some(NOW_MS - 1);
        figures.snapshot.keys = vec![keys];
        figures.snapshot.damage.damaged = 1;
        figures.snapshot.clock_ahead_ms = 120_000;
        let found = names(&figures);
        let expected = [
            "KlammNotRegistered",
            "KlammLogDirFailed",
            "KlammLogDirFull",
            "KlammLogDirNearlyFull",
            "KlammClockAhead",
            "KlammLogDamaged",
            "KlammTransactionStuck",
            "KlammConsumersBehind",
            "KlammCertificateEnds",
            "KlammCertificateRefused",
            "KlammAuthorityEnds",
        ];
        assert_eq!(found, expected);
    }

    #[test]
    fn state_is_reported_well_before_its_share_of_the_memory_is_full() {
        use klamm_broker::control_plane::metrics::StateUsage;
        let mut figures = healthy();
        figures.snapshot.state_usage = vec![
            StateUsage::new("groups", 70, Some(100)),
            StateUsage::new("partitions", 1 << 40, None),
        ];
        assert_eq!(names(&figures), [""; 0]);
        figures.snapshot.state_usage[0].used_bytes = 80;
        figures.snapshot.forgets_recent_producers = true;
        figures.snapshot.forgets_recent_transactional_ids = true;
        let expected = [
            "KlammStateNearlyFull",
            "KlammTransactionalIdsForgotten",
            "KlammProducersForgotten",
        ];
        assert_eq!(names(&figures), expected);
    }

    #[test]
    fn the_problems_of_a_cluster_are_listed_with_the_most_important_first() {
        let mut figures = healthy();
        figures.snapshot.has_controller = false;
        (figures.snapshot.brokers, figures.snapshot.active_brokers) = (3, 2);
        figures.snapshot.leaderless = 1;
        figures.snapshot.follower_delays_ms = [(2, 4_000), (3, 40)]
            .map(|(id, ms)| (klamm_protocol::ids::BrokerId(id), ms))
            .into();
        figures.snapshot.lacking_rack = 2;
        figures.snapshot.lacking_rack_names = vec!["t-1".into()];
        figures.snapshot.topics = vec![TopicMetrics {
            under_min_isr: 1,
            under_replicated: 1,
            ..TopicMetrics::default()
        }];
        let expected = [
            "KlammNoController",
            "KlammBrokerGone",
            "KlammPartitionsWithoutLeader",
            "KlammFollowerStalls",
            "KlammUnderMinIsr",
            "KlammUnderReplicated",
            "KlammRackMissing",
        ];
        assert!(
            problems(&figures, &[])[6]
                .description
                .ends_with(": t-1 and others.")
        );
        assert_eq!(names(&figures), expected);
    }

    #[test]
    fn every_accident_says_what_it_has_hit() {
        use klamm_storage::log_dir::losses::{LossKind, LossNote};
        let mut figures = healthy();
        let snapshot = &mut figures.snapshot;
        snapshot.storage_health.stalled = vec!["/slow".into()];
        snapshot.storage_health.is_unreachable = true;
        snapshot.storage_health.refusing = (1, vec!["orders-1".to_owned()]);
        snapshot.stuck_replicas = [(klamm_protocol::ids::BrokerId(2), 5)].into();
        snapshot.topics_with_torn_transactions = 4;
        snapshot.topics_with_reused_offsets = vec!["orders".into()];
        snapshot.unsynced_age_ms = Some(90_000);
        let note = LossNote::new("/data/orders-2".as_ref(), LossKind::Missing, 5..10, NOW_MS);
        snapshot.storage_health.losses = vec![("/data".into(), note)];
        (snapshot.leaderless, snapshot.awaited) = (2, [klamm_protocol::ids::BrokerId(3)].into());
        let expected = [
            ("KlammLogDirStalled", "/slow"),
            ("KlammBrokerUnreachable", "follower"),
            ("KlammTruncationRefused", "orders-1"),
            ("KlammReplicasNotCatchingUp", "broker 2"),
            ("KlammSyncsBehind", "90 seconds"),
            ("KlammTransactionsMayBeTorn", "4 topics"),
            ("KlammConsumersMayHaveSkipped", "orders"),
            ("KlammRecordsLost", "offsets 5 to 9 of orders-2"),
            ("KlammPartitionsWithoutLeader", "broker 3"),
        ];
        assert_eq!(names(&figures), expected.map(|(name, _)| name));
        for (problem, (_, named)) in problems(&figures, &[]).iter().zip(expected) {
            assert!(problem.description.contains(named), "{problem:?}");
        }
        figures.snapshot.forget_names();
        assert!(
            problems(&figures, &[])
                .iter()
                .all(|problem| !problem.description.contains("orders"))
        );
    }

    #[test]
    fn refused_clients_and_failed_work_are_problems() {
        let mut figures = healthy();
        figures.places = (9, 100);
        let work = [
            (WorkKind::Connector, true),
            (WorkKind::Query, false),
            (WorkKind::Query, true),
        ];
        let work = work.map(|(kind, has_failed)| WorkStatus {
            kind,
            name: "w".into(),
            running: 0,
            has_failed,
        });
        let found: Vec<_> = problems(&figures, &work)
            .into_iter()
            .map(|problem| problem.name)
            .collect();
        assert_eq!(
            found,
            [
                "KlammFewConnectionsLeft",
                "KlammConnectorFailed",
                "KlammQueryFailed"
            ]
        );
    }

    #[test]
    fn no_problem_has_a_name_that_the_snapshot_hides() {
        let mut figures = healthy();
        figures.snapshot.groups = vec![group(1, 360_000)];
        figures.snapshot.held_back = Some(HeldBackPartition {
            topic: "hidden".into(),
            partition: 0,
            since_ms: NOW_MS - 961_000,
        });
        figures.snapshot.forget_names();
        assert_eq!(names(&figures), ["KlammTransactionStuck", "KlammNamesHidden"]);
        assert!(!problems(&figures, &[])[0].description.contains("hidden"));
    }

    #[test]
    fn each_group_that_is_behind_has_a_finding_and_the_worst_comes_first() {
        let mut figures = healthy();
        figures.snapshot.groups = vec![group(1, 360_000), group(1, 900_000), group(1, 10)];
        let found = problems(&figures, &[]);
        assert_eq!(names(&figures), ["KlammConsumersBehind"; 2]);
        assert!(found[0].description.contains("15 minutes"), "{found:?}");
    }

    #[test]
    fn backups_that_fail_are_a_problem_long_before_they_are_late() {
        let mut figures = healthy();
        figures.snapshot.backup.get_or_insert_default().failure = Some("the store is down".to_owned());
        assert_eq!(names(&figures), ["KlammBackupFailing"]);
        assert!(
            problems(&figures, &[])[0]
                .description
                .contains("the store is down")
        );
    }

    #[test]
    fn a_certificate_is_due_by_its_lifetime() {
        const DAY_MS: i64 = 86_400_000;
        for (lifetime_days, left_days, is_due) in [
            (7, 7, false),
            (7, 2, false),
            (7, 1, true),
            (365, 15, false),
            (365, 13, true),
        ] {
            let mut figures = healthy();
            figures.snapshot.keys = vec![klamm_security::tls::KeyStatus {
                ends_ms: Some(NOW_MS + left_days * DAY_MS),
                lifetime_ms: lifetime_days * DAY_MS,
                authority_ends_ms: Some(NOW_MS + left_days * DAY_MS),
                authority_lifetime_ms: lifetime_days * DAY_MS,
                ..Default::default()
            }];
            assert_eq!(
                names(&figures).len(),
                2 * usize::from(is_due),
                "{left_days} of {lifetime_days} days"
            );
        }
    }

    #[test]
    fn a_group_without_members_is_only_a_note() {
        let mut figures = healthy();
        figures.snapshot.groups = vec![group(0, 360_000)];
        assert_eq!(names(&figures), ["KlammConsumersStopped"]);
        assert!(!problems(&figures, &[])[0].fails_checks());
    }
}
