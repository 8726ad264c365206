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
        "Bytes of record batches that were appended." BytesIn = "produced", Bytes;
        "Batches that were appended." BatchesIn = "produced_batches", Count;
        "Records that were appended." RecordsIn = "produced_records", Count;
        "Bytes of record batches handed to consumers." BytesOut = "consumed", Bytes;
        "Batches handed to consumers." BatchesOut = "consumed_batches", Count;
        "Records handed to consumers." RecordsOut = "consumed_records", Count;
        "Records handed to consumers by this broker as a follower." FollowerRecordsOut = "consumed_records_as_follower", Count;
        "Duplicate batches that were acknowledged again." Duplicates = "duplicate_batches", Count;
        "Batches of new producers refused because producer state was at its limit." ProducersRefused = "new_producers_refused", Count;
        "Acknowledgements sent." Acks = "acks", Count;
        "Network writes that carried one or more acknowledgements." AckWrites = "ack_writes", Count;
        "Acknowledgements to producers that are limited by having one request in flight." LockstepAcks = "lockstep_acks", Count;
        "Writes to the device." DeviceWrites = "device_writes", Count;
        "Bytes written to the device." DeviceWriteBytes = "device_write", Bytes;
        "Durable writes of logs to their own files, for batches that await acknowledgement." LogWrites = "log_writes", Count;
        "Journal writes that the shard performed, also for other shards." JournalWrites = "journal_writes", Count;
        "Runs of one or more batches of a log that became durable in the journal." JournalRuns = "journal_runs", Count;
        "Bytes written to the journal." JournalWriteBytes = "journal_write", Bytes;
        "Bytes written to the journal again, for logs that cannot be written." JournalCarriedBytes = "journal_carried", Bytes;
        "Reads from the device." DeviceReads = "device_reads", Count;
        "Bytes read from the device." DeviceReadBytes = "device_read", Bytes;
        "Reads answered from memory." CacheHits = "cache_hits", Count;
        "Reads that had to wait for the device." CacheMisses = "cache_misses", Count;
        "Connections accepted." ConnectionsOpened = "connections_opened", Count;
        "Connections refused, at a limit or in the handshake." ConnectionsRefused = "connections_refused", Count;
        "Connections of the Kafka protocol accepted." KafkaConnectionsOpened = "kafka_connections_opened", Count;
        "Kafka connections closed at a limit or for an invalid request." KafkaConnectionsRefused = "kafka_connections_refused", Count;
        "Kafka connections that moved to this shard from another one." KafkaConnectionsMoved = "kafka_connections_moved", Count;
        "Milliseconds for which Kafka connections were muted because their clients exceeded a quota." KafkaMutedMillis = "kafka_muted_milliseconds", Count;
        "Milliseconds for which native streams were paused because their clients exceeded a quota." NativeMutedMillis = "native_muted_milliseconds", Count;
        "Bytes that Kafka clients sent." KafkaBytesIn = "kafka_received", Bytes;
        "Bytes sent to Kafka clients." KafkaBytesOut = "kafka_sent", Bytes;
        "Partitions of Kafka requests that this shard owned." KafkaPartitionsOwned = "kafka_partitions_owned", Count;
        "Partitions of Kafka requests that another shard owned." KafkaPartitionsForeign = "kafka_partitions_foreign", Count;
        "Streams that arrived on the shard that owns the partition." StreamsOwned = "streams_owned", Count;
        "Streams that arrived on another shard." StreamsForeign = "streams_foreign", Count;
        "Datagrams that arrived." Datagrams = "datagrams", Count;
        "Datagrams passed on to the shard of their connection." DatagramsForwarded = "datagrams_forwarded", Count;
        "Datagrams dropped because they are not QUIC or the owning shard's queue was full." DatagramsIgnored = "datagrams_ignored", Count;
        "Packets sent on accepted QUIC connections that were open when metrics were collected." QuicPacketsSent = "quic_packets_sent", Count;
        "Packets lost on accepted QUIC connections that were open when metrics were collected." QuicPacketsLost = "quic_packets_lost", Count;
        "Messages sent to other shards." MeshMessages = "mesh_messages", Count;
        "Times a task blocked the shard for longer than shard.stall.ms." Stalls = "stalls", Count;
        "Times a listing or another large request paused to let other work run." ListingPauses = "listing_pauses", Count;
        "Microseconds that the shard's thread ran." CpuMicros = "cpu_microseconds", Count;
        "Microseconds that the shard's thread waited for a CPU." RunQueueMicros = "run_queue_microseconds", Count;
        "Microseconds that elapsed in tasks, including preemption." TaskMicros = "task_microseconds", Count;
        "Control requests answered." Requests = "requests", Count;
        "Control requests answered with an error." RequestErrors = "request_errors", Count;
        "Times a stream waited for memory." BudgetWaits = "memory_waits", Count;
        "Cache memory released because the host was low on free memory." ReaderMemoryForMachine = "reader_memory_returned_to_machine", Bytes;
        "Cache memory released because the broker's control group neared its limit." ReaderMemoryForGroup = "reader_memory_returned_to_group", Bytes;
        "Cache memory released because of memory pressure." ReaderMemoryForPressure = "reader_memory_returned_under_pressure", Bytes;
        "Cache memory released because there were no recent writes." ReaderMemoryIdle = "reader_memory_returned_idle", Bytes;
        "Segments removed by retention." SegmentsRemoved = "segments_removed", Count;
        "Steps of the wall clock against the monotonic clock." ClockSteps = "clock_steps", Count;
        "Stored bytes that the scrubber has validated." Scrubbed = "scrubbed", Bytes;
        "Logs in which the scrubber found damage." ScrubFindings = "scrub_findings", Count;
        "Repairs of damaged segments from other replicas." LogRepairs = "log_repairs", Count;
        "Bytes copied from other replicas to repair damaged segments." LogRepairBytes = "log_repair", Bytes;
        "ISR shrinks, counted by the partition's leader." IsrShrinks = "isr_shrinks", Count;
        "ISR expansions, counted by the partition's leader." IsrExpands = "isr_expands", Count;
        "Passes of compaction over a log." Compactions = "compactions", Count;
        "Passes of compaction that failed." CompactionFailures = "compaction_failures", Count;
        "Bytes of segments that compaction has rewritten." CompactedBytes = "compacted", Bytes;
        "Bytes that compaction has freed." CompactionFreedBytes = "compaction_freed", Bytes;
        "Records removed by compaction because a newer record has the same key." RecordsCompactedAway = "compacted_records", Count;
        "Records that delayed delivery has appended to visible logs." DelayedDelivered = "delayed_records_delivered", Count;
        "Failures of a partition's delayed delivery, after which it is retried." DelayedFailures = "delayed_failures", Count;
        "Record batches copied from the sources of mirrors." MirroredBytes = "mirrored", Bytes;
        "Offsets that the source of a mirror deleted before they were copied." MirrorLostOffsets = "mirror_lost_offsets", Count;
        "Times a group coordinator was loaded from its log." GroupLoads = "group_loads", Count;
        "Records replayed to load group coordinators." GroupRecordsReplayed = "group_records_replayed", Count;
        "Checkpoints of group state, which keep its log short." GroupCheckpoints = "group_checkpoints", Count;
        "Failed writes of group state, after which members must rejoin." GroupWriteFailures = "group_write_failures", Count;
        "Completed rebalances of classic groups." GroupRebalances = "group_rebalances", Count;
        "Records acquired by share consumers, including redeliveries." ShareRecordsAcquired = "share_records_acquired", Count;
        "Records accepted by share consumers." ShareRecordsAccepted = "share_records_accepted", Count;
        "Records that share groups queued for another delivery." ShareRecordsReleased = "share_records_released", Count;
        "Records that share consumers rejected or that reached the delivery limit." ShareRecordsDead = "share_records_dead", Count;
        "Records deleted from the log while they were waiting in a share group." ShareRecordsExpired = "share_records_expired", Count;
        "Records whose acquisition lock expired." ShareLockTimeouts = "share_lock_timeouts", Count;
        "Dead letters committed." ShareDeadLetters = "share_dead_letters", Count;
        "Failed attempts to write dead letters, which are retried." ShareDeadLetterFailures = "share_dead_letter_failures", Count;
        "Failed writes of share state, which are retried." ShareWriteFailures = "share_write_failures", Count;
        "Checkpoints of share state, which keep its log short." ShareCheckpoints = "share_checkpoints", Count;
        "Times a transaction coordinator was loaded from its log." TransactionLoads = "transaction_loads", Count;
        "Records replayed to load transaction coordinators." TransactionRecordsReplayed = "transaction_records_replayed", Count;
        "Checkpoints of transaction state, which keep its log short." TransactionCheckpoints = "transaction_checkpoints", Count;
        "Failed writes of transaction state, after which the coordinator reloads." TransactionWriteFailures = "transaction_write_failures", Count;
        "Transactions committed." TransactionsCommitted = "transactions_committed", Count;
        "Transactions that were aborted, by their producer or after a timeout." TransactionsAborted = "transactions_aborted", Count;
    }
}

