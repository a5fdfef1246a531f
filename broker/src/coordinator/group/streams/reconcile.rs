//! Moves a member from its current tasks to its target assignment, like `consumer::reconcile`, but each task has a
//! role: a member runs it, or keeps a copy of its state. Kafka: `CurrentAssignmentBuilder` of streams groups.
//!
//! An active task that becomes a standby: the member gets the standby at once, and gives up the active task. A standby
//! that becomes active: the member keeps the standby until the task is free.

use std::collections::BTreeMap;

use super::super::sessions::{self, MemberState};
use super::assignor::{TaskId, TaskRole, TaskRoles};

/// A task that a member has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::coordinator::group) struct OwnedTask {
    pub role: TaskRole,
    /// The assignment epoch since which the member may commit offsets for the task; 0 for a standby.
    pub since: i32,
}

impl OwnedTask {
    /// A task that a member gets in this epoch.
    pub(crate) fn new(role: TaskRole, epoch: i32) -> OwnedTask {
        let since = if role == TaskRole::Active { epoch } else { 0 };
        OwnedTask { role, since }
    }
}

/// Tasks of a member.
pub(in crate::coordinator::group) type OwnedTasks = BTreeMap<TaskId, OwnedTask>;

/// The current assignment of a streams group's member.
pub(in crate::coordinator::group) type CurrentAssignment = sessions::CurrentAssignment<TaskId, OwnedTask>;

/// The input for one step of a member's reconciliation.
pub(super) struct ReconcileInput<'a> {
    /// The epoch of the target assignment.
    pub epoch: i32,
    pub target: &'a TaskRoles,
    /// The tasks that the member reports; most heartbeats have none.
    pub owned: Option<&'a TaskRoles>,
}

impl CurrentAssignment {
    /// Whether it runs a task, or may still run it.
    pub(crate) fn runs(&self, task: &TaskId) -> bool {
        let held = [self.assigned.get(task), self.pending.get(task)];
        held.into_iter()
            .flatten()
            .any(|held| held.role == TaskRole::Active)
    }

    /// The member's next tasks and state; `None` if nothing changes. `is_free`: no other member blocks this
    /// task in this role.
    pub(super) fn next(
        &self,
        input: &ReconcileInput<'_>,
        is_free: impl Fn(&TaskId, TaskRole) -> bool,
    ) -> Option<CurrentAssignment> {
        let waits = match self.state {
            MemberState::Stable => self.epoch == input.epoch,
            MemberState::Unrevoked => is_still_owned(&self.pending, input),
            MemberState::Unreleased | MemberState::Unknown => false,
        };
        if waits {
            return None;
        }
        let next = self.step_towards_target(input, is_free);
        debug_assert!(
            next.assigned.keys().all(|task| input.target.contains_key(task)),
            "a member is assigned only tasks of its target assignment"
        );
        debug_assert!(
            next.pending.is_empty()
                || (next.epoch == self.epoch
                    && next.assigned.keys().all(|task| self.assigned.contains_key(task))),
            "a member gets no new task or epoch before it has revoked its old tasks"
        );
        (next != *self).then_some(next)
    }

    fn step_towards_target(
        &self,
        input: &ReconcileInput<'_>,
        is_free: impl Fn(&TaskId, TaskRole) -> bool,
    ) -> CurrentAssignment {
        let (mut assigned, mut pending) = (OwnedTasks::new(), OwnedTasks::new());
        for (task, held) in &self.assigned {
            let target_role = input.target.get(task).copied();
            let kept = match (held.role, target_role) {
                (role, Some(target_role)) if role == target_role => Some(*held),
                (TaskRole::Standby | TaskRole::Warmup, Some(TaskRole::Active)) => Some(*held),
                (role, target_role) => {
                    if role == TaskRole::Active || target_role.is_none() {
                        pending.insert(task.clone(), *held);
                    }
                    target_role.map(|role| OwnedTask::new(role, input.epoch))
                }
            };
            assigned.extend(kept.map(|held| (task.clone(), held)));
        }
        if is_still_owned(&pending, input) {
            return self.revoke(assigned, pending);
        }
        let mut state = MemberState::Stable;
        for (task, role) in input.target {
            if assigned.get(task).is_some_and(|held| held.role == *role) {
                continue;
            }
            if is_free(task, *role) {
                assigned.insert(task.clone(), OwnedTask::new(*role, input.epoch));
            } else {
                state = MemberState::Unreleased;
            }
        }
        self.advance_to(input.epoch, state, assigned)
    }
}

