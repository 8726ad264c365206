//! Kafka settings for sockets, requests and metrics that have no effect in Millrace.

use super::super::row::{Family, boolean, class, int, list, long, string};

pub(super) const FAMILIES: &[Family] = &[
    Family {
        help: "Java plugin classes for policies, authorization and configuration.",
        no_effect_reason: Some("Java plugins are not supported"),
        rows: &[
            class("alter.config.policy.class.name").tolerate_only(&[]),
            class("client.quota.callback.class").tolerate_only(&[]),
            list("config.providers").with_default("").cluster_wide(),
            class("create.topic.policy.class.name").tolerate_only(&[]),
        ],
    },
    Family {
        help: "Limits on the connections from one address.",
        no_effect_reason: Some(
            "connections are limited by max.connections, for the broker and for each listener, and not by address",
        ),
        rows: &[
            int("max.connections.per.ip")
                .with_default("2147483647")
                .tolerate_only(&[]),
            string("max.connections.per.ip.overrides")
                .with_default("")
                .tolerate_only(&[]),
        ],
    },
    Family {
        help: "Socket buffers and timeouts.",
        no_effect_reason: Some(
            "the broker sizes its buffers to the incoming data and leaves socket buffers to the operating system",
        ),
        rows: &[
            int("request.timeout.ms").with_default("30000"),
            long("socket.connection.setup.timeout.max.ms").with_default("30000"),
            long("socket.connection.setup.timeout.ms").with_default("10000"),
            int("socket.listen.backlog.size")
                .with_default("50")
                .at_least(1),
            int("socket.receive.buffer.bytes").with_default("102400"),
            int("socket.send.buffer.bytes").with_default("102400"),
        ],
    },
    Family {
        help: "Limits on individual requests.",
        no_effect_reason: Some(
            "requests are limited by the memory budget of a shard, shard.memory.bytes",
        ),
        rows: &[
            int("fetch.max.bytes")
                .with_default("57671680")
                .at_least(1_024),
            int("max.incremental.fetch.session.cache.slots")
                .with_default("1000")
                .at_least(0),
            int("max.request.partition.size.limit")
                .with_default("2000")
                .at_least(1),
        ],
    },
    Family {
        help: "Java metrics reporters.",
        no_effect_reason: Some("metrics are served over HTTP at the address in the `http` setting"),
        rows: &[
            int("kafka.metrics.polling.interval.secs")
                .with_default("10")
                .at_least(1),
            list("kafka.metrics.reporters").with_default(""),
            list("metric.reporters")
                .with_default("org.apache.kafka.common.metrics.JmxReporter")
                .cluster_wide(),
            int("metrics.num.samples").with_default("2").at_least(1),
            string("metrics.recording.level").with_default("INFO"),
            long("metrics.sample.window.ms")
                .with_default("30000")
                .at_least(1),
            int("telemetry.max.bytes")
                .with_default("1048576")
                .at_least(1),
        ],
    },
    Family {
        help: "Producer ID expiration checks and unstable protocol versions.",
        no_effect_reason: Some(
            "producer expiration is checked every log.retention.check.interval.ms, and only stable versions are offered",
        ),
        rows: &[
            int("producer.id.expiration.check.interval.ms")
                .with_default("600000")
                .at_least(1)
                .internal(),
            boolean("unstable.api.versions.enable")
                .with_default("false")
                .internal(),
            boolean("unstable.feature.versions.enable")
                .with_default("false")
                .internal(),
        ],
    },
];
