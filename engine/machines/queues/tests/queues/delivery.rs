//! The rules of acquisition and acknowledgement.

use std::ops::Range;

use millrace_model::{Offset, Timestamp};
use millrace_queues::AcknowledgeType::{Accept, Reject, Release, Renew};
use millrace_queues::*;

/// A share-partition on an endless log with batches of equal length.
struct Fixture {
    state: SharePartition,
    context: Context,
    request: AcquireRequest,
    batch_len: u64,
}

impl Fixture {
    fn new(batch_len: u64) -> Self {
        let settings = Settings {
            lock_ms: 1000,
            delivery_limit: 5,
            max_locks: 2000,
            allows_renewal: true,
            backoff_ms: 0,
            backoff_max_ms: 60_000,
            has_dead_letters: false,
        };
        let request = AcquireRequest {
            holder: Holder {
                session: 0,
                member: "a".into(),
            },
            fetch: 0,
            max_records: 500,
            mode: AcquireMode::WholeBatches,
            batch_size: 0,
            sessions: 1,
            is_first: true,
        };
        Self {
            state: SharePartition::default(),
            context: Context {
                settings,
                monotonic: Timestamp(0),
                wall: Timestamp(0),
                random: 12345,
            },
            request,
            batch_len,
        }
    }

    /// Fetches below `end`, and returns the ranges with their delivery counts.
    fn fetch(&mut self, end: u64) -> Vec<(Range<u64>, u16)> {
        self.state.tick(&self.context);
        let settings = &self.context.settings;
        let (mut acquisition, mut from) =
            (Acquisition::new(self.request.clone(), settings), Offset(0));
        while acquisition.remaining() > 0
            && let Some(Offset(next)) = self.state.next_available(from..Offset(end), settings)
        {
            let base = Offset(next - next % self.batch_len);
            from = base.plus(self.batch_len);
            self.state
                .acquire(&mut acquisition, base..from, &self.context);
        }
        let ranges = acquisition.into_ranges().into_iter();
        ranges
            .map(|it| (it.offsets.start.0..it.offsets.end.0, it.delivery_count))
            .collect()
    }

    fn ack(&mut self, list: &[(Range<u64>, AcknowledgeType)]) -> Result<(), AcknowledgeError> {
        let list = list.iter().map(|(it, kind)| Acknowledgement {
            offsets: Offset(it.start)..Offset(it.end),
            kind: *kind,
        });
        self.state
            .acknowledge("a", &list.collect::<Vec<_>>(), &self.context)
    }
}

#[test]
fn limits_round_up_to_a_batch_unless_they_are_strict() {
    let mut it = Fixture::new(10);
    it.request.max_records = 3;
    assert_eq!(it.fetch(100), [(0..10, 1)]);
    it.request.mode = AcquireMode::RecordLimit;
    assert_eq!(it.fetch(100), [(10..13, 1)]);
    (it.request.max_records, it.request.batch_size) = (40, 15);
    assert_eq!(it.fetch(100), [(13..30, 1), (30..50, 1), (50..53, 1)]);
}

#[test]
fn a_fetch_gets_its_share_of_the_locks_and_splits_only_its_first_batch() {
    for (batch_len, share) in [(1000, 40), (16, 32)] {
        let mut it = Fixture::new(batch_len);
        it.request.sessions = 50;
        for n in 0..50 {
            assert_eq!(it.fetch(16_000), [(n * share..(n + 1) * share, 1)]);
        }
    }
}

#[test]
fn acknowledgements_succeed_or_fail_together() {
    let mut it = Fixture::new(10);
    it.fetch(10);
    it.ack(&[(0..2, Accept), (5..6, Accept)]).unwrap();
    it.context.settings.allows_renewal = false;
    for (bad, error) in [
        ((4..4, Accept), AcknowledgeError::Malformed),
        ((2..4, Accept), AcknowledgeError::Malformed),
        ((4..7, Accept), AcknowledgeError::NotHeld(Offset(5))),
        (
            (9..u64::MAX, Accept),
            AcknowledgeError::NeverAcquired(Offset(10)),
        ),
        ((4..5, Renew), AcknowledgeError::RenewalDisabled),
    ] {
        assert_eq!(it.ack(&[(2..3, Accept), bad]), Err(error));
    }
    it.ack(&[(0..2, Release)]).unwrap();
    let summary = it.state.summary(Offset(10));
    assert_eq!(
        (summary.start, summary.in_flight, summary.lag()),
        (Offset(2), 7, 7)
    );
}

