//! Restores replicated topics and a secured cluster with `millctl storage`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use millrace_testkit::poll::eventually;
use serde_json::Value;

use super::rig::{Cluster, wait_for_upload};
use crate::support::TestBroker;

fn parse(text: &str) -> Value {
    serde_json::from_str(text).unwrap()
}

#[test]
fn a_secured_cluster_is_restored_on_fewer_brokers_and_on_more() {
    let (store, files) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let url = format!("file://{}", store.path().display());
    let [admin, alice] =
        ["admin", "alice"].map(|name| files.path().join(name).display().to_string());
    fs::write(&admin, "admin:admin-secret\n").unwrap();
    fs::set_permissions(&admin, fs::Permissions::from_mode(0o600)).unwrap();
    let start = || {
        let cluster = Cluster::start_with(&[
            ("remote.storage.url", &format!("{url:?}")),
            ("remote.storage.upload.interval.ms", "100"),
            ("remote.storage.commit.interval.ms", "20"),
            ("remote.storage.snapshot.interval.ms", "200"),
            ("remote.storage.disk.limit.percent", "100"),
            ("offsets.topic.num.partitions", "3"),
            ("bootstrap.user.file", &format!("{admin:?}")),
        ]);
        for broker in 1..=3 {
            eventually("the first user", || {
                cluster
                    .run(broker, &format!("topic list --credentials {admin}"), "")
                    .ok()
            });
        }
        cluster
    };
    let run = |cluster: &Cluster, user: &str, command: &str, input: &str| {
        cluster.run(2, &format!("{command} --credentials {user}"), input)
    };
    let consumed = |cluster: &Cluster, command: &str| {
        eventually("the records", || run(cluster, &alice, command, "").ok())
    };

    let mut old = start();
    run(
        &old,
        &admin,
        &format!("user create alice --save {alice}"),
        "",
    )
    .unwrap();
    run(&old, &admin, "acl add alice read topic:t group:*", "").unwrap();
    run(
        &old,
        &admin,
        "topic create t --partitions 1 --replication-factor 3 --config remote.storage.enable=true",
        "",
    )
    .unwrap();
    eventually("the first records", || {
        run(&old, &admin, "produce t", "first\nsecond\n").ok()
    });
    let single = TestBroker::start_with(&[
        "--remote-storage-url",
        &url,
        "--remote-storage-sources",
        &format!("old={url}"),
    ]);
    let on_single = |command: &str| single.run(&Vec::from_iter(command.split(' ')), b"x\n");
    let stderr = |command: &str| String::from_utf8(on_single(command).stderr).unwrap();
    eventually("the descriptor", || {
        on_single("storage attach t --source old").status.success()
    });
    eventually("the upload", || {
        on_single("consume t").stdout == b"first\nsecond\n"
    });
    let rejection = stderr("produce t --json");
    assert!(rejection.contains("read-only"), "{rejection}");
    single.ok(&["topic", "delete", "t"], b"");

    // The last record exists only on the disks while each broker replays the deletion.
    run(&old, &admin, "topic delete t", "").unwrap();
    assert_eq!(
        parse(&run(&old, &admin, "storage topics", "").unwrap())[0]["state"],
        "deleted"
    );
    assert!(run(&old, &alice, "storage restore-topic t", "").is_err());
    run(&old, &admin, "storage restore-topic t", "").unwrap();
    run(
        &old,
        &admin,
        "topic alter t --config remote.log.copy.disable=true",
        "",
    )
    .unwrap();
    eventually("the last record", || {
        run(&old, &admin, "produce t", "third\n").ok()
    });
    old.stop(1);
    old.stop(2);
    old.restart(3);
    eventually("all records", || {
        consumed(&old, "consume t").contains("third")
    });
    for group in ["a", "b", "c"] {
        consumed(&old, &format!("consume t --group {group} --count 1"));
    }

    eventually("the snapshot of the users", || {
        stderr("storage restore-cluster").contains("has users")
    });
    single.ok(
        &["user", "create", "admin", "--password-file", "-"],
        b"admin-secret\n",
    );
    let restore = |flags: &[&str]| {
        let command = [
            "storage",
            "restore-cluster",
            "--json",
            "--credentials",
            &admin,
        ];
        parse(&String::from_utf8(single.ok(&[&command, flags].concat(), b"")).unwrap())
    };
    eventually("the snapshots of the groups", || {
        restore(&[])["cluster"]["groups"] == 3
    });
    drop(old);
    let report = restore(&["--yes"]);
    assert!(
        report["warnings"].to_string().contains("1 instead of 3"),
        "{report}"
    );
    assert!(
        single
            .ok(&["consume", "t", "--credentials", &alice], b"")
            .starts_with(b"first\nsecond\n")
    );
    drop(single);

    let new = start();
    run(&new, &admin, "storage restore-cluster --yes", "").unwrap();
    for group in ["a", "b", "c"] {
        assert!(consumed(&new, &format!("consume t --group {group} --count 1")).contains("second"));
    }
    assert!(run(&new, &alice, "produce t", "x\n").is_err());
}

