//! Runs a real broker as a child process: starts it on a data directory, waits for its `ready`
//! line, and stops it by process ID.
//!
//! Used by the crash test and by end-to-end tests. Dropping a [`BrokerProcess`] kills it.

use std::ffi::OsString;
use std::fs::{File, OpenOptions};
use std::io::{self, BufRead, BufReader};
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

/// Startup timeout. It is far above the normal time, so only a hang or a very busy machine reaches
/// it.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout for a clean shutdown.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

/// Polling interval while a child is stopping.
const STOP_POLL: Duration = Duration::from_millis(5);

/// The environment variable that overrides the path of the broker binary.
pub const BIN_VARIABLE: &str = "MILLRACE_BIN";

/// The command that starts a broker.
#[derive(Clone, Debug)]
pub struct BrokerCommand {
    /// The binary.
    pub bin: PathBuf,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The QUIC listen address. Port 0 picks a free port.
    pub quic: SocketAddr,
    /// The file to which standard error is appended.
    pub log_file: PathBuf,
    /// Additional arguments.
    pub args: Vec<OsString>,
}

/// A running broker.
#[derive(Debug)]
pub struct BrokerProcess {
    child: Child,
    ready: Option<oneshot::Receiver<io::Result<Ready>>>,
    log_file: PathBuf,
}

/// The listen addresses of a ready broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ready {
    /// The native protocol.
    pub quic: SocketAddr,
    /// The Kafka protocol, if it is served.
    pub kafka: Option<SocketAddr>,
    /// Metrics and health, if they are served.
    pub http: Option<SocketAddr>,
}

impl BrokerCommand {
    /// Starts the process without waiting for it.
    ///
    /// # Errors
    /// The log file cannot be opened or the process cannot be started.
    pub fn spawn(&self) -> io::Result<BrokerProcess> {
        let log: File = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&self.log_file)?;
        let mut child = Command::new(&self.bin)
            .arg("serve")
            .arg("--data-dir")
            .arg(&self.data_dir)
            .args(["--quic", &self.quic.to_string()])
            .args(&self.args)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(log)
            .spawn()
            .map_err(|error| {
                io::Error::other(format!("cannot start {}: {error}", self.bin.display()))
            })?;
        let stdout = child.stdout.take().expect("standard output is piped");
        let ready = Some(await_ready_line(stdout)?);
        Ok(BrokerProcess {
            child,
            ready,
            log_file: self.log_file.clone(),
        })
    }

    /// Starts the process and waits until it is ready.
    ///
    /// # Errors
    /// The process cannot be started, exits, or is not ready in time.
    pub async fn start(&self) -> io::Result<(BrokerProcess, SocketAddr)> {
        let mut process = self.spawn()?;
        let address = process.ready().await?;
        Ok((process, address))
    }
}

impl BrokerProcess {
    /// Waits until the broker is ready and returns its QUIC address. May be called only once.
    ///
    /// # Errors
    /// The process exited or was not ready in time. The error includes the end of its log.
    pub async fn ready(&mut self) -> io::Result<SocketAddr> {
        let ready = self
            .ready
            .take()
            .ok_or_else(|| io::Error::other("`ready` was called twice"))?;
        match tokio::time::timeout(READY_TIMEOUT, ready).await {
            Ok(Ok(Ok(ready))) => Ok(ready.quic),
            Ok(Ok(Err(error))) => Err(self.error_with_log(&error.to_string())),
            Ok(Err(_)) => Err(self.error_with_log("its output was closed")),
            Err(_) => Err(self.error_with_log("it was not ready in time")),
        }
    }

    /// Returns the process ID.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Kills the process with SIGKILL.
    ///
    /// # Errors
    /// The process had already exited.
    pub fn kill(mut self) -> io::Result<()> {
        if let Some(status) = self.child.try_wait()? {
            return Err(self.error_with_log(&format!("it exited unexpectedly with {status}")));
        }
        self.child.kill()?;
        let status = self.child.wait()?;
        match status.signal() {
            Some(9) => Ok(()),
            _ => Err(self.error_with_log(&format!("it exited unexpectedly with {status}"))),
        }
    }

    /// Sends SIGTERM and waits for the process to exit.
    ///
    /// # Errors
    /// The process does not exit in time, or exits with a failure.
    pub fn stop(mut self) -> io::Result<()> {
        // The standard library can send only SIGKILL.
        let kill_status = Command::new("kill")
            .arg(self.child.id().to_string())
            .status()?;
        if !kill_status.success() {
            return Err(self.error_with_log("it could not be signalled"));
        }
        let deadline = Instant::now() + STOP_TIMEOUT;
        let status = loop {
            match self.child.try_wait()? {
                Some(status) => break status,
                None if Instant::now() < deadline => std::thread::sleep(STOP_POLL),
                None => return Err(self.error_with_log("it did not shut down in time")),
            }
        };
        self.check_exit_status(status)
    }

    fn check_exit_status(&self, status: ExitStatus) -> io::Result<()> {
        if status.success() {
            return Ok(());
        }
        Err(self.error_with_log(&format!("it exited with {status}")))
    }

