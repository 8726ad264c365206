//! Chooses the replicas to add or remove, in time proportional to partitions times brokers.
//!
//! Existing replicas stay where they are. A new replica goes to a rack that the partition uses
//! least, and there to the broker with the fewest replicas per core, first of this topic and then
//! overall. The preferred leader changes only if its broker already has its share of leaders.

use std::collections::{BTreeMap, BTreeSet};

use millrace_latency::{ReplicaEntry, TopicReplicas};
use millrace_model::is_internal_topic;
use serde::Serialize;

/// Fixed-point scale for comparing counts per core.
const SCALE: u64 = 1 << 16;

/// The requested replication factor.
pub(super) struct Goal {
    /// The topic names, or `None` for all topics.
    pub(super) topics: Option<BTreeSet<String>>,
    pub(super) factor: usize,
    pub(super) allows_decrease: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Broker {
    pub(super) id: u32,
    pub(super) rack: Option<String>,
    pub(super) cores: u64,
    /// Whether the broker is running and not decommissioned.
    pub(super) is_available: bool,
}

/// A partition's replicas before and after the change, preferred leader first.
#[derive(Debug, Serialize)]
pub(super) struct Reassignment {
    pub(super) topic: String,
    #[serde(skip)]
    pub(super) topic_id: [u8; 16],
    pub(super) partition: u32,
    pub(super) from: Vec<u32>,
    pub(super) to: Vec<u32>,
}

impl Goal {
    pub(super) fn selects(&self, topic: &TopicReplicas) -> bool {
        let names = self.topics.as_ref();
        names.is_none_or(|names| names.contains(&topic.name))
    }

    /// Counts the selected partitions that have not reached the goal. A partition that has enough
    /// in-sync replicas does not wait for an unrelated reassignment.
    pub(super) fn pending(&self, topics: &[TopicReplicas]) -> usize {
        let of_topic = |topic: &TopicReplicas| {
            let is_pending = |it: &&ReplicaEntry| {
                let is_copying = self.allows_decrease || it.in_sync.len() < self.factor;
                self.needs_reassignment(topic, it) || it.reassigning && is_copying
            };
            topic.partitions.iter().filter(is_pending).count()
        };
        let selected = topics.iter().filter(|topic| self.selects(topic));
        selected.map(of_topic).sum()
    }

    /// Returns whether the partition needs a reassignment. Internal topics are not reduced, because
    /// the controller would add the replicas again.
    fn needs_reassignment(&self, topic: &TopicReplicas, partition: &ReplicaEntry) -> bool {
        let count = partition.replicas.len();
        let may_decrease = self.allows_decrease && !is_internal_topic(&topic.name);
        (count < self.factor || count > self.factor && may_decrease) && self.selects(topic)
    }
}

/// Returns the reassignments that reach the goal, or `None` if too few brokers are available.
pub(super) fn plan(
    goal: &Goal,
    brokers: &[Broker],
    topics: &[TopicReplicas],
) -> Option<Vec<Reassignment>> {
    let mut planner = Planner {
        brokers: brokers.iter().map(|broker| (broker.id, broker)).collect(),
        cores: (brokers.iter().filter(|broker| broker.is_available))
            .map(|broker| broker.cores)
            .sum(),
        cluster: Load::new(goal, topics),
        topic: Load::default(),
    };
    let mut reassignments = Vec::new();
    for topic in topics {
        planner.topic = Load::new(goal, std::slice::from_ref(topic));
        for partition in topic
            .partitions
            .iter()
            .filter(|it| goal.needs_reassignment(topic, it))
        {
            let mut replicas = partition.replicas.clone();
            while replicas.len() < goal.factor {
                planner.add_replica(&mut replicas)?;
            }
            while replicas.len() > goal.factor {
                planner.remove_replica(&mut replicas, &partition.in_sync);
            }
            planner.choose_leader(&mut replicas);
            reassignments.push(Reassignment {
                topic: topic.name.clone(),
                topic_id: topic.id,
                partition: partition.partition,
                from: partition.replicas.clone(),
                to: replicas,
            });
        }
    }
    Some(reassignments)
}

/// The replicas and preferred leaders of some partitions, by broker.
#[derive(Default)]
struct Load {
    partitions: u64,
    replicas: BTreeMap<u32, u64>,
    /// A partition that changes is counted only once its leader has been chosen.
    leaders: BTreeMap<u32, u64>,
}

impl Load {
    fn new(goal: &Goal, topics: &[TopicReplicas]) -> Self {
        let mut load = Self::default();
        for topic in topics {
            for partition in &topic.partitions {
                load.partitions += 1;
                for broker in &partition.replicas {
                    *load.replicas.entry(*broker).or_default() += 1;
                }
                let leader = partition.replicas.first();
                if let Some(leader) = leader.filter(|_| !goal.needs_reassignment(topic, partition))
                {
                    *load.leaders.entry(*leader).or_default() += 1;
                }
            }
        }
        load
    }
}

struct Planner<'a> {
    brokers: BTreeMap<u32, &'a Broker>,
    /// The cores of all available brokers.
    cores: u64,
    cluster: Load,
    /// The load of the topic that is being planned.
    topic: Load,
}

