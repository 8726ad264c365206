//! Runs a broker as a child process of a test.
//!
//! Output goes to unnamed files, because a pipe that nothing reads would fill and block the broker.
//! The process is killed on drop. `PR_SET_PDEATHSIG` is not used: it would kill the broker when the
//! thread that started it ends.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};

use crate::poll::eventually;

/// Builds the command of a [`BrokerProcess`].
#[must_use]
pub struct Launcher {
    command: Command,
    stdout: File,
    log: File,
}

impl Launcher {
    /// The program starts with an empty environment, so that no variable changes its settings.
    pub fn new(program: impl AsRef<OsStr>) -> Self {
        let [stdout, log] = [(); 2].map(|()| tempfile::tempfile().unwrap());
        let mut command = Command::new(program);
        command
            .env_clear()
            .stdin(Stdio::null())
            .stdout(stdout.try_clone().unwrap())
            .stderr(log.try_clone().unwrap());
        Self {
            command,
            stdout,
            log,
        }
    }

    pub fn data_dir(self, path: impl AsRef<Path>) -> Self {
        self.arg("--data-dir").arg(path.as_ref())
    }

    /// Lets the kernel choose loopback ports for all three protocols. A broker that must keep its
    /// address across a restart needs [`crate::ports::free_address`] instead.
    pub fn ephemeral_ports(self) -> Self {
        let listeners = ["--quic", "--kafka", "--http"];
        self.args(listeners.into_iter().flat_map(|it| [it, "127.0.0.1:0"]))
    }

    pub fn arg(self, argument: impl AsRef<OsStr>) -> Self {
        self.args([argument])
    }

    pub fn args(self, arguments: impl IntoIterator<Item = impl AsRef<OsStr>>) -> Self {
        self.configure(|command| command.args(arguments))
    }

    pub fn env(self, name: &str, value: impl AsRef<OsStr>) -> Self {
        self.configure(|command| command.env(name, value))
    }

    /// Changes anything else, such as a standard stream, a resource limit or a system call filter.
    pub fn configure(mut self, change: impl FnOnce(&mut Command) -> &mut Command) -> Self {
        change(&mut self.command);
        self
    }

    /// Starts the process and waits for its `ready` line.
    #[track_caller]
    pub fn start(self) -> BrokerProcess {
        let mut process = self.spawn();
        process.wait_for_ready();
        process
    }

    /// Starts the process without waiting for it.
    pub fn spawn(mut self) -> BrokerProcess {
        BrokerProcess {
            child: self.command.spawn().unwrap(),
            stdout: self.stdout,
            log: self.log,
            log_position: 0,
        }
    }
}

/// A broker process. On drop it is killed, and its log is printed if the test has failed.
pub struct BrokerProcess {
    child: Child,
    stdout: File,
    log: File,
    /// The number of lines that `wait_for_log` has consumed.
    log_position: usize,
}

impl BrokerProcess {
    /// Waits for the `ready` line. The addresses are known from then on.
    #[track_caller]
    pub fn wait_for_ready(&mut self) -> &Self {
        let line = self.wait_for_first_line();
        assert!(line.starts_with("ready "), "{line}");
        assert_eq!(self.exit_status(), None, "the broker has exited");
        self
    }

    /// Waits for the first line of standard output.
    #[track_caller]
    pub fn wait_for_first_line(&mut self) -> String {
        self.wait_for_output("the first line of output", |process| {
            Some(process.stdout().split_once('\n')?.0.to_owned())
        })
    }

    /// Returns the next log line that contains `part`, with its line break. Each call continues
    /// after the line that the previous call returned.
    #[track_caller]
    pub fn wait_for_log(&mut self, part: &str) -> String {
        let (index, line) = self.wait_for_output(part, |process| {
            let log = process.log();
            let lines = log.split_inclusive('\n').enumerate();
            let mut lines = lines.skip(process.log_position);
            let (index, line) = lines.find(|(_, it)| it.ends_with('\n') && it.contains(part))?;
            Some((index, line.to_owned()))
        });
        self.log_position = index + 1;
        line
    }

