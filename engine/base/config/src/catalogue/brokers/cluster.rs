//! Kafka settings for metadata and replication that have no effect in Millrace.

use super::super::row::{Family, boolean, int, list, long};

pub(super) const FAMILIES: &[Family] = &[
    Family {
        help: "Moving replicas between the log directories of a broker.",
        no_effect_reason: Some("each shard copies one replica at a time"),
        rows: &[int("num.replica.alter.log.dirs.threads")],
    },
    Family {
        help: "The cluster metadata log and the controller quorum.",
        no_effect_reason: Some("the metadata quorum chooses its own timeouts and sizes"),
        rows: &[
            boolean("controlled.shutdown.enable").with_default("true"),
            long("controller.performance.always.log.threshold.ms")
                .with_default("2000")
                .at_least(0)
                .internal(),
            long("controller.performance.sample.period.ms")
                .with_default("60000")
                .at_least(100)
                .internal(),
            int("controller.quorum.append.linger.ms")
                .with_default("25")
                .at_least(0),
            boolean("controller.quorum.auto.join.enable").with_default("false"),
            list("controller.quorum.bootstrap.servers").with_default(""),
            int("controller.quorum.election.backoff.max.ms")
                .with_default("1000")
                .at_least(0),
            int("controller.quorum.election.timeout.ms")
                .with_default("1000")
                .at_least(0),
            int("controller.quorum.fetch.max.bytes")
                .with_default("1048576")
                .at_least(1),
            int("controller.quorum.fetch.snapshot.max.bytes")
                .with_default("1048576")
                .at_least(1),
            int("controller.quorum.fetch.timeout.ms")
                .with_default("2000")
                .at_least(0),
            int("controller.quorum.request.timeout.ms")
                .with_default("2000")
                .at_least(0),
            int("controller.quorum.retry.backoff.ms")
                .with_default("20")
                .at_least(0),
            int("controller.socket.timeout.ms").with_default("30000"),
            list("early.start.listeners"),
            int("initial.broker.registration.timeout.ms").with_default("60000"),
            long("internal.metadata.delete.delay.millis")
                .with_default("60000")
                .internal(),
            int("internal.metadata.log.segment.bytes").internal(),
            int("internal.metadata.max.batch.size.in.bytes")
                .with_default("8388608")
                .internal(),
            long("leader.imbalance.check.interval.seconds")
                .with_default("300")
                .at_least(1),
            long("metadata.log.max.record.bytes.between.snapshots")
                .with_default("20971520")
                .at_least(1),
            long("metadata.log.max.snapshot.interval.ms")
                .with_default("3600000")
                .at_least(0),
            int("metadata.log.segment.bytes")
                .with_default("1073741824")
                .at_least(8_388_608),
            long("metadata.log.segment.ms").with_default("604800000"),
            int("metadata.max.idle.interval.ms")
                .with_default("500")
                .at_least(0),
            long("metadata.max.retention.bytes").with_default("104857600"),
            long("metadata.max.retention.ms").with_default("604800000"),
            long("server.max.startup.time.ms")
                .with_default("9223372036854775807")
                .at_least(0)
                .internal(),
            long("unclean.leader.election.interval.ms")
                .with_default("300000")
                .at_least(1)
                .internal(),
        ],
    },
    Family {
        help: "Follower fetch requests to the leader.",
        no_effect_reason: Some("leaders push records to their followers"),
        rows: &[
            int("num.replica.fetchers")
                .with_default("1")
                .at_least(1)
                .cluster_wide(),
            int("replica.fetch.backoff.ms")
                .with_default("1000")
                .at_least(0),
            int("replica.fetch.max.bytes")
                .with_default("1048576")
                .at_least(0),
            int("replica.fetch.min.bytes").with_default("1"),
            int("replica.fetch.response.max.bytes")
                .with_default("10485760")
                .at_least(0),
            int("replica.fetch.wait.max.ms").with_default("500"),
            long("replica.high.watermark.checkpoint.interval.ms").with_default("5000"),
            int("replica.socket.receive.buffer.bytes").with_default("65536"),
            int("replica.socket.timeout.ms").with_default("30000"),
        ],
    },
    Family {
        help: "The windows over which throttled replication is measured.",
        no_effect_reason: Some("replication throttles are enforced without windows"),
        rows: &[
            int("alter.log.dirs.replication.quota.window.num")
                .with_default("11")
                .at_least(1),
            int("alter.log.dirs.replication.quota.window.size.seconds")
                .with_default("1")
                .at_least(1),
            int("replication.quota.window.num")
                .with_default("11")
                .at_least(1),
            int("replication.quota.window.size.seconds")
                .with_default("1")
                .at_least(1),
        ],
    },
];
