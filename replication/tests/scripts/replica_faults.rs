//! Tests the elections after a data directory has failed.

use super::Scripted;
use super::cluster::Machine;

/// Runs commands on three brokers with the partition `t-0`.
fn run(commands: &str) -> Machine {
    let start = "found; register 1; register 2; register 3; unfence 1; unfence 2; unfence 3; \
        level 8; create t 1,2,3 min.insync.replicas=2";
    let mut machine = Machine::default();
    for command in start.split("; ").chain(commands.split("; ")) {
        let lines = machine.run(&command.split(' ').collect::<Vec<_>>());
        assert!(!lines[0].starts_with("refused"), "{command}: {lines:?}");
    }
    machine
}

fn leader_after(commands: &str) -> Option<u32> {
    let leader = run(commands).state.topic_by_name("t").unwrap().partitions[0].leader;
    leader.map(|it| it.0)
}

/// Broker 2 is eligible when it loses its log, and then the only complete replica stops.
const RECREATED: &str = "fence 3; offline t-0 2; removed t-0 2; healthy t-0 2; fence 1";

#[test]
fn only_replicas_with_their_records_are_elected() {
    let last = "fence 2; fence 3; offline t-0 1";
    for (commands, leader) in [
        ("offline t-0 1", Some(2)),
        ("offline t-0 1; alter t-0 isr=1,2,3; prefer t-0", Some(2)),
        ("lost t-0 1", Some(1)),
        (&format!("{last}; unclean t-0"), None),
        (
            &format!("{last}; removed t-0 1; fence 1; register 1 run=2; unfence 1"),
            Some(1),
        ),
        (&format!("{last}; lost t-0 1; healthy t-0 1"), None),
        (
            &format!("{last}; lost t-0 1; healthy t-0 1; unfence 3"),
            Some(3),
        ),
        (
            &format!("set t write.caching=true; {last}; healthy t-0 1"),
            None,
        ),
        (
            &format!("reset t min.insync.replicas; {last}; lost t-0 1; healthy t-0 1"),
            None,
        ),
        (RECREATED, None),
    ] {
        assert_eq!(leader_after(commands), leader, "{commands}");
    }
}

#[cfg(debug_assertions)]
#[test]
fn a_recreated_replica_that_stays_eligible_is_caught() {
    use millrace_replication::planted::{Planted, plant};
    plant(Some(Planted::LostReplicaStaysEligible));
    assert_eq!(leader_after(RECREATED), Some(2));
    plant(None);
}

#[test]
fn a_degraded_leader_is_replaced_only_if_enough_replicas_are_healthy() {
    assert_eq!(run("degraded t-0 1").state.handovers().len(), 1);
    assert_eq!(run("degraded t-0 1; degraded t-0 2").state.handovers(), []);
}

#[test]
fn a_fault_ends_with_its_replica() {
    for end in ["delete t", "reassign t-0 2,3"] {
        assert!(
            !run(&format!("offline t-0 1; {end}"))
                .state
                .has_replica_faults(),
            "{end}"
        );
    }
}
