//! Interprets a name in a configuration as a Millrace key, a Kafka alias of a key, or a Kafka-only
//! setting.
//!
//! Some values in a `server.properties` need translation too. Its listeners include those of the
//! controller quorum, which in Millrace uses the QUIC listener. Settings that request encryption or
//! access control in an unsupported way are rejected with a reason, so that the broker never starts
//! with less security than requested.

use super::keys::KEYS;
use super::older_kafka;
use crate::catalogue::{self, Setting, Unit};

/// The interpretation of a name and its value.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Meaning {
    /// The entry sets a configuration key.
    Key {
        key: &'static str,
        text: String,
        /// If one source has several aliases of a key, the one with the lowest rank applies, as in
        /// Kafka.
        rank: u8,
    },
    /// The entry is not a key and is stored under its Kafka name.
    Kept {
        name: &'static str,
        text: String,
        has_effect: bool,
    },
    /// The setting existed only in older Kafka releases. The text says what to do instead.
    Gone(&'static str),
    /// The value is empty and sets nothing.
    Unset,
    /// The name is unknown.
    Unknown,
}

/// Looks up another value in the same source (file or environment) by name.
pub(super) type SourceLookup<'a> = &'a dyn Fn(&str) -> Option<&'a str>;

/// Interprets the entry `name = text`.
///
/// # Errors
/// The value is invalid or requests something that Millrace does not support. The error gives the
/// reason.
pub(super) fn meaning(name: &str, text: &str, beside: SourceLookup<'_>) -> Result<Meaning, String> {
    let text = text.trim();
    let known = KEYS.iter().find(|key| key.name == name);
    let Some(setting) = catalogue::broker(name) else {
        let of_older = || older_kafka::instead_of(name).map_or(Meaning::Unknown, Meaning::Gone);
        let own = |key| of_key(key, text.to_owned(), 0);
        return Ok(known.map_or_else(of_older, |key| own(key.name)));
    };
    // As in Kafka, an empty value means that the setting is not set.
    if text.is_empty() {
        return Ok(Meaning::Unset);
    }
    let text = match name {
        "listeners" | "advertised.listeners" => clients_listener(name, text, beside)?,
        "log.dirs" | "log.dir" => one_directory(text)?,
        "controller.quorum.voters" if is_alone(text, beside) => "none".to_owned(),
        "controller.quorum.bootstrap.servers" if is_of_a_cluster(text, beside) => {
            return Err(CONTROLLERS.to_owned());
        }
        "process.roles" if text.eq_ignore_ascii_case("controller") => {
            return Err(ONLY_CONTROLLER.to_owned());
        }
        "authorizer.class.name" => return authorizer(text),
        _ => text.to_owned(),
    };
    match known {
        Some(key) => Ok(of_key(key.name, text, 0)),
        None => heeded(setting, text),
    }
}

/// Kafka's built-in authorizers. Configuring one implies that every request must be authorized.
const AUTHORIZERS: [&str; 2] = [
    "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "kafka.security.authorizer.AclAuthorizer",
];

fn authorizer(name: &str) -> Result<Meaning, String> {
    match AUTHORIZERS.contains(&name) {
        true => Ok(of_key("security", "required".to_owned(), 1)),
        false => Err(format!(
            "Java plugins are not supported: ACLs work as in {}",
            AUTHORIZERS[0]
        )),
    }
}

fn of_key(key: &'static str, text: String, rank: u8) -> Meaning {
    Meaning::Key { key, text, rank }
}

/// Interprets a Kafka setting whose name is not a configuration key.
fn heeded(setting: Setting, text: String) -> Result<Meaning, String> {
    let Some((target, unit)) = setting.row.heeded_as else {
        let has_effect = setting.without_effect().is_none();
        let text = match setting.row.canonical(&text) {
            Err(legal) if has_effect => {
                return Err(format!("`{text}` is not a valid value: {legal}"));
            }
            canonical => canonical.unwrap_or(text),
        };
        let name = setting.row.name;
        return Ok(Meaning::Kept {
            name,
            text,
            has_effect,
        });
    };
    let text = in_unit(text, unit);
    if let Some(key) = KEYS.iter().find(|key| key.name == target) {
        let rank = match (unit, setting.row.name) {
            (Unit::Same, "log.dir") => 2,
            (Unit::Same, _) => 1,
            (Unit::Minutes, _) => 2,
            (Unit::Hours, _) => 3,
        };
        return Ok(of_key(key.name, text, rank));
    }
    match catalogue::broker(target) {
        Some(target) if target.row.heeded_as.is_none() => heeded(target, text),
        _ => Ok(Meaning::Unknown),
    }
}

