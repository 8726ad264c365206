//! The bottlenecks that can be diagnosed, and their remedies.

use serde::Serialize;

/// A kind of bottleneck. A cause is listed before those that it can lead to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// Shards are runnable but get no CPU.
    StolenCpu,
    /// The network loses packets.
    PacketLoss,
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
    /// A quota delays clients.
    Quota,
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
    /// Consumers read from the disk.
    ColdReaders,
    /// Consumers read from an object store.
    RemoteReaders,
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
            Self::StolenCpu => "Stolen CPU",
            Self::PacketLoss => "Packet loss",
            Self::FaultyDirectory => "Faulty directory",
            Self::FailingStore => "Failing store",
            Self::StalledUploads => "Stalled uploads",
            Self::ExhaustedIops => "Exhausted IOPS",
            Self::SlowDevice => "Slow device",
            Self::SlowFollower => "Slow follower",
            Self::Quota => "Quota",
            Self::TinyBatches => "Tiny batches",
            Self::HotPartition => "Hot partition",
            Self::HotShard => "Hot shard",
            Self::SaturatedCpu => "Saturated CPU",
            Self::MemoryPressure => "Memory pressure",
            Self::ColdReaders => "Cold readers",
            Self::RemoteReaders => "Remote readers",
            Self::OneInFlight => "One request in flight",
            Self::UnexplainedLatency => "Unexplained latency",
        }
    }

    /// Returns what to try. Settings and commands are enclosed in backticks.
    #[must_use]
    pub const fn advice(self) -> &'static [&'static str] {
        match self {
            Self::StolenCpu => &[
                "Move other processes off the broker's cores, or raise its container's CPU limit.",
                "On a shared host, lower `cores` and set `shard.pinned=false`.",
                "If the hypervisor takes the time, use an instance type with dedicated cores.",
            ],
            Self::PacketLoss => &[
                "Look for errors and drops with `ip -s link`, and check the link's bandwidth limit.",
                "If receive buffers overflow, raise `net.core.rmem_max`; see `millrace tune --check`.",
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
            Self::Quota => &[
                "List the quotas with `kafka-configs.sh --describe --entity-type users` or `--entity-type clients`.",
                "If the limit is not intended, raise it with `--alter --add-config`.",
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
            Self::ColdReaders => &[
                "Find the consumers with lag: `millctl group describe GROUP`.",
                "Give the caches more memory (`reader.memory.bytes`), or limit replays with a `consumer_byte_rate` quota.",
            ],
            Self::RemoteReaders => &[
                "Find the consumers with lag: `millctl group describe GROUP`.",
                "If this lag is usual, raise the topic's `local.retention.ms` or `local.retention.bytes`.",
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
