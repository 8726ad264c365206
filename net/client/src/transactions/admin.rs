//! Admin requests for transactions.

use std::sync::Arc;

use millrace_wire::{
    ProducerIdentity, Request, Response, TransactionInfo, TransactionRequest, TransactionResponse,
};

use super::requests::{call, next_producer};
use crate::link::Link;
use crate::{Client, ClientError, control};

/// A client that takes over an id only to abort writes nothing, so any valid timeout works.
const MIN_TIMEOUT_MS: u32 = 1;

impl Client {
    /// Lists all transactional ids and their transactions, sorted by id. The listing is paged, so
    /// an id created or deleted concurrently may or may not appear.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn list_transactions(&self) -> Result<Vec<TransactionInfo>, ClientError> {
        let mut transactions = self.list_on_all(transactions_of).await?;
        transactions.sort_unstable_by(|a: &TransactionInfo, b| a.id.cmp(&b.id));
        // An id whose coordinator moved during the listing may appear twice.
        transactions.dedup_by(|a, b| a.id == b.id);
        Ok(transactions)
    }

    /// Describes the transaction of a transactional id.
    ///
    /// # Errors
    /// `TRANSACTIONAL_ID_NOT_FOUND`.
    pub async fn describe_transaction(&self, id: &str) -> Result<TransactionInfo, ClientError> {
        let id = id.to_owned();
        match call(self, TransactionRequest::Describe { id }).await? {
            TransactionResponse::Described(info) => Ok(info),
            other => Err(control::unexpected(Response::Transaction(Box::new(other)))),
        }
    }

    /// Fences the producer of a transactional id and aborts its open transaction. That producer
    /// cannot write until it initializes again.
    ///
    /// Returns when the transaction has ended in all of its partitions. An unknown id is created.
    ///
    /// # Errors
    /// See [`ClientError`].
    pub async fn abort_transaction(&self, id: &str) -> Result<ProducerIdentity, ClientError> {
        let begin = TransactionRequest::Begin {
            id: id.to_owned(),
            timeout_ms: MIN_TIMEOUT_MS,
            producer: None,
        };
        next_producer(self, &begin).await
    }
}

/// Lists the transactions that one broker coordinates, page by page.
async fn transactions_of(link: Arc<Link>) -> Result<Vec<TransactionInfo>, ClientError> {
    let mut transactions: Vec<TransactionInfo> = Vec::new();
    loop {
        let after = transactions
            .last()
            .map_or_else(String::new, |last| last.id.clone());
        let request = Request::Transaction(Box::new(TransactionRequest::List { after }));
        let response = match control::request(&link, &request).await? {
            Response::Transaction(response) => *response,
            other => return Err(control::unexpected(other)),
        };
        match response {
            TransactionResponse::Listed(part) if part.is_empty() => return Ok(transactions),
            TransactionResponse::Listed(part) => transactions.extend(part),
            other => return Err(control::unexpected(Response::Transaction(Box::new(other)))),
        }
    }
}
