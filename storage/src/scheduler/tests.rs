//! Runs the admission against models of devices, in virtual time.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use super::IoClass;
use super::admission::{Admission, OPERATION_BYTES, Ticket};
use super::window::WriteTotals;

const STEP: Duration = Duration::from_micros(20);
const READ_LEN: u64 = 512 << 10;
const WRITE_LEN: u64 = 4 << 10;

/// The reads that each class keeps requested, as the read-ahead of a consumer does.
const READS_AHEAD: usize = 16;

/// A device that transfers one operation after another, and completes each a fixed time later.
#[derive(Clone, Copy)]
struct Device {
    bytes_per_second: f64,
    latency: Duration,
    /// The bytes and the operations that it accepts in each 100 ms, as a cloud volume does.
    budget: (u64, u64),
    read_len: u64,
}

const LOCAL: Device = Device {
    bytes_per_second: 3e9,
    latency: Duration::from_micros(150),
    budget: (u64::MAX, u64::MAX),
    read_len: READ_LEN,
};

struct World {
    device: Device,
    admission: Admission<()>,
    now: Instant,
    idle_at: Instant,
    /// The end of the current period of the budget, and what has been used of it.
    period: (Instant, u64, u64),
    totals: WriteTotals,
    /// Whether the producer writes to a compacted topic.
    is_compacted: bool,
    waiting: Vec<(IoClass, Ticket)>,
    /// Each has its start and its end.
    reads: VecDeque<(IoClass, Ticket, Instant, Instant)>,
    writes: VecDeque<(Instant, Instant)>,
    read_bytes: [u64; IoClass::BACKGROUND.len()],
    steps: u64,
}

impl World {
    fn new(device: Device) -> Self {
        let now = Instant::now();
        Self {
            device,
            admission: Admission::new(now, WriteTotals::default()),
            now,
            idle_at: now,
            period: (now, 0, 0),
            totals: WriteTotals::default(),
            is_compacted: false,
            waiting: Vec::new(),
            reads: VecDeque::new(),
            writes: VecDeque::new(),
            read_bytes: Default::default(),
            steps: 0,
        }
    }

    /// Returns the time at which an operation completes.
    fn submit(&mut self, len: u64) -> Instant {
        let mut start = self.idle_at.max(self.now);
        let ((end, bytes, operations), budget) = (&mut self.period, self.device.budget);
        if *bytes >= budget.0 || *operations >= budget.1 {
            start = start.max(*end);
        }
        if start >= *end {
            (*end, *bytes, *operations) = (start + Duration::from_millis(100), 0, 0);
        }
        (*bytes, *operations) = (*bytes + len, *operations + 1);
        self.idle_at = start + Duration::from_secs_f64(len as f64 / self.device.bytes_per_second);
        self.idle_at + self.device.latency
    }

    fn step(&mut self, has_producer: bool, classes: &[IoClass]) {
        (self.now, self.steps) = (self.now + STEP, self.steps + 1);
        let now = self.now;
        while let Some((start, end)) = self.writes.pop_front_if(|it| it.1 <= now) {
            self.totals.waits += 1;
            self.totals.wait_nanos += (end - start).as_nanos() as u64;
            self.totals.recent_wait_nanos = (end - start).as_nanos() as u64;
            self.totals.written_bytes += WRITE_LEN;
            self.totals.compactable_bytes += u64::from(self.is_compacted) * WRITE_LEN;
        }
        if has_producer && self.steps.is_multiple_of(50) {
            let end = self.submit(WRITE_LEN);
            self.writes.push_back((now, end));
        }
        let (totals, mut woken) = (self.totals, Vec::new());
        self.admission.advance(now, || totals);
        let mut has_changed = self.steps.is_multiple_of(1000);
        while let Some((class, ticket, start, end)) = self.reads.pop_front_if(|it| it.3 <= now) {
            self.read_bytes[class as usize] += self.device.read_len;
            self.admission.finish(ticket, end - start, &mut woken);
            has_changed = true;
        }
        for &class in classes.iter().filter(|_| has_changed) {
            let running = self.reads.iter().filter(|it| it.0 == class).count();
            let waiting = self.waiting.iter().filter(|it| it.0 == class).count();
            for _ in running + waiting..READS_AHEAD {
                let cost = self.device.read_len + OPERATION_BYTES;
                let ticket = self.admission.request(class, cost, 2);
                self.waiting.push((class, ticket));
            }
        }
        self.admission.dispatch(&mut woken);
        if has_changed || !woken.is_empty() {
            for (class, ticket) in std::mem::take(&mut self.waiting) {
                match self.admission.wait(ticket, &()) {
                    Some(until) => {
                        assert!(until > now, "a waiting operation would spin");
                        self.waiting.push((class, ticket));
                    }
                    None => {
                        let end = self.submit(self.device.read_len);
                        self.reads.push_back((class, ticket, now, end));
                    }
                }
            }
        }
    }

    /// Returns the producer's mean wait in seconds, and the bytes per second of each class.
    fn run(&mut self, seconds: u32, has_producer: bool, classes: &[IoClass]) -> (f64, Vec<f64>) {
        let (before, end) = (self.totals, self.now + Duration::from_secs(seconds.into()));
        self.read_bytes = Default::default();
        while self.now < end {
            self.step(has_producer, classes);
        }
        let nanos = (self.totals.wait_nanos - before.wait_nanos) as f64;
        let rate = |class: &IoClass| self.read_bytes[*class as usize] as f64 / f64::from(seconds);
        let mean = nanos / 1e9 / (self.totals.waits - before.waits) as f64;
        (mean, classes.iter().map(rate).collect())
    }
}

