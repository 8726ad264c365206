//! Topic settings.

use super::row::{Family, boolean, double, int, list, long, string};

pub(super) const FAMILIES: &[Family] = &[
    Family {
        help: "",
        without_effect: None,
        rows: &[
            list("cleanup.policy").is("delete").of(&["compact", "delete"]).defaults_from(&["log.cleanup.policy"]).says("What is done with old data: `delete` removes old segments, `compact` keeps of each key the newest record; both can be given."),
            int("compression.gzip.level").is("-1").within_or_minus_one(1, 9).defaults_from(&["compression.gzip.level"]).says("How much time gzip spends on a better ratio, where compression.type is gzip."),
            int("compression.lz4.level").is("9").within(1, 17).defaults_from(&["compression.lz4.level"]).says("Kept without effect: lz4 has one level here."),
            string("compression.type").is("producer").of(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]).defaults_from(&["compression.type"]).says("How batches are stored: `producer` keeps them as they come, a codec has those compressed anew that come otherwise, `uncompressed` unpacks them."),
            int("compression.zstd.level").is("3").within(-131_072, 22).defaults_from(&["compression.zstd.level"]).says("How much time zstd spends on a better ratio, where compression.type is zstd."),
            long("delete.retention.ms").is("86400000").from(0).defaults_from(&["log.cleaner.delete.retention.ms"]).says("For how long a record without a value, which deletes its key, is kept after it was first compacted."),
            long("flush.messages").is("9223372036854775807").from(1).defaults_from(&["log.flush.interval.messages"]).says("With write.caching, the records after which a log is made durable. Without it every record is before it is acknowledged."),
            long("flush.ms").is("9223372036854775807").from(0).defaults_from(&["log.flush.interval.ms"]).says("With write.caching, the longest time that acknowledged data is not durable. Without it all data is before it is acknowledged."),
            list("follower.replication.throttled.replicas").is("").says("Replicas whose catching up follower.replication.throttled.rate limits at the follower: partition:broker with commas between, or *."),
            list("leader.replication.throttled.replicas").is("").says("Replicas whose catching up leader.replication.throttled.rate limits at the leader: partition:broker with commas between, or *."),
            long("max.compaction.lag.ms").is("9223372036854775807").from(1).defaults_from(&["log.cleaner.max.compaction.lag.ms"]).says("A record is compacted at the latest when it is so old."),
            int("max.message.bytes").is("1048588").from(0).defaults_from(&["message.max.bytes"]).says("The longest record batch, as it is sent. A batch can be no longer than a frame of the log, whatever this says."),
            long("message.timestamp.after.max.ms").is("3600000").from(0).defaults_from(&["log.message.timestamp.after.max.ms"]).says("How far ahead of the broker's clock a record may be."),
            long("message.timestamp.before.max.ms").is("9223372036854775807").from(0).defaults_from(&["log.message.timestamp.before.max.ms"]).says("How far behind the broker's clock a record may be."),
            string("message.timestamp.type").is("CreateTime").of(&["CreateTime", "LogAppendTime"]).defaults_from(&["log.message.timestamp.type"]).says("Whose clock counts: the producer's (CreateTime) or the broker's (LogAppendTime)."),
            double("min.cleanable.dirty.ratio").is("0.5").within(0, 1).defaults_from(&["log.cleaner.min.cleanable.ratio"]).says("The part of the log that was not compacted yet from which on it is."),
            long("min.compaction.lag.ms").is("0").from(0).defaults_from(&["log.cleaner.min.compaction.lag.ms"]).says("A record is not compacted before it is so old."),
            int("min.insync.replicas").is("1").from(1).defaults_from(&["min.insync.replicas"]).says("How many replicas must be in sync for an append with acks=all."),
            long("retention.bytes").is("-1").defaults_from(&["log.retention.bytes"]).says("Size of a partition above which its oldest segments are removed; below 0 for no limit."),
            long("retention.ms").is("604800000").from(-1).defaults_from(&["log.retention.ms", "log.retention.minutes", "log.retention.hours"]).says("Age at which segments are removed, or -1 for never."),
            int("segment.bytes").is("1073741824").from(1_048_576).defaults_from(&["log.segment.bytes"]).says("Size at which a segment is sealed. The log uses at least 64 KiB, whatever this says."),
            long("segment.jitter.ms").is("0").from(0).defaults_from(&["log.roll.jitter.ms", "log.roll.jitter.hours"]).says("How much earlier than segment.ms says a segment may be sealed, so that not all are at once."),
            long("segment.ms").is("604800000").from(1).defaults_from(&["log.roll.ms", "log.roll.hours"]).says("Age at which a segment is sealed."),
            boolean("unclean.leader.election.enable").is("false").defaults_from(&["unclean.leader.election.enable"]).says("Whether a replica out of sync may lead where no other is left, which loses what it does not have."),
            long("flush.bytes").is("262144").from(1).defaults_from(&["log.flush.interval.bytes"]).says("With write.caching, the most acknowledged data that is not durable. Kafka does not have this setting."),
            boolean("write.caching").is("false").defaults_from(&["log.write.caching"]).says("Acknowledge from memory, before the device has the data. Kafka does not have this setting."),
        ],
    },
    Family {
        help: "Old segments in a remote store.",
        without_effect: Some("all data is on the broker's own disks"),
        rows: &[
            long("local.retention.bytes").is("-2").from(-2).defaults_from(&["log.local.retention.bytes"]),
            long("local.retention.ms").is("-2").from(-2).defaults_from(&["log.local.retention.ms"]),
            boolean("remote.log.copy.disable").is("false"),
            boolean("remote.log.delete.on.disable").is("false"),
            boolean("remote.storage.enable").is("false"),
        ],
    },
    Family {
        help: "Files and indexes of a log.",
        without_effect: Some("logs have a layout of their own, with nothing of this to set"),
        rows: &[
            long("file.delete.delay.ms").is("60000").from(0).defaults_from(&["log.segment.delete.delay.ms"]),
            int("index.interval.bytes").is("4096").from(0).defaults_from(&["log.index.interval.bytes"]),
            int("internal.segment.bytes").internal(),
            boolean("preallocate").is("false").defaults_from(&["log.preallocate"]),
            int("segment.index.bytes").is("10485760").from(4).defaults_from(&["log.index.size.max.bytes"]),
        ],
    },
];
