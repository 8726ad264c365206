//! Throttles connections whose client has exceeded a quota (KIP-219).
//!
//! A request is answered at once, with the full wait in `throttle_time_ms`. The connection is then
//! *muted* for that long, but at most for a third of the minimum session timeout, so that
//! heartbeats of group members get through. If only a delay can enforce the quota, as for Produce,
//! the next request of the same API is *held* in the socket for the full wait.
//!
//! **Invariant:** a connection is never delayed longer than the wait reported to it, however much
//! of the same quota other connections use.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant};

use futures_lite::future::{or, poll_once};
use millrace_kafka::{ApiKey, Request};
use millrace_runtime::sleep;
use millrace_shard::metrics::{Counter, Event};
use millrace_shard::shard::quotas::ClientQuotas;

use super::Connection;
use super::backlog::Backlog;
use super::frames::{Frames, ReadEnd};
use crate::charge::Charge;

/// A connection is muted for at most the minimum session timeout divided by this.
const SESSION_TIMEOUT_DIVISOR: u32 = 3;

/// The longest wait that `throttle_time_ms` can state.
const MAX_WAIT: Duration = Duration::from_millis(i32::MAX as u64);

/// Time for a client to read its last responses before its connection is reset.
const CLOSE_DELAY: Duration = Duration::from_secs(2);

/// The throttle state of a connection.
#[derive(Default)]
pub(super) struct Throttle {
    /// The cached quotas and the client id they apply to.
    cached: RefCell<Option<(Rc<str>, Rc<ClientQuotas>)>>,
    muted_until: Cell<Option<Instant>>,
    delayed_until: Cell<Option<(ApiKey, Instant)>>,
    backlog: RefCell<Backlog>,
    /// Whether the client sends unread requests again after a disconnect. With `acks=0` it does not.
    resends: Cell<bool>,
}

impl Throttle {
    /// Clears the cached quotas, because the connection's user may have changed.
    pub(super) fn clear_cached_quotas(&self) {
        self.cached.take();
    }

    fn clear_delays(&self) {
        self.muted_until.take();
        self.delayed_until.take();
    }
}

impl Connection {
    /// Charges a request to its client's quotas and mutes the connection if they are exceeded.
    /// Costs a single check if no quotas are configured.
    pub(super) fn charge(
        &self,
        client_id: Option<&str>,
        api: ApiKey,
        request: &Request,
        len: usize,
    ) -> Option<Rc<Charge>> {
        // An unauthenticated client is neither charged nor throttled.
        if !self.shard.quotas().is_configured() || self.is_unauthenticated() {
            return None;
        }
        let quotas = self.quotas_of(client_id.unwrap_or_default())?;
        let charge = Rc::new(Charge::begin(quotas, request, len));
        if let Request::Produce(produce) = request {
            self.throttle.resends.set(produce.acks != 0);
        }
        self.mute(api, &charge);
        Some(charge)
    }

    /// Enforces the wait of a request from now on, and returns it.
    pub(super) fn mute(&self, api: ApiKey, charge: &Charge) -> Duration {
        let wait = charge.wait().min(MAX_WAIT);
        if wait.is_zero() {
            return wait;
        }
        self.attribute(Event::Throttle, &self.handoff.borrow().stats);
        let (throttle, now) = (&self.throttle, millrace_runtime::now());
        let until = Some(now + wait.min(self.max_mute_time()));
        throttle
            .muted_until
            .set(throttle.muted_until.get().max(until));
        let is_later = |(_, until)| until < now + wait;
        // A member's heartbeats would wait behind the held request.
        if charge.delays_next()
            && throttle.delayed_until.get().is_none_or(is_later)
            && !self.handoff.borrow().stats.is_group_member()
        {
            throttle.delayed_until.set(Some((api, now + wait)));
        }
        wait
    }

