//! Simulates the metadata quorum and the cluster state machine with three and five nodes in virtual
//! time. The network loses, delays, duplicates and reorders messages, and crashes lose unsynced
//! writes. Runs include membership changes and snapshots, and are determined by their seed.
//!
//! `MILLRACE_SEEDS=FROM..TO` runs other histories. A violation reports its seed.

#![allow(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "a test fails by panicking, and prints what it caught"
)]

mod checks;
mod disk;
mod load;
mod world;

use millrace_model::{BrokerId, Timestamp};
use millrace_replication::quorum::{
    Body, Effect, Index, Input, Message, Quorum, QuorumSettings, Recovered, Term,
};

use world::{DriverFault, Plan, World};

fn seeds(default: std::ops::Range<u64>) -> std::ops::Range<u64> {
    let Ok(text) = std::env::var("MILLRACE_SEEDS") else {
        return default;
    };
    let (from, to) = text.split_once("..").unwrap();
    from.parse().unwrap()..to.parse().unwrap()
}

fn assert_invariants(plan: impl Fn(u64) -> Plan, range: std::ops::Range<u64>) {
    let (mut commands, mut accepted, mut snapshots, mut crashes) = (0, 0, 0, 0);
    for seed in seeds(range) {
        let report = World::run(seed, plan(seed));
        let report = report.unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
        commands += report.commands;
        accepted += report.accepted_in_sync_changes;
        snapshots += report.snapshots_installed;
        crashes += report.crashes;
    }
    eprintln!(
        "{commands} commands, {accepted} in-sync changes, {snapshots} snapshots, {crashes} crashes"
    );
    assert!(commands > 0 && accepted > 0 && snapshots > 0 && crashes > 0);
}

#[test]
fn three_nodes() {
    assert_invariants(|_| Plan::nodes(3), 0..150);
}

#[test]
fn five_nodes() {
    assert_invariants(|_| Plan::nodes(5), 1_000..1_080);
}

#[test]
fn members_join_and_leave() {
    assert_invariants(|_| Plan::nodes(3).with_membership_changes(2), 2_000..2_120);
}

#[test]
fn voters_change_automatically() {
    assert_invariants(|_| Plan::nodes(3).with_automatic_voters(2), 3_000..3_120);
}

#[test]
fn the_same_seed_gives_the_same_history() {
    for seed in [7, 8, 2_007] {
        let plan = || Plan::nodes(3).with_membership_changes(1);
        let first = World::run(seed, plan()).unwrap();
        assert_eq!(World::run(seed, plan()).unwrap(), first);
    }
}

/// Lets an election timeout pass. `supporters` grant their pre-votes, and no write completes.
fn campaign(node: &mut Quorum, supporters: &[u32]) {
    let (now, mut effects) = (node.deadline(), Vec::new());
    node.handle(now, Input::Tick, &mut effects);
    for effect in effects {
        if let Effect::Send(request) = effect
            && supporters.contains(&request.to.0)
        {
            let response = Message {
                from: request.to,
                to: request.from,
                body: Body::PreVoteResponse { granted: true },
                ..request
            };
            node.handle(now, Input::Message(response), &mut Vec::new());
        }
    }
}

/// Returns one of three voters, whose log ends in `term`.
fn voter(term: u64) -> Quorum {
    let mut recovered = Recovered::bootstrap([1, 2, 3].map(BrokerId));
    recovered.hard_state.term.0 = term;
    recovered.entries[0].term.0 = term;
    let settings = QuorumSettings::default();
    Quorum::new(BrokerId(1), settings, recovered, 0, Timestamp(0)).unwrap()
}

#[test]
fn a_voter_whose_disk_hangs_starts_only_one_election() {
    let mut node = voter(0);
    (0..10).for_each(|_| campaign(&mut node, &[2, 3]));
    assert_eq!(node.status().term.0, 1);
}

#[test]
fn a_restarted_majority_waits_and_then_skips_the_terms_that_it_may_have_forgotten() {
    let mut node = voter(5);
    node.await_all_members([].into());
    campaign(&mut node, &[2]);
    assert_eq!(node.status().term.0, 5);
    (0..10).for_each(|_| campaign(&mut node, &[2]));
    assert!(node.status().term.0 >= 1_005);

    let mut node = voter(5);
    node.await_all_members([].into());
    campaign(&mut node, &[2, 3]);
    assert_eq!(node.status().term.0, 6);
}

#[test]
fn a_restarted_majority_waits_longer_for_a_voter_that_was_running() {
    let mut node = voter(5);
    node.await_all_members([BrokerId(3)].into());
    while node.deadline().0 < 29_000 {
        campaign(&mut node, &[2]);
    }
    assert_eq!(node.status().term.0, 5);
    assert_eq!(node.awaited_voters(node.deadline()), [BrokerId(3)]);
    (0..10).for_each(|_| campaign(&mut node, &[2]));
    assert!(node.is_term_unconfirmed());
}

#[test]
fn only_a_long_time_without_a_leader_makes_a_term_unconfirmed() {
    let mut node = voter(5);
    campaign(&mut node, &[2]);
    assert!(node.status().term.0 == 6 && !node.is_term_unconfirmed());

    let mut node = voter(5);
    (0..20).for_each(|_| campaign(&mut node, &[]));
    (0..2).for_each(|_| campaign(&mut node, &[2]));
    assert!(node.status().term.0 >= 1_005 && node.is_term_unconfirmed());
}

