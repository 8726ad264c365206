//! Runs two variants of a load in the order A B B A, so that drift of the machine affects both.

use std::fs;
use std::process::{Command, Stdio};

use clap::Parser as _;

use super::runs::Runs;
use crate::BenchError;
use crate::options::{Compare, Mode, Options};

pub(super) fn run(options: &Compare) -> Result<Vec<Runs>, BenchError> {
    let mut variants = [
        Variant::new("baseline", &options.load, options.baseline.as_deref())?,
        Variant::new("candidate", &options.load, options.candidate.as_deref())?,
    ];
    if let Some(directory) = &options.save {
        fs::create_dir_all(directory).map_err(|error| {
            BenchError::Options(format!("--save: {}: {error}", directory.display()))
        })?;
    }
    for pair in 0..usize::from(options.repeat) {
        for index in [pair % 2, 1 - pair % 2] {
            let variant = &mut variants[index];
            eprintln!("{}, run {} of {}", variant.label, pair + 1, options.repeat);
            variant.run()?;
            if let Some(directory) = &options.save {
                fs::write(
                    directory.join(format!("{}.json", variant.label)),
                    &variant.json,
                )?;
            }
        }
    }
    variants
        .into_iter()
        .map(|variant| {
            Ok(Runs {
                label: variant.label.to_owned(),
                ..Runs::parse(&variant.json).map_err(BenchError::Run)?
            })
        })
        .collect()
}

struct Variant<'a> {
    label: &'static str,
    arguments: Vec<&'a str>,
    /// The reports so far.
    json: Vec<u8>,
}

impl<'a> Variant<'a> {
    fn new(
        label: &'static str,
        load: &'a [String],
        extra_arguments: Option<&'a str>,
    ) -> Result<Self, BenchError> {
        let arguments: Vec<_> = load
            .iter()
            .map(String::as_str)
            .chain(extra_arguments.unwrap_or_default().split_whitespace())
            .chain(["--json"])
            .collect();
        let parsed = Options::try_parse_from(["millrace-bench"].iter().chain(&arguments))
            .map_err(|error| BenchError::Options(format!("{label}: {error}")))?;
        match parsed.mode {
            Mode::Produce(_) | Mode::Consume(_) | Mode::E2e(_) | Mode::Mixed(_) | Mode::Run(_) => {
                Ok(Self {
                    label,
                    arguments,
                    json: Vec::new(),
                })
            }
            _ => Err(BenchError::Options(
                "the load must be produce, consume, e2e, mixed or run".to_owned(),
            )),
        }
    }

    /// Uses a new process, so that no run inherits the memory of another.
    fn run(&mut self) -> Result<(), BenchError> {
        let output = Command::new(std::env::current_exe()?)
            .args(&self.arguments)
            .stderr(Stdio::inherit())
            .output()?;
        // A run that misses its rate fails, but has a report.
        if output.stdout.is_empty() {
            return Err(BenchError::Run(format!(
                "the {} failed ({})",
                self.label, output.status
            )));
        }
        self.json.extend(output.stdout);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::AcksOption;
    use crate::report::tests::load;

    #[test]
    fn a_variant_overrides_an_option_of_the_load() {
        let common = ["produce", "--acks", "all", "--json"].map(str::to_owned);
        let variant = Variant::new("candidate", &common, Some("--acks 1")).unwrap();
        assert_eq!(load(&variant.arguments).acks, AcksOption::Leader);
    }
}
