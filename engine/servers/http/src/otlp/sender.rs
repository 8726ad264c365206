//! Blocking requests to the collector.

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use millrace_model::BrokerId;
use millrace_services::tls_client::{HttpClient, redacted};
use serde_json::{Value, json};

use super::{ExportData, headers, metrics, spans};

/// Timeout of a request, from name resolution to the last byte.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A blocking OTLP/HTTP client for one collector.
#[derive(Clone)]
pub(super) struct Sender {
    client: HttpClient,
    /// The file of headers. It is read for each request, so that credentials can be rotated.
    headers: Option<PathBuf>,
    broker: BrokerId,
    started_at: SystemTime,
    /// The acknowledgement time of the newest exported batch, in milliseconds since 1970.
    exported_until_ms: i64,
    metrics: Signal,
    traces: Signal,
}

/// One kind of telemetry. A collector may accept one kind and reject the other.
#[derive(Clone)]
struct Signal {
    name: &'static str,
    url: String,
    /// The error of the last export, if it failed.
    error: Option<String>,
}

impl Sender {
    /// Creates a sender. This performs no I/O.
    pub(super) fn new(
        endpoint: &str,
        headers: Option<PathBuf>,
        broker: BrokerId,
        started_at: SystemTime,
    ) -> Self {
        Self {
            client: HttpClient::new(TIMEOUT),
            headers,
            broker,
            started_at,
            exported_until_ms: 0,
            metrics: Signal::new("metrics", endpoint),
            traces: Signal::new("traces", endpoint),
        }
    }

    pub(super) fn send(&mut self, data: &ExportData) {
        let resource = attributes_of([
            ("service.name", "millrace".to_owned()),
            ("service.namespace", data.cluster_id.clone()),
            ("service.instance.id", self.broker.to_string()),
            ("service.version", millrace_config::VERSION.to_owned()),
        ]);
        self.send_metrics(&resource, data);
        self.send_traces(&resource, data);
    }

    /// Records that an export could not be started or has panicked.
    pub(super) fn record_abort(&mut self, error: String) {
        self.metrics.record(Err(error));
    }

    fn send_metrics(&mut self, resource: &[Value], data: &ExportData) {
        let now = nanos(SystemTime::now());
        let broker_metrics = metrics::from_text(&data.metrics, &nanos(self.started_at), &now);
        let mut resources = vec![scoped(resource, "scopeMetrics", "metrics", broker_metrics)];
        for client in &data.clients {
            let (resource, reported) = (
                metrics::resource_of(client),
                metrics::of_client(client, &now),
            );
            resources.push(scoped(&resource, "scopeMetrics", "metrics", reported));
        }
        let outcome = self.post(&self.metrics, &json!({ "resourceMetrics": resources }));
        self.metrics.record(outcome);
    }

    fn send_traces(&mut self, resource: &[Value], data: &ExportData) {
        let slow = data.slow.batches.iter();
        let new: Vec<_> = slow
            .filter(|batch| batch.at_ms > self.exported_until_ms)
            .collect();
        let Some(latest) = new.iter().map(|batch| batch.at_ms).max() else {
            return;
        };
        let spans = new.into_iter().flat_map(spans::from_batch).collect();
        let traces = scoped(resource, "scopeSpans", "spans", spans);
        let outcome = self.post(&self.traces, &json!({ "resourceSpans": [traces] }));
        if outcome.is_ok() {
            self.exported_until_ms = latest;
        }
        self.traces.record(outcome);
    }

    fn post(&self, signal: &Signal, message: &Value) -> Result<(), String> {
        let configured = self.headers.as_deref().map(headers::read).transpose()?;
        let mut headers = configured.unwrap_or_default();
        headers.push(("content-type".to_owned(), "application/json".to_owned()));
        let result = self
            .client
            .post(&signal.url, &headers, message.to_string().as_bytes());
        result.map_err(|error| error.to_string())
    }
}

impl Signal {
    fn new(name: &'static str, endpoint: &str) -> Self {
        let (base, query) = endpoint.split_at(endpoint.find('?').unwrap_or(endpoint.len()));
        Self {
            name,
            url: format!("{}/v1/{name}{query}", base.trim_end_matches('/')),
            error: None,
        }
    }

    /// Records the outcome of an export, and logs it if it differs from the previous one.
    fn record(&mut self, outcome: Result<(), String>) {
        let error = outcome.err();
        if error == self.error {
            return;
        }
        let (name, endpoint) = (self.name, redacted(&self.url));
        match &error {
            None => millrace_log::info!(endpoint, "the collector is accepting {name} again"),
            Some(error) => {
                millrace_log::warn!(endpoint, %error, "{name} do not reach the collector at otlp.endpoint; retrying")
            }
        }
        self.error = error;
    }
}

/// Wraps metrics or spans in a resource and the broker's scope.
fn scoped(resource: &[Value], scopes_key: &str, items_key: &str, items: Vec<Value>) -> Value {
    let scope = json!({ "scope": { "name": "millrace" }, items_key: items });
    json!({ "resource": { "attributes": resource }, scopes_key: [scope] })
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
