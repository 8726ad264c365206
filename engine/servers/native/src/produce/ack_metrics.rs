//! Records the metrics of a stream's acknowledgements.

use std::net::IpAddr;

use millrace_model::LogId;
use millrace_shard::clock;
use millrace_shard::lane::Outcome;
use millrace_shard::lockstep::Lockstep;
use millrace_shard::metrics::{Counter, ShardMetrics, SlowBatch};
use millrace_shard::partition::nanos;

pub(super) struct AckMetrics<'a> {
    metrics: &'a ShardMetrics,
    peer: IpAddr,
    lockstep: Lockstep,
}

impl<'a> AckMetrics<'a> {
    pub(super) fn new(metrics: &'a ShardMetrics, peer: IpAddr) -> Self {
        Self {
            metrics,
            peer,
            lockstep: Lockstep::default(),
        }
    }

    /// Records the acknowledgements of one write, each with its partition.
    pub(super) fn record(&self, outcomes: &[Outcome], logs: impl IntoIterator<Item = LogId>) {
        if outcomes.is_empty() {
            return;
        }
        let now = millrace_runtime::now();
        self.metrics.add(Counter::Acks, outcomes.len() as u64);
        self.metrics.count(Counter::AckWrites);
        for (Outcome { due, trace, .. }, log) in outcomes.iter().zip(logs) {
            let ack_nanos = nanos(now - *due);
            self.metrics.record_ack(log.topic, trace, ack_nanos);
            let total = trace.total().saturating_add(ack_nanos);
            if self.lockstep.record(now, total) {
                self.metrics.count(Counter::LockstepAcks);
            }
            self.metrics.offer_slow(now, total, || SlowBatch {
                at: clock::timestamp(),
                log,
                peer: self.peer,
                protocol: "native",
                trace: *trace,
                ack_nanos,
            });
        }
    }
}
