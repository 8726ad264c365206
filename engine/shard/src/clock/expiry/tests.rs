use super::*;

const MINUTE: i64 = 60_000;
const HOUR: i64 = 60 * MINUTE;
const YEAR: i64 = 365 * 24 * HOUR;
const HOLD: Duration = Duration::from_secs(3_600);
const STEPS: [i64; 4] = [10_000, 10 * MINUTE, 3 * HOUR, 10 * YEAR];

/// A broker and the clocks of its host.
struct Host {
    clock: ExpiryClock,
    now: Sample,
}

impl Host {
    fn new(error_ms: i64) -> Self {
        let now = Sample {
            monotonic: millrace_runtime::now(),
            wall_ms: 50 * YEAR + error_ms,
        };
        let mut clock = ExpiryClock::new(now, HOLD);
        clock.end_start();
        Self { clock, now }
    }

    fn run(&mut self, ms: i64) {
        self.now.monotonic += Duration::from_millis(ms.unsigned_abs());
        self.now.wall_ms += ms;
        assert_eq!(self.clock.observe(self.now), None);
    }

    fn step(&mut self, ms: i64) {
        self.now.wall_ms += ms;
        assert_eq!(self.clock.observe(self.now), Some(ms));
    }

    /// Starts again with a wall clock that is `gap_ms` later.
    fn restart(&mut self, gap_ms: i64) {
        let stored = self.clock.stored_report();
        self.now.wall_ms += gap_ms;
        self.clock = ExpiryClock::new(self.now, HOLD);
        self.clock.restore(&stored);
    }
}

fn compare(hosts: &mut [Host]) {
    for from in 0..hosts.len() {
        for to in (0..hosts.len()).filter(|to| *to != from) {
            let (report, clock) = (hosts[from].clock.report(), &mut hosts[to].clock);
            clock.record_peer(BrokerId(from as u32), &report, Duration::ZERO);
            clock.end_start();
        }
    }
}

/// Runs a cluster that compares its clocks every minute, and returns its lags.
fn run(hosts: &mut [Host], minutes: i64) -> Vec<i64> {
    compare(hosts);
    for _ in 0..minutes {
        hosts.iter_mut().for_each(|it| it.run(MINUTE));
        compare(hosts);
    }
    hosts.iter().map(|it| it.clock.lag_ms()).collect()
}

fn cluster() -> [Host; 3] {
    let mut hosts = [0; 3].map(Host::new);
    compare(&mut hosts);
    hosts
}

#[test]
fn a_forward_step_is_followed_after_the_hold() {
    for step in STEPS {
        let mut host = Host::new(0);
        host.step(step);
        host.run(HOUR - 1);
        assert_eq!(host.clock.lag_ms(), step);
        assert_eq!(host.clock.problems().len(), 2);
        host.run(1);
        assert_eq!(host.clock.lag_ms(), 0);
        assert_eq!(host.clock.problems(), [""; 0]);
    }
}

#[test]
fn undoing_a_forward_step_ends_the_wait_and_undoing_a_backward_step_starts_it() {
    for step in STEPS {
        let mut host = Host::new(0);
        host.step(step);
        host.step(-step);
        assert_eq!(host.clock.lag_ms(), 0);
        host.step(-step);
        assert_eq!(host.clock.lag_ms(), 0);
        host.step(step);
        assert_eq!(host.clock.lag_ms(), step);
    }
}

#[test]
fn repeated_steps_do_not_prolong_earlier_holds() {
    let mut host = Host::new(0);
    for _ in 0..100 {
        host.step(HOUR);
        host.run(25 * MINUTE);
    }
    assert_eq!(host.clock.lag_ms(), 2 * HOUR);
}

#[test]
fn many_steps_lose_no_hold() {
    let mut host = Host::new(0);
    for _ in 0..100 {
        host.step(HOUR);
        host.run(30_000);
    }
    assert_eq!(host.clock.lag_ms(), 100 * HOUR);
    assert_eq!(host.clock.holds.len(), MAX_HOLDS);
}

#[test]
fn a_hold_continues_after_a_restart() {
    let mut host = Host::new(0);
    host.step(YEAR);
    host.run(40 * MINUTE);
    host.restart(0);
    host.clock.end_start();
    host.run(19 * MINUTE);
    assert_eq!(host.clock.lag_ms(), YEAR);
    host.run(MINUTE);
    assert_eq!(host.clock.lag_ms(), 0);
}

