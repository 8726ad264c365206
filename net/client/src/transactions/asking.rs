//! Asks the coordinator of a transactional id until it answers.

use std::time::Duration;

use millrace_model::ErrorCode;
use millrace_wire::{ProducerIdentity, Request, Response, TransactionRequest, TransactionResponse};

use crate::{Client, ClientError, control};

/// First pause before the coordinator is asked again: markers of the transaction before are on their way. The next ones grow up to
/// [`LONGEST_PAUSE`].
const FIRST_PAUSE: Duration = Duration::from_millis(5);
const LONGEST_PAUSE: Duration = Duration::from_millis(100);

/// Kafka's `max.block.ms`: longer than a cluster takes to find another coordinator.
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(60);

/// Asks once.
pub(super) async fn ask(
    client: &Client,
    request: TransactionRequest,
) -> Result<TransactionResponse, ClientError> {
    let request = Request::Transaction(Box::new(request));
    match client.request(&request).await? {
        Response::Transaction(response) => Ok(*response),
        other => Err(control::unexpected(other)),
    }
}

/// Asks for the next identity under an id until it is given or refused for good.
pub(super) async fn next_producer(
    client: &Client,
    request: &TransactionRequest,
) -> Result<ProducerIdentity, ClientError> {
    let runtime = &client.shared().runtime;
    let until = runtime.now() + COORDINATOR_TIMEOUT;
    let mut pause = FIRST_PAUSE;
    loop {
        match ask(client, request.clone()).await {
            Ok(TransactionResponse::Producer(producer)) => return Ok(producer),
            Ok(other) => {
                let response = Response::Transaction(Box::new(other));
                return Err(control::unexpected(response));
            }
            Err(error) if error.is_retriable() && runtime.now() < until => {
                tracing::debug!(%error, "the coordinator of a transaction is asked again");
            }
            Err(error) => return Err(error),
        }
        runtime.sleep(pause).await;
        pause = (pause * 2).min(LONGEST_PAUSE);
    }
}

/// Whether another producer has the transactional id, or the broker has aborted the transaction for its timeout.
pub(super) fn is_fenced(error: &ClientError) -> bool {
    matches!(
        error.code(),
        ErrorCode::ProducerFenced
            | ErrorCode::InvalidProducerEpoch
            | ErrorCode::InvalidProducerIdMapping
    )
}
