//! The working copy of the assignment, which the goals change one partition at a time.
//!
//! Brokers and partitions are named by their indexes. Reassignments in progress count as complete,
//! and preferred leaders as leaders, so neither a slow copy nor a restart causes further moves.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use millrace_model::{BrokerId, LogId, ShardCount, sort};

use super::gauges::{Gauges, TARGET};
use super::rates::Rate;
use super::space::{FILL_LIMIT, footprint};
use super::{LoadReport, MAX_PLANNED_MOVES, Move, Reason, Sample};
use crate::cluster::{Broker, Partition};

/// Maximum candidates that one goal examines for a plan, which bounds the time of planning.
const SEARCH_BUDGET: usize = 3_000_000;

pub(super) struct Layout<'a> {
    pub(super) sample: &'a Sample,
    pub(super) nodes: Vec<Node<'a>>,
    pub(super) placements: Vec<Placement<'a>>,
    /// The placements of each topic.
    pub(super) topics: Vec<Range<usize>>,
    pub(super) gauges: Gauges,
    /// The load up to which one goal may raise the gauges of another.
    pub(super) ceiling: f64,
    /// The changed placements, in the order of their first change.
    changed: Vec<usize>,
    budget: Cell<usize>,
}

/// A broker.
pub(super) struct Node<'a> {
    pub(super) broker: &'a Broker,
    pub(super) shards: ShardCount,
    pub(super) report: Option<&'a LoadReport>,
    /// Whether it is active, healthy and uncordoned, and has reported its load.
    pub(super) is_available: bool,
    pub(super) accepts_replicas: bool,
    pub(super) replicas: BTreeSet<usize>,
    pub(super) leaders: BTreeSet<usize>,
    /// The space that running and planned copies will take, and that they will free.
    pub(super) incoming: f64,
    pub(super) outgoing: f64,
    /// Whether a copy was rejected for lack of space.
    pub(super) lacks_space: Cell<bool>,
}

/// A partition.
pub(super) struct Placement<'a> {
    pub(super) log: LogId,
    pub(super) current: &'a Partition,
    pub(super) topic: usize,
    /// The planned replicas, preferred leader first.
    pub(super) replicas: Vec<usize>,
    pub(super) bytes: u64,
    pub(super) rate: Rate,
    /// Whether it is unpinned and all its replicas are in sync on available brokers.
    pub(super) is_movable: bool,
    pub(super) is_copied: bool,
    reason: Option<Reason>,
}

/// A candidate change of one placement.
#[derive(Clone, Copy)]
pub(super) struct Change {
    pub(super) placement: usize,
    pub(super) copy: Option<Route>,
    pub(super) leader: usize,
}

/// The brokers that lose and gain a replica.
#[derive(Clone, Copy)]
pub(super) struct Route {
    pub(super) from: usize,
    pub(super) to: usize,
}

impl<'a> Node<'a> {
    fn new(sample: &'a Sample, broker: &'a Broker) -> Self {
        let (cluster, id) = (&sample.cluster, broker.id);
        let report = sample.report(id);
        let is_available = report.is_some()
            && cluster.is_active(id)
            && cluster.disk_fault(id).is_none()
            && !broker.cordoned;
        Self {
            broker,
            shards: ShardCount::new(broker.shards.max(1)).expect("the count is not zero"),
            report,
            is_available,
            accepts_replicas: is_available && cluster.accepts_replicas(id),
            replicas: BTreeSet::new(),
            leaders: BTreeSet::new(),
            incoming: 0.0,
            outgoing: 0.0,
            lacks_space: Cell::new(false),
        }
    }

    pub(super) fn per_core(&self, count: usize) -> f64 {
        count as f64 / f64::from(self.shards.get())
    }

