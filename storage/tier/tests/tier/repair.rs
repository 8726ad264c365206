//! Verification of objects, and heads that are rebuilt from them.

use bytes::Bytes;
use futures_lite::future::block_on;
use millrace_model::{LeaderEpoch, Offset};
use millrace_tier::memory::MemoryBucket;
use millrace_tier::{
    Head, KnownState, ObjectBuilder, Priority, ReadCache, TierError, keys, load_head, rebuild_head,
    sweep, take_over_once, tombstone, verify_object,
};

use crate::support::*;

/// Rebuilds the head as a restore does, and sweeps.
fn restore(bucket: &MemoryBucket) -> Option<Head> {
    let head = block_on(rebuild_head(
        bucket,
        change_author(2),
        &KnownState::default(),
    ))
    .unwrap()?;
    block_on(sweep(bucket, &head)).unwrap();
    Some(head)
}

fn data_key(bucket: &MemoryBucket, base: u64) -> String {
    let name = format!("/{base:020}-");
    let mut keys = bucket.keys().into_iter();
    keys.find(|it| it.contains(&name) && it.ends_with(".data"))
        .unwrap()
}

#[test]
fn a_lost_head_is_rebuilt_with_its_entries_and_epochs() {
    for damaged in [None, Some(Bytes::new()), Some(Bytes::from("MRH1 damaged"))] {
        let (bucket, writer) = filled(16);
        bucket.set_object(&keys::head(LOG), damaged);
        let (old, new) = (writer.head(), restore(&bucket).unwrap());
        assert_eq!((&new.entries, &new.epochs), (&old.entries, &old.epochs));
        assert!(new.term > old.term && new.serial > old.serial);
        assert_contains_only(&bucket, 0..16);
    }
}

#[test]
fn an_older_head_adopts_the_later_objects() {
    for epoch in [None, Some(2)] {
        let (bucket, mut writer) = filled(40);
        let older = bucket.object(&keys::head(LOG));
        if let Some(epoch) = epoch {
            writer = leader(&bucket, epoch);
        }
        for offsets in [36..44, 44..48] {
            block_on(writer.append(&bucket, object(offsets))).unwrap();
        }
        block_on(writer.commit(&bucket, NOW)).unwrap();
        bucket.set_object(&keys::head(LOG), older);
        restore(&bucket).unwrap();
        assert_contains_only(&bucket, 0..48);
    }
}

#[test]
fn a_current_head_does_not_adopt_an_upload_after_a_gap() {
    let (bucket, mut writer) = filled(40);
    block_on(writer.upload(&bucket, object(44..48))).unwrap();
    assert_eq!(restore(&bucket), None);
}

#[test]
fn a_damaged_page_is_rebuilt() {
    let (bucket, writer) = filled(40);
    let page = writer.head().entries.iter().find(|it| it.is_page());
    bucket.set_object(&page.unwrap().key(LOG), Some(Bytes::from("damaged")));
    restore(&bucket).unwrap();
    assert_contains_only(&bucket, 0..40);
}

#[test]
fn a_rebuilt_head_lists_gaps_and_keeps_their_objects() {
    let (bucket, _) = filled(24);
    let (missing, damaged) = (data_key(&bucket, 4), data_key(&bucket, 8));
    let returned = bucket.object(&missing);
    bucket.set_object(&missing, None);
    bucket.set_object(&damaged, Some(Bytes::from("damaged")));
    bucket.set_object(&keys::head(LOG), None);
    let head = restore(&bucket).unwrap();
    let ends = Vec::from_iter(head.entries.iter().map(|it| it.end.0));
    assert_eq!(ends, [4, 8, 12, 16, 20, 24]);
    bucket.set_object(&missing, returned);
    assert_eq!(block_on(sweep(&bucket, &head)), Ok(0));
    assert!(bucket.object(&damaged).is_some());
}

#[test]
fn an_older_head_adopts_replacement_objects() {
    let (bucket, _) = filled(8);
    let older = bucket.object(&keys::head(LOG));
    let mut writer = leader(&bucket, 2);
    block_on(writer.append(&bucket, object(0..4))).unwrap();
    block_on(writer.commit(&bucket, NOW)).unwrap();
    bucket.set_object(&keys::head(LOG), older);
    assert_eq!(restore(&bucket).unwrap().entries[0].id.term, 2);
}

#[test]
fn a_longer_upload_of_a_deposed_leader_is_not_adopted() {
    let (bucket, mut deposed) = filled(8);
    let mut writer = leader(&bucket, 9);
    let mut builder = ObjectBuilder::new(LOG, Offset(8));
    let frame = frame_in(LeaderEpoch(9), 8, 1);
    builder.push(&frame, usize::MAX).unwrap();
    block_on(writer.append(&bucket, builder.finish([]))).unwrap();
    block_on(writer.commit(&bucket, NOW)).unwrap();
    block_on(deposed.upload(&bucket, object(8..16))).unwrap();
    bucket.set_object(&keys::head(LOG), None);
    assert_eq!(restore(&bucket).unwrap().entries, writer.head().entries);
}

