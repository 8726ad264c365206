//! The traffic of brokers and shards relative to their fair share, and the effect of changes on it.

use millrace_model::ShardCount;

use super::layout::{Change, Layout, Node, Placement};
use super::rates::Rate;

/// Traffic above this multiple of the fair share is an overload.
pub(super) const TRIGGER: f64 = 1.12;

/// An overload is reduced to this multiple, so that noise does not cause the next one.
pub(super) const TARGET: f64 = 1.05;

/// Between corrections, other goals may raise traffic to this multiple.
pub(super) const CEILING: f64 = 1.10;

/// The lowest fair share of a core in bytes per second. Less traffic is not worth a move.
const MIN_SHARE: f64 = 16_384.0;

/// A shard's fair share is this multiple of the mean, because it has few partitions to choose from.
const SHARD_SLACK: f64 = 1.2;

/// A change of a gauge by less than this fraction of its share is ignored.
const NEGLIGIBLE: f64 = 1e-4;

/// The kinds of traffic, in order of priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Metric {
    /// The produced and consumed bytes of the partitions that a broker leads.
    Clients,
    /// The produced bytes of all replicas of a broker.
    Writes,
    /// Like `Clients`, for one shard.
    Shard,
}

pub(super) const METRICS: [Metric; 3] = [Metric::Clients, Metric::Writes, Metric::Shard];

pub(super) struct Gauge {
    pub(super) metric: Metric,
    pub(super) node: usize,
    pub(super) rate: f64,
    pub(super) share: f64,
}

/// For each broker, the gauges of `Clients`, `Writes` and every shard. The indexes are stable while
/// the brokers and their core counts are.
pub(super) struct Gauges {
    pub(super) entries: Vec<Gauge>,
    first: Vec<usize>,
    shards: Vec<ShardCount>,
}

/// The effect of changes on one metric, in multiples of the fair share.
#[derive(Default)]
pub(super) struct Effect {
    /// The highest resulting load among the gauges that rise.
    pub(super) raised_to: f64,
    /// The highest previous load among the gauges that fall.
    lowered_from: f64,
    /// The decrease of the observed gauge.
    pub(super) relief: f64,
}

impl Gauge {
    pub(super) fn load(&self) -> f64 {
        self.rate / self.share
    }
}

