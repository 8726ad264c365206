//! The table of counters and gauges. Each row has a help text, a name and a unit, from which the
//! Prometheus output is generated.

/// The OpenMetrics unit of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// A plain count, written without a unit.
    Count,
    /// Bytes.
    Bytes,
    /// Seconds.
    Seconds,
}

macro_rules! table {
    ($(#[$doc:meta])* $kind:ident { $($help:literal $name:ident = $text:literal, $unit:ident;)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $kind {
            $(#[doc = $help] $name,)*
        }

        impl $kind {
            /// All variants, in discriminant order.
            pub const ALL: &[Self] = &[$(Self::$name,)*];
            /// The number of variants.
            pub const COUNT: usize = Self::ALL.len();

            /// Returns the metric name, without prefix, unit and `_total`.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            /// Returns the help text.
            #[must_use]
            pub const fn help(self) -> &'static str {
                match self { $(Self::$name => $help,)* }
            }

            /// Returns the unit.
            #[must_use]
            pub const fn unit(self) -> Unit {
                match self { $(Self::$name => Unit::$unit,)* }
            }
        }
    };
}

table! {
    /// A metric that only increases.
    Counter {
        "Bytes of frames that producers sent." BytesIn = "produced", Bytes;
        "Batches that were appended." BatchesIn = "produced_batches", Count;
        "Records that were appended." RecordsIn = "produced_records", Count;
        "Bytes of frames handed to consumers." BytesOut = "consumed", Bytes;
        "Batches handed to consumers." BatchesOut = "consumed_batches", Count;
        "Records handed to consumers." RecordsOut = "consumed_records", Count;
        "Records handed to consumers by this broker as a follower." FollowerRecordsOut = "consumed_records_as_follower", Count;
        "Batches recognised as sent before and acknowledged again." Duplicates = "duplicate_batches", Count;
        "Batches of new producers refused because producer state was at its limit." ProducersRefused = "new_producers_refused", Count;
        "Acknowledgements sent." Acks = "acks", Count;
        "Writes of acknowledgements, each of one or more." AckWrites = "ack_writes", Count;
        "Writes to the device." DeviceWrites = "device_writes", Count;
        "Bytes written to the device." DeviceWriteBytes = "device_write", Bytes;
        "Durable writes of logs to their own files, for batches that somebody waits for." LogWrites = "log_writes", Count;
        "Writes to the journal that the logs of a shard share." JournalWrites = "journal_writes", Count;
        "Batches, or several of one log, that became durable in the journal." JournalRuns = "journal_runs", Count;
        "Bytes written to the journal." JournalWriteBytes = "journal_write", Bytes;
        "Bytes written to the journal again, for logs that take nothing." JournalCarriedBytes = "journal_carried", Bytes;
        "Reads from the device." DeviceReads = "device_reads", Count;
        "Bytes read from the device." DeviceReadBytes = "device_read", Bytes;
        "Reads answered from memory." CacheHits = "cache_hits", Count;
        "Reads that had to wait for the device." CacheMisses = "cache_misses", Count;
        "Connections accepted." ConnectionsOpened = "connections_opened", Count;
        "Connections refused, at a limit or in the handshake." ConnectionsRefused = "connections_refused", Count;
        "Connections of the Kafka protocol accepted." KafkaConnectionsOpened = "kafka_connections_opened", Count;
        "Connections of the Kafka protocol closed at a limit, or for bytes that are no request." KafkaConnectionsRefused = "kafka_connections_refused", Count;
        "Connections of the Kafka protocol that moved to this shard, which owns what their clients read or write." KafkaConnectionsMoved = "kafka_connections_moved", Count;
        "Milliseconds in which connections of the Kafka protocol were not read from, for their clients had used more than their quota." KafkaMutedMillis = "kafka_muted_milliseconds", Count;
        "Milliseconds in which streams of native clients stood still, for their clients had used more than their quota." NativeMutedMillis = "native_muted_milliseconds", Count;
        "Bytes that Kafka clients sent." KafkaBytesIn = "kafka_received", Bytes;
        "Bytes sent to Kafka clients." KafkaBytesOut = "kafka_sent", Bytes;
        "Partitions of Kafka requests that this shard owned." KafkaPartitionsOwned = "kafka_partitions_owned", Count;
        "Partitions of Kafka requests that another shard owned." KafkaPartitionsForeign = "kafka_partitions_foreign", Count;
        "Streams that arrived on the shard that owns the partition." StreamsOwned = "streams_owned", Count;
        "Streams that arrived on another shard." StreamsForeign = "streams_foreign", Count;
        "Datagrams that arrived." Datagrams = "datagrams", Count;
        "Datagrams passed on to the shard of their connection." DatagramsForwarded = "datagrams_forwarded", Count;
        "Datagrams that are no QUIC, or that the shard of their connection had no room for." DatagramsIgnored = "datagrams_ignored", Count;
        "Messages sent to other shards." MeshMessages = "mesh_messages", Count;
        "Times a task kept the shard from all else for longer than shard.stall.ms." Stalls = "stalls", Count;
        "Times a listing or another large request paused to let other work run." ListingPauses = "listing_pauses", Count;
        "Microseconds that the shard's thread ran." CpuMicros = "cpu_microseconds", Count;
        "Microseconds in which tasks ran. The rest of the thread's time it looked for work." TaskMicros = "task_microseconds", Count;
        "Control requests answered." Requests = "requests", Count;
        "Control requests answered with an error." RequestErrors = "request_errors", Count;
        "Times a stream waited for memory." BudgetWaits = "memory_waits", Count;
        "Bytes that readers had of the free memory and gave back, for little was free on the machine." ReaderMemoryForMachine = "reader_memory_returned_to_machine", Bytes;
        "Bytes that readers had of the free memory and gave back, for the broker's control group, such as a container, came near its limit." ReaderMemoryForGroup = "reader_memory_returned_to_group", Bytes;
        "Bytes that readers had of the free memory and gave back, for somebody waited for memory." ReaderMemoryForPressure = "reader_memory_returned_under_pressure", Bytes;
        "Bytes that readers had of the free memory and gave back, for nobody had written for a while." ReaderMemoryIdle = "reader_memory_returned_idle", Bytes;
        "Segments removed by retention." SegmentsRemoved = "segments_removed", Count;
        "Times an in-sync set has lost replicas, counted by the partition's leader." IsrShrinks = "isr_shrinks", Count;
        "Times an in-sync set has gained replicas, counted by the partition's leader." IsrExpands = "isr_expands", Count;
        "Passes of compaction over a log." Compactions = "compactions", Count;
        "Passes of compaction that failed." CompactionFailures = "compaction_failures", Count;
        "Bytes of segments that compaction has rewritten." CompactedBytes = "compacted", Bytes;
        "Bytes that compaction has freed." CompactionFreedBytes = "compaction_freed", Bytes;
        "Records that compaction has removed: there are newer ones of their keys." RecordsCompactedAway = "compacted_records", Count;
        "Times a coordinator of groups was made from its log." GroupLoads = "group_loads", Count;
        "Records that coordinators of groups were made from." GroupRecordsReplayed = "group_records_replayed", Count;
        "Times the state of groups was written anew so that its log stays short." GroupCheckpoints = "group_checkpoints", Count;
        "Times groups could not be written, so that their members had to start over." GroupWriteFailures = "group_write_failures", Count;
        "Generations of classic groups that all members have joined." GroupRebalances = "group_rebalances", Count;
        "Times a coordinator of transactions was made from its log." TransactionLoads = "transaction_loads", Count;
        "Records that coordinators of transactions were made from." TransactionRecordsReplayed = "transaction_records_replayed", Count;
        "Times the state of transactions was written anew so that its log stays short." TransactionCheckpoints = "transaction_checkpoints", Count;
        "Times transactions could not be written, so that their coordinator started over." TransactionWriteFailures = "transaction_write_failures", Count;
        "Transactions whose producer has committed them." TransactionsCommitted = "transactions_committed", Count;
        "Transactions that were aborted, by their producer or for their timeout." TransactionsAborted = "transactions_aborted", Count;
    }
}

