//! One failed operation must not end a repair or a deletion.

use std::time::Duration;

use millrace_model::ErrorCode;
use millrace_sim::brokers::tiering::healthy;
use millrace_storage::disk::memory::Operation;
use millrace_tier::memory::Faults;

use super::{ALL_LOGS, Damage, Script, Target, files};
use crate::tiered_replicas::outage;

/// Starts one broker with 40 records, which are both in its active segment and in the bucket.
fn uploaded_log(seed: u64) -> Script {
    let settings = [("local.retention.ms", "3600000"), ("segment.ms", "3600000")];
    let script = Script::start_standalone(seed, &settings, "log.scrub.interval.ms = 1000");
    (0..4).for_each(|it| assert_eq!(script.produce(10 * it..10 * it + 10), 10 * it));
    script.until("all records are uploaded", || {
        script.head().tiered_end.0 == 40
    });
    script.advance(Duration::from_secs(2));
    script
}

fn damage(script: &Script, kind: Damage) {
    assert!(files::apply(
        &script.disk(1),
        ALL_LOGS,
        Target::ActiveSegment,
        kind,
        &[].into()
    ));
}

#[test]
fn an_unreadable_block_is_replaced_after_a_failed_attempt() {
    let script = uploaded_log(1);
    // The log would write its last block again from memory.
    (1..20).for_each(|it| assert_eq!(script.produce(40 * it..40 * it + 40), 40 * it));
    script.advance(Duration::from_secs(2));
    let replacement = format!("{ALL_LOGS}{}/{:020}.clean", script.metadata().log, 0);
    script.disk(1).fail_at(&replacement, Operation::Open, 0);
    damage(&script, Damage::Unreadable);
    script.advance(Duration::from_secs(5));
    assert!(script.metadata().durable_end.is_some(), "damage remains");
    assert_eq!(script.read(1, 0..800), Vec::from_iter(0..800));
}

#[test]
fn a_skip_keeps_the_records_of_a_bucket_that_rejects_some_requests() {
    for seed in 0..12 {
        let script = uploaded_log(seed);
        script.bucket().set_faults(outage());
        (4..12).for_each(|it| assert_eq!(script.produce(10 * it..10 * it + 10), 10 * it));
        script.stop(1);
        // The later batch has no other copy.
        damage(&script, Damage::Flipped(0));
        damage(&script, Damage::Flipped(70));
        script.bucket().set_faults(Faults {
            rejected: 0.3,
            ..healthy()
        });
        script.restart(1);
        script.advance(Duration::from_secs(60));
        script.bucket().set_faults(healthy());
        assert_eq!(
            script.read(1, 0..40)[..40],
            Vec::from_iter(0..40),
            "seed {seed}"
        );
    }
}

#[test]
fn a_skip_waits_for_a_long_bucket_outage_and_accepts_records_meanwhile() {
    let script = uploaded_log(1);
    script.bucket().set_faults(outage());
    // The log would write its last block again from memory.
    (1..20).for_each(|it| assert_eq!(script.produce(40 * it..40 * it + 40), 40 * it));
    script.advance(Duration::from_secs(2));
    damage(&script, Damage::Flipped(0));
    // This exceeds the times that a rebuild and a skip wait for a replica.
    script.advance(Duration::from_secs(630));
    assert_eq!(script.produce(800..810), 800);
    script.bucket().set_faults(healthy());
    script.advance(Duration::from_secs(30));
    assert_eq!(script.read(1, 0..810), Vec::from_iter(0..810));
}

#[test]
fn a_follower_deletes_records_after_a_failed_attempt() {
    let script = Script::start(1, &[1, 2, 3], &[("remote.storage.enable", "false")]);
    script.produce(0..10);
    script.produce(10..20);
    script.advance(Duration::from_secs(5));
    script.disk(2).fail_at(ALL_LOGS, Operation::Rename, 0);
    assert_eq!(script.delete_records(1, 10), ErrorCode::None);
    script.until("the follower deletes them", || {
        script.tiers(2).log_start.0 == 10
    });
}

millrace_testkit::detected_faults! { millrace_engine::planted:
    detects_missing_retry_of_a_rebuild: RepairNotRetried by an_unreadable_block_is_replaced_after_a_failed_attempt;
    detects_a_skip_during_an_outage: RepairNotRetried by a_skip_waits_for_a_long_bucket_outage_and_accepts_records_meanwhile;
    detects_missing_retry_in_a_skip: RepairNotRetried by a_skip_keeps_the_records_of_a_bucket_that_rejects_some_requests;
}
