//! The leader epoch cache (KIP-101), which maps each leader epoch to its start offset.

use crate::{LeaderEpoch, Offset};

/// The first offset that a leader appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochStart {
    /// The leader epoch.
    pub epoch: LeaderEpoch,
    /// The first offset of that epoch.
    pub start: Offset,
}

/// The leader epochs that have data in the log, strictly increasing in both epoch and offset.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaderEpochs {
    starts: Vec<EpochStart>,
}

impl LeaderEpochs {
    /// Builds the cache from a footer's entries. Returns `None` if they are not strictly
    /// increasing.
    #[must_use]
    pub fn from_starts(starts: Vec<EpochStart>) -> Option<Self> {
        let is_increasing = starts
            .windows(2)
            .all(|w| w[0].epoch < w[1].epoch && w[0].start < w[1].start);
        is_increasing.then_some(Self { starts })
    }

    /// Records that the leader of `epoch` appends at `offset`. Older epochs are ignored because the
    /// caller has rejected their frames.
    pub fn assign(&mut self, epoch: LeaderEpoch, offset: Offset) {
        if self.latest().is_none_or(|latest| latest < epoch) {
            // Replace an epoch without data that remains at the log start offset.
            while self.starts.pop_if(|e| e.start >= offset).is_some() {}
            self.starts.push(EpochStart {
                epoch,
                start: offset,
            });
        }
    }

    /// Removes the entries that start at or after `end`.
    pub fn truncate_end(&mut self, end: Offset) {
        let keep = self.starts.partition_point(|e| e.start < end);
        self.starts.truncate(keep);
    }

    /// Removes the epochs that end at or before `start`. An epoch that spans `start` then begins
    /// there.
    pub fn truncate_start(&mut self, start: Offset) {
        let preceding = self.starts.partition_point(|e| e.start <= start);
        let Some(spanning) = preceding.checked_sub(1) else {
            return;
        };
        self.starts.drain(..spanning);
        self.starts[0].start = start;
    }

    /// Returns the largest epoch not above `epoch` and its end offset, which is the start of the
    /// next epoch or `log_end`. If `epoch` precedes all known epochs, returns `epoch` itself and
    /// the start of the first known one.
    #[must_use]
    pub fn end_offset_for(&self, epoch: LeaderEpoch, log_end: Offset) -> (LeaderEpoch, Offset) {
        let after = self.starts.partition_point(|e| e.epoch <= epoch);
        let end = self.starts.get(after).map_or(log_end, |next| next.start);
        let found_epoch = after
            .checked_sub(1)
            .map_or(epoch, |at| self.starts[at].epoch);
        (found_epoch, end)
    }

    /// The last epoch with data.
    #[must_use]
    pub fn latest(&self) -> Option<LeaderEpoch> {
        self.starts.last().map(|e| e.epoch)
    }

    /// All entries, in ascending order.
    #[must_use]
    pub fn starts(&self) -> &[EpochStart] {
        &self.starts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_epoch_without_data_is_replaced_by_the_next() {
        let mut epochs = cache(&[(1, 0)]);
        epochs.truncate_start(Offset(10));
        epochs.assign(LeaderEpoch(2), Offset(10));
        assert!(LeaderEpochs::from_starts(epochs.starts().to_vec()).is_some());
        assert_eq!(epochs, cache(&[(2, 10)]));
    }

    fn cache(starts: &[(u32, u64)]) -> LeaderEpochs {
        let mut epochs = LeaderEpochs::default();
        starts
            .iter()
            .for_each(|&(epoch, start)| epochs.assign(LeaderEpoch(epoch), Offset(start)));
        epochs
    }

    fn pairs(epochs: &LeaderEpochs) -> Vec<(u32, u64)> {
        epochs
            .starts()
            .iter()
            .map(|e| (e.epoch.0, e.start.0))
            .collect()
    }

    #[test]
    fn epochs_are_assigned_once_and_monotonically() {
        let epochs = cache(&[(1, 0), (1, 5), (4, 10), (3, 12)]);
        assert_eq!(pairs(&epochs), [(1, 0), (4, 10)]);
    }

    #[test]
    fn the_end_of_an_epoch_is_the_start_of_the_next() {
        let epochs = cache(&[(1, 0), (4, 10), (6, 30)]);
        let end = |epoch| {
            let (found_epoch, end) = epochs.end_offset_for(LeaderEpoch(epoch), Offset(50));
            (found_epoch.0, end.0)
        };
        assert_eq!(end(0), (0, 0));
        assert_eq!(end(1), (1, 10));
        assert_eq!(end(3), (1, 10));
        assert_eq!(end(4), (4, 30));
        assert_eq!(end(9), (6, 50));
    }

    #[test]
    fn truncation_at_both_ends() {
        let mut epochs = cache(&[(1, 0), (4, 10), (6, 30)]);
        epochs.truncate_end(Offset(30));
        assert_eq!(pairs(&epochs), [(1, 0), (4, 10)]);
        epochs.truncate_start(Offset(12));
        assert_eq!(pairs(&epochs), [(4, 12)]);
        epochs.truncate_start(Offset(3));
        assert_eq!(pairs(&epochs), [(4, 12)]);
    }

    #[test]
    fn non_increasing_entries_are_rejected() {
        let start = |epoch, start| EpochStart {
            epoch: LeaderEpoch(epoch),
            start: Offset(start),
        };
        assert!(LeaderEpochs::from_starts(vec![start(1, 0), start(2, 9)]).is_some());
        assert!(LeaderEpochs::from_starts(vec![start(2, 0), start(1, 9)]).is_none());
        assert!(LeaderEpochs::from_starts(vec![start(1, 9), start(2, 9)]).is_none());
    }
}
