//! The herder: starts and stops this worker's connectors and tasks, according to the cluster state and the group's
//! members.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use klamm_client::group::{GroupOptions, Membership};
use klamm_protocol::{ErrorCode, Str};
use klamm_support::clock::until_tick;
use serde_json::json;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use super::group::WorkerMember;
use super::owner::authorize;
use super::shared::WorkerShared;
use super::state::{Connector, RestartRequest, TargetState, UnitAssignment, WorkUnit};
use super::task::{StopSignal, TaskContext, describe, supervise};
use crate::ConnectError;
use crate::login::{self, Login};
use crate::plugins::PluginList;
use crate::settings::RawConfig;

/// The time that a unit has to stop gracefully before it is aborted.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// The pause before a connector without a plan is tried again.
const PLAN_BACKOFF: Duration = Duration::from_secs(10);

/// How often a unit checks that its owner may still have connectors.
const ACL_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A unit that is running, or has failed.
struct RunningUnit {
    assignment: UnitAssignment,
    /// Dropping it ends the unit.
    _stopping: watch::Sender<()>,
    work: JoinHandle<()>,
}

/// This worker's view of its group.
#[derive(Clone, Default)]
struct GroupView {
    /// All members.
    workers: Vec<String>,
    /// Its member id, which changes when its session has expired.
    member: Str,
}

/// Runs until the worker is stopped; returns when everything else has ended.
pub(crate) async fn run(
    shared: Arc<WorkerShared>,
    plugins: Arc<PluginList>,
    mut stopped: watch::Receiver<()>,
    mut restarts: mpsc::Receiver<RestartRequest>,
) {
    let (workers, mut divided) = watch::channel(GroupView::default());
    let membership = tokio::spawn(run_membership(Arc::clone(&shared), workers, stopped.clone()));
    let mut read = shared.read.subscribe();
    let mut running: BTreeMap<WorkUnit, RunningUnit> = BTreeMap::new();
    let mut member = Str::EMPTY;
    let mut repairing = Box::pin(shared.repair_statuses());
    let mut keeping = Box::pin(shared.keep_notices());
    loop {
        let group_view = divided.borrow_and_update().clone();
        // The group has dropped this worker meanwhile, so others may have run its units and reported their statuses.
        let has_returned = std::mem::replace(&mut member, group_view.member) != member;
        reconcile(&shared, &plugins, &group_view.workers, has_returned, &mut running);
        shared.retain_own_statuses(|unit| running.contains_key(unit));
        tokio::select! {
            _ = stopped.changed() => break,
            never = &mut repairing => match never {},
            never = &mut keeping => match never {},
            Ok(()) = divided.changed() => {}
            Ok(()) = read.changed() => {}
            Some(restart) = restarts.recv() => {
                let state = shared.state();
                let meant = running.keys().filter(|unit| restart.concerns(unit, state.status(unit)));
                let meant: Vec<WorkUnit> = meant.cloned().collect();
                drop(state);
                for unit in meant {
                    if let Some(before) = running.remove(&unit) {
                        let started = start(&shared, &plugins, &unit, before.assignment.clone(), Some(end(before)));
                        running.insert(unit, started);
                    }
                }
            }
        }
    }
    drop((repairing, keeping));
    let ending: Vec<JoinHandle<()>> = running.into_values().map(end).collect();
    for work in ending {
        // The unit's shutdown timeout has already been applied.
        let _ = work.await;
    }
    // A panic was logged already.
    let _ = membership.await;
}

