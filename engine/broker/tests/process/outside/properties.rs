//! Brokers that are configured by a `server.properties` file.

use std::fs;
use std::path::Path;

use millrace_testkit::process::{BrokerProcess, Launcher};

const FILE: &str = "server.properties";

/// Returns the launcher of a broker with its configuration file and its data in `directory`.
pub(crate) fn launcher(cores: u8, directory: &Path, properties: &str) -> Launcher {
    let file = directory.join(FILE);
    fs::write(&file, properties).unwrap();
    Launcher::new(env!("CARGO_BIN_EXE_millrace"))
        .args(["serve", "--cores", &cores.to_string()])
        .args(["--http", "127.0.0.1:0"])
        .data_dir(directory.join("data"))
        .arg("--config")
        .arg(file)
        .env("MILLRACE_SHARD_PINNED", "false")
}

/// Replaces the configuration file and sends SIGHUP.
pub(crate) fn reload(broker: &mut BrokerProcess, directory: &Path, properties: &str) {
    fs::write(directory.join(FILE), properties).unwrap();
    broker.signal(libc::SIGHUP);
}
