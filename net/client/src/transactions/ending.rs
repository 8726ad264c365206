//! Commits or aborts a transaction in a separate task, so that it completes even if the caller is
//! dropped.

use std::sync::Arc;

use millrace_wire::{ProducerIdentity, TransactionRequest};
use tokio::sync::watch;

use super::requests::{is_fenced, next_producer};
use crate::producer::TransactionState;
use crate::{Client, ClientError};

/// The outcome of a transaction.
#[derive(Clone, Debug)]
pub(super) struct EndOutcome {
    /// The producer id and epoch for the next transaction, or the error that ends this producer.
    pub(super) next: Result<ProducerIdentity, ClientError>,
    /// The error that turned a commit into an abort.
    pub(super) cause: Option<ClientError>,
}

/// A handle to a commit or abort in progress.
#[derive(Debug)]
pub(super) struct PendingEnd {
    is_commit: bool,
    outcome: watch::Receiver<Option<EndOutcome>>,
}

impl PendingEnd {
    /// Spawns a task that asks the coordinator to end the transaction.
    pub(super) fn spawn(client: &Client, transaction: &TransactionState, is_commit: bool) -> Self {
        let (sender, outcome) = watch::channel(None);
        let (id, producer) = (Arc::clone(transaction.id()), transaction.producer());
        let runtime = client.shared().runtime.clone();
        let client = client.clone();
        runtime.spawn(async move {
            let outcome = end(&client, &id, producer, is_commit).await;
            sender.send_replace(Some(outcome));
        });
        Self { is_commit, outcome }
    }

    /// Returns whether a commit was requested.
    pub(super) fn is_commit(&self) -> bool {
        self.is_commit
    }

    pub(super) fn is_finished(&self) -> bool {
        self.outcome.borrow().is_some() || self.outcome.has_changed().is_err()
    }

    /// Waits for the outcome.
    pub(super) async fn outcome(&mut self) -> EndOutcome {
        let ended = self.outcome.wait_for(Option::is_some).await;
        let ended = ended.ok().and_then(|ended| ended.clone());
        // The task was dropped with the runtime.
        ended.unwrap_or(EndOutcome {
            next: Err(ClientError::Closed),
            cause: None,
        })
    }
}

async fn end(client: &Client, id: &str, producer: ProducerIdentity, is_commit: bool) -> EndOutcome {
    let end = |commit| TransactionRequest::End {
        id: id.to_owned(),
        producer,
        commit,
    };
    let cause = match next_producer(client, &end(is_commit)).await {
        Err(error) if is_commit && !error.is_retriable() => error,
        next => return EndOutcome { next, cause: None },
    };
    // The transaction timed out or cannot be committed. An abort distinguishes these cases from a
    // takeover by another producer.
    let next = next_producer(client, &end(false)).await;
    let next = next.map_err(|error| match is_fenced(&error) {
        true => error,
        false => cause.clone(),
    });
    let cause = Some(cause);
    EndOutcome { next, cause }
}
