//! Records the metrics of a stream's acknowledgements.

use std::net::IpAddr;
use std::rc::Rc;

use millrace_model::{ErrorCode, LogId};
use millrace_shard::clock;
use millrace_shard::lane::Outcome;
use millrace_shard::lockstep::Lockstep;
use millrace_shard::metrics::attribution::rejected_batches;
use millrace_shard::metrics::{Counter, Event, ShardMetrics, SlowBatch, SourceRef};
use millrace_shard::partition::nanos;

pub(super) struct AckMetrics<'a> {
    metrics: &'a ShardMetrics,
    peer: IpAddr,
    client_id: Option<Rc<str>>,
    lockstep: Lockstep,
}

impl<'a> AckMetrics<'a> {
    pub(super) fn new(metrics: &'a ShardMetrics, peer: IpAddr, client_id: Option<Rc<str>>) -> Self {
        Self {
            metrics,
            peer,
            client_id,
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
        for (Outcome { ack, due, trace }, log) in outcomes.iter().zip(logs) {
            if ack.code != 0 {
                self.attribute(log, ack.error());
            }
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

    #[cold]
    fn attribute(&self, log: LogId, code: ErrorCode) {
        let source = SourceRef {
            topic_id: Some(log.topic),
            ..SourceRef::client(self.client_id.as_deref(), self.peer)
        };
        self.metrics
            .attribute(Event::Rejection, &rejected_batches(code), source, 1);
    }
}
