//! Coordinator requests that outlive a cancelled call.
//!
//! Applications poll with a timeout. If each call began its request again, one that takes longer
//! than that timeout would never complete, and no further record would be returned.

use millrace_model::{LogId, Offset};
use millrace_wire::GroupOffset;
use tokio::sync::oneshot;

use crate::runtime::{Either, race};
use crate::{Client, ClientError};

/// The requests in flight. Dropping one cancels it.
#[derive(Default)]
pub(super) struct Requests {
    /// The periodic commit, which returns the offsets that it committed.
    pub(super) auto_commit: Resumable<Vec<(LogId, Offset)>>,
    /// The commit for the partitions that the current step releases.
    pub(super) release: Resumable<()>,
    /// The committed offsets of the partitions that the current step starts.
    pub(super) offsets: Resumable<Vec<GroupOffset>>,
}

/// A request that runs in its own task.
#[derive(Default)]
pub(super) struct Resumable<T>(Option<oneshot::Receiver<Result<T, ClientError>>>);

impl<T: Send + 'static> Resumable<T> {
    /// Waits for the request of a cancelled call, or else for `request`.
    pub(super) async fn run(
        &mut self,
        client: &Client,
        request: impl Future<Output = Result<T, ClientError>> + Send + 'static,
    ) -> Result<T, ClientError> {
        let result = self.0.get_or_insert_with(|| {
            let (mut sender, result) = oneshot::channel();
            client.shared().runtime.spawn(async move {
                let ended = race(sender.closed(), request).await;
                if let Either::Right(result) = ended {
                    // The consumer may have been dropped meanwhile.
                    let _ = sender.send(result);
                }
            });
            result
        });
        let result = result.await.unwrap_or(Err(ClientError::Closed));
        self.0 = None;
        result
    }
}
