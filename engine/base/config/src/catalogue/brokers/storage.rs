//! Kafka settings for logs and threads that have no effect in Millrace.

use super::super::row::{Family, boolean, double, int, long};

pub(super) const FAMILIES: &[Family] = &[
    Family {
        help: "Internals of log compaction.",
        without_effect: Some("each shard compacts its own logs incrementally between requests"),
        rows: &[
            long("log.cleaner.backoff.ms")
                .is("15000")
                .from(0)
                .everywhere(),
            double("log.cleaner.io.buffer.load.factor")
                .is("0.9")
                .everywhere(),
            int("log.cleaner.io.buffer.size")
                .is("524288")
                .from(0)
                .everywhere(),
            double("log.cleaner.io.max.bytes.per.second")
                .is("1.7976931348623157E308")
                .everywhere(),
            int("log.cleaner.threads").is("1").from(0).everywhere(),
        ],
    },
    Family {
        help: "Log files and indexes.",
        without_effect: Some("Millrace has its own log format, to which this does not apply"),
        rows: &[
            int("log.flush.offset.checkpoint.interval.ms")
                .is("60000")
                .from(0),
            long("log.flush.scheduler.interval.ms").is("9223372036854775807"),
            int("log.flush.start.offset.checkpoint.interval.ms")
                .is("60000")
                .from(0),
            int("log.index.interval.bytes")
                .is("4096")
                .from(0)
                .everywhere(),
            int("log.index.size.max.bytes")
                .is("10485760")
                .from(4)
                .everywhere(),
            long("log.initial.task.delay.ms")
                .is("30000")
                .from(0)
                .internal(),
            boolean("log.preallocate").is("false").everywhere(),
            long("log.segment.delete.delay.ms")
                .is("60000")
                .from(0)
                .everywhere(),
        ],
    },
    Family {
        help: "Thread pools and request queues.",
        without_effect: Some(
            "each core runs one shard, which has no thread pools or queues to configure",
        ),
        rows: &[
            int("background.threads").is("10").from(1).everywhere(),
            int("delete.records.purgatory.purge.interval.requests").is("1"),
            int("fetch.purgatory.purge.interval.requests").is("1000"),
            int("num.io.threads").is("8").from(1).everywhere(),
            int("num.network.threads").is("3").from(1).everywhere(),
            int("num.recovery.threads.per.data.dir")
                .is("2")
                .from(1)
                .everywhere(),
            int("producer.purgatory.purge.interval.requests").is("1000"),
            long("queued.max.request.bytes").is("-1"),
            int("queued.max.requests").is("500").from(1),
        ],
    },
];
