//! Calls from one shard to another, outside the data path.
//!
//! Results travel with their types erased, so that the reply channel and the wait are compiled once
//! rather than for each call site.

use std::any::Any;
use std::future::Future;
use std::rc::Rc;

use futures_channel::oneshot::Receiver;
use futures_lite::future::BoxedLocal;
use millrace_model::{ErrorCode, ShardId};
use millrace_replication::Rejection;

use super::Shard;
use super::mesh::{Message, Reply, reply};

type Erased = Box<dyn Any + Send>;
type ErasedWork = Box<dyn FnOnce(Rc<Shard>) -> BoxedLocal<Erased> + Send>;

fn downcast<T: 'static>(result: Erased) -> T {
    *result.downcast().expect("the caller's work returned it")
}

impl Shard {
    /// Sends a message to a shard, possibly this one, and waits for the reply.
    pub async fn round_trip<T>(
        &self,
        shard: ShardId,
        message: impl FnOnce(Reply<T>) -> Message,
    ) -> Result<T, Rejection> {
        let (reply, response) = reply();
        self.send_and_wait(shard, message(reply), response).await
    }

    async fn send_and_wait<T>(
        &self,
        shard: ShardId,
        message: Message,
        response: Receiver<T>,
    ) -> Result<T, Rejection> {
        self.send_outboxes();
        let response = self.mesh.round_trip(shard, message, response).await;
        response.map_err(|ended| {
            let code = ErrorCode::NotLeaderOrFollower;
            Rejection::new(code, format!("{ended}; try again later"))
        })
    }

    /// Runs `work` on a shard, possibly this one, and returns its result. For calls from one
    /// shard to another, `work` is called in the order in which they were first polled. The
    /// futures that it returns run in any order.
    pub async fn on<T, F>(
        self: &Rc<Self>,
        shard: ShardId,
        work: impl FnOnce(Rc<Shard>) -> F + Send + 'static,
    ) -> Result<T, Rejection>
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
    {
        if shard == self.info.id() {
            return Ok(work(Rc::clone(self)).await);
        }
        let (reply, response) = reply::<Erased>();
        let message = Message::Work(Box::new(move |shard: &Rc<Shard>| {
            let work = work(Rc::clone(shard));
            shard.spawn(async move { reply.send(Box::new(work.await)) });
        }));
        self.send_and_wait(shard, message, response)
            .await
            .map(downcast)
    }

    /// Runs `work` on all shards concurrently, so that the latency does not grow with their number.
    /// Returns the results in shard order.
    pub async fn on_all<T, F>(
        self: &Rc<Self>,
        work: impl FnOnce(Rc<Shard>) -> F + Clone + Send + 'static,
    ) -> Vec<Result<T, Rejection>>
    where
        T: Send + 'static,
        F: Future<Output = T> + 'static,
    {
        let erased = || -> ErasedWork {
            let work = work.clone();
            Box::new(move |shard| {
                let work = work(shard);
                Box::pin(async move { Box::new(work.await) as Erased })
            })
        };
        let results = self.on_all_erased(&erased).await;
        results.into_iter().map(|it| it.map(downcast)).collect()
    }

    async fn on_all_erased(
        self: &Rc<Self>,
        work: &dyn Fn() -> ErasedWork,
    ) -> Vec<Result<Erased, Rejection>> {
        let calls = self.all_shards().map(|shard| self.on(shard, work()));
        crate::join::all(calls, usize::MAX).await
    }
}
