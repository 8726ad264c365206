//! Skips the leader epochs and producer IDs that forgotten commands may have assigned.
//!
//! After the metadata has returned to an older state, logs and clients can have numbers that the
//! metadata would assign again. Two replicas would then take different records for the same ones.
//! All partitions skip together, because a transaction marker in one log carries the leader epoch of
//! another.

use std::ops::Range;

use millrace_model::{ErrorCode, LeaderEpoch, LogId};

use super::{Applied, Changed, Cluster, Command, EPOCH_SKIPS, Partition, reject};
use crate::metadata::Rejection;

/// The number of epochs that a skip adds to those that are known to be used. It is random, because
/// the forgotten commands may include a skip from the same state.
const MARGIN: Range<u32> = 1 << 12..1 << 14;

/// Skips leave the upper half of Kafka's leader epochs to elections.
const MAX_SKIPPED_EPOCH: u32 = 1 << 30;

/// The producer IDs that are skipped with each epoch: at least 2^32 in total.
const PRODUCER_IDS_PER_EPOCH: i64 = 1 << 20;

/// The parameters of [`Command::SkipEpochs`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize)]
pub struct EpochSkip {
    /// The number of leader epochs.
    pub count: u32,
    /// A partition and the leader epoch that it must have, so that concurrent requests skip once.
    pub expected: Option<(LogId, LeaderEpoch)>,
}

impl EpochSkip {
    /// Returns a skip over an unknown number of epochs. `random` selects its length.
    #[must_use]
    pub const fn unknown(random: u64) -> Self {
        Self {
            count: MARGIN.start + random as u32 % (MARGIN.end - MARGIN.start),
            expected: None,
        }
    }

    /// Returns whether two epochs of a partition are so far apart that a skip may lie between them.
    /// The `earlier` one may itself be among the skipped ones.
    #[must_use]
    pub const fn may_separate(earlier: LeaderEpoch, later: LeaderEpoch) -> bool {
        later.0.saturating_sub(earlier.0) >= MARGIN.start / 2
    }

    /// Returns a skip for a partition in epoch `assigned` that has records of epoch `stored`.
    #[must_use]
    pub const fn beyond(
        log: LogId,
        assigned: LeaderEpoch,
        stored: LeaderEpoch,
        random: u64,
    ) -> Self {
        let known = stored.0.saturating_sub(assigned.0);
        Self {
            count: Self::unknown(random).count.saturating_add(known),
            expected: Some((log, assigned)),
        }
    }
}

impl From<EpochSkip> for Command {
    fn from(skip: EpochSkip) -> Self {
        Self::SkipEpochs(Box::new(skip))
    }
}

impl Cluster {
    pub(super) fn skip_epochs(&mut self, skip: &EpochSkip) -> Result<Applied, Rejection> {
        if self.feature_level < EPOCH_SKIPS {
            let message = format!("skipping leader epochs requires millrace.version={EPOCH_SKIPS}");
            return reject(ErrorCode::UnsupportedVersion, message);
        }
        if let Some((log, epoch)) = skip.expected
            && self.partition(log).map(|it| it.leader_epoch) != Some(epoch)
        {
            let message = format!("{log} is no longer in leader epoch {epoch}");
            return reject(ErrorCode::FencedLeaderEpoch, message);
        }
        self.advance_epochs(skip.count).map(Applied::done)
    }

