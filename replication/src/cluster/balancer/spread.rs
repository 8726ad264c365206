//! The goals that even out counts: the replicas of each topic, all replicas, and leaders per shard.
//!
//! Each move narrows the gap between two counts and creates no peak of traffic, so these goals
//! terminate and do not reverse the moves of the traffic goals.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use millrace_model::{TopicId, sort};

use super::Reason;
use super::gauges::METRICS;
use super::layout::{Change, Layout, Route};
use crate::cluster::shard_counts::ShardCounts;

/// Spreading starts if one broker would keep this multiple of the replicas per core of another.
const TOLERANCE: f64 = 1.25;

/// The number of partitions among which the one of the most suitable size is chosen.
const CHOICES: usize = 32;

/// A set of partitions whose replicas are spread.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Scope {
    Topic(TopicId),
    Cluster,
}

/// The spreading of one scope. The vectors have an entry for each broker.
struct Spread {
    scope: Scope,
    range: Range<usize>,
    /// Once spreading has started, it ignores [`TOLERANCE`].
    has_started: bool,
    replicas: Vec<usize>,
    leaders: Vec<usize>,
    bytes: Vec<f64>,
    mean_bytes: f64,
}

impl Layout<'_> {
    /// Spreads each topic and then all replicas. `started` lists the scopes of earlier plans.
    pub(super) fn spread_replicas(&mut self, started: &BTreeSet<Scope>) {
        self.start_goal();
        for range in self.topics.clone().into_iter().filter(|it| it.len() > 1) {
            self.spread(
                Scope::Topic(self.placements[range.start].log.topic),
                range,
                started,
            );
        }
        self.start_goal();
        self.spread(Scope::Cluster, 0..self.placements.len(), started);
    }

    /// Takes leaders from shards that lead at least two more partitions of a topic than another.
    pub(super) fn spread_leaders(&mut self) {
        self.start_goal();
        for range in self.topics.clone().into_iter().filter(|it| it.len() > 1) {
            let Some(mut counts) = self.leaders_by_shard(range.clone()) else {
                continue;
            };
            for placement in range {
                let (log, replicas) = (
                    self.placements[placement].log,
                    &self.placements[placement].replicas,
                );
                let from = replicas[0];
                let best = replicas
                    .iter()
                    .filter(|it| {
                        counts[*it].count_on_shard(log) + 2 <= counts[&from].count_on_shard(log)
                    })
                    .map(|&leader| Change {
                        placement,
                        copy: None,
                        leader,
                    })
                    .filter(|it| self.has_budget() && self.is_harmless(&METRICS, &[*it]))
                    .min_by_key(|it| counts[&it.leader].rank(log));
                if let Some(change) = best {
                    counts.entry(from).and_modify(|it| it.remove(log));
                    counts.entry(change.leader).and_modify(|it| it.add(log));
                    self.apply(change, Reason::LeaderSpread);
                }
            }
        }
    }

    /// Returns whether a copy leaves the topic within the tolerance on its two brokers.
    pub(super) fn keeps_spread(&self, placement: usize, Route { from, to }: Route) -> bool {
        let (target_count, source_count) = (
            self.topic_count(to, placement) + 1,
            self.topic_count(from, placement) - 1,
        );
        self.surplus(to, target_count) < self.threshold(from, source_count, false)
    }

    fn spread(&mut self, scope: Scope, range: Range<usize>, started: &BTreeSet<Scope>) {
        if !self.placements[range.clone()]
            .iter()
            .any(|it| it.is_movable)
        {
            return;
        }
        let mut spread = self.count(scope, range, started.contains(&scope));
        let mut exhausted = BTreeSet::new();
        while let Some((route, change)) = self.next_copy(&spread, &mut exhausted) {
            let placement = &self.placements[change.placement];
            spread.has_started = true;
            spread.replicas[route.from] -= 1;
            spread.replicas[route.to] += 1;
            spread.bytes[route.from] -= placement.bytes as f64;
            spread.bytes[route.to] += placement.bytes as f64;
            spread.leaders[placement.replicas[0]] -= 1;
            spread.leaders[change.leader] += 1;
            let reason = match scope {
                Scope::Topic(_) => Reason::TopicSpread,
                Scope::Cluster => Reason::ReplicaSpread,
            };
            self.apply(change, reason);
        }
    }

    fn count(&self, scope: Scope, range: Range<usize>, has_started: bool) -> Spread {
        let len = self.nodes.len();
        let (mut replicas, mut leaders, mut bytes) = (vec![0; len], vec![0; len], vec![0.0; len]);
        for placement in &self.placements[range.clone()] {
            leaders[placement.replicas[0]] += 1;
            for node in &placement.replicas {
                replicas[*node] += 1;
                bytes[*node] += placement.bytes as f64;
            }
        }
        let mean_bytes = bytes.iter().sum::<f64>() / replicas.iter().sum::<usize>() as f64;
        Spread {
            scope,
            range,
            has_started,
            replicas,
            leaders,
            bytes,
            mean_bytes,
        }
    }

    /// Finds a copy from the fullest to the emptiest broker. `exhausted` lists pairs without one.
    fn next_copy(
        &self,
        spread: &Spread,
        exhausted: &mut BTreeSet<(usize, usize)>,
    ) -> Option<(Route, Change)> {
        let surplus = |node: usize| self.surplus(node, spread.replicas[node]);
        let threshold =
            |node: usize| self.threshold(node, spread.replicas[node], spread.has_started);
        let mut sources: Vec<_> = (0..self.nodes.len())
            .filter(|it| spread.replicas[*it] > 1 && self.nodes[*it].accepts_replicas)
            .collect();
        sort::by(&mut sources, |a, b| {
            surplus(*b).total_cmp(&surplus(*a)).then_with(|| {
                self.replicas_per_core(*b)
                    .total_cmp(&self.replicas_per_core(*a))
            })
        });
        if sources.is_empty() || !self.has_budget() {
            return None;
        }
        for to in self.targets(threshold) {
            for &from in sources
                .iter()
                .take_while(|it| surplus(**it) >= threshold(to))
            {
                let route = Route { from, to };
                if self.has_budget() && !exhausted.contains(&(from, to)) {
                    if let Some(change) = self.choose(spread, route) {
                        return Some((route, change));
                    }
                    exhausted.insert((from, to));
                }
            }
        }
        None
    }

    /// Chooses the partition that keeps the target's bytes in proportion to its replicas.
    fn choose(&self, spread: &Spread, route: Route) -> Option<Change> {
        let Route { from, to } = route;
        let suits_topic = |index| {
            self.nodes[to].per_core(self.topic_count(to, index))
                <= self.surplus(from, self.topic_count(from, index))
        };
        let leadership = |change: &Change| {
            let node = &self.nodes[change.leader];
            let gain = usize::from(self.placements[change.placement].replicas[0] != change.leader);
            [spread.leaders[change.leader], node.leaders.len()].map(|it| node.per_core(it + gain))
        };
        let with_leader = |index| {
            let harmless = self
                .copies(index, route)
                .filter(|it| self.is_harmless(&METRICS, &[*it]));
            harmless.reduce(|best, it| {
                if leadership(&it) < leadership(&best) {
                    it
                } else {
                    best
                }
            })
        };
        let desired = spread.mean_bytes * (spread.replicas[to] + 1) as f64 - spread.bytes[to];
        let size_error = |it: &Change| (self.placements[it.placement].bytes as f64 - desired).abs();
        let hosted = self.nodes[from]
            .replicas
            .range(spread.range.clone())
            .copied();
        hosted
            .take_while(|_| self.has_budget())
            .filter(|it| {
                self.can_copy(*it, route) && (spread.scope != Scope::Cluster || suits_topic(*it))
            })
            .filter_map(with_leader)
            .take(CHOICES)
            .min_by(|a, b| size_error(a).total_cmp(&size_error(b)))
    }

    /// Returns the replicas per core that a broker keeps if it gives one away.
    fn surplus(&self, node: usize, count: usize) -> f64 {
        self.nodes[node].per_core(count.saturating_sub(1))
    }

    /// Returns the [`Self::surplus`] from which another broker gives this one a replica.
    fn threshold(&self, node: usize, count: usize, has_started: bool) -> f64 {
        let tolerance = if has_started || count == 0 {
            1.0
        } else {
            TOLERANCE
        };
        self.nodes[node].per_core(count + 1) * tolerance
    }

    /// Returns `None` if a replica cannot lead now, or if a broker leads nothing: an operator may
    /// have arranged that before pins existed, for example to keep leaders out of a remote rack.
    fn leaders_by_shard(&self, range: Range<usize>) -> Option<BTreeMap<usize, ShardCounts>> {
        let mut counts = BTreeMap::new();
        for placement in &self.placements[range] {
            if !placement.is_movable || placement.is_copied {
                return None;
            }
            for node in &placement.replicas {
                counts
                    .entry(*node)
                    .or_insert_with(|| ShardCounts::new(self.nodes[*node].broker));
            }
            counts.get_mut(&placement.replicas[0])?.add(placement.log);
        }
        counts
            .values()
            .all(|it| it.max_count() > 0)
            .then_some(counts)
    }
}
