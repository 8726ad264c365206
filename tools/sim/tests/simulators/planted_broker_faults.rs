//! Tests that the broker simulator detects planted faults in the code that connects replicas, logs
//! and sessions.
//!
//! Each test starts at a seed that has exposed its fault and searches from there, because product
//! changes alter the histories. Faults that appear in most histories are always tested. The
//! others run for releases, and on request:
//! `cargo test -p millrace-sim planted_broker_faults -- --ignored`.
//!
//! The broker simulator does not expose every fault. These are detected in their own crates:
//! - `AckBeforeHighWatermark`, in a function that brokers do not call (`AckOfLeaderAlone` is the same in their own code),
//!   `FallingHighWatermark`, `ForgottenProposal` and `SkippedDivergence`: `replication/tests/partition_simulation/planted.rs`;
//! - `BlindAlterPartition`, `FencedInSync` and `HastyMembership`: `replication/tests/quorum/mod.rs`;
//! - `TakenBackFromReplicas`, after which a leader resigns: `storage/tests/replica.rs`.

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
const UNTIL_CAUGHT: u64 = 1000;

/// Returns the first violation from this seed on, with the fault that `plant` sets.
fn caught(load: Load, first: u64, plant: impl Fn(), take_away: impl Fn()) {
    plant();
    let mut seeds = first..first + UNTIL_CAUGHT;
    let failure = seeds.find_map(|seed| brokers::run_history(load, seed).err());
    take_away();
    let failure =
        failure.unwrap_or_else(|| panic!("it stays unnoticed in {UNTIL_CAUGHT} histories"));
    assert!(
        is_sound(load, failure.seed),
        "seed {} fails without it as well",
        failure.seed
    );
    eprintln!("seed {}: {}", failure.seed, failure.violation);
}

/// Returns whether a history passes without planted faults. The result is shared by faults with the
/// same seed.
fn is_sound(load: Load, seed: u64) -> bool {
    static KNOWN: Mutex<Vec<(Load, u64, bool)>> = Mutex::new(Vec::new());
    let mut all = KNOWN.lock().unwrap_or_else(PoisonError::into_inner);
    let known = all.iter().find(|(of, at, _)| (*of, *at) == (load, seed));
    if let Some((_, _, is_sound)) = known {
        return *is_sound;
    }
    let is_sound = brokers::run_history(load, seed).is_ok();
    all.push((load, seed, is_sound));
    is_sound
}