/// Appends the setting's unit to a bare number. A negative number means unlimited in any unit.
fn in_unit(text: String, unit: Unit) -> String {
    let suffix = match unit {
        Unit::Same => return text,
        Unit::Minutes => "m",
        Unit::Hours => "h",
    };
    match text.parse::<i64>() {
        Ok(0..) => format!("{text}{suffix}"),
        Ok(_) => "-1".to_owned(),
        Err(_) => text,
    }
}

/// Accepts exactly one directory: partitions are spread over shards, not over directories.
fn one_directory(text: &str) -> Result<String, String> {
    let mut directories = text.split(',').map(str::trim).filter(|one| !one.is_empty());
    match (directories.next(), directories.next()) {
        (Some(only), None) => Ok(only.to_owned()),
        _ => Err("a broker has one data directory; combine several disks with LVM, or run one broker per disk".to_owned()),
    }
}

/// Returns whether the voters describe a single Kafka node that is its own controller, which maps
/// to a standalone broker.
fn is_alone(voters: &str, beside: SourceLookup<'_>) -> bool {
    let own = beside("node.id").or_else(|| beside("broker.id"));
    let voter = voters.split_once('@').map(|(number, _)| number.trim());
    beside("process.roles").is_some() && !voters.contains(',') && voter == own.map(str::trim)
}

/// The error for a Kafka cluster configuration that would otherwise start a standalone broker.
const CONTROLLERS: &str = "this setting names Kafka controllers; set controller.quorum.voters to the QUIC addresses of the brokers instead: `millctl certs --nodes 0,1,2` generates the certificates and prints the settings";

const ONLY_CONTROLLER: &str = "brokers store the metadata themselves, so a cluster has no dedicated controllers: start its brokers only";

/// Returns whether the controllers belong to a multi-node Kafka cluster and no Millrace voters are
/// configured.
fn is_of_a_cluster(controllers: &str, beside: SourceLookup<'_>) -> bool {
    let is_broker_only = beside("process.roles").is_some_and(|roles| !roles.contains("controller"));
    let is_said_here =
        beside("controller.quorum.voters").is_some_and(|voters| !voters.trim().is_empty());
    (is_broker_only || controllers.contains(',')) && !is_said_here
}