impl Gauges {
    pub(super) fn new(
        nodes: &[Node<'_>],
        placements: &[Placement<'_>],
        rate: impl Fn(&Placement<'_>) -> Rate,
    ) -> Self {
        let shards = nodes.iter().map(|it| it.shards).collect();
        let mut gauges = Self {
            entries: Vec::new(),
            first: Vec::new(),
            shards,
        };
        for (node, shards) in gauges.shards.iter().enumerate() {
            gauges.first.push(gauges.entries.len());
            let metrics = [Metric::Clients, Metric::Writes]
                .into_iter()
                .chain((0..shards.get()).map(|_| Metric::Shard));
            gauges.entries.extend(metrics.map(|metric| Gauge {
                metric,
                node,
                rate: 0.0,
                share: 0.0,
            }));
        }
        for placement in placements {
            let rate = rate(placement);
            for metric in METRICS {
                let count = if metric == Metric::Writes {
                    usize::MAX
                } else {
                    1
                };
                for node in placement.replicas.iter().take(count) {
                    let index = gauges.index(metric, *node, placement);
                    gauges.entries[index].rate += rate.for_metric(metric);
                }
            }
        }
        let cores = |node: &Node<'_>| f64::from(node.shards.get());
        let all_cores: f64 = nodes.iter().filter(|it| it.is_available).map(cores).sum();
        for metric in METRICS {
            let counted = gauges
                .entries
                .iter()
                .filter(|it| it.metric == metric && nodes[it.node].is_available);
            let mean = (counted.map(|it| it.rate).sum::<f64>() / all_cores.max(1.0)).max(MIN_SHARE);
            for gauge in gauges.entries.iter_mut().filter(|it| it.metric == metric) {
                gauge.share = match metric {
                    Metric::Shard => mean * SHARD_SLACK,
                    Metric::Clients | Metric::Writes => mean * cores(&nodes[gauge.node]),
                };
            }
        }
        gauges
    }

    pub(super) fn apply(&mut self, placement: &Placement<'_>, change: Change) {
        for metric in METRICS {
            for (index, rate) in self.deltas(metric, placement, change) {
                self.entries[index].rate += rate;
            }
        }
    }

    /// Returns a broker's gauge of `Clients` or `Writes`.
    pub(super) fn broker_gauge(&self, metric: Metric, node: usize) -> &Gauge {
        &self.entries[self.first[node] + metric as usize]
    }

    /// Returns the highest load of each metric.
    pub(super) fn peaks(&self) -> [f64; 3] {
        METRICS.map(|metric| {
            self.entries
                .iter()
                .filter(|it| it.metric == metric)
                .map(Gauge::load)
                .fold(0.0, f64::max)
        })
    }

    pub(super) fn overloaded(&self) -> impl Iterator<Item = usize> {
        (0..self.entries.len()).filter(|it| self.entries[*it].load() > TRIGGER)
    }

    /// Returns whether a partition has noticeable traffic on a busy preferred leader.
    pub(super) fn is_busy(&self, placement: &Placement<'_>) -> bool {
        let gauge = self.broker_gauge(Metric::Clients, placement.replicas[0]);
        gauge.rate > MIN_SHARE
            && placement.rate.for_metric(Metric::Clients) > gauge.share * NEGLIGIBLE
    }

    pub(super) fn index(&self, metric: Metric, node: usize, placement: &Placement<'_>) -> usize {
        let shard = match metric {
            Metric::Shard => usize::from(placement.log.shard(self.shards[node]).0),
            Metric::Clients | Metric::Writes => 0,
        };
        self.first[node] + metric as usize + shard
    }

    /// Returns the two gauges that a change affects, each with the change of its rate.
    pub(super) fn deltas(
        &self,
        metric: Metric,
        placement: &Placement<'_>,
        change: Change,
    ) -> [(usize, f64); 2] {
        let (from, to) = match metric {
            Metric::Writes => change.copy.map_or((0, 0), |it| (it.from, it.to)),
            Metric::Clients | Metric::Shard => (placement.replicas[0], change.leader),
        };
        let rate = if from == to {
            0.0
        } else {
            placement.rate.for_metric(metric)
        };
        [
            (self.index(metric, from, placement), -rate),
            (self.index(metric, to, placement), rate),
        ]
    }
}

impl Layout<'_> {
    /// Returns the net effect of one or two changes.
    pub(super) fn effect(
        &self,
        metric: Metric,
        changes: &[Change],
        observed: Option<usize>,
    ) -> Effect {
        self.spend_budget(changes.len());
        let mut deltas = [[(0, 0.0); 2]; 2];
        for (slot, change) in deltas.iter_mut().zip(changes) {
            *slot = self
                .gauges
                .deltas(metric, &self.placements[change.placement], *change);
        }
        let (deltas, mut effect) = (deltas[..changes.len()].as_flattened(), Effect::default());
        for (index, _) in deltas {
            let gauge = &self.gauges.entries[*index];
            let net = deltas
                .iter()
                .filter(|it| it.0 == *index)
                .map(|it| it.1)
                .sum::<f64>()
                / gauge.share;
            if net > NEGLIGIBLE {
                effect.raised_to = effect.raised_to.max(gauge.load() + net);
            } else if net < -NEGLIGIBLE {
                effect.lowered_from = effect.lowered_from.max(gauge.load());
                if observed == Some(*index) {
                    effect.relief = -net;
                }
            }
        }
        effect
    }

    /// Returns whether the changes create no new peak, so that no goal reverses them.
    pub(super) fn is_harmless(&self, metrics: &[Metric], changes: &[Change]) -> bool {
        metrics.iter().all(|metric| {
            let effect = self.effect(*metric, changes, None);
            effect.raised_to <= effect.lowered_from.max(self.ceiling)
        })
    }
}
