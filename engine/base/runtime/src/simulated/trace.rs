//! Hashes all events of a simulation, and detects when virtual time stops advancing.

use std::cell::Cell;

use super::clock::Moment;
use super::site::SiteId;

/// Polls without time advancing after which the program is considered livelocked. A real program
/// would have been busy for a second.
const MAX_POLLS: u32 = 1_000_000;

/// Maximum clock reads in one poll. A loop that waits for the time to change would never end.
const MAX_CLOCK_READS: u32 = 1_000_000;

/// An event on a shard.
#[derive(Clone, Copy, Debug)]
pub(super) enum Event {
    /// The task with this number is polled or dropped.
    Poll(u64),
    /// Timers fire.
    Timers,
    /// A blocking job runs.
    Job,
    /// The shard's process ends.
    End,
}

impl Event {
    fn words(self) -> [u64; 2] {
        match self {
            Self::Poll(task) => [0, task],
            Self::Timers => [1, 0],
            Self::Job => [2, 0],
            Self::End => [3, 0],
        }
    }
}

/// The event hash and the livelock counters.
#[derive(Debug, Default)]
pub(super) struct Trace {
    hash: Cell<u64>,
    /// Polls of all tasks so far.
    all_polls: Cell<u64>,
    /// Polls since time last advanced.
    polls: Cell<u32>,
    /// Clock reads in the current poll.
    clock_reads: Cell<u32>,
}

impl Trace {
    pub(super) fn hash(&self) -> u64 {
        self.hash.get()
    }

    pub(super) fn total_polls(&self) -> u64 {
        self.all_polls.get()
    }

    /// Adds an event to the hash.
    ///
    /// # Panics
    /// If the tasks are livelocked.
    pub(super) fn add(&self, at: Moment, site_id: SiteId, event: Event) {
        // If two runs of one seed differ, these lines show where they diverge.
        tracing::trace!(nanos = at.0, place = ?site_id, ?event);
        let [kind, task] = event.words();
        let words = [at.0, site_id.number(), kind, task];
        self.hash.set(words.into_iter().fold(self.hash.get(), mix));
        self.clock_reads.set(0);
        if let Event::Poll(_) = event {
            self.polls.set(self.polls.get() + 1);
            self.all_polls.set(self.all_polls.get() + 1);
            assert!(
                self.polls.get() <= MAX_POLLS,
                "livelock: {MAX_POLLS} polls while the clock did not advance; the last was {event:?} of {site_id:?}"
            );
        }
    }

    /// Counts a clock read at `site_id`.
    ///
    /// # Panics
    /// If the task spins on the clock, which does not advance during a poll.
    pub(super) fn count_clock_read(&self, site_id: SiteId) {
        self.clock_reads.set(self.clock_reads.get() + 1);
        assert!(
            self.clock_reads.get() <= MAX_CLOCK_READS,
            "a busy loop is waiting for the clock, which cannot advance while it runs: {site_id:?}"
        );
    }

    pub(super) fn time_advanced(&self) {
        self.polls.set(0);
    }
}

/// One step of `FxHash` with the golden ratio as its factor. It is fast and good enough to
/// distinguish two runs.
fn mix(hash: u64, word: u64) -> u64 {
    (hash.rotate_left(5) ^ word).wrapping_mul(0x9E37_79B9_7F4A_7C15)
}
