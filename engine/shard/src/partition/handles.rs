//! The jobs of a partition. Each is a *handle*: a type that borrows the partition, costs nothing to create,
//! and keeps its steps private.

use super::Partition;
use super::companions::SharedIsr;
use super::damage::Repair;
use super::delays::Delays;
use super::journaling::JournalMember;
use super::leader_check::LeaderCheck;
use super::records::Validator;
use super::role::Candidate;
use super::role::Remover;
use super::role::Sessions;
use super::role::Truncator;
use super::sequences::SequenceGuard;
use super::writer::Writer;

impl Partition {
    /// Returns the writer, which makes appended frames durable.
    pub fn writer(&self) -> Writer<'_> {
        Writer { partition: self }
    }

    /// Returns the log's membership in its shard's journal.
    pub(crate) fn journal(&self) -> JournalMember<'_> {
        JournalMember { partition: self }
    }

    /// Returns the validation of produced records.
    pub fn validator(&self) -> Validator<'_> {
        Validator { partition: self }
    }

    /// Returns the check that keeps an idempotent producer's batches in order after a rejection.
    pub(super) fn sequences(&self) -> SequenceGuard<'_> {
        SequenceGuard { partition: self }
    }

    /// Returns the replication sessions, as leader and as follower.
    pub(crate) fn sessions(&self) -> Sessions<'_> {
        Sessions { partition: self }
    }

    /// Returns the in-sync set that the log shares with its companions.
    pub(crate) fn shared_isr(&self) -> SharedIsr<'_> {
        SharedIsr { partition: self }
    }

    /// Returns the steps that bring a log up to date before its replica leads.
    pub fn candidate(&self) -> Candidate<'_> {
        Candidate { partition: self }
    }

    /// Returns the tasks that truncate the log or advance its start.
    pub fn truncator(&self) -> Truncator<'_> {
        Truncator { partition: self }
    }

    /// Returns the removal of records that may have no other copy.
    pub(super) fn remover(&self) -> Remover<'_> {
        Remover { partition: self }
    }

    /// Returns the repair of a log that is damaged or differs from its leader's.
    pub fn repair(&self) -> Repair<'_> {
        Repair { partition: self }
    }

    /// Returns the queries about the leader's copy of this replica's records.
    pub(super) fn leader_check(&self) -> LeaderCheck<'_> {
        LeaderCheck { partition: self }
    }

    /// Returns the log's part in delayed delivery.
    pub fn delays(&self) -> Delays<'_> {
        Delays { partition: self }
    }
}
