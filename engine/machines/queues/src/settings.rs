//! The inputs that accompany every operation: the group's settings, the time and randomness.

use millrace_model::Timestamp;

/// The settings of a share group that affect delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// `share.record.lock.duration.ms`.
    pub lock_ms: u32,
    /// `share.delivery.count.limit`.
    pub delivery_limit: u16,
    /// `share.partition.max.record.locks`, which counts only acquired records.
    pub max_locks: u32,
    /// `share.renew.acknowledge.enable`.
    pub allows_renewal: bool,
    /// `share.retry.backoff.ms`, where 0 disables backoff.
    pub backoff_ms: u64,
    /// `share.retry.backoff.max.ms`.
    pub backoff_max_ms: u64,
    /// Whether the group has a dead-letter topic.
    pub has_dead_letters: bool,
}

/// The context of an operation.
#[derive(Clone, Copy, Debug)]
pub struct Context {
    /// The group's current settings.
    pub settings: Settings,
    /// A clock that never jumps, for locks.
    pub monotonic: Timestamp,
    /// The wall clock, for backoff, which must outlast the leader.
    pub wall: Timestamp,
    /// A random number, for the jitter of backoff.
    pub random: u64,
}

impl Context {
    pub(crate) fn lock_deadline(&self) -> Timestamp {
        Timestamp(self.monotonic.0 + i64::from(self.settings.lock_ms))
    }

    /// Returns the end of the backoff after `count` deliveries. The backoff doubles with each
    /// delivery, and has up to a fifth of jitter, which `salt` varies between ranges.
    pub(crate) fn backoff_end(&self, count: u16, salt: u64) -> Option<Timestamp> {
        let factor = 2_u64.saturating_pow(u32::from(count.saturating_sub(1)));
        let wait = self.settings.backoff_ms.saturating_mul(factor);
        let random = (self.random ^ salt).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 16;
        let wait = wait.saturating_add(random % (wait / 5 + 1));
        let end = Timestamp(self.wall.0.saturating_add_unsigned(wait));
        (wait > 0).then(|| end.min(self.latest_backoff_end()))
    }

    pub(crate) fn latest_backoff_end(&self) -> Timestamp {
        let max_ms = match self.settings.backoff_ms {
            0 => 0,
            first => first.max(self.settings.backoff_max_ms),
        };
        Timestamp(self.wall.0.saturating_add_unsigned(max_ms))
    }
}
