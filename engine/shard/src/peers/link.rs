//! One outgoing connection to one shard of a broker.

use std::cell::{Cell, RefCell};
use std::ops::Deref;
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use futures_lite::future::or;
use millrace_macros::boxed;
use millrace_model::{BrokerId, ShardId};
use millrace_net::tls::PeerFault;
use millrace_net::transport::Connection;
use millrace_runtime::sleep;
use quinn::{ConnectionError, VarInt};

use super::{PeerError, Peers};
use crate::notice::Notify;

/// Backoff after the first failed attempt. It doubles with each consecutive failure.
const INITIAL_BACKOFF: Duration = Duration::from_millis(50);

/// Maximum backoff. A returning broker is reached within this time, and retries to an absent one
/// stay cheap.
const MAX_BACKOFF: Duration = Duration::from_millis(500);

/// Maximum backoff after an error that an operator has to fix.
const MAX_OPERATOR_BACKOFF: Duration = Duration::from_secs(5);

/// A connection that breaks within this time counts as a failed attempt: with TLS 1.3, the client
/// learns that its certificate is rejected only after its handshake has completed.
const MIN_CONNECTION_AGE: Duration = Duration::from_secs(1);

/// Interval between idle checks. A connection is closed if it was unused between two checks.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// A connection to a peer. It is not closed as idle while a handle exists.
#[derive(Clone, Debug)]
pub struct PeerConnection {
    connection: Connection,
    _user: Rc<()>,
}

impl Deref for PeerConnection {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.connection
    }
}

/// Maintains the connection to one shard of a broker, with one attempt at a time and backoff after
/// failures.
pub(super) struct Link {
    broker: BrokerId,
    shard: ShardId,
    state: RefCell<State>,
    /// Whether a task is connecting.
    is_connecting: Cell<bool>,
    /// Fires when that task has connected or given up.
    connect_finished: Notify,
    /// Number of completed attempts.
    attempts: Cell<u64>,
}

#[derive(Default)]
struct State {
    live: Option<LiveConnection>,
    /// Number of consecutive failed attempts.
    failures: u32,
    not_before: Option<Instant>,
    /// The error of the last attempt, if it failed.
    error: Option<PeerError>,
}

struct LiveConnection {
    connection: Connection,
    since: Instant,
    /// Cloned into each handle to count the connection's users.
    users: Rc<()>,
}

/// A guard that marks the attempt as finished, even if the connecting task is cancelled.
struct ConnectGuard<'a>(&'a Link);

impl Drop for ConnectGuard<'_> {
    fn drop(&mut self) {
        self.0.is_connecting.set(false);
        self.0.connect_finished.notify();
    }
}

impl Link {
    pub(super) fn new(broker: BrokerId, shard: ShardId) -> Self {
        Self {
            broker,
            shard,
            state: RefCell::default(),
            is_connecting: Cell::new(false),
            connect_finished: Notify::default(),
            attempts: Cell::new(0),
        }
    }

    /// Returns the connection; see [`Peers::connection`].
    pub(super) async fn connection(
        self: &Rc<Self>,
        peers: &Peers,
    ) -> Result<PeerConnection, PeerError> {
        loop {
            if let Some(live) = self.live() {
                return Ok(live);
            }
            if !self.is_connecting.get() {
                return self.establish(peers).await;
            }
            let attempts = self.attempts.get();
            self.connect_finished.notified().await;
            // If no attempt has completed, the connecting task was cancelled and a waiter takes
            // over.
            let error = self.state.borrow().error.clone();
            if self.attempts.get() != attempts
                && let Some(error) = error
            {
                return Err(error);
            }
        }
    }

    /// See [`Peers::connects_within`].
    pub(super) async fn connects_within(self: &Rc<Self>, peers: &Peers, wait: Duration) -> bool {
        if self.live().is_some() {
            return true;
        }
        let created = self.connect_finished.notified();
        if !self.is_connecting.get() {
            let (link, owned) = (Rc::clone(self), peers.clone());
            peers.spawn(async move { drop(link.connection(&owned).await) });
        }
        if !wait.is_zero() {
            or(created, sleep(wait)).await;
        }
        self.live().is_some()
    }

    /// Returns whether the last attempt failed.
    pub(super) fn has_failed(&self) -> bool {
        self.state.borrow().error.is_some()
    }

    /// Closes the connection, if there is one.
    pub(super) fn close(&self, reason: &str) {
        if let Some(live) = &self.state.borrow().live {
            live.connection
                .close(VarInt::from_u32(0), reason.as_bytes());
        }
    }

    /// Returns the connection if it is open. A broken connection is recorded as lost and dropped.
    fn live(&self) -> Option<PeerConnection> {
        let mut state = self.state.borrow_mut();
        let live = state.live.as_ref()?;
        let Some(reason) = live.connection.close_reason() else {
            return Some(live.handle());
        };
        let live = state.live.take().expect("the entry was just checked");
        self.record_disconnect(&mut state, &live, &reason);
        None
    }

