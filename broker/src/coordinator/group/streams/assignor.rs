//! Assigns the tasks of a streams group. `sticky`, the only assignor, keeps tasks where they are, because moving one
//! means restoring its state elsewhere.
//!
//! It assigns stateful tasks first and stateless tasks next, so that both are spread evenly, and standbys last. A
//! standby is useful only in another process than its active task.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use klamm_protocol::Str;

use super::topology::PlannedSubtopology;

/// The name of the assignor.
pub(super) const STICKY: &str = "sticky";

/// A task: a subtopology, and the partition of its topics.
pub(in crate::coordinator::group) type TaskId = (Str, i32);

/// What a member does with a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::coordinator::group) enum TaskRole {
    /// It runs the task.
    Active,
    /// It keeps a copy of the task's state.
    Standby,
    /// It restores the task's state in order to run the task later. Kafka 4.4 has this role, but no assignor that uses
    /// it.
    Warmup,
}

/// Tasks with their roles.
pub(in crate::coordinator::group) type TaskRoles = BTreeMap<TaskId, TaskRole>;

/// A member that tasks are assigned to.
pub(super) struct MemberSpec<'a> {
    pub process_id: &'a str,
    /// Its current target assignment.
    pub current: &'a TaskRoles,
    /// The offsets of the state stores on its disk, which may be left from an earlier run.
    pub offsets: &'a BTreeMap<TaskId, i64>,
}

/// Assigns all tasks, with this number of standbys for each stateful task as far as there are enough processes. Returns
/// the tasks of each member.
pub(super) fn assign(
    subtopologies: &[PlannedSubtopology],
    candidates: &[MemberSpec<'_>],
    standbys: usize,
) -> Vec<TaskRoles> {
    if candidates.is_empty() {
        return Vec::new();
    }
    let tasks_of = |is_stateful: bool| -> Vec<TaskId> {
        let subtopologies = subtopologies
            .iter()
            .filter(|subtopology| subtopology.is_stateful == is_stateful);
        let tasks = subtopologies
            .flat_map(|subtopology| (0..subtopology.tasks).map(|number| (subtopology.name.clone(), number)));
        tasks.collect()
    };
    let stateful = tasks_of(true);
    let mut builder = AssignmentBuilder::new(candidates);
    builder.assign_active(&stateful);
    builder.assign_active(&tasks_of(false));
    builder.assign_standbys(&stateful, standbys);
    builder.assignments
}

struct AssignmentBuilder<'a> {
    candidates: &'a [MemberSpec<'a>],
    /// The new tasks of each member.
    assignments: Vec<TaskRoles>,
    /// The member that runs each task.
    owners: BTreeMap<&'a TaskId, usize>,
    /// Members that have a copy of its state, the best first.
    copies: BTreeMap<&'a TaskId, Vec<usize>>,
    /// Members in the order in which they get more tasks: the first of each process, then the second of each.
    round_robin: Vec<usize>,
}

