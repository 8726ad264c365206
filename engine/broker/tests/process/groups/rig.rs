//! A broker in a separate process, on a temporary directory.

use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;

use millrace_testkit::process::{BrokerProcess, Launcher};

use super::client::Kafka;

/// A broker that stops when the test ends.
pub(crate) struct Rig {
    /// One process for each start. Those that have ended are kept for their logs.
    processes: Vec<BrokerProcess>,
    directory: tempfile::TempDir,
    arguments: Vec<String>,
}

impl Rig {
    /// Starts a broker with two shards and free ports.
    pub(crate) fn start() -> Self {
        Self::start_with(&[])
    }

    /// Starts a broker with these additional settings.
    pub(crate) fn start_with(settings: &[(&str, &str)]) -> Self {
        let mut arguments = vec!["--cores".to_owned(), "2".to_owned()];
        for (key, value) in settings {
            arguments.push(format!("--{}", key.replace('.', "-")));
            arguments.push((*value).to_owned());
        }
        let mut rig = Self {
            processes: Vec::new(),
            directory: tempfile::tempdir().unwrap(),
            arguments,
        };
        rig.restart();
        rig
    }

    pub(crate) fn restart(&mut self) {
        // A write beyond the file size limit then fails, as on a failing disk, instead of killing the
        // process.
        let ignore_file_size_signal = || {
            // SAFETY: a system call with plain numbers.
            unsafe { libc::signal(libc::SIGXFSZ, libc::SIG_IGN) };
            Ok(())
        };
        let launcher = Launcher::new(env!("CARGO_BIN_EXE_millrace"))
            .data_dir(self.data_dir())
            .ephemeral_ports()
            .args(&self.arguments)
            .arg("serve")
            // SAFETY: `signal` may be called between fork and exec.
            .configure(|command| unsafe { command.pre_exec(ignore_file_size_signal) });
        self.processes.push(launcher.start());
    }

    fn broker(&self) -> &BrokerProcess {
        self.processes.last().unwrap()
    }

    pub(crate) fn pid(&self) -> u32 {
        self.broker().id()
    }

    pub(crate) fn kafka_address(&self) -> SocketAddr {
        self.broker().kafka()
    }

    pub(crate) fn quic_address(&self) -> SocketAddr {
        self.broker().quic()
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    /// Opens a connection.
    pub(crate) fn kafka(&self) -> Kafka {
        Kafka::connect(self.kafka_address())
    }

    /// Kills the broker with SIGKILL.
    pub(crate) fn kill(&mut self) {
        self.processes.last_mut().unwrap().kill();
    }

    /// Shuts the broker down cleanly.
    pub(crate) fn stop(&mut self) {
        assert!(self.processes.last_mut().unwrap().terminate().success());
    }

    pub(crate) fn metrics(&self) -> String {
        self.broker().metrics()
    }

    /// The sum of a counter or a gauge over all shards.
    pub(crate) fn metric(&self, name: &str) -> u64 {
        self.broker().metric(&format!("{name}{{"))
    }
}
