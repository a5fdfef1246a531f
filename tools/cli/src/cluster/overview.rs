//! `klamm cluster` without a change. It shows what the cluster tells in time, and then fails with the names of the rest, and of
//! the problems of its nodes, disks and replicas.

use std::collections::BTreeMap;

use klamm_balance::{LogDirs, Placement};
use klamm_client::admin::{DirDetails, VoterState};
use klamm_client::{Admin, Error};
use klamm_monitoring::health::{HealthList, ProblemArea};
use klamm_protocol::messages::api;
use klamm_protocol::messages::describe_cluster::{DescribeClusterRequest, OldClients};
use klamm_protocol::messages::describe_log_dirs::DescribeLogDirsRequest;
use klamm_protocol::messages::describe_quorum::QuorumPartitionData;
use klamm_protocol::{ErrorCode, Str};
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::health::BrokerFindings;
use crate::timestamps::ago;
use crate::unseen::{RESPONSE_TIMEOUT, Unseen};
use crate::{Failure, Format, Report, Table, moves};

const SILENT: &str = "no response in time";

/// What the brokers say about themselves, by their ids.
#[derive(Default)]
struct BrokerReports {
    log_dirs: LogDirs,
    details: BTreeMap<i32, BTreeMap<Str, DirDetails>>,
    old_clients: BTreeMap<i32, OldClients>,
}

pub(crate) async fn show(admin: &Admin, format: Format) -> Result<(), Failure> {
    let mut unseen = Unseen::default();
    // A request that waits for a controller would hold up the others on its connection.
    let for_quorum = Admin::new(admin.cluster().sibling());
    let (findings, quorum, reports) = tokio::join!(
        BrokerFindings::read(admin.cluster()),
        timeout(RESPONSE_TIMEOUT, for_quorum.quorum()),
        query_brokers(admin, &mut unseen)
    );
    let has_all_brokers = unseen.is_empty();
    let quorum = match quorum {
        Ok(quorum) => quorum.map_err(|error| error.to_string()),
        Err(_) => Err("no active controller responds; a majority of the voters must be running".to_owned()),
    };
    let quorum = quorum.inspect_err(|cause| unseen.add("the controller quorum", cause));
    // A user who may describe the cluster need not have the right to read its settings.
    let placement = timeout(
        RESPONSE_TIMEOUT,
        klamm_balance::read_placement(admin, &reports.log_dirs),
    )
    .await;
    let placement = match placement {
        Ok(Ok(placement)) => Some(placement),
        Ok(Err(Error::Refused {
            code: ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
            ..
        })) => None,
        Ok(Err(error)) => {
            unseen.add("the partitions", error);
            None
        }
        Err(_) => {
            unseen.add("the partitions", SILENT);
            None
        }
    };
    let metadata = admin.cluster().metadata();
    let mut report = Report::default();
    report.fact("cluster_id", metadata.cluster_id.as_deref());
    // With a quorum, Metadata names any broker as the controller, since each of them forwards requests.
    let controller = match &quorum {
        Ok(Some(quorum)) => quorum.leader_id,
        Ok(None) => metadata.controller_id,
        Err(_) => -1,
    };
    report.fact("controller", (controller >= 0).then_some(controller));
    if let Some(placement) = &placement {
        let summary = match has_all_brokers && quorum.is_ok() {
            true => moves::balance_summary(admin, placement).await.ok(),
            false => None,
        };
        report.fact("balance", summary);
    }
    findings.show(&mut report);
    report.table(
        "brokers",
        brokers(admin, placement.as_ref(), &reports, &findings.list, &mut unseen).await,
    );
    if let Ok(Some(quorum)) = &quorum {
        report.table("voters", voters(quorum, &mut unseen));
    }
    report.table("log_dirs", log_dirs(&reports.log_dirs));
    show_strays(&mut report, &reports.details);
    show_old_clients(&mut report, &reports.old_clients, format);
    report.show(format)?;
    findings.check(ProblemArea::Cluster, unseen)
}

/// Asks all brokers at once.
async fn query_brokers(admin: &Admin, unseen: &mut Unseen) -> BrokerReports {
    let mut requests = JoinSet::new();
    for &id in admin.cluster().metadata().brokers.keys() {
        let admin = admin.clone();
        requests.spawn(async move { (id, query_broker(&admin, id).await) });
    }
    let mut all = BrokerReports::default();
    for (id, report) in requests.join_all().await {
        match report {
            Ok(mut report) => {
                all.log_dirs.append(&mut report.log_dirs);
                all.details.append(&mut report.details);
                all.old_clients.append(&mut report.old_clients);
            }
            Err(cause) => unseen.add(format!("broker {id}"), cause),
        }
    }
    all
}

async fn query_broker(admin: &Admin, id: i32) -> Result<BrokerReports, String> {
    let cluster = admin.cluster();
    // This one is quick. The logs of a large broker may then take longer.
    let request = DescribeClusterRequest {
        include_old_clients: true,
        ..DescribeClusterRequest::default()
    };
    let described = timeout(RESPONSE_TIMEOUT, cluster.call(id, &request)).await;
    let described = described
        .map_err(|_| SILENT)?
        .map_err(|error| error.to_string())?;
    let dirs = cluster.call(id, &DescribeLogDirsRequest { topics: None }).await;
    let dirs = dirs.map_err(|error| error.to_string())?;
    if !dirs.error_code.is_none() {
        return Err(format!("its log directories: {}", dirs.error_code.name()));
    }
    let details = admin.dir_details(id).await.map_err(|error| error.to_string())?;
    Ok(BrokerReports {
        log_dirs: [(id, dirs.results)].into(),
        details: [(id, details)].into(),
        old_clients: described.old_clients.map(|seen| (id, seen)).into_iter().collect(),
    })
}

