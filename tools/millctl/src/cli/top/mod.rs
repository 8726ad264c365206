//! `millctl top`: live activity for each core of the broker.
//!
//! Each refresh fetches the broker's histograms and counters and shows the difference from the
//! previous refresh. `view` formats the tables independently of the terminal, and `screen` draws
//! them. If the broker becomes unreachable, its previous counters are discarded and each refresh
//! tries to reconnect.

mod screen;
mod view;

use std::time::Duration;

use clap::Args;
use millrace_client::Client;
use millrace_latency::{Document, VERSION};
use tokio::time::timeout;

use super::connect::{BrokerOptions, failure};
use super::exit::{Exit, Failure};
use super::interrupt::Interrupt;
use super::output::Output;
use screen::{KeyAction, Screen};
use view::View;

/// The query for per-shard statistics since the broker started.
const PATH: &str = "/hist?format=json&per=shard";

/// A broker that does not respond within this time is considered unreachable.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Show live activity for each core of the broker. Press `q` to quit.
#[derive(Debug, Args)]
pub(super) struct Top {
    /// Refresh interval in seconds.
    #[arg(long, value_name = "SECONDS", default_value_t = 1)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3600))]
    interval: u64,
    /// Print one sample and exit. Use --json for JSON output.
    #[arg(long)]
    once: bool,
}

pub(super) async fn run(top: &Top, broker: &BrokerOptions, output: &Output) -> Result<(), Failure> {
    let interval = Duration::from_secs(top.interval);
    if top.once || output.is_json() {
        return once(interval, broker, output).await;
    }
    let Some(mut screen) = Screen::open() else {
        return Err(Failure::usage(
            "top needs a terminal; use --once to print a single sample",
        ));
    };
    let interrupt = Interrupt::listen();
    let mut sampler = Sampler::default();
    loop {
        let shown = match sampler.look(broker).await {
            Ok(Some(view)) => view.text(screen.width()),
            Ok(None) => "collecting statistics\n".to_owned(),
            Err(failure) => format!("the broker is unavailable: {failure}\n"),
        };
        screen.show(&shown)?;
        tokio::select! {
            () = tokio::time::sleep(interval) => {}
            KeyAction::Quit = screen.pressed() => return Ok(()),
            () = interrupt.pressed() => return Ok(()),
        }
    }
}

async fn once(interval: Duration, broker: &BrokerOptions, output: &Output) -> Result<(), Failure> {
    let mut sampler = Sampler::default();
    sampler.look(broker).await?;
    tokio::time::sleep(interval).await;
    let view = sampler.look(broker).await?;
    let view = view.ok_or_else(|| Failure::new(Exit::Connection, "the broker restarted"))?;
    output.result(&view, |view| view.text(usize::MAX))
}

/// Samples a broker's statistics repeatedly.
#[derive(Default)]
struct Sampler {
    client: Option<Client>,
    before: Option<Document>,
}

impl Sampler {
    /// Returns the activity since the previous sample, or `None` for the first sample.
    async fn look(&mut self, broker: &BrokerOptions) -> Result<Option<View>, Failure> {
        let slow = || Failure::new(Exit::Connection, "the request timed out");
        let looked = timeout(ANSWER_TIMEOUT, self.read(broker)).await;
        let now = match looked.map_err(|_| slow()).flatten() {
            Ok(now) => now,
            Err(failure) => {
                *self = Self::default();
                return Err(failure);
            }
        };
        let before = self.before.replace(now.clone());
        // Discard the previous sample if the broker has restarted.
        let before = before.filter(|before| before.uptime_seconds < now.uptime_seconds);
        Ok(before.map(|before| View::new(&now.since(&before), &now)))
    }

    async fn read(&mut self, broker: &BrokerOptions) -> Result<Document, Failure> {
        let client = match &self.client {
            Some(client) => client,
            None => self.client.insert(broker.connect().await?),
        };
        let json = client.observe(PATH).await;
        let json = json.map_err(|error| failure(&error))?;
        let document: Option<Document> = serde_json::from_str(&json).ok();
        document
            .filter(|document| document.version == VERSION)
            .ok_or_else(|| Failure::new(Exit::Other, "the broker has an incompatible version"))
    }
}
