//! Tests broker leases: when fencing, unfencing and shutting down a broker are proposed.

use millrace_model::{
    BrokerEpoch, BrokerId, ClusterId, ErrorCode, IncarnationId, LogId, PartitionId, Timestamp,
    TopicId,
};
use millrace_replication::cluster::{
    ANNOUNCED_SHUTDOWNS, BrokerState, Cluster, Command, FEATURE_LEVELS, Heartbeat, LeaseEffect,
    LeaseInput, LeaseSettings, Leases, NewTopic, Registration,
};
use millrace_replication::quorum::Index;

const SETTINGS: LeaseSettings = LeaseSettings {
    session_timeout_ms: 1_000,
};

/// A leader's leases and applied state. Proposals are applied immediately.
struct Fixture {
    leases: Leases,
    cluster: Cluster,
}

impl Fixture {
    fn new() -> Self {
        Self::at_level(1)
    }

    /// Creates a cluster at this feature level.
    fn at_level(level: u16) -> Self {
        let mut fixture = Self {
            leases: Leases::new(SETTINGS),
            cluster: Cluster::default(),
        };
        let cluster = ClusterId([1; 16]);
        fixture.apply(&Command::CreateCluster { cluster, level });
        for id in [1, 2].map(BrokerId) {
            fixture.apply(&Command::Register(Registration {
                cluster,
                id,
                incarnation: IncarnationId([9; 16]),
                clean_from: None,
                rack: None,
                endpoints: Vec::new(),
                shards: 1,
                features: FEATURE_LEVELS,
            }));
        }
        fixture
    }

    fn apply(&mut self, command: &Command) {
        let index = Index(self.cluster.applied().0 + 1);
        self.cluster.apply(index, command).unwrap();
    }

    fn handle(&mut self, now: i64, input: LeaseInput) -> Vec<LeaseEffect> {
        let mut effects = Vec::new();
        self.leases
            .handle(Timestamp(now), &self.cluster, input, &mut effects);
        effects
    }

    fn heartbeat(&mut self, now: i64, broker: u32, wants_to_stop: bool) -> Vec<LeaseEffect> {
        let heartbeat = Heartbeat {
            broker: BrokerId(broker),
            epoch: self.cluster.broker(BrokerId(broker)).unwrap().epoch,
            applied: self.cluster.applied(),
            wants_to_stop,
        };
        self.handle(now, LeaseInput::Heartbeat(heartbeat))
    }

    fn state(&self, broker: u32) -> BrokerState {
        self.cluster.broker(BrokerId(broker)).unwrap().state
    }

    /// Applies the proposals.
    fn execute(&mut self, effects: &[LeaseEffect]) -> usize {
        let mut proposed = 0;
        for effect in effects {
            if let LeaseEffect::Propose(command) = effect {
                proposed += 1;
                self.apply(command);
            }
        }
        proposed
    }
}

#[test]
fn a_broker_serves_from_catch_up_until_its_session_expires() {
    let mut fixture = Fixture::new();
    fixture.handle(0, LeaseInput::Lead);
    let early = Heartbeat {
        broker: BrokerId(1),
        epoch: BrokerEpoch(2),
        applied: Index(1),
        wants_to_stop: false,
    };
    let effects = fixture.handle(1, LeaseInput::Heartbeat(early));
    assert_eq!(
        fixture.execute(&effects),
        0,
        "the broker has not applied its own registration"
    );

    let effects = fixture.heartbeat(2, 1, false);
    assert_eq!(fixture.execute(&effects), 1);
    assert_eq!(fixture.state(1), BrokerState::Active);

    let effects = fixture.heartbeat(500, 1, false);
    assert_eq!(fixture.execute(&effects), 0);
    let effects = fixture.handle(1_499, LeaseInput::Tick);
    assert_eq!(fixture.execute(&effects), 0, "the session has not expired");
    let effects = fixture.handle(1_500, LeaseInput::Tick);
    assert_eq!(fixture.execute(&effects), 1);
    assert_eq!(fixture.state(1), BrokerState::Fenced);
}