/// Stops units that are no longer assigned to this worker, and starts new ones. With `restarts`, all others are
/// restarted.
fn reconcile(
    shared: &Arc<WorkerShared>,
    plugins: &Arc<PluginList>,
    workers: &[String],
    restarts: bool,
    running: &mut BTreeMap<WorkUnit, RunningUnit>,
) {
    let workers = if shared.is_read_only() { &[] } else { workers };
    let assignments = shared.state().assignments(workers, &shared.identity);
    let mut ended: BTreeMap<WorkUnit, JoinHandle<()>> = BTreeMap::new();
    let stale: Vec<WorkUnit> = running
        .iter()
        .filter(|(unit, running)| restarts || assignments.get(unit) != Some(&running.assignment))
        .map(|(unit, _)| unit.clone())
        .collect();
    for unit in stale {
        if let Some(running) = running.remove(&unit) {
            ended.insert(unit, end(running));
        }
    }
    debug_assert!(
        running
            .iter()
            .all(|(unit, kept)| assignments.get(unit) == Some(&kept.assignment)),
        "a unit keeps running only with its present settings and target state"
    );
    let assigned_count = assignments.len();
    for (unit, assignment) in assignments {
        if let Entry::Vacant(free) = running.entry(unit) {
            let before = ended.remove(free.key());
            let started = start(shared, plugins, free.key(), assignment, before);
            free.insert(started);
        }
    }
    debug_assert_eq!(
        running.len(),
        assigned_count,
        "a worker runs all its units, and no others"
    );
    debug_assert!(
        ended.keys().all(|unit| !running.contains_key(unit)),
        "a restarted unit waits for its predecessor to end"
    );
}

/// Asks a unit to end; the returned handle finishes when it has ended, or was aborted.
fn end(running: RunningUnit) -> JoinHandle<()> {
    let RunningUnit {
        _stopping: stopping,
        mut work,
        ..
    } = running;
    tokio::spawn(async move {
        drop(stopping);
        if timeout(SHUTDOWN_TIMEOUT, &mut work).await.is_err() {
            work.abort();
        }
    })
}

fn start(
    shared: &Arc<WorkerShared>,
    plugins: &Arc<PluginList>,
    unit: &WorkUnit,
    assignment: UnitAssignment,
    before: Option<JoinHandle<()>>,
) -> RunningUnit {
    debug_assert!(
        matches!(unit, WorkUnit::Connector(_)) || assignment.target != TargetState::Stopped,
        "no task of a stopped connector is started"
    );
    let (sender, receiver) = watch::channel(());
    let (shared, plugins) = (Arc::clone(shared), Arc::clone(plugins));
    let (unit, raw_config) = (unit.clone(), assignment.clone());
    let work = tokio::spawn(async move {
        if let Some(before) = before {
            // The same unit must not run twice on one worker.
            let _ = before.await;
        }
        work_as_owner(shared, &plugins, unit, raw_config, StopSignal(receiver)).await;
    });
    RunningUnit {
        assignment,
        _stopping: sender,
        work,
    }
}

/// Runs a unit while the connector's owner is authorized to have connectors. After that, the unit is FAILED until it is
/// restarted.
async fn work_as_owner(
    shared: Arc<WorkerShared>,
    plugins: &PluginList,
    unit: WorkUnit,
    assignment: UnitAssignment,
    mut stopping: StopSignal,
) {
    let error = match shared.owner(&assignment.settings) {
        _ if assignment.target != TargetState::Started => {
            return work(shared, plugins, unit, assignment, stopping).await;
        }
        Ok(None) => return work(shared, plugins, unit, assignment, stopping).await,
        // It was allowed when it was made, and the ACLs limit what it reads and writes.
        Ok(Some(owner)) if owner.is_anonymous() => {
            return work(shared, plugins, unit, assignment, stopping).await;
        }
        Ok(Some(owner)) => {
            let (sender, receiver) = watch::channel(());
            let guard = async {
                let _stops_the_work = sender;
                loop {
                    authorize(&owner, &shared.options)?;
                    if timeout(until_tick(ACL_CHECK_INTERVAL), stopping.requested())
                        .await
                        .is_ok()
                    {
                        return Ok(());
                    }
                }
            };
            let mut guard = std::pin::pin!(guard);
            let mut working = std::pin::pin!(work(
                Arc::clone(&shared),
                plugins,
                unit.clone(),
                assignment,
                StopSignal(receiver)
            ));
            let allowed: Result<(), String> = match authorize(&owner, &shared.options) {
                Err(denial) => Err(denial),
                Ok(()) => tokio::select! {
                    allowed = &mut guard => {
                        let _ = timeout(SHUTDOWN_TIMEOUT, working).await;
                        allowed
                    }
                    // A connector's own unit ends once its tasks are planned.
                    () = &mut working => guard.await,
                },
            };
            let Err(denial) = allowed else { return };
            ConnectError::Refused(denial)
        }
        Err(error) => error,
    };
    let task = match unit {
        WorkUnit::Task(_, task) => Some(task),
        WorkUnit::Connector(_) => None,
    };
    let trace = describe(unit.connector(), task, &error);
    shared.report(&unit, "FAILED", Some(trace)).await;
}

