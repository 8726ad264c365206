//! Sends a request about a transaction or share group to another broker, through a third one if the direct link is down.
//!
//! A transaction coordinator has to reach the leader of every partition in the transaction, and the leaders have to reach it. Without
//! a relay, a link that is cut between two healthy brokers would stall their transactions for as long as the fault lasts.
//!
//! **Invariant:** a request is sent on one route only, and a relay holds it for at most [`CONNECT_WAIT`]. So a request whose outcome is
//! unknown arrives hardly later than a direct one, which the coordinator relies on before it sends a marker again.

use std::time::Duration;

use futures_lite::future::or;
use millrace_macros::boxed;
use millrace_model::{BrokerId, ErrorCode, ShardId};
use millrace_replication::Rejection;
use millrace_replication::cluster::{BrokerState, DiskFault};
use millrace_runtime::sleep;
use millrace_wire::{Relayed, Request, Response, TransactionRequest, TransactionResponse};

use super::Shard;
use crate::peers::{Peers, unexpected_response};

/// How long a request waits for a connection before it takes another route.
const CONNECT_WAIT: Duration = Duration::from_millis(250);

/// How often a pending request checks the state of its target broker.
const CHECK_INTERVAL: Duration = Duration::from_millis(300);

/// Maximum brokers tried as the relay for one request.
const MAX_RELAYS: usize = 2;

/// The routes to other brokers, direct or through a third one.
#[derive(Clone, Copy)]
pub struct Relays<'a> {
    pub(super) shard: &'a Shard,
}

impl<'a> Relays<'a> {
    /// Sends a request to a shard of another broker. The caller must apply a timeout.
    ///
    /// # Errors
    /// The same as [`Peers::call`]; also `REQUEST_TIMED_OUT` if the broker is fenced or its disk
    /// hangs in the meantime.
    #[boxed]
    pub async fn send_transaction_request(
        self,
        broker: BrokerId,
        shard: ShardId,
        request: TransactionRequest,
    ) -> Result<TransactionResponse, Rejection> {
        or(
            self.call_on_any_route(broker, shard, request),
            self.fail_when_unavailable(broker),
        )
        .await
    }

    /// Fails once the broker is fenced or its disk hangs. Such a broker may not know that its
    /// partitions have moved, and would keep the request waiting for a write that never commits.
    async fn fail_when_unavailable(
        self,
        broker: BrokerId,
    ) -> Result<TransactionResponse, Rejection> {
        loop {
            sleep(CHECK_INTERVAL).await;
            let cluster = self.shard.metadata.cluster();
            let state = cluster.broker(broker).map(|it| it.state);
            if state == Some(BrokerState::Fenced)
                || cluster.disk_fault(broker) == Some(DiskFault::Hung)
            {
                let message = format!("broker {broker} is fenced, or its disk hangs");
                return Err(Rejection::new(ErrorCode::RequestTimedOut, message));
            }
        }
    }

    async fn call_on_any_route(
        self,
        broker: BrokerId,
        shard: ShardId,
        request: TransactionRequest,
    ) -> Result<TransactionResponse, Rejection> {
        let peers = self.other_brokers()?;
        if !is_connected(peers, broker, shard).await {
            for (relay, relay_shard) in self.candidates(broker) {
                if !is_connected(peers, relay, relay_shard).await {
                    continue;
                }
                let relayed = Request::Relay(Box::new(Relayed {
                    broker,
                    shard,
                    request: request.clone(),
                }));
                match peers.call(relay, relay_shard, &relayed).await {
                    // An earlier version does not relay.
                    Err(rejection) if rejection.code == ErrorCode::InvalidRequest => {}
                    response => return transaction_response(relay, response?),
                }
            }
        }
        let request = Request::Transaction(Box::new(request));
        transaction_response(broker, peers.call(broker, shard, &request).await?)
    }

    /// Forwards another broker's request.
    ///
    /// # Errors
    /// The same as [`Peers::call`].
    #[boxed]
    pub async fn relay(self, relayed: Relayed) -> Result<Response, Rejection> {
        let peers = self.connect_to(relayed.broker, relayed.shard).await?;
        let request = Request::Transaction(Box::new(relayed.request));
        peers.call(relayed.broker, relayed.shard, &request).await
    }

    /// Returns a reachable third broker if the direct link to `broker` is down.
    #[boxed]
    pub async fn relay_for(self, broker: BrokerId, shard: ShardId) -> Option<(BrokerId, ShardId)> {
        let peers = self.shard.peers()?;
        if is_connected(peers, broker, shard).await {
            return None;
        }
        for (relay, relay_shard) in self.candidates(broker) {
            if is_connected(peers, relay, relay_shard).await {
                return Some((relay, relay_shard));
            }
        }
        None
    }

    /// Connects to the target of a relayed request.
    ///
    /// # Errors
    /// `BROKER_NOT_AVAILABLE` if that takes longer than a relay may hold a request.
    #[boxed]
    pub async fn connect_to(self, broker: BrokerId, shard: ShardId) -> Result<&Peers, Rejection> {
        let peers = self.other_brokers()?;
        if !peers.connects_within(broker, shard, CONNECT_WAIT).await {
            let message = format!(
                "broker {} cannot reach broker {broker}",
                self.shard.broker()
            );
            return Err(Rejection::new(ErrorCode::BrokerNotAvailable, message));
        }
        Ok(peers)
    }

    /// Returns the connections to the other brokers.
    ///
    /// # Errors
    /// `BROKER_NOT_AVAILABLE` on a standalone broker.
    pub fn other_brokers(self) -> Result<&'a Peers, Rejection> {
        let no_peers =
            || Rejection::new(ErrorCode::BrokerNotAvailable, "there are no other brokers");
        self.shard.peers().ok_or_else(no_peers)
    }

    /// Returns the relay candidates. This broker's shards are spread over those of each relay.
    fn candidates(self, to: BrokerId) -> Vec<(BrokerId, ShardId)> {
        let cluster = self.shard.metadata.cluster();
        let third = cluster.brokers();
        let third = third.filter(|it| it.id != to && it.id != self.shard.broker());
        let active = third.filter(|it| cluster.is_active(it.id));
        let shards = active.map(|it| (it.id, ShardId(self.shard.id().0 % it.shards.max(1))));
        shards.take(MAX_RELAYS).collect()
    }
}

/// Returns whether the link is up. A link whose last attempt failed is retried in the background,
/// without waiting.
async fn is_connected(peers: &Peers, broker: BrokerId, shard: ShardId) -> bool {
    let wait = match peers.has_failed(broker, shard) {
        true => Duration::ZERO,
        false => CONNECT_WAIT,
    };
    peers.connects_within(broker, shard, wait).await
}

fn transaction_response(
    from: BrokerId,
    response: Response,
) -> Result<TransactionResponse, Rejection> {
    match response {
        Response::Transaction(response) => Ok(*response),
        other => Err(unexpected_response(from, &format!("it answered {other:?}"))),
    }
}
