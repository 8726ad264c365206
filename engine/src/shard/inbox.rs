//! The one task that empties a shard's inbox. It never awaits the mesh, nor a client, nor a
//! device: see [`super::mesh`] for why.

use std::rc::Rc;

use millrace_runtime::across;

use super::Shard;
use super::mesh::Message;

/// Takes messages until every sender is gone.
pub(super) async fn serve(shard: Rc<Shard>, inbox: flume::Receiver<Message>) {
    while let Ok(message) = across(inbox.recv_async()).await {
        let shard = Rc::clone(&shard);
        match message {
            Message::Work(work) => work(&shard),
            Message::Image(published, reply) => {
                shard.apply(&published);
                reply.send(());
            }
            Message::Ping(reply) => reply.send(()),
            Message::PrepareToStop(reply) => {
                let task = Rc::clone(&shard);
                shard.spawn(async move {
                    if task.peers().is_some() {
                        task.controller().prepare_to_stop().await;
                    }
                    reply.send(task.broker_epoch().ok());
                });
            }
            Message::Drain(reply) => {
                let task = Rc::clone(&shard);
                shard.spawn(async move {
                    task.drain().await;
                    reply.send(());
                });
            }
            Message::Stop => shard.stopping.raise(()),
        }
    }
}
