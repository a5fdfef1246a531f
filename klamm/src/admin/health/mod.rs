//! Finds problems of this broker, for `/health`, and for `klamm doctor`, which prints them.
//!
//! Alert rules (`packaging/prometheus/alerts.yml`) have the same names and limits.

pub(crate) mod cluster;
#[cfg(feature = "connect")]
pub(crate) mod connectors;
pub(crate) mod failures;
pub(crate) mod identity_providers;
pub(crate) mod node_signature;
#[cfg(feature = "sql")]
pub(crate) mod queries;
pub(crate) mod readiness;
pub(crate) mod state_memory;
pub(crate) mod unapplied_secrets;
pub(crate) mod voters;

use std::collections::BTreeMap;

use klamm_broker::control_plane::metrics::{DirState, MetricsSnapshot, TopicMetrics};
use klamm_broker::server::BrokerMetrics;
use klamm_http::{WorkKind, WorkStatus};
use klamm_support::memory;
use klamm_support::memory::MemoryPressure;

use super::lag::limit::{LAG_MS_MAX, groups_behind};
use super::metrics::process::Process;

/// A problem that an operator should know of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    /// Its name, which is also that of its alert.
    pub name: &'static str,
    /// A description of the problem.
    pub what: String,
    /// The recommended action.
    pub advice: &'static str,
    /// Whether it prevents all clients from using this broker.
    pub keeps_clients_out: bool,
}

/// A problem is reported when less than this share of a file system is free.
const FREE_PERCENT_MIN: u64 = 5;

/// A problem is reported when more than this share of the descriptors, or of the possible connections, is in use.
const FILES_PERCENT_MAX: u64 = 90;

/// The coordinator aborts a transaction after the producer's timeout, and checks for that every few seconds.
/// A transaction counts as hanging once it is open this much longer than the longest timeout.
const TRANSACTION_GRACE_MS: i64 = 60_000;

/// How long a segment may wait for its upload.
const UPLOAD_MS_MAX: u64 = 15 * 60_000;

/// How many problems of one name are listed. A further entry counts the rest.
const LISTED_MAX: usize = 20;

/// How many topics with one replica are named.
const TOPICS_MAX: usize = 10;

/// Receives a problem: its name, description and advice.
type ReportProblem<'a> = &'a mut dyn FnMut(&'static str, String, &'static str);

/// All problems, the most important first.
pub(crate) fn problems(figures: &BrokerMetrics, work: &[WorkStatus]) -> Vec<Problem> {
    let mut found = Vec::new();
    let mut report = |name, what, advice| {
        found.push(Problem {
            name,
            what,
            advice,
            keeps_clients_out: name == "KlammNotRegistered",
        });
    };
    let snapshot = &figures.snapshot;
    if !snapshot.is_registered {
        let (what, advice) = match snapshot.is_only_controller {
            true => (
                "The controller has not found its cluster yet.",
                "More than half of the controllers have to run and reach each other by controller.quorum.voters.",
            ),
            false => (
                "The broker is not registered with its cluster yet, so that no client is let in.",
                "This takes moments after a start, but a new cluster waits for all of its voters. The log says which node is missing, or what the controller answers.",
            ),
        };
        report("KlammNotRegistered", what.to_owned(), advice);
    }
    check_disks(snapshot, &mut report);
    failures::report_problems(snapshot, &mut report);
    check_tier(snapshot, &mut report);
    check_cluster(snapshot, &mut report);
    voters::report_problems(snapshot, &mut report);
    check_connections(figures, &mut report);
    if memory::pressure() >= MemoryPressure::High {
        report(
            "KlammMemoryShort",
            "The process is close to its memory limit: SQL, Connect, tables and the proxy slow down or stop."
                .to_owned(),
            "Raise the container's memory limit and klamm.memory.bytes, or run fewer queries, connectors and tables.",
        );
    }
    state_memory::report_problems(snapshot, &mut report);
    check_clients(figures, &mut report);
    super::keys::report_problems(figures, &mut report);
    super::queues::report_problems(snapshot, &mut report);
    let providers = klamm_support::oauth::failures(figures.now_ms);
    identity_providers::report_problems(&providers, !snapshot.lacks_names, &mut report);
    check_work(work, &mut report);
    #[cfg(feature = "connect")]
    connectors::problems(work, &mut report);
    #[cfg(feature = "sql")]
    queries::problems(work, &mut report);
    #[cfg(feature = "tables")]
    super::tables::problems(!snapshot.lacks_names, figures.now_ms, &mut report);
    check_replicas(snapshot, &mut report);
    check_racks(snapshot, &mut report);
    unapplied_secrets::report_problems(snapshot.lacks_names, &mut report);
    for risk in snapshot
        .image()
        .map(klamm_consensus::state_topics::at_risk)
        .unwrap_or_default()
    {
        report(
            "KlammStateTopicAtRisk",
            format!("The topic {risk}, so its state may be lost."),
            "For a mirror, change the settings at its source. Otherwise save the connectors, delete the topic, and create them again.",
        );
    }
    if snapshot.lacks_names {
        report(
            "KlammNamesHidden",
            "Slow groups, failed connectors and failed queries are not reported: this visitor has no right to their names.".to_owned(),
            "Log in as one of klamm.metrics.users, or as a user who may describe the cluster.",
        );
    }
    shorten(found)
}

