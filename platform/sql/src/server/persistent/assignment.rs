//! Divides the tasks of a query among workers: a pure function, which the leader of the query's group runs.
//!
//! 1. A task goes to the worker with the best copy of its state.
//! 2. Tasks move from the busiest workers to the idlest ones. A worker without a good copy gets the task only to *warm up*,
//!    and asks for another rebalance when it has caught up (KIP-441). The task keeps running meanwhile.
//! 3. Workers on other nodes get *standby* copies.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};

use serde::{Deserialize, Serialize};

/// Identifies a task: one partition of one sub-topology.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct TaskId {
    pub part: usize,
    pub partition: i32,
}

impl Display for TaskId {
    fn fmt(&self, out: &mut Formatter<'_>) -> fmt::Result {
        write!(out, "{}_{}", self.part, self.partition)
    }
}

/// How soon a worker could run a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum TaskReadiness {
    /// The worker has a copy that may be far behind.
    Stored,
    CaughtUp,
    Running,
}

/// A worker's role for a task: active, standby or warm-up replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TaskRole {
    Active,
    Standby,
    WarmUp,
}

/// The tasks that a worker runs or has local state for.
pub(crate) type LocalTasks = BTreeMap<TaskId, TaskReadiness>;

pub(crate) type TaskRoles = BTreeMap<TaskId, TaskRole>;

/// Assigns roles to each worker. `tasks` says for each task whether it is stateful, and `nodes` gives the node of each
/// worker.
pub(crate) fn assign(
    tasks: &BTreeMap<TaskId, bool>,
    workers: &[LocalTasks],
    nodes: &[impl PartialEq],
    standbys: usize,
) -> Vec<TaskRoles> {
    let readiness = |worker: usize, task: &TaskId| workers[worker].get(task).copied();
    let mut planned = vec![Vec::new(); workers.len()];
    let mut roles = vec![TaskRoles::new(); workers.len()];
    for task in tasks.keys() {
        let best = (0..workers.len())
            .min_by_key(|&worker| (Reverse(readiness(worker, task)), planned[worker].len()));
        let Some(best) = best else { return roles };
        planned[best].push(*task);
        roles[best].insert(*task, TaskRole::Active);
    }
    while let Some((from, to, task)) = next_move(&planned, workers) {
        planned[from].retain(|other| *other != task);
        planned[to].push(task);
        if tasks[&task] && readiness(to, &task) < readiness(from, &task).min(Some(TaskReadiness::CaughtUp)) {
            roles[to].insert(task, TaskRole::WarmUp);
        } else {
            roles[from].remove(&task);
            roles[to].insert(task, TaskRole::Active);
        }
    }
    for (task, _) in tasks.iter().filter(|(_, has_state)| **has_state) {
        for _ in 0..standbys {
            let holders = (0..workers.len()).filter(|&worker| roles[worker].contains_key(task));
            let taken: Vec<_> = holders.map(|worker| &nodes[worker]).collect();
            let others = (0..workers.len()).filter(|&worker| !taken.contains(&&nodes[worker]));
            let best = others.min_by_key(|&worker| (Reverse(readiness(worker, task)), roles[worker].len()));
            let Some(best) = best else { break };
            roles[best].insert(*task, TaskRole::Standby);
        }
    }
    roles
}

/// Finds a move that balances the workers better. Returns the source worker, the target worker and the task.
fn next_move(planned: &[Vec<TaskId>], workers: &[LocalTasks]) -> Option<(usize, usize, TaskId)> {
    let from = (0..planned.len()).max_by_key(|&worker| planned[worker].len())?;
    let to = (0..planned.len()).min_by_key(|&worker| planned[worker].len())?;
    if planned[from].len() <= planned[to].len() + 1 {
        return None;
    }
    // Sub-topologies differ in cost, so the tasks of each one are balanced too.
    let mut surplus: BTreeMap<usize, i64> = BTreeMap::new();
    for (worker, sign) in [(from, 1), (to, -1)] {
        for task in &planned[worker] {
            *surplus.entry(task.part).or_default() += sign;
        }
    }
    let task = planned[from]
        .iter()
        .max_by_key(|task| (surplus[&task.part], workers[to].get(task)))?;
    Some((from, to, *task))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::SeededRng;

    #[test]
    fn no_node_has_two_copies_of_a_task() {
        let tasks = [(
            TaskId {
                part: 0,
                partition: 0,
            },
            true,
        )]
        .into();
        let roles = assign(
            &tasks,
            &vec![LocalTasks::new(); 4],
            &['a', 'a', 'b', 'b'],
            usize::MAX,
        );
        assert_eq!(Vec::from_iter(roles.iter().map(TaskRoles::len)), [1, 0, 1, 0]);
    }

    fn on_own_nodes(tasks: &BTreeMap<TaskId, bool>, workers: &[LocalTasks]) -> Vec<TaskRoles> {
        assign(tasks, workers, &Vec::from_iter(0..workers.len()), 1)
    }

    fn caught_up(roles: &TaskRoles) -> LocalTasks {
        let readiness = |role| {
            if role == TaskRole::Active {
                TaskReadiness::Running
            } else {
                TaskReadiness::CaughtUp
            }
        };
        roles
            .iter()
            .map(|(task, role)| (*task, readiness(*role)))
            .collect()
    }

    /// Rebalances until no worker warms up.
    fn prepare_commit(tasks: &BTreeMap<TaskId, bool>, workers: &mut Vec<LocalTasks>) -> Vec<TaskRoles> {
        for _ in 0..10 {
            let roles = on_own_nodes(tasks, workers);
            for (task, has_state) in tasks {
                let with = |role| {
                    (0..workers.len())
                        .filter(|&worker| roles[worker].get(task) == Some(&role))
                        .collect::<Vec<_>>()
                };
                let [active] = with(TaskRole::Active)[..] else {
                    panic!("{task} has not one owner")
                };
                assert!(
                    !has_state || workers[active].contains_key(task),
                    "{task} has to wait for its state"
                );
                let state_manager = with(TaskRole::Standby).len() + with(TaskRole::WarmUp).len();
                assert_eq!(state_manager > 0, *has_state && workers.len() > 1);
            }
            *workers = roles.iter().map(caught_up).collect();
            if roles.iter().flatten().all(|(_, role)| *role != TaskRole::WarmUp) {
                return roles;
            }
        }
        panic!("the group does not come to rest");
    }

    #[test]
    fn while_workers_come_and_go_tasks_even_out_and_never_wait_for_their_state() {
        for mut rng in SeededRng::seeds(50) {
            let partitions = 1 + rng.below(12) as i32;
            let of_part =
                |part| (0..partitions).map(move |partition| (TaskId { part, partition }, part != 1));
            let tasks = (0..=rng.below(3) as usize).flat_map(of_part).collect();
            let mut workers = vec![caught_up(&on_own_nodes(&tasks, &[LocalTasks::new()])[0])];
            for _ in 0..12 {
                let at = rng.below(workers.len() as i64) as usize;
                if workers.len() > 1 && rng.below(3) == 0 {
                    workers.remove(at);
                } else {
                    workers.insert(at, LocalTasks::new());
                }
                let roles = prepare_commit(&tasks, &mut workers);
                let loads = roles
                    .iter()
                    .map(|roles| roles.values().filter(|role| **role == TaskRole::Active).count());
                assert!(loads.clone().max().unwrap() - loads.min().unwrap() <= 1);
                assert_eq!(
                    on_own_nodes(&tasks, &workers),
                    roles,
                    "nothing moves without a reason"
                );
            }
        }
    }
}
