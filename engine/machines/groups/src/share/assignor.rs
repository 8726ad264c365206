//! The assignor of share groups.
//!
//! A topic's partitions are sorted by leader and shard, and the list is divided into equal
//! intervals, one for each subscriber. A member gets every partition that its interval overlaps.
//! Each topic's load can therefore be shared evenly by any number of members, however busy the other
//! topics are, and most members fetch a topic from one shard.

use std::ops::Range;

use millrace_model::{BrokerId, LogId, ShardId};

/// Returns the broker and shard that lead a partition, if it has a leader.
pub type Placement = dyn Fn(LogId) -> Option<(BrokerId, ShardId)>;

/// Returns the sorted partitions of each member. `topics` yields the subscribers of each topic, as
/// indexes below `members`, with its partitions.
pub(super) fn assign(
    members: usize,
    topics: impl Iterator<Item = (Vec<usize>, Vec<LogId>)>,
    placement: &Placement,
) -> Vec<Vec<LogId>> {
    let mut assignments = vec![Vec::new(); members];
    for (subscribers, mut partitions) in topics {
        partitions.sort_by_cached_key(|log| placement(*log));
        for (rank, member) in subscribers.iter().enumerate() {
            let interval = interval(rank, subscribers.len(), partitions.len());
            assignments[*member].extend_from_slice(&partitions[interval]);
        }
    }
    for assignment in &mut assignments {
        assignment.sort_unstable();
    }
    assignments
}

const fn interval(rank: usize, members: usize, partitions: usize) -> Range<usize> {
    rank * partitions / members..((rank + 1) * partitions).div_ceil(members)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use millrace_model::{PartitionId, TopicId};

    use super::*;

    fn topic(id: u8, partitions: u32) -> Vec<LogId> {
        let log = |partition| LogId {
            topic: TopicId([id; 16]),
            partition: PartitionId(partition),
        };
        (0..partitions).map(log).collect()
    }

    #[test]
    fn all_partitions_are_covered_evenly_and_few_members_span_brokers() {
        let placement = |log: LogId| Some((BrokerId(log.partition.0 % 3), ShardId(0)));
        for (members, partitions) in (1..40).flat_map(|m| (1..40).map(move |p| (m, p))) {
            let topics = [((0..members).collect(), topic(1, partitions))];
            let assignments = assign(members, topics.into_iter(), &placement);
            let covered: BTreeSet<_> = assignments.iter().flatten().collect();
            assert_eq!(covered.len(), partitions as usize);
            let even_share = covered.len().div_ceil(members);
            assert!(
                assignments
                    .iter()
                    .all(|it| (even_share..=even_share + 1).contains(&it.len()))
            );
            let spans = |it: &&Vec<LogId>| it.iter().any(|log| placement(*log) != placement(it[0]));
            assert!(assignments.iter().filter(spans).count() <= 2);
        }
    }

    #[test]
    fn a_member_gets_only_its_own_topics() {
        let (a, b) = (topic(1, 2), topic(2, 1));
        let topics = [(vec![0, 1], a.clone()), (vec![1], b.clone())];
        assert_eq!(
            assign(3, topics.into_iter(), &|_| None),
            [vec![a[0]], vec![a[1], b[0]], vec![]]
        );
    }
}