/// Replaces the problems of a name beyond [`LISTED_MAX`] with one that counts them.
fn shorten(mut problems: Vec<Problem>) -> Vec<Problem> {
    let mut totals: BTreeMap<&str, usize> = BTreeMap::new();
    for problem in &problems {
        *totals.entry(problem.name).or_default() += 1;
    }
    let mut seen: BTreeMap<&str, usize> = BTreeMap::new();
    problems.retain_mut(|problem| {
        let listed = seen.entry(problem.name).or_default();
        let left_out = totals[problem.name].saturating_sub(LISTED_MAX);
        if *listed == LISTED_MAX && left_out > 1 {
            problem.what = format!("{left_out} more problems of this kind are not listed.");
        }
        *listed += 1;
        *listed <= LISTED_MAX + 1
    });
    problems
}

fn check_disks(snapshot: &MetricsSnapshot, report: ReportProblem<'_>) {
    for dir in &snapshot.dirs {
        let path = dir.path.display();
        match dir.state {
            DirState::Failed => report(
                "KlammLogDirFailed",
                format!(
                    "The log directory {path} failed: its {} partitions are offline.",
                    dir.partitions
                ),
                "The log has the reason. Replace the disk and start the broker again.",
            ),
            DirState::Full => report(
                "KlammLogDirFull",
                format!("The log directory {path} has no room: producers are refused there."),
                "Delete topics, shorten their retention.ms, or enlarge the disk. It goes on by itself once there is room.",
            ),
            DirState::Good => {
                if let Some((size, free)) = dir.space
                    && free < size / 100 * FREE_PERCENT_MIN
                {
                    report(
                        "KlammLogDirNearlyFull",
                        format!("The disk of {path} has {} MiB left.", free >> 20),
                        "Delete topics, shorten their retention.ms, or enlarge the disk.",
                    );
                }
            }
        }
    }
    let failed_dirs = snapshot.dirs.iter().filter(|dir| dir.state == DirState::Failed);
    let with_their_dir: usize = failed_dirs.map(|dir| dir.partitions).sum();
    let out: usize = snapshot.topics.iter().map(|topic| topic.out_of_service).sum();
    if out > with_their_dir {
        report(
            "KlammPartitionsOutOfService",
            format!(
                "{} partitions are offline, though their disk works.",
                out - with_their_dir
            ),
            "Their disk is not mounted, their logs are damaged, or the broker had no room or no permission to open them. The log has the reason.",
        );
    }
    for strays in &snapshot.strays {
        report(
            "KlammStrayLogs",
            format!(
                "{} folders in {} are no longer assigned to this broker, and take {} MiB.",
                strays.logs,
                strays.path.display(),
                strays.bytes.div_ceil(1 << 20)
            ),
            "Their names end in -stray. Delete them once you have checked that their topics lack no records. The broker may keep running.",
        );
    }
    if snapshot.clock_ahead_ms > 0 {
        report(
            "KlammClockAhead",
            format!(
                "The clock is {} seconds ahead of its earlier readings or of the controller's. Retention goes by the earlier time.",
                snapshot.clock_ahead_ms / 1000
            ),
            "Synchronize the clocks of all nodes. If this one is right, as after the machine has slept, and the controller's agrees, this ends within an hour.",
        );
    }
    if snapshot.damage.damaged > 0 {
        report(
            "KlammLogDamaged",
            format!("{} logs are damaged.", snapshot.damage.damaged),
            "They are repaired from other replicas, if those run. The log names each, and says if it needs a person.",
        );
    }
}

