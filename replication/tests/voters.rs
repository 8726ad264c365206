//! Tests automatic and requested changes to the voter set.

use std::collections::BTreeSet;

use millrace_model::{BrokerId, ClusterId, ErrorCode, IncarnationId, Timestamp};
use millrace_replication::cluster::{
    Cluster, Command, FEATURE_LEVELS, Registration, UNREGISTERED_MS, VoterChange, VoterSettings,
    VoterStep, Voters,
};
use millrace_replication::quorum::{
    Index, Membership, MembershipChange, PeerStatus, QuorumStatus, RoleName, Term,
};

const CLUSTER: ClusterId = ClusterId([1; 16]);

/// A leader with its applied state and member progress. Changes are applied immediately.
struct Leader {
    voters: Voters,
    cluster: Cluster,
    status: QuorumStatus,
    now: Timestamp,
}

impl Leader {
    /// Creates broker 1 as leader of these voters and learners, all unfenced and caught up.
    fn new(voters: &[u32], learners: &[u32]) -> Self {
        let mut leader = Self {
            voters: Voters::new(VoterSettings::default()),
            cluster: Cluster::default(),
            status: QuorumStatus {
                role: RoleName::Leader,
                term: Term(1),
                leader: Some(BrokerId(1)),
                membership: Membership {
                    voters: voters.iter().copied().map(BrokerId).collect(),
                    learners: learners.iter().copied().map(BrokerId).collect(),
                },
                membership_is_committed: true,
                commit: Index(1_000),
                applied: Index(1_000),
                last: Index(1_000),
                peers: Vec::new(),
            },
            now: Timestamp(0),
        };
        let cluster = CLUSTER;
        leader.apply(&Command::CreateCluster { cluster, level: 1 });
        for id in voters.iter().chain(learners) {
            leader.register(*id, None);
            leader.report_caught_up(*id);
        }
        leader
    }

    fn apply(&mut self, command: &Command) {
        let index = Index(self.cluster.applied().0 + 1);
        self.cluster.apply(index, command).unwrap();
    }

    /// Registers and unfences a broker.
    fn register(&mut self, id: u32, rack: Option<&str>) {
        let broker = BrokerId(id);
        self.apply(&Command::Register(Registration {
            cluster: CLUSTER,
            id: broker,
            incarnation: IncarnationId([9; 16]),
            clean_from: None,
            rack: rack.map(str::to_owned),
            endpoints: Vec::new(),
            shards: 1,
            features: FEATURE_LEVELS,
        }));
        let epoch = self.cluster.broker(broker).unwrap().epoch;
        self.apply(&Command::Unfence { broker, epoch });
    }

    fn cordon(&mut self, id: u32, cordoned: bool) {
        let broker = BrokerId(id);
        self.apply(&Command::Cordon { broker, cordoned });
    }

    fn fence(&mut self, id: u32) {
        let broker = BrokerId(id);
        let epoch = self.cluster.broker(broker).unwrap().epoch;
        self.apply(&Command::Fence { broker, epoch });
    }

    fn unregister(&mut self, id: u32) {
        self.fence(id);
        let broker = BrokerId(id);
        self.apply(&Command::Unregister { broker });
    }

    /// Reports that a member has caught up.
    fn report_caught_up(&mut self, id: u32) {
        self.status.peers.retain(|peer| peer.id != BrokerId(id));
        self.status.peers.push(PeerStatus {
            id: BrokerId(id),
            matched: self.status.last,
            last_contact: self.now,
            has_lost_entries: false,
        });
    }

    /// Advances time while all members except `silent` respond.
    fn advance_time(&mut self, ms: u64, silent: &[u32]) {
        self.now.0 += i64::try_from(ms).unwrap();
        let members: Vec<BrokerId> = self.status.membership.members().collect();
        for id in members.into_iter().filter(|id| !silent.contains(&id.0)) {
            self.report_caught_up(id.0);
        }
    }

