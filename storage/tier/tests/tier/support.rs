//! A log whose content is a function of the offset, and shortcuts for a bucket without faults.

use std::ops::Range;

use bytes::BytesMut;
use futures_lite::future::block_on;
use millrace_model::{
    BatchBuilder, BatchSpec, LeaderEpoch, LogId, Offset, PartitionId, ProduceLimits, ProducedFrame,
    ProducerId, Timestamp, TimestampType, TopicId,
};
use millrace_tier::memory::MemoryBucket;
use millrace_tier::{AbortedRange, ChangeAuthor, Claim, DataObject, ObjectBuilder, Owner, Writer};

pub(crate) const LOG: LogId = LogId {
    topic: TopicId(*b"0123456789abcdef"),
    partition: PartitionId(7),
};

pub(crate) const NOW: Timestamp = Timestamp(1_700_000_000_000);

/// Timestamps rise with the offset, but not monotonically.
pub(crate) fn time_of(offset: u64) -> Timestamp {
    Timestamp(NOW.0 + (offset + offset * 7 % 11) as i64)
}

pub(crate) fn epoch_of(offset: u64) -> LeaderEpoch {
    LeaderEpoch((offset / 10) as u32)
}

/// The aborted transactions that overlap `offsets`.
pub(crate) fn aborted(offsets: Range<u64>) -> Vec<AbortedRange> {
    let first_offsets =
        (offsets.start.saturating_sub(5)..offsets.end).filter(|first| first % 8 == 0);
    first_offsets
        .map(|first| AbortedRange {
            producer: ProducerId(1),
            first: Offset(first),
            marker: Offset(first + 5),
        })
        .collect()
}

/// The frame of the two records from the even offset `base`.
pub(crate) fn frame(base: u64, value_len: usize) -> BytesMut {
    frame_in(epoch_of(base), base, value_len)
}

pub(crate) fn frame_in(epoch: LeaderEpoch, base: u64, value_len: usize) -> BytesMut {
    let (mut batch, mut bytes) = (BatchBuilder::new(), BytesMut::new());
    for _ in 0..2 {
        batch
            .append(None, Some(&vec![b'v'; value_len]), [], time_of(base))
            .unwrap();
    }
    batch
        .build_frame(LOG, &BatchSpec::default(), &mut bytes)
        .unwrap();
    let limits = ProduceLimits {
        max_message_bytes: usize::MAX,
        timestamp_type: TimestampType::CreateTime,
        timestamp_before_max_ms: i64::MAX,
        timestamp_after_max_ms: i64::MAX,
    };
    let produced = ProducedFrame::check(&mut bytes, LOG.checksum_seed(), &limits, NOW).unwrap();
    let _ = produced.assign(Offset(base), epoch, NOW);
    bytes
}

/// The frames that contain `offsets`.
pub(crate) fn frames(offsets: Range<u64>) -> Vec<u8> {
    let bases = (offsets.start & !1..offsets.end).step_by(2);
    bases
        .map(|base| frame(base, 1))
        .collect::<Vec<_>>()
        .concat()
}

pub(crate) fn object(offsets: Range<u64>) -> DataObject {
    let mut builder = ObjectBuilder::new(LOG, Offset(offsets.start));
    assert!(builder.push(&frames(offsets.clone()), usize::MAX).unwrap());
    builder.finish(aborted(offsets.start & !1..offsets.end))
}

pub(crate) fn owner(generation: u64) -> Owner {
    Owner {
        founding_id: [generation as u8; 16],
        generation,
    }
}

pub(crate) fn change_author(generation: u64) -> ChangeAuthor {
    ChangeAuthor {
        log: LOG,
        owner: owner(generation),
        nonce: 0,
        now: NOW,
    }
}

pub(crate) fn claim(epoch: u32) -> Claim {
    Claim {
        log: LOG,
        owner: owner(1),
        leader_epoch: LeaderEpoch(epoch),
        nonce: epoch.into(),
        may_create: true,
    }
}

pub(crate) fn leader(bucket: &MemoryBucket, epoch: u32) -> Writer {
    block_on(Writer::claim(bucket, claim(epoch), NOW))
        .unwrap()
        .with_page_entries(2)
}

/// A bucket with objects of four offsets up to `end`, and its leader of epoch 1.
pub(crate) fn filled(end: u64) -> (MemoryBucket, Writer) {
    let bucket = MemoryBucket::new(0);
    let mut writer = leader(&bucket, 1);
    for base in (0..end).step_by(4) {
        block_on(writer.append(&bucket, object(base..base + 4))).unwrap();
    }
    block_on(writer.commit(&bucket, NOW)).unwrap();
    (bucket, writer)
}

#[track_caller]
pub(crate) fn assert_contains_only(bucket: &MemoryBucket, offsets: Range<u64>) {
    let audit = bucket.audit(LOG).unwrap();
    assert_eq!(audit.frames.concat(), frames(offsets));
    assert_eq!(audit.orphans, [""; 0]);
}
