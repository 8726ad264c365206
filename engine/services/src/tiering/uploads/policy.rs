//! Decides when uploads and expiry are due. Does no I/O.

use std::time::Duration;

use millrace_model::{Now, TierState, Timestamp, TimestampType, TopicSettings};
use millrace_shard::partition::PartitionLog;
use millrace_tier::{FutureTimes, Retention};

use super::disk::DiskLevel;
use crate::tiering::stores::TierSettings;

/// A deadline that has always passed.
pub(super) const IMMEDIATELY: Timestamp = Timestamp(0);

/// An append time that is at most this far ahead is due to the usual difference between brokers.
const CLOCK_SKEW: Duration = Duration::from_secs(5);

/// A filling disk uploads backlogs of this size without waiting for a full object.
const EARLY_OBJECT_BYTES: u64 = 1 << 20;

/// The records that are ready for upload.
#[derive(Clone, Copy, Debug)]
pub(super) struct Backlog {
    pub(super) bytes: u64,
    /// The append time of the first record.
    pub(super) since: Timestamp,
}

/// The thresholds for a partition's uploads.
#[derive(Clone, Copy, Debug)]
pub(super) struct UploadPolicy {
    object_bytes: u64,
    interval: Duration,
    lag: Option<Duration>,
    lag_bytes: Option<u64>,
}

impl UploadPolicy {
    pub(super) fn new(topic: &TopicSettings, broker: &TierSettings, disk: DiskLevel) -> Self {
        let mut policy = Self {
            object_bytes: broker.object_bytes as u64,
            interval: broker.upload_interval,
            lag: topic.copy_lag_limit_ms().map(Duration::from_millis),
            lag_bytes: topic.copy_lag_limit_bytes(),
        };
        if disk >= DiskLevel::Filling {
            policy.object_bytes = policy.object_bytes.min(EARLY_OBJECT_BYTES);
            policy.lag = Some(Duration::ZERO);
        }
        if policy.lag == Some(Duration::ZERO) {
            policy.lag_bytes = Some(0);
        }
        policy
    }

    /// Returns when the next object is due. The interval counts from the end of the copy lag, so
    /// that records which reach the lag one by one still share an object.
    pub(super) fn due(&self, backlog: Backlog, last_upload: Timestamp) -> Option<Timestamp> {
        let by_size = match self
            .lag_bytes
            .map_or(0, |lag| backlog.bytes.saturating_sub(lag))
        {
            0 => None,
            surplus if surplus >= self.object_bytes => Some(IMMEDIATELY),
            _ => Some(after(backlog.since.max(last_upload), self.interval)),
        };
        let by_age = self
            .lag
            .map(|lag| after(after(backlog.since, lag), self.interval));
        by_size.into_iter().chain(by_age).min()
    }

    /// Returns whether a batch has reached the copy lag. `bytes` measures the log from that batch on.
    pub(super) fn admits(
        &self,
        appended: Timestamp,
        now: Timestamp,
        bytes: impl FnOnce() -> u64,
    ) -> bool {
        self.lag
            .is_some_and(|lag| after(waiting_since(appended, now), lag) <= now)
            || self.lag_bytes.is_some_and(|lag| bytes() > lag)
    }

    /// Returns whether the copy lag can hold a batch back.
    pub(super) fn has_lag(&self) -> bool {
        self.lag_bytes != Some(0)
    }
}

/// Returns the objects of `head` that `retention.*` expires.
pub(super) fn retention(log: &PartitionLog, head: &TierState, now: Now) -> Retention {
    let settings = log.settings();
    if !settings.cleanup_policy.deletes() {
        return Retention::default();
    }
    Retention {
        before: settings
            .retention_ms
            .map(|ms| before(now.expiry, Duration::from_millis(ms))),
        excess_bytes: excess_bytes(log, head),
        future: settings.retention_ms.map(|_| FutureTimes {
            after: after(now.wall, CLOCK_SKEW),
            is_log_append_time: settings.message_timestamp_type == TimestampType::LogAppendTime,
        }),
    }
}

/// Returns the size beyond `retention.bytes`, counting each record once.
fn excess_bytes(log: &PartitionLog, head: &TierState) -> u64 {
    // The difference of the estimates is a lower bound, so that no object expires early.
    let ends = log.ends();
    let bytes_below = |end| log.estimate_len(ends.stored..end);
    let total = head.bytes + bytes_below(ends.accepted).saturating_sub(bytes_below(head.end));
    let keep = log.settings().retention_bytes;
    keep.map_or(0, |keep| total.saturating_sub(keep))
}

/// Returns whether objects may have expired. A first object from the future says nothing about the
/// later ones.
pub(super) fn may_have_expired(log: &PartitionLog, now: Now) -> bool {
    let is_future = log.tier().oldest > after(now.wall, CLOCK_SKEW);
    expiry_due(log).is_some_and(|due| due == IMMEDIATELY || due < now.expiry || is_future)
}

/// Returns when the first object in the bucket expires.
fn expiry_due(log: &PartitionLog) -> Option<Timestamp> {
    let (head, settings) = (log.tier(), log.settings());
    if !head.has_records() || !settings.cleanup_policy.deletes() {
        return None;
    }
    if excess_bytes(log, &head) >= head.oldest_bytes.max(1) {
        return Some(IMMEDIATELY);
    }
    Some(after(
        head.oldest,
        Duration::from_millis(settings.retention_ms?),
    ))
}

/// Returns whether `head` has to follow the log's starts, or be emptied after switching off.
pub(super) fn is_outdated(log: &PartitionLog, head: &TierState) -> bool {
    let has_gap = head.end.max(log.log_start()) < log.local_start();
    has_gap || head.has_records() && (head.start < log.log_start() || !log.settings().tiers())
}

/// Returns when a log that receives no records has work in the bucket.
pub(super) fn idle_until(log: &PartitionLog) -> Option<Timestamp> {
    let (head, settings) = (log.tier(), log.settings());
    if !settings.remote_storage_activated || settings.remote_storage_source.is_some() {
        return None;
    }
    let has_backlog = settings.uploads() && head.end.max(log.log_start()) < log.accepted_end();
    let is_suspended = settings.tiers() && log.is_eviction_suspended();
    match has_backlog || is_suspended || head.trash_since.is_some() || is_outdated(log, &head) {
        true => Some(IMMEDIATELY),
        false => expiry_due(log),
    }
}

/// Returns what the wall clock will show when the expiry time reaches `due`.
pub(super) fn on_wall_clock(due: Timestamp, now: Now) -> Timestamp {
    match due {
        IMMEDIATELY => due,
        _ => Timestamp(due.0.saturating_add(now.wall.0 - now.expiry.0)),
    }
}

/// Returns the time from which a batch counts as waiting for its upload. A batch that was stamped by
/// a clock that was ahead has an unknown age, and an early upload does no harm.
pub(super) fn waiting_since(appended: Timestamp, now: Timestamp) -> Timestamp {
    match appended > after(now, CLOCK_SKEW) {
        true => IMMEDIATELY,
        false => appended.min(now),
    }
}

pub(super) fn after(time: Timestamp, span: Duration) -> Timestamp {
    Timestamp(time.0.saturating_add(millis(span)))
}

pub(super) fn before(time: Timestamp, span: Duration) -> Timestamp {
    Timestamp(time.0.saturating_sub(millis(span)))
}

fn millis(span: Duration) -> i64 {
    i64::try_from(span.as_millis()).unwrap_or(i64::MAX)
}
