//! Kafka settings for the group and transaction coordinators that have no effect in Millrace.

use super::super::row::{Family, boolean, int, list, long, short, string};

pub(super) const FAMILIES: &[Family] = &[
    Family {
        help: "The transaction coordinator and its state log.",
        without_effect: Some("the transaction coordinator does not use it"),
        rows: &[
            int("add.partitions.to.txn.retry.backoff.ms")
                .is("20")
                .from(1),
            int("transaction.abort.timed.out.transaction.cleanup.interval.ms")
                .is("10000")
                .from(1),
            boolean("transaction.partition.verification.enable")
                .is("true")
                .everywhere(),
            int("transaction.remove.expired.transaction.cleanup.interval.ms")
                .is("3600000")
                .from(1),
            int("transaction.state.log.load.buffer.size")
                .is("5242880")
                .from(1),
            int("transaction.state.log.min.isr").is("2").from(1),
            boolean("transaction.two.phase.commit.enable").is("false"),
        ],
    },
    Family {
        help: "Internals of share groups.",
        without_effect: Some(
            "partition leaders store the state of share groups, and the assignor is built in",
        ),
        rows: &[
            int("group.share.assignment.interval.ms")
                .is("1000")
                .from(0)
                .everywhere(),
            list("group.share.assignors").is("simple"),
            int("group.share.initialize.retry.interval.ms")
                .is("30000")
                .from(1)
                .internal(),
            int("group.share.max.assignment.interval.ms")
                .is("15000")
                .from(0),
            int("group.share.min.assignment.interval.ms")
                .is("0")
                .from(0),
            string("group.share.persister.class.name")
                .is("org.apache.kafka.server.share.persister.DefaultStatePersister")
                .internal(),
            int("share.coordinator.append.linger.ms").is("-1").from(-1),
            int("share.coordinator.cached.buffer.max.bytes")
                .is("1048588")
                .from(524_288)
                .everywhere(),
            int("share.coordinator.cold.partition.snapshot.interval.ms")
                .is("300000")
                .from(1)
                .internal(),
            int("share.coordinator.load.buffer.size")
                .is("5242880")
                .from(1),
            int("share.coordinator.snapshot.update.records.per.snapshot")
                .is("500")
                .within(0, 500),
            int("share.coordinator.state.topic.compression.codec").is("0"),
            short("share.coordinator.state.topic.min.isr")
                .is("2")
                .from(1),
            int("share.coordinator.state.topic.num.partitions")
                .is("50")
                .from(1),
            int("share.coordinator.state.topic.prune.interval.ms")
                .is("300000")
                .from(1)
                .internal(),
            short("share.coordinator.state.topic.replication.factor")
                .is("3")
                .from(1),
            int("share.coordinator.state.topic.segment.bytes")
                .is("104857600")
                .from(1),
            int("share.coordinator.threads").is("1").from(1),
            int("share.coordinator.write.timeout.ms").is("5000").from(1),
            int("share.fetch.purgatory.purge.interval.requests").is("1000"),
        ],
    },
    Family {
        help: "Time for which changes are collected before a new task assignment is computed.",
        without_effect: Some("the assignment is computed on the first heartbeat that needs it"),
        rows: &[
            int("group.streams.assignment.interval.ms")
                .is("1000")
                .from(0)
                .everywhere(),
            int("group.streams.max.assignment.interval.ms")
                .is("15000")
                .from(0),
            int("group.streams.min.assignment.interval.ms")
                .is("0")
                .from(0),
        ],
    },
    Family {
        help: "Internals of the group coordinator.",
        without_effect: Some(
            "each shard coordinates its own groups and has no threads or buffers to configure",
        ),
        rows: &[
            int("group.consumer.assignment.interval.ms")
                .is("1000")
                .from(0)
                .everywhere(),
            int("group.consumer.max.assignment.interval.ms")
                .is("15000")
                .from(0),
            int("group.consumer.min.assignment.interval.ms")
                .is("0")
                .from(0),
            int("group.consumer.regex.refresh.interval.ms")
                .is("600000")
                .from(10_000)
                .internal(),
            int("group.coordinator.append.linger.ms").is("-1").from(-1),
            int("group.coordinator.background.threads").is("2").from(1),
            int("group.coordinator.cached.buffer.max.bytes")
                .is("1048588")
                .from(524_288)
                .everywhere(),
            list("group.coordinator.rebalance.protocols")
                .is("classic,consumer,streams")
                .of(&["consumer", "classic", "share", "streams"]),
            int("group.coordinator.threads").is("4").from(1),
            int("offsets.commit.timeout.ms").is("5000").from(1),
            int("offsets.load.buffer.size").is("5242880").from(1),
            long("offsets.retention.check.interval.ms")
                .is("600000")
                .from(1),
            int("offsets.topic.compression.codec").is("0"),
        ],
    },
];
