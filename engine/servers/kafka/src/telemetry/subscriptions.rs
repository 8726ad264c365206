//! Matches clients against metrics subscriptions, to determine which metrics they push and how
//! often.

use std::net::SocketAddr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use millrace_kafka::ClientInstanceId;
use millrace_replication::Override;
use millrace_replication::cluster::{Cluster, NamedKind};
use regex::Regex;

/// The interval in milliseconds at which a client without a subscription polls again: Kafka's
/// default.
const SUBSCRIPTION_POLL_MS: i32 = 300_000;

/// The wildcard for all metrics.
const ALL: &str = "*";

/// The client attributes that subscriptions match on.
pub(super) struct ClientAttributes<'a> {
    pub(super) id: ClientInstanceId,
    pub(super) client_id: Option<&'a str>,
    /// Name and version.
    pub(super) software: Option<(&'a str, &'a str)>,
    pub(super) peer: SocketAddr,
}

/// The metrics requested from a client.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RequestedMetrics {
    /// Metric name prefixes. Empty if no metrics are requested.
    pub(super) metrics: Vec<String>,
    pub(super) interval_ms: i32,
}

impl RequestedMetrics {
    /// Merges all subscriptions that match this client.
    pub(super) fn for_client(cluster: &Cluster, client: &ClientAttributes<'_>) -> Self {
        let owners = cluster.named_owners();
        let owners = owners.filter(|owner| owner.kind == NamedKind::ClientMetrics);
        let subscriptions = owners.map(|owner| cluster.named_configs(owner));
        Self::merge(subscriptions, client)
    }

    fn merge<'a>(
        subscriptions: impl Iterator<Item = &'a [Override]>,
        client: &ClientAttributes<'_>,
    ) -> Self {
        let (mut metrics, mut interval_ms) = (Vec::new(), SUBSCRIPTION_POLL_MS);
        for subscription in subscriptions {
            let value = |name: &str| {
                let entry = subscription.iter().find(|entry| entry.name == name);
                entry.map(|entry| entry.value.as_str())
            };
            let requested = list(value("metrics").unwrap_or_default());
            let mut requested = requested.peekable();
            if requested.peek().is_none() || !client.is_selected(value("match").unwrap_or_default())
            {
                continue;
            }
            let interval = value("interval.ms").and_then(|text| text.parse().ok());
            let interval = interval.unwrap_or(SUBSCRIPTION_POLL_MS);
            interval_ms = match metrics.is_empty() {
                true => interval,
                false => interval.min(interval_ms),
            };
            metrics.extend(requested.map(str::to_owned));
        }
        metrics.sort();
        metrics.dedup();
        if metrics.iter().any(|name| name == ALL) {
            metrics = vec![ALL.to_owned()];
        }
        Self {
            metrics,
            interval_ms,
        }
    }

    /// Returns the subscription id: a checksum of the metrics and the interval.
    pub(super) fn id(&self) -> i32 {
        let mut checksum = crc32c::crc32c(&self.interval_ms.to_be_bytes());
        for name in &self.metrics {
            checksum = crc32c::crc32c_append(checksum, name.as_bytes());
            checksum = crc32c::crc32c_append(checksum, &[0]);
        }
        checksum.cast_signed()
    }
}

impl ClientAttributes<'_> {
    /// Returns whether a `match` setting selects this client. It is a list of `name=regex` pairs,
    /// all of which must match.
    fn is_selected(&self, patterns: &str) -> bool {
        list(patterns).all(|pattern| {
            let Some((name, expression)) = pattern.split_once('=') else {
                return false;
            };
            let name = name.trim();
            // Subscriptions of earlier releases name the id as a UUID with hyphens.
            let legacy_form = (name == "client_instance_id").then(|| hyphenated(self.id));
            let mut values = self.value(name).into_iter().chain(legacy_form);
            let anchored = format!("^(?:{})$", expression.trim());
            // An invalid regular expression matches no client, as in Kafka.
            Regex::new(&anchored)
                .is_ok_and(|anchored| values.any(|value| anchored.is_match(&value)))
        })
    }

    fn value(&self, name: &str) -> Option<String> {
        match name {
            "client_instance_id" => Some(base64_form(self.id)),
            "client_id" => self.client_id.map(str::to_owned),
            "client_software_name" => self.software.map(|(name, _)| name.to_owned()),
            "client_software_version" => self.software.map(|(_, version)| version.to_owned()),
            "client_source_address" => Some(self.peer.ip().to_canonical().to_string()),
            "client_source_port" => Some(self.peer.port().to_string()),
            _ => None,
        }
    }
}

/// Formats the id as Kafka's clients and tools print it.
pub(super) fn base64_form(id: ClientInstanceId) -> String {
    URL_SAFE_NO_PAD.encode(id.0)
}

/// Formats the id like Java's `UUID`.
fn hyphenated(id: ClientInstanceId) -> String {
    let text = id.to_string();
    let parts = [0..8, 8..12, 12..16, 16..20, 20..32].map(|part| &text[part]);
    parts.join("-")
}

fn list(text: &str) -> impl Iterator<Item = &str> {
    text.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subscription(pairs: &[(&str, &str)]) -> Vec<Override> {
        let entry = |(name, value): &(&str, &str)| Override {
            name: (*name).to_owned(),
            value: (*value).to_owned(),
        };
        pairs.iter().map(entry).collect()
    }

    #[test]
    fn a_client_gets_the_union_of_its_matching_subscriptions() {
        let client = ClientAttributes {
            id: ClientInstanceId([0x1f; 16]),
            client_id: Some("billing-7"),
            software: Some(("apache-kafka-java", "4.3.1")),
            peer: "[::ffff:10.0.0.7]:4711".parse().expect("an address"),
        };
        let requested = |subscriptions: &[Vec<Override>]| {
            RequestedMetrics::merge(subscriptions.iter().map(Vec::as_slice), &client)
        };
        let java = subscription(&[
            ("metrics", "b, a"),
            (
                "match",
                "client_software_name=apache.*, client_source_address=10\\.0\\..*",
            ),
            ("interval.ms", "1000"),
        ]);
        let slower = subscription(&[("metrics", "a,c"), ("interval.ms", "600000")]);
        let of_others = subscription(&[("metrics", "*"), ("match", "client_id=billing")]);
        let broken = subscription(&[("metrics", "*"), ("match", "client_id=(")]);
        let subscriptions = [java, slower.clone(), of_others, broken];
        let merged = requested(&subscriptions);
        assert_eq!(
            (merged.metrics.join(","), merged.interval_ms),
            ("a,b,c".to_owned(), 1000)
        );
        assert_eq!(requested(&[slower]).interval_ms, 600_000);
        let unmatched = requested(&subscriptions[2..]);
        assert_eq!(
            (unmatched.metrics.len(), unmatched.interval_ms),
            (0, 300_000)
        );
        assert_ne!(merged.id(), unmatched.id());
        let exact_match =
            "client_instance_id=1f1f1f1f-1f1f-1f1f-1f1f-1f1f1f1f1f1f,client_source_port=4711";
        let wildcard = subscription(&[("metrics", "x,*"), ("match", exact_match)]);
        assert_eq!(requested(&[wildcard]).metrics, ["*"]);
        for (id, matches) in [("Hx8fHx8fHx8fHx8fHx8fHw", 1), ("Hx8fHx8fHx8fHx8fHx8fHA", 0)] {
            let pattern = format!("client_instance_id={id}");
            let configs = subscription(&[("metrics", "x"), ("match", &pattern)]);
            assert_eq!(requested(&[configs]).metrics.len(), matches, "{id}");
        }
    }
}
