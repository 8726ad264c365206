//! Crashes, failovers, expiry and deletion, one case at a time.

use std::cell::Cell;

use bytes::Bytes;
use futures_lite::future::{block_on, poll_once, yield_now};
use millrace_model::{EmptyFrame, LeaderEpoch, Offset, Timestamp};
use millrace_tier::memory::{Faults, MemoryBucket};
use millrace_tier::{
    Claim, ObjectBuilder, Owner, Retention, TierError, Writer, keys, purge, sweep, take_over,
    tombstone,
};

use crate::support::*;

#[test]
fn a_crash_at_any_request_loses_nothing_and_leaves_no_orphan() {
    for steps in 0.. {
        let (bucket, mut writer) = filled(16);
        let (slow, evicted) = (
            &bucket.with_sleep(|_| Box::pin(yield_now())),
            Cell::new(Offset(16)),
        );
        let mut work = Box::pin(async {
            writer.append(slow, object(16..24)).await.unwrap();
            writer.commit(slow, NOW).await.unwrap();
            evicted.set(writer.head().tiered_end);
            writer.trim(slow, Offset(12)).await.unwrap();
            writer.commit(slow, NOW).await.unwrap();
            writer.empty_trash(slow, NOW).await.unwrap();
            writer.commit(slow, NOW).await.unwrap();
        });
        let has_finished = (0..steps).any(|_| block_on(poll_once(&mut work)).is_some());
        bucket.audit(LOG).unwrap();

        let mut next = leader(&bucket, 2);
        let end = next.head().tiered_end;
        assert!(end >= evicted.get());
        block_on(next.append(&bucket, object(end.0..30))).unwrap();
        block_on(next.trim(&bucket, Offset(12))).unwrap();
        block_on(next.commit(&bucket, NOW)).unwrap();
        block_on(next.empty_trash(&bucket, NOW)).unwrap();
        block_on(next.commit(&bucket, NOW)).unwrap();
        block_on(sweep(&bucket, next.head())).unwrap();
        assert_contains_only(&bucket, 12..30);
        if has_finished {
            break;
        }
    }
}

#[test]
fn a_fenced_leader_cannot_commit() {
    let (bucket, mut old) = filled(4);
    let delayed_upload = old.upload(&bucket, object(4..8));
    let new = leader(&bucket, 2);
    let uploaded = block_on(delayed_upload).unwrap();
    block_on(old.replace(&bucket, &[uploaded])).unwrap();
    assert_eq!(
        block_on(old.commit(&bucket, NOW)),
        Err(TierError::Superseded)
    );
    assert_eq!(old.head().tiered_end, Offset(4));
    assert_eq!(
        rejection(&bucket, claim(1)),
        TierError::Fenced(LeaderEpoch(2))
    );
    assert_eq!(block_on(sweep(&bucket, new.head())), Ok(1));
    assert_contains_only(&bucket, 0..4);
}

#[test]
fn a_head_written_after_its_timeout_is_recognized() {
    let (bucket, mut writer) = filled(0);
    let mut end = 0;
    // A late write sometimes lands before the writer reads the head back.
    while !writer.is_dirty() {
        block_on(writer.append(&bucket, object(0..end + 2))).unwrap();
        end += 2;
        bucket.set_faults(Faults {
            late_writes: 1.0,
            ..Faults::default()
        });
        drop(block_on(writer.commit(&bucket, NOW)));
        bucket.set_faults(Faults::default());
    }
    assert_eq!(writer.head().tiered_end, Offset(end - 2));
    writer.discard_uploads();
    bucket.apply_late_writes();
    block_on(writer.append(&bucket, object(end..end + 2))).unwrap();
    block_on(writer.commit(&bucket, NOW)).unwrap();
    block_on(writer.empty_trash(&bucket, NOW)).unwrap();
    assert_contains_only(&bucket, 0..end + 2);
}

#[test]
fn a_new_leader_continues_without_a_gap_or_an_overlap() {
    let (bucket, _) = filled(8);
    let mut next = leader(&bucket, 2);
    for offsets in [6..12, 10..12, 4..6] {
        let result = block_on(next.append(&bucket, object(offsets)));
        assert!(matches!(result, Err(TierError::Misaligned { .. })));
    }
    block_on(next.append(&bucket, object(8..14))).unwrap();
    block_on(next.commit(&bucket, NOW)).unwrap();
    assert_contains_only(&bucket, 0..14);
}

#[test]
fn an_empty_frame_is_split_at_the_tiered_end() {
    let empty = EmptyFrame {
        base: Offset(2),
        next: Offset(20),
        epoch: LeaderEpoch(0),
        append_timestamp: NOW,
        producer: None,
    };
    let mut builder = ObjectBuilder::new(LOG, Offset(8));
    builder.push(&empty.encode(LOG.checksum_seed()), 0).unwrap();
    assert_eq!(builder.offsets(), Offset(8)..Offset(20));
    assert!(builder.push(&frames(22..24), usize::MAX).is_err());
}

