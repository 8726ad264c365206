//! Tests brokers with several data directories. Renaming a directory stands for unmounting it.

use std::fs::{self, File};
use std::num::NonZeroU32;
use std::path::PathBuf;

use millrace_engine::config::{Config, DirectoryIds, JournalUse, Paths};
use millrace_kafka::MetadataResponsePartition;
use millrace_testkit::poll::eventually;
use millrace_testkit::ports::free_port;

use crate::client::{batch, from, produce_request, records, single_result};
use crate::listeners::cluster::start_three;
use crate::logins::connect;
use crate::rig::Rig;

const PARTITIONS: i32 = 6;

fn use_directories(config: &mut Config, names: &[&str]) {
    config.data_dirs = Paths(
        names
            .iter()
            .map(|it| config.data_dir.with_file_name(it))
            .collect(),
    );
    config.num_partitions = NonZeroU32::new(PARTITIONS.unsigned_abs()).unwrap();
}

fn three_directories(config: &mut Config) {
    use_directories(config, &["data", "b", "c"]);
}

fn path(rig: &Rig, name: &str) -> PathBuf {
    rig.data_dir().with_file_name(name)
}

/// Returns the partitions of a topic that have a log in a directory.
fn stored_in(rig: &Rig, name: &str, topic: &str) -> Vec<i32> {
    let id = connect(rig).topic(topic).topic_id;
    (0..PARTITIONS)
        .filter(|it| path(rig, name).join(format!("logs/{id}-{it}")).exists())
        .collect()
}

fn unmount(rig: &Rig, name: &str) {
    fs::rename(path(rig, name), path(rig, "away")).unwrap();
    fs::create_dir_all(path(rig, name)).unwrap();
}

fn partitions_with(rig: &Rig, test: impl Fn(&MetadataResponsePartition) -> bool) -> Vec<i32> {
    let partitions = connect(rig).topic("t").partitions.into_iter();
    partitions
        .filter(test)
        .map(|it| it.partition_index)
        .collect()
}

fn wait_offline(rig: &Rig, expected: &[i32]) {
    eventually("the offline replicas", || {
        partitions_with(rig, |it| !it.offline_replicas.is_empty()) == expected
    });
}

fn try_produce(rig: &Rig, topic: &str, partition: i32, value: &str) -> bool {
    let request = produce_request(-1, topic, [(partition, Some(batch(&[value])))]);
    single_result(connect(rig).call(9, request)).error_code == 0
}

/// Writes a value to each partition, on whichever broker leads it.
fn produce(rigs: &[&Rig], topic: &str, value: &str) {
    eventually("the topic", || {
        connect(rigs[0]).topic(topic).error_code == 0
    });
    for partition in 0..PARTITIONS {
        eventually("a leader", || {
            rigs.iter()
                .any(|it| try_produce(it, topic, partition, value))
        });
    }
}

fn read(rig: &Rig, partition: i32) -> Vec<(u64, String)> {
    let data = connect(rig).fetch("t", partition, 0);
    assert_eq!(data.error_code, 0, "partition {partition}");
    records(&data)
}

#[test]
fn directories_can_be_added_to_a_single_directory() {
    let mut rig = Rig::start_with(|config| use_directories(config, &["data"]));
    produce(&[&rig], "t", "old");
    rig.shut_down();
    assert!(!rig.data_dir().join("placement").exists());
    three_directories(rig.config_mut());
    rig.restart();
    produce(&[&rig], "new", "x");
    assert_eq!(
        ["data", "b", "c"].map(|it| stored_in(&rig, it, "new").len()),
        [0, 3, 3]
    );
    (0..PARTITIONS).for_each(|it| assert_eq!(read(&rig, it), from(0, &["old"])));
}

