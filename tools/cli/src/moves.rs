//! `klamm cluster add`, `drain`, `balance` and `remove`: the commands that move replicas between brokers.
//! `klamm topic alter --replication-factor` plans and moves with the same functions.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use klamm_balance::{self as balance, DRAINED, Goal, LogDirs, Move, OngoingMove, Placement, Progress};
use klamm_client::admin::{ConfigChange, ConfigResource};
use klamm_client::{Admin, Error};
use klamm_protocol::messages::describe_cluster::DescribeClusterRequest;
use klamm_protocol::{CollectMap, Str};
use serde_json::json;

use super::{ExecuteArgs, Failure, Format, Report, Table};
use crate::progress::ProgressBar;

/// The change that an operator requests.
#[derive(Clone, Debug)]
pub(crate) enum MoveRequest {
    /// These brokers get their share of the replicas, even if they were drained.
    Add(BTreeSet<i32>),
    /// These brokers give up all their replicas.
    Drain(BTreeSet<i32>),
    /// All brokers get their shares, and each partition at least this number of replicas.
    Balance(usize),
}

/// Shows the moves for a requested change. With `--execute`, carries them out and shows their progress.
pub(crate) async fn run(
    admin: &Admin,
    request: MoveRequest,
    confirm: &ExecuteArgs,
    format: Format,
) -> Result<(), Failure> {
    let mut placement = settled_placement(admin, confirm).await?;
    let (goal, change) = match &request {
        MoveRequest::Add(ids) => (Goal::Balance(1), mark_added(&mut placement, ids)?),
        MoveRequest::Drain(ids) => {
            let registered = fenced_brokers(admin).await.into_keys().collect();
            (Goal::Drain, mark_drained(&mut placement, ids, &registered)?)
        }
        MoveRequest::Balance(replicas_min) => (Goal::Balance(*replicas_min), None),
    };
    let stalled = set_stalled_moves_aside(&mut placement, balance::ongoing_moves(admin).await?, goal);
    if let MoveRequest::Drain(ids) = &request {
        set_leaderless_aside(&mut placement, ids);
    }
    let moves = plan(admin, &placement, goal).await?;
    for OngoingMove { topic, index, .. } in &stalled {
        eprintln!(
            "klamm: the move of {topic}-{index} waits for a broker that is down, so this plan cancels it"
        );
    }
    show(&moves, format)?;
    if !confirm.execute {
        if !moves.is_empty() || change.is_some() {
            ExecuteArgs::print_dry_run_note("moved");
        }
        return Ok(());
    }
    if let Some(change) = change {
        admin
            .alter_configs(&ConfigResource::AllBrokers, &[change])
            .await?;
    }
    balance::cancel_moves(admin, &stalled).await?;
    carry_out(admin, &moves).await?;
    if let MoveRequest::Drain(ids) = request {
        // Partitions may have been created or moved since the plan was made.
        let dirs = admin.log_dirs().await?;
        let after = balance::read_placement(admin, &dirs).await?;
        let mut failure = Ok(());
        for id in ids {
            let checked = check_empty(&after, id).and_then(|()| check_visible(&after, &dirs, id));
            let stop = if after.brokers.contains_key(&id) {
                "stop it, then "
            } else {
                ""
            };
            if checked.is_ok() {
                eprintln!(
                    "klamm: broker {id} has no replicas and gets none; {stop}run `klamm cluster remove {id}`"
                );
            }
            failure = failure.and(checked);
        }
        return failure;
    }
    Ok(())
}

/// Takes the mark off drained brokers, and returns the change that does the same in the cluster.
fn mark_added(placement: &mut Placement, ids: &BTreeSet<i32>) -> Result<Option<ConfigChange>, Failure> {
    if let Some(id) = ids.iter().find(|id| !placement.brokers.contains_key(id)) {
        return Err(Failure::Message(format!(
            "broker {id} is not in the cluster: start it first, with the cluster's controller.quorum.voters"
        )));
    }
    let is_change = !placement.drained.is_disjoint(ids);
    placement.drained.retain(|id| !ids.contains(id));
    Ok(is_change.then(|| ConfigChange::Subtract(DRAINED, id_list(ids))))
}

