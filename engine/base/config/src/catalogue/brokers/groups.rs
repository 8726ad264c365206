//! Kafka settings for the group and transaction coordinators that have no effect in Millrace.

use super::super::row::{Family, boolean, int, list, long, short, string};

pub(super) const FAMILIES: &[Family] = &[
    Family {
        help: "The transaction coordinator and its state log.",
        no_effect_reason: Some("the transaction coordinator does not use it"),
        rows: &[
            int("add.partitions.to.txn.retry.backoff.ms")
                .with_default("20")
                .at_least(1),
            int("transaction.abort.timed.out.transaction.cleanup.interval.ms")
                .with_default("10000")
                .at_least(1),
            boolean("transaction.partition.verification.enable")
                .with_default("true")
                .cluster_wide(),
            int("transaction.remove.expired.transaction.cleanup.interval.ms")
                .with_default("3600000")
                .at_least(1),
            int("transaction.state.log.load.buffer.size")
                .with_default("5242880")
                .at_least(1),
            int("transaction.state.log.min.isr")
                .with_default("2")
                .at_least(1),
            boolean("transaction.two.phase.commit.enable").with_default("false"),
        ],
    },
    Family {
        help: "Internals of share groups.",
        no_effect_reason: Some(
            "partition leaders store the state of share groups, and the assignor is built in",
        ),
        rows: &[
            int("group.share.assignment.interval.ms")
                .with_default("1000")
                .at_least(0)
                .cluster_wide(),
            list("group.share.assignors").with_default("simple"),
            int("group.share.initialize.retry.interval.ms")
                .with_default("30000")
                .at_least(1)
                .internal(),
            int("group.share.max.assignment.interval.ms")
                .with_default("15000")
                .at_least(0),
            int("group.share.min.assignment.interval.ms")
                .with_default("0")
                .at_least(0),
            string("group.share.persister.class.name")
                .with_default("org.apache.kafka.server.share.persister.DefaultStatePersister")
                .internal(),
            int("share.coordinator.append.linger.ms")
                .with_default("-1")
                .at_least(-1),
            int("share.coordinator.cached.buffer.max.bytes")
                .with_default("1048588")
                .at_least(524_288)
                .cluster_wide(),
            int("share.coordinator.cold.partition.snapshot.interval.ms")
                .with_default("300000")
                .at_least(1)
                .internal(),
            int("share.coordinator.load.buffer.size")
                .with_default("5242880")
                .at_least(1),
            int("share.coordinator.snapshot.update.records.per.snapshot")
                .with_default("500")
                .within(0, 500),
            int("share.coordinator.state.topic.compression.codec").with_default("0"),
            short("share.coordinator.state.topic.min.isr")
                .with_default("2")
                .at_least(1),
            int("share.coordinator.state.topic.num.partitions")
                .with_default("50")
                .at_least(1),
            int("share.coordinator.state.topic.prune.interval.ms")
                .with_default("300000")
                .at_least(1)
                .internal(),
            short("share.coordinator.state.topic.replication.factor")
                .with_default("3")
                .at_least(1),
            int("share.coordinator.state.topic.segment.bytes")
                .with_default("104857600")
                .at_least(1),
            int("share.coordinator.threads")
                .with_default("1")
                .at_least(1),
            int("share.coordinator.write.timeout.ms")
                .with_default("5000")
                .at_least(1),
            int("share.fetch.purgatory.purge.interval.requests").with_default("1000"),
        ],
    },
    Family {
        help: "Time for which changes are collected before a new task assignment is computed.",
        no_effect_reason: Some("the assignment is computed on the first heartbeat that needs it"),
        rows: &[
            int("group.streams.assignment.interval.ms")
                .with_default("1000")
                .at_least(0)
                .cluster_wide(),
            int("group.streams.max.assignment.interval.ms")
                .with_default("15000")
                .at_least(0),
            int("group.streams.min.assignment.interval.ms")
                .with_default("0")
                .at_least(0),
        ],
    },
    Family {
        help: "Internals of the group coordinator.",
        no_effect_reason: Some(
            "each shard coordinates its own groups and has no threads or buffers to configure",
        ),
        rows: &[
            int("group.consumer.assignment.interval.ms")
                .with_default("1000")
                .at_least(0)
                .cluster_wide(),
            int("group.consumer.max.assignment.interval.ms")
                .with_default("15000")
                .at_least(0),
            int("group.consumer.min.assignment.interval.ms")
                .with_default("0")
                .at_least(0),
            int("group.consumer.regex.refresh.interval.ms")
                .with_default("600000")
                .at_least(10_000)
                .internal(),
            int("group.coordinator.append.linger.ms")
                .with_default("-1")
                .at_least(-1),
            int("group.coordinator.background.threads")
                .with_default("2")
                .at_least(1),
            int("group.coordinator.cached.buffer.max.bytes")
                .with_default("1048588")
                .at_least(524_288)
                .cluster_wide(),
            list("group.coordinator.rebalance.protocols")
                .with_default("classic,consumer,streams")
                .one_of(&["consumer", "classic", "share", "streams"]),
            int("group.coordinator.threads")
                .with_default("4")
                .at_least(1),
            int("offsets.commit.timeout.ms")
                .with_default("5000")
                .at_least(1),
            int("offsets.load.buffer.size")
                .with_default("5242880")
                .at_least(1),
            long("offsets.retention.check.interval.ms")
                .with_default("600000")
                .at_least(1),
            int("offsets.topic.compression.codec").with_default("0"),
        ],
    },
];
