//! `millrace-fuzz`: short fuzz runs of decoders. See [`millrace_tools::fuzz`].

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use millrace_model::text::{hex, unhex};
use millrace_tools::fuzz::{Budget, Finding, Target, targets};

/// Number of inputs per target if neither `--runs` nor `--seconds` is given.
const DEFAULT_RUNS: u64 = 100_000;

/// Fuzz Millrace's decoders with nearly valid inputs.
#[derive(Debug, Parser)]
#[command(name = "millrace-fuzz", version)]
struct Fuzz {
    /// Targets to run. Defaults to all.
    targets: Vec<String>,
    /// Seed of the inputs. The same seed produces the same inputs.
    #[arg(long)]
    seed: Option<u64>,
    /// Number of inputs per target.
    #[arg(long, conflicts_with = "seconds")]
    runs: Option<u64>,
    /// Total run time in seconds, shared by all targets.
    #[arg(long)]
    seconds: Option<u64>,
    /// Run one target with this single input, in hexadecimal.
    #[arg(long, value_name = "HEX", value_parser = parse_input)]
    input: Option<Input>,
    /// Write the targets' valid inputs to this directory and exit.
    #[arg(long, value_name = "DIRECTORY")]
    write_corpus: Option<PathBuf>,
    /// List the targets.
    #[arg(long)]
    list: bool,
}

#[derive(Clone, Debug)]
struct Input(Vec<u8>);

/// Number of characters of a panic message to print. An assertion that compares blocks would fill
/// the screen, and the input is printed anyway.
const MAX_MESSAGE_CHARS: usize = 600;

fn parse_input(text: &str) -> Result<Input, String> {
    unhex(text)
        .map(Input)
        .ok_or_else(|| "expected an even number of hexadecimal digits".into())
}

fn main() -> ExitCode {
    let fuzz = Fuzz::parse();
    let chosen = match choose(&fuzz.targets) {
        Ok(chosen) => chosen,
        Err(unknown) => {
            eprintln!("error: there is no target '{unknown}'; --list shows the targets");
            return ExitCode::from(2);
        }
    };
    if fuzz.list {
        chosen
            .iter()
            .for_each(|target| eprintln!("{}", target.name));
        return ExitCode::SUCCESS;
    }
    if let Some(Input(input)) = &fuzz.input {
        return run_input(&chosen, input);
    }
    if let Some(directory) = &fuzz.write_corpus {
        return write_corpus(&chosen, directory);
    }
    shorten_panics();
    let seed = fuzz.seed.unwrap_or_else(|| fastrand::u64(..));
    let budget = match (fuzz.runs, fuzz.seconds) {
        (_, Some(seconds)) => {
            Budget::Time(Duration::from_secs(seconds) / u32::try_from(chosen.len()).unwrap_or(1))
        }
        (runs, None) => Budget::Runs(runs.unwrap_or(DEFAULT_RUNS)),
    };
    let mut failed = false;
    for target in &chosen {
        match target.fuzz(seed, budget) {
            Ok(runs) => eprintln!("{:<32} {runs:>10} runs, seed {seed}", target.name),
            Err(finding) => {
                report(&finding, seed);
                failed = true;
            }
        }
    }
    ExitCode::from(u8::from(failed))
}

fn choose(names: &[String]) -> Result<Vec<Target>, String> {
    let all_targets = targets();
    let unknown = names
        .iter()
        .find(|name| all_targets.iter().all(|target| target.name != **name));
    if let Some(unknown) = unknown {
        return Err(unknown.clone());
    }
    let is_selected = |target: &Target| names.is_empty() || names.iter().any(|n| n == target.name);
    Ok(all_targets.into_iter().filter(is_selected).collect())
}

fn shorten_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let message = panic.to_string();
        let end = message
            .char_indices()
            .nth(MAX_MESSAGE_CHARS)
            .map_or(message.len(), |(at, _)| at);
        eprintln!("{}", &message[..end]);
    }));
}

fn write_corpus(chosen: &[Target], directory: &Path) -> ExitCode {
    for target in chosen {
        for (number, input) in target.corpus.iter().enumerate() {
            let name = format!("{}-{number}", target.name.replace(':', "_"));
            if let Err(error) = std::fs::write(directory.join(&name), input) {
                eprintln!("error: cannot write {name}: {error}");
                return ExitCode::FAILURE;
            }
        }
    }
    ExitCode::SUCCESS
}

fn run_input(chosen: &[Target], input: &[u8]) -> ExitCode {
    let [target] = chosen else {
        eprintln!("error: --input needs exactly one target");
        return ExitCode::from(2);
    };
    match target.run_one(input, 0) {
        Ok(()) => ExitCode::SUCCESS,
        Err(_) => ExitCode::FAILURE,
    }
}

fn report(finding: &Finding, seed: u64) {
    let Finding { target, input, run } = finding;
    eprintln!("{target} panicked at run {run} of seed {seed}; repeat it with");
    eprintln!("  millrace-fuzz {target} --input {}", hex(input));
}
