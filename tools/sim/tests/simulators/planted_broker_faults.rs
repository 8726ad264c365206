//! Tests that the broker simulator detects planted faults in the code that connects replicas, logs
//! and sessions.
//!
//! Scripted histories always run. Searches of random histories run only for releases, because
//! product changes alter those histories, and each of their faults also has a scripted test
//! (`detected_faults!`). A search starts at a seed that has exposed its fault:
//! `cargo test -p millrace-sim planted_broker_faults -- --ignored`.
//!
//! The broker simulator does not expose every fault. These are detected in their own crates:
//! - `AckBeforeHighWatermark`, in a function that brokers do not call,
//!   `FallingHighWatermark`, `ForgottenProposal`, `SkippedDivergence` and `SkippedFencing`:
//!   `replication/tests/partition_simulation/planted.rs`;
//! - `PartitionEpochNotChecked`, `FencedInSync` and `OverlappingMembershipChanges`: `replication/tests/quorum/mod.rs`.

use std::sync::{Mutex, PoisonError};

use millrace_delays::planted as delays;
use millrace_engine::planted as engine;
use millrace_groups::planted as groups;
use millrace_queues::planted as queues;
use millrace_replication::partition::planted as replicas;
use millrace_replication::planted as metadata;
use millrace_sim::brokers::{self, Load};
use millrace_storage::planted as storage;
use millrace_transactions::planted as transactions;

/// A planted fault must be detected within this many histories.
const MAX_HISTORIES: u64 = 1000;

/// Asserts that one of the histories fails with the fault that `plant` sets, and passes without it.
fn assert_detected(
    load: Load,
    mut seeds: impl Iterator<Item = u64>,
    plant: impl Fn(),
    unplant: impl Fn(),
) {
    plant();
    let failure = seeds.find_map(|seed| brokers::run_history(load, seed).err());
    unplant();
    let failure = failure.expect("the fault is detected");
    assert!(
        passes_without_faults(load, failure.seed),
        "seed {} fails without it as well",
        failure.seed
    );
    eprintln!("seed {}: {}", failure.seed, failure.violation);
}

/// Returns whether a history passes without planted faults. The result is shared by faults with the
/// same seed.
fn passes_without_faults(load: Load, seed: u64) -> bool {
    static BASELINES: Mutex<Vec<(Load, u64, bool)>> = Mutex::new(Vec::new());
    let mut baselines = BASELINES.lock().unwrap_or_else(PoisonError::into_inner);
    let cached = baselines
        .iter()
        .find(|(cached_load, at, _)| (*cached_load, *at) == (load, seed));
    if let Some((_, _, has_passed)) = cached {
        return *has_passed;
    }
    let has_passed = brokers::run_history(load, seed).is_ok();
    baselines.push((load, seed, has_passed));
    has_passed
}

macro_rules! scripted {
    ($load:ident: $($test:ident: $place:ident $fault:ident in $script:literal;)*) => {$(
        #[test]
        fn $test() {
            assert_detected(Load::$load, $script..$script + 1, || $place::plant(Some($place::Planted::$fault)), || $place::plant(None));
        }
    )*};
}

macro_rules! searched {
    ($load:ident: $($test:ident: $place:ident $fault:ident from $first:literal;)*) => {$(
        #[test]
        #[ignore = "searches random histories"]
        fn $test() {
            assert_detected(Load::$load, $first..$first + MAX_HISTORIES, || $place::plant(Some($place::Planted::$fault)), || $place::plant(None));
        }
    )*};
}

// Past defects in the code that connects replicas, logs and sessions.
searched! { Cluster:
    detects_undeletable_cached_records: storage CachedNotDeleted from 0;
    detects_end_offset_reported_by_follower: engine FollowerReportsEndOffset from 4;
    detects_wait_for_expired_backoff: replicas ExpiredBackoffKept from 0;
}