    fn error_with_log(&self, message: &str) -> io::Error {
        let tail = log_tail(&self.log_file);
        io::Error::other(format!(
            "the broker failed: {message}; the end of its log:\n{tail}"
        ))
    }
}

impl Drop for BrokerProcess {
    fn drop(&mut self) {
        // The process may have exited already, and other errors cannot be reported from `drop`.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// Returns the last lines of a broker's log.
pub(crate) fn log_tail(path: &Path) -> String {
    const TAIL_LINES: usize = 15;
    let log = std::fs::read_to_string(path).unwrap_or_default();
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(TAIL_LINES)..].join("\n")
}

/// Starts a thread that reads the broker's `ready` line.
pub(crate) fn await_ready_line(
    stdout: ChildStdout,
) -> io::Result<oneshot::Receiver<io::Result<Ready>>> {
    let (sender, receiver) = oneshot::channel();
    std::thread::Builder::new()
        .name("broker-stdout".into())
        .spawn(move || {
            let mut reader = BufReader::new(stdout);
            let mut line = String::new();
            let read = reader.read_line(&mut line);
            // The receiver is gone only if the broker was killed deliberately.
            let _ = sender.send(read.and_then(|_| parse_ready(&line)));
            // Keep draining the pipe, so that the broker never writes to a closed one.
            let _ = io::copy(&mut reader, &mut io::sink());
        })?;
    Ok(receiver)
}

/// Parses `ready quic=ADDR kafka=ADDR http=ADDR`. The last two addresses are optional.
fn parse_ready(line: &str) -> io::Result<Ready> {
    if line.is_empty() {
        return Err(io::Error::other("it exited before it was ready"));
    }
    let invalid_line = || {
        io::Error::other(format!(
            "expected the ready line, got '{}'",
            line.trim_end()
        ))
    };
    let mut words = line.split_whitespace();
    if words.next() != Some("ready") {
        return Err(invalid_line());
    }
    let address = |name: &str| -> io::Result<Option<SocketAddr>> {
        let mut words = words.clone();
        let address = words.find_map(|word| word.strip_prefix(name));
        address
            .map(|address| address.parse().map_err(|_| invalid_line()))
            .transpose()
    };
    Ok(Ready {
        quic: address("quic=")?.ok_or_else(invalid_line)?,
        kafka: address("kafka=")?,
        http: address("http=")?,
    })
}

/// Returns the broker binary: the path in `MILLRACE_BIN`, else the binary next to this program,
/// else one that `cargo build` produces in this workspace.
///
/// # Errors
/// No binary exists and the build fails.
pub fn find_binary() -> io::Result<PathBuf> {
    if let Some(path) = std::env::var_os(BIN_VARIABLE) {
        return Ok(path.into());
    }
    let sibling = std::env::current_exe()?.with_file_name("millrace");
    if sibling.is_file() {
        Ok(sibling)
    } else {
        build_binary()
    }
}

/// Builds the broker from this workspace with the running program's profile and returns its path,
/// unless `MILLRACE_BIN` is set. Tests use this so that they never run a stale build.
///
/// # Errors
/// The build fails.
pub fn build_binary() -> io::Result<PathBuf> {
    if let Some(path) = std::env::var_os(BIN_VARIABLE) {
        return Ok(path.into());
    }
    let program = std::env::current_exe()?;
    let mut folder = program.parent().unwrap_or(Path::new("."));
    if folder.ends_with("deps") {
        folder = folder.parent().unwrap_or(folder);
    }
    let mut build = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    // Use the same features as `cargo test --workspace`. Others would recompile all dependencies.
    build
        .args([
            "build",
            "--quiet",
            "--workspace",
            "--examples",
            "--bin",
            "millrace",
            // Needed by tests that put load on a cluster.
            "--bin",
            "millrace-bench",
        ])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
    // Remove the package variables that cargo sets for a test, because they would trigger a rebuild
    // of dependencies.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            build.env_remove(&name);
        }
    }
    if folder.ends_with("release") {
        build.arg("--release");
    }
    if let Some(target) = folder.parent() {
        build.arg("--target-dir").arg(target);
    }
    if !build.status()?.success() {
        return Err(io::Error::other(format!(
            "the broker cannot be built; set {BIN_VARIABLE} to the path of its binary"
        )));
    }
    Ok(folder.join("millrace"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ready_line_is_parsed() {
        let line = "ready quic=127.0.0.1:4433 kafka=127.0.0.1:9092 http=127.0.0.1:80\n";
        let local = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let mut ready = Ready {
            quic: local(4433),
            kafka: Some(local(9092)),
            http: Some(local(80)),
        };
        assert_eq!(parse_ready(line).unwrap(), ready);
        (ready.kafka, ready.http) = (None, None);
        assert_eq!(parse_ready("ready quic=127.0.0.1:4433\n").unwrap(), ready);
    }

    #[test]
    fn other_lines_are_rejected() {
        for line in [
            "",
            "hello\n",
            "ready\n",
            "ready http=127.0.0.1:80\n",
            "ready quic=x\n",
            "ready quic=127.0.0.1:1 kafka=x\n",
        ] {
            assert!(parse_ready(line).is_err(), "{line}");
        }
    }
}
