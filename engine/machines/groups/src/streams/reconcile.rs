//! Moves a member towards its target: it revokes tasks first, and then receives those that are free.

use std::collections::{BTreeMap, BTreeSet};

use super::member::Member;
use super::{Assignment, CurrentAssignment, Task};
use crate::record::MemberState;

/// An index of the tasks that members have been assigned and have not yet revoked.
#[derive(Debug, Default)]
pub(super) struct Ownership {
    active: BTreeSet<Task>,
    by_process: BTreeMap<String, BTreeSet<Task>>,
}

impl Ownership {
    pub(super) fn add(&mut self, member: &Member) {
        self.active
            .extend(member.current.active_since.keys().cloned());
        if member.current.tasks().next().is_some() {
            let tasks = self.by_process.entry(member.metadata.process.clone());
            tasks.or_default().extend(member.current.tasks().cloned());
        }
    }

    pub(super) fn remove(&mut self, member: &Member) {
        for task in member.current.active_since.keys() {
            self.active.remove(task);
        }
        if let Some(tasks) = self.by_process.get_mut(&member.metadata.process) {
            for task in member.current.tasks() {
                tasks.remove(task);
            }
            if tasks.is_empty() {
                self.by_process.remove(&member.metadata.process);
            }
        }
    }
}

impl Member {
    /// Returns the member's next state, or `None` if it cannot progress. `owned` is the set of
    /// tasks that its heartbeat reported.
    pub(super) fn reconciled(
        &self,
        target_epoch: i32,
        owned: Option<&Assignment>,
        ownership: &Ownership,
    ) -> Option<CurrentAssignment> {
        let current = &self.current;
        let may_run = |tasks: &Assignment| {
            !tasks.is_empty() && owned.is_none_or(|owned| !owned.is_disjoint(tasks))
        };
        if current.is_reconciled_to(target_epoch) || may_run(&current.revoking) {
            return None;
        }
        let surplus = current.assigned.without(&self.target);
        let mut next = CurrentAssignment {
            epoch: current.epoch,
            previous_epoch: current.previous_epoch,
            assigned: current.assigned.without(&surplus),
            ..CurrentAssignment::default()
        };
        let mut retained = next.assigned.active.clone();
        if may_run(&surplus) {
            retained.extend(surplus.active.iter().cloned());
            next.state = MemberState::UnrevokedPartitions;
            next.revoking = surplus;
        } else {
            self.advance(&mut next, target_epoch, ownership);
        }
        let since = current
            .active_since
            .iter()
            .filter(|(task, _)| retained.contains(task));
        next.active_since
            .extend(since.map(|(task, epoch)| (task.clone(), *epoch)));
        (next != *current).then_some(next)
    }

    /// Enters the target epoch, and adds the target's tasks that no other member blocks.
    fn advance(&self, next: &mut CurrentAssignment, epoch: i32, ownership: &Ownership) {
        if next.epoch != epoch {
            next.previous_epoch = std::mem::replace(&mut next.epoch, epoch);
        }
        // The index still lists the tasks that this member has just revoked.
        let owned: BTreeSet<_> = self.current.tasks().collect();
        let in_process = ownership.by_process.get(&self.metadata.process);
        let is_free =
            |task: &Task| owned.contains(task) || in_process.is_none_or(|it| !it.contains(task));
        let desired = self.target.without(&next.assigned);
        for task in desired.active.into_iter().filter(is_free) {
            if self.current.active_since.contains_key(&task) || !ownership.active.contains(&task) {
                next.active_since.insert(task.clone(), epoch);
                next.assigned.active.insert(task);
            }
        }
        next.assigned
            .standby
            .extend(desired.standby.into_iter().filter(is_free));
        if next.assigned != self.target {
            next.state = MemberState::UnreleasedPartitions;
        }
    }
}