/// Every ninth history has the idle period. The fault shows only if a check of the ISR falls between
/// the next append and the followers' reports.
#[test]
fn detects_isr_shrink_after_idle_period() {
    assert_detected(
        Load::Stalls,
        (0..90).step_by(9),
        || replicas::plant(Some(replicas::Planted::IdleTimeCountsAsLag)),
        || replicas::plant(None),
    );
}

// Past defects that stalled producers or changed records when one broker was faulty.
scripted! { Stalls:
    detects_full_disk_in_isr: metadata DiskFaultIgnored in 1;
    detects_hung_disk_in_isr: metadata DiskFaultIgnored in 2;
    detects_slow_disk_in_isr: metadata DiskFaultIgnored in 3;
    detects_disconnected_follower_in_isr: replicas DisconnectedStays in 5;
    detects_isolated_broker_serving_clients: engine OutdatedBrokerServes in 15;
    detects_replica_missing_tombstones: replicas MissedTombstones in 7;
}

scripted! { Queues:
    detects_duplicate_dead_letters_after_lost_response: engine DuplicateDeadLetters in 62;
}

searched! { Queues:
    detects_delay_measured_from_create_time: delays DelayFromCreateTime from 0;
    detects_share_ack_confirmed_before_commit: queues ConfirmBeforeCommit from 16;
}

searched! { Transactions:
    detects_last_stable_offset_past_uncommitted_marker: storage StableOffsetBeforeCommit from 0;
    detects_incomplete_aborted_transaction_list: storage ShortAbortedList from 0;
    detects_open_transaction_lost_on_restart: storage ForgottenTransaction from 0;
    detects_missing_marker_for_late_partition: transactions LaterPartitionForgotten from 0;
    detects_end_txn_from_another_producer: transactions EpochNotCompared from 5;
    detects_applied_offsets_of_aborted_transaction: groups AbortedOffsetsCommitted from 0;
    detects_marker_overriding_offset_commit: groups MarkerOverridesCommit from 1;
    detects_offsets_lost_on_coordinator_move: groups OffsetsNotReplayed from 0;
    detects_missing_retry_of_rejected_marker: transactions RejectedMarkerNotRetried from 0;
    detects_markers_lost_on_coordinator_move: transactions EndNotResumed from 0;
    detects_timeout_without_fencing: transactions TimeoutDoesNotFence from 0;
    detects_marker_ack_before_commit: engine MarkerAckBeforeCommit from 96;
    detects_checkpoint_without_pending_offsets: groups PendingNotInSnapshot from 37;
    detects_markers_sent_before_prepare_record: transactions MarkerBeforeWritten from 64;
}

// Faults in the state machines.
searched! { Cluster:
    detects_non_durable_follower_position: replicas ReportAccepted from 0;
    detects_isr_shrink_before_commit: replicas ShrinkBeforeCommit from 3;
    detects_uncounted_joining_replica: replicas JoinUncounted from 9;
    detects_end_offset_exposed_before_epoch_start: replicas ExposedBeforeEpochStart from 0;
    detects_high_watermark_advance_below_min_isr: replicas TooFewMembers from 7;
    detects_reused_leader_epoch: metadata ReusedLeaderEpoch from 0;
    detects_unrequested_unclean_election: metadata UncleanElection from 15;
    detects_ack_before_durability: storage AckBeforeDurable from 0;
    detects_missing_offset_replay: groups OffsetsNotReplayed from 0;
    detects_group_response_before_write: groups ResponseBeforeWrite from 1;
    detects_truncation_to_high_watermark: replicas TruncateToHighWatermark from 26;
    detects_replica_counted_before_fetch: replicas CountUnfetched from 4;
    detects_isr_join_below_epoch_start: replicas JoinBelowEpochStart from 8;
    detects_vote_for_shorter_log: metadata VoteForShorterLog from 20;
    detects_decommissioned_broker_as_voter: metadata DecommissionedBrokerVotes from 4;
    detects_wrong_truncation: storage WrongTruncation from 19;
}