#[test]
fn a_proposal_for_a_fenced_broker_is_not_repeated_at_every_check() {
    let mut fixture = Fixture::new();
    fixture.handle(0, LeaseInput::Lead);
    let proposals = |effects: &[LeaseEffect]| {
        let proposed = |effect: &&LeaseEffect| matches!(effect, LeaseEffect::Propose(_));
        effects.iter().filter(proposed).count()
    };
    // Ticks and heartbeats do not repeat a proposal that is in flight.
    assert_eq!(proposals(&fixture.heartbeat(10, 1, false)), 1);
    for now in 11..400 {
        assert_eq!(proposals(&fixture.handle(now, LeaseInput::Tick)), 0);
        assert_eq!(proposals(&fixture.heartbeat(now, 1, false)), 0);
    }
    // The proposal was lost and is repeated after half a session.
    assert_eq!(proposals(&fixture.heartbeat(600, 1, false)), 1);
    // A broker that goes silent before it is unfenced is not fenced again.
    assert_eq!(proposals(&fixture.handle(5_000, LeaseInput::Tick)), 0);
}

#[test]
fn a_new_leader_grants_half_a_session_and_one_that_resigned_proposes_nothing() {
    let mut fixture = Fixture::new();
    fixture.handle(0, LeaseInput::Lead);
    let effects = fixture.heartbeat(0, 1, false);
    fixture.execute(&effects);
    fixture.handle(900, LeaseInput::Resign);
    assert_eq!(fixture.handle(5_000, LeaseInput::Tick), []);
    fixture.handle(6_000, LeaseInput::Lead);
    assert_eq!(fixture.handle(6_499, LeaseInput::Tick), []);
    assert_eq!(fixture.handle(6_500, LeaseInput::Tick).len(), 1);
    assert_eq!(
        fixture.handle(6_501, LeaseInput::Tick),
        [],
        "the proposal may still be in flight"
    );
    assert_eq!(
        fixture.handle(7_000, LeaseInput::Tick).len(),
        1,
        "the proposal is retried"
    );
}

#[test]
fn a_broker_reported_down_is_fenced_at_once_and_later_heartbeats_are_trusted() {
    let mut fixture = Fixture::new();
    fixture.handle(0, LeaseInput::Lead);
    let effects = fixture.heartbeat(0, 1, false);
    fixture.execute(&effects);
    let exited = LeaseInput::Exited(BrokerId(1));
    let effects = fixture.handle(100, exited);
    assert_eq!(fixture.execute(&effects), 1);
    assert_eq!(fixture.state(1), BrokerState::Fenced);
    assert_eq!(
        fixture.handle(101, exited),
        [],
        "the broker is already fenced"
    );
    // A heartbeat from before the broker's exit arrives late.
    let effects = fixture.heartbeat(102, 1, false);
    assert_eq!(fixture.execute(&effects), 0);

    // Heartbeats keep arriving, so the reported exit was false.
    let effects = fixture.heartbeat(700, 1, false);
    assert_eq!(fixture.execute(&effects), 1);
    assert_eq!(fixture.state(1), BrokerState::Active);
    assert_eq!(
        fixture.handle(750, exited),
        [],
        "a second exit report is ignored"
    );
    let effects = fixture.handle(1_700, LeaseInput::Tick);
    assert_eq!(
        fixture.execute(&effects),
        1,
        "the session timeout still applies"
    );
}

#[test]
fn a_non_leader_ignores_reports_of_down_brokers() {
    let mut fixture = Fixture::new();
    fixture.handle(0, LeaseInput::Lead);
    let effects = fixture.heartbeat(0, 1, false);
    fixture.execute(&effects);
    fixture.handle(1, LeaseInput::Resign);
    assert_eq!(fixture.handle(2, LeaseInput::Exited(BrokerId(1))), []);
    fixture.handle(3, LeaseInput::Lead);
    assert_eq!(fixture.handle(4, LeaseInput::Exited(BrokerId(7))), []);
    assert_eq!(fixture.handle(5, LeaseInput::Exited(BrokerId(1))).len(), 1);
}

#[test]
fn a_heartbeat_of_another_broker_epoch_is_ignored() {
    let mut fixture = Fixture::new();
    let stale = Heartbeat {
        broker: BrokerId(1),
        epoch: BrokerEpoch(77),
        applied: Index(100),
        wants_to_stop: false,
    };
    let respond = |code| LeaseEffect::Response {
        broker: BrokerId(1),
        code,
        fenced: true,
        may_stop: false,
    };
    let effects = fixture.handle(0, LeaseInput::Heartbeat(stale));
    assert_eq!(effects, [respond(ErrorCode::NotController)]);
    fixture.handle(0, LeaseInput::Lead);
    let effects = fixture.handle(0, LeaseInput::Heartbeat(stale));
    assert_eq!(effects, [respond(ErrorCode::StaleBrokerEpoch)]);
}

