//! Tests the CPUs on which the threads of a broker run.

use std::fs;

use millrace_config::cpu_list::CpuList;
use millrace_runtime::affinity;
use millrace_testkit::client::{Kafka, batch};
use millrace_testkit::process::{BrokerProcess, Launcher};

/// Returns a launcher for a broker whose `/sys` is below `root`.
fn launcher(root: &tempfile::TempDir, settings: &[&str]) -> Launcher {
    Launcher::new(env!("CARGO_BIN_EXE_millrace"))
        .env("MILLRACE_TEST_KERNEL", root.path())
        .data_dir(root.path().join("data"))
        .ephemeral_ports()
        .args(settings)
}

/// Returns the name and the CPUs of each thread, after a write has started the workers.
fn threads(broker: &BrokerProcess) -> Vec<(String, CpuList)> {
    let mut kafka = Kafka::connect(broker.kafka());
    kafka.topic("t");
    kafka.produce("t", 0, batch(&["written"]));
    let read = |thread: fs::DirEntry| {
        let status = fs::read_to_string(thread.path().join("status")).ok()?;
        let field = |name| status.lines().find_map(|line| line.strip_prefix(name));
        let cpus = CpuList::parse(field("Cpus_allowed_list:")?)?;
        Some((field("Name:")?.trim().to_owned(), cpus))
    };
    let threads = fs::read_dir(format!("/proc/{}/task", broker.id())).unwrap();
    threads.flatten().filter_map(read).collect()
}

#[test]
fn all_threads_stay_within_the_cpu_list() {
    let cpu = *affinity::allowed().unwrap().last().unwrap();
    for (io, pinned) in [("uring", "true"), ("uring", "false"), ("portable", "true")] {
        let (root, list) = (tempfile::tempdir().unwrap(), cpu.to_string());
        let settings = ["--cpu-list", &list, "--io", io, "--shard-pinned", pinned];
        for (name, cpus) in threads(&launcher(&root, &settings).start()) {
            assert_eq!(cpus.as_slice(), [cpu], "{name} on {io}");
            assert!(!name.starts_with("shard-1"), "one CPU gives one shard");
        }
    }
}

#[test]
fn a_shard_and_its_workers_run_on_the_node_of_the_network_card() {
    let (root, allowed) = (tempfile::tempdir().unwrap(), affinity::allowed().unwrap());
    let (last, others) = allowed.split_last().unwrap();
    let others = CpuList::from_iter(others.iter().copied());
    for (path, text) in [
        ("devices/system/node/node0/cpulist", others.to_string()),
        ("devices/system/node/node1/cpulist", last.to_string()),
        ("class/net/eth0/device", String::new()),
        ("class/net/eth0/operstate", "up".to_owned()),
        ("class/net/eth0/numa_node", "1".to_owned()),
    ] {
        let path = root.path().join("sys").join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    let broker = launcher(&root, &["--cores=1", "--shard-pinned=true"]).start();
    let mut threads = threads(&broker);
    threads.retain(|(name, _)| name.starts_with("shard-") || name.starts_with("iou-wrk"));
    assert!(threads.len() > 1, "{threads:?}");
    for (name, cpus) in threads {
        assert_eq!(cpus.as_slice(), [*last], "{name}");
    }
}

#[test]
fn an_unavailable_cpu_is_refused_with_the_allowed_ones() {
    let allowed = CpuList::from_iter(affinity::allowed().unwrap());
    for command in ["serve", "check", "tune"] {
        let root = tempfile::tempdir().unwrap();
        let mut broker = launcher(&root, &["--cpu-list=5000"]).arg(command).spawn();
        assert_eq!(broker.wait().code(), Some(2), "{command}");
        let expected = format!("5000; the allowed CPUs are {allowed}.");
        assert!(broker.log().contains(&expected), "{}", broker.log());
        assert!(!root.path().join("data").exists());
    }
}
