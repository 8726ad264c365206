//! A real broker on a temporary directory, and helpers that run `millctl` against it.

#![allow(dead_code, reason = "each test uses its part")]

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::OnceLock;

use millctl::broker::{BrokerCommand, BrokerProcess, build_binary};
use millrace_client::{ConnectOptions, Trust};
use millrace_testkit::poll::eventually;
use millrace_testkit::ports::free_address;
use tempfile::TempDir;

/// Returns the broker binary, which is built once per test program.
pub(crate) fn broker_bin() -> PathBuf {
    static BIN: OnceLock<PathBuf> = OnceLock::new();
    BIN.get_or_init(|| build_binary().unwrap()).clone()
}

/// Kills a process and waits until all its threads have ended, which releases its locks.
pub(crate) fn kill(pid: &str) {
    let sent = Command::new("kill").args(["-KILL", pid]).status();
    assert!(sent.unwrap().success());
    eventually("the end of a killed process", || {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).ok();
        status.is_none_or(|it| it.contains("State:\tZ") && it.contains("Threads:\t1\n"))
    });
}

/// Copies a directory to a path that does not exist.
pub(crate) fn copy_directory(from: &Path, to: &Path) {
    let copied = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(copied.unwrap().success());
}

/// A broker owned by one test.
pub(crate) struct TestBroker {
    dir: TempDir,
    command: BrokerCommand,
    process: Option<BrokerProcess>,
}

impl TestBroker {
    pub(crate) fn start() -> Self {
        Self::start_with(&[])
    }

    /// Starts a broker with these additional arguments.
    pub(crate) fn start_with(args: &[&str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let command = BrokerCommand {
            bin: broker_bin(),
            data_dir: dir.path().join("data"),
            quic: free_address(),
            log_file: dir.path().join("broker.log"),
            args: ["--http", "127.0.0.1:0"]
                .iter()
                .chain(
                    ["--kafka", "none"]
                        .iter()
                        .filter(|_| !args.contains(&"--kafka")),
                )
                .chain(args)
                .map(Into::into)
                .collect(),
        };
        let mut broker = Self {
            dir,
            command,
            process: None,
        };
        broker.restart();
        broker
    }

    /// Restarts the broker in the same place after [`TestBroker::stop`] or [`TestBroker::kill`].
    pub(crate) fn restart(&mut self) {
        self.try_start().unwrap();
    }

    /// Like [`TestBroker::restart`], for a broker that may refuse to start.
    pub(crate) fn try_start(&mut self) -> std::io::Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let (process, _) = runtime.block_on(self.command.start())?;
        self.process = Some(process);
        Ok(())
    }

    pub(crate) fn stop(&mut self) {
        self.process.take().unwrap().stop().unwrap();
    }

    pub(crate) fn kill(&mut self) {
        self.process.take().unwrap().kill().unwrap();
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.as_ref().unwrap().id()
    }

    pub(crate) fn address(&self) -> std::net::SocketAddr {
        self.command.quic
    }

    pub(crate) fn data_dir(&self) -> &Path {
        &self.command.data_dir
    }

    /// Returns the client options for this broker.
    pub(crate) fn options(&self) -> ConnectOptions {
        let trust = Trust::FirstUse(self.dir.path().join("known_brokers"));
        ConnectOptions::new(self.command.quic, trust)
    }

    /// `millctl` with these arguments, for this broker.
    pub(crate) fn millctl(&self, args: &[&str]) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_millctl"));
        command
            .args(args)
            .env("MILLRACE_BROKER", self.command.quic.to_string())
            .env(
                "MILLRACE_KNOWN_BROKERS",
                self.dir.path().join("known_brokers"),
            );
        command
    }

    /// Runs `millctl` with this standard input.
    pub(crate) fn run(&self, args: &[&str], stdin: &[u8]) -> Output {
        let mut child = self
            .millctl(args)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut input = child.stdin.take().unwrap();
        let bytes = stdin.to_vec();
        // A command that exits early may close the pipe.
        let feeder = std::thread::spawn(move || drop(input.write_all(&bytes)));
        let output = child.wait_with_output().unwrap();
        feeder.join().unwrap();
        output
    }

    /// Runs `millctl`, which must succeed, and returns its output.
    pub(crate) fn ok(&self, args: &[&str], stdin: &[u8]) -> Vec<u8> {
        let output = self.run(args, stdin);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success(),
            "millctl {args:?}: {}\n{stderr}",
            output.status
        );
        output.stdout
    }

    /// Runs `millctl`, which must fail with this exit code, and returns its error output.
    pub(crate) fn fails(&self, exit_code: i32, args: &[&str], stdin: &[u8]) -> String {
        let output = self.run(args, stdin);
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(
            output.status.code(),
            Some(exit_code),
            "millctl {args:?}: {stderr}"
        );
        stderr
    }
}
