//! The threads of application clients. Each client keeps all its tasks on one of them, because a
//! record that moves between the caches of two cores costs more than sending it.

use std::io;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

/// Dropping this ends the threads and their tasks.
pub(super) struct ClientThreads {
    threads: Vec<(Handle, oneshot::Sender<()>)>,
    next: usize,
}

impl ClientThreads {
    /// Starts as many threads as the current runtime has.
    pub(super) fn start() -> io::Result<Self> {
        let count = Handle::current().metrics().num_workers();
        let threads = (0..count).map(|index| {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            let (handle, (running, ended)) = (runtime.handle().clone(), oneshot::channel());
            let thread = std::thread::Builder::new().name(format!("clients-{index}"));
            thread.spawn(move || runtime.block_on(ended))?;
            Ok((handle, running))
        });
        let threads = threads.collect::<io::Result<_>>()?;
        Ok(Self { threads, next: 0 })
    }

    /// Returns the runtime for the next client.
    pub(super) fn assign(&mut self) -> &Handle {
        self.next += 1;
        &self.threads[self.next % self.threads.len()].0
    }
}