async fn work(
    shared: Arc<WorkerShared>,
    plugins: &PluginList,
    unit: WorkUnit,
    assignment: UnitAssignment,
    stopping: StopSignal,
) {
    if assignment.target != TargetState::Started {
        if let (WorkUnit::Connector(name), TargetState::Stopped) = (&unit, assignment.target) {
            let tasks = shared
                .state()
                .connector(name)
                .map_or(0, |connector| connector.tasks.len());
            if tasks > 0 {
                write_task_configs(&shared, name, &[]).await;
            }
        }
        return shared.report(&unit, assignment.target.status(), None).await;
    }
    match unit {
        WorkUnit::Connector(name) => {
            login::remembered(plan(&shared, plugins, &name, &assignment.settings, stopping)).await;
        }
        WorkUnit::Task(connector, task) => {
            let class = assignment
                .settings
                .get("connector.class")
                .map_or("", String::as_str);
            let Some(plugin) = plugins.find(class).copied() else {
                let error = ConnectError::Config(format!("there is no connector {class}"));
                let trace = describe(&connector, Some(task), &error);
                return shared
                    .report(&WorkUnit::Task(connector, task), "FAILED", Some(trace))
                    .await;
            };
            let context = TaskContext {
                shared,
                connector,
                task,
                settings: assignment.settings,
                stopping,
                admit: Arc::new(move |raw_config: &RawConfig| plugin.admit(raw_config)),
                state: Arc::default(),
            };
            supervise(plugin.run, context).await;
        }
    }
}

/// Divides a connector's work into tasks, and repeats that when its plan says so. If there is no plan for new settings, the
/// tasks of the earlier ones end.
async fn plan(
    shared: &Arc<WorkerShared>,
    plugins: &PluginList,
    name: &str,
    raw_config: &RawConfig,
    mut stopping: StopSignal,
) {
    let unit = WorkUnit::Connector(name.to_owned());
    loop {
        let pause = match try_plan(shared, plugins, name, raw_config).await {
            Ok(again_after) => {
                Login::Connector.note_success();
                shared.report(&unit, "RUNNING", None).await;
                again_after
            }
            Err(error) => {
                tracing::warn!(connector = name, "the connector cannot work: {error}");
                if shared
                    .state()
                    .connector(name)
                    .is_some_and(Connector::has_outdated_tasks)
                {
                    write_task_configs(shared, name, &[]).await;
                }
                let mut trace = describe(name, None, &error);
                if shared
                    .state()
                    .connector(name)
                    .is_some_and(Connector::has_outdated_tasks)
                {
                    trace.push_str("\nIts tasks go on with the earlier settings.");
                }
                let passing = error.is_passing();
                if passing {
                    trace.push_str(&format!("\nIt is tried again every {PLAN_BACKOFF:?}."));
                }
                shared.report(&unit, "FAILED", Some(trace)).await;
                passing.then_some(PLAN_BACKOFF)
            }
        };
        let Some(pause) = pause else { return };
        tokio::select! {
            () = sleep(pause) => {}
            () = stopping.requested() => return,
        }
    }
}

