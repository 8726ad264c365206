//! Tracks out-of-sync replicas that may have records that are damaged on the last in-sync replica.

use std::time::{Duration, Instant};

use millrace_model::BrokerId;

/// Time to wait for replicas that are not eligible, long enough for a restart. If every eligible
/// replica lacks the records, they were never committed, and the partition accepts no writes until
/// they are skipped.
pub const RESTART_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// The replicas that are not yet known to lack the damaged records.
#[derive(Debug, Default)]
pub(super) struct OtherCopies {
    /// Eligible replicas, which have all committed records.
    eligible: Vec<BrokerId>,
    /// All other replicas, which may have uncommitted records. If those were skipped here and kept
    /// there, the replicas would diverge.
    others: Vec<BrokerId>,
    /// The time since which only ineligible replicas have been awaited.
    since: Option<Instant>,
    /// The time since which all eligible replicas have been online.
    online_since: Option<Instant>,
}

impl OtherCopies {
    /// Updates the replicas from the metadata. If none is eligible, the partition accepts writes
    /// and no replica is awaited.
    pub(super) fn assign(
        &mut self,
        local_id: BrokerId,
        replicas: &[BrokerId],
        eligible: &[BrokerId],
    ) {
        eligible.clone_into(&mut self.eligible);
        self.others.clear();
        if eligible.is_empty() {
            (self.since, self.online_since) = (None, None);
            return;
        }
        let others = replicas.iter().filter(|id| **id != local_id);
        self.others.extend(others);
    }

    /// Awaits replicas that may have given up their eligibility because of damage elsewhere in
    /// their logs. The partition commits nothing without them.
    pub(super) fn assign_withdrawn(
        &mut self,
        local_id: BrokerId,
        replicas: &[BrokerId],
        now: Instant,
    ) {
        self.eligible.clear();
        self.others = replicas
            .iter()
            .copied()
            .filter(|id| *id != local_id)
            .collect();
        self.since.get_or_insert(now);
    }

    /// Records that a replica has requested the damaged records and therefore lacks them.
    pub(super) fn record_missing(&mut self, replica: BrokerId, now: Instant) {
        self.eligible.retain(|id| *id != replica);
        self.others.retain(|id| *id != replica);
        if self.eligible.is_empty() {
            self.since.get_or_insert(now);
        }
    }

    /// An eligible replica that is online but does not rejoin may be damaged too, and waiting for this
    /// leader. It times out, because a skip copies what it has.
    pub(super) fn is_awaited(&mut self, online: &[BrokerId], now: Instant) -> bool {
        if !self.eligible.is_empty() {
            let are_online = self.eligible.iter().all(|it| online.contains(it));
            self.online_since = are_online.then(|| self.online_since.unwrap_or(now));
            return self
                .online_since
                .is_none_or(|since| now < since + RESTART_TIMEOUT);
        }
        let is_early = self.since.is_none_or(|since| now < since + RESTART_TIMEOUT);
        !self.others.is_empty() && is_early
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPLICAS: [BrokerId; 3] = [BrokerId(1), BrokerId(2), BrokerId(3)];

    #[test]
    fn an_eligible_replica_times_out_only_while_it_stays_online() {
        let (mut copies, now) = (OtherCopies::default(), Instant::now());
        copies.assign(REPLICAS[0], &REPLICAS, &[REPLICAS[1]]);
        assert!(copies.is_awaited(&REPLICAS, now));
        assert!(copies.is_awaited(&REPLICAS[2..], now + RESTART_TIMEOUT));
        assert!(copies.is_awaited(&REPLICAS, now + 2 * RESTART_TIMEOUT));
        assert!(!copies.is_awaited(&REPLICAS, now + 3 * RESTART_TIMEOUT));
    }

    #[test]
    fn only_eligible_replicas_are_awaited_indefinitely() {
        let (mut copies, now) = (OtherCopies::default(), Instant::now());
        copies.assign(REPLICAS[0], &REPLICAS, &[]);
        assert!(!copies.is_awaited(&[], now));
        copies.assign(REPLICAS[0], &REPLICAS, &[REPLICAS[1]]);
        assert!(copies.is_awaited(&[], now + 100 * RESTART_TIMEOUT));
        copies.record_missing(REPLICAS[1], now);
        assert!(copies.is_awaited(&[], now + RESTART_TIMEOUT / 2));
        assert!(!copies.is_awaited(&[], now + RESTART_TIMEOUT));
        copies.record_missing(REPLICAS[2], now);
        assert!(!copies.is_awaited(&[], now));
    }
}
