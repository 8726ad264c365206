//! Tests that the simulator's checkers detect planted faults in the log.

use millrace_sim::Failure;
use millrace_storage::planted::{Planted, plant};

/// A planted fault must be detected within this many histories.
const MAX_HISTORIES: u64 = 3_000;

/// The first failure with this fault planted.
fn first_failure(fault: Planted) -> Box<Failure> {
    first_failure_in(millrace_sim::run_history, fault)
}

fn first_failure_in(run: millrace_sim::RunHistory, fault: Planted) -> Box<Failure> {
    plant(Some(fault));
    let failure = (0..MAX_HISTORIES).find_map(|seed| run(seed, false).err());
    plant(None);
    let failure =
        failure.unwrap_or_else(|| panic!("{fault:?} stays unnoticed in {MAX_HISTORIES} histories"));
    let baseline = run(failure.seed, false);
    assert!(
        baseline.is_ok(),
        "seed {} fails without the fault as well",
        failure.seed
    );
    failure
}

#[test]
fn an_acknowledgement_before_durability_is_caught() {
    let failure = first_failure(Planted::AckBeforeDurable);
    assert!(failure.violation.contains("lost durable data"), "{failure}");
}

#[test]
fn a_skipped_checksum_is_caught() {
    let failure = first_failure(Planted::SkippedCrc);
    let expected = [
        "wrong bytes",
        "checksum",
        "must follow",
        "no frame",
        "padding",
        "batch",
        "never accepted",
    ];
    assert!(
        expected
            .iter()
            .any(|message| failure.violation.contains(message)),
        "{failure}"
    );
}

#[test]
fn a_wrong_truncation_is_caught() {
    let failure = first_failure(Planted::WrongTruncation);
    assert!(failure.violation.contains("lost durable data"), "{failure}");
}

#[test]
fn a_compaction_key_collision_is_caught() {
    let failure = first_failure(Planted::ConfusedKeys);
    assert!(
        failure.violation.contains("the newest record of its key"),
        "{failure}"
    );
}

#[test]
fn early_tombstone_removal_is_caught() {
    let failure = first_failure(Planted::TombstoneRemovedEarly);
    assert!(
        failure.violation.contains("the newest record of its key"),
        "{failure}"
    );
}

#[test]
#[ignore = "long, so only .ci/run runs it"]
fn segment_removal_before_replacement_is_caught() {
    let failure = first_failure(Planted::RemovedFirst);
    // The fault is detected by a failed read or after a crash.
    let expected = ["entity not found", "corruption, but none was injected"];
    assert!(
        expected
            .iter()
            .any(|message| failure.violation.contains(message)),
        "{failure}"
    );
}

#[test]
fn a_journal_that_is_broken_is_caught() {
    for fault in [
        Planted::JournalOutlivesTruncation,
        Planted::JournaledInHeaders,
        Planted::JournaledFramesRolledBack,
        Planted::JournalTakesTorn,
        Planted::JournalLeftOut,
        Planted::JournalGenerationRepeats,
        Planted::JournalForgetsQueued,
        Planted::JournalReleasedUnsynced,
        Planted::StartAboveLog,
    ] {
        first_failure_in(millrace_sim::run_journaled_history, fault);
    }
}
