//! Decides when uploads and expiry are due. Does no I/O.

use std::time::Duration;

use millrace_model::{TierState, Timestamp, TopicSettings};
use millrace_tier::Retention;

use super::disk::DiskLevel;
use crate::partition::PartitionLog;
use crate::shard::tiering::stores::TierSettings;

/// A deadline that has always passed.
pub(super) const IMMEDIATELY: Timestamp = Timestamp(0);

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
        self.lag.is_some_and(|lag| after(appended, lag) <= now)
            || self.lag_bytes.is_some_and(|lag| bytes() > lag)
    }

    /// Returns whether the copy lag can hold a batch back.
    pub(super) fn has_lag(&self) -> bool {
        self.lag_bytes != Some(0)
    }
}

/// Returns the objects of `head` that `retention.*` expires, counting each record once.
pub(super) fn retention(log: &PartitionLog, head: &TierState, now: Timestamp) -> Retention {
    let settings = log.settings();
    if !settings.cleanup_policy.deletes() {
        return Retention::default();
    }
    // The difference of the estimates is a lower bound, so that no object expires early.
    let ends = log.ends();
    let bytes_below = |end| log.estimate_len(ends.stored..end);
    let total = head.bytes + bytes_below(ends.accepted).saturating_sub(bytes_below(head.end));
    Retention {
        before: settings
            .retention_ms
            .map(|ms| before(now, Duration::from_millis(ms))),
        excess_bytes: settings
            .retention_bytes
            .map_or(0, |keep| total.saturating_sub(keep)),
    }
}

/// Returns when the first object in the bucket expires.
pub(super) fn expiry_due(log: &PartitionLog) -> Option<Timestamp> {
    let (head, settings) = (log.tier(), log.settings());
    if !head.has_records() || !settings.cleanup_policy.deletes() {
        return None;
    }
    if retention(log, &head, IMMEDIATELY).excess_bytes >= head.oldest_bytes.max(1) {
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

pub(super) fn after(time: Timestamp, span: Duration) -> Timestamp {
    Timestamp(time.0.saturating_add(millis(span)))
}

pub(super) fn before(time: Timestamp, span: Duration) -> Timestamp {
    Timestamp(time.0.saturating_sub(millis(span)))
}

fn millis(span: Duration) -> i64 {
    i64::try_from(span.as_millis()).unwrap_or(i64::MAX)
}
