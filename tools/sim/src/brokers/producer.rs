//! A Kafka producer for one partition. Like Kafka's clients, it keeps several batches in flight and
//! resends them in order after an error.

use std::collections::VecDeque;
use std::time::Duration;

use millrace_kafka::{InitProducerIdRequest, PartitionProduceResponse, ProduceRequest};
use millrace_model::{
    BatchBuilder, BatchSpec, ErrorCode, Header, ProducerEpoch, ProducerId, ProducerStamp, Sequence,
};
use millrace_runtime::{random, sleep};

use super::client::{Link, MAX_RESPONSE_TIME, PRODUCE, pause};
use super::context::ClientContext;
use super::ledger::RecordId;
use super::requests;
use crate::trace::Violation;

const INIT_PRODUCER_ID: i16 = 4;

/// The maximum number of batches in flight.
const MAX_IN_FLIGHT: usize = 5;

/// The maximum number of records in a batch.
const MAX_BATCH_RECORDS: u64 = 3;

struct Batch {
    first: u64,
    count: u64,
}

/// A producer for one partition that reports its acknowledgements to the ledger.
pub(super) struct Producer {
    pub(super) context: ClientContext,
    pub(super) number: u32,
    pub(super) partition: i32,
    pub(super) is_idempotent: bool,
}

/// A producer's next step.
enum Next {
    Continue,
    /// Find the leader again.
    FindLeader,
}

impl Producer {
    /// Produces until the quiet phase has begun and all records are acknowledged.
    pub(super) async fn run(self) {
        let stamp = match self.is_idempotent {
            true => Some(self.init_producer_id().await),
            false => None,
        };
        let (mut waiting, mut next) = (VecDeque::new(), 0);
        let mut newest = 0;
        loop {
            if self.may_end() && waiting.is_empty() {
                return;
            }
            tracing::debug!(
                producer = self.number,
                partition = self.partition,
                waiting = waiting.len(),
                "looking for the leader"
            );
            let ClientContext { client, topic, .. } = &self.context;
            match client.leader(topic, self.partition).await {
                // Like Kafka's clients, never return to a leader of an earlier epoch.
                Some((_, epoch)) if epoch < newest => pause().await,
                Some((link, epoch)) => {
                    newest = epoch;
                    self.context
                        .ledger
                        .record_leader_epoch(self.partition, epoch);
                    self.produce(link, stamp, &mut waiting, &mut next).await;
                }
                None => pause().await,
            }
        }
    }

    /// Whether the producer may stop. Faults may have blocked every batch, and the partition's
    /// consumers wait for at least one.
    fn may_end(&self) -> bool {
        self.context.is_quiet.get() && self.context.ledger.acknowledged_end(self.partition) > 0
    }

    pub(super) async fn init_producer_id(&self) -> (ProducerId, ProducerEpoch) {
        loop {
            let request = InitProducerIdRequest {
                transactional_id: None,
                transaction_timeout_ms: 60_000,
                ..InitProducerIdRequest::default()
            };
            let pending = async {
                self.context
                    .client
                    .connect_to_any()
                    .await?
                    .call(INIT_PRODUCER_ID, request)
                    .await
            };
            let response = pending.await;
            tracing::debug!(producer = self.number, answer = ?response, "requested a producer id");
            if let Some(initialized) = response
                && initialized.error_code == 0
            {
                self.context
                    .client
                    .metadata_checker
                    .check_producer_id(initialized.producer_id);
                return (
                    ProducerId(initialized.producer_id),
                    ProducerEpoch(initialized.producer_epoch),
                );
            }
            pause().await;
        }
    }

    /// Sends to one leader until an error occurs.
    async fn produce(
        &self,
        mut link: Link,
        stamp: Option<(ProducerId, ProducerEpoch)>,
        waiting: &mut VecDeque<Batch>,
        next: &mut u64,
    ) {
        let mut sent = 0;
        loop {
            let max = if self.is_idempotent { MAX_IN_FLIGHT } else { 1 };
            while sent < max {
                if sent == waiting.len() {
                    if self.may_end() {
                        break;
                    }
                    let count = 1 + random() % MAX_BATCH_RECORDS;
                    waiting.push_back(Batch {
                        first: *next,
                        count,
                    });
                    *next += count;
                }
                let request = self.request(&waiting[sent], stamp);
                if link.send(PRODUCE, &request.into()).await.is_none() {
                    return;
                }
                sent += 1;
            }
            if sent == 0 {
                return;
            }
            let response = match link
                .receive::<ProduceRequest>(PRODUCE, MAX_RESPONSE_TIME)
                .await
            {
                Ok(response) => response,
                Err(reason) => {
                    self.context.on_timeout(reason, "a producer");
                    return self.drop_if_indeterminate(waiting);
                }
            };

            let outcome = &response.responses[0].partition_responses[0];
            tracing::trace!(
                producer = self.number,
                partition = self.partition,
                sent,
                waiting = waiting.len(),
                offset = outcome.base_offset,
                "answered"
            );
            match self.handle_result(outcome, waiting) {
                Next::Continue => sent -= 1,
                Next::FindLeader => return pause().await,
            }
            sleep(Duration::from_millis(random() % self.context.max_pause_ms)).await;
        }
    }

