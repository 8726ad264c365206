//! The goals that protect data: cancellations, decommissioning, internal topics, racks and space.

use std::cmp::Reverse;

use millrace_model::{BrokerId, LogId, sort};

use super::layout::{Layout, Node, Route};
use super::space::{CANCEL_LIMIT, FILL_LIMIT, RELIEF_LIMIT, REQUIRED_LIMIT, footprint};
use super::{LoadResponse, MAX_PLANNED_MOVES, Move, Reason};
use crate::cluster::partition::without;
use crate::cluster::{DiskFault, Partition};

impl Layout<'_> {
    /// Returns the moves of the most urgent [required](Reason::is_required) goal.
    pub(super) fn required_moves(&mut self) -> Vec<Move> {
        let (sample, cluster) = (self.sample, &self.sample.cluster);
        let cancelled = cluster
            .reassigning()
            .filter(|(log, it)| self.overflows(*log, it));
        let cancelled = cancelled.map(|(log, it)| (log, without(&it.replicas, &it.adding)));
        let (mut targets, mut reason): (Vec<_>, _) = (
            cancelled.take(MAX_PLANNED_MOVES).collect(),
            Reason::Cancellation,
        );
        let mut reserve = |log, broker| self.reserve(log, broker);
        if targets.is_empty() {
            (targets, reason) = (
                cluster.drain_moves(MAX_PLANNED_MOVES, &mut reserve),
                Reason::Decommission,
            );
        }
        if targets.is_empty() {
            targets = cluster.internal_topic_expansions(
                sample.internal_replicas,
                MAX_PLANNED_MOVES,
                &mut reserve,
            );
            reason = Reason::InternalTopic;
        }
        targets
            .into_iter()
            .filter_map(|(log, to)| sample.move_to(log, to, reason))
            .collect()
    }

    pub(super) fn separate_racks(&mut self) {
        self.start_goal();
        let mut targets = self.targets(|_| 0.0);
        for index in 0..self.placements.len() {
            let replicas = self.placements[index].replicas.iter().copied();
            let crowded = replicas
                .map(|it| {
                    (
                        self.rack_peers(index, it, it),
                        self.nodes[it].replicas.len(),
                        it,
                    )
                })
                .max();
            let Some((peers @ 1.., _, from)) = crowded.filter(|_| self.has_budget()) else {
                continue;
            };
            let mut routes = targets.iter().map(|&to| Route { from, to });
            let separates = |to: usize| {
                self.nodes[to].broker.rack.is_some() && self.rack_peers(index, from, to) < peers
            };
            if let Some(route) = routes.find(|it| separates(it.to) && self.can_copy(index, *it)) {
                self.apply(self.copy(index, route), Reason::Rack);
                targets = self.targets(|_| 0.0);
            }
        }
    }

    pub(super) fn relieve_disks(&mut self) {
        self.start_goal();
        let excess =
            |node: &Node<'_>, limit| node.report.map_or(0.0, |it| it.excess(limit)) - node.outgoing;
        for from in 0..self.nodes.len() {
            if excess(&self.nodes[from], RELIEF_LIMIT) <= 0.0 {
                continue;
            }
            let mut largest = Vec::from_iter(self.nodes[from].replicas.iter().copied());
            largest.retain(|it| self.placements[*it].bytes > 0);
            sort::by_key(&mut largest, |it| Reverse(self.placements[*it].bytes));
            for index in largest {
                if excess(&self.nodes[from], FILL_LIMIT) <= 0.0 || !self.has_budget() {
                    break;
                }
                self.spend_budget(self.nodes.len());
                let targets = self
                    .targets(|it| excess(&self.nodes[it], FILL_LIMIT) + self.nodes[it].incoming);
                let mut routes = targets.into_iter().map(|to| Route { from, to });
                if let Some(route) = routes.find(|it| self.can_copy(index, *it)) {
                    self.apply(self.copy(index, route), Reason::DiskSpace);
                }
            }
        }
    }

    /// Reserves space for a required copy. A broker of an older release is assumed to have it.
    fn reserve(&mut self, log: LogId, broker: BrokerId) -> bool {
        let sample = self.sample;
        let (Some(partition), Some(node)) = (sample.cluster.partition(log), self.node(broker))
        else {
            return false;
        };
        if partition.replicas.contains(&broker)
            || sample.responses.get(&broker) == Some(&LoadResponse::Unsupported)
        {
            return true;
        }
        let has_size = partition
            .in_sync
            .iter()
            .any(|it| sample.responses.contains_key(it));
        let bytes = sample.size(log, partition);
        let fits = has_size && self.nodes[node].fits(bytes, REQUIRED_LIMIT);
        if fits {
            self.nodes[node].incoming += footprint(bytes);
        }
        fits
    }

    /// Returns whether an automatic copy is about to fill its target.
    fn overflows(&self, log: LogId, partition: &Partition) -> bool {
        let cluster = &self.sample.cluster;
        let ([target], [source]) = (&partition.adding[..], &partition.removing[..]) else {
            return false;
        };
        let is_automatic = cluster.broker(*source).is_some_and(|it| it.cordoned)
            || self.sample.settings.replicas && !cluster.is_pinned(log.topic);
        let lacks_space = |node: &Node<'_>| {
            let report = node.report?;
            let replica = report.replica(log)?;
            let directory = report
                .directories
                .iter()
                .find(|it| it.index == replica.directory)?;
            let remaining = match report.directories.len() {
                1 => node.incoming,
                _ => self
                    .sample
                    .size(log, partition)
                    .saturating_sub(replica.bytes) as f64,
            };
            Some(remaining > directory.headroom(CANCEL_LIMIT))
        };
        let is_full = cluster.disk_fault(*target) == Some(DiskFault::Full)
            || self
                .node(*target)
                .and_then(|it| lacks_space(&self.nodes[it]))
                == Some(true);
        let has_records = partition.in_sync.contains(target) || partition.eligible.contains(target);
        is_automatic && is_full && !has_records && partition.leader.is_some()
    }

    fn node(&self, broker: BrokerId) -> Option<usize> {
        self.nodes
            .binary_search_by_key(&broker, |it| it.broker.id)
            .ok()
    }
}
