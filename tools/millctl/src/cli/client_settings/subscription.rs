//! `millctl subscription`: manages the client metrics subscriptions (KIP-714).

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Subcommand;
use millrace_client::Client;
use millrace_console::client_settings::{ClientSettingsRequest, Subscription};
use millrace_latency::display::visible;
use regex::Regex;

use super::{MAX_CELL_CHARS, send};
use crate::cli::exit::Failure;
use crate::cli::output::{Output, table};
use crate::cli::time::parse_milliseconds;

/// Kafka's names for the settings.
const SETTINGS: [&str; 3] = ["interval.ms", "metrics", "match"];

/// The properties that a subscription can match.
const SELECTORS: [&str; 6] = [
    "client_id",
    "client_instance_id",
    "client_software_name",
    "client_software_version",
    "client_source_address",
    "client_source_port",
];

#[derive(Debug, Subcommand)]
pub(in crate::cli) enum SubscriptionCommand {
    /// List the subscriptions.
    List,
    /// Create or replace a subscription. It applies to Kafka clients that connect afterwards.
    Set {
        /// The name of the subscription.
        name: String,
        /// The name prefixes of the metrics, or * for all.
        #[arg(long, value_name = "PREFIX,...", default_value = "*")]
        metrics: String,
        /// The time between two reports of a client, from 100ms to 1h.
        #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_milliseconds)]
        interval: Duration,
        /// Only clients that match all of these, such as 'client_id=billing-.*'.
        #[arg(long = "match", value_name = "PROPERTY=REGEX", value_delimiter = ',', value_parser = parse_selector)]
        selectors: Vec<String>,
    },
    /// Delete a subscription.
    #[command(alias = "remove")]
    Delete {
        /// The name of the subscription.
        name: String,
    },
}

pub(in crate::cli) async fn run(
    client: &Client,
    command: SubscriptionCommand,
    output: &Output,
) -> Result<(), Failure> {
    let list = || send::<Vec<Subscription>>(client, &ClientSettingsRequest::ListSubscriptions);
    let (verb, name, values) = match command {
        SubscriptionCommand::List => {
            return output.result(&list().await?, |it| subscription_table(it));
        }
        SubscriptionCommand::Set { metrics, .. } if metrics.trim().is_empty() => {
            return Err(Failure::usage("--metrics must name a prefix, or be '*'"));
        }
        SubscriptionCommand::Set {
            name,
            metrics,
            interval,
            selectors,
        } => {
            let selectors = (!selectors.is_empty()).then(|| selectors.join(","));
            let interval = interval.as_millis().to_string();
            ("set", name, [Some(interval), Some(metrics), selectors])
        }
        SubscriptionCommand::Delete { name } => {
            if list().await?.iter().all(|it| it.name != name) {
                return Err(Failure::not_found(format!(
                    "there is no subscription {name:?}"
                )));
            }
            ("deleted", name, [None, None, None])
        }
    };
    let changes = Vec::from_iter(SETTINGS.map(str::to_owned).into_iter().zip(values));
    let settings = changes.iter().cloned();
    let changed = Subscription {
        name: name.clone(),
        settings: BTreeMap::from_iter(settings.filter_map(|(name, value)| Some((name, value?)))),
    };
    send::<()>(
        client,
        &ClientSettingsRequest::AlterSubscription { name, changes },
    )
    .await?;
    output.result(&changed, |it| {
        format!("{verb} subscription {}", visible(&it.name, MAX_CELL_CHARS))
    })
}

fn subscription_table(subscriptions: &[Subscription]) -> String {
    let mut rows = vec![
        ["NAME", "INTERVAL (MS)", "METRICS", "MATCH"]
            .map(str::to_owned)
            .to_vec(),
    ];
    for Subscription { name, settings } in subscriptions {
        let values = SETTINGS.map(|it| settings.get(it).map_or("-", String::as_str));
        let cells = std::iter::once(name.as_str()).chain(values);
        rows.push(cells.map(|it| visible(it, MAX_CELL_CHARS)).collect());
    }
    table(&rows)
}

/// The broker accepts an unknown property or an invalid expression, which then matches no client.
fn parse_selector(text: &str) -> Result<String, String> {
    match text.split_once('=') {
        Some((name, expression)) if SELECTORS.contains(&name.trim()) => {
            Regex::new(expression.trim()).map_err(|error| error.to_string())?;
            Ok(text.trim().to_owned())
        }
        _ => Err(format!(
            "expected PROPERTY=REGEX, with one of {}",
            SELECTORS.join(", ")
        )),
    }
}
