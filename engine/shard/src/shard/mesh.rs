//! Communication between shards: one bounded inbox per shard, typed messages and one-shot replies.
//!
//! The inboxes carry control requests for partitions, metadata broadcasts, and queries for metrics
//! and health. Produce, Fetch and forwarded streams travel in rounds instead (`exchange.rs`).
//! Only a metadata change can overtake a Kafka batch that was queued before it. The work of a round
//! can also overtake a metadata change, and is then rejected with a retriable error.
//!
//! # Why full inboxes cannot deadlock two shards
//! - Each inbox is drained by one task that never awaits the mesh: it handles a message at once or
//!   spawns a task for it, and takes the next. So an inbox always drains.
//! - A sender that finds an inbox full waits for a slot in its session's task. Its shard keeps
//!   running, including its own inbox.
//! - Each reply has its own channel with room for it, so replying never waits.
//! - A request that may wait for long (a group join waits for other members) is cancelled when its
//!   sender goes away, so no handler outlives its session.
//! - A message handler never sends into the mesh, except for the controller on shard 0, whose
//!   broadcasts go to handlers that do not. So no two handlers wait for each other.
//!
//! The number of handlers is bounded by the number of sessions on the broker: a QUIC stream has at
//! most one request outstanding, and a Kafka connection one per shard for each request in flight.

use std::rc::Rc;
use std::sync::Arc;

use futures_channel::oneshot;
use futures_lite::future::block_on;
use millrace_controller::Published;
use millrace_model::{BrokerEpoch, ShardId};
use millrace_runtime::across;

use super::Shard;
use crate::metrics::{Counter, ShardMetrics};

/// The capacity of an inbox; further senders wait for a slot. Enough for all streams of a few busy
/// connections, at 100 bytes per message.
const INBOX_SLOTS: usize = 1024;

/// The sending half of a one-shot reply.
pub struct Reply<T>(oneshot::Sender<T>);

impl<T> Reply<T> {
    /// Sends the reply. It is not an error if the receiver is gone.
    pub fn send(self, response: T) {
        let _ = self.0.send(response);
    }
}

/// Creates a one-shot reply channel.
pub fn reply<T>() -> (Reply<T>, oneshot::Receiver<T>) {
    let (reply, response) = oneshot::channel();
    (Reply(reply), response)
}

/// Work for another shard. It runs immediately, in arrival order, and spawns a task for anything
/// that takes longer.
pub type Work = Box<dyn FnOnce(&Rc<Shard>) + Send>;

/// A message between shards.
pub enum Message {
    /// Runs a closure on the receiving shard: see [`Shard::on`].
    Work(Work),
    /// A metadata change. Sent by shard 0 only.
    Image(Arc<Published>, Reply<()>),
    /// A liveness check.
    Ping(Reply<()>),
    /// Hands over leadership where possible, and replies with the broker epoch that is ending. Sent
    /// to shard 0 only.
    PrepareToStop(Reply<Option<BrokerEpoch>>),
    /// Stops accepting new work and finishes what was received.
    Drain(Reply<()>),
    /// All shards have drained: flush and stop.
    Stop,
}

/// The target shard has ended and cannot reply.
#[derive(Debug, thiserror::Error)]
#[error("shard {0} has ended")]
pub struct ShardEnded(pub ShardId);

/// The sending half of every inbox, and the shard's own receiving half.
pub struct MeshEndpoint {
    inboxes: Vec<flume::Sender<Message>>,
    inbox: flume::Receiver<Message>,
}

/// Creates the mesh for `shards` shards. Returns one endpoint per shard, in order.
pub fn mesh(shards: u8) -> Vec<MeshEndpoint> {
    let channels: Vec<_> = (0..shards).map(|_| flume::bounded(INBOX_SLOTS)).collect();
    let inboxes: Vec<_> = channels.iter().map(|(sender, _)| sender.clone()).collect();
    channels
        .into_iter()
        .map(|(_, inbox)| MeshEndpoint {
            inboxes: inboxes.clone(),
            inbox,
        })
        .collect()
}

impl MeshEndpoint {
    /// Returns the shard's mesh handle and its inbox.
    pub(super) fn attach(&self, metrics: ShardMetrics) -> (Mesh, flume::Receiver<Message>) {
        let inboxes = self.inboxes.clone();
        (Mesh { inboxes, metrics }, self.inbox.clone())
    }

    /// Returns the inboxes, for use by the broker's handle outside the shards.
    pub fn inboxes(&self) -> Vec<flume::Sender<Message>> {
        self.inboxes.clone()
    }
}

/// A shard's handle for sending to other shards.
pub struct Mesh {
    inboxes: Vec<flume::Sender<Message>>,
    metrics: ShardMetrics,
}

impl Mesh {
    /// Returns the ids of all shards.
    pub fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        let count = u8::try_from(self.inboxes.len()).expect("a broker has at most 255 shards");
        (0..count).map(ShardId)
    }

    /// Returns the number of messages in a shard's inbox.
    pub fn queued(&self, shard: ShardId) -> u64 {
        self.inboxes[usize::from(shard.0)].len() as u64
    }

    /// Sends a message to a shard and waits for the reply.
    pub async fn round_trip<T>(
        &self,
        to: ShardId,
        message: Message,
        response: oneshot::Receiver<T>,
    ) -> Result<T, ShardEnded> {
        self.send(to, message).await?;
        across(response).await.map_err(|_| ShardEnded(to))
    }

    /// Separate from [`Self::round_trip`], so that it is compiled once rather than for each reply
    /// type.
    async fn send(&self, to: ShardId, message: Message) -> Result<(), ShardEnded> {
        self.metrics.count(Counter::MeshMessages);
        let inbox = &self.inboxes[usize::from(to.0)];
        let sent = across(inbox.send_async(message)).await;
        sent.map_err(|_| ShardEnded(to))
    }
}

/// Sends a message from a non-shard thread and blocks until the reply arrives.
pub fn round_trip_blocking<T>(
    inbox: &flume::Sender<Message>,
    message: impl FnOnce(Reply<T>) -> Message,
) -> Option<T> {
    let (reply, response) = reply();
    inbox.send(message(reply)).ok()?;
    block_on(response).ok()
}
