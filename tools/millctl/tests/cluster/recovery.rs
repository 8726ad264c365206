//! The procedures of `docs/recovery.md` on three real brokers.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use millrace_kafka::FetchRequest;
use millrace_model::{FRAME_HEADER_LEN, FrameHeader};
use millrace_storage::read_only::id_of_directory;
use millrace_testkit::client;
use millrace_testkit::poll::eventually;
use serde_json::Value;

use super::rig::{Cluster, wait_for_upload};

const RECORDS: usize = 6;

fn data_dir(cluster: &Cluster, broker: usize) -> PathBuf {
    cluster.dir().join(format!("broker-{broker}/data"))
}

fn first_segment(cluster: &Cluster, broker: usize) -> PathBuf {
    let mut logs = fs::read_dir(data_dir(cluster, broker).join("logs")).unwrap();
    logs.next()
        .unwrap()
        .unwrap()
        .path()
        .join("00000000000000000000.log")
}

/// Starts a cluster with one batch for each record of `len` bytes.
fn cluster_with_records(len: usize) -> Cluster {
    let cluster = Cluster::start_with(&[("journal", "\"on\"")]);
    cluster.create("orders", &[1, 2, 3]);
    for _ in 0..RECORDS {
        cluster.run(1, "produce orders", &"x".repeat(len)).unwrap();
    }
    cluster.wait_until_healthy();
    cluster
}

fn check_records(cluster: &Cluster) {
    cluster.wait_until_healthy();
    cluster.run(2, "produce orders", "last").unwrap();
    let records = cluster.run(3, "consume orders", "").unwrap();
    assert_eq!(records.lines().count(), RECORDS + 1);
}

#[test]
fn the_survivor_of_a_lost_quorum_restores_the_cluster() {
    let mut cluster = cluster_with_records(10);
    cluster.kill_all();
    fs::remove_dir_all(data_dir(&cluster, 2)).unwrap();
    fs::remove_dir_all(data_dir(&cluster, 3).join("metadata")).unwrap();
    let recover = format!(
        "cluster recover --yes --data-dir {}",
        data_dir(&cluster, 1).display()
    );
    let report: Value = cluster.run(1, &recover, "").unwrap().parse().unwrap();
    assert_eq!(report["complete"], 1, "{report}");
    cluster.start_missing();
    check_records(&cluster);
}

#[test]
fn a_recovered_cluster_takes_its_object_store_over() {
    let store = tempfile::tempdir().unwrap();
    let url = format!("\"file://{}\"", store.path().display());
    let mut cluster = Cluster::start_with(&[
        ("remote.storage.url", &url),
        ("remote.storage.upload.interval.ms", "100"),
        ("remote.storage.commit.interval.ms", "20"),
        ("remote.storage.disk.limit.percent", "100"),
    ]);
    let create = "topic create orders --partitions 1 --replication-factor 3 --config remote.storage.enable=true";
    let upload = |cluster: &Cluster, marker: &str| {
        eventually("a write", || cluster.run(2, "produce orders", marker).ok());
        wait_for_upload(store.path(), marker);
    };
    cluster.run(1, create, "").unwrap();
    upload(&cluster, "before-recovery");
    cluster.stop(1);
    upload(&cluster, "without-the-survivor");
    [2, 3].iter().for_each(|it| cluster.signal(*it, "-KILL"));
    for broker in [2, 3] {
        fs::remove_dir_all(data_dir(&cluster, broker)).unwrap();
    }
    let dir = data_dir(&cluster, 1);
    let recover = format!("cluster recover --yes --data-dir {}", dir.display());
    cluster.run(1, &recover, "").unwrap();
    cluster.start_missing();
    upload(&cluster, "after-recovery");
    cluster.wait_until_healthy();
    let records = cluster.run(1, "consume orders", "").unwrap();
    assert!(records.contains("without-the-survivor"), "{records}");
    let owner = fs::read_to_string(store.path().join("store")).unwrap();
    assert!(owner.contains("\"generation\":2"), "{owner}");
}

