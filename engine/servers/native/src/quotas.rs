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
    way: Direction,
    /// Whether the client is a broker of the cluster, which is exempt from quotas.
    is_brokers: bool,
    known: RefCell<Option<ClientQuotas>>,
}

impl QuotaMeter {
    pub(super) fn of(
        shard: &Rc<Shard>,
        connection: &NativeConnection,
        caller: &Caller<'_>,
        way: Direction,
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
            way,
            is_brokers: caller.broker().is_some(),
            known: RefCell::default(),
        }
    }

    /// Waits until the client is within its quota or the connection has ended.
    pub(super) async fn wait_for_quota(&self) {
        while let Some(meter) = self.meter() {
            let owed = meter.owed();
            if owed.is_zero() || self.connection.close_reason().is_some() {
                return;
            }
            let started_at = millrace_runtime::now();
            let changed = async {
                self.shard.quotas().changed().await;
            };
            let closed = async {
                self.connection.closed().await;
            };
            let over = async {
                sleep(owed).await;
            };
            or(over, or(changed, closed)).await;
            let muted = millrace_runtime::elapsed(started_at).as_millis();
            let muted = u64::try_from(muted).unwrap_or(u64::MAX);
            self.shard.metrics().add(Counter::NativeMutedMillis, muted);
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
        if !quotas.exist() || self.is_brokers {
            return None;
        }
        let mut known = self.known.borrow_mut();
        if !known
            .as_ref()
            .is_some_and(|known| quotas.are_current(known))
        {
            let client_id = self.client_id.as_deref().unwrap_or_default();
            *known = quotas.of_client(self.user.as_deref(), client_id);
        }
        let known = known.as_ref()?;
        match self.way {
            Direction::In => known.produced.clone(),
            Direction::Out => known.consumed.as_ref().map(|(meter, _)| Rc::clone(meter)),
        }
    }
}
