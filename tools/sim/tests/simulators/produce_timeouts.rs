//! Tests the timer that the Produce requests of a connection share.

use std::time::Duration;

use millrace_model::ErrorCode::{None as Stored, RequestTimedOut};
use millrace_sim::brokers::produce_timeouts::{run, run_on_two_shards};

#[test]
fn pipelined_requests_time_out_independently() {
    for seed in 1..=4 {
        let codes = run(
            seed,
            &[15_000, 1_050, 1_000, 15_000],
            Duration::from_millis(1_150),
        );
        assert_eq!(
            codes,
            [Stored, RequestTimedOut, RequestTimedOut, Stored],
            "seed {seed}"
        );
    }
}

#[test]
fn a_timeout_keeps_the_results_that_other_shards_have() {
    for seed in 1..=4 {
        let codes = run_on_two_shards(seed, Duration::from_millis(1_150));
        assert_eq!(
            codes,
            [RequestTimedOut, RequestTimedOut, Stored, Stored],
            "seed {seed}"
        );
    }
}
