//! Settings of older Kafka releases and of clients that are not in the catalogue, and their
//! replacements.

/// A group of removed settings and the advice shown for them.
struct RemovedSettings {
    /// Full names, or prefixes that end with a dot.
    names: &'static [&'static str],
    advice: &'static str,
}

const REMOVED: [RemovedSettings; 9] = [
    RemovedSettings {
        names: &[
            "sasl.mechanism",
            "sasl.password",
            "sasl.username",
            "security.protocol",
            "ssl.ca.location",
            "ssl.enabled.mechanisms",
        ],
        advice: "Kafka's brokers ignore them too: a listener gets its protocol from listener.security.protocol.map",
    },
    RemovedSettings {
        names: &["zookeeper."],
        advice: "there is no ZooKeeper: brokers of a cluster have controller.quorum.voters, cluster.id and certificates, which \
                  `millctl certs` makes and prints",
    },
    RemovedSettings {
        names: &["host.name", "port"],
        advice: "write listeners = \"HOST:PORT\"",
    },
    RemovedSettings {
        names: &["advertised.host.name", "advertised.port"],
        advice: "write advertised.listeners = \"HOST:PORT\"",
    },
    RemovedSettings {
        names: &["log.message.timestamp.difference.max.ms"],
        advice: "write log.message.timestamp.before.max.ms and log.message.timestamp.after.max.ms",
    },
    RemovedSettings {
        names: &["quota.producer.default", "quota.consumer.default"],
        advice: "set it with `kafka-configs.sh --entity-type clients --entity-default` as producer_byte_rate or consumer_byte_rate",
    },
    RemovedSettings {
        names: &["inter.broker.protocol.version"],
        advice: "`kafka-features.sh upgrade` raises the feature level after all brokers are upgraded",
    },
    RemovedSettings {
        names: &[
            "log.message.format.version",
            "log.message.downconversion.enable",
        ],
        advice: "records are always stored and sent in message format v2 (Kafka 0.11 and later)",
    },
    RemovedSettings {
        names: &[
            "control.plane.listener.name",
            "broker.id.generation.enable",
            "reserved.broker.max.id",
        ],
        advice: "brokers communicate over QUIC and are identified by node.id",
    },
];

/// Returns the advice for `name`, which is not in the catalogue, or `None` if it is not a known
/// former setting.
pub(super) fn advice_for(name: &str) -> Option<&'static str> {
    let matches =
        |pattern: &&str| *pattern == name || pattern.ends_with('.') && name.starts_with(*pattern);
    let removed = REMOVED
        .iter()
        .find(|removed| removed.names.iter().any(matches));
    removed.map(|removed| removed.advice)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue;

    #[test]
    fn removed_kafka_settings_name_their_replacement() {
        for (name, part) in [
            (
                "zookeeper.connection.timeout.ms",
                "controller.quorum.voters",
            ),
            ("port", "listeners = "),
            ("security.protocol", "listener.security.protocol.map"),
        ] {
            let advice = advice_for(name).unwrap_or_default();
            assert!(advice.contains(part), "{name}: {advice}");
        }
        for name in [
            "ports",
            "zookeeper",
            "listener.name.a.b.c",
            "confluent.license",
            "",
        ] {
            assert_eq!(advice_for(name), None, "{name}");
        }
    }

    #[test]
    fn current_kafka_settings_are_in_the_catalogue() {
        let names = REMOVED.iter().flat_map(|removed| removed.names);
        for name in names {
            assert!(catalogue::broker(name).is_none(), "{name}");
        }
    }
}
