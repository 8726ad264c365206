//! Tests that steps of the wall clock delete nothing early and stall nothing.

use millrace_sim::brokers::clocks::{Case, Event, Hosts, Restart};
use millrace_sim::brokers::{self, Fault, Load};

const YEAR: i64 = 365 * 86_400;

/// Runs a fixed sample of the table, or every `MILLRACE_CLOCK_STEP`th case.
#[test]
#[ignore = "long, so only .ci/run runs it"]
fn young_data_survives_a_step_and_old_data_expires() {
    let step = std::env::var("MILLRACE_CLOCK_STEP").map_or(13, |it| it.parse().unwrap());
    for (seed, case) in (0..).zip(Case::all()).step_by(step) {
        case.run(seed);
    }
}

#[test]
fn a_leader_that_is_years_ahead_deletes_nothing() {
    let case = Case {
        event: Event::Jump,
        error: 10 * YEAR,
        hosts: Hosts::Leader,
        restart: Restart::Never,
    };
    case.run(1);
}

#[test]
fn histories_survive_clock_steps() {
    for load in [Load::Records, Load::Transactions] {
        let summary = brokers::run_history(load, 4).unwrap_or_else(|failure| panic!("{failure}"));
        assert!(summary.faults.count(Fault::ClockStep) > 0);
    }
}
