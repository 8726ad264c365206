//! Replicas out of sync that may have what is damaged at the last one in sync.

use std::time::{Duration, Instant};

use millrace_model::BrokerId;

/// How long replicas are waited for that are not eligible: time for a restart. If every eligible one lacks the records, these were never
/// committed, and the partition takes no writes until they are skipped.
const RESTART_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// Those that have not shown that they lack the damaged records.
#[derive(Debug, Default)]
pub(super) struct OtherCopies {
    /// They have all that is committed.
    eligible: Vec<BrokerId>,
    /// They may have more than that. Skipped here and kept there, records would differ between replicas.
    others: Vec<BrokerId>,
    /// Since when only those are waited for.
    since: Option<Instant>,
}

impl OtherCopies {
    /// The metadata has these replicas beside `me`. Without an eligible one the partition takes writes, and nobody is waited for.
    pub(super) fn assign(&mut self, me: BrokerId, replicas: &[BrokerId], eligible: &[BrokerId]) {
        eligible.clone_into(&mut self.eligible);
        self.others.clear();
        if eligible.is_empty() {
            self.since = None;
            return;
        }
        let others = replicas.iter().filter(|id| **id != me);
        self.others.extend(others);
    }

    /// A replica has asked for the damaged records.
    pub(super) fn lacks(&mut self, replica: BrokerId, now: Instant) {
        self.eligible.retain(|id| *id != replica);
        self.others.retain(|id| *id != replica);
        if self.eligible.is_empty() {
            self.since.get_or_insert(now);
        }
    }

    pub(super) fn is_awaited(&self, now: Instant) -> bool {
        let is_early = self.since.is_none_or(|since| now < since + RESTART_TIMEOUT);
        !self.eligible.is_empty() || !self.others.is_empty() && is_early
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALL: [BrokerId; 3] = [BrokerId(1), BrokerId(2), BrokerId(3)];

    #[test]
    fn an_eligible_replica_is_waited_for_without_an_end_and_another_for_a_while() {
        let (mut copies, now) = (OtherCopies::default(), Instant::now());
        copies.assign(ALL[0], &ALL, &[]);
        assert!(!copies.is_awaited(now));
        copies.assign(ALL[0], &ALL, &[ALL[1]]);
        assert!(copies.is_awaited(now + 100 * RESTART_TIMEOUT));
        copies.lacks(ALL[1], now);
        assert!(copies.is_awaited(now + RESTART_TIMEOUT / 2));
        assert!(!copies.is_awaited(now + RESTART_TIMEOUT));
        copies.lacks(ALL[2], now);
        assert!(!copies.is_awaited(now));
    }
}
