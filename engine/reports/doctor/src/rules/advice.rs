//! What to try for each cause. Advice is omitted if it is already followed, or if it concerns a
//! condition that none of the affected brokers has.

use millrace_latency::sample::Setup;

use super::{clients, consumers, cpu, sources, storage};
use crate::Cause;
use crate::interval::Interval;

/// A sentence, and whether it applies to a broker.
type Advice = (&'static str, fn(&Interval) -> bool);

pub(super) fn for_brokers(cause: Cause, affected: &[&Interval]) -> Vec<&'static str> {
    // An unavailable broker has no interval.
    let applies = |it: &&Advice| affected.is_empty() || affected.iter().any(|broker| it.1(broker));
    candidates(cause)
        .iter()
        .filter(applies)
        .map(|it| it.0)
        .collect()
}

fn always(_: &Interval) -> bool {
    true
}

fn has_several_shards(broker: &Interval) -> bool {
    broker.shards.len() > 1
}

/// The setup of an earlier release is unknown, so its advice is kept.
fn may_have(broker: &Interval, condition: fn(Setup) -> bool) -> bool {
    broker.setup.is_none_or(condition)
}

fn may_recompress(broker: &Interval) -> bool {
    may_have(broker, |_| false) || sources::recompression(broker).is_some()
}

/// Returns false if most produced bytes are known to be compressed.
fn may_lack_compression(broker: &Interval) -> bool {
    let compressed = broker.clients.iter().filter(|it| it.is_compressed);
    let compressed: f64 = compressed.map(|it| it.bytes_in_per_second).sum();
    compressed <= broker.rate(broker.total.bytes_in) / 2.0
}

fn has_storm(broker: &Interval, apis: &[&str]) -> bool {
    clients::storms(broker).any(|(api, _)| apis.contains(&api))
}

const LIST_PARTITIONS: Advice = (
    "List the affected partitions with `millctl cluster health`.",
    always,
);
const COMPRESS: Advice = (
    "If bandwidth is the limit, set the producers' `compression.type`.",
    may_lack_compression,
);
const KEEP_CODEC: Advice = (
    "Set the topics' `compression.type` to `producer`, and compress in the producers.",
    may_recompress,
);
const SHOW_LAG: Advice = (
    "Show the consumers' lag with `millctl group describe GROUP`.",
    always,
);

