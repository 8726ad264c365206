//! Bursts, clock jumps and large backlogs, with limits that are scaled down.

use fastrand::Rng;
use millrace_delays::{Limits, Memory};

use crate::world::World;

const YEAR: i64 = 365 * 24 * 3_600_000;

const LIMITS: Limits = Limits {
    memory: Memory {
        recent: 64 << 10,
        pages: 64 << 10,
    },
    run_bytes: 64 << 10,
    slack_bytes: 4 << 10,
};

fn world() -> World {
    World::new(Rng::with_seed(1), LIMITS)
}

#[test]
fn a_burst_is_delivered_once_with_or_without_truncation() {
    let mut world = world();
    (0..10_000).for_each(|_| world.produce(Some(1)));
    assert_eq!(world.settle(), Ok(10_000));
    world.now += 1;
    for _ in 0..30 {
        (0..60).for_each(|_| world.step());
        (0..5).for_each(|_| world.deliver());
        world.fail_over();
    }
    assert!((1..9_000).contains(&world.schedule.backlog().records));
    assert_eq!(world.settle(), Ok(0));
}

#[test]
fn delays_hold_after_the_clock_has_jumped_a_year_ahead_and_back() {
    let mut world = world();
    world.produce(Some(2 * YEAR));
    world.produce(Some(1000));
    world.now += YEAR;
    assert_eq!(world.settle(), Ok(1));
    world.now -= YEAR;
    world.produce(Some(500));
    world.produce(None);
    assert_eq!(world.settle(), Ok(2));
    assert!(world.visible.retained().is_empty());
    world.fail_over();
    assert_eq!(world.settle(), Ok(2));
    world.now += 1000;
    assert_eq!(world.settle(), Ok(1));
}

#[test]
fn a_clock_that_keeps_jumping_back_pauses_reading_until_it_catches_up() {
    let mut world = world();
    let delivered = (0..20).filter(|_| {
        world.produce(None);
        world.now -= 10;
        world.settle().is_ok()
    });
    assert_eq!(delivered.count(), 16);
    world.now = world.schedule.deadline().unwrap().0;
    assert_eq!(world.settle(), Ok(0));
}

#[test]
fn a_large_backlog_bounds_memory_and_replay_and_a_far_record_pins_no_space() {
    let mut world = world();
    world.produce(Some(YEAR));
    for _ in 0..20_000 {
        let delay = world.rng.i64(1..=1000);
        world.produce(Some(delay));
    }
    assert_eq!(world.settle(), Ok(20_001));
    world.fail_over();
    world.entries_read = 0;
    assert_eq!(world.settle(), Ok(20_001));
    assert!(world.entries_read < 400, "{}", world.entries_read);
    for _ in 0..20 {
        world.now += 50;
        assert_eq!(world.settle(), Ok(world.schedule.backlog().records));
        let memory = world.schedule.memory();
        assert!(memory.recent <= LIMITS.memory.recent && memory.pages <= LIMITS.memory.pages);
    }
    assert_eq!(world.settle(), Ok(1));
    assert!(world.waiting.retained().is_empty());
    assert!(world.stored_bytes() < 2 * LIMITS.slack_bytes);
    world.fail_over();
    world.now += YEAR;
    assert_eq!(world.settle(), Ok(0));
}

millrace_testkit::detected_faults! { millrace_delays::planted:
    detects_delay_measured_from_create_time: DelayFromCreateTime by a_burst_is_delivered_once_with_or_without_truncation;
}
