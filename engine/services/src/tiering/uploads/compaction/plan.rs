//! Decides which objects are compacted, and when. Does no I/O.
//!
//! The objects that lie within both the last `segment.bytes` and the last `segment.ms` take the
//! place of the active segment and are not compacted. A page counts as one object.

use millrace_model::{Offset, TierState, Timestamp, TopicSettings};
use millrace_tier::{Entry, Head};

use crate::tiering::uploads::policy::IMMEDIATELY;

/// The result of a lag without a limit.
const NEVER: Timestamp = Timestamp(i64::MAX);

/// Returns when a pass is due if the head does not change.
pub(super) fn due(head: &Head, settings: &TopicSettings) -> Option<Timestamp> {
    let (clean, mut dirty) = (head.bytes() - head.state().dirty_bytes, 0);
    let times = dirty_entries(head, settings).map(|(entry, eligible)| {
        dirty += entry.bytes;
        match settings.min_cleanable_dirty_ratio.is_exceeded(dirty, clean) {
            true => eligible,
            false => eligible.max(plus(entry.first_appended, settings.max_compaction_lag_ms)),
        }
    });
    times.min().filter(|due| *due != NEVER)
}

/// Returns a lower bound of [`due`] from a summary of the head.
pub(super) fn earliest(head: &TierState, settings: &TopicSettings) -> Option<Timestamp> {
    let (dirty, clean) = (
        head.dirty_bytes,
        head.bytes.saturating_sub(head.dirty_bytes),
    );
    let earliest = match settings.min_cleanable_dirty_ratio.is_exceeded(dirty, clean) {
        true => active_until(dirty, head.dirty_since, settings),
        false => plus(head.dirty_since, settings.max_compaction_lag_ms),
    };
    (dirty > 0 && earliest != NEVER).then_some(earliest)
}

/// Returns the end of the objects that may be compacted now.
pub(super) fn eligible_end(head: &Head, settings: &TopicSettings, now: Timestamp) -> Offset {
    let eligible = dirty_entries(head, settings).take_while(|(_, from)| *from <= now);
    eligible
        .last()
        .map_or(head.cleaned_to, |(entry, _)| entry.end)
}

/// Returns each dirty entry with the time from which it and all before it may be compacted.
fn dirty_entries(
    head: &Head,
    settings: &TopicSettings,
) -> impl Iterator<Item = (Entry, Timestamp)> {
    let (mut remaining, mut eligible) = (head.state().dirty_bytes, IMMEDIATELY);
    let dirty = head
        .entries
        .iter()
        .filter(|entry| entry.end > head.cleaned_to);
    dirty.map(move |entry| {
        eligible = eligible
            .max(active_until(remaining, entry.first_appended, settings))
            .max(match settings.min_compaction_lag_ms {
                // A timestamp in the future blocks nothing unless a lag is set.
                0 => IMMEDIATELY,
                lag_ms => plus(entry.newest_timestamp, lag_ms),
            });
        remaining -= entry.bytes;
        (*entry, eligible)
    })
}

/// Returns when a segment of this size and first append time would be rolled.
fn active_until(bytes: u64, first_appended: Timestamp, settings: &TopicSettings) -> Timestamp {
    match bytes > settings.segment_bytes {
        true => IMMEDIATELY,
        false => plus(
            first_appended,
            settings.segment_ms.min(settings.max_compaction_lag_ms),
        ),
    }
}

fn plus(time: Timestamp, ms: u64) -> Timestamp {
    Timestamp(time.0.saturating_add_unsigned(ms))
}