/// Marks brokers as drained, and returns the change that does the same in the cluster. `registered` has brokers that are
/// down, and that the cluster knows.
fn mark_drained(
    placement: &mut Placement,
    ids: &BTreeSet<i32>,
    registered: &BTreeSet<i32>,
) -> Result<Option<ConfigChange>, Failure> {
    let is_known = |id: &i32| {
        placement.brokers.contains_key(id)
            || placement.drained.contains(id)
            || registered.contains(id)
            || replicas_on(placement, *id) > 0
    };
    if let Some(id) = ids.iter().find(|id| !is_known(id)) {
        return Err(Failure::Message(format!(
            "broker {id} neither runs nor has replicas"
        )));
    }
    let is_change = !placement.drained.is_superset(ids);
    placement.drained.extend(ids);
    if placement.brokers.keys().all(|id| placement.drained.contains(id)) {
        return Err(Failure::Message(
            "no broker would be left: add a broker first".to_owned(),
        ));
    }
    Ok(is_change.then(|| ConfigChange::Append(DRAINED, id_list(ids))))
}

fn id_list(ids: &BTreeSet<i32>) -> Str {
    let ids: Vec<String> = ids.iter().map(ToString::to_string).collect();
    ids.join(",").into()
}

/// Prepares a plan beside reassignments that cannot end. Returns those that it has to cancel, since they keep a replica on
/// a drained broker. The partitions of the others stay out of the plan.
fn set_stalled_moves_aside(
    placement: &mut Placement,
    ongoing: Vec<OngoingMove>,
    goal: Goal,
) -> Vec<OngoingMove> {
    let mut ongoing = (ongoing
        .into_iter()
        .map(|one| ((one.topic.clone(), one.index), one)))
    .collect_map();
    let mut cancelled = Vec::new();
    let Placement {
        brokers,
        drained,
        partitions,
    } = placement;
    partitions.retain_mut(|partition| {
        let Some(one) = ongoing.remove(&(partition.topic.clone(), partition.index)) else {
            return true;
        };
        // Without a leader, a new replica may be the only one with all records.
        let is_cancelled = matches!(goal, Goal::Drain)
            && one.waits_for_stopped(|id| brokers.contains_key(&id))
            && partition.replicas.iter().any(|id| drained.contains(id))
            && one.original_replicas().contains(&partition.leader);
        if is_cancelled {
            partition.replicas = one.original_replicas();
            cancelled.push(one);
        }
        is_cancelled
    });
    cancelled
}

/// Keeps partitions without a leader out of a drain's plan, so that they fail only the brokers that have them.
fn set_leaderless_aside(placement: &mut Placement, ids: &BTreeSet<i32>) {
    let mut staying = 0_usize;
    placement.partitions.retain(|one| {
        let has_leader = one.replicas.contains(&one.leader);
        staying += usize::from(!has_leader && one.replicas.iter().any(|id| ids.contains(id)));
        has_leader
    });
    if staying > 0 {
        eprintln!("klamm: {staying} partitions have no leader to copy them from, and do not move");
    }
}

/// Makes a plan, and says which brokers it leaves alone because they are down.
pub(crate) async fn plan(admin: &Admin, placement: &Placement, goal: Goal<'_>) -> Result<Vec<Move>, Failure> {
    let fenced = fenced_brokers(admin).await.into_iter();
    let down_racks = fenced.map(|(id, (_, rack))| (id, rack)).collect_map();
    for id in placement.down_brokers() {
        eprintln!("klamm: broker {id} is down and gets no replicas; drain it if it is permanently lost");
    }
    balance::plan_with_racks(placement, &down_racks, goal).map_err(Failure::Message)
}

/// The address and rack of each fenced broker. Metadata omits these, and brokers before Kafka 4.0 do not
/// report them.
pub(crate) async fn fenced_brokers(admin: &Admin) -> FencedBrokers {
    try_fenced_brokers(admin).await.unwrap_or_default()
}

type FencedBrokers = BTreeMap<i32, (String, Option<Str>)>;

/// Like [`fenced_brokers`], but fails if no broker responds.
pub(crate) async fn try_fenced_brokers(admin: &Admin) -> Result<FencedBrokers, Error> {
    let request = DescribeClusterRequest {
        include_fenced_brokers: true,
        ..DescribeClusterRequest::default()
    };
    let brokers = match admin.cluster().call_any(&request).await {
        Err(Error::Connection { reason, .. }) if !reason.retriable() => return Ok(FencedBrokers::new()),
        response => response?.brokers.into_iter(),
    };
    let fenced = brokers.filter(|broker| broker.is_fenced).map(|broker| {
        let address = match broker.host.contains(':') {
            true => format!("[{}]:{}", broker.host, broker.port),
            false => format!("{}:{}", broker.host, broker.port),
        };
        (broker.broker_id, (address, broker.rack))
    });
    Ok(fenced.collect_map())
}

