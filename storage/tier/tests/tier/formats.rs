//! The stored bytes of each format, and the decoders on invalid input.

use std::fs;
use std::path::Path;

use fastrand::Rng;
use futures_lite::future::block_on;
use millrace_model::Offset;
use millrace_tier::memory::MemoryBucket;
use millrace_tier::{
    Head, ObjectBuilder, ObjectIndex, Priority, Seek, decode_page, keys, load_index,
};

use crate::checker::check_lookups;
use crate::support::*;

/// A partition with data objects, a page and trash.
fn sample() -> (MemoryBucket, Head) {
    let (bucket, mut writer) = filled(20);
    block_on(writer.trim(&bucket, Offset(5))).unwrap();
    writer.mark_compacted(Offset(12), Offset(8));
    block_on(writer.commit(&bucket, NOW)).unwrap();
    (bucket, writer.draft().clone())
}

#[test]
fn a_partition_of_version_1_is_read_and_written_unchanged() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stored/v1");
    let ((written, head), stored) = (sample(), MemoryBucket::new(0));
    for file in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let key = format!(
            "topics/30313233343536373839616263646566/7/{}",
            file.file_name().display()
        );
        stored.set_object(&key, Some(fs::read(file.path()).unwrap().into()));
        assert_eq!(stored.object(&key), written.object(&key), "{key}");
    }
    assert_eq!(stored.keys(), written.keys());
    assert_eq!(stored.audit(LOG).unwrap().head.as_ref(), Some(&head));
    assert_contains_only(&stored, 4..20);
    check_lookups(&stored, &head).unwrap();
}

#[test]
fn spans_are_whole_frames_within_their_limit() {
    let (bucket, mut writer) = filled(0);
    let mut builder = ObjectBuilder::new(LOG, Offset::ZERO);
    while builder
        .push(&frame(builder.offsets().end.0, 25_000), 1 << 20)
        .unwrap()
    {}
    block_on(writer.append(&bucket, builder.finish([]))).unwrap();
    let entry = writer.draft().entries[0];
    let index = block_on(load_index(&bucket, LOG, &entry, Priority::Read)).unwrap();
    let bytes = bucket.object(&entry.key(LOG)).unwrap();
    for offset in 0..40 {
        for (limit, offsets) in [(0, 6), (400_000, 12)] {
            let span = index.span(Seek::Offset(Offset(offset)), limit).unwrap();
            let base = offset / 6 * 6;
            assert_eq!(span.offsets.start, Offset(base));
            assert_eq!(span.offsets.end, Offset(40.min(base + offsets)));
            span.check(
                &bytes[span.bytes.start as usize..span.bytes.end as usize],
                LOG,
            )
            .unwrap();
        }
        let time = time_of(offset & !1);
        let first = (0..).step_by(2).find(|at| time_of(*at) >= time).unwrap();
        let span = index
            .span(
                Seek::Time {
                    time,
                    from: Offset::ZERO,
                },
                0,
            )
            .unwrap();
        assert!(span.offsets.contains(&Offset(first)));
    }
    assert_eq!(index.span(Seek::Offset(Offset(40)), 0), None);
}

#[test]
fn decoders_reject_damage_and_never_panic() {
    let (bucket, head) = sample();
    let (data, page) = (head.entries[0], head.entries[1]);
    let seeks = [
        Seek::Offset(Offset(6)),
        Seek::Time {
            time: NOW,
            from: Offset(5),
        },
    ];
    fuzz(&bucket.object(&keys::head(LOG)).unwrap(), |bytes| {
        let head = Head::decode(bytes, LOG).ok()?;
        assert!(bytes.starts_with(&head.encode()));
        Some((
            head.bytes(),
            seeks.map(|seek| seek.find_in(&head.entries).copied()),
        ))
    });
    fuzz(&bucket.object(&page.key(LOG)).unwrap(), |bytes| {
        decode_page(bytes, LOG, page.id).ok()
    });
    fuzz(&bucket.object(&data.key(LOG)).unwrap(), |bytes| {
        let index = ObjectIndex::decode(bytes, LOG, &data).ok()?;
        Some(seeks.map(|seek| index.span(seek, 100).map(|span| span.check(bytes, LOG))))
    });
}

/// Mutates an envelope, and decodes it before and after its checksum is corrected.
fn fuzz<T>(object: &[u8], decode: impl Fn(&[u8]) -> Option<T>) {
    let valid = &object[..u32::from_le_bytes(object[8..12].try_into().unwrap()) as usize];
    let (mut rng, mut accepted) = (Rng::with_seed(1), 0);
    for _ in 0..20_000 {
        let mut bytes = valid.to_vec();
        for _ in 0..rng.u8(1..4) {
            let at = rng.usize(..valid.len());
            match rng.u8(..3) {
                0 => bytes[at..valid.len().min(at + 8)].fill(if rng.bool() { 0 } else { 0xff }),
                _ => bytes[at] = rng.u8(..),
            }
        }
        bytes.truncate(rng.usize(..8 * valid.len()));
        assert_eq!(decode(&bytes).is_some(), bytes == valid);
        if let len @ 12.. = bytes.len() as u32 {
            bytes[8..12].copy_from_slice(&len.to_le_bytes());
            let checksum = crc32c::crc32c_append(LOG.checksum_seed(), &bytes[8..]);
            bytes[4..8].copy_from_slice(&checksum.to_le_bytes());
            accepted += usize::from(decode(&bytes).is_some());
        }
    }
    assert!(accepted > 100, "the mutations do not get past the checksum");
}
