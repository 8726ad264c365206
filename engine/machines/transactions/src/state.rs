//! Transaction states and outcomes.

/// The state of an id's transaction. The numbers and names are Kafka's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(i8)]
pub enum TransactionState {
    /// A producer owns the id, but no transaction has begun.
    Empty = 0,
    /// The transaction has partitions, and records may be written to them.
    Ongoing = 1,
    /// The transaction will commit. Its remaining partitions need their marker.
    PrepareCommit = 2,
    /// The transaction will abort. Its remaining partitions need their marker.
    PrepareAbort = 3,
    /// The transaction has committed, and the next may begin.
    CompleteCommit = 4,
    /// The transaction has aborted, and the next may begin.
    CompleteAbort = 5,
}

impl TransactionState {
    /// All states, in numeric order.
    pub const ALL: [Self; 6] = [
        Self::Empty,
        Self::Ongoing,
        Self::PrepareCommit,
        Self::PrepareAbort,
        Self::CompleteCommit,
        Self::CompleteAbort,
    ];

    /// Returns the state with this number. Kafka's 6 (Dead) and 7 (PrepareEpochFence) are never
    /// stored.
    #[must_use]
    pub fn from_number(number: i8) -> Option<Self> {
        Self::ALL.into_iter().find(|state| *state as i8 == number)
    }

    /// Returns the state's name in Kafka.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Empty => "Empty",
            Self::Ongoing => "Ongoing",
            Self::PrepareCommit => "PrepareCommit",
            Self::PrepareAbort => "PrepareAbort",
            Self::CompleteCommit => "CompleteCommit",
            Self::CompleteAbort => "CompleteAbort",
        }
    }

    /// Returns whether the outcome is decided and markers are pending.
    #[must_use]
    pub const fn is_ending(self) -> bool {
        matches!(self, Self::PrepareCommit | Self::PrepareAbort)
    }

    /// Returns whether the transaction may still block `read_committed` consumers.
    #[must_use]
    pub const fn is_open(self) -> bool {
        matches!(self, Self::Ongoing) || self.is_ending()
    }
}

/// The outcome of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outcome {
    /// All its records become visible to `read_committed` consumers.
    Commit,
    /// None of its records become visible to `read_committed` consumers.
    Abort,
}