    /// Drops a batch with an unknown outcome if the producer is not idempotent, so that it is not
    /// duplicated.
    fn drop_if_indeterminate(&self, waiting: &mut VecDeque<Batch>) {
        if !self.is_idempotent {
            waiting.pop_front();
        }
    }

    fn handle_result(
        &self,
        outcome: &PartitionProduceResponse,
        waiting: &mut VecDeque<Batch>,
    ) -> Next {
        let code = ErrorCode::from_i16(outcome.error_code);
        if code != ErrorCode::None {
            tracing::debug!(
                producer = self.number,
                partition = self.partition,
                ?code,
                message = outcome.error_message,
                "a batch was rejected"
            );
        }
        let code = match self.is_too_old(code, outcome) {
            true => ErrorCode::DuplicateSequenceNumber,
            false => code,
        };
        match code {
            ErrorCode::None | ErrorCode::DuplicateSequenceNumber => {
                let batch = waiting
                    .pop_front()
                    .expect("each response belongs to a batch");
                let base = u64::try_from(outcome.base_offset).ok();
                let base = base.filter(|_| code == ErrorCode::None);
                for at in 0..batch.count {
                    let id = RecordId {
                        producer: self.number,
                        number: batch.first + at,
                    };
                    let offset = base.map(|base| base + at);
                    self.context.ledger.record_ack(self.partition, id, offset);
                    if let Ok(start) = u64::try_from(outcome.log_start_offset) {
                        let ledger = &self.context.ledger;
                        ledger.record_start_at_ack(self.partition, id, start);
                    }
                }
                Next::Continue
            }
            _ if code.is_retriable() => {
                if matches!(
                    code,
                    ErrorCode::RequestTimedOut | ErrorCode::NotEnoughReplicasAfterAppend
                ) {
                    self.drop_if_indeterminate(waiting);
                }
                Next::FindLeader
            }
            _ => {
                let message = outcome.error_message.as_deref().unwrap_or_default();
                self.context.ledger.note(Err(Violation(format!(
                    "producer {} of partition {} got a fatal error: {code:?} {message}",
                    self.number, self.partition
                ))));
                Next::FindLeader
            }
        }
    }

    /// Whether a batch was rejected because the log has later batches of this producer and
    /// retention has deleted its state for this one.
    fn is_too_old(&self, code: ErrorCode, outcome: &PartitionProduceResponse) -> bool {
        // "sequence 12 of producer 5000 does not follow 17"
        let words = outcome.error_message.iter().flat_map(|it| it.split(' '));
        let mut numbers = words.filter_map(|word| word.parse::<i64>().ok());
        code == ErrorCode::OutOfOrderSequenceNumber
            && self.context.ledger.has_retention(self.partition)
            && matches!((numbers.next(), numbers.next_back()), (Some(first), Some(last)) if first < last)
    }

    fn request(&self, batch: &Batch, stamp: Option<(ProducerId, ProducerEpoch)>) -> ProduceRequest {
        let producer = stamp.map(|(id, epoch)| ProducerStamp {
            id,
            epoch,
            base_sequence: Sequence(i32::try_from(batch.first).unwrap_or(0)),
        });
        let records = (batch.first..batch.first + batch.count).map(|number| RecordId {
            producer: self.number,
            number,
        });
        request(&self.context, self.partition, None, producer, records)
    }
}

/// Builds a batch whose record values identify their producer and number.
pub(super) fn batch_of(
    context: &ClientContext,
    records: impl Iterator<Item = RecordId>,
) -> BatchBuilder {
    let mut builder = BatchBuilder::new();
    let now = requests::timestamp();
    for id in records {
        let no_headers: [Header<'_>; 0] = [];
        let text = id.text() + &" ".repeat(context.next_padding());
        let added = builder.append(None, Some(text.as_bytes()), no_headers, now);
        added.expect("a few records fit in a batch");
    }
    builder
}

/// Builds a Produce request for a partition. It is transactional if a transactional id is given.
pub(super) fn request(
    context: &ClientContext,
    partition: i32,
    transactional_id: Option<&str>,
    producer: Option<ProducerStamp>,
    records: impl Iterator<Item = RecordId>,
) -> ProduceRequest {
    let mut builder = batch_of(context, records);
    builder.set_in_transaction(transactional_id.is_some());
    let spec = BatchSpec {
        producer,
        ..BatchSpec::default()
    };
    let records = builder.build(&spec).expect("there are records");
    ProduceRequest {
        transactional_id: transactional_id.map(str::to_owned),
        ..requests::produce(context.topic, [partition], records.into())
    }
}
