//! Quotas for native clients. A client over its quota is paused, never rejected: the broker stops
//! reading its produce streams and writing its consume streams, and QUIC flow control applies
//! backpressure.

use std::cell::RefCell;
use std::rc::Rc;

use futures_lite::future::or;
use millrace_net::transport::Connection;
use millrace_operations::operations::{Caller, CallerIdentity};
use millrace_runtime::sleep;
use millrace_shard::metrics::Counter;
use millrace_shard::shard::Shard;
use millrace_shard::shard::quotas::{ClientQuotas, Meter};

use super::connections::NativeConnection;

/// The direction of a stream's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    /// Produced bytes.
    In,
    /// Consumed bytes.
    Out,
}

/// Charges a stream's bytes to its client's quotas. Costs a single check if no quotas are
/// configured.
pub(super) struct QuotaMeter {
    shard: Rc<Shard>,
    connection: Connection,
    user: Option<String>,
    client_id: Option<Rc<str>>,
    direction: Direction,
    /// Whether the client is a broker of the cluster, which is exempt from quotas.
    is_broker: bool,
    cached: RefCell<Option<ClientQuotas>>,
}

impl QuotaMeter {
    pub(super) fn of(
        shard: &Rc<Shard>,
        connection: &NativeConnection,
        caller: &Caller<'_>,
        direction: Direction,
    ) -> Self {
        let user = match caller.identity {
            CallerIdentity::User(user) => Some(user.name().to_owned()),
            CallerIdentity::Anonymous | CallerIdentity::Broker(_) => None,
        };
        Self {
            shard: Rc::clone(shard),
            connection: connection.connection().clone(),
            user,
            client_id: connection.client_id(),
            direction,
            is_broker: caller.broker().is_some(),
            cached: RefCell::default(),
        }
    }

    /// Waits until the client is within its quota or the connection has ended.
    pub(super) async fn wait_for_quota(&self) {
        while let Some(meter) = self.meter() {
            let throttle_time = meter.throttle_time();
            if throttle_time.is_zero() || self.connection.close_reason().is_some() {
                return;
            }
            let started_at = millrace_runtime::now();
            let changed = async {
                self.shard.quotas().changed().await;
            };
            let closed = async {
                self.connection.closed().await;
            };
            let timer = async {
                sleep(throttle_time).await;
            };
            or(timer, or(changed, closed)).await;
            let muted_ms = millrace_runtime::elapsed(started_at).as_millis();
            let muted_ms = u64::try_from(muted_ms).unwrap_or(u64::MAX);
            self.shard
                .metrics()
                .add(Counter::NativeMutedMillis, muted_ms);
        }
    }

    /// Charges `len` bytes.
    #[allow(clippy::cast_precision_loss, reason = "frames are shorter than 2^52")]
    pub(super) fn spend(&self, len: usize) {
        if let Some(meter) = self.meter() {
            meter.spend(len as f64);
        }
    }

    /// Returns the stream's meter, if a quota applies.
    fn meter(&self) -> Option<Rc<Meter>> {
        let quotas = self.shard.quotas();
        if !quotas.is_configured() || self.is_broker {
            return None;
        }
        let mut cached = self.cached.borrow_mut();
        if !cached
            .as_ref()
            .is_some_and(|cached| quotas.are_current(cached))
        {
            let client_id = self.client_id.as_deref().unwrap_or_default();
            *cached = quotas.of_client(self.user.as_deref(), client_id);
        }
        let cached = cached.as_ref()?;
        match self.direction {
            Direction::In => cached.produced.clone(),
            Direction::Out => cached.consumed.as_ref().map(|(meter, _)| Rc::clone(meter)),
        }
    }
}