table! {
    /// A metric that can increase and decrease.
    Gauge {
        "Open connections." Connections = "connections", Count;
        "Open connections of the Kafka protocol." KafkaConnections = "kafka_connections", Count;
        "Open produce streams." ProduceStreams = "produce_streams", Count;
        "Open consume streams." ConsumeStreams = "consume_streams", Count;
        "Memory in use by frames on their way in." BudgetUsed = "memory_used", Bytes;
        "Memory that frames on their way in may use." BudgetLimit = "memory_limit", Bytes;
        "Streams that wait for memory." BudgetWaiters = "memory_waiters", Count;
        "Batches that are appended and wait for the device, or for other brokers." DeviceQueue = "device_queue", Count;
        "Partitions of this shard." Partitions = "partitions", Count;
        "Partitions whose log is open." OpenPartitions = "open_partitions", Count;
        "Partitions that a failed write made read-only." LatchedPartitions = "latched_partitions", Count;
        "Partitions of which this broker holds a replica that it cannot open." OfflinePartitions = "offline_partitions", Count;
        "Partitions of which acknowledged records cannot be read here any more." DamagedPartitions = "damaged_partitions", Count;
        "Partitions that take nothing, for there is no space left." FullPartitions = "disk_full_partitions", Count;
        "Open segment files." OpenFiles = "open_files", Count;
        "Segments of open logs." Segments = "segments", Count;
        "Log on the device, of open logs." LogBytes = "log", Bytes;
        "Memory in use by the tails of logs." TailBytes = "tail", Bytes;
        "Memory in use by the read cache." CacheBytes = "cache", Bytes;
        "Free memory that readers may use besides shard.tail.bytes and shard.cache.bytes." ReaderMemory = "reader_memory", Bytes;
        "Batches that are durable in the journal and not in their logs yet." JournalHeldBytes = "journal_held", Bytes;
        "Logs that have yet to get batches from the journal." JournalHeldLogs = "journal_held_logs", Count;
        "Milliseconds for which that log waits which has waited for the longest." JournalOldestMillis = "journal_oldest_milliseconds", Count;
        "Room in the journal. Where there is none, each log writes for itself." JournalFreeBytes = "journal_free", Bytes;
        "Messages that wait in the queue from other shards." MeshQueued = "mesh_queued", Count;
    }
}
