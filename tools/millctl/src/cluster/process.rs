//! The broker processes of a local cluster.
//!
//! Each broker has its own process group. Ctrl-C therefore reaches only the parent, which asks the
//! brokers to stop. A second signal would stop them immediately.

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::local::{LocalCluster, Node};
use crate::broker::{BIN_VARIABLE, Ready, await_ready_line, log_tail};

/// Startup timeout, far above the normal time.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Shutdown timeout, which includes handing over leaderships.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// Polling interval for a process's status.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The prefixes of the broker's environment variables. The caller's are not passed on, because they
/// would apply to all brokers alike.
const ENVIRONMENT_PREFIXES: [&str; 3] = ["MILLRACE_", "KAFKA_", "CLUSTER_ID"];

/// A broker process that this program started.
#[derive(Debug)]
pub struct NodeProcess {
    /// The broker ID.
    pub id: u32,
    child: Child,
    ready: Option<oneshot::Receiver<io::Result<Ready>>>,
    files: NodeFiles,
}

#[derive(Clone, Debug)]
struct NodeFiles {
    config: PathBuf,
    log: PathBuf,
    pid: PathBuf,
}

impl NodeFiles {
    fn new(cluster: &LocalCluster, id: u32) -> Self {
        let dir = cluster.node_dir(id);
        Self {
            config: cluster.config_file(id),
            log: dir.join("broker.log"),
            pid: dir.join("pid"),
        }
    }
}

impl NodeProcess {
    /// Starts a broker without waiting for it.
    ///
    /// # Errors
    /// The broker cannot be started or is already running.
    pub fn start(bin: &Path, cluster: &LocalCluster, node: &Node) -> io::Result<Self> {
        if let Some(pid) = running_pid(cluster, node.id) {
            return Err(io::Error::other(format!(
                "broker {} is already running as process {pid}; `millctl cluster down` stops it",
                node.id
            )));
        }
        let files = NodeFiles::new(cluster, node.id);
        let log: File = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&files.log)?;
        let mut command = Command::new(bin);
        command
            .arg("serve")
            .arg("--config")
            .arg(&files.config)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log)
            .process_group(0);
        let is_broker_variable = |name: &OsString| {
            let name = name.to_string_lossy();
            ENVIRONMENT_PREFIXES
                .iter()
                .any(|prefix| name.starts_with(prefix))
        };
        for (name, _) in std::env::vars_os().filter(|(name, _)| is_broker_variable(name)) {
            command.env_remove(name);
        }
        let mut child = command.spawn().map_err(|error| {
            io::Error::other(format!("cannot start {}: {error}", bin.display()))
        })?;
        let stdout = child.stdout.take().expect("standard output is piped");
        let ready = Some(await_ready_line(stdout)?);
        fs::write(&files.pid, child.id().to_string())?;
        Ok(Self {
            id: node.id,
            child,
            ready,
            files,
        })
    }

    /// Waits until the broker is ready. May be called only once.
    ///
    /// # Errors
    /// The broker exited or was not ready in time. The error includes the end of its log.
    pub async fn ready(&mut self) -> io::Result<Ready> {
        let ready = self
            .ready
            .take()
            .ok_or_else(|| io::Error::other("`ready` was called twice"))?;
        match tokio::time::timeout(READY_TIMEOUT, ready).await {
            Ok(Ok(Ok(ready))) => Ok(ready),
            Ok(Ok(Err(error))) => Err(self.error_with_log(&error.to_string())),
            Ok(Err(_)) => Err(self.error_with_log("its output was closed")),
            Err(_) => Err(self.error_with_log("it was not ready in time")),
        }
    }

    /// Returns the process ID.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the exit status if the process has exited.
    ///
    /// # Errors
    /// The operating system's error.
    pub fn exit_status(&mut self) -> io::Result<Option<ExitStatus>> {
        let ended = self.child.try_wait()?;
        if ended.is_some() {
            // A stale PID file is harmless, because readers check the process too.
            let _ = fs::remove_file(&self.files.pid);
        }
        Ok(ended)
    }

    /// Asks the broker to stop.
    ///
    /// # Errors
    /// The signal cannot be sent.
    pub fn request_stop(&mut self) -> io::Result<()> {
        match self.exit_status()? {
            Some(_) => Ok(()),
            None => terminate(self.child.id()),
        }
    }

    /// Waits until the broker has exited.
    ///
    /// # Errors
    /// The broker does not exit in time, or exits with a failure.
    pub async fn wait_until_stopped(&mut self) -> io::Result<()> {
        let deadline = Instant::now() + STOP_TIMEOUT;
        loop {
            match self.exit_status()? {
                Some(status) if status.success() => return Ok(()),
                Some(status) => {
                    return Err(self.error_with_log(&format!("it exited with {status}")));
                }
                None if Instant::now() < deadline => tokio::time::sleep(POLL_INTERVAL).await,
                None => return Err(self.error_with_log("it did not stop in time")),
            }
        }
    }

    /// Kills the broker.
    pub fn kill(&mut self) {
        // An error means that the process has already exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = fs::remove_file(&self.files.pid);
    }

    fn error_with_log(&self, message: &str) -> io::Error {
        let (id, tail) = (self.id, log_tail(&self.files.log));
        io::Error::other(format!(
            "broker {id} failed: {message}; the end of {}:\n{tail}",
            self.files.log.display()
        ))
    }
}

