//! How shards talk: one bounded inbox per shard, typed messages, one-shot answers.
//!
//! Data never takes this way when the client is on the owning shard. What does:
//! control requests for a partition, the opening of forwarded streams
//! (whose frames then flow through bounded channels of their own), broadcasts of metadata,
//! and questions about metrics and health.
//!
//! # Why a full inbox cannot block two shards for ever
//! - An inbox is emptied by one task that never awaits a mesh: it hands each message to a task
//!   of its own (or handles it at once) and takes the next. So an inbox always drains.
//! - A sender that meets a full inbox awaits a slot, as a session's task. Its shard goes on
//!   serving, its own inbox included.
//! - An answer goes into a channel made for that one answer, with room for it, so answering
//!   never waits.
//! - A question that may wait for long (to join a group waits for the other members) says
//!   when its asker has gone, so that no handler outlives the session that it works for.
//! - The handler of a message never sends into the mesh, but for shard 0's controller,
//!   whose broadcasts are answered by handlers that do not. So no two handlers wait for each
//!   other.
//!
//! The number of handlers is bounded by the number of sessions of the broker: a QUIC stream has at
//! most one question on its way, a Kafka connection one to each shard for each of its requests in
//! flight.

use std::rc::Rc;
use std::sync::Arc;

use futures_channel::oneshot;
use futures_lite::future::block_on;
use millrace_controller::Published;
use millrace_model::{BrokerEpoch, ShardId};
use millrace_runtime::across;

use super::Shard;
use crate::metrics::{Counter, ShardMetrics};

/// Messages that wait in an inbox; a sender beyond waits for a slot. Room for every stream
/// of a few busy connections at once, at 100 bytes a message.
const INBOX_SLOTS: usize = 1024;

/// Where an answer goes.
pub(crate) struct Reply<T>(oneshot::Sender<T>);

impl<T> Reply<T> {
    /// Answers. Whoever asked may have gone; that is no error.
    pub(crate) fn send(self, answer: T) {
        let _ = self.0.send(answer);
    }
}

/// Where an answer goes, and where it comes.
pub(crate) fn reply<T>() -> (Reply<T>, oneshot::Receiver<T>) {
    let (reply, answer) = oneshot::channel();
    (Reply(reply), answer)
}

/// Work for another shard. It is begun at once, in the order in which it arrives; what takes
/// longer it spawns there.
pub(crate) type Work = Box<dyn FnOnce(&Rc<Shard>) + Send>;

/// What one shard asks of another.
pub(crate) enum Message {
    /// See [`Shard::on`].
    Work(Work),
    /// The cluster has changed. From shard 0 only.
    Image(Arc<Published>, Reply<()>),
    /// Shows by its answer that the shard is alive.
    Ping(Reply<()>),
    /// Give up what other brokers can lead; answered with the uptime that ends. To shard 0 only.
    PrepareToStop(Reply<Option<BrokerEpoch>>),
    /// Begin nothing new and finish what was received.
    Drain(Reply<()>),
    /// Every shard has drained: flush and end.
    Stop,
}

/// A shard did not answer: it has ended.
#[derive(Debug, thiserror::Error)]
#[error("shard {0} has ended")]
pub(crate) struct ShardEnded(pub(crate) ShardId);

/// The sending half of every inbox, and the shard's own receiving half.
pub(crate) struct MeshEndpoint {
    inboxes: Vec<flume::Sender<Message>>,
    inbox: flume::Receiver<Message>,
}

/// Makes the mesh of `shards` shards: one endpoint each, in order.
pub(crate) fn mesh(shards: u8) -> Vec<MeshEndpoint> {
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
    /// The mesh as its shard uses it, and the shard's inbox.
    pub(super) fn attach(&self, metrics: ShardMetrics) -> (Mesh, flume::Receiver<Message>) {
        let inboxes = self.inboxes.clone();
        (Mesh { inboxes, metrics }, self.inbox.clone())
    }

    /// The inboxes, for who is no shard: the broker's handle.
    pub(crate) fn inboxes(&self) -> Vec<flume::Sender<Message>> {
        self.inboxes.clone()
    }
}

/// A shard's way to the others.
pub(crate) struct Mesh {
    inboxes: Vec<flume::Sender<Message>>,
    metrics: ShardMetrics,
}

impl Mesh {
    /// Every shard.
    pub(crate) fn shards(&self) -> impl Iterator<Item = ShardId> + use<> {
        let count = u8::try_from(self.inboxes.len()).expect("a broker has at most 255 shards");
        (0..count).map(ShardId)
    }

    /// Messages that wait in a shard's inbox.
    pub(crate) fn queued(&self, shard: ShardId) -> u64 {
        self.inboxes[usize::from(shard.0)].len() as u64
    }

    /// Asks a shard and waits for the answer.
    pub(crate) async fn ask<T>(
        &self,
        to: ShardId,
        message: impl FnOnce(Reply<T>) -> Message,
    ) -> Result<T, ShardEnded> {
        let (reply, answer) = reply();
        self.send(to, message(reply)).await?;
        across(answer).await.map_err(|_| ShardEnded(to))
    }

    /// Apart from [`Self::ask`], so that it is compiled once and not for each type of answer.
    async fn send(&self, to: ShardId, message: Message) -> Result<(), ShardEnded> {
        self.metrics.count(Counter::MeshMessages);
        let inbox = &self.inboxes[usize::from(to.0)];
        let sent = across(inbox.send_async(message)).await;
        sent.map_err(|_| ShardEnded(to))
    }
}

/// Asks a shard from a thread that is no shard, and blocks until it has answered.
pub(crate) fn ask_blocking<T>(
    inbox: &flume::Sender<Message>,
    message: impl FnOnce(Reply<T>) -> Message,
) -> Option<T> {
    let (reply, answer) = reply();
    inbox.send(message(reply)).ok()?;
    block_on(answer).ok()
}
