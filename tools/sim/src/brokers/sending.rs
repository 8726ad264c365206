//! Sends a transaction's batches to the leaders of several partitions concurrently, resending them
//! in order after an error.

use std::collections::VecDeque;

use millrace_kafka::ProduceRequest;
use millrace_model::{ErrorCode, ProducerStamp, Sequence};

use super::client::{Link, MAX_RESPONSE_TIME, pause};
use super::context::{ClientContext, TOPIC};
use super::ledger::RecordId;
use super::producer::request;
use super::transactions::TransactionName;

/// A batch's records and base sequence.
pub(super) struct Batch {
    pub(super) sequence: i32,
    pub(super) records: Vec<RecordId>,
}

/// The transaction and protocol version with which batches are sent.
pub(super) struct SendParams<'a> {
    pub(super) transactional_id: &'a str,
    /// The stamp of the producer's first batch.
    pub(super) stamp: ProducerStamp,
    /// The version of Produce.
    pub(super) version: i16,
}

/// The unacknowledged batches for one partition.
pub(super) struct PendingBatches {
    pub(super) partition: i32,
    pub(super) batches: VecDeque<Batch>,
    link: Option<Link>,
    newest_epoch: i32,
}

impl PendingBatches {
    pub(super) fn new(partition: i32, batches: VecDeque<Batch>) -> Self {
        Self {
            partition,
            batches,
            link: None,
            newest_epoch: 0,
        }
    }

    /// Sends all remaining batches, unless they are already in flight.
    pub(super) async fn send(&mut self, context: &ClientContext, params: &SendParams<'_>) {
        if self.link.is_some() || self.batches.is_empty() {
            return;
        }
        let (mut link, epoch) = match context.client.leader(TOPIC, self.partition).await {
            Some((link, epoch)) if epoch >= self.newest_epoch => (link, epoch),
            _ => return pause().await,
        };
        self.newest_epoch = epoch;
        for batch in &self.batches {
            let stamp = ProducerStamp {
                base_sequence: Sequence(batch.sequence),
                ..params.stamp
            };
            let records = batch.records.iter().copied();
            let id = Some(params.transactional_id);
            let request = request(context, self.partition, id, Some(stamp), records);
            if link.send(params.version, &request.into()).await.is_none() {
                return;
            }
        }
        self.link = Some(link);
    }

    /// Receives the responses for all sent batches. Any batches that remain must be resent.
    ///
    /// # Errors
    /// The code of a non-retriable error.
    pub(super) async fn receive_responses(
        &mut self,
        context: &ClientContext,
        name: TransactionName,
        version: i16,
    ) -> Result<(), ErrorCode> {
        let Some(mut link) = self.link.take() else {
            return Ok(());
        };
        while let Some(batch) = self.batches.front() {
            let response = match link
                .receive::<ProduceRequest>(version, MAX_RESPONSE_TIME)
                .await
            {
                Ok(response) => response,
                Err(reason) => {
                    context.on_timeout(reason, "a transactional producer");
                    return Ok(());
                }
            };
            let outcome = &response.responses[0].partition_responses[0];
            let code = ErrorCode::from_i16(outcome.error_code);
            tracing::debug!(
                ?name,
                partition = self.partition,
                ?code,
                offset = outcome.base_offset,
                "received the response to a transactional batch"
            );
            match code {
                ErrorCode::None | ErrorCode::DuplicateSequenceNumber => {
                    let base = u64::try_from(outcome.base_offset).ok();
                    for (at, id) in (0..).zip(&batch.records) {
                        let offset = base.map(|base| base + at);
                        context.ledger.record_ack(self.partition, *id, offset);
                        context.transactions.record_ack(name, self.partition, *id);
                    }
                    self.batches.pop_front();
                }
                code if code.is_retriable() => {
                    pause().await;
                    return Ok(());
                }
                code => return Err(code),
            }
        }
        Ok(())
    }
}