/// Returns the address of the client listener in a Kafka listener list, without the listener name.
fn clients_listener(key: &str, text: &str, beside: SourceLookup<'_>) -> Result<String, String> {
    let controllers = beside("controller.listener.names").unwrap_or("CONTROLLER");
    let protocols = beside("listener.security.protocol.map").unwrap_or_default();
    let is_controllers = |name: &str| {
        let mut names = controllers.split(',').map(str::trim);
        names.any(|controller| controller.eq_ignore_ascii_case(name))
    };
    let protocol_of = |name: &str| {
        let mut pairs = protocols.split(',').filter_map(|pair| pair.split_once(':'));
        let named = pairs.find(|(listener, _)| listener.trim().eq_ignore_ascii_case(name));
        named.map_or_else(
            || name.to_owned(),
            |(_, protocol)| protocol.trim().to_owned(),
        )
    };
    let mut addresses = Vec::new();
    for listener in text.split(',').map(str::trim).filter(|one| !one.is_empty()) {
        let Some((name, address)) = listener.split_once("://") else {
            addresses.push(listener);
            continue;
        };
        if is_controllers(name) {
            continue;
        }
        let protocol = protocol_of(name).to_ascii_uppercase();
        if ["SSL", "SASL_PLAINTEXT", "SASL_SSL"].contains(&protocol.as_str()) {
            return Err(format!(
                "{name}:// is {protocol}; here the one listener serves clients with and without SASL, with and without TLS: call it PLAINTEXT, configure authentication with `security`, and name the certificate with tls.certificate.file and tls.key.file"
            ));
        }
        addresses.push(address);
    }
    match addresses[..] {
        [] => Ok("none".to_owned()),
        [one] => Ok(one.to_owned()),
        _ => Err(format!(
            "a broker has one listener for Kafka clients, and {key} names {} of them: {}. Brokers communicate over QUIC, so keep the one that all clients reach",
            addresses.len(),
            addresses.join(", ")
        )),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    fn alone(name: &str, text: &str) -> Result<Meaning, String> {
        meaning(name, text, &|_| None)
    }

    fn key(key: &'static str, text: &str, rank: u8) -> Result<Meaning, String> {
        Ok(of_key(key, text.to_owned(), rank))
    }

    #[test]
    fn names_that_mean_the_same_are_taken_in_their_units() {
        assert_eq!(alone("broker.id", "3"), key("node.id", "3", 1));
        assert_eq!(
            alone("log.dirs", "/var/lib/kafka"),
            key("data.dir", "/var/lib/kafka", 1)
        );
        assert_eq!(
            alone("log.retention.hours", "168"),
            key("log.retention.ms", "168h", 3)
        );
        assert_eq!(
            alone("log.retention.minutes", "-1"),
            key("log.retention.ms", "-1", 2)
        );
        assert_eq!(
            alone("log.roll.hours", "7 days"),
            key("log.roll.ms", "7 days", 3)
        );
        assert_eq!(
            alone("log.retention.ms", " 5 "),
            key("log.retention.ms", "5", 0)
        );
        assert_eq!(alone("broker.rack", ""), Ok(Meaning::Unset));
        assert_eq!(alone("log.retention.hour", "1"), Ok(Meaning::Unknown));
        let threads = alone("num.network.threads", "3").unwrap();
        assert!(
            matches!(
                threads,
                Meaning::Kept {
                    has_effect: false,
                    ..
                }
            ),
            "{threads:?}"
        );
        let jitter = alone("log.roll.jitter.hours", "1").unwrap();
        assert!(
            matches!(&jitter, Meaning::Kept { name: "log.roll.jitter.ms", text, .. } if text == "3600000"),
            "{jitter:?}"
        );
    }

    #[test]
    fn the_listener_of_clients_is_found_among_others() {
        let both = "PLAINTEXT://:9092,CONTROLLER://:9093";
        assert_eq!(alone("listeners", both), key("kafka", ":9092", 1));
        assert_eq!(
            alone("listeners", "localhost:9092"),
            key("kafka", "localhost:9092", 1)
        );
        assert_eq!(
            alone("listeners", "CONTROLLER://:9093"),
            key("kafka", "none", 1)
        );
        let named = |name: &str| match name {
            "controller.listener.names" => Some("QUORUM"),
            "listener.security.protocol.map" => {
                Some("QUORUM:PLAINTEXT,OPEN:PLAINTEXT,CLOSED:SASL_SSL")
            }
            _ => None,
        };
        let found = meaning("listeners", "OPEN://h:1, QUORUM://h:2", &named);
        assert_eq!(found, key("kafka", "h:1", 1));
        for (listeners, why) in [
            ("CLOSED://:1", "SASL_SSL"),
            ("OPEN://:1,OTHER://:2", "2 of them"),
        ] {
            let refused = meaning("listeners", listeners, &named).unwrap_err();
            assert!(refused.contains(why), "{refused}");
        }
    }

    #[test]
    fn what_would_be_less_than_was_asked_for_is_refused() {
        for (name, text, why) in [
            ("log.dirs", "/a,/b", "one data directory"),
            (
                "authorizer.class.name",
                "a.b.Authorizer",
                "Java plugins are not supported",
            ),
            ("listeners", "SSL://:9092", "call it PLAINTEXT"),
        ] {
            let refused = alone(name, text).unwrap_err();
            assert!(refused.contains(why), "{refused}");
        }
    }

    #[test]
    fn a_broker_of_a_cluster_does_not_become_one_alone() {
        let name = "controller.quorum.bootstrap.servers";
        let with = |roles: &'static str, voters: Option<&'static str>, text: &str| {
            let beside = |name: &str| match name {
                "process.roles" => Some(roles),
                "controller.quorum.voters" => voters,
                _ => None,
            };
            meaning(name, text, &beside)
        };
        let several = "a:9093,b:9093";
        for (roles, text) in [("broker", "a:9093"), ("broker,controller", several)] {
            let refused = with(roles, None, text).unwrap_err();
            assert!(refused.contains("millctl certs"), "{refused}");
        }
        assert!(with("broker,controller", None, "localhost:9093").is_ok());
        assert!(with("broker", Some("1@a:9644"), several).is_ok());
        let controller = alone("process.roles", "controller").unwrap_err();
        assert!(controller.contains("brokers only"), "{controller}");
    }

    #[test]
    fn a_broker_that_is_its_own_controller_is_one_alone() {
        let kafka = |name: &str| match name {
            "process.roles" => Some("broker,controller"),
            "node.id" => Some("1"),
            _ => None,
        };
        let voters = |text| meaning("controller.quorum.voters", text, &kafka);
        let name = "controller.quorum.voters";
        assert_eq!(voters("1@localhost:9093"), key(name, "none", 0));
        let three = "1@a:1,2@b:1,3@c:1";
        assert_eq!(voters(three), key(name, three, 0));
        assert_eq!(
            alone(name, "1@localhost:9093"),
            key(name, "1@localhost:9093", 0)
        );
    }
}
