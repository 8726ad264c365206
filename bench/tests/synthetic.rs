//! Validates the benchmark against a server with known delays, so that the true percentiles can be
//! computed independently.
//!
//! Most tests run in virtual time. They use the real scheduling, in-flight limits and recording
//! (`pace`, `flow`), and replace only the transport. One test uses a real socket and a server that
//! stalls. It asserts only that one measurement method detects the stall and the other does not.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use clap::Parser;
use millrace_bench::flow::Flow;
use millrace_bench::measure::ClientResults;
use millrace_bench::options::{Load, Mode, Options, Stall};
use millrace_bench::pace::{BatchSupply, ScheduledBatch};
use millrace_bench::produce;
use millrace_bench::shape::Shapes;
use millrace_bench::sink::{self, Delays};
use millrace_bench::window::Window;
use millrace_model::ErrorCode;

/// The histogram has three significant digits.
const PRECISION: f64 = 0.001;

/// The virtual clock has no scheduling delay.
const SCHEDULING_DELAY: Duration = Duration::ZERO;

const QUANTILES: [f64; 7] = [0.0, 0.5, 0.9, 0.99, 0.999, 0.9999, 1.0];

const MILLI: Duration = Duration::from_millis(1);

fn load(line: &str) -> Load {
    let arguments = std::iter::once("millrace-bench").chain(line.split_ascii_whitespace());
    match Options::parse_from(arguments).mode {
        Mode::Produce(load) => load,
        other => panic!("expected produce mode: {other:?}"),
    }
}

/// A server that processes batches sequentially in constant time, except during a stall.
struct Server {
    per_batch: Duration,
    stall: Option<Stall>,
    free_at: Duration,
}

impl Server {
    fn new(per_batch: Duration, stall: Option<Stall>) -> Self {
        Self {
            per_batch,
            stall,
            free_at: Duration::ZERO,
        }
    }

    /// Returns the response time of a batch that arrives now.
    fn response_time(&mut self, now: Duration) -> Duration {
        let mut begin = now.max(self.free_at);
        let mut done = begin + self.per_batch;
        if let Some(Stall { after, length }) = self.stall {
            if begin >= after {
                begin = begin.max(after + length);
                done = begin + self.per_batch;
            } else if done > after {
                done += length; // the stall caught it half way
            }
        }
        self.free_at = done;
        done
    }
}

/// Measures one producer against this server, using `supply` and `flow` and advancing the clock
/// from event to event.
fn measure(load: &Load, mut server: Server) -> ClientResults {
    let window = Window::new(load);
    let shapes = Arc::new(Shapes::new(load, 1));
    let mut supply = BatchSupply::new(load, window, shapes, 0);
    let mut flow = Flow::new(window, load.in_flight(), 1);
    let mut responses = VecDeque::new();
    let mut now = Duration::ZERO;
    let open_loop = supply.is_open_loop();
    let mut next_batch: Option<ScheduledBatch> = None;
    let mut is_done = false;
    loop {
        while responses.front().is_some_and(|at| *at <= now) {
            responses.pop_front();
            flow.handle_response(0, now, ErrorCode::None).unwrap();
        }
        loop {
            if next_batch.is_none() && !is_done && (open_loop || flow.has_room()) {
                next_batch = supply.next_at(now);
                is_done = next_batch.is_none();
            }
            match next_batch.take_if(|batch| batch.ready_at <= now) {
                Some(batch) => flow.offer(batch),
                None => break,
            }
            while flow.send_next().is_some() {
                responses.push_back(server.response_time(now));
            }
        }
        while flow.send_next().is_some() {
            responses.push_back(server.response_time(now));
        }
        let events = next_batch.map(|batch| batch.ready_at).into_iter();
        match events.chain(responses.front().copied()).min() {
            Some(at) => now = at,
            None => return flow.into_results(),
        }
    }
}

