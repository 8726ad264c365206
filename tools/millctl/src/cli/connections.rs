//! `millctl connections`: lists the broker's connections and their activity.

use clap::Args;
use millrace_client::Client;

use super::exit::Failure;
use super::output::Output;
use super::reports;

/// List the broker's Kafka and native connections, busiest first.
///
/// Activity is sampled for one second. Each broker knows only its own connections; use --broker-id
/// to query another one.
#[derive(Debug, Args)]
pub(super) struct Connections {
    /// Show only the connections of this shard.
    #[arg(long)]
    shard: Option<u8>,
    /// Maximum number of connections to show.
    #[arg(long, default_value_t = 1000)]
    limit: usize,
    /// Query the broker with this ID, instead of the connected broker.
    #[arg(long, value_name = "ID")]
    broker_id: Option<u32>,
}

impl Connections {
    fn path(&self, format: &str) -> String {
        let shard = self.shard.map(|shard| format!("&shard={shard}"));
        let limit = self.limit;
        format!(
            "/connections?format={format}&limit={limit}{}",
            shard.unwrap_or_default()
        )
    }
}

pub(super) async fn run(
    client: &Client,
    connections: &Connections,
    output: &Output,
) -> Result<(), Failure> {
    let format = if output.is_json() { "json" } else { "text" };
    reports::print(
        client,
        connections.broker_id,
        connections.path(format),
        output,
    )
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_has_the_requested_parameters() {
        let mut connections = Connections {
            shard: None,
            limit: 5,
            broker_id: None,
        };
        assert_eq!(connections.path("json"), "/connections?format=json&limit=5");
        connections.shard = Some(1);
        let path = "/connections?format=text&limit=5&shard=1";
        assert_eq!(connections.path("text"), path);
    }
}
