//! Tests what the host sees of a shard: its waits for I/O, and the CPUs of its threads.

use std::os::fd::OwnedFd;
use std::time::Duration;

use millrace_runtime::{Handle, Kind, StartOptions, affinity, blocking, confine_workers, uring};

fn thread_id() -> libc::pid_t {
    // SAFETY: a system call without arguments.
    unsafe { libc::gettid() }
}

/// Returns the value after `name` in a file of `/proc`.
fn proc_field(file: &str, name: &str) -> Option<String> {
    let text = std::fs::read_to_string(format!("/proc/{file}")).ok()?;
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    Some(value.trim().to_owned())
}

fn thread_status(thread: impl std::fmt::Display, name: &str) -> Option<String> {
    proc_field(&format!("self/task/{thread}/status"), name)
}

fn temporary_file() -> Handle {
    Handle::from(OwnedFd::from(tempfile::tempfile().unwrap()))
}

/// The kernel reports only the host's total, which includes other processes. With the fault, it is
/// never below the number of sleeping shards.
#[test]
fn idle_shards_do_not_count_as_waiting_for_io() {
    const SHARDS: usize = 6;
    for is_old_kernel in [false, true] {
        let (stop, stopped) = flume::bounded::<()>(0);
        let (idle, threads) = flume::unbounded();
        let start = |_| {
            let options = StartOptions {
                name: "idle".to_owned(),
                core: None,
                kind: Kind::Uring,
            };
            let (stopped, idle) = (stopped.clone(), idle.clone());
            millrace_runtime::start(&options, async move || {
                if is_old_kernel {
                    uring::nap_as_on_old_kernels();
                }
                // Completed, failed and abandoned operations are no longer in flight.
                let file = temporary_file();
                drop(millrace_runtime::write(&file, vec![1; 4096], 0));
                millrace_runtime::sync(&file).await.unwrap();
                let missing = millrace_runtime::open_directory("/proc/missing".as_ref());
                assert!(missing.await.is_err());
                idle.send(thread_id()).unwrap();
                let _ = stopped.recv_async().await;
            })
        };
        let shards: Vec<_> = (0..SHARDS).map(start).collect();
        let threads: Vec<_> = threads.iter().take(SHARDS).collect();
        let is_asleep = |thread| thread_status(thread, "State:").unwrap().starts_with('S');
        let waiting = || {
            proc_field("stat", "procs_blocked")
                .unwrap()
                .parse::<usize>()
        };
        let is_quiet = (0..3000).any(|_| {
            std::thread::sleep(Duration::from_millis(10));
            threads.iter().all(is_asleep) && waiting().unwrap() < SHARDS
        });
        assert!(is_quiet, "old kernel: {is_old_kernel}");
        drop(stop);
        for shard in shards {
            shard.unwrap().join().unwrap();
        }
    }
}

#[test]
fn a_shard_and_its_workers_run_on_their_cpus() {
    let allowed = affinity::allowed().unwrap();
    let (core, worker_cpu) = (allowed[0], allowed[allowed.len() - 1]);
    for kind in [Kind::Uring, Kind::Portable] {
        let options = StartOptions {
            name: "confined".to_owned(),
            core: Some(core),
            kind,
        };
        let shard = millrace_runtime::start(&options, async move || {
            confine_workers(&[worker_cpu]).unwrap();
            assert_eq!(affinity::allowed().unwrap(), [core]);
            assert_eq!(blocking(affinity::allowed).await.unwrap(), [worker_cpu]);
            // A sync always runs on a worker.
            millrace_runtime::sync(&temporary_file()).await.unwrap();
            let name = match kind {
                Kind::Uring => format!("iou-wrk-{}", thread_id()),
                _ => "confined-io".to_owned(),
            };
            let threads = std::fs::read_dir("/proc/self/task").unwrap();
            let threads = threads.map(|entry| entry.unwrap().file_name().into_string().unwrap());
            let workers = threads.filter(|id| thread_status(id, "Name:").as_ref() == Some(&name));
            let cpus = workers.filter_map(|id| thread_status(id, "Cpus_allowed_list:"));
            let mut cpus: Vec<_> = cpus.collect();
            cpus.dedup();
            assert_eq!(cpus, [worker_cpu.to_string()], "on {kind}");
        });
        shard.unwrap().join().unwrap();
    }
}
