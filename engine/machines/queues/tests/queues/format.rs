//! The stored entries.

use millrace_model::{EpochStart, LeaderEpoch, Offset, Timestamp};
use millrace_queues::*;

fn samples() -> [(Entry, &'static str); 3] {
    let states = [
        StoredState::Available(1),
        StoredState::Finished,
        StoredState::Backoff(2, Timestamp(0x1234)),
        StoredState::Archiving(3, Cause::Rejected),
        StoredState::Archiving(5, Cause::DeliveryLimit),
    ];
    let progress = Progress {
        start: Offset(16),
        end: Offset(32),
        floor: Offset(7),
        dead: 8,
        expired: 9,
        ranges: (16..)
            .map(|it| Offset(it)..Offset(it + 1))
            .zip(states)
            .collect(),
    };
    let group = |progress| Entry::Group {
        name: "g".into(),
        epoch: StateEpoch(6),
        progress,
    };
    let epoch = EpochStart {
        epoch: LeaderEpoch(3),
        start: Offset(4),
    };
    [
        (
            Entry::Epochs(vec![epoch]),
            "01 00 00000003 0000000000000004",
        ),
        (group(None), "01 02 00000001 67 0000000000000006"),
        (
            group(Some(progress)),
            "01 01 00000001 67 0000000000000006
             0000000000000010 0000000000000020 0000000000000007 0000000000000008 0000000000000009
             0000000000000010 0000000000000011 01 0001
             0000000000000011 0000000000000012 00 0000
             0000000000000012 0000000000000013 02 0002 0000000000001234
             0000000000000013 0000000000000014 03 0003
             0000000000000014 0000000000000015 04 0005",
        ),
    ]
}

#[test]
fn entries_have_their_golden_bytes() {
    for (entry, golden) in samples() {
        let hex: String = entry
            .encode()
            .iter()
            .map(|it| format!("{it:02x}"))
            .collect();
        assert_eq!(hex, golden.split_whitespace().collect::<String>());
        assert_eq!(Entry::decode(&entry.encode()), Ok(entry));
    }
    assert_eq!(Entry::decode(&[2, 0]), Err(EntryError::Version(2)));
}

#[test]
fn mutated_entries_are_rejected_or_round_trip_and_replay() {
    let (mut rng, mut state) = (fastrand::Rng::with_seed(1), ShareState::default());
    let (samples, mut valid) = (samples().map(|(entry, _)| entry.encode()), 0);
    for _ in 0..20_000 {
        let mut bytes = rng.choice(&samples).unwrap().clone();
        for _ in 0..rng.u8(1..4) {
            let at = rng.usize(..bytes.len());
            bytes[at] = rng.u8(..) >> rng.u8(..8);
        }
        bytes.truncate(rng.usize(..4 * bytes.len()));
        if state.replay(&bytes).is_ok() {
            assert_eq!(Entry::decode(&bytes).unwrap().encode(), bytes);
            valid += 1;
        }
    }
    assert!((2000..18_000).contains(&valid), "{valid}");
}
