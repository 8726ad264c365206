//! Crosses the kind, direction and size of a clock step with the affected brokers and a restart.
//! Each case checks every [`Feature`]: young data survives, and old data is still deleted.

use std::time::Duration;

use millrace_model::ErrorCode;
use millrace_runtime::simulated::World;

use super::features::{self, APPEND_TIME, Feature, Item, SMALL, STRICT, produce};
use super::{DAY, set_error};
use crate::brokers::client::Client;
use crate::brokers::machine::Termination;
use crate::brokers::requests::timestamp;
use crate::brokers::scripted::{CLIENT, LITTLE_MEMORY, ScriptedCluster, machines};
use crate::brokers::tiering::{self, RemoteTier};

const SIZES: [i64; 4] = [10, 600, 3 * 3_600, 3_650 * DAY];

/// A shorter step of a stopped broker's clock looks like downtime, unless another broker is right.
const MAX_UNNOTICED_GAP: i64 = 3_600;

/// The hold lasts from the step until the check of the data that is written after it.
const HOLD: &str = "clock.step.hold.ms = \"100s\"";

/// One cell of the table.
#[derive(Clone, Copy, Debug)]
pub struct Case {
    /// What happens to the clock.
    pub event: Event,
    /// The error of the wrong clock in seconds.
    pub error: i64,
    /// The brokers whose clock is wrong.
    pub hosts: Hosts,
    /// Whether they restart.
    pub restart: Restart,
}

/// What happens to a clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// It is wrong from the start, and is corrected.
    Correction,
    /// It becomes wrong, and is corrected later.
    Jump,
}

/// The brokers whose clock is wrong. If that is all of them, the client's clock is too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hosts {
    /// The only broker.
    Single,
    /// The leader of all topics, out of three brokers.
    Leader,
    /// All three brokers.
    All,
}

/// When the brokers whose clock steps are killed and started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Restart {
    /// They keep running.
    Never,
    /// Soon after the step.
    AfterStep,
    /// The clock steps while they are down.
    DuringStep,
}

impl Case {
    /// Returns all cases.
    #[must_use]
    pub fn all() -> Vec<Self> {
        let mut cases = Vec::new();
        for event in [Event::Correction, Event::Jump] {
            for error in SIZES.into_iter().flat_map(|size| [size, -size]) {
                for hosts in [Hosts::Single, Hosts::Leader, Hosts::All] {
                    let restarts = [Restart::Never, Restart::AfterStep, Restart::DuringStep];
                    cases.extend(restarts.map(|restart| Self {
                        event,
                        error,
                        hosts,
                        restart,
                    }));
                }
            }
        }
        cases
    }

    /// Runs the case.
    ///
    /// # Panics
    /// If data expires early or late, or a broker does not follow its corrected clock.
    pub fn run(self, seed: u64) {
        let (before, after) = match self.event {
            Event::Correction => (self.error, 0),
            Event::Jump => (0, self.error),
        };
        let run = Run::start(self, seed, before);
        // This starts the coordinators' checks for expiry, which run once a minute.
        run.create("first", &Feature::ALL);
        run.wait_until(40);
        let mut young = run.create("before", &Feature::ALL);
        let abandoned = run.create("abandoned", &[Feature::OpenTransaction]);
        let oversized = run.create("oversized", &[Feature::Record(SMALL)]);
        run.wait_until(45);
        run.step(after, seed);
        let is_unnoticed = self.restart == Restart::DuringStep
            && self.hosts != Hosts::Leader
            && (1..=MAX_UNNOTICED_GAP).contains(&(after - before));
        if is_unnoticed {
            young.retain(|_| after - before < 15);
        }
        run.wait_until(55);
        young.extend(run.create("after", &Feature::ALL));
        run.wait_until(62);
        run.create("newest", &[Feature::Record(SMALL)]);
        run.wait_until(70);
        run.expect(young, true);
        run.expect(oversized, false);
        run.check_health(is_unnoticed);
        // A coordinator that has restarted checks for expiry a minute later.
        run.wait_until(95);
        let young = run.create("later", &Feature::ALL);
        run.wait_until(125);
        run.set_clocks(0);
        run.wait_until(130);
        run.expect(young, true);
        run.expect(abandoned, false);
        run.check_timestamps();
        let mut old = run.create("corrected", &Feature::ALL);
        // An object that also has future timestamps expires with the next one.
        run.wait_until(160);
        old.extend(run.create("last", &Feature::ALL));
        run.wait_until(300);
        run.expect(old, false);
    }
}

