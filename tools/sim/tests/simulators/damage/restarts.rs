//! A replica that restarts below `min.insync.replicas` serves its committed records, and no others.

use std::time::Duration;

use millrace_model::BrokerId;
use millrace_sim::brokers::requests;

use super::{ALL_LOGS, Cluster, Damage, Script, Target, Topic, files};

/// Ends the wait for a comparison, as health advises.
fn accept_loss(script: &Script) {
    script.configure(&[("unclean.leader.election.enable", "true")]);
}

/// Appends a record with `acks=1`, which cannot be committed.
pub(super) fn write_uncommitted(script: &Script, broker: u32) {
    let batch = requests::batch(None, Some(b"uncommitted"), script.now());
    let mut request = requests::produce(Script::TOPIC, [0], batch);
    request.acks = 1;
    let end = || script.view(broker).and_then(|it| it.durable_end);
    let before = end();
    script.call(broker, 9, request);
    script.until("the record is durable", || end() > before);
}

#[test]
#[ignore = "long, so only .ci/run runs it"]
fn committed_records_are_served_after_any_stop() {
    use Topic::*;
    for topic in [Plain, Transactional, Compacted, Delayed, Tiered] {
        for (seed, is_clean, has_tail) in [
            (1, true, false),
            (2, false, false),
            (3, true, true),
            (4, false, true),
        ] {
            if has_tail && matches!(topic, Compacted | Delayed) {
                continue;
            }
            let cluster = Cluster::start(seed, topic, "3");
            let script = &cluster.script;
            assert_eq!(script.read(1, 0..cluster.end), cluster.values);
            script.crash(3);
            script.until_in_sync(&[1, 2]);
            if has_tail {
                write_uncommitted(script, 1);
            }
            script.advance(Duration::from_secs(1));
            for broker in [2, 1] {
                match is_clean {
                    true => script.stop(broker),
                    false => script.crash(broker),
                }
            }
            [1, 2].iter().for_each(|it| script.restart(*it));
            let case = format!("{topic:?}, {seed}");
            for broker in [1, 2] {
                assert_eq!(
                    script.read(broker, 0..cluster.end),
                    cluster.values,
                    "{case}"
                );
                let records = script.fetch(broker, cluster.end).records;
                assert!(records.into_bytes().is_empty(), "{case}");
            }
        }
    }
}

#[test]
fn group_offsets_are_served_below_the_minimum() {
    let settings = [("remote.storage.enable", "false")];
    let broker_settings = "offsets.topic.num.partitions = 1\nmin.insync.replicas = 3";
    let script = Script::start_with(1, &[1, 2, 3], &settings, broker_settings);
    // The internal topic gets the remaining brokers.
    script.stop(4);
    script.produce(0..10);
    script.store_positions(7);
    script.advance(Duration::from_secs(1));
    [3, 2, 1].iter().for_each(|it| script.stop(*it));
    [1, 2].iter().for_each(|it| script.restart(*it));
    assert_eq!(script.committed_offset(), 7);
}

#[test]
fn a_stored_high_watermark_commits_nothing_in_another_log() {
    let settings = [
        ("remote.storage.enable", "false"),
        ("min.insync.replicas", "2"),
    ];
    let script = Script::start(1, &[2, 3, 4], &settings);
    script.produce(0..10);
    [3, 4].iter().for_each(|it| script.crash(*it));
    script.until_in_sync(&[2]);
    write_uncommitted(&script, 2);
    script.stop(2);
    let diverged = files::snapshot(&script.disk(2));
    [3, 4].iter().for_each(|it| script.restart(*it));
    accept_loss(&script);
    assert_eq!(script.produce(10..20), 10);
    script.restart(2);
    script.until("all replicas are in sync", || {
        script.metadata().state.in_sync.len() == 3
    });
    script.advance(Duration::from_secs(1));
    [3, 4, 2].iter().for_each(|it| script.stop(*it));
    let (target, damage) = (Target::WholeLog, Damage::Older);
    assert!(files::apply(
        &script.disk(2),
        ALL_LOGS,
        target,
        damage,
        &diverged
    ));
    script.restart(2);
    script.until("broker 2 leads", || {
        script.metadata().state.leader == Some(BrokerId(2))
    });
    script.advance(Duration::from_secs(15));
    assert_eq!(script.view(2).unwrap().durable_end.unwrap().0, 11);
    assert!(script.fetch(2, 10).records.into_bytes().is_empty());
}
