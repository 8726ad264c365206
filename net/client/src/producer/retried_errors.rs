//! Reports errors that the producer is retrying. A delivery fails only when retries end, so without
//! these reports a full disk looks like a slow broker.

use std::sync::Arc;

use tokio::sync::watch;

use crate::ClientError;

/// The sending side, used by the partition tasks.
#[derive(Clone, Debug)]
pub(super) struct Reports(Arc<watch::Sender<Option<ClientError>>>);

impl Default for Reports {
    fn default() -> Self {
        Self(Arc::new(watch::Sender::new(None)))
    }
}

impl Reports {
    pub(super) fn report(&self, error: ClientError) {
        self.0.send_replace(Some(error));
    }

    /// Subscribes to future reports.
    pub(super) fn subscribe(&self) -> Troubles {
        Troubles(self.0.subscribe())
    }
}

/// A receiver for errors that are being retried. See [`crate::Producer::troubles`].
#[derive(Debug)]
pub struct Troubles(watch::Receiver<Option<ClientError>>);

impl Troubles {
    /// Waits for the next retried error. If several occurred since the last call, returns the
    /// latest. Never resolves once the producer is gone. Cancel safe.
    pub async fn next(&mut self) -> ClientError {
        loop {
            if self.0.changed().await.is_err() {
                return std::future::pending().await;
            }
            if let Some(error) = self.0.borrow_and_update().clone() {
                return error;
            }
        }
    }
}
