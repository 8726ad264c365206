//! The settings of share groups, retries and dead letters.

use super::row::{Family, boolean, int, string};

/// The settings of one group.
pub(super) const GROUP: &[Family] = &[Family {
    help: "",
    no_effect_reason: None,
    rows: &[
        string("share.auto.offset.reset").with_default("latest").description("Where a share group starts in a topic that is new to it: latest, earliest, or by_duration: with an ISO 8601 duration."),
        int("share.delivery.count.limit").with_default("5").at_least(2).defaults_from(&["group.share.delivery.count.limit"]).description("Maximum number of times that a share group delivers a record."),
        int("share.heartbeat.interval.ms").with_default("5000").at_least(1).defaults_from(&["group.share.heartbeat.interval.ms"]).description("Heartbeat interval for members of a share group."),
        string("share.isolation.level").with_default("read_uncommitted").one_of(&["read_committed", "read_uncommitted"]).description("Whether a share group receives records of open and aborted transactions."),
        int("share.partition.max.record.locks").with_default("2000").at_least(100).defaults_from(&["group.share.partition.max.record.locks"]).description("Maximum number of records of one partition that a share group can hold at a time."),
        int("share.record.lock.duration.ms").with_default("30000").at_least(1_000).defaults_from(&["group.share.record.lock.duration.ms"]).description("Time that a share consumer has to acknowledge a record before it is delivered again."),
        boolean("share.renew.acknowledge.enable").with_default("true").description("Whether share consumers may renew their locks."),
        int("share.session.timeout.ms").with_default("45000").at_least(1).defaults_from(&["group.share.session.timeout.ms"]).description("Time without a heartbeat after which a member is removed from a share group."),
        int("share.retry.backoff.ms").with_default("0").at_least(0).defaults_from(&["group.share.retry.backoff.ms"]).description("Delay before the second delivery of a record, or 0 for none. It doubles with each further delivery. Kafka does not have this setting."),
        int("share.retry.backoff.max.ms").with_default("900000").at_least(0).defaults_from(&["group.share.retry.backoff.max.ms"]).description("Maximum delay between two deliveries of a record. Kafka does not have this setting."),
        boolean("errors.deadletterqueue.copy.record.enable").with_default("false").description("Whether a dead letter contains the key, value and headers of its record."),
        boolean("errors.deadletterqueue.redrive.overwrite.enable").with_default("false").description("Whether dead letters are sent back to compacted topics, where they replace newer values of their keys. Kafka does not have this setting."),
        string("errors.deadletterqueue.topic.name").with_default("").description("The topic for records that were rejected or reached the delivery limit, or empty for none."),
    ],
}];

/// The broker's defaults and limits.
pub(super) const BROKER: &[Family] = &[Family {
    help: "",
    no_effect_reason: None,
    rows: &[
        int("group.share.delivery.count.limit").with_default("5").within(2, 10).description("Maximum number of times that a share group delivers a record."),
        int("group.share.heartbeat.interval.ms").with_default("5000").at_least(1).description("Heartbeat interval for members of a share group."),
        int("group.share.max.delivery.count.limit").with_default("10").within(5, 25).description("Maximum share.delivery.count.limit that can be configured for a group."),
        int("group.share.max.heartbeat.interval.ms").with_default("15000").at_least(1).description("Maximum share.heartbeat.interval.ms that can be configured for a group."),
        int("group.share.max.partition.max.record.locks").with_default("4000").within(2_000, 10_000).description("Maximum share.partition.max.record.locks that can be configured for a group."),
        int("group.share.max.record.lock.duration.ms").with_default("60000").within(30_000, 3_600_000).description("Maximum share.record.lock.duration.ms that can be configured for a group."),
        int("group.share.max.session.timeout.ms").with_default("60000").at_least(1).description("Maximum share.session.timeout.ms that can be configured for a group."),
        int("group.share.max.share.sessions").with_default("2000").at_least(1).description("Maximum number of share sessions of Kafka and native clients on this broker."),
        int("group.share.max.size").with_default("1000").within(1, 1_000).description("Maximum number of members of a share group. Kafka's default is 200."),
        int("group.share.min.delivery.count.limit").with_default("2").within(2, 5).description("Minimum share.delivery.count.limit that can be configured for a group."),
        int("group.share.min.heartbeat.interval.ms").with_default("5000").at_least(1).description("Minimum share.heartbeat.interval.ms that can be configured for a group."),
        int("group.share.min.partition.max.record.locks").with_default("100").within(100, 2_000).description("Minimum share.partition.max.record.locks that can be configured for a group."),
        int("group.share.min.record.lock.duration.ms").with_default("15000").within(1_000, 30_000).description("Minimum share.record.lock.duration.ms that can be configured for a group."),
        int("group.share.min.session.timeout.ms").with_default("45000").at_least(1).description("Minimum share.session.timeout.ms that can be configured for a group."),
        int("group.share.partition.max.record.locks").with_default("2000").within(100, 10_000).description("Maximum number of records of one partition that a share group can hold at a time."),
        int("group.share.record.lock.duration.ms").with_default("30000").within(1_000, 3_600_000).description("Time that a share consumer has to acknowledge a record before it is delivered again."),
        int("group.share.session.timeout.ms").with_default("45000").at_least(1).description("Time without a heartbeat after which a member is removed from a share group."),
        int("group.share.retry.backoff.ms").with_default("0").at_least(0).description("Delay before the second delivery of a record, or 0 for none. It doubles with each further delivery. Kafka does not have this setting."),
        int("group.share.retry.backoff.max.ms").with_default("900000").at_least(0).description("Maximum delay between two deliveries of a record. Kafka does not have this setting."),
        boolean("errors.deadletterqueue.auto.create.topics.enable").with_default("false").description("Whether a missing dead-letter topic is created."),
        string("errors.deadletterqueue.topic.name.prefix").with_default("dlq.").description("The prefix that the name of a dead-letter topic must have when it is set."),
    ],
}];
