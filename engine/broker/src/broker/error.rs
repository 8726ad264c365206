//! The reasons for which a broker fails to start or to shut down cleanly.

use std::path::PathBuf;

use millrace_config::data_dir::DataDirError;
use millrace_controller::ControllerError;
use millrace_model::ShardId;
use millrace_net::BindError;
use millrace_net::tls::TlsError;
use millrace_operations::operations::bootstrap::BootstrapError;
use millrace_shard::shard::journal::JournalError;
use millrace_storage::disk::DiskError;

/// The reason a broker failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory cannot be used.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    /// The certificate cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The key or the trusted certificates of a TCP port cannot be used.
    #[error("{port}: {source}")]
    PortTls {
        /// The listener, or `http`.
        port: String,
        /// The cause.
        source: Box<TlsError>,
    },
    /// A named listener cannot be bound.
    #[error("listener {name}: {source}")]
    Listener {
        /// The listener's name.
        name: String,
        /// The cause.
        source: BindError,
    },
    /// The listeners exceed a limit of the cluster metadata.
    #[error("listeners: {0}")]
    Registration(String),
    /// The native or Kafka port cannot be bound.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The HTTP address cannot be bound.
    #[error("http: {0}")]
    Http(BindError),
    /// A shard cannot be started: a resource limit is too low, or io_uring is required but
    /// unavailable.
    #[error(
        "shard {shard} failed to start: {reason}; check the limits on open files, locked memory and threads (ulimit -a), or use fewer cores"
    )]
    Executor {
        /// The shard.
        shard: ShardId,
        /// The reason.
        reason: String,
    },
    /// The credentials or the CA of an object store cannot be used.
    #[error("{setting}: {source}")]
    ObjectStore {
        /// The setting that names the store.
        setting: String,
        /// The cause.
        source: millrace_bucket::OpenError,
    },
    /// The watchdog thread cannot be spawned.
    #[error("cannot start the watchdog thread: {0}")]
    Watchdog(std::io::Error),
    /// The thread that distributes reader memory cannot be spawned.
    #[error("cannot start the reader memory thread: {0}")]
    ReaderMemory(std::io::Error),
    /// The thread that watches the certificate files cannot be spawned.
    #[error("cannot start the certificate thread: {0}")]
    CertificateWatch(std::io::Error),
    /// The audit file's writer thread cannot be spawned.
    #[error("cannot start the audit file thread: {0}")]
    Audit(std::io::Error),
    /// The CPU affinity of the process cannot be read.
    #[error("cannot read the CPU affinity of the process: {0}")]
    Cores(std::io::Error),
    /// `cpu.list` names a CPU that the process cannot use.
    #[error(transparent)]
    CpuList(#[from] millrace_config::cpu_list::UnavailableCpus),
    /// The file system does not support direct I/O.
    #[error(
        "the file system of {} has no direct I/O ({source}); for development, set disk.mode = buffered", data_dir.display()
    )]
    NoDirectIo {
        /// The data directory.
        data_dir: PathBuf,
        /// The operating system error.
        source: std::io::Error,
    },
    /// The disk failed.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The operating system failed to provide random bytes.
    #[error("cannot get random bytes from the operating system: {0}")]
    Random(std::io::Error),
    /// The metadata cannot be read. The cause is a string because the original error cannot leave
    /// its shard.
    #[error("{0}")]
    Metadata(String),
    /// The file of the first user is unusable.
    #[error(transparent)]
    Bootstrap(#[from] BootstrapError),
    /// A journal cannot be read.
    #[error(transparent)]
    Journal(#[from] JournalError),
    /// A shard's QUIC endpoint failed.
    #[error("the QUIC endpoint: {source}")]
    Endpoint {
        /// The operating system error.
        source: std::io::Error,
    },
    /// Shard 0, which loads the metadata, failed. It reports the cause separately.
    #[error("shard 0 did not start")]
    FirstShardFailed,
}

impl From<ControllerError> for StartError {
    fn from(error: ControllerError) -> Self {
        Self::Metadata(error.to_string())
    }
}

/// The reason a shutdown was not clean. The next start runs crash recovery.
#[derive(Debug, thiserror::Error)]
pub enum ShutdownError {
    /// A shard exited abnormally.
    #[error("a shard did not shut down cleanly: {0}")]
    Shard(String),
    /// The clean-shutdown marker cannot be written.
    #[error(transparent)]
    DataDir(#[from] DataDirError),
}