table! {
    /// A metric that can increase and decrease.
    Gauge {
        "Open connections." Connections = "connections", Count;
        "Open connections of the Kafka protocol." KafkaConnections = "kafka_connections", Count;
        "Open produce streams." ProduceStreams = "produce_streams", Count;
        "Open consume streams." ConsumeStreams = "consume_streams", Count;
        "Memory in use by incoming frames." BudgetUsed = "memory_used", Bytes;
        "Memory limit for incoming frames." BudgetLimit = "memory_limit", Bytes;
        "Streams that wait for memory." BudgetWaiters = "memory_waiters", Count;
        "Batches that are appended and wait for the device, or for other brokers." DeviceQueue = "device_queue", Count;
        "Partitions of this shard." Partitions = "partitions", Count;
        "Partitions whose log is open." OpenPartitions = "open_partitions", Count;
        "Partitions that a failed write made read-only." LatchedPartitions = "latched_partitions", Count;
        "Partitions of which this broker holds a replica that it cannot open." OfflinePartitions = "offline_partitions", Count;
        "Led partitions that wait for a replica or the object store, or whose share groups or delayed records are blocked." BlockedPartitions = "blocked_partitions", Count;
        "Partitions with acknowledged records that are unreadable on this broker." DamagedPartitions = "damaged_partitions", Count;
        "Partitions that reject writes because the disk is full." FullPartitions = "disk_full_partitions", Count;
        "Loaded share-partitions, one for each share group and led partition." SharePartitions = "share_partitions", Count;
        "Records that wait for delivery to a share group." ShareRecordsWaiting = "share_records_waiting", Count;
        "Records that share consumers have acquired and not acknowledged." ShareRecordsInFlight = "share_records_in_flight", Count;
        "Waiting records of share groups that were delivered before." ShareRecordsRetried = "share_records_retried", Count;
        "Records whose dead letter is not committed yet." ShareDeadLettersPending = "share_dead_letters_pending", Count;
        "Records that wait for delayed delivery in the partitions that this broker leads." DelayedRecords = "delayed_records", Count;
        "Size of the records that wait for delayed delivery." DelayedBytes = "delayed", Bytes;
        "Memory in use by records that wait for delayed delivery, without runs that are being merged." DelayedMemory = "delayed_memory", Bytes;
        "Longest time that an undelivered record has been due, in milliseconds." DelayedLate = "delayed_late_milliseconds", Count;
        "Partitions that reject producers because of delivery.delay.max.bytes." DelayedFull = "delayed_full_partitions", Count;
        "Offsets that mirror partitions have not copied yet, as of their last fetch." MirrorLag = "mirror_lag_offsets", Count;
        "Longest time since a mirror partition was caught up, in milliseconds." MirrorLagTime = "mirror_lag_milliseconds", Count;
        "Mirror partitions whose copy has failed." MirrorFailed = "mirror_failed_partitions", Count;
        "Time by which deletion by age is behind the wall clock, in milliseconds. Only shard 0 reports it." ExpiryLag = "clock_expiry_lag_milliseconds", Count;
        "Largest difference from another broker's wall clock, in milliseconds. Only shard 0 reports it." ClockSkew = "clock_skew_milliseconds", Count;
        "Open segment files." OpenFiles = "open_files", Count;
        "Segments of open logs." Segments = "segments", Count;
        "Size of the open logs on disk." LogBytes = "log", Bytes;
        "Memory in use by the tails of logs." TailBytes = "tail", Bytes;
        "Memory in use by the read cache." CacheBytes = "cache", Bytes;
        "Free memory that readers may use besides shard.tail.bytes and shard.cache.bytes." ReaderMemory = "reader_memory", Bytes;
        "Batches that are durable in the journal and not in their logs yet." JournalHeldBytes = "journal_held", Bytes;
        "Logs with batches that are still only in the journal." JournalHeldLogs = "journal_held_logs", Count;
        "Longest time that a log has been waiting for its batches from the journal, in milliseconds." JournalOldestMillis = "journal_oldest_milliseconds", Count;
        "Free space in the journal. When it is full, each log writes to its own files." JournalFreeBytes = "journal_free", Bytes;
        "Messages that wait in the queue from other shards." MeshQueued = "mesh_queued", Count;
    }
}