/// Returns a running broker's process ID from its PID file, provided that the process still uses
/// the broker's configuration file.
#[must_use]
pub fn running_pid(cluster: &LocalCluster, id: u32) -> Option<u32> {
    let files = NodeFiles::new(cluster, id);
    let pid: u32 = fs::read_to_string(&files.pid).ok()?.trim().parse().ok()?;
    let command = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let config = files.config.as_os_str().as_encoded_bytes();
    command
        .split(|byte| *byte == 0)
        .any(|argument| argument == config)
        .then_some(pid)
}

/// Waits for the exit of a broker that another process started and that has been asked to stop.
///
/// # Errors
/// The broker does not exit in time.
pub async fn wait_for_exit(cluster: &LocalCluster, id: u32, pid: u32) -> io::Result<()> {
    let deadline = Instant::now() + STOP_TIMEOUT;
    while running_pid(cluster, id) == Some(pid) {
        if Instant::now() >= deadline {
            return Err(io::Error::other(format!(
                "broker {id} did not stop in time"
            )));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let _ = fs::remove_file(NodeFiles::new(cluster, id).pid);
    Ok(())
}

/// Sends SIGTERM with `kill`, because the standard library can send only SIGKILL.
///
/// # Errors
/// The signal cannot be sent.
pub fn terminate(pid: u32) -> io::Result<()> {
    let kill_status = Command::new("kill").arg(pid.to_string()).status()?;
    match kill_status.success() {
        true => Ok(()),
        false => Err(io::Error::other(format!(
            "process {pid} cannot be signalled"
        ))),
    }
}

/// Returns the broker binary: the path in `MILLRACE_BIN`, else the binary next to this program,
/// else one in `PATH`.
///
/// # Errors
/// No binary is found.
pub fn find_installed() -> io::Result<PathBuf> {
    if let Some(named) = std::env::var_os(BIN_VARIABLE) {
        return Ok(named.into());
    }
    let sibling = std::env::current_exe()?.with_file_name("millrace");
    let path = std::env::var_os("PATH").unwrap_or_default();
    let in_path = std::env::split_paths(&path).map(|dir| dir.join("millrace"));
    let mut candidates = std::iter::once(sibling).chain(in_path);
    candidates
        .find(|candidate| candidate.is_file())
        .ok_or_else(|| {
            io::Error::other(format!(
                "cannot find `millrace` next to millctl or in PATH; set {BIN_VARIABLE} to its path"
            ))
        })
}
