//! Runs `scripts/*.txt`. A line that starts with `>` is a command, and the following lines are its
//! expected trace. `UPDATE_SCRIPTS=1` rewrites the traces. Review them before committing.

mod cluster;
mod leader;
mod replica;
mod replica_faults;

use millrace_testkit::script::{self, Scripted};

fn play(name: &str, machine: impl Scripted) {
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
    play("leader_departures.txt", leader::Machine::default());
}

#[test]
fn leader_compacted() {
    play("leader_compacted.txt", leader::Machine::default());
}

#[test]
fn leader_alone() {
    play("leader_alone.txt", leader::Machine::default());
}

#[test]
fn leader_high_watermark() {
    play("leader_high_watermark.txt", leader::Machine::default());
}

#[test]
fn leader_in_sync_set() {
    play("leader_in_sync_set.txt", leader::Machine::default());
}

#[test]
fn leader_streams() {
    play("leader_streams.txt", leader::Machine::default());
}

#[test]
fn follower_pulls() {
    play("follower_pulls.txt", replica::Machine::default());
}

#[test]
fn follower_truncates() {
    play("follower_truncates.txt", replica::Machine::default());
}

#[test]
fn replica_roles() {
    play("replica_roles.txt", replica::Machine::default());
}

#[test]
fn cluster_registration() {
    play("cluster_registration.txt", cluster::Machine::default());
}

#[test]
fn cluster_elections() {
    play("cluster_elections.txt", cluster::Machine::default());
}

#[test]
fn cluster_eligible_leaders() {
    play("cluster_eligible_leaders.txt", cluster::Machine::default());
}

#[test]
fn cluster_durable_restarts() {
    play("cluster_durable_restarts.txt", cluster::Machine::default());
}

#[test]
fn cluster_lost_newcomers() {
    play("cluster_lost_newcomers.txt", cluster::Machine::default());
}

#[test]
fn cluster_spreading() {
    play("cluster_spreading.txt", cluster::Machine::default());
}

#[test]
fn cluster_resignation() {
    play("cluster_resignation.txt", cluster::Machine::default());
}

#[test]
fn cluster_alter_partition() {
    play("cluster_alter_partition.txt", cluster::Machine::default());
}

#[test]
fn cluster_reassignment() {
    play("cluster_reassignment.txt", cluster::Machine::default());
}

#[test]
fn cluster_placement() {
    play("cluster_placement.txt", cluster::Machine::default());
}
