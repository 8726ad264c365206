//! A fatal signal leaves the version and a backtrace in the log, and ends the process.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::Path;
use std::process::{Child, Command, Stdio};

const VERSION: &str = concat!("millrace ", env!("CARGO_PKG_VERSION"));

/// A broker with one shard that writes no core dump.
fn millrace(data_dir: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_millrace"));
    command.env_clear().arg("--data-dir").arg(data_dir);
    command.args(["--cores", "1"]);
    for listener in ["--quic", "--kafka", "--http"] {
        command.args([listener, "127.0.0.1:0"]);
    }
    let no_core_dump = || {
        // SAFETY: zeros are a valid limit, and the call only reads it.
        unsafe { libc::setrlimit(libc::RLIMIT_CORE, &std::mem::zeroed()) };
        Ok(())
    };
    // SAFETY: the closure makes one system call.
    unsafe { command.pre_exec(no_core_dump) };
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// A running broker, which is killed on drop.
struct Broker(Child);

impl Broker {
    fn start(command: &mut Command) -> Self {
        let mut broker = Self(command.spawn().unwrap());
        let mut ready = String::new();
        let stdout = broker.0.stdout.as_mut().unwrap();
        BufReader::new(stdout).read_line(&mut ready).unwrap();
        assert!(ready.starts_with("ready"), "{ready}");
        broker
    }

    /// Sends a signal to the first thread whose name starts with `name`.
    fn signal(&self, name: &str, signal: i32) {
        let threads = std::fs::read_dir(format!("/proc/{}/task", self.0.id())).unwrap();
        let thread = threads.map(Result::unwrap).find(|thread| {
            std::fs::read_to_string(thread.path().join("comm")).is_ok_and(|it| it.starts_with(name))
        });
        let thread = thread.unwrap_or_else(|| panic!("no thread is called {name}"));
        let thread: i32 = thread.file_name().to_str().unwrap().parse().unwrap();
        // SAFETY: a system call with plain numbers.
        let code = unsafe { libc::syscall(libc::SYS_tgkill, self.0.id(), thread, signal) };
        assert_eq!(code, 0);
    }

    /// Returns the signal that ended the broker, and its log.
    fn wait(mut self) -> (Option<i32>, String) {
        let mut log = String::new();
        if let Some(stderr) = &mut self.0.stderr {
            stderr.read_to_string(&mut log).unwrap();
        }
        (self.0.wait().unwrap().signal(), log)
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn each_fatal_signal_is_logged_and_ends_the_process_on_any_thread() {
    for (signal, name, thread, caller) in [
        (libc::SIGSEGV, "SIGSEGV", "shard", "glommio"),
        (libc::SIGBUS, "SIGBUS", "millrace", "process::run"),
        (libc::SIGILL, "SIGILL", "signals", "signals::Signals"),
        (libc::SIGFPE, "SIGFPE", "shard", "glommio"),
        (libc::SIGABRT, "SIGABRT", "millrace", "process::run"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let broker = Broker::start(&mut millrace(dir.path()));
        broker.signal(thread, signal);
        let (ended_by, log) = broker.wait();
        assert_eq!(ended_by, Some(signal), "{log}");
        let first = format!("{VERSION} received fatal signal {name} on thread {thread}");
        let (_, report) = log.split_once(&first).expect(&log);
        assert!(report.contains("backtrace: +0x"), "{log}");
        assert!(report.contains(caller), "{caller} in {log}");
    }
}

#[test]
fn a_stack_overflow_is_logged_as_one() {
    let dir = tempfile::tempdir().unwrap();
    // No shard fits into the smallest stack that a thread can have.
    let child = millrace(dir.path()).env("RUST_MIN_STACK", "1").spawn();
    let (ended_by, log) = Broker(child.unwrap()).wait();
    assert_eq!(ended_by, Some(libc::SIGSEGV), "{log}");
    let first = format!("{VERSION} received fatal signal SIGSEGV (stack overflow)");
    assert!(log.contains(&first), "{log}");
    assert!(log.contains("backtrace: +0x"), "{log}");
}

#[test]
fn the_report_is_json_in_a_json_log() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(millrace(dir.path()).env("MILLRACE_LOG_FORMAT", "json"));
    broker.signal("shard", libc::SIGSEGV);
    let (_, log) = broker.wait();
    let report = log.lines().filter(|line| line.contains("signals::fatal"));
    let report: Vec<serde_json::Value> = report.map(|it| it.parse().unwrap()).collect();
    assert!(report.len() > 2, "{log}");
    let first = report[0]["fields"]["message"].as_str().unwrap();
    assert!(first.starts_with(VERSION), "{log}");
}

#[test]
fn a_log_that_blocks_does_not_keep_the_process_alive() {
    let dir = tempfile::tempdir().unwrap();
    let (_unread, mut log) = io::pipe().unwrap();
    let broker = Broker::start(millrace(dir.path()).stderr(log.try_clone().unwrap()));
    let descriptor = std::os::fd::AsRawFd::as_raw_fd(&log);
    // SAFETY: system calls with plain numbers, on a descriptor that `log` keeps open.
    let set_flags = |flags: i32| unsafe { libc::fcntl(descriptor, libc::F_SETFL, flags) };
    set_flags(libc::O_NONBLOCK);
    while log.write(b"\n").is_ok() {}
    set_flags(0);
    broker.signal("millrace", libc::SIGBUS);
    assert_eq!(broker.wait().0, Some(libc::SIGBUS));
}

#[test]
fn a_signal_on_the_reporter_thread_ends_the_process() {
    let dir = tempfile::tempdir().unwrap();
    let broker = Broker::start(&mut millrace(dir.path()));
    broker.signal("crash-report", libc::SIGSEGV);
    let (ended_by, log) = broker.wait();
    assert_eq!(ended_by, Some(libc::SIGSEGV), "{log}");
}