struct Run {
    case: Case,
    cluster: ScriptedCluster,
    started_at: Duration,
}

impl Run {
    fn start(case: Case, seed: u64, error: i64) -> Self {
        let replicas: &[u32] = match case.hosts {
            Hosts::Single => &[1],
            Hosts::Leader | Hosts::All => &[1, 2, 3],
        };
        let settings = format!("{LITTLE_MEMORY}\n{HOLD}\n{}", features::BROKER_SETTINGS);
        let settings = tiering::broker_settings(&settings);
        let machines = machines(seed, replicas.len() as u32, 2, &settings);
        RemoteTier::attach(&machines, seed);
        let cluster = ScriptedCluster::start_on("clocks", World::new(seed), machines);
        let mut run = Self {
            case,
            cluster,
            started_at: Duration::ZERO,
        };
        run.set_clocks(error);
        run.with_client(async move |client| features::create_topics(client, replicas).await);
        run.started_at = run.cluster.world.age();
        run
    }

    fn affected(&self) -> usize {
        match self.case.hosts {
            Hosts::Single | Hosts::Leader => 1,
            Hosts::All => 3,
        }
    }

    fn set_clocks(&self, error: i64) {
        let (world, machines) = (&self.cluster.world, &self.cluster.machines);
        for machine in &machines[..self.affected()] {
            set_error(world, machine.process, error);
        }
        let client_error = if self.case.hosts == Hosts::Leader {
            0
        } else {
            error
        };
        set_error(world, CLIENT, client_error);
    }

    fn step(&self, error: i64, seed: u64) {
        let world = &self.cluster.world;
        let restarted = match self.case.restart {
            Restart::Never => &[],
            _ => &self.cluster.machines[..self.affected()],
        };
        if self.case.restart != Restart::DuringStep {
            self.set_clocks(error);
            world.run_for(Duration::from_secs(2));
        }
        let mut random = fastrand::Rng::with_seed(seed);
        for machine in restarted {
            machine.terminate(world, Termination::Kill, &mut random);
        }
        self.set_clocks(error);
        restarted.iter().for_each(|it| it.start(world));
    }

    fn wait_until(&self, seconds: u64) {
        let (world, at) = (
            &self.cluster.world,
            self.started_at + Duration::from_secs(seconds),
        );
        world.run_for(at.saturating_sub(world.age()));
    }

    fn with_client<T: 'static>(&self, work: impl AsyncFnOnce(&Client) -> T + 'static) -> T {
        let client = self.cluster.client.clone();
        self.cluster.complete(async move { work(&client).await })
    }

    fn create(&self, label: &'static str, features: &[Feature]) -> Vec<Item> {
        let create = |&feature: &Feature| {
            self.with_client(async move |client| feature.create(client, label).await)
        };
        features.iter().map(create).collect()
    }

    fn expect(&self, items: Vec<Item>, should_exist: bool) {
        for item in items {
            let (case, description) = (self.case, format!("{item:?}"));
            let exists = self.with_client(async move |client| item.exists(client).await);
            let age = self.cluster.world.age() - self.started_at;
            assert_eq!(
                exists, should_exist,
                "{description} after {age:?} of {case:?}"
            );
        }
    }

    /// A broker reports the step, unless it cannot know of it. After a restart, it no longer reports
    /// a step that has no effect.
    fn check_health(&self, is_unnoticed: bool) {
        let Case {
            event,
            error,
            restart,
            ..
        } = self.case;
        let is_forward = (event == Event::Jump) == (error > 0);
        let is_over = match self.case.hosts {
            Hosts::Leader => event == Event::Correction,
            Hosts::Single | Hosts::All => !is_forward,
        };
        if restart == Restart::Never || !(is_unnoticed || is_over) {
            let world = &self.cluster.world;
            let problems = self.cluster.machines[0].clock_problems(world);
            world.run_until(Duration::from_secs(1), || problems.has_result());
            let problems = problems.take().expect("the broker responds");
            assert!(!problems.is_empty(), "{:?} is not reported", self.case);
        }
    }

    fn check_timestamps(&self) {
        let case = self.case;
        self.with_client(async move |client| {
            let code = ErrorCode::from_i16(produce(client, STRICT, None).await.error_code);
            assert_eq!(code, ErrorCode::None, "{case:?}");
            let stamped = produce(client, APPEND_TIME, None).await.log_append_time_ms;
            let error_ms = stamped - timestamp().0;
            assert!(error_ms.abs() < 2_000, "{case:?} is off by {error_ms} ms");
        });
    }
}