#[test]
fn a_restored_topic_is_not_checked_against_its_former_high_watermark() {
    let store = tempfile::tempdir().unwrap();
    let url = format!("file://{}", store.path().display());
    let mut broker = TestBroker::start_with(&[
        "--remote-storage-url",
        &url,
        "--remote-storage-upload-interval-ms",
        "100",
        "--remote-storage-commit-interval-ms",
        "20",
        "--remote-storage-disk-limit-percent",
        "100",
    ]);
    let run =
        |broker: &TestBroker, command: &str| broker.ok(&Vec::from_iter(command.split(' ')), b"");
    run(
        &broker,
        "topic create t --partitions 1 --config remote.storage.enable=true",
    );
    broker.ok(&["produce", "t"], b"a\nb\n");
    let reader = TestBroker::start_with(&[
        "--remote-storage-sources",
        &format!("old={url}"),
        "--remote-storage-poll-interval-ms",
        "100",
    ]);
    eventually("the descriptor", || {
        let attached = reader.run(&["storage", "attach", "t", "--source", "old"], b"");
        attached.status.success()
    });
    eventually("the upload", || {
        reader.run(&["consume", "t"], b"").stdout == b"a\nb\n"
    });
    broker.stop();
    broker.restart();
    assert_eq!(run(&broker, "consume t"), b"a\nb\n");
    run(&broker, "topic delete t");
    run(&broker, "storage restore-topic t");
    assert_eq!(run(&broker, "consume t"), b"a\nb\n");
}

#[test]
fn a_topic_is_restored_while_a_broker_is_silent() {
    let store = tempfile::tempdir().unwrap();
    let url = format!("\"file://{}\"", store.path().display());
    let cluster = Cluster::start_with(&[
        ("remote.storage.url", &url),
        ("remote.storage.upload.interval.ms", "100"),
        ("remote.storage.commit.interval.ms", "20"),
        ("remote.storage.disk.limit.percent", "100"),
    ]);
    let create = "topic create t --partitions 3 --config remote.storage.enable=true";
    cluster.run(1, create, "").unwrap();
    for partition in 0..3 {
        let (produce, marker) = (
            format!("produce t --partition {partition}"),
            format!("record-{partition}"),
        );
        eventually("a write", || cluster.run(1, &produce, &marker).ok());
        wait_for_upload(store.path(), &marker);
    }
    cluster.run(1, "topic delete t", "").unwrap();
    let described = parse(&cluster.run(1, "cluster describe", "").unwrap());
    let controller = usize::try_from(described["controller"].as_u64().unwrap()).unwrap();
    let silent = controller % 3 + 1;
    cluster.signal(silent, "-STOP");
    let restored = cluster.run(controller, "storage restore-topic t", "");
    cluster.signal(silent, "-KILL");
    restored.unwrap();
    let records = cluster.run(controller, "consume t", "").unwrap();
    assert_eq!(records.lines().count(), 3, "{records}");
}
