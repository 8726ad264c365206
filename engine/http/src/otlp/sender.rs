//! Blocking requests to the collector.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use millrace_model::BrokerId;
use millrace_shard::tls_client;
use serde_json::{Value, json};
use ureq::Agent;

use super::{Gathered, metrics, spans};

/// Timeout of a request, from name resolution to the last byte.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The path for metrics, relative to the collector's address.
const METRICS: &str = "v1/metrics";
const TRACES: &str = "v1/traces";

/// A blocking OTLP/HTTP client for one collector.
pub(super) struct Sender {
    agent: Agent,
    endpoint: String,
    resource: Value,
    started: SystemTime,
    /// The acknowledgement time of the newest exported batch, in milliseconds since 1970.
    told_until_ms: i64,
    has_failed: bool,
}

impl Sender {
    pub(super) fn new(endpoint: &str, broker: BrokerId, started: SystemTime) -> Self {
        let attributes = [
            ("service.name", "millrace".to_owned()),
            ("service.instance.id", broker.to_string()),
            ("service.version", env!("CARGO_PKG_VERSION").to_owned()),
        ];
        Self {
            agent: tls_client::agent(TIMEOUT, endpoint.starts_with("https://")),
            endpoint: endpoint.trim_end_matches('/').to_owned(),
            resource: json!({ "attributes": attributes_of(attributes) }),
            started,
            told_until_ms: 0,
            has_failed: false,
        }
    }

    pub(super) fn send(&mut self, gathered: &Gathered) {
        let now = nanos(SystemTime::now());
        let own = metrics::of_text(&gathered.metrics, &nanos(self.started), &now);
        let mut all = vec![self.scoped("scopeMetrics", "metrics", own)];
        for client in &gathered.clients {
            let mut told = self.scoped("scopeMetrics", "metrics", metrics::of_client(client, &now));
            told["resource"] = json!({ "attributes": metrics::resource_of(client) });
            all.push(told);
        }
        let told = self.post(METRICS, &json!({ "resourceMetrics": all }));
        let slow = gathered.slow.batches.iter();
        let new: Vec<_> = slow
            .filter(|batch| batch.at_ms > self.told_until_ms)
            .collect();
        let latest = new.iter().map(|batch| batch.at_ms).max();
        let told = told.and_then(|()| match latest {
            None => Ok(()),
            Some(latest) => {
                let spans = new.into_iter().flat_map(spans::of).collect();
                let traces = self.scoped("scopeSpans", "spans", spans);
                self.post(TRACES, &json!({ "resourceSpans": [traces] }))?;
                self.told_until_ms = latest;
                Ok(())
            }
        });
        // Log only when the state changes, not on every interval.
        match &told {
            Ok(()) if self.has_failed => millrace_log::info!(
                endpoint = self.endpoint,
                "the collector is accepting metrics again"
            ),
            Err(error) if !self.has_failed => millrace_log::warn!(
                endpoint = self.endpoint,
                %error,
                "metrics do not reach the collector at otlp.endpoint; retrying"
            ),
            _ => {}
        }
        self.has_failed = told.is_err();
    }

    /// Wraps metrics or spans in this broker's resource and scope.
    fn scoped(&self, scopes: &str, what: &str, all: Vec<Value>) -> Value {
        let scope = json!({ "scope": { "name": "millrace" }, what: all });
        json!({ "resource": self.resource, scopes: [scope] })
    }

    fn post(&self, path: &str, message: &Value) -> Result<(), ureq::Error> {
        let url = format!("{}/{path}", self.endpoint);
        let request = self.agent.post(url);
        let request = request.header("content-type", "application/json");
        request.send(message.to_string()).map(drop)
    }
}

/// Formats a time as a string of nanoseconds since 1970, as OTLP JSON requires.
fn nanos(time: SystemTime) -> String {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    since.as_nanos().to_string()
}

pub(super) fn attributes_of<K: AsRef<str>>(
    pairs: impl IntoIterator<Item = (K, String)>,
) -> Vec<Value> {
    let attribute = |(key, value): (K, String)| json!({ "key": key.as_ref(), "value": { "stringValue": value } });
    pairs.into_iter().map(attribute).collect()
}
