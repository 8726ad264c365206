//! The glommio executor of a shard.

use std::cell::Cell;
use std::io;

use glommio::{
    ExecutorJoinHandle, GlommioError, Latency, LocalExecutorBuilder, Placement, PoolPlacement,
    Shares, TaskQueueHandle,
};

use super::PREEMPTION_TIMER;
use super::task::main_task;
use crate::task::Class;

/// Memory that an executor registers with its ring. This is the minimum, because file I/O uses the
/// shard's own ring. It counts against the locked-memory limit (8 MiB on most systems, for all
/// shards and rings together).
const IO_MEMORY: usize = 64 << 10;

/// Entries per glommio ring, which bounds the submissions per iteration. Each of glommio's three
/// rings counts against the locked-memory limit.
const RING_DEPTH: usize = 128;

/// Size of glommio's blocking pool, which it always creates but which is not used.
const GLOMMIO_THREADS: usize = 1;

thread_local! {
    /// One task queue per class, if this module created the thread's executor.
    static QUEUES: Cell<Option<[TaskQueueHandle; 3]>> = const { Cell::new(None) };
}

fn builder(core: Option<usize>) -> LocalExecutorBuilder {
    LocalExecutorBuilder::new(core.map_or(Placement::Unbound, Placement::Fixed))
        .preempt_timer(PREEMPTION_TIMER)
        .blocking_thread_pool_placement(PoolPlacement::Unbound(GLOMMIO_THREADS))
        .io_memory(IO_MEMORY)
        .ring_depth(RING_DEPTH)
}

/// Converts glommio's error to an `io::Error`.
fn to_io_error(error: &GlommioError<()>) -> io::Error {
    io::Error::other(error.to_string())
}

/// Registers one task queue per class until it is dropped.
struct Queues;

impl Queues {
    fn create() -> Self {
        let executor = glommio::executor();
        let queues = Class::ALL.map(|class| {
            // With `Latency::Matters`, a task whose last waker another thread drops is freed promptly.
            // The duration is that of the preemption timer.
            let latency = match class {
                Class::Foreground => Latency::Matters(PREEMPTION_TIMER),
                Class::CatchUp | Class::Background => Latency::NotImportant,
            };
            let shares = Shares::Static(class.shares());
            executor.create_task_queue(shares, latency, class.name())
        });
        QUEUES.set(Some(queues));
        Self
    }
}

impl Drop for Queues {
    fn drop(&mut self) {
        QUEUES.set(None);
    }
}

/// Runs a shard on its own thread.
pub(crate) fn start<F>(
    name: &str,
    core: Option<usize>,
    shard: impl FnOnce() -> F + Send + 'static,
) -> io::Result<ExecutorJoinHandle<F::Output>>
where
    F: Future + 'static,
    F::Output: Send + 'static,
{
    let started = builder(core).name(name).spawn(move || async move {
        let _queues = Queues::create();
        main_task(Box::pin(shard())).await
    });
    started.map_err(|error| to_io_error(&error))
}

/// Runs `future` on this thread.
pub(crate) fn run<F: Future>(future: F) -> io::Result<F::Output> {
    let executor = builder(None).make().map_err(|error| to_io_error(&error))?;
    let future = Box::pin(future);
    Ok(executor.run(async move {
        let _queues = Queues::create();
        main_task(future).await
    }))
}

/// Returns the queue of a class, if this module created the thread's executor.
pub(super) fn queue(class: Class) -> Option<TaskQueueHandle> {
    QUEUES.get().map(|queues| queues[class.index()])
}

/// Returns whether the caller runs on an executor that this module created.
pub(crate) fn is_own_executor() -> bool {
    QUEUES.get().is_some()
}