#[test]
fn only_a_long_gap_makes_a_standalone_broker_wait() {
    for (gap, lag) in [
        (-YEAR, 0),
        (0, 0),
        (HOUR, 0),
        (3 * HOUR, 3 * HOUR),
        (YEAR, YEAR),
    ] {
        let mut host = Host::new(0);
        host.restart(gap);
        host.clock.end_start();
        assert_eq!(host.clock.lag_ms(), lag);
        assert_eq!(host.clock.problems().is_empty(), (0..=HOUR).contains(&gap));
        host.run(HOUR);
        assert_eq!(host.clock.lag_ms(), 0);
    }
}

#[test]
fn a_broker_that_runs_briefly_each_day_still_deletes() {
    let mut host = Host::new(0);
    for _ in 0..30 {
        host.restart(24 * HOUR);
        host.clock.end_start();
        host.run(25 * MINUTE);
    }
    assert_eq!(host.clock.lag_ms(), 2 * 24 * HOUR);
}

#[test]
fn a_broker_that_is_ahead_follows_the_majority_for_as_long_as_it_is() {
    for step in STEPS {
        for restarts in [false, true] {
            let mut hosts = cluster();
            match restarts {
                true => hosts[0].restart(step),
                false => hosts[0].step(step),
            }
            assert_eq!(hosts[0].clock.lag_ms(), step);
            assert_eq!(run(&mut hosts, 0), [step, 0, 0]);
            assert_eq!(run(&mut hosts, 200), [step, 0, 0]);
            assert!(hosts.iter().all(|it| !it.clock.problems().is_empty()));
            hosts[0].step(-step);
            assert_eq!(run(&mut hosts, 0), [0; 3]);
        }
    }
}

#[test]
fn a_broker_that_is_behind_delays_the_others_for_one_hold() {
    for step in STEPS {
        let mut hosts = cluster();
        hosts[0].step(-step);
        assert_eq!(run(&mut hosts, 59), [0, step, step]);
        assert_eq!(run(&mut hosts, 1), [0; 3]);
        hosts[0].step(step);
        assert_eq!(run(&mut hosts, 59), [step; 3]);
        assert_eq!(run(&mut hosts, 1), [0; 3]);
    }
}

#[test]
fn a_new_broker_adopts_the_hold_of_its_cluster() {
    let mut hosts = cluster();
    hosts.iter_mut().for_each(|it| it.step(YEAR));
    assert_eq!(run(&mut hosts, 30), [YEAR; 3]);
    hosts[0].clock = ExpiryClock::new(hosts[0].now, HOLD);
    assert_eq!(hosts[0].clock.lag_ms(), hosts[0].now.wall_ms);
    assert_eq!(run(&mut hosts, 29), [YEAR; 3]);
    assert_eq!(run(&mut hosts, 1), [0; 3]);
}

#[test]
fn a_running_broker_confirms_the_clock_of_one_that_was_stopped() {
    let mut hosts = cluster();
    hosts[1..].iter_mut().for_each(|it| it.run(3 * HOUR));
    hosts[0].restart(3 * HOUR);
    assert_eq!(run(&mut hosts, 0), [0; 3]);
    hosts.iter_mut().for_each(|it| it.restart(YEAR));
    assert_eq!(run(&mut hosts, 59), [YEAR; 3]);
    assert_eq!(run(&mut hosts, 1), [0; 3]);
}

#[test]
fn a_broker_with_an_empty_directory_confirms_no_clock_and_shares_the_doubt() {
    for empty in 0..3 {
        let mut hosts = cluster();
        hosts.iter_mut().for_each(|it| it.restart(YEAR));
        hosts[empty].clock = ExpiryClock::new(hosts[empty].now, HOLD);
        assert_eq!(run(&mut hosts, 30), [YEAR; 3]);
        hosts[empty].restart(0);
        assert_eq!(run(&mut hosts, 29)[empty], YEAR);
        assert_eq!(run(&mut hosts, 1), [0; 3]);
    }
}

#[test]
fn a_step_of_all_brokers_is_held_after_a_restart_that_precedes_any_comparison() {
    let mut hosts = cluster();
    for host in &mut hosts {
        host.step(YEAR);
        host.restart(0);
    }
    assert_eq!(run(&mut hosts, 59), [YEAR; 3]);
}

#[test]
fn the_loss_of_the_majority_starts_a_hold() {
    let mut hosts = cluster();
    hosts[0].step(YEAR);
    run(&mut hosts, 100);
    hosts[0].clock.forget_peer(BrokerId(1));
    hosts[0].clock.forget_peer(BrokerId(2));
    assert_eq!(run(&mut hosts[..1], 59), [YEAR]);
}

#[test]
fn the_stored_form_stays_readable() {
    let text = r#"{"wall_ms":1700000000000,"holds":[{"lag_ms":9000,"age_ms":7}],"doubt":null}"#;
    let report: ClockReport = serde_json::from_str(text).unwrap();
    assert_eq!(serde_json::to_string(&report).unwrap(), text);
}
