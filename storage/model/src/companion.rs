//! Companion logs: hidden logs that share a partition's replicas, leader, epochs, ISR and shard.
//!
//! A companion's [`LogId`] is that of its partition, with a tag in the four highest bits of the
//! partition number. Every tag sets the sign bit, so no valid Kafka partition index has one.

use crate::{LogId, PartitionId};

const TAG_SHIFT: u32 = 28;
const NUMBER_MASK: u32 = (1 << TAG_SHIFT) - 1;

/// The kind of a companion log. The discriminant is its tag, which is part of the storage format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Companion {
    /// The state of all share groups for the partition.
    ShareState = 8,
    /// The batches and transaction markers that were sent to a topic with delayed delivery.
    Waiting = 9,
    /// Delayed records sorted by due time, and the progress of their delivery.
    Schedule = 10,
}

impl Companion {
    /// All kinds.
    pub const ALL: [Self; 3] = [Self::ShareState, Self::Waiting, Self::Schedule];

    /// Returns the suffix of the log's name and directory.
    #[must_use]
    pub const fn suffix(self) -> &'static str {
        match self {
            Self::ShareState => ".share-state",
            Self::Waiting => ".waiting",
            Self::Schedule => ".schedule",
        }
    }
}

/// A set of companion kinds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Companions(u8);

impl Companions {
    /// Decodes the result of [`Self::bits`]. Returns `None` if it has an unknown kind.
    #[must_use]
    pub fn from_bits(bits: u8) -> Option<Self> {
        (bits >> Companion::ALL.len() == 0).then_some(Self(bits))
    }

    /// Returns the stored form: one bit for each kind, in the order of their tags.
    #[must_use]
    pub const fn bits(self) -> u8 {
        self.0
    }

    /// Returns this set with `kind` added.
    #[must_use]
    pub const fn with(self, kind: Companion) -> Self {
        Self(self.0 | (1 << (kind as u8 - Companion::ShareState as u8)))
    }

    /// Returns whether the set has `kind`.
    #[must_use]
    pub fn contains(self, kind: Companion) -> bool {
        self.with(kind) == self
    }

    /// Returns whether the set is empty.
    #[must_use]
    pub const fn is_empty(self) -> bool {
        self.0 == 0
    }

    /// Returns the kinds in the set.
    pub fn kinds(self) -> impl Iterator<Item = Companion> {
        Companion::ALL
            .into_iter()
            .filter(move |kind| self.contains(*kind))
    }

    /// Returns the partition that `log` belongs to, followed by its companions of these kinds.
    pub fn logs(self, log: LogId) -> impl Iterator<Item = LogId> {
        std::iter::once(log.parent()).chain(self.kinds().map(move |kind| log.companion(kind)))
    }
}

impl LogId {
    /// Returns a companion of the partition that this log belongs to. A number that is too large
    /// for a partition gives an ID that no log has.
    #[must_use]
    pub fn companion(self, kind: Companion) -> Self {
        let number = self.parent().partition.0.min(NUMBER_MASK);
        let partition = PartitionId(((kind as u32) << TAG_SHIFT) | number);
        Self { partition, ..self }
    }

    /// Returns the partition that this log belongs to, which is itself unless it is a companion.
    #[inline]
    #[must_use]
    pub fn parent(self) -> Self {
        let partition = match self.companion_kind() {
            Some(_) => PartitionId(self.partition.0 & NUMBER_MASK),
            None => self.partition,
        };
        Self { partition, ..self }
    }

    /// Returns the kind of this log, if it is a companion.
    #[inline]
    #[must_use]
    pub fn companion_kind(self) -> Option<Companion> {
        let index = (self.partition.0 >> TAG_SHIFT).checked_sub(Companion::ShareState as u32)?;
        Companion::ALL.get(index as usize).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ShardCount, TopicId};

    fn log(number: u32) -> LogId {
        LogId {
            topic: TopicId([0xab; 16]),
            partition: PartitionId(number),
        }
    }

    #[test]
    fn a_companion_has_a_fixed_number_and_the_shard_of_its_partition() {
        let numbers = [0x8000_0007, 0x9000_0007, 0xa000_0007];
        for (kind, number) in Companion::ALL.into_iter().zip(numbers) {
            let companion = log(7).companion(kind);
            assert_eq!(companion, log(number));
            assert_eq!(companion.companion_kind(), Some(kind));
            assert_eq!(companion.parent(), log(7));
            for shards in (1..=255).filter_map(ShardCount::new) {
                assert_eq!(companion.shard(shards), log(7).shard(shards));
            }
        }
    }

    #[test]
    fn an_invalid_number_is_not_an_alias_of_a_partition() {
        for number in [0x1000_0007, 0xb000_0007, u32::MAX] {
            assert_eq!(log(number).parent(), log(number));
            assert_eq!(
                log(number).companion(Companion::Waiting).parent(),
                log(NUMBER_MASK)
            );
        }
    }
}
