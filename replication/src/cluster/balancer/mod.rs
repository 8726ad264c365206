//! Plans the moves that balance a cluster by racks, disk space, replica counts and traffic.
//!
//! The controller passes a [`Sample`] to [`Balancer::plan`] every few seconds, and starts moves of
//! the [`Plan`] until it takes the next sample. The goals (`safety`, `spread`, `traffic`) change a
//! working copy of the assignment (`layout`) in the order of [`Reason`]. Nothing is stored, so a new
//! controller starts from the metadata and new reports.
//!
//! **Invariant:** a move replaces at most one replica, which remains until the new one is in sync.
//! **Invariant:** any subset of a plan, in any order, fits the reported disks.
//! **Invariant:** decisions about space use only the reports of the same sample.

mod damping;
mod gauges;
mod layout;
mod plan;
mod rates;
mod report;
mod safety;
mod space;
mod spread;
mod traffic;

use std::collections::{BTreeMap, BTreeSet};

use millrace_model::{BrokerId, LogId, Timestamp, sort};

pub use plan::{Blocker, BrokerLoad, MAX_PLANNED_MOVES, Move, Plan, Reason};
pub use report::{DirectoryLoad, LoadReport, LoadResponse, ReplicaLoad};
pub use space::DirectoryMove;

use super::{Cluster, Partition};
use crate::quorum::Index;
use damping::{Damping, Overloads};
use gauges::{CEILING, Gauges, Metric};
use layout::Layout;
use rates::Rates;
use spread::Scope;

/// Selects what the controller rebalances automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rebalance {
    /// Whether leaderships move.
    pub leaders: bool,
    /// Whether assignments change. If not, a plan is only a preview.
    pub replicas: bool,
    /// The shortest time for which traffic must be uneven before it is balanced.
    pub window_ms: u64,
}

impl Default for Rebalance {
    fn default() -> Self {
        Self {
            leaders: true,
            replicas: true,
            window_ms: 30_000,
        }
    }
}

/// The input of one round of balancing.
#[derive(Clone, Debug)]
pub struct Sample {
    /// The monotonic time at which the reports were requested.
    pub at: Timestamp,
    /// The metadata at that time, so a report includes all data of the replicas in sync here.
    pub cluster: Cluster,
    /// The responses that arrived in time.
    pub responses: BTreeMap<BrokerId, LoadResponse>,
    /// The controller's settings.
    pub settings: Rebalance,
    /// The target replication factor of internal topics.
    pub internal_replicas: usize,
}

/// The state that the planner keeps between rounds.
#[derive(Debug, Default)]
pub struct Balancer {
    previous: Option<Sample>,
    measured_ms: i64,
    /// Traffic averaged over the delay of `damping`, and over the configured window.
    average: Rates,
    recent: Rates,
    damping: Damping,
    spreading: BTreeSet<Scope>,
    /// The metadata for which no move was found. Leaders are not spread again until it changes.
    settled_at: Option<Index>,
}

impl Balancer {
    /// Returns the plan for a sample. This can take seconds for a large cluster.
    pub fn plan(&mut self, mut sample: Sample) -> Plan {
        for response in sample.responses.values_mut() {
            if let LoadResponse::Report(report) = response {
                report.replicas.sort_unstable_by_key(|it| it.log);
            }
        }
        self.measure(&sample);
        let cluster = &sample.cluster;
        let mut layout = Layout::new(&sample, |log| self.average.for_log(log));
        let mut plan = Plan {
            brokers: (0..layout.nodes.len())
                .map(|it| broker_load(&layout, it))
                .collect(),
            moves: layout.required_moves(),
            blockers: sample.unreported().map(Blocker::NoReport).collect(),
            obsolete_pins: cluster
                .pins()
                .filter(|it| cluster.topic(*it).is_none())
                .collect(),
        };
        let sustained = self.sustained_overloads(&layout, &mut plan);
        if !sample.settings.replicas {
            plan.blockers.insert(Blocker::Disabled);
        }
        if cluster.throttled_topics().next().is_some() {
            plan.blockers.insert(Blocker::Throttled);
        } else if self.previous.is_none() {
            plan.blockers.insert(Blocker::Measuring);
        } else if plan.moves.is_empty() {
            plan.moves = self.optional_moves(&mut layout, &sustained, &mut plan.blockers);
        }
        let full = layout.nodes.iter().filter(|it| it.lacks_space.get());
        plan.blockers
            .extend(full.map(|it| Blocker::NoSpace(it.broker.id)));
        sort::by_key(&mut plan.moves, Move::adds_replica);
        self.previous = Some(sample);
        plan
    }

    fn measure(&mut self, sample: &Sample) {
        let Some(previous) = &self.previous else {
            return;
        };
        let members = |it: &Sample| {
            Vec::from_iter(
                it.cluster
                    .brokers()
                    .map(|it| (it.id, it.shards, it.cordoned)),
            )
        };
        let pins: BTreeSet<_> = sample.cluster.pins().collect();
        let is_unpinned = |it| !pins.contains(&it) && sample.cluster.topic(it).is_some();
        if previous.cluster.pins().any(is_unpinned)
            || members(previous) != members(sample)
            || previous.settings != sample.settings
        {
            (self.damping, self.settled_at) = (Damping::default(), None);
        }
        if previous
            .unreported()
            .chain(sample.unreported())
            .next()
            .is_some()
        {
            self.settled_at = None;
            return;
        }
        let (latest, elapsed_ms) = (
            Rates::between(previous, sample),
            (sample.at.0 - previous.at.0).max(1),
        );
        self.measured_ms += elapsed_ms;
        // The first samples form a plain mean, so that the averages do not start from zero.
        let weight = |span_ms: f64| {
            (elapsed_ms as f64 / (span_ms / 2.0).min(self.measured_ms as f64)).min(1.0)
        };
        let window_ms = sample.settings.window_ms;
        self.recent.blend(&latest, weight(window_ms as f64));
        // Bursts that are shorter than the window must merge into one lasting overload.
        let span_ms = (self.damping.delay_ms(window_ms) as f64).max(3.0 * window_ms as f64);
        if self.damping.correction.is_empty() {
            self.average.blend(&latest, weight(span_ms));
        }
    }