fn check_tier(snapshot: &MetricsSnapshot, report: ReportProblem<'_>) {
    if let Some(backup) = &snapshot.backup
        && backup.lag_ms > backup.interval_ms.saturating_add(UPLOAD_MS_MAX)
    {
        let cause = backup.problem.as_deref().filter(|_| !snapshot.lacks_names);
        let cause = cause.map(|cause| format!(", and {cause}")).unwrap_or_default();
        report(
            "KlammBackupBehind",
            format!("The backup is {} minutes behind{cause}.", backup.lag_ms / 60_000),
            "`klamm storage` says why. A backup needs the store and the controller.",
        );
    } else if let Some(fault) = snapshot
        .backup
        .as_ref()
        .and_then(|backup| backup.problem.as_deref())
    {
        let fault = if snapshot.lacks_names {
            "the log says what"
        } else {
            fault
        };
        report(
            "KlammBackupBehind",
            format!("Backups are made, but something is wrong: {fault}."),
            "`klamm storage` lists what the backup lacks, and when one was last found whole.",
        );
    }
    let Some(tier) = &snapshot.tier else { return };
    if let Some(failure) = &tier.failure {
        let reason = if snapshot.lacks_names {
            "the log says why"
        } else {
            failure
        };
        let (what, advice) = match snapshot.bucket_has_other_owner {
            true => (
                format!("This cluster may not write to the bucket: {reason}."),
                "Segments stay on the disk meanwhile. Records in the bucket stay readable until its owner deletes them.",
            ),
            false => (
                format!("The latest call to the bucket has failed: {reason}."),
                "Segments stay on the disk meanwhile, and records that are only in the bucket cannot be read. `klamm doctor` tries it.",
            ),
        };
        report("KlammTierFailing", what, advice);
    }
    if tier.lag_ms > UPLOAD_MS_MAX {
        report(
            "KlammTierBehind",
            format!(
                "A segment has waited {} minutes for its upload, and {} MiB wait in all: the disks fill up.",
                tier.lag_ms / 60_000,
                tier.lag_bytes >> 20
            ),
            "Look at the store, at remote.log.manager.copy.max.bytes.per.second, and for a transaction that stays open.",
        );
    }
}

fn check_cluster(snapshot: &MetricsSnapshot, report: ReportProblem<'_>) {
    if snapshot.is_registered && !snapshot.has_controller {
        report(
            "KlammNoController",
            "No controller is known: no topic can be changed, and no partition gets another leader."
                .to_owned(),
            "More than half of the controllers have to run and reach each other. Start those that are down, and check the network between them.",
        );
    }
    if snapshot.active_brokers < snapshot.brokers {
        report(
            "KlammBrokerGone",
            format!(
                "{} of {} brokers take part.",
                snapshot.active_brokers, snapshot.brokers
            ),
            "Start those that are missing; `klamm cluster` lists the active ones.",
        );
    }
    let sum = |of: fn(&TopicMetrics) -> usize| snapshot.topics.iter().map(of).sum::<usize>();
    let leaderless = snapshot.leaderless;
    if leaderless > 0 {
        report(
            "KlammPartitionsWithoutLeader",
            format!(
                "{leaderless} partitions have no leader: they can be neither read nor written.{}",
                failures::awaited_brokers(snapshot)
            ),
            "Start the brokers that are down, with their disks. If all run, their logs name the files that each lacks: see \
             docs/operate/accidents.md#a-partition-has-no-leader. To go on without what is missing, run `klamm cluster \
             elect`: it shows what each partition may lose, and elects the leaders with --execute.",
        );
    }
    let under_min_isr = sum(|topic| topic.under_min_isr);
    if under_min_isr > 0 {
        report(
            "KlammUnderMinIsr",
            format!(
                "{under_min_isr} partitions refuse producers with acks=all: too few replicas are in sync."
            ),
            "Start the brokers that hold the others, or lower min.insync.replicas.",
        );
    }
    let under_replicated = sum(|topic| topic.under_replicated);
    if under_replicated > 0 {
        report(
            "KlammUnderReplicated",
            format!(
                "{under_replicated} partitions that this broker leads have a replica that is not in sync."
            ),
            "Start the broker that is missing. If all run, look at the disk and the network of the one that lags: `klamm topic describe`.",
        );
    }
}

fn check_replicas(snapshot: &MetricsSnapshot, report: ReportProblem<'_>) {
    let topics = &snapshot.unreplicated;
    if topics.is_empty() {
        return;
    }
    let names: Vec<&str> = topics.iter().take(TOPICS_MAX).map(|name| &**name).collect();
    let named = match (snapshot.lacks_names, topics.len() > TOPICS_MAX) {
        (true, _) => String::new(),
        (false, false) => format!(": {}", names.join(", ")),
        (false, true) => format!(": {} and others", names.join(", ")),
    };
    report(
        "KlammSingleReplica",
        format!(
            "{} topics have partitions whose only replica is on this broker{named}.",
            topics.len()
        ),
        "They are offline while it is down, and lost with its disk. `klamm cluster balance --replication-factor 3` adds replicas.",
    );
}