macro_rules! noticed {
    ($load:ident: $($(#[$how:meta])* $test:ident: $place:ident $fault:ident from $first:literal;)*) => {$(
        #[test]
        $(#[$how])*
        fn $test() {
            caught(Load::$load, $first, || $place::plant(Some($place::Planted::$fault)), || $place::plant(None));
        }
    )*};
}

// Past defects in the code that connects replicas, logs and sessions.
noticed! { Cluster:
    records_in_memory_that_cannot_be_deleted: storage CachedNotDeleted from 0;
    memory_that_followers_share_with_producers: engine SharedMemory from 0;
    #[ignore = "needs several histories"]
    an_end_offset_reported_by_a_follower: engine EndOfFollowerTold from 4;
    a_pause_that_is_waited_for_when_it_is_over: replicas PauseWithoutEnd from 0;
    unnotified_waiters_of_a_deleted_topic: engine UntoldWaiters from 100;
    #[ignore = "shows in one history of 8, after two simulated minutes"]
    a_replica_that_is_not_opened_again: engine FailedOpeningForgotten from 9;
    #[ignore = "shows in one history of 30"]
    a_batch_that_counts_although_it_was_taken_back: engine TakenBackCounts from 16;
    #[ignore = "shows in one history of 100"]
    an_answer_that_counts_for_the_next_leadership: engine LateAnswerCounts from 39;
}

// Past defects that stalled producers or changed records when one broker was faulty.
noticed! { Stalls:
    followers_that_are_ejected_after_a_quiet_period: replicas QuietCountsAsLag from 0;
    a_full_disk_that_stays_in_sync: metadata DiskFaultIgnored from 1;
    a_hung_disk_that_stays_in_sync: metadata DiskFaultIgnored from 2;
    a_slow_disk_that_stays_in_sync: metadata DiskFaultIgnored from 3;
    a_disconnected_follower_that_stays_in_sync: replicas DisconnectedStays from 5;
    an_isolated_broker_that_keeps_its_clients: engine OutdatedBrokerServes from 6;
    a_returning_replica_that_misses_tombstones: replicas MissedTombstones from 7;
    transactions_that_wait_for_a_cut_link: engine NoRelay from 8;
}

noticed! { Queues:
    a_follower_that_joins_without_its_companions: engine JoinWithOneLog from 0;
    dead_letters_that_are_repeated_after_a_lost_response: engine LastLettersIgnored from 62;
    a_delay_that_counts_from_the_create_time: delays DelayFromCreateTime from 0;
    #[ignore = "needs several histories"]
    a_joining_follower_that_only_one_log_waits_for: engine JoinCountedInOneLog from 4;
    #[ignore = "needs several histories"]
    an_acknowledgement_that_is_confirmed_before_its_commit: queues ConfirmBeforeCommit from 2;
    #[ignore = "only one history in 64 keeps a link cut"]
    share_groups_that_wait_for_a_cut_link: engine NoRelay from 63;
}

noticed! { Transactions:
    a_last_stable_offset_that_passes_a_marker_before_it_is_committed: storage HastyStableOffset from 0;
    a_list_of_aborted_transactions_that_is_one_short: storage ShortAbortedList from 0;
    an_open_transaction_that_a_restart_forgets: storage ForgottenTransaction from 0;
    a_partition_that_joins_late_and_gets_no_marker: transactions LaterPartitionForgotten from 0;
    an_end_requested_by_another_producer: transactions EpochNotCompared from 5;
    offsets_of_an_aborted_transaction_that_count: groups AbortedOffsetsCount from 0;
    #[ignore = "needs several histories"]
    a_commit_that_the_end_of_a_transaction_takes_back: groups MarkerOverridesCommit from 0;
    offsets_that_are_gone_when_their_coordinator_moves: groups OffsetsNotReplayed from 0;
    #[ignore = "takes minutes"]
    a_marker_that_was_refused_and_is_not_sent_again: transactions RefusedMarkerIsDone from 0;
    #[ignore = "takes minutes"]
    markers_that_are_not_sent_again_when_the_coordinator_moves: transactions EndNotResumed from 0;
    #[ignore = "takes minutes"]
    a_timeout_without_fencing: transactions TimeoutDoesNotFence from 0;
    #[ignore = "takes minutes"]
    a_marker_that_is_acknowledged_before_it_is_committed: engine HastyMarker from 86;
    #[ignore = "needs several histories"]
    offsets_of_open_transactions_that_a_checkpoint_leaves_out: groups PendingNotInSnapshot from 18;
    #[ignore = "takes minutes"]
    markers_that_go_out_before_the_end_is_written: transactions MarkerBeforeWritten from 0;
}

// Faults in the state machines.
noticed! { Cluster:
    an_acknowledgement_before_the_high_watermark: engine AckOfLeaderAlone from 0;
    a_position_that_is_not_durable: replicas ReportAccepted from 0;
    #[ignore = "needs several histories"]
    a_member_forgotten_before_it_left: replicas ShrinkBeforeCommit from 3;
    #[ignore = "needs several histories"]
    a_member_that_joins_without_counting: replicas JoinUncounted from 6;
    #[ignore = "needs several histories"]
    an_end_shown_before_the_start_of_the_epoch: replicas ExposedBeforeEpochStart from 0;
    #[ignore = "needs several histories"]
    a_high_watermark_of_too_few: replicas TooFewMembers from 7;
    a_leader_epoch_used_again: metadata ReusedLeaderEpoch from 0;
    #[ignore = "needs several histories"]
    an_unrequested_unclean_election: metadata UncleanElection from 14;
    an_acknowledgement_before_durability: storage AckBeforeDurable from 0;
    a_sequence_that_followers_forget: storage ForgottenSequences from 0;
    offsets_that_are_not_replayed: groups OffsetsNotReplayed from 0;
    #[ignore = "needs several histories"]
    an_answer_of_a_group_before_its_write: groups AnswerBeforeWritten from 1;
    #[ignore = "shows in one history of 10"]
    a_truncation_to_the_high_watermark: replicas TruncateToHighWatermark from 13;
    #[ignore = "shows in one history of 6, after two simulated minutes"]
    a_skipped_fencing: replicas SkippedFencing from 8;
    #[ignore = "shows in one history of 6"]
    a_member_counted_before_it_fetched: replicas CountUnfetched from 4;
    #[ignore = "shows in one history of 20"]
    a_member_below_the_start_of_the_epoch: replicas JoinBelowEpochStart from 3;
    #[ignore = "shows in one history of 8, after two simulated minutes"]
    a_vote_for_a_shorter_log: metadata VoteForShorterLog from 1;
    #[ignore = "shows in one history of 4, after two simulated minutes"]
    a_voter_that_stays_when_its_broker_leaves: metadata LeaverVotes from 1;
    #[ignore = "shows in one history of 8"]
    a_wrong_truncation: storage WrongTruncation from 6;
}