/// Computes the true latencies of an open-loop client from the schedule alone.
fn true_latencies(load: &Load, mut server: Server) -> Vec<Duration> {
    let rate = u64::from(load.rate().unwrap().get());
    let due = |number: u64| Duration::from_nanos(number * 1_000_000_000 / rate);
    let end = load.warm_up() + load.duration();
    let schedule = (0..).map(due).take_while(|due| *due < end);
    let mut latencies: Vec<Duration> = schedule
        .map(|due| (due, server.response_time(due) - due))
        .filter(|(due, _)| *due >= load.warm_up())
        .map(|(_, latency)| latency)
        .collect();
    latencies.sort();
    latencies
}

fn quantile(sorted: &[Duration], quantile: f64) -> Duration {
    let rank = (quantile * sorted.len() as f64).ceil() as usize;
    sorted[rank.clamp(1, sorted.len()) - 1]
}

/// Asserts that each quantile matches the true value.
fn assert_quantiles(results: &ClientResults, expected_latencies: &[Duration]) {
    let latencies = &results.acked.latencies;
    assert_eq!(latencies.count(), expected_latencies.len() as u64);
    assert_eq!(
        latencies.max(),
        *expected_latencies.last().unwrap(),
        "the maximum is exact"
    );
    for at in QUANTILES {
        let (actual, expected) = (latencies.quantile(at), quantile(expected_latencies, at));
        let allowed = expected.mul_f64(PRECISION) + SCHEDULING_DELAY + Duration::from_nanos(1);
        assert!(
            actual.abs_diff(expected) <= allowed,
            "at {at}: {actual:?} is not {expected:?}"
        );
    }
}

const STALL: Option<Stall> = Some(Stall {
    after: Duration::from_secs(4),
    length: Duration::from_secs(1),
});

const OPEN: &str = "produce --rate 1000 --duration 10s --warm-up 1s --in-flight 16";

#[test]
fn a_constant_delay_is_reproduced() {
    let load = load(OPEN);
    let server = || Server::new(MILLI / 2, None);
    let results = measure(&load, server());
    assert_quantiles(&results, &true_latencies(&load, server()));
    assert_eq!(results.acked.latencies.quantile(0.5).as_micros(), 500);
    assert_eq!(results.acked.records, 10_000);
}

#[test]
fn an_open_loop_measures_a_one_second_stall() {
    let load = load(OPEN);
    let server = || Server::new(MILLI / 2, STALL);
    let results = measure(&load, server());
    assert_quantiles(&results, &true_latencies(&load, server()));
    // A thousand batches were due during the stall, and a thousand while the server catches up.
    let p95 = results.acked.latencies.quantile(0.95);
    assert!(p95 > 400 * MILLI, "{p95:?}");
    assert!(results.lost.is_none() && results.errors.is_empty());
}

fn records_per_second(results: &ClientResults) -> Vec<u64> {
    let buckets = results.acked.series.buckets().iter();
    buckets.map(|bucket| bucket.records).collect()
}

#[test]
fn a_stall_has_no_throughput_and_its_latency_stays_at_the_scheduled_time() {
    for line in [OPEN, "produce --duration 10s --warm-up 1s"] {
        let results = measure(&load(line), Server::new(MILLI * 3 / 7, STALL));
        let records = records_per_second(&results);
        assert!(records[3] <= 1 && records[4] > 1_900, "{line}: {records:?}");
        let buckets = results.acked.series.buckets();
        assert!(buckets[2].max().max(buckets[3].max()) >= Some(1000 * MILLI));
        assert!(buckets[4].max() < Some(600 * MILLI));
    }
}

#[test]
fn under_overload_every_second_has_the_capacity_of_the_server() {
    let load = load("produce --rate 4000 --duration 3s --warm-up 2s --in-flight 16");
    let results = measure(&load, Server::new(MILLI / 2, None));
    // The first two seconds are spent on the backlog of the warm-up.
    assert_eq!(records_per_second(&results)[..8], [2_000; 8]);
    assert_eq!(results.acked.records, 12_000);
}

