//! Requests that are held until the previous transaction completes.
//!
//! A request is held at most once and all have the same timeout, so the queue is ordered by
//! deadline.

use std::collections::VecDeque;

use millrace_model::Timestamp;
use millrace_model::coordinator::Ticket;

use crate::Request;

struct HeldRequest {
    ticket: Ticket,
    until: Timestamp,
    request: Request,
}

/// The held requests, oldest first.
#[derive(Default)]
pub(crate) struct HeldRequests(VecDeque<HeldRequest>);

impl HeldRequests {
    /// Holds a request until at most `until`.
    pub(crate) fn hold(&mut self, ticket: Ticket, until: Timestamp, request: Request) {
        self.0.push_back(HeldRequest {
            ticket,
            until,
            request,
        });
    }

    /// Removes and returns the requests for this id, in arrival order.
    pub(crate) fn release(&mut self, transactional_id: &str) -> Vec<(Ticket, Request)> {
        let has_id = |held: &HeldRequest| held.request.transactional_id() == Some(transactional_id);
        if !self.0.iter().any(has_id) {
            return Vec::new();
        }
        let requests = std::mem::take(&mut self.0);
        let (released, remaining): (VecDeque<_>, VecDeque<_>) =
            requests.into_iter().partition(has_id);
        self.0 = remaining;
        let released = released.into_iter();
        released.map(|held| (held.ticket, held.request)).collect()
    }

    /// Removes a request whose hold has timed out and returns its ticket.
    pub(crate) fn pop_due(&mut self, now: Timestamp) -> Option<Ticket> {
        let due = self.0.pop_front_if(|first| first.until <= now)?;
        Some(due.ticket)
    }

    /// Removes a withdrawn request.
    pub(crate) fn withdraw(&mut self, ticket: Ticket) {
        self.0.retain(|held| held.ticket != ticket);
    }

    /// Returns when the oldest hold times out.
    pub(crate) fn next_due(&self) -> Option<Timestamp> {
        self.0.front().map(|first| first.until)
    }
}