impl<'a> AssignmentBuilder<'a> {
    fn new(candidates: &'a [MemberSpec<'a>]) -> AssignmentBuilder<'a> {
        let mut owners = BTreeMap::new();
        let mut ranked: BTreeMap<&TaskId, Vec<_>> = BTreeMap::new();
        let mut seen: BTreeMap<&str, usize> = BTreeMap::new();
        let mut round_robin = Vec::with_capacity(candidates.len());
        for (member, candidate) in candidates.iter().enumerate() {
            for (task, role) in candidate.current {
                if *role == TaskRole::Active {
                    owners.insert(task, member);
                } else {
                    let offset = candidate.offsets.get(task).copied().unwrap_or(0);
                    ranked
                        .entry(task)
                        .or_default()
                        .push((false, Reverse(offset), member));
                }
            }
            let others = candidate.offsets.iter();
            for (task, offset) in others.filter(|(task, _)| !candidate.current.contains_key(*task)) {
                ranked
                    .entry(task)
                    .or_default()
                    .push((true, Reverse(*offset), member));
            }
            let siblings = seen.entry(candidate.process_id).or_default();
            round_robin.push((*siblings, member));
            *siblings += 1;
        }
        round_robin.sort_unstable();
        let copies = ranked.into_iter().map(|(task, mut ranked)| {
            ranked.sort_unstable();
            (task, ranked.into_iter().map(|(_, _, member)| member).collect())
        });
        AssignmentBuilder {
            candidates,
            assignments: vec![TaskRoles::new(); candidates.len()],
            owners,
            copies: copies.collect(),
            round_robin: round_robin.into_iter().map(|(_, member)| member).collect(),
        }
    }

    /// Gives each of these tasks to one member. Afterwards no member has more than one task more than another.
    fn assign_active(&mut self, tasks: &[TaskId]) {
        let all = tasks.len() + self.assignments.iter().map(TaskRoles::len).sum::<usize>();
        let least = all / self.assignments.len();
        let above = self
            .assignments
            .iter()
            .filter(|assignments| assignments.len() > least)
            .count();
        // This many members may still get one task more than the others.
        let mut extra = all % self.assignments.len() - above;
        let (mut surplus, mut left) = (Vec::new(), Vec::new());
        for task in tasks {
            match self.owners.get(task) {
                Some(owner) if self.assignments[*owner].len() < least => {
                    self.assignments[*owner].insert(task.clone(), TaskRole::Active);
                }
                Some(owner) => surplus.push((task, *owner)),
                None => left.push(task),
            }
        }
        let mut takes = |assignments: &mut TaskRoles, task: &TaskId| {
            if assignments.len() >= least {
                if assignments.len() > least || extra == 0 {
                    return false;
                }
                extra -= 1;
            }
            assignments.insert(task.clone(), TaskRole::Active);
            true
        };
        for (task, owner) in surplus {
            if !takes(&mut self.assignments[owner], task) {
                left.push(task);
            }
        }
        left.sort_unstable();
        left.retain(|task| {
            let mut copies = self.copies.get(task).into_iter().flatten();
            !copies.any(|member| takes(&mut self.assignments[*member], task))
        });
        let of_size = |assignments: &[TaskRoles], fits: &dyn Fn(usize) -> bool| -> VecDeque<usize> {
            let round_robin = self.round_robin.iter().copied();
            round_robin
                .filter(|member| fits(assignments[*member].len()))
                .collect()
        };
        let mut round_robin = of_size(&self.assignments, &|size| size < least);
        for task in left {
            if round_robin.is_empty() {
                round_robin = of_size(&self.assignments, &|size| size == least);
            }
            let member = round_robin.pop_front().expect("there is room for every task");
            self.assignments[member].insert(task.clone(), TaskRole::Active);
            if self.assignments[member].len() < least {
                round_robin.push_back(member);
            }
        }
    }

    /// Assigns standbys of these tasks to members in other processes.
    fn assign_standbys(&mut self, tasks: &[TaskId], standbys: usize) {
        let mut loads = ProcessLoads::new(self.candidates, &self.assignments);
        let standbys = standbys.min(loads.processes.len() - 1);
        if standbys == 0 {
            return;
        }
        let all = tasks.len() * standbys + self.assignments.iter().map(TaskRoles::len).sum::<usize>();
        let most = all.div_ceil(self.assignments.len());
        // The processes that have each task.
        let mut task_processes: BTreeMap<TaskId, Vec<&str>> = BTreeMap::new();
        for (assignments, candidate) in self.assignments.iter().zip(self.candidates) {
            task_processes.extend(
                assignments
                    .keys()
                    .map(|task| (task.clone(), vec![candidate.process_id])),
            );
        }
        for task in tasks {
            let Some(task_processes) = task_processes.get_mut(task) else {
                continue;
            };
            let copies = self.copies.get(task).into_iter().flatten();
            for member in self.owners.get(task).into_iter().chain(copies).copied() {
                let process = self.candidates[member].process_id;
                if task_processes.len() <= standbys
                    && !task_processes.contains(&process)
                    && self.assignments[member].len() < most
                {
                    task_processes.push(process);
                    loads.add(process, member);
                    self.assignments[member].insert(task.clone(), TaskRole::Standby);
                }
            }
        }
        for task in tasks {
            let Some(task_processes) = task_processes.get_mut(task) else {
                continue;
            };
            while task_processes.len() <= standbys
                && let Some((process, member)) = loads.least_without(task_processes)
            {
                task_processes.push(process);
                loads.add(process, member);
                self.assignments[member].insert(task.clone(), TaskRole::Standby);
            }
        }
    }
}

/// How many tasks members have, by process.
struct ProcessLoads<'a> {
    /// The task count and index of each member, by process.
    processes: BTreeMap<&'a str, BTreeSet<(usize, usize)>>,
    /// The least loaded member of each process.
    least: BTreeSet<(usize, &'a str)>,
    /// The number of tasks of each member.
    sizes: Vec<usize>,
}