#[test]
fn a_broker_copies_its_journal_records_and_metadata_from_the_others() {
    let mut cluster = cluster_with_records(10);
    cluster.kill_all();
    for folder in ["journal", "metadata"] {
        fs::rename(
            data_dir(&cluster, 3).join(folder),
            cluster.dir().join(folder),
        )
        .unwrap();
    }
    cluster.start_missing();
    check_records(&cluster);
}

#[test]
fn verify_repairs_another_batch_on_each_replica() {
    const LEN: usize = 100_000;
    let mut cluster = cluster_with_records(LEN);
    for broker in 1..=3 {
        cluster.stop(broker);
        let segment = first_segment(&cluster, broker);
        let mut bytes = fs::read(&segment).unwrap();
        bytes[broker * LEN + LEN / 2] ^= 1;
        fs::write(&segment, bytes).unwrap();
    }
    cluster.start_missing();
    cluster.wait_until_healthy();
    cluster.run(1, "cluster verify", "").unwrap();
    for broker in 1..=3 {
        assert_eq!(
            cluster.metric(broker, "millrace_log_repair_bytes_total") as usize / LEN,
            1
        );
    }
    let health = eventually("a healthy cluster", || {
        cluster.run(1, "cluster health", "").ok()
    });
    let overview = cluster.api(1, "GET cluster", &Value::Null).1;
    for report in [health.parse().unwrap(), overview] {
        assert_eq!(
            report["notes"]
                .to_string()
                .matches("completed 1 repair")
                .count(),
            3,
            "{report}"
        );
    }
    check_records(&cluster);
}

#[test]
fn verify_repairs_a_valid_batch_that_differs_between_replicas() {
    let mut cluster = cluster_with_records(10);
    cluster.run(1, "cluster verify", "").unwrap();
    cluster.stop(2);
    let segment = first_segment(&cluster, 2);
    let seed = id_of_directory(segment.parent().unwrap())
        .unwrap()
        .checksum_seed();
    let mut bytes = fs::read(&segment).unwrap();
    let first = &mut bytes[FRAME_HEADER_LEN..][..FRAME_HEADER_LEN];
    let mut header = FrameHeader::parse(first, seed).unwrap();
    header.append_timestamp.0 -= 1;
    first.copy_from_slice(&header.seal(seed));
    fs::write(&segment, bytes).unwrap();
    cluster.start_missing();
    cluster.wait_until_healthy();
    let repaired = || {
        let report: Value = cluster
            .run(1, "cluster verify", "")
            .unwrap()
            .parse()
            .unwrap();
        let brokers = report.as_array().unwrap().iter();
        brokers
            .map(|it| it["repaired"].as_u64().unwrap())
            .sum::<u64>()
    };
    // If broker 2 leads, both followers differ.
    assert!(repaired() >= 1);
    check_records(&cluster);
    assert_eq!(repaired(), 0);
    let health = cluster.run(1, "cluster health", "").unwrap();
    assert!(health.contains("may have been acknowledged"), "{health}");
}

#[test]
fn a_waiting_leader_remembers_its_loss_across_a_restart() {
    let mut cluster = Cluster::start_with(&[("journal", "\"off\"")]);
    cluster.create("orders", &[1, 2]);
    cluster.run(1, "produce orders", "a").unwrap();
    let (logs, older) = (
        data_dir(&cluster, 1).join("logs"),
        cluster.dir().join("older"),
    );
    let copied = Command::new("cp").arg("-a").args([&logs, &older]).status();
    assert!(copied.unwrap().success());
    // Even a follower learns from the third record that the second is committed.
    for value in ["b", "c"] {
        cluster.run(1, "produce orders", value).unwrap();
    }
    cluster.signal(2, "-STOP");
    eventually("the fencing", || cluster.is_fenced(2));
    cluster.stop(1);
    fs::remove_dir_all(&logs).unwrap();
    fs::rename(&older, &logs).unwrap();
    cluster.start_missing();
    eventually("the election", || {
        let report = cluster.api(1, "GET cluster", &Value::Null).1.to_string();
        report.contains("waits to compare")
    });
    cluster.restart(1);
    let accept = "topic alter orders --config unclean.leader.election.enable=true";
    eventually("the new setting", || cluster.run(1, accept, "").ok());
    eventually("the report of the loss", || {
        cluster.log(1).contains("no available replica had them")
    });

    // The older log ends in the epoch of the stored high watermark, so its record is committed.
    let fetched = eventually("a fetch", || {
        let request = FetchRequest {
            max_wait_ms: 100,
            ..client::fetch_request("orders", [(0, 0)])
        };
        let mut response = client::fetched(cluster.connect(1).call(12, request));
        let data = response.responses.remove(0).partitions.remove(0);
        (data.error_code == 0).then_some(data)
    });
    assert_eq!(fetched.high_watermark, 1);
}