/// Unregisters a broker that is stopped, and empty unless `is_forced`. Its node may go on as a controller.
pub(crate) async fn remove(admin: &Admin, id: i32, is_forced: bool) -> Result<(), Failure> {
    let placement = balance::read_placement(admin, &LogDirs::new()).await?;
    if !is_forced {
        check_empty(&placement, id).map_err(|refusal| {
            Failure::Message(format!(
                "{}. With --force, it is removed and those replicas stay offline",
                refusal.in_words()
            ))
        })?;
    }
    let voters = admin.quorum().await?.unwrap_or_default().current_voters;
    admin.unregister_broker(id).await?;
    if placement.drained.contains(&id) {
        admin
            .alter_configs(&ConfigResource::AllBrokers, &[undrain(id)])
            .await?;
    }
    println!("broker {id} is removed");
    if voters.iter().any(|voter| voter.replica_id == id) {
        eprintln!(
            "klamm: node {id} is still a voter in the quorum; to remove it permanently, run `klamm cluster remove-voter {id}`"
        );
    }
    Ok(())
}

/// How well a cluster is balanced, in words.
pub(crate) async fn balance_summary(admin: &Admin, placement: &Placement) -> Result<String, Failure> {
    check_direct(admin)?;
    if let Some(topic) = admin.moving_topics().await?.first() {
        return Ok(format!("replicas of {topic} are moving"));
    }
    let plan = (placement.check_running()).and_then(|()| balance::plan(placement, Goal::Balance(1)));
    Ok(match plan {
        Ok(moves) if moves.is_empty() => "even".to_owned(),
        Ok(moves) => format!(
            "{} of the partitions should move: `klamm cluster balance` shows why",
            moves.len()
        ),
        Err(reason) => reason,
    })
}

/// The number of replicas that a broker has.
pub(crate) fn replicas_on(placement: &Placement, id: i32) -> usize {
    placement
        .partitions
        .iter()
        .filter(|partition| partition.replicas.contains(&id))
        .count()
}

/// The placement to plan with: no reassignment is left that can end, and the free space of each broker is known.
pub(crate) async fn settled_placement(admin: &Admin, confirm: &ExecuteArgs) -> Result<Placement, Failure> {
    wait_for_others(admin, confirm).await?;
    let placement = placement(admin).await?;
    check_direct(admin)?;
    Ok(placement)
}

async fn placement(admin: &Admin) -> Result<Placement, Failure> {
    Ok(balance::read_placement(admin, &admin.log_dirs().await?).await?)
}

fn undrain(id: i32) -> ConfigChange {
    ConfigChange::Subtract(DRAINED, id.to_string().into())
}

/// Refuses a connection through a tunnel. There, all brokers have one address, and one of them handles every
/// DescribeLogDirs. A plan would assume that broker's free space for all others, and treat their partitions as empty.
fn check_direct(admin: &Admin) -> Result<(), Failure> {
    let metadata = admin.cluster().metadata();
    let brokers = metadata.brokers.values();
    let addresses: BTreeSet<String> = brokers
        .map(|broker| broker.address.to_ascii_lowercase())
        .collect();
    if addresses.len() < metadata.brokers.len() {
        return Err(Failure::Message(
            "a tunnel shows the disks of only one broker: run this inside the cluster's network, with a --bootstrap \
             other than localhost"
                .to_owned(),
        ));
    }
    Ok(())
}

fn check_empty(placement: &Placement, id: i32) -> Result<(), Failure> {
    let Err(refusal) = placement.check_removal(id) else {
        return Ok(());
    };
    let mut held = placement
        .partitions
        .iter()
        .filter(|one| one.replicas.contains(&id));
    let advice = match held.find(|one| !one.replicas.contains(&one.leader)) {
        Some(one) if one.replicas == [id] => format!(
            ", among them the only one of {}-{}. If its disk is lost, {}",
            one.topic,
            one.index,
            super::elect::WITHOUT_REPLICA
        ),
        Some(one) => format!(
            ", and {}-{} has no leader to copy it from: see `klamm cluster elect`",
            one.topic, one.index
        ),
        None => format!(": run `klamm cluster drain {id} --execute`"),
    };
    Err(Failure::Message(format!("{refusal}{advice}")))
}

