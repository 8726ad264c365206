//! A single-threaded one-shot channel for a coordinator's response.

use std::cell::Cell;
use std::future::Future;
use std::pin::Pin;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker};

use millrace_model::coordinator::Ticket;

use super::{Coordinator, Machine};

/// The coordinator's half.
pub(super) struct ResponseSender<R>(Rc<Slot<R>>);

struct Slot<R> {
    response: Cell<Option<R>>,
    waker: Cell<Option<Waker>>,
}

impl<R> ResponseSender<R> {
    /// Delivers the response.
    pub(super) fn deliver(self, response: R) {
        self.0.response.set(Some(response));
        if let Some(waker) = self.0.waker.take() {
            waker.wake();
        }
    }
}

/// Resolves to the response. Dropping it earlier withdraws the request.
pub(super) struct ResponseFuture<M: Machine> {
    slot: Rc<Slot<M::Response>>,
    ticket: Ticket,
    coordinator: Weak<Coordinator<M>>,
}

/// Creates both halves.
pub(super) fn channel<M: Machine>(
    ticket: Ticket,
    coordinator: &Rc<Coordinator<M>>,
) -> (ResponseSender<M::Response>, ResponseFuture<M>) {
    let slot = Rc::new(Slot {
        response: Cell::new(None),
        waker: Cell::new(None),
    });
    let future = ResponseFuture {
        slot: Rc::clone(&slot),
        ticket,
        coordinator: Rc::downgrade(coordinator),
    };
    (ResponseSender(slot), future)
}

impl<M: Machine> ResponseFuture<M> {
    /// Returns the ticket that identifies the request to the machine.
    pub(super) fn ticket(&self) -> Ticket {
        self.ticket
    }
}

impl<M: Machine> Future for ResponseFuture<M> {
    type Output = M::Response;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<M::Response> {
        match self.slot.response.take() {
            Some(response) => Poll::Ready(response),
            None => {
                self.slot.waker.set(Some(cx.waker().clone()));
                Poll::Pending
            }
        }
    }
}

impl<M: Machine> Drop for ResponseFuture<M> {
    fn drop(&mut self) {
        if let Some(coordinator) = self.coordinator.upgrade() {
            coordinator.withdraw(self.ticket);
        }
    }
}
