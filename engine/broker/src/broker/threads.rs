//! The threads on which the shards run.
//!
//! **Invariant:** a broker never runs with some shards missing. A panic on a shard aborts the
//! process after the panic message is printed. Otherwise that shard's partitions would be
//! unavailable while the broker appeared to be up.

use std::cell::Cell;
use std::convert::Infallible;
use std::sync::Once;

use millrace_config::checks;
use millrace_config::config::{Config, Io};
use millrace_config::placement::ShardPlacement;
use millrace_model::ShardId;
use millrace_runtime::{Kind, RunningShard, StartOptions, affinity};

use super::lifecycle::{self, ShardInputs};
use super::{StartError, slice};

/// The shard threads, each with a channel that disconnects when the shard exits. Each thread
/// returns the number of logs that failed to write accepted records.
#[derive(Default)]
pub(super) struct Threads(Vec<(RunningShard<usize>, flume::Receiver<Infallible>)>);

impl Threads {
    /// Starts the shards on their CPUs, and returns the runtime that they all use.
    ///
    /// Only an attempt shows whether the rings of all shards fit the limit on locked memory: that
    /// depends on the kernel, on capabilities and on the user's other processes.
    pub(super) fn start(
        &mut self,
        all_inputs: Vec<ShardInputs>,
        config: &Config,
        placements: &[ShardPlacement],
    ) -> Result<Kind, StartError> {
        let shards: Vec<_> = all_inputs.iter().map(|inputs| inputs.id).collect();
        let mut kind = checks::runtime(config);
        let senders = match self.create_executors(&shards, kind, placements) {
            Err(StartError::Executor { reason, .. })
                if kind == Kind::Uring && config.io == Io::Auto =>
            {
                std::mem::take(self).join();
                kind = Kind::Portable;
                let senders = self.create_executors(&shards, kind, placements)?;
                tracing::warn!(
                    shards = shards.len(),
                    %reason,
                    "cannot create an io_uring for every shard, so the broker runs without it and uses more CPU; check the limits on open files, locked memory and threads (ulimit -a), or set io = portable"
                );
                senders
            }
            outcome => outcome?,
        };
        for (sender, inputs) in senders.iter().zip(all_inputs) {
            // The send fails only if the thread has exited, which closes its channel for readiness.
            let _ = sender.send(inputs);
        }
        Ok(kind)
    }

    /// Starts a thread for each shard and waits until each has its executor. A thread runs its
    /// shard when it receives the inputs, and exits if its sender is dropped instead.
    fn create_executors(
        &mut self,
        shards: &[ShardId],
        kind: Kind,
        placements: &[ShardPlacement],
    ) -> Result<Vec<flume::Sender<ShardInputs>>, StartError> {
        let (mut executors, mut senders) = (Vec::new(), Vec::new());
        for &id in shards {
            let placement = placements[usize::from(id.0)].clone();
            let options = StartOptions {
                name: format!("shard-{id}"),
                core: placement.cpu,
                kind,
            };
            let (alive, ended) = flume::bounded(0);
            let (created, executor) = flume::bounded(1);
            let (sender, inputs) = flume::bounded(1);
            let started = millrace_runtime::start(&options, move || async move {
                SHARD.set(Some(id));
                confine(id, &placement);
                // The send fails only if startup was aborted.
                let _ = created.send(());
                let _alive: flume::Sender<Infallible> = alive;
                // Blocking is harmless, because the executor has no other work yet.
                let Ok(inputs) = inputs.recv() else {
                    return 0;
                };
                if let Err(error) = slice::shorten() {
                    tracing::debug!(%error, "cannot set the time slice of this shard; it keeps the default");
                }
                lifecycle::run(inputs, None, None, |_| {}).await
            });
            let started = started.map_err(|error| StartError::Executor {
                shard: id,
                reason: error.to_string(),
            });
            self.0.push((started?, ended));
            executors.push((id, executor));
            senders.push(sender);
        }
        // A thread that cannot create its executor exits without running the shard.
        for (shard, executor) in executors {
            if executor.recv().is_err() {
                let (thread, _) = self.0.remove(usize::from(shard.0));
                let reason = thread.join().err().unwrap_or_default();
                return Err(StartError::Executor { shard, reason });
            }
        }
        Ok(senders)
    }

    pub(super) fn have_exited(&self) -> bool {
        self.0.iter().all(|(_, ended)| ended.is_disconnected())
    }

    pub(super) fn join(self) -> Vec<String> {
        let failed = self
            .0
            .into_iter()
            .filter_map(|(thread, _)| match thread.join() {
                Ok(0) => None,
                Ok(logs) => Some(format!(
                    "{logs} logs have records that could not be written"
                )),
                Err(reason) => Some(reason),
            });
        failed.collect()
    }
}

/// Keeps the calling shard's workers, and the shard itself unless it is pinned, on their CPUs.
fn confine(shard: ShardId, placement: &ShardPlacement) {
    let cpus = placement.worker_cpus.as_slice();
    let confined = match placement.cpu {
        Some(_) => Ok(()),
        None => affinity::restrict(cpus),
    };
    if let Err(error) = confined.and(millrace_runtime::confine_workers(cpus)) {
        let cpus = &placement.worker_cpus;
        tracing::warn!(%shard, %cpus, %error, "cannot keep the threads of this shard on their CPUs; use a cpuset to confine them");
    }
}

thread_local! {
    /// The shard running on this thread, if any.
    static SHARD: Cell<Option<ShardId>> = const { Cell::new(None) };
}

/// Installs a panic hook that aborts the process after a shard's panic message is printed. A hook
/// is needed because an executor may catch a task's panic and continue without the task.
pub(super) fn abort_on_shard_panic() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let default_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if millrace_runtime::uring::is_creating_executor() {
                // The message would blame the kernel's version for a lack of locked memory.
                return tracing::debug!(%panic, "cannot create an executor");
            }
            default_hook(panic);
            if let Some(shard) = SHARD.get() {
                tracing::error!(%shard, "a shard has panicked; aborting the broker");
                std::process::abort();
            }
        }));
    });
}
