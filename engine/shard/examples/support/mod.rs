//! The setup that the examples of `docs/engine` share: their argument, directory and shards.

#![allow(dead_code, reason = "each example uses only a part")]

pub(crate) mod histogram;
pub(crate) mod log;
pub(crate) mod quic;

use std::path::PathBuf;
use std::sync::Arc;

use millrace_runtime::{Kind, RunningShard, StartOptions, affinity};
use tempfile::TempDir;

/// The result of a step that ends the example if it fails.
pub(crate) type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

/// The size of a record's value.
pub(crate) const VALUE_LEN: usize = 1024;

/// The numbers of requests in flight that steps 3 to 5 measure.
pub(crate) const IN_FLIGHT: [usize; 2] = [1, 32];

/// The parameters of one run. Each shard gets a clone.
#[derive(Clone)]
pub(crate) struct Setup {
    /// The number of records for each histogram.
    pub(crate) records: u64,
    /// The CPUs that the process may use.
    pub(crate) cpus: Vec<usize>,
    kind: Kind,
    directory: Arc<TempDir>,
}

impl Setup {
    /// Reads the only argument, and creates a directory that is removed with the last clone.
    pub(crate) fn new(default_records: u64) -> Result<Self> {
        let arguments: Vec<_> = std::env::args_os().skip(1).collect();
        let records = match arguments.as_slice() {
            [] => Some(default_records),
            [records] => records.to_str().and_then(|it| it.parse().ok()),
            _ => None,
        };
        let records = records.filter(|records| *records > 0);
        let records =
            records.ok_or("expected at most one argument: a number of records above 0")?;
        let kind = match millrace_runtime::probe() {
            Ok(()) => Kind::Uring,
            Err(reason) => {
                eprintln!("io_uring is unavailable ({reason:?}), so epoll and threads are used");
                Kind::Portable
            }
        };
        // The usual temporary directory is often in memory, where a durable write measures nothing.
        let directory = TempDir::with_prefix_in("millrace-example-", ".")?;
        Ok(Self {
            records,
            cpus: affinity::allowed()?,
            kind,
            directory: Arc::new(directory),
        })
    }

    /// Returns the path of a file or folder in the run's directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    /// Starts a thread with its own executor and ring, pinned to the CPU at `index`.
    ///
    /// A shard that fails ends the process, because the other shards would wait for it forever.
    pub(crate) fn start_shard<T, F>(
        &self,
        index: usize,
        shard: impl FnOnce(Self) -> F + Send + 'static,
    ) -> Result<RunningShard<T>>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + 'static,
    {
        let options = StartOptions {
            name: format!("shard-{index}"),
            core: Some(self.cpus[index % self.cpus.len()]),
            kind: self.kind,
        };
        let setup = self.clone();
        let main_task = move || async move {
            shard(setup.clone()).await.unwrap_or_else(|error| {
                eprintln!("Error on shard {index}: {error}");
                let _ = std::fs::remove_dir_all(setup.directory.path());
                std::process::exit(1)
            })
        };
        Ok(millrace_runtime::start(&options, main_task)?)
    }
}
