//! Tests compacted frames: remaining records are unchanged, and empty frames can be merged and cut.

use crate::support;

use fastrand::Rng;
use millrace_model::batch::Filtered;
use millrace_model::{
    BatchSpec, Compression, EMPTY_FRAME_LEN, EmptyFrame, Frame, FrameFilter, LeaderEpoch, Offset,
    ProducedFrame, ProducerEpoch, ProducerId, ProducerStamp, Sequence, Timestamp, TopicSettings,
};
use support::{LOG, NOW, OwnedRecord, frame_of, random_records, random_spec, read_all};

/// Returns the frame as stored at offset `base`.
fn stored(records: &[OwnedRecord], spec: &BatchSpec, base: u64) -> Vec<u8> {
    let mut bytes = frame_of(records, spec);
    let limits = TopicSettings::default().produce_limits();
    let produced = ProducedFrame::check(&mut bytes, LOG.checksum_seed(), &limits, NOW).unwrap();
    produced.assign(Offset(base), LeaderEpoch(3), NOW);
    bytes
}

/// Keeps the records whose offsets match the predicate.
fn filter(
    frame_filter: &mut FrameFilter,
    frame: &Frame<'_>,
    should_retain: impl Fn(u64) -> bool,
) -> Filtered {
    let retained = frame_filter.filter(frame, |records, retained| {
        retained.extend(records.map(|record| should_retain(record.unwrap().offset.0)));
        Ok(())
    });
    retained.unwrap()
}

fn check(bytes: &[u8]) -> Frame<'_> {
    Frame::check_stored(bytes, LOG.checksum_seed()).unwrap()
}

#[test]
fn retained_records_are_unchanged() {
    let (mut rng, mut frame_filter) = (Rng::with_seed(1), FrameFilter::default());
    for compression in Compression::ALL {
        for _ in 0..50 {
            let records = random_records(&mut rng, true);
            let spec = random_spec(&mut rng, compression);
            let original = stored(&records, &spec, 1000);
            let frame = check(&original);
            let stride = rng.u64(1..5);
            let should_retain = |offset: u64| offset.is_multiple_of(stride);
            let filtered = filter(&mut frame_filter, &frame, should_retain);
            let expected: Vec<_> = read_all(frame.batch())
                .into_iter()
                .filter(|record| should_retain(record.offset))
                .collect();
            assert_eq!(filtered.kept as usize, expected.len());
            assert_eq!((filtered.kept + filtered.removed) as usize, records.len());
            if filtered.kept == 0 || filtered.removed == 0 {
                continue;
            }
            let mut out = b"before".to_vec();
            let seed = LOG.checksum_seed();
            frame_filter
                .write(&frame, Timestamp(77), seed, &mut out)
                .unwrap();
            let compacted = check(&out[6..]);
            assert_eq!(compacted.len(), out.len() - 6);
            assert_eq!(read_all(compacted.batch()), expected);
            assert_eq!(compacted.batch().producer(), frame.batch().producer());
            let (header, before) = (compacted.header(), frame.header());
            assert_eq!(header.delete_horizon, Timestamp(77));
            assert_eq!(compacted.next_offset(), frame.next_offset());
            assert_eq!(header.append_timestamp, before.append_timestamp);
            assert!(header.max_timestamp <= before.max_timestamp);
            assert!(
                compacted.len() <= frame.len() + 100,
                "levels differ a little"
            );
        }
    }
}

#[test]
fn incompressible_records_are_stored_uncompressed() {
    let mut records = random_records(&mut Rng::with_seed(2), false);
    records.truncate(2);
    records[0].value = Some(b"v".to_vec());
    records[0].headers.clear();
    let spec = BatchSpec {
        compression: Compression::Gzip,
        ..BatchSpec::default()
    };
    let original = stored(&records, &spec, 0);
    let (frame, mut frame_filter, mut out) = (check(&original), FrameFilter::default(), Vec::new());
    filter(&mut frame_filter, &frame, |offset| offset == 0);
    let seed = LOG.checksum_seed();
    frame_filter
        .write(&frame, Timestamp(0), seed, &mut out)
        .unwrap();
    assert_eq!(check(&out).batch().compression(), Compression::None);
    assert_eq!(read_all(check(&out).batch()), records[..1]);
}

