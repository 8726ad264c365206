//! The goals that even out traffic. They try one leader, then two leaders, and only then copies.
//!
//! Each step lowers an overloaded gauge and leaves the gauges that it raises clearly below that
//! one's previous load, so the search terminates and noise cannot reverse a step.

use std::collections::BTreeSet;

use millrace_model::sort;

use super::Reason;
use super::damping::Overloads;
use super::gauges::{METRICS, Metric, TARGET, TRIGGER};
use super::layout::{Change, Layout, Route};

/// The number of candidates, busiest first, for which a second move is sought.
const FIRST_MOVES: usize = 32;

/// A partition is copied only if it is at most this many times larger than its traffic during the
/// overload. A short peak therefore moves no large partition.
const PAYBACK: f64 = 100.0;

/// A copied partition has at least this fraction of the mean traffic of those on its broker.
const MIN_COPY_RATE: f64 = 0.25;

impl Layout<'_> {
    /// Plans moves that take traffic away from overloaded brokers and shards, each of which is measured
    /// by a gauge. Those in `correction` are already being corrected, and continue down to the target.
    /// Those in `sustained` start only if they are still above the trigger after the earlier goals.
    /// Returns the gauges for which it found moves.
    pub(super) fn balance_traffic(
        &mut self,
        sustained: &Overloads,
        correction: &Overloads,
    ) -> Overloads {
        let (mut sources, mut relieved) = (sustained.clone(), Overloads::new());
        sources.extend(correction);
        self.ceiling = TARGET;
        for metric in METRICS {
            let reason = match metric {
                Metric::Writes => Reason::WriteTraffic,
                _ if !self.sample.settings.leaders => continue,
                Metric::Clients => Reason::ClientTraffic,
                Metric::Shard => Reason::ShardTraffic,
            };
            self.start_goal();
            let mut exhausted = BTreeSet::new();
            while self.has_budget() {
                let gauges = &self.gauges.entries;
                let limit = |it: &usize| {
                    if correction.contains_key(it) || relieved.contains_key(it) {
                        TARGET
                    } else {
                        TRIGGER
                    }
                };
                let open = sources.iter().filter(|(it, _)| {
                    gauges[**it].metric == metric
                        && gauges[**it].load() > limit(it)
                        && !exhausted.contains(*it)
                });
                let Some((&source, &duration_ms)) =
                    open.max_by(|a, b| gauges[*a.0].load().total_cmp(&gauges[*b.0].load()))
                else {
                    break;
                };
                self.spend_budget(sources.len());
                let Some(changes) = self.next_step(source, duration_ms) else {
                    exhausted.insert(source);
                    continue;
                };
                relieved.insert(source, duration_ms);
                let mut deltas: Vec<[(usize, f64); 2]> = Vec::new();
                for change in changes {
                    deltas.extend(METRICS.map(|it| {
                        self.gauges
                            .deltas(it, &self.placements[change.placement], change)
                    }));
                    self.apply(change, reason);
                }
                // A gauge that this step overloads passes the load on without a delay.
                for [_, (raised, rate)] in deltas {
                    if rate > 0.0 && self.gauges.entries[raised].load() > TRIGGER {
                        sources.entry(raised).or_insert(duration_ms);
                        relieved.entry(raised).or_insert(duration_ms);
                    }
                }
            }
        }
        relieved
    }

    /// Returns busy partitions to their preferred leaders, on which the gauges count them.
    pub(super) fn restore_leaders(&mut self) {
        self.start_goal();
        for index in 0..self.placements.len() {
            let placement = &self.placements[index];
            let leader = placement.replicas[0];
            let is_displaced = placement.current.leader != Some(self.nodes[leader].broker.id);
            if is_displaced
                && placement.is_movable
                && self.gauges.is_busy(placement)
                && self.has_budget()
            {
                self.apply(
                    Change {
                        placement: index,
                        copy: None,
                        leader,
                    },
                    Reason::PreferredLeader,
                );
            }
        }
    }

    fn next_step(&self, source: usize, duration_ms: i64) -> Option<Vec<Change>> {
        match self.gauges.entries[source].metric {
            Metric::Clients => self
                .leader_step(source)
                .or_else(|| self.copy_step(source, duration_ms)),
            Metric::Writes => self.copy_step(source, duration_ms),
            Metric::Shard => self.leader_step(source),
        }
    }

    fn leader_step(&self, source: usize) -> Option<Vec<Change>> {
        let gauge = &self.gauges.entries[source];
        let is_on_source = |it: &Change| {
            self.gauges
                .index(gauge.metric, gauge.node, &self.placements[it.placement])
                == source
        };
        let mut moves: Vec<_> = self.leader_moves(gauge.node).filter(is_on_source).collect();
        self.best_step(source, moves.iter().map(|it| [*it]))
            .or_else(|| {
                let rate =
                    |it: &Change| self.placements[it.placement].rate.for_metric(gauge.metric);
                sort::by(&mut moves, |a, b| rate(b).total_cmp(&rate(a)));
                let first_moves = moves.iter().take(FIRST_MOVES);
                self.best_step(
                    source,
                    first_moves.flat_map(|first| {
                        self.leader_moves(first.leader)
                            .map(|second| [*first, second])
                    }),
                )
            })
    }

    fn leader_moves(&self, node: usize) -> impl Iterator<Item = Change> {
        let leaderships = &self.nodes[node].leaders;
        self.spend_budget(leaderships.len());
        let leaderships = leaderships
            .iter()
            .map(|index| (*index, &self.placements[*index]));
        leaderships
            .filter(|(_, it)| it.is_movable && it.rate.for_metric(Metric::Clients) > 0.0)
            .flat_map(|(placement, it)| {
                it.replicas[1..].iter().map(move |&leader| Change {
                    placement,
                    copy: None,
                    leader,
                })
            })
    }

    /// Copies one replica or, where that would unbalance its topic, exchanges two.
    fn copy_step(&self, source: usize, duration_ms: i64) -> Option<Vec<Change>> {
        let (metric, from) = (
            self.gauges.entries[source].metric,
            self.gauges.entries[source].node,
        );
        let rate = |index: usize| self.placements[index].rate.for_metric(metric);
        let is_worth_copying = |busy: usize, copied: usize| {
            (self.placements[copied].bytes as f64)
                < rate(busy) * duration_ms as f64 / 1000.0 * PAYBACK
        };
        let hosted = match metric {
            Metric::Writes => &self.nodes[from].replicas,
            Metric::Clients | Metric::Shard => &self.nodes[from].leaders,
        };
        // Nearly idle partitions are not worth a copy.
        let min_rate = self.gauges.entries[source].rate / hosted.len() as f64 * MIN_COPY_RATE;
        let candidates: Vec<usize> = hosted
            .iter()
            .copied()
            .filter(|it| is_worth_copying(*it, *it) && rate(*it) >= min_rate)
            .collect();
        let targets = self.targets(|it| self.gauges.broker_gauge(metric, it).load());
        targets
            .into_iter()
            .take_while(|_| self.has_budget())
            .find_map(|to| {
                let (route, reverse) = (Route { from, to }, Route { from: to, to: from });
                let mut allowed = candidates.clone();
                allowed.retain(|it| self.can_copy(*it, route));
                let topics =
                    allowed.chunk_by(|a, b| self.placements[*a].topic == self.placements[*b].topic);
                let singles = topics
                    .filter(|it| self.keeps_spread(it[0], route))
                    .flatten();
                if let Some(step) = self.best_step(
                    source,
                    singles
                        .flat_map(|it| self.copies(*it, route))
                        .map(|it| [it]),
                ) {
                    return Some(step);
                }
                sort::by(&mut allowed, |a, b| rate(*b).total_cmp(&rate(*a)));
                let mut exchanges = Vec::new();
                for busy in allowed.into_iter().take(FIRST_MOVES) {
                    let topic = self.topics[self.placements[busy].topic].clone();
                    let others = self.nodes[to].replicas.range(topic).copied();
                    let others = others.filter(|it| {
                        self.can_copy(*it, reverse)
                            && rate(*it) < rate(busy)
                            && is_worth_copying(busy, *it)
                    });
                    for second in others
                        .take(FIRST_MOVES)
                        .flat_map(|it| self.copies(it, reverse))
                    {
                        exchanges.extend(self.copies(busy, route).map(|first| [first, second]));
                    }
                }
                self.best_step(source, exchanges.into_iter())
            })
    }

    /// Returns the admissible step that leaves the lowest peak.
    fn best_step<const N: usize>(
        &self,
        source: usize,
        steps: impl Iterator<Item = [Change; N]>,
    ) -> Option<Vec<Change>> {
        let (metric, load) = (
            self.gauges.entries[source].metric,
            self.gauges.entries[source].load(),
        );
        // The noise of a measurement grows with the load.
        let margin: f64 = 0.03 + 0.2 * (load - 1.0);
        let scored = steps.filter_map(|step| {
            // Two similar partitions could otherwise trade places whenever their rates cross.
            let first = self.placements[step[0].placement].rate.for_metric(metric)
                / self.gauges.entries[source].share;
            let min_relief = first.min(margin) / 2.0;
            let effect = self.effect(metric, &step, Some(source));
            let is_admissible = effect.relief > min_relief
                && effect.raised_to <= load - margin
                && self.is_harmless(&METRICS[..metric as usize], &step);
            is_admissible.then(|| {
                (
                    [effect.raised_to.max(load - effect.relief), effect.raised_to],
                    step,
                )
            })
        });
        let (_, step) = scored.reduce(|best, it| if it.0 < best.0 { it } else { best })?;
        Some(step.to_vec())
    }
}
