//! Broker leases, with which the quorum leader tracks liveness from heartbeats.
//!
//! Each heartbeat renews a broker's lease. The leader proposes to fence a broker after a session
//! timeout without heartbeats, and to unfence a fenced broker that has caught up with its own
//! registration. A proposal takes effect only when it is applied.
//!
//! Leases exist only in the leader's memory. A new leader grants every broker half a session, so
//! that an election causes no fencing. Half is enough because brokers send a heartbeat as soon as
//! they learn of a new leader. A longer grant would delay failover, because the previous leader is
//! usually the broker that died.
//!
//! If a broker's port is reported as closed ([`LeaseInput::Exited`]), its process has exited and it
//! is fenced at once. Such a report is trusted once per broker epoch: if heartbeats continue
//! afterwards, only a timeout can fence the broker again.
//!
//! A broker that keeps losing its lease just after it is unfenced is on probation: it must hold the
//! lease for a while before it is unfenced again, unless a partition needs it to accept writes.
//!
//! **Invariant:** fencing is proposed only if no heartbeat for this broker epoch arrived in this
//! term for a whole session, or for half a session since the term began, or if the broker's port
//! was reported as closed for the first time.

use std::collections::BTreeMap;

use millrace_model::{BrokerEpoch, BrokerId, ErrorCode, Timestamp};

use super::{BrokerState, Cluster, Command};
use crate::quorum::Index;

/// Time that producers get to switch from a broker that is shutting down to its successors. Slower
/// producers get an error and switch then.
const ANNOUNCEMENT_MS: u64 = 15;

/// A broker relapses if it is fenced within this many sessions of being unfenced. A probation lasts
/// as long.
const PROBATION_SESSIONS: u64 = 10;

/// The number of consecutive relapses that start a probation.
const MAX_RELAPSES: u32 = 2;

/// Lease settings, which are the same on every broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseSettings {
    /// `broker.session.timeout.ms`. Brokers send several heartbeats per session.
    pub session_timeout_ms: u64,
}

impl Default for LeaseSettings {
    fn default() -> Self {
        Self {
            // Failover takes this plus one commit, so it stays below a second. Fencing a merely
            // slow broker costs little, because its leaderships move to in-sync replicas.
            session_timeout_ms: 900,
        }
    }
}

/// A broker's heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// The broker.
    pub broker: BrokerId,
    /// The broker epoch.
    pub epoch: BrokerEpoch,
    /// Index of the last metadata entry that the broker has applied.
    pub applied: Index,
    /// Whether the broker wants to shut down.
    pub wants_to_stop: bool,
}

/// An input to the lease state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseInput {
    /// This node has become the quorum leader and has applied all earlier entries.
    Lead,
    /// This node is no longer the leader.
    Resign,
    /// A broker's heartbeat.
    Heartbeat(Heartbeat),
    /// The broker's port is closed, so its process has exited.
    Exited(BrokerId),
    /// Time passed.
    Tick,
}

/// An effect of the lease state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseEffect {
    /// Propose this command. If it is lost, it is requested again.
    Propose(Command),
    /// Respond to a heartbeat.
    Response {
        /// The broker that sent the heartbeat.
        broker: BrokerId,
        /// [`ErrorCode::None`], or the reason why the heartbeat was rejected.
        code: ErrorCode,
        /// Whether the broker is fenced.
        fenced: bool,
        /// Whether the broker asked to shut down and may now do so.
        may_stop: bool,
    },
}

#[derive(Clone, Copy, Debug)]
struct Lease {
    epoch: BrokerEpoch,
    expires_at: Timestamp,
    /// The start of the current series of timely heartbeats.
    healthy_since: Timestamp,
    /// The last proposal. It is not repeated before `retry_at`, because it may be in flight.
    proposed: Option<LeaseProposal>,
    retry_at: Timestamp,
    /// The time at which the broker's shutdown was announced.
    shutdown_announced_at: Option<Timestamp>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LeaseProposal {
    Unfence,
    Fence,
    AnnounceShutdown,
    Shutdown,
}

impl LeaseProposal {
    fn command(self, broker: BrokerId, epoch: BrokerEpoch) -> Command {
        match self {
            Self::Unfence => Command::Unfence { broker, epoch },
            Self::Fence => Command::Fence { broker, epoch },
            Self::AnnounceShutdown | Self::Shutdown => Command::BeginShutdown { broker, epoch },
        }
    }
}

/// The fencings of a broker epoch that this leader has proposed.
#[derive(Clone, Copy, Debug)]
struct Fencings {
    epoch: BrokerEpoch,
    /// When unfencing was last proposed, if that was after the last fencing.
    unfenced_at: Option<Timestamp>,
    relapses: u32,
}

/// A report that a broker's port is closed.
#[derive(Clone, Copy, Debug)]
struct ExitReport {
    /// The broker epoch at the time of the report.
    epoch: BrokerEpoch,
    /// Heartbeats before this time are ignored, because they may have been in flight when the
    /// process exited.
    ignore_until: Timestamp,
}

/// The quorum leader's broker leases. Empty on other nodes.
#[derive(Debug)]
pub struct Leases {
    settings: LeaseSettings,
    grace_ms: u64,
    is_leader: bool,
    leases: BTreeMap<BrokerId, Lease>,
    /// Closed-port reports for broker epochs that are still registered.
    reports: BTreeMap<BrokerId, ExitReport>,
    fencings: BTreeMap<BrokerId, Fencings>,
}

impl Leases {
    /// Creates the state of a node that is not the leader.
    #[must_use]
    pub fn new(settings: LeaseSettings) -> Self {
        Self {
            settings,
            grace_ms: 0,
            is_leader: false,
            leases: BTreeMap::new(),
            reports: BTreeMap::new(),
            fencings: BTreeMap::new(),
        }
    }

