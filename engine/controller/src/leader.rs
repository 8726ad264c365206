//! What falls to the broker that leads the quorum: it founds the cluster, hears heartbeats, gives
//! brokers up, and moves leaders back to where they belong.

use millrace_model::{BrokerId, ErrorCode, Timestamp};
use millrace_replication::cluster::{
    Ask, Command, ConfigChange, ConfigOwner, ElectionKind, FOUNDING_LEVEL, FOUNDING_SETTING,
    Heartbeat, LeaseEffect, LeaseInput, PeerAnswer,
};
use millrace_replication::quorum::{Index, MembershipChange, Term};

use super::ControllerSettings;
use super::asks::later;
use super::core::Core;
use super::voters::VOTERS_INTERVAL_MS;

/// Between two looks at the balance of leaders. The first comes one such time after an election, so that
/// what an election has moved settles first.
const BALANCE_INTERVAL_MS: u64 = 5_000;

/// Between two looks while replicas move: the next of them follow when there is room.
const MOVING_INTERVAL_MS: u64 = 500;

/// Leaders moved at a time: each costs its partition's clients a refresh.
const MOVES_AT_A_TIME: usize = 50;

/// Partitions that get other replicas at a time: each is copied as a whole.
const COPIES_AT_A_TIME: usize = 4;

/// Between two searches for leaderships on brokers with a disk fault. Each reads all partitions.
const HANDOVER_INTERVAL_MS: u64 = 200;

/// Between two looks at leases.
const LOOK_MS: u64 = 50;

/// A look that comes later than this was held up on this broker, not at those that it judges.
const STALL_MS: u64 = 300;

/// A term of this node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Leading {
    term: Term,
    /// Everything from before the term is applied.
    ready: bool,
    balance_at: Timestamp,
    /// When it is next looked where replicas should be.
    move_at: Timestamp,
    /// When it is next looked at who votes.
    voters_at: Timestamp,
    /// When leases were last looked at.
    looked_at: Timestamp,
    /// The earliest next search for handovers, and the state in which the last one found none.
    handover_at: Timestamp,
    handed_over: Index,
    founding: bool,
    /// Whether its defaults of topics are proposed as those of the cluster.
    defaults_told: bool,
}

impl Leading {
    pub(super) fn new(term: Term) -> Self {
        Self {
            term,
            ready: false,
            balance_at: Timestamp(i64::MAX),
            move_at: Timestamp(i64::MAX),
            voters_at: Timestamp(i64::MAX),
            looked_at: Timestamp(i64::MAX),
            handover_at: Timestamp(i64::MIN),
            handed_over: Index::ZERO,
            founding: false,
            defaults_told: false,
        }
    }
}

impl Core {
    /// Whether this node leads, and its state is as late as any answer that was ever given.
    pub(super) fn is_ready_leader(&self) -> bool {
        self.leading.is_some_and(|leading| leading.ready)
    }

    /// An entry of this term is applied: if it is the term in which this node leads, so is all that
    /// came before.
    pub(super) fn confirm_leadership(&mut self, now: Timestamp, term: Term) {
        let Some(leading) = self.leading.as_mut() else {
            return;
        };
        if leading.term != term || leading.ready {
            return;
        }
        leading.ready = true;
        leading.balance_at = later(now, BALANCE_INTERVAL_MS);
        leading.move_at = leading.balance_at;
        leading.voters_at = later(now, VOTERS_INTERVAL_MS);
        leading.looked_at = now;
        self.handle_lease(now, LeaseInput::Lead);
        // The leader before this one is mostly gone.
        self.probe_ports_at_once(now);
    }

    /// Takes up other settings. Where this node leads, what they say of topics becomes true for all brokers.
    pub(super) fn configure(&mut self, settings: ControllerSettings) {
        let are_others = self.identity().topic_defaults != settings.topic_defaults;
        if let Some(leading) = self.leading.as_mut().filter(|_| are_others) {
            leading.defaults_told = false;
        }
        self.apply_settings(settings);
    }

