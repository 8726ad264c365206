//! One attempt to connect to a shard of a broker.
//!
//! A host name may have several addresses, of which the broker listens on only some. They are tried
//! side by side, as in RFC 8305. The lookup of the name does not count towards the timeout.

use std::future::poll_fn;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_lite::future::or;
use millrace_model::{BrokerId, ShardId};
use millrace_net::quic::Endpoint;
use millrace_net::tls::PeerFault;
use millrace_net::transport::Connection;
use millrace_net::{TransportLimits, outgoing_endpoint};
use millrace_runtime::sleep;
use millrace_wire::PeerName;
use quinn::ClientConfig;

use super::addresses::InitialCidGenerator;
use super::{PeerError, Peers};

/// Timeout for one handshake. It covers three retransmissions of a lost datagram, and reaches a
/// broker that starts meanwhile.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_millis(1500);

/// Delay before the next address of a host is tried as well.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(50);

/// Initial round-trip estimate. With the 333 ms of RFC 9002, one lost packet would cost a second.
const INITIAL_RTT: Duration = Duration::from_millis(50);

/// The shard that an attempt is meant to reach.
struct Target {
    name: PeerName,
    #[cfg(feature = "simulated")]
    shard: ShardId,
    cid_generator: InitialCidGenerator,
}

impl Peers {
    /// Makes the `nth` consecutive attempt to reach a shard of a broker. Attempts rotate through
    /// the broker's known endpoints.
    pub(super) async fn attempt(
        &self,
        broker: BrokerId,
        shard: ShardId,
        nth: u32,
    ) -> Result<(Connection, SocketAddr), PeerError> {
        let location = self.0.addresses.borrow().of(broker, nth).cloned();
        let location = location.ok_or(PeerError::Unknown(broker))?;
        // A reported address may be older than the registration, and have fewer shards.
        let registered = || {
            self.0
                .addresses
                .borrow()
                .registered(broker)?
                .cid_generator(shard)
        };
        let generator = location.cid_generator(shard).or_else(registered);
        let target = Target {
            name: PeerName {
                broker,
                cluster: self.cluster(),
            },
            #[cfg(feature = "simulated")]
            shard,
            cid_generator: generator.ok_or(PeerError::NoSuchShard { broker, shard })?,
        };
        let resolved = self.0.resolver.resolve(&location.host, location.port).await;
        let (target, host) = (&target, &location.host);
        let handshake = |(index, address): (u32, SocketAddr)| {
            Box::pin(async move {
                if index > 0 {
                    sleep(NEXT_ADDRESS_DELAY * index).await;
                }
                let timeout = async {
                    sleep(HANDSHAKE_TIMEOUT).await;
                    let host = host.clone();
                    Err(PeerError::TimedOut { broker, host })
                };
                let connection = or(self.handshake(target, address), timeout).await?;
                Ok::<_, PeerError>((connection, address))
            })
        };
        let handshakes = (0..).zip(resolved.addresses).map(handshake).collect();
        first_success(handshakes).await.map_err(|errors| {
            // An address that could not be confirmed may belong to another process by now.
            if let Some(reason) = resolved.failure {
                let host = host.clone();
                return PeerError::Host {
                    broker,
                    host,
                    reason,
                };
            }
            let most_useful = errors.into_iter().max_by_key(PeerError::needs_operator);
            most_useful.expect("a successful lookup returns an address")
        })
    }

