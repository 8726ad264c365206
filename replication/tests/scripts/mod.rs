//! Runs `scripts/*.txt`. A line that starts with `>` is a command, and the following lines are its
//! expected trace. `UPDATE_SCRIPTS=1` rewrites the traces. Review them before committing.

mod cluster;
mod leader;
mod replica;
mod replica_faults;

use millrace_testkit::script::{self, Scripted};

fn run_script(name: &str, machine: impl Scripted) {
    script::play(env!("CARGO_MANIFEST_DIR"), name, machine);
}

/// The value of a word like `name=value`.
fn value<'a>(words: &[&'a str], name: &str) -> Option<&'a str> {
    words
        .iter()
        .find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
}

#[test]
fn leader_departures() {
    run_script("leader_departures.txt", leader::Machine::default());
}

#[test]
fn leader_compacted() {
    run_script("leader_compacted.txt", leader::Machine::default());
}

#[test]
fn leader_without_followers() {
    run_script("leader_alone.txt", leader::Machine::default());
}

#[test]
fn leader_high_watermark() {
    run_script("leader_high_watermark.txt", leader::Machine::default());
}

#[test]
fn leader_in_sync_set() {
    run_script("leader_in_sync_set.txt", leader::Machine::default());
}

#[test]
fn leader_streams() {
    run_script("leader_streams.txt", leader::Machine::default());
}

#[test]
fn follower_pulls() {
    run_script("follower_pulls.txt", replica::Machine::default());
}

#[test]
fn follower_truncates() {
    run_script("follower_truncates.txt", replica::Machine::default());
}

#[test]
fn replica_roles() {
    run_script("replica_roles.txt", replica::Machine::default());
}

#[test]
fn cluster_registration() {
    run_script("cluster_registration.txt", cluster::Machine::default());
}

#[test]
fn cluster_elections() {
    run_script("cluster_elections.txt", cluster::Machine::default());
}

#[test]
fn cluster_eligible_leaders() {
    run_script("cluster_eligible_leaders.txt", cluster::Machine::default());
}

#[test]
fn cluster_durable_restarts() {
    run_script("cluster_durable_restarts.txt", cluster::Machine::default());
}

#[test]
fn cluster_lost_newcomers() {
    run_script("cluster_lost_newcomers.txt", cluster::Machine::default());
}

#[test]
fn cluster_spreading() {
    run_script("cluster_spreading.txt", cluster::Machine::default());
}

#[test]
fn cluster_resignation() {
    run_script("cluster_resignation.txt", cluster::Machine::default());
}

#[test]
fn cluster_alter_partition() {
    run_script("cluster_alter_partition.txt", cluster::Machine::default());
}

#[test]
fn cluster_reassignment() {
    run_script("cluster_reassignment.txt", cluster::Machine::default());
}

#[test]
fn cluster_placement() {
    run_script("cluster_placement.txt", cluster::Machine::default());
}

millrace_testkit::detected_faults! { millrace_replication::partition::planted:
    detects_truncation_to_high_watermark: TruncateToHighWatermark by replica_roles;
    detects_skipped_divergence_check: SkippedDivergence by leader_streams;
    detects_skipped_fencing: SkippedFencing by leader_high_watermark;
    detects_non_durable_follower_position: ReportAccepted by follower_pulls;
    detects_isr_shrink_before_commit: ShrinkBeforeCommit by leader_in_sync_set;
    detects_uncounted_joining_replica: JoinUncounted by leader_in_sync_set;
    detects_replica_counted_before_fetch: CountUnfetched by leader_high_watermark;
    detects_isr_join_below_epoch_start: JoinBelowEpochStart by leader_in_sync_set;
    detects_decreasing_high_watermark: FallingHighWatermark by leader_high_watermark;
    detects_end_offset_exposed_before_epoch_start: ExposedBeforeEpochStart by leader_high_watermark;
    detects_high_watermark_advance_below_min_isr: TooFewMembers by leader_high_watermark;
    detects_lost_isr_proposal: ForgottenProposal by leader_in_sync_set;
    detects_wait_for_expired_backoff: ExpiredBackoffKept by leader_in_sync_set;
}

millrace_testkit::detected_faults! { millrace_replication::planted:
    detects_unchecked_partition_epoch: PartitionEpochNotChecked by cluster_alter_partition;
    detects_fenced_replica_in_isr: FencedInSync by cluster_alter_partition;
    detects_reused_leader_epoch: ReusedLeaderEpoch by cluster_elections;
    detects_unrequested_unclean_election: UncleanElection by cluster_elections;
}