    pub(super) fn tend_leadership(&mut self, now: Timestamp) {
        let Some(leading) = self.leading.filter(|leading| leading.ready) else {
            return;
        };
        if self.is_alone() {
            return;
        }
        if self.cluster().id().is_none() && !leading.founding {
            let command = Command::Found {
                cluster: self.identity().cluster,
                level: FOUNDING_LEVEL,
            };
            if let Some(leading) = self.leading.as_mut() {
                leading.founding = true;
            }
            self.ask_myself(now, Ask::Command(command));
        }
        self.name_founding(now);
        if self.cluster().id().is_some() && !leading.defaults_told {
            self.tell_defaults(now);
        }
        if now >= later(leading.looked_at, LOOK_MS) {
            self.look_at_leases(now, leading.looked_at);
        }
        if now >= leading.handover_at && self.applied() > leading.handed_over {
            self.hand_over_partitions(now);
        }
        if now >= leading.voters_at {
            if let Some(leading) = self.leading.as_mut() {
                leading.voters_at = later(now, VOTERS_INTERVAL_MS);
            }
            self.look_at_voters(now);
        }
        if now >= leading.balance_at {
            self.balance_leaders(now);
        }
        if now >= leading.move_at {
            self.balance_replicas(now);
        }
    }

    /// Makes this broker's defaults of topics those of the cluster. Who may lead after whom depends on
    /// `min.insync.replicas`, so leaders and metadata must know the same.
    fn tell_defaults(&mut self, now: Timestamp) {
        if let Some(leading) = self.leading.as_mut() {
            leading.defaults_told = true;
        }
        let present = self.cluster().configs(ConfigOwner::AllBrokers);
        let wanted = self.identity().topic_defaults.iter();
        let new = wanted.filter(|wanted| !present.contains(wanted));
        let changes: Vec<_> = new
            .map(|new| ConfigChange {
                name: new.name.clone(),
                value: Some(new.value.clone()),
            })
            .collect();
        if !changes.is_empty() {
            if present.iter().any(|it| it.name != FOUNDING_SETTING) {
                tracing::warn!(
                    ?changes,
                    "this broker leads the metadata, so its defaults of topics are in force on all brokers, \
                    whatever these are configured with"
                );
            }
            let owner = ConfigOwner::AllBrokers;
            self.ask_myself(now, Ask::Command(Command::AlterConfigs { owner, changes }));
        }
    }

    /// Moves leaderships off brokers with a disk fault. The controller does this because those brokers may not see the metadata.
    fn hand_over_partitions(&mut self, now: Timestamp) {
        let (commands, applied) = (self.cluster().handovers(), self.applied());
        if let Some(leading) = self.leading.as_mut() {
            leading.handover_at = later(now, HANDOVER_INTERVAL_MS);
            if commands.is_empty() {
                leading.handed_over = applied;
            }
        }
        // While earlier ones are uncommitted, they would only be repeated.
        if self.has_own_proposals() {
            return;
        }
        for command in commands {
            self.ask_myself(now, Ask::Command(command));
        }
    }

    /// Gives up who is silent.
    fn look_at_leases(&mut self, now: Timestamp, last: Timestamp) {
        if now >= later(last, STALL_MS) {
            // Heartbeats may wait in a queue behind this look: nobody is given up for that.
            tracing::debug!("looks at leases late, and waits for every broker anew");
            self.handle_lease(now, LeaseInput::Lead);
        }
        if let Some(leading) = self.leading.as_mut() {
            leading.looked_at = now;
        }
        self.beat_myself(now);
        self.handle_lease(now, LeaseInput::Tick);
    }

    pub(super) fn leadership_deadline(&self) -> Option<Timestamp> {
        let leading = self.leading.filter(|leading| leading.ready)?;
        let look = later(leading.looked_at, LOOK_MS);
        let balance = leading.balance_at.min(leading.move_at);
        Some(look.min(balance).min(leading.voters_at))
    }

