//! A broker that runs out of resources during startup exits with an error.

use std::os::unix::process::CommandExt as _;

use millrace_testkit::poll::eventually;
use millrace_testkit::process::Launcher;

/// Passes the startup checks, which do not count inherited descriptors.
const LIMIT: i32 = 1024;

/// Returns the log of a broker that can open only `available` files, unless it becomes ready.
fn startup_failure(io: &str, available: i32) -> Option<String> {
    let occupy_descriptors = move || {
        let limit = libc::rlimit {
            rlim_cur: LIMIT as u64,
            rlim_max: LIMIT as u64,
        };
        // SAFETY: the calls take plain numbers and a pointer to an initialized limit.
        unsafe {
            libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit);
            for descriptor in 3 + available..LIMIT {
                libc::dup2(0, descriptor);
            }
        }
        Ok(())
    };
    let directory = tempfile::tempdir().unwrap();
    let mut broker = Launcher::new(env!("CARGO_BIN_EXE_millrace"))
        .data_dir(directory.path())
        // To pin a shard, glommio reads the CPU topology, and panics if that fails.
        .args(["--cores", "2", "--shard-pinned", "false", "--io", io])
        .ephemeral_ports()
        // SAFETY: the closure only makes system calls.
        .configure(|command| unsafe { command.pre_exec(occupy_descriptors) })
        .spawn();
    let is_ready = || broker.stdout().starts_with("ready");
    eventually(
        &format!("the end of startup with {io} and {available} files"),
        || is_ready() || broker.log().lines().any(|line| line.starts_with("error: ")),
    );
    if is_ready() {
        return None;
    }
    assert_eq!(broker.wait().code(), Some(3), "{}", broker.log());
    Some(broker.log())
}

#[test]
fn startup_fails_if_any_shard_cannot_create_its_executor() {
    for io in ["uring", "portable"] {
        let logs: String = (6..)
            .map_while(|available| startup_failure(io, available))
            .collect();
        assert!(logs.contains("check the limits on open files"), "{logs}");
        assert!(!logs.contains("shard 0 did not start"), "{logs}");
    }
}