    /// Returns whether a copy fits below `limit`. Space that other moves free does not count, so
    /// the moves of a plan are safe in any order.
    pub(super) fn fits(&self, bytes: u64, limit: f64) -> bool {
        let Some(report) = self.report else {
            return false;
        };
        let fits = self.incoming + footprint(bytes) < report.headroom(limit);
        self.lacks_space.set(self.lacks_space.get() || !fits);
        fits
    }
}

impl<'a> Layout<'a> {
    pub(super) fn new(sample: &'a Sample, rate: impl Fn(LogId) -> Rate) -> Self {
        let cluster = &sample.cluster;
        let mut nodes: Vec<_> = cluster.brokers().map(|it| Node::new(sample, it)).collect();
        let indexes: BTreeMap<BrokerId, usize> =
            cluster.brokers().map(|it| it.id).zip(0..).collect();
        let pins: BTreeSet<_> = cluster.pins().collect();
        let (mut placements, mut topics) = (Vec::new(), Vec::new());
        for topic in cluster.topics() {
            let first = placements.len();
            for (log, current) in topic.logs() {
                let (bytes, mut replicas) = (sample.size(log, current), Vec::new());
                for id in &current.replicas {
                    let Some(&index) = indexes.get(id) else {
                        continue;
                    };
                    let node = &mut nodes[index];
                    if !current.in_sync.contains(id) {
                        // Without a report from the ISR, this replica may grow to any size.
                        node.accepts_replicas &= current
                            .in_sync
                            .iter()
                            .any(|it| sample.report(*it).is_some());
                        let copied = node.report.and_then(|it| it.replica(log));
                        node.incoming +=
                            footprint(bytes.saturating_sub(copied.map_or(0, |it| it.bytes)));
                    }
                    if current.removing.contains(id) {
                        node.outgoing += bytes as f64;
                    } else {
                        node.replicas.insert(placements.len());
                        replicas.push(index);
                    }
                }
                let Some(&leader) = replicas.first() else {
                    continue;
                };
                nodes[leader].leaders.insert(placements.len());
                let is_healthy = |it: &usize| {
                    nodes[*it].is_available
                        && cluster.replica_fault(log, nodes[*it].broker.id).is_none()
                };
                placements.push(Placement {
                    log,
                    current,
                    topic: topics.len(),
                    is_movable: !pins.contains(&topic.id)
                        && !current.is_reassigning()
                        && current.in_sync.len() == current.replicas.len()
                        && replicas.iter().all(is_healthy),
                    replicas,
                    bytes,
                    rate: rate(log),
                    is_copied: false,
                    reason: None,
                });
            }
            topics.push(first..placements.len());
        }
        Self {
            sample,
            gauges: Gauges::new(&nodes, &placements, |it| it.rate),
            nodes,
            placements,
            topics,
            ceiling: TARGET,
            changed: Vec::new(),
            budget: Cell::new(0),
        }
    }

    pub(super) fn start_goal(&mut self) {
        self.budget.set(SEARCH_BUDGET);
    }

    pub(super) fn apply(&mut self, change: Change, reason: Reason) {
        let (index, placement) = (change.placement, &mut self.placements[change.placement]);
        self.gauges.apply(placement, change);
        self.nodes[placement.replicas[0]].leaders.remove(&index);
        self.nodes[change.leader].leaders.insert(index);
        if placement.reason.is_none() {
            self.changed.push(index);
        }
        if !placement.is_copied {
            placement.reason = Some(reason);
        }
        if let Some(Route { from, to }) = change.copy {
            self.nodes[from].replicas.remove(&index);
            self.nodes[from].outgoing += placement.bytes as f64;
            self.nodes[to].replicas.insert(index);
            self.nodes[to].incoming += footprint(placement.bytes);
            placement.replicas.retain(|it| *it != from);
            placement.replicas.push(to);
            placement.is_copied = true;
        }
        sort::by_key(&mut placement.replicas, |it| *it != change.leader);
    }

