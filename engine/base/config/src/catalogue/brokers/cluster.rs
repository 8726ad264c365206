//! Kafka settings for metadata and replication that have no effect in Millrace.

use super::super::row::{Family, boolean, int, list, long};

pub(super) const FAMILIES: &[Family] = &[
    Family {
        help: "Moving replicas between the log directories of a broker.",
        without_effect: Some("each shard copies one replica at a time"),
        rows: &[int("num.replica.alter.log.dirs.threads")],
    },
    Family {
        help: "The cluster metadata log and the controller quorum.",
        without_effect: Some("the metadata quorum chooses its own timeouts and sizes"),
        rows: &[
            boolean("controlled.shutdown.enable").is("true"),
            long("controller.performance.always.log.threshold.ms")
                .is("2000")
                .from(0)
                .internal(),
            long("controller.performance.sample.period.ms")
                .is("60000")
                .from(100)
                .internal(),
            int("controller.quorum.append.linger.ms").is("25").from(0),
            boolean("controller.quorum.auto.join.enable").is("false"),
            list("controller.quorum.bootstrap.servers").is(""),
            int("controller.quorum.election.backoff.max.ms")
                .is("1000")
                .from(0),
            int("controller.quorum.election.timeout.ms")
                .is("1000")
                .from(0),
            int("controller.quorum.fetch.max.bytes")
                .is("1048576")
                .from(1),
            int("controller.quorum.fetch.snapshot.max.bytes")
                .is("1048576")
                .from(1),
            int("controller.quorum.fetch.timeout.ms").is("2000").from(0),
            int("controller.quorum.request.timeout.ms")
                .is("2000")
                .from(0),
            int("controller.quorum.retry.backoff.ms").is("20").from(0),
            int("controller.socket.timeout.ms").is("30000"),
            list("early.start.listeners"),
            int("initial.broker.registration.timeout.ms").is("60000"),
            long("internal.metadata.delete.delay.millis")
                .is("60000")
                .internal(),
            int("internal.metadata.log.segment.bytes").internal(),
            int("internal.metadata.max.batch.size.in.bytes")
                .is("8388608")
                .internal(),
            long("leader.imbalance.check.interval.seconds")
                .is("300")
                .from(1),
            long("metadata.log.max.record.bytes.between.snapshots")
                .is("20971520")
                .from(1),
            long("metadata.log.max.snapshot.interval.ms")
                .is("3600000")
                .from(0),
            int("metadata.log.segment.bytes")
                .is("1073741824")
                .from(8_388_608),
            long("metadata.log.segment.ms").is("604800000"),
            int("metadata.max.idle.interval.ms").is("500").from(0),
            long("metadata.max.retention.bytes").is("104857600"),
            long("metadata.max.retention.ms").is("604800000"),
            long("server.max.startup.time.ms")
                .is("9223372036854775807")
                .from(0)
                .internal(),
            long("unclean.leader.election.interval.ms")
                .is("300000")
                .from(1)
                .internal(),
        ],
    },
    Family {
        help: "Follower fetch requests to the leader.",
        without_effect: Some("leaders push records to their followers"),
        rows: &[
            int("num.replica.fetchers").is("1").from(1).everywhere(),
            int("replica.fetch.backoff.ms").is("1000").from(0),
            int("replica.fetch.max.bytes").is("1048576").from(0),
            int("replica.fetch.min.bytes").is("1"),
            int("replica.fetch.response.max.bytes")
                .is("10485760")
                .from(0),
            int("replica.fetch.wait.max.ms").is("500"),
            long("replica.high.watermark.checkpoint.interval.ms").is("5000"),
            int("replica.socket.receive.buffer.bytes").is("65536"),
            int("replica.socket.timeout.ms").is("30000"),
        ],
    },
    Family {
        help: "The windows over which quota usage is measured.",
        without_effect: Some("quotas and replication throttles are enforced without windows"),
        rows: &[
            int("alter.log.dirs.replication.quota.window.num")
                .is("11")
                .from(1),
            int("alter.log.dirs.replication.quota.window.size.seconds")
                .is("1")
                .from(1),
            int("controller.quota.window.num").is("11").from(1),
            int("controller.quota.window.size.seconds").is("1").from(1),
            int("quota.window.num").is("11").from(1),
            int("quota.window.size.seconds").is("1").from(1),
            int("replication.quota.window.num").is("11").from(1),
            int("replication.quota.window.size.seconds").is("1").from(1),
        ],
    },
];