/// Metadata leaves out the topics that the user may not describe, so no plan moves them. DescribeLogDirs lists them.
fn check_visible(placement: &Placement, dirs: &LogDirs, id: i32) -> Result<(), Failure> {
    let visible: BTreeSet<&str> = placement.partitions.iter().map(|one| &*one.topic).collect();
    let mut held = dirs.get(&id).into_iter().flatten().flat_map(|dir| &dir.topics);
    match held.find(|topic| !topic.partitions.is_empty() && !visible.contains(&*topic.name)) {
        None => Ok(()),
        Some(topic) => Err(Failure::Message(format!(
            "broker {id} still has replicas of {}: drain it as a user who may describe all topics",
            topic.name
        ))),
    }
}

/// A partition that is being reassigned lists its old and its new replicas, so planning must wait until the
/// reassignment completes. It does not wait for one that needs a broker that is down.
async fn wait_for_others(admin: &Admin, confirm: &ExecuteArgs) -> Result<(), Failure> {
    let mut reported = None;
    while let Some(topic) = topic_with_live_move(admin).await? {
        if !confirm.execute {
            return Err(Failure::Message(format!(
                "replicas of {topic} are moving; with --execute, the command waits for them"
            )));
        }
        if reported.replace(topic.clone()).as_ref() != Some(&topic) {
            eprintln!(
                "klamm: waiting for moving replicas of {topic}; kafka-reassign-partitions lists and cancels moves"
            );
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

/// A topic with a reassignment that can end.
async fn topic_with_live_move(admin: &Admin) -> Result<Option<Str>, Failure> {
    let ongoing = balance::ongoing_moves(admin).await?;
    let mut names: Vec<Str> = ongoing.iter().map(|one| one.topic.clone()).collect();
    names.dedup();
    let metadata = admin.cluster().refresh(Some(&names), false).await?;
    let is_live = |one: &OngoingMove| {
        let topic = metadata.topics.get(&one.topic);
        let partition = topic.and_then(|topic| topic.partitions.get(&one.index));
        partition.is_none_or(|partition| partition.leader >= 0)
            && !one.waits_for_stopped(|id| metadata.brokers.contains_key(&id))
    };
    Ok(ongoing.into_iter().find(is_live).map(|one| one.topic))
}

/// Prints a plan.
pub(crate) fn show(moves: &[Move], format: Format) -> Result<(), Failure> {
    let mut table = Table::new(&["topic", "partition", "from", "to", "bytes", "reason"]);
    let mut sorted: Vec<&Move> = moves.iter().collect();
    sorted.sort_by_key(|one| (&one.partition.topic, one.partition.index));
    for one in sorted {
        let partition = &one.partition;
        table.row([
            json!(&*partition.topic),
            json!(partition.index),
            json!(partition.replicas),
            json!(one.to),
            json!(one.bytes()),
            json!(one.reason),
        ]);
    }
    let mut report = Report::default();
    report.fact("bytes_to_copy", moves.iter().map(Move::bytes).sum::<u64>());
    report.table("moves", table);
    Ok(report.show(format)?)
}

/// Carries out a plan, and shows its progress.
pub(crate) async fn carry_out(admin: &Admin, moves: &[Move]) -> Result<(), Failure> {
    let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    let all = moves.iter().map(Move::bytes).sum();
    let mut reported = Progress::default();
    let mut bar = ProgressBar::new(true);
    let on_progress = |now: Progress| {
        let (moved, count) = (now.partitions, moves.len());
        let (copied, size) = (mib(now.bytes), mib(all));
        let is_news = std::mem::replace(&mut reported, now) != now;
        if bar.is_visible() {
            bar.show(now.bytes, Some(all), || {
                format!("{moved} of {count} partitions, {copied:.1} MiB")
            });
        } else if is_news {
            eprintln!("klamm: {moved} of {count} partitions moved, {copied:.1} of {size:.1} MiB copied");
        }
        ControlFlow::Continue(())
    };
    balance::carry_out(admin, moves, on_progress).await?;
    drop(bar);
    if reported.skipped > 0 {
        eprintln!(
            "klamm: {} partitions were skipped, since they were deleted or changed meanwhile; run the command again for a new plan",
            reported.skipped
        );
    }
    Ok(())
}