    /// Returns whether the current goal may go on. One step can change two placements.
    pub(super) fn has_budget(&self) -> bool {
        self.budget.get() > 0 && self.changed.len() + 2 <= MAX_PLANNED_MOVES
    }

    pub(super) fn spend_budget(&self, candidates: usize) {
        self.budget
            .set(self.budget.get().saturating_sub(candidates));
    }

    /// Returns the brokers that can receive replicas, lowest `key` first.
    pub(super) fn targets(&self, key: impl Fn(usize) -> f64) -> Vec<usize> {
        let mut targets: Vec<_> = (0..self.nodes.len())
            .filter(|it| self.nodes[*it].accepts_replicas)
            .collect();
        sort::by(&mut targets, |a, b| {
            key(*a).total_cmp(&key(*b)).then_with(|| {
                self.replicas_per_core(*a)
                    .total_cmp(&self.replicas_per_core(*b))
            })
        });
        targets
    }

    /// Returns a broker's replicas per core.
    pub(super) fn replicas_per_core(&self, node: usize) -> f64 {
        self.nodes[node].per_core(self.nodes[node].replicas.len())
    }

    /// Returns a broker's number of replicas in the topic of a placement.
    pub(super) fn topic_count(&self, node: usize, placement: usize) -> usize {
        let topic = self.topics[self.placements[placement].topic].clone();
        let count = self.nodes[node].replicas.range(topic).count();
        self.spend_budget(count / 16);
        count
    }

    /// Returns whether a copy respects racks and disk space.
    pub(super) fn can_copy(&self, index: usize, Route { from, to }: Route) -> bool {
        self.spend_budget(1);
        let placement = &self.placements[index];
        placement.is_movable
            && self.nodes[to].accepts_replicas
            && !placement.is_copied
            && !placement.replicas.contains(&to)
            && self.rack_peers(index, from, to) <= self.rack_peers(index, from, from)
            && self.nodes[to].fits(placement.bytes, FILL_LIMIT)
    }

    /// Counts the replicas, except that on `leaving`, in the rack of `node`.
    pub(super) fn rack_peers(&self, placement: usize, leaving: usize, node: usize) -> usize {
        let rack = &self.nodes[node].broker.rack;
        let remaining = self.placements[placement]
            .replicas
            .iter()
            .filter(|it| **it != leaving);
        remaining
            .filter(|it| rack.is_some() && self.nodes[**it].broker.rack == *rack)
            .count()
    }

    /// Returns the copy in which the new replica takes the role of the old one.
    pub(super) fn copy(&self, placement: usize, route: Route) -> Change {
        let leader = self.placements[placement].replicas[0];
        Change {
            placement,
            copy: Some(route),
            leader: if leader == route.from {
                route.to
            } else {
                leader
            },
        }
    }

    /// Returns [`Self::copy`], followed by its variants with other leaders.
    pub(super) fn copies(&self, placement: usize, route: Route) -> impl Iterator<Item = Change> {
        let copy = self.copy(placement, route);
        let replicas = self.placements[placement]
            .replicas
            .iter()
            .copied()
            .chain([route.to]);
        let others = replicas.filter(move |it| {
            self.sample.settings.leaders && ![route.from, copy.leader].contains(it)
        });
        [copy]
            .into_iter()
            .chain(others.map(move |leader| Change { leader, ..copy }))
    }

    pub(super) fn moves(&self) -> impl Iterator<Item = Move> {
        self.changed.iter().filter_map(|index| {
            let placement = &self.placements[*index];
            let to: Vec<_> = placement
                .replicas
                .iter()
                .map(|it| self.nodes[*it].broker.id)
                .collect();
            let is_unchanged = !placement.is_copied
                && placement.current.leader == Some(to[0])
                && placement.current.replicas[0] == to[0];
            self.sample.move_to(
                placement.log,
                to,
                placement.reason.filter(|_| !is_unchanged)?,
            )
        })
    }
}
