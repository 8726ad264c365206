//! Tests the timer that the Produce requests of a connection share.

use std::time::Duration;

use millrace_model::ErrorCode::{None as Stored, RequestTimedOut};
use millrace_sim::brokers::produce_timeouts::run;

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