    fn sustained_overloads(&mut self, layout: &Layout<'_>, plan: &mut Plan) -> Overloads {
        let sample = layout.sample;
        let recent = Gauges::new(&layout.nodes, &layout.placements, |it| {
            self.recent.for_log(it.log)
        });
        self.damping.observe(
            sample.at,
            layout.gauges.overloaded().collect(),
            recent.overloaded().next().is_some(),
        );
        let delay_ms = self.damping.delay_ms(sample.settings.window_ms);
        let (sustained, transient): (Overloads, Overloads) = self
            .damping
            .overloads(sample.at)
            .partition(|(_, ms)| *ms >= delay_ms && !self.damping.is_backing_off(sample.at));
        if !transient.is_empty() {
            plan.blockers.insert(Blocker::Waiting {
                seconds: delay_ms.unsigned_abs() / 1000,
            });
        }
        sustained
    }

    fn optional_moves(
        &mut self,
        layout: &mut Layout<'_>,
        sustained: &Overloads,
        blockers: &mut BTreeSet<Blocker>,
    ) -> Vec<Move> {
        let (sample, cluster) = (layout.sample, &layout.sample.cluster);
        if self.damping.correction.is_empty() {
            layout.ceiling = CEILING;
        }
        layout.separate_racks();
        layout.relieve_disks();
        layout.spread_replicas(&self.spreading);
        if sample.settings.leaders && self.settled_at != Some(cluster.applied()) {
            layout.spread_leaders();
        }
        if sample.settings.leaders {
            layout.restore_leaders();
        }
        let mut moves: Vec<_> = layout.moves().collect();
        if sample.unreported().next().is_none() {
            match self.correct_traffic(layout, sustained) {
                Ok(()) => moves = layout.moves().collect(),
                Err(waiting) => blockers.extend([waiting]),
            }
        }
        if sample.settings.replicas {
            self.spreading
                .extend(
                    moves
                        .iter()
                        .filter(|it| it.adds_replica())
                        .map(|it| match it.reason {
                            Reason::ReplicaSpread => Scope::Cluster,
                            _ => Scope::Topic(it.log.topic),
                        }),
                );
        }
        if moves.is_empty() && cluster.active_reassignments() == 0 {
            self.spreading.clear();
            self.damping.complete(sample.at);
            self.settled_at = Some(cluster.applied());
        }
        moves
    }

    /// Adds the moves for traffic to the layout. Fails if they are not confirmed yet.
    fn correct_traffic(
        &mut self,
        layout: &mut Layout<'_>,
        sustained: &Overloads,
    ) -> Result<(), Blocker> {
        let (sample, before) = (layout.sample, layout.gauges.peaks());
        let relieved = layout.balance_traffic(sustained, &self.damping.correction);
        let gains = before
            .into_iter()
            .zip(layout.gauges.peaks())
            .map(|(before, after)| before / after.max(1.0));
        let gain = (!relieved.is_empty()).then(|| gains.fold(0.0, f64::max));
        let remaining_ms = self
            .damping
            .confirm(sample.at, gain, sample.settings.window_ms);
        if remaining_ms > 0 {
            return Err(Blocker::Waiting {
                seconds: remaining_ms.div_ceil(1000),
            });
        }
        if sample.settings.replicas {
            self.damping.correct(sample.at, relieved);
        }
        Ok(())
    }
}

impl Sample {
    /// Returns the active brokers without a report.
    fn unreported(&self) -> impl Iterator<Item = BrokerId> {
        let brokers = self.cluster.brokers().map(|it| it.id);
        brokers.filter(|it| self.cluster.is_active(*it) && self.report(*it).is_none())
    }

    fn report(&self, broker: BrokerId) -> Option<&LoadReport> {
        self.responses.get(&broker)?.report()
    }

    /// Returns the size of a partition's largest reported replica.
    fn size(&self, log: LogId, partition: &Partition) -> u64 {
        let reports = partition.replicas.iter().filter_map(|it| self.report(*it));
        reports
            .map(|it| it.replica(log).map_or(it.unlisted_bytes, |it| it.bytes))
            .max()
            .unwrap_or(0)
    }

    fn move_to(&self, log: LogId, to: Vec<BrokerId>, reason: Reason) -> Option<Move> {
        let partition = self.cluster.partition(log)?;
        let copies = to.iter().any(|it| !partition.replicas.contains(it));
        Some(Move {
            log,
            epoch: partition.partition_epoch,
            from: partition.replicas.clone(),
            to,
            bytes: if copies { self.size(log, partition) } else { 0 },
            reason,
        })
    }
}

fn broker_load(layout: &Layout<'_>, index: usize) -> BrokerLoad {
    let node = &layout.nodes[index];
    let directories = || node.report.iter().flat_map(|it| &it.directories);
    let capacity: f64 = directories().map(|it| it.capacity as f64).sum();
    BrokerLoad {
        broker: node.broker.id,
        replicas: node.replicas.len(),
        leaders: node.leaders.len(),
        disk_usage: (capacity > 0.0)
            .then(|| directories().map(|it| it.used as f64).sum::<f64>() / capacity),
        client_rate: layout.gauges.broker_gauge(Metric::Clients, index).rate,
        write_rate: layout.gauges.broker_gauge(Metric::Writes, index).rate,
    }
}
