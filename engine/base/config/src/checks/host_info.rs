//! Collects facts about the host without evaluating them.

use std::ffi::CString;
use std::fs::{self, OpenOptions};
use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use millrace_net::retry_bind;
use millrace_runtime::UnavailableReason;
use millrace_storage::disk::BLOCK_LEN;

use super::kernel::Kernel;
use crate::config::Config;
use crate::data_dir::DataDir;
use crate::file_system::space;

/// The host's capabilities and limits.
#[derive(Clone, Debug)]
pub struct HostInfo {
    /// The kernel release.
    pub kernel: String,
    /// The processor architecture, as Rust names it.
    pub architecture: &'static str,
    /// Cores that this process may use.
    pub cores: usize,
    /// The reason io_uring is unavailable, if it is.
    pub io_uring: Option<UnavailableReason>,
    /// The sysctl `kernel.io_uring_disabled`, if it exists.
    pub io_uring_disabled: Option<u64>,
    /// The limit on locked memory, in bytes.
    pub locked_memory: RLimit,
    /// Whether `CAP_IPC_LOCK` lifts that limit. Root in a container usually lacks it.
    pub has_ipc_lock: bool,
    /// The limit on open files.
    pub open_files: RLimit,
    /// The effective user and group IDs.
    pub user: (u32, u32),
    /// The service's state directory, as set by systemd or the container image.
    pub state_directory: Option<PathBuf>,
    /// The reason the data directory is not writable, if it is not.
    pub unwritable: Option<String>,
    /// A broker file in the data directory that this process lacks permission to access.
    pub inaccessible_file: Option<PathBuf>,
    /// A message that identifies the broker holding the directory's lock, if any.
    pub lock_holder: Option<String>,
    /// Whether the directory contains Apache Kafka data.
    pub has_kafka_data: bool,
    /// Whether the file system supports direct I/O.
    pub direct_io: DirectIo,
    /// Bytes available to this user in the file system.
    pub free_bytes: Option<u64>,
    /// Whether the kernel reports the free memory.
    pub reports_free_memory: bool,
    /// Listener addresses that cannot be bound.
    pub ports: Vec<PortInUse>,
    /// The sysctl `net.core.rmem_max`.
    pub rmem_max: Option<u64>,
    /// The sysctl `net.core.wmem_max`.
    pub wmem_max: Option<u64>,
}

/// The result of writing and reading a 4 KiB block with direct I/O.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DirectIo {
    /// Direct I/O works.
    Works,
    /// Direct I/O failed, with the reason.
    Rejected(String),
    /// Not known, because the directory is not writable or the disk is full.
    Unknown,
}

/// A listener address that cannot be bound.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortInUse {
    /// The listener's configuration key.
    pub listener: &'static str,
    /// The configured address.
    pub address: SocketAddr,
    /// The bind error.
    pub reason: String,
}

/// A resource limit of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RLimit {
    /// The limit in effect.
    pub soft: u64,
    /// The maximum to which the process may raise the soft limit.
    pub hard: u64,
}

impl HostInfo {
    /// Inspects the host for a broker with this configuration. Creates the data directory if it is
    /// missing.
    #[must_use]
    pub fn gather(config: &Config) -> Self {
        let unwritable = make_writable(&config.data_dir)
            .err()
            .map(|error| error.to_string());
        let direct_io = match (&unwritable, try_direct_io(&config.data_dir)) {
            (Some(_), _) => DirectIo::Unknown,
            (None, Ok(())) => DirectIo::Works,
            // A full disk says nothing about the file system, and is reported where it matters.
            (None, Err(error))
                if matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT)) =>
            {
                DirectIo::Unknown
            }
            (None, Err(error)) => DirectIo::Rejected(error.to_string()),
        };
        Self {
            kernel: read_line("/proc/sys/kernel/osrelease").unwrap_or_else(|| "unknown".to_owned()),
            cores: available_cores(),
            io_uring: millrace_runtime::probe().err(),
            architecture: std::env::consts::ARCH,
            io_uring_disabled: sysctl("/proc/sys/kernel/io_uring_disabled"),
            locked_memory: resource_limit(libc::RLIMIT_MEMLOCK),
            has_ipc_lock: std::fs::read_to_string("/proc/self/status")
                .is_ok_and(|status| has_ipc_lock(&status)),
            open_files: resource_limit(libc::RLIMIT_NOFILE),
            user: user(),
            state_directory: state_directory(),
            unwritable,
            inaccessible_file: inaccessible_file(&config.data_dir),
            lock_holder: DataDir::probe(&config.data_dir)
                .err()
                .map(|error| error.to_string()),
            has_kafka_data: KAFKA_FILES
                .iter()
                .any(|name| config.data_dir.join(name).exists()),
            direct_io,
            free_bytes: space(&config.data_dir).ok().map(|space| space.usable),
            reports_free_memory: Kernel::current().available_memory().is_some(),
            ports: ports_in_use(config),
            rmem_max: sysctl("/proc/sys/net/core/rmem_max"),
            wmem_max: sysctl("/proc/sys/net/core/wmem_max"),
        }
    }
}

/// Files that identify a Kafka log directory. At least one exists after Kafka's first start.
const KAFKA_FILES: [&str; 3] = [
    "bootstrap.checkpoint",
    "recovery-point-offset-checkpoint",
    "log-start-offset-checkpoint",
];