#[test]
fn a_cluster_without_metadata_is_recovered_from_the_logs_of_one_broker() {
    let mut cluster = cluster_with_records(10);
    (1..=3).for_each(|it| cluster.stop(it));
    for broker in 1..=3 {
        fs::remove_dir_all(data_dir(&cluster, broker).join("metadata")).unwrap();
        cluster.edit_config(broker, |text| {
            let (others, end) = (text.find(",2@").unwrap(), text.find(",3@").unwrap());
            text.replace_range(others..end + text[end..].find('"').unwrap(), "");
        });
    }
    let log = id_of_directory(first_segment(&cluster, 1).parent().unwrap()).unwrap();
    let recover = format!(
        "cluster recover --yes --topic {}=orders --data-dir {}",
        log.topic,
        data_dir(&cluster, 1).display()
    );
    cluster.run(1, &recover, "").unwrap();
    cluster.start_missing();
    check_records(&cluster);
}

#[test]
fn a_lost_metadata_directory_is_replaced() {
    let mut cluster = cluster_with_records(10);
    let (lost, other) = (data_dir(&cluster, 3), cluster.dir().join("other"));
    cluster.edit_config(3, |text| {
        *text += &format!("data.dirs = \"{},{}\"\n", lost.display(), other.display())
    });
    cluster.restart(3);
    cluster.stop(3);
    let meta = fs::read_to_string(lost.join("meta.properties")).unwrap();
    let id = meta
        .lines()
        .find_map(|it| it.strip_prefix("directory.id="))
        .unwrap();
    fs::remove_dir_all(&lost).unwrap();
    fs::create_dir(&lost).unwrap();
    cluster.edit_config(3, |text| *text += &format!("lost.log.dirs = \"{id}\"\n"));
    cluster.start_missing();
    check_records(&cluster);
}

#[test]
fn records_that_an_unclean_election_drops_are_exported_and_purged() {
    let mut cluster = Cluster::start();
    cluster.create("orders", &[1, 2]);
    let alter = "topic alter orders --config min.insync.replicas=1 --config unclean.leader.election.enable=true";
    cluster.run(1, "produce orders", "a").unwrap();
    cluster.run(1, alter, "").unwrap();
    cluster.stop(2);
    cluster.run(1, "produce orders", "b").unwrap();
    cluster.signal(1, "-STOP");
    cluster.start_missing();
    eventually("the election", || {
        cluster.partition(2, "orders").leader_id == 2
    });
    cluster.run(2, "produce orders", "c").unwrap();
    cluster.signal(1, "-CONT");
    cluster.wait_until_healthy();
    cluster.stop(1);
    let list = format!("log set-aside {}", data_dir(&cluster, 1).display());
    let set_aside = |extra_args: &str| -> Value {
        cluster
            .run(1, &format!("{list}{extra_args}"), "")
            .unwrap()
            .parse()
            .unwrap()
    };
    let entry = set_aside("")[0]["entry"].as_str().unwrap().to_owned();
    assert_eq!(set_aside(&format!(" --export {entry}"))["value_hex"], "62");
    fs::write(data_dir(&cluster, 1).join("logs").join(&entry), "").unwrap();
    let emptied = cluster.run(1, &format!("{list} --export {entry}"), "");
    assert!(emptied.is_err(), "{emptied:?}");
    set_aside(&format!(" --purge {entry}"));
    assert_eq!(set_aside("").to_string(), "[]");
    cluster.start_missing();
    cluster.wait_until_healthy();
    assert_eq!(
        cluster
            .run(1, "consume orders", "")
            .unwrap()
            .lines()
            .count(),
        2
    );
}
