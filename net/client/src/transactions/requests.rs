//! Requests to the transaction coordinator, with retries.

use std::time::Duration;

use millrace_model::ErrorCode;
use millrace_wire::{ProducerIdentity, Request, Response, TransactionRequest, TransactionResponse};

use crate::{Client, ClientError, control};

/// Initial retry delay, for example while the previous transaction's markers are being written. It
/// grows up to [`MAX_BACKOFF`].
const MIN_BACKOFF: Duration = Duration::from_millis(5);
const MAX_BACKOFF: Duration = Duration::from_millis(100);

/// Kafka's `max.block.ms`. It is longer than a coordinator failover.
const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(60);

/// Sends one request, without retries.
pub(super) async fn call(
    client: &Client,
    request: TransactionRequest,
) -> Result<TransactionResponse, ClientError> {
    let request = Request::Transaction(Box::new(request));
    match client.request(&request).await? {
        Response::Transaction(response) => Ok(*response),
        other => Err(control::unexpected(other)),
    }
}

/// Sends a request that yields the next producer id and epoch. Retries until it succeeds, fails
/// permanently or times out.
pub(super) async fn next_producer(
    client: &Client,
    request: &TransactionRequest,
) -> Result<ProducerIdentity, ClientError> {
    let runtime = &client.shared().runtime;
    let until = runtime.now() + COORDINATOR_TIMEOUT;
    let mut pause = MIN_BACKOFF;
    loop {
        match call(client, request.clone()).await {
            Ok(TransactionResponse::Producer(producer)) => return Ok(producer),
            Ok(other) => {
                let response = Response::Transaction(Box::new(other));
                return Err(control::unexpected(response));
            }
            Err(error) if error.is_retriable() && runtime.now() < until => {
                tracing::debug!(target: "millrace_client::transactions::asking", %error, "retrying a request to the transaction coordinator");
            }
            Err(error) => return Err(error),
        }
        runtime.sleep(pause).await;
        pause = (pause * 2).min(MAX_BACKOFF);
    }
}

/// Returns whether the producer was fenced, by another producer or by a transaction timeout.
pub(super) fn is_fenced(error: &ClientError) -> bool {
    matches!(
        error.code(),
        ErrorCode::ProducerFenced
            | ErrorCode::InvalidProducerEpoch
            | ErrorCode::InvalidProducerIdMapping
    )
}
