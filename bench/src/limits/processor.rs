//! Measures the minimum CPU work per log byte: a checksum and a copy. The working set exceeds the
//! CPU caches and is processed in chunks the size of an append buffer.

use std::hint::black_box;
use std::time::{Duration, Instant};

use super::{Item, Probe};

/// Bytes per operation.
const CHUNK_LEN: usize = 256 << 10;

/// Size of the working set.
const WORKING_SET_LEN: usize = 64 << 20;

/// Runs one CPU probe.
pub(super) fn measure(probe: Probe, time: Duration) -> Item {
    let from = vec![7_u8; WORKING_SET_LEN];
    match probe {
        Probe::Crc => repeat(probe, time, |at| {
            black_box(crc32c::crc32c(black_box(&from[at..at + CHUNK_LEN])));
        }),
        Probe::Copy => {
            let mut destination = vec![1_u8; WORKING_SET_LEN];
            repeat(probe, time, |at| {
                destination[at..at + CHUNK_LEN]
                    .copy_from_slice(black_box(&from[at..at + CHUNK_LEN]));
                black_box(&mut destination);
            })
        }
        other => panic!("{} is not a CPU probe", other.name()),
    }
}

fn repeat(probe: Probe, time: Duration, mut process_chunk: impl FnMut(usize)) -> Item {
    let (started_at, mut count) = (Instant::now(), 0);
    while started_at.elapsed() < time {
        process_chunk(count * CHUNK_LEN % WORKING_SET_LEN);
        count += 1;
    }
    let bytes = (count * CHUNK_LEN) as u64;
    Item::rate(probe, count as u64, bytes, started_at.elapsed())
}