impl Planner<'_> {
    fn add_replica(&mut self, replicas: &mut Vec<u32>) -> Option<()> {
        let free = self.brokers.keys().copied();
        let free = free.filter(|id| self.is_available(*id) && !replicas.contains(id));
        let best = free.min_by_key(|id| (self.in_rack(*id, replicas), self.replica_load(*id)))?;
        replicas.push(best);
        for load in [&mut self.topic, &mut self.cluster] {
            *load.replicas.entry(best).or_default() += 1;
        }
        Some(())
    }

    fn remove_replica(&mut self, replicas: &mut Vec<u32>, in_sync: &[u32]) {
        let removal_rank = |id: &u32| {
            let state = (!in_sync.contains(id), !self.is_available(*id));
            (state, self.in_rack(*id, replicas), self.replica_load(*id))
        };
        let worst = replicas.iter().copied().max_by_key(removal_rank);
        let worst = worst.expect("the partition has more replicas than the goal");
        replicas.retain(|id| *id != worst);
        for load in [&mut self.topic, &mut self.cluster] {
            *load.replicas.entry(worst).or_default() -= 1;
        }
    }

    fn choose_leader(&mut self, replicas: &mut [u32]) {
        let current = replicas[0];
        let has_room = |load: &Load| {
            count(&load.leaders, current) * self.cores < load.partitions * self.cores_of(current)
        };
        if !(self.is_available(current) && has_room(&self.topic) && has_room(&self.cluster)) {
            let load_of = |at: &usize| {
                let id = replicas[*at];
                let loads = [&self.topic, &self.cluster];
                let leaders = loads.map(|load| self.per_core(&load.leaders, id));
                (!self.is_available(id), leaders)
            };
            let best = (0..replicas.len()).min_by_key(load_of).unwrap_or(0);
            replicas[..=best].rotate_right(1);
        }
        for load in [&mut self.topic, &mut self.cluster] {
            *load.leaders.entry(replicas[0]).or_default() += 1;
        }
    }

    /// Counts the other replicas in a broker's rack. A broker without a rack shares none.
    fn in_rack(&self, id: u32, replicas: &[u32]) -> usize {
        let rack_of = |id: u32| self.brokers.get(&id).and_then(|it| it.rack.as_deref());
        let rack = rack_of(id);
        let shares = |other: &&u32| **other != id && rack.is_some() && rack_of(**other) == rack;
        replicas.iter().filter(shares).count()
    }

    fn replica_load(&self, id: u32) -> [u64; 2] {
        [&self.topic, &self.cluster].map(|load| self.per_core(&load.replicas, id))
    }

    fn per_core(&self, counts: &BTreeMap<u32, u64>, id: u32) -> u64 {
        count(counts, id) * SCALE / self.cores_of(id)
    }

    fn cores_of(&self, id: u32) -> u64 {
        self.brokers.get(&id).map_or(1, |broker| broker.cores)
    }

    fn is_available(&self, id: u32) -> bool {
        self.brokers.get(&id).is_some_and(|it| it.is_available)
    }
}

