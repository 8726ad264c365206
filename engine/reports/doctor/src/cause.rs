//! The bottlenecks that can be diagnosed, and their remedies.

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
    /// One partition saturates its shard.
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

    /// Returns what to try. Settings and commands are enclosed in backticks.
    #[must_use]
    pub const fn advice(self) -> &'static [&'static str] {
        match self {
            Self::UnavailableBroker => &[
                "Start the broker, or check its log and its network.",
                "List the affected partitions with `millctl cluster health`.",
            ],
            Self::CpuQuota => &[
                "Raise or remove the container's CPU limit (`cpu.max`), or lower `cores` to fit it.",
            ],
            Self::Pauses => &[
                "If the process was stopped, look for a frozen container, a debugger, or a snapshot or migration of the machine.",
                "Otherwise check for swapping; the broker's log names a task that blocks for `shard.stall.ms`.",
            ],
            Self::StolenCpu => &[
                "Move other processes off the broker's cores, or raise its container's CPU limit.",
                "On a shared host, lower `cores` and set `shard.pinned=false`.",
                "If the hypervisor takes the time, use an instance type with dedicated cores.",
            ],
            Self::PacketLoss => &[
                "Look for errors and drops with `ip -s link`, and check the link's bandwidth limit.",
                "If receive buffers overflow, raise `net.core.rmem_max`; see `millrace tune --check`.",
            ],
            Self::FullDisk => &[
                "Enlarge the volume, lower `retention.bytes` or delete topics; see `millctl storage status`.",
            ],
            Self::FaultyDirectory => &[
                "If it is offline, repair or mount the disk and restart the broker.",
                "Otherwise add it to `cordoned.log.dirs`, and move replicas away with `millctl storage move`.",
            ],
            Self::FailingStore => &[
                "Check the store's availability, the credentials and their permissions.",
                "If it throttles requests, raise `remote.storage.upload.interval.ms`.",
            ],
            Self::StalledUploads => &[
                "List the partitions, their causes and the free disk space with `millctl storage status`.",
                "Find open transactions with `millctl transactions hanging`, and check `remote.log.manager.copy.max.bytes.per.second`.",
            ],
            Self::ExhaustedIops => &[
                "Provision more IOPS for the volume, or add brokers.",
                "Raise the producers' `linger.ms` and `batch.size`, or write to fewer partitions.",
                "If `journal` is `off`, set it to `auto`.",
            ],
            Self::SlowDevice => &[
                "Compare the write rate with the volume's limits, and look for other load with `iostat -x 1`.",
                "Measure the disk with `millrace-bench limits --dir DIRECTORY`, and replace it if it is faulty.",
                "If the limit is bandwidth, set the producers' `compression.type` or add brokers.",
            ],
            Self::SlowFollower => &[
                "Fix any other finding for this broker first; otherwise check its network link.",
                "List the affected partitions with `millctl cluster health`.",
            ],
            Self::SlowReplication => &[
                "Check the round trip and the bandwidth between the brokers, and set the producers' `compression.type`.",
            ],
            Self::SlowClientLink => &[
                "Find the client with `millctl connections` and `millctl slow`, and check its CPU and its network with `ss -ti`.",
                "On a long or narrow link, use compression and more requests in flight.",
            ],
            Self::Quota => &[
                "List the quotas with `kafka-configs.sh --describe --entity-type users` or `--entity-type clients`.",
                "If the limit is not intended, raise it with `--alter --add-config`.",
            ],
            Self::RejectedRequests => &[
                "Look for the error in the clients' logs, because they may retry it until `delivery.timeout.ms`.",
                "Check `millctl cluster health`, `min.insync.replicas`, `max.message.bytes`, credentials and connection limits.",
            ],
            Self::ConnectionChurn => &[
                "Find the clients with `millctl connections`, and make them reuse their producers and consumers.",
            ],
            Self::RequestStorm => &[
                "Find the clients with `millctl connections`.",
                "Raise `fetch.max.wait.ms` or `metadata.max.age.ms`, or commit less often.",
            ],
            Self::BackgroundWork => &[
                "Limit reassignments with `replica.catch.up.bytes.per.second`, or raise the topics' `min.cleanable.dirty.ratio`.",
            ],
            Self::TinyBatches => &[
                "Raise the producers' `linger.ms` and `batch.size`.",
                "With keyed records, fewer partitions or fewer producer instances give larger batches.",
            ],
            Self::HotPartition => &[
                "A partition uses one core, so choose a key with more distinct values or add partitions.",
            ],
            Self::HotShard => &[
                "Restore the balance of leaders with `millctl cluster elect-preferred`.",
                "Find the shard's partitions with `millctl offsets TOPIC`, and move some with `millctl cluster reassign`.",
            ],
            Self::SaturatedCpu => &[
                "Raise `cores` or add brokers.",
                "Use larger batches, and leave the topics' `compression.type` at `producer`.",
            ],
            Self::MemoryPressure => &[
                "Fix any slow disk first, because batches hold memory until they are written.",
                "If producers wait, raise `shard.memory.bytes` or the container's memory limit.",
                "If the host stalls, add memory or move other processes away.",
            ],
            Self::ReadAmplification => &[
                "Raise `shard.cache.bytes` or `reader.memory.bytes`, so that data that was read ahead stays until it is used.",
                "Raise the consumers' `max.partition.fetch.bytes`, and avoid frequent seeks.",
            ],
            Self::ColdReaders => &[
                "Find the consumers with lag: `millctl group describe GROUP`.",
                "Give the caches more memory (`reader.memory.bytes`), or limit replays with a `consumer_byte_rate` quota.",
            ],
            Self::RemoteReaders => &[
                "Find the consumers with lag: `millctl group describe GROUP`.",
                "If this lag is usual, raise the topic's `local.retention.ms` or `local.retention.bytes`.",
            ],
            Self::OpenTransaction => &[
                "Commit more often, or lower the producer's `transaction.timeout.ms`; see `millctl transactions hanging`.",
            ],
            Self::UnstableGroups => &[
                "Look for consumers that restart, or exceed `max.poll.interval.ms` or their record locks.",
            ],
            Self::GrowingLag => &[
                "Find the partitions with `millctl group describe GROUP`, and add consumers or speed up their processing.",
            ],
            Self::SlowProcessing => &[
                "Leave the topics' `compression.type` at `producer`, and send smaller batches or longer transactions.",
            ],
            Self::OneInFlight => &[
                "Send asynchronously, and set `max.in.flight.requests.per.connection=5`; idempotence preserves the order.",
                "With `millrace-bench`, raise `--in-flight`.",
            ],
            Self::UnexplainedLatency => {
                &["Find the slow stage with `millctl hist` and `millctl slow`."]
            }
        }
    }
}
