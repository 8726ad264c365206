//! The transport between the controllers of two brokers, from shard 0 to shard 0. Quorum messages,
//! which may be lost, share a long-lived stream. Each request and its response use a stream of
//! their own.

use millrace_runtime::collections::HashMap;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::or;
use millrace_controller::PeerTransport;
use millrace_model::{BrokerId, ErrorCode, ShardId};
use millrace_net::transport::SendStream;
use millrace_replication::Rejection;
use millrace_replication::cluster::{FoundingClaim, PeerAddress};
use millrace_runtime::sleep;
use millrace_wire::{QuorumOpen, Request, Response, StreamKind, encode, reset_error};

use super::liveness::Liveness;
use super::peer_queue::PeerQueue;
use super::requests::unexpected_response;
use super::{PeerConnection, Peers};

/// The shard on which every broker runs its controller.
const CONTROLLERS_SHARD: ShardId = ShardId(0);

/// Request timeout. A change reaches a majority's disks in a few milliseconds, and a dead peer is
/// detected in about a second, so a later response would be useless.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// Idle time after which a stream is closed. The next message reopens it.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Backoff after a peer rejects the stream.
const REJECTION_BACKOFF: Duration = Duration::from_secs(1);

/// The transport from shard 0 to the controllers of the other brokers.
pub struct ControllerPeers {
    peers: Peers,
    queues: RefCell<HashMap<BrokerId, Rc<PeerQueue>>>,
    /// The founding claim sent on each stream. A stream that was opened with another claim is
    /// closed.
    claim: Rc<Cell<FoundingClaim>>,
    liveness: Liveness,
}

impl ControllerPeers {
    /// Creates the transport. `set_suspected` is called when a broker is suspected to have exited,
    /// and again when the suspicion is cleared.
    #[must_use]
    pub fn new(peers: Peers, set_suspected: impl Fn(BrokerId, bool) + 'static) -> Self {
        Self {
            peers,
            queues: RefCell::default(),
            claim: Rc::default(),
            liveness: Liveness::new(set_suspected),
        }
    }
}

impl PeerTransport for ControllerPeers {
    /// Sends a quorum message. It may be lost, and is dropped if the peer is down; the quorum
    /// retransmits.
    fn send(&self, to: BrokerId, message: Bytes) {
        let peer_queue = {
            let mut queues = self.queues.borrow_mut();
            Rc::clone(queues.entry(to).or_default())
        };
        peer_queue.push(message);
        if !peer_queue.is_served.replace(true) {
            let (peers, claim) = (self.peers.clone(), Rc::clone(&self.claim));
            self.peers.spawn(async move {
                let _served = ServeGuard(&peer_queue);
                serve(&peers, to, &claim, &peer_queue).await;
            });
        }
    }

    fn set_founding_claim(&self, claim: FoundingClaim) {
        self.claim.set(claim);
    }

    async fn call(&self, to: BrokerId, request: Bytes) -> Result<Bytes, Rejection> {
        let timeout = async {
            sleep(CALL_TIMEOUT).await;
            let message = format!("broker {to} did not answer in time");
            Err(Rejection::new(ErrorCode::RequestTimedOut, message))
        };
        or(self.send_request(to, request), timeout).await
    }

    async fn is_gone(&self, broker: BrokerId) -> bool {
        self.liveness.has_exited(&self.peers, broker).await
    }

    fn add_addresses(&self, brokers: &[PeerAddress]) {
        self.peers.add_addresses(brokers);
    }
}

impl ControllerPeers {
    async fn send_request(&self, to: BrokerId, request: Bytes) -> Result<Bytes, Rejection> {
        let request = Request::Peer(request.into());
        match self.peers.call(to, CONTROLLERS_SHARD, &request).await? {
            Response::Peer(response) => Ok(response.into()),
            other => Err(unexpected_response(to, &format!("it answered {other:?}"))),
        }
    }
}

/// A guard that marks the queue as unserved when its task ends or is cancelled.
struct ServeGuard<'a>(&'a PeerQueue);

impl Drop for ServeGuard<'_> {
    fn drop(&mut self) {
        self.0.is_served.set(false);
    }
}

/// Sends queued messages to a broker until it is unreachable or the stream is idle.
async fn serve(peers: &Peers, to: BrokerId, claim: &Cell<FoundingClaim>, peer_queue: &PeerQueue) {
    loop {
        let Ok(connection) = peers.connection(to, CONTROLLERS_SHARD).await else {
            peer_queue.clear();
            return;
        };
        let Ok((mut send, _recv)) = connection.open_bi().await else {
            continue;
        };
        match send_messages(peers, &mut send, claim, peer_queue).await {
            StreamEnd::Idle => {
                finish(connection, send).await;
                return;
            }
            // The next iteration reconnects or gives up.
            StreamEnd::Lost => {}
            StreamEnd::ClaimChanged => drop(send.finish()),
            StreamEnd::Rejected(code) => {
                match code {
                    // The peer is shutting down and sends this code to all brokers.
                    ErrorCode::NotLeaderOrFollower => {
                        millrace_log::debug!(broker = %to, "a peer stopped accepting quorum messages");
                    }
                    _ => {
                        millrace_log::warn!(broker = %to, ?code, "a peer refused quorum messages");
                    }
                }
                sleep(REJECTION_BACKOFF).await;
                peer_queue.clear();
                return;
            }
        }
    }
}

/// The reason why a stream ended.
enum StreamEnd {
    /// The idle timeout expired.
    Idle,
    /// The connection broke.
    Lost,
    /// This broker's founding claim has changed.
    ClaimChanged,
    /// The peer rejected the stream.
    Rejected(ErrorCode),
}

async fn send_messages(
    peers: &Peers,
    send: &mut SendStream,
    claim: &Cell<FoundingClaim>,
    peer_queue: &PeerQueue,
) -> StreamEnd {
    let claimed = claim.get();
    let open = QuorumOpen {
        cluster: peers.cluster(),
        broker: peers.own_id(),
        founding: Some(claimed.to_bytes()),
    };
    let open = encode(StreamKind::Quorum, &open).expect("the message is only a few bytes long");
    if let Err(error) = send.write_chunk(open).await {
        return stream_end(error);
    }
    loop {
        let pushed = peer_queue.pushed.notified();
        loop {
            if claim.get() != claimed {
                return StreamEnd::ClaimChanged;
            }
            let Some(batch) = peer_queue.take() else {
                break;
            };
            if let Err(error) = send.write_chunk(batch).await {
                return stream_end(error);
            }
        }
        let pushed = async {
            pushed.await;
            None
        };
        let idle = async {
            sleep(STREAM_IDLE_TIMEOUT).await;
            Some(StreamEnd::Idle)
        };
        let stopped = send.stopped();
        let stopped = async {
            Some(match stopped.await {
                Ok(Some(code)) => StreamEnd::Rejected(reset_error(code.into_inner())),
                _ => StreamEnd::Lost,
            })
        };
        if let Some(end) = or(pushed, or(stopped, idle)).await {
            return end;
        }
    }
}

fn stream_end(error: quinn::WriteError) -> StreamEnd {
    match error {
        quinn::WriteError::Stopped(code) => StreamEnd::Rejected(reset_error(code.into_inner())),
        _ => StreamEnd::Lost,
    }
}

/// Closes a stream gracefully. After that, the connection may be closed as idle.
async fn finish(_connection: PeerConnection, mut send: SendStream) {
    let _ = send.finish();
    let _ = or(
        async { drop(send.stopped().await) },
        sleep(REJECTION_BACKOFF),
    )
    .await;
}
