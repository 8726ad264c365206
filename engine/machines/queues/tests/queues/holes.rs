//! Compares the counts of holes with a log that changes during the scan.

use millrace_model::Offset;
use millrace_queues::HoleCounts;

#[test]
fn a_count_is_never_too_high_and_is_exact_after_a_scan() {
    let mut complete = 0;
    for seed in 0..200 {
        let mut random = fastrand::Rng::with_seed(seed);
        let (mut counts, mut is_hole, mut start) = (HoleCounts::default(), vec![false], 0);
        for _ in 0..200 {
            let backlog = Offset(start)..Offset(is_hole.len() as u64);
            let holes = (start..backlog.end.0).filter(|it| is_hole[*it as usize]);
            let holes: Vec<_> = holes.map(|it| Offset(it)..Offset(it + 1)).collect();
            assert!(counts.within(&backlog) <= holes.len() as u64, "seed {seed}");
            let read = counts.next_read(&backlog, usize::MAX);
            if read.is_none() {
                assert_eq!(counts.within(&backlog), holes.len() as u64, "seed {seed}");
                complete += holes.len();
            }
            let offset = random.usize(..is_hole.len());
            match random.u8(..20) {
                0..3 => is_hole.extend((0..9).map(|_| random.bool())),
                3..6 => start = (start + random.u64(..9)).min(backlog.end.0),
                6 => {
                    is_hole[offset] = true;
                    counts.mark_outdated();
                }
                7 => {
                    is_hole[offset..].fill(false);
                    counts.clear();
                }
                _ => {}
            }
            if let Some(read) = read {
                let end = Offset(random.u64(read.start.0..read.end.0) + 1);
                counts.add(read.start..end, &holes, random.usize(..1 << 20));
            }
        }
    }
    assert!(complete > 1000);
}

#[test]
fn a_scan_stops_at_its_limit_until_the_group_advances() {
    let (mut counts, rest) = (HoleCounts::default(), Offset(5)..Offset(9));
    counts.add(Offset(0)..Offset(5), &[], 100);
    assert_eq!(counts.next_read(&(Offset(0)..Offset(9)), 100), None);
    assert_eq!(counts.next_read(&rest, 100), Some(rest));
}
