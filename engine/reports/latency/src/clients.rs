//! Metrics that clients report about themselves. They show where a record's time goes before it is
//! sent and after it is stored.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::display::{age, visible};
use crate::otlp::ClientMetric;

/// Maximum characters of a name in the table.
const MAX_NAME_CHARS: usize = 40;

/// The clients that report metrics to a broker. The JSON form has the same fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClientsDocument {
    /// [`crate::VERSION`].
    pub version: u32,
    /// The broker's produce latency from first byte to acknowledgement, in microseconds, as the sum
    /// of the stage medians. `None` if nothing was produced.
    pub broker_us: Option<f64>,
    /// The clients, the slowest first.
    pub clients: Vec<ClientEntry>,
}

/// One client. Its names are client-supplied and may contain any text.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClientEntry {
    /// The instance id assigned to the client, in URL-safe base64 as Kafka prints it.
    pub client_instance_id: String,
    /// The client id.
    pub client_id: Option<String>,
    /// The name of the client library.
    pub software: Option<String>,
    /// The version of the client library.
    pub software_version: Option<String>,
    /// The client's address and port.
    pub peer: String,
    /// The time since the client's last report.
    pub age_seconds: f64,
    /// All reported metrics.
    pub metrics: Vec<ClientMetric>,
}

/// The sources of client-side delay, each with the metrics that measure it in milliseconds.
const DELAY_SOURCES: [(&str, &[&str]); 6] = [
    ("QUEUE", &["producer.record.queue.time.avg"]),
    (
        "REQUEST",
        &[
            "producer.node.request.latency.avg",
            "producer.request.latency.avg",
            "consumer.node.request.latency.avg",
            "consumer.request.latency.avg",
        ],
    ),
    (
        "THROTTLED",
        &[
            "producer.produce.throttle.time.avg",
            "consumer.fetch.manager.fetch.throttle.time.avg",
        ],
    ),
    (
        "FETCH",
        &[
            "consumer.fetch.manager.fetch.latency.avg",
            "consumer.fetch.latency.avg",
        ],
    ),
    (
        "COMMIT",
        &[
            "consumer.coordinator.commit.latency.avg",
            "consumer.commit.latency.avg",
        ],
    ),
    (
        "REBALANCE",
        &[
            "consumer.coordinator.rebalance.latency.avg",
            "consumer.rebalance.latency.avg",
        ],
    ),
];

impl ClientEntry {
    /// Returns the largest value among the metrics with these names, in milliseconds.
    fn max_value_ms(&self, names: &[&str]) -> Option<f64> {
        let is_match = |metric: &&ClientMetric| {
            let name = metric.name.strip_prefix("org.apache.kafka.");
            names.contains(&name.unwrap_or(&metric.name))
        };
        let values = self.metrics.iter().filter(is_match);
        values.map(|metric| metric.value).reduce(f64::max)
    }

    /// Returns the reported delay of a produced record: queue, request and throttle time.
    #[must_use]
    pub fn delay_ms(&self) -> f64 {
        let source_ms = |at: usize| self.max_value_ms(DELAY_SOURCES[at].1).unwrap_or(0.0);
        source_ms(0) + source_ms(1) + source_ms(2)
    }
}

/// Formats the clients as a text table.
impl fmt::Display for ClientsDocument {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.clients.is_empty() {
            return writeln!(
                f,
                "no client reports metrics: create a subscription with `millctl subscription set all`; it applies to clients that connect afterwards"
            );
        }
        write!(f, "{:>6}", "AGE")?;
        for (name, _) in DELAY_SOURCES {
            write!(f, " {name:>10}")?;
        }
        writeln!(f, "  FROM                   CLIENT, SOFTWARE")?;
        for client in &self.clients {
            write!(f, "{:>6}", age(client.age_seconds))?;
            for (_, metrics) in DELAY_SOURCES {
                match client.max_value_ms(metrics) {
                    Some(ms) => write!(f, " {:>10}", format!("{ms:.1} ms"))?,
                    None => write!(f, " {:>10}", "-")?,
                }
            }
            let display_name =
                |name: &Option<String>| visible(name.as_deref().unwrap_or("-"), MAX_NAME_CHARS);
            writeln!(
                f,
                "  {:<21}  {}, {} {}",
                client.peer,
                display_name(&client.client_id),
                display_name(&client.software),
                display_name(&client.software_version),
            )?;
        }
        match self.broker_us {
            Some(us) => writeln!(
                f,
                "means reported by clients; this broker takes {:.1} ms for a produced batch",
                us / 1e3
            ),
            None => writeln!(f, "means reported by clients"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_maximum_across_nodes_is_shown() {
        let metric = |name: &str, value| ClientMetric {
            name: name.to_owned(),
            value,
            ..ClientMetric::default()
        };
        let client = ClientEntry {
            client_id: Some("a\u{202e}b".to_owned()),
            peer: "10.0.0.1:5".to_owned(),
            metrics: vec![
                metric("org.apache.kafka.producer.record.queue.time.avg", 2.25),
                metric("org.apache.kafka.producer.node.request.latency.avg", 1.0),
                metric("org.apache.kafka.producer.node.request.latency.avg", 7.0),
                metric("org.apache.kafka.producer.buffer.total.bytes", 1e9),
            ],
            ..ClientEntry::default()
        };
        assert!((client.delay_ms() - 9.25).abs() < 1e-9);
        let document = ClientsDocument {
            version: 1,
            broker_us: Some(1_500.0),
            clients: vec![client],
        };
        let text = document.to_string();
        for part in ["2.2 ms", "7.0 ms", "1.5 ms for a produced", "a\\u{202e}b"] {
            assert!(text.contains(part), "{text}");
        }
    }
}
