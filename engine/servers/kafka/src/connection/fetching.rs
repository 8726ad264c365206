//! The waiting Fetch of a connection. There is at most one, so the connection's task polls it.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::Poll;

use crate::charge::Timed;

type Request = Timed<dyn Future<Output = ()>>;

/// Holds the request. The request refers to its connection, so the task owns this slot instead.
#[derive(Default)]
pub(super) struct FetchSlot {
    request: Cell<Option<Request>>,
    /// Whether the reader has polled the request in the current poll of the task.
    is_new: Cell<bool>,
}

impl FetchSlot {
    /// Takes a request that the connection's task has just polled.
    pub(super) fn put(&self, request: Request) {
        let before = self.request.replace(Some(request));
        assert!(before.is_none(), "the previous Fetch has completed");
        self.is_new.set(true);
    }

    /// Completes the requests. Never returns, and must be polled after each poll of the reader.
    pub(super) async fn serve(&self) {
        poll_fn(|cx| {
            if let Some(mut request) = self.request.take()
                && (self.is_new.take() || Pin::new(&mut request).poll(cx).is_pending())
            {
                self.request.set(Some(request));
            }
            Poll::Pending
        })
        .await
    }
}
