//! `millctl profile`: samples a local broker's stacks and draws a flame graph by thread.

mod frame;
mod graph;
mod perf;
mod stacks;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::{Args, value_parser};
use millrace_client::{broker_addresses, own_broker_process};
use serde::Serialize;

use super::connect::BrokerOptions;
use super::exit::{Exit, Failure};
use super::output::{Output, note, table};
use stacks::Function;

/// The number of functions in the report.
const LARGEST_FUNCTIONS: usize = 10;

#[derive(Debug, Args)]
pub(super) struct Profile {
    /// The broker's process ID. Defaults to your own process that listens at `--broker`.
    #[arg(long)]
    pid: Option<u32>,
    /// How long to sample.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..=600))]
    seconds: u32,
    /// Samples per second of CPU time.
    #[arg(long, default_value_t = 499, value_parser = value_parser!(u32).range(1..=10_000))]
    frequency: u32,
    /// The SVG file to write.
    #[arg(long, short, value_name = "FILE", default_value = "profile.svg")]
    output: PathBuf,
    /// Also write the unabridged stacks in the folded format, which other profile viewers read.
    #[arg(long, value_name = "FILE")]
    folded: Option<PathBuf>,
}

#[derive(Serialize)]
struct Report {
    file: String,
    pid: u32,
    /// Samples by thread name.
    samples: BTreeMap<String, u64>,
    /// The functions with the most samples of their own.
    functions: Vec<Function>,
    warnings: Vec<&'static str>,
}

pub(super) async fn run(
    profile: &Profile,
    broker: &BrokerOptions,
    output: &Output,
) -> Result<(), Failure> {
    let pid = process(profile, broker).await?;
    if !output.is_json() {
        note(&format!("sampling process {pid} for {} s", profile.seconds));
    }
    let stacks = perf::sample(pid, profile)?;
    if stacks.by_thread.is_empty() {
        return Err(Failure::new(
            Exit::Other,
            "there are no samples: profile the broker while it is under load",
        ));
    }
    write(&profile.output, &graph::draw(&stacks, pid)?)?;
    if let Some(path) = &profile.folded {
        write(path, stacks.folded().as_bytes())?;
    }
    let report = Report {
        file: profile.output.display().to_string(),
        pid,
        functions: stacks.largest_functions(LARGEST_FUNCTIONS),
        warnings: stacks.warnings(),
        samples: stacks.by_thread,
    };
    output.result(&report, |report| {
        let mut rows = vec![vec!["THREAD".to_owned(), "SAMPLES".to_owned()]];
        rows.extend(
            report
                .samples
                .iter()
                .map(|(thread, samples)| vec![thread.clone(), samples.to_string()]),
        );
        let mut text = format!(
            "{}\n{}\nwrote {}",
            table(&rows),
            function_table(report),
            report.file
        );
        for warning in &report.warnings {
            text += &format!("\nwarning: {warning}");
        }
        text
    })
}

async fn process(profile: &Profile, broker: &BrokerOptions) -> Result<u32, Failure> {
    if let Some(pid) = profile.pid {
        return match Path::new(&format!("/proc/{pid}")).exists() {
            true => Ok(pid),
            false => Err(Failure::new(
                Exit::NotFound,
                format!("there is no process {pid}"),
            )),
        };
    }
    let addresses = broker_addresses(broker.broker_list())
        .await
        .unwrap_or_default();
    addresses
        .into_iter()
        .find_map(own_broker_process)
        .ok_or_else(|| {
            let fix =
                "on the broker's machine, run `sudo millctl profile --pid $(pidof -s millrace)`";
            Failure::new(
                Exit::NotFound,
                format!("you run no local broker at {}; {fix}", broker.broker_list()),
            )
        })
}

fn function_table(report: &Report) -> String {
    let total: u64 = report.samples.values().sum();
    let mut rows = vec![
        ["SELF%", "CODE", "FUNCTION", "MOSTLY CALLED FROM"]
            .map(str::to_owned)
            .to_vec(),
    ];
    rows.extend(report.functions.iter().map(|it| {
        vec![
            format!("{:.1}", 100.0 * it.samples as f64 / total as f64),
            format!("{:?}", it.code).to_lowercase(),
            it.name.clone(),
            it.called_from.clone().unwrap_or_default(),
        ]
    }));
    table(&rows)
}

fn write(path: &Path, content: &[u8]) -> Result<(), Failure> {
    std::fs::write(path, content).map_err(|error| {
        Failure::new(
            Exit::Other,
            format!("cannot write {}: {error}", path.display()),
        )
    })
}
