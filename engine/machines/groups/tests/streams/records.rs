//! The stored format: golden bytes, and the parser's behaviour on damaged records.

use millrace_groups::streams::CopartitionGroup;
use millrace_groups::{GroupRecord, Record};

use crate::streams::rig::{Rig, thread};

/// The keys and values of [`records`].
const GOLDEN: [&str; 6] = [
    "0017 000167 = 0000 00000000 02 0230 0203696e 01 02 046c6f67 00000000 0000 02 026b 0276 00 00 01 01 02 020000 01 01 00 00 00",
    "0011 000167 = 0000 00000001 082f2207b4e88cc4 00",
    "0014 000167 = 0000 00000001 00",
    "0013 000167 000161 = 0000 00 00 01 01 00004e20 00000000 0261 01 0261 0050 00 01 00",
    "0015 000167 000161 = 0000 02 0230 0200000000 00 01 01 00",
    "0016 000167 000161 = 0000 00000001 00000000 01 02 0230 0200000000 01 00 05 0200000001 01 01 01 01 01 00",
];

fn records() -> Vec<Record> {
    let mut rig = Rig::stateful(1);
    let subtopology = &mut rig.topology.subtopologies[0];
    subtopology.changelogs[0]
        .settings
        .push(("k".into(), "v".into()));
    subtopology.copartition_groups.push(CopartitionGroup {
        sources: vec![0],
        ..Default::default()
    });
    rig.heartbeat(&mut thread("a"));
    rig.snapshot()
}

#[test]
fn the_bytes_are_stable() {
    let hex = |bytes: &[u8]| {
        bytes
            .iter()
            .map(|it| format!("{it:02x}"))
            .collect::<String>()
    };
    let text = |it: Record| format!("{}={}", hex(&it.key), hex(&it.value.unwrap()));
    let stored: Vec<_> = records().into_iter().map(text).collect();
    assert_eq!(stored, GOLDEN.map(|it| it.replace(' ', "")));
}

#[test]
fn a_damaged_record_is_rejected_or_survives_a_round_trip() {
    let mut random = fastrand::Rng::with_seed(1);
    for Record { key, value } in records() {
        let value = value.unwrap();
        for len in 0..value.len() {
            assert!(GroupRecord::decode(&key, Some(&value[..len])).is_err());
        }
        for _ in 0..5_000 {
            let mut damaged = value.to_vec();
            for _ in 0..random.u8(1..4) {
                damaged[random.usize(..value.len())] = random.u8(..) >> random.u8(..8);
            }
            if let Ok(record) = GroupRecord::decode(&key, Some(&damaged)) {
                let reencoded = record.encode();
                assert_eq!(
                    GroupRecord::decode(&reencoded.key, reencoded.value.as_deref()),
                    Ok(record)
                );
            }
        }
    }
}
