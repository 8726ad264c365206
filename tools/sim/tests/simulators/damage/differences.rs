//! Replicas that have different valid batches in the same leader epoch.

use millrace_model::{FRAME_HEADER_LEN, FrameHeader, LogId};

use super::{Cluster, Damage, REPLICAS, Snapshot, Target, Topic, files};

/// Changes the append time of the first batch in a segment of `log`, and keeps its checksum valid.
fn with_other_batch(mut disk: Snapshot, log: LogId, segment: usize) -> Snapshot {
    let folder = format!("{}-{}/", log.topic, log.partition);
    let mut segments = disk.iter_mut().filter(|(path, _)| {
        path.to_string_lossy().contains(&folder) && path.extension().is_some_and(|it| it == "log")
    });
    let first = &mut segments.nth(segment).unwrap().1[FRAME_HEADER_LEN..][..FRAME_HEADER_LEN];
    let mut header = FrameHeader::parse(first, log.checksum_seed()).unwrap();
    header.append_timestamp.0 -= 1;
    first.copy_from_slice(&header.seal(log.checksum_seed()));
    disk
}

/// Returns a cluster in which broker 3 is in sync, but has another batch in `segment`.
fn cluster_with_difference(topic: Topic, min_in_sync: &str, segment: usize) -> Cluster {
    let cluster = Cluster::start(1, topic, min_in_sync);
    change_batch(&cluster, 3, segment);
    cluster
}

fn change_batch(cluster: &Cluster, broker: u32, segment: usize) {
    let (script, log) = (&cluster.script, cluster.script.metadata().log);
    script.stop(broker);
    let changed = with_other_batch(files::snapshot(&script.disk(broker)), log, segment);
    let (topic, disk) = (log.topic.to_string(), script.disk(broker));
    assert!(files::apply(
        &disk,
        &topic,
        Target::WholeLog,
        Damage::Older,
        &changed
    ));
    script.restart(broker);
    script.until_in_sync(&REPLICAS);
}

fn has_set_aside(cluster: &Cluster, broker: u32) -> bool {
    let mut paths = files::snapshot(&cluster.script.disk(broker)).into_keys();
    paths.any(|path| path.extension().is_some_and(|it| it == "committed"))
}

#[test]
fn a_follower_sets_differing_records_aside_and_copies_the_leaders() {
    for (topic, min_in_sync, segment) in [
        (Topic::Plain, "1", 0),
        (Topic::Plain, "2", 1),
        (Topic::Plain, "3", 2),
        (Topic::Transactional, "2", 0),
        (Topic::Consumed, "2", 1),
    ] {
        let mut cluster = cluster_with_difference(topic, min_in_sync, segment);
        let findings = |cluster: &Cluster| {
            REPLICAS
                .map(|it| cluster.script.verify(it))
                .map(|it| (it.repaired, it.damaged))
        };
        assert_eq!(
            findings(&cluster),
            [(0, 0), (0, 0), (1, 0)],
            "{topic:?} {min_in_sync}"
        );
        assert_eq!(
            REPLICAS.map(|it| has_set_aside(&cluster, it)),
            [false, false, true]
        );
        cluster.check();
        assert_eq!(findings(&cluster), [(0, 0); 3], "{topic:?} {min_in_sync}");
    }
}

#[test]
fn followers_that_agree_keep_their_records_if_the_leader_differs() {
    let cluster = cluster_with_difference(Topic::Plain, "2", 1);
    change_batch(&cluster, 2, 1);
    for follower in [2, 3] {
        let found = cluster.script.verify(follower);
        assert_eq!((found.repaired, found.damaged), (0, 1));
    }
    assert_eq!(REPLICAS.map(|it| has_set_aside(&cluster, it)), [false; 3]);
}

#[test]
fn no_record_is_lost_if_the_leader_fails_during_the_repair() {
    for delay_ms in [0, 5, 20, 100, 500, 2_000] {
        let mut cluster = cluster_with_difference(Topic::Plain, "2", 1);
        cluster.script.scrub(3, true);
        cluster
            .script
            .advance(std::time::Duration::from_millis(delay_ms));
        cluster.script.crash(1);
        cluster.script.advance(std::time::Duration::from_secs(3));
        cluster.check();
    }
}