/// Returns the producer's slowdown beside a reader, and the reader's rate relative to its own alone.
fn beside_reader(device: Device) -> (f64, f64) {
    let (alone, _) = World::new(device).run(1, true, &[]);
    let mut world = World::new(device);
    let (_, unlimited) = world.run(2, false, &[IoClass::Read]);
    world.run(8, true, &[IoClass::Read]);
    let (beside, limited) = world.run(20, true, &[IoClass::Read]);
    (beside / alone, limited[0] / unlimited[0])
}

#[test]
fn a_reader_at_most_doubles_the_wait_of_producers_on_any_device() {
    let volume = |bytes: u64, operations: u64, read_len| Device {
        latency: Duration::from_micros(600),
        budget: (bytes / 10, operations / 10),
        read_len,
        ..LOCAL
    };
    let remote = Device {
        latency: Duration::from_millis(3),
        ..LOCAL
    };
    let slow = Device {
        bytes_per_second: 200e6,
        latency: Duration::from_millis(1),
        ..LOCAL
    };
    for (name, device, min_share) in [
        ("local", LOCAL, 0.5),
        ("high latency", remote, 0.7),
        ("slow", slow, 0.25),
        ("bandwidth budget", volume(125 << 20, 16_000, READ_LEN), 0.4),
        ("IOPS budget", volume(1 << 40, 3_000, 16 << 10), 0.3),
    ] {
        let (slowdown, share) = beside_reader(device);
        assert!(slowdown < 2.0, "{name}: producers wait {slowdown:.2} times");
        assert!(share > min_share, "{name}: the reader keeps {share:.2}");
    }
}

#[test]
fn a_disturbance_of_the_first_probe_does_not_raise_the_baseline() {
    let mut world = World::new(LOCAL);
    let (alone, _) = world.run(1, true, &[]);
    world.admission = Admission::new(world.now, world.totals);
    world.device.latency *= 4;
    let disturbed_until = world.now + Duration::from_millis(250);
    while world.now < disturbed_until {
        world.step(true, &[IoClass::Read]);
    }
    world.device = LOCAL;
    world.run(1, true, &[IoClass::Read]);
    let (beside, _) = world.run(3, true, &[IoClass::Read]);
    assert!(beside < 2.0 * alone, "{:.2} times", beside / alone);
}

#[test]
fn nothing_is_limited_without_producers() {
    let mut world = World::new(LOCAL);
    world.run(2, true, &[IoClass::Read]);
    world.run(1, false, &[IoClass::Read]);
    let (_, rates) = world.run(2, false, &[IoClass::Read]);
    assert!(rates[0] > 0.99 * LOCAL.bytes_per_second, "{rates:?}");
}

#[test]
fn classes_share_the_window_by_their_weights() {
    let classes = [IoClass::Read, IoClass::Compaction, IoClass::Scrub];
    let mut world = World::new(LOCAL);
    world.run(1, true, &classes[..1]);
    world.run(1, true, &classes);
    let (_, rates) = world.run(4, true, &classes);
    for pair in rates.windows(2) {
        assert!((1.9..2.1).contains(&(pair[0] / pair[1])), "{rates:?}");
    }
}

#[test]
fn an_operation_that_hangs_starves_no_class() {
    let mut world = World::new(LOCAL);
    world.run(1, true, &[]);
    let _hung = world.admission.request(IoClass::Move, 1 << 30, 2);
    let classes = [IoClass::Read, IoClass::CatchUp, IoClass::Scrub];
    let (_, rates) = world.run(4, true, &classes);
    assert!(rates.iter().all(|rate| *rate > 3e6), "{rates:?}");
    assert!(rates[1] > 2.0 * 1000.0 * WRITE_LEN as f64, "{rates:?}");
}

#[test]
fn compaction_keeps_up_with_a_compacted_topic_while_the_window_is_closed() {
    let write_rate = 1000.0 * WRITE_LEN as f64;
    for is_compacted in [false, true] {
        let mut world = World::new(LOCAL);
        world.is_compacted = is_compacted;
        world.run(1, true, &[]);
        let _hung = world.admission.request(IoClass::Move, 1 << 30, 2);
        let (_, rates) = world.run(4, true, &[IoClass::Compaction]);
        assert_eq!(rates[0] > 3.0 * write_rate, is_compacted, "{rates:?}");
    }
}

#[test]
fn the_window_recovers_when_the_device_becomes_slower_for_another_reason() {
    let mut world = World::new(LOCAL);
    world.run(3, true, &[IoClass::Read]);
    world.device.latency *= 5;
    world.run(5, true, &[IoClass::Read]);
    let (_, rates) = world.run(2, true, &[IoClass::Read]);
    assert!(rates[0] > 0.5 * LOCAL.bytes_per_second, "{rates:?}");
}

#[test]
fn a_withdrawn_operation_leaves_the_window_unchanged() {
    let mut world = World::new(LOCAL);
    world.run(2, true, &[IoClass::Read]);
    assert!(!world.waiting.is_empty());
    for (_, ticket) in std::mem::take(&mut world.waiting) {
        world
            .admission
            .finish(ticket, Duration::ZERO, &mut Vec::new());
    }
    let (_, rates) = world.run(2, true, &[IoClass::Read]);
    assert!(rates[0] > 0.4 * LOCAL.bytes_per_second, "{rates:?}");
}