    /// Waits for the process to exit.
    #[track_caller]
    pub fn wait(&mut self) -> ExitStatus {
        eventually("the broker's exit", || self.exit_status())
    }

    /// Sends a signal, such as `libc::SIGHUP`, to the running process.
    #[track_caller]
    pub fn signal(&mut self, signal: i32) {
        assert_eq!(self.exit_status(), None, "the broker has exited");
        // SAFETY: a system call with plain numbers. The child is not reaped, so the ID is its own.
        let code = unsafe { libc::kill(self.id().cast_signed(), signal) };
        assert_eq!(code, 0, "{}", io::Error::last_os_error());
    }

    /// Sends SIGTERM and waits for the process to exit.
    #[track_caller]
    #[must_use]
    pub fn terminate(&mut self) -> ExitStatus {
        self.signal(libc::SIGTERM);
        self.wait()
    }

    /// Sends SIGKILL to the running process and waits for it to exit.
    #[track_caller]
    pub fn kill(&mut self) {
        self.signal(libc::SIGKILL);
        assert_eq!(self.child.wait().unwrap().code(), None);
    }

    /// Closes standard input, if it was configured as a pipe.
    pub fn close_stdin(&mut self) {
        self.child.stdin = None;
    }

    pub fn id(&self) -> u32 {
        self.child.id()
    }

    pub fn quic(&self) -> SocketAddr {
        self.address("quic")
    }

    pub fn kafka(&self) -> SocketAddr {
        self.address("kafka")
    }

    pub fn http(&self) -> SocketAddr {
        self.address("http")
    }

    /// Returns a listener's address from the `ready` line.
    pub fn address(&self, listener: &str) -> SocketAddr {
        let stdout = self.stdout();
        let mut words = stdout.split_whitespace();
        let address = words.find_map(|word| word.strip_prefix(listener)?.strip_prefix('='));
        let address = address.unwrap_or_else(|| panic!("no {listener} address in `{stdout}`"));
        address.parse().unwrap()
    }

    /// Returns a size from the process's status file, such as `VmHWM:`.
    pub fn status_kib(&self, field: &str) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.id())).unwrap();
        let value = status.lines().find_map(|line| line.strip_prefix(field));
        let kib = value.unwrap().split_whitespace().next().unwrap();
        kib.parse().unwrap()
    }

    /// Returns standard output so far.
    pub fn stdout(&self) -> String {
        contents(&self.stdout)
    }

    /// Returns standard error so far.
    pub fn log(&self) -> String {
        contents(&self.log)
    }

    /// Returns the response to `GET /metrics`.
    pub fn metrics(&self) -> String {
        let mut http = TcpStream::connect(self.http()).unwrap();
        http.write_all(b"GET /metrics HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n")
            .unwrap();
        let mut text = String::new();
        http.read_to_string(&mut text).unwrap();
        text
    }

    /// Sums the metric lines that start with `prefix`.
    pub fn metric(&self, prefix: &str) -> u64 {
        let text = self.metrics();
        let lines = text.lines().filter(|line| line.starts_with(prefix));
        let values = lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap());
        values.sum()
    }

    #[track_caller]
    fn wait_for_output<T>(&mut self, description: &str, find: impl Fn(&Self) -> Option<T>) -> T {
        eventually(description, || {
            // The status is read first, so that the output of a process that has exited is complete.
            match (self.exit_status(), find(self)) {
                (Some(status), None) => {
                    panic!("the broker ended with {status} before: {description}")
                }
                (_, found) => found,
            }
        })
    }

    fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().unwrap()
    }
}

impl Drop for BrokerProcess {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("the log of process {}:\n{}", self.id(), self.log());
        }
    }
}

/// Reads a file without moving its offset, which the child shares.
fn contents(file: &File) -> String {
    let mut bytes = vec![0; usize::try_from(file.metadata().unwrap().len()).unwrap()];
    file.read_exact_at(&mut bytes, 0).unwrap();
    String::from_utf8_lossy(&bytes).into_owned()
}
