//! The Fetch of a connection. There is at most one, so the connection's task polls it.

use std::cell::Cell;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::Poll;

use millrace_kafka::{ApiKey, FetchRequest};

use super::{Connection, Recipient};
use crate::charge::Timed;
use crate::dispatch::Reply;
use crate::fetch::fetch;

impl Connection {
    /// Returns the future that serves a Fetch. It needs no guard, because [`fetch`] authorizes each
    /// topic.
    pub(super) fn serve_fetch(self: &Rc<Self>, request: FetchRequest, to: Recipient) -> Timed {
        let connection = Rc::clone(self);
        Timed::new(to.context.charge.clone(), move || async move {
            let response = fetch(&connection.shard, &to.context, request).await;
            let mut reply = Reply::Response(response.into());
            if let Some(charge) = &to.context.charge {
                connection.apply_throttle(ApiKey::Fetch, charge, &mut reply);
            }
            connection.finish_request(ApiKey::Fetch, &reply, &to);
        })
    }
}

/// Holds the request. The request refers to its connection, so the task owns this slot instead.
#[derive(Default)]
pub(super) struct FetchSlot {
    request: Cell<Option<Timed>>,
    /// Whether the reader has polled the request in the current poll of the task.
    is_new: Cell<bool>,
}

impl FetchSlot {
    /// Takes a request that the connection's task has just polled.
    pub(super) fn put(&self, request: Timed) {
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