    fn next(&self) -> Option<VoterStep> {
        self.voters.next_step(self.now, &self.cluster, &self.status)
    }

    fn request(&mut self, change: VoterChange) -> Result<VoterStep, ErrorCode> {
        let step = self
            .voters
            .step_for(self.now, &self.cluster, &self.status, change);
        step.map_err(|rejection| rejection.code)
    }

    fn execute(&mut self, change: MembershipChange) {
        let Membership { voters, learners } = &mut self.status.membership;
        match change {
            MembershipChange::AddLearner(id) => drop(learners.insert(id)),
            MembershipChange::Promote(id) => assert!(learners.remove(&id) && voters.insert(id)),
            MembershipChange::Demote(id) => assert!(voters.remove(&id) && learners.insert(id)),
            MembershipChange::Remove(id) => assert!(voters.remove(&id) || learners.remove(&id)),
        }
        let added: Vec<BrokerId> = self.status.membership.members().collect();
        for id in added {
            if !self.status.peers.iter().any(|peer| peer.id == id) {
                self.report_caught_up(id.0);
            }
        }
    }

    /// Applies steps until none remains or the leader resigns, and returns them.
    fn settle(&mut self) -> Vec<VoterStep> {
        let mut steps = Vec::new();
        while let Some(step) = self.next() {
            assert!(steps.len() < 20, "the voters do not converge: {steps:?}");
            steps.push(step);
            match step {
                VoterStep::Change(change) => self.execute(change),
                VoterStep::TransferLeadership(successor) => self.status.leader = Some(successor),
            }
        }
        steps
    }

    fn voters(&self) -> Vec<u32> {
        self.status
            .membership
            .voters
            .iter()
            .map(|id| id.0)
            .collect()
    }
}

fn promote(id: u32) -> VoterStep {
    VoterStep::Change(MembershipChange::Promote(BrokerId(id)))
}

fn demote(id: u32) -> VoterStep {
    VoterStep::Change(MembershipChange::Demote(BrokerId(id)))
}

#[test]
fn one_voter_becomes_three_but_never_two() {
    let mut leader = Leader::new(&[1], &[2]);
    assert_eq!(leader.settle(), []);
    leader.register(3, None);
    let add_learner = VoterStep::Change(MembershipChange::AddLearner(BrokerId(3)));
    assert_eq!(leader.settle(), [add_learner, promote(2), promote(3)]);
    leader.register(4, None);
    leader.settle();
    assert_eq!(leader.voters(), [1, 2, 3], "the voter target is reached");
}

#[test]
fn only_serving_reachable_caught_up_brokers_are_chosen() {
    for disqualify in [
        |leader: &mut Leader| leader.fence(3),
        |leader: &mut Leader| leader.cordon(3, true),
        |leader: &mut Leader| leader.advance_time(2_000, &[3]),
        |leader: &mut Leader| {
            leader
                .status
                .peers
                .iter_mut()
                .for_each(|it| it.matched.0 -= 500)
        },
    ] {
        let mut leader = Leader::new(&[1], &[2, 3]);
        disqualify(&mut leader);
        assert_eq!(leader.settle(), []);
    }
}

#[test]
fn rack_diversity_takes_precedence_over_broker_id() {
    let mut leader = Leader::new(&[1], &[]);
    for (id, rack) in [(1, "a"), (2, "a"), (3, "b"), (4, "c")] {
        leader.register(id, Some(rack));
    }
    leader.settle();
    assert_eq!(leader.voters(), [1, 3, 4]);
}

#[test]
fn a_decommissioned_voter_is_replaced_and_then_removed() {
    let mut leader = Leader::new(&[1, 2, 3], &[4, 5]);
    leader.cordon(2, true);
    assert_eq!(leader.settle(), [promote(4), demote(2)]);
    leader.cordon(2, false);
    assert_eq!(
        leader.settle(),
        [],
        "an uncordoned broker is promoted only when needed"
    );
    leader.cordon(3, true);
    assert_eq!(leader.settle(), [promote(2), demote(3)]);
}