    /// A heartbeat of another broker.
    pub(super) fn heard(&mut self, now: Timestamp, from: BrokerId, beat: Heartbeat) -> PeerAnswer {
        let refused = |code| PeerAnswer::Heartbeat {
            code,
            fenced: true,
            may_stop: false,
        };
        if from != beat.broker {
            return refused(ErrorCode::ClusterAuthorizationFailed);
        }
        if !self.is_ready_leader() {
            return refused(ErrorCode::NotController);
        }
        let answer = self.handle_lease(now, LeaseInput::Heartbeat(beat));
        answer.unwrap_or_else(|| refused(ErrorCode::NotController))
    }

    /// Puts an input to the leases, and proposes what they want.
    pub(super) fn handle_lease(&mut self, now: Timestamp, input: LeaseInput) -> Option<PeerAnswer> {
        let effects = self.feed_leases(now, input);
        let mut answer = None;
        for effect in effects {
            match effect {
                LeaseEffect::Propose(command) => {
                    tracing::info!(?command, "proposes for a broker's lease");
                    self.ask_myself(now, Ask::Command(command));
                }
                LeaseEffect::Answer {
                    code,
                    fenced,
                    may_stop,
                    ..
                } => {
                    answer = Some(PeerAnswer::Heartbeat {
                        code,
                        fenced,
                        may_stop,
                    });
                }
            }
        }
        answer
    }

    /// Makes a registered broker a member of the quorum that is none: it registers again and again
    /// because it does not hear the quorum's log. So does a voter that has lost its directory: it becomes a learner, which may
    /// forget entries, and votes again once it has caught up.
    pub(super) fn welcome(&mut self, from: BrokerId, ask: &Ask) {
        let Ask::Command(Command::Register(registration)) = ask else {
            return;
        };
        let is_registered = self.cluster().is_life_of(from, registration.incarnation);
        if !self.is_ready_leader() || !is_registered {
            return;
        }
        let status = self.quorum().status();
        let has_lost_entries = status
            .peers
            .iter()
            .any(|it| it.id == from && it.has_lost_entries);
        if !status.membership.contains(from) {
            tracing::info!(broker = %from, "joins the metadata quorum as a learner");
            self.change_membership(MembershipChange::AddLearner(from));
        } else if has_lost_entries && status.membership.voters.contains(&from) {
            tracing::warn!(broker = %from, "a voter has lost its metadata log and continues as a learner");
            self.change_membership(MembershipChange::Demote(from));
        }
    }

    /// Moves a few leaders back to their preferred replicas.
    fn balance_leaders(&mut self, now: Timestamp) {
        if let Some(leading) = self.leading.as_mut() {
            leading.balance_at = later(now, BALANCE_INTERVAL_MS);
        }
        let moves = match self.identity().rebalance.leaders {
            true => self.cluster().unbalanced_leaders(MOVES_AT_A_TIME),
            false => Vec::new(),
        };
        if !moves.is_empty() {
            tracing::info!(
                count = moves.len(),
                "moves leaders back to their preferred replicas"
            );
            let partitions = moves.iter().map(|it| it.log).collect();
            let kind = ElectionKind::Preferred;
            self.ask_myself(
                now,
                Ask::Command(Command::ElectLeaders { kind, partitions }),
            );
        }
    }

    /// Moves a few replicas off cordoned brokers; or gives the brokers' own topics a few more, or brokers that have joined their
    /// share.
    fn balance_replicas(&mut self, now: Timestamp) {
        let mut moves = self.cluster().drains(COPIES_AT_A_TIME);
        if moves.is_empty() {
            let wanted = self.identity().own_replicas;
            moves = self.cluster().widenings(wanted, COPIES_AT_A_TIME);
        }
        if moves.is_empty() && self.identity().rebalance.replicas {
            moves = self.cluster().spreads(COPIES_AT_A_TIME);
        }
        let interval = match moves.is_empty() && self.cluster().moving() == 0 {
            true => BALANCE_INTERVAL_MS,
            false => MOVING_INTERVAL_MS,
        };
        if let Some(leading) = self.leading.as_mut() {
            leading.move_at = later(now, interval);
        }
        for (partition, target) in moves {
            tracing::info!(%partition, ?target, "gives a partition other replicas, to balance the cluster");
            let target = Some(target);
            self.ask_myself(now, Ask::Command(Command::Reassign { partition, target }));
        }
    }
}