#[test]
fn a_failing_batch_is_halved_and_last_deliveries_are_alone() {
    let mut it = Fixture::new(16);
    for expected in [(0..16, 1), (0..16, 2), (0..16, 3), (0..8, 4), (0..1, 5)] {
        assert_eq!(it.fetch(16), std::slice::from_ref(&expected));
        it.ack(&[(expected.0, Release)]).unwrap();
    }
    it.request.is_first = false;
    assert_eq!(it.fetch(16), []);
}

#[test]
fn backoff_doubles_up_to_its_maximum_and_survives_a_clock_that_goes_back() {
    let mut it = Fixture::new(1);
    (
        it.context.settings.backoff_ms,
        it.context.settings.backoff_max_ms,
    ) = (1000, 6000);
    it.fetch(1);
    for wait in [1000..=1200, 2000..=2400, 4000..=4800] {
        it.ack(&[(0..1, Release)]).unwrap();
        let end = it.state.next_backoff_end().unwrap();
        assert!(wait.contains(&(end.0 - it.context.wall.0)));
        it.context.wall.0 = end.0 - 1;
        assert_eq!(it.fetch(1), []);
        it.context.wall = end;
        assert_eq!(it.fetch(1).len(), 1);
    }
    it.context.wall.0 = 1_000_000;
    it.ack(&[(0..1, Release)]).unwrap();
    assert_eq!(it.state.next_backoff_end(), Some(Timestamp(1_006_000)));
    it.context.wall.0 = 0;
    assert_eq!(it.fetch(1), []);
    assert_eq!(it.state.next_backoff_end(), Some(Timestamp(6000)));
}

#[test]
fn the_end_of_a_session_causes_backoff_from_the_second_delivery() {
    let mut it = Fixture::new(1);
    it.context.settings.backoff_ms = 1000;
    for count in [1, 2] {
        assert_eq!(it.fetch(1), [(0..1, count)]);
        it.state.release(&it.request.holder, &it.context);
    }
    assert_eq!(it.fetch(1), []);
}

#[test]
fn only_redeliveries_happen_at_the_range_limit() {
    let mut it = Fixture::new(2);
    it.context.settings.has_dead_letters = true;
    it.request.max_records = 2;
    let end = 2 * MAX_RANGES as u64;
    it.fetch(end);
    for base in (2..end).step_by(2) {
        it.fetch(end);
        it.ack(&[(base..base + 1, Reject), (base + 1..base + 2, Accept)])
            .unwrap();
    }
    assert_eq!(it.fetch(2 * end), []);
    it.ack(&[(0..2, Release)]).unwrap();
    assert_eq!(it.fetch(2 * end), [(0..2, 2)]);
    it.state.mark_archived(Offset(2)..Offset(3));
    assert_eq!(it.fetch(2 * end), [(end..end + 2, 1)]);
}

#[test]
fn a_deleted_acquired_record_is_dead_lettered_or_expired() {
    let mut it = Fixture::new(10);
    it.context.settings.has_dead_letters = true;
    it.fetch(10);
    it.state.advance_log_start(Offset(6));
    for _ in 0..2 {
        it.ack(&[(0..1, Reject), (1..2, Accept), (2..3, Release)])
            .unwrap();
    }
    it.context.monotonic = Timestamp(1000);
    assert_eq!(it.fetch(10), [(6..10, 2)]);
    let summary = it.state.summary(Offset(10));
    assert_eq!(
        (summary.archiving, summary.dead, summary.expired),
        (1, 1, 4)
    );
}

#[test]
fn a_change_is_confirmed_only_when_its_write_is_committed() {
    let mut state = ShareState::default();
    state
        .reset("g", StateEpoch(1), Some(Offset(0)), Offset(0))
        .unwrap();
    let barrier = state.barrier();
    assert!(state.take_write(Offset(0)).is_some());
    assert!(!state.is_committed(barrier));
    state.write_committed();
    assert!(state.is_committed(barrier));
}

millrace_testkit::detected_faults! { millrace_queues::planted:
    detects_share_ack_confirmed_before_commit: ConfirmBeforeCommit by a_change_is_confirmed_only_when_its_write_is_committed;
}
