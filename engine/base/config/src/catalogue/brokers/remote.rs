//! Kafka settings for tiered storage.

use super::super::row::{Family, boolean, double, int, long, string};

pub(super) const FAMILIES: &[Family] = &[
    Family {
        help: "Whether the broker has tiered storage. Setting remote.storage.url enables it.",
        no_effect_reason: None,
        rows: &[
            boolean("remote.log.storage.system.enable").with_default("false"),
        ],
    },
    Family {
        help: "Maximum bytes per second that a broker uploads to the object store.",
        no_effect_reason: None,
        rows: &[
            long("remote.log.manager.copy.max.bytes.per.second").with_default("9223372036854775807").at_least(1).cluster_wide(),
        ],
    },
    Family {
        help: "Maximum bytes per second that a broker reads from object stores for consumers.",
        no_effect_reason: None,
        rows: &[
            long("remote.log.manager.fetch.max.bytes.per.second").with_default("9223372036854775807").at_least(1).cluster_wide(),
        ],
    },
    Family {
        help: "Timeouts of requests that read from the object store.",
        no_effect_reason: None,
        rows: &[
            int("remote.fetch.max.wait.ms").with_default("500").at_least(1).cluster_wide(),
            long("remote.list.offsets.request.timeout.ms").with_default("30000").at_least(1).cluster_wide(),
        ],
    },
    Family {
        help: "Start offset of a new replica of a tiered partition.",
        no_effect_reason: Some("a new replica always copies the local part of the log"),
        rows: &[
            boolean("follower.fetch.last.tiered.offset.enable").with_default("false").cluster_wide(),
        ],
    },
    Family {
        help: "Plugins, threads and caches of Kafka's tiered storage.",
        no_effect_reason: Some("tiered storage is built in and is configured with the remote.storage settings"),
        rows: &[
            long("remote.log.index.file.cache.total.size.bytes").with_default("1073741824").at_least(1).cluster_wide(),
            long("remote.log.index.file.cache.ttl.ms").with_default("900000").at_least(-1).internal(),
            int("remote.log.manager.copier.thread.pool.size").with_default("10").at_least(1).cluster_wide(),
            int("remote.log.manager.copy.quota.window.num").with_default("11").at_least(1),
            int("remote.log.manager.copy.quota.window.size.seconds").with_default("1").at_least(1),
            int("remote.log.manager.expiration.thread.pool.size").with_default("10").at_least(1).cluster_wide(),
            int("remote.log.manager.fetch.quota.window.num").with_default("11").at_least(1),
            int("remote.log.manager.fetch.quota.window.size.seconds").with_default("1").at_least(1),
            int("remote.log.manager.follower.thread.pool.size").with_default("2").at_least(1).cluster_wide(),
            long("remote.log.manager.task.interval.ms").with_default("30000").at_least(1),
            long("remote.log.manager.task.retry.backoff.max.ms").with_default("30000").at_least(1).internal(),
            long("remote.log.manager.task.retry.backoff.ms").with_default("500").at_least(1).internal(),
            double("remote.log.manager.task.retry.jitter").with_default("0.2").within(0, 1).internal(),
            int("remote.log.manager.thread.pool.size").with_default("2").at_least(1),
            int("remote.log.metadata.custom.metadata.max.bytes").with_default("128").at_least(0),
            string("remote.log.metadata.manager.class.name").with_default("org.apache.kafka.server.log.remote.metadata.storage.TopicBasedRemoteLogMetadataManager"),
            string("remote.log.metadata.manager.class.path"),
            string("remote.log.metadata.manager.impl.prefix").with_default("rlmm.config."),
            string("remote.log.metadata.manager.listener.name"),
            int("remote.log.reader.max.pending.tasks").with_default("100").at_least(1),
            int("remote.log.reader.threads").with_default("10").at_least(1).cluster_wide(),
            string("remote.log.storage.manager.class.name"),
            string("remote.log.storage.manager.class.path"),
            string("remote.log.storage.manager.impl.prefix").with_default("rsm.config."),
        ],
    },
];
