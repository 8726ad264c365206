//! The rounds of the balancer: collect load reports, plan on another thread, and start a few moves
//! at a time until the next round.
//!
//! **Invariant:** no move starts between a sample and its plan, so a plan counts all earlier moves.
//! **Invariant:** a move starts only if its partition is unchanged since the sample and no other
//! reassignment is uncommitted, so it never overwrites an operator's.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use millrace_model::{BrokerId, ErrorCode, Timestamp};
use millrace_replication::Rejection;
use millrace_replication::cluster::balancer::{
    Balancer, Blocker, LoadReport, LoadResponse, Move, Plan, Sample,
};
use millrace_replication::cluster::{Command, MetadataChange, PeerRequest, PeerResponse};

use super::core::Core;
use super::leader::{BALANCE_INTERVAL_MS, MAX_CONCURRENT_MOVES};
use super::state::add_ms;
use super::state::balancing::{LoadRequest, Phase};

/// Interval between checks during a round. Further moves start as others finish.
const STEP_MS: u64 = 500;

/// Maximum number of concurrent reassignments. Each copies a whole partition.
const MAX_CONCURRENT_COPIES: usize = 4;

/// A broker that takes longer to report is left out of the round.
const REPORT_TIMEOUT_MS: u64 = 3_000;

/// No move starts on older reports.
const MAX_REPORT_AGE_MS: u64 = 60_000;

/// The pause between rounds grows by one interval for this many partitions.
const PARTITIONS_PER_INTERVAL: u32 = 50_000;

/// The minimum number of samples in `auto.rebalance.window.ms`.
const SAMPLES_PER_WINDOW: u64 = 6;

/// The result of planning a sample.
pub(super) struct Round {
    sampled_at: Timestamp,
    balancer: Balancer,
    plan: Plan,
}

impl Core {
    /// Advances the round, or starts the next one.
    pub(super) fn balance_replicas(&mut self, now: Timestamp) {
        self.schedule_balancing(add_ms(now, STEP_MS));
        if self.has_pending_reassignment() {
            return;
        }
        let is_copying = self.cluster().active_reassignments() > 0;
        self.balancing.phase = match std::mem::take(&mut self.balancing.phase) {
            Phase::Moving { mut queue, until }
                if now < until && (is_copying || !queue.is_empty()) =>
            {
                self.start_moves(now, &mut queue);
                Phase::Moving { queue, until }
            }
            Phase::Idle | Phase::Moving { .. } => self.request_reports(now),
            waiting => waiting,
        };
    }

    /// Drops the moves that have not started.
    pub(super) fn abandon_round(&mut self) {
        self.balancing.phase = Phase::Idle;
    }

    /// Handles the measurement of this broker's load.
    pub(super) fn handle_local_load(
        &mut self,
        request: LoadRequest,
        report: Result<LoadReport, Rejection>,
    ) {
        match (request, &self.balancing.phase) {
            (LoadRequest::Peer(reply), _) => {
                let _ = reply.try_send(report.map(|it| PeerResponse::Load(it).to_bytes().into()));
            }
            (LoadRequest::Local(at), Phase::Collecting { sample, .. }) if sample.at == at => {
                self.record_load(
                    self.identity().broker,
                    report.ok().map(LoadResponse::Report),
                );
            }
            (LoadRequest::Local(_), _) => {}
        }
    }

    /// Returns the broker whose load the call `id` has requested for the current round.
    pub(super) fn load_callee(&self, id: u64) -> Option<BrokerId> {
        let Phase::Collecting { pending, .. } = &self.balancing.phase else {
            return None;
        };
        pending
            .iter()
            .find_map(|(broker, call)| (*call == Some(id)).then_some(*broker))
    }

    pub(super) fn handle_load_response(
        &mut self,
        broker: BrokerId,
        result: Result<PeerResponse, Rejection>,
    ) {
        let response = match result {
            Ok(PeerResponse::Load(report)) => Some(LoadResponse::Report(report)),
            Err(rejection) if rejection.code == ErrorCode::InvalidRequest => {
                Some(LoadResponse::Unsupported)
            }
            _ => None,
        };
        self.record_load(broker, response);
    }

    /// Takes the planning of a complete sample. Its result goes to [`Self::handle_plan`].
    pub(super) fn take_planning(
        &mut self,
        now: Timestamp,
    ) -> Option<impl FnOnce() -> Box<Round> + Send + use<>> {
        match std::mem::take(&mut self.balancing.phase) {
            Phase::Collecting { sample, pending }
                if pending.is_empty() || now >= add_ms(sample.at, REPORT_TIMEOUT_MS) =>
            {
                let (sampled_at, mut balancer) =
                    (sample.at, std::mem::take(&mut self.balancing.balancer));
                self.balancing.phase = Phase::Planning(sampled_at);
                Some(move || {
                    let plan = balancer.plan(*sample);
                    Box::new(Round {
                        sampled_at,
                        balancer,
                        plan,
                    })
                })
            }
            other => {
                self.balancing.phase = other;
                None
            }
        }
    }