fn count(counts: &BTreeMap<u32, u64>, id: u32) -> u64 {
    counts.get(&id).copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn brokers(racks: &[&str]) -> Vec<Broker> {
        let broker = |(id, rack): (u32, &&str)| Broker {
            id,
            rack: (!rack.is_empty()).then(|| (*rack).to_owned()),
            cores: 1,
            is_available: true,
        };
        (0..).zip(racks).map(broker).collect()
    }

    fn topic(name: &str, partitions: u32, replicas: &[u32]) -> TopicReplicas {
        let partition = |partition| ReplicaEntry {
            partition,
            replicas: replicas.to_vec(),
            in_sync: replicas.to_vec(),
            reassigning: false,
        };
        TopicReplicas {
            name: name.to_owned(),
            partitions: (0..partitions).map(partition).collect(),
            ..TopicReplicas::default()
        }
    }

    fn all_topics(factor: usize) -> Goal {
        Goal {
            topics: None,
            factor,
            allows_decrease: false,
        }
    }

    /// Counts how often each of the first `brokers` ids occurs.
    fn tally(brokers: usize, ids: impl Iterator<Item = u32>) -> Vec<usize> {
        let mut counts = vec![0; brokers];
        ids.for_each(|id| counts[id as usize] += 1);
        counts
    }

    #[test]
    fn leaders_are_spread_within_a_topic_and_across_small_topics() {
        let small = (0..3_000).map(|number| topic(&format!("t{number}"), 1, &[0]));
        for topics in [vec![topic("t", 3_000, &[0])], small.collect()] {
            let planned = plan(&all_topics(3), &brokers(&[""; 3]), &topics).unwrap();
            assert_eq!(tally(3, planned.iter().map(|it| it.to[0])), [1_000; 3]);
        }
    }

    #[test]
    fn new_replicas_use_other_racks_evenly() {
        let brokers = brokers(&["a", "a", "b", "b", "c", "c"]);
        let planned = plan(&all_topics(3), &brokers, &[topic("t", 60, &[0])]).unwrap();
        let replicas = tally(6, planned.iter().flat_map(|it| it.to.clone()));
        assert_eq!(replicas, [60, 0, 30, 30, 30, 30]);
    }

    #[test]
    fn unavailable_brokers_get_no_replicas() {
        let (mut brokers, topics) = (brokers(&[""; 3]), [topic("t", 4, &[0])]);
        brokers[1].is_available = false;
        assert!(plan(&all_topics(3), &brokers, &topics).is_none());
        let planned = plan(&all_topics(2), &brokers, &topics).unwrap();
        let replicas = tally(3, planned.iter().flat_map(|it| it.to.clone()));
        assert_eq!(replicas, [4, 0, 4]);
    }

    #[test]
    fn a_decrease_is_explicit_keeps_in_sync_replicas_and_spares_internal_topics() {
        let mut topics = ["t", "__consumer_offsets"].map(|name| topic(name, 1, &[0, 1, 2]));
        topics[0].partitions[0].in_sync = vec![2];
        let brokers = brokers(&[""; 3]);
        assert!(plan(&all_topics(1), &brokers, &topics).unwrap().is_empty());
        let goal = Goal {
            allows_decrease: true,
            ..all_topics(1)
        };
        let planned = plan(&goal, &brokers, &topics).unwrap();
        let planned: Vec<_> = planned.iter().map(|it| (&*it.topic, &*it.to)).collect();
        assert_eq!(planned, [("t", &[2][..])]);
    }

    #[test]
    fn a_partition_is_pending_until_its_new_replicas_are_in_sync() {
        let mut topics = [topic("t", 3, &[0, 1, 2])];
        topics[0].partitions[0].reassigning = true;
        topics[0].partitions[1].reassigning = true;
        topics[0].partitions[1].in_sync = vec![0];
        topics[0].partitions[2].replicas = vec![0];
        assert_eq!(all_topics(3).pending(&topics), 2);
        assert_eq!(
            plan(&all_topics(3), &brokers(&[""; 3]), &topics)
                .unwrap()
                .len(),
            1
        );
    }

    #[test]
    fn any_plan_keeps_existing_replicas_and_needs_no_second_plan() {
        let mut random = fastrand::Rng::with_seed(39);
        for _ in 0..200 {
            let count = random.u32(1..8);
            let racks = (0..count).map(|_| ["a", "b", "c"][random.usize(..3)]);
            let racks: Vec<&str> = racks.collect();
            let (brokers, goal) = (brokers(&racks), all_topics(random.usize(1..=racks.len())));
            let mut topics = [topic("t", 20, &[])];
            for partition in &mut topics[0].partitions {
                partition.replicas = vec![random.u32(..count)];
            }
            let distinct_racks = racks.iter().collect::<BTreeSet<_>>().len();
            for it in plan(&goal, &brokers, &topics).unwrap() {
                assert!(it.to.contains(&it.from[0]), "{it:?}");
                assert_eq!(it.to.iter().collect::<BTreeSet<_>>().len(), goal.factor);
                let used: BTreeSet<_> = it.to.iter().map(|id| racks[*id as usize]).collect();
                assert_eq!(used.len(), distinct_racks.min(goal.factor), "{it:?}");
                topics[0].partitions[it.partition as usize].replicas = it.to;
            }
            assert!(plan(&goal, &brokers, &topics).unwrap().is_empty());
        }
    }
}
