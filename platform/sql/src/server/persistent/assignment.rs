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

/// One partition of one part of a topology.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TaskId {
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
pub enum Readiness {
    /// The worker has a copy that may be far behind.
    Stored,
    CaughtUp,
    Running,
}

/// A worker's role for a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Duty {
    Active,
    Standby,
    WarmUp,
}

/// The tasks of which a worker has something.
pub type Holdings = BTreeMap<TaskId, Readiness>;

pub type Duties = BTreeMap<TaskId, Duty>;

/// The duties of each worker. `tasks` says for each task whether it has state, `nodes` for each worker where it runs.
pub fn assign(
    tasks: &BTreeMap<TaskId, bool>,
    workers: &[Holdings],
    nodes: &[impl PartialEq],
    standbys: usize,
) -> Vec<Duties> {
    let readiness = |worker: usize, task: &TaskId| workers[worker].get(task).copied();
    let mut planned = vec![Vec::new(); workers.len()];
    let mut duties = vec![Duties::new(); workers.len()];
    for task in tasks.keys() {
        let best = (0..workers.len())
            .min_by_key(|&worker| (Reverse(readiness(worker, task)), planned[worker].len()));
        let Some(best) = best else { return duties };
        planned[best].push(*task);
        duties[best].insert(*task, Duty::Active);
    }
    while let Some((from, to, task)) = next_move(&planned, workers) {
        planned[from].retain(|other| *other != task);
        planned[to].push(task);
        if tasks[&task] && readiness(to, &task) < readiness(from, &task).min(Some(Readiness::CaughtUp)) {
            duties[to].insert(task, Duty::WarmUp);
        } else {
            duties[from].remove(&task);
            duties[to].insert(task, Duty::Active);
        }
    }
    for (task, _) in tasks.iter().filter(|(_, has_state)| **has_state) {
        for _ in 0..standbys {
            let holders = (0..workers.len()).filter(|&worker| duties[worker].contains_key(task));
            let taken: Vec<_> = holders.map(|worker| &nodes[worker]).collect();
            let others = (0..workers.len()).filter(|&worker| !taken.contains(&&nodes[worker]));
            let best = others.min_by_key(|&worker| (Reverse(readiness(worker, task)), duties[worker].len()));
            let Some(best) = best else { break };
            duties[best].insert(*task, Duty::Standby);
        }
    }
    duties
}

/// A move that evens out the workers: from which, to which, and the task.
fn next_move(planned: &[Vec<TaskId>], workers: &[Holdings]) -> Option<(usize, usize, TaskId)> {
    let from = (0..planned.len()).max_by_key(|&worker| planned[worker].len())?;
    let to = (0..planned.len()).min_by_key(|&worker| planned[worker].len())?;
    if planned[from].len() <= planned[to].len() + 1 {
        return None;
    }
    // Parts differ in cost, so each part is spread too.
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
    use crate::tests::Chance;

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
        let duties = assign(
            &tasks,
            &vec![Holdings::new(); 4],
            &['a', 'a', 'b', 'b'],
            usize::MAX,
        );
        assert_eq!(Vec::from_iter(duties.iter().map(Duties::len)), [1, 0, 1, 0]);
    }

    fn on_own_nodes(tasks: &BTreeMap<TaskId, bool>, workers: &[Holdings]) -> Vec<Duties> {
        assign(tasks, workers, &Vec::from_iter(0..workers.len()), 1)
    }

    fn caught_up(duties: &Duties) -> Holdings {
        let readiness = |duty| {
            if duty == Duty::Active {
                Readiness::Running
            } else {
                Readiness::CaughtUp
            }
        };
        duties
            .iter()
            .map(|(task, duty)| (*task, readiness(*duty)))
            .collect()
    }

    /// Rebalances until no worker warms up.
    fn settle(tasks: &BTreeMap<TaskId, bool>, workers: &mut Vec<Holdings>) -> Vec<Duties> {
        for _ in 0..10 {
            let duties = on_own_nodes(tasks, workers);
            for (task, has_state) in tasks {
                let with = |duty| {
                    (0..workers.len())
                        .filter(|&worker| duties[worker].get(task) == Some(&duty))
                        .collect::<Vec<_>>()
                };
                let [active] = with(Duty::Active)[..] else {
                    panic!("{task} has not one owner")
                };
                assert!(
                    !has_state || workers[active].contains_key(task),
                    "{task} has to wait for its state"
                );
                let copies = with(Duty::Standby).len() + with(Duty::WarmUp).len();
                assert_eq!(copies > 0, *has_state && workers.len() > 1);
            }
            *workers = duties.iter().map(caught_up).collect();
            if duties.iter().flatten().all(|(_, duty)| *duty != Duty::WarmUp) {
                return duties;
            }
        }
        panic!("the group does not come to rest");
    }

    #[test]
    fn while_workers_come_and_go_tasks_even_out_and_never_wait_for_their_state() {
        for mut chance in Chance::seeds(50) {
            let partitions = 1 + chance.below(12) as i32;
            let of_part =
                |part| (0..partitions).map(move |partition| (TaskId { part, partition }, part != 1));
            let tasks = (0..=chance.below(3) as usize).flat_map(of_part).collect();
            let mut workers = vec![caught_up(&on_own_nodes(&tasks, &[Holdings::new()])[0])];
            for _ in 0..12 {
                let at = chance.below(workers.len() as i64) as usize;
                if workers.len() > 1 && chance.below(3) == 0 {
                    workers.remove(at);
                } else {
                    workers.insert(at, Holdings::new());
                }
                let duties = settle(&tasks, &mut workers);
                let loads = duties
                    .iter()
                    .map(|duties| duties.values().filter(|duty| **duty == Duty::Active).count());
                assert!(loads.clone().max().unwrap() - loads.min().unwrap() <= 1);
                assert_eq!(
                    on_own_nodes(&tasks, &workers),
                    duties,
                    "nothing moves without a reason"
                );
            }
        }
    }
}
