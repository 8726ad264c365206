//! Tests that each planted fault in the state machines is detected.

use millrace_replication::partition::planted::{Planted, plant};

use super::{Violation, run};

/// A planted fault must be detected within this many histories.
const MAX_HISTORIES: u64 = 1_500;

/// Returns the first violation with this fault planted.
fn first_violation(fault: Planted) -> String {
    plant(Some(fault));
    let found = (0..MAX_HISTORIES).find_map(|seed| Some((seed, run(seed).err()?)));
    plant(None);
    let Some((seed, Violation(message))) = found else {
        panic!("{fault:?} stays unnoticed in {MAX_HISTORIES} histories");
    };
    println!("{fault:?}: seed {seed}: {message}");
    assert!(
        run(seed).is_ok(),
        "seed {seed} fails without {fault:?} as well"
    );
    message
}

macro_rules! noticed {
    ($($test:ident: $fault:ident, $($what:literal)|+;)*) => {$(
        #[test]
        fn $test() {
            let what = first_violation(Planted::$fault);
            assert!([$($what),+].iter().any(|part| what.contains(part)), "{what}");
        }
    )*};
}

noticed! {
    detects_ack_before_high_watermark: AckBeforeHighWatermark,
        "acknowledged and not committed";
    detects_truncation_to_high_watermark: TruncateToHighWatermark, "may be elected";
    detects_skipped_divergence_check: SkippedDivergence,
        "is committed" | "where another has" | "may be elected";
    detects_skipped_fencing: SkippedFencing,
        "may be elected" | "is committed" | "had committed" | "where another has" | "in sync after faults";
    detects_non_durable_follower_position: ReportAccepted, "may be elected" | "a position";
    detects_isr_shrink_before_commit: ShrinkBeforeCommit, "may be elected";
    detects_uncounted_joining_replica: JoinUncounted, "may be elected";
    detects_replica_counted_before_fetch: CountUnfetched, "may be elected";
    detects_isr_join_below_epoch_start: JoinBelowEpochStart, "may be elected";
    detects_decreasing_high_watermark: FallingHighWatermark, "falls";
    detects_end_offset_exposed_before_epoch_start: ExposedBeforeEpochStart, "had committed";
    detects_high_watermark_advance_below_min_isr: TooFewMembers, "may be elected" | "is committed" | "had committed";
    detects_lost_isr_proposal: ForgottenProposal, "may be elected";
}
