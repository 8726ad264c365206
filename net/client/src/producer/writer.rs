//! Transaction state shared by a transactional producer and its partition tasks.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use millrace_wire::ProducerIdentity;

use crate::ClientError;

/// A transactional id and the state of its current transaction.
#[derive(Debug)]
pub(crate) struct TransactionState {
    id: Arc<str>,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    producer: ProducerIdentity,
    /// Whether anything was sent in the current transaction.
    is_used: bool,
    /// The error that prevents the current transaction from committing.
    failure: Option<ClientError>,
}

impl TransactionState {
    pub(crate) fn new(id: Arc<str>, producer: ProducerIdentity) -> Self {
        let state = State {
            producer,
            is_used: false,
            failure: None,
        };
        let state = Mutex::new(state);
        Self { id, state }
    }

    /// Returns the transactional id.
    pub(crate) fn id(&self) -> &Arc<str> {
        &self.id
    }

    /// Returns the producer id and epoch of the current transaction.
    pub(crate) fn producer(&self) -> ProducerIdentity {
        self.state().producer
    }

    /// Resets the state for the next transaction, which uses this producer id and epoch.
    pub(crate) fn reset(&self, producer: ProducerIdentity) {
        *self.state() = State {
            producer,
            is_used: false,
            failure: None,
        };
    }

    /// Marks the transaction as used. Called before anything is sent in it.
    pub(crate) fn mark_used(&self) {
        self.state().is_used = true;
    }

    pub(crate) fn is_used(&self) -> bool {
        self.state().is_used
    }

    /// Marks the transaction as failed. Only the first error is kept.
    pub(crate) fn fail(&self, error: ClientError) {
        self.state().failure.get_or_insert(error);
    }

    pub(crate) fn failure(&self) -> Option<ClientError> {
        self.state().failure.clone()
    }

    /// No code can panic while holding this lock.
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