    async fn handshake(
        &self,
        target: &Target,
        mut address: SocketAddr,
    ) -> Result<Connection, PeerError> {
        // Responses from an IPv4-mapped address are reported with the plain one.
        address.set_ip(address.ip().to_canonical());
        #[cfg(feature = "simulated")]
        if millrace_runtime::simulated::is_in_simulation() {
            return self
                .simulated_handshake(target.name, target.shard, address)
                .await;
        }
        let broker = target.name.broker;
        let mut transport = TransportLimits::peer().to_quinn_for(address.ip());
        transport.initial_rtt(INITIAL_RTT);
        let mut config = ClientConfig::new(self.0.identity.client());
        config
            .transport_config(Arc::new(transport))
            .initial_dst_cid_provider(Arc::clone(&target.cid_generator));
        let unreachable = |reason: String| PeerError::Unreachable {
            broker,
            address,
            reason,
        };
        let connecting = self
            .endpoint(address)?
            .connect(config, address, &target.name.to_string())
            .map_err(|error| unreachable(error.to_string()))?;
        let connected = connecting.await;
        connected.map_err(|error| match PeerFault::from_error(&error) {
            Some(fault) => PeerError::Certificate {
                broker,
                address,
                fault,
            },
            None => unreachable(error.to_string()),
        })
    }

    /// Connects in the simulated network.
    #[cfg(feature = "simulated")]
    async fn simulated_handshake(
        &self,
        expected: PeerName,
        shard: ShardId,
        address: SocketAddr,
    ) -> Result<Connection, PeerError> {
        /// Idle timeout for a silent peer, as in `TransportLimits::peer`.
        const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
        let local_name = self.0.identity.name().to_string();
        let result =
            millrace_net::transport::call(address, shard, Some(&local_name), IDLE_TIMEOUT).await;
        let unreachable = |reason: String| PeerError::Unreachable {
            broker: expected.broker,
            address,
            reason,
        };
        let connection = result.map_err(|error| unreachable(error.to_string()))?;
        match millrace_net::authenticated_peer(&connection) {
            Some(name) if name == expected => Ok(connection),
            other => Err(unreachable(format!("{other:?} answers"))),
        }
    }

    fn endpoint(&self, address: SocketAddr) -> Result<&Endpoint, PeerError> {
        let (cell, wildcard): (_, SocketAddr) = match address {
            SocketAddr::V4(_) => (&self.0.v4, (Ipv4Addr::UNSPECIFIED, 0).into()),
            SocketAddr::V6(_) => (&self.0.v6, (Ipv6Addr::UNSPECIFIED, 0).into()),
        };
        if let Some(endpoint) = cell.get() {
            return Ok(endpoint);
        }
        let endpoint = outgoing_endpoint(wildcard, self.0.spin);
        let endpoint = endpoint.map_err(|error| PeerError::Socket(error.to_string()))?;
        Ok(cell.get_or_init(|| endpoint))
    }
}

/// Returns the first success and cancels the other futures, or returns all errors in the order in
/// which they occurred.
async fn first_success<T, E>(
    mut running: Vec<Pin<Box<impl Future<Output = Result<T, E>>>>>,
) -> Result<T, Vec<E>> {
    let mut errors = Vec::new();
    poll_fn(|cx| {
        let mut at = 0;
        while let Some(future) = running.get_mut(at) {
            match future.as_mut().poll(cx) {
                Poll::Ready(Ok(value)) => return Poll::Ready(Ok(value)),
                Poll::Ready(Err(error)) => {
                    errors.push(error);
                    drop(running.remove(at));
                }
                Poll::Pending => at += 1,
            }
        }
        match running.is_empty() {
            true => Poll::Ready(Err(std::mem::take(&mut errors))),
            false => Poll::Pending,
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_lite::future::{block_on, pending};

    #[test]
    fn one_reachable_address_is_enough() {
        let race = |outcomes: &[Option<Result<u8, u8>>]| {
            let future = |outcome: Option<Result<u8, u8>>| {
                Box::pin(async move {
                    match outcome {
                        Some(outcome) => outcome,
                        None => pending().await,
                    }
                })
            };
            block_on(first_success(
                outcomes.iter().copied().map(future).collect(),
            ))
        };
        assert_eq!(race(&[None, Some(Err(1)), Some(Ok(2))]), Ok(2));
        assert_eq!(race(&[Some(Err(1)), Some(Err(2))]), Err(vec![1, 2]));
        assert_eq!(race(&[]), Err(Vec::new()));
    }
}
