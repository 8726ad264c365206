//! A sample of a broker's counters. `millrace-doctor` compares two samples to find bottlenecks.
//!
//! Counters are cumulative. Absent fields are read as zero, so that releases can add fields.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::attribution::{ClientTraffic, EventCount};
use crate::storage::{StorageDocument, StoreEntry};
use crate::{Breakdown, ConnectionEntry, HeldBackEntry, SlowEntry};

/// The diagnostic page that returns a [`BrokerSample`] as JSON.
pub const PATH: &str = "/sample";

/// The state of a broker at one time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BrokerSample {
    /// The broker epoch, which changes with each restart.
    pub epoch: u64,
    /// The time since the broker started, in microseconds.
    pub uptime_us: u64,
    /// Whether the disk probe has found the disk slow or hung.
    pub is_disk_slow: bool,
    /// For each kind of quota that has delayed a client, the milliseconds since the last delay ended.
    pub throttled_ms_ago: BTreeMap<String, u64>,
    /// The kernel's counters.
    pub host: HostCounters,
    /// The data directories and stores. Sizes cover only open logs.
    pub storage: StorageDocument,
    /// The shards, in order.
    pub shards: Vec<ShardSample>,
    /// For each kind of quota, the client that it delayed last.
    pub throttled_clients: BTreeMap<String, String>,
    /// The stages of all writes.
    pub breakdown: Breakdown,
    /// The committed offsets of the groups that the broker coordinates.
    pub commits: Vec<CommitSample>,
    /// The groups that have a member connected to the broker.
    pub active_groups: BTreeSet<String>,
    /// The active connections with the longest round trips or the most unsent bytes.
    pub connections: Vec<ConnectionEntry>,
    /// The oldest open transactions.
    pub transactions: Vec<HeldBackEntry>,
    /// The wall clock, in milliseconds since the Unix epoch.
    pub now_ms: i64,
    /// The partitions without a leader whose first replica is on each broker, by broker ID.
    pub leaderless: BTreeMap<u32, u64>,
    /// The replicas that are being moved to the broker.
    pub incoming_replicas: u64,
    /// The topic of one of those replicas.
    pub incoming_topic: Option<String>,
    /// The groups that the broker coordinates, by name. Those with the lowest epochs may be missing.
    pub groups: BTreeMap<String, GroupSample>,
    /// The slowest batches of the last minute.
    pub slow_batches: Vec<SlowEntry>,
    /// The state that advice depends on. Earlier releases do not report it.
    pub setup: Option<Setup>,
}

impl BrokerSample {
    /// Removes the names of hidden topics and groups from all fields except the partitions and the
    /// commits, which can be long.
    pub fn redact(
        &mut self,
        is_topic_visible: &dyn Fn(&str) -> bool,
        is_group_visible: &dyn Fn(&str) -> bool,
    ) {
        self.transactions.retain(|it| is_topic_visible(&it.topic));
        self.slow_batches.retain(|it| is_topic_visible(&it.topic));
        self.incoming_topic.take_if(|it| !is_topic_visible(it));
        self.groups.retain(|name, _| is_group_visible(name));
        for shard in &mut self.shards {
            let events = shard.events.iter_mut().map(|it| &mut it.source);
            for source in events.chain(shard.clients.iter_mut().map(|it| &mut it.source)) {
                source.topic.take_if(|it| !is_topic_visible(it));
                source.group.take_if(|it| !is_group_visible(it));
            }
        }
    }
}

/// The settings and the placement of a broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Setup {
    /// `shard.pinned`.
    pub is_pinned: bool,
    /// Whether `journal` is `off`.
    pub is_journal_off: bool,
    /// The partitions that it leads although it is not their preferred leader.
    pub non_preferred_leaders: u64,
}

/// The membership of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupSample {
    /// The generation or group epoch.
    pub epoch: u32,
    /// The number of members.
    pub members: u32,
}

/// A group's committed offset in a partition.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CommitSample {
    /// The group.
    pub group: String,
    /// The topic name.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The offset.
    pub offset: u64,
}

/// The state of a shard at one time.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ShardSample {
    /// The shard's counters.
    pub counters: ShardCounters,
    /// The streams that are waiting for memory.
    pub memory_waiters: u64,
    /// How long the shard's partitions have waited for each follower, by broker ID.
    pub follower_waits: BTreeMap<u32, FollowerWait>,
    /// The replicas of the partitions that the shard leads that are not in sync, by broker ID.
    pub out_of_sync: BTreeMap<u32, u64>,
    /// The most recently written partitions that the shard leads.
    pub partitions: Vec<PartitionSample>,
    /// Microseconds for which the shard was paused, by cause.
    pub paused_us: BTreeMap<String, u64>,
    /// Kafka requests, by API.
    pub requests: BTreeMap<String, u64>,
    /// Rejected batches, logins, operations and connections, by reason.
    pub errors: BTreeMap<String, u64>,
    /// The partitions that reject writes because the disk is full.
    pub full_partitions: u64,
    /// The most recent sources of each kind of event.
    pub events: Vec<EventCount>,
    /// The busiest clients.
    pub clients: Vec<ClientTraffic>,
}

