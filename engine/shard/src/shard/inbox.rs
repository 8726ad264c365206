//! The single task that drains a shard's inbox. It never awaits the mesh, a client or a device:
//! [`super::mesh`] explains why.

use std::rc::Rc;

use millrace_runtime::across;

use super::Shard;
use super::mesh::Message;

/// Processes messages until all senders are dropped.
pub(super) async fn serve(shard: Rc<Shard>, inbox: flume::Receiver<Message>) {
    while let Ok(message) = across(inbox.recv_async()).await {
        let shard = Rc::clone(&shard);
        // Batches in the mailbox may be for a topic that the new image adds.
        if !matches!(message, Message::Image(..)) {
            shard.receive_mailboxes();
        }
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
                        task.controller().prepare_shutdown().await;
                    }
                    reply.send(task.broker_epoch().ok());
                });
            }
            Message::Drain(reply) => {
                let task = Rc::clone(&shard);
                shard.spawn(async move {
                    task.lifecycle().drain().await;
                    task.send_outboxes();
                    reply.send(());
                });
            }
            Message::Stop => shard.shutdown.stop(),
        }
    }
}
