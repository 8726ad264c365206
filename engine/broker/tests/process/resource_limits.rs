//! A broker that runs out of resources during startup exits with an error, or does without io_uring
//! if it may.

use std::os::unix::process::CommandExt as _;
use std::path::Path;

use millrace_testkit::client::{Kafka, batch, records};
use millrace_testkit::poll::eventually;
use millrace_testkit::process::{BrokerProcess, Launcher};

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
        .args(["--cores", "2", "--shard-pinned", "false", "--io", io])
        .ephemeral_ports()
        // SAFETY: the closure only makes system calls.
        .configure(|command| unsafe { command.pre_exec(occupy_descriptors) })
        .spawn();
    failure(&mut broker, &format!("{io} and {available} files"))
}

/// Waits for the end of startup, and returns the log unless the broker becomes ready.
fn failure(broker: &mut BrokerProcess, case: &str) -> Option<String> {
    let is_ready = || broker.stdout().starts_with("ready");
    eventually(&format!("the end of startup with {case}"), || {
        is_ready() || broker.log().lines().any(|line| line.starts_with("error: "))
    });
    if is_ready() {
        return None;
    }
    assert_eq!(broker.wait().code(), Some(3), "{}", broker.log());
    Some(broker.log())
}

#[test]
fn startup_fails_if_any_shard_cannot_create_its_executor() {
    for io in ["uring", "portable", "auto"] {
        let logs: String = (6..)
            .map_while(|available| startup_failure(io, available))
            .collect();
        assert!(logs.contains("check the limits on open files"), "{logs}");
        assert!(!logs.contains("shard 0 did not start"), "{logs}");
    }
}

/// Starts 16 shards with enough locked memory for the startup checks, but for the rings of only
/// a few shards. On some older kernels, rings need none.
fn start_with_little_locked_memory(directory: &Path, io: &str) -> BrokerProcess {
    const CAP_IPC_LOCK: libc::c_ulong = 14;
    let restrict = || {
        let limit = libc::rlimit {
            rlim_cur: 1 << 20,
            rlim_max: 1 << 20,
        };
        // SAFETY: the calls take plain numbers and a pointer to an initialized limit.
        unsafe {
            libc::setrlimit(libc::RLIMIT_MEMLOCK, &raw const limit);
            // This capability exempts root from the limit. Other users do not have it.
            libc::prctl(libc::PR_CAPBSET_DROP, CAP_IPC_LOCK, 0, 0, 0);
        }
        Ok(())
    };
    Launcher::new(env!("CARGO_BIN_EXE_millrace"))
        .data_dir(directory)
        .args(["--cores=16", "--shard-pinned=false", "--num-partitions=16"])
        .args(["--io", io])
        .ephemeral_ports()
        // SAFETY: the closure only makes system calls.
        .configure(|command| unsafe { command.pre_exec(restrict) })
        .spawn()
}

#[test]
fn all_shards_serve_if_their_rings_exceed_the_locked_memory_limit() {
    let directory = tempfile::tempdir().unwrap();
    let mut broker = start_with_little_locked_memory(directory.path(), "auto");
    assert_eq!(failure(&mut broker, "little locked memory"), None);
    let mut kafka = Kafka::connect(broker.wait_for_ready().kafka());
    kafka.topic("t");
    for partition in 0..16 {
        kafka.produce("t", partition, batch(&["kept"]));
        let fetched = records(&kafka.fetch("t", partition, 0));
        assert_eq!(fetched, [(0, "kept".to_owned())]);
    }
    let is_portable = broker.metrics().contains("io=\"portable\"");
    let log = broker.log();
    assert_eq!(log.contains("runs without it"), is_portable, "{log}");
    assert!(!log.contains("panicked"), "{log}");
}

#[test]
fn an_explicit_io_uring_is_not_replaced_for_lack_of_locked_memory() {
    let directory = tempfile::tempdir().unwrap();
    let mut broker = start_with_little_locked_memory(directory.path(), "uring");
    if let Some(log) = failure(&mut broker, "little locked memory") {
        let names_cause = log.contains("locked memory") || log.contains("can be locked");
        assert!(names_cause && !log.contains("panicked"), "{log}");
    } else {
        assert!(broker.wait_for_ready().metrics().contains("io=\"uring\""));
    }
}

#[cfg(not(feature = "system-allocator"))]
#[test]
fn shards_pin_no_huge_page() {
    let directory = tempfile::tempdir().unwrap();
    let broker = Launcher::new(env!("CARGO_BIN_EXE_millrace"))
        .data_dir(directory.path())
        .args(["--cores=2", "--io=uring"])
        .ephemeral_ports()
        .start();
    let kib = broker.status_kib("VmPin:");
    assert!(kib < 2048, "{kib} KiB");
}