async fn brokers(
    admin: &Admin,
    placement: Option<&Placement>,
    reports: &BrokerReports,
    health: &HealthList,
    unseen: &mut Unseen,
) -> Table {
    let metadata = admin.cluster().metadata();
    let fenced = timeout(RESPONSE_TIMEOUT, moves::try_fenced_brokers(admin)).await;
    let fenced = fenced.map_or(Err(SILENT.to_owned()), |fenced| {
        fenced.map_err(|error| error.to_string())
    });
    let mut listed = fenced
        .inspect_err(|cause| unseen.add("the brokers that are down", cause))
        .unwrap_or_default();
    for (id, broker) in &metadata.brokers {
        listed.insert(*id, (broker.address.clone(), broker.rack.clone()));
    }
    let mut table = Table::new(&[
        "broker", "address", "rack", "state", "replicas", "leaders", "drained", "problem",
    ]);
    for (id, (address, rack)) in &listed {
        let state = match (
            metadata.brokers.contains_key(id),
            reports.log_dirs.contains_key(id),
        ) {
            (true, true) => "up",
            (true, false) => "not seen",
            (false, _) => "down",
        };
        let leaders = placement.map(|all| all.partitions.iter().filter(|one| one.leader == *id).count());
        let own = health.problems.iter().filter(|finding| finding.blames(*id));
        let worst = own.min_by_key(|finding| finding.severity);
        table.row([
            json!(id),
            json!(address),
            json!(rack.as_deref()),
            json!(state),
            json!(placement.map(|all| moves::replicas_on(all, *id))),
            json!(leaders),
            json!(placement.map(|all| all.drained.contains(id))),
            json!(worst.map(|finding| &finding.name)),
        ]);
    }
    table
}

fn voters(quorum: &QuorumPartitionData, unseen: &mut Unseen) -> Table {
    let states = VoterState::of_quorum(quorum).unwrap_or_default();
    if states.is_empty() {
        unseen.add(
            "the state of the voters",
            "the active controller does not respond",
        );
    }
    let mut table = Table::new(&["voter", "leads", "log_end", "state"]);
    for voter in &quorum.current_voters {
        table.row([
            json!(voter.replica_id),
            json!(voter.replica_id == quorum.leader_id),
            json!(Some(voter.log_end_offset).filter(|&end| end >= 0)),
            json!(
                states
                    .get(&voter.replica_id)
                    .map_or("not seen", |state| state.name())
            ),
        ]);
    }
    table
}

fn log_dirs(log_dirs: &LogDirs) -> Table {
    let mut dirs = Table::new(&["broker", "log_dir", "partitions", "bytes", "disk_free", "problem"]);
    for (broker, of_broker) in log_dirs {
        for dir in of_broker {
            let partitions = || dir.topics.iter().flat_map(|topic| &topic.partitions);
            let bytes: i64 = partitions().map(|partition| partition.partition_size).sum();
            let problem = Some(dir.error_code).filter(|code| !code.is_none());
            dirs.row([
                json!(broker),
                json!(&*dir.log_dir),
                // The broker cannot tell what a failed directory holds.
                json!(problem.is_none().then(|| partitions().count())),
                json!(problem.is_none().then_some(bytes)),
                json!(Some(dir.usable_bytes).filter(|&free| free >= 0)),
                json!(problem.map(|code| code.name())),
            ]);
        }
    }
    dirs
}

fn show_strays(report: &mut Report, details: &BTreeMap<i32, BTreeMap<Str, DirDetails>>) {
    let mut table = Table::new(&["broker", "log_dir", "stray_folders", "bytes"]);
    for (broker, dirs) in details {
        for (path, dir) in dirs.iter().filter(|(_, dir)| dir.stray_logs > 0) {
            table.row([
                json!(broker),
                json!(&**path),
                json!(dir.stray_logs),
                json!(dir.stray_bytes),
            ]);
        }
    }
    if !table.is_empty() {
        let advice =
            "delete the folders that end in -stray, once you have checked that their topics lack no records";
        report.fact("to_free_space", advice);
        report.table("strays", table);
    }
}

/// Shows nothing if no broker counts old clients; Kafka's do not.
fn show_old_clients(report: &mut Report, old_clients: &BTreeMap<i32, OldClients>, format: Format) {
    if old_clients.is_empty() {
        return;
    }
    let when = |ms: i64| match format {
        Format::Table => json!(ago(ms)),
        Format::Json => json!(ms),
    };
    let mut table = Table::new(&[
        "broker",
        "client",
        "software",
        "api",
        "version",
        "requests",
        "since",
        "last_seen",
        "converted_records",
        "converted_bytes",
        "converted_us",
    ]);
    for (broker, seen) in old_clients {
        for used in &seen.uses {
            let software = format!("{} {}", used.software_name, used.software_version);
            table.row([
                json!(broker),
                json!(&*used.client_id),
                json!(software.trim()),
                json!(api(used.api_key).map(|api| api.name)),
                json!(used.api_version),
                json!(used.requests),
                when(used.first_ms),
                when(used.last_ms),
                json!(used.converted_records),
                json!(used.converted_bytes),
                json!(used.conversion_us),
            ]);
        }
    }
    let further: i64 = old_clients.values().map(|seen| seen.further_requests).sum();
    report.fact("further_old_requests", further);
    report.table("old_clients", table);
}
