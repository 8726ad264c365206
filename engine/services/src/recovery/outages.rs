//! Tracks how long other replicas have failed, across the attempts of a repair.
//!
//! A replica times out if it stays offline, or if the same read fails in every attempt.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Instant;

use millrace_model::{BrokerId, Offset};
use millrace_shard::partition::RESTART_TIMEOUT;

/// The reason why a replica supplied no frames.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Failure {
    Offline,
    /// It is online, but did not serve the read at this offset.
    NoResponse(Offset),
    /// Its disk failed, first for the read at this offset.
    Disk(Offset),
    /// It has unreadable blocks.
    Unreadable,
}

#[derive(Clone, Copy)]
struct Outage {
    since: Instant,
    is_current: bool,
}

#[derive(Default)]
pub(super) struct Outages(RefCell<BTreeMap<(BrokerId, Failure), Outage>>);

impl Outages {
    /// Forgets the reads that have not failed since the last call, and may be possible by now.
    pub(super) fn forget_stale_reads(&self) {
        self.0.borrow_mut().retain(|(_, failure), outage| {
            std::mem::take(&mut outage.is_current) || *failure == Failure::Offline
        });
    }

    pub(super) fn record_failure(&self, broker: BrokerId, failure: Failure, now: Instant) {
        let mut outages = self.0.borrow_mut();
        // A broker that has crashed is online until it is fenced.
        for key in [(broker, Failure::Offline), (broker, failure)] {
            let since = outages.get(&key).map_or(now, |it| it.since);
            outages.insert(
                key,
                Outage {
                    since,
                    is_current: true,
                },
            );
        }
    }

    pub(super) fn record_response(&self, broker: BrokerId) {
        self.0.borrow_mut().remove(&(broker, Failure::Offline));
    }

    pub(super) fn contains(&self, broker: BrokerId, failure: Failure) -> bool {
        self.0.borrow().contains_key(&(broker, failure))
    }

    pub(super) fn has_timed_out(&self, broker: BrokerId, failure: Failure, now: Instant) -> bool {
        let outage = self.0.borrow().get(&(broker, failure)).copied();
        outage.is_some_and(|it| now >= it.since + RESTART_TIMEOUT)
    }

    pub(super) fn clear(&self) {
        self.0.take();
    }
}

#[cfg(test)]
mod tests {
    use super::Failure::{NoResponse, Offline};
    use super::*;

    const READ: Failure = NoResponse(Offset(10));

    /// Returns whether `last` times out after the earlier results, which are half a timeout apart.
    fn times_out(earlier: [Result<(), Failure>; 2], last: Failure) -> bool {
        let (outages, broker, mut now) = (Outages::default(), BrokerId(1), millrace_runtime::now());
        for result in earlier {
            outages.record_failure(BrokerId(2), last, now);
            match result {
                Ok(()) => outages.record_response(broker),
                Err(failure) => outages.record_failure(broker, failure, now),
            }
            if last != Offline {
                outages.record_response(broker);
            }
            outages.forget_stale_reads();
            now += RESTART_TIMEOUT / 2;
        }
        outages.record_failure(broker, last, now);
        outages.has_timed_out(broker, last, now)
    }

    #[test]
    fn a_read_times_out_only_if_its_retries_have_failed() {
        assert!(times_out([Err(READ); 2], READ));
        assert!(!times_out([Err(READ); 2], NoResponse(Offset(20))));
        assert!(!times_out([Err(READ), Ok(())], READ));
        assert!(!times_out([Err(Offline); 2], READ));
    }

    #[test]
    fn an_offline_replica_times_out_unless_it_has_responded() {
        assert!(times_out([Err(Offline); 2], Offline));
        assert!(times_out([Err(READ); 2], Offline));
        assert!(!times_out([Err(Offline), Ok(())], Offline));
    }
}
