//! The procedures of `docs/backup.md` on three real brokers.

use std::fs;
use std::path::PathBuf;

use millrace_model::ErrorCode;
use millrace_testkit::poll::eventually;
use millrace_testkit::transactional_producer::{Flow, Producer};

use super::rig::Cluster;
use super::transactions::{TRANSACTION, coordinator};
use crate::support::copy_directory;

fn data_dir(cluster: &Cluster, broker: usize) -> PathBuf {
    cluster.dir().join(format!("broker-{broker}/data"))
}

fn backup_dir(cluster: &Cluster, broker: usize) -> PathBuf {
    cluster.dir().join(format!("backup-{broker}"))
}

/// Copies the directory of a broker that is stopped meanwhile.
fn back_up(cluster: &mut Cluster, broker: usize) {
    cluster.stop(broker);
    copy_directory(&data_dir(cluster, broker), &backup_dir(cluster, broker));
    cluster.start_missing();
    cluster.wait_until_healthy();
}

fn restore(cluster: &Cluster, broker: usize) {
    fs::remove_dir_all(data_dir(cluster, broker)).unwrap();
    copy_directory(&backup_dir(cluster, broker), &data_dir(cluster, broker));
}

fn move_metadata_aside(cluster: &Cluster, broker: usize) {
    let aside = cluster.dir().join(format!("metadata-{broker}"));
    fs::rename(data_dir(cluster, broker).join("metadata"), aside).unwrap();
}

fn produce(cluster: &Cluster, topic: &str, value: &str) {
    cluster.run(1, &format!("produce {topic}"), value).unwrap();
}

/// Returns the values that `consume` prints with these arguments.
fn consume(cluster: &Cluster, args: &str) -> Vec<String> {
    let lines = cluster.run(1, &format!("consume {args}"), "").unwrap();
    let value = |line: &str| line.parse::<serde_json::Value>().unwrap()["value"].clone();
    let values = lines.lines().map(value);
    values.map(|it| it.as_str().unwrap().to_owned()).collect()
}

fn transactional_producer(cluster: &Cluster, id: &str) -> Producer {
    eventually("a transactional producer", || {
        let mut kafka = cluster.connect(coordinator(cluster, 1, TRANSACTION, id)?);
        Producer::try_begin(&mut kafka, id, Flow::Tv2, 600_000).ok()
    })
}

#[test]
fn one_restored_broker_catches_up_and_keeps_its_unreplicated_partitions() {
    let mut cluster = Cluster::start();
    cluster.create("orders", &[2, 1, 3]);
    cluster.create("scratch", &[2]);
    let alter = "topic alter scratch --config min.insync.replicas=1";
    cluster.run(1, alter, "").unwrap();
    ["orders", "scratch"]
        .iter()
        .for_each(|it| produce(&cluster, it, "a"));
    back_up(&mut cluster, 2);
    ["orders", "scratch"]
        .iter()
        .for_each(|it| produce(&cluster, it, "b"));

    cluster.stop(2);
    restore(&cluster, 2);
    move_metadata_aside(&cluster, 2);
    cluster.start_missing();
    cluster.wait_until_healthy();
    ["orders", "scratch"]
        .iter()
        .for_each(|it| produce(&cluster, it, "c"));
    assert_eq!(consume(&cluster, "orders"), ["a", "b", "c"]);
    assert_eq!(consume(&cluster, "scratch"), ["a", "c"]);
    cluster.run(1, "cluster verify", "").unwrap();
}

#[test]
fn all_brokers_return_to_backups_of_different_ages() {
    let mut cluster = Cluster::start();
    cluster.create("orders", &[1, 2, 3]);
    cluster.create("payments", &[1, 2, 3]);
    produce(&cluster, "orders", "a");
    assert_eq!(consume(&cluster, "orders --group billing"), ["a"]);
    let mut open = transactional_producer(&cluster, "till");
    eventually("an open transaction", || {
        let leader = usize::try_from(cluster.partition(1, "payments").leader_id).ok()?;
        open.sequence = 0;
        let code = open.produce(&mut cluster.connect(leader), "payments", &["open"]);
        (code == ErrorCode::None).then_some(())
    });
    for (broker, value) in [(1, "b"), (3, "c"), (2, "d")] {
        produce(&cluster, "orders", value);
        back_up(&mut cluster, broker);
    }
    produce(&cluster, "orders", "lost");
    consume(&cluster, "orders --group billing");
    let later_id = transactional_producer(&cluster, "later").pid;
    let later_epoch = cluster.partition(1, "orders").leader_epoch;
    cluster.run(1, "topic delete orders", "").unwrap();

    cluster.kill_all();
    (1..=3).for_each(|it| restore(&cluster, it));
    let recover = format!(
        "cluster recover --yes --data-dir {}",
        data_dir(&cluster, 2).display()
    );
    cluster.run(1, &recover, "").unwrap();
    [1, 3]
        .iter()
        .for_each(|it| move_metadata_aside(&cluster, *it));
    cluster.start_missing();
    cluster.wait_until_healthy();
    let report = cluster.run(1, "cluster verify", "").unwrap();
    assert_eq!(
        report.replace(' ', "").matches("\"repaired\":0").count(),
        3,
        "{report}"
    );

    produce(&cluster, "orders", "e");
    assert_eq!(
        consume(&cluster, "orders --group billing"),
        ["b", "c", "d", "e"]
    );
    assert!(cluster.partition(1, "orders").leader_epoch > later_epoch);
    assert!(transactional_producer(&cluster, "another").pid > later_id);
    transactional_producer(&cluster, "till");
    produce(&cluster, "payments", "after");
    eventually("the abort", || consume(&cluster, "payments") == ["after"]);
}
