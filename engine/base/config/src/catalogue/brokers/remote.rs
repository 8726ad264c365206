//! Kafka settings for tiered storage.

use super::super::row::{Family, boolean, double, int, long, string};

pub(super) const FAMILIES: &[Family] = &[
    Family {
        help: "Whether the broker has tiered storage. Setting remote.storage.url enables it.",
        without_effect: None,
        rows: &[
            boolean("remote.log.storage.system.enable").is("false"),
        ],
    },
    Family {
        help: "Maximum bytes per second that a broker uploads to the object store.",
        without_effect: None,
        rows: &[
            long("remote.log.manager.copy.max.bytes.per.second").is("9223372036854775807").from(1).everywhere(),
        ],
    },
    Family {
        help: "Maximum bytes per second that a broker reads from object stores for consumers.",
        without_effect: None,
        rows: &[
            long("remote.log.manager.fetch.max.bytes.per.second").is("9223372036854775807").from(1).everywhere(),
        ],
    },
    Family {
        help: "Timeouts of requests that read from the object store.",
        without_effect: None,
        rows: &[
            int("remote.fetch.max.wait.ms").is("500").from(1).everywhere(),
            long("remote.list.offsets.request.timeout.ms").is("30000").from(1).everywhere(),
        ],
    },
    Family {
        help: "Start offset of a new replica of a tiered partition.",
        without_effect: Some("a new replica always copies the local part of the log"),
        rows: &[
            boolean("follower.fetch.last.tiered.offset.enable").is("false").everywhere(),
        ],
    },
    Family {
        help: "Plugins, threads and caches of Kafka's tiered storage.",
        without_effect: Some("tiered storage is built in and is configured with the remote.storage settings"),
        rows: &[
            long("remote.log.index.file.cache.total.size.bytes").is("1073741824").from(1).everywhere(),
            long("remote.log.index.file.cache.ttl.ms").is("900000").from(-1).internal(),
            int("remote.log.manager.copier.thread.pool.size").is("10").from(1).everywhere(),
            int("remote.log.manager.copy.quota.window.num").is("11").from(1),
            int("remote.log.manager.copy.quota.window.size.seconds").is("1").from(1),
            int("remote.log.manager.expiration.thread.pool.size").is("10").from(1).everywhere(),
            int("remote.log.manager.fetch.quota.window.num").is("11").from(1),
            int("remote.log.manager.fetch.quota.window.size.seconds").is("1").from(1),
            int("remote.log.manager.follower.thread.pool.size").is("2").from(1).everywhere(),
            long("remote.log.manager.task.interval.ms").is("30000").from(1),
            long("remote.log.manager.task.retry.backoff.max.ms").is("30000").from(1).internal(),
            long("remote.log.manager.task.retry.backoff.ms").is("500").from(1).internal(),
            double("remote.log.manager.task.retry.jitter").is("0.2").within(0, 1).internal(),
            int("remote.log.manager.thread.pool.size").is("2").from(1),
            int("remote.log.metadata.custom.metadata.max.bytes").is("128").from(0),
            string("remote.log.metadata.manager.class.name").is("org.apache.kafka.server.log.remote.metadata.storage.TopicBasedRemoteLogMetadataManager"),
            string("remote.log.metadata.manager.class.path"),
            string("remote.log.metadata.manager.impl.prefix").is("rlmm.config."),
            string("remote.log.metadata.manager.listener.name"),
            int("remote.log.reader.max.pending.tasks").is("100").from(1),
            int("remote.log.reader.threads").is("10").from(1).everywhere(),
            string("remote.log.storage.manager.class.name"),
            string("remote.log.storage.manager.class.path"),
            string("remote.log.storage.manager.impl.prefix").is("rsm.config."),
        ],
    },
];