    /// Sets the time by which leases may be overdue while this node is overloaded.
    pub fn set_grace(&mut self, grace_ms: u64) {
        self.grace_ms = grace_ms;
    }

    /// Handles one input. `cluster` is this node's applied state.
    pub fn handle(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        input: LeaseInput,
        effects: &mut Vec<LeaseEffect>,
    ) {
        match input {
            LeaseInput::Lead => {
                self.is_leader = true;
                self.fencings.clear();
                self.leases.clear();
                self.reports.clear();
                self.sync_leases(now, cluster);
                let until = add_ms(now, self.settings.session_timeout_ms / 2);
                self.leases
                    .values_mut()
                    .for_each(|it| it.expires_at = until);
            }
            LeaseInput::Resign => {
                self.is_leader = false;
                self.fencings.clear();
                self.leases.clear();
                self.reports.clear();
            }
            LeaseInput::Heartbeat(heartbeat) => self.on_heartbeat(now, cluster, heartbeat, effects),
            LeaseInput::Exited(broker) => self.on_exited(now, cluster, broker, effects),
            LeaseInput::Tick => self.tick(now, cluster, effects),
        }
    }

    /// Returns the time at which the next lease expires.
    #[must_use]
    pub fn deadline(&self) -> Option<Timestamp> {
        let due = |lease: &Lease| add_ms(lease.expires_at, self.grace_ms).max(lease.retry_at);
        self.leases.values().map(due).min()
    }

    fn on_heartbeat(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        heartbeat: Heartbeat,
        effects: &mut Vec<LeaseEffect>,
    ) {
        let Heartbeat { broker, epoch, .. } = heartbeat;
        let registered = cluster.broker(broker);
        let code = match registered {
            _ if !self.is_leader => ErrorCode::NotController,
            None => ErrorCode::BrokerIdNotRegistered,
            Some(registered) if registered.epoch != epoch => ErrorCode::StaleBrokerEpoch,
            Some(_) => ErrorCode::None,
        };
        let state = registered.map_or(BrokerState::Fenced, |registered| registered.state);
        let is_valid = code == ErrorCode::None;
        effects.push(LeaseEffect::Response {
            broker,
            code,
            fenced: state == BrokerState::Fenced || !is_valid,
            may_stop: is_valid
                && heartbeat.wants_to_stop
                && state != BrokerState::Active
                && cluster.may_stop(broker),
        });
        if !is_valid || self.is_presumed_exited(now, broker, epoch) {
            return;
        }
        let until = add_ms(now, self.settings.session_timeout_ms);
        let probation_ms = self.probation_ms();
        let fencings = self.fencings.get(&broker);
        let is_flapping =
            fencings.is_some_and(|it| it.epoch == epoch && it.relapses >= MAX_RELAPSES);
        let lease = self.lease(now, broker, epoch);
        if now >= lease.expires_at {
            lease.healthy_since = now;
        }
        lease.expires_at = until;
        let proposal = match (state, heartbeat.wants_to_stop) {
            (BrokerState::Fenced, false) if heartbeat.applied.0 >= epoch.0 => {
                if is_flapping
                    && now < add_ms(lease.healthy_since, probation_ms)
                    && !is_needed(cluster, broker)
                {
                    return;
                }
                LeaseProposal::Unfence
            }
            (BrokerState::Active, true) => LeaseProposal::AnnounceShutdown,
            (BrokerState::ShuttingDown, true) if !cluster.may_stop(broker) => {
                let since = *lease.shutdown_announced_at.get_or_insert(now);
                if now < add_ms(since, ANNOUNCEMENT_MS) {
                    return;
                }
                LeaseProposal::Shutdown
            }
            _ => return,
        };
        self.propose(now, broker, proposal, effects);
    }

    fn on_exited(
        &mut self,
        now: Timestamp,
        cluster: &Cluster,
        broker: BrokerId,
        effects: &mut Vec<LeaseEffect>,
    ) {
        let Some(registered) = cluster.broker(broker).filter(|_| self.is_leader) else {
            return;
        };
        let epoch = registered.epoch;
        let was_reported = |previous: &ExitReport| previous.epoch == epoch;
        if registered.state == BrokerState::Fenced
            || self.reports.get(&broker).is_some_and(was_reported)
        {
            return;
        }
        let ignore_until = add_ms(now, self.settings.session_timeout_ms / 2);
        let report = ExitReport {
            epoch,
            ignore_until,
        };
        self.reports.insert(broker, report);
        self.lease(now, broker, epoch).expires_at = now;
        self.propose(now, broker, LeaseProposal::Fence, effects);
    }

