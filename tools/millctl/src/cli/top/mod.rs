//! `millctl top`: live activity for each core of the cluster.
//!
//! Each refresh fetches each broker's histograms and counters and shows the difference from the
//! previous refresh. `view` formats the tables independently of the terminal, and `screen` draws
//! them. If a broker becomes unreachable, its previous counters are discarded and each refresh
//! tries to reconnect.

mod screen;
mod view;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use millrace_client::Client;
use millrace_latency::{Coverage, Document, MissingBroker, VERSION};
use tokio::time::timeout;

use super::connect::BrokerOptions;
use super::exit::{Exit, Failure};
use super::interrupt::Interrupt;
use super::output::Output;
use super::scope::Scope;
use screen::{KeyAction, Screen};
use view::View;

/// The query for per-shard statistics since the broker started.
const PATH: &str = "/hist?format=json&per=shard";

/// A broker that does not respond within this time is considered unreachable.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Show live activity for each core of the cluster. Press `q` to quit.
#[derive(Debug, Args)]
pub(super) struct Top {
    /// Refresh interval in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3600))]
    interval: u64,
    /// Print one sample and exit. Use --json for JSON output.
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    scope: Scope,
}

pub(super) async fn run(top: &Top, broker: &BrokerOptions, output: &Output) -> Result<(), Failure> {
    let interval = Duration::from_secs(top.interval);
    if top.once || output.is_json() {
        return print_once(interval, top.scope, broker, output).await;
    }
    let Some(mut screen) = Screen::open() else {
        return Err(Failure::usage(
            "top needs a terminal; use --once to print a single sample",
        ));
    };
    let interrupt = Interrupt::listen();
    let mut sampler = Sampler::default();
    loop {
        let text = match sampler.sample(broker, top.scope).await {
            Ok(Some(view)) => view.text(screen.width()),
            Ok(None) => "collecting statistics\n".to_owned(),
            Err(failure) => format!("the broker is unavailable: {failure}\n"),
        };
        screen.show(&text)?;
        tokio::select! {
            () = tokio::time::sleep(interval) => {}
            KeyAction::Quit = screen.next_key() => return Ok(()),
            () = interrupt.wait() => return Ok(()),
        }
    }
}

async fn print_once(
    interval: Duration,
    scope: Scope,
    broker: &BrokerOptions,
    output: &Output,
) -> Result<(), Failure> {
    let mut sampler = Sampler::default();
    sampler.sample(broker, scope).await?;
    tokio::time::sleep(interval).await;
    let view = sampler.sample(broker, scope).await?;
    let view = view.ok_or_else(|| Failure::new(Exit::Connection, "the broker restarted"))?;
    output.result(&view, |view| view.text(usize::MAX))
}

/// Samples the brokers' statistics repeatedly.
#[derive(Default)]
struct Sampler {
    client: Option<Client>,
    before: BTreeMap<u32, Document>,
}

impl Sampler {
    /// Returns the activity since the previous sample, or `None` for the first sample.
    async fn sample(
        &mut self,
        broker: &BrokerOptions,
        scope: Scope,
    ) -> Result<Option<View>, Failure> {
        let before = std::mem::take(&mut self.before);
        let client = match self.client.take() {
            Some(client) => client,
            None => with_timeout(broker.connect()).await?,
        };
        let readings = read_all(&client, scope).await?;
        self.client = Some(client);
        let (mut intervals, mut cumulative) = (Vec::new(), Document::default());
        let mut coverage = Coverage::default();
        for (broker, reading) in readings {
            let mut missing = |reason| {
                coverage.missing.push(MissingBroker {
                    broker,
                    why: reason,
                })
            };
            match reading {
                Ok(now) => {
                    match before.get(&broker).filter(|before| now.continues(before)) {
                        Some(before) => intervals.push(now.since(before)),
                        None => missing("it has no earlier sample to compare with".to_owned()),
                    }
                    cumulative.merge(&now);
                    self.before.insert(broker, now);
                }
                Err(failure) => missing(failure.to_string()),
            }
        }
        Ok(merged(intervals).map(|mut total| {
            total.brokers.merge(&coverage);
            View::new(&total, &cumulative)
        }))
    }
}

/// Merges the brokers' intervals. They differ in length, so counters are scaled to the longest.
fn merged(intervals: Vec<Document>) -> Option<Document> {
    let longest = intervals.iter().map(|it| it.seconds).fold(0.0, f64::max);
    let scaled = intervals.into_iter().map(|mut interval| {
        let factor = longest / interval.seconds;
        let counters = interval
            .shards
            .iter_mut()
            .flat_map(|it| it.counters.values_mut());
        counters.for_each(|count| *count = (*count as f64 * factor).round() as u64);
        interval
    });
    scaled.reduce(|mut total, other| {
        total.merge(&other);
        total
    })
}

/// Reads each broker with a request of its own, because the shards of a large cluster do not fit
/// into one response. Fails if the first broker does not respond.
async fn read_all(
    client: &Client,
    scope: Scope,
) -> Result<Vec<(u32, Result<Document, Failure>)>, Failure> {
    let first = read(client.clone(), scope.broker_id).await?;
    let others = first.brokers.others.iter().filter(|_| scope.is_cluster());
    let others = others.map(|&id| (id, tokio::spawn(read(client.clone(), Some(id)))));
    let others: Vec<_> = others.collect();
    let id = first.brokers.covered.first().map_or(0, |it| it.broker);
    let mut readings = vec![(id, Ok(first))];
    for (id, reading) in others {
        readings.push((id, reading.await.expect("reading does not panic")));
    }
    Ok(readings)
}

/// Reads the given broker, or else the connected one.
async fn read(client: Client, broker_id: Option<u32>) -> Result<Document, Failure> {
    let local = broker_id.is_none();
    let report = with_timeout(Scope { broker_id, local }.fetch(&client, PATH)).await?;
    let document: Option<Document> = serde_json::from_str(&report.text).ok();
    document
        .filter(|document| document.version == VERSION)
        .ok_or_else(|| Failure::new(Exit::Other, "the broker has an incompatible version"))
}

async fn with_timeout<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let timed_out = |_| Failure::new(Exit::Connection, "the request timed out");
    timeout(RESPONSE_TIMEOUT, work).await.map_err(timed_out)?
}
