//! Divides the tasks of a query among nodes: a pure function, which the leader of the query's group runs.
//!
//! 1. A task goes to the node with the best copy of its state.
//! 2. Tasks move from the busiest nodes to the idlest ones. A node without a good copy gets the task only to *warm up*,
//!    and asks for another rebalance when it has caught up (KIP-441). The task keeps running meanwhile.
//! 3. Other nodes get *standby* copies.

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

/// How soon a node could run a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Readiness {
    /// The node has a copy that may be far behind.
    Stored,
    CaughtUp,
    Running,
}

/// What a node does with a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Duty {
    Active,
    Standby,
    WarmUp,
}

/// The tasks of which a node has something.
pub type Holdings = BTreeMap<TaskId, Readiness>;

pub type Duties = BTreeMap<TaskId, Duty>;

/// The duties of each node. `tasks` says for each task whether it has state.
pub fn assign(tasks: &BTreeMap<TaskId, bool>, nodes: &[Holdings], standbys: usize) -> Vec<Duties> {
    let readiness = |node: usize, task: &TaskId| nodes[node].get(task).copied();
    let mut planned = vec![Vec::new(); nodes.len()];
    let mut duties = vec![Duties::new(); nodes.len()];
    for task in tasks.keys() {
        let best = (0..nodes.len()).min_by_key(|&node| (Reverse(readiness(node, task)), planned[node].len()));
        let Some(best) = best else { return duties };
        planned[best].push(*task);
        duties[best].insert(*task, Duty::Active);
    }
    while let Some((from, to, task)) = next_move(&planned, nodes) {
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
        let mut others: Vec<_> = (0..nodes.len())
            .filter(|&node| !duties[node].contains_key(task))
            .collect();
        others.sort_by_key(|&node| (Reverse(readiness(node, task)), duties[node].len()));
        for node in others.into_iter().take(standbys) {
            duties[node].insert(*task, Duty::Standby);
        }
    }
    duties
}

/// A move that evens out the nodes: from which, to which, and the task.
fn next_move(planned: &[Vec<TaskId>], nodes: &[Holdings]) -> Option<(usize, usize, TaskId)> {
    let from = (0..planned.len()).max_by_key(|&node| planned[node].len())?;
    let to = (0..planned.len()).min_by_key(|&node| planned[node].len())?;
    if planned[from].len() <= planned[to].len() + 1 {
        return None;
    }
    // Parts differ in cost, so each part is spread too.
    let mut surplus: BTreeMap<usize, i64> = BTreeMap::new();
    for (node, sign) in [(from, 1), (to, -1)] {
        for task in &planned[node] {
            *surplus.entry(task.part).or_default() += sign;
        }
    }
    let task = planned[from]
        .iter()
        .max_by_key(|task| (surplus[&task.part], nodes[to].get(task)))?;
    Some((from, to, *task))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::Chance;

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

    /// Rebalances until no node warms up.
    fn settle(tasks: &BTreeMap<TaskId, bool>, nodes: &mut Vec<Holdings>) -> Vec<Duties> {
        for _ in 0..10 {
            let duties = assign(tasks, nodes, 1);
            for (task, has_state) in tasks {
                let with = |duty| {
                    (0..nodes.len())
                        .filter(|&node| duties[node].get(task) == Some(&duty))
                        .collect::<Vec<_>>()
                };
                let [active] = with(Duty::Active)[..] else {
                    panic!("{task} has not one owner")
                };
                assert!(
                    !has_state || nodes[active].contains_key(task),
                    "{task} has to wait for its state"
                );
                let copies = with(Duty::Standby).len() + with(Duty::WarmUp).len();
                assert_eq!(copies > 0, *has_state && nodes.len() > 1);
            }
            *nodes = duties.iter().map(caught_up).collect();
            if duties.iter().flatten().all(|(_, duty)| *duty != Duty::WarmUp) {
                return duties;
            }
        }
        panic!("the group does not come to rest");
    }

    #[test]
    fn while_nodes_come_and_go_tasks_even_out_and_never_wait_for_their_state() {
        for mut chance in Chance::seeds(50) {
            let partitions = 1 + chance.below(12) as i32;
            let of_part =
                |part| (0..partitions).map(move |partition| (TaskId { part, partition }, part != 1));
            let tasks = (0..=chance.below(3) as usize).flat_map(of_part).collect();
            let mut nodes = vec![caught_up(&assign(&tasks, &[Holdings::new()], 1)[0])];
            for _ in 0..12 {
                let at = chance.below(nodes.len() as i64) as usize;
                if nodes.len() > 1 && chance.below(3) == 0 {
                    nodes.remove(at);
                } else {
                    nodes.insert(at, Holdings::new());
                }
                let duties = settle(&tasks, &mut nodes);
                let loads = duties
                    .iter()
                    .map(|duties| duties.values().filter(|duty| **duty == Duty::Active).count());
                assert!(loads.clone().max().unwrap() - loads.min().unwrap() <= 1);
                assert_eq!(
                    assign(&tasks, &nodes, 1),
                    duties,
                    "nothing moves without a reason"
                );
            }
        }
    }
}
