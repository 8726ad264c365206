//! Spaces the writes of a busy journal so that little of them is padding. Performs no I/O.
//!
//! A gap between writes fills them only if producers keep sending during it. Producers that wait
//! for each acknowledgement would lose throughput instead, so the spacing ends when the rate falls.

use std::time::Duration;

use millrace_storage::disk::BLOCK_LEN;

use super::policy::SLOT;

/// The intended average length of a write without padding, which then adds about 8%.
const TARGET_WRITE_LEN: u64 = 24 << 10;

/// A journal that needs longer than this to fill a write is not spaced, because the added latency
/// would outweigh the CPU time and the padding that it saves.
const MAX_GAP: Duration = Duration::from_micros(1_250);
const MIN_SLOT_BYTES: u64 = TARGET_WRITE_LEN * (SLOT.as_micros() / MAX_GAP.as_micros()) as u64;

/// Consecutive slots that start or end the spacing. A stall affects fewer, because its backlog
/// follows it.
const CONSECUTIVE_SLOTS: u32 = 3;

/// A slot is slow if it has less than this percentage of the bytes from before the spacing.
const SLOW_PERCENT: u64 = 85;

/// Spacing that ends within this many slots is assumed to have caused the lower rate.
const TRIAL_SLOTS: u32 = 20;

/// Bounds of the number of slots between two trials. Each failed trial multiplies it by eight.
const MIN_BACKOFF_SLOTS: u32 = 2;
const MAX_BACKOFF_SLOTS: u32 = 3_000;

/// Decides the gap between a journal's writes from its recent rate.
#[derive(Debug)]
pub(super) struct WriteSpacing {
    phase: Phase,
    backoff_slots: u32,
}

#[derive(Clone, Copy, Debug)]
enum Phase {
    /// The last `slots` slots were busy with small writes, and each had at least `bytes`.
    Observing {
        slots: u32,
        bytes: u64,
    },
    Spacing {
        gap: Duration,
        slow_below: u64,
        slots: u32,
        slow_slots: u32,
    },
    Backoff {
        slots_left: u32,
    },
}

const IDLE: Phase = Phase::Observing {
    slots: 0,
    bytes: u64::MAX,
};

impl WriteSpacing {
    pub(super) const fn new() -> Self {
        Self {
            phase: IDLE,
            backoff_slots: MIN_BACKOFF_SLOTS,
        }
    }

    /// Records the journal writes of one slot and their total length.
    pub(super) fn close_slot(&mut self, writes: u32, padded_bytes: u64) {
        let writes = u64::from(writes);
        let filled = padded_bytes.saturating_sub(writes * BLOCK_LEN as u64 / 2);
        let fill_time = SLOT.mul_f64(TARGET_WRITE_LEN as f64 / filled.max(MIN_SLOT_BYTES) as f64);
        match &mut self.phase {
            Phase::Observing { slots, bytes }
                if (MIN_SLOT_BYTES..writes * TARGET_WRITE_LEN).contains(&filled) =>
            {
                (*slots, *bytes) = (*slots + 1, filled.min(*bytes));
                if *slots == CONSECUTIVE_SLOTS {
                    self.phase = Phase::Spacing {
                        gap: fill_time,
                        slow_below: MIN_SLOT_BYTES.max(*bytes * SLOW_PERCENT / 100),
                        slots: 0,
                        slow_slots: 0,
                    };
                }
            }
            Phase::Observing { .. } | Phase::Backoff { slots_left: 0 } => self.phase = IDLE,
            Phase::Backoff { slots_left } => *slots_left -= 1,
            Phase::Spacing {
                gap,
                slow_below,
                slots,
                slow_slots,
            } => {
                (*gap, *slots) = (fill_time, slots.saturating_add(1));
                *slow_slots = if filled < *slow_below {
                    *slow_slots + 1
                } else {
                    0
                };
                if *slow_slots == CONSECUTIVE_SLOTS {
                    self.backoff_slots = match *slots <= TRIAL_SLOTS {
                        true => MAX_BACKOFF_SLOTS.min(8 * self.backoff_slots),
                        false => MIN_BACKOFF_SLOTS,
                    };
                    self.phase = Phase::Backoff {
                        slots_left: self.backoff_slots,
                    };
                }
            }
        }
    }

    /// Returns the minimum time between the starts of two writes.
    pub(super) const fn gap(&self) -> Duration {
        match self.phase {
            Phase::Spacing { gap, .. } => gap,
            Phase::Observing { .. } | Phase::Backoff { .. } => Duration::ZERO,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the average writes per slot over five minutes, on a disk that can do 400. `load`
    /// gives the bytes of a slot from its writes.
    fn writes_per_slot(load: impl Fn(u64) -> u64) -> u32 {
        let mut spacing = WriteSpacing::new();
        let slots = (0..3_000).map(|_| {
            let writes = SLOT.div_duration_f64(spacing.gap().max(SLOT / 400)) as u32;
            spacing.close_slot(writes, load(writes.into()) + u64::from(writes) * 2048);
            writes
        });
        slots.sum::<u32>() / 3_000
    }

    #[test]
    fn only_a_high_rate_is_spaced() {
        assert_eq!(writes_per_slot(|_| 100 * TARGET_WRITE_LEN), 100);
        assert_eq!(writes_per_slot(|_| 60 * TARGET_WRITE_LEN), 400);
    }

    #[test]
    fn producers_that_wait_for_acknowledgements_keep_their_throughput() {
        for in_flight_kib in 1..100 {
            let writes = writes_per_slot(|writes| writes * (in_flight_kib << 10));
            assert!(writes >= 396, "{in_flight_kib} KiB: {writes}");
        }
    }
}