#[test]
fn an_unmounted_directory_is_offline_and_returns_intact() {
    let mut rig = Rig::start_with(|config| {
        three_directories(config);
        config.journal = JournalUse::On;
        config.shard_memory_bytes.0 = 4 << 20;
    });
    produce(&[&rig], "t", "first");
    produce(&[&rig], "t", "second");
    let affected = stored_in(&rig, "b", "t");
    assert_eq!(affected.len(), 2);
    unmount(&rig, "b");
    wait_offline(&rig, &affected);
    rig.shut_down();
    fs::remove_dir_all(path(&rig, "b")).unwrap();
    fs::create_dir(path(&rig, "b")).unwrap();

    rig.restart();
    assert!(!try_produce(&rig, "t", affected[0], "refused"));
    wait_offline(&rig, &affected);
    assert_eq!(partitions_with(&rig, |it| it.leader_id < 0), affected);
    produce(&[&rig], "new", "x");
    rig.shut_down();

    // This fails if the broker has written to the mount point.
    fs::rename(path(&rig, "away"), path(&rig, "b")).unwrap();
    rig.restart();
    wait_offline(&rig, &[]);
    (0..PARTITIONS).for_each(|it| assert_eq!(read(&rig, it), from(0, &["first", "second"])));
}

#[test]
fn a_sole_replica_is_recreated_only_if_its_directory_is_declared_lost() {
    let mut rig = Rig::start_with(three_directories);
    produce(&[&rig], "t", "old");
    let affected = stored_in(&rig, "b", "t");
    rig.shut_down();
    use_directories(rig.config_mut(), &["data", "c"]);
    rig.restart();
    wait_offline(&rig, &affected);
    produce(&[&rig], "new", "x");
    assert!(!try_produce(&rig, "t", affected[0], "refused"));
    rig.shut_down();

    let meta = fs::read_to_string(path(&rig, "b").join("meta.properties")).unwrap();
    let id = meta
        .lines()
        .find_map(|it| it.strip_prefix("directory.id="))
        .unwrap();
    unmount(&rig, "b");
    three_directories(rig.config_mut());
    rig.config_mut().lost_log_dirs = DirectoryIds(vec![id.parse().unwrap()]);
    rig.restart();
    produce(&[&rig], "t", "new");
    assert_eq!(stored_in(&rig, "b", "t"), affected);
    for partition in 0..PARTITIONS {
        let values = &["old", "new"][usize::from(affected.contains(&partition))..];
        assert_eq!(read(&rig, partition), from(0, values));
    }
}

#[test]
fn the_replicas_of_a_failed_directory_are_copied_again_after_its_removal() {
    let mut rigs = start_three(|config| {
        three_directories(config);
        config.default_replication_factor = 3.try_into().unwrap();
    });
    produce(&[&rigs[0], &rigs[1], &rigs[2]], "t", "first");
    eventually("the logs", || stored_in(&rigs[0], "b", "t").len() == 2);
    let affected = stored_in(&rigs[0], "b", "t");
    unmount(&rigs[0], "b");
    wait_offline(&rigs[1], &affected);
    let out_of_sync = |rig: &Rig| partitions_with(rig, |it| !it.isr_nodes.contains(&1));
    eventually("the ISR", || out_of_sync(&rigs[1]) == affected);
    produce(&[&rigs[0], &rigs[1], &rigs[2]], "t", "second");

    rigs[0].shut_down();
    use_directories(rigs[0].config_mut(), &["data", "c"]);
    // A cluster member's port stays bound until the process exits.
    let (config, port) = (rigs[0].config_mut(), free_port());
    config.quic.set_port(port);
    config.controller_quorum_voters.0[0].port = port;
    rigs[0].restart();
    eventually("the copies", || out_of_sync(&rigs[1]).is_empty());
    for partition in affected {
        eventually("the records", || {
            let mut actual = records(&connect(&rigs[0]).fetch("t", partition, 0));
            // A retry may have stored a value twice.
            actual.dedup_by_key(|it| it.1.clone());
            actual.iter().map(|it| &it.1).eq(["first", "second"])
        });
    }
}

/// The archive has the directories of a broker that was killed with records in its journals. Each
/// partition of `t` has the values 0 to 19.
#[test]
fn stored_directories_open_at_other_paths() {
    let rig = Rig::start_with(|config| {
        let archive = concat!(
            env!("CARGO_MANIFEST_DIR"),
            "/tests/kafka/directories.tar.zst"
        );
        let tar = zstd::Decoder::new(File::open(archive).unwrap()).unwrap();
        tar::Archive::new(tar)
            .unpack(config.data_dir.parent().unwrap())
            .unwrap();
        three_directories(config);
    });
    let expected: Vec<_> = (0..20).map(|it| (it, it.to_string())).collect();
    for partition in 0..PARTITIONS {
        assert_eq!(read(&rig, partition), expected);
    }
}
