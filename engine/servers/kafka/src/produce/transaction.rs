//! Determines the transaction of a Produce request.

use millrace_kafka::ProduceRequest;
use millrace_model::{BatchHeader, ErrorCode, TransactionFlow};
use millrace_operations::coordinator::transactions::InTransaction;
use millrace_replication::Rejection;

/// The first version in which the leader adds a partition to the transaction on its first batch.
const FIRST_WITH_IMPLICIT_ADD: i16 = 12;

/// Returns the transaction of a request, or `None` if no batch is transactional.
///
/// # Errors
/// A batch is transactional but the request has no transactional id, or the transactional batches
/// are from different producers.
pub(super) fn from_request(
    request: &ProduceRequest,
    version: i16,
) -> Result<Option<InTransaction>, Rejection> {
    let topics = request.topic_data.iter();
    let partitions = topics.flat_map(|topic| &topic.partition_data);
    let batches = partitions.filter_map(|partition| partition.records.as_ref());
    let headers = batches.filter_map(|batch| BatchHeader::parse(batch).ok());
    let mut producers = headers
        .filter(|header| header.attributes.is_transactional())
        .map(|header| (header.producer_id, header.producer_epoch));
    let Some(first) = producers.next() else {
        return Ok(None);
    };
    let Some(id) = request.transactional_id.as_deref() else {
        let code = ErrorCode::TransactionalIdAuthorizationFailed;
        let message = "the batch is transactional, but the request has no transactional id";
        return Err(Rejection::new(code, message));
    };
    if producers.any(|producer| producer != first) {
        let code = ErrorCode::InvalidProducerIdMapping;
        let message = "the batches of a transaction must be from one producer";
        return Err(Rejection::new(code, message));
    }
    Ok(Some(InTransaction {
        id: id.into(),
        flow: match version >= FIRST_WITH_IMPLICIT_ADD {
            true => TransactionFlow::Tv2,
            false => TransactionFlow::Tv1,
        },
    }))
}

/// Returns whether a batch is transactional.
pub(super) fn is_transactional(batch: &[u8]) -> bool {
    BatchHeader::parse(batch).is_ok_and(|header| header.attributes.is_transactional())
}