#[test]
fn no_head_is_written_without_a_damaged_object_that_replaced_the_last_one() {
    let (bucket, mut writer) = filled(8);
    block_on(writer.append(&bucket, object(4..12))).unwrap();
    let last = writer.draft().entries.last().unwrap().key(LOG);
    bucket.set_object(&last, Some(Bytes::from("damaged")));
    bucket.set_object(&keys::head(LOG), None);
    let result = block_on(rebuild_head(
        &bucket,
        change_author(2),
        &KnownState::default(),
    ));
    assert!(matches!(result, Err(TierError::Damaged { .. })));
}

#[test]
fn a_tombstone_lists_the_objects_of_a_lost_head() {
    for damaged in [None, Some(Bytes::from("MRH1 damaged"))] {
        let (bucket, writer) = filled(8);
        bucket.set_object(&keys::head(LOG), damaged);
        let head = block_on(tombstone(&bucket, change_author(1), LeaderEpoch(1))).unwrap();
        assert_eq!(head.entries, writer.head().entries);
        assert!(head.deleted_at.is_some());
    }
}

#[test]
fn a_recovered_cluster_does_not_repeat_a_deletion_that_a_restore_has_undone() {
    let (bucket, _) = filled(8);
    leader(&bucket, 2);
    let head = block_on(tombstone(&bucket, change_author(2), LeaderEpoch(1))).unwrap();
    assert_eq!(head.deleted_at, None);
}

#[test]
fn a_cached_head_is_read_again_after_a_rejected_write() {
    let (bucket, mut writer) = filled(4);
    let cache = ReadCache::new(&bucket, LOG);
    let end = || {
        let head = block_on(load_head(&cache, LOG, Priority::Upload));
        head.unwrap().unwrap().tiered_end.0
    };
    assert_eq!(end(), 4);
    block_on(writer.append(&bucket, object(4..8))).unwrap();
    block_on(writer.commit(&bucket, NOW)).unwrap();
    assert_eq!(end(), 4);
    let head = block_on(take_over_once(&cache, change_author(2))).unwrap();
    assert_eq!((head.tiered_end.0, end()), (8, 8));
}

#[test]
fn a_missing_first_object_does_not_advance_a_known_log_start_offset() {
    let (bucket, writer) = filled(8);
    bucket.set_object(&data_key(&bucket, 0), None);
    bucket.set_object(&keys::head(LOG), None);
    let known = KnownState {
        leader_epoch: Some(LeaderEpoch(1)),
        tier: writer.head().state(),
        evicted: None,
    };
    let head = block_on(rebuild_head(&bucket, change_author(1), &known));
    assert_eq!(head.unwrap().unwrap().log_start, Offset::ZERO);
}

#[test]
fn a_lost_last_object_becomes_a_gap_until_it_returns() {
    let (bucket, writer) = filled(8);
    let key = data_key(&bucket, 4);
    let lost = bucket.object(&key);
    bucket.set_object(&key, None);
    bucket.set_object(&keys::head(LOG), None);
    let known = KnownState {
        leader_epoch: Some(LeaderEpoch(1)),
        tier: writer.head().state(),
        evicted: Some(Offset(0)..Offset(8)),
    };
    let rebuild = || block_on(rebuild_head(&bucket, change_author(1), &known));
    let (old, new) = (writer.head(), rebuild().unwrap().unwrap());
    assert_eq!(
        (new.entries[0], new.tiered_end),
        (old.entries[0], Offset(8))
    );
    assert_eq!(rebuild().unwrap(), None);

    bucket.set_object(&key, lost);
    block_on(sweep(&bucket, &new)).unwrap();
    assert_eq!(rebuild().unwrap().unwrap().entries, old.entries);
}

#[test]
fn no_head_is_written_to_a_store_without_any_evicted_record() {
    let (bucket, writer) = filled(4);
    bucket.set_object(&data_key(&bucket, 0), None);
    bucket.set_object(&keys::head(LOG), None);
    let known = KnownState {
        leader_epoch: Some(LeaderEpoch(1)),
        tier: writer.head().state(),
        evicted: Some(Offset(0)..Offset(4)),
    };
    let result = block_on(rebuild_head(&bucket, change_author(1), &known));
    assert!(matches!(result, Err(TierError::Incomplete { .. })));
    assert_eq!(bucket.object(&keys::head(LOG)), None);
}

#[test]
fn verification_finds_damage_in_the_requested_blocks_of_a_large_object() {
    let (bucket, mut writer) = filled(0);
    let mut builder = ObjectBuilder::new(LOG, Offset(0));
    for base in (0..80).step_by(2) {
        builder.push(&frame(base, 128 << 10), usize::MAX).unwrap();
    }
    block_on(writer.append(&bucket, builder.finish([]))).unwrap();
    let entry = writer.draft().entries[0];
    let verify = |from, to| {
        block_on(verify_object(
            &bucket,
            LOG,
            &entry,
            Offset(from)..Offset(to),
        ))
    };
    verify(0, 80).unwrap();
    let mut bytes = bucket.object(&entry.key(LOG)).unwrap().to_vec();
    let at = bytes.len() - 1000;
    bytes[at] ^= 1;
    bucket.set_object(&entry.key(LOG), Some(bytes.into()));
    verify(0, 78).unwrap();
    verify(0, 79).unwrap_err();
    verify(79, 80).unwrap_err();
}