fn check_racks(snapshot: &MetricsSnapshot, report: ReportProblem<'_>) {
    let count = snapshot.lacking_rack;
    if count == 0 {
        return;
    }
    let named = match &snapshot.lacking_rack_names[..] {
        [] => String::new(),
        names if names.len() == count => format!(": {}", names.join(", ")),
        names => format!(": {} and others", names.join(", ")),
    };
    report(
        "KlammRackMissing",
        format!("{count} partitions have several replicas in one rack, and none in another{named}."),
        "The loss of one rack takes several of their replicas. `klamm cluster balance --execute` spreads them over the racks.",
    );
}

fn check_connections(figures: &BrokerMetrics, report: ReportProblem<'_>) {
    // The broker keeps descriptors for its logs, so it refuses clients long before the process has none left.
    let (left, most) = figures.places;
    let taken = most - left;
    if taken as u64 * 100 > most as u64 * FILES_PERCENT_MAX {
        report(
            "KlammFewConnectionsLeft",
            format!(
                "{taken} of {most} possible connections are open: the broker refuses clients beyond that."
            ),
            "Raise the limit of open files (ulimit -n, LimitNOFILE), the memory limit or max.connections. `klamm top` shows the clients with their connections.",
        );
    }
    let process = Process::read();
    if let (Some(open), Some(most)) = (process.open_files, process.open_files_max)
        && open * 100 > most * FILES_PERCENT_MAX
    {
        report(
            "KlammFewDescriptors",
            format!("{open} of {most} descriptors are in use: soon no client can connect."),
            "Raise the limit of open files (ulimit -n, LimitNOFILE), or look for a client that does not close connections.",
        );
    }
}

fn check_clients(figures: &BrokerMetrics, report: ReportProblem<'_>) {
    let snapshot = &figures.snapshot;
    let hangs = |since_ms: i64| figures.now_ms - since_ms > figures.transaction_ms_max + TRANSACTION_GRACE_MS;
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
        report(
            "KlammTransactionStuck",
            what,
            "kafka-transactions.sh find-hanging names it, and abort ends it.",
        );
    }
    let lags = snapshot.groups.iter().filter(|group| group.members > 0);
    let lags = lags.flat_map(|group| group.lags.iter().map(move |lag| (group, lag)));
    let lags = lags.filter(|(_, lag)| !lag.topic.is_empty());
    let oldest = lags.filter_map(|(group, lag)| Some((lag.oldest_ms?, group, lag)));
    if let Some((written_ms, group, lag)) = oldest.min_by_key(|(written_ms, ..)| *written_ms)
        && figures.now_ms - written_ms > LAG_MS_MAX
    {
        let minutes = (figures.now_ms - written_ms) / 60_000;
        let details = snapshot.lag_details(group, lag);
        let bound = if details.unknown_partitions > 0 {
            "at least "
        } else {
            ""
        };
        let mut what = format!(
            "The group {} is {minutes} minutes and {bound}{} records behind in {}.",
            group.id, lag.records, lag.topic
        );
        if details.records_without_commit > 0 {
            what += &format!(
                " Partitions without a commit have {} of them.",
                details.records_without_commit
            );
        }
        if let undated @ 1.. = details.undated_partitions {
            what += &format!(" Partitions that were not read, and may be further behind: {undated}.");
        }
        let advice =
            "Look whether its consumers fail or are slow; more members help up to the number of partitions.";
        report("KlammConsumersBehind", what, advice);
        if let others @ 1.. = groups_behind(figures).saturating_sub(1) {
            let what =
                format!("Further groups of this coordinator that are over five minutes behind: {others}.");
            report("KlammConsumersBehind", what, advice);
        }
    }
}