    #[boxed]
    async fn establish(self: &Rc<Self>, peers: &Peers) -> Result<PeerConnection, PeerError> {
        self.is_connecting.set(true);
        let _guard = ConnectGuard(self);
        self.wait_for_backoff().await;
        let nth = self.state.borrow().failures;
        let outcome = peers.attempt(self.broker, self.shard, nth).await;
        self.attempts.set(self.attempts.get() + 1);
        let mut state = self.state.borrow_mut();
        match outcome {
            Ok((connection, address)) => {
                millrace_log::debug!(broker = %self.broker, shard = %self.shard, %address, "connected to a peer");
                let live = LiveConnection {
                    connection,
                    since: millrace_runtime::now(),
                    users: Rc::new(()),
                };
                let handle = live.handle();
                let users = Rc::downgrade(&live.users);
                peers.spawn(close_when_idle(live.connection.clone(), users));
                state.live = Some(live);
                // The failure count is reset only if the connection lasts for a while.
                state.error = None;
                Ok(handle)
            }
            Err(error) => {
                self.record_failure(&mut state, error.clone());
                Err(error)
            }
        }
    }

    /// Waits for the backoff from earlier failures.
    async fn wait_for_backoff(&self) {
        let not_before = self.state.borrow_mut().not_before.take();
        let remaining = not_before.map(|at| at.saturating_duration_since(millrace_runtime::now()));
        if let Some(remaining) = remaining.filter(|remaining| !remaining.is_zero()) {
            sleep(remaining).await;
        }
    }

    /// Records the end of a connection.
    fn record_disconnect(
        &self,
        state: &mut State,
        live: &LiveConnection,
        reason: &ConnectionError,
    ) {
        let address = live.connection.remote_address();
        millrace_log::debug!(broker = %self.broker, shard = %self.shard, %address, %reason, "lost the connection to a peer");
        let fault = PeerFault::from_error(reason);
        let was_short = millrace_runtime::elapsed(live.since) < MIN_CONNECTION_AGE;
        if fault.is_none() && (!was_short || *reason == ConnectionError::LocallyClosed) {
            state.failures = 0;
            return;
        }
        let broker = self.broker;
        let error = match fault {
            Some(fault) => PeerError::Certificate {
                broker,
                address,
                fault,
            },
            None => PeerError::Unreachable {
                broker,
                address,
                reason: reason.to_string(),
            },
        };
        self.record_failure(state, error);
    }

    fn record_failure(&self, state: &mut State, error: PeerError) {
        // Log prominently only for the link to shard 0, and only the first of consecutive failures
        // or the first that needs an operator.
        let was_urgent = state.error.as_ref().is_some_and(PeerError::needs_operator);
        let is_repeated = state.failures > 0 && (was_urgent || !error.needs_operator());
        let is_reported = is_repeated || self.shard != ShardId(0);
        match (is_reported, error.needs_operator()) {
            (false, true) => millrace_log::warn!(%error, "a peer was not reached"),
            (false, false) => millrace_log::info!(%error, "a peer was not reached"),
            (true, _) => {
                millrace_log::debug!(%error, shard = %self.shard, "a peer was not reached")
            }
        }
        state.failures = state.failures.saturating_add(1);
        let pause = backoff_after(state.failures, error.needs_operator());
        state.not_before = Some(millrace_runtime::now() + pause);
        state.error = Some(error);
    }
}

impl LiveConnection {
    fn handle(&self) -> PeerConnection {
        PeerConnection {
            connection: self.connection.clone(),
            _user: Rc::clone(&self.users),
        }
    }
}

/// Returns the backoff after `failures` consecutive failures. Jitter reduces it by up to half, so
/// that brokers do not all reconnect at once.
fn backoff_after(failures: u32, needs_operator: bool) -> Duration {
    let max_backoff = match needs_operator {
        true => MAX_OPERATOR_BACKOFF,
        false => MAX_BACKOFF,
    };
    let doublings = failures.saturating_sub(1).min(16);
    let pause = INITIAL_BACKOFF
        .saturating_mul(1 << doublings)
        .min(max_backoff);
    let jitter = f64::from(millrace_runtime::random() as u32) / f64::from(u32::MAX);
    pause.mul_f64(1.0 - jitter / 2.0)
}

/// Closes the connection once it has no handles and no traffic.
async fn close_when_idle(connection: Connection, users: Weak<()>) {
    let mut before = None;
    loop {
        let ended = async {
            connection.closed().await;
            true
        };
        let waited = async {
            sleep(IDLE_CHECK_INTERVAL).await;
            false
        };
        if or(ended, waited).await {
            return;
        }
        let stats = connection.stats();
        let frame_counts = (stats.frame_tx.stream, stats.frame_rx.stream);
        // The link itself holds one reference.
        let is_in_use = users.strong_count() > 1;
        if !is_in_use && before == Some(frame_counts) {
            connection.close(VarInt::from_u32(0), b"the connection is unused");
            return;
        }
        before = Some(frame_counts);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_grows_to_its_maximum() {
        for (failures, max_backoff) in [(1, 50), (2, 100), (3, 200), (9, 500), (u32::MAX, 500)] {
            let max_backoff = Duration::from_millis(max_backoff);
            let pause = backoff_after(failures, false);
            assert!(
                pause >= max_backoff / 2 && pause <= max_backoff,
                "{failures}: {pause:?}"
            );
        }
        assert!(backoff_after(20, true) > MAX_BACKOFF);
    }
}