/// Raises this process's soft limits on open files and locked memory to the hard limits. Failures
/// are ignored, because [`super::evaluate`] checks whether the limits suffice.
pub fn raise_limits() {
    for resource in [libc::RLIMIT_NOFILE, libc::RLIMIT_MEMLOCK] {
        let RLimit { hard, .. } = resource_limit(resource);
        let raised = libc::rlimit {
            rlim_cur: hard,
            rlim_max: hard,
        };
        // SAFETY: the pointer refers to an initialized `rlimit` that outlives the call.
        unsafe { libc::setrlimit(resource, &raised) };
    }
}

pub(super) fn resource_limit(resource: libc::__rlimit_resource_t) -> RLimit {
    let mut limit = libc::rlimit {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: the pointer refers to a writable `rlimit` that outlives the call.
    unsafe { libc::getrlimit(resource, &mut limit) };
    RLimit {
        soft: limit.rlim_cur,
        hard: limit.rlim_max,
    }
}

/// Looks for `CAP_IPC_LOCK` among the effective capabilities in a process's status file.
pub(super) fn has_ipc_lock(status: &str) -> bool {
    const CAP_IPC_LOCK: u32 = 14;
    let mask = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .is_some_and(|mask| mask & (1 << CAP_IPC_LOCK) != 0)
}

fn available_cores() -> usize {
    std::thread::available_parallelism().map_or(1, std::num::NonZero::get)
}

fn user() -> (u32, u32) {
    // SAFETY: both functions take no arguments and cannot fail.
    unsafe { (libc::geteuid(), libc::getegid()) }
}

/// Returns the first entry of the colon-separated `STATE_DIRECTORY` variable.
fn state_directory() -> Option<PathBuf> {
    let configured = std::env::var("STATE_DIRECTORY").ok()?;
    let first = configured.split(':').next()?;
    (!first.is_empty()).then(|| PathBuf::from(first))
}

/// Entries of the data directory that the broker writes on every run.
const WRITTEN_ENTRIES: [&str; 4] = ["lock", "meta.properties", "metadata", "logs"];

/// Entries that the broker creates once and then only reads.
const READ_ONLY_ENTRIES: [&str; 3] = ["tls", "tls/cert.pem", "tls/key.pem"];

/// Finds a file left by a broker that ran as another user, typically a first attempt as root.
fn inaccessible_file(directory: &Path) -> Option<PathBuf> {
    let written = WRITTEN_ENTRIES.map(|name| (name, libc::R_OK | libc::W_OK));
    let read = READ_ONLY_ENTRIES.map(|name| (name, libc::R_OK));
    let rejects = |(name, access): &(&str, libc::c_int)| {
        let path = CString::new(directory.join(name).into_os_string().into_vec()).ok()?;
        // SAFETY: the pointer refers to a NUL-terminated string that outlives the call.
        let result =
            unsafe { libc::faccessat(libc::AT_FDCWD, path.as_ptr(), *access, libc::AT_EACCESS) };
        let is_rejected =
            result != 0 && io::Error::last_os_error().kind() == io::ErrorKind::PermissionDenied;
        is_rejected.then(|| directory.join(name))
    };
    written.iter().chain(&read).find_map(rejects)
}

fn make_writable(directory: &Path) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    let probe = directory.join(format!(".writable-{}", std::process::id()));
    fs::write(&probe, b"")?;
    fs::remove_file(&probe)
}

#[repr(C, align(4096))]
struct Block([u8; BLOCK_LEN]);

/// Writes and reads one block with O_DIRECT.
fn try_direct_io(directory: &Path) -> io::Result<()> {
    let path = directory.join(format!(".direct-{}", std::process::id()));
    let result = write_and_read_block(&path);
    match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => result.and(Err(error)),
        _ => result,
    }
}

fn write_and_read_block(path: &Path) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options
        .read(true)
        .write(true)
        .create(true)
        .truncate(true)
        .custom_flags(libc::O_DIRECT);
    let file = options.open(path)?;
    let mut block = Box::new(Block([0x5a; BLOCK_LEN]));
    file.write_all_at(&block.0, 0)?;
    block.0.fill(0);
    file.read_exact_at(&mut block.0, 0)?;
    if block.0.iter().all(|byte| *byte == 0x5a) {
        Ok(())
    } else {
        Err(io::Error::other(
            "a block read back differs from what was written",
        ))
    }
}

/// Tries to bind each listener address.
///
/// Unlike the broker's sockets, these do not set SO_REUSEPORT: with it, a second broker of the same
/// user would bind successfully and receive half of the datagrams. Binding is retried, because the
/// kernel briefly keeps the sockets of a killed broker.
fn ports_in_use(config: &Config) -> Vec<PortInUse> {
    let in_use = |listener: &'static str, address: SocketAddr, error: Option<io::Error>| {
        error.map(|error| PortInUse {
            listener,
            address,
            reason: error.to_string(),
        })
    };
    let quic = retry_bind(|| UdpSocket::bind(config.quic)).err();
    let setting = match config.named_listeners.is_empty() {
        true => "kafka",
        false => "listeners",
    };
    let kafka = config.kafka_listeners().into_iter().flat_map(|it| it.bind);
    let tcp = kafka.map(|address| (setting, address));
    let tcp = tcp.chain(config.http.0.map(|address| ("http", address)));
    let tcp = tcp.filter_map(|(listener, address)| {
        in_use(
            listener,
            address,
            retry_bind(|| TcpListener::bind(address)).err(),
        )
    });
    in_use("quic", config.quic, quic)
        .into_iter()
        .chain(tcp)
        .collect()
}

fn read_line(path: &str) -> Option<String> {
    fs::read_to_string(path)
        .ok()
        .map(|text| text.trim().to_owned())
}

fn sysctl(path: &str) -> Option<u64> {
    read_line(path)?.parse().ok()
}