#[test]
fn latency_includes_the_wait_for_an_in_flight_slot() {
    let serial_load = load(&OPEN.replace("--in-flight 16", "--in-flight 1"));
    let server = || Server::new(MILLI / 2, STALL);
    assert_quantiles(
        &measure(&serial_load, server()),
        &true_latencies(&serial_load, server()),
    );
}

#[test]
fn a_closed_loop_underreports_a_stall() {
    let open = load(OPEN);
    let closed = load("produce --duration 10s --warm-up 1s");
    let server = || Server::new(MILLI / 2, STALL);
    let expected = true_latencies(&open, server());
    let results = measure(&closed, server());
    for at in [0.9, 0.95, 0.99, 0.999] {
        let (actual, expected) = (
            results.acked.latencies.quantile(at),
            quantile(&expected, at),
        );
        if expected > MILLI {
            assert!(
                actual * 100 < expected,
                "at {at}: {actual:?} for {expected:?}"
            );
        }
    }
    assert!(
        results.acked.latencies.quantile(0.999) < MILLI,
        "coordinated omission"
    );
    assert!(
        results.acked.latencies.max() > 1000 * MILLI,
        "the maximum includes the stall"
    );
}

#[test]
fn lingering_records_are_measured_from_their_scheduled_time() {
    let line =
        "produce --rate 1000 --duration 10s --warm-up 0s --in-flight 16 --batch 100 --linger 4ms";
    let results = measure(&load(line), Server::new(MILLI, None));
    let latencies = &results.acked.latencies;
    assert_eq!(latencies.count(), 10_000, "every record is measured");
    // Five records are due in four milliseconds: the first waits for all of them, the last for none.
    let expected: Vec<Duration> = (1..=5).map(|millis| millis * MILLI).collect();
    for (index, at) in [0.1, 0.3, 0.5, 0.7, 0.9].into_iter().enumerate() {
        let difference = latencies.quantile(at).abs_diff(expected[index]);
        assert!(
            difference <= expected[index].mul_f64(PRECISION),
            "at {at}: {difference:?}"
        );
    }
}

#[test]
fn overload_reports_the_achieved_rate_and_a_growing_queue() {
    let load = load("produce --rate 4000 --duration 10s --warm-up 0s --in-flight 16");
    let server = || Server::new(MILLI / 2, None);
    let results = measure(&load, server());
    assert_quantiles(&results, &true_latencies(&load, server()));
    // At twice the capacity, the last batch is due at 10 s and acknowledged at 20 s.
    let wall = Window::new(&load).wall(results.acked.until).as_secs_f64();
    assert!(
        (results.acked.records as f64 / wall - 2_000.0).abs() < 1.0,
        "{wall}"
    );
}

/// Measures a sink with a one-second stall over a real socket.
async fn measure_over_socket(line: &str) -> ClientResults {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let stall = Stall {
        after: 800 * MILLI,
        length: 1000 * MILLI,
    };
    let delays = Delays {
        per_batch: MILLI,
        stall: Some(stall),
    };
    let serving = tokio::spawn(sink::serve(listener, delays));
    let line = format!("produce --kafka {address} --duration 2500ms --warm-up 0s {line}");
    let measured = produce::run(&load(&line)).await.unwrap();
    serving.abort();
    assert!(
        measured.results.errors.is_empty(),
        "{:?}",
        measured.results.errors
    );
    measured.results
}

#[tokio::test(flavor = "multi_thread")]
async fn over_a_socket_only_the_open_loop_sees_the_stall() {
    let (open, closed) = tokio::join!(measure_over_socket("--rate 100"), measure_over_socket(""));
    let visible = 300 * MILLI;
    let (open, closed) = (open.acked.latencies, closed.acked.latencies);
    assert_eq!(open.count(), 250, "all scheduled records are measured");
    // The sink was stalled for two fifths of the time.
    assert!(open.quantile(0.8) > visible, "{:?}", open.quantile(0.8));
    assert!(open.quantile(0.99) > visible);
    assert!(
        closed.quantile(0.99) < visible,
        "{:?}",
        closed.quantile(0.99)
    );
    assert!(closed.max() > visible, "the maximum includes the stall");
}
