//! Makes the control requests of a connection take effect in the order of their streams.
//!
//! A connection carries the requests of all tasks of an application, so a request waits only for
//! earlier ones that it conflicts with: see [`Claim`]. Produce, consume and queue streams have their
//! own order and never wait here.
//!
//! A stream whose opening message has not arrived could be any request, so later requests wait for
//! it, but for at most [`OPENING_TIMEOUT`].
//!
//! A request waits for one earlier request at a time, the latest, so the work per request does not
//! grow with the number of waiting requests.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::ErrorCode;
use millrace_net::transport::SendStream;
use millrace_replication::Rejection;
use millrace_runtime::sleep;
use millrace_shard::notice::Notify;

use crate::claims::{Claim, Mode, Scope, Subject};

/// The longest that a request waits for the opening messages of earlier streams. It allows for
/// several retransmissions.
const OPENING_TIMEOUT: Duration = Duration::from_secs(2);

/// The longest that a request waits for its turn. With its own timeout, it then still ends before
/// that of the client, and cannot take effect long after the client has reported a failure.
const TURN_TIMEOUT: Duration = Duration::from_secs(15);

/// The position of a stream among those of its connection.
type Position = u64;

/// The streams of a connection that later requests may have to wait for.
#[derive(Default)]
pub(super) struct RequestOrder {
    next: Cell<Position>,
    /// The streams whose opening message has not arrived.
    opening: RefCell<BTreeSet<Position>>,
    claims: RefCell<BTreeSet<(Subject, Scope, Mode, Position)>>,
    /// For each stream that is waited for, notified when it blocks fewer requests than before.
    released: RefCell<BTreeMap<Position, Rc<Notify>>>,
}

impl RequestOrder {
    /// Returns the place of a new stream. Must be called in the order of the stream IDs.
    pub(super) fn enter(self: &Rc<Self>) -> Place {
        let position = self.next.replace(self.next.get() + 1);
        self.opening.borrow_mut().insert(position);
        Place {
            order: Rc::clone(self),
            position,
            claims: Vec::new(),
            has_started: false,
        }
    }

    fn latest_opening(&self, before: Position) -> Option<Position> {
        self.opening.borrow().range(..before).next_back().copied()
    }

    fn latest_conflict(&self, claim: Claim, before: Position) -> Option<Position> {
        let claims = self.claims.borrow();
        let latest = |scope, mode| {
            let earlier = (claim.subject, scope, mode, 0)..(claim.subject, scope, mode, before);
            claims.range(earlier).next_back().map(|(.., at)| *at)
        };
        let scopes = claim.scope.overlapping().into_iter();
        let conflicts =
            scopes.flat_map(|scope| claim.mode.conflicting().map(move |it| (scope, it)));
        conflicts.filter_map(|(scope, it)| latest(scope, it)).max()
    }

    async fn wait_for(&self, position: Position) {
        let released = Rc::clone(self.released.borrow_mut().entry(position).or_default());
        released.notified().await;
    }

    fn release(&self, position: Position) {
        if let Some(released) = self.released.borrow_mut().remove(&position) {
            released.notify();
        }
    }
}

/// A stream's place in the order. Dropping it lets later requests proceed.
pub(super) struct Place {
    order: Rc<RequestOrder>,
    position: Position,
    claims: Vec<Claim>,
    has_started: bool,
}

impl Place {
    /// Waits until no earlier request conflicts with this one. A pipelined request must be passed
    /// to its coordinator before the task yields again.
    ///
    /// # Errors
    /// The request must not be served, because the wait took too long or the client has given up.
    pub(super) async fn wait_for_turn(
        &mut self,
        claims: Vec<Claim>,
        send: &SendStream,
    ) -> Result<(), Rejection> {
        self.claims = claims;
        self.register(false);
        if self.claims.is_empty() {
            return Ok(());
        }
        let turn = async {
            self.wait_for_openings().await;
            for claim in &self.claims {
                while let Some(earlier) = self.order.latest_conflict(*claim, self.position) {
                    self.order.wait_for(earlier).await;
                }
            }
            Ok(())
        };
        let abandoned = async {
            or(async { drop(send.stopped().await) }, sleep(TURN_TIMEOUT)).await;
            let message = "the request was not started, because an earlier one on its connection has not completed";
            Err(Rejection::new(ErrorCode::RequestTimedOut, message))
        };
        or(turn, abandoned).await?;
        if self.claims.iter().any(|it| it.mode == Mode::Pipelined) {
            self.register(true);
        }
        Ok(())
    }

    async fn wait_for_openings(&self) {
        let order = &self.order;
        if order.latest_opening(self.position).is_none() {
            return;
        }
        let opened = async {
            while let Some(earlier) = order.latest_opening(self.position) {
                order.wait_for(earlier).await;
            }
        };
        let timed_out = async {
            sleep(OPENING_TIMEOUT).await;
            // These streams lose their place, so that they delay no further requests.
            while let Some(earlier) = order.latest_opening(self.position) {
                order.opening.borrow_mut().remove(&earlier);
                order.release(earlier);
            }
        };
        or(opened, timed_out).await;
    }

    fn register(&mut self, has_started: bool) {
        self.withdraw();
        self.has_started = has_started;
        self.order.claims.borrow_mut().extend(self.entries());
    }

    fn withdraw(&self) {
        self.order.opening.borrow_mut().remove(&self.position);
        let mut claims = self.order.claims.borrow_mut();
        for entry in self.entries() {
            claims.remove(&entry);
        }
        self.order.release(self.position);
    }

    fn entries(&self) -> impl Iterator<Item = (Subject, Scope, Mode, Position)> {
        self.claims.iter().flat_map(move |claim| {
            // Until it has started, a pipelined request must hold up the following ones.
            let mode = match claim.mode {
                Mode::Pipelined if !self.has_started => Mode::Write,
                mode => mode,
            };
            let scopes = claim.scope.registered();
            scopes.map(move |scope| (claim.subject, scope, mode, self.position))
        })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.withdraw();
    }
}