async fn try_plan(
    shared: &Arc<WorkerShared>,
    plugins: &PluginList,
    name: &str,
    raw_config: &RawConfig,
) -> Result<Option<Duration>, ConnectError> {
    let class = raw_config.get("connector.class").map_or("", String::as_str);
    let plugin = plugins.find(class);
    let plugin = plugin.ok_or_else(|| ConnectError::Config(format!("there is no connector {class}")))?;
    let settings = plugin.admit(&shared.resolved(raw_config)?)?;
    let tasks_max = settings.count("tasks.max").max(1);
    let plan = (plugin.plan)(settings, tasks_max).await?;
    // Keep placeholders for secrets in the topic, and settings that the plan has added.
    let task = |planned: &RawConfig| {
        let mut task = planned.clone();
        task.extend(
            raw_config
                .iter()
                .map(|(name, value)| (name.clone(), value.clone())),
        );
        // It would mark the topic as one of Java's workers.
        task.remove("task.class");
        task
    };
    let tasks: Vec<RawConfig> = plan.tasks.iter().map(task).collect();
    let known = shared
        .state()
        .connector(name)
        .map(|connector| connector.tasks.clone());
    if known.is_some_and(|known| known != tasks) {
        write_task_configs(shared, name, &tasks).await;
    }
    Ok(plan.again_after)
}

async fn write_task_configs(shared: &Arc<WorkerShared>, name: &str, tasks: &[RawConfig]) {
    let record = |(number, settings): (usize, &RawConfig)| {
        (
            format!("task-{name}-{number}"),
            Some(json!({"properties": settings})),
        )
    };
    let mut records: Vec<_> = tasks.iter().enumerate().map(record).collect();
    records.push((format!("commit-{name}"), Some(json!({"tasks": tasks.len()}))));
    if let Err(error) = shared
        .write_and_read_back(&shared.options.settings.name, records)
        .await
    {
        tracing::warn!(
            connector = name,
            "its tasks cannot be agreed on at present: {error}"
        );
    }
}

/// Keeps this worker in its group, and publishes the list of members.
///
/// A worker joins only once it has a connector to run. Until then, Java workers can have a group of the same name.
async fn run_membership(
    shared: Arc<WorkerShared>,
    workers: watch::Sender<GroupView>,
    mut stopped: watch::Receiver<()>,
) {
    let mut options = GroupOptions::new(shared.options.group.as_str().into());
    options.auto_commit = None;
    options.session_timeout = Duration::from_secs(10);
    options.rebalance_timeout = Duration::from_secs(60);
    let worker = shared.identity.clone();
    let mut membership = Membership::new(&shared.cluster, options, WorkerMember { worker });
    let (mut read, mut has_joined) = (shared.read.subscribe(), false);
    let run_membership = async {
        loop {
            while shared.is_read_only() || !has_joined && shared.state().connectors().next().is_none() {
                // The sender lives as long as `shared`.
                let _ = read.changed().await;
            }
            let joined = membership.join().await;
            let denial = joined.as_ref().err();
            let denial = denial.filter(|error| error.code() == Some(ErrorCode::GROUP_AUTHORIZATION_FAILED));
            shared.group_denial.send_replace(denial.map(ToString::to_string));
            match joined {
                Ok(list) => {
                    tracing::info!(
                        workers = list.join(", "),
                        "connectors and tasks are assigned to these workers"
                    );
                    has_joined = true;
                    workers.send_replace(GroupView {
                        workers: list,
                        member: membership.metadata().member,
                    });
                    while !membership.must_join() {
                        membership.changed().await;
                    }
                }
                Err(error) => {
                    tracing::warn!("the workers' group cannot be joined at present: {error}");
                    sleep(Duration::from_secs(1)).await;
                }
            }
        }
    };
    tokio::select! {
        () = run_membership => {}
        _ = stopped.changed() => {}
    }
    // Without a response, the group notices by the session timeout.
    let _ = timeout(SHUTDOWN_TIMEOUT, membership.leave()).await;
}