#[test]
fn a_decommissioned_leader_resigns_and_is_removed_last() {
    let mut leader = Leader::new(&[1, 2, 3], &[4, 5]);
    leader.cordon(1, true);
    leader.cordon(3, true);
    let steps = leader.settle();
    assert_eq!(steps[..3], [promote(4), promote(5), demote(3)]);
    assert!(
        matches!(steps[3], VoterStep::TransferLeadership(successor) if successor != BrokerId(1))
    );
    assert_eq!(steps[4], demote(1));
    assert_eq!(leader.voters(), [2, 4, 5]);
}

#[test]
fn the_last_voter_is_not_removed() {
    let mut leader = Leader::new(&[1], &[]);
    leader.cordon(1, true);
    assert_eq!(leader.settle(), []);
    leader.register(2, None);
    leader.settle();
    assert_eq!(leader.voters(), [2], "broker 2 replaces the cordoned voter");
}

#[test]
fn an_excluded_broker_votes_when_no_other_remains() {
    let mut leader = Leader::new(&[1, 2, 3], &[]);
    for id in [2, 3] {
        assert_eq!(
            leader.request(VoterChange::Remove(BrokerId(id))),
            Ok(demote(id))
        );
        leader.execute(MembershipChange::Demote(BrokerId(id)));
    }
    assert_eq!(leader.settle(), [], "broker 1 remains the only voter");
    leader.cordon(1, true);
    let successor = VoterStep::TransferLeadership(BrokerId(2));
    assert_eq!(leader.settle(), [promote(2), successor, demote(1)]);
}

#[test]
fn a_decommissioned_voter_leaves_even_without_a_replacement() {
    let mut leader = Leader::new(&[1, 2, 3], &[]);
    leader.cordon(2, true);
    assert_eq!(leader.settle(), [demote(2)]);
}

#[test]
fn an_unresponsive_voter_is_replaced_after_a_long_time_only() {
    let settings = VoterSettings::default();
    let mut leader = Leader::new(&[1, 2, 3], &[4]);
    leader.fence(2);
    leader.advance_time(settings.replace_after_ms - 1, &[2]);
    assert_eq!(leader.settle(), []);
    leader.advance_time(1, &[2]);
    assert_eq!(leader.settle(), [promote(4), demote(2)]);
    let mut leader = Leader::new(&[1, 2, 3], &[]);
    leader.fence(2);
    leader.advance_time(settings.replace_after_ms, &[2]);
    assert_eq!(leader.settle(), [], "no replacement is available");
    let mut leader = Leader::new(&[1, 2, 3], &[4]);
    let no_replacement = VoterSettings {
        replace_after_ms: 0,
        ..settings
    };
    leader.voters = Voters::new(no_replacement);
    leader.advance_time(u64::from(u32::MAX), &[2]);
    assert_eq!(leader.settle(), []);
}

#[test]
fn an_unregistered_voter_leaves_the_quorum() {
    let mut leader = Leader::new(&[1, 2, 3], &[4]);
    leader.unregister(2);
    leader.advance_time(UNREGISTERED_MS - 1, &[2]);
    assert_eq!(leader.settle(), [], "the broker may not have started yet");
    leader.advance_time(1, &[2]);
    let removal = VoterStep::Change(MembershipChange::Remove(BrokerId(2)));
    assert_eq!(leader.settle(), [promote(4), removal]);
    leader.unregister(4);
    leader.advance_time(UNREGISTERED_MS, &[4]);
    let removal = VoterStep::Change(MembershipChange::Remove(BrokerId(4)));
    assert_eq!(leader.settle(), [removal]);
}

#[test]
fn an_unregistered_learner_leaves_the_quorum() {
    let mut leader = Leader::new(&[1], &[2]);
    leader.unregister(2);
    let removal = VoterStep::Change(MembershipChange::Remove(BrokerId(2)));
    assert_eq!(leader.settle(), [removal]);
}

