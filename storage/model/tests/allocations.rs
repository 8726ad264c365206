//! Tests that the hot path does not allocate and that malicious input causes only small
//! allocations.
//!
//! This is a separate test binary because the counting allocator is global.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod support;

use std::io::Write;

use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};
use millrace_model::{
    BatchSpec, Compression, Decompressor, Frame, LeaderEpoch, Offset, ProducedFrame, TopicSettings,
};
use millrace_testkit::allocator::{CountingAllocator, allocated_bytes};
use support::{LIMIT, LOG, NOW, frame_of, random_records};

#[global_allocator]
static COUNTING: CountingAllocator = CountingAllocator;

/// Bytes that `work` allocates.
fn allocated(work: impl FnOnce()) -> usize {
    let before = allocated_bytes();
    work();
    allocated_bytes() - before
}

#[test]
fn checking_assigning_and_reading_a_frame_allocates_nothing() {
    let records = random_records(&mut fastrand::Rng::with_seed(41), true);
    let mut bytes = frame_of(&records, &BatchSpec::default());
    let (seed, limits) = (
        LOG.checksum_seed(),
        TopicSettings::default().produce_limits(),
    );
    let mut scratch = Decompressor::new();
    let mut value_bytes = 0;
    let cost = allocated(|| {
        let produced = ProducedFrame::check(&mut bytes, seed, &limits, NOW).unwrap();
        produced.assign(Offset(5), LeaderEpoch(1), NOW);
        let frame = Frame::check_stored(&bytes, seed).unwrap();
        for record in frame.batch().records(&mut scratch, LIMIT).unwrap() {
            let record = record.unwrap();
            value_bytes += record.value.map_or(0, <[u8]>::len) + record.headers().count();
        }
    });
    assert!(value_bytes > 0);
    assert_eq!(cost, 0);
}

#[test]
fn declared_lengths_are_not_allocated() {
    // A block of 6 bytes that declares 2^29.
    let xerial = b"\x82SNAPPY\x00\x00\x00\x00\x01\x00\x00\x00\x01\x00\x00\x00\x06";
    let snappy = [&xerial[..], &[0x80, 0x80, 0x80, 0x80, 0x02, 0]].concat();
    // A file name that never ends.
    let gzip = [&[0x1f, 0x8b, 8, 8, 0, 0, 0, 0, 0, 3][..], &[b'a'; 300_000]].concat();
    let malicious = [
        (Compression::Snappy, snappy, 1 << 10),
        (Compression::Gzip, gzip, 512 << 10),
        (Compression::Lz4, lz4_of_one_byte(), 13 << 20),
    ];
    for (compression, stored, max) in malicious {
        let mut scratch = Decompressor::new();
        let mut rejected = false;
        let cost = allocated(|| {
            rejected = scratch.decompress(compression, &stored, 1 << 30).is_err();
        });
        assert!(rejected, "{compression}");
        assert!(cost <= max, "{compression} allocated {cost} bytes");
    }
}

/// A frame that declares 2^40 bytes in linked blocks of 4 MiB, and holds one.
fn lz4_of_one_byte() -> Vec<u8> {
    let info = FrameInfo::new()
        .content_size(Some(1 << 40))
        .block_size(BlockSize::Max4MB)
        .block_mode(BlockMode::Linked);
    let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
    encoder.write_all(b"1").unwrap();
    encoder.flush().unwrap();
    let mut frame = encoder.get_ref().clone();
    frame.extend_from_slice(&[0; 4]);
    frame
}
