//! Topic settings.

use super::row::{Family, boolean, double, int, list, long, string};

pub(super) const FAMILIES: &[Family] = &[
    Family {
        help: "",
        without_effect: None,
        rows: &[
            list("cleanup.policy").is("delete").of(&["compact", "delete"]).defaults_from(&["log.cleanup.policy"]).says("Retention policy: `delete` deletes old segments, and `compact` keeps the latest record of each key. Both can be combined."),
            int("compression.gzip.level").is("-1").within_or_minus_one(1, 9).defaults_from(&["compression.gzip.level"]).says("Compression level used if compression.type is gzip. Higher levels compress better and use more CPU."),
            int("compression.lz4.level").is("9").within(1, 17).defaults_from(&["compression.lz4.level"]).says("Kept without effect: Millrace has only one lz4 level."),
            string("compression.type").is("producer").of(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]).defaults_from(&["compression.type"]).says("Compression of stored batches: `producer` keeps the producer's codec, a codec name recompresses batches that use another codec, and `uncompressed` decompresses them."),
            int("compression.zstd.level").is("3").within(-131_072, 22).defaults_from(&["compression.zstd.level"]).says("Compression level used if compression.type is zstd. Higher levels compress better and use more CPU."),
            long("delete.retention.ms").is("86400000").from(0).defaults_from(&["log.cleaner.delete.retention.ms"]).says("How long a tombstone (a record without a value, which deletes its key) is kept after it is first compacted."),
            long("flush.messages").is("9223372036854775807").from(1).defaults_from(&["log.flush.interval.messages"]).says("With write.caching, the number of records after which a log is flushed to disk. Without it, every record is flushed before it is acknowledged."),
            long("flush.ms").is("9223372036854775807").from(0).defaults_from(&["log.flush.interval.ms"]).says("With write.caching, the maximum time before acknowledged data is flushed to disk. Without it, all data is flushed before it is acknowledged."),
            list("follower.replication.throttled.replicas").is("").says("Replicas whose catch-up is throttled on the follower by follower.replication.throttled.rate: a comma-separated list of partition:broker, or *."),
            list("leader.replication.throttled.replicas").is("").says("Replicas whose catch-up is throttled on the leader by leader.replication.throttled.rate: a comma-separated list of partition:broker, or *."),
            long("max.compaction.lag.ms").is("9223372036854775807").from(1).defaults_from(&["log.cleaner.max.compaction.lag.ms"]).says("The maximum time that a record remains uncompacted."),
            int("max.message.bytes").is("1048588").from(0).defaults_from(&["message.max.bytes"]).says("Maximum size of a record batch, as sent by the producer. It is capped at the maximum size of a log frame."),
            long("message.timestamp.after.max.ms").is("3600000").from(0).defaults_from(&["log.message.timestamp.after.max.ms"]).says("How far a record's timestamp may be ahead of the broker's clock."),
            long("message.timestamp.before.max.ms").is("9223372036854775807").from(0).defaults_from(&["log.message.timestamp.before.max.ms"]).says("How far a record's timestamp may be behind the broker's clock."),
            string("message.timestamp.type").is("CreateTime").of(&["CreateTime", "LogAppendTime"]).defaults_from(&["log.message.timestamp.type"]).says("Whether record timestamps are set by the producer (CreateTime) or by the broker (LogAppendTime)."),
            double("min.cleanable.dirty.ratio").is("0.5").within(0, 1).defaults_from(&["log.cleaner.min.cleanable.ratio"]).says("Compaction starts when this fraction of the log has not been compacted."),
            long("min.compaction.lag.ms").is("0").from(0).defaults_from(&["log.cleaner.min.compaction.lag.ms"]).says("The minimum age of a record before it can be compacted."),
            int("min.insync.replicas").is("1").from(1).defaults_from(&["min.insync.replicas"]).says("Minimum number of in-sync replicas for a write with acks=all."),
            long("retention.bytes").is("-1").defaults_from(&["log.retention.bytes"]).says("Partition size above which the oldest segments are deleted. A negative value means no limit."),
            long("retention.ms").is("604800000").from(-1).defaults_from(&["log.retention.ms", "log.retention.minutes", "log.retention.hours"]).says("Age at which segments are deleted, or -1 for no limit."),
            int("segment.bytes").is("1073741824").from(1_048_576).defaults_from(&["log.segment.bytes"]).says("Size at which a new segment is started. Values below 64 KiB are treated as 64 KiB."),
            long("segment.jitter.ms").is("0").from(0).defaults_from(&["log.roll.jitter.ms", "log.roll.jitter.hours"]).says("Maximum jitter subtracted from segment.ms, so that segments do not all roll at once."),
            long("segment.ms").is("604800000").from(1).defaults_from(&["log.roll.ms", "log.roll.hours"]).says("Age at which a new segment is started."),
            boolean("unclean.leader.election.enable").is("false").defaults_from(&["unclean.leader.election.enable"]).says("Whether an out-of-sync replica may become leader as a last resort, which loses the records that it does not have."),
            long("flush.bytes").is("262144").from(1).defaults_from(&["log.flush.interval.bytes"]).says("With write.caching, the maximum amount of acknowledged data that is not yet flushed to disk. Kafka does not have this setting."),
            boolean("write.caching").is("false").defaults_from(&["log.write.caching"]).says("Whether writes are acknowledged from memory, before they are on disk. Kafka does not have this setting."),
        ],
    },
    Family {
        help: "Tiered storage of old segments.",
        without_effect: Some("all data is stored on the broker's local disks"),
        rows: &[
            long("local.retention.bytes").is("-2").from(-2).defaults_from(&["log.local.retention.bytes"]),
            long("local.retention.ms").is("-2").from(-2).defaults_from(&["log.local.retention.ms"]),
            boolean("remote.log.copy.disable").is("false"),
            boolean("remote.log.delete.on.disable").is("false"),
            boolean("remote.storage.enable").is("false"),
        ],
    },
    Family {
        help: "Log files and indexes.",
        without_effect: Some("Millrace has its own log format, to which this does not apply"),
        rows: &[
            long("file.delete.delay.ms").is("60000").from(0).defaults_from(&["log.segment.delete.delay.ms"]),
            int("index.interval.bytes").is("4096").from(0).defaults_from(&["log.index.interval.bytes"]),
            int("internal.segment.bytes").internal(),
            boolean("preallocate").is("false").defaults_from(&["log.preallocate"]),
            int("segment.index.bytes").is("10485760").from(4).defaults_from(&["log.index.size.max.bytes"]),
        ],
    },
];