#[test]
fn shutdown_is_approved_after_leaders_have_moved() {
    let mut fixture = Fixture::new();
    fixture.handle(0, LeaseInput::Lead);
    for broker in [1, 2] {
        let effects = fixture.heartbeat(0, broker, false);
        fixture.execute(&effects);
    }
    fixture.apply(&Command::CreateTopic(NewTopic {
        name: "orders".to_owned(),
        id: TopicId([1; 16]),
        overrides: Vec::new(),
        assignments: vec![[1, 2].map(BrokerId).to_vec()],
    }));
    let effects = fixture.heartbeat(10, 1, true);
    assert!(effects.contains(&LeaseEffect::Response {
        broker: BrokerId(1),
        code: ErrorCode::None,
        fenced: false,
        may_stop: false,
    }));
    assert_eq!(fixture.execute(&effects), 1);
    assert_eq!(fixture.state(1), BrokerState::ShuttingDown);
    let leader = fixture.cluster.topic_by_name("orders").unwrap().partitions[0].leader;
    assert_eq!(leader, Some(BrokerId(2)));
    assert_eq!(
        fixture.heartbeat(20, 1, true),
        [LeaseEffect::Response {
            broker: BrokerId(1),
            code: ErrorCode::None,
            fenced: false,
            may_stop: true,
        }]
    );
}

#[test]
fn shutdown_is_announced_before_leaders_move() {
    let mut fixture = Fixture::at_level(ANNOUNCED_SHUTDOWNS);
    fixture.handle(0, LeaseInput::Lead);
    for broker in [1, 2] {
        let effects = fixture.heartbeat(0, broker, false);
        fixture.execute(&effects);
    }
    let id = TopicId([1; 16]);
    fixture.apply(&Command::CreateTopic(NewTopic {
        name: "orders".to_owned(),
        id,
        overrides: Vec::new(),
        assignments: vec![[1, 2].map(BrokerId).to_vec()],
    }));
    let log = LogId {
        topic: id,
        partition: PartitionId(0),
    };
    let leader = |fixture: &Fixture| fixture.cluster.partition(log).unwrap().leader;
    assert_eq!(fixture.cluster.successor(log), None);
    let effects = fixture.heartbeat(10, 1, true);
    assert_eq!(fixture.execute(&effects), 1);
    assert_eq!(fixture.state(1), BrokerState::ShuttingDown);
    assert_eq!(
        leader(&fixture),
        Some(BrokerId(1)),
        "the broker is still the leader"
    );
    assert_eq!(fixture.cluster.successor(log), Some(BrokerId(2)));
    let effects = fixture.heartbeat(24, 1, true);
    assert_eq!(fixture.execute(&effects), 0, "clients get a grace period");
    let effects = fixture.heartbeat(25, 1, true);
    assert_eq!(fixture.execute(&effects), 1);
    assert_eq!(leader(&fixture), Some(BrokerId(2)));
    assert_eq!(
        fixture.cluster.successor(log),
        None,
        "the new leader is not shutting down"
    );
    let may_stop =
        |effect: &LeaseEffect| matches!(effect, LeaseEffect::Response { may_stop: true, .. });
    assert!(fixture.heartbeat(60, 1, true).iter().any(may_stop));
}

#[test]
fn a_flapping_broker_is_on_probation_unless_a_partition_needs_it() {
    for (has_only_replica, expected) in [(false, 16_000), (true, 6_000)] {
        let mut fixture = Fixture::new();
        fixture.handle(0, LeaseInput::Lead);
        for now in [0, 2_000, 4_000] {
            let effects = fixture.heartbeat(now, 1, false);
            assert_eq!(fixture.execute(&effects), 1);
            if has_only_replica && now == 0 {
                fixture.apply(&Command::CreateTopic(NewTopic {
                    name: "t".to_owned(),
                    id: TopicId([7; 16]),
                    overrides: Vec::new(),
                    assignments: vec![vec![BrokerId(1)]],
                }));
            }
            let effects = fixture.handle(now + 1_000, LeaseInput::Tick);
            assert_eq!(fixture.execute(&effects), 1);
        }
        let unfenced_at = (6_000..20_000).step_by(500).find(|now| {
            let effects = fixture.heartbeat(*now, 1, false);
            fixture.execute(&effects) == 1
        });
        assert_eq!(unfenced_at, Some(expected));
    }
}
