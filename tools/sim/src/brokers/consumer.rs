//! A simulated Kafka consumer that reads one partition from its start.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use millrace_kafka::PartitionData;
use millrace_model::ErrorCode;

use super::client::{Link, pause};
use super::context::ClientContext;
use super::fetched::{FETCH, FetchParams, Fetched, IsolationLevel, partition_of};
use super::watcher::{EARLIEST, offset_at};
use crate::trace::Violation;

/// The maximum wait of a Fetch request.
const WAIT: Duration = Duration::from_millis(200);

/// The maximum size of a Fetch response in bytes.
const MAX_BYTES: i32 = 64 << 10;

/// A consumer's progress.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Position {
    pub(super) next: u64,
    /// The high watermark that a leader last reported.
    pub(super) high_watermark: u64,
}

/// A consumer that reads one partition and reports its records to the checkers.
pub(super) struct Consumer {
    pub(super) context: ClientContext,
    pub(super) partition: i32,
    pub(super) isolation_level: IsolationLevel,
    pub(super) position: Rc<Cell<Position>>,
}

impl Consumer {
    /// Reads forever.
    pub(super) async fn run(self) {
        let mut newest = 0;
        loop {
            let ClientContext { client, topic, .. } = &self.context;
            match client.leader(topic, self.partition).await {
                Some((_, epoch)) if epoch < newest => pause().await,
                Some((link, epoch)) => {
                    newest = epoch;
                    self.context
                        .ledger
                        .record_leader_epoch(self.partition, epoch);
                    self.consume(link, epoch).await;
                }
                None => pause().await,
            }
        }
    }

    async fn consume(&self, mut link: Link, leader_epoch: i32) {
        let mut before = 0;
        loop {
            let query = FetchParams {
                topic: self.context.topic,
                partition: self.partition,
                from: self.position.get().next,
                isolation_level: self.isolation_level,
                leader_epoch,
                max_bytes: MAX_BYTES,
                wait: WAIT,
            };
            let Some(response) = link.call_within(FETCH, query.request(), WAIT).await else {
                tracing::debug!(partition = self.partition, "a fetch got no response");
                return;
            };
            let Some(data) = partition_of(response) else {
                continue;
            };
            let code = ErrorCode::from_i16(data.error_code);
            if code != ErrorCode::None {
                tracing::debug!(partition = self.partition, ?code, "a fetch was rejected");
                self.context
                    .record_fetch_error(self.partition, query.from, code);
                if code == ErrorCode::OffsetOutOfRange {
                    return self.skip_deleted(link, leader_epoch).await;
                }
                if !code.is_retriable() {
                    let next = self.position.get().next;
                    self.context.ledger.note(Err(Violation(format!(
                        "a consumer of partition {} at {next} got {code:?}",
                        self.partition
                    ))));
                }
                return pause().await;
            }
            // A new leader reports -1 instead of an end that may be too low.
            let reported = u64::try_from(data.high_watermark).unwrap_or(before);
            if reported < before {
                self.context.ledger.note(Err(Violation(format!(
                    "partition {}: the high watermark falls from {before} to {reported} in epoch {leader_epoch}",
                    self.partition
                ))));
            }
            before = reported;
            self.process_response(data);
        }
    }

    /// Continues at the current log start offset, and checks that only deleted records are skipped.
    async fn skip_deleted(&self, mut link: Link, leader_epoch: i32) {
        let (context, partition) = (&self.context, self.partition);
        let pending = offset_at(&mut link, context.topic, partition, leader_epoch, EARLIEST);
        let Some(start) = pending.await else { return };
        let mut position = self.position.get();
        if start <= position.next {
            let next = position.next;
            return context.ledger.note(Err(Violation(format!(
                "a consumer of partition {partition} cannot continue at {next}, although the log \
                 starts at {start}"
            ))));
        }
        context.ledger.check_log_start(partition, start);
        position.next = start;
        self.position.set(position);
    }

    fn process_response(&self, data: PartitionData) {
        let Self {
            context, partition, ..
        } = self;
        let mut position = self.position.get();
        position.high_watermark = u64::try_from(data.high_watermark).unwrap_or(0);
        let is_lost = |offset| context.ledger.is_reported_lost(*partition, offset);
        let parsed = Fetched::parse_with_losses(data, position.next, self.isolation_level, is_lost);
        let fetched = match parsed {
            Ok(fetched) => fetched,
            Err(Violation(reason)) => {
                let reason = format!("partition {partition}: {reason}");
                return context.ledger.note(Err(Violation(reason)));
            }
        };
        // A restarted replica can report a lower high watermark than the partition has reached.
        let committed_end = context.ledger.committed_end(*partition);
        for record in &fetched.records {
            context
                .ledger
                .record_read(*partition, record.offset, record.id);
        }
        context.note(context.transactions.check_fetch(
            *partition,
            self.isolation_level,
            position.high_watermark.max(committed_end),
            &fetched,
        ));
        position.next = fetched.next;
        self.position.set(position);
    }
}
