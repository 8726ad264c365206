//! The controller's interfaces to its environment: time and other brokers.

use std::time::{Duration, Instant};

use bytes::Bytes;
use millrace_model::{BrokerId, Timestamp};
use millrace_replication::Rejection;
use millrace_replication::cluster::{FoundingClaim, PeerAddress};

/// A monotonic clock with timers.
#[allow(
    async_fn_in_trait,
    reason = "a shard is one thread; no future here is Send"
)]
pub trait Time: Clone + 'static {
    /// Returns the current time in milliseconds since an arbitrary fixed point.
    fn now(&self) -> Timestamp;

    /// Waits for `duration`.
    async fn sleep(&self, duration: Duration);

    /// Returns the result of a long computation. On a shard, other tasks run meanwhile.
    async fn compute<R: Send + 'static>(work: impl FnOnce() -> R + Send + 'static) -> R {
        work()
    }
}

/// The transport to the controllers of other brokers.
#[allow(
    async_fn_in_trait,
    reason = "a shard is one thread; no future here is Send"
)]
pub trait PeerTransport: 'static {
    /// Sends a quorum message to the peer's [`super::ControllerClient::deliver`]. The message may
    /// be lost, delayed or duplicated.
    fn send(&self, to: BrokerId, message: Bytes);

    /// Sets the founding claim that precedes this broker's quorum messages. It may also apply to
    /// messages that are already queued.
    fn set_founding_claim(&self, claim: FoundingClaim) {
        let _ = claim;
    }

    /// Sends a request to the peer's [`super::ControllerClient::serve`].
    ///
    /// # Errors
    /// The broker was unreachable or did not respond. The request may still have taken effect.
    async fn call(&self, to: BrokerId, request: Bytes) -> Result<Bytes, Rejection>;

    /// Returns whether the broker's host reports its port as closed, which means that the process
    /// has exited. Returns `false` after about a second if that is unknown.
    async fn is_gone(&self, broker: BrokerId) -> bool {
        let _ = broker;
        false
    }

    /// Supplies broker addresses learned from a peer. A transport that resolves addresses by other
    /// means can ignore them.
    fn add_addresses(&self, brokers: &[PeerAddress]) {
        let _ = brokers;
    }
}

/// The time of a shard: the system's monotonic clock and the executor's timers.
#[derive(Clone, Copy, Debug)]
pub struct ShardTime {
    started_at: Instant,
}

impl ShardTime {
    /// Creates a clock that starts at zero.
    #[must_use]
    pub fn new() -> Self {
        Self {
            started_at: millrace_runtime::now(),
        }
    }
}

impl Default for ShardTime {
    fn default() -> Self {
        Self::new()
    }
}

impl Time for ShardTime {
    fn now(&self) -> Timestamp {
        Timestamp(
            i64::try_from(millrace_runtime::elapsed(self.started_at).as_millis())
                .unwrap_or(i64::MAX),
        )
    }

    async fn sleep(&self, duration: Duration) {
        millrace_runtime::sleep(duration).await;
    }

    async fn compute<R: Send + 'static>(work: impl FnOnce() -> R + Send + 'static) -> R {
        millrace_runtime::blocking(work).await
    }
}

/// The transport of a standalone broker, which reaches no peers.
#[derive(Clone, Copy, Debug)]
pub struct NoPeers;

impl PeerTransport for NoPeers {
    fn send(&self, _: BrokerId, _: Bytes) {}

    async fn call(&self, to: BrokerId, _: Bytes) -> Result<Bytes, Rejection> {
        Err(Rejection::new(
            millrace_model::ErrorCode::NotController,
            format!("this broker is standalone and does not know broker {to}"),
        ))
    }
}
