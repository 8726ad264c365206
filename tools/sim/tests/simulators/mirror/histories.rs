//! Random histories with faults on both clusters. `MILLRACE_MIRROR_HISTORIES` sets their number, and
//! `MILLRACE_MIRROR_SEED` the first seed.

use millrace_model::TransactionResult::{Abort, Commit};
use millrace_runtime::simulated::ProcessId;

use super::*;

const STEPS: usize = 30;

fn run(seed: u64) {
    let mut random = fastrand::Rng::with_seed(seed);
    let pair = Pair::start(seed, &[], "");
    let Pair { source, target } = &pair;
    let (mut next, mut open, mut position) = (1, Vec::new(), None);
    source.produce(0..1);
    pair.create(&[]);
    for _ in 0..STEPS {
        let values = next..next + random.u64(1..6);
        next = values.end;
        let (at_source, at_target) = (random.u32(2..=4), random.u32(1..=3));
        let mut outage = || source.advance(Duration::from_millis(random.u64(..4_000)));
        match values.end % 11 {
            0 => {
                source.crash(at_source);
                outage();
                source.restart(at_source);
            }
            1 => {
                target.crash(at_target);
                source.produce(values);
                outage();
                target.restart(at_target);
            }
            2 => {
                let (from, to) = (ProcessId(10 + leader(source)), ProcessId(at_target));
                source.world.cut(from, to);
                source.produce(values);
                outage();
                source.world.heal_cut(from, to);
            }
            3 if open.len() < 2 => open.push(source.begin(["a", "b"][open.len()], values)),
            3 | 4 => open
                .pop()
                .into_iter()
                .for_each(|it| source.end(it, [Commit, Abort][next as usize % 2])),
            5 => commit(source, *position.insert(bounds(source).1)),
            _ => _ = source.produce(values),
        }
    }
    if random.bool() {
        open.into_iter().for_each(|it| source.end(it, Commit));
        source.until("the markers are written", || {
            let data = fetch(source, 0);
            data.last_stable_offset == data.high_watermark
        });
        // A coordinator that has restarted may repeat a marker.
        source.advance(10 * SECOND);
        pair.promote();
        pair.assert_equal();
        assert_eq!(committed(target).map(|it| it.0), position);
    } else {
        pair.send::<()>(MirrorAction::Failover);
        let copied = pair
            .wait_for_status(|it| it.state == "promoted" && it.lag.is_some())
            .copied;
        let before_failover = |cluster| batches(cluster, 0).into_iter().filter(|it| it.0 < copied);
        assert!(before_failover(source).eq(before_failover(target)));
        let offset = committed(target).map(|it| it.0);
        assert!(
            offset <= position.min(Some(copied)),
            "{offset:?} exceeds {position:?} or {copied}"
        );
    }
    let data = fetch(target, 0);
    assert_eq!(data.last_stable_offset, data.high_watermark);
}

#[test]
fn faults_on_both_clusters_cause_no_loss_or_duplicates() {
    let number = |name| {
        std::env::var(name)
            .ok()
            .map(|it| it.parse::<u64>().unwrap())
    };
    let first = number("MILLRACE_MIRROR_SEED").unwrap_or(0);
    let seeds = first..first + number("MILLRACE_MIRROR_HISTORIES").unwrap_or(4);
    let failed = seeds.filter(|&seed| {
        let thread = std::thread::Builder::new().name(format!("seed {seed}"));
        thread.spawn(move || run(seed)).unwrap().join().is_err()
    });
    let failed = Vec::from_iter(failed);
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
}