#[test]
fn no_step_is_taken_during_a_change_or_by_a_non_leader() {
    let mut leader = Leader::new(&[1], &[2, 3]);
    leader.status.membership_is_committed = false;
    assert_eq!(leader.next(), None);
    leader.status.membership_is_committed = true;
    leader.status.role = RoleName::Follower;
    assert_eq!(leader.next(), None);
    leader.status.role = RoleName::Leader;
    leader.voters = Voters::new(VoterSettings {
        target: 0,
        ..VoterSettings::default()
    });
    assert_eq!(leader.next(), None, "the voters are managed manually");
}

#[test]
fn operators_add_and_remove_voters() {
    let mut leader = Leader::new(&[1, 2, 3], &[4, 5]);
    assert_eq!(
        leader.request(VoterChange::Add(BrokerId(4))),
        Ok(promote(4))
    );
    leader.execute(MembershipChange::Promote(BrokerId(4)));
    assert_eq!(leader.settle(), [], "voters above the target are kept");
    assert_eq!(
        leader.request(VoterChange::Remove(BrokerId(2))),
        Ok(demote(2))
    );
    leader.execute(MembershipChange::Demote(BrokerId(2)));
    assert_eq!(
        leader.request(VoterChange::Remove(BrokerId(3))),
        Ok(demote(3))
    );
    leader.execute(MembershipChange::Demote(BrokerId(3)));
    assert_eq!(
        leader.settle(),
        [promote(5)],
        "manually removed voters are not promoted"
    );
    let successor = leader.request(VoterChange::Remove(BrokerId(1))).unwrap();
    assert!(matches!(successor, VoterStep::TransferLeadership(id) if id != BrokerId(1)));
}

#[test]
fn invalid_operator_requests_get_specific_errors() {
    let mut leader = Leader::new(&[1, 2, 3], &[4, 5]);
    leader.cordon(5, true);
    let add = |leader: &mut Leader, id| leader.request(VoterChange::Add(BrokerId(id)));
    assert_eq!(add(&mut leader, 9), Err(ErrorCode::BrokerIdNotRegistered));
    assert_eq!(add(&mut leader, 2), Err(ErrorCode::InvalidRequest));
    assert_eq!(add(&mut leader, 5), Err(ErrorCode::InvalidRequest));
    leader.advance_time(5_000, &[4]);
    assert_eq!(add(&mut leader, 4), Err(ErrorCode::InvalidRequest));
    let remove = |leader: &mut Leader, id| leader.request(VoterChange::Remove(BrokerId(id)));
    assert_eq!(remove(&mut leader, 4), Err(ErrorCode::InvalidRequest));
    let mut single_voter = Leader::new(&[1], &[2]);
    assert_eq!(remove(&mut single_voter, 1), Err(ErrorCode::InvalidRequest));
}

#[test]
fn decommissioning_converges_to_stable_voters() {
    for seed in 0..300 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut leader = Leader::new(&[1, 2, 3], &[4, 5, 6]);
        let mut removed = BTreeSet::new();
        for _ in 0..random.usize(1..30) {
            let id = random.u32(1..=6);
            match random.bool() && removed.len() < 5 {
                true => {
                    leader.cordon(id, true);
                    removed.insert(id);
                }
                false => {
                    leader.cordon(id, false);
                    removed.remove(&id);
                }
            }
            if random.bool() {
                leader.settle();
            }
        }
        leader.settle();
        let voters = leader.voters();
        let remaining = 6 - removed.len();
        assert!(
            !voters.iter().any(|id| removed.contains(id)),
            "seed {seed}: {voters:?}"
        );
        assert!(
            voters.len() >= remaining.min(3) - usize::from(remaining == 2),
            "seed {seed}: {voters:?}"
        );
    }
}

millrace_testkit::detected_faults! { millrace_replication::planted:
    detects_decommissioned_broker_as_voter: DecommissionedBrokerVotes by a_decommissioned_voter_is_replaced_and_then_removed;
}
