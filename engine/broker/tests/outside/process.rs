//! A broker process whose output goes to files.

use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{Duration, Instant};

/// The test timeout.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A broker process, which is killed on drop.
pub(crate) struct Process {
    child: Child,
    directory: PathBuf,
}

impl Process {
    /// Starts a broker with `server.properties` and its data in `directory`.
    pub(crate) fn start(directory: &Path, properties: &str, variables: &[(&str, String)]) -> Self {
        Self::start_on(1, directory, properties, variables)
    }

    /// Like [`Self::start`], with this number of shards.
    pub(crate) fn start_on(
        cores: u8,
        directory: &Path,
        properties: &str,
        variables: &[(&str, String)],
    ) -> Self {
        let file = directory.join("server.properties");
        fs::write(&file, properties).unwrap();
        let child = Command::new(env!("CARGO_BIN_EXE_millrace"))
            .args([
                "serve",
                "--cores",
                &cores.to_string(),
                "--http",
                "127.0.0.1:0",
                "--data-dir",
            ])
            .arg(directory.join("data"))
            .arg("--config")
            .arg(file)
            .env_clear()
            .env("MILLRACE_SHARD_PINNED", "false")
            .envs(variables.iter().cloned())
            .stdout(File::create(directory.join("stdout")).unwrap())
            .stderr(File::create(directory.join("stderr")).unwrap())
            .spawn()
            .unwrap();
        let directory = directory.to_owned();
        Self { child, directory }
    }

    /// Waits for the process to end, and returns its exit code.
    pub(crate) fn exit_code(&mut self) -> Option<i32> {
        eventually("the exit", || self.child.try_wait().unwrap()).code()
    }

    /// Waits for the `ready` line, and returns its Kafka address.
    pub(crate) fn ready(&mut self) -> SocketAddr {
        eventually("the ready line", || {
            assert_eq!(self.child.try_wait().unwrap(), None, "{}", self.log());
            let line = self.stdout();
            let mut words = line.strip_suffix('\n')?.split_whitespace();
            words.find_map(|word| word.strip_prefix("kafka=")?.parse().ok())
        })
    }

    /// Replaces the configuration file and sends SIGHUP.
    pub(crate) fn reload(&self, properties: &str) {
        fs::write(self.directory.join("server.properties"), properties).unwrap();
        self.signal("HUP");
    }

    pub(crate) fn signal(&self, name: &str) {
        let mut kill = Command::new("kill");
        kill.args(["-s", name, &self.child.id().to_string()]);
        assert!(kill.status().unwrap().success());
    }

    /// Waits until the log contains `part`.
    pub(crate) fn logged(&self, part: &str) {
        eventually(part, || self.log().contains(part).then_some(()));
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.directory.join("stderr")).unwrap()
    }

    pub(crate) fn stdout(&self) -> String {
        fs::read_to_string(self.directory.join("stdout")).unwrap()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process has already exited if the test waited for it.
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("{}", self.log());
        }
    }
}

/// Retries `attempt` until it returns a value.
pub(crate) fn eventually<T>(what: &str, mut attempt: impl FnMut() -> Option<T>) -> T {
    let started_at = Instant::now();
    loop {
        if let Some(done) = attempt() {
            return done;
        }
        assert!(
            started_at.elapsed() < TIMEOUT,
            "timed out waiting for: {what}"
        );
        std::thread::sleep(Duration::from_millis(20));
    }
}
