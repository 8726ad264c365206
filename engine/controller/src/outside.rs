//! What the controller needs of its surroundings: time, and other brokers.

use std::time::{Duration, Instant};

use bytes::Bytes;
use millrace_model::{BrokerId, Timestamp};
use millrace_replication::Refusal;
use millrace_replication::cluster::{Acquaintance, FoundingClaim};

/// A clock that only goes forward, and ways to wait.
#[allow(
    async_fn_in_trait,
    reason = "a shard is one thread; no future here is Send"
)]
pub trait Time: Clone + 'static {
    /// Now, in milliseconds since anything that stays the same.
    fn now(&self) -> Timestamp;

    /// Returns when this much time has passed.
    async fn sleep(&self, duration: Duration);

    /// Returns the result of a long computation. On a shard, other tasks run meanwhile.
    async fn compute<R: Send + 'static>(work: impl FnOnce() -> R + Send + 'static) -> R {
        work()
    }
}

/// What carries bytes to other brokers' controllers.
#[allow(
    async_fn_in_trait,
    reason = "a shard is one thread; no future here is Send"
)]
pub trait PeerTransport: 'static {
    /// Sends a message of the quorum, for [`super::ControllerClient::deliver`] there. It may be
    /// lost, come late or twice.
    fn send(&self, to: BrokerId, message: Bytes);

    /// From now on this broker claims to be of this founding, in front of all that it sends to the quorum. Messages
    /// that wait already may go under it, too.
    fn claim(&self, claim: FoundingClaim) {
        let _ = claim;
    }

    /// Asks another controller, by [`super::ControllerClient::serve`] there.
    ///
    /// # Errors
    /// The broker was not reached, or did not answer. Whether it did something is unknown.
    async fn call(&self, to: BrokerId, request: Bytes) -> Result<Bytes, Refusal>;

    /// Whether the network says that nobody is where the broker is reached: its process has
    /// ended. `false` where nothing is known, after a second at most.
    async fn is_gone(&self, broker: BrokerId) -> bool {
        let _ = broker;
        false
    }

    /// Another broker has said where these are. Who finds them otherwise need not care.
    fn meet(&self, brokers: &[Acquaintance]) {
        let _ = brokers;
    }
}

/// The time of a shard: the system's monotonic clock and the executor's timers.
#[derive(Clone, Copy, Debug)]
pub struct ShardTime {
    begun: Instant,
}

impl ShardTime {
    /// Counts from now on.
    #[must_use]
    pub fn new() -> Self {
        Self {
            begun: millrace_runtime::now(),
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
            i64::try_from(millrace_runtime::elapsed(self.begun).as_millis()).unwrap_or(i64::MAX),
        )
    }

    async fn sleep(&self, duration: Duration) {
        millrace_runtime::sleep(duration).await;
    }

    async fn compute<R: Send + 'static>(work: impl FnOnce() -> R + Send + 'static) -> R {
        millrace_runtime::blocking(work).await
    }
}

/// Nobody else: what a broker that is alone runs with.
#[derive(Clone, Copy, Debug)]
pub struct NoPeers;

impl PeerTransport for NoPeers {
    fn send(&self, _: BrokerId, _: Bytes) {}

    async fn call(&self, to: BrokerId, _: Bytes) -> Result<Bytes, Refusal> {
        Err(Refusal::new(
            millrace_model::ErrorCode::NotController,
            format!("this broker is alone, and does not know broker {to}"),
        ))
    }
}