    fn is_presumed_exited(&self, now: Timestamp, broker: BrokerId, epoch: BrokerEpoch) -> bool {
        let is_current = |report: &ExitReport| report.epoch == epoch && now < report.ignore_until;
        self.reports.get(&broker).is_some_and(is_current)
    }

    fn tick(&mut self, now: Timestamp, cluster: &Cluster, effects: &mut Vec<LeaseEffect>) {
        if !self.is_leader {
            return;
        }
        self.sync_leases(now, cluster);
        let is_due =
            |lease: &Lease| now >= add_ms(lease.expires_at, self.grace_ms) && now >= lease.retry_at;
        let due: Vec<BrokerId> = self
            .leases
            .iter()
            .filter(|(_, lease)| is_due(lease))
            .map(|(&broker, _)| broker)
            .collect();
        for broker in due {
            self.propose(now, broker, LeaseProposal::Fence, effects);
        }
    }

    /// Creates leases for unfenced brokers, and drops those of brokers that are unregistered, have
    /// a new epoch, or are fenced and silent. A fenced broker that sends heartbeats keeps its
    /// lease, which records its last proposal.
    fn sync_leases(&mut self, now: Timestamp, cluster: &Cluster) {
        let is_unfenced = |broker: &super::Broker| broker.state != BrokerState::Fenced;
        self.leases.retain(|broker, lease| {
            let registered = cluster.broker(*broker);
            let is_alive = now < lease.expires_at;
            registered.is_some_and(|registered| {
                registered.epoch == lease.epoch && (is_unfenced(registered) || is_alive)
            })
        });
        self.fencings.retain(|broker, it| {
            cluster
                .broker(*broker)
                .is_some_and(|registered| registered.epoch == it.epoch)
        });
        self.reports.retain(|broker, report| {
            let registered = cluster.broker(*broker);
            registered.is_some_and(|registered| registered.epoch == report.epoch)
        });
        for broker in cluster.brokers().filter(|broker| is_unfenced(broker)) {
            self.lease(now, broker.id, broker.epoch);
        }
    }

    fn lease(&mut self, now: Timestamp, broker: BrokerId, epoch: BrokerEpoch) -> &mut Lease {
        let fresh = Lease {
            epoch,
            expires_at: add_ms(now, self.settings.session_timeout_ms),
            healthy_since: now,
            proposed: None,
            retry_at: now,
            shutdown_announced_at: None,
        };
        let lease = self.leases.entry(broker).or_insert(fresh);
        if lease.epoch != epoch {
            *lease = fresh;
        }
        lease
    }

    fn propose(
        &mut self,
        now: Timestamp,
        broker: BrokerId,
        proposal: LeaseProposal,
        effects: &mut Vec<LeaseEffect>,
    ) {
        let Some(lease) = self.leases.get_mut(&broker) else {
            return;
        };
        if lease.proposed == Some(proposal) && now < lease.retry_at {
            return;
        }
        lease.proposed = Some(proposal);
        lease.retry_at = add_ms(now, self.settings.session_timeout_ms / 2);
        if proposal == LeaseProposal::AnnounceShutdown {
            lease.shutdown_announced_at = Some(now);
        }
        let epoch = lease.epoch;
        effects.push(LeaseEffect::Propose(proposal.command(broker, epoch)));
        let probation_ms = self.probation_ms();
        match (proposal, self.fencings.get_mut(&broker)) {
            (LeaseProposal::Unfence, Some(fencings)) => fencings.unfenced_at = Some(now),
            (LeaseProposal::Fence, Some(fencings)) => match fencings.unfenced_at.take() {
                Some(at) if now < add_ms(at, probation_ms) => fencings.relapses += 1,
                Some(_) => fencings.relapses = 0,
                None => {}
            },
            (LeaseProposal::Fence, None) => {
                self.fencings.insert(
                    broker,
                    Fencings {
                        epoch,
                        unfenced_at: None,
                        relapses: 0,
                    },
                );
            }
            _ => {}
        }
    }

    fn probation_ms(&self) -> u64 {
        self.settings
            .session_timeout_ms
            .saturating_mul(PROBATION_SESSIONS)
    }
}

/// Returns whether the broker has a replica of a partition that cannot accept writes.
fn is_needed(cluster: &Cluster, broker: BrokerId) -> bool {
    cluster.topics().any(|topic| {
        let min = cluster.min_in_sync(topic);
        topic.logs().any(|(_, it)| {
            (it.leader.is_none() || it.in_sync.len() < min) && it.replicas.contains(&broker)
        })
    })
}

fn add_ms(now: Timestamp, ms: u64) -> Timestamp {
    Timestamp(now.0.saturating_add(i64::try_from(ms).unwrap_or(i64::MAX)))
}
