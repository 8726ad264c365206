//! Tasks and timers on the client's runtime.
//!
//! This is a convenience wrapper around quinn's `Runtime`. All spawned tasks are `Send`, although
//! glommio does not require that.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use crate::RuntimeKind;

/// Thirty years, which can still be added to a time. Longer options are reduced to it.
pub(crate) const FOREVER: Duration = Duration::from_secs(30 * 365 * 86_400);

/// A runtime's tasks and timers.
#[derive(Clone, Debug)]
pub(crate) struct Runtime(
    Arc<dyn quinn::Runtime>,
    #[allow(dead_code, reason = "read only with tokio on Linux")] RuntimeKind,
);

impl Runtime {
    pub(crate) fn new(kind: RuntimeKind) -> Self {
        match kind {
            #[cfg(feature = "tokio")]
            RuntimeKind::Tokio => Self(Arc::new(quinn::TokioRuntime), kind),
            #[cfg(feature = "glommio")]
            RuntimeKind::Glommio => Self(Arc::new(millrace_net::ShardRuntime::default()), kind),
        }
    }

    #[cfg(all(feature = "tokio", target_os = "linux"))]
    pub(crate) fn kind(&self) -> RuntimeKind {
        self.1
    }

    pub(crate) fn quinn(&self) -> Arc<dyn quinn::Runtime> {
        Arc::clone(&self.0)
    }

    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.spawn(Box::pin(task));
    }

    pub(crate) fn now(&self) -> Instant {
        self.0.now()
    }

    pub(crate) fn sleep_until(&self, at: Instant) -> Sleep {
        Sleep(self.0.new_timer(at))
    }

    pub(crate) fn sleep(&self, time: Duration) -> Sleep {
        self.sleep_until(self.now() + time.min(FOREVER))
    }

    /// Returns the future's output, or `None` on timeout.
    pub(crate) async fn timeout<T>(
        &self,
        time: Duration,
        future: impl Future<Output = T>,
    ) -> Option<T> {
        match race(future, self.sleep(time)).await {
            Either::Left(done) => Some(done),
            Either::Right(()) => None,
        }
    }
}

/// The polling interval of [`block_until`].
#[cfg(feature = "tokio")]
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Blocks the thread until `condition` returns true or `time` has passed, so that tasks can finish
/// before the program exits.
///
/// It blocks only in the main future of a multi-threaded runtime, whose thread runs no other tasks.
/// Elsewhere it returns immediately.
#[cfg(feature = "tokio")]
pub(crate) fn block_until(time: Duration, condition: impl Fn() -> bool) {
    use tokio::runtime::{Handle, RuntimeFlavor};
    let is_threaded = |handle: Handle| handle.runtime_flavor() == RuntimeFlavor::MultiThread;
    let may_block = Handle::try_current().is_ok_and(is_threaded)
        && tokio::task::try_id().is_none()
        && !std::thread::panicking();
    let until = Instant::now() + time;
    while may_block && !condition() && Instant::now() < until {
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Does nothing, because a single-threaded executor cannot make progress while blocked.
#[cfg(not(feature = "tokio"))]
pub(crate) fn block_until(_time: Duration, _condition: impl Fn() -> bool) {}

/// A future that resolves at a deadline.
#[derive(Debug)]
pub(crate) struct Sleep(Pin<Box<dyn quinn::AsyncTimer>>);

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        self.0.as_mut().poll(cx)
    }
}

/// A timer for a task whose next deadline changes often. It is set again only for an earlier time, so
/// it may wake the task too early.
#[derive(Debug)]
pub(crate) struct Alarm {
    runtime: Runtime,
    timer: Option<Sleep>,
    at: Option<Instant>,
}

impl Alarm {
    pub(crate) fn new(runtime: &Runtime) -> Self {
        Self {
            runtime: runtime.clone(),
            timer: None,
            at: None,
        }
    }

    /// Wakes the task by `deadline`. Returns true instead if that has passed.
    pub(crate) fn poll_until(&mut self, deadline: Option<Instant>, cx: &mut Context<'_>) -> bool {
        let Some(deadline) = deadline else {
            return false;
        };
        let timer = self
            .timer
            .get_or_insert_with(|| self.runtime.sleep_until(deadline));
        if self.at.is_some_and(|at| at <= deadline) && timer.0.as_mut().poll(cx).is_pending() {
            return false;
        }
        timer.0.as_mut().reset(deadline);
        self.at = Some(deadline);
        timer.0.as_mut().poll(cx).is_ready()
    }
}

/// The output of whichever of two futures completed first.
pub(crate) enum Either<A, B> {
    Left(A),
    Right(B),
}

/// Polls both futures in order, returns the first output and drops the other future.
pub(crate) async fn race<A, B>(
    first: impl Future<Output = A>,
    second: impl Future<Output = B>,
) -> Either<A, B> {
    let (mut first, mut second) = (pin!(first), pin!(second));
    poll_fn(|cx| {
        if let Poll::Ready(done) = first.as_mut().poll(cx) {
            return Poll::Ready(Either::Left(done));
        }
        second.as_mut().poll(cx).map(Either::Right)
    })
    .await
}
