//! The assignment rules, judged by the tasks that the threads run.

use std::collections::{BTreeMap, BTreeSet};

use millrace_groups::streams::StreamsHeartbeat;
use millrace_model::ErrorCode;

use crate::streams::rig::{Rig, Thread, subtopology_reading, thread};

fn assert_exclusive(threads: &[Thread], seed: u64) {
    let (mut active, mut in_process) = (BTreeSet::new(), BTreeSet::new());
    for Thread {
        process, running, ..
    } in threads
    {
        assert!(
            running.active.iter().all(|it| active.insert(it)),
            "seed {seed}: active twice"
        );
        assert!(
            running.tasks().all(|it| in_process.insert((process, it))),
            "seed {seed}: twice in a process"
        );
    }
}

/// Sends a heartbeat. A thread that is fenced closes its tasks and rejoins.
fn heartbeat_or_rejoin(rig: &mut Rig, member: &mut Thread) {
    if let Err(code) = rig.try_heartbeat(member) {
        assert_eq!(code, ErrorCode::FencedMemberEpoch);
        *member = thread(&member.id);
        rig.heartbeat(member);
    }
}

#[test]
fn random_histories_keep_tasks_exclusive_and_converge() {
    for seed in 0..150 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (stateful, mut stateless) = (random.u32(1..10), random.u32(1..5));
        let mut rig = Rig::stateful(stateful);
        rig.topology
            .subtopologies
            .push(subtopology_reading("1", &["plain"]));
        rig.set_topic("plain", stateless);
        let mut threads = vec![thread("a")];
        rig.settle(&mut threads);
        for step in 0..120 {
            let at = random.usize(..threads.len());
            match random.u8(..30) {
                0..3 => {
                    let mut new = thread(&format!("{}{step}", random.char('a'..='d')));
                    rig.heartbeat(&mut new);
                    threads.push(new);
                }
                3..5 if threads.len() > 1 => rig.leave(&threads.remove(at)),
                5 => threads[at] = thread(&threads[at].id),
                6 => {
                    rig.settings.streams.standby_replicas = random.u32(..3);
                    rig.reload();
                }
                7 => rig.log = rig.snapshot(),
                8 => {
                    let partial = rig.snapshot().into_iter().take(random.usize(..12));
                    rig.log.extend(partial);
                    rig.reload();
                }
                9 => {
                    stateless += 1;
                    rig.set_topic("plain", stateless);
                }
                // The response is lost.
                10..14 => drop(rig.send(rig.request(&threads[at]))),
                14..16 => drop(rig.send(StreamsHeartbeat {
                    owned: None,
                    ..rig.request(&threads[at])
                })),
                _ => heartbeat_or_rejoin(&mut rig, &mut threads[at]),
            }
            assert_exclusive(&threads, seed);
        }
        threads
            .iter_mut()
            .for_each(|it| heartbeat_or_rejoin(&mut rig, it));
        rig.settle(&mut threads);
        assert_exclusive(&threads, seed);

        let loads = || threads.iter().map(|it| it.running.active.len());
        assert_eq!(
            loads().sum::<usize>(),
            (stateful + stateless) as usize,
            "seed {seed}"
        );
        assert!(
            loads().max().unwrap() - loads().min().unwrap() <= 1,
            "seed {seed}"
        );
        let processes: BTreeSet<_> = threads.iter().map(|it| &it.process).collect();
        let standbys = (rig.settings.streams.standby_replicas as usize).min(processes.len() - 1);
        let mut replicas = BTreeMap::<_, usize>::new();
        for task in threads.iter().flat_map(|it| it.running.tasks()) {
            *replicas.entry(task).or_default() += 1;
        }
        for (task, count) in replicas {
            let expected = if &*task.subtopology == "0" {
                1 + standbys
            } else {
                1
            };
            assert_eq!(count, expected, "seed {seed}: {task:?}");
        }
    }
}

#[test]
fn a_new_member_takes_an_equal_share_of_each_subtopology_and_nothing_else_moves() {
    let mut rig = Rig::new(
        vec![
            subtopology_reading("0", &["x"]),
            subtopology_reading("1", &["y"]),
        ],
        &[("x", 6), ("y", 6)],
    );
    let mut threads = vec![thread("a"), thread("b")];
    rig.settle(&mut threads);
    let before = threads.clone();
    threads.push(thread("c"));
    rig.settle(&mut threads);
    for (old, new) in before.iter().zip(&threads) {
        assert!(new.running.active.is_subset(&old.running.active));
    }
    let assigned: Vec<_> = threads[2]
        .running
        .tasks()
        .map(|it| &*it.subtopology)
        .collect();
    assert_eq!(assigned, ["0", "0", "1", "1"]);
}

#[test]
fn a_task_fails_over_to_its_standby() {
    for leaving_index in 0..4 {
        let mut rig = Rig::stateful(4);
        rig.settings.streams.standby_replicas = 1;
        rig.reload();
        let mut threads = ["a", "b", "c", "d"].map(thread).to_vec();
        rig.settle(&mut threads);
        let departed = threads.remove(leaving_index);
        let task = departed.running.active.first().unwrap();
        let standby = threads
            .iter()
            .position(|it| it.running.standby.contains(task));
        rig.leave(&departed);
        rig.settle(&mut threads);
        assert!(threads[standby.unwrap()].running.active.contains(task));
    }
}