/// The traffic of a partition since it was opened.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PartitionSample {
    /// The topic name.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// Bytes produced.
    pub bytes: u64,
    /// Bytes consumed.
    pub consumed: u64,
    /// The high watermark. Earlier releases do not report it.
    pub end: Option<u64>,
    /// The number of partitions of the topic. Earlier releases do not report it.
    pub topic_partitions: u32,
    /// The topic's `compression.type`, unless it is `producer`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub codec: Option<String>,
}

macro_rules! counters {
    ($(#[$doc:meta])* $name:ident { $($(#[$help:meta])* $field:ident,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
        #[serde(default)]
        pub struct $name {
            $($(#[$help])* pub $field: u64,)*
        }

        impl $name {
            /// Returns the increase since an earlier sample.
            #[must_use]
            pub fn since(self, before: Self) -> Self {
                Self { $($field: self.$field.saturating_sub(before.$field),)* }
            }

            /// Adds the counters of another sample.
            pub fn merge(&mut self, other: Self) {
                $(self.$field = self.$field.saturating_add(other.$field);)*
            }
        }
    };
}

counters! {
    /// The counters of a shard. Times are in microseconds.
    ShardCounters {
        /// CPU time of the thread, including spinning.
        cpu_us,
        /// Elapsed time in tasks, including preemption.
        task_us,
        /// Time for which the thread was runnable but had no CPU.
        run_queue_us,
        /// Batches produced.
        batches,
        /// Bytes produced.
        bytes_in,
        /// Bytes consumed.
        bytes_out,
        /// Produce requests acknowledged.
        acks,
        /// Total latency of those requests.
        ack_us,
        /// Those of the requests whose producer keeps one request in flight.
        lockstep_acks,
        /// Batches that have passed the `device` stage.
        durable_batches,
        /// Total time in that stage.
        durable_us,
        /// Writes of leaders and followers to their own files.
        log_writes,
        /// Total duration of those writes.
        log_write_us,
        /// Writes to the journal.
        journal_writes,
        /// Writes of logs that the journal has combined.
        journal_runs,
        /// Writes of all kinds.
        device_writes,
        /// Bytes written.
        device_write_bytes,
        /// Bytes read.
        device_read_bytes,
        /// Reads of consumers that waited for the device.
        cache_misses,
        /// Times that a producer waited for memory.
        memory_waits,
        /// Packets sent on accepted QUIC connections.
        quic_sent,
        /// Those of the packets that were lost.
        quic_lost,
        /// Connections accepted.
        connections,
        /// Batches that producers sent again although they were stored.
        duplicates,
        /// Rebalances of classic groups.
        rebalances,
        /// Times that a follower left an ISR.
        isr_shrinks,
        /// Bytes that compaction has rewritten.
        compacted_bytes,
        /// Bytes that the scrubber has read.
        scrubbed_bytes,
        /// Records of share groups whose lock expired.
        lock_timeouts,
    }
}

counters! {
    /// The counters of a broker's host or network namespace. Those that the kernel lacks are zero.
    HostCounters {
        /// Clock ticks for which the CPUs were running or stolen.
        demand_ticks,
        /// Clock ticks that the hypervisor gave to other machines.
        steal_ticks,
        /// Microseconds for which tasks stalled on memory, on the host plus in the control group.
        memory_stall_us,
        /// Microseconds for which a CPU quota throttled the broker, summed over the CPUs.
        throttled_us,
        /// CPU time of all threads of the broker, in microseconds.
        process_cpu_us,
        /// TCP segments sent.
        tcp_sent,
        /// TCP segments retransmitted.
        tcp_retransmitted,
        /// UDP datagrams received.
        udp_received,
        /// UDP datagrams dropped because a receive buffer was full.
        udp_dropped,
    }
}

counters! {
    /// The batches for which a follower was the last replica to respond.
    FollowerWait {
        /// The number of batches.
        batches,
        /// Their total time in the `replicate` stage, in microseconds.
        wait_us,
    }
}

counters! {
    /// The use of all object stores by a broker.
    RemoteCounters {
        /// Requests of all kinds.
        requests,
        /// Requests that failed.
        errors,
        /// Requests that were throttled.
        throttled,
        /// Bytes read.
        read_bytes,
        /// Reads of consumers that waited for a store.
        cache_misses,
    }
}

impl From<&StorageDocument> for RemoteCounters {
    fn from(storage: &StorageDocument) -> Self {
        let sum = |field: fn(&StoreEntry) -> u64| storage.stores.iter().map(field).sum();
        Self {
            requests: sum(|it| it.puts + it.gets + it.lists + it.deletes),
            errors: sum(|it| it.errors),
            throttled: sum(|it| it.throttled),
            read_bytes: sum(|it| it.read_bytes),
            cache_misses: storage.tiering.cache_misses,
        }
    }
}