#[rustfmt::skip]
fn candidates(cause: Cause) -> &'static [Advice] {
    match cause {
        Cause::UnavailableBroker => &[
            ("Start the broker, or check its log and its network.", always),
            LIST_PARTITIONS,
        ],
        Cause::CpuQuota => &[
            ("Raise or remove the container's CPU limit (`cpu.max`).", always),
            ("Alternatively, lower `cores` to fit the limit.", has_several_shards),
        ],
        Cause::Pauses => &[
            ("Look for a frozen container, a debugger, or a snapshot or migration of the machine.", |it| cpu::was_paused(it, "stopped") || cpu::was_paused(it, "unknown")),
            ("Check for swapping; the broker's log names a task that blocks for `shard.stall.ms`.", |it| cpu::was_paused(it, "task") || cpu::was_paused(it, "unknown")),
        ],
        Cause::StolenCpu => &[
            ("Move other processes off the broker's cores.", |it| cpu::contention(it).is_some()),
            ("On a shared host, lower `cores`.", |it| cpu::contention(it).is_some() && has_several_shards(it)),
            ("On a shared host, set `shard.pinned=false`.", |it| cpu::contention(it).is_some() && may_have(it, |it| it.is_pinned)),
            ("Use an instance type with dedicated cores.", |it| cpu::steal(it).is_some()),
        ],
        Cause::PacketLoss => &[
            ("Look for errors and drops with `ip -s link`, and check the link's bandwidth limit.", always),
            ("Raise `net.core.rmem_max`; see `millrace tune --check`.", |it| it.host.udp_dropped > 0),
        ],
        Cause::FullDisk => &[
            ("Enlarge the volume, lower `retention.bytes` or delete topics; see `millctl storage status`.", always),
        ],
        Cause::FaultyDirectory => &[
            ("Repair or mount an offline disk, and restart the broker.", |it| it.storage.directories.iter().any(|it| it.state == "offline")),
            ("Add a full, hung or slow directory to `cordoned.log.dirs`.", |it| it.storage.directories.iter().any(|it| !it.cordoned && !["online", "offline"].contains(&it.state.as_str()))),
            ("Move its replicas away with `millctl storage move`.", |it| it.storage.directories.iter().any(|it| !["online", "offline"].contains(&it.state.as_str()))),
        ],
        Cause::FailingStore => &[
            ("Check the store's availability, the credentials and their permissions.", always),
            ("Raise `remote.storage.upload.interval.ms`, so that the store gets fewer requests.", |it| it.remote.throttled > 0),
        ],
        Cause::StalledUploads => &[
            ("List the partitions, their causes and the free disk space with `millctl storage status`.", always),
            ("Find open transactions with `millctl transactions hanging`, and check `remote.log.manager.copy.max.bytes.per.second`.", always),
        ],
        Cause::ExhaustedIops => &[
            ("Provision more IOPS for the volume, or add brokers.", always),
            ("Raise the producers' `linger.ms` and `batch.size`, or write to fewer partitions.", always),
            ("Set `journal` to `auto`.", |it| may_have(it, |it| it.is_journal_off) && !storage::is_journaling(it)),
        ],
        Cause::SlowDevice => &[
            ("Compare the write rate with the volume's limits, and look for other load with `iostat -x 1`.", always),
            ("Measure the disk with `millrace-bench limits --dir DIRECTORY`; replace it if it is faulty, or else add brokers.", always),
            COMPRESS,
        ],
        Cause::SlowFollower => &[
            ("Fix any other finding for this broker first; otherwise check its network link.", always),
            LIST_PARTITIONS,
        ],
        Cause::SlowReplication => &[
            ("Check the round trip and the bandwidth between the brokers.", always),
            COMPRESS,
        ],
        Cause::SlowClientLink => &[
            ("Check the client's CPU, and its network with `ss -ti`.", always),
            ("On a long link, allow more requests in flight.", always),
            COMPRESS,
        ],
        Cause::Quota => &[
            ("Show the quotas with `millctl quota list`. If the limit is not intended, raise it with `millctl quota set`.", always),
        ],
        Cause::RejectedRequests => &[
            ("Look for the error in the clients' logs, because they may retry it until `delivery.timeout.ms`.", always),
            ("Check `millctl cluster health`, `min.insync.replicas`, `max.message.bytes`, credentials and connection limits.", always),
        ],
        Cause::ConnectionChurn => &[
            ("Make the clients reuse their producers and consumers.", always),
        ],
        Cause::RequestStorm => &[
            ("Raise the consumers' `fetch.max.wait.ms`, and keep `fetch.min.bytes` above zero.", |it| has_storm(it, &["Fetch", "ShareFetch"])),
            ("Raise the clients' `metadata.max.age.ms`, and do not list topics in a loop.", |it| has_storm(it, &["Metadata"])),
            ("Commit less often.", |it| has_storm(it, &["OffsetCommit"])),
            ("Show the clients' software with `millctl connections --broker-id ID`.", always),
        ],
        Cause::BackgroundWork => &[
            ("Lower `replica.catch.up.bytes.per.second`.", |it| it.incoming_replicas > 0),
            ("Raise the topics' `min.cleanable.dirty.ratio`.", |it| it.total.compacted_bytes > 0),
        ],
        Cause::TinyBatches => &[
            ("Raise the producers' `linger.ms` and `batch.size`.", always),
            ("With keyed records, fewer partitions or fewer producer instances give larger batches.", always),
        ],
        Cause::HotPartition => &[
            ("A partition uses one core, so choose a key with more distinct values.", |it| it.partitions.values().any(|it| it.topic_partitions != 1)),
            ("Add partitions, unless a single key has most of the traffic.", always),
        ],
        Cause::HotShard => &[
            ("Restore the balance of leaders with `millctl cluster elect-preferred`.", |it| may_have(it, |it| it.non_preferred_leaders > 0)),
            ("Find the shard's partitions with `millctl offsets TOPIC`, and move some with `millctl cluster reassign`.", always),
        ],
        Cause::SaturatedCpu => &[
            ("Raise `cores` or add brokers, and use larger batches.", always),
            KEEP_CODEC,
        ],
        Cause::MemoryPressure => &[
            ("Fix any slow disk first, because batches hold memory until they are written.", always),
            ("Raise `shard.memory.bytes` or the container's memory limit.", |it| it.total.memory_waits + it.memory_waiters > 0),
            ("Add memory to the host, or move other processes away.", storage::has_memory_stalls),
        ],
        Cause::ReadAmplification => &[
            ("Raise `shard.cache.bytes` or `reader.memory.bytes`, so that data that was read ahead stays until it is used.", always),
            ("Raise the consumers' `max.partition.fetch.bytes`, and avoid frequent seeks.", always),
        ],
        Cause::ColdReaders => &[
            SHOW_LAG,
            ("Give the caches more memory (`reader.memory.bytes`), or limit replays with a `consumer_byte_rate` quota.", always),
        ],
        Cause::RemoteReaders => &[
            SHOW_LAG,
            ("If this lag is usual, raise the topic's `local.retention.ms` or `local.retention.bytes`.", always),
        ],
        Cause::OpenTransaction => &[
            ("Commit more often, or lower the producer's `transaction.timeout.ms`; see `millctl transactions hanging`.", always),
        ],
        Cause::UnstableGroups => &[
            ("Look for consumers that restart, or exceed `max.poll.interval.ms` or their session timeout.", |it| consumers::rebalances(it).is_some()),
            ("Acknowledge records sooner, or raise the group's `share.record.lock.duration.ms`.", |it| consumers::lock_timeouts(it).is_some()),
        ],
        Cause::GrowingLag => &[
            ("Find the partitions with `millctl group describe GROUP`, and add consumers or speed up their processing.", always),
        ],
        Cause::SlowProcessing => &[
            KEEP_CODEC,
            ("Send smaller batches or longer transactions.", |it| sources::recompression(it).is_none()),
        ],
        Cause::OneInFlight => &[
            ("Send asynchronously, and set `max.in.flight.requests.per.connection=5`; idempotence preserves the order.", always),
            ("With `millrace-bench`, raise `--in-flight`.", may_serve_bench),
        ],
        Cause::UnexplainedLatency => &[
            ("Find the slow stage with `millctl hist` and `millctl slow`.", always),
        ],
    }
}

fn may_serve_bench(broker: &Interval) -> bool {
    let mut producers = sources::ranked(broker, |it| it.bytes_in_per_second);
    let id = producers.next().and_then(|it| it.source.client_id.as_ref());
    id.is_none_or(|id| id.contains("bench"))
}