    /// Waits until the next request may be read.
    ///
    /// # Errors
    /// The connection is broken, or its client is about to time out: see [`Backlog`].
    pub(super) async fn wait_until_unmuted(&self, frames: &mut Frames<'_>) -> Result<(), ReadEnd> {
        let throttle = &self.throttle;
        if !self.shard.quotas().is_configured() || self.is_unauthenticated() {
            throttle.clear_delays();
            throttle.backlog.borrow_mut().clear();
            return Ok(());
        }
        {
            let mut arrived = pin!(frames.first_bytes());
            match poll_once(arrived.as_mut()).await {
                Some(arrived) => arrived?,
                None => {
                    throttle.backlog.borrow_mut().clear();
                    arrived.await?;
                }
            }
        }
        let consumed = self
            .socket
            .received()
            .saturating_sub(frames.buffered() as u64);
        let now = millrace_runtime::now();
        let deadline = throttle.backlog.borrow_mut().deadline(consumed, now);
        let delayed_until = throttle.delayed_until.get().map(|(_, until)| until);
        if throttle.muted_until.get().max(delayed_until) <= Some(now) {
            return Ok(());
        }
        let Some(next_api) = frames.next_api().await? else {
            return Ok(());
        };
        let may_close = next_api == ApiKey::Produce.key() && throttle.resends.get();
        while let Some(until) = self.delayed_until(next_api) {
            let now = millrace_runtime::now();
            if may_close && now >= deadline && self.is_quiescent() {
                sleep(CLOSE_DELAY).await;
                return Err(ReadEnd::Backlog);
            }
            let recheck = deadline.max(now + CLOSE_DELAY);
            self.pause(until.min(recheck).saturating_duration_since(now))
                .await;
        }
        // After the pause, whatever the client had queued has had time to arrive.
        let now = millrace_runtime::now();
        match self.socket.sent_by_peer() {
            Some(sent) => throttle.backlog.borrow_mut().mark(sent, now),
            // The backlog of a client with a few requests in flight then fits and can be measured.
            None => self.socket.grow_receive_buffer(),
        }
        Ok(())
    }

    /// Returns until when a request of this API must wait. A quota change ends all waits; the next
    /// response reports the new one.
    fn delayed_until(&self, api: i16) -> Option<Instant> {
        let throttle = &self.throttle;
        let cached = throttle.cached.borrow();
        let quotas = self.shard.quotas();
        if cached
            .as_ref()
            .is_some_and(|(_, cached)| !quotas.are_current(cached))
        {
            throttle.clear_delays();
        }
        let delayed = throttle.delayed_until.get();
        let delayed = delayed.and_then(|(delayed, until)| (delayed.key() == api).then_some(until));
        let until = throttle.muted_until.get().max(delayed)?;
        (until > millrace_runtime::now()).then_some(until)
    }

    async fn pause(&self, time: Duration) {
        let started_at = millrace_runtime::now();
        let changed = async {
            self.shard.quotas().changed().await;
        };
        let timer = async {
            sleep(time).await;
        };
        or(changed, timer).await;
        let muted_ms = millrace_runtime::elapsed(started_at).as_millis();
        let muted_ms = u64::try_from(muted_ms).unwrap_or(u64::MAX);
        self.shard
            .metrics()
            .add(Counter::KafkaMutedMillis, muted_ms);
    }

    fn max_mute_time(&self) -> Duration {
        let min_session_timeout = self.shard.config().group_min_session_timeout.0;
        (min_session_timeout / SESSION_TIMEOUT_DIVISOR).max(Duration::from_millis(1))
    }

    /// Returns the quotas that apply to the connection with this client id, if any.
    fn quotas_of(&self, client_id: &str) -> Option<Rc<ClientQuotas>> {
        let quotas = self.shard.quotas();
        let mut cached = self.throttle.cached.borrow_mut();
        let is_current = |(id, cached): &&(Rc<str>, Rc<ClientQuotas>)| {
            &**id == client_id && quotas.are_current(cached)
        };
        if let Some((_, cached)) = cached.as_ref().filter(is_current) {
            return cached.has_any().then(|| Rc::clone(cached));
        }
        let handoff = self.handoff.borrow();
        let user = handoff.login.user().map(|user| user.name());
        let client_quotas = Rc::new(quotas.of_client(user, client_id)?);
        *cached = Some((client_id.into(), Rc::clone(&client_quotas)));
        client_quotas.has_any().then_some(client_quotas)
    }
}