    /// Adds `count` to the epochs of all partitions, and skips producer IDs in proportion.
    pub(super) fn advance_epochs(&mut self, count: u32) -> Result<Vec<Changed>, Rejection> {
        let logs = self.topics().flat_map(|topic| topic.logs());
        let partitions: Vec<(LogId, Partition)> = logs.map(|(log, it)| (log, it.clone())).collect();
        let epochs = partitions.iter().map(|(_, it)| it.leader_epoch.0);
        if epochs.max().unwrap_or(0).saturating_add(count) > MAX_SKIPPED_EPOCH {
            let message = format!("skipping {count} leader epochs would leave too few");
            return reject(ErrorCode::InvalidRequest, message);
        }
        let producer_ids = i64::from(count) * PRODUCER_IDS_PER_EPOCH;
        self.next_producer_id = self.next_producer_id.saturating_add(producer_ids);
        let mut changes = Vec::with_capacity(partitions.len());
        for (log, mut partition) in partitions {
            partition.leader_epoch.0 += count;
            partition.partition_epoch.0 = partition.partition_epoch.0.saturating_add(count);
            changes.push(Changed::partition(log, &partition));
            self.replace_partition(log, partition);
        }
        Ok(changes)
    }
}

#[cfg(test)]
mod tests {
    use millrace_model::{BrokerEpoch, BrokerId, ClusterId, IncarnationId, PartitionId, TopicId};

    use super::super::{FEATURE_LEVELS, NewTopic, Registration};
    use super::*;

    fn log(partition: u32) -> LogId {
        LogId {
            topic: TopicId([7; 16]),
            partition: PartitionId(partition),
        }
    }

    fn apply(cluster: &mut Cluster, command: impl Into<Command>) -> Result<(), ErrorCode> {
        let command = Command::from_bytes(&command.into().to_bytes()).unwrap();
        let result = cluster.apply(cluster.applied().next(), &command);
        result.map(drop).map_err(|it| it.code)
    }

    fn two_partitions(level: u16) -> Cluster {
        let (mut state, cluster, broker) = (Cluster::default(), ClusterId([1; 16]), BrokerId(1));
        let epoch = BrokerEpoch(2);
        for command in [
            Command::CreateCluster { cluster, level },
            Command::Register(Registration {
                cluster,
                id: broker,
                incarnation: IncarnationId([1; 16]),
                clean_from: None,
                rack: None,
                endpoints: Vec::new(),
                shards: 1,
                features: FEATURE_LEVELS,
            }),
            Command::Unfence { broker, epoch },
            Command::CreateTopic(NewTopic {
                name: "t".to_owned(),
                id: log(0).topic,
                overrides: Vec::new(),
                assignments: vec![vec![broker]; 2],
            }),
        ] {
            apply(&mut state, command).unwrap();
        }
        state
    }

    #[test]
    fn concurrent_requests_skip_once_in_all_partitions() {
        let mut cluster = two_partitions(EPOCH_SKIPS);
        let assigned = cluster.partition(log(0)).unwrap().leader_epoch;
        let skip = |number| EpochSkip::beyond(log(number), assigned, LeaderEpoch(100_000), 5);
        assert_eq!(apply(&mut cluster, skip(0)), Ok(()));
        assert_eq!(
            apply(&mut cluster, skip(1)),
            Err(ErrorCode::FencedLeaderEpoch)
        );
        for partition in [0, 1].map(|it| cluster.partition(log(it)).unwrap()) {
            assert_eq!(partition.leader_epoch.0, 100_005 + MARGIN.start);
            assert_eq!(partition.leader, Some(BrokerId(1)));
        }
        assert!(cluster.next_producer_id().0 >= 1 << 32);
        assert!(Cluster::from_snapshot(&cluster.to_snapshot()).unwrap() == cluster);
    }

    #[test]
    fn a_skip_needs_its_feature_level_and_enough_epochs() {
        let outcome = apply(&mut two_partitions(EPOCH_SKIPS - 1), EpochSkip::unknown(0));
        assert_eq!(outcome, Err(ErrorCode::UnsupportedVersion));
        let mut cluster = two_partitions(EPOCH_SKIPS);
        let (before, count, expected) = (cluster.fingerprint(), u32::MAX, None);
        let outcome = apply(&mut cluster, EpochSkip { count, expected });
        assert_eq!(outcome, Err(ErrorCode::InvalidRequest));
        assert_eq!(cluster.fingerprint(), before);
    }
}
