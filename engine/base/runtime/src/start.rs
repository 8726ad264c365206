//! Selects a runtime and starts shards on it.

use std::fmt;
use std::io;
use std::thread::JoinHandle;

use io_uring::{IoUring, Probe, opcode};

use crate::affinity::CpuSet;
use crate::shard_runtime::{Backend, current};
use crate::{portable, uring};

/// The available runtimes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// io_uring.
    Uring,
    /// epoll and threads.
    Portable,
    /// The simulator. Only a `simulated::World` can start it.
    #[cfg(feature = "simulated")]
    Simulated,
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Uring => "uring",
            Self::Portable => "portable",
            #[cfg(feature = "simulated")]
            Self::Simulated => "simulated",
        })
    }
}

/// Returns the runtime of the calling shard.
#[must_use]
pub fn kind() -> Kind {
    match current().backend {
        Backend::Uring(_) => Kind::Uring,
        Backend::Portable(_) => Kind::Portable,
        #[cfg(feature = "simulated")]
        Backend::Simulated(_) => Kind::Simulated,
    }
}

/// Keeps the workers of the calling shard on `cpus`: the threads of its pools, and the kernel's
/// threads for its rings, which otherwise ignore the process's affinity. Workers that already run are
/// not moved, so call it before any file operation or blocking job.
///
/// # Errors
/// The kernel's threads cannot be confined, as before Linux 5.14. The pools are confined anyway.
pub fn confine_workers(cpus: &[usize]) -> io::Result<()> {
    let cpus = CpuSet::of(cpus);
    cpus.use_for_workers();
    match &current().backend {
        Backend::Uring(ring) => ring.confine_workers(&cpus),
        _ => Ok(()),
    }
}

/// The reason why [`Kind::Uring`] is unavailable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UnavailableReason {
    /// The kernel does not support these operations.
    Operations(Vec<&'static str>),
    /// Creating or probing a ring failed with this error number.
    Rejected(i32),
}

/// The operations that this crate and glommio use. The newest of them, and the probe itself,
/// require Linux 5.6.
const OPERATIONS: [(&str, u8); 18] = [
    ("nop", opcode::Nop::CODE),
    ("readv", opcode::Readv::CODE),
    ("writev", opcode::Writev::CODE),
    ("fsync", opcode::Fsync::CODE),
    ("read_fixed", opcode::ReadFixed::CODE),
    ("write_fixed", opcode::WriteFixed::CODE),
    ("poll_add", opcode::PollAdd::CODE),
    ("poll_remove", opcode::PollRemove::CODE),
    ("sendmsg", opcode::SendMsg::CODE),
    ("recvmsg", opcode::RecvMsg::CODE),
    ("timeout", opcode::Timeout::CODE),
    ("accept", opcode::Accept::CODE),
    ("fallocate", opcode::Fallocate::CODE),
    ("openat", opcode::OpenAt::CODE),
    ("close", opcode::Close::CODE),
    ("statx", opcode::Statx::CODE),
    ("read", opcode::Read::CODE),
    ("write", opcode::Write::CODE),
];

/// Checks that a ring can be created and supports the required operations.
///
/// # Errors
/// The reason why io_uring is unavailable.
pub fn probe() -> Result<(), UnavailableReason> {
    let rejected =
        |error: io::Error| UnavailableReason::Rejected(error.raw_os_error().unwrap_or(libc::EIO));
    let ring = uring::locked_memory::retry(|| IoUring::new(2)).map_err(rejected)?;
    let mut probe = Probe::new();
    ring.submitter()
        .register_probe(&mut probe)
        .map_err(rejected)?;
    let missing = OPERATIONS
        .iter()
        .filter(|(_, code)| !probe.is_supported(*code));
    let missing: Vec<_> = missing.map(|(name, _)| *name).collect();
    match missing.is_empty() {
        true => Ok(()),
        false => Err(UnavailableReason::Operations(missing)),
    }
}

/// Options for starting a shard.
#[derive(Clone, Debug)]
pub struct StartOptions {
    /// The thread name.
    pub name: String,
    /// The core to pin the thread to, or `None` to leave it unpinned.
    pub core: Option<usize>,
    /// The runtime.
    pub kind: Kind,
}

/// A handle to a running shard.
#[derive(Debug)]
pub struct RunningShard<T: Send + 'static>(JoinHandle<io::Result<T>>);

/// Runs a shard on its own thread until the future that `shard` creates there completes.
///
/// # Errors
/// The thread cannot be created. [`RunningShard::join`] reports a runtime that cannot be created.
pub fn start<F>(
    options: &StartOptions,
    shard: impl FnOnce() -> F + Send + 'static,
) -> io::Result<RunningShard<F::Output>>
where
    F: Future + 'static,
    F::Output: Send + 'static,
{
    Ok(RunningShard(match options.kind {
        Kind::Uring => uring::start(&options.name, options.core, shard)?,
        Kind::Portable => portable::start(&options.name, options.core, shard)?,
        #[cfg(feature = "simulated")]
        Kind::Simulated => return Err(needs_world()),
    }))
}

impl<T: Send + 'static> RunningShard<T> {
    /// Waits until the shard has ended.
    ///
    /// # Errors
    /// A user-facing message if the shard failed or panicked.
    pub fn join(self) -> Result<T, String> {
        match self.0.join() {
            Ok(outcome) => outcome.map_err(|error| error.to_string()),
            Err(_) => Err("its thread has panicked".to_owned()),
        }
    }
}

/// Runs `future` on this thread as a shard.
///
/// # Errors
/// The runtime cannot be created.
pub fn run<F: Future>(kind: Kind, future: F) -> io::Result<F::Output> {
    match kind {
        Kind::Uring => uring::run(future),
        Kind::Portable => portable::run(future),
        #[cfg(feature = "simulated")]
        Kind::Simulated => Err(needs_world()),
    }
}

#[cfg(feature = "simulated")]
fn needs_world() -> io::Error {
    let reason = "a simulated shard is started by its `simulated::World`";
    io::Error::new(io::ErrorKind::Unsupported, reason)
}
