//! Tests that the simulator's checkers detect planted faults in the log.

use millrace_sim::Failure;
use millrace_storage::planted::{Planted, plant};

/// A planted fault must be detected within this many histories.
const UNTIL_CAUGHT: u64 = 3_000;

/// The first failure with this fault planted.
fn caught(fault: Planted) -> Box<Failure> {
    caught_in(millrace_sim::run_history, fault)
}

fn caught_in(run: millrace_sim::RunHistory, fault: Planted) -> Box<Failure> {
    plant(Some(fault));
    let failure = (0..UNTIL_CAUGHT).find_map(|seed| run(seed, false).err());
    plant(None);
    let failure =
        failure.unwrap_or_else(|| panic!("{fault:?} stays unnoticed in {UNTIL_CAUGHT} histories"));
    let sound = run(failure.seed, false);
    assert!(
        sound.is_ok(),
        "seed {} fails without the fault as well",
        failure.seed
    );
    failure
}

#[test]
fn an_acknowledgement_before_durability_is_caught() {
    let failure = caught(Planted::AckBeforeDurable);
    assert!(failure.violation.contains("lost durable data"), "{failure}");
}

#[test]
fn a_skipped_checksum_is_caught() {
    let failure = caught(Planted::SkippedCrc);
    let noticed = [
        "wrong bytes",
        "checksum",
        "must follow",
        "no frame",
        "padding",
        "batch",
        "never accepted",
    ];
    assert!(
        noticed.iter().any(|what| failure.violation.contains(what)),
        "{failure}"
    );
}

#[test]
fn a_wrong_truncation_is_caught() {
    let failure = caught(Planted::WrongTruncation);
    assert!(failure.violation.contains("lost durable data"), "{failure}");
}

#[test]
fn a_compaction_key_collision_is_caught() {
    let failure = caught(Planted::ConfusedKeys);
    assert!(
        failure.violation.contains("the newest record of its key"),
        "{failure}"
    );
}

#[test]
fn early_tombstone_removal_is_caught() {
    let failure = caught(Planted::HastyDeletion);
    assert!(
        failure.violation.contains("the newest record of its key"),
        "{failure}"
    );
}

#[test]
fn segment_removal_before_replacement_is_caught() {
    let failure = caught(Planted::RemovedFirst);
    // The fault is detected by a failed read or after a crash.
    let noticed = ["entity not found", "corruption, but none was injected"];
    assert!(
        noticed.iter().any(|what| failure.violation.contains(what)),
        "{failure}"
    );
}

#[test]
fn a_journal_that_is_broken_is_caught() {
    for fault in [
        Planted::JournalNotAwaited,
        Planted::JournalForgetsEarly,
        Planted::JournalOutlivesCut,
        Planted::JournaledInHeaders,
        Planted::JournaledTakenBack,
        Planted::JournalTakesTorn,
        Planted::JournalLeftOut,
        Planted::JournalMakesLogs,
        Planted::ForgottenSequences,
        Planted::JournalHolesPassed,
        Planted::JournalKeepsStuck,
        Planted::JournalLifeRepeats,
        Planted::JournalForgetsQueued,
        Planted::JournalNotSynced,
        Planted::JournalReleasedUnsynced,
        Planted::StartAboveLog,
    ] {
        caught_in(millrace_sim::run_journaled_history, fault);
    }
}
