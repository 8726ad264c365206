//! Notifies a request when another one arrives on its connection. Responses are sent in request
//! order, so a long poll must not delay the requests behind it.

use std::cell::Cell;
use std::rc::Rc;

use millrace_shard::notice::Notify;

/// Counts the requests that arrive on a connection.
#[derive(Debug, Default)]
pub(super) struct Arrivals {
    count: Cell<u64>,
    /// The number of requests other than Fetch.
    others: Cell<u64>,
    /// Whether the client has stopped sending or disconnected.
    has_ended: Cell<bool>,
    arrival: Notify,
}

impl Arrivals {
    /// Records a request other than Fetch. Also used to make waiting requests complete soon.
    pub(super) fn record_non_fetch(&self) {
        self.others.set(self.others.get() + 1);
        self.record_fetch();
    }

    /// Records a Fetch.
    pub(super) fn record_fetch(&self) {
        self.count.set(self.count.get() + 1);
        self.arrival.notify();
    }

    /// Records that no more requests will arrive.
    pub(super) fn end(&self) {
        self.has_ended.set(true);
        self.arrival.notify();
    }

    /// Returns a handle that watches for requests after the latest one.
    pub(super) fn later_requests(self: &Rc<Self>) -> LaterRequests {
        LaterRequests {
            arrivals: Rc::clone(self),
            seen: self.count.get(),
            seen_others: self.others.get(),
        }
    }
}

/// Watches for requests that arrive after a given request.
#[derive(Clone, Debug)]
pub(crate) struct LaterRequests {
    arrivals: Rc<Arrivals>,
    seen: u64,
    seen_others: u64,
}

impl LaterRequests {
    /// Resolves once no more requests can arrive.
    pub(crate) async fn ended(self) {
        self.until(|arrivals| arrivals.has_ended.get()).await;
    }

    /// Resolves once a later request has arrived.
    pub(crate) async fn arrived(self) {
        self.until(|arrivals| arrivals.count.get() != self.seen)
            .await;
    }

    /// Resolves once a later request other than Fetch has arrived. A client that pipelines Fetch
    /// requests can wait for both.
    pub(crate) async fn non_fetch_arrived(self) {
        self.until(|arrivals| arrivals.others.get() != self.seen_others)
            .await;
    }

    async fn until(&self, condition: impl Fn(&Arrivals) -> bool) {
        loop {
            let notified = self.arrivals.arrival.notified();
            if condition(&self.arrivals) {
                return;
            }
            notified.await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::{block_on, poll_once};

    #[test]
    fn a_request_is_notified_only_of_later_requests() {
        let arrivals = Rc::<Arrivals>::default();
        arrivals.record_non_fetch();
        let later_requests = arrivals.later_requests();
        let mut arrived = std::pin::pin!(later_requests.clone().arrived());
        assert!(block_on(poll_once(&mut arrived)).is_none());
        arrivals.record_non_fetch();
        assert!(block_on(poll_once(&mut arrived)).is_some());
        let late = block_on(poll_once(later_requests.arrived()));
        assert!(late.is_some(), "a late waiter is woken immediately");
    }

    #[test]
    fn a_pipelined_fetch_does_not_complete_a_waiting_fetch() {
        let arrivals = Rc::<Arrivals>::default();
        arrivals.record_fetch();
        let later_requests = arrivals.later_requests();
        let mut other = std::pin::pin!(later_requests.clone().non_fetch_arrived());
        arrivals.record_fetch();
        assert!(block_on(poll_once(later_requests.arrived())).is_some());
        assert!(block_on(poll_once(&mut other)).is_none());
        arrivals.record_non_fetch();
        assert!(block_on(poll_once(&mut other)).is_some());
    }
}
