//! Replica settings.

/// Settings of a replica. Times are in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaSettings {
    /// `min.insync.replicas`, capped at the number of replicas when it is applied.
    pub min_in_sync: u32,
    /// `replica.lag.time.max.ms`: the leader proposes to remove a follower that has not caught up
    /// for longer.
    pub max_lag_ms: i64,
    /// `replica.disconnect.timeout.ms`: the corresponding limit for a follower without a session,
    /// if enough replicas remain.
    pub disconnect_timeout_ms: i64,
    /// The initial retry backoff, which doubles with each consecutive failure.
    pub min_backoff_ms: i64,
    /// The maximum retry backoff.
    pub max_backoff_ms: i64,
    /// Timeout after which an unanswered subscription is retried.
    pub subscribe_timeout_ms: i64,
    /// A follower that lags by more records than this is far behind. The leader throttles all reads
    /// for it unless it is in sync, and it writes in bulk until its lag falls to half of this.
    pub catch_up_lag: u64,
}

impl Default for ReplicaSettings {
    fn default() -> Self {
        Self {
            min_in_sync: 1,
            max_lag_ms: 30_000,
            disconnect_timeout_ms: 1_000,
            // Short, because a follower may learn of a new leader before the leader itself does.
            min_backoff_ms: 10,
            max_backoff_ms: 1_000,
            subscribe_timeout_ms: 2_000,
            catch_up_lag: 100_000,
        }
    }
}

impl ReplicaSettings {
    /// Returns the backoff after this many consecutive failures.
    pub(super) fn backoff_ms(&self, failures: u32) -> i64 {
        let doublings = failures.saturating_sub(1).min(MAX_DOUBLINGS);
        let backoff = self.min_backoff_ms.saturating_mul(1 << doublings);
        backoff.min(self.max_backoff_ms)
    }
}

/// Maximum number of doublings. The backoff reaches its limit long before.
const MAX_DOUBLINGS: u32 = 20;