fn check_work(work: &[WorkStatus], report: ReportProblem<'_>) {
    for WorkStatus { kind, name, .. } in work.iter().filter(|one| one.has_failed) {
        match kind {
            WorkKind::Connector => report(
                "KlammConnectorFailed",
                format!("The connector {name} or one of its tasks has failed."),
                "Its status in the console or in Connect's REST interface has the reason. Remove the cause, then restart it.",
            ),
            #[cfg(feature = "sql")]
            WorkKind::Query if let Some(what) = klamm_sql::copy_problem(name) => {
                report(
                    "KlammQueryFailed",
                    what,
                    "See docs/use/sql.md#how-long-rows-stay.",
                );
            }
            WorkKind::Query => report(
                "KlammQueryFailed",
                format!("The query {name} has failed: its results are not up to date."),
                "The log has the reason. Remove the cause; if the query does not go on by itself, PAUSE and RESUME it.",
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use klamm_broker::control_plane::metrics::{GroupLag, GroupMetrics, HeldBackPartition, LogDirMetrics};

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

    fn names(figures: &BrokerMetrics) -> Vec<&'static str> {
        problems(figures, &[])
            .iter()
            .map(|problem| problem.name)
            .collect()
    }

    fn has_alert(name: &str) -> bool {
        let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../packaging/prometheus/alerts.yml");
        let alerts = std::fs::read_to_string(path).unwrap();
        alerts.contains(&format!("- alert: {name}\n"))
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
    fn every_problem_has_an_alert_of_its_name() {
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
        figures.certificates = vec![("SSL".to_owned(), NOW_MS + 86_400_000)];
        let mut keys = klamm_security::tls::KeyStatus::unusable("SSL", "it is damaged".to_owned());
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
        for name in found.iter().chain(&[
            "KlammPartitionsOutOfService",
            "KlammMemoryShort",
            "KlammFewDescriptors",
            "KlammIdentityProviderDown",
            "KlammNamesHidden",
            "KlammStrayLogs",
            "KlammVoterGone",
        ]) {
            assert!(has_alert(name), "{name}");
        }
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
        assert!(expected.into_iter().all(has_alert));
    }

    #[test]
    fn every_problem_of_a_cluster_has_an_alert_of_its_name() {
        let mut figures = healthy();
        figures.snapshot.has_controller = false;
        (figures.snapshot.brokers, figures.snapshot.active_brokers) = (3, 2);
        figures.snapshot.leaderless = 1;
        figures.snapshot.unreplicated = vec!["t".into()];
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
            "KlammUnderMinIsr",
            "KlammUnderReplicated",
            "KlammSingleReplica",
            "KlammRackMissing",
        ];
        assert!(problems(&figures, &[])[6].what.ends_with(": t-1 and others."));
        assert_eq!(names(&figures), expected);
        expected
            .iter()
            .for_each(|name| assert!(has_alert(name), "{name}"));
    }

    #[test]
    fn every_accident_has_an_alert_of_its_name_and_says_what_it_has_hit() {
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
        for (problem, (name, named)) in problems(&figures, &[]).iter().zip(expected) {
            assert!(has_alert(name) && problem.what.contains(named), "{problem:?}");
        }
        figures.snapshot.forget_names();
        assert!(
            problems(&figures, &[])
                .iter()
                .all(|problem| !problem.what.contains("orders"))
        );
    }

    #[test]
    fn refused_clients_and_failed_work_have_alerts_of_their_names() {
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
            .iter()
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
        assert!(found.into_iter().all(has_alert));
    }

    #[test]
    fn only_a_broker_that_serves_no_client_keeps_clients_out() {
        let mut figures = healthy();
        figures.snapshot.dirs = vec![dir(DirState::Failed, 0)];
        assert!(
            problems(&figures, &[])
                .iter()
                .all(|problem| !problem.keeps_clients_out)
        );
        figures.snapshot.is_registered = false;
        assert!(
            problems(&figures, &[])
                .iter()
                .any(|problem| problem.keeps_clients_out)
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
        assert!(!problems(&figures, &[])[0].what.contains("hidden"));
    }

    #[test]
    fn the_groups_behind_the_worst_one_are_counted() {
        let mut figures = healthy();
        figures.snapshot.groups = vec![
            group(1, 360_000),
            group(1, 900_000),
            group(1, 400_000),
            group(1, 10),
        ];
        let found = problems(&figures, &[]);
        assert!(found[0].what.contains("15 minutes"), "{found:?}");
        assert!(found[1].what.ends_with("behind: 2."), "{found:?}");
    }

    #[test]
    fn a_long_list_of_problems_says_how_many_it_leaves_out() {
        for (queues, last) in [(21, "The queue of"), (300, "280 more problems")] {
            let mut figures = healthy();
            figures.snapshot.unknown_queues = vec!["g".into(); queues];
            let found = problems(&figures, &[]);
            assert_eq!(found.len(), LISTED_MAX + 1);
            assert!(found[LISTED_MAX].what.starts_with(last), "{found:?}");
        }
    }

    /// A separate alert reports it, after a longer time.
    #[test]
    fn a_group_without_members_has_no_lag_problem() {
        let mut figures = healthy();
        figures.snapshot.groups = vec![group(0, 360_000)];
        assert_eq!(names(&figures), [""; 0]);
    }
}
