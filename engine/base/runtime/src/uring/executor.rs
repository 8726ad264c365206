//! The glommio executor of a shard.

use std::cell::Cell;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread::JoinHandle;

use glommio::{
    GlommioError, Latency, LocalExecutor, LocalExecutorBuilder, Placement, PoolPlacement, Shares,
    TaskQueueHandle,
};

use super::task::main_task;
use super::{PREEMPTION_TIMER, locked_memory};
use crate::shard_runtime::create_ring;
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
    static IS_CREATING: Cell<bool> = const { Cell::new(false) };
}

/// Returns whether this thread is creating an executor. During that time:
/// - An allocator must keep I/O buffers out of huge pages. The executor registers its buffer with
///   three rings, and each would count the whole page against the locked-memory limit.
/// - A panic is caught and becomes an error, so a panic hook need not print it.
#[must_use]
pub fn is_creating_executor() -> bool {
    IS_CREATING.get()
}

fn create() -> io::Result<LocalExecutor> {
    locked_memory::retry(|| {
        let builder = LocalExecutorBuilder::new(Placement::Unbound)
            .preempt_timer(PREEMPTION_TIMER)
            .blocking_thread_pool_placement(PoolPlacement::Unbound(GLOMMIO_THREADS))
            .io_memory(IO_MEMORY)
            .ring_depth(RING_DEPTH);
        IS_CREATING.set(true);
        // glommio panics if it cannot create the ring with which it probes the kernel, and again
        // in every later attempt of this process.
        let executor = catch_unwind(AssertUnwindSafe(|| builder.make()));
        IS_CREATING.set(false);
        let executor = executor.map_err(|_| io::Error::other("its executor cannot be created"))?;
        executor.map_err(|error| match error {
            GlommioError::IoError(error) => error,
            error => io::Error::other(error.to_string()),
        })
    })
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
) -> io::Result<JoinHandle<io::Result<F::Output>>>
where
    F: Future + 'static,
    F::Output: Send + 'static,
{
    let thread = std::thread::Builder::new().name(name.to_owned());
    thread.spawn(move || run_on(core, shard))
}

/// Runs `future` on this thread.
pub(crate) fn run<F: Future>(future: F) -> io::Result<F::Output> {
    let future = Box::pin(future);
    run_on(None, || future)
}

fn run_on<F: Future>(core: Option<usize>, shard: impl FnOnce() -> F) -> io::Result<F::Output> {
    // glommio's own pinning fails without the topology files. Pinning comes first, so that the rings
    // are allocated on the core's NUMA node.
    if let Some(core) = core {
        crate::affinity::restrict(&[core])?;
    }
    create()?.run(async move {
        let _queues = Queues::create();
        create_ring()?;
        Ok(main_task(Box::pin(shard())).await)
    })
}

/// Returns the queue of a class, if this module created the thread's executor.
pub(super) fn queue(class: Class) -> Option<TaskQueueHandle> {
    QUEUES.get().map(|queues| queues[class.index()])
}

/// Returns whether the caller runs on an executor that this module created.
pub(crate) fn is_own_executor() -> bool {
    QUEUES.get().is_some()
}
