//! A fatal signal leaves the version and a backtrace in the log, and ends the process.

use std::io::{self, Write as _};
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::path::Path;

use millrace_testkit::process::{BrokerProcess, Launcher};

const VERSION: &str = concat!("millrace ", env!("CARGO_PKG_VERSION"));

/// A broker with one shard that writes no core dump.
fn millrace(data_dir: &Path) -> Launcher {
    let no_core_dump = || {
        // SAFETY: zeros are a valid limit, and the call only reads it.
        unsafe { libc::setrlimit(libc::RLIMIT_CORE, &std::mem::zeroed()) };
        Ok(())
    };
    Launcher::new(env!("CARGO_BIN_EXE_millrace"))
        .data_dir(data_dir)
        .args(["--cores", "1"])
        .ephemeral_ports()
        // SAFETY: the closure makes one system call.
        .configure(|command| unsafe { command.pre_exec(no_core_dump) })
}

/// Sends a signal to the first thread whose name starts with `name`.
fn signal_thread(broker: &BrokerProcess, name: &str, signal: i32) {
    let threads = std::fs::read_dir(format!("/proc/{}/task", broker.id())).unwrap();
    let thread = threads.map(Result::unwrap).find(|thread| {
        std::fs::read_to_string(thread.path().join("comm")).is_ok_and(|it| it.starts_with(name))
    });
    let thread = thread.unwrap_or_else(|| panic!("no thread is called {name}"));
    let thread: i32 = thread.file_name().to_str().unwrap().parse().unwrap();
    // SAFETY: a system call with plain numbers.
    let code = unsafe { libc::syscall(libc::SYS_tgkill, broker.id(), thread, signal) };
    assert_eq!(code, 0);
}

/// Returns the signal that ended the broker, and its log.
fn wait(broker: &mut BrokerProcess) -> (Option<i32>, String) {
    (broker.wait().signal(), broker.log())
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
        let mut broker = millrace(dir.path()).start();
        signal_thread(&broker, thread, signal);
        let (ended_by, log) = wait(&mut broker);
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
    let mut broker = millrace(dir.path()).env("RUST_MIN_STACK", "1").spawn();
    let (ended_by, log) = wait(&mut broker);
    assert_eq!(ended_by, Some(libc::SIGSEGV), "{log}");
    let first = format!("{VERSION} received fatal signal SIGSEGV (stack overflow)");
    assert!(log.contains(&first), "{log}");
    assert!(log.contains("backtrace: +0x"), "{log}");
}

#[test]
fn the_report_is_json_in_a_json_log() {
    let dir = tempfile::tempdir().unwrap();
    let mut broker = millrace(dir.path())
        .env("MILLRACE_LOG_FORMAT", "json")
        .start();
    signal_thread(&broker, "shard", libc::SIGSEGV);
    let (_, log) = wait(&mut broker);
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
    let mut broker = millrace(dir.path())
        .configure(|it| it.stderr(log.try_clone().unwrap()))
        .start();
    let descriptor = std::os::fd::AsRawFd::as_raw_fd(&log);
    // SAFETY: system calls with plain numbers, on a descriptor that `log` keeps open.
    let set_flags = |flags: i32| unsafe { libc::fcntl(descriptor, libc::F_SETFL, flags) };
    set_flags(libc::O_NONBLOCK);
    while log.write(b"\n").is_ok() {}
    set_flags(0);
    signal_thread(&broker, "millrace", libc::SIGBUS);
    assert_eq!(broker.wait().signal(), Some(libc::SIGBUS));
}

#[test]
fn a_signal_on_the_reporter_thread_ends_the_process() {
    let dir = tempfile::tempdir().unwrap();
    let mut broker = millrace(dir.path()).start();
    signal_thread(&broker, "crash-report", libc::SIGSEGV);
    let (ended_by, log) = wait(&mut broker);
    assert_eq!(ended_by, Some(libc::SIGSEGV), "{log}");
}