fn stamp(sequence: i32) -> ProducerStamp {
    ProducerStamp {
        id: ProducerId(5),
        epoch: ProducerEpoch(1),
        base_sequence: Sequence(sequence),
    }
}

fn empty(base: u64, next: u64, producer: Option<ProducerStamp>) -> EmptyFrame {
    EmptyFrame {
        base: Offset(base),
        next: Offset(next),
        epoch: LeaderEpoch(3),
        append_timestamp: NOW,
        producer,
    }
}

#[test]
fn an_empty_frame_is_valid() {
    let records = random_records(&mut Rng::with_seed(3), true);
    let spec = BatchSpec {
        producer: Some(stamp(7)),
        ..BatchSpec::default()
    };
    let original = stored(&records, &spec, 50);
    let end = 50 + records.len() as u64;
    let emptied = EmptyFrame::of(&check(&original));
    assert_eq!(emptied, empty(50, end, Some(stamp(7))));
    let bytes = emptied.encode(LOG.checksum_seed());
    assert_eq!(check(&bytes).len(), EMPTY_FRAME_LEN);
    assert_eq!(read_all(check(&bytes).batch()), []);
    assert_eq!(EmptyFrame::of(&check(&bytes)), emptied);
}

#[test]
fn compatible_adjacent_empty_frames_are_merged() {
    let first = empty(10, 20, None);
    assert_eq!(
        first.merged_with(&empty(20, 25, None)),
        Some(empty(10, 25, None))
    );
    assert_eq!(first.merged_with(&empty(20, 25, Some(stamp(0)))), None);
    assert_eq!(empty(0, 10, Some(stamp(0))).merged_with(&first), None);
    let later_epoch = EmptyFrame {
        epoch: LeaderEpoch(4),
        ..empty(20, 25, None)
    };
    assert_eq!(first.merged_with(&later_epoch), None);
    let max = 10 + i32::MAX as u64;
    assert!(first.merged_with(&empty(20, max, None)).is_some());
    assert_eq!(first.merged_with(&empty(20, max + 1, None)), None);
    check(&empty(10, max, None).encode(LOG.checksum_seed()));
}

#[test]
fn only_empty_frames_can_be_split() {
    let seed = LOG.checksum_seed();
    let bytes = empty(10, 20, Some(stamp(i32::MAX))).encode(seed);
    let cut = |offset| EmptyFrame::cut_stored(&bytes, Offset(offset), seed).unwrap();
    assert_eq!(cut(13), Some(empty(13, 20, Some(stamp(2)))));
    assert_eq!([cut(10), cut(20), cut(9)], [None; 3]);
    let records = random_records(&mut Rng::with_seed(4), true);
    let full = stored(&records, &BatchSpec::default(), 0);
    assert!(records.len() > 1);
    assert_eq!(EmptyFrame::cut_stored(&full, Offset(1), seed), Ok(None));
}

#[test]
fn produced_batches_have_no_gaps_or_delete_horizon() {
    let bytes = empty(0, 1, None).encode(LOG.checksum_seed());
    let limits = TopicSettings::default().produce_limits();
    let header = *check(&bytes).header();
    let produced = |change: fn(&mut millrace_model::FrameHeader)| {
        let mut header = millrace_model::FrameHeader {
            leader_epoch: LeaderEpoch(0),
            ..header
        };
        change(&mut header);
        limits
            .check_header(&header)
            .map_err(|error| error.to_string())
    };
    assert!(produced(|_| {}).unwrap_err().contains("0 records"));
    assert_eq!(produced(|header| header.record_count = 1), Ok(()));
    let horizon = produced(|header| header.delete_horizon = Timestamp(1));
    assert!(horizon.unwrap_err().contains("delete horizon"));
}
