//! The per-stage latencies of one batch, carried along with it.

use millrace_latency::{Stage, StageNanos};

/// Number of stages completed when a batch's outcome is known: all before [`Stage::Ack`].
const TRACED_STAGES: usize = Stage::Ack as usize;

/// The size of a batch and the time it spent in each stage before its acknowledgement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Trace {
    /// Bytes that the producer sent.
    pub len: u32,
    nanos: [u64; TRACED_STAGES],
}

/// The stages of a batch up to its last byte.
#[derive(Clone, Copy, Debug, Default)]
pub struct Reception {
    /// The time in [`Stage::Socket`].
    pub socket_nanos: u64,
    /// The time in [`Stage::Receive`].
    pub receive_nanos: u64,
}

impl Trace {
    /// Starts the trace of a batch of `len` bytes.
    pub fn begin(len: usize, reception: Reception) -> Self {
        let mut trace = Self {
            len: u32::try_from(len).unwrap_or(u32::MAX),
            ..Self::default()
        };
        trace.set(Stage::Socket, reception.socket_nanos);
        trace.set(Stage::Receive, reception.receive_nanos);
        trace
    }

    /// Sets the time spent in a stage before the acknowledgement.
    pub fn set(&mut self, stage: Stage, nanos: u64) {
        self.nanos[stage as usize] = nanos;
    }

    /// Returns the time spent in a stage, or zero if it has not been reached.
    pub fn nanos(&self, stage: Stage) -> u64 {
        self.nanos.get(stage as usize).copied().unwrap_or(0)
    }

    /// Returns the time in all stages of the write, given that of the acknowledgement.
    #[inline]
    pub fn with_ack(&self, ack_nanos: u64) -> StageNanos {
        std::array::from_fn(|at| self.nanos.get(at).copied().unwrap_or(ack_nanos))
    }

    /// Returns the sum over all recorded stages.
    pub fn total(&self) -> u64 {
        self.nanos
            .iter()
            .fold(0, |sum, nanos| sum.saturating_add(*nanos))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_trace_sums_its_recorded_times() {
        let mut trace = Trace::begin(
            1_000,
            Reception {
                socket_nanos: 2,
                receive_nanos: 5,
            },
        );
        trace.set(Stage::Device, 80_000);
        trace.set(Stage::Replicate, u64::MAX);
        assert_eq!(trace.nanos(Stage::Receive), 5);
        assert_eq!(trace.nanos(Stage::Ack), 0);
        assert_eq!(trace.total(), u64::MAX);
        assert_eq!(trace.len, 1_000);
    }
}
