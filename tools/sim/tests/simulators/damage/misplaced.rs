//! Misplaced files: a standalone broker leaves them unchanged, and so does a cluster without a source.

use std::path::Path;
use std::time::Duration;

use futures_lite::future::block_on;
use millrace_kafka::Response;
use millrace_sim::brokers::damage::files::Misplacement;
use millrace_sim::brokers::requests;
use millrace_storage::disk::Disk;

use super::standalone::intact_offsets;
use super::{ALL_LOGS, Cluster, Damage, REPLICAS, Snapshot, Target, Topic, files};

impl Cluster {
    /// Adds a topic whose files can take the place of the others. Its last partition stays empty.
    pub(super) fn add_other_topic(&self) {
        let settings = [("remote.storage.enable", "false")];
        let create = requests::create_topic_on("other", 3, self.brokers, &settings);
        let response = self.script.call(1, 5, create);
        assert!(matches!(response, Response::CreateTopics(it) if it.topics[0].error_code == 0));
        self.script.advance(Duration::from_secs(1));
        // Only a partition's leader accepts its batch.
        for &broker in self.brokers {
            let batch = requests::batch(None, Some(b"value"), self.script.now());
            self.script
                .call(broker, 9, requests::produce("other", 0..2, batch));
        }
    }

    /// Runs the stopped brokers for a while, checks that the files that differ from `before` are
    /// unchanged, undoes the mistake, and checks that all records are served.
    pub(super) fn check_undone(&self, before: &[Snapshot]) {
        let script = &self.script;
        let misplaced = self.snapshots();
        self.brokers.iter().for_each(|it| script.restart(*it));
        script.advance(Duration::from_secs(15));
        for ((&broker, before), misplaced) in self.brokers.iter().zip(before).zip(&misplaced) {
            let paths = before.keys().chain(misplaced.keys());
            let changed = Vec::from_iter(paths.filter(|it| before.get(*it) != misplaced.get(*it)));
            for path in changed.iter().filter(|it| misplaced.contains_key(**it)) {
                let content = script.disk(broker).content(path).ok();
                assert!(
                    content.as_ref() == misplaced.get(*path),
                    "{} has changed",
                    path.display()
                );
            }
            script.crash(broker);
            for path in changed {
                files::replace(
                    &script.disk(broker),
                    path,
                    before.get(path).map(Vec::as_slice),
                );
            }
        }
        self.brokers.iter().for_each(|it| script.restart(*it));
        assert!(
            script.read(1, 0..self.end) == self.values,
            "records are lost"
        );
        if self.topic == Topic::Consumed {
            assert_eq!(script.positions(), [self.end.cast_signed(); 2]);
        }
    }

    pub(super) fn snapshots(&self) -> Vec<Snapshot> {
        let disks = self.brokers.iter().map(|it| self.script.disk(*it));
        disks.map(|it| files::snapshot(&it)).collect()
    }
}

#[test]
fn the_same_mistake_on_all_brokers_can_be_undone() {
    let cluster = Cluster::start(1, Topic::Plain, "2");
    cluster.script.advance(Duration::from_secs(1));
    REPLICAS.iter().for_each(|it| cluster.script.stop(*it));
    let before = cluster.snapshots();
    let damage = Damage::Misplaced(Misplacement::SwappedWithinLog);
    assert!(
        REPLICAS
            .iter()
            .all(|it| cluster.damage(*it, Target::Segment(1), damage))
    );
    cluster.check_undone(&before);
}

#[test]
fn a_replica_keeps_the_misplaced_files_that_it_replaces() {
    let mut cluster = Cluster::start(1, Topic::Plain, "2");
    cluster.add_other_topic();
    let log = cluster.script.metadata().log;
    cluster.script.stop(2);
    let before = files::snapshot(&cluster.script.disk(2));
    let damage = Damage::Misplaced(Misplacement::SwappedWithinLog);
    assert!(cluster.damage(2, Target::ActiveSegment, damage));
    cluster.check();
    let mut kept = files::snapshot(&cluster.script.disk(2));
    kept.retain(|path, _| {
        path.to_string_lossy()
            .ends_with(&format!("@{log}.0.misplaced"))
    });
    assert_eq!(kept.len(), 2);
    assert!(
        kept.values()
            .all(|bytes| before.values().any(|it| it == bytes))
    );
}

#[test]
fn a_log_whose_folder_was_swapped_with_an_empty_one_gives_up_no_record() {
    // After a power loss, only the journal shows that the log had records.
    for (seed, is_clean) in [(1, true), (2, true), (2, false)] {
        let cluster = Cluster::start_on(&[1], seed, Topic::Plain, "1");
        cluster.add_other_topic();
        let (script, log) = (&cluster.script, cluster.script.metadata().log);
        let cluster = Cluster {
            values: [&cluster.values[..], &[cluster.end]].concat(),
            end: script.produce(cluster.end..cluster.end + 1) + 1,
            ..cluster
        };
        match is_clean {
            true => cluster.script.stop(1),
            false => cluster.script.crash(1),
        }
        let (before, disk) = (cluster.snapshots(), cluster.script.disk(1));
        let own = Path::new(ALL_LOGS).join(log.to_string());
        let empty = own.to_string_lossy().replace("-0", "-2");
        block_on(async {
            disk.remove_dir_all(Path::new(&empty)).await.unwrap();
            disk.rename(&own, Path::new(&empty)).await.unwrap();
            disk.create_dir_all(&own).await.unwrap();
            disk.sync_dir(Path::new(ALL_LOGS)).await.unwrap();
        });
        cluster.check_undone(&before);
        let mut paths = files::snapshot(&cluster.script.disk(1)).into_keys();
        assert!(!paths.any(|it| it.ends_with("lost-records")));
    }
}

#[test]
fn swapped_journals_lose_no_record() {
    let mut cluster = Cluster::start_on(&[1], 2, Topic::Plain, "1");
    cluster.script.stop(1);
    cluster.script.set_shards(1, 2);
    cluster.script.restart(1);
    cluster.write(1, 10);
    cluster.add_other_topic();
    cluster.write(3, 10);
    let log = cluster.script.metadata().log;
    cluster.script.crash(1);
    let flushed = intact_offsets(&cluster.script.disk(1), log, ALL_LOGS);
    assert!(!flushed.contains(&(cluster.end - 1)));
    let damage = Damage::Misplaced(Misplacement::SwappedAcrossLogs);
    assert!(cluster.damage(1, Target::Journal, damage));
    cluster.script.restart(1);
    assert_eq!(cluster.script.read(1, 0..cluster.end), cluster.values);
}
