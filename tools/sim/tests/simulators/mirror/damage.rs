//! The damage matrix of a mirror topic. `MILLRACE_DAMAGE_STEP=1` runs every cell.

use millrace_model::TransactionResult::Abort;
use millrace_sim::brokers::damage::ALL_LOGS;
use millrace_sim::brokers::damage::files::{self, Damage, Target};

use super::*;

const BROKERS: [u32; 3] = [1, 2, 3];
const SAMPLE_STEP: usize = 61;

#[derive(Clone, Copy, Debug)]
enum Stop {
    Running,
    OneStopped,
    AllStopped,
    AllKilled,
}

#[derive(Clone, Copy, Debug)]
struct Cell {
    file: Target,
    damage: Damage,
    stop: Stop,
    is_leader: bool,
}

fn cells() -> Vec<Cell> {
    let mut cells = Vec::new();
    // The log is too small for a checkpoint.
    for file in Target::ALL
        .into_iter()
        .filter(|it| *it != Target::Checkpoint)
    {
        for damage in Damage::ALL {
            let stops = [Stop::OneStopped, Stop::AllStopped, Stop::AllKilled].into_iter();
            for stop in stops.chain(matches!(file, Target::Segment(_)).then_some(Stop::Running)) {
                cells.extend([true, false].map(|is_leader| Cell {
                    file,
                    damage,
                    stop,
                    is_leader,
                }));
            }
        }
    }
    cells
}

fn run(number: usize, cell: Cell) {
    // An even seed enables the journal.
    let seed = 2 * number + usize::from(cell.file != Target::Journal && number % 4 < 2);
    let pair = Pair::start(seed as u64, &[], "log.scrub.interval.ms = 2000");
    let Pair { source, target } = &pair;
    let write = |values: std::ops::Range<u64>| {
        source.produce(values);
        pair.wait_until_caught_up();
        target.advance(SECOND);
    };
    // The copy begins with a gap, and has an aborted transaction.
    source.produce(0..10);
    assert_eq!(delete_records(source, 10), ErrorCode::None);
    pair.create(&[]);
    write(10..20);
    source.end(source.begin("a", 20..29), Abort);
    source.until("the marker is written", || bounds(source).1 == 30);
    write(30..40);
    let broker = (leader(target) + u32::from(!cell.is_leader) - 1) % 3 + 1;
    let older = files::snapshot(&target.disk(broker));
    write(40..50);
    // The source must not be needed for the repair.
    pair.send::<()>(MirrorAction::Pause);
    match cell.stop {
        Stop::Running => {}
        Stop::OneStopped => target.stop(broker),
        Stop::AllStopped => BROKERS.into_iter().for_each(|it| target.stop(it)),
        Stop::AllKilled => BROKERS.into_iter().for_each(|it| target.crash(it)),
    }
    let apply = |file, damage| files::apply(&target.disk(broker), ALL_LOGS, file, damage, &older);
    apply(cell.file, cell.damage);
    BROKERS.into_iter().for_each(|it| target.restart(it));
    target.advance(5 * SECOND);
    while let Some(error) = target.start_error(broker) {
        target.crash(broker);
        assert!(
            apply(
                Target::files_to_move(&error).expect(&error),
                Damage::Missing
            ),
            "{error}"
        );
        target.restart(broker);
        target.advance(SECOND);
    }
    assert_eq!(batches(source, 10), batches(target, 10));
    assert_eq!(bounds(source), bounds(target));
    pair.send::<()>(MirrorAction::Resume);
    write(50..60);
    pair.assert_equal();
    target.restart_if_failed(broker);
    target.until("all replicas are in sync", || {
        target
            .view(leader(target))
            .is_some_and(|it| it.state.in_sync.len() == BROKERS.len())
    });
    for broker in BROKERS {
        assert_eq!(
            target.read(broker, 10..60),
            Vec::from_iter((10..20).chain(30..60))
        );
    }
}

#[test]
#[ignore = "long, so only .ci/run runs it"]
fn damage_to_one_replica_loses_no_record() {
    let step = std::env::var("MILLRACE_DAMAGE_STEP").map_or(SAMPLE_STEP, |it| it.parse().unwrap());
    if std::env::var_os("RUST_LOG").is_some() {
        tracing_subscriber::fmt::init();
    }
    let chosen = cells().into_iter().enumerate().step_by(step);
    let failed = chosen.filter(|&(number, cell)| {
        let thread = std::thread::Builder::new().name(format!("{number}: {cell:?}"));
        thread
            .spawn(move || run(number, cell))
            .unwrap()
            .join()
            .is_err()
    });
    let failed = Vec::from_iter(failed);
    assert!(failed.is_empty(), "these cells failed: {failed:?}");
}
