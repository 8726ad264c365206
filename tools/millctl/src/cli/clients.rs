//! `millctl clients`: shows client telemetry.

use clap::Args;
use millrace_client::Client;

use super::exit::Failure;
use super::output::Output;
use super::reports;

/// Show where records wait in clients, next to the broker's latency.
///
/// Kafka clients report these metrics if they connect after a subscription was created, for example
/// with `millctl subscription set all`. Each broker knows only the clients that report to it; use
/// --broker-id to query another one.
#[derive(Debug, Args)]
pub(super) struct Clients {
    /// Maximum number of clients to show, slowest first.
    #[arg(long, default_value_t = 100)]
    limit: usize,
    /// Query the broker with this ID, instead of the connected broker.
    #[arg(long, value_name = "ID")]
    broker_id: Option<u32>,
}

pub(super) async fn run(
    client: &Client,
    clients: &Clients,
    output: &Output,
) -> Result<(), Failure> {
    let format = if output.is_json() { "json" } else { "text" };
    let path = format!("/clients?format={format}&limit={}", clients.limit);
    reports::print(client, clients.broker_id, path, output).await
}