#[test]
fn a_node_acknowledges_no_entry_that_contradicts_its_snapshot() {
    for (previous, term, has_diverged) in
        [(8, 5, false), (9, 5, false), (8, 2_000, true), (9, 4, true)]
    {
        let mut recovered = Recovered::default();
        recovered.hard_state.term = Term(5);
        (recovered.snapshot.meta.index, recovered.snapshot.meta.term) = (Index(9), Term(5));
        let (settings, now) = (QuorumSettings::default(), Timestamp(0));
        let mut node = Quorum::new(BrokerId(1), settings, recovered, 0, now).unwrap();
        let append = Message {
            from: BrokerId(2),
            to: BrokerId(1),
            term: Term(2_000),
            body: Body::Append {
                previous: Index(previous),
                previous_term: Term(term),
                commit: Index(previous),
                entries: Vec::new(),
            },
        };
        let mut effects = Vec::new();
        node.handle(now, Input::Message(append), &mut effects);
        let is_violation = |it: &Effect| matches!(it, Effect::ProtocolViolation { .. });
        assert_eq!(effects.iter().any(is_violation), has_diverged);
        assert_eq!(node.has_diverged(), has_diverged);
    }
}

#[test]
fn a_voter_that_has_just_had_a_leader_supports_no_log_from_a_forgotten_term() {
    for (at, last_term, granted) in [
        (1_000, 7, true),
        (1_000, 3_000, false),
        (6_000, 3_000, true),
    ] {
        let (mut node, mut effects) = (voter(5), Vec::new());
        let message = |from, term, body| {
            let (from, to, term) = (BrokerId(from), BrokerId(1), Term(term));
            Input::Message(Message {
                from,
                to,
                term,
                body,
            })
        };
        let heartbeat = Body::Append {
            previous: Index(1),
            previous_term: Term(5),
            commit: Index(1),
            entries: Vec::new(),
        };
        node.handle(Timestamp(0), message(3, 5, heartbeat), &mut effects);
        let request = Body::PreVote {
            last_index: Index(9),
            last_term: Term(last_term),
        };
        node.handle(
            Timestamp(at),
            message(2, last_term + 1, request),
            &mut effects,
        );
        let expected = Body::PreVoteResponse { granted };
        let is_expected =
            |effect: &Effect| matches!(effect, Effect::Send(it) if it.body == expected);
        assert!(effects.iter().any(is_expected), "{effects:?}");
    }
}

#[test]
fn a_voter_supports_only_candidates_with_its_entries() {
    for (last_term, granted) in [(Term(4), false), (Term(5), true)] {
        let (mut node, mut effects) = (voter(5), Vec::new());
        let last_index = Index(9);
        let request = Message {
            from: BrokerId(2),
            to: BrokerId(1),
            term: Term(6),
            body: Body::PreVote {
                last_index,
                last_term,
            },
        };
        node.handle(node.deadline(), Input::Message(request), &mut effects);
        let expected = Body::PreVoteResponse { granted };
        let is_expected =
            |effect: &Effect| matches!(effect, Effect::Send(it) if it.body == expected);
        assert!(effects.iter().any(is_expected), "{effects:?}");
    }
}

#[test]
fn one_node_is_a_quorum() {
    let report = World::run(1, Plan::nodes(1)).unwrap();
    assert!(report.commands > 0);
}

/// Runs seeds until a violation is found.
fn first_violation(plan: impl Fn() -> Plan, seeds: u64) -> Option<String> {
    (0..seeds).find_map(|seed| World::run(seed, plan()).err())
}

#[test]
fn a_response_before_durability_is_caught() {
    let violation = first_violation(
        || Plan::nodes(3).with_driver_fault(DriverFault::PersistsLater),
        1_000,
    );
    println!("{}", violation.expect("the fault is detected"));
}

#[test]
fn a_vote_forgotten_in_a_crash_is_caught() {
    let violation = first_violation(
        || Plan::nodes(3).with_driver_fault(DriverFault::ForgetsVote),
        1_000,
    );
    println!("{}", violation.expect("the fault is detected"));
}

#[cfg(debug_assertions)]
mod planted {
    use millrace_replication::planted::{Planted, plant};

    use super::*;

    fn assert_caught(fault: Planted, plan: Plan, seeds: u64) {
        plant(Some(fault));
        let violation = first_violation(|| plan, seeds);
        plant(None);
        println!(
            "{}",
            violation.unwrap_or_else(|| panic!("{fault:?} is not caught"))
        );
    }

    #[test]
    fn a_vote_for_a_shorter_log_is_caught() {
        assert_caught(Planted::VoteForShorterLog, Plan::nodes(5), 1_000);
    }

    #[test]
    fn an_isr_change_without_a_partition_epoch_check_is_caught() {
        assert_caught(Planted::PartitionEpochNotChecked, Plan::nodes(5), 300);
    }

    #[test]
    fn a_fenced_replica_in_sync_is_caught() {
        assert_caught(Planted::FencedInSync, Plan::nodes(5), 300);
    }

    #[test]
    fn a_decommissioned_broker_that_votes_is_caught() {
        let plan = Plan::nodes(3).with_automatic_voters(2);
        assert_caught(Planted::DecommissionedBrokerVotes, plan, 300);
    }

    #[test]
    fn overlapping_membership_changes_are_caught() {
        let plan = Plan::nodes(3).with_membership_changes(2);
        assert_caught(Planted::OverlappingMembershipChanges, plan, 5_000);
    }
}

millrace_testkit::detected_faults! { millrace_replication::planted:
    detects_vote_for_shorter_log: VoteForShorterLog by a_voter_supports_only_candidates_with_its_entries;
}