#[test]
fn a_small_last_object_is_replaced_only_while_it_is_local_recent_and_uncompacted() {
    let (_, mut writer) = filled(8);
    assert_eq!(writer.next_base(Offset(4), NOW), Offset(4));
    assert_eq!(writer.next_base(Offset(6), NOW), Offset(8));
    assert_eq!(writer.next_base(Offset(4), Timestamp(NOW.0 + 1)), Offset(8));
    writer.mark_compacted(Offset(8), Offset(8));
    assert_eq!(writer.next_base(Offset(4), NOW), Offset(8));
}

#[test]
fn retention_selects_whole_objects_inside_pages() {
    let (bucket, writer) = filled(120);
    let expired_below = |before, excess_bytes| {
        block_on(writer.expired_below(
            &bucket,
            Retention {
                future: None,
                before,
                excess_bytes,
            },
        ))
        .unwrap()
        .0
    };
    let mut bytes = 0;
    for base in (0..120).step_by(4) {
        bytes += object(base..base + 4).bytes();
        assert_eq!(
            (expired_below(None, bytes - 1), expired_below(None, bytes)),
            (base, base + 4)
        );
        let first_retained = (0..)
            .step_by(2)
            .find(|at| time_of(*at) >= time_of(base))
            .unwrap();
        assert_eq!(
            expired_below(Some(time_of(base)), 0),
            first_retained / 4 * 4
        );
    }
}

#[test]
fn trash_is_retained_for_its_grace_period() {
    let (bucket, mut writer) = filled(120);
    writer.restart_at(Offset(100));
    block_on(writer.commit(&bucket, NOW)).unwrap();
    let next = leader(&bucket, 2);
    assert_eq!(
        (next.head().tiered_end, next.head().cleared_end),
        (Offset(100), Offset(120))
    );
    assert_eq!(block_on(sweep(&bucket, next.head())), Ok(0));
    assert_eq!(
        block_on(writer.empty_trash(&bucket, Timestamp(NOW.0 - 1))),
        Ok(0)
    );
    block_on(writer.empty_trash(&bucket, NOW)).unwrap();
    assert_eq!(bucket.keys(), [keys::head(LOG)]);
}

#[test]
fn a_damaged_page_stops_the_sweep_but_not_expiry() {
    let (bucket, _) = filled(20);
    let mut writer = leader(&bucket, 2);
    let key = writer.head().entries[2].key(LOG);
    bucket.set_object(&key, Some(Bytes::from("damaged")));
    assert!(
        block_on(sweep(&bucket, writer.head()))
            .unwrap_err()
            .to_string()
            .contains(&key)
    );
    for start in [10, 16] {
        block_on(writer.trim(&bucket, Offset(start))).unwrap();
        block_on(writer.commit(&bucket, NOW)).unwrap();
    }
    block_on(writer.empty_trash(&bucket, NOW)).unwrap();
    block_on(sweep(&bucket, writer.head())).unwrap();
    assert_contains_only(&bucket, 16..20);
}

#[test]
fn only_a_later_generation_takes_a_partition_over() {
    let (bucket, mut old) = filled(4);
    let foreign = Owner {
        founding_id: [9; 16],
        generation: 1,
    };
    assert_eq!(
        rejection(
            &bucket,
            Claim {
                owner: foreign,
                ..claim(9)
            }
        ),
        TierError::ForeignOwner(owner(1))
    );
    block_on(take_over(&bucket, change_author(2))).unwrap();
    old.restart_at(Offset(4));
    assert_eq!(
        block_on(old.commit(&bucket, NOW)),
        Err(TierError::Superseded)
    );
    assert_eq!(
        block_on(purge(&bucket, change_author(1), LeaderEpoch(1))),
        Err(TierError::ForeignOwner(owner(2)))
    );
    assert_contains_only(&bucket, 0..4);
}

#[test]
fn a_deleted_partition_can_be_restored_until_it_is_purged() {
    let (bucket, _) = filled(20);
    let delete = || block_on(tombstone(&bucket, change_author(1), LeaderEpoch(3))).unwrap();
    assert_eq!(delete().deleted_at, Some(NOW));
    assert_eq!(rejection(&bucket, claim(3)), TierError::Deleted);
    let restored = leader(&bucket, 4);
    assert_eq!(delete(), **restored.head());
    assert_eq!(
        block_on(purge(&bucket, change_author(1), LeaderEpoch(3))),
        Err(TierError::Fenced(LeaderEpoch(4)))
    );
    assert_contains_only(&bucket, 0..20);

    let foreign = keys::partition_directory(LOG) + "/1-1-1.data";
    bucket.set_object(&foreign, Some(Bytes::new()));
    block_on(purge(&bucket, change_author(1), LeaderEpoch(4))).unwrap();
    assert_eq!(bucket.keys(), [foreign]);
    let missing = TierError::Missing {
        key: keys::head(LOG),
    };
    assert_eq!(
        rejection(
            &bucket,
            Claim {
                may_create: false,
                ..claim(5)
            }
        ),
        missing
    );
}

fn rejection(bucket: &MemoryBucket, claim: Claim) -> TierError {
    block_on(Writer::claim(bucket, claim, NOW)).unwrap_err()
}
