//! The bottlenecks that can be diagnosed.

use serde::Serialize;

/// A kind of bottleneck. A cause is listed before those that it can lead to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// Partitions have lost their leader or a replica to a broker that is away.
    UnavailableBroker,
    /// The broker's control group is throttled.
    CpuQuota,
    /// The process was stopped, or a task blocked its shard.
    Pauses,
    /// Shards are runnable but get no CPU.
    StolenCpu,
    /// The network loses packets.
    PacketLoss,
    /// Partitions reject writes for lack of space.
    FullDisk,
    /// One of several data directories is offline, full, hung or slow.
    FaultyDirectory,
    /// An object store fails or throttles requests.
    FailingStore,
    /// Uploads fail or are overdue.
    StalledUploads,
    /// Many small writes queue at the disk.
    ExhaustedIops,
    /// Writes are slow although they are few or large.
    SlowDevice,
    /// One follower delays acknowledgements or is out of sync.
    SlowFollower,
    /// Writes wait for replicas, and no single follower is the cause.
    SlowReplication,
    /// Clients are far away, or send or read slowly.
    SlowClientLink,
    /// A quota delays clients.
    Quota,
    /// Requests fail or are sent again.
    RejectedRequests,
    /// Clients keep opening connections.
    ConnectionChurn,
    /// Clients send many requests that carry no records.
    RequestStorm,
    /// Reassignment or compaction runs while writes are slow.
    BackgroundWork,
    /// Shards spend their time on the overhead of batches.
    TinyBatches,
    /// One partition saturates its shard, or receives most of its topic.
    HotPartition,
    /// One shard is saturated while most are not.
    HotShard,
    /// Shards are saturated, and the others have little capacity left.
    SaturatedCpu,
    /// Producers or the host wait for memory.
    MemoryPressure,
    /// The disk reads far more than consumers receive.
    ReadAmplification,
    /// Consumers read from the disk.
    ColdReaders,
    /// Consumers read from an object store.
    RemoteReaders,
    /// A transaction blocks `read_committed` consumers.
    OpenTransaction,
    /// Groups keep rebalancing, or locks of share groups expire.
    UnstableGroups,
    /// Consumers read more slowly than producers write.
    GrowingLag,
    /// Batches wait inside the broker before they are appended.
    SlowProcessing,
    /// Producers wait for each response before they send again.
    OneInFlight,
    /// Produce requests are slow, and no other cause applies.
    UnexplainedLatency,
}

impl Cause {
    /// Returns the heading of a finding.
    #[must_use]
    pub const fn title(self) -> &'static str {
        match self {
            Self::UnavailableBroker => "Unavailable broker",
            Self::CpuQuota => "CPU quota",
            Self::Pauses => "Pauses",
            Self::StolenCpu => "Stolen CPU",
            Self::PacketLoss => "Packet loss",
            Self::FullDisk => "Full disk",
            Self::FaultyDirectory => "Faulty directory",
            Self::FailingStore => "Failing store",
            Self::StalledUploads => "Stalled uploads",
            Self::ExhaustedIops => "Exhausted IOPS",
            Self::SlowDevice => "Slow device",
            Self::SlowFollower => "Slow follower",
            Self::SlowReplication => "Slow replication",
            Self::SlowClientLink => "Slow client or link",
            Self::Quota => "Quota",
            Self::RejectedRequests => "Rejected requests",
            Self::ConnectionChurn => "Connection churn",
            Self::RequestStorm => "Request storm",
            Self::BackgroundWork => "Background work",
            Self::TinyBatches => "Tiny batches",
            Self::HotPartition => "Hot partition",
            Self::HotShard => "Hot shard",
            Self::SaturatedCpu => "Saturated CPU",
            Self::MemoryPressure => "Memory pressure",
            Self::ReadAmplification => "Read amplification",
            Self::ColdReaders => "Cold readers",
            Self::RemoteReaders => "Remote readers",
            Self::OpenTransaction => "Open transaction",
            Self::UnstableGroups => "Unstable groups",
            Self::GrowingLag => "Growing lag",
            Self::SlowProcessing => "Slow batch processing",
            Self::OneInFlight => "One request in flight",
            Self::UnexplainedLatency => "Unexplained latency",
        }
    }
}
