//! The `uniform` assignor: balances partitions while moving as few as possible.
//!
//! If all members have the same subscription, their partition counts differ by at most one. Members
//! keep their partitions up to that quota, and the rest are dealt round-robin so that each topic is
//! spread out.
//!
//! Otherwise, members keep their partitions and free ones go to the least loaded subscriber.
//! Partitions then move from the most to the least loaded subscriber of their topic while that
//! improves the balance.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use millrace_model::{TopicId, sort};

use super::{Assignment, MemberSpec, Spec};
use crate::consumer::Partitions;

/// A safety limit on balancing rounds. Each move lowers the sum of squared loads, so balancing
/// terminates by itself, normally within a few rounds.
const MAX_BALANCE_ROUNDS: usize = 64;

pub(super) fn assign(spec: &Spec) -> Assignment {
    let members: Vec<(&String, &MemberSpec)> = spec.members.iter().collect();
    let targets = match spec.common_topics() {
        Some(topics) => homogeneous(spec, topics, &members),
        None => heterogeneous(spec, &members),
    };
    let ids = members.iter().map(|(id, _)| (*id).clone());
    ids.zip(targets).collect()
}

fn homogeneous(
    spec: &Spec,
    topics: &BTreeSet<TopicId>,
    members: &[(&String, &MemberSpec)],
) -> Vec<Partitions> {
    let counts: Vec<(TopicId, u32)> = topics.iter().map(|t| (*t, spec.partitions(*t))).collect();
    let total: usize = counts.iter().map(|(_, count)| *count as usize).sum();
    let (quota, mut remainder) = (total / members.len(), total % members.len());
    let mut free: Partitions = counts
        .iter()
        .flat_map(|(topic, count)| (0..*count).map(|partition| (*topic, partition)))
        .collect();
    let mut targets = vec![Partitions::new(); members.len()];
    let mut remaining_quotas = vec![quota; members.len()];
    for (at, (_, member)) in members.iter().enumerate() {
        for (topic, partition) in member.current.iter() {
            if remaining_quotas[at] == 0 {
                // A member may keep one extra partition while the remainder allows it.
                if remainder == 0 || targets[at].len() > quota {
                    break;
                }
                if free.remove(topic, partition) {
                    targets[at].insert(topic, partition);
                    remainder -= 1;
                    break;
                }
            } else if free.remove(topic, partition) {
                targets[at].insert(topic, partition);
                remaining_quotas[at] -= 1;
            }
        }
    }
    for (at, target) in targets.iter().enumerate() {
        if remainder > 0 && target.len() <= quota {
            remaining_quotas[at] += 1;
            remainder -= 1;
        }
    }
    let mut round_robin: VecDeque<usize> = (0..members.len())
        .filter(|at| remaining_quotas[*at] > 0)
        .collect();
    for (topic, partition) in free.iter() {
        let at = round_robin
            .pop_front()
            .expect("the members' remaining quotas add up to the unassigned partitions");
        targets[at].insert(topic, partition);
        remaining_quotas[at] -= 1;
        if remaining_quotas[at] > 0 {
            round_robin.push_back(at);
        }
    }
    targets
}

/// A topic's subscribers and partition owners, as member indexes.
struct Topic {
    subscribers: Vec<usize>,
    owners: Vec<Option<usize>>,
}

fn heterogeneous(spec: &Spec, members: &[(&String, &MemberSpec)]) -> Vec<Partitions> {
    let mut topics = BTreeMap::new();
    for (at, (_, member)) in members.iter().enumerate() {
        for topic in &*member.topics {
            let new = || Topic {
                subscribers: Vec::new(),
                owners: vec![None; spec.partitions(*topic) as usize],
            };
            topics
                .entry(*topic)
                .or_insert_with(new)
                .subscribers
                .push(at);
        }
    }
    let mut loads = vec![0usize; members.len()];
    for (at, (_, member)) in members.iter().enumerate() {
        for (topic, partition) in member.current.iter() {
            if !member.topics.contains(&topic) {
                continue;
            }
            let owners = topics.get_mut(&topic).map(|topic| &mut topic.owners);
            if let Some(owner @ None) = owners.and_then(|owners| owners.get_mut(partition as usize))
            {
                *owner = Some(at);
                loads[at] += 1;
            }
        }
    }
    // Topics with the fewest subscribers go first because they have the least choice.
    let mut order: Vec<&mut Topic> = topics.values_mut().collect();
    sort::by_key(&mut order, |topic| topic.subscribers.len());
    for topic in &mut order {
        topic.fill(&mut loads);
    }
    for _ in 0..MAX_BALANCE_ROUNDS {
        let moved = order.iter_mut().map(|topic| topic.balance(&mut loads));
        if moved.sum::<usize>() == 0 {
            break;
        }
    }
    let mut targets = vec![Partitions::new(); members.len()];
    for (id, topic) in &topics {
        for (partition, owner) in (0..).zip(&topic.owners) {
            let at = owner.expect("every assigned topic has a subscriber");
            targets[at].insert(*id, partition);
        }
    }
    targets
}

impl Topic {
    /// Assigns each free partition to the least loaded subscriber.
    fn fill(&mut self, loads: &mut [usize]) {
        let mut min = self.by_load(loads);
        for owner in self.owners.iter_mut().filter(|owner| owner.is_none()) {
            let (load, at) = min
                .pop_first()
                .expect("every assigned topic has a subscriber");
            min.insert((load + 1, at));
            loads[at] += 1;
            *owner = Some(at);
        }
    }

    /// Moves partitions from the most to the least loaded subscriber while that improves the
    /// balance. Returns the number moved.
    fn balance(&mut self, loads: &mut [usize]) -> usize {
        let mut owned: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for (partition, owner) in self.owners.iter().enumerate() {
            let at = owner.expect("every partition has an owner");
            owned.entry(at).or_default().push(partition);
        }
        let mut min = self.by_load(loads);
        let mut max: BTreeSet<(usize, usize)> = owned.keys().map(|at| (loads[*at], *at)).collect();
        let mut moved = 0;
        while let (Some(&(high, from)), Some(&(low, to))) = (max.last(), min.first())
            && high >= low + 2
        {
            let partitions = owned
                .get_mut(&from)
                .expect("the member owns at least one partition");
            let partition = partitions
                .pop()
                .expect("the member owns at least one partition");
            let is_last = partitions.is_empty();
            self.owners[partition] = Some(to);
            owned.entry(to).or_default().push(partition);
            for (at, load) in [(from, high - 1), (to, low + 1)] {
                min.remove(&(loads[at], at));
                max.remove(&(loads[at], at));
                loads[at] = load;
                min.insert((load, at));
                if at == to || !is_last {
                    max.insert((load, at));
                }
            }
            moved += 1;
        }
        moved
    }

    fn by_load(&self, loads: &[usize]) -> BTreeSet<(usize, usize)> {
        self.subscribers
            .iter()
            .map(|at| (loads[*at], *at))
            .collect()
    }
}
