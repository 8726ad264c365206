//! Kafka settings for sockets, requests and metrics that have no effect in Millrace.

use super::super::row::{Family, boolean, class, int, list, long, string};

pub(super) const FAMILIES: &[Family] = &[
    Family {
        help: "Java plugin classes for policies, authorization and configuration.",
        without_effect: Some("Java plugins are not supported"),
        rows: &[
            class("alter.config.policy.class.name").only(&[]),
            class("client.quota.callback.class").only(&[]),
            list("config.providers").is("").everywhere(),
            class("create.topic.policy.class.name").only(&[]),
        ],
    },
    Family {
        help: "Limits on the connections from one address.",
        without_effect: Some(
            "connections are limited by max.connections, for the broker and for each listener, and not by address",
        ),
        rows: &[
            int("max.connections.per.ip").is("2147483647").only(&[]),
            string("max.connections.per.ip.overrides").is("").only(&[]),
        ],
    },
    Family {
        help: "Socket buffers and timeouts.",
        without_effect: Some(
            "the broker sizes its buffers to the incoming data and leaves socket buffers to the operating system",
        ),
        rows: &[
            int("request.timeout.ms").is("30000"),
            long("socket.connection.setup.timeout.max.ms").is("30000"),
            long("socket.connection.setup.timeout.ms").is("10000"),
            int("socket.listen.backlog.size").is("50").from(1),
            int("socket.receive.buffer.bytes").is("102400"),
            int("socket.send.buffer.bytes").is("102400"),
        ],
    },
    Family {
        help: "Limits on individual requests.",
        without_effect: Some(
            "requests are limited by the memory budget of a shard, shard.memory.bytes",
        ),
        rows: &[
            int("fetch.max.bytes").is("57671680").from(1_024),
            int("max.incremental.fetch.session.cache.slots")
                .is("1000")
                .from(0),
            int("max.request.partition.size.limit").is("2000").from(1),
        ],
    },
    Family {
        help: "Java metrics reporters.",
        without_effect: Some("metrics are served over HTTP at the address in the `http` setting"),
        rows: &[
            int("kafka.metrics.polling.interval.secs").is("10").from(1),
            list("kafka.metrics.reporters").is(""),
            list("metric.reporters")
                .is("org.apache.kafka.common.metrics.JmxReporter")
                .everywhere(),
            int("metrics.num.samples").is("2").from(1),
            string("metrics.recording.level").is("INFO"),
            long("metrics.sample.window.ms").is("30000").from(1),
            int("telemetry.max.bytes").is("1048576").from(1),
        ],
    },
    Family {
        help: "Producer ID expiration checks and unstable protocol versions.",
        without_effect: Some(
            "producer expiration is checked every log.retention.check.interval.ms, and only stable versions are offered",
        ),
        rows: &[
            int("producer.id.expiration.check.interval.ms")
                .is("600000")
                .from(1)
                .internal(),
            boolean("unstable.api.versions.enable")
                .is("false")
                .internal(),
            boolean("unstable.feature.versions.enable")
                .is("false")
                .internal(),
        ],
    },
];
