//! The sticky task assignor.
//!
//! The members' numbers of active tasks differ by at most one. Within that bound, an active task
//! stays on its member, or else moves to a process that has its state, or else to the least loaded
//! member. A stateful task gets its standby replicas on as many other processes as are available.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use millrace_model::sort;

use super::layout::TaskRange;
use super::member::Member;
use super::{Assignment, Task};

/// The assignor's name in group descriptions.
pub(super) const NAME: &str = "sticky";

/// The resolution at which the average loads of processes are compared.
const LOAD_SCALE: usize = 1 << 10;

/// Returns the new target of each member, in the order of `members`.
pub(super) fn assign(members: &[&Member], ranges: &[TaskRange], standbys: u32) -> Vec<Assignment> {
    let mut targets = vec![Assignment::default(); members.len()];
    if members.is_empty() {
        return targets;
    }
    let mut placements = placements(members, ranges);
    let mut loads = Loads::new(members);
    place_active(&mut placements, &mut loads);
    let standbys = (standbys as usize).min(loads.processes.len() - 1);
    place_standbys(&mut placements, &mut loads, standbys);
    for Placement { task, members, .. } in placements {
        for standby in &members[1..] {
            targets[*standby].standby.insert(task.clone());
        }
        targets[members[0]].active.insert(task);
    }
    targets
}

/// A task with its previous and new members, which are identified by index.
struct Placement {
    task: Task,
    is_stateful: bool,
    previous_active: Option<usize>,
    previous_standbys: Vec<usize>,
    /// The active member, followed by the standbys.
    members: Vec<usize>,
}

impl Placement {
    fn previous(&self) -> impl Iterator<Item = usize> {
        self.previous_standbys
            .iter()
            .copied()
            .chain(self.previous_active)
    }
}

fn placements(members: &[&Member], ranges: &[TaskRange]) -> Vec<Placement> {
    let (mut placements, mut indexes) = (Vec::new(), BTreeMap::new());
    for range in ranges {
        indexes.insert(
            &range.subtopology,
            placements.len()..placements.len() + range.count as usize,
        );
        placements.extend((0..range.count).map(|partition| Placement {
            task: Task {
                subtopology: Arc::clone(&range.subtopology),
                partition,
            },
            is_stateful: range.is_stateful,
            previous_active: None,
            previous_standbys: Vec::new(),
            members: Vec::new(),
        }));
    }
    let index = |task: &Task| {
        indexes
            .get(&task.subtopology)?
            .clone()
            .nth(task.partition as usize)
    };
    for (member, Member { target, .. }) in members.iter().enumerate() {
        for at in target.active.iter().filter_map(index) {
            placements[at].previous_active = Some(member);
        }
        for at in target.standby.iter().filter_map(index) {
            placements[at].previous_standbys.push(member);
        }
    }
    placements
}

fn place_active(placements: &mut [Placement], loads: &mut Loads) {
    let quota = placements.len() / loads.member_loads.len();
    let mut spare = placements.len() % loads.member_loads.len();
    let mut try_place = |loads: &mut Loads, placement: &mut Placement, member: usize| {
        let load = loads.member_loads[member];
        if load < quota || (load == quota && spare > 0) {
            spare -= usize::from(load == quota);
            loads.place(placement, member);
        }
    };
    // In partition order, an overloaded member keeps an equal share of each subtopology.
    let mut by_partition: Vec<_> = placements.iter_mut().collect();
    sort::by_key(&mut by_partition, |it| it.task.partition);
    for placement in by_partition {
        if let Some(member) = placement.previous_active {
            try_place(loads, placement, member);
        }
    }
    for placement in placements
        .iter_mut()
        .filter(|it| it.members.is_empty() && it.is_stateful)
    {
        let processes = placement.previous().map(|member| loads.process_of[member]);
        if let Some(rank) = processes.map(|it| loads.processes[it].rank()).min() {
            try_place(loads, placement, rank.member);
        }
    }
    for placement in placements.iter_mut().filter(|it| it.members.is_empty()) {
        loads.place_on_least_loaded(placement);
    }
}

fn place_standbys(placements: &mut [Placement], loads: &mut Loads, standbys: usize) {
    let active = placements.len();
    let mut stateful: Vec<_> = placements.iter_mut().filter(|it| it.is_stateful).collect();
    let quota = (active + standbys * stateful.len()).div_ceil(loads.member_loads.len());
    for placement in &mut stateful {
        let previous: Vec<_> = placement.previous().collect();
        for member in previous {
            if placement.members.len() <= standbys
                && loads.member_loads[member] < quota
                && loads.is_eligible(placement, member)
            {
                loads.place(placement, member);
            }
        }
    }
    for placement in stateful {
        while placement.members.len() <= standbys {
            loads.place_on_least_loaded(placement);
        }
    }
}

/// The number of tasks placed on each member and process.
struct Loads {
    member_loads: Vec<usize>,
    process_of: Vec<usize>,
    processes: Vec<Process>,
    /// The least loaded member of each process.
    ranking: BTreeSet<Rank>,
}

#[derive(Clone, Default)]
struct Process {
    load: usize,
    /// The load and index of each member.
    members: BTreeSet<(usize, usize)>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    member_load: usize,
    process_load: usize,
    member: usize,
}

impl Process {
    fn rank(&self) -> Rank {
        let (member_load, member) = *self.members.first().expect("a process has a member");
        Rank {
            member_load,
            process_load: self.load * LOAD_SCALE / self.members.len(),
            member,
        }
    }
}

impl Loads {
    fn new(members: &[&Member]) -> Self {
        let (mut indexes, mut process_of) = (BTreeMap::new(), Vec::new());
        for member in members {
            let next = indexes.len();
            process_of.push(*indexes.entry(&member.metadata.process).or_insert(next));
        }
        let mut processes = vec![Process::default(); indexes.len()];
        for (member, process) in process_of.iter().enumerate() {
            processes[*process].members.insert((0, member));
        }
        Self {
            member_loads: vec![0; members.len()],
            ranking: processes.iter().map(Process::rank).collect(),
            process_of,
            processes,
        }
    }

    fn place(&mut self, placement: &mut Placement, member: usize) {
        let process = &mut self.processes[self.process_of[member]];
        let load = &mut self.member_loads[member];
        self.ranking.remove(&process.rank());
        process.members.remove(&(*load, member));
        *load += 1;
        process.load += 1;
        process.members.insert((*load, member));
        self.ranking.insert(process.rank());
        placement.members.push(member);
    }

    fn place_on_least_loaded(&mut self, placement: &mut Placement) {
        let mut candidates = self.ranking.iter().map(|rank| rank.member);
        let member = candidates.find(|member| self.is_eligible(placement, *member));
        self.place(
            placement,
            member.expect("a task has no more replicas than there are processes"),
        );
    }

    /// Returns whether the member's process does not have the task yet.
    fn is_eligible(&self, placement: &Placement, member: usize) -> bool {
        let mut others = placement.members.iter();
        others.all(|other| self.process_of[*other] != self.process_of[member])
    }
}
