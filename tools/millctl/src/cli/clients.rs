//! `millctl clients`: shows client telemetry.

use clap::Args;
use millrace_client::Client;

use super::connect::failure;
use super::exit::Failure;
use super::output::Output;

/// Show where records wait in clients, next to the broker's latency.
///
/// Kafka clients report these metrics if they connect after a subscription was created, for example
/// with `kafka-client-metrics.sh --alter --generate-name --metrics '*' --interval 10000`. Each
/// broker knows only the clients that report to it; use --broker to query another one.
#[derive(Debug, Args)]
pub(super) struct Clients {
    /// Maximum number of clients to show, slowest first.
    #[arg(long, default_value_t = 100)]
    limit: usize,
}

pub(super) async fn run(
    client: &Client,
    clients: &Clients,
    output: &Output,
) -> Result<(), Failure> {
    let format = if output.is_json() { "json" } else { "text" };
    let path = format!("/clients?format={format}&limit={}", clients.limit);
    let body = client.observe(path).await;
    let mut text = body.map_err(|error| failure(&error))?;
    if !text.ends_with('\n') {
        text.push('\n');
    }
    output.bytes(text.as_bytes())
}