impl<'a> ProcessLoads<'a> {
    fn new(candidates: &[MemberSpec<'a>], assignments: &[TaskRoles]) -> ProcessLoads<'a> {
        let sizes: Vec<usize> = assignments.iter().map(TaskRoles::len).collect();
        let mut processes: BTreeMap<&str, BTreeSet<(usize, usize)>> = BTreeMap::new();
        for (member, candidate) in candidates.iter().enumerate() {
            let members = processes.entry(candidate.process_id).or_default();
            members.insert((sizes[member], member));
        }
        let least = processes
            .iter()
            .filter_map(|(process, members)| Some((members.first()?.0, *process)));
        ProcessLoads {
            least: least.collect(),
            processes,
            sizes,
        }
    }

    /// Counts one more task for a member.
    fn add(&mut self, process: &'a str, member: usize) {
        let Some(members) = self.processes.get_mut(process) else {
            return;
        };
        if let Some(first) = members.first() {
            self.least.remove(&(first.0, process));
        }
        members.remove(&(self.sizes[member], member));
        self.sizes[member] += 1;
        members.insert((self.sizes[member], member));
        self.least.extend(members.first().map(|first| (first.0, process)));
    }

    /// The least loaded member, with its process, outside of these processes.
    fn least_without(&self, task_processes: &[&str]) -> Option<(&'a str, usize)> {
        let mut processes = self.least.iter().map(|(_, process)| *process);
        let process = processes.find(|process| !task_processes.contains(process))?;
        Some((process, self.processes[process].first()?.1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::random::Random;

    fn below(random: &mut Random, end: usize) -> usize {
        (random.next() % end as u64) as usize
    }

    /// A member with the process that it belongs to.
    #[derive(Clone, Default)]
    struct StreamsMember {
        process_id: String,
        current: TaskRoles,
    }

    fn run(
        subtopologies: &[PlannedSubtopology],
        members: &[StreamsMember],
        standbys: usize,
    ) -> Vec<TaskRoles> {
        let offsets = BTreeMap::new();
        let candidates = members.iter().map(|member| MemberSpec {
            process_id: &member.process_id,
            current: &member.current,
            offsets: &offsets,
        });
        assign(subtopologies, &candidates.collect::<Vec<_>>(), standbys)
    }

    fn active(roles: &TaskRoles) -> BTreeSet<&TaskId> {
        let active = roles.iter().filter(|(_, role)| **role == TaskRole::Active);
        active.map(|(task, _)| task).collect()
    }

    /// Checks what must hold for every assignment.
    fn check(
        subtopologies: &[PlannedSubtopology],
        members: &[StreamsMember],
        assignments: &[TaskRoles],
        standbys: usize,
    ) {
        let mut all = BTreeMap::<TaskId, Vec<(TaskRole, &str)>>::new();
        for (roles, member) in assignments.iter().zip(members) {
            for (task, role) in roles {
                all.entry(task.clone())
                    .or_default()
                    .push((*role, &member.process_id));
            }
        }
        let processes: BTreeSet<&str> = members.iter().map(|member| member.process_id.as_str()).collect();
        let mut count = 0;
        for subtopology in subtopologies {
            for number in 0..subtopology.tasks {
                let task_processes = &all[&(subtopology.name.clone(), number)];
                let copies = if subtopology.is_stateful {
                    standbys.min(processes.len() - 1)
                } else {
                    0
                };
                let active = task_processes.iter().filter(|entry| entry.0 == TaskRole::Active);
                assert_eq!(
                    (active.count(), task_processes.len()),
                    (1, 1 + copies),
                    "each task runs once"
                );
                let distinct: BTreeSet<&str> = task_processes.iter().map(|entry| entry.1).collect();
                assert_eq!(
                    distinct.len(),
                    task_processes.len(),
                    "a copy is in another process"
                );
                count += 1;
            }
        }
        assert_eq!(all.len(), count, "there are no other tasks");
        for is_stateful in [true, false] {
            // Tasks with state are spread evenly, and so are all tasks.
            let counts = |roles: &TaskRoles| {
                let has_state = |task: &TaskId| {
                    subtopologies
                        .iter()
                        .any(|subtopology| subtopology.name == task.0 && subtopology.is_stateful)
                };
                active(roles)
                    .into_iter()
                    .filter(|task| !is_stateful || has_state(task))
                    .count()
            };
            let counts: Vec<usize> = assignments.iter().map(counts).collect();
            let spread = counts.iter().max().unwrap() - counts.iter().min().unwrap();
            assert!(spread <= 1, "{counts:?}");
        }
    }

    fn random_parts(random: &mut Random) -> Vec<PlannedSubtopology> {
        let subtopologies = 1 + below(random, 4);
        let subtopologies = (0..subtopologies).map(|number| PlannedSubtopology {
            name: number.to_string().into(),
            tasks: below(random, 9) as i32,
            is_stateful: below(random, 2) == 0,
        });
        subtopologies.collect()
    }

    #[test]
    fn every_task_runs_once_and_none_moves_without_need() {
        for seed in 0..2_000 {
            let random = &mut Random::new(seed);
            let subtopologies = random_parts(random);
            let standbys = below(random, 3);
            let mut members: Vec<StreamsMember> = Vec::new();
            for step in 0..8 {
                if members.is_empty() || below(random, 3) > 0 {
                    let process_id = below(random, 5).to_string();
                    members.push(StreamsMember {
                        process_id,
                        ..StreamsMember::default()
                    });
                } else {
                    members.swap_remove(below(random, members.len()));
                }
                if members.is_empty() {
                    continue;
                }
                let assignments = run(&subtopologies, &members, standbys);
                check(&subtopologies, &members, &assignments, standbys);
                for (member, assignments) in members.iter_mut().zip(assignments) {
                    member.current = assignments;
                }
                let again = run(&subtopologies, &members, standbys);
                for (member, again) in members.iter().zip(&again) {
                    assert_eq!(active(&member.current), active(again), "seed {seed}, step {step}");
                }
            }
        }
    }

    #[test]
    fn a_member_that_joins_gets_its_share_and_nothing_else_moves() {
        for seed in 0..500 {
            let random = &mut Random::new(seed);
            let tasks = 1 + below(random, 40) as i32;
            let subtopologies = [PlannedSubtopology {
                name: "0".into(),
                tasks,
                is_stateful: true,
            }];
            let count = 1 + below(random, 8);
            let mut members = vec![StreamsMember::default(); count];
            let assignments = run(&subtopologies, &members, 0);
            for (member, assignments) in members.iter_mut().zip(assignments) {
                member.current = assignments;
            }
            members.push(StreamsMember::default());
            let assignments = run(&subtopologies, &members, 0);
            let kept = members.iter().zip(&assignments);
            let kept = kept.map(|(member, assignments)| {
                active(&member.current).intersection(&active(assignments)).count()
            });
            let moved = tasks as usize - kept.sum::<usize>();
            assert_eq!(moved, assignments[count].len(), "seed {seed}");
            assert_eq!(moved, tasks as usize / (count + 1), "seed {seed}");
        }
    }

    #[test]
    fn a_task_moves_to_where_its_state_is() {
        let subtopologies = [PlannedSubtopology {
            name: "0".into(),
            tasks: 3,
            is_stateful: true,
        }];
        let member = |process_id: &str| StreamsMember {
            process_id: process_id.to_owned(),
            ..StreamsMember::default()
        };
        let mut members = vec![member("a"), member("b"), member("c")];
        let assignments = run(&subtopologies, &members, 1);
        for (member, assignments) in members.iter_mut().zip(assignments) {
            member.current = assignments;
        }
        let gone = members.remove(0);
        let assignments = run(&subtopologies, &members, 1);
        for task in active(&gone.current) {
            let heir = assignments
                .iter()
                .position(|assignments| assignments[task] == TaskRole::Active)
                .unwrap();
            assert_eq!(
                members[heir].current.get(task),
                Some(&TaskRole::Standby),
                "{task:?}"
            );
        }
    }

    #[test]
    fn after_a_restart_tasks_run_where_their_states_are_on_disk() {
        let subtopologies = [PlannedSubtopology {
            name: "0".into(),
            tasks: 4,
            is_stateful: true,
        }];
        let on_disk = [[1, 2], [0, 3]].map(|numbers| numbers.map(|number| (("0".into(), number), 5)));
        let on_disk: [BTreeMap<TaskId, i64>; 2] = on_disk.map(BTreeMap::from);
        let nothing = TaskRoles::new();
        let candidates = ["a", "b"]
            .into_iter()
            .zip(&on_disk)
            .map(|(process_id, offsets)| MemberSpec {
                process_id,
                current: &nothing,
                offsets,
            });
        let assignments = assign(&subtopologies, &candidates.collect::<Vec<_>>(), 0);
        for (assignments, on_disk) in assignments.iter().zip(&on_disk) {
            assert!(assignments.keys().eq(on_disk.keys()), "{assignments:?}");
        }
    }
}
