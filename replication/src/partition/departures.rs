//! Decides when a follower leaves the in-sync set.
//!
//! | follower | leaves | provided that |
//! | --- | --- | --- |
//! | has not caught up, or has unsubscribed | after `replica.lag.time.max.ms` | |
//! | has no session and all records | after `replica.lag.time.max.ms` | the floor is at most `min.insync.replicas`, or enough replicas have a session to reach it |
//! | has no session and lacks a record | after `replica.disconnect.timeout.ms` | [`in_sync_floor`] replicas have a session |
//! | is on a broker with a disk fault | at once | that many have a session and no fault |
//! | is behind a lossy link | after it has lagged for a tenth of `replica.disconnect.timeout.ms` | the same |
//!
//! The last three rules need evidence of a fault. A follower that is only busy keeps its session, so
//! overload ejects no follower early.
//!
//! **Invariant:** only the first two rules take the set below `min.insync.replicas`.

use std::collections::{BTreeMap, BTreeSet};

use millrace_model::{BrokerId, Offset, Timestamp};

use super::ReplicaSettings;
use super::member::Member;
use super::planted::{Planted, is_planted};

/// Returns the minimum size of the in-sync set after early departures: enough to accept writes, and
/// at least two if the partition has three or more replicas.
#[must_use]
pub fn in_sync_floor(min_in_sync: usize, replicas: usize) -> usize {
    let copies = replicas.saturating_sub(1).clamp(1, 2);
    min_in_sync.min(replicas).max(copies)
}

/// A view of a partition's in-sync followers relative to the leader's log end offset.
pub(super) struct Departures<'a> {
    pub(super) members: &'a BTreeMap<BrokerId, Member>,
    pub(super) in_sync: &'a BTreeSet<BrokerId>,
    pub(super) leader_end: Offset,
    pub(super) high_watermark: Offset,
    pub(super) settings: &'a ReplicaSettings,
}

impl Departures<'_> {
    /// Returns each follower that will leave unless something changes, with its departure time.
    pub(super) fn due(&self) -> impl Iterator<Item = (BrokerId, Timestamp)> {
        self.followers()
            .filter_map(|(id, member)| Some((id, self.removal_time(member)?)))
    }

    /// See [`in_sync_floor`].
    pub(super) fn floor(&self) -> usize {
        in_sync_floor(self.settings.min_in_sync as usize, self.members.len() + 1)
    }

    fn removal_time(&self, member: &Member) -> Option<Timestamp> {
        let is_healthy = |other: &Member| other.is_connected() && !other.has_fault();
        if member.has_fault() && self.meets_floor(is_healthy) {
            return Some(Timestamp::NONE);
        }
        let after =
            |since: Timestamp, ms: i64| Timestamp(since.0.saturating_add(ms).saturating_add(1));
        let Some(lagging_since) = member.lagging_since(self.leader_end) else {
            // A damaged follower ends its session, and can truncate its log only after it has left.
            let deadline = after(member.disconnected_since()?, self.settings.max_lag_ms);
            // A follower that leaves remains an eligible leader only below `min.insync.replicas`.
            let keeps_successor = self.floor() <= self.settings.min_in_sync as usize
                || self.meets_floor(Member::is_connected);
            return (keeps_successor || member.has_unsubscribed()).then_some(deadline);
        };
        let lag_deadline = after(lagging_since, self.settings.max_lag_ms);
        match member.disconnected_since() {
            Some(_) if is_planted(Planted::DisconnectedStays) => Some(lag_deadline),
            // The follower may still be opening its logs, and no record waits for it.
            Some(_) if !member.has_fetched() && self.high_watermark >= self.leader_end => {
                Some(lag_deadline)
            }
            Some(since) if self.meets_floor(Member::is_connected) => {
                let timeout = self.settings.disconnect_timeout_ms;
                Some(lag_deadline.min(after(lagging_since.max(since), timeout)))
            }
            _ => Some(lag_deadline),
        }
    }

    /// Returns whether the leader and the followers that satisfy `is_retained` reach the floor.
    fn meets_floor(&self, is_retained: impl Fn(&Member) -> bool) -> bool {
        let retained = self.followers().filter(|(_, member)| is_retained(member));
        1 + retained.count() >= self.floor()
    }

    fn followers(&self) -> impl Iterator<Item = (BrokerId, &Member)> {
        let member = |id: &BrokerId| Some((*id, self.members.get(id)?));
        self.in_sync.iter().filter_map(member)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_floor_keeps_writes_possible_and_a_second_copy() {
        let floors = [
            (1, 1),
            (1, 2),
            (2, 2),
            (1, 3),
            (2, 3),
            (3, 3),
            (5, 3),
            (1, 5),
        ];
        let floors = floors.map(|(min, replicas)| in_sync_floor(min, replicas));
        assert_eq!(floors, [1, 1, 2, 2, 2, 3, 3, 2]);
    }
}
