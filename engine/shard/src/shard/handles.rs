//! The jobs of a shard. Each is a *handle*: a type that borrows the shard, costs nothing to create,
//! and keeps its steps private.

use std::rc::Rc;

use super::Shard;
use super::clock_watch::ClockWatch;
use super::companions::CompanionLogs;
use super::cordon::DirectoryCordons;
use super::deleted_logs::DeletedLogs;
use super::journal::ShardJournals;
use super::lifecycle::Lifecycle;
use super::load::DiskUsage;
use super::relay::Relays;
use super::replicated::Assignments;
use super::snapshot::LogFaults;
use super::snapshot::Statistics;

impl Shard {
    /// Returns the start of the shard's tasks, and its shutdown.
    pub fn lifecycle(self: &Rc<Self>) -> Lifecycle<'_> {
        Lifecycle { shard: self }
    }

    /// Returns the steps that apply the metadata to the shard's replicas.
    pub fn assignments(self: &Rc<Self>) -> Assignments<'_> {
        Assignments { shard: self }
    }

    /// Returns the shard's companion logs.
    pub fn companions(self: &Rc<Self>) -> CompanionLogs<'_> {
        CompanionLogs { shard: self }
    }

    /// Returns the logs that were deleted or reassigned.
    pub fn deleted_logs(&self) -> DeletedLogs<'_> {
        DeletedLogs { shard: self }
    }

    /// Returns the shard's journals, one in each directory.
    pub(super) fn journals(self: &Rc<Self>) -> ShardJournals<'_> {
        ShardJournals { shard: self }
    }

    /// Returns the cordons of the data directories.
    pub fn cordons(&self) -> DirectoryCordons<'_> {
        DirectoryCordons { shard: self }
    }

    /// Returns the supervision of the broker's clock.
    pub(super) fn clock_watch(&self) -> ClockWatch<'_> {
        ClockWatch { shard: self }
    }

    /// Returns the routes to other brokers, direct or through a third one.
    pub fn relays(&self) -> Relays<'_> {
        Relays { shard: self }
    }

    /// Returns the faults that keep clients from the shard's partitions.
    pub fn faults(&self) -> LogFaults<'_> {
        LogFaults { shard: self }
    }

    /// Returns the collector of the shard's metrics and samples.
    pub fn statistics(&self) -> Statistics<'_> {
        Statistics { shard: self }
    }

    /// Returns the sizes of the shard's logs and directories.
    pub fn disk_usage(&self) -> DiskUsage<'_> {
        DiskUsage { shard: self }
    }
}
