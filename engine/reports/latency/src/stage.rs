//! The stages of a batch, each timed separately.

/// One step in the processing of a batch, as described in docs/architecture.md.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Stage {
    /// From when the kernel received the first bytes until the broker starts to process them.
    Socket,
    /// From a frame's header to its last byte, including the wait for memory. For a Kafka request,
    /// from its first byte to its last.
    Receive,
    /// From the last byte until the append starts, including any hop to another shard.
    Queue,
    /// Copying, checking and sealing in the append buffer.
    Append,
    /// From the append until the batch is durable on this broker, or accepted with `write.caching`.
    Device,
    /// From then until every in-sync replica has the batch. It is zero if the followers were faster
    /// than the leader's disk.
    Replicate,
    /// From then until the acknowledgement is handed to the connection.
    Ack,
    /// From when the batch is readable until it is handed to a waiting consumer's connection.
    Deliver,
    /// The whole write: the sum of [`Stage::PRODUCE`] for one acknowledgement. A Kafka request is
    /// counted once, with the batch that was stored last.
    Total,
    /// The load of one range of records from an object store, including the wait for the quota.
    Remote,
}

impl Stage {
    /// All stages, in processing order, followed by [`Stage::Total`] and [`Stage::Remote`].
    pub const ALL: &[Self] = &[
        Self::Socket,
        Self::Receive,
        Self::Queue,
        Self::Append,
        Self::Device,
        Self::Replicate,
        Self::Ack,
        Self::Deliver,
        Self::Total,
        Self::Remote,
    ];
    /// The number of stages.
    pub const COUNT: usize = Self::ALL.len();

    /// The stages that a producer waits for, in order: all before [`Stage::Deliver`].
    pub const PRODUCE: &[Self] = Self::ALL.split_at(Self::Deliver as usize).0;

    /// Returns the name used in metrics and documents.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Socket => "socket",
            Self::Receive => "receive",
            Self::Queue => "queue",
            Self::Append => "append",
            Self::Device => "device",
            Self::Replicate => "replicate",
            Self::Ack => "ack",
            Self::Deliver => "deliver",
            Self::Total => "total",
            Self::Remote => "remote",
        }
    }

    /// Returns the stage with this name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|stage| stage.name() == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stages_are_ordered_by_index_and_found_by_name() {
        for (at, &stage) in Stage::ALL.iter().enumerate() {
            assert_eq!(stage as usize, at);
            assert_eq!(Stage::from_name(stage.name()), Some(stage));
        }
        assert_eq!(Stage::from_name("sleep"), None);
        assert_eq!(Stage::PRODUCE.last(), Some(&Stage::Ack));
    }
}
