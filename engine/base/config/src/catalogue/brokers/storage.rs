//! Kafka settings for logs and threads that have no effect in Millrace.

use super::super::row::{Family, boolean, double, int, long};

pub(super) const FAMILIES: &[Family] = &[
    Family {
        help: "Internals of log compaction.",
        no_effect_reason: Some("each shard compacts its own logs incrementally between requests"),
        rows: &[
            long("log.cleaner.backoff.ms")
                .with_default("15000")
                .at_least(0)
                .cluster_wide(),
            double("log.cleaner.io.buffer.load.factor")
                .with_default("0.9")
                .cluster_wide(),
            int("log.cleaner.io.buffer.size")
                .with_default("524288")
                .at_least(0)
                .cluster_wide(),
            double("log.cleaner.io.max.bytes.per.second")
                .with_default("1.7976931348623157E308")
                .cluster_wide(),
            int("log.cleaner.threads")
                .with_default("1")
                .at_least(0)
                .cluster_wide(),
        ],
    },
    Family {
        help: "Log files and indexes.",
        no_effect_reason: Some("Millrace has its own log format, to which this does not apply"),
        rows: &[
            int("log.flush.offset.checkpoint.interval.ms")
                .with_default("60000")
                .at_least(0),
            long("log.flush.scheduler.interval.ms").with_default("9223372036854775807"),
            int("log.flush.start.offset.checkpoint.interval.ms")
                .with_default("60000")
                .at_least(0),
            int("log.index.interval.bytes")
                .with_default("4096")
                .at_least(0)
                .cluster_wide(),
            int("log.index.size.max.bytes")
                .with_default("10485760")
                .at_least(4)
                .cluster_wide(),
            long("log.initial.task.delay.ms")
                .with_default("30000")
                .at_least(0)
                .internal(),
            boolean("log.preallocate")
                .with_default("false")
                .cluster_wide(),
            long("log.segment.delete.delay.ms")
                .with_default("60000")
                .at_least(0)
                .cluster_wide(),
        ],
    },
    Family {
        help: "Thread pools and request queues.",
        no_effect_reason: Some(
            "each core runs one shard, which has no thread pools or queues to configure",
        ),
        rows: &[
            int("background.threads")
                .with_default("10")
                .at_least(1)
                .cluster_wide(),
            int("delete.records.purgatory.purge.interval.requests").with_default("1"),
            int("fetch.purgatory.purge.interval.requests").with_default("1000"),
            int("num.io.threads")
                .with_default("8")
                .at_least(1)
                .cluster_wide(),
            int("num.network.threads")
                .with_default("3")
                .at_least(1)
                .cluster_wide(),
            int("num.recovery.threads.per.data.dir")
                .with_default("2")
                .at_least(1)
                .cluster_wide(),
            int("producer.purgatory.purge.interval.requests").with_default("1000"),
            long("queued.max.request.bytes").with_default("-1"),
            int("queued.max.requests").with_default("500").at_least(1),
        ],
    },
];
