//! Decides which reads for an out-of-sync follower wait for the throttle.
//!
//! The *backlog* is the number of records that the follower lacked when it began to catch up, minus
//! those that have passed the throttle since. Lag beyond the backlog comes from new records, and is
//! not throttled.
//!
//! **Invariant:** the backlog never grows within a session, so the follower catches up even if
//! producers are faster than the throttle. This excludes followers that are far behind
//! (`ReplicaSettings::catch_up_lag`), whose reads are all throttled.

use millrace_model::LogId;
use millrace_replication::partition::SessionId;
use millrace_runtime::collections::HashMap;

/// The backlogs of the partitions on one stream.
#[derive(Default)]
pub(super) struct Backlogs(HashMap<LogId, (SessionId, u64)>);

impl Backlogs {
    /// Returns whether the next read is throttled, for a follower that lags by `lag` records.
    pub(super) fn throttles(&mut self, log: LogId, session: SessionId, lag: u64) -> bool {
        let (last_session, backlog) = self.0.entry(log).or_insert((session, lag));
        if *last_session != session {
            (*last_session, *backlog) = (session, lag);
        }
        lag <= *backlog
    }

    /// Counts records that have passed the throttle.
    pub(super) fn reduce(&mut self, log: LogId, records: u64) {
        if let Some((_, backlog)) = self.0.get_mut(&log) {
            *backlog = backlog.saturating_sub(records);
        }
    }

    /// Forgets the backlog of a follower that is in sync.
    pub(super) fn remove(&mut self, log: LogId) {
        // Live replication calls this for each read, and should not pay for a hash.
        if !self.0.is_empty() {
            self.0.remove(&log);
        }
    }
}

#[cfg(test)]
mod tests {
    use millrace_model::{BrokerEpoch, PartitionId, TopicId};

    use super::*;

    #[test]
    fn exactly_the_backlog_is_throttled_at_any_produce_rate() {
        const RUN: u64 = 250;
        let log = LogId {
            topic: TopicId([1; 16]),
            partition: PartitionId(0),
        };
        let mut backlogs = Backlogs::default();
        for produced_per_wait in [0, 1, RUN, 40 * RUN] {
            let session = BrokerEpoch(produced_per_wait).into();
            let (mut lag, mut throttled_reads) = (200 * RUN, 0);
            while lag > 0 && throttled_reads < 1000 {
                if backlogs.throttles(log, session, lag) {
                    backlogs.reduce(log, RUN);
                    lag += produced_per_wait;
                    throttled_reads += 1;
                }
                lag = lag.saturating_sub(RUN);
            }
            assert_eq!((lag, throttled_reads), (0, 200), "{produced_per_wait}");
        }
    }
}