    pub(super) fn handle_plan(
        &mut self,
        now: Timestamp,
        Round {
            sampled_at,
            balancer,
            plan,
        }: Round,
    ) {
        if !matches!(self.balancing.phase, Phase::Planning(at) if at == sampled_at) {
            return;
        }
        for blocker in plan
            .blockers
            .iter()
            .filter(|it| matches!(it, Blocker::NoSpace(_)))
        {
            if self
                .balancing
                .plan
                .as_ref()
                .is_none_or(|it| !it.blockers.contains(blocker))
            {
                tracing::warn!("{blocker}; see `millctl cluster balance`");
            }
        }
        for topic in plan.obsolete_pins.iter().take(MAX_CONCURRENT_MOVES) {
            self.queue_own_change(now, MetadataChange::Command(Command::pin(*topic, false)));
        }
        let settings = self.identity().rebalance;
        let interval_ms =
            (settings.window_ms / SAMPLES_PER_WINDOW).clamp(STEP_MS, BALANCE_INTERVAL_MS);
        let next_round = add_ms(
            now,
            interval_ms * u64::from(1 + self.cluster().partitions() / PARTITIONS_PER_INTERVAL),
        );
        let enabled = plan
            .moves
            .iter()
            .filter(|it| settings.replicas || it.reason.is_required());
        let queue: VecDeque<_> = enabled.cloned().collect();
        let is_idle = queue.is_empty() && self.cluster().active_reassignments() == 0;
        self.schedule_balancing(if is_idle { next_round } else { now });
        let until = next_round.min(add_ms(sampled_at, MAX_REPORT_AGE_MS));
        self.balancing.phase = Phase::Moving { queue, until };
        self.balancing.balancer = balancer;
        self.balancing.plan = Some(Arc::new(plan));
    }

    fn request_reports(&mut self, now: Timestamp) -> Phase {
        let cluster = self.cluster().clone();
        let (mut responses, mut pending) = (BTreeMap::new(), BTreeMap::new());
        for broker in cluster.brokers().filter(|it| cluster.is_active(it.id)) {
            if broker.id == self.identity().broker {
                self.balancing.load_request = Some(LoadRequest::Local(now));
                pending.insert(broker.id, None);
            } else if self.balancing.unsupported.get(&broker.id) == Some(&broker.epoch) {
                responses.insert(broker.id, LoadResponse::Unsupported);
            } else {
                let call = self.call(
                    broker.id,
                    &PeerRequest::Load,
                    Duration::from_millis(REPORT_TIMEOUT_MS),
                );
                pending.insert(broker.id, Some(call));
            }
        }
        let sample = Box::new(Sample {
            at: now,
            cluster,
            responses,
            settings: self.identity().rebalance,
            internal_replicas: self.identity().internal_replicas,
        });
        Phase::Collecting { sample, pending }
    }

    fn record_load(&mut self, broker: BrokerId, response: Option<LoadResponse>) {
        let Phase::Collecting { sample, pending } = &mut self.balancing.phase else {
            return;
        };
        if response == Some(LoadResponse::Unsupported) {
            self.balancing
                .unsupported
                .extend(sample.cluster.broker(broker).map(|it| (broker, it.epoch)));
        }
        pending.remove(&broker);
        sample.responses.extend(response.map(|it| (broker, it)));
    }

    fn start_moves(&mut self, now: Timestamp, queue: &mut VecDeque<Move>) {
        let (mut copying, mut elections) = (self.cluster().active_reassignments(), Vec::new());
        for _ in 0..MAX_CONCURRENT_MOVES {
            let Some(next) = queue.pop_front() else { break };
            if !next.is_valid(self.cluster()) {
                continue;
            }
            // A redirected copy replaces one in progress.
            if next.adds_replica()
                && self
                    .cluster()
                    .partition(next.log)
                    .is_some_and(|it| !it.is_reassigning())
            {
                if copying >= MAX_CONCURRENT_COPIES {
                    queue.push_front(next);
                    break;
                }
                copying += 1;
            } else if !next.reason.is_required() {
                elections.push(next.log);
            }
            tracing::info!(
                partition = self.cluster().display_name(next.log),
                replicas = ?Vec::from_iter(next.to.iter().map(|it| it.0)),
                reason = next.reason.name(),
                bytes = next.bytes,
                "reassigning a partition to balance the cluster"
            );
            self.queue_own_change(now, MetadataChange::Command(next.command()));
        }
        if !elections.is_empty() {
            self.elect_preferred(now, elections);
        }
    }

    fn schedule_balancing(&mut self, at: Timestamp) {
        if let Some(leader_state) = self.leader_state.as_mut() {
            leader_state.replica_balance_at = at;
        }
    }
}