/// Whether the member may still have some of these tasks. Without a report, it may.
fn is_still_owned(pending: &OwnedTasks, input: &ReconcileInput<'_>) -> bool {
    let is_owned = |owned: &TaskRoles| {
        let mut pending = pending.iter();
        pending.any(|(task, held)| owned.get(task) == Some(&held.role))
    };
    !pending.is_empty() && input.owned.is_none_or(is_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tasks such as `0 1s 2w`: runs the first, has a copy of the second, and builds one of the third.
    fn roles(words: &str) -> TaskRoles {
        let roles = words.split_whitespace().map(|word| {
            let (number, role) = match word.strip_suffix('s') {
                Some(number) => (number, TaskRole::Standby),
                None => match word.strip_suffix('w') {
                    Some(number) => (number, TaskRole::Warmup),
                    None => (word, TaskRole::Active),
                },
            };
            (("part".into(), number.parse().unwrap()), role)
        });
        roles.collect()
    }

    fn tasks(words: &str) -> OwnedTasks {
        let tasks = roles(words).into_iter();
        tasks
            .map(|(task, role)| (task, OwnedTask::new(role, 1)))
            .collect()
    }

    fn show(tasks: &OwnedTasks) -> String {
        let tasks = tasks.iter().map(|((_, number), held)| match held.role {
            TaskRole::Active => format!("{number}"),
            TaskRole::Standby => format!("{number}s"),
            TaskRole::Warmup => format!("{number}w"),
        });
        tasks.collect::<Vec<_>>().join(" ")
    }

    fn current(epoch: i32, state: MemberState, assigned: &str, pending: &str) -> CurrentAssignment {
        CurrentAssignment {
            epoch,
            previous_epoch: epoch,
            state,
            assigned: tasks(assigned),
            pending: tasks(pending),
        }
    }

    /// The next state of a member when its target in epoch 3 is `target` and other members block `taken`.
    #[track_caller]
    fn check(from: &CurrentAssignment, target: &str, owned: Option<&str>, taken: &str, expected: &str) {
        let (target, owned, taken) = (roles(target), owned.map(roles), roles(taken));
        let input = ReconcileInput {
            epoch: 3,
            target: &target,
            owned: owned.as_ref(),
        };
        let next = from.next(&input, |task, role| taken.get(task) != Some(&role));
        let shown = next.map_or("-".to_owned(), |next| {
            let (assigned, pending) = (show(&next.assigned), show(&next.pending));
            format!("{} {:?} [{assigned}] [{pending}]", next.epoch, next.state)
        });
        assert_eq!(shown, expected);
    }

    #[test]
    fn a_member_gives_up_before_it_gets() {
        let stable = current(2, MemberState::Stable, "0 1 5s", "");
        check(&stable, "1 2", None, "", "2 Unrevoked [1] [0 5s]");
        let unrevoked = current(2, MemberState::Unrevoked, "1", "0 5s");
        check(&unrevoked, "1 2", None, "", "-");
        check(&unrevoked, "1 2", Some("1 5s"), "", "-");
        check(&unrevoked, "1 2", Some("1"), "", "3 Stable [1 2] []");
        check(&unrevoked, "1 2", Some("1"), "2", "3 Unreleased [1] []");
    }

    #[test]
    fn a_copy_stays_until_its_task_may_run_here() {
        let stable = current(2, MemberState::Stable, "0s", "");
        check(&stable, "0", None, "0", "3 Unreleased [0s] []");
        let waiting = current(3, MemberState::Unreleased, "0s", "");
        check(&waiting, "0", None, "0", "-");
        check(&waiting, "0", None, "", "3 Stable [0] []");
    }

    #[test]
    fn a_task_that_stops_running_here_becomes_a_copy_at_once() {
        let stable = current(2, MemberState::Stable, "0 1w", "");
        check(&stable, "0s 1s", None, "", "2 Unrevoked [0s 1s] [0]");
        let unrevoked = current(2, MemberState::Unrevoked, "0s 1s", "0");
        check(&unrevoked, "0s 1s", Some("0 1s"), "", "-");
        check(&unrevoked, "0s 1s", Some("0s 1s"), "", "3 Stable [0s 1s] []");
    }

    #[test]
    fn a_member_that_has_its_target_assignment_does_not_change() {
        check(
            &current(3, MemberState::Stable, "0", ""),
            "0",
            Some("0"),
            "0",
            "-",
        );
    }
}
